"""The reading methods that all consumers share. consume/unfinished_records.py tracks the state of their records."""

import asyncio
import logging
import sys
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Self, TypeVar, cast

from ottla.common.durations import Duration, seconds_from_zero
from ottla.log.model import TopicPartition
from ottla.protocol.log_ends import with_plain_end
from ottla.protocol.offsets import AT_TIME, EARLIEST, LATEST

from .cluster.metadata import Cluster
from .consume.arguments import check_batches
from .consume.fetcher import Fetcher
from .consume.offsets import look_up
from .consume.options import ConsumerOptions, PartitionState, consumer_closed
from .consume.reader import Decode, Decoding, RecordReader
from .consume.runner import ConsumerRunner
from .consume.single_reader import ReaderGuard
from .consume.unfinished_records import Delivery, UnfinishedRecords
from .errors import ConfigError
from .metrics import ConsumerMetrics
from .records import ConsumerRecord, K, RecordColumns, V
from .runtime.handlers import Around, with_hook
from .runtime.holders import Holder, Loop, current_holder
from .runtime.signals import stopping_on_sigterm

log = logging.getLogger("ottla.client")

T = TypeVar("T")


class BaseConsumer[K = bytes, V = bytes](ABC):
    """Reads the partitions that a subclass adds to the fetcher."""

    def __init__(self, cluster: Cluster, options: ConsumerOptions, decoding: Decoding | None, name: str) -> None:
        options.check()
        self._cluster = cluster
        self._options = options
        self._name = name  # for the log
        self._started_s = cluster.clock.monotonic()
        self._fetcher = Fetcher(cluster, options)
        self._reader = RecordReader(self._fetcher, cluster.clock, decoding or Decoding())
        self._unfinished = UnfinishedRecords(self._fetcher, cluster.clock)
        self._fetcher.withdraw, self._fetcher.forget = self._unfinished.withdraw, self._unfinished.forget
        self._guard = ReaderGuard()
        self._watches_loops = False  # whether the records of an interrupted loop are read again
        self.is_stopped = False

    @abstractmethod
    async def start(self) -> None:
        """Start to fetch. Idempotent."""

    @abstractmethod
    async def close(self) -> None:
        """Stop fetching. Idempotent."""

    @property
    def closed(self) -> bool:
        """Whether ``close`` was called."""
        return self._fetcher.closed

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:
            await self.close()
            raise
        return self

    def _shut(self) -> None:
        self._guard.needs_check = True
        self._unfinished.withdraw(self._fetcher.partitions)
        self._fetcher.shut()
        self._reader.stop_learning()

    def decode_elsewhere(self) -> Decode | None:
        """Switch to delivering undecoded records, so that the blocking SDK can decode them in the caller's thread.

        Returns the function that decodes a record, or None if records need no decoding.
        """
        return self._reader.decode_elsewhere()

    def _position(self, partition: PartitionState) -> int | None:
        return self._unfinished.positions((partition,))[partition.key]

    # --- run ----------------------------------------------------------------------------------------------------------

    async def run(
        self,
        handler: Callable[[ConsumerRecord[K, V]], Awaitable[object] | object],
        *,
        concurrency: int = 1,
        stop_on_sigterm: bool | None = None,
        around: Around[ConsumerRecord[K, V]] | None = None,
    ) -> None:
        """Call ``handler`` with each record, until ``stop``, SIGTERM or a cancellation.

        Up to ``concurrency`` partitions are handled at once, and each partition's records in order. A handler
        that is no coroutine function runs in a thread. ``around`` wraps each call, as for ``Queue.run``.

        A record is finished when its handler returns, or calls a group consumer's ``commit()``. If the handler or a
        read fails, ``run`` logs the error, waits for the handlers of other partitions, and raises the error. An
        unfinished record is then the next to be read. The same holds after a cancellation, such as that of Ctrl-C,
        which cancels the handlers that are not in threads.

        SIGTERM calls ``stop``, and a second SIGTERM raises SystemExit. With the default ``stop_on_sigterm``, that
        applies in the main thread, unless the program, or its web server, has a handler of its own for the signal.

        Example:

            def handle(record):
                print(record.value)
                consumer.stop()  # otherwise it waits for more records

            async with client.consumer("orders", group="audit") as consumer:
                await consumer.run(handle)
        """
        hooked, runner = with_hook(handler, around), ConsumerRunner(self, concurrency)
        loop = asyncio.get_running_loop()
        with stopping_on_sigterm(stop_on_sigterm, self.stop, partial(loop.call_soon_threadsafe, sys.exit)):
            await runner.run(hooked)
        await self._after_run()

    def stop(self) -> None:
        """Let ``run`` return after the current records. Returns at once. Any thread or signal handler may call this."""
        self.is_stopped = True

    async def _after_run(self) -> None:
        """Called when ``run`` ends normally."""

    def _log_failure(self, record: ConsumerRecord[Any, Any] | None, error: BaseException) -> None:
        if isinstance(error, Exception) and not self.closed:  # ``run`` may be in a task that nobody awaits
            where = "" if record is None else f" at {record.topic}-{record.partition}, offset {record.offset}"
            log.error("The consumer of %s has stopped%s.", self._name, where, exc_info=error)

    # --- single records -----------------------------------------------------------------------------------------------

    async def _ready(self) -> None:
        """Prepare for a read.

        The previous read's records are marked as finished, or are read again if the loop over them was interrupted.
        """
        if self._guard.needs_check:
            await self.start()
            self._guard.check()
        self._unfinished.rewind_if_interrupted()
        self._unfinished.finish()

    def _holder(self) -> Holder | None:
        return current_holder() if self._watches_loops else None

    def _loop(self, begin: Callable[[Loop], AsyncGenerator[T]]) -> AsyncGenerator[T]:
        return Loop.over(begin, self._unfinished.note_cancellation)

    def __aiter__(self) -> AsyncIterator[ConsumerRecord[K, V]]:
        return self._loop(self._records)

    async def _records(self, loop: Loop) -> AsyncGenerator[ConsumerRecord[K, V]]:
        """Do the same as repeated ``__anext__`` calls, but without a coroutine for each record."""
        await self._ready()
        self._guard.enter(loop)
        unfinished = self._unfinished
        while True:
            unfinished.holder = self._holder()
            for record in self._reader.buffered():
                unfinished.record = record
                yield record
            unfinished.finish()  # a revocation that waits for this has already ended the batch
            with self._guard:
                await self._reader.open_next()

    def __anext__(self) -> Coroutine[Any, Any, ConsumerRecord[K, V]]:
        """Return the next record, and mark the previous one as finished. Waits without a timeout.

        Raises CorruptBatchError, UndecodableRecord, LogTruncated, TopicNotFound, or RequestFailed with
        OFFSET_OUT_OF_RANGE. After each of these, ``seek`` continues the consumer. Also raises the error that ended the
        membership in a group, and ConsumerBusy if another task reads.
        """
        # The holder is the caller, and not the short task in which ``asyncio.wait_for`` may run the coroutine.
        return cast("Coroutine[Any, Any, ConsumerRecord[K, V]]", self._next_record(self._holder(), None))

    async def poll(self, timeout_s: Duration) -> ConsumerRecord[K, V] | None:
        """Return the next record, or None if there is none within ``timeout_s``.

        The call marks the previous record as finished, even if your code has caught a timeout or an error of its work.
        Only ``run`` knows how the work has ended, so prefer it in a group. Raises as iteration does.
        """
        return await self._next_record(self._holder(), seconds_from_zero("timeout_s", timeout_s))

    async def _next_record(self, holder: Holder | None, timeout_s: float | None) -> ConsumerRecord[K, V] | None:
        if timeout_s is not None and not self._fetcher.first_start.is_done:
            timeout_s = await self._fetcher.first_start.time_left(self.start, timeout_s)
            if timeout_s is None:
                return None
        await self._ready()
        record = self._reader.take()
        if record is None:
            with self._guard:
                record = await self._reader.poll(timeout_s)
        self._unfinished.record, self._unfinished.holder = record, holder
        return record

    # --- lists of records ---------------------------------------------------------------------------------------------

    def batches(self, max_records: int = 500, max_wait: Duration = 0.2) -> AsyncIterator[list[ConsumerRecord[K, V]]]:
        """Iterate over lists of 1 to ``max_records`` records.

        A list ends when it is full, or ``max_wait`` seconds after its first record. There is no timeout for the first
        record. In a group, a list's records are finished when the next list is requested.
        """
        return self._items(partial(self._next_batch, max_records, check_batches(max_records, max_wait)))

    def columns(self, max_records: int = 5_000) -> AsyncIterator[RecordColumns[K, V]]:
        """Iterate over records as columns: lists of 1 to ``max_records`` keys, values and so on, of one partition.

        Without codecs and interceptors, this is the fastest way to read: it creates no object for each record. It waits
        only for the first record of each item. In a group, the records of an item are finished when the next item is
        requested.
        """
        check_batches(max_records, 0)
        return self._items(partial(self._next_columns, max_records))

    def _items(self, read: Callable[[], Awaitable[T | None]]) -> AsyncIterator[T]:
        """Iterate over the results of ``read``, skipping empty ones.

        A result is empty if a pause or a rebalance withdrew all its records while it was being collected.
        """

        async def items(loop: Loop) -> AsyncGenerator[T]:
            await self._ready()
            self._guard.enter(loop)
            while True:
                if item := await read():
                    yield item

        return self._loop(items)

    async def _next_columns(self, max_records: int) -> RecordColumns[K, V] | None:
        if self._reader.decodes or self._reader.learns:
            return RecordColumns.of(batch) if (batch := await self._next_batch(max_records, None)) else None
        await self._ready()
        with self._guard:
            found = await self._reader.next_columns(max_records)
        # The first record stands for all of them, since they are finished together.
        self._unfinished.record, self._unfinished.holder = next(found.records()), self._holder()
        return found

    async def _next_batch(
        self, max_records: int, max_wait: float | None, timeout_s: float | None = None
    ) -> list[ConsumerRecord[K, V]]:
        delivery = await self._next_delivery(max_records, max_wait, timeout_s)
        self._unfinished.deliver(delivery, len(delivery.records))
        return delivery.records.copy()  # the application may change its list

    async def _next_delivery(
        self, max_records: int, max_wait: float | None, timeout_s: float | None, *, is_ahead: bool = False
    ) -> Delivery:
        """Collect the next records as a pending Delivery. It is empty if none arrives within ``timeout_s``."""
        if timeout_s is not None and not self._fetcher.first_start.is_done:
            timeout_s = await self._fetcher.first_start.time_left(self.start, timeout_s)
            if timeout_s is None:
                return Delivery([])
        await self._ready()
        with self._collecting(delivery := Delivery([])):
            if (first := self._reader.take() or await self._reader.poll(timeout_s)) is not None:
                delivery.records.append(first)
                await self._reader.fill(delivery.records, max_records, max_wait, is_ahead=is_ahead)
        return delivery

    @contextmanager
    def _collecting(self, delivery: Delivery) -> Iterator[None]:
        with self._guard, self._unfinished.collecting(delivery):
            yield
            if self.closed:  # by another task
                raise consumer_closed()
        self._unfinished.holder = self._holder()

    # --- offsets and metrics ------------------------------------------------------------------------------------------

    async def _look_up(
        self, partitions: Iterable[PartitionState], position: str, timestamp_ms: int | None = None
    ) -> dict[TopicPartition, int | None]:
        timeout_s, committed = self._options.request_timeout_s, self._options.committed
        return await look_up(
            self._cluster, partitions, position, timeout_s=timeout_s, timestamp_ms=timestamp_ms, committed=committed
        )

    async def _boundary_offsets(self, partitions: Iterable[PartitionState], position: str) -> dict[TopicPartition, int]:
        if (position := with_plain_end(position)) not in (EARLIEST, LATEST):
            raise ConfigError(f"offset is {position!r}.", hint='Give a number, "earliest" or "latest".')
        found = await self._look_up(partitions, position)
        return {key: offset for key, offset in found.items() if offset is not None}

    async def _offsets_at(self, timestamps_ms: dict[PartitionState, int]) -> dict[TopicPartition, int | None]:
        by_time: dict[int, list[PartitionState]] = {}
        for partition, timestamp_ms in timestamps_ms.items():
            by_time.setdefault(timestamp_ms, []).append(partition)
        found: dict[TopicPartition, int | None] = {}
        for timestamp_ms, partitions in by_time.items():
            found |= await self._look_up(partitions, AT_TIME, timestamp_ms)
        return found

    def _lag(self) -> dict[TopicPartition, int | None]:
        positions = self._unfinished.positions(self._fetcher.partitions.values())
        return {key: partition.lag(positions[key]) for key, partition in self._fetcher.partitions.items()}

    def _metrics(self, group: str | None, topics: tuple[str, ...], **of_commits: Any) -> ConsumerMetrics:
        return ConsumerMetrics(
            group=group,
            topics=topics,
            partitions=len(self._fetcher.partitions),
            records_read=self._reader.records_read - self._unfinished.undelivered_count,
            unreadable_records=self._reader.unreadable_records,
            rewound_offsets=self._fetcher.rewound_offsets,
            buffered_bytes=self._fetcher.read_ahead.buffered_bytes + self._fetcher.read_ahead.paused_bytes,
            lag=sum(filter(None, self._lag().values())),
            seconds=self._cluster.clock.monotonic() - self._started_s,
            **of_commits,
        )
