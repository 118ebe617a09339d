"""Runs a history against a real server and a real node, with the connectors in this process, and compares the rows.

PostgreSQL is the judge: it reads each value of a copy as the type of the source's column, and the texts must be equal.
"""

import asyncio
import random
import sqlite3
import time
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from unittest.mock import patch

import psycopg

from ottla.client import ConfigError
from ottla.connect.configuration import check_connector
from ottla.connect.connectors.postgres import snapshot, stream
from ottla.connect.run import make_task
from ottla.connect.tasks.source.offset_store import ClusterOffsetStore

from .histories import PRELUDE, History, literal, quoted

TIMEOUT_S = 40
OPTIONS = "-c timezone=UTC -c intervalstyle=iso_8601"


class Connector:
    """Runs a connector again whenever it fails. ``errors`` has the failures, and ``refusal`` a final one."""

    def __init__(self, client, name, settings):
        self._client, self._configured = client, check_connector(name, settings)
        self._running = self.task = self.refusal = None
        self.errors, self.dead_letters = [], 0

    def start(self):
        self._running = self._running or asyncio.create_task(self._run())

    async def stop(self):
        if self._running is not None:
            self._running.cancel()
            await asyncio.wait([self._running])
            self._running = None

    async def _run(self):
        while self.refusal is None:
            task = self.task = make_task(
                self._client, self._configured, ClusterOffsetStore(self._client, self._configured.name)
            )
            try:
                await task.run()
            except ConfigError as error:
                self.refusal = error
            except Exception as error:
                self.errors.append(error)
            finally:
                self.task, self.dead_letters = None, self.dead_letters + task.dead_letters
            await asyncio.sleep(0.1)


class Run:
    """One history. Its databases, topics and connectors are named after ``name``."""

    def __init__(self, seed, server, client, directory, name):
        self.history, self._server, self._client, self._name = History(seed), server, client, name
        self._rng = random.Random(seed)
        self._urls = {each: f"{server.url.rpartition('/')[0]}/{name}_{each}" for each in ("source", "copy")}
        self._file = Path(directory, f"{name}.db")
        self._connections, self._connectors = {}, {}
        self._has_restarted = False

    async def run(self):
        """Return how it has ended: ``equal`` or ``refused``. Raises AssertionError."""
        try:
            await self._set_up()
            if self.history.refused:
                return await self._expect_refusal()
            for step in self.history.steps:
                await self._take(step)
            await self._settle()
            for name, connector in self._connectors.items():
                unexpected = [each for each in connector.errors if not (self._has_restarted and _is_outage(each))]
                assert not unexpected, f"{name} has failed: {unexpected[0]!r}"
            return "equal"
        finally:
            await self._tear_down()

    async def _execute(self, database, statement):
        if database not in self._connections:
            url = self._urls.get(database, self._server.url)
            self._connections[database] = await psycopg.AsyncConnection.connect(url, autocommit=True, options=OPTIONS)
        return await self._connections[database].execute(statement.encode(), prepare=False)

    async def _rows(self, database, statement):
        return await (await self._execute(database, statement)).fetchall()

    async def _set_up(self):
        history, name = self.history, self._name
        for each in self._urls:
            await self._execute("server", f"CREATE DATABASE {name}_{each}")
        await self._execute("source", "; ".join(["SELECT setseed(0.5)", *history.setup]))
        await self._execute("copy", "; ".join([PRELUDE, *history.copies]))
        names = [str(table) for table in history.tables]
        source = {"use": "postgres-source", "url": self._urls["source"], "topic": f"{name}.{{table}}", **history.source}
        source["tables"] = (
            ["public.*", '"Shop 2".*'] if self._rng.random() < 0.4 else [*names, *["odd"] * bool(history.refused)]
        )
        if history.has_publication:
            is_18 = self._connections["source"].info.server_version >= 180_000
            options = (
                f"publish_via_partition_root = {history.is_via_root}" + ", publish_generated_columns = stored" * is_18
            )
            await self._execute("source", f"CREATE PUBLICATION given FOR TABLE {', '.join(names)} WITH ({options})")
            source["publication"] = "given"
        topics = [f"{name}.{table.name}".replace(" ", "_").replace("%", "_") for table in history.tables]
        for topic in topics:
            await self._client.admin.create_topic(topic, partitions=history.partitions)
        sqlite3.connect(self._file).close()
        sink = {"topics": topics, "format": history.source["format"], "create": True, "add_columns": True}
        evolves = {"create": not history.copies, "add_columns": not history.copies}
        settings = {
            "source": source,
            "postgres": {
                "use": "postgres-sink",
                "url": self._urls["copy"],
                "table": "{schema}.{table}",
                **sink,
                **evolves,
            },
            "sqlite": {"use": "sqlite-sink", "file": str(self._file), "table": "{table}", **sink},
        }
        self._connectors = {each: Connector(self._client, f"{name}_{each}", it) for each, it in settings.items()}
        for connector in self._connectors.values():
            connector.start()

    async def _tear_down(self):
        await asyncio.gather(*(connector.stop() for connector in self._connectors.values()))
        await self._disconnect()
        slots = f"FROM pg_replication_slots WHERE database = '{self._name}_source'"
        while await self._rows("server", f"SELECT {slots}"):
            with suppress(psycopg.errors.ObjectInUse):
                await self._execute("server", f"SELECT pg_drop_replication_slot(slot_name) {slots}")
        for each in self._urls:
            await self._execute("server", f"DROP DATABASE IF EXISTS {self._name}_{each} (FORCE)")
        await self._disconnect()

    async def _disconnect(self):
        while self._connections:
            await self._connections.popitem()[1].close()

    async def _expect_refusal(self):
        source = self._connectors["source"]
        while source.refusal is None:
            assert not source.errors
            assert not (source.task and source.task.is_idle), "the source has accepted the table"
            await asyncio.sleep(0.02)
        assert self.history.refused in str(source.refusal)
        await self._execute("source", "UPDATE odd SET note = ''; DELETE FROM odd")
        assert not await self._rows("source", "SELECT FROM pg_publication")
        return "refused"

    async def _take(self, step):
        if step.kind == "sql":
            await self._execute("source", step.text)
            await asyncio.sleep(self._rng.choice([0, 0, 0.01]))
        elif step.kind == "pause":
            await asyncio.sleep(self._rng.random() * 0.15)
        elif step.kind == "settle":
            await self._settle()
        elif step.kind in ("stop", "start"):
            await self._connectors[step.text].stop()
            if step.kind == "start":
                self._connectors[step.text].start()
        else:
            self._has_restarted = True
            await self._disconnect()
            await asyncio.to_thread(self._server.stop, crashes=step.kind == "crash")
            await asyncio.to_thread(self._server.start)

    async def _settle(self):
        """Wait until all connectors are idle, and the copies equal."""
        for connector in self._connectors.values():
            connector.start()
        until_s, difference, calm = time.monotonic() + TIMEOUT_S, "a connector is not idle", 0
        while calm < 2:
            await asyncio.sleep(0.05)
            for name, connector in self._connectors.items():
                assert connector.refusal is None, f"{name} has stopped: {connector.refusal}"
                assert not connector.dead_letters + (connector.task.dead_letters if connector.task else 0), (
                    f"dead letters of {name}"
                )
            states = {
                name: (each.task and each.task.is_idle, each.errors[-1:]) for name, each in self._connectors.items()
            }
            assert time.monotonic() < until_s, f"{difference}; idle and failures: {states}"
            if all(is_idle for is_idle, _ in states.values()):
                difference = await self._difference()
                calm = 0 if difference else calm + 1

    async def _difference(self):
        for table in self.history.tables:
            generated = "" if self.history.source["generated_columns"] else "AND attgenerated = ''"
            columns = dict(
                await self._rows(
                    "source",
                    "SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attnum > 0 AND NOT "
                    f"attisdropped {generated} AND attrelid = {literal(str(table))}::regclass ORDER BY attnum",
                )
            )
            for copy, rows in (
                ("postgres", await self._of_postgres(table, columns)),
                ("sqlite", self._of_sqlite(table, columns)),
            ):
                expected = await self._texts(columns, str(table), copy)
                values = ", ".join(
                    f"({', '.join('NULL' if it is None else literal(it) for it in row)})" for row in rows
                )
                try:
                    found = (
                        await self._texts(columns, f"(VALUES {values}) v({', '.join(map(quoted, columns))})", copy)
                        if rows
                        else []
                    )
                except (psycopg.DataError, psycopg.IntegrityError) as error:
                    return f"{copy}: {table} has a wrong value: {error}"
                if found != expected:
                    lacking, more = (
                        [it for it in expected if it not in found],
                        [it for it in found if it not in expected],
                    )
                    return (
                        f"{copy}: {table} {list(columns.items())} lacks {lacking[:2]!r:.600} and has {more[:2]!r:.600}"
                    )
        return ""

    async def _texts(self, columns, relation, copy):
        forms = {"numeric": "trim_scale({})"} if copy == "sqlite" else {}  # its numbers have no trailing zeros
        cast = ", ".join(
            _text(forms.get(kind, "{}").format(f"{quoted(name)}::{kind}")) for name, kind in columns.items()
        )
        return sorted(await self._rows("source", f"SELECT {cast} FROM {relation}"), key=repr)

    async def _of_postgres(self, table, columns):
        """Return the rows of the copy. A table or a column that no record has had yet is empty."""
        named = f"to_regclass({literal(str(table))})"
        present = {
            name for (name,) in await self._rows("copy", f"SELECT attname FROM pg_attribute WHERE attrelid = {named}")
        }
        texts = ", ".join(_text(quoted(name)) if name in present else "NULL" for name in columns)
        try:
            return await self._rows("copy", f"SELECT {texts} FROM {table}") if present else []
        except psycopg.errors.UndefinedColumn, psycopg.errors.DeadlockDetected:  # the sink is changing the table
            return []

    def _of_sqlite(self, table, columns):
        with closing(sqlite3.connect(self._file, timeout=10)) as database:
            database.execute("BEGIN")
            present = {name for (name,) in database.execute("SELECT name FROM pragma_table_xinfo(?)", (table.name,))}
            listed = ", ".join(quoted(name) if name in present else "NULL" for name in columns)
            rows = database.execute(f"SELECT {listed} FROM {quoted(table.name)}").fetchall() if present else []
        return [
            [None if it is None else f"\\x{it.hex()}" if isinstance(it, bytes) else str(it) for it in row]
            for row in rows
        ]


def _text(value):
    return f"CASE WHEN num_nulls({value}) = 0 THEN format('%s', {value}) END"


def _is_outage(error):
    causes = (psycopg.OperationalError, psycopg.errors.InternalError_, ConnectionError)
    return error is not None and (isinstance(error, causes) or _is_outage(error.__cause__))


@contextmanager
def small_steps():
    """Let small tables take many pieces and messages, and let the source read the catalog often."""
    with (
        patch.object(snapshot, "ROWS", 7),
        patch.object(stream, "RECORDS", 9),
        patch.object(stream, "CHECK_S", 0.15),
    ):
        yield
