"""Sources whose topics or origins change, in a real cluster."""

import sqlite3
from contextlib import closing
from dataclasses import replace
from glob import glob

import psycopg
import pytest

from ottla.connect import Record, Source
from ottla.connect.capture.table_audit import table_problems
from ottla.connect.configuration import check_connector
from ottla.connect.tasks.encoding import unit_key
from ottla.connect.tasks.source import task as source_task
from ottla.connect.tasks.source.offset_store import change_positions, move_to_group, read_positions
from ottla.connect.tasks.source.output_topics import TopicChanged
from ottla.connect.tasks.source.resolution import PositionStop, accept_stops, pending_stops
from ottla.connect.workers.groups import completing_hints, group_of
from tests.connect.tasks.harness import client, drain, grow, name, running, servers, stored
from tests.connect.tasks.restores import back_up, bring_back
from tests.helpers.polling import until

__all__ = ["client", "name", "servers"]
pytestmark = pytest.mark.slow
GROUP = "connect", "connect-offsets"


class Lines(Source):
    """The source of the guide."""

    files: str
    topic: str

    async def units(self):
        return glob(self.files)

    def read(self, unit, position):
        with open(unit, "rb") as file:
            file.seek(position or 0)
            for line in file:
                yield Record(self.topic, line[:-1], position=file.tell())


def routed(record):
    return replace(record, topic=record.topic + "-routed")


@pytest.fixture
def file(tmp_path):
    (tmp_path / "in").write_text("a\n")
    return tmp_path / "in"


def lines(name, file, *transforms):
    settings = {"use": f"{__name__}:Lines", "files": str(file), "topic": name}
    return check_connector(name, settings)._replace(transforms=list(transforms))


def append(file, text):
    with file.open("a") as opened:
        opened.write(text)


def lite(file, statement):
    with closing(sqlite3.connect(file, isolation_level=None)) as database:
        return database.execute(statement).fetchall()


async def values(client, topic):
    async with client.consumer(topic) as stable, client.consumer(topic, isolation="read_uncommitted") as raw:

        async def has_markers():
            return await stable.end_offsets() == await raw.end_offsets()

        await until(has_markers)
    return b"".join(record.value for record in await stored(client, topic))


async def test_a_restore_stops_the_source_only_if_records_are_lost(client, name, file, tmp_path):
    source, topic = lines(name, file, routed), f"{name}-routed"
    await drain(client, source)
    assert await values(client, topic) == b"a"
    await back_up(client, tmp_path, topic)
    await bring_back(client, tmp_path, topic)
    append(file, "b\n")
    await drain(client, source)
    assert await values(client, topic) == b"ab"
    await bring_back(client, tmp_path, topic)
    with pytest.raises(PositionStop, match=f"resolve {name} --group west$"), completing_hints(name, group_of("west")):
        await drain(client, source)
    assert await read_positions(client, name) == [({"unit": str(file)}, 4)]
    assert f"repeats what is in {topic}" in (await pending_stops(client, name, *GROUP))[0]
    await accept_stops(client, name, *GROUP)
    assert await pending_stops(client, name, *GROUP) == []
    await drain(client, source)
    assert await values(client, topic) == b"aab"


@pytest.mark.parametrize("is_idle", [True, False])
async def test_a_topic_that_is_deleted_under_the_task_is_refilled(client, name, file, monkeypatch, is_idle):
    monkeypatch.setattr(source_task, "CHECK_INTERVAL_S", 0.05 if is_idle else 1e6)
    async with running(client, lines(name, file)) as (task, until):
        await until(lambda: task.records)
        await client.admin.delete_topic(name)
        await client.cluster.refresh([name])
        append(file, "" if is_idle else "b\n")
        with pytest.raises(TopicChanged):
            await until(lambda: task.records > 1)
    await drain(client, lines(name, file))
    assert await values(client, name) == (b"a" if is_idle else b"ab")


async def test_a_position_without_annotations_continues_and_gets_them(client, name, file):
    await drain(client, lines(name, file))
    await change_positions(client, name, None)
    await change_positions(client, name, {unit_key(name, str(file)): 2})
    await drain(client, lines(name, file))
    assert await values(client, name) == b"a"
    assert await move_to_group(client, name, GROUP, ("west", "west-offsets")) == 1
    await move_to_group(client, name, ("west", "west-offsets"), GROUP)
    await client.admin.delete_topic(name)
    await drain(client, lines(name, file))
    assert await values(client, name) == b"a"


async def test_a_replaced_file_is_read_again_and_a_new_route_is_named(client, name, file, tmp_path, caplog):
    async with running(client, lines(name, file)) as (task, until):
        await until(lambda: task.is_idle)
        (tmp_path / "new").write_text("\n")
        (tmp_path / "new").rename(file)
        await until(lambda: task.records == 2)
    file.write_text("x\ny\n")
    await drain(client, lines(name, file))
    assert await values(client, name) == b"axy"
    append(file, "z\n")
    await drain(client, lines(name, file, routed))
    assert f"it writes to {name}-routed now" in caplog.text
    await client.admin.delete_topic(name)
    with pytest.raises(PositionStop, match=f"{name} was deleted"):
        await drain(client, lines(name, file, routed))
    await accept_stops(client, name, *GROUP)
    await drain(client, lines(name, file, routed))
    assert await values(client, f"{name}-routed") == b"z"


async def test_routing_by_content_causes_no_warning(client, name, file, caplog):
    source = lines(name, file, lambda record: replace(record, topic=f"{name}-{record.value.decode()}"))
    await drain(client, source)
    append(file, "b\n")
    await drain(client, source)
    assert await values(client, f"{name}-b") == b"b"
    assert "although" not in caplog.text
    append(file, "c\n")
    await drain(client, source._replace(transform_settings=["changed"]))
    assert f"it writes to {name}-c now" in caplog.text


async def test_only_the_table_of_a_deleted_topic_is_read_again(client, name, tmp_path):
    for table in "ab":
        lite(tmp_path / "db", f"CREATE TABLE {table} AS SELECT 1 AS n")
    settings = {
        "use": "sqlite-source",
        "file": str(tmp_path / "db"),
        "tables": "a,b",
        "append_only": True,
        "topic": name + "{table}",
    }
    await drain(client, check_connector(name, settings))
    await client.admin.delete_topic(f"{name}a")
    await drain(client, check_connector(name, settings))
    assert [await values(client, name + table) for table in "ab"] == [b'{"n":1}'] * 2


@pytest.mark.parametrize("how", ["stopped", "upgraded", "running", "routed"])
async def test_added_partitions_begin_a_generation(client, name, url, database, tmp_path, monkeypatch, caplog, how):
    monkeypatch.setattr(source_task, "CHECK_INTERVAL_S", 0.05)
    await database.execute("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 40)")
    source, topic = check_connector(name, {"use": "postgres-source", "url": url, "tables": "t", "topic": name}), name
    if how == "routed":
        source, topic = source._replace(transforms=[routed]), f"{name}-routed"
    if how in ("stopped", "upgraded"):
        await drain(client, source)
        await grow(client, topic, 3)
        assert f"{topic} has gained" in str([each async for each in table_problems(client, samples=True)])
    if how == "upgraded":
        await change_positions(client, name, {unit_key(name, {"ottla": "output", "of": name}): None})
    async with running(client, source) as (task, until):
        if how in ("running", "routed"):
            await until(lambda: task.is_idle)
            await grow(client, topic, 3)
        await database.execute("DELETE FROM t WHERE id > 2")
        await until(lambda: "replaces all rows" in caplog.text)
    await drain(client, source)
    sink = {"use": "sqlite-sink", "topics": topic, "file": str(tmp_path / "db"), "table": "t", "create": True}
    await drain(client, check_connector(f"{name}-sink", sink))
    assert lite(tmp_path / "db", "SELECT id FROM t ORDER BY 1") == [(1,), (2,)]
    assert f"{topic} has gained" not in str([each async for each in table_problems(client, samples=True)])


async def test_a_lost_slot_is_resolved_by_a_new_copy(client, name, url, database):
    await database.execute("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    source = check_connector(name, {"use": "postgres-source", "url": url, "tables": "t", "topic": name})
    await drain(client, source)

    async def drop_slot():
        drop = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active"
        return (await database.execute(drop)).rowcount

    await until(drop_slot)
    with pytest.raises(PositionStop, match="has no slot"):
        await drain(client, source)
    await accept_stops(client, name, *GROUP)
    await drain(client, source)
    assert await values(client, name) == b'{"id":1}' * 2


@pytest.mark.parametrize("slot", ["default", "given", "foreign"])
async def test_another_database_is_resolved_by_a_new_copy(client, name, url, database, slot):
    table = "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES ({})"
    slots = "SELECT slot_name FROM pg_replication_slots WHERE database = current_database() AND NOT active"

    async def idle_slots():
        return await (await database.execute(slots)).fetchone()

    await database.execute(table.format(1))
    settings = {"use": "postgres-source", "tables": "t", "topic": name} | ({"slot": "s"} if slot == "given" else {})
    await drain(client, check_connector(name, settings | {"url": url}))
    old = await until(idle_slots)
    if slot == "foreign":
        await database.execute("SELECT pg_drop_replication_slot(%s)", old)
        await database.execute("SELECT pg_create_logical_replication_slot(%s, 'pgoutput')", old)
    other = f"{url.rpartition('/')[0]}/moved_{slot}"
    await database.execute(f"CREATE DATABASE moved_{slot}")
    async with await psycopg.AsyncConnection.connect(other) as connection:
        await connection.execute(table.format(2))
    source = check_connector(name, settings | {"url": other})
    with pytest.raises(PositionStop, match="another database"):
        await drain(client, source)
    assert await idle_slots() == old
    await accept_stops(client, name, *GROUP)
    for _ in range(2):
        await drain(client, source)
    assert sorted(record.value for record in await stored(client, name)) == [b'{"id":1}', b'{"id":2}']
    assert await idle_slots() == (old if slot == "foreign" else None)
    sessions = f"SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE datname = 'moved_{slot}'"
    await database.execute(sessions)
    await database.execute(f"DROP DATABASE moved_{slot} WITH (FORCE)")
