"""A segment: batches in one ``.log`` file named by its base offset, with sparse indexes of offsets and times."""

import errno
import struct
from collections.abc import Iterator, Sequence
from contextlib import closing, nullcontext, suppress
from pathlib import Path
from typing import NamedTuple

from ..batch.batch_format import HEADER_SIZE, PREFIX_SIZE
from ..batch.records import RecordBatch
from ..batch.validation import check_stored
from ..environment.file_region import Content
from ..environment.page_cache import ReadPending
from ..environment.storage import Buffer, File, Storage
from ..errors import CorruptBatch, CorruptLog
from ..model import Offset, new_tuple
from .index import INT32_MAX, IndexedBatch, OffsetIndex, TimedOffset, TimeIndex
from .producer_snapshot import SNAPSHOT_SUFFIX
from .segment_names import (
    DELETED,
    INDEX_SUFFIX,
    LOG_SUFFIX,
    TIME_INDEX_SUFFIX,
    TXN_CRC_SUFFIX,
    TXN_INDEX_SUFFIX,
    segment_name,
)
from .txn_index import TxnIndex

SCAN_BYTES = 4096
"""Bytes that a scan of headers reads at once: small batches share a read, and large ones waste little of it."""
VERIFY_BYTES = 1 << 20
ALIGNED_READ_BYTES_MIN = 64 << 10
"""For smaller reads, copying the data costs less than looking up where a batch ends."""
PIECE_BYTES_MIN = 32 << 10
"""The smallest range that is sent without a copy. Reading a smaller one costs no more."""
KNOWN_STARTS_MAX = 64
ARRIVAL_PRECISION_MS = 1000
"""A modification time that is this close to the arrival of a segment's last batch need not be set."""

# The fields needed to read a batch: | base_offset: i64 | length: i32 | 11 bytes | last_offset_delta: i32 |
# A damaged base offset may be any number, so comparisons add nothing to it: the sum might not fit into 64 bits.
EXTENT = struct.Struct(">qi11xi")
LENGTH_AND_COUNT = struct.Struct(">8xi45xi")


class ScannedBatch(NamedTuple):
    """A batch found on disk with its position. ``batch.buffer`` is empty unless its content was read."""

    position: int
    batch: RecordBatch


def offset_after(data: bytes) -> Offset:
    """Return the offset after the last of the whole batches in ``data``, which must not be empty.

    Raises CorruptLog for malformed batches. They can occur because the bytes of a FileRegion are not validated.
    """
    position, next_offset = 0, 0
    while position < len(data):
        if position + HEADER_SIZE > len(data):
            raise CorruptLog(f"the batch after offset {next_offset} is cut short; restart the node to check the log")
        base_offset, length, last_delta = EXTENT.unpack_from(data, position)
        if length + PREFIX_SIZE < HEADER_SIZE:
            raise CorruptLog(f"impossible batch length {length} at offset {base_offset}; restart the node")
        position += length + PREFIX_SIZE
        next_offset = base_offset + last_delta + 1
    return Offset(next_offset)


def without_empty_batches(data: bytes) -> bytes:
    """Return ``data``, which consists of whole batches, without the batches that have no records."""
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


def follows(expected: Offset, base_offset: Offset, cleaned_to: Offset) -> bool:
    """Return whether a batch or segment may start at ``base_offset`` if ``expected`` is the next offset.

    Below ``cleaned_to`` compaction may have left a gap.
    """
    return base_offset == expected or expected < base_offset <= cleaned_to


class Segment:
    """A log file with its indexes, which holds the batches from ``base_offset`` on (Kafka's LogSegment).

    Invariant: the file has ``size_bytes`` bytes of whole batches, in the order of their offsets, up to ``next_offset``;
    compaction leaves gaps. Index entries are checked against the batches. If one is wrong, the search begins at the
    segment's start: a bad index costs time, never a record.

    ``arrived_ms`` is when the last batch reached this replica, by the node's clock. It is stored as the modification
    time of the file. Every write sets that, so a crash cannot lose it, and ``store_arrival`` corrects it after a move
    or if the machine's clock is wrong. Copying it by hand can only make it later, which deletes nothing early.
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
        has_aborted: bool = False,
    ) -> None:
        """Open the file, or create it if ``create`` is true. For an existing file the caller must set ``next_offset``.

        ``state`` is the suffix of the files' names while they are not part of the log. ``has_aborted`` is true if
        there is an index of aborted transactions.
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
        self.time_index = TimeIndex(storage, self._named(TIME_INDEX_SUFFIX), base_offset)
        self.aborted = TxnIndex(storage, self._named(TXN_INDEX_SUFFIX), base_offset, exists=has_aborted)
        self.first_append_ms: int | None = None  # when this process first appended
        self.arrived_ms = (storage.modified_ms(self.path) or 0) if self.size_bytes else 0  # 0: unknown
        self._stored_arrival_ms = self.arrived_ms
        self._first_timestamp: int | None = None  # of the first batch; -1: it has none; None: not read yet
        self.accepts_until_ms = 0  # batches with a timestamp below this are known not to make it too old
        self.closed = False
        self.cuts = 0  # number of truncations; between two of them, the files only grow
        self._storage = storage
        self._unindexed_bytes = 0
        self._largest_ms, self._largest_offset = -1, base_offset  # see ``largest_timestamp_offset``; -1: none
        self._largest_is_known = True
        # header of the last batch, set by ``ends_soundly`` and ``resume_at``; None in an empty file
        self.last_batch: RecordBatch | None = None
        self.index_bytes = 0  # size that the larger index would have with one more entry
        self.indexes_unsynced = False  # the segment is sealed, but its index files may not be durable
        self.cut_unsynced = False  # bytes that were cut off may come back after a power failure
        self._synced_bytes = -1  # the size at the start of the last sync
        self.is_sealed = False  # the index files are complete
        if create:
            self.reset_indexes()  # index files left by an earlier segment of this name are invalid
            storage.remove(self.aborted.path)
            storage.remove(self.aborted.crc_path)

    # --- reads --------------------------------------------------------------------------------------------------------

    def read(self, offset: Offset, max_bytes: int, upper_bound: Offset) -> bytes:
        """Return whole batches from the one that contains ``offset``, all below ``upper_bound``.

        They have at most ``max_bytes``, but a single larger batch is returned whole. Returns no bytes if there is none.
        Raises CorruptLog if a length or an offset is impossible, or the file is shorter than it was. So a reader that
        continues after the last batch always advances.
        """
        data = self._read(offset, max_bytes, upper_bound, may_be_piece=False)
        assert isinstance(data, bytes)
        return data

    def _read(self, offset: Offset, max_bytes: int, upper_bound: Offset, may_be_piece: bool) -> Content:
        start = self._find(offset)
        if start is None:
            return b""
        data = self._file.read(start, self._bytes_to_read(start, max(max_bytes, HEADER_SIZE)))
        end, next_offset = self._whole_batches(data, start, offset, upper_bound)
        if end == 0:
            return self._read_one(data, start, offset, upper_bound, may_be_piece)
        self._remember_start(next_offset, start + end)
        return data if end == len(data) else data[:end]

    def read_zero_copy(self, offset: Offset, max_bytes: int, upper_bound: Offset) -> Content:
        """Return the same as ``read``, but as a FileRegion if the result is large. The batches are not parsed."""
        start, size = self._extent(offset, max_bytes, upper_bound)
        if size >= PIECE_BYTES_MIN:
            return self._file.piece(start, size)
        return self._read(offset, max_bytes, upper_bound, may_be_piece=True)

    def _extent(self, offset: Offset, max_bytes: int, upper_bound: Offset) -> tuple[int, int]:
        """Return position and size of the batches to send. The size is 0 if there are none or their end is unknown."""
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

        Control batches always have their records, because these show how a transaction ended. Raises CorruptBatch at
        the first position without a whole batch. CRCs are not checked.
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
        return self._file.read(position, size)

    def position_of(self, offset: Offset) -> int:
        """Return the position of the batch that contains ``offset``, or the end of the file if all are below it."""
        start = self._find(offset)
        return self.size_bytes if start is None else start

    def end_of_read(self, offset: Offset, size: int) -> Offset:
        """Return the offset after the ``size`` bytes of whole batches that a read at ``offset`` has returned."""
        position = self.position_of(offset) + size
        if position >= self.size_bytes:
            return self.next_offset
        if (following := self._header_at(position)) is None:
            raise self._cut_short(position)
        return self.batch_start(following.base_offset)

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
        """Return the file position of an index entry's batch, or None if the entry is wrong. Without an entry, 0."""
        if entry is None:
            return 0
        return None if self._indexed_start(entry) is None else entry.position

    def _indexed_start(self, entry: IndexedBatch) -> Offset | None:
        """Return the first offset of an index entry's batch; None if the batch there does not match the entry."""
        last_offset, position = entry
        header = self._file.read(position, HEADER_SIZE) if 0 <= position < self.size_bytes else b""
        if len(header) < HEADER_SIZE:
            return None
        base_offset, length, last_delta = EXTENT.unpack_from(header, 0)
        is_sound = length + PREFIX_SIZE >= HEADER_SIZE and last_delta >= 0
        return base_offset if is_sound and base_offset == last_offset - last_delta else None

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
                if base_offset >= offset - last_delta:
                    return position + cursor
                cursor += self._checked_size(length, position + cursor)
            if not cursor:
                raise self._cut_short(position)
            position += cursor
        raise CorruptLog(f"{self.path}: no batch has offset {offset}; restart the node to check the log")

    def _bytes_to_read(self, start: int, max_bytes: int) -> int:
        """Return how many bytes to read at ``start``.

        If possible, the read ends at a batch boundary from the index. Otherwise the caller must cut off an incomplete
        last batch, which copies all the data.
        """
        left = self.size_bytes - start
        if left <= max_bytes or max_bytes < ALIGNED_READ_BYTES_MIN:
            return min(left, max_bytes)
        boundary = self.index.position_not_above(start + max_bytes)
        return boundary - start if boundary > start else max_bytes

    def _whole_batches(self, data: bytes, start: int, offset: Offset, upper_bound: Offset) -> tuple[int, Offset]:
        """Return how many bytes of ``data`` are whole batches below ``upper_bound``, and the offset after them.

        It also stops at a batch that ends below ``offset`` or out of order, since no CRC protects base offsets.
        """
        position, next_offset = 0, offset
        limit = len(data)
        if upper_bound >= self.next_offset:
            upper_bound = self.next_offset
        while position + HEADER_SIZE <= limit:
            base_offset, length, last_delta = EXTENT.unpack_from(data, position)
            end = position + self._checked_size(length, start + position)
            if end > limit or not next_offset - last_delta <= base_offset < upper_bound - last_delta:
                break
            position, next_offset = end, Offset(base_offset + last_delta + 1)
        return position, next_offset

    def _read_one(self, data: bytes, start: int, offset: Offset, upper_bound: Offset, may_be_piece: bool) -> Content:
        """Return the batch at ``start`` whatever its size, or no bytes if it does not end below ``upper_bound``."""
        if len(data) < HEADER_SIZE:
            raise self._cut_short(start)
        base_offset, length, last_delta = EXTENT.unpack_from(data)
        if not offset - last_delta <= base_offset < self.next_offset - last_delta:  # a reader would stay here forever
            raise CorruptLog(f"{self.path}: impossible offsets at byte {start}; restart the node to check the log")
        if base_offset >= upper_bound - last_delta:
            return b""
        size = self._checked_size(length, start)
        if may_be_piece and PIECE_BYTES_MIN <= size <= self.size_bytes - start:
            return self._file.piece(start, size)
        whole = self._file.read(start, size)
        if len(whole) < size:
            raise self._cut_short(start)
        return whole

    def _cut_short(self, position: int) -> CorruptLog:
        return CorruptLog(f"{self.path}: the batch at byte {position} is cut short; restart the node to check the log")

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

    # --- timestamps and writes ----------------------------------------------------------------------------------------

    @property
    def largest_timestamp_ms(self) -> int | None:
        """Largest timestamp of all records; None if no record has one."""
        largest = self._largest_timestamp()
        return None if largest is None else largest.timestamp_ms

    @property
    def largest_timestamp_offset(self) -> Offset | None:
        """Last offset of the first batch with the largest timestamp; None if no record has one."""
        largest = self._largest_timestamp()
        return None if largest is None else largest.offset

    @property
    def first_timestamp_ms(self) -> int | None:
        """The largest timestamp of the first batch. None if the segment is empty or the batch has no timestamp."""
        if self._first_timestamp is None and self.size_bytes:
            first = self._header_at(0)
            self._first_timestamp = -1 if first is None else first.max_timestamp
        found = self._first_timestamp
        return None if found is None or found < 0 else found

    @property
    def age_timestamp_ms(self) -> int | None:
        """The time from which the age counts: the later of the largest timestamp and the arrival. None if unknown."""
        return max(self.largest_timestamp_ms or 0, self.arrived_ms) or None

    def store_arrival(self) -> None:
        """Make ``arrived_ms`` the file's modification time. After an error, the next call tries again."""
        arrived_ms = self.arrived_ms
        if arrived_ms != self._stored_arrival_ms and arrived_ms:
            with suppress(OSError):
                if abs((self._storage.modified_ms(self.path) or 0) - arrived_ms) > ARRIVAL_PRECISION_MS:
                    self._storage.set_modified_ms(self.path, arrived_ms)
                self._stored_arrival_ms = arrived_ms

    def spans_ms(self, timestamp_ms: int, now_ms: int) -> int:
        """Return how much time the segment would span with a batch of ``timestamp_ms`` (Kafka's timeWaitedForRoll).

        Without timestamps, this is the time since this process first appended to the segment.
        """
        first = self.first_timestamp_ms
        if first is not None and timestamp_ms >= 0:
            return timestamp_ms - first
        return 0 if self.first_append_ms is None else now_ms - self.first_append_ms

    def has_capacity_for(self, size_bytes: int, last_offset: Offset, segment_bytes: int) -> bool:
        """Return whether batches of this size, up to ``last_offset``, fit into a segment of ``segment_bytes``."""
        size_bytes += self.size_bytes
        return size_bytes <= segment_bytes and size_bytes <= INT32_MAX and last_offset - self.base_offset <= INT32_MAX

    def append(self, parts: Sequence[Buffer], batches: list[RecordBatch]) -> None:
        """Write whole batches, whose bytes are ``parts``, with one gathered write.

        After an OSError the file has been cut back and nothing has changed. CorruptLog means that it could not be cut
        back, and this segment must not be written again.
        """
        try:
            self._file.append_many(parts)
        except OSError as error:
            self._cut_back(error)
            raise
        start = position = self.size_bytes
        if not start:
            self._first_timestamp = batches[0].max_timestamp
        self.is_sealed = is_indexed = False
        for batch in batches:
            is_indexed |= self.note_batch(batch, position)
            self.size_bytes = position = position + batch.size_bytes
        if position - start > SCAN_BYTES:  # readers get smaller batches from memory (recent_batches.py)
            self._remember_start(self.next_offset, start)
        self.next_offset = batch.next_offset
        if is_indexed and self.index.file.wants_flush:
            self.try_to_flush_indexes()

    def note_batch(self, batch: RecordBatch, position: int) -> bool:
        """Update the largest timestamp for the batch at ``position``, and add index entries if they are due.

        Returns whether it added any. As in Kafka, they are due after more than ``index_interval_bytes`` of batches.
        """
        if not self._largest_is_known:
            self._largest_timestamp()
        if batch.max_timestamp > self._largest_ms:
            self._largest_ms, self._largest_offset = batch.max_timestamp, batch.last_offset
        if self._unindexed_bytes <= self._index_interval_bytes:
            self._unindexed_bytes += batch.size_bytes
            return False
        self.index.append(batch.last_offset, position)
        if (largest := self._largest_timestamp()) is not None:
            self.time_index.append_if_later(largest)
        self.index_bytes = max(self.index.bytes_if_grown(), self.time_index.bytes_if_grown())
        self._unindexed_bytes = batch.size_bytes
        return True

    def reset_indexes(self) -> None:
        """Clear the indexes of offsets and times, before a scan that calls ``note_batch`` for every batch."""
        self.index.reset()
        self.time_index.reset()
        self._largest_ms, self._largest_is_known = -1, True
        self._unindexed_bytes = self.index_bytes = 0

    def resume_at(self, position: int) -> None:
        """Prepare for a scan that calls ``note_batch`` from ``position`` on, where the indexes must end.

        Sets ``next_offset`` and ``last_batch`` by the batch before that position. Raises CorruptBatch.
        """
        indexed = self.index.position_not_above(position)
        self._largest_ms, self._largest_offset = self.time_index.last or (-1, self.base_offset)
        for start, batch in self.scan(indexed):
            if batch.max_timestamp > self._largest_ms:
                self._largest_ms, self._largest_offset = batch.max_timestamp, batch.last_offset
            if start + batch.size_bytes == position:
                self.next_offset, self.last_batch = batch.next_offset, batch
                self._unindexed_bytes = position - indexed
                return
        raise CorruptBatch(f"{self.path}: no batch ends at byte {position}")

    def find_time(self, timestamp_ms: int) -> ScannedBatch | None:
        """Return the first batch with a record of ``timestamp_ms`` or later; None if there is none.

        This reads headers from the last index entry before that time. Raises CorruptLog if a length is impossible.
        """
        largest = self._largest_timestamp()
        if largest is None or largest.timestamp_ms < timestamp_ms:
            return None
        entry = self.time_index.lookup(timestamp_ms)
        start = None if entry is None else self._position_of_timed(entry)
        try:
            for found in self.scan(start or 0):
                if found.batch.max_timestamp >= timestamp_ms:
                    return found
        except CorruptBatch as error:
            raise CorruptLog(str(error)) from error
        return None

    def ends_soundly(self, cleaned_to: Offset) -> bool:
        """Check only the tail of the segment and of its index files, and return whether recovery can trust them.

        On success it sets ``next_offset`` and ``last_batch``. Gaps between offsets are allowed below ``cleaned_to``.
        """
        if not (self.index.file.is_whole() and self.time_index.file.is_whole() and self.aborted.is_valid()):
            return False
        position = self._indexed_position(self.index.last)
        if position is None:
            return False
        try:
            return self._take_tail(position, cleaned_to)
        except CorruptBatch:
            return False

    def truncate_to(self, offset: Offset) -> None:
        """Remove all batches from ``offset`` on, which must be the start of a batch."""
        if offset < self.next_offset:
            self.cut_at(self.position_of(offset), offset)

    def cut_at(self, position: int, next_offset: Offset) -> None:
        """Truncate the segment at byte ``position``. ``next_offset`` is the offset after the last remaining batch."""
        self.cuts += 1
        self._starts.clear()
        self._file.truncate(position)
        self.cut_unsynced = True
        self.index.truncate_to_position(position)
        self.time_index.truncate_to(next_offset)
        self.aborted.truncate_to(next_offset)
        self._largest_ms, self._largest_is_known = -1, False
        self.is_sealed = False
        self.size_bytes = position
        if not position:
            self._first_timestamp = self.first_append_ms = None
        last = self.index.last
        self._unindexed_bytes = position - (last.position if last is not None else 0)
        self.next_offset = next_offset

    def sync(self) -> None:
        """Sync the file, if it has changed. Blocks. If the file is closed meanwhile, an error is ignored."""
        if self.size_bytes == self._synced_bytes and not self.cut_unsynced:
            return
        self.cut_unsynced = False  # set first, because the file may be cut during the sync
        size_bytes = self.size_bytes
        try:
            self._file.sync()
        except OSError:
            if not self.closed:
                raise
        self._synced_bytes = size_bytes

    def seal(self) -> None:
        """Complete the indexes and write them without a sync. After an OSError they may be incomplete."""
        if (largest := self._largest_timestamp()) is not None:
            self.time_index.append_if_later(largest)
        self.flush_indexes()
        self.is_sealed = self.indexes_unsynced = True

    def sync_indexes(self) -> None:
        """Sync what was written to the index files. Call it from an executor."""
        self.indexes_unsynced = False
        try:
            paths = (self.index.path, self.time_index.path, *([self.aborted.path] if self.aborted.exists else []))
            for path in paths:
                with closing(self._storage.open(path)) as file:
                    file.sync()
        except OSError:
            if not self.closed:
                raise

    def write_txn_crc(self) -> None:
        """Write the CRC of the transaction index, unless the disk is full. Call it from an executor."""
        try:
            self.aborted.write_crc()
        except OSError as error:
            if not self.closed and error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise

    def try_to_seal(self) -> None:
        """Seal the segment, but ignore errors: indexes can be rebuilt, so a full disk must not stop the log."""
        with suppress(OSError, CorruptLog):
            self.seal()

    def try_to_flush_indexes(self) -> None:
        """Write the indexes, but ignore errors: they can be rebuilt, so a full disk must not stop the log."""
        with suppress(OSError):
            self.flush_indexes()

    def flush_indexes(self) -> None:
        """Write the indexes without a sync. Raises OSError."""
        # The offset index is last, so that on disk the others cover everything up to its last entry.
        self.aborted.flush()
        self.time_index.flush()
        self.index.flush()

    def close(self) -> None:
        self.closed = True
        self._file.close()

    def rename(self, state: str) -> None:
        """Rename the files so that they end with ``state``; "" means part of the log.

        This is durable once the directory is synced. Recovery ignores indexes without a ``.log`` file, but cannot
        detect that a transaction index and its CRC are both missing. So the ``.log`` file is renamed last when the
        segment enters the log, and first when it is deleted.
        """
        before, self._state = self.paths, state
        self._set_paths()
        renames = tuple(zip(before, self.paths, strict=True))
        for old, new in renames if state == DELETED else reversed(renames):
            with suppress(FileNotFoundError) if old != before[0] else nullcontext():
                self._storage.replace(old, new)

    def continue_in(self, directory: Path, file: File) -> None:
        """Switch to the copies of ``written_files`` in ``directory``. ``file`` is the opened ``.log`` file there."""
        old, self._file, self._synced_bytes = self._file, file, -1
        self.path = directory / self.path.name
        self._set_paths()
        self.aborted.lacks_crc = self.aborted.exists
        self._stored_arrival_ms = 0
        self.store_arrival()
        with suppress(OSError):
            old.close()

    def _set_paths(self) -> None:
        self.index.path = self.index.file.path = self._named(INDEX_SUFFIX)
        self.time_index.path = self.time_index.file.path = self._named(TIME_INDEX_SUFFIX)
        self.aborted.path = self._named(TXN_INDEX_SUFFIX)
        self.path = self._named(LOG_SUFFIX)

    def written_files(self) -> list[tuple[str, int]]:
        """Return the name and the number of written bytes of the log file and of each index. Raises CorruptLog."""
        sizes = [
            (LOG_SUFFIX, self.size_bytes),
            (INDEX_SUFFIX, self.index.file.written_bytes),
            (TIME_INDEX_SUFFIX, self.time_index.file.written_bytes),
            *([(TXN_INDEX_SUFFIX, self.aborted.written_bytes)] if self.aborted.exists else []),
        ]
        return [(segment_name(self.base_offset, suffix), size_bytes) for suffix, size_bytes in sizes]

    @property
    def paths(self) -> tuple[Path, ...]:
        """Current paths of the segment's files; the ``.log`` file is first."""
        return tuple(map(self._named, (LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX, TXN_CRC_SUFFIX)))

    def delete(self) -> None:
        """Close and delete the segment's files. Durable once the directory is synced."""
        self.close()
        for path in self.paths:
            self._storage.remove(path)
        if not self._state:
            self._storage.remove(self._named(SNAPSHOT_SUFFIX))

    def _cut_back(self, cause: OSError) -> None:
        try:
            if self._file.size() != self.size_bytes:
                self._file.truncate(self.size_bytes)
        except OSError as error:
            raise CorruptLog(
                f"{self.path}: a write failed ({cause}) and its remains cannot be cut off ({error}); restart the node"
            ) from error

    def _take_tail(self, position: int, cleaned_to: Offset) -> bool:
        unindexed, expected, latest, last = 0, self.base_offset, -1, None
        for start, last in self.scan(position):
            check_stored(last)
            if start and start == position:
                expected = max(expected, last.base_offset)  # the index confirms this offset
            if not follows(expected, last.base_offset, cleaned_to) or unindexed > self._index_interval_bytes:
                return False  # at a wrong offset, or without the index entry that it should have
            expected = last.next_offset
            unindexed += last.size_bytes
            latest = max(latest, last.max_timestamp)
        timed = self.time_index.last
        if latest > (-1 if timed is None else timed.timestamp_ms):
            return False  # a sealed segment's time index has its largest timestamp
        self.next_offset, self.last_batch, self._unindexed_bytes = expected, last, unindexed
        self._largest_ms, self._largest_is_known, self.is_sealed = -1, False, True
        return True

    def _largest_timestamp(self) -> TimedOffset | None:
        """Return the largest timestamp with its offset, or None if no batch has one. The first call searches for it.

        The time index on disk is written before the offset index, so only batches after the last entry of the offset
        index must be read.
        """
        if not self._largest_is_known:
            self._largest_is_known = True
            try:
                entry = self.time_index.last
                position = self._indexed_position(self.index.last)
                if position is None or (entry is not None and self._position_of_timed(entry) is None):
                    entry, position = None, 0
                self._largest_ms, self._largest_offset = entry or (-1, self.base_offset)
                for _, batch in self.scan(position):
                    if batch.max_timestamp > self._largest_ms:
                        self._largest_ms, self._largest_offset = batch.max_timestamp, batch.last_offset
            except ReadPending, OSError:
                self._largest_is_known = False
                raise
            except CorruptBatch as error:
                raise CorruptLog(str(error)) from error
        return None if self._largest_ms < 0 else new_tuple(TimedOffset, (self._largest_ms, self._largest_offset))

    def _position_of_timed(self, entry: TimedOffset) -> int | None:
        """Return the position of the batch that a time index entry refers to, or None if no batch matches it."""
        try:
            position = self._find(entry.offset) if entry.offset >= self.base_offset else None
        except CorruptLog:
            position = None
        if position is None:
            return None
        batch = self._header_at(position)
        if batch is None or batch.last_offset != entry.offset or batch.max_timestamp != entry.timestamp_ms:
            return None
        return position


# --- input of retention and compaction --------------------------------------------------------------------------------


class SegmentFacts(NamedTuple):
    """Offsets, size and age of a segment.

    ``age_timestamp_ms`` is the later of its largest timestamp and the arrival of its last batch. ``first_timestamp_ms``
    is the largest timestamp of the first batch. Both may be None.
    """

    base_offset: Offset
    next_offset: Offset
    size_bytes: int
    age_timestamp_ms: int | None
    first_timestamp_ms: int | None = None
