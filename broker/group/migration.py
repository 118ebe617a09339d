"""Changes a group with members from one protocol to the other (KIP-848, online upgrade and downgrade). No I/O.

A partition that a member may still be reading is never given to another member.
"""

from collections.abc import Iterable, Mapping

from ottla.broker.errors import ApiError
from ottla.log.model import TopicId, TopicIdPartition, TopicPartition
from ottla.protocol.classic_groups import JoinProtocol
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_fields import CLASSIC
from ottla.protocol.subscriptions import decode_assignment, decode_subscription, encode_assignment

from .classic_state import CONSUMERS, ClassicGroup, ClassicMember
from .consumer_group import forget
from .consumer_state import ConsumerGroupState
from .consumer_target import names_read
from .outcome import FindTopic, GroupLimits, TopicLookup
from .records import (
    CONSUMER_GROUP,
    CURRENT,
    GROUP,
    MEMBER,
    STABLE,
    TARGET,
    TARGET_MEMBER,
    UNREVOKED,
    AssignedPartitions,
    ClassicMetadata,
    ConsumerGroupValue,
    CurrentValue,
    GroupKey,
    GroupRecord,
    MemberKey,
    MemberValue,
    TargetMemberValue,
    TargetValue,
)

# --- classic to consumer ---------------------------------------------------------------------------------------------


def check_upgrade(group: ClassicGroup, limits: GroupLimits) -> None:
    """Raise ApiError if this classic group may not become a consumer group."""
    if not limits.upgrade:
        why = "group.consumer.migration.policy forbids a change of the protocol while it has members"
    elif group.protocol_type != CONSUMERS:
        why = f"its protocol type is {group.protocol_type!a}"
    elif len(group.members) > limits.consumer_size_max:
        why = f"a consumer group has at most {limits.consumer_size_max}"
    else:
        return
    raise ApiError(
        ErrorCode.GROUP_ID_NOT_FOUND,
        f"{group.group_id} is a {CLASSIC} group with {len(group.members)} members, and {why}",
    )


def upgrade(group: ClassicGroup, limits: GroupLimits, find_topic: FindTopic) -> list[GroupRecord]:
    """Return the records that convert a classic group with its members to a consumer group.

    The group's generation becomes the group epoch. Raises ApiError.
    """
    check_upgrade(group, limits)
    group_id, epoch = group.group_id, group.generation
    said = {member_id: _said(group, member) for member_id, member in group.members.items()}
    taken: set[TopicIdPartition] = set()
    assigned: dict[str, AssignedPartitions] = {}
    for member_id, member in group.members.items():  # given to several members: the first keeps it
        given = _assigned(group, member) or said[member_id][1]  # nothing assigned yet: what it joined with
        assigned[member_id] = ids_of(given, find_topic) - taken
        taken |= assigned[member_id]
    records = [GroupRecord(GroupKey(GROUP, group_id), None)]
    for member_id, (what, owned) in said.items():
        kept = assigned[member_id]
        leaving = ids_of(owned, find_topic) - taken  # owned before its last assignment, and perhaps still read
        taken |= leaving
        state = UNREVOKED if leaving else STABLE
        records += [
            GroupRecord(MemberKey(MEMBER, group_id, member_id), what),
            GroupRecord(MemberKey(TARGET_MEMBER, group_id, member_id), TargetMemberValue(kept)),
            GroupRecord(MemberKey(CURRENT, group_id, member_id), CurrentValue(epoch, epoch, state, kept, leaving)),
        ]
    records.append(GroupRecord(GroupKey(CONSUMER_GROUP, group_id), ConsumerGroupValue(epoch)))
    records.append(GroupRecord(GroupKey(TARGET, group_id), TargetValue(epoch)))
    return records


def _assigned(group: ClassicGroup, member: ClassicMember) -> frozenset[TopicPartition]:
    try:
        return decode_assignment(member.assignment)
    except ValueError as error:
        raise _unreadable(group, member, error) from error


def _said(group: ClassicGroup, member: ClassicMember) -> tuple[MemberValue, frozenset[TopicPartition]]:
    """Return the member's description, and the partitions that it owned when it joined."""
    metadata = member.metadata(group.protocol) or next((bytes(p.metadata) for p in member.protocols), b"")
    try:
        subscription = decode_subscription(metadata)
    except ValueError as error:
        raise _unreadable(group, member, error) from error
    said = MemberValue(
        instance_id=member.instance_id,
        rack_id=None,
        client_id=member.client_id,
        client_host=member.client_host,
        topics=tuple(sorted(set(subscription.topics))),
        rebalance_timeout_ms=int(member.rebalance_s * 1000),
        assignor=None,
        classic=metadata_of(int(member.session_s * 1000), member.protocols),
    )
    return said, frozenset(subscription.owned)


def metadata_of(session_timeout_ms: int, protocols: Iterable[JoinProtocol]) -> ClassicMetadata:
    """Return what a member sent when it joined with the classic protocol."""
    return ClassicMetadata(session_timeout_ms, tuple((each.name, bytes(each.metadata)) for each in protocols))


def _unreadable(group: ClassicGroup, member: ClassicMember, error: ValueError) -> ApiError:
    return ApiError(
        ErrorCode.GROUP_ID_NOT_FOUND,
        f"{group.group_id} is a {CLASSIC} group, and its member {member.member_id} is not a consumer: {error}",
    )


def ids_of(partitions: Iterable[TopicPartition], find_topic: FindTopic) -> AssignedPartitions:
    """Return partitions with their topic ids. Those that do not exist any more are left out."""
    found = ((find_topic(topic), number) for topic, number in partitions)
    return frozenset(TopicIdPartition(topic[0], n) for topic, n in found if topic is not None and 0 <= n < topic[1])


# --- consumer to classic ---------------------------------------------------------------------------------------------


def may_downgrade(group: ConsumerGroupState, limits: GroupLimits) -> bool:
    """Return whether the group can become a classic one: all of its members use the classic protocol.

    Before that, all members must be in one epoch with their full assignment. Otherwise the generation of a slower
    member would be refused, and its work would be lost.
    """
    return (
        limits.downgrade
        and 0 < len(group.members) <= limits.size_max
        and group.epoch == group.target_epoch
        and all(
            member.classic and member.current.state == STABLE and member.current.epoch == group.epoch
            for member in group.members.values()
        )
    )


def downgrade(group: ConsumerGroupState, topics: TopicLookup) -> ClassicGroup:
    """Return the classic group that these members form from now on.

    The group epoch becomes the generation, and each member keeps its partitions. A rebalance must follow, to choose a
    leader.
    """
    classic = ClassicGroup(group.group_id)
    classic.protocol_type = CONSUMERS
    classic.generation = group.epoch
    names = names_of(group, topics)
    for member_id, member in group.members.items():
        said, metadata = member.said, member.said.classic
        assert metadata is not None
        classic.members[member_id] = ClassicMember(
            member_id=member_id,
            instance_id=said.instance_id,
            client_id=said.client_id,
            client_host=said.client_host,
            session_s=metadata.session_timeout_ms / 1000,
            rebalance_s=said.rebalance_timeout_ms / 1000,
            protocols=tuple(JoinProtocol(name, data) for name, data in metadata.protocols),
            assignment=assignment_bytes(member.held, names),
        )
    classic.protocol = classic.choose_protocol()
    return classic


def downgrade_records(group: ConsumerGroupState, classic: ClassicGroup, now_ms: int) -> list[GroupRecord]:
    """Return the records that end the consumer group and create the classic one."""
    return [*forget(group), classic.record(now_ms, {m.member_id: m.assignment for m in classic.members.values()})]


def names_of(group: ConsumerGroupState, topics: TopicLookup) -> dict[TopicId, str]:
    """Return the names of all topics to which the group subscribes, by id."""
    names = {name for member in group.members.values() for name in names_read(member, topics)}
    return {found[0]: name for name in names if (found := topics.find(name)) is not None}


def assignment_bytes(partitions: AssignedPartitions, names: Mapping[TopicId, str]) -> bytes:
    """Encode an assignment for the classic protocol. Topics without a name are deleted or no longer read."""
    named = (TopicPartition(names[each.topic_id], each.partition) for each in partitions if each.topic_id in names)
    return encode_assignment(named)
