"""Tracks a data directory's free space, whether its disk has failed, and how far each of its logs is synced."""

import errno
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ottla.common.clock import Clock

from ..environment.storage import Storage
from ..errors import CorruptLog, LogError, StorageFailed, StorageFull
from ..model import Offset, TopicPartition
from .journal import Journal
from .producer_state import EXPIRATION_MIN_MS, EXPIRATION_MS
from .recent_batches import RecentBudget
from .reserve import FULL_DIVISOR, JOURNAL_DIVISOR, PARTS

# --- data directory ---------------------------------------------------------------------------------------------------
# State shared by all logs of a data directory: disk failure, free-space reserve, and unsynced bytes.

NO_SPACE = (errno.ENOSPC, errno.EDQUOT)
NO_FILES = (errno.EMFILE, errno.ENFILE)
ADVICE = "repair the disk, then restart the node"
RECHECK_BYTES = 4 << 20
RECHECK_MS = 1000
FLUSH_LOG_BYTES = 16 << 20
"""A log with this many unsynced bytes is flushed at once, not at the next second."""
UNSYNCED_BYTES_MAX = 256 << 20
"""Produce requests wait while a directory has more unsynced bytes. This limits the loss after a power failure."""


EPOCH_FILES_AT_ONCE = 50
"""The most epoch files that the event loop writes at once, in about 20 ms. After a failover, thousands may be due."""


class CheckpointLimit:
    """The highest recovery point that may be checkpointed for a log that is about to be truncated."""

    def __init__(self, offset: Offset) -> None:
        self.offset = offset
        self.written_in: DataDirectory | None = None  # whose checkpoint on the disk is within the limit


class DataDirectory:
    """Decides whether a data directory accepts an append.

    ``failed`` is the error after which nothing may be appended until the node restarts; None while the disk is healthy.
    ``unsynced_bytes`` counts the bytes that were appended to all logs above their recovery points.
    """

    def __init__(
        self,
        storage: Storage,
        path: Path,
        clock: Clock,
        reserve_bytes: int = 0,
        producer_expiration_ms: int = EXPIRATION_MS,
        recent_budget: RecentBudget | None = None,
        producer_expiration_min_ms: int = EXPIRATION_MIN_MS,
    ) -> None:
        self.path = path
        self.recent_budget = recent_budget or RecentBudget()  # the directories of a node share one
        self.producer_expiration_ms = producer_expiration_ms
        self.producer_expiration_min_ms = producer_expiration_min_ms
        self.failed: LogError | None = None
        self.unsynced_bytes = 0
        self.unsynced_bytes_max = UNSYNCED_BYTES_MAX
        self.reserve_bytes = reserve_bytes
        self.trash_bytes = 0
        self.is_full = False  # at the last ``measure_space``; see reserve.py
        self.is_short = False  # less than twice the reserve was free then
        self.on_low_space: Callable[[], None] = _nothing
        # The logs that may need a restart point, so that idle ones cost nothing. Executors add, the flusher removes.
        self.changed_logs: dict[TopicPartition, None] = {}
        self.on_flush_wanted: Callable[[], None] = _nothing
        self.before_recovery_point_falls: Callable[[], None] = _nothing
        self.unwritten_limits: deque[CheckpointLimit] = deque()  # the event loop appends, and executors remove
        self.appended_bytes = 0  # by this process
        self.on_synced: Callable[[float], None] | None = None  # gets the seconds of each sync, in its thread
        self.journal = Journal(storage, self)
        self._storage = storage
        self._clock = clock
        self._unchecked_bytes = 0  # bytes that may be appended before free space is checked again
        self._checked_at_ms = 0
        self._epoch_files = self._epoch_files_second = 0  # those written in that second

    def has_capacity(self) -> bool:
        return self.unsynced_bytes < self.unsynced_bytes_max and self.failed is None

    def admit(self, size_bytes: int, now_ms: int) -> bool:
        """Return whether ``size_bytes`` may be written without using the reserve. Raises StorageFailed."""
        if self.failed is not None:
            self.on_flush_wanted()  # wakes the flusher, which notices the failure now and not only after a second
            raise StorageFailed(self._with_advice(self.failed))
        if size_bytes > self._unchecked_bytes or not 0 <= now_ms - self._checked_at_ms < RECHECK_MS:
            self._checked_at_ms = now_ms
            self._unchecked_bytes = min(self._room_for(size_bytes), max(RECHECK_BYTES, size_bytes))
            if size_bytes > self._unchecked_bytes:
                return False
        self._unchecked_bytes -= size_bytes
        return True

    def admit_to_reserve(self, size_bytes: int, parts_left: int) -> None:
        """Raise StorageFull unless these eighths of the reserve stay free after a write that ``admit`` has refused."""
        room = self._unchecked_bytes + self.reserve_bytes * (PARTS - parts_left) // PARTS
        if room < size_bytes:
            raise self.lack_of_space(room, size_bytes, parts_left)
        self._unchecked_bytes -= size_bytes

    def lack_of_space(self, room_bytes: int, size_bytes: int, parts_left: int) -> StorageFull:
        """Return the error for a write that has only ``room_bytes`` above these eighths of the reserve."""
        space, kept = self._storage.disk_space(self.path), self.reserve_bytes * parts_left // PARTS
        if space.inode_bytes:
            problem = f"only {space.free_bytes // space.inode_bytes} inodes are free, which are kept in reserve"
        else:
            problem = f"{max(0, room_bytes)} bytes are free above the reserve of {kept}, {size_bytes} are needed"
        return StorageFull(f"{self.path}: the disk is full: {problem}; {StorageFull.ADVICE}")

    def admit_journal(self, size_bytes: int, added_bytes: int) -> None:
        """Raise OSError unless a file of the journal may grow to this size. Executors call it."""
        if size_bytes > self.reserve_bytes // JOURNAL_DIVISOR > 0:
            self._unchecked_bytes = 0
            if self._storage.free_bytes(self.path) - added_bytes < self.reserve_bytes:
                raise OSError(errno.ENOSPC, "the journal does not grow into the reserve")

    def measure_space(self) -> None:
        """Update ``is_full`` and ``is_short``."""
        with suppress(OSError):  # the next write reports a failed disk
            room = self._room_for(0)
            self.is_full, self.is_short = room <= self.reserve_bytes // FULL_DIVISOR, room <= self.reserve_bytes

    def admit_epoch_file(self) -> bool:
        """Rate-limit the writes of leader epoch files on the event loop. False means: leave this one to the flusher."""
        if (second := int(self._clock.monotonic())) != self._epoch_files_second:
            self._epoch_files, self._epoch_files_second = 0, second
        self._epoch_files += 1
        return self._epoch_files <= EPOCH_FILES_AT_ONCE

    def note_appended(self, size_bytes: int, point: "SyncPoint") -> None:
        self.appended_bytes += size_bytes
        self.unsynced_bytes += size_bytes
        point.appended_total += size_bytes
        if point.appended_total - point.synced_total >= FLUSH_LOG_BYTES:
            self.on_flush_wanted()

    def timed_sync(self, sync: Callable[[], None]) -> None:
        """Call ``sync``, and report its duration to ``on_synced``, also if it fails."""
        began_s = self._clock.monotonic()
        try:
            sync()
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
        """Translate the block's disk errors into StorageFull or StorageFailed.

        Running out of disk space or file descriptors is StorageFull, which is temporary. Any other error marks the
        directory as failed. With ``fatal`` every error does: use it where an error would leave a change half done.
        """
        try:
            yield
        except (OSError, CorruptLog) as error:
            raise self.translate_error(error, fatal=fatal) from error

    def translate_error(self, error: OSError | CorruptLog, *, fatal: bool = False) -> StorageFull | StorageFailed:
        """Convert a disk error to StorageFull or StorageFailed. Hot paths call this instead of entering ``guarded``."""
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

    def _room_for(self, size_bytes: int) -> int:
        """Return the free bytes above the reserve. If they are few, have the trash give way for this write."""
        free = self._storage.free_bytes(self.path) - self.reserve_bytes
        if self.trash_bytes and free < self.reserve_bytes + size_bytes:
            self.on_low_space()
            free += min(self.trash_bytes, self.reserve_bytes // 2)  # so that no append fails while the trash is deleted
        return free


def _nothing() -> None:
    """Default callback: do nothing."""


# --- sync point -------------------------------------------------------------------------------------------------------
# The recovery point of a log, shared by the event loop, which appends, and the executor, which syncs.
#
# The result of a sync counts only if the loop has not truncated the log since the sync began, because after a
# truncation the same offsets may mean newer bytes. Each field is written by one thread, in one assignment.


class SyncPoint:
    """Tracks one log's recovery point, and the number of its bytes that are not yet durable."""

    def __init__(self, recovery_point: Offset, unsynced_bytes: int) -> None:
        self._generation = 0
        self._floor = recovery_point
        self.appended_total = unsynced_bytes
        self._synced: tuple[int, Offset] = (-1, recovery_point)  # generation, end
        self.synced_total = 0

    @property
    def recovery_point(self) -> Offset:
        """Offset below which every record is durable."""
        generation, end = self._synced
        return end if generation == self._generation else self._floor

    @property
    def unsynced_bytes(self) -> int:
        return self.appended_total - self.synced_total

    def set(self, recovery_point: Offset) -> None:
        """Set the recovery point and ignore the result of a sync in progress. Called by the event loop.

        Call it before a truncation and again after it, since a sync may begin in between.
        """
        self._floor = recovery_point
        self._generation += 1

    def begin(self) -> tuple[int, int]:
        """Return a token for ``reached``, at the start of a sync. Call it before reading the log end offset."""
        return self._generation, self.appended_total

    def reached(self, began: tuple[int, int], end: Offset) -> None:
        """Note that everything below ``end`` is durable. ``began`` is the token from ``begin`` for that sync."""
        generation, appended = began
        self._synced = (generation, end)
        if generation == self._generation:
            self.synced_total = max(self.synced_total, appended)
