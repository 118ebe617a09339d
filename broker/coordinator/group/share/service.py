"""Handles share group requests. Those that initialize or delete share state wait for the share coordinator."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar

from msgspec.structs import replace

from ottla.common.cluster_clock import observed_s
from ottla.common.scheduling import in_turns
from ottla.log.model import TopicId, TopicPartitionKey
from ottla.protocol.committed_offsets import OffsetDeleteRequest, OffsetDeleteResponse
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.groups import GroupResponse
from ottla.protocol.jobs import OpenQueueRequest, OpenQueueResponse
from ottla.protocol.message import LEAVE_EPOCH
from ottla.protocol.share_groups import (
    AlterShareOffsetsRequest,
    AlterShareOffsetsResponse,
    DeleteShareOffsetsRequest,
    DeleteShareOffsetsResponse,
    DescribeShareOffsetsRequest,
    DescribeShareOffsetsResponse,
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
    ShareOffset,
)

from ....errors import ApiError
from ...share.interface import SharePartitionKey
from ..coordinator import CONCURRENT_MAX, GroupCoordinator, GroupCoordinatorContext
from ..decision import GroupResult, OneGroupRequest, ShareGroupRequest, refusal_of
from .offsets import requested_partitions
from .protocol import STATE_PENDING, StateEpochs, check_request

ResponseT = TypeVar(
    "ResponseT", OpenQueueResponse, OffsetDeleteResponse, AlterShareOffsetsResponse, DeleteShareOffsetsResponse
)


JOIN_S = 2.0
"""How long a heartbeat waits for the group's share state. The next heartbeat gets the partitions in any case."""
STATE_WAIT_S = 10.0
"""How long a request waits for the group's share state. The work continues after that."""
DecideShareRequest = Callable[[GroupCoordinatorContext, Any], GroupResult]
"""Decides on a request. Its arguments are the group's shard and the handle that gets the response."""


class ShareService:
    """Handles requests about share groups.

    ``level`` returns the cluster's feature level, and ``confirm`` waits until this node has the newest metadata and is
    still the coordinator. ``confirm`` raises ApiError if it cannot establish that.
    """

    def __init__(
        self, coordinator: GroupCoordinator, level: Callable[[], int], confirm: Callable[[], Awaitable[None]]
    ) -> None:
        self._coordinator = coordinator
        self._initializer = coordinator.initializer
        self._level = level
        self._confirm = confirm

    async def handle(self, request: ShareGroupRequest) -> GroupResponse:
        """Handle a share group request. An ApiError is returned as an error response."""
        try:
            match request:
                case ShareGroupHeartbeatRequest():
                    return await self._heartbeat(request)
                case OpenQueueRequest():
                    return await self._open(request)
                case DescribeShareOffsetsRequest():
                    return await self._describe_offsets(request)
                case _:
                    return await self._change_offsets(request)
        except ApiError as refused:
            return refusal_of(request, refused)

    async def _heartbeat(self, request: ShareGroupHeartbeatRequest) -> GroupResponse:
        """Handle a heartbeat. Waits briefly for share state to be initialized, so that a new member gets partitions."""
        check_request(request)
        await self._coordinator.admit(request.group_id, request.member_id, len(request.subscribed_topic_names or ()))
        shard, clock = self._coordinator.shard_of(request.group_id), self._coordinator.clock

        async def decide(beat: ShareGroupHeartbeatRequest) -> ShareGroupHeartbeatResponse:
            response = await shard.handle(
                beat, lambda waiter: shard.state.share.heartbeat(beat, waiter, observed_s(clock), clock.now_ms())
            )
            assert isinstance(response, ShareGroupHeartbeatResponse)
            return response

        async def decide_again(before: ShareGroupHeartbeatResponse) -> ShareGroupHeartbeatResponse:
            later = await decide(replace(request, member_epoch=before.member_epoch))
            return before if later.error is not ErrorCode.NONE else later

        response = await decide(request)
        if (
            response.error is not ErrorCode.NONE
            or request.member_epoch == LEAVE_EPOCH
            or request.subscribed_topic_names is None
        ):
            return response
        if request.group_id in shard.state.pending_share_groups:
            await self._initializer.wait(shard, request.group_id, JOIN_S)
            response = await decide_again(response)
        return (
            await decide_again(response)
            if await shard.first_target(request.group_id, response.member_epoch)
            else response
        )

    async def _open(self, request: OpenQueueRequest) -> GroupResponse:
        def decide(shard: GroupCoordinatorContext, waiter: Any) -> GroupResult:
            return shard.state.share.open_queue(request, waiter, self._coordinator.clock.now_ms())

        response = await self._decide_until_stored(request, decide, OpenQueueResponse)
        if response.error is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:  # another broker may have just created it
            await self._confirm()
            response = await self._decide_until_stored(request, decide, OpenQueueResponse)
        return replace(response, level=self._level())

    async def delete(self, group_id: str, *, validate_only: bool = False) -> OffsetDeleteResponse:
        """Delete a group and its share state. Raises ApiError."""
        has_begun = False

        def decide(shard: GroupCoordinatorContext, waiter: Any) -> GroupResult:
            nonlocal has_begun
            if has_begun and group_id not in shard.state:  # it has expired since its share state was removed
                return GroupResult([], [(waiter, OffsetDeleteResponse(ErrorCode.NONE))])
            has_begun = True
            return shard.state.share.delete(group_id, waiter, validate_only=validate_only)

        return await self._decide_until_stored(OffsetDeleteRequest(group_id, ()), decide, OffsetDeleteResponse)

    # --- offsets -----------------------------------------------------------------------------------------------------

    async def _change_offsets(self, request: AlterShareOffsetsRequest | DeleteShareOffsetsRequest) -> GroupResponse:
        def decide(shard: GroupCoordinatorContext, waiter: Any) -> GroupResult:
            return shard.state.share.change_offsets(request, waiter, self._coordinator.clock.now_ms())

        response: GroupResponse
        if isinstance(request, DeleteShareOffsetsRequest):
            response = await self._decide_until_stored(request, decide, DeleteShareOffsetsResponse)
        else:
            response = await self._decide_until_stored(request, decide, AlterShareOffsetsResponse)
        if response.error is ErrorCode.NONE:
            await self._until_stored(request.group_id)
        return response

    async def reset_mirrored(self, request: AlterShareOffsetsRequest, check: Callable[[], None]) -> StateEpochs:
        """Reset start offsets for a mirror, and return the new state epochs once they are stored. Raises ApiError.

        ``check`` is called just before the decision, without an await in between, and may raise ApiError.
        """
        epochs: StateEpochs = {}

        def decide(shard: GroupCoordinatorContext, waiter: Any) -> GroupResult:
            check()
            return shard.state.share.reset_mirrored(request, waiter, self._coordinator.clock.now_ms(), epochs)

        response = await self._decide_until_stored(request, decide, AlterShareOffsetsResponse)
        if response.error is not ErrorCode.NONE:
            raise ApiError(response.error, response.message, info=response.info)
        await self._until_stored(request.group_id)
        return epochs

    async def _until_stored(self, group_id: str) -> None:
        if not await self._initializer.wait(self._coordinator.shard_of(group_id), group_id, STATE_WAIT_S):
            raise ApiError(STATE_PENDING, "the group's progress will be changed later")

    async def _describe_offsets(self, request: DescribeShareOffsetsRequest) -> GroupResponse:
        group = self._coordinator.shard_of(request.group_id).state.share.existing(request.group_id)
        wanted = requested_partitions(group, request, self._coordinator.find_topic)
        found: list[ShareOffset] = []
        async for some in in_turns(wanted.items(), CONCURRENT_MAX):
            found += await asyncio.gather(*(self._describe_offset(group.group_id, *each) for each in some))
        return DescribeShareOffsetsResponse(ErrorCode.NONE, tuple(found))

    async def _describe_offset(
        self, group_id: str, topic_partition: TopicPartitionKey, topic_id: TopicId | None
    ) -> ShareOffset:
        if topic_id is None:
            return ShareOffset(*topic_partition, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        key = SharePartitionKey(group_id, topic_id, topic_partition[1])
        try:
            summary = await self._initializer.states.summary(key)
        except ApiError as refused:
            return ShareOffset(*topic_partition, refused.error, message=str(refused))
        if summary is None:
            return ShareOffset(*topic_partition, ErrorCode.NONE)
        end = None
        with contextlib.suppress(ApiError):
            end = await self._initializer.states.end(key)
        lag = None if end is None else max(0, end - summary.start - summary.finished)
        return ShareOffset(
            *topic_partition,
            ErrorCode.NONE,
            summary.start,
            end,
            lag,
            self._coordinator.leader_epoch(topic_id, topic_partition[1]),
        )

    # --- share state --------------------------------------------------------------------------------------------------

    async def _decide_until_stored(
        self, request: OneGroupRequest, decide: DecideShareRequest, reply: type[ResponseT]
    ) -> ResponseT:
        """Run ``decide`` and return its response. The error STATE_PENDING is retried for up to STATE_WAIT_S."""
        clock = self._coordinator.clock
        until_s = clock.monotonic() + STATE_WAIT_S
        while True:
            shard = self._coordinator.shard_of(request.group_id)
            response = await shard.handle(request, partial(decide, shard))
            assert isinstance(response, reply)
            left_s = until_s - clock.monotonic()
            if response.error is not STATE_PENDING or left_s <= 0:
                return response
            await self._initializer.wait(shard, request.group_id, left_s)
