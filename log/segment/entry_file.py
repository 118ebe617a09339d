"""File of sorted entries of equal size, the base of a segment's indexes.

New entries stay in memory and are written a few hundred at a time. A search reads a few blocks of the file. So an index
needs memory only for its newest entries, and no open file while nobody searches it.
"""

import struct
from bisect import bisect_left
from contextlib import closing, suppress
from operator import itemgetter
from pathlib import Path

from ..environment.storage import File, Storage

IndexEntry = tuple[int, ...]

UNWRITTEN_MAX = 512
"""Number of new entries in memory at which they are written."""
BLOCK_ENTRIES = 256
"""Number of entries that a search reads in its last step."""
_COLUMNS = (itemgetter(0), itemgetter(1))


class EntryFile:
    """Entries in a file and in memory.

    Invariant: the first ``written`` entries are in the file, which may be longer; the others are in memory. The file is
    not trusted: callers must check the entries that a search returns. An unreadable file counts as empty.
    """

    def __init__(self, storage: Storage, path: Path, entry: struct.Struct) -> None:
        self.path = path
        self._storage = storage
        self._entry = entry
        self._written: int | None = None  # None: the file has not been read yet
        self._unwritten: list[IndexEntry] = []
        self.wants_flush = False  # enough entries were added to write them

    def __len__(self) -> int:
        return (self._written or self.written) + len(self._unwritten)

    @property
    def written(self) -> int:
        """Number of entries in the file."""
        if self._written is None:
            self._written = (self.file_size() or 0) // self._entry.size
        return self._written

    @property
    def written_bytes(self) -> int:
        """Size of the entries in the file."""
        return self.written * self._entry.size

    def file_size(self) -> int | None:
        """Return the file's size in bytes, incomplete entries included; None if it is missing or unreadable."""
        try:
            with closing(self._storage.open(self.path)) as file:
                return file.size()
        except OSError:
            return None

    def is_whole(self) -> bool:
        """Return whether the file exists and ends with a complete entry."""
        size = self.file_size()
        return size is not None and size % self._entry.size == 0

    def start_anew(self) -> None:
        """Remove all entries. The file is cut by the next ``flush``."""
        self._written = 0
        self._unwritten.clear()

    def entries(self) -> list[IndexEntry]:
        """Return all entries."""
        in_file: list[IndexEntry] = []
        if self.written:
            with suppress(OSError), closing(self._storage.open(self.path)) as file:
                in_file = self._read(file, 0, self.written)
        return in_file + self._unwritten

    def last(self) -> IndexEntry | None:
        """Return the last entry, or None."""
        if self._unwritten:
            return self._unwritten[-1]
        if self.written:
            with suppress(OSError), closing(self._storage.open(self.path)) as file:
                return next(iter(self._read(file, self.written - 1, 1)), None)
        return None

    def append(self, *entry: int) -> None:
        """Add an entry, in memory."""
        self._unwritten.append(entry)
        self.wants_flush = len(self._unwritten) >= UNWRITTEN_MAX

    def search(self, value: int, column: int = 0) -> tuple[int, IndexEntry | None]:
        """Return how many entries have less than ``value`` in ``column``, and the last of them.

        The column must be sorted.
        """
        slot = bisect_left(self._unwritten, value, key=_COLUMNS[column])
        if slot:
            return self.written + slot, self._unwritten[slot - 1]
        if self.written:
            with suppress(OSError), closing(self._storage.open(self.path)) as file:
                return self._search_file(file, value, column)
        return 0, None

    def truncate(self, count: int) -> None:
        """Keep the first ``count`` entries. The file is cut by the next ``flush``."""
        if count >= self.written:
            del self._unwritten[count - self.written :]
            return
        self._written = count
        self._unwritten.clear()

    def flush(self) -> None:
        """Write the entries in memory to the file, without a sync. After an OSError they stay in memory."""
        with closing(self._storage.open(self.path, create=True)) as file:
            if file.size() != self.written * self._entry.size:
                file.truncate(self.written * self._entry.size)
            if self._unwritten:
                file.append(b"".join(self._entry.pack(*entry) for entry in self._unwritten))
        self._written = len(self)
        self._unwritten.clear()
        self.wants_flush = False

    def _search_file(self, file: File, value: int, column: int) -> tuple[int, IndexEntry | None]:
        low, high = 0, self.written  # entries below ``low`` are smaller, those from ``high`` on are not
        while high - low > BLOCK_ENTRIES:
            middle = (low + high) // 2
            found = self._read(file, middle, 1)
            if found and found[0][column] < value:
                low = middle
            else:
                high = middle
        block = self._read(file, low, high - low)
        slot = bisect_left(block, value, key=_COLUMNS[column])
        return low + slot, block[slot - 1] if slot else None

    def _read(self, file: File, start: int, count: int) -> list[IndexEntry]:
        size = self._entry.size
        data = file.read(start * size, count * size)
        return list(self._entry.iter_unpack(data[: len(data) // size * size]))
