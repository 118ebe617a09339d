"""Syncs the logs of a data directory in the background, and limits its unsynced bytes.

About once a second, the flusher syncs the logs that have grown, takes restart points (partition/restart_points.py), and
checkpoints the recovery points. No acknowledgement waits for that. A log whose records are durable in the journal is
left out until the journal is sealed, so that many small logs do not cost many syncs.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Container, Iterable
from contextlib import suppress
from functools import partial
from itertools import islice

from ottla.common.randomness import RandomSource
from ottla.common.scheduling import RunBlocking, in_turns, until_tick_s

from ..errors import StorageFailed
from ..model import TopicPartition
from ..partition.data_directory import EPOCH_FILES_AT_ONCE, DataDirectory
from ..partition.partition_log import PartitionLog

FLUSH_SECONDS = 1.0
SEAL_SECONDS = 5.0
"""The time after which a generation of the journal is sealed, even if it is small."""
LOGS_PER_CALL = 16
"""The logs that one call in the executor syncs. A call costs as much CPU time as the sync of a few records."""
RESTART_POINTS_AT_ONCE = 16
"""The logs that get a restart point in one flush."""
RESTART_POINT_SYNCS = 6
"""A restart point costs so many syncs, and counts as that many more logs, or a slow disk's call would seem to hang."""


class Flusher:
    """Syncs the logs of a data directory. Set the event ``wanted`` to start a flush at once."""

    def __init__(
        self,
        shared: DataDirectory,
        rng: RandomSource,
        logs: Callable[[], Iterable[PartitionLog]],
        find: Callable[[TopicPartition], PartitionLog | None],
        checkpoint: Callable[[], None],
        unsynced_bytes_max: int,
    ) -> None:
        """``checkpoint`` writes the recovery points. It runs in an executor and may raise OSError."""
        self._shared = shared
        self._rng = rng
        self._logs = logs
        self._find = find
        self._checkpoint = checkpoint
        shared.unsynced_bytes_max = unsynced_bytes_max
        self.wanted = asyncio.Event()
        self._is_idle = False  # the last flush found nothing to sync
        self._owes_checkpoint = False
        self._flushed = asyncio.Event()

    async def run(self, run_in_executor: RunBlocking) -> None:
        """Flush about every second until the directory fails. See ``LogManager.run_flusher``."""
        loop = asyncio.get_running_loop()
        checkpointed_s, sealed_s = -math.inf, loop.time()
        while self._shared.failed is None:
            if self._is_idle:
                pause_s = until_tick_s(loop.time(), FLUSH_SECONDS)
            else:  # the pause varies, so that the nodes of one machine do not all sync at the same moment
                pause_s = FLUSH_SECONDS * (0.9 + 0.2 * self._rng.random())
            timer = loop.call_later(pause_s, self.wanted.set)
            try:
                await self.wanted.wait()
            finally:
                timer.cancel()
            self.wanted.clear()
            is_due = loop.time() - checkpointed_s >= FLUSH_SECONDS / 2
            if is_due:
                checkpointed_s = loop.time()
            is_pressed = self._shared.journal.needs_flush() or not self._shared.has_capacity()
            if seals := is_pressed or loop.time() - sealed_s >= SEAL_SECONDS:
                sealed_s = loop.time()
            await self.flush(run_in_executor, checkpoint=is_due, seals=seals)

    async def flush(self, run_in_executor: RunBlocking, *, checkpoint: bool = True, seals: bool = True) -> None:
        """Sync every log that has unsynced bytes, then write the recovery points.

        If ``checkpoint`` is false, a later call writes the recovery points. This saves writes under heavy load.
        With ``seals``, the journal's entries are retired. Otherwise their logs may stay unsynced.
        """
        journal = self._shared.journal
        if retires := seals and not journal.is_empty:
            journal.seal()
        dirty = deque(log for log in self._logs() if log.unsynced_bytes and (seals or not log.may_defer_flush))
        # Only with a checkpoint, so that of a log's two restart points, the older is below its recovery point.
        with_points = self._take_restart_points() if checkpoint else []
        dirty.extend([log for log in with_points if log not in dirty])
        self._is_idle = not dirty
        self._owes_checkpoint |= bool(dirty)
        async for logs in in_turns((log for log in dirty if log.has_unsaved_epochs), EPOCH_FILES_AT_ONCE):
            for log in logs:
                log.save_epochs()
        with suppress(StorageFailed):  # the error is in ``failed``
            try:
                while dirty:
                    await run_in_executor(partial(_sync_some, dirty, with_points))
            finally:
                dirty.clear()  # after a cancellation, the thread begins no further sync
            if retires:
                await run_in_executor(journal.retire)
            if checkpoint and self._owes_checkpoint:
                self._owes_checkpoint = False
                await run_in_executor(self._try_to_checkpoint)
        self._shared.unsynced_bytes = sum(log.unsynced_bytes for log in self._logs())
        self._flushed.set()

    def _take_restart_points(self) -> list[PartitionLog]:
        """Take restart points in the logs of which recovery would read the most, and return these logs."""
        changed = self._shared.changed_logs
        names = [changed.popitem()[0] for _ in range(len(changed))]
        lagging = [log for log in map(self._find, names) if log is not None and log.restart_lag_bytes]
        for log in lagging:
            log.note_changed()  # it may have to wait for a later flush
        lagging.sort(key=lambda log: log.restart_lag_bytes, reverse=True)
        return list(islice((log for log in lagging if log.take_restart_point()), RESTART_POINTS_AT_ONCE))

    async def wait_for_capacity(self) -> None:
        """Wait until unsynced bytes are below the limit. See ``LogManager.wait_for_capacity``."""
        while not self._shared.has_capacity() and self._shared.failed is None:
            self.wanted.set()
            self._flushed.clear()
            await self._flushed.wait()
        if self._shared.failed is not None:
            raise StorageFailed(f"{self._shared.path}: {self._shared.failed}")

    def _try_to_checkpoint(self) -> None:
        """Checkpoint the recovery points and ignore errors: an outdated checkpoint only prolongs the next recovery."""
        with suppress(OSError):
            self._checkpoint()


def _sync_some(logs: deque[PartitionLog], with_points: Container[PartitionLog]) -> None:
    left = LOGS_PER_CALL
    while left > 0:
        try:
            log = logs.popleft()
        except IndexError:
            return
        log.sync()
        left -= 1 + RESTART_POINT_SYNCS * (log in with_points)
