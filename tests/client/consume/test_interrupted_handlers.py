"""A record whose task or thread was cancelled, has failed or still works on it is not committed, and comes again."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, contextmanager, suppress

import pytest

from ottla.client import ConfigError, UndecodableRecord, connect, sync
from tests.client.consumers import SECONDS_MAX, fill, in_group, soon
from tests.client.fake_broker import FakeCluster
from tests.helpers.polling import until

STUCK_AT = 3


@pytest.fixture
async def filled():
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        fill(cluster.create("t"), 0, 10)
        yield cluster, client


def committed(cluster):
    return cluster.groups.offsets.get(("t", 0), 0)


async def by_loop(consumer, handle):
    async for record in consumer:
        await handle(record)


async def by_anext(consumer, handle):
    while True:
        await handle(await asyncio.wait_for(anext(consumer), SECONDS_MAX))


async def by_poll(consumer, handle):
    while True:
        await handle(await consumer.poll(SECONDS_MAX))


async def by_batches(consumer, handle):
    async for [record] in consumer.batches(1):
        await handle(record)


async def by_columns(consumer, handle):
    async for columns in consumer.columns(1):
        await handle(next(columns.records()))


async def by_column_batches(consumer, handle):
    async for [columns] in consumer.column_batches(1):
        await handle(next(columns.records()))


async def by_run(consumer, handle):
    await consumer.run(handle)


LOOPS = [by_loop, by_batches, by_columns, by_column_batches]
WAYS = [*LOOPS, by_anext, by_poll, by_run]


class Handler:
    """Handles records up to STUCK_AT, at which it waits, or raises ``error``."""

    def __init__(self, error=None):
        self.error = error
        self.is_stuck = asyncio.Event()

    async def __call__(self, record):
        if record.offset == STUCK_AT:
            self.is_stuck.set()
            if self.error is not None:
                raise self.error
            await asyncio.Event().wait()


async def stuck_task(work, handler):
    task = asyncio.create_task(work)
    await soon(handler.is_stuck.wait())
    return task


async def cancel(task):
    task.cancel()
    await asyncio.wait([task])


@pytest.mark.parametrize("read", WAYS)
@pytest.mark.parametrize("shutdown", ["awaits", "only cancels", "forgets the task"])
async def test_a_lifespan_does_not_commit_the_record_in_progress(filled, read, shutdown):
    cluster, client = filled
    handler = Handler()
    async with in_group(client) as consumer:
        task = await stuck_task(read(consumer, handler), handler)
        if shutdown == "awaits":
            await cancel(task)
        elif shutdown == "only cancels":
            task.cancel()
    await cancel(task)
    assert committed(cluster) == STUCK_AT


@pytest.mark.parametrize("read", WAYS)
async def test_a_task_that_catches_its_cancellation_has_not_finished(filled, read):
    cluster, client = filled
    handler = Handler()

    async def work():
        with suppress(asyncio.CancelledError):
            await read(consumer, handler)

    async with in_group(client) as consumer:
        await cancel(await stuck_task(work(), handler))
    assert committed(cluster) == STUCK_AT


@pytest.mark.parametrize("read", WAYS)
async def test_the_record_of_a_failed_task_is_logged_and_goes_to_the_next_task(filled, read, caplog):
    _, client = filled
    handler = Handler(LookupError("no such customer"))
    async with in_group(client) as consumer:
        task = await stuck_task(read(consumer, handler), handler)
        await asyncio.gather(task, return_exceptions=True)
        assert (await soon(anext(consumer))).offset == STUCK_AT
    assert "t-0" in caplog.text
    assert "no such customer" in caplog.text


@pytest.mark.parametrize("read", [*LOOPS, by_run])
async def test_a_timeout_around_the_loop_does_not_finish_its_record(filled, read):
    cluster, client = filled

    async def handle(record):
        if record.offset == STUCK_AT:
            timeout.reschedule(0)
            await asyncio.Event().wait()

    async with in_group(client) as consumer:
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as timeout:
                await read(consumer, handle)
    assert committed(cluster) == STUCK_AT


@pytest.mark.parametrize("read", WAYS)
@pytest.mark.parametrize("end", ["commit", "close"])
async def test_a_finally_clause_does_not_commit_a_cancelled_record(filled, read, end):
    cluster, client = filled
    handler, consumer = Handler(), in_group(client, auto_commit=end == "close")

    async def work():
        try:
            await read(consumer, handler)
        finally:
            await getattr(consumer, end)()

    await cancel(await stuck_task(work(), handler))
    assert committed(cluster) == STUCK_AT


async def test_a_close_in_a_finally_clause_does_not_commit_a_failed_record(filled):
    cluster, client = filled
    consumer = in_group(client)
    with suppress(LookupError):
        try:
            await by_loop(consumer, Handler(LookupError()))
        finally:
            await consumer.close()
    assert committed(cluster) == STUCK_AT


@pytest.mark.parametrize("in_task", [False, True])
async def test_break_finishes_the_record(filled, in_task):
    cluster, client = filled

    async def work():
        async for record in consumer:
            if record.offset == STUCK_AT:
                break

    async with in_group(client) as consumer:
        await (asyncio.create_task(work()) if in_task else work())
    assert committed(cluster) == STUCK_AT + 1


@pytest.mark.parametrize("read", [by_batches, by_anext, by_run])
async def test_a_handler_may_catch_the_errors_of_its_own_task_group(filled, read):
    """Before Python 3.13, such a task group leaves its task with a cancellation counted."""
    _, client = filled
    seen, is_done = [], asyncio.Event()

    async def fail():
        raise LookupError

    async def handle(record):
        seen.append(record.offset)
        with suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
        if len(seen) == 10:
            is_done.set()

    async with in_group(client) as consumer:
        task = asyncio.create_task(read(consumer, handle))
        await soon(is_done.wait())
        await cancel(task)
    assert seen == list(range(10))


async def test_a_rebalance_does_not_wait_for_a_cancelled_task(filled):
    _, client = filled
    handler = Handler()
    async with in_group(client) as consumer:
        await cancel(await stuck_task(by_loop(consumer, handler), handler))
        await until(lambda: consumer.position("t", 0) == STUCK_AT)


async def test_a_client_waits_for_a_consumer_that_a_cancelled_task_closes():
    async def work():
        async with in_group(client) as consumer:
            await by_poll(consumer, handler)

    async with FakeCluster() as cluster:
        fill(cluster.create("t"), 0, 10)
        async with connect(cluster.servers) as client:
            handler = Handler()
            task = await stuck_task(work(), handler)
            task.cancel()
        await asyncio.wait([task])
        assert (committed(cluster), bool(cluster.groups.members)) == (STUCK_AT, False)


# --- run --------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["coroutine", "plain", "lambda"])
async def test_run_ends_after_stop_and_commits_all_that_is_finished(filled, kind):
    cluster, client = filled
    events = []

    def plain(record):
        events.append(record.offset)
        if record.offset == 1:
            consumer.stop()

    async def coroutine(record):
        plain(record)

    @contextmanager
    def around(record):
        events.append("before")
        yield
        events.append("after")

    handler = {"coroutine": coroutine, "plain": plain, "lambda": lambda record: coroutine(record)}[kind]
    async with client.consumer("t", group="g", commit_interval_s=SECONDS_MAX) as consumer:
        await soon(consumer.run(handler, around=around))
        assert committed(cluster) == 2
    assert events == ["before", 0, "after", "before", 1, "after"]


@pytest.mark.parametrize("error", [LookupError(), asyncio.CancelledError()])
async def test_an_exception_that_is_caught_around_run_finishes_nothing(filled, error):
    cluster, client = filled
    async with in_group(client) as consumer:
        with pytest.raises(type(error)):
            await consumer.run(Handler(error))
    assert committed(cluster) == STUCK_AT


async def test_a_timeout_in_the_handler_of_run_finishes_nothing(filled):
    cluster, client = filled

    async def handle(record):
        async with asyncio.timeout(0):
            await Handler()(record)

    async with in_group(client) as consumer:
        with pytest.raises(TimeoutError):
            await consumer.run(handle)
    assert committed(cluster) == STUCK_AT


async def test_run_logs_an_error_of_reading(filled, caplog):
    async with in_group(filled[1], value=dict) as consumer:
        with pytest.raises(UndecodableRecord):
            await consumer.run(print)
    assert "The consumer of group g has stopped" in caplog.text
    assert "UndecodableRecord" in caplog.text


async def test_a_handler_of_run_cannot_hide_the_cancellation(filled):
    cluster, client = filled
    handler = Handler()

    async def careless(record):
        with suppress(BaseException):
            await handler(record)

    async with in_group(client) as consumer:
        await cancel(await stuck_task(consumer.run(careless), handler))
    assert committed(cluster) == STUCK_AT


async def test_hooks_that_would_not_run_are_refused(filled):
    def undecorated(record):
        yield

    @asynccontextmanager
    async def of_asyncio(record):
        yield

    async with in_group(filled[1]) as consumer:
        for hook in (undecorated, of_asyncio, "text"):
            with pytest.raises(ConfigError, match="around"):
                await consumer.run(print, around=hook)


# --- poll -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("group", [None, "g"])
async def test_poll_returns_each_record_and_then_none(filled, group):
    async with filled[1].consumer("t", group=group) as consumer:
        found = []
        while len(found) < 10:  # a timeout of 0 makes progress, too
            found += [record.offset] if (record := await consumer.poll(0)) else []
        assert found == list(range(10))
        assert await consumer.poll(0.01) is None
        with pytest.raises(ConfigError):
            await consumer.poll(-1)


@pytest.mark.parametrize("group", [None, "g"])
@pytest.mark.parametrize("value", [bytes, str])
def test_the_blocking_poll_returns_each_record_and_then_none(fake, group, value):
    fill(fake.create("t"), 0, 10)
    with sync.connect(fake.servers) as client, client.consumer("t", group=group, value=value) as consumer:
        assert [consumer.poll(SECONDS_MAX).offset for _ in range(10)] == list(range(10))
        assert [consumer.poll(0), consumer.poll("10ms")] == [None, None]
    assert committed(fake) == (10 if group else 0)


# --- the blocking SDK -------------------------------------------------------------------------------------------------


def raise_at_stuck(error):
    def handle(record):
        if record.offset == STUCK_AT:
            raise error

    return handle


@pytest.fixture
def member(fake):
    fill(fake.create("t"), 0, 10)
    with sync.connect(fake.servers) as client:
        yield client.consumer("t", group="g", value=str)


@pytest.mark.parametrize("error", [KeyboardInterrupt, LookupError])
def test_an_exception_that_is_caught_around_the_blocking_run_finishes_nothing(fake, member, error):
    with member:
        for _ in range(2):
            with pytest.raises(error):
                member.run(raise_at_stuck(error))
    assert committed(fake) == STUCK_AT


def test_the_blocking_run_refuses_coroutines(fake, member):
    async def handle(record):
        pass

    made = []
    with member:
        for handler in (handle, lambda record: made.append(handle(record)) or made[0]):
            with pytest.raises(ConfigError, match="coroutine"):
                member.run(handler)
    made[0].close()
    assert committed(fake) == 0


def test_the_blocking_close_does_not_commit_a_failed_record(fake, member):
    with suppress(LookupError), closing(member):
        for record in member:
            raise_at_stuck(LookupError)(record)
    assert committed(fake) == STUCK_AT


@pytest.mark.parametrize(("end", "offset"), [("fails", STUCK_AT), ("works on", STUCK_AT), ("breaks", STUCK_AT + 1)])
def test_the_record_of_another_thread(fake, member, end, offset, monkeypatch):
    reported, is_there, may_end = [], threading.Event(), threading.Event()
    monkeypatch.setattr(threading, "excepthook", reported.append)

    def work():
        for record in member:
            if record.offset == STUCK_AT:
                is_there.set()
                if end == "fails":
                    raise LookupError
                if end == "works on":
                    may_end.wait(SECONDS_MAX)
                break

    thread = threading.Thread(target=work)
    with member:
        thread.start()
        is_there.wait(SECONDS_MAX) if end == "works on" else thread.join()
    may_end.set()
    thread.join()
    assert committed(fake) == offset
    assert len(reported) == (end == "fails"), "the program's own hook still gets the exception"


def test_another_thread_continues_at_the_record_of_a_failed_one(member, monkeypatch):
    monkeypatch.setattr(threading, "excepthook", lambda _: None)
    with member:
        thread = threading.Thread(target=lambda: list(map(raise_at_stuck(LookupError), member)))
        thread.start()
        thread.join()
        assert member.poll(SECONDS_MAX).offset == STUCK_AT


def test_a_loop_that_fails_in_an_executor_has_not_finished(fake, member):
    with member, ThreadPoolExecutor() as executor:
        executor.submit(lambda: list(map(raise_at_stuck(LookupError), member)))
    assert committed(fake) == STUCK_AT
