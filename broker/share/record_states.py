"""The states of a share partition's records (jobs), and compact collections of ranges of them. No I/O."""

from bisect import bisect_left, bisect_right, insort
from collections import deque
from collections.abc import Container, Iterator
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from ottla.log.model import Offset

from ..peers.coordinator_messages import StateBatch, StoredState


class RecordState(Enum):
    """The state of a job that is not finished."""

    AVAILABLE = "available"
    HELD = "held"
    ARCHIVING = "archiving"


class AcknowledgeType(Enum):
    """A worker's acknowledgement of a job that it has acquired."""

    ACK = "ack"
    RETRY = "retry"
    REJECT = "reject"
    RENEW = "renew"
    GIVE_BACK = "give_back"
    POSTPONE = "postpone"


@dataclass(slots=True, eq=False)
class InFlightRecord:
    """The delivery state of an individually tracked job. Jobs never acquired, or in an ``AcquiredRun``, need none.

    ``until_s`` is the end of its lock; None while the response with the job is pending. ``expiries`` is the number of
    its locks that have expired, perhaps because the job killed its worker.
    """

    acquisition: int = 0
    uncounted: int = 0
    stage: RecordState = RecordState.AVAILABLE
    not_before_ms: int = 0
    until_s: float | None = None
    member: str = ""
    reason: str = ""
    expiries: int = 0

    @property
    def attempts(self) -> int:
        """The number of acquisitions that count towards the delivery limit."""
        return self.acquisition - self.uncounted


class AcquiredRange(NamedTuple):
    """Consecutive jobs delivered to a worker, all with the same acquisition count. ``attempt`` begins at 1.

    ``together`` limits how many jobs the worker should hold while it holds one of these. 0 means no limit.
    """

    first: Offset
    last: Offset
    acquisition: int
    attempt: int
    is_last: bool
    together: int = 0

    @property
    def size(self) -> int:
        return self.last - self.first + 1

    def between(self, first: Offset, last: Offset) -> "AcquiredRange":
        return AcquiredRange(first, last, *self[2:])

    def continues(self, before: "AcquiredRange") -> bool:
        return self.first == before.last + 1 and self[2:] == before[2:]


class StateUpdate(NamedTuple):
    """The changes to write to the share coordinator. ``number`` counts the writes, and stays the same in a retry."""

    number: int
    start: Offset
    jobs: tuple[StateBatch, ...]
    finished: int


# --- finished jobs behind the first unfinished one --------------------------------------------------------------------


class FinishedRanges:
    """The offset ranges of jobs that are done or dead. Adjacent ranges with the same state are merged."""

    def __init__(self) -> None:
        self._firsts: list[Offset] = []
        self._lasts: list[Offset] = []
        self._dead: list[bool] = []
        self._count = 0

    def __len__(self) -> int:
        """Return the number of jobs."""
        return self._count

    def state_of(self, offset: Offset) -> StoredState | None:
        at = bisect_right(self._firsts, offset) - 1
        if at < 0 or self._lasts[at] < offset:
            return None
        return StoredState.DEAD if self._dead[at] else StoredState.DONE

    def end_of_range(self, offset: Offset) -> Offset:
        """Return the offset after the finished range that contains ``offset``, or ``offset`` if there is none."""
        at = bisect_right(self._firsts, offset) - 1
        return Offset(self._lasts[at] + 1) if at >= 0 and self._lasts[at] >= offset else offset

    def end_of(self, offset: Offset) -> Offset:
        """Return the first offset from ``offset`` on that is not finished."""
        at = bisect_right(self._firsts, offset) - 1
        while 0 <= at < len(self._firsts) and self._firsts[at] <= offset <= self._lasts[at]:
            offset = Offset(self._lasts[at] + 1)
            at += 1
        return offset

    def count_below(self, end: Offset) -> int:
        count = 0
        for first, last in zip(self._firsts, self._lasts, strict=True):
            if first >= end:
                break
            count += min(last + 1, end) - first
        return count

    def add(self, first: Offset, last: Offset, *, is_dead: bool = False) -> None:
        """Mark the jobs from ``first`` to ``last`` as done or dead. None of them may be finished already."""
        firsts, lasts, dead = self._firsts, self._lasts, self._dead
        at = bisect_right(firsts, first)
        assert at == 0 or lasts[at - 1] < first, "a job is finished only once"
        self._count += last - first + 1
        joins_before = at > 0 and lasts[at - 1] == first - 1 and dead[at - 1] == is_dead
        joins_next = at < len(firsts) and firsts[at] == last + 1 and dead[at] == is_dead
        if joins_before and joins_next:
            lasts[at - 1] = lasts[at]
            del firsts[at], lasts[at], dead[at]
        elif joins_before:
            lasts[at - 1] = last
        elif joins_next:
            firsts[at] = first
        else:
            firsts.insert(at, first)
            lasts.insert(at, last)
            dead.insert(at, is_dead)

    def fill(self, first: Offset, last: Offset, *, keep: Container[Offset] = ()) -> None:
        """Mark all unfinished jobs from ``first`` to ``last`` as done, except for the offsets in ``keep``."""
        at = first
        while at <= last:
            at = self.end_of(at)
            if at > last:
                return
            following = bisect_right(self._firsts, at)
            end = self._firsts[following] - 1 if following < len(self._firsts) else last
            end = min(end, last)
            if not keep:
                self.add(at, Offset(end))
                at = Offset(end + 1)
                continue
            stop = next((offset for offset in range(at, end + 1) if offset in keep), end + 1)
            if stop > at:
                self.add(at, Offset(stop - 1))
            at = Offset(stop + 1)

    def remove(self, offset: Offset) -> None:
        """Remove a job, which must be in one of the ranges."""
        firsts, lasts, dead = self._firsts, self._lasts, self._dead
        at = bisect_right(firsts, offset) - 1
        first, last, kind = firsts[at], lasts[at], dead[at]
        assert first <= offset <= last, "the job is finished"
        del firsts[at], lasts[at], dead[at]
        self._count -= last - first + 1
        if offset < last:
            self.add(Offset(offset + 1), last, is_dead=kind)
        if first < offset:
            self.add(first, Offset(offset - 1), is_dead=kind)

    def drop_below(self, end: Offset) -> None:
        self._count -= self.count_below(end)
        at = bisect_right(self._firsts, Offset(end - 1))
        if at and self._lasts[at - 1] >= end:
            at -= 1
            self._firsts[at] = end
        del self._firsts[:at], self._lasts[:at], self._dead[:at]


# --- acquired runs ----------------------------------------------------------------------------------------------------
# Nearly all jobs are acquired in ranges, and only once. Such a run costs as much as a single job, whatever its length.


@dataclass(slots=True, eq=False)
class AcquiredRun:
    """A range of consecutive jobs that one worker holds, all in their first delivery.

    ``until_s`` is when their lock expires. It is None while the response that delivers them is pending.
    """

    first: Offset
    last: Offset
    member: str
    until_s: float | None = None


class AcquiredRuns:
    """``AcquiredRun`` objects that do not overlap, in the order of their offsets."""

    def __init__(self) -> None:
        self._runs: list[AcquiredRun] = []

    def __iter__(self) -> Iterator[AcquiredRun]:
        return iter(self._runs)

    def find(self, offset: Offset) -> AcquiredRun | None:
        at = bisect_right(self._runs, offset, key=_first) - 1
        return self._runs[at] if at >= 0 and self._runs[at].last >= offset else None

    def add(self, run: AcquiredRun) -> None:
        """Add a run, which must not overlap any other."""
        if not self._runs or self._runs[-1].last < run.first:
            self._runs.append(run)
        else:
            insort(self._runs, run, key=_first)

    def cut(self, run: AcquiredRun, first: Offset, last: Offset) -> None:
        """Remove the jobs from ``first`` to ``last``, which must lie within ``run``."""
        if first > run.first and last < run.last:
            self.add(AcquiredRun(Offset(last + 1), run.last, run.member, run.until_s))
            run.last = Offset(first - 1)
        elif first > run.first:
            run.last = Offset(first - 1)
        elif last < run.last:
            run.first = Offset(last + 1)
        else:
            del self._runs[bisect_left(self._runs, run.first, key=_first)]

    def drop_below(self, end: Offset) -> int:
        """Remove all jobs below ``end``, and return how many there were."""
        dropped = 0
        while self._runs and self._runs[0].first < end:
            run = self._runs[0]
            last = min(run.last, Offset(end - 1))
            dropped += last - run.first + 1
            self.cut(run, run.first, last)
        return dropped


def _first(run: AcquiredRun) -> Offset:
    return run.first


# --- undelivered jobs -------------------------------------------------------------------------------------------------


class UndeliveredRanges:
    """Jobs that were never acquired, as ranges in the order of their offsets. Its length is the number of jobs."""

    def __init__(self) -> None:
        self._ranges: deque[range] = deque()
        self._count = 0

    def __len__(self) -> int:
        return self._count

    @property
    def next(self) -> range:
        """The offsets of the first range of adjacent undelivered jobs."""
        return self._ranges[0]

    def add(self, first: Offset, end: Offset) -> None:
        """Append the offsets from ``first`` to ``end`` (exclusive). They must be above all existing ranges."""
        self._count += end - first
        if self._ranges and self._ranges[-1].stop == first:
            self._ranges.append(range(self._ranges.pop().start, end))
        else:
            self._ranges.append(range(first, end))

    def acquire(self, end: int) -> None:
        """Remove the offsets below ``end`` from the first range, because those jobs have been acquired."""
        found = self._ranges.popleft()
        self._count -= end - found.start
        if end < found.stop:
            self._ranges.appendleft(range(end, found.stop))

    def put_back(self, first: Offset, last: Offset) -> None:
        """Put the jobs from ``first`` to ``last`` back at the front, because their acquisition was undone."""
        self._count += last + 1 - first
        if self._ranges and self._ranges[0].start == last + 1:
            self._ranges.appendleft(range(first, self._ranges.popleft().stop))
        else:
            self._ranges.appendleft(range(first, last + 1))

    def drop_below(self, end: Offset) -> None:
        while self._ranges and self._ranges[0].start < end:
            self.acquire(min(end, self._ranges[0].stop))
