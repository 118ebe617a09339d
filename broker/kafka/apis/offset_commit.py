"""The requests OffsetCommit, OffsetFetch, OffsetDelete, AddOffsetsToTxn and TxnOffsetCommit."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from ottla.common.scheduling import AT_ONCE, map_in_turns
from ottla.log.model import LeaderEpoch, ProducerId
from ottla.protocol.committed_offsets import (
    CommitPartition,
    CommittedPartition,
    FetchedOffset,
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetFetchRequest,
    OffsetFetchResponse,
    OffsetPartition,
    TransactionOf,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import FindCoordinatorRequest, FindCoordinatorResponse
from ottla.protocol.message import MAX_REQUEST_PARTITIONS
from ottla.protocol.transactions import AddToTransactionRequest
from ottla.raft.metadata.image import MetadataImage, Topic

from ...coordinator.group.decision import INTERNAL_TOPIC
from ...coordinator.runtime import partition_of
from ...errors import ApiError
from ..codec.frames import RequestHeader
from ..codec.messages import ResponseFields, field, id_of, pieces, uuid_of
from ..request_context import BrokerView, KafkaClient, call_checked, check_bounds
from ..versions import JOINS_SINCE
from .small_commit import known_to_commits
from .transactions import call_coordinator

if TYPE_CHECKING:
    from ..codec import requests, responses

NAMED_MAX = 1_000
"""If a client names more partitions, all offsets of the group are fetched instead, which are usually fewer."""

CommitErrors = dict[tuple[str, int], ErrorCode]
"""Outcomes by topic and partition."""


class _ResolvedTopic(NamedTuple):
    """A requested topic. ``name`` is None for an unknown id. ``label`` has the field that names it in the response."""

    name: str | None
    label: ResponseFields


def _resolve_topic(view: BrokerView, topic: requests.OffsetsTopic) -> _ResolvedTopic:
    """Resolve a request's topic, which is identified by its name or, from version 10 on, by its id."""
    if not hasattr(topic, "topic_id"):
        return _ResolvedTopic(topic.name, {"name": topic.name})
    known = view.image.topic_by_id(id_of(topic.topic_id) or "")  # type: ignore[arg-type]
    return _ResolvedTopic(None if known is None else known.name, {"topic_id": topic.topic_id})


async def offset_commit(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.OffsetCommit
) -> responses.OffsetCommit:
    """Handle OffsetCommit."""
    generation = request.generation_id_or_member_epoch
    commit = OffsetCommitRequest(
        group_id=request.group_id,
        generation_id_or_member_epoch=None if generation < 0 else generation,
        member_id=request.member_id,
        partitions=(),
        group_instance_id=field(request, "group_instance_id"),
    )
    return await commit_all(view, request.topics, commit, partial(known_to_commits, version=header.version))


async def commit_all(
    view: BrokerView,
    topics: Sequence[requests.OffsetCommitTopic],
    commit: OffsetCommitRequest,
    known: Callable[[ErrorCode], ErrorCode],
) -> responses.OffsetCommit:
    """Commit the offsets of ``topics``. An invalid partition gets an error, and the others are still committed.

    ``known`` translates an error to one that the client's version knows.
    """
    partitions = sum(len(topic.partitions) for topic in topics)
    at_once = max(1, AT_ONCE * len(topics) // max(1, partitions, len(topics)))
    errors: CommitErrors = {}
    commits: list[CommitPartition] = []

    def check(topic: requests.OffsetCommitTopic) -> _ResolvedTopic:
        resolved = _resolve_topic(view, topic)
        if (name := resolved.name) is not None:
            for partition in topic.partitions:
                if error := _partition_error(view.image, name, partition):
                    errors[name, partition.partition_index] = error
                else:
                    commits.append(_commit(name, topic, partition))
        return resolved

    resolved_topics = await map_in_turns(check, topics, at_once)
    for some in pieces(commits, MAX_REQUEST_PARTITIONS):
        errors.update(await _committed(view, replace(commit, partitions=some), known))
    named = zip(topics, resolved_topics, strict=True)
    return {"topics": await map_in_turns(lambda each: _outcome(*each, errors), named, at_once)}


def _partition_error(image: MetadataImage, topic: str, partition: requests.OffsetCommitPartition) -> ErrorCode:
    if not _exists(image, topic, partition.partition_index):
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return ErrorCode.NONE


async def _committed(
    view: BrokerView, commit: OffsetCommitRequest, known: Callable[[ErrorCode], ErrorCode]
) -> CommitErrors:
    try:
        # Only Kafka clients may commit negative offsets, so the limits of the SDK's requests do not apply to these.
        check_bounds(
            replace(
                commit,
                partitions=tuple(replace(each, offset=0) if each.offset < 0 else each for each in commit.partitions),
            )
        )
        response = await view.call(commit, OffsetCommitResponse)
    except ApiError as refused:
        response = OffsetCommitResponse(refused.error)
    if response.error is not ErrorCode.NONE:
        error = known(response.error)
        return {(each.topic, each.partition): error for each in commit.partitions}
    return _errors(response.partitions)


def _commit(name: str, topic: requests.OffsetCommitTopic, partition: requests.OffsetCommitPartition) -> CommitPartition:
    epoch = field(partition, "committed_leader_epoch", -1)
    return CommitPartition(
        topic=name,
        partition=partition.partition_index,
        offset=partition.committed_offset,
        leader_epoch=None if epoch < 0 else LeaderEpoch(epoch),
        metadata=partition.committed_metadata or "",
        topic_id=id_of(field(topic, "topic_id")),
    )


def _errors(done: Iterable[CommittedPartition]) -> CommitErrors:
    return {(each.topic, each.partition): each.error for each in done}


def _outcome(
    topic: requests.OffsetCommitTopic | requests.OffsetDeleteTopic, resolved: _ResolvedTopic, errors: CommitErrors
) -> ResponseFields:
    def error_of(number: int) -> ErrorCode:
        return (
            ErrorCode.UNKNOWN_TOPIC_ID if resolved.name is None else errors.get((resolved.name, number), ErrorCode.NONE)
        )

    numbers = (partition.partition_index for partition in topic.partitions)
    return {**resolved.label, "partitions": [{"partition_index": n, "error_code": error_of(n)} for n in numbers]}


async def offset_fetch(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.OffsetFetch
) -> Callable[[], responses.OffsetFetch]:
    """Handle OffsetFetch for one group or, from version 8 on, for several (KIP-709). Null topics mean all topics."""
    stable = bool(field(request, "require_stable"))
    if not hasattr(request, "groups"):
        return await _fetched(view, header, request.topics, request.group_id, "", -1, stable)
    found = [
        await _fetched(
            view,
            header,
            group.topics,
            group.group_id,
            field(group, "member_id"),
            field(group, "member_epoch", -1),
            stable,
        )
        for group in request.groups
    ]
    group_ids = [group.group_id for group in request.groups]
    return lambda: {
        "groups": [{"group_id": group_id, **fetched()} for group_id, fetched in zip(group_ids, found, strict=True)]
    }


async def _fetched(
    view: BrokerView,
    header: RequestHeader,
    requested: Sequence[requests.OffsetFetchTopic] | None,
    group_id: str,
    member_id: str | None,
    epoch: int,
    stable: bool,
) -> Callable[[], responses.OffsetFetch]:
    """Fetch a group's offsets. Returns a function that builds the response, so that this slow part can be deferred."""
    resolved_topics = await map_in_turns(partial(_resolve_topic, view), requested or ())
    wanted = None if requested is None else _wanted(resolved_topics, requested)
    fetch = OffsetFetchRequest(
        group_id, wanted, member_id or "", None if epoch < 0 else epoch, stable, with_negative=True, with_inactive=False
    )
    response = await call_checked(view, fetch, OffsetFetchResponse)
    error, offsets, known = response.error, response.partitions, view.image.topics

    def build() -> responses.OffsetFetch:
        if requested is None:
            topics = _all_offsets(known, offsets, by_id=header.version >= 10)
        else:
            topics = _requested_offsets(resolved_topics, requested, offsets, error)
        return {"error_code": error, "topics": topics}

    return build


def _wanted(
    resolved_topics: Sequence[_ResolvedTopic], topics: Sequence[requests.OffsetFetchTopic]
) -> tuple[OffsetPartition, ...] | None:
    """Return the partitions to fetch. Above NAMED_MAX it returns None, which fetches all offsets of the group."""
    if sum(len(topic.partition_indexes) for topic in topics) > NAMED_MAX:
        return None
    return tuple(
        OffsetPartition(resolved.name, number)
        for resolved, topic in zip(resolved_topics, topics, strict=True)
        if resolved.name is not None
        for number in topic.partition_indexes
        if number >= 0
    )


def _all_offsets(known: Mapping[str, Topic], offsets: Sequence[FetchedOffset], by_id: bool) -> list[ResponseFields]:
    topics: dict[str, list[FetchedOffset]] = {}
    for offset in offsets:
        topics.setdefault(offset.topic, []).append(offset)
    if by_id:
        return [
            {"topic_id": uuid_of(known[name].topic_id), "partitions": map(_offset, found)}
            for name, found in topics.items()
            if name in known
        ]
    return [{"name": name, "partitions": map(_offset, found)} for name, found in topics.items()]


def _requested_offsets(
    resolved_topics: Sequence[_ResolvedTopic],
    topics: Sequence[requests.OffsetFetchTopic],
    offsets: Sequence[FetchedOffset],
    error: ErrorCode,
) -> list[ResponseFields]:
    found = {(offset.topic, offset.partition): offset for offset in offsets}

    def offset(resolved: _ResolvedTopic, number: int) -> ResponseFields:
        if resolved.name is None:
            return _offset(FetchedOffset("", number, error=ErrorCode.UNKNOWN_TOPIC_ID))
        nothing = FetchedOffset(resolved.name, number, error=error)
        return _offset(found.get((resolved.name, number), nothing))

    return [
        {**resolved.label, "partitions": map(partial(offset, resolved), topic.partition_indexes)}
        for resolved, topic in zip(resolved_topics, topics, strict=True)
    ]


def _offset(found: FetchedOffset) -> ResponseFields:
    return {
        "partition_index": found.partition,
        "committed_offset": -1 if found.offset is None else found.offset,
        "committed_leader_epoch": -1 if found.leader_epoch is None else found.leader_epoch,
        "metadata": found.metadata,
        "error_code": found.error,
    }


async def offset_delete(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.OffsetDelete
) -> responses.OffsetDelete:
    """Handle OffsetDelete (KIP-496)."""
    resolved_topics = [_resolve_topic(view, topic) for topic in request.topics]
    named = [OffsetPartition(t.name, p.partition_index) for t in request.topics for p in t.partitions]
    partitions = tuple(each for each in named if _exists(view.image, each.topic, each.partition))
    unknown = {(each.topic, each.partition): ErrorCode.UNKNOWN_TOPIC_OR_PARTITION for each in named}
    response = await call_checked(view, OffsetDeleteRequest(request.group_id, partitions), OffsetDeleteResponse)
    errors = unknown | _errors(response.partitions)
    topics = [_outcome(*each, errors) for each in zip(request.topics, resolved_topics, strict=True)]
    return {"error_code": response.error, "topics": [] if response.error else topics}


def _exists(image: MetadataImage, name: str, partition: int) -> bool:
    topic = image.topics.get(name)
    return topic is not None and 0 <= partition < len(topic.partitions)


# --- offsets in transactions (KIP-98, KIP-447) ------------------------------------------------------------------------

LOADING_SINCE = 2
"""First version of TxnOffsetCommit whose clients know COORDINATOR_LOAD_IN_PROGRESS."""
ABORTABLE_SINCE = 4
"""First version of TxnOffsetCommit whose clients know TRANSACTION_ABORTABLE."""


async def add_offsets_to_txn(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.AddOffsetsToTxn
) -> responses.AddOffsetsToTxn:
    """Handle AddOffsetsToTxn: add the partition that stores the group's offsets to the transaction."""
    find = FindCoordinatorRequest((request.group_id,))  # creates the internal topic if needed
    [found] = (await view.call(find, FindCoordinatorResponse, checked=True)).coordinators
    if found.error is not ErrorCode.NONE:
        return {"error_code": found.error}
    partition = partition_of(request.group_id, len(view.image.topics[INTERNAL_TOPIC].partitions))
    internal_request = AddToTransactionRequest(
        request.transactional_id,
        ProducerId(request.producer_id),
        request.producer_epoch,
        ((INTERNAL_TOPIC, partition),),
    )
    error = (await call_coordinator(view, header, internal_request)).error
    if not error:
        view.end_txn_fence.added(internal_request.transactional_id, caller)
    return {"error_code": error}


async def txn_offset_commit(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.TxnOffsetCommit
) -> responses.TxnOffsetCommit:
    """Handle TxnOffsetCommit. Before version 3, the request has no member id and generation."""
    generation = field(request, "generation_id_or_member_epoch", -1)
    commit = OffsetCommitRequest(
        group_id=request.group_id,
        generation_id_or_member_epoch=None if generation < 0 else generation,
        member_id=field(request, "member_id", ""),
        partitions=(),
        group_instance_id=field(request, "group_instance_id"),
        transaction=TransactionOf(
            request.transactional_id,
            ProducerId(request.producer_id),
            request.producer_epoch,
            begins=header.version >= JOINS_SINCE[header.key],
        ),
    )
    return await commit_all(view, request.topics, commit, partial(_known, version=header.version))


def _known(error: ErrorCode, version: int) -> ErrorCode:
    """Map an error to one that this TxnOffsetCommit version can return. Producers know no errors of KIP-848 groups."""
    if error in (ErrorCode.STALE_MEMBER_EPOCH, ErrorCode.GROUP_ID_NOT_FOUND):
        return ErrorCode.ILLEGAL_GENERATION
    if error is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS and version < LOADING_SINCE:
        return ErrorCode.COORDINATOR_NOT_AVAILABLE
    if error is ErrorCode.TRANSACTION_ABORTABLE and version < ABORTABLE_SINCE:
        return ErrorCode.INVALID_TXN_STATE
    return error
