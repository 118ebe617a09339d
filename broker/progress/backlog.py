"""What a partition's leader knows about a reader's backlog: its first record, its age, and when retention deletes it.

A backlog begins at its first data record. Transaction markers, aborted records and the watermark records of Streams are
never delivered to a program, so a reader that has only these left is caught up.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

from ottla.common.owners import STREAMS, has_role
from ottla.common.scheduling import RunBlocking, in_turns
from ottla.common.streams_topics import WATERMARK_HEADER
from ottla.log.batch.batch_format import LOG_APPEND_TIME_BIT
from ottla.log.batch.rebuilding import each_span
from ottla.log.batch.records import RecordBatch, whole_batches_in
from ottla.log.errors import LogError
from ottla.log.model import Offset, TopicIdPartition
from ottla.log.partition.partition_log import PartitionLog

from ..errors import ApiError
from ..peers.coordinator_messages import (
    Backlog,
    BacklogQuery,
    BacklogsRequest,
    BacklogsResponse,
    JobCounts,
    SharePartitionKey,
)
from ..replication.record_counts import aborted_batches
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from ..share.in_flight_state import InFlightRecords
from ..share.share_partition_manager import SharePartitionManager

AT_ONCE = 100
READ_BYTES, READS_MAX = 8 << 10, 8
READS_S = 1.5
"""After this time, a request reads no further records, so that a slow disk or remote store makes only ages unknown."""
COUNTS_S = 0.25
"""How long a request reads logs to count their records. The next request continues."""
PRECISE_MS = 1_000
"""A batch whose timestamps are closer together is not decoded."""
DECODE_INLINE_BYTES = 16 << 10
SIZE_SHARE = 0.8
"""A backlog is at risk once it has this share of ``retention.bytes``."""

Found = tuple[Offset, int | None]
"""The offset and the timestamp of a record."""


class Backlogs:
    """Handles the coordinators' requests for backlogs in the partitions that this node leads."""

    def __init__(self, manager: ReplicaManager, queues: SharePartitionManager) -> None:
        self._manager = manager
        self._queues = queues

    async def handle(self, request: BacklogsRequest) -> BacklogsResponse:
        until_s = asyncio.get_running_loop().time() + READS_S
        found: list[Backlog | None] = []
        async for some in in_turns(request.queries, AT_ONCE):
            for query in some:
                try:
                    found.append(await self._backlog(query, until_s))
                except ApiError, LogError, OSError, TimeoutError:  # the coordinator reports it as unknown
                    found.append(None)
        until_s, skipped = min(until_s, asyncio.get_running_loop().time() + COUNTS_S), list[int | None]()
        async for pairs in in_turns(zip(request.queries, found, strict=True), AT_ONCE):
            skipped += [await self._skipped(query, backlog, until_s) for query, backlog in pairs]
        return BacklogsResponse(tuple(found), tuple(skipped))

    async def _skipped(self, query: BacklogQuery, backlog: Backlog | None, until_s: float) -> int | None:
        replica = self._manager.replicas.get(TopicIdPartition(query.topic_id, query.partition))
        if backlog is None or replica is None:
            return None
        start = max(backlog.start, query.offset) if query.queue else backlog.first
        return await self._manager.totals.counts.count(replica, start, backlog.end, until_s)

    async def _backlog(self, query: BacklogQuery, until_s: float) -> Backlog | None:
        replica = self._manager.require(query.topic_id, query.partition)
        leader, log = replica.require_leader(), replica.log
        replica.require_complete()
        if not leader.latest_is_known:
            return None
        jobs = await self._jobs(query, replica, until_s) if query.queue else None
        start, end = log.log_start_offset, leader.high_watermark
        counts = None if jobs is None else JobCounts(*jobs.backlog(start, end), jobs.trimmed, jobs.held, jobs.given_up)
        position = query.offset if jobs is None else jobs.first_due(self._manager.clock.now_ms())
        first = Offset(min(end, max(start, position)))
        oldest_ms = query.oldest_ms if first == query.offset else None
        if first < end and oldest_ms is None:
            with suppress(TimeoutError, LogError, OSError):
                has_watermarks = has_role(replica.name.topic, self._manager.image.topics, STREAMS, "repartition")
                find = partial(first_record, replica, first, end, self._manager.run_blocking, has_watermarks)
                first, oldest_ms = await _before(until_s, find)
        if first >= end:
            return Backlog(start, end, end, jobs=counts)
        config = log.config
        is_blocked = first >= log.last_stable_offset(end)
        if not config.deletes or first < log.log_start_offset:
            return Backlog(start, end, first, oldest_ms, is_blocked, jobs=counts)
        is_large = (
            config.retention_bytes is not None
            and await replica.loader.read(_bytes_from, replica, first) >= SIZE_SHARE * config.retention_bytes
        )
        aged_ms = await replica.loader.read(_retention_time_ms, log, first, oldest_ms)
        return Backlog(start, end, first, oldest_ms, is_blocked, aged_ms, config.retention_ms, is_large, counts)

    async def _jobs(self, query: BacklogQuery, replica: Replica, until_s: float) -> InFlightRecords | None:
        """Return a queue's state if workers use it, or if only that state tells which finished jobs were deleted."""
        key = SharePartitionKey(query.queue, query.topic_id, query.partition)
        if (jobs := self._queues.in_flight(key)) is not None:
            return jobs
        if not query.finished or query.offset >= replica.log.log_start_offset or replica.log.refuses_producers:
            return None
        return await _before(until_s, self._queues.share_partition(key).loaded)


async def _before[T](until_s: float, call: Callable[[], Awaitable[T]]) -> T:
    if asyncio.get_running_loop().time() >= until_s:
        raise TimeoutError
    async with asyncio.timeout_at(until_s):
        return await call()


def _retention_time_ms(log: PartitionLog, offset: Offset, oldest_ms: int | None) -> int | None:
    """Return the time from which ``retention.ms`` counts for a record: that of the youngest record in its segment."""
    if offset < log.local_start_offset:
        oldest = None if log.remote is None else log.remote.pointer.oldest
        return oldest_ms if oldest is None else max(oldest_ms or 0, oldest.age_ms)  # the store deletes it no sooner
    return log.age_timestamp_ms_of(offset)


def _bytes_from(replica: Replica, offset: Offset) -> float:
    """Return the size of the log from ``offset`` on. The share of the remote records is estimated by their number."""
    log, pointer = replica.log, replica.pointer
    local_start = log.local_start_offset
    if offset >= local_start:
        return log.bytes_from(offset)
    return log.size_bytes + pointer.size_bytes * (local_start - offset) / max(
        1, pointer.end_offset - log.log_start_offset
    )


# --- the first data record --------------------------------------------------------------------------------------------


async def first_record(
    replica: Replica, offset: Offset, end: Offset, run_blocking: RunBlocking, has_watermarks: bool
) -> Found:
    """Return the first data record from ``offset`` on, or ``end`` if there is none. Raises LogError and OSError.

    After a long run of other records, it returns the place that it has reached.
    """
    log, time_ms = replica.log, None

    def read() -> tuple[bytes, set[Offset]]:
        data = log.read(max(offset, log.log_start_offset), READ_BYTES, end)
        return data, aborted_batches(log, data)

    for _ in range(READS_MAX):
        data, aborted = await replica.loader.read(read)
        if not data:  # the high watermark is inside a batch, or only a gap is left
            return offset, None
        for batch in whole_batches_in(data):
            if batch.record_count and not batch.is_control and batch.base_offset not in aborted:
                search = partial(_first_without_watermarks if has_watermarks else _first_in, batch, offset)
                is_quick = batch.size_bytes <= DECODE_INLINE_BYTES and not batch.compression
                found = _by_header(batch, offset) if not has_watermarks else None
                if found := found or (search() if is_quick else await run_blocking(search)):
                    return found[0], found[1] if found[1] is not None and found[1] >= 0 else None
            offset, time_ms = max(offset, batch.next_offset), batch.max_timestamp
        if offset >= end:
            return end, None
    return offset, time_ms if time_ms is not None and time_ms >= 0 else None


def _by_header(batch: RecordBatch, offset: Offset) -> Found | None:
    """Return the record at ``offset`` if the header is enough to know it, as for most batches of a live producer."""
    is_dense = batch.record_count == batch.last_offset_delta + 1
    is_close = batch.attributes & LOG_APPEND_TIME_BIT or 0 <= batch.max_timestamp - batch.base_timestamp < PRECISE_MS
    return (max(offset, batch.base_offset), batch.max_timestamp) if is_dense and is_close else None


def _first_in(batch: RecordBatch, start: Offset) -> Found | None:
    is_stamped = batch.attributes & LOG_APPEND_TIME_BIT
    for span in each_span(batch.decompressed(), 0, batch.record_count):
        if (offset := Offset(batch.base_offset + span.offset_delta)) >= start:
            return offset, batch.max_timestamp if is_stamped else batch.base_timestamp + span.timestamp_delta
    return None


def _first_without_watermarks(batch: RecordBatch, start: Offset) -> Found | None:
    for record in batch.records():
        if record.offset >= start and not (record.headers and record.headers[0][0] == WATERMARK_HEADER):
            return Offset(record.offset), record.timestamp_ms
    return None
