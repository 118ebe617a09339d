"""Computes the target assignment of a consumer group (KIP-848), and the records for it. No I/O."""

import hashlib
from collections import Counter

import msgspec

from ottla.log.model import TopicId

from .assignors import ASSIGNORS, DEFAULT_ASSIGNOR
from .consumer_state import ConsumerGroupMember, ConsumerGroupState
from .outcome import DecisionBuilder, FindTopic, TopicLookup
from .records import (
    CONSUMER_GROUP,
    TARGET,
    TARGET_MEMBER,
    ConsumerGroupValue,
    TargetMemberValue,
    TargetValue,
)


class ConsumerGroupDecision(DecisionBuilder[ConsumerGroupState]):
    """The records of a decision about a consumer group."""

    def __init__(self, group: ConsumerGroupState) -> None:
        super().__init__(group, ConsumerGroupState.copy)


def retarget(decision: ConsumerGroupDecision, topics: TopicLookup, *, changed: bool) -> None:
    """Start a new group epoch if members, subscriptions or topics have changed, and compute its target assignment."""
    group = decision.group
    wanted = {member_id: names_read(member, topics) for member_id, member in group.members.items()}
    names = set().union(*wanted.values())
    counts, metadata_hash = look_up(names, topics.find)
    if changed or metadata_hash != group.metadata_hash:
        decision.write_group(CONSUMER_GROUP, ConsumerGroupValue(group.epoch + 1, metadata_hash))
    group = decision.group
    if group.target_epoch >= group.epoch:
        return
    ids = {name: found[0] for name in names if (found := topics.find(name)) is not None}
    subscriptions = {member_id: {ids[name] for name in read if name in ids} for member_id, read in wanted.items()}
    target = ASSIGNORS[assignor_of(group)](subscriptions, counts, group.target)
    for member_id, partitions in sorted(target.items()):
        if group.target.get(member_id) != partitions:
            decision.write_member(TARGET_MEMBER, member_id, TargetMemberValue(partitions))
    decision.write_group(TARGET, TargetValue(group.epoch))


def assignor_of(group: ConsumerGroupState) -> str:
    """Return the assignor that most members request."""
    votes = Counter(member.said.assignor for member in group.members.values() if member.said.assignor)
    return min(votes, key=lambda name: (-votes[name], name)) if votes else DEFAULT_ASSIGNOR


def names_read(member: ConsumerGroupMember, topics: TopicLookup) -> set[str]:
    """Return the topics to which a member subscribes, by name and by regular expression."""
    regex = member.said.regex
    return {*member.said.topics, *(topics.matching(regex) if regex else ())}


def look_up(names: set[str], find_topic: FindTopic) -> tuple[dict[TopicId, int], int]:
    """Return the number of partitions of each topic that exists, and a hash that changes with the topics."""
    found = [(name, *topic) for name in sorted(names) if (topic := find_topic(name)) is not None]
    digest = hashlib.blake2b(msgspec.msgpack.encode(found), digest_size=8).digest()
    return {topic_id: count for _, topic_id, count in found}, int.from_bytes(digest, "big", signed=True)
