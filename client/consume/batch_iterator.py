"""Iterates over the records of one fetched batch."""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import islice
from operator import length_hint
from typing import Any

from ottla.log.batch.record_decoder import DecodedColumns
from ottla.log.model import Offset

from ..records import ConsumerRecord
from .options import PartitionState


class BatchIterator:
    """A batch whose records are being returned to the user. ``rows`` creates the remaining records on demand.

    For speed, nothing is counted per record. The iterator over the offsets shows the progress, and truncating the list
    of offsets ends ``rows``.
    """

    __slots__ = ("_columns", "_left", "_next_offset", "_offsets", "_start", "partition", "rows")

    def __init__(self, partition: PartitionState, columns: DecodedColumns, next_offset: Offset) -> None:
        """Skip the records before the partition's position. This object determines the position from now on."""
        wanted = partition.position
        assert wanted is not None
        skipped = bisect_left(columns.offsets, wanted)
        self.partition = partition
        self._columns = columns.part(skipped) if skipped else columns
        self._offsets = self._columns.offsets
        self._start, self._next_offset = wanted, next_offset
        self._left = iter(self._offsets)
        self.rows: Iterator[ConsumerRecord[Any, Any]] = self._columns.rows(
            ConsumerRecord, partition.topic, partition.number, offsets=self._left
        )
        partition.handout = self

    @property
    def taken(self) -> int:
        """The number of records that were returned."""
        return len(self._offsets) - length_hint(self._left)

    @property
    def position(self) -> Offset:
        """The offset from which reading continues."""
        taken = self.taken
        if taken == len(self._offsets):
            return self._next_offset
        return Offset(self._offsets[taken - 1] + 1) if taken else self._start

    @property
    def contents(self) -> tuple[Sequence[bytes | None], Sequence[bytes | None]]:
        """The keys and values of the batch."""
        return self._columns.keys, self._columns.values

    def peek(self) -> ConsumerRecord[Any, Any] | None:
        """Return the next record without consuming it, or None at the end."""
        taken = self.taken
        if taken == len(self._offsets):
            return None
        return ConsumerRecord(self.partition.topic, self.partition.number, *self._columns.row(taken))

    def take(self, count: int) -> DecodedColumns:
        """Return the next ``count`` records as columns, or all that are left."""
        begin = self.taken
        end = min(begin + count, len(self._offsets))
        next(islice(self._left, end - begin, end - begin), None)  # advances it by so many
        self.rows = _rows_from(end, self.partition, self._columns, self._left)
        return self._columns.part(begin, end)

    def end_at(self, offset: Offset) -> bool:
        """Return no records from ``offset`` on. Returns whether that removed any."""
        keep = bisect_left(self._offsets, offset)
        if keep == len(self._offsets) or keep < self.taken:
            return False
        del self._offsets[keep:]
        self._next_offset = offset
        return True

    def stop(self) -> None:
        """Return no more records."""
        del self._offsets[self.taken :]


def _rows_from(
    start: int, partition: PartitionState, columns: DecodedColumns, left: Iterator[int]
) -> Iterator[ConsumerRecord[Any, Any]]:
    """Iterate over the records from index ``start`` on. The columns are copied only if somebody iterates."""
    yield from columns.part(start).rows(ConsumerRecord, partition.topic, partition.number, offsets=left)
