"""Types that all group protocols share: results, limits, group configs and error responses. No I/O."""

from collections.abc import Callable, Mapping
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ottla.log.model import BrokerId, TopicId
from ottla.protocol.admin import ConfigEntry
from ottla.protocol.classic_groups import (
    HeartbeatRequest,
    HeartbeatResponse,
    JoinGroupRequest,
    JoinGroupResponse,
    LeaveGroupRequest,
    LeaveGroupResponse,
    SyncGroupRequest,
    SyncGroupResponse,
)
from ottla.protocol.committed_offsets import (
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetFetchRequest,
    OffsetFetchResponse,
)
from ottla.protocol.config_rules import canonical
from ottla.protocol.consumer_groups import ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_configs import AUTOMATIC, NEWEST_GROUP_CONFIGS, group_configs_at
from ottla.protocol.groups import GroupResponse
from ottla.protocol.jobs import OpenQueueRequest, OpenQueueResponse
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.protocol.share_groups import (
    AlterShareOffsetsRequest,
    AlterShareOffsetsResponse,
    DeleteShareOffsetsRequest,
    DeleteShareOffsetsResponse,
    DescribeShareOffsetsRequest,
    DescribeShareOffsetsResponse,
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
)
from ottla.protocol.streams_groups import StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse
from ottla.raft.metadata.image import MetadataImage

from ...errors import ApiError
from ...security.visibility import EVERYTHING, ClientIdentity, Visibility
from ...settings import Settings
from ...share.limits import value_for_all_groups
from .. import state_machine
from ..state_machine import ResponseHandle
from .records import GroupRecord

GroupReply = tuple[ResponseHandle, GroupResponse]
FindTopic = Callable[[str], tuple[TopicId, int] | None]
"""Returns a topic's id and number of partitions in the newest image, or None."""


FindVisibility = Callable[[ClientIdentity | None], Visibility]


class TopicLookup(NamedTuple):
    """Lookups of topics in the newest metadata image.

    ``matching`` returns the sorted names that match a valid regular expression. ``visibility`` takes a member's
    identity, or None if that is unknown, and returns the topics that the member may see.
    """

    find: FindTopic
    matching: Callable[[str], tuple[str, ...]]
    visibility: FindVisibility = lambda identity: EVERYTHING


GroupResult = state_machine.CoordinatorResult[GroupRecord, GroupResponse]
"""The result of a decision about a group."""
DEFAULT_RETENTION_MS = 7 * 24 * 3_600_000


class GroupLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits and times of groups, from the node's settings. Times are seconds, except ``retention_ms``.

    ``groups_max`` limits a broker's groups with members or a generation, and separately its groups that have committed
    offsets. ``upgrade`` allows a classic group with members to become a consumer group, and ``downgrade`` the opposite.
    ``share_start`` is where a share group begins to read a topic; see ``protocol.share_starts``.
    """

    groups_max: int = 100_000
    size_max: int = 1_000
    consumer_size_max: int = 1_000
    upgrade: bool = True
    downgrade: bool = True
    session_min_s: float = 6.0
    session_max_s: float = 1_800.0
    initial_delay_s: float = 0.5
    consumer_session_s: float = 45.0
    consumer_heartbeat_s: float = 1.0
    streams_size_max: int = 1_000
    streams_session_s: float = 45.0
    streams_heartbeat_s: float = 5.0
    streams_standbys: int = 0
    streams_initial_delay_s: float = 3.0
    share_size_max: int = 200
    share_session_s: float = 45.0
    share_heartbeat_s: float = 5.0
    share_start: str = "latest"
    metadata_bytes_max: int = 4_096
    retention_ms: int = DEFAULT_RETENTION_MS


# --- group configs ----------------------------------------------------------------------------------------------------

_LIMITS = {
    "consumer.heartbeat.interval.ms": "consumer_heartbeat_s",
    "consumer.session.timeout.ms": "consumer_session_s",
    "share.auto.offset.reset": "share_start",
    "share.heartbeat.interval.ms": "share_heartbeat_s",
    "share.session.timeout.ms": "share_session_s",
    "streams.heartbeat.interval.ms": "streams_heartbeat_s",
    "streams.initial.rebalance.delay.ms": "streams_initial_delay_s",
    "streams.num.standby.replicas": "streams_standbys",
    "streams.session.timeout.ms": "streams_session_s",
}
"""The configs that concern members. ``broker.share.limits`` has those that concern a share group's records."""


def limits_with(limits: GroupLimits, configs: Mapping[str, str]) -> GroupLimits:
    """Return ``limits`` with the values that a group's own ``configs`` override."""
    if not configs:
        return limits
    return replace(
        limits, **{_LIMITS[name]: _parsed(name, value) for name, value in configs.items() if name in _LIMITS}
    )


def _parsed(name: str, value: str) -> int | float | str:
    if NEWEST_GROUP_CONFIGS[name].kind != "int":
        return value
    return int(value) / 1000 if name.endswith(".ms") else int(value)


def describe_configs(own: Mapping[str, str], settings: Settings, level: int) -> tuple[ConfigEntry, ...]:
    """Return all configs of a group: its ``own`` values, and for the rest the node's settings or the defaults."""
    return tuple(
        ConfigEntry(name, canonical(rule, own[name]), "group", rule.kind, rule.description)
        if name in own
        else ConfigEntry(name, value_for_all_groups(settings, name), "default", rule.kind, rule.description)
        for name, rule in sorted(group_configs_at(level).items())
        if name != AUTOMATIC
    )


# --- error responses --------------------------------------------------------------------------------------------------

DirectRequest = (
    JoinGroupRequest
    | SyncGroupRequest
    | HeartbeatRequest
    | LeaveGroupRequest
    | ConsumerGroupHeartbeatRequest
    | StreamsGroupHeartbeatRequest
    | OffsetCommitRequest
    | OffsetFetchRequest
    | OffsetDeleteRequest
)
"""A request that needs only the group's records."""
ShareGroupRequest = (
    ShareGroupHeartbeatRequest
    | OpenQueueRequest
    | DescribeShareOffsetsRequest
    | AlterShareOffsetsRequest
    | DeleteShareOffsetsRequest
)
"""A request to a share group, which may have to wait for the share coordinator."""
OneGroupRequest = DirectRequest | ShareGroupRequest
"""A request to one group, which only its coordinator can handle."""


def refusal(request: OneGroupRequest, error: ErrorCode, message: str) -> GroupResponse:
    """Return an error response of the type that belongs to the request."""
    match request:
        case JoinGroupRequest():
            return JoinGroupResponse(error, member_id=request.member_id, message=message)
        case SyncGroupRequest():
            return SyncGroupResponse(error, message=message)
        case HeartbeatRequest():
            return HeartbeatResponse(error, message)
        case LeaveGroupRequest():
            return LeaveGroupResponse(error, message=message)
        case ConsumerGroupHeartbeatRequest():
            return ConsumerGroupHeartbeatResponse(error, member_id=request.member_id, message=message)
        case StreamsGroupHeartbeatRequest():
            return StreamsGroupHeartbeatResponse(error, member_id=request.member_id, message=message)
        case ShareGroupHeartbeatRequest():
            return ShareGroupHeartbeatResponse(error, member_id=request.member_id, message=message)
        case OpenQueueRequest():
            return OpenQueueResponse(error, message)
        case DescribeShareOffsetsRequest():
            return DescribeShareOffsetsResponse(error, message=message)
        case AlterShareOffsetsRequest():
            return AlterShareOffsetsResponse(error, message=message)
        case DeleteShareOffsetsRequest():
            return DeleteShareOffsetsResponse(error, message=message)
        case OffsetCommitRequest():
            return OffsetCommitResponse(error, message=message)
        case OffsetFetchRequest():
            return OffsetFetchResponse(error, message=message)
        case OffsetDeleteRequest():
            return OffsetDeleteResponse(error, message=message)


def refusal_of(request: OneGroupRequest, refused: ApiError) -> GroupResponse:
    """Return the response that reports an error with its facts."""
    return msgspec.structs.replace(refusal(request, refused.error, str(refused)), info=refused.info)


_APPEND_ERRORS = {
    ErrorCode.NOT_LEADER_OR_FOLLOWER: ErrorCode.NOT_COORDINATOR,
    ErrorCode.KAFKA_STORAGE_ERROR: ErrorCode.NOT_COORDINATOR,
    ErrorCode.FENCED_LEADER_EPOCH: ErrorCode.NOT_COORDINATOR,
    ErrorCode.MESSAGE_TOO_LARGE: ErrorCode.INVALID_COMMIT_OFFSET_SIZE,
    ErrorCode.RECORD_LIST_TOO_LARGE: ErrorCode.INVALID_COMMIT_OFFSET_SIZE,
    ErrorCode.INVALID_PRODUCER_EPOCH: ErrorCode.INVALID_PRODUCER_EPOCH,
}


def coordinator_error(error: ErrorCode) -> ErrorCode:
    """Map a failed append's error to the error for the client (Kafka's CoordinatorOperationExceptionHelper)."""
    return _APPEND_ERRORS.get(error, ErrorCode.COORDINATOR_NOT_AVAILABLE)


# --- the internal topic `__consumer_offsets` --------------------------------------------------------------------------

INTERNAL_TOPIC = "__consumer_offsets"

OFFSETS_TOPIC_CONFIGS = {
    "cleanup.policy": "compact",
    "segment.bytes": str(16 << 20),  # it must hold the largest batch; the cleaner rolls much earlier
    "max.message.bytes": str(16 << 20),  # a batch has one decision, even for a group of a thousand members
}


def is_internal(topic: str) -> bool:
    """Return whether this is an internal topic, which clients may read but not write."""
    return topic in INTERNAL_TOPICS


def leaderless(image: MetadataImage, topic: str) -> tuple[tuple[int, BrokerId], ...]:
    """Return (partition number, preferred leader) for each leaderless partition of ``topic``."""
    partitions = image.topics[topic].partitions if topic in image.topics else ()
    return tuple((number, state.replicas[0]) for number, state in enumerate(partitions) if state.leader is None)
