"""A cluster for the tests of queues, and functions that put jobs and read dead letters."""

import asyncio
from collections.abc import Iterator

import pytest

from ottla.client.administration.configs import alter_group_configs
from ottla.client.testing import LocalCluster, cluster
from tests.client.both_apis import connect_with, with_cluster
from tests.helpers.polling import until

SECONDS_MAX = 120


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=3, num_partitions=3) as running:
        yield running


@pytest.fixture
async def client(servers, api):
    async with asyncio.timeout(SECONDS_MAX), connect_with(api, servers) as connected:
        yield connected


async def put(client, topic, *values, partitions=3, **configs):
    await client.admin.create_topic(topic, partitions=partitions)
    group = {"share.retry.delay.ms": 0, "share.retry.delay.max.ms": 0, **configs}
    await with_cluster(client, lambda known: alter_group_configs(known, topic, group))
    async with client.producer() as producer:
        for value in values:
            await producer.send(topic, value, key=value)


async def dead_letters(client, topic, count):
    async def exists():
        return any(each.name == f"dlq.{topic}" for each in await client.admin.list_topics())

    await until(exists, "the first dead letter has created its topic", interval_s=0.05)
    found = []
    async with client.consumer(f"dlq.{topic}") as consumer:
        async for record in consumer:
            found.append(record)
            if len(found) == count:
                return found
