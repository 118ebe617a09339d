"""The idempotent and transactional producers of one partition (Kafka's ProducerStateManager; KIP-98, KIP-890).

This state lets the leader store a retried batch only once, fence old producer sessions, and compute the last stable
offset. Every replica derives it from its log with ``update``; only the leader calls ``check`` and ``check_marker``.
After a restart or a truncation it is rebuilt from a producer snapshot and the batches after it.

Each batch has a producer id, a producer epoch and a base sequence. Sequences continue from batch to batch within an
epoch, and wrap from 2^31-1 to 0. The last five batches are cached, because a producer may have as many in flight::

    unknown producer      the sequence must be 0 (unless ``allow_unknown_producer``), or else UnknownProducerId
    lower epoch           InvalidProducerEpoch
    higher epoch          the sequence must be 0, or else OutOfOrderSequence; likewise if no batch is cached
    same epoch, cached    a duplicate: the offsets of the first copy are returned
    same epoch, new       the sequence must be the next one, or else OutOfOrderSequence

A transaction is *open* from its first batch in this partition, *ended* by a commit or abort marker, and *stable* once
the marker is below the high watermark. Until then another leader may have a log without the marker. ``read_committed``
consumers stop at the last stable offset, which is the first offset of the oldest transaction that is not stable.

Invariants:

- A producer has at most one open transaction, and does not expire while it has one.
- A marker that raises the epoch drops the cached batches but keeps the epoch, so late batches are rejected.
"""

import struct
from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from ..batch.batch_format import CONTROL_BIT, SEQUENCE_COUNT, TRANSACTIONAL_BIT
from ..batch.markers import Marker, read_marker
from ..batch.records import RecordBatch
from ..errors import (
    CoordinatorFenced,
    InvalidProducerEpoch,
    InvalidTransactionState,
    OutOfOrderSequence,
    UnknownProducerId,
)
from ..model import Offset, ProducerEpoch, ProducerId
from ..segment.producer_snapshot import SnapshotEntry
from ..segment.txn_index import AbortedTransaction

# --- open transactions ------------------------------------------------------------------------------------------------


class _Ended(NamedTuple):
    first_offset: Offset
    marker_offset: Offset


class OpenTransactions:
    """First offsets of the open transactions by producer, oldest first.

    After a restart, ended transactions are not remembered. A leader that has just started may so show committed records
    whose marker its followers do not have yet; their coordinator has decided permanently.
    """

    __slots__ = ("_ended", "open")

    def __init__(self) -> None:
        self.open: dict[ProducerId, Offset] = {}  # the first offset of each open transaction, oldest first
        # Both offsets rise; see ``end``. None saves memory in the many partitions without transactions.
        self._ended: deque[_Ended] | None = None

    def __contains__(self, producer_id: ProducerId) -> bool:
        return producer_id in self.open

    def begin(self, producer_id: ProducerId, offset: Offset) -> None:
        """Note a producer's batch at ``offset``. Its first one opens the transaction."""
        self.open.setdefault(producer_id, offset)

    def end(self, producer_id: ProducerId, marker_offset: Offset) -> Offset | None:
        """End a producer's transaction by the marker at ``marker_offset``.

        Returns its first offset, or None if the partition has no records of it.
        """
        first = self.open.pop(producer_id, None)
        if first is not None:
            if self._ended is None:
                self._ended = deque()
            ended = self._ended
            while ended and ended[-1].first_offset >= first:
                ended.pop()  # the new one started before it and becomes stable after it, so it alone matters
            ended.append(_Ended(first, marker_offset))
        return first

    def first_unstable(self, high_watermark: Offset) -> Offset | None:
        """Return the first offset of all transactions that are not stable yet; None if there are none."""
        ended = self._ended
        if not ended and not self.open:
            return None
        while ended and ended[0].marker_offset < high_watermark:
            ended.popleft()
        oldest_open = next(iter(self.open.values()), None)
        if ended and (oldest_open is None or ended[0].first_offset < oldest_open):
            return ended[0].first_offset
        return oldest_open

    def restore(self, open_from: Iterable[tuple[ProducerId, Offset]]) -> None:
        """Replace the state by the open transactions of a snapshot."""
        self.open = dict(sorted(open_from, key=lambda entry: entry[1]))
        self._ended = None


# --- producer state ---------------------------------------------------------------------------------------------------

BATCHES_KEPT = 5
EXPIRATION_MS = 24 * 3600 * 1000
"""Default of producer.id.expiration.ms: a producer that sent nothing for a day is forgotten."""
PRODUCERS_MAX = 10_000
"""Limit per partition. Beyond it, the producer that has been silent longest is forgotten, whatever its age."""


class DuplicateBatch(NamedTuple):
    """The offsets at which a batch that was sent again is already stored."""

    base_offset: Offset
    last_offset: Offset
    timestamp: int


class OpenTransaction(NamedTuple):
    """A transaction that has records here, but no marker. ``next_offset`` follows its producer's last batch."""

    producer_id: ProducerId
    producer_epoch: ProducerEpoch
    coordinator_epoch: int  # of the producer's last marker; -1 if there was none
    first_offset: Offset
    next_offset: Offset


class _Stored(NamedTuple):
    base_sequence: int
    last_sequence: int
    base_offset: Offset
    last_offset: Offset
    timestamp: int


_STORED = struct.Struct(">iiqqq")
_KEPT_BYTES = BATCHES_KEPT * _STORED.size
_SEQUENCE_MAX = SEQUENCE_COUNT - 1
_LONG_AGO_MS = -(2**62)


class _Producer:
    """One session of a producer. Its cached batches are packed, since only a retry or a snapshot reads them."""

    __slots__ = ("_packed", "coordinator_epoch", "epoch", "markers", "next_offset", "next_sequence", "seen_ms")

    def __init__(self, epoch: ProducerEpoch, seen_ms: int, coordinator_epoch: int = -1, markers: int = 0) -> None:
        self.epoch = epoch
        self.seen_ms = seen_ms
        self.coordinator_epoch = coordinator_epoch  # of its last marker
        self.markers = markers  # since this process knows the producer
        self.next_offset = Offset(0)  # after its last batch or marker since then
        self.next_sequence = -1  # after its newest cached batch; -1 if none is cached
        self._packed = b""

    def cache(self, sequence: int, base_offset: int, last_offset: int, timestamp: int) -> None:
        """Cache a batch, and forget the oldest one if there are more than BATCHES_KEPT."""
        last_sequence = (sequence + (last_offset - base_offset)) & _SEQUENCE_MAX
        self.next_sequence = (last_sequence + 1) & _SEQUENCE_MAX
        older = self._packed
        packed = _STORED.pack(sequence, last_sequence, base_offset, last_offset, timestamp)
        self._packed = (older[_STORED.size : _KEPT_BYTES] if len(older) == _KEPT_BYTES else older) + packed

    @property
    def batches(self) -> list[_Stored]:
        """The cached batches, oldest first."""
        return list(map(_Stored._make, _STORED.iter_unpack(self._packed)))


class ProducerStateManager:
    """The idempotent and transactional producers of one partition.

    Call ``check`` or ``check_marker`` before the leader appends a batch, and ``update`` after any append.
    """

    def __init__(self, expiration_ms: int = EXPIRATION_MS, producers_max: int = PRODUCERS_MAX) -> None:
        self.expiration_ms = expiration_ms
        self._producers_max = producers_max
        self._producers: dict[ProducerId, _Producer] = {}  # ordered, longest silent first
        self.transactions = OpenTransactions()
        self._end = Offset(0)  # after the last batch or marker that is part of this state
        self._oldest_seen_ms = _LONG_AGO_MS  # no producer has been silent since an earlier time

    def __len__(self) -> int:
        return len(self._producers)

    def check(
        self, batch: RecordBatch, allow_unknown_producer: bool = False, in_transaction: bool = False
    ) -> DuplicateBatch | None:
        """Return where ``batch`` is already stored, or None if it may be appended.

        Raises InvalidProducerEpoch, OutOfOrderSequence, UnknownProducerId or InvalidTransactionState if it may not.
        ``allow_unknown_producer`` lets an unknown producer continue at any sequence, because such a client does not
        know how to start again (decision 18). ``in_transaction`` means that the coordinator has this partition in the
        producer's transaction.
        """
        if batch.producer_id is None:
            return None
        assert batch.producer_epoch is not None
        producer = self._producers.get(batch.producer_id)
        if producer is None:
            if not allow_unknown_producer and batch.base_sequence is not None:
                _check_first(batch)
        elif batch.producer_epoch != producer.epoch or producer.next_sequence < 0:
            _check_epoch(batch.producer_id, batch.producer_epoch, producer)
            if batch.base_sequence is not None:  # offsets that are committed in a transaction have none
                _check_new_epoch(batch)
        elif batch.base_sequence != producer.next_sequence and batch.base_sequence is not None:
            return _first_copy(batch, producer)
        if batch.attributes & TRANSACTIONAL_BIT or batch.producer_id in self.transactions.open:
            self._check_transaction(batch, in_transaction)
        return None

    def _check_transaction(self, batch: RecordBatch, in_transaction: bool) -> None:
        assert batch.producer_id is not None
        is_open = batch.producer_id in self.transactions
        if is_open and not batch.is_transactional:
            raise InvalidTransactionState(
                f"producer {batch.producer_id} sent a batch without its transaction, which is still open here"
            )
        if batch.is_transactional and not is_open and not in_transaction:
            raise InvalidTransactionState(
                f"producer {batch.producer_id} has no open transaction with this partition; begin a new one"
            )

    def check_marker(self, marker: Marker, *, raises_epoch: bool) -> bool:
        """Return whether this log has ``marker`` already, so that it must not be written again.

        ``raises_epoch`` is true for a transaction of KIP-890, whose end raises the producer's epoch: its marker has the
        new epoch. So a late marker of an earlier transaction can be recognised. Raises CoordinatorFenced and
        InvalidProducerEpoch.
        """
        producer = self._producers.get(marker.producer_id)
        if producer is None:
            return False
        if marker.coordinator_epoch < producer.coordinator_epoch:
            raise CoordinatorFenced(
                f"a marker of coordinator epoch {marker.coordinator_epoch} came after one of epoch "
                f"{producer.coordinator_epoch}"
            )
        _check_epoch(marker.producer_id, marker.producer_epoch, producer)
        if not raises_epoch or marker.producer_epoch > producer.epoch:
            return False
        if marker.producer_id in self.transactions:
            raise InvalidProducerEpoch(
                f"the marker of epoch {marker.producer_epoch} belongs to an earlier transaction of producer "
                f"{marker.producer_id}"
            )
        return True

    def update(self, batch: RecordBatch, now_ms: int) -> AbortedTransaction | None:
        """Remember ``batch``, which is in the log at its base offset. Followers never refuse what the leader stored.

        A control batch must have its content. If it aborts a transaction that has records here, this returns the entry
        for the segment's index. Raises CorruptBatch.
        """
        producer_id, epoch, producers = batch.producer_id, batch.producer_epoch, self._producers
        if producer_id is None or epoch is None:
            return None
        # Removing and inserting it keeps the dict ordered by activity, so ``expire`` needs to look only at its front.
        producer = producers.pop(producer_id, None)
        if producer is None:
            producer = _Producer(epoch, now_ms)
        elif producer.epoch != epoch:
            # Sequences begin again in a new epoch. The coordinator's epoch stays, to fence a deposed coordinator.
            producer = _Producer(epoch, now_ms, producer.coordinator_epoch, producer.markers)
        producer.seen_ms = now_ms
        producers[producer_id] = producer
        self._end = producer.next_offset = batch.next_offset
        aborted = None
        if batch.attributes & CONTROL_BIT:
            aborted = self._end_transaction(batch, producer)
        else:
            if (sequence := batch.base_sequence) is not None:
                producer.cache(sequence, batch.base_offset, batch.last_offset, batch.max_timestamp)
            if batch.attributes & TRANSACTIONAL_BIT and batch.record_count:  # compaction leaves empty batches
                self.transactions.begin(producer_id, batch.base_offset)
        # ``_oldest_seen_ms`` spares most appends this call. A negative age means that the clock was set back.
        if not 0 <= now_ms - self._oldest_seen_ms <= self.expiration_ms or len(producers) > self._producers_max:
            self.expire(now_ms)
        return aborted

    def _end_transaction(self, batch: RecordBatch, producer: _Producer) -> AbortedTransaction | None:
        marker = read_marker(batch)
        if marker is None:
            return None
        producer.coordinator_epoch = marker.coordinator_epoch
        producer.markers += 1
        first = self.transactions.end(marker.producer_id, batch.base_offset)
        if first is None or marker.commits:
            return None
        # All transactions that began below this offset have ended, so a search of the index for earlier records can
        # stop at this entry.
        stable = next(iter(self.transactions.open.values()), batch.next_offset)
        return AbortedTransaction(marker.producer_id, first, batch.base_offset, stable)

    def expire(self, now_ms: int) -> None:
        """Forget producers that have been silent for too long, or that exceed the limit.

        A producer with an open transaction stays.
        """
        self._oldest_seen_ms = _LONG_AGO_MS
        while self._producers:
            oldest = next(iter(self._producers))
            producer = self._producers[oldest]
            silent = now_ms - producer.seen_ms > self.expiration_ms
            if not silent and len(self._producers) <= self._producers_max:
                self._oldest_seen_ms = producer.seen_ms
                return
            del self._producers[oldest]
            if oldest in self.transactions:
                producer.seen_ms = now_ms
                self._producers[oldest] = producer
                return  # one at a time, because all producers may have open transactions

    def holds_from(self, offset: Offset) -> bool:
        """Return whether a producer's batch or marker reaches ``offset``, so that a truncation affects this state."""
        return self._end > offset

    def last_offsets(self) -> dict[ProducerId, Offset]:
        """Return the last offset of each producer's last batch."""
        return {
            number: producer.batches[-1].last_offset for number, producer in self._producers.items() if producer.batches
        }

    def is_in_transaction(self, producer_id: ProducerId, epoch: ProducerEpoch) -> bool:
        """Return whether this session of a producer has an open transaction here."""
        return producer_id in self.transactions and self._producers[producer_id].epoch == epoch

    def open_transactions(self) -> list[OpenTransaction]:
        """Return the open transactions, oldest first."""
        transactions = []
        for producer_id, first_offset in self.transactions.open.items():
            producer = self._producers[producer_id]
            transactions.append(
                OpenTransaction(
                    producer_id, producer.epoch, producer.coordinator_epoch, first_offset, producer.next_offset
                )
            )
        return transactions

    def markers_of(self, producer_id: ProducerId) -> int:
        """Return the number of transactions of a producer that ended here since the start. It never falls."""
        producer = self._producers.get(producer_id)
        return 0 if producer is None else producer.markers

    def epochs_without_batches(self) -> dict[ProducerId, ProducerEpoch]:
        """Return the epochs of the producers of which no batches are remembered."""
        return {number: producer.epoch for number, producer in self._producers.items() if not producer.batches}

    def clear(self) -> None:
        """Forget everything, before the state is rebuilt."""
        self._producers.clear()
        self._oldest_seen_ms = _LONG_AGO_MS
        self.transactions.restore(())
        self._end = Offset(0)

    def capture(self) -> list[SnapshotEntry]:
        """Return all remembered batches, longest silent producer first, each producer's oldest batch first.

        A producer without batches has one entry, whose sequence is absent.
        """
        return [
            SnapshotEntry(
                producer_id,
                producer.epoch,
                *_captured(batch, producer.seen_ms),
                producer.coordinator_epoch,
                self.transactions.open.get(producer_id, -1),
            )
            for producer_id, producer in self._producers.items()
            for batch in producer.batches or (None,)
        ]

    def restore(self, entries: Iterable[SnapshotEntry], now_ms: int, up_to: Offset = Offset(0)) -> None:  # noqa: B008
        """Replace the state by entries that were captured at the log end offset ``up_to``.

        Each producer counts as active now, as when its batches are read from the log.
        """
        self.clear()
        open_from: dict[ProducerId, Offset] = {}
        for entry in entries:
            if entry.producer_id < 0 or entry.producer_epoch < 0:
                continue
            self._restore(entry, now_ms)
            if entry.current_txn_first_offset >= 0:
                open_from[ProducerId(entry.producer_id)] = Offset(entry.current_txn_first_offset)
        self.transactions.restore(open_from.items())
        self._end = up_to if self._producers else Offset(0)
        self.expire(now_ms)

    def _restore(self, entry: SnapshotEntry, now_ms: int) -> None:
        producer_id, epoch = ProducerId(entry.producer_id), ProducerEpoch(entry.producer_epoch)
        producer = self._producers.get(producer_id)
        if producer is None or producer.epoch != epoch:
            producer = self._producers[producer_id] = _Producer(epoch, now_ms)
        producer.coordinator_epoch = entry.coordinator_epoch
        if entry.last_sequence < 0 or entry.offset_delta < 0 or entry.last_offset < entry.offset_delta:
            return  # a producer without batches
        base_sequence = (entry.last_sequence - entry.offset_delta) % SEQUENCE_COUNT
        producer.cache(base_sequence, entry.last_offset - entry.offset_delta, entry.last_offset, entry.timestamp)


def _captured(stored: _Stored | None, seen_ms: int) -> tuple[int, int, int, int]:
    """Return last sequence, last offset, offset delta and timestamp as in a snapshot."""
    if stored is None:
        return -1, -1, 0, seen_ms
    return stored.last_sequence, stored.last_offset, stored.last_offset - stored.base_offset, stored.timestamp


def _check_epoch(producer_id: ProducerId, epoch: ProducerEpoch, producer: _Producer) -> None:
    if epoch < producer.epoch:
        raise InvalidProducerEpoch(
            f"producer {producer_id} is at epoch {producer.epoch}; a batch of epoch {epoch} is from an earlier session"
        )


def _check_first(batch: RecordBatch) -> None:
    if batch.base_sequence != 0:
        raise UnknownProducerId(
            f"producer {batch.producer_id} is not known here, so its batch must start at sequence 0, not "
            f"{batch.base_sequence}; raise the producer's epoch and start again"
        )


def _check_new_epoch(batch: RecordBatch) -> None:
    if batch.base_sequence != 0:
        raise OutOfOrderSequence(
            f"producer {batch.producer_id} must start epoch {batch.producer_epoch} at sequence 0, not "
            f"{batch.base_sequence}"
        )


def _first_copy(batch: RecordBatch, producer: _Producer) -> DuplicateBatch:
    """Return where a batch that does not have the next sequence is stored already. Raises OutOfOrderSequence."""
    for stored in producer.batches:
        if stored.base_sequence == batch.base_sequence and stored.last_sequence == batch.last_sequence:
            return DuplicateBatch(stored.base_offset, stored.last_offset, stored.timestamp)
    raise OutOfOrderSequence(
        f"producer {batch.producer_id} sent sequence {batch.base_sequence} but {producer.next_sequence} was expected; "
        "retry the batches before it first"
    )
