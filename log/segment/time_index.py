"""The sparse time index of a segment, which gives an offset near a timestamp (KIP-33).

The file is Kafka's ``.timeindex`` (without the preallocated tail of the active segment), big endian:

    | timestamp ms: i64   the largest so far | relative offset: i32   its batch's last offset minus the segment's base |

An entry is written with each entry of the offset index, and when the segment is rolled or closed, but only if the
largest timestamp has grown. So timestamps rise strictly, and the last one is the segment's largest. The index can be
rebuilt from the segment, and it is not trusted: callers check the batch.
"""

import struct
from pathlib import Path
from typing import NamedTuple

from ..environment.storage import Storage
from ..model import Offset
from .entry_file import EntryFile

TIME_ENTRY = struct.Struct(">qi")


class TimedOffset(NamedTuple):
    """The largest timestamp so far, in ms, and the last offset of the first batch that has it."""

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
        """All entries."""
        return [TimedOffset(timestamp, Offset(self._base_offset + delta)) for timestamp, delta in self.file.entries()]

    @property
    def last(self) -> TimedOffset | None:
        """The last entry, or None."""
        if not self._last_is_known:
            self._last = self._named(self.file.last())
            self._last_is_known = True
        return self._last

    def append_if_later(self, entry: TimedOffset) -> None:
        """Add a largest timestamp, unless it is not above the last entry's."""
        last, (timestamp_ms, offset) = self.last, entry
        if last is None or timestamp_ms > last.timestamp_ms:
            self.file.append(timestamp_ms, offset - self._base_offset)
            self._last = entry

    def lookup(self, timestamp_ms: int) -> TimedOffset | None:
        """Return the last entry not above ``timestamp_ms``, or None if the search must begin at the segment's start.

        The first batch with that time or a later one is this entry's batch or a later one.
        """
        return self._named(self.file.search(timestamp_ms + 1)[1])

    def truncate_to(self, offset: Offset) -> None:
        """Remove the batches whose last offset is ``offset`` or above."""
        self.file.truncate(self.file.search(offset - self._base_offset, column=1)[0])
        self._last_is_known = False

    def bytes_if_grown(self) -> int:
        """Return the size of the file with one more entry, and the entry that is added when the segment is rolled."""
        return (len(self.file) + 2) * TIME_ENTRY.size

    def start_anew(self) -> None:
        """Remove all entries, before the index is rebuilt."""
        self.file.start_anew()
        self._last, self._last_is_known = None, True

    def flush(self) -> None:
        """Write new entries to the file, without a sync. After an OSError the next flush writes them."""
        self.file.flush()

    def _named(self, entry: tuple[int, ...] | None) -> TimedOffset | None:
        return None if entry is None else TimedOffset(entry[0], Offset(self._base_offset + entry[1]))
