"""The states of a partition's jobs, the steps by which events change them, and what the keeper must store of them."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from heapq import heappush

from ottla.log.model import Offset

from ..control.queue_messages import StateBatch, StoredState
from .finished_jobs import FinishedRanges
from .held_runs import AcquiredRun, AcquiredRuns
from .job import InFlightRecord, RecordState, StateUpdate
from .limits import ShareLimits
from .new_jobs import UndeliveredRanges
from .ranges import merged

GRACE_S = 1.0
"""A lock ends here later than its worker was told, because the answer took some time."""


class InFlightStates:
    """The jobs from ``start`` on. All before it are finished, and those from ``end`` on have not been looked at.

    ``limits`` returns the group's present configs, and ``jitter`` a random number from 0 to 1. ``counts`` counts what
    happens: "taken", the names of ``AcknowledgeType``, "timeout", "dead" and "expired" (removed by retention, undone).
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
        self.number = 0  # of the last write
        self.held = 0
        self.delayed = 0
        self.dying: dict[Offset, InFlightRecord] = {}
        self.counts: Counter[str] = Counter() if counts is None else counts
        self._limits = limits
        self._jitter = jitter
        self._jobs: dict[Offset, InFlightRecord] = {}
        self._finished = FinishedRanges()
        self._runs = AcquiredRuns()  # jobs that are in none of the others
        self.new = UndeliveredRanges()
        self._available: list[Offset] = []  # other jobs that can be taken
        self._times: list[tuple[int, Offset]] = []  # of delayed jobs
        self._locks: list[tuple[float, int, Sequence[int]]] = []  # jobs whose locks began together, and a number
        self._locks_begun = 0
        self._changed: list[tuple[Offset, Offset]] = []
        self._also_changed: list[StateBatch] = []
        self._loaded_end = start  # jobs below it may be known from the stored state

    def in_hand(self) -> Iterator[tuple[Offset, InFlightRecord]]:
        """Yield the jobs that workers have."""
        for offset, job in self._jobs.items():
            if job.stage is RecordState.HELD:
                yield offset, job
        for run in self._runs:
            for each in range(run.first, run.last + 1):
                yield Offset(each), _job_of(run)

    def _job(self, offset: Offset) -> InFlightRecord | None:
        """Return the job, with a state of its own from now on; None if it is finished or was never taken."""
        job = self._jobs.get(offset)
        if job is None and (run := self._runs.find(offset)) is not None:
            self._runs.cut(run, offset, offset)
            job = self._jobs[offset] = _job_of(run)
        return job

    # --- steps that several events share -----------------------------------------------------------------------------

    def _change(self, offset: Offset) -> None:
        self._changed.append((offset, offset))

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
        queued = job.until_s is not None
        job.until_s = now_s + self._limits().lock_s + GRACE_S
        if not queued:
            self._end_later(job.until_s, (offset,))

    def _let_go(self, job: InFlightRecord) -> None:
        self.held -= 1
        job.until_s = None
        job.member = ""

    def _bury(self, offset: Offset, job: InFlightRecord, reason: str) -> None:
        """Give a job up. It is dying until its dead letter is written."""
        self.counts["dead"] += 1
        self._change(offset)
        if self._limits().dead_letter_topic:
            self._die(offset, job, reason)
            return
        self._jobs.pop(offset)
        self._finished.add(offset, offset, is_dead=True)
        self._advance()

    def _die(self, offset: Offset, job: InFlightRecord, reason: str) -> None:
        job.stage, job.reason = RecordState.DYING, reason
        self.dying[offset] = job

    def _finish(self, offset: Offset, job: InFlightRecord | None) -> None:
        if job is not None:
            del self._jobs[offset]
            if job.stage is RecordState.HELD:
                self.held -= 1
            elif job.not_before_ms:
                self.delayed -= 1
        self._change(offset)
        self._finished.add(offset, offset)

    def _advance(self) -> None:
        """Raise ``start`` over all finished jobs."""
        after = self._finished.end_of(self.start)
        if after > self.start:
            self.start = after
            self._finished.drop_below(after)
            self.end = max(self.end, after)

    # --- writing -----------------------------------------------------------------------------------------------------

    @property
    def is_changed(self) -> bool:
        """Return whether there are decisions that the last write did not contain."""
        return bool(self._changed or self._also_changed)

    def write(self) -> StateUpdate:
        """Return everything that was decided since the last write."""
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
        jobs = self._also_changed + merged(jobs)
        self._changed, self._also_changed = [], []
        return StateUpdate(self.number, self.start, tuple(jobs), len(self._finished))

    def _stored(self, first: Offset, last: Offset) -> StateBatch | None:
        """Return what the keeper stores of the first of these jobs, and of those behind it that are in the same state.

        None stands for a job that was never taken.
        """
        run = self._runs.find(first)
        if run is not None:
            return StateBatch(first, min(last, run.last), StoredState.AVAILABLE, 1, True)
        job = self._jobs.get(first)
        if job is None:
            state = self._finished.state_of(first)
            end = Offset(min(last + 1, self._finished.end_of_range(first)))
            return None if state is None else StateBatch(first, Offset(end - 1), state, 1)
        if job.stage is RecordState.DYING:
            return StateBatch(first, first, StoredState.DYING, job.taking, False, 0, job.uncounted)
        is_held = job.stage is RecordState.HELD
        return StateBatch(first, first, StoredState.AVAILABLE, job.taking, is_held, job.not_before_ms, job.uncounted)


def _job_of(run: AcquiredRun) -> InFlightRecord:
    return InFlightRecord(1, 0, RecordState.HELD, 0, run.until_s, run.member)
