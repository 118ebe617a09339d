"""The top-level fields of Kafka's responses, under kio's names, as the handlers return them.

A type has the fields of all supported versions, except the throttle time, which the router adds. A field is optional if
its schema has a default, or if the handler's response depends on the version. Nested structs are plain mappings.

Import this module only under TYPE_CHECKING: nothing needs it at run time.
"""
# ruff: noqa: D101 - each class is named after its request

from collections.abc import Sequence
from datetime import timedelta
from typing import NotRequired, TypedDict
from uuid import UUID

from .messages import ResponseFields


class ListOffsets(TypedDict):
    topics: Sequence[ResponseFields]


class OffsetCommit(TypedDict):
    topics: Sequence[ResponseFields]


class OffsetFetch(TypedDict):
    groups: NotRequired[Sequence[ResponseFields]]
    topics: NotRequired[Sequence[ResponseFields]]
    error_code: NotRequired[int]


class Coordinator(TypedDict):
    """An element of FindCoordinator's response or, below version 4, the response itself."""

    key: str
    node_id: int
    host: str
    port: int
    error_code: int
    error_message: str | None


class FindCoordinator(TypedDict):
    coordinators: NotRequired[Sequence[ResponseFields]]
    error_code: NotRequired[int]
    error_message: NotRequired[str | None]
    node_id: NotRequired[int]
    host: NotRequired[str]
    port: NotRequired[int]


class JoinGroup(TypedDict):
    error_code: int
    generation_id: NotRequired[int]
    protocol_type: NotRequired[str | None]
    protocol_name: str | None
    leader: str
    skip_assignment: NotRequired[bool]
    member_id: str
    members: Sequence[ResponseFields]


class Heartbeat(TypedDict):
    error_code: int


class LeaveGroup(TypedDict):
    error_code: int
    members: Sequence[ResponseFields]


class SyncGroup(TypedDict):
    error_code: int
    protocol_type: NotRequired[str | None]
    protocol_name: NotRequired[str | None]
    assignment: bytes


class DescribeGroups(TypedDict):
    groups: Sequence[ResponseFields]


class ListGroups(TypedDict):
    error_code: int
    groups: Sequence[ResponseFields]


class CreateTopics(TypedDict):
    topics: Sequence[ResponseFields]


class DeleteTopics(TypedDict):
    responses: Sequence[ResponseFields]


class DeleteRecords(TypedDict):
    topics: Sequence[ResponseFields]


class InitProducerId(TypedDict):
    error_code: int
    producer_id: NotRequired[int]
    producer_epoch: int


class OffsetForLeaderEpoch(TypedDict):
    topics: Sequence[ResponseFields]


class AddPartitionsToTxn(TypedDict):
    results_by_topic_v3_and_below: Sequence[ResponseFields]


class AddOffsetsToTxn(TypedDict):
    error_code: int


class EndTxn(TypedDict):
    error_code: int
    producer_id: NotRequired[int]
    producer_epoch: NotRequired[int]


class WriteTxnMarkers(TypedDict):
    markers: Sequence[ResponseFields]


class TxnOffsetCommit(TypedDict):
    topics: Sequence[ResponseFields]


class DescribeAcls(TypedDict):
    error_code: int
    error_message: str | None
    resources: Sequence[ResponseFields]


class CreateAcls(TypedDict):
    results: Sequence[ResponseFields]


class DeleteAcls(TypedDict):
    filter_results: Sequence[ResponseFields]


class DescribeConfigs(TypedDict):
    results: Sequence[ResponseFields]


class AlterConfigs(TypedDict):
    responses: Sequence[ResponseFields]


class AlterReplicaLogDirs(TypedDict):
    results: Sequence[ResponseFields]


class DescribeLogDirs(TypedDict):
    error_code: int
    results: Sequence[ResponseFields]


class CreatePartitions(TypedDict):
    results: Sequence[ResponseFields]


class DeleteGroups(TypedDict):
    results: Sequence[ResponseFields]


class ElectLeaders(TypedDict):
    error_code: int
    replica_election_results: Sequence[ResponseFields]


class IncrementalAlterConfigs(TypedDict):
    responses: Sequence[ResponseFields]


class AlterPartitionReassignments(TypedDict):
    allow_replication_factor_change: NotRequired[bool]
    error_code: int
    error_message: str | None
    responses: Sequence[ResponseFields]


class ListPartitionReassignments(TypedDict):
    error_code: int
    error_message: str | None
    topics: Sequence[ResponseFields]


class OffsetDelete(TypedDict):
    error_code: int
    topics: Sequence[ResponseFields]


class DescribeClientQuotas(TypedDict):
    error_code: int
    error_message: str | None
    entries: Sequence[ResponseFields] | None


class AlterClientQuotas(TypedDict):
    entries: Sequence[ResponseFields]


class DescribeUserScramCredentials(TypedDict):
    error_code: int
    error_message: str | None
    results: Sequence[ResponseFields]


class AlterUserScramCredentials(TypedDict):
    results: Sequence[ResponseFields]


class DescribeQuorum(TypedDict):
    error_code: int
    error_message: str | None
    topics: Sequence[ResponseFields]
    nodes: Sequence[ResponseFields]


class DescribeCluster(TypedDict):
    error_code: int
    error_message: NotRequired[str | None]
    endpoint_type: NotRequired[int]
    cluster_id: str
    controller_id: NotRequired[int]
    brokers: Sequence[ResponseFields]
    cluster_authorized_operations: NotRequired[int]


class DescribeProducers(TypedDict):
    topics: Sequence[ResponseFields]


class DescribeTransactions(TypedDict):
    transaction_states: Sequence[ResponseFields]


class ListTransactions(TypedDict):
    error_code: int
    unknown_state_filters: NotRequired[Sequence[str]]
    transaction_states: Sequence[ResponseFields]


class ConsumerGroupHeartbeat(TypedDict):
    error_code: int
    error_message: NotRequired[str | None]
    member_id: NotRequired[str | None]
    member_epoch: int
    heartbeat_interval: timedelta
    assignment: NotRequired[ResponseFields | None]


class ConsumerGroupDescribe(TypedDict):
    groups: Sequence[ResponseFields]


class GetTelemetrySubscriptions(TypedDict):
    error_code: int
    client_instance_id: UUID | None
    subscription_id: int
    accepted_compression_types: NotRequired[Sequence[int]]
    push_interval: timedelta
    telemetry_max_bytes: int
    delta_temporality: bool
    requested_metrics: NotRequired[Sequence[str]]


class PushTelemetry(TypedDict):
    error_code: int


class ListConfigResources(TypedDict):
    error_code: int
    config_resources: Sequence[ResponseFields]


class DescribeTopicPartitions(TypedDict):
    topics: Sequence[ResponseFields]
    next_cursor: NotRequired[ResponseFields | None]


class ShareGroupHeartbeat(TypedDict):
    error_code: int
    error_message: NotRequired[str | None]
    member_id: NotRequired[str | None]
    member_epoch: int
    heartbeat_interval: timedelta
    assignment: NotRequired[ResponseFields | None]


class ShareGroupDescribe(TypedDict):
    groups: Sequence[ResponseFields]


class ShareFetch(TypedDict):
    error_code: int
    error_message: NotRequired[str | None]
    acquisition_lock_timeout: timedelta
    responses: Sequence[ResponseFields]
    node_endpoints: Sequence[ResponseFields]


class ShareAcknowledge(TypedDict):
    error_code: int
    error_message: NotRequired[str | None]
    acquisition_lock_timeout: timedelta
    responses: Sequence[ResponseFields]
    node_endpoints: Sequence[ResponseFields]


class StreamsGroupHeartbeat(TypedDict):
    error_code: int
    error_message: NotRequired[str | None]
    member_id: str
    member_epoch: int
    heartbeat_interval: timedelta
    acceptable_recovery_lag_legacy: int
    task_offset_interval: timedelta
    status: Sequence[ResponseFields] | None
    active_tasks: Sequence[ResponseFields] | None
    standby_tasks: Sequence[ResponseFields] | None
    warmup_tasks: Sequence[ResponseFields] | None
    endpoint_information_epoch: int
    partitions_by_user_endpoint: Sequence[ResponseFields] | None


class StreamsGroupDescribe(TypedDict):
    groups: Sequence[ResponseFields]


class DescribeShareGroupOffsets(TypedDict):
    groups: Sequence[ResponseFields]


class AlterShareGroupOffsets(TypedDict):
    error_code: int
    error_message: NotRequired[str | None]
    responses: Sequence[ResponseFields]


class DeleteShareGroupOffsets(TypedDict):
    error_code: int
    error_message: NotRequired[str | None]
    responses: Sequence[ResponseFields]
