"""Sinks continue in a restored or promoted topic, and stop if they have written beyond its fork offsets."""

import json
import re
import sqlite3
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from ottla.client import ConfigError, TopicNotFound
from ottla.client.capture.captured_tables import CapturedTable
from ottla.client.capture.table_headers import TableHeader
from ottla.connect.capture.registry import TableRegistry
from ottla.connect.configuration import check_connector
from ottla.protocol.mirrors import TopicOrigin
from tests.client.time_limit import limited
from tests.connect import servers as real
from tests.connect.lake import lake

from .harness import client, drain, name, recreate, running, servers
from .restores import back_up, bring_back, follow, id_of, origin, set_origin, truncate

pytestmark = pytest.mark.slow

__all__ = ["client", "lake", "name", "servers"]  # fixtures


class Destination(NamedTuple):
    """The settings of a sink, and a function that returns the ids in its destination."""

    settings: dict
    ids: Callable


def ids_in(lines):
    return sorted(json.loads(line)["id"] for line in lines)


@pytest.fixture
def files(tmp_path):
    def ids():
        return ids_in(line for path in tmp_path.glob("out/*.jsonl") for line in path.read_text().splitlines())

    return Destination({"use": "files-sink", "directory": str(tmp_path / "out")}, ids)


@pytest.fixture
def sqlite(tmp_path):
    """The table has each write, since an upsert would hide a repetition."""
    with closing(sqlite3.connect(tmp_path / "db", isolation_level=None)) as database:
        database.execute("CREATE TABLE t (id INTEGER PRIMARY KEY)")
        database.execute("CREATE TABLE writes (id INTEGER)")
        database.execute("CREATE TRIGGER counted BEFORE INSERT ON t BEGIN INSERT INTO writes VALUES (new.id); END")
        given = {"use": "sqlite-sink", "file": str(tmp_path / "db"), "table": "t", "key_columns": ["id"]}
        yield Destination(given, lambda: sorted(row[0] for row in database.execute("SELECT id FROM writes")))


@pytest.fixture
def postgres(url):
    import psycopg

    with psycopg.connect(url, autocommit=True) as database:
        database.execute("CREATE TABLE t (id int PRIMARY KEY)")
        given = {"use": "postgres-sink", "url": url, "table": "t", "key_columns": ["id"]}
        yield Destination(given, lambda: sorted(row[0] for row in database.execute("SELECT id FROM t")))
        database.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")


@pytest.fixture
def parquet(tmp_path):
    pq = pytest.importorskip("pyarrow.parquet")

    def ids():
        return sorted(n for path in tmp_path.glob("out/**/*.parquet") for n in pq.read_table(path)["id"].to_pylist())

    given = {"use": "files-sink", "directory": str(tmp_path / "out"), "format": "parquet", "every_s": 0.02}
    return Destination(given, ids)


@pytest.fixture
def iceberg(lake, name):
    given = {"use": "iceberg-sink", "warehouse": str(lake.directory), "mode": "append", "every_s": 0.02}
    return Destination(given, lambda: lake.ids(f"default.{name}"))


@pytest.fixture
def destination(request):
    return request.getfixturevalue(request.param)


long = partial(pytest.param, marks=pytest.mark.slow)
POSTGRES = pytest.param("postgres", marks=pytest.mark.real_system)


def sink(name, destination, *topics):
    return check_connector(name, {"topics": list(topics or [name]), **destination.settings})


async def put(client, topic, *ids, partition=0):
    async with client.producer() as producer:
        for number in ids:
            await producer.send(topic, b'{"id":%d}' % number, partition=partition)


async def refused(client, configured, match):
    with pytest.raises(ConfigError, match=match) as caught:
        await drain(client, configured)
    return caught.value


async def write_beyond_the_backup(client, name, configured, directory):
    """The sink writes 0 and 1 before the backup, and then 2, which the backup has, together with 3 and 4."""
    await put(client, name, 0, 1)
    await drain(client, configured)
    await put(client, name, 2)
    await back_up(client, directory, name)
    await put(client, name, 3, 4)
    await drain(client, configured)
    await bring_back(client, directory, name)
    await put(client, name, 13, 14, 15)


@pytest.mark.parametrize("destination", ["files", "sqlite", "parquet", "iceberg"], indirect=True)
@limited
async def test_a_sink_is_exact_after_a_restore_and_after_the_restore_of_that(client, name, tmp_path, destination):
    configured = sink(name, destination)
    await client.admin.create_topic(name, partitions=2)
    await put(client, name, 0, 1)
    await put(client, name, 10, partition=1)
    await drain(client, configured)
    await put(client, name, 2)
    await back_up(client, tmp_path, name)
    await drain(client, configured)  # the destination is ahead of the group in the backup
    await bring_back(client, tmp_path, name)
    await put(client, name, 3)
    await drain(client, configured)
    assert destination.ids() == [0, 1, 2, 3, 10]

    await back_up(client, tmp_path, name)
    await bring_back(client, tmp_path, name)
    await put(client, name, 11, partition=1)  # it was idle in the first copy
    await drain(client, configured)
    assert destination.ids() == [0, 1, 2, 3, 10, 11]
    assert (await origin(client, name)).generation == 2


async def fail_back(client, name, first, end):
    """Move the sink's group back and note the replaced offsets, as a mirror does. The records stay as they are."""
    await client.admin.set_offsets(f"connect-{name}", {(name, 0): first})
    await set_origin(client, name, TopicOrigin("standby", "theirs", replaced=((first, end),)))


@limited
async def test_files_with_replaced_records_may_be_moved_without_a_gap(client, servers, name, tmp_path, parquet):
    configured = sink(name, parquet)
    for ids in ((0,), (1, 2)):
        await put(client, name, *ids)
        await drain(client, configured)
    await fail_back(client, name, 2, 3)
    error = await refused(client, configured, f"offsets 2 to 2 of {name}-0")
    max(tmp_path.glob("out/**/*.parquet")).unlink()
    await follow(error, servers)
    for number, each in enumerate((name, f"{name}-renamed"), 3):
        await put(client, name, number)
        await drain(client, sink(each, parquet, name))
    assert parquet.ids() == [0, 1, 2, 3, 4]


@limited
async def test_a_running_sink_notices_a_truncation(client, name, files):
    await put(client, name, 0, 1)
    async with running(client, sink(name, files)) as (task, until):
        await until(lambda: task.is_idle)
        await truncate(client, name, 1)
        with pytest.raises(ConfigError, match="has since been truncated"):
            await until(lambda: False)


@limited
async def test_an_empty_topic_between_a_deletion_and_the_restore_repeats_nothing(client, name, tmp_path, files):
    await put(client, name, 0, 1)
    await drain(client, sink(name, files))
    await back_up(client, tmp_path, name)
    await recreate(client, name)
    await drain(client, sink(name, files))
    await bring_back(client, tmp_path, name)
    await put(client, name, 2)
    await drain(client, sink(name, files))
    assert files.ids() == [0, 1, 2]


@pytest.mark.parametrize("destination", [*map(long, ("files", "sqlite", "iceberg")), POSTGRES], indirect=True)
@limited
async def test_beyond_the_fork_a_sink_stops_until_that_is_resolved(client, servers, name, tmp_path, destination):
    configured = sink(name, destination)
    await write_beyond_the_backup(client, name, configured, tmp_path)
    await refused(client, configured, f"offsets 3 to 4 of {name}-0")
    await client.admin.set_offsets(f"connect-{name}", {(name, 0): 3})
    error = await refused(client, configured, f"offsets 3 to 4 of {name}-0")
    assert destination.ids() == [0, 1, 2, 3, 4]
    await follow(error, servers)
    await drain(client, configured)
    assert destination.ids() == [0, 1, 2, 3, 4, 13, 14, 15]


@limited
async def test_an_iceberg_table_that_is_rolled_back_to_the_fork_is_exact(client, name, tmp_path, iceberg, lake):
    await write_beyond_the_backup(client, name, sink(name, iceberg), tmp_path)
    table = lake.table(f"default.{name}")
    table.manage_snapshots().rollback_to_snapshot(table.snapshots()[0].snapshot_id).commit()
    await drain(client, sink(name, iceberg))
    assert iceberg.ids() == [0, 1, 2, 13, 14, 15]


@pytest.mark.real_system
@limited
async def test_redis_continues_once_its_streams_end_at_the_fork(client, name, tmp_path):
    from redis import Redis

    with real.redis() as url, Redis.from_url(url) as server:
        configured, stream = sink(name, Destination({"use": "redis-sink", "url": url}, list)), f"{name}-0"
        await write_beyond_the_backup(client, name, configured, tmp_path)
        await refused(client, configured, f"offsets 3 to 4 of {name}-0")
        server.xdel(stream, "4-0", "5-0")
        server.execute_command("XSETID", stream, "3-0")
        await drain(client, configured)
        assert ids_in(fields[b"value"] for _, fields in server.xrange(stream)) == [0, 1, 2, 13, 14, 15]


@limited
async def test_one_command_confirms_all_topics_and_a_second_restore_repeats_nothing(
    client, servers, name, tmp_path, files
):
    topics = f"{name}.a", f"{name}.b"
    configured = sink(name, files, *topics)
    for number, topic in enumerate(topics):
        await put(client, topic, number)
    await drain(client, configured)
    await back_up(client, tmp_path, f"{name}[.].")
    for number, topic in enumerate(topics):
        await put(client, topic, 2 + number)
    await drain(client, configured)
    await bring_back(client, tmp_path, *topics)
    await follow(await refused(client, configured, re.escape(f"1 to 1 of {name}.b-0")), servers)
    await drain(client, configured)
    await bring_back(client, tmp_path, *topics)
    await drain(client, configured)
    assert files.ids() == [0, 1, 2, 3]


@pytest.mark.parametrize("destination", ["files", "sqlite"], indirect=True)
@limited
async def test_a_copy_with_a_prefix_is_another_topic(client, name, tmp_path, destination):
    await put(client, name, 0, 1)
    await drain(client, sink(name, destination))
    await back_up(client, tmp_path, name)
    await bring_back(client, tmp_path, prefix="old.")
    await put(client, name, 2)
    await drain(client, sink(name, destination, name, f"old.{name}"))
    assert destination.ids() == [0, 0, 1, 1, 2]


@limited
async def test_a_sink_stops_at_a_topic_that_is_still_mirrored(client, name, tmp_path, files):
    await put(client, name, 0)
    await drain(client, sink(name, files))
    await back_up(client, tmp_path, name)
    await bring_back(client, tmp_path, name)
    await set_origin(client, name, writers=("", "standby"))
    await refused(client, sink(name, files), "is mirrored")
    await set_origin(client, name, writers=("standby", ""))
    await put(client, name, 1)
    await drain(client, sink(name, files))
    assert files.ids() == [0, 1]


@limited
async def test_captured_tables_and_the_ends_of_a_table_hold_in_a_restored_topic(client, name, tmp_path):
    await put(client, name, 0, 1)
    described = CapturedTable(name, "db", TableHeader("shop", "public", "t", 1, False, {}), ("id",))
    registry = TableRegistry(client, claims=True)
    await registry.refresh()
    await registry.put(replace(described, topic_id=await id_of(client, name)))
    before = (await client.table(name)).ends
    await put(client, name, 2)
    await back_up(client, tmp_path, name)
    await put(client, name, 3)
    beyond = (await client.table(name)).ends
    await bring_back(client, tmp_path, name)
    new_id = await id_of(client, name)
    assert await registry.current_tables(name, new_id) == [replace(described, topic_id=new_id)]
    assert (await client.table(name, since=before).to_arrow())["id"].to_pylist() == [2]
    await put(client, name, 13, 14)
    with pytest.raises(TopicNotFound, match=f"offsets 3 to 3 of {name}-0"):
        await client.table(name, since=beyond).to_arrow()
