"""Partition administration: reassignments, elections, draining, DeleteRecords, and queries of replicas' state."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial

from ottla.common.kafka_streams import is_trimmed_by_reader
from ottla.common.scheduling import AT_ONCE, in_turns
from ottla.log.model import Offset, ProducerId, TopicId
from ottla.log.segment.producer_snapshot import SnapshotEntry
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
from ottla.protocol.dry_runs import ValidateDeleteRecordsRequest, ValidateRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.offsets import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsResult,
)
from ottla.protocol.replicas import (
    ActiveProducer,
    DescribeProducersRequest,
    DescribeProducersResponse,
    EpochEnd,
    EpochQuery,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    PartitionProducers,
    ReplicaResponse,
)
from ottla.raft.metadata.commands import (
    AlterPartitionReassignments,
    AlterPartitionReassignments2,
    Body,
    Election,
    ElectLeaders,
    Reassignment,
    SetDrained,
)
from ottla.raft.metadata.results import PartitionsChanged
from ottla.raft.metadata.trash_decisions import protection_error

from ..errors import ApiError, missing_topic
from ..replication.replica import Replica, check_epoch
from ..replication.replica_manager import ReplicaManager
from ..replication.replica_roles import PartitionLeader
from .controller_client import ControllerClient


class PartitionsApi:
    """Handles requests about replicas and leaders. It responds once a change is committed, not once it is complete."""

    def __init__(self, *, manager: ReplicaManager, controller: ControllerClient) -> None:
        self._manager = manager
        self._controller = controller

    async def reassign(self, request: AlterPartitionReassignmentsRequest) -> PartitionsChangedResponse:
        """Start or cancel reassignments. Raises ApiError: UNKNOWN_TOPIC_OR_PARTITION."""
        ids = await self._ids(move.topic for move in request.moves)
        changes = tuple(Reassignment(ids[move.topic], move.partition, move.replicas) for move in request.moves)
        body = AlterPartitionReassignments(changes)
        if request.placement != "keep":
            body = AlterPartitionReassignments2(changes, pins=request.placement == "pin")
        return await self._decide(body, ids, request)

    async def elect(self, request: ElectLeadersRequest) -> PartitionsChangedResponse:
        """Elect leaders, preferred or unclean ones. Raises ApiError: UNKNOWN_TOPIC_OR_PARTITION."""
        ids = await self._ids(topic_partition.topic for topic_partition in request.partitions)
        elections = tuple(
            Election(ids[topic_partition.topic], topic_partition.partition) for topic_partition in request.partitions
        )
        return await self._decide(ElectLeaders(elections, request.unclean, request.leader), ids, request)

    async def drain(self, request: DrainBrokerRequest) -> ConfigsAltered:
        """Drain a broker, so that it leads only partitions that no other broker can lead, or end the draining.

        Raises ApiError: BROKER_ID_NOT_REGISTERED.
        """
        body = SetDrained(request.broker, request.drained)
        _, index = await self._controller.decide(
            body, request.change_id, validate_only=isinstance(request, ValidateRequest)
        )
        return ConfigsAltered(index)

    def describe(self, request: DescribeReplicasRequest) -> DescribeReplicasResponse:
        """Return how far the replicas of each requested partition have replicated. Only the leader knows that."""
        return DescribeReplicasResponse(
            tuple(self._describe(*topic_partition) for topic_partition in request.partitions)
        )

    async def _ids(self, names: Iterable[str]) -> dict[str, TopicId]:
        ids: dict[str, TopicId] = {}
        for name in names:
            if name not in ids:
                # The first lookup waits for the quorum, so this image is recent enough for the others.
                known = self._manager.image.topics.get(name) if ids else await self._controller.topic(name)
                if known is None:
                    raise missing_topic(name)
                ids[name] = known.topic_id
        return ids

    async def _decide(
        self, body: Body, ids: dict[str, TopicId], request: AlterPartitionReassignmentsRequest | ElectLeadersRequest
    ) -> PartitionsChangedResponse:
        validate_only = isinstance(request, ValidateRequest)
        result, index = await self._controller.decide(body, request.change_id, validate_only=validate_only)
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


# --- replicas ---------------------------------------------------------------------------------------------------------
# Requests about the logs of this broker: ends of leader epochs, and active producers.


async def replicas_response(
    manager: ReplicaManager, request: OffsetForLeaderEpochRequest | DescribeProducersRequest
) -> ReplicaResponse:
    """Handle OffsetForLeaderEpoch or DescribeProducers, with one result per partition in order."""
    if isinstance(request, OffsetForLeaderEpochRequest):
        return OffsetForLeaderEpochResponse(tuple(_epoch_end(manager, query) for query in request.partitions))
    found: list[PartitionProducers] = []
    async for some in in_turns(request.partitions):
        found += [await _producers(manager, *topic_partition) for topic_partition in some]
    return DescribeProducersResponse(tuple(found))


def _epoch_end(manager: ReplicaManager, query: EpochQuery) -> EpochEnd:
    try:
        replica = manager.require(query.topic_id, query.partition)
        check_epoch(replica, query.current_leader_epoch)
        replica.require_complete()
    except ApiError as refused:
        leader, _ = manager.leader_of(query.topic_id, query.partition)
        return EpochEnd(query.topic_id, query.partition, refused.error, message=str(refused), leader=leader)
    end = replica.log.end_offset_for_epoch(query.leader_epoch)
    if end is None:
        return EpochEnd(query.topic_id, query.partition, ErrorCode.NONE)
    offset, origin = end.offset, manager.image.origins.get(query.topic_id)
    if origin is not None and origin.cluster_id == manager.image.cluster_id:
        # An undeleted topic has its records in a new epoch. A consumer with an old one must not see a truncation.
        offset = Offset(max(offset, min(origin.fork(query.partition), replica.log.log_end_offset)))
    elif origin is not None and origin.has_epoch(query.partition, query.leader_epoch):
        offset = Offset(max(offset, min(origin.end(query.partition), replica.log.log_end_offset)))
    return EpochEnd(query.topic_id, query.partition, ErrorCode.NONE, end.leader_epoch, offset)


async def _producers(manager: ReplicaManager, topic_id: TopicId, partition: int) -> PartitionProducers:
    try:
        replica = manager.require(topic_id, partition)
    except ApiError as refused:
        return PartitionProducers(topic_id, partition, refused.error, message=str(refused))
    is_large = len(replica.log.producer_ids()) > AT_ONCE
    convert = partial(_active_producers, replica.log.captured_producers())
    active = await manager.run_blocking(convert) if is_large else convert()
    return PartitionProducers(topic_id, partition, ErrorCode.NONE, active)


def _active_producers(entries: Iterable[SnapshotEntry]) -> tuple[ActiveProducer, ...]:
    newest = {entry.producer_id: entry for entry in entries}  # a producer's last batch comes last
    return tuple(
        ActiveProducer(
            ProducerId(entry.producer_id),
            entry.producer_epoch,
            entry.last_sequence,
            entry.timestamp,
            entry.coordinator_epoch,
            entry.current_txn_first_offset,
        )
        for entry in map(newest.__getitem__, sorted(newest))
    )


# --- delete records ---------------------------------------------------------------------------------------------------
# The request DeleteRecords: it raises the log start offset of partitions.
#
# The response is sent once every live replica has the new log start (Kafka's low watermark) and this broker has written
# it to disk. So deleted records do not come back with another leader or a restart.

WAIT_S_MAX = 300.0
"""Limit of the time that a request can wait for the followers."""


async def delete_records(
    manager: ReplicaManager,
    request: DeleteRecordsRequest,
    to_trash: Callable[[Sequence[tuple[Replica, Offset]]], Awaitable[None]] | None = None,
    *,
    is_backing_up: bool = False,
) -> DeleteRecordsResponse:
    """Advance log start offsets, and wait for the live replicas to follow. Returns the results in request order."""
    validate_only = isinstance(request, ValidateDeleteRecordsRequest)
    pending = [_Trim(manager, target, validate_only, is_backing_up) for target in request.partitions]
    try:
        if to_trash is not None:
            await to_trash([(trim.replica, trim.wanted) for trim in pending if trim.wanted is not None])
    except ApiError as error:
        for trim in pending:
            trim.refuse(error.error, "nothing was trimmed, because the metadata quorum does not respond")
    for trim in pending:  # all begin before any waits
        trim.begin()
    try:
        if any(trim.wanted is not None for trim in pending):
            await manager.run_blocking(manager.logs.checkpoint_log_starts)
    except OSError as error:
        for trim in pending:
            trim.refuse(ErrorCode.KAFKA_STORAGE_ERROR, f"the log start offset cannot be written to disk: {error}")
    timeout_s = min(request.timeout_ms / 1000, WAIT_S_MAX)
    return DeleteRecordsResponse(tuple(await asyncio.gather(*(trim.finish(timeout_s) for trim in pending))))


class _Trim:
    """One partition of a DeleteRecords request. ``wanted`` is the new log start, or None if refused or a dry run."""

    def __init__(
        self, manager: ReplicaManager, target: DeleteRecordsPartition, validate_only: bool, is_backing_up: bool
    ) -> None:
        self.wanted: Offset | None = None
        self._manager = manager
        self._target = target
        self._changed = asyncio.Event()
        try:
            self.replica = manager.require(target.topic_id, target.partition)
            if is_backing_up and is_trimmed_by_reader(self.replica.name.topic, manager.image.topics):
                # A restored application continues at the offsets of the backup's cut. Streams trims again later.
                raise ApiError(ErrorCode.POLICY_VIOLATION, f"{self.replica.name} is not trimmed while a backup runs")
            topic = manager.image.topic_by_id(target.topic_id)
            if (
                topic
                and not self.replica.log.config.is_restoring
                and (reason := protection_error(topic, "it cannot be trimmed"))
            ):
                raise ApiError(ErrorCode.POLICY_VIOLATION, reason)
            offset = None if target.offset is None else Offset(target.offset)
            wanted = self.replica.delete_below(offset, validate_only=True)
        except ApiError as refused:
            self._result = self._refusal(refused.error, str(refused))
            return
        if validate_only:
            start = max(wanted, self.replica.log.log_start_offset)
            self._result = DeleteRecordsResult(target.topic_id, target.partition, ErrorCode.NONE, start)
        else:
            self.wanted = wanted

    def begin(self) -> None:
        try:
            if self.wanted is not None:
                self.replica.delete_below(self.wanted)
        except ApiError as refused:
            self.refuse(refused.error, str(refused))

    def readable(self, replica: Replica) -> None:
        """Wake ``finish``, because a replica's log start offset may have risen, or the leader may have changed."""
        self._changed.set()

    def refuse(self, error: ErrorCode, message: str) -> None:
        if self.wanted is not None:
            self.wanted, self._result = None, self._refusal(error, message)

    async def finish(self, timeout_s: float) -> DeleteRecordsResult:
        """Return the result once every live replica's log starts at the new offset, or after ``timeout_s``."""
        if self.wanted is None:
            return self._result
        self.replica.watch_trims(self)
        try:
            async with asyncio.timeout(timeout_s):
                while (low := self.replica.low_watermark(self._manager.may_join_isr)) < self.wanted:
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            return self._refusal(ErrorCode.REQUEST_TIMED_OUT, "not all live replicas deleted the records in time")
        except ApiError as refused:
            return self._refusal(refused.error, str(refused))
        finally:
            self.replica.unwatch(self)
        return DeleteRecordsResult(self._target.topic_id, self._target.partition, ErrorCode.NONE, low)

    def _refusal(self, error: ErrorCode, message: str) -> DeleteRecordsResult:
        leader, _ = self._manager.leader_of(self._target.topic_id, self._target.partition)
        return DeleteRecordsResult(self._target.topic_id, self._target.partition, error, message=message, leader=leader)
