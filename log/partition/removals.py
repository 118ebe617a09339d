"""The offset below which compaction may have removed tombstones and transaction markers from a log.

A replica whose log ends below that offset may have records whose tombstone or marker it will never receive. So the
offset is durable before anything is removed, and a replica that copies such a log adopts the offset.

Each line of the file has numbers, and then the CRC-32C of their text:

    <offset> <CRC>
    <below> <compacted_ms> <removed_ms> <CRC>     the ``RemovedTombstones``, if the offset is not 0

If the file is missing or damaged, every closed segment counts as affected. That costs an unnecessary copy at worst.
Readers get an error for removed tombstones, so a missing file, which is usual after a log's first roll, names none.
"""

import threading
from collections.abc import Iterable
from pathlib import Path

from ..batch.checksum import crc32c
from ..environment.storage import Storage
from ..model import NO_TOMBSTONES, Offset, RemovedTombstones
from .checkpoint import write_atomically

REMOVALS_FILE = "tombstones-removed"


class Removals:
    """Tracks how far compaction has removed tombstones and transaction markers from one log.

    All removed ones had offsets less than ``below``, which never decreases. ``count`` rises with each removal since the
    log was opened, even if ``below`` stays, because a marker may be removed after later markers.
    """

    __slots__ = ("_lock", "_storage", "_stored", "below", "count", "tombstones")

    def __init__(self, storage: Storage) -> None:
        self.below = Offset(0)
        self.tombstones = NO_TOMBSTONES  # without markers, which no consumer misses
        self.count = 0
        self._storage = storage
        # A log that moves to another directory leaves its file behind.
        self._stored: tuple[Path, Offset, RemovedTombstones] | None = None
        self._lock = threading.Lock()

    def load(self, directory: Path, cleanable_end: Offset) -> None:
        """Read ``self.below`` from its file, or use ``cleanable_end`` without a valid file. Blocks. Raises OSError."""
        try:
            data = self._storage.read_bytes(directory / REMOVALS_FILE)
        except FileNotFoundError:
            self.below = cleanable_end
            return
        match [_numbers(line) for line in data.splitlines(keepends=True)]:
            case [[below], [end, compacted_ms, removed_ms]]:
                self.below, self.tombstones = Offset(below), RemovedTombstones(Offset(end), compacted_ms, removed_ms)
            case [[below]]:
                self._assume_tombstones(directory, Offset(below))
            case _:
                self._assume_tombstones(directory, cleanable_end)
                return
        self._stored = directory, self.below, self.tombstones

    def _assume_tombstones(self, directory: Path, below: Offset) -> None:
        written_ms = self._storage.modified_ms(directory / REMOVALS_FILE) or 0
        self.raise_to(below, RemovedTombstones(below, written_ms, written_ms))

    def raise_to(self, offset: Offset, tombstones: RemovedTombstones = NO_TOMBSTONES) -> None:
        """Advance ``below`` in memory. Call ``store`` before removing tombstones or markers below ``offset``."""
        self.below = max(self.below, offset)
        if tombstones.below > self.tombstones.below:
            self.tombstones = tombstones

    def is_stored(self, directory: Path) -> bool:
        return self._stored == (directory, self.below, self.tombstones)

    def store(self, directory: Path) -> None:
        """Write the file durably. Blocks: call it from an executor. Raises OSError."""
        with self._lock:
            tombstones, below = self.tombstones, self.below  # ``raise_to`` sets them in the opposite order
            data = _line([below]) + (_line(tombstones) if below else b"")
            write_atomically(self._storage, directory / REMOVALS_FILE, data)
            self._stored = directory, below, tombstones


def _line(numbers: Iterable[int]) -> bytes:
    text = b" ".join(b"%d" % each for each in numbers)
    return b"%s %d\n" % (text, crc32c(text))


def _numbers(line: bytes) -> list[int]:
    """Return the numbers of a line, or none if it is damaged."""
    numbers = [int(word) for word in line.split()[:-1] if word.isdigit() and len(word) < 20]
    return numbers if line == _line(numbers) else []
