"""Handles the requests of consumer, streams and share groups, by passing each to the group's coordinator shard."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import nullcontext
from itertools import islice
from typing import Any, TypeVar

import msgspec

from ottla.common.cluster_clock import observed_s
from ottla.common.scheduling import in_turns, map_in_turns
from ottla.protocol.classic_groups import HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest
from ottla.protocol.committed_offsets import (
    CommittedPartition,
    FetchedOffset,
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetFetchRequest,
    OffsetFetchResponse,
    OffsetPartition,
)
from ottla.protocol.consumer_groups import ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import (
    DORMANT_STATE,
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    Coordinator,
    DeletedGroup,
    DeleteGroupsRequest,
    DeleteGroupsResponse,
    DescribedConsumer,
    DescribedConsumerGroup,
    DescribedGroup,
    DescribedMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
    FindCoordinatorRequest,
    FindCoordinatorResponse,
    ListedGroup,
    ListGroupsRequest,
    ListGroupsResponse,
)
from ottla.protocol.groups import GroupRequest, GroupResponse
from ottla.protocol.jobs import OpenQueueRequest, OpenQueueResponse
from ottla.protocol.message import CLASSIC, CONSUMER, JOIN_EPOCH
from ottla.protocol.mirrors import MirrorOffsetsRequest, writer_error
from ottla.protocol.progress import Progress, ProgressCoverage, ProgressQuery
from ottla.protocol.share_groups import (
    AlterShareOffsetsRequest,
    DeleteShareOffsetsRequest,
    DescribedShareGroup,
    DescribeShareOffsetsRequest,
    ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
)
from ottla.protocol.streams_groups import (
    DescribedStreamsGroup,
    StreamsGroupDescribeRequest,
    StreamsGroupDescribeResponse,
    StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse,
)
from ottla.raft.metadata.feature_levels import level_to_use
from ottla.raft.metadata.image import Topic

from ..coordinator.group import consumer, undo
from ..coordinator.group.assigned_partitions import NO_PARTITIONS
from ..coordinator.group.classic_state import ClassicGroup
from ..coordinator.group.consumer import assignor_of
from ..coordinator.group.consumer_state import ConsumerGroupState
from ..coordinator.group.coordinator import (
    GroupCoordinator,
    GroupCoordinatorContext,
    group_id_error,
)
from ..coordinator.group.decision import INTERNAL_TOPIC, DirectRequest, GroupResult, leaderless, refusal_of
from ..coordinator.group.group_table import GroupTable
from ..coordinator.group.migration import Upgrade
from ..coordinator.group.offsets import OffsetMetadataManager
from ..coordinator.group.records import Cause, CommittedOffset
from ..coordinator.group.share.protocol import describe as describe_share_group
from ..coordinator.group.share.service import ShareService
from ..coordinator.group.share.state import ShareGroupState
from ..coordinator.group.streams.internal_topics import SendCreateTopic, create_missing
from ..coordinator.group.streams.state import StreamsGroupState
from ..coordinator.transaction.add_partitions import AddPartitions, join_transaction
from ..errors import ApiError
from ..peers.controller_channel import ControllerUnavailable
from ..replication.replica_manager import ReplicaManager
from ..security.access import acting_identity
from ..security.audit import acting
from ..security.trial import TrialSender
from ..security.visibility import ClientIdentity
from .queue_defaults import OWN_CLIENT_IDS, QueueDefaults
from .security.hidden_topics import classic_without_hidden_topics

# --- committed offsets ------------------------------------------------------------------------------------------------
# A request for many committed offsets is handled in steps, so that other tasks run in between.

STEP = 1_000
"""Partitions that are looked up, committed or deleted at once, which takes a few milliseconds."""


async def fetch_in_steps(
    request: OffsetFetchRequest,
    offsets: OffsetMetadataManager,
    reply: Callable[[OffsetFetchRequest], Awaitable[GroupResponse]],
) -> GroupResponse:
    """Handle OffsetFetch by calling ``reply`` for STEP partitions at a time. Later steps may see newer commits."""
    held = offsets.partitions_of(request.group_id)
    if len(held if request.partitions is None else request.partitions) <= STEP:
        return await reply(request)
    wanted = iter(_sorted(held) if request.partitions is None else request.partitions)
    fetched: list[FetchedOffset] = []
    while some := tuple(islice(wanted, STEP)):
        response = await reply(msgspec.structs.replace(request, partitions=some))
        if not isinstance(response, OffsetFetchResponse) or response.error is not ErrorCode.NONE:
            return response
        fetched += (
            each
            for each in response.partitions
            if request.partitions is not None
            or (each.offset, each.pending) != (None, None)
            or each.error is not ErrorCode.NONE
        )
        await asyncio.sleep(0)
    return OffsetFetchResponse(ErrorCode.NONE, tuple(fetched))


async def commit_in_steps(
    request: OffsetCommitRequest, commit: Callable[[OffsetCommitRequest], Awaitable[GroupResponse]]
) -> GroupResponse:
    """Commit offsets STEP partitions at a time. An error ends the request, but earlier steps stay committed."""
    done: list[CommittedPartition] = []
    async for some in in_turns(request.partitions, STEP):
        response = await commit(msgspec.structs.replace(request, partitions=tuple(some)))
        if not isinstance(response, OffsetCommitResponse) or response.error is not ErrorCode.NONE:
            return response
        done += response.partitions
    return OffsetCommitResponse(ErrorCode.NONE, tuple(done))


def require_writer(topics: Iterable[Topic | None], writer: str) -> None:
    """Raise ApiError if a topic's ``mirror.writer`` is not ``writer``. Missing topics, given as None, are skipped."""
    for topic in filter(None, topics):
        if (reason := writer_error(topic.name, topic.mirror_writer, writer)) is not None:
            raise ApiError(ErrorCode.POLICY_VIOLATION, reason)


def _sorted(held: Iterable[tuple[str, int]]) -> Iterator[OffsetPartition]:
    """Iterate over partitions by topic and number. Sorts one topic at a time, so as not to stall the event loop."""
    topics: dict[str, list[int]] = {}
    for topic, partition in held:
        topics.setdefault(topic, []).append(partition)
    return (OffsetPartition(topic, number) for topic in sorted(topics) for number in sorted(topics[topic]))


# --- request handler --------------------------------------------------------------------------------------------------

BARRIER_S = 5.0
"""How long an OffsetFetch waits for the confirmation that this broker is still the coordinator."""


_HEARTBEATS = ConsumerGroupHeartbeatRequest | StreamsGroupHeartbeatRequest | ShareGroupHeartbeatRequest
_OF_MEMBERS = ConsumerGroupHeartbeatRequest | StreamsGroupHeartbeatRequest | JoinGroupRequest | SyncGroupRequest
"""The requests whose work grows with their group."""

T = TypeVar("T")
ReportProgress = Callable[[ProgressQuery], Awaitable[tuple[tuple[Progress, ...], ProgressCoverage]]]


class DelayedCommit:
    """A pending offset commit. It acts like a future, but calls back at once, without going through the event loop."""

    __slots__ = ("_on_response", "_shard", "on_forget")

    def __init__(self, shard: GroupCoordinatorContext, on_response: Callable[[OffsetCommitResponse], None]) -> None:
        self._shard = shard
        self.on_forget: Callable[[], None] | None = None
        self._on_response: Callable[[OffsetCommitResponse], None] | None = on_response

    def done(self) -> bool:
        return self._on_response is None

    def cancel(self) -> None:
        self._on_response = None

    def set_result(self, response: OffsetCommitResponse) -> None:
        if (on_response := self._on_response) is not None:
            self._shard.release(self)
            on_response(response)

    def forget(self) -> None:
        """Stop waiting, because the client has gone. The offsets may still be committed."""
        if self.on_forget is not None and not self.done():
            self.on_forget()
        self._shard.release(self)


class GroupsApi:
    """The handler of all requests about consumer, streams and share groups.

    ``barrier`` returns a metadata index that covers everything committed before, and ``wait_applied`` waits until this
    node has applied it. ``join`` asks a transaction coordinator to add a partition. ``create_topic`` creates the
    internal topics of streams groups. ``queue_defaults`` sets the configs of a new share group.
    """

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        coordinator: GroupCoordinator,
        barrier: Callable[[float], Awaitable[int]],
        wait_applied: Callable[[int, float], Awaitable[None]],
        join: AddPartitions,
        create_topic: SendCreateTopic,
        queue_defaults: QueueDefaults | None = None,
    ) -> None:
        self._manager = manager
        self._coordinator = coordinator
        self._barrier = barrier
        self._wait_applied = wait_applied
        self._join = join
        self._create_topic = create_topic
        self._queue_defaults = queue_defaults
        self.progress: ReportProgress  # set once all components exist
        self._sdk = undo.Committer(is_admin=True)  # the SDK's consumers commit only as members
        self.share = ShareService(coordinator, lambda: level_to_use(manager.image), self.confirm_coordinator)

    async def handle(self, request: GroupRequest) -> GroupResponse:
        """Handle a group request. Errors are part of the response."""
        match request:
            case FindCoordinatorRequest():
                return await self._find(request)
            case ListGroupsRequest(progress=ProgressQuery() as query):
                return await self._report_progress(query)
            case ListGroupsRequest():
                return await self._list(request)
            case DescribeGroupsRequest():
                found = await self._described(request.group_ids, self._describe_classic, DescribedGroup)
                return DescribeGroupsResponse(found)
            case ConsumerGroupDescribeRequest():
                consumers = await self._described(request.group_ids, self._describe_consumer, DescribedConsumerGroup)
                return ConsumerGroupDescribeResponse(consumers)
            case StreamsGroupDescribeRequest():
                streams = await self._described(request.group_ids, self._describe_streams, DescribedStreamsGroup)
                return StreamsGroupDescribeResponse(streams)
            case OffsetCommitRequest() if len(request.partitions) > STEP:
                return await commit_in_steps(request, self._of_one)
            case StreamsGroupHeartbeatRequest():
                response = await self._of_one(_with_host(request))
                assert isinstance(response, StreamsGroupHeartbeatResponse)
                return await create_missing(response, self._create_topic) if response.missing_topics else response
            case ShareGroupDescribeRequest():
                share = await self._described(request.group_ids, self._describe_share, DescribedShareGroup)
                return ShareGroupDescribeResponse(share)
            case ShareGroupHeartbeatRequest():
                return await self._share_heartbeat(request)
            case DescribeShareOffsetsRequest() | AlterShareOffsetsRequest() | DeleteShareOffsetsRequest():
                return await self.share.handle(request)
            case OpenQueueRequest():
                return await self._open_queue(request)
            case DeleteGroupsRequest():
                deleted = [await self._delete(group_id, request.validate_only) for group_id in request.group_ids]
                return DeleteGroupsResponse(tuple(deleted))
            case JoinGroupRequest() | ConsumerGroupHeartbeatRequest():
                return await self._of_one(_with_host(request))
            case _:
                return await self._of_one(request)

    def begin_commit(
        self,
        request: OffsetCommitRequest,
        on_response: Callable[[OffsetCommitResponse], None],
        sender: TrialSender | None = None,
    ) -> DelayedCommit | None:
        """Begin a non-transactional commit without creating a task. ``on_response`` must not raise.

        Returns None if this broker cannot serve the group now. The caller then uses ``handle``, which reports why.
        """
        assert request.transaction is None
        try:
            self._require_unfenced(request)
            shard = self._coordinator.shard_of(request.group_id, may_be_empty=True)
        except ApiError:
            return None
        pending = DelayedCommit(shard, on_response)
        shard.submit(request, lambda _: self._commit(shard, request, pending, sender), pending)
        return pending

    def _commit(
        self, shard: GroupCoordinatorContext, request: OffsetCommitRequest, waiter: object, sender: TrialSender | None
    ) -> GroupResult:
        clock = self._coordinator.clock
        result = shard.state.commit(request, waiter, observed_s(clock), clock.now_ms())
        if request.member_id or request.transaction is not None or isinstance(request, MirrorOffsetsRequest):
            return result
        return self._undoable(shard, request.group_id, result, Cause.RESET, self._committer(sender))

    def _committer(self, sender: TrialSender | None) -> undo.Committer:
        own: undo.Committer | None = getattr(sender, "committer", None)  # only a Kafka connection has one
        return own or self._sdk

    def _undoable(
        self, shard: GroupCoordinatorContext, group_id: str, result: GroupResult, cause: Cause, sender: undo.Committer
    ) -> GroupResult:
        undo.save(shard.state, group_id, result, cause, sender, self._coordinator.clock.now_ms())
        return result

    def committed(self, group_id: str) -> Mapping[tuple[str, int], CommittedOffset] | None:
        """Return a view of a group's offsets, or None if this broker cannot serve the group now."""
        try:
            return self._coordinator.shard_of(group_id, may_be_empty=True).state.offsets.resumable(group_id)
        except ApiError:
            return None

    # --- FindCoordinator ---------------------------------------------------------------------------------------------

    async def _find(self, request: FindCoordinatorRequest) -> FindCoordinatorResponse:
        return FindCoordinatorResponse(tuple([await self._find_one(group_id) for group_id in request.group_ids]))

    async def _find_one(self, group_id: str) -> Coordinator:
        if (reason := group_id_error(group_id, may_be_empty=True)) is not None:
            return Coordinator(group_id, ErrorCode.INVALID_GROUP_ID, message=reason)
        try:
            topic = await self._coordinator.require_topic()
        except ApiError as refused:
            return Coordinator(group_id, ErrorCode.COORDINATOR_NOT_AVAILABLE, message=str(refused))
        leader = self._coordinator.partition_for(group_id, topic).leader
        broker = None if leader is None else self._manager.image.brokers.get(leader)
        if broker is None:
            return Coordinator(
                group_id,
                ErrorCode.COORDINATOR_NOT_AVAILABLE,
                message="the partition that stores this group has no leader",
            )
        return Coordinator(group_id, ErrorCode.NONE, broker.broker_id, broker.host, broker.port)

    # --- requests to one group ---------------------------------------------------------------------------------------

    async def _of_one(self, request: DirectRequest) -> GroupResponse:
        upgrade, identity = None, acting_identity()
        try:
            self._require_unfenced(request)
            if isinstance(request, OffsetFetchRequest):
                await self._confirm_offsets(request)
            elif isinstance(request, _OF_MEMBERS):
                await self._coordinator.admit(request.group_id, request.member_id, _topics_in(request))
                if isinstance(request, ConsumerGroupHeartbeatRequest) and request.member_epoch == JOIN_EPOCH:
                    upgrade = await self._coordinator.prepare_upgrade(request.group_id)
            shard = self._coordinator.shard_of(request.group_id, may_be_empty=_only_offsets(request))
            if isinstance(request, OffsetFetchRequest):
                await shard.until_stable(request)
            elif isinstance(request, OffsetCommitRequest) and request.transaction is not None:
                # No other task may run between this and the append in ``shard.handle``.
                retry = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
                await join_transaction(self._join, shard.replica, request.transaction, retry=retry)
        except ApiError as refused:
            return refusal_of(request, refused)

        async def handle(some: DirectRequest) -> GroupResponse:
            return await shard.handle(some, lambda waiter: self._decide(shard, some, waiter, upgrade, identity))

        if isinstance(request, OffsetFetchRequest):
            return await fetch_in_steps(request, shard.state.offsets, handle)
        response = await handle(request)
        if isinstance(request, JoinGroupRequest | SyncGroupRequest):  # a rebalance answers all members at once
            await self._coordinator.admit(request.group_id, request.member_id)
        if (
            isinstance(request, ConsumerGroupHeartbeatRequest)
            and isinstance(response, ConsumerGroupHeartbeatResponse)
            and (request.member_epoch, response.error) == (JOIN_EPOCH, ErrorCode.NONE)
            and await shard.first_target(request.group_id, response.member_epoch)
        ):
            return await handle(msgspec.structs.replace(request, member_id=response.member_id))
        return response

    def _require_unfenced(self, request: DirectRequest | ShareGroupHeartbeatRequest) -> None:
        """Raise ApiError if the cluster is fenced, and the request joins a group, stays in it, or commits."""
        site = self._manager.image.site
        if not site.is_fenced or isinstance(request, MirrorOffsetsRequest):
            return
        stays = isinstance(request, _HEARTBEATS) and request.member_epoch >= JOIN_EPOCH
        if stays or isinstance(request, OffsetCommitRequest | JoinGroupRequest | SyncGroupRequest | HeartbeatRequest):
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, site.refusal, info=site.refusal_info)

    async def _confirm_offsets(self, request: OffsetFetchRequest) -> None:
        """Make sure that this broker has all commits that the request must see. Raises ApiError."""
        if request.as_of_join:
            group = self._coordinator.shard_of(request.group_id, may_be_empty=True).state.groups.get(request.group_id)
            if isinstance(group, ConsumerGroupState) and request.member_id in group.members:
                return  # its log has the join, and so everything before it
        await self.confirm_coordinator()

    async def confirm_coordinator(self) -> None:
        """Apply all committed metadata, so that a deposed coordinator learns of it. Raises ApiError.

        A deposed coordinator must not return committed offsets, since its successor may have newer ones. Commits need
        no such check: the partition's leader epoch fences them.
        """
        try:
            await self._wait_applied(await self._barrier(BARRIER_S), BARRIER_S)
        except (ControllerUnavailable, TimeoutError) as error:
            raise ApiError(
                ErrorCode.COORDINATOR_NOT_AVAILABLE,
                f"this broker cannot confirm that it is still the coordinator: {error}",
            ) from error

    def _decide(
        self,
        shard: GroupCoordinatorContext,
        request: DirectRequest,
        waiter: object,
        upgrade: Upgrade | None,
        identity: ClientIdentity,
    ) -> GroupResult:
        clock, state = self._coordinator.clock, shard.state
        now_s, now_ms = observed_s(clock), clock.now_ms()
        if isinstance(request, MirrorOffsetsRequest):  # in this step, so that no fenced commit follows a promotion's
            require_writer((self._manager.image.topics.get(each.topic) for each in request.partitions), request.writer)
        match request:
            case OffsetCommitRequest():
                return self._commit(shard, request, waiter, acting.get())
            case OffsetFetchRequest():
                return state.fetch(request, waiter)
            case OffsetDeleteRequest():
                result = state.delete_offsets(request, waiter)
                return self._undoable(shard, request.group_id, result, Cause.RESET, self._committer(acting.get()))
            case ConsumerGroupHeartbeatRequest():
                return state.handle_consumer(request, waiter, self._new_id(request), now_s, upgrade, identity)
            case StreamsGroupHeartbeatRequest():
                return state.handle_streams(request, waiter, now_s)
            case JoinGroupRequest() | SyncGroupRequest() | HeartbeatRequest() | LeaveGroupRequest():
                return state.handle_classic(request, waiter, self._new_id(request), now_s, now_ms)

    def _new_id(self, request: DirectRequest) -> str:
        if isinstance(request, JoinGroupRequest | ConsumerGroupHeartbeatRequest) and not request.member_id:
            return self._coordinator.new_member_id(request.client_id)
        return ""

    # --- administration ----------------------------------------------------------------------------------------------

    async def _list(self, request: ListGroupsRequest) -> ListGroupsResponse:
        shards = self._coordinator.shards()
        tables = [shard.state for shard in shards if shard.loaded]
        table_of: dict[str, GroupTable] = {}
        async for (table,) in in_turns(tables, 1):
            table_of.update(dict.fromkeys(table.all_ids(), table))
        states, types = {s.lower() for s in request.states}, {t.lower() for t in request.types}
        groups = []
        async for some in in_turns(sorted(table_of)):  # only merges the sorted ids of the tables
            for listed in (table_of[each].listed(each) for each in some if each in table_of[each]):
                if (not states or listed.state.lower() in states) and (not types or listed.group_type in types):
                    groups.append(listed)
        async for (table,) in in_turns(tables if states == {DORMANT_STATE.lower()} else [], 1):
            dormant = filter(table.offsets.has_dormant, table.offsets.inactive)
            groups += [ListedGroup(each, "", DORMANT_STATE, CLASSIC) for each in dormant]
        error = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS if len(tables) < len(shards) else ErrorCode.NONE
        return ListGroupsResponse(error, tuple(groups), leaderless(self._manager.image, INTERNAL_TOPIC))

    async def _report_progress(self, query: ProgressQuery) -> ListGroupsResponse:
        try:
            progress, coverage = await self.progress(query)
        except ApiError as refused:
            return ListGroupsResponse(refused.error)
        return ListGroupsResponse(ErrorCode.NONE, progress=progress, coverage=coverage)

    async def _described(
        self,
        group_ids: Iterable[str],
        describe: Callable[[GroupCoordinatorContext, str], Awaitable[T]],
        failed: Callable[..., T],
    ) -> tuple[T, ...]:
        found = []
        async for (group_id,) in in_turns(group_ids, 1):
            try:
                found.append(await describe(self._coordinator.shard_of(group_id, may_be_empty=True), group_id))
            except ApiError as refused:
                found.append(failed(group_id, refused.error, message=str(refused)))
        return tuple(found)

    async def _describe_classic(self, shard: GroupCoordinatorContext, group_id: str) -> DescribedGroup:
        if group_id not in shard.state.groups and group_id in shard.state.offsets:
            return DescribedGroup(group_id, ErrorCode.NONE, "Empty")
        group = _group_of_type(shard, group_id, ClassicGroup, CLASSIC)
        members = tuple(
            DescribedMember(
                m.member_id, m.instance_id, m.client_id, m.metadata(group.protocol), m.assignment, m.client_host
            )
            for m in group.members.values()
        )
        described = DescribedGroup(
            group_id,
            ErrorCode.NONE,
            str(group.state),
            group.protocol_type,
            group.protocol or "",
            members,
            group.generation,
        )
        return await classic_without_hidden_topics(described, self._coordinator.visibility_of(acting_identity()))

    @staticmethod
    async def _describe_consumer(shard: GroupCoordinatorContext, group_id: str) -> DescribedConsumerGroup:
        group = _group_of_type(shard, group_id, ConsumerGroupState, "consumer")
        group = group.copy()  # the original may change between the turns

        def describe(member_id: str) -> DescribedConsumer:
            member, target = group.members[member_id], group.target.get(member_id, NO_PARTITIONS)
            assignment = consumer.as_topics(member.held)
            return DescribedConsumer(
                member_id=member_id,
                member_epoch=member.current.epoch,
                instance_id=member.subscription.instance_id,
                rack_id=member.subscription.rack_id,
                client_id=member.subscription.client_id,
                client_host=member.subscription.client_host,
                subscribed_topic_names=member.subscription.topics,
                assignment=assignment,
                target_assignment=assignment if target == member.held else consumer.as_topics(target),
                subscribed_topic_regex=member.subscription.regex,
                member_type=CLASSIC if member.classic else CONSUMER,
            )

        at_once = max(1, STEP * len(group.members) // max(1, len(group.taken)))
        members = tuple(await map_in_turns(describe, sorted(group.members), at_once))
        return DescribedConsumerGroup(
            group_id,
            ErrorCode.NONE,
            consumer.state_of(group),
            group.epoch,
            group.target_epoch,
            assignor_of(group),
            members,
        )

    @staticmethod
    async def _describe_streams(shard: GroupCoordinatorContext, group_id: str) -> DescribedStreamsGroup:
        return shard.state.streams.describe(_group_of_type(shard, group_id, StreamsGroupState, "streams"))

    @staticmethod
    async def _describe_share(shard: GroupCoordinatorContext, group_id: str) -> DescribedShareGroup:
        return describe_share_group(
            _group_of_type(shard, group_id, ShareGroupState, "share"), shard.state.saved.is_trashed
        )

    async def _open_queue(self, request: OpenQueueRequest) -> GroupResponse:
        defaults = self._queue_defaults
        try:
            group = self._coordinator.shard_of(request.group_id).state.groups.get(request.group_id)
            progress = group.progress.values() if isinstance(group, ShareGroupState) else ()
            if set(request.topics) - {each.name for each in progress if not each.deleting}:
                await self.confirm_coordinator()  # the start is final, and another node may have just configured it
            async with (
                defaults.opening(request, is_for_kafka=False)
                if defaults
                else nullcontext(enter_result=True) as has_dead_letters
            ):
                response = await self.share.handle(request)
        except ApiError as refused:
            return OpenQueueResponse(refused.error, str(refused), info=refused.info)
        assert isinstance(response, OpenQueueResponse)
        return msgspec.structs.replace(response, lacks_dead_letters=not has_dead_letters)

    async def _share_heartbeat(self, request: ShareGroupHeartbeatRequest) -> GroupResponse:
        try:
            self._require_unfenced(request)
        except ApiError as refused:
            return ShareGroupHeartbeatResponse(refused.error, message=str(refused), info=refused.info)
        if self._queue_defaults is not None and (topics := request.subscribed_topic_names):
            queue = OpenQueueRequest(request.group_id, topics)
            try:
                async with self._queue_defaults.opening(queue, is_for_kafka=request.client_id not in OWN_CLIENT_IDS):
                    return await self.share.handle(_with_host(request))
            except ApiError as refused:  # Kafka's consumers retry only after the errors of a coordinator
                error = ErrorCode.COORDINATOR_NOT_AVAILABLE if refused.error.retriable else refused.error
                return ShareGroupHeartbeatResponse(error, message=str(refused), info=refused.info)
        return await self.share.handle(_with_host(request))

    async def _delete(self, group_id: str, validate_only: bool) -> DeletedGroup:
        request, sender = OffsetDeleteRequest(group_id, ()), undo.Committer(is_admin=True)
        try:
            shard = self._coordinator.shard_of(group_id, may_be_empty=True)
            if isinstance(shard.state.groups.get(group_id), ShareGroupState):
                deleted = await self.share.delete(group_id, validate_only=validate_only)
                if self._queue_defaults is not None and not deleted.error:
                    await self._queue_defaults.remove(group_id)
                return DeletedGroup(group_id, deleted.error, deleted.message)
        except ApiError as refused:
            return DeletedGroup(group_id, refused.error, str(refused))

        def decide(waiter: Any) -> GroupResult:
            records = shard.state.delete(group_id, STEP)
            result = GroupResult([] if validate_only else records, [(waiter, OffsetDeleteResponse(ErrorCode.NONE))])
            return self._undoable(shard, group_id, result, Cause.REMOVAL, sender)

        while True:
            is_last = validate_only or len(shard.state.offsets.stored_partitions(group_id)) <= STEP
            response = await shard.handle(request, decide)
            assert isinstance(response, OffsetDeleteResponse)
            if is_last or response.error is not ErrorCode.NONE:
                return DeletedGroup(group_id, response.error)
            await asyncio.sleep(0)


def _group_of_type[T](shard: GroupCoordinatorContext, group_id: str, kind: type[T], name: str) -> T:
    group = shard.state.groups.get(group_id)
    if not isinstance(group, kind):
        raise ApiError(ErrorCode.GROUP_ID_NOT_FOUND, f"there is no {name} group {group_id}")
    return group


def _topics_in(request: DirectRequest) -> int:
    if not isinstance(request, ConsumerGroupHeartbeatRequest):
        return 0
    return len(request.subscribed_topic_names or ()) + len(request.topic_partitions or ())


def _only_offsets(request: DirectRequest) -> bool:
    return isinstance(request, OffsetFetchRequest) or (
        isinstance(request, OffsetCommitRequest) and request.transaction is None
    )


def _with_host[FromMemberT: JoinGroupRequest | _HEARTBEATS](request: FromMemberT) -> FromMemberT:
    """Add the address of the sender, which the SDK does not know."""
    caller = acting.get()
    return (
        request if request.client_host or caller is None else msgspec.structs.replace(request, client_host=caller.host)
    )
