"""A share partition with a log and a share coordinator, and a model that judges what its workers are given."""

import random
from collections import Counter

from msgspec.structs import replace

from ottla.broker.coordinator.share.persister import snapshot_in
from ottla.broker.coordinator.share.shard import ShareCoordinatorShard, decode_record, encode_record
from ottla.broker.peers.coordinator_messages import InitializeState, ReadState, WriteState
from ottla.broker.share.in_flight_state import InFlightRecords
from ottla.broker.share.limits import ShareLimits
from ottla.broker.share.record_states import AcknowledgeType

from .histories import KEY

ACK, RETRY, REJECT = AcknowledgeType.ACK, AcknowledgeType.RETRY, AcknowledgeType.REJECT
LOCK_MS = 11_000


class Partition:
    """``log`` has each job's key and delivery time, or None for an offset without a job."""

    def __init__(self, log=(), batch=7, stores_keys=True, **limits):
        self.log, self.log_start, self.now_ms, self.batch, self.stores_keys = list(log), 0, 1_000, batch, stores_keys
        self.limits = ShareLimits(**{"lock_s": 10, "attempts_max": 1000, "dead_letter_topic": "dlq.t", **limits})
        self.coordinator, self.offsets_read = ShareCoordinatorShard(), 0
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
        """Replace the leader. Its unwritten changes are lost."""
        self.replay(self.coordinator.old_snapshots(1 << 60, 1 << 60, [KEY], 1))
        stored = self.execute(ReadState(KEY, 0))
        start = stored.start if cut is None else min(cut, stored.start)
        self.jobs = InFlightRecords(start, lambda: self.limits, lambda: 0.0, None, "t")
        self.jobs.stores_keys = self.stores_keys
        self.jobs.restore(stored, cut, self.now_ms / 1000, self.now_ms)

    def move(self):
        """Continue in another cluster, which gets the state as a backup or a mirror copies it."""
        copy = snapshot_in(KEY, self.stored.portable(), 7 if self.stores_keys else 6)
        self.coordinator = ShareCoordinatorShard()
        self.execute(InitializeState(KEY, 1, copy.start))
        self.execute(ReadState(KEY, 0))
        self.execute(WriteState(KEY, 1, 0, 1, copy.start, copy.jobs, copy.finished))
        self.fail_over()

    def scan(self, target):
        """Scan one batch, and return whether there was one."""
        if target is None or (start := target.next_scan_offset) >= len(self.log) or not target.may_scan_further:
            return False
        first = start // self.batch * self.batch
        end = min(len(self.log), first + self.batch)
        found = {offset: self.log[offset] for offset in range(first, end) if self.log[offset]}
        times = {offset: due_ms for offset, (_, due_ms) in found.items() if due_ms}
        target.add_scanned(end, list(found), times, self.now_ms, [key for key, _ in found.values()])
        self.offsets_read += end - first
        return True

    def step(self):
        jobs = self.jobs
        jobs.refresh(self.now_ms)
        jobs.trim(self.log_start)
        has_more = jobs.release_due(self.now_ms) | self.scan(jobs.buckets.scan) | self.scan(jobs.keys.parked.scan())
        jobs.advance()
        return self.scan(jobs) | has_more

    def take(self, count=100, steps=10**9):
        """Acquire jobs after at most so many steps of the scans. If there are none, scan until there are."""
        while self.step() and (steps := steps - 1) > 0:
            pass
        while not (taken := self.jobs.acquire("worker", count)) and (self.step() or self.jobs.has_available):
            pass
        self.jobs.begin_locks(taken, self.now_ms / 1000)
        self.write()
        self.attempts = {offset: each.attempt for each in taken for offset in range(each.first, each.last + 1)}
        return list(self.attempts)

    def keys_of(self, offsets):
        return [self.log[offset][0] for offset in offsets]

    def settle(self, offset, how=ACK, **more):
        assert self.jobs.acknowledge(offset, how, self.now_ms / 1000, self.now_ms, **more)
        self.write()

    def wait(self, milliseconds):
        self.now_ms += milliseconds
        self.jobs.expire(self.now_ms / 1000, self.now_ms)

    def change(self, **limits):
        self.limits = replace(self.limits, **limits)

    def work_off(self, count=100):
        done = []
        while taken := self.take(count):
            for offset in taken:
                self.settle(offset)
            done += taken
        return done


class Model:
    """Random events. It knows the unfinished jobs, the locks and the delays only from these."""

    def __init__(self, seed, *, holds_back_retries=False):
        self.rng = rng = random.Random(seed)
        self.partition = Partition(batch=rng.randrange(1, 12), ordered=rng.random() < 0.3)
        self.log, self.holds_back_retries = self.partition.log, holds_back_retries
        self.keys = rng.choice([[b"a", b"b"], [b"a", b"a", b"a", b"b", b"c", b"", None], [None, None, b"a"]])
        self.delayed_share = rng.choice([0, 0.1, 0.7])
        self.unfinished, self.delivered, self.dying, self.dead = set(), set(), set(), set()
        self.locks, self.not_before, self.postponed = {}, {}, {}  # until when

    def key(self, offset):
        return self.log[offset][0]

    def may_begin(self, offset):
        limits, now_ms, key = self.partition.limits, self.partition.now_ms, self.key(offset)
        if offset in self.locks or offset in self.dying or self.not_before.get(offset, self.log[offset][1]) > now_ms:
            return False
        if key is None:
            return True
        if ("t", key) in limits.paused_keys or self.postponed.get(key, 0) > now_ms:
            return False
        running = sum(self.key(each) == key for each in self.locks)
        if limits.ordered:
            return not running and offset == min(each for each in self.unfinished if self.key(each) == key)
        return not 0 < limits.key_concurrency <= running

    def send(self):
        rng = self.rng
        for _ in range(rng.randrange(15)):
            due_ms = max(1, self.partition.now_ms + rng.randrange(-3_000, 5_000)) * (rng.random() < self.delayed_share)
            self.log.append((rng.choice(self.keys), due_ms) if rng.random() < 0.9 else None)
            if self.log[-1]:
                self.unfinished.add(len(self.log) - 1)

    def take(self):
        expected = {offset for offset in self.unfinished if self.may_begin(offset)}
        taken = self.partition.take(self.rng.randrange(1, 6), self.rng.choice([1, 2, 1000]))
        for offset in taken:
            if self.log[offset] is None:  # compaction has removed it
                self.partition.jobs.removed(offset)
                self.partition.write()
                continue
            assert offset in self.unfinished, f"job {offset} comes again"
            assert self.may_begin(offset), f"job {offset} comes too soon"
            self.locks[offset] = self.partition.now_ms + LOCK_MS
            self.delivered.add(offset)
        assert taken or not expected or self.holds_back_retries, f"jobs {sorted(expected)} are held back"
        return taken

    def undo(self):
        jobs = self.partition.jobs
        self.partition.step()
        jobs.unacquire(jobs.acquire("worker", self.rng.randrange(1, 9)))

    def settle(self, offset, how):
        partition, more = self.partition, {}
        del self.locks[offset]
        if how is ACK:
            self.unfinished.remove(offset)
            if self.rng.random() < 0.5 and partition.jobs.accept_range(offset, offset, acquisition=None, member=None):
                partition.write()
                return
        elif how is REJECT:
            self.dying.add(offset)
        elif how is RETRY:
            self.not_before[offset] = partition.now_ms + 3_000
            more = {"delay_ms": 3_000, "whole_key": offset < partition.jobs.end and self.rng.random() < 0.3}
            if more["whole_key"]:
                self.postponed[self.key(offset)] = partition.now_ms + 3_000
        partition.settle(offset, how, **more)

    def resume(self):
        partition, key = self.partition, self.rng.choice(self.keys)
        if key is not None and self.postponed.get(key, 0) > partition.now_ms:
            while partition.step():
                pass
            partition.jobs.end_postponement(key, partition.now_ms)
            partition.write()
            del self.postponed[key]
            self.not_before |= {offset: 0 for offset in self.not_before if self.log[offset] and self.key(offset) == key}

    def write_dead_letters(self):
        for offset in sorted(self.dying):
            self.partition.jobs.dead_lettered(offset)
        self.partition.write()
        self.unfinished -= self.dying
        self.dead, self.dying = self.dead | self.dying, set()

    def wait(self, milliseconds):
        self.partition.wait(milliseconds)
        self.locks = {offset: until_ms for offset, until_ms in self.locks.items() if until_ms > self.partition.now_ms}

    def fail_over(self):
        partition = self.partition
        if self.rng.random() < 0.5:
            partition.write()
        if self.rng.random() < 0.1 and not self.dying:  # an unclean election
            del self.log[self.rng.randint(partition.log_start, len(self.log)) :]
            self.keep(range(len(self.log)))
            partition.fail_over(cut=len(self.log))
            partition.write()
        else:
            self.rng.choice([partition.fail_over, partition.move])()
        held = (offset for offset, _ in partition.jobs.acquired_records())
        self.locks = {offset: partition.now_ms + LOCK_MS for offset in held if offset in self.unfinished}

    def keep(self, offsets):
        self.unfinished, self.dead = self.unfinished.intersection(offsets), self.dead.intersection(offsets)
        self.locks = {offset: until_ms for offset, until_ms in self.locks.items() if offset in offsets}
        self.not_before = {offset: time_ms for offset, time_ms in self.not_before.items() if offset in offsets}

    def configure(self):
        self.partition.change(
            **self.rng.choice(
                [
                    {"ordered": not self.partition.limits.ordered},
                    {"key_concurrency": self.rng.randrange(4)},
                    {"paused_keys": frozenset(("t", key) for key in self.keys if key and self.rng.random() < 0.3)},
                ]
            )
        )

    def revive(self):
        if self.dead:
            offset = self.rng.choice(sorted(self.dead))
            assert self.partition.jobs.revive(offset, 1, self.partition.now_ms)
            self.partition.write()
            self.dead.remove(offset)
            self.unfinished.add(offset)

    def trim(self):
        partition = self.partition
        if not self.dying:
            partition.log_start = min(len(self.log), partition.log_start + self.rng.randrange(12))
            partition.jobs.trim(partition.log_start)
            partition.write()
            self.keep(range(partition.log_start, len(self.log)))

    def compact(self):
        """Remove a job that was never delivered, and that has no delay, behind which its key would still wait."""
        if new := sorted(offset for offset in self.unfinished - self.delivered if not self.log[offset][1]):
            self.log[offset := self.rng.choice(new)] = None
            self.unfinished.remove(offset)

    def settle_any(self):
        if self.locks:
            how = self.rng.choice([ACK, ACK, ACK, RETRY, REJECT, AcknowledgeType.GIVE_BACK])
            self.settle(self.rng.choice(sorted(self.locks)), how)

    def check_counts(self):
        jobs, keys = self.partition.jobs, self.partition.jobs.keys
        held = [offset for offset, _ in jobs.acquired_records()]
        assert (sorted(held), jobs.held) == (sorted(self.locks), len(held))
        totals = Counter()
        for key in keys.all.values():
            totals.update(waiting=key.waiting, ranges=len(key.ready) // 2, aside=len(key.aside), in_line=key.is_in_line)
        assert all(getattr(keys, name) == count for name, count in totals.items())
        pairs = {(name, bucket) for name, buckets in jobs.buckets.parked.items() for bucket in buckets}
        assert pairs == {(name, bucket) for bucket in jobs.buckets.all for name in bucket.parked}
        assert keys.parked.size == sum(each.size for each in keys.parked.all.values())

    def check_running(self):
        jobs = self.partition.jobs
        jobs.count_keys()
        running = Counter({name: key.running for name, key in jobs.keys.all.items()})
        assert running >= Counter(self.key(offset) for offset in self.locks if offset < jobs.end)
        assert running <= Counter(map(self.key, self.locks))

    def run(self):
        events = {
            self.send: 6,
            self.take: 14,
            self.settle_any: 24,
            self.partition.step: 4,
            lambda: self.wait(self.rng.choice([300, 2_000, 4_000, LOCK_MS])): 4,
            self.write_dead_letters: 3,
            self.fail_over: 2,
            self.undo: 2,
            self.check_running: 1,
            self.configure: 1,
            self.resume: 1,
            self.revive: 0.5,
            self.trim: 0.3,
            self.compact: 0.5,
        }
        for event in self.rng.choices(list(events), list(events.values()), k=self.rng.randrange(300)):
            event()
            self.check_counts()
        self.write_dead_letters()
        self.partition.change(paused_keys=frozenset())
        self.wait(60_000)
        while self.take():
            for offset in list(self.locks):
                self.settle(offset, ACK)
        assert not self.unfinished, f"jobs {sorted(self.unfinished)} were lost"
        self.partition.write()
        jobs = self.partition.jobs
        assert (jobs.start, jobs.keys.all, jobs.backlog(0, len(self.log))) == (len(self.log), {}, (0, 0))
        assert not list(self.partition.stored.jobs)
