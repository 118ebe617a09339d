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
from .producer_state import ProducerStateManager

# --- sync point -------------------------------------------------------------------------------------------------------
# The recovery point of a log, shared by the event loop, which appends, and the executor, which syncs.
#
# The result of a sync counts only if the loop has not truncated the log since the sync began, because after a
# truncation the same offsets may mean newer bytes. Each field is written by one thread, in one assignment.


class SyncPoint:
    """The recovery point, and the number of bytes that are not yet durable."""

    def __init__(self, recovery_point: Offset, unsynced_bytes: int) -> None:
        self._generation = 0
        self._floor = recovery_point
        self._appended_total = unsynced_bytes
        self._synced: tuple[int, Offset] = (-1, recovery_point)  # generation, end
        self._synced_total = 0

    @property
    def recovery_point(self) -> Offset:
        """Offset below which every record is durable."""
        generation, end = self._synced
        return end if generation == self._generation else self._floor

    @property
    def unsynced_bytes(self) -> int:
        """Bytes appended but not yet known to be durable."""
        return self._appended_total - self._synced_total

    def appended(self, size_bytes: int) -> int:
        """Count appended bytes, and return how many are not yet known to be durable. Called by the event loop."""
        self._appended_total += size_bytes
        return self._appended_total - self._synced_total

    def set(self, recovery_point: Offset) -> None:
        """Set the recovery point and ignore the result of a sync in progress. Called by the event loop.

        Call it before a cut and again after it, since a sync may begin in between.
        """
        self._floor = recovery_point
        self._generation += 1

    def begin(self) -> tuple[int, int]:
        """Return a token for ``reached``, at the start of a sync. Call it before reading the log end offset."""
        return self._generation, self._appended_total

    def reached(self, began: tuple[int, int], end: Offset) -> None:
        """Note that the sync which returned ``began`` has made everything below ``end`` durable."""
        generation, appended = began
        self._synced = (generation, end)
        if generation == self._generation:
            self._synced_total = max(self._synced_total, appended)


# --- flush promise ----------------------------------------------------------------------------------------------------
# The flush promise: a file in a partition's directory which says that every acknowledged record was durable.
#
# A replica with the promise has lost nothing after a power failure, so an unclean stop does not remove it from the ISR.
# (KIP-966 counts on the page cache instead; see docs/guarantees.md.) The file is written after a sync, and removed
# durably before the first acknowledgement that does not wait for one.

PROMISE_FILE = "flush.ack"


class FlushPromise:
    """The promise file of one partition. ``given`` is true from when it is durable until its removal is durable."""

    def __init__(self, storage: Storage, directory: Path) -> None:
        self._storage = storage
        self._directory = directory
        self.given = storage.exists(directory / PROMISE_FILE)

    def continue_in(self, directory: Path) -> None:
        """Use ``directory`` from now on, which has a durable copy of the promise if it is given."""
        self._directory = directory

    def give(self) -> None:
        """Write the promise, after all records that were appended before acknowledgements waited are synced.

        Blocks. Raises OSError.
        """
        self._storage.open(self._directory / PROMISE_FILE, create=True).close()
        self._storage.sync_directory(self._directory)
        self.given = True

    def take_back(self) -> None:
        """Remove the promise durably. Blocks. Raises OSError."""
        self._storage.remove(self._directory / PROMISE_FILE)
        self._storage.sync_directory(self._directory)
        self.given = False


# --- durability -------------------------------------------------------------------------------------------------------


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
