"""The leader epochs of the records that a consumer has read from a partition.

A commit and a fetch both name the leader epoch of the last record before their offset. If the leader's log has diverged
since that record, the leader reports it, also to the next process that continues from the commit (KIP-320).
"""

from ottla.log.model import LeaderEpoch, Offset

RUNS_MAX = 64
"""Epoch changes that are remembered. Records read before them have long been processed."""


class ReadEpochs:
    """Maps offsets to leader epochs, for one partition.

    ``_runs`` has the first offset of each epoch, in rising order. The last epoch reaches to ``_end``.
    """

    __slots__ = ("_end", "_runs")

    def __init__(self) -> None:
        self._runs: list[tuple[int, LeaderEpoch]] = []
        self._end = 0

    def begin(self, offset: Offset | None, epoch: LeaderEpoch | None) -> None:
        """Start again with only the epoch of the record before ``offset``. None means that it is not known."""
        self._runs.clear()
        self._end = 0 if offset is None else offset
        if offset is not None and epoch is not None:
            self._runs.append((offset - 1, epoch))

    def add(self, start: Offset, end: Offset, epoch: LeaderEpoch | None) -> None:
        """Add a batch that was read after all others."""
        if epoch is None:
            self.begin(end, None)
            return
        if not self._runs or self._runs[-1][1] != epoch:
            self._runs.append((start, epoch))
            del self._runs[:-RUNS_MAX]
        self._end = end

    def go_to(self, offset: Offset | None) -> LeaderEpoch | None:
        """Continue at ``offset``, and forget all epochs after it. Returns the epoch of the record before it."""
        epoch = None if offset is None else self.before(offset)
        if epoch is None:
            self.begin(offset, None)
        else:
            assert offset is not None
            self._runs = [run for run in self._runs if run[0] < offset]
            self._end = offset
        return epoch

    def before(self, offset: int) -> LeaderEpoch | None:
        """Return the epoch of the record before ``offset``, or None if it was not read or is already forgotten."""
        if offset > self._end:
            return None
        return next((epoch for start, epoch in reversed(self._runs) if start < offset), None)
