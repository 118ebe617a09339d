"""Heartbeats of members of share groups (KIP-932): decides which partitions they work on. No I/O.

Decisions return records, and only replaying these changes the group. Several members may have the same partition, so
nobody has to give one up before another one gets it.
"""

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_fields import JOIN_EPOCH, LEAVE_EPOCH
from ottla.protocol.share_groups import ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse

from ..consumer_group import as_topics
from ..consumer_target import look_up
from ..outcome import FindTopic, GroupLimits
from ..records import TargetMemberValue, TargetValue
from .assignor import assign
from .membership import admit, note_member
from .progress import begin
from .records import CURRENT, GROUP, TARGET, TARGET_MEMBER, ShareCurrentValue, ShareGroupValue
from .state import ShareGroupDecision


def check_request(request: ShareGroupHeartbeatRequest) -> None:
    """Raise ApiError, INVALID_REQUEST, if a member cannot say this."""
    problem = None
    if not request.member_id:
        problem = "the member id is empty"
    elif not request.group_id:
        problem = "the group id is empty"
    elif request.rack_id == "":
        problem = "the rack id is empty"
    elif request.member_epoch < LEAVE_EPOCH:
        problem = f"there is no member epoch {request.member_epoch}"
    elif request.member_epoch == JOIN_EPOCH and not request.subscribed_topic_names:
        problem = "a member that joins must subscribe to topics"
    if problem is not None:
        raise ApiError(ErrorCode.INVALID_REQUEST, problem)


def heartbeat(
    decision: ShareGroupDecision,
    request: ShareGroupHeartbeatRequest,
    find_topic: FindTopic,
    limits: GroupLimits,
    now_ms: int,
    *,
    topics_changed: bool,
) -> ShareGroupHeartbeatResponse:
    """Decide on the heartbeat of a new or present member. Raises ApiError.

    ``topics_changed`` is true if topics may have changed since the last heartbeat.
    """
    known = decision.group.members.get(request.member_id)
    admit(decision.group, request, limits)
    changed = note_member(decision, request)
    if changed or topics_changed or decision.group.target_epoch < decision.group.epoch:
        begin(decision, _names_read(decision), find_topic, limits.share_start, now_ms)
        _retarget(decision, find_topic, changed=changed)
    group = decision.group
    current = group.members[request.member_id].current
    if current.epoch != group.target_epoch:
        assigned = group.target.get(request.member_id, frozenset())
        current = ShareCurrentValue(group.target_epoch, current.epoch, assigned)
        decision.write_member(CURRENT, request.member_id, current)
    full = (
        known is None
        or request.subscribed_topic_names is not None
        or current.assigned != known.current.assigned
        or request.member_epoch != known.current.epoch  # it joins, or a response was lost
    )
    return ShareGroupHeartbeatResponse(
        error=ErrorCode.NONE,
        member_id=request.member_id,
        member_epoch=current.epoch,
        heartbeat_interval_ms=int(limits.share_heartbeat_s * 1000),
        assignment=as_topics(current.assigned) if full else None,
    )


def _names_read(decision: ShareGroupDecision) -> list[str]:
    return sorted({name for member in decision.group.members.values() for name in member.said.topics})


def _retarget(decision: ShareGroupDecision, find_topic: FindTopic, *, changed: bool) -> None:
    """Start a new group epoch if members or topics have changed, and compute its target assignment."""
    names = set(_names_read(decision))
    counts, metadata_hash = look_up(names, find_topic)
    if changed or metadata_hash != decision.group.metadata_hash:
        decision.write_group(GROUP, ShareGroupValue(decision.group.epoch + 1, metadata_hash))
    group = decision.group
    if group.target_epoch >= group.epoch:
        return
    usable = {each: group.progress[each].usable for each in counts if each in group.progress}
    ids = {name: found[0] for name in names if (found := find_topic(name)) is not None}
    subscriptions = {
        member_id: {ids[name] for name in member.said.topics if name in ids}
        for member_id, member in group.members.items()
    }
    target = assign(subscriptions, usable, group.target)
    for member_id, partitions in sorted(target.items()):
        if group.target.get(member_id) != partitions:
            decision.write_member(TARGET_MEMBER, member_id, TargetMemberValue(partitions))
    decision.write_group(TARGET, TargetValue(group.epoch))
