"""Measures the progress of the groups that this node coordinates: periodically, and when a view asks for it.

A measurement reads the positions from the coordinator's state, asks each partition's leader for the backlogs, many at
once, and passes both to the group's tracker. A figure that depends on a silent node is unknown, never zero.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from heapq import nsmallest
from itertools import chain, groupby
from types import MappingProxyType
from typing import NamedTuple

import structlog
from msgspec.structs import replace

from ottla.common.clock import Clock
from ottla.common.figures import Figure
from ottla.common.scheduling import in_turns, map_in_turns
from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import PIECE, pieces
from ottla.protocol.progress import Progress, ProgressCoverage, ProgressQuery, total, unknown_of
from ottla.raft.metadata.image import MetadataImage

from ..coordinator.group.coordinator import GroupCoordinator
from ..coordinator.group.group_table import GroupTable
from ..coordinator.group.member_changes import MemberChange
from ..coordinator.share.interface import Persister
from ..errors import ApiError
from ..peers.controller_channel import LinkLost
from ..peers.coordinator_messages import (
    Backlog,
    BacklogQuery,
    BacklogsRequest,
    BacklogsResponse,
    CoordinatorRequest,
    CoordinatorResponse,
    SharePartitionKey,
)
from ..replication.replica_manager import ReplicaManager
from .backlog import Backlogs
from .crash_loops import CrashLoops
from .facts import ReaderFacts
from .positions import Position, Reader, reader_of
from .tracker import GroupTracker, judged_by_member, without_markers

log = structlog.get_logger(__name__)

GROUPS_MAX = 100_000
OFFSETS_MAX = 500_000
"""Limits of one node. Groups beyond them, in the order of their names, are measured only on request."""
GROUP_OFFSETS_MAX = 20_000
"""So is a group with more partitions."""
PERIOD_S, PERIOD_S_PER_OFFSET = 10.0, 0.004
"""The interval while nobody asks. It grows with the number of partitions, so that it costs about 1 % of a core."""
FRESH_S = 1.0
FRESH_S_PER_OFFSET, FRESH_S_MAX = 0.001, 60.0
"""The shortest interval between two measurements for views, which grows likewise."""
WAIT_S = 0.5
"""How long a view waits for a new measurement."""
COMMAND_WAIT_S, AT_ONCE_MAX = 4.0, 2_000
"""A command runs once, so it waits longer, and gets a measurement of its own up to this many partitions."""
LATE_S = 15.0
"""A measurement that is overdue by this time is not shown."""
STATE_S = 3.0
STEPS_AT_ONCE, RECORDS_AT_ONCE, STATES_AT_ONCE = 2_000, 250, 200

AskLeader = Callable[[BrokerId, Sequence[BacklogQuery]], Awaitable[BacklogsResponse | None]]
"""Returns a leader's backlogs, or None if the leader does not respond."""


class MeasuredGroup(NamedTuple):
    """A group's progress by partition, and its sums by topic."""

    members: int
    partitions: Sequence[Progress]
    topics: Sequence[Progress]
    offsets_expire_ms: Mapping[str, int] = MappingProxyType({})  # by topic, if it has no members


class _Measurement(NamedTuple):
    groups: Mapping[str, MeasuredGroup]
    shards: frozenset[int]  # the partitions of `__consumer_offsets` whose groups it has
    offsets: int


class ProgressMonitor:
    """The progress of this node's groups.

    ``confirm`` has the quorum confirm that this node is still their coordinator, and raises ApiError.
    ``on_measured`` is called with the groups after each measurement.
    """

    def __init__(
        self,
        coordinator: GroupCoordinator,
        states: Persister,
        image: Callable[[], MetadataImage],
        confirm: Callable[[], Awaitable[None]],
        ask_leader: AskLeader,
        facts: ReaderFacts,
        clock: Clock,
    ) -> None:
        self._coordinator = coordinator
        self._states = states
        self._image = image
        self._confirm = confirm
        self._ask_leader = ask_leader
        self._facts = facts
        self._clock = clock
        self.on_measured: Callable[[Mapping[str, MeasuredGroup]], Awaitable[None]] = lambda _: asyncio.sleep(0)
        self._trackers: dict[str, GroupTracker] = {}
        self._crash_loops = CrashLoops()
        self._last = _Measurement({}, frozenset(), 0)
        self._began_s = -float("inf")  # the last attempt
        self._until_s = -float("inf")  # the last measurement is shown until then
        self._measuring: asyncio.Task[None] | None = None

    def note_member(self, change: MemberChange) -> None:
        self._crash_loops.note(change, self._clock.now_ms())

    # --- when it is measured -----------------------------------------------------------------------------------------

    @property
    def _period_s(self) -> float:
        return max(PERIOD_S, self._last.offsets * PERIOD_S_PER_OFFSET)

    async def run(self) -> None:
        """Measure periodically, until cancelled."""
        while True:
            await asyncio.sleep(max(0.0, self._began_s + self._period_s - self._clock.monotonic()))
            if (measuring := self._begin(self._period_s)) is not None:
                await asyncio.wait({measuring})

    async def renew(self) -> None:
        """Measure again unless that was just done, and wait for it up to WAIT_S."""
        fresh_s = max(FRESH_S, min(FRESH_S_MAX, self._last.offsets * FRESH_S_PER_OFFSET)) if FRESH_S else 0.0
        has_new_shards = not self._last.shards >= self._loaded().keys() and self._last.offsets <= AT_ONCE_MAX
        if (measuring := self._begin(0.0 if has_new_shards and self.is_current else fresh_s)) is not None:
            await asyncio.wait({measuring}, timeout=WAIT_S)

    async def _renew_now(self) -> None:
        """Wait for a measurement that begins after this call, unless there are too many partitions for that."""
        if self._last.offsets > AT_ONCE_MAX:
            return await self.renew()
        with suppress(TimeoutError):
            async with asyncio.timeout(COMMAND_WAIT_S):
                if self._measuring is not None:
                    await asyncio.wait({self._measuring})
                if (measuring := self._begin(0.0)) is not None:
                    await asyncio.wait({measuring})

    def _begin(self, interval_s: float) -> asyncio.Task[None] | None:
        if self._measuring is None and self._clock.monotonic() >= self._began_s + interval_s:
            self._began_s = self._clock.monotonic()
            self._measuring = asyncio.create_task(self._renew(), name="group-progress")
        return self._measuring

    async def _renew(self) -> None:
        try:
            self._crash_loops.expire(self._clock.now_ms())
            self._facts.expire()
            self._last = await self._measure_all()
            took_s = self._clock.monotonic() - self._began_s
            self._until_s = self._clock.monotonic() + self._period_s + took_s + LATE_S
            await self.on_measured(self._last.groups)
        except ApiError:  # another node may be the coordinator
            self._until_s = -float("inf")
        except Exception:  # a bug, which must not break the other metrics
            log.exception("metrics.groups.failed")
        finally:
            self._measuring = None

    async def stop(self) -> None:
        if self._measuring is not None:
            self._measuring.cancel()
            await asyncio.wait({self._measuring})
        await self._facts.stop()

    # --- what views get ----------------------------------------------------------------------------------------------

    @property
    def is_current(self) -> bool:
        return self._clock.monotonic() < self._until_s

    @property
    def has_all_groups(self) -> bool:
        """Whether ``groups`` has every group that this node coordinates."""
        return self.is_current and all(
            shard.replica.partition in self._last.shards for shard in self._coordinator.shards()
        )

    @property
    def measured(self) -> Mapping[str, MeasuredGroup]:
        """The last measurement, whatever its age."""
        return self._last.groups

    def groups(self) -> Iterator[tuple[str, MeasuredGroup]]:
        """Yield the groups that this node still coordinates, unless their measurement is out of date."""
        if self.is_current:
            yield from (each for each in self._last.groups.items() if self._coordinator.coordinates(each[0]))

    async def report(self, query: ProgressQuery) -> tuple[tuple[Progress, ...], ProgressCoverage]:
        """Handle a ProgressQuery. Raises ApiError if it names a group that this node does not coordinate."""
        if query.group is not None:
            return tuple(await self._measure_one(query.group)), ProgressCoverage((), self._shard_count())
        await self._renew_now()
        return await self.sums(query.topic)

    def _shard_count(self) -> int:
        topic = self._coordinator.topic
        return 0 if topic is None else len(topic.partitions)

    async def sums(self, topic: str = "") -> tuple[tuple[Progress, ...], ProgressCoverage]:
        """Return the last sums by group and topic, of ``topic`` or of all. Those that are out of date are unknown."""
        last, is_current, rows = self._last, self.is_current, list[Progress]()
        async for some in in_turns(last.groups.items(), RECORDS_AT_ONCE):
            for group_id, measured in some:
                wanted = [each for each in measured.topics if topic in ("", each.topic)]
                if wanted and self._coordinator.coordinates(group_id):
                    rows += wanted if is_current else map(unknown_of, wanted)
        covered = last.shards & self._loaded().keys() if is_current else ()
        return tuple(rows), ProgressCoverage(tuple(sorted(covered)), self._shard_count())

    # --- measuring ---------------------------------------------------------------------------------------------------

    def _loaded(self) -> dict[int, GroupTable]:
        return {shard.replica.partition: shard.state for shard in self._coordinator.shards() if shard.loaded}

    async def _measure_one(self, group_id: str) -> Sequence[Progress]:
        self._coordinator.shard_of(group_id, may_be_empty=True)
        await self._confirm()
        table = self._coordinator.shard_of(group_id, may_be_empty=True).state
        if not table.remembers(group_id):
            raise ApiError(ErrorCode.GROUP_ID_NOT_FOUND, f"there is no group {group_id}")
        inputs = await self._facts.inputs([group_id] * _is_stopped_application(table, group_id))
        (measured,) = await self._measure([await self._reader(table, group_id, inputs)], set(), reads_again=True)
        return measured.partitions

    async def _measure_all(self) -> _Measurement:
        if any(table.groups or len(table.offsets) for table in self._loaded().values()):
            await self._confirm()
        tables, shard_of = self._loaded(), dict[str, int]()
        async for ((number, table),) in in_turns([each for each in tables.items() if each[1].ids()], 1):
            shard_of.update(dict.fromkeys(table.ids(), number))
        stopped = await map_in_turns(lambda it: it * _is_stopped_application(tables[shard_of[it]], it), shard_of)
        inputs = await self._facts.inputs([*filter(None, stopped)])
        groups: dict[str, MeasuredGroup] = {}
        readers: list[Reader] = []
        silent: set[BrokerId] = set()
        offsets = in_piece = 0

        async def measure_piece() -> None:
            measured = await self._measure(readers, silent, reads_again=False)
            groups.update(zip((each.group for each in readers), measured, strict=True))
            readers.clear()
            await asyncio.sleep(0)

        for group_id in nsmallest(GROUPS_MAX, shard_of):
            reader = await self._reader(tables[shard_of[group_id]], group_id, inputs)
            if len(reader.positions) > GROUP_OFFSETS_MAX:
                continue
            if (offsets := offsets + len(reader.positions)) > OFFSETS_MAX:
                break
            readers.append(reader)
            if (in_piece := in_piece + len(reader.positions) + 4) >= PIECE:
                await measure_piece()
                in_piece = 0
        await measure_piece()
        for group_id in self._trackers.keys() - shard_of.keys():
            del self._trackers[group_id]
        incomplete = {shard_of[group_id] for group_id in shard_of.keys() - groups.keys()}
        return _Measurement(groups, frozenset(tables.keys() - incomplete), offsets + len(groups))

    async def _reader(self, table: GroupTable, group_id: str, inputs: Mapping[str, frozenset[str] | None]) -> Reader:
        loop = self._crash_loops.of(group_id)
        steps = reader_of(table, group_id, self._image().topic_names.get, loop, inputs.get(group_id) or ())
        for number, reader in enumerate(steps, 1):
            if reader is not None:
                return reader
            if not number % STEPS_AT_ONCE:
                await asyncio.sleep(0)
        raise AssertionError("the last step has the reader")

    async def _measure(
        self, readers: Sequence[Reader], silent: set[BrokerId], *, reads_again: bool
    ) -> list[MeasuredGroup]:
        readers = await self._with_queue_positions(readers)
        trackers = [self._trackers.setdefault(each.group, GroupTracker()) for each in readers]
        queries: list[list[BacklogQuery | None]] = []
        for reader, tracker in zip(readers, trackers, strict=True):

            def query(
                position: Position, reader: Reader = reader, tracker: GroupTracker = tracker
            ) -> BacklogQuery | None:
                is_unknown = reader.kind == "queue" and position.offset is None
                return None if is_unknown else tracker.query(reader, position, reads_again=reads_again)

            queries.append(await map_in_turns(query, reader.positions))
        backlogs, skipped = await self._backlogs((it for some in queries for it in some if it is not None), silent)
        queues = {(it.topic, each.group) for each in readers if each.kind == "queue" for it in each.positions}
        dead_letters = await self._facts.dead_letters(sorted(queues))
        measured, steps = [], 0
        for reader, tracker, asked in zip(readers, trackers, queries, strict=True):
            found = [
                _as_of(reader, position, None if query is None else backlogs.get(query))
                for position, query in zip(reader.positions, asked, strict=True)
            ]
            partitions: list[Progress] = []
            for progress in tracker.measure(reader, found, self._clock.monotonic(), self._clock.now_ms()):
                query_ = asked[len(partitions)]
                partitions.append(without_markers(progress, None if query_ is None else skipped.get(query_)))
                if not (steps := steps + 1) % RECORDS_AT_ONCE:
                    await asyncio.sleep(0)
            partitions = judged_by_member(reader, partitions, self._clock.now_ms())
            by_topic = [list(some) for _, some in groupby(partitions, lambda each: each.topic)]
            if reader.kind == "queue":
                by_topic = [_with_dead_letters(some, dead_letters[some[0].topic, reader.group]) for some in by_topic]
                partitions = list(chain.from_iterable(by_topic))
            sums = await map_in_turns(total, by_topic, 100)
            measured.append(MeasuredGroup(reader.members, partitions, sums, reader.offsets_expire_ms))
        return measured

    async def _with_queue_positions(self, readers: Sequence[Reader]) -> list[Reader]:
        """Read the positions of queues from the share coordinators. One that is not there in time stays None."""
        until_s = asyncio.get_running_loop().time() + STATE_S

        async def stored(group_id: str, position: Position) -> Position:
            try:
                async with asyncio.timeout_at(until_s):
                    found = await self._states.summary(
                        SharePartitionKey(group_id, position.topic_id, position.partition)
                    )
            except ApiError, TimeoutError:
                found = None
            return (
                position
                if found is None
                else position._replace(offset=found.start, finished=found.finished, made_ms=found.made_ms)
            )

        wanted = [(each.group, position) for each in readers if each.kind == "queue" for position in each.positions]
        found: list[Position] = []
        for some in pieces(wanted, STATES_AT_ONCE):
            found += await asyncio.gather(*(stored(*each) for each in some))
            if all(each.offset is not None for each in found[-len(some) :]):
                until_s = asyncio.get_running_loop().time() + STATE_S
        rest = iter(found)
        return [
            each._replace(positions=[next(rest) for _ in each.positions]) if each.kind == "queue" else each
            for each in readers
        ]

    async def _backlogs(
        self, queries: Iterable[BacklogQuery], silent: set[BrokerId]
    ) -> tuple[dict[BacklogQuery, Backlog | None], dict[BacklogQuery, int | None]]:
        """Return the backlogs, and their offsets that are no records. See BacklogsResponse.

        Groups at the same position share a query, and a silent leader is asked only once.
        """
        image, by_leader = self._image(), dict[BrokerId, list[BacklogQuery]]()
        async for some in in_turns(dict.fromkeys(queries)):
            for query in some:
                topic = image.topic_by_id(query.topic_id)
                if topic is not None and (leader := topic.partitions[query.partition].leader) is not None:
                    by_leader.setdefault(leader, []).append(query)
        found: dict[BacklogQuery, Backlog | None] = {}
        skipped: dict[BacklogQuery, int | None] = {}

        async def ask(leader: BrokerId, led: list[BacklogQuery]) -> None:
            for some in pieces(led, PIECE // 2):  # ListOffsets needs two queries for each
                if leader in silent or (response := await self._ask_leader(leader, some)) is None:
                    silent.add(leader)
                    return
                found.update(zip(some, response.backlogs, strict=True))
                skipped.update(zip(some, response.skipped, strict=False))

        await asyncio.gather(*(ask(*each) for each in by_leader.items()))
        return found, skipped


def _is_stopped_application(table: GroupTable, group_id: str) -> bool:
    group = table.groups.get(group_id)
    return (group is None or not group.members) and table.is_application(group_id)


def _with_dead_letters(partitions: list[Progress], waiting: Figure | None) -> list[Progress]:
    """Add a queue's dead letters to its first partition in a topic, so that each sum has them once."""
    if waiting is None:
        return [replace(each, dropped=each.given_up) if each.given_up else each for each in partitions]
    return [replace(partitions[0], dead=waiting.value or 0, dead_bound=waiting.bound), *partitions[1:]]


def _as_of(reader: Reader, position: Position, backlog: Backlog | None) -> Backlog | None:
    """Ignore a deletion that may have followed a commit during the measurement, as Streams deletes what it has read."""
    if backlog is not None and position.offset is not None and position.offset < backlog.start:
        return backlog._replace(start=position.offset) if reader.has_moved(position) else backlog
    return backlog


# --- asking the leaders -----------------------------------------------------------------------------------------------

REQUEST_TIMEOUT_S = 3.0


class LeaderBacklogs(NamedTuple):
    """Asks leaders for backlogs."""

    manager: ReplicaManager
    local: Backlogs
    send: Callable[[BrokerId, CoordinatorRequest], Awaitable[CoordinatorResponse]]

    async def ask(self, leader: BrokerId, queries: Sequence[BacklogQuery]) -> BacklogsResponse | None:
        if leader == self.manager.local:
            return await self.local.handle(BacklogsRequest(tuple(queries)))
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                response = await self.send(leader, BacklogsRequest(tuple(queries)))
        except LinkLost, TimeoutError:
            return None
        return response if isinstance(response, BacklogsResponse) else None
