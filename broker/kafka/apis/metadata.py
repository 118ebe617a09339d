"""The request Metadata: the most frequent one after Produce and Fetch. Encoded by hand and cached.

    response   | throttle ms: i32 (3+) | brokers: array of | id: i32 | host: string | port: i32 | rack: string (1+) | |
                 cluster id: string (2+) | controller: i32 (1+) | topics: array of
                 | error: i16 | name: string | id: 16 bytes (10+) | internal: i8 (1+) | partitions: array of
                   | error: i16 | index: i32 | leader: i32 | leader epoch: i32 (7+) | replicas | isr | offline (5+) |
                   operations: i32 (8+) | operations: i32 (8-10) | error: i16 (13+) |

A response stays valid until topics, brokers or the quorum's leader change. Until then, the same request gets the cached
response.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from ottla.log.model import BrokerId, TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.protocol.metadata import MetadataRequest, MetadataResponse, PartitionMetadata, TopicMetadata
from ottla.protocol.primitives import (
    ELEMENTS_MAX,
    INT16,
    INT32,
    NO_TAGS,
    NO_TOPIC_ID,
    Cursor,
    Malformed,
    count,
    int32s,
    nullable_string,
    string,
    topic_id_bytes,
    topic_id_of,
    with_errors,
)
from ottla.protocol.trash import UndeleteMark
from ottla.raft.metadata.image import MetadataImage
from ottla.raft.metadata.security.decisions import CLUSTER

from ...errors import ApiError
from ..codec.messages import LARGE_REQUEST_BYTES, LARGE_RESPONSE_ELEMENTS, RunInExecutor
from ..hidden_parts import UNKNOWN_OPERATIONS, allowed_operations
from ..request_context import AdvertisedAddress, BrokerView, KafkaClient, advertised_controller
from ..versions import ApiKey, is_flexible

# --- metadata request -------------------------------------------------------------------------------------------------
# Decodes Metadata requests by hand. Every client sends one first, when Kafka's schemas may not be loaded yet.
#
# request   | topics: array, null for all (1+) of | id: 16 bytes (10+) | name: string, or null (10+) | tags | |
#             allow auto creation: i8 (4+) | cluster's operations: i8 (8-10) | topics' operations: i8 (8+) | tags |

TOPIC_IDS_SINCE = 10


class RequestedTopic(NamedTuple):
    """A topic in a Metadata request. If it has a ``topic_id``, its name is ignored."""

    name: str | None
    topic_id: TopicId | None


class DecodedMetadata(NamedTuple):
    """A decoded Metadata request. ``topics`` is None for all topics.

    ``topic_operations`` and ``cluster_operations`` are whether the client requests its authorized operations.
    """

    topics: list[RequestedTopic] | None
    allow_auto_creation: bool
    topic_operations: bool
    cluster_operations: bool


def decode_metadata(
    frame: memoryview, position: int, version: int, elements_max: int = ELEMENTS_MAX
) -> DecodedMetadata:
    """Decode the request from ``position`` on. Raises Malformed."""
    flexible = is_flexible(ApiKey.METADATA, version)
    cursor = Cursor(frame, position, elements_max)
    count = cursor.counted(flexible)
    topics = None if count is None else [_read_topic(cursor, version, flexible) for _ in range(count)]
    if topics is None and version == 0:
        raise Malformed("a Metadata request of version 0 has null topics")
    allow = bool(cursor.raw(1)[0]) if version >= 4 else True
    cluster = bool(cursor.raw(1)[0]) if 8 <= version <= 10 else False
    of_topics = bool(cursor.raw(1)[0]) if version >= 8 else False
    return DecodedMetadata(topics or None if version == 0 else topics, allow, of_topics, cluster)


def _read_topic(cursor: Cursor, version: int, flexible: bool) -> RequestedTopic:
    topic_id = None
    if version >= TOPIC_IDS_SINCE:
        raw = bytes(cursor.raw(16))
        topic_id = None if raw == NO_TOPIC_ID else topic_id_of(raw)
    name = cursor.string(flexible)
    if name is None and version < TOPIC_IDS_SINCE:
        raise Malformed("a topic's name is null")
    cursor.tags(flexible)
    return RequestedTopic(name, topic_id)


# --- unauthorized topics ----------------------------------------------------------------------------------------------
# Requested topics that the client may not describe get the same error, whether they exist or not.


class UnauthorizedTopics(NamedTuple):
    """Topics that the client may not see, by name or by id, as it has requested them."""

    names: tuple[str, ...] = ()
    ids: tuple[bytes, ...] = ()


NOTHING_HIDDEN = UnauthorizedTopics()


def permitted_topics(
    image: MetadataImage, caller: KafkaClient, decoded: DecodedMetadata
) -> tuple[tuple[str, ...], UnauthorizedTopics]:
    """Split the requested topics into those that the client may describe, and the unauthorized ones.

    A topic that the request would auto-create is unauthorized unless the client may create it.
    """
    if decoded.topics is None:
        return tuple(name for name in sorted(image.topics) if caller.may("describe", "topic", name)), NOTHING_HIDDEN
    names: dict[str, None] = {}
    hidden_names: dict[str, None] = {}
    hidden_ids = []
    for name, topic_id in decoded.topics:
        if topic_id is not None:
            known = image.topic_by_id(topic_id)
            if known is not None and caller.is_permitted("describe", "topic", known.name):
                names[known.name] = None
            elif known is not None:
                hidden_ids.append(topic_id_bytes(topic_id))
            continue
        name = name or ""
        creates = decoded.allow_auto_creation and name not in image.topics
        may = caller.is_permitted("describe", "topic", name)
        if may and creates:
            may = caller.is_permitted("create", "topic", name, or_cluster=True)
        (names if may else hidden_names)[name] = None
    return tuple(names), UnauthorizedTopics(tuple(hidden_names), tuple(hidden_ids))


def with_hidden_topics(response: MetadataResponse, hidden: UnauthorizedTopics) -> MetadataResponse:
    """Return the response with TOPIC_AUTHORIZATION_FAILED for each unauthorized topic that was requested by name."""
    refused = (TopicMetadata(ErrorCode.TOPIC_AUTHORIZATION_FAILED, name, None) for name in hidden.names)
    return replace(response, topics=(*response.topics, *refused))


# --- handler and response ---------------------------------------------------------------------------------------------

CACHE_BYTES_MAX = 8 << 20
"""Limit of the cache: the responses and the requests that are their keys."""
ALL_TOPIC_OPERATIONS = sum(1 << operation for operation in (3, 4, 5, 6, 7, 8, 10, 11))
ALL_CLUSTER_OPERATIONS = sum(1 << operation for operation in (5, 7, 8, 9, 10, 11, 12))
"""Bit sets of Kafka's AclOperation, with all that exist for a topic and the cluster."""
LISTENER_NOT_FOUND = 72


class _State(NamedTuple):
    """The version of the metadata for which a cached response is valid.

    It includes the quorum's leader, because a node can lose and find the leader without a change of the metadata.
    """

    changes: int  # of topics or brokers that this cache has seen; many commands change neither
    quorum_leader: int | None


class _Key(NamedTuple):
    version: int
    listener: str
    local_host: str
    request_body: bytes
    client: tuple[str, str] | None  # principal and host, if they decide what is in the response
    roles: frozenset[str]


class MetadataHandler:
    """Handles the Metadata requests of the Kafka listener, from a cache if possible."""

    def __init__(self, view: BrokerView) -> None:
        self._view = view
        self._cache: dict[_Key, tuple[_State, bytes, DecodedMetadata]] = {}
        self._bytes = 0
        self._seen: tuple[object, object, object] = (None, None, None)  # topics, brokers and users of the newest image
        self._changes = 0

    async def handle(
        self,
        caller: KafkaClient,
        version: int,
        frame: memoryview,
        body_at: int,
        run_in_executor: RunInExecutor,
        elements_max: int = ELEMENTS_MAX,
    ) -> bytes:
        """Return the encoded response body, from the cache if an identical request was answered. Raises Malformed."""
        client = (caller.principal, caller.host) if caller.is_checked else None
        key = _Key(version, caller.listener, caller.local_host, bytes(frame[body_at:]), client, caller.roles)
        cached = self._cache.get(key)
        if cached is not None and cached[0] == self._state(self._view.quorum_leader):
            if caller.is_in_trial:
                permitted_topics(self._view.image, caller, cached[2])
            return cached[1]
        read = partial(decode_metadata, frame, body_at, version, elements_max)
        decoded = read() if len(frame) <= LARGE_REQUEST_BYTES else await run_in_executor(read)
        body, state = await self._build(caller, version, decoded, run_in_executor)
        if state is not None:
            self._store(key, state, body, decoded)
        return body

    def _state(self, quorum_leader: int | None) -> _State:
        image = self._view.image
        seen = self._seen
        if seen[0] is not image.topics or seen[1] is not image.brokers or seen[2] is not image.security:
            self._seen = image.topics, image.brokers, image.security
            self._changes += 1
            self._cache.clear()  # all its responses are outdated
            self._bytes = 0
        return _State(self._changes, quorum_leader)

    def _store(self, key: _Key, state: _State, body: bytes, decoded: DecodedMetadata) -> None:
        size = len(body) + 2 * len(key.request_body) + sum(map(len, key.roles))
        if size > CACHE_BYTES_MAX // 4:
            return
        self._bytes += size  # replaced responses count until the cache is cleared
        if self._bytes > CACHE_BYTES_MAX:
            self._cache.clear()
            self._bytes = size
        self._cache[key] = (state, body, decoded)

    async def _build(
        self, caller: KafkaClient, version: int, decoded: DecodedMetadata, run_in_executor: RunInExecutor
    ) -> tuple[bytes, _State | None]:
        names, unknown = _topics(self._view, decoded)
        hidden, security = NOTHING_HIDDEN, self._view.image.security
        if caller.is_checked:
            names, hidden = permitted_topics(self._view.image, caller, decoded)
        elif caller.is_in_trial:
            permitted_topics(self._view.image, caller, decoded)  # only to note what would be refused
        request = caller.subject = MetadataRequest(names, decoded.allow_auto_creation)
        try:
            response = await self._view.call(request, MetadataResponse)
        except ApiError as refused:
            return _encode_refusal(version, refused), None
        current = response.metadata_index == self._view.image.index and self._view.image.security is security
        state = self._state(response.quorum_leader) if current else None
        addresses = self._view.addresses(caller)
        wanted = AuthorizedOperations(decoded.topic_operations, decoded.cluster_operations)
        if caller.is_checked:
            response = with_hidden_topics(response, hidden)
            wanted = _allowed(caller, response, wanted)
        write = partial(encode_metadata, version, response, addresses, unknown, wanted, hidden.ids)
        elements = sum(1 + len(topic.partitions) for topic in response.topics)
        body = await run_in_executor(write) if elements > LARGE_RESPONSE_ELEMENTS else write()
        whole = all(topic.error is ErrorCode.NONE for topic in response.topics) and not unknown
        return body, state if whole else None


class AuthorizedOperations(NamedTuple):
    """The authorized operations to report in a Metadata response.

    ``topics`` and ``cluster`` say whether the client has asked for them. The ``of_`` fields hold Kafka's bit sets.
    """

    topics: bool
    cluster: bool
    of_topics: Mapping[str, int] = {}  # the client's operations, if they are not all
    of_cluster: int = ALL_CLUSTER_OPERATIONS


def _allowed(caller: KafkaClient, response: MetadataResponse, wanted: AuthorizedOperations) -> AuthorizedOperations:
    """Return ``wanted`` with the client's authorized operations on the topics and the cluster, where requested."""
    topics = [topic.name for topic in response.topics] if wanted.topics else []
    may_see = wanted.cluster and caller.may("describe", "cluster", CLUSTER)
    return wanted._replace(
        of_topics={name: allowed_operations(caller, "topic", name, ALL_TOPIC_OPERATIONS) for name in topics},
        of_cluster=allowed_operations(caller, "cluster", CLUSTER, ALL_CLUSTER_OPERATIONS) if may_see else 0,
    )


def _topics(view: BrokerView, decoded: DecodedMetadata) -> tuple[tuple[str, ...] | None, list[bytes]]:
    """Return the requested topic names (None for all), and the ids that no topic has."""
    if decoded.topics is None:
        return None, []
    names: list[str] = []
    unknown: list[bytes] = []
    for name, topic_id in decoded.topics:
        if topic_id is None:
            names.append(name or "")
            continue
        known = view.image.topic_by_id(topic_id)  # the name does not matter: the Java client sends an empty one
        if known is not None:
            names.append(known.name)
        else:
            unknown.append(topic_id_bytes(topic_id))
    return tuple(dict.fromkeys(names)), unknown


def encode_metadata(
    version: int,
    response: MetadataResponse,
    addresses: Mapping[BrokerId, AdvertisedAddress],
    unknown: list[bytes],
    wanted: AuthorizedOperations,
    refused: Sequence[bytes] = (),
) -> bytes:
    """Encode the response's body.

    ``addresses`` has the reachable brokers. ``unknown`` and ``refused`` are ids of missing and of unauthorized topics.
    """
    flexible = is_flexible(ApiKey.METADATA, version)
    tags = NO_TAGS if flexible else b""
    racks = {broker.broker_id: broker.rack for broker in response.brokers}
    pieces = [INT32.pack(0) if version >= 3 else b"", count(len(addresses), flexible)]
    for broker_id, address in addresses.items():
        pieces += (INT32.pack(broker_id), string(address.host, flexible), INT32.pack(address.port))
        pieces.append((nullable_string(racks.get(broker_id), flexible) if version >= 1 else b"") + tags)
    if version >= 2:
        pieces.append(nullable_string(response.cluster_id, flexible))
    if version >= 1:
        pieces.append(INT32.pack(advertised_controller(response, addresses)))
    pieces.append(count(len(response.topics) + len(unknown) + len(refused), flexible))
    operations = ALL_TOPIC_OPERATIONS if wanted.topics else UNKNOWN_OPERATIONS
    errors: list[int] = [ErrorCode.UNKNOWN_TOPIC_ID] * len(unknown)
    errors += [ErrorCode.TOPIC_AUTHORIZATION_FAILED] * len(refused)
    pieces += (
        _topic(version, flexible, topic, addresses, wanted.of_topics.get(topic.name, operations), errors)
        for topic in response.topics
    )
    pieces += (_nameless_topic(version, topic_id, ErrorCode.UNKNOWN_TOPIC_ID) for topic_id in unknown)
    pieces += (_nameless_topic(version, topic_id, ErrorCode.TOPIC_AUTHORIZATION_FAILED) for topic_id in refused)
    if 8 <= version <= 10:
        pieces.append(INT32.pack(wanted.of_cluster if wanted.cluster else UNKNOWN_OPERATIONS))
    if version >= 13:
        pieces.append(INT16.pack(ErrorCode.NONE))
    pieces.append(tags)
    return with_errors(b"".join(pieces), errors)


def _topic(
    version: int,
    flexible: bool,
    topic: TopicMetadata,
    addresses: Mapping[BrokerId, AdvertisedAddress],
    operations: int,
    errors: list[int],
) -> bytes:
    """Encode a topic, and add its errors to ``errors``."""
    if topic.configs and UndeleteMark.of(topic.configs):  # so that no group assigns it, and producers wait
        topic = replace(topic, error=ErrorCode.LEADER_NOT_AVAILABLE, partitions=())
    if topic.error:
        errors.append(topic.error)
    tags = NO_TAGS if flexible else b""
    pieces = [INT16.pack(topic.error), string(topic.name, flexible)]
    if version >= 10:
        pieces.append(NO_TOPIC_ID if topic.topic_id is None else topic_id_bytes(topic.topic_id))
    if version >= 1:
        pieces.append(b"\x01" if topic.name in INTERNAL_TOPICS else b"\x00")
    pieces.append(count(len(topic.partitions), flexible))
    pieces += (_partition(version, flexible, partition, addresses, errors) for partition in topic.partitions)
    if version >= 8:
        pieces.append(INT32.pack(operations))
    pieces.append(tags)
    return b"".join(pieces)


def _partition(
    version: int,
    flexible: bool,
    partition: PartitionMetadata,
    addresses: Mapping[BrokerId, AdvertisedAddress],
    errors: list[int],
) -> bytes:
    leader = partition.leader
    error, shown = int(ErrorCode.NONE), -1 if leader is None else int(leader)
    if leader is None:
        error = ErrorCode.LEADER_NOT_AVAILABLE
    elif leader not in addresses:
        error, shown = LISTENER_NOT_FOUND if version >= 6 else ErrorCode.LEADER_NOT_AVAILABLE, -1
    if error:
        errors.append(error)
    pieces = [INT16.pack(error), INT32.pack(partition.partition), INT32.pack(shown)]
    if version >= 7:
        pieces.append(INT32.pack(partition.leader_epoch))
    pieces += (int32s(partition.replicas, flexible), int32s(partition.isr, flexible))
    if version >= 5:
        offline = tuple(replica for replica in partition.replicas if replica not in addresses)
        pieces.append(int32s(offline, flexible))
    pieces.append(NO_TAGS if flexible else b"")
    return b"".join(pieces)


def _nameless_topic(version: int, topic_id: bytes, error: ErrorCode) -> bytes:
    """Encode the entry of a topic that was requested by id and has an error. Only flexible versions have ids."""
    name = nullable_string(None, flexible=True) if version >= 12 else string("", flexible=True)
    head = INT16.pack(error) + name + topic_id
    return head + b"\x00" + count(0, flexible=True) + INT32.pack(UNKNOWN_OPERATIONS) + NO_TAGS


def _encode_refusal(version: int, refused: ApiError) -> bytes:
    """Encode a Metadata response for a request that was refused as a whole.

    Versions below 13 have no error field. The response lists no brokers, so clients retry here or at another broker.
    """
    empty = MetadataResponse("", 0, BrokerId(0), None, 0, (), ())
    body = encode_metadata(version, empty, {}, [], AuthorizedOperations(topics=False, cluster=False))
    if version >= 13:
        body = body[:-3] + INT16.pack(refused.error) + NO_TAGS
    return with_errors(body, [refused.error])
