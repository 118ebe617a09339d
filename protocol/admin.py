"""Admin requests and responses: topics, replica placement, leader elections and configs.

requests.py exports these names with those of all other messages.
"""

from typing import Annotated, Literal

import msgspec

from ottla.log.model import BrokerId, Offset, TopicId

from .error_codes import ErrorCode
from .message import FetchOffset, GroupId, Int32, Many, Message, Name, OfTopic

# --- topics ----------------------------------------------------------------------------------------------------------


ChangeId = Annotated[str, msgspec.Meta(max_length=64)]
"""Id shared by all attempts at a change, so that retries execute it only once. Empty: no id."""


ReplicaIds = Annotated[tuple[BrokerId, ...], msgspec.Meta(max_length=32)]


class CreateTopicRequest(Message, tag="create_topic"):
    """Create a topic.

    A count of None means the configured default. ``assignments`` gives the replicas of each partition instead of the
    counts, the preferred leader first. ``validate_only`` only checks the request.
    """

    name: Name
    partitions: int | None = None
    replication_factor: int | None = None
    configs: dict[str, str] = msgspec.field(default_factory=dict)
    change_id: ChangeId = ""
    assignments: Annotated[tuple[ReplicaIds, ...], OfTopic] | None = None
    validate_only: bool = False


class DeleteTopicRequest(Message, tag="delete_topic"):
    """Delete a topic. ``validate_only`` only checks the request."""

    name: Name
    change_id: ChangeId = ""
    validate_only: bool = False


class CreatePartitionsRequest(Message, tag="create_partitions"):
    """Increase a topic's partitions to ``count``. Keys map to other partitions from then on.

    ``assignments`` gives the replicas of each new partition. ``validate_only`` only checks the request.

    A compacted topic or an ordered queue must be empty, unless ``keys_have_moved`` is true, because the topic is
    mirrored or restored from one that has grown.
    """

    name: Name
    count: int
    change_id: ChangeId = ""
    assignments: Annotated[tuple[ReplicaIds, ...], OfTopic] | None = None
    validate_only: bool = False
    keys_have_moved: bool = False


class TopicChanged(Message, tag="topic_changed"):
    """Response to a successful topic change.

    A later request with ``metadata_index`` as its ``min_metadata_index`` sees the change.
    """

    name: str
    topic_id: TopicId
    metadata_index: int
    partitions: int = 0  # the topic's partitions and replicas per partition after the change; 0: unknown
    replication_factor: int = 0


# --- replica placement and leader elections ---------------------------------------------------------------------------

MAX_PARTITION_ENTRIES = 500
_PartitionEntries = msgspec.Meta(max_length=MAX_PARTITION_ENTRIES)


class PartitionMove(Message):
    """The wanted replicas of one partition, the preferred leader first. None cancels a reassignment in progress."""

    topic: Name
    partition: Int32
    replicas: ReplicaIds | None


class AlterPartitionReassignmentsRequest(Message, tag="alter_partition_reassignments"):
    """Move partitions to other brokers (KIP-455). Each move is accepted or refused by itself.

    The response comes when the moves are decided, not when they are complete; metadata lists the replicas that are
    being added and removed.

    ``placement`` "pin" exempts the partitions from automatic moves, and "keep" changes no exemption.
    "unpin" ends the exemption and moves nothing; its moves have no replicas.
    """

    moves: Annotated[tuple[PartitionMove, ...], _PartitionEntries]
    change_id: ChangeId = ""
    placement: Literal["pin", "keep", "unpin"] = "pin"


class PartitionName(Message):
    """One partition of a topic, by the topic's name."""

    topic: Name
    partition: Int32


class ElectLeadersRequest(Message, tag="elect_leaders"):
    """Elect the preferred replicas as leaders (KIP-460).

    If a partition has no eligible leader, ``unclean`` elects ``leader``, or any live replica, although it may lack
    acknowledged records.
    """

    partitions: Annotated[tuple[PartitionName, ...], _PartitionEntries]
    unclean: bool = False
    leader: BrokerId | None = None
    change_id: ChangeId = ""


class PartitionFailure(Message):
    """A partition that was not changed, and the reason."""

    topic: str
    partition: int
    error: ErrorCode
    message: str = ""


class PartitionsChangedResponse(Message, tag="partitions_changed"):
    """Response to a reassignment or election. ``changed`` and ``failed`` omit partitions that needed no change."""

    metadata_index: int
    changed: int
    failed: tuple[PartitionFailure, ...] = ()


class DrainBrokerRequest(Message, tag="drain_broker"):
    """Drain a broker: it gives up its leaderships and gets none until a request sets ``drained`` to false.

    The response is ConfigsAltered.
    """

    broker: BrokerId
    drained: bool
    change_id: ChangeId = ""


class SaveMetadataRequest(Message, tag="save_metadata"):
    """Save a copy of the cluster's metadata in the receiving node's data directory. The response is MetadataSaved."""


class MetadataSaved(Message, tag="metadata_saved"):
    """The path of the saved copy of the metadata, and the Raft index of that copy."""

    path: str
    metadata_index: int


class SetLevelRequest(Message, tag="set_level"):
    """Raise the cluster's feature level. Only the controller's node handles it, and responds with ConfigsAltered.

    ``without`` lists nodes that will never come back, and that are to be removed from the cluster.
    """

    level: Int32
    without: Annotated[tuple[BrokerId, ...], msgspec.Meta(max_length=1_000)] = ()


class RetireNodeRequest(Message, tag="retire_node"):
    """Remove a stopped node without replicas from the cluster. The response is ConfigsAltered."""

    broker: BrokerId
    change_id: ChangeId = ""


class DescribeReplicasRequest(Message, tag="describe_replicas"):
    """Request the replication progress of the followers of partitions. Only the partitions' leader handles it."""

    partitions: Annotated[tuple[tuple[TopicId, Int32], ...], Many]


class ReplicaProgress(Message):
    """A replica's progress. ``log_end`` is None if the leader has had no fetch from it in this epoch."""

    broker: BrokerId
    log_end: Offset | None
    in_sync: bool


class ReplicasResult(Message):
    """The state of a partition according to its leader.

    ``size_bytes`` is the size of the leader's log from ``log_start`` to ``log_end``.
    """

    topic_id: TopicId
    partition: int
    error: ErrorCode
    message: str = ""
    log_start: Offset | None = None
    high_watermark: Offset | None = None
    log_end: Offset | None = None
    size_bytes: int = 0
    replicas: tuple[ReplicaProgress, ...] = ()


class DescribeReplicasResponse(Message, tag="describe_replicas"):
    """Response to DescribeReplicasRequest, with one result for each partition."""

    partitions: tuple[ReplicasResult, ...]


# --- configs ---------------------------------------------------------------------------------------------------------


class ConfigOp(Message):
    """A change to one config (KIP-339): ``set``, ``delete``, or for lists ``append`` and ``subtract``."""

    key: Annotated[str, msgspec.Meta(min_length=1, max_length=255)]
    op: Literal["set", "delete", "append", "subtract"]
    value: Annotated[str, msgspec.Meta(max_length=300_000)] = ""  # may name every replica of a large topic


BrokerName = Annotated[str, msgspec.Meta(pattern=r"\A([1-9][0-9]{0,9})?\Z")]
"""A broker's number, or "" for the default of all brokers without a value of their own."""


class AlterConfigsRequest(Message, tag="alter_configs"):
    """Change the configs of ``group``, of ``topic``, or of ``broker`` if both ``group`` and ``topic`` are None.

    ``replace`` removes all configs that are not in ``changes``.
    """

    topic: Name | None
    broker: BrokerName
    changes: Annotated[tuple[ConfigOp, ...], msgspec.Meta(max_length=64)]
    replace: bool = False
    validate_only: bool = False
    change_id: ChangeId = ""
    group: GroupId | None = None


class ConfigsAltered(Message, tag="configs_altered"):
    """Response to a successful change. A later request with ``metadata_index`` as ``min_metadata_index`` sees it."""

    metadata_index: int


class DescribeConfigsRequest(Message, tag="describe_configs"):
    """Request the configs of ``group``, of ``topic``, or of ``broker`` if both ``group`` and ``topic`` are None.

    Only the broker itself knows the settings it was started with. ``min_metadata_index`` is as in MetadataRequest.
    """

    topic: Name | None
    broker: BrokerName = ""
    group: GroupId | None = None
    min_metadata_index: FetchOffset = 0


class ConfigEntry(Message):
    """One config. ``kind`` is Kafka's name of its type. A ``read_only`` config cannot change while the node runs.

    ``source`` is where it was set: "group", "topic", "broker", "cluster", "node" (at its start) or "default".
    """

    name: str
    value: str
    source: str
    kind: str
    says: str = ""
    read_only: bool = False


class DescribeConfigsResponse(Message, tag="describe_configs"):
    """All configs of the group, topic or broker."""

    configs: tuple[ConfigEntry, ...]


class ListGroupConfigsRequest(Message, tag="list_group_configs"):
    """Request the current configs that users have set on groups, also on those that do not exist yet."""


class GroupConfigs(Message):
    """A group's own configs, without those that a node has set for a new queue."""

    group_id: str
    configs: dict[str, str]


class ListGroupConfigsResponse(Message, tag="list_group_configs"):
    """The groups with configs that the caller may describe, sorted by name."""

    groups: tuple[GroupConfigs, ...]
