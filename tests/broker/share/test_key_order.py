"""Ordered queues in one partition, judged by a model that has only the jobs' keys and what workers were given."""

import random

import pytest
from msgspec.structs import replace

from ottla.broker.coordinator.share.shard import ShareUpdate, StateBatches, StateRecord, decode_record, encode_record
from ottla.broker.peers.coordinator_messages import SharePartitionKey, StateResult
from ottla.broker.share import in_flight_state
from ottla.broker.share.in_flight_state import InFlightRecords
from ottla.broker.share.limits import ShareLimits
from ottla.broker.share.record_states import AcknowledgeType
from ottla.protocol.error_codes import ErrorCode

ACK, RETRY, REJECT = AcknowledgeType.ACK, AcknowledgeType.RETRY, AcknowledgeType.REJECT
LOCK_S = 10


class Partition:
    """A log of keys, where a missing offset is no job, with its leader and the stored state."""

    def __init__(self, keys, delays=(), **limits):
        self.keys = dict(enumerate(keys)) if isinstance(keys, list) else keys
        self.delays = dict(delays)
        self.limits = ShareLimits(
            **{"lock_s": LOCK_S, "attempts_max": 1000, "ordered": True, "dead_letter_topic": "dlq.t", **limits}
        )
        self.now_s, self.end, self.log_start = 0, max(self.keys) + 1, 0
        self.stored = StateBatches()
        self.jobs = InFlightRecords(0, lambda: self.limits, lambda: 0.0)

    def fail_over(self):
        update = self.jobs.write()
        key = SharePartitionKey("workers", "AAAAAAAAAAEAAAAAAAAAAg", 0)
        for batch in decode_record(*encode_record(StateRecord(key, ShareUpdate(0, 0, None, update.jobs)))).value.jobs:
            self.stored.put(batch)
        self.stored.drop_below(update.start)
        self.jobs = InFlightRecords(update.start, lambda: self.limits, lambda: 0.0)
        self.jobs.restore(StateResult(ErrorCode.NONE, jobs=tuple(self.stored)), None, self.now_s, self.now_s * 1000)

    def take(self, count=100, step=3):
        jobs = self.jobs
        jobs.trim(self.log_start)
        while not jobs.has_enough(count) and jobs.next_scan_offset < self.end and jobs.may_scan_further:
            end = min(self.end, jobs.next_scan_offset + step)
            offsets = [offset for offset in range(jobs.next_scan_offset, end) if offset in self.keys]
            jobs.add_scanned(end, offsets, self.delays, self.now_s * 1000, [self.keys[each] for each in offsets])
        taken = jobs.acquire("worker", count)
        jobs.begin_locks(taken, self.now_s)
        return [offset for each in taken for offset in range(each.first, each.last + 1)]

    def settle(self, offset, how, **more):
        assert self.jobs.acknowledge(offset, how, self.now_s, self.now_s * 1000, **more)

    def wait(self, seconds):
        self.now_s += seconds
        self.jobs.expire(self.now_s, self.now_s * 1000)

    def set_order(self, ordered):
        self.limits = replace(self.limits, ordered=ordered)
        self.jobs.scan_again()

    def revive(self, offset):
        assert self.jobs.revive(offset, 1, self.now_s * 1000)
        self.jobs.scan_again()


def test_a_retry_and_a_delay_hold_back_their_key_and_a_dead_letter_releases_it():
    partition = Partition([b"a", b"a", b"b", b"b", None, None, b"c", b"c"], delays={6: 8_000})
    assert partition.take() == [0, 2, 4, 5]
    partition.settle(0, RETRY, delay_ms=5_000)
    partition.settle(2, REJECT)
    assert partition.take() == [], "the dead letter is not written yet"
    partition.jobs.dead_lettered(2)
    assert partition.take() == [3]
    partition.wait(9)
    assert partition.take() == [0, 6]
    assert partition.jobs.order.longest(5) == [(b"a", 0, 1), (b"c", 6, 1)]


@pytest.mark.parametrize("has_new_leader", [False, True])
def test_a_revived_job_waits_for_the_lock_of_its_key_and_then_comes_first(has_new_leader):
    partition = Partition([b"a", b"b", b"c", b"d", b"a", b"a"], dead_letter_topic="")
    assert partition.take(1) == [0]
    partition.settle(0, REJECT)
    assert partition.take() == [1, 2, 3, 4]
    partition.revive(0)
    if has_new_leader:
        partition.fail_over()
    assert partition.take(1, step=1) == []
    partition.settle(4, RETRY)
    assert partition.take() == [0]


def test_long_keys_that_differ_at_their_ends_are_different():
    assert Partition([bytes(500) + end for end in (b"a", b"b", b"a")]).take() == [0, 1]


def test_the_look_ahead_is_limited(monkeypatch):
    monkeypatch.setattr(in_flight_state, "BLOCKED_MAX", 6)
    partition = Partition([*[b"hot"] * 7, b"cold"])
    assert (partition.take(step=1), partition.jobs.is_look_ahead_full) == ([0], True)
    partition.settle(0, ACK)
    assert partition.take(step=1) == [1, 7]


def test_no_more_is_scanned_than_workers_take():
    partition = Partition([b"%d" % number for number in range(1_000)], locks_max=20)
    for _ in range(50):
        partition.take(5)
    assert partition.jobs.end < 30


def test_a_new_leader_knows_why_a_job_is_dead():
    partition = Partition([b"a", b"b"], ordered=False)
    for offset in partition.take():
        partition.settle(offset, REJECT, reason=f"no address {offset}")
    partition.fail_over()
    reasons = [job.reason for job in partition.jobs.archiving.values()]
    assert reasons == ["no address 0", "no address 1"]


class Model:
    """Random events. It knows the unfinished jobs, the locks and the delays only from these."""

    def __init__(self, seed):
        self.rng = rng = random.Random(seed)
        keys = {offset: rng.choice([b"a", b"a", b"b", b"c", None]) for offset in range(40) if rng.random() > 0.15}
        delays = {offset: rng.randrange(30) * 1000 for offset in keys if rng.random() < 0.1}
        self.partition = Partition(keys, delays, ordered=rng.random() < 0.8)
        self.keys, self.unfinished, self.dying, self.dead = keys, set(keys), set(), set()
        self.locks = {}  # until when
        self.not_before = {offset: time_ms // 1000 for offset, time_ms in delays.items()}

    def may_begin(self, offset):
        if offset in self.locks or offset in self.dying or self.not_before.get(offset, 0) > self.partition.now_s:
            return False
        if self.keys[offset] is None or not self.partition.limits.ordered:
            return True
        of_key = {each for each in self.unfinished if self.keys[each] == self.keys[offset]}
        return offset == min(of_key) and not of_key & self.locks.keys()

    def take(self, count):
        expected = {offset for offset in self.unfinished if self.may_begin(offset)}
        taken = self.partition.take(count, self.rng.randrange(1, 9))
        assert set(taken) <= expected
        assert taken == sorted(taken)
        assert taken or not expected, "a job that may begin is held back"
        self.locks |= dict.fromkeys(taken, self.partition.now_s + LOCK_S + 1)
        return taken

    def settle(self, offset, how):
        del self.locks[offset]
        if how is ACK:
            self.unfinished.remove(offset)
            if self.rng.random() < 0.5 and self.partition.jobs.accept_range(
                offset, offset, acquisition=None, member=None
            ):
                return
        elif how is REJECT:
            self.dying.add(offset)
        elif how is RETRY:
            self.not_before[offset] = self.partition.now_s + 3
        self.partition.settle(offset, how, delay_ms=3_000 if how is RETRY else None)

    def write_dead_letters(self):
        for offset in sorted(self.dying):
            self.partition.jobs.dead_lettered(offset)
        self.unfinished -= self.dying
        self.dead, self.dying = self.dead | self.dying, set()

    def wait(self, seconds):
        self.partition.wait(seconds)
        self.locks = {offset: until_s for offset, until_s in self.locks.items() if until_s > self.partition.now_s}

    def step(self):
        rng, partition = self.rng, self.partition
        match rng.randrange(20):
            case 0 | 1 | 2 | 3 | 4 | 5:
                self.take(rng.randrange(1, 5))
            case 6 | 7 | 8 | 9 | 10 | 11 if self.locks:
                self.settle(
                    rng.choice(sorted(self.locks)), rng.choice([ACK, ACK, RETRY, REJECT, AcknowledgeType.GIVE_BACK])
                )
            case 12:
                self.write_dead_letters()
            case 13 | 14:
                self.wait(rng.choice([1, 4, LOCK_S + 2]))
            case 15:
                partition.fail_over()
                self.locks = {offset: partition.now_s + LOCK_S + 1 for offset, _ in partition.jobs.acquired_records()}
            case 16 if revivable := sorted(each for each in self.dead if each >= partition.log_start):
                partition.revive(offset := rng.choice(revivable))
                self.dead.remove(offset)
                self.unfinished.add(offset)
            case 17 if rng.random() < 0.3:
                partition.set_order(not partition.limits.ordered)
            case 18 if rng.random() < 0.2 and not self.dying:
                partition.log_start = min(partition.end, partition.log_start + rng.randrange(4))
                partition.jobs.trim(partition.log_start)
                self.unfinished = {offset for offset in self.unfinished if offset >= partition.log_start}
                self.locks = {offset: until_s for offset, until_s in self.locks.items() if offset in self.unfinished}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(0, 400, 100))
def test_random_histories_deliver_exactly_the_jobs_that_may_begin(seed):
    for each_seed in range(seed, seed + 100):
        model = Model(each_seed)
        for _ in range(model.rng.randrange(150)):
            model.step()
        model.write_dead_letters()
        model.wait(60)
        while taken := model.take(100):
            for offset in taken:
                model.settle(offset, ACK)
        assert (model.unfinished, model.partition.jobs.start) == (set(), model.partition.end), each_seed
