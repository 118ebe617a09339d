"""The types of Kafka's requests and of their elements, as kio generates them from Kafka's schemas.

A type is the class of the newest supported version, or its union with that of the oldest one if their fields differ. So
mypy rejects an attribute that one of them lacks: read it with ``messages.field``, or after a ``hasattr`` check.

Import this module only under TYPE_CHECKING. It loads all schemas, which a node otherwise loads at their first use.
"""

from typing import TypeAlias

from kio.schema.add_offsets_to_txn.v4 import request as add_offsets_to_txn_v4
from kio.schema.add_partitions_to_txn.v3 import request as add_partitions_to_txn_v3
from kio.schema.alter_client_quotas.v1 import request as alter_client_quotas_v1
from kio.schema.alter_configs.v2 import request as alter_configs_v2
from kio.schema.alter_partition_reassignments.v0 import request as alter_partition_reassignments_v0
from kio.schema.alter_partition_reassignments.v1 import request as alter_partition_reassignments_v1
from kio.schema.alter_replica_log_dirs.v2 import request as alter_replica_log_dirs_v2
from kio.schema.alter_share_group_offsets.v0 import request as alter_share_group_offsets_v0
from kio.schema.alter_user_scram_credentials.v0 import request as alter_user_scram_credentials_v0
from kio.schema.consumer_group_describe.v1 import request as consumer_group_describe_v1
from kio.schema.consumer_group_heartbeat.v0 import request as consumer_group_heartbeat_v0
from kio.schema.consumer_group_heartbeat.v1 import request as consumer_group_heartbeat_v1
from kio.schema.create_acls.v3 import request as create_acls_v3
from kio.schema.create_partitions.v3 import request as create_partitions_v3
from kio.schema.create_topics.v7 import request as create_topics_v7
from kio.schema.delete_acls.v3 import request as delete_acls_v3
from kio.schema.delete_groups.v2 import request as delete_groups_v2
from kio.schema.delete_records.v2 import request as delete_records_v2
from kio.schema.delete_share_group_offsets.v0 import request as delete_share_group_offsets_v0
from kio.schema.delete_topics.v1 import request as delete_topics_v1
from kio.schema.delete_topics.v6 import request as delete_topics_v6
from kio.schema.describe_acls.v3 import request as describe_acls_v3
from kio.schema.describe_client_quotas.v1 import request as describe_client_quotas_v1
from kio.schema.describe_cluster.v0 import request as describe_cluster_v0
from kio.schema.describe_cluster.v2 import request as describe_cluster_v2
from kio.schema.describe_configs.v1 import request as describe_configs_v1
from kio.schema.describe_configs.v4 import request as describe_configs_v4
from kio.schema.describe_groups.v0 import request as describe_groups_v0
from kio.schema.describe_groups.v6 import request as describe_groups_v6
from kio.schema.describe_log_dirs.v4 import request as describe_log_dirs_v4
from kio.schema.describe_producers.v0 import request as describe_producers_v0
from kio.schema.describe_quorum.v2 import request as describe_quorum_v2
from kio.schema.describe_share_group_offsets.v1 import request as describe_share_group_offsets_v1
from kio.schema.describe_topic_partitions.v0 import request as describe_topic_partitions_v0
from kio.schema.describe_transactions.v0 import request as describe_transactions_v0
from kio.schema.describe_user_scram_credentials.v0 import request as describe_user_scram_credentials_v0
from kio.schema.elect_leaders.v0 import request as elect_leaders_v0
from kio.schema.elect_leaders.v2 import request as elect_leaders_v2
from kio.schema.end_txn.v5 import request as end_txn_v5
from kio.schema.find_coordinator.v0 import request as find_coordinator_v0
from kio.schema.find_coordinator.v6 import request as find_coordinator_v6
from kio.schema.get_telemetry_subscriptions.v0 import request as get_telemetry_subscriptions_v0
from kio.schema.heartbeat.v0 import request as heartbeat_v0
from kio.schema.heartbeat.v4 import request as heartbeat_v4
from kio.schema.incremental_alter_configs.v1 import request as incremental_alter_configs_v1
from kio.schema.init_producer_id.v0 import request as init_producer_id_v0
from kio.schema.init_producer_id.v5 import request as init_producer_id_v5
from kio.schema.join_group.v0 import request as join_group_v0
from kio.schema.join_group.v9 import request as join_group_v9
from kio.schema.leave_group.v0 import request as leave_group_v0
from kio.schema.leave_group.v5 import request as leave_group_v5
from kio.schema.list_config_resources.v0 import request as list_config_resources_v0
from kio.schema.list_config_resources.v1 import request as list_config_resources_v1
from kio.schema.list_groups.v0 import request as list_groups_v0
from kio.schema.list_groups.v5 import request as list_groups_v5
from kio.schema.list_offsets.v1 import request as list_offsets_v1
from kio.schema.list_offsets.v10 import request as list_offsets_v10
from kio.schema.list_partition_reassignments.v0 import request as list_partition_reassignments_v0
from kio.schema.list_transactions.v0 import request as list_transactions_v0
from kio.schema.list_transactions.v2 import request as list_transactions_v2
from kio.schema.offset_commit.v2 import request as offset_commit_v2
from kio.schema.offset_commit.v10 import request as offset_commit_v10
from kio.schema.offset_delete.v0 import request as offset_delete_v0
from kio.schema.offset_fetch.v1 import request as offset_fetch_v1
from kio.schema.offset_fetch.v10 import request as offset_fetch_v10
from kio.schema.offset_for_leader_epoch.v2 import request as offset_for_leader_epoch_v2
from kio.schema.offset_for_leader_epoch.v4 import request as offset_for_leader_epoch_v4
from kio.schema.push_telemetry.v0 import request as push_telemetry_v0
from kio.schema.share_acknowledge.v1 import request as share_acknowledge_v1
from kio.schema.share_acknowledge.v2 import request as share_acknowledge_v2
from kio.schema.share_fetch.v1 import request as share_fetch_v1
from kio.schema.share_fetch.v2 import request as share_fetch_v2
from kio.schema.share_group_describe.v1 import request as share_group_describe_v1
from kio.schema.share_group_heartbeat.v1 import request as share_group_heartbeat_v1
from kio.schema.streams_group_describe.v0 import request as streams_group_describe_v0
from kio.schema.streams_group_heartbeat.v0 import request as streams_group_heartbeat_v0
from kio.schema.sync_group.v0 import request as sync_group_v0
from kio.schema.sync_group.v5 import request as sync_group_v5
from kio.schema.txn_offset_commit.v0 import request as txn_offset_commit_v0
from kio.schema.txn_offset_commit.v5 import request as txn_offset_commit_v5
from kio.schema.write_txn_markers.v1 import request as write_txn_markers_v1
from kio.schema.write_txn_markers.v2 import request as write_txn_markers_v2

# --- requests ---------------------------------------------------------------------------------------------------------

ListOffsets: TypeAlias = list_offsets_v1.ListOffsetsRequest | list_offsets_v10.ListOffsetsRequest
OffsetCommit: TypeAlias = offset_commit_v2.OffsetCommitRequest | offset_commit_v10.OffsetCommitRequest
OffsetFetch: TypeAlias = offset_fetch_v1.OffsetFetchRequest | offset_fetch_v10.OffsetFetchRequest
FindCoordinator: TypeAlias = find_coordinator_v0.FindCoordinatorRequest | find_coordinator_v6.FindCoordinatorRequest
JoinGroup: TypeAlias = join_group_v0.JoinGroupRequest | join_group_v9.JoinGroupRequest
Heartbeat: TypeAlias = heartbeat_v0.HeartbeatRequest | heartbeat_v4.HeartbeatRequest
LeaveGroup: TypeAlias = leave_group_v0.LeaveGroupRequest | leave_group_v5.LeaveGroupRequest
SyncGroup: TypeAlias = sync_group_v0.SyncGroupRequest | sync_group_v5.SyncGroupRequest
DescribeGroups: TypeAlias = describe_groups_v0.DescribeGroupsRequest | describe_groups_v6.DescribeGroupsRequest
ListGroups: TypeAlias = list_groups_v0.ListGroupsRequest | list_groups_v5.ListGroupsRequest
CreateTopics: TypeAlias = create_topics_v7.CreateTopicsRequest
DeleteTopics: TypeAlias = delete_topics_v1.DeleteTopicsRequest | delete_topics_v6.DeleteTopicsRequest
DeleteRecords: TypeAlias = delete_records_v2.DeleteRecordsRequest
InitProducerId: TypeAlias = init_producer_id_v0.InitProducerIdRequest | init_producer_id_v5.InitProducerIdRequest
OffsetForLeaderEpoch: TypeAlias = (
    offset_for_leader_epoch_v2.OffsetForLeaderEpochRequest | offset_for_leader_epoch_v4.OffsetForLeaderEpochRequest
)
AddPartitionsToTxn: TypeAlias = add_partitions_to_txn_v3.AddPartitionsToTxnRequest
AddOffsetsToTxn: TypeAlias = add_offsets_to_txn_v4.AddOffsetsToTxnRequest
EndTxn: TypeAlias = end_txn_v5.EndTxnRequest
WriteTxnMarkers: TypeAlias = write_txn_markers_v1.WriteTxnMarkersRequest | write_txn_markers_v2.WriteTxnMarkersRequest
TxnOffsetCommit: TypeAlias = txn_offset_commit_v0.TxnOffsetCommitRequest | txn_offset_commit_v5.TxnOffsetCommitRequest
DescribeAcls: TypeAlias = describe_acls_v3.DescribeAclsRequest
CreateAcls: TypeAlias = create_acls_v3.CreateAclsRequest
DeleteAcls: TypeAlias = delete_acls_v3.DeleteAclsRequest
DescribeConfigs: TypeAlias = describe_configs_v1.DescribeConfigsRequest | describe_configs_v4.DescribeConfigsRequest
AlterConfigs: TypeAlias = alter_configs_v2.AlterConfigsRequest
AlterReplicaLogDirs: TypeAlias = alter_replica_log_dirs_v2.AlterReplicaLogDirsRequest
DescribeLogDirs: TypeAlias = describe_log_dirs_v4.DescribeLogDirsRequest
CreatePartitions: TypeAlias = create_partitions_v3.CreatePartitionsRequest
DeleteGroups: TypeAlias = delete_groups_v2.DeleteGroupsRequest
ElectLeaders: TypeAlias = elect_leaders_v0.ElectLeadersRequest | elect_leaders_v2.ElectLeadersRequest
IncrementalAlterConfigs: TypeAlias = incremental_alter_configs_v1.IncrementalAlterConfigsRequest
AlterPartitionReassignments: TypeAlias = (
    alter_partition_reassignments_v0.AlterPartitionReassignmentsRequest
    | alter_partition_reassignments_v1.AlterPartitionReassignmentsRequest
)
ListPartitionReassignments: TypeAlias = list_partition_reassignments_v0.ListPartitionReassignmentsRequest
OffsetDelete: TypeAlias = offset_delete_v0.OffsetDeleteRequest
DescribeClientQuotas: TypeAlias = describe_client_quotas_v1.DescribeClientQuotasRequest
AlterClientQuotas: TypeAlias = alter_client_quotas_v1.AlterClientQuotasRequest
DescribeUserScramCredentials: TypeAlias = describe_user_scram_credentials_v0.DescribeUserScramCredentialsRequest
AlterUserScramCredentials: TypeAlias = alter_user_scram_credentials_v0.AlterUserScramCredentialsRequest
DescribeQuorum: TypeAlias = describe_quorum_v2.DescribeQuorumRequest
DescribeCluster: TypeAlias = describe_cluster_v0.DescribeClusterRequest | describe_cluster_v2.DescribeClusterRequest
DescribeProducers: TypeAlias = describe_producers_v0.DescribeProducersRequest
DescribeTransactions: TypeAlias = describe_transactions_v0.DescribeTransactionsRequest
ListTransactions: TypeAlias = (
    list_transactions_v0.ListTransactionsRequest | list_transactions_v2.ListTransactionsRequest
)
ConsumerGroupHeartbeat: TypeAlias = (
    consumer_group_heartbeat_v0.ConsumerGroupHeartbeatRequest
    | consumer_group_heartbeat_v1.ConsumerGroupHeartbeatRequest
)
ConsumerGroupDescribe: TypeAlias = consumer_group_describe_v1.ConsumerGroupDescribeRequest
GetTelemetrySubscriptions: TypeAlias = get_telemetry_subscriptions_v0.GetTelemetrySubscriptionsRequest
PushTelemetry: TypeAlias = push_telemetry_v0.PushTelemetryRequest
ListConfigResources: TypeAlias = (
    list_config_resources_v0.ListConfigResourcesRequest | list_config_resources_v1.ListConfigResourcesRequest
)
DescribeTopicPartitions: TypeAlias = describe_topic_partitions_v0.DescribeTopicPartitionsRequest
ShareGroupHeartbeat: TypeAlias = share_group_heartbeat_v1.ShareGroupHeartbeatRequest
ShareGroupDescribe: TypeAlias = share_group_describe_v1.ShareGroupDescribeRequest
ShareFetch: TypeAlias = share_fetch_v1.ShareFetchRequest | share_fetch_v2.ShareFetchRequest
ShareAcknowledge: TypeAlias = (
    share_acknowledge_v1.ShareAcknowledgeRequest | share_acknowledge_v2.ShareAcknowledgeRequest
)
StreamsGroupHeartbeat: TypeAlias = streams_group_heartbeat_v0.StreamsGroupHeartbeatRequest
StreamsGroupDescribe: TypeAlias = streams_group_describe_v0.StreamsGroupDescribeRequest
DescribeShareGroupOffsets: TypeAlias = describe_share_group_offsets_v1.DescribeShareGroupOffsetsRequest
AlterShareGroupOffsets: TypeAlias = alter_share_group_offsets_v0.AlterShareGroupOffsetsRequest
DeleteShareGroupOffsets: TypeAlias = delete_share_group_offsets_v0.DeleteShareGroupOffsetsRequest

# --- elements of requests ---------------------------------------------------------------------------------------------

AclCreation: TypeAlias = create_acls_v3.AclCreation
DeleteAclsFilter: TypeAlias = delete_acls_v3.DeleteAclsFilter
QuotaFilterComponent: TypeAlias = describe_client_quotas_v1.ComponentData
QuotaOperation: TypeAlias = alter_client_quotas_v1.OpData
DescribeConfigsResource: TypeAlias = (
    describe_configs_v1.DescribeConfigsResource | describe_configs_v4.DescribeConfigsResource
)
AlterConfigsResource: TypeAlias = (
    alter_configs_v2.AlterConfigsResource | incremental_alter_configs_v1.AlterConfigsResource
)
AlterableConfig: TypeAlias = alter_configs_v2.AlterableConfig | incremental_alter_configs_v1.AlterableConfig
CreatePartitionsTopic: TypeAlias = create_partitions_v3.CreatePartitionsTopic
CreatableTopic: TypeAlias = create_topics_v7.CreatableTopic
CreatableTopicConfig: TypeAlias = create_topics_v7.CreatableTopicConfig
DescribeQuorumPartition: TypeAlias = describe_quorum_v2.PartitionData
ListOffsetsPartition: TypeAlias = list_offsets_v1.ListOffsetsPartition | list_offsets_v10.ListOffsetsPartition
OffsetForLeaderPartition: TypeAlias = (
    offset_for_leader_epoch_v2.OffsetForLeaderPartition | offset_for_leader_epoch_v4.OffsetForLeaderPartition
)
DeleteRecordsPartition: TypeAlias = delete_records_v2.DeleteRecordsPartition
OffsetCommitTopic: TypeAlias = (
    offset_commit_v2.OffsetCommitRequestTopic
    | offset_commit_v10.OffsetCommitRequestTopic
    | txn_offset_commit_v0.TxnOffsetCommitRequestTopic
    | txn_offset_commit_v5.TxnOffsetCommitRequestTopic
)
OffsetCommitPartition: TypeAlias = (
    offset_commit_v2.OffsetCommitRequestPartition
    | offset_commit_v10.OffsetCommitRequestPartition
    | txn_offset_commit_v0.TxnOffsetCommitRequestPartition
    | txn_offset_commit_v5.TxnOffsetCommitRequestPartition
)
OffsetFetchTopic: TypeAlias = offset_fetch_v1.OffsetFetchRequestTopic | offset_fetch_v10.OffsetFetchRequestTopics
OffsetDeleteTopic: TypeAlias = offset_delete_v0.OffsetDeleteRequestTopic
OffsetsTopic: TypeAlias = (
    offset_commit_v2.OffsetCommitRequestTopic
    | offset_commit_v10.OffsetCommitRequestTopic
    | txn_offset_commit_v0.TxnOffsetCommitRequestTopic
    | txn_offset_commit_v5.TxnOffsetCommitRequestTopic
    | offset_fetch_v1.OffsetFetchRequestTopic
    | offset_fetch_v10.OffsetFetchRequestTopics
    | offset_delete_v0.OffsetDeleteRequestTopic
)
"""Any of the three above. It is written out, because ``hasattr`` does not narrow a union of aliases."""
ElectLeadersTopic: TypeAlias = elect_leaders_v0.TopicPartitions | elect_leaders_v2.TopicPartitions
ShareTopic: TypeAlias = (
    share_fetch_v1.FetchTopic
    | share_fetch_v2.FetchTopic
    | share_acknowledge_v1.AcknowledgeTopic
    | share_acknowledge_v2.AcknowledgeTopic
)
ShareAcknowledgementBatch: TypeAlias = (
    share_fetch_v1.AcknowledgementBatch
    | share_fetch_v2.AcknowledgementBatch
    | share_acknowledge_v1.AcknowledgementBatch
    | share_acknowledge_v2.AcknowledgementBatch
)
DescribeShareGroupOffsetsGroup: TypeAlias = describe_share_group_offsets_v1.DescribeShareGroupOffsetsRequestGroup
StreamsTopology: TypeAlias = streams_group_heartbeat_v0.Topology
StreamsSubtopology: TypeAlias = streams_group_heartbeat_v0.Subtopology
StreamsTopicInfo: TypeAlias = streams_group_heartbeat_v0.TopicInfo
StreamsKeyValue: TypeAlias = streams_group_heartbeat_v0.KeyValue
StreamsTaskIds: TypeAlias = streams_group_heartbeat_v0.TaskIds
WritableTxnMarker: TypeAlias = write_txn_markers_v1.WritableTxnMarker | write_txn_markers_v2.WritableTxnMarker
ScramCredentialUpsertion: TypeAlias = alter_user_scram_credentials_v0.ScramCredentialUpsertion
ScramCredentialChange: TypeAlias = (
    alter_user_scram_credentials_v0.ScramCredentialDeletion | alter_user_scram_credentials_v0.ScramCredentialUpsertion
)
