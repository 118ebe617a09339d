"""Jobs that a worker has taken together, and that nobody had taken before. Nearly all jobs are of this kind. No I/O.

A run of them costs as much as a single job, however many jobs it has.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from dataclasses import dataclass

from ottla.log.model import Offset


@dataclass(slots=True, eq=False)
class AcquiredRun:
    """``until_s`` is the end of the jobs' lock; None while the answer with them is on its way."""

    first: Offset
    last: Offset
    member: str
    until_s: float | None = None


class AcquiredRuns:
    """Runs that do not overlap, in the order of their offsets."""

    def __init__(self) -> None:
        self._runs: list[AcquiredRun] = []

    def __iter__(self) -> Iterator[AcquiredRun]:
        return iter(self._runs)

    def find(self, offset: Offset) -> AcquiredRun | None:
        """Return the run with this job, or None."""
        at = bisect_right(self._runs, offset, key=_first) - 1
        return self._runs[at] if at >= 0 and self._runs[at].last >= offset else None

    def add(self, run: AcquiredRun) -> None:
        """Add a run. It overlaps no other."""
        if not self._runs or self._runs[-1].last < run.first:
            self._runs.append(run)
        else:
            insort(self._runs, run, key=_first)

    def cut(self, run: AcquiredRun, first: Offset, last: Offset) -> None:
        """Remove the jobs from ``first`` to ``last``, which are all of this run."""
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
        """Remove all jobs below ``end``, and return their number."""
        dropped = 0
        while self._runs and self._runs[0].first < end:
            run = self._runs[0]
            last = min(run.last, Offset(end - 1))
            dropped += last - run.first + 1
            self.cut(run, run.first, last)
        return dropped


def _first(run: AcquiredRun) -> Offset:
    return run.first
