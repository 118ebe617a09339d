"""Searches a topic from its newest records back to older ones, a few seconds at a time.

The caller goes on with ``more``, so a node remembers nothing about a search, and stops soon after its caller does.
"""

import asyncio
import time
from contextlib import AsyncExitStack, aclosing
from itertools import islice
from typing import Any

import msgspec

from ottla.client.consumer import Consumer, ConsumerRecord

from ..memory import DecodedBatches, request_memory
from ..record_json import show_record
from ..short_records import shorten
from .door import RestContext
from .record_terms import Terms, read_terms

TIME_S = 2.0
SHARE = 4
"""The search works for one part of the time in so many, so that the node's other work goes on."""
STRETCH_S = 0.004
TOGETHER_BYTES = 1 << 18
"""Records of this size together are looked at in one go, which takes less than a millisecond."""
WINDOW_BYTES = 8 << 20
WINDOW_RECORDS = 64
READING: dict[str, Any] = {
    "max_wait_ms": 20,
    "fetch_bytes": 1 << 20,
    "partition_bytes": 1 << 20,
    "prefetch_bytes": WINDOW_BYTES,
}
PARTITIONS_MAX = 300
FOUND_MAX = 500


class SearchQuery(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """``find`` has text, key=TEXT, .FIELD=TEXT or header:NAME=TEXT. ``more`` is from the answer before."""

    find: str
    partition: int | None = None
    more: str = ""
    limit: int = 50
    cut: int = 4096
    skip_unreadable: bool = False


class Found(msgspec.Struct):
    """Records as in a list of records. ``back_to`` is the time of the oldest record that was read.

    ``more`` continues the search. It is null at the beginning of the topic. ``unreadable`` counts skipped records.
    """

    records: list[dict[str, Any]]
    searched: int
    back_to: int | None
    more: str | None
    unreadable: int = 0


async def search(door: RestContext, query: SearchQuery, *, topic: str) -> Found:
    """Search the records of a topic, the newest ones first."""
    if not 1 <= query.limit <= FOUND_MAX or query.cut < 1:
        raise ValueError(f"limit={query.limit}, cut={query.cut}: use 1 to {FOUND_MAX}, and at least 1")
    terms = read_terms(query.find)
    partitions = None if query.partition is None else [query.partition]
    reading = READING | {"skip_unreadable": query.skip_unreadable}
    await request_memory().reserve(WINDOW_BYTES + min(query.limit * query.cut, WINDOW_BYTES))
    async with AsyncExitStack() as stack:
        consumer = (await door.client()).consumer(topic, partitions=partitions, start="latest", **reading)
        consumer.limit_memory(stack.enter_context(DecodedBatches()))
        await stack.enter_async_context(consumer)
        if len(consumer.partitions) > PARTITIONS_MAX:
            raise ValueError(f"{topic} has more than {PARTITIONS_MAX} partitions: search one with partition=0")
        run = _Search(consumer, terms, query.cut)
        run.begins, run.ends = await consumer.beginning_offsets(), await consumer.end_offsets()
        if query.more:
            run.ends |= _read_more(query.more, run.ends)
        clock = asyncio.get_running_loop().time
        until_s = clock() + TIME_S
        while run.is_open and len(run.found) < query.limit and clock() < until_s:
            await run.look_further_back()
        unreadable = consumer.metrics().unreadable_records
    run.found.sort(key=lambda record: (-record.timestamp_ms, record.partition, -record.offset))
    more = ",".join(f"{number}:{end}" for number, end in run.ends.items()) if run.is_open else None
    return Found([show_record(record, "STRING") for record in run.found], run.searched, run.back_to, more, unreadable)


def _read_more(text: str, ends: dict[int, int]) -> dict[int, int]:
    try:
        found = {int(number): int(end) for number, _, end in (part.partition(":") for part in text.split(","))}
    except ValueError:
        found = {-1: 0}
    if not found.keys() <= ends.keys():
        raise ValueError("more is not from an answer to this search")
    return found


class _Search:
    """The records before ``ends`` have not been read yet."""

    def __init__(self, consumer: Consumer, terms: Terms, cut: int) -> None:
        self._consumer = consumer
        self._terms = terms
        self._cut = cut
        self._window = WINDOW_RECORDS
        self._at_once = 1
        self.begins: dict[int, int] = {}
        self.ends: dict[int, int] = {}
        self.found: list[ConsumerRecord] = []
        self.searched = 0
        self.back_to: int | None = None

    @property
    def is_open(self) -> bool:
        """Whether there are older records."""
        return any(end > self.begins[number] for number, end in self.ends.items())

    async def look_further_back(self) -> None:
        """Read a window before the ends. Its size follows the size of the records."""
        of_each = max(1, self._window // len(self.ends))
        starts = {number: max(self.begins[number], end - of_each) for number, end in self.ends.items()}
        for number, start in starts.items():
            await self._consumer.seek(self._consumer.topic, number, start)
        total, began_s = 0, time.perf_counter()
        async with aclosing(self._consumer.stretches_to_end(self.ends)) as stretches:
            async for stretch in stretches:
                while together := list(islice(stretch, self._at_once)):
                    size = self._look_at(together)
                    total += size
                    self._at_once = max(1, min(self._at_once * 4, len(together) * TOGETHER_BYTES // size))
                    if (worked_s := time.perf_counter() - began_s) > STRETCH_S:
                        await asyncio.sleep(worked_s * (SHARE - 1))
                        began_s = time.perf_counter()
        self.ends = starts
        self._window = max(1, min(self._window * 8, self._window * WINDOW_BYTES // max(total, 1)))

    def _look_at(self, records: list[ConsumerRecord]) -> int:
        """Keep those that fit. Returns their size."""
        self.searched += len(records)
        _, _, _, timestamps, keys, values, headers = zip(*records, strict=True)
        oldest = min(timestamps)
        self.back_to = oldest if self.back_to is None else min(self.back_to, oldest)
        if self._terms.may_fit(keys, values, headers):
            self.found += [shorten(record, self._cut) for record in records if self._terms(record)]
        return sum(map(len, filter(None, values))) + 50 * len(records)
