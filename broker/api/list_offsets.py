"""The request ListOffsets: a partition's earliest and latest offset, or the offset for a time.

Only the partition's leader handles it.
"""

import asyncio
from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

from ottla.common.scheduling import RunBlocking
from ottla.log.batch.batch_format import LOG_APPEND_TIME_BIT
from ottla.log.batch.rebuilding import each_span
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.errors import CorruptBatch, LogError
from ottla.log.model import Offset, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.offsets import (
    AT_TIME,
    EARLIEST,
    EARLIEST_LOCAL,
    LATEST,
    LATEST_TIERED,
    MAX_TIME,
    ListOffsetsRequest,
    ListOffsetsResponse,
    OffsetQuery,
    OffsetResult,
)
from ottla.protocol.remote_storage import RemoteExtent

from ..errors import ApiError
from ..replication.replica import Replica, check_epoch
from ..replication.replica_manager import ReplicaManager
from ..replication.replica_roles import PartitionLeader
from .new_partitions import NewPartitionWaiter

# --- time lookup ------------------------------------------------------------------------------------------------------
# Finds the offset for a timestamp: the time index finds a batch, and only this batch is read. No records are built.

READ_BYTES = 64 << 10
DECODE_INLINE_BYTES = 64 << 10
"""A larger batch is decoded in an executor, and so is every compressed one, whose size is unknown."""


class TimestampAndOffset(NamedTuple):
    """The result of an offset lookup. Only lookups by time set ``timestamp_ms``, the found record's timestamp."""

    offset: Offset
    timestamp_ms: int | None


async def _read(replica: Replica, offset: Offset, max_bytes: int, limit: Offset) -> bytes:
    """Read batches from ``offset``, clamped to the log start offset, which may rise while the read waits for I/O."""
    log = replica.log
    return await replica.loader.read(lambda: log.read(max(offset, log.log_start_offset), max_bytes, limit))


async def first_at_time(
    replica: Replica, limit: Offset, timestamp_ms: int, run_blocking: RunBlocking
) -> TimestampAndOffset | None:
    """Return the first readable record below ``limit`` at or after ``timestamp_ms``, or None. Raises LogError."""
    offset = await replica.loader.read(replica.log.first_batch_at_time, timestamp_ms)
    while offset is not None and offset < limit and (data := await _read(replica, offset, READ_BYTES, limit)):
        for batch in batches_in(data):
            if batch.max_timestamp >= timestamp_ms:
                start = replica.log.log_start_offset
                found = await _search(batch, start, lambda time_ms: time_ms >= timestamp_ms, run_blocking)
                if found is not None:
                    return found
            # The batch's matching records are below the log start or were compacted away: continue with the next batch.
            offset = batch.next_offset
        await asyncio.sleep(0)
        offset = max(offset, replica.log.log_start_offset)
        if offset < replica.log.local_start_offset:  # the index leaves out the remote blocks without such a record
            offset = await replica.loader.read(replica.log.first_batch_at_time, timestamp_ms, offset)
    return None


async def newest_time(replica: Replica, limit: Offset, run_blocking: RunBlocking) -> TimestampAndOffset | None:
    """Return the first record below ``limit`` that has the log's largest timestamp, or None. Raises LogError."""
    log = replica.log
    if log.log_start_offset >= log.local_start_offset:  # no record is only in the remote store
        offset = await replica.loader.read(lambda: log.largest_timestamp_offset)
        if offset is None or offset >= limit:
            return None
        if (batch := await _intact_batch(replica, offset, limit)) is not None:
            newest = batch.max_timestamp
            return await _search(batch, log.log_start_offset, lambda time_ms: time_ms == newest, run_blocking)
    newest_ms = await _largest_time_left(replica, limit, run_blocking)
    return None if newest_ms < 0 else await first_at_time(replica, limit, newest_ms, run_blocking)


async def _largest_time_left(replica: Replica, limit: Offset, run_blocking: RunBlocking) -> int:
    """Return the largest timestamp from the log start offset on, or -1.

    A segment's time index may name a record that DeleteRecords, compaction or a restore has removed. Such a segment is
    read if it may contain the maximum. Of the remote records, only the block with the log start offset is read.
    """
    log = replica.log

    def of_indexes() -> tuple[int, Offset, list[tuple[int, Offset, Offset, Offset]]]:
        start, local = log.log_start_offset, []
        for segment in log.segments:
            largest_ms, offset = segment.largest_timestamp_ms, segment.largest_timestamp_offset
            if largest_ms is not None and offset is not None and segment.next_offset > start:
                local.append((largest_ms, offset, segment.base_offset, segment.next_offset))
        if log.remote is not None and start < log.local_start_offset:
            return *log.remote.largest_timestamp_after(start), local
        return -1, start, local

    newest_ms, block_end, segments = await replica.loader.read(of_indexes)
    first_ms = await _largest_time_in(replica, log.log_start_offset, block_end, limit, run_blocking)
    newest_ms = max(newest_ms, first_ms)
    for largest_ms, offset, start, end in sorted(segments, reverse=True):
        if largest_ms <= newest_ms:
            break
        if offset >= limit or await _intact_batch(replica, offset, limit) is not None:
            return largest_ms
        newest_ms = max(newest_ms, await _largest_time_in(replica, start, end, limit, run_blocking))
    return newest_ms


async def _intact_batch(replica: Replica, last_offset: Offset, limit: Offset) -> RecordBatch | None:
    """Return the batch that contains this offset, or None if it is missing, empty or partly below the log start."""
    batch = next(batches_in(await _read(replica, last_offset, 1, limit)), None)
    if batch is None or not batch.record_count or not replica.log.log_start_offset <= batch.base_offset <= last_offset:
        return None
    return batch


async def _largest_time_in(
    replica: Replica, offset: Offset, end: Offset, limit: Offset, run_blocking: RunBlocking
) -> int:
    """Read from ``offset`` to ``end`` or a little further, and return the largest timestamp of a record, or -1."""
    log, newest_ms, end = replica.log, -1, min(end, limit)
    offset = max(offset, log.log_start_offset)
    while offset < end and (data := await _read(replica, offset, READ_BYTES, limit)):
        offset = max(offset, log.log_start_offset)
        for batch in batches_in(data):
            if batch.base_offset >= offset:
                newest_ms = max(newest_ms, batch.max_timestamp if batch.record_count else -1)
            else:
                times_ms = (time_ms for _, time_ms in _times(batch, offset))
                newest_ms = max(newest_ms, await run_blocking(partial(max, times_ms, default=-1)))
            offset = batch.next_offset
        await asyncio.sleep(0)
        offset = max(offset, log.log_start_offset)
    return newest_ms


def _times(batch: RecordBatch, start: Offset) -> Iterator[tuple[Offset, int]]:
    """Yield the offset and the timestamp of each record from ``start`` on. Raises CorruptBatch."""
    is_stamped = batch.attributes & LOG_APPEND_TIME_BIT
    for span in each_span(batch.decompressed(), 0, batch.record_count):
        if span.offset_delta > batch.last_offset_delta:
            raise CorruptBatch(f"the batch at offset {batch.base_offset} has records after its last offset")
        if (offset := Offset(batch.base_offset + span.offset_delta)) >= start:
            yield offset, batch.max_timestamp if is_stamped else batch.base_timestamp + span.timestamp_delta


async def _search(
    batch: RecordBatch, start: Offset, wanted: Callable[[int], bool], run_blocking: RunBlocking
) -> TimestampAndOffset | None:
    def search() -> TimestampAndOffset | None:
        try:
            return next((TimestampAndOffset(*each) for each in _times(batch, start) if wanted(each[1])), None)
        except CorruptBatch:  # a record may be in it, so a reader must begin here, and reports or skips it
            return TimestampAndOffset(max(batch.base_offset, start), batch.max_timestamp)

    if batch.size_bytes <= DECODE_INLINE_BYTES and not batch.compression:
        return search()
    return await run_blocking(search)


# --- request handler --------------------------------------------------------------------------------------------------

TURN = 256
COUNT_S = 0.5
"""How long a request may read logs to count their records."""


async def list_offsets(manager: ReplicaManager, request: ListOffsetsRequest) -> ListOffsetsResponse:
    """Handle ListOffsets without waiting for logs to be opened. Returns one result per query, in order."""
    results, until_s = [], asyncio.get_running_loop().time() + COUNT_S
    for number, query in enumerate(request.partitions, 1):
        results.append(await _handle(manager, query, request.committed, until_s=until_s))
        if number % TURN == 0:
            await asyncio.sleep(0)  # let other tasks run
    return ListOffsetsResponse(tuple(results))


async def list_offsets_when_open(
    manager: ReplicaManager, request: ListOffsetsRequest, new_partitions: NewPartitionWaiter
) -> ListOffsetsResponse:
    """Handle each query as soon as its own log is open.

    A query that had to wait gets, as the latest offset, the offset at which this broker began to lead. Otherwise the
    consumer would miss the records of a later produce request that was handled before the query resumed.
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
        return await _handle(manager, query, request.committed, has_waited=True)

    others = tuple(query for index, query in enumerate(request.partitions) if index not in opening)
    async with asyncio.TaskGroup() as tasks:
        late = {index: tasks.create_task(when_open(query)) for index, query in opening.items()}
        early = iter((await list_offsets(manager, ListOffsetsRequest(others, request.committed))).partitions)
    indexes = range(len(request.partitions))
    return ListOffsetsResponse(tuple(late[index].result() if index in late else next(early) for index in indexes))


async def _handle(
    manager: ReplicaManager, query: OffsetQuery, committed: bool, *, has_waited: bool = False, until_s: float = 0.0
) -> OffsetResult:
    try:
        replica = manager.require(query.topic_id, query.partition)
        leader = check_epoch(replica, query.current_leader_epoch)
        replica.require_complete()
        end = leader.high_watermark
        end = replica.log.last_stable_offset(end) if committed else end
        if has_waited and query.position == LATEST:
            end = min(end, max(leader.epoch_start, replica.log.log_start_offset))
        found = await _find(manager, replica, leader, query, end)
        records = await _count_records(manager, replica, end, until_s) if query.counts_records else None
        if replica.leader is not leader:  # as a follower, it may have truncated its log meanwhile
            raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} has a new leader epoch")
    except ApiError as refused:
        return _refusal(manager, query, refused.error, str(refused))
    except LogError as error:
        return _refusal(manager, query, ErrorCode.named(error.code), str(error))
    except OSError as error:
        return _refusal(manager, query, ErrorCode.KAFKA_STORAGE_ERROR, f"the log cannot be read: {error}")
    epoch = None if found is None else replica.log.epoch_of(found.offset)
    return OffsetResult(
        topic_id=query.topic_id,
        partition=query.partition,
        error=ErrorCode.NONE,
        offset=None if found is None else found.offset,
        leader_epoch=leader.leader_epoch if epoch is None else epoch,
        size_bytes=replica.log.size_bytes,
        timestamp_ms=None if found is None else found.timestamp_ms,
        remote=_remote_extent(replica) if query.position == EARLIEST else None,
        removed_below=replica.log.removals.tombstones.below,
        removed_ms=replica.log.removals.tombstones.removed_ms,
        records=records,
    )


async def _count_records(manager: ReplicaManager, replica: Replica, end: Offset, until_s: float) -> int | None:
    start = replica.log.log_start_offset
    skipped = await manager.totals.counts.count(replica, start, end, until_s)
    return None if skipped is None else max(0, end - start - skipped)


def _remote_extent(replica: Replica) -> RemoteExtent | None:
    log, pointer = replica.log, replica.pointer
    if not log.config.is_tiered and not pointer.has_records:
        return None
    start = log.log_start_offset
    return RemoteExtent(max(start, log.local_start_offset), max(start, pointer.end_offset), pointer.size_bytes)


def _refusal(manager: ReplicaManager, query: OffsetQuery, error: ErrorCode, message: str) -> OffsetResult:
    leader, _ = manager.leader_of(query.topic_id, query.partition)
    return OffsetResult(query.topic_id, query.partition, error, message=message, leader=leader)


async def _find(
    manager: ReplicaManager, replica: Replica, leader: PartitionLeader, query: OffsetQuery, end: Offset
) -> TimestampAndOffset | None:
    """Resolve a query to an offset, or None if no record below ``end`` matches. Raises ApiError and LogError."""
    if query.position == EARLIEST:
        return TimestampAndOffset(replica.log.log_start_offset, None)
    if query.position == EARLIEST_LOCAL:
        return TimestampAndOffset(replica.log.local_start_offset, None)
    if query.position == LATEST_TIERED:
        return TimestampAndOffset(Offset(replica.pointer.end_offset - 1), None) if replica.pointer.has_records else None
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
