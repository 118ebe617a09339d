"""`ottla bench`: measures throughput and latency of producing, of consuming, and end to end."""

import asyncio
import struct
from collections import deque
from collections.abc import AsyncIterator
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from ottla.client.administration.group_admin import group_if_any
from ottla.client.cluster.grants import to_consume, to_produce
from ottla.client.errors import BufferFull, OttlaError
from ottla.common.messages import counted, eprint
from ottla.common.progress import Bar, progress
from ottla.common.tasks import cancel_and_wait, retrieve_exception

from ..output import Output, show_document
from ..sdk import with_client

if TYPE_CHECKING:
    from ottla.client.client import Client
    from ottla.client.consumer import Consumer, ConsumerRecord
    from ottla.client.producer import Producer, RecordFuture
    from ottla.common.clock import Clock


SAMPLES_MAX = 100_000
"""Latencies that are kept at most. In a longer run only every n-th record is measured."""
SLICE = 100
"""Records sent before the rate limit is checked and the event loop gets a turn."""
PERCENTILES = (50.0, 95.0, 99.0, 99.9)


class BenchOptions(NamedTuple):
    """The options of `ottla bench produce`.

    ``size`` is that of a record's value in bytes. ``rate`` is in records per second, or None for no limit.
    ``in_flight`` is the number of in-flight requests per broker.
    """

    topic: str
    size: int
    records: int
    acks: str
    batch_size: int
    compression: str
    in_flight: int
    rate: float | None


def bench_produce(servers: str, options: BenchOptions, output: Output) -> None:
    """Run the benchmark and print its result."""
    result = with_client(
        servers, lambda client: measure_produce(client, options), needs=to_produce(options.topic), follows=True
    )
    if output is not Output.table:
        show_document(result, output)
        return
    latency = result["latency_ms"]
    print(
        f"{counted(result['records'], 'record')} of {options.size} B in {result['seconds']:.2f} s: "
        f"{result['records_per_s']:,.0f} records/s, {result['mb_per_s']:.1f} MB/s"
    )
    print("latency ms  " + "  ".join(f"{name} {value:.2f}" for name, value in latency.items()))


async def measure_produce(client: "Client", options: BenchOptions) -> dict[str, Any]:
    """Send the records, without keys, and return the measurements. Raises the error of the first refused record."""
    clock = client.cluster.clock
    await client.cluster.topic(options.topic, auto_create=True)
    async with client.producer(
        acks=options.acks,
        batch_size=options.batch_size,
        compression=options.compression,
        max_in_flight=options.in_flight,
    ) as producer:
        _report_failures_here(producer)
        with progress("sending", options.records) as bar:
            run = _Run(producer, options, clock, bar)
            started_s = clock.monotonic()
            try:
                await run.send_all()
            finally:
                run.ignore_rest()
            seconds = max(clock.monotonic() - started_s, 1e-9)
    return {
        "topic": options.topic,
        "records": options.records,
        "record_bytes": options.size,
        "acks": options.acks,
        "compression": options.compression,
        "batch_size": options.batch_size,
        "in_flight": options.in_flight,
        "seconds": round(seconds, 6),
        "records_per_s": round(options.records / seconds, 1),
        "mb_per_s": round(options.records * options.size / 1e6 / seconds, 3),
        "latency_ms": summarize_latencies(run.latencies_s),
    }


def summarize_latencies(latencies_s: list[float]) -> dict[str, float]:
    """Return percentiles by nearest rank, and the maximum, in milliseconds. Without samples the result is empty."""
    ordered = sorted(latencies_s)
    if not ordered:
        return {}
    ranks = {f"p{percent:g}": ordered[nearest_rank(len(ordered), percent)] for percent in PERCENTILES}
    return {name: round(seconds * 1000, 3) for name, seconds in {**ranks, "max": ordered[-1]}.items()}


def nearest_rank(count: int, percent: float) -> int:
    """Return the index of a percentile among ``count`` sorted values, by the nearest-rank method."""
    rank = -(-count * percent // 100)
    return min(count - 1, max(0, int(rank) - 1))


class _Run:
    def __init__(self, producer: "Producer", options: BenchOptions, clock: "Clock", bar: Bar) -> None:
        self._bar = bar
        self._producer = producer
        self._options = options
        self._clock = clock
        self._value = bytes(33 + (7 * i) % 90 for i in range(options.size))
        self._every = -(-options.records // SAMPLES_MAX)
        self._waiting: deque[RecordFuture] = deque()
        self.latencies_s: list[float] = []

    async def send_all(self) -> None:
        begun_s = self._clock.monotonic()
        for number in range(self._options.records):
            if number % SLICE == 0:
                self._bar.advance(SLICE)
                await self._pace(number, begun_s)
            future = await self._send()
            self._waiting.append(future)
            if number % self._every == 0:
                future.add_done_callback(partial(self._measure, self._clock.monotonic()))
        await self._producer.flush()
        self._collect_acknowledged()
        await asyncio.sleep(0)  # lets the last callbacks run

    def ignore_rest(self) -> None:
        """Retrieve the exceptions of the remaining futures, so that asyncio does not log them as unhandled."""
        for future in self._waiting:
            if future.done():
                retrieve_exception(future)
            else:
                future.add_done_callback(retrieve_exception)

    async def _send(self) -> "RecordFuture":
        while True:
            try:
                return self._producer.send_nowait(self._options.topic, self._value)
            except BufferFull:
                await asyncio.wait([self._waiting[0]])
                self._collect_acknowledged()

    async def _pace(self, number: int, begun_s: float) -> None:
        self._collect_acknowledged()
        rate = self._options.rate
        ahead_s = 0.0 if rate is None else begun_s + number / rate - self._clock.monotonic()
        await asyncio.sleep(max(0.0, ahead_s))

    def _collect_acknowledged(self) -> None:
        while self._waiting and self._waiting[0].done():
            self._waiting.popleft().result()

    def _measure(self, sent_s: float, future: "RecordFuture") -> None:
        self.latencies_s.append(self._clock.monotonic() - sent_s)


# --- Consume and end-to-end -------------------------------------------------------------------------------------------
# `ottla bench consume` and `ottla bench end-to-end`.
#
# They measure how fast records are read, and the time from sending a record to receiving it.


BATCH_RECORDS = 5_000
IDLE_S = 10.0
"""A benchmark ends if it receives no record for this time."""
NUMBER = struct.Struct(">Q")
"""The first bytes of a value: the record's number. Numbers begin at random, to differ from those of other senders."""


class EndToEndOptions(NamedTuple):
    """The options of `ottla bench end-to-end`: ``size`` in bytes per value (8 or more), ``rate`` in records/s."""

    topic: str
    size: int
    records: int
    rate: float
    acks: str


def bench_consume(servers: str, topic: str, records: int | None, group: str | None, output: Output) -> None:
    """Read a topic, decode every record, and print the measured speed."""
    needs = to_consume([topic], group)
    result = with_client(
        servers, lambda client: measure_consume(client, topic, records, group), needs=needs, follows=True
    )
    if output is not Output.table:
        show_document(result, output)
        return
    print(
        f"{counted(result['records'], 'record')}, {result['bytes']:,} B in {result['seconds']:.2f} s: "
        f"{result['records_per_s']:,.0f} records/s, {result['mb_per_s']:.1f} MB/s"
    )


async def measure_consume(client: "Client", topic: str, records: int | None, group: str | None) -> dict[str, Any]:
    """Read a topic and return the measurements. Raises OttlaError.

    It reads to the topic's current end, or about ``records`` records if given. A group begins at its committed offsets.
    """
    from ottla.client.group_consumer import GroupConsumer

    clock = client.cluster.clock
    begins, ends = await _bounds(client, topic, group)
    left = sum(max(0, end - begins[number]) for number, end in ends.items())
    wanted = left if records is None else min(left, records)
    alone = client.consumer(topic) if group is None else None
    member = alone if group is None else client.consumer(topic, group=group)
    assert member is not None
    started_s = ended_s = clock.monotonic()
    count = size = 0
    async with member as consumer:
        batches = consumer.batches(BATCH_RECORDS, 0.0)
        with progress("reading", wanted) as bar:
            while count < wanted and not (alone is not None and _at(ends, alone)):
                batch = await next_within(batches, IDLE_S)
                if batch is None:
                    _ended_early(topic, count, wanted)
                    break
                count += len(batch)
                size += sum(len(record.value or b"") + len(record.key or b"") for record in batch)
                ended_s = clock.monotonic()
                bar.advance(len(batch))
        if isinstance(consumer, GroupConsumer):
            await consumer.commit()
    seconds = max(ended_s - started_s, 1e-9)
    return {
        "topic": topic,
        "group": group,
        "records": count,
        "bytes": size,
        "seconds": round(seconds, 6),
        "records_per_s": round(count / seconds, 1),
        "mb_per_s": round(size / 1e6 / seconds, 3),
    }


async def _bounds(client: "Client", topic: str, group: str | None) -> tuple[dict[int, int], dict[int, int]]:
    """Return the offsets at which reading begins and ends. Raises OttlaError if the group has read everything."""
    async with client.consumer(topic) as looking:
        begins, ends = await looking.beginning_offsets(), await looking.end_offsets()
    if group is None or begins == ends:
        return begins, ends
    if (described := await group_if_any(client.admin, group)) is None:
        return begins, ends
    for known in described.partitions:
        if known.topic == topic and known.committed is not None:
            begins[known.partition] = known.committed
    if all(begins[number] >= end for number, end in ends.items()):
        hint = f"Let it read everything again: ottla group seek {group} -t {topic} --to start"
        raise OttlaError(f"group {group} has read all of {topic}.", code="OTTLA-NOTHING-LEFT", hint=hint)
    return begins, ends


def _at(ends: dict[int, int], consumer: "Consumer") -> bool:
    """Return whether the consumer has reached ``ends``. Counting records would fail, since compaction removes some."""
    return all((consumer.position(number) or 0) >= end for number, end in ends.items())


def _ended_early(topic: str, count: int, wanted: int) -> None:
    reason = (
        f"No more records of {topic} arrived for {IDLE_S:g} s. "
        "Other members of the group read them, or compaction has removed them."
    )
    if not count:
        raise OttlaError(reason, code="OTTLA-NOTHING-CAME")
    eprint(f"{reason} Read {count:,} of {wanted:,}.")


async def next_within[T](iterator: AsyncIterator[T], seconds: float) -> T | None:
    """Return the next item, or None if it takes longer than ``seconds``.

    This does not use ``asyncio.wait_for``, which loses a cancellation (Ctrl-C) that comes together with the result.
    """
    try:
        async with asyncio.timeout(seconds):
            return await anext(iterator)
    except TimeoutError:
        return None


def bench_end_to_end(servers: str, options: EndToEndOptions, output: Output) -> None:
    """Send and receive records in this process, so that one clock times both, and print their latency."""
    needs = [*to_produce(options.topic), *to_consume([options.topic])]
    result = with_client(servers, lambda client: measure_end_to_end(client, options), needs=needs, follows=True)
    if output is not Output.table:
        show_document(result, output)
        return
    print(f"{counted(result['records'], 'record')} of {options.size} B, {result['records_per_s']:,.0f} records/s")
    print("latency ms  " + "  ".join(f"{name} {value:.2f}" for name, value in result["latency_ms"].items()))


async def measure_end_to_end(client: "Client", options: EndToEndOptions) -> dict[str, Any]:
    """Measure the time from ``send`` to the consumer's loop, and return the metrics. Raises OttlaError."""
    clock = client.cluster.clock
    await client.cluster.topic(options.topic, auto_create=True)
    async with client.consumer(options.topic, start="latest") as consumer:
        for number, end in (await consumer.end_offsets()).items():
            await consumer.seek(options.topic, number, end)
        begun_s = clock.monotonic()
        sender = _Sender(client, clock, options)
        sending = asyncio.ensure_future(sender.run())
        receiving = asyncio.ensure_future(receive(consumer, sender.in_transit, clock, options))
        try:
            await asyncio.wait((sending, receiving), return_when=asyncio.FIRST_EXCEPTION)
            if sending.done():
                sending.result()
            latencies_s = await receiving
        finally:
            await cancel_and_wait(sending, receiving)
        seconds = max(clock.monotonic() - begun_s, 1e-9)
    return {
        "topic": options.topic,
        "records": len(latencies_s),
        "record_bytes": options.size,
        "acks": options.acks,
        "rate": options.rate,
        "seconds": round(seconds, 6),
        "records_per_s": round(len(latencies_s) / seconds, 1),
        "latency_ms": summarize_latencies(latencies_s),
    }


class _Sender:
    """The producer of the end-to-end benchmark. ``in_transit`` has the send time of each record not yet received."""

    def __init__(self, client: "Client", clock: "Clock", options: EndToEndOptions) -> None:
        self._client = client
        self._clock = clock
        self._options = options
        self._first = client.cluster.rng.randbelow(1 << 63)
        self._failure: BaseException | None = None
        self.in_transit: dict[bytes, float] = {}

    async def run(self) -> None:
        options, clock = self._options, self._clock
        async with self._client.producer(acks=options.acks, linger_ms=0) as producer:
            _report_failures_here(producer)
            begun_s = clock.monotonic()
            padding = bytes(max(0, options.size - NUMBER.size))
            for number in range(options.records):
                await asyncio.sleep(max(0.0, begun_s + number / options.rate - clock.monotonic()))
                self._check()
                name = NUMBER.pack(self._first + number)
                self.in_transit[name] = clock.monotonic()
                try:
                    producer.send_nowait(options.topic, name + padding).add_done_callback(self._note_failure)
                except BufferFull as full:
                    full.hint = "Choose a lower --rate."
                    raise
            await producer.flush()
            await asyncio.sleep(0)  # lets the last callbacks run
            self._check()

    def _note_failure(self, future: "RecordFuture") -> None:
        error = None if future.cancelled() else future.exception()  # asyncio logs errors that are not retrieved
        self._failure = self._failure or error

    def _check(self) -> None:
        if self._failure is not None:
            raise self._failure


async def receive(
    records: "AsyncIterator[ConsumerRecord]", in_transit: dict[bytes, float], clock: "Clock", options: EndToEndOptions
) -> list[float]:
    """Return each record's end-to-end latency in seconds. Records of other senders are ignored. Raises OttlaError."""
    latencies_s: list[float] = []
    idle_s = IDLE_S + 1 / options.rate
    latest_s = clock.monotonic() + idle_s
    with progress("sending and receiving", options.records) as bar:
        while len(latencies_s) < options.records:
            record = await next_within(records, latest_s - clock.monotonic())
            if record is None:
                expected = counted(options.records, "record")
                message = f"only {len(latencies_s):,} of {expected} arrived, and none for {idle_s:g} s"
                raise OttlaError(message, code="OTTLA-NOTHING-CAME")
            sent_s = in_transit.pop((record.value or b"")[: NUMBER.size], None)
            if sent_s is not None:
                now_s = clock.monotonic()
                latencies_s.append(now_s - sent_s)
                latest_s = now_s + idle_s
                bar.advance()
    return latencies_s


def _report_failures_here(producer: "Producer") -> None:
    from ottla.client.producer import report_failures_elsewhere  # the SDK is loaded only when a command needs it

    report_failures_elsewhere(producer)
