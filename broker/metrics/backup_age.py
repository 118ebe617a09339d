"""The age of the last complete backup. A node stores its time, so that a restart does not silence the alert."""

import asyncio
from collections.abc import Iterable
from functools import partial
from pathlib import Path

import structlog

from ottla.common.clock import Clock
from ottla.common.scheduling import RunBlocking
from ottla.log.environment.storage import Storage
from ottla.log.partition.checkpoint import write_atomically

log = structlog.get_logger(__name__)

FILE_NAME = "last-backup"
"""Has the time of the last backup, or else of the node's first start, in decimal milliseconds."""
FIRST_STORE_S = 600.0
"""The time of a start is stored only after so long, since a shorter run means nothing to a daily alert."""


class BackupAge:
    """The gauge ``ottla_backup_age_seconds``."""

    def __init__(self, clock: Clock, storage: Storage, directory: Path, run_blocking: RunBlocking) -> None:
        self._clock = clock
        self._storage = storage
        self._path = directory / FILE_NAME
        self._run_blocking = run_blocking
        self._writing = asyncio.Lock()
        age_s = self._stored_age_s()
        self._is_stored = age_s is not None
        self._since_s = clock.monotonic() - (age_s or 0.0)

    def _stored_age_s(self) -> float | None:
        try:
            if not self._storage.exists(self._path):
                return None
            age_ms = self._clock.now_ms() - int(self._storage.read_bytes(self._path))
        except (OSError, ValueError) as error:
            log.error("file.damaged", problem=f"{self._path}: {error}", hint="The node writes the file anew.")
            return None
        return age_ms / 1000 if age_ms >= 0 else None  # the clock was set back

    @property
    def _age_s(self) -> float:
        return self._clock.monotonic() - self._since_s

    async def backup_completed(self) -> None:
        self._since_s, self._is_stored = self._clock.monotonic(), False
        await self._store()

    async def store_if_due(self) -> None:
        """Store the time of the start if no backup is known, or repeat a write that has failed."""
        if not self._is_stored and self._age_s >= FIRST_STORE_S:
            await self._store()

    async def _store(self) -> None:
        async with self._writing:
            time_ms = self._clock.now_ms() - int(self._age_s * 1000)
            try:
                await self._run_blocking(partial(write_atomically, self._storage, self._path, b"%d\n" % time_ms))
            except OSError as error:
                self._is_stored = False
                log.warning("checkpoint.failed", problem=str(error))
            else:
                self._is_stored = True

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        yield (
            "ottla_backup_age_seconds",
            "Time since the last complete backup outside the remote store, or since this node first started",
            self._age_s,
        )
