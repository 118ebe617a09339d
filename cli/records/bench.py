"""`ottla bench produce`: measures how fast records are written, and the latency of their acknowledgements."""

import asyncio
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from ottla.client.errors import BufferFull

from ..output import Output, counted, show_document
from ..progress import Bar, progress
from ..sdk import with_client

if TYPE_CHECKING:
    from ottla.client.client import Client
    from ottla.client.producer import Producer, RecordFuture
    from ottla.log.environment.clock import Clock

SAMPLES_MAX = 100_000
"""Latencies that are kept at most. In a longer run only every n-th record is measured."""
SLICE = 100
"""Records sent before the clock is read and the event loop gets a turn."""
PERCENTILES = (50.0, 95.0, 99.0, 99.9)


class BenchOptions(NamedTuple):
    """The options of `ottla bench produce`.

    ``size`` is that of a record's value in bytes. ``rate`` is in records per second, or None for no limit.
    ``in_flight`` is the number of unanswered requests per broker.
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
    result = with_client(servers, lambda client: measure_produce(client, options))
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
    """Send the records, without keys, and return the measured figures. Raises the error of the first refused record."""
    clock = client.cluster.clock
    await client.cluster.topic(options.topic, auto_create=True)
    async with client.producer(
        acks=options.acks,
        batch_size=options.batch_size,
        compression=options.compression,
        max_in_flight=options.in_flight,
    ) as producer:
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
    """Return the index of the smallest of ``count`` sorted values that ``percent`` of them do not exceed."""
    rank = -(-count * percent // 100)
    return min(count - 1, max(0, int(rank) - 1))


def _retrieve(future: "RecordFuture") -> None:
    if not future.cancelled():
        future.exception()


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
        self._settle()
        await asyncio.sleep(0)  # lets the last callbacks run

    def ignore_rest(self) -> None:
        """Retrieve the errors of the remaining records, which asyncio would log. Only the first error is reported."""
        for future in self._waiting:
            if future.done():
                _retrieve(future)
            else:
                future.add_done_callback(_retrieve)

    async def _send(self) -> "RecordFuture":
        while True:
            try:
                return self._producer.send_nowait(self._options.topic, self._value)
            except BufferFull:
                await asyncio.wait([self._waiting[0]])
                self._settle()

    async def _pace(self, number: int, begun_s: float) -> None:
        self._settle()
        rate = self._options.rate
        ahead_s = 0.0 if rate is None else begun_s + number / rate - self._clock.monotonic()
        await asyncio.sleep(max(0.0, ahead_s))

    def _settle(self) -> None:
        while self._waiting and self._waiting[0].done():
            self._waiting.popleft().result()

    def _measure(self, sent_s: float, future: "RecordFuture") -> None:
        self.latencies_s.append(self._clock.monotonic() - sent_s)
