"""Fast paths for Produce and Fetch: they need no task and no general decoder.

Each function recognises one form of its request in the flexible versions. It returns None for every other form, and for
invalid bytes. Nothing has happened then, and the general path handles the request. Both paths send the same bytes.
apis/produce.py and apis/fetch.py show the fields.
"""

import struct
from collections.abc import Callable

from ottla.log.environment.file_region import Content
from ottla.protocol.primitives import topic_id_of, uvarint
from ottla.protocol.produce import ACKS_ALL, ProducePartition, ProduceRequest, ProduceResponse
from ottla.raft.metadata.image import Operation

from ..api.fetch import TURN
from ..api.produce import DelayedProduce
from .apis.fetch import FULL_FETCH_EPOCHS, READ_COMMITTED, TOPIC_IDS_SINCE
from .apis.produce import CODEC_AT, OFFSET_0, encode_response
from .codec.frames import RequestHeader
from .request_context import BrokerView, KafkaClient, ResponseBuffers
from .versions import SUPPORTED_VERSIONS, ApiKey

_PRODUCE_SINCE = SUPPORTED_VERSIONS[ApiKey.PRODUCE].flexible
_ONE = 2  # the count of a compact array with one element
_SHORT_MAX = 0x7F  # the largest varint of one byte

_PRODUCE_START = struct.Struct(">BhiBB")  # transactional id: null, acks, timeout ms, topics: 1, length of the name
_PRODUCE_PARTITION = struct.Struct(">Bi")  # partitions: 1, index
_PRODUCE_END = bytes(3)  # no tags of partition, topic and request
_PRODUCED_START = struct.Struct(">ixB")  # correlation id, no tags, topics: 1
_PRODUCED = struct.Struct(">Bi2xqqq")  # partitions: 1, index, no error, base offset, log append time, log start
_PRODUCED_END = b"\x01" + bytes(8)  # no record errors, no message, no tags twice, no throttle, no tags

# | replica id (to 14) | max wait ms | min bytes | max bytes | isolation | session id | epoch | topics: 1 | id | count |
_FETCH_START = struct.Struct(">4xiib4xiB16sB")
_FETCH_START_TO_14 = struct.Struct(">8xiib4xiB16sB")
_FETCH_PARTITION = struct.Struct(">iiqiqix")
_FETCH_END = b"\x00\x01\x01\x00"  # no tags of the topic, no forgotten topics, no rack, no tags
# | correlation id | tags | throttle | error | session id | topics: 1 | id | count |
_FETCHED_START = struct.Struct(">i11xB16sB")
# | index | error | high watermark | last stable offset | log start | aborted transactions | preferred read replica |
_FETCHED = struct.Struct(">i2xqqqBi")
assert _SHORT_MAX < TURN, "a request with more partitions must let other tasks run"


def begin_fast_produce(
    view: BrokerView,
    caller: KafkaClient,
    header: RequestHeader,
    frame: memoryview,
    on_done: Callable[[ResponseBuffers], None],
) -> DelayedProduce | None:
    """Append the batch of a request for one partition, with acks=all and without a transaction.

    ``on_done`` gets the response, possibly during this call. It must not raise.
    """
    _, version, correlation_id, _, at, _ = header
    if version < _PRODUCE_SINCE or (decoded := _decode_produce(frame, at)) is None:
        return None
    timeout_ms, label, name, partition, batch = decoded
    topic = view.image.topics.get(name)
    evaluates_acls = caller.evaluates_acls
    if topic is None or (evaluates_acls and not caller.may("write", "topic", name)):
        return None
    request = ProduceRequest(ACKS_ALL, timeout_ms, (ProducePartition(topic.topic_id, partition, len(batch)),))
    caller.subject = request
    pending = view.api.begin_fast_produce(request, batch, caller, may_be_forgotten=True)
    if pending is None:
        return None
    if evaluates_acls:
        _note_use(caller, "write", name)

    def handle(response: ProduceResponse) -> None:
        (result,) = response.partitions
        if result.error:
            on_done(encode_response(view, caller, header, [(name, result)]))
            return
        time_ms = -1 if result.log_append_time_ms is None else result.log_append_time_ms
        numbers = _PRODUCED.pack(_ONE, partition, result.base_offset, time_ms, result.log_start_offset)
        on_done((_PRODUCED_START.pack(correlation_id, _ONE), label, numbers, _PRODUCED_END))

    view.api.when_produced(pending, handle)
    return pending


def _decode_produce(frame: memoryview, at: int) -> tuple[int, bytes, str, int, memoryview] | None:
    """Return the timeout, the topic's name encoded and as text, the partition, and the batch."""
    try:
        transactional, acks, timeout_ms, topics, length = _PRODUCE_START.unpack_from(frame, at)
        if transactional or acks != ACKS_ALL or timeout_ms < 0 or topics != _ONE or not 0 < length <= _SHORT_MAX:
            return None
        at += _PRODUCE_START.size - 1
        label = frame[at : at + length].tobytes()
        name = label[1:].decode()
        partitions, partition = _PRODUCE_PARTITION.unpack_from(frame, at + length)
        at += length + _PRODUCE_PARTITION.size
        size = shift = 0
        while (byte := frame[at]) > _SHORT_MAX and shift < 28:
            size, shift, at = size | (byte & _SHORT_MAX) << shift, shift + 7, at + 1
    except (struct.error, IndexError, UnicodeDecodeError):
        return None
    at += 1
    end = at + (size | byte << shift) - 1
    if partitions != _ONE or end - at <= CODEC_AT or frame[end:] != _PRODUCE_END or frame[at : at + 8] != OFFSET_0:
        return None
    return timeout_ms, label, name, partition, frame[at:end]


def handle_fast_fetch(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, frame: memoryview, bytes_max: int
) -> ResponseBuffers | None:
    """Return the response to a fetch of one topic without a session or a rack, if enough records are there.

    ``bytes_max`` limits the size of the response.
    """
    _, version, correlation_id, _, at, _ = header
    layout = _FETCH_START if version > 14 else _FETCH_START_TO_14
    start = at + layout.size
    if version < TOPIC_IDS_SINCE or start > len(frame):
        return None
    min_bytes, max_bytes, isolation, epoch, topics, label, count = layout.unpack_from(frame, at)
    end = start + (count - 1) * _FETCH_PARTITION.size
    if epoch not in FULL_FETCH_EPOCHS or topics != _ONE or not _ONE <= count <= _SHORT_MAX or frame[end:] != _FETCH_END:
        return None
    if any(frame[start + _FETCH_PARTITION.size - 1 : end : _FETCH_PARTITION.size]):
        return None  # a partition has tags
    topic_id = caller.subject = topic_id_of(label)
    topic = None
    if caller.evaluates_acls:
        topic = view.image.topic_by_id(topic_id)
        if topic is None or not caller.may("read", "topic", topic.name):
            return None
    committed = isolation == READ_COMMITTED
    wanted = list(_FETCH_PARTITION.iter_unpack(frame[start:end]))
    found = view.api.read_fast(topic_id, wanted, min(max_bytes, bytes_max), min_bytes, committed)
    if found is None:
        return None
    if topic is not None:
        _note_use(caller, "read", topic.name)
    parts: list[Content] = []
    text = _FETCHED_START.pack(correlation_id, _ONE, label, count)
    for replica, high_watermark, stable, data, size in found:
        # The array of aborted transactions is empty (1) for a reader of committed records, and otherwise null (0).
        text += _FETCHED.pack(replica.partition, high_watermark, stable, replica.log.log_start_offset, committed, -1)
        text += uvarint(size + 1)
        if size:
            parts += text, data
            text = b""
        text += b"\x00"
    parts.append(text + b"\x00\x00")
    return parts


def _note_use(caller: KafkaClient, operation: Operation, topic: str) -> None:
    """Note a permitted request for the audit log, and for the report of mode ``trial``."""
    caller.is_permitted(operation, "topic", topic)
