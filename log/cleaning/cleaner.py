"""Compaction of one log while the log is in use: collect the newest offset of each key, then rewrite old segments.

This code runs in an executor, in pieces: ``note_dirty`` and ``SegmentRewriter.run`` are generators that yield about
every megabyte, so that they never block an executor thread or the interpreter for long. They open files of their own
and change nothing that the event loop owns. The event loop decides whether the new segment replaces the old ones.
"""

from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from math import inf
from pathlib import Path

from ..batch.records import RecordBatch, whole_batches_in
from ..environment.storage import Buffer, File, Storage
from ..errors import CorruptBatch, StorageFull
from ..model import Offset
from ..segment.segment import Segment
from ..segment.segment_names import CLEANED
from .compaction import CleanedTransactions, CleaningStats, CompactionRules, cleaned, note_keys
from .key_map import KeyMap

PIECE_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class CleanableSegment:
    """A segment to be cleaned, as it was when the cleaning was planned."""

    path: Path
    base_offset: Offset
    next_offset: Offset
    size_bytes: int
    arrived_ms: int = 0

    @classmethod
    def of(cls, segment: Segment) -> "CleanableSegment":
        return cls(segment.path, segment.base_offset, segment.next_offset, segment.size_bytes, segment.arrived_ms)


def note_dirty(
    storage: Storage, sources: Sequence[CleanableSegment], keys: KeyMap, transactions: CleanedTransactions
) -> Iterator[None]:
    """Add the keys of the uncompacted records from ``keys.end`` on to the map, and yield after each megabyte.

    It stops when ``sources`` end or the map is full. Aborted records do not count. Raises CorruptBatch.
    """
    first_dirty = keys.end
    for source in sources:
        with closing(storage.open(source.path)) as file:
            for batch in batches_of(file, source):
                if batch is None:
                    yield
                elif batch.next_offset > first_dirty and not note_keys(batch, keys, transactions):
                    return
        keys.end = max(keys.end, source.next_offset)


@dataclass(slots=True)
class SegmentRewriter:
    """Cleans neighbouring segments into one new segment. A single source is rewritten only if its content changes.

    ``segment`` is the new segment, synced, once ``run`` has ended. It is None if nothing was written.
    """

    storage: Storage
    sources: Sequence[CleanableSegment]
    rules: CompactionRules
    index_interval_bytes: int
    stats: CleaningStats = field(default_factory=CleaningStats)
    room_bytes: float = inf  # the most that it may write
    segment: Segment | None = None
    _target: Segment | None = None
    _unwritten: list[Buffer] = field(default_factory=list)

    def run(self) -> Iterator[None]:
        """Write the new segment, yielding after each megabyte. An error deletes its files.

        Raises CorruptBatch and OSError, and StorageFull if the segment would exceed ``room_bytes``.
        """
        try:
            if len(self.sources) > 1:
                self._target = self._make_target()
            for source in self.sources:
                with closing(self.storage.open(source.path)) as file:
                    yield from self._rewrite(file, source)
            if (target := self._target) is not None:
                # The segment must be durable before the swap, which deletes the old copy of its records.
                target.seal()
                target.arrived_ms = max(source.arrived_ms for source in self.sources)
                target.store_arrival()
                target.sync()
                target.sync_indexes()
                self.segment = target
        except Exception:
            if self._target is not None:
                self._target.delete()
            raise

    def _make_target(self) -> Segment:
        first = self.sources[0]
        return Segment(
            self.storage,
            first.path.parent,
            first.base_offset,
            index_interval_bytes=self.index_interval_bytes,
            create=True,
            state=CLEANED,
        )

    def _rewrite(self, file: File, source: CleanableSegment) -> Iterator[None]:
        is_last, unchanged_bytes = source is self.sources[-1], 0
        for batch in batches_of(file, source):
            if batch is None:
                self._write()
                yield
                continue
            # The last batch stays even if it is empty, because the next segment starts where this one ends.
            keep_empty = is_last and batch.next_offset == source.next_offset
            kept = cleaned(batch, self.rules, self.stats, keep_empty=keep_empty)
            if self._target is None:
                if kept is batch.buffer:
                    unchanged_bytes += batch.size_bytes
                    continue
                self._target = self._make_target()
                yield from self._copy(file, replace(source, size_bytes=unchanged_bytes))
            if kept:
                self._unwritten.append(kept)

    def _copy(self, file: File, source: CleanableSegment) -> Iterator[None]:
        for batch in batches_of(file, source):
            if batch is None:
                self._write()
                yield
            else:
                self._unwritten.append(batch.buffer)

    def _write(self) -> None:
        parts, self._unwritten = self._unwritten, []
        if parts:
            assert self._target is not None
            if self._target.size_bytes + (size := sum(map(len, parts))) > self.room_bytes:
                raise StorageFull(f"the records that stay in {self.sources[0].path} need more space than is free")
            self._target.append(parts, [RecordBatch.parse_header(part) for part in parts])
            self.stats.written_bytes += size


def batches_of(file: File, source: CleanableSegment) -> Iterator[RecordBatch | None]:
    """Yield a segment's batches with their CRCs checked, and None after about each megabyte. Raises CorruptBatch."""
    position = 0
    while position < source.size_bytes:
        window = file.read(position, min(PIECE_BYTES, source.size_bytes - position))
        size = RecordBatch.parse_header(window).size_bytes
        # A batch that is larger than a piece is read whole, or the loop could not advance.
        if size > len(window):
            window = file.read(position, size)
        start = 0
        for batch in whole_batches_in(window):
            # A rewritten batch gets a new CRC, which would hide earlier damage.
            batch.verify_crc()
            start += batch.size_bytes
            yield batch
        if not start:
            raise CorruptBatch(f"{source.path}: the batch at byte {position} is cut short")
        position += start
        yield None
