"""The records of `__consumer_offsets`, in Kafka's format, so that Kafka's tools can read them.

The schemas are in group-coordinator/src/main/resources/common/message of Kafka's source. A key starts with its version,
which is the type of the record. A value starts with its own version. A null value is a tombstone.
"""

from typing import TypeAlias

import msgspec

from ottla.log.model import LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicId, TopicIdPartition

from .share.records import ShareValue
from .streams.records import StreamsValue

AssignedPartitions = frozenset[TopicIdPartition]

OFFSET_COMMIT, GROUP, CONSUMER_GROUP, MEMBER, TARGET, TARGET_MEMBER, CURRENT = 1, 2, 3, 5, 6, 7, 8
"""Versions of keys. 0 is an older OffsetCommit with the same fields. 4, an early record of KIP-848 for topics, is
ignored. 9, 16 and 18 belong to early share groups and regular expressions, which Ottla does not store. The others up to
15 are those of share groups, in ``share.records``, and up to 23 those of streams groups, in ``streams.records``."""


class _Struct(msgspec.Struct, frozen=True):
    pass


class OffsetCommitKey(_Struct, frozen=True):
    """Key of a committed offset."""

    group_id: str
    topic: str
    partition: int


class GroupKey(_Struct, frozen=True):
    """Key of a record about a group. ``kind`` is GROUP, CONSUMER_GROUP, TARGET or one of share and streams groups."""

    kind: int
    group_id: str


class MemberKey(_Struct, frozen=True):
    """Key of a record about a member. ``kind`` is MEMBER, TARGET_MEMBER, CURRENT or one of share and streams groups."""

    kind: int
    group_id: str
    member_id: str


class CommittedOffset(_Struct, frozen=True):
    """Kafka's OffsetCommitValue. ``timestamp_ms`` is the time of the commit."""

    offset: Offset
    leader_epoch: LeaderEpoch | None
    metadata: str
    timestamp_ms: int
    topic_id: TopicId | None = None


class ClassicMemberValue(_Struct, frozen=True):
    """A member in a ClassicGroupValue."""

    member_id: str
    instance_id: str | None
    client_id: str
    rebalance_timeout_ms: int
    session_timeout_ms: int
    subscription: bytes
    assignment: bytes
    client_host: str = ""


class ClassicGroupValue(_Struct, frozen=True):
    """Kafka's GroupMetadataValue: a classic group, written when it becomes stable or empty."""

    protocol_type: str
    generation: int
    protocol: str | None
    leader: str | None
    timestamp_ms: int
    members: tuple[ClassicMemberValue, ...]


class ConsumerGroupValue(_Struct, frozen=True):
    """The epoch of a consumer group.

    ``metadata_hash`` is the hash of the subscribed topics, so that a change is noticed after a failover too.
    """

    epoch: int
    metadata_hash: int = 0


class ClassicMetadata(_Struct, frozen=True):
    """Data of a consumer group's member that uses the classic protocol.

    ``protocols`` has its assignors, the preferred one first, each with the encoded subscription.
    """

    session_timeout_ms: int
    protocols: tuple[tuple[str, bytes], ...]


class MemberValue(_Struct, frozen=True):
    """A consumer group member's own description.

    ``regex`` selects further topics besides ``topics``. ``classic`` is set if the member uses the classic protocol.
    """

    instance_id: str | None
    rack_id: str | None
    client_id: str
    topics: tuple[str, ...]
    rebalance_timeout_ms: int
    assignor: str | None
    regex: str | None = None
    classic: ClassicMetadata | None = None
    client_host: str = ""


class TargetValue(_Struct, frozen=True):
    """The epoch for which a group's target assignment was computed."""

    epoch: int


class TargetMemberValue(_Struct, frozen=True):
    """The target assignment of a member."""

    partitions: AssignedPartitions


STABLE, UNREVOKED, UNRELEASED = 0, 1, 2
"""States of a member. STABLE: it has its target assignment. UNREVOKED: it must still give up partitions. UNRELEASED: it
waits for partitions that others must give up."""


class CurrentValue(_Struct, frozen=True):
    """The present assignment of a member.

    ``revoking`` has partitions that it owns until it confirms their revocation.
    """

    epoch: int
    previous_epoch: int
    state: int
    assigned: AssignedPartitions
    revoking: AssignedPartitions = frozenset()


GroupRecordKey: TypeAlias = OffsetCommitKey | GroupKey | MemberKey
GroupRecordValue: TypeAlias = (
    CommittedOffset
    | ClassicGroupValue
    | ConsumerGroupValue
    | MemberValue
    | TargetValue
    | TargetMemberValue
    | CurrentValue
    | ShareValue
    | StreamsValue
)


class GroupRecord(_Struct, frozen=True):
    """One record of `__consumer_offsets`. If ``value`` is None, it deletes ``key``.

    ``producer`` is the id and epoch of the producer in whose transaction an offset is committed.
    """

    key: GroupRecordKey
    value: GroupRecordValue | None
    producer: tuple[ProducerId, ProducerEpoch] | None = None


def by_topic(partitions: AssignedPartitions) -> dict[TopicId, list[int]]:
    """Return sorted partition numbers by topic id."""
    topics: dict[TopicId, list[int]] = {}
    for topic_id, number in sorted(partitions):
        topics.setdefault(topic_id, []).append(number)
    return topics
