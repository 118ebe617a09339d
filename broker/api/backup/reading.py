"""Reads logs for a backup, from their leaders and from followers."""

from ottla.broker.errors import ApiError
from ottla.log.environment.turns import in_turns
from ottla.log.errors import LogError
from ottla.log.model import Offset, ProducerId, TopicId, TopicIdPartition
from ottla.log.partition.partition_log import PartitionLog
from ottla.protocol.backup.requests import (
    DescribedLog,
    DescribeLogsRequest,
    DescribeLogsResponse,
    LogRead,
    ReadLogRequest,
)
from ottla.protocol.error_codes import ErrorCode

from ...replication.replica_manager import ReplicaManager

READ_BYTES_MAX = 4 << 20
Uncommitted = tuple[ProducerId, Offset, Offset]


async def describe_logs(manager: ReplicaManager, request: DescribeLogsRequest) -> DescribeLogsResponse:
    """Return the extent of each log. Other tasks can run between them."""
    found: list[DescribedLog] = []
    async for some in in_turns(request.partitions):
        found += [_described(manager, *place) for place in some]
    return DescribeLogsResponse(tuple(found))


def _described(manager: ReplicaManager, topic_id: TopicId, partition: int) -> DescribedLog:
    try:
        replica = manager.require(topic_id, partition)
        leader = replica.require_leader()
        if not leader.latest_is_known:
            raise ApiError(ErrorCode.OFFSET_NOT_AVAILABLE, f"{replica.name} has a new leader, which is not ready yet")
        log, end = replica.log, leader.high_watermark
        return DescribedLog(
            topic_id,
            partition,
            ErrorCode.NONE,
            start=min(log.log_start_offset, end),
            end=end,
            log_end=log.log_end_offset,
            size_bytes=log.size_bytes,
            epochs=log.epochs.entries,
            uncommitted=tuple(_uncommitted(log, end)),
            has_gaps=log.config.compacts or log.has_gaps,
        )
    except ApiError as refused:
        return DescribedLog(topic_id, partition, refused.error, str(refused))
    except LogError as error:
        return DescribedLog(topic_id, partition, ErrorCode.named(error.code), str(error))


def _uncommitted(log: PartitionLog, end: Offset) -> list[Uncommitted]:
    aborted = log.aborted_transactions(log.log_start_offset, end)
    found = [(each.producer_id, each.first_offset, each.last_offset) for each in aborted]
    still_open = [each for each in log.open_transactions() if each.first_offset < end]
    return found + [(each.producer_id, each.first_offset, end) for each in still_open]


async def read_log(manager: ReplicaManager, request: ReadLogRequest) -> tuple[LogRead, list[bytes]]:
    """Return batches below the high watermark that this broker knows. Raises ApiError."""
    key = TopicIdPartition(request.topic_id, request.partition)
    replica = manager.require(*key)
    if replica.known_leader is None:
        raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} has no leader")
    offset, size = Offset(request.offset), min(request.max_bytes, READ_BYTES_MAX)
    try:
        if offset < replica.high_watermark:
            await manager.run_blocking(replica.log.loading(offset, size))
        if manager.find(key) is not replica:
            raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} has left this broker")
        end = replica.high_watermark
        data = replica.log.read(offset, size, min(Offset(request.end), end)) if offset < end else b""
    except LogError as error:
        raise ApiError(ErrorCode.named(error.code), str(error)) from error
    except OSError as error:
        raise ApiError(ErrorCode.KAFKA_STORAGE_ERROR, f"{replica.name} cannot be read: {error}") from error
    replica.traffic.bytes_out += len(data)
    return LogRead(end), [data]
