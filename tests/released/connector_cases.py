"""For each built-in connector: its settings, how it gets numbered rows, and how to read which ones have arrived.

A case is a function of the systems and a name, which is that of the connector and of its topic. It is called before
the release runs, and again when a recording is opened, so it changes nothing; ``prepare`` runs only once.
"""

import json
import sqlite3
import threading
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import cached_property, partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple
from urllib.error import HTTPError, URLError
from urllib.parse import urlsplit
from urllib.request import Request, urlopen

from tests.connect import servers
from tests.connect.postgres_server import postgres
from tests.helpers.polling import DEADLINE_S


class Source(NamedTuple):
    settings: dict
    add: Callable[[range], object]
    prepare: Callable[[], object] | None = None
    must_run: bool = False  # it takes rows only while it runs
    stores_position_late: bool = False  # after its records, so a stop in between would repeat them
    acknowledges_late: bool = False  # the same for a position in the other system, which no command shows


class Sink(NamedTuple):
    settings: dict
    ids: Callable[[], list[int]]
    prepare: Callable[[], object] | None = None
    stores_position: bool = False  # in the destination
    delete_row: Callable[[int], object] | None = None  # an upsert shows a repetition only if its row is gone


def row(number):
    return json.dumps({"id": number})


def ids_in(lines):
    return [json.loads(line)["id"] for line in lines]


def request(method, url, body=None):
    headers = {"Content-Type": "application/json"}
    try:
        with urlopen(Request(url, body and body.encode(), headers, method=method), timeout=DEADLINE_S) as response:
            return response.read()
    except HTTPError as error:
        error.close()
        raise


class Systems(ExitStack):
    """The other ends of the connectors. A server starts at its first use, and ends with the block."""

    def __init__(self, workspace):
        super().__init__()
        self.workspace, self.directory = workspace, workspace.directory

    def append(self, file, numbers):
        with (self.directory / file).open("a") as lines:
            lines.writelines(f"{row(number)}\n" for number in numbers)

    def ids_in_files(self, pattern):
        """Leaves out a line that is still being written."""
        return ids_in(line for path in self.directory.glob(pattern) for line in path.read_text().split("\n")[:-1])

    def in_sqlite(self, file, statement):
        with closing(sqlite3.connect(self.directory / file, isolation_level=None, timeout=DEADLINE_S)) as database:
            return [found[0] for found in database.execute(statement)]

    def in_postgres(self, statement):
        import psycopg

        with psycopg.connect(self.postgres, autocommit=True) as database:
            cursor = database.execute(statement)
            return [found[0] for found in cursor] if cursor.description else []

    @cached_property
    def kafka(self):
        return self.enter_context(self.workspace.node(1))

    @cached_property
    def http(self):
        """``POST /FILE`` appends a row to a file, and ``GET /FILE?page=N`` returns up to three of them."""
        systems = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self):
                systems.append(self.path[1:], ids_in([self.rfile.read(int(self.headers["Content-Length"]))]))
                self.respond({})

            def do_GET(self):
                file, page = self.path[1:].split("?page=")
                rows = [{"id": number} for number in systems.ids_in_files(file)[3 * int(page) :]]
                self.respond({"rows": rows[:3], "next": int(page) + 1 if rows[3:] else None})

            def respond(self, document):
                self.send_response_only(200)
                self.end_headers()
                self.wfile.write(json.dumps(document).encode())

        server = self.enter_context(ThreadingHTTPServer(("127.0.0.1", self.workspace.ports[4]), Handler))
        threading.Thread(target=server.serve_forever).start()
        self.callback(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    @cached_property
    def s3(self):
        import boto3
        from moto.server import ThreadedMotoServer

        server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
        server.start()
        self.callback(server.stop)
        endpoint = f"http://127.0.0.1:{server.get_host_and_port()[1]}"
        keys = {"aws_access_key_id": "x", "aws_secret_access_key": "x"}
        return self.enter_context(closing(boto3.client("s3", endpoint_url=endpoint, region_name="us-east-1", **keys)))

    @cached_property
    def postgres(self):
        return self.enter_context(postgres())

    @cached_property
    def redis(self):
        return self.enter_context(servers.redis())

    @cached_property
    def opensearch(self):
        return self.enter_context(servers.opensearch())


# --- sources ----------------------------------------------------------------------------------------------------------


def lines_source(systems, name):
    return Source({"files": f"{name}.jsonl", "topic": name}, partial(systems.append, f"{name}.jsonl"))


def csv_source(systems, name):
    path = systems.directory / f"{name}.csv"

    def add(numbers):
        with path.open("a") as file:
            file.writelines(f"{number};tea\n" for number in numbers)

    return Source({"files": path.name, "topic": name}, add, lambda: path.write_text("id;item\n"))


DLT_RESOURCE = """
import json, pathlib, dlt

@dlt.resource(primary_key="id")
def rows(cursor=dlt.sources.incremental("id")):
    yield from map(json.loads, pathlib.Path(__file__).with_suffix(".jsonl").read_text().splitlines())
"""
SINGER_TAP = """
import json, pathlib, sys

state = json.loads(pathlib.Path(sys.argv[sys.argv.index("--state") + 1]).read_text()) if "--state" in sys.argv else {}
lines = pathlib.Path(__file__).with_suffix(".jsonl").read_text().splitlines()
print(json.dumps({"type": "SCHEMA", "stream": "rows", "schema": {}, "key_properties": ["id"]}))
for line in lines[state.get("read", 0) :]:
    print(json.dumps({"type": "RECORD", "stream": "rows", "record": json.loads(line)}))
print(json.dumps({"type": "STATE", "value": {"read": len(lines)}}))
"""


def _program_source(systems, name, program, **settings):
    path = systems.directory / f"{name}.py"
    add = partial(systems.append, f"{name}.jsonl")
    return Source({"topic": name, **settings}, add, lambda: path.write_text(program), stores_position_late=True)


def dlt_source(systems, name):
    return _program_source(systems, name, DLT_RESOURCE, resource=f"{name}:rows")


def singer_tap(systems, name):
    return _program_source(systems, name, SINGER_TAP, command=f"python {name}.py")


def http_source(systems, name):
    address = f"127.0.0.1:{systems.workspace.ports[5]}"

    def is_stored(number):
        try:
            request("POST", f"http://{address}/", row(number))
        except URLError as error:
            if isinstance(error.reason, ConnectionRefusedError):
                return False
            raise
        return True

    def add(numbers):
        for number in numbers:
            systems.workspace.wait_until(partial(is_stored, number), f"{name} listens")

    return Source({"listen": address, "topic": name}, add, must_run=True)


def http_poll_source(systems, name):
    paging = {"url": f"{systems.http}/{name}.jsonl?page={{cursor}}", "items": "rows", "cursor": "next", "start": "0"}
    return Source({"topic": name, **paging}, partial(systems.append, f"{name}.jsonl"))


def kafka_source(systems, name):
    kafka = systems.kafka
    settings = {"servers": kafka.kafka, "patterns": name}
    return Source(settings, partial(send_rows, kafka, name), lambda: kafka.create(name, partitions=2))


def send_rows(node, topic, numbers):
    with node.client.producer(key=str, value=str) as producer:
        for number in numbers:
            producer.send(topic, row(number), key=str(number), partition=number % 2)


def _table_source(execute, table, **settings):
    return Source(
        {"tables": table, "topic": table, **settings},
        lambda numbers: execute(f"INSERT INTO {table} VALUES {', '.join(f'({n}, {n})' for n in numbers)}"),
        lambda: execute(f"CREATE TABLE {table} (id integer PRIMARY KEY, version integer)"),
    )


def sqlite_source(systems, name, **settings):
    return _table_source(partial(systems.in_sqlite, f"{name}.db"), name, file=f"{name}.db", **settings)


def postgres_source(systems, name):
    return _table_source(systems.in_postgres, name, url=systems.postgres)


OUTBOX_WRITER = """
import importlib, sys
from ottla.client import Outbox

driver, url, topic, *rows = sys.argv[1:]
outbox = Outbox(value=str)
with importlib.import_module(driver).connect(url) as database:
    outbox.create_table(database)
    for row in rows:
        outbox.send(database, topic, row)
"""


def _outbox_source(systems, name, driver, url):
    """The table has the format of the SDK, so the release writes its own rows."""
    write = partial(systems.workspace.python, "-c", OUTBOX_WRITER, driver, url, name)
    return Source({"url": url}, lambda numbers: write(*map(row, numbers)))


def sqlite_outbox(systems, name):
    return _outbox_source(systems, name, "sqlite3", f"{name}.db")


def postgres_outbox(systems, name):
    return _outbox_source(systems, name, "psycopg", systems.postgres)


def redis_source(systems, name):
    from redis import Redis

    redis = systems.enter_context(Redis.from_url(systems.redis))
    settings = {"url": systems.redis, "streams": name, "value": "row"}
    return Source(settings, lambda numbers: [redis.xadd(name, {"row": row(number)}) for number in numbers])


def mqtt_source(systems, name):
    """The position is the broker's session. Only the first rows are retained, since they precede the subscription."""
    from paho.mqtt.publish import multiple

    url = systems.enter_context(servers.mosquitto())

    def add(numbers):
        messages = [(f"rows/{number}", row(number), 1, 0 in numbers) for number in numbers]
        multiple(messages, "127.0.0.1", urlsplit(url).port)

    return Source({"url": url, "filters": "rows/#", "topic": name}, add, acknowledges_late=True)


# --- sinks ------------------------------------------------------------------------------------------------------------

BATCHES = {"every_s": 0.2}


def lines_sink(systems, name):
    return Sink({"directory": name}, partial(systems.ids_in_files, f"{name}/*.jsonl"), stores_position=True)


def _ids_in_parquet(data):
    from pyarrow import BufferReader, parquet

    return parquet.ParquetFile(BufferReader(data)).read()["id"].to_pylist()


def parquet_sink(systems, name):
    def ids():
        files = (systems.directory / name).rglob("*.parquet")
        return [number for path in files for number in _ids_in_parquet(path.read_bytes())]

    return Sink({"directory": name, "format": "parquet", **BATCHES}, ids)


def objects_sink(systems, name, format):
    s3, bucket = systems.s3, f"released-{systems.workspace.ports[0]}-{format}"  # all servers of moto share buckets

    def prepare():
        (systems.directory / "key").write_text("x")
        s3.create_bucket(Bucket=bucket)

    def ids():
        found = []
        for each in s3.list_objects_v2(Bucket=bucket, Prefix=name).get("Contents", []):
            data = s3.get_object(Bucket=bucket, Key=each["Key"])["Body"].read()
            found += _ids_in_parquet(data) if format == "parquet" else ids_in(data.splitlines())
        return found

    settings = {"url": f"s3://{bucket}", "endpoint": s3.meta.endpoint_url, "region": "us-east-1", "format": format}
    credentials = "access_key_id=${dir:.:key} secret_access_key=${dir:.:key}"
    return Sink({**settings, "credentials": credentials, **BATCHES}, ids, prepare)


def iceberg_sink(systems, name):
    warehouse = systems.directory / name

    def ids():
        from pyiceberg.table import StaticTable

        [metadata] = systems.in_sqlite(warehouse / "catalog.db", "SELECT metadata_location FROM iceberg_tables")
        return StaticTable.from_metadata(metadata).scan().to_arrow()["id"].to_pylist()

    return Sink({"warehouse": str(warehouse), **BATCHES}, ids, stores_position=True)


def dlt_sink(systems, name):
    def ids():
        import duckdb

        with duckdb.connect(systems.directory / "ottla_shop.duckdb", read_only=True) as database:
            return [found[0] for found in database.execute(f"SELECT id FROM shop.{name}").fetchall()]

    return Sink({"destination": "duckdb", "dataset": "shop", **BATCHES}, ids)


SINGER_TARGET = """
import json, pathlib, sys

with pathlib.Path(__file__).with_suffix(".jsonl").open("a") as file:
    file.writelines(json.dumps(each["record"]) + "\\n" for each in map(json.loads, sys.stdin) if "record" in each)
"""


def singer_target(systems, name):
    return Sink(
        {"command": f"python {name}.py", **BATCHES},
        partial(systems.ids_in_files, f"{name}.jsonl"),
        lambda: (systems.directory / f"{name}.py").write_text(SINGER_TARGET),
    )


def http_sink(systems, name):
    return Sink({"url": f"{systems.http}/{name}.jsonl"}, partial(systems.ids_in_files, f"{name}.jsonl"))


def _table_sink(execute, table, **settings):
    return Sink(
        {"table": table, "create": True, "key_columns": "id", **settings},
        lambda: execute(f"SELECT id FROM {table}"),
        stores_position=True,
        delete_row=lambda number: execute(f"DELETE FROM {table} WHERE id = {number}"),
    )


def sqlite_sink(systems, name):
    return _table_sink(partial(systems.in_sqlite, f"{name}.db"), name, file=f"{name}.db")


def postgres_sink(systems, name):
    return _table_sink(systems.in_postgres, name, url=systems.postgres)


def redis_sink(systems, name):
    from redis import Redis

    redis = systems.enter_context(Redis.from_url(systems.redis))

    def ids():
        return ids_in(fields[b"value"] for partition in (0, 1) for _, fields in redis.xrange(f"{name}-{partition}"))

    return Sink({"url": systems.redis}, ids, stores_position=True)


def search_sink(systems, name):
    index = f"{systems.opensearch}/{name}"

    def ids():
        request("POST", f"{index}/_refresh")
        return [hit["_source"]["id"] for hit in json.loads(request("GET", f"{index}/_search?size=100"))["hits"]["hits"]]

    def delete_row(number):
        request("PUT", f"{index}/_settings", '{"gc_deletes": "0s"}')  # or its version would refuse a repetition
        request("DELETE", f"{index}/_doc/{number}")

    return Sink({"url": systems.opensearch}, ids, delete_row=delete_row)


IN_FILES = {
    "lines_source": ("files-source", lines_source),
    "csv_source": ("files-source", csv_source),
    "dlt_source": ("dlt-source", dlt_source),
    "singer_tap": ("singer-tap", singer_tap),
    "http_source": ("http-source", http_source),
    "http_poll_source": ("http-poll-source", http_poll_source),
    "kafka_source": ("kafka-source", kafka_source),
    "table_by_rowid": ("sqlite-source", sqlite_source),
    "table_by_column": ("sqlite-source", partial(sqlite_source, column="version")),
    "sqlite_outbox": ("outbox-source", sqlite_outbox),
    "lines_sink": ("files-sink", lines_sink),
    "parquet_sink": ("files-sink", parquet_sink),
    "iceberg_sink": ("iceberg-sink", iceberg_sink),
    "dlt_sink": ("dlt-sink", dlt_sink),
    "singer_target": ("singer-target", singer_target),
    "http_sink": ("http-sink", http_sink),
    "table_in_sqlite": ("sqlite-sink", sqlite_sink),
}
"""The connector and the case for each name. All their state is in the workspace, so it is stored in a recording."""
IN_SERVERS = {
    "postgres_source": ("postgres-source", postgres_source),
    "postgres_outbox": ("outbox-source", postgres_outbox),
    "redis_source": ("redis-source", redis_source),
    "mqtt_source": ("mqtt-source", mqtt_source),
    "postgres_sink": ("postgres-sink", postgres_sink),
    "redis_sink": ("redis-sink", redis_sink),
    "opensearch_sink": ("opensearch-sink", search_sink),
    "elasticsearch_sink": ("elasticsearch-sink", search_sink),
    "objects_of_lines": ("objects-sink", partial(objects_sink, format="values")),
    "objects_of_parquet": ("objects-sink", partial(objects_sink, format="parquet")),
}
"""These have state in another server, such as a replication slot. The release produces it while the test runs."""
