"""The requests CreateTopics, DeleteTopics and CreatePartitions. Every broker accepts them, and the quorum decides."""

from collections.abc import Callable

from ottla.common.randomness import RandomSource, new_id
from ottla.log.model import TopicId
from ottla.protocol.admin import CreatePartitionsRequest, CreateTopicRequest, DeleteTopicRequest, TopicChanged
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.features import AUTO_BALANCE_LEVEL
from ottla.protocol.message import AUDIT_TOPIC, SCHEMA_TOPIC
from ottla.raft.metadata.commands import (
    Body,
    Command,
    CreatePartitions,
    CreatePartitions3,
    CreatePartitionsAssigned,
    CreateTopicWithConfigs,
    DeleteTopic,
)
from ottla.raft.metadata.config_tables import RESTORE_BACKUP
from ottla.raft.metadata.events import PartitionsAdded, TopicCreated
from ottla.raft.metadata.feature_levels import for_level
from ottla.raft.metadata.image import Partition
from ottla.raft.metadata.placement import ReplicaIndex
from ottla.raft.metadata.results import TopicCreation
from ottla.raft.metadata.state_machine import decide

from ..coordinator.group.decision import is_internal
from ..errors import ApiError
from ..replication.replica_manager import ReplicaManager
from ..resources.file_budget import HINT, FileBudget
from .configs import hint_at_level, normalized_value
from .controller_client import ControllerClient

_CONTENTS = {
    "__consumer_offsets": "the offsets of all consumer groups",
    "__share_group_state": "the progress of all share groups and queues",
    "__transaction_state": "the state of all transactions",
    AUDIT_TOPIC: "the audit log",
    SCHEMA_TOPIC: "the schemas of the registry",
}
"""What each internal topic stores."""


class TopicsApi:
    """Creates, deletes and expands topics. Each method returns once this node's metadata shows the change."""

    def __init__(
        self,
        *,
        controller: ControllerClient,
        rng: RandomSource,
        default_partitions: int,
        default_replication_factor: int | None,
        check_limit: Callable[[Body, int], None] = lambda body, partitions: None,
    ) -> None:
        self._check_limit = check_limit
        self._controller = controller
        self._rng = rng
        self._default_partitions = default_partitions
        self._default_replication_factor = default_replication_factor

    async def create(self, request: CreateTopicRequest, *, auto_created: bool = False) -> TopicChanged:
        """Create a topic. Raises ApiError: TOPIC_ALREADY_EXISTS, INVALID_TOPIC_EXCEPTION, INVALID_CONFIG ..."""
        is_restored = request.name == SCHEMA_TOPIC and RESTORE_BACKUP in request.configs
        if is_internal(request.name) and not is_restored:
            raise ApiError(
                ErrorCode.INVALID_TOPIC_EXCEPTION,
                f"{request.name} is an internal topic: the brokers create it when they need it",
            )
        return await self._create(request, auto_created)

    async def create_internal(self, request: CreateTopicRequest) -> TopicChanged:
        """Create an internal topic, or return the existing one. Raises ApiError."""
        return await self._create(request, True)

    async def _create(self, request: CreateTopicRequest, auto_created: bool) -> TopicChanged:
        level = self._controller.level
        creation = self._creation(request, auto_created, level)
        body = for_level(creation, level)
        if not is_internal(request.name):
            self._check_limit(body, creation.partition_count or len(creation.assignments or ()))
        with hint_at_level(level, request.configs, "topic"):
            result, index = await self._controller.decide(body, request.change_id, validate_only=request.validate_only)
        assert isinstance(result, TopicCreation)
        return TopicChanged(result.name, result.topic_id, index, result.partition_count, result.replication_factor)

    def _creation(self, request: CreateTopicRequest, auto_created: bool, level: int) -> CreateTopicWithConfigs:
        partitions, factor = request.partitions, request.replication_factor
        if request.assignments is None:
            partitions = self._default_partitions if partitions is None else partitions
            factor = self._default_replication_factor if factor is None else factor
        return CreateTopicWithConfigs(
            name=request.name,
            topic_id=TopicId(new_id(self._rng)),
            partition_count=partitions,
            replication_factor=factor,
            assignments=request.assignments,
            configs={name: normalized_value(value, level) for name, value in request.configs.items()},
            placement_seed=self._rng.randbelow(1 << 31),
            auto_created=auto_created,
        )

    async def delete(self, request: DeleteTopicRequest) -> TopicChanged:
        """Delete a topic. Raises ApiError: UNKNOWN_TOPIC_OR_PARTITION."""
        if is_internal(request.name):
            raise ApiError(
                ErrorCode.INVALID_TOPIC_EXCEPTION,
                f"{request.name} cannot be deleted: it stores {_CONTENTS[request.name]}",
            )
        topic = await self._controller.topic(request.name)
        body = DeleteTopic(topic.topic_id)
        _, index = await self._controller.decide(body, request.change_id, validate_only=request.validate_only)
        return TopicChanged(topic.name, topic.topic_id, index)

    async def grow(self, request: CreatePartitionsRequest) -> TopicChanged:
        """Add partitions to a topic. Raises ApiError: UNKNOWN_TOPIC_OR_PARTITION, INVALID_PARTITIONS."""
        if is_internal(request.name):
            reason = f"it stores {_CONTENTS[request.name]}, and the nodes rely on its number of partitions"
            raise ApiError(ErrorCode.INVALID_PARTITIONS, f"{request.name} cannot be expanded: {reason}")
        topic = await self._controller.topic(request.name)
        seed = self._rng.randbelow(1 << 31)
        body: CreatePartitions
        if self._controller.level >= AUTO_BALANCE_LEVEL:
            body = CreatePartitions3(topic.topic_id, request.count, seed, request.assignments)
        elif request.assignments is None:
            body = CreatePartitions(topic.topic_id, request.count, seed)
        else:
            body = CreatePartitionsAssigned(topic.topic_id, request.count, seed, request.assignments)
        self._check_limit(body, request.count - len(topic.partitions))
        _, index = await self._controller.decide(body, request.change_id, validate_only=request.validate_only)
        return TopicChanged(topic.name, topic.topic_id, index, request.count, topic.replication_factor)


# --- replica limit ----------------------------------------------------------------------------------------------------
# Refuses new partitions for which this node has no file descriptors left.
#
# A node knows only its own limit. Replicas are spread evenly, so with equal limits this protects the others as well. A
# node that gets too many replicas nevertheless leaves the last ones closed; see concurrency/file_budget.py.


def check_replica_limit(manager: ReplicaManager, files: FileBudget, body: Body, partitions: int) -> None:
    """Raise ApiError if a command that adds at most so many partitions would give this node too many replicas."""
    if partitions <= files.free_replicas(manager.assigned_replicas):
        return
    image, local = manager.image, manager.local
    index = ReplicaIndex(image.topics)
    added: list[Partition] = []
    for event in decide(image, image.index + 1, Command(manager.clock.now_ms(), None, body), index).events:
        if isinstance(event, TopicCreated | PartitionsAdded):
            added += event.topic.partitions if isinstance(event, TopicCreated) else event.partitions
    count, free = sum(local in each.replicas for each in added), files.free_replicas(index.load.replicas[local])
    if count > free:
        files.note_refusal("topic")
        reason = (
            f"node {local} would get {count} more replicas, but its limit of {files.limit} open files allows {free}"
        )
        raise ApiError(ErrorCode.POLICY_VIOLATION, f"{reason}. {HINT}.")
