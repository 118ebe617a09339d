"""Requests about the logs of this broker: ends of leader epochs, and active producers."""

from ottla.broker.errors import ApiError
from ottla.log.model import ProducerId, TopicId
from ottla.protocol.error_codes import ErrorCode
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

from ..replication.partition_reads import check_epoch
from ..replication.replica_manager import ReplicaManager


def answer_of_replicas(
    manager: ReplicaManager, request: OffsetForLeaderEpochRequest | DescribeProducersRequest
) -> ReplicaResponse:
    """Answer the request, with one result per partition in order."""
    if isinstance(request, OffsetForLeaderEpochRequest):
        return OffsetForLeaderEpochResponse(tuple(_epoch_end(manager, query) for query in request.partitions))
    return DescribeProducersResponse(tuple(_producers(manager, *place) for place in request.partitions))


def _epoch_end(manager: ReplicaManager, query: EpochQuery) -> EpochEnd:
    try:
        replica = manager.require(query.topic_id, query.partition)
        check_epoch(replica, query.current_leader_epoch)
    except ApiError as refused:
        leader, _ = manager.leader_of(query.topic_id, query.partition)
        return EpochEnd(query.topic_id, query.partition, refused.error, message=str(refused), leader=leader)
    end = replica.log.end_offset_for_epoch(query.leader_epoch)
    if end is None:
        return EpochEnd(query.topic_id, query.partition, ErrorCode.NONE)
    return EpochEnd(query.topic_id, query.partition, ErrorCode.NONE, end.leader_epoch, end.offset)


def _producers(manager: ReplicaManager, topic_id: TopicId, partition: int) -> PartitionProducers:
    try:
        replica = manager.require(topic_id, partition)
    except ApiError as refused:
        return PartitionProducers(topic_id, partition, refused.error, message=str(refused))
    newest = {entry.producer_id: entry for entry in replica.log.producers()}  # a producer's last batch comes last
    active = tuple(
        ActiveProducer(
            ProducerId(entry.producer_id),
            entry.producer_epoch,
            entry.last_sequence,
            entry.timestamp,
            entry.coordinator_epoch,
            entry.current_txn_first_offset,
        )
        for _, entry in sorted(newest.items())
    )
    return PartitionProducers(topic_id, partition, ErrorCode.NONE, active)
