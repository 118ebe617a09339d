"""Members of share groups: how they join and leave (KIP-932). No I/O."""

from typing import Any

from msgspec.structs import replace

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_fields import JOIN_EPOCH
from ottla.protocol.share_groups import ShareGroupHeartbeatRequest

from ..outcome import GroupLimits, check_own_epoch
from ..records import GroupRecord
from .records import CURRENT, GROUP, MEMBER, PROGRESS, TARGET, TARGET_MEMBER, ShareGroupValue
from .state import UNSAID, ShareGroupDecision, ShareGroupState


def admit(group: ShareGroupState, request: ShareGroupHeartbeatRequest, limits: GroupLimits) -> None:
    """Check that a new member may join, or the epoch of a present one. Raises ApiError."""
    member = group.members.get(request.member_id)
    joins = request.member_epoch == JOIN_EPOCH
    if member is not None and not joins:
        check_own_epoch(member.current, request.member_epoch, owns_only_its_own=True)
    elif member is None and not joins:
        raise unknown_member(request.member_id)
    elif member is None and len(group.members) >= limits.share_size_max:
        raise ApiError(
            ErrorCode.GROUP_MAX_SIZE_REACHED,
            f"the group already has {limits.share_size_max} members, the limit of group.share.max.size",
        )


def unknown_member(member_id: str) -> ApiError:
    """Return the refusal of a heartbeat whose sender is not a member."""
    return ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"there is no member {member_id}: join at epoch 0")


def note_member(decision: ShareGroupDecision, request: ShareGroupHeartbeatRequest) -> bool:
    """Write a record if the member's description has changed. Returns whether partitions must be assigned anew."""
    member = decision.group.members.get(request.member_id)
    said = member.said if member is not None else UNSAID
    names = request.subscribed_topic_names
    told: dict[str, object] = {
        "rack_id": request.rack_id,
        "client_id": request.client_id or None,
        "client_host": request.client_host or None,
        "topics": None if names is None else tuple(sorted(set(names))),
    }
    new: dict[str, Any] = {
        name: value for name, value in told.items() if value is not None and value != getattr(said, name)
    }
    if new or member is None:
        decision.write_member(MEMBER, request.member_id, replace(said, **new))
    return member is None or "topics" in new


def remove_member(group: ShareGroupState, member_id: str) -> list[GroupRecord]:
    """Remove a member that has left or whose session has expired."""
    decision = ShareGroupDecision(group)
    for kind in (CURRENT, TARGET_MEMBER, MEMBER):
        decision.write_member(kind, member_id, None)
    decision.write_group(GROUP, ShareGroupValue(group.epoch + 1, group.metadata_hash))
    return decision.records


def forget(group: ShareGroupState) -> list[GroupRecord]:
    """Return tombstones for a whole group without progress. The last one is that of its epoch."""
    decision = ShareGroupDecision(group)
    for member_id in list(group.members):
        for kind in (CURRENT, TARGET_MEMBER, MEMBER):
            decision.write_member(kind, member_id, None)
    for kind in (TARGET, PROGRESS, GROUP):
        decision.write_group(kind, None)
    return decision.records
