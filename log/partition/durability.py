"""Making a log durable: background syncs, the clean stop, and the flush promise."""

import errno
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from ..environment.clock import Clock
from ..environment.storage import Storage
from ..errors import CorruptLog, LogError, StorageFailed, StorageFull
from ..model import Offset
from ..segment.producer_snapshot import ProducerSnapshots, SnapshotEntry
from ..segment.segments import SegmentList
from .epoch_file import EpochFile
from .producer_state import EXPIRATION_MS, ProducerStateManager

# --- data directory ---------------------------------------------------------------------------------------------------
# State shared by all logs of a data directory: disk failure, free-space reserve, and unsynced bytes.

NO_SPACE = (errno.ENOSPC, errno.EDQUOT)
NO_FILES = (errno.EMFILE, errno.ENFILE)
ADVICE = "repair the disk, then restart the node"
RECHECK_BYTES = 4 << 20
RECHECK_SECONDS = 1.0
FLUSH_LOG_BYTES = 16 << 20
"""A log with this many unsynced bytes is flushed at once, not at the next second."""
UNSYNCED_BYTES_MAX = 256 << 20
"""Produce requests wait while a directory has more unsynced bytes. This limits the loss after a power failure."""


class DataDirectory:
    """Decides whether a data directory accepts an append.

    ``failed`` is the error after which nothing may be appended until the node restarts; None while the disk is healthy.
    ``unsynced_bytes`` counts the bytes of all logs that were appended but are not yet known to be durable.
    """

    def __init__(
        self,
        storage: Storage,
        path: Path,
        clock: Clock,
        reserve_bytes: int = 0,
        producer_expiration_ms: int = EXPIRATION_MS,
    ) -> None:
        self.path = path
        self.producer_expiration_ms = producer_expiration_ms
        self.failed: LogError | None = None
        self.unsynced_bytes = 0
        self.reserve_bytes = reserve_bytes
        self.on_flush_wanted: Callable[[], None] = _nothing
        self.before_recovery_point_falls: Callable[[], None] = _nothing
        self.on_synced: Callable[[float], None] | None = None  # gets the seconds of each sync of a log, in its thread
        self._storage = storage
        self._clock = clock
        self._unchecked_bytes = 0  # bytes that may be appended before free space is checked again
        self._checked_at: float | None = None

    def admit(self, size_bytes: int) -> None:
        """Raise StorageFailed after a failure, and StorageFull if ``size_bytes`` do not fit above the reserve."""
        if self.failed is not None:
            self.on_flush_wanted()  # wakes the flusher, which notices the failure now and not only after a second
            raise StorageFailed(self._with_advice(self.failed))
        checked_at = self._checked_at
        if (
            checked_at is None
            or size_bytes > self._unchecked_bytes
            or self._clock.monotonic() - checked_at >= RECHECK_SECONDS
        ):
            self._check_free_space(size_bytes)
        self._unchecked_bytes -= size_bytes

    def note_appended(self, size_bytes: int, unsynced_in_log: int) -> None:
        """Count ``size_bytes`` appended to a log that now has ``unsynced_in_log`` unsynced bytes."""
        self.unsynced_bytes += size_bytes
        if unsynced_in_log >= FLUSH_LOG_BYTES:
            self.on_flush_wanted()

    @contextmanager
    def timing_sync(self) -> Iterator[None]:
        """Report the duration of the block to ``on_synced``, also if the sync fails."""
        began_s = self._clock.monotonic()
        try:
            yield
        finally:
            if self.on_synced is not None:
                self.on_synced(self._clock.monotonic() - began_s)

    def fail(self, error: LogError) -> None:
        """Mark the directory as failed, after the disk refused a write or an fsync.

        The page cache may have lost data that later syncs do not report, so nothing more is appended. Only the first
        failure is recorded.
        """
        if self.failed is None:
            self.failed = error

    @contextmanager
    def guarded(self, fatal: bool = False) -> Iterator[None]:
        """Translate errors of the storage into LogErrors.

        A full disk or the limit of open files is StorageFull, and the log accepts appends again once there is space.
        Any other error marks the directory as failed. ``fatal`` does so for these too, because a step is half done.
        """
        try:
            yield
        except (OSError, CorruptLog) as error:
            raise self.translate_error(error, fatal=fatal) from error

    def translate_error(self, error: OSError | CorruptLog, *, fatal: bool = False) -> StorageFull | StorageFailed:
        """Return the error that ``guarded`` would raise, for hot paths where a context manager costs too much."""
        if isinstance(error, OSError) and error.errno in NO_SPACE and not fatal:
            self._unchecked_bytes = 0
            return StorageFull(f"{self.path}: the disk is full ({error}); {StorageFull.ADVICE}")
        if isinstance(error, OSError) and error.errno in NO_FILES and not fatal:
            return StorageFull(f"{self.path}: {error.strerror}")
        return self._failure(error)

    def _failure(self, cause: Exception) -> StorageFailed:
        failure = StorageFailed(self._with_advice(cause))
        self.fail(failure)
        return failure

    def _with_advice(self, cause: Exception) -> str:
        text = str(cause)
        return text if text.endswith(ADVICE) else f"{self.path}: {text}; {ADVICE}"

    def _check_free_space(self, size_bytes: int) -> None:
        free = self._storage.free_bytes(self.path) - self.reserve_bytes
        self._checked_at = self._clock.monotonic()
        self._unchecked_bytes = min(free, max(RECHECK_BYTES, size_bytes))
        if free < size_bytes:
            raise StorageFull(
                f"{self.path}: {max(0, free)} bytes are free above the reserve of {self.reserve_bytes}, "
                f"{size_bytes} are needed; {StorageFull.ADVICE}"
            )


def _nothing() -> None:
    """Default callback: do nothing."""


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
# The flush promise: a file in a partition's directory which guarantees that every acknowledged record was durable.
#
# A replica with the promise has lost nothing after a power failure, so an unclean stop does not remove it from the ISR.
# (KIP-966 counts on the page cache instead; see docs/reference/guarantees.md.) The file is written after a sync,
# and removed durably before the first acknowledgement that does not wait for one.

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


# --- syncing a log ----------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class CheckpointLimit:
    """The largest recovery point that checkpoints may have for a log that is about to be truncated."""

    offset: Offset
    written_in: DataDirectory | None = None  # whose checkpoint on the disk is within the limit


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
        self.checkpoint_limit: CheckpointLimit | None = None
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
        self.checkpoint_limit = None
        self._directory = directory
        self._shared = shared
        self.promise.continue_in(directory)

    def lower_recovery_point(self, offset: Offset) -> None:
        """Lower the checkpointed recovery point before synced records are truncated.

        A log that ends below its recovery point counts as damaged and does not open.
        """
        must_write = self.must_checkpoint_for(offset)
        self._sync_point.set(min(offset, self._sync_point.recovery_point))
        if must_write:
            self._shared.before_recovery_point_falls()

    def must_checkpoint_for(self, offset: Offset) -> bool:
        """Return whether the checkpoint on the disk may have a recovery point above ``offset``."""
        limit = self.checkpoint_limit
        is_limited = limit is not None and limit.written_in is self._shared and limit.offset <= offset
        return offset < self._sync_point.recovery_point and not is_limited

    def limit_checkpoint(self, offset: Offset) -> Callable[[], None]:
        """Let checkpoints have no recovery point above ``offset``. Returns a blocking function that writes one."""
        limit = self.checkpoint_limit = CheckpointLimit(offset)
        shared = self._shared

        def write() -> None:
            with shared.guarded():
                shared.before_recovery_point_falls()
            limit.written_in = shared

        return write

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

    def write_start(self, offset: Offset, producers: list[SnapshotEntry]) -> None:
        """Sync the epochs, and the producers where an empty log will begin, but not their names. Raises OSError."""
        self._snapshots.write_now(offset, producers)
        self._epochs.sync()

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
