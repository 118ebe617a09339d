"""The request Fetch. It is decoded and encoded by hand, and needs a task only if it is large or quotas apply.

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
has one all the same, with the id 0. It remembers the bytes of each partition in the last request and in the last
response. So an unchanged partition is found in a dict and copied, and no Python code runs for it.

A *label* is a topic as the client has named it, in the encoding of request and response.
"""

import asyncio
import struct
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import lru_cache, partial
from itertools import chain
from operator import attrgetter
from typing import Any, NamedTuple, TypeAlias

from ottla.log.environment.file_region import Content
from ottla.log.model import Offset, TopicId, new_tuple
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
from ottla.raft.metadata.image import CONSUME, REQUESTS, MetadataImage

from ...api.fetch import TURN, LongPoll, LongPolls, SharedReads
from ...api.fetch_session import FetchSession, RefusedTopics, SessionPartition
from ...errors import ApiError
from ...replication.replica import PartitionRead
from ..codec.errors import current_leader, node_endpoints
from ..codec.frames import RequestHeader, response_header
from ..codec.messages import BoundedCursor, RunInExecutor
from ..request_context import BrokerView, KafkaClient, ResponseBuffers
from ..throttling import charge
from ..versions import SUPPORTED_VERSIONS, ApiKey
from .produce import NO_TOPIC

# --- request ----------------------------------------------------------------------------------------------------------

TOPIC_IDS_SINCE = 13
READ_COMMITTED = 1
_FLEXIBLE_SINCE = SUPPORTED_VERSIONS[ApiKey.FETCH].flexible
_LIMITS = struct.Struct(">4xiiib")
_LIMITS_AND_SESSION = struct.Struct(">4xiiibii")  # followers do not use this protocol, so the replica id is skipped
_LIMITS_SINCE_15 = struct.Struct(">iiibii")
_PARTITION = {
    **dict.fromkeys(range(4, 5), struct.Struct(">iqi")),
    **dict.fromkeys(range(5, 9), struct.Struct(">iq8xi")),
    **dict.fromkeys(range(9, 12), struct.Struct(">iiq8xi")),
    **dict.fromkeys(range(12, SUPPORTED_VERSIONS[ApiKey.FETCH].newest + 1), struct.Struct(">iiqi8xi")),
}
_ONE_TOPIC = struct.Struct(f"{_LIMITS_AND_SESSION.format}B16sB")  # with the counts of topics and of partitions
_ONE_TOPIC_SINCE_15 = struct.Struct(f"{_LIMITS_SINCE_15.format}B16sB")
_NOTHING_ELSE = b"\x00\x01\x01\x00"  # no tags of the topic, no forgotten topics, no rack, no tags


class DecodedFetch(NamedTuple):
    """A Fetch request. ``request`` has the limits, the options and the session's id and epoch, but no partitions.

    ``topics`` has each label with the bytes of its partitions, for ``decode_partition``.
    """

    request: FetchRequest
    topics: list[tuple[bytes, Sequence[bytes]]]
    forgotten: list[tuple[bytes, Sequence[int]]]


def decode_fetch(frame: memoryview, position: int, version: int) -> DecodedFetch:
    """Decode the request from ``position`` on. Raises Malformed.

    Limits below 1 count as 1, because the first batch is returned whatever they are (KIP-74).
    """
    limits, topics, forgotten, rack = _fields_of_one_topic(frame, position, version) or _fields(
        frame, position, version
    )
    max_wait_ms, min_bytes, max_bytes, isolation, session_id, session_epoch = limits
    request = FetchRequest(
        max_wait_ms=max_wait_ms if max_wait_ms > 0 else 0,
        min_bytes=min_bytes if min_bytes > 0 else 0,
        max_bytes=max_bytes if max_bytes > 0 else 1,
        partitions=(),
        rack=rack,
        committed=isolation == READ_COMMITTED,
        skips_empty=True,
        session_id=session_id,
        session_epoch=session_epoch,
    )
    return new_tuple(DecodedFetch, (request, topics, forgotten))


_Fields: TypeAlias = tuple[Sequence[int], list[tuple[bytes, Sequence[bytes]]], list[tuple[bytes, Sequence[int]]], str]


def _fields(frame: memoryview, position: int, version: int) -> _Fields:
    """Return the limits with the session, the topics, the forgotten topics and the rack."""
    flexible = version >= _FLEXIBLE_SINCE
    cursor = BoundedCursor(frame, position)
    if version >= 7:
        limits = cursor.fields(_LIMITS_SINCE_15 if version >= 15 else _LIMITS_AND_SESSION)
    else:
        limits = (*cursor.fields(_LIMITS), 0, FINAL_EPOCH)
    topics: list[tuple[bytes, Sequence[bytes]]] = []
    for _ in range(cursor.counted(flexible) or 0):
        topics.append((_label(cursor, version), _partitions(cursor, frame, version)))
        cursor.tags(flexible)
    forgotten: list[tuple[bytes, Sequence[int]]] = []
    for _ in range((cursor.counted(flexible) or 0) if version >= 7 else 0):
        label = _label(cursor, version)
        forgotten.append((label, [cursor.int32() for _ in range(cursor.counted(flexible) or 0)]))
        cursor.tags(flexible)
    return limits, topics, forgotten, (cursor.string(flexible) or "") if version >= 11 else ""


def _fields_of_one_topic(frame: memoryview, position: int, version: int) -> _Fields | None:
    """Return the same in one step, if the request has one topic id, few partitions and nothing else. Otherwise None."""
    layout = _ONE_TOPIC_SINCE_15 if version >= 15 else _ONE_TOPIC
    start = position + layout.size
    if version < TOPIC_IDS_SINCE or start > len(frame):
        return None
    *limits, topics, label, number = layout.unpack_from(frame, position)
    length = _PARTITION[version].size
    end = start + (number - 1) * (length + 1)
    if (
        topics != 2
        or not 0 < number < 0x80
        or frame[end:] != _NOTHING_ELSE
        or any(frame[start + length : end : length + 1])
    ):
        return None
    return limits, [(label, _slices(length, True, number - 1).unpack_from(frame, start))], [], ""


def _label(cursor: BoundedCursor, version: int) -> bytes:
    if version >= TOPIC_IDS_SINCE:
        return cursor.raw(16).tobytes()
    flexible = version >= _FLEXIBLE_SINCE
    return string(cursor.string(flexible) or "", flexible)


def _partitions(cursor: BoundedCursor, frame: memoryview, version: int) -> Sequence[bytes]:
    """Return the bytes of each partition of a topic, without its tags."""
    flexible, length = version >= _FLEXIBLE_SINCE, _PARTITION[version].size
    number = cursor.counted(flexible) or 0
    start, step = cursor.position, length + flexible
    if flexible and any(frame[start + length : start + number * step : step]):  # a partition has tags
        found = []
        for _ in range(number):
            found.append(cursor.raw(length).tobytes())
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
    fields = _PARTITION[version].unpack(encoded)
    current = last = -1
    if version >= 12:
        index, current, offset, last, max_bytes = fields
    elif version >= 9:
        index, current, offset, max_bytes = fields
    else:
        index, offset, max_bytes = fields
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
        return Cursor(memoryview(label)).string(version >= _FLEXIBLE_SINCE) or ""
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
    """The session of a Kafka connection, in one version of the request."""

    def __init__(self, version: int) -> None:
        super().__init__()
        self.version = version
        self._by_request: dict[bytes, dict[bytes, SessionPartition]] = {}  # those of the last full request, by label

    def apply_full(self, view: BrokerView, decoded: DecodedFetch, listed: ListedTopics) -> Iterator[None]:
        """Keep exactly the partitions of a full request, and list them. Yields after every TURN changed ones."""
        changed = 0
        for label, encoded in decoded.topics:
            known = self._by_request.setdefault(label, {})
            entries, at = list(map(known.get, encoded)), -1
            missing = entries.count(None)
            topic_id = _topic_id(view, label, self.version) if missing else NO_TOPIC
            for _ in range(missing):
                at = entries.index(None, at + 1)
                entry = entries[at] = self.put(label, decode_partition(encoded[at], self.version, topic_id))
                known.pop(entry.encoded_request, None)
                known[encoded[at]], entry.encoded_request = entry, encoded[at]
                if not (changed := changed + 1) % TURN:
                    yield
            listed.setdefault(label, []).extend(entries)  # type: ignore[arg-type]
        named = set(chain.from_iterable(listed.values()))
        if len(named) < sum(map(len, listed.values())):
            self._use_last_positions(view, decoded, listed)
        if len(named) < self.size:
            for entry in self.partitions():
                if entry not in named:
                    self._by_request.get(entry.topic, {}).pop(entry.encoded_request, None)
                    self.forget(entry.topic, entry.fetch.partition)
        if len(self._by_request) > len(self.topics):
            self._by_request = {label: known for label, known in self._by_request.items() if known}

    def _use_last_positions(self, view: BrokerView, decoded: DecodedFetch, listed: ListedTopics) -> None:
        """Handle a request that names a partition twice: as in Kafka, the last one counts, and has one result."""
        for _ in self.apply_incremental(view, decoded._replace(forgotten=[])):
            pass
        listed.update({label: list(dict.fromkeys(entries)) for label, entries in listed.items()})

    def apply_incremental(self, view: BrokerView, decoded: DecodedFetch) -> Iterator[None]:
        """Add, change and remove the partitions that a request names. Yields after every TURN of them."""
        self._by_request.clear()
        changed = 0
        for label, encoded in decoded.topics:
            topic_id = _topic_id(view, label, self.version)
            for each in encoded:
                self.put(label, decode_partition(each, self.version, topic_id))
                if not (changed := changed + 1) % TURN:
                    yield
        for label, partitions in decoded.forgotten:
            for partition in partitions:
                self.forget(label, partition)

    def close(self) -> None:
        """Remove all partitions."""
        super().close()
        self._by_request.clear()

    def resolve_names(self, view: BrokerView) -> None:
        """Look up the names of topics that do not exist any more, since they may belong to new topics now."""
        topic_by_id = view.image.topic_by_id
        for entry in self.dirty:
            if topic_by_id(entry.fetch.topic_id) is None:
                entry.fetch.topic_id = _topic_id(view, entry.topic, self.version)


def _session_error(session: KafkaFetchSession | None, request: FetchRequest, version: int) -> int:
    """Return why an incremental request does not continue the connection's session, or 0."""
    if session is None or not session.id or session.id != request.session_id:
        return _FETCH_SESSION_ID_NOT_FOUND
    if session.next_epoch != request.session_epoch:
        return _INVALID_FETCH_SESSION_EPOCH
    if session.version != version:
        is_renamed = (session.version >= TOPIC_IDS_SINCE) != (version >= TOPIC_IDS_SINCE)
        return _FETCH_SESSION_TOPIC_ID_ERROR if is_renamed else _FETCH_SESSION_ID_NOT_FOUND
    return 0


# --- handler ----------------------------------------------------------------------------------------------------------

TASKLESS_BYTES_MAX = 64 << 10
"""A request up to this size, which is about 2,000 partitions, is decoded and applied in one step."""


class KafkaFetch:
    """One Fetch of a consumer: run ``prepare``, then ``begin``, and take ``response`` when the long poll is done."""

    __slots__ = ("_caller", "_decoded", "_error", "_header", "_listed", "_polls", "_session", "_view", "poll")

    def __init__(
        self, view: BrokerView, caller: KafkaClient, header: RequestHeader, decoded: DecodedFetch, polls: LongPolls
    ) -> None:
        self._view = view
        self._caller = caller
        self._header = header
        self._decoded = decoded
        self._polls = polls
        self._error = 0
        self._listed: ListedTopics | None = None  # of a full request
        self._session: KafkaFetchSession
        self.poll: LongPoll | None = None  # None: the response has no partitions

    def prepare(self) -> Iterator[None]:
        """Apply the request to the connection's session. Yields where other tasks may run."""
        view, caller, decoded, version = self._view, self._caller, self._decoded, self._header.version
        request, cache = decoded.request, view.api.reads.sessions
        session: KafkaFetchSession | None = caller.fetch_session
        if request.session_epoch not in (INITIAL_EPOCH, FINAL_EPOCH):
            self._error = _session_error(session, request, version)
            if session is None or self._error:
                return
            session.next_epoch = next_epoch(request.session_epoch)
            steps = session.apply_incremental(view, decoded)
        else:
            if session is not None and (session.version != version or not session.cached_size):
                cache.remove(session)
                session = None
            if session is None:
                session = caller.fetch_session = KafkaFetchSession(version)
            self._listed = {}
            steps = session.apply_full(view, decoded, self._listed)
        self._session, session.used_s = session, view.api.now_s()  # so that it is not evicted meanwhile
        yield from steps
        if version < TOPIC_IDS_SINCE:
            session.resolve_names(view)
        if not cache.retain(session):
            if self._listed is None and session.size:
                self._error = _FETCH_SESSION_ID_NOT_FOUND
                cache.remove(session)
        elif request.session_epoch == INITIAL_EPOCH:
            cache.assign_id(session, session.owner)
        elif session.id and request.session_epoch == FINAL_EPOCH:
            cache.withdraw_id(session)

    def begin(self) -> None:
        """Read the session's dirty partitions, and wait for more if need be."""
        if self._error:
            return
        session, listed = self._session, self._listed
        self._caller.subject = session
        order = None if listed is None else list(chain.from_iterable(listed.values()))
        reads, request = self._view.api.reads, self._decoded.request
        authorize = partial(_unreadable, self._view, self._caller, self._header.version)
        self.poll = LongPoll(reads, self._polls, session, request, authorize, order)
        self.poll.begin()

    def throttled(self, pause_ms: int) -> ResponseBuffers:
        """Return an empty response in place of ``begin``. As in Kafka, it opens no session, but continues one."""
        if self._error:
            return self.response()
        cache, session = self._view.api.reads.sessions, self._session
        if self._listed is not None:
            cache.withdraw_id(session)
        if not session.cached_size:
            cache.remove(session)
        return encode_fetch(self._header, session.id, {}, {}, throttle_ms=pause_ms)

    def response(self) -> ResponseBuffers:
        """Return the whole response. Call this once."""
        view, caller, version = self._view, self._caller, self._header.version
        if self.poll is None:
            return _refusal(self._header, self._error)
        listed = self._listed
        found = self.poll.results(changed_only=listed is None)
        if listed is None:
            listed = {}
            for entry in found:
                listed.setdefault(entry.topic, []).append(entry)
        records, errors, sent_bytes = encode_results(found, version, self._polls.shared)
        if sent_bytes:
            caller.has_fetched = True
        end_tags = NO_TAGS
        if errors and version >= 16:
            leaders = (each.leader for each, _ in found.values() if each.leader is not None and each.error)
            end_tags = node_endpoints(view, caller, leaders)
        pause_ms = charge(view, caller, CONSUME, sent_bytes) if view.api.meter.is_set else 0
        return encode_fetch(self._header, self._session.id, listed, records, errors, end_tags, pause_ms)


def begin_fetch(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, frame: memoryview, polls: LongPolls
) -> KafkaFetch:
    """Begin a request of at most TASKLESS_BYTES_MAX, for a client without quotas. Raises Malformed."""
    begun = KafkaFetch(view, caller, header, decode_fetch(frame, header.body_at, header.version), polls)
    for _ in begun.prepare():
        pass
    begun.begin()
    return begun


async def fetch(
    view: BrokerView,
    caller: KafkaClient,
    header: RequestHeader,
    frame: memoryview,
    run_in_executor: RunInExecutor,
    polls: LongPolls,
) -> ResponseBuffers:
    """Handle any request in a task. Raises Malformed."""
    read = partial(decode_fetch, frame, header.body_at, header.version)
    decoded = await run_in_executor(read) if len(frame) > TASKLESS_BYTES_MAX else read()
    handled = KafkaFetch(view, caller, header, decoded, polls)
    for _ in handled.prepare():
        await asyncio.sleep(0)
    if view.api.meter.is_set and (pause_ms := charge(view, caller, CONSUME, 0)):
        return handled.throttled(pause_ms)
    handled.begin()
    if handled.poll is not None:
        await handled.poll.wait()
        if view.api.meter.counts_time:
            charge(view, caller, REQUESTS, 100 * handled.poll.local_s)  # these reads ran outside of the task
    return handled.response()


def _unreadable(view: BrokerView, caller: KafkaClient, version: int, labels: Collection[bytes]) -> RefusedTopics:
    """Return the topics that the client may not read. Mode ``trial`` only notes them."""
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
_ENCODED_RESULT: Callable[[SessionPartition], Any] = attrgetter("encoded_result")

EncodedRecords: TypeAlias = dict[SessionPartition, tuple[bytes, Content]]
"""For each partition with records, the bytes before them, and the records."""


def encode_results(
    found: dict[SessionPartition, PartitionRead], version: int, shared: SharedReads | None = None
) -> tuple[EncodedRecords, list[int], int]:
    """Encode what was read. Returns the partitions with records, all error codes, and the size of the records.

    The others get their ``encoded_result``.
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
    """Return the whole response, after ``encode_results``. Records are separate pieces, so that they are not copied."""
    version = header.version
    flexible = version >= _FLEXIBLE_SINCE
    tags = NO_TAGS if flexible else b""
    pieces: list[Content] = []
    text = [
        response_header(header.key, version, header.correlation_id),
        _THROTTLE_AND_SESSION.pack(throttle_ms, session_id) if version >= 7 else INT32.pack(throttle_ms),
        count(len(listed), flexible),
    ]
    for label, entries in listed.items():
        text += label, count(len(entries), flexible)
        encoded, start = list(map(_ENCODED_RESULT, entries)), 0
        for _ in range(encoded.count(None)):
            at = encoded.index(None, start)
            before, data = records[entries[at]]
            pieces += b"".join([*text, *encoded[start:at], before]), data
            text, start = [tags], at + 1
        text += encoded[start:]
        text.append(tags)
    if flexible:
        text.append(end_tags)
    pieces.append(with_errors(b"".join(text), errors))
    return pieces


def _without_unknown_epoch(result: FetchResult) -> FetchResult:
    """Return OFFSET_OUT_OF_RANGE, as Kafka does, if the client names an epoch that the partition has not reached."""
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
