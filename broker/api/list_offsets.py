"""The request ListOffsets: a partition's earliest and latest offset, or the offset for a time.

Only its leader answers.
"""

import asyncio

from ottla.broker.errors import ApiError
from ottla.log.errors import LogError
from ottla.log.model import Offset, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.offsets import (
    AT_TIME,
    EARLIEST,
    LATEST,
    MAX_TIME,
    ListOffsetsRequest,
    ListOffsetsResponse,
    OffsetQuery,
    OffsetResult,
)

from ..replication.partition_leader import PartitionLeader
from ..replication.partition_reads import check_epoch
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from .new_partitions import NewPartitionWaiter
from .time_lookup import TimestampAndOffset, first_at_time, newest_time

TURN = 256


async def list_offsets(manager: ReplicaManager, request: ListOffsetsRequest) -> ListOffsetsResponse:
    """Return one result per query, in order."""
    results = []
    for number, query in enumerate(request.partitions, 1):
        results.append(await _answer(manager, query, request.committed))
        if number % TURN == 0:
            await asyncio.sleep(0)  # let other tasks run
    return ListOffsetsResponse(tuple(results))


async def list_offsets_when_open(
    manager: ReplicaManager, request: ListOffsetsRequest, new_partitions: NewPartitionWaiter
) -> ListOffsetsResponse:
    """Answer each query as soon as its own log is open.

    While a query waited for the logs of the others, its partition could take its first records. A consumer that begins
    at the latest offset would miss them.
    """
    opening = {
        index: query
        for index, query in enumerate(request.partitions)
        if manager.is_opening(TopicIdPartition(query.topic_id, query.partition))
    }
    if not opening:
        return await list_offsets(manager, request)

    async def when_open(query: OffsetQuery) -> OffsetResult:
        await new_partitions.wait_for_logs([query])
        return await _answer(manager, query, request.committed)

    others = tuple(query for index, query in enumerate(request.partitions) if index not in opening)
    async with asyncio.TaskGroup() as tasks:
        late = {index: tasks.create_task(when_open(query)) for index, query in opening.items()}
        early = iter((await list_offsets(manager, ListOffsetsRequest(others, request.committed))).partitions)
    indexes = range(len(request.partitions))
    return ListOffsetsResponse(tuple(late[index].result() if index in late else next(early) for index in indexes))


async def _answer(manager: ReplicaManager, query: OffsetQuery, committed: bool) -> OffsetResult:
    try:
        replica = manager.require(query.topic_id, query.partition)
        leader = check_epoch(replica, query.current_leader_epoch)
        end = leader.high_watermark
        end = replica.log.last_stable_offset(end) if committed else end
        found = await _find(manager, replica, leader, query, end)
    except ApiError as refused:
        return _refusal(manager, query, refused.error, str(refused))
    except LogError as error:
        return _refusal(manager, query, ErrorCode.named(error.code), str(error))
    epoch = None if found is None else replica.log.epoch_of(found.offset)
    return OffsetResult(
        topic_id=query.topic_id,
        partition=query.partition,
        error=ErrorCode.NONE,
        offset=None if found is None else found.offset,
        leader_epoch=leader.leader_epoch if epoch is None else epoch,
        size_bytes=replica.log.size_bytes,
        timestamp_ms=None if found is None else found.timestamp_ms,
    )


def _refusal(manager: ReplicaManager, query: OffsetQuery, error: ErrorCode, message: str) -> OffsetResult:
    leader, _ = manager.leader_of(query.topic_id, query.partition)
    return OffsetResult(query.topic_id, query.partition, error, message=message, leader=leader)


async def _find(
    manager: ReplicaManager, replica: Replica, leader: PartitionLeader, query: OffsetQuery, end: Offset
) -> TimestampAndOffset | None:
    """Return the record that a query means, in a log that ends at ``end``. Raises ApiError, LogError."""
    if query.position == EARLIEST:
        return TimestampAndOffset(replica.log.log_start_offset, None)
    if query.position == LATEST:
        _check_end(leader)
        return TimestampAndOffset(end, None)
    if query.position == AT_TIME and query.timestamp_ms is not None:
        found = await first_at_time(replica, end, query.timestamp_ms, manager.run_blocking)
    elif query.position == MAX_TIME:
        found = await newest_time(replica, end, manager.run_blocking)
    else:
        raise ApiError(ErrorCode.INVALID_REQUEST, f"{query.position!r} is not earliest, latest, max_time or a time")
    if found is None:
        _check_end(leader)  # a record at this time may be committed, but not visible yet
    return found


def _check_end(leader: PartitionLeader) -> None:
    if not leader.latest_is_known:
        raise ApiError(
            ErrorCode.OFFSET_NOT_AVAILABLE, "the new leader has not yet committed the records of earlier leader epochs"
        )
