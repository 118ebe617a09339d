"""Queues keep their promises in rare situations: hanging jobs, full windows, transactions, topics created again."""

import asyncio
import pickle
import time
from collections import Counter
from contextlib import suppress
from datetime import timedelta

import pytest

import ottla.client as ottla
from ottla.client.administration.configs import alter_group_configs
from ottla.client.testing import cluster
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.jobs import TakeJobsRequest

SECONDS_MAX = 60


@pytest.fixture(scope="module")
def server():
    with cluster(nodes=1) as running:
        yield running


@pytest.fixture
async def client(server):
    async with asyncio.timeout(SECONDS_MAX), ottla.connect(server) as connected:
        yield connected


async def put(client, topic, count, **configs):
    await client.admin.create_topic(topic, partitions=1)
    await alter_group_configs(client.cluster, topic, {"share.auto.offset.reset": "earliest", **configs})
    await send(client, topic, range(count))


async def send(client, topic, values):
    async with client.producer() as producer:
        await asyncio.gather(*[producer.send(topic, b"%d" % value) for value in values])


async def values(queue, count):
    found = []
    async with asyncio.timeout(SECONDS_MAX):
        async for job in queue:
            found.append(int(job.value))
            if len(found) == count:
                return found


@pytest.mark.slow
async def test_a_hanging_job_stops_no_other(client):
    await put(client, "hangs", 6000)  # three times as many as workers may have at a time
    async with client.queue("hangs", group="hangs") as stuck, client.queue("hangs", group="hangs") as busy:
        hanging = await stuck.take()
        done = await values(busy, 5900)
        assert int(hanging.value) not in done
        await hanging.ack()


@pytest.mark.slow
async def test_an_acknowledgement_frees_a_slot_for_a_worker_that_waits(server, client):
    await put(client, "room", 101, **{"share.partition.max.record.locks": 100})
    async with (
        ottla.connect(server) as other,
        client.queue("room", group="room") as full,
        other.queue("room", group="room") as waits,
    ):
        jobs = [await full.take() for _ in range(100)]
        waiting = asyncio.create_task(waits.take())
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.shield(waiting), 0.5)
        await jobs[50].ack()
        last = await asyncio.wait_for(waiting, 10)  # before a lock ends, which makes room as well
        assert int(last.value) == 100


async def test_a_poisoned_job_takes_no_other_to_the_dead_letters(client):
    await put(client, "poison", 50, **{"share.delivery.count.limit": 2, "share.retry.delay.ms": 0})
    done = Counter()
    over = asyncio.Event()

    async def handler(job):
        if job.value == b"7":
            if job.last_attempt:
                over.set()
            raise ValueError("poison")
        done[int(job.value)] += 1

    async with client.queue("poison", group="poison") as queue:
        running = asyncio.create_task(queue.run(handler, concurrency=1))
        await over.wait()
        while len(done) < 49:
            await asyncio.sleep(0.01)
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
    assert done == Counter(set(range(50)) - {7})
    async with client.consumer("dlq.poison") as dead_letters:
        assert [dead_letter.value async for dead_letter in ended(dead_letters, 1)] == [b"7"]


async def ended(consumer, count):
    async for record in consumer:
        yield record
        count -= 1
        if not count:
            return


@pytest.mark.slow
async def test_only_committed_records_are_jobs(client):
    await put(client, "isolated", 0)
    async with client.transaction("isolated") as transaction:
        await transaction.send("isolated", b"1")
    with suppress(KeyError):
        async with client.transaction("isolated") as transaction:
            await transaction.send("isolated", b"2")
            raise KeyError("this transaction is aborted")
    async with client.queue("isolated", group="isolated") as queue:
        async with client.transaction("isolated") as transaction:
            await transaction.send("isolated", b"3")
            assert await values(queue, 1) == [1]
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(queue.take(), 0.5)
        assert await values(queue, 1) == [3]


async def test_a_group_begins_with_the_jobs_of_the_last_hour(client):
    await client.admin.create_topic("hour", partitions=1)
    now_ms = int(time.time() * 1000)
    async with client.producer() as producer:
        for minutes in (180, 90, 30, 0):
            await producer.send("hour", b"%d" % minutes, timestamp_ms=now_ms - 60_000 * minutes)
    async with client.queue("hour", group="by-span", start=timedelta(hours=1)) as queue:
        assert await values(queue, 2) == [30, 0]
    await client.admin.set_queue("by-text", start="by_duration:PT2H")
    async with client.queue("hour", group="by-text") as queue:
        assert await values(queue, 3) == [90, 30, 0]
    with pytest.raises(ottla.ConfigError, match="by_duration:1h"):
        await client.admin.set_queue("by-text", start="by_duration:1h")
    with pytest.raises(ottla.OttlaError, match="by_duration:PT1H"):
        await alter_group_configs(client.cluster, "by-text", {"share.auto.offset.reset": "by_duration:-PT1H"})


async def test_a_topic_made_again_has_new_jobs(client):
    await put(client, "again", 3)
    async with client.queue("again", group="again") as queue:
        old = await queue.take()
        await client.admin.delete_topic("again")
        with pytest.raises(ottla.TopicNotFound, match="deleted"):
            await old.ack()
        with pytest.raises(ottla.TopicNotFound, match="deleted"):
            await queue.take()
    await client.admin.create_topic("again", partitions=1)
    await send(client, "again", [10, 11])
    async with client.queue("again", group="again") as queue:
        assert await values(queue, 2) == [10, 11]


async def test_jobs_of_one_batch_go_to_many_workers(client):
    await put(client, "spread", 0)
    queues = [client.queue("spread", group="spread") for _ in range(20)]
    for queue in queues:
        await queue.__aenter__()
    taking = [asyncio.create_task(queue.take()) for queue in queues]
    await asyncio.sleep(0)
    await send(client, "spread", range(20))
    jobs = await asyncio.gather(*taking)
    assert sorted(int(job.value) for job in jobs) == list(range(20))
    for queue in queues:
        await queue.__aexit__(None, None, None)


async def test_a_worker_is_sent_only_the_jobs_that_it_takes(client):
    await client.admin.create_topic("bytes", partitions=1)
    async with client.producer(linger_ms=100) as producer:
        await asyncio.gather(*(producer.send("bytes", bytes(100)) for _ in range(500)))
    async with client.queue("bytes", group="bytes"):
        (state,) = client.cluster.known_topic("bytes").partitions
        connection = await client.cluster.connection(state.leader, "fetch")
        topic_id = client.cluster.known_topic("bytes").topic_id
        request = TakeJobsRequest("bytes", topic_id, (0,), 1, 1 << 20, 10_000)
        sizes = [len((await connection.request(request, timeout_s=20)).body) for _ in range(3)]
        assert all(100 < size < 200 for size in sizes)


async def test_a_worker_that_is_gone_gets_no_job(server, client):
    await put(client, "nobody", 0)
    async with ottla.connect(server) as gone:
        queue = gone.queue("nobody", group="nobody")
        await queue.__aenter__()
        waiting = asyncio.create_task(queue.take())
        await asyncio.sleep(0.2)  # its request waits at the leader then
        await gone.cluster.close()  # without a word, as when a process dies
        async with client.queue("nobody", group="nobody") as alive:
            await send(client, "nobody", [1])
            job = await asyncio.wait_for(alive.take(), 10)  # before a lock would end
            assert job.attempt == 1
        waiting.cancel()


async def test_a_group_that_begins_with_the_latest_record_gets_all_later_ones(client):
    await client.admin.create_topic("latest", partitions=1)
    await send(client, "latest", [1])
    async with client.queue("latest", group="latest", start="latest") as queue:
        await send(client, "latest", [2, 3])
        assert await values(queue, 2) == [2, 3]


@pytest.mark.slow
async def test_a_busy_worker_gives_back_what_it_has_read_ahead(client):
    await put(client, "ahead", 5000)
    stuck, done = asyncio.Event(), set()

    async def hangs_in_the_middle(job):
        done.add(int(job.value))
        if len(done) == 1000:
            stuck.set()
            await asyncio.Event().wait()

    async with client.queue("ahead", group="ahead") as busy, client.queue("ahead", group="ahead") as idle:
        running = asyncio.create_task(busy.run(hangs_in_the_middle, concurrency=1))
        await stuck.wait()
        assert set(await values(idle, 4000)) == set(range(5000)) - done
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def test_a_queue_whose_coordinator_is_unavailable_says_so(client, monkeypatch):
    async def refuse(*_, **__):
        raise ottla.RequestFailed(ErrorCode.COORDINATOR_NOT_AVAILABLE, "its partition has no leader")

    await client.admin.create_topic("unopened", partitions=1)
    monkeypatch.setattr("ottla.client.queue.queue.OPEN_TIMEOUT_S", 0)
    monkeypatch.setattr("ottla.client.queue.queue.GroupCoordinatorClient.ask", refuse)
    with pytest.raises(ottla.OttlaError, match=r"group workers.*its partition has no leader") as caught:
        async with client.queue("unopened", group="workers"):
            pass
    for error in (caught.value, pickle.loads(pickle.dumps(caught.value))):
        assert isinstance(error, TimeoutError), "programs for 0.3.0 catch that"
        assert (error.code, error.retriable, str(error)) == ("OTTLA-REQUEST-TIMED-OUT", True, str(caught.value))
