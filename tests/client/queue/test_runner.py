"""``run`` survives whatever a handler does, keeps its limits, and stops gracefully."""

import asyncio
import contextvars
import signal
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack, suppress
from itertools import pairwise

import pytest

import ottla.client as ottla
from ottla.client import sync
from ottla.client.administration.configs import alter_group_configs
from ottla.client.queue import queue as queue_module
from ottla.client.queue.leasing import LeaseManager
from ottla.client.testing import cluster

from .queues import client as client, dead_letters, put, servers as servers

pytestmark = pytest.mark.slow

ONE_SECOND_LOCKS = {"share.record.lock.duration.ms": 1_000}


def attempts(count):
    return {"share.delivery.count.limit": count}


async def state(client, topic):
    found = await client.admin.describe_queue(topic, topic)
    return found.waiting, found.held


async def test_plain_handlers_get_a_thread_each(client):
    await put(client, "threads", *(b"%d" % number for number in range(80)), **attempts(1))
    together = threading.Barrier(80, timeout=60)
    async with client.queue("threads", group="threads") as queue:
        await queue.run(lambda job: together.wait(), concurrency=80, limit=80)
    assert (queue.outcomes.done, await state(client, "threads")) == (80, (0, 0))


class Unprintable(Exception):
    def __str__(self):
        raise ValueError


def misbehave(kind):
    raise {
        b"exit": SystemExit(3),
        b"cancelled": asyncio.CancelledError(),
        b"stop": StopIteration(),
        b"group": BaseExceptionGroup("several", [SystemExit()]),
        b"unprintable": Unprintable(),
        b"surrogate": OSError("no file \udcff"),
        b"delay": ottla.Retry(delay_s=-1),
        b"client": ottla.ConfigError("of the handler's own call"),
    }[kind]


@pytest.mark.parametrize("is_async", [False, True])
async def test_every_kind_of_failure_counts_and_ends_nothing(client, is_async, caplog):
    caplog.set_level("CRITICAL", "ottla.client")  # the test runner cannot report a lone surrogate
    topic = f"failures-{is_async}"
    kinds = [b"exit", b"cancelled", b"stop", b"group", b"unprintable", b"surrogate", b"delay", b"client"]
    kinds += [b"awaits", b"itself"] * is_async
    calls = Counter()

    def plain(job):
        calls[job.value] += 1
        if job.value != b"good":
            misbehave(job.value)

    async def asynchronous(job):
        if job.value in (b"awaits", b"itself"):
            calls[job.value] += 1
            task = asyncio.create_task(asyncio.Event().wait())
            (task if job.value == b"awaits" else asyncio.current_task()).cancel()
            await task
        plain(job)
        asyncio.current_task().cancel()  # and the job is done

    await put(client, topic, *kinds, b"good", **attempts(2))
    async with client.queue(topic, group=topic) as queue:
        await queue.run(asynchronous if is_async else plain, concurrency=2, limit=2 * len(kinds) + 1)
    assert calls == {**dict.fromkeys(kinds, 2), b"good": 1}
    assert sorted(record.value for record in await dead_letters(client, topic, len(kinds))) == sorted(kinds)


async def test_a_generator_is_no_handler(client):
    def handler(job):
        yield

    async with client.queue("generators", group="generators") as queue:
        for wrong in ({"handler": handler}, {"handler": print, "rate": 0}, {"handler": print, "limit": 0}):
            with pytest.raises(ottla.ConfigError):
                await queue.run(**wrong)


async def test_a_thread_keeps_its_job_beyond_the_timeout(client, caplog):
    await put(client, "late", b"1", **attempts(2))
    running, peaks, loop = [], [], asyncio.get_running_loop()

    async def logged():
        while "cannot be cancelled" not in caplog.text:
            await asyncio.sleep(0.01)
        return await state(client, "late")

    def handler(job):
        running.append(job)
        if job.attempt == 1:
            peaks.append(asyncio.run_coroutine_threadsafe(logged(), loop).result())
        peaks.append(len(running))
        running.remove(job)

    async with client.queue("late", group="late") as queue:
        await queue.run(handler, timeout_s=0.5, limit=2)
    assert (peaks, queue.outcomes.failed) == ([(0, 1), 1, 1], 1)


@pytest.mark.parametrize("topic", ["again", "again-decorated"])
async def test_a_job_that_comes_again_while_it_runs_waits_and_is_not_repeated(client, caplog, topic):
    await put(client, topic, b"1")
    calls = []

    async def handler(job):
        calls.append(job.attempt)
        await job.retry(delay_s=0)
        job.settled = False  # as if its lock were lost
        while "waits for an earlier attempt" not in caplog.text:
            await asyncio.sleep(0.01)

    async with client.queue(topic, group=topic) as queue:
        await queue.run(handler if topic == "again" else lambda job: handler(job), limit=2)
    assert (calls, await state(client, topic)) == ([1], (0, 0))


async def test_a_job_that_its_handler_has_retried_runs_again_after_that_call(client, caplog):
    await put(client, "retried", b"1")
    calls = []

    async def handler(job):
        if job.attempt == 1:
            await job.retry(delay_s=0)
            while "waits for an earlier attempt" not in caplog.text:
                await asyncio.sleep(0.01)
        calls.append(job.attempt)

    async with client.queue("retried", group="retried") as queue:
        await queue.run(handler, limit=2)
    assert calls == [1, 2]


async def test_a_handler_that_blocks_the_loop_keeps_all_locks_and_is_named(client, caplog):
    await put(client, "blocked", b"quick", b"slow", b"other", **ONE_SECOND_LOCKS)
    calls, all_begun = [], asyncio.Barrier(3)

    async def resize(job):
        calls.append(job.attempt)
        await all_begun.wait()
        if job.value == b"slow":
            time.sleep(3)  # noqa: ASYNC251 - longer than the lock and the broker's allowance

    async with client.queue("blocked", group="blocked") as queue:
        await queue.run(resize, limit=3)
    assert (calls, await state(client, "blocked")) == ([1, 1, 1], (0, 0))
    assert any(
        message.startswith("resize (") and "has blocked the event loop" in message for message in caplog.messages
    )


async def test_a_job_that_is_delivered_while_the_loop_is_blocked_keeps_its_lock(client, servers):
    await put(client, "unread", b"slow", partitions=1, **ONE_SECOND_LOCKS)
    calls = []

    async def handler(job):
        calls.append((job.value, job.attempt))
        if job.value == b"slow":
            while not queue._fetcher.job_fetcher.waits(0):
                await asyncio.sleep(0.01)
            await client.admin.describe_queue("unread", "unread")  # so the waiting request has been sent
            sending = threading.Thread(target=send)
            sending.start()
            sending.join()
            time.sleep(3)  # noqa: ASYNC251 - longer than the lock and the broker's allowance

    def send():
        producer.send("unread", b"unread")
        producer.flush()

    with ExitStack() as stack:
        other = await asyncio.to_thread(lambda: stack.enter_context(sync.connect(servers)))
        producer = await asyncio.to_thread(lambda: stack.enter_context(other.producer()))
        async with client.queue("unread", group="unread") as queue:
            await queue.run(handler, limit=2)
        await asyncio.to_thread(stack.close)
    assert (calls, queue.outcomes.unconfirmed) == ([(b"slow", 1), (b"unread", 1)], 0)


async def test_jobs_begin_no_faster_than_the_rate(client):
    await put(client, "paced", *(b"%d" % number for number in range(8)))
    held = []

    async def handler(job):
        held.append((len(queue._ready), queue._runners.copy().pop()._next_start_s))

    async with client.queue("paced", group="paced") as queue:
        await queue.run(handler, rate=50, limit=8)
    ahead, planned_s = zip(*held, strict=True)
    assert set(ahead) == {0}
    assert min(later - earlier for earlier, later in pairwise(planned_s)) > 0.0199


async def test_stop_finishes_running_jobs_and_gives_back_the_others_uncounted(client):
    await put(client, "stopping", *(b"%d" % number for number in range(600)))
    seen, ahead = [], []

    async def handler(job):
        seen.append((job.value, job.attempt))
        if len(seen) >= 100 and queue._ready and not ahead:
            queue.stop()
            ahead.append(None)
            await asyncio.sleep(0.05)
            ahead[0] = len(queue._ready)

    async with client.queue("stopping", group="stopping") as queue:
        await queue.run(handler, concurrency=2)
        assert (ahead, await state(client, "stopping")) == ([0], (600 - len(seen), 0))
        assert [job async for job in queue] == []
        with pytest.raises(ottla.OttlaError, match="stopped"):
            await queue.take()
    async with client.queue("stopping", group="stopping") as queue:
        await queue.run(handler, limit=600 - len(seen))
    assert sorted(seen) == sorted((b"%d" % number, 1) for number in range(600))


async def test_a_job_beyond_the_grace_period_is_given_back(client, caplog):
    await put(client, "grace", b"1")

    async def handler(job):
        queue.stop()
        await asyncio.Event().wait()

    async with client.queue("grace", group="grace") as queue:
        await queue.run(handler, grace_s=0.05)
        assert (queue.outcomes.interrupted, await state(client, "grace")) == (1, (1, 0))
    assert "grace period" in caplog.text


async def test_the_blocking_sdk_stops_too(client, servers):
    await put(client, "sync-stop", b"1", b"2", b"3")

    def work():
        with sync.connect(servers) as other, other.queue("sync-stop", group="sync-stop") as queue:
            queue.run(lambda job: queue.stop() or sys.exit(1), concurrency=1)
            assert list(queue) == []
            return queue.outcomes

    outcomes = await asyncio.to_thread(work)
    assert (outcomes.failed, outcomes.interrupted, await state(client, "sync-stop")) == (1, 0, (3, 0))


@pytest.mark.parametrize("others_are_long", [False, True])
async def test_the_last_attempt_after_an_expired_lock_runs_alone(client, others_are_long, monkeypatch):
    monkeypatch.setattr(queue_module, "DRAIN_S", 0.6 if others_are_long else 60)
    topic = f"alone-{others_are_long}"
    await put(client, topic, b"suspect", **attempts(2), **ONE_SECOND_LOCKS)
    assert len(await LeaseManager(client.cluster).take(topic, topic, 1, 30)) == 1  # as a worker that dies
    await alter_group_configs(client.cluster, topic, {"share.record.lock.duration.ms": 30_000})  # no other lock expires
    async with client.producer() as producer:
        for number in range(400):
            producer.send_nowait(topic, b"%d" % number)
    running, beside = set(), []

    async def handler(job):
        running.add(job)
        if job.value == b"suspect":
            await asyncio.sleep(0.2)
            beside.append((len(running), (await state(client, topic))[1]))
            queue.stop()
        else:
            await asyncio.sleep(3.5 if others_are_long and job.offset == 1 else 0.1)
        running.discard(job)

    async with client.queue(topic, group=topic) as queue:
        await queue.run(handler, concurrency=5)
    assert beside == [(1, 1)]


async def test_no_job_begins_after_sigterm_although_no_handler_awaits(client):
    await put(client, "never-awaits", *(b"%d" % number for number in range(50)))
    calls, before = [], signal.getsignal(signal.SIGTERM)

    async def handler(job):
        calls.append(job)
        if len(calls) == 3:
            signal.raise_signal(signal.SIGTERM)

    async with client.queue("never-awaits", group="never-awaits") as queue:
        await queue.run(handler, stop_on_sigterm=True)
    assert (len(calls), await state(client, "never-awaits")) == (3, (47, 0))
    assert signal.getsignal(signal.SIGTERM) is before


async def test_a_stop_reports_acknowledgements_that_the_cluster_has_not_confirmed(caplog):
    with cluster() as lone:
        async with ottla.connect(lone) as own:
            await put(own, "outage", b"1")

            async def handler(job):
                lone.kill(1)
                queue.stop()

            async with own.queue("outage", group="outage") as queue:
                await queue.run(handler, grace_s=0.2)
    assert (queue.outcomes.done, queue.outcomes.unconfirmed) == (1, 1)
    assert "may run again" in caplog.text


@pytest.mark.parametrize("then", ["returns", "raises"])
async def test_a_job_is_given_back_although_its_handler_catches_the_cancellation(client, then):
    topic = f"caught-{then}"
    await put(client, topic, b"1", **attempts(1))

    async def handler(job):
        queue.stop(grace_s=0)
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError as error:
            if then == "raises":
                raise RuntimeError("request failed") from error

    async with client.queue(topic, group=topic) as queue:
        await queue.run(handler)
    assert (queue.outcomes.done, queue.outcomes.failed, queue.outcomes.interrupted) == (0, 0, 1)
    async with client.queue(topic, group=topic) as queue:
        assert (await queue.take()).attempt == 1


async def test_a_timeout_shows_where_the_handler_has_waited(client, caplog):
    async def handler(job):
        queue.stop()
        await asyncio.Event().wait()

    async with client.producer() as producer:
        await producer.send("waits", b"")
    async with client.queue("waits", group="waits") as queue:
        await queue.run(handler, timeout_s=0.01)
    assert "in handler" in caplog.text


async def test_a_job_fails_although_its_handler_catches_the_timeout(client):
    await put(client, "caught-timeout", b"1", **attempts(1))

    async def handler(job):
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()

    async with client.queue("caught-timeout", group="caught-timeout") as queue:
        await queue.run(handler, timeout_s=0.05, limit=1)
    assert (queue.outcomes.done, queue.outcomes.failed) == (0, 1)


async def test_a_plain_handler_retries_and_rejects_without_await(client):
    await put(client, "by-hand", b"1", **attempts(5))

    def handler(job):
        job.retry(delay_s=0) if job.attempt == 1 else job.reject("no")

    async with asyncio.timeout(60), client.queue("by-hand", group="by-hand") as queue:
        await queue.run(handler, limit=2)
    [dead] = await dead_letters(client, "by-hand", 1)
    assert dict(dead.headers)["__dlq.errors.message"] == b"no"


async def test_context_variables_do_not_reach_the_next_job(client):
    await put(client, "contexts", b"1", b"2", b"3")
    tenant, seen = contextvars.ContextVar("tenant"), []
    tenant.set("outer")

    async def handler(job):
        seen.append(tenant.get())
        tenant.set(job.value)

    async with client.queue("contexts", group="contexts") as queue:
        await queue.run(handler, concurrency=1, limit=3)
    assert seen == ["outer"] * 3
