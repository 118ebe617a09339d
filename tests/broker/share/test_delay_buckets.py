"""Any number of delayed jobs holds back no due one, and each is delivered once and on time, also by new leaders."""

import random

import pytest
from msgspec.structs import replace

from ottla.broker.coordinator.share.shard import ShareCoordinatorShard, decode_record, encode_record
from ottla.broker.peers.coordinator_messages import InitializeState, ReadState, WriteState
from ottla.broker.share import delay_buckets, in_flight_state
from ottla.broker.share.in_flight_state import InFlightRecords
from ottla.broker.share.limits import ShareLimits
from ottla.broker.share.record_states import AcknowledgeType

from .histories import KEY


@pytest.fixture(autouse=True)
def small_buckets(monkeypatch):
    monkeypatch.setattr(in_flight_state, "BUCKETS_FROM", 2)
    monkeypatch.setattr(delay_buckets, "BUCKET_JOBS_MAX", 10)
    monkeypatch.setattr(delay_buckets, "LOADED_MS", 20)


class Partition:
    """A leader and its share coordinator. ``log`` has each job's key and time, or None for a transaction marker."""

    def __init__(self, log=(), *, ordered=False):
        self.log, self.log_start, self.now_ms = list(log), 0, 1_000
        self.limits = ShareLimits(ordered=ordered)
        self.coordinator = ShareCoordinatorShard()
        self.execute(InitializeState(KEY, 1, 0))
        self.fail_over()

    @property
    def stored(self):
        return self.coordinator.states[KEY]

    def replay(self, records):
        for record in records:
            self.coordinator.replay(decode_record(*encode_record(record)), 0)

    def execute(self, operation):
        outcome = self.coordinator.decide((operation,), "waiter", 0)
        self.replay(outcome.records)
        return outcome.replies[0][1][0]

    def write(self):
        self.execute(WriteState(KEY, 1, 0, *self.jobs.write()))

    def fail_over(self, cut=None):
        self.replay(self.coordinator.old_snapshots(1 << 60, 1 << 60, [KEY], 1))
        stored = self.execute(ReadState(KEY, 0))
        start = stored.start if cut is None else min(cut, stored.start)
        self.jobs = InFlightRecords(start, lambda: self.limits, lambda: 0.0, None)
        self.jobs.restore(stored, cut, 0.0, self.now_ms)

    def scan(self, target):
        """Scan one batch of seven offsets, and return whether there was one."""
        if target is None or (start := target.next_scan_offset) >= len(self.log) or not target.may_scan_further:
            return False
        end = min(len(self.log), start // 7 * 7 + 7)
        found = {offset: self.log[offset] for offset in range(start // 7 * 7, end) if self.log[offset]}
        times = {offset: due_ms for offset, (_, due_ms) in found.items() if due_ms}
        target.add_scanned(end, list(found), times, self.now_ms, [key for key, _ in found.values()])
        return True

    def step(self):
        self.jobs.trim(self.log_start)
        self.jobs.expire(0.0, self.now_ms)
        return self.scan(self.jobs) | self.jobs.release_due(self.now_ms, 1) | self.scan(self.jobs.buckets.scan)

    def take(self):
        while self.step() and not self.jobs.has_available:
            pass
        taken = [each.first for each in self.jobs.acquire("worker", 1)]
        self.write()
        return taken

    def finish(self, offset):
        assert self.jobs.acknowledge(offset, AcknowledgeType.ACK, 0.0, self.now_ms)
        self.write()

    def work_off(self):
        done = []
        while taken := self.take():
            self.finish(*taken)
            done += taken
        return done


@pytest.mark.parametrize("ordered", [False, True])
def test_the_state_grows_with_the_buckets_and_not_with_the_jobs(ordered, monkeypatch):
    monkeypatch.setattr(in_flight_state, "DELAYED_MAX", 50)
    partition = Partition([(None, 5_000), None, (b"k", 0)] * 200, ordered=ordered)
    assert partition.work_off() == list(range(2, 600, 3))
    assert (len(partition.stored.jobs), partition.stored.finished) == (22, 400)
    assert sum(len(bucket.times) for bucket in partition.jobs.buckets.all) <= 10
    partition.fail_over()
    assert partition.work_off() == []
    assert [partition.jobs.count_waiting(0, 600, now_ms) for now_ms in (4_999, 5_000)] == [0, 198]
    partition.now_ms = 5_000
    assert sorted(partition.work_off()) == list(range(0, 600, 3))
    assert (len(partition.stored.jobs), partition.stored.start) == (0, 600)


def test_due_jobs_stay_in_their_buckets_while_too_many_wait_for_a_retry(monkeypatch):
    monkeypatch.setattr(in_flight_state, "DELAYED_MAX", 30)
    partition = Partition([(None, 5_000)] * 200)
    partition.work_off()
    partition.now_ms = 5_000
    while taken := partition.take():
        partition.jobs.acknowledge(*taken, AcknowledgeType.RETRY, 0.0, 5_000, delay_ms=1)
    assert partition.jobs.delayed < 40
    partition.now_ms += 1
    assert sorted(partition.work_off()) == list(range(200))


def test_a_clock_that_is_set_back_repeats_no_finished_job():
    partition = Partition([(None, 5_000)] * 3 + [(None, 900)])
    assert partition.work_off() == [3]
    partition.now_ms = 700
    partition.log.append((None, 800))
    assert partition.work_off() == []
    partition.fail_over()
    partition.now_ms = 1_000
    assert partition.work_off() == [4]


def test_retention_reports_exactly_the_delayed_jobs_that_it_deletes():
    partition = Partition([(None, 5_000), (None, 0)] * 40)
    partition.work_off()
    partition.log_start = 31
    assert (partition.work_off(), partition.jobs.trimmed, partition.jobs.start) == ([], 16, 32)


@pytest.mark.parametrize("seed", [0])
def test_random_histories(seed):
    for number in range(25):
        check_history(random.Random(f"{seed}-{number}"))


def check_history(rng):
    partition, held, done, latest_ms = Partition(ordered=rng.random() < 0.3), set(), set(), 1_000
    log = partition.log

    def unfinished():
        return [offset for offset in range(partition.log_start, len(log)) if log[offset] and offset not in done]

    def is_free(offset):
        key, others = log[offset][0], (each for each in unfinished() if each < offset or each in held)
        return not (partition.limits.ordered and key and any(log[each][0] == key for each in others))

    for _ in range(300):
        match rng.choices(range(9), [8, 14, 10, 5, 2, 3, 0.5, 0.3, 0.3])[0]:
            case 0:
                for _ in range(rng.randrange(6)):
                    due_ms = rng.choice([0, partition.now_ms + rng.randrange(-10, 80)])
                    log.append((rng.choice([None, None, b"a", b"b"]), due_ms) if rng.random() < 0.9 else None)
            case 1:
                waiting = set(unfinished()) - held
                if taken := partition.take():
                    assert taken[0] in waiting
                    assert log[taken[0]][1] <= latest_ms
                    assert is_free(*taken)
                    held.update(taken)
                else:
                    assert not [each for each in waiting if log[each][1] <= partition.now_ms and is_free(each)]
            case 2 if held:
                partition.finish(offset := rng.choice(sorted(held)))
                held.remove(offset)
                done.add(offset)
            case 3:
                partition.now_ms += rng.randrange(-8, 16)
                latest_ms = max(latest_ms, partition.now_ms)
            case 4:
                partition.fail_over()
            case 5:
                partition.step()
            case 6:
                partition.limits = replace(partition.limits, ordered=not partition.limits.ordered)
                partition.jobs.scan_again()
            case 7:
                partition.log_start = rng.randint(partition.log_start, len(log))
            case 8:  # an unclean election
                del log[rng.randint(partition.log_start, len(log)) :]
                held, done = held & set(range(len(log))), done & set(range(len(log)))
                partition.fail_over(cut=len(log))
                partition.write()
    for offset in held:
        partition.finish(offset)
    partition.now_ms = latest_ms + 100
    assert sorted(partition.work_off()) == sorted(set(unfinished()) - held)
    assert (partition.stored.start, len(partition.stored.jobs)) == (len(log), 0)
