"""Reads the records of several partitions in pages that are merged by time, oldest or newest first.

A page takes a run of consecutive offsets from each partition, and its cursor has the offset at which each run has
ended. So pages neither skip nor repeat a record, whatever the timestamps are. These only decide how long the runs are.
A record is sorted by the highest timestamp up to it in its partition, so that each partition keeps its order.

The first pass reads a few offsets of each partition, and then more of those that may still have records for the page.
It keeps these records as long as they fit the memory of a page, and otherwise only their offsets, times and sizes. A
second pass then reads the chosen runs.
"""

import asyncio
import base64
import zlib
from collections.abc import Iterable, Mapping
from contextlib import aclosing
from itertools import accumulate, pairwise
from typing import Annotated, NamedTuple

import msgspec

from ottla.client.client import Client
from ottla.client.consume.last_records import in_time_order
from ottla.client.consume.offsets import list_offsets
from ottla.client.consumer import Consumer
from ottla.client.errors import NotAuthorized, OttlaError
from ottla.client.records import ConsumerRecord
from ottla.log.model import TopicId
from ottla.protocol.offsets import AT_TIME, EARLIEST, LATEST

from .memory import DecodedBatches, request_memory
from .read_options import FIRST_PAGE, OFFSET_MAX, Gap, LastRecords, ReadOptions, StartTimestamp, reading_options
from .record_json import shorten

READ_BYTES_MAX = 8 << 20
SMALL_READ_BYTES = 1 << 20
"""A read reserves memory for this many bytes of records, and for READ_BYTES_MAX only when it finds more."""
READ_AHEAD_BYTES = 1 << 20
LARGE_READ_BYTES = READ_AHEAD_BYTES + READ_BYTES_MAX * 3 // 2
RECORD_OBJECT_BYTES = 300
HEADER_OBJECT_BYTES = 100

# --- Merging ----------------------------------------------------------------------------------------------------------

WINDOW_MIN, WINDOW_GROWTH = 4, 4


def size_of(record: ConsumerRecord) -> int:
    """Return the bytes with which a record counts against the size of a response."""
    size = len(record.value or b"") + len(record.key or b"")
    if not record.headers:
        return size
    return size + sum(HEADER_OBJECT_BYTES + len(name) + len(value or b"") for name, value in record.headers)


def reserve_for(size: int, records: int) -> None:
    """Enlarge the request's memory reservation for records of this total size."""
    if size + RECORD_OBJECT_BYTES * records > SMALL_READ_BYTES:
        request_memory().grow(max(LARGE_READ_BYTES, size))


class _Seen(NamedTuple):
    offset: int
    timestamp_ms: int
    size: int


class _Rank(NamedTuple):
    """A record's place in the order of a page. Times and offsets are negated if the newest come first."""

    time_ms: int
    partition: int
    offset: int
    size: int


class _Merge:
    """Chooses the records of one page. ``unread`` has, by partition, the offsets that were not looked at."""

    def __init__(self, ranges: Mapping[int, range], limit: int, *, is_backward: bool) -> None:
        self._limit = limit
        self._sign = -1 if is_backward else 1
        self.unread = dict(ranges)
        self.seen: dict[int, list[_Seen]] = {number: [] for number in ranges}  # by ascending offset
        self._windows = dict.fromkeys(ranges, max(WINDOW_MIN, 2 * limit // max(1, len(ranges))))
        self.chosen: list[_Rank] = []
        self._wanted = [number for number, offsets in ranges.items() if offsets]

    def next_windows(self) -> dict[int, range]:
        """Return the offsets to read next. If there are none, ``chosen`` is final."""
        sizes = {number: self._windows[number] for number in self._wanted}
        return {it: self.unread[it][-size:] if self._sign < 0 else self.unread[it][:size] for it, size in sizes.items()}

    def add(self, windows: Mapping[int, range], found: Mapping[int, list[_Seen]]) -> None:
        """Take the records of these windows."""
        for number, window in windows.items():
            unread, is_sparse = self.unread[number], 2 * len(found[number]) < len(window)
            if self._sign < 0:
                self.seen[number][:0], self.unread[number] = found[number], range(unread.start, window.start)
            else:
                self.seen[number] += found[number]
                self.unread[number] = range(window.stop, unread.stop)
            grown = self._windows[number] * WINDOW_GROWTH  # compaction and transactions leave offsets without records
            self._windows[number] = grown if is_sparse else min(grown, max(WINDOW_MIN, self._limit))
        ranks = {number: self._ranks(number) for number in self.seen}
        ordered = sorted(rank for each in ranks.values() for rank in each)[: self._limit]
        sizes = accumulate(rank.size for rank in ordered)
        count = next((at for at, size in enumerate(sizes, 1) if size >= READ_BYTES_MAX), self._limit)
        self.chosen = ordered[:count]
        last = self.chosen[-1] if len(self.chosen) == count else None
        self._wanted = [
            number
            for number, each in ranks.items()
            if self.unread[number] and (last is None or not each or max(each) < last)
        ]

    def _ranks(self, number: int) -> list[_Rank]:
        seen, sign = self.seen[number], self._sign
        times = accumulate((each.timestamp_ms for each in seen), max)
        return [
            _Rank(sign * time_ms, sign * number, sign * each.offset, each.size)
            for time_ms, each in zip(times, seen, strict=True)
        ]

    def runs(self) -> dict[int, range]:
        """Return the offsets of the chosen records, by partition."""
        offsets: dict[int, list[int]] = {}
        for rank in self.chosen:
            offsets.setdefault(abs(rank.partition), []).append(abs(rank.offset))
        return {number: range(min(each), max(each) + 1) for number, each in offsets.items()}

    def rest(self) -> dict[int, range]:
        """Return the offsets that remain for further pages, without those that are known to have no record."""
        runs, rest = self.runs(), {}
        for number, unread in self.unread.items():
            left = [each.offset for each in self.seen[number] if each.offset not in runs.get(number, ())]
            if self._sign < 0:
                rest[number] = range(unread.start, left[-1] + 1 if left else unread.stop)
            else:
                rest[number] = range(left[0] if left else unread.start, unread.stop)
        return rest


class _Kept:
    """The records of the first pass by their partitions and offsets, or None once they have become too many."""

    def __init__(self, limit: int, cut: int | None) -> None:
        self._limit, self._cut, self._size = limit, cut, 0
        self.records: dict[tuple[int, int], ConsumerRecord] | None = {}

    def seen(self, record: ConsumerRecord) -> _Seen:
        size = size_of(record := shorten(record, self._cut))
        if (records := self.records) is not None:
            records[record.partition, record.offset] = record
            self._size += size
            if self._size + RECORD_OBJECT_BYTES * len(records) > SMALL_READ_BYTES:
                if len(records) > self._limit or self._size > READ_BYTES_MAX // 2:
                    self.records = None
                else:
                    reserve_for(self._size, len(records))
        return _Seen(record.offset, record.timestamp_ms, size)


async def read_merged(
    consumer: Consumer, ranges: Mapping[int, range], limit: int, cut: int | None, *, is_backward: bool = False
) -> tuple[list[ConsumerRecord], dict[int, range]]:
    """Return the oldest or newest ``limit`` records in these offsets, by ascending time, and the remaining offsets."""
    merge, kept = _Merge(ranges, limit, is_backward=is_backward), _Kept(limit, cut)
    while windows := merge.next_windows():
        ends = await _seek(consumer, windows, ranges)
        merge.add(*await _look_at(consumer, windows, ends, max(limit, WINDOW_MIN), kept, is_backward))
    records: list[ConsumerRecord] = []
    if kept.records is not None:
        records = [kept.records[at] for at in sorted((abs(rank.partition), abs(rank.offset)) for rank in merge.chosen)]
    elif runs := merge.runs():
        reserve_for(sum(rank.size for rank in merge.chosen), len(merge.chosen))
        ends = await _seek(consumer, runs, ranges)
        records = [shorten(record, cut) async for record in consumer.read_to_end(ends)]
    return in_time_order(sorted(records, key=lambda record: record.partition)), merge.rest()


async def _look_at(
    consumer: Consumer, windows: dict[int, range], ends: dict[int, int], enough: int, kept: _Kept, is_backward: bool
) -> tuple[dict[int, range], dict[int, list[_Seen]]]:
    """Read the windows. Returns the offsets that the result covers, and their records.

    A window that has grown over a gap may meet far more than ``enough`` records, and then only a part is covered.
    """
    found: dict[int, list[_Seen]] = {number: [] for number in windows}
    async with aclosing(consumer.stretches_to_end(ends)) as stretches:
        async for stretch in stretches:
            await asyncio.sleep(0)  # one fetch may bring a batch of each of thousands of partitions
            for record in stretch:
                seen = found[record.partition]
                seen.append(kept.seen(record))
                if len(seen) <= 2 * enough:
                    continue
                if not is_backward:
                    return {at: range(windows[at].start, it[-1].offset + 1) for at, it in found.items() if it}, found
                del seen[:-enough]
                windows[record.partition] = range(seen[0].offset, windows[record.partition].stop)
    return windows, found


async def _seek(consumer: Consumer, windows: Mapping[int, range], ranges: Mapping[int, range]) -> dict[int, int]:
    """Seek to the windows, and return their ends. The consumer's other partitions get nothing to read."""
    read = {number: range(offsets.stop, offsets.stop) for number, offsets in ranges.items()} | dict(windows)
    for number, offsets in read.items():
        await consumer.seek(consumer.topic, number, offsets.start)
    return dict.fromkeys(consumer.partitions, 0) | {number: offsets.stop for number, offsets in read.items()}


# --- Cursors ----------------------------------------------------------------------------------------------------------

CURSOR_BYTES_MAX = 1 << 20
_Bounded = Annotated[int, msgspec.Meta(ge=-OFFSET_MAX - 1, le=OFFSET_MAX + 1)]


class _Cursor(msgspec.Struct, array_like=True):
    """Where the next page begins. It is sent as base64url of compressed MessagePack.

    The partitions that it has no offset for begin at ``offset`` or ``timestamp_ms``, or else at their start or end.
    ``steps`` has each partition's offset + 1, or 0 without one, as the difference from that of the partition before.
    """

    topic_id: str
    partition: int | None
    is_backward: bool
    timestamp_ms: _Bounded | None = None
    offset: _Bounded | None = None
    steps: list[_Bounded] = []

    def offsets(self) -> dict[int, int]:
        return {number: each - 1 for number, each in enumerate(accumulate(self.steps)) if each > 0}

    def text(self, offsets: Mapping[int, int], partitions: int) -> str:
        shifted = [0, *(offsets.get(number, -1) + 1 for number in range(partitions))]
        moved = msgspec.structs.replace(self, steps=[after - before for before, after in pairwise(shifted)])
        return base64.urlsafe_b64encode(zlib.compress(msgspec.msgpack.encode(moved))).decode().rstrip("=")


def _cursor(options: ReadOptions, topic_id: str) -> _Cursor:
    start = options.start
    if options.page is None or options.page == FIRST_PAGE:
        cursor = _Cursor(topic_id, options.partition, isinstance(start, LastRecords) or start == LATEST)
        cursor.timestamp_ms = max(0, start.timestamp_ms) if isinstance(start, StartTimestamp) else None
        cursor.offset = start if isinstance(start, int) else None
        return cursor
    try:
        packed = base64.urlsafe_b64decode(options.page + "=" * (-len(options.page) % 4))
        cursor = msgspec.msgpack.decode(zlib.decompressobj().decompress(packed, CURSOR_BYTES_MAX), type=_Cursor)
    except (ValueError, zlib.error, msgspec.MsgspecError) as error:
        raise _invalid(f"page is neither {FIRST_PAGE} nor the next of a page") from error
    if (cursor.topic_id, cursor.partition) != (topic_id, options.partition):
        raise _invalid("page belongs to other partitions or another topic, perhaps a deleted one of this name")
    return cursor


def _invalid(detail: str) -> OttlaError:
    return OttlaError(detail, hint=f"Begin again with page={FIRST_PAGE}.", code="OTTLA-INVALID-REQUEST")


# --- Pages ------------------------------------------------------------------------------------------------------------

LEADER_S = 2.0
"""A partition whose leader does not return its offsets within this time is left out of the page, and named."""
REQUEST_TIMEOUT_S = 10.0


class Page(NamedTuple):
    """Records in the order of the page. ``unavailable`` has the reason for each partition that could not be read."""

    records: list[ConsumerRecord]
    next: str | None
    unavailable: dict[int, str]
    gaps: list[Gap]


async def read_page(client: Client, name: str, options: ReadOptions, limit: int) -> Page:
    """Read the page that ``options.page`` names. Raises OttlaError."""
    topic = await client.cluster.current_topic(name)
    assert topic.topic_id is not None
    cursor, count = _cursor(options, topic.topic_id), len(topic.partitions)
    if options.partition is not None and options.partition >= count:
        detail = f"{name} has partitions 0 to {count - 1}, not {options.partition}."
        raise OttlaError(detail, code="OTTLA-UNKNOWN-TOPIC-OR-PARTITION")
    numbers = range(count) if options.partition is None else [options.partition]
    unavailable: dict[int, str] = {}
    ranges, gaps = await _ranges(client, topic.topic_id, numbers, cursor, options, unavailable)
    records: list[ConsumerRecord] = []
    if filled := {number: offsets for number, offsets in ranges.items() if offsets}:
        reading = reading_options(client, options)
        reading |= {"prefetch_bytes": READ_AHEAD_BYTES, "max_wait_ms": 20}
        reading |= {"request_timeout_s": REQUEST_TIMEOUT_S, "partition_bytes": 1 << 16}
        with DecodedBatches() as batches:
            async with client.consumer(name, start=LATEST, partitions=list(filled), **reading) as consumer:
                consumer.limit_memory(batches)
                records, rest = await read_merged(consumer, filled, limit, options.cut, is_backward=cursor.is_backward)
        ranges |= rest
    offsets = cursor.offsets() | {number: it.stop if cursor.is_backward else it.start for number, it in ranges.items()}
    following = cursor.text(offsets, count) if unavailable or any(ranges.values()) else None
    return Page(records[::-1] if cursor.is_backward else records, following, dict(sorted(unavailable.items())), gaps)


async def _ranges(
    client: Client,
    topic_id: TopicId,
    numbers: Iterable[int],
    cursor: _Cursor,
    options: ReadOptions,
    unavailable: dict[int, str],
) -> tuple[dict[int, range], list[Gap]]:
    """Return the offsets that no earlier page has covered, and those of them that were deleted meanwhile."""

    async def look_up(position: str, wanted: Iterable[int]) -> dict[int, int | None]:
        committed, at_ms = options.isolation == "read_committed", cursor.timestamp_ms if position == AT_TIME else None
        found = await list_offsets(
            client.cluster, topic_id, wanted, position, timeout_s=LEADER_S, timestamp_ms=at_ms, committed=committed
        )
        for number, result in found.items():
            if isinstance(result, NotAuthorized):
                raise result
            if isinstance(result, OttlaError):
                unavailable[number] = str(result.args[0])
        return {number: result.offset for number, result in found.items() if not isinstance(result, OttlaError)}

    begins, ends = await asyncio.gather(look_up(EARLIEST, numbers), look_up(LATEST, numbers))
    known = cursor.offsets()
    available = [number for number in numbers if number not in unavailable]
    timed = {} if cursor.timestamp_ms is None else await look_up(AT_TIME, (it for it in available if it not in known))
    ranges: dict[int, range] = {}
    gaps: list[Gap] = []
    for number in (each for each in available if each not in unavailable):
        begin, end = begins[number] or 0, ends[number] or 0
        if cursor.is_backward:  # a partition that was added since the first page has only newer records
            ranges[number] = range(begin, min(end, known.get(number, 0 if 0 < len(cursor.steps) <= number else end)))
            continue
        at_time = timed.get(number, begin)
        start = known.get(number, cursor.offset if cursor.offset is not None else end if at_time is None else at_time)
        if start < begin:
            gaps.append({"partition": number, "from": start, "to": begin})
        ranges[number] = range(max(begin, start), end)
    return ranges, gaps
