"""Group commit for the Raft log: one fsync at a time, in an executor.

Everything that is written during a sync shares the next one.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

from .wal import WriteAheadLog

RunSync: TypeAlias = Callable[[Callable[[], Any]], Awaitable[Any]]
"""Runs a blocking function outside of the event loop, one at a time. A simulator may call it directly."""


class GroupCommit:
    """Syncs ``wal`` whenever something was written, then calls ``synced``. Run ``run`` as a task."""

    def __init__(self, wal: WriteAheadLog, run_blocking: RunSync, synced: Callable[[], None]) -> None:
        self._wal = wal
        self._run_blocking = run_blocking
        self._synced = synced
        self._work = asyncio.Event()
        wal.on_write = self._work.set

    async def run(self) -> None:
        """Sync until cancelled. Raises OSError at the first failed sync.

        A failed sync is never repeated, because the kernel may have dropped the pages and would then report success.
        """
        while True:
            if self._wal.position == self._wal.synced_position:
                self._work.clear()
                await self._work.wait()
            position = self._wal.position
            await self._run_blocking(self._wal.sync_file)
            self._wal.mark_synced(position)
            self._synced()
