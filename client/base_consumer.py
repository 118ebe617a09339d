"""The reading methods that all consumers share. consume/unfinished_records.py tracks the state of their records."""

import logging
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Self, TypeVar, cast

from ottla.common.durations import Duration, seconds_from_zero
from ottla.log.model import TopicPartition
from ottla.protocol.log_ends import with_plain_end
from ottla.protocol.offsets import AT_TIME, EARLIEST, LATEST

from .cluster.grants import Need, to_produce
from .cluster.late_imports import late_import
from .cluster.metadata import Cluster
from .consume.arguments import check_batches
from .consume.failed_records import DeadLetterProducer
from .consume.fetcher import Fetcher
from .consume.offsets import look_up
from .consume.options import ConsumerOptions, PartitionState, consumer_closed
from .consume.reader import Decode, Decoding, RecordReader
from .consume.runner import ConsumerRunner, run_options
from .consume.single_reader import Loop, ReaderGuard
from .consume.unfinished_records import Delivery, Key, UnfinishedRecords
from .errors import ConfigError, TopicNotFound
from .metrics import ConsumerMetrics
from .records import ConsumerRecord, K, RecordColumns, V
from .runtime.handlers import Around, with_hook
from .runtime.stopping import GRACE_S, Stop, finishing_at_sigterm, grace_of, let_others_finish

log = logging.getLogger("ottla.client")

T = TypeVar("T")

NEXT, POLL = "next", "poll"
"""The readers that consecutive calls of ``anext`` and of ``poll`` stand for. Each loop is a reader of its own."""


class BaseConsumer[K = bytes, V = bytes](ABC):
    """Reads the partitions that a subclass adds to the fetcher."""

    _group: str | None = None
    _new_producer: Callable[[], DeadLetterProducer]  # set by the client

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
        self._repeats_unfinished = False  # whether a new reader begins with the unfinished records of the last one
        self._last_reader: object = None
        self._repeated: dict[Key, int] = {}
        self._explained: dict[Key, int] = {}
        self.is_stopped = False
        self._stop: Stop | None = None  # of the last call of ``run``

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
        handler: Callable[[ConsumerRecord[K, V]], object] | Callable[[list[ConsumerRecord[K, V]]], object],
        *,
        concurrency: int = 1,
        batch: int | None = None,
        timeout_s: Duration | None = None,
        attempts: int | None = None,
        retry_s: tuple[Duration, Duration] | None = None,
        dead_letters: str | None = None,
        stop_on_sigterm: bool | None = None,
        grace_s: Duration = GRACE_S,
        around: Around[Any] | None = None,
    ) -> None:
        """Call ``handler`` with each record, until ``stop``, SIGTERM or a cancellation.

        Up to ``concurrency`` partitions are handled at once, and each partition's records in order. With ``batch``,
        the handler gets a list of up to so many records that are ready. A handler that is no coroutine function runs
        in a thread. A record is finished when its handler returns, or calls a group consumer's ``commit()``.

        By default, an error of the handler or of a read ends the run: it waits for the handlers of other partitions,
        and raises the error. The unfinished record is then the next to be read. ``attempts``, ``retry_s`` and
        ``dead_letters`` are as in ``Admin.set_queue``, and any of them turns retries on. A record's partition waits
        for its retries. After the last attempt, the record goes to the topic ``dead_letters``, where "dlq.*" stands
        for ``dlq.TOPIC``. Without that topic, the error ends the run.

        ``timeout_s``, ``stop_on_sigterm``, ``grace_s`` and ``around`` are as in ``Queue.run``.

        Example:

            def handle(record):
                print(record.value)
                consumer.stop()  # otherwise it waits for more records

            async with client.consumer("orders", group="audit") as consumer:
                await consumer.run(handle)
        """
        options = run_options(concurrency, batch, timeout_s, attempts, retry_s, dead_letters, grace_s)
        runner = ConsumerRunner(
            self, with_hook(cast("Callable[[Any], object]", handler), around), options, may_await=True
        )
        await let_others_finish(stop_on_sigterm)
        with finishing_at_sigterm(stop_on_sigterm, self._request_stop, options.grace_s):
            await runner.run()
            await self._after_run()

    def stop(self, *, grace_s: Duration | None = None) -> None:
        """Let ``run`` begin no new call, and return after the running ones, or after their grace period.

        ``grace_s`` overrides that period. This returns at once, and any thread or signal handler may call it.
        """
        self._request_stop(None if grace_s is None else grace_of(grace_s))

    def _request_stop(self, grace_s: float | None) -> None:
        self.is_stopped = True
        if self._stop is not None:
            self._stop.request(grace_s)

    @abstractmethod
    def _read_topics(self) -> Iterable[str]:
        """Return the topics that this consumer reads now."""

    def _would_read(self, topic: str) -> bool:
        """Return whether this consumer reads the topic, or would once it exists."""
        return topic in self._read_topics()

    async def _require_writing(self, topics: Collection[str]) -> None:
        with late_import:
            from .administration.permissions import require_all

        needs = [need for topic in sorted(topics) for need in to_produce(topic)]
        await require_all(self._cluster, purpose := "the dead letters of this consumer", needs)
        for topic in topics:
            try:
                await self._cluster.current_topic(topic)
            except TopicNotFound:
                await require_all(self._cluster, purpose, [Need("create", "topic", topic)])

    async def _after_run(self) -> None:
        """Called when ``run`` ends normally."""

    def _log_failure(self, record: ConsumerRecord[Any, Any] | None, error: BaseException) -> None:
        if isinstance(error, Exception) and not self.closed:  # ``run`` may be in a task that nobody awaits
            where = "" if record is None else f" at {record.topic}-{record.partition}, offset {record.offset}"
            log.error("The consumer of %s has stopped%s.", self._name, where, exc_info=error)

    # --- single records -----------------------------------------------------------------------------------------------

    async def _ready(self, reader: object) -> None:
        """Prepare for a read. The previous read's records are finished only if the same ``reader`` has got them."""
        if self._guard.needs_check:
            await self.start()
            self._guard.check()
        if reader is not self._last_reader and self._repeats_unfinished:
            self._note_repeated(self._unfinished.rewind_all())
        self._last_reader = reader
        self._unfinished.finish()

    def _note_repeated(self, offsets: dict[Key, int]) -> None:
        """Explain why a program that begins a new loop for each record gets nowhere. One repetition is usual."""
        if offsets and offsets == self._repeated != self._explained:
            self._explained, ((topic, number), offset) = offsets, min(offsets.items())
            log.warning(
                "The consumer of %s returns %s-%d at offset %d again, because leaving a loop does not finish its "
                "record. If the work has succeeded, call commit() before the next loop begins.",
                *(self._name, topic, number, offset),
            )
        self._repeated = offsets

    def __aiter__(self) -> AsyncIterator[ConsumerRecord[K, V]]:
        return Loop.over(self._records)

    async def _records(self, loop: Loop) -> AsyncGenerator[ConsumerRecord[K, V]]:
        """Do the same as repeated ``__anext__`` calls, but without a coroutine for each record."""
        await self._ready(loop)
        self._guard.enter(loop)
        unfinished = self._unfinished
        while True:
            for record in self._reader.buffered():
                unfinished.record = record
                yield record
            unfinished.finish()  # a revocation that waits for this has already ended the batch
            with self._guard:
                await self._reader.open_next()

    async def __anext__(self) -> ConsumerRecord[K, V]:
        """Return the next record, and mark that of the previous call as finished. Waits without a timeout.

        Raises CorruptBatchError, UndecodableRecord, LogTruncated, TopicNotFound, or RequestFailed with
        OFFSET_OUT_OF_RANGE. After each of these, ``seek`` continues the consumer. Also raises the error that ended the
        membership in a group, and ConsumerBusy if another task reads.
        """
        record = await self._next_record(NEXT, None)
        assert record is not None
        return record

    async def poll(self, timeout_s: Duration) -> ConsumerRecord[K, V] | None:
        """Return the next record, or None if there is none within ``timeout_s``. Raises as iteration does.

        In a group, call ``commit()`` after the work. The records of ``poll`` are not committed automatically, since
        the next call does not show that the work has succeeded.
        """
        record = await self._next_record(POLL, seconds_from_zero("timeout_s", timeout_s))
        if record is not None and self._repeats_unfinished:
            self._unfinished.polled.setdefault(record[:2], record.offset)
        return record

    async def _next_record(self, reader: object, timeout_s: float | None) -> ConsumerRecord[K, V] | None:
        if timeout_s is not None and not self._fetcher.first_start.is_done:
            timeout_s = await self._fetcher.first_start.time_left(self.start, timeout_s)
            if timeout_s is None:
                return None
        await self._ready(reader)
        record = self._reader.take()
        if record is None:
            with self._guard:
                record = await self._reader.poll(timeout_s)
        self._unfinished.record = record
        return record

    # --- lists of records ---------------------------------------------------------------------------------------------

    def batches(self, max_records: int = 500, max_wait: Duration = 0.2) -> AsyncIterator[list[ConsumerRecord[K, V]]]:
        """Iterate over lists of 1 to ``max_records`` records.

        A list ends when it is full, or ``max_wait`` seconds after its first record. There is no timeout for the first
        record. In a group, a list's records are finished when the next list is requested.
        """
        return self._items(partial(self._next_batch, max_records, check_batches(max_records, max_wait), None))

    def columns(self, max_records: int = 5_000) -> AsyncIterator[RecordColumns[K, V]]:
        """Iterate over records as columns: lists of 1 to ``max_records`` keys, values and so on, of one partition.

        Without codecs and interceptors, this is the fastest way to read: it creates no object for each record. It waits
        only for the first record of each item. In a group, the records of an item are finished when the next item is
        requested.
        """
        check_batches(max_records, 0)
        return self._items(partial(self._next_columns, max_records))

    def _items(self, read: Callable[[Loop], Awaitable[T | None]]) -> AsyncIterator[T]:
        """Iterate over the results of ``read``, skipping empty ones.

        A result is empty if a pause or a rebalance withdrew all its records while it was being collected.
        """

        async def items(loop: Loop) -> AsyncGenerator[T]:
            await self._ready(loop)
            self._guard.enter(loop)
            while True:
                if item := await read(loop):
                    yield item

        return Loop.over(items)

    async def _next_columns(self, max_records: int, reader: object) -> RecordColumns[K, V] | None:
        if self._reader.decodes or self._reader.learns:
            batch = await self._next_batch(max_records, None, None, reader)
            return RecordColumns.of(batch) if batch else None
        await self._ready(reader)
        with self._guard:
            found = await self._reader.next_columns(max_records)
        # The first record stands for all of them, since they are finished together.
        self._unfinished.record = next(found.records())
        return found

    async def _next_batch(
        self, max_records: int, max_wait: float | None, timeout_s: float | None, reader: object
    ) -> list[ConsumerRecord[K, V]]:
        delivery = await self._next_delivery(max_records, max_wait, timeout_s, reader)
        self._unfinished.deliver(delivery, len(delivery.records))
        return delivery.records.copy()  # the application may change its list

    async def _next_delivery(
        self,
        max_records: int,
        max_wait: float | None,
        timeout_s: float | None,
        reader: object,
        *,
        is_ahead: bool = False,
    ) -> Delivery:
        """Collect the next records as a pending Delivery. It is empty if none arrives within ``timeout_s``."""
        if timeout_s is not None and not self._fetcher.first_start.is_done:
            timeout_s = await self._fetcher.first_start.time_left(self.start, timeout_s)
            if timeout_s is None:
                return Delivery([])
        await self._ready(reader)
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
