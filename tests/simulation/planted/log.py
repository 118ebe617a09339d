"""Bugs in the log on disk, and in its memory of producers."""

from typing import Any

from ottla.log.directory.manager import LogManager
from ottla.log.model import Offset
from ottla.log.partition import checkpoint, producer_state
from ottla.log.partition.journal import Journal
from ottla.log.partition.partition_log import PartitionLog
from ottla.log.partition.producer_state import ProducerStateManager
from ottla.log.partition.recovery import _Recovery
from ottla.log.segment.segments import SegmentList

from .base import Bug, put, put_at, together


def _forgets_producers(log: Any, *arguments: Any, init: Any = PartitionLog.__init__) -> None:
    init(log, *arguments)
    log._producers.clear()


def _follower_learns_nothing(
    log: Any, *arguments: Any, append: Any = PartitionLog.append_as_follower, **named: Any
) -> Any:
    producers, log._producers = log._producers, ProducerStateManager()
    try:
        return append(log, *arguments, **named)
    finally:
        log._producers = producers


def _newest_is_new(batch: Any, producer: Any, *, find: Any = producer_state._first_copy) -> Any:
    newest = producer.batches[-1]
    if (newest.base_sequence, newest.last_sequence) == (batch.base_sequence, batch.last_sequence):
        return None
    return find(batch, producer)


def _end_at_recovery_point(log: Any, *arguments: Any, init: Any = PartitionLog.__init__) -> None:
    init(log, *arguments)
    log.truncate_to(Offset(max(log.recovery_point, log.log_start_offset)))


def _torn_tail_stays(recovery: Any, number: int, position: int, error: Any) -> int:
    return 0


def _believe_any_directory(storage: Any, directory: Any, topic_id: Any) -> None:
    if storage.exists(directory):
        checkpoint.write_partition_metadata(storage, directory, topic_id)
    else:
        checkpoint.bind_to_topic(storage, directory, topic_id)


def _closed_and_left(manager: LogManager, topic_partition: Any, topic_id: Any, trashed: Any) -> Any:
    log = manager._logs.pop(topic_partition, None)
    if log is not None:
        log.close()
    return manager.path / str(topic_partition)


def _retire_at_once(journal: Journal, *, seal: Any = Journal.seal) -> None:
    seal(journal)
    journal.sealed_logs().clear()
    journal.retire()


LOG = {
    "no_idempotence": Bug(
        put(ProducerStateManager, "check", lambda *_: None), "A repeated batch is stored once", "KIP-98"
    ),
    "dedup_lost_at_restart": Bug(
        put(PartitionLog, "__init__", _forgets_producers),
        "A restart rebuilds the state of producers from the log",
        "KIP-98",
    ),
    "dedup_lost_at_failover": Bug(
        put(PartitionLog, "append_as_follower", _follower_learns_nothing),
        "Followers track producers as they append",
        "KIP-98",
    ),
    "dedup_survives_truncation": Bug(
        put(ProducerStateManager, "holds_from", lambda producers, offset: False),
        "A truncation also rolls back the state of producers",
        "KIP-98",
    ),
    "dedup_off_by_one": Bug(
        put_at("ottla.log.partition.producer_state._first_copy", _newest_is_new),
        "The newest batch is one of the five remembered ones",
        "KIP-98, Redpanda #3039",
    ),
    "log_ends_at_recovery_point": Bug(
        put(PartitionLog, "__init__", _end_at_recovery_point),
        "A log ends after its last whole batch, synced or not",
        "Kafka log recovery",
    ),
    "torn_tail_kept": Bug(put(_Recovery, "_judge", _torn_tail_stays), "A torn tail is cut off", "Kafka log recovery"),
    "recovery_point_unsynced": Bug(
        put(SegmentList, "sync_above", lambda segments, recovery_point: None),
        "The recovery point covers only synced records",
        "Kafka log recovery",
    ),
    "ack_before_journal_sync": Bug(
        put(Journal, "_sync", lambda journal, file: None),
        "A record is acknowledged after the sync of the journal, not after the write",
        "BookKeeper's journal",
    ),
    "journal_not_replayed": Bug(
        put_at("ottla.log.partition.journal.replay", lambda *_: (set(), True)),
        "A start writes the journal's entries into their segments",
        "BookKeeper's journal",
    ),
    "journal_retired_early": Bug(
        put(Journal, "seal", _retire_at_once),
        "The journal keeps an entry until its segment is synced",
        "BookKeeper's journal",
    ),
    "deleted_log_reused": Bug(
        together(
            put(LogManager, "_rename_to_stray", _closed_and_left),
            put_at("ottla.log.partition.partition_log.bind_to_topic", _believe_any_directory),
        ),
        "A recreated topic contains nothing of the deleted one",
        "KIP-516",
    ),
}
