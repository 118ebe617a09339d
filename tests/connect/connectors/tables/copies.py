"""A table that a sink writes in SQLite or PostgreSQL, and records for it."""

import json
import sqlite3
from contextlib import closing

import pytest

from ottla.connect import Record
from ottla.connect.connectors.sqlite import SqliteSink
from ottla.connect.model import Batch
from ottla.connect.settings import configured
from ottla.connect.tasks.calls import call
from tests.connect.driven import Driven

PEOPLE = {"id": "integer", "name": "text"}


def record(key, value, columns=None, names=("id",), *, partition=0, topic="t", at=1, more=(), **table):
    """Return a record as postgres-source writes it. Without ``columns`` it has no headers."""
    about = {"source": "shop", "schema": "public", "table": "things", "columns": columns} | table
    headers = (
        (("ottla.key", json.dumps(names).encode()), ("ottla.table", json.dumps(about).encode())) if columns else ()
    )
    value = value if value is None or isinstance(value, bytes) else json.dumps(value).encode()
    key = json.dumps(key) if isinstance(key, list | dict) else str(key)
    return Record(topic, value, key.encode(), headers + tuple(more), at, partition=partition)


def person(number, name, **options):
    return record(number, {"id": number, "name": name}, PEOPLE, **options)


def truncate(generation, **options):
    more = [("ottla.truncate", b"")]
    return record("__ottla.truncate", None, PEOPLE, generation=generation, truncated=True, more=more, **options)


class Copy:
    """A destination. Each write opens a new sink, so that nothing but the database remembers anything."""

    def __init__(self, kind, settings, sql):
        self.kind, self.settings, self.sql = kind, settings | {"table": "things"}, sql
        self.is_sqlite = kind is SqliteSink
        self.ends, self.name, self.ids = {}, "copy", {"t": "first"}

    async def open(self, **settings):
        sink = configured(self.kind, self.settings | settings)
        sink.connector_name, sink.topic_ids = self.name, self.ids
        try:
            await call(sink.open)
        except BaseException:
            await call(sink.close)
            raise
        return Driven(sink)

    def batch(self, *records):
        for each in records:
            each.offset = self.ends.get((each.topic, each.partition), 0)
            self.ends[each.topic, each.partition] = each.offset + 1
        return Batch(records)

    async def write(self, *records, **settings):
        sink = await self.open(**settings)
        try:
            await call(sink.write, self.batch(*records))
        finally:
            await call(sink.close)
        return sink._writer

    async def offsets(self, **settings):
        sink = await self.open(**settings)
        try:
            return await call(sink.offsets, [("t", 0), ("t", 1)])
        finally:
            await call(sink.close)

    async def rows(self, columns="*", table="things"):
        return sorted(await self.sql(f"SELECT {columns} FROM {table}"), key=repr)


@pytest.fixture
def lite(tmp_path):
    file = tmp_path / "copy.db"
    file.touch()

    async def sql(statement):
        with closing(sqlite3.connect(file, isolation_level=None)) as database:
            run = database.execute if statement.startswith("SELECT") else database.executescript
            return run(statement).fetchall()

    return Copy(SqliteSink, {"file": str(file)}, sql)


@pytest.fixture
def pg(url, database):
    from ottla.connect.connectors.postgres import PostgresSink

    async def sql(statement):
        cursor = await database.execute(statement, prepare=False)
        return await cursor.fetchall() if cursor.description else []

    return Copy(PostgresSink, {"url": url}, sql)


@pytest.fixture(params=["lite", pytest.param("pg", marks=pytest.mark.real_system)])
def copy(request):
    return request.getfixturevalue(request.param)
