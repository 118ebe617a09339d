"""A retry that does not count keeps its delay and uses no attempt, or is refused."""

import pytest

import ottla.client as ottla
from ottla.client.queue.job import JobFields, Lock
from ottla.client.queue.processes import ProcessPool

from .queues import client as client, put, servers as servers

pytestmark = pytest.mark.slow

ONCE = {"share.delivery.count.limit": 1}


@pytest.mark.parametrize("way", ["raised", "awaited", "in_thread"])
async def test_a_job_waits_more_often_than_it_has_attempts(client, way):
    await put(client, way, b"job", partitions=1, **ONCE)
    seen = []

    def plain(job):
        seen.append((job.attempt, job.acquisition))
        job.retry(delay_s=0.01, counts=False) if len(seen) < 3 else job.retry(delay_s=3600, counts=False)

    async def handle(job):
        seen.append((job.attempt, job.acquisition))
        delay_s = 0.01 if len(seen) < 3 else 3600
        if way == "raised":
            raise ottla.Retry(delay_s=delay_s, counts=False)
        await job.retry(delay_s=delay_s, counts=False)

    async with client.queue(way, group=way) as queue:
        await queue.run(plain if way == "in_thread" else handle, limit=3)
    found = await client.admin.describe_queue(way, way)
    assert (seen, found.delayed, found.waiting) == ([(1, 1), (1, 2), (1, 3)], 1, 0)


async def test_a_child_process_can_postpone_its_job(tmp_path):
    file = tmp_path / "tasks.py"
    file.write_text("from ottla.client import Retry\ndef wait(job):\n    raise Retry(delay_s=30, counts=False)\n")
    job = JobFields(ottla.ConsumerRecord("t", 0, 0, 0, None, None, ()), Lock(0, 0, 1, 0), 1, False)
    async with ProcessPool(f"{file}:wait", 1, None, "") as pool:
        with pytest.raises(ottla.Retry) as raised:
            await pool.call(job)
    assert (raised.value.delay_s, raised.value.counts) == (30, False)
