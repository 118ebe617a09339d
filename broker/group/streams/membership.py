"""Members of streams groups: how they join, come back and leave (KIP-1071, KIP-345). No I/O."""

from typing import Any

import msgspec

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_fields import JOIN_EPOCH, STATIC_LEAVE_EPOCH
from ottla.protocol.streams_groups import StreamsGroupHeartbeatRequest

from ..outcome import DecisionBuilder, GroupLimits, check_own_epoch
from ..records import GroupRecord
from .records import (
    CURRENT,
    GROUP,
    MEMBER,
    TARGET,
    TARGET_MEMBER,
    TOPOLOGY,
    StreamsCurrentValue,
    StreamsTargetValue,
)
from .state import NOTHING, UNSAID, StreamsGroupState
from .tasks import TasksByRole


class StreamsGroupDecision(DecisionBuilder[StreamsGroupState]):
    """The records of a decision about a streams group."""

    def __init__(self, group: StreamsGroupState) -> None:
        super().__init__(group, StreamsGroupState.copy)


def admit(
    decision: StreamsGroupDecision,
    request: StreamsGroupHeartbeatRequest,
    owned: TasksByRole | None,
    limits: GroupLimits,
) -> None:
    """Check that a new member may join, or the epoch of a present one."""
    group, member_id = decision.group, request.member_id
    joins = request.member_epoch == JOIN_EPOCH
    other = None if request.instance_id is None else group.instances.get(request.instance_id)
    if other is not None and other != member_id:
        if not joins:
            raise ApiError(ErrorCode.FENCED_INSTANCE_ID, f"another member uses the instance id {request.instance_id}")
        if not group.members[other].away:
            raise ApiError(
                ErrorCode.UNRELEASED_INSTANCE_ID, f"another member still uses the instance id {request.instance_id}"
            )
        _take_over(decision, other, member_id)
        return
    member = group.members.get(member_id)
    if member is None:
        if not joins:
            raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"there is no member {member_id}: join at epoch 0")
        if len(group.members) >= limits.streams_size_max:
            raise ApiError(
                ErrorCode.GROUP_MAX_SIZE_REACHED,
                f"the group already has {limits.streams_size_max} members, the limit of group.streams.max.size",
            )
    elif member.away and joins:
        decision.write_member(CURRENT, member_id, _returned(member.current))
    elif not joins:
        is_own = owned is not None and owned <= member.current.assigned
        check_own_epoch(member.current, request.member_epoch, owns_only_its_own=is_own)


def _take_over(decision: StreamsGroupDecision, old: str, new: str) -> None:
    """Give everything that a static member had to its new process (KIP-345)."""
    group = decision.group
    member, target = group.members[old], group.target.get(old)
    for kind in (CURRENT, TARGET_MEMBER, MEMBER):
        decision.write_member(kind, old, None)
    decision.write_member(MEMBER, new, member.said)
    if target is not None:
        decision.write_member(TARGET_MEMBER, new, StreamsTargetValue(target))
    decision.write_member(CURRENT, new, _returned(member.current))


def _returned(away: StreamsCurrentValue) -> StreamsCurrentValue:
    """Return the assignment of a static member that is back. It joins anew, and need not give up anything."""
    return StreamsCurrentValue(JOIN_EPOCH, JOIN_EPOCH, NOTHING.state, away.held, since=away.since)


def note_member(decision: StreamsGroupDecision, request: StreamsGroupHeartbeatRequest) -> bool:
    """Write a record if the member's description has changed. Returns whether tasks must be assigned anew."""
    member = decision.group.members.get(request.member_id)
    said = member.said if member is not None else UNSAID
    endpoint, tags = request.user_endpoint, request.client_tags
    told: dict[str, object] = {
        "instance_id": request.instance_id,
        "rack_id": request.rack_id,
        "client_id": request.client_id or None,
        "client_host": request.client_host or None,
        "rebalance_timeout_ms": request.rebalance_timeout_ms,
        "topology_epoch": None if request.topology is None else request.topology.epoch,
        "process_id": request.process_id,
        "endpoint": None if endpoint is None else (endpoint.host, endpoint.port),
        "client_tags": None if tags is None else tuple(sorted(tags)),
    }
    new: dict[str, Any] = {
        name: value for name, value in told.items() if value is not None and value != getattr(said, name)
    }
    if new or member is None:
        decision.write_member(MEMBER, request.member_id, msgspec.structs.replace(said, **new))
    return bool(new) or member is None


def leave(group: StreamsGroupState, request: StreamsGroupHeartbeatRequest) -> list[GroupRecord]:
    """Decide on a member's last heartbeat. Epoch -1 means that it leaves, -2 that a static member will return.

    Raises ApiError.
    """
    member = group.members.get(request.member_id)
    owner = None if request.instance_id is None else group.instances.get(request.instance_id)
    if owner is not None and owner != request.member_id:
        raise ApiError(ErrorCode.FENCED_INSTANCE_ID, f"another member uses the instance id {request.instance_id}")
    if member is None:
        raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"there is no member {request.member_id}")
    if request.member_epoch != STATIC_LEAVE_EPOCH or member.said.instance_id is None:
        return remove(group, request.member_id)
    decision, current = StreamsGroupDecision(group), member.current
    away = StreamsCurrentValue(STATIC_LEAVE_EPOCH, current.epoch, current.state, current.held, since=current.since)
    decision.write_member(CURRENT, request.member_id, away)
    return decision.records


def remove(group: StreamsGroupState, member_id: str) -> list[GroupRecord]:
    """Remove a member that has left or whose session has expired. Its tasks are free at once."""
    decision = StreamsGroupDecision(group)
    for kind in (CURRENT, TARGET_MEMBER, MEMBER):
        decision.write_member(kind, member_id, None)
    decision.write_group(GROUP, msgspec.structs.replace(group.computed_for, epoch=group.epoch + 1))
    return decision.records


def forget(group: StreamsGroupState) -> list[GroupRecord]:
    """Return tombstones for a whole group. The last one is that of its epoch."""
    decision = StreamsGroupDecision(group)
    for member_id in list(group.members):
        for kind in (CURRENT, TARGET_MEMBER, MEMBER):
            decision.write_member(kind, member_id, None)
    for kind in (TARGET, TOPOLOGY, GROUP):
        decision.write_group(kind, None)
    return decision.records
