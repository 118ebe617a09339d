"""A segment's sparse indexes of offsets and times.

The offset index gives the file position of a batch near an offset.

The file is Kafka's ``.index`` (without the preallocated tail of the active segment), big endian, with about one entry
for each ``index_interval_bytes`` of log:

    | relative offset: i32   last offset of a batch minus the segment's base | position: i32   where that batch starts |

Both columns rise strictly. The index can be rebuilt from the segment, and it is not trusted: callers check the batch at
the position.
"""

import struct
from bisect import bisect_left
from contextlib import closing, suppress
from operator import itemgetter
from pathlib import Path
from typing import NamedTuple

from ..environment.storage import File, Storage
from ..model import Offset, new_tuple

# --- entry file -------------------------------------------------------------------------------------------------------
# File of sorted entries of equal size, the base of a segment's indexes.
#
# New entries stay in memory and are written a few hundred at a time. A search reads a few blocks of the file. So an
# index needs memory only for its newest entries, and no open file between searches.

IndexEntry = tuple[int, ...]

UNWRITTEN_MAX = 512
"""Number of new entries in memory at which they are written."""
BLOCK_ENTRIES = 256
"""Number of entries that a search reads in its last step."""
_COLUMNS = (itemgetter(0), itemgetter(1))


class EntryFile:
    """An index file of fixed-size entries, whose newest entries are buffered in memory.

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
        return (self.written if self._written is None else self._written) + len(self._unwritten)

    @property
    def written(self) -> int:
        """Number of entries in the file."""
        if self._written is None:
            self._written = (self.file_size() or 0) // self._entry.size
        return self._written

    @property
    def written_bytes(self) -> int:
        return self.written * self._entry.size

    def file_size(self) -> int | None:
        """Return the file's size in bytes, incomplete entries included; None if it is missing or unreadable."""
        try:
            with closing(self._storage.open(self.path)) as file:
                return file.size()
        except OSError:
            return None

    def is_whole(self) -> bool:
        size = self.file_size()
        return size is not None and size % self._entry.size == 0

    def reset(self) -> None:
        """Remove all entries. The file is cut by the next ``flush``."""
        self._written = 0
        self._unwritten.clear()

    def entries(self) -> list[IndexEntry]:
        in_file: list[IndexEntry] = []
        if self.written:
            with suppress(OSError), closing(self._storage.open(self.path)) as file:
                in_file = self._read(file, 0, self.written)
        return in_file + self._unwritten

    def last(self) -> IndexEntry | None:
        if self._unwritten:
            return self._unwritten[-1]
        if self.written:
            with suppress(OSError), closing(self._storage.open(self.path)) as file:
                return next(iter(self._read(file, self.written - 1, 1)), None)
        return None

    def append(self, *entry: int) -> None:
        self._unwritten.append(entry)
        self.wants_flush = len(self._unwritten) >= UNWRITTEN_MAX

    def search(self, value: int, column: int = 0) -> tuple[int, IndexEntry | None]:
        """Return how many entries are below ``value`` in the sorted ``column``, and the last of them or None."""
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


# --- offset index -----------------------------------------------------------------------------------------------------

OFFSET_ENTRY = struct.Struct(">ii")
INT32_MAX = (1 << 31) - 1


class IndexedBatch(NamedTuple):
    """An index entry: the last offset and the position of a batch."""

    last_offset: Offset
    position: int


class OffsetIndex:
    """The offset index of one segment. New entries are in memory until ``flush``."""

    def __init__(self, storage: Storage, path: Path, base_offset: Offset) -> None:
        self.path = path
        self.file = EntryFile(storage, path, OFFSET_ENTRY)
        self._base_offset = base_offset

    @property
    def entries(self) -> list[tuple[Offset, int]]:
        """Last offset and position of each indexed batch."""
        return [(Offset(self._base_offset + relative), position) for relative, position in self.file.entries()]

    @property
    def last(self) -> IndexedBatch | None:
        return self._named(self.file.last())

    def append(self, last_offset: Offset, position: int) -> None:
        self.file.append(last_offset - self._base_offset, position)

    def lookup(self, offset: Offset) -> IndexedBatch | None:
        """Return the last entry not above ``offset``, or None if the search must begin at the segment's start.

        The batch that contains ``offset`` starts at that entry's position or later.
        """
        return self._named(self.file.search(offset - self._base_offset + 1)[1])

    def truncate_to_position(self, position: int) -> None:
        """Remove the entries of the batches that start at or after ``position``."""
        self.file.truncate(self.file.search(position, column=1)[0])

    def batch_not_above(self, position: int) -> IndexedBatch | None:
        """Return the last entry whose batch starts at ``position`` or before it."""
        return self._named(self.file.search(position + 1, column=1)[1])

    def position_not_above(self, position: int) -> int:
        entry = self.batch_not_above(position)
        return 0 if entry is None else entry.position

    def bytes_if_grown(self) -> int:
        return (len(self.file) + 1) * OFFSET_ENTRY.size

    def reset(self) -> None:
        self.file.reset()

    def flush(self) -> None:
        """Write new entries to the file, without a sync. After an OSError the next flush writes them."""
        self.file.flush()

    def _named(self, entry: tuple[int, ...] | None) -> IndexedBatch | None:
        return None if entry is None else new_tuple(IndexedBatch, (self._base_offset + entry[0], entry[1]))


# --- time index -------------------------------------------------------------------------------------------------------
# The sparse time index of a segment, which gives an offset near a timestamp (KIP-33).
#
# The file is Kafka's ``.timeindex`` (without the preallocated tail of the active segment), big endian:
#
#     | timestamp ms: i64   the largest so far | relative offset: i32   its batch's last offset minus the base offset |
#
# An entry is written with each entry of the offset index, and when the segment is rolled or closed, but only if the
# largest timestamp has grown. So timestamps rise strictly, and the last one is the segment's largest. The index can be
# rebuilt from the segment, and it is not trusted: callers check the batch.

TIME_ENTRY = struct.Struct(">qi")


class TimedOffset(NamedTuple):
    """A time index entry: the segment's largest timestamp so far, and the last offset of the first batch with it."""

    timestamp_ms: int
    offset: Offset


class TimeIndex:
    """The time index of one segment. New entries are in memory until ``flush``."""

    def __init__(self, storage: Storage, path: Path, base_offset: Offset) -> None:
        self.path = path
        self.file = EntryFile(storage, path, TIME_ENTRY)
        self._base_offset = base_offset
        self._last: TimedOffset | None = None
        self._last_is_known = False

    @property
    def entries(self) -> list[TimedOffset]:
        return [TimedOffset(timestamp, Offset(self._base_offset + delta)) for timestamp, delta in self.file.entries()]

    @property
    def last(self) -> TimedOffset | None:
        if not self._last_is_known:
            self._last = self._named(self.file.last())
            self._last_is_known = True
        return self._last

    def append_if_later(self, entry: TimedOffset) -> None:
        last, (timestamp_ms, offset) = self.last, entry
        if last is None or timestamp_ms > last.timestamp_ms:
            self.file.append(timestamp_ms, offset - self._base_offset)
            self._last = entry

    def lookup(self, timestamp_ms: int) -> TimedOffset | None:
        """Return the last entry at or before ``timestamp_ms``, or None if there is none.

        A search for that timestamp can start at the entry's batch. Without an entry, it starts at the first batch.
        """
        return self._named(self.file.search(timestamp_ms + 1)[1])

    def truncate_to(self, offset: Offset) -> None:
        """Remove the entries whose offset is ``offset`` or above."""
        self.truncate(self.file.search(offset - self._base_offset, column=1)[0])

    def truncate(self, count: int) -> None:
        """Keep the first ``count`` entries."""
        self.file.truncate(count)
        self._last_is_known = False

    def bytes_if_grown(self) -> int:
        """Return the file's size after two more entries: the next one, and the final one that a segment roll adds."""
        return (len(self.file) + 2) * TIME_ENTRY.size

    def reset(self) -> None:
        self.file.reset()
        self._last, self._last_is_known = None, True

    def flush(self) -> None:
        """Write new entries to the file, without a sync. After an OSError the next flush writes them."""
        self.file.flush()

    def _named(self, entry: tuple[int, ...] | None) -> TimedOffset | None:
        return None if entry is None else TimedOffset(entry[0], Offset(self._base_offset + entry[1]))
