"""The permissions that each request of the SDK's protocol needs, by analogy with Kafka's requests.

Only clusters in mode ``on`` check this. A request without a row is refused.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple, get_args

from ottla.protocol import (
    clients,
    dry_runs,
    groups,
    hanging_transactions as hanging,
    jobs,
    queues,
    records,
    replicas,
    schemas,
    transactions,
)
from ottla.protocol.backup.requests import BackupMadeRequest, BackupRequest
from ottla.protocol.backup.restoring import RestoreLogRequest, RestoreQueueRequest
from ottla.protocol.security import acls, logins, quotas, trial, users
from ottla.raft.metadata.image import MetadataImage
from ottla.raft.metadata.security.acl_decisions import CLUSTER
from ottla.raft.metadata.security.state import Operation, ResourceType

from ...security.reauthorization import CHANGING

Names = Callable[[Any, MetadataImage], Iterable[str | None]]
"""Returns the names of the resources in a request. None stands for a topic id that this node does not know."""


class Need(NamedTuple):
    """The whole request is refused without this permission for each of the names.

    With ``or_cluster``, the same permission for the cluster is enough.
    """

    operation: Operation
    resource: ResourceType
    names: Names
    or_cluster: bool = False


class Shown(NamedTuple):
    """Elements of the response that need the permission, and are left out without it.

    ``answered`` is the field with the elements, and ``name`` that of the name in an element.
    """

    operation: Operation
    resource: ResourceType
    answered: str
    name: str
    or_cluster: bool = False


class InItsCode(NamedTuple):
    """The module ``checks`` applies this permission by itself, for example to each partition."""

    operation: Operation
    resource: ResourceType


class Nothing(NamedTuple):
    """Everybody who has logged in may send the request."""


def _field(name: str) -> Names:
    """Return the name or the names in a field of the request. The field may be empty."""

    def names(request: Any, image: MetadataImage) -> Iterable[str]:
        found = getattr(request, name)
        return (found,) if isinstance(found, str) else found or ()

    return names


def _each(field: str, name: str = "topic") -> Names:
    """Return the name in each element of a field, which may be None."""
    return lambda request, image: {getattr(element, name) for element in getattr(request, field) or ()}


def _topics_by_id(field: str = "partitions") -> Names:
    """Return the topics whose ids are in a field: as its value, in each element, or first in each tuple."""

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
    """Return the cluster for settings that are neither a topic's nor a group's."""
    return (CLUSTER,) if request.topic is None and request.group is None else ()


def _of_node(request: Any, image: MetadataImage) -> Iterable[str]:
    return () if request.topic else (CLUSTER,)


def _of_topic(request: Any, image: MetadataImage) -> Iterable[str]:
    return (request.topic,) if request.topic else ()


def _read_by_application(request: Any, image: MetadataImage) -> Iterable[str]:
    parts = () if request.topology is None else request.topology.subtopologies
    return {name for part in parts for name in part.source_topics}


def _made_by_application(request: Any, image: MetadataImage) -> Iterable[str]:
    parts = () if request.topology is None else request.topology.subtopologies
    return {topic.name for part in parts for topic in part.internal_topics} - image.topics.keys()


def schema_topic(subject: str) -> str:
    """Return the topic whose records have a subject's schemas, or that of the registry. The context does not matter."""
    subject = schemas.without_context(subject)
    for ending in ("-value", "-key"):
        if subject.endswith(ending) and len(subject) > len(ending):
            return subject.removesuffix(ending)
    return "__schemas"


def _subject(path: tuple[str, ...]) -> str:
    """Return the subject in a path of the registry, or an empty text."""
    at = (
        1 if path[:1] in (("subjects",), ("config",), ("mode",)) else 2 if path[:1] == ("compatibility",) else len(path)
    )
    return path[at] if at < len(path) else ""


def _registered(request: Any, image: MetadataImage) -> Iterable[str]:
    _, path = schemas.split_path(request.path)
    is_new = request.method == "POST" and path[:1] == ("subjects",) and path[2:] == ("versions",)
    return (schema_topic(_subject(path)),) if is_new else ()


def _registry_altered(request: Any, image: MetadataImage) -> Iterable[str]:
    return ("__schemas",) if request.method not in ("GET", "POST") else ()


_WITHOUT_SUBJECT = (("schemas", "ids"), ("schemas", "guids"), ("schemas", "types"))


def _schemas_read(request: Any, image: MetadataImage) -> Iterable[str]:
    """Return the topic of a subject, or that of the registry for lists. ``schema_access`` decides about ids."""
    _, path = schemas.split_path(request.path)
    is_open = path[:1] == ("associations",) or path[:2] in _WITHOUT_SUBJECT
    return () if is_open else (schema_topic(_subject(path)),)


_READ_GROUP = Need("read", "group", _field("group_id"))
_DELETE_GROUP = Need("delete", "group", _field("group_id"))
_DESCRIBE_GROUP, _DESCRIBE_GROUPS = (Need("describe", "group", _field(name)) for name in ("group_id", "group_ids"))
_READ_TOPICS, _DESCRIBE_TOPICS = (Need(operation, "topic", _each("partitions")) for operation in ("read", "describe"))
_DESCRIBE_TOPICS_BY_ID = Need("describe", "topic", _topics_by_id())
_READ_QUEUE, _DESCRIBE_QUEUE = (
    Need(operation, "topic", _topics_by_id("topic_id")) for operation in ("read", "describe")
)
_SUBSCRIBE = Need("describe", "topic", _field("subscribed_topic_names"))
_WRITE_TRANSACTION = Need("write", "transactional-id", _field("transactional_id"))
_DESCRIBE_CLUSTER, _ALTER_CLUSTER = (Need(operation, "cluster", _cluster) for operation in ("describe", "alter"))

Row = tuple[Need | Shown | InItsCode | Nothing, ...]

_ROWS: Mapping[type, Row] = {
    # records
    records.MetadataRequest: (InItsCode("describe", "topic"), InItsCode("create", "topic")),
    records.ProduceRequest: (InItsCode("write", "topic"), InItsCode("write", "transactional-id")),
    records.FetchRequest: (InItsCode("read", "topic"),),
    records.ReplicaFetchRequest: (Need("cluster-action", "cluster", _cluster),),
    records.ListOffsetsRequest: (_DESCRIBE_TOPICS_BY_ID,),
    records.DeleteRecordsRequest: (Need("delete", "topic", _topics_by_id()),),
    records.InitProducerIdRequest: (InItsCode("idempotent-write", "cluster"), InItsCode("write", "topic")),
    replicas.OffsetForLeaderEpochRequest: (_DESCRIBE_TOPICS_BY_ID,),
    replicas.DescribeProducersRequest: (Need("read", "topic", _topics_by_id()),),
    # topics and settings
    records.CreateTopicRequest: (Need("create", "topic", _field("name"), or_cluster=True),),
    records.DeleteTopicRequest: (Need("delete", "topic", _field("name")),),
    records.CreatePartitionsRequest: (Need("alter", "topic", _field("name")),),
    records.DescribeReplicasRequest: (_DESCRIBE_TOPICS_BY_ID,),
    records.AlterConfigsRequest: (
        Need("alter-configs", "topic", _field("topic")),
        Need("alter-configs", "group", _field("group")),
        Need("alter-configs", "cluster", _without_owner),
    ),
    records.DescribeConfigsRequest: (
        Need("describe-configs", "topic", _field("topic")),
        Need("describe-configs", "group", _field("group")),
        Need("describe-configs", "cluster", _without_owner),
    ),
    # members of groups, and their offsets
    groups.FindCoordinatorRequest: (
        Need("describe", "group", _unless_transactions),
        Need("describe", "transactional-id", _if_transactions),
    ),
    groups.JoinGroupRequest: (_READ_GROUP,),
    groups.SyncGroupRequest: (_READ_GROUP,),
    groups.HeartbeatRequest: (_READ_GROUP,),
    groups.LeaveGroupRequest: (_READ_GROUP,),
    groups.ConsumerGroupHeartbeatRequest: (_READ_GROUP, _SUBSCRIBE, InItsCode("describe", "topic")),
    groups.ShareGroupHeartbeatRequest: (_READ_GROUP, _SUBSCRIBE),
    groups.StreamsGroupHeartbeatRequest: (
        _READ_GROUP,
        Need("describe", "topic", _read_by_application),
        Need("create", "topic", _made_by_application, or_cluster=True),
    ),
    groups.OffsetCommitRequest: (
        _READ_GROUP,
        _READ_TOPICS,
        Need("write", "transactional-id", _of_transaction),
    ),
    groups.OffsetFetchRequest: (_DESCRIBE_GROUP, _DESCRIBE_TOPICS, Shown("describe", "topic", "partitions", "topic")),
    # administration of groups
    groups.ListGroupsRequest: (Shown("describe", "group", "groups", "group_id", or_cluster=True),),
    groups.DescribeGroupsRequest: (_DESCRIBE_GROUPS,),
    groups.ConsumerGroupDescribeRequest: (_DESCRIBE_GROUPS,),
    groups.ShareGroupDescribeRequest: (_DESCRIBE_GROUPS,),
    groups.StreamsGroupDescribeRequest: (_DESCRIBE_GROUPS,),
    groups.DeleteGroupsRequest: (Need("delete", "group", _field("group_ids")),),
    groups.OffsetDeleteRequest: (_DELETE_GROUP, _READ_TOPICS),
    groups.DescribeShareOffsetsRequest: (
        _DESCRIBE_GROUP,
        _DESCRIBE_TOPICS,
        Shown("describe", "topic", "partitions", "topic"),
    ),
    groups.AlterShareOffsetsRequest: (_READ_GROUP, _READ_TOPICS),
    groups.DeleteShareOffsetsRequest: (_DELETE_GROUP, Need("read", "topic", _field("topics"))),
    # queues
    queues.OpenQueueRequest: (_READ_GROUP, Need("read", "topic", _field("topics"))),
    jobs.TakeJobsRequest: (_READ_GROUP, _READ_QUEUE),
    jobs.SettleJobsRequest: (_READ_GROUP, _READ_QUEUE),
    jobs.ReviveJobsRequest: (_READ_GROUP, _READ_QUEUE),
    jobs.DescribeJobsRequest: (_DESCRIBE_GROUP, _DESCRIBE_QUEUE),
    jobs.StopWaitingRequest: (Nothing(),),  # only the worker that waits knows the random number in it
    # transactions
    transactions.InitTransactionsRequest: (_WRITE_TRANSACTION,),
    transactions.AddToTransactionRequest: (
        _WRITE_TRANSACTION,
        Need("write", "topic", lambda request, image: {topic for topic, _ in request.partitions}),
    ),
    transactions.EndTransactionRequest: (_WRITE_TRANSACTION,),
    transactions.ListTransactionsRequest: (Shown("describe", "transactional-id", "transactions", "transactional_id"),),
    hanging.ListHangingRequest: (Shown("read", "topic", "transactions", "topic"),),
    hanging.AbortHangingRequest: (_ALTER_CLUSTER,),
    dry_runs.CheckPermissionRequest: (Nothing(),),  # but the permission that it names
    # the cluster
    records.DescribeNodeRequest: (_DESCRIBE_CLUSTER,),
    records.KafkaMetricsRequest: (_DESCRIBE_CLUSTER,),
    records.HistoryRequest: (
        Need("describe", "cluster", _of_node),
        Need("describe", "topic", _of_topic),
    ),
    clients.ListClientsRequest: (_DESCRIBE_CLUSTER,),
    clients.ClientMetricsRequest: (_DESCRIBE_CLUSTER,),
    replicas.DescribeLogDirsRequest: (_DESCRIBE_CLUSTER,),
    replicas.AlterReplicaLogDirsRequest: (_ALTER_CLUSTER,),
    records.AlterPartitionReassignmentsRequest: (_ALTER_CLUSTER,),
    records.ElectLeadersRequest: (_ALTER_CLUSTER,),
    records.DrainBrokerRequest: (_ALTER_CLUSTER,),
    records.SaveMetadataRequest: (_ALTER_CLUSTER,),
    records.SetLevelRequest: (_ALTER_CLUSTER,),
    records.RetireNodeRequest: (_ALTER_CLUSTER,),
    # schemas
    schemas.SchemasRequest: (
        Need("describe", "topic", _schemas_read),
        Need("write", "topic", _registered),
        Need("alter", "topic", _registry_altered),
    ),
    # backups, which have all records and the keys that check passwords
    **dict.fromkeys(get_args(BackupRequest), (Need("cluster-action", "cluster", _cluster),)),
    # users
    users.ListUsersRequest: (_DESCRIBE_CLUSTER,),
    users.AlterUsersRequest: (_ALTER_CLUSTER,),
    users.RemoveUserRequest: (_ALTER_CLUSTER,),
    acls.ListAclsRequest: (_DESCRIBE_CLUSTER,),
    acls.CheckAclRequest: (_DESCRIBE_CLUSTER,),
    acls.CreateAclsRequest: (_ALTER_CLUSTER,),
    acls.DeleteAclsRequest: (_ALTER_CLUSTER,),
    logins.SetModeRequest: (_ALTER_CLUSTER,),
    logins.ListTokensRequest: (_DESCRIBE_CLUSTER,),
    logins.AddTokenRequest: (_ALTER_CLUSTER,),
    logins.RemoveTokensRequest: (_ALTER_CLUSTER,),
    quotas.AlterQuotasRequest: (Need("alter-configs", "cluster", _cluster),),
    quotas.ListQuotasRequest: (Need("describe-configs", "cluster", _cluster),),
    trial.ListRefusalsRequest: (_DESCRIBE_CLUSTER, Need("alter", "cluster", _if_forgotten)),
}

PERMISSIONS: Mapping[type, Row] = {
    **_ROWS,
    **{dry_run: _ROWS[dry_run.__base__] for dry_run in get_args(dry_runs.ValidateRequest)},
}
"""A dry run needs the permissions of its change."""

_CHANGES = frozenset(
    {
        *(groups.OffsetCommitRequest, groups.LeaveGroupRequest, groups.AlterShareOffsetsRequest),
        *(queues.OpenQueueRequest, jobs.SettleJobsRequest, jobs.ReviveJobsRequest),
        *(BackupMadeRequest, RestoreLogRequest, RestoreQueueRequest),
        *(kind for kind, row in PERMISSIONS.items() if any(getattr(need, "operation", "") in CHANGING for need in row)),
    }
)


def is_change(request: object) -> bool:
    """Return whether a request changes something, so that it runs to its end even if it loses its permission."""
    return type(request) in _CHANGES
