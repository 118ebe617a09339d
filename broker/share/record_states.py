"""The states of a share partition's records (jobs), and compact collections of ranges of them. No I/O."""

from array import array
from bisect import bisect_left, bisect_right, insort
from collections.abc import Container, Iterator
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from ottla.log.model import Offset

from ..peers.coordinator_messages import StateBatch, StoredState

OUT_OF_LINE = -1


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


class Key:
    """The unfinished jobs with one key. ``ready`` has the ranges of those that are due, and ``waiting`` counts them.

    ``aside`` has the sorted offsets of those that are delayed or archiving. It also has those in ``last``, which are
    due, but wait until the key's other jobs below the offset ``last_behind`` have been delivered. See ``KeyTurns``.
    """

    __slots__ = ("aside", "last", "last_behind", "name", "place", "ready", "running", "waiting")

    def __init__(self, name: bytes | None) -> None:
        self.name = name
        self.ready = array("q")
        self.waiting = 0
        self.running = 0
        self.aside: list[int] = []
        self.last: list[int] | None = None
        self.last_behind = 0
        self.place = OUT_OF_LINE  # its number of running jobs when it entered the line

    @property
    def is_in_line(self) -> bool:
        return self.place != OUT_OF_LINE


@dataclass(slots=True, eq=False)
class InFlightRecord:
    """The delivery state of an individually tracked job. Jobs never acquired, or in an ``AcquiredRun``, need none.

    ``until_s`` is the end of its lock; None while the response with the job is pending. ``expiries`` is the number of
    its locks that have expired, perhaps because the job killed its worker. ``key`` is None until the scan has found it.
    """

    acquisition: int = 0
    uncounted: int = 0
    stage: RecordState = RecordState.AVAILABLE
    not_before_ms: int = 0
    until_s: float | None = None
    member: str = ""
    reason: str = ""
    expiries: int = 0
    key: Key | None = None
    postpones_key_ms: int = 0  # until when, if its worker asked for that before the key was known
    goes_last: bool = False  # it has postponed its key; a new leader infers this from the end of its delay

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

    def remove(self, begin: Offset, jobs: int = 1) -> None:
        """Remove so many jobs from the offset ``begin`` on, which must all be in one of the ranges."""
        firsts, lasts, dead = self._firsts, self._lasts, self._dead
        at, end = bisect_right(firsts, begin) - 1, Offset(begin + jobs)
        first, last = firsts[at], lasts[at]
        assert first <= begin, "the jobs are finished"
        assert end <= last + 1, "the jobs are finished"
        self._count -= jobs
        if first < begin:
            lasts[at] = Offset(begin - 1)
            if end <= last:
                firsts.insert(at + 1, end)
                lasts.insert(at + 1, last)
                dead.insert(at + 1, dead[at])
        elif end <= last:
            firsts[at] = end
        else:
            del firsts[at], lasts[at], dead[at]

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

    ``until_s`` is when their lock expires. It is None while the response that delivers them is pending. If their keys
    do not count them as running yet, ``names`` has the key of each offset from ``names_from`` on.
    """

    first: Offset
    last: Offset
    member: str
    until_s: float | None = None
    names: list[bytes | None] | None = None
    names_from: int = 0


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
            self.add(AcquiredRun(Offset(last + 1), run.last, run.member, run.until_s, run.names, run.names_from))
            run.last = Offset(first - 1)
        elif first > run.first:
            run.last = Offset(first - 1)
        elif last < run.last:
            run.first = Offset(last + 1)
        else:
            del self._runs[bisect_left(self._runs, run.first, key=_first)]


def _first(run: AcquiredRun) -> Offset:
    return run.first


# --- waiting jobs -----------------------------------------------------------------------------------------------------
# The jobs that a key offers are sorted ranges of offsets in one flat array: first, end, first, end, and so on.


def add_range(ranges: array[int], first: int, end: int) -> int:
    """Add the offsets from ``first`` to ``end`` (exclusive), which it lacks. Returns the growth in ranges."""
    if not ranges or ranges[-1] < first:
        ranges.append(first)
        ranges.append(end)
        return 1
    if ranges[-1] == first:
        ranges[-1] = end
        return 0
    at = bisect_right(ranges, first)
    assert at % 2 == 0, "a job waits only once"
    joins_before, joins_next = at > 0 and ranges[at - 1] == first, ranges[at] == end
    ranges[at - joins_before : at + joins_next] = array("q", (first, end)[joins_before : 2 - joins_next])
    return 1 - joins_before - joins_next


def take_range(ranges: array[int], most: int) -> tuple[int, int]:
    """Remove up to ``most`` adjacent offsets from the front. Returns the first one and their end."""
    first, end = ranges[0], ranges[1]
    if end - first > most:
        ranges[0] = end = first + most
    else:
        del ranges[:2]
    return first, end
