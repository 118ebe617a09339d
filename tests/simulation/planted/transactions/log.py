"""Bugs in the transactions of a partition's log, and in the part of it that readers get."""

from typing import Any

from ottla.log.model import Offset
from ottla.log.partition.partition_log import PartitionLog
from ottla.log.partition.producer_state import OpenTransactions, ProducerStateManager
from ottla.log.segment.txn_index import TxnIndex

from ..base import Bug, put


def _reads_one_more(
    view: PartitionLog, high_watermark: Offset, *, stable: Any = PartitionLog.last_stable_offset
) -> Offset:
    return min(high_watermark, Offset(stable(view, high_watermark) + 1))


def _only_open_ones(transactions: OpenTransactions, high_watermark: Offset) -> Offset | None:
    return next(iter(transactions.open.values()), None)


def _only_what_begins_here(
    view: PartitionLog, start: Offset, end: Offset, *, found: Any = PartitionLog.aborted_transactions
) -> Any:
    return [each for each in found(view, start, end) if each.first_offset >= start]


def _only_what_ends_in_the_segment(
    view: PartitionLog, start: Offset, end: Offset, *, found: Any = PartitionLog.aborted_transactions
) -> Any:
    segment = next(iter(view._segments.from_offset(start)))
    return [each for each in found(view, start, end) if each.last_offset < segment.next_offset]


def _all_that_ever_ended(index: TxnIndex, offset: Offset, *, ended: Any = TxnIndex.ended_from) -> Any:
    return ended(index, Offset(0))


def _overlooks_markers(
    producers: ProducerStateManager, batch: Any, now_ms: int, *, update: Any = ProducerStateManager.update
) -> Any:
    before = producers._end
    aborted = update(producers, batch, now_ms)
    if batch.is_control:
        producers._end = before
    return aborted


def _expires_open_ones_too(
    producers: ProducerStateManager, now_ms: int, *, expire: Any = ProducerStateManager.expire
) -> None:
    known, transactions = set(producers._producers), producers.transactions
    producers.transactions = OpenTransactions()
    try:
        expire(producers, now_ms)
    finally:
        producers.transactions = transactions
    for producer in known - producers._producers.keys():
        transactions.open.pop(producer, None)


def _without_open_ones(producers: ProducerStateManager, *, capture: Any = ProducerStateManager.capture_lazily) -> Any:
    return [entry._replace(current_txn_first_offset=-1) for entry in capture(producers)]


TXN_LOG: dict[str, Bug] = {
    "lso_off_by_one": Bug(
        put(PartitionLog, "last_stable_offset", _reads_one_more),
        "Readers stop before the first record of the oldest open transaction",
        "Redpanda issue 3036",
    ),
    "lso_ignores_high_watermark": Bug(
        put(OpenTransactions, "first_unstable", _only_open_ones),
        "A transaction is stable when its marker is committed",
        "KIP-98",
    ),
    "aborted_list_from_offset": Bug(
        put(PartitionLog, "aborted_transactions", _only_what_begins_here),
        "A fetch that starts within an aborted transaction names that transaction",
        "KIP-98",
    ),
    "aborted_list_one_segment": Bug(
        put(PartitionLog, "aborted_transactions", _only_what_ends_in_the_segment),
        "A fetch names the aborted transactions that end in later segments, too",
        "KIP-98",
    ),
    "aborted_list_too_long": Bug(
        put(TxnIndex, "ended_from", _all_that_ever_ended),
        "A fetch names no transaction that ended before it",
        "KIP-98",
    ),
    "truncation_forgets_markers": Bug(
        put(ProducerStateManager, "update", _overlooks_markers),
        "A transaction is open again when its marker is truncated",
        "KIP-98",
    ),
    "open_producer_expires": Bug(
        put(ProducerStateManager, "expire", _expires_open_ones_too),
        "A silent producer is remembered while its transaction is open",
        "KIP-98",
    ),
    "snapshot_without_open": Bug(
        put(ProducerStateManager, "capture_lazily", _without_open_ones),
        "A snapshot of the producers has their open transactions",
        "KIP-98",
    ),
}
