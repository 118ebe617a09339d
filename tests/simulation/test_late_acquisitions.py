"""A share coordinator that commits an acquisition after the worker's request has timed out costs the job nothing."""

import asyncio

import pytest

from ottla.broker.share.share_partition import SharePartition

from .clients import with_client

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("is_long_poll", "outage_s"), [(False, 5), (False, 9.5), (False, 12), (True, 12), (True, 45)])
def test_a_job_is_delivered_as_soon_as_its_coordinator_is_back(monkeypatch, is_long_poll, outage_s):
    execute, is_back = SharePartition._retry_forever, asyncio.Event()

    async def execute_late(self, operation):
        await is_back.wait()
        return await execute(self, operation)

    async def story(cluster, client):
        await client.admin.create_topic("jobs", 1, 3)
        async with client.producer() as producer:
            await producer.send("jobs", b"loads the share partition")
            async with client.queue("jobs", group="workers") as queue:
                await (await queue.take()).ack()
            await asyncio.sleep(1)
            monkeypatch.setattr(SharePartition, "_retry_forever", execute_late)
            if not is_long_poll:
                await producer.send("jobs", b"late")
            async with client.queue("jobs", group="workers") as queue:
                taking = asyncio.ensure_future(queue.take())
                if is_long_poll:
                    await asyncio.sleep(1)
                    await producer.send("jobs", b"late")
                await asyncio.sleep(outage_s)
                assert not taking.done()
                is_back.set()
                job = await asyncio.wait_for(taking, 1)
                assert (job.value, job.attempt) == (b"late", 1)
                await job.ack()

    with_client(story)
