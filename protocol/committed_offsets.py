"""Requests and responses for committed offsets, which the classic, consumer and streams group protocols share."""

from typing import Annotated

from ottla.common.reasons import ErrorInfo
from ottla.log.model import LeaderEpoch, Offset, ProducerId, TopicId

from .error_codes import ErrorCode
from .message import FetchOffset, GroupId, InstanceId, Int32, Many, MemberId, Message, Name, OfCluster


class CommitPartition(Message):
    """An offset to commit: that of the next record to read.

    With ``topic_id``, a commit for a topic that was deleted and created again is refused (UNKNOWN_TOPIC_ID); without it
    only the name counts. ``leader_epoch`` is that of the last record read (KIP-320).
    """

    topic: Name
    partition: Int32
    offset: FetchOffset
    leader_epoch: LeaderEpoch | None = None
    metadata: str = ""
    topic_id: TopicId | None = None


class TransactionOf(Message):
    """The transaction in which offsets are committed. The offsets take effect when the transaction commits.

    With ``begins``, the coordinator adds the group's offsets partition to the transaction. Otherwise the producer has.
    """

    transactional_id: Name
    producer_id: ProducerId
    producer_epoch: int
    begins: bool = False


class OffsetCommitRequest(Message, tag="offset_commit"):
    """Commit offsets.

    A member gives its id and its ``generation_id_or_member_epoch``. A client outside of the group gives neither
    (``None`` and ""); a group with members refuses it with UNKNOWN_MEMBER_ID. ``validate_only`` returns the same
    response without storing anything.
    """

    group_id: GroupId
    generation_id_or_member_epoch: Int32 | None
    member_id: MemberId
    partitions: Annotated[tuple[CommitPartition, ...], Many]
    group_instance_id: InstanceId | None = None
    validate_only: bool = False
    transaction: TransactionOf | None = None


class CommittedPartition(Message):
    """The result for one partition.

    Errors: OFFSET_METADATA_TOO_LARGE, UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID; if the write failed,
    COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS.
    """

    topic: str
    partition: int
    error: ErrorCode


class OffsetCommitResponse(Message, tag="offset_commit"):
    """Response to OffsetCommitRequest, with partitions in the request's order.

    ``error`` fails the whole request: ILLEGAL_GENERATION, STALE_MEMBER_EPOCH, UNKNOWN_MEMBER_ID, GROUP_ID_NOT_FOUND,
    FENCED_INSTANCE_ID, REBALANCE_IN_PROGRESS, INVALID_GROUP_ID, NOT_COORDINATOR and others. Offsets may still have been
    stored after a timeout or failover, or by the first steps of a large request.
    """

    error: ErrorCode
    partitions: tuple[CommittedPartition, ...] = ()
    message: str = ""
    info: ErrorInfo | None = None


class OffsetPartition(Message):
    """One partition of a topic, by the topic's name."""

    topic: Name
    partition: Int32


class OffsetFetchRequest(Message, tag="offset_fetch"):
    """Request the committed offsets of some partitions, or of all if ``partitions`` is None.

    A member of the consumer protocol may give its id and epoch, to learn whether it was fenced (STALE_MEMBER_EPOCH,
    UNKNOWN_MEMBER_ID). With ``require_stable``, partitions get UNSTABLE_OFFSET_COMMIT if an open transaction may still
    change their offset. Otherwise open transactions are ignored, but ``with_pending`` also returns their offsets. Kafka
    clients may commit negative offsets, which are returned only if ``with_negative`` is true.
    Without ``with_inactive``, offsets past their retention count as deleted unless they are dormant.
    With ``as_of_join``, a member of the consumer protocol needs only the commits from before it first joined.
    """

    group_id: GroupId
    partitions: Annotated[tuple[OffsetPartition, ...], Many] | None
    member_id: MemberId = ""
    member_epoch: Int32 | None = None
    require_stable: bool = False
    with_pending: bool = False
    with_negative: bool = False
    with_inactive: bool = True
    as_of_join: bool = False


class FetchedOffset(Message):
    """A partition's committed offset; None if there is none. ``topic_id`` is that of the commit, if it had one.

    ``pending`` is a newer offset in an open transaction. It is set only for a request with ``with_pending``.
    ``expired`` is an offset that is past its retention. If it is dormant, ``offset`` has it too.
    """

    topic: str
    partition: int
    offset: Offset | None = None
    leader_epoch: LeaderEpoch | None = None
    metadata: str = ""
    topic_id: TopicId | None = None
    error: ErrorCode = ErrorCode.NONE
    pending: Offset | None = None
    expired: Offset | None = None
    committed_ms: int | None = None


class OffsetFetchResponse(Message, tag="offset_fetch"):
    """Response to OffsetFetchRequest. An unknown group has no committed offsets, which is not an error."""

    error: ErrorCode
    partitions: tuple[FetchedOffset, ...] = ()
    message: str = ""
    info: ErrorInfo | None = None


class OffsetDeleteRequest(Message, tag="offset_delete"):
    """Delete committed offsets (KIP-496). ``validate_only`` returns the same response without deleting anything."""

    group_id: GroupId
    partitions: Annotated[tuple[OffsetPartition, ...], OfCluster]
    validate_only: bool = False


class OffsetDeleteResponse(Message, tag="offset_delete"):
    """Response to OffsetDeleteRequest. A partition gets GROUP_SUBSCRIBED_TO_TOPIC if a member reads its topic."""

    error: ErrorCode
    partitions: tuple[CommittedPartition, ...] = ()
    message: str = ""
    info: ErrorInfo | None = None
