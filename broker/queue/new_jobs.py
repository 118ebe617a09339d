"""Jobs that nobody has taken yet, as ranges in the order of their offsets. No I/O."""

from collections import deque

from ottla.log.model import Offset


class UndeliveredRanges:
    """Its length is the number of jobs."""

    def __init__(self) -> None:
        self._ranges: deque[range] = deque()
        self._count = 0

    def __len__(self) -> int:
        return self._count

    @property
    def next(self) -> range:
        """The first job, and those that follow it without a gap."""
        return self._ranges[0]

    def add(self, first: Offset, end: Offset) -> None:
        """Add the jobs from ``first`` to before ``end``, which follow all others."""
        self._count += end - first
        if self._ranges and self._ranges[-1].stop == first:
            self._ranges.append(range(self._ranges.pop().start, end))
        else:
            self._ranges.append(range(first, end))

    def take(self, end: int) -> None:
        """Remove the jobs of ``next`` that are below ``end``."""
        found = self._ranges.popleft()
        self._count -= end - found.start
        if end < found.stop:
            self._ranges.appendleft(range(end, found.stop))

    def put_back(self, first: Offset, last: Offset) -> None:
        """Add jobs before all others again."""
        self._count += last + 1 - first
        if self._ranges and self._ranges[0].start == last + 1:
            self._ranges.appendleft(range(first, self._ranges.popleft().stop))
        else:
            self._ranges.appendleft(range(first, last + 1))

    def drop_below(self, end: Offset) -> None:
        """Forget the jobs below ``end``."""
        while self._ranges and self._ranges[0].start < end:
            self.take(min(end, self._ranges[0].stop))
