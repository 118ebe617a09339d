"""Reading columns keeps the same promises as reading records, one by one or in batches."""

import asyncio
from typing import Any

import pytest

from ottla.client import sync
from ottla.client.client import connect
from ottla.client.errors import CorruptBatchError
from ottla.client.records import RecordColumns
from ottla.client.serializers import UndecodableRecord
from ottla.log.batch.batch_builder import BatchBuilder
from tests.client.consumers import QUICK, fill, in_group, soon, take
from tests.client.fake_broker import FakeCluster, Partition
from tests.helpers.polling import until

HEADERS = (("h", b"x"), ("none", None))


def offsets_of(found: RecordColumns[Any, Any]) -> list[int]:
    assert {len(column) for column in found[2:]} == {len(found.offsets)}
    return found.offsets


def store_some(state: Partition) -> None:
    """Store two batches with every kind of field."""
    for start in (0, 4):
        builder = BatchBuilder()
        for number in range(start, start + 4):
            key = None if number % 3 == 0 else b"k%d" % number
            builder.append(key, None if number == 5 else b"v", HEADERS[: number % 3], timestamp_ms=10**12 + number)
        state.append(builder.build())


async def test_they_have_the_fields_of_the_records() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        store_some(cluster.create("t").partitions[0])
        async with client.consumer("t") as alone:
            records = [record async for record in alone.read_to_end()]
        async with in_group(client) as consumer:
            found = await soon(anext(consumer.columns()))
            assert list(found.records()) == records, "both batches have arrived, and are one item"


async def test_the_batches_of_several_fetches_are_one_item_for_each_partition() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        topic = cluster.create("t", 2)
        async with client.consumer("t") as consumer:
            for end in (8, 16, 24):
                for number in range(2):
                    store_some(topic.partitions[number])
                await until(
                    lambda end=end: {each.fetch_offset for each in consumer._fetcher.partitions.values()} == {end}
                )
            columns = consumer.columns()
            assert [offsets_of(await soon(anext(columns))) for _ in range(2)] == [list(range(24))] * 2


@pytest.mark.parametrize("kind", [bytes, str])
async def test_an_item_has_one_partition_and_no_more_than_is_wanted(kind: Any) -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        topic = cluster.create("t", 2)
        for number in range(2):
            fill(topic, number, 33, per_batch=7)
        seen: dict[int, list[int]] = {0: [], 1: []}
        async with in_group(client, value=kind) as consumer:
            columns = consumer.columns(max_records=10)
            while sum(map(len, seen.values())) < 66:
                found = await soon(anext(columns))
                assert 1 <= len(found.values) <= 10
                assert list(map(int, found.values)) == found.offsets
                seen[found.partition] += offsets_of(found)
                assert consumer.position("t", found.partition) == found.offsets[-1] + 1
            assert consumer.metrics().records_read == 66
            await consumer.commit()
        assert seen == {0: list(range(33)), 1: list(range(33))}
        assert cluster.groups.offsets == {("t", 0): 33, ("t", 1): 33}


async def test_the_rest_of_a_batch_can_be_read_one_by_one() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        fill(cluster.create("t"), 0, 12, per_batch=12)
        async with in_group(client) as consumer:
            assert offsets_of(await soon(anext(consumer.columns(max_records=3)))) == [0, 1, 2]
            await consumer.commit()
            assert await take(consumer, 2) == [(0, 3), (0, 4)]
            await consumer.commit()
            assert offsets_of(await soon(anext(consumer.columns(max_records=2)))) == [5, 6]
            await consumer.commit()
            record = await soon(anext(aiter(consumer)))
            assert (record.offset, record.value) == (7, b"7")
            await consumer.commit()
            assert offsets_of(await soon(anext(consumer.columns()))) == [8, 9, 10, 11]


async def test_an_item_is_finished_when_the_next_is_requested() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        fill(cluster.create("t"), 0, 20)
        async with in_group(client) as consumer:
            columns = consumer.columns(max_records=6)
            await soon(anext(columns))
            await soon(anext(columns))
            await until(lambda: cluster.groups.offsets.get(("t", 0)) == 6)
            seen = len(cluster.groups.heartbeats)
            await until(lambda: len(cluster.groups.heartbeats) > seen + 3)
            assert cluster.groups.offsets["t", 0] == 6
            await consumer.commit()  # the handler says that it is done
            assert cluster.groups.offsets["t", 0] == 12


async def test_an_exception_leaves_the_item_to_the_next_member() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        fill(cluster.create("t"), 0, 10)

        async def fail() -> None:
            async with in_group(client) as consumer:
                async for found in consumer.columns(max_records=4):
                    if found.offsets[0] == 4:
                        raise RuntimeError("the handler failed")

        with pytest.raises(RuntimeError):
            await fail()
        assert cluster.groups.offsets["t", 0] == 4


async def test_a_revocation_waits_for_the_handler_and_ends_the_reading() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        fill(cluster.create("t"), 0, 10, per_batch=10)
        async with in_group(client) as consumer:
            columns = consumer.columns(max_records=4)
            await soon(asyncio.ensure_future(anext(columns)))  # a task that ends, so that another may read on
            next(iter(cluster.groups.members.values())).target = set()
            cluster.groups.epoch += 1
            seen = len(cluster.groups.heartbeats)
            await until(lambda: len(cluster.groups.heartbeats) > seen + 5)
            assert len(consumer.assignment) == 1
            following = asyncio.ensure_future(anext(columns))
            await until(lambda: not consumer.assignment)
            assert cluster.groups.offsets["t", 0] == 4
            assert not following.done(), "nothing more comes of a partition that was revoked"
            following.cancel()


async def test_seek_and_pause_within_a_loop() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        topic = cluster.create("t", 2)
        for number in range(2):
            fill(topic, number, 10, per_batch=10)
        async with in_group(client) as consumer:
            columns = consumer.columns(max_records=3)
            first = await soon(anext(columns))
            await consumer.seek("t", first.partition, 8)
            consumer.pause(("t", 1 - first.partition))
            found = await soon(anext(columns))
            assert (found.partition, found.offsets) == (first.partition, [8, 9])
            consumer.resume()
            found = await soon(anext(columns))
            assert (found.partition, found.offsets) == (1 - first.partition, [0, 1, 2])


async def test_markers_are_left_out() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        topic = cluster.create("t")
        fill(topic, 0, 5)
        marker = BatchBuilder()
        marker.append(b"\0\0\0\1", b"commit", timestamp_ms=1)
        topic.partitions[0].append(marker.build(control=True))
        fill(topic, 0, 2)
        async with in_group(client) as consumer:
            assert offsets_of(await soon(anext(consumer.columns()))) == [0, 1, 2, 3, 4, 6, 7]
            assert consumer.position("t", 0) == 8


async def test_what_is_before_a_damaged_batch_comes_first_and_then_its_error() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        topic = cluster.create("t")
        fill(topic, 0, 15)
        damaged = topic.partitions[0].batches[1]
        damaged.buffer = bytes(damaged.buffer[:-3]) + b"\xff\xff\xff"
        async with in_group(client, check_crc=False) as consumer:
            columns = consumer.columns()
            assert offsets_of(await soon(anext(columns))) == [0, 1, 2, 3, 4]
            await consumer.commit()
            for _ in range(2):
                with pytest.raises(CorruptBatchError, match=r"t-0.*offset 5"):
                    await soon(anext(consumer.columns()))
            await consumer.seek("t", 0, 10)
            assert offsets_of(await soon(anext(consumer.columns()))) == [10, 11, 12, 13, 14]


def test_typed_ones_are_decoded_up_to_the_first_that_cannot_be(fake: FakeCluster) -> None:
    class Picky:
        def encode(self, value: int) -> bytes:
            return b"%d" % value

        def decode(self, data: bytes) -> int:
            if data == b"7":
                raise ValueError("seven")
            return int(data)

    async def read_async() -> None:
        async with connect(fake.servers) as client, client.consumer("t", group="g", value=Picky(), **QUICK) as consumer:
            assert (await soon(anext(consumer.columns(max_records=4)))).values == [0, 1, 2, 3]
            await consumer.commit()
            assert (await soon(anext(consumer.columns()))).values == [4, 5, 6]
            await consumer.commit()
            with pytest.raises(UndecodableRecord):
                await soon(anext(consumer.columns()))
            await consumer.seek("t", 0, 8)
            assert (await soon(anext(consumer.columns()))).values == [8, 9]

    fill(fake.create("t"), 0, 10, per_batch=10)
    asyncio.run(read_async())
    fake.groups.offsets.clear()
    with sync.connect(fake.servers) as client, client.consumer("t", group="g", value=Picky(), **QUICK) as consumer:
        assert next(consumer.columns(max_records=4)).values == [0, 1, 2, 3]
        consumer.commit()
        assert next(consumer.columns()).values == [4, 5, 6]
        consumer.commit()
        with pytest.raises(UndecodableRecord):
            next(consumer.columns())
        consumer.seek("t", 0, 8)
        assert next(consumer.columns()).values == [8, 9]
    fake.groups.offsets.clear()
    with sync.connect(fake.servers) as client, client.consumer("t", group="g", **QUICK) as plain:
        assert next(plain.columns()).offsets == list(range(10))
        plain.commit()
    assert fake.groups.offsets["t", 0] == 10
