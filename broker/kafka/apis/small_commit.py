"""The fast path for small, valid OffsetCommit requests, which reach the group coordinator without an asyncio task.

offset_commit.py handles all other commits, including those that are refused before they reach a coordinator.

request    | group id | generation: i32 | member id | instance id (7+) | topics: array of | name, or id (10+) |
             partitions: array of | index: i32 | offset: i64 | leader epoch: i32 | metadata | tags | | tags | | tags |
response   | throttle ms: i32 | topics: array of | name or id | partitions: array of | index: i32 | error: i16 | tags |
             | tags | | tags |
"""

import struct
from functools import partial
from typing import TypeAlias

from ottla.log.model import Buffer
from ottla.protocol.committed_offsets import CommitPartition, OffsetCommitRequest, OffsetCommitResponse
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.primitives import INT32, NO_TAGS, Cursor, Malformed, count, topic_id_of, with_errors
from ottla.raft.metadata.image import MetadataImage, ResourceType

from ...api.groups import DelayedCommit
from ...errors import ApiError
from ..codec.frames import RequestHeader
from ..codec.messages import LARGE_REQUEST_BYTES
from ..request_context import BrokerView, KafkaClient, Respond, check_bounds
from ..versions import SUPPORTED_VERSIONS, ApiKey

NO_GROUP_SINCE = 9
"""First version of OffsetCommit whose clients know GROUP_ID_NOT_FOUND."""
_FLEXIBLE_SINCE = SUPPORTED_VERSIONS[ApiKey.OFFSET_COMMIT].flexible
_OLDEST, _INSTANCE_SINCE, _TOPIC_IDS_SINCE = 6, 7, 10
_PARTITION = struct.Struct(">iqi")
_OUTCOME = struct.Struct(">ih")

CommittedTopics: TypeAlias = list[tuple[str, Buffer, int]]
"""Each topic's name, its bytes in request and response up to the first partition, and the number of its partitions."""


def begin_commit(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, frame: Buffer, respond: Respond
) -> DelayedCommit | None:
    """Begin a small, valid and authorized OffsetCommit of version 6 or later, if this broker coordinates its group.

    Otherwise it returns None without any effect, and the general handler must take the request.
    """
    if header.version < _OLDEST or len(frame) > LARGE_REQUEST_BYTES:
        return None
    image = view.image
    try:
        commit, topics = decode_commit(image, frame, header.body_at, header.version)
        check_bounds(commit)
    except Malformed, ApiError:
        return None
    needs: list[tuple[ResourceType, str]] = []
    if image.security.mode != "open":
        needs = [("group", commit.group_id), *[("topic", name) for name, _, _ in topics]]
        for need in needs:
            if not caller.may("read", *need):
                return None
    pending = view.api.begin_commit(commit, partial(_respond, respond, header, commit, topics, caller.pause_ms), caller)
    if pending is not None:
        caller.subject = commit
        for need in needs:
            caller.is_permitted("read", *need)  # for the audit log
    return pending


def decode_commit(
    image: MetadataImage, frame: Buffer, position: int, version: int
) -> tuple[OffsetCommitRequest, CommittedTopics]:
    """Decode an OffsetCommit body. Raises Malformed, also for an empty commit or an unknown or repeated partition."""
    flexible, cursor = version >= _FLEXIBLE_SINCE, Cursor(frame, position)
    group_id = cursor.string(flexible)
    generation = cursor.int32()
    member_id = cursor.string(flexible)
    instance_id = cursor.string(flexible) if version >= _INSTANCE_SINCE else None
    topics: CommittedTopics = []
    partitions = []
    for _ in range(cursor.counted(flexible) or 0):
        start, topic_id = cursor.position, None
        if version >= _TOPIC_IDS_SINCE:
            topic = image.topic_by_id(topic_id := topic_id_of(cursor.take(16)))
        else:
            topic = image.topics.get(cursor.string(flexible) or "")
        number = cursor.counted(flexible)
        if topic is None or not number:
            raise Malformed("a topic is unknown or has no partitions")
        topics.append((topic.name, frame[start : cursor.position], number))
        for _ in range(number):
            index, offset, epoch = _PARTITION.unpack_from(frame, cursor.skip(_PARTITION.size))
            if index >= len(topic.partitions):  # ``check_bounds`` refuses negative indexes and offsets
                raise Malformed("a partition is unknown")
            metadata = cursor.string(flexible) or ""
            partitions.append(
                CommitPartition(topic.name, index, offset, None if epoch < 0 else epoch, metadata, topic_id)
            )
            cursor.tags(flexible)
        cursor.tags(flexible)
    cursor.tags(flexible)
    if group_id is None or member_id is None or not topics:
        raise Malformed("a field is null, or there is no topic")
    if len(partitions) > 1 and len({(each.topic, each.partition) for each in partitions}) < len(partitions):
        raise Malformed("a partition is named twice")  # all its entries get the outcome of the last
    member_epoch = None if generation < 0 else generation
    return OffsetCommitRequest(group_id, member_epoch, member_id, tuple(partitions), instance_id), topics


def _respond(
    respond: Respond,
    header: RequestHeader,
    commit: OffsetCommitRequest,
    topics: CommittedTopics,
    throttle_ms: int,
    response: OffsetCommitResponse,
) -> None:
    flexible = header.version >= _FLEXIBLE_SINCE
    tags = NO_TAGS if flexible else b""
    of_request = response.error and known_to_commits(response.error, header.version)
    parts: list[Buffer] = [
        INT32.pack(header.correlation_id),
        tags,
        INT32.pack(throttle_ms),
        count(len(topics), flexible),
    ]
    errors, start = [], 0
    for _, label, number in topics:
        parts.append(label)
        for index in range(start, start + number):
            if error := of_request or response.partitions[index].error:
                errors.append(error)
            parts += _OUTCOME.pack(commit.partitions[index].partition, error), tags
        parts.append(tags)
        start += number
    parts.append(tags)
    respond((with_errors(b"".join(parts), errors),))


def known_to_commits(error: ErrorCode, version: int) -> ErrorCode:
    """Replace GROUP_ID_NOT_FOUND by ILLEGAL_GENERATION for OffsetCommit versions that predate that error."""
    missing = error is ErrorCode.GROUP_ID_NOT_FOUND and version < NO_GROUP_SINCE
    return ErrorCode.ILLEGAL_GENERATION if missing else error
