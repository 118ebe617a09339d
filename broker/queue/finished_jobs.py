"""The finished jobs of a share partition behind its first unfinished one, as sorted ranges. No I/O."""

from bisect import bisect_right
from collections.abc import Container

from ottla.log.model import Offset

from ..control.queue_messages import StoredState


class FinishedRanges:
    """Ranges of jobs that are done or dead. Neighbours of one kind are one range, however many jobs it has."""

    def __init__(self) -> None:
        self._firsts: list[Offset] = []
        self._lasts: list[Offset] = []
        self._dead: list[bool] = []
        self._count = 0

    def __len__(self) -> int:
        """Return the number of jobs."""
        return self._count

    def state_of(self, offset: Offset) -> StoredState | None:
        """Return whether a job is done or dead, or None if it is neither."""
        at = bisect_right(self._firsts, offset) - 1
        if at < 0 or self._lasts[at] < offset:
            return None
        return StoredState.DEAD if self._dead[at] else StoredState.DONE

    def end_of_range(self, offset: Offset) -> Offset:
        """Return the first offset behind a finished job that is not finished in the same way."""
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
        """Return the number of finished jobs below ``end``."""
        count = 0
        for first, last in zip(self._firsts, self._lasts, strict=True):
            if first >= end:
                break
            count += min(last + 1, end) - first
        return count

    def add(self, first: Offset, last: Offset, *, is_dead: bool = False) -> None:
        """Add jobs of which none is finished yet."""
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
        """Add all jobs from ``first`` to ``last`` that are not finished yet, but none of ``keep``."""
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
        """Remove a job, which is finished."""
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
        """Forget all jobs below ``end``."""
        self._count -= self.count_below(end)
        at = bisect_right(self._firsts, Offset(end - 1))
        if at and self._lasts[at - 1] >= end:
            at -= 1
            self._firsts[at] = end
        del self._firsts[:at], self._lasts[:at], self._dead[:at]
