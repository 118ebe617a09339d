"""Rebuilding the producers' state for a truncation: from the newest snapshot, and the batches after it.

A segment may have millions of batches. So unless the work is small, an executor does it before the log is truncated.
"""

from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import closing, suppress

from ..batch.records import RecordBatch
from ..environment.storage import Storage
from ..errors import CorruptBatch, CorruptLog
from ..model import Offset
from ..segment.producer_snapshot import ProducerSnapshots
from ..segment.segment import SCAN_BYTES, Segment
from .producer_state import ProducerStateManager

ON_LOOP_ITEMS_MAX = 5000
"""The most producers and batches that are replayed on the event loop. That takes about 20 ms."""


def replayed(
    snapshots: ProducerSnapshots, segments: Iterable[Segment], end: Offset, now_ms: int
) -> ProducerStateManager:
    """Rebuild the producer state at the batch boundary ``end``. Raises CorruptBatch and OSError."""
    start, entries = snapshots.newest(end) or (Offset(0), ())
    producers = ProducerStateManager()
    producers.restore(entries, now_ms, start)
    for batch in _batches(segments, start, end):
        producers.update(batch, now_ms)
    return producers


def _batches(segments: Iterable[Segment], start: Offset, end: Offset) -> Iterator[RecordBatch]:
    for segment in segments:
        if segment.next_offset > start:
            for _, batch in segment.scan(segment.position_of(max(start, segment.base_offset))):
                if batch.base_offset >= end:
                    return
                yield batch
                if batch.next_offset >= end:  # what follows may be half written
                    return


class PreparedReplay:
    """The producer state at ``end``, computed ahead of a truncation. It stays valid until the log is truncated.

    ``producers`` is None until ``run`` has succeeded. If it is still None, the truncation replays the log itself.
    """

    def __init__(
        self, storage: Storage, snapshots: ProducerSnapshots, segments: Sequence[Segment], end: Offset
    ) -> None:
        self.end = end
        self.producers: ProducerStateManager | None = None
        self._storage = storage
        self._snapshots = snapshots
        self._extents = [(each.path, each.base_offset, each.next_offset) for each in segments if each.base_offset < end]

    def run(self, now_ms: int) -> None:
        """Compute ``producers`` by replaying the log. Blocks; it opens the segments anew, so a thread can run it."""
        with (
            suppress(CorruptBatch, CorruptLog, OSError),
            closing(self._segments()) as segments,
        ):  # the files may be gone
            self.producers = replayed(self._snapshots, segments, self.end, now_ms)

    def _segments(self) -> Generator[Segment]:
        for path, base_offset, next_offset in self._extents:
            opened = Segment(self._storage, path.parent, base_offset, index_interval_bytes=SCAN_BYTES, create=False)
            with closing(opened):
                opened.next_offset = next_offset
                yield opened
