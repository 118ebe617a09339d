"""Finds the offset for a timestamp: the time index finds a batch, and only this batch is decoded."""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from ottla.log.batch.batch_format import Record
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.environment.run_blocking import RunBlocking
from ottla.log.errors import CorruptBatch
from ottla.log.model import Offset

from ..replication.replica import Replica

READ_BYTES = 64 << 10
DECODE_INLINE_BYTES = 64 << 10
"""A larger batch is decoded in an executor, and so is every compressed one, whose size is unknown."""


class TimestampAndOffset(NamedTuple):
    """An offset. ``timestamp_ms`` is the time of its record, or None if the query was not about a record."""

    offset: Offset
    timestamp_ms: int | None


async def first_at_time(
    replica: Replica, limit: Offset, timestamp_ms: int, run_blocking: RunBlocking
) -> TimestampAndOffset | None:
    """Return the first readable record below ``limit`` with this timestamp or a later one. Raises LogError."""
    offset = replica.log.first_batch_at_time(timestamp_ms)
    while offset is not None and offset < limit and (data := replica.log.read(offset, READ_BYTES, limit)):
        for batch in batches_in(data):
            if batch.max_timestamp >= timestamp_ms:
                start = replica.log.log_start_offset
                found = await _search(batch, start, lambda record: record.timestamp_ms >= timestamp_ms, run_blocking)
                if found is not None:
                    return found
            # The batch's matching records are below the log start or were compacted away: continue with the next batch.
            offset = batch.next_offset
        await asyncio.sleep(0)
        offset = max(offset, replica.log.log_start_offset)
    return None


async def newest_time(replica: Replica, limit: Offset, run_blocking: RunBlocking) -> TimestampAndOffset | None:
    """Return the first record with the largest timestamp of the log, or None if it is not below ``limit``.

    Raises LogError.
    """
    log = replica.log
    offset = log.largest_timestamp_offset
    if offset is None or offset >= limit:
        return None
    batch = next(batches_in(log.read(offset, 1, limit)), None) if offset >= log.log_start_offset else None
    if batch is None or not batch.record_count or batch.base_offset < log.log_start_offset:  # the record may be gone
        newest_ms = await _largest_time_left(replica, limit, run_blocking)
        return None if newest_ms < 0 else await first_at_time(replica, limit, newest_ms, run_blocking)
    newest = batch.max_timestamp
    return await _search(batch, log.log_start_offset, lambda record: record.timestamp_ms == newest, run_blocking)


async def _largest_time_left(replica: Replica, limit: Offset, run_blocking: RunBlocking) -> int:
    """Return the largest timestamp from the log start offset on, or -1.

    This reads the segments whose indexes may have the times of removed records: the first one, and the compacted ones.
    """
    log = replica.log
    offset = log.log_start_offset
    whole = [segment for segment in log.segments if segment.base_offset >= max(offset, log.empty_batches_end)]
    newest_ms = max((segment.largest_timestamp_ms or -1 for segment in whole), default=-1)
    end = min(limit, whole[0].base_offset) if whole else limit
    while offset < end and (data := log.read(offset, READ_BYTES, limit)):
        for batch in batches_in(data):
            if batch.base_offset >= offset:
                newest_ms = max(newest_ms, batch.max_timestamp if batch.record_count else -1)
            else:
                records = await run_blocking(batch.records)
                newest_ms = max([newest_ms, *(each.timestamp_ms for each in records if each.offset >= offset)])
            offset = batch.next_offset
        await asyncio.sleep(0)
        offset = max(offset, log.log_start_offset)
    return newest_ms


async def _search(
    batch: RecordBatch, start: Offset, wanted: Callable[[Record], bool], run_blocking: RunBlocking
) -> TimestampAndOffset | None:
    def search() -> TimestampAndOffset | None:
        try:
            records = batch.records()
        except CorruptBatch:  # a record may be in it, so a reader must begin here, and reports or skips it
            return TimestampAndOffset(max(batch.base_offset, start), batch.max_timestamp)
        for record in records:
            if record.offset >= start and wanted(record):
                return TimestampAndOffset(Offset(record.offset), record.timestamp_ms)
        return None

    if batch.size_bytes <= DECODE_INLINE_BYTES and not batch.compression:
        return search()
    return await run_blocking(search)
