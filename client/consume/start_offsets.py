"""Resolves a consumer's ``start`` option to the initial offset of each partition.

"latest" and times are looked up when the consumer starts, and not when a partition is first fetched or assigned. So no
record that is sent afterwards is skipped. Partitions that are created later are read from their beginning.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress

from ottla.log.model import Offset, TopicId, TopicIdPartition, TopicPartition
from ottla.protocol.committed_offsets import FetchedOffset
from ottla.protocol.message import PIECE
from ottla.protocol.offsets import EARLIEST, LATEST, OffsetResult

from ..cluster.deadline import Deadline
from ..cluster.metadata import Cluster
from ..cluster.moves import Move
from ..errors import ConfigError, OttlaError, TopicNotFound
from .fetcher import LOOKUP_TIMEOUT_S
from .offsets import list_offsets_of, offsets_for_time
from .options import ConsumerOptions, PartitionState
from .starts import Start, Time, parse_start

log = logging.getLogger("ottla.client")

AS_TIME = 'To give a time, use a datetime, or text such as "-1h".'


class StartOffsets:
    """Decides where a consumer starts in partitions without a committed offset. Call ``look_up`` first."""

    def __init__(self, cluster: Cluster, start: Start, options: ConsumerOptions, *, has_one_topic: bool) -> None:
        self._cluster = cluster
        self._options = options
        self._start = parse_start(start)
        if isinstance(self._start, dict) and not has_one_topic and any(isinstance(key, int) for key in self._start):
            raise ConfigError("start has a partition without its topic.", hint='Give pairs: {("orders", 0): 42}.')
        self._found: dict[TopicIdPartition, str | int] = {}
        self._earliest: dict[TopicIdPartition, Offset | None] = {}
        # In a group: returns the committed offsets of some partitions.
        self.fetch_commits: Callable[[list[TopicPartition]], Awaitable[dict[TopicPartition, FetchedOffset]]] | None = (
            None
        )
        cluster.succession.listen(self)

    def site_changed(self, move: Move | None) -> None:
        if move is None:
            return
        self._earliest = {}
        for old, start in list(self._found.items()):
            valid = start if isinstance(start, str) else move.position(old, start)
            if old.topic_id in move.topics:
                self._found[move.target(old)] = EARLIEST if valid is None else valid

    async def look_up(self, topics: Collection[str], numbers: Collection[int] | None = None) -> None:
        """Resolve ``start`` to an offset for each partition of these topics, or only for ``numbers``.

        The topics' metadata must be cached. Raises OttlaError.
        """
        moves = -1
        while moves != self._cluster.succession.moves:  # the offsets are kept by topic id
            moves = self._cluster.succession.moves
            await self._look_up(topics, numbers)

    async def _look_up(self, topics: Collection[str], numbers: Collection[int] | None) -> None:
        start = self._start
        if start == EARLIEST:
            return
        known = [(name, self._cluster.known_topic(name)) for name in topics]
        targets = {
            TopicPartition(name, number): TopicIdPartition(topic.topic_id, number)
            for name, topic in known
            if topic is not None and topic.topic_id is not None
            for number in (range(len(topic.partitions)) if numbers is None or isinstance(start, dict) else numbers)
        }
        if isinstance(start, dict):
            for key, offset in start.items():
                named = TopicPartition(next(iter(topics)), key) if isinstance(key, int) else key
                if named not in targets:
                    raise TopicNotFound(f"start names {named}, which is no partition of this consumer's topics.")
                self._found[targets[named]] = offset
        elif isinstance(start, Time):
            await self._look_up_time(targets.values(), start.timestamp_ms(self._cluster.clock.now_ms()))
        elif start == LATEST:
            await self._look_up_ends(targets)
        else:
            self._found = dict.fromkeys(targets.values(), start)

    async def look_up_earliest(self, topics: Collection[str]) -> None:
        """Look up the log start offsets while the member joins, and keep them briefly for ``apply_earliest``."""
        if self._start != EARLIEST:
            return
        known = filter(None, map(self._cluster.known_topic, topics))
        targets = [TopicIdPartition(it.topic_id, p.partition) for it in known if it.topic_id for p in it.partitions]
        found = await list_offsets_of(self._cluster, targets[:PIECE], EARLIEST, timeout_s=0.0)
        self._earliest = {target: it.offset for target, it in found.items() if isinstance(it, OffsetResult)}
        await asyncio.sleep(LOOKUP_TIMEOUT_S)
        self._earliest = {}

    def apply_earliest(self, partitions: Iterable[PartitionState]) -> None:
        """Spare these partitions their own lookup of "earliest", where its result is known."""
        for partition in partitions:
            if partition.lookup == EARLIEST and (offset := self._earliest.get(partition.target)) is not None:
                partition.looked_up(offset)

    async def check_offsets(self, *, in_group: bool) -> None:
        """Warn of start offsets beyond the end of their partitions.

        In a group, such partitions start at their ends, so that the invalid offsets are not committed. If all offsets
        are beyond the end, ``start`` was probably meant as a time, and a group consumer raises ConfigError.
        """
        if not isinstance(self._start, int | dict) or not any(self._found.values()):
            return
        timeout_s = min(LOOKUP_TIMEOUT_S, self._options.request_timeout_s)
        found = await list_offsets_of(self._cluster, self._found, LATEST, timeout_s=timeout_s)
        ends = {
            key: end.offset for key, end in found.items() if isinstance(end, OffsetResult) and end.offset is not None
        }
        if not (beyond := {key: end for key, end in ends.items() if int(self._found[key]) > end}):
            return
        target = min(beyond)
        name = f"{self._cluster.topic_name(target.topic_id)}-{target.partition}"
        problem = f"start is the offset {self._found[target]}, but {name} ends at {beyond[target]}."
        if in_group and len(beyond) == len(self._found):
            raise ConfigError(problem, hint=AS_TIME)
        log.warning("%s %s", problem, "Such partitions begin at their ends." if in_group else AS_TIME)
        self._found |= beyond if in_group else {}

    async def _look_up_time(self, targets: Collection[TopicIdPartition], timestamp_ms: int) -> None:
        timeout_s, committed = self._options.request_timeout_s, self._options.committed
        by_topic: dict[TopicId, list[int]] = {}
        for topic_id, number in targets:
            by_topic.setdefault(topic_id, []).append(number)
        for topic_id, numbers in by_topic.items():
            found = await offsets_for_time(
                self._cluster, topic_id, numbers, timestamp_ms, timeout_s=timeout_s, committed=committed
            )
            self._found |= {TopicIdPartition(topic_id, number): offset for number, offset in found.items()}

    async def _look_up_ends(self, targets: dict[TopicPartition, TopicIdPartition]) -> None:
        """Look up the end offsets for ``start="latest"``. Raises OttlaError if a leader stays unavailable.

        A later lookup would skip the records that are sent until then. Only a committed offset makes it unnecessary.
        """
        deadline, missing = Deadline(self._cluster, self._options.request_timeout_s), dict(targets)
        while missing:
            timeout_s = min(LOOKUP_TIMEOUT_S, deadline.left_s)
            ends = await list_offsets_of(
                self._cluster, missing.values(), LATEST, timeout_s=timeout_s, committed=self._options.committed
            )
            errors: dict[TopicPartition, OttlaError] = {}
            for key, target in missing.items():
                if isinstance(end := ends[target], OttlaError) and end.retriable:
                    errors[key] = end
                else:  # reading raises the other errors
                    offset = end.offset if isinstance(end, OffsetResult) else None
                    self._found.setdefault(target, LATEST if offset is None else offset)
            missing = await self._uncommitted({key: targets[key] for key in errors})
            if missing and timeout_s < LOOKUP_TIMEOUT_S:
                error = errors[first := min(missing)]
                message = f'start is "latest", but the end of {first} is unknown: {error.args[0]}'
                hint = error.hint or "Try again when the partition has a leader, or raise request_timeout_s."
                raise OttlaError(message, code=error.code, hint=hint, retriable=True) from error

    async def _uncommitted(
        self, targets: dict[TopicPartition, TopicIdPartition]
    ) -> dict[TopicPartition, TopicIdPartition]:
        found: dict[TopicPartition, FetchedOffset] = {}
        if targets and self.fetch_commits is not None:
            with suppress(OttlaError):  # the next round asks again
                found = await self.fetch_commits(list(targets))
        return {
            key: target
            for key, target in targets.items()
            if key not in found or found[key].offset is None or found[key].topic_id not in (None, target.topic_id)
        }

    def state_of(self, topic: str, topic_id: TopicId, number: int, *, in_group: bool = False) -> PartitionState:
        target = TopicIdPartition(topic_id, number)
        start = self._found.get(target, EARLIEST)
        if self._start == LATEST:  # a group that never commits must not go back there after each rebalance
            self._found[target] = LATEST
        if isinstance(start, str) or isinstance(self._start, int | dict):
            return PartitionState(topic, topic_id, number, start)
        # A member may get the partition days later, when retention has deleted that offset.
        state = PartitionState(topic, topic_id, number, LATEST if self._start == LATEST and not in_group else EARLIEST)
        state.looked_up(Offset(start))
        return state
