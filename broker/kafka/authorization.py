"""Authorizes Kafka's requests, also those whose required permissions depend on their content."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from ottla.common.dead_letters import TOPIC_CONFIG
from ottla.protocol.error_codes import ErrorCode

from ..errors import ApiError
from .apis.configs import GROUP
from .codec.errors import refused_element
from .codec.frames import RequestHeader
from .codec.messages import HandlerResponse, KafkaMessage, ResponseFields, field, id_of
from .enforcement import complete, narrow, require
from .hidden_parts import without_hidden_parts
from .permissions import KafkaPermission, PerElement, PerRequest
from .request_context import BrokerView, KafkaClient, KafkaHandler
from .request_table import REQUESTS
from .versions import ApiKey

if TYPE_CHECKING:
    from .codec import requests

HandleRequest = Callable[[KafkaMessage], Awaitable[HandlerResponse]]
"""Handles the part of a request that is allowed."""
_TRANSACTIONS = 1
_TOPIC_REFUSED = ErrorCode.TOPIC_AUTHORIZATION_FAILED


async def handle_authorized(
    handler: KafkaHandler,
    view: BrokerView,
    caller: KafkaClient,
    header: RequestHeader,
    request: KafkaMessage,
) -> HandlerResponse:
    """Authorize the request as the security mode demands, and pass it to ``handler``. Raises ApiError.

    A request that loses a permission while it waits is restarted, and so gets the response that a new one would get.
    Changes are not restarted. Nor is ShareFetch, as its session forbids that: its handler checks again.
    """
    key, handle = header.key, partial(handler, view, caller, header)
    if caller.access is None or REQUESTS[key].is_change or key is ApiKey.SHARE_FETCH:
        return await _handle_in_mode(view, caller, key, request, handle)
    while True:
        caller.granted = set()
        try:
            with caller.access.in_flight.while_authorized(partial(_still_granted, caller, caller.is_checked)):
                return await _handle_in_mode(view, caller, key, request, handle)
        except _Revoked:
            continue
        finally:
            caller.granted = None


class _Revoked(Exception):
    """A waiting request may have lost a permission, so that it must be restarted and authorized again."""


def _still_granted(caller: KafkaClient, was_checked: bool) -> None:
    if caller.is_checked and not (was_checked and all(caller.may(*each) for each in caller.granted or ())):
        raise _Revoked


async def _handle_in_mode(
    view: BrokerView, caller: KafkaClient, key: ApiKey, request: KafkaMessage, handle: HandleRequest
) -> HandlerResponse:
    if caller.is_checked:
        return await handle_permitted(view, caller, key, request, handle)
    if caller.is_in_trial:
        await check_in_trial(view, caller, key, request)
    return await handle(request)


async def handle_permitted(
    view: BrokerView, caller: KafkaClient, key: ApiKey, request: KafkaMessage, handle: HandleRequest
) -> HandlerResponse:
    """Pass the authorized part of a request to ``handle``, and refuse the rest. Raises ApiError to refuse all of it."""
    if key in _RESPONSES:
        return await _RESPONSES[key](view, caller, request, handle)
    needs = REQUESTS[key].permissions
    request, refused = narrow(view, caller, key, request, needs)
    if key in _MORE_NEEDS:
        request, more = narrow(view, caller, key, request, _MORE_NEEDS[key](view, caller, request))
        refused |= more
    response = complete(caller, await handle(request), refused, needs)
    return response if callable(response) else without_hidden_parts(caller, key, response)


class _Checked(Exception):
    """Raised in place of the handler in mode ``trial``, so that a request is only authorized and not handled."""


async def check_in_trial(view: BrokerView, caller: KafkaClient, key: ApiKey, request: KafkaMessage) -> None:
    """Run only a request's permission checks, so that security mode ``trial`` records what ``on`` would refuse."""

    async def stop(request: KafkaMessage) -> HandlerResponse:
        raise _Checked

    with suppress(_Checked, ApiError):
        await handle_permitted(view, caller, key, request, stop)


# --- permissions that depend on the request ---------------------------------------------------------------------------


def _of_coordinator(
    view: BrokerView, caller: KafkaClient, request: requests.FindCoordinator
) -> Sequence[KafkaPermission]:
    kind: Any = "transactional-id" if field(request, "key_type", 0) == _TRANSACTIONS else "group"
    if field(request, "coordinator_keys") is None:
        return (PerRequest("describe", kind, "key"),)
    return (PerElement("describe", kind, "coordinator_keys", "coordinators"),)


def _of_producer_id(
    view: BrokerView, caller: KafkaClient, request: requests.InitProducerId
) -> Sequence[KafkaPermission]:
    if request.transactional_id is not None:
        return (PerRequest("write", "transactional-id", "transactional_id"),)
    return () if caller.may_with_any("write", "topic") else (PerRequest("idempotent-write", "cluster"),)


def _of_streams_member(
    view: BrokerView, caller: KafkaClient, request: requests.StreamsGroupHeartbeat
) -> Sequence[KafkaPermission]:
    """Raise ApiError unless the client may describe the topology's topics and may create missing internal topics."""
    for part in () if request.topology is None else request.topology.subtopologies:
        internal = [topic.name for topic in (*part.repartition_source_topics, *part.state_changelog_topics)]
        for name in (*part.source_topics, *internal):
            require(caller, "describe", "topic", name)
        for name in internal:
            if name not in view.image.topics:
                require(caller, "create", "topic", name, or_cluster=True)
    return ()


def _of_dead_letters(
    view: BrokerView, caller: KafkaClient, request: requests.AlterConfigs | requests.IncrementalAlterConfigs
) -> Sequence[KafkaPermission]:
    """Authorize changes of groups' dead-letter topics: ``write`` is needed, and ``create`` for a missing topic."""
    configs = (config for each in request.resources if each.resource_type == GROUP for config in each.configs)
    for name in filter(None, ((config.value or "").strip() for config in configs if config.name == TOPIC_CONFIG)):
        require(caller, "write", "topic", name)
        if name not in view.image.topics:
            require(caller, "create", "topic", name, or_cluster=True)
    return ()


_MORE_NEEDS: Mapping[ApiKey, Callable[[BrokerView, KafkaClient, KafkaMessage], Sequence[KafkaPermission]]] = {
    ApiKey.ALTER_CONFIGS: _of_dead_letters,
    ApiKey.INCREMENTAL_ALTER_CONFIGS: _of_dead_letters,
    ApiKey.FIND_COORDINATOR: _of_coordinator,
    ApiKey.INIT_PRODUCER_ID: _of_producer_id,
    ApiKey.STREAMS_GROUP_HEARTBEAT: _of_streams_member,
}

# --- requests that are authorized element by element ------------------------------------------------------------------


async def _add_partitions(
    view: BrokerView, caller: KafkaClient, request: requests.AddPartitionsToTxn, handle: HandleRequest
) -> HandlerResponse:
    """Authorize and handle AddPartitionsToTxn. If the client may not write one of the topics, nothing is added."""
    key, array = ApiKey.ADD_PARTITIONS_TO_TXN, "results_by_topic_v3_and_below"
    narrow(view, caller, key, request, REQUESTS[key].permissions)
    topics = request.v3_and_below_topics
    allowed = [caller.is_permitted("write", "topic", topic.name) for topic in topics]
    if all(allowed):
        return await handle(request)
    errors = [ErrorCode.OPERATION_NOT_ATTEMPTED if may else _TOPIC_REFUSED for may in allowed]
    version = request.__version__
    return {array: [refused_element(key, version, (array,), *each) for each in zip(topics, errors, strict=True)]}


async def _describe_partitions(
    view: BrokerView, caller: KafkaClient, request: requests.DescribeTopicPartitions, handle: HandleRequest
) -> HandlerResponse:
    """Authorize and handle DescribeTopicPartitions. A request for all topics omits those hidden from the client."""
    refused: dict[str, list[ResponseFields]] = {}
    if request.topics:
        need = PerElement("describe", "topic", "topics", "topics")
        request, refused = narrow(view, caller, ApiKey.DESCRIBE_TOPIC_PARTITIONS, request, (need,))
    else:
        names = [name for name in view.image.topics if caller.may("describe", "topic", name)]
        topics: tuple[Any, ...] = tuple(SimpleNamespace(name=name) for name in names)  # the handler reads only names
        request = replace(request, topics=topics)
    response: HandlerResponse = {"topics": [], "next_cursor": None}
    if request.topics:
        response = await handle(request)
    assert not callable(response)
    return complete(caller, without_hidden_parts(caller, ApiKey.DESCRIBE_TOPIC_PARTITIONS, response), refused, ())


async def _offset_fetch(
    view: BrokerView, caller: KafkaClient, request: requests.OffsetFetch, handle: HandleRequest
) -> HandlerResponse:
    """Authorize and handle OffsetFetch. A request for all topics omits those that the client may not see."""
    key, version, many = ApiKey.OFFSET_FETCH, request.__version__, field(request, "groups")
    if not hasattr(request, "groups"):
        require(caller, "describe", "group", request.group_id)
    groups = [request] if many is None else [g for g in many if caller.is_permitted("describe", "group", g.group_id)]
    path = ("topics",) if many is None else ("groups", "topics")
    split = [_split(view, caller, group) for group in groups]
    allowed = tuple(part for part, _ in split)
    response = await handle(allowed[0] if hasattr(request, "group_id") else replace(request, groups=allowed))
    fields = response() if callable(response) else response
    results: list[ResponseFields] = []
    for (_, refused), found in zip(split, (fields,) if many is None else fields["groups"], strict=True):
        seen = [each for each in found["topics"] if _may_see(view, caller.may, each.get("name"), each.get("topic_id"))]
        seen += (refused_element(key, version, path, topic, _TOPIC_REFUSED) for topic in refused)
        results.append({**found, "topics": seen})
    if many is None:
        return lambda: results[0]
    hidden = [group for group in many if not caller.may("describe", "group", group.group_id)]
    refusal = ErrorCode.GROUP_AUTHORIZATION_FAILED
    results += (refused_element(key, version, ("groups",), group, refusal) for group in hidden)
    return lambda: {"groups": results}


async def _share_offsets(
    view: BrokerView, caller: KafkaClient, request: requests.DescribeShareGroupOffsets, handle: HandleRequest
) -> HandlerResponse:
    """Authorize and handle DescribeShareGroupOffsets. A request for all topics omits those hidden from the client."""
    key, path = ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, ("groups", "topics")
    request, refused_groups = narrow(view, caller, key, request, REQUESTS[key].permissions)
    split = [_split(view, caller, group) for group in request.groups]
    response = await handle(replace(request, groups=tuple(part for part, _ in split)))
    assert not callable(response)
    for (_, refused), found in zip(split, response["groups"], strict=True):
        seen = [each for each in found["topics"] if caller.may("describe", "topic", each["topic_name"])]
        seen += (refused_element(key, request.__version__, path, topic, _TOPIC_REFUSED) for topic in refused)
        found["topics"] = seen
    return complete(caller, response, refused_groups, ())


def _split(view: BrokerView, caller: KafkaClient, group: KafkaMessage) -> tuple[KafkaMessage, list[KafkaMessage]]:
    """Split a group in a request for offsets: the group with only its authorized topics, and the refused topics."""
    if group.topics is None:
        return group, []
    allowed: list[KafkaMessage] = []
    refused: list[KafkaMessage] = []
    for topic in group.topics:
        visible = _may_see(view, caller.is_permitted, _name_in(topic), field(topic, "topic_id"))
        (allowed if visible else refused).append(topic)
    return replace(group, topics=tuple(allowed)), refused


def _name_in(topic: KafkaMessage) -> str | None:
    name: str | None = field(topic, "name") or field(topic, "topic_name")
    return name


def _may_see(view: BrokerView, may: Callable[..., bool], name: str | None, topic_id: Any) -> bool:
    """Return whether the client may describe the topic. An id that no topic has counts as allowed."""
    if name is None:
        topic = view.image.topic_by_id(id_of(topic_id) or "")  # type: ignore[arg-type]
        name = None if topic is None else topic.name
    return name is None or may("describe", "topic", name)


_RESPONSES: Mapping[
    ApiKey, Callable[[BrokerView, KafkaClient, KafkaMessage, HandleRequest], Awaitable[HandlerResponse]]
] = {
    ApiKey.ADD_PARTITIONS_TO_TXN: _add_partitions,
    ApiKey.DESCRIBE_TOPIC_PARTITIONS: _describe_partitions,
    ApiKey.OFFSET_FETCH: _offset_fetch,
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: _share_offsets,
}
