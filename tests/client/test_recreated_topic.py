"""A client continues to work with a topic that another client deletes and creates again."""

import asyncio

import pytest

from ottla.client import connect
from ottla.client.testing import LocalCluster

pytestmark = pytest.mark.slow


async def write(cluster: LocalCluster, count: int) -> None:
    async with connect(cluster) as client, client.producer() as producer:
        for number in range(count):
            await producer.send("t", b"%d" % number, partition=0)


async def test_a_recreated_topic_is_read_at_once(ottla_cluster: LocalCluster) -> None:
    async with connect(ottla_cluster) as client, connect(ottla_cluster) as other, asyncio.timeout(120):
        for count in (5, 7):
            await write(ottla_cluster, count)
            async with client.consumer("t", partitions=[0], start="earliest") as consumer:
                assert [record.offset async for record in consumer.read_to_end()] == list(range(count))
            async with client.consumer("t", group=f"g{count}", start="earliest") as consumer:
                assert (await anext(consumer)).offset == 0
            assert (await client.admin.offsets_for_time("t", 0))[0] == 0
            assert await client.admin.delete_records("t", {0: 2}) == {0: 2}
            await other.admin.delete_topic("t")


async def test_a_producer_continues_with_the_new_topic(ottla_cluster: LocalCluster) -> None:
    async with connect(ottla_cluster) as client, connect(ottla_cluster) as other, client.producer() as producer:
        for number in range(3):
            await other.admin.create_topic("t", partitions=1)
            assert (await producer.send("t", b"%d" % number)).offset == 0
            await other.admin.delete_topic("t")
