"""Requests and responses about share groups (KIP-932), whose members work on the same partitions."""

import re
from typing import Annotated, Literal

import msgspec

from ottla.common.reasons import ErrorInfo
from ottla.log.model import LeaderEpoch, Offset, TopicId

from .committed_offsets import OffsetPartition
from .consumer_groups import TopicPartitions
from .error_codes import ErrorCode
from .message import FEW, FetchOffset, GroupId, Int32, MemberId, Message, Name, OfCluster, Text
from .offsets import EARLIEST, LATEST


class ShareGroupHeartbeatRequest(Message, tag="share_group_heartbeat"):
    """A member's heartbeat. Epoch 0 joins the group, and -1 leaves it. The member chooses its own ``member_id``.

    A field of None is unchanged since the last heartbeat. A joining member must send ``subscribed_topic_names``.
    """

    group_id: GroupId
    member_id: MemberId
    member_epoch: Annotated[int, msgspec.Meta(ge=-(2**31), le=2**31 - 1)]
    rack_id: Text | None = None
    subscribed_topic_names: Annotated[tuple[Name, ...], OfCluster] | None = None
    client_id: Text = ""
    client_host: Text = ""


class ShareGroupHeartbeatResponse(Message, tag="share_group_heartbeat"):
    """Response to ShareGroupHeartbeatRequest.

    ``assignment`` has the partitions from which the member may take records now; None means unchanged.

    Errors: INVALID_REQUEST, GROUP_ID_NOT_FOUND (a group of another type has this name), UNKNOWN_MEMBER_ID and
    FENCED_MEMBER_EPOCH (the member must join again at epoch 0), GROUP_MAX_SIZE_REACHED, UNSUPPORTED_VERSION (the
    cluster's level is too low), NOT_COORDINATOR and others.
    """

    error: ErrorCode
    member_id: str = ""
    member_epoch: int = 0
    heartbeat_interval_ms: int = 0
    assignment: tuple[TopicPartitions, ...] | None = None
    message: str = ""
    info: ErrorInfo | None = None


class ShareGroupDescribeRequest(Message, tag="share_group_describe"):
    """Request the state of share groups. Only their coordinator handles it."""

    group_ids: Annotated[tuple[GroupId, ...], FEW]


class SharedPartitions(Message):
    """A topic's id and name with some of its partitions, in the description of a share group."""

    topic_id: TopicId
    topic: str
    partitions: tuple[int, ...]


class DescribedShareMember(Message):
    """The state of one member."""

    member_id: str
    member_epoch: int
    rack_id: str | None = None
    client_id: str = ""
    client_host: str = ""
    subscribed_topic_names: tuple[str, ...] = ()
    assignment: tuple[SharedPartitions, ...] = ()


class DescribedShareGroup(Message):
    """The description of one share group. ``state`` is Empty or Stable.

    ``topics`` are those in which the group has progress, even if no member subscribes to them.
    """

    group_id: str
    error: ErrorCode
    state: str = ""
    group_epoch: int = 0
    assignment_epoch: int = 0
    assignor: str = ""
    members: tuple[DescribedShareMember, ...] = ()
    topics: tuple[SharedPartitions, ...] = ()
    message: str = ""


class ShareGroupDescribeResponse(Message, tag="share_group_describe"):
    """The groups in the request's order. GROUP_ID_NOT_FOUND: no share group has the name."""

    groups: tuple[DescribedShareGroup, ...]


class DescribeShareOffsetsRequest(Message, tag="describe_share_offsets"):
    """Request a share group's progress in ``partitions``. None means every partition in which it has progress."""

    group_id: GroupId
    partitions: Annotated[tuple[OffsetPartition, ...], OfCluster] | None = None


class ShareOffset(Message):
    """A share group's progress in one partition.

    ``start`` is the first unfinished record, or None if the group has no progress there. ``end`` is the end of the
    partition, and ``lag`` the number of unfinished records; both are None if the leader does not respond. Error:
    UNKNOWN_TOPIC_OR_PARTITION.
    """

    topic: str
    partition: int
    error: ErrorCode
    start: Offset | None = None
    end: Offset | None = None
    lag: int | None = None
    leader_epoch: LeaderEpoch | None = None
    message: str = ""


class DescribeShareOffsetsResponse(Message, tag="describe_share_offsets"):
    """Response to DescribeShareOffsetsRequest. GROUP_ID_NOT_FOUND: no share group has the name."""

    error: ErrorCode
    partitions: tuple[ShareOffset, ...] = ()
    message: str = ""
    info: ErrorInfo | None = None


class ShareStart(Message):
    """The new start offset of a group in a partition."""

    topic: Name
    partition: Int32
    start: FetchOffset | Literal["earliest", "latest"]


class AlterShareOffsetsRequest(Message, tag="alter_share_offsets"):
    """Reset a group's start offsets in some partitions. The group must have no members.

    ``validate_only`` returns the same response without changing anything.
    """

    group_id: GroupId
    partitions: Annotated[tuple[ShareStart, ...], OfCluster]
    validate_only: bool = False


class AlterShareOffsetsResponse(Message, tag="alter_share_offsets"):
    """Response to AlterShareOffsetsRequest, with a result for each partition.

    Errors: NON_EMPTY_GROUP, GROUP_ID_NOT_FOUND, REQUEST_TIMED_OUT (the reset will still be applied) and others.
    """

    error: ErrorCode
    partitions: tuple[ShareOffset, ...] = ()
    message: str = ""
    info: ErrorInfo | None = None


class DeleteShareOffsetsRequest(Message, tag="delete_share_offsets"):
    """Remove a group's progress in some topics. The group must have no members.

    ``validate_only`` returns the same response without removing anything.
    """

    group_id: GroupId
    topics: Annotated[tuple[Name, ...], OfCluster]
    validate_only: bool = False


class ShareTopicDeleted(Message):
    """The result for one topic. UNKNOWN_TOPIC_OR_PARTITION: the group has no progress there."""

    topic: str
    error: ErrorCode


class DeleteShareOffsetsResponse(Message, tag="delete_share_offsets"):
    """A result for each topic of a DeleteShareOffsetsRequest, in order. Errors: see AlterShareOffsetsResponse."""

    error: ErrorCode
    topics: tuple[ShareTopicDeleted, ...] = ()
    message: str = ""
    info: ErrorInfo | None = None


# --- share starts -----------------------------------------------------------------------------------------------------
# Where a share group begins to read a topic, as Kafka's config ``share.auto.offset.reset`` defines it.
#
# The value is "earliest", "latest", or "by_duration:" and a duration of ISO 8601, such as "by_duration:PT1H": the first
# record of the last hour. The metadata quorum decides by these rules, so released ones never change.

BY_DURATION = "by_duration:"
START_MAX = 100
"""Limit of the characters of a value."""
START_SHOWN = "earliest, latest, or by_duration: with an ISO 8601 duration, such as by_duration:PT1H"

_NUMBER = "([-+]?[0-9]+)"
_DURATION = re.compile(
    rf"([-+]?)P(?=[^T]|T.)(?:{_NUMBER}D)?(?:T(?=.)(?:{_NUMBER}H)?(?:{_NUMBER}M)?(?:{_NUMBER}(?:[.,]([0-9]{{0,9}}))?S)?)?",
    re.ASCII | re.IGNORECASE,
)
"""As ``java.time.Duration`` reads it: each number may have a sign, and there are no years, months and weeks."""
_SECONDS = 86_400, 3_600, 60, 1
_SECONDS_MAX = 2**63 - 1


def is_start(value: str) -> bool:
    """Return whether this is a valid value of ``share.auto.offset.reset``."""
    return value in (EARLIEST, LATEST) or duration_ms(value) is not None


def duration_ms(value: str) -> int | None:
    """Convert a value such as "by_duration:PT1H" to milliseconds. Returns None if it is invalid or negative."""
    found = _DURATION.fullmatch(value, len(BY_DURATION)) if value.startswith(BY_DURATION) else None
    if found is None or len(value) > START_MAX:
        return None
    sign, *numbers, fraction = found.groups()
    nanoseconds = sum(int(number or 0) * seconds for number, seconds in zip(numbers, _SECONDS, strict=True)) * 10**9
    if fraction:
        nanoseconds += int(fraction.ljust(9, "0")) * (-1 if numbers[-1].startswith("-") else 1)
    nanoseconds *= -1 if sign == "-" else 1
    return nanoseconds // 10**6 if 0 <= nanoseconds <= _SECONDS_MAX * 10**9 else None
