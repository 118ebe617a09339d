"""A record is committed only if its handler has returned, its loop has asked for more, or the program has committed."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, contextmanager, suppress

import pytest

from ottla.client import ConfigError, UndecodableRecord, connect, sync
from tests.client.both_apis import both_apis, connect_with
from tests.client.consumers import SECONDS_MAX, fill, in_group, soon, take_away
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
        await consumer.commit()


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
async def test_an_exception_that_is_caught_around_a_loop_finishes_nothing(filled, read):
    cluster, client = filled
    async with in_group(client) as consumer:
        with pytest.raises(LookupError):
            await read(consumer, Handler(LookupError()))
    assert committed(cluster) == STUCK_AT


@pytest.mark.parametrize("read", WAYS)
@pytest.mark.parametrize("again", [by_loop, by_batches, by_run])
async def test_a_new_loop_begins_with_the_record_that_has_failed(filled, read, again):
    seen = []

    async def note(record):
        seen.append(record.offset)
        raise LookupError

    async with in_group(filled[1]) as consumer:
        await asyncio.gather(read(consumer, Handler(LookupError())), return_exceptions=True)
        with pytest.raises(LookupError):
            await again(consumer, note)
    assert seen == [STUCK_AT]


async def test_a_program_that_begins_a_loop_for_each_record_is_told_why_it_gets_nowhere(filled, caplog):
    async with in_group(filled[1]) as consumer:
        assert [(await anext(aiter(consumer))).offset for _ in range(5)] == [0] * 5
    assert caplog.text.count("returns t-0 at offset 0 again") == 1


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
@pytest.mark.parametrize("commits", [False, True])
async def test_break_finishes_nothing_but_a_commit_does(filled, in_task, commits):
    cluster, client = filled

    async def work():
        async for record in consumer:
            if record.offset == STUCK_AT:
                break

    async with in_group(client) as consumer:
        await (asyncio.create_task(work()) if in_task else work())
        if commits:
            await consumer.commit()
    assert committed(cluster) == STUCK_AT + commits


async def test_the_end_of_the_block_does_not_undo_a_commit_with_offsets(filled):
    cluster, client = filled
    async with in_group(client) as consumer:
        record = await anext(consumer)
        await consumer.commit({record[:2]: record.offset + 1})
    assert committed(cluster) == 1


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
    assert committed(fake) == 0


@both_apis
async def test_the_records_of_poll_are_committed_only_explicitly(api, caplog):
    async with FakeCluster() as cluster, connect_with(api, cluster.servers) as client:
        fill(cluster.create("t"), 0, 10)
        async with in_group(client) as consumer:
            for _ in range(STUCK_AT):
                await consumer.poll(SECONDS_MAX)
            await consumer.commit()
            while (await consumer.poll(SECONDS_MAX)).offset < 9:  # as if each record's error were caught
                pass
            assert await consumer.poll(0.05) is None
        assert (committed(cluster), caplog.text) == (STUCK_AT, "")
        async with in_group(client) as consumer:
            assert [(await consumer.poll(SECONDS_MAX)).offset for _ in range(2)] == [STUCK_AT, STUCK_AT + 1]
            assert (await anext(aiter(consumer))).offset == STUCK_AT, "a loop does not pass them either"
        async with in_group(client) as consumer:
            await consumer.poll(SECONDS_MAX)
        assert committed(cluster) == STUCK_AT
        assert "has not committed the records of poll()" in caplog.text


async def test_a_rebalance_neither_waits_for_the_records_of_poll_nor_commits_them(filled):
    cluster, client = filled
    async with in_group(client) as consumer:
        while await consumer.poll(0.05) or consumer.metrics().records_read < 10:
            pass
        take_away(cluster)
        await until(lambda: not consumer.assignment)
    assert committed(cluster) == 0


def test_the_blocking_commit_nowait_leaves_out_the_next_record(fake):
    fill(fake.create("t"), 0, 10)
    with sync.connect(fake.servers) as client, client.consumer("t", group="g") as consumer:
        consumer.poll(SECONDS_MAX)
        for offset in range(9):
            committing = consumer.commit_nowait()
            assert consumer.poll(SECONDS_MAX).offset == offset + 1
            committing.result()
            assert committed(fake) == offset + 1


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


@pytest.mark.parametrize("error", [KeyboardInterrupt, LookupError])
@pytest.mark.parametrize("read", ["records", "batches"])
def test_an_exception_that_is_caught_around_a_blocking_loop_finishes_nothing(fake, member, error, read):
    with member:
        for _ in range(2):
            with suppress(error):
                for item in member if read == "records" else member.batches(1):
                    raise_at_stuck(error)(item if read == "records" else item[0])
                    assert (item if read == "records" else item[0]).offset < STUCK_AT
    assert committed(fake) == STUCK_AT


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
