"""The consumer group protocol (KIP-848): assignment by the coordinator, and incremental reconciliation. No I/O.

The counterparts in Kafka are GroupMetadataManager, TargetAssignmentBuilder and CurrentAssignmentBuilder. There is no
rebalance barrier: each member converges by its own heartbeats. Three epochs follow each other:

* The *group epoch* rises when members, subscriptions or subscribed topics change.
* The *target epoch* is the group epoch for which the target assignment was computed. If it is behind, the next
  heartbeat computes a new target, or starts that computation in the background; see targets.py.
* A *member epoch* is the target epoch that the member has reached. It fences the member's heartbeats and commits.

| member     | meaning                                                   | ends when                                   |
|------------|-----------------------------------------------------------|---------------------------------------------|
| STABLE     | it has the whole target of its epoch                      | there is a newer target                     |
| UNREVOKED  | it must give up partitions, and keeps its old epoch       | a heartbeat no longer reports them          |
| UNRELEASED | it has the new epoch, but others own a part of its target | a heartbeat finds all these partitions free |

The group's state (Empty, Assigning, Reconciling, Stable) is derived from these; see ``state_of``. The shard removes a
member whose session expires, or that stays UNREVOKED beyond its rebalance timeout. A static member that leaves with
epoch -2 keeps its partitions for its successor until its session expires.

A pattern matches only the topics that its member may describe (KAFKA-18813). Kafka resolves all patterns of a group as
the sender of the last heartbeat. Here each member's record stores its identity, so members may be different users.

Invariants:

* A partition has at most one owner. A member gets it only after the previous owner has confirmed the revocation or
  was removed.
* Decisions return records, and only replaying these changes the group. Within a decision they are applied to a copy.
"""

from collections import Counter
from collections.abc import Iterable

import msgspec

from ottla.protocol.consumer_groups import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicPartitions,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import JOIN_EPOCH, STATIC_LEAVE_EPOCH
from ottla.protocol.topic_patterns import BadPattern, check_pattern

from ...errors import ApiError
from ...security.visibility import ClientIdentity
from .assigned_partitions import NO_PARTITIONS, AssignedPartitions
from .assignors import ASSIGNORS, DEFAULT_ASSIGNOR, ServerAssignor
from .consumer_state import EMPTY_SUBSCRIPTION, NOTHING, ConsumerGroupMember, ConsumerGroupState, subscription_of
from .decision import GroupLimits, TopicLookup
from .membership import changed_fields, check_own_epoch, check_size, unknown_member
from .records import (
    CONSUMER_GROUP,
    CURRENT,
    MEMBER,
    STABLE,
    TARGET,
    TARGET_MEMBER,
    UNRELEASED,
    UNREVOKED,
    ConsumerGroupValue,
    CurrentValue,
    GroupRecord,
    TargetMemberValue,
)
from .subscribers import SubscribedTopics
from .targets import AssignLater, TargetDecision, retarget

# --- target assignment ------------------------------------------------------------------------------------------------


class ConsumerGroupDecision(TargetDecision):
    """Collects the records that one change to a consumer group writes, and applies them to a copy of the group."""

    group: ConsumerGroupState
    target_kind, target_member_kind = TARGET, TARGET_MEMBER

    def write_epoch(self, epoch: int, metadata_hash: int) -> None:
        self.write_group(CONSUMER_GROUP, ConsumerGroupValue(epoch, metadata_hash))

    def assignor(self) -> ServerAssignor:
        return ASSIGNORS[assignor_of(self.group)]


def assignor_of(group: ConsumerGroupState) -> str:
    """Return the assignor that most members request."""
    votes = Counter(member.subscription.assignor for member in group.members.values() if member.subscription.assignor)
    return min(votes, key=lambda name: (-votes[name], name)) if votes else DEFAULT_ASSIGNOR


# --- reconciliation (Kafka's CurrentAssignmentBuilder) ----------------------------------------------------------------


def reconcile(group: ConsumerGroupState, member_id: str, owned: AssignedPartitions | None) -> CurrentValue:
    """Return the member's next assignment, one step closer to its target.

    ``owned`` has the partitions that the member reports as its own, or None if the request does not contain them.
    """
    current, target = group.members[member_id].current, group.target.get(member_id, NO_PARTITIONS)
    if current.state == STABLE and current.epoch == group.target_epoch:
        return current
    if current.state == UNREVOKED and (owned is None or owned & current.revoking):
        return current  # it has not given up the partitions yet
    kept = current.assigned & target
    leaving = current.assigned ^ kept
    if leaving and (owned is None or owned & leaving):
        # The member keeps its epoch and owns these partitions until it confirms, so it can still commit their offsets.
        return CurrentValue(current.epoch, current.previous_epoch, UNREVOKED, kept, leaving)
    return _given(group.held_by_others(member_id, target ^ kept), current, group.target_epoch, target)


def _given(blocked: AssignedPartitions, current: CurrentValue, epoch: int, target: AssignedPartitions) -> CurrentValue:
    # The previous epoch is kept, because the response with the new one may be lost.
    previous = current.epoch if current.epoch != epoch else current.previous_epoch
    return CurrentValue(epoch, previous, UNRELEASED if blocked else STABLE, target - blocked)


# --- heartbeats and group state ---------------------------------------------------------------------------------------


def heartbeat(
    group: ConsumerGroupState,
    request: ConsumerGroupHeartbeatRequest,
    member_id: str,
    topics: TopicLookup,
    limits: GroupLimits,
    topics_changed: bool = True,
    later: AssignLater | None = None,
    sender: ClientIdentity | None = None,
) -> tuple[list[GroupRecord], ConsumerGroupHeartbeatResponse]:
    """Return the records to write and the response for the heartbeat of a new or existing member. Raises ApiError.

    ``member_id`` is the request's, or a new one. ``topics_changed``: topics may have changed since the last heartbeat.
    """
    _check(request)
    decision = ConsumerGroupDecision(group)
    owned = None if request.topic_partitions is None else _set_of(request.topic_partitions)
    before = _admit(decision, request, member_id, owned, limits)
    identities = decision.group.subscribers.identities
    _note(decision, request, member_id, sender)
    changed = subscription_of(decision.group.members[member_id].subscription) != before
    if member_id in identities and identities[member_id] != sender:
        changed |= _change_identity(decision, member_id, identities[member_id], sender, topics)
    if changed or topics_changed or decision.group.target_epoch < decision.group.epoch:
        retarget(decision, topics, changed=changed, later=later)
    current = decision.group.members[member_id].current
    stepped = reconcile(decision.group, member_id, owned)
    if stepped != current:
        decision.write_member(CURRENT, member_id, stepped)
    previous = group.members.get(member_id)
    full = (
        previous is None
        or stepped.assigned != previous.current.assigned
        or request.member_epoch != previous.current.epoch  # it joins, or a response was lost
        or (owned is not None and owned != stepped.assigned)
        or _is_full(request)
    )
    return decision.records, ConsumerGroupHeartbeatResponse(
        error=ErrorCode.NONE,
        member_id=member_id,
        member_epoch=stepped.epoch,
        heartbeat_interval_ms=int(limits.consumer_heartbeat_s * 1000),
        assignment=as_topics(stepped.assigned) if full else None,
    )


def _is_full(request: ConsumerGroupHeartbeatRequest) -> bool:
    """Return whether the request carries the member's whole state, as it does at a join or after a lost response."""
    silent = request.subscribed_topic_names is None and request.subscribed_topic_regex is None
    return not silent and None not in (request.rebalance_timeout_ms, request.topic_partitions)


def leave(group: ConsumerGroupState, request: ConsumerGroupHeartbeatRequest) -> list[GroupRecord]:
    """Return the records for a heartbeat with which a member leaves. Raises ApiError.

    Epoch -1 removes the member. With epoch -2, a static member keeps its partitions, because it will return.
    """
    member = group.members.get(request.member_id)
    group.check_instance(request.member_id, request.instance_id)
    if member is None or member.classic:
        raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"there is no member {request.member_id}")
    decision = ConsumerGroupDecision(group)
    if request.member_epoch == STATIC_LEAVE_EPOCH and member.subscription.instance_id is not None:
        away = CurrentValue(STATIC_LEAVE_EPOCH, member.current.epoch, member.current.state, member.held)
        decision.write_member(CURRENT, request.member_id, away)
        return decision.records
    return remove(group, [request.member_id])


def remove(group: ConsumerGroupState, member_ids: Iterable[str]) -> list[GroupRecord]:
    """Return the records that remove these members. Their partitions are free at once."""
    decision = ConsumerGroupDecision(group)
    for member_id in member_ids:
        decision.remove_member(member_id)
    if decision.records:
        decision.write_epoch(group.epoch + 1, group.metadata_hash)
    return decision.records


def check_epoch(group: ConsumerGroupState, member_id: str, epoch: int | None, instance_id: str | None = None) -> None:
    """Raise ApiError unless a commit or fetch of offsets comes from a member with the current epoch."""
    group.check_instance(member_id, instance_id)
    member = group.member(member_id)
    if epoch != member.current.epoch:
        error = ErrorCode.ILLEGAL_GENERATION if member.classic else ErrorCode.STALE_MEMBER_EPOCH
        raise ApiError(error, f"member epoch {epoch} is not the present one, {member.current.epoch}")


def state_of(group: ConsumerGroupState) -> str:
    """Return Kafka's name for the state of the group."""
    if not group.members:
        return "Empty"
    if group.epoch > group.target_epoch:
        return "Assigning"
    is_reconciled = all(
        m.current.epoch == group.target_epoch and m.current.state == STABLE for m in group.members.values()
    )
    return "Stable" if is_reconciled else "Reconciling"


def as_topics(partitions: AssignedPartitions) -> tuple[TopicPartitions, ...]:
    """Group partitions by topic, in the form that responses use."""
    return tuple(TopicPartitions(topic_id, numbers) for topic_id, numbers in partitions.by_topic())


# --- the steps of a heartbeat ----------------------------------------------------------------------------------------


def _check(request: ConsumerGroupHeartbeatRequest) -> None:
    if request.subscribed_topic_regex:
        try:
            check_pattern(request.subscribed_topic_regex)
        except BadPattern as bad:
            raise ApiError(ErrorCode.INVALID_REGULAR_EXPRESSION, str(bad)) from bad
    if request.server_assignor is not None and request.server_assignor not in ASSIGNORS:
        raise ApiError(
            ErrorCode.UNSUPPORTED_ASSIGNOR,
            f"there is no assignor {request.server_assignor[:100]!a}; choose from {', '.join(ASSIGNORS)}",
        )
    if request.member_epoch != JOIN_EPOCH:
        return
    if request.topic_partitions:
        raise ApiError(ErrorCode.INVALID_REQUEST, "a member that joins cannot own partitions")
    if request.subscribed_topic_names is None and request.subscribed_topic_regex is None:
        raise ApiError(ErrorCode.INVALID_REQUEST, "a member that joins must subscribe to topics")


def _admit(
    decision: ConsumerGroupDecision,
    request: ConsumerGroupHeartbeatRequest,
    member_id: str,
    owned: AssignedPartitions | None,
    limits: GroupLimits,
) -> SubscribedTopics | None:
    """Check that a member may join, or that its epoch is valid. Returns its previous subscription, or None if new."""
    group = decision.group
    member = group.members.get(member_id)
    if request.member_epoch != JOIN_EPOCH:
        group.check_instance(member_id, request.instance_id)
        if member is None or member.classic:
            raise unknown_member(member_id)
        is_own = owned is not None and owned <= member.current.assigned
        check_own_epoch(member.current, request.member_epoch, owns_only_its_own=is_own)
    elif (other := group.predecessor(member_id, request.instance_id, lambda old: old.away or old.classic)) is not None:
        return take_over(decision, other, member_id)
    elif member is None:
        check_size(len(group.members), limits.consumer_size_max, "group.consumer.max.size")
        return None
    elif member.away:
        decision.write_member(CURRENT, member_id, _returned(member))
    return subscription_of(member.subscription)


def take_over(decision: ConsumerGroupDecision, old: str, new: str) -> SubscribedTopics:
    """Move a static member's state from member id ``old`` to ``new`` (KIP-345). Returns its subscription."""
    group = decision.group
    member, target = group.members[old], group.target.get(old)
    decision.remove_member(old)
    decision.write_member(MEMBER, new, member.subscription)
    if target is not None:
        decision.write_member(TARGET_MEMBER, new, TargetMemberValue(target))
    decision.write_member(CURRENT, new, _returned(member))
    return subscription_of(member.subscription)


def _returned(away: ConsumerGroupMember) -> CurrentValue:
    """Return the assignment of a static member that has rejoined. It keeps all partitions that it held."""
    return CurrentValue(JOIN_EPOCH, JOIN_EPOCH, NOTHING.state, away.held)


def _change_identity(
    decision: ConsumerGroupDecision,
    member_id: str,
    before: ClientIdentity | None,
    now: ClientIdentity | None,
    topics: TopicLookup,
) -> bool:
    """Return whether a regex subscriber's new identity changes which topics it is authorized to see.

    If so, and ``before`` is not None, its partitions are revoked at once, without waiting for a new target assignment.
    """
    if topics.visibility(before) == topics.visibility(now):
        return False
    member = decision.group.members[member_id]
    if before is not None:
        decision.write_member(TARGET_MEMBER, member_id, TargetMemberValue(NO_PARTITIONS))
        if member.held:
            epochs = member.current.epoch, member.current.previous_epoch
            decision.write_member(CURRENT, member_id, CurrentValue(*epochs, UNREVOKED, NO_PARTITIONS, member.held))
    return True


def _note(
    decision: ConsumerGroupDecision,
    request: ConsumerGroupHeartbeatRequest,
    member_id: str,
    sender: ClientIdentity | None,
) -> None:
    """Write a record if the heartbeat changes the member's metadata or subscription."""
    member = decision.group.members.get(member_id)
    subscription = member.subscription if member is not None else EMPTY_SUBSCRIPTION
    names, regex = request.subscribed_topic_names, request.subscribed_topic_regex
    if request.member_epoch == JOIN_EPOCH:  # the request is complete: missing fields are empty
        names, regex = names or (), regex or ""
    new = changed_fields(
        subscription,
        request,
        instance_id=request.instance_id,
        topics=None if names is None else tuple(sorted(set(names))),
        rebalance_timeout_ms=request.rebalance_timeout_ms,
        assignor=request.server_assignor,
    )
    if regex is not None and (regex or None) != subscription.regex:
        new["regex"] = regex or None
    identity = sender if new.get("regex", subscription.regex) else None
    if identity != subscription.identity:
        new["identity"] = identity
    if subscription.classic is not None:
        new["classic"] = None
    if new or member is None:
        decision.write_member(MEMBER, member_id, msgspec.structs.replace(subscription, **new))


def _set_of(topics: Iterable[TopicPartitions]) -> AssignedPartitions:
    return AssignedPartitions.of_topics((topic.topic_id, topic.partitions) for topic in topics)
