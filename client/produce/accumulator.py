"""The producer's buffer: the undelivered batches of each partition, in order, with their sequence numbers.

``Accumulator`` corresponds to Kafka's RecordAccumulator, with the sequence bookkeeping of its TransactionManager
(KIP-98). It does no I/O: the producer appends records, and the sender (sender.py) drains batches and reports their
outcomes. Callers pass the time, in seconds of a monotonic clock.

    append -> waiting -- drain --> sent, in flight -- succeeded --> resolved
                                     |         ^
                               retry v         | drain              give_up and expire resolve a batch in any state
                                   sent, awaiting a retry

``waiting`` batches have certainly not been stored and have no sequence yet. The first one is ready when it is full, has
lingered, is flushed, or half of the buffer is in use. If a caller waits for it, it lingers only while its connection is
busy. ``sent`` batches of an idempotent producer have a sequence, which their retries keep, and are in sequence order.
These rules preserve order and exactly-once delivery:

- Failed batches are retried only when nothing else of their partition is in flight: the oldest first, one at a time,
  and before any new batch.
- A broker remembers the last five batches of a producer. No new batch is sent that would displace the oldest unresolved
  one, since a former leader may respond to it late, while the new leader already accepts later batches.
- An abandoned batch leaves a gap in the sequence of its producer id. The partition then needs a new id before it sends
  new batches, and changes to it once all batches with the old id are resolved.
- A batch that is refused because of that gap returns to ``waiting``, for the new id, only if none of its attempts may
  have been stored.
- A batch that is refused for some of its records keeps its place, and is sent in parts (split_batches.py). The failed
  records leave a gap, unless no later batch has a sequence yet. The batches behind that gap cannot have been stored.
- If a topic was deleted and recreated, its batches move to the new topic, unless they may have been stored. Batches
  that were created for the new topic wait until the old ones have moved or are resolved.
- A transaction has one producer id. After a gap it cannot be committed, so its batches get no new id.
"""

import asyncio
import math
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import repeat
from typing import Any

from ottla.log.batch.batch_format import SEQUENCE_COUNT, Header
from ottla.log.batch.compression import Compression
from ottla.log.model import ProducerIdAndEpoch, TopicIdPartition
from ottla.protocol.message import PIECE

from ..errors import BufferFull, DeliveryTimeout, OttlaError
from .appender import (
    FRAMING_BYTES,
    RECORD_OVERHEAD_BYTES,
    SHORT_BYTES,
    SHORT_FRAMING_BYTES,
    SHORT_MS,
    BufferMemory,
    PendingBatch,
)
from .encoding import EncodedColumns
from .split_batches import BatchSplit
from .waiters import Waiter

# --- batches and partition queues -------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class BatchLimits:
    """The producer's limits for batches. ``linger_s`` is the longest time that a batch waits for more records.

    With ``grows``, the size limit of a batch doubles for each batch of its partition that is ahead of it.
    """

    batch_bytes: int
    buffer_bytes: int
    linger_s: float
    delivery_timeout_s: float
    in_flight_max: int
    idempotent: bool
    compression: Compression = Compression.NONE
    transactional: bool = False
    grows: bool = False


class PartitionQueue:
    """The undelivered batches of one partition, and the state of its sequence numbers."""

    def __init__(self, target: TopicIdPartition) -> None:
        self.target = target
        self.waiting: deque[PendingBatch] = deque()
        self.sent: list[PendingBatch] = []
        # The batches of ``sent`` that await a response. Invariant: in_flight <= len(sent); the rest await a retry.
        self.in_flight = 0
        # The producer id of this partition's sequence. It may be older than ``Accumulator.identity``, since a gap in
        # another partition does not affect it.
        self.identity: ProducerIdAndEpoch | None = None
        self.has_gap = False  # a batch was given up, so ``identity`` must not be used for new ones
        self.next_sequence = 0
        self.next_ordinal = 0
        self.behind_gap = range(0)  # the ordinals of batches that follow sequences which were certainly never stored
        self.muted_until_s = 0.0
        self.failures = 0  # in a row
        self.acknowledged_end = 0  # the offset after the last acknowledged batch
        self.replaces: list[PartitionQueue] = []  # of deleted topics with the same name

    @property
    def is_empty(self) -> bool:
        return not self.waiting and not self.sent

    @property
    def must_wait(self) -> bool:
        """Whether the topic was recreated, and batches for the deleted topic must first be moved or resolved."""
        if self.replaces:
            self.replaces = [queue for queue in self.replaces if not queue.is_empty]
        return bool(self.replaces)


def _add_columns(
    batch: PendingBatch, columns: EncodedColumns, ends: Sequence[int], start: int, waiter: object, limit: int
) -> int:
    """Add records from index ``start`` on while the batch stays within ``limit`` bytes, but at least one.

    ``ends`` contains the cumulative record sizes. Returns the index of the first record that was not added.
    """
    if not batch.waiters:
        batch.started_ms = columns.timestamps_ms[start]
    earliest_ms, latest_ms = columns.times
    short = (
        columns.largest < SHORT_BYTES
        and batch.started_ms - earliest_ms < SHORT_MS
        and latest_ms - batch.started_ms < SHORT_MS
    )
    framing = SHORT_FRAMING_BYTES if short else FRAMING_BYTES
    before = ends[start - 1] if start else 0
    free_bytes = limit - batch.size_bytes + before
    later = range(start + 1, len(ends))
    end = start + 1 + bisect_right(later, free_bytes, key=lambda index: ends[index] + framing * (index + 1 - start))
    part = slice(start, end)
    batch.builder.extend(
        None if columns.keys is None else columns.keys[part],
        columns.values[part],
        None if columns.headers is None else columns.headers[part],
        columns.timestamps_ms[part],
    )
    # The records of a batch share one outcome, so only the last one needs the waiter.
    batch.waiters += repeat(None, end - start - 1)
    batch.waiters.append(waiter)
    size = ends[end - 1] - before
    batch.size_bytes += size + framing * (end - start)
    cost = size + RECORD_OVERHEAD_BYTES * (end - start)
    batch.buffered_bytes += cost
    batch.memory.used_bytes += cost
    return end


# --- accumulator ------------------------------------------------------------------------------------------------------

REMEMBERED_BATCHES = 5
"""The number of batches per producer that a partition's leader remembers, to recognise retries (KIP-98)."""


GROWN_BYTES_MAX = 1 << 20
"""The size limit up to which batches grow (see BatchLimits). Larger batches save the brokers no more work."""


class Accumulator:
    """The undelivered batches of one producer, in a queue for each partition.

    Invariants: An unresolved batch is either in ``waiting`` or in ``sent`` of its partition. Only the last waiting
    batch may be open. Batch numbers rise along ``sent`` and then ``waiting``. ``buffered_bytes`` is the sum over all
    unresolved batches.
    """

    def __init__(self, limits: BatchLimits) -> None:
        self.limits = limits
        self.identity: ProducerIdAndEpoch | None = None
        self.memory = BufferMemory(limits.buffer_bytes)
        self.last_number = 0
        self.to_send = 0  # the unresolved batches that are not in flight
        self._flush_to = 0  # batches up to this number do not linger
        self._awaited_to = 0  # batches up to this number do not linger on an idle connection
        self._queues: dict[TopicIdPartition, PartitionQueue] = {}
        # The queues that are not empty. Those drained longest ago come first.
        self._unfinished: dict[TopicIdPartition, PartitionQueue] = {}
        # By batch number. Invariant: the keys are in rising order, so ``is_flushed`` only needs the first one.
        self._unresolved: dict[int, PendingBatch] = {}

    @property
    def buffered_bytes(self) -> int:
        return self.memory.used_bytes

    # --- adding records ----------------------------------------------------------------------------------------------

    def has_capacity(self, target: TopicIdPartition, size: int, batch_bytes_max: int) -> bool:
        return self.open_batch(target, size, batch_bytes_max) is not None

    def open_batch(self, target: TopicIdPartition, size: int, batch_bytes_max: int) -> PendingBatch | None:
        """Return the partition's open batch, or None if a record of ``size`` bytes needs a new one.

        A batch too full for the record is closed: it need not linger, even if the record joins another partition.
        """
        queue = self._queues.get(target)
        if queue is None or not queue.waiting:
            return None
        batch = queue.waiting[-1]
        if not batch.is_closed and not batch.fits(size, min(self._batch_bytes(queue), batch_bytes_max)):
            batch.is_closed = True
        return None if batch.is_closed else batch

    def _batch_bytes(self, queue: PartitionQueue) -> int:
        """Return the size at which the partition's open batch is full.

        With ``grows``, the size doubles for each batch in flight or queued, since the open one waits for those anyway.
        """
        size = self.limits.batch_bytes
        ahead = queue.in_flight + (len(queue.waiting) or 1) - 1
        return min(size << ahead, GROWN_BYTES_MAX) if self.limits.grows else size

    def batch_bytes(self, target: TopicIdPartition, batch_bytes_max: int) -> int:
        queue = self._queues.get(target)
        return min(self.limits.batch_bytes if queue is None else self._batch_bytes(queue), batch_bytes_max)

    def extend(
        self,
        target: TopicIdPartition,
        columns: EncodedColumns,
        ends: Sequence[int],
        start: int,
        waiter: object,
        *,
        now_s: float,
        batch_bytes_max: int,
    ) -> int:
        """Add as many records as fit into one batch, from index ``start`` on. The caller checks for buffer space.

        Returns the index of the next record. ``ends`` has the cumulative sizes of the records.
        """
        batch = self.open_batch(target, columns.sizes[start], batch_bytes_max)
        if batch is None:
            batch = self._new_batch(target, now_s)
            self._begin(batch)
        return _add_columns(batch, columns, ends, start, waiter, self.batch_bytes(target, batch_bytes_max))

    def append(
        self,
        target: TopicIdPartition,
        key: bytes | None,
        value: bytes | None,
        headers: Sequence[Header],
        timestamp_ms: int,
        waiter: object,
        size: int,
        now_s: float,
        batch_bytes_max: int,
    ) -> PendingBatch:
        """Add a record to its partition's open batch, or to a new one. ``size`` counts its key, value and headers.

        Returns that batch. If it is new, the sender must be woken. Raises BufferFull and then changes nothing.
        """
        batch = self.open_batch(target, size, batch_bytes_max)
        if batch is not None and batch.is_near(timestamp_ms):
            batch.add(key, value, headers, timestamp_ms, waiter, size)
            return batch
        # The batch is queued only after ``add``, so that BufferFull leaves no empty batch behind.
        begun = self._new_batch(target, now_s)
        begun.add(key, value, headers, timestamp_ms, waiter, size)
        self._begin(begun)
        return begun

    def _new_batch(self, target: TopicIdPartition, now_s: float) -> PendingBatch:
        limits = self.limits
        return PendingBatch(self.last_number + 1, target, now_s, self.memory, limits.compression, limits.transactional)

    def _begin(self, batch: PendingBatch) -> None:
        queue = self._queues.get(batch.target)
        if queue is None:
            queue = self._queues[batch.target] = PartitionQueue(batch.target)
        if queue.waiting:
            queue.waiting[-1].is_closed = True
        queue.waiting.append(batch)
        self._unfinished[batch.target] = queue
        self.last_number = batch.number
        self._unresolved[batch.number] = batch
        self.to_send += 1

    # --- sending batches ---------------------------------------------------------------------------------------------

    def flush(self) -> int:
        """Make all current batches ready to send, without lingering. Returns the number to pass to ``is_flushed``."""
        self._flush_to = self.last_number
        return self.last_number

    def note_awaited(self) -> bool:
        """Mark all current batches as awaited, so that they do not linger on an idle connection.

        Returns whether any batch is new since the last call.
        """
        before, self._awaited_to = self._awaited_to, self.last_number
        return before != self.last_number

    def is_flushed(self, number: int) -> bool:
        """Return whether every batch up to ``number`` is resolved."""
        oldest = next(iter(self._unresolved), None)
        return oldest is None or oldest > number

    @property
    def needs_identity(self) -> bool:
        """Whether some batches need a new producer id before they can be sent."""
        if not self.limits.idempotent or self.limits.transactional or self.identity is not None:
            return False
        return any(
            queue.waiting and (queue.identity is None or (queue.has_gap and not queue.sent))
            for queue in self._unfinished.values()
        )

    def ready(self, now_s: float) -> list[TopicIdPartition]:
        """Return the partitions with a batch to send, assuming idle connections. Least recently drained come first."""
        return [
            target for target, queue in self._unfinished.items() if self._next(queue, now_s, is_idle=True) is not None
        ]

    def next_event_s(self, now_s: float) -> float:
        """Return when the next batch becomes ready or expires. Without batches, that is infinity."""
        oldest = next(iter(self._unresolved.values()), None)
        if oldest is None:
            return math.inf
        at_s = oldest.begun_s + self.limits.delivery_timeout_s
        for queue in self._unfinished.values():
            if queue.muted_until_s > now_s:
                at_s = min(at_s, queue.muted_until_s)
            elif queue.waiting and not queue.waiting[0].is_closed:
                lingered_s = queue.waiting[0].begun_s + self.limits.linger_s
                if now_s < lingered_s < at_s:
                    at_s = lingered_s
        return at_s

    def drain(
        self, now_s: float, max_bytes: int, targets: Iterable[TopicIdPartition], is_idle: bool = False
    ) -> list[PendingBatch]:
        """Return the next ready batch of each of these partitions, up to ``max_bytes`` in total, or one larger batch.

        At most PIECE batches are returned, so that they fit into a request. With ``is_idle``, the connection has no
        request in flight, so batches that a caller awaits do not linger. The batches are in flight until ``succeeded``,
        ``retry``, ``refused_for_gap`` or ``give_up`` is called for them.
        """
        taken: list[PendingBatch] = []
        free_bytes = max_bytes
        for target in targets:
            queue = self._unfinished.get(target)
            batch = None if queue is None else self._next(queue, now_s, is_idle)
            if queue is None or batch is None:
                continue
            # The first batch is always taken, or one above ``max_bytes`` would never be sent.
            if taken and (batch.size_bytes > free_bytes or len(taken) == PIECE):
                break
            self._send(queue, batch)
            free_bytes -= batch.size_bytes
            taken.append(batch)
            self._unfinished[target] = self._unfinished.pop(target)  # moves it to the end, so that all get their turn
        return taken

    def _next(self, queue: PartitionQueue, now_s: float, is_idle: bool) -> PendingBatch | None:
        if queue.muted_until_s > now_s or (queue.replaces and queue.must_wait):
            return None
        in_flight = queue.in_flight
        if len(queue.sent) > in_flight or (queue.sent and queue.sent[0].attempts > 1):
            if in_flight:
                return None  # recovering: one at a time, the oldest first
            return queue.sent[0]
        if not queue.waiting or in_flight >= self.limits.in_flight_max:
            return None
        if queue.sent and queue.next_ordinal - queue.sent[0].ordinal >= REMEMBERED_BATCHES:
            return None
        if self.limits.idempotent and not self._identity_for(queue):
            return None
        batch = queue.waiting[0]
        return None if self._lingers(queue, batch, now_s, is_idle) else batch

    def _lingers(self, queue: PartitionQueue, batch: PendingBatch, now_s: float, is_idle: bool) -> bool:
        return (
            not batch.is_closed
            and not (is_idle and batch.number <= self._awaited_to)
            and batch.size_bytes < self._batch_bytes(queue)
            and now_s < batch.begun_s + self.limits.linger_s
            and batch.number > self._flush_to
            and self.memory.used_bytes * 2 < self.limits.buffer_bytes
        )

    def _identity_for(self, queue: PartitionQueue) -> ProducerIdAndEpoch | None:
        if queue.identity is not None and not queue.has_gap:
            return queue.identity
        return None if queue.sent else self.identity

    def _send(self, queue: PartitionQueue, batch: PendingBatch) -> None:
        if queue.waiting and queue.waiting[0] is batch:
            if self.limits.idempotent:
                self._number(queue, batch)
            batch.ordinal = queue.next_ordinal
            queue.next_ordinal += 1
            queue.waiting.popleft()
            queue.sent.append(batch)
            batch.is_closed = True
        assert not batch.in_flight
        batch.in_flight = True
        batch.attempts += 1
        queue.in_flight += 1
        self.to_send -= 1

    def _number(self, queue: PartitionQueue, batch: PendingBatch) -> None:
        identity = self._identity_for(queue)
        assert identity is not None
        if queue.identity is not identity and queue.identity != identity:
            queue.identity, queue.next_sequence, queue.has_gap = identity, 0, False
        batch.identity, batch.sequence = identity, queue.next_sequence
        queue.next_sequence = (queue.next_sequence + batch.record_count) % SEQUENCE_COUNT

    # --- outcomes ----------------------------------------------------------------------------------------------------

    def succeeded(self, batch: PendingBatch, base_offset: int | None = None) -> bool:
        """Remove an acknowledged batch from the buffer. Returns False if it had already been given up."""
        if batch.number not in self._unresolved:
            return False
        queue = self._end_flight(batch)
        if base_offset is not None:
            queue.acknowledged_end = base_offset + batch.record_count
        queue.failures = 0
        queue.muted_until_s = 0.0
        self._resolve(queue, batch)
        return True

    def retry(self, batch: PendingBatch, *, maybe_stored: bool, until_s: float) -> None:
        """Schedule a retry of the batch after a retriable error, not before ``until_s``."""
        if batch.number not in self._unresolved:
            return
        queue = self._end_flight(batch)
        batch.maybe_stored = batch.maybe_stored or maybe_stored
        if queue.sent[0] is batch:  # pipelined batches behind it fail with it: count one failure
            queue.failures += 1
        queue.muted_until_s = max(queue.muted_until_s, until_s)

    def refused_for_gap(self, batch: PendingBatch, *, until_s: float) -> bool:
        """Handle OUT_OF_ORDER_SEQUENCE_NUMBER or UNKNOWN_PRODUCER_ID. Returns whether the batch will be sent again.

        The batch is retried after the earlier unresolved batches, if there are any. Otherwise it gets a new producer
        id, unless it is transactional or an attempt may have been stored: then the caller must give it up.
        """
        if batch.number not in self._unresolved:
            return True
        queue = self._queues[batch.target]
        if queue.sent[0] is not batch:
            self._end_flight(batch)
            return True
        if (batch.maybe_stored and batch.ordinal not in queue.behind_gap) or self.limits.transactional:
            return False
        self._end_flight(batch)
        if batch.ordinal not in queue.behind_gap:
            queue.failures += 1
            queue.muted_until_s = max(queue.muted_until_s, until_s)
        self._leave_gap(queue)
        self._wait_again(queue, batch)
        return True

    def _wait_again(self, queue: PartitionQueue, batch: PendingBatch) -> None:
        queue.sent.remove(batch)
        batch.identity = batch.sequence = batch.data = None
        batch.attempts, batch.maybe_stored = 0, False
        behind = sum(1 for other in queue.waiting if other.number < batch.number)
        queue.waiting.insert(behind, batch)

    def is_unresolved(self, batch: PendingBatch) -> bool:
        return batch.number in self._unresolved

    def part_refused(self, batch: PendingBatch, errors: Mapping[int, OttlaError]) -> bool:
        """Handle a refusal of an unresolved batch's size or records, as ``BatchSplit.note_refused`` does.

        Returns False if the caller must give the batch up. Otherwise the batch is resolved if no record is left.
        """
        split = batch.split = batch.split or BatchSplit(batch.record_count)
        if not split.note_refused(errors, maybe_stored=batch.maybe_stored and self.limits.idempotent):
            return False
        self._after_part(self._end_flight(batch), batch)
        return True

    def part_stored(self, batch: PendingBatch, base_offset: int, log_append_time_ms: int | None) -> None:
        """Handle the acknowledgement of a part of an unresolved batch. The batch is resolved if no record is left."""
        assert batch.split is not None
        queue, count = self._end_flight(batch), batch.split.part_count
        queue.acknowledged_end, queue.failures, queue.muted_until_s = base_offset + count, 0, 0.0
        batch.split.note_stored(base_offset, log_append_time_ms)
        batch.maybe_stored = False
        if batch.sequence is not None:
            batch.sequence = (batch.sequence + count) % SEQUENCE_COUNT
        self._after_part(queue, batch)

    def _after_part(self, queue: PartitionQueue, batch: PendingBatch) -> None:
        batch.data = None
        if batch.record_count:
            return
        later = queue.sent[queue.sent.index(batch) + 1 :]
        if batch.sequence is None:
            pass
        elif queue.next_ordinal == batch.ordinal + 1:
            queue.next_sequence = batch.sequence  # a new producer id for each invalid record would fill the brokers
        elif not later or later[0].ordinal != batch.ordinal + 1:
            self._leave_gap(queue)
        elif later[0].sequence != batch.sequence:
            self._leave_gap(queue)
            queue.behind_gap = range(batch.ordinal + 1, queue.next_ordinal)
            for each in later:
                if not each.in_flight:
                    self._wait_again(queue, each)
        self._resolve(queue, batch)

    def give_up(self, batch: PendingBatch) -> bool:
        """Abandon the batch. Returns False if it was already resolved."""
        if batch.number not in self._unresolved:
            return False
        queue = self._queues[batch.target]
        if batch.in_flight:
            self._end_flight(batch)
        if batch in queue.sent:
            self._leave_gap(queue)
        self._resolve(queue, batch)
        return True

    def expire(self, now_s: float) -> list[PendingBatch]:
        """Give up all batches older than the delivery timeout, and return them."""
        expired: list[PendingBatch] = []
        for batch in self._unresolved.values():  # oldest first
            if now_s < batch.begun_s + self.limits.delivery_timeout_s:
                break
            expired.append(batch)
        for batch in expired:
            self.give_up(batch)
        return expired

    def unfinished(self) -> list[TopicIdPartition]:
        return list(self._unfinished)

    def has(self, target: TopicIdPartition) -> bool:
        """Return whether the partition has undelivered batches."""
        return target in self._unfinished

    def move(self, old: TopicIdPartition, new: TopicIdPartition) -> list[PendingBatch]:
        """Move the batches of a deleted partition to the one that replaces it, in order, unless some are in flight.

        Batches that the deleted partition may have stored are given up and returned, since readers may have seen them.
        """
        queue = self._queues[old]
        target = self._queues.setdefault(new, PartitionQueue(new))
        if not any(each is queue for each in target.replaces):
            target.replaces.append(queue)
        if queue.in_flight or queue.must_wait:
            return []
        seen = [batch for batch in queue.sent if batch.maybe_stored]
        for batch in seen:
            self.give_up(batch)
        moved = [*queue.sent, *queue.waiting]
        for batch in moved:
            batch.target, batch.is_closed = new, True
            batch.identity = batch.sequence = batch.data = None
            batch.attempts = 0
        target.waiting = deque(sorted([*moved, *target.waiting], key=lambda batch: batch.number))
        del self._queues[old]
        self._unfinished.pop(old, None)
        if moved:
            self._unfinished[new] = target
        queue.sent.clear()
        queue.waiting.clear()
        return seen

    def acknowledged_ends(self) -> dict[TopicIdPartition, int]:
        return {target: queue.acknowledged_end for target, queue in self._queues.items()}

    def unresolved(self) -> list[PendingBatch]:
        return list(self._unresolved.values())

    def maybe_stored(self) -> list[PendingBatch]:
        """Return the batches of which an attempt has an unknown outcome."""
        return [batch for batch in self._unresolved.values() if batch.maybe_stored]

    def restart(self, identity: ProducerIdAndEpoch | None) -> None:
        """Treat all batches as never sent, for a cluster that does not know the producer. None may be in flight."""
        self.identity = identity
        for queue in self._queues.values():
            assert not queue.in_flight
            for batch in queue.sent:
                batch.identity = batch.sequence = batch.data = None
                batch.attempts, batch.maybe_stored = 0, False
            queue.waiting = deque(sorted([*queue.sent, *queue.waiting], key=lambda batch: batch.number))
            queue.sent.clear()
            queue.identity, queue.has_gap, queue.muted_until_s = None, False, 0.0
            queue.failures = queue.acknowledged_end = 0

    def give_up_partition(self, target: TopicIdPartition) -> list[PendingBatch]:
        """Give up all batches of a deleted partition, and return them."""
        queue = self._queues.get(target)
        batches = [] if queue is None else [*queue.sent, *queue.waiting]
        for batch in batches:
            self.give_up(batch)
        self._queues.pop(target, None)
        return batches

    def forget_topics(self, topic_ids: set[str]) -> set[str]:
        """Drop the queues of deleted topics, except those with unresolved batches. Returns the ids of the dropped."""
        dropped = topic_ids - {target.topic_id for target in self._unfinished}
        for target in [each for each in self._queues if each.topic_id in dropped]:
            # A restore may bring the topic back with its id and its producers, whose sequences must not begin again.
            self._leave_gap(self._queues.pop(target))
        return dropped

    def give_up_all(self) -> list[PendingBatch]:
        batches = list(self._unresolved.values())
        for batch in batches:
            self.give_up(batch)
        return batches

    def failures(self, target: TopicIdPartition) -> int:
        queue = self._queues.get(target)
        return 0 if queue is None else queue.failures

    def _end_flight(self, batch: PendingBatch) -> PartitionQueue:
        queue = self._queues[batch.target]
        assert batch.in_flight
        batch.in_flight = False
        queue.in_flight -= 1
        self.to_send += 1
        return queue

    def _leave_gap(self, queue: PartitionQueue) -> None:
        if not self.limits.idempotent:
            return
        queue.has_gap = True
        if queue.identity == self.identity:
            self.identity = None  # other partitions keep using it, but this one needs a new one

    def _resolve(self, queue: PartitionQueue, batch: PendingBatch) -> None:
        batch.is_closed = True
        if batch in queue.sent:
            queue.sent.remove(batch)
        else:
            queue.waiting.remove(batch)
        if not queue.waiting and not queue.sent:
            del self._unfinished[queue.target]
        del self._unresolved[batch.number]
        self.to_send -= 1
        self.memory.used_bytes -= batch.buffered_bytes
        assert self.memory.used_bytes >= 0


# --- backpressure -----------------------------------------------------------------------------------------------------
# Waiting for acknowledgements, which free space in a producer's buffer.

TIMER_SLACK_S = 0.001
"""An event loop may run a timer slightly before its time."""


class DeliveryProgress:
    """Lets callers wait for batches to be delivered or to fail, and queues sends while the buffer is full.

    Free space is given to all queued sends that fit, in one step, so that their records form large batches.
    """

    def __init__(self) -> None:
        self._changed = asyncio.Event()
        self._is_awaited = False
        # The sends that wait for space, in the order of the calls: the arguments of ``hold``, and their deadline.
        self.held_back: deque[tuple[asyncio.Future[Any], Callable[..., object], tuple[Any, ...], float, float]]
        self.held_back = deque()
        self._next_admission: asyncio.Handle | None = None

    def note(self) -> None:
        if self._is_awaited:
            self._is_awaited = False
            self._changed.set()
        if self.held_back:
            self._admit_soon()

    async def wait(self) -> None:
        self._is_awaited = True
        self._changed.clear()
        await self._changed.wait()

    def hold(
        self, buffer: Callable[..., object], arguments: tuple[Any, ...], timeout_s: float
    ) -> "asyncio.Future[Any]":
        """Return a future, and call ``buffer(future, *arguments)`` in its turn, until that does not raise BufferFull.

        ``buffer`` has the future resolved. Its other errors go to the future, and so does DeliveryTimeout. Call
        ``note`` if the future is cancelled, since the next send may be smaller.
        """
        loop = asyncio.get_running_loop()
        future = loop.create_future()
        self.held_back.append((future, buffer, arguments, timeout_s, loop.time() + timeout_s))
        if len(self.held_back) == 1:
            self._admit()
        return future

    async def with_backpressure(self, send: Callable[[], object], timeout_s: float) -> None:
        """Call ``send``. While it raises BufferFull, wait for free space and retry. Raises DeliveryTimeout."""
        try:
            await self.hold(lambda future: future.set_result(send()), (), timeout_s)
        except asyncio.CancelledError:
            self.note()
            raise

    def _admit_soon(self) -> None:
        if self._next_admission is not None:
            self._next_admission.cancel()
        self._next_admission = self.held_back[0][0].get_loop().call_soon(self._admit)

    def _admit(self) -> None:
        if self._next_admission is not None:
            self._next_admission.cancel()
        while self.held_back:
            future, buffer, arguments, timeout_s, until_s = self.held_back[0]
            try:
                if not future.done():
                    buffer(future, *arguments)
            except BufferFull:
                if (loop := future.get_loop()).time() < until_s:
                    self._next_admission = loop.call_at(until_s + TIMER_SLACK_S, self._admit)
                    return
                message = f"the producer's buffer was full for {timeout_s:g} s; the record was never sent."
                future.set_exception(DeliveryTimeout(message))
            except Exception as error:
                future.set_exception(error)
            self.held_back.popleft()

    async def until_buffered(self) -> None:
        """Wait until the sends that are now waiting for buffer space have buffered their records, or have failed."""
        if self.held_back:
            await self.with_backpressure(lambda: None, 0)


class SharedResult:
    """One future for a set of records that may span several batches. It is added to each batch's waiters.

    ``future`` resolves once all these batches are stored, or fails with the first error.
    """

    __slots__ = ("_left", "future")

    def __init__(self, future: "asyncio.Future[None]") -> None:
        self.future = future
        self._left = 0

    def wait_for_another(self) -> "SharedResult":
        """Count one more batch that must be stored before the future resolves, and return this waiter."""
        self._left += 1
        return self

    def done(self) -> bool:
        return self.future.done()

    def set_result(self, _: object) -> None:
        self._left -= 1
        if not self._left:
            self.future.set_result(None)


SendWaiter = asyncio.Future[Any] | SharedResult | Waiter
"""The object to which a producer reports the outcome of a record."""
