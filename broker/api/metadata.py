"""The request Metadata: brokers, topics and leaders from one metadata image. Missing topics can be created."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import msgspec

from ottla.protocol.admin import CreateTopicRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import BrokerEndpoint, MetadataRequest, MetadataResponse, PartitionMetadata, TopicMetadata
from ottla.raft.metadata.image import ANY_REPLICA, HTTP_EXTERNAL, KAFKA, KAFKA_EXTERNAL, Broker, MetadataImage, Topic
from ottla.raft.metadata.topic_decisions import topic_name_error

from ..errors import ApiError, missing_topic
from ..peers.controller_channel import ControllerUnavailable
from ..replication.log_configs import retention_ms_of
from ..replication.replica_manager import ReplicaManager
from .topics import TopicsApi

# --- encoded topics ---------------------------------------------------------------------------------------------------
# Topics in metadata responses are encoded once for all clients.

PACKED_BYTES_MAX = 8 << 20
"""The size limit of the cache. A partition takes about 20 bytes, so all partitions of the largest cluster fit."""


class EncodedTopicCache:
    """A cache of encoded topics. A topic is encoded again only after it has changed."""

    def __init__(self) -> None:
        self._kept: dict[str, tuple[Topic, int | None, msgspec.Raw]] = {}
        self._bytes = 0

    def prune(self, topics: Mapping[str, Topic]) -> None:
        """Drop the entries of deleted topics, once there are half as many of them as existing ``topics``."""
        if 2 * len(self._kept) > 3 * len(topics):
            for name in [each for each in self._kept if each not in topics]:
                self._bytes -= len(memoryview(self._kept.pop(name)[-1]))

    def pack(self, topic: Topic, retention_ms: int | None = None) -> msgspec.Raw:
        """Return the topic's metadata encoded as MessagePack, from the cache if the topic has not changed."""
        known, known_ms, packed = self._kept.get(topic.name, (None, None, msgspec.Raw()))
        if known is topic and known_ms == retention_ms:
            return packed
        self._bytes -= len(memoryview(packed))
        packed = msgspec.Raw(msgspec.msgpack.encode(describe_topic(topic, retention_ms)))
        size = len(memoryview(packed))
        if self._bytes + size > PACKED_BYTES_MAX:
            self._kept.clear()
            self._bytes = 0
        self._kept[topic.name] = topic, retention_ms, packed
        self._bytes += size
        return packed


def describe_topic(topic: Topic, retention_ms: int | None = None) -> TopicMetadata:
    """Return one topic's metadata as clients get it."""
    return TopicMetadata(
        error=ErrorCode.NONE,
        name=topic.name,
        topic_id=topic.topic_id,
        partitions=tuple(
            PartitionMetadata(
                partition=number,
                leader=state.leader,
                leader_epoch=state.leader_epoch,
                partition_epoch=state.partition_epoch,
                replicas=state.replicas,
                isr=state.isr,
                elr=state.elr,
                last_known_leader=None if state.last_known_leader == ANY_REPLICA else state.last_known_leader,
                adding=state.adding,
                removing=state.removing,
                pinned=state.pinned,
                move=state.move,
                gains_replicas=state.gains_replicas,
            )
            for number, state in enumerate(topic.partitions)
        ),
        configs=dict(topic.configs),
        retention_ms=retention_ms,
    )


# --- request handler --------------------------------------------------------------------------------------------------

PARTITIONS_AT_ONCE = 2_000
"""Other tasks run after so many topics and partitions of a response, which take a few milliseconds."""
INDEX_WAIT_S = 5.0
"""How long a request waits until this node has applied the metadata index that it names."""


class MetadataApi:
    """Handles Metadata requests.

    ``quorum`` returns the quorum leader's node id (or None) and the term. ``barrier`` returns the current metadata
    index. ``wait_applied`` waits until this node has applied an index, or raises TimeoutError.
    """

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        topics: TopicsApi,
        quorum: Callable[[], tuple[int | None, int]],
        wait_applied: Callable[[int, float], Awaitable[None]],
        barrier: Callable[[float], Awaitable[int]],
        auto_create: bool,
        time_bounds: Callable[[], tuple[int, int] | None] = lambda: None,
    ) -> None:
        self._manager = manager
        self._topics = topics
        self._quorum = quorum
        self._time_bounds = time_bounds
        self._wait_applied = wait_applied
        self._barrier = barrier
        self._auto_create = auto_create
        self._packed = EncodedTopicCache()

    async def metadata(self, request: MetadataRequest, *, packed: bool = False) -> MetadataResponse:
        """Return the cluster's metadata, and create missing topics if the request and the settings allow it.

        With ``packed``, the topics are pre-encoded bytes from a cache: the caller can send them, but not read them.
        Raises ApiError if this node does not reach the requested metadata index in time.
        """
        wanted = request.min_metadata_index
        if request.current:
            try:
                wanted = max(wanted, await self._barrier(INDEX_WAIT_S))
            except ControllerUnavailable as unavailable:
                raise ApiError(ErrorCode.REQUEST_TIMED_OUT, str(unavailable)) from None
        if wanted > self._manager.image.index:
            try:
                await self._wait_applied(wanted, INDEX_WAIT_S)
            except TimeoutError:
                raise ApiError(
                    ErrorCode.REQUEST_TIMED_OUT, "this node does not have the requested metadata yet; try another one"
                ) from None
        self._packed.prune(self._manager.image.topics)
        failures = await self._create_missing(request)
        return await self._response(
            request, self._manager.image, failures, self._packed.pack if packed else describe_topic
        )

    async def exists_now(self, topic: str) -> bool:
        """Return whether a topic exists, by the quorum's newest metadata. Raises ApiError."""
        await self.metadata(MetadataRequest((), current=True))
        return topic in self._manager.image.topics

    async def _create_missing(self, request: MetadataRequest) -> dict[str, ApiError]:
        failures: dict[str, ApiError] = {}
        if not (self._auto_create and request.allow_auto_create) or request.topics is None:
            return failures
        for name in request.topics:
            if name not in self._manager.image.topics:
                try:
                    await self._topics.create(CreateTopicRequest(name), auto_created=True)
                except ApiError as refused:
                    failures[name] = refused
                    if refused.error is ErrorCode.REQUEST_TIMED_OUT:
                        break  # there is no controller, and each further topic would wait as long
        return failures

    async def _response(
        self,
        request: MetadataRequest,
        image: MetadataImage,
        failures: dict[str, ApiError],
        describe: Callable[[Topic, int | None], Any],
    ) -> MetadataResponse:
        leader, term = self._quorum()
        names = sorted(image.topics) if request.topics is None else request.topics
        topics, described = [], 0
        retention_ms = retention_ms_of(image, self._manager.local)
        for name in names:
            if described >= PARTITIONS_AT_ONCE:
                described = 0
                await asyncio.sleep(0)
            topic = image.topics.get(name)
            if topic is None:
                topics.append(_missing(name, failures.get(name)))
            else:
                topics.append(describe(topic, retention_ms(topic)))
            described += 1 if topic is None else 1 + len(topic.partitions)
        return MetadataResponse(
            cluster_id=image.cluster_id or "",
            metadata_index=image.index,
            node_id=self._manager.local,
            quorum_leader=leader,  # type: ignore[arg-type]
            quorum_term=term,
            brokers=tuple(_endpoint(broker) for _, broker in sorted(image.brokers.items())),
            topics=tuple(topics),
            time_ms=self._time_bounds(),
            site=image.site,
        )


def _missing(name: str, failure: ApiError | None) -> TopicMetadata:
    if failure is not None:
        return TopicMetadata(failure.error, name, None, message=str(failure), info=failure.info)
    if (reason := topic_name_error(name)) is not None:
        return TopicMetadata(ErrorCode.INVALID_TOPIC_EXCEPTION, name, None, message=reason)
    missing = missing_topic(name)
    return TopicMetadata(missing.error, name, None, message=str(missing), info=missing.info)


def _endpoint(broker: Broker) -> BrokerEndpoint:
    kafka, external = broker.listener(KAFKA), broker.listener(KAFKA_EXTERNAL)
    http = broker.listener(HTTP_EXTERNAL)
    return BrokerEndpoint(
        broker_id=broker.broker_id,
        host=broker.host,
        port=broker.port,
        rack=broker.rack,
        fenced=broker.fenced,
        draining=broker.draining,
        broker_epoch=broker.broker_epoch,
        drained=broker.drained,
        degraded=broker.degradation is not None,
        kafka_port=None if kafka is None else kafka.port,
        kafka_host="" if kafka is None else kafka.host,
        kafka_external=None if external is None else (external.host, external.port),
        machine=broker.machine,
        http_external=None if http is None else (http.host, http.port),
    )
