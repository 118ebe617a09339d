"""The requests ShareFetch and ShareAcknowledge: share consumers acquire and acknowledge records (KIP-932)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Any, NamedTuple

from ottla.log.model import BrokerId, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.image import CONSUME, MetadataImage

from ...errors import ApiError
from ...peers.coordinator_messages import SharePartitionKey
from ...share.record_states import AcknowledgeType, AcquiredRange
from ...share.share_partition_manager import AcknowledgementBatch, ShareFetch, ShareFetchResult
from ..codec.frames import RequestHeader
from ..codec.messages import ResponseFields, duration, field, id_of, milliseconds, uuid_of
from ..enforcement import require
from ..request_context import FINAL, FIRST, BrokerView, KafkaClient, ShareSession
from ..throttling import gate_of, pause

if TYPE_CHECKING:
    from ..codec import requests, responses

MEMBER_MAX = 36
RESPONSE_BYTES_MAX = 4 << 20
JOBS_MAX = 10_000
BATCHES = 0
"""The acquire mode in which a member accepts extra records to get whole batches. Old versions know no other."""
GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
"""Types of acknowledgements. A gap is an offset for which the member has got no record."""
_ACKNOWLEDGE_TYPES = {
    GAP: AcknowledgeType.ACK,
    ACCEPT: AcknowledgeType.ACK,
    RELEASE: AcknowledgeType.RETRY,
    REJECT: AcknowledgeType.REJECT,
    RENEW: AcknowledgeType.RENEW,
}
_HIDDEN = frozenset(
    {ErrorCode.COORDINATOR_NOT_AVAILABLE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.CORRUPT_MESSAGE}
)
"""Transient errors of a partition that the Java client does not expect. It gets no records instead."""


class PartitionAcknowledgements(NamedTuple):
    """A member's acknowledgements for one partition. ``error`` is set if they are invalid or not authorized."""

    key: SharePartitionKey
    acknowledgements: list[AcknowledgementBatch]
    error: ErrorCode = ErrorCode.NONE


async def share_fetch(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.ShareFetch
) -> responses.ShareFetch:
    """Handle ShareFetch: apply a member's acknowledgements, and acquire further records for it."""
    group, member, epoch = request.group_id or "", request.member_id or "", request.share_session_epoch
    try:
        acks = _checked_acks(request, group, member)
        session = _session(view, caller, (group, member), epoch)
    except ApiError as refused:
        return _refusal(refused)
    _update(session, request)
    keys = _keys(group, session)
    denied = _denied(view, caller, keys)
    acks = [PartitionAcknowledgements(ack.key, [], denied[ack.key].error) if ack.key in denied else ack for ack in acks]
    acknowledgements = [each for ack in acks for each in ack.acknowledgements]
    if epoch == FINAL:
        errors = await view.api.queues.acknowledge(acknowledgements)
        await view.api.queues.release(keys, member)
        return _fetch_response(view, caller, group, {}, {}, _ack_errors(acks, errors))
    fetch = _plan_fetch(view, caller, request, keys, denied)
    try:
        fetched = await _acquire_while_authorized(view, caller, group, fetch, acknowledgements)
    except ApiError as refused:
        if refused.error is not ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            return _refusal(refused)
        fetched = ShareFetchResult([], _denied(view, caller, fetch.keys), [], (refused.error,) * len(acknowledgements))
    view.api.jobs.note_delivered(fetched, caller.name or caller.identify())
    records = {
        each.share_partition.key: (each.acquired_ranges, b"".join(each.batches)) for each in fetched.acquired_records
    }
    if view.api.meter.is_set:
        gate = gate_of(view, caller, CONSUME)
        gate.spend(sum(len(batches) for _, batches in records.values()))
        pause(caller, gate.take_pause_s())
    failed = {key: error for key, error in fetched.refused.items() if error.error not in _HIDDEN} | denied
    return _fetch_response(view, caller, group, records, failed, _ack_errors(acks, fetched.acknowledged))


def _checked_acks(request: requests.ShareFetch, group: str, member: str) -> list[PartitionAcknowledgements]:
    """Validate a ShareFetch, and return its acknowledgements. Raises ApiError."""
    renews = field(request, "is_renew_ack", default=False)
    _check(group, member)
    if renews and (milliseconds(request.max_wait) or request.min_bytes or request.max_bytes or request.max_records):
        raise ApiError(ErrorCode.INVALID_REQUEST, "a request that renews locks fetches nothing")
    acks = _acks(group, member, request.topics, renews=renews)
    if request.share_session_epoch == FIRST and acks:
        raise ApiError(ErrorCode.INVALID_REQUEST, "a first request has nothing to acknowledge")
    return acks


def _plan_fetch(
    view: BrokerView,
    caller: KafkaClient,
    request: requests.ShareFetch,
    keys: Sequence[SharePartitionKey],
    denied: Mapping[SharePartitionKey, ApiError],
) -> ShareFetch:
    """Return from which partitions to acquire records, how many, and how long to wait for them."""
    only_acknowledges, bytes_max = field(request, "is_renew_ack", default=False), int(request.max_bytes)
    if view.api.meter.is_set and not only_acknowledges:
        # Acquired records must be delivered. So a member pays in advance for a few, and afterwards for larger ones.
        gate = gate_of(view, caller, CONSUME)
        if (size := gate.advance_bytes()) is not None:
            only_acknowledges, bytes_max = not gate.reserve(size), min(bytes_max, size)
    return ShareFetch(
        tuple(key for key in keys if key not in denied),
        request.member_id or "",
        0 if only_acknowledges else min(request.max_records, JOBS_MAX) if request.max_records > 0 else JOBS_MAX,
        min(bytes_max, view.api.memory.response_bytes_max(), RESPONSE_BYTES_MAX),
        0 if only_acknowledges or denied else milliseconds(request.max_wait) / 1000,
        careful=True,
        whole_batches=field(request, "share_acquire_mode", BATCHES) == BATCHES,
    )


def _denied(
    view: BrokerView, caller: KafkaClient, keys: Sequence[SharePartitionKey]
) -> dict[SharePartitionKey, ApiError]:
    if not caller.evaluates_acls:
        return {}
    topics = filter(None, map(view.image.topic_by_id, {key.topic_id for key in keys}))
    denied = {topic.topic_id for topic in topics if not caller.is_permitted("read", "topic", topic.name)}
    refused = ApiError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, f"{caller.principal} may not read this topic")
    return {key: refused for key in keys if key.topic_id in denied}


async def _acquire_while_authorized(
    view: BrokerView, caller: KafkaClient, group: str, fetch: ShareFetch, acknowledgements: list[AcknowledgementBatch]
) -> ShareFetchResult:
    """Acquire records. Raises ApiError if the client loses a permission meanwhile."""

    def authorize() -> None:
        require(caller, "read", "group", group)
        for refused in _denied(view, caller, fetch.keys).values():
            raise refused

    if caller.access is None:
        return await view.api.queues.acquire(fetch, acknowledgements)
    with caller.access.in_flight.while_authorized(authorize):
        return await view.api.queues.acquire(fetch, acknowledgements)


async def share_acknowledge(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.ShareAcknowledge
) -> responses.ShareAcknowledge:
    """Handle ShareAcknowledge: apply a member's acknowledgements without fetching."""
    group, member, epoch = request.group_id or "", request.member_id or "", request.share_session_epoch
    try:
        _check(group, member)
        if epoch == FIRST:
            raise ApiError(ErrorCode.INVALID_SHARE_SESSION_EPOCH, "a session does not begin with acknowledgements")
        session = view.share_sessions.use(caller, (group, member), epoch)
        acks = _acks(group, member, request.topics, renews=field(request, "is_renew_ack", default=False))
    except ApiError as refused:
        return _refusal(refused)
    errors = await view.api.queues.acknowledge([each for ack in acks for each in ack.acknowledgements])
    if epoch == FINAL:
        await view.api.queues.release(_keys(group, session), member)
    found = _ack_errors(acks, errors)
    leaders = {key: ApiError(error, "") for key, error in found.items() if error is ErrorCode.NOT_LEADER_OR_FOLLOWER}
    partitions = {
        key: {"partition_index": key.partition, "error_code": error, "current_leader": _leader(view.image, key)}
        for key, error in found.items()
    }
    return {
        "error_code": ErrorCode.NONE,
        "error_message": None,
        "acquisition_lock_timeout": duration(int(view.api.queues.limits(group).lock_s * 1000)),
        "responses": _by_topic(partitions),
        "node_endpoints": _endpoints(view, caller, leaders),
    }


def _check(group: str, member: str) -> None:
    if not group or not 0 < len(member) <= MEMBER_MAX:
        raise ApiError(ErrorCode.INVALID_REQUEST, "the request needs a group, and a member id of up to 36 characters")


def _session(view: BrokerView, caller: KafkaClient, name: tuple[str, str], epoch: int) -> ShareSession:
    return view.share_sessions.open(caller, name) if epoch == FIRST else view.share_sessions.use(caller, name, epoch)


def _update(session: ShareSession, request: requests.ShareFetch) -> None:
    for forgotten in request.forgotten_topics_data:
        for number in forgotten.partitions:
            session.partitions.pop(TopicIdPartition(id_of(forgotten.topic_id) or "", number), None)  # type: ignore[arg-type]
    for topic in request.topics:
        for partition in topic.partitions:
            key = TopicIdPartition(id_of(topic.topic_id) or "", partition.partition_index)  # type: ignore[arg-type]
            session.partitions[key] = None


def _keys(group: str, session: ShareSession) -> tuple[SharePartitionKey, ...]:
    """Return the session's partitions, rotated with each request so that none starves."""
    partitions = list(session.partitions)
    turn = session.next_epoch % len(partitions) if partitions else 0
    return tuple(SharePartitionKey(group, *each) for each in partitions[turn:] + partitions[:turn])


# --- acknowledgements ------------------------------------------------------------------------------------------------


def _acks(
    group: str, member: str, topics: Sequence[requests.ShareTopic], *, renews: bool
) -> list[PartitionAcknowledgements]:
    found = []
    for topic in topics:
        for partition in topic.partitions:
            if not partition.acknowledgement_batches:
                continue
            key = SharePartitionKey(group, id_of(topic.topic_id) or "", partition.partition_index)  # type: ignore[arg-type]
            try:
                acknowledgements = list(
                    _acknowledgements(key, member, partition.acknowledgement_batches, renews=renews)
                )
                found.append(PartitionAcknowledgements(key, acknowledgements))
            except ValueError:
                found.append(PartitionAcknowledgements(key, [], ErrorCode.INVALID_REQUEST))
    return found


def _acknowledgements(
    key: SharePartitionKey, member: str, batches: Sequence[requests.ShareAcknowledgementBatch], *, renews: bool
) -> Iterator[AcknowledgementBatch]:
    """Split Kafka's acknowledgement batches into offset ranges of one type each. Raises ValueError if invalid."""
    before = -1
    for batch in batches:
        first, last, types = batch.first_offset, batch.last_offset, batch.acknowledge_types
        if not before < first <= last or last - first >= JOBS_MAX or len(types) not in (1, last - first + 1):
            raise ValueError("offsets that do not rise, or not as many types as offsets")
        if any(kind not in _ACKNOWLEDGE_TYPES or (kind == RENEW and not renews) for kind in types):
            raise ValueError("an unknown type")
        before = last
        if len(types) == 1:
            yield AcknowledgementBatch(key, first, last, _ACKNOWLEDGE_TYPES[types[0]], member=member)
            continue
        for kind, group in groupby(enumerate(types, first), key=lambda each: each[1]):
            offsets = [offset for offset, _ in group]
            yield AcknowledgementBatch(key, offsets[0], offsets[-1], _ACKNOWLEDGE_TYPES[kind], member=member)


def _ack_errors(
    acks: Sequence[PartitionAcknowledgements], errors: Sequence[ErrorCode]
) -> dict[SharePartitionKey, ErrorCode]:
    """Return the result for each partition: the first error of its acknowledgements."""
    left = iter(errors)
    found = {}
    for ack in acks:
        results = [next(left) for _ in ack.acknowledgements]
        found[ack.key] = ack.error or next((error for error in results if error), ErrorCode.NONE)
    return found


# --- responses --------------------------------------------------------------------------------------------------------


def _refusal(refused: ApiError) -> responses.ShareFetch:
    return {
        "error_code": refused.error,
        "error_message": str(refused),
        "acquisition_lock_timeout": duration(0),
        "responses": (),
        "node_endpoints": (),
    }


def _fetch_response(
    view: BrokerView,
    caller: KafkaClient,
    group: str,
    records: Mapping[SharePartitionKey, tuple[Sequence[AcquiredRange], bytes]],
    refused: Mapping[SharePartitionKey, ApiError],
    acknowledged: Mapping[SharePartitionKey, ErrorCode],
) -> responses.ShareFetch:
    image = view.image
    partitions = {}
    for key in dict.fromkeys((*records, *refused, *acknowledged)):
        acquired, data = records.get(key, ((), b""))
        error = refused.get(key)
        partitions[key] = {
            "partition_index": key.partition,
            "error_code": ErrorCode.NONE if error is None else error.error,
            "error_message": None if error is None else str(error),
            "acknowledge_error_code": acknowledged.get(key, ErrorCode.NONE),
            "acknowledge_error_message": None,
            "current_leader": _leader(image, key),
            "records": data,
            "acquired_records": [
                {"first_offset": each.first, "last_offset": each.last, "delivery_count": each.attempt}
                for each in acquired
            ],
        }
    return {
        "error_code": ErrorCode.NONE,
        "error_message": None,
        "acquisition_lock_timeout": duration(int(view.api.queues.limits(group).lock_s * 1000)),
        "responses": _by_topic(partitions),
        "node_endpoints": _endpoints(view, caller, refused),
    }


def _by_topic(partitions: Mapping[SharePartitionKey, Any]) -> list[ResponseFields]:
    topics: dict[Any, list[Any]] = {}
    for key, fields in partitions.items():
        topics.setdefault(key.topic_id, []).append(fields)
    return [{"topic_id": uuid_of(topic_id or None), "partitions": found} for topic_id, found in topics.items()]


def _leader(image: MetadataImage, key: SharePartitionKey) -> dict[str, int]:
    state = image.partition(key.topic_id, key.partition)
    if state is None or state.leader is None:
        return {"leader_id": -1, "leader_epoch": -1}
    return {"leader_id": state.leader, "leader_epoch": state.leader_epoch}


def _endpoints(
    view: BrokerView, caller: KafkaClient, refused: Mapping[SharePartitionKey, ApiError]
) -> list[ResponseFields]:
    """Return the addresses of the leaders to which the client should send its requests instead."""
    leaders: dict[BrokerId, None] = {}
    for key, error in refused.items():
        leader = _leader(view.image, key)["leader_id"]
        if error.error is ErrorCode.NOT_LEADER_OR_FOLLOWER and leader >= 0:
            leaders[BrokerId(leader)] = None
    found = {leader: view.address(caller, leader) for leader in leaders}
    return [
        {"node_id": leader, "host": address.host, "port": address.port, "rack": None}
        for leader, address in found.items()
        if address is not None
    ]
