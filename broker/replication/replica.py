"""One partition's replica on this broker: its log, its role in the current leader epoch, and requests that wait for it.

Each method is atomic on the event loop: when it returns, the log, the role and the waiting requests are consistent.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

import structlog

from ottla.common.failpoints import failpoint
from ottla.common.reasons import ErrorInfo
from ottla.common.scheduling import RunBlocking
from ottla.log.batch.markers import Marker
from ottla.log.batch.rebuilding import in_epoch
from ottla.log.batch.records import RecordBatch
from ottla.log.batch.validation import validated_from_leader
from ottla.log.environment.file_region import Content
from ottla.log.environment.page_cache import PageLoader
from ottla.log.errors import CorruptLog, LogError, StorageFull
from ottla.log.model import BrokerId, Buffer, LeaderEpoch, Offset, TopicId, TopicPartition
from ottla.log.partition.leader_epochs import EpochStart
from ottla.log.partition.partition_log import AppendResult, PartitionLog, RemoteRecords
from ottla.log.remote_pointer import NO_POINTER, RemotePointer
from ottla.log.segment.producer_snapshot import SnapshotEntry
from ottla.log.segment.txn_index import AbortedTransaction
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import AbortedRange, DivergingEpoch, FetchPartition, FetchResult
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.protocol.mirrors import writer_error
from ottla.protocol.trash import UndeleteMark
from ottla.raft.metadata.image import MetadataImage, Partition

from ..errors import ApiError
from ..metrics.topic_traffic import TopicStats
from .replica_roles import FollowerStep, PartitionFollower, PartitionLeader, ReplicationHealth, SessionClock

log = structlog.get_logger(__name__)

# --- produce purgatory ------------------------------------------------------------------------------------------------
# Produce requests that wait until the high watermark passes them. No callbacks are called from here.
#
# The caller first removes released requests from the queue. It responds to them once its own state is consistent.


class AckWaiter(Protocol):
    """A request that waits until the high watermark has passed its append."""

    def committed(self, replica: "Replica") -> None:
        """The high watermark has passed the append."""

    def lost(self, replica: "Replica", error: ErrorCode) -> None:
        """The append will not be confirmed here, for example because the leader changed."""


class ProducePurgatory:
    """Produce requests that wait for the high watermark to reach their offset, sorted by that offset."""

    __slots__ = ("_discarded", "_offsets", "_waiters")

    def __init__(self) -> None:
        # Invariant: ``_offsets`` is sorted, and ``_waiters[i]`` waits for ``_offsets[i]``. So a new high watermark
        # releases a prefix, which a binary search finds.
        self._offsets: list[Offset] = []
        self._waiters: list[AckWaiter] = []
        # By id. They are removed from the lists together, since each removal would have to search and move the others.
        self._discarded: dict[int, AckWaiter] = {}

    def __len__(self) -> int:
        if self._discarded:
            self._remove_discarded()
        return len(self._waiters)

    def add(self, required: Offset, waiter: AckWaiter) -> None:
        """Add a request that is released when the high watermark reaches ``required``."""
        if self._discarded and id(waiter) in self._discarded:
            self._remove_discarded()
        if not self._offsets or required >= self._offsets[-1]:
            self._offsets.append(required)
            self._waiters.append(waiter)
            return
        # A retried batch waits for its original offset, which is before the end of the queue.
        at = bisect_right(self._offsets, required)
        self._offsets.insert(at, required)
        self._waiters.insert(at, waiter)

    def release(self, high_watermark: Offset) -> list[AckWaiter]:
        """Remove and return all requests that the high watermark has reached."""
        if not self._offsets or high_watermark >= self._offsets[-1]:
            return self.drain()
        count = bisect_right(self._offsets, high_watermark)
        released = self._waiters[:count]
        del self._offsets[:count], self._waiters[:count]
        if self._discarded:
            return [waiter for waiter in released if id(waiter) not in self._discarded]
        return released

    def discard(self, waiter: AckWaiter) -> None:
        """Remove a request, if it waits here. This takes constant time on average."""
        if self._waiters:
            self._discarded[id(waiter)] = waiter
            if 2 * len(self._discarded) >= len(self._waiters):
                self._remove_discarded()

    def _remove_discarded(self) -> None:
        kept = [at for at, waiter in enumerate(self._waiters) if id(waiter) not in self._discarded]
        self._offsets, self._waiters = [self._offsets[at] for at in kept], [self._waiters[at] for at in kept]
        self._discarded = {}

    def drain(self) -> list[AckWaiter]:
        if self._discarded:
            self._remove_discarded()
        released, self._offsets, self._waiters = self._waiters, [], []
        return released


# --- replica ----------------------------------------------------------------------------------------------------------


class DelayedFetch(Protocol):
    """A consumer's fetch that waits for data. It is woken when the high watermark rises or the role changes."""

    def readable(self, replica: "Replica") -> None:
        """Handle a change of the replica: there may be new data to read, or its role has changed."""


class LogReader(DelayedFetch, Protocol):
    """A partition in a follower's fetch session. Appends call ``readable``, a new high watermark only ``advanced``."""

    def advanced(self, replica: "Replica") -> None:
        """The high watermark rose."""


_BLOCKING_READS = PageLoader()


class Replica:
    """A partition's replica on this broker.

    ``leader`` is set while this broker leads the partition, ``follower`` while it follows another one. Both are None
    while the partition has no leader. ``is_current`` returns whether a leader epoch is still valid in the newest image.
    """

    def __init__(
        self,
        name: TopicPartition,
        topic_id: TopicId,
        partition_log: PartitionLog,
        high_watermark: Offset,
        is_current: Callable[["Replica", LeaderEpoch], bool],
    ) -> None:
        self.name = name
        self.partition = name.partition
        self.is_internal = name.topic in INTERNAL_TOPICS
        self.topic_id = topic_id
        self.log = partition_log
        self.loader = _BLOCKING_READS  # every read of the log on the event loop is one of its attempts
        # Invariant: at most one of ``leader`` and ``follower`` is set, and it belongs to ``leader_epoch``.
        self.leader: PartitionLeader | None = None
        self.follower: PartitionFollower | None = None
        self.known_leader: BrokerId | None = None
        self.leader_epoch = LeaderEpoch(-1)  # of the newest image applied here
        # The checkpoint of the high watermark may be older than that of the log start offset.
        self._high_watermark = max(min(high_watermark, partition_log.log_end_offset), partition_log.log_start_offset)
        self._is_current = is_current
        # The leaders that ``is_current`` has confirmed. Whoever sets this clears it with each new image.
        self.confirmed: set[PartitionLeader] | None = None
        # Requests that wait for the high watermark. Both purgatories are drained when a role ends, because the next
        # leader may have other records at the same offsets.
        self._acks = ProducePurgatory()
        # Requests that wait only for this replica's sync: a produce with acks=1, or the follower's next fetch.
        self._durable = ProducePurgatory()
        self.on_growth: Callable[[Replica], None] = _nothing
        self.on_deletion: Callable[[Replica], None] = _nothing  # records were deleted, but not yet permanently
        self.on_suspicion: Callable[[Replica, Offset], None] = _ignore_offset
        self.pointer = NO_POINTER  # to its remote records
        self.trim_remote: Callable[[Replica, Offset], None] = _ignore_offset  # asks for a pointer with this start
        self._log_readers: tuple[LogReader, ...] = ()
        self._readers: dict[DelayedFetch, None] = {}
        self._next_change: dict[DelayedFetch, None] = {}  # readers that are woken once
        self._trims: dict[DelayedFetch, None] = {}
        self.run_blocking: RunBlocking | None = None  # None: truncations wait for the disk
        self.is_throttled = False  # as a follower that is not in sync yet
        # All its records come from logs whose keys were unique below this offset; see absent_replicas.py.
        self.copied_clean_below = Offset(0)
        self.truncated_epoch = LeaderEpoch(-1)  # it has applied a mirror's truncations up to this one, as far as known
        self.traffic = TopicStats()  # of the topic on this broker

    @property
    def high_watermark(self) -> Offset:
        """The first offset not known to be committed."""
        return self.leader.high_watermark if self.leader is not None else self._high_watermark

    # --- roles -------------------------------------------------------------------------------------------------------

    @failpoint("leader.begin")
    def lead(
        self,
        local: BrokerId,
        state: Partition,
        *,
        min_insync: int,
        now_s: float,
        lag_s_max: float,
        health: ReplicationHealth | None = None,
    ) -> None:
        """Become the leader in ``state.leader_epoch``, starting from this replica's last known high watermark."""
        self._drop_role(state)
        self.log.assign_epoch_start(state.leader_epoch)
        self.copied_clean_below = Offset(0)
        uploaded_end = min(self.pointer.end_offset, self.log.log_end_offset)  # only committed records are uploaded
        self.leader = PartitionLeader(
            local=local,
            leader_epoch=state.leader_epoch,
            partition_epoch=state.partition_epoch,
            replicas=state.replicas,
            isr=state.isr,
            min_insync=min_insync,
            high_watermark=max(self._high_watermark, uploaded_end),
            log_end=self.log.log_end_offset,
            held=self.held(),
            now_s=now_s,
            lag_s_max=lag_s_max,
            adding=state.adding,
            health=health,
        )
        if not self.is_durable:
            # An earlier run may have left records unsynced. If only retries of them arrive, nothing new is appended
            # that would start a sync, and their producers would wait for ever.
            self.on_growth(self)

    @failpoint("follower.begin")
    def follow(self, state: Partition) -> None:
        """Follow the partition's leader, or wait while there is none."""
        self._drop_role(state)
        if state.leader is not None:
            self.follower = PartitionFollower(
                topic_id=self.topic_id,
                partition=self.partition,
                leader=state.leader,
                leader_epoch=state.leader_epoch,
            )

    def leave(self) -> None:
        """Neither lead nor follow, because this broker is fenced or stopping. Waiting requests fail."""
        # While this broker leads, only ``leader`` has the current high watermark. The next role continues from it.
        self._high_watermark = self.high_watermark
        self.leader = self.follower = self.known_leader = None
        self.log.end_truncation()
        self.log.recent.clear()
        self._fail_waiters()

    def _drop_role(self, state: Partition) -> None:
        assert state.leader_epoch > self.leader_epoch, "a leader epoch is never resumed"
        self.leave()
        self.leader_epoch, self.known_leader = state.leader_epoch, state.leader

    def _fail_waiters(self) -> None:
        for waiter in [*self._acks.drain(), *self._durable.drain()]:
            waiter.lost(self, ErrorCode.NOT_LEADER_OR_FOLLOWER)
        self._wake(self._log_readers)
        self.wake_readers()
        self._wake(self._trims)

    # --- steps of the leader -----------------------------------------------------------------------------------------

    def require_leader(self) -> PartitionLeader:
        """Return the leader's state. Raises ApiError if this broker does not lead the partition."""
        if self.leader is None:
            raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{self.name} is led by {self.known_leader or 'nobody'}")
        return self.leader

    @failpoint("leader.append")
    def append(
        self,
        batch: Buffer | RecordBatch,
        need_all: bool,
        allow_unknown_producer: bool = False,
        in_transaction: bool = False,
        by_coordinator: bool = False,
        now_ms: int | None = None,
    ) -> AppendResult:
        """Append one batch of a producer. Raises ApiError; then nothing was written.

        ``need_all`` is true for acks=all, which needs min.insync.replicas. The other arguments are explained at
        ``PartitionLog.append_as_leader``.
        """
        leader = self.require_leader() if self.leader is None else self.leader
        if self.log.refuses_producers and not self._is_retry_from_before_switch(batch):
            raise ApiError(
                ErrorCode.NOT_ENOUGH_REPLICAS,
                f"{self.name} takes no records {self._until_writable()}",
                info=self._site_info(),
            )
        if need_all and not leader.enough_replicas():
            raise self._too_few_replicas(leader)
        if leader.health.may_refuse:
            self._require_disks(leader)
        end_before = self.log.log_end_offset
        try:
            result = self.log.append_as_leader(
                batch, leader.leader_epoch, allow_unknown_producer, in_transaction, by_coordinator, now_ms
            )
        except LogError as error:
            raise ApiError(ErrorCode.named(error.code), str(error), info=error.info) from error
        if self.log.log_end_offset > end_before:  # it is no duplicate
            traffic = self.traffic
            traffic.bytes_in += batch.size_bytes if isinstance(batch, RecordBatch) else len(batch)
            traffic.messages_in += self.log.log_end_offset - end_before
            self._note_growth(leader)
        return result

    def _require_disks(self, leader: PartitionLeader) -> None:
        """Raise ApiError if this broker's disk is too slow, or too few replicas have room to commit more records."""
        health = leader.health
        if health.is_degraded and not health.has_capacity():  # see ReplicaManager.wait_for_capacity
            raise ApiError(ErrorCode.KAFKA_STORAGE_ERROR, f"the disk of {self.name} does not keep up: see ottla doctor")
        self._require_room(leader)

    def _require_room(self, leader: PartitionLeader) -> None:
        """Records that the followers cannot store would keep every later transaction marker from being committed."""
        in_sync = leader.isr.committed
        full = leader.health.full.intersection(in_sync)
        if full and self.log.config.urgency == "records" and len(in_sync) - len(full) < leader.min_insync:
            nodes = " and ".join(f"n{each}" for each in sorted(full))
            problem = f"too few replicas of {self.name} have room, because the disk is full on {nodes}"
            raise ApiError(ErrorCode.KAFKA_STORAGE_ERROR, f"{problem}; {StorageFull.ADVICE}", info=StorageFull.info)

    def require_complete(self) -> None:
        """Raise a retriable ApiError while the topic is being undeleted. Its end offset is not final."""
        if UndeleteMark.of({"restore.backup": self.log.config.restore_backup}) is not None:
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, f"{self.name.topic} is being undeleted")

    def _is_retry_from_before_switch(self, batch: Buffer | RecordBatch) -> bool:
        """Whether a fenced log has the batch already. If it were refused, the successor would get it a second time."""
        try:
            parsed = batch if isinstance(batch, RecordBatch) else RecordBatch.parse(batch)
            return self.log.config.confirms_retries and self.log.has_batch(parsed)
        except LogError:
            return False

    def _site_info(self) -> ErrorInfo | None:
        return ErrorInfo(self.log.config.site_reason) if self.log.config.site_reason else None

    def _until_writable(self) -> str:
        if self.log.config.site_refusal:
            return f"because {self.log.config.site_refusal}"
        if mirror := self.log.config.mirror_writer.partition("/")[0]:
            return f"while the mirror {mirror} writes its topic: see ottla mirror promote"
        return "until a backup is restored into its topic, or its undelete ends: see restore.backup"

    def _too_few_replicas(self, leader: PartitionLeader) -> ApiError:
        in_sync = len(leader.isr.committed)
        return ApiError(
            ErrorCode.NOT_ENOUGH_REPLICAS,
            f"{self.name} has {in_sync} in-sync replicas, min.insync.replicas is {leader.min_insync}",
        )

    def restore(self, offset: Offset, start: Offset, batches: bytes) -> Offset:
        """Append batches of a backup, and return the new end of the log. Raises ApiError.

        The log must end at ``offset``. ``start`` is the backup's log start offset, which may be in a batch or a gap.
        """
        leader, log = self.require_leader(), self.log
        if not log.config.is_restoring:
            raise ApiError(ErrorCode.POLICY_VIOLATION, f"no backup is being restored into {self.name}")
        self._require_end(offset)
        mark = UndeleteMark.of({"restore.backup": log.config.restore_backup})
        for each in log.open_transactions() if mark and mark.renames else ():  # no coordinator ends these
            abort = Marker(
                each.producer_id, each.producer_epoch, commits=False, coordinator_epoch=each.coordinator_epoch
            )
            self.append_marker(abort, raises_epoch=False)
        try:
            first = min(start, RecordBatch.parse_header(batches).base_offset) if batches else start
            self._append_copied(leader, first, batches)
        except LogError as error:
            raise ApiError(ErrorCode.named(error.code), str(error)) from error
        if start <= leader.high_watermark:
            self._advance_start(start)
        return log.log_end_offset

    def require_writer(self, writer: str) -> None:
        """Raise ApiError unless the topic is mirrored, and ``writer`` is the mirror process that may write to it."""
        if (reason := writer_error(self.name.topic, self.log.config.mirror_writer, writer)) is not None:
            raise ApiError(ErrorCode.POLICY_VIOLATION, reason)

    def append_mirrored(self, offset: int | None, start: Offset, batches: Buffer) -> Offset:
        """Append a mirror's batches with their own offsets, and return the new log end. Raises ApiError and LogError.

        The log must end at ``offset``, unless that is None. A log that ends at 0 begins with the first batch, or at
        ``start`` if there are no batches.
        """
        leader, end = self.require_leader(), self.log.log_end_offset
        first = RecordBatch.parse_header(batches).base_offset if batches else end or start
        if offset is not None:
            self._require_end(offset)
        if end and first != end:
            error = ErrorCode.OFFSET_OUT_OF_RANGE if offset is None else ErrorCode.INVALID_RECORD
            raise ApiError(error, f"{self.name} ends at {end}, but the first batch begins at {first}")
        if batches or first != end:
            if not leader.enough_replicas():
                raise self._too_few_replicas(leader)
            self._require_room(leader)
            self._append_copied(leader, first, batches)
            self.traffic.messages_in += self.log.log_end_offset - first
        return self.log.log_end_offset

    def _require_end(self, offset: int) -> None:
        if offset != (end := self.log.log_end_offset):
            raise ApiError(ErrorCode.OFFSET_OUT_OF_RANGE, f"{self.name} ends at {end}, not at {offset}")

    def _append_copied(self, leader: PartitionLeader, first: Offset, batches: Buffer) -> None:
        """Append batches at their original offsets. A new log is made to start at ``first``. Raises LogError."""
        own, data = self.log, in_epoch(batches, leader.leader_epoch)
        try:
            if first and not own.log_end_offset:
                validated_from_leader(data, first, None)  # a damaged batch must not decide where the log begins
                own.truncate_fully_and_start_at(first)
                own.assign_epoch_start(leader.leader_epoch)
                leader.begins_at(first)
                self.on_deletion(self)
                self.wake_readers()
            if data:
                own.append_as_follower(data, None, is_follower=False)
                self.traffic.bytes_in += len(data)
        finally:  # a failed append may have written the batches of one segment
            self._note_growth(leader)

    @failpoint("leader.marker")
    def append_marker(self, marker: Marker, *, raises_epoch: bool) -> Offset:
        """Append a transaction's commit or abort marker. Raises ApiError; then nothing was written.

        The marker is committed once the high watermark reaches the returned offset. A mirrored topic ignores markers.
        ``raises_epoch`` is explained at ``ProducerStateManager.check_marker``.
        """
        leader = self.require_leader()
        if self.log.config.mirror_writer:  # the next offset belongs to the source; the mirror removes the transaction
            return leader.high_watermark
        try:
            end = self.log.append_marker(marker, leader.leader_epoch, raises_epoch=raises_epoch)
        except LogError as error:
            raise ApiError(ErrorCode.named(error.code), str(error)) from error
        self._note_growth(leader)
        return end

    def _note_growth(self, leader: PartitionLeader) -> None:
        may_need_syncs = self.log.may_need_syncs
        advanced = leader.appended(self.log.log_end_offset, self.held() if may_need_syncs else None)
        for reader in self._log_readers:
            reader.readable(self)
        if may_need_syncs:
            self.on_growth(self)
        if advanced:
            self._committed()

    def when_committed(self, required: Offset, waiter: AckWaiter) -> None:
        """Call ``waiter.committed`` when the high watermark reaches ``required``, or now if it has."""
        if (self.high_watermark if self.leader is None else self.leader.high_watermark) >= required:
            waiter.committed(self)
        else:
            self._acks.add(required, waiter)

    def when_durable(self, required: Offset, waiter: AckWaiter) -> None:
        """Call ``waiter.committed`` at once or, with ``flush=ack``, when the records below ``required`` are synced."""
        if self.held() >= required:
            waiter.committed(self)
        else:
            self._durable.add(required, waiter)
            self.on_growth(self)

    def stop_waiting(self, waiter: AckWaiter) -> None:
        self._acks.discard(waiter)
        self._durable.discard(waiter)

    def synced(self) -> None:
        """Release waiting requests after the log was synced, or after the topic's flush setting changed."""
        held = self.held()
        if self.leader is not None and self.leader.synced(held):
            self._committed()
        for waiter in self._durable.release(held):
            waiter.committed(self)

    @property
    def is_durable(self) -> bool:
        """Whether the whole log may be acknowledged: it is synced, or the topic does not demand that."""
        log = self.log
        return not log.counts_once_durable or log.tail.durable_end >= log.log_end_offset

    def held(self) -> Offset:
        """The offset up to which this replica may acknowledge: its durable end with flush=ack, else its log end."""
        return self.log.tail.durable_end if self.log.counts_once_durable else self.log.log_end_offset

    def follower_fetched(
        self, replica: BrokerId, offset: Offset, session: SessionClock, log_start: Offset | None = None
    ) -> None:
        """Apply a follower's fetch: it has everything below ``offset``, and its log starts at ``log_start``."""
        leader = self.require_leader() if self.leader is None else self.leader
        if leader.fetched(replica, offset, session):
            self._committed()
        if log_start is not None and leader.starts_at(replica, log_start):
            self._wake(self._trims)

    def delete_below(self, offset: Offset | None, *, validate_only: bool = False) -> Offset:
        """Raise the log start offset for a DeleteRecords request, to ``offset`` or (None) to the high watermark.

        Returns the new offset, which the followers learn from their next fetch response. The start of a tiered log
        rises only when the quorum has committed the new offset. Raises ApiError.
        """
        leader = self.require_leader()
        if self.log.config.mirror_writer or self.log.config.site_refusal:
            raise ApiError(
                ErrorCode.POLICY_VIOLATION,
                f"{self.name} cannot be trimmed {self._until_writable()}",
                info=self._site_info(),
            )
        if self.log.config.is_in_drill:
            raise ApiError(ErrorCode.POLICY_VIOLATION, f"{self.name} cannot be trimmed during a drill")
        if self.log.config.compacts and not self.log.config.deletes:
            raise ApiError(ErrorCode.POLICY_VIOLATION, f"{self.name} cannot be trimmed: cleanup.policy has no delete")
        wanted = leader.high_watermark if offset is None else offset
        if wanted > leader.high_watermark:
            raise ApiError(
                ErrorCode.OFFSET_OUT_OF_RANGE,
                f"{self.name} has the high watermark {leader.high_watermark}: {wanted} is above it",
            )
        if not validate_only:
            self._trim(wanted)
        return wanted

    def raise_start(self, offset: Offset) -> None:
        """Advance the leader's log start offset, regardless of cleanup.policy. ``offset`` must be committed."""
        if offset > self.log.log_start_offset:
            self._trim(offset)
            self.on_deletion(self)

    def _trim(self, offset: Offset) -> None:
        if self.log.config.is_tiered or self.log.remote is not None:
            self.trim_remote(self, offset)
        else:
            self._advance_start(offset)

    def _advance_start(self, offset: Offset) -> None:
        if self.log.advance_log_start(offset):
            self._wake(self._log_readers)
            self.wake_readers()

    def set_pointer(self, pointer: RemotePointer, remote: RemoteRecords | None) -> None:
        """Give the log its committed ``RemotePointer``. ``remote`` reads the remote records; None if there are none."""
        start, self.pointer = self.log.log_start_offset, pointer
        self.log.set_remote(pointer, remote)
        self._high_watermark = max(self._high_watermark, self.log.log_start_offset)
        # A new leader may expire its predecessor's parts before it has learned that their records are committed.
        if self.leader is not None and self.leader.high_watermark < self.log.log_start_offset:
            self.leader.high_watermark = self.log.log_start_offset
            self._committed()
        if start != self.log.log_start_offset:
            self._wake(self._log_readers)
            self.wake_readers()
            self._wake(self._trims)

    def restart_at(self, offset: Offset, epochs: Sequence[EpochStart], producers: list[SnapshotEntry]) -> None:
        """Drop the log of a replica that does not lead; see ``PartitionLog.restart_at``. Raises LogError."""
        assert self.leader is None
        self.log.end_truncation()
        self.log.restart_at(offset, epochs, producers)
        self._high_watermark = offset
        self.wake_readers()

    def uncommit(self, offset: Offset) -> None:
        """Lower the high watermark to at most ``offset``. The replica must be neither leader nor follower."""
        assert self.leader is None
        assert self.follower is None
        self._high_watermark = max(
            min(self._high_watermark, offset, self.log.log_end_offset), self.log.log_start_offset
        )

    def truncate_committed(self, offset: Offset) -> None:
        """Remove the records from ``offset`` on, even committed ones; see mirror_truncations.py. Raises LogError."""
        self.log.truncate_to(offset)
        self.copied_clean_below = Offset(0)
        self.uncommit(offset)

    def low_watermark(self, is_live: Callable[[BrokerId], bool]) -> Offset:
        """Return the lowest log start offset of the live replicas. Raises ApiError unless this is the leader."""
        starts = [start for broker, start in self.require_leader().log_starts() if is_live(broker)]
        return min(self.log.log_start_offset, min(starts, default=self.log.log_start_offset))

    @failpoint("leader.isr_committed")
    def isr_committed(self, state: Partition, min_insync: int, now_s: float) -> None:
        """As the leader, apply the ISR, replicas and min.insync.replicas that the controller has committed."""
        leader = self.require_leader()
        leader.replicas_changed(state.replicas, state.adding, now_s)
        advanced = leader.isr_committed(state.isr, state.partition_epoch)
        if leader.set_min_insync(min_insync) or advanced:
            self._committed()
        self._wake(self._trims)

    def isr_resolved(self, leader: PartitionLeader) -> None:
        """Clear ``leader``'s pending ISR change, now that the metadata image shows its outcome."""
        if leader.isr_resolved() and leader is self.leader:
            self._committed()
        self._wake(self._trims)

    def choose_candidates(self, now_s: float, eligible: Callable[[BrokerId], bool]) -> None:
        """See ``PartitionLeader.choose_candidates``."""
        if self.require_leader().choose_candidates(now_s, eligible):
            self._committed()

    @failpoint("leader.acknowledge")
    def _committed(self) -> None:
        """Acknowledge everything below the high watermark, if this leader epoch is still valid in the newest image."""
        leader = self.require_leader() if self.leader is None else self.leader
        # Roles are applied after the image changes, so ``leader`` may already be deposed. The result is cached until
        # the next image, because this runs each time the high watermark rises.
        if self.confirmed is None or leader not in self.confirmed:
            if not self._is_current(self, leader.leader_epoch):
                return  # the image is about to depose this leader, and waiting requests fail then
            if self.confirmed is not None:
                self.confirmed.add(leader)
        for waiter in self._acks.release(leader.high_watermark):
            waiter.committed(self)
        for reader in self._log_readers:
            reader.advanced(self)
        if self._readers or self._next_change:
            self.wake_readers()

    # --- step of the follower ----------------------------------------------------------------------------------------

    def apply(self, step: FollowerStep, batches: Buffer) -> None:
        """Apply a FollowerStep: reset or truncate the log, then append ``batches``. Raises LogError."""
        is_cut = step.reset_to is not None or step.truncate_to is not None
        if step.reset_to is not None:
            log.info("log.started_anew", partition=str(self.name), at=step.reset_to, epoch=self.leader_epoch)
            self.log.truncate_fully_and_start_at(step.reset_to)
            self._high_watermark = step.reset_to
        if step.truncate_to is not None:
            # A deposed leader removes an epoch without records from each idle partition, and may have thousands.
            if step.truncate_to < self.log.log_end_offset:
                log.info("log.truncated", partition=str(self.name), to=step.truncate_to, epoch=self.leader_epoch)
            self.log.truncate_to(step.truncate_to)
        if is_cut:
            self.log.end_truncation()
        committed = self._high_watermark if step.high_watermark is None else step.high_watermark
        self.replicate(batches if step.append else b"", committed, step.log_start, None)
        if is_cut:
            self.wake_readers()

    @failpoint("follower.apply")
    def replicate(self, batches: Buffer, committed: Offset, log_start: Offset | None, now_ms: int | None) -> None:
        """Append the leader's batches, if any, and then take over its high watermark and its log start offset.

        Raises LogError if the disk or the batches are bad.
        """
        own = self.log
        committed_before, start_before = self._high_watermark, own.log_start_offset
        if batches:
            if self.copied_clean_below and self.follower is not None and self.follower.removals is None:
                self.copied_clean_below = Offset(0)  # this leader has not said how far it has compacted
            try:
                own.append_as_follower(batches, now_ms)
            except StorageFull:
                self.replicate(b"", committed, log_start, now_ms)  # a higher log start offset frees space
                raise
            if own.may_need_syncs:
                self.on_growth(self)
        # A follower that is catching up gets a high watermark beyond its own log.
        if committed > own.log_end_offset:
            committed = own.log_end_offset
        if log_start is not None:
            if log_start > own.log_start_offset:
                own.advance_log_start(min(log_start, committed))
            # The follower reports a log start offset only once it is in the checkpoint, and DeleteRecords waits for
            # that report.
            if own.written_log_start < own.log_start_offset:
                self.on_deletion(self)
        self._high_watermark = committed if committed > own.log_start_offset else own.log_start_offset
        has_changed = committed_before != self._high_watermark or start_before != own.log_start_offset
        if has_changed and (self._readers or self._next_change):
            self.wake_readers()  # consumers that read from this follower (KIP-392)

    # --- waiting readers ---------------------------------------------------------------------------------------------

    def watch(self, reader: DelayedFetch) -> None:
        """Wake ``reader`` whenever the high watermark rises or the role changes, until ``unwatch``."""
        self._readers[reader] = None

    def watch_once(self, reader: DelayedFetch) -> None:
        """Wake ``reader`` at the next change of the high watermark, the log start offset or the role."""
        self._next_change[reader] = None

    def watch_log(self, reader: LogReader) -> None:
        """Notify a follower's session of each append, new high watermark and role change, until ``unwatch``."""
        self._log_readers += (reader,)

    def watch_trims(self, reader: DelayedFetch) -> None:
        """Wake ``reader`` when the low watermark may have risen or the role changes, until ``unwatch``."""
        self._trims[reader] = None

    def unwatch(self, reader: DelayedFetch) -> None:
        self._readers.pop(reader, None)
        self._next_change.pop(reader, None)
        self._trims.pop(reader, None)
        if reader in self._log_readers:
            self._log_readers = tuple([other for other in self._log_readers if other is not reader])

    def wake_readers(self) -> None:
        """Wake the consumers that watch this replica, so that they read it again."""
        once, self._next_change = self._next_change, {}
        if self._readers:
            self._wake(self._readers)
        for reader in once:
            reader.readable(self)

    def wake_followers(self) -> None:
        self._wake(self._log_readers)

    def _wake(self, readers: Iterable[DelayedFetch]) -> None:
        # A copy, because a reader may call ``unwatch`` when it is woken.
        for reader in (*readers,):
            reader.readable(self)


def _nothing(replica: Replica) -> None:
    """Do nothing. This is the default for a replica's ``on_growth`` and ``on_deletion`` callbacks."""


def _ignore_offset(replica: Replica, offset: Offset) -> None:
    """Do nothing. This is the default for a replica's ``on_suspicion`` and ``trim_remote`` callbacks."""


# --- partition reads --------------------------------------------------------------------------------------------------
# Reads of one partition on its leader. Consumers and followers are subject to the same checks.
#
# All of them raise ReadPending if their data is not cached. With ``max_bytes`` 0 they need no data.

PartitionRead = tuple[FetchResult, Content]

_NO_ERROR = ErrorCode.NONE


def check_epoch(replica: Replica, epoch: LeaderEpoch | None) -> PartitionLeader:
    """Return the leader's state if this broker leads in the reader's leader epoch (KIP-320). Raises ApiError."""
    leader = replica.leader
    if epoch is None or epoch == replica.leader_epoch:
        return replica.require_leader() if leader is None else leader
    if epoch < replica.leader_epoch:
        raise ApiError(ErrorCode.FENCED_LEADER_EPOCH, f"leader epoch {epoch} is over: it is {replica.leader_epoch} now")
    if leader is None and replica.known_leader is None:
        raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} is not led by this broker")
    raise ApiError(ErrorCode.UNKNOWN_LEADER_EPOCH, f"this broker does not know leader epoch {epoch} yet")


def is_in_newest_epoch(log: PartitionLog, offset: int, last_epoch: LeaderEpoch | None) -> bool:
    """Return whether a fetch position is plainly valid: within the log, and with its newest leader epoch or None."""
    return (last_epoch is None or last_epoch == log.latest_epoch) and (
        log.log_start_offset <= offset <= log.log_end_offset
    )


def check_position(replica: Replica, fetch: FetchPartition) -> DivergingEpoch | None:
    """Return where the reader's log diverges from this one, or None if it does not.

    The logs diverge if the reader has records of a leader epoch that ended earlier in this log, or that this log never
    had. Raises ApiError if the reader's offset is outside this log, or the end of its epoch is not known yet.
    """
    log = replica.log
    epoch, offset, end_offset = fetch.last_fetched_epoch, fetch.fetch_offset, log.log_end_offset
    if is_in_newest_epoch(log, offset, epoch):
        return None
    if epoch is not None and (epoch != log.latest_epoch or offset > end_offset):
        is_lost = log.lacks_remote_epochs and not [
            local_epoch for local_epoch, _ in log.epochs.entries if local_epoch <= epoch
        ]
        if is_lost and epoch != replica.pointer.end_epoch:
            raise ApiError(ErrorCode.REPLICA_NOT_AVAILABLE, f"{replica.name} needs leader epochs from the remote store")
        end = log.end_offset_for_epoch(epoch)
        if end is None:
            return DivergingEpoch(epoch, log.log_start_offset)
        if end.leader_epoch < epoch or end.offset < offset:
            return DivergingEpoch(end.leader_epoch, end.offset)
    if not log.log_start_offset <= offset <= end_offset:
        raise ApiError(
            ErrorCode.OFFSET_OUT_OF_RANGE,
            f"{replica.name} has offsets {log.log_start_offset} to {end_offset}, not {offset}",
        )
    return None


def read(
    replica: Replica, fetch: FetchPartition, max_bytes: int, committed: bool = False, skips_empty: bool = False
) -> PartitionRead:
    """Handle a consumer's fetch: read at most ``max_bytes`` below the high watermark, or one larger batch.

    If ``committed`` is true, the records end below the last stable offset. Errors are part of the response; they are
    not raised.
    """
    try:
        leader = check_epoch(replica, fetch.current_leader_epoch)
        if replica.log.refuses_producers:
            replica.require_complete()
        diverging = check_position(replica, fetch)
    except ApiError as refused:
        return refusal(replica, fetch, refused.error, str(refused)), b""
    if fetch.damaged:
        replica.on_suspicion(replica, Offset(fetch.fetch_offset))
    stable = replica.log.last_stable_offset(leader.high_watermark)
    limit = stable if committed else leader.high_watermark
    try:
        data = b"" if diverging is not None else read_data(replica, fetch, max_bytes, limit, skips_empty)
    except (LogError, OSError) as error:
        return failed_read(replica, fetch, error), b""
    result = response_of(replica, leader, len(data), diverging)
    result.last_stable_offset = stable
    if fetch.fetch_offset < (tombstones := replica.log.removals.tombstones).below:
        result.tombstones = tombstones
    return _with_aborted(replica, fetch, result, data) if committed and diverging is None else (result, data)


def _with_aborted(replica: Replica, fetch: FetchPartition, result: FetchResult, data: Content) -> PartitionRead:
    result.aborted = ()
    if data and replica.log.has_aborted:
        try:
            aborted = replica.loader.attempt(replica.log.aborted_in, Offset(fetch.fetch_offset), data)
        except (LogError, OSError) as error:
            return failed_read(replica, fetch, error), b""
        result.aborted = tuple(map(_range_of, aborted))
    return result, data


def _range_of(aborted: AbortedTransaction) -> AbortedRange:
    return AbortedRange(aborted.producer_id, aborted.first_offset, aborted.last_offset)


def read_data(
    replica: Replica, fetch: FetchPartition, max_bytes: int, limit: Offset, skips_empty: bool = False
) -> Content:
    """Return the batches below ``limit`` for a fetch that was validated. Raises LogError, OSError and ReadPending.

    ``skips_empty`` is explained at ``PartitionLog.read_without_empty``. The caller counts the bytes if it sends them.
    """
    own, offset, size = replica.log, fetch.fetch_offset, fetch.max_bytes
    if size > max_bytes:
        size = max_bytes
    data: Content | None
    # An offset between high watermark and log end is valid for a consumer, but there is nothing to read yet (KIP-392).
    if offset >= limit or size <= 0:
        data = b""
    elif offset < own.log_start_offset or (data := own.recent.read(offset, size, limit)) is None:
        data = _read_files(replica.loader, own, Offset(offset), size, limit, skips_empty)
    replica.traffic.reads += 1
    return data


def _read_files(
    loader: PageLoader, own: PartitionLog, offset: Offset, size: int, limit: Offset, skips_empty: bool
) -> Content:
    return loader.attempt(own.read_without_empty if skips_empty else own.read_zero_copy, offset, size, limit)


def failed_read(replica: Replica, fetch: FetchPartition, error: LogError | OSError) -> FetchResult:
    """Return the response after an error of the log or its disk. CorruptLog also triggers a check of the log."""
    if not isinstance(error, LogError):
        return refusal(replica, fetch, ErrorCode.KAFKA_STORAGE_ERROR, f"{replica.name} cannot be read: {error}")
    if isinstance(error, CorruptLog):
        replica.on_suspicion(replica, Offset(fetch.fetch_offset))
    return refusal(replica, fetch, ErrorCode.named(error.code), str(error))


def response_of(replica: Replica, leader: PartitionLeader, size: int, diverging: DivergingEpoch | None) -> FetchResult:
    """Return a successful fetch response for one partition, or one with a diverging epoch."""
    end, start = leader.high_watermark, replica.log.log_start_offset
    return FetchResult(
        replica.topic_id,
        replica.partition,
        _NO_ERROR,
        end,
        start,
        size,
        diverging,
        "",
        leader.local,
        leader.leader_epoch,
    )


def refusal(replica: Replica, fetch: FetchPartition, error: ErrorCode, message: str) -> FetchResult:
    """Count a refused read, and return its error response, which names the partition's leader if known (KIP-951)."""
    replica.traffic.reads += 1
    replica.traffic.refused_reads += 1
    return FetchResult(
        topic_id=fetch.topic_id,
        partition=fetch.partition,
        error=error,
        log_start_offset=replica.log.log_start_offset,
        message=message,
        leader=replica.known_leader,
        leader_epoch=replica.leader_epoch if replica.known_leader is not None else None,
    )


# --- follower reads ---------------------------------------------------------------------------------------------------
# Reads from followers (KIP-392): a leader names an in-sync follower in the consumer's rack, which then serves it.


def read_replica(leader: PartitionLeader, image: MetadataImage, offset: Offset, rack: str) -> BrokerId | None:
    """Return the in-sync follower in ``rack`` that a consumer at ``offset`` should read from: the most advanced one.

    Returns None if the leader is in this rack too, or if no live follower there has reached the offset.
    """
    own = image.brokers.get(leader.local)
    if not rack or (own is not None and own.rack == rack):
        return None
    near: list[tuple[Offset, BrokerId]] = []
    for broker_id, follower in leader.followers.items():
        broker = image.brokers.get(broker_id)
        if broker is None or broker.rack != rack or broker.fenced or broker_id not in leader.isr.committed:
            continue
        if not broker.degradation and follower.live and follower.log_end is not None and follower.log_end >= offset:
            near.append((follower.log_end, broker_id))
    return max(near, key=lambda candidate: (candidate[0], -candidate[1]))[1] if near else None


def read_as_follower(
    replica: Replica, fetch: FetchPartition, max_bytes: int, committed: bool = False, skips_empty: bool = False
) -> PartitionRead:
    """Serve a consumer's fetch from a follower replica (KIP-392), up to the follower's high watermark.

    If ``committed`` is true, the records end below this replica's last stable offset.
    A consumer's leader epoch must equal this replica's (KIP-320). Older clients send none, and are served too.
    Every error sends the consumer back to the leader, because only the leader can detect truncations.
    """
    log = replica.log
    stable = log.last_stable_offset(replica.high_watermark)
    limit = stable if committed else replica.high_watermark
    try:
        _check(replica, fetch)
        data = read_data(replica, fetch, max_bytes, limit, skips_empty)
    except ApiError as refused:
        return refusal(replica, fetch, refused.error, str(refused)), b""
    except LogError as error:
        return refusal(replica, fetch, ErrorCode.named(error.code), str(error)), b""
    except OSError as error:
        return refusal(replica, fetch, ErrorCode.KAFKA_STORAGE_ERROR, f"{replica.name} cannot be read: {error}"), b""
    result = FetchResult(
        topic_id=fetch.topic_id,
        partition=fetch.partition,
        error=ErrorCode.NONE,
        high_watermark=replica.high_watermark,
        log_start_offset=log.log_start_offset,
        size=len(data),
        leader=replica.known_leader,
        leader_epoch=replica.leader_epoch,
        last_stable_offset=stable,
        tombstones=log.removals.tombstones if fetch.fetch_offset < log.removals.tombstones.below else None,
    )
    return _with_aborted(replica, fetch, result, data) if committed else (result, data)


def _check(replica: Replica, fetch: FetchPartition) -> None:
    epoch = fetch.current_leader_epoch
    if replica.known_leader is None:
        raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} is not followed by this broker")
    if epoch is not None and epoch < replica.leader_epoch:
        raise ApiError(ErrorCode.FENCED_LEADER_EPOCH, f"leader epoch {epoch} is over: it is {replica.leader_epoch} now")
    if epoch is not None and epoch > replica.leader_epoch:
        raise ApiError(ErrorCode.UNKNOWN_LEADER_EPOCH, f"this broker does not know leader epoch {epoch} yet")
    if fetch.fetch_offset > replica.log.log_end_offset:
        raise ApiError(
            ErrorCode.OFFSET_NOT_AVAILABLE, f"{replica.name} does not reach this offset on this follower yet"
        )
    # Above the high watermark known here, this log may still be truncated, so a difference proves nothing about the
    # consumer.
    if fetch.fetch_offset <= replica.high_watermark and check_position(replica, fetch) is not None:
        raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} differs on this follower: ask its leader")
