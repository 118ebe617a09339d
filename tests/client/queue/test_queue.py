"""Workers of a queue on real nodes: each job is done once, and failed ones are tried again or become dead letters."""

import asyncio
import threading
from collections import Counter
from concurrent.futures import CancelledError

import pytest

import ottla.client as ottla
from ottla.client import sync
from tests.client.both_apis import both_apis, cluster_per_api
from tests.helpers import polling

from .queues import SECONDS_MAX, client, dead_letters, put

pytestmark = pytest.mark.slow

__all__ = ["client"]  # a fixture


@pytest.fixture(scope="module")
def clusters():
    yield from cluster_per_api(nodes=3, num_partitions=3)


@pytest.fixture
def servers(clusters, api):
    return clusters(api)


async def work(client, topic, handler, *, until, workers=1, **options):
    """Let workers handle jobs until the event is set."""

    async def one():
        async with client.queue(topic, group=topic) as queue:
            await queue.run(handler, **options)

    tasks = [asyncio.create_task(one()) for _ in range(workers)]
    await until.wait()
    for task in tasks:
        task.cancel()
    for ended in await asyncio.gather(*tasks, return_exceptions=True):
        assert isinstance(ended, asyncio.CancelledError), ended


@both_apis
async def test_each_job_goes_to_one_of_many_workers(client):
    await put(client, "many", *(b"%d" % number for number in range(500)))
    done, over = Counter(), asyncio.Event()

    async def handler(job):
        done[job.value] += 1
        if sum(done.values()) == 500:
            over.set()

    await work(client, "many", handler, until=over, workers=5, concurrency=4)
    assert set(done.values()) == {1}
    assert len(done) == 500


async def test_a_loop_acknowledges_a_job_when_it_asks_for_the_next(client):
    await put(client, "loop", b"1", b"2", b"3", b"4")
    seen = []

    async def fail_at_the_third():
        async with client.queue("loop", group="loop") as queue:
            async for job in queue:
                seen.append(job.value)
                if len(seen) == 3:
                    raise KeyError("the third job fails")

    with pytest.raises(KeyError):
        await fail_at_the_third()
    async with client.queue("loop", group="loop") as queue:
        async for job in queue:
            seen.append((job.value, job.attempt))
            if len(seen) == 5:
                await job.ack()
                break
    assert len(set(seen[:3])) == 3
    assert (seen[2], 2) in seen[3:], "it comes again, as its second attempt"
    async with client.queue("loop", group="loop") as queue:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(queue.take(), 0.5)


@pytest.mark.smoke
@both_apis
async def test_a_failing_job_is_retried_and_then_dead_lettered_with_its_reason(client, caplog):
    await put(client, "fails", b"bad", b"good", **{"share.delivery.count.limit": 3})
    attempts, over = [], asyncio.Event()

    async def handler(job):
        if job.value == b"good":
            return
        attempts.append((job.attempt, job.acquisition, job.last_attempt))
        if job.last_attempt:
            over.set()
        raise ValueError("cannot be done")

    await work(client, "fails", handler, until=over)
    assert attempts == [(1, 1, False), (2, 2, False), (3, 3, True)]
    (dead_letter,) = await dead_letters(client, "fails", 1)
    headers = dict(dead_letter.headers)
    assert (dead_letter.key, dead_letter.value) == (b"bad", b"bad")
    assert headers["__dlq.errors.message"] == b"ValueError: cannot be done"
    assert headers["__dlq.errors.topic"] == headers["__dlq.errors.group"] == b"fails"
    assert headers["__dlq.errors.delivery.count"] == b"3"
    assert "cannot be done" in caplog.text


@both_apis
async def test_a_worker_decides_by_hand(client):
    await put(client, "hand", b"reject", b"later", b"block")
    seen, over = [], asyncio.Event()

    async def handler(job):
        seen.append((job.value, job.attempt))
        if len(seen) == 6:  # any of the jobs may be the last
            over.set()
        if job.value == b"reject":
            raise ottla.Reject("empty")
        if job.value == b"later" and job.attempt == 1:
            raise ottla.Retry(delay_s=0.2)
        if job.value == b"block" and job.attempt < 3:
            async with job:
                raise KeyError("logged and retried")

    await work(client, "hand", handler, until=over)
    assert Counter(seen) == Counter(
        [(b"reject", 1), (b"later", 1), (b"later", 2), (b"block", 1), (b"block", 2), (b"block", 3)]
    )
    (dead_letter,) = await dead_letters(client, "hand", 1)
    assert dict(dead_letter.headers)["__dlq.errors.message"] == b"empty"


async def test_jobs_in_hand_come_back_uncounted_when_their_worker_is_cancelled(client):
    await put(client, "cancelled", *(b"%d" % number for number in range(6)))
    began = asyncio.Event()

    async def hangs(job):
        began.set()
        await asyncio.Event().wait()

    await work(client, "cancelled", hangs, until=began, concurrency=3)
    seen = []
    async with client.queue("cancelled", group="cancelled") as queue:
        async for job in queue:
            seen.append((job.value, job.attempt))
            if len(seen) == 6:
                break
    assert sorted(seen) == [(b"%d" % number, 1) for number in range(6)]


@pytest.mark.parametrize("moment", ["closing", "closing-with-schemas", "fetching-schemas"])
async def test_a_job_that_arrives_as_its_queue_closes_comes_back_uncounted(client, monkeypatch, moment):
    await put(client, moment, b"job", partitions=1)
    loop = asyncio.get_running_loop()
    with monkeypatch.context() as patch:
        async with client.queue(moment, group=moment) as queue:
            patch.setattr(type(queue._decoding), "learns", "schemas" in moment)
            patch.setattr(type(queue._decoding), "learn", lambda *_: loop.create_future())
            fetcher, response = queue._fetcher.job_fetcher, loop.create_future()
            deliver, fetcher._arrived = fetcher._arrived, response.set_result
            taking = asyncio.create_task(queue.take())
            jobs = await response
            fetcher._arrived = deliver
            if moment == "fetching-schemas":
                deliver(jobs)
            else:
                loop.call_soon(deliver, jobs)  # the queue is closed by then, but has not left its fetcher
        await asyncio.wait([taking])
    async with client.queue(moment, group=moment) as queue:
        assert (await queue.take()).attempt == 1


async def test_a_long_job_keeps_its_lock_and_a_dead_worker_loses_it(client, monkeypatch):
    await put(client, "locks", b"long", **{"share.record.lock.duration.ms": 1000})
    async with client.queue("locks", group="locks") as busy, client.queue("locks", group="locks") as idle:
        job = await busy.take()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(idle.take(), 3.5)  # three locks' time
        busy._renewing.cancel()  # as if its process had died
        again = await idle.take()
        assert (again.attempt, again.acquisition) == (2, 2)
        with pytest.raises(ottla.LockLost):
            await job.ack()
        await again.ack()


async def test_a_group_can_forbid_the_renewal_of_locks(client, caplog):
    await put(client, "unrenewed", b"job", **{"share.renew.acknowledge.enable": "false"})
    async with client.queue("unrenewed", group="unrenewed") as queue:
        job = await queue.take()

        def has_warned():
            job.until_s = 0  # so that the automatic renewal is due
            return "share.renew.acknowledge.enable" in caplog.text

        await polling.until(has_warned)
        with pytest.raises(ottla.OttlaError, match=r"share\.renew\.acknowledge\.enable"):
            await job.renew()
        await job.ack()  # the refusal has not ended the lock


@both_apis
async def test_topics_that_come_first_are_worked_off_first(client):
    for topic in ("urgent", "usual"):
        await put(client, topic, *(topic.encode() + b"%d" % number for number in range(20)))
    async with client.queue("urgent", group="ranked") as queue:  # else leaders may load the state of "usual" sooner
        await (await queue.take()).ack()
    while not all(found.error is None for found in (await client.admin.describe_queue("urgent", "ranked")).partitions):
        await asyncio.sleep(0.01)
    seen = []
    async with client.queue(["urgent", "usual"], group="ranked") as queue:
        async for job in queue:
            seen.append(job.topic)
            if len(seen) == 30:
                break
    assert seen == ["urgent"] * 19 + ["usual"] * 11


@both_apis
async def test_one_free_hand_has_one_job(client):
    await put(client, "one", *(b"%d" % number for number in range(30)))
    async with client.queue("one", group="one") as queue:
        await queue.take()
        assert (await client.admin.describe_queue("one", "one")).held == 1


@both_apis
async def test_what_does_not_decode_is_a_dead_letter(client):
    await put(client, "types", b'{"size": 1}', b"no JSON", b'{"size": 2}')
    seen, over = [], asyncio.Event()

    async def handler(job):
        seen.append(job.value["size"])
        if len(seen) == 2:
            over.set()

    async with client.queue("types", group="types", value=dict) as queue:
        working = asyncio.create_task(queue.run(handler))
        (dead_letter,) = await dead_letters(client, "types", 1)
        await over.wait()
        working.cancel()
        await asyncio.wait([working])
    assert dead_letter.value == b"no JSON"
    [reason] = (text for name, text in dead_letter.headers if name.endswith(".message"))
    assert b"cannot be decoded" in reason
    assert b"Seek" not in reason
    assert sorted(seen) == [1, 2]


def test_a_blocking_worker_uses_threads_and_loops(servers):
    with sync.connect(servers) as client:
        client.admin.create_topic("blocking", partitions=2)
        with client.producer() as producer:
            for number in range(20):
                producer.send("blocking", b"%d" % number)
        seen = []
        with client.queue("blocking", group="blocking", value=str) as queue:
            for job in queue:
                seen.append(job.value)
                if len(seen) == 10:
                    job.ack()
                    break
        over = threading.Event()

        def handler(job):
            seen.append(job.value)
            if len(seen) == 20:
                over.set()

        with client.queue("blocking", group="blocking", value=str) as queue:
            thread = threading.Thread(target=end_when, args=(over, queue))
            thread.start()
            with pytest.raises(CancelledError):
                queue.run(handler, concurrency=3)
            thread.join()
        assert sorted(map(int, seen)) == list(range(20))


def end_when(over, queue):
    """End ``run`` from another thread, as Ctrl-C would."""
    assert over.wait(SECONDS_MAX)
    for runner in list(queue._inner._runners):
        queue._background.call_soon(runner.stop._caller[0].cancel)
