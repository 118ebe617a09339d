"""Reads the records of several partitions in pages that are merged by time, oldest or newest first.

A page takes a run of consecutive offsets from each partition, and its cursor has the offset at which each run has
ended. So pages neither skip nor repeat a record, whatever the timestamps are. These only decide how long the runs are.
"""

import base64
import zlib
from collections.abc import Mapping
from itertools import accumulate, pairwise
from typing import Annotated, NamedTuple

import msgspec

from ottla.client.consume.missed_tombstones import TombstonesMissed
from ottla.client.errors import OttlaError
from ottla.client.records import ConsumerRecord
from ottla.protocol.offsets import AT_TIME, LATEST

from .event_ids import id_to_follow
from .read_options import FIRST_PAGE, OFFSET_MAX, LastRecords, ReadOptions, StartTimestamp
from .record_reads import MISSED, Gap, TopicRead, gap_of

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
    since_ms: _Bounded | None = None  # see ``TopicRead.began_ms``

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
    """Records in the order of the page. ``unavailable`` has the reason for each partition that could not be read.

    ``live`` is the event id after which a stream sends the records that are newer than those of the pages so far.
    """

    records: list[ConsumerRecord]
    next: str | None
    unavailable: dict[int, str]
    gaps: list[Gap]
    live: str | None


async def read_page(read: TopicRead, limit: int) -> Page:
    """Read the page that the option ``page`` names. Raises OttlaError."""
    cursor = _cursor(read.options, read.reader.topic_id)
    failures: dict[int, OttlaError] = {}
    read.reader.timeout_s = LEADER_S
    ranges = await _ranges(read, cursor, failures)
    read.reader.timeout_s = REQUEST_TIMEOUT_S
    if cursor.is_backward:  # a tombstone outlasts the older values of its key, so this reader gets none of them
        records, rest = await read.newest(ranges, limit)
    else:
        cursor.since_ms = read.began_ms(cursor.since_ms, is_new=not cursor.steps)
        try:
            records, rest = await read.oldest(ranges, limit, cursor.since_ms)
        except TombstonesMissed:
            raise TombstonesMissed(MISSED, hint=f"Discard its data, and begin again with page={FIRST_PAGE}.") from None
    offsets = cursor.offsets() | {number: it.stop if cursor.is_backward else it.start for number, it in rest.items()}
    following = cursor.text(offsets, read.reader.partition_count) if failures or any(rest.values()) else None
    live = None
    if not failures and not (cursor.is_backward and cursor.steps):
        ends = {number: it.stop for number, it in ranges.items()} if cursor.is_backward else offsets
        live = id_to_follow(read.reader.topic_id, ends, read.options.partition, cursor.since_ms)
    unavailable = {number: str(failures[number].args[0]) for number in sorted(failures)}
    return Page(records, following, unavailable, read.gaps, live)


async def _ranges(read: TopicRead, cursor: _Cursor, failures: dict[int, OttlaError]) -> dict[int, range]:
    """Return the offsets that no earlier page has covered. Those that were deleted meanwhile go into ``read.gaps``."""
    extents, known = await read.reader.extents(read.partitions, failures), cursor.offsets()
    timed: dict[int, int | None] = {}
    if cursor.timestamp_ms is not None:
        timed = await read.reader.offsets(extents.keys() - known.keys(), AT_TIME, failures, cursor.timestamp_ms)
    ranges: dict[int, range] = {}
    for number in (each for each in extents if each not in failures):
        begin, end = extents[number].start, extents[number].stop
        if cursor.is_backward:  # a partition that was added since the first page has only newer records
            ranges[number] = range(begin, min(end, known.get(number, 0 if 0 < len(cursor.steps) <= number else end)))
            continue
        at_time = timed.get(number, begin)
        start = known.get(number, cursor.offset if cursor.offset is not None else end if at_time is None else at_time)
        is_added = 0 < len(cursor.steps) <= number and cursor.offset is None  # since the first page
        if (first := 0 if is_added else start) < begin:
            read.gaps.append(gap_of(number, first, begin))
        ranges[number] = range(max(begin, start), end)
    return ranges
