"""A job whose loop or block was left is delivered again, and hooks run around each job."""

import asyncio
import threading
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress

import pytest

import ottla.client as ottla
from ottla.client import sync
from ottla.client.testing import cluster
from tests.client.both_apis import both_apis, connect_with

from .queues import SECONDS_MAX, put


@pytest.fixture(scope="module")
def servers():
    with cluster() as running:
        yield running


@pytest.fixture
async def client(servers):
    async with asyncio.timeout(SECONDS_MAX), ottla.connect(servers) as connected:
        yield connected


@pytest.fixture
async def topic(client, request):
    name = "".join(filter(str.isalnum, request.node.name))
    await put(client, name, b"first", partitions=1)
    return name


async def next_delivery(client, topic):
    """Return the value and attempt of the next job. It is a later one if the first was acknowledged."""
    async with client.producer() as producer:
        await producer.send(topic, b"later")
    async with client.queue(topic, group=topic) as queue, await queue.take() as job:
        return job.value, job.attempt


@pytest.mark.parametrize("in_block", [False, True])
@pytest.mark.parametrize("awaits", [False, True])
async def test_a_lifespan_gives_back_the_job_in_progress(client, topic, in_block, awaits):
    has_begun = asyncio.Event()

    async def work():
        async for job in queue:
            async with job if in_block else nullcontext():
                has_begun.set()
                await asyncio.Event().wait()

    async with client.queue(topic, group=topic) as queue:
        task = asyncio.create_task(work())
        await has_begun.wait()
        task.cancel()
        if awaits:
            await asyncio.wait([task])
    await asyncio.wait([task])
    assert await next_delivery(client, topic) == (b"first", 1)


@pytest.mark.slow
async def test_the_job_of_a_loop_that_was_left_is_retried_instead_of_renewed(client):
    await put(client, "left", b"first", **{"share.record.lock.duration.ms": 1_000})

    async def work():
        async for _ in queue:
            raise LookupError

    async with client.queue("left", group="left") as queue:
        await asyncio.gather(work(), return_exceptions=True)
        assert (await queue.take()).attempt == 2


@both_apis
async def test_a_new_loop_retries_the_job_whose_exception_was_caught(servers, api, topic):
    attempts = []
    async with connect_with(api, servers) as own, own.queue(topic, group=topic) as queue:
        while len(attempts) < 3:
            with suppress(LookupError):
                async for job in queue:
                    attempts.append(job.attempt)
                    raise LookupError
    assert attempts == [1, 2, 3]


@pytest.mark.parametrize("form", ["loop", "take"])
async def test_a_timeout_around_a_job_costs_it_an_attempt(client, topic, form):
    async with client.queue(topic, group=topic) as queue:
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as timeout:
                if form == "take":
                    async with await queue.take():
                        timeout.reschedule(0)
                        await asyncio.Event().wait()
                async for _ in queue:
                    timeout.reschedule(0)
                    await asyncio.Event().wait()
        assert (await anext(queue)).attempt == 2


async def test_one_loop_does_not_acknowledge_the_job_of_another(client, topic):
    has_begun = asyncio.Event()

    async def work():
        async for _ in queue:
            has_begun.set()
            await asyncio.Event().wait()

    async with client.queue(topic, group=topic) as queue, client.producer() as producer:
        task = asyncio.create_task(work())
        await has_begun.wait()
        await producer.send(topic, b"second")
        assert (await anext(queue)).value == b"second"
    task.cancel()
    await asyncio.wait([task])
    assert await next_delivery(client, topic) == (b"first", 1)


@pytest.mark.parametrize("end", ["fails", "is cancelled"])
async def test_a_block_in_another_task_owns_its_job(client, topic, end):
    has_begun, tasks = asyncio.Event(), []

    async def handle(job):
        async with job:
            has_begun.set()
            if end == "fails":
                queue.stop()
                raise LookupError
            await asyncio.Event().wait()

    async def dispatch():
        async for job in queue:
            tasks.append(asyncio.create_task(handle(job)))

    async with client.queue(topic, group=topic) as queue:
        tasks.append(asyncio.create_task(dispatch()))
        await has_begun.wait()
        for task in tasks if end == "is cancelled" else ():
            task.cancel()
        await asyncio.wait(tasks)
    assert await next_delivery(client, topic) == (b"first", 2 if end == "fails" else 1)


async def test_blocks_in_other_tasks_own_jobs_that_were_read_ahead(client):
    await put(client, "burst", partitions=1)
    async with client.producer() as producer:
        await producer.send_columns("burst", [b"job"] * 200)
    tasks, have_begun = [], asyncio.Barrier(201)

    async def handle(job):
        async with job:
            await have_begun.wait()
            await asyncio.Event().wait()

    async def dispatch():
        async for job in queue:
            tasks.append(asyncio.create_task(handle(job)))

    async with client.queue("burst", group="burst") as queue:
        tasks.append(asyncio.create_task(dispatch()))
        await have_begun.wait()
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    found = await client.admin.describe_queue("burst", "burst")
    assert found.waiting + found.held + found.delayed == 200


async def test_a_block_that_begins_too_late_is_logged(client, topic, caplog):
    async with client.queue(topic, group=topic) as queue, client.producer() as producer:
        first = await anext(queue)
        following = asyncio.ensure_future(anext(queue))
        await producer.send(topic, b"second")
        await following
        async with first:
            assert "use take() or run()" in caplog.text


@pytest.mark.parametrize("acknowledges", [False, True])
async def test_break_finishes_nothing_but_the_job_can_still_be_settled(client, topic, acknowledges):
    async with client.queue(topic, group=topic) as queue:
        job = await anext(aiter(queue))
        if acknowledges:
            await job.ack()
    assert await next_delivery(client, topic) == (b"later" if acknowledges else b"first", 1)


async def test_an_exception_that_leaves_the_queue_costs_the_job_an_attempt(client, topic):
    with suppress(LookupError):
        async with client.queue(topic, group=topic) as queue:
            async for _ in queue:
                raise LookupError
    assert await next_delivery(client, topic) == (b"first", 2)


async def test_an_async_hook_sees_each_attempt_and_its_exception(client, topic):
    events = []

    @asynccontextmanager
    async def around(job):
        try:
            yield
        except LookupError:
            events.append(f"{job.attempt} failed")
            raise
        events.append(f"{job.attempt} done")

    async def handle(job):
        if job.attempt == 1:
            raise LookupError

    async with client.queue(topic, group=topic) as queue:
        await queue.run(handle, around=around, limit=2, concurrency=1)
    assert events == ["1 failed", "2 done"]


async def test_a_hook_runs_in_the_thread_of_its_handler_and_can_fail_the_job(servers, topic):
    local, seen = threading.local(), []

    @contextmanager
    def around(job):
        local.connection = job.attempt
        yield
        if job.attempt == 1:
            raise ConnectionError("the commit failed")

    def serve():
        with sync.connect(servers) as blocking, blocking.queue(topic, group=topic) as queue:
            queue.run(lambda job: seen.append(local.connection), around=around, limit=2, concurrency=1)
            return queue.outcomes

    outcomes = await asyncio.to_thread(serve)
    assert (seen, outcomes.failed, outcomes.done) == ([1, 2], 1, 1)
