"""Lists of columns keep the same promises as lists of records."""

from typing import Any
from unittest.mock import Mock

import pytest

from ottla.client import sync
from ottla.client.client import connect
from ottla.client.consume.unfinished_records import ColumnDelivery, UnfinishedRecords
from ottla.client.records import RecordColumns
from ottla.common.clock import SystemClock
from ottla.log.model import TopicPartition
from tests.client.consumers import QUICK, fill, in_group, soon
from tests.client.fake_broker import FakeCluster
from tests.helpers.polling import until


@pytest.mark.parametrize("kind", [bytes, str])
async def test_a_list_has_all_partitions_and_no_more_records_than_are_wanted(kind: Any) -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        topic = cluster.create("t", 2)
        for number in range(2):
            fill(topic, number, 33, per_batch=7)
        seen: dict[int, list[int]] = {0: [], 1: []}
        async with in_group(client, value=kind) as consumer:
            for count in (40, 26):
                found = await soon(anext(consumer.column_batches(count, 5)))
                assert sum(len(columns.values) for columns in found) == count
                assert len({columns.partition for columns in found}) == len(found)
                for columns in found:
                    assert list(map(int, columns.values)) == columns.offsets
                    seen[columns.partition] += columns.offsets
                await consumer.commit()
            assert consumer.metrics().records_read == 66
        assert seen == {0: list(range(33)), 1: list(range(33))}
        assert cluster.groups.offsets == {("t", 0): 33, ("t", 1): 33}


@pytest.mark.slow
async def test_a_list_is_finished_when_the_next_is_requested() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        topic = cluster.create("t", 2)
        for number in range(2):
            fill(topic, number, 10)
        async with in_group(client) as consumer:
            batches = consumer.column_batches(max_records=15, max_wait=5)
            await soon(anext(batches))
            seen = len(cluster.groups.heartbeats)
            await until(lambda: len(cluster.groups.heartbeats) > seen + 3)
            assert not any(cluster.groups.offsets.values()), "neither partition is finished"
            await soon(anext(batches))
            await until(lambda: sum(cluster.groups.offsets.values()) == 15)


def test_the_blocking_consumer_has_them_too(fake: FakeCluster) -> None:
    fill(fake.create("t"), 0, 10, per_batch=4)
    with sync.connect(fake.servers) as client, client.consumer("t", group="g", **QUICK) as consumer:
        assert [columns.offsets for columns in next(consumer.column_batches(7, 5))] == [list(range(7))]


def test_partitions_that_are_lost_meanwhile_are_left_out() -> None:
    def columns(partition: int, offset: int) -> RecordColumns[bytes, bytes]:
        return RecordColumns("t", partition, [offset, offset + 1], [1, 1], [None, None], [b"x", b"y"], [(), ()])

    unfinished, delivery = UnfinishedRecords(Mock(), SystemClock()), ColumnDelivery()
    with unfinished.collecting(delivery):
        for partition, offset in ((0, 5), (1, 5), (0, 7)):
            delivery.add(columns(partition, offset))
        assert unfinished.offsets() == {("t", 0): 5, ("t", 1): 5}
        unfinished.forget([TopicPartition("t", 0)])
        delivery.add(columns(0, 1))  # assigned again, from the last commit
    assert {found.partition: found.offsets for found in delivery.columns.values()} == {0: [1, 2], 1: [5, 6]}
    assert unfinished.undelivered_count == 8, "four are lost, and four are not handed out yet"
