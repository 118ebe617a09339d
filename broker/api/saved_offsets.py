"""Handles the requests that restore saved positions: the undo of a reset, and the last step of an undelete."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import cache, partial

import structlog
from msgspec.structs import replace

from ottla.common.scheduling import in_turns
from ottla.common.tasks import bounded_gather
from ottla.log.model import Offset
from ottla.protocol.committed_offsets import OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.saved_offsets import (
    AdoptPositionsRequest,
    DescribeUndoRequest,
    OffsetsUndo,
    PositionsAdopted,
    RestoredOffset,
    UndoDescribed,
    UndoOffsetsRequest,
)
from ottla.protocol.trash import UndeleteMark
from ottla.raft.metadata.image import Topic

from ..coordinator.group import undo
from ..coordinator.group.coordinator import CONCURRENT_MAX, GroupCoordinator, GroupCoordinatorContext
from ..coordinator.group.decision import GroupResult
from ..coordinator.group.group_table import GroupTable
from ..coordinator.group.records import Cause, CommittedOffset, GroupRecord, OffsetCommitKey, SavedOffsetKey
from ..coordinator.group.share.offsets import begin
from ..coordinator.group.share.service import JOIN_S
from ..coordinator.group.share.state import ShareGroupDecision, ShareGroupState
from ..coordinator.share.persister import RemotePersister, read_progress, write_progress
from ..errors import ApiError
from ..peers.coordinator_messages import SharePartitionKey
from ..replication.replica_manager import ReplicaManager
from ..security.access import acting_identity
from ..security.visibility import NODE, ClientIdentity
from .groups import STEP

log = structlog.get_logger(__name__)

QUEUES_AT_ONCE = 8


async def _write(shard: GroupCoordinatorContext, decide: Callable[[], list[GroupRecord]] = list) -> None:
    """Write the records of a decision, and wait until they and all earlier ones are committed. Raises ApiError."""
    done = OffsetDeleteResponse(ErrorCode.NONE)
    response = await shard.handle(OffsetDeleteRequest("", ()), lambda waiter: GroupResult(decide(), [(waiter, done)]))
    assert isinstance(response, OffsetDeleteResponse)
    if response.error is not ErrorCode.NONE:
        raise ApiError(response.error, response.message, info=response.info)


class SavedOffsetsApi:
    """Restores saved positions. ``confirm`` waits until this node has the newest metadata, or raises ApiError."""

    def __init__(
        self,
        manager: ReplicaManager,
        coordinator: GroupCoordinator,
        states: RemotePersister,
        confirm: Callable[[], Awaitable[None]],
    ) -> None:
        self._manager, self._coordinator, self._states, self._confirm = manager, coordinator, states, confirm

    async def describe_undo(self, request: DescribeUndoRequest) -> UndoDescribed:
        try:
            await self._confirm()
            shard = self._coordinator.shard_of(request.group_id)
            found = await self._plan(shard.state, request.group_id)
            await _write(shard)
        except ApiError as refused:
            return UndoDescribed(refused.error, message=str(refused))
        return UndoDescribed(ErrorCode.NONE, found)

    async def _plan(self, table: GroupTable, group_id: str) -> OffsetsUndo:
        point = dict(table.saved.point(group_id, number := undo.newest_point(table, group_id)))
        first, names = next(iter(point.values())), self._manager.image.topic_names
        by_version: dict[int, list[RestoredOffset]] = {}
        deleted: set[str] = set()
        hidden: set[str] = set()
        visibility = self._coordinator.visibility_of(acting_identity())
        is_visible = cache(lambda topic: bool(visibility.select((topic,))))
        # Offsets that a removed group did not have go first, so that an interrupted undo does not leave them.
        async for partitions in in_turns(table.offsets.resumable(group_id) if first.cause is Cause.REMOVAL else ()):
            for where in partitions:
                now = undo.position(table, group_id, where) if is_visible(where[0]) else None
                if now and now.topic_id and SavedOffsetKey(group_id, number, now.topic_id, where[1]) not in point:
                    by_version.setdefault(0, []).append(RestoredOffset(*where, now.offset, None))
        versions: set[int] = set()
        async for some in in_turns(point.items()):
            for key, saved in some:
                if key.topic_id not in names or not is_visible(saved.topic):
                    (hidden if key.topic_id in names else deleted).add(saved.topic)
                    continue
                now = undo.position(table, group_id, (saved.topic, key.partition))
                change = RestoredOffset(saved.topic, key.partition, _offset(now), _offset(saved.offset))
                by_version.setdefault(saved.version, []).append(change)
                versions.add(saved.version)
        if hidden and not versions:
            reason = "the undo would change offsets in a topic that you may not read."
            raise ApiError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, reason)
        if not versions:
            raise ApiError(ErrorCode.POLICY_VIOLATION, f"the topics of the last change of {group_id} were deleted.")
        changes = tuple(by_version[min(versions)])
        gone = visibility.select(tuple(sorted(deleted)))
        return OffsetsUndo(first.saved_ms, changes, gone, number, min(versions), len(hidden))

    def targets(self, request: UndoOffsetsRequest) -> dict[tuple[str, int], Offset | None]:
        """Return the offsets that a request would change, with their new values. Empty if it would be refused."""
        try:
            records = undo.restore(self._coordinator.shard_of(request.group_id).state, request, 0)
        except ApiError:
            return {}
        return {
            (each.key.topic, each.key.partition): each.value.offset if isinstance(each.value, CommittedOffset) else None
            for each in records
            if isinstance(each.key, OffsetCommitKey)
        }

    async def undo(self, request: UndoOffsetsRequest) -> OffsetCommitResponse:
        def decide(table: GroupTable, step: UndoOffsetsRequest) -> list[GroupRecord]:
            table.require_complete(each.topic for each in step.partitions)
            records = undo.restore(table, step, self._manager.clock.now_ms())
            return [] if step.validate_only else records

        try:
            shard = self._coordinator.shard_of(request.group_id)
            async for some in in_turns(request.partitions, STEP):
                await _write(shard, partial(decide, shard.state, replace(request, partitions=tuple(some))))
        except ApiError as refused:
            return OffsetCommitResponse(refused.error, message=str(refused), info=refused.info)
        return OffsetCommitResponse(ErrorCode.NONE)

    async def adopt(self, request: AdoptPositionsRequest) -> PositionsAdopted:
        """Raises ApiError."""
        await self._confirm()
        new = self._manager.image.topic_by_id(request.topic_id)
        if new is None or (mark := UndeleteMark.of(new.configs)) is None:
            return PositionsAdopted(0, 0)  # another node has finished the undelete
        entry = self._manager.image.trash.get(mark.topic_id)
        if entry is None or entry.deleted_ms is None:
            raise ApiError(ErrorCode.POLICY_VIOLATION, "the topic has left the trash, with its groups' positions")
        if not len(entry.topic.partitions) == len(request.ends) <= len(new.partitions):
            raise ApiError(ErrorCode.INVALID_REQUEST, "the deleted topic had another number of partitions")
        return await _Adoption(self._coordinator, self._states, request, entry.topic, new).run()


def _offset(committed: CommittedOffset | None) -> Offset | None:
    return None if committed is None or committed.offset < 0 else committed.offset


class _Adoption:
    """Copies the positions of one shard. That can be repeated, since no client changes those in the new topic."""

    def __init__(
        self,
        coordinator: GroupCoordinator,
        states: RemotePersister,
        request: AdoptPositionsRequest,
        old: Topic,
        new: Topic,
    ) -> None:
        self._coordinator, self._states, self._old, self._new, self._ends = coordinator, states, old, new, request.ends
        self._shard = coordinator.context_at(request.shard)
        self._table = self._shard.state
        user = ClientIdentity(request.principal, request.host, frozenset(request.roles))
        self._user = NODE if new.name == old.name else user
        self._found: set[str] = set()
        self._problems: dict[str, str] = {}

    async def run(self) -> PositionsAdopted:
        table, queues = self._table, []
        groups = sorted({*table.ids(), *table.offsets.inactive, *table.saved.groups})
        async for piece in in_turns(groups, max(1, STEP // len(self._ends))):
            some = [each for each in piece if self._coordinator.may_read_group(self._user, each)]
            queues += [each for each in some if self._queue(each)]
            async for numbers in in_turns(range(len(self._ends)), STEP):
                await _write(self._shard, partial(self._offsets, some, numbers))
        await bounded_gather(QUEUES_AT_ONCE, (partial(self._copy_queue, each) for each in queues))
        for group_id, problem in self._problems.items():
            log.warning("undelete.position_lost", topic=self._new.name, group=group_id, problem=problem)
        return PositionsAdopted(len(self._found - self._problems.keys()), len(self._problems))

    def _check(self) -> None:
        table, new = self._table, self._new
        is_same = (table.find_topic(new.name) or ("",))[0] == new.topic_id
        if not (is_same and table.is_incomplete(new.name) and table.saved.is_trashed(self._old.topic_id)):
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"{new.name} has changed during its undelete")

    def _offsets(self, groups: Sequence[str], numbers: Sequence[int]) -> list[GroupRecord]:
        self._check()
        return [record for each in groups for number in numbers for record in self._of_partition(each, number)]

    def _of_partition(self, group_id: str, number: int) -> Iterator[GroupRecord]:
        table, old, new = self._table, self._old, self._new
        pending = table.offsets.pending.of(group_id).get((old.name, number), {})
        if any(each.topic_id == old.topic_id for each in pending.values()):
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"an open transaction has offsets of {old.name}")
        for point in table.saved.undo_points(group_id):
            key = SavedOffsetKey(group_id, point, old.topic_id, number)
            if (saved := table.saved.point(group_id, point).get(key)) is not None:
                moved = replace(saved, topic=new.name, offset=saved.offset and self._moved(saved.offset, number))
                yield from (GroupRecord(replace(key, topic_id=new.topic_id), moved), GroupRecord(key, None))
        if (found := table.saved.in_trash(group_id, old.topic_id, (old.name, number))) is None:
            return
        self._found.add(group_id)
        if isinstance(table.groups.get(group_id), ShareGroupState):
            self._problems[group_id] = "a queue has its name now"
            return
        if found.offset > self._ends[number]:
            self._problems[group_id] = f"its offset {found.offset} is beyond the end of partition {number}"
        yield GroupRecord(OffsetCommitKey(group_id, new.name, number), self._moved(found, number))

    def _moved(self, old: CommittedOffset, number: int) -> CommittedOffset:
        """Return an offset for the new topic, whose batches have other leader epochs."""
        offset, now_ms = Offset(min(old.offset, self._ends[number])), self._coordinator.clock.now_ms()
        return CommittedOffset(offset, None, old.metadata, now_ms, self._new.topic_id, old.state)

    # --- queues -------------------------------------------------------------------------------------------------------

    def _queue(self, group_id: str) -> ShareGroupState | None:
        """Return the share group with this id, if it has state in the deleted topic."""
        if not isinstance(group := self._table.groups.get(group_id), ShareGroupState):
            return None
        return group if (progress := group.progress.get(self._old.topic_id)) and not progress.deleting else None

    def _begin_queue(self, group_id: str) -> list[GroupRecord]:
        self._check()
        if (group := self._queue(group_id)) is None:
            return []
        decision = ShareGroupDecision(group)
        begin(decision, [self._new.name], self._table.find_topic, "earliest", self._coordinator.clock.now_ms())
        return decision.records

    async def _copy_queue(self, group_id: str) -> None:
        await _write(self._shard, partial(self._begin_queue, group_id))
        await self._coordinator.initializer.wait(self._shard, group_id, JOIN_S)
        if (group := self._queue(group_id)) is None:
            return
        if not group.progress[self._new.topic_id].is_stored:
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "the state of a queue is not stored yet")
        numbers = range(len(group.progress[self._old.topic_id].state_epochs))
        await bounded_gather(CONCURRENT_MAX, (partial(self._copy_state, group_id, number) for number in numbers))
        self._found.add(group_id)

    async def _copy_state(self, group_id: str, number: int) -> None:
        stored = await read_progress(self._states, SharePartitionKey(group_id, self._old.topic_id, number))
        if stored is None:
            self._problems[group_id] = f"it has no state in partition {number}"
            return
        end = Offset(self._ends[number])
        if stored.start > end or any(each.last >= end for each in stored.jobs):
            self._problems[group_id] = f"it has taken jobs beyond the end of partition {number}"
            jobs = tuple(each.between(Offset(0), Offset(end - 1)) for each in stored.jobs if each.first < end)
            stored = stored._replace(start=min(stored.start, end), jobs=jobs, finished=0)
        self._check()
        epoch = self._coordinator.leader_epoch(self._new.topic_id, number)
        assert epoch is not None
        await write_progress(self._states, SharePartitionKey(group_id, self._new.topic_id, number), epoch, stored)
