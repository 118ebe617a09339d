"""Keys in one partition: their turns, their limits and their order, and that parking loses and repeats no job."""

import os
from collections import Counter
from types import SimpleNamespace

import pytest

from ottla.broker.coordinator.share.persister import snapshot_in
from ottla.broker.errors import ApiError
from ottla.broker.peers.coordinator_messages import KEY_STATES
from ottla.broker.share import delay_buckets, in_flight_state, key_turns, parked_keys
from ottla.broker.share.record_states import AcknowledgeType
from ottla.protocol.jobs import key_name

from .histories import KEY
from .keyed_partition import REJECT, RETRY, Model, Partition


def jobs(*keys):
    return [(key, 0) for key in keys]


@pytest.fixture
def small_limits(monkeypatch):
    for module, values in {
        key_turns: {"KEY_READY_MAX": 3, "READY_MAX": 5},
        parked_keys: {"KEY_CACHED_MIN": 1, "KEY_CACHED_MAX": 3, "CACHED_MAX": 4, "SCAN_OFFSETS_MAX": 17},
        in_flight_state: {"BUCKETS_FROM": 2, "READY_MAX": 1_000, "FRESH_MAX": 9},
        delay_buckets: {"BUCKET_JOBS_MAX": 6, "LOADED_MS": 500, "LOADED_JOBS_MAX": 9, "PARKED_JOBS_MIN": 2},
    }.items():
        for name, value in values.items():
            monkeypatch.setattr(module, name, value)


# --- turns ------------------------------------------------------------------------------------------------------------


def test_the_key_with_the_fewest_running_jobs_is_next():
    partition = Partition(jobs(*[b"slow"] * 50))
    assert partition.take(10) == list(range(10)), "a key that is alone gets all workers"
    partition.log += jobs(*[b"quick"] * 20)
    for offset in range(50, 70):
        assert partition.take(1) == [offset]
        partition.settle(offset)


def test_keys_share_a_fetch_and_jobs_without_a_key_keep_their_order():
    partition = Partition(jobs(*[None] * 20, *[b"a"] * 20, b"b"))
    assert partition.take(7) == [0, 1, 2, 20, 21, 22, 40]
    assert [offset for offset in partition.work_off(1) if offset < 20] == list(range(3, 20))


def test_turns_that_are_undone_come_first_again():
    partition = Partition(jobs(b"a", b"a", b"b", b"b", b"c", b"d"))
    partition.settle(*partition.take(1))
    partition.jobs.unacquire(partition.jobs.acquire("worker", 2))
    assert partition.keys_of(partition.take(2)) == [b"b", b"c"]


# --- limits -----------------------------------------------------------------------------------------------------------


def test_a_new_leader_counts_the_running_jobs_of_a_key():
    partition = Partition(jobs(*[None] * 20, *[b"a"] * 9), key_concurrency=2)
    assert Counter(partition.keys_of(partition.take())) == {None: 20, b"a": 2}
    partition.settle(20, RETRY, delay_ms=0)
    assert partition.take() == [20]
    partition.fail_over()
    assert partition.take(steps=1) == []


@pytest.mark.parametrize("rate", [0.5, 10, 400])
def test_each_key_gets_its_rate(rate):
    partition = Partition(jobs(*[b"a", b"b"] * 1_700), key_rate=rate)
    for _ in range(200):
        partition.log += jobs(b"late")
        for offset in partition.take():
            partition.jobs.acknowledge(offset, AcknowledgeType.ACK, 0, partition.now_ms)
        partition.wait(20)
    left = partition.jobs.keys.all[b"a"].waiting + getattr(partition.jobs.keys.parked.all.get(b"a"), "size", 0)
    assert 3.9 * rate <= 1_700 - left <= 4.05 * rate + 1


def test_a_key_without_waiting_jobs_keeps_its_rate():
    partition = Partition(jobs(b"a"), key_rate=1)
    assert partition.work_off() == [0]
    partition.log += jobs(b"a")
    assert partition.work_off() == []
    partition.wait(1_000)
    assert partition.work_off() == [1]
    partition.wait(2_000)
    assert (partition.jobs.keys.all, partition.jobs.keys.timers) == ({}, [])


@pytest.mark.parametrize("has_new_leader", [False, True])
def test_a_postponed_key_uses_one_attempt(has_new_leader):
    partition = Partition(jobs(b"a", b"a", b"a", b"a", b"b"), key_concurrency=2)
    assert partition.take() == [0, 1, 4]
    for offset in (0, 1):
        partition.settle(offset, RETRY, delay_ms=5_000, whole_key=True)
    if has_new_leader:
        partition.fail_over()
    partition.wait(4_999)
    assert partition.take() == []
    partition.wait(1)
    partition.change(key_concurrency=0)
    partition.take()
    assert partition.attempts == {0: 2, 1: 1, 2: 1, 3: 1}


def test_a_key_is_postponed_before_a_new_leader_knows_it():
    partition = Partition(jobs(b"a", b"a", b"b"))
    assert partition.take(1) == [0]
    partition.fail_over()
    partition.settle(0, RETRY, delay_ms=5_000, whole_key=True)
    assert partition.take() == [2]


@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize("has_new_leader", [False, True])
@pytest.mark.parametrize("how", [RETRY, AcknowledgeType.POSTPONE])
@pytest.mark.parametrize("delay_ms", [None, 5_000])
def test_a_job_that_postpones_its_key_follows_the_jobs_that_wait_when_it_is_due(delay_ms, how, has_new_leader):
    partition = Partition(jobs(*[b"a"] * 50), retry_s=1, retry_s_max=3_600)
    partition.settle(*partition.take(1), how, delay_ms=delay_ms, whole_key=True)
    if has_new_leader:
        partition.fail_over()
    assert partition.take() == []
    partition.wait(delay_ms or 1_000)
    partition.log += jobs(b"a")
    assert partition.work_off(1) == [*range(1, 50), 0, 50]


def test_jobs_that_go_last_do_not_stop_their_key_by_their_number(monkeypatch):
    monkeypatch.setattr(key_turns, "ASIDE_MAX", 90)
    partition = Partition(jobs(*[b"down"] * 50))
    for _ in range(30):
        partition.settle(*partition.take(1), RETRY, delay_ms=1_000, whole_key=True)
        partition.wait(1_000)
    assert sorted(partition.work_off()) == list(range(50))


def test_a_job_that_has_failed_often_postpones_later_jobs_only_by_the_first_delay():
    partition = Partition(jobs(b"a"), retry_s=1, retry_s_max=3_600)
    for _ in range(10):
        partition.wait(3_600_000)
        partition.settle(*partition.take(), RETRY, whole_key=True)
    partition.log += jobs(b"a")
    partition.wait(999)
    assert partition.take() == []
    partition.wait(1)
    assert partition.take() == [1]


@pytest.mark.parametrize("ordered", [False, True])
def test_a_job_that_holds_up_none_or_must_come_first_waits_only_for_its_delay(ordered):
    partition = Partition(jobs(*[b"a"] * (1 + ordered)), ordered=ordered, retry_s_max=3_600)
    for _ in range(4):
        assert partition.take(1) == [0]
        partition.settle(0, RETRY, delay_ms=5_000, whole_key=True)
        partition.wait(5_000)


@pytest.mark.parametrize("has_new_leader", [False, True])
def test_ending_a_postponement_also_frees_its_job_but_no_scheduled_one(has_new_leader):
    partition = Partition([*jobs(b"a", b"a"), (b"a", 60_000)])
    partition.settle(*partition.take(1), RETRY, delay_ms=86_400_000, whole_key=True)
    partition.jobs.end_postponement(b"a", partition.now_ms)
    partition.write()
    if has_new_leader:
        partition.fail_over()
    assert partition.work_off(1) == ([0, 1] if has_new_leader else [1, 0])


def test_failing_keys_stop_using_attempts_and_hold_up_no_other(monkeypatch):
    monkeypatch.setattr(key_turns, "ASIDE_MAX", 90)
    partition = Partition(jobs(*[b"down"] * 500))
    while taken := partition.take(1):
        partition.settle(*taken, RETRY, delay_ms=60_000)
    assert partition.jobs.delayed == 10
    partition.log += jobs(b"up", None)
    assert partition.work_off() == [500, 501]
    partition.wait(60_000)
    assert sorted(partition.work_off()) == list(range(500))


def test_at_the_limit_of_keys_later_jobs_wait(monkeypatch):
    monkeypatch.setattr(in_flight_state, "KEYS_MAX", 3)
    monkeypatch.setattr(in_flight_state, "FRESH_MAX", 0)
    partition = Partition(jobs(b"a", b"b", b"c", b"d"), batch=1)
    assert (partition.take(), partition.jobs.is_full) == ([0, 1, 2], True)
    partition.settle(1)
    assert partition.take() == [3]


# --- order ------------------------------------------------------------------------------------------------------------


def test_a_retry_and_a_delay_hold_back_their_key_and_a_dead_letter_releases_it():
    partition = Partition([*jobs(b"a", b"a", b"b", b"b", None, None), (b"c", 8_000), (b"c", 0)], ordered=True)
    assert partition.take() == [0, 2, 4, 5]
    partition.settle(0, RETRY, delay_ms=5_000)
    partition.settle(2, REJECT)
    assert partition.take() == [], "the dead letter is not written yet"
    partition.jobs.dead_lettered(2)
    assert partition.take() == [3]
    partition.wait(9_000)
    assert partition.take() == [0, 6]


@pytest.mark.parametrize("has_new_leader", [False, True])
def test_a_revived_job_waits_for_the_lock_of_its_key_and_then_comes_first(has_new_leader):
    partition = Partition(jobs(b"a", b"b", b"c", b"d", b"a", b"a"), batch=1, ordered=True, dead_letter_topic="")
    assert partition.take(1) == [0]
    partition.settle(0, REJECT)
    assert partition.take() == [1, 2, 3, 4]
    assert partition.jobs.revive(0, 1, partition.now_ms)
    partition.write()
    if has_new_leader:
        partition.fail_over()
    assert partition.take(1, steps=1) == []
    partition.settle(4, RETRY)
    assert partition.take() == [0]


def test_long_keys_that_differ_at_their_ends_are_different():
    assert len({key_name(bytes(500) + end) for end in (b"a", b"b", b"a")}) == 2


def test_a_new_leader_knows_why_a_job_is_dead():
    partition = Partition(jobs(b"a", b"b"))
    for offset in partition.take():
        partition.settle(offset, REJECT, reason=f"no address {offset}")
    partition.fail_over()
    assert [job.reason for job in partition.jobs.archiving.values()] == ["no address 0", "no address 1"]


# --- parking ----------------------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize(("ordered", "due_ms"), [(False, 0), (False, 500), (True, 0), (True, 5_000)])
def test_the_state_of_a_backlog_does_not_grow_with_its_jobs(ordered, due_ms):
    partition = Partition([(b"big", due_ms), (b"other", 0), None] * 300, ordered=ordered)
    partition.change(paused_keys=frozenset({("t", b"big")}))
    assert partition.work_off() == list(range(1, 900, 3))
    assert (len(partition.stored.jobs), partition.stored.finished) == (4, 600)
    assert partition.jobs.keys.ranges + partition.jobs.delayed == 3
    partition.move()
    partition.change(paused_keys=frozenset())
    partition.wait(5_000)
    assert partition.work_off() == list(range(0, 900, 3))
    assert (len(partition.stored.jobs), partition.stored.start) == (0, 900)


@pytest.mark.parametrize("has_new_leader", [False, True])
@pytest.mark.parametrize("limits", [{"paused_keys": frozenset({("t", b"big")})}, {"key_rate": 0.001}])
@pytest.mark.parametrize("step_ms", [0, 1], ids=["together", "in succession"])
def test_a_scheduled_backlog_is_parked_and_holds_up_no_other_delayed_job(step_ms, limits, has_new_leader, monkeypatch):
    monkeypatch.setattr(in_flight_state, "READY_MAX", 100)
    monkeypatch.setattr(in_flight_state, "BUCKETS_FROM", 10)
    monkeypatch.setattr(key_turns, "KEY_READY_MAX", 20)
    monkeypatch.setattr(delay_buckets, "BUCKET_JOBS_MAX", 100)
    log = [(b"big" if number % 2 else None, 5_000 + number * step_ms) for number in range(3_000)]
    partition, done = Partition([*log, (b"reminder", 9_000)], batch=100, **limits), []
    for _ in range(10):
        done += partition.work_off()
        partition.wait(900)
        if has_new_leader:
            partition.move()
            partition.change(key_rate=0, paused_keys=frozenset({("t", b"big")}))  # the rate would begin anew
    assert Counter(partition.keys_of(done)) >= Counter({None: 1_500, b"reminder": 1})
    assert partition.jobs.keys.ranges < 100
    assert len(partition.stored.jobs) < 130
    assert partition.jobs.count_waiting(0, 3_001, partition.now_ms) == 3_001 - len(done)
    with pytest.raises(ApiError, match="ottla upgrade finalize"):
        snapshot_in(KEY, partition.stored.portable(), 6)
    partition.change(key_rate=0, paused_keys=frozenset())
    assert sorted(done + partition.work_off()) == list(range(3_001))


def test_the_delayed_jobs_of_a_paused_key_are_parked_even_if_they_come_singly():
    partition = Partition(paused_keys=frozenset({("t", b"big")}), batch=1)
    for number in range(300):
        partition.log += [(b"big", partition.now_ms + 50), (b"other", 0)]
        assert partition.work_off() == [2 * number + 1]
        partition.wait(100)
    assert (partition.take(), partition.jobs.keys.ranges, len(partition.stored.jobs)) == ([], 0, 2)
    partition.move()
    partition.change(paused_keys=frozenset())
    assert partition.work_off() == list(range(0, 600, 2))


def test_parked_keys_share_their_scans(monkeypatch):
    monkeypatch.setattr(key_turns, "KEY_READY_MAX", 3)
    monkeypatch.setattr(parked_keys, "KEY_CACHED_MAX", 20)
    partition = Partition(jobs(*[b"%d" % number for number in range(30)] * 100))
    assert sorted(partition.work_off()) == list(range(3_000))
    assert partition.offsets_read < 3 * 3_000


@pytest.mark.usefixtures("small_limits")
def test_retention_reports_the_parked_jobs_that_it_deletes():
    partition = Partition(jobs(*[b"a"] * 100), batch=1, paused_keys=frozenset({("t", b"a")}))
    partition.take()
    partition.fail_over()
    partition.log_start = 40
    assert (partition.take(), partition.jobs.trimmed, partition.jobs.backlog(40, 100)) == ([], 40, (60, 0))


@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize("stores_keys", [False, True])
def test_keys_are_stored_only_from_their_feature_level_on(stores_keys):
    partition = Partition(jobs(*[b"a", b"b"] * 50), stores_keys=stores_keys)
    partition.settle(*partition.take(1), RETRY, delay_ms=5_000, whole_key=True)
    assert {each.state for each in partition.stored.jobs} & KEY_STATES == (KEY_STATES if stores_keys else set())
    if stores_keys:
        with pytest.raises(ApiError, match="ottla upgrade finalize"):
            snapshot_in(KEY, partition.stored.portable(), 6)
    assert partition.work_off() == list(range(1, 100, 2))


def first_failure(seeds, **options):
    for seed in seeds:
        try:
            Model(seed, **options).run()
        except (AssertionError, LookupError) as error:
            error.add_note(f"seed {seed}")
            return error
    return None


@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize("holds_back_retries", [False, True])
def test_random_histories_deliver_exactly_the_jobs_that_may_begin(holds_back_retries, monkeypatch):
    if holds_back_retries:
        monkeypatch.setattr(key_turns, "ASIDE_MAX", 6)
        monkeypatch.setattr(in_flight_state, "READY_MAX", 2)
    seeds = range(1_000 if os.environ.get("TESTS_NIGHTLY") else 100)
    if error := first_failure(seeds, holds_back_retries=holds_back_retries):
        raise error


PLANTED = {
    "a bound is not recorded": (parked_keys.ParkedKeys, "pass_over", lambda *_: None),
    "a bucket keeps a parked job": (delay_buckets.DelayBuckets, "pass_over", lambda *_: None),
    "a bucket forgets its parked keys": (delay_buckets, "_PARKED", SimpleNamespace(decode=lambda _: [])),
    "the start passes parked jobs": (parked_keys.ParkedKeys, "first", property(lambda _: 1 << 60)),
    "parked keys are not restored": (parked_keys.ParkedKeys, "restore", lambda *_: None),
    "a new leader does not wait for its scan": (in_flight_state.InFlightRecords, "_awaits_scan", False),
}


@pytest.mark.nightly
@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize("bug", PLANTED)
def test_the_histories_catch_planted_bugs(bug, monkeypatch):
    monkeypatch.setattr(*PLANTED[bug])
    assert first_failure(range(1_000)) is not None
