"""A segment: batches in one ``.log`` file named by its base offset, with sparse indexes of offsets and times."""

from collections.abc import Sequence
from contextlib import closing, nullcontext, suppress
from pathlib import Path

from ..batch.records import RecordBatch
from ..batch.validation import check_stored
from ..environment.storage import Buffer, File, Storage
from ..errors import CorruptBatch, CorruptLog
from ..model import Offset, new_tuple
from .index import INT32_MAX
from .producer_snapshot import SNAPSHOT_SUFFIX
from .segment_names import DELETED, INDEX_SUFFIX, LOG_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX, segment_name
from .segment_reader import TAIL_BYTES_MAX, ScannedBatch, SegmentReader
from .time_index import TimedOffset, TimeIndex
from .txn_index import TxnIndex


def follows(expected: Offset, base_offset: Offset, cleaned_to: Offset) -> bool:
    """Return whether a batch or segment may start at ``base_offset`` if ``expected`` is the next offset.

    Below ``cleaned_to`` compaction may have left a gap.
    """
    return base_offset == expected or expected < base_offset <= cleaned_to


class Segment(SegmentReader):
    """A writable segment: append, truncate, sync, seal, rename and delete, and the timestamps of its records."""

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
        """Open or create the segment's files. See ``SegmentReader``.

        ``has_aborted`` says whether there is an index of aborted transactions.
        """
        super().__init__(
            storage, directory, base_offset, index_interval_bytes=index_interval_bytes, create=create, state=state
        )
        self.time_index = TimeIndex(storage, self._named(TIME_INDEX_SUFFIX), base_offset)
        self.aborted = TxnIndex(storage, self._named(TXN_INDEX_SUFFIX), base_offset, exists=has_aborted)
        self.first_append_ms: int | None = None  # when this process first appended
        self._first_timestamp: int | None = None  # of the first batch; -1: it has none; None: not read yet
        self.closed = False
        self.cuts = 0  # number of truncations; between two of them, the files only grow
        self._storage = storage
        self._unindexed_bytes = 0
        self._largest: TimedOffset | None = None
        self._largest_is_known = True
        # header of the last batch, set by ``ends_soundly``; None in an empty file
        self.last_batch: RecordBatch | None = None
        self.index_bytes = 0  # size that the larger index would have with one more entry
        self.indexes_unsynced = False  # the segment is sealed, but its index files may not be durable
        self.cut_unsynced = False  # bytes that were cut off may come back after a power failure
        self.is_sealed = False  # the index files are complete
        if create:
            self.reset_indexes()  # index files left by an earlier segment of this name are invalid
            storage.remove(self.aborted.path)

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
        """The time that counts for retention: the largest timestamp, or that of the last write if no record has one."""
        largest = self.largest_timestamp_ms
        return self._storage.modified_ms(self.path) if largest is None else largest

    def spans_ms(self, timestamp_ms: int, now_ms: int) -> int:
        """Return how much time the segment would span with a batch of ``timestamp_ms`` (Kafka's timeWaitedForRoll).

        Without timestamps, the time since this process first appended counts.
        """
        first = self.first_timestamp_ms
        if first is not None and timestamp_ms >= 0:
            return timestamp_ms - first
        return 0 if self.first_append_ms is None else now_ms - self.first_append_ms

    def has_room_for(self, size_bytes: int, last_offset: Offset, segment_bytes: int) -> bool:
        """Return whether batches of this size, up to ``last_offset``, fit into a segment of ``segment_bytes``."""
        size_bytes += self.size_bytes
        return size_bytes <= segment_bytes and size_bytes <= INT32_MAX and last_offset - self.base_offset <= INT32_MAX

    def append(self, parts: Sequence[Buffer], batches: Sequence[RecordBatch]) -> None:
        """Write whole batches, whose bytes are ``parts``, with one gathered write.

        After an OSError the file has been cut back and nothing has changed. CorruptLog means that it could not be cut
        back, and this segment must not be written again.
        """
        small = b"".join(parts) if len(batches) == 1 and batches[0].size_bytes <= TAIL_BYTES_MAX else None
        try:
            self._file.append_many(parts if small is None else (small,))
        except OSError as error:
            self._cut_back(error)
            raise
        offset, position = self.next_offset, self.size_bytes
        if not position:
            self._first_timestamp = batches[0].max_timestamp
        self._remember_start(offset, position)
        self.tail = None if small is None else (offset, small)
        self.is_sealed = False
        for batch in batches:
            self.note_batch(batch, position)
            self.size_bytes = position = position + batch.size_bytes
        self.next_offset = batch.next_offset
        if self.index.file.wants_flush:
            self.try_to_flush_indexes()

    def note_batch(self, batch: RecordBatch, position: int) -> None:
        """Index the batch at ``position`` if the last entry is far enough back (Kafka's LogSegment.append)."""
        if not self._largest_is_known:
            self._largest_timestamp()
        self._note_timestamp(batch)
        if self._unindexed_bytes > self._index_interval_bytes:
            self.index.append(batch.last_offset, position)
            if self._largest is not None:
                self.time_index.append_if_later(self._largest)
            self.index_bytes = max(self.index.bytes_if_grown(), self.time_index.bytes_if_grown())
            self._unindexed_bytes = 0
        self._unindexed_bytes += batch.size_bytes

    def reset_indexes(self) -> None:
        """Clear the indexes of offsets and times, before a scan that calls ``note_batch`` for every batch."""
        self.index.start_anew()
        self.time_index.start_anew()
        self._largest, self._largest_is_known = None, True
        self._unindexed_bytes = self.index_bytes = 0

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
        """Return whether the segment ends with a whole batch and its index files fit, by a look at its tail only.

        It reads from the last index entry on, and sets ``next_offset`` and ``last_batch``. ``cleaned_to`` is explained
        at ``follows``.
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
        """Remove all bytes from ``position`` on.

        ``next_offset`` is the offset of the batch there, or of the next one.
        """
        self.cuts += 1
        self._starts.clear()
        self.tail = None
        self._file.truncate(position)
        self.cut_unsynced = True
        self.index.truncate_to_position(position)
        self.time_index.truncate_to(next_offset)
        self.aborted.truncate_to(next_offset)
        self._largest, self._largest_is_known = None, False
        self.is_sealed = False
        self.size_bytes = position
        if not position:
            self._first_timestamp = self.first_append_ms = None
        last = self.index.last
        self._unindexed_bytes = position - (last.position if last is not None else 0)
        self.next_offset = next_offset

    def sync(self) -> None:
        """Sync the file. Call it from an executor; if the file is closed meanwhile, an error is ignored."""
        self.cut_unsynced = False  # set first, because the file may be cut during the sync
        try:
            self._file.sync()
        except OSError:
            if not self.closed:
                raise

    def seal(self) -> None:
        """Complete the indexes and write them, without a sync, when no more is appended.

        After an OSError they may be incomplete.
        """
        self.tail = None
        if (largest := self._largest_timestamp()) is not None:
            self.time_index.append_if_later(largest)
        self._flush_indexes()
        self.is_sealed = self.indexes_unsynced = True

    def sync_indexes(self) -> None:
        """Sync the index files of a sealed segment. Call it from an executor."""
        self.indexes_unsynced = False
        try:
            paths = (self.index.path, self.time_index.path, *([self.aborted.path] if self.aborted.exists else []))
            for path in paths:
                with closing(self._storage.open(path)) as file:
                    file.sync()
        except OSError:
            if not self.closed:
                raise

    def try_to_seal(self) -> None:
        """Seal the segment, but ignore errors: indexes can be rebuilt, so a full disk must not stop the log."""
        with suppress(OSError, CorruptLog):
            self.seal()

    def try_to_flush_indexes(self) -> None:
        """Write the indexes, but ignore errors: they can be rebuilt, so a full disk must not stop the log."""
        with suppress(OSError):
            self._flush_indexes()

    def _flush_indexes(self) -> None:
        # The offset index is last, so that on disk the others cover everything up to its last entry.
        self.aborted.flush()
        self.time_index.flush()
        self.index.flush()

    def close(self) -> None:
        """Close the file."""
        self.closed = True
        self._file.close()

    def rename(self, state: str) -> None:
        """Rename the files so that they end with ``state``; "" means part of the log.

        This is durable once the directory is synced. Indexes without their segment are ignored, but a missing index of
        aborted transactions is not noticed. So the ``.log`` file is the last to enter the log, and the first to leave.
        """
        before, self._state = self.paths, state
        self._set_paths()
        renames = tuple(zip(before, self.paths, strict=True))
        for old, new in renames if state == DELETED else reversed(renames):
            with suppress(FileNotFoundError) if old != before[0] else nullcontext():
                self._storage.replace(old, new)

    def continue_in(self, directory: Path, file: File) -> None:
        """Use the copies of the ``written_files`` in ``directory`` from now on. ``file`` is the open ``.log`` file."""
        old, self._file = self._file, file
        self.path = directory / self.path.name
        self._set_paths()
        with suppress(OSError):
            old.close()

    def _set_paths(self) -> None:
        self.index.path = self.index.file.path = self._named(INDEX_SUFFIX)
        self.time_index.path = self.time_index.file.path = self._named(TIME_INDEX_SUFFIX)
        self.aborted.path = self._named(TXN_INDEX_SUFFIX)
        self.path = self._named(LOG_SUFFIX)

    def written_files(self) -> list[tuple[str, int]]:
        """Return the name of each file, and how many of its bytes are valid. Raises CorruptLog."""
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
        return tuple(map(self._named, (LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX)))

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
                return False  # out of place, or without the index entry that it should have
            expected = last.next_offset
            unindexed += last.size_bytes
            latest = max(latest, last.max_timestamp)
        timed = self.time_index.last
        if latest > (-1 if timed is None else timed.timestamp_ms):
            return False  # a sealed segment's time index has its largest timestamp
        self.next_offset, self.last_batch, self._unindexed_bytes = expected, last, unindexed
        self._largest, self._largest_is_known, self.is_sealed = None, False, True
        return True

    def _note_timestamp(self, batch: RecordBatch) -> None:
        largest = self._largest
        if batch.max_timestamp > (-1 if largest is None else largest[0]):
            self._largest = new_tuple(TimedOffset, (batch.max_timestamp, batch.last_offset))

    def _largest_timestamp(self) -> TimedOffset | None:
        """Return the largest timestamp, which is searched at the first call.

        The time index on disk is written before the offset index, so only batches after the last entry of the offset
        index must be read.
        """
        if not self._largest_is_known:
            self._largest_is_known = True
            self._largest = entry = self.time_index.last
            position = self._indexed_position(self.index.last)
            if position is None or (entry is not None and self._position_of_timed(entry) is None):
                self._largest, position = None, 0
            try:
                for _, batch in self.scan(position):
                    self._note_timestamp(batch)
            except CorruptBatch as error:
                raise CorruptLog(str(error)) from error
        return self._largest

    def _position_of_timed(self, entry: TimedOffset) -> int | None:
        """Return the position of the batch that an entry of the time index means; None if there is no such batch."""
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
