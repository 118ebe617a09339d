"""The idempotent and transactional producers of one partition (Kafka's ProducerStateManager; KIP-98, KIP-890).

This state lets the leader store a retried batch only once, fence old producer sessions, and compute the last stable
offset. Every replica derives it from its log with ``update``; only the leader calls ``check`` and ``check_marker``.
After a restart or a truncation it is rebuilt from a producer snapshot and the batches after it.

Each batch has a producer id, a producer epoch and a base sequence. Sequences continue from batch to batch within an
epoch, and wrap from 2^31-1 to 0. The last five batches are cached, because a producer may have as many in flight::

    unknown producer      the sequence must be 0 (unless ``allow_unknown_producer``), or else UnknownProducerId, or in a
                          transaction OutOfOrderSequence; without space for the producer, TooManyProducers
    lower epoch           InvalidProducerEpoch
    higher epoch          the sequence must be 0, or else OutOfOrderSequence; likewise if no batch is cached
    same epoch, cached    a duplicate: the offsets of the first copy are returned
    same epoch, new       the sequence must be the next one, or else OutOfOrderSequence

A transaction is *open* from its first batch in this partition, *ended* by a commit or abort marker, and *stable* once
the marker is below the high watermark. Until then a new leader's log could lack the marker. ``read_committed``
consumers stop at the last stable offset, which is the first offset of the oldest transaction that is not stable.

A forgotten producer's retry would be stored again. So the leader refuses new producers rather than forget one that has
written within ``expiration_min_ms`` (decision 18). Other replicas need no clock for this: they keep the PRODUCERS_MAX
producers that wrote last, which include all that the leader has kept.

Invariants:

- A producer has at most one open transaction, and does not expire while it has one.
- A marker that raises the epoch drops the cached batches but keeps the epoch, so late batches are rejected.
"""

import struct
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import NamedTuple

from ..batch.batch_format import CONTROL_BIT, SEQUENCE_COUNT, TRANSACTIONAL_BIT, allow_thread_switch
from ..batch.markers import Marker, read_marker
from ..batch.records import RecordBatch
from ..errors import (
    CoordinatorFenced,
    InvalidProducerEpoch,
    InvalidTransactionState,
    OutOfOrderSequence,
    TooManyProducers,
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

    After a restart, ended transactions are not remembered. So a leader that has just started may show committed records
    whose marker its followers do not have yet. That is safe, because the coordinator's decision is final.
    """

    __slots__ = ("_ended", "open")

    def __init__(self) -> None:
        self.open: dict[ProducerId, Offset] = {}  # the first offset of each open transaction, oldest first
        # Both offsets rise; see ``end``. None saves memory in the many partitions without transactions.
        self._ended: deque[_Ended] | None = None

    def __contains__(self, producer_id: ProducerId) -> bool:
        return producer_id in self.open

    def begin(self, producer_id: ProducerId, offset: Offset) -> None:
        self.open.setdefault(producer_id, offset)

    def end(self, producer_id: ProducerId, marker_offset: Offset) -> Offset | None:
        """End a producer's open transaction, and return its first offset, or None if it has no records here."""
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
        """Return the first offset of the oldest transaction without a marker below ``high_watermark``, or None."""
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
EXPIRATION_MIN_MS = 600_000
"""Default of producer.id.expiration.min.ms: twice the longest default delivery timeout, which is librdkafka's."""
IDLE_PRODUCERS_MAX = 10_000
"""A partition with more producers than this forgets idle ones after producer.id.expiration.min.ms."""
PRODUCERS_MAX = 120_000
"""The most producers that a partition remembers. They take about 45 MB."""
STEP_PRODUCERS = 1000
"""The most producers that one append expires or examines, and the most refused producers that are remembered."""


class DuplicateBatch(NamedTuple):
    """The offsets and timestamp of the stored batch that a producer's retry duplicates."""

    base_offset: Offset
    last_offset: Offset
    timestamp: int


class OpenTransaction(NamedTuple):
    """A transaction with records in this partition and no marker yet. ``next_offset`` is the end of its last batch."""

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
        last_sequence = (sequence + (last_offset - base_offset)) & _SEQUENCE_MAX
        self.next_sequence = (last_sequence + 1) & _SEQUENCE_MAX
        older = self._packed
        packed = _STORED.pack(sequence, last_sequence, base_offset, last_offset, timestamp)
        self._packed = (older[_STORED.size : _KEPT_BYTES] if len(older) == _KEPT_BYTES else older) + packed

    def last_offset(self) -> Offset:
        """Return the last offset of the newest cached batch. At least one batch must be cached."""
        return Offset(_STORED.unpack_from(self._packed, len(self._packed) - _STORED.size)[3])

    def forget_below(self, offset: Offset) -> bool:
        """Drop the cached batches below ``offset``. Returns whether that has removed the last one."""
        if not self._packed or _STORED.unpack_from(self._packed)[2] >= offset:
            return False
        self._packed = b"".join(_STORED.pack(*each) for each in self.batches if each.base_offset >= offset)
        if not self._packed:
            self.next_sequence = -1
        return not self._packed

    def row(self, number: int) -> tuple[int, int, int, int, bytes]:
        return number, self.epoch, self.coordinator_epoch, self.seen_ms, self._packed

    @property
    def batches(self) -> list[_Stored]:
        """The cached batches, oldest first."""
        return _unpacked(self._packed)


def _unpacked(packed: bytes) -> list[_Stored]:
    return list(map(_Stored._make, _STORED.iter_unpack(packed)))


class CapturedProducers:
    """A copy of the producer state. Iterating over it builds the snapshot entries, and is safe in another thread."""

    def __init__(self, rows: list[tuple[int, int, int, int, bytes]], open_from: dict[ProducerId, Offset]) -> None:
        self._rows = rows
        self._open_from = open_from

    def __iter__(self) -> Iterator[SnapshotEntry]:
        for number, epoch, coordinator_epoch, seen_ms, packed in self._rows:
            first_offset = self._open_from.get(ProducerId(number), -1)
            for batch in _unpacked(packed) or (None,):
                yield SnapshotEntry(number, epoch, *_captured(batch, seen_ms), coordinator_epoch, first_offset)


class ProducerStateManager:
    """The idempotent and transactional producers of one partition.

    Call ``check`` or ``check_marker`` before the leader appends a batch, and ``update`` after any append.
    """

    def __init__(self, expiration_ms: int = EXPIRATION_MS, producers_max: int = PRODUCERS_MAX) -> None:
        self.expiration_ms = expiration_ms
        self.expiration_min_ms = EXPIRATION_MIN_MS
        self.expiry_ms: Callable[[], int] | None = None  # see ClusterClock.expiry_ms
        self._producers_max = producers_max
        self._idle_max = min(IDLE_PRODUCERS_MAX, producers_max)
        # Longest silent first. A dict would search its first entry among all that were deleted before it.
        self._producers: OrderedDict[ProducerId, _Producer] = OrderedDict()
        # The lowest refused sequence of the unknown producers that were refused last, by id and epoch.
        self._refused: dict[tuple[ProducerId | None, ProducerEpoch | None], int] = {}
        self.transactions = OpenTransactions()
        self._end = Offset(0)  # after the last batch or marker that is part of this state
        self._oldest_seen_ms = _LONG_AGO_MS  # no producer has been silent since an earlier time

    def __len__(self) -> int:
        return len(self._producers)

    def check(
        self, batch: RecordBatch, allow_unknown_producer: bool = False, in_transaction: bool = False, now_ms: int = 0
    ) -> DuplicateBatch | None:
        """Return where ``batch`` is already stored, or None if it may be appended.

        Raises InvalidProducerEpoch, OutOfOrderSequence, UnknownProducerId, TooManyProducers or InvalidTransactionState
        if it may not. ``allow_unknown_producer`` lets an unknown producer continue at any sequence, because such a
        client does not know how to start again (decision 18). ``in_transaction`` means that the coordinator has this
        partition in the producer's transaction.
        """
        if batch.producer_id is None:
            return None
        assert batch.producer_epoch is not None
        producer = self._producers.get(batch.producer_id)
        if producer is None:
            self._check_unknown(batch, allow_unknown_producer, now_ms)
        elif batch.producer_epoch != producer.epoch or producer.next_sequence < 0:
            _check_epoch(batch.producer_id, batch.producer_epoch, producer)
            if batch.base_sequence is not None:  # offsets that are committed in a transaction have none
                _check_new_epoch(batch)
        elif batch.base_sequence != producer.next_sequence and batch.base_sequence is not None:
            return _first_copy(batch, producer)
        if batch.attributes & TRANSACTIONAL_BIT or batch.producer_id in self.transactions.open:
            self._check_transaction(batch, in_transaction)
        return None

    def _check_unknown(self, batch: RecordBatch, may_continue: bool, now_ms: int) -> None:
        sequence = batch.base_sequence or 0
        if sequence and not may_continue:
            _refuse_unknown(batch)
        self._check_space(now_ms, is_new=not sequence and batch.max_timestamp >= now_ms - self.expiration_min_ms)
        if self._refused and sequence > (
            first := self._refused.get((batch.producer_id, batch.producer_epoch), sequence)
        ):
            raise OutOfOrderSequence(
                f"producer {batch.producer_id} sent sequence {sequence}, but its batch with sequence {first} was "
                "refused; retry that first"
            )

    def note_refused(self, batch: RecordBatch) -> None:
        """Note that the leader has refused a batch with a retriable error, so that no later batch overtakes it.

        This matters only for an unknown producer, whose next sequence is not known (Kafka's VerificationStateEntry).
        """
        if batch.base_sequence is None or batch.producer_id in self._producers:
            return
        session = batch.producer_id, batch.producer_epoch
        self._refused[session] = min(batch.base_sequence, self._refused.pop(session, batch.base_sequence))
        if len(self._refused) > STEP_PRODUCERS:
            del self._refused[next(iter(self._refused))]

    def _check_space(self, now_ms: int, is_new: bool) -> None:
        """Raise TooManyProducers unless another producer fits, or may replace the one that has been silent longest.

        After a restart or a long catch-up, all producers count as active, however old their batches are. So a producer
        is also replaced if its timestamps are old, but only by a batch that ``is_new``: one that has a recent timestamp
        and begins a sequence. A retry of the replaced producer is not new, so it is refused, whatever the clocks say.
        """
        if len(self._producers) < self._producers_max:
            return
        for number, oldest in islice(self._producers.items(), STEP_PRODUCERS):
            if number not in self.transactions:
                since_ms = now_ms - min(self.expiration_min_ms, self.expiration_ms)
                largest_ms = max([each.timestamp for each in oldest.batches], default=-1)
                if oldest.seen_ms < since_ms or (is_new and largest_ms < now_ms - self.expiration_min_ms):
                    return
                break
        raise TooManyProducers(
            f"{self._producers_max} producers have written to this partition within producer.id.expiration.min.ms "
            f"({self.expiration_min_ms}), so it takes no new ones for now; reuse producers, or add partitions"
        )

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

    def check_marker(self, marker: Marker, *, raises_epoch: bool, now_ms: int = 0) -> bool:
        """Validate a transaction marker. Returns whether it is a duplicate, which must not be written again.

        ``raises_epoch`` is true for a transaction of KIP-890, whose marker has the producer's next epoch. Only then can
        duplicates and late markers of earlier transactions be recognised. Raises CoordinatorFenced,
        InvalidProducerEpoch and TooManyProducers.
        """
        producer = self._producers.get(marker.producer_id)
        if producer is None:
            self._check_space(now_ms, is_new=True)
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
        """Apply an appended batch to the state. Sequences are not checked: followers accept what the leader stored.

        A control batch must include its record, not only its header. If it aborts a transaction that has records here,
        this returns the entry for the segment's transaction index. Raises CorruptBatch.
        """
        producer_id, epoch, producers = batch.producer_id, batch.producer_epoch, self._producers
        if producer_id is None or epoch is None:
            return None
        producer = producers.get(producer_id)
        if producer is None:
            producer = producers[producer_id] = _Producer(epoch, now_ms)
            self._refused.pop((producer_id, epoch), None)
        elif producer.epoch != epoch:
            # Sequences begin again in a new epoch. The coordinator's epoch stays, to fence a deposed coordinator.
            producer = producers[producer_id] = _Producer(epoch, now_ms, producer.coordinator_epoch, producer.markers)
        producer.seen_ms = now_ms
        producers.move_to_end(producer_id)  # so ``expire`` needs to look only at the front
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
        if not 0 <= now_ms - self._oldest_seen_ms <= self.expiration_ms or len(producers) > self._idle_max:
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

    def forget_below(self, offset: Offset) -> None:
        """Forget the batches below ``offset``, and the producers that have neither others nor an open transaction."""
        for number, producer in list(self._producers.items()):
            if producer.forget_below(offset) and number not in self.transactions:
                del self._producers[number]

    def expire(self, now_ms: int) -> None:
        """Remove idle producers, and the oldest ones above the limit. Producers with an open transaction stay."""
        producers = self._producers
        self._oldest_seen_ms = _LONG_AGO_MS
        expiry_ms = now_ms if self.expiry_ms is None else min(now_ms, self.expiry_ms())
        for _ in range(min(len(producers), STEP_PRODUCERS)):  # the next append continues
            oldest, producer = next(iter(producers.items()))
            limit_ms = self.expiration_ms
            if len(producers) > self._idle_max:
                limit_ms = min(limit_ms, self.expiration_min_ms)
            if expiry_ms - producer.seen_ms <= limit_ms and len(producers) <= self._producers_max:
                self._oldest_seen_ms = producer.seen_ms
                return
            if oldest in self.transactions:
                producer.seen_ms = now_ms
                producers.move_to_end(oldest)
            else:
                del producers[oldest]

    def holds_from(self, offset: Offset) -> bool:
        """Return whether this state includes a batch or marker at or after ``offset``."""
        return self._end > offset

    def last_offsets(self) -> dict[ProducerId, Offset]:
        """Return the last offset of each producer's last batch."""
        return {number: each.last_offset() for number, each in self._producers.items() if each.next_sequence >= 0}

    def ids(self) -> frozenset[ProducerId]:
        return frozenset(self._producers)

    def is_in_transaction(self, producer_id: ProducerId, epoch: ProducerEpoch) -> bool:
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
        producer = self._producers.get(producer_id)
        return 0 if producer is None else producer.markers

    def epochs_without_batches(self) -> dict[ProducerId, ProducerEpoch]:
        """Return the epoch of each producer that has no cached batch, as after a marker that raised its epoch."""
        return {number: each.epoch for number, each in self._producers.items() if each.next_sequence < 0}

    def clear(self) -> None:
        self._producers.clear()
        self._oldest_seen_ms = _LONG_AGO_MS
        self.transactions.restore(())
        self._end = Offset(0)

    def capture(self) -> list[SnapshotEntry]:
        """Return a snapshot entry for each cached batch, the longest idle producer and its oldest batch first.

        A producer without batches has one entry, whose sequence is absent.
        """
        return list(self.capture_lazily())

    def capture_lazily(self) -> Iterable[SnapshotEntry]:
        """Copy the current state cheaply. Iterating over the result, in any thread, yields the snapshot entries."""
        rows = [producer.row(number) for number, producer in self._producers.items()]
        return CapturedProducers(rows, dict(self.transactions.open))

    def restore(self, entries: Iterable[SnapshotEntry], now_ms: int, up_to: Offset = Offset(0)) -> None:  # noqa: B008
        """Replace the state by entries that were captured at the log end offset ``up_to``.

        Each producer counts as active now, as when its batches are read from the log.
        """
        self.clear()
        open_from: dict[ProducerId, Offset] = {}
        for number, entry in enumerate(entries):
            if not number % STEP_PRODUCERS:
                allow_thread_switch()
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
    """Return the producer snapshot's fields for a batch: last sequence, last offset, offset delta and timestamp."""
    if stored is None:
        return -1, -1, 0, seen_ms
    return stored.last_sequence, stored.last_offset, stored.last_offset - stored.base_offset, stored.timestamp


def _check_epoch(producer_id: ProducerId, epoch: ProducerEpoch, producer: _Producer) -> None:
    if epoch < producer.epoch:
        raise InvalidProducerEpoch(
            f"producer {producer_id} is at epoch {producer.epoch}; a batch of epoch {epoch} is from an earlier session"
        )


def _refuse_unknown(batch: RecordBatch) -> None:
    """Refuse an unknown producer's batch whose sequence is not 0."""
    if batch.is_transactional:  # after UnknownProducerId, Kafka's clients would abort, or number their batches anew
        _check_new_epoch(batch)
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
    """Return where a retried batch is stored already. Raises OutOfOrderSequence if no cached batch matches it."""
    for stored in producer.batches:
        if stored.base_sequence == batch.base_sequence and stored.last_sequence == batch.last_sequence:
            return DuplicateBatch(stored.base_offset, stored.last_offset, stored.timestamp)
    raise OutOfOrderSequence(
        f"producer {batch.producer_id} sent sequence {batch.base_sequence} but {producer.next_sequence} was expected; "
        "retry the batches before it first"
    )
