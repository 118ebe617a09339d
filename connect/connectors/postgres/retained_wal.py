"""Delays the confirmation of a slot until the standby cluster has the changes, so that a failover can read them again.

The slot is confirmed only up to stored positions. A drill never confirms, since the slot may be the primary's.
"""

import logging
from collections import deque

from ...tasks.sites import TaskSite
from .connection import SourceConnection

log = logging.getLogger("ottla.connect")

RETAINED_BYTES_MAX = 1 << 30
INTERVAL_MS = 5_000
"""Only the last position of each such interval is remembered."""


async def retained_bytes_max(session: SourceConnection) -> int:
    """Return how far the slot may lag for a standby cluster. It is invalidated at ``max_slot_wal_keep_size``."""
    limit_mb: int = await session.value("SELECT setting::int FROM pg_settings WHERE name = 'max_slot_wal_keep_size'")
    return RETAINED_BYTES_MAX if limit_mb < 0 else min(RETAINED_BYTES_MAX, (limit_mb << 20) // 4)


class RetainedWal:
    """The stored positions of the source ``name`` that a standby may lack. ``confirmed`` is the slot's LSN."""

    def __init__(self, name: str, at: TaskSite | None, confirmed: int, bytes_max: int) -> None:
        self._name, self._at, self._confirmed, self._bytes_max = name, at, confirmed, bytes_max
        self._stored: deque[tuple[int, int]] = deque()  # each LSN after a time at which it had been committed
        self._is_exceeded = False

    def add(self, lsn: int) -> None:
        """Note a position that is committed."""
        if self._at is None:
            self._confirmed = lsn
        elif not self._at.is_drill:
            now_ms = self._at.now_ms()
            if self._stored and self._stored[-1][0] // INTERVAL_MS == now_ms // INTERVAL_MS:
                self._stored.pop()
            self._stored.append((now_ms, lsn))

    def confirmable(self) -> int:
        """Return the LSN up to which the server may recycle WAL. Raises SiteChanged."""
        while self._stored and self._at is not None:
            is_copied = self._at.is_copied(self._stored[0][0])
            if not is_copied and self._stored[-1][1] - self._confirmed <= self._bytes_max:
                break
            if not is_copied and not self._is_exceeded:
                text = "%s retains at most %d MiB of WAL for the standby cluster, so a failover now needs a snapshot."
                log.warning(text, self._name, self._bytes_max >> 20)
            self._confirmed, self._is_exceeded = self._stored.popleft()[1], not is_copied
        return self._confirmed
