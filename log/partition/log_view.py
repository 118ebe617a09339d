"""Read access to a partition's log. log_writer.py and partition_log.py add the methods that change it."""

from collections.abc import Callable
from contextlib import closing, suppress
from itertools import islice
from pathlib import Path

from ..environment.file_piece import Content, content_bytes
from ..environment.storage import Storage
from ..errors import CorruptBatch, CorruptLog, OffsetOutOfRange
from ..model import LeaderEpoch, Offset, OffsetAndEpoch, ProducerEpoch, ProducerId, TopicId, TopicPartition
from ..segment.producer_snapshot import SnapshotEntry
from ..segment.segment import Segment
from ..segment.segment_facts import SegmentFacts
from ..segment.segment_reader import PIECE_BYTES_MIN, offset_after, without_empty_batches
from ..segment.segments import SegmentList
from ..segment.txn_index import AbortedTransaction
from .leader_epochs import LeaderEpochCache
from .producer_state import OpenTransaction, ProducerStateManager
from .recovery import RecoveredLog
from .swap import is_compacted
from .sync_point import SyncPoint

EMPTY_BATCHES_MAX = 20_000
"""A read passes over at most so many batches without records, which takes about 30 ms."""


class LogView:
    """The state of a log, and reads from it.

    ``log_start_offset`` is the first offset still readable. Retention removes the segments below it later.
    ``log_end_offset`` is the next offset to be assigned. Only subclasses change them: they are no properties because
    each record needs them often.

    Invariants: log_start_offset and recovery_point <= log_end_offset. Each segment starts where the one before ends,
    the log starts in the first segment, and the last segment is the active one.
    """

    def __init__(
        self,
        storage: Storage,
        directory: Path,
        topic_partition: TopicPartition,
        topic_id: TopicId,
        recovered: RecoveredLog,
        segments: SegmentList,
        recovery_point: Offset,
    ) -> None:
        self.topic_partition = topic_partition
        self.topic_id = topic_id
        self.directory = directory
        self.cut_bytes = recovered.cut_bytes  # of a torn tail, when the log was opened
        self._storage = storage
        self._segments = segments
        self.log_start_offset = segments.start_offset
        self.log_end_offset = segments.active.next_offset
        self.empty_batches_end = Offset(0)  # all batches from this offset on have records
        self._epochs = recovered.epochs
        self._producers: ProducerStateManager = recovered.producers
        self.has_aborted = any(segment.aborted.may_have_entries for segment in recovered.segments)  # at any time
        unsynced = sum(s.size_bytes for s in recovered.segments if s.next_offset > recovery_point)
        self._sync_point = SyncPoint(max(recovery_point, self.log_start_offset), unsynced)

    @property
    def recovery_point(self) -> Offset:
        """Offset below which every record is durable."""
        return self._sync_point.recovery_point

    @property
    def unsynced_bytes(self) -> int:
        """Bytes appended but not yet known to be durable."""
        return self._sync_point.unsynced_bytes

    @property
    def size_bytes(self) -> int:
        """Size of all segments, without indexes."""
        return sum(segment.size_bytes for segment in self._segments)

    @property
    def segment_count(self) -> int:
        """Number of segments, at least one."""
        return len(self._segments)

    @property
    def segments(self) -> tuple[Segment, ...]:
        """All segments; the last one is the active one."""
        return tuple(self._segments)

    @property
    def has_gaps(self) -> bool:
        """Whether compaction may have left gaps between offsets. This looks into the directory."""
        return is_compacted(self._storage, self.directory)

    def facts(self) -> list[SegmentFacts]:
        """Return the facts of each segment that retention and cleaning need."""
        compacts = self._segments.config.compacts  # only compaction asks for the first timestamp
        return [
            SegmentFacts(
                segment.base_offset,
                segment.next_offset,
                segment.size_bytes,
                segment.age_timestamp_ms if segment.size_bytes else None,
                segment.first_timestamp_ms if compacts else None,
            )
            for segment in self._segments
        ]

    def read(self, offset: Offset, max_bytes: int, upper_bound: Offset) -> bytes:
        """Return whole batches as stored, from the one that contains ``offset``.

        They have at most ``max_bytes`` (a single larger batch is returned whole) and end below ``upper_bound``. Returns
        no bytes if there is no such batch. Raises OffsetOutOfRange.
        """
        if not self.log_start_offset <= offset <= self.log_end_offset:
            raise OffsetOutOfRange(offset, self.log_start_offset, self.log_end_offset)
        if offset >= upper_bound:
            return b""
        active = self._segments.active
        segment = active if offset >= active.base_offset else self._segments.containing(offset)
        return segment.read(offset, max_bytes, upper_bound)

    def pass_on(self, offset: Offset, max_bytes: int, upper_bound: Offset) -> Content:
        """Return the same as ``read``, for a caller that does not look at the batches."""
        if not self.log_start_offset <= offset < upper_bound <= self.log_end_offset:
            return self.read(offset, max_bytes, upper_bound)
        active = self._segments.active
        segment = active if offset >= active.base_offset else self._segments.containing(offset)
        return segment.pass_on(offset, max_bytes, upper_bound)

    def read_without_empty(self, offset: Offset, max_bytes: int, upper_bound: Offset) -> Content:
        """Return the same as ``pass_on``, but pass over batches without records, also into later segments.

        Compaction and restores leave such batches, and some clients cannot read them. If no record follows below
        ``upper_bound``, the last empty batch is returned, so that the reader's position advances.
        """
        if offset >= self.empty_batches_end:
            return self.pass_on(offset, max_bytes, upper_bound)
        data = self.read(offset, max_bytes, upper_bound)
        if (kept := without_empty_batches(data)) is data:  # a piece of the file needs no memory while it is sent
            return self.pass_on(offset, max_bytes, upper_bound) if len(data) >= PIECE_BYTES_MIN else data
        if kept:
            return kept
        offset = self._skip_empty(offset, upper_bound)
        data = self.read(offset, max_bytes, upper_bound)
        return without_empty_batches(data) or data

    def _skip_empty(self, offset: Offset, upper_bound: Offset) -> Offset:
        """Return an offset in the first batch with records from ``offset`` on, or else in the last empty one."""
        headers = (
            batch
            for segment in self._segments.from_offset(offset)
            for _, batch in segment.scan(segment.position_of(max(offset, segment.base_offset)))
        )
        found = offset
        try:
            for batch in islice(headers, EMPTY_BATCHES_MAX):
                if batch.last_offset >= upper_bound:
                    break
                found = batch.last_offset
                if batch.record_count:
                    break
        except CorruptBatch as error:
            raise CorruptLog(f"{error}; restart the node to check the log") from error
        return found

    def bytes_between(self, offset: Offset, upper_bound: Offset) -> int | None:
        """Return the size of the batches from the one with ``offset`` to below ``upper_bound``. Raises CorruptLog.

        Returns None if ``offset`` is in an older segment.
        """
        segment = self._segments.containing(upper_bound)
        return None if offset < segment.base_offset else segment.position_of(upper_bound) - segment.position_of(offset)

    def last_batch_from(self, offset: Offset) -> bytes | None:
        """Return everything from ``offset`` to the log's end if that is one small batch in memory. Otherwise None."""
        tail = self._segments.active.tail
        return tail[1] if tail is not None and tail[0] == offset and offset >= self.log_start_offset else None

    def loading(self, offset: Offset, max_bytes: int) -> Callable[[], None]:
        """Return a function that gets this part of the log from disk into memory, so that ``read`` is quick.

        Call it from an executor. Raises CorruptLog.
        """
        segment = self._segments.containing(offset)
        storage, path, position = self._storage, segment.path, segment.position_of(offset)

        def load() -> None:
            with suppress(FileNotFoundError), closing(storage.open(path)) as file:
                file.read(position, max_bytes)

        return load

    def last_stable_offset(self, high_watermark: Offset) -> Offset:
        """Return the offset below which every transaction has ended, durably, with this high watermark.

        Readers of committed records stop there.
        """
        unstable = self._producers.transactions.first_unstable(high_watermark)
        return high_watermark if unstable is None else min(high_watermark, max(unstable, self.log_start_offset))

    def aborted_transactions(self, start: Offset, end: Offset) -> list[AbortedTransaction]:
        """Return the aborted transactions with records in [start, end), sorted by first offset.

        Those that ended before ``start`` are left out: their producers' later records may be committed. Raises
        CorruptLog.
        """
        found: list[AbortedTransaction] = []
        if not self.has_aborted:
            return found
        for segment in self._segments.from_offset(start):
            for aborted in segment.aborted.ended_from(start):
                if aborted.first_offset < end:
                    found.append(aborted)
                if aborted.last_stable_offset >= end:  # all that began below ``end`` have ended here
                    return sorted(found, key=_first_offset)
        return sorted(found, key=_first_offset)

    def aborted_in(self, start: Offset, data: Content) -> list[AbortedTransaction]:
        """Return the aborted transactions that matter to a reader of ``data``, which was read from ``start`` on.

        Raises CorruptLog and OSError.
        """
        if not self.has_aborted or not data:
            return []
        return self.aborted_transactions(start, offset_after(content_bytes(data)))

    def first_batch_at_time(self, timestamp_ms: int) -> Offset | None:
        """Return the offset from which to read to find the first record of ``timestamp_ms`` or later; None if none.

        The record is in the batch at that offset or in a later one. Raises CorruptLog.
        """
        for segment in self._segments:
            found = segment.find_time(timestamp_ms) if segment.next_offset > self.log_start_offset else None
            if found is not None:
                return max(found.batch.base_offset, self.log_start_offset)
        return None

    @property
    def largest_timestamp_offset(self) -> Offset | None:
        """Last offset of the first batch with the largest timestamp of the log; None if no record has a timestamp."""
        newest = max(self._segments, key=lambda segment: segment.largest_timestamp_ms or -1)
        return newest.largest_timestamp_offset

    @property
    def latest_epoch(self) -> LeaderEpoch | None:
        """The highest leader epoch that has begun in this log, even without records."""
        return self._epochs.cache.latest

    @property
    def epochs(self) -> LeaderEpochCache:
        """A copy of all leader epochs."""
        return LeaderEpochCache(self._epochs.entries)

    def epoch_of(self, offset: Offset) -> LeaderEpoch | None:
        """Return the leader epoch in which ``offset`` was or will be written."""
        return self._epochs.cache.epoch_of(offset)

    def end_offset_for_epoch(self, epoch: LeaderEpoch) -> OffsetAndEpoch | None:
        """Return the largest epoch here that is not above ``epoch``, with its end offset (KIP-101, KIP-279).

        Returns None if ``epoch`` is above all epochs here. Epochs below all of them end where the first one begins.
        """
        return self._epochs.cache.end_offset_for(epoch, self.log_end_offset)

    def producers(self) -> list[SnapshotEntry]:
        """Return the remembered batches of every idempotent producer, each producer's oldest first."""
        return self._producers.capture()

    def epochs_of_markers(self) -> dict[ProducerId, ProducerEpoch]:
        """Return the epoch of each producer of which no batches are remembered, but a marker."""
        return self._producers.epochs_without_batches()

    def is_in_transaction(self, producer_id: ProducerId, epoch: ProducerEpoch) -> bool:
        """Return whether this session of a producer has an open transaction here."""
        return self._producers.is_in_transaction(producer_id, epoch)

    def open_transactions(self) -> list[OpenTransaction]:
        """Return the open transactions, oldest first."""
        return self._producers.open_transactions()

    def markers_of(self, producer_id: ProducerId) -> int:
        """Return a number that rises with every transaction of the producer that ends here."""
        return self._producers.markers_of(producer_id)

    def last_batches(self) -> dict[ProducerId, Offset]:
        """Return the last offset of each idempotent producer's last batch."""
        return self._producers.last_offsets()


def _first_offset(transaction: AbortedTransaction) -> Offset:
    return transaction.first_offset
