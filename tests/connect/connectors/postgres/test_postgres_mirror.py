"""Some histories of the differential test. `python -m tests.connect.mirror` runs hundreds."""

import asyncio
import sqlite3
from contextlib import closing, suppress

import pytest

import ottla.client as sdk
from ottla.client.testing import cluster
from ottla.connect.capture.topics import CaptureTopics
from ottla.connect.configuration import check_connector
from ottla.connect.tasks.source.offset_store import forget_positions
from ottla.connect.tasks.source.resolution import PositionStop, accept_stops
from tests.connect.postgres_server import server
from tests.connect.tasks.harness import drain, stored
from tests.helpers import polling

pytest.importorskip("psycopg", reason="psycopg is not installed")

from ottla.cli.main import run as command
from tests.connect.connectors.postgres.sessions import THINGS, session
from tests.connect.mirror.runs import Connector, Run, small_steps


@pytest.fixture(scope="module")
def systems():
    with server() as postgres, cluster() as servers:
        yield postgres, servers


@pytest.mark.real_system
async def test_a_source_with_an_administrators_publication_has_its_slot_after_a_reset(systems):
    postgres, servers = systems
    settings = {"use": "postgres-source", "url": postgres.url, "tables": "things", "slot": "given"}
    async with sdk.connect(servers) as client, session(postgres.url) as database:
        await database.execute(f"{THINGS}; CREATE PUBLICATION given FOR TABLE things")
        for name in ("first", "first", "second"):
            source = Connector(client, name, settings)
            source.start()
            while source.refusal is None and not (source.task and source.task.is_idle):
                await asyncio.sleep(0.01)
            await source.stop()
            assert (source.refusal is None) == (name == "first")
            await forget_positions(client, name)


@pytest.mark.real_system
async def test_a_reset_after_the_loss_of_the_slot_truncates_a_table_that_was_emptied(systems):
    postgres, servers = systems
    settings = {"use": "postgres-source", "url": postgres.url, "tables": "emptied", "slot": "lost", "topic": "emptied"}

    async def copy():
        source = Connector(client, "lost", settings)
        source.start()
        await polling.until(lambda: source.task and source.task.is_idle)
        await source.stop()
        async with client.consumer("emptied") as consumer:
            return ["ottla.truncate" in dict(record.headers) async for record in consumer.read_to_end()]

    async with sdk.connect(servers) as client, session(postgres.url) as database:
        await database.execute("CREATE TABLE emptied (id int PRIMARY KEY); INSERT INTO emptied VALUES (1)")
        await database.execute("CREATE PUBLICATION lost FOR TABLE emptied")
        assert await copy() == [False]
        drop = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = 'lost'"
        while not (await database.execute(f"{drop} AND NOT active")).rowcount:
            await asyncio.sleep(0.01)
        await database.execute("DELETE FROM emptied")
        await forget_positions(client, "lost")
        assert await copy() == [False, True]


@pytest.mark.real_system
async def test_a_source_that_has_lost_its_position_keeps_its_slot_until_it_is_resolved(systems, monkeypatch):
    postgres, _ = systems
    settings = {"use": "postgres-source", "url": postgres.url, "tables": "kept", "slot": "kept", "topic": "kept"}
    source = check_connector("kept", settings)

    async def fail(*arguments, **options):
        raise ConnectionError

    async def unread():
        options = "'proto_version', '1', 'publication_names', 'kept'"
        changes = f"pg_logical_slot_peek_binary_changes('kept', NULL, NULL, {options})"
        return (await database.execute(f"SELECT FROM {changes} WHERE get_byte(data, 0) = ascii('U')")).rowcount

    async with session(postgres.url) as database:
        await database.execute("CREATE TABLE kept (id int PRIMARY KEY); INSERT INTO kept VALUES (1)")
        async with cluster() as first, sdk.connect(first) as client:
            with monkeypatch.context() as patch, pytest.raises(ConnectionError):  # noqa: PT012
                patch.setattr("ottla.connect.connectors.postgres.source._first_checkpoint", fail)
                await drain(client, source)
            await drain(client, source)  # a slot that has never had a position is no reason to stop
        await database.execute("UPDATE kept SET id = 2")
        async with cluster() as second, sdk.connect(second) as client:
            for _ in range(2):
                with pytest.raises(PositionStop, match="has no position, but its slot kept exists"):
                    await drain(client, source)
            assert await unread() == 1
            await accept_stops(client, "kept", "connect", "connect-offsets")
            await drain(client, source)
            assert [record.key for record in await stored(client, "kept")] == [b"2"]


@pytest.mark.real_system
async def test_a_topic_that_was_deleted_gets_all_rows_again(systems, tmp_path, caplog):
    postgres, servers = systems
    sqlite3.connect(tmp_path / "copy.db").close()
    settings = {"use": "sqlite-sink", "file": str(tmp_path / "copy.db"), "table": "t", "topics": "gone", "create": True}

    def rows():
        with closing(sqlite3.connect(tmp_path / "copy.db")) as copy, suppress(sqlite3.OperationalError):
            return copy.execute("SELECT id FROM t").fetchall()

    async with sdk.connect(servers) as client, session(postgres.url) as database:
        await database.execute("CREATE TABLE gone (id int PRIMARY KEY); INSERT INTO gone VALUES (1), (2)")
        await client.admin.create_topic("gone")
        source = Connector(
            client, "a", {"use": "postgres-source", "url": postgres.url, "tables": "gone", "topic": "gone"}
        )
        sink, stops = Connector(client, "b", settings), []
        source.start()
        for expected in ([(1,), (2,)], [(2,)]):
            sink.start()
            while sorted(rows() or []) != expected:
                await asyncio.sleep(0.02)
                if sink.refusal is not None:
                    stops.append(str(sink.refusal))
                    words = f"connect resolve b -y --servers {','.join(servers)}"
                    assert await asyncio.to_thread(command, words.split()) == 0
                    sink = Connector(client, "b", settings)
                    sink.start()
            await sink.stop()
            await database.execute("DELETE FROM gone WHERE id = 1")
            while expected[0] == (1,) and source.task.records < 3:
                await asyncio.sleep(0.02)
            await client.admin.delete_topic("gone")
        await source.stop()
    assert "its topic gone was deleted" in caplog.text
    assert ["deleted and created again" in stop for stop in stops] == [True]


@pytest.mark.real_system
@pytest.mark.parametrize("cause", ["reset", "truncate"])
async def test_a_copy_is_published_although_its_source_dies_before_the_report(systems, tmp_path, monkeypatch, cause):
    postgres, servers = systems
    file, table = tmp_path / "copy.db", f"parted_{cause}"
    settings = {"use": "sqlite-sink", "file": str(file), "table": "t", "topics": table, "create": True}

    def rows():
        with closing(sqlite3.connect(file)) as copy, suppress(sqlite3.OperationalError):
            return sorted(copy.execute("SELECT id FROM t"))

    async def lose_report(*_):
        pass

    async with sdk.connect(servers) as client, session(postgres.url) as database:
        await database.execute(
            f"CREATE TABLE {table} (id int PRIMARY KEY) PARTITION BY LIST (id);"
            f"CREATE TABLE {table}1 PARTITION OF {table} FOR VALUES IN (1);"
            f"CREATE TABLE {table}2 PARTITION OF {table} DEFAULT; INSERT INTO {table} VALUES (1), (2)"
        )
        reading = {"use": "postgres-source", "url": postgres.url, "tables": table, "topic": table, "slot": table}
        source, sink = Connector(client, table, reading), Connector(client, f"{table}-sink", settings)
        with monkeypatch.context() as patch:
            patch.setattr(CaptureTopics, "report_copy", lose_report)
            source.start()
            sink.start()
            await polling.until(lambda: rows() == [(1,), (2,)])
            await source.stop()
            await database.execute(f"TRUNCATE {table}1")
            if cause == "reset":
                await forget_positions(client, table)
            source.start()
            await polling.until(lambda: sink.task and "new snapshot of t" in sink.task.progress.waiting)
            await polling.until(lambda: source.task and source.task.is_idle)
            await source.stop()
        assert rows() == [(1,), (2,)]
        source.start()
        await polling.until(lambda: rows() == [(2,)])
        await source.stop()
        await sink.stop()


@pytest.mark.quick_cases(seed=2)
@pytest.mark.real_system
@pytest.mark.parametrize("seed", range(6))
async def test_the_copies_equal_their_source(seed, systems, tmp_path):
    postgres, servers = systems
    async with sdk.connect(servers) as client:
        with small_steps():
            run = Run(seed, postgres, client, tmp_path, f"h{seed}")
            assert await run.run() == ("refused" if run.history.refused else "equal")
