"""A planned restart or change of leaders costs no job an attempt."""

import asyncio
from itertools import permutations

import pytest

from ottla.client import connect

from .signals import check
from .world import CLIENT, SimulatedCluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("restarts", [True, False])
def test_no_job_stays_locked_by_nobody(restarts: bool) -> None:
    sent, done = [], set()

    async def work(cluster: SimulatedCluster) -> None:
        async with connect(cluster.servers) as client, client.queue("jobs", group="workers", value=int) as queue:
            await queue.run(handle, concurrency=10, stop_on_sigterm=False)

    async def handle(job) -> None:
        done.add(job.value)

    async def traffic(cluster: SimulatedCluster, operator: asyncio.Task) -> None:
        async with connect(cluster.servers) as client, client.producer(value=int) as producer:
            await client.admin.create_topic("jobs", 6, 3)
            await client.admin.set_queue("workers", attempts=1)
            workers = [asyncio.create_task(work(cluster)) for _ in range(3)]
            await asyncio.sleep(2)
            is_open.set()
            while not operator.done():
                sent.append(producer.send_nowait("jobs", len(sent), partition=len(sent) % 6))
                await asyncio.sleep(0.005)
            await cluster.until(lambda: len(done) == len(sent), "done", 20)
            for worker in workers:
                worker.cancel()
            await asyncio.wait(workers)

    async def restart_all(cluster: SimulatedCluster) -> None:
        await is_open.wait()
        for host in cluster.hosts:
            await asyncio.sleep(0.2)
            await cluster.stop(host)
            cluster.start(host)
            await cluster.until(cluster.in_sync, "in sync")

    async def move_leaders(cluster: SimulatedCluster) -> None:
        await is_open.wait()
        async with connect(cluster.servers) as client:
            for _ in range(4):
                found = (await client.cluster.current_topic("jobs")).partitions
                rotated = {("jobs", n): [*each.replicas[1:], each.replicas[0]] for n, each in enumerate(found)}
                await client.admin.move_partitions(rotated)
                await client.admin.elect_leaders(rotated)
                await asyncio.sleep(0.5)

    async def story(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready()
        for pair in permutations(cluster.hosts, 2):
            cluster.slow_link(*pair, 0.01)
        operator = (
            asyncio.create_task(restart_all(cluster)) if restarts else cluster.loop.spawn(CLIENT, move_leaders(cluster))
        )
        await cluster.loop.spawn(CLIENT, traffic(cluster, operator))
        await operator

    is_open = asyncio.Event()
    check(story, 1)
