"""HTTP handlers that read and write single keys of a topic with ``key.index``, with conditional requests (RFC 9110).

An ETag contains the offset of the key's newest record, and the topic's id: a topic that is created again under the
same name has other records at the same offsets. So has a log that a mirror has truncated, so the tags from that offset
on also contain the truncation's leader epoch.
"""

import re
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Annotated, Any, NamedTuple
from urllib.parse import unquote_to_bytes

import msgspec
from aiohttp import hdrs, web

from ottla.client.client import Client
from ottla.client.errors import Conflict, OttlaError
from ottla.client.keys import NEW, After, conditional_batch
from ottla.client.producer import Producer, RecordMetadata
from ottla.client.records import ConsumerRecord
from ottla.client.serializers import UnencodableRecord
from ottla.log.model import TopicId
from ottla.protocol.key_hash import key_partition
from ottla.protocol.keys import HISTORY_PAGE_MAX, is_indexed
from ottla.protocol.metadata import TopicMetadata
from ottla.protocol.schemas import id_in
from ottla.raft.metadata.image import LogTruncation, MetadataImage
from ottla.raft.metadata.mirror_decisions import TRUNCATIONS_KEPT

from .event_format import SSE
from .key_events import KeyStream, Turns
from .memory import request_memory
from .problem import SEE_REFERENCE, json_response, problem
from .produce import position, read_outgoing, with_warning
from .read_options import OFFSET_MAX, data_type, typed_query
from .record_encoding import BY_CRC32, encode_by_schema, formats_of
from .record_json import Outgoing, Posted, kind_of, show_record
from .record_reads import LARGE_READ_BYTES, SMALL_READ_BYTES, decoding_of
from .records import READ_LIMIT_DEFAULT
from .traffic import note_read, note_written

TIMEOUT_S, WAIT_S_MAX = 30.0, 60
_TAG = r'(?:W/)?"[^"\x00-\x20\x7f]*"'
_TAGS = re.compile(rf"[ \t,]*(?:{_TAG}[ \t]*(?:,[ \t,]*|$))+")
_ANY = ["*"]


class KeyQuery(msgspec.Struct, forbid_unknown_fields=True):
    """URL parameters of a read. ``wait_s``: how long to wait for a missing value. ``type``: JSON, STRING or BINARY."""

    wait_s: Annotated[float, msgspec.Meta(ge=0, le=WAIT_S_MAX)] = 0.0
    type: str | None = None


class KeyHistoryQuery(msgspec.Struct, forbid_unknown_fields=True):
    """URL parameters of a key's history: up to ``limit`` records from offset ``from``.

    ``wait_s``: how long to wait if there is none. ``type`` is JSON, STRING or BINARY.
    """

    start: Annotated[int, msgspec.Meta(ge=0, le=OFFSET_MAX)] = msgspec.field(default=0, name="from")
    limit: Annotated[int, msgspec.Meta(ge=1, le=HISTORY_PAGE_MAX)] = READ_LIMIT_DEFAULT
    wait_s: Annotated[float, msgspec.Meta(ge=0, le=WAIT_S_MAX)] = 0.0
    type: str | None = None


class KeyWriteQuery(msgspec.Struct, forbid_unknown_fields=True):
    """The URL parameters of a write: none are accepted."""


class KeyHistory(msgspec.Struct):
    """A page of a key's records. ``next`` is the next page's ``from``, or null. ``etag`` is that of the last record."""

    records: list[dict[str, Any]]
    next: int | None
    etag: str | None


class _Page(NamedTuple):
    records: list[ConsumerRecord]
    next_offset: int | None
    tag: str | None


class _ETags(NamedTuple):
    """Converts between a partition's offsets and their ETags, ``"OFFSET:TOPIC_ID"`` or ``"OFFSET:TOPIC_ID:EPOCH"``."""

    topic_id: TopicId
    truncations: tuple[LogTruncation, ...]

    def of(self, offset: int) -> str:
        epochs = [each.leader_epoch for each in self.truncations if each.offset <= offset]
        if not epochs and len(self.truncations) == TRUNCATIONS_KEPT:  # a lower one may have been forgotten
            epochs = [self.truncations[0].leader_epoch]
        return f'"{offset}:{self.topic_id}:{epochs[-1]}"' if epochs else f'"{offset}:{self.topic_id}"'

    def offsets(self, tags: list[str]) -> set[int]:
        """Return the offsets of those tags that are still valid. Ignores weak tags, as If-Match requires."""
        found = (re.match(r'"([0-9]{1,18}):', tag) for tag in tags)
        return {int(each[1]) for each in found if each and each.string == self.of(int(each[1]))}


class KeyHandlers:
    """The handlers of the requests for one key. They raise OttlaError."""

    def __init__(
        self,
        client: Callable[[], Awaitable[Client]],
        producer: Callable[[], Awaitable[Producer]],
        image: Callable[[], MetadataImage],
    ) -> None:
        self._client = client
        self._image = image
        self._producer = producer
        self._stream_turns = Turns()

    async def get_key(self, request: web.Request) -> web.Response:
        """Return the newest record of a key, with its ETag."""
        try:
            key, query = _key(request), typed_query(request, KeyQuery)
            kind, match, none_match = data_type(query.type), *_conditions(request)
        except ValueError as error:
            raise _invalid(str(error)) from error
        client, topic = await self._client(), request.match_info["topic"]

        async def respond() -> web.Response:
            records, _, tag = await _read(client, self._image, topic, key, None, 1, is_raw=kind == "BINARY")
            note_read(topic, records)
            if tag is None or records[0].value is None:
                return problem(404, "OTTLA-NO-SUCH-KEY", f"this key has no value in {topic}")
            if match not in (None, _ANY) and tag not in (match or ()):
                return _tagged(problem(412, Conflict.code, "the key has another ETag"), tag)
            if none_match == _ANY or {tag, f"W/{tag}"} & set(none_match or ()):
                return _tagged(web.Response(status=304), tag)
            return _tagged(json_response(show_record(records[0], kind)), tag)

        if query.wait_s:  # without a reservation, which would make other requests wait as long
            await client.get(topic, key, wait_s=query.wait_s)
        return await request_memory().read(SMALL_READ_BYTES, respond)

    async def key_history(self, request: web.Request) -> web.StreamResponse:
        """Return a page of a key's records, oldest first, or follow the key with server-sent events."""
        try:
            key, query = _key(request), typed_query(request, KeyHistoryQuery)
            kind = data_type(query.type)
        except ValueError as error:
            raise _invalid(str(error)) from error
        client, topic = await self._client(), request.match_info["topic"]
        if SSE in request.headers.get("accept", "") and request.method == "GET":
            stream = KeyStream(request, client, key, decoding_of(client, is_raw=kind == "BINARY"), kind)
            return await stream.run(query.start, query.limit if "limit" in request.query else None, self._stream_turns)
        read = partial(_read, client, self._image, topic, key, query.start)

        async def respond() -> web.Response:
            records, next_offset, tag = await read(query.limit, is_raw=kind == "BINARY")
            note_read(topic, records)
            return json_response(KeyHistory([show_record(record, kind) for record in records], next_offset, tag))

        if query.wait_s:  # without a reservation, as in ``get_key``
            await client.history(topic, key, start=query.start, limit=1, wait_s=query.wait_s)
        return await request_memory().read(LARGE_READ_BYTES, respond)

    async def put_key(self, request: web.Request) -> web.Response:
        """Append a record to a key, if the condition in If-Match or If-None-Match holds."""
        records = await read_outgoing(request)
        if isinstance(records, web.Response):
            return records
        if len(records) > 1 or records[0].record.value is None:
            raise _invalid("the body must be one record with a value; for a tombstone, use DELETE")
        return await self._write(request, records[0])

    async def delete_key(self, request: web.Request) -> web.Response:
        """Append a tombstone to a key, if the condition in If-Match holds."""
        return await self._write(request, None)

    async def _write(self, request: web.Request, given: Posted | None) -> web.Response:
        try:
            key, _, match, none_match = _key(request), typed_query(request, KeyWriteQuery), *_conditions(request)
        except ValueError as error:
            raise _invalid(str(error)) from error
        if match == _ANY or none_match not in (None, _ANY) or (match and none_match):
            raise _invalid("a write takes either If-Match with entity tags, or If-None-Match: *")
        client = await self._client()
        topic = await self._current_topic(client, request.match_info["topic"])
        assert topic.topic_id is not None
        record, warning = await _encoded(client, topic.name, key, given)
        partition = key_partition(key, len(topic.partitions))
        tags = _ETags(topic.topic_id, self._image().truncations_of(topic.topic_id, partition))
        if record.key not in (None, key) or record.partition not in (None, partition):
            raise _invalid("the body has another key or partition than the path; leave them out")
        by_crc32 = None if match or none_match else await self._crc32_partition(client, topic.name, key, given)
        record = record._replace(key=key, partition=by_crc32)
        try:
            if match or none_match:
                expected = tags.offsets(match) if match else {NEW}
                stored = await _append_if(client, topic.name, topic.topic_id, record, set[After](expected))
            else:
                stored = await (await self._producer()).send(topic.name, *record)
        except Conflict as conflict:
            found = "no record" if conflict.offset is None else f"its newest record at offset {conflict.offset}"
            refusal = problem(412, conflict.code, f"the key has {found}; nothing was written", offset=conflict.offset)
            return refusal if conflict.offset is None else _tagged(refusal, tags.of(conflict.offset))
        note_written(topic.name, [record])
        assert stored.offset is not None  # the producer waits for all in-sync replicas
        shown = with_warning(position(stored), warning, None if by_crc32 is None else BY_CRC32)
        return _tagged(json_response(shown), tags.of(stored.offset))

    async def _crc32_partition(self, client: Client, name: str, key: bytes, given: Posted | None) -> int | None:
        """Return a key's partition if librdkafka has put it into another one than murmur2. An index needs murmur2."""
        topic = self._image().topics.get(name)
        if (given and given.body.partitioner) or (topic and is_indexed(topic.configs)):
            return None
        return (await formats_of(client).placement(name)).other_partition(key)

    async def _current_topic(self, client: Client, name: str) -> TopicMetadata:
        """Return a topic's metadata. That needs a request only if the client's cache and this node disagree."""
        cached, own = client.cluster.known_topic(name), self._image().topics.get(name)
        if cached and own and (cached.topic_id, len(cached.partitions)) == (own.topic_id, len(own.partitions)):
            return await client.cluster.topic(name)
        return await client.cluster.current_topic(name)


async def _encoded(client: Client, topic: str, key: bytes, given: Posted | None) -> tuple[Outgoing, str]:
    """Return the record to write, or a tombstone, and a warning. Raises UnencodableRecord."""
    if given is None:
        return Outgoing(None, None, [], None, None), ""
    is_raw = any(each is not None and kind_of(each) == "BINARY" for each in (given.body.key, given.body.value))
    if not is_raw and not id_in(key) and (await formats_of(client).of(topic)).key.is_encoded:
        hint = f"Put its stored bytes into the path, or send the record as JSON: POST /v1/topics/{topic}/records"
        raise UnencodableRecord(f"the keys of {topic} have a schema, and the key in the path has none.", hint=hint)
    if given.body.partitioner not in (None, "murmur2"):
        raise _invalid("a key in the path is partitioned by murmur2; leave partitioner out")
    [record], warning = await encode_by_schema(client, topic, [given])
    return record, warning


async def _read(
    client: Client,
    image: Callable[[], MetadataImage],
    name: str,
    key: bytes,
    start: int | None,
    limit: int,
    *,
    is_raw: bool,
) -> _Page:
    cluster, decoding = client.cluster, decoding_of(client, is_raw=is_raw)
    while True:
        topic_id, before = (await cluster.topic(name)).topic_id, image()
        records, next_offset = await client.key_calls.page(name, key, decoding, start, limit, TIMEOUT_S)
        if topic_id is not None and topic_id == (await cluster.topic(name)).topic_id:  # otherwise it was replaced
            request_memory().grow(3 * sum(len(record.value or b"") for record in records))  # also as text and as body
            if not records:
                return _Page(records, next_offset, None)
            # With the image from before the read, a concurrent truncation can only make the tag invalid.
            tags = _ETags(topic_id, before.truncations_of(topic_id, records[-1].partition))
            return _Page(records, next_offset, tags.of(records[-1].offset))


async def _append_if(
    client: Client, name: str, topic_id: TopicId, record: Outgoing, expected: set[After]
) -> RecordMetadata:
    """Append a record if the key's newest offset is one of ``expected``. Raises Conflict, with the actual offset."""
    batch = await conditional_batch([(name, *record)], NEW, "none", client.cluster.clock.now_ms())
    after = expected.pop() if expected else OFFSET_MAX  # no record has it, so the append reports a Conflict
    while True:
        try:
            batch = batch._replace(after=after if isinstance(after, int) else None, topic_id=topic_id)
            partition, offset, append_ms = await client.key_calls.append(batch, TIMEOUT_S)
            return RecordMetadata(name, partition, offset, append_ms or batch.records.timestamps()[0])
        except Conflict as conflict:
            if conflict.offset is None or conflict.offset not in expected:
                raise
            expected.remove(after := conflict.offset)


def _key(request: web.Request) -> bytes:
    """Return the percent-decoded KEY of the path /v1/topics/TOPIC/keys/KEY. A key need not be UTF-8."""
    if not (text := request.rel_url.raw_path.split("/")[5]):
        raise ValueError("the key in the path is empty")
    if re.search("%(?![0-9a-fA-F]{2})", text):
        raise ValueError("the key in the path is not percent-encoded; write %25 for a percent sign")
    return unquote_to_bytes(text.encode(errors="surrogateescape"))


def _conditions(request: web.Request) -> tuple[list[str] | None, list[str] | None]:
    return _tags(request, hdrs.IF_MATCH), _tags(request, hdrs.IF_NONE_MATCH)


def _tags(request: web.Request, header: str) -> list[str] | None:
    """Parse the ETags of a conditional header, or return None if it is absent. Raises ValueError if it is malformed.

    aiohttp's own parser would silently ignore malformed tags.
    """
    if header not in request.headers:
        return None
    if (text := ",".join(request.headers.getall(header)).strip()) == "*":
        return _ANY
    if not _TAGS.fullmatch(text):
        raise ValueError(f"{header} is {text[:80]!r}, not * or a list of entity tags, each with its double quotes")
    return re.findall(_TAG, text)


def _tagged(response: web.Response, tag: str) -> web.Response:
    response.headers[hdrs.ETAG] = tag
    response.headers[hdrs.CACHE_CONTROL] = "no-store"
    return response


def _invalid(detail: str) -> OttlaError:
    return OttlaError(detail, hint=SEE_REFERENCE, code="OTTLA-INVALID-REQUEST")
