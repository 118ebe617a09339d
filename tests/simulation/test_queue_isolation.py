"""The trouble of some jobs does not reach the others: delays, retries, suspects and dead letters."""

import asyncio

import pytest

import ottla.client as ottla
from ottla.broker.share import delay_buckets, in_flight_state, log_reader
from ottla.client.administration.configs import alter_group_configs
from ottla.client.queue.leasing import LeaseManager
from tests.helpers.polling import until

from .signals import check
from .world import CLIENT

pytestmark = pytest.mark.slow


def play(story):
    """Run ``story(client, producer, fail_over)`` against three nodes with the topic "jobs"."""

    async def connected(cluster):
        async def fail_over():
            (state,) = (await client.cluster.current_topic("jobs")).partitions
            rotated = {("jobs", 0): sorted(state.replicas, key=lambda node: node == state.leader)}
            await client.admin.move_partitions(rotated)
            await client.admin.elect_leaders(rotated)
            assert (await client.cluster.current_topic("jobs")).partitions[0].leader != state.leader

        async with asyncio.timeout(90), ottla.connect(cluster.servers) as client, client.producer() as producer:
            await client.admin.create_topic("jobs", 1, 3)
            await story(client, producer, fail_over)

    async def whole(cluster):
        cluster.start_all()
        await cluster.until_ready()
        await cluster.loop.spawn(CLIENT, connected(cluster))

    check(whole, 1)


@pytest.mark.parametrize("becomes_ordered", [False, True])
def test_due_jobs_pass_any_number_of_delayed_ones(monkeypatch, becomes_ordered):
    monkeypatch.setattr(in_flight_state, "BUCKETS_FROM", 5)
    monkeypatch.setattr(delay_buckets, "BUCKET_JOBS_MAX", 30)
    monkeypatch.setattr(log_reader, "SCAN_ITEMS_MAX", 20)

    async def story(client, producer, fail_over):
        done, late_ms = [], []

        async def handle(job):
            done.append(job.offset)
            if job.headers:
                late_ms.append(client.cluster.clock.now_ms() - int(dict(job.headers)["ottla-deliver-at"]))

        for number in range(200):
            producer.send_nowait("jobs", b"later", key=b"k", delay_s=6 + (number > 4) * (1 + number % 3))
            producer.send_nowait("jobs", b"now")
        async with client.queue("jobs", group="workers") as queue:
            await queue.run(handle, limit=200, stop_on_sigterm=False)
            assert sorted(done) == list(range(1, 400, 2))
            described = await client.admin.describe_queue("jobs", "workers")
            assert (described.delayed, described.waiting) == (200, 0)
            await fail_over()
            await client.admin.set_queue("workers", ordered=becomes_ordered)
            await queue.run(handle, limit=200, stop_on_sigterm=False)
        assert (done[200:] if becomes_ordered else sorted(done[200:])) == list(range(0, 400, 2))
        assert min(late_ms) >= 0
        assert becomes_ordered or max(late_ms) < 900  # of simulated time

    play(story)


@pytest.mark.parametrize(("has_crashed", "expected"), [(False, 10), (True, 3)])
def test_other_jobs_run_beside_a_third_attempt(has_crashed, expected):
    async def story(client, producer, fail_over):
        running, counts = set(), []

        async def handle(job):
            running.add(job)
            counts.append(len(running))
            await asyncio.sleep(0.2)
            running.remove(job)

        await client.admin.set_queue("workers", attempts=5, lock_s=1, retry_s=(0, 0))
        await producer.send("jobs", b"export")
        async with client.queue("jobs", group="workers") as queue:
            for _ in range(2):
                if has_crashed:
                    assert await LeaseManager(client.cluster).take("jobs", "workers", 1, 30)
                else:
                    await (await queue.take()).retry(delay_s=1)
            await fail_over()
            async with await queue.take() as export:
                assert export.attempt == 3
                await asyncio.gather(*(producer.send("jobs", b"mail") for _ in range(20)))
                await queue.run(handle, concurrency=10, limit=20, stop_on_sigterm=False)
        assert max(counts) == expected

    play(story)


@pytest.mark.parametrize(
    ("routes", "copies"),
    [
        ({"jobs": "dlq.a", "dlq.a": "dlq.a"}, True),
        ({"jobs": "dlq.a", "dlq.a": "dlq.b", "dlq.b": "dlq.a"}, False),
    ],
)
def test_a_job_reaches_each_topic_of_a_cycle_once(routes, copies):
    async def story(client, producer, fail_over):
        seen = []

        async def reject_all(topic):
            async with client.queue(topic, group=topic) as queue:
                async for job in queue:
                    seen.append(job)
                    await job.reject()

        for topic, target in routes.items():
            configs = {"errors.deadletterqueue.topic.name": target, "errors.deadletterqueue.copy.record.enable": copies}
            await alter_group_configs(client.cluster, topic, configs)
        workers = [asyncio.create_task(reject_all(topic)) for topic in routes]
        for rounds in (1, 2):  # a dead letter that is sent as a new job begins again
            await producer.send("jobs", b"bad", headers=seen[-1].headers if seen else ())
            await until(lambda rounds=rounds: len(seen) >= len(routes) * rounds)
            await asyncio.sleep(2)  # for a further round of the cycle
            assert [job.topic for job in seen] == list(routes) * rounds
        assert not any([(await client.admin.describe_queue(topic, topic)).dying for topic in routes])
        for worker in workers:
            worker.cancel()
        await asyncio.wait(workers)

    play(story)
