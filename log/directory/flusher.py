"""Background flushing of a data directory, and the limit on its unsynced bytes."""

import asyncio
import math
from collections.abc import Callable, Iterable
from contextlib import suppress

from ..environment.chance import RandomSource
from ..environment.run_blocking import RunBlocking
from ..environment.ticks import until_tick_s
from ..errors import StorageFailed
from ..partition.data_directory import DataDirectory
from ..partition.partition_log import PartitionLog

FLUSH_SECONDS = 1.0


class Flusher:
    """Syncs the logs of a data directory.

    Set ``wanted`` to start a flush at once.
    """

    def __init__(
        self,
        shared: DataDirectory,
        chance: RandomSource,
        logs: Callable[[], Iterable[PartitionLog]],
        checkpoint: Callable[[], None],
        unsynced_bytes_max: int,
    ) -> None:
        """``checkpoint`` writes the recovery points. It runs in an executor and may raise OSError."""
        self._shared = shared
        self._chance = chance
        self._logs = logs
        self._checkpoint = checkpoint
        self._unsynced_bytes_max = unsynced_bytes_max
        self.wanted = asyncio.Event()
        self._is_idle = False  # the last flush found nothing to sync
        self._owes_checkpoint = False
        self._flushed = asyncio.Event()

    async def run(self, run_in_executor: RunBlocking) -> None:
        """Flush about every second until the directory fails. See ``LogManager.run_flusher``."""
        loop, checkpointed_s = asyncio.get_running_loop(), -math.inf
        while self._shared.failed is None:
            if self._is_idle:
                pause_s = until_tick_s(loop.time(), FLUSH_SECONDS)
            else:  # the pause varies, so that the nodes of one machine do not all sync at the same moment
                pause_s = FLUSH_SECONDS * (0.9 + 0.2 * self._chance.random())
            timer = loop.call_later(pause_s, self.wanted.set)
            try:
                await self.wanted.wait()
            finally:
                timer.cancel()
            self.wanted.clear()
            is_due = loop.time() - checkpointed_s >= FLUSH_SECONDS / 2
            if is_due:
                checkpointed_s = loop.time()
            await self.flush(run_in_executor, checkpoint=is_due)

    async def flush(self, run_in_executor: RunBlocking, *, checkpoint: bool = True) -> None:
        """Sync every log that has unsynced bytes, then write the recovery points.

        If ``checkpoint`` is false, a later call writes the recovery points. This saves writes under heavy load.
        """
        dirty = [log for log in self._logs() if log.unsynced_bytes]
        self._is_idle = not dirty
        self._owes_checkpoint |= bool(dirty)
        with suppress(StorageFailed):  # the error is in ``failed``
            for log in dirty:
                await run_in_executor(log.sync)
            if checkpoint and self._owes_checkpoint:
                self._owes_checkpoint = False
                await run_in_executor(self._try_to_checkpoint)
        self._shared.unsynced_bytes = sum(log.unsynced_bytes for log in self._logs())
        self._flushed.set()

    @property
    def has_room(self) -> bool:
        """Whether ``wait_for_room`` would return at once."""
        return self._shared.unsynced_bytes < self._unsynced_bytes_max and self._shared.failed is None

    async def wait_for_room(self) -> None:
        """Wait until unsynced bytes are below the limit. See ``LogManager.wait_for_room``."""
        while not self.has_room and self._shared.failed is None:
            self.wanted.set()
            self._flushed.clear()
            await self._flushed.wait()
        if self._shared.failed is not None:
            raise StorageFailed(f"{self._shared.path}: {self._shared.failed}")

    def _try_to_checkpoint(self) -> None:
        """Write the recovery points and ignore errors: an old one costs time at the next start, but no records."""
        with suppress(OSError):
            self._checkpoint()
