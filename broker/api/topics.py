"""The requests CreateTopics, DeleteTopics and CreatePartitions. Every broker accepts them, and the quorum decides."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext

from ottla.common.randomness import RandomSource, new_id
from ottla.common.reasons import ErrorInfo, Reason
from ottla.log.model import BrokerId, Offset, TopicId
from ottla.protocol.admin import CreatePartitionsRequest, CreateTopicRequest, DeleteTopicRequest, TopicChanged
from ottla.protocol.config_tables import RESTORE_BACKUP
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.keys import is_indexed
from ottla.protocol.message import AUDIT_TOPIC, SCHEMA_TOPIC
from ottla.protocol.trash import DELETION_DISABLED
from ottla.raft.metadata.commands import (
    Body,
    CreatePartitions,
    CreatePartitions5,
    CreateTopic,
    DeleteTopic,
)
from ottla.raft.metadata.events import PartitionsAdded, TopicCreated
from ottla.raft.metadata.feature_levels import GROWTH_OFFSETS_LEVEL
from ottla.raft.metadata.image import Partition, Topic
from ottla.raft.metadata.results import TopicCreation
from ottla.raft.metadata.state_machine import MetadataStateMachine
from ottla.raft.metadata.topic_decisions import MAX_PARTITIONS

from ..coordinator.group.decision import is_internal
from ..errors import ApiError
from ..resources.file_budget import HINT, FileBudget
from .controller_client import ControllerClient

_CONTENTS = {
    "__consumer_offsets": "the offsets of all consumer groups",
    "__share_group_state": "the progress of all share groups and queues",
    "__transaction_state": "the state of all transactions",
    AUDIT_TOPIC: "the audit log",
    SCHEMA_TOPIC: "the schemas of the registry",
}
"""What each internal topic stores."""

CheckGrowth = Callable[[Topic, CreatePartitionsRequest], Awaitable[tuple[Offset, ...]]]
"""Returns the end offsets of a topic, or raises ApiError if it must not grow (http/topic_growth.py)."""


class TopicsApi:
    """Creates, deletes and expands topics. Each method returns once this node's metadata shows the change."""

    def __init__(
        self,
        *,
        controller: ControllerClient,
        rng: RandomSource,
        default_partitions: int,
        default_replication_factor: int | None,
        limit: "ReplicaLimit | None" = None,
        check_growth: CheckGrowth | None = None,
        may_delete: bool = True,
    ) -> None:
        self._check_growth = check_growth
        self._may_delete = may_delete
        self._limit = limit
        self._controller = controller
        self._rng = rng
        self._default_partitions = default_partitions
        self._default_replication_factor = default_replication_factor

    def check_sum(self, partitions: int, replicas: int) -> None:
        """Raise ApiError if all topics of a dry run together would exceed the partition or replica limit."""
        if self._limit is not None:
            self._limit.check_sum(partitions, replicas)

    def _admit(self, body: Body, partitions: int) -> AbstractAsyncContextManager[None]:
        return nullcontext() if self._limit is None else self._limit.admit(body, partitions)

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
        return await self._create(request, auto_created=True)

    async def _create(self, request: CreateTopicRequest, auto_created: bool) -> TopicChanged:
        body = self._creation(request, auto_created)
        count = body.partition_count or len(body.assignments or ())
        async with nullcontext() if is_internal(request.name) else self._admit(body, count):
            result, index = await self._controller.decide(body, request.change_id, validate_only=request.validate_only)
        assert isinstance(result, TopicCreation)
        return TopicChanged(result.name, result.topic_id, index, result.partition_count, result.replication_factor)

    def _creation(self, request: CreateTopicRequest, auto_created: bool) -> CreateTopic:
        partitions, factor = request.partitions, request.replication_factor
        if request.assignments is None:
            partitions = self._default_partitions if partitions is None else partitions
            factor = self._default_replication_factor if factor is None else factor
        return CreateTopic(
            name=request.name,
            topic_id=TopicId(new_id(self._rng)),
            partition_count=partitions,
            replication_factor=factor,
            assignments=request.assignments,
            configs=dict(request.configs),
            placement_seed=self._rng.randbelow(1 << 31),
            auto_created=auto_created,
            level=self._controller.level,
        )

    async def delete(self, request: DeleteTopicRequest) -> TopicChanged:
        """Delete a topic. Raises ApiError, for example if it is unknown or internal."""
        if is_internal(request.name):
            raise ApiError(
                ErrorCode.INVALID_TOPIC_EXCEPTION,
                f"{request.name} cannot be deleted: it stores {_CONTENTS[request.name]}",
            )
        if not self._may_delete:
            problem = f"{DELETION_DISABLED}: this node was started with delete.topic.enable=false"
            raise ApiError(ErrorCode.POLICY_VIOLATION, problem, info=ErrorInfo(Reason.DELETION_DISABLED))
        topic = await self._controller.topic(request.name)
        body = DeleteTopic(topic.topic_id)
        _, index = await self._controller.decide(body, request.change_id, validate_only=request.validate_only)
        return TopicChanged(topic.name, topic.topic_id, index)

    async def grow(self, request: CreatePartitionsRequest) -> TopicChanged:
        """Add partitions to a topic. Raises ApiError, such as INVALID_PARTITIONS or POLICY_VIOLATION."""
        if is_internal(request.name):
            reason = f"it stores {_CONTENTS[request.name]}, and the nodes rely on its number of partitions"
            raise ApiError(ErrorCode.INVALID_PARTITIONS, f"{request.name} cannot be expanded: {reason}")
        topic = await self._controller.topic(request.name)
        ends: tuple[Offset, ...] = ()
        # The quorum refuses the other cases, or recognizes the retry of a change that it has made.
        if self._check_growth and request.count > len(topic.partitions) and not is_indexed(topic.configs):
            ends = await self._check_growth(topic, request)
        fields = topic.topic_id, request.count, self._rng.randbelow(1 << 31), request.assignments
        has_ends = self._controller.level >= GROWTH_OFFSETS_LEVEL
        body = CreatePartitions5(*fields, ends=ends) if has_ends else CreatePartitions(*fields)
        async with self._admit(body, request.count - len(topic.partitions)):
            _, index = await self._controller.decide(body, request.change_id, validate_only=request.validate_only)
        return TopicChanged(topic.name, topic.topic_id, index, request.count, topic.replication_factor)


# --- replica limit ----------------------------------------------------------------------------------------------------
# Refuses new partitions for which this node has no file descriptors left.
#
# A node knows only its own limit. Replicas are spread evenly, so with equal limits this protects the others as well. A
# node that gets too many replicas nevertheless leaves the last ones closed; see resources/file_budget.py.


class ReplicaLimit:
    """Refuses new partitions that would exceed this node's limit of open files, counting pending ones."""

    def __init__(
        self, local: BrokerId, machine: MetadataStateMachine, controller: ControllerClient, files: FileBudget
    ) -> None:
        self._local = local
        self._machine = machine
        self._controller = controller
        self._files = files
        self._undecided = 0  # the partitions of admitted commands
        self._decided = asyncio.Event()

    @asynccontextmanager
    async def admit(self, body: Body, partitions: int) -> AsyncIterator[None]:
        """Reserve room for new partitions while the ``with`` block creates them. Raises ApiError at the limit."""
        partitions = max(0, partitions)
        while self._undecided and self._undecided + partitions > self._free:
            self._decided.clear()
            await self._decided.wait()
        self._undecided += partitions
        try:
            if partitions > self._free:
                await self._check(body)
            yield
        finally:
            self._undecided -= partitions
            self._decided.set()

    def check_sum(self, partitions: int, replicas: int) -> None:
        """Raise ApiError if new partitions exceed the cluster's limit or, spread evenly, this node's replica limit."""
        if self._machine.replicas.partition_count + partitions > MAX_PARTITIONS:
            raise ApiError(ErrorCode.POLICY_VIOLATION, f"a cluster has at most {MAX_PARTITIONS} partitions")
        nodes = sum(broker.willing for broker in self._machine.image.brokers.values())
        self._check_count(replicas // max(1, nodes))

    @property
    def _free(self) -> int:
        return self._files.free_replicas(self._machine.replicas.load.replicas[self._local])

    async def _check(self, body: Body) -> None:
        added: list[Partition] = []
        for event in (await self._controller.preview(body)).events:
            if isinstance(event, TopicCreated | PartitionsAdded):
                added += event.topic.partitions if isinstance(event, TopicCreated) else event.partitions
        self._check_count(sum(self._local in each.replicas for each in added))

    def _check_count(self, count: int) -> None:
        local, files, free = self._local, self._files, self._free
        if count > free:
            reason = f"would get {count} more replicas, but its limit of {files.limit} open files allows {free}"
            files.note_refusal("topic", f"this node {reason}")
            raise ApiError(ErrorCode.POLICY_VIOLATION, f"node {local} {reason}. {HINT}.")
