"""Making a log durable: background syncs, the clean stop, and the flush promise."""

import threading
from pathlib import Path

from ..environment.storage import Storage
from ..errors import StorageFailed, StorageFull
from ..model import Offset
from ..segment.producer_snapshot import ProducerSnapshots
from ..segment.segments import SegmentList
from .data_directory import NO_SPACE, DataDirectory
from .epoch_file import EpochFile
from .flush_promise import FlushPromise
from .producer_state import ProducerStateManager
from .sync_point import SyncPoint


class Durability:
    """Syncs one log.

    Invariant: the recovery point never passes records whose epochs, producer snapshots and indexes recovery would miss.
    ``sync``, ``settle_promise`` and ``wait_for_syncs`` run in executors, everything else on the event loop.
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
    ) -> None:
        self._directory = directory
        self._shared = shared
        self._segments = segments
        self._epochs = epochs
        self._snapshots = snapshots
        self._sync_point = sync_point
        self.promise = FlushPromise(storage, directory)
        self._promise_from = self._end  # records below may have been acknowledged without a sync
        self._sync_lock = threading.Lock()  # the background flush and acknowledgements sync from two executors
        self.closed = False
        self.held = False  # syncs and changes of the promise do nothing while this is true

    @property
    def _end(self) -> Offset:
        return self._segments.active.next_offset

    def sync(self) -> Offset:
        """See ``PartitionLog.sync``."""
        if self._shared.failed is not None:
            raise StorageFailed(f"{self._directory}: {self._shared.failed}")
        with self._sync_lock:
            return self._sync()

    def _sync(self) -> Offset:
        point = self._sync_point
        if self.closed or self.held:
            return point.recovery_point
        began = point.begin()
        end = self._end
        if not self._epochs.is_saved:  # the disk was full, and recovery must not trust the old file
            return point.recovery_point
        end = self._segments.durable_up_to(end)
        try:
            with self._shared.timing_sync():
                self._sync_beside()
                self._segments.sync_above(point.recovery_point)
        except OSError as error:
            if self.closed:  # by another thread, meanwhile
                return point.recovery_point  # type: ignore[unreachable]
            failure = StorageFailed(f"{self._directory}: sync failed: {error}")
            self._shared.fail(failure)
            raise failure from error
        point.reached(began, end)
        return point.recovery_point

    def _sync_beside(self) -> None:
        """Sync the files beside the segments that recovery reads, before the recovery point passes their records."""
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
        """Return when the sync or the change of the promise that is running has ended."""
        with self._sync_lock:
            pass

    def continue_in(self, directory: Path, shared: DataDirectory) -> None:
        """Use another directory from now on. Syncs must be held."""
        assert self.held
        self._directory = directory
        self._shared = shared
        self.promise.continue_in(directory)

    def lower_recovery_point(self, offset: Offset) -> None:
        """Lower the checkpointed recovery point before synced records are truncated.

        A log that ends below its recovery point counts as damaged and does not open.
        """
        fell = offset < self._sync_point.recovery_point
        self._sync_point.set(min(offset, self._sync_point.recovery_point))
        if fell:
            self._shared.before_recovery_point_falls()

    def settle(self, producers: ProducerStateManager) -> None:
        """Prepare the log for a clean stop. See ``PartitionLog.settle``."""
        with self._shared.guarded():
            self._epochs.try_to_save()
            active = self._segments.active
            active.try_to_seal()
            if active.is_sealed:
                active.sync_indexes()
            self._snapshots.take(self._end, producers.capture())
        if self.sync() != self._end:
            raise StorageFull(f"{self._directory}: the disk is full, so the files beside the log could not be written")

    def promise_from_now(self) -> None:
        """Note that acknowledgements wait for syncs from here on."""
        self._promise_from = self._end

    def settle_promise(self, wanted: bool) -> None:
        """Write or remove the flush promise.

        It is written only once all records acknowledged without a sync are durable.
        """
        with self._sync_lock, self._shared.guarded():
            if self.closed or self.held or self.promise.given == wanted:
                return
            if not wanted:
                self.promise.take_back()
            elif self._sync_point.recovery_point >= min(self._promise_from, self._end):
                self.promise.give()
