"""The fast path for Produce: it needs no task and no general decoder.

It recognises one form of the request in the flexible versions. It returns None for every other form, and for invalid
bytes. Nothing has happened then, and the general path handles the request. Both paths send the same bytes.
apis/produce.py shows the fields.
"""

import struct
from collections.abc import Callable

from ottla.protocol.produce import ACKS_ALL, ProducePartition, ProduceRequest, ProduceResponse
from ottla.raft.metadata.image import Operation

from ..api.produce import DelayedProduce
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


def _note_use(caller: KafkaClient, operation: Operation, topic: str) -> None:
    """Note a permitted request for the audit log, and for the report of mode ``trial``."""
    caller.is_permitted(operation, "topic", topic)
