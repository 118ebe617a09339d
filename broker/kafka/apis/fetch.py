"""The request Fetch: encodes the response, with the bytes from the log file as separate parts.

    response   | throttle ms: i32 | error: i16 (7+) | session id: i32 (7+) | topics: array of
                 | name: string, or id: 16 bytes (13+) | partitions: array of
                   | index: i32 | error: i16 | high watermark: i64 | last stable offset: i64 | log start: i64 (5+) |
                     aborted transactions: array or null | preferred read replica: i32 (11+) | records: bytes |
                     tags: 0 diverging epoch (12+), 1 current leader (12+) | | tags | | tags: 0 node endpoints (16+) |

Fetch sessions (KIP-227) are not supported: every response has session id 0, and clients name all partitions each time.
"""

import struct
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import replace

from ottla.log.environment.file_region import Content
from ottla.log.model import Offset, TopicId, new_tuple
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import AbortedRange, FetchPartition, FetchRequest, FetchResponse, FetchResult
from ottla.protocol.primitives import (
    INT16,
    INT32,
    INT64,
    NO_TAGS,
    NO_TOPIC_ID,
    Cursor,
    count,
    size,
    string,
    topic_id_of,
    uvarint,
    with_errors,
)
from ottla.raft.metadata.image import CONSUME, MetadataImage, Topic

from ...api.fetch import LongPolls
from ...replication.replica_session import RESPONSE_BYTES_MAX
from ..codec.errors import current_leader, node_endpoints
from ..codec.frames import RequestHeader, response_header
from ..codec.messages import LARGE_REQUEST_BYTES, BoundedCursor, RunInExecutor
from ..request_context import BrokerView, KafkaClient, ResponseBuffers
from ..throttling import charge
from ..versions import SUPPORTED_VERSIONS, ApiKey
from .produce import NO_TOPIC

# --- fetch request ----------------------------------------------------------------------------------------------------
# Decodes Fetch requests by hand, since they are as frequent as the responses with records.
#
# request   | replica id: i32 (to 14) | max wait ms: i32 | min bytes: i32 | max bytes: i32 | isolation: i8 |
#             session id: i32 (7+) | session epoch: i32 (7+) | topics: array of
#             | name: string, or id: 16 bytes (13+) | partitions: array of
#               | index: i32 | current leader epoch: i32 (9+) | fetch offset: i64 | last fetched epoch: i32 (12+) |
#                 log start: i64 (5+) | max bytes: i32 | tags | | tags |
#             forgotten topics (7+) | rack: string (11+) | tags |

TOPIC_IDS_SINCE = 13
INT32_MAX = 2**31 - 1
READ_COMMITTED = 1
FULL_FETCH_EPOCHS = (-1, 0)
_FLEXIBLE_SINCE = SUPPORTED_VERSIONS[ApiKey.FETCH].flexible
_LIMITS = struct.Struct(">iiib")
_LIMITS_AND_SESSION = struct.Struct(">iiibii")


class DecodedFetch(NamedTuple):
    """A decoded Fetch request.

    ``labels`` has each partition's topic as the client named it, encoded for the response. ``is_incremental``
    means that the request continues a fetch session (KIP-227). The epochs -1 and 0 do not, whatever the session id is.
    """

    is_incremental: bool
    request: FetchRequest
    labels: list[bytes]


def decode_fetch(
    frame: memoryview, position: int, version: int, topics: Mapping[str, Topic], bytes_max: int = INT32_MAX
) -> DecodedFetch:
    """Decode the request from ``position`` on. Raises Malformed.

    ``bytes_max`` limits the size of the response. A topic with an unknown name gets an id that no topic has. Limits
    below 1 count as 1, because the first batch is returned whatever they are (KIP-74).
    """
    flexible = version >= _FLEXIBLE_SINCE
    cursor = BoundedCursor(frame, position)
    if version <= 14:
        cursor.int32()  # the replica id: followers do not use this protocol
    limits = cursor.fields(_LIMITS_AND_SESSION) if version >= 7 else (*cursor.fields(_LIMITS), 0, -1)
    max_wait_ms, min_bytes, max_bytes, isolation, _, session_epoch = limits
    partitions: list[FetchPartition] = []
    labels: list[bytes] = []
    for _ in range(cursor.counted(flexible) or 0):
        topic_id, label = _topic(cursor, version, flexible, topics)
        for _ in range(cursor.counted(flexible) or 0):
            partitions.append(_partition(cursor, version, topic_id))
            cursor.tags(flexible)
            labels.append(label)
        cursor.tags(flexible)
    request = FetchRequest(
        max_wait_ms=max_wait_ms if max_wait_ms > 0 else 0,
        min_bytes=min_bytes if min_bytes > 0 else 0,
        max_bytes=max(1, min(max_bytes, bytes_max)),
        partitions=tuple(partitions),
        rack=_rack(cursor, version, flexible),
        committed=isolation == READ_COMMITTED,
        skips_empty=True,
    )
    return new_tuple(DecodedFetch, (session_epoch not in FULL_FETCH_EPOCHS, request, labels))


def _topic(cursor: BoundedCursor, version: int, flexible: bool, topics: Mapping[str, Topic]) -> tuple[TopicId, bytes]:
    if version >= TOPIC_IDS_SINCE:
        raw = bytes(cursor.raw(16))
        return NO_TOPIC if raw == NO_TOPIC_ID else topic_id_of(raw), raw
    name = cursor.string(flexible) or ""
    known = topics.get(name)
    return NO_TOPIC if known is None else known.topic_id, string(name, flexible)


def topic_name(image: MetadataImage, label: bytes, version: int) -> str | None:
    """Return the name of a requested topic, which need not exist, or None if no topic has the id."""
    if version < TOPIC_IDS_SINCE:
        return Cursor(memoryview(label)).string(version >= _FLEXIBLE_SINCE) or ""
    topic = None if label == NO_TOPIC_ID else image.topic_by_id(topic_id_of(label))
    return None if topic is None else topic.name


_LAYOUTS = {
    4: struct.Struct(">iqi"),
    5: struct.Struct(">iqqi"),
    9: struct.Struct(">iiqqi"),
    12: struct.Struct(">iiqiqi"),
}


def _partition(cursor: BoundedCursor, version: int, topic_id: TopicId) -> FetchPartition:
    current: Any = -1
    last: Any = -1
    if version >= 12:
        index, current, offset, last, _, max_bytes = cursor.fields(_LAYOUTS[12])
    elif version >= 9:
        index, current, offset, _, max_bytes = cursor.fields(_LAYOUTS[9])
    elif version >= 5:
        index, offset, _, max_bytes = cursor.fields(_LAYOUTS[5])
    else:
        index, offset, max_bytes = cursor.fields(_LAYOUTS[4])
    return FetchPartition(
        topic_id,
        index,
        offset,
        None if current < 0 else current,
        None if last < 0 else last,
        max_bytes if max_bytes > 0 else 1,
    )


def _rack(cursor: BoundedCursor, version: int, flexible: bool) -> str:
    if version < 11:
        return ""
    for _ in range(cursor.counted(flexible) or 0):  # topics forgotten by a fetch session; there are none
        cursor.raw(16) if version >= TOPIC_IDS_SINCE else cursor.string(flexible)
        cursor.raw(4 * (cursor.counted(flexible) or 0))
        cursor.tags(flexible)
    return cursor.string(flexible) or ""


# --- handler and response ---------------------------------------------------------------------------------------------

_FETCH_SESSION_ID_NOT_FOUND = 70
_NULL_ARRAY = {False: INT32.pack(-1), True: b"\x00"}
_EMPTY_ARRAY = {False: INT32.pack(0), True: b"\x01"}
_THROTTLE_AND_NO_SESSION = struct.Struct(">i6x")
_OFFSETS = struct.Struct(">ihqq")
_OFFSETS_AND_LOG_START = struct.Struct(">ihqqq")


async def fetch(
    view: BrokerView,
    caller: KafkaClient,
    header: RequestHeader,
    frame: memoryview,
    run_in_executor: RunInExecutor,
    polls: LongPolls,
) -> ResponseBuffers:
    """Handle a consumer's fetch. Followers do not use this protocol. Raises Malformed."""
    key, version, correlation_id, _, body_at, _ = header
    read = partial(decode_fetch, frame, body_at, version, view.image.topics, RESPONSE_BYTES_MAX)
    is_large = len(frame) > LARGE_REQUEST_BYTES
    decoded = await run_in_executor(read) if is_large else read()
    caller.subject = decoded.request
    if decoded.is_incremental:
        return _refusal(header, _FETCH_SESSION_ID_NOT_FOUND)
    head = response_header(key, version, correlation_id)
    if view.api.meter.is_set and (pause_ms := charge(view, caller, CONSUME, 0)):
        return encode_fetch(head, version, (), FetchResponse(()), (), NO_TAGS, pause_ms)
    refused = _refused(view, caller, version, decoded) if caller.evaluates_acls else None
    if refused is not None and caller.is_checked:
        response, parts = await _fetch_permitted(view, caller, version, decoded, refused, polls)
    else:
        response, parts = await view.api.fetch(decoded.request, polls)
    end_tags = NO_TAGS
    if [each for each in response.partitions if each.error or each.diverging is not None]:
        response = FetchResponse(tuple(map(_without_unknown_epoch, response.partitions)))
        leaders = (each.leader for each in response.partitions if each.leader is not None and each.error)
        end_tags = node_endpoints(view, caller, leaders) if version >= 16 else NO_TAGS
    pause_ms = charge(view, caller, CONSUME, sum(map(len, parts))) if view.api.meter.is_set else 0
    write = partial(encode_fetch, head, version, decoded.labels, response, parts, end_tags, pause_ms)
    return await run_in_executor(write) if is_large else write()


def _refused(view: BrokerView, caller: KafkaClient, version: int, decoded: DecodedFetch) -> frozenset[bytes]:
    """Return the labels of the topics that the client may not read."""
    names = {label: topic_name(view.image, label, version) for label in decoded.labels}
    return frozenset(
        label for label, name in names.items() if name is not None and not caller.is_permitted("read", "topic", name)
    )


async def _fetch_permitted(
    view: BrokerView,
    caller: KafkaClient,
    version: int,
    decoded: DecodedFetch,
    refused: frozenset[bytes],
    polls: LongPolls,
) -> tuple[FetchResponse, Sequence[Content]]:
    """Fetch the topics that the client may read, and refuse the others."""
    wanted = decoded.request.partitions
    allowed = [index for index, label in enumerate(decoded.labels) if label not in refused]
    request = replace(decoded.request, partitions=tuple(wanted[index] for index in allowed))
    if len(allowed) < len(wanted):
        request = replace(request, max_wait_ms=0)  # errors are returned at once
    response, data = await view.api.fetch(request, polls)
    results = [FetchResult(each.topic_id, each.partition, ErrorCode.TOPIC_AUTHORIZATION_FAILED) for each in wanted]
    parts: list[Content] = [b""] * len(wanted)
    if allowed:
        refused = _refused(view, caller, version, decoded)  # permissions may be gone, if the fetch has waited
    for index, result, part in zip(allowed, response.partitions, data, strict=True):
        if decoded.labels[index] not in refused:
            results[index], parts[index] = result, part
    return FetchResponse(tuple(results)), parts


def _without_unknown_epoch(result: FetchResult) -> FetchResult:
    """Return OFFSET_OUT_OF_RANGE, as Kafka does, if the client names an epoch that the partition has not reached."""
    end, current = result.diverging, result.leader_epoch
    if end is None or current is None or end.leader_epoch <= current:
        return result
    return FetchResult(result.topic_id, result.partition, ErrorCode.OFFSET_OUT_OF_RANGE)


def encode_fetch(
    head: bytes,
    version: int,
    labels: Sequence[bytes],
    response: FetchResponse,
    parts: Sequence[Content],
    end_tags: bytes,
    throttle_ms: int = 0,
) -> ResponseBuffers:
    """Return the whole response. ``labels`` has each partition's encoded topic, and ``parts`` has its records."""
    flexible = version >= _FLEXIBLE_SINCE
    topics: dict[bytes, list[int]] = {}
    for index, label in enumerate(labels):
        topics.setdefault(label, []).append(index)
    pieces: list[Content] = []
    errors: list[int] = []
    text = bytearray(head + (_THROTTLE_AND_NO_SESSION if version >= 7 else INT32).pack(throttle_ms))
    text += count(len(topics), flexible)
    for label, indices in topics.items():
        text += label + count(len(indices), flexible)
        for index in indices:
            result, records = response.partitions[index], parts[index]
            length = len(records)
            if result.error:
                errors.append(_named(result.error, version))
            text += _before_records(result, version, flexible, length)
            if length:
                pieces += (bytes(text), records)
                text = bytearray()
            if flexible:
                text += _tags(result) if result.error or result.diverging is not None else NO_TAGS
        if flexible:
            text += NO_TAGS
    if flexible:
        text += end_tags
    pieces.append(with_errors(bytes(text), errors) if errors else bytes(text))
    return pieces


def _before_records(result: FetchResult, version: int, flexible: bool, length: int) -> bytes:
    error = result.error and _named(result.error, version)
    high_watermark = -1 if result.high_watermark is None else result.high_watermark
    stable = high_watermark if result.last_stable_offset is None else result.last_stable_offset
    if version >= 5:
        log_start = -1 if error or result.log_start_offset is None else result.log_start_offset
        text = _OFFSETS_AND_LOG_START.pack(result.partition, error, high_watermark, stable, log_start)
    else:
        text = _OFFSETS.pack(result.partition, error, high_watermark, stable)
    if result.aborted:
        text += _aborted(result.aborted, flexible)
    else:
        text += (_NULL_ARRAY if result.aborted is None else _EMPTY_ARRAY)[flexible]
    if version >= 11:
        text += INT32.pack(-1 if result.preferred_read_replica is None else result.preferred_read_replica)
    return text + size(length, flexible)


def _aborted(transactions: Sequence[AbortedRange], flexible: bool) -> bytes:
    tags = NO_TAGS if flexible else b""
    return count(len(transactions), flexible) + b"".join(
        INT64.pack(each.producer_id) + INT64.pack(each.first_offset) + tags for each in transactions
    )


def _named(error: ErrorCode, version: int) -> ErrorCode:
    """Return the error for clients that name topics and do not know topic ids."""
    unknown = error is ErrorCode.UNKNOWN_TOPIC_ID and version < TOPIC_IDS_SINCE
    return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if unknown else error


def _tags(result: FetchResult) -> bytes:
    leader = current_leader(result.error, result.leader, result.leader_epoch, 1)
    if result.diverging is None:
        return leader
    end: Offset = result.diverging.end_offset
    value = INT32.pack(result.diverging.leader_epoch) + INT64.pack(end) + NO_TAGS
    diverging = b"\x00" + uvarint(len(value)) + value
    return b"\x01" + diverging if leader == NO_TAGS else b"\x02" + diverging + leader[1:]


def _refusal(header: RequestHeader, error: int) -> ResponseBuffers:
    flexible = header.version >= _FLEXIBLE_SINCE
    head = response_header(header.key, header.version, header.correlation_id)
    body = INT32.pack(0) + INT16.pack(error) + INT32.pack(0) + count(0, flexible)
    return (head, with_errors(body + (NO_TAGS if flexible else b""), [error]))
