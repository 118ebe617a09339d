"""The open transactions of a partition, and those that ended a moment ago. Readers of committed records depend on both.

Such readers stop at the last stable offset. A transaction counts as stable once its marker is below the high watermark:
until then, another leader may have a log without the marker.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from ..model import Offset, ProducerId


class _Ended(NamedTuple):
    first_offset: Offset
    marker_offset: Offset


class OpenTransactions:
    """First offsets of the open transactions by producer, oldest first.

    After a restart, ended transactions are not remembered. A leader that has just started may so show committed records
    whose marker its followers do not have yet; their coordinator has decided for good.
    """

    __slots__ = ("_ended", "_open")

    def __init__(self) -> None:
        self._open: dict[ProducerId, Offset] = {}
        # Both offsets rise; see ``end``. None saves memory in the many partitions without transactions.
        self._ended: deque[_Ended] | None = None

    def __contains__(self, producer_id: ProducerId) -> bool:
        return producer_id in self._open

    @property
    def open(self) -> Mapping[ProducerId, Offset]:
        """The first offset of each producer's open transaction, oldest first."""
        return self._open

    def begin(self, producer_id: ProducerId, offset: Offset) -> None:
        """Note a producer's batch at ``offset``. Its first one opens the transaction."""
        self._open.setdefault(producer_id, offset)

    def end(self, producer_id: ProducerId, marker_offset: Offset) -> Offset | None:
        """End a producer's transaction by the marker at ``marker_offset``.

        Returns its first offset, or None if the partition has no records of it.
        """
        first = self._open.pop(producer_id, None)
        if first is not None:
            if self._ended is None:
                self._ended = deque()
            ended = self._ended
            while ended and ended[-1].first_offset >= first:
                ended.pop()  # the new one started before it and becomes stable after it, so it alone matters
            ended.append(_Ended(first, marker_offset))
        return first

    def first_unstable(self, high_watermark: Offset) -> Offset | None:
        """Return the first offset of all transactions that are not stable yet; None if there are none."""
        ended = self._ended
        if not ended and not self._open:
            return None
        while ended and ended[0].marker_offset < high_watermark:
            ended.popleft()
        oldest_open = next(iter(self._open.values()), None)
        if ended and (oldest_open is None or ended[0].first_offset < oldest_open):
            return ended[0].first_offset
        return oldest_open

    def restore(self, open_from: Iterable[tuple[ProducerId, Offset]]) -> None:
        """Replace the state by the open transactions of a snapshot."""
        self._open = dict(sorted(open_from, key=lambda each: each[1]))
        self._ended = None
