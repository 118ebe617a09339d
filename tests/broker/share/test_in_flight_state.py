"""Rules of a partition's jobs that random histories do not reach, one by one."""

import pytest

from ottla.broker.peers.coordinator_messages import StateBatch, StateResult, StoredState
from ottla.broker.share.in_flight_state import InFlightRecords
from ottla.broker.share.limits import ShareLimits
from ottla.broker.share.record_states import AcknowledgeType
from ottla.log.model import Offset
from ottla.protocol.error_codes import ErrorCode

DAY_MS = 86_400_000
LIMITS = ShareLimits(lock_s=10.0, attempts_max=2)


def jobs_with(count: int, limits: ShareLimits = LIMITS) -> InFlightRecords:
    jobs = InFlightRecords(Offset(0), lambda: limits, lambda: 0.0)
    jobs.add_scanned(Offset(count), [Offset(offset) for offset in range(count)], {}, 0)
    return jobs


def offsets_of(taken):
    return [offset for each in taken for offset in range(each.first, each.last + 1)]


@pytest.mark.parametrize(
    ("acknowledged", "refused"),
    [(AcknowledgeType.ACK, AcknowledgeType.RETRY), (AcknowledgeType.REJECT, AcknowledgeType.ACK)],
)
def test_a_repeated_acknowledgement_is_ok_and_a_different_one_is_not(
    acknowledged: AcknowledgeType, refused: AcknowledgeType
) -> None:
    jobs = jobs_with(3)
    first, second, _ = offsets_of(jobs.acquire("worker", 3))
    for job in (second, first):  # behind an unfinished job, and at the beginning
        assert [jobs.acknowledge(job, how, 0.0, 0, acquisition=1) for how in (acknowledged, acknowledged)] == [
            True,
            True,
        ]
        # Below the start offset, only dead jobs are remembered.
        assert jobs.acknowledge(job, refused, 0.0, 0, acquisition=1) == (
            job == first and acknowledged is AcknowledgeType.ACK
        )


def test_a_late_acknowledgement_of_a_dead_job_is_refused() -> None:
    jobs = jobs_with(2, ShareLimits(lock_s=10.0, attempts_max=1))
    first, second = offsets_of(acquired := jobs.acquire("worker", 2))
    jobs.begin_locks(acquired, 0.0)
    assert jobs.acknowledge(first, AcknowledgeType.RENEW, 9.0, 0, acquisition=1)
    jobs.expire(15.0, 0)
    assert not jobs.acknowledge(second, AcknowledgeType.ACK, 15.0, 0, acquisition=1)
    assert jobs.acknowledge(first, AcknowledgeType.ACK, 15.0, 0, acquisition=1)
    assert not jobs.acknowledge(second, AcknowledgeType.ACK, 15.0, 0, acquisition=1), "below the start offset"
    assert (jobs.counts["dead"], jobs.counts[AcknowledgeType.ACK.value]) == (1, 1)
    assert jobs.revive(second, 1, 0)
    jobs.add_scanned(2, [second], {}, 0)
    jobs.acquire("worker", 1)
    assert all(jobs.acknowledge(second, AcknowledgeType.ACK, 15.0, 0, acquisition=2) for _ in range(2))


@pytest.mark.parametrize("has_new_leader", [False, True])
def test_a_dead_job_after_a_revived_one_can_be_revived(has_new_leader) -> None:
    jobs = jobs_with(4)
    for job in offsets_of(jobs.acquire("worker", 4)):
        jobs.acknowledge(job, AcknowledgeType.ACK if job % 2 else AcknowledgeType.REJECT, 0.0, 0, acquisition=1)
    assert jobs.write().start == 4
    assert jobs.revive(0, 1, 0)
    if has_new_leader:
        stored = tuple(sorted(jobs.write().jobs, key=lambda batch: batch.first))
        jobs = jobs_with(0)
        jobs.restore(StateResult(ErrorCode.NONE, jobs=stored), None, 0.0, 0)
    assert [jobs.revive(offset, 1, 0) for offset in (2, 2, 4)] == [True, False, False]
    jobs.add_scanned(5, range(jobs.next_scan_offset, 5), {}, 0)
    assert offsets_of(jobs.acquire("worker", 5)) == [0, 2, 4]


def test_a_renewal_does_not_bring_back_a_lost_job() -> None:
    jobs = jobs_with(1, ShareLimits(lock_s=10.0, attempts_max=5))
    (job,) = offsets_of(taken := jobs.acquire("slow", 1))
    jobs.begin_locks(taken, 0.0)
    assert jobs.acknowledge(job, AcknowledgeType.RENEW, 1.0, 1_000, acquisition=1)
    jobs.expire(20.0, 20_000)
    jobs.expire(60.0, 60_000)  # the backoff is over
    assert offsets_of(jobs.acquire("other", 1)) == [job]
    assert not jobs.acknowledge(job, AcknowledgeType.RENEW, 61.0, 61_000, acquisition=1)
    assert jobs.acknowledge(job, AcknowledgeType.ACK, 61.0, 61_000, acquisition=2)


def test_a_worker_that_settles_all_jobs_alike_gets_each_last_attempt_alone() -> None:
    jobs = jobs_with(8, ShareLimits(attempts_max=4))
    for acquisition in (1, 2, 3):
        taken = offsets_of(jobs.acquire("worker", 8, careful=True))
        assert [jobs.acknowledge(job, AcknowledgeType.RETRY, 0.0, 0, acquisition=acquisition) for job in taken] == [
            True
        ] * 8
    (poisoned,) = offsets_of(jobs.acquire("worker", 8, careful=True))
    assert jobs.acknowledge(poisoned, AcknowledgeType.RETRY, 0.0, 0, acquisition=4)
    assert (jobs.counts["dead"], jobs.count_waiting(Offset(0), Offset(8), 0)) == (1, 7)


def test_jobs_whose_locks_expire_come_with_ever_fewer_others_and_at_last_alone() -> None:
    jobs, sizes = jobs_with(20, ShareLimits(lock_s=1.0, attempts_max=5)), []
    for second in range(0, 50, 10):
        taken = jobs.acquire("worker", 20)
        sizes.append((len(offsets_of(taken)), taken[0].together))
        jobs.begin_locks(taken, second)
        jobs.expire(second + 5, (second + 5) * 1000)
    assert sizes == [(20, 0), (20, 0), (4, 4), (2, 2), (1, 1)]
    assert (jobs.counts["dead"], jobs.count_waiting(Offset(0), Offset(20), 0)) == (1, 19)


def test_jobs_that_fail_in_a_living_worker_still_come_together() -> None:
    jobs = jobs_with(8)
    for job in offsets_of(jobs.acquire("worker", 8)):
        jobs.acknowledge(job, AcknowledgeType.RETRY, 0.0, 0, acquisition=1)
    assert [each.together for each in jobs.acquire("worker", 8)] == [0] * 8


def test_locks_end_by_the_time_that_passes_and_not_by_the_clock_on_the_wall() -> None:
    jobs = jobs_with(1)
    taken = jobs.acquire("worker", 1)
    jobs.begin_locks(taken, 0.0)
    jobs.expire(9.0, DAY_MS)
    assert jobs.held == 1
    jobs.expire(12.0, -DAY_MS)
    assert jobs.held == 0


def test_records_that_replaced_others_are_new_jobs() -> None:
    """After an unclean election, the log has other records from some offset on."""
    jobs = InFlightRecords(Offset(0), lambda: LIMITS, lambda: 0.0)
    kept = (
        StateBatch(Offset(0), Offset(0), StoredState.AVAILABLE, 1, held=True),
        StateBatch(Offset(1), Offset(5), StoredState.DONE, 1),
        StateBatch(Offset(6), Offset(6), StoredState.ARCHIVING, 2),
    )
    jobs.restore(StateResult(ErrorCode.NONE, number=7, jobs=kept), Offset(3), 0.0, 0)
    jobs.add_scanned(Offset(8), [Offset(offset) for offset in range(jobs.next_scan_offset, 8)], {}, 0)
    assert offsets_of(jobs.acquire("worker", 10)) == [3, 4, 5, 6, 7]
    assert not jobs.archiving


def test_a_worker_may_get_a_few_more_jobs_that_complete_a_batch() -> None:
    jobs = jobs_with(40, ShareLimits(locks_max=30))
    batch_end = lambda offset: Offset(offset // 10 * 10 + 10)  # noqa: E731
    assert offsets_of(jobs.acquire("worker", 8, batch_end=batch_end)) == list(range(10))
    assert offsets_of(jobs.acquire("worker", 4, batch_end=batch_end)) == [10, 11, 12, 13], "too many would be missing"
    assert offsets_of(jobs.acquire("worker", 15, batch_end=batch_end)) == list(range(14, 30))
    assert jobs.acquire("worker", 1) == [], "the group allows 30"


def test_jobs_taken_together_can_be_settled_in_any_parts() -> None:
    jobs = jobs_with(10, ShareLimits(lock_s=10.0))
    (taken,) = jobs.acquire("worker", 10)
    jobs.begin_locks([taken], 0.0)
    assert jobs.accept_range(Offset(4), Offset(5), acquisition=1, member="worker")
    assert not jobs.accept_range(Offset(3), Offset(6), acquisition=1, member="worker"), "some are done already"
    assert not jobs.accept_range(Offset(0), Offset(1), acquisition=1, member="another")
    assert jobs.acknowledge(Offset(7), AcknowledgeType.RETRY, 0.0, 0, acquisition=1, delay_ms=0)
    jobs.expire(20.0, 20_000)
    again = jobs.acquire("another", 10)
    assert offsets_of(again) == [0, 1, 2, 3, 6, 7, 8, 9]
    assert {each.attempt for each in again} == {2}
    assert [(each.first, each.last, each.state) for each in jobs.write().jobs if each.state is StoredState.DONE] == [
        (4, 5, StoredState.DONE)
    ]


def test_retention_takes_jobs_from_workers_and_from_those_that_wait() -> None:
    jobs = jobs_with(10)
    jobs.acquire("worker", 6)
    jobs.trim(Offset(3))
    jobs.add_scanned(10, list(range(3, 10)), {}, 0)
    assert (jobs.start, jobs.held, jobs.keys.waiting) == (3, 3, 4)
    jobs.trim(Offset(8))
    jobs.add_scanned(10, [8, 9], {}, 0)
    assert (jobs.start, jobs.held, jobs.keys.waiting) == (8, 0, 2)
    assert offsets_of(jobs.acquire("worker", 9)) == [8, 9]


@pytest.mark.parametrize(("delay_ms", "until_ms"), [(30_000, 30_000), (None, 4_000)])
def test_a_postponed_job_keeps_its_delay_and_its_attempts_with_the_next_leader(delay_ms, until_ms) -> None:
    limits = ShareLimits(lock_s=10.0, attempts_max=1, retry_s=4.0)
    jobs = jobs_with(1, limits)
    jobs.acquire("worker", 1)
    assert jobs.acknowledge(Offset(0), AcknowledgeType.POSTPONE, 0.0, 0, acquisition=1, delay_ms=delay_ms)
    written = jobs.write()
    jobs = InFlightRecords(Offset(0), lambda: limits, lambda: 0.0)
    jobs.restore(StateResult(ErrorCode.NONE, number=written.number, jobs=written.jobs), None, 0.0, 0)
    jobs.add_scanned(1, [0], {}, 0)
    jobs.expire(0.0, until_ms - 1)
    assert not jobs.acquire("worker", 1)
    jobs.expire(0.0, until_ms)
    assert [(each.acquisition, each.attempt) for each in jobs.acquire("worker", 1)] == [(2, 1)]


def test_a_job_is_dead_after_exactly_its_last_attempt() -> None:
    jobs = jobs_with(1, ShareLimits(attempts_max=3))
    for attempt in (1, 2, 3):
        assert [each.attempt for each in jobs.acquire("worker", 1)] == [attempt]
        assert jobs.acknowledge(Offset(0), AcknowledgeType.RETRY, 0.0, 0, member="worker")
    assert (jobs.acquire("worker", 1), jobs.counts["dead"]) == ([], 1)


@pytest.mark.parametrize("as_range", [False, True])
@pytest.mark.parametrize("current", [1, 2, 300])
def test_only_the_current_holder_of_a_job_can_accept_it(current, as_range) -> None:
    def accept(acquisition=None, member=None):
        if as_range:
            return jobs.accept_range(Offset(0), Offset(0), acquisition=acquisition, member=member)
        return jobs.acknowledge(Offset(0), AcknowledgeType.ACK, 0.0, 0, acquisition=acquisition, member=member)

    jobs = jobs_with(1)
    for _ in range(current - 1):
        jobs.acquire("ann", 1)
        jobs.acknowledge(Offset(0), AcknowledgeType.GIVE_BACK, 0.0, 0, member="ann")
    jobs.acquire("bob", 1)
    assert [accept(member="ann"), accept(member="cy"), accept(current - 1), accept(current + 1)] == [False] * 4
    assert (jobs.start, jobs.held) == (0, 1)
    assert accept(current, "bob")
    assert (jobs.start, jobs.held) == (1, 0)


def test_each_job_of_an_accepted_range_is_counted_once() -> None:
    jobs = jobs_with(10)
    jobs.acquire("worker", 10)
    assert jobs.accept_range(Offset(3), Offset(8), acquisition=1, member="worker")
    assert (jobs.counts[AcknowledgeType.ACK.value], jobs.held) == (6, 4)


def test_a_job_whose_dead_letter_is_being_written_can_only_be_rejected_again() -> None:
    jobs = jobs_with(1, ShareLimits(dead_letter_topic="dead"))
    jobs.acquire("worker", 1)
    assert jobs.acknowledge(Offset(0), AcknowledgeType.REJECT, 0.0, 0, acquisition=1)
    accepted = [how for how in AcknowledgeType if jobs.acknowledge(Offset(0), how, 0.0, 0, acquisition=1)]
    assert (accepted, list(jobs.archiving), jobs.start) == ([AcknowledgeType.REJECT], [0], 0)
