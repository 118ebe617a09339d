"""The consumer in a group, which reads its assigned partitions from the group's committed offsets.

The functions at the end give Connect and Streams access to state that is not part of the public class.
"""

import asyncio
import sys
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import aclosing, suppress
from functools import partial
from types import TracebackType
from typing import Any

from ottla.common.durations import Duration
from ottla.common.tasks import retrieve_exception
from ottla.log.model import Offset, TopicPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.offsets import EARLIEST, LATEST
from ottla.protocol.topic_patterns import matching

from .base_consumer import BaseConsumer
from .cluster.grants import advising_grants, to_consume
from .cluster.metadata import Cluster
from .consume.arguments import by_pair, check_batches, check_offset, check_times, checked_offsets, pair
from .consume.options import ConsumerOptions, NotAssigned, PartitionState, check_name, consumer_closed
from .consume.reader import Decoding
from .consume.start_offsets import StartOffsets
from .consume.starts import Start
from .consume.subscribed import Subscribed
from .consume.unfinished_records import ColumnDelivery
from .errors import ConfigError, ConnectFailed, OttlaError, RequestFailed
from .group.commits import OffsetAndMetadata, ToCommit
from .group.following import FollowingMembership
from .group.missed_records import require_tombstones
from .group.options import GroupOptions
from .group.partitions import Consumed, GroupPartitions, MakeMembership, in_callback
from .metrics import ConsumerMetrics
from .records import K, RecordColumns, V
from .runtime.cleanup import despite_cancellation

CANCELLED_COMMIT_S = 2.0
"""How long a cancelled consumer tries to commit."""


def _bytes_of(columns: RecordColumns[Any, Any]) -> int:
    return sum(map(len, filter(None, columns.values))) + sum(map(len, filter(None, columns.keys)))


LOAD_POLL_S = 0.1


class GroupConsumer(BaseConsumer[K, V]):
    """A consumer in a group, created by ``Client.consumer``.

    Use it as a context manager, and call ``run`` or iterate over it, in one task.

    A record is finished when the handler of ``run`` returns, when its loop asks for the next one, or when you commit.
    Leaving a loop finishes nothing, not even with ``break``. Automatic commits cover only finished records, so each
    record is handled at least once. Heartbeats run in their own task, so a consumer with a slow handler stays in the
    group, unless the handler blocks the event loop.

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
        start: Start,
        options: ConsumerOptions,
        group_options: GroupOptions,
        join: MakeMembership,
        decoding: Decoding | None = None,
    ) -> None:
        super().__init__(cluster, options, decoding, f"group {group}")
        group_options.check()
        if group == "":
            raise ConfigError("group is empty.", hint="Give a name, or leave it out.")
        check_name("group", "" if group is None else group, 255)
        self._start = StartOffsets(cluster, start, options, has_one_topic=len(subscribed.topics) == 1)
        self._subscribed = subscribed
        self.group = self._group = group
        self._group_options = group_options
        self._assigned = GroupPartitions(
            cluster, group, self._start, group_options, join, self._fetcher, self._unfinished
        )
        self._commits, self._membership = self._assigned.commits, self._assigned.membership
        self._fetcher.continues_without = self._continues_without
        self._fetcher.needs = to_consume(subscribed.topics, group)
        if group is not None:  # it rejoins only when the handler has finished the records of the old history
            self._fetcher.forget = lambda keys: None
            self._start.fetch_commits = self._commits.fetch
        self._repeats_unfinished = group is not None
        self._tasks = self._assigned.tasks
        self._started = self._gone = False

    # --- lifecycle ----------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Look up the topics and the start offsets, and begin to join the group, if any. Idempotent.

        Raises TopicNotFound, ConnectFailed, or OTTLA-CLOSED if the consumer is closed.
        """
        self._cluster.check_loop()
        if self.closed:
            raise consumer_closed()
        if self._started:
            return
        if self._cluster.is_distant:
            self._cluster.open_ahead("fetch")
            self._assigned.find_coordinator_ahead()
        if self._subscribed.pattern is not None:
            await self._subscribed.refresh_matches()
        else:
            with suppress(ConnectFailed):  # requested again below
                await self._cluster.refresh(self._subscribed.topics)  # a cached topic may have been recreated
            with advising_grants(self._fetcher.needs):
                for topic in self._subscribed.topics:
                    await self._cluster.topic(topic, timeout_s=self._options.request_timeout_s)
        await self._start.look_up(self._subscribed.topics)
        await self._start.check_offsets(in_group=True)
        if self.closed:  # another task may have closed it meanwhile
            raise consumer_closed()
        if not self._started:
            self._started = True
            self._membership.start()
            if self._cluster.is_distant:
                self._tasks.begin(self._start.look_up_earliest(self._subscribed.topics))
            self._tasks.begin(self._assigned.commit_forever())

    def _continues_without(self, topic: str) -> bool:
        """Whether the consumer should go on after ``topic`` was deleted: it has a pattern, or other topics remain."""
        others = (name for name in self._subscribed.topics if name != topic)
        if self._subscribed.pattern is None and not any(map(self._cluster.known_topic, others)):
            return False
        self._membership.heartbeat_soon()  # it drops the partitions
        return True

    def _read_topics(self) -> Iterable[str]:
        return self._subscribed.topics

    def _would_read(self, topic: str) -> bool:
        pattern = self._subscribed.pattern
        return super()._would_read(topic) if pattern is None else bool(matching(pattern, [topic]))

    @property
    def topics(self) -> tuple[str, ...]:
        """The subscribed topics. With a pattern, the topics of the partitions that are being read."""
        if self._subscribed.pattern is None:
            return self._subscribed.topics
        return tuple(sorted({key.topic for key in self._fetcher.partitions}))

    @property
    def member_id(self) -> str | None:
        """This consumer's member id, or None if it has no group, or waits for a classic group to assign it an id."""
        return self._membership.identity().member_id or None

    async def close(self) -> None:
        """Commit the finished records if auto-commit is on, leave the group if any, and stop fetching. Idempotent."""
        if not self.closed:
            await self._close(self._group_options.commit_timeout_s)
            self._assigned.raise_unreported()

    async def _close(self, commit_timeout_s: float) -> None:
        if self.closed:
            return
        self._cluster.check_loop()
        self._shut()
        with self._cluster.closing():
            await despite_cancellation(self._commit_and_leave(commit_timeout_s))

    async def _commit_and_leave(self, commit_timeout_s: float) -> None:
        try:
            await self._membership.stop()
            await self._tasks.stop()
            if self._assigned.auto_commit:
                finished = self._assigned.finished(self._fetcher.partitions, is_last=True)
                await self._assigned.try_commit(finished, commit_timeout_s)
            await self._assigned.run_final_callback()
            self._assigned.explain_polling()
        finally:
            if self._started:
                await self._membership.leave()
            self._gone = True  # only now, since ``on_revoked`` may still read positions and commit
            await self._fetcher.close()
            self._unfinished.forget(self._fetcher.partitions)
            self._fetcher.partitions.clear()

    def _check_open(self) -> None:
        if self._gone:
            raise consumer_closed()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        interrupted = kind is not None and not issubclass(kind, Exception)
        await self._close(CANCELLED_COMMIT_S if interrupted else self._group_options.commit_timeout_s)
        if kind is None:
            self._assigned.raise_unreported()

    # --- reading -----------------------------------------------------------------------------------------------------

    async def _after_run(self) -> None:
        """Commit the finished records if auto-commit is on, in case ``close`` is not called."""
        if self._assigned.auto_commit and not self.closed:
            finished = self._assigned.finished(self._fetcher.partitions)
            await self._assigned.try_commit(finished, self._group_options.commit_timeout_s)

    def column_batches(
        self, max_records: int = 5_000, max_wait: Duration = 0.2, *, max_bytes: int | None = None
    ) -> AsyncIterator[list[RecordColumns[K, V]]]:
        """Iterate over lists of 1 to ``max_records`` records, as ``batches`` does, but as columns of each partition.

        Without codecs and interceptors, a list also ends once its keys and values have ``max_bytes``. It may exceed
        that by the prefetched records of one partition.
        """
        wait_s = check_batches(max_records, max_wait)
        return self._items(partial(self._next_column_batch, max_records, wait_s, max_bytes))

    async def _next_column_batch(
        self, max_records: int, max_wait: float, max_bytes: int | None, reader: object
    ) -> list[RecordColumns[K, V]]:
        if self._reader.decodes:
            return RecordColumns.by_partition(await self._next_batch(max_records, max_wait, None, reader))
        await self._ready(reader)
        with self._collecting(delivery := ColumnDelivery()):
            delivery.add(first := await self._reader.next_columns(max_records))
            size = 0 if max_bytes is None else _bytes_of(first)
            async with aclosing(self._reader.more_columns(max_records - len(first.offsets), max_wait)) as rest:
                while (max_bytes is None or size < max_bytes) and (more := await anext(rest, None)) is not None:
                    delivery.add(more)
                    size += 0 if max_bytes is None else _bytes_of(more)
        self._unfinished.deliver(delivery, len(delivery.records))
        return list(delivery.columns.values())

    # --- commits -----------------------------------------------------------------------------------------------------

    def take_part(self, fail: Callable[[Exception], object]) -> Consumed:
        """Join a transaction, which will commit or rewind the positions. ``fail`` makes the transaction abort-only."""
        self._check_open()
        return self._assigned.take_part(fail)

    async def commit(self, offsets: Mapping[tuple[str, int], int] | None = None) -> None:
        """Commit all records returned so far, including the current one, or the given offsets.

        ``offsets`` has the offset of the next record by (topic, partition). In a rebalance callback, the current record
        is not committed, since the handler may still be working on it. A record is also left out if its task is
        being cancelled, or if another handler of a concurrent ``run`` has it. Raises CommitFailed if the group has
        continued without this member, or OttlaError if the coordinator is not reachable within ``commit_timeout_s``.
        """
        await self._commits.commit(self._offsets_to_commit(offsets), timeout_s=self._group_options.commit_timeout_s)

    def commit_nowait(self, offsets: Mapping[tuple[str, int], int] | None = None) -> "asyncio.Task[None]":
        """Start a ``commit`` of the current positions or of ``offsets``, and return its task, which may be ignored."""
        work = self._commits.commit(self._offsets_to_commit(offsets), timeout_s=self._group_options.commit_timeout_s)
        task = self._tasks.begin(work)
        task.add_done_callback(retrieve_exception)
        return task

    def _offsets_to_commit(
        self, offsets: Mapping[tuple[str, int], int] | None
    ) -> dict[TopicPartition, OffsetAndMetadata]:
        self._check_open()
        self._fetcher.check()
        self._assigned.knows_to_commit = True
        if offsets is None:
            is_cancelled = isinstance(sys.exception(), asyncio.CancelledError)  # in a ``finally`` clause
            if not in_callback.get() and not is_cancelled:
                self._unfinished.acknowledge()
            self._unfinished.release_polled()
            return self._assigned.finished(self._fetcher.partitions)
        given = checked_offsets(offsets)
        self._assigned.parked.check(given, self._fetcher.partitions)
        positions = {key: OffsetAndMetadata.at(self._partition(*key), offset) for key, offset in given.items()}
        self._assigned.check_topic_ids(positions)
        self._unfinished.acknowledge_before(given)
        return positions

    @property
    def last_commit_error(self) -> OttlaError | None:
        """The error of the last automatic commit, or None if it succeeded."""
        return self._assigned.last_commit_error

    async def committed(self, *keys: tuple[str, int]) -> dict[TopicPartition, int | None]:
        """Return the group's committed offset, or None, for each (topic, partition) in ``keys``.

        Without ``keys``, it covers all assigned partitions. Raises OttlaError.
        """
        self._check_open()
        wanted = [pair(key) for key in keys] or list(self._fetcher.partitions)
        found = await self._commits.fetch(wanted)
        return {key: found[key].offset if key in found else None for key in wanted}

    def metrics(self) -> ConsumerMetrics:
        """Return the consumer's metrics."""
        return self._metrics(
            self.group,
            self.topics,
            commits=self._commits.count,
            commit_latency_ms_p50=self._commits.latencies_s.percentile_ms(50),
            commit_latency_ms_p99=self._commits.latencies_s.percentile_ms(99),
        )

    # --- positions ---------------------------------------------------------------------------------------------------

    @property
    def assignment(self) -> frozenset[TopicPartition]:
        """The partitions that are assigned to this consumer."""
        return frozenset(self._fetcher.partitions)

    def position(self, topic: str, partition: int) -> int | None:
        """Return the offset of the next record, or None while it is being looked up."""
        return self._position(self._partition(topic, partition))

    def lag(self) -> dict[TopicPartition, int | None]:
        """Return, by partition, the number of offsets between the position and the last known end of the log.

        The lag is None until the first response. For partitions that are not being fetched, because they are paused or
        their buffer is full, the end offset is looked up every few seconds.
        """
        return self._lag()

    async def seek(self, topic: str, partition: int, offset: int | str) -> None:
        """Continue at an offset, "earliest" or "latest". This also continues a partition that failed.

        Raises NotAssigned if the partition is not assigned to this consumer.
        """
        target = self._partition(topic, partition)
        if isinstance(offset, str):
            offset = (await self._boundary_offsets((target,), offset))[target.key]
        check_offset(offset)
        target = self._partition(topic, partition)
        self._unfinished.seek(target, Offset(offset))
        target.restart_at = Offset(offset)

    def pause(self, *keys: tuple[str, int]) -> None:
        """Return no more records of these partitions until ``resume``. Without arguments it pauses all.

        A partition that is revoked and assigned again is no longer paused.
        """
        partitions = self._named(keys)
        self._unfinished.withdraw({partition.key for partition in partitions})
        self._fetcher.pause(partitions)

    def resume(self, *keys: tuple[str, int]) -> None:
        """Undo ``pause``. Without arguments it resumes all partitions."""
        self._fetcher.resume(self._named(keys))

    async def beginning_offsets(self) -> dict[TopicPartition, int]:
        """Return the first available offset of each assigned partition. Raises OttlaError."""
        return await self._boundary_offsets(self._owned(), EARLIEST)

    async def end_offsets(self) -> dict[TopicPartition, int]:
        """Return the offset after the last readable record of each assigned partition. Raises OttlaError."""
        return await self._boundary_offsets(self._owned(), LATEST)

    async def offsets_for_times(self, timestamps_ms: Mapping[tuple[str, int], int]) -> dict[TopicPartition, int | None]:
        """Return, by partition, the offset of the first record at or after a timestamp, or None without such a record.

        The argument maps (topic, partition) pairs to milliseconds since 1970. Raises OttlaError.
        """
        self._check_open()
        check_times(timestamps_ms)
        given = by_pair("timestamps_ms", timestamps_ms)
        return await self._offsets_at({self._partition(*key): at_ms for key, at_ms in given.items()})

    def _owned(self) -> list[PartitionState]:
        self._check_open()
        return list(self._fetcher.partitions.values())

    def _named(self, keys: tuple[tuple[str, int], ...]) -> list[PartitionState]:
        self._check_open()
        return [
            self._partition(*pair(key)) for key in keys or (*self._fetcher.partitions, *self._assigned.parked.keys())
        ]

    def _partition(self, topic: str, partition: int) -> PartitionState:
        self._check_open()
        key = pair((topic, partition))
        found = self._fetcher.partitions.get(key) or self._assigned.parked.find(key)
        if found is None:
            self._fetcher.check()
            hint = "Use a partition of its assignment."
            raise NotAssigned(f"{topic}-{partition} is not assigned to this consumer.", hint=hint)
        return found


# --- access for Connect and Streams -----------------------------------------------------------------------------------


def hand_records_on(consumer: GroupConsumer[Any, Any]) -> None:
    """Declare that other tasks process the records, so that a new loop does not get them again."""
    consumer._repeats_unfinished = False


def end_at_move(consumer: GroupConsumer[Any, Any]) -> None:
    """Do not join the group at a new primary, because the caller replaces the consumer after ``until_moved``."""
    assert isinstance(consumer._membership, FollowingMembership)
    consumer._membership.rejoins = False


def resume_expired_offsets(consumer: GroupConsumer[Any, Any]) -> None:
    """Continue even at expired offsets. Coordinators do not recognize a Streams application without its registry."""
    consumer._commits.resumes_expired = True


def decide_commits(consumer: GroupConsumer[Any, Any], to_commit: ToCommit) -> None:
    """Let a function decide what transactions commit for each of the consumer's partitions."""
    consumer._commits.to_commit = to_commit


def last_commit(consumer: GroupConsumer[Any, Any], topic: str, partition: int) -> tuple[int, str] | None:
    """Return the committed offset and metadata of an assigned partition, if the consumer commits in transactions."""
    return consumer._commits.transacted.get(TopicPartition(topic, partition))


def topic_id_of(consumer: GroupConsumer[Any, Any], topic: str, partition: int) -> str:
    """Return the id of the topic from which a group consumer reads an assigned partition. Raises NotAssigned."""
    return consumer._partition(topic, partition).target.topic_id


def leader_epoch_before(consumer: GroupConsumer[Any, Any], key: tuple[str, int], offset: int) -> int | None:
    """Return the leader epoch of the record before ``offset``, if the consumer has read it lately."""
    found = consumer._fetcher.partitions.get(pair(key))
    return None if found is None else found.trail.before(offset)


async def fetch_commits(
    consumer: GroupConsumer[Any, Any], keys: Iterable[tuple[str, int]]
) -> dict[tuple[str, int], tuple[int, str]]:
    """Return the committed offset and metadata of assigned partitions. Commits to a deleted topic are ignored."""
    found = await consumer._assigned.commits.fetch(map(pair, keys))
    return {
        key: (commit.offset, commit.metadata)
        for key, commit in found.items()
        if commit.offset is not None and commit.topic_id in (None, topic_id_of(consumer, *key))
    }


async def fetch_topic_commits(
    consumer: GroupConsumer[Any, Any], topic: str, partitions: int
) -> dict[int, tuple[int, str]]:
    """Return the offset and metadata of the group's commits in a topic, also for the partitions of other members.

    It waits while the coordinator loads, which includes the time in which the topic is being undeleted.
    """
    while True:
        try:
            found = await consumer._assigned.commits.fetch(pair((topic, number)) for number in range(partitions))
            break
        except RequestFailed as refused:
            if refused.error is not ErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
                raise
        await asyncio.sleep(LOAD_POLL_S)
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
        offsets[found.key] = OffsetAndMetadata.at(found, offset, metadata)
    await consumer._assigned.commits.commit(offsets, timeout_s=consumer._options.request_timeout_s)


def finished_offsets(consumer: GroupConsumer[Any, Any], keys: Iterable[tuple[str, int]]) -> dict[tuple[str, int], int]:
    """Return the offsets that an automatic commit would store for these partitions."""
    return {key: position.offset for key, position in consumer._assigned.finished(map(pair, keys)).items()}


def past_markers(consumer: GroupConsumer[Any, Any], ends: Mapping[tuple[str, int], int]) -> dict[tuple[str, int], int]:
    """Advance offsets to commit past the transaction markers that were fetched directly after them."""
    partitions = consumer._fetcher.partitions
    return {key: it.past_markers(end) if (it := partitions.get(pair(key))) else end for key, end in ends.items()}


def uncommitted_offsets(consumer: GroupConsumer[Any, Any]) -> dict[tuple[str, int], int]:
    """Return the offsets that an automatic commit would store, omitting partitions in which nothing has been read."""
    return finished_offsets(consumer, [key for key, found in consumer._fetcher.partitions.items() if found.has_read])


def has_backlog(consumer: GroupConsumer[Any, Any]) -> bool:
    """Return whether a group consumer may have records left: a lag is above 0 or unknown, or a fetch has failed."""
    partitions = consumer._fetcher.partitions
    return any(partitions[key].failures or lag != 0 for key, lag in consumer.lag().items())


def has_unfinished(consumer: GroupConsumer[Any, Any]) -> bool:
    """Return whether any record is still being processed by the application, or being collected for a batch."""
    return bool(consumer._unfinished.offsets())


def delay_fetches(consumer: GroupConsumer[Any, Any], delay_s: float) -> None:
    """Begin no fetch for a while, so that the records of that time arrive in one response."""
    until_s = consumer._cluster.clock.monotonic() + delay_s
    for partition in consumer._fetcher.partitions.values():
        partition.muted_until_s = max(partition.muted_until_s, until_s)


def is_at_end(consumer: GroupConsumer[Any, Any], topic: str, partition: int) -> bool:
    """Return whether a group consumer has returned all records of a partition.

    It is False if the partition is not assigned, its last fetch has failed or was before a pause, or an open
    transaction hides records.
    """
    found = consumer._fetcher.partitions.get(TopicPartition(topic, partition))
    if found is None or found.failures or found.is_unstable or found.is_end_stale:
        return False
    return found.lag(consumer._position(found)) == 0


async def check_tombstones(consumer: GroupConsumer[Any, Any], keys: Iterable[tuple[str, int]]) -> None:
    """Raise TombstonesMissed now for these new partitions. A commit before their first fetch would hide the loss."""
    partitions = consumer._fetcher.partitions
    await require_tombstones(consumer._cluster, filter(None, (partitions.get(TopicPartition(*key)) for key in keys)))
