"""Reads the committed records of one partition from the trash of any nodes, and from the remote store.

The outcome of a transaction is taken from its marker, for which a second cursor reads ahead. Transaction indexes are
not used, since those of a log that was never closed or recovered may be incomplete.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from ottla.log.batch.markers import read_marker
from ottla.log.batch.rebuilding import clipped, restored
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.model import BrokerId, Buffer, TopicIdPartition
from ottla.protocol.trash import CopyRead, ReadCopyRequest

from ..errors import ApiError
from .plan import LogPlan

if TYPE_CHECKING:
    from .remote_parts import RemoteParts

BATCHES_PER_TURN = 1_000


class Cursor:
    """Reads forward through the sources of a plan."""

    def __init__(
        self,
        key: TopicIdPartition,
        plan: LogPlan,
        read: Callable[[BrokerId, ReadCopyRequest], Awaitable[CopyRead]],
        remote: "RemoteParts | None",
    ) -> None:
        self._key, self._plan, self._read, self._remote = key, plan, read, remote
        self._position = 0

    async def read(self, offset: int, *, only_markers: bool = False) -> CopyRead:
        """Read from the first source that has an offset. Raises ApiError if one that may have it is unavailable."""
        gap, failure = CopyRead(b"", self._plan.next_source(offset), problem="no node has them"), None
        for node, directory, _, end in (each for each in self._plan.sources if each.start <= offset < each.end):
            try:
                if node is not None:
                    request = ReadCopyRequest(*self._key, directory, offset, end, only_markers, self._position)
                    found = await self._read(node, request)
                elif self._remote is not None:
                    found = await self._remote.read(offset, only_markers=only_markers)
                else:
                    continue
            except ApiError as error:
                failure = error
                continue
            if not found.problem:
                self._position = found.position
                return found
            gap = CopyRead(b"", min(gap.end, found.end), problem=found.problem)
        if failure is not None:
            raise failure
        return gap


class CommittedReader:
    """Converts batches for a restore. ``on_undecided`` gets each batch whose transaction has no readable marker.

    Its second argument says whether a gap hides that marker. Otherwise the transaction was still open.
    """

    def __init__(
        self, plan: LogPlan, cursor: Callable[[], Cursor], on_undecided: Callable[[RecordBatch, bool], None]
    ) -> None:
        self._end, self._log_end = plan.end, max([plan.end, *(each.end for each in plan.sources)])
        self._batches, self._ahead, self._on_undecided = cursor(), cursor(), on_undecided
        self._markers: defaultdict[int | None, deque[tuple[int, bool]]] = defaultdict(deque)  # by producer
        self._scanned, self._gap = 0, -1

    async def read(self, offset: int) -> CopyRead:
        """Return the next batches up to the plan's end, or a gap."""
        found, converted = await self._batches.read(offset), list[Buffer]()
        for count, batch in enumerate(batches_in(memoryview(found.batches)), 1):
            if batch.base_offset >= self._end:
                break
            needs_marker = batch.is_transactional and batch.record_count and not batch.is_control
            data = restored(batch, is_committed=not needs_marker or await self._is_committed(batch))
            is_within = offset <= batch.base_offset and batch.next_offset <= self._end
            converted.append(data if is_within else clipped(RecordBatch.parse(data), offset, self._end))
            if not count % BATCHES_PER_TURN:
                await asyncio.sleep(0)
        return CopyRead(b"".join(converted), min(found.end, self._end), problem=found.problem)

    async def _is_committed(self, batch: RecordBatch) -> bool:
        markers, self._scanned = self._markers[batch.producer_id], max(self._scanned, batch.next_offset)
        while markers and markers[0][0] < batch.base_offset:
            markers.popleft()
        while not markers and self._gap != self._scanned:
            found = await self._ahead.read(self._scanned, only_markers=True)
            self._gap, self._scanned = (self._scanned, self._scanned) if found.problem else (-1, found.end)
            for each in batches_in(found.batches):
                if (marker := read_marker(each)) is not None:
                    self._markers[marker.producer_id].append((each.base_offset, marker.commits))
        if not markers:
            self._on_undecided(batch, self._gap < self._log_end)
        return bool(markers) and markers[0][1]
