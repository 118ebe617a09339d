"""When the cluster's level rises, each member seals its data directory: no older release starts there any more.

Without it, voters that are put back to an older release could elect a leader that knows nothing of the new level.
"""

import asyncio
import errno
import logging
from collections.abc import Awaitable, Callable
from functools import partial

from msgspec.structs import replace

from ..consensus.group_commit import RunSync
from .identity import LockedDirectory

log = logging.getLogger(__name__)

RETRY_S = 5.0
"""Seconds between attempts while the disk is full."""


class DowngradeGuard:
    """Seals one data directory. Run ``run`` as a task.

    A node that ends before its directory is sealed applies the level again at its next start, and seals it then.
    """

    def __init__(
        self,
        directory: LockedDirectory,
        run_blocking: RunSync,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        self._directory = directory
        self._run_blocking = run_blocking
        self._sleep = sleep
        self._wanted = self.level
        self._risen = asyncio.Event()

    @property
    def level(self) -> int:
        """The level for which the directory is sealed, durably. 1 means that every release starts on it."""
        return self._directory.identity.format_version

    def follow(self, level: int) -> None:
        """Note the cluster's level after each applied command. This returns at once."""
        if level > self._wanted:
            self._wanted = level
            self._risen.set()

    async def run(self) -> None:
        """Seal the directory whenever the level has risen, until cancelled. Raises OSError if the disk fails."""
        while True:
            await self._risen.wait()
            self._risen.clear()
            try:
                await self._run_blocking(partial(self._write, self._wanted))
            except OSError as error:
                if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                    raise
                log.warning("the disk has no room to seal the data directory for a new level; free some space")
                self._risen.set()
                await self._sleep(RETRY_S)
            else:
                log.info("the data directory is sealed for level %d: older releases do not start on it", self.level)

    def _write(self, level: int) -> None:
        # Read the identity only now: another write may have changed it while this one waited for the executor.
        self._directory.save(replace(self._directory.identity, format_version=level))
