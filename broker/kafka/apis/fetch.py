"""The request Fetch. It is decoded and encoded by hand, and needs a task only if it is large.

    request    | replica id: i32 (to 14) | max wait ms: i32 | min bytes: i32 | max bytes: i32 | isolation: i8 |
                 session id: i32 (7+) | session epoch: i32 (7+) | topics: array of
                 | name: string, or id: 16 bytes (13+) | partitions: array of
                   | index: i32 | current leader epoch: i32 (9+) | fetch offset: i64 | last fetched epoch: i32 (12+) |
                     log start: i64 (5+) | max bytes: i32 | tags | | tags |
                 forgotten topics (7+): array of | name or id | partitions: array of i32 | tags |
                 rack: string (11+) | tags |
    response   | throttle ms: i32 | error: i16 (7+) | session id: i32 (7+) | topics: array of
                 | name: string, or id: 16 bytes (13+) | partitions: array of
                   | index: i32 | error: i16 | high watermark: i64 | last stable offset: i64 | log start: i64 (5+) |
                     aborted transactions: array or null | preferred read replica: i32 (11+) | records: bytes |
                     tags: 0 diverging epoch (12+), 1 current leader (12+) | | tags | | tags: 0 node endpoints (16+) |

A connection has at most one fetch session (KIP-227), which ends with it. A client that opens none, such as librdkafka,
has one all the same, with the id 0. A session remembers the bytes of each partition in the last request and in the last
response. So an unchanged partition is found in a dict and copied, and is neither decoded, read nor encoded.

A *label* is a topic's name or id, encoded as in the request. The response repeats these bytes.
"""

import asyncio
import struct
from collections.abc import Collection, Sequence
from functools import lru_cache, partial
from itertools import chain
from typing import Any, TypeAlias

import msgspec
from msgspec.structs import replace

from ottla.log.environment.file_region import Content
from ottla.log.model import Buffer, Offset, TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import (
    FINAL_EPOCH,
    INITIAL_EPOCH,
    AbortedRange,
    FetchPartition,
    FetchRequest,
    FetchResult,
    next_epoch,
)
from ottla.protocol.primitives import (
    ELEMENTS_MAX,
    INT16,
    INT32,
    INT64,
    NO_TAGS,
    NO_TOPIC_ID,
    Cursor,
    Malformed,
    count,
    size,
    string,
    topic_id_of,
    uvarint,
    with_errors,
)
from ottla.raft.metadata.image import CONSUME, REQUESTS, MetadataImage

from ...api.fetch import TURN, LongPoll, LongPolls, SharedReads
from ...api.fetch_session import FetchSession, RefusedTopics, SessionPartition
from ...errors import ApiError
from ...metrics.request_timing import RequestTiming
from ...replication.replica import PartitionRead
from ..codec.errors import current_leader, node_endpoints
from ..codec.frames import RequestHeader, response_header
from ..codec.messages import RunInExecutor
from ..request_context import BrokerView, KafkaClient, Respond, ResponseBuffers
from ..throttling import charge, gate_of, pause
from ..versions import SUPPORTED_VERSIONS, ApiKey
from .produce import NO_TOPIC

# --- request ----------------------------------------------------------------------------------------------------------

TOPIC_IDS_SINCE = 13
READ_COMMITTED = 1
_FLEXIBLE_SINCE = SUPPORTED_VERSIONS[ApiKey.FETCH].flexible
_LIMITS, _LIMITS_AND_SESSION = struct.Struct(">iiib"), struct.Struct(">iiibii")
_PARTITION_9, _PARTITION_12 = struct.Struct(">iiq8xi"), struct.Struct(">iiqi8xi")
_PARTITION = {
    **dict.fromkeys(range(4, 5), struct.Struct(">iqi")),
    **dict.fromkeys(range(5, 9), struct.Struct(">iq8xi")),
    **dict.fromkeys(range(9, 12), _PARTITION_9),
    **dict.fromkeys(range(12, SUPPORTED_VERSIONS[ApiKey.FETCH].newest + 1), _PARTITION_12),
}
CACHED_BYTES_MAX = 512
"""The decoded topics of a request up to this size are cached. Idle consumers send the same bytes each time."""


class DecodedFetch(msgspec.Struct):
    """A Fetch request. ``request`` has the limits, the options and the session's id and epoch, but no partitions.

    ``topics`` pairs each topic's encoded name or id with its still encoded partitions (see ``decode_partition``).
    """

    request: FetchRequest
    topics: list[tuple[bytes, Sequence[bytes]]]
    forgotten: list[tuple[bytes, Sequence[int]]]


def decode_fetch(frame: Buffer, position: int, version: int, elements_max: int = ELEMENTS_MAX) -> DecodedFetch:
    """Decode the request from ``position`` on. Raises Malformed.

    A ``max_bytes`` below 1 counts as 1, because the first batch is returned whatever its size (KIP-74).
    """
    at = position if version >= 15 else position + INT32.size  # followers do not use this protocol, nor its replica id
    end = at + (_LIMITS_AND_SESSION.size if version >= 7 else _LIMITS.size)
    if end > len(frame):
        raise Malformed(f"a Fetch request of {len(frame)} bytes has no limits")
    if version >= 7:
        wait_ms, min_bytes, max_bytes, isolation, session_id, epoch = _LIMITS_AND_SESSION.unpack_from(frame, at)
    else:
        wait_ms, min_bytes, max_bytes, isolation = _LIMITS.unpack_from(frame, at)
        session_id, epoch = 0, FINAL_EPOCH
    rest = frame[end:]
    is_small = type(rest) is bytes and len(rest) <= CACHED_BYTES_MAX
    topics, forgotten, rack = (_cached_topics if is_small else _decode_topics)(rest, version, elements_max)
    if wait_ms < 0 or min_bytes < 0 or max_bytes < 1:
        wait_ms, min_bytes, max_bytes = max(wait_ms, 0), max(min_bytes, 0), max(max_bytes, 1)
    committed, skips_empty = isolation == READ_COMMITTED, True
    request = FetchRequest(wait_ms, min_bytes, max_bytes, (), rack, committed, skips_empty, session_id, epoch)
    return DecodedFetch(request, topics, forgotten)


def _decode_topics(
    data: Buffer, version: int, elements_max: int
) -> tuple[list[tuple[bytes, Sequence[bytes]]], list[tuple[bytes, Sequence[int]]], str]:
    """Decode a Fetch's topics, forgotten topics and rack. The result may be cached, so do not modify it."""
    flexible, cursor = version >= _FLEXIBLE_SINCE, Cursor(data, 0, elements_max)
    topics: list[tuple[bytes, Sequence[bytes]]] = []
    for _ in range(cursor.counted(flexible) or 0):
        topics.append((_label(cursor, version), _partitions(cursor, data, version)))
        cursor.tags(flexible)
    forgotten: list[tuple[bytes, Sequence[int]]] = []
    for _ in range((cursor.counted(flexible) or 0) if version >= 7 else 0):
        forgotten.append((_label(cursor, version), _numbers(cursor, flexible)))
        cursor.tags(flexible)
    return topics, forgotten, (cursor.string(flexible) or "") if version >= 11 else ""


_cached_topics: Any = lru_cache(maxsize=64)(_decode_topics)


def _numbers(cursor: Cursor, flexible: bool) -> list[int]:
    return [cursor.int32() for _ in range(cursor.counted(flexible) or 0)]


def _label(cursor: Cursor, version: int) -> bytes:
    if version >= TOPIC_IDS_SINCE:
        return cursor.take(16)
    flexible = version >= _FLEXIBLE_SINCE
    return string(cursor.string(flexible) or "", flexible)


def _partitions(cursor: Cursor, frame: Buffer, version: int) -> Sequence[bytes]:
    """Read one topic's partitions from a Fetch request. Returns each one undecoded, without its tagged fields."""
    flexible, length = version >= _FLEXIBLE_SINCE, _PARTITION[version].size
    number = cursor.counted(flexible) or 0
    start, step = cursor.position, length + flexible
    if flexible and any(frame[start + length : start + number * step : step]):  # a partition has tags
        found = []
        for _ in range(number):
            found.append(cursor.take(length))
            cursor.tags(flexible)
        return found
    if number <= TURN:
        return cursor.fields(_slices(length, flexible, number))
    turns = [*[TURN] * (number // TURN), number % TURN]
    return list(chain.from_iterable([cursor.fields(_slices(length, flexible, each)) for each in turns]))


@lru_cache(maxsize=128)
def _slices(length: int, flexible: bool, number: int) -> struct.Struct:
    return struct.Struct((f"{length}sx" if flexible else f"{length}s") * number)


def decode_partition(encoded: bytes, version: int, topic_id: TopicId) -> FetchPartition:
    """Decode one partition of ``DecodedFetch.topics``."""
    current = last = -1
    if version >= 12:
        index, current, offset, last, max_bytes = _PARTITION_12.unpack_from(encoded, 0)
    elif version >= 9:
        index, current, offset, max_bytes = _PARTITION_9.unpack_from(encoded, 0)
    else:
        index, offset, max_bytes = _PARTITION[version].unpack(encoded)
    return FetchPartition(
        topic_id,
        index,
        offset,
        None if current < 0 else current,  # type: ignore[arg-type]
        None if last < 0 else last,  # type: ignore[arg-type]
        max_bytes if max_bytes > 0 else 1,
    )


def topic_name(image: MetadataImage, label: bytes, version: int) -> str | None:
    """Return the name of a requested topic, which need not exist, or None if no topic has the id."""
    if version < TOPIC_IDS_SINCE:
        return Cursor(label).string(version >= _FLEXIBLE_SINCE) or ""
    topic = None if label == NO_TOPIC_ID else image.topic_by_id(topic_id_of(label))
    return None if topic is None else topic.name


def _topic_id(view: BrokerView, label: bytes, version: int) -> TopicId:
    """Return the id of a requested topic. An unknown name gets an id that no topic has."""
    if version >= TOPIC_IDS_SINCE:
        return NO_TOPIC if label == NO_TOPIC_ID else topic_id_of(label)
    return view.topic_id(topic_name(view.image, label, version) or "") or NO_TOPIC


# --- session ----------------------------------------------------------------------------------------------------------

_FETCH_SESSION_ID_NOT_FOUND, _INVALID_FETCH_SESSION_EPOCH, _FETCH_SESSION_TOPIC_ID_ERROR = 70, 71, 106

ListedTopics: TypeAlias = dict[bytes, list[SessionPartition]]
"""The partitions of a response, by label."""


class KafkaFetchSession(FetchSession):
    """A Kafka connection's fetch session. It is tied to one Fetch version, and handles one request at a time.

    For each request, call the function ``_accept``, then ``put_topic`` for each topic, then ``begin``. If ``begin``
    returns None, call ``response`` once ``poll`` is done.
    """

    def __init__(self, view: BrokerView, caller: KafkaClient, polls: LongPolls, version: int) -> None:
        super().__init__()
        self.version = version
        self._view = view
        self._reads, self._meter = view.api.reads, view.api.meter
        self._caller = caller
        self._polls = polls
        self._by_request: dict[bytes, dict[bytes, SessionPartition]] = {}  # those of the last full request, by label
        self.poll: LongPoll | None = LongPoll(self._reads, polls, self, partial(_unreadable, view, caller, version))
        self.header: RequestHeader  # this and the following belong to the current request
        self.listed: ListedTopics | None = None  # None: the request is incremental
        self._respond: Any = None  # these two are set while it waits without a task
        self._timing: Any = None

    def close(self) -> None:
        """Remove all partitions and the long poll. The session cannot be used afterwards."""
        super().close()
        self._by_request.clear()
        self.poll = self.listed = None  # without cycles, it is freed at once

    # --- partitions --------------------------------------------------------------------------------------------------

    def put_topic(self, label: bytes, encoded: Sequence[bytes]) -> None:
        """Add or update some of a topic's requested partitions. ``label`` is the topic's encoded name or id."""
        if self.listed is None:
            self._put_changed(label, encoded, needs_result=False)
            return
        known = self._by_request.setdefault(label, {})  # only the partitions that have changed are decoded
        entries: list[Any] = list(map(known.get, encoded))
        missing, at = entries.count(None), -1
        topic_id = _topic_id(self._view, label, self.version) if missing else NO_TOPIC
        for _ in range(missing):
            at = entries.index(None, at + 1)
            entry = entries[at] = self.put(label, decode_partition(encoded[at], self.version, topic_id))
            known.pop(entry.encoded_request, None)
            known[encoded[at]], entry.encoded_request = entry, encoded[at]
        self.listed.setdefault(label, []).extend(entries)

    def _put_changed(self, label: bytes, encoded: Sequence[bytes], needs_result: bool) -> None:
        if self._by_request:
            self._by_request.clear()
        topic_id = _topic_id(self._view, label, self.version)
        for partition in encoded:
            self.put(label, decode_partition(partition, self.version, topic_id), needs_result)

    def _keep_only(self, decoded: DecodedFetch, listed: ListedTopics) -> list[SessionPartition]:
        """Drop the session's partitions that a full fetch does not list. Returns the listed ones, in request order."""
        order = list(chain.from_iterable(listed.values()))
        named = set(order)
        if len(named) < len(order):  # as in Kafka, the last position of a partition counts, and it has one result
            for label, encoded in decoded.topics:
                self._put_changed(label, encoded, needs_result=True)
            listed.update({label: list(dict.fromkeys(entries)) for label, entries in listed.items()})
            order = list(dict.fromkeys(order))
        if len(named) < self.size:
            for entry in self.partitions():
                if entry not in named:
                    self._by_request.get(entry.topic, {}).pop(entry.encoded_request, None)
                    self.forget(entry.topic, entry.fetch.partition)
        if len(self._by_request) > len(self.topics):
            self._by_request = {label: known for label, known in self._by_request.items() if known}
        return order

    def _resolve_names(self) -> None:
        """Resolve the names of deleted topics again, since a new topic may have the same name now."""
        for entry in self.dirty:
            if self._view.image.topic_by_id(entry.fetch.topic_id) is None:
                entry.fetch.topic_id = _topic_id(self._view, entry.topic, self.version)

    # --- requests ----------------------------------------------------------------------------------------------------

    def begin(self, decoded: DecodedFetch) -> ResponseBuffers | None:
        """Start a fetch in this session. Returns the response, or None if the long poll is waiting for records."""
        cache, request, order = self._reads.sessions, decoded.request, None
        if self.listed is not None:
            order = self._keep_only(decoded, self.listed)
        elif decoded.forgotten:
            self._by_request.clear()
            for label, partitions in decoded.forgotten:
                for partition in partitions:
                    self.forget(label, partition)
        if self.version < TOPIC_IDS_SINCE:
            self._resolve_names()
        if not cache.retain(self):
            if order is None and self.size:
                cache.remove(self)
                return _refusal(self.header, _FETCH_SESSION_ID_NOT_FOUND)
        elif request.session_epoch == INITIAL_EPOCH:
            cache.assign_id(self, self.owner)
        elif order is not None and self.id:
            cache.withdraw_id(self)
        if self._meter.is_set:
            gate = gate_of(self._view, self._caller, CONSUME)
            if gate.is_waiting:
                return self._throttled(pause(self._caller, gate.pause_s), is_full=self.listed is not None)
            request = replace(request, max_bytes=gate.fetch_bytes_max(request.max_bytes))
        assert self.poll is not None
        self._caller.subject = self
        self.poll.client = self._caller.name
        self.poll.begin(request, order)
        return self.response(self.poll) if self.poll.is_done else None

    def _throttled(self, pause_ms: int, *, is_full: bool) -> ResponseBuffers:
        """Return an empty response with a throttle time. As in Kafka, a throttled full fetch opens no session."""
        if is_full:
            self._reads.sessions.withdraw_id(self)
        if not self.cached_size:
            self._reads.sessions.remove(self)
        return encode_fetch(self.header, self.id, {}, {}, (), NO_TAGS, pause_ms)

    def when_done(self, respond: Respond, timing: RequestTiming) -> LongPoll:
        """Have ``respond`` called with the response when the waiting fetch completes. Returns the fetch's long poll."""
        assert self.poll is not None
        self._respond, self._timing, self.poll.on_done = respond, timing, self._on_done
        return self.poll

    def _on_done(self, poll: LongPoll) -> None:
        respond, timing = self._respond, self._timing
        self._respond = self._timing = None
        outcome: ResponseBuffers | Exception
        try:
            outcome = self.response(poll)
        except Exception as error:  # a bug; it must not reach the other fetches that were woken
            outcome = error
        timing.local_s += poll.local_s
        timing.queue_s += poll.queue_s
        respond(outcome)

    def response(self, poll: LongPoll) -> ResponseBuffers:
        """Charge the consume quota, and return the encoded Fetch response. ``poll`` must be done."""
        pause_ms = self._pay(poll) if self._meter.is_set else 0
        listed, self.listed = self.listed, None
        found = poll.results(listed is None)
        if pause_ms and listed is not None and self._caller.gates[CONSUME].is_waiting:
            return self._throttled(pause_ms, is_full=True)
        if listed is None:
            listed = {}
            for entry in found:
                listed.setdefault(entry.topic, []).append(entry)
        records, errors, sent_bytes = encode_results(found, self.version, self._polls.shared)
        if sent_bytes:
            self._caller.has_fetched = True
        end_tags = NO_TAGS
        if errors and self.version >= 16:
            leaders = [result.leader for result, _ in found.values() if result.leader is not None and result.error]
            end_tags = node_endpoints(self._view, self._caller, leaders)
        return encode_fetch(self.header, self.id, listed, records, errors, end_tags, pause_ms)

    def _pay(self, poll: LongPoll) -> int:
        """Charge a fetch to the client's quotas, which may withhold its records. Returns the throttle time in ms."""
        if self._meter.counts_time:
            charge(self._view, self._caller, REQUESTS, 100 * poll.local_s)  # the reads after its wait
        gate = gate_of(self._view, self._caller, CONSUME)
        poll.apply_quota(gate.admit)
        return pause(self._caller, gate.take_pause_s())


# --- handler ----------------------------------------------------------------------------------------------------------

TASKLESS_BYTES_MAX = 64 << 10
"""A request up to this size, which is about 2,000 partitions, is decoded and applied in one step."""


def _accept(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: FetchRequest, polls: LongPolls
) -> int:
    """Begin a request in the connection's session, or in a new one. Returns 0, or the session's error code."""
    session: KafkaFetchSession | None = caller.fetch_session
    version, epoch = header.version, request.session_epoch
    if epoch in (INITIAL_EPOCH, FINAL_EPOCH):
        if session is None or session.version != version or not session.cached_size:
            if session is not None:
                view.api.reads.sessions.remove(session)
            session = caller.fetch_session = KafkaFetchSession(view, caller, polls, version)
        session.listed = {}
    elif session is None or not session.id or session.id != request.session_id:
        return _FETCH_SESSION_ID_NOT_FOUND
    elif session.next_epoch != epoch:
        return _INVALID_FETCH_SESSION_EPOCH
    elif session.version != version:
        is_renamed = (session.version >= TOPIC_IDS_SINCE) != (version >= TOPIC_IDS_SINCE)
        return _FETCH_SESSION_TOPIC_ID_ERROR if is_renamed else _FETCH_SESSION_ID_NOT_FOUND
    else:
        session.listed, session.next_epoch = None, next_epoch(epoch)
    session.header = header
    return 0


def begin_fetch(
    view: BrokerView,
    caller: KafkaClient,
    header: RequestHeader,
    frame: Buffer,
    polls: LongPolls,
    respond: Respond,
    timing: RequestTiming,
) -> LongPoll | None:
    """Begin a request of at most TASKLESS_BYTES_MAX. Returns its long poll if it waits. Raises Malformed."""
    decoded = decode_fetch(frame, header.body_at, header.version)
    if error := _accept(view, caller, header, decoded.request, polls):
        respond(_refusal(header, error))
        return None
    session: KafkaFetchSession = caller.fetch_session
    for label, encoded in decoded.topics:
        session.put_topic(label, encoded)
    if (response := session.begin(decoded)) is None:
        return session.when_done(respond, timing)
    respond(response)
    return None


async def fetch(
    view: BrokerView,
    caller: KafkaClient,
    header: RequestHeader,
    frame: Buffer,
    run_in_executor: RunInExecutor,
    polls: LongPolls,
    elements_max: int = ELEMENTS_MAX,
) -> ResponseBuffers:
    """Handle a Fetch larger than TASKLESS_BYTES_MAX, in steps that do not block the event loop. Raises Malformed."""
    decoded = await run_in_executor(partial(decode_fetch, frame, header.body_at, header.version, elements_max))
    if error := _accept(view, caller, header, decoded.request, polls):
        return _refusal(header, error)
    session: KafkaFetchSession = caller.fetch_session
    session.used_s, since_turn = view.api.now_s(), 0  # so that it is not evicted meanwhile
    for label, encoded in decoded.topics:
        for start in range(0, len(encoded) or 1, TURN):
            session.put_topic(label, turn := encoded[start : start + TURN])
            if (since_turn := since_turn + len(turn)) >= TURN:
                since_turn = 0
                await asyncio.sleep(0)
    if (response := session.begin(decoded)) is not None:
        return response
    poll = session.poll
    assert poll is not None
    await poll.wait()
    return session.response(poll)


def _unreadable(view: BrokerView, caller: KafkaClient, version: int, labels: Collection[bytes]) -> RefusedTopics:
    """Return an error for each topic that the client may not read. Security mode ``trial`` only records denials."""
    if not caller.evaluates_acls:
        return {}
    names = {label: topic_name(view.image, label, version) for label in labels}
    refused = [
        label for label, name in names.items() if name is not None and not caller.is_permitted("read", "topic", name)
    ]
    if not refused or not caller.is_checked:
        return {}
    return dict.fromkeys(refused, ApiError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, "the topic may not be read"))


# --- response ---------------------------------------------------------------------------------------------------------

_NULL_ARRAY = {False: INT32.pack(-1), True: b"\x00"}
_EMPTY_ARRAY = {False: INT32.pack(0), True: b"\x01"}
_THROTTLE_AND_SESSION = struct.Struct(">i2xi")
_OFFSETS = struct.Struct(">ihqq")
_OFFSETS_AND_LOG_START = struct.Struct(">ihqqq")
JOINED_BYTES_MAX = 4 << 10
"""The records of a partition are copied into the response up to this size."""

EncodedRecords: TypeAlias = dict[SessionPartition, tuple[bytes, Content]]
"""For each partition with records, the bytes before them, and the records."""


def encode_results(
    found: dict[SessionPartition, PartitionRead], version: int, shared: SharedReads | None = None
) -> tuple[EncodedRecords, list[int], int]:
    """Encode each partition's fetch result.

    Returns the encodings of the partitions that have records, all error codes, and the records' total size. The
    encoding of any other partition is stored in its ``encoded_result``.
    """
    flexible = version >= _FLEXIBLE_SINCE
    records: EncodedRecords = {}
    errors: list[int] = []
    total = 0
    for entry, (result, data) in found.items():
        if result.size:
            total += result.size
            key = id(result), version
            encoded = None if shared is None else shared.get(key)
            if encoded is None:
                encoded = _before_records(result, version, flexible, result.size), result  # this keeps its id in use
                if shared is not None:
                    shared[key] = encoded
            entry.encoded_result, records[entry] = None, (encoded[0], data)
            continue
        checked = result if result.diverging is None else _without_unknown_epoch(result)
        entry.encoded_result = _before_records(checked, version, flexible, 0)
        if flexible:
            entry.encoded_result += _tags(checked) if checked.error or checked.diverging is not None else NO_TAGS
        if checked.error:
            errors.append(_named(checked.error, version))
    return records, errors, total


def encode_fetch(
    header: RequestHeader,
    session_id: int,
    listed: ListedTopics,
    records: EncodedRecords,
    errors: Sequence[int] = (),
    end_tags: bytes = NO_TAGS,
    throttle_ms: int = 0,
) -> ResponseBuffers:
    """Encode a Fetch response, as buffers so that large records are not copied. Call ``encode_results`` first."""
    version = header.version
    flexible = version >= _FLEXIBLE_SINCE
    tags = NO_TAGS if flexible else b""
    pieces: list[Content] = []
    text = [
        INT32.pack(header.correlation_id),
        tags,
        _THROTTLE_AND_SESSION.pack(throttle_ms, session_id) if version >= 7 else INT32.pack(throttle_ms),
        count(len(listed), flexible),
    ]
    for label, entries in listed.items():
        text += label, count(len(entries), flexible)
        for entry in entries:
            if entry.encoded_result is not None:
                text.append(entry.encoded_result)
                continue
            before, data = records[entry]
            if isinstance(data, bytes) and len(data) <= JOINED_BYTES_MAX:
                text += before, data, tags
            else:
                pieces += b"".join([*text, before]), data
                text = [tags]
        text.append(tags)
    if flexible:
        text.append(end_tags)
    pieces.append(with_errors(b"".join(text), errors) if errors else b"".join(text))
    return pieces


def _without_unknown_epoch(result: FetchResult) -> FetchResult:
    """Replace the result by OFFSET_OUT_OF_RANGE, as Kafka does, if the client's epoch is ahead of the partition's."""
    end, current = result.diverging, result.leader_epoch
    if end is None or current is None or end.leader_epoch <= current:
        return result
    return FetchResult(result.topic_id, result.partition, ErrorCode.OFFSET_OUT_OF_RANGE)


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
