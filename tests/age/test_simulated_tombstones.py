"""A stopped reader of a compacted topic misses no tombstone, or gets an error: whole nodes in the simulator."""

import asyncio
import uuid
from functools import partial

import pytest

from ottla.client import ConfigError, TombstonesMissed
from ottla.common.tasks import wait_at_most
from ottla.connect import Sink, run as connectors
from ottla.connect.configuration import Configured
from ottla.log.batch.records import batches_in
from ottla.streams import App
from ottla.streams.runtime.worker import ApplicationWorker
from tests.helpers.fake_clock import DAY_S
from tests.simulation.signals import as_client, check

pytestmark = pytest.mark.slow

SETTINGS = {"log_cleaner_backoff_ms": 500, "offsets_retention_check_interval_ms": 500, "clock_jump_grace_ms": 1000}
COMPACTED = {"cleanup.policy": "compact", "segment.ms": 1000, "min.cleanable.dirty.ratio": 0}
BRIEF = COMPACTED | {"delete.retention.ms": 1000}
KEYS = [b"a", b"b", b"c"]


def run(work, config, brokers=1):
    """Run ``work`` with a topic ``t`` that has a value for each of KEYS."""

    async def begin(cluster, client):
        await client.admin.create_topic("t", 1, config=config)
        await write(client, KEYS, b"1")
        await work(cluster, client)

    async def story(cluster):
        cluster.start_all()
        await cluster.until_ready()
        await as_client(cluster, partial(begin, cluster))

    check(story, brokers=brokers, settings=SETTINGS)


async def write(client, keys, value):
    async with client.producer() as producer:
        for key in keys:
            await producer.send("t", value, key)


async def compact(cluster, client, days=0, times=2):
    for _ in range(times):
        cluster.loop.passed_s += days * DAY_S
        await asyncio.sleep(6 if days else 2)
        await write(client, [b"other"], b"1")
        await asyncio.sleep(6)


def tombstones(cluster):
    """Return the numbers of tombstones that the running replicas have."""
    logs = [it for each in cluster.running() for it in each.node.components.logs.logs() if it.topic_partition[0] == "t"]
    data = (b"".join(it.read(it.base_offset, 1 << 20, it.next_offset) for it in log.segments) for log in logs)
    return {
        sum(list(batch.columns().values).count(None) for batch in batches_in(each) if not batch.is_control)
        for each in data
    }


async def read(client, group):
    """Return the keys and values that a group gets now."""
    found = []

    async def consume():
        async for record in consumer:
            found.append((record.key, record.value))

    async with client.consumer("t", group=group) as consumer:
        await wait_at_most(8, consume())
    return found


async def restart(cluster):
    await cluster.stop("b1")
    cluster.start("b1")
    await cluster.until_ready()


def test_every_replica_keeps_tombstones_until_a_dormant_group_has_read_them():
    async def work(cluster, client):
        await read(client, "copy")
        await write(client, KEYS, None)
        await compact(cluster, client, days=200, times=3)
        assert (await client.admin.describe_group("copy")).state == "Dormant"
        assert tombstones(cluster) == {3}
        assert (await read(client, "copy"))[:3] == [(key, None) for key in KEYS]
        await compact(cluster, client)
        assert tombstones(cluster) == {0}

    run(work, COMPACTED, brokers=3)


def test_an_idle_topic_loses_its_tombstones_once_they_are_read():
    async def idle(cluster):
        for _ in range(2):
            cluster.loop.passed_s += 2 * DAY_S
            await asyncio.sleep(8)

    async def work(cluster, client):
        await read(client, "copy")
        await write(client, [b"%0400d" % number for number in range(20)], None)
        await compact(cluster, client, times=1)
        await idle(cluster)
        assert tombstones(cluster) == {20}
        await read(client, "copy")
        await idle(cluster)
        assert tombstones(cluster) == {0}

    run(work, COMPACTED)


def test_a_topic_without_groups_loses_its_tombstones():
    async def work(cluster, client):
        await write(client, KEYS, None)
        await compact(cluster, client, days=2)
        assert tombstones(cluster) == {0}

    run(work, COMPACTED)


@pytest.mark.parametrize(
    "groups", [[f"cache-{uuid.UUID(int=7**45)}"], [f"tenant-{number}" for number in range(12)]], ids=["uuid", "tenants"]
)
def test_stopped_groups_of_any_name_keep_their_tombstones_until_they_are_removed(groups):
    async def work(cluster, client):
        for group in groups:
            await client.admin.set_offsets(group, {("t", 0): 3})
            cluster.loop.passed_s += DAY_S / 12
            await asyncio.sleep(6)
        await write(client, KEYS, None)
        await compact(cluster, client, days=8, times=3)
        assert tombstones(cluster) == {3}
        for group in groups:
            await client.admin.delete_group(group)
        await compact(cluster, client, days=2)
        assert tombstones(cluster) == {0}

    run(work, COMPACTED)


def test_tombstones_stay_while_a_coordinator_cannot_answer():
    async def work(cluster, client):
        await client.admin.set_offsets("copy", {("t", 0): 3})
        await write(client, KEYS, None)
        for member in cluster.running():
            member.node.components.groups.finish()
        await compact(cluster, client, days=2)
        assert tombstones(cluster) == {3}

    run(work, COMPACTED, brokers=3)


@pytest.mark.parametrize("days", [0, 8])
def test_a_group_that_has_missed_tombstones_fails_until_it_is_moved(days):
    async def work(cluster, client):
        await read(client, "copy")
        await write(client, KEYS, None)
        await compact(cluster, client, days)
        for _ in range(2):
            with pytest.raises(TombstonesMissed, match=r"t-0.* below offset 6 .* was at 3"):
                await read(client, "copy")
            await restart(cluster)
        await client.admin.set_offsets("copy", {("t", 0): 3})
        assert {key for key, _ in await read(client, "copy")} == {b"other"}

    run(work, BRIEF)


def test_a_new_group_may_stop_below_tombstones_that_were_removed_before():
    async def work(cluster, client):
        await write(client, KEYS[2:], None)
        await compact(cluster, client)
        assert tombstones(cluster) == {0}
        async with client.consumer("t", group="copy", auto_commit=False) as consumer:
            await anext(aiter(consumer))
            await consumer.commit()
        await restart(cluster)
        assert (await read(client, "copy"))[0] == (b"b", b"1")

    run(work, BRIEF)


def test_removed_markers_are_no_missed_tombstones():
    async def work(cluster, client):
        await read(client, "copy")
        for _ in range(4):
            async with client.transaction("writer") as transaction:
                await transaction.send("t", b"1", key=b"other")
            await compact(cluster, client, times=1)
        logs = cluster.members["b1"].node.components.logs.logs()
        assert next(each for each in logs if each.topic_partition.topic == "t").removals.below > 3
        await restart(cluster)
        assert await read(client, "copy")

    run(work, BRIEF)


def test_a_paused_consumer_without_a_group_fails_until_it_seeks():
    async def work(cluster, client):
        async with client.consumer("t") as consumer:
            assert len([record async for record in consumer.read_to_end()]) == 3
            consumer.pause()
            await asyncio.sleep(1)
            await write(client, KEYS, None)
            await compact(cluster, client, days=2)
            consumer.resume()
            with pytest.raises(TombstonesMissed):
                await anext(aiter(consumer))
            await consumer.seek("t", 0, 3)
            assert (await anext(aiter(consumer))).key == b"other"

    run(work, COMPACTED)


def test_a_streams_table_does_not_continue_without_tombstones():
    app = App("users")
    app.table("t", key=bytes, value=bytes)

    async def work(cluster, client):
        async def run_for_a_while():
            try:
                await wait_at_most(8, ApplicationWorker(app, cluster.servers[0], None, identity="w").run())
            finally:
                await asyncio.sleep(11)

        await run_for_a_while()
        await write(client, KEYS, None)
        await compact(cluster, client)
        for _ in range(2):
            with pytest.raises(TombstonesMissed, match="ottla streams reset"):
                await run_for_a_while()

    run(work, BRIEF)


def test_a_sink_that_has_missed_tombstones_stops_until_it_is_moved():
    written = []

    class Copy(Sink):
        async def write(self, batch):
            written.extend(record.offset for record in batch)

    async def work(cluster, client):
        async def run_for_a_while():
            await wait_at_most(8, connectors.run([Configured("copy", Copy, Copy, ["t"], [])], cluster.servers[0]))

        await run_for_a_while()
        await write(client, KEYS, None)
        await compact(cluster, client)
        for _ in range(2):
            with pytest.raises(ConfigError, match=r"removed tombstones.*ottla group seek connect-copy"):
                await run_for_a_while()
        assert written == [0, 1, 2]
        await client.admin.set_offsets("connect-copy", {("t", 0): 3})
        await run_for_a_while()
        assert written[3:] == [7]

    run(work, BRIEF)
