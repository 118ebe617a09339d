"""Administration of replicas and leaders: reassignments, elections, drained brokers (KIP-455, KIP-460)."""

from collections.abc import Iterable

from ottla.broker.errors import ApiError
from ottla.log.model import TopicId
from ottla.protocol.admin import (
    AlterPartitionReassignmentsRequest,
    ConfigsAltered,
    DescribeReplicasRequest,
    DescribeReplicasResponse,
    DrainBrokerRequest,
    ElectLeadersRequest,
    PartitionFailure,
    PartitionsChangedResponse,
    ReplicaProgress,
    ReplicasResult,
)
from ottla.protocol.dry_runs import ValidateRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.commands import (
    AlterPartitionReassignments,
    Body,
    Election,
    ElectLeaders,
    Reassignment,
    SetDrained,
)
from ottla.raft.metadata.results import PartitionsChanged

from ..replication.partition_leader import PartitionLeader
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from .quorum_door import ControllerClient


class PartitionsApi:
    """Answers once the quorum has committed the change. ``describe`` and the metadata show its progress."""

    def __init__(self, *, manager: ReplicaManager, door: ControllerClient) -> None:
        self._manager = manager
        self._door = door

    async def reassign(self, request: AlterPartitionReassignmentsRequest) -> PartitionsChangedResponse:
        """Start or cancel reassignments. Raises ApiError: UNKNOWN_TOPIC_OR_PARTITION."""
        ids = await self._ids(move.topic for move in request.moves)
        changes = tuple(Reassignment(ids[move.topic], move.partition, move.replicas) for move in request.moves)
        return await self._decide(AlterPartitionReassignments(changes), ids, request)

    async def elect(self, request: ElectLeadersRequest) -> PartitionsChangedResponse:
        """Elect leaders, preferred or unclean ones. Raises ApiError: UNKNOWN_TOPIC_OR_PARTITION."""
        ids = await self._ids(place.topic for place in request.partitions)
        elections = tuple(Election(ids[place.topic], place.partition) for place in request.partitions)
        return await self._decide(ElectLeaders(elections, request.unclean, request.leader), ids, request)

    async def drain(self, request: DrainBrokerRequest) -> ConfigsAltered:
        """Drain a broker, so that it leads only partitions without another candidate, or end this.

        Raises ApiError: BROKER_ID_NOT_REGISTERED.
        """
        body = SetDrained(request.broker, request.drained)
        _, index = await self._door.decide(body, request.change_id, validate_only=isinstance(request, ValidateRequest))
        return ConfigsAltered(index)

    def describe(self, request: DescribeReplicasRequest) -> DescribeReplicasResponse:
        """Return the progress of each partition's replicas, in order. Only leaders know it."""
        return DescribeReplicasResponse(tuple(self._describe(*place) for place in request.partitions))

    async def _ids(self, names: Iterable[str]) -> dict[str, TopicId]:
        ids: dict[str, TopicId] = {}
        for name in names:
            if name not in ids:
                # The first lookup waits for the quorum, so this image is recent enough for the others.
                known = self._manager.image.topics.get(name) if ids else await self._door.topic(name)
                if known is None:
                    raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {name}")
                ids[name] = known.topic_id
        return ids

    async def _decide(
        self, body: Body, ids: dict[str, TopicId], request: AlterPartitionReassignmentsRequest | ElectLeadersRequest
    ) -> PartitionsChangedResponse:
        validate_only = isinstance(request, ValidateRequest)
        result, index = await self._door.decide(body, request.change_id, validate_only=validate_only)
        assert isinstance(result, PartitionsChanged)
        names = {topic_id: name for name, topic_id in ids.items()}
        failed = tuple(
            PartitionFailure(names[refusal.topic_id], refusal.partition, ErrorCode.named(refusal.code), refusal.message)
            for refusal in result.failed
        )
        return PartitionsChangedResponse(index, result.changed, failed)

    def _describe(self, topic_id: TopicId, partition: int) -> ReplicasResult:
        try:
            replica = self._manager.require(topic_id, partition)
            return _described(replica, replica.require_leader())
        except ApiError as refused:
            return ReplicasResult(topic_id, partition, refused.error, str(refused))


def _described(replica: Replica, leader: PartitionLeader) -> ReplicasResult:
    isr = leader.isr.committed
    followers = ((broker, follower.log_end) for broker, follower in sorted(leader.followers.items()))
    return ReplicasResult(
        topic_id=replica.topic_id,
        partition=replica.partition,
        error=ErrorCode.NONE,
        log_start=replica.log.log_start_offset,
        high_watermark=leader.high_watermark,
        log_end=leader.log_end,
        size_bytes=replica.log.size_bytes,
        replicas=(
            ReplicaProgress(leader.local, leader.log_end, leader.local in isr),
            *(ReplicaProgress(broker, log_end, broker in isr) for broker, log_end in followers),
        ),
    )
