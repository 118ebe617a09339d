"""A full disk stops only producers, and whatever would free it continues."""

import asyncio
import random
from contextlib import suppress

import pytest

from ottla.client.errors import OttlaError

from .full_disks import fill
from .signals import as_client, check, image_of, node_id
from .undoing import directories, read

pytestmark = pytest.mark.slow

RESERVE = 1 << 20
SIZE = 10_000


def run(story, brokers=3, **settings):
    async def whole(cluster):
        cluster.start_all()
        await cluster.until_ready()
        await as_client(cluster, lambda client: story(cluster, client))

    check(whole, brokers=brokers, settings={"disk_reserve_bytes": RESERVE, **settings})


def value(number, size=SIZE):
    return random.Random(number).randbytes(size)


async def send_until_refused(client, topic, key=lambda _: None):
    """Return the number of records that were stored, and the error of the next."""
    async with client.producer(delivery_timeout_s=20) as producer:
        for number in range(1_000):
            try:
                await producer.send(topic, value(number), key(number))
            except OttlaError as error:
                return number, str(error)
    raise AssertionError("the disk did not fill")


async def send_one(client, topic, partition=0, timeout_s=60):
    async with client.producer(delivery_timeout_s=timeout_s) as producer:
        await producer.send(topic, value(0), b"key", partition=partition)


@pytest.mark.parametrize("rooms", [(900_000,), (700_000, 900_000, 1_000_000)])
def test_a_backlog_that_has_filled_all_disks_drains_and_its_producers_continue(rooms):
    async def story(cluster, client):
        await client.admin.create_topic("jobs", 2, config={"retention.groups": "workers"})
        await send_one(client, "jobs")
        for host, room_bytes in zip(cluster.hosts, rooms, strict=True):
            fill(cluster, host, room_bytes)
        count, error = await send_until_refused(client, "jobs")
        assert count > 20
        assert "disk is full" in error
        waiting = asyncio.create_task(send_one(client, "jobs", timeout_s=120))
        async with client.queue("jobs", group="workers") as queue:  # no internal topic exists yet
            await (await queue.take()).retry()
            await (await queue.take()).reject("bad")
            for _ in range(count + 1):
                await (await queue.take()).ack()
        await waiting
        assert len(await read(client, "dlq.jobs")) == 1

    run(story, len(rooms))


def test_a_queue_frees_space_before_its_backlog_is_finished():
    async def story(cluster, client):
        cluster.members["b1"].storage.capacity = 64 << 20
        await client.admin.create_topic("jobs", 1, config={"retention.groups": "workers"})
        await send_one(client, "jobs")
        fill(cluster, "b1", 6 << 20)
        count, _ = await send_until_refused(client, "jobs")
        assert count * SIZE > 2 << 20  # the journal takes the rest
        async with client.queue("jobs", group="workers") as queue:
            for _ in range(count * 3 // 4):
                await (await queue.take()).ack()
        await send_one(client, "jobs")

    run(story, 1, disk_reserve_bytes=2 * RESERVE)


@pytest.mark.parametrize("full", [2, 3])
def test_a_transaction_ends_and_a_new_group_commits(full):
    async def story(cluster, client):
        await client.admin.create_topic("t", 1)
        async with client.transaction("id") as transaction:
            await transaction.send("t", b"last")
            await transaction.flush()
            for host in cluster.hosts[:full]:
                fill(cluster, host, -RESERVE // 4)
            await asyncio.sleep(15)
            count, error = await send_until_refused(client, "t")
            assert (count, "disk is full" in error) == (0, True)
        async with client.consumer("t", group="new", start="earliest") as consumer, asyncio.timeout(30):
            assert (await anext(aiter(consumer))).value == b"last"
            await consumer.commit()
        for member in cluster.running():
            member.storage.capacity = None
        await send_one(client, "t", timeout_s=10)

    run(story)


def test_full_nodes_give_up_their_leaderships_and_return():
    async def story(cluster, client):
        await client.admin.create_topic("t", 5, 3)
        full = {node_id(cluster, host) for host in cluster.hosts[:2]}
        for host in cluster.hosts[:2]:
            fill(cluster, host)

        def leaders():
            return {each.leader for each in image_of(cluster, "b5").topics["t"].partitions}

        await cluster.until(lambda: full.isdisjoint(leaders()), "demoted", 20)
        for number, state in enumerate(image_of(cluster, "b5").topics["t"].partitions):
            if not full.issubset(state.replicas):
                await send_one(client, "t", number, timeout_s=5)
        for member in cluster.running():
            member.storage.capacity = None
        await cluster.until(cluster.in_sync, "in sync", 120)

    run(story, 5)


@pytest.mark.parametrize("live_keys", [0, 80])
def test_compaction_frees_a_full_disk(live_keys):
    """With live keys, the first segment does not fit into the reserve until the second is compacted."""

    async def story(cluster, client):
        await client.admin.create_topic("t", 1, config={"cleanup.policy": "compact"})
        await send_one(client, "t")
        [log] = cluster.members["b1"].node.components.logs.logs()
        async with client.producer() as producer:
            for number in range(live_keys):
                await producer.send("t", value(number), b"%d" % number)
            if live_keys:
                log.roll()
                await producer.send("t", None, b"0")
        fill(cluster, "b1", 2 * RESERVE)
        await client.admin.alter_topic_config("t", {"min.compaction.lag.ms": 10**9, "delete.retention.ms": 0})
        await send_until_refused(client, "t", lambda _: b"key")
        await client.admin.alter_topic_config("t", {"min.compaction.lag.ms": 0})
        await send_one(client, "t")
        await asyncio.sleep(40)
        latest = {key: it for key, it, _ in (await read(client)).values()}
        assert {key for key, it in latest.items() if it} == {b"key", *(b"%d" % n for n in range(1, live_keys))}

    run(story, 1)


@pytest.mark.nightly
def test_the_trash_gives_up_its_inodes_and_new_topics_leave_some_to_groups():
    async def story(cluster, client):
        storage = cluster.members["b1"].storage
        storage.capacity, storage.inodes = 1 << 30, 900
        for _ in range(8):
            await client.admin.create_topic("t", 40)
            await send_one(client, "t", 39)
            await client.admin.delete_topic("t")
        assert 0 < len(directories(cluster)) < 8 * 40
        await client.admin.create_topic("kept", 1)
        await send_one(client, "kept")
        with suppress(OttlaError):
            await client.admin.create_topic("t", 400)
        await asyncio.sleep(10)
        with pytest.raises(OttlaError, match="inodes"):
            await send_one(client, "kept", timeout_s=5)
        await client.admin.set_offsets("new", {("kept", 0): 1})
        assert storage.used_inodes() < storage.inodes

    run(story, 1, disk_reserve_bytes=128 << 20)


def test_a_retention_frees_the_old_part_of_a_topic_that_had_none():
    async def story(cluster, client):
        cluster.members["b1"].storage.capacity = 64 << 20
        await client.admin.create_topic("clicks", 1)
        await send_one(client, "clicks")
        fill(cluster, "b1", 6 << 20)
        await send_until_refused(client, "clicks")
        await client.admin.alter_topic_config("clicks", {"retention.bytes": 1 << 20})
        await send_one(client, "clicks")

    run(story, 1, disk_reserve_bytes=2 * RESERVE)


def test_small_segments_refuse_no_record_that_the_topic_allows():
    async def story(cluster, client):
        cluster.members["b1"].storage.capacity = 64 << 20
        await client.admin.create_topic("large", 1, config={"max.message.bytes": 3 << 20})
        async with client.producer() as producer:
            await producer.send("large", value(0, 2 << 20))
        assert len(await read(client, "large")) == 1

    run(story, 1)
