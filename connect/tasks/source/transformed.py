"""Applies a source's transforms in batches, however few records the source yields at once."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import groupby
from typing import Any, NamedTuple

from ...model import Record, Records
from ..record_lists import CHUNK_RECORDS, RecordLists, is_uniform
from ..transforms import Chain, Transformed

Derived = Sequence[Record] | Exception
"""The records that the transforms have derived from one, or why they have failed."""


class DerivedRun(NamedTuple):
    """The result for a ``Records``, which were the inputs from ``begin`` to ``end`` of a batch."""

    given: RecordLists
    result: Transformed
    begin: int
    end: int

    def _outputs(self) -> tuple[int, int]:
        inputs = self.result.records.inputs
        return bisect_left(inputs, self.begin), bisect_left(inputs, self.end)

    def in_bulk(self) -> RecordLists | None:
        """Return the derived records, encoded. None if there are none, or they must be checked and sent one by one."""
        result = self.result
        if result.errors or result.unencodable:
            return None
        records = result.records._replace(keys=result.keys, values=result.values).part(*self._outputs())
        is_plain = records.timestamps_ms.count(None) == records.partitions.count(None) == records.size
        return records if is_plain and is_uniform(records.topics) else None

    def first(self) -> tuple[Record, Record]:
        """Return the input of the first derived record, and that record."""
        index, _ = self._outputs()
        origin = self.result.records.inputs[index]
        return self.given.part(origin, origin + 1).records()[0], self.result.records.part(index, index + 1).records()[0]

    def each(self) -> list[Derived]:
        """Return the result of each input."""
        result, begin = self.result, self.begin
        first, end = self._outputs()
        records = result.records.part(first, end)
        if not result.unencodable and dict in map(type, records.values):  # or they would be encoded again
            records = records._replace(values=result.values[first:end])
        derived: list[list[Record]] = [[] for _ in range(begin, self.end)]
        for index, record in zip(records.inputs, records.records(), strict=True):
            derived[index - begin].append(record)
        return [result.errors.get(index, parts) for index, parts in enumerate(derived, begin)]

    @property
    def is_dropped(self) -> bool:
        begin, end = self._outputs()
        return begin == end and not self.result.errors


def transformed(chain: Chain, entries: Iterable[tuple[Any, Any, Any]]) -> Iterator[tuple[Any, Any, Any]]:
    """Fill in the result of each ``(unit, entry, result)``: Derived for a Record, and DerivedRun for Records."""
    chunk, count = list[tuple[Any, Any]](), 0
    for unit, entry, _ in entries:
        is_run = isinstance(entry, Records)
        for piece in _pieces(entry) if is_run else (entry,):
            chunk.append((unit, piece))
            count += len(piece) if is_run else 1
            if count >= CHUNK_RECORDS:
                yield from _applied(chain, chunk)
                chunk, count = [], 0
    yield from _applied(chain, chunk)


def _pieces(records: Records) -> Iterator[Records]:
    for begin in range(0, len(records) or 1, CHUNK_RECORDS):
        part = slice(begin, begin + CHUNK_RECORDS)
        position = records.position if part.stop >= len(records) else None
        yield replace(records, keys=records.keys[part], values=records.values[part], position=position)


def _lists(records: Records, *, for_functions: bool) -> RecordLists:
    """Convert Records. A user's function gets their keys and values as it does by iterating over them."""
    count = len(records)
    values: Sequence[Any] = records.as_fields(records.values) if for_functions else records.values
    keys, unset = records.as_fields(records.keys), [None] * count
    return RecordLists([records.topic] * count, values, keys, [records.headers] * count, unset, unset, unset, unset)


def _applied(chain: Chain, chunk: Sequence[tuple[Any, Any]]) -> Iterator[tuple[Any, Any, Any]]:
    parts: list[tuple[bool, RecordLists]] = []
    entries: list[Any] = [entry for _, entry in chunk if isinstance(entry, (Record, Records))]
    for kind, group in groupby(entries, type):
        if issubclass(kind, Records):
            parts += ((True, _lists(records, for_functions=not chain.is_built_in)) for records in group)
        else:
            parts.append((False, RecordLists.of(group)))
    given = RecordLists.joined([lists for _, lists in parts])
    result, results, end = chain.apply(given), list[Any](), 0
    for is_run, lists in parts:
        run = DerivedRun(given, result, end, end := end + lists.size)
        results += [run] if is_run else run.each()
    rest = iter(results)
    for unit, entry in chunk:
        yield unit, entry, next(rest) if isinstance(entry, (Record, Records)) else None
