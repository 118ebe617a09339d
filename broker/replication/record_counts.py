"""Counts the offsets of a leader's log that are no records: transaction markers, and the records that were aborted.

The number of records in a range is the difference of its offsets, less these. A log knows that it has none from
``markers_end`` on. Below that, the batch headers are read once, and a bitmap remembers the result. The count is
unknown, so that the difference of offsets is an upper bound, in these cases:

- Compaction may have removed records of the range.
- More than OFFSETS_MAX offsets or BYTES_MAX would have to be read, or offsets that only the remote store has.
- A marker of the range is behind a transaction that is still open.
- The topic is a repartition topic of Streams, whose watermarks look like records.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from ottla.common.owners import STREAMS, has_role
from ottla.log.batch.records import whole_batches_in
from ottla.log.errors import LogError
from ottla.log.model import Offset
from ottla.log.partition.partition_log import PartitionLog
from ottla.raft.metadata.image import MetadataImage

from .replica import Replica

OFFSETS_MAX, BYTES_MAX = 1 << 18, 256 << 20
READ_BYTES = 64 << 10


@dataclass(slots=True)
class _Scanned:
    """The offsets from ``start`` to ``end``. Bit n of ``skipped`` is set if the offset ``start + n`` is no record."""

    cuts: int  # of the log, whose truncation makes this invalid
    start: int
    end: int
    skipped: int = 0


class RecordCounts:
    """What this node has read of its logs."""

    def __init__(self, image: Callable[[], MetadataImage]) -> None:
        self._image = image
        self._scanned: dict[Replica, _Scanned] = {}

    def forget(self, replica: Replica) -> None:
        self._scanned.pop(replica, None)

    def known(self, replica: Replica, start: Offset, end: Offset) -> int | None:
        """Return how many offsets from ``start`` to ``end`` are no records, or None unless that is known already."""
        if (doubtful := self._doubtful(replica, start, end)) is None:
            return None
        if not doubtful:
            return 0
        found = self._scanned.get(replica)
        if found is None or found.cuts != replica.log.cuts or start < found.start or found.end < doubtful.stop:
            return None
        return (found.skipped >> (start - found.start) & ((1 << len(doubtful)) - 1)).bit_count()

    def can_count(self, replica: Replica, start: Offset, end: Offset) -> bool:
        """Return whether reading the log would tell the count."""
        log, doubtful = replica.log, self._doubtful(replica, start, end)
        if doubtful is None or len(doubtful) > OFFSETS_MAX or start < log.local_start_offset:
            return False
        return log.size_bytes * len(doubtful) <= BYTES_MAX * (log.log_end_offset - log.local_start_offset)

    async def count(self, replica: Replica, start: Offset, end: Offset, until_s: float) -> int | None:
        """Return the same as ``known``, after reading the log until this time of the loop. The next call continues."""
        loop = asyncio.get_running_loop()
        with suppress(TimeoutError, LogError, OSError):
            while self.known(replica, start, end) is None and self.can_count(replica, start, end):
                if loop.time() >= until_s:
                    break
                async with asyncio.timeout_at(until_s):
                    if not await self._read_next(replica, start, end):
                        break
                await asyncio.sleep(0)
        return self.known(replica, start, end)

    def _doubtful(self, replica: Replica, start: Offset, end: Offset) -> range | None:
        """Return the offsets that have to be read, or None if reading them would not help."""
        log = replica.log
        if start >= end:
            return range(0)
        if start < log.empty_batches_end:
            return None
        if has_role(replica.name.topic, self._image().topics, STREAMS, "repartition"):
            return None
        return range(start, min(end, log.markers_end))

    async def _read_next(self, replica: Replica, start: Offset, end: Offset) -> bool:
        """Extend the bitmap by one read. Returns False if nothing can be read."""
        log, found = replica.log, self._scanned.get(replica)
        if found is None or found.cuts != log.cuts or not found.start <= start <= found.end:
            found = self._scanned[replica] = _Scanned(log.cuts, start, start)
        offset, stable = Offset(found.end), log.last_stable_offset(end)

        def read() -> tuple[bytes, set[Offset]]:
            data = log.read(offset, READ_BYTES, stable)
            return data, aborted_batches(log, data)

        data, aborted = await replica.loader.read(read)
        if found.end == offset:  # or another call has read the same meanwhile
            _add(found, data, aborted)
        return bool(data)


def _add(found: _Scanned, data: bytes, aborted: set[Offset]) -> None:
    first, bits = found.end, 0
    for batch in whole_batches_in(data):
        if batch.is_control or batch.base_offset in aborted:
            begin = max(first, batch.base_offset)
            bits |= ((1 << (batch.next_offset - begin)) - 1) << (begin - first)
        found.end = batch.next_offset
    found.skipped |= bits << (first - found.start)
    if (excess := found.end - found.start - 2 * OFFSETS_MAX) > 0:
        found.start, found.skipped = found.start + excess, found.skipped >> excess


def aborted_batches(log: PartitionLog, data: bytes) -> set[Offset]:
    """Return the base offsets of the batches in ``data`` whose transactions were aborted."""
    batches = [batch for batch in whole_batches_in(data) if batch.is_transactional and not batch.is_control]
    if not batches:
        return set()
    aborted = log.aborted_transactions(batches[0].base_offset, batches[-1].next_offset)
    return {
        batch.base_offset
        for batch in batches
        for each in aborted
        if each.producer_id == batch.producer_id and each.first_offset <= batch.base_offset <= each.last_offset
    }
