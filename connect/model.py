"""The objects that pass between connectors and Ottla: records, positions, and records that cannot be handled."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, NamedTuple, overload

import msgspec

from ottla.client import ConsumerRecord, RecordColumns

from .checkpoints import Checkpoint, CheckpointUpdate
from .errors import DestinationError as DestinationError

Headers = tuple[tuple[str, bytes | None], ...]
Columns = RecordColumns[bytes, bytes]


@dataclass(slots=True)
class Record:
    """A record. Keys and values of a source may be bytes, text, or anything that JSON can write.

    ``position`` is the source offset: where a source resumes after the record. It is a JSON value; None keeps the last
    one. A sink gets ``partition`` and ``offset``, and a source may set ``partition``.
    """

    topic: str
    value: Any = None
    key: Any = None
    headers: Headers = ()
    timestamp_ms: int | None = None
    position: Any = None
    partition: int | None = None
    offset: int | None = None
    origin: "Origin | None" = field(default=None, compare=False, repr=False)  # set after the transforms of a sink

    @property
    def coordinates(self) -> "Origin":
        """Where a sink read the record. This stays unique even if transforms route or split the record."""
        return self.origin or Origin(self.topic, self.partition or 0, self.offset or 0)

    @property
    def json(self) -> Any:
        """The value, decoded from JSON. None stays None."""
        return msgspec.json.decode(self.value) if isinstance(self.value, bytes | str) else self.value


class Origin(NamedTuple):
    """The coordinates of a record in a topic. ``part`` numbers the records that transforms have derived from it."""

    topic: str
    partition: int
    offset: int
    part: int = 0

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}-{self.offset}" + (f".{self.part}" if self.part else "")


@dataclass(slots=True)
class Records:
    """Many records of a source for one topic, as lists. Without transforms, this is much faster than single Records.

    ``position`` is where the source resumes after the last one. All have the same ``headers``.
    """

    topic: str
    keys: list[bytes]
    values: list[bytes]
    position: Any = None
    headers: Headers = ()

    def __len__(self) -> int:
        return len(self.values)

    def __iter__(self) -> Iterator[Record]:
        for key, value in zip(self.as_fields(self.keys), self.as_fields(self.values), strict=True):
            yield Record(self.topic, value, key, self.headers)

    @staticmethod
    def as_fields(items: list[bytes]) -> Sequence[Any]:
        """Return keys or values as single records have them: as text."""
        return list(map(bytes.decode, items))


class SplitPosition(dict[str, Any]):
    """A position whose large, rarely changing ``parts`` are stored separately, and only when they change.

    Each part is stored under a source partition of its own, in the same transaction. Parts are compared by identity,
    so a source must reuse the object of an unchanged one. It gets them back in ``stored_positions``.
    """

    parts: Sequence[dict[str, Any]] = ()


class Position(NamedTuple):
    """An item with which a source advances its position without a record."""

    value: Any


@dataclass(frozen=True, slots=True)
class CaughtUp:
    """An item that a long-running ``read`` yields to report that it has read everything, until its next record.

    With ``valid_s``, the source promises another item within that many seconds while the external system responds. If
    none comes, the task reports that it is waiting, and its lag counts from this item.
    """

    valid_s: float | None = field(default=None, compare=False)


@dataclass(frozen=True, slots=True)
class Waiting:
    """An item that reports why a source is blocked, such as ``Waiting("the transaction 812 to end")``.

    It holds until the source yields ``CaughtUp``, another reason or an empty one, or a later ``read`` ends without one.
    """

    reason: str


class Batch(Sequence[Record]):
    """Records for a sink, in the order of each partition.

    ``read`` has the records as they were before the transforms, and is None without any. ``columns`` has one list for
    each field. Without transforms, it is much faster than iterating, since no object is created for each record.
    """

    checkpoints: Sequence[CheckpointUpdate] = ()
    """One update for each input partition, for a sink with ``Strategy.STORED_CHECKPOINT``."""

    def __init__(self, records: Iterable[Record] = ()) -> None:
        self.read: Batch | None = None
        self.origins: Sequence[Record] = ()  # for each record, the one of ``read`` from which it was derived
        self._records: list[Record] | None = list(records)
        self._columns: Sequence[Columns] | None = None

    @classmethod
    def of(cls, columns: Sequence[Columns]) -> "Batch":
        """Create a batch from consumed records. ``columns`` has one item for each partition."""
        batch = cls()
        batch._records, batch._columns = None, columns
        return batch

    @property
    def columns(self) -> Sequence[Columns]:
        """The records of each partition, as lists of their fields."""
        if self._columns is None:
            self._columns = RecordColumns.by_partition(map(_consumed, self))
        return self._columns

    @property
    def ends(self) -> dict[tuple[str, int], int]:
        """The offset after the last record of each input partition."""
        if not self and self.checkpoints:
            return {(new.topic, new.partition): new.offset for _, new in self.checkpoints}
        if self.read is not None:
            return self.read.ends
        return {(columns.topic, columns.partition): columns.offsets[-1] + 1 for columns in self.columns}

    def record_id(self, record: Record) -> str:
        """Return an id that a record keeps when it is delivered again, and that no other record has.

        It differs for a record at the same offset of a recreated, restored or truncated topic. See
        ``Strategy.RECORD_IDS``.
        """
        at = record.coordinates
        if (checkpoint := self._new_checkpoints.get(at[:2])) is None or not checkpoint.id_suffixes:
            return str(at)
        suffixes = checkpoint.id_suffixes
        suffix = next((text for first, text in reversed(suffixes) if first <= at.offset), suffixes[0][1])
        if checkpoint.id_salt and at.offset >= checkpoint.timed_from:
            # After a node has gone back to a snapshot, nothing else tells a new record from the lost one.
            time_ms = record.timestamp_ms if self.read is None else self.read._timestamps_ms[at[:3]]
            suffix = f"{(int(suffix, 16) + (time_ms or 0)) % (1 << 48):012x}"
        return f"{at}-{suffix}" if suffix else str(at)

    @cached_property
    def _new_checkpoints(self) -> dict[tuple[str, int], Checkpoint]:
        return {(new.topic, new.partition): new for _, new in self.checkpoints}

    @cached_property
    def _timestamps_ms(self) -> dict[tuple[str, int, int], int]:
        rows = ((it, zip(it.offsets, it.timestamps_ms, strict=True)) for it in self.columns)
        return {(it.topic, it.partition, offset): time_ms for it, some in rows for offset, time_ms in some}

    def _materialized(self) -> list[Record]:
        if self._records is None:
            self._records = [
                Record(columns.topic, value, key, headers, time_ms, None, columns.partition, offset)
                for columns in self.columns
                for offset, time_ms, key, value, headers in zip(*columns[2:], strict=True)
            ]
        return self._records

    @property
    def has_record_objects(self) -> bool:
        """Whether a Record already exists for each record, so that iterating is as cheap as ``columns``."""
        return self._records is not None

    def __len__(self) -> int:
        if self._records is not None:
            return len(self._records)
        return sum(len(columns.offsets) for columns in self.columns)

    def __iter__(self) -> Iterator[Record]:
        return iter(self._materialized())

    @overload
    def __getitem__(self, index: int) -> Record: ...
    @overload
    def __getitem__(self, index: slice) -> "Batch": ...
    def __getitem__(self, index: int | slice) -> "Record | Batch":
        return Batch(self._materialized()[index]) if isinstance(index, slice) else self._materialized()[index]

    def __repr__(self) -> str:
        return f"Batch({self._materialized()})"


def _consumed(record: Record) -> ConsumerRecord[bytes, bytes]:
    topic_partition = record.topic, record.partition or 0, record.offset or 0
    return ConsumerRecord(*topic_partition, record.timestamp_ms or 0, record.key, record.value, record.headers)


class Bad(Exception):
    """The error that a sink raises, or a source yields, for a record that can never be handled.

    The record becomes a dead letter, or with ``errors.tolerance = none`` stops the connector.
    """

    def __init__(self, record: Record, why: str) -> None:
        super().__init__(why)
        self.record = record
        self.unit: Any = None  # the unit from which a source has read it, after ``position``
        self.position: Any = None
        self.place: object = ""  # where the source has read it. Its text must not quote the record
        self.pending = ""  # the first step of a source that the record has not passed: "transforms" or "schema"
        self.passed: list[str] | None = None  # the source's transforms that it has passed; None if it is as yielded
        self.identity: Sequence[str] | None = ()  # see Sink.identity_fields
        self.withheld: Sequence[str] = ()  # the attributes of a sink's record that its dead letter must not have


@contextmanager
def blaming(topic: str, kind: type[Exception] = Exception) -> Iterator[None]:
    """Mark an error of type ``kind`` in the block as concerning only ``topic``, which the task then pauses."""
    try:
        yield
    except kind as error:
        vars(error).setdefault("blamed_topic", topic)
        raise


Item = Record | Records | Bad
Items = Sequence[Item] | Item | Position | CaughtUp | Waiting
"""The items that a source yields. A list of records costs less than single ones."""


def up_to(records: Sequence[Item], position: Any) -> Items:
    """Attach ``position`` to the last record and return the records, or return a bare Position if there are none."""
    if not records:
        return Position(position)
    last = records[-1]
    (last.record if isinstance(last, Bad) else last).position = position
    return records
