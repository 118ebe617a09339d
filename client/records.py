"""The record types that consumers return, and the validation and conversion of record timestamps."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime
from itertools import compress
from typing import Any, NamedTuple, TypeVar

from ottla.log.batch.batch_format import Header
from ottla.log.model import TopicPartitionKey as TopicPartitionKey
from ottla.protocol.json_text import whole_number

K = TypeVar("K", default=bytes)
V = TypeVar("V", default=bytes)


class ConsumerRecord[K = bytes, V = bytes](NamedTuple):
    """A consumed record. ``timestamp_ms`` is in milliseconds since 1970. A value of None is a tombstone.

    Key and value are bytes, or the types of the consumer's codecs.
    """

    topic: str
    partition: int
    offset: int
    timestamp_ms: int
    key: K | None
    value: V | None
    headers: tuple[Header, ...]


class RecordColumns[K = bytes, V = bytes](NamedTuple):
    """Consumed records of one partition, in order, as one list for each field of ConsumerRecord."""

    topic: str
    partition: int
    offsets: list[int]
    timestamps_ms: list[int]
    keys: list[K | None]
    values: list[V | None]
    headers: list[tuple[Header, ...]]

    @classmethod
    def of(cls, records: Sequence[ConsumerRecord[K, V]]) -> "RecordColumns[K, V]":
        """Return records of one partition as columns. There must be at least one."""
        topics, partitions, *columns = map(list, zip(*records, strict=True))
        return cls(topics[0], partitions[0], *columns)

    @classmethod
    def by_partition(cls, records: Iterable[ConsumerRecord[K, V]]) -> "list[RecordColumns[K, V]]":
        """Return records of any partitions as columns, one item for each partition."""
        found: defaultdict[tuple[str, int], list[ConsumerRecord[K, V]]] = defaultdict(list)
        for record in records:
            found[record[:2]].append(record)
        return list(map(cls.of, found.values()))

    def extend(self, more: "RecordColumns[K, V]") -> None:
        """Add later records of the same partition."""
        self.offsets.extend(more.offsets)
        self.timestamps_ms.extend(more.timestamps_ms)
        self.keys.extend(more.keys)
        self.values.extend(more.values)
        self.headers.extend(more.headers)

    def part(self, chosen: slice) -> "RecordColumns[K, V]":
        """Return the records in the slice ``chosen``."""
        topic, partition, offsets, timestamps_ms, keys, values, headers = self
        return RecordColumns(
            topic, partition, offsets[chosen], timestamps_ms[chosen], keys[chosen], values[chosen], headers[chosen]
        )

    def records(self) -> Iterator[ConsumerRecord[K, V]]:
        """Iterate over the records. This creates an object for each of them."""
        for fields in zip(*self[2:], strict=True):
            yield ConsumerRecord(self.topic, self.partition, *fields)


def filter_records[K, V](records: RecordColumns[K, V], mask: Sequence[bool]) -> RecordColumns[K, V]:
    """Return the records at whose positions ``mask`` is true."""
    columns: list[Any] = [list(compress(column, mask)) for column in records[2:]]
    return RecordColumns(records.topic, records.partition, *columns)


TEN_DIGITS = range(10**9, 10**10)
"""Numbers that are a time of 2001 to 2286 in seconds, and one of early 1970 in milliseconds."""


def timestamp_error(timestamp_ms: object) -> str | None:
    """Return why a record cannot have this timestamp, or None if it can.

    A timestamp in seconds is refused: it would date the record to 1970.
    """
    if type(timestamp_ms) is not int:
        return f"of type {type(timestamp_ms).__name__}; milliseconds since 1970 are needed as an int"
    if not 0 <= timestamp_ms < 1 << 63:
        return "not milliseconds since 1970 in 63 bits"
    return (
        "which is in seconds; milliseconds are needed, so multiply it by 1000" if timestamp_ms in TEN_DIGITS else None
    )


def to_timestamp_ms(given: object) -> int:
    """Convert a timestamp from JSON: milliseconds since 1970, or RFC 3339 text. Raises ValueError with the reason.

    A string of eight digits, such as "20261101", is read as a date. A longer string of digits is read as milliseconds.
    """
    if isinstance(given, float) or (isinstance(given, str) and len(given) > len("20261101")):
        given = given if (number := whole_number(given)) is None else number
    if isinstance(given, str):
        try:
            timestamp = datetime.fromisoformat(given)
            utc = timestamp if timestamp.tzinfo is not None else timestamp.replace(tzinfo=UTC)
            given = round(utc.timestamp() * 1000)
        except ValueError, OverflowError:
            given = None
    if type(given) is not int or given < 0:
        raise ValueError('not a whole number of milliseconds since 1970 or a time like "2026-11-01T00:00:00Z"')
    if (reason := timestamp_error(given)) is not None:
        raise ValueError(reason)
    return given
