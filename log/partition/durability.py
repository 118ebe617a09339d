"""Making a log durable: background syncs, the clean stop, and the flush marker."""

import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from ..environment.storage import Storage
from ..errors import StorageFailed, StorageFull
from ..model import Offset
from ..segment.producer_snapshot import ProducerSnapshots, SnapshotEntry
from ..segment.segments import SegmentList
from .data_directory import NO_SPACE, CheckpointLimit, DataDirectory, SyncPoint
from .epoch_file import EpochFile
from .producer_state import ProducerStateManager
from .restart_points import RestartPoints

# --- flush marker -----------------------------------------------------------------------------------------------------
# The flush marker: a file in a partition's directory which guarantees that every acknowledged record was durable.
#
# A replica with the marker has lost nothing after a power failure, so an unclean stop does not remove it from the ISR.
# (KIP-966 counts on the page cache instead; see docs/reference/guarantees.md.) The file is written after a sync,
# and removed durably before the first acknowledgement that does not wait for one.

FLUSH_MARKER_FILE = "flush.ack"


class FlushMarker:
    """A log's flush marker: a file that guarantees that every acknowledged record was synced first.

    ``exists`` is true from when the file is durable until its removal is durable.
    """

    def __init__(self, storage: Storage, directory: Path) -> None:
        self._storage = storage
        self._directory = directory
        self.exists = storage.exists(directory / FLUSH_MARKER_FILE)

    def continue_in(self, directory: Path) -> None:
        """Switch to ``directory`` after a move. The caller has durably copied any ``flush.ack`` file there."""
        self._directory = directory

    def write(self) -> None:
        """Write the marker durably. The caller must have synced all acknowledged records. Blocks. Raises OSError."""
        self._storage.open(self._directory / FLUSH_MARKER_FILE, create=True).close()
        self._storage.sync_directory(self._directory)
        self.exists = True

    def remove(self) -> None:
        """Remove the marker durably. Blocks. Raises OSError."""
        self._storage.remove(self._directory / FLUSH_MARKER_FILE)
        self._storage.sync_directory(self._directory)
        self.exists = False


# --- syncing a log ----------------------------------------------------------------------------------------------------


class Durability:
    """Syncs one log to disk, and maintains its recovery point, restart points and flush marker.

    Invariant: the recovery point passes a record only when the leader epochs, producer snapshots and indexes that
    recovery needs for it are durable, too.
    The syncs, ``store_flush_policy`` and ``wait_for_syncs`` run in executors, everything else on the event loop.
    """

    def __init__(
        self,
        storage: Storage,
        directory: Path,
        shared: DataDirectory,
        segments: SegmentList,
        epochs: EpochFile,
        snapshots: ProducerSnapshots,
        sync_point: SyncPoint,
        restart_points: RestartPoints,
    ) -> None:
        self._directory = directory
        self._shared = shared
        self._segments = segments
        self._epochs = epochs
        self._snapshots = snapshots
        self._sync_point = sync_point
        self.restart_points = restart_points
        self.flush_marker = FlushMarker(storage, directory)
        self._synced_acks_from = self._end  # records below may have been acknowledged without a sync
        self._sync_lock = threading.Lock()  # the background flush and a topic's flush settings use two executors
        # Taken inside the other, or alone: an acknowledgement does not wait for the syncs of the files beside the log.
        self._records_lock = threading.Lock()
        self.closed = False
        self.checkpoint_limit: CheckpointLimit | None = None
        self.held = False  # while this is true, the recovery point and the marker stay as they are
        self.is_paused = False  # since ``wait_for_syncs``; while the log is held, too, no sync uses its files

    @property
    def _end(self) -> Offset:
        return self._segments.active.next_offset

    def sync(self) -> Offset:
        if self._shared.failed is not None:
            raise StorageFailed(f"{self._directory}: {self._shared.failed}")
        with self._sync_lock:
            return self._sync()

    def _sync(self) -> Offset:
        point = self._sync_point
        if self.closed or self.held:
            return point.recovery_point
        # Taken before the sync, because the event loop continues: later appends may not be covered, and a truncation
        # gives the same offsets to other records.
        began, restart_points = point.begin(), self.restart_points.current
        end = self._end
        if not self._epochs.is_saved:  # recovery must not trust the old file
            return point.recovery_point
        end = self._segments.durable_up_to(end)
        self._unless_closed(self._sync_beside)
        if self.sync_records():
            self._unless_closed(partial(self.restart_points.write, self._directory, restart_points))
            if not self.closed:
                point.reached(began, end)
        return point.recovery_point

    def sync_records(self) -> bool:
        """Make the batches durable that were appended so far. Returns False if the log is closed or paused."""
        with self._records_lock:  # the kernel reports a failed write to only one of two concurrent syncs
            if self._shared.failed is not None:
                raise StorageFailed(f"{self._directory}: {self._shared.failed}")
            if self.closed or (self.held and self.is_paused):
                return False
            sealed = self._shared.journal.sealed_logs()
            self._shared.timed_sync(self._sync_segments)
            sealed.pop(self._directory.name.encode(), None)
            return not self.closed

    def _sync_segments(self) -> None:
        self._unless_closed(partial(self._segments.sync_above, self._sync_point.recovery_point))

    def _unless_closed(self, sync: Callable[[], None]) -> None:
        """Call ``sync``. An error fails the directory, unless another thread has closed the log meanwhile."""
        try:
            sync()
        except OSError as error:
            if not self.closed:
                # It is not retried: the kernel may have dropped the pages, and would then report success.
                failure = StorageFailed(f"{self._directory}: sync failed: {error}")
                self._shared.fail(failure)
                raise failure from error

    def _sync_beside(self) -> None:
        """Sync indexes, the epoch file and producer snapshots, before the recovery point passes their records."""
        self._segments.sync_indexes()
        if not self._epochs.is_synced:
            self._segments.note_names_changed()
            self._epochs.sync()
        try:
            written = self._snapshots.write()
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            return  # the previous snapshot is used then, and recovery reads more records
        if written:
            self._segments.note_names_changed()

    def wait_for_syncs(self) -> None:
        """Wait until a running sync, or a running change of the flush marker, has ended.

        A log that is held gets no new entries in the journal, and its earlier ones are cancelled here.
        """
        if self.held:
            self._shared.journal.cancelling(self._directory.name.encode(), self.sync_records)()
        with self._sync_lock, self._records_lock:
            self.is_paused = True

    def continue_in(self, directory: Path, shared: DataDirectory) -> None:
        """Switch to ``directory`` after the log has moved there. The caller must have suspended syncs (``held``)."""
        assert self.held
        self.checkpoint_limit = None
        self._directory = directory
        self._shared = shared
        self.flush_marker.continue_in(directory)
        self.restart_points.drop_invalid(Offset(0))  # the copies of the indexes may be unsynced

    def take_restart_point(self, producers: ProducerStateManager, now_s: float) -> None:
        """Take a restart point at the log end offset. The next sync stores it."""
        earlier = set(self.restart_points.offsets)
        if not self.held and self.restart_points.take(self._segments.last_written, now_s):
            self._snapshots.take(self._end, producers.capture_lazily())
            self._snapshots.drop_unwritten(earlier - self._snapshot_offsets())  # they would pile up on a full disk
            self.drop_unused_snapshots()

    def drop_unused_snapshots(self) -> None:
        """Delete the producer snapshots at which neither a segment begins nor a restart point is."""
        self.restart_points.drop_invalid(self._end)
        self._snapshots.keep_only(self._snapshot_offsets())

    def _snapshot_offsets(self) -> set[Offset]:
        # The one at the end may be that of a clean stop, which is not written again while the log is unchanged.
        return {self._end, *self.restart_points.offsets, *(segment.base_offset for segment in self._segments)}

    def lower_recovery_point(self, offset: Offset) -> None:
        """Lower the checkpointed recovery point before synced records are truncated.

        A log that ends below its recovery point counts as damaged and does not open.
        """
        must_write = self.must_checkpoint_for(offset)
        self._sync_point.set(min(offset, self._sync_point.recovery_point))
        if must_write:
            self._shared.before_recovery_point_falls()

    def must_checkpoint_for(self, offset: Offset) -> bool:
        """Return whether the recovery point on disk must be lowered before the log is truncated to ``offset``."""
        limit = self.checkpoint_limit
        is_limited = limit is not None and limit.written_in is self._shared and limit.offset <= offset
        return offset < self._sync_point.recovery_point and not is_limited

    def limit_checkpoint(self, offset: Offset) -> Callable[[], None]:
        """Cap the checkpointed recovery point at ``offset``. Returns a blocking function that writes the checkpoint."""
        limit = self.checkpoint_limit = CheckpointLimit(offset)
        shared = self._shared
        shared.unwritten_limits.append(limit)

        def write() -> None:
            if limit.written_in is shared:
                return
            # The checkpoint has all logs of the directory, so one write serves all that are about to be truncated.
            served = [limit]
            with suppress(IndexError):
                while True:
                    served.append(shared.unwritten_limits.popleft())
            with shared.guarded():
                shared.before_recovery_point_falls()
            for each in served:
                each.written_in = shared

        return write

    def prepare_clean_stop(self, producers: ProducerStateManager) -> None:
        with self._shared.guarded():
            self._epochs.try_to_save()
            active = self._segments.active
            active.try_to_seal()
            if active.is_sealed:
                active.sync_indexes()
            self._snapshots.take(self._end, producers.capture_lazily())
        if self.sync() != self._end:
            raise StorageFull(f"{self._directory}: the disk is full, so the files beside the log could not be written")

    def write_start(self, offset: Offset, producers: list[SnapshotEntry]) -> None:
        """Write and sync a producer snapshot at ``offset``, and sync the epoch file. The caller syncs the directory."""
        self._snapshots.write_now(offset, producers)
        self._epochs.sync()

    def begin_synced_acks(self) -> None:
        """Note that records from the current log end offset on are acknowledged only after a sync."""
        self._synced_acks_from = self._end

    def store_flush_policy(self, wanted: bool) -> None:
        """Write or remove the flush marker. It is not written while an acknowledged record may be unsynced."""
        with self._sync_lock, self._shared.guarded():
            if self.closed or self.held or self.flush_marker.exists == wanted:
                return
            if not wanted:
                self.flush_marker.remove()
            elif self._sync_point.recovery_point >= min(self._synced_acks_from, self._end):
                self.flush_marker.write()
