"""The jobs of a share partition as sorted ranges, where a newer range replaces what older ones say. No I/O."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator

from ottla.log.model import Offset

from ..control.queue_messages import StateBatch, StoredState


class StateBatches:
    """Sorted ranges that do not overlap. Offsets outside of them were never taken."""

    def __init__(self, ranges: Iterable[StateBatch] = ()) -> None:
        self._ranges: list[StateBatch] = list(ranges)

    def __iter__(self) -> Iterator[StateBatch]:
        return iter(self._ranges)

    def __len__(self) -> int:
        return len(self._ranges)

    def put(self, new: StateBatch) -> None:
        """Replace the state of some jobs. A range of jobs that were never taken removes them."""
        ranges = self._ranges
        at = bisect_left(ranges, new.first, key=_last)  # the first range that does not end before the new one
        end = at
        pieces: list[StateBatch] = []
        if at and new.continues(ranges[at - 1]):
            at -= 1
            pieces.append(ranges[at])
        while end < len(ranges) and ranges[end].first <= new.last:
            if ranges[end].first < new.first:
                pieces.append(ranges[end].between(Offset(0), Offset(new.first - 1)))
            end += 1
        if new.taking or new.state is not StoredState.AVAILABLE or new.not_before_ms:
            pieces.append(new)
        if end > 0 and ranges[end - 1 : end] and ranges[end - 1].last > new.last >= ranges[end - 1].first:
            pieces.append(ranges[end - 1].between(Offset(new.last + 1), ranges[end - 1].last))
        elif end < len(ranges) and ranges[end].continues(new):
            pieces.append(ranges[end])
            end += 1
        ranges[at:end] = merged(pieces)

    def drop_below(self, start: Offset) -> None:
        """Forget all jobs below ``start``."""
        ranges = self._ranges
        end = bisect_left(ranges, start, key=_last)
        del ranges[:end]
        if ranges and ranges[0].first < start:
            ranges[0] = ranges[0].between(start, ranges[0].last)


def _last(jobs: StateBatch) -> Offset:
    return jobs.last


def merged(ranges: Iterable[StateBatch]) -> list[StateBatch]:
    """Return sorted ranges with equal neighbours joined."""
    joined: list[StateBatch] = []
    for each in ranges:
        if joined and each.continues(joined[-1]):
            before = joined[-1]
            joined[-1] = StateBatch(
                before.first, each.last, each.state, each.taking, each.held, each.not_before_ms, each.uncounted
            )
        else:
            joined.append(each)
    return joined
