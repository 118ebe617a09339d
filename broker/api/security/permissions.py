"""The permissions that each request of the SDK's protocol needs, by analogy with Kafka's requests.

They are enforced only in security mode ``on``, where a request without a row in PERMISSIONS is refused.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple, get_args

from ottla.broker.security.authorizer import CheckedByHandler, Filtered, NoPermission
from ottla.common.connect_topics import own_offsets_topic
from ottla.common.dead_letters import TOPIC_CONFIG
from ottla.protocol import (
    connectors,
    dry_runs,
    jobs,
    mirrors,
    nodes,
    replicas,
    schemas,
    scrub,
    transactions,
    transactions as hanging,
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
from ottla.protocol.backups import (
    AdvancePointersRequest,
    BackupMadeRequest,
    BackupRequest,
    PurgeRequest,
    RestoreLogRequest,
    RestorePointersRequest,
    RestoreQueueRequest,
    ResumeRequest,
    TakeOverRequest,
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
from ottla.protocol.nodes import DescribeNodeRequest, HistoryRequest, KafkaMetricsRequest
from ottla.protocol.offsets import DeleteRecordsRequest, ListOffsetsRequest
from ottla.protocol.produce import InitProducerIdRequest, ProduceRequest
from ottla.protocol.security import requests
from ottla.protocol.share_groups import (
    AlterShareOffsetsRequest,
    DeleteShareOffsetsRequest,
    DescribeShareOffsetsRequest,
    ShareGroupDescribeRequest,
    ShareGroupHeartbeatRequest,
)
from ottla.protocol.streams_groups import StreamsGroupDescribeRequest, StreamsGroupHeartbeatRequest
from ottla.raft.metadata.image import MetadataImage, Operation, ResourceType
from ottla.raft.metadata.security.decisions import CLUSTER

from ...security.reauthorization import CHANGING

ResourceNames = Callable[[Any, MetadataImage], Iterable[str | None]]
"""Returns the names of the resources in a request. None stands for a topic id that this node does not know."""


class PerName(NamedTuple):
    """A permission needed on each resource that a request names. If it is missing on any, the request is refused.

    With ``or_cluster``, the same permission for the cluster is enough.
    """

    operation: Operation
    resource: ResourceType
    names: ResourceNames
    or_cluster: bool = False


def _field(name: str) -> ResourceNames:
    def names(request: Any, image: MetadataImage) -> Iterable[str]:
        found = getattr(request, name)
        return (found,) if isinstance(found, str) else found or ()

    return names


def _each(field: str, name: str = "topic") -> ResourceNames:
    return lambda request, image: {getattr(element, name) for element in getattr(request, field) or ()}


def _topics_by_id(field: str = "partitions") -> ResourceNames:
    """Return a function that resolves the topic ids in a request's ``field`` to names. Unknown ids give None."""

    def names(request: Any, image: MetadataImage) -> Iterable[str | None]:
        found = getattr(request, field)
        elements = (found,) if isinstance(found, str) else found
        ids = {_topic_id(element) for element in elements}
        return [None if (topic := image.topic_by_id(topic_id)) is None else topic.name for topic_id in ids]

    return names


def _topic_id(element: Any) -> Any:
    if isinstance(element, str):
        return element
    return element[0] if isinstance(element, tuple) else element.topic_id


def _cluster(request: Any, image: MetadataImage) -> Iterable[str]:
    return (CLUSTER,)


def _unless_transactions(request: Any, image: MetadataImage) -> Iterable[str]:
    return () if request.transactions else request.group_ids


def _if_transactions(request: Any, image: MetadataImage) -> Iterable[str]:
    return request.group_ids if request.transactions else ()


def _of_transaction(request: Any, image: MetadataImage) -> Iterable[str]:
    return () if request.transaction is None else (request.transaction.transactional_id,)


def _if_forgotten(request: Any, image: MetadataImage) -> Iterable[str]:
    return (CLUSTER,) if request.forget else ()


def _without_owner(request: Any, image: MetadataImage) -> Iterable[str]:
    return (CLUSTER,) if request.topic is None and request.group is None else ()


def _dead_letter_topic(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the dead-letter topic that a group's config change sets. Nodes will write to it on the client's behalf."""
    named = (change.value.strip() for change in request.changes if change.key == TOPIC_CONFIG and change.op != "delete")
    return () if request.group is None else tuple(filter(None, named))


def _new_dead_letter_topic(request: Any, image: MetadataImage) -> Iterable[str]:
    return [name for name in _dead_letter_topic(request, image) if name not in image.topics]


def _of_node(request: Any, image: MetadataImage) -> Iterable[str]:
    return () if request.topic else (CLUSTER,)


def _of_topic(request: Any, image: MetadataImage) -> Iterable[str]:
    return (request.topic,) if request.topic else ()


def _if_keys(request: Any, image: MetadataImage) -> Iterable[str | None]:
    """Return the topic to authorize if any lookup has a key. A lookup without one only checks that the index works."""
    has_keys = any(lookup.key is not None for lookup in request.lookups)
    return _topics_by_id("topic_id")(request, image) if has_keys else ()


def _read_by_application(request: Any, image: MetadataImage) -> Iterable[str]:
    parts = () if request.topology is None else request.topology.subtopologies
    return {name for part in parts for name in part.source_topics}


def _created_by_application(request: Any, image: MetadataImage) -> Iterable[str]:
    parts = () if request.topology is None else request.topology.subtopologies
    return {topic.name for part in parts for topic in part.internal_topics} - image.topics.keys()


def _in_trash(request: trash.UndeleteRequest, image: MetadataImage) -> Iterable[str | None]:
    """Return the name of the old topic. Once that has left the trash, only the result of its undelete is left."""
    if (entry := image.trash.get(request.topic_id)) is not None:
        return (entry.topic.name,)
    origin = image.origins.get(image.topics[request.name].topic_id) if request.name in image.topics else None
    return (request.name if origin is not None and origin.topic_id == request.topic_id else None,)


def _own_offsets(request: connectors.ReadPositionsRequest, image: MetadataImage) -> Iterable[str]:
    return (own_offsets_topic(request.connector),)


_READ_GROUP = PerName("read", "group", _field("group_id"))
_DELETE_GROUP = PerName("delete", "group", _field("group_id"))
_DESCRIBE_GROUP, _DESCRIBE_GROUPS = (PerName("describe", "group", _field(name)) for name in ("group_id", "group_ids"))
_READ_TOPICS, _DESCRIBE_TOPICS = (
    PerName(operation, "topic", _each("partitions")) for operation in ("read", "describe")
)
_DESCRIBE_TOPICS_BY_ID = PerName("describe", "topic", _topics_by_id())
_READ_TOPIC_ID, _DESCRIBE_TOPIC_ID = (
    PerName(operation, "topic", _topics_by_id("topic_id")) for operation in ("read", "describe")
)
_SUBSCRIBE = PerName("describe", "topic", _field("subscribed_topic_names"))
_WRITE_TRANSACTION = PerName("write", "transactional-id", _field("transactional_id"))
_CLUSTER_ACTION = PerName("cluster-action", "cluster", _cluster)
_DESCRIBE_CLUSTER, _ALTER_CLUSTER = (PerName(operation, "cluster", _cluster) for operation in ("describe", "alter"))

SdkPermissions = tuple[PerName | Filtered | CheckedByHandler | NoPermission, ...]

_ROWS: Mapping[type, SdkPermissions] = {
    # records
    MetadataRequest: (CheckedByHandler("describe", "topic"), CheckedByHandler("create", "topic")),
    ProduceRequest: (CheckedByHandler("write", "topic"), CheckedByHandler("write", "transactional-id")),
    FetchRequest: (CheckedByHandler("read", "topic"),),
    ReplicaFetchRequest: (_CLUSTER_ACTION,),
    ListOffsetsRequest: (_DESCRIBE_TOPICS_BY_ID,),
    DeleteRecordsRequest: (PerName("delete", "topic", _topics_by_id()),),
    InitProducerIdRequest: (
        CheckedByHandler("idempotent-write", "cluster"),
        CheckedByHandler("write", "topic"),
    ),
    replicas.OffsetForLeaderEpochRequest: (_DESCRIBE_TOPICS_BY_ID,),
    replicas.DescribeProducersRequest: (PerName("read", "topic", _topics_by_id()),),
    # topics and settings
    CreateTopicRequest: (PerName("create", "topic", _field("name"), or_cluster=True),),
    DeleteTopicRequest: (PerName("delete", "topic", _field("name")),),
    CreatePartitionsRequest: (PerName("alter", "topic", _field("name")),),
    DescribeReplicasRequest: (_DESCRIBE_TOPICS_BY_ID,),
    AlterConfigsRequest: (
        PerName("alter-configs", "topic", _field("topic")),
        PerName("alter-configs", "group", _field("group")),
        PerName("alter-configs", "cluster", _without_owner),
        PerName("write", "topic", _dead_letter_topic),
        PerName("create", "topic", _new_dead_letter_topic, or_cluster=True),
    ),
    DescribeConfigsRequest: (
        PerName("describe-configs", "topic", _field("topic")),
        PerName("describe-configs", "group", _field("group")),
        PerName("describe-configs", "cluster", _without_owner),
    ),
    ListGroupConfigsRequest: (Filtered("describe-configs", "group", "groups", "group_id"),),
    # the trash
    trash.ListTrashRequest: (Filtered("describe", "topic", "items", "name"),),
    trash.UndeleteRequest: (
        PerName("read", "topic", _in_trash),
        PerName("create", "topic", _field("name"), or_cluster=True),
    ),
    trash.PurgeTrashRequest: (PerName("delete", "topic", _field("name")),),
    trash.DescribeCopiesRequest: (_CLUSTER_ACTION,),
    trash.ReadCopyRequest: (_CLUSTER_ACTION,),
    # members of groups, and their offsets
    FindCoordinatorRequest: (
        PerName("describe", "group", _unless_transactions),
        PerName("describe", "transactional-id", _if_transactions),
    ),
    JoinGroupRequest: (_READ_GROUP,),
    SyncGroupRequest: (_READ_GROUP,),
    HeartbeatRequest: (_READ_GROUP,),
    LeaveGroupRequest: (_READ_GROUP,),
    ConsumerGroupHeartbeatRequest: (_READ_GROUP, _SUBSCRIBE, CheckedByHandler("describe", "topic")),
    ShareGroupHeartbeatRequest: (_READ_GROUP, _SUBSCRIBE),
    StreamsGroupHeartbeatRequest: (
        _READ_GROUP,
        PerName("describe", "topic", _read_by_application),
        PerName("create", "topic", _created_by_application, or_cluster=True),
    ),
    OffsetCommitRequest: (
        _READ_GROUP,
        _READ_TOPICS,
        PerName("write", "transactional-id", _of_transaction),
    ),
    OffsetFetchRequest: (
        _DESCRIBE_GROUP,
        _DESCRIBE_TOPICS,
        Filtered("describe", "topic", "partitions", "topic"),
    ),
    # administration of groups
    ListGroupsRequest: (Filtered("describe", "group", "groups", "group_id", or_cluster=True),),
    DescribeGroupsRequest: (_DESCRIBE_GROUPS,),
    ConsumerGroupDescribeRequest: (_DESCRIBE_GROUPS,),
    ShareGroupDescribeRequest: (_DESCRIBE_GROUPS,),
    StreamsGroupDescribeRequest: (_DESCRIBE_GROUPS,),
    DeleteGroupsRequest: (PerName("delete", "group", _field("group_ids")),),
    OffsetDeleteRequest: (_DELETE_GROUP, _READ_TOPICS),
    DescribeShareOffsetsRequest: (
        _DESCRIBE_GROUP,
        _DESCRIBE_TOPICS,
        Filtered("describe", "topic", "partitions", "topic"),
    ),
    AlterShareOffsetsRequest: (_READ_GROUP, _READ_TOPICS),
    DeleteShareOffsetsRequest: (_DELETE_GROUP, PerName("read", "topic", _field("topics"))),
    # queues
    jobs.OpenQueueRequest: (_READ_GROUP, PerName("read", "topic", _field("topics"))),
    jobs.TakeJobsRequest: (_READ_GROUP, _READ_TOPIC_ID),
    jobs.SettleJobsRequest: (_READ_GROUP, _READ_TOPIC_ID),
    jobs.ReviveJobsRequest: (_READ_GROUP, _READ_TOPIC_ID),
    jobs.DescribeJobsRequest: (_DESCRIBE_GROUP, _DESCRIBE_TOPIC_ID, Filtered("read", "topic", "keys", "topic")),
    jobs.StopWaitingRequest: (NoPermission(),),  # only the worker that waits knows the random number in it
    # keys
    ReadKeysRequest: (PerName("read", "topic", _if_keys), _DESCRIBE_TOPIC_ID),
    AppendIfRequest: (PerName("write", "topic", _topics_by_id("topic_id")),),
    # transactions
    transactions.InitTransactionsRequest: (_WRITE_TRANSACTION,),
    transactions.AddToTransactionRequest: (
        _WRITE_TRANSACTION,
        PerName("write", "topic", lambda request, image: {topic for topic, _ in request.partitions}),
    ),
    transactions.EndTransactionRequest: (_WRITE_TRANSACTION,),
    transactions.ListTransactionsRequest: (
        Filtered("describe", "transactional-id", "transactions", "transactional_id"),
    ),
    hanging.ListHangingRequest: (Filtered("read", "topic", "transactions", "topic"),),
    hanging.AbortHangingRequest: (_ALTER_CLUSTER,),
    dry_runs.CheckPermissionRequest: (NoPermission(),),  # but the permission that it names
    # Connect's shared topics
    connectors.ConnectAccessRequest: (NoPermission(),),  # the response is about the caller's own permissions
    connectors.ReadPositionsRequest: (PerName("read", "topic", _own_offsets),),
    connectors.ReadTablesRequest: (Filtered("read", "topic", "descriptions", "topic"),),
    connectors.ReadClaimsRequest: (Filtered("write", "topic", "descriptions", "topic"),),
    connectors.StoreDescriptionRequest: (PerName("write", "topic", _field("topic")),),
    # the cluster
    DescribeNodeRequest: (_DESCRIBE_CLUSTER,),
    KafkaMetricsRequest: (_DESCRIBE_CLUSTER,),
    HistoryRequest: (
        PerName("describe", "cluster", _of_node),
        PerName("describe", "topic", _of_topic),
    ),
    nodes.ListClientsRequest: (_DESCRIBE_CLUSTER,),
    nodes.ClientMetricsRequest: (_DESCRIBE_CLUSTER,),
    replicas.DescribeLogDirsRequest: (_DESCRIBE_CLUSTER,),
    replicas.AlterReplicaLogDirsRequest: (_ALTER_CLUSTER,),
    scrub.ScrubPartitionRequest: (_ALTER_CLUSTER,),  # it may take a replica out of service
    scrub.ScrubReplicaRequest: (_CLUSTER_ACTION,),
    AlterPartitionReassignmentsRequest: (_ALTER_CLUSTER,),
    ElectLeadersRequest: (_ALTER_CLUSTER,),
    DrainBrokerRequest: (_ALTER_CLUSTER,),
    SaveMetadataRequest: (_ALTER_CLUSTER,),
    SetLevelRequest: (_ALTER_CLUSTER,),
    RetireNodeRequest: (_ALTER_CLUSTER,),
    # schemas
    schemas.SchemasRequest: (  # see ``schema_access``
        CheckedByHandler("describe", "topic"),
        CheckedByHandler("write", "topic"),
        CheckedByHandler("alter", "topic"),
    ),
    # backups, which have all records and the keys that check passwords
    **dict.fromkeys(get_args(BackupRequest), (_CLUSTER_ACTION,)),
    # mirrors, which write what backups restore
    **dict.fromkeys(get_args(mirrors.MirrorRequest), (_CLUSTER_ACTION,)),
    mirrors.DescribeOriginsRequest: (PerName("describe", "topic", _topics_by_id("topic_ids")),),
    # users
    requests.ListUsersRequest: (_DESCRIBE_CLUSTER,),
    requests.AlterUsersRequest: (_ALTER_CLUSTER,),
    requests.RemoveUserRequest: (_ALTER_CLUSTER,),
    requests.ListAclsRequest: (_DESCRIBE_CLUSTER,),
    requests.CheckAclRequest: (_DESCRIBE_CLUSTER,),
    requests.CreateAclsRequest: (_ALTER_CLUSTER,),
    requests.DeleteAclsRequest: (_ALTER_CLUSTER,),
    requests.SetModeRequest: (_ALTER_CLUSTER,),
    requests.ListTokensRequest: (_DESCRIBE_CLUSTER,),
    requests.AddTokenRequest: (_ALTER_CLUSTER,),
    requests.RemoveTokensRequest: (_ALTER_CLUSTER,),
    requests.AlterQuotasRequest: (PerName("alter-configs", "cluster", _cluster),),
    requests.ListQuotasRequest: (PerName("describe-configs", "cluster", _cluster),),
    requests.ListRefusalsRequest: (_DESCRIBE_CLUSTER, PerName("alter", "cluster", _if_forgotten)),
}

PERMISSIONS: Mapping[type, SdkPermissions] = {
    **_ROWS,
    **{dry_run: _ROWS[dry_run.__base__] for dry_run in get_args(dry_runs.ValidateRequest)},
}
"""The permissions that each type of request needs. A dry run needs those of its change."""

_CHANGES = frozenset(
    {
        *(OffsetCommitRequest, LeaveGroupRequest, AlterShareOffsetsRequest),
        *(jobs.OpenQueueRequest, jobs.SettleJobsRequest, jobs.ReviveJobsRequest),
        *(BackupMadeRequest, RestoreLogRequest, RestorePointersRequest, RestoreQueueRequest, TakeOverRequest),
        *(AppendIfRequest, AdvancePointersRequest, PurgeRequest, ResumeRequest),
        *(mirrors.AlterOriginsRequest, mirrors.MirrorAppendRequest, mirrors.TruncateMirroredRequest),
        *(mirrors.MirrorOffsetsRequest, mirrors.MirrorQueueRequest),
        *(kind for kind, row in PERMISSIONS.items() if any(getattr(need, "operation", "") in CHANGING for need in row)),
    }
)


def is_change(request: object) -> bool:
    """Return whether a request modifies state. Such a request is not cancelled when an ACL is revoked."""
    return type(request) in _CHANGES
