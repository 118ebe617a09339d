"""A sink that is behind in a grown topic writes the records of each key in their order."""

import asyncio
from functools import partial

import pytest

from ottla.client import ConfigError, murmur2
from ottla.client.spi.cluster import group_if_any
from ottla.connect import Sink
from ottla.connect.tasks.sink import group_cluster, timestamp_merge
from tests.client.time_limit import limited
from tests.helpers import polling

from .harness import client, drain, grow, name, of, running, servers
from .restores import follow

pytestmark = pytest.mark.slow

__all__ = ["client", "name", "servers"]  # fixtures

KEYS = [b"%d" % number for number in range(400)]


class Versions(Sink):
    batch_records = 700

    def __init__(self):
        self.versions = {key: [] for key in KEYS}

    async def write(self, batch):
        for columns in reversed(batch.columns):
            for key, value in zip(columns.keys, columns.values, strict=True):
                self.versions[key].append(int(value))


@pytest.mark.parametrize("is_new", [False, True])
@limited
async def test_a_backlog_across_two_growths_is_written_in_order(client, name, monkeypatch, is_new):
    monkeypatch.setattr(timestamp_merge, "QUEUE_BYTES", 10_000)  # so that partitions are paused
    sink = Versions()
    await client.admin.create_topic(name, partitions=2)
    if not is_new:
        await drain(client, of(name, sink))
    for version in range(6):
        if version in (2, 4):
            await grow(client, name, version + 1)
        async with client.transaction(name) as transaction:
            for key in KEYS:
                await transaction.send(name, b"%d" % version, key)
    for _ in range(3):
        async with running(client, of(name, sink)) as (task, until):
            await until(lambda: task.records >= 300 or task.is_idle)
    await drain(client, of(name, sink))
    assert sink.versions == dict.fromkeys(KEYS, [0, 1, 2, 3, 4, 5])  # noqa: RUF024


async def put(client, name, version, keys=KEYS):
    async with client.producer() as producer:
        await producer.send_columns(name, [b"%d" % version] * len(keys), keys)


@limited
async def test_a_new_sink_notices_a_growth_behind_one_busy_key(client, name):
    sink, busy = Versions(), next(key for key in KEYS if murmur2(key) % 4 == 0)
    await put(client, name, 0, [busy] * 1500)
    for version in range(1, 6):
        await put(client, name, version)
    await grow(client, name, 4)
    await put(client, name, 6)
    await drain(client, of(name, sink))
    assert {tuple(versions[-6:]) for versions in sink.versions.values()} == {(1, 2, 3, 4, 5, 6)}


def forget_growths(monkeypatch):
    """Let sinks see topics as if they had grown before the upgrade was finalized."""
    described = group_cluster.InputTopic
    monkeypatch.setattr(group_cluster, "InputTopic", lambda *fields: described(*fields)._replace(growths=()))


@pytest.mark.parametrize("has_grown", [True, False])
@limited
async def test_a_new_sink_of_a_trimmed_topic_stops_only_if_its_keys_show_a_growth(
    client, servers, name, monkeypatch, has_grown
):
    forget_growths(monkeypatch)
    sink = Versions()
    await client.admin.create_topic(name, partitions=2 if has_grown else 4)
    async with client.producer() as producer:
        for version in range(2):
            if has_grown and version:
                await grow(client, name, 4)
            own = [None if has_grown else int(key) % 4 for key in KEYS]  # a partitioner of the application
            sends = (producer.send(name, b"%d" % version, key, partition=it) for key, it in zip(KEYS, own, strict=True))
            await asyncio.gather(*sends)
    await client.admin.delete_records(name, {2: None})
    if has_grown:
        with pytest.raises(ConfigError, match="from before partitions were added") as stop:
            await drain(client, of(name, sink))
        await follow(stop.value, servers)
    await drain(client, of(name, sink))
    assert {versions[-1] for versions in sink.versions.values() if versions} == {1}


@pytest.mark.parametrize(("is_keyed", "is_recorded"), [(True, True), (True, False), (False, True), (False, False)])
@limited
async def test_a_rewind_of_one_partition_to_before_a_growth_is_refused(
    client, servers, name, monkeypatch, is_keyed, is_recorded
):
    if not is_recorded:
        forget_growths(monkeypatch)
    sink, keys = Versions(), KEYS if is_keyed else [None] * len(KEYS)
    sink.versions[None] = []
    await put(client, name, 0, keys)
    await grow(client, name, 4)
    await put(client, name, 1, keys)
    await drain(client, of(name, sink))
    await client.admin.set_offsets(f"connect-{name}", {(name, 0): 0})
    if is_keyed:
        with pytest.raises(ConfigError, match="from before partitions were added") as stop:
            await drain(client, of(name, sink))
        await follow(stop.value, servers)
    await drain(client, of(name, sink))
    assert {sink.versions[key][-1] for key in KEYS} == {1} if is_keyed else len(sink.versions[None]) > 2 * len(KEYS)


class Gated(Versions):
    batch_records = 50

    def __init__(self):
        super().__init__()
        self.is_open, self.is_writing = asyncio.Event(), asyncio.Event()

    async def write(self, batch):
        self.is_writing.set()
        await self.is_open.wait()
        await super().write(batch)


async def has_shares(client, name, expected):
    group = await group_if_any(client.admin, f"connect-{name}")
    return group is not None and sorted(bool(each.partitions) for each in group.members) == expected


@limited
async def test_two_running_tasks_leave_the_backlog_to_one(client, name, monkeypatch):
    sink, is_shared = Gated(), partial(has_shares, client, name, [True, True])
    await client.admin.create_topic(name, partitions=2)
    async with running(client, of(name, sink)) as (first, until), running(client, of(name, sink)) as (second, _):
        await polling.until(is_shared)
        for version in range(4):
            await put(client, name, version)
        await grow(client, name, 3)
        await put(client, name, 4)
        sink.is_open.set()
        await until(lambda: first.records + second.records >= 5 * len(KEYS))
        monkeypatch.setattr(timestamp_merge, "METADATA_AGE_MS", 0)
        await polling.until(is_shared)
    assert {tuple(versions) for versions in sink.versions.values()} == {(0, 1, 2, 3, 4)}


@limited
async def test_a_task_that_joins_during_a_merge_gets_no_partition_of_that_topic(client, name):
    sink = Gated()
    await client.admin.create_topic(name, partitions=2)
    await drain(client, of(name, sink))
    await put(client, name, 0)
    await grow(client, name, 3)
    await put(client, name, 1)
    async with running(client, of(name, sink)) as (first, until):
        await sink.is_writing.wait()
        async with running(client, of(name, sink)) as (second, _):
            await polling.until(partial(has_shares, client, name, [False, True]))
            sink.is_open.set()
            await until(lambda: first.records + second.records >= 2 * len(KEYS))
    assert ({tuple(versions) for versions in sink.versions.values()}, second.records) == ({(0, 1)}, 0)


@limited
async def test_a_producer_may_notice_the_growth_after_the_sink(client, name):
    sink = Gated()
    await client.admin.create_topic(name, partitions=2)
    await drain(client, of(name, sink))
    await grow(client, name, 3)
    async with running(client, of(name, sink)) as (task, until), client.producer() as producer:
        await until(lambda: task.is_idle)
        for version in b"0", b"1", b"2":
            await asyncio.gather(*(producer.send(name, version, key, partition=murmur2(key) % 2) for key in KEYS))
        await put(client, name, 3)
        sink.is_open.set()
        await until(lambda: task.records >= 4 * len(KEYS))
    assert {tuple(versions) for versions in sink.versions.values()} == {(0, 1, 2, 3)}


@limited
async def test_a_new_sink_notices_a_key_that_has_left_a_later_partition(client, name):
    sink, key = Versions(), next(key for key in KEYS if (murmur2(key) & 0x7FFFFFFF) % 6 == 5)
    await client.admin.create_topic(name, partitions=2)
    await put(client, name, 0, [key])
    await grow(client, name, 3)
    await put(client, name, 1)
    await drain(client, of(name, sink))
    assert sink.versions[key] == [0, 1]


@limited
async def test_records_without_keys_are_not_merged(client, name, monkeypatch):
    sink = Versions()
    sink.versions[None] = []
    monkeypatch.delattr(timestamp_merge.TimestampMerge, "begin")
    await client.admin.create_topic(name, partitions=2)
    await drain(client, of(name, sink))
    await put(client, name, 0, [None] * 10)
    await grow(client, name, 3)
    await drain(client, of(name, sink))
    assert sink.versions[None] == [0] * 10
