"""The offset below which compaction may have removed tombstones and transaction markers from a log.

A replica whose log ends below that offset may have records whose tombstone or marker it will never receive. So the
offset is durable before anything is removed, and a replica that copies such a log adopts the offset.

The file has one line, ``<offset> <CRC-32C of the offset's digits>``. If it is missing or damaged, every closed segment
counts as affected. That costs an unnecessary copy at worst.
"""

import threading
from pathlib import Path

from ..batch.checksum import crc32c
from ..environment.storage import Storage
from ..model import Offset
from .checkpoint import write_atomically

REMOVALS_FILE = "tombstones-removed"


class Removals:
    """Tracks how far compaction has removed tombstones and transaction markers from one log.

    All removed ones had offsets less than ``below``, which never decreases. ``count`` rises with each removal since the
    log was opened, even if ``below`` stays, because a marker may be removed after later markers.
    """

    __slots__ = ("_lock", "_storage", "_stored", "below", "count", "tombstones_below")

    def __init__(self, storage: Storage) -> None:
        self.below = Offset(0)
        self.tombstones_below = Offset(0)  # like ``below``, without the markers that were removed since the start
        self.count = 0
        self._storage = storage
        self._stored: tuple[Path, Offset] | None = None  # a log that moves to another directory leaves its file behind
        self._lock = threading.Lock()

    def load(self, directory: Path, cleanable_end: Offset) -> None:
        """Read ``self.below`` from its file, or use ``cleanable_end`` without a valid file. Blocks. Raises OSError."""
        try:
            data = self._storage.read_bytes(directory / REMOVALS_FILE)
        except FileNotFoundError:
            data = b""
        digits = data.partition(b" ")[0]
        if digits.isdigit() and data == _line(digits):
            self.below = Offset(int(digits))
            self._stored = directory, self.below
        else:
            self.below = cleanable_end
        self.tombstones_below = self.below

    def raise_to(self, offset: Offset, *, has_tombstones: bool = True) -> None:
        """Advance ``below`` in memory. Call ``store`` before removing tombstones or markers below ``offset``."""
        self.below = max(self.below, offset)
        if has_tombstones:
            self.tombstones_below = max(self.tombstones_below, offset)

    def is_stored(self, directory: Path) -> bool:
        return self._stored == (directory, self.below)

    def store(self, directory: Path) -> None:
        """Write the file durably. Blocks: call it from an executor. Raises OSError."""
        with self._lock:
            below = self.below
            write_atomically(self._storage, directory / REMOVALS_FILE, _line(b"%d" % below))
            self._stored = directory, below


def _line(digits: bytes) -> bytes:
    return b"%s %d\n" % (digits, crc32c(digits))
