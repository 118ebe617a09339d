"""Creates the error responses of all group requests. No I/O."""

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
from ottla.protocol.consumer_groups import ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.groups import GroupResponse
from ottla.protocol.queues import OpenQueueRequest, OpenQueueResponse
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
"""A request that the group's records answer."""
ShareRequest = (
    ShareGroupHeartbeatRequest
    | OpenQueueRequest
    | DescribeShareOffsetsRequest
    | AlterShareOffsetsRequest
    | DeleteShareOffsetsRequest
)
"""A request to a share group, which may have to wait for the group's progress."""
OneGroupRequest = DirectRequest | ShareRequest
"""A request to one group, which only its coordinator can answer."""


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


_APPEND_ERRORS = {
    ErrorCode.NOT_LEADER_OR_FOLLOWER: ErrorCode.NOT_COORDINATOR,
    ErrorCode.KAFKA_STORAGE_ERROR: ErrorCode.NOT_COORDINATOR,
    ErrorCode.FENCED_LEADER_EPOCH: ErrorCode.NOT_COORDINATOR,
    ErrorCode.MESSAGE_TOO_LARGE: ErrorCode.INVALID_COMMIT_OFFSET_SIZE,
    ErrorCode.RECORD_LIST_TOO_LARGE: ErrorCode.INVALID_COMMIT_OFFSET_SIZE,
    ErrorCode.INVALID_PRODUCER_EPOCH: ErrorCode.INVALID_PRODUCER_EPOCH,
}


def coordinator_error(error: ErrorCode) -> ErrorCode:
    """Return the error for a group's client if an append was refused (Kafka's CoordinatorOperationExceptionHelper)."""
    return _APPEND_ERRORS.get(error, ErrorCode.COORDINATOR_NOT_AVAILABLE)
