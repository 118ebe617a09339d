"""Workers notice that their group begins anew, or was deleted, even if they only wait."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from unittest.mock import AsyncMock

import pytest

import ottla.client as ottla
from ottla.client.client import Client
from ottla.client.queue.membership import ShareMembership
from ottla.client.queue.queue import Queue
from ottla.client.testing import LocalCluster, cluster

pytestmark = pytest.mark.slow

JOBS = [b"%d" % number for number in range(6)]


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=3) as running:
        yield running


@pytest.fixture
async def client(servers: LocalCluster) -> AsyncIterator[Client]:
    async with ottla.connect(servers) as connected:
        yield connected


async def put(client: Client, topic: str) -> None:
    await client.admin.create_topic(topic, partitions=3)
    async with client.producer() as producer:
        for number, value in enumerate(JOBS):
            await producer.send(topic, value, partition=number % 3)


async def work_off(queue: Queue[bytes, bytes]) -> None:
    seen = []
    async with asyncio.timeout(120):
        for _ in JOBS:
            job = await queue.take()
            seen.append(job.value)
            await job.ack()
    assert sorted(seen) == JOBS


async def test_a_waiting_worker_gets_the_jobs_of_a_group_that_is_reset(client: Client, monkeypatch) -> None:
    monkeypatch.setattr(ShareMembership, "join", AsyncMock())  # as a worker of 0.3.0, or one whose session has expired
    await put(client, "again")
    async with client.queue("again", group="again") as queue:
        await work_off(queue)
        waiting = asyncio.create_task(work_off(queue))
        await asyncio.sleep(0.1)  # all leaders wait for new jobs then
        await client.admin.set_offsets("again", "earliest")
        await waiting
    assert (await client.admin.describe_group("again")).lag == 0


async def test_a_deleted_group_has_forgotten_its_jobs(client: Client) -> None:
    await put(client, "forgotten")
    for _ in range(2):
        async with client.queue("forgotten", group="forgotten") as queue:
            await work_off(queue)
        await client.admin.delete_group("forgotten")
