"""A row for each source: its settings, and how its origin gets rows, or is replaced by an empty one."""

import json
import sqlite3
import sys
from contextlib import closing
from typing import NamedTuple
from urllib.parse import urlsplit

from ottla.client import Outbox, sync
from ottla.common.system import sync_path
from tests.helpers.polling import DEADLINE_S
from tests.helpers.ports import free_ports
from tests.released.connector_cases import DLT_RESOURCE, SINGER_TAP, request

from .destinations import ExternalSystem, Postgres, in_postgres, in_sqlite

TABLE = "CREATE TABLE t (id integer PRIMARY KEY, v integer)"


def line(row):
    return json.dumps({"id": row[0], "v": row[1]})


def insert(rows):
    return f"INSERT INTO t VALUES {', '.join(map(str, rows))}"


class Origin(ExternalSystem):
    """``add`` takes pairs of ``id`` and ``v``. ``replace`` puts an empty origin at the same address."""

    keeps_rows = True
    needs_worker = False

    def sync(self):
        """Let the added rows survive a power cut. SQLite commits by removing its journal, and does not sync that."""
        sync_path(self.directory)

    def replace(self):
        for file in self.directory.iterdir():
            file.unlink()
        self.create()


class Files(Origin):
    def create(self):
        self.file = self.directory.parent / f"{self.name}.jsonl"  # where the programs below can be imported
        self.file.unlink(missing_ok=True)
        self.file.touch()

    def settings(self, topic):
        return {"files": str(self.file), "topic": topic}

    def add(self, rows, topic):
        with self.file.open("a") as file:
            file.writelines(f"{line(row)}\n" for row in rows)

    def sync(self):
        sync_path(self.file)


class OneFile(Files):
    def settings(self, topic):
        return {"file": str(self.file), "topic": topic}


class Tap(Files):
    def create(self):
        super().create()
        self.file.with_suffix(".py").write_text(SINGER_TAP)

    def settings(self, topic):
        return {"command": f"{sys.executable} -S {self.name}.py", "topic": topic, "every_s": 1}


class Resource(Files):
    def create(self):
        super().create()
        self.file.with_suffix(".py").write_text(DLT_RESOURCE)
        self.environment["DLT_DATA_DIR"] = f"{self.directory}-dlt"

    def settings(self, topic):
        return {"resource": f"{self.name}:rows", "topic": topic, "every_s": 3}


class SqliteTable(Origin):
    def create(self):
        in_sqlite(self.directory / "db", TABLE)

    def settings(self, topic):
        return {"file": str(self.directory / "db"), "tables": ["t"], "topic": topic, "append_only": True}

    def add(self, rows, topic):
        in_sqlite(self.directory / "db", insert(rows))


class PostgresTable(Origin):
    def create(self):
        Postgres.create(self)
        in_postgres(self.url, TABLE)

    def settings(self, topic):
        return {"url": self.url, "tables": ["t"], "slot": self.name, "topic": topic}

    def add(self, rows, topic):
        in_postgres(self.url, insert(rows))

    def replace(self):
        sessions = f"SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE datname = '{self.name}'"
        in_postgres(self.services.postgres, sessions)
        in_postgres(self.services.postgres, f"DROP DATABASE {self.name} WITH (FORCE)")
        self.create()


class Stream(Origin):
    def create(self):
        from redis import Redis

        self._redis = self.services.enter_context(Redis.from_url(self.services.redis))
        self._redis.delete(self.name)

    def settings(self, topic):
        return {"url": self.services.redis, "streams": [self.name], "topic": topic}

    def add(self, rows, topic):
        for key, v in rows:
            self._redis.xadd(self.name, {"id": key, "v": v}, f"{key}-0")


class Api(Origin):
    def create(self):
        self.services.web.buckets[self.name] = {}

    def settings(self, topic):
        url = f"{self.services.web.url}/{self.name}?after={{cursor}}"
        return {"url": url, "start": "0", "items": "items", "cursor": "items.-1.id", "every_s": 0.2, "topic": topic}

    def add(self, rows, topic):
        with self.services.web.lock:
            self.services.web.buckets[self.name] |= {row: (line(row), {}) for row in rows}


class KafkaTopic(Origin):
    def create(self):
        with sync.connect(self.services.kafka) as client:
            if any(each.name == self.name for each in client.admin.list_topics()):
                client.admin.delete_topic(self.name)
            client.admin.create_topic(self.name, partitions=2)

    def settings(self, topic):
        return {"servers": self.services.kafka.kafka_servers[0], "patterns": [self.name], "topic": topic}

    def add(self, rows, topic):
        with sync.connect(self.services.kafka) as client, client.producer(value=str) as producer:
            for row in rows:
                producer.send(self.name, line(row), partition=row[0] % 2)


class OutboxTable(Origin):
    keeps_rows = False

    def create(self):
        self.add([], "")

    def settings(self, topic):
        return {"url": str(self.directory / "db")}

    def add(self, rows, topic):
        outbox = Outbox(value=str)
        with closing(sqlite3.connect(self.directory / "db", timeout=DEADLINE_S)) as database, database:
            outbox.create_table(database)
            for row in rows:
                outbox.send(database, topic, line(row))


class Webhook(Origin):
    keeps_rows, needs_worker = False, True

    def create(self):
        self._address = f"127.0.0.1:{free_ports(1)[0]}"

    def settings(self, topic):
        return {"listen": self._address, "topic": topic}

    def add(self, rows, topic):
        for row in rows:
            request("POST", f"http://{self._address}/", line(row))


class MqttTopic(Origin):
    """Messages are retained, since the first ones precede the subscription."""

    keeps_rows = False

    def settings(self, topic):
        return {"url": self.services.mosquitto, "filters": [f"{self.name}/#"], "client": self.name, "topic": topic}

    def add(self, rows, topic):
        from paho.mqtt.publish import multiple

        messages = [(f"{self.name}/{row[1]}", line(row), 1, True) for row in rows]
        multiple(messages, "127.0.0.1", urlsplit(self.services.mosquitto).port)


class SourceRow(NamedTuple):
    """``is_exact`` says whether the manual promises that an interruption repeats nothing."""

    use: str
    system: type[Origin]
    is_exact: bool = True


SOURCES = {
    "files": SourceRow("files-source", Files),
    "sqlite": SourceRow("sqlite-source", SqliteTable),
    "postgres": SourceRow("postgres-source", PostgresTable),
    "redis": SourceRow("redis-source", Stream),
    "poll": SourceRow("http-poll-source", Api),
    "kafka": SourceRow("kafka-source", KafkaTopic),
    "outbox": SourceRow("outbox-source", OutboxTable),
    "webhook": SourceRow("http-source", Webhook, is_exact=False),
    "mqtt": SourceRow("mqtt-source", MqttTopic, is_exact=False),
    "dlt": SourceRow("dlt-source", Resource, is_exact=False),
    "singer": SourceRow("singer-tap", Tap, is_exact=False),
    "file_stream": SourceRow("ottla.connect.workers.file_stream:FileStreamSource", OneFile),
    "guide": SourceRow(f"{__package__}.released_connectors:Lines", Files),
}
