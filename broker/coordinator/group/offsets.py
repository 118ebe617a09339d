"""The committed offsets of groups: their in-memory state, and commits, fetches and expiry. No I/O.

Where Kafka deletes an offset after ``offsets.retention.minutes`` (KIP-211), it is rewritten as *inactive* here.
Listings, metrics and ``group.max.groups`` no longer see it, but its group can be told from a new one:

* DORMANT, with the default retention: every client continues at the offset.
* EXPIRED, with a retention that the operator has chosen: Kafka's clients get no offset. The SDK warns, and begins at
  its ``start``.

A partition has an active or an inactive offset, never both. Inactive ones end with a commit, with their topic or group,
or by ``eviction``.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

from msgspec.structs import replace

from ottla.common.dead_letters import records_retries
from ottla.common.streams_topics import POSITIONS_CHARS_MAX, POSITIONS_PREFIX
from ottla.log.batch.markers import Marker
from ottla.log.model import Offset, ProducerEpoch, ProducerId, TopicId, TopicPartitionKey
from ottla.protocol.committed_offsets import (
    CommitPartition,
    CommittedPartition,
    FetchedOffset,
    OffsetCommitRequest,
    OffsetFetchRequest,
)
from ottla.protocol.error_codes import ErrorCode

from .decision import FindTopic
from .records import ACTIVE, DORMANT, CommittedOffset, GroupRecord, OffsetCommitKey

# --- pending offsets of open transactions -----------------------------------------------------------------------------


class PendingOffsets:
    """The offsets of open transactions: by group, by partition, and then by producer in the order of the log.

    Of several commits for one partition the newest record wins, no matter when its transaction was decided: compaction
    keeps only that one. So a record that takes effect removes the pending ones before it.
    """

    def __init__(self) -> None:
        self.groups: dict[str, dict[TopicPartitionKey, dict[ProducerId, CommittedOffset]]] = {}  # without empty ones
        self._written: dict[ProducerId, dict[tuple[str, TopicPartitionKey], None]] = {}  # by open transaction

    def of(self, group_id: str) -> Mapping[TopicPartitionKey, Mapping[ProducerId, CommittedOffset]]:
        return self.groups.get(group_id, {})

    def add(self, producer_id: ProducerId, group_id: str, where: TopicPartitionKey, value: CommittedOffset) -> None:
        """Add a pending offset of a producer's transaction, replacing the producer's earlier one for the partition."""
        waiting = self.groups.setdefault(group_id, {}).setdefault(where, {})
        waiting.pop(producer_id, None)  # so that the new one is the last
        waiting[producer_id] = value
        self._written.setdefault(producer_id, {})[group_id, where] = None

    def forget(self, group_id: str, where: TopicPartitionKey) -> None:
        """Remove the pending offsets of a partition, because a newer commit supersedes them."""
        group = self.groups.get(group_id, {})
        group.pop(where, None)
        if not group:
            self.groups.pop(group_id, None)

    def end(
        self, producer_id: ProducerId, *, commits: bool
    ) -> Iterator[tuple[str, TopicPartitionKey, CommittedOffset]]:
        """Remove the pending offsets of a producer's transaction. If it ``commits``, yield those that take effect."""
        for group_id, where in self._written.pop(producer_id, {}):
            waiting = self.groups.get(group_id, {}).get(where, {})
            if producer_id not in waiting:
                continue  # a newer record counts
            if commits:
                while (oldest := next(iter(waiting))) != producer_id:
                    del waiting[oldest]
                yield group_id, where, waiting[producer_id]
            del waiting[producer_id]
            if not waiting:
                self.forget(group_id, where)


# --- committed offsets ------------------------------------------------------------------------------------------------


class OffsetMetadataManager:
    """Committed offsets by group, topic name and partition. ``pending`` has those of open transactions."""

    def __init__(self) -> None:
        self._groups: dict[str, dict[TopicPartitionKey, CommittedOffset]] = {}
        self.pending = PendingOffsets()
        self.inactive: dict[str, dict[TopicPartitionKey, CommittedOffset]] = {}
        self._readers: dict[str, dict[str, int]] = {}  # by topic and group, the number of active and inactive offsets

    def __contains__(self, group_id: str) -> bool:
        return group_id in self._groups or group_id in self.pending.groups

    def __len__(self) -> int:
        return len(self._groups) + sum(group_id not in self._groups for group_id in self.pending.groups)

    def groups(self) -> list[str]:
        return [*self._groups, *(group_id for group_id in self.pending.groups if group_id not in self._groups)]

    def readers(self, topic: str) -> list[str]:
        """Return the groups that have an active or inactive offset for a topic's name."""
        return list(self._readers.get(topic, ()))

    def of(self, group_id: str) -> dict[TopicPartitionKey, CommittedOffset]:
        return self._groups.get(group_id, {})

    def stored(self, group_id: str, where: TopicPartitionKey) -> CommittedOffset | None:
        """Return a group's active or inactive offset, which may belong to a deleted topic."""
        return self._groups.get(group_id, {}).get(where) or self.inactive.get(group_id, {}).get(where)

    def resumable(self, group_id: str) -> dict[TopicPartitionKey, CommittedOffset]:
        """Return a group's active and dormant offsets."""
        if (inactive := self.inactive.get(group_id)) is None:
            return self.of(group_id)
        return {where: value for where, value in inactive.items() if value.state == DORMANT} | self.of(group_id)

    def has_dormant(self, group_id: str) -> bool:
        return any(value.state == DORMANT for value in self.inactive.get(group_id, {}).values())

    def stored_partitions(self, group_id: str) -> Collection[TopicPartitionKey]:
        """Return the partitions in which a group has an active, pending or inactive offset."""
        inactive, others = self.inactive.get(group_id), self.partitions_of(group_id)
        return dict.fromkeys((*others, *inactive)) if inactive else others

    def partitions_of(self, group_id: str) -> Collection[TopicPartitionKey]:
        committed, pending = self.of(group_id), self.pending.of(group_id)
        return committed.keys() | pending.keys() if pending else committed

    def replay(self, record: GroupRecord) -> None:
        key, value = record.key, record.value
        assert isinstance(key, OffsetCommitKey)
        where = (key.topic, key.partition)
        if record.producer is not None and isinstance(value, CommittedOffset):
            self.pending.add(record.producer[0], key.group_id, where, value)
            return
        if self.pending.groups:
            self.pending.forget(key.group_id, where)
        if not isinstance(value, CommittedOffset):
            if self.stored(key.group_id, where) is not None:
                self._count(key.topic, key.group_id, -1)
            _discard(self._groups, key.group_id, where)
            _discard(self.inactive, key.group_id, where)
        elif value.state == ACTIVE and key.group_id not in self.inactive:  # the usual case, without a call
            if where not in (held := self._groups.setdefault(key.group_id, {})):
                counts = self._readers.setdefault(key.topic, {})
                counts[key.group_id] = counts.get(key.group_id, 0) + 1
            held[where] = value
        else:
            self._store(key.group_id, where, value)

    def _store(self, group_id: str, where: TopicPartitionKey, value: CommittedOffset) -> None:
        if self.stored(group_id, where) is None:
            self._count(where[0], group_id, 1)
        table, other = (self._groups, self.inactive) if value.state == ACTIVE else (self.inactive, self._groups)
        table.setdefault(group_id, {})[where] = value
        if group_id in other:
            _discard(other, group_id, where)

    def _count(self, topic: str, group_id: str, change: int) -> None:
        counts = self._readers.setdefault(topic, {})
        counts[group_id] = counts.get(group_id, 0) + change
        if not counts[group_id]:
            del counts[group_id]
        if not counts:
            del self._readers[topic]

    def end_transaction(self, marker: Marker) -> None:
        """Apply the marker that ends a transaction: its offsets take effect, or are discarded."""
        for group_id, where, value in self.pending.end(marker.producer_id, commits=marker.commits):
            self._store(group_id, where, value)


def _discard(
    table: dict[str, dict[TopicPartitionKey, CommittedOffset]], group_id: str, where: TopicPartitionKey
) -> None:
    group = table.get(group_id, {})
    group.pop(where, None)
    if not group:
        table.pop(group_id, None)


def commit(
    offsets: OffsetMetadataManager,
    request: OffsetCommitRequest,
    find_topic: FindTopic,
    now_ms: int,
    metadata_bytes_max: int,
) -> tuple[list[GroupRecord], tuple[CommittedPartition, ...]]:
    """Return records for the partitions that can be committed, and the outcome of each partition.

    The caller has checked that the member may commit. The stores of a Streams application change only in transactions,
    so any other commit keeps their positions.
    """
    of = request.transaction
    producer = None if of is None else (of.producer_id, ProducerEpoch(of.producer_epoch))
    records, results = [], []
    held = offsets.of(request.group_id) if of is None else {}
    for requested in request.partitions:
        found = find_topic(requested.topic)
        error = _commit_error(requested, found, metadata_bytes_max)
        results.append(CommittedPartition(requested.topic, requested.partition, error))
        if not error and found is not None:
            metadata = requested.metadata
            last = None if metadata else held.get((requested.topic, requested.partition))
            if last is not None and last.metadata.startswith(POSITIONS_PREFIX) and last.topic_id == found[0]:
                metadata = last.metadata
            value = CommittedOffset(Offset(requested.offset), requested.leader_epoch, metadata, now_ms, found[0])
            key = OffsetCommitKey(request.group_id, requested.topic, requested.partition)
            records.append(GroupRecord(key, value, producer))
    return records, tuple(results)


def _commit_error(requested: CommitPartition, found: tuple[TopicId, int] | None, metadata_bytes_max: int) -> ErrorCode:
    metadata = requested.metadata
    if metadata and metadata.startswith(POSITIONS_PREFIX):
        metadata_bytes_max = max(metadata_bytes_max, POSITIONS_CHARS_MAX)
    if metadata and len(metadata.encode("utf-16-le")) > 2 * metadata_bytes_max:  # Kafka counts Java's characters
        return ErrorCode.OFFSET_METADATA_TOO_LARGE
    if found is None or requested.partition >= found[1]:
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    if requested.topic_id is not None and requested.topic_id != found[0]:
        return ErrorCode.UNKNOWN_TOPIC_ID
    return ErrorCode.NONE


def fetch(
    offsets: OffsetMetadataManager, request: OffsetFetchRequest, find_topic: FindTopic
) -> tuple[FetchedOffset, ...]:
    """Return the committed offsets of ``request.partitions`` in order, or all of them, sorted, if that is None.

    With ``require_stable``, a partition with a pending offset of a transaction gets UNSTABLE_OFFSET_COMMIT instead.
    """
    held = offsets.of(request.group_id)
    inactive = offsets.inactive.get(request.group_id, {})
    if inactive and not request.with_inactive:
        inactive = {where: value for where, value in inactive.items() if value.state == DORMANT}
    waiting = offsets.pending.of(request.group_id)
    unstable = waiting if request.require_stable else {}
    pending = waiting if request.with_pending else {}
    lowest = -(2**63) if request.with_negative else 0
    wanted: Iterable[TopicPartitionKey]
    if request.partitions is None:
        current = {
            where
            for where, value in (offsets.resumable(request.group_id) if inactive else held).items()
            if value.offset >= lowest and is_of_current_topic(where, value, find_topic)
        }
        wanted = sorted(current | unstable.keys() | pending.keys())
    else:
        wanted = ((requested.topic, requested.partition) for requested in request.partitions)
    return tuple(
        FetchedOffset(*where, error=ErrorCode.UNSTABLE_OFFSET_COMMIT)
        if where in unstable
        else _fetched(where, held.get(where) or inactive.get(where), pending.get(where, {}), find_topic, lowest)
        for where in wanted
    )


def must_wait(offsets: OffsetMetadataManager, request: OffsetFetchRequest) -> bool:
    """Return whether the request wants stable offsets, and a transaction may still change one of them."""
    unstable = offsets.pending.of(request.group_id) if request.require_stable else {}
    if request.partitions is None or not unstable:
        return bool(unstable)
    return any((requested.topic, requested.partition) in unstable for requested in request.partitions)


def _fetched(
    where: TopicPartitionKey,
    value: CommittedOffset | None,
    waiting: Mapping[ProducerId, CommittedOffset],
    find_topic: FindTopic,
    lowest: int,
) -> FetchedOffset:
    pending = list(waiting.values())[-1].offset if waiting else None
    if pending is not None and pending < lowest:
        pending = None
    if value is None or value.offset < lowest or not is_of_current_topic(where, value, find_topic):
        return FetchedOffset(*where, pending=pending)
    offset = value.offset if value.state in (ACTIVE, DORMANT) else None
    expired = None if value.state == ACTIVE else value.offset
    return FetchedOffset(
        *where,
        offset,
        value.leader_epoch,
        value.metadata,
        value.topic_id,
        pending=pending,
        expired=expired,
        committed_ms=value.timestamp_ms,
    )


def is_of_current_topic(where: TopicPartitionKey, value: CommittedOffset, find_topic: FindTopic) -> bool:
    """Return whether a committed offset belongs to the topic that has its name now, and not to a deleted one.

    An unknown topic was deleted. This node's metadata cannot be too old to know the topic: it has the node's election
    as coordinator, which comes later in the metadata log than the creation of any topic with earlier commits.
    """
    found = find_topic(where[0])
    return found is not None and value.topic_id in (None, found[0])


def tombstones(group_id: str, wheres: Iterable[TopicPartitionKey]) -> Iterator[GroupRecord]:
    """Yield tombstones for committed offsets."""
    for topic, partition in wheres:
        yield GroupRecord(OffsetCommitKey(group_id, topic, partition), None)


def never_expires(group_id: str, topic: str, is_application: Callable[[str], bool]) -> bool:
    """Return whether an offset is that of a sink, a Streams application, or retried dead letters."""
    return is_application(group_id) or group_id.startswith("connect-") or records_retries(group_id, topic)


def deactivation(key: OffsetCommitKey, value: CommittedOffset, state: int, find_topic: FindTopic) -> GroupRecord:
    """Return the record that gives an offset an inactive ``state``. A negative one is no position, and is deleted."""
    if value.offset < 0 or (topic := find_topic(key.topic)) is None:
        return GroupRecord(key, None)
    return GroupRecord(key, replace(value, topic_id=topic[0], state=state))
