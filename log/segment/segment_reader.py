"""Reading a segment: batches in one ``.log`` file, found with a sparse offset index."""

import struct
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from ..batch.batch_format import HEADER_SIZE, PREFIX_SIZE
from ..batch.records import RecordBatch
from ..environment.file_piece import Content
from ..environment.storage import File, Storage
from ..errors import CorruptBatch, CorruptLog
from ..model import Offset
from .index import IndexedBatch, OffsetIndex
from .segment_names import INDEX_SUFFIX, LOG_SUFFIX, segment_name

SCAN_BYTES = 4096
"""Bytes that a scan of headers reads at once: small batches share a read, and large ones waste little of it."""
VERIFY_BYTES = 1 << 20
ALIGNED_READ_BYTES_MIN = 64 << 10
"""For smaller reads, copying the data costs less than looking up where a batch ends."""
PIECE_BYTES_MIN = 32 << 10
"""Smaller parts of a file are read, because that costs no more than to send them without a copy."""
KNOWN_STARTS_MAX = 64
TAIL_BYTES_MAX = 8 << 10
"""Largest size of a last batch that stays in memory. Followers ask for just that batch."""

# The fields needed to read a batch: | base_offset: i64 | length: i32 | 11 bytes | last_offset_delta: i32 |
EXTENT = struct.Struct(">qi11xi")
LENGTH_AND_COUNT = struct.Struct(">8xi45xi")


class ScannedBatch(NamedTuple):
    """A batch found on disk with its position. ``batch.buffer`` is empty unless its content was read."""

    position: int
    batch: RecordBatch


class SegmentReader:
    """The batches of a segment from ``base_offset`` on, read from its file.

    Invariant: the file has ``size_bytes`` bytes of whole batches, in the order of their offsets, up to ``next_offset``;
    compaction leaves gaps. Index entries are checked against the batches. If one is wrong, the search begins at the
    segment's start: a bad index costs time, never a record.
    """

    def __init__(
        self,
        storage: Storage,
        directory: Path,
        base_offset: Offset,
        *,
        index_interval_bytes: int,
        create: bool,
        state: str = "",
    ) -> None:
        """Open the file, or create it if ``create`` is true. For an existing file the caller must set ``next_offset``.

        ``state`` is the suffix of the files' names while they are not part of the log.
        """
        self.base_offset = base_offset
        self.next_offset = base_offset
        self._state = state
        self.path = directory / segment_name(base_offset, LOG_SUFFIX + state)
        self.index = OffsetIndex(storage, self._named(INDEX_SUFFIX), base_offset)
        self._file: File = storage.open(self.path, create=create)
        self.size_bytes = self._file.size()
        self._index_interval_bytes = index_interval_bytes
        self._starts: dict[Offset, int] = {}  # offsets known to start a batch, where readers at the tail continue
        self.tail: tuple[Offset, bytes] | None = None  # first offset and bytes of the last batch, if it is small

    def read(self, offset: Offset, max_bytes: int, upper_bound: Offset) -> bytes:
        """Return whole batches from the one that contains ``offset``, all below ``upper_bound``.

        They have at most ``max_bytes``, but a single larger batch is returned whole. Returns no bytes if there is none.
        Raises CorruptLog if a length is impossible.
        """
        data = self._read(offset, max_bytes, upper_bound, may_be_piece=False)
        assert isinstance(data, bytes)
        return data

    def _read(self, offset: Offset, max_bytes: int, upper_bound: Offset, *, may_be_piece: bool) -> Content:
        tail = self.tail
        if tail is not None and offset == tail[0] and upper_bound >= self.next_offset and len(tail[1]) <= max_bytes:
            return tail[1]
        start = self._find(offset)
        if start is None:
            return b""
        data = self._file.read(start, self._bytes_to_read(start, max(max_bytes, HEADER_SIZE)))
        end, next_offset = self._whole_batches(data, start, upper_bound)
        if end == 0:
            return self._read_one(data, start, upper_bound, may_be_piece)
        self._remember_start(next_offset, start + end)
        return data if end == len(data) else data[:end]

    def pass_on(self, offset: Offset, max_bytes: int, upper_bound: Offset) -> Content:
        """Return the same as ``read``, but as a piece of the file if that is large. The batches are not looked at."""
        if self.tail is None or offset != self.tail[0]:
            start, size = self._extent(offset, max_bytes, upper_bound)
            if size >= PIECE_BYTES_MIN:
                return self._file.piece(start, size)
        return self._read(offset, max_bytes, upper_bound, may_be_piece=True)

    def _extent(self, offset: Offset, max_bytes: int, upper_bound: Offset) -> tuple[int, int]:
        """Return position and size of the batches that ``read`` would return. Size 0: only ``read`` can find out."""
        start = self._find(offset)
        end = self.size_bytes if upper_bound >= self.next_offset else self._find(upper_bound)
        if start is None or end is None:
            return 0, 0
        if end - start > max_bytes:
            after = self.index.batch_not_above(start + max_bytes)
            if after is None or after.position <= start or (first := self._indexed_start(after)) is None:
                return 0, 0
            end = after.position
            self._remember_start(first, end)  # the reader's next offset
        return start, end - start

    def scan(self, position: int = 0, *, content: bool = False) -> Iterator[ScannedBatch]:
        """Yield the batches from ``position``, where one must start, without their records unless ``content`` is true.

        Control batches always have their records, because these say how a transaction ended. Raises CorruptBatch at the
        first place without a whole batch. CRCs are not checked.
        """
        window, window_start = b"", 0
        while position < self.size_bytes:
            if position + HEADER_SIZE > window_start + len(window):
                window, window_start = self._file.read(position, VERIFY_BYTES if content else SCAN_BYTES), position
            batch = RecordBatch.parse_header(window, position - window_start)
            end = position + batch.size_bytes
            if end > self.size_bytes:
                raise CorruptBatch(
                    f"{self.path}: the batch at byte {position} has {batch.size_bytes} bytes, but the file ends before"
                )
            if content or batch.is_control:
                if end > window_start + len(window):
                    size = max(batch.size_bytes, VERIFY_BYTES if content else SCAN_BYTES)
                    window, window_start = self._file.read(position, size), position
                batch = RecordBatch.parse(window, position - window_start)
            yield ScannedBatch(position, batch)
            position = end

    def read_range(self, position: int, size: int) -> bytes:
        """Return bytes of the file, for recovery."""
        return self._file.read(position, size)

    def position_of(self, offset: Offset) -> int:
        """Return the position of the batch that contains ``offset``, or the end of the file if all are below it."""
        start = self._find(offset)
        return self.size_bytes if start is None else start

    def batch_start(self, offset: Offset) -> Offset:
        """Return the first offset of the batch that contains ``offset``.

        If ``offset`` is in a gap that compaction left, return where the gap begins. Above the last batch, return
        ``offset``.
        """
        position = self.position_of(offset)
        if position == self.size_bytes:
            return offset
        start = self.base_offset
        for at, batch in self.scan(self._indexed_position(self.index.lookup(Offset(offset - 1))) or 0):
            if at >= position:
                break
            start = batch.next_offset
        return start

    def _named(self, suffix: str) -> Path:
        return self.path.with_name(segment_name(self.base_offset, suffix + self._state))

    def _indexed_position(self, entry: IndexedBatch | None) -> int | None:
        """Return the position of an index entry; 0 without an entry, and None if the batch there does not match it."""
        if entry is None:
            return 0
        return None if self._indexed_start(entry) is None else entry.position

    def _indexed_start(self, entry: IndexedBatch) -> Offset | None:
        """Return the first offset of an index entry's batch; None if the batch there does not match the entry."""
        last_offset, position = entry
        header = self._file.read(position, HEADER_SIZE) if 0 <= position < self.size_bytes else b""
        if len(header) < HEADER_SIZE:
            return None
        base_offset, length, last_delta = EXTENT.unpack_from(header)
        is_sound = length + PREFIX_SIZE >= HEADER_SIZE and last_delta >= 0
        return base_offset if is_sound and base_offset + last_delta == last_offset else None

    def _header_at(self, position: int) -> RecordBatch | None:
        try:
            return RecordBatch.parse_header(self._file.read(position, HEADER_SIZE))
        except CorruptBatch:
            return None

    def _find(self, offset: Offset) -> int | None:
        """Return the position of the first batch with a last offset >= ``offset``, or None."""
        if offset >= self.next_offset:
            return None
        if (known := self._starts.get(offset)) is not None:
            return known
        position = self._indexed_position(self.index.lookup(offset)) or 0
        while position < self.size_bytes:
            window = self._file.read(position, max(self._index_interval_bytes, EXTENT.size))
            cursor = 0
            while cursor + EXTENT.size <= len(window):
                base_offset, length, last_delta = EXTENT.unpack_from(window, cursor)
                if base_offset + last_delta >= offset:
                    return position + cursor
                cursor += self._checked_size(length, position + cursor)
            position += cursor
        raise CorruptLog(f"{self.path}: no batch has offset {offset}; restart the node to check the log")

    def _bytes_to_read(self, start: int, max_bytes: int) -> int:
        """Return how many bytes to read at ``start``.

        If the index shows where a batch ends, the read ends there. Otherwise an incomplete last batch must be cut off,
        which copies all the data.
        """
        left = self.size_bytes - start
        if left <= max_bytes or max_bytes < ALIGNED_READ_BYTES_MIN:
            return min(left, max_bytes)
        boundary = self.index.position_not_above(start + max_bytes)
        return boundary - start if boundary > start else max_bytes

    def _whole_batches(self, data: bytes, start: int, upper_bound: Offset) -> tuple[int, Offset]:
        """Return how many bytes of ``data`` are whole batches below ``upper_bound``, and the offset after them."""
        position, next_offset = 0, Offset(0)
        limit = len(data)
        if upper_bound >= self.next_offset:
            upper_bound = self.next_offset
        while position + HEADER_SIZE <= limit:
            base_offset, length, last_delta = EXTENT.unpack_from(data, position)
            end = position + self._checked_size(length, start + position)
            if end > limit or base_offset + last_delta >= upper_bound:
                break
            position, next_offset = end, Offset(base_offset + last_delta + 1)
        return position, next_offset

    def _read_one(self, data: bytes, start: int, upper_bound: Offset, may_be_piece: bool) -> Content:
        """Return the batch at ``start``, which is larger than the requested size."""
        base_offset, length, last_delta = EXTENT.unpack_from(data)
        if base_offset + last_delta >= self.next_offset:  # otherwise a reader would wait here for ever
            raise CorruptLog(f"{self.path}: impossible offsets at byte {start}; restart the node to check the log")
        if base_offset + last_delta >= upper_bound:
            return b""
        size = self._checked_size(length, start)
        if may_be_piece and PIECE_BYTES_MIN <= size <= self.size_bytes - start:
            return self._file.piece(start, size)
        whole = self._file.read(start, size)
        if len(whole) < size:
            raise CorruptLog(f"{self.path}: the batch at byte {start} is cut short; restart the node to check the log")
        return whole

    def _checked_size(self, length: int, position: int) -> int:
        size = length + PREFIX_SIZE
        if size < HEADER_SIZE:
            raise CorruptLog(f"{self.path}: impossible batch length {length} at byte {position}; restart the node")
        return size

    def _remember_start(self, offset: Offset, position: int) -> None:
        starts = self._starts
        starts.pop(offset, None)
        starts[offset] = position
        if len(starts) > KNOWN_STARTS_MAX:
            del starts[next(iter(starts))]


def offset_after(data: bytes) -> Offset:
    """Return the offset after the last of the whole batches in ``data``, which must not be empty."""
    position, next_offset = 0, 0
    while position < len(data):
        base_offset, length, last_delta = EXTENT.unpack_from(data, position)
        position += length + PREFIX_SIZE
        next_offset = base_offset + last_delta + 1
    return Offset(next_offset)


def without_empty_batches(data: bytes) -> bytes:
    """Return those of the whole batches in ``data`` that have records."""
    parts = []
    start = position = 0
    while position < len(data):
        length, record_count = LENGTH_AND_COUNT.unpack_from(data, position)
        end = position + length + PREFIX_SIZE
        if not record_count:
            parts.append(data[start:position])
            start = end
        position = end
    return b"".join((*parts, data[start:])) if parts else data
