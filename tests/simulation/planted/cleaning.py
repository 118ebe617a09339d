"""Bugs in the compaction and retention of logs, and in the treatment of damaged bytes."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from ottla.broker.cleaning import log_cleaner
from ottla.broker.cleaning.removed_replicas import RemovedReplicas
from ottla.broker.replication.absent_replicas import AbsentReplicas
from ottla.broker.scrub.scrub_steps import ScrubSteps
from ottla.broker.scrub.scrubber import Scrubber
from ottla.log.batch.records import RecordBatch
from ottla.log.cleaning.digests import KeyDigest
from ottla.log.cleaning.key_map import KeyMap
from ottla.log.model import Offset
from ottla.log.partition.partition_log import PartitionLog
from ottla.log.segment.segment import Segment
from ottla.log.segment.segment_names import SWAP

from .base import Bug, put, put_at, together

EVERYTHING = Offset(1 << 62)


def _newest_goes_too(keys: KeyMap, key: bytes, offset: int) -> bool:
    return not keys._offsets[keys._find(key)[0]]


def _clean_anything(*arguments: Any, plan: Any = log_cleaner.plan_cleaning, **named: Any) -> Any:
    return plan(*arguments, **{**named, "high_watermark": EVERYTHING})


def _expire_anything(*arguments: Any, count: Any = log_cleaner.expired_count, **named: Any) -> Any:
    return count(*arguments, **{**named, "high_watermark": EVERYTHING})


def _expire_one_more(segments: Any, *arguments: Any, count: Any = log_cleaner.expired_count, **named: Any) -> Any:
    found = count(segments, *arguments, **named)
    return min(found + 3, len(segments) - 1) if found else found


def _undo_swaps(storage: Any, directory: Any, *, index_interval_bytes: int) -> None:
    for name in storage.listdir(directory):
        if name.endswith((".cleaned", ".deleted", SWAP)):
            storage.remove(directory / name)


def _cut_and_swapped_all_the_same(log: PartitionLog) -> None:
    """Do not tell a running cleaning of the truncation."""
    log.recent.clear()


async def _never_due(scrubber: Scrubber) -> AsyncIterator[list[Any]]:
    while True:
        await asyncio.sleep(60)
        yield []


async def _leaves_files(removed: RemovedReplicas) -> None:
    return None


def _since_the_start(segment: Segment, timestamp_ms: int, now_ms: int) -> int:
    return 0 if segment.first_append_ms is None else now_ms - segment.first_append_ms


CLEANING = {
    "deletion_told_before_written": Bug(
        put(PartitionLog, "durable_log_start", lambda log: log.log_start_offset),
        "A follower reports deleted records once their deletion is on disk",
        "Kafka DeleteRecords",
    ),
    "segment_young_after_restart": Bug(
        put(Segment, "spans_ms", _since_the_start), "A restart does not make records younger", "Kafka LogSegment"
    ),
    "deleted_topic_stays_on_disk": Bug(
        put(RemovedReplicas, "delete", _leaves_files), "Files of deleted topics leave every disk", "redpanda#2421"
    ),
    "cleaner_drops_newest": Bug(
        put(KeyMap, "is_newest", _newest_goes_too), "The newest record of each key stays", "Kafka LogCleaner"
    ),
    "cleans_above_high_watermark": Bug(
        put_at("ottla.broker.cleaning.log_cleaner.plan_cleaning", _clean_anything),
        "An uncommitted or unsynced record replaces no older record of its key",
        "Kafka LogCleaner",
    ),
    "tombstone_goes_at_once": Bug(
        put(RecordBatch, "delete_horizon_ms", property(lambda batch: 0)),
        "A tombstone stays for delete.retention.ms, so that slow readers see it",
        "KIP-534",
    ),
    "compaction_outruns_replica": Bug(
        put(AbsentReplicas, "notice_for", lambda *_: None),
        "A replica that may have missed a tombstone or a marker starts afresh",
        "docs/internals/durability.md",
    ),
    "tombstones_wait_for_nobody": Bug(
        put(AbsentReplicas, "awaited", lambda *_: []),
        "Tombstones and markers stay while a replica catches up",
        "docs/internals/durability.md",
    ),
    "copy_kept_under_any_leader": Bug(
        put_at(
            "ottla.broker.replication.replica_fetcher.may_keep", lambda replica, _: not replica.log.open_transactions()
        ),
        "A copy starts afresh if its new leader has removed tombstones of records that it may have",
        "docs/internals/durability.md",
    ),
    "compacted_log_truncated": Bug(
        put_at("ottla.broker.replication.replica_fetcher._cuts_into_compacted", lambda *_: False),
        "A compacted log that loses committed records in an unclean election starts afresh",
        "docs/internals/durability.md",
    ),
    "swap_undone_half": Bug(
        put_at("ottla.log.partition.partition_log.finish_swaps", _undo_swaps),
        "After a crash, a cleaned segment replaces old ones that may be gone",
        "Kafka LogCleaner",
    ),
    "cut_and_swapped_back": Bug(
        put(PartitionLog, "_begin_cut", _cut_and_swapped_all_the_same),
        "A segment being cleaned does not bring truncated records back",
        "Kafka LogCleanerManager",
    ),
    "retention_above_high_watermark": Bug(
        put_at("ottla.broker.cleaning.log_cleaner.expired_count", _expire_anything),
        "Retention deletes nothing at or above the high watermark",
        "Kafka UnifiedLog",
    ),
    "retention_takes_too_much": Bug(
        put_at("ottla.broker.cleaning.log_cleaner.expired_count", _expire_one_more),
        "Retention keeps retention.bytes",
        "Kafka UnifiedLog",
    ),
    "damage_not_looked_for": Bug(
        together(put(Scrubber, "suspect", lambda *_: None), put(Scrubber, "when_due", _never_due)),
        "Stored logs are read again, and damaged ones are given up",
        "Ceph, ZFS: scrubbing",
    ),
    "scrub_ignores_keys": Bug(
        put(KeyDigest, "add", lambda *_: None),
        "A scrub finds a replica that has kept a deleted key or an aborted record",
        "docs/internals/durability.md",
    ),
    "scrub_condemns_without_majority": Bug(
        put_at("ottla.broker.scrub.replica_comparison.majority_of", lambda views, _: [min(views)]),
        "Only a majority of all replicas condemns one",
        "docs/internals/durability.md",
    ),
    "compacted_while_compared": Bug(
        put(ScrubSteps, "holds", lambda *_: False),
        "A log is not compacted while it is compared",
        "docs/internals/durability.md",
    ),
    "damage_opens_again": Bug(
        put_at("ottla.log.partition.partition_log.mark_corrupt", lambda *_: None),
        "A damaged log does not open again",
        "docs/internals/durability.md",
    ),
    "crc_not_looked_at": Bug(
        put(RecordBatch, "verify_crc", lambda batch: None),
        "A batch with a wrong CRC is neither replicated nor served for long",
        "Kafka log recovery",
    ),
}
