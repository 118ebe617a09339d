"""One bad key holds up no other key of its queue, and no key exceeds its limit, while nodes crash."""

import asyncio
import random
from collections import Counter

import pytest

import ottla.client as ottla
from ottla.broker.share import key_turns, parked_keys

from .signals import check
from .world import CLIENT

pytestmark = pytest.mark.slow

LIMIT, BACKLOG, OTHERS = 3, 600, 150


@pytest.mark.quick_cases(trouble=1)
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(2, 8))])
@pytest.mark.parametrize("trouble", ["slow", "failing", "postponing", "flooding"])
def test_a_bad_neighbour(trouble, seed, monkeypatch):
    monkeypatch.setattr(key_turns, "KEY_READY_MAX", 20)
    monkeypatch.setattr(key_turns, "ASIDE_MAX", 400)
    monkeypatch.setattr(parked_keys, "KEY_CACHED_MAX", 10)
    rng = random.Random(f"{trouble}-{seed}")
    limit = 0 if trouble == "flooding" else LIMIT
    running, done, most, is_healed = Counter(), Counter(), Counter(), asyncio.Event()

    async def handle(job):
        is_bad = job.key == "bad" and not is_healed.is_set()
        if is_bad and trouble in ("failing", "postponing"):
            raise ottla.Retry(delay_s=20, counts=False, whole_key=trouble == "postponing")
        running[job.key] += 1
        most[job.key] = max(most[job.key], running[job.key])
        await asyncio.sleep(5 if is_bad else rng.random() / 20)
        running[job.key] -= 1
        done[job.key, job.value] += 1

    async def work(cluster):
        async with (
            ottla.connect(cluster.servers) as client,
            client.queue("jobs", group="workers", key=str, value=int) as queue,
        ):
            await queue.run(handle, concurrency=5, stop_on_sigterm=False)

    async def traffic(cluster, crashes):
        async with ottla.connect(cluster.servers) as client, client.producer(key=str, value=int) as producer:
            await client.admin.create_topic("jobs", 1, 3)
            await client.admin.set_queue("workers", key_concurrency=limit)
            await asyncio.gather(*(producer.send("jobs", number, key="bad") for number in range(BACKLOG)))
            workers = [asyncio.create_task(work(cluster)) for _ in range(2)]
            has_begun.set()
            for number in range(OTHERS):
                producer.send_nowait("jobs", number, key=str(rng.randrange(10)))
                producer.send_nowait("jobs", BACKLOG + number, key="bad")
                await asyncio.sleep(rng.random() / 5)
            await cluster.until(lambda: sum(key != "bad" for key, _ in done) == OTHERS, "the others are done", 120)
            assert len(done) < OTHERS + BACKLOG // 2
            is_healed.set()
            await cluster.until(lambda: len(done) == 2 * OTHERS + BACKLOG and crashes.done(), "all are done", 200)
            for worker in workers:
                worker.cancel()
            await asyncio.wait(workers)

    async def crash_all(cluster):
        await has_begun.wait()
        for host in rng.sample(list(cluster.hosts), 3):
            await asyncio.sleep(rng.random() * 3)
            cluster.kill(host)
            await asyncio.sleep(4)
            cluster.start(host)
            await cluster.until(cluster.in_sync, "in sync")

    async def story(cluster):
        cluster.start_all()
        await cluster.until_ready()
        crashes = asyncio.create_task(crash_all(cluster))
        await cluster.loop.spawn(CLIENT, traffic(cluster, crashes))
        await crashes

    has_begun = asyncio.Event()
    check(story, seed)
    assert set(done.values()) == {1}
    assert not limit or max(most.values()) == limit
