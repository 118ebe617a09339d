"""Every way to read fetches at most twice the bytes that it handles, plus its buffer, and sends few requests for them.

Each case reads a small part of a backlog, so that a buffer which is dropped and fetched again exceeds the bound.
"""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, suppress
from itertools import count
from random import Random
from time import monotonic

import pytest

from ottla.client import ConsumerRecord, connect, testing
from ottla.client.cluster.connection import Connection
from ottla.client.consume import runner
from ottla.client.consume.fetcher import Fetcher
from ottla.client.consume.options import ConsumerOptions, PartitionState
from ottla.client.consume.unfinished_records import Delivery, UnfinishedRecords
from ottla.client.group import classic_membership
from ottla.client.group_consumer import is_at_end
from ottla.client.tables.scan import WINDOW_MIN
from tests.client.both_apis import both_apis, connect_with
from tests.client.consumers import SECONDS_MAX, soon
from tests.helpers.polling import until

pytestmark = pytest.mark.slow

PARTITIONS, RECORDS, PER_BATCH, SIZE = 6, 200, 5, 1000
HANDLED = 60
BUFFER = 200_000
OPTIONS = {"prefetch_bytes": BUFFER, "partition_bytes": 20_000}
HANDLER_BYTES = 3 * OPTIONS["partition_bytes"]  # what a running handler adds to the buffer
KINDS = pytest.mark.parametrize("kind", ["alone", "group", "pattern"])
names = (f"g{number}" for number in count())


@pytest.fixture(scope="module")
def servers():
    async def fill():
        async with connect(running.servers) as client, client.producer(compression="none", linger_ms=1000) as producer:
            await client.admin.create_topic("t", partitions=PARTITIONS)
            for _ in range(RECORDS // PER_BATCH):
                for number in range(PARTITIONS * PER_BATCH):
                    producer.send_nowait("t", b"x" * SIZE, partition=number % PARTITIONS)
                await producer.flush()

    with testing.cluster(group_initial_rebalance_delay_ms=0) as running:
        asyncio.run(fill())
        yield running.servers


@pytest.fixture
async def client(servers, api):
    async with connect_with(api, servers) as connected:
        yield connected


class Traffic:
    """Counts the fetches of all connections, and the handled records, which must come once and in order."""

    def __init__(self):
        self.bytes = self.requests = 0
        self.positions = Counter()

    @property
    def handled(self):
        return self.positions.total()

    def note(self, record):
        assert record.offset == self.positions[record.partition]
        self.positions[record.partition] += 1

    def check(self, buffer=BUFFER + 2 * HANDLER_BYTES):
        assert self.handled * SIZE <= self.bytes <= 2 * self.handled * SIZE + buffer
        assert self.requests <= self.handled + PARTITIONS


@pytest.fixture
def traffic(monkeypatch):
    counted, request = Traffic(), Connection.request

    async def counting(connection, message, *arguments, **options):
        sent_s = monotonic()
        response = await request(connection, message, *arguments, **options)
        if type(message).__name__ in ("FetchRequest", "TakeJobsRequest"):
            # A long poll that expires is the cost of time, and not of records.
            counted.requests += bool(response.body) or monotonic() - sent_s < ConsumerOptions().max_wait_ms / 2000
            counted.bytes += len(response.body)
        return response

    monkeypatch.setattr(Connection, "request", counting)
    monkeypatch.setattr(runner, "DELIVERY_S", 0.001)
    monkeypatch.setattr(classic_membership, "HEARTBEAT_S_MAX", 0.05)
    return counted


def consumer_of(client, kind, **options):
    if kind == "pattern":
        return client.consumer(pattern="t", **OPTIONS | options)
    return client.consumer("t", group=next(names) if kind == "group" else None, **OPTIONS | options)


async def read(consumer, way, handle, is_done):
    """Pass records to ``handle`` until ``is_done()``."""

    async def handler(record):
        await handle(record)
        if is_done():
            consumer.stop()

    if way in ("run", "concurrent"):
        await consumer.run(handler, concurrency=1 if way == "run" else 2)
    elif way == "poll":
        while not is_done():
            await handle(await consumer.poll(SECONDS_MAX))
    else:
        async for item in consumer if way == "loop" else getattr(consumer, way)(7):
            for record in [item] if way == "loop" else item if way == "batches" else item.records():
                await handle(record)
            if is_done():
                break


@pytest.mark.quick_cases(kind=2)
@both_apis
@KINDS
@pytest.mark.parametrize("way", ["loop", "poll", "batches", "columns", "run", "concurrent"])
async def test_a_slow_handler_that_pauses(client, traffic, kind, way):
    async def handle(record):
        traffic.note(record)
        if pauses := traffic.handled % 3 == 0:
            consumer.pause()
        await asyncio.sleep(0.002)
        if pauses:
            consumer.resume()

    async with consumer_of(client, kind) as consumer:
        await read(consumer, way, handle, lambda: traffic.handled >= HANDLED)
    traffic.check()


@both_apis
@pytest.mark.parametrize("buffer", [BUFFER, 40_000])
async def test_all_partitions_take_turns(client, traffic, buffer):
    async def handle(record):
        traffic.note(record)
        await asyncio.sleep(0.005)

    async with consumer_of(client, "group", prefetch_bytes=buffer) as consumer:
        await read(
            consumer, "concurrent", handle, lambda: traffic.handled >= HANDLED and len(traffic.positions) == PARTITIONS
        )
    traffic.check(1.5 * buffer + 2 * HANDLER_BYTES)


@both_apis
@pytest.mark.parametrize("way", ["run", "concurrent"])
async def test_a_handler_that_fails(client, traffic, way):
    calls = count()

    async def handle(record):
        if next(calls) % 4 == 0:
            raise LookupError
        traffic.note(record)

    async with consumer_of(client, "group") as consumer:
        while traffic.handled < HANDLED:
            with suppress(LookupError):
                await read(consumer, way, handle, lambda: traffic.handled >= HANDLED)
    traffic.check()


@both_apis
@KINDS
async def test_a_seek_that_retries_the_current_record(client, traffic, kind):
    async with consumer_of(client, kind) as consumer:
        while traffic.handled < HANDLED:
            await consumer.seek(*(await consumer.poll(SECONDS_MAX))[:3])
            traffic.note(await consumer.poll(SECONDS_MAX))
    traffic.check()


async def test_aborted_transactions(client, traffic):
    async with consumer_of(client, "group") as consumer:
        for attempt in range(30):
            record = await consumer.poll(SECONDS_MAX)
            with suppress(LookupError):
                async with client.transaction("x", consumer=consumer):
                    if attempt % 3:
                        raise LookupError
                traffic.note(record)
    traffic.check()


async def test_an_abort_fetches_the_batches_that_were_freed(client):
    async with consumer_of(client, "group") as consumer:
        for _ in range(2):
            seen = Traffic()
            seen.note(await consumer.poll(SECONDS_MAX))
            with suppress(LookupError):
                async with client.transaction("x", consumer=consumer):
                    while len(seen.positions) < PARTITIONS:
                        seen.note(await consumer.poll(SECONDS_MAX))
                    raise LookupError


async def test_a_full_buffer_keeps_no_partition_from_its_turn(client):
    options = ConsumerOptions(prefetch_bytes=4 * SIZE)  # less than a batch
    topic_id, fetcher = (await client.cluster.topic("t")).topic_id, Fetcher(client.cluster, options)
    first, second, third = (PartitionState("t", topic_id, number, 0) for number in range(3))
    unfinished = UnfinishedRecords(fetcher, client.cluster.clock)
    unfinished.concurrency, first.paused = 2, True
    async with AsyncExitStack() as stack:
        stack.push_async_callback(fetcher.close)
        fetcher.add([first, second])
        await until(lambda: second.buffered_bytes)
        fetcher.add([third])
        with unfinished.collecting(delivery := Delivery([ConsumerRecord("t", 0, 0, 0, None, None, ())])):
            pass
        assert unfinished.yield_to_others(delivery)
        await until(lambda: third.buffered_bytes)


async def test_an_end_from_before_a_pause_is_not_trusted(client):
    """Streams and Connect would take the partition for idle, and let newer records of others overtake its own."""
    async with client.producer() as producer:
        await producer.send_columns("grows", [b"0", b"1"], partition=0)
        async with client.consumer("grows", group=next(names), partition_bytes=1, max_wait_ms=1) as consumer:
            await consumer.poll(SECONDS_MAX)
            consumer.pause()
            await until(lambda: not consumer._partition("grows", 0).fetching)
            await producer.send("grows", b"2", partition=0)
            consumer.resume()
            await consumer.poll(SECONDS_MAX)
            assert not is_at_end(consumer, "grows", 0)
            await consumer.poll(SECONDS_MAX)
            await until(lambda: is_at_end(consumer, "grows", 0))


async def test_paused_partitions_that_do_not_fit_into_the_buffer(client, traffic):
    buffer = 100_000
    async with consumer_of(client, "alone", prefetch_bytes=buffer, partition_bytes=buffer // 2) as consumer:
        for turn in range(3 * HANDLED):
            consumer.pause()
            consumer.resume(turn % PARTITIONS)
            traffic.note(await consumer.poll(SECONDS_MAX))
            assert consumer.metrics().buffered_bytes <= 2.1 * buffer
    traffic.check(2 * buffer)


async def test_paused_partitions_whose_single_batches_do_not_fit_into_the_buffer(client, traffic):
    async with consumer_of(client, "alone", prefetch_bytes=6_000, partition_bytes=1_000) as consumer:
        for turn in range(3 * HANDLED):
            consumer.pause()
            consumer.resume(turn % PARTITIONS)
            traffic.note(await consumer.poll(SECONDS_MAX))
    assert traffic.bytes <= 1.5 * traffic.handled * SIZE


@both_apis
async def test_random_pauses_and_seeks_lose_and_repeat_nothing(client, traffic, seed):
    random, positions = Random(seed), traffic.positions
    async with consumer_of(client, "alone", prefetch_bytes=random.choice([15_000, 60_000, BUFFER])) as consumer:
        for _ in range(200):
            number, step = random.randrange(PARTITIONS), random.randrange(6)
            if step == 0 or positions[number] == RECORDS:
                positions[number] = (positions[number] + random.randint(-3, 12)) % RECORDS
                await consumer.seek("t", number, positions[number])
            elif step < 3:
                consumer.pause(*random.sample(range(PARTITIONS), 3))
            else:
                consumer.resume(number)
                for record in await anext(consumer.batches(9, 0)) if step == 3 else [await consumer.poll(SECONDS_MAX)]:
                    traffic.note(record)
            assert consumer.position(number) in (None, positions[number])


@both_apis
async def test_reading_to_one_end_after_another(client, traffic):
    async with consumer_of(client, "alone") as consumer:
        traffic.note(await consumer.poll(SECONDS_MAX))
        for end in range(2, 13):
            async for record in consumer.read_to_end(dict.fromkeys(range(PARTITIONS), end)):
                traffic.note(record)
    assert traffic.handled == 12 * PARTITIONS
    traffic.check()


@pytest.mark.quick_cases(way=1)
@pytest.mark.parametrize("way", ["concurrent", "loop", "batches"])
@pytest.mark.parametrize("assignor", [None, "range", "cooperative-sticky"])
async def test_rebalances(client, traffic, assignor, way):
    """The visitors fetch nothing, so that the bound is that of the member that stays."""
    options = {"protocol": "classic", "assignors": (assignor,)} if assignor else {}

    async def handle(record):
        traffic.note(record)
        await asyncio.sleep(0.1)

    async def visit():
        visitor = client.consumer("t", group=consumer.group, on_assigned=lambda _: visitor.pause(), **options)
        async with visitor:
            await until(lambda: visitor.assignment)
        await until(lambda: len(consumer.assignment) == PARTITIONS)

    async def visits():
        await until(lambda: traffic.handled)
        for _ in range(2):
            await visit()

    whole = RECORDS * PARTITIONS * SIZE
    async with consumer_of(client, "group", prefetch_bytes=2 * whole, partition_bytes=whole, **options) as consumer:
        visiting = asyncio.create_task(visits())
        await read(consumer, way, handle, visiting.done)
        await visiting
    traffic.check(1.05 * whole)


@both_apis
@pytest.mark.parametrize("concurrency", [None, 1, 4])
async def test_a_queue(client, traffic, concurrency):
    async def handle(job):
        traffic.positions[None] += 1
        await asyncio.sleep(0.002)

    async with client.queue("t", group=next(names)) as queue:
        if concurrency:
            await soon(queue.run(handle, concurrency=concurrency, limit=HANDLED))
        else:
            await read(queue, "loop", handle, lambda: traffic.handled >= HANDLED)
    traffic.check()


@pytest.mark.parametrize("end", [PER_BATCH, RECORDS])
async def test_a_table(client, traffic, end):
    """It reads a sample for the types of its columns, and then all records."""
    table = await client.table("t", sample=80, until=dict.fromkeys(range(PARTITIONS), end))
    traffic.positions[None] = len(await table.to_arrow())
    traffic.check(PARTITIONS * (PER_BATCH * SIZE * 3 if end == RECORDS else 2 * WINDOW_MIN))
