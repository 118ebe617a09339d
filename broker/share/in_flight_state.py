"""The state machine of the jobs in one share partition (the in-flight records of Kafka's SharePartition). No I/O.

Jobs below ``start``, the share-partition start offset, are finished. Those from ``start`` to ``end`` are in one of
these states. Kafka calls held *acquired*, done *acknowledged*, and dead *archived*.

| state     | event                        | next state                                              |
|-----------|------------------------------|---------------------------------------------------------|
| available | acquire                      | held, with the next acquisition number                  |
| delayed   | its time comes               | available                                               |
| held      | ACK                          | done                                                    |
| held      | RETRY, or the lock expires   | available or delayed; archiving after the last attempt  |
| held      | REJECT                       | archiving                                               |
| held      | RENEW                        | held, with a new lock                                   |
| held      | GIVE_BACK                    | available; the acquisition does not count as an attempt |
| held      | POSTPONE                     | delayed; the acquisition does not count as an attempt   |
| archiving | its dead letter is committed | dead (at once if the group has no dead letter topic)    |
| dead      | revive                       | available, with all its attempts                        |

A job whose record is removed from the log is done, unless it is archiving. If many jobs were sent with a delay, they
wait in ``DelayBuckets``, and enter this table when they are due. A key's backlog likewise waits in ``ParkedKeys``.
``KeyTurns`` chooses among the available jobs.

Invariants:

* Only the current acquisition, or the member that has it, can acknowledge a held job. A repeated ACK of a done job, or
  REJECT of an archiving or dead one, succeeds without effect, as does anything but RENEW below ``start``. But an
  ACK of a job that this leader remembers as dead is refused there too.
* ``start`` passes only finished jobs, and only ``revive`` lowers it.
* No job is acquired while ``locks_max`` jobs are held or archiving.
* Only jobs that the scan has passed are acquired. If keys have a limit of running jobs, nothing is acquired until the
  scan has shown the keys of all held jobs.
* An event changes this state at once, and ``write`` returns the changes for the share coordinator. ``SharePartition``
  responds only when they are committed.
"""

from bisect import bisect_left
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import heappop, heappush
from itertools import batched, chain, groupby, islice, repeat
from math import inf

from ottla.common.backoff import exponential_s
from ottla.log.model import Offset
from ottla.protocol.jobs import KEYS_MAX

from ..peers.coordinator_messages import BUCKET_STATES, KEY_STATES, StateBatch, StateResult, StoredState, merged
from .delay_buckets import BUCKET_JOBS_MAX, Bucket, BucketScan, DelayBuckets
from .key_turns import READY_MAX, KeyTurns
from .limits import ShareLimits
from .parked_keys import KeyName, ParkedKey
from .record_states import (
    AcknowledgeType,
    AcquiredRange,
    AcquiredRun,
    AcquiredRuns,
    FinishedRanges,
    InFlightRecord,
    Key,
    RecordState,
    StateUpdate,
)

GRACE_S = 1.0
"""A lock expires this much later than the worker expects, to allow for the response's latency."""
REASON_BYTES_MAX = 1_000
"""A dead letter's stored reason is cut to this size, so that the largest possible snapshot fits into a batch."""
FULL_REASONS_MAX = 2_000
"""With more archiving jobs than this, a stored reason is cut to a tenth of that size."""
LINE_MAX = 10_000
"""With so many keys in line the scan pauses, since any further key would get its turn only after them."""
FRESH_MAX = 1_000
"""The most scanned jobs that wait for a fetch without being handed to their keys."""
BUCKETS_MAX = 20_000
TRACKED_MAX, UNPARKED_MAX = 110_000, 20_000
"""The scan stops at so many jobs aside and ranges of ready jobs. The second applies while no key may be parked."""
ACQUISITIONS_MAX = 32_767
"""Kafka's delivery count has 16 bits. A job that reaches this is dead, even if most acquisitions did not count."""
BUCKETS_FROM = 1_000
"""With so many delayed jobs, further ones go into buckets. Fewer are cheap, and quicker for a new leader to find."""
DEAD_REMEMBERED = 2_000
"""A late ACK of so many of the latest dead jobs is refused, even below the start offset."""
TOGETHER_MAX = 500
"""With ``careful``, the most jobs in a response that has a redelivered one.

It halves with each attempt beyond half of ``attempts_max``, so that a failing job uses up the attempts of fewer
other jobs.
"""


class InFlightRecords:
    """The state machine of a share partition's jobs, from the offset ``start`` on.

    All jobs before ``start`` are finished, and those from ``end`` on have not been scanned yet.

    ``limits`` returns the group's current configs, and ``jitter`` a random number from 0 to 1. ``counts`` counts the
    events "taken", each ``AcknowledgeType``, "timeout", "dead" and "expired" (removed by retention while unfinished).
    ``stores_keys`` must be set to False while the cluster's feature level has no stored entries for keys.
    """

    def __init__(
        self,
        start: Offset,
        limits: Callable[[], ShareLimits],
        jitter: Callable[[], float],
        counts: Counter[str] | None = None,
        topic: str = "",
    ) -> None:
        self.stores_keys = True
        self.start = start
        self.end = start
        # The sequence number of the last write to the share coordinator. It continues from that of the previous leader.
        self.number = 0
        # Invariant: ``held`` counts the jobs in ``_runs`` and the held ones in ``_jobs``.
        self.held = 0
        self.delayed = 0  # without those in buckets
        # Invariant: their jobs are in ``_finished`` as done, and ``start`` does not pass them.
        self.buckets = DelayBuckets(is_ordered=limits().ordered)
        self._woken_ms = 0  # buckets that were due by then need no timer: they wait for a worker's demand
        self._latest_dead: OrderedDict[Offset, None] = OrderedDict()
        self.trimmed = 0  # unfinished jobs that were deleted since this state was loaded
        self.given_up = 0  # jobs that became dead since then
        # These are in ``_jobs``, too. They count against ``locks_max``, so a dead letter topic that is unavailable
        # stops the deliveries before they pile up.
        self.archiving: dict[Offset, InFlightRecord] = {}
        self.counts: Counter[str] = Counter() if counts is None else counts
        self._limits = limits
        self._jitter = jitter
        self._jobs: dict[Offset, InFlightRecord] = {}
        self._finished = FinishedRanges()
        # Ranges of jobs in their first acquisition, which need no object each. ``_job`` moves one to ``_jobs`` when its
        # state begins to differ. Invariant: no offset is in more than one of ``_jobs``, ``_finished`` and ``_runs``.
        self._runs = AcquiredRuns()
        self._run_keys: dict[int, Key] = {}  # of the jobs in ``_runs`` that have a key
        self._topic, self._configured = topic, limits()
        # Invariant: parked jobs are in ``_finished`` as done, and ``start`` does not pass them.
        self.keys = KeyTurns(self._configured.of_keys(topic))
        # The fast path of a queue without a backlog: if one fetch takes all jobs, there is no turn to decide. So the
        # keys of the latest adjacent jobs, and of such runs, are only noted, until ``count_keys`` needs them.
        self._fresh: list[KeyName] = []
        self._fresh_from = start
        self._has_uncounted_runs = False
        self._turns: list[Key] = []  # of the last call of ``acquire``
        # Two heaps: the ends of delays, and the ends of locks. An entry stays when its job changes, so each use checks
        # the job's state again.
        self._times: list[tuple[int, Offset]] = []
        self._locks: list[tuple[float, int, Sequence[int]]] = []  # the end, a number that breaks ties, and the offsets
        self._locks_begun = 0
        self._changed: list[tuple[Offset, Offset]] = []
        self._also_changed: list[StateBatch] = []
        self._loaded_end = start  # jobs below it may be known from the stored state, or from an earlier scan
        # The ends of the held and of the parked jobs when the scan last began.
        self._held_end = self._parked_end = start

    def acquired_records(self) -> Iterator[tuple[Offset, InFlightRecord]]:
        for offset, job in self._jobs.items():
            if job.stage is RecordState.HELD:
                yield offset, job
        for run in self._runs:
            for number in range(run.first, run.last + 1):
                yield Offset(number), _job_of(run)

    def running_of(self, key: Key) -> list[int]:
        """Return the offsets of the held jobs of a key."""
        if not key.running:
            return []
        single = (offset for offset, job in self._jobs.items() if job.key is key and job.stage is RecordState.HELD)
        return [*single, *(offset for offset, each in self._run_keys.items() if each is key)]

    def _job(self, offset: Offset) -> InFlightRecord | None:
        """Return a job's own state object, or None if the job is finished or needs none yet.

        A job that is part of an AcquiredRun is split off, so that its state can change alone.
        """
        job = self._jobs.get(offset)
        if job is None and (run := self._runs.find(offset)) is not None:
            self._runs.cut(run, offset, offset)
            job = self._jobs[offset] = _job_of(run)
            if run.names is None:
                job.key = self._run_keys.pop(offset, None) or self.keys.get(None)
            else:
                job.key = self.keys.get(run.names[offset - run.names_from])
                self._place(offset, job)
        return job

    # --- steps that several events share -----------------------------------------------------------------------------

    def _change(self, offset: Offset) -> None:
        self._change_range(offset, offset)

    def _change_range(self, first: Offset, last: Offset) -> None:
        if self._changed and self._changed[-1][1] + 1 == first:
            first = self._changed.pop()[0]
        self._changed.append((first, last))

    def _make_available(self, offset: Offset, job: InFlightRecord, not_before_ms: int, now_ms: int) -> None:
        job.stage = RecordState.AVAILABLE
        if not_before_ms > now_ms:
            job.not_before_ms = not_before_ms
            self.delayed += 1
            heappush(self._times, (not_before_ms, offset))
        else:
            job.not_before_ms = 0
        self._place(offset, job)

    def _place(self, offset: Offset, job: InFlightRecord) -> None:
        """Tell a job's key, if that is known, of the job's new state."""
        if job.key is None:
            return
        if job.stage is RecordState.HELD:
            job.key.running += 1
            self.keys.update(job.key)
        elif job.stage is RecordState.ARCHIVING or job.not_before_ms:
            self.keys.set_aside(job.key, offset)
        else:
            self.keys.add(job.key, offset, offset + 1)

    def _end_later(self, until_s: float, offsets: Sequence[int]) -> None:
        self._locks_begun += 1
        heappush(self._locks, (until_s, self._locks_begun, offsets))

    def _lock(self, offset: Offset, job: InFlightRecord, now_s: float) -> None:
        # A renewal adds no heap entry: ``expire`` finds the later time at the old entry, and queues the job again.
        queued = job.until_s is not None
        job.until_s = now_s + self._limits().lock_s + GRACE_S
        if not queued:
            self._end_later(job.until_s, (offset,))

    def _let_go(self, offset: Offset, job: InFlightRecord) -> None:
        self.held -= 1
        job.until_s = None
        job.member = ""
        if job.key is not None:
            job.key.running -= 1
        if self.keys.limits.running_max:
            self._change(offset)  # also an expiry, or the next leader would restore more locks than a key may have

    def _dead_letter(self, offset: Offset, job: InFlightRecord, reason: str) -> None:
        """Give up on a job. It becomes dead once its dead letter is written, or at once without a dead-letter topic."""
        self.counts["dead"] += 1
        self.given_up += 1
        self._change(offset)
        if (limits := self._limits()).dead_letters_per_topic or limits.dead_letter_topic:
            self._begin_archiving(offset, job, reason)
            return
        self._end_dead(offset)

    def _end_dead(self, offset: Offset) -> None:
        if (key := self._jobs.pop(offset).key) is not None:
            self.keys.update(key)
        self._finished.add(offset, offset, is_dead=True)
        self._latest_dead[offset] = None
        if len(self._latest_dead) > DEAD_REMEMBERED:
            self._latest_dead.popitem(last=False)
        self.advance()

    def _begin_archiving(self, offset: Offset, job: InFlightRecord, reason: str) -> None:
        job.stage, job.reason = RecordState.ARCHIVING, reason
        self.archiving[offset] = job
        self._place(offset, job)

    def _finish(self, offset: Offset, job: InFlightRecord | None) -> None:
        """Make a job done. It must be held, unless the scan has not passed it."""
        if job is not None:
            del self._jobs[offset]
            if job.key is not None:
                assert job.stage is RecordState.HELD
                job.key.running -= 1
                self.keys.update(job.key)
            if job.stage is RecordState.HELD:
                self.held -= 1
            elif job.not_before_ms:
                self.delayed -= 1
        self._change(offset)
        self._finished.add(offset, offset)

    def advance(self) -> None:
        """Move ``start`` forward to the first unfinished job."""
        after = self._finished.end_of(self.start)
        if self.buckets.size:
            after = min(after, next(iter(self.buckets.all)).first)
        if self.keys.parked.size:
            after = min(after, self.keys.parked.first)
        if after > self.start:
            self.start = after
            self._finished.drop_below(after)
            self.end = max(self.end, after)

    # --- keys --------------------------------------------------------------------------------------------------------

    def refresh(self, now_ms: int) -> None:
        """Apply the present time, and any change of the group's configs, to the keys."""
        self.keys.wake(now_ms)
        if (limits := self._limits()) is not self._configured:
            self._configured = limits
            if limits.ordered != self.keys.limits.ordered:
                self.scan_again()
            elif (of_keys := limits.of_keys(self._topic)) != self.keys.limits:
                self.count_keys()
                self.keys.configure(of_keys)

    def count_keys(self) -> None:
        """Leave the fast path: tell the keys of all their running and ready jobs."""
        for run in self._runs if self._has_uncounted_runs else ():
            if run.names is not None:
                for offset in range(run.first, run.last + 1):
                    key = self.keys.get(name := run.names[offset - run.names_from])
                    key.running += 1
                    self.keys.update(key)
                    if name is not None:
                        self._run_keys[offset] = key
                run.names = None
        names, self._fresh, self._has_uncounted_runs = self._fresh, [], False
        self._add_adjacent(self._fresh_from, names)

    def scan_again(self) -> None:
        """Restart the scan at the start offset with the group's current configs. Stored job states stay."""
        for run in list(self._runs):
            for offset in range(run.first, run.last + 1):
                self._job(Offset(offset))
        for job in self._jobs.values():
            job.key = None
        self._fresh = []
        self.keys.forget_jobs()
        self.keys.configure(self._limits().of_keys(self._topic))
        self.buckets.set_ordered(is_ordered=self.keys.limits.ordered)
        self._loaded_end, self.end = max(self._loaded_end, self.end), self.start
        self._held_end = Offset(max((offset + 1 for offset, _ in self.acquired_records()), default=self.start))
        self._parked_end = self.keys.parked.end

    @property
    def _awaits_scan(self) -> bool:
        """Whether a key may have held jobs, or jobs before its parked ones, that it does not know of yet."""
        end = max(self._parked_end, self._held_end) if self.keys.limits.running_max else self._parked_end
        return self.end < end and self.next_scan_offset < end

    @property
    def is_full(self) -> bool:
        """Whether a limit of the memory and the stored state is reached, so that later jobs must wait."""
        keys = self.keys
        return (
            len(keys.all) >= KEYS_MAX
            or keys.aside + keys.ranges >= (TRACKED_MAX if self.stores_keys else UNPARKED_MAX)
            or len(self.buckets.all) - len(self.buckets.barriers) >= BUCKETS_MAX
        )

    @property
    def _has_room(self) -> bool:
        return self.keys.in_line < LINE_MAX and not self.is_full

    def _park(self, key: Key, first: int, end: int, due_ms: int, now_ms: int) -> None:
        self.keys.parked.add(key.name, first, end, due_ms, now_ms)
        self._finished.add(Offset(first), Offset(end - 1))
        self._change_range(Offset(first), Offset(end - 1))
        if key.place != key.running:
            self.keys.update(key)

    # --- delay buckets -----------------------------------------------------------------------------------------------

    @property
    def has_delays(self) -> bool:
        return bool(self.delayed or self.buckets.size or self.keys.timers)

    def count_delayed(self, now_ms: int) -> int:
        """Return the number of jobs that are known not to be due."""
        return self.delayed + self.buckets.count_delayed(now_ms)

    def _add_to_bucket(self, offset: Offset, due_ms: int, now_ms: int, key: Key) -> bool:
        """Put a job that is scanned for the first time into a bucket, if it belongs there."""
        parked = self.keys.parked.all.get(key.name)
        if parked is not None and parked.bound_ms <= due_ms <= now_ms and self.keys.ranges >= READY_MAX:
            now_ms = 0  # it is due, but can be neither parked nor ready
        elif not (self.buckets.size or self.delayed >= BUCKETS_FROM or self._leaves_in_bucket(key.name)):
            return False
        if not self.buckets.add(offset, due_ms, now_ms, key.name):
            return False
        self._finished.add(offset, offset)
        self._change(offset)
        return True

    def release_due(self, now_ms: int) -> bool:
        """Move some due jobs out of their buckets, and to their keys. Returns whether it made progress.

        It stops at an unloaded bucket. The caller then completes ``buckets.scan``, and calls this again.
        """
        buckets, left, self._woken_ms = self.buckets, BUCKET_JOBS_MAX, now_ms
        if has_loaded := buckets.scan is not None and not buckets.scan.may_scan_further:
            self._count_trimmed(buckets.finish_scan())
        while left > 0 and (bucket := self._needed_bucket(now_ms)) is not None:
            if not bucket.times:
                buckets.scan = buckets.scan or BucketScan(bucket)
                break
            scanned = self.next_scan_offset
            taken = buckets.take(bucket, now_ms, self._leaves_in_bucket)
            left -= len(taken) or BUCKET_JOBS_MAX // 2  # parking them is work too
            for number, name in taken:
                self._finished.remove(offset := Offset(number))
                self._change(offset)
                if offset < scanned:  # otherwise the scan will find it
                    self.keys.add(self.keys.get(name), offset, offset + 1)
        self.advance()
        return has_loaded or left < BUCKET_JOBS_MAX

    def _leaves_in_bucket(self, name: KeyName) -> bool:
        return self.stores_keys and self.keys.is_supplied(name)

    def has_due_bucket(self, now_ms: int) -> bool:
        return self.buckets.scan is None and self._needed_bucket(now_ms) is not None

    def _needed_bucket(self, now_ms: int) -> Bucket | None:
        keys = self.keys
        has_room = keys.in_line < LINE_MAX and len(keys.all) < KEYS_MAX and keys.ranges < 4 * READY_MAX + len(keys.all)
        is_at_barrier = self.buckets.barriers and self.next_scan_offset >= self._barrier
        if is_at_barrier and ((has_room and self.delayed < UNPARKED_MAX) or self._awaits_scan):
            return next(iter(self.buckets.barriers))
        if not has_room:
            return None
        for name, buckets in self.buckets.parked.items():
            # Until the scan has passed the bucket, the key may have ready jobs that it does not know of.
            if not self._leaves_in_bucket(name) and (first := next(iter(buckets))).last < self.next_scan_offset:
                return first
        bucket = self.buckets.earliest
        return bucket if bucket is not None and bucket.wake_ms <= now_ms else None

    @property
    def _barrier(self) -> Offset:
        """The offset at which the scan of an ordered queue must wait. Only valid if there are barriers."""
        return next(iter(self.buckets.barriers)).first

    # --- writing -----------------------------------------------------------------------------------------------------

    @property
    def is_changed(self) -> bool:
        """Whether there are changes that the last write did not contain."""
        return bool(self._changed or self._also_changed or self.buckets.changed or self.keys.is_changed)

    def write(self) -> StateUpdate:
        """Return the changes since the last call, as the next numbered write for the share coordinator."""
        self.number += 1
        jobs: list[StateBatch] = []
        at = self.start
        for first, last in sorted(self._changed):
            at = max(at, first)
            while at <= last:
                jobs.append(self._stored(at, last))
                at = Offset(jobs[-1].last + 1)
        keys = self.keys.write()
        jobs = self._also_changed + merged(jobs) + self.buckets.write() + (keys if self.stores_keys else [])
        self._changed, self._also_changed = [], []
        return StateUpdate(self.number, self.start, tuple(jobs), self._finished_count)

    @property
    def _finished_count(self) -> int:
        return max(0, len(self._finished) - self.buckets.size - self.keys.parked.size)

    def _stored(self, first: Offset, last: Offset) -> StateBatch:
        """Return a StateBatch for the jobs from ``first`` to at most ``last``."""
        run = self._runs.find(first)
        if run is not None:
            return StateBatch(first, min(last, run.last), StoredState.AVAILABLE, 1, held=True)
        job = self._jobs.get(first)
        if job is None:
            state = self._finished.state_of(first)
            if state is None:  # it was never acquired, but may have counted as done in a bucket or a parked key
                return StateBatch(first, first, StoredState.AVAILABLE, 0)
            return StateBatch(first, Offset(min(last, self._finished.end_of_range(first) - 1)), state, 1)
        if job.stage is RecordState.ARCHIVING:
            size = REASON_BYTES_MAX if len(self.archiving) <= FULL_REASONS_MAX else REASON_BYTES_MAX // 10
            reason = job.reason.encode()[:size].decode(errors="ignore")
            return StateBatch(
                first, first, StoredState.ARCHIVING, job.acquisition, uncounted=job.uncounted, reason=reason
            )
        is_held = job.stage is RecordState.HELD
        failures = max(0, job.attempts - is_held - job.expiries)
        return StateBatch(
            first,
            first,
            StoredState.AVAILABLE,
            job.acquisition,
            is_held,
            job.not_before_ms,
            job.uncounted,
            "",
            failures,
        )

    # --- the stored state --------------------------------------------------------------------------------------------

    def restore(self, stored: StateResult, cut: Offset | None, now_s: float, now_ms: int) -> None:
        """Restore the state that the previous leader stored. Each acquired job's lock restarts at its full duration.

        From ``cut`` on, the log has diverged from that leader's, so the stored state of these offsets is discarded.
        """
        self.number = stored.number
        self.keys.wake(now_ms)
        for jobs in stored.jobs:
            if jobs.state in KEY_STATES:
                self.keys.restore(jobs, cut)
                continue
            if jobs.state in BUCKET_STATES:
                self.buckets.restore(jobs, cut)
                continue
            if cut is not None and jobs.last >= cut:
                self._also_changed.append(StateBatch(max(jobs.first, cut), jobs.last, StoredState.AVAILABLE, 0))
                if jobs.first >= cut:
                    continue
                jobs = jobs.between(jobs.first, Offset(cut - 1))
            self._loaded_end = Offset(jobs.last + 1)
            if jobs.state in (StoredState.DONE, StoredState.DEAD):
                self._finished.add(jobs.first, jobs.last, is_dead=jobs.state is StoredState.DEAD)
                continue
            for offset in range(jobs.first, jobs.last + 1):
                self._restore_one(Offset(offset), jobs, now_s, now_ms)
        if self.buckets.size:
            self._loaded_end = max(self._loaded_end, Offset(next(reversed(self.buckets.all)).last + 1))
        self._parked_end = self.keys.parked.end
        self._loaded_end = max(self._loaded_end, self._parked_end)
        self.advance()

    def _restore_one(self, offset: Offset, stored: StateBatch, now_s: float, now_ms: int) -> None:
        job = self._jobs[offset] = InFlightRecord(stored.taking, stored.uncounted)
        job.expiries = max(0, job.attempts - stored.held - stored.failures)
        if stored.state is StoredState.ARCHIVING:
            self._begin_archiving(offset, job, stored.reason)
        elif stored.held:
            self.held += 1
            job.stage, self._held_end = RecordState.HELD, Offset(offset + 1)
            self._lock(offset, job, now_s)
        else:
            self._make_available(offset, job, stored.not_before_ms, now_ms)

    # --- changes of the log -------------------------------------------------------------------------------------------

    @property
    def next_scan_offset(self) -> Offset:
        """The first offset of the log that has not been scanned for jobs yet."""
        self.end = max(self.end, self._finished.end_of(self.end))
        if self.buckets.barriers:
            self.end = min(self.end, self._barrier)
        return self.end

    @property
    def may_scan_further(self) -> bool:
        """Whether the log may be scanned for more jobs.

        The limits stop the scan only once it has passed all restored or previously scanned offsets.
        """
        if self.buckets.barriers:
            return self.end < self._barrier
        return self._has_room or self.end < self._loaded_end

    def add_scanned(
        self,
        end: Offset,
        offsets: Sequence[Offset],
        delayed: dict[Offset, int],
        now_ms: int,
        keys: Sequence[KeyName] = (),
    ) -> None:
        """Add the result of a log scan from ``next_scan_offset`` up to ``end``.

        The records at ``offsets`` become jobs. The other offsets have nothing to deliver, and count as done.
        ``delayed`` has the delivery time (ms) of each delayed record. ``keys`` is empty if none has a key.
        """
        at = self.end
        if self.buckets.barriers:
            end = min(end, self._barrier)
            offsets = offsets[: bisect_left(offsets, end)]
        if (
            offsets
            and offsets[0] == at >= self._loaded_end
            and offsets[-1] + 1 == end == at + len(offsets)
            and not delayed
        ):
            self._add_fresh(at, keys or [None] * len(offsets))
            self.end = end
            return
        if offsets:
            self.count_keys()
        for index, offset in enumerate(offsets):
            if offset < at:
                continue
            if offset > at:
                self._nothing_at(at, Offset(offset - 1))
            at = Offset(offset + 1)
            if offset >= self._loaded_end or self._finished.state_of(offset) is None:
                self._add_job(offset, delayed.get(offset, 0), now_ms, keys[index] if keys else None)
        if end > at:
            self._nothing_at(at, Offset(end - 1))
        self.end = end
        self.advance()

    def _add_fresh(self, first: Offset, names: Sequence[KeyName]) -> None:
        """Add adjacent jobs without a delivery time, which are scanned for the first time."""
        if not self._fresh:
            self._fresh_from = first
        if (
            first == self._fresh_from + len(self._fresh)
            and len(self._fresh) + len(names) <= FRESH_MAX
            and self.keys.is_quiet
        ):
            self._fresh += names
        else:
            self.count_keys()
            self._add_adjacent(first, names)

    def _add_adjacent(self, first: int, names: Iterable[KeyName]) -> None:
        keys, parked = self.keys, self.keys.parked.all
        for name, equal in groupby(names):
            key, end = keys.get(name), first + len([*equal])
            if name in parked or ((key.waiting or key.aside) and self.stores_keys and keys.is_crowded(key, first)):
                self._park(key, first, end, 0, 0)
            else:
                keys.add(key, first, end)
            first = end

    def _add_job(self, offset: Offset, due_ms: int, now_ms: int, name: KeyName) -> None:
        key = self.keys.get(name)
        if offset >= self._loaded_end and self._put_away(offset, due_ms, now_ms, key):
            return
        if (job := self._jobs.get(offset)) is not None:
            job.key = key
            self.keys.postpone(key, job.postpones_key_ms)
            job.goes_last |= job.acquisition > 0 and 0 < job.not_before_ms <= self.keys.postponed.get(name, 0)
            self._place(offset, job)
            self.keys.update(key)
        elif due_ms > now_ms:
            self._jobs[offset] = job = InFlightRecord(key=key)
            self._make_available(offset, job, due_ms, now_ms)
        else:
            self.keys.add(key, offset, offset + 1)

    def _put_away(self, offset: Offset, due_ms: int, now_ms: int, key: Key) -> bool:
        """Park a job that is scanned for the first time, or put it into a bucket. Returns False if it does neither."""
        keys, parked = self.keys, self.keys.parked.all.get(key.name)
        fits_bucket = bool(due_ms) and (key.name is None or not keys.limits.ordered)
        if parked is not None and due_ms <= parked.latest_ms:
            if fits_bucket:
                self.buckets.pass_over(due_ms, key.name)
            self._park(key, offset, offset + 1, due_ms, now_ms)
            return True
        is_in_bucket = fits_bucket and self._add_to_bucket(offset, due_ms, now_ms, key)
        # A parked job that is not due holds back its key, which is right only in an ordered queue.
        may_park = self.stores_keys and not is_in_bucket and (due_ms <= now_ms or not fits_bucket)
        if may_park and (keys.is_crowded(key, offset) if parked is None else due_ms < parked.bound_ms):
            self._park(key, offset, offset + 1, due_ms, now_ms)
            return True
        if parked is not None:
            keys.parked.pass_over(parked, due_ms)
        if is_in_bucket:
            keys.update(key)
        return is_in_bucket

    def _nothing_at(self, first: Offset, last: Offset) -> None:
        """Mark the offsets from ``first`` to ``last`` as done, because they have no record to deliver."""
        if first < self._loaded_end:
            among = range(first, last + 1) if last - first < len(self._jobs) else self._jobs
            for offset in [Offset(each) for each in among if first <= each <= last and each in self._jobs]:
                self.gone(offset)
        self._finished.fill(first, last, keep=self.archiving)
        if first > self.start:  # ``start`` may stay for long, and each transaction marker would split the stored ranges
            self._change_range(first, last)

    def gone(self, offset: Offset) -> None:
        """Count a job as done, because its record was removed. An archiving job stays, to get its dead letter."""
        job = self._job(offset)
        if job is None or job.stage is not RecordState.ARCHIVING:
            self._finish(offset, job)

    def removed(self, offset: Offset) -> None:
        """Count a just acquired job as done, because its record was removed, and advance the start offset."""
        self.gone(offset)
        self.advance()

    def trim(self, log_start: Offset) -> int:
        """Count all jobs below ``log_start`` as done, since they are deleted. Returns how many were unfinished."""
        if log_start <= self.start:
            return 0
        waiting = log_start - self.start - self._finished.count_below(log_start)
        waiting += self.buckets.trim(log_start) + self.keys.parked.trim(log_start)
        expired = max(0, waiting - sum(offset < log_start for offset in self.archiving))
        self._count_trimmed(expired)
        if expired:
            self.scan_again()  # it also moves the jobs of all runs to ``_jobs``
        for offset in [offset for offset in self._jobs if offset < log_start and offset not in self.archiving]:
            self._finish(offset, self._jobs[offset])
        if self.start < log_start:
            self._finished.fill(self.start, Offset(log_start - 1), keep=self.archiving)
            self._change(Offset(log_start - 1))
        self.end = max(self.end, log_start)
        self.advance()
        return expired

    def _count_trimmed(self, count: int) -> None:
        self.counts["expired"] += count
        self.trimmed += count

    def count_waiting(self, log_start: Offset, log_end: Offset, now_ms: int) -> int:
        """Estimate how many jobs of the log wait for a worker. Offset gaps not yet scanned count as jobs."""
        return max(
            0, self.backlog(log_start, log_end)[0] - self.held - self.count_delayed(now_ms) - len(self.archiving)
        )

    def backlog(self, log_start: Offset, log_end: Offset) -> tuple[int, int]:
        """Return the number of unfinished jobs in the log, and of those that were deleted and await ``trim``."""
        expired = log_start - self.start - self._finished.count_below(log_start) if log_start > self.start else 0
        if log_start > self.start:
            expired += self.buckets.count_below(log_start) + self.keys.parked.count_below(log_start)
        return max(0, log_end - self.start - self._finished_count - expired), expired

    def first_due(self, now_ms: int) -> Offset:
        """Return the first job that is held or may be acquired, or else the first one that is not scanned yet."""
        held = (offset for offset, job in self._jobs.items() if job.stage is RecordState.HELD) if self.held else ()
        firsts = [
            *self.keys.first_in_line(),
            *([self._fresh_from] if self._fresh else []),
            *islice(
                (each.offsets[0] if each.offsets else each.first for each in self.buckets.all if each.due_ms <= now_ms),
                1,
            ),
            *islice((run.first for run in self._runs), 1),
        ]
        return Offset(min(chain(held, firsts), default=self._finished.end_of(self.end)))

    # --- acquisition --------------------------------------------------------------------------------------------------

    @property
    def _capacity(self) -> int:
        return self._limits().locks_max - self.held - len(self.archiving)

    @property
    def has_available(self) -> bool:
        """Whether a job can be acquired now."""
        return bool(self.keys.in_line or self._fresh) and self._capacity > 0 and not self._awaits_scan

    def has_enough(self, wanted: int) -> bool:
        """Return whether a fetch of ``wanted`` jobs need not wait for a further scan. This is an estimate."""
        keys = self.keys
        offered = keys.in_line if keys.limits.running_max or keys.limits.rate else keys.waiting + keys.parked.size
        return self._capacity <= 0 or (offered + len(self._fresh) >= wanted and self.has_available)

    @property
    def took_turns(self) -> bool:
        """Whether the last call of ``acquire`` chose among several keys."""
        return any(key is not self._turns[0] for key in self._turns)

    def acquire(
        self,
        member: str,
        count: int,
        *,
        careful: bool = False,
        batch_end: Callable[[Offset], Offset] | None = None,
    ) -> list[AcquiredRange]:
        """Acquire up to ``count`` available jobs for a worker, as their keys take turns. The result is sorted.

        A job whose locks have expired is delivered with few others, to any worker: see ``_together_after_expiries``.
        With ``careful``, each attempt from half of the limit on halves the number of jobs, and a last attempt comes
        alone, because some workers release all their jobs when a single one fails. ``batch_end`` returns the end of the
        batch that contains a job. If it is given, the worker may get more than ``count`` jobs, to complete a batch.
        """
        limits, keys, before = self._limits(), self.keys, self.held
        acquired_ranges: list[AcquiredRange] = []
        new: list[tuple[int, int]] = []
        self._turns = []
        if not self.has_available:
            return []
        if keys.is_quiet and len(self._fresh) <= min(count, self._capacity):
            return [self._acquire_fresh(member)]
        self.count_keys()
        while keys.in_line and (left := min(count + before, limits.locks_max - len(self.archiving)) - self.held) > 0:
            key = keys.next
            offset = keys.next_offset(key)
            assert offset is not None
            job = self._jobs.get(Offset(offset))
            if job is None:
                if keys.in_line == 1 and batch_end is not None:
                    left = self._to_end_of_batch(key, offset, left, batch_end)
                self._acquire_new(key, offset, left, new)
            elif self._is_spent(job):
                keys.take(key, 1)
                self._dead_letter(Offset(offset), job, "it was tried as often as the group allows")
            else:
                together = _together_after_expiries(job, limits.attempts_max)
                if careful and job.attempts:
                    count = min(count, together or TOGETHER_MAX, _together(job.attempts + 1, limits.attempts_max))
                if self.held - before >= (count := min(count, together or count)):
                    break
                acquired_ranges.append(self._acquire_again(key, Offset(offset), job, member, together))
        for first, last in _joined(new):
            self._runs.add(AcquiredRun(first, last, member))
            self._changed.append((first, last))
            acquired_ranges.append(AcquiredRange(first, last, 1, 1, limits.attempts_max <= 1))
        return sorted(acquired_ranges)

    def _acquire_fresh(self, member: str) -> AcquiredRange:
        names, self._fresh, self._has_uncounted_runs = self._fresh, [], True
        first, last = self._fresh_from, Offset(self._fresh_from + len(names) - 1)
        self.held += len(names)
        self._runs.add(AcquiredRun(first, last, member, None, names, first))
        self._changed.append((first, last))
        return AcquiredRange(first, last, 1, 1, self._limits().attempts_max <= 1)

    def _to_end_of_batch(self, key: Key, first: int, count: int, batch_end: Callable[[Offset], Offset]) -> int:
        """Return ``count``, or a little more if so many jobs from ``first`` on end with a batch."""
        parked = self.keys.parked.all.get(key.name)
        ranges = parked.cached if parked is not None and parked.first == first else key.ready
        if first + count >= ranges[1]:
            return count
        whole = batch_end(Offset(first + count - 1)) - first
        return whole if whole <= self._capacity and whole - count <= count // 2 else count

    def _acquire_new(self, key: Key, offset: int, most: int, new: list[tuple[int, int]]) -> None:
        """Give a key one turn with its never delivered jobs from ``offset`` on, and append their range to ``new``."""
        keys = self.keys
        most = 1 if keys.in_line > 1 else keys.room(key, most)
        if key.waiting and key.ready[0] == offset:
            if most > 1 and self._jobs:
                following = range(offset + 1, min(offset + most, key.ready[1]))
                most = next(filter(self._jobs.__contains__, following), offset + most) - offset
            first, end = keys.take(key, most)
        else:
            first, end = self._unpark(key, keys.parked.all[key.name], most)
            if first == end:
                return
        if key.name is not None:
            for number in range(first, end):
                self._run_keys[number] = key
        self.held += end - first
        keys.begin(key, end - first)
        self._turns.append(key)
        new.append((first, end))

    def _unpark(self, key: Key, parked: ParkedKey, most: int) -> tuple[int, int]:
        """Remove adjacent jobs from a parked key, and return their range. A job that is not due is delayed instead."""
        due_ms = parked.times.get(parked.first, 0)
        first, end = self.keys.parked.take(parked, most)
        self._finished.remove(offset := Offset(first), end - first)
        if due_ms <= self.keys.now_ms:
            return first, end
        self._change(offset)
        self._jobs[offset] = job = InFlightRecord(key=key)
        self._make_available(offset, job, due_ms, self.keys.now_ms)
        return first, first

    def _acquire_again(
        self, key: Key, offset: Offset, job: InFlightRecord, member: str, together: int
    ) -> AcquiredRange:
        self.keys.take(key, 1)
        self.keys.begin(key, 1)
        self._turns.append(key)
        job.acquisition += 1
        job.goes_last = False
        job.stage, job.until_s, job.member = RecordState.HELD, None, member
        self.held += 1
        self._change(offset)
        is_last = job.attempts >= self._limits().attempts_max
        return AcquiredRange(offset, offset, job.acquisition, job.attempts, is_last, together)

    def _is_spent(self, job: InFlightRecord) -> bool:
        """Return whether a job has used all its attempts. The limit may have been lowered since its last one."""
        return job.attempts >= self._limits().attempts_max or job.acquisition >= ACQUISITIONS_MAX

    def unacquire(self, jobs: Sequence[AcquiredRange]) -> None:
        """Undo acquisitions whose jobs will not be sent. There must be no await between ``acquire`` and this call."""
        if not jobs:
            return
        self.count_keys()
        for acquired in reversed(jobs):
            self.held -= acquired.size
            if (run := self._runs.find(acquired.first)) is not None:
                self._runs.cut(run, acquired.first, acquired.last)
            for offset in map(Offset, range(acquired.first, acquired.last + 1)):
                if run is None:
                    job = self._jobs[offset]
                    job.acquisition -= 1
                    job.stage, key = RecordState.AVAILABLE, job.key
                else:
                    key = self._run_keys.pop(offset, None) or self.keys.get(None)
                assert key is not None
                self.keys.add(key, offset, offset + 1)
                self.keys.begin(key, -1)
        self.keys.to_front(reversed(self._turns))

    def begin_locks(self, jobs: Sequence[AcquiredRange], now_s: float) -> None:
        """Start the lock timeouts of acquired jobs, now that their response is being sent."""
        until_s = now_s + self._limits().lock_s + GRACE_S
        for acquired in jobs:
            self.counts["taken"] += acquired.size
            at = acquired.first
            while at <= acquired.last:
                held: AcquiredRun | InFlightRecord | None = self._runs.find(at)
                last = at
                if isinstance(held, AcquiredRun):
                    last = min(held.last, acquired.last)
                else:
                    held = self._jobs.get(at)
                    if held is None or held.stage is not RecordState.HELD or held.acquisition != acquired.acquisition:
                        at = Offset(at + 1)
                        continue
                if held.until_s is None:
                    self._end_later(until_s, range(at, last + 1))
                held.until_s = until_s
                at = Offset(last + 1)

    # --- acknowledgement ----------------------------------------------------------------------------------------------

    def acknowledge(
        self,
        offset: Offset,
        how: AcknowledgeType,
        now_s: float,
        now_ms: int,
        *,
        acquisition: int | None = None,
        member: str | None = None,
        delay_ms: int | None = None,
        reason: str = "",
        whole_key: bool = False,
    ) -> bool:
        """Apply a worker's acknowledgement of one job. Returns False if it is refused, because the lock was lost.

        The worker identifies itself by ``acquisition`` or by ``member``. A delay of None means the group's backoff.
        With ``whole_key``, RETRY or POSTPONE also postpones all other jobs with the same key: for the delay, or else
        for the group's first backoff, since the job's own attempts say nothing about those jobs.
        """
        if offset < self.start:
            return offset not in self._latest_dead if how is AcknowledgeType.ACK else how is not AcknowledgeType.RENEW
        job = self._job(offset)
        if job is None:
            state = self._finished.state_of(offset)
            return (state is StoredState.DONE and how is AcknowledgeType.ACK) or (
                state is StoredState.DEAD and how is AcknowledgeType.REJECT
            )
        if job.stage is RecordState.ARCHIVING:
            return how is AcknowledgeType.REJECT
        if job.stage is not RecordState.HELD or (acquisition is not None and acquisition != job.acquisition):
            return False
        if member is not None and member != job.member:
            return False
        if whole_key:
            key_ms = self._backoff_ms(1) if delay_ms is None else delay_ms
            if self._postpone_key(job, now_ms, now_ms + key_ms):
                how = AcknowledgeType.POSTPONE
        self._apply(offset, job, how, now_s, now_ms, delay_ms, reason)
        return True

    def _postpone_key(self, job: InFlightRecord, now_ms: int, until_ms: int) -> bool:
        """Postpone a job's key. Returns whether it was postponed already, so that another job has used an attempt."""
        self.keys.wake(now_ms)
        job.goes_last = until_ms > now_ms
        if job.key is None:
            job.postpones_key_ms = until_ms
            return False
        was_postponed = job.key.name in self.keys.postponed
        self.keys.postpone(job.key, until_ms)
        return was_postponed

    def end_postponement(self, name: bytes, now_ms: int) -> None:
        """End a key's postponement, and the retry delays of its jobs, among which is the one that has caused it."""
        self.keys.wake(now_ms)
        self.keys.postponed.pop(name, None)
        self.keys.changed[name] = None
        key = self.keys.get(name)
        for offset in map(Offset, list(key.aside)):
            if (job := self._jobs[offset]).not_before_ms and job.acquisition:
                self._change(offset)
                self._end_delay(offset, job)
        self.keys.update(key)

    def _apply(
        self,
        offset: Offset,
        job: InFlightRecord,
        how: AcknowledgeType,
        now_s: float,
        now_ms: int,
        delay_ms: int | None,
        reason: str,
    ) -> None:
        self.counts[how.value] += 1
        if how is AcknowledgeType.RENEW:
            self._lock(offset, job, now_s)
        elif how is AcknowledgeType.ACK:
            self._finish(offset, job)
            self.advance()
        elif how is AcknowledgeType.REJECT:
            self._let_go(offset, job)
            self._dead_letter(offset, job, reason or "the worker has rejected it")
        elif how is AcknowledgeType.RETRY:
            self._change(offset)
            self._fail(offset, job, now_ms, delay_ms, reason or "its last attempt failed")
        else:
            self._release_uncounted(offset, job, now_ms, delay_ms if how is AcknowledgeType.POSTPONE else 0)

    def _release_uncounted(self, offset: Offset, job: InFlightRecord, now_ms: int, delay_ms: int | None) -> None:
        delay_ms = self._backoff_ms(job.attempts) if delay_ms is None else delay_ms
        job.uncounted += 1
        self._let_go(offset, job)
        self._change(offset)
        self._make_available(offset, job, now_ms + delay_ms, now_ms)

    def accept_range(self, first: Offset, last: Offset, *, acquisition: int | None, member: str | None) -> bool:
        """Accept adjacent jobs together: the fast path of ``acknowledge`` with ACK.

        If the worker does not hold all of them, nothing changes and False is returned.
        """
        runs: list[tuple[AcquiredRun, Offset, Offset]] = []
        single: list[Offset] = []
        at = first
        while at <= last:
            run = self._runs.find(at)
            if run is not None:
                if acquisition not in (None, 1) or member not in (None, run.member):
                    return False
                runs.append((run, at, min(last, run.last)))
                at = Offset(run.last + 1)
                continue
            job = self._jobs.get(at)
            if job is None or job.stage is not RecordState.HELD:
                return False
            if acquisition not in (None, job.acquisition) or member not in (None, job.member):
                return False
            single.append(at)
            at = Offset(at + 1)
        for run, begin, end in runs:
            self._runs.cut(run, begin, end)
            if run.names is None:
                self._end_running(begin, end)
        for offset in single:
            if (key := self._jobs.pop(offset).key) is not None:
                key.running -= 1
                self.keys.update(key)
        self.held -= last - first + 1
        self.counts[AcknowledgeType.ACK.value] += last - first + 1
        self._changed.append((first, last))
        self._finished.add(first, last)
        self.advance()
        return True

    def _end_running(self, first: Offset, last: Offset) -> None:
        """Tell their keys that these jobs of a run are finished."""
        keys, keyless = self.keys, last + 1 - first
        for key in map(self._run_keys.pop, range(first, last + 1) if self._run_keys else (), repeat(None)):
            if key is not None:
                keyless -= 1
                key.running -= 1
                keys.update(key)
        if keyless:
            keys.get(None).running -= keyless
            keys.update(keys.get(None))

    def _fail(self, offset: Offset, job: InFlightRecord, now_ms: int, delay_ms: int | None, reason: str) -> None:
        self._let_go(offset, job)
        if job.attempts >= self._limits().attempts_max:
            self._dead_letter(offset, job, reason)
            return
        delay_ms = self._backoff_ms(job.attempts) if delay_ms is None else delay_ms
        self._make_available(offset, job, now_ms + delay_ms if delay_ms else 0, now_ms)

    def _backoff_ms(self, attempts: int) -> int:
        """Return the delay before the next attempt, which doubles each time. Up to a half of it is random."""
        limits = self._limits()
        delay_s = exponential_s(attempts - 1, limits.retry_s, max(limits.retry_s_max, limits.retry_s))
        return int(delay_s * 1000 * (1 - self._jitter() / 2))

    def expire(self, now_s: float, now_ms: int, delays_max: float = inf) -> None:
        """Release the jobs whose locks have expired, and make up to ``delays_max`` due delayed jobs available.

        A lock's expiry is written to the share coordinator only after a job's last attempt, or if keys have a limit of
        running jobs. Otherwise the write of the next acquisition implies the expiry.
        """
        self._woken_ms = now_ms
        self.keys.wake(now_ms)
        while self._locks and self._locks[0][0] <= now_s:
            for offset in map(Offset, heappop(self._locks)[2]):
                job = self._job(offset) if offset >= self.start else None
                if job is None or job.stage is not RecordState.HELD or job.until_s is None:
                    continue
                if job.until_s > now_s:
                    self._end_later(job.until_s, (offset,))
                    continue
                self.counts["timeout"] += 1
                job.expiries += 1
                self._fail(offset, job, now_ms, None, "its worker did not settle it in time")
        while self._times and self._times[0][0] <= now_ms and delays_max > 0:
            delays_max -= 1
            time_ms, offset = heappop(self._times)
            job = self._jobs.get(offset)
            if job is not None and job.stage is RecordState.AVAILABLE and job.not_before_ms == time_ms:
                self._end_delay(offset, job)

    def _end_delay(self, offset: Offset, job: InFlightRecord) -> None:
        job.not_before_ms = 0
        self.delayed -= 1
        if job.key is None:
            return
        if job.goes_last and job.key.name is not None and not self.keys.limits.ordered:
            self.count_keys()
            self.keys.add_last(job.key, offset, self.end)
        else:
            self.keys.end_aside(job.key, offset)
            self.keys.add(job.key, offset, offset + 1)
        self.keys.update(job.key)

    @property
    def next_lock_s(self) -> float:
        """A lower bound for the time at which the next lock expires. Infinite if no expiry is scheduled."""
        return self._locks[0][0] if self._locks else inf

    def next_event(self, now_s: float, now_ms: int) -> float | None:
        """Return the monotonic time of the next lock or delay timer, when ``expire`` is due, or None without timers."""
        times = [self._locks[0][0]] if self._locks else []
        times += [now_s + max(0, heap[0][0] - now_ms) / 1000 for heap in (self._times, self.keys.timers) if heap]
        if (bucket := self.buckets.earliest) is not None and bucket.wake_ms > self._woken_ms:
            times.append(now_s + max(0, bucket.wake_ms - now_ms) / 1000)
        return min(times, default=None)

    # --- dead letters ------------------------------------------------------------------------------------------------

    def dead_lettered(self, offset: Offset) -> None:
        """Mark an archiving job as dead, because its dead letter is committed."""
        job = self.archiving.pop(offset, None)
        if job is not None:
            if job.key is not None:
                self.keys.end_aside(job.key, offset)
            self._change(offset)
            self._end_dead(offset)

    def revive(self, offset: Offset, acquisition: int, now_ms: int) -> bool:
        """Make a dead job available again, and reset its attempt count. Returns False if it is not dead.

        ``acquisition`` is the number of times that it was acquired, from its dead letter. The scan begins again, to
        find the job's key.
        """
        if offset in self._jobs or (offset >= self.start and self._finished.state_of(offset) is not StoredState.DEAD):
            return False
        if self.end > self.start:
            self.scan_again()
        self._loaded_end = max(self._loaded_end, self.end)
        if offset < self.start:
            # The jobs in between were finished only by being below ``start``. They must not be delivered again,
            # and count as dead, since any of them may be revived next.
            if offset + 1 < self.start:
                self._finished.add(Offset(offset + 1), Offset(self.start - 1), is_dead=True)
                self._also_changed.append(StateBatch(Offset(offset + 1), Offset(self.start - 1), StoredState.DEAD, 1))
            self.start = self.end = offset
        else:
            self._finished.remove(offset)
        self._latest_dead.pop(offset, None)
        job = self._jobs[offset] = InFlightRecord(acquisition, acquisition)
        self._change(offset)
        self._make_available(offset, job, 0, now_ms)
        return True


def _joined(ranges: list[tuple[int, int]]) -> list[tuple[Offset, Offset]]:
    """Sort ranges that are given by their first offsets and ends, and join adjacent ones. Returns firsts and lasts."""
    bounds: list[int] = []
    for first, end in sorted(ranges):
        if bounds and bounds[-1] == first:
            bounds[-1] = end
        else:
            bounds += first, end
    return [(Offset(first), Offset(end - 1)) for first, end in batched(bounds, 2, strict=True)]


def _job_of(run: AcquiredRun) -> InFlightRecord:
    return InFlightRecord(1, 0, RecordState.HELD, 0, run.until_s, run.member)


def _together_after_expiries(job: InFlightRecord, attempts_max: int) -> int:
    """Return the most jobs that a worker may hold together with the next attempt of ``job``, or 0 for no limit.

    If a worker dies, all its locks expire, and any of its jobs may be the cause. From a job's second expiry on, the
    limit halves with each attempt. After any expiry the last attempt runs alone, so only the culprit ends as dead.
    """
    left = attempts_max - job.attempts - 1
    if not job.expiries or (job.expiries == 1 and left):
        return 0
    return 1 << min(left, 6)


def _together(attempt: int, attempts_max: int) -> int:
    """Return the most jobs that a delivery may have if one is on this attempt. It shrinks, to isolate poison jobs."""
    if attempt >= attempts_max:
        return 1
    half = attempts_max // 2
    return TOGETHER_MAX if attempt <= half else max(1, TOGETHER_MAX >> (attempt - half))
