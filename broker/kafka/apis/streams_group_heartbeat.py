"""The requests StreamsGroupHeartbeat and StreamsGroupDescribe (KIP-1071)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.streams_groups import (
    CopartitionGroup,
    DescribedStreamsGroup,
    DescribedStreamsMember,
    Endpoint,
    StreamsAssignment,
    StreamsGroupDescribeRequest,
    StreamsGroupDescribeResponse,
    StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse,
    StreamsTopic,
    Subtopology,
    TaskIds,
    TopicNumbers,
    Topology,
)

from ...errors import ApiError
from ..codec.frames import RequestHeader
from ..codec.messages import NOT_THROTTLED, ResponseFields, duration, milliseconds
from ..request_context import BrokerView, KafkaClient
from .describe_groups import call_for_groups, group_fields, group_operations, java_host

if TYPE_CHECKING:
    from ..codec import requests, responses

# --- StreamsGroupHeartbeat -------------------------------------------------------------------------------------------


async def streams_group_heartbeat(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.StreamsGroupHeartbeat
) -> responses.StreamsGroupHeartbeat:
    """Handle StreamsGroupHeartbeat. A feature that Kafka 4.2 also lacks is refused with the error that Kafka gives."""
    timeout_ms = milliseconds(request.rebalance_timeout)
    endpoint, tags = request.user_endpoint, request.client_tags
    try:
        _refuse_unsupported(request)
        beat = StreamsGroupHeartbeatRequest(
            group_id=request.group_id,
            member_id=request.member_id,
            member_epoch=request.member_epoch,
            endpoint_epoch=request.endpoint_information_epoch,
            instance_id=request.instance_id,
            rack_id=request.rack_id,
            rebalance_timeout_ms=None if timeout_ms < 0 else timeout_ms,
            topology=None if request.topology is None else _topology(request.topology),
            active_tasks=_task_ids(request.active_tasks),
            standby_tasks=_task_ids(request.standby_tasks),
            warmup_tasks=_task_ids(request.warmup_tasks),
            process_id=request.process_id,
            user_endpoint=None if endpoint is None else Endpoint(endpoint.host, endpoint.port),
            client_tags=None if tags is None else _pairs(tags),
            shutdown_application=request.shutdown_application,
            client_id=header.client_id,
            client_host=caller.host,
        )
        response = await view.call(beat, StreamsGroupHeartbeatResponse, checked=True)
    except ApiError as refused:
        response = StreamsGroupHeartbeatResponse(refused.error, message=str(refused), info=refused.info)
    return {
        "error_code": response.error,
        "error_message": response.message or None,
        "member_id": response.member_id or request.member_id,
        "member_epoch": response.member_epoch,
        "heartbeat_interval": duration(response.heartbeat_interval_ms),
        "acceptable_recovery_lag_legacy": 0,
        "task_offset_interval": NOT_THROTTLED,
        "status": [{"status_code": each.code, "status_detail": each.detail} for each in response.status],
        "active_tasks": _tasks(response.active_tasks),
        "standby_tasks": _tasks(response.standby_tasks),
        "warmup_tasks": _tasks(response.warmup_tasks),
        "endpoint_information_epoch": response.endpoint_epoch,
        "partitions_by_user_endpoint": None
        if response.endpoints is None
        else [
            {
                "user_endpoint": _endpoint(each.endpoint),
                "active_partitions": _numbers(each.active),
                "standby_partitions": _numbers(each.standby),
            }
            for each in response.endpoints
        ],
    }


def _refuse_unsupported(request: requests.StreamsGroupHeartbeat) -> None:
    topology = request.topology
    if request.task_offsets is not None or request.task_end_offsets is not None:
        raise ApiError(ErrorCode.INVALID_REQUEST, "offsets of tasks are not supported")
    if topology is not None and any(each.source_topic_regex for each in topology.subtopologies):
        raise ApiError(ErrorCode.INVALID_REQUEST, "patterns of source topics are not supported")


def _topology(topology: requests.StreamsTopology) -> Topology:
    return Topology(topology.epoch, tuple(map(_subtopology, topology.subtopologies)))


def _subtopology(each: requests.StreamsSubtopology) -> Subtopology:
    return Subtopology(
        each.subtopology_id,
        each.source_topics,
        each.repartition_sink_topics,
        tuple(map(_topic, each.repartition_source_topics)),
        tuple(map(_topic, each.state_changelog_topics)),
        tuple(CopartitionGroup(g.source_topics, g.repartition_source_topics) for g in each.copartition_groups),
    )


def _topic(topic: requests.StreamsTopicInfo) -> StreamsTopic:
    return StreamsTopic(topic.name, topic.partitions, topic.replication_factor, _pairs(topic.topic_configs))


def _pairs(pairs: Iterable[requests.StreamsKeyValue]) -> tuple[tuple[str, str], ...]:
    return tuple((pair.key, pair.value) for pair in pairs)


def _task_ids(tasks: Iterable[requests.StreamsTaskIds] | None) -> tuple[TaskIds, ...] | None:
    return None if tasks is None else tuple(TaskIds(each.subtopology_id, each.partitions) for each in tasks)


def _tasks(tasks: tuple[TaskIds, ...] | None) -> list[ResponseFields] | None:
    if tasks is None:
        return None
    return [{"subtopology_id": each.subtopology_id, "partitions": each.partitions} for each in tasks]


def _endpoint(endpoint: Endpoint) -> ResponseFields:
    return {"host": endpoint.host, "port": endpoint.port}


def _numbers(topics: tuple[TopicNumbers, ...]) -> list[ResponseFields]:
    return [{"topic": each.topic, "partitions": each.partitions} for each in topics]


# --- StreamsGroupDescribe --------------------------------------------------------------------------------------------


async def streams_group_describe(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.StreamsGroupDescribe
) -> responses.StreamsGroupDescribe:
    """Handle StreamsGroupDescribe."""
    groups = await call_for_groups(
        view, request.group_ids, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse, DescribedStreamsGroup
    )
    operations = group_operations(request.include_authorized_operations)
    return {"groups": [_group(group, operations) for group in groups]}


def _group(group: DescribedStreamsGroup, operations: int) -> ResponseFields:
    topology = None if group.topology is None else _described_topology(group.topology)
    return {**group_fields(group, operations), "topology": topology, "members": list(map(_member, group.members))}


def _described_topology(topology: Topology) -> ResponseFields:
    return {
        "epoch": topology.epoch,
        "subtopologies": [
            {
                "subtopology_id": each.subtopology_id,
                "source_topics": sorted(each.source_topics),
                "repartition_sink_topics": sorted(each.repartition_sink_topics),
                "state_changelog_topics": _described_topics(each.state_changelog_topics),
                "repartition_source_topics": _described_topics(each.repartition_source_topics),
            }
            for each in sorted(topology.subtopologies, key=lambda each: each.subtopology_id)
        ],
    }


def _described_topics(topics: tuple[StreamsTopic, ...]) -> list[ResponseFields]:
    return [
        {
            "name": each.name,
            "partitions": each.partitions,
            "replication_factor": each.replication_factor,
            "topic_configs": _key_values(each.configs),
        }
        for each in sorted(topics, key=lambda each: each.name)
    ]


def _key_values(pairs: tuple[tuple[str, str], ...]) -> list[ResponseFields]:
    return [{"key": key, "value": value} for key, value in pairs]


def _member(member: DescribedStreamsMember) -> ResponseFields:
    return {
        "member_id": member.member_id,
        "member_epoch": member.member_epoch,
        "instance_id": member.instance_id,
        "rack_id": member.rack_id,
        "client_id": member.client_id,
        "client_host": java_host(member.client_host),
        "topology_epoch": member.topology_epoch,
        "process_id": member.process_id,
        "user_endpoint": None if member.user_endpoint is None else _endpoint(member.user_endpoint),
        "client_tags": _key_values(member.client_tags),
        "task_offsets": (),
        "task_end_offsets": (),
        "assignment": _assignment(member.assignment),
        "target_assignment": _assignment(member.target_assignment),
        "is_classic": False,
    }


def _assignment(assignment: StreamsAssignment) -> ResponseFields:
    return {
        "active_tasks": _tasks(assignment.active_tasks),
        "standby_tasks": _tasks(assignment.standby_tasks),
        "warmup_tasks": _tasks(assignment.warmup_tasks),
    }
