"""Requests and responses of KIP-848's consumer protocol, in which the coordinator computes the assignment."""

from typing import Annotated

import msgspec

from ottla.common.reasons import ErrorInfo
from ottla.log.model import TopicId

from .error_codes import ErrorCode
from .message import GroupId, InstanceId, Int32, MemberId, Message, Name, OfCluster, OfTopic, Text


class TopicPartitions(Message):
    """Some partitions of one topic."""

    topic_id: TopicId
    partitions: Annotated[tuple[Int32, ...], OfTopic]


class ConsumerGroupHeartbeatRequest(Message, tag="consumer_group_heartbeat"):
    """Heartbeat of a member, which also joins (epoch 0), acknowledges revocations, and leaves.

    To leave, ``member_epoch`` is -1, or -2 for a static member that will return. The member chooses its ``member_id``
    (KIP-1082), or leaves it empty in the first heartbeat to get one. None means unchanged since the last heartbeat.
    A joining member must give ``subscribed_topic_names`` or ``subscribed_topic_regex``.

    ``topic_partitions`` are the partitions that the member owns now. A revoked partition is acknowledged once it is
    missing there. A joining member owns nothing: ``()``. ``subscribed_topic_regex`` adds topics whose whole names match
    an RE2 regular expression; "" means none, and an invalid one is refused with INVALID_REGULAR_EXPRESSION.
    ``server_assignor`` is ``uniform`` or ``range``.
    """

    group_id: GroupId
    member_id: MemberId
    member_epoch: Annotated[int, msgspec.Meta(ge=-2, le=2**31 - 1)]
    instance_id: InstanceId | None = None
    rack_id: Annotated[str, msgspec.Meta(max_length=255)] | None = None
    rebalance_timeout_ms: Int32 | None = None
    subscribed_topic_names: Annotated[tuple[Name, ...], OfCluster] | None = None
    subscribed_topic_regex: Text | None = None
    server_assignor: Annotated[str, msgspec.Meta(max_length=255)] | None = None
    topic_partitions: Annotated[tuple[TopicPartitions, ...], OfCluster] | None = None
    client_id: Text = ""
    client_host: Text = ""


class ConsumerGroupHeartbeatResponse(Message, tag="consumer_group_heartbeat"):
    """Response to ConsumerGroupHeartbeatRequest.

    ``assignment`` lists all partitions that the member may own now; None means unchanged. The member commits and
    revokes every other partition it owns, and then sends a heartbeat at once with its new ``topic_partitions``.

    Errors: FENCED_MEMBER_EPOCH, UNKNOWN_MEMBER_ID (the member has lost all partitions and must join again at epoch 0),
    UNRELEASED_INSTANCE_ID (another member still has the instance id), UNSUPPORTED_ASSIGNOR, INVALID_REQUEST,
    GROUP_MAX_SIZE_REACHED, INVALID_REGULAR_EXPRESSION, GROUP_ID_NOT_FOUND (a classic group with members has this name),
    NOT_COORDINATOR and others.
    """

    error: ErrorCode
    member_id: str = ""
    member_epoch: int = 0
    heartbeat_interval_ms: int = 0
    assignment: tuple[TopicPartitions, ...] | None = None
    message: str = ""
    info: ErrorInfo | None = None
