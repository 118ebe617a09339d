"""The log of one partition replica: segments, leader epochs and producer state (Kafka's UnifiedLog).

A leader appends with ``append_as_leader``, which validates a batch, detects duplicates and assigns offsets. A follower
appends with ``append_as_follower``, which stores the leader's bytes unchanged, and truncates where its log diverges.
Unlike UnifiedLog, this class does not know the high watermark: each read is given its upper bound. A leader's
newest batches are also in ``recent``, where readers look before they ``read`` the files.

Five offsets describe the log::

    log_start_offset    the first readable offset; retention and DeleteRecords raise it
    recovery_point      the records below it and the files beside them are synced; ``sync`` raises it
    tail.durable_end    the records below it survive a power cut, if only in the journal (log_tail.py)
    local_start_offset  the first offset in the segments; in a tiered log, ``remote`` has the records below it
    log_end_offset      the next offset to be assigned; appends raise it, truncation lowers it

Life cycle: ``open`` runs recovery (recovery.py), and ``close`` ends it. If ``prepare_clean_stop`` has run before, the
stop is clean, and the next ``open`` need not scan the records. Compaction replaces segments in two steps,
``prepare_swap`` and ``swap`` (swap.py). ``continue_in`` switches to a copy of the log in another data directory.

Invariants:

- log_start_offset <= log_end_offset, and recovery_point <= log_end_offset.
- Each segment starts where the previous one ends. The last one is the active segment, and only it is appended to.
- An append records a new leader epoch first, then writes the batch, and then updates the state in memory.
- Truncation cancels the log's entries in the journal and lowers the recovery point before it removes data. Then it
  rebuilds the producer state if necessary.

Methods run on the event loop's thread and wait only for the page cache, unless they are documented as blocking. Reads
block unless they are attempts of a PageLoader. Truncation does wait for the disk, so that a power failure cannot bring
removed records back among newer ones. It waits for the journal and the checkpoint unless ``prepare_truncation`` has
written them, and for a directory sync if it deletes segments. A roll soon after a truncation waits for one sync.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Protocol

from ottla.common.clock import Clock
from ottla.common.cluster_clock import producer_expiry_ms
from ottla.common.failpoints import failpoint

from ..batch.batch_format import CONTROL_BIT, HEADER_SIZE
from ..batch.markers import Marker, build_marker, ending_with_marker
from ..batch.records import RecordBatch
from ..batch.validation import validated, validated_from_leader
from ..config import LogConfig
from ..environment.file_region import Content, content_bytes
from ..environment.storage import Buffer, File, Storage
from ..errors import CorruptBatch, CorruptLog, OffsetOutOfRange, StorageFailed, StorageFull
from ..model import LeaderEpoch, Offset, OffsetAndEpoch, ProducerEpoch, ProducerId, TopicId, TopicPartition
from ..remote_pointer import RemotePointer
from ..segment.producer_snapshot import SnapshotEntry
from ..segment.segment import PIECE_BYTES_MIN, Segment, SegmentFacts, offset_after, without_empty_batches
from ..segment.segments import SegmentList
from ..segment.txn_index import AbortedTransaction
from .checkpoint import bind_to_topic
from .damage import mark_corrupt, refuse_if_marked_corrupt
from .data_directory import FLUSH_LOG_BYTES, DataDirectory, SyncPoint
from .durability import Durability
from .leader_epochs import EpochStart, LeaderEpochCache
from .log_tail import LogTail
from .producer_replay import ON_LOOP_ITEMS_MAX, PreparedReplay, replayed
from .producer_state import OpenTransaction, ProducerStateManager
from .recent_batches import BATCH_BYTES_MAX, RecentBatches
from .recovery import OFFSET_MAX, RecoveredLog, recover
from .removals import Removals
from .reserve import parts_left_by
from .swap import PendingSwap, finish_swaps, is_compacted, is_deleting, mark_compacted
from .truncation_mark import mark_truncated, marked_epoch

TRASH_LAG_BYTES = 1 << 20
EMPTY_BATCHES_MAX = 20_000
"""A read skips at most this many batches without records, which takes about 30 ms."""


class AppendResult:
    """The offsets at which a leader stored a batch. For a duplicate, they are those of its first copy."""

    __slots__ = ("base_offset", "is_duplicate", "last_offset", "log_append_time_ms")

    base_offset: Offset
    last_offset: Offset
    log_append_time_ms: int | None  # None: the producer's timestamps are kept
    is_duplicate: bool


class RemoteRecords(Protocol):
    """The records of a log in the remote store (log/remote/reader.py). Methods raise ReadPending, RemoteUnavailable."""

    pointer: RemotePointer

    def read(self, offset: Offset, max_bytes: int, upper_bound: Offset) -> bytes:
        """Return whole batches from the one that contains ``offset``, within the limits of ``PartitionLog.read``."""

    def aborted_transactions(self, start: Offset, end: Offset) -> list[AbortedTransaction]:
        """Return the aborted transactions with remote records in [start, end)."""

    def part_end(self, offset: Offset) -> Offset:
        """Return the end offset of the remote part (one object in the store) that contains ``offset``."""

    def first_block_at_time(self, timestamp_ms: int, offset: Offset) -> Offset | None:
        """Return where, from ``offset`` on, to look for the first record at or after a time. None if there is none."""

    def largest_timestamp_after(self, offset: Offset) -> tuple[int, Offset]:
        """Return the largest timestamp after the block that contains ``offset`` (-1 if none), and that block's end."""


class PartitionLog:
    """The log of one partition replica.

    ``log_start_offset`` is the first offset still readable. Retention removes the segments below it later.
    ``log_end_offset`` is the next offset to be assigned. ``latest_epoch`` is the highest leader epoch that has begun
    in this log, even without records. Only this class changes them. They are attributes and not properties, because the
    hot path reads them often.
    """

    def __init__(
        self,
        storage: Storage,
        directory: Path,
        topic_partition: TopicPartition,
        topic_id: TopicId,
        config: LogConfig,
        clock: Clock,
        data_directory: DataDirectory,
        recovered: RecoveredLog,
        recovery_point: Offset,
    ) -> None:
        """Create the log from what recovery found. Use ``open`` instead."""
        segments = SegmentList(storage, directory, config, recovered.segments)
        self.topic_partition = topic_partition
        self.topic_id = topic_id
        self.directory = directory
        self.cut_bytes = recovered.cut_bytes  # of a torn tail, when the log was opened
        self._storage = storage
        self._segments = segments
        self.log_start_offset = segments.start_offset
        self.log_end_offset = segments.active.next_offset
        self.remote: RemoteRecords | None = None  # set while the store has records from the log start offset on
        self._has_remote_epochs = False
        self.empty_batches_end = Offset(0)  # from this offset on, each offset has its record
        self.markers_end = self.log_end_offset  # no batch from this offset on is a transaction marker
        self._epochs = recovered.epochs
        self.latest_epoch = self._epochs.cache.latest
        self._saved_epoch: int | None = -1  # the latest epoch, once an append has found it in its file
        self.recent = RecentBatches(data_directory.recent_budget)
        self._replay: PreparedReplay | None = None
        # False only if the log has no aborted transaction, so that reads can skip the transaction indexes. It is never
        # reset.
        self.has_aborted = any(segment.aborted.may_have_entries for segment in recovered.segments)
        unsynced = sum(s.size_bytes for s in recovered.segments if s.next_offset > recovery_point)
        self._sync_point = SyncPoint(max(recovery_point, self.log_start_offset), unsynced)
        self._clock = clock
        self._shared = data_directory
        self.first_dirty_offset = self.log_start_offset  # below it, each key was unique after the last cleaning
        # If set, the segments from this offset to the log start offset are missing. See ``accept_start``.
        self.missing_from = recovered.missing_from
        self.removals = Removals(storage)  # of tombstones and markers
        self.written_log_start = Offset(0)  # the log start offset in the checkpoint on disk
        self.awaits_last_sync = False  # see ``prepare_trash``
        self.cuts = 0  # number of truncations; background work compares it to notice one
        self.moves = 0  # number of moves to another directory, for the same purpose
        # Is called once, at the next change of the size or of the log start offset.
        self.on_change: Callable[[], None] | None = None
        self._use_producers(recovered.producers)
        self._snapshots = recovered.snapshots
        self._is_clean = recovered.is_clean  # nothing has changed since the last clean stop
        self._swap = PendingSwap(storage, directory, data_directory, segments)
        self._durability = Durability(
            storage,
            directory,
            data_directory,
            segments,
            self._epochs,
            self._snapshots,
            self._sync_point,
            recovered.restart_points,
        )
        name = directory.name.encode()
        self.tail = LogTail(name, segments, self._durability, data_directory.journal, self.recovery_point)
        # Whether records may be acknowledged only below the durable end. This is so while the topic requires it, and
        # afterwards until the flush marker is durably removed.
        self.counts_once_durable = self._durability.flush_marker.exists
        self._derive_from(config)

    @classmethod
    def open(
        cls,
        storage: Storage,
        directory: Path,
        *,
        topic_partition: TopicPartition,
        topic_id: TopicId,
        config: LogConfig = LogConfig(),  # noqa: B008 - frozen
        clock: Clock,
        recovery_point: Offset = Offset(0),  # noqa: B008
        clean: bool = False,
        log_start_offset: Offset = Offset(0),  # noqa: B008
        first_dirty_offset: Offset = Offset(0),  # noqa: B008
        data_directory: DataDirectory | None = None,
        power_was_lost: bool = False,
    ) -> "PartitionLog":
        """Open the log in ``directory``, or create it. Blocks for as long as recovery takes.

        ``recovery_point`` is the offset below which the log was synced. ``clean`` means that the last run synced
        everything and closed the log. ``log_start_offset`` and ``first_dirty_offset`` come from the checkpoints.
        ``power_was_lost`` means that the power may have failed since the log was written.

        Raises InconsistentTopicId if the directory belongs to another topic, and CorruptLog if more than its tail is
        damaged. In both cases no record has changed.
        """
        bind_to_topic(storage, directory, topic_id)
        refuse_if_marked_corrupt(storage, directory)
        was_deleting = not clean and not config.is_tiered and is_deleting(storage, directory, log_start_offset)
        # Before recovery, which must see either the old segments of an interrupted compaction or the new one.
        finish_swaps(storage, directory, index_interval_bytes=config.index_interval_bytes)
        has_gaps = is_compacted(storage, directory)
        recovered = recover(
            storage,
            directory,
            index_interval_bytes=config.index_interval_bytes,
            recovery_point=recovery_point,
            clean=clean,
            now_ms=clock.now_ms(),
            cleaned_to=OFFSET_MAX if has_gaps else Offset(0),
            power_was_lost=power_was_lost,
            log_start_offset=log_start_offset,
        )
        end = recovered.segments[-1].next_offset
        shared = data_directory or DataDirectory(storage, directory, clock)
        durable = end if clean else recovery_point
        log = cls(storage, directory, topic_partition, topic_id, config, clock, shared, recovered, durable)
        if recovered.is_clean:
            log.tail.restart()
        if has_gaps or config.compacts or config.restore_backup:
            log.empty_batches_end = end
        if was_deleting and log.missing_from is not None:
            log.accept_start()
        log.removals.load(directory, log.active_segment.base_offset if has_gaps or config.compacts else Offset(0))
        if log_start_offset > end:
            # A power failure lost the last appends. Records below the log start offset were deleted anyway, and none of
            # their offsets may be used again.
            log.truncate_fully_and_start_at(log_start_offset)
        log.advance_log_start(log_start_offset)
        log.written_log_start = log_start_offset
        log.first_dirty_offset = min(max(first_dirty_offset, log.log_start_offset), log.log_end_offset)
        return log

    # --- state and reads ----------------------------------------------------------------------------------------------

    @property
    def recovery_point(self) -> Offset:
        """Offset below which the records and the files beside them are synced."""
        return self._sync_point.recovery_point

    @property
    def recovery_point_to_checkpoint(self) -> Offset:
        """The recovery point to write to the checkpoint file. A prepared truncation lowers it in advance."""
        limit, point = self._durability.checkpoint_limit, self._sync_point.recovery_point
        return point if limit is None else min(point, limit.offset)

    @property
    def log_start_to_checkpoint(self) -> Offset:
        """The log start offset to checkpoint.

        While the first segments are missing, this is the offset from before the loss, so that a restart detects it too.
        """
        return self.log_start_offset if self.missing_from is None else self.missing_from

    @property
    def local_start_offset(self) -> Offset:
        """The first readable offset in the local segments. In a tiered log, earlier records are in the remote store."""
        return max(self.log_start_offset, self._segments.start_offset)

    @property
    def active_segment(self) -> Segment:
        return self._segments.active

    @property
    def data_directory(self) -> DataDirectory:
        return self._shared

    @property
    def unsynced_bytes(self) -> int:
        return self._sync_point.unsynced_bytes

    @property
    def size_bytes(self) -> int:
        """Size of all segments, without indexes."""
        return sum(segment.size_bytes for segment in self._segments)

    @property
    def segment_count(self) -> int:
        return len(self._segments)

    @property
    def segments(self) -> tuple[Segment, ...]:
        """All segments; the last one is the active one."""
        return tuple(self._segments)

    @property
    def has_gaps(self) -> bool:
        """Whether compaction may have left gaps between offsets. This reads the directory."""
        return is_compacted(self._storage, self.directory)

    def facts(self) -> list[SegmentFacts]:
        """Return the metadata of each segment that retention and cleaning need."""
        compacts = self._segments.config.compacts  # only compaction needs the first timestamp
        return [
            SegmentFacts(
                segment.base_offset,
                segment.next_offset,
                segment.size_bytes,
                segment.age_timestamp_ms if segment.size_bytes else None,
                segment.first_timestamp_ms if compacts else None,
            )
            for segment in self._segments
        ]

    def read(self, offset: Offset, max_bytes: int, upper_bound: Offset) -> bytes:
        """Return whole batches as stored, from the one that contains ``offset``.

        They have at most ``max_bytes`` (a single larger batch is returned whole) and end below ``upper_bound``. Returns
        no bytes if there is no such batch. Raises OffsetOutOfRange.
        """
        if not self.log_start_offset <= offset <= self.log_end_offset:
            raise OffsetOutOfRange(offset, self.log_start_offset, self.log_end_offset)
        if offset >= upper_bound:
            return b""
        if self.remote is not None and offset < self._segments.start_offset:
            return self.remote.read(offset, max_bytes, upper_bound)
        active = self._segments.active
        segment = active if offset >= active.base_offset else self._segments.containing(offset)
        return segment.read(offset, max_bytes, upper_bound)

    def read_zero_copy(self, offset: Offset, max_bytes: int, upper_bound: Offset) -> Content:
        """Return the same as ``read``, but large results as a FileRegion, for a caller that only sends them."""
        if not self.log_start_offset <= offset < upper_bound <= self.log_end_offset or (
            self.remote is not None and offset < self._segments.start_offset
        ):
            return self.read(offset, max_bytes, upper_bound)
        active = self._segments.active
        segment = active if offset >= active.base_offset else self._segments.containing(offset)
        return segment.read_zero_copy(offset, max_bytes, upper_bound)

    def end_of_read(self, offset: Offset, data: Content) -> Offset:
        """Return the offset after the batches that ``read_zero_copy`` has just returned, without copying them."""
        if isinstance(data, bytes):
            return offset_after(data)
        return self._segments.containing(offset).end_of_read(offset, len(data))

    def read_without_empty(self, offset: Offset, max_bytes: int, upper_bound: Offset) -> Content:
        """Return the same as ``read_zero_copy``, but skip batches without records, also into later segments.

        Compaction and restores leave such batches, and some clients cannot read them. If no record follows below
        ``upper_bound``, the last empty batch is returned, so that the reader's position advances.
        """
        if self.remote is not None and offset < self._segments.start_offset:
            data = self.read(offset, max_bytes, upper_bound)
            while data and not without_empty_batches(data) and (offset := offset_after(data)) < upper_bound:
                if offset >= self._segments.start_offset:
                    return self.read_without_empty(offset, max_bytes, upper_bound)
                data = self.read(offset, max_bytes, upper_bound)
            return without_empty_batches(data) or data
        if offset >= self.empty_batches_end:
            return self.read_zero_copy(offset, max_bytes, upper_bound)
        data = self.read(offset, max_bytes, upper_bound)
        if (kept := without_empty_batches(data)) is data:  # a FileRegion needs no memory while it is sent
            return self.read_zero_copy(offset, max_bytes, upper_bound) if len(data) >= PIECE_BYTES_MIN else data
        if kept:
            return kept
        offset = self._skip_empty(offset, upper_bound)
        data = self.read(offset, max_bytes, upper_bound)
        return without_empty_batches(data) or (ending_with_marker(data) if self.config.mirror_writer else data)

    def _skip_empty(self, offset: Offset, upper_bound: Offset) -> Offset:
        """Return the last offset of the first batch with records, searching from ``offset``.

        The search ends at ``upper_bound`` or after EMPTY_BATCHES_MAX batches, and then returns the last offset it saw.
        """
        headers = (
            batch
            for segment in self._segments.from_offset(offset)
            for _, batch in segment.scan(segment.position_of(max(offset, segment.base_offset)))
        )
        last_scanned = offset
        try:
            for batch in islice(headers, EMPTY_BATCHES_MAX):
                if batch.last_offset >= upper_bound:
                    break
                last_scanned = batch.last_offset
                if batch.record_count:
                    break
        except CorruptBatch as error:
            raise CorruptLog(f"{error}; restart the node to check the log") from error
        return last_scanned

    def bytes_between(self, offset: Offset, upper_bound: Offset) -> int | None:
        """Return the log's size in bytes from the batch containing ``offset`` to ``upper_bound``. Raises CorruptLog.

        Returns None if ``offset`` is in an older segment than ``upper_bound``.
        """
        segment = self._segments.containing(upper_bound)
        return None if offset < segment.base_offset else segment.position_of(upper_bound) - segment.position_of(offset)

    def bytes_from(self, offset: Offset) -> int:
        """Return the size of the local batches from the one with ``offset`` on. Raises CorruptLog."""
        segments = self._segments.from_offset(offset)
        return sum(segment.size_bytes - segment.position_of(max(offset, segment.base_offset)) for segment in segments)

    def age_timestamp_ms_of(self, offset: Offset) -> int | None:
        """Return the time from which ``retention.ms`` counts for the local segment with ``offset``."""
        return self._segments.containing(offset).age_timestamp_ms

    def loading(self, offset: Offset, max_bytes: int) -> Callable[[], None]:
        """Return a function that prefetches ``max_bytes`` from ``offset`` into the page cache, for a later ``read``.

        Call that function from an executor. Raises CorruptLog.
        """
        segment = self._segments.containing(offset)
        storage, path, position = self._storage, segment.path, segment.position_of(offset)

        def load() -> None:
            with suppress(FileNotFoundError), closing(storage.open(path)) as file:
                file.read(position, max_bytes)

        return load

    def last_stable_offset(self, high_watermark: Offset) -> Offset:
        """Return the last stable offset: below it, every transaction has its marker below ``high_watermark``.

        It is at most ``high_watermark``. ``read_committed`` consumers stop there.
        """
        unstable = self._producers.transactions.first_unstable(high_watermark)
        return high_watermark if unstable is None else min(high_watermark, max(unstable, self.log_start_offset))

    def aborted_transactions(self, start: Offset, end: Offset) -> list[AbortedTransaction]:
        """Return the aborted transactions with records in [start, end), sorted by first offset.

        Transactions that ended before ``start`` are left out, because a reader would otherwise skip later, committed
        records of their producers. Raises CorruptLog.
        """
        if self.remote is not None and start < (local := self._segments.start_offset):
            remote = self.remote.aborted_transactions(start, min(end, local))
            later = self.aborted_transactions(local, end) if local < end else []
            return sorted({*remote, *later}, key=_first_offset)
        overlapping: list[AbortedTransaction] = []
        if not self.has_aborted:
            return overlapping
        for segment in self._segments.from_offset(start):
            for aborted in segment.aborted.ended_from(start):
                if aborted.first_offset < end:
                    overlapping.append(aborted)
                if aborted.last_stable_offset >= end:  # all that began below ``end`` have ended here
                    return sorted(overlapping, key=_first_offset)
        return sorted(overlapping, key=_first_offset)

    def copy_of_aborted(self) -> Iterator[AbortedTransaction]:
        """Return a copy of all aborted transactions, which another thread may iterate over. Raises CorruptLog."""
        return chain.from_iterable([segment.aborted.copied() for segment in self._segments])

    def aborted_in(self, start: Offset, data: Content) -> list[AbortedTransaction]:
        """Return the aborted transactions that overlap the batches in ``data``, which was read from ``start`` on.

        Raises CorruptLog and OSError.
        """
        if not self.has_aborted or not data:
            return []
        return self.aborted_transactions(start, offset_after(content_bytes(data)))

    def first_batch_at_time(self, timestamp_ms: int, offset: Offset | None = None) -> Offset | None:
        """Return the offset from which to read to find the first record of ``timestamp_ms`` or later; None if none.

        The record is in the batch at the returned offset or in a later one. Remote records below ``offset`` are left
        out. Raises CorruptLog.
        """
        start = self.log_start_offset if offset is None else max(offset, self.log_start_offset)
        if self.remote is not None and start < self._segments.start_offset:
            remote = self.remote.first_block_at_time(timestamp_ms, start)
            if remote is not None and remote < self._segments.start_offset:
                return remote
        for segment in self._segments:
            match = segment.find_time(timestamp_ms) if segment.next_offset > self.log_start_offset else None
            if match is not None:
                return max(match.batch.base_offset, self.log_start_offset)
        return None

    @property
    def largest_timestamp_offset(self) -> Offset | None:
        """Last offset of the first batch with the largest timestamp of the log; None if no record has a timestamp."""
        newest = max(self._segments, key=lambda segment: segment.largest_timestamp_ms or -1)
        return newest.largest_timestamp_offset

    @property
    def epochs(self) -> LeaderEpochCache:
        return LeaderEpochCache(self._epochs.entries)

    def epoch_of(self, offset: Offset) -> LeaderEpoch | None:
        """Return the leader epoch in which ``offset`` was or will be written."""
        return self._epochs.cache.epoch_of(offset)

    def end_offset_for_epoch(self, epoch: LeaderEpoch) -> OffsetAndEpoch | None:
        """Return the log's largest leader epoch that is not above ``epoch``, with its end offset (KIP-101, KIP-279).

        Returns None if ``epoch`` is newer than all of the log's epochs. If it is older, it ends where the first begins.
        """
        return self._epochs.cache.end_offset_for(epoch, self.log_end_offset)

    def producers(self) -> list[SnapshotEntry]:
        """Return the remembered batches of every idempotent producer, each producer's oldest first."""
        return self._producers.capture()

    def captured_producers(self) -> Iterable[SnapshotEntry]:
        """Snapshot the producer state. Unlike ``producers``, the result is lazy, and any thread may iterate it."""
        return self._producers.capture_lazily()

    def producer_ids(self) -> frozenset[ProducerId]:
        """Return the ids of the idempotent producers whose state has not expired."""
        return self._producers.ids()

    def producer_snapshot(self, offset: Offset) -> tuple[Offset, Iterator[SnapshotEntry]]:
        """Return the offset and entries of the newest producer snapshot up to ``offset``, or 0 and no entries."""
        return self._snapshots.newest(offset) or (Offset(0), iter(()))

    @property
    def first_unwritten_snapshot(self) -> Offset | None:
        """The offset of the oldest producer snapshot that is only in memory until the next sync, or None."""
        return self._snapshots.first_unwritten

    def epochs_of_markers(self) -> dict[ProducerId, ProducerEpoch]:
        """Return the epoch of each producer that is known only from a transaction marker, without cached batches."""
        return self._producers.epochs_without_batches()

    def is_in_transaction(self, producer_id: ProducerId, epoch: ProducerEpoch) -> bool:
        return self._producers.is_in_transaction(producer_id, epoch)

    def open_transactions(self) -> list[OpenTransaction]:
        return self._producers.open_transactions()

    def markers_of(self, producer_id: ProducerId) -> int:
        """Return a counter of the producer's transaction markers in this log; 0 if it is unknown or expired."""
        return self._producers.markers_of(producer_id)

    def last_batches(self) -> dict[ProducerId, Offset]:
        """Return the last offset of each idempotent producer's last batch."""
        return self._producers.last_offsets()

    # --- appends, leader epochs and truncation ------------------------------------------------------------------------

    @property
    def config(self) -> LogConfig:
        """The topic's settings. They may be replaced at any time and apply from the next append."""
        return self._segments.config

    @config.setter
    def config(self, config: LogConfig) -> None:
        if config.flushes_before_ack and not self.config.flushes_before_ack:
            self._durability.begin_synced_acks()
        self._segments.configure(config)
        self._derive_from(config)

    def _derive_from(self, config: LogConfig) -> None:
        """Precompute from ``config`` the values that every append reads."""
        self.rules = self._segments.rules
        self.refuses_producers = config.is_restoring or bool(config.mirror_writer or config.site_refusal)
        self.counts_once_durable |= config.flushes_before_ack
        has_limits = config.flush_messages is not None or config.flush_ms is not None
        self.may_need_syncs = self.counts_once_durable or has_limits

    def append_as_leader(
        self,
        data: Buffer | RecordBatch,
        leader_epoch: LeaderEpoch,
        allow_unknown_producer: bool = False,
        in_transaction: bool = False,
        by_coordinator: bool = False,
        now_ms: int | None = None,
    ) -> AppendResult:
        """Append one batch, given as bytes or parsed, at the log end offset with ``leader_epoch``.

        ``allow_unknown_producer`` and ``in_transaction`` are explained at ``ProducerStateManager.check``,
        ``by_coordinator`` at ``validated``. Raises CorruptBatch, InvalidBatch, BatchTooLarge, OutOfOrderSequence,
        InvalidProducerEpoch, UnknownProducerId, TooManyProducers, InvalidTransactionState, StorageFull or
        StorageFailed; the log is then unchanged.

        A caller with many batches passes ``now_ms``, so that the clock is read once.
        """
        assert self.latest_epoch is None or leader_epoch >= self.latest_epoch
        if now_ms is None:
            now_ms = self._clock.now_ms()
        batch = validated(data, self.rules, now_ms, by_coordinator)
        first, result = self._producers.check(batch, allow_unknown_producer, in_transaction, now_ms), AppendResult()
        result.is_duplicate = first is not None
        if first is None:
            result.log_append_time_ms = now_ms if self.rules.is_stamped else None
            self._append_stamped(batch, leader_epoch, result.log_append_time_ms, now_ms)
            result.base_offset, result.last_offset = batch.base_offset, batch.last_offset
        else:
            result.log_append_time_ms = first.timestamp if self.rules.is_stamped else None
            result.base_offset, result.last_offset = first.base_offset, first.last_offset
        return result

    def has_batch(self, batch: RecordBatch) -> bool:
        """Return whether a batch duplicates a stored one. Raises the errors of ``ProducerStateManager.check``."""
        now_ms = self._clock.now_ms()
        stored = self._producers.check(batch, allow_unknown_producer=True, in_transaction=False, now_ms=now_ms)
        return stored is not None

    def forget_producers_below(self, offset: Offset) -> None:
        """Let no batch count as a duplicate of one below ``offset``, which was written to a topic with another id."""
        self._producers.forget_below(offset)

    def note_refused(self, batch: RecordBatch) -> None:
        """Note that a batch got a retriable error, so that its producer's later batches cannot overtake it."""
        self._producers.note_refused(batch)

    def append_marker(self, marker: Marker, leader_epoch: LeaderEpoch, *, raises_epoch: bool) -> Offset:
        """Append a transaction marker, unless the log has it already. Returns the log end offset.

        The marker is committed once the high watermark reaches the returned offset. ``raises_epoch`` is explained at
        ``ProducerStateManager.check_marker``. Raises CoordinatorFenced, InvalidProducerEpoch, TooManyProducers,
        StorageFull or StorageFailed; the log is then unchanged.
        """
        now_ms = self._clock.now_ms()
        if not self._producers.check_marker(marker, raises_epoch=raises_epoch, now_ms=now_ms):
            batch = RecordBatch.parse(build_marker(marker, now_ms))
            self._append_stamped(batch, leader_epoch, None, now_ms)
        return self.log_end_offset

    def _append_stamped(self, batch: RecordBatch, leader_epoch: LeaderEpoch, time_ms: int | None, now_ms: int) -> None:
        """Assign the offset and leader epoch to a batch, and append it. ``time_ms`` is the LogAppendTime, if any."""
        if time_ms is None:
            parts = batch.stamped(self.log_end_offset, leader_epoch)
        else:
            records = memoryview(batch.buffer)[HEADER_SIZE:]
            parts = batch.stamped_header(self.log_end_offset, leader_epoch, time_ms), records
        if batch.size_bytes > BATCH_BYTES_MAX:
            self._append_run([batch], parts, batch.size_bytes, now_ms)
            return
        stored = parts[0] + parts[1]
        self._append_run([batch], (stored,), batch.size_bytes, now_ms)
        self.recent.add(batch.base_offset, batch.next_offset, stored)

    def append_as_follower(self, data: Buffer, now_ms: int | None = None, is_follower: bool = True) -> Offset:
        """Append whole batches exactly as the leader stored them; returns the new log end offset.

        Everything is checked before anything is written. Raises CorruptBatch, UnexpectedOffset, StorageFull or
        StorageFailed. If ``data`` spans two segments and the second write fails, the first part stays; the log is valid
        in both cases. A leader that copies a backup or a mirror's source passes ``is_follower=False`` (reserve.py).
        """
        if self.log_end_offset == self.log_start_offset:
            self._start_inside_first(data)
        if now_ms is None:
            now_ms = self._clock.now_ms()
        end = self.log_end_offset
        batches = validated_from_leader(data, end, self.latest_epoch)
        if batches and self._segments.is_one_run(batches, len(data)):
            self._append_run(batches, (data,), len(data), now_ms, is_follower)
            return self.log_end_offset
        self._expect_gaps(batches, end)
        view = memoryview(data)
        position = 0
        for run in self._segments.runs(batches):
            size = sum([batch.size_bytes for batch in run])
            self._append_run(run, (view[position : position + size],), size, now_ms, is_follower)
            position += size
        return self.log_end_offset

    def assign_epoch_start(self, epoch: LeaderEpoch) -> None:
        """Start a new leader's epoch at the log end offset. Raises StorageFailed.

        If all records are synced, the epoch is stored in memory only, because a broker may take over thousands of
        partitions at once, and a crash may safely lose an epoch without records. The epoch file is written with the
        next record, before the recovery point passes that record. On a full disk, too, the epoch stays in memory,
        because the leader must still serve reads, and accept writes again once there is space.
        """
        if self.unsynced_bytes and self._shared.admit_epoch_file():
            with suppress(StorageFull), self._shared.guarded():
                self._assign_epochs([(epoch, self.log_end_offset)])
                return
        self._epochs.assign_in_memory(epoch, self.log_end_offset)
        self._epochs_changed()

    def prepare_truncation(self, offset: Offset | None) -> Callable[[], None] | None:
        """Return the next slow step of a truncation, to be run in an executor beforehand, or None if none is left.

        A step cancels entries of the journal, rebuilds the producer state, or writes the checkpoint. ``offset`` is the
        argument for ``truncate_to``, or None for ``truncate_fully_and_start_at``. Call ``end_truncation`` afterwards in
        any case. This method and the steps raise StorageFull and StorageFailed.
        """
        if self.is_journaled and (offset is None or offset < self.log_end_offset):
            return self.cancelling()
        if offset is None or offset < self.local_start_offset:
            offset = Offset(0)
        elif offset < self.log_end_offset:
            with self._shared.guarded():
                offset = self._segments.batch_start(offset)
            if self._has_long_replay(offset):
                self._replay = PreparedReplay(self._storage, self._snapshots, self.segments, offset)
                return partial(self._replay.run, self._clock.now_ms())
        return self._durability.limit_checkpoint(offset) if self._durability.must_checkpoint_for(offset) else None

    @property
    def is_journaled(self) -> bool:
        """Whether the journal has entries of this log, which a start would write into its segments."""
        return self.tail.journal.has_entries(self.tail.name)

    def cancelling(self) -> Callable[[], None]:
        """Return a blocking call that cancels the log's present entries in the journal. It raises as ``sync`` does."""
        tail, active = self.tail, self._segments.active
        return tail.journal.cancelling(tail.name, self._durability.sync_records, active.base_offset, active.size_bytes)

    def _has_long_replay(self, end: Offset) -> bool:
        if not self._producers.holds_from(end) or (self._replay is not None and self._replay.end == end):
            return False
        batches_max = end - self._segments.containing(end).base_offset  # a snapshot is taken where a segment begins
        return len(self._producers) + batches_max > ON_LOOP_ITEMS_MAX

    def end_truncation(self) -> None:
        """Lift the cap on the checkpointed recovery point, after a prepared truncation is done or given up."""
        self._durability.checkpoint_limit = None

    @failpoint("log.truncate")
    def truncate_to(self, offset: Offset) -> None:
        """Remove the batch that contains ``offset`` and everything after it. Raises StorageFailed.

        If the segments start above ``offset``, the log is emptied and restarts at ``offset``, or at its log start
        offset if that is lower: a tiered log does not know the state of the producers at ``offset``.
        """
        if offset < self.local_start_offset:
            self.truncate_fully_and_start_at(min(offset, self.log_start_offset))
            return
        if offset >= self.log_end_offset:
            # Epochs that began at the log end offset without a record are removed too. Otherwise a follower would keep
            # sending such an epoch, and its leader would respond forever that the logs diverge.
            self._forget_from(self.log_end_offset)
            return
        with self._shared.guarded():
            offset = self._segments.batch_start(offset)
            self._begin_cut()
            # Before the data is removed: after a crash, a log that ends below its recovery point counts as damaged.
            self._durability.lower_recovery_point(offset)
        self.first_dirty_offset = min(self.first_dirty_offset, offset)
        # the new end may be inside the batch in which the log starts
        self.log_start_offset = min(self.log_start_offset, offset)
        with self._shared.guarded(fatal=True):
            try:
                self._segments.truncate_to(offset)
            finally:
                self.log_end_offset = self._segments.active.next_offset
            # again, because a sync may have begun before the cut
            self._sync_point.set(min(offset, self.recovery_point))
            self.tail.cut(min(offset, self.tail.durable_end))
            self._forget_from(offset)

    def truncate_fully_and_start_at(self, offset: Offset) -> None:
        """Remove everything. The empty log then starts and ends at ``offset``. Raises StorageFailed."""
        with self._shared.guarded():
            self._begin_cut()
            self._durability.lower_recovery_point(Offset(0))
        with self._shared.guarded(fatal=True):
            self._segments.reset_at(offset)
            self.log_start_offset = self.log_end_offset = self.first_dirty_offset = offset
            if offset:  # a checkpoint may store the new recovery point before the next sync
                self._storage.sync_directory(self.directory)
            self._sync_point.set(offset)
            self.tail.cut(offset)
            self.missing_from = None
            self._snapshots.drop_all()
            self._forget_from(Offset(0))

    def marked_truncation(self) -> LeaderEpoch:
        """Return the leader epoch of the last mirror truncation applied here, or -1. Blocks. Raises StorageFailed."""
        with self._shared.guarded():
            return marked_epoch(self._storage, self.directory)

    def mark_truncation(self, epoch: LeaderEpoch) -> None:
        """Store that a mirror's truncations up to this epoch are durable. Blocks. Raises StorageFull, StorageFailed."""
        with self._shared.guarded():
            mark_truncated(self._storage, self.directory, epoch)

    def restart_at(self, offset: Offset, epochs: Sequence[EpochStart], producers: list[SnapshotEntry]) -> None:
        """Empty the log and restart it at ``offset``, where the remote records end. Raises StorageFailed.

        ``epochs`` and ``producers`` are the state at ``offset``. They are durable before the first segment has this
        offset, so a crash leaves either an empty log at offset 0 or the whole new state. This waits for several syncs.
        """
        start = offset if self.remote is None else min(self.remote.pointer.start_offset, offset)
        if self.log_end_offset or self._epochs.entries:
            self.truncate_fully_and_start_at(Offset(0))
        with self._shared.guarded(fatal=True):
            self._epochs.assign(epochs)
            self._epochs_changed()
            self._durability.write_start(offset, producers)
            self._segments.reset_at(offset)  # it syncs the directory before it creates the segment
            self.log_end_offset = self.first_dirty_offset = self.markers_end = offset
            self.log_start_offset = start
            self._storage.sync_directory(self.directory)
            self._sync_point.set(offset)
            self.tail.cut(offset)
            self._producers.restore(producers, self._clock.now_ms(), offset)
            self.cuts += 1

    def set_remote(self, pointer: RemotePointer, remote: RemoteRecords | None) -> None:
        """Attach ``remote``, which serves reads below the local segments, and take the log start from ``pointer``.

        The log start offset may fall, because a log that was just opened knows only its local segments.
        """
        start = min(pointer.start_offset, self.log_end_offset)
        self.remote = remote
        self.advance_log_start(max(start, self._segments.start_offset) if pointer.is_detached else start)
        if remote is not None:
            self.log_start_offset, self.has_aborted = start, True

    @property
    def lacks_remote_epochs(self) -> bool:
        """Whether the leader epochs of remote records are unknown, as after recovery has rebuilt a lost epoch file."""
        is_partly_remote = self.remote is not None and self.log_start_offset < self._segments.start_offset
        return is_partly_remote and not self._has_remote_epochs and self.epoch_of(self.log_start_offset) is None

    def add_remote_epochs(self, epochs: Sequence[EpochStart]) -> None:
        """Prepend ``epochs``, which come from the newest remote part's footer, to the local leader epochs."""
        local_epochs = self._epochs.entries
        if local_epochs:
            epochs = [entry for entry in epochs if entry[0] <= local_epochs[0][0] and entry[1] < local_epochs[0][1]]
        cache = LeaderEpochCache([*(entry for entry in epochs if entry[1] < self.log_end_offset), *local_epochs])
        cache.truncate_from_start(self.log_start_offset)
        self._epochs.take_back(cache)
        self._epochs.try_to_save()
        self._epochs_changed()
        self._has_remote_epochs = True

    def advance_log_start(self, offset: Offset) -> bool:
        """Raise the log start offset to ``offset``. Returns whether the log start offset has changed.

        This changes memory only; the checkpoint and the removal of files follow later.
        """
        assert offset <= self.log_end_offset
        if offset <= self.log_start_offset:
            return False
        self.log_start_offset = offset
        self._report_change()
        self.first_dirty_offset = max(self.first_dirty_offset, offset)
        self._epochs.cache.truncate_from_start(offset)
        return True

    def accept_start(self) -> None:
        """Accept that the first segments are missing for good, and store the present start as the log start offset."""
        self.missing_from = None
        self._save_start()

    def _save_start(self) -> None:
        """Persist the log start offset as the first epoch's start in the epoch file, if the checkpoint lags behind.

        Otherwise recovery would report deleted segments as missing.
        """
        if self.missing_from is None and self.written_log_start < self.log_start_offset:
            self._epochs.cache.truncate_from_start(self.log_start_offset)
            self._epochs.try_to_save(force=True)
            self._epochs_changed()

    def durable_log_start(self) -> Offset:
        """Return the log start offset that survives a crash: the lower of the current and the checkpointed one."""
        start, written = self.log_start_offset, self.written_log_start
        return start if start < written else written

    def _start_inside_first(self, data: Buffer) -> None:
        """Restart this empty log at the base offset of ``data`` if the leader's log starts inside the first batch."""
        start = self.log_start_offset
        first = RecordBatch.parse_header(data)
        if first.base_offset < start <= first.last_offset:
            self.truncate_fully_and_start_at(first.base_offset)  # the leader sends its log start offset with the batch

    def _expect_gaps(self, batches: Sequence[RecordBatch], end: Offset) -> None:
        """Mark the log as compacted before its first gap is written, so that recovery does not take the gap for damage.

        This costs one small sync in the life of a log.
        """
        for batch in batches:
            if batch.base_offset != end:
                self.empty_batches_end = batches[-1].base_offset
                if not is_compacted(self._storage, self.directory):
                    with self._shared.guarded():
                        mark_compacted(self._storage, self.directory)
                        self._storage.sync_directory(self.directory)
                return
            end = batch.next_offset

    @failpoint("log.append")
    def _append_run(
        self, run: list[RecordBatch], parts: Sequence[Buffer], size: int, now_ms: int, is_follower: bool = False
    ) -> None:
        """Append batches to one segment, and update epochs and producer state. ``parts`` are their ``size`` bytes."""
        last, segments = run[-1], self._segments
        if not self._shared.admit(size, now_ms):
            self._use_reserve(run, size, is_follower)
        epochs_before = None
        try:
            if segments.roll_if_needed(size, last.last_offset, last.max_timestamp, now_ms):
                self._note_rolled()
            if last.leader_epoch != self._saved_epoch:
                epochs_before = self._epochs.cache
                self._assign_epochs([(batch.leader_epoch, batch.base_offset) for batch in run])
                self._saved_epoch = last.leader_epoch
            active = segments.active
            active.append(parts, run)
        except (OSError, CorruptLog) as error:
            # The batch is not in the log, so its epoch must not be either: a follower's next fetch would name it.
            if epochs_before is not None:
                self._epochs.take_back(epochs_before)
                self._epochs_changed()
            raise self._shared.translate_error(error) from error
        self.log_end_offset = last.next_offset
        if self.on_change is not None:
            self._report_change()
        self._is_clean = False
        active.arrived_ms = now_ms
        if active.first_append_ms is None:
            active.first_append_ms = now_ms
        for batch in run:
            if batch.record_count <= batch.last_offset_delta:  # compaction has removed some or all of them
                self.empty_batches_end = batch.next_offset
            if batch.attributes & CONTROL_BIT:
                self.markers_end = batch.next_offset
            if batch.producer_id is not None and (aborted := self._producers.update(batch, now_ms)) is not None:
                active.aborted.append(aborted)
                self.has_aborted = True
        self._shared.note_appended(size, self._sync_point)
        if self.counts_once_durable:
            self.tail.appended(parts, size)

    def _report_change(self) -> None:
        notify, self.on_change = self.on_change, None
        if notify is not None:
            notify()

    def _use_reserve(self, run: list[RecordBatch], size: int, is_follower: bool) -> None:
        """Raise StorageFull unless these batches may be written to a full disk."""
        urgency = "internal" if all(batch.is_control for batch in run) else self.config.urgency
        self._shared.admit_to_reserve(size, parts_left_by(urgency, is_follower=is_follower))

    def _note_rolled(self) -> None:
        self.recent.clear()  # as in Kafka, a read ends with its segment
        self._snapshots.take(self.log_end_offset, self._producers.capture_lazily())
        # Recovery cannot distinguish a torn segment that has a successor from damage, so flush soon.
        self._shared.on_flush_wanted()

    @failpoint("log.epoch")
    def _assign_epochs(self, starts: Iterable[tuple[LeaderEpoch | None, Offset]]) -> None:
        """Record new leader epochs before their first batches are appended.

        The epoch file is written now or, if many logs change epochs at once, later by the flusher. That is safe, since
        recovery reads the epochs of unsynced batches from the batches themselves.
        """
        self._is_clean = False
        known = [(epoch, start) for epoch, start in starts if epoch is not None]
        if self._shared.admit_epoch_file():
            self._epochs.assign(known)
        else:
            self._epochs.assign_later(known)
        self._epochs_changed()

    def _epochs_changed(self) -> None:
        self.latest_epoch, self._saved_epoch, self._is_clean = self._epochs.cache.latest, -1, False

    def _begin_cut(self) -> None:
        self.cancelling()()
        self.cuts += 1
        self.recent.clear()
        self._swap.forget()
        self.note_changed()

    def _forget_from(self, end: Offset) -> None:
        """Remove epochs and producer state from ``end`` on, after the log was cut there."""
        self._report_change()
        self._durability.restart_points.drop_invalid(end)
        self._epochs.truncate_from_end(end)
        if not self._epochs.is_saved and self._shared.admit_epoch_file():  # a deposed leader does this for all its logs
            self._epochs.try_to_save()
        self._epochs_changed()
        with self._shared.guarded(fatal=True):
            if self._snapshots.drop_above(end):
                self._segments.note_names_changed()
        # Otherwise the retry of a truncated batch would be acknowledged as a duplicate, and never stored.
        if self._producers.holds_from(end):
            self._rebuild_producers(end)
        self._replay = None

    def _rebuild_producers(self, end: Offset) -> None:
        producers = self._replay.producers if self._replay is not None and self._replay.end == end else None
        if producers is None:
            producers = replayed(self._snapshots, self._segments, end, self._clock.now_ms())
        self._use_producers(producers)

    def _use_producers(self, producers: ProducerStateManager) -> None:
        self._producers = producers
        producers.expiration_ms = self._shared.producer_expiration_ms
        producers.expiration_min_ms = self._shared.producer_expiration_min_ms
        producers.expiry_ms = partial(producer_expiry_ms, self._clock)

    # --- retention, compaction, moves and syncs -----------------------------------------------------------------------

    @property
    def is_flush_policy_stored(self) -> bool:
        """Whether the flush marker file is up to date: it must exist exactly if the topic syncs before it acks."""
        return self._durability.flush_marker.exists == self.counts_once_durable == self.config.flushes_before_ack

    @property
    def lacks_txn_crcs(self) -> bool:
        """Whether a transaction index lacks its CRC file, which the next ``sync`` writes."""
        return self.has_aborted and bool(self._segments.without_txn_crc())

    @property
    def survives_power_loss(self) -> bool:
        """Whether every record that this log ever acknowledged is durable."""
        return self._durability.flush_marker.exists

    def mark_corrupt(self, reason: str) -> None:
        """Mark the log as damaged, so that it is not opened again. Blocks. Ignores disk errors and a closed log."""
        if not self._durability.closed:
            with suppress(OSError):
                mark_corrupt(self._storage, self.directory, reason)

    @failpoint("log.delete_segments")
    def detach_first(self, count: int) -> list[Segment]:
        """Remove the first ``count`` segments and return them. The log start offset rises, unless the log is tiered.

        The caller deletes their files. If no segment would be left, a new one is started first. Raises StorageFull and
        StorageFailed.
        """
        with self._shared.guarded():
            if count == self.segment_count:
                self._segments.roll()
                self.recent.clear()
            if self.remote is None:
                self.advance_log_start(self.segments[count].base_offset)
                self._save_start()
            self._report_change()
            return self._segments.detach_first(count)

    @failpoint("log.roll_old")
    def roll_if_old(self) -> bool:
        """Roll the active segment if it is older than ``roll_ms``, or due for upload. Returns whether it did.

        Compaction never reads the active segment, so this lets it reach logs to which nothing is written. Raises
        StorageFull and StorageFailed.
        """
        now_ms = self._clock.now_ms()
        active = self._segments.active
        if not active.size_bytes or not (self._segments.is_old(now_ms, now_ms) or self._awaits_upload(now_ms)):
            return False
        self.roll()
        return True

    def roll(self) -> None:
        """Close the active segment, which must not be empty. Raises StorageFull and StorageFailed."""
        active = self._segments.active
        with self._shared.guarded():
            self._storage.admit_segments(self.directory, 1)
            if active.cut_unsynced:
                active.sync()  # see SegmentList.roll_if_needed
            self._segments.roll()
            self._note_rolled()
        self._is_clean = False

    def _awaits_upload(self, now_ms: int) -> bool:
        arrived_ms = self._segments.active.arrived_ms
        return self.config.uploads and arrived_ms > 0 and now_ms - arrived_ms >= self.config.roll_ms

    def is_roll_overdue(self, now_ms: int) -> bool:
        """Return whether the active segment keeps records from being deleted, and appends would not roll it.

        Appends compare timestamps, which may stand still. And a log without retention has to roll if it is trimmed.
        """
        active, config = self._segments.active, self.config
        if config.has_retention and active.first_append_ms is not None:
            return active.arrived_ms - active.first_append_ms >= config.roll_ms
        is_trimmed = active.base_offset < self.log_start_offset < active.next_offset
        return is_trimmed and active.spans_ms(now_ms, now_ms) >= config.segment_ms

    def store_arrivals(self) -> None:
        """Store when each segment's last batch arrived; see ``Segment``."""
        for segment in self._segments:
            segment.store_arrival()

    @failpoint("log.prepare_swap")
    def prepare_swap(self, old: Sequence[Segment], new: Segment) -> bool:
        """Prepare to replace the segments ``old`` by the synced segment ``new``.

        The journal must have no entries of ``old``; see ``cancelling``.
        Returns False, with no change, if ``old`` is no longer in the log as it was. Once the directory is synced, the
        replacement takes place even after a crash.
        """
        return not self._durability.closed and self._swap.prepare(old, new)

    @failpoint("log.swap")
    def swap(self, old: Sequence[Segment], new: Segment) -> bool:
        """Replace the segments ``old`` by ``new``. The caller syncs the directory first, and deletes ``old`` later.

        Returns False if the log is closed, or was truncated meanwhile. After a truncation, ``new`` is deleted.
        """
        self.recent.clear()
        self.empty_batches_end = max(self.empty_batches_end, new.next_offset)
        if self._durability.closed or not self._swap.finish(old, new):
            return False
        if self._snapshots.first_unwritten is None:  # otherwise recovery may need an older one
            self._durability.drop_unused_snapshots()
        self.note_changed()
        self._report_change()
        return True

    def abandon_swap(self, new: Segment) -> None:
        """Give up swapping in a compacted segment after a failed directory sync. The caller tries to delete ``new``.

        The next start may still find its files and finish the swap. So the next truncation or swap first deletes the
        files permanently, and waits for one sync of the directory.
        """
        self._swap.abandon(new)

    @property
    def is_swapping(self) -> bool:
        """Whether a cleaned segment is between ``prepare_swap`` and ``swap`` or ``abandon_swap``."""
        return self._swap.segment is not None

    @contextmanager
    def syncs_held(self) -> Iterator[None]:
        """Make ``sync`` and ``store_flush_policy`` do nothing in this block. Their callers must repeat them later.

        Once ``wait_for_syncs`` has returned, the recovery point does not rise, and no sync uses the log's files.
        """
        self._durability.is_paused, self._durability.held = False, True
        try:
            yield
        finally:
            self._durability.held = False

    def wait_for_syncs(self) -> None:
        self._durability.wait_for_syncs()

    def continue_in(self, directory: Path, shared: DataDirectory, files: Sequence[File]) -> None:
        """Use the copy of the log in ``directory`` from now on. ``files`` has the open file of each segment.

        Call it inside ``syncs_held``. The copy must be complete and durable below the recovery point, and the
        checkpoint of its data directory, ``shared``, must contain the log start offset.
        """
        assert not self.is_swapping
        self.directory = directory
        self.moves += 1
        self.written_log_start = self.log_start_to_checkpoint
        self._shared = shared
        self._is_clean = False
        self._segments.continue_in(directory, files)
        self._epochs.continue_in(directory)
        self._snapshots.continue_in(directory)
        self._swap = PendingSwap(self._storage, directory, shared, self._segments)
        self._durability.continue_in(directory, shared)
        self.tail.forget()
        self.tail.journal = shared.journal
        self.note_changed()
        shared.unsynced_bytes += self.unsynced_bytes
        shared.note_appended(0, self._sync_point)  # they may need a flush now

    def storage_failed(self, error: OSError) -> None:
        """Fail the data directory after a background I/O error, unless disk space or file descriptors ran out."""
        with suppress(StorageFull, StorageFailed), self._shared.guarded():
            raise error

    @property
    def has_unsaved_epochs(self) -> bool:
        return not self._epochs.is_saved

    def save_epochs(self) -> None:
        """Try to write the unsaved leader epochs to disk. Until that succeeds, ``sync`` does nothing."""
        if not self._durability.closed:
            self._epochs.try_to_save()

    @property
    def may_defer_flush(self) -> bool:
        """Whether the flusher may leave this log unsynced until the journal is sealed.

        Compaction and uploads wait for the recovery point of a closed segment, and the first one that is checkpointed
        shows that the log has existed.
        """
        is_recent = self.recovery_point > self._segments.active.base_offset and self.unsynced_bytes < FLUSH_LOG_BYTES
        return self.counts_once_durable and is_recent and self.is_journaled

    def note_changed(self) -> None:
        """Have the next flush check whether this log needs a restart point. Any thread may call it."""
        self._shared.changed_logs[self.topic_partition] = None

    @property
    def restart_lag_bytes(self) -> int:
        """The bytes that a new restart point would spare recovery, or 0 if they are too few (restart_points.py)."""
        if self._durability.closed:
            return 0
        return self._durability.restart_points.lag_bytes(self._segments.last_written, len(self._producers))

    def take_restart_point(self) -> bool:
        """Take a restart point, unless the log is being written and has a recent one. After True, call ``sync``."""
        now_s = self._clock.monotonic()
        if not self._durability.restart_points.is_due(self.log_end_offset, now_s):
            return False
        self._durability.take_restart_point(self._producers, now_s)
        return True

    def prepare_trash(self) -> None:
        """Take a last restart point if an undelete would otherwise read much of the log. A ``sync`` stores it."""
        if self.restart_lag_bytes >= TRASH_LAG_BYTES:
            self.save_epochs()
            self._durability.take_restart_point(self._producers, self._clock.monotonic())
            self.awaits_last_sync = True

    @failpoint("log.sync")
    def sync(self) -> Offset:
        """Make everything durable that was appended before this call; returns the new recovery point.

        Blocks: call it from an executor while the event loop continues. Raises StorageFailed, and then the data
        directory has failed.

        Concurrent changes by the event loop are safe. The files to sync are collected first; if the loop closes one, it
        is no longer part of the log. A sync that overlaps a truncation does not raise the recovery point, because the
        same offsets may now hold newer records. A log that is closed, before or meanwhile, is not synced: its directory
        may have been renamed.
        """
        self.note_changed()
        return self._durability.sync()

    def prepare_clean_stop(self) -> None:
        """Write and sync all files that allow the log to be opened without reading it. Call it before a clean stop.

        Nothing may be appended any more. Blocks. Raises StorageFull or StorageFailed; then the stop is not clean. If
        the disk is full, indexes or the snapshot may be missing, and the next opening reads the records instead.
        """
        if self._is_clean:
            return
        self._durability.prepare_clean_stop(self._producers)
        self._is_clean = True

    @failpoint("log.store_flush_policy")
    def store_flush_policy(self) -> None:
        """Write or remove the file ``flush.ack``, which says that the log syncs records before they are acknowledged.

        It is written only once all records acknowledged without a sync are durable. Blocks: call it from an executor.
        Raises StorageFailed or StorageFull.
        """
        self._durability.store_flush_policy(self.config.flushes_before_ack)

    def flushed(self) -> None:
        """Apply the results of ``sync`` and ``store_flush_policy``. Call it while the latter is not running."""
        self.tail.committed(self.tail.cuts, self.recovery_point)
        self.counts_once_durable = self._durability.flush_marker.exists
        self._derive_from(self.config)

    def close(self) -> None:
        """Write the indexes and close all files. Nothing is synced; call ``prepare_clean_stop`` first."""
        # Set this first: a sync in progress now fails, which must not count as a disk failure.
        self._durability.closed = True
        self.store_arrivals()
        for segment in self._segments:
            segment.try_to_seal()
            segment.close()


def _first_offset(transaction: AbortedTransaction) -> Offset:
    return transaction.first_offset


__all__ = ["AppendResult", "LogConfig", "PartitionLog"]
