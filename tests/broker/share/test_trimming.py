"""``retention.groups`` deletes only records that all its groups have finished."""

import asyncio
import threading

import pytest

import ottla.client as ottla
from ottla.broker.share import retention
from ottla.client.testing import cluster

pytestmark = pytest.mark.slow

SECONDS_MAX = 120


async def finish(client, group, count):
    async with client.queue("jobs", group=group) as queue:
        await queue.run(lambda job: None, concurrency=1, limit=count)


async def start_of(client):
    return (await client.admin.describe_topic("jobs", current=True)).partitions[0].start_offset


async def until_it_starts_at(client, offset):
    while await start_of(client) != offset:
        await asyncio.sleep(0.05)


async def test_jobs_are_deleted_when_all_groups_have_finished_them(monkeypatch: pytest.MonkeyPatch) -> None:
    trim, trimmed = retention.ConsumedRetention.trim, threading.Semaphore(0)

    def count(self: retention.ConsumedRetention) -> None:
        trim(self)
        trimmed.release()

    monkeypatch.setattr(retention, "TRIM_S", 0.05)
    monkeypatch.setattr(retention.ConsumedRetention, "trim", count)
    with cluster(nodes=1) as servers:
        async with asyncio.timeout(SECONDS_MAX), ottla.connect(servers) as client:
            configs = {"retention.groups": "mails, bills"}
            await client.admin.create_topic("jobs", partitions=1, config=configs)
            async with client.producer() as producer:
                for number in range(10):
                    await producer.send("jobs", b"%d" % number)
            await finish(client, "mails", 7)
            while trimmed.acquire(blocking=False):
                pass
            for _ in range(2):  # the second one has begun after the jobs were finished
                await asyncio.to_thread(trimmed.acquire)
            # The other group has no progress yet, so no record may be deleted.
            assert await start_of(client) == 0
            await finish(client, "bills", 4)
            await until_it_starts_at(client, 4)
            await finish(client, "bills", 5)
            await until_it_starts_at(client, 7)
