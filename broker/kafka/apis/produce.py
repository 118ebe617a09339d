"""The request Produce, decoded by hand: batches are not copied before the log writes them.

request    | transactional id: string or null (3+) | acks: i16 | timeout ms: i32 | topics: array of
             | name: string | partitions: array of | index: i32 | records: bytes or null | tags | | tags | | tags |
response   | topics: array of | name | partitions: array of | index: i32 | error: i16 | base offset: i64 |
             log append time ms: i64 (2+) | log start offset: i64 (5+) | record errors (8+): array of
             | index in the batch: i32 | message: string or null | tags | |
             error message: string or null (8+) | tags: 0 current leader (10+) | | tags |
             | throttle ms: i32 (1+) | tags: 0 node endpoints (10+) |
"""

import struct
from collections.abc import Awaitable, Mapping, Sequence
from typing import NamedTuple

from ottla.log.model import TopicId, new_tuple
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.primitives import INT32, INT64, NO_TAGS, Malformed, count, nullable_string, string, with_errors
from ottla.protocol.produce import ACKS_NONE, ProducePartition, ProduceRequest, ProduceResponse, ProduceResult
from ottla.raft.metadata.image import PRODUCE, Topic

from ...api.produce import WAIT_S_MAX, DelayedProduce, PendingProduce
from ...metrics.request_metrics import errors_in
from ..codec.errors import current_leader, node_endpoints
from ..codec.frames import RequestHeader, response_header
from ..codec.messages import BoundedCursor
from ..codec.oversized_produce import omitted_size
from ..request_context import BrokerView, CloseConnection, KafkaClient, Postponed, ResponseBuffers
from ..throttling import charge
from ..versions import JOINS_SINCE, SUPPORTED_VERSIONS, ApiKey

OLDEST = SUPPORTED_VERSIONS[ApiKey.PRODUCE].oldest
CODEC_AT = 22
"""Position of the low byte of a batch's attributes. Its lowest three bits are the compression codec."""
OFFSET_0 = bytes(8)
"""The first bytes of a producer's batch: its base offset."""
ZSTD = 4
TRANSACTIONAL = 16
"""A bit of the attributes."""
ZSTD_SINCE = 7
ABORTABLE_SINCE = 11
"""First version whose clients know TRANSACTION_ABORTABLE."""
NO_TOPIC = TopicId("")
_NO_RECORDS = memoryview(b"")
_FLEXIBLE_SINCE = SUPPORTED_VERSIONS[ApiKey.PRODUCE].flexible
_JOINS_SINCE = JOINS_SINCE[ApiKey.PRODUCE]
_ACKS_AND_TIMEOUT = struct.Struct(">hi")
_RESULT = struct.Struct(">ihqqq")
_INDEX_AND_LENGTH = struct.Struct(">ii")
_INDEX_AND_VARINT = struct.Struct(">iBB")
_NO_DETAILS = b"\x01\x00\x00"  # of a flexible result: no record errors, no message, no tags


class ProducedPartition(NamedTuple):
    """One partition of the request, with its topic's name. ``records`` is None if the request has null."""

    topic: str
    partition: int
    records: memoryview | None


class DecodedProduce(NamedTuple):
    """A decoded Produce request."""

    transactional_id: str | None
    acks: int
    timeout_ms: int
    partitions: list[ProducedPartition]


def decode_produce(frame: memoryview, position: int, version: int) -> DecodedProduce:
    """Decode the request from ``position`` on. Raises Malformed."""
    flexible = version >= _FLEXIBLE_SINCE
    cursor = BoundedCursor(frame, position)
    transactional_id = cursor.string(flexible) if version >= OLDEST else None
    acks, timeout_ms = cursor.fields(_ACKS_AND_TIMEOUT)
    partitions: list[ProducedPartition] = []
    for _ in range(cursor.counted(flexible) or 0):
        topic = cursor.string(flexible) or ""
        partitions += _decode_partitions(frame, cursor, topic, flexible)
        cursor.tags(flexible)
    cursor.tags(flexible)
    return DecodedProduce(transactional_id, acks, timeout_ms, partitions)


def _decode_partitions(frame: memoryview, cursor: BoundedCursor, topic: str, flexible: bool) -> list[ProducedPartition]:
    """Decode the partitions of one topic.

    Small batches take one step each. The cursor reads all others, and those that are null, tagged or malformed.
    """
    partitions: list[ProducedPartition] = []
    number = cursor.counted(flexible) or 0
    at, size = cursor.position, len(frame)
    for _ in range(number):
        start, end = 0, -1
        if at + _INDEX_AND_LENGTH.size > size:
            pass
        elif not flexible:
            index, length = _INDEX_AND_LENGTH.unpack_from(frame, at)
            start, end = at + 8, at + 8 + length
        else:
            index, low, high = _INDEX_AND_VARINT.unpack_from(frame, at)
            if low < 0x80:
                start, end = at + 5, at + 4 + low
            elif high < 0x80:
                start, end = at + 6, at + 5 + (low & 0x7F | high << 7)
        if start <= end < size and not (flexible and frame[end]):
            partitions.append(new_tuple(ProducedPartition, (topic, index, frame[start:end])))
            at = end + flexible
        else:
            cursor.position = at
            partitions.append(ProducedPartition(topic, cursor.int32(), cursor.bytes_(flexible)))
            cursor.tags(flexible)
            at = cursor.position
    cursor.position = at
    return partitions


def begin_produce(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, frame: memoryview
) -> Awaitable[ResponseBuffers | None] | None:
    """Append all batches that can be appended now, in order. Returns an awaitable for the response.

    With acks=0 there is none. If a batch fails then, the awaitable raises CloseConnection: when the connection closes,
    the client looks for the leader again, as with Kafka. Raises Malformed, and Postponed if this broker may soon lead a
    new partition.
    """
    decoded = decode_produce(frame, header.body_at, header.version)
    pause_ms = charge(view, caller, PRODUCE, len(frame)) if view.api.meter.is_set else 0
    refused = _refusals(decoded, header.version)
    if caller.evaluates_acls:
        refused |= _not_permitted(caller, decoded)
    named = decoded.partitions
    if refused:
        named = [each for index, each in enumerate(named) if index not in refused]
    request = ProduceRequest(
        acks=decoded.acks,
        timeout_ms=int(WAIT_S_MAX * 1000) if decoded.acks == ACKS_NONE else max(0, decoded.timeout_ms),
        partitions=_targets(view.image.topics, named),
        transactional_id=decoded.transactional_id or "",
        begins=header.version >= _JOINS_SINCE,
    )
    caller.subject = request
    batches = [each.records or _NO_RECORDS for each in named]
    pending = view.api.begin_produce(request, batches, caller, may_be_forgotten=True)
    if pending.has_refused and isinstance(pending, PendingProduce):
        late = [index for index, result in pending.refused() if view.api.new_partitions.may_come(result)]
        if late:
            raise Postponed(_respond_late(view, caller, header, decoded, refused, pending, pause_ms, named, late))
    if decoded.acks != ACKS_NONE:
        return _handle(view, caller, header, decoded, refused, pending, pause_ms)
    if refused or pending.failed or pending.deferred:
        return _finish_unacknowledged(view, caller, header, refused, pending)
    return None


def is_unacknowledged(header: RequestHeader, frame: memoryview) -> bool:
    """Return whether this is a Produce request with acks=0."""
    if header.key is not ApiKey.PRODUCE or header.version < OLDEST:
        return False
    cursor = BoundedCursor(frame, header.body_at)
    try:
        cursor.string(header.version >= _FLEXIBLE_SINCE)
        return bool(cursor.fields(_ACKS_AND_TIMEOUT)[0] == ACKS_NONE)
    except Malformed:
        return False


async def _finish_unacknowledged(
    view: BrokerView,
    caller: KafkaClient,
    header: RequestHeader,
    refused: dict[int, tuple[ErrorCode, str]],
    pending: DelayedProduce,
) -> None:
    """Wait until the batches of a request with acks=0 are appended. Meanwhile they count as bytes in flight."""
    response = await view.api.finish_produce(pending)
    if refused or pending.failed:
        early = (ProduceResult(NO_TOPIC, -1, error, message=message) for error, message in refused.values())
        response = ProduceResponse((*early, *(_known(each, header.version) for each in response.partitions)))
        view.api.request_metrics.kafka[header.key].count_errors(errors_in(response))  # no response carries them
        view.api.note_unacknowledged(caller, response)
        raise CloseConnection("a Produce request with acks=0 failed")


async def _respond_late(
    view: BrokerView,
    caller: KafkaClient,
    header: RequestHeader,
    decoded: DecodedProduce,
    refused: dict[int, tuple[ErrorCode, str]],
    pending: PendingProduce,
    pause_ms: int,
    named: list[ProducedPartition],
    late: list[int],
) -> ResponseBuffers | None:
    """Append the batches of new partitions once this broker leads them. ``late`` has their indexes in ``named``."""
    await view.api.new_partitions.wait([(named[index].topic, named[index].partition) for index in late])
    batches = [named[index].records or _NO_RECORDS for index in late]
    pending.append_again(batches, late, _targets(view.image.topics, named))
    if decoded.acks != ACKS_NONE:
        return await _handle(view, caller, header, decoded, refused, pending, pause_ms)
    await _finish_unacknowledged(view, caller, header, refused, pending)
    return None


def _targets(topics: Mapping[str, Topic], named: list[ProducedPartition]) -> tuple[ProducePartition, ...]:
    targets: list[ProducePartition] = []
    last_name, topic_id = None, NO_TOPIC
    for name, partition, records in named:
        if name is not last_name:
            topic = topics.get(name)
            last_name, topic_id = name, NO_TOPIC if topic is None else topic.topic_id
        targets.append(ProducePartition(topic_id, partition, len(records or _NO_RECORDS)))
    return tuple(targets)


def _refusals(decoded: DecodedProduce, version: int) -> dict[int, tuple[ErrorCode, str]]:
    """Return the errors that are known without a log, by the partition's index in the request."""
    indexes = range(len(decoded.partitions))
    if version < OLDEST:
        message = f"Produce is supported from version {OLDEST} on, not in {version}; update the client"
        return dict.fromkeys(indexes, (ErrorCode.UNSUPPORTED_VERSION, message))
    refused: dict[int, tuple[ErrorCode, str]] = {}
    for index, (_, _, records) in enumerate(decoded.partitions):
        if not records:
            refused[index] = ErrorCode.INVALID_RECORD, "a Produce request needs one record batch for each partition"
        elif len(records) <= CODEC_AT:  # a placeholder is that short
            if (omitted := omitted_size(records)) is not None:
                message = (
                    f"the batch has {omitted} bytes, and its request exceeds frame.bytes.max; send smaller batches"
                )
                refused[index] = ErrorCode.MESSAGE_TOO_LARGE, message
        elif records[CODEC_AT] & TRANSACTIONAL and decoded.transactional_id is None:
            message = "a transactional batch needs a transactional id"
            return dict.fromkeys(indexes, (ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, message))
        elif INT64.unpack_from(records)[0]:
            refused[index] = ErrorCode.INVALID_RECORD, "the base offset of a producer's batch must be 0"
        elif version < ZSTD_SINCE and records[CODEC_AT] & 7 == ZSTD:
            message = f"zstd needs version {ZSTD_SINCE} of Produce or later; update the client"
            refused[index] = ErrorCode.UNSUPPORTED_COMPRESSION_TYPE, message
    return refused


def _is_transactional(named: ProducedPartition) -> bool:
    records = named.records or b""
    return len(records) > CODEC_AT and bool(records[CODEC_AT] & TRANSACTIONAL)


def _not_permitted(caller: KafkaClient, decoded: DecodedProduce) -> dict[int, tuple[ErrorCode, str]]:
    """Return the partitions that the client may not write to, by their index in the request."""
    name = decoded.transactional_id if any(map(_is_transactional, decoded.partitions)) else None
    if name and not caller.is_permitted("write", "transactional-id", name):
        reason = (
            ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
            f"{caller.principal} may not use this transactional id",
        )
        return dict.fromkeys(range(len(decoded.partitions)), reason)
    return {
        index: (ErrorCode.TOPIC_AUTHORIZATION_FAILED, f"{caller.principal} may not write to this topic")
        for index, named in enumerate(decoded.partitions)
        if not caller.is_permitted("write", "topic", named.topic)
    }


async def _handle(
    view: BrokerView,
    caller: KafkaClient,
    header: RequestHeader,
    decoded: DecodedProduce,
    refused: dict[int, tuple[ErrorCode, str]],
    pending: DelayedProduce,
    pause_ms: int,
) -> ResponseBuffers:
    response = await view.api.finish_produce(pending)
    done = iter(response.partitions)
    results = [
        ProduceResult(NO_TOPIC, named.partition, refused[index][0], message=refused[index][1])
        if index in refused
        else next(done)
        for index, named in enumerate(decoded.partitions)
    ]
    by_topic = [(named.topic, result) for named, result in zip(decoded.partitions, results, strict=True)]
    return encode_response(view, caller, header, by_topic, pause_ms)


def encode_response(
    view: BrokerView,
    caller: KafkaClient,
    header: RequestHeader,
    results: Sequence[tuple[str, ProduceResult]],
    pause_ms: int = 0,
) -> ResponseBuffers:
    """Return the whole response. ``results`` is explained at ``encode_produce``."""
    leaders = [result.leader for _, result in results if result.leader is not None]
    body = encode_produce(
        [(name, _known(result, header.version) if result.error else result) for name, result in results],
        header.version,
        node_endpoints(view, caller, leaders) if leaders and header.version >= 10 else NO_TAGS,
        pause_ms,
    )
    return (response_header(header.key, header.version, header.correlation_id), body)


def _known(result: ProduceResult, version: int) -> ProduceResult:
    """Return the result with an error that this version's clients know. They name topics, not topic ids."""
    if not result.error:
        return result
    if result.error is ErrorCode.UNKNOWN_TOPIC_ID:
        result.error = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    elif result.error is ErrorCode.TRANSACTION_ABORTABLE and version < ABORTABLE_SINCE:
        result.error = ErrorCode.INVALID_TXN_STATE
    return result


def encode_produce(
    results: Sequence[tuple[str, ProduceResult]], version: int, end_tags: bytes, throttle_ms: int = 0
) -> bytes:
    """Encode the response's body. ``results`` has topic names, with the partitions of a topic side by side."""
    flexible = version >= _FLEXIBLE_SINCE
    topics: dict[str, list[bytes]] = {}
    errors: list[int] = []
    for name, result in results:
        topics.setdefault(name, []).append(_encode_result(result, version, flexible))
        if result.error:
            errors.append(result.error)
    pieces = [count(len(topics), flexible)]
    for name, partitions in topics.items():
        pieces += (string(name, flexible), count(len(partitions), flexible), *partitions)
        if flexible:
            pieces.append(NO_TAGS)
    if version >= 1:
        pieces.append(INT32.pack(throttle_ms))
    if flexible:
        pieces.append(end_tags)
    return with_errors(b"".join(pieces), errors) if errors else b"".join(pieces)


def _encode_result(result: ProduceResult, version: int, flexible: bool) -> bytes:
    numbers = _RESULT.pack(
        result.partition,
        result.error,
        -1 if result.base_offset is None else result.base_offset,
        -1 if result.log_append_time_ms is None else result.log_append_time_ms,
        -1 if result.log_start_offset is None else result.log_start_offset,
    )
    if flexible and not (result.error or result.message or result.record_errors):
        return numbers + _NO_DETAILS
    pieces = [numbers if version >= 5 else numbers[: -INT64.size] if version >= 2 else numbers[: -2 * INT64.size]]
    if version >= 8:
        pieces.append(count(len(result.record_errors), flexible))
        for index, reason in result.record_errors:
            pieces += (INT32.pack(index), nullable_string(reason, flexible), NO_TAGS if flexible else b"")
        pieces.append(nullable_string(result.message or None, flexible))
    if flexible:
        pieces.append(current_leader(result.error, result.leader, result.leader_epoch, 0) if version >= 10 else NO_TAGS)
    return b"".join(pieces)
