"""Searches a topic from its newest records back to older ones, a few seconds at a time.

The caller continues with the cursor ``more``, so a node keeps no state of a search, and stops soon after its caller.
Keys and values with a schema are searched as JSON. Those that cannot be decoded are searched as stored, and counted.
Records are read in *windows* of offsets. After the first one, a search with ``key=`` uses the key index, if any.
"""

import asyncio
import json
import re
import time
from collections.abc import Callable, Iterable
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Any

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

from ..memory import DecodedBatches, request_memory
from ..middleware import charge_search, may_search
from ..read_options import ReadOptions
from ..record_encoding import formats_of
from ..record_json import shorten, show_record
from ..record_reads import TopicRead, topic_to_read
from .context import RestContext
from .search_decoding import SearchDecoder, Undecodable, has_schema_id, unquoted_key

# --- Search terms -----------------------------------------------------------------------------------------------------
# Parses terms such as `paid key=1042 .state="paid" header:trace=00-4b`. A record must match all of them.

RecordPredicate = Callable[[ConsumerRecord], bool]
SearchedFields = Iterable[bytes | None]
_TERM = re.compile(r'(?:(key|header:[^=\s"]+|\.[^=\s"]+)=)?("(?:[^"\\]|\\.)*"|[^\s"]+)(?=\s|$)')
_PLAIN_TEXT = re.compile(r"[\w .,:@-]*", re.ASCII)
"""The characters that JSON encoders do not escape."""
_JSON_ESCAPES = re.compile(r'(?:\\u[0-9a-fA-F]{4}|\\["\\/bfnrt])+')
FIND_MAX = 1_000


class TextTerm:
    """A free-text search term. It matches as a substring, ignoring letter case and JSON escapes."""

    def __init__(self, text: str) -> None:
        self._folded = text.casefold()
        self._plain = text.lower().encode() if _PLAIN_TEXT.fullmatch(text) else None

    def is_in(self, data: bytes) -> bool:
        if self._plain is not None:  # the fast path
            return self._plain in data.lower()
        text = data.decode(errors="surrogateescape")
        if self._folded in text.casefold():
            return True
        return "\\" in text and self._folded in _JSON_ESCAPES.sub(_unescaped, text).casefold()


def _unescaped(escapes: re.Match[str]) -> str:
    return str(json.loads(f'"{escapes[0]}"'))


class Terms:
    """The terms of a search, all of which a record must match. ``texts`` may occur anywhere in the record.

    ``names`` has the left sides of the terms with ``=``, and ``key`` the right side of a term ``key=``.
    """

    def __init__(
        self, tests: list[RecordPredicate], texts: list[TextTerm], names: list[str], key: bytes | None
    ) -> None:
        self.key = key
        self._tests = tests
        self._texts = texts
        self.reads_keys = bool(texts) or "key" in names
        self.reads_values = bool(texts) or any(name.startswith(".") for name in names)

    def __call__(self, record: ConsumerRecord) -> bool:
        """Return whether a record matches all terms."""
        return all(test(record) for test in self._tests)

    def may_fit(self, keys: SearchedFields, values: SearchedFields, headers: Iterable[object]) -> bool:
        """A fast prefilter for many records: return False only if none of them can contain all search texts."""
        if not self._texts or any(headers):
            return True
        together = b"\n".join(filter(None, (*keys, *values)))
        return all(text.is_in(together) for text in self._texts)


def read_terms(find: str) -> Terms:
    """Parse a search query into its terms. Raises ValueError."""
    text, at, tests, texts = find.strip(), 0, list[RecordPredicate](), list[TextTerm]()
    names: list[str] = []
    key = None
    if not text or len(text) > FIND_MAX:
        raise ValueError(f"find has {len(text)} characters, not 1 to {FIND_MAX}")
    while at < len(text):
        term = _TERM.match(text, at)
        if term is None:
            raise ValueError(f'find cannot be read from {text[at : at + 30]!r} on; write "..." around text with spaces')
        wanted = _unquoted(term[2])
        tests.append(_test(term[1], wanted))
        if term[1] is None:
            texts.append(TextTerm(wanted))
        else:
            names.append(term[1])
            key = wanted.encode() if term[1] == "key" else key
        at = term.end() + len(text[term.end() :]) - len(text[term.end() :].lstrip())
    return Terms(tests, texts, names, key)


def _unquoted(text: str) -> str:
    if not text.startswith('"'):
        return text
    try:
        return str(json.loads(text))
    except ValueError:
        raise ValueError(f"{text[:30]} is not a JSON string") from None


def _test(name: str | None, wanted: str) -> RecordPredicate:
    if name is None:
        return partial(_has_text, TextTerm(wanted))
    if name == "key":
        key = wanted.encode()
        return lambda record: record.key == key
    if name.startswith("header:"):
        header = (name.removeprefix("header:"), wanted.encode())
        return lambda record: header in record.headers
    return partial(_has_field, name[1:].split("."), wanted)


def _has_text(wanted: TextTerm, record: ConsumerRecord) -> bool:
    value, key = record.value, record.key
    if (value is not None and wanted.is_in(value)) or (key is not None and wanted.is_in(key)):
        return True
    parts = (part for name, value in record.headers for part in (name.encode(errors="surrogateescape"), value))
    return any(part is not None and wanted.is_in(part) for part in parts)


def _has_field(path: list[str], wanted: str, record: ConsumerRecord) -> bool:
    """Return whether the record's JSON value has ``wanted`` at ``path``. Numbers are compared as text."""
    value = record.value
    if value is None or (path[0].encode() not in value and b"\\" not in value and not path[0].isdecimal()):
        return False
    try:
        found: Any = json.loads(value, parse_int=str, parse_float=str)
    except ValueError, RecursionError:
        return False
    for name in path:
        if isinstance(found, list) and name.isdecimal() and int(name) < len(found):
            found = found[int(name)]
        elif isinstance(found, dict) and name in found:
            found = found[name]
        else:
            return False
    return (found if isinstance(found, str) else json.dumps(found)) == wanted


# --- Scanning ---------------------------------------------------------------------------------------------------------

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
    """A search. ``find`` has text, key=TEXT, .FIELD=TEXT or header:NAME=TEXT. ``more`` is from the last response."""

    find: str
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


class Found(msgspec.Struct):
    """A search's matches, formatted like other listed records. ``back_to`` is the time of the oldest record read.

    ``more`` is the cursor for searching older records, or null if none are left. ``unreadable`` counts skipped records.
    ``undecoded`` counts records that were searched only as stored bytes, and ``undecoded_example`` is one of them.
    ``by_index`` means that the key index has let the search skip the records of other keys.
    """

    records: list[dict[str, Any]]
    searched: int
    back_to: int | None
    more: str | None
    unreadable: int = 0
    undecoded: int = 0
    undecoded_example: UndecodedRecord | None = None
    by_index: bool = False


async def search(context: RestContext, query: SearchQuery, *, topic: str) -> Found:
    """Search the records of a topic, the newest ones first."""
    if not 1 <= query.limit <= FOUND_MAX or query.cut < 1:
        raise ValueError(f"limit={query.limit}, cut={query.cut}: use 1 to {FOUND_MAX}, and at least 1")
    terms = read_terms(query.find)
    await request_memory().reserve(WINDOW_BYTES + min(query.limit * query.cut, WINDOW_BYTES))
    client = await context.client()
    found = await formats_of(client).for_display(topic)
    with DecodedBatches() as batches:
        options = ReadOptions(partition=query.partition, skip_unreadable=query.skip_unreadable)
        read = TopicRead(client, await topic_to_read(client, topic), options, batches)
        if len(read.partitions) > PARTITIONS_MAX:
            raise ValueError(f"{topic} has more than {PARTITIONS_MAX} partitions: search one with partition=0")
        run = _Search(read.reader, client, topic, terms, query.cut, found)
        for number, offsets in (await read.reader.extents(read.partitions)).items():
            run.begins[number], run.ends[number] = offsets.start, offsets.stop
        if query.more:
            run.ends |= {number: min(end, run.ends[number]) for number, end in _read_more(query.more, run.ends).items()}
        clock = asyncio.get_running_loop().time
        until_s = clock() + TIME_S
        while run.is_open and len(run.total.found) < query.limit and not run.total.is_full and clock() < until_s:
            await run.scan_older()
            if run.is_open and not await may_search():
                break
    unreadable = read.reader.unreadable_records
    total = run.total
    total.found.sort(key=lambda record: (-record.timestamp_ms, record.partition, -record.offset))
    more = ",".join(f"{number}:{end}" for number, end in run.ends.items()) if run.is_open else None
    records = [show_record(record, "STRING") for record in total.found]
    undecoded = total.undecoded, total.undecoded_example
    return Found(records, total.searched, total.back_to, more, unreadable, *undecoded, run.has_used_index)


def _read_more(text: str, ends: dict[int, int]) -> dict[int, int]:
    try:
        found = {int(number): int(end) for number, _, end in (part.partition(":") for part in text.split(","))}
    except ValueError:
        found = {-1: 0}
    if not found.keys() <= ends.keys():
        raise ValueError("more is not from a response to this search")
    return found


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
        self, reader: RangeReader, client: Client, topic: str, terms: Terms, cut: int, found: TopicFormat
    ) -> None:
        self._reader = reader
        self._keys, self._values = SearchDecoder(client.cluster, topic), SearchDecoder(client.cluster, topic)
        self._format = found
        self._client, known = client, client.cluster.known_topic(topic)
        self._partitions = len(known.partitions) if known is not None and is_indexed(known.configs) else 0
        self._indexed_key = terms.key if self._partitions else None
        self._span: int | None = None  # the offsets that the next lookup covers; None before the first window
        self.has_used_index = False
        self._terms = terms
        self._cut = cut
        self._window = WINDOW_RECORDS
        self._at_once = 1
        self._resumed_s = 0.0
        self.begins: dict[int, int] = {}
        self.ends: dict[int, int] = {}
        self.total = _Result()

    @property
    def is_open(self) -> bool:
        """Whether older records remain to be searched."""
        return any(end > self.begins[number] for number, end in self.ends.items())

    async def scan_older(self) -> None:
        """Search the next older records, by reading a window or by a lookup in the key index.

        The first window is always read, to see if the keys have a schema. If so, the index cannot be used: ``key=``
        matches the decoded JSON, but the index contains the encoded bytes.
        """
        if self._indexed_key is None or self._span is None:
            await self._read_window()
            self._span = max(self.ends.values())
            return
        try:
            await self._look_up(self._indexed_key, self._span)
        except OttlaError:  # such as an index that is still being built; reading everything finds the same records
            self._indexed_key = None

    async def _look_up(self, key: bytes, span: int) -> None:
        """Use the key index to search the key's records in the next ``span`` older offsets.

        If the records exceed one page, search nothing, and halve the span for the next call.
        """
        number = key_partition(key, self._partitions)
        end = self.ends.get(number, 0)
        start = max(self.begins.get(number, 0), end - span)
        page = partial(self._client.key_calls.page, self._reader.topic, key, Decoding())
        records, following = await page(start, KEY_PAGE_RECORDS, KEY_TIMEOUT_S)
        if following is not None and following < end:
            self._span = (end - start) // 2
            return
        window, self._resumed_s = _Result(), self._work_clock()
        for record in (each for each in records if each.offset < end):
            await self._scan([record], window)
            await self._throttle()
        window.headers = sum(len(record.headers) for record in window.found)
        self.total.add(window)
        self.ends = {each: start if each == number else begin for each, begin in self.begins.items()}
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
                    if window.is_full and of_each > 1:
                        self._window = max(1, min(self._window, window.searched) // 4)
                        return
                    await self._throttle()
        self.ends = starts
        self.total.add(window)
        growth = min(8, WINDOW_BYTES / max(window.size, 1), WINDOW_DECODING_S / max(window.decoding_s, 1e-9))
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
        if not has_schema_id(keys + values):
            window.searched += len(records)
            if self._terms.may_fit(keys, values, headers):
                window.found += [await self._shown_form(record) for record in records if self._terms(record)]
            return True
        if not self.has_used_index and has_schema_id(keys):
            self._indexed_key = None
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
        key, value, reason = record.key, record.value, None
        try:
            if self._terms.reads_keys and (decoded := await self._keys.decode(key)) and decoded is not key:
                key = unquoted_key(decoded)
        except Undecodable as error:
            reason = f"its key {error}"
        try:
            if self._terms.reads_values:
                value = await self._values.decode(value, with_defaults=True)
        except Undecodable as error:
            reason = f"its value {error}"
        if reason is not None:
            window.undecoded += 1
            window.undecoded_example = UndecodedRecord(record.partition, record.offset, reason)
        return record._replace(key=key, value=value)

    async def _shown_form(self, record: ConsumerRecord) -> ConsumerRecord:
        key, value, found = record.key, record.value, self._format
        if key is not None:
            key = labelled(*await self._keys.shown(key, "key"), stored=key, has_schema=found.key.has_schema)
        if value is not None:
            value = labelled(*await self._values.shown(value, "value"), stored=value, has_schema=found.value.has_schema)
        return shorten(record._replace(key=key, value=value), self._cut)
