"""The request Fetch: encodes the response, with the bytes from the log file as separate parts.

    response   | throttle ms: i32 | error: i16 (7+) | session id: i32 (7+) | topics: array of
                 | name: string, or id: 16 bytes (13+) | partitions: array of
                   | index: i32 | error: i16 | high watermark: i64 | last stable offset: i64 | log start: i64 (5+) |
                     aborted transactions: array or null | preferred read replica: i32 (11+) | records: bytes |
                     tags: 0 diverging epoch (12+), 1 current leader (12+) | | tags | | tags: 0 node endpoints (16+) |

Fetch sessions (KIP-227) are not supported: every response has session id 0, and clients name all partitions each time.
"""

import struct
from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from ottla.log.environment.file_piece import Content
from ottla.log.model import Offset
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import AbortedRange, FetchResponse, FetchResult
from ottla.raft.metadata.security.quotas import CONSUME

from ...api.fetch import LongPolls
from ...replication.replica_session import RESPONSE_BYTES_MAX
from ..caller import KafkaClient, ResponseBuffers
from ..throttling import charge
from ..versions import SUPPORTED_VERSIONS, ApiKey
from ..view import BrokerView
from .aside import LARGE_REQUEST_BYTES, RunInExecutor
from .fetch_request import TOPIC_IDS_SINCE, DecodedFetch, decode_fetch, topic_name
from .header import RequestHeader, response_header
from .leaders import current_leader, node_endpoints
from .wire import INT16, INT32, INT64, NO_TAGS, count, size, uvarint, with_errors

_FETCH_SESSION_ID_NOT_FOUND = 70
_NULL_ARRAY = {False: INT32.pack(-1), True: b"\x00"}
_EMPTY_ARRAY = {False: INT32.pack(0), True: b"\x01"}
_FLEXIBLE_SINCE = SUPPORTED_VERSIONS[ApiKey.FETCH].flexible
_THROTTLE_AND_NO_SESSION = struct.Struct(">i6x")
_OFFSETS = struct.Struct(">ihqq")
_OFFSETS_AND_LOG_START = struct.Struct(">ihqqq")


async def fetch(
    view: BrokerView,
    caller: KafkaClient,
    header: RequestHeader,
    frame: memoryview,
    run_aside: RunInExecutor,
    polls: LongPolls,
) -> ResponseBuffers:
    """Answer a consumer's fetch. Followers do not use this protocol. Raises Malformed."""
    key, version, correlation_id, _, body_at, _ = header
    read = partial(decode_fetch, frame, body_at, version, view.image.topics, RESPONSE_BYTES_MAX)
    is_large = len(frame) > LARGE_REQUEST_BYTES
    asked = await run_aside(read) if is_large else read()
    caller.subject = asked.request
    if asked.is_incremental:
        return _refusal(header, _FETCH_SESSION_ID_NOT_FOUND)
    head = response_header(key, version, correlation_id)
    if view.api.meter.is_set and (pause_ms := charge(view, caller, CONSUME, 0)):
        return encode_fetch(head, version, (), FetchResponse(()), (), NO_TAGS, pause_ms)
    refused = _refused(view, caller, version, asked) if caller.is_judged else None
    if refused is not None and caller.is_checked:
        response, parts = await _fetch_permitted(view, caller, version, asked, refused, polls)
    else:
        response, parts = await view.api.fetch(asked.request, polls)
    end_tags = NO_TAGS
    if [each for each in response.partitions if each.error or each.diverging is not None]:
        response = FetchResponse(tuple(map(_without_unknown_epoch, response.partitions)))
        leaders = (each.leader for each in response.partitions if each.leader is not None and each.error)
        end_tags = node_endpoints(view, caller, leaders) if version >= 16 else NO_TAGS
    pause_ms = charge(view, caller, CONSUME, sum(map(len, parts))) if view.api.meter.is_set else 0
    write = partial(encode_fetch, head, version, asked.labels, response, parts, end_tags, pause_ms)
    return await run_aside(write) if is_large else write()


def _refused(view: BrokerView, caller: KafkaClient, version: int, asked: DecodedFetch) -> frozenset[bytes]:
    """Return the labels of the topics that the client may not read."""
    names = {label: topic_name(view.image, label, version) for label in asked.labels}
    return frozenset(
        label for label, name in names.items() if name is not None and not caller.is_permitted("read", "topic", name)
    )


async def _fetch_permitted(
    view: BrokerView,
    caller: KafkaClient,
    version: int,
    asked: DecodedFetch,
    refused: frozenset[bytes],
    polls: LongPolls,
) -> tuple[FetchResponse, Sequence[Content]]:
    """Fetch the topics that the client may read, and refuse the others."""
    wanted = asked.request.partitions
    allowed = [index for index, label in enumerate(asked.labels) if label not in refused]
    request = replace(asked.request, partitions=tuple(wanted[index] for index in allowed))
    if len(allowed) < len(wanted):
        request = replace(request, max_wait_ms=0)  # errors are answered at once
    response, data = await view.api.fetch(request, polls)
    results = [FetchResult(each.topic_id, each.partition, ErrorCode.TOPIC_AUTHORIZATION_FAILED) for each in wanted]
    parts: list[Content] = [b""] * len(wanted)
    if allowed:
        refused = _refused(view, caller, version, asked)  # permissions may be gone, if the fetch has waited
    for index, result, part in zip(allowed, response.partitions, data, strict=True):
        if asked.labels[index] not in refused:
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
