"""The range reads of one HTTP request: where they start, how their records are shown, and their merge by time.

A merge chooses the oldest or newest records of several partitions in one pass. A record is ranked by the highest
timestamp up to it in its partition, so that each partition keeps its order, and the choice is a run of consecutive
offsets from each. The merge holds only the best records so far. It stops reading a partition at the first record that
ranks behind all of those, once they fill the response.
"""

from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from contextlib import aclosing
from itertools import accumulate, repeat
from operator import neg
from typing import NamedTuple

from ottla.client.client import Client
from ottla.client.cluster.grants import advising_grants, to_consume
from ottla.client.consume.last_records import in_time_order
from ottla.client.consume.ranges import RangeReader, Stretch, Trail
from ottla.client.consume.reader import Decoding, decoded
from ottla.client.records import ConsumerRecord
from ottla.client.schemas.labelled import Labelled
from ottla.protocol.metadata import TopicMetadata
from ottla.protocol.offsets import AT_TIME, LATEST

from .event_ids import EventPosition
from .local_logs import local_logs, reports_missed_tombstones
from .memory import DecodedBatches, request_memory
from .read_options import ISOLATIONS, LastRecords, ReadOptions, StartTimestamp
from .record_encoding import formats_of
from .record_json import shorten

READ_BYTES_MAX = 8 << 20
SMALL_READ_BYTES = 1 << 20
"""A read reserves memory for this many bytes of records, and for READ_BYTES_MAX only when it finds more."""
FETCHED_BYTES = 1 << 20
LARGE_READ_BYTES = FETCHED_BYTES + READ_BYTES_MAX * 3 // 2
RECORD_OBJECT_BYTES = 300
HEADER_OBJECT_BYTES = 100
SHOWN_AT_ONCE = 500
WINDOW_MIN, WINDOW_GROWTH = 4, 4
MISSED = "compaction has removed tombstones that this reader had not read, so it may still have deleted keys."

Gap = dict[str, int]
"""The offsets of a partition that were deleted before they were read, as the event ``gap`` shows them."""


def gap_of(partition: int, start: int, stop: int) -> Gap:
    """Return the gap from the offset ``start`` up to ``stop``."""
    return {"partition": partition, "from": start, "to": stop}


def size_of(record: ConsumerRecord) -> int:
    """Return the bytes with which a record counts against the size of a response."""
    size = len(record.value or b"") + len(record.key or b"")
    if not record.headers:
        return size
    return size + sum(HEADER_OBJECT_BYTES + len(name) + len(value or b"") for name, value in record.headers)


def _reserve_for(size: int, records: int) -> None:
    if size + RECORD_OBJECT_BYTES * records > SMALL_READ_BYTES:
        request_memory().grow(max(LARGE_READ_BYTES, size))


def decoding_of(client: Client, *, is_raw: bool) -> Decoding:
    """Return the codecs that convert keys and values with a schema to JSON, or with ``is_raw`` only label them."""
    codec = Labelled(formats_of(client), is_raw=is_raw)
    return Decoding(codec.bound(client.cluster, "key"), codec.bound(client.cluster, "value"))


async def topic_to_read(client: Client, name: str) -> TopicMetadata:
    """Return a topic's current metadata. Raises OttlaError."""
    with advising_grants(to_consume([name])):
        return await client.cluster.current_topic(name)


class Merged(NamedTuple):
    """The chosen records, in the order of their ranks, and the offsets that remain in each partition."""

    records: list[ConsumerRecord]
    rest: dict[int, range]


class TopicRead:
    """Reads a topic as ``options`` say. Its methods raise OttlaError. Call the merges within ``RequestMemory.read``."""

    def __init__(self, client: Client, topic: TopicMetadata, options: ReadOptions, memory: DecodedBatches) -> None:
        self.client = client
        self.topic = topic
        self.options = options
        self.reader = RangeReader(
            client.cluster,
            topic,
            committed=options.isolation == ISOLATIONS[0],
            skip_unreadable=options.skip_unreadable,
            memory=memory,
            local=local_logs(topic.name),
        )
        self.partitions = self.reader.partitions(options.partition)
        self.gaps: list[Gap] = []
        self._decoding = decoding_of(client, is_raw=options.kind == "BINARY")

    async def shown(self, records: list[ConsumerRecord]) -> list[ConsumerRecord]:
        """Return stored records as a response has them: converted by their schemas, and shortened."""
        decoding, cut = self._decoding, self.options.cut
        if await decoding.learn([it.key for it in records], [it.value for it in records], self.topic.name):
            records = [shown for record in records if (shown := decoded(decoding, record)) is not None]
        return records if cut is None else [shorten(record, cut) for record in records]

    # --- Start positions ----------------------------------------------------------------------------------------------

    def began_ms(self, stored_ms: int | None, *, is_new: bool) -> int | None:
        """Return since when a reader has been reading, or None if the topic has no tombstones that it could miss.

        ``stored_ms`` is the time in its event id or cursor. One without a time is from an earlier release, or from
        before the topic was compacted, so its reader may have seen any record.
        """
        if stored_ms is not None or not reports_missed_tombstones(self.topic.name):
            return stored_ms
        return self.client.cluster.time.now_ms() if is_new else 0

    async def starts(
        self, extents: Mapping[int, range], resumed: Mapping[int, EventPosition] = {}
    ) -> dict[int, EventPosition]:
        """Return where each partition begins: by the options, or at ``resumed``. Deleted offsets go into ``gaps``."""
        positions = {number: EventPosition(offsets.start) for number, offsets in extents.items()}
        added = dict.fromkeys(extents, EventPosition(0))  # a reader has seen nothing of newer partitions
        for number, position in ({**added, **resumed} if resumed else await self._named_starts(extents)).items():
            if position.offset < (begin := extents[number].start):
                self.gaps.append(gap_of(number, position.offset, begin))
            else:
                positions[number] = position
        return positions

    async def _named_starts(self, extents: Mapping[int, range]) -> dict[int, EventPosition]:
        start, group = self.options.start, self.options.group
        offsets: Mapping[int, int] = {}
        if isinstance(start, StartTimestamp):
            found = await self.reader.offsets(extents, AT_TIME, timestamp_ms=max(0, start.timestamp_ms))
            offsets = {number: extents[number].stop if it is None else it for number, it in found.items()}
        elif isinstance(start, LastRecords):
            choice = _Choice(start.records, is_backward=True, has_records=False)
            await self._read_back(extents, choice, start.records)
            offsets = {number: each.stop for number, each in extents.items()} | choice.run_starts()
        elif start == LATEST:
            offsets = {number: each.stop for number, each in extents.items()}
        awaited = dict.fromkeys(extents, start) if isinstance(start, int) else {}
        for each in () if group is None else (await self.client.admin.describe_group(group)).partitions:
            if each.topic == self.topic.name and each.partition in extents and each.committed is not None:
                awaited[each.partition] = each.committed
        positions = {number: EventPosition(offset) for number, offset in offsets.items()}
        return positions | {number: EventPosition(offset, waits=True) for number, offset in awaited.items()}

    # --- Merging ------------------------------------------------------------------------------------------------------

    async def listed(self, limit: int) -> list[ConsumerRecord]:
        """Return the first ``limit`` records from the start in the options, by ascending time."""
        extents, start = await self.reader.extents(self.partitions), self.options.start
        if isinstance(start, LastRecords) and self.options.group is None:
            records, rest = await self.newest(extents, start.records, start.records)
            if len(records) == start.records or not any(rest.values()):  # otherwise their size has ended the choice
                return in_time_order(sorted(records, key=lambda it: (it.partition, it.offset)))[:limit]
            del records
        starts = await self.starts(extents)
        return (await self.oldest({it: range(starts[it].offset, extents[it].stop) for it in extents}, limit)).records

    async def oldest(self, ranges: Mapping[int, range], limit: int, since_ms: int | None = None) -> Merged:
        """Return the oldest ``limit`` records at these offsets, the oldest first. See ``began_ms``."""
        trail = None if since_ms is None else Trail({}, since_ms)
        choice, wanted, rest = _Choice(limit, is_backward=False), dict(ranges), dict(ranges)
        times: dict[int, int] = {}
        async with aclosing(self.reader.read(wanted, limit, trail=trail)) as stretches:
            async for stretch in stretches:
                number = stretch.partition
                rest[number] = range(stretch.stop, ranges[number].stop)
                if stretch.is_deleted:
                    self.gaps.append(gap_of(number, stretch.start, stretch.stop))
                elif stretch.columns.offsets:
                    await self._offer(choice, stretch, _running_max(stretch, times))
                    if choice.has_enough_of(number):
                        wanted.pop(number, None)
        records = await self._chosen(choice)
        return Merged(records, {it: range(choice.left_out.get(it, left.start), left.stop) for it, left in rest.items()})

    async def newest(self, ranges: Mapping[int, range], limit: int, window: int = 0) -> Merged:
        """Return the newest ``limit`` records at these offsets, the newest first. See ``_read_back`` for ``window``."""
        choice = _Choice(limit, is_backward=True)
        rest = await self._read_back(ranges, choice, window or max(WINDOW_MIN, 2 * limit // max(1, len(ranges))))
        records = await self._chosen(choice)
        stops = {number: 1 - offset for number, offset in choice.left_out.items()}
        return Merged(records, {it: range(left.start, stops.get(it, left.stop)) for it, left in rest.items()})

    async def _read_back(self, ranges: Mapping[int, range], choice: "_Choice", window: int) -> dict[int, range]:
        """Offer the last ``window`` offsets of each range, and then growing windows before them while they may count.

        A window extends to the start of its first batch, so that the next one need not fetch that batch again.
        Returns the offsets that were not read.
        """
        unread, numbers = dict(ranges), [number for number, offsets in ranges.items() if offsets]
        ceilings: dict[int, int] = {}  # no record ranks as newer than a later one of its partition
        while numbers:
            entries = {number: unread[number][-window:].start for number in numbers}
            wanted = {number: unread[number][-max(window, choice.limit) :] for number in numbers}
            times: dict[int, int] = {}
            lowest: dict[int, int] = {}
            seen = dict.fromkeys(numbers, 0)
            async with aclosing(self.reader.read(wanted, entries=entries)) as stretches:
                async for stretch in stretches:
                    number, left = stretch.partition, unread[stretch.partition]
                    unread[number] = range(
                        left.start, left.start if stretch.is_deleted else min(left.stop, stretch.start)
                    )
                    if stretch.columns.offsets:
                        ranked = _running_max(stretch, times)
                        if number in ceilings:
                            ranked = list(map(min, ranked, repeat(ceilings[number])))
                        lowest.setdefault(number, ranked[0])
                        seen[number] += len(ranked)
                        await self._offer(choice, stretch, ranked)
            choice.trim()
            ceilings |= lowest
            numbers = [number for number in numbers if unread[number] and not choice.has_enough_of(number)]
            is_sparse = any(2 * seen[number] < window for number in numbers)  # after compaction or aborts
            window = WINDOW_GROWTH * window if is_sparse else max(window, min(WINDOW_GROWTH * window, choice.limit))
        return unread

    async def _offer(self, choice: "_Choice", stretch: Stretch, times: list[int]) -> None:
        """Add those records of a stretch to the choice that may belong to it. ``times`` has their ranking times."""
        number, offsets, sign = stretch.partition, stretch.columns.offsets, choice.sign
        if sign < 0:
            times, offsets = list(map(neg, reversed(times))), list(map(neg, reversed(offsets)))
        if not (count := choice.admit(number, times, offsets)):
            return
        ranks = times, repeat(sign * number), offsets
        if not choice.has_records:
            choice.add(zip(*ranks, [0] * count, repeat(None), [False] * count, strict=False), 0)
            return
        records = stretch.records(self.topic.name)[::sign][:count]
        sizes = list(map(size_of, records))
        if is_shown := self.options.cut is not None and max(sizes) > self.options.cut:  # so that they need less memory
            records = await self.shown(records)
            sizes = list(map(size_of, records))
        choice.add(zip(*ranks, sizes, records, repeat(is_shown), strict=False), sum(sizes))
        _reserve_for(choice.size, len(choice.entries))

    async def _chosen(self, choice: "_Choice") -> list[ConsumerRecord]:
        """Return the records of a complete choice as they are shown. That may enlarge them, and so leave some out."""
        choice.trim()
        records: list[ConsumerRecord] = []
        size, entries = 0, choice.entries
        while len(records) < len(entries) and size < READ_BYTES_MAX:
            some = entries[len(records) : len(records) + SHOWN_AT_ONCE]
            some = some[: 1 + bisect_left(list(accumulate(it[3] for it in some)), SMALL_READ_BYTES // 4)]
            stored = [record for _, _, _, _, record, is_shown in some if not is_shown and record is not None]
            shown = await self.shown(stored)
            if shown is stored and len(stored) == len(some):  # the fast path
                found, sizes = stored, [it[3] for it in some]
            else:
                converted = iter(shown)
                found = [record if is_shown and record else next(converted) for _, _, _, _, record, is_shown in some]
                sizes = list(map(size_of, found))
            totals = list(accumulate(sizes))
            count = min(len(found), 1 + bisect_left(totals, READ_BYTES_MAX - size))
            records += found[:count]
            _reserve_for(size := size + totals[count - 1], len(records))
        choice.keep(len(records))
        return records


def _running_max(stretch: Stretch, times: dict[int, int]) -> list[int]:
    """Return the highest timestamp up to each record. ``times`` has that of each partition's earlier stretches."""
    timestamps = stretch.columns.timestamps
    found = list(accumulate(timestamps, max, initial=times.get(stretch.partition, timestamps[0])))[1:]
    times[stretch.partition] = found[-1]
    return found


_Rank = tuple[int, int, int]
"""A record's time, partition and offset. All are negated if the newest come first, so the lowest rank is the best."""
_Entry = tuple[int, int, int, int, ConsumerRecord | None, bool]
"""A rank, then the record's size, the record, and whether it has its shown form already."""


class _Choice:
    """The best ``limit`` records so far, or as many as have READ_BYTES_MAX, and some that the next ``trim`` removes.

    ``left_out`` has, by partition, the offset of the best record that does not belong to it, as in a rank.
    """

    def __init__(self, limit: int, *, is_backward: bool, has_records: bool = True) -> None:
        self.limit = limit
        self.sign = -1 if is_backward else 1
        self.has_records = has_records
        self.entries: list[_Entry] = []
        self.size = 0
        self.left_out: dict[int, int] = {}
        self._bound: _Rank | None = None  # no worse record can belong to it; this only ever falls
        self._worst: dict[int, _Rank] = {}  # of the records that each partition has offered

    def admit(self, number: int, times: Sequence[int], offsets: Sequence[int]) -> int:
        """Return how many of a partition's records, which are in the order of their ranks, may belong to the choice."""
        signed, count = self.sign * number, min(len(offsets), self.limit)
        worst = times[-1], signed, offsets[-1]
        self._worst[number] = max(worst, self._worst.get(number, worst))
        if self._bound is not None:
            count = bisect_left(range(count), self._bound, key=lambda at: (times[at], signed, offsets[at]))
        if count < len(offsets):
            self._leave_out(number, offsets[count])
        return count

    def add(self, entries: Iterable[_Entry], size: int) -> None:
        self.entries += entries
        self.size += size
        slack = 0 if self._bound is None else self.limit // 4  # a sort for each stretch would be quadratic
        if len(self.entries) >= self.limit + slack or self.size >= READ_BYTES_MAX:
            self.trim()

    def has_enough_of(self, number: int) -> bool:
        """Return whether no further record of this partition can belong to the choice."""
        return self._bound is not None and number in self._worst and self._worst[number] >= self._bound

    def trim(self) -> None:
        entries, count = self.entries, self.limit
        entries.sort()
        if self.size >= READ_BYTES_MAX:
            count = min(count, 1 + bisect_left(list(accumulate(it[3] for it in entries)), READ_BYTES_MAX))
        if len(entries) >= count:
            self.keep(count)
            self._bound = entries[-1][:3]

    def keep(self, count: int) -> None:
        for _, signed, offset, size, _, _ in self.entries[count:]:
            self._leave_out(abs(signed), offset)
            self.size -= size
        del self.entries[count:]

    def _leave_out(self, number: int, offset: int) -> None:
        self.left_out[number] = min(offset, self.left_out.get(number, offset))

    def run_starts(self) -> dict[int, int]:
        """Return the lowest chosen offset of each partition that has one, if the newest come first."""
        return {-signed: -offset for _, signed, offset, _, _, _ in self.entries}
