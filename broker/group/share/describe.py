"""Describes share groups for clients that ask. No I/O."""

from ottla.log.model import TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.share_groups import DescribedShareGroup, DescribedShareMember, SharedPartitions

from ..records import AssignedPartitions, by_topic
from .assignor import NAME
from .state import ShareGroupState


def describe(group: ShareGroupState) -> DescribedShareGroup:
    """Return the group's full description."""
    members = tuple(
        DescribedShareMember(
            member_id,
            member.current.epoch,
            member.said.rack_id,
            member.said.client_id,
            member.said.client_host,
            member.said.topics,
            _named(group, member.current.assigned),
        )
        for member_id, member in sorted(group.members.items())
    )
    return DescribedShareGroup(
        group.group_id,
        ErrorCode.NONE,
        group.state,
        group.epoch,
        group.target_epoch,
        NAME,
        members,
        tuple(
            SharedPartitions(topic_id, topic.name, tuple(sorted(topic.made)))
            for topic_id, topic in sorted(group.progress.items(), key=lambda each: each[1].name)
            if not topic.deleting
        ),
    )


def _named(group: ShareGroupState, partitions: AssignedPartitions) -> tuple[SharedPartitions, ...]:
    """Return partitions by topic. Those of deleted topics are left out, because they have no name any more."""
    names: dict[TopicId, str] = {topic_id: topic.name for topic_id, topic in group.progress.items()}
    return tuple(
        SharedPartitions(topic_id, names[topic_id], tuple(numbers))
        for topic_id, numbers in by_topic(partitions).items()
        if topic_id in names
    )
