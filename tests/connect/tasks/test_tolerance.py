"""A sink that replaces rows waits at a change that it cannot apply, and one that appends makes dead letters."""

import asyncio
import re
import sqlite3
from contextlib import closing

import pytest

from ottla.connect import Bad, DestinationError, Record, Sink, Strategy
from ottla.connect.configuration import check_connector
from ottla.connect.tasks.sink import held_topics, task as sink_task
from ottla.connect.testing.memory_cluster import MemoryCluster, MemoryInputs
from ottla.connect.typed_sink import BadRecords, TypedSink
from tests.connect.tasks.harness import client, dead, drain, name, running, send, servers  # noqa: F401

# ruff: noqa: F811


@pytest.fixture
def sql(tmp_path, monkeypatch):
    monkeypatch.setattr(sink_task, "MAINTAIN_S", 0.01)
    monkeypatch.setattr(held_topics, "HELD_PAUSE_MAX_S", 0.01)

    def execute(statement):
        with closing(sqlite3.connect(tmp_path / "db", timeout=60)) as database, database:
            return database.execute(statement).fetchall()

    return execute


def sqlite_sink(name, tmp_path, topics, **more):
    settings = {"use": "sqlite-sink", "file": str(tmp_path / "db"), "table": "{topic}", "topics": topics}
    return check_connector(name, settings | more)


@pytest.mark.slow
async def test_only_the_table_of_a_refused_change_waits_until_its_cause_is_removed(client, name, tmp_path, sql):
    stock, other = topics = [f"{name}_stock", f"{name}_other"]
    for table in topics:
        await client.admin.create_topic(table, partitions=2)
        sql(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY, amount INT CHECK (amount >= 0))")
    producer = client.producer()
    for value in (b'{"id":1,"amount":5}', b'{"id":1,"amount":-1}'):
        await producer.send(stock, value, partition=1)
    async with running(client, sqlite_sink(name, tmp_path, topics)) as (task, until):
        await until(lambda: task.progress.held)
        assert f"--to {stock}:1:2" in task.progress.held
        await producer.send(stock, b'{"id":2,"amount":7}', partition=0)
        holds = task._inputs.held._holds
        failures = holds[stock].failures
        await until(lambda: holds[stock].failures > failures + 3)
        await send(client, other, b'{"id":3,"amount":3}')
        await until(lambda: sql(f"SELECT * FROM {other}"))
        assert sql(f"SELECT * FROM {stock}") == [(1, 5)]

        def drop_check():
            with closing(sqlite3.connect(tmp_path / "db", timeout=60, isolation_level=None)) as database:
                (version,) = database.execute("PRAGMA schema_version").fetchone()
                database.executescript(
                    "BEGIN IMMEDIATE; PRAGMA writable_schema = ON;"
                    "UPDATE sqlite_master SET sql = replace(sql, '>= 0', '>= -9');"
                    f"PRAGMA schema_version = {version + 1}; COMMIT"
                )

        await asyncio.to_thread(drop_check)
        await until(lambda: sql(f"SELECT * FROM {stock}") == [(1, -1), (2, 7)] and not task.progress.held)
    assert await dead(client, name) == []


@pytest.mark.slow
async def test_dead_letters_can_be_chosen(client, name, tmp_path, sql):
    sql(f"CREATE TABLE {name} (id INTEGER PRIMARY KEY CHECK (id >= 0))")
    await send(client, name, b'{"id":5}', b'{"id":-1}', b'{"id":7}')
    await drain(client, sqlite_sink(name, tmp_path, [name], errors_tolerance="all"))
    assert (sql(f"SELECT * FROM {name}"), len(await dead(client, name))) == ([(5,), (7,)], 1)


class Refusing(Sink):
    """Names all records with the value "bad" at once. Those with a key replace rows."""

    checkpoint_strategy = Strategy.GROUP_OFFSETS
    writes_others = False

    def __init__(self):
        self.written, self.offered = [], 0

    def replaces_row(self, record):
        return record.key is not None

    async def write(self, batch):
        self.offered += len(batch)
        bad = [Bad(record, "refused") for record in batch if record.value == b"bad"]
        if self.writes_others or not bad:
            self.written += [record.offset for record in batch if record.value != b"bad"]
        if bad:
            raise BadRecords(bad, has_written_others=self.writes_others)


class Bulk(Refusing):
    writes_others = True


class Typed(Refusing, TypedSink):
    async def learn_schemas(self, batch):
        pass


class OneAtATime(Refusing):
    async def write(self, batch):
        try:
            await super().write(batch)
        except BadRecords as error:
            raise error.bad[0] from None


def cluster_of(count, key=None):
    values = (b"bad" if number % 100 == 51 else b"good" for number in range(count))
    return MemoryCluster([Record("t", value, key, partition=0, offset=n) for n, value in enumerate(values)])


@pytest.mark.parametrize(("kind", "offers_max"), [(Bulk, 1), (Refusing, 2), (Typed, 2), (OneAtATime, 8)])
async def test_refused_records_do_not_multiply_the_others(kind, offers_max):
    sink, cluster = kind(), cluster_of(5000)
    assert await MemoryInputs(sink, cluster, 5000).run()
    assert sink.written == [number for number in range(5000) if number % 100 != 51]
    assert [origin.offset for origin in cluster.dead_letters] == list(range(51, 5000, 100))
    assert sink.offered <= 5000 * offers_max


@pytest.mark.parametrize("kind", [Bulk, Refusing, Typed, OneAtATime])
async def test_a_refused_row_is_no_dead_letter_and_is_not_committed(kind):
    sink, cluster = kind(), cluster_of(200, b"k")
    with pytest.raises(DestinationError, match=re.escape("--to t:0:52")):
        await MemoryInputs(sink, cluster, 200).run()
    assert (dict(cluster.dead_letters), cluster.commits["t", 0].offset) == ({}, 51)
    assert set(sink.written) >= set(range(51))
