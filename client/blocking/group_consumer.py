"""The group consumer of the blocking SDK (sync.py)."""

from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from types import TracebackType
from typing import Generic, Self

from ottla.log.model import TopicPartition

from .. import group_consumer as _group_consumer
from ..consume.reader import Decode
from ..consume.unfinished_records import Lease
from ..errors import OttlaError
from ..records import ConsumerRecord, K, RecordColumns, V
from .threads import CallbackThread, LoopThread, blocking, forwarded
from .wrapper import AHEAD_MAX, BlockingWrapper, made_of


class GroupConsumer(BlockingWrapper, Generic[K, V]):
    """The blocking version of ``ottla.client.GroupConsumer``.

    Its callbacks run in a thread of their own and may use the consumer. They may not ask for records or call ``close``,
    since both would wait for the callback itself.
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

    def _drop_ahead(self) -> None:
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
        """Commit the finished records, leave the group and stop fetching. Idempotent."""
        self._worker.refuse_inside("close it")
        try:
            self._background.run(self._inner.close)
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
        return self

    def __next__(self) -> ConsumerRecord[K, V]:
        """Return the next record, and mark the previous one as finished. Waits without a timeout.

        Raises as the asyncio version does.
        """
        while True:
            lease = self._lease
            if lease is None:
                self._worker.refuse_inside("wait for a record")
                lease = self._lease = self._background.run(lambda: self._inner.take_lease(AHEAD_MAX))
            index, records = lease.index + 1, lease.records
            if index == len(records):
                self._lease = None
                continue
            record = records[index] if self._decode is None else self._decoded(lease, index)
            lease.index = index
            if lease.taken_back:
                self._background.tell(self._inner.lease_moved)
                if not lease.shows(index):
                    continue
            if record is not None:
                return record

    def _decoded(self, lease: Lease, index: int) -> ConsumerRecord[K, V] | None:
        """Decode a record, or return None if it is skipped or was taken back.

        The previous record is finished before. If decoding fails, this record stays the next one.
        """
        assert self._decode is not None
        lease.done = lease.index
        if lease.taken_back:
            self._background.tell(self._inner.lease_moved)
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
            made, failure = made_of(decode, lease.records)
            shown: Sequence[int] = self._background.call(partial(self._inner.show, lease, len(made)))
            batch = [record for index in shown if (record := made[index]) is not None]
            if batch:
                yield batch
            elif failure is not None and not made:  # otherwise the next list starts with it and raises it
                raise failure

    def commit_nowait(self, offsets: Mapping[tuple[str, int], int] | None = None) -> "Future[None]":
        """Start a ``commit`` and return its future, which may be ignored."""

        async def work() -> None:
            await self._inner.commit_nowait(offsets)

        return self._background.begin(work)
