"""One row for each request of the SDK's protocol: its handler, its permissions and its audit rule.

A row has no defaults, and a node does not start if a request lacks one. Kafka's requests and the HTTP routes make their
changes through these requests, so each audit rule exists once. Permissions are enforced only in security mode ``on``.
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple, get_args

from ottla.broker.security.authorizer import CheckedByHandler, Filtered, NoPermission
from ottla.protocol import (
    backups,
    connectors,
    dry_runs,
    jobs,
    mirrors,
    nodes,
    replicas,
    schemas,
    scrub,
    sites,
    transactions,
    trash,
)
from ottla.protocol.admin import (
    AlterConfigsRequest,
    AlterPartitionReassignmentsRequest,
    CreatePartitionsRequest,
    CreateTopicRequest,
    DeleteTopicRequest,
    DescribeConfigsRequest,
    DescribeReplicasRequest,
    DrainBrokerRequest,
    ElectLeadersRequest,
    ListGroupConfigsRequest,
    RetireNodeRequest,
    SaveMetadataRequest,
    SetLevelRequest,
)
from ottla.protocol.classic_groups import HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest
from ottla.protocol.committed_offsets import OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest
from ottla.protocol.consumer_groups import ConsumerGroupHeartbeatRequest
from ottla.protocol.fetch import FetchRequest, ReplicaFetchRequest
from ottla.protocol.group_admin import (
    ConsumerGroupDescribeRequest,
    DeleteGroupsRequest,
    DescribeGroupsRequest,
    FindCoordinatorRequest,
    ListGroupsRequest,
)
from ottla.protocol.keys import AppendIfRequest, ReadKeysRequest
from ottla.protocol.metadata import MetadataRequest
from ottla.protocol.nodes import DescribeNodeRequest, KafkaMetricsRequest
from ottla.protocol.offsets import DeleteRecordsRequest, ListOffsetsRequest
from ottla.protocol.problems import DiagnoseRequest
from ottla.protocol.produce import InitProducerIdRequest, ProduceRequest
from ottla.protocol.requests import Request, Response
from ottla.protocol.saved_offsets import AdoptPositionsRequest, DescribeUndoRequest, UndoOffsetsRequest
from ottla.protocol.security import requests
from ottla.protocol.share_groups import (
    AlterShareOffsetsRequest,
    DeleteShareOffsetsRequest,
    DescribeShareOffsetsRequest,
    ShareGroupDescribeRequest,
    ShareGroupHeartbeatRequest,
)
from ottla.protocol.streams_groups import StreamsGroupDescribeRequest, StreamsGroupHeartbeatRequest
from ottla.protocol.traffic import PartitionTrafficRequest, TopicClientsRequest

from ..security.audit import Audited
from . import handlers, skipped_jobs, traffic
from .handlers import ApiResponse, Call, respond, to_backups, to_groups, to_jobs, to_mirrors, to_security
from .list_offsets import list_offsets_when_open
from .security import audit_rules as rules, permissions as names
from .security.permissions import PerName, SdkPermissions


class Row(NamedTuple):
    """How a node serves one type of request."""

    handler: Callable[[Call], Awaitable[Response | ApiResponse]]
    permissions: SdkPermissions
    audit: Audited | rules.AuditRule


_READ_GROUP = PerName("read", "group", names.in_field("group_id"))
_DELETE_GROUP = PerName("delete", "group", names.in_field("group_id"))
_DESCRIBE_GROUP, _DESCRIBE_GROUPS = (
    PerName("describe", "group", names.in_field(name)) for name in ("group_id", "group_ids")
)
_READ_TOPICS, _DESCRIBE_TOPICS = (
    PerName(operation, "topic", names.in_each("partitions")) for operation in ("read", "describe")
)
_DESCRIBE_TOPICS_BY_ID = PerName("describe", "topic", names.topics_by_id())
_READ_TOPIC_ID, _DESCRIBE_TOPIC_ID = (
    PerName(operation, "topic", names.topics_by_id("topic_id")) for operation in ("read", "describe")
)
_SUBSCRIBE = PerName("describe", "topic", names.in_field("subscribed_topic_names"))
_WRITE_TRANSACTION = PerName("write", "transactional-id", names.in_field("transactional_id"))
_CLUSTER_ACTION = PerName("cluster-action", "cluster", names.cluster)
_DESCRIBE_CLUSTER, _ALTER_CLUSTER = (
    PerName(operation, "cluster", names.cluster) for operation in ("describe", "alter")
)

READ, ROUTINE, BY_COMMANDS, BY_HANDLER = Audited.READ, Audited.ROUTINE, Audited.BY_COMMANDS, Audited.BY_HANDLER

_ROWS: Mapping[type, Row] = {
    # records
    MetadataRequest: Row(
        lambda it: it.api.metadata.metadata(it.request, packed=it.packed),
        (CheckedByHandler("describe", "topic"), CheckedByHandler("create", "topic")),
        BY_COMMANDS,
    ),
    ProduceRequest: Row(
        handlers.on_fast_path,
        (CheckedByHandler("write", "topic"), CheckedByHandler("write", "transactional-id")),
        ROUTINE,
    ),
    FetchRequest: Row(handlers.on_fast_path, (CheckedByHandler("read", "topic"),), READ),
    ReplicaFetchRequest: Row(handlers.on_fast_path, (_CLUSTER_ACTION,), READ),
    ListOffsetsRequest: Row(
        lambda it: list_offsets_when_open(it.api.manager, it.request, it.api.new_partitions),
        (_DESCRIBE_TOPICS_BY_ID,),
        READ,
    ),
    DeleteRecordsRequest: Row(handlers.trim, (PerName("delete", "topic", names.topics_by_id()),), rules.trim),
    InitProducerIdRequest: Row(
        lambda it: respond(it.api.producer_ids.init_producer_id()),
        (CheckedByHandler("idempotent-write", "cluster"), CheckedByHandler("write", "topic")),
        ROUTINE,
    ),
    replicas.OffsetForLeaderEpochRequest: Row(handlers.to_replicas, (_DESCRIBE_TOPICS_BY_ID,), READ),
    replicas.DescribeProducersRequest: Row(
        handlers.to_replicas, (PerName("read", "topic", names.topics_by_id()),), READ
    ),
    # topics and settings
    CreateTopicRequest: Row(
        lambda it: it.api.topics.create(it.request),
        (PerName("create", "topic", names.in_field("name"), or_cluster=True),),
        BY_COMMANDS,
    ),
    DeleteTopicRequest: Row(
        lambda it: it.api.topics.delete(it.request), (PerName("delete", "topic", names.in_field("name")),), BY_COMMANDS
    ),
    CreatePartitionsRequest: Row(
        lambda it: it.api.topics.grow(it.request), (PerName("alter", "topic", names.in_field("name")),), BY_COMMANDS
    ),
    DescribeReplicasRequest: Row(
        lambda it: respond(it.api.partitions.describe(it.request)), (_DESCRIBE_TOPICS_BY_ID,), READ
    ),
    AlterConfigsRequest: Row(
        lambda it: it.api.configs.alter(it.request),
        (
            PerName("alter-configs", "topic", names.configured_topic),
            PerName("create", "topic", names.claimed_topic),
            PerName("alter-configs", "group", names.in_field("group")),
            PerName("alter-configs", "cluster", names.without_owner),
            PerName("write", "topic", names.dead_letter_topic),
            PerName("create", "topic", names.new_dead_letter_topic, or_cluster=True),
        ),
        BY_COMMANDS,
    ),
    DescribeConfigsRequest: Row(
        lambda it: it.api.configs.describe(it.request),
        (
            PerName("describe-configs", "topic", names.in_field("topic")),
            PerName("describe-configs", "group", names.in_field("group")),
            PerName("describe-configs", "cluster", names.without_owner),
        ),
        READ,
    ),
    ListGroupConfigsRequest: Row(
        lambda it: it.api.configs.list_groups(it.request),
        (Filtered("describe-configs", "group", "groups", "group_id"),),
        READ,
    ),
    # the trash
    trash.ListTrashRequest: Row(
        lambda it: it.api.trash.list_items(it.request), (Filtered("describe", "topic", "items", "name"),), READ
    ),
    trash.UndeleteRequest: Row(
        lambda it: it.api.trash.undelete(it.request),
        (PerName("read", "topic", names.in_trash), PerName("create", "topic", names.in_field("name"), or_cluster=True)),
        BY_HANDLER,
    ),
    trash.PurgeTrashRequest: Row(
        lambda it: it.api.trash.purge(it.request),
        (PerName("delete", "topic", names.in_field("name")),),
        rules.purge_trash,
    ),
    trash.DescribeCopiesRequest: Row(lambda it: it.api.trash.describe_copies(it.request), (_CLUSTER_ACTION,), READ),
    trash.ReadCopyRequest: Row(lambda it: it.api.trash.keeper.read(it.request), (_CLUSTER_ACTION,), READ),
    # members of groups, and their offsets
    FindCoordinatorRequest: Row(
        handlers.find_coordinator,
        (
            PerName("describe", "group", names.unless_transactions),
            PerName("describe", "transactional-id", names.if_transactions),
        ),
        READ,
    ),
    JoinGroupRequest: Row(to_groups, (_READ_GROUP,), READ),
    SyncGroupRequest: Row(to_groups, (_READ_GROUP,), READ),
    HeartbeatRequest: Row(to_groups, (_READ_GROUP,), READ),
    LeaveGroupRequest: Row(to_groups, (_READ_GROUP,), rules.remove_members),
    ConsumerGroupHeartbeatRequest: Row(
        to_groups, (_READ_GROUP, _SUBSCRIBE, CheckedByHandler("describe", "topic")), READ
    ),
    ShareGroupHeartbeatRequest: Row(to_groups, (_READ_GROUP, _SUBSCRIBE), READ),
    StreamsGroupHeartbeatRequest: Row(
        to_groups,
        (
            _READ_GROUP,
            PerName("describe", "topic", names.read_by_application),
            PerName("create", "topic", names.created_by_application, or_cluster=True),
        ),
        BY_COMMANDS,
    ),
    OffsetCommitRequest: Row(
        to_groups, (_READ_GROUP, _READ_TOPICS, PerName("write", "transactional-id", names.of_transaction)), rules.commit
    ),
    OffsetFetchRequest: Row(
        to_groups, (_DESCRIBE_GROUP, _DESCRIBE_TOPICS, Filtered("describe", "topic", "partitions", "topic")), READ
    ),
    # administration of groups
    ListGroupsRequest: Row(
        to_groups,
        (
            Filtered("describe", "group", "groups", "group_id", or_cluster=True),
            PerName("describe", "group", names.of_progress),
            Filtered("describe", "group", "progress", "group"),
            Filtered("describe", "topic", "progress", "topic"),
        ),
        READ,
    ),
    DescribeGroupsRequest: Row(to_groups, (_DESCRIBE_GROUPS,), READ),
    ConsumerGroupDescribeRequest: Row(to_groups, (_DESCRIBE_GROUPS,), READ),
    ShareGroupDescribeRequest: Row(to_groups, (_DESCRIBE_GROUPS,), READ),
    StreamsGroupDescribeRequest: Row(to_groups, (_DESCRIBE_GROUPS,), READ),
    DeleteGroupsRequest: Row(
        skipped_jobs.delete_groups, (PerName("delete", "group", names.in_field("group_ids")),), rules.delete_groups
    ),
    OffsetDeleteRequest: Row(to_groups, (_DELETE_GROUP, _READ_TOPICS), rules.delete_offsets),
    DescribeUndoRequest: Row(
        lambda it: it.api.saved_offsets.describe_undo(it.request),
        (_READ_GROUP, CheckedByHandler("describe", "topic")),
        READ,
    ),
    UndoOffsetsRequest: Row(
        lambda it: it.api.saved_offsets.undo(it.request), (_READ_GROUP, _READ_TOPICS), rules.undo_offsets
    ),
    AdoptPositionsRequest: Row(lambda it: it.api.saved_offsets.adopt(it.request), (_CLUSTER_ACTION,), ROUTINE),
    DescribeShareOffsetsRequest: Row(
        to_groups, (_DESCRIBE_GROUP, _DESCRIBE_TOPICS, Filtered("describe", "topic", "partitions", "topic")), READ
    ),
    AlterShareOffsetsRequest: Row(skipped_jobs.seek_queue, (_READ_GROUP, _READ_TOPICS), rules.seek_queue),
    DeleteShareOffsetsRequest: Row(
        skipped_jobs.delete_queue_offsets,
        (_DELETE_GROUP, PerName("read", "topic", names.in_field("topics"))),
        rules.delete_queue_offsets,
    ),
    # queues
    jobs.OpenQueueRequest: Row(
        to_groups, (_READ_GROUP, PerName("read", "topic", names.in_field("topics"))), BY_COMMANDS
    ),
    jobs.TakeJobsRequest: Row(to_jobs, (_READ_GROUP, _READ_TOPIC_ID), READ),
    jobs.SettleJobsRequest: Row(to_jobs, (_READ_GROUP, _READ_TOPIC_ID), ROUTINE),
    jobs.ReviveJobsRequest: Row(to_jobs, (_READ_GROUP, _READ_TOPIC_ID), rules.revive_jobs),
    jobs.ResumeKeyRequest: Row(
        to_jobs, (PerName("alter-configs", "group", names.in_field("group_id")), _DESCRIBE_TOPIC_ID), rules.resume_key
    ),
    jobs.DescribeJobsRequest: Row(
        to_jobs, (_DESCRIBE_GROUP, _DESCRIBE_TOPIC_ID, Filtered("read", "topic", "keys", "topic")), READ
    ),
    jobs.StopWaitingRequest: Row(
        to_jobs, (NoPermission(),), READ
    ),  # only the worker that waits knows the random number in it
    # keys
    ReadKeysRequest: Row(
        lambda it: it.api.keys.read(it.request, it.api.memory.response_bytes_max()),
        (PerName("read", "topic", names.if_keys), _DESCRIBE_TOPIC_ID),
        READ,
    ),
    AppendIfRequest: Row(
        lambda it: it.api.keys.append(it.request, it.batches),
        (PerName("write", "topic", names.topics_by_id("topic_id")),),
        ROUTINE,
    ),
    # transactions
    transactions.InitTransactionsRequest: Row(
        handlers.to_transactions, (_WRITE_TRANSACTION,), rules.take_over_transaction
    ),
    transactions.AddToTransactionRequest: Row(
        handlers.to_transactions,
        (
            _WRITE_TRANSACTION,
            PerName("write", "topic", lambda request, image: {topic for topic, _ in request.partitions}),
        ),
        ROUTINE,
    ),
    transactions.EndTransactionRequest: Row(handlers.to_transactions, (_WRITE_TRANSACTION,), ROUTINE),
    transactions.ListTransactionsRequest: Row(
        lambda it: it.api.transactions.list(),
        (Filtered("describe", "transactional-id", "transactions", "transactional_id"),),
        READ,
    ),
    transactions.ListHangingRequest: Row(
        lambda it: it.api.transactions.handle_hanging(it.request),
        (Filtered("read", "topic", "transactions", "topic"),),
        READ,
    ),
    transactions.AbortHangingRequest: Row(
        lambda it: it.api.transactions.handle_hanging(it.request),
        (_ALTER_CLUSTER,),
        rules.line("abort", "topic:{topic}", "partition={partition} producer={producer_id}"),
    ),
    dry_runs.CheckPermissionRequest: Row(
        lambda it: respond(dry_runs.PermissionGranted()), (NoPermission(),), READ
    ),  # but the permission that it names
    # Connect's shared topics
    connectors.ConnectAccessRequest: Row(
        handlers.connect_access, (NoPermission(),), READ
    ),  # the response is about the caller's own permissions
    connectors.ReadPositionsRequest: Row(
        handlers.to_connect_topics, (PerName("read", "topic", names.own_offsets),), READ
    ),
    connectors.ReadTablesRequest: Row(
        handlers.to_connect_topics, (Filtered("read", "topic", "descriptions", "topic"),), READ
    ),
    connectors.ReadClaimsRequest: Row(
        handlers.to_connect_topics, (Filtered("write", "topic", "descriptions", "topic"),), READ
    ),
    connectors.StoreDescriptionRequest: Row(
        handlers.to_connect_topics, (PerName("write", "topic", names.in_field("topic")),), ROUTINE
    ),
    connectors.AuditConnectorRequest: Row(
        lambda it: respond(connectors.ConnectorAudited()),
        (PerName("write", "topic", names.in_field("topic")),),
        rules.connector,
    ),
    # the cluster
    DescribeNodeRequest: Row(lambda it: it.api.describe(), (_DESCRIBE_CLUSTER,), READ),
    DiagnoseRequest: Row(handlers.diagnose, (_DESCRIBE_CLUSTER,), READ),
    KafkaMetricsRequest: Row(lambda it: it.api.kafka_metrics(it.request.sums), (_DESCRIBE_CLUSTER,), READ),
    nodes.ListClientsRequest: Row(lambda it: it.api.clients.handle(), (_DESCRIBE_CLUSTER,), READ),
    nodes.ClientMetricsRequest: Row(handlers.client_metrics, (_DESCRIBE_CLUSTER,), READ),
    TopicClientsRequest: Row(traffic.topic_clients, (PerName("describe", "topic", names.in_field("topics")),), READ),
    PartitionTrafficRequest: Row(
        traffic.partition_traffic,
        (PerName("describe", "cluster", names.of_node), PerName("describe", "topic", names.of_topic)),
        READ,
    ),
    replicas.DescribeLogDirsRequest: Row(lambda it: it.api.directories.describe(), (_DESCRIBE_CLUSTER,), READ),
    replicas.AlterReplicaLogDirsRequest: Row(
        lambda it: it.api.directories.alter(it.request), (_ALTER_CLUSTER,), BY_HANDLER
    ),
    scrub.ScrubPartitionRequest: Row(
        lambda it: it.api.scrub(it.request), (_ALTER_CLUSTER,), ROUTINE
    ),  # it may take a replica out of service
    scrub.ScrubReplicaRequest: Row(lambda it: it.api.scrub(it.request), (_CLUSTER_ACTION,), READ),
    AlterPartitionReassignmentsRequest: Row(
        lambda it: it.api.partitions.reassign(it.request), (_ALTER_CLUSTER,), BY_COMMANDS
    ),
    ElectLeadersRequest: Row(lambda it: it.api.partitions.elect(it.request), (_ALTER_CLUSTER,), BY_COMMANDS),
    DrainBrokerRequest: Row(lambda it: it.api.partitions.drain(it.request), (_ALTER_CLUSTER,), BY_COMMANDS),
    SaveMetadataRequest: Row(
        lambda it: it.api.levels.save(it.request), (_ALTER_CLUSTER,), rules.line("create", "metadata-snapshot")
    ),
    SetLevelRequest: Row(lambda it: it.api.levels.set_level(it.request), (_ALTER_CLUSTER,), rules.set_level),
    RetireNodeRequest: Row(lambda it: it.api.levels.retire(it.request), (_ALTER_CLUSTER,), BY_COMMANDS),
    # schemas
    schemas.SchemasRequest: Row(
        handlers.to_registry,
        (CheckedByHandler("describe", "topic"), CheckedByHandler("write", "topic"), CheckedByHandler("alter", "topic")),
        BY_HANDLER,
    ),
    # backups, which have all records and the keys that check passwords
    backups.HoldForBackupRequest: Row(to_backups, (_CLUSTER_ACTION,), READ),
    backups.BackupMadeRequest: Row(to_backups, (_CLUSTER_ACTION,), ROUTINE),
    backups.ReadMetadataRequest: Row(to_backups, (_CLUSTER_ACTION,), READ),
    backups.DescribeLogsRequest: Row(to_backups, (_CLUSTER_ACTION,), READ),
    backups.ReadLogRequest: Row(to_backups, (_CLUSTER_ACTION,), READ),
    backups.RestoreLogRequest: Row(to_backups, (_CLUSTER_ACTION,), ROUTINE),
    backups.RestoreQueueRequest: Row(
        to_backups, (_CLUSTER_ACTION,), rules.line("restore", "group:{group_id}", "topic={topic} partition={partition}")
    ),
    backups.ListAbortedRequest: Row(to_backups, (_CLUSTER_ACTION,), READ),
    backups.RestorePointersRequest: Row(to_backups, (_CLUSTER_ACTION,), ROUTINE),
    backups.AdvancePointersRequest: Row(to_backups, (_CLUSTER_ACTION,), ROUTINE),
    backups.TakeOverRequest: Row(
        to_backups, (_CLUSTER_ACTION,), rules.line("alter", "topic:{topic}", "remote=taken-over")
    ),
    backups.ListStoreRequest: Row(to_backups, (_CLUSTER_ACTION,), READ),
    backups.ReadStoreRequest: Row(to_backups, (_CLUSTER_ACTION,), READ),
    backups.ListDeletionsRequest: Row(to_backups, (_CLUSTER_ACTION,), READ),
    backups.PurgeRequest: Row(
        to_backups, (_CLUSTER_ACTION,), rules.line("purge", "remote:{name}", "forced={is_forced}")
    ),
    backups.ResumeRequest: Row(to_backups, (_CLUSTER_ACTION,), rules.line("alter", "topic:{topic}", "remote=resumed")),
    # mirrors, which write what backups restore
    mirrors.AlterOriginsRequest: Row(to_mirrors, (_CLUSTER_ACTION,), BY_COMMANDS),
    mirrors.MirrorAppendRequest: Row(to_mirrors, (_CLUSTER_ACTION,), ROUTINE),
    mirrors.TruncateMirroredRequest: Row(to_mirrors, (_CLUSTER_ACTION,), BY_COMMANDS),
    mirrors.MirrorOffsetsRequest: Row(to_mirrors, (_CLUSTER_ACTION,), ROUTINE),
    mirrors.ReadQueuesRequest: Row(to_mirrors, (_CLUSTER_ACTION,), READ),
    mirrors.MirrorQueueRequest: Row(to_mirrors, (_CLUSTER_ACTION,), ROUTINE),
    mirrors.DescribeOriginsRequest: Row(
        to_mirrors, (PerName("describe", "topic", names.topics_by_id("topic_ids")),), READ
    ),
    sites.DescribeSiteRequest: Row(to_mirrors, (_CLUSTER_ACTION,), READ),
    sites.AlterSiteRequest: Row(to_mirrors, (_CLUSTER_ACTION,), BY_COMMANDS),
    sites.RaiseEpochsRequest: Row(to_mirrors, (_CLUSTER_ACTION,), ROUTINE),
    # users
    requests.ListUsersRequest: Row(to_security, (_DESCRIBE_CLUSTER,), READ),
    requests.AlterUsersRequest: Row(to_security, (_ALTER_CLUSTER,), BY_COMMANDS),
    requests.RemoveUserRequest: Row(to_security, (_ALTER_CLUSTER,), BY_COMMANDS),
    requests.ListAclsRequest: Row(to_security, (_DESCRIBE_CLUSTER,), READ),
    requests.CheckAclRequest: Row(to_security, (_DESCRIBE_CLUSTER,), READ),
    requests.CreateAclsRequest: Row(to_security, (_ALTER_CLUSTER,), BY_COMMANDS),
    requests.DeleteAclsRequest: Row(to_security, (_ALTER_CLUSTER,), BY_COMMANDS),
    requests.SetModeRequest: Row(to_security, (_ALTER_CLUSTER,), BY_COMMANDS),
    requests.ListTokensRequest: Row(to_security, (_DESCRIBE_CLUSTER,), READ),
    requests.AddTokenRequest: Row(to_security, (_ALTER_CLUSTER,), BY_COMMANDS),
    requests.RemoveTokensRequest: Row(to_security, (_ALTER_CLUSTER,), BY_COMMANDS),
    requests.AlterQuotasRequest: Row(to_security, (PerName("alter-configs", "cluster", names.cluster),), BY_COMMANDS),
    requests.ListQuotasRequest: Row(to_security, (PerName("describe-configs", "cluster", names.cluster),), READ),
    requests.ListRefusalsRequest: Row(
        to_security, (_DESCRIBE_CLUSTER, PerName("alter", "cluster", names.if_forgotten)), rules.forget_refusals
    ),
}

REQUESTS: Mapping[type, Row] = {
    kind: _ROWS[kind.__base__]._replace(audit=READ) if kind in get_args(dry_runs.ValidateRequest) else _ROWS[kind]
    for kind in get_args(Request)
}
"""The row of each type of request. A dry run has the handler and the permissions of its change."""


def is_change(request: object) -> bool:
    """Return whether a request modifies state. Such a request is not cancelled when an ACL is revoked."""
    return REQUESTS[type(request)].audit is not READ
