"""The requests CreateTopics, DeleteTopics and CreatePartitions."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from itertools import product, starmap
from typing import TYPE_CHECKING
from uuid import UUID

from ottla.common.owners import OWNER
from ottla.common.reasons import Reason, reason_of
from ottla.log.model import BrokerId
from ottla.protocol.admin import (
    CreatePartitionsRequest,
    CreateTopicRequest,
    DeleteTopicRequest,
    DescribeConfigsRequest,
    DescribeConfigsResponse,
    TopicChanged,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import pieces
from ottla.raft.metadata.image import MUTATIONS

from ...errors import ApiError
from ..codec.frames import RequestHeader
from ..codec.messages import ResponseFields, id_of, repeated, uuid_of
from ..request_context import BrokerView, KafkaClient, failed
from ..throttling import charge, check_mutations
from .configs import CHANGES_AT_ONCE, config_source
from .describe_cluster import METADATA_TOPIC

if TYPE_CHECKING:
    from ..codec import requests, responses


class _DryRun:
    """Sums the new partitions of a validate-only request, because the quorum checks each topic alone against limits."""

    def __init__(self, view: BrokerView) -> None:
        self._api = view.api
        self._partitions = self._replicas = 0

    def add(self, partitions: int, replication_factor: int) -> None:
        """Count the new partitions of a topic. Raises ApiError if the request's total exceeds the limits."""
        total, replicas = self._partitions + partitions, self._replicas + partitions * replication_factor
        if self._partitions:
            self._api.topics.check_sum(total, replicas)
        self._partitions, self._replicas = total, replicas


async def create_topics(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.CreateTopics
) -> responses.CreateTopics:
    """Handle CreateTopics."""
    twice: set[str] = repeated(topic.name for topic in request.topics)
    dry_run, spellings = _DryRun(view), dict[str, str]()

    async def create(topic: requests.CreatableTopic) -> ResponseFields:
        try:
            if topic.name in twice:
                raise _named_twice()
            _refuse_name(topic.name, view.image.topics)
            _refuse_name(topic.name, {spellings.setdefault(topic.name.replace(".", "_"), topic.name): None})
            wanted = _creation(topic, validate_only=request.validate_only)
            check_mutations(view, caller, header)
            created = await view.call(wanted, TopicChanged)
            charge(view, caller, MUTATIONS, 0 if request.validate_only else created.partitions)
            if request.validate_only:
                dry_run.add(created.partitions, created.replication_factor)
            return await _created(view, created, wanted)
        except ApiError as refused:
            return _not_created(topic.name, refused)

    results = await _each(view, create, request.topics, validate_only=request.validate_only)
    return {"topics": _once(results, twice)}


async def _each[T](
    view: BrokerView, change: Callable[[T], Awaitable[ResponseFields]], topics: Iterable[T], *, validate_only: bool
) -> list[ResponseFields]:
    """Run ``change`` for each topic: concurrently, except in a dry run or under a controller mutation quota."""
    results: list[ResponseFields] = []
    for some in pieces(topics, 1 if validate_only or view.api.meter.counts_mutations else CHANGES_AT_ONCE):
        results += await asyncio.gather(*map(change, some))
    return results


def _refuse_name(name: str, topics: Mapping[str, object]) -> None:
    """Raise ApiError if ``name`` is that of Kafka's metadata log, or collides with one of ``topics``.

    Kafka's metrics have "_" for "." in names, so a cluster with both ``a.b`` and ``a_b`` cannot be copied to Kafka.
    """
    if name == METADATA_TOPIC:
        raise ApiError(ErrorCode.INVALID_REQUEST, f"{name} is the name of the metadata log")
    if name in topics or ("." not in name and "_" not in name):
        return
    letters = [("._" if letter in "._" else letter) for letter in name]
    has_few_spellings = 2 ** (name.count(".") + name.count("_")) < len(topics)
    for other in map("".join, product(*letters)) if has_few_spellings else topics:
        if other in topics and other.replace(".", "_") == name.replace(".", "_"):
            raise ApiError(
                ErrorCode.INVALID_TOPIC_EXCEPTION, f"{name} collides with the topic {other} in Kafka's metrics"
            )


def _named_twice() -> ApiError:
    return ApiError(ErrorCode.INVALID_REQUEST, "the topic is in the request twice")


def _once(results: list[ResponseFields], twice: set[str]) -> list[ResponseFields]:
    repeats = {result["name"]: result for result in results if result["name"] in twice}
    return [*(result for result in results if result["name"] not in twice), *repeats.values()]


def _creation(topic: requests.CreatableTopic, *, validate_only: bool) -> CreateTopicRequest:
    """Convert one topic of Kafka's CreateTopics to an internal CreateTopicRequest. Raises ApiError."""
    assignments = None
    if topic.assignments:
        if topic.num_partitions != -1 or topic.replication_factor != -1:
            raise ApiError(ErrorCode.INVALID_REQUEST, "use either assignments or a number of partitions, not both")
        given: dict[int, tuple[BrokerId, ...]] = {
            each.partition_index: tuple(map(BrokerId, each.broker_ids)) for each in topic.assignments
        }
        if sorted(given) != list(range(len(topic.assignments))):
            raise ApiError(
                ErrorCode.INVALID_REPLICA_ASSIGNMENT,
                "the partitions of an assignment must be numbered from 0 without gaps or repetition",
            )
        assignments = tuple(given[number] for number in range(len(given)))
    return CreateTopicRequest(
        name=topic.name,
        partitions=None if topic.num_partitions == -1 else topic.num_partitions,
        replication_factor=None if topic.replication_factor == -1 else topic.replication_factor,
        configs=_configs(topic.configs),
        assignments=assignments,
        validate_only=validate_only,
    )


def _configs(configs: tuple[requests.CreatableTopicConfig, ...]) -> dict[str, str]:
    missing = [config.name for config in configs if config.value is None]
    if missing:
        raise ApiError(ErrorCode.INVALID_CONFIG, f"{', '.join(missing)} has no value")
    if any(config.name == OWNER for config in configs):  # a topic that is copied from an owned one is not the owner's
        raise ApiError(ErrorCode.INVALID_CONFIG, f"{OWNER} is read-only for Kafka's clients")
    return {config.name: config.value for config in configs if config.value is not None}


async def _created(view: BrokerView, created: TopicChanged, wanted: CreateTopicRequest) -> ResponseFields:
    configs: list[ResponseFields] = []  # never null, because some clients fail on that
    if not wanted.validate_only:
        described = await view.call(DescribeConfigsRequest(created.name), DescribeConfigsResponse)
        configs = [
            {
                "name": config.name,
                "value": config.value,
                "read_only": config.read_only,
                "config_source": config_source(config.source),
                "is_sensitive": False,
            }
            for config in described.configs
        ]
    return {
        "name": created.name,
        "topic_id": None if wanted.validate_only else uuid_of(created.topic_id),
        "error_code": ErrorCode.NONE,
        "error_message": None,
        "num_partitions": created.partitions,
        "replication_factor": created.replication_factor,
        "configs": configs,
    }


def _not_created(name: str, refused: ApiError) -> ResponseFields:
    error, message = failed(refused)
    return {
        "name": name,
        "topic_id": None,
        "error_code": error,
        "error_message": message,
        "num_partitions": -1,
        "replication_factor": -1,
        "configs": [],
    }


async def delete_topics(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DeleteTopics
) -> responses.DeleteTopics:
    """Handle DeleteTopics. Topics are named or, from version 6 on, given by id."""
    references: list[tuple[str | None, UUID | None]]
    if hasattr(request, "topic_names"):
        references = [(name, None) for name in request.topic_names]
    else:
        references = [(topic.name, topic.topic_id) for topic in request.topics]
    named = {reference: _topic_name(view, *reference) for reference in references}
    twice = repeated(named[reference] for reference in references)

    async def delete(name: str | None, uuid: UUID | None) -> ResponseFields:
        known = named[name, uuid]
        try:
            if known is not None and known in twice:
                raise _named_twice()
            if (name is None) == (uuid is None):
                raise ApiError(ErrorCode.INVALID_REQUEST, "use either a topic's name or its id")
            if known is None:
                raise ApiError(ErrorCode.UNKNOWN_TOPIC_ID, "there is no topic with this id")
            check_mutations(view, caller, header)
            before = view.image.topics.get(known)
            charge(view, caller, MUTATIONS, 0 if before is None else len(before.partitions))  # before the next check
            deleted = await view.call(DeleteTopicRequest(known), TopicChanged)
        except ApiError as refused:
            if reason_of(refused.info) is Reason.DELETION_DISABLED:
                return _deleted(name, uuid, ErrorCode.TOPIC_DELETION_DISABLED, str(refused))
            return _deleted(name, uuid, *failed(refused))
        return _deleted(deleted.name, uuid_of(deleted.topic_id), ErrorCode.NONE, None)

    results: list[ResponseFields] = []
    for some in pieces(list(named), CHANGES_AT_ONCE):
        results += await asyncio.gather(*starmap(delete, some))
    return {"responses": results}


def _topic_name(view: BrokerView, name: str | None, uuid: UUID | None) -> str | None:
    topic_id = id_of(uuid)
    topic = None if topic_id is None else view.image.topic_by_id(topic_id)
    return name if topic is None else topic.name


def _deleted(name: str | None, uuid: object, error: ErrorCode, message: str | None) -> ResponseFields:
    return {"name": name, "topic_id": uuid, "error_code": error, "error_message": message}


async def create_partitions(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.CreatePartitions
) -> responses.CreatePartitions:
    """Handle CreatePartitions."""
    twice: set[str] = repeated(topic.name for topic in request.topics)
    dry_run = _DryRun(view)

    async def grow(topic: requests.CreatePartitionsTopic) -> ResponseFields:
        assignments = None
        if topic.assignments is not None:
            assignments = tuple(tuple(map(BrokerId, each.broker_ids)) for each in topic.assignments)
        wanted = CreatePartitionsRequest(
            topic.name, topic.count, assignments=assignments, validate_only=request.validate_only
        )
        error, message = ErrorCode.NONE, None
        try:
            if topic.name in twice:
                raise _named_twice()
            before = view.image.topics.get(topic.name)
            check_mutations(view, caller, header)
            await view.call(wanted, TopicChanged)
            if before is not None and request.validate_only:
                dry_run.add(topic.count - len(before.partitions), before.replication_factor)
            elif before is not None:
                charge(view, caller, MUTATIONS, topic.count - len(before.partitions))
        except ApiError as refused:
            error, message = failed(refused)
        return {"name": topic.name, "error_code": error, "error_message": message}

    results = await _each(view, grow, request.topics, validate_only=request.validate_only)
    return {"results": _once(results, twice)}
