"""Compaction of a single batch: which records stay (the rules of Kafka's LogCleaner). Pure functions.

A record stays if it is the newest of its key, as far as the key map knows. Offsets never change: a batch keeps its base
and last offset, and its records keep their deltas, so that records are copied and not encoded again.

A tombstone stays until its batch's delete horizon has passed. The first cleaning that keeps a tombstone writes the
horizon into the batch: it sets bit 6 and stores the horizon as base_timestamp, which consumers of all versions can read
(KIP-534).

Records of aborted transactions are removed at once. A transaction's marker stays while any of its records stays, and
then until its own delete horizon has passed: a follower may have copied the records before they were removed.
No consumer needs a commit marker, so a state log keeps those only briefly (``commit_retention_ms``).

The caller may postpone the removal of tombstones and markers (``keeps_expired``), and that of the tombstones which a
group has not read (``read_below``). ``CleaningStats`` reports removals.
"""

from array import array
from bisect import bisect_right
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import compress

from ..batch.markers import read_marker
from ..batch.rebuilding import each_span, rebuilt, spans_of
from ..batch.records import RecordBatch
from ..environment.storage import Buffer
from ..model import NO_TOMBSTONES, Offset, ProducerEpoch, ProducerId, RemovedTombstones
from ..segment.txn_index import AbortedTransaction
from .key_map import KeyMap

MARKER_RETENTION_MS_MAX = 30 * 86_400_000
"""The longest time for which a transaction marker is kept after its records are gone.

Otherwise a topic that keeps tombstones for ever would grow with each transaction. A replica that has missed a removed
marker copies the partition again.
"""

# --- transactions -----------------------------------------------------------------------------------------------------
# The transactions in a log that is compacted: which batches were aborted, and which markers are still needed.


class CleanedTransactions:
    """Tracks the transactions during one pass of compaction, which reads a log from its first segment on.

    All these transactions have ended. ``aborted`` is in the order of the log. ``epochs`` has the epoch of each producer
    of which only markers are known. Such a producer's last marker stays, because it fences late batches.
    """

    def __init__(
        self, aborted: Iterable[AbortedTransaction] = (), epochs: Mapping[ProducerId, ProducerEpoch] | None = None
    ) -> None:
        # For each producer, the offsets at which its aborted transactions begin and those after their ends, in turns.
        self._aborted: dict[ProducerId, array[int]] = {}
        for each in aborted:
            self._aborted.setdefault(each.producer_id, array("q")).extend((each.first_offset, each.last_offset + 1))
        self._epochs = epochs or {}
        self._with_records: set[ProducerId] = set()  # producers whose current transaction has records that stay
        self._last_markers: dict[ProducerId, Offset] = {}  # of the producers in ``epochs``, as far as they were noted

    def note_marker(self, batch: RecordBatch) -> None:
        """Note a batch before the pass. Without KIP-890, all markers of a producer have the epoch of its last one."""
        producer_id = batch.producer_id
        if batch.is_control and batch.record_count and producer_id is not None and producer_id in self._epochs:
            self._last_markers[producer_id] = batch.base_offset

    def is_aborted(self, batch: RecordBatch) -> bool:
        if not batch.is_transactional or batch.producer_id not in self._aborted:
            return False
        return bisect_right(self._aborted[batch.producer_id], batch.base_offset) % 2 == 1

    def note_kept(self, batch: RecordBatch) -> None:
        if batch.is_transactional and batch.producer_id is not None:
            self._with_records.add(batch.producer_id)

    def end(self, marker: RecordBatch) -> bool:
        """Record that ``marker`` ends its producer's transaction. Returns whether compaction must keep it."""
        producer = marker.producer_id
        assert producer is not None
        if producer in self._with_records:
            self._with_records.remove(producer)
            return True
        is_last = marker.base_offset >= self._last_markers.get(producer, 0)
        return is_last and self._epochs.get(producer) == marker.producer_epoch


# --- compaction -------------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class CleaningStats:
    """Counters of one cleaning, for metrics and logs."""

    read_bytes: int = 0
    kept_bytes: int = 0
    written_bytes: int = 0  # to new segments
    read_records: int = 0
    kept_records: int = 0
    removed_below: Offset | None = None  # end of the last batch that has lost a tombstone or marker
    tombstones: RemovedTombstones = NO_TOMBSTONES  # those that the whole pass has removed
    postponed: int = 0  # batches that have kept one only because of ``keeps_expired``
    unread: int = 0  # batches that have kept tombstones only because of ``read_below``

    def forget_removals(self) -> None:
        """Reset ``removed_below`` before the next new segment, since it is reported for each segment."""
        self.removed_below = None


@dataclass(frozen=True, slots=True)
class CompactionRules:
    """Input of one cleaning pass.

    ``keys`` has the newest offset of each key between the first dirty offset and ``keys.end``. Later records are all
    kept. ``last_batches`` has the last offset of each idempotent producer's last batch. Such a batch stays even if it
    is empty, because otherwise the producer's next retry would be stored twice. ``now_ms`` and ``delete_retention_ms``
    decide when tombstones and transaction markers expire.
    """

    keys: KeyMap
    now_ms: int
    delete_retention_ms: int
    last_batches: Mapping[ProducerId, Offset] = field(default_factory=dict)
    transactions: CleanedTransactions = field(default_factory=CleanedTransactions)
    keeps_expired: bool = False
    expiry_ms: int | None = None  # replaces ``now_ms`` in comparisons with delete horizons
    commit_retention_ms: int | None = None  # a shorter time for commit markers; with 0, they get no delete horizon
    read_below: Offset | None = None  # a batch that ends after this offset keeps its tombstones
    # The pass has skipped earlier records, whose tombstones and markers must neither go nor begin to expire.
    is_partial: bool = False

    def removes_at_once(self, marker: RecordBatch) -> bool:
        """Return whether a marker is removed together with its last record."""
        return self.commit_retention_ms == 0 and _commits(marker)

    def retention_ms_of(self, marker: RecordBatch) -> int:
        """Return how long a marker stays after its last record."""
        if self.commit_retention_ms is not None and _commits(marker):
            return min(self.delete_retention_ms, self.commit_retention_ms)
        return min(self.delete_retention_ms, MARKER_RETENTION_MS_MAX)

    def is_read(self, batch: RecordBatch) -> bool:
        return self.read_below is None or batch.next_offset <= self.read_below

    def has_passed(self, horizon_ms: int) -> bool:
        return (self.now_ms if self.expiry_ms is None else self.expiry_ms) >= horizon_ms


def _commits(batch: RecordBatch) -> bool:
    marker = read_marker(batch)
    return marker is not None and marker.commits


def note_keys(batch: RecordBatch, keys: KeyMap, transactions: CleanedTransactions) -> bool:
    """Add a batch's keys from offset ``keys.end`` on to the map. Returns False if the map is full."""
    if batch.is_control:
        transactions.note_marker(batch)
    elif not transactions.is_aborted(batch):
        base, start, put = batch.base_offset, keys.end, keys.put
        for _, _, delta, _, key, _ in each_span(batch.decompressed(), 0, batch.record_count):
            if key is not None and (offset := base + delta) >= start and not put(key, offset):
                keys.end = Offset(offset)
                return False
    keys.end = batch.next_offset
    return True


def cleaned(batch: RecordBatch, rules: CompactionRules, stats: CleaningStats, *, keep_empty: bool = False) -> Buffer:
    """Return the compacted batch: ``batch.buffer`` itself if it is unchanged, or b"" if it is removed.

    ``keep_empty`` keeps the header of a batch without records. Raises CorruptBatch.
    """
    stats.read_bytes += batch.size_bytes
    stats.read_records += batch.record_count
    if batch.is_control:
        kept = _cleaned_control(batch, rules, stats, keep_empty)
        stats.kept_records += batch.record_count if kept else 0
    else:
        kept = _cleaned_data(batch, rules, stats, keep_empty)
    stats.kept_bytes += len(kept)
    return kept


def _is_removed(batch: RecordBatch, rules: CompactionRules, stats: CleaningStats) -> bool:
    """Return whether a batch's expired tombstones or marker may be removed now, and record that in ``stats``."""
    if not (batch.is_control or rules.is_read(batch)):
        stats.unread += 1
        return False
    if rules.keeps_expired:
        stats.postponed += 1
        return False
    stats.removed_below = batch.next_offset
    if not batch.is_control:
        compacted_ms = max(0, (batch.delete_horizon_ms or 0) - rules.delete_retention_ms)
        stats.tombstones = RemovedTombstones(batch.next_offset, compacted_ms, rules.now_ms)
    return True


def _cleaned_control(batch: RecordBatch, rules: CompactionRules, stats: CleaningStats, keep_empty: bool) -> Buffer:
    if batch.producer_id is None or rules.transactions.end(batch) or rules.is_partial:
        return batch.buffer
    if not batch.record_count:
        return batch.buffer if keep_empty else b""
    if not rules.removes_at_once(batch):
        if (horizon_ms := batch.delete_horizon_ms) is None:
            data, spans = spans_of(batch)
            return rebuilt(batch, data, spans, rules.now_ms + rules.retention_ms_of(batch))
        if not rules.has_passed(horizon_ms):
            return batch.buffer
    if not _is_removed(batch, rules, stats):
        return batch.buffer
    return rebuilt(batch, b"", (), None) if keep_empty else b""


def _emptied(batch: RecordBatch, rules: CompactionRules, keep_empty: bool) -> Buffer:
    """Return what stays of a batch that loses all its records."""
    is_last = batch.producer_id is not None and rules.last_batches.get(batch.producer_id) == batch.last_offset
    if not (keep_empty or is_last):
        return b""
    return rebuilt(batch, b"", (), None) if batch.record_count else batch.buffer


def _cleaned_data(batch: RecordBatch, rules: CompactionRules, stats: CleaningStats, keep_empty: bool) -> Buffer:
    if rules.keys.are_replaced(batch.base_offset, batch.next_offset) or rules.transactions.is_aborted(batch):
        return _emptied(batch, rules, keep_empty)
    data, spans = spans_of(batch)
    horizon_ms = batch.delete_horizon_ms
    has_expired = horizon_ms is not None and rules.has_passed(horizon_ms) and any(span.is_tombstone for span in spans)
    tombstones_go = has_expired and not rules.is_partial and _is_removed(batch, rules, stats)
    base, keys = batch.base_offset, rules.keys
    end, is_newest = keys.end, keys.is_newest
    stays = bytes(
        (offset := base + delta) >= end
        or (key is not None and is_newest(key, offset) and not (tombstones_go and is_tombstone))
        for _, _, delta, _, key, is_tombstone in spans
    )
    count = stays.count(True)
    stats.kept_records += count
    if not count:
        return _emptied(batch, rules, keep_empty)
    rules.transactions.note_kept(batch)
    if horizon_ms is None and not rules.is_partial and any(span.is_tombstone for span in compress(spans, stays)):
        return rebuilt(batch, data, compress(spans, stays), rules.now_ms + rules.delete_retention_ms)
    return batch.buffer if count == len(spans) else rebuilt(batch, data, compress(spans, stays), None)
