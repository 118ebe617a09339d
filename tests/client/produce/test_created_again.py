"""A producer handles records for a topic that was deleted and created again."""

import asyncio
from typing import Any

import pytest

from ottla.client.client import connect
from ottla.client.errors import TopicNotFound
from ottla.client.produce.accumulator import Accumulator, PendingBatch
from ottla.log.model import TopicId, TopicIdPartition
from tests.client.fake_broker import FakeCluster

from .accumulators import add, identified

SECONDS_MAX = 120
OLD, NEW, NEWER = (TopicIdPartition(TopicId(name), 0) for name in ("old", "new", "newer"))


def values(cluster: FakeCluster) -> list[bytes | None]:
    return [record.value for record in cluster.topics["t"].partitions[0].records()]


def drain(accumulator: Accumulator, *targets: TopicIdPartition) -> list[PendingBatch]:
    """Return the batches that are sent now to these partitions. The others have no leader."""
    return accumulator.drain(0.0, 1 << 20, targets)


@pytest.mark.parametrize("options", [{}, {"acks": 1}, {"max_in_flight": 1}])
async def test_all_records_go_to_the_new_topic_once_and_in_order(options: dict[str, Any]) -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client, asyncio.timeout(SECONDS_MAX):
        cluster.create("t")
        async with client.producer(batch_size=120, linger_ms=0, **options) as producer:
            await producer.send("t", b"before")
            cluster.create("t")
            futures = []
            for number in range(200):  # some before the client has heard of it, and some after
                futures.append(producer.send_nowait("t", b"%d" % number))
                await asyncio.sleep(0)
            assert [(await future).offset for future in futures] == list(range(200))
        assert values(cluster) == [b"%d" % number for number in range(200)]


async def test_a_record_that_the_old_topic_may_have_had_is_not_sent_again() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client, asyncio.timeout(SECONDS_MAX):
        old = cluster.create("t").partitions[0]
        async with client.producer(linger_ms=0, on_error="log") as producer:
            cluster.script.append("drop")
            future = producer.send_nowait("t", b"seen")
            while not old.batches:
                await asyncio.sleep(0)
            cluster.create("t")
            with pytest.raises(TopicNotFound, match="deleted and created again"):
                await future
            await producer.send("t", b"next")
        assert values(cluster) == [b"next"]


async def test_with_another_number_of_partitions_keys_would_be_elsewhere() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client, asyncio.timeout(SECONDS_MAX):
        cluster.create("t", 1)
        async with client.producer(linger_ms=0) as producer:
            await producer.send("t", b"a")
            cluster.create("t", 2)
            with pytest.raises(TopicNotFound, match="deleted and created again"):
                await producer.send("t", b"b", key=b"k")
            await producer.send("t", b"c", key=b"k")


def test_newer_batches_wait_until_the_older_ones_have_moved() -> None:
    accumulator = identified()
    add(accumulator, OLD, 1)
    [first] = drain(accumulator, OLD)
    add(accumulator, OLD, 2)
    add(accumulator, NEW, 3)
    assert accumulator.move(OLD, NEW) == []
    assert drain(accumulator, NEW) == []
    accumulator.retry(first, maybe_stored=False, until_s=0.0)
    assert accumulator.move(OLD, NEW) == []
    sent = [batch for _ in range(5) for batch in drain(accumulator, NEW)]
    assert [(batch.waiters, batch.target) for batch in sent] == [([1], NEW), ([2], NEW), ([3], NEW)]
    assert [batch.sequence for batch in sent] == [0, 1, 2]


@pytest.mark.parametrize("order", [(OLD, NEW), (NEW, OLD)])
def test_a_topic_may_be_created_again_twice(order: tuple[TopicIdPartition, ...]) -> None:
    accumulator = identified()
    add(accumulator, OLD, 1)
    [first] = drain(accumulator, OLD)
    add(accumulator, NEW, 2)
    accumulator.move(OLD, NEW)
    add(accumulator, NEWER, 3)
    for target in order:
        accumulator.move(target, NEWER)
    assert drain(accumulator, NEWER) == []
    accumulator.retry(first, maybe_stored=False, until_s=0.0)
    while accumulator.has(OLD) or accumulator.has(NEW):
        for target in order:
            if accumulator.has(target):
                accumulator.move(target, NEWER)
        if accumulator.has(OLD) or accumulator.has(NEW):
            assert drain(accumulator, NEWER) == []
    assert [batch.waiters for _ in range(5) for batch in drain(accumulator, NEWER)] == [[1], [2], [3]]
