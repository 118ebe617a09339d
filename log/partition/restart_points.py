"""Restart points: places inside a segment at which recovery can begin, so that it need not read the whole segment.

The recovery point says that batches are durable, but not that the active segment's indexes are, nor what the state of
the producers was. A restart point adds both: the indexes are synced up to it, and it has a producer snapshot. The event
loop takes one at the log end offset, and the next sync stores it. Kafka has none, and reads the whole segment.

The file has the last two, because the newer one may be above the checkpointed recovery point, or be truncated:

    | CRC-32C of the rest: u32 | restart points... |     each has the fields of ``RestartPoint``, as i64

Recovery uses a restart point only if it is not above the recovery point, its producer snapshot exists, and the files
match its CRCs. Every release deletes the snapshots above a truncation. So a release that does not know this file may
run in between, and the file needs no feature level. Without a usable restart point, recovery reads the segment.
"""

import errno
import math
import struct
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from ..batch.checksum import crc32c
from ..environment.storage import Storage
from ..errors import CorruptBatch, CorruptLog
from ..model import Offset
from ..segment.index import OFFSET_ENTRY, TIME_ENTRY
from ..segment.segment import Segment
from .checkpoint import write_atomically
from .data_directory import NO_FILES, NO_SPACE

RESTART_POINTS_FILE = "restart-points"
BYTES_MIN = 64 << 10
"""A log gets a new restart point only after it has grown by this much. Reading less is cheaper than the syncs."""
BYTES_PER_PRODUCER = 512
"""Each producer adds this to BYTES_MIN, so that snapshots stay smaller than the batches that they spare."""
INTERVAL_S = 5.0
"""The time between two restart points of a log that is written without a pause."""
CHECKED_BYTES = 256
_CRC = struct.Struct(">I")
_POINT = struct.Struct(">8q")


class RestartPoint(NamedTuple):
    """The state of the segment at ``base_offset`` when it ended at ``offset``."""

    base_offset: Offset
    offset: Offset
    log_bytes: int
    index_bytes: int
    time_index_bytes: int
    txn_index_bytes: int
    txn_index_crc: int
    tails_crc: int = 0  # of the last CHECKED_BYTES of the other files; set when it is stored, since reads may block

    @classmethod
    def at_end_of(cls, segment: Segment) -> "RestartPoint":
        """Write the segment's indexes without a sync, and describe it. Raises OSError and CorruptLog."""
        if not segment.is_sealed:
            segment.flush_indexes()
        aborted = segment.aborted.encoded()
        sizes = segment.size_bytes, segment.index.file.written_bytes, segment.time_index.file.written_bytes
        return cls(segment.base_offset, segment.next_offset, *sizes, len(aborted), crc32c(aborted))

    def matches(self, storage: Storage, segment: Segment) -> bool:
        """Return whether the segment's files still begin with what they had at this point."""
        try:
            has_aborted = self.txn_index_crc == crc32c(self._aborted(storage, segment))
            return has_aborted and self == self.with_tails_crc(storage, segment)
        except OSError:
            return False

    def restore(self, storage: Storage, segment: Segment) -> bool:
        """Set a matching segment to its state at this point. After False, the caller must scan all of it."""
        try:
            segment.aborted.reset(self._aborted(storage, segment))
            segment.index.file.truncate(self.index_bytes // OFFSET_ENTRY.size)
            segment.time_index.truncate(self.time_index_bytes // TIME_ENTRY.size)
            segment.resume_at(self.log_bytes)
        except OSError, CorruptBatch:
            return False
        return segment.next_offset == self.offset

    def _aborted(self, storage: Storage, segment: Segment) -> bytes:
        return storage.read_range(segment.aborted.path, 0, self.txn_index_bytes) if self.txn_index_bytes else b""

    def with_tails_crc(self, storage: Storage, segment: Segment) -> "RestartPoint":
        """Return this point with the ``tails_crc`` that the files have now. Blocks. Raises OSError."""
        ends = (
            (segment.path, self.log_bytes),
            (segment.index.path, self.index_bytes),
            (segment.time_index.path, self.time_index_bytes),
        )
        tails = (storage.read_range(path, max(0, end - CHECKED_BYTES), min(end, CHECKED_BYTES)) for path, end in ends)
        return self._replace(tails_crc=crc32c(b"".join(tails)))


def read_restart_points(storage: Storage, directory: Path) -> list[RestartPoint]:
    """Return a log's stored restart points, oldest first. A file that is damaged or unreadable has none."""
    try:
        data = storage.read_bytes(directory / RESTART_POINTS_FILE)
    except OSError:
        return []
    body = data[_CRC.size :]
    if len(body) % _POINT.size or data[: _CRC.size] != _CRC.pack(crc32c(body)):
        return []
    return list(map(RestartPoint._make, _POINT.iter_unpack(body)))


def write_restart_points(storage: Storage, directory: Path, points: Iterable[RestartPoint]) -> None:
    """Replace a log's restart points durably. Blocks. Raises OSError."""
    body = b"".join(_POINT.pack(*point) for point in points)
    write_atomically(storage, directory / RESTART_POINTS_FILE, _CRC.pack(crc32c(body)) + body)


PlacedPoints = tuple[tuple[Segment, RestartPoint], ...]


class RestartPoints:
    """The restart points of an open log. Only the event loop changes them, and only ``write`` runs in an executor."""

    __slots__ = ("_points", "_seen_end", "_storage", "_taken_s", "_written")

    def __init__(self, storage: Storage, stored: PlacedPoints) -> None:
        self._storage = storage
        self._points = self._written = stored
        self._taken_s = -math.inf
        self._seen_end = Offset(0)

    @property
    def offsets(self) -> list[Offset]:
        return [point.offset for _, point in self._points]

    @property
    def current(self) -> PlacedPoints:
        """The argument for ``write``. Get it before the sync of the batches and snapshots."""
        return self._points

    def lag_bytes(self, segment: Segment, producers: int) -> int:
        """Return the bytes of ``segment`` after its last restart point, or 0 if they do not justify another one."""
        lag_bytes = segment.size_bytes - sum(point.log_bytes for each, point in self._last_stored() if each is segment)
        return lag_bytes if lag_bytes >= BYTES_MIN + BYTES_PER_PRODUCER * producers else 0

    def _last_stored(self) -> list[tuple[Segment, RestartPoint]]:
        return [each for each in self._points if each in self._written][-1:]

    def is_due(self, end: Offset, now_s: float) -> bool:
        """Return whether the last restart point is old, or the log has not grown since the previous call."""
        seen, self._seen_end = self._seen_end, end
        return seen == end or now_s - self._taken_s >= INTERVAL_S

    def take(self, segment: Segment, now_s: float) -> bool:
        """Add a restart point at the end of ``segment``, in memory. Returns False if its indexes cannot be written."""
        self._taken_s = now_s
        with suppress(OSError, CorruptLog):
            self._points = (*self._last_stored(), (segment, RestartPoint.at_end_of(segment)))
            return True
        return False

    def drop_invalid(self, end: Offset) -> None:
        """Forget the restart points above ``end``, and those of segments that have left the log."""
        self._points = tuple((each, point) for each, point in self._points if point.offset <= end and not each.closed)

    def write(self, directory: Path, points: PlacedPoints) -> None:
        """Sync the indexes, and then store ``points``, unless they are stored. Blocks. Raises OSError."""
        if points == self._written:
            return
        try:
            if points:
                points[-1][0].sync_indexes()
            checked = [(each, point.with_tails_crc(self._storage, each)) for each, point in points]
            # Compaction may have given the names of a closed segment to other files.
            write_restart_points(self._storage, directory, (point for each, point in checked if not each.closed))
            self._written = points
        except OSError as error:
            if error.errno not in (*NO_SPACE, *NO_FILES, errno.ENOENT):  # after these, the next sync tries again
                raise
