"""Bugs in the compaction of logs with transactions."""

from typing import Any

from ottla.broker.cleaning import log_cleaner
from ottla.log.batch.markers import read_marker
from ottla.log.cleaning import cleaner, compaction
from ottla.log.cleaning.compaction import CleanedTransactions
from ottla.log.partition.partition_log import PartitionLog

from ..base import Bug, put


def _keeps_no_abort(
    batch: Any, rules: Any, stats: Any, keep_empty: bool, *, cleaned: Any = compaction._cleaned_control
) -> Any:
    marker = read_marker(batch)
    if marker is None or marker.commits:
        return cleaned(batch, rules, stats, keep_empty)
    return compaction.rebuilt(batch, b"", (), None) if keep_empty else b""


def _counts_aborted_keys(batch: Any, keys: Any, transactions: Any, *, note: Any = cleaner.note_keys) -> bool:
    return note(batch, keys, CleanedTransactions())


def _cleans_open_ones(cleaner: Any, log: Any, *, plan: Any = log_cleaner.LogCleaner._plan) -> Any:
    with put(PartitionLog, "last_stable_offset", lambda view, high_watermark: high_watermark)():
        return plan(cleaner, log)


TXN_CLEANING: dict[str, Bug] = {
    "cleaner_drops_abort_marker": Bug(
        put(compaction, "_cleaned_control", _keeps_no_abort),
        "An abort marker stays until all followers have it",
        "Kafka LogCleaner",
    ),
    "aborted_keys_shadow": Bug(
        put(cleaner, "note_keys", _counts_aborted_keys),
        "An aborted record replaces no older record of its key",
        "Kafka LogCleaner",
    ),
    "cleans_open_transactions": Bug(
        put(log_cleaner.LogCleaner, "_plan", _cleans_open_ones),
        "A record of an open transaction replaces no older record of its key",
        "Kafka LogCleaner",
    ),
}
