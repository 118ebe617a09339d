"""Requests and responses of the classic group protocol, in which a member computes the assignment."""

from typing import Annotated

import msgspec

from ottla.common.reasons import ErrorInfo

from .error_codes import ErrorCode
from .message import FEW, MAX_MEMBERS, GroupId, InstanceId, Int32, MemberId, Message, OpaqueBytes, Text


class JoinProtocol(Message):
    """An assignor that a member supports, and the member's subscription in that assignor's format."""

    name: Annotated[str, msgspec.Meta(min_length=1, max_length=255)]
    metadata: OpaqueBytes


class JoinGroupRequest(Message, tag="join_group"):
    """Join a group, or take part in the current rebalance. The response comes when all members have joined.

    A dynamic member without ``member_id`` is refused with MEMBER_ID_REQUIRED and gets its id with that response
    (KIP-394). ``needs_member_id`` False accepts it at once, with a generated id (JoinGroup 0 to 3). ``protocols`` are
    in order of preference. ``rebalance_timeout_ms`` 0 means the session timeout (JoinGroup 0 has no field for it).

    ``client_id`` and ``client_host`` are for display. Kafka has the client id in the request's header; the broker that
    receives the request sets ``client_host``.
    """

    group_id: GroupId
    session_timeout_ms: Int32
    rebalance_timeout_ms: Int32
    member_id: MemberId
    group_instance_id: InstanceId | None
    protocol_type: Annotated[str, msgspec.Meta(max_length=255)]
    protocols: Annotated[tuple[JoinProtocol, ...], FEW]
    reason: Text = ""
    client_id: Text = ""
    needs_member_id: bool = True
    client_host: Text = ""


class JoinedMember(Message):
    """A member's subscription, from which the leader computes the assignment."""

    member_id: str
    group_instance_id: str | None
    metadata: bytes


class JoinGroupResponse(Message, tag="join_group"):
    """Response to JoinGroupRequest. Only the group's leader gets ``members``.

    ``skip_assignment`` means that the leader restarted and nothing changed, so the old assignment stays (KIP-814).

    Errors: INCONSISTENT_GROUP_PROTOCOL, INVALID_SESSION_TIMEOUT, MEMBER_ID_REQUIRED (with ``member_id``),
    UNKNOWN_MEMBER_ID, FENCED_INSTANCE_ID, GROUP_MAX_SIZE_REACHED, REBALANCE_IN_PROGRESS, NOT_COORDINATOR,
    COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.
    """

    error: ErrorCode
    member_id: str = ""
    generation_id: int | None = None
    protocol_type: str | None = None
    protocol_name: str | None = None
    leader: str = ""
    skip_assignment: bool = False
    members: tuple[JoinedMember, ...] = ()
    message: str = ""
    info: ErrorInfo | None = None


class MemberAssignment(Message):
    """The partitions that the group's leader assigns to one member, in the assignor's format."""

    member_id: MemberId
    assignment: OpaqueBytes


class SyncGroupRequest(Message, tag="sync_group"):
    """Request a member's assignment. The group's leader sends the assignments of all members with it.

    The response comes when the leader has sent them.
    """

    group_id: GroupId
    generation_id: Int32
    member_id: MemberId
    group_instance_id: InstanceId | None = None
    protocol_type: str | None = None
    protocol_name: str | None = None
    assignments: Annotated[tuple[MemberAssignment, ...], MAX_MEMBERS] = ()


class SyncGroupResponse(Message, tag="sync_group"):
    """Response to SyncGroupRequest, with the member's assignment.

    Errors: ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID, REBALANCE_IN_PROGRESS (join again), FENCED_INSTANCE_ID,
    INCONSISTENT_GROUP_PROTOCOL.
    """

    error: ErrorCode
    protocol_type: str | None = None
    protocol_name: str | None = None
    assignment: bytes = b""
    message: str = ""
    info: ErrorInfo | None = None


class HeartbeatRequest(Message, tag="heartbeat"):
    """Renew a member's session, and find out whether its group is rebalancing."""

    group_id: GroupId
    generation_id: Int32
    member_id: MemberId
    group_instance_id: InstanceId | None = None


class HeartbeatResponse(Message, tag="heartbeat"):
    """Response to HeartbeatRequest.

    REBALANCE_IN_PROGRESS: join again. ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID: the member has lost its membership and
    must start again. FENCED_INSTANCE_ID: another member has taken over its instance id.
    """

    error: ErrorCode
    message: str = ""
    info: ErrorInfo | None = None


class LeavingMember(Message):
    """A member to remove. For a static member, ``group_instance_id`` suffices and ``member_id`` may be empty."""

    member_id: MemberId
    group_instance_id: InstanceId | None = None
    reason: Text = ""


class LeaveGroupRequest(Message, tag="leave_group"):
    """Remove members from a group. An administrator removes a static member by its instance id (KIP-345)."""

    group_id: GroupId
    members: Annotated[tuple[LeavingMember, ...], MAX_MEMBERS]


class LeftMember(Message):
    """The result for one member: UNKNOWN_MEMBER_ID, FENCED_INSTANCE_ID, or no error."""

    member_id: str
    group_instance_id: str | None
    error: ErrorCode


class LeaveGroupResponse(Message, tag="leave_group"):
    """Response to LeaveGroupRequest, with members in the request's order."""

    error: ErrorCode
    members: tuple[LeftMember, ...] = ()
    message: str = ""
    info: ErrorInfo | None = None
