"""Requests and responses about replicas' logs: ends of leader epochs, idempotent producers, log directories."""

from typing import Annotated

import msgspec

from ottla.log.model import BrokerId, LeaderEpoch, Offset, ProducerId, TopicId

from .error_codes import ErrorCode
from .message import Int32, Many, Message, Name

PATH_LENGTH_MAX = 4096


class EpochQuery(Message):
    """Asks for the end offset of ``leader_epoch``. ``current_leader_epoch`` is the newest that the sender knows."""

    topic_id: TopicId
    partition: Int32
    leader_epoch: LeaderEpoch
    current_leader_epoch: LeaderEpoch | None = None


class OffsetForLeaderEpochRequest(Message, tag="offset_for_leader_epoch"):
    """Ask a leader where leader epochs ended (KIP-101, KIP-320), to find where a log diverges from the leader's."""

    partitions: Annotated[tuple[EpochQuery, ...], Many]


class EpochEnd(Message):
    """The largest epoch that is not above the requested one, and its end offset.

    Both are None if the requested epoch is above all that the leader knows.
    """

    topic_id: TopicId
    partition: int
    error: ErrorCode
    leader_epoch: LeaderEpoch | None = None
    end_offset: Offset | None = None
    message: str = ""
    leader: BrokerId | None = None


class OffsetForLeaderEpochResponse(Message, tag="offset_for_leader_epoch"):
    """Response to OffsetForLeaderEpochRequest, in its order."""

    partitions: tuple[EpochEnd, ...]


class DescribeProducersRequest(Message, tag="describe_producers"):
    """Request the idempotent producers that partitions remember (KIP-664). Any replica handles it."""

    partitions: Annotated[tuple[tuple[TopicId, Int32], ...], Many]


class ActiveProducer(Message):
    """An idempotent producer. ``last_timestamp_ms`` is the largest timestamp of its last batch."""

    producer_id: ProducerId
    producer_epoch: int
    last_sequence: int
    last_timestamp_ms: int
    coordinator_epoch: int = -1  # of its last transaction here
    open_from: int = -1  # first offset of its open transaction


class PartitionProducers(Message):
    """The idempotent producers of one partition."""

    topic_id: TopicId
    partition: int
    error: ErrorCode
    producers: tuple[ActiveProducer, ...] = ()
    message: str = ""


class DescribeProducersResponse(Message, tag="describe_producers"):
    """Response to DescribeProducersRequest, in its order."""

    partitions: tuple[PartitionProducers, ...]


class DescribeLogDirsRequest(Message, tag="describe_log_dirs"):
    """Request the log directories of the receiving broker (KIP-113)."""


class LogOnDisk(Message):
    """The log of one replica, or with ``is_future`` its copy in the directory to which it moves.

    ``offset_lag`` is how far a log is behind the high watermark known to this broker, or a copy behind the log.
    ``move_problem`` is the reason if the log's last move to another directory has failed. A copy has a ``move_reason``
    if the broker has begun the move by itself.
    """

    topic: str
    topic_id: TopicId
    partition: int
    size_bytes: int
    offset_lag: int = 0
    is_future: bool = False
    move_problem: str = ""
    move_reason: str = ""


class LogDirectory(Message):
    """One log directory. KAFKA_STORAGE_ERROR means that it is out of service.

    ``usable_bytes`` is None if the file system does not report it.
    """

    path: str
    error: ErrorCode
    logs: tuple[LogOnDisk, ...] = ()
    usable_bytes: int | None = None


class DescribeLogDirsResponse(Message, tag="describe_log_dirs"):
    """Response to DescribeLogDirsRequest."""

    directories: tuple[LogDirectory, ...]


class ReplicaDirectory(Message):
    """The log directory to move a replica to. None, or the replica's present directory, cancels a move in progress."""

    topic: Name
    partition: Int32
    directory: Annotated[str, msgspec.Meta(max_length=PATH_LENGTH_MAX)] | None


class AlterReplicaLogDirsRequest(Message, tag="alter_replica_log_dirs"):
    """Move replicas of the receiving broker between its log directories (KIP-113).

    The response comes before the moves are done. ``validate_only`` only checks them.
    """

    replicas: Annotated[tuple[ReplicaDirectory, ...], Many]
    validate_only: bool = False


class ReplicaDirectoryResult(Message):
    """The result for one replica. It is in ``source`` now, and will be in ``target``; both are empty after an error.

    ``changed`` is false if the replica was in ``target`` already, or on its way there. Errors: LOG_DIR_NOT_FOUND,
    REPLICA_NOT_AVAILABLE, KAFKA_STORAGE_ERROR, NO_REASSIGNMENT_IN_PROGRESS.
    """

    topic: str
    partition: int
    error: ErrorCode
    message: str = ""
    source: str = ""
    target: str = ""
    changed: bool = False


class AlterReplicaLogDirsResponse(Message, tag="alter_replica_log_dirs"):
    """Response to AlterReplicaLogDirsRequest, in its order."""

    replicas: tuple[ReplicaDirectoryResult, ...]


ReplicaRequest = (
    OffsetForLeaderEpochRequest | DescribeProducersRequest | DescribeLogDirsRequest | AlterReplicaLogDirsRequest
)
ReplicaResponse = (
    OffsetForLeaderEpochResponse | DescribeProducersResponse | DescribeLogDirsResponse | AlterReplicaLogDirsResponse
)
