"""The requests FindCoordinator, JoinGroup, SyncGroup, Heartbeat, LeaveGroup and ConsumerGroupHeartbeat.

Group members send them, in the classic and the consumer protocol (KIP-345, KIP-394, KIP-848).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, cast

from ottla.common.scheduling import map_in_turns
from ottla.log.model import TopicId
from ottla.protocol.classic_groups import (
    HeartbeatRequest,
    HeartbeatResponse,
    JoinGroupRequest,
    JoinGroupResponse,
    JoinProtocol,
    LeaveGroupRequest,
    LeaveGroupResponse,
    LeavingMember,
    LeftMember,
    MemberAssignment,
    SyncGroupRequest,
    SyncGroupResponse,
)
from ottla.protocol.consumer_groups import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicPartitions,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import FindCoordinatorRequest, FindCoordinatorResponse
from ottla.protocol.message import FEW_MAX, STATIC_LEAVE_EPOCH
from ottla.raft.metadata.image import KAFKA

from ...errors import ApiError
from ..codec.frames import RequestHeader
from ..codec.messages import KafkaMessage, ResponseFields, duration, field, id_of, milliseconds, pieces, uuid_of
from ..request_context import AdvertisedAddress, BrokerView, KafkaClient, call_checked, failed

if TYPE_CHECKING:
    from ..codec import requests, responses

_OF_GROUPS, _OF_TRANSACTIONS = 0, 1
MEMBER_ID_REQUIRED_SINCE = 4
NULL_PROTOCOL_SINCE = 7
PROTOCOL_REQUIRED_SINCE = 5
"""First version of SyncGroup that must contain the protocol (KIP-559)."""


async def find_coordinator(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.FindCoordinator
) -> responses.FindCoordinator:
    """Handle FindCoordinator for one key or, from version 4 on, for several (KIP-699)."""
    keys: Sequence[str] = (request.key,) if hasattr(request, "key") else request.coordinator_keys
    try:
        key_type = field(request, "key_type", _OF_GROUPS)
        if key_type not in (_OF_GROUPS, _OF_TRANSACTIONS):
            raise ApiError(ErrorCode.INVALID_REQUEST, "only groups and transactional ids have coordinators")
        transactions = key_type == _OF_TRANSACTIONS
        found = [
            _coordinator(view, caller, c.group_id, c.error, c.message or None, c.node_id)
            for some in pieces(keys, FEW_MAX)
            for c in (
                await view.call(FindCoordinatorRequest(some, transactions), FindCoordinatorResponse, checked=True)
            ).coordinators
        ]
    except ApiError as refused:
        found = [_coordinator(view, caller, key, *failed(refused), None) for key in keys]
    return cast("responses.FindCoordinator", found[0]) if hasattr(request, "key") else {"coordinators": found}


def _coordinator(
    view: BrokerView, caller: KafkaClient, key: str, error: ErrorCode, message: str | None, node_id: int | None
) -> responses.Coordinator:
    address = None if node_id is None else view.address(caller, node_id)  # type: ignore[arg-type]
    if error is ErrorCode.NONE and address is None:
        listener = "Kafka listener" if caller.listener == KAFKA else "external Kafka listener"
        error, message = ErrorCode.COORDINATOR_NOT_AVAILABLE, f"the coordinator's {listener} is off"
    if error is not ErrorCode.NONE or address is None or node_id is None:
        node_id, address = -1, AdvertisedAddress("", -1)
    return {
        "key": key,
        "node_id": node_id,
        "host": address.host,
        "port": address.port,
        "error_code": error,
        "error_message": message,
    }


async def join_group(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.JoinGroup
) -> responses.JoinGroup:
    """Handle JoinGroup. MEMBER_ID_REQUIRED is returned only from version 4 on, since older clients do not expect it."""
    session_timeout_ms = milliseconds(request.session_timeout)
    rebalance = field(request, "rebalance_timeout")
    join = JoinGroupRequest(
        group_id=request.group_id,
        session_timeout_ms=max(0, session_timeout_ms),
        rebalance_timeout_ms=max(0, session_timeout_ms if rebalance is None else milliseconds(rebalance)),
        member_id=request.member_id,
        group_instance_id=field(request, "group_instance_id"),
        protocol_type=request.protocol_type,
        protocols=tuple(JoinProtocol(each.name, bytes(each.metadata)) for each in request.protocols),
        reason=field(request, "reason") or "",
        client_id=header.client_id,
        client_host=caller.host,
        needs_member_id=header.version >= MEMBER_ID_REQUIRED_SINCE,
    )
    joined = await call_checked(view, join, JoinGroupResponse)
    nothing = None if header.version >= NULL_PROTOCOL_SINCE else ""
    return {
        "error_code": joined.error,
        "generation_id": -1 if joined.generation_id is None else joined.generation_id,
        "protocol_type": joined.protocol_type,
        "protocol_name": nothing if joined.protocol_name is None else joined.protocol_name,
        "leader": joined.leader,
        "skip_assignment": joined.skip_assignment,
        "member_id": joined.member_id or request.member_id,
        "members": [
            {"member_id": m.member_id, "group_instance_id": m.group_instance_id, "metadata": m.metadata}
            for m in joined.members
        ],
    }


async def sync_group(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.SyncGroup
) -> responses.SyncGroup:
    """Handle SyncGroup."""
    sync = SyncGroupRequest(
        group_id=request.group_id,
        generation_id=request.generation_id,
        member_id=request.member_id,
        group_instance_id=field(request, "group_instance_id"),
        protocol_type=field(request, "protocol_type"),
        protocol_name=field(request, "protocol_name"),
        assignments=tuple(MemberAssignment(each.member_id, bytes(each.assignment)) for each in request.assignments),
    )
    try:
        if header.version >= PROTOCOL_REQUIRED_SINCE and None in (sync.protocol_type, sync.protocol_name):
            raise ApiError(
                ErrorCode.INCONSISTENT_GROUP_PROTOCOL, "the request must contain the group's protocol type and name"
            )
        synced = await view.call(sync, SyncGroupResponse, checked=True)
    except ApiError as refused:
        synced = SyncGroupResponse(refused.error, message=str(refused), info=refused.info)
    return {
        "error_code": synced.error,
        "protocol_type": synced.protocol_type,
        "protocol_name": synced.protocol_name,
        "assignment": synced.assignment,
    }


async def heartbeat(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.Heartbeat
) -> responses.Heartbeat:
    """Handle Heartbeat."""
    beat = HeartbeatRequest(
        request.group_id, request.generation_id, request.member_id, field(request, "group_instance_id")
    )
    return {"error_code": (await call_checked(view, beat, HeartbeatResponse)).error}


async def leave_group(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.LeaveGroup
) -> responses.LeaveGroup:
    """Handle LeaveGroup for one member or, from version 3 on, for several (KIP-345)."""
    is_single = hasattr(request, "member_id")
    leaving = (
        (LeavingMember(request.member_id),)
        if hasattr(request, "member_id")
        else tuple(LeavingMember(m.member_id, m.group_instance_id, field(m, "reason") or "") for m in request.members)
    )
    try:
        left = await view.call(LeaveGroupRequest(request.group_id, leaving), LeaveGroupResponse, checked=True)
    except ApiError as refused:
        return {"error_code": refused.error, "members": []}
    error = left.error
    if not is_single and error is ErrorCode.UNKNOWN_MEMBER_ID and not left.members:  # there is no such group
        left = LeaveGroupResponse(
            ErrorCode.NONE, tuple(LeftMember(m.member_id, m.group_instance_id, error) for m in leaving)
        )
        error = ErrorCode.NONE
    if is_single and error is ErrorCode.NONE and left.members:
        error = left.members[0].error
    members = [
        {"member_id": m.member_id, "group_instance_id": m.group_instance_id, "error_code": m.error}
        for m in left.members
    ]
    return {"error_code": error, "members": members}


async def consumer_group_heartbeat(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.ConsumerGroupHeartbeat
) -> responses.ConsumerGroupHeartbeat:
    """Handle ConsumerGroupHeartbeat. A null topic regex means no change, and an empty one means no regex."""
    timeout_ms = milliseconds(request.rebalance_timeout)
    owned = request.topic_partitions
    beat = ConsumerGroupHeartbeatRequest(
        group_id=request.group_id,
        member_id=request.member_id,
        member_epoch=request.member_epoch,
        instance_id=request.instance_id,
        rack_id=request.rack_id,
        rebalance_timeout_ms=None if timeout_ms < 0 else timeout_ms,
        subscribed_topic_names=request.subscribed_topic_names,
        subscribed_topic_regex=field(request, "subscribed_topic_regex"),
        server_assignor=request.server_assignor,
        topic_partitions=None if owned is None else tuple(await map_in_turns(_owned, owned)),
        client_id=header.client_id,
        client_host=caller.host,
    )
    try:
        if request.member_epoch == STATIC_LEAVE_EPOCH and request.instance_id is None:
            raise ApiError(ErrorCode.INVALID_REQUEST, "only a member with an instance id can leave with epoch -2")
        response = await view.call(beat, ConsumerGroupHeartbeatResponse, checked=True)
    except ApiError as refused:
        response = ConsumerGroupHeartbeatResponse(refused.error, message=str(refused), info=refused.info)
    assigned = response.assignment
    return {
        "error_code": response.error,
        "error_message": response.message or None,
        "member_id": response.member_id or request.member_id or None,
        "member_epoch": response.member_epoch,
        "heartbeat_interval": duration(response.heartbeat_interval_ms),
        "assignment": None if assigned is None else {"topic_partitions": await map_in_turns(_assigned, assigned)},
    }


def _owned(topic: KafkaMessage) -> TopicPartitions:
    return TopicPartitions(id_of(topic.topic_id) or TopicId(""), topic.partitions)


def _assigned(topic: TopicPartitions) -> ResponseFields:
    return {"topic_id": uuid_of(topic.topic_id), "partitions": topic.partitions}
