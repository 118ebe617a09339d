"""One row for each of Kafka's requests: its handler, its permissions as in Kafka, and its audit rule.

A handler makes its changes through the requests of api/request_table.py, whose rules write the lines. This module is
loaded at its first use, since a node without Kafka clients does not need the handlers.
"""

from collections.abc import Mapping
from typing import NamedTuple

from ..security.audit import Audited
from ..security.authorizer import CheckedByHandler, Filtered, NoPermission
from .apis import (
    acls,
    client_quotas,
    configs,
    create_topics,
    describe_cluster,
    describe_groups,
    join_group,
    list_offsets,
    offset_commit,
    partition_reassignments,
    push_telemetry,
    share_fetch,
    share_group_heartbeat,
    streams_group_heartbeat,
    transactions,
    user_scram_credentials,
)
from .permissions import KafkaPermission, PerElement, PerRequest
from .request_context import KafkaHandler
from .versions import ApiKey


class Row(NamedTuple):
    """How a node serves one of Kafka's requests."""

    handler: KafkaHandler | None  # None: it has a hand-written codec, and server.py or data_path.py begins it
    permissions: tuple[KafkaPermission, ...]
    audit: Audited

    @property
    def is_change(self) -> bool:
        """Whether the request changes something. It then runs to its end even if it loses its permission."""
        return self.audit is not READ


READ, ROUTINE, BY_REQUESTS = Audited.READ, Audited.ROUTINE, Audited.BY_REQUESTS
_READ_GROUP = PerRequest("read", "group", "group_id")
_WRITE_TRANSACTION = PerRequest("write", "transactional-id", "transactional_id")
_DESCRIBE_CLUSTER, _ALTER_CLUSTER = PerRequest("describe", "cluster"), PerRequest("alter", "cluster")
_DESCRIBE_CONFIGS = PerRequest("describe-configs", "cluster")
_DESCRIBE_GROUPS = PerElement("describe", "group", "group_ids", "groups", "group_id")
_READ_TOPICS, _DESCRIBE_TOPICS = (
    PerElement("read", "topic", "topics", "topics"),
    PerElement("describe", "topic", "topics", "topics"),
)
_READ_QUEUES = PerElement("read", "topic", "topics", "responses", "topic_name")
_SUBSCRIBED = PerRequest("describe", "topic", "subscribed_topic_names")

REQUESTS: Mapping[ApiKey, Row] = {
    # records
    ApiKey.PRODUCE: Row(
        None, (CheckedByHandler("write", "topic"), CheckedByHandler("write", "transactional-id")), ROUTINE
    ),
    ApiKey.FETCH: Row(None, (CheckedByHandler("read", "topic"),), READ),
    ApiKey.LIST_OFFSETS: Row(list_offsets.list_offsets, (_DESCRIBE_TOPICS,), READ),
    ApiKey.OFFSET_FOR_LEADER_EPOCH: Row(
        list_offsets.offset_for_leader_epoch, (PerElement("describe", "topic", "topics", "topics", "topic"),), READ
    ),
    ApiKey.METADATA: Row(
        None, (CheckedByHandler("describe", "topic"), CheckedByHandler("create", "topic")), BY_REQUESTS
    ),
    ApiKey.DESCRIBE_TOPIC_PARTITIONS: Row(
        describe_cluster.describe_topic_partitions, (CheckedByHandler("describe", "topic"),), READ
    ),
    ApiKey.DELETE_RECORDS: Row(
        list_offsets.delete_records, (PerElement("delete", "topic", "topics", "topics"),), BY_REQUESTS
    ),
    ApiKey.DESCRIBE_PRODUCERS: Row(transactions.describe_producers, (_READ_TOPICS,), READ),
    # members of groups, and their offsets
    ApiKey.FIND_COORDINATOR: Row(
        join_group.find_coordinator,
        (CheckedByHandler("describe", "group"), CheckedByHandler("describe", "transactional-id")),
        READ,
    ),
    ApiKey.JOIN_GROUP: Row(join_group.join_group, (_READ_GROUP,), READ),
    ApiKey.SYNC_GROUP: Row(join_group.sync_group, (_READ_GROUP,), READ),
    ApiKey.HEARTBEAT: Row(join_group.heartbeat, (_READ_GROUP,), READ),
    ApiKey.LEAVE_GROUP: Row(join_group.leave_group, (_READ_GROUP,), BY_REQUESTS),
    ApiKey.CONSUMER_GROUP_HEARTBEAT: Row(join_group.consumer_group_heartbeat, (_READ_GROUP, _SUBSCRIBED), READ),
    ApiKey.SHARE_GROUP_HEARTBEAT: Row(share_group_heartbeat.share_group_heartbeat, (_READ_GROUP, _SUBSCRIBED), READ),
    ApiKey.STREAMS_GROUP_HEARTBEAT: Row(
        streams_group_heartbeat.streams_group_heartbeat,
        (_READ_GROUP, CheckedByHandler("describe", "topic"), CheckedByHandler("create", "topic")),
        BY_REQUESTS,
    ),
    ApiKey.OFFSET_COMMIT: Row(offset_commit.offset_commit, (_READ_GROUP, _READ_TOPICS), BY_REQUESTS),
    ApiKey.OFFSET_FETCH: Row(
        offset_commit.offset_fetch, (CheckedByHandler("describe", "group"), CheckedByHandler("describe", "topic")), READ
    ),
    ApiKey.SHARE_FETCH: Row(
        share_fetch.share_fetch, (_READ_GROUP, CheckedByHandler("read", "topic")), READ
    ),  # for all partitions of its session
    ApiKey.SHARE_ACKNOWLEDGE: Row(share_fetch.share_acknowledge, (_READ_GROUP, _READ_QUEUES), ROUTINE),
    # administration of groups
    ApiKey.LIST_GROUPS: Row(
        describe_groups.list_groups, (Filtered("describe", "group", "groups", "group_id", or_cluster=True),), READ
    ),
    ApiKey.DESCRIBE_GROUPS: Row(
        describe_groups.describe_groups, (PerElement("describe", "group", "groups", "groups"),), READ
    ),
    ApiKey.CONSUMER_GROUP_DESCRIBE: Row(describe_groups.consumer_group_describe, (_DESCRIBE_GROUPS,), READ),
    ApiKey.SHARE_GROUP_DESCRIBE: Row(share_group_heartbeat.share_group_describe, (_DESCRIBE_GROUPS,), READ),
    ApiKey.STREAMS_GROUP_DESCRIBE: Row(streams_group_heartbeat.streams_group_describe, (_DESCRIBE_GROUPS,), READ),
    ApiKey.DELETE_GROUPS: Row(
        describe_groups.delete_groups, (PerElement("delete", "group", "groups_names", "results"),), BY_REQUESTS
    ),
    ApiKey.OFFSET_DELETE: Row(
        offset_commit.offset_delete, (PerRequest("delete", "group", "group_id"), _READ_TOPICS), BY_REQUESTS
    ),
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: Row(
        share_group_heartbeat.describe_share_group_offsets,
        (PerElement("describe", "group", "groups", "groups", "group_id"),),
        READ,
    ),
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: Row(
        share_group_heartbeat.alter_share_group_offsets, (_READ_GROUP, _READ_QUEUES), BY_REQUESTS
    ),
    ApiKey.DELETE_SHARE_GROUP_OFFSETS: Row(
        share_group_heartbeat.delete_share_group_offsets,
        (PerRequest("delete", "group", "group_id"), _READ_QUEUES),
        BY_REQUESTS,
    ),
    # transactions
    ApiKey.INIT_PRODUCER_ID: Row(
        transactions.init_producer_id,
        (CheckedByHandler("write", "transactional-id"), CheckedByHandler("idempotent-write", "cluster")),
        BY_REQUESTS,
    ),
    ApiKey.ADD_PARTITIONS_TO_TXN: Row(
        transactions.add_partitions_to_txn,
        (PerRequest("write", "transactional-id", "v3_and_below_transactional_id"), CheckedByHandler("write", "topic")),
        ROUTINE,
    ),
    ApiKey.ADD_OFFSETS_TO_TXN: Row(offset_commit.add_offsets_to_txn, (_WRITE_TRANSACTION, _READ_GROUP), ROUTINE),
    ApiKey.END_TXN: Row(transactions.end_txn, (_WRITE_TRANSACTION,), ROUTINE),
    ApiKey.TXN_OFFSET_COMMIT: Row(
        offset_commit.txn_offset_commit, (_WRITE_TRANSACTION, _READ_GROUP, _READ_TOPICS), ROUTINE
    ),
    ApiKey.WRITE_TXN_MARKERS: Row(transactions.write_txn_markers, (_ALTER_CLUSTER,), BY_REQUESTS),
    ApiKey.DESCRIBE_TRANSACTIONS: Row(
        transactions.describe_transactions,
        (PerElement("describe", "transactional-id", "transactional_ids", "transaction_states"),),
        READ,
    ),
    ApiKey.LIST_TRANSACTIONS: Row(
        transactions.list_transactions,
        (Filtered("describe", "transactional-id", "transaction_states", "transactional_id"),),
        READ,
    ),
    # topics and settings
    ApiKey.CREATE_TOPICS: Row(
        create_topics.create_topics, (PerElement("create", "topic", "topics", "topics", or_cluster=True),), BY_REQUESTS
    ),
    ApiKey.DELETE_TOPICS: Row(
        create_topics.delete_topics,
        (
            PerElement("delete", "topic", "topics", "responses"),
            PerElement("delete", "topic", "topic_names", "responses"),
        ),
        BY_REQUESTS,
    ),
    ApiKey.CREATE_PARTITIONS: Row(
        create_topics.create_partitions, (PerElement("alter", "topic", "topics", "results"),), BY_REQUESTS
    ),
    ApiKey.DESCRIBE_CONFIGS: Row(
        configs.describe_configs,
        (PerElement("describe-configs", "config", "resources", "results", "resource_name"),),
        READ,
    ),
    ApiKey.ALTER_CONFIGS: Row(
        configs.alter_configs,
        (PerElement("alter-configs", "config", "resources", "responses", "resource_name"),),
        BY_REQUESTS,
    ),
    ApiKey.INCREMENTAL_ALTER_CONFIGS: Row(
        configs.incremental_alter_configs,
        (PerElement("alter-configs", "config", "resources", "responses", "resource_name"),),
        BY_REQUESTS,
    ),
    ApiKey.LIST_CONFIG_RESOURCES: Row(configs.list_config_resources, (_DESCRIBE_CONFIGS,), READ),
    # the cluster
    ApiKey.API_VERSIONS: Row(None, (NoPermission(),), READ),
    ApiKey.GET_TELEMETRY_SUBSCRIPTIONS: Row(push_telemetry.get_subscriptions, (NoPermission(),), READ),
    ApiKey.PUSH_TELEMETRY: Row(push_telemetry.push, (NoPermission(),), READ),
    ApiKey.SASL_HANDSHAKE: Row(None, (NoPermission(),), READ),
    ApiKey.SASL_AUTHENTICATE: Row(None, (NoPermission(),), READ),
    ApiKey.DESCRIBE_CLUSTER: Row(describe_cluster.describe_cluster, (NoPermission(),), READ),
    ApiKey.DESCRIBE_QUORUM: Row(describe_cluster.describe_quorum, (_DESCRIBE_CLUSTER,), READ),
    ApiKey.DESCRIBE_LOG_DIRS: Row(partition_reassignments.describe_log_dirs, (_DESCRIBE_CLUSTER,), READ),
    ApiKey.ALTER_REPLICA_LOG_DIRS: Row(partition_reassignments.alter_replica_log_dirs, (_ALTER_CLUSTER,), BY_REQUESTS),
    ApiKey.ELECT_LEADERS: Row(partition_reassignments.elect_leaders, (_ALTER_CLUSTER,), BY_REQUESTS),
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: Row(
        partition_reassignments.alter_partition_reassignments, (_ALTER_CLUSTER,), BY_REQUESTS
    ),
    ApiKey.LIST_PARTITION_REASSIGNMENTS: Row(
        partition_reassignments.list_partition_reassignments, (_DESCRIBE_CLUSTER,), READ
    ),
    # users
    ApiKey.DESCRIBE_ACLS: Row(acls.describe_acls, (_DESCRIBE_CLUSTER,), READ),
    ApiKey.CREATE_ACLS: Row(acls.create_acls, (_ALTER_CLUSTER,), BY_REQUESTS),
    ApiKey.DELETE_ACLS: Row(acls.delete_acls, (_ALTER_CLUSTER,), BY_REQUESTS),
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: Row(
        user_scram_credentials.describe_credentials, (_DESCRIBE_CLUSTER,), READ
    ),
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: Row(user_scram_credentials.alter_credentials, (_ALTER_CLUSTER,), BY_REQUESTS),
    # quotas
    ApiKey.DESCRIBE_CLIENT_QUOTAS: Row(client_quotas.describe_quotas, (_DESCRIBE_CONFIGS,), READ),
    ApiKey.ALTER_CLIENT_QUOTAS: Row(client_quotas.alter_quotas, (PerRequest("alter-configs", "cluster"),), BY_REQUESTS),
}
assert REQUESTS.keys() == set(ApiKey)
