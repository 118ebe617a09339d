"""Searches a topic from its newest records back to older ones, a few seconds at a time.

The caller continues with the cursor ``more``, so a node keeps no state of a search, and stops soon after its caller.
Keys and values with a schema are searched as JSON. Those that cannot be decoded are searched as stored, and counted.
Records are read in *windows* of offsets. After the first one, a search with ``key=`` uses the key index, if any.
"""

import asyncio
import time
from contextlib import aclosing
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, NamedTuple

import msgspec

from ottla.client.client import Client
from ottla.client.consume.ranges import RangeReader
from ottla.client.consume.reader import Decoding
from ottla.client.errors import OttlaError
from ottla.client.records import ConsumerRecord
from ottla.client.schemas.labelled import labelled
from ottla.client.schemas.topic_formats import TopicFormat
from ottla.log.batch.batch_format import RECORD_HEADERS_MAX
from ottla.protocol.key_hash import key_partition
from ottla.protocol.keys import is_indexed
from ottla.protocol.offsets import AT_TIME, EARLIEST, LATEST

from ..event_ids import id_to_follow
from ..memory import DecodedBatches, request_memory
from ..middleware import charge_search, may_search
from ..read_options import OFFSET_MAX, ReadOptions, StartTimestamp, position_of
from ..record_encoding import formats_of
from ..record_json import shorten, show_record
from ..record_pages import LEADER_S, REQUEST_TIMEOUT_S
from ..record_reads import TopicRead, topic_to_read
from .context import RestContext
from .search_decoding import SearchDecoder, has_schema_id, searched_form
from .search_terms import Terms, read_terms

TIME_S = 2.0
SHARE = 4
"""A search uses at most 1 / SHARE of the event loop's time, so that the node's other work continues."""
STRETCH_S = 0.004
CHUNK_BYTES = 1 << 18
"""Records of this total size are scanned in one step, which takes less than a millisecond."""
WINDOW_BYTES = 8 << 20
WINDOW_RECORDS = 64
WINDOW_DECODING_S = 0.1
"""The target decoding time of a window of records. A window that takes three times as long is retried smaller."""
PARTITIONS_MAX = 300
FOUND_MAX = 500
KEY_PAGE_RECORDS, KEY_TIMEOUT_S = 200, 1.0


class SearchQuery(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """A search. ``find`` has text, or comparisons such as key=ann, .total>100 and header:NAME!=TEXT.

    ``from`` and ``until`` are offsets, or times such as @-1h. With one of them, ``find`` may be empty. ``more`` is from
    the last response.
    """

    find: str = ""
    start: str = msgspec.field(default="", name="from")
    until: str = ""
    partition: int | None = None
    more: str = ""
    limit: int = 50
    cut: int = 4096
    skip_unreadable: bool = False


class UndecodedRecord(msgspec.Struct):
    """A record whose key or value begins with a schema id, and why it could not be decoded."""

    partition: int
    offset: int
    reason: str


class UnavailablePartition(msgspec.Struct):
    """A partition that was not searched, and why."""

    partition: int
    problem: str


class Found(msgspec.Struct):
    """A search's matches, formatted like other listed records. ``back_to`` is the time of the oldest record read.

    ``more`` is the cursor for searching older records, or null if none are left. ``unreadable`` counts skipped records.
    ``undecoded`` counts records that were searched only as stored bytes, and ``undecoded_example`` is one of them.
    ``by_index`` means that the key index has let the search skip the records of other keys.
    The rest of the search leaves out the partitions in ``unavailable``. In the first response, ``live`` is the
    ``after`` of an event stream with the records that are newer than the search, or null if none is possible.
    """

    records: list[dict[str, Any]]
    searched: int
    back_to: int | None
    more: str | None
    unreadable: int = 0
    undecoded: int = 0
    undecoded_example: UndecodedRecord | None = None
    by_index: bool = False
    unavailable: list[UnavailablePartition] = []
    live: str | None = None


class _Range(NamedTuple):
    """The offsets and the timestamps that are searched. The cursor has them, since a time may be relative."""

    first: int = 0
    stop: int = OFFSET_MAX
    first_ms: int = -OFFSET_MAX
    stop_ms: int = OFFSET_MAX


def _range_of(query: SearchQuery, now_ms: int) -> _Range:
    start, until = (
        position_of(query.start or "start", "from", now_ms),
        position_of(query.until or "end", "until", now_ms),
    )
    offsets: dict[object, int] = {EARLIEST: 0, LATEST: OFFSET_MAX}
    within = _Range(
        start if isinstance(start, int) else offsets.get(start, 0),
        until if isinstance(until, int) else offsets.get(until, OFFSET_MAX),
        start.timestamp_ms if isinstance(start, StartTimestamp) else -OFFSET_MAX,
        until.timestamp_ms if isinstance(until, StartTimestamp) else OFFSET_MAX,
    )
    if within.first > within.stop or within.first_ms > within.stop_ms:
        raise ValueError(f"from={query.start[:50]} is after until={query.until[:50]}")
    return within


async def search(context: RestContext, query: SearchQuery, *, topic: str) -> Found:
    """Search the records of a topic, the newest ones first."""
    if not 1 <= query.limit <= FOUND_MAX or query.cut < 1:
        raise ValueError(f"limit={query.limit}, cut={query.cut}: use 1 to {FOUND_MAX}, and at least 1")
    terms = read_terms(query.find, may_be_empty=bool(query.start or query.until or query.more))
    within, ends = (
        _read_more(query.more) if query.more else (_range_of(query, context.around.metrics.clock.now_ms()), {})
    )
    await request_memory().reserve(WINDOW_BYTES + min(query.limit * query.cut, WINDOW_BYTES))
    client = await context.client()
    found = await formats_of(client).for_display(topic)
    with DecodedBatches() as batches:
        options = ReadOptions(partition=query.partition, skip_unreadable=query.skip_unreadable)
        read = TopicRead(client, await topic_to_read(client, topic), options, batches)
        if len(read.partitions) > PARTITIONS_MAX:
            raise ValueError(f"{topic} has more than {PARTITIONS_MAX} partitions: search one with partition=0")
        if not all(number in read.partitions for number in ends):
            raise ValueError(_FOREIGN_CURSOR)
        run = _Search(read.reader, client, topic, terms, within, query.cut, found)
        failures = await run.find_offsets(ends or dict.fromkeys(read.partitions, within.stop))
        is_followable = not (query.more or failures) and within.stop == within.stop_ms == OFFSET_MAX
        live = id_to_follow(read.reader.topic_id, run.ends, query.partition) if is_followable else None
        await run.scan_until(query.limit)
    unreadable = read.reader.unreadable_records
    total = run.total
    total.found.sort(key=lambda record: (-record.timestamp_ms, record.partition, -record.offset))
    more = _more(within, run.ends) if run.is_open else None
    records = [show_record(record, "STRING") for record in total.found]
    undecoded = total.undecoded, total.undecoded_example
    missing = [UnavailablePartition(number, str(failures[number].args[0])) for number in sorted(failures)]
    return Found(
        records, total.searched, total.back_to, more, unreadable, *undecoded, run.has_used_index, missing, live
    )


_FOREIGN_CURSOR = "more is not from a response to this search"


def _more(within: _Range, ends: dict[int, int]) -> str:
    """Return the cursor: ``PARTITION:END`` of each partition, and then the numbers of a range after ``~``."""
    text = ",".join(f"{number}:{end}" for number, end in ends.items())
    return text if within == _Range() else "~".join([text, *map(str, within)])


def _read_more(text: str) -> tuple[_Range, dict[int, int]]:
    offsets, *limits = text.split("~")
    try:
        ends = {int(number): int(end) for number, _, end in (part.partition(":") for part in offsets.split(","))}
        within = _Range(*map(int, limits))
    except ValueError, TypeError:
        raise ValueError(_FOREIGN_CURSOR) from None
    if max(map(abs, within)) > OFFSET_MAX:
        raise ValueError(_FOREIGN_CURSOR)
    return within, ends


@dataclass(slots=True)
class _Result:
    """The matches and counts of one window, which is a range of offsets read at once, or of all windows so far."""

    found: list[ConsumerRecord] = field(default_factory=list)
    searched: int = 0
    size: int = 0
    back_to: int | None = None
    undecoded: int = 0
    undecoded_example: UndecodedRecord | None = None
    decoding_s: float = 0.0
    headers: int = 0  # of the records in ``found``

    @property
    def is_full(self) -> bool:
        """Whether the matched records have so many headers in total that the search must stop to bound its result."""
        return self.headers > RECORD_HEADERS_MAX

    def reach(self, timestamp_ms: int | None) -> None:
        if self.back_to is None or (timestamp_ms is not None and timestamp_ms < self.back_to):
            self.back_to = timestamp_ms

    def add(self, window: "_Result") -> None:
        self.found += window.found
        self.headers += window.headers
        self.searched += window.searched
        self.reach(window.back_to)
        self.undecoded += window.undecoded
        self.undecoded_example = self.undecoded_example or window.undecoded_example


class _Search:
    """A search in progress, from new to old. In each partition, the offsets from ``begins`` to ``ends`` are unread."""

    def __init__(
        self,
        reader: RangeReader,
        client: Client,
        topic: str,
        terms: Terms,
        within: _Range,
        cut: int,
        found: TopicFormat,
    ) -> None:
        self._reader = reader
        self._keys, self._values = SearchDecoder(client.cluster, topic), SearchDecoder(client.cluster, topic)
        self._format = found
        self._client, known = client, client.cluster.known_topic(topic)
        self._partitions = len(known.partitions) if known is not None and is_indexed(known.configs) else 0
        self._indexed_keys = terms.keys if self._partitions else frozenset()
        self._span: int | None = None  # the offsets that the next lookup covers; None before the first window
        self.has_used_index = False
        self._terms = terms
        self._within = within
        self._cut = cut
        self._window = WINDOW_RECORDS
        self._at_once = 1
        self._resumed_s = 0.0
        self.begins: dict[int, int] = {}
        self.ends: dict[int, int] = {}
        self.total = _Result()

    async def find_offsets(self, ends: dict[int, int]) -> dict[int, OttlaError]:
        """Prepare to search these partitions below these offsets. Returns the errors of those that are left out.

        No record before the first one of the range's time is in the range. Its end gives no such bound, since a later
        record may have any timestamp.
        """
        reader, within, failures = self._reader, self._within, dict[int, OttlaError]()
        reader.timeout_s = LEADER_S
        extents = await reader.extents(ends, failures)
        timed: dict[int, int | None] = dict.fromkeys(extents, 0)
        if within.first_ms > 0:
            timed = await reader.offsets(extents, AT_TIME, failures, within.first_ms)
        reader.timeout_s = REQUEST_TIMEOUT_S
        for number, at_time in timed.items():
            self.ends[number] = end = min(ends[number], extents[number].stop)
            self.begins[number] = min(
                end, max(extents[number].start, within.first, end if at_time is None else at_time)
            )
        return failures

    @property
    def is_open(self) -> bool:
        """Whether older records remain to be searched."""
        return any(end > self.begins[number] for number, end in self.ends.items())

    async def scan_until(self, limit: int) -> None:
        """Search until there are ``limit`` matches, or the time or the quota of one request is used up."""
        clock = asyncio.get_running_loop().time
        until_s = clock() + TIME_S
        while self.is_open and len(self.total.found) < limit and not self.total.is_full and clock() < until_s:
            await self.scan_older()
            if self.is_open and not await may_search():
                break

    async def scan_older(self) -> None:
        """Search the next older records, by reading a window or by a lookup in the key index.

        The first window is always read, to see if the keys have a schema. If so, the index cannot be used: ``key=``
        matches the decoded JSON, but the index contains the encoded bytes.
        """
        if not self._indexed_keys or self._span is None:
            await self._read_window()
            self._span = max(self.ends.values())
            return
        try:
            await self._look_up(self._span)
        except OttlaError:  # such as an index that is still being built; reading everything finds the same records
            self._indexed_keys = frozenset()

    async def _look_up(self, span: int) -> None:
        """Use the key index to search the key's records in the next ``span`` older offsets.

        If the records exceed one page, search nothing, and halve the span for the next call.
        """
        starts, found = dict(self.begins), list[ConsumerRecord]()
        for key in self._indexed_keys:
            if (number := key_partition(key, self._partitions)) not in self.ends:
                continue
            end = self.ends[number]
            starts[number] = start = max(self.begins[number], end - span)
            records, following = await self._client.key_calls.page(
                self._reader.topic, key, Decoding(), start, KEY_PAGE_RECORDS, KEY_TIMEOUT_S
            )
            if following is not None and following < end:
                self._span = (end - start) // 2
                return
            found += [each for each in records if each.offset < end]
        window, self._resumed_s = _Result(), self._work_clock()
        for record in found:
            await self._scan([record], window)
            await self._throttle()
        window.headers = sum(len(record.headers) for record in window.found)
        self.total.add(window)
        self.ends = starts
        self._span, self.has_used_index = 2 * span, True

    async def _read_window(self) -> None:
        """Search the next window of older records. Their bytes and decoding time decide the following window's size."""
        of_each = max(1, self._window // len(self.ends))
        starts = {number: max(self.begins[number], end - of_each) for number, end in self.ends.items()}
        wanted = {number: range(start, self.ends[number]) for number, start in starts.items()}
        window, self._resumed_s = _Result(), self._work_clock()
        async with aclosing(self._reader.read(wanted)) as stretches:
            async for stretch in stretches:
                records = iter(stretch.records(self._reader.topic))
                while together := list(islice(records, self._at_once)):
                    before = len(window.found)
                    if not await self._scan(together, window):
                        self._window = max(WINDOW_RECORDS, min(self._window, window.searched) // 4)
                        return
                    window.headers += sum(len(record.headers) for record in window.found[before:])
                    if (window.is_full or len(window.found) > FOUND_MAX) and of_each > 1:
                        self._window = max(1, min(self._window, window.searched) // 4)
                        return
                    await self._throttle()
        self.ends = starts
        self.total.add(window)
        growth = min(8, WINDOW_BYTES / max(window.size, 1), WINDOW_DECODING_S / max(window.decoding_s, 1e-9))
        if window.found:  # a range without terms matches every record
            growth = min(growth, FOUND_MAX / 2 / len(window.found))
        self._window = max(1, int(self._window * growth))

    def _work_clock(self) -> float:
        """Return a monotonic time in seconds that excludes the waits for the schema registry."""
        return time.perf_counter() - self._keys.lookup_s - self._values.lookup_s

    async def _throttle(self) -> None:
        if (worked_s := self._work_clock() - self._resumed_s) > STRETCH_S:
            await asyncio.sleep(worked_s * (SHARE - 1))
            self._resumed_s = self._work_clock()

    async def _scan(self, records: list[ConsumerRecord], window: _Result) -> bool:
        """Search these records, and add the matches to ``window``. Returns False if the window ran out of time."""
        _, _, _, timestamps, keys, values, headers = zip(*records, strict=True)
        size = sum(map(len, filter(None, values))) + 50 * len(records)
        self._at_once = max(1, min(self._at_once * 4, len(records) * CHUNK_BYTES // size))
        window.size += size
        charge_search(size)
        window.reach(min(timestamps))
        first_ms, stop_ms = self._within.first_ms, self._within.stop_ms
        if min(timestamps) < first_ms or max(timestamps) >= stop_ms:
            inside = [record for record in records if first_ms <= record.timestamp_ms < stop_ms]
            window.searched += len(records) - len(inside)
            records = inside
        if not has_schema_id(keys + values):
            window.searched += len(records)
            if self._terms.may_fit(keys, values, headers):
                window.found += [await self._shown_form(record) for record in records if self._terms(record)]
            return True
        if not self.has_used_index and has_schema_id(keys):
            self._indexed_keys = frozenset()
        for record in records:
            began_s = self._work_clock()
            if self._terms(await self._searched_form(record, window)):
                window.found.append(await self._shown_form(record))
            window.searched += 1
            window.decoding_s += self._work_clock() - began_s
            if window.decoding_s > 3 * WINDOW_DECODING_S and self._window > WINDOW_RECORDS:
                return False
            await self._throttle()
        return True

    async def _searched_form(self, record: ConsumerRecord, window: _Result) -> ConsumerRecord:
        """Return the record with key and value decoded, if the search terms need them. ``window`` counts failures."""
        record, reason = await searched_form(record, self._terms, self._keys, self._values)
        if reason is not None:
            window.undecoded += 1
            window.undecoded_example = UndecodedRecord(record.partition, record.offset, reason)
        return record

    async def _shown_form(self, record: ConsumerRecord) -> ConsumerRecord:
        key, value, found = record.key, record.value, self._format
        if key is not None:
            key = labelled(*await self._keys.shown(key, "key"), stored=key, has_schema=found.key.has_schema)
        if value is not None:
            value = labelled(*await self._values.shown(value, "value"), stored=value, has_schema=found.value.has_schema)
        return shorten(record._replace(key=key, value=value), self._cut)
