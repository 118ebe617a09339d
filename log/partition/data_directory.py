"""State shared by all logs of a data directory: disk failure, free-space reserve, and unsynced bytes."""

import errno
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from ..environment.clock import Clock
from ..environment.storage import Storage
from ..errors import CorruptLog, LogError, StorageFailed, StorageFull
from .producer_state import EXPIRATION_MS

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
        self._room = 0  # bytes that may be appended before free space is checked again
        self._checked_at: float | None = None

    def admit(self, size_bytes: int) -> None:
        """Raise StorageFailed after a failure, and StorageFull if ``size_bytes`` do not fit above the reserve."""
        if self.failed is not None:
            self.on_flush_wanted()  # wakes the flusher, which notices the failure now and not only after a second
            raise StorageFailed(self._with_advice(self.failed))
        checked_at = self._checked_at
        if checked_at is None or size_bytes > self._room or self._clock.monotonic() - checked_at >= RECHECK_SECONDS:
            self._look(size_bytes)
        self._room -= size_bytes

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

        A full disk or the limit of open files is StorageFull, and the log accepts appends again once there is room. Any
        other error marks the directory as failed. ``fatal`` does so for these too, because a step is half done.
        """
        try:
            yield
        except (OSError, CorruptLog) as error:
            raise self.as_ours(error, fatal=fatal) from error

    def as_ours(self, error: OSError | CorruptLog, *, fatal: bool = False) -> StorageFull | StorageFailed:
        """Return the error that ``guarded`` would raise, for hot paths where a context manager costs too much."""
        if isinstance(error, OSError) and error.errno in NO_SPACE and not fatal:
            self._room = 0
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

    def _look(self, size_bytes: int) -> None:
        free = self._storage.free_bytes(self.path) - self.reserve_bytes
        self._checked_at = self._clock.monotonic()
        self._room = min(free, max(RECHECK_BYTES, size_bytes))
        if free < size_bytes:
            raise StorageFull(
                f"{self.path}: {max(0, free)} bytes are free above the reserve of {self.reserve_bytes}, "
                f"{size_bytes} are needed; {StorageFull.ADVICE}"
            )


def _nothing() -> None:
    """Default callback: do nothing."""
