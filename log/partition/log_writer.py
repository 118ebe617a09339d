"""Changes that replication makes to a partition's log: appends by a leader or follower, epochs, and truncation."""

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

from ..batch.batch_format import HEADER_SIZE
from ..batch.markers import Marker, build_marker
from ..batch.records import RecordBatch
from ..batch.validation import validated, validated_from_leader
from ..config import LogConfig
from ..environment.clock import Clock
from ..environment.failpoints import failpoint
from ..environment.storage import Buffer, Storage
from ..errors import CorruptLog, StorageFull
from ..model import LeaderEpoch, Offset, TopicId, TopicPartition, new_tuple
from ..segment.segments import SegmentList
from .data_directory import DataDirectory
from .durability import Durability
from .log_view import LogView
from .pending_swap import PendingSwap
from .recovery import RecoveredLog
from .swap import is_compacted, mark_compacted


class AppendResult(NamedTuple):
    """The place where a leader stored a batch. For a duplicate, this is the place of its first copy."""

    base_offset: Offset
    last_offset: Offset
    log_append_time_ms: int | None  # None: the producer's timestamps are kept
    log_start_offset: Offset
    is_duplicate: bool


class LogWriter(LogView):
    """The only writer of a log. It runs on the event loop."""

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
        super().__init__(storage, directory, topic_partition, topic_id, recovered, segments, recovery_point)
        self._clock = clock
        self._shared = data_directory
        self.first_dirty_offset = self.log_start_offset  # below it, each key was unique after the last cleaning
        self.written_log_start = Offset(0)  # the log start offset in the checkpoint on disk
        self.cuts = 0  # number of truncations; background work compares it to notice one
        self.moves = 0  # number of moves to another directory, for the same purpose
        self._producers.expiration_ms = data_directory.producer_expiration_ms
        self._snapshots = recovered.snapshots
        self._is_settled = recovered.is_settled  # nothing has changed since the last clean stop
        self._swap = PendingSwap(storage, directory, data_directory, segments)
        self._durability = Durability(
            storage, directory, data_directory, segments, self._epochs, self._snapshots, self._sync_point
        )
        # False as long as the log has had neither a flush setting nor a promise since it was opened.
        self.may_need_syncs = self._durability.promise.given
        self._derive_from(config)

    @property
    def config(self) -> LogConfig:
        """The topic's settings. They may be replaced at any time and apply from the next append."""
        return self._segments.config

    @config.setter
    def config(self, config: LogConfig) -> None:
        if config.flushes_before_ack and not self.config.flushes_before_ack:
            self._durability.promise_from_now()
        self._segments.config = config
        self._derive_from(config)

    def _derive_from(self, config: LogConfig) -> None:
        """Store the conclusions from the settings that each append needs."""
        self._flushes_before_ack = config.flushes_before_ack
        self.stores_as_sent = config.stores_as_sent
        self.is_restoring = config.is_restoring
        if config.flushes_before_ack or config.flush_messages is not None or config.flush_ms is not None:
            self.may_need_syncs = True

    def append_as_leader(
        self,
        data: Buffer,
        leader_epoch: LeaderEpoch,
        *,
        may_be_forgotten: bool = False,
        in_transaction: bool = False,
        by_coordinator: bool = False,
    ) -> AppendResult:
        """Append one batch, given as ``data``, at the log end offset with ``leader_epoch``.

        ``may_be_forgotten`` and ``in_transaction`` are explained at ``ProducerStateManager.check``, ``by_coordinator``
        at ``validated``. Raises CorruptBatch, InvalidBatch, RecordTooLarge, OutOfOrderSequence, InvalidProducerEpoch,
        UnknownProducerId, InvalidTransactionState, StorageFull or StorageFailed; the log is then unchanged.
        """
        latest_epoch = self._epochs.cache.latest
        assert latest_epoch is None or leader_epoch >= latest_epoch
        config, now_ms = self._segments.config, self._clock.now_ms()
        batch = validated(data, config, now_ms, by_coordinator=by_coordinator)
        time_ms = now_ms if config.message_timestamp_type == "LogAppendTime" else None
        if batch.producer_id is not None:
            first = self._producers.check(batch, may_be_forgotten=may_be_forgotten, in_transaction=in_transaction)
            if first is not None:
                time_ms = None if time_ms is None else first.timestamp
                return AppendResult(first.base_offset, first.last_offset, time_ms, self.log_start_offset, True)
        if time_ms is None:
            parts = batch.stamped(self.log_end_offset, leader_epoch)
        else:
            parts = batch.stamped_header(self.log_end_offset, leader_epoch, time_ms), memoryview(data)[HEADER_SIZE:]
        self._append_run((batch,), parts, batch.size_bytes, now_ms)
        return new_tuple(AppendResult, (batch.base_offset, batch.last_offset, time_ms, self.log_start_offset, False))

    def append_marker(self, marker: Marker, leader_epoch: LeaderEpoch, *, raises_epoch: bool) -> Offset:
        """Append the end of a producer's transaction, unless the log has it already.

        The marker is committed once the high watermark reaches the returned offset. ``raises_epoch`` is explained at
        ``ProducerStateManager.check_marker``. Raises CoordinatorFenced, InvalidProducerEpoch, StorageFull or
        StorageFailed; the log is then unchanged.
        """
        if not self._producers.check_marker(marker, raises_epoch=raises_epoch):
            now_ms = self._clock.now_ms()
            batch = RecordBatch.parse(build_marker(marker, now_ms))
            self._append_run((batch,), batch.stamped(self.log_end_offset, leader_epoch), batch.size_bytes, now_ms)
        return self.log_end_offset

    def append_as_follower(self, data: Buffer) -> Offset:
        """Append whole batches exactly as the leader stored them; returns the new log end offset.

        Everything is checked before anything is written. Raises CorruptBatch, UnexpectedOffset, StorageFull or
        StorageFailed. If ``data`` spans two segments and the second write fails, the first part stays; the log is valid
        in both cases.
        """
        if self.log_end_offset == self.log_start_offset:
            self._start_inside_first(data)
        end = self.log_end_offset
        batches = validated_from_leader(data, end, self._epochs.cache.latest)
        if len(batches) == 1 and batches[0].base_offset == end:
            self._append_run(batches, (data,), len(data), self._clock.now_ms())
            return self.log_end_offset
        self._expect_gaps(batches, end)
        view = memoryview(data)
        position = 0
        for run in self._segments.runs(batches):
            size = sum(batch.size_bytes for batch in run)
            self._append_run(run, (view[position : position + size],), size, self._clock.now_ms())
            position += size
        return self.log_end_offset

    def assign_epoch_start(self, epoch: LeaderEpoch) -> None:
        """Start a new leader's epoch at the log end offset. Raises StorageFailed.

        If all records are synced, the epoch is stored in memory only: a broker may take over thousands of partitions in
        one step. An epoch without a record means nothing after a crash. The file is written with the next record,
        before the recovery point passes it. This also applies if the disk is full, because the leader must be able to
        serve reads, and to lead again once there is space.
        """
        if not self.unsynced_bytes:
            self._is_settled = False
            self._epochs.assign_in_memory(epoch, self.log_end_offset)
            return
        try:
            with self._shared.guarded():
                self._assign_epochs([(epoch, self.log_end_offset)])
        except StorageFull:
            self._epochs.assign_in_memory(epoch, self.log_end_offset)

    @failpoint("log.truncate")
    def truncate_to(self, offset: Offset) -> None:
        """Remove the batch that contains ``offset`` and everything after it. Raises StorageFailed.

        If the log starts above ``offset``, everything is removed.
        """
        if offset < self.log_start_offset:
            self.truncate_fully_and_start_at(offset)
            return
        if offset >= self.log_end_offset:
            # Epochs that began at the log end offset without a record are removed too. Otherwise a follower would go on
            # naming such an epoch, and its leader would answer for ever that the logs diverge.
            self._forget_from(self.log_end_offset)
            return
        with self._shared.guarded():
            offset = self._segments.batch_start(offset)
            self._forget_swap()
            self._durability.lower_recovery_point(offset)
        self.first_dirty_offset = min(self.first_dirty_offset, offset)
        # the new end may be inside of the batch in which the log starts
        self.log_start_offset = min(self.log_start_offset, offset)
        with self._shared.guarded(fatal=True):
            try:
                self._segments.truncate_to(offset)
            finally:
                self.log_end_offset = self._segments.active.next_offset
            # again, because a sync may have begun before the cut
            self._sync_point.set(min(offset, self.recovery_point))
            self._forget_from(offset)

    def truncate_fully_and_start_at(self, offset: Offset) -> None:
        """Remove everything. The empty log then starts and ends at ``offset``. Raises StorageFailed."""
        with self._shared.guarded():
            self._forget_swap()
            self._durability.lower_recovery_point(Offset(0))
        with self._shared.guarded(fatal=True):
            self._segments.start_anew_at(offset)
            self.log_start_offset = self.log_end_offset = self.first_dirty_offset = offset
            self._sync_point.set(offset)
            self._snapshots.drop_all()
            self._forget_from(Offset(0))

    def advance_log_start(self, offset: Offset) -> bool:
        """Raise the log start offset to ``offset``. Returns whether it was lower.

        This changes memory only; the checkpoint and the removal of files follow later.
        """
        assert offset <= self.log_end_offset
        if offset <= self.log_start_offset:
            return False
        self.log_start_offset = offset
        self.first_dirty_offset = max(self.first_dirty_offset, offset)
        self._epochs.cache.truncate_from_start(offset)
        return True

    @property
    def lasting_log_start(self) -> Offset:
        """The offset below which no record comes back, not even after a crash."""
        start, written = self.log_start_offset, self.written_log_start
        return start if start < written else written

    def _start_inside_first(self, data: Buffer) -> None:
        """If ``data`` begins with a batch that contains the start of this empty log, start the log with that batch.

        This happens when the leader's log starts in the middle of a batch.
        """
        start = self.log_start_offset
        first = RecordBatch.parse_header(data)
        if first.base_offset < start <= first.last_offset:
            self.truncate_fully_and_start_at(first.base_offset)  # the leader sends its log start offset with the batch

    def _expect_gaps(self, batches: Sequence[RecordBatch], end: Offset) -> None:
        """Mark the log as compacted before its first gap is written, so that recovery does not take the gap for damage.

        This costs one small sync in the life of a log.
        """
        for batch in batches:
            if batch.base_offset != end and not is_compacted(self._storage, self.directory):
                with self._shared.guarded():
                    mark_compacted(self._storage, self.directory)
                    self._storage.sync_directory(self.directory)
                return
            end = batch.next_offset

    @failpoint("log.append")
    def _append_run(self, run: Sequence[RecordBatch], parts: Sequence[Buffer], size: int, now_ms: int) -> None:
        """Write batches that go into one segment: first their epochs, then their bytes, then the state in memory.

        ``parts`` have ``size`` bytes together.
        """
        last, segments = run[-1], self._segments
        self._shared.admit(size)
        epochs_before = self._epochs.cache
        try:
            if segments.roll_if_needed(size, last.last_offset, last.max_timestamp, now_ms):
                self._note_rolled()
            if last.leader_epoch != epochs_before.latest or not self._epochs.is_saved:
                self._assign_epochs((batch.leader_epoch, batch.base_offset) for batch in run)
            active = segments.active
            active.append(parts, run)
        except (OSError, CorruptLog) as error:
            self._epochs.take_back(epochs_before)
            raise self._shared.as_ours(error) from error
        self.log_end_offset = last.next_offset
        self._is_settled = False
        if active.first_append_ms is None:
            active.first_append_ms = now_ms
        for batch in run:
            if not batch.record_count:
                self.empty_batches_end = batch.next_offset
            if batch.producer_id is not None and (aborted := self._producers.update(batch, now_ms)) is not None:
                active.aborted.append(aborted)
                self.has_aborted = True
        self._shared.note_appended(size, self._sync_point.appended(size))

    def _note_rolled(self) -> None:
        self._snapshots.take(self.log_end_offset, self._producers.capture())
        # Recovery cannot distinguish a torn segment that has a successor from damage, so flush soon.
        self._shared.on_flush_wanted()

    @failpoint("log.epoch")
    def _assign_epochs(self, starts: Iterable[tuple[LeaderEpoch | None, Offset]]) -> None:
        """Write new epochs to their file before a batch of theirs is in the log. Copy, persist, publish."""
        self._is_settled = False
        self._epochs.assign((epoch, start) for epoch, start in starts if epoch is not None)

    def _forget_swap(self) -> None:
        """Cancel a swap that is being prepared in the background, because the log is being truncated."""
        self.cuts += 1
        self._swap.forget()

    def _forget_from(self, end: Offset) -> None:
        """Remove epochs and producer state from ``end`` on, after the log was cut there."""
        self._is_settled = False
        self._epochs.truncate_from_end(end)
        with self._shared.guarded(fatal=True):
            if self._snapshots.drop_above(end):
                self._segments.note_names_changed()
        if self._producers.holds_from(end):
            self._rebuild_producers(end)

    def _rebuild_producers(self, end: Offset) -> None:
        now_ms = self._clock.now_ms()
        start, entries = self._snapshots.newest(end) or (Offset(0), [])
        self._producers.restore(entries, now_ms, start)
        for segment in self._segments:
            if segment.next_offset > start:
                for _, batch in segment.scan(segment.position_of(max(start, segment.base_offset))):
                    self._producers.update(batch, now_ms)
