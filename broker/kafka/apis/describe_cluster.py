"""The requests DescribeCluster, DescribeQuorum and DescribeTopicPartitions."""

from __future__ import annotations

from collections.abc import Container
from typing import TYPE_CHECKING

from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.protocol.metadata import MetadataRequest, MetadataResponse, PartitionMetadata, TopicMetadata
from ottla.protocol.nodes import DescribeNodeRequest, DescribeNodeResponse

from ..codec.frames import RequestHeader
from ..codec.messages import ResponseFields, field, uuid_of
from ..hidden_parts import UNKNOWN_OPERATIONS
from ..request_context import BrokerView, KafkaClient, advertised_controller
from .metadata import ALL_CLUSTER_OPERATIONS, ALL_TOPIC_OPERATIONS

if TYPE_CHECKING:
    from ..codec import requests, responses

METADATA_TOPIC = "__cluster_metadata"
"""Kafka's name for the quorum's log. Here the log is not a topic, but is described under this name."""
_BROKERS = 1
_CONTROLLERS = 2
MISMATCHED_ENDPOINT_TYPE, UNSUPPORTED_ENDPOINT_TYPE = 114, 115
PAGE_PARTITIONS_MAX = 2_000


async def describe_cluster(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DescribeCluster
) -> responses.DescribeCluster:
    """Handle DescribeCluster. Fenced brokers are included only on request."""
    response = await view.call(MetadataRequest(()), MetadataResponse)
    if (endpoint_type := field(request, "endpoint_type", _BROKERS)) != _BROKERS:
        error = MISMATCHED_ENDPOINT_TYPE if endpoint_type == _CONTROLLERS else UNSUPPORTED_ENDPOINT_TYPE
        return _cluster(error, "the brokers are the controllers: request the brokers", response, [], -1)
    addresses = view.addresses(caller)
    brokers: list[ResponseFields] = [
        {"broker_id": number, "host": host, "port": port, "rack": view.image.brokers[number].rack, "is_fenced": False}
        for number, (host, port) in addresses.items()
    ]
    if field(request, "include_fenced_brokers", default=False):
        brokers += (
            {
                "broker_id": broker.broker_id,
                "host": address.host,
                "port": address.port,
                "rack": broker.rack,
                "is_fenced": True,
            }
            for broker in response.brokers
            if broker.fenced and (address := view.registered_address(caller, broker.broker_id)) is not None
        )
    wanted = field(request, "include_cluster_authorized_operations", default=False)
    operations = ALL_CLUSTER_OPERATIONS if wanted else UNKNOWN_OPERATIONS
    controller = advertised_controller(response, addresses)
    return {**_cluster(ErrorCode.NONE, None, response, brokers, operations), "controller_id": controller}


def _cluster(
    error: int, message: str | None, response: MetadataResponse, brokers: list[ResponseFields], operations: int
) -> responses.DescribeCluster:
    return {
        "error_code": error,
        "error_message": message,
        "endpoint_type": _BROKERS,
        "cluster_id": response.cluster_id,
        "controller_id": -1,
        "brokers": brokers,
        "cluster_authorized_operations": operations,
    }


async def describe_quorum(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DescribeQuorum
) -> responses.DescribeQuorum:
    """Handle DescribeQuorum (KIP-595). Of the voters' progress, this node knows only the commit index."""
    node = await view.call(DescribeNodeRequest(), DescribeNodeResponse)
    topics = [
        {
            "topic_name": topic.topic_name,
            "partitions": [_quorum(view, node, topic.topic_name, p) for p in topic.partitions],
        }
        for topic in request.topics
    ]
    nodes = [
        {"node_id": number, "listeners": [{"name": "CONTROLLER", "host": host, "port": port}]}
        for number, host, port in node.voters
    ]
    return {"error_code": ErrorCode.NONE, "error_message": None, "topics": topics, "nodes": nodes}


def _quorum(
    view: BrokerView, node: DescribeNodeResponse, topic: str, partition: requests.DescribeQuorumPartition
) -> ResponseFields:
    unknown: ResponseFields = {
        "partition_index": partition.partition_index,
        "error_message": None,
        "leader_id": -1,
        "leader_epoch": -1,
        "high_watermark": -1,
        "current_voters": [],
        "observers": [],
    }
    if topic != METADATA_TOPIC or partition.partition_index != 0:
        return {**unknown, "error_code": ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}
    if node.quorum_leader is None:
        return {**unknown, "error_code": ErrorCode.LEADER_NOT_AVAILABLE, "leader_epoch": node.quorum_term}
    voters = [number for number, _, _ in node.voters]
    return {
        **unknown,
        "error_code": ErrorCode.NONE,
        "leader_id": node.quorum_leader,
        "leader_epoch": node.quorum_term,
        "high_watermark": node.commit_index,
        "current_voters": [_state(number, node) for number in voters],
        "observers": [_state(number, node) for number in sorted(view.image.brokers) if number not in voters],
    }


def _state(number: int, node: DescribeNodeResponse) -> ResponseFields:
    return {
        "replica_id": number,
        "replica_directory_id": None,
        "log_end_offset": node.commit_index if number in (node.node_id, node.quorum_leader) else -1,
        "last_fetch_timestamp": -1,
        "last_caught_up_timestamp": -1,
    }


async def describe_topic_partitions(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.DescribeTopicPartitions
) -> responses.DescribeTopicPartitions:
    """Handle DescribeTopicPartitions: topics sorted by name, in pages of limited size (KIP-966)."""
    names = sorted({topic.name for topic in request.topics} or view.image.topics.keys())
    limit = min(max(1, request.response_partition_limit), PAGE_PARTITIONS_MAX)
    first, skipped = ("", 0) if request.cursor is None else (request.cursor.topic_name, request.cursor.partition_index)
    names = [name for name in names if name >= first]
    response = await view.call(MetadataRequest(tuple(names[: limit + 1])), MetadataResponse)
    reachable = view.addresses(caller)
    topics: list[ResponseFields] = []
    cursor: ResponseFields | None = None
    for topic in response.topics:
        start = skipped if topic.name == first else 0
        shown = topic.partitions[start : start + limit]
        if limit == 0 or (topic.partitions and not shown and start < len(topic.partitions)):
            cursor = {"topic_name": topic.name, "partition_index": start}
            break
        topics.append(_page(topic, shown, reachable))
        limit -= len(shown)
        if start + len(shown) < len(topic.partitions):
            cursor = {"topic_name": topic.name, "partition_index": start + len(shown)}
            break
    else:
        if len(names) > len(response.topics):
            cursor = {"topic_name": names[len(response.topics)], "partition_index": 0}
    return {"topics": topics, "next_cursor": cursor}


def _page(
    topic: TopicMetadata, partitions: tuple[PartitionMetadata, ...], reachable: Container[BrokerId]
) -> ResponseFields:
    return {
        "error_code": topic.error,
        "name": topic.name,
        "topic_id": uuid_of(topic.topic_id),
        "is_internal": topic.name in INTERNAL_TOPICS,
        "partitions": [_partition(partition, reachable) for partition in partitions],
        "topic_authorized_operations": ALL_TOPIC_OPERATIONS,
    }


def _partition(partition: PartitionMetadata, reachable: Container[BrokerId]) -> ResponseFields:
    leader = partition.leader
    return {
        "error_code": ErrorCode.LEADER_NOT_AVAILABLE if leader is None else ErrorCode.NONE,
        "partition_index": partition.partition,
        "leader_id": -1 if leader is None else leader,
        "leader_epoch": partition.leader_epoch,
        "replica_nodes": partition.replicas,
        "isr_nodes": partition.isr,
        "eligible_leader_replicas": partition.elr,
        "last_known_elr": () if partition.last_known_leader is None else (partition.last_known_leader,),
        "offline_replicas": tuple(each for each in partition.replicas if each not in reachable),
    }
