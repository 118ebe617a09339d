"""The consumers of the blocking SDK (sync.py), with and without a group."""

import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from types import TracebackType
from typing import Any, Generic, Self

from ottla.common.clock import Clock
from ottla.common.durations import Duration, seconds_from_zero
from ottla.log.model import TopicPartition

from .. import consumer as _consumer, group_consumer as _group_consumer
from ..consume.reader import Decode
from ..consume.unfinished_records import Lease
from ..errors import ConfigError, OttlaError
from ..group_consumer import STOP_CHECK_S
from ..handlers import Around, is_async, needs_await, with_hook
from ..holders import last_shown_error
from ..records import ConsumerRecord, K, RecordColumns, V
from ..signals import stopping_on_sigterm
from .threads import CallbackThread, LoopThread, blocking, forwarded
from .wrapper import AHEAD_MAX, BlockingWrapper, decode_records

USE_ASYNCIO = "Write the handler with def, or use ottla.client."


def _countdown(clock: Clock, timeout_s: Duration) -> Callable[[], float]:
    """Return a function that gives the seconds that are left of a timeout. Raises ConfigError."""
    deadline_s = clock.monotonic() + seconds_from_zero("timeout_s", timeout_s)
    return lambda: max(0.0, deadline_s - clock.monotonic())


class Consumer(BlockingWrapper, Generic[K, V]):
    """The blocking version of ``ottla.client.Consumer``.

    Example:

        with client.consumer("orders", value=str) as consumer:
            for record in consumer.read_to_end():
                print(record.offset, record.value)
    """

    def __init__(self, inner: _consumer.Consumer[K, V], background: LoopThread, decode: Decode | None = None) -> None:
        super().__init__(inner, background)
        self._decode = decode
        self._ahead: deque[ConsumerRecord[K, V]] = inner.handed_over

    def _after_fork(self) -> None:
        self._ahead.clear()

    start = blocking(_consumer.Consumer.start)
    close = blocking(_consumer.Consumer.close)
    beginning_offsets = blocking(_consumer.Consumer.beginning_offsets)
    end_offsets = blocking(_consumer.Consumer.end_offsets)
    offsets_for_times = blocking(_consumer.Consumer.offsets_for_times)
    metrics = forwarded(_consumer.Consumer.metrics)
    position = forwarded(_consumer.Consumer.position)

    @property
    def closed(self) -> bool:
        """Whether ``close`` was called."""
        return bool(self._inner.closed)

    @property
    def partitions(self) -> tuple[int, ...]:
        """The numbers of the partitions being read."""
        return self._background.call(lambda: tuple(self._inner.partitions))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> ConsumerRecord[K, V]:
        """Return the next record. Waits for it without a timeout. Raises as the asyncio version does."""
        while (record := self._take()) is None:
            self._background.run(partial(self._some, None))
        return record

    def poll(self, timeout_s: Duration) -> ConsumerRecord[K, V] | None:
        """Return the next record, or None if there is none within ``timeout_s``. Raises as iteration does."""
        left_s = _countdown(self._inner._cluster.clock, timeout_s)
        while (record := self._take()) is None:
            if not self._background.run(partial(self._some, left_s())):
                break
        return record

    def _take(self) -> ConsumerRecord[K, V] | None:
        """Return the next record that was fetched from the event loop's thread, or None."""
        while True:
            try:
                if self._decode is None:
                    return self._ahead.popleft()
                record = self._ahead[0]  # it stays the next record if decoding fails
            except IndexError:
                return None
            result = self._decode(record)
            if self._went(record) and result is not None:
                return result

    def _went(self, record: ConsumerRecord[K, V]) -> bool:
        """Remove the record from the queue. Returns False if it was taken back meanwhile, for example by a seek."""
        try:
            return self._ahead[0] is record and self._ahead.popleft() is record
        except IndexError:
            return False

    async def _some(self, timeout_s: float | None) -> bool:
        records = await self._inner.take_records(AHEAD_MAX, timeout_s)
        self._ahead.extend(records)  # not in the caller, which Ctrl-C may interrupt
        return bool(records)

    def _give_back(self, before: Sequence[ConsumerRecord[K, V]] = ()) -> None:
        """Let the asyncio consumer read the queued records again. ``before`` has records that precede the queue."""
        self._ahead.extendleft(reversed(before))
        if self._ahead:
            self._background.call(self._inner.take_back)

    def batches(self, max_records: int = 500, max_wait: float = 0.2) -> Iterator[list[ConsumerRecord[K, V]]]:
        """Iterate over lists of records, as the asyncio version does."""
        self._give_back()
        lists: Iterator[list[ConsumerRecord[K, V]]] = self._slices(self._inner.batches(max_records, max_wait), 1)
        return lists if self._decode is None else self._decoded_lists(self._decode, lists)

    def columns(self, max_records: int = 5_000) -> Iterator[RecordColumns[K, V]]:
        """Iterate over records as columns, as the asyncio version does."""
        self._give_back()
        found: Iterator[RecordColumns[K, V]] = self._slices(self._inner.columns(max_records), 1)
        if self._decode is None:
            return found
        return map(RecordColumns.of, self._decoded_lists(self._decode, (list(each.records()) for each in found)))

    def _decoded_lists(
        self, decode: Decode, lists: Iterator[list[ConsumerRecord[K, V]]]
    ) -> Iterator[list[ConsumerRecord[K, V]]]:
        for records in lists:
            result: list[ConsumerRecord[K, V] | None] = []
            try:
                result, failure = decode_records(decode, records)
            finally:
                if len(result) < len(records):
                    self._give_back(records[len(result) :])
            batch = [record for record in result if record is not None]
            if batch:
                yield batch
            elif failure is not None and not result:  # otherwise the next list starts with it and raises it
                raise failure

    def read_to_end(self, ends: Mapping[int, int] | None = None) -> Iterator[ConsumerRecord[K, V]]:
        """Iterate over all records up to the current ends, as the asyncio version does. Do not seek meanwhile."""
        self._give_back()
        records = self._to_the_end(self._slices(self._inner.read_to_end(ends), AHEAD_MAX, self._ahead))
        return records if self._decode is None else self._decoded(self._decode, records)

    def _to_the_end(self, records: Iterator[ConsumerRecord[K, V]]) -> Iterator[ConsumerRecord[K, V]]:
        try:
            yield from records
        finally:
            if self._ahead:
                self._background.clean_up(self._take_back)

    async def _take_back(self) -> None:
        self._inner.take_back()

    def _decoded(self, decode: Decode, records: Iterator[ConsumerRecord[K, V]]) -> Iterator[ConsumerRecord[K, V]]:
        record = None
        try:
            for record in records:
                result = decode(record)
                record = None
                if result is not None:
                    yield result
        finally:
            records.close()  # type: ignore[attr-defined]
            if record is not None and not self.closed:
                self._give_back((record,))

    def fetch_batches(self) -> Iterator[Any]:
        """Iterate over partition numbers and stored batches, as the asyncio version does."""
        self._give_back()
        return self._slices(self._inner.fetch_batches(), 1)

    def seek(self, topic: str, partition: int, offset: int | str) -> None:
        """Continue at an offset, "earliest" or "latest". Raises as the asyncio version does."""
        self._give_back()
        self._background.run(lambda: self._inner.seek(topic, partition, offset))

    def seek_to_time(self, timestamp_ms: int) -> None:
        """Continue each partition at its first record at or after a timestamp, or at its end."""
        self._give_back()
        self._background.run(lambda: self._inner.seek_to_time(timestamp_ms))

    def seek_to_last(self, count: int) -> None:
        """Continue at the last ``count`` records of all partitions together, as the asyncio version does."""
        self._give_back()
        self._background.run(lambda: self._inner.seek_to_last(count))

    def pause(self, *partitions: int) -> None:
        """Return no more records of these partitions until ``resume``. Without arguments it pauses all."""
        self._give_back()
        self._background.call(lambda: self._inner.pause(*partitions))

    def resume(self, *partitions: int) -> None:
        """Undo ``pause``. Without arguments it resumes all partitions."""
        self._background.call(lambda: self._inner.resume(*partitions))


# --- group consumer ---------------------------------------------------------------------------------------------------


def _reader() -> object:
    """Return a value that changes with the thread, and after an exception in a notebook."""
    return threading.current_thread(), last_shown_error()


class GroupConsumer(BlockingWrapper, Generic[K, V]):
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

    def __init__(
        self,
        inner: _group_consumer.GroupConsumer[K, V],
        background: LoopThread,
        worker: CallbackThread | None = None,
        decode: Decode | None = None,
    ) -> None:
        super().__init__(inner, background)
        self._worker = worker or CallbackThread()
        self._decode = decode
        self._lease: Lease | None = None
        self._leased_to: object = None

    def _after_fork(self) -> None:
        self._lease = None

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
    def closed(self) -> bool:
        """Whether ``close`` was called."""
        return bool(self._inner.closed)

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
        """The id under which the group knows this consumer, or None while it is not in the group."""
        found: str | None = self._background.call(lambda: self._inner.member_id)
        return found

    @property
    def assignment(self) -> frozenset[TopicPartition]:
        """The partitions that are assigned to this consumer."""
        return self._background.call(lambda: frozenset(self._inner.assignment))

    def __iter__(self) -> Self:
        self._drop_lease_of_other_reader()
        return self

    def _drop_lease_of_other_reader(self) -> None:
        """Let the asyncio consumer decide where to continue, since the last thread or cell may have failed."""
        if self._leased_to != _reader():
            self._lease = None

    def __next__(self) -> ConsumerRecord[K, V]:
        """Return the next record, and mark the previous one as finished. Waits without a timeout.

        Raises as the asyncio version does.
        """
        while (record := self._take()) is None:
            self._lease_more(None)
        return record

    def poll(self, timeout_s: Duration) -> ConsumerRecord[K, V] | None:
        """Return the next record, or None if there is none within ``timeout_s``. The previous one is then finished.

        Raises as iteration does.
        """
        left_s = _countdown(self._inner._cluster.clock, timeout_s)
        self._drop_lease_of_other_reader()
        while (record := self._take()) is None:
            if not self._lease_more(left_s()):
                break
        return record

    def run(
        self,
        handler: Callable[[ConsumerRecord[K, V]], object],
        *,
        stop_on_sigterm: bool | None = None,
        around: Around[ConsumerRecord[K, V]] | None = None,
    ) -> None:
        """Call ``handler`` with each record, in this thread, until ``stop``, SIGTERM or Ctrl-C.

        The rest is as in the asyncio version.

        Example:

            def handle(record):
                print(record.value)
                consumer.stop()  # otherwise it waits for more records

            with client.consumer("orders", group="audit") as consumer:
                consumer.run(handle)
        """
        hooked = with_hook(handler, around)
        if is_async(hooked):
            raise ConfigError("the handler is a coroutine function.", hint=USE_ASYNCIO)
        self._drop_lease_of_other_reader()
        with stopping_on_sigterm(stop_on_sigterm, self.stop, sys.exit):
            while not self._inner.is_stopped:
                self._handle_next(hooked)
        self._background.run(self._inner.commit_finished)

    def _handle_next(self, handler: Callable[[ConsumerRecord[K, V]], object]) -> None:
        record = None
        try:  # Ctrl-C may also come after ``poll`` has taken a record, and before the handler has it
            record = self._take() or self.poll(STOP_CHECK_S)
            if record is not None and (result := handler(record)) is not None and needs_await(result):
                raise ConfigError("the handler has returned a coroutine, which has not run.", hint=USE_ASYNCIO)
        except BaseException as error:
            self._lease = None
            if not self._background.stopped:
                self._background.call(partial(self._inner.run_failed, record, error))
            raise

    def stop(self) -> None:
        """Let ``run`` return after the current record. Returns at once. Any thread or signal handler may call this."""
        self._inner.stop()

    def _lease_more(self, timeout_s: float | None) -> bool:
        """Fetch records from the event loop's thread. Returns False if there are none within the timeout."""
        self._worker.refuse_inside("wait for a record")
        self._lease = lease = self._background.run(partial(self._inner.take_lease, AHEAD_MAX, 0.0, timeout_s))
        self._leased_to = _reader()
        return bool(lease.records)

    def _take(self) -> ConsumerRecord[K, V] | None:
        """Move on to the next record of the lease, or return None if it has no more."""
        while (lease := self._lease) is not None:
            index, records = lease.index + 1, lease.records
            if index >= len(records):
                self._lease = None
                break
            record = records[index] if self._decode is None else self._decoded(lease, index)
            lease.index = index
            if lease.taken_back:
                self._background.call_soon(self._inner.lease_moved)
                if not lease.shows(index):
                    continue
            if record is not None:
                return record
        return None

    def _decoded(self, lease: Lease, index: int) -> ConsumerRecord[K, V] | None:
        """Decode a record, or return None if it is skipped or was taken back.

        The previous record is finished before. If decoding fails, this record stays the next one.
        """
        assert self._decode is not None
        lease.done = lease.index
        if lease.taken_back:
            self._background.call_soon(self._inner.lease_moved)
            if not lease.shows(index):
                return None
        return self._decode(lease.records[index])

    def batches(self, max_records: int = 500, max_wait: float = 0.2) -> Iterator[list[ConsumerRecord[K, V]]]:
        """Iterate over lists of records, as the asyncio version does."""
        self._worker.refuse_inside("wait for records")
        self._lease = None
        if self._decode is None:
            return self._slices(self._inner.batches(max_records, max_wait), 1)
        return self._decoded_batches(self._decode, max_records, max_wait)

    def columns(self, max_records: int = 5_000) -> Iterator[RecordColumns[K, V]]:
        """Iterate over records as columns, as the asyncio version does."""
        self._worker.refuse_inside("wait for records")
        self._lease = None
        if self._decode is None:
            return self._slices(self._inner.columns(max_records), 1)
        return map(RecordColumns.of, self._decoded_batches(self._decode, max_records, None))

    def column_batches(
        self, max_records: int = 5_000, max_wait: float = 0.2, *, max_bytes: int | None = None
    ) -> Iterator[list[RecordColumns[K, V]]]:
        """Iterate over lists of columns, as the asyncio version does."""
        self._worker.refuse_inside("wait for records")
        self._lease = None
        if self._decode is None:
            return self._slices(self._inner.column_batches(max_records, max_wait, max_bytes=max_bytes), 1)
        return map(RecordColumns.by_partition, self._decoded_batches(self._decode, max_records, max_wait))

    def _decoded_batches(
        self, decode: Decode, max_records: int, max_wait: float | None
    ) -> Iterator[list[ConsumerRecord[K, V]]]:
        while True:
            lease: Lease = self._background.run(lambda: self._inner.take_lease(max_records, max_wait))
            result, failure = decode_records(decode, lease.records)
            shown: Sequence[int] = self._background.call(partial(self._inner.show, lease, len(result)))
            batch = [record for index in shown if (record := result[index]) is not None]
            if batch:
                yield batch
            elif failure is not None and not result:  # otherwise the next list starts with it and raises it
                raise failure

    def commit_nowait(self, offsets: Mapping[tuple[str, int], int] | None = None) -> "Future[None]":
        """Start a ``commit`` and return its future, which may be ignored."""

        async def work() -> None:
            await self._inner.commit_nowait(offsets)

        return self._background.begin(work)
