"""The form in which transforms get a batch: one list for each field of its records."""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import chain, compress, dropwhile, groupby
from operator import attrgetter, eq, itemgetter
from typing import Any, NamedTuple

from ..model import Headers, Record

CHUNK_RECORDS = 500
"""Tasks transform about this many records at once, which limits the memory of their decoded values."""
SAMPLE = 64
UNREAD: Any = object()
record_fields = attrgetter("topic", "value", "key", "headers", "timestamp_ms", "position", "partition", "offset")


class RecordLists(NamedTuple):
    """Records of any topics, in order. The lists are shared, so neither they nor their items are ever changed."""

    topics: Sequence[str] = ()
    values: Sequence[Any] = ()
    keys: Sequence[Any] = ()
    headers: Sequence[Headers] = ()
    timestamps_ms: Sequence[Any] = ()
    positions: Sequence[Any] = ()
    partitions: Sequence[Any] = ()
    offsets: Sequence[Any] = ()
    inputs: Sequence[int] = ()
    """The index of the input record from which each record is derived. They ascend. A chain of transforms sets them."""
    decoded: Sequence[Any] = ()
    """The value as the first built-in transform has decoded it, or UNREAD."""

    @classmethod
    def of(cls, records: Iterable[Record]) -> "RecordLists":
        return cls(*zip(*map(record_fields, records), strict=True))

    @classmethod
    def joined(cls, parts: Sequence["RecordLists"]) -> "RecordLists":
        if len(parts) == 1:
            return parts[0]
        return cls(*(list(chain.from_iterable(lists)) for lists in zip(*parts, strict=True)))

    @property
    def size(self) -> int:
        return len(self.topics)

    def records(self) -> list[Record]:
        return list(map(Record, *self[:8]))

    def part(self, begin: int, end: int) -> "RecordLists":
        return RecordLists._make([field[begin:end] for field in self])

    def where(self, mask: Sequence[bool]) -> "RecordLists":
        return RecordLists._make([list(compress(field, mask)) for field in self])


def is_uniform(items: Sequence[Any]) -> bool:
    """Whether there are items, and all are equal."""
    return bool(items) and items[0] == items[-1] and items.count(items[0]) == len(items)


def map_runs[T, R](function: Callable[[T], R], items: Sequence[T]) -> list[R]:
    """Like ``map``, for a pure function: items that repeat may share one call and its result."""
    if is_uniform(items):
        return [function(items[0])] * len(items)
    if 2 * len(set(map(id, items[:SAMPLE]))) <= SAMPLE:  # a few objects take turns
        ids = list(map(id, items))
        results = {number: function(item) for number, item in dict(zip(ids, items, strict=True)).items()}
        return list(map(results.__getitem__, ids))
    if not any(map(eq, items, items[1:SAMPLE])):
        return list(map(function, items))
    return [result for item, run in groupby(items) for result in (function(item),) for _ in run]


def shared_prefix(headers: Sequence[Headers], names: Collection[str]) -> Headers | None:
    """Return headers with which all these records begin, if none of their further ones has one of ``names``."""
    if is_uniform(headers):
        return headers[0]
    if not is_uniform(list(map(len, headers))):
        return None
    pairs, count = list(chain.from_iterable(headers)), len(headers[0])
    columns = list(dropwhile(is_uniform, (pairs[number::count] for number in range(count))))
    is_complete = set(map(itemgetter(0), chain.from_iterable(columns))).isdisjoint(names)
    return headers[0][: count - len(columns)] if is_complete else None


def equal_rows(columns: Sequence[Sequence[Any]], indexes: Sequence[int]) -> dict[tuple[Any, ...], Sequence[int]]:
    """Group ``indexes``, which number the rows of ``columns``, by the values of their rows."""
    if indexes and all(map(is_uniform, columns)):
        return {tuple(column[0] for column in columns): indexes}
    groups = defaultdict[tuple[Any, ...], list[int]](list)
    for row, index in zip(zip(*columns, strict=True), indexes, strict=True):
        groups[row].append(index)
    return dict(groups)


def taken[T](items: Sequence[T], indexes: Sequence[int]) -> Sequence[T]:
    """Return the items at these indexes."""
    if isinstance(indexes, range):
        return items[indexes.start : indexes.stop]
    return list(itemgetter(*indexes)(items)) if len(indexes) > 1 else [items[index] for index in indexes]
