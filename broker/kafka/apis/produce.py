"""The request Produce, decoded by hand: batches are not copied before the log writes them.

request    | transactional id: string or null (3+) | acks: i16 | timeout ms: i32 | topics: array of
             | name: string | partitions: array of | index: i32 | records: bytes or null | tags | | tags | | tags |
response   | topics: array of | name | partitions: array of | index: i32 | error: i16 | base offset: i64 |
             log append time ms: i64 (2+) | log start offset: i64 (5+) | record errors (8+): array of
             | index in the batch: i32 | message: string or null | tags | |
             error message: string or null (8+) | tags: 0 current leader (10+) | | tags |
             | throttle ms: i32 (1+) | tags: 0 node endpoints (10+) |
"""

import asyncio
import struct
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, TypeAlias

from ottla.common.scheduling import in_turns
from ottla.log.batch.batch_format import MAGIC
from ottla.log.model import Buffer, TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.primitives import (
    ELEMENTS_MAX,
    INT32,
    INT64,
    NO_TAGS,
    Cursor,
    Malformed,
    TooLarge,
    count,
    nullable_string,
    string,
    with_errors,
)
from ottla.protocol.produce import ACKS_NONE, ProduceRequest, ProduceResponse, ProduceResult
from ottla.raft.metadata.image import PRODUCE

from ...api.produce import WAIT_S_MAX, DelayedProduce
from ..codec.errors import current_leader, node_endpoints
from ..codec.frames import RequestHeader
from ..codec.messages import elements_max_of
from ..codec.oversized_produce import omitted_size
from ..request_context import BrokerView, CloseConnection, KafkaClient, Respond, ResponseBuffers
from ..throttling import pause, timed
from ..versions import JOINS_SINCE, SUPPORTED_VERSIONS, ApiKey

_OLDEST = SUPPORTED_VERSIONS[ApiKey.PRODUCE].oldest
MAGIC_AT = 16
CODEC_AT = 22
"""Position of the low byte of a batch's attributes. Its lowest three bits are the compression codec."""
ZSTD = 4
TRANSACTIONAL = 16
"""The bit of a batch's attributes that marks it as transactional."""
ZSTD_SINCE = 7
ABORTABLE_SINCE = 11
"""First version whose clients know TRANSACTION_ABORTABLE."""
PARTITIONS_AT_ONCE = 500
"""A request with more partitions is appended in several turns of the event loop."""
NO_TOPIC = TopicId("")
_BATCH_START = struct.Struct(">q8xB5xB")  # base offset, magic, and the byte at CODEC_AT
_FLEXIBLE_SINCE = SUPPORTED_VERSIONS[ApiKey.PRODUCE].flexible
_JOINS_SINCE = JOINS_SINCE[ApiKey.PRODUCE]
_ACKS_AND_TIMEOUT = struct.Struct(">hi")
_RESULT = struct.Struct(">ihqqq")
_INDEX_AND_LENGTH = struct.Struct(">ii")
_INDEX_AND_VARINT = struct.Struct(">iBB")
_NO_DETAILS = b"\x01\x00\x00"  # of a flexible result: no record errors, no message, no tags


ProducedTopics: TypeAlias = list[tuple[str, list[tuple[int, Buffer | None]]]]
"""Each topic's name with its partitions: their index, and their batch or None for null."""
_Refusal: TypeAlias = tuple[ErrorCode, str]
_Work: TypeAlias = Callable[[], Coroutine[Any, Any, None]]


# --- request ----------------------------------------------------------------------------------------------------------


def decode_produce(
    frame: Buffer, position: int, version: int, elements_max: int = ELEMENTS_MAX
) -> tuple[str | None, int, int, ProducedTopics]:
    """Return the transactional id, acks, the timeout in ms and the topics of a request. Raises Malformed."""
    flexible = version >= _FLEXIBLE_SINCE
    cursor = Cursor(frame, position, elements_max)
    transactional_id = cursor.string(flexible) if version >= _OLDEST else None
    acks, timeout_ms = _ACKS_AND_TIMEOUT.unpack_from(frame, cursor.skip(_ACKS_AND_TIMEOUT.size))
    topics: ProducedTopics = []
    for _ in range(cursor.counted(flexible) or 0):
        name = cursor.string(flexible) or ""
        if partitions := _decode_partitions(frame, cursor, flexible):
            topics.append((name, partitions))
        cursor.tags(flexible)
    cursor.tags(flexible)
    return transactional_id, acks, timeout_ms, _merged(topics) if len(topics) > 1 else topics


def _merged(topics: ProducedTopics) -> ProducedTopics:
    """Join the entries of a topic that is named twice: as in Kafka, the response has it once."""
    by_name: dict[str, list[tuple[int, Buffer | None]]] = {}
    for name, partitions in topics:
        by_name.setdefault(name, []).extend(partitions)
    return list(by_name.items())


def _decode_partitions(frame: Buffer, cursor: Cursor, flexible: bool) -> list[tuple[int, Buffer | None]]:
    """Decode the partitions of one topic.

    The common case is decoded inline, for speed. The cursor reads entries that are null, tagged or malformed, and
    flexible ones whose length needs more than two bytes.
    """
    partitions: list[tuple[int, Buffer | None]] = []
    number = cursor.counted(flexible) or 0
    at, size = cursor.position, len(frame)
    for _ in range(number):
        index, start, end = 0, 0, -1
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
            partitions.append((index, frame[start:end]))
            at = end + flexible
        else:
            cursor.position = at
            partitions.append((cursor.int32(), cursor.bytes_(flexible)))
            cursor.tags(flexible)
            at = cursor.position
    cursor.position = at
    return partitions


def is_unacknowledged(header: RequestHeader, frame: Buffer) -> bool:
    """Return whether this is a Produce request with acks=0."""
    return header.key is ApiKey.PRODUCE and acks_and_timeout(header, frame)[0] == ACKS_NONE


def acks_and_timeout(header: RequestHeader, frame: Buffer) -> tuple[int, int]:
    """Return a Produce request's acks and timeout in ms, or (-1, 0) if it is malformed or its version unsupported."""
    if header.version < _OLDEST:
        return -1, 0
    cursor = Cursor(frame, header.body_at)
    try:
        cursor.string(header.version >= _FLEXIBLE_SINCE)
        acks, timeout_ms = cursor.fields(_ACKS_AND_TIMEOUT)
    except Malformed:
        return -1, 0
    return acks, timeout_ms


# --- handler ----------------------------------------------------------------------------------------------------------


class KafkaProduce:
    """One Produce request. The constructor appends all batches that can be appended now. Raises Malformed.

    ``respond`` is called when all batches are done, possibly by the constructor. With acks=0 there is no response. If a
    batch fails then, the connection is closed, so that the client looks for the leader again, as with Kafka.

    ``postponed`` is set if the request waits for a new partition or needs several event-loop iterations. Later batches
    of the connection must wait for it.
    """

    __slots__ = ("_caller", "_header", "_pause_ms", "_pending", "_respond", "_sizes", "_view", "acks", "postponed")

    def __init__(
        self, view: BrokerView, caller: KafkaClient, header: RequestHeader, frame: Buffer, respond: Respond
    ) -> None:
        self._header = header
        version, api = self._header.version, view.api
        try:
            transactional_id, acks, timeout_ms, topics = decode_produce(frame, header.body_at, version)
        except TooLarge:  # counting the partitions would slow down all other requests
            elements_max = elements_max_of(ApiKey.PRODUCE, view.partition_count())
            transactional_id, acks, timeout_ms, topics = decode_produce(frame, header.body_at, version, elements_max)
        self._view = view
        self._caller = caller
        self._respond = respond
        self.acks = acks
        self._pause_ms = pause(caller, caller.gates[PRODUCE].pause_s) if api.meter.is_set else 0
        self._sizes: list[tuple[str, int]] = []  # each topic with the number of its partitions
        self.postponed: asyncio.Task[None] | None = None
        timeout_ms = int(WAIT_S_MAX * 1000) if acks == ACKS_NONE else timeout_ms if timeout_ms > 0 else 0
        options = ProduceRequest(acks, timeout_ms, (), transactional_id or "", version >= _JOINS_SINCE)
        # Each transaction of KIP-890 has a new epoch, and so begins at sequence 0 (KAFKA-18202).
        self._pending = DelayedProduce(
            api.produces, options, caller, not (transactional_id and version >= _JOINS_SINCE)
        )
        caller.subject = self._pending
        refusal, width = _request_refusal(caller, topics, transactional_id, version), 0
        for name, partitions in topics:
            self._sizes.append((name, len(partitions)))
            width += len(partitions)
        if width > PARTITIONS_AT_ONCE:
            work = partial(self._append_in_turns, topics, refusal)
            self._postpone("many_partitions", partial(timed, view, caller, work) if api.meter.counts_time else work)
            return
        self._append(topics, refusal, version)
        if self._pending.refusals and (late := self._late(topics)):
            self._postpone("new_partition", partial(self._append_late, late))
        else:
            self._pending.when_done(self._on_done)

    def forget(self) -> None:
        """Do not respond any more, because the client has disconnected."""
        self._pending.forget()
        if self.postponed is not None:
            self.postponed.cancel()

    def _append(self, topics: ProducedTopics, of_request: _Refusal | None, version: int) -> None:
        caller, pending, image = self._caller, self._pending, self._pending.context.manager.image
        for name, partitions in topics:
            topic, of_topic = image.topics.get(name), of_request
            topic_id = NO_TOPIC if topic is None else topic.topic_id
            if of_topic is None and image.security.mode != "open" and not caller.is_permitted("write", "topic", name):
                of_topic = ErrorCode.TOPIC_AUTHORIZATION_FAILED, f"{caller.principal} may not write to this topic"
            for partition, records in partitions:
                if (refusal := of_topic or _batch_refusal(records, version)) is None:
                    pending.append(topic_id, partition, records)  # type: ignore[arg-type]  # None is refused
                else:
                    pending.refuse(topic_id, partition, *refusal)

    def _late(self, topics: ProducedTopics) -> dict[int, tuple[str, int, Buffer]]:
        """Return (topic, partition, batches), by request index, for refused partitions that may soon be led here."""
        named = [(name, partition, records or b"") for name, partitions in topics for partition, records in partitions]
        may_come = self._view.api.new_partitions.may_come
        return {index: named[index] for index, result in enumerate(self._pending.results) if may_come(result)}

    def _postpone(self, reason: str, work: _Work) -> None:
        self._pending.context.metrics.fallbacks[reason] += 1
        self.postponed = asyncio.get_running_loop().create_task(self._finish_after(work))

    async def _finish_after(self, work: _Work) -> None:
        try:
            await work()
            self._pending.when_done(self._on_done)
        except Exception as error:  # a bug; the client must not wait for ever
            self._respond(error)

    async def _append_in_turns(self, topics: ProducedTopics, refusal: _Refusal | None) -> None:
        singles = [(name, [each]) for name, partitions in topics for each in partitions]
        async for some in in_turns(singles, PARTITIONS_AT_ONCE):
            self._append(list(some), refusal, self._header.version)
        if self._pending.refusals and (late := self._late(topics)):
            await self._append_late(late)

    async def _append_late(self, late: dict[int, tuple[str, int, Buffer]]) -> None:
        await self._view.api.new_partitions.wait([(name, partition) for name, partition, _ in late.values()])
        async for some in in_turns(late.items(), PARTITIONS_AT_ONCE):
            for index, (name, partition, records) in some:
                self._pending.append(self._view.topic_id(name) or NO_TOPIC, partition, records, index)

    def _on_done(self, response: ProduceResponse) -> None:
        outcome: ResponseBuffers | Exception | None
        try:
            outcome = self._unacknowledged(response) if self.acks == ACKS_NONE else self._encoded(response.partitions)
        except Exception as error:  # a bug; it must not reach the replica, which has other requests to complete
            outcome = error
        self._respond(outcome)

    def _unacknowledged(self, response: ProduceResponse) -> CloseConnection | None:
        errors = [_known(result.error, self._header.version) for result in response.partitions if result.error]
        if not errors:
            return None
        self._view.api.request_metrics.kafka[self._header.key].count_errors(errors)  # no response carries them
        self._view.api.note_unacknowledged(self._caller, response)
        return CloseConnection("a Produce request with acks=0 failed")

    def _encoded(self, results: tuple[ProduceResult, ...]) -> ResponseBuffers:
        header, leaders = self._header, []
        for result in results:
            if result.leader is not None:
                leaders.append(result.leader)
        end_tags = node_endpoints(self._view, self._caller, leaders) if leaders and header.version >= 10 else NO_TAGS
        return (encode_produce(header, self._sizes, results, end_tags, self._pause_ms),)


def _request_refusal(caller: KafkaClient, topics: ProducedTopics, name: str | None, version: int) -> _Refusal | None:
    """Return an error that applies to all partitions, or None. ``name`` is the request's transactional id."""
    if version < _OLDEST:
        message = f"Produce is supported from version {_OLDEST} on, not in {version}; update the client"
        return ErrorCode.UNSUPPORTED_VERSION, message
    for _, partitions in topics:
        for _, records in partitions:
            if records is None or len(records) <= CODEC_AT:
                continue
            if records[CODEC_AT] & TRANSACTIONAL and records[MAGIC_AT] >= MAGIC:  # magic 1 has its timestamp there
                return _transaction_refusal(caller, name)
    return None


def _transaction_refusal(caller: KafkaClient, name: str | None) -> _Refusal | None:
    if name is None:
        return ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, "a transactional batch needs a transactional id"
    if name and not caller.is_permitted("write", "transactional-id", name):
        return ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, f"{caller.principal} may not use this transactional id"
    return None


def _batch_refusal(records: Buffer | None, version: int) -> _Refusal | None:
    """Return the error for a batch that the Produce API itself forbids, or None. The log validates the rest."""
    if not records:
        return ErrorCode.INVALID_RECORD, "a Produce request needs one record batch for each partition"
    if len(records) < _BATCH_START.size:  # a placeholder is that short
        if (omitted := omitted_size(memoryview(records))) is None:
            return None
        message = f"the batch has {omitted} bytes, and its request exceeds frame.bytes.max; send smaller batches"
        return ErrorCode.MESSAGE_TOO_LARGE, message
    base_offset, magic, attributes = _BATCH_START.unpack_from(records, 0)
    if magic < MAGIC:
        return ErrorCode.INVALID_RECORD, f"a record batch must have magic {MAGIC}, not {magic}; update the client"
    if base_offset:
        return ErrorCode.INVALID_RECORD, "the base offset of a producer's batch must be 0"
    if version < ZSTD_SINCE and attributes & 7 == ZSTD:
        message = f"zstd needs version {ZSTD_SINCE} of Produce or later; update the client"
        return ErrorCode.UNSUPPORTED_COMPRESSION_TYPE, message
    return None


# --- response ---------------------------------------------------------------------------------------------------------


def _known(error: ErrorCode, version: int) -> ErrorCode:
    """Translate an error to one that clients of this Produce version understand."""
    if error is ErrorCode.UNKNOWN_TOPIC_ID:
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    if error is ErrorCode.TRANSACTION_ABORTABLE and version < ABORTABLE_SINCE:
        return ErrorCode.INVALID_TXN_STATE
    return error


def encode_produce(
    header: RequestHeader,
    sizes: list[tuple[str, int]],
    results: tuple[ProduceResult, ...],
    end_tags: bytes,
    throttle_ms: int,
) -> bytes:
    """Encode the whole response. ``sizes`` has each topic's name, and how many of the results belong to it."""
    version = header.version
    flexible = version >= _FLEXIBLE_SINCE
    tags = NO_TAGS if flexible else b""
    pieces = [INT32.pack(header.correlation_id), tags, count(len(sizes), flexible)]
    errors: list[int] = []
    start = 0
    for name, number in sizes:
        pieces.append(string(name, flexible))
        pieces.append(count(number, flexible))
        for result in results[start : start + number]:
            if error := result.error:
                errors.append(error := _known(error, version))
            pieces.append(_encode_result(result, error, version, flexible))
        pieces.append(tags)
        start += number
    if version >= 1:
        pieces.append(INT32.pack(throttle_ms))
    if flexible:
        pieces.append(end_tags)
    return with_errors(b"".join(pieces), errors) if errors else b"".join(pieces)


def _encode_result(result: ProduceResult, error: ErrorCode, version: int, flexible: bool) -> bytes:
    first, time_ms, start = result.base_offset, result.log_append_time_ms, result.log_start_offset
    numbers = _RESULT.pack(
        result.partition,
        error,
        -1 if first is None else first,
        -1 if time_ms is None else time_ms,
        -1 if start is None else start,
    )
    if flexible and not error:
        return numbers + _NO_DETAILS
    pieces = [numbers if version >= 5 else numbers[: -INT64.size] if version >= 2 else numbers[: -2 * INT64.size]]
    if version >= 8:
        pieces.append(count(len(result.record_errors), flexible))
        for index, reason in result.record_errors:
            pieces += (INT32.pack(index), nullable_string(reason, flexible), NO_TAGS if flexible else b"")
        pieces.append(nullable_string(result.message or None, flexible))
    if flexible:
        pieces.append(current_leader(error, result.leader, result.leader_epoch, 0) if version >= 10 else NO_TAGS)
    return b"".join(pieces)
