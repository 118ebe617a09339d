"""The consumers of the blocking SDK (sync.py), with and without a group.

They take a ``Delivery`` of undecoded records from the event loop's thread, and decode them in the caller's. So
heartbeats never wait for the user's code.
"""

import sys
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Any, TypeVar, cast

from ottla.common.durations import Duration, seconds_from_zero
from ottla.common.tasks import is_async
from ottla.log.model import TopicPartition

from .. import consumer as _consumer, group_consumer as _group_consumer
from ..base_consumer import NEXT, POLL, BaseConsumer
from ..consume.arguments import check_batches
from ..consume.reader import Decode
from ..consume.runner import DELIVERY_RECORDS, USE_ASYNCIO, ConsumerRunner, run_options
from ..consume.unfinished_records import Delivery
from ..errors import ConfigError, OttlaError
from ..records import ConsumerRecord, K, RecordColumns, V
from ..runtime.handlers import Around, with_hook
from ..runtime.stopping import EXIT_CODE, GRACE_S, finishing_at_sigterm
from .threads import CallbackThread, LoopThread, blocking, forwarded
from .wrapper import BlockingWrapper

T = TypeVar("T")


class _BaseConsumer[K = bytes, V = bytes](BlockingWrapper):
    def __init__(
        self,
        inner: BaseConsumer[K, V],
        background: LoopThread,
        worker: CallbackThread | None = None,
        decode: Decode | None = None,
    ) -> None:
        super().__init__(inner, background)
        self._worker = worker or CallbackThread()
        self._decode = decode
        self._records: Iterator[ConsumerRecord[K, V]] = iter(())  # the rest of the current delivery
        self._records_for: object = None  # the reader that has asked for them

    def _after_fork(self) -> None:
        self._records = iter(())

    @property
    def closed(self) -> bool:
        """Whether ``close`` was called."""
        return bool(self._inner.closed)

    def _begin_read(self) -> None:
        """Prepare for a new read by dropping the rest of the current delivery. Those records will be read again."""
        self._worker.refuse_inside("wait for records")
        self._records = iter(())

    def run(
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
        """Call ``handler`` with each record, until ``stop``, SIGTERM or Ctrl-C.

        The handler runs in this thread, so that ``run`` waits for it even after the grace period. With a
        ``concurrency`` above 1, it runs in that many other threads. The rest is as in the asyncio version.

        Example:

            def handle(record):
                print(record.value)
                consumer.stop()  # otherwise it waits for more records

            with client.consumer("orders", group="audit") as consumer:
                consumer.run(handle)
        """
        hooked = with_hook(cast("Callable[[Any], object]", handler), around)
        if is_async(hooked):
            raise ConfigError("the handler is a coroutine function.", hint=USE_ASYNCIO)
        options = run_options(concurrency, batch, timeout_s, attempts, retry_s, dead_letters, grace_s)
        self._begin_read()
        runner = ConsumerRunner(self._inner, hooked, options, may_await=False, decode=self._decode)

        def on_sigterm(seconds: float | None) -> None:
            self._inner._request_stop(seconds)
            if seconds is not None and concurrency == 1:  # only an exception interrupts this thread's handler
                sys.exit(EXIT_CODE)

        with finishing_at_sigterm(stop_on_sigterm, on_sigterm, options.grace_s):
            self._run_here(runner) if concurrency == 1 else self._background.run(runner.run)
            self._background.run(self._inner._after_run)

    def _run_here(self, runner: ConsumerRunner) -> None:
        try:
            self._background.run(runner.begin)
            runner.work_here(self._background.run)
        except BaseException as error:
            runner.fail(None, error)
            raise
        finally:
            with suppress(OttlaError):  # the client is closed
                self._background.begin(runner.end)  # without waiting, so that Ctrl-C cannot cancel it

    def stop(self, *, grace_s: Duration | None = None) -> None:
        """Stop ``run``, like the asyncio version. Any thread or signal handler may call this."""
        self._inner.stop(grace_s=grace_s)

    def __iter__(self) -> Iterator[ConsumerRecord[K, V]]:
        return iter(partial(self._next_for, object()), None)  # unlike a generator, this continues after an error

    def __next__(self) -> ConsumerRecord[K, V]:
        """Return the next record, and mark that of the previous call as finished. Waits without a timeout.

        Raises as the asyncio version does.
        """
        return self._next_for(NEXT)

    def _next_for(self, reader: object) -> ConsumerRecord[K, V]:
        if reader is not self._records_for:
            self._change_reader(reader)
        while (record := next(self._records, None)) is None:
            self._take_delivery(None)
        return record

    def _change_reader(self, reader: object) -> None:
        self._records_for = reader
        if self._inner._repeats_unfinished:  # resuming the delivery would finish the last reader's record
            self._records = iter(())

    def poll(self, timeout_s: Duration) -> ConsumerRecord[K, V] | None:
        """Return the next record, or None if there is none within ``timeout_s``. Raises as iteration does.

        In a group, call ``commit()`` after the work. The records of ``poll`` are not committed automatically, since
        the next call does not show that the work has succeeded.
        """
        inner = self._inner
        clock = inner._cluster.clock
        deadline_s = seconds_from_zero("timeout_s", timeout_s) + clock.monotonic()
        if self._records_for is not POLL:
            self._change_reader(POLL)
        while (record := next(self._records, None)) is None:
            if not self._take_delivery(max(0.0, deadline_s - clock.monotonic())):
                return None
        if inner._repeats_unfinished:
            inner._unfinished.polled.setdefault(record[:2], record.offset)
        return record

    def _take_delivery(self, timeout_s: float | None) -> bool:
        """Take records from the event loop's thread. Returns False if there are none within the timeout."""
        self._begin_read()
        delivery = self._background.run(
            partial(self._inner._next_delivery, DELIVERY_RECORDS, 0.0, timeout_s, self._records_for, is_ahead=True)
        )
        self._records = self._each(delivery)
        return bool(delivery.records)

    def _each(self, delivery: Delivery) -> Iterator[ConsumerRecord[K, V]]:
        return delivery.each(self._decode, partial(self._background.call_soon, self._inner._unfinished.note_progress))

    def batches(self, max_records: int = 500, max_wait: Duration = 0.2) -> Iterator[list[ConsumerRecord[K, V]]]:
        """Iterate over lists of records, as the asyncio version does."""
        self._begin_read()
        if self._decode is None:
            return self._items(self._inner.batches(max_records, max_wait))
        return self._decoded_batches(self._decode, max_records, check_batches(max_records, max_wait), list)

    def columns(self, max_records: int = 5_000) -> Iterator[RecordColumns[K, V]]:
        """Iterate over records as columns, as the asyncio version does."""
        self._begin_read()
        if self._decode is None:
            return self._items(self._inner.columns(max_records))
        check_batches(max_records, 0)
        return self._decoded_batches(self._decode, max_records, None, RecordColumns.of)

    def _give_back(self, item: object) -> None:
        if item is not None and not self.closed:
            self._inner._unfinished.rewind()

    def _decoded_batches(
        self, decode: Decode, max_records: int, max_wait: float | None, shape: Callable[[list[ConsumerRecord[K, V]]], T]
    ) -> Iterator[T]:
        async def deliver() -> T | None:
            return shape(records) if (records := self._deliver(delivery, decoded)) else None

        read = partial(self._inner._next_delivery, max_records, max_wait, None, object())
        while True:
            delivery: Delivery = self._background.run(read)
            decoded: list[ConsumerRecord[K, V] | None] = []
            try:
                for stored in delivery.records:
                    decoded.append(decode(stored))
            except Exception:
                if not decoded:  # otherwise the next list starts with this record, and raises it
                    raise
            if (batch := self._background.receive(deliver, self._give_back)) is not None:
                yield batch

    def _deliver(self, delivery: Delivery, decoded: list[ConsumerRecord[K, V] | None]) -> list[ConsumerRecord[K, V]]:
        """Mark the decoded records as delivered and return them, omitting any withdrawn by a pause or a rebalance."""
        self._inner._unfinished.deliver(delivery, len(decoded))
        if delivery.withdrawn:
            decoded = [record for index, record in enumerate(decoded) if delivery.has(index)]
        return list(filter(None, decoded))


class Consumer(_BaseConsumer[K, V]):
    """The blocking version of ``ottla.client.Consumer``.

    Example:

        with client.consumer("orders", value=str) as consumer:
            for record in consumer.read_to_end():
                print(record.offset, record.value)
    """

    start = blocking(_consumer.Consumer.start)
    close = blocking(_consumer.Consumer.close)
    seek = blocking(_consumer.Consumer.seek)
    seek_to_time = blocking(_consumer.Consumer.seek_to_time)
    seek_to_last = blocking(_consumer.Consumer.seek_to_last)
    beginning_offsets = blocking(_consumer.Consumer.beginning_offsets)
    end_offsets = blocking(_consumer.Consumer.end_offsets)
    offsets_for_times = blocking(_consumer.Consumer.offsets_for_times)
    metrics = forwarded(_consumer.Consumer.metrics)
    position = forwarded(_consumer.Consumer.position)
    pause = forwarded(_consumer.Consumer.pause)
    resume = forwarded(_consumer.Consumer.resume)

    @property
    def partitions(self) -> tuple[int, ...]:
        """The numbers of the partitions being read."""
        return self._background.call(lambda: tuple(self._inner.partitions))

    def read_to_end(self, ends: Mapping[int, int] | None = None) -> Iterator[ConsumerRecord[K, V]]:
        """Iterate over all records up to ``ends``, by default the current end offsets. Do not seek meanwhile."""
        self._begin_read()
        records, end = self._inner.read_to_end(ends), None
        try:
            while end is None:
                delivery, end = self._background.run(partial(self._inner._next_delivery_of, records))
                yield from self._each(delivery)
        finally:
            self._background.clean_up(records.aclose)
        if not isinstance(end, StopAsyncIteration):
            raise end

    def fetch_batches(self) -> Iterator[Any]:
        """Iterate over partition numbers and stored batches, as the asyncio version does."""
        self._begin_read()
        return self._items(self._inner.fetch_batches())


class GroupConsumer(_BaseConsumer[K, V]):
    """The blocking version of ``ottla.client.GroupConsumer``.

    Its callbacks run in a thread of their own and may use the consumer. They may not poll for records or call
    ``close``, since both would wait for the callback itself.

    Example:

        with client.consumer("orders", group="shipping") as consumer:
            for records in consumer.batches(max_records=100):
                print([record.value for record in records])
                consumer.commit()
                break
    """

    start = blocking(_group_consumer.GroupConsumer.start)
    commit = blocking(_group_consumer.GroupConsumer.commit)
    committed = blocking(_group_consumer.GroupConsumer.committed)
    seek = blocking(_group_consumer.GroupConsumer.seek)
    beginning_offsets = blocking(_group_consumer.GroupConsumer.beginning_offsets)
    end_offsets = blocking(_group_consumer.GroupConsumer.end_offsets)
    offsets_for_times = blocking(_group_consumer.GroupConsumer.offsets_for_times)
    position = forwarded(_group_consumer.GroupConsumer.position)
    lag = forwarded(_group_consumer.GroupConsumer.lag)
    pause = forwarded(_group_consumer.GroupConsumer.pause)
    resume = forwarded(_group_consumer.GroupConsumer.resume)
    metrics = forwarded(_group_consumer.GroupConsumer.metrics)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._worker.refuse_inside("leave its block")
        try:
            super().__exit__(kind, error, trace)
        finally:
            self._worker.stop()

    def close(self) -> None:
        """Commit the finished records, leave the group and stop fetching, as the asyncio version does. Idempotent."""
        self._worker.refuse_inside("close it")
        try:
            super().__exit__(*sys.exc_info())
        finally:
            self._worker.stop()

    @property
    def last_commit_error(self) -> OttlaError | None:
        """The error of the last automatic commit, or None if it succeeded."""
        inner: _group_consumer.GroupConsumer[K, V] = self._inner
        return inner.last_commit_error

    @property
    def topics(self) -> tuple[str, ...]:
        """The subscribed topics. With a pattern, the topics of the partitions that are being read."""
        return self._background.call(lambda: tuple(self._inner.topics))

    @property
    def member_id(self) -> str | None:
        """This consumer's member id, or None if it has no group, or waits for a classic group to assign it an id."""
        found: str | None = self._background.call(lambda: self._inner.member_id)
        return found

    @property
    def assignment(self) -> frozenset[TopicPartition]:
        """The partitions that are assigned to this consumer."""
        return self._background.call(lambda: frozenset(self._inner.assignment))

    def column_batches(
        self, max_records: int = 5_000, max_wait: Duration = 0.2, *, max_bytes: int | None = None
    ) -> Iterator[list[RecordColumns[K, V]]]:
        """Iterate over lists of columns, as the asyncio version does."""
        self._begin_read()
        if self._decode is None:
            return self._items(self._inner.column_batches(max_records, max_wait, max_bytes=max_bytes))
        wait_s = check_batches(max_records, max_wait)
        return self._decoded_batches(self._decode, max_records, wait_s, RecordColumns.by_partition)

    def commit_nowait(self, offsets: Mapping[tuple[str, int], int] | None = None) -> "Future[None]":
        """Start a ``commit`` and return its future, which may be ignored."""
        background = self._background
        begin = partial(self._inner.commit_nowait, offsets)
        try:  # the offsets are taken now, before the caller gets its next record
            task = begin() if background.is_caller() else background.call(begin)
        except OttlaError as error:
            failed: Future[None] = Future()
            failed.set_exception(error)
            return failed
        return background.begin(lambda: task)
