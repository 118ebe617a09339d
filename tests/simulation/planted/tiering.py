"""Bugs in tiered storage. Most of them were found in Kafka or Redpanda."""

import dataclasses
from typing import Any
from unittest import mock

from msgspec.structs import replace

from ottla.broker.remote import deletions, leader_jobs, manager
from ottla.broker.remote.leader_jobs import LeaderJobs
from ottla.broker.remote.store_client import StoreClient
from ottla.log.batch.records import RecordBatch
from ottla.log.errors import OffsetOutOfRange, RemotePartLost
from ottla.log.partition.partition_log import PartitionLog
from ottla.log.remote.builder import build_part, next_source
from ottla.log.remote.lifecycle import Retention
from ottla.objects.store import StoreError
from ottla.raft.metadata import remote_decisions, state_machine

from .base import Bug, put, together

_UPDATED, _EXAMINE = remote_decisions._updated, LeaderJobs._examine
_READ, _SET_REMOTE, _CREATE = PartitionLog.read, PartitionLog.set_remote, StoreClient.create


def _without_suffix(storage: Any, source: Any, name: Any, previous: Any, **how: Any) -> Any:
    return build_part(storage, source, name._replace(suffix=0), previous, **how)


def _from_segment_start(log: Any, offset: int, stable: int, part_bytes: int, previous: Any) -> Any:
    """Let a new leader upload its whole segment, as Kafka does."""
    if previous is not None and previous.part.leader_epoch != log.latest_epoch:
        base = max((each.base_offset for each in log.segments if each.base_offset <= offset), default=offset)
        return next_source(log, base, stable, part_bytes, previous)
    return next_source(log, offset, stable, part_bytes, previous)


def _accepts_overlap(pointer: Any, update: Any) -> Any:
    if (new := update.appended) is not None and new.first.start_offset < pointer.end_offset:
        update = replace(update, appended=replace(new, first=replace(new.first, start_offset=pointer.end_offset)))
    return _UPDATED(pointer, update)


def _unfenced(context: Any, body: Any) -> Any:
    state = context.image.partition(body.updates[0].topic_id, body.updates[0].partition)
    if state is not None and state.leader is not None:
        context = dataclasses.replace(context, requester=replace(context.requester, broker_id=state.leader))
        body = replace(body, updates=tuple(replace(each, leader_epoch=state.leader_epoch) for each in body.updates))
    return remote_decisions.update_pointers(context, body)


def _failed_uploads_count() -> Any:
    failed = []

    async def create(store: StoreClient, name: str, parts: Any) -> None:
        try:
            await _CREATE(store, name, parts)
        except StoreError:
            failed.append(len(parts[0]))
            raise

    def retention(pointer: Any, config: Any, tail_bytes: int, now_ms: int) -> Retention:
        return Retention(pointer, config, tail_bytes + sum(failed), now_ms)

    return together(put(StoreClient, "create", create), put(manager, "Retention", retention))()


def _start_never_falls(log: PartitionLog, pointer: Any, remote: Any) -> None:
    start = log.log_start_offset
    _SET_REMOTE(log, pointer, remote)
    log.log_start_offset = max(start, log.log_start_offset)


def _only_at_remote_end(pointer: Any, update: Any) -> Any:
    follows = update.appended is None or update.appended.first.start_offset == pointer.end_offset
    return _UPDATED(pointer, update) if follows else None


def _only_own_markers(storage: Any, source: Any, *arguments: Any, **how: Any) -> Any:
    end = build_part(storage, source, *arguments, **how).footer.part.end_offset
    aborted = [each for each in source.aborted if each.last_offset < end]
    return build_part(storage, source._replace(aborted=aborted), *arguments, **how)


def _missing_is_deleted(log: PartitionLog, offset: Any, *limits: Any) -> bytes:
    try:
        return _READ(log, offset, *limits)
    except RemotePartLost as error:
        raise OffsetOutOfRange(offset, log.local_start_offset, log.log_end_offset) from error


def _unchecked(*arguments: Any, **how: Any) -> Any:
    with mock.patch.object(RecordBatch, "verify_crc", return_value=None):
        return build_part(*arguments, **how)


async def _adopts_nothing(jobs: LeaderJobs) -> None:
    await jobs._context.commit(replace(jobs.update(), adopted=jobs.pointer))


async def _nothing_is_foreign(jobs: LeaderJobs, names: Any, sizes: Any) -> Any:
    same, _ = await _EXAMINE(jobs, names, sizes)
    return same, []


TIERING = {
    "part_name_used_again": Bug(
        put(leader_jobs, "build_part", _without_suffix), "Each upload has a new name", "Redpanda, issue 3365"
    ),
    "parts_overlap": Bug(
        together(
            put(leader_jobs, "next_source", _from_segment_start), put(remote_decisions, "_updated", _accepts_overlap)
        ),
        "A part begins where the last one ended",
        "KAFKA-16511",
    ),
    "deposed_leader_uploads": Bug(
        put(state_machine, "update_pointers", _unfenced), "Only the present leader changes a pointer", "KAFKA-16890"
    ),
    "failed_uploads_count": Bug(_failed_uploads_count, "Only the pointer counts for retention.bytes", "KAFKA-17062"),
    "stale_log_leads": Bug(
        put(manager, "continues_store", lambda log, pointer: True),
        "No replica leads whose log does not continue the store",
        "KAFKA-15241",
    ),
    "start_of_first_segment": Bug(
        put(PartitionLog, "set_remote", _start_never_falls), "The log start offset is the pointer's", "KAFKA-15351"
    ),
    "uploads_end_after_expiry": Bug(
        put(remote_decisions, "_updated", _only_at_remote_end),
        "Uploads go on after the start has passed the remote end",
        "Redpanda, issue 8945",
    ),
    "footer_lacks_later_aborts": Bug(
        put(leader_jobs, "build_part", _only_own_markers),
        "A footer has each aborted transaction with records in its part",
        "Redpanda, issue 5381",
    ),
    "missing_object_is_out_of_range": Bug(
        put(PartitionLog, "read", _missing_is_deleted), "A missing object is no deleted record", "Ottla's own"
    ),
    "damaged_batch_uploaded": Bug(
        put(leader_jobs, "build_part", _unchecked), "Only checked batches are uploaded", "Ottla's own"
    ),
    "old_pointer_believed": Bug(
        put(LeaderJobs, "adopt", _adopts_nothing), "After a recovery, leaders take over the later parts", "Ottla's own"
    ),
    "no_grace_period": Bug(
        put(deletions, "GRACE_MS", 0), "A deleted topic can be brought back for three days", "Ottla's own"
    ),
    "foreign_parts_are_leftovers": Bug(
        put(LeaderJobs, "_examine", _nothing_is_foreign),
        "A leader deletes no part with records that its log lacks",
        "Ottla's own",
    ),
}
