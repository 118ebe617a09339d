"""Rewrites a source's batches for a mirrored log: it strips producer ids and transactions, and fills offset gaps."""

from collections.abc import Iterable, Iterator

from ottla.log.batch.batch_format import MAGIC
from ottla.log.batch.rebuilding import empty_batches, restored
from ottla.log.batch.records import RecordBatch, whole_batches_in
from ottla.log.errors import CorruptBatch
from ottla.log.model import Buffer

from .destination import REQUEST_BATCHES, REQUEST_BYTES

MAGIC_POSITION = 16


def mirrored(batch: RecordBatch, *, keeps_records: bool) -> Buffer:
    """Return a batch without its producer id, and emptied unless ``keeps_records``. Raises CorruptBatch."""
    if batch.producer_id is not None or not keeps_records:  # it gets a new CRC, which would hide damage
        batch.verify_crc()
    return restored(batch, is_committed=keeps_records)


def fetched_batches(data: Buffer, aborted: Iterable[tuple[int, int]]) -> Iterator[tuple[RecordBatch, bool]]:
    """Yield each batch of a fetch with a flag that is False for markers and aborted batches. Raises CorruptBatch.

    ``aborted`` has the first offset and the producer of each aborted transaction.
    """
    if len(data) > MAGIC_POSITION and data[MAGIC_POSITION] != MAGIC:
        raise CorruptBatch("its records have the format of Kafka 0.10 or older, which only kafka-source copies")
    later, aborting = sorted(aborted, reverse=True), set[int | None]()
    for batch in whole_batches_in(data):
        if batch.magic != MAGIC:
            return  # the next fetch begins with it
        while later and later[-1][0] <= batch.last_offset:
            aborting.add(later.pop()[1])
        if batch.is_control:
            aborting.discard(batch.producer_id)
        yield batch, not batch.is_control and not (batch.is_transactional and batch.producer_id in aborting)


class Chunks:
    """Collects the batches to append to a log, in ``lists`` that each fit into one append request."""

    def __init__(self, end: int) -> None:
        self.lists: list[list[Buffer]] = []
        self.end = end  # after the batches so far
        self._size = 0  # of the last list

    def add(self, data: Buffer, base_offset: int, next_offset: int) -> None:
        """Add a batch. A gap between the previous batch and ``base_offset`` is first filled with empty batches."""
        self.fill_to(base_offset)
        self._add(data)
        self.end = next_offset

    def fill_to(self, offset: int) -> None:
        if offset > self.end:
            for each in empty_batches(self.end, offset):
                self._add(each)
            self.end = offset

    def _add(self, data: Buffer) -> None:
        self._size += len(data)
        if not self.lists or self._size > REQUEST_BYTES or len(self.lists[-1]) == REQUEST_BATCHES:
            self.lists.append([])
            self._size = len(data)
        self.lists[-1].append(data)


class HoleFinder:
    """Finds the batches of transactions that are still open at the offset ``end``: the holes of a cut.

    ``note`` must get the batches in order, starting where no transaction is open. Repeated batches do no harm.
    """

    def __init__(self, end: int) -> None:
        self.end = end
        self.has_missed = False  # whether another process has appended batches that ``note`` did not get
        self.has_gap = False  # whether the source had compacted records below ``end`` before they were fetched
        self._batches: dict[int | None, set[int]] = {}  # base offsets by producer

    def note(self, batch: RecordBatch, *, has_records: bool) -> None:
        """Track a batch before ``end`` as part of its producer's open transaction. A marker ends that transaction."""
        if batch.base_offset >= self.end or not batch.is_transactional:
            return
        if batch.is_control:
            self._batches.pop(batch.producer_id, None)
        elif has_records:
            self._batches.setdefault(batch.producer_id, set()).add(batch.base_offset)

    @property
    def holes(self) -> tuple[int, ...]:
        """The base offsets of the batches whose transactions are still open at ``end``."""
        return tuple(sorted(offset for offsets in self._batches.values() for offset in offsets))
