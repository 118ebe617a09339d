"""Bugs in queues: in the decisions about jobs, in the share coordinator's stored state, and in the requests between
both.
"""

from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from ottla.broker.coordinator.share import shard
from ottla.broker.coordinator.share.coordinator import ShareCoordinatorContext
from ottla.broker.http.dead_letters import DeadLetterWriter
from ottla.broker.peers.coordinator_messages import StateBatch, StoredState
from ottla.broker.share import share_partition_manager
from ottla.broker.share.in_flight_state import InFlightRecords
from ottla.broker.share.record_states import AcknowledgeType, InFlightRecord, RecordState

from .base import Bug, put, put_at, together


async def _is_committed_at_once(decided: Any) -> dict[Any, Any]:
    return {}


async def _settles_without_waiting(self: Any, acknowledgements: Any) -> Any:
    return tuple((await self._decide(acknowledgements))[0])


def _writes_of_anybody(asked: Any, state: Any, now_ms: int, *, write: Any = shard._write) -> Any:
    return write(replace(asked, leader_epoch=state.leader_epoch), state, now_ms)


def _writes_of_any_time(asked: Any, state: Any, now_ms: int, *, write: Any = shard._write) -> Any:
    return write(replace(asked, number=max(asked.number, state.number + 1)), state, now_ms)


def _restores(change: Any) -> Any:
    def restore(
        jobs: InFlightRecords, offset: Any, stored: StateBatch, *now: Any, real: Any = InFlightRecords._restore_one
    ) -> None:
        changed = change(stored)
        if changed is None:
            jobs._finished.add(offset, offset, is_dead=True)
        else:
            real(jobs, offset, changed, *now)

    return restore


def _asks_no_number(
    jobs: InFlightRecords, *rest: Any, acquisition: Any = None, real: Any = InFlightRecords.acknowledge, **named: Any
) -> bool:
    return real(jobs, *rest, **named)


def _counts_what_was_given_back(
    jobs: InFlightRecords, offset: Any, how: AcknowledgeType, *rest: Any, **named: Any
) -> bool:
    return _settle(jobs, offset, AcknowledgeType.RETRY if how is AcknowledgeType.GIVE_BACK else how, *rest, **named)


def _uses_a_number_again(jobs: InFlightRecords, offset: Any, how: AcknowledgeType, *rest: Any, **named: Any) -> bool:
    job = jobs._job(offset)
    accepted = _settle(jobs, offset, how, *rest, **named)
    if accepted and job is not None and how is AcknowledgeType.GIVE_BACK:
        job.acquisition, job.uncounted = job.acquisition - 1, job.uncounted - 1
    return accepted


def _revives_by_renewing(
    jobs: InFlightRecords, offset: Any, how: AcknowledgeType, now_s: float, *rest: Any, **named: Any
) -> bool:
    job = jobs._job(offset)
    if (
        how is AcknowledgeType.RENEW
        and job is not None
        and job.stage is RecordState.HELD
        and named["acquisition"] is not None
    ):
        jobs._lock(offset, job, now_s)
        job.acquisition = named["acquisition"]
        return True
    return _settle(jobs, offset, how, now_s, *rest, **named)


_settle = InFlightRecords.acknowledge


def _ends_locks_of_finished_jobs(
    jobs: InFlightRecords, now_s: float, now_ms: int, *most: int, expire: Any = InFlightRecords.expire
) -> None:
    due = [offset for until_s, _, offsets in jobs._locks if until_s <= now_s for offset in offsets]
    expire(jobs, now_s, now_ms, *most)
    for offset in due:
        if offset >= jobs.start and jobs._finished.state_of(offset) is StoredState.DONE:
            jobs._finished.remove(offset)
            jobs._jobs[offset] = InFlightRecord(acquisition=1)
            jobs.scan_again()


def _skips_what_is_held(jobs: InFlightRecords) -> None:
    jobs.count_keys()
    waiting = [key.ready[0] for key in jobs.keys.all.values() if key.ready]
    jobs.start = max(jobs.start, min([*waiting, jobs.end]))  # type: ignore[assignment]
    jobs._finished.drop_below(jobs.start)


async def _gives_up(dead_letters: Any, share_partition: Any, offset: Any, job: Any, topic: str) -> None:
    """Write no letter, as after the last of a few failures."""


def _deletes_too_much(context: ShareCoordinatorContext) -> Iterator[None]:
    context.replica.delete_below(context.replica.high_watermark)
    yield


def _releases_key_at_failure(jobs: InFlightRecords, offset: Any, *rest: Any, fail: Any = InFlightRecords._fail) -> None:
    fail(jobs, offset, *rest)
    job = jobs._jobs.get(offset)
    if job is not None and job.key is not None and job.not_before_ms:
        key, job.key = job.key, jobs.keys.get(None)
        jobs.keys.end_aside(key, offset)
        jobs.keys.set_aside(job.key, offset)
        jobs.keys.update(key)


def _skips_keys_of_restored_jobs(
    jobs: InFlightRecords, offset: Any, not_before_ms: int, now_ms: int, key: Any, add: Any = InFlightRecords._add_job
) -> None:
    add(jobs, offset, not_before_ms, now_ms, None if offset in jobs._jobs else key)


QUEUES: dict[str, Bug] = {
    "retry_releases_key": Bug(
        put(InFlightRecords, "_fail", _releases_key_at_failure),
        "A job that waits for a retry holds back its key",
        "the rules of queues",
    ),
    "new_leader_forgets_keys": Bug(
        put(InFlightRecords, "_add_job", _skips_keys_of_restored_jobs),
        "After a change of leaders an unfinished job still holds back its key",
        "the rules of queues",
    ),
    "taken_before_committed": Bug(
        put(share_partition_manager, "committed", _is_committed_at_once),
        "A job leaves only when its taking is committed",
        "NATS #6566",
    ),
    "locks_end_with_leader": Bug(
        put(InFlightRecords, "_restore_one", _restores(lambda stored: replace(stored, held=False))),
        "After a change of leaders a held job stays held",
        "KIP-932",
    ),
    "takings_forgotten": Bug(
        put(InFlightRecords, "_restore_one", _restores(lambda stored: replace(stored, taking=0, uncounted=0))),
        "Attempts go on counting over failovers",
        "NATS #5346",
    ),
    "old_leader_writes_on": Bug(
        put(shard, "_write", _writes_of_anybody), "A deposed leader hands out nothing", "KIP-932"
    ),
    "late_write_counts": Bug(
        put(shard, "_write", _writes_of_any_time),
        "A write that comes again after its successor changes nothing",
        "queues",
    ),
    "any_taking_acks": Bug(
        put(InFlightRecords, "acknowledge", _asks_no_number), "An older taking cannot settle a job", "KIP-932"
    ),
    "ack_answered_early": Bug(
        put(share_partition_manager.SharePartitionManager, "acknowledge", _settles_without_waiting),
        "An acknowledgement is answered when it is committed",
        "NATS #5482",
    ),
    "timer_survives_ack": Bug(
        put(InFlightRecords, "expire", _ends_locks_of_finished_jobs),
        "A lock that ends after the acknowledgement changes nothing",
        "KAFKA-18084",
    ),
    "start_skips_held": Bug(
        put(InFlightRecords, "advance", _skips_what_is_held), "The progress passes only finished jobs", "NATS #8102"
    ),
    "give_back_counts": Bug(
        put(InFlightRecords, "acknowledge", _counts_what_was_given_back),
        "A job that is given back unbegun keeps its attempts",
        "RabbitMQ 4.3",
    ),
    "taking_used_twice": Bug(
        put(InFlightRecords, "acknowledge", _uses_a_number_again),
        "Each taking of a job has a number of its own",
        "RabbitMQ 4.3",
    ),
    "dead_letter_given_up": Bug(
        put(DeadLetterWriter, "_write", _gives_up), "No dead job is lost, however long its topic is down", "KIP-1316"
    ),
    "dying_forgotten": Bug(
        put(
            InFlightRecords,
            "_restore_one",
            _restores(lambda stored: None if stored.state is StoredState.ARCHIVING else stored),
        ),
        "Dying jobs go on after a change of leaders",
        "KIP-1191",
    ),
    "merges_unlike": Bug(
        put(StateBatch, "continues", lambda jobs, before: jobs.first == before.last + 1),
        "Neighbours with different takings stay apart",
        "KIP-932",
    ),
    "renew_revives": Bug(
        put(InFlightRecords, "acknowledge", _revives_by_renewing),
        "Renewing does not bring back a job that was lost",
        "KIP-1222",
    ),
    "update_deleted_too_soon": Bug(
        together(
            put(ShareCoordinatorContext, "sweep_steps", _deletes_too_much),
            put_at("ottla.broker.server.coordinators.SHARE_SWEEP_S", 2),
        ),
        "The keeper deletes no record that its state needs",
        "KIP-932",
    ),
}
