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
wait in ``DelayBuckets``, and enter this table when they are due.

Invariants:

* Only the current acquisition, or the member that has it, can acknowledge a held job. A repeated ACK of a done job, or
  REJECT of an archiving or dead one, succeeds without effect, as does anything but RENEW below ``start``. But an
  ACK of a job that this leader remembers as dead is refused there too.
* ``start`` passes only finished jobs, and only ``revive`` lowers it.
* No job is acquired while ``locks_max`` jobs are held or archiving.
* In an ordered queue, only the first unfinished job of a key is acquired, and only while no other one is held. So
  nothing is acquired until the scan has shown the keys of all held jobs. See ``KeyOrder``.
* An event changes this state at once, and ``write`` returns the changes for the share coordinator. ``SharePartition``
  responds only when they are committed.
"""

from bisect import bisect_left
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterator, Sequence
from heapq import heappop, heappush
from itertools import chain, islice
from math import inf

from ottla.common.backoff import exponential_s
from ottla.log.model import Offset
from ottla.protocol.jobs import BLOCKED_MAX, DELAYED_MAX

from ..peers.coordinator_messages import BUCKET_STATES, StateBatch, StateResult, StoredState, merged
from .delay_buckets import BUCKET_JOBS_MAX, Bucket, BucketScan, DelayBuckets
from .key_order import KeyOrder
from .limits import ShareLimits
from .record_states import (
    AcknowledgeType,
    AcquiredRange,
    AcquiredRun,
    AcquiredRuns,
    FinishedRanges,
    InFlightRecord,
    RecordState,
    StateUpdate,
    UndeliveredRanges,
)

GRACE_S = 1.0
"""A lock expires this much later than the worker expects, to allow for the response's latency."""
REASON_BYTES_MAX = 1_000
"""A dead letter's stored reason is cut to this size, so that the largest possible snapshot fits into a batch."""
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
    """

    def __init__(
        self,
        start: Offset,
        limits: Callable[[], ShareLimits],
        jitter: Callable[[], float],
        counts: Counter[str] | None = None,
    ) -> None:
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
        # state begins to differ. Invariant: no offset is in more than one of ``_jobs``, ``_finished``, ``_runs`` and
        # ``new``.
        self._runs = AcquiredRuns()
        self.new = UndeliveredRanges()
        # Three heaps: jobs of ``_jobs`` that can be acquired, the ends of delays, and the ends of locks. An entry stays
        # when its job changes, so each use checks the job's state again.
        self._available: list[Offset] = []
        self._times: list[tuple[int, Offset]] = []
        self._locks: list[tuple[float, int, Sequence[int]]] = []  # the end, a number that breaks ties, and the offsets
        self._locks_begun = 0
        self._changed: list[tuple[Offset, Offset]] = []
        self._also_changed: list[StateBatch] = []
        self._loaded_end = start  # jobs below it may be known from the stored state, or from an earlier scan
        # Invariant: with an order, ``new`` and ``_runs`` are empty, and a blocked job is in ``_jobs`` only if it has a
        # delay or was acquired before.
        self.order = KeyOrder() if limits().ordered else None
        self._held_end = start  # with an order, the keys of the held jobs are known once the scan has reached it

    def acquired_records(self) -> Iterator[tuple[Offset, InFlightRecord]]:
        for offset, job in self._jobs.items():
            if job.stage is RecordState.HELD:
                yield offset, job
        for run in self._runs:
            for number in range(run.first, run.last + 1):
                yield Offset(number), _job_of(run)

    def _job(self, offset: Offset) -> InFlightRecord | None:
        """Return a job's own state object, or None if the job is finished or needs none yet.

        A job that is part of an AcquiredRun is split off, so that its state can change alone.
        """
        job = self._jobs.get(offset)
        if job is None and (run := self._runs.find(offset)) is not None:
            self._runs.cut(run, offset, offset)
            job = self._jobs[offset] = _job_of(run)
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
            heappush(self._available, offset)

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
        if self.order is not None and (first := self.order.unlock(offset)) is not None:
            self._change(offset)  # also an expiry, or the next leader would restore two locks of this key
            self._offer(first)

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
        del self._jobs[offset]
        self._finished.add(offset, offset, is_dead=True)
        self._latest_dead[offset] = None
        if len(self._latest_dead) > DEAD_REMEMBERED:
            self._latest_dead.popitem(last=False)
        self._release_key(offset)
        self._advance()

    def _begin_archiving(self, offset: Offset, job: InFlightRecord, reason: str) -> None:
        job.stage, job.reason = RecordState.ARCHIVING, reason
        self.archiving[offset] = job

    def _finish(self, offset: Offset, job: InFlightRecord | None) -> None:
        if job is not None:
            del self._jobs[offset]
            if job.stage is RecordState.HELD:
                self.held -= 1
            elif job.not_before_ms:
                self.delayed -= 1
        self._change(offset)
        self._finished.add(offset, offset)
        self._release_key(offset)

    def _advance(self) -> None:
        """Move ``start`` forward to the first unfinished job."""
        after = self._finished.end_of(self.start)
        if self.buckets.size:
            after = min(after, next(iter(self.buckets.all)).first)
        if after > self.start:
            self.start = after
            self._finished.drop_below(after)
            self.end = max(self.end, after)

    # --- the order of keys -------------------------------------------------------------------------------------------

    def _offer(self, offset: Offset) -> None:
        """Queue the first unfinished job of a key for acquisition. It is acquired only once it is available."""
        if offset not in self._jobs:
            self._jobs[offset] = InFlightRecord()
        heappush(self._available, offset)

    def _release_key(self, offset: Offset) -> None:
        """In an ordered queue, unblock the next job that has the same key as the finished job at ``offset``."""
        if self.order is not None:
            following = self.order.finish(offset, self._is_finished)
            for first in {following, self.order.unlock(offset)} - {None}:
                self._offer(first)  # type: ignore[arg-type]

    def _is_finished(self, offset: Offset) -> bool:
        return offset < self.start or self._finished.state_of(offset) is not None

    def scan_again(self) -> None:
        """Restart the scan at the start offset with the group's current ordering setting. Stored job states stay."""
        for run in list(self._runs):
            for offset in range(run.first, run.last + 1):
                self._job(Offset(offset))
        self.order = KeyOrder() if self._limits().ordered else None
        self.buckets.set_ordered(is_ordered=self.order is not None)
        self.new, self._available = UndeliveredRanges(), [] if self.order is not None else sorted(self._jobs)
        self._loaded_end, self.end = max(self._loaded_end, self.end), self.start
        self._held_end = Offset(max((offset + 1 for offset, _ in self.acquired_records()), default=self.start))

    @property
    def is_look_ahead_full(self) -> bool:
        return self.order is not None and self.order.blocked >= BLOCKED_MAX

    @property
    def needs_keys(self) -> bool:
        return self.order is not None

    # --- delay buckets -----------------------------------------------------------------------------------------------

    @property
    def has_delays(self) -> bool:
        return bool(self.delayed or self.buckets.size)

    @property
    def has_too_many_delays(self) -> bool:
        return self.delayed + len(self.buckets.all) - len(self.buckets.barriers) >= DELAYED_MAX

    def count_delayed(self, now_ms: int) -> int:
        """Return the number of jobs that are known not to be due."""
        return self.delayed + self.buckets.count_delayed(now_ms)

    def _add_to_bucket(self, offset: Offset, due_ms: int, now_ms: int) -> bool:
        """Put a job that is scanned for the first time into a bucket, if it belongs there."""
        uses_buckets = self.buckets.size or self.delayed >= BUCKETS_FROM
        if not (uses_buckets and self.buckets.add(offset, due_ms, now_ms)):
            return False
        self._finished.add(offset, offset)
        self._change(offset)
        return True

    def release_due(self, now_ms: int, wanted: int) -> bool:
        """Move due jobs out of their buckets until ``wanted`` jobs are available. Returns whether it made progress.

        It stops at an unloaded bucket. The caller then completes ``buckets.scan``, and calls this again.
        """
        buckets, left, self._woken_ms = self.buckets, BUCKET_JOBS_MAX, now_ms
        if has_loaded := buckets.scan is not None and not buckets.scan.may_scan_further:
            self._count_trimmed(buckets.finish_scan())
        while left > 0 and (bucket := self._needed_bucket(now_ms, wanted)) is not None:
            if not bucket.times:
                buckets.scan = buckets.scan or BucketScan(bucket)
                break
            for number, due_ms in buckets.take(bucket, now_ms):
                self._finished.remove(offset := Offset(number))
                job = self._jobs[offset] = InFlightRecord()
                self._change(offset)
                self._make_available(offset, job, due_ms, now_ms)
                if self.order is not None and bucket.is_keyless:
                    self.order.add(offset, None, is_locked=False)
                left -= 1
        self._advance()
        return has_loaded or left < BUCKET_JOBS_MAX

    def _needed_bucket(self, now_ms: int, wanted: int) -> Bucket | None:
        self._drop_unavailable()
        has_demand = len(self._available) < wanted
        if self.buckets.barriers and self.next_scan_offset >= self._barrier:
            has_room = not (self.has_too_many_delays or self.is_look_ahead_full)
            if (has_demand and has_room) or self.end < self._held_end:
                return next(iter(self.buckets.barriers))
        if self.delayed >= DELAYED_MAX:  # each further job that fails would enlarge the stored state
            return None
        bucket = self.buckets.earliest
        return bucket if has_demand and bucket is not None and bucket.wake_ms <= now_ms else None

    @property
    def _barrier(self) -> Offset:
        """The offset at which the scan of an ordered queue must wait. Only valid if there are barriers."""
        return next(iter(self.buckets.barriers)).first

    # --- writing -----------------------------------------------------------------------------------------------------

    @property
    def is_changed(self) -> bool:
        """Whether there are changes that the last write did not contain."""
        return bool(self._changed or self._also_changed or self.buckets.changed)

    def write(self) -> StateUpdate:
        """Return the changes since the last call, as the next numbered write for the share coordinator."""
        self.number += 1
        jobs: list[StateBatch] = []
        at = self.start
        for first, last in sorted(self._changed):
            at = max(at, first)
            while at <= last:
                now = self._stored(at, last)
                if now is not None:
                    jobs.append(now)
                at = Offset(at + 1 if now is None else now.last + 1)
        jobs = self._also_changed + merged(jobs) + self.buckets.write()
        self._changed, self._also_changed = [], []
        return StateUpdate(self.number, self.start, tuple(jobs), self._finished_count)

    @property
    def _finished_count(self) -> int:
        return max(0, len(self._finished) - self.buckets.size)

    def _stored(self, first: Offset, last: Offset) -> StateBatch | None:
        """Return a StateBatch for the jobs from ``first`` to at most ``last``. None if ``first`` was never acquired."""
        run = self._runs.find(first)
        if run is not None:
            return StateBatch(first, min(last, run.last), StoredState.AVAILABLE, 1, held=True)
        job = self._jobs.get(first)
        if job is None:
            state = self._finished.state_of(first)
            end = Offset(min(last + 1, self._finished.end_of_range(first)))
            return None if state is None else StateBatch(first, Offset(end - 1), state, 1)
        if job.stage is RecordState.ARCHIVING:
            reason = job.reason.encode()[:REASON_BYTES_MAX].decode(errors="ignore")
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
        for jobs in stored.jobs:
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
        self._advance()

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

        Too many delayed or blocked jobs stop the scan, once it has passed all restored or previously scanned offsets.
        """
        if self.buckets.barriers:
            return self.end < self._barrier
        return not (self.has_too_many_delays or self.is_look_ahead_full) or self.end < self._loaded_end

    def add_scanned(
        self,
        end: Offset,
        offsets: Sequence[Offset],
        delayed: dict[Offset, int],
        now_ms: int,
        keys: Sequence[bytes | None] = (),
    ) -> None:
        """Add the result of a log scan from ``next_scan_offset`` up to ``end``.

        The records at ``offsets`` become jobs. The other offsets have nothing to deliver, and count as done.
        ``delayed`` has the delivery time (ms) of each delayed record. Only an ordered queue needs ``keys``.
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
            and self.order is None
        ):
            self.new.add(at, end)
            self.end = end
            return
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
        self._advance()

    def _add_job(self, offset: Offset, not_before_ms: int, now_ms: int, key: bytes | None) -> None:
        fits_bucket = not_before_ms and offset >= self._loaded_end and (key is None or self.order is None)
        if fits_bucket and self._add_to_bucket(offset, not_before_ms, now_ms):
            return
        job = self._jobs.get(offset)
        if job is None and not_before_ms > now_ms:
            self._jobs[offset] = job = InFlightRecord()
            self._make_available(offset, job, not_before_ms, now_ms)
        if self.order is not None:
            if self.order.add(offset, key, is_locked=job is not None and job.stage is RecordState.HELD):
                self._offer(offset)
        elif job is None:
            self.new.add(offset, Offset(offset + 1))

    def _nothing_at(self, first: Offset, last: Offset) -> None:
        """Mark the offsets from ``first`` to ``last`` as done, because they have no record to deliver."""
        if first < self._loaded_end:
            among = range(first, last + 1) if last - first < len(self._jobs) else self._jobs
            for offset in [Offset(each) for each in among if first <= each <= last and each in self._jobs]:
                self.gone(offset)
        self._finished.fill(first, last, keep=self.archiving)
        if self.has_delays:  # ``start`` will stay for long, and each transaction marker would split the stored ranges
            self._change_range(first, last)

    def gone(self, offset: Offset) -> None:
        """Count a job as done, because its record was removed. An archiving job stays, to get its dead letter."""
        job = self._job(offset)
        if job is None or job.stage is not RecordState.ARCHIVING:
            self._finish(offset, job)

    def removed(self, offset: Offset) -> None:
        """Count a just acquired job as done, because its record was removed, and advance the start offset."""
        self.gone(offset)
        self._advance()

    def trim(self, log_start: Offset) -> int:
        """Count all jobs below ``log_start`` as done, since they are deleted. Returns how many were unfinished."""
        if log_start <= self.start:
            return 0
        waiting = log_start - self.start - self._finished.count_below(log_start) + self.buckets.trim(log_start)
        gone = [offset for offset in self._jobs if offset < log_start and offset not in self.archiving]
        expired = max(0, waiting - sum(offset < log_start for offset in self.archiving))
        self._count_trimmed(expired)
        if expired and self.order is not None:
            self.scan_again()
        for offset in gone:
            self._finish(offset, self._jobs[offset])
        self.held -= self._runs.drop_below(log_start)
        self.new.drop_below(log_start)
        if self.start < log_start:
            self._finished.fill(self.start, Offset(log_start - 1), keep=self.archiving)
            self._change(Offset(log_start - 1))
        self.end = max(self.end, log_start)
        self._advance()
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
        expired += self.buckets.count_below(log_start)
        return max(0, log_end - self.start - self._finished_count - expired), expired

    def first_due(self, now_ms: int) -> Offset:
        """Return the first job that is held or may be acquired, or else the first one that is not scanned yet."""
        self._drop_unavailable()
        held = (offset for offset, job in self._jobs.items() if job.stage is RecordState.HELD) if self.held else ()
        firsts = [
            *self._available[:1],
            *islice(
                (each.offsets[0] if each.offsets else each.first for each in self.buckets.all if each.due_ms <= now_ms),
                1,
            ),
            *islice((run.first for run in self._runs), 1),
            *islice(self.new.next if self.new else (), 1),
        ]
        return Offset(min(chain(held, firsts), default=self._finished.end_of(self.end)))

    # --- acquisition --------------------------------------------------------------------------------------------------

    @property
    def has_available(self) -> bool:
        """Whether a job can be acquired now."""
        if heap := self._available:
            self._drop_unavailable()
        if self.order is not None and self.next_scan_offset < self._held_end:
            return False
        return bool(heap or self.new) and self.held + len(self.archiving) < self._limits().locks_max

    def has_enough(self, wanted: int) -> bool:
        """Return whether scanning can stop: ``wanted`` jobs are available, or an ordered queue is at ``locks_max``."""
        if self.order is None:
            return len(self.new) >= wanted
        is_at_limit = self.held + len(self.archiving) >= self._limits().locks_max
        return is_at_limit or (self.has_available and len(self._available) >= wanted)

    def _drop_unavailable(self) -> None:
        heap = self._available
        while heap and not self._is_available(heap[0]):
            heappop(heap)

    def _is_available(self, offset: Offset) -> bool:
        job = self._jobs.get(offset)
        if job is None or job.stage is not RecordState.AVAILABLE or job.not_before_ms:
            return False
        return self.order is None or self.order.may_acquire(offset)

    def acquire(
        self,
        member: str,
        count: int,
        *,
        careful: bool = False,
        batch_end: Callable[[Offset], Offset] | None = None,
    ) -> list[AcquiredRange]:
        """Acquire up to ``count`` available jobs for a worker, the lowest offsets first.

        A job whose locks have expired is delivered with few others, to any worker: see ``_together_after_expiries``.
        With ``careful``, each attempt from half of the limit on halves the number of jobs, and a last attempt comes
        alone, because some workers release all their jobs when a single one fails. ``batch_end`` returns the end of the
        batch that contains a job. If it is given, the worker may get more than ``count`` jobs, to complete a batch.
        """
        limits = self._limits()
        acquired_ranges: list[AcquiredRange] = []
        left = count
        while left > 0 and self.has_available:
            if self.new and not (self._available and self._available[0] < self.new.next.start):
                acquired_ranges.append(self._acquire_new(member, left, limits, batch_end))
                left -= acquired_ranges[-1].size
                continue
            offset = heappop(self._available)
            job = self._jobs[offset]
            if self._is_spent(job):
                self._dead_letter(offset, job, "it was tried as often as the group allows")
                continue
            allowed = together = _together_after_expiries(job, limits.attempts_max)
            if careful and job.attempts:
                allowed = min(together or TOGETHER_MAX, _together(job.attempts + 1, limits.attempts_max))
            if allowed:
                if count - left >= allowed:
                    heappush(self._available, offset)
                    break
                left -= max(0, count - allowed)
                count = min(count, allowed)
            job.acquisition += 1
            job.stage, job.until_s, job.member = RecordState.HELD, None, member
            self.held += 1
            self._change(offset)
            acquired_ranges.append(
                AcquiredRange(
                    offset, offset, job.acquisition, job.attempts, job.attempts >= limits.attempts_max, together
                )
            )
            left -= 1
        return acquired_ranges

    def _acquire_new(
        self, member: str, count: int, limits: ShareLimits, batch_end: Callable[[Offset], Offset] | None
    ) -> AcquiredRange:
        """Acquire one range of never delivered jobs. The caller has checked that ``locks_max`` allows at least one."""
        new, capacity = self.new.next, limits.locks_max - self.held - len(self.archiving)
        first, end = Offset(new.start), min(new.stop, new.start + min(count, capacity))
        if batch_end is not None and end < new.stop:
            whole = batch_end(Offset(end - 1))
            if whole - first <= capacity and whole - end <= count // 2:
                end = min(new.stop, whole)
        self.new.acquire(end)
        last = Offset(end - 1)
        self.held += end - first
        self._runs.add(AcquiredRun(first, last, member))
        self._changed.append((first, last))
        return AcquiredRange(first, last, 1, 1, limits.attempts_max <= 1)

    def _is_spent(self, job: InFlightRecord) -> bool:
        """Return whether a job has used all its attempts. The limit may have been lowered since its last one."""
        return job.attempts >= self._limits().attempts_max or job.acquisition >= ACQUISITIONS_MAX

    def unacquire(self, jobs: Sequence[AcquiredRange]) -> None:
        """Undo acquisitions whose jobs will not be sent. There must be no await between ``acquire`` and this call."""
        for acquired in reversed(jobs):
            run = self._runs.find(acquired.first)
            if run is not None:
                self._runs.cut(run, acquired.first, acquired.last)
                self.held -= acquired.size
                self.new.put_back(acquired.first, acquired.last)
                continue
            for offset in map(Offset, range(acquired.first, acquired.last + 1)):
                job = self._jobs[offset]
                job.acquisition -= 1
                job.stage = RecordState.AVAILABLE
                self.held -= 1
                heappush(self._available, offset)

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
    ) -> bool:
        """Apply a worker's acknowledgement of one job. Returns False if it is refused, because the lock was lost.

        The worker identifies itself by ``acquisition`` or by ``member``. A delay of None means the group's backoff.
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
        self.counts[how.value] += 1
        if how is AcknowledgeType.RENEW:
            self._lock(offset, job, now_s)
        elif how is AcknowledgeType.ACK:
            self._finish(offset, job)
            self._advance()
        elif how is AcknowledgeType.REJECT:
            self._let_go(offset, job)
            self._dead_letter(offset, job, reason or "the worker has rejected it")
        elif how is AcknowledgeType.RETRY:
            self._change(offset)
            self._fail(offset, job, now_ms, delay_ms, reason or "its last attempt failed")
        else:
            self._release_uncounted(offset, job, now_ms, delay_ms if how is AcknowledgeType.POSTPONE else 0)
        return True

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
        for offset in single:
            del self._jobs[offset]
        self.held -= last - first + 1
        self.counts[AcknowledgeType.ACK.value] += last - first + 1
        self._changed.append((first, last))
        self._finished.add(first, last)
        for offset in single:
            self._release_key(offset)
        self._advance()
        return True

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

        A lock's expiry is written to the share coordinator only after a job's last attempt, or if the job had overtaken
        another one with its key. Otherwise the write of the next acquisition implies the expiry.
        """
        self._woken_ms = now_ms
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
                job.not_before_ms = 0
                self.delayed -= 1
                heappush(self._available, offset)

    @property
    def next_lock_s(self) -> float:
        """A lower bound for the time at which the next lock expires. Infinite if no expiry is scheduled."""
        return self._locks[0][0] if self._locks else inf

    def next_event(self, now_s: float, now_ms: int) -> float | None:
        """Return the monotonic time of the next lock or delay timer, when ``expire`` is due, or None without timers."""
        times = [self._locks[0][0]] if self._locks else []
        if self._times:
            times.append(now_s + max(0, self._times[0][0] - now_ms) / 1000)
        if (bucket := self.buckets.earliest) is not None and bucket.wake_ms > self._woken_ms:
            times.append(now_s + max(0, bucket.wake_ms - now_ms) / 1000)
        return min(times, default=None)

    # --- dead letters ------------------------------------------------------------------------------------------------

    def dead_lettered(self, offset: Offset) -> None:
        """Mark an archiving job as dead, because its dead letter is committed."""
        job = self.archiving.pop(offset, None)
        if job is not None:
            self._change(offset)
            self._end_dead(offset)

    def revive(self, offset: Offset, acquisition: int, now_ms: int) -> bool:
        """Make a dead job available again, and reset its attempt count. Returns False if it is not dead.

        ``acquisition`` is the number of times that it was acquired, from its dead letter. In an ordered queue, the job
        is not delivered before ``scan_again``.
        """
        if offset in self._jobs:
            return False
        if offset < self.start:
            # The jobs in between were finished only by being below ``start``. They must not be delivered again,
            # and count as dead, since any of them may be revived next.
            if offset + 1 < self.start:
                self._finished.add(Offset(offset + 1), Offset(self.start - 1), is_dead=True)
                self._also_changed.append(StateBatch(Offset(offset + 1), Offset(self.start - 1), StoredState.DEAD, 1))
            self.start = offset
        elif self._finished.state_of(offset) is not StoredState.DEAD:
            return False
        else:
            self._finished.remove(offset)
        self._latest_dead.pop(offset, None)
        job = self._jobs[offset] = InFlightRecord(acquisition, acquisition)
        self._change(offset)
        self._make_available(offset, job, 0, now_ms)
        return True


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
