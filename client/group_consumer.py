"""The consumer in a group, which reads its assigned partitions from the group's committed offsets.

The functions at the end give Connect and Streams access to state that is not part of the public class.
"""

import asyncio
import logging
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import partial
from operator import itemgetter
from types import TracebackType
from typing import Any, Generic, Self, cast

from ottla.common.durations import Duration, seconds_from_zero
from ottla.log.model import Offset, TopicPartition
from ottla.protocol.log_ends import with_plain_end
from ottla.protocol.offsets import AT_TIME, EARLIEST, LATEST

from .cluster.metadata import Cluster
from .consume.arguments import Subscribed, by_pair, check_batches, check_offset, check_times, pair
from .consume.offsets import look_up
from .consume.options import ConsumerOptions, NotAssigned, PartitionState, check_name, consumer_closed
from .consume.reader import Decode, Decoding
from .consume.single_reader import Loop, ReaderGuard
from .consume.unfinished_records import ColumnLease, Lease
from .errors import ConfigError, ConnectFailed, OttlaError
from .group.commits import OffsetAndMetadata
from .group.options import GroupOptions
from .group.partitions import Consumed, GroupPartitions, MakeMembership, in_callback
from .handlers import Around, run_handler, with_hook
from .holders import Holder, current_holder
from .metrics import ConsumerMetrics
from .records import ConsumerRecord, K, RecordColumns, V
from .signals import stopping_on_sigterm

log = logging.getLogger("ottla.client")

STOP_CHECK_S = 0.2
"""How soon an idle ``run`` notices ``stop``."""
TOPIC_PARTITION_OF = itemgetter(0, 1)
"""Returns a record's topic and partition."""
CANCELLED_COMMIT_S = 2.0
"""How long a cancelled consumer tries to commit."""


def _bytes_of(columns: RecordColumns[Any, Any]) -> int:
    return sum(map(len, filter(None, columns.values))) + sum(map(len, filter(None, columns.keys)))


class GroupConsumer(Generic[K, V]):
    """A consumer in a group, created by ``Client.consumer``.

    Use it as a context manager, and call ``run`` or iterate over it, in one task.

    With ``run``, a record is finished when its handler returns. In a loop, it is finished when the next one is
    requested, or when the block ends without an exception, unless the loop's task was cancelled, has failed or still
    runs. Automatic commits cover only finished records, so each record is handled at least once. Heartbeats run in
    their own task, so a consumer with a slow handler stays in the group.

    Example:

        async with client.consumer("orders", group="shipping") as consumer:
            async for records in consumer.batches(max_records=100):
                print([record.value for record in records])
                await consumer.commit()
                break
    """

    def __init__(
        self,
        cluster: Cluster,
        subscribed: Subscribed,
        group: str | None,
        start: str,
        options: ConsumerOptions,
        group_options: GroupOptions,
        join: MakeMembership,
        decoding: Decoding | None = None,
    ) -> None:
        options.check()
        group_options.check()
        if group == "":
            raise ConfigError("group is empty.", hint="Give a name, or leave it out.")
        check_name("group", "" if group is None else group, 255)
        start = with_plain_end(start)
        if not isinstance(start, str) or start not in (EARLIEST, LATEST):
            raise ConfigError(f"start is {start!r}.", hint='In a group, give "earliest" or "latest".')
        self._subscribed = subscribed
        self.group = group
        self._cluster = cluster
        self._start = start
        self._options = options
        self._group_options = group_options
        self._started_s = cluster.clock.monotonic()
        self._assigned = GroupPartitions(cluster, group, start, options, group_options, join, decoding or Decoding())
        self._fetcher, self._reader = self._assigned.fetcher, self._assigned.reader
        self._unfinished, self._commits = self._assigned.unfinished, self._assigned.commits
        self._membership = self._assigned.membership
        self._fetcher.continues_without = self._continues_without
        self._alone = ReaderGuard(self._assigned.note_cancellation)
        self._tasks: set[asyncio.Task[Any]] = set()
        self._started = self._closed = self._gone = self.is_stopped = False

    # --- lifecycle ----------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Look up the topics and start to join the group. Idempotent.

        Raises TopicNotFound, ConnectFailed, or OTTLA-CLOSED if the consumer is closed.
        """
        self._cluster.check_loop()
        if self._closed:
            raise consumer_closed()
        if self._started:
            return
        if self._subscribed.pattern is not None:
            await self._subscribed.refresh_matches()
        else:
            with suppress(ConnectFailed):  # requested again below
                await self._cluster.refresh(self._subscribed.topics)  # a cached topic may have been recreated
            for topic in self._subscribed.topics:
                await self._cluster.topic(topic, timeout_s=self._options.request_timeout_s)
        if self._closed:  # another task may have closed it meanwhile
            raise consumer_closed()
        if not self._started:
            self._started = True
            self._membership.start()
            self._spawn(self._assigned.commit_forever())

    def _continues_without(self, topic: str) -> bool:
        """Return whether there are or may be other topics to read, now that ``topic`` was deleted."""
        others = (name for name in self._subscribed.topics if name != topic)
        if self._subscribed.pattern is None and not any(map(self._cluster.known_topic, others)):
            return False
        self._membership.heartbeat_soon()  # it drops the partitions
        return True

    @property
    def topics(self) -> tuple[str, ...]:
        """The subscribed topics. With a pattern, the topics of the partitions that are being read."""
        if self._subscribed.pattern is None:
            return self._subscribed.topics
        return tuple(sorted({key.topic for key in self._fetcher.partitions}))

    @property
    def closed(self) -> bool:
        """Whether ``close`` was called."""
        return self._closed

    @property
    def member_id(self) -> str | None:
        """The id under which the group knows this consumer, or None while it is not in the group."""
        return self._membership.identity().member_id or None

    async def close(self) -> None:
        """Commit the finished records, leave the group and stop fetching. Idempotent.

        The current record counts as finished, as at the normal end of the block, unless an exception is being handled.
        """
        if sys.exception() is None:
            self._assigned.finish_at_close()
        if not self._closed:
            await self._close(self._group_options.commit_timeout_s)
            self._assigned.raise_unreported()

    async def _close(self, commit_timeout_s: float) -> None:
        if self._closed:
            return
        self._cluster.check_loop()
        with self._cluster.closing():
            await self._commit_and_leave(commit_timeout_s)

    async def _commit_and_leave(self, commit_timeout_s: float) -> None:
        self._closed = self._alone.may_be_taken = True
        self._assigned.take_back(list(self._fetcher.partitions.values()))
        self._fetcher.shut()
        try:
            await self._membership.stop()
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
            if self._assigned.auto_commit:
                await self._assigned.try_commit(self._assigned.finished(self._fetcher.partitions), commit_timeout_s)
            await self._assigned.run_final_callback()
        finally:
            if self._started:
                await self._membership.leave()
            self._gone = True  # only now, since ``on_revoked`` may still read positions and commit
            await self._fetcher.close()
            self._unfinished.forget(self._fetcher.partitions)
            self._fetcher.partitions.clear()

    def _check_open(self) -> None:
        """Raise an error if the consumer is closed."""
        if self._gone:
            raise consumer_closed()

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is None:
            self._assigned.finish_at_close()
        interrupted = kind is not None and not issubclass(kind, Exception)
        await self._close(CANCELLED_COMMIT_S if interrupted else self._group_options.commit_timeout_s)
        if kind is None:
            self._assigned.raise_unreported()

    def _spawn(self, work: Any) -> "asyncio.Task[Any]":
        task: asyncio.Task[Any] = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # --- reading -----------------------------------------------------------------------------------------------------

    def __aiter__(self) -> AsyncIterator[ConsumerRecord[K, V]]:
        return self._alone.looped(self._records)

    async def _records(self, loop: Loop) -> AsyncGenerator[ConsumerRecord[K, V], None]:
        """Do the same as repeated ``__anext__`` calls, but without a coroutine for each record."""
        await self._ready()
        self._alone.enter(loop)
        unfinished = self._unfinished
        while True:
            self._assigned.hand_to(current_holder())
            for record in self._reader.here():
                unfinished.record = record  # finishes the previous record
                yield record
            self._assigned.handler_is_back()  # a revocation that waits for it has already ended this batch
            with self._alone:
                await self._reader.turn()

    def __anext__(self) -> Coroutine[Any, Any, ConsumerRecord[K, V]]:
        """Return the next record, and mark the previous one as finished. Waits without a timeout.

        Raises CorruptBatchError, UndecodableRecord, LogTruncated, TopicNotFound, or RequestFailed with
        OFFSET_OUT_OF_RANGE. After each of these, ``seek`` continues the consumer. Also raises the error that ended the
        membership, and ConsumerBusy if another task reads.
        """
        # The holder is the caller, and not the short task in which ``asyncio.wait_for`` may run the coroutine.
        return cast("Coroutine[Any, Any, ConsumerRecord[K, V]]", self._next_record(current_holder(), None))

    async def poll(self, timeout_s: Duration) -> ConsumerRecord[K, V] | None:
        """Return the next record, or None if there is none within ``timeout_s``. The previous one is then finished.

        Raises as iteration does.
        """
        return await self._next_record(current_holder(), seconds_from_zero("timeout_s", timeout_s))

    async def _next_record(self, holder: Holder, timeout_s: float | None) -> ConsumerRecord[K, V] | None:
        await self._ready()
        record = self._reader.take()
        if record is None:
            with self._alone:
                record = await self._reader.poll(timeout_s)
        self._unfinished.record = record
        self._assigned.hand_to(holder)
        return record

    async def run(
        self,
        handler: Callable[[ConsumerRecord[K, V]], Awaitable[object] | object],
        *,
        stop_on_sigterm: bool | None = None,
        around: Around[ConsumerRecord[K, V]] | None = None,
    ) -> None:
        """Call ``handler`` with each record, one after the other, until ``stop``, SIGTERM or a cancellation.

        A record is finished only when the handler returns. If it or reading fails, ``run`` logs and raises that, and
        the record is the next to be read. So it is after a cancellation, such as that of Ctrl-C. A handler that is no
        coroutine function runs in a thread. ``around`` is a hook, as for ``Queue.run``.

        SIGTERM calls ``stop``, and a second one raises SystemExit. By default that applies unless the program, or its
        web server, has a handler of its own for the signal.

        Example:

            def handle(record):
                print(record.value)
                consumer.stop()  # otherwise it waits for more records

            async with client.consumer("orders", group="audit") as consumer:
                await consumer.run(handle)
        """
        hooked = with_hook(handler, around)
        loop = asyncio.get_running_loop()
        with stopping_on_sigterm(stop_on_sigterm, self.stop, partial(loop.call_soon_threadsafe, sys.exit)):
            await run_handler(self._poll_for_run, hooked, self._unfinished.show_done, self.run_failed)
        await self.commit_finished()

    async def _poll_for_run(self) -> ConsumerRecord[K, V] | None:
        """Return the next record, or None after ``stop``."""
        while not self.is_stopped:
            if (record := await self._next_record(current_holder(), STOP_CHECK_S)) is not None:
                return record
        return None

    def run_failed(self, record: ConsumerRecord[K, V] | None, error: BaseException) -> None:
        """Make the record whose handler has not returned the next to be read. None means that reading has failed."""
        self._assigned.rewind()
        if isinstance(error, Exception) and not self._closed:  # ``run`` may be in a task that nobody awaits
            where = "" if record is None else f" at {record.topic}-{record.partition}, offset {record.offset}"
            log.error("The consumer of group %s has stopped%s.", self.group, where, exc_info=error)

    async def commit_finished(self) -> None:
        """Commit at the end of ``run``, for a program that ends without closing the consumer."""
        self._unfinished.show_done()
        if self._assigned.auto_commit and not self._closed:
            finished = self._assigned.finished(self._fetcher.partitions)
            await self._assigned.try_commit(finished, self._group_options.commit_timeout_s)

    def stop(self) -> None:
        """Let ``run`` return after the current record. Returns at once. Any thread or signal handler may call this."""
        self.is_stopped = True

    def batches(self, max_records: int = 500, max_wait: float = 0.2) -> AsyncIterator[list[ConsumerRecord[K, V]]]:
        """Iterate over lists of 1 to ``max_records`` records.

        A list ends when it is full, or ``max_wait`` seconds after its first record. Its records are finished when the
        next list is requested.
        """
        check_batches(max_records, max_wait)
        return self._alone.looped(lambda loop: self._batches(loop, max_records, max_wait))

    async def _batches(
        self, loop: Loop, max_records: int, max_wait: float
    ) -> AsyncGenerator[list[ConsumerRecord[K, V]], None]:
        await self._ready()
        self._alone.enter(loop)
        while True:
            batch = await self._next_batch(max_records, max_wait)
            self._unfinished.lease(Lease(batch))
            if batch:
                yield batch

    def columns(self, max_records: int = 5_000) -> AsyncIterator[RecordColumns[K, V]]:
        """Iterate over records as columns: lists of 1 to ``max_records`` keys, values and so on, of one partition.

        This is the fastest way to read, because no object is created for each record. It waits only for the first
        record of each item. The records of an item are finished when the next item is requested.
        """
        check_batches(max_records, 0)
        return self._alone.looped(lambda loop: self._columns(loop, max_records))

    async def _columns(self, loop: Loop, max_records: int) -> AsyncGenerator[RecordColumns[K, V], None]:
        await self._ready()
        self._alone.enter(loop)
        while True:
            if not self._reader.decodes:
                yield await self._next_columns(max_records)
                continue
            batch = await self._next_batch(max_records, None)
            self._unfinished.lease(Lease(batch))
            if batch:
                yield RecordColumns.of(batch)

    async def _next_columns(self, max_records: int) -> RecordColumns[K, V]:
        await self._ready()
        with self._alone:
            while (found := self._reader.take_columns(max_records)) is None:
                await self._reader.turn()
        # The first record stands for all of them, since they are finished together.
        self._unfinished.record = next(found.records())
        self._assigned.hand_to(current_holder())
        return found

    def column_batches(
        self, max_records: int = 5_000, max_wait: float = 0.2, *, max_bytes: int | None = None
    ) -> AsyncIterator[list[RecordColumns[K, V]]]:
        """Iterate over lists of 1 to ``max_records`` records, as ``batches`` does, but as columns of each partition.

        Without codecs, a list also ends once its keys and values have ``max_bytes``. It may exceed that by up to
        ``prefetch_bytes``.
        """
        check_batches(max_records, max_wait)
        return self._alone.looped(lambda loop: self._column_batches(loop, max_records, max_wait, max_bytes))

    async def _column_batches(
        self, loop: Loop, max_records: int, max_wait: float, max_bytes: int | None
    ) -> AsyncGenerator[list[RecordColumns[K, V]], None]:
        await self._ready()
        self._alone.enter(loop)
        while True:
            if self._reader.decodes:
                records = await self._next_batch(max_records, max_wait)
                found = RecordColumns.by_partition(records)
            else:
                found = await self._next_column_batch(max_records, max_wait, max_bytes)
                records = [next(columns.records()) for columns in found]  # the first one stands for its partition
            self._unfinished.lease(Lease(records))
            if found:
                yield found

    async def _next_column_batch(
        self, max_records: int, max_wait: float, max_bytes: int | None = None
    ) -> list[RecordColumns[K, V]]:
        await self._ready()
        with self._alone:
            while (first := self._reader.take_columns(max_records)) is None:
                await self._reader.turn()
            lease = ColumnLease()
            lease.add(first)
            self._unfinished.lease(lease)
            try:
                size = 0 if max_bytes is None else _bytes_of(first)
                async with aclosing(self._reader.more_columns(max_records - len(first.offsets), max_wait)) as rest:
                    while (max_bytes is None or size < max_bytes) and (more := await anext(rest, None)) is not None:
                        lease.add(more)
                        size += 0 if max_bytes is None else _bytes_of(more)
                if self._closed:  # by another task; other members own the partitions now
                    raise consumer_closed()
            except BaseException:
                self._give_back(lease)
                raise
        self._assigned.hand_to(current_holder())
        return lease.columns

    async def _next_batch(
        self, max_records: int, max_wait: float | None, timeout_s: float | None = None
    ) -> list[ConsumerRecord[K, V]]:
        await self._ready()
        with self._alone:
            if (first := self._reader.take() or await self._reader.poll(timeout_s)) is None:
                return []
            batch = [first]
            lease = Lease(batch, filling=True)  # ``fill`` adds more records
            self._unfinished.lease(lease)
            try:
                await self._reader.fill(batch, max_records, max_wait)
                if self._closed:  # by another task; other members own the partitions now
                    raise consumer_closed()
            except BaseException:
                self._give_back(lease)
                raise
        self._assigned.hand_to(current_holder())
        revoked = set(map(TOPIC_PARTITION_OF, batch)) - self._fetcher.partitions.keys()  # meanwhile
        if not revoked:
            return batch
        kept = [record for record in batch if TOPIC_PARTITION_OF(record) not in revoked]
        self._unfinished.give_back(len(batch) - len(kept))
        return kept

    def _give_back(self, lease: Lease) -> None:
        """Make these records, which the user has not seen, the next to be read. They are not finished."""
        for key in {TopicPartition(record.topic, record.partition) for record in lease.records}:
            first = self._unfinished.first_of(key)
            if first is not None:
                self._fetcher.seek(self._fetcher.partitions[key], Offset(first))
        self._unfinished.give_back(lease.ahead)
        self._unfinished.finish()

    def decode_elsewhere(self) -> Decode | None:
        """Leave decoding to another thread, as ``RecordReader.decode_elsewhere`` does."""
        return self._reader.decode_elsewhere()

    async def take_lease(self, max_records: int, max_wait: float | None = 0.0, timeout_s: float | None = None) -> Lease:
        """Return records for a handler in another thread, which handles them one by one, or none after a timeout.

        The caller advances ``Lease.index``. If records were taken back, it must also call ``lease_moved``.
        """
        while not (batch := await self._next_batch(max_records, max_wait, timeout_s)):
            if timeout_s is not None:
                self._unfinished.finish()
                return Lease([])
        lease = Lease(batch, one_by_one=True)
        lease.index = -1  # the handler has not reached the first record
        self._unfinished.lease(lease)
        return lease

    def show(self, lease: Lease, count: int) -> Sequence[int]:
        """Give the handler the first ``count`` records of a lease as one list. The others are read again.

        Returns the indices of the records that the handler may see. The rest was taken back meanwhile.
        """
        shown: Sequence[int] = range(count)
        if lease.taken_back:
            shown = [index for index in shown if lease.shows(index)]
        lease.index = count - 1
        if count < len(lease.records):
            self._assigned.take_back(list(self._fetcher.partitions.values()))
        if shown:
            self._unfinished.lease(Lease([lease.records[index] for index in shown]))
        else:
            self._unfinished.finish()
        return shown

    def lease_moved(self) -> None:
        """Note that the handler of a lease has moved on to its next record."""
        self._unfinished.moved()

    async def _ready(self) -> None:
        if self._alone.may_be_taken:
            await self.start()
            self._alone.check()
        self._assigned.rewind_interrupted()
        self._assigned.hand_to(None)
        self._assigned.handler_is_back()

    # --- commits -----------------------------------------------------------------------------------------------------

    def take_part(self, fail: Callable[[Exception], object]) -> Consumed:
        """Take part in a transaction, which then commits or takes back what is returned. See ``Consumed``."""
        self._check_open()
        return self._assigned.take_part(fail)

    async def commit(self, offsets: Mapping[tuple[str, int], int] | None = None) -> None:
        """Commit all records returned so far, including the current one, or the given offsets.

        ``offsets`` has the offset of the next record by (topic, partition). In a callback, the current record is not
        committed, since the handler may still be working on it; nor is one whose task was interrupted. Raises
        CommitFailed if the group has continued without this member, or OttlaError if the coordinator is not reachable
        within ``commit_timeout_s``.
        """
        await self._commits.commit(self._offsets_to_commit(offsets), timeout_s=self._group_options.commit_timeout_s)

    def commit_nowait(self, offsets: Mapping[tuple[str, int], int] | None = None) -> "asyncio.Task[None]":
        """Start a ``commit`` of the current positions, and return its task, which may be ignored."""
        work = self._commits.commit(self._offsets_to_commit(offsets), timeout_s=self._group_options.commit_timeout_s)
        task = self._spawn(work)
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
        return task

    def _offsets_to_commit(
        self, offsets: Mapping[tuple[str, int], int] | None
    ) -> dict[TopicPartition, OffsetAndMetadata]:
        self._check_open()
        self._fetcher.check()
        if offsets is None:
            if isinstance(sys.exception(), asyncio.CancelledError):  # in a ``finally`` clause
                self._assigned.note_cancellation()
            self._assigned.rewind_interrupted()
            if not in_callback.get():
                self._unfinished.show_done()
            return self._assigned.finished(self._fetcher.partitions)
        given = by_pair("offsets", offsets)
        for offset in given.values():
            check_offset(offset)
        partitions = ((self._partition(*key), offset) for key, offset in given.items())
        return {
            found.key: OffsetAndMetadata(offset, found.trail.before(offset), found.target.topic_id)
            for found, offset in partitions
        }

    @property
    def last_commit_error(self) -> OttlaError | None:
        """The error of the last automatic commit, or None if it succeeded."""
        return self._assigned.last_commit_error

    async def committed(self, *keys: tuple[str, int]) -> dict[TopicPartition, int | None]:
        """Return the group's committed offsets, or None for partitions without one. The default is the assignment.

        Raises OttlaError.
        """
        self._check_open()
        wanted = [pair(key) for key in keys] or list(self._fetcher.partitions)
        found = await self._commits.fetch(wanted)
        return {key: found[key].offset if key in found else None for key in wanted}

    def metrics(self) -> ConsumerMetrics:
        """Return the consumer's metrics."""
        partitions = self._fetcher.partitions.values()
        return ConsumerMetrics(
            group=self.group,
            topics=self.topics,
            partitions=len(partitions),
            records_read=self._reader.records_read - self._unfinished.unshown,
            unreadable_records=self._reader.unreadable_records,
            buffered_bytes=self._fetcher.read_ahead.buffered_bytes,
            lag=sum(lag or 0 for lag in self.lag().values()),
            commits=self._commits.count,
            commit_latency_ms_p50=self._commits.latencies_s.percentile_ms(50),
            commit_latency_ms_p99=self._commits.latencies_s.percentile_ms(99),
            seconds=self._cluster.clock.monotonic() - self._started_s,
        )

    # --- positions ---------------------------------------------------------------------------------------------------

    @property
    def assignment(self) -> frozenset[TopicPartition]:
        """The partitions that are assigned to this consumer."""
        return frozenset(self._fetcher.partitions)

    def position(self, topic: str, partition: int) -> int | None:
        """Return the offset of the next record, or None while it is being looked up."""
        return self._position(self._partition(topic, partition))

    def _position(self, partition: PartitionState) -> int | None:
        unseen = self._unfinished.unseen(partition.key)
        return partition.position if unseen is None else unseen

    def lag(self) -> dict[TopicPartition, int | None]:
        """Return, by partition, the number of records between the position and the last known end of the log.

        The end is None until the first response. For partitions that are not being fetched, because they are paused or
        their buffer is full, it is a few seconds old at most.
        """
        return {key: partition.lag(self._position(partition)) for key, partition in self._fetcher.partitions.items()}

    async def seek(self, topic: str, partition: int, offset: int | str) -> None:
        """Continue at an offset, "earliest" or "latest". This also continues a partition that failed.

        Raises NotAssigned if the partition is not assigned to this consumer.
        """
        target = self._partition(topic, partition)
        if isinstance(offset, str):
            offset = (await self._boundary_offsets((target.key,), offset))[target.key]
        check_offset(offset)
        target = self._partition(topic, partition)
        self._assigned.take_back([target])
        self._unfinished.forget((target.key,))
        self._fetcher.seek(target, Offset(offset))
        target.restart_at = Offset(offset)

    def pause(self, *keys: tuple[str, int]) -> None:
        """Return no more records of these partitions until ``resume``. Without arguments it pauses all."""
        partitions = self._named(keys)
        self._assigned.take_back(partitions)
        self._fetcher.pause(partitions)

    def resume(self, *keys: tuple[str, int]) -> None:
        """Undo ``pause``. Without arguments it resumes all partitions."""
        self._fetcher.resume(self._named(keys))

    async def beginning_offsets(self) -> dict[TopicPartition, int]:
        """Return the first available offset of each assigned partition. Raises OttlaError."""
        return await self._boundary_offsets(self._fetcher.partitions, EARLIEST)

    async def end_offsets(self) -> dict[TopicPartition, int]:
        """Return the offset after the last readable record of each assigned partition. Raises OttlaError."""
        return await self._boundary_offsets(self._fetcher.partitions, LATEST)

    async def offsets_for_times(self, timestamps_ms: Mapping[tuple[str, int], int]) -> dict[TopicPartition, int | None]:
        """Return, by partition, the offset of the first record at or after a timestamp, or None without such a record.

        The argument maps (topic, partition) pairs to milliseconds since 1970. Raises OttlaError.
        """
        self._check_open()
        check_times(timestamps_ms)
        found: dict[TopicPartition, int | None] = {}
        for (topic, number), timestamp_ms in by_pair("timestamps_ms", timestamps_ms).items():
            target = self._partition(topic, number)
            found.update(await self._list_offsets((target,), AT_TIME, timestamp_ms))
        return found

    async def _boundary_offsets(self, keys: Iterable[TopicPartition], position: str) -> dict[TopicPartition, int]:
        position = with_plain_end(position)
        if position not in (EARLIEST, LATEST):
            raise ConfigError(f"offset is {position!r}.", hint='Give a number, "earliest" or "latest".')
        self._check_open()
        found = await self._list_offsets([self._partition(*key) for key in keys], position, None)
        return {key: offset for key, offset in found.items() if offset is not None}

    async def _list_offsets(
        self, partitions: Iterable[PartitionState], position: str, timestamp_ms: int | None
    ) -> dict[TopicPartition, int | None]:
        options = self._options
        return await look_up(
            self._cluster,
            partitions,
            position,
            timeout_s=options.request_timeout_s,
            timestamp_ms=timestamp_ms,
            committed=options.committed,
        )

    def _named(self, keys: tuple[tuple[str, int], ...]) -> list[PartitionState]:
        self._check_open()
        return [self._partition(*pair(key)) for key in keys or self._fetcher.partitions]

    def _partition(self, topic: str, partition: int) -> PartitionState:
        self._check_open()
        found = self._fetcher.partitions.get(pair((topic, partition)))
        if found is None:
            self._fetcher.check()
            hint = "Use a partition of its assignment."
            raise NotAssigned(f"{topic}-{partition} is not assigned to this consumer.", hint=hint)
        return found


# --- access for Connect and Streams -----------------------------------------------------------------------------------


def hand_records_on(consumer: GroupConsumer[Any, Any]) -> None:
    """Declare that records outlive the task that reads them, so they do not come again if that task is cancelled."""
    consumer._assigned.watches_holder = False


def topic_id_of(consumer: GroupConsumer[Any, Any], topic: str, partition: int) -> str:
    """Return the id of the topic from which a group consumer reads an assigned partition. Raises NotAssigned."""
    return consumer._partition(topic, partition).target.topic_id


async def fetch_commits(
    consumer: GroupConsumer[Any, Any], keys: Iterable[tuple[str, int]]
) -> dict[tuple[str, int], tuple[int, str]]:
    """Return the committed offset and metadata of assigned partitions, unless they name another topic id."""
    found = await consumer._assigned.commits.fetch(map(pair, keys))
    return {
        key: (commit.offset, commit.metadata)
        for key, commit in found.items()
        if commit.offset is not None and commit.topic_id in (None, topic_id_of(consumer, *key))
    }


async def fetch_topic_commits(
    consumer: GroupConsumer[Any, Any], topic: str, partitions: int
) -> dict[int, tuple[int, str]]:
    """Return the offset and metadata of the group's commits in a topic, also for the partitions of other members."""
    found = await consumer._assigned.commits.fetch(pair((topic, number)) for number in range(partitions))
    return {key[1]: (commit.offset, commit.metadata) for key, commit in found.items() if commit.offset is not None}


def stable_offsets(consumer: GroupConsumer[Any, Any]) -> dict[tuple[str, int], int | None]:
    """Return the last stable offsets of the partitions in which an open transaction hides records."""
    return {key: found.high_watermark for key, found in consumer._fetcher.partitions.items() if found.is_unstable}


async def commit_with_metadata(
    consumer: GroupConsumer[Any, Any], commits: Mapping[tuple[str, int], tuple[int, str]]
) -> None:
    """Commit an offset and its metadata for assigned partitions. Raises what ``GroupConsumer.commit`` raises."""
    offsets = {}
    for key, (offset, metadata) in commits.items():
        found = consumer._partition(*key)
        offsets[found.key] = OffsetAndMetadata(offset, found.trail.before(offset), found.target.topic_id, metadata)
    await consumer._assigned.commits.commit(offsets, timeout_s=consumer._options.request_timeout_s)


def finished_offsets(consumer: GroupConsumer[Any, Any], keys: Iterable[tuple[str, int]]) -> dict[tuple[str, int], int]:
    """Return the offsets that an automatic commit would store for these partitions."""
    return {key: position.offset for key, position in consumer._assigned.finished(map(pair, keys)).items()}


def uncommitted_offsets(consumer: GroupConsumer[Any, Any]) -> dict[tuple[str, int], int]:
    """Return the ``finished_offsets`` of the partitions in which the consumer has read something, if only a marker."""
    return finished_offsets(consumer, [key for key, found in consumer._fetcher.partitions.items() if found.has_read])


def has_backlog(consumer: GroupConsumer[Any, Any]) -> bool:
    """Return whether the partitions of a group consumer have records that it has not returned, or that is unknown."""
    return any(
        found.failures or found.lag(consumer._position(found)) != 0 for found in consumer._fetcher.partitions.values()
    )


def has_unfinished(consumer: GroupConsumer[Any, Any]) -> bool:
    """Return whether a group consumer has returned records that are not finished, or collects some for a batch."""
    return any(consumer._unfinished.first_of(key) is not None for key in consumer._fetcher.partitions)


def is_at_end(consumer: GroupConsumer[Any, Any], topic: str, partition: int) -> bool:
    """Return whether a group consumer has returned all records of a partition.

    That is not so if its last fetch has failed, or an open transaction hides records.
    """
    found = consumer._fetcher.partitions.get(TopicPartition(topic, partition))
    if found is None or found.failures or found.is_unstable:
        return False
    return found.lag(consumer._position(found)) == 0
