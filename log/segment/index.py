"""The sparse offset index of a segment, which gives the file position of a batch near an offset.

The file is Kafka's ``.index`` (without the preallocated tail of the active segment), big endian, with about one entry
for each ``index_interval_bytes`` of log:

    | relative offset: i32   last offset of a batch minus the segment's base | position: i32   where that batch starts |

Both columns rise strictly. The index can be rebuilt from the segment, and it is not trusted: callers check the batch at
the position.
"""

import struct
from pathlib import Path
from typing import NamedTuple

from ..environment.storage import Storage
from ..model import Offset, new_tuple
from .entry_file import EntryFile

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
        """The last entry, or None."""
        return self._named(self.file.last())

    def append(self, last_offset: Offset, position: int) -> None:
        """Add the batch that starts at ``position`` and ends with ``last_offset``."""
        self.file.append(last_offset - self._base_offset, position)

    def lookup(self, offset: Offset) -> IndexedBatch | None:
        """Return the last entry not above ``offset``, or None if the search must begin at the segment's start.

        The batch that contains ``offset`` starts at that entry's position or later.
        """
        return self._named(self.file.search(offset - self._base_offset + 1)[1])

    def truncate_to_position(self, position: int) -> None:
        """Remove the batches that start at or after ``position``."""
        self.file.truncate(self.file.search(position, column=1)[0])

    def batch_not_above(self, position: int) -> IndexedBatch | None:
        """Return the last entry whose batch starts at ``position`` or before it."""
        return self._named(self.file.search(position + 1, column=1)[1])

    def position_not_above(self, position: int) -> int:
        """Return the largest indexed position not above ``position``; 0 if there is none."""
        entry = self.batch_not_above(position)
        return 0 if entry is None else entry.position

    def bytes_if_grown(self) -> int:
        """Return the size of the file with one more entry."""
        return (len(self.file) + 1) * OFFSET_ENTRY.size

    def start_anew(self) -> None:
        """Remove all entries, before the index is rebuilt."""
        self.file.start_anew()

    def flush(self) -> None:
        """Write new entries to the file, without a sync. After an OSError the next flush writes them."""
        self.file.flush()

    def _named(self, entry: tuple[int, ...] | None) -> IndexedBatch | None:
        return None if entry is None else new_tuple(IndexedBatch, (self._base_offset + entry[0], entry[1]))
