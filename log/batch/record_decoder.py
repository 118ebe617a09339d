"""Decoding the records of a batch. This is the hot loop of every consumer.

Records are decoded into columns first. Often many neighbours have no headers, keys of one length and values of one
length. Such a run is read with a fixed stride: the bytes that all records must share are compared column by column,
then one call cuts out the content. All other records are decoded one by one.
"""

import struct
from collections.abc import Iterator
from functools import lru_cache
from itertools import chain, repeat
from typing import Any, NamedTuple, Protocol, TypeVar

from ..errors import CorruptBatch
from ..model import Offset
from .batch_builder import NO_HEADERS, VARINTS, decode_varint
from .batch_format import Header

RowT = TypeVar("RowT", bound=tuple[Any, ...])

RUN_MIN = 8
"""Shorter runs take longer to find than to decode one by one."""
BLOCK = 16
"""Number of records that one call cuts out."""
SKIP_MAX = 256
"""Largest number of records decoded one by one before the next search for a run."""
FIRST_BYTES = bytes(varint[0] for varint in VARINTS)
SECOND_BYTES = bytes(varint[-1] for varint in VARINTS)
ONE_BYTE_OFFSETS = 64


class BatchHeader(Protocol):
    """The header fields of a batch that are needed to decode its records."""

    base_offset: Offset
    base_timestamp: int
    last_offset_delta: int
    record_count: int


class DecodedColumns:
    """Records as one list per field; index 0 of each list is the first record."""

    __slots__ = ("headers", "keys", "offsets", "timestamps", "values")

    def __init__(self) -> None:
        self.offsets: list[int] = []
        self.timestamps: list[int] = []
        self.keys: list[bytes | None] = []
        self.values: list[bytes | None] = []
        self.headers: list[tuple[Header, ...]] = []

    def part(self, start: int, end: int | None = None) -> "DecodedColumns":
        """Return the records from index ``start`` to before ``end``, or to the last one."""
        found = DecodedColumns()
        for name in self.__slots__:
            setattr(found, name, getattr(self, name)[start:end])
        return found

    def extend(self, more: "DecodedColumns") -> None:
        """Add the records of ``more`` at the end."""
        for name in self.__slots__:
            getattr(self, name).extend(getattr(more, name))

    def row(self, number: int) -> tuple[int, int, bytes | None, bytes | None, tuple[Header, ...]]:
        """Return the fields of one record."""
        return (
            self.offsets[number],
            self.timestamps[number],
            self.keys[number],
            self.values[number],
            self.headers[number],
        )

    def rows(self, kind: type[RowT], *before: object, offsets: Iterator[int] | None = None) -> Iterator[RowT]:
        """Return named tuples of type ``kind``: the values ``before``, which all share, then the record's fields.

        They are created lazily, without a Python call for each. ``offsets`` may be an iterator over the offsets with
        which the caller sees how far the iteration is.
        """
        fields = (offsets or self.offsets, self.timestamps, self.keys, self.values, self.headers)
        rows = zip(*map(repeat, before), *fields)  # noqa: B905
        return map(tuple.__new__, repeat(kind), rows)


def decode_records(batch: BatchHeader, data: bytes, position: int) -> DecodedColumns:
    """Return all records of ``batch``, whose bytes begin at ``position`` of ``data``.

    Raises CorruptBatch or IndexError if the bytes are not valid records.
    """
    columns = DecodedColumns()
    left = batch.record_count
    previous = -1
    skip = RUN_MIN
    while left > 0:
        position, found, previous = _run(batch, data, position, left, previous, columns)
        if found:
            skip = RUN_MIN
        else:
            found = min(left, skip)
            position, previous = _one_by_one(batch, data, position, found, previous, columns)
            skip = min(2 * skip, SKIP_MAX)
        left -= found
    if position != len(data):
        raise CorruptBatch(
            f"the batch at offset {batch.base_offset} has {len(data) - position} bytes after its records"
        )
    return columns


# --- runs ------------------------------------------------------------------------------------------------------------


@lru_cache(256)
def _cutter(before: int, key: int, between: int, value: int, records: int) -> struct.Struct:
    """Return a struct that extracts the keys and values of ``records`` records; empty fields are left out."""
    keys = f"{key}s" if key else ""
    values = f"{value}s" if value else ""
    return struct.Struct(f"{before}x{keys}{between}x{values}1x" * records)


def _content(data: memoryview, count: int, layout: tuple[int, int, int, int]) -> list[bytes]:
    """Return the keys and values of ``count`` records, alternating."""
    blocks = count // BLOCK * BLOCK
    edge = len(data) // count * blocks
    content = list(chain.from_iterable(_cutter(*layout, BLOCK).iter_unpack(data[:edge])))
    content += chain.from_iterable(_cutter(*layout, 1).iter_unpack(data[edge:]))
    return content


class _Layout(NamedTuple):
    """Positions of the fields of a record without headers that starts at ``position``; a size of -1 is a null."""

    position: int
    time_at: int
    offset_at: int
    key_at: int
    key_size: int
    value_length_at: int
    value_at: int
    value_size: int
    end: int

    @property
    def shared(self) -> list[int]:
        """Positions of the bytes that all records of this layout share: lengths, and the header count 0."""
        key_length_at = self.value_length_at - max(self.key_size, 0)
        return [
            *range(self.position, self.time_at - 1),
            *range(self.key_at, key_length_at),
            *range(self.value_length_at, self.value_at),
            self.end - 1,
        ]

    @property
    def cuts(self) -> tuple[int, int, int, int]:
        """Sizes in bytes: before the key, the key, between key and value, the value."""
        key_size, value_size = max(self.key_size, 0), max(self.value_size, 0)
        before = self.value_length_at - key_size - self.position
        return before, key_size, self.value_at - self.value_length_at, value_size


def _layout_at(data: bytes, position: int, offset_bytes: int) -> _Layout | None:
    """Return the layout of the record at ``position``, or None unless it has no headers and a 1-byte timestamp delta.

    This is a guess: records that do not fit it are decoded one by one.
    """
    try:
        size, cursor = decode_varint(data, position)
        end = cursor + size
        time_at = cursor + 1
        key_at = time_at + 1 + offset_bytes
        key_size, cursor = decode_varint(data, key_at)
        value_length_at = cursor + max(key_size, 0)
        value_size, value_at = decode_varint(data, value_length_at)
    except (IndexError, CorruptBatch):
        return None
    if value_at + max(value_size, 0) + 1 != end or min(key_size, value_size) < -1 or end > len(data) or data[end - 1]:
        return None
    return _Layout(position, time_at, time_at + 1, key_at, key_size, value_length_at, value_at, value_size, end)


def _run(
    batch: BatchHeader, data: bytes, position: int, left: int, previous: int, columns: DecodedColumns
) -> tuple[int, int, int]:
    """Decode all records that share a layout with the one at ``position``.

    Returns the position after them, their number (0, or at least RUN_MIN), and the last offset delta.
    """
    first = previous + 1
    limit = ONE_BYTE_OFFSETS if first < ONE_BYTE_OFFSETS else len(VARINTS)
    count = min(left, limit - first, batch.last_offset_delta - previous)
    layout = _layout_at(data, position, len(VARINTS[first])) if count >= RUN_MIN else None
    if layout is None:
        return position, 0, previous
    stride = layout.end - position
    count = min(count, (len(data) - position) // stride)
    if count < RUN_MIN or data[position] != data[position + stride]:
        return position, 0, previous
    count = _alike(data, layout, count, first)
    if count < RUN_MIN:
        return position, 0, previous
    end = position + count * stride
    columns.offsets += range(batch.base_offset + first, batch.base_offset + first + count)
    _add_times(batch.base_timestamp, data[layout.time_at : end : stride], columns)
    content = _content(memoryview(data)[position:end], count, layout.cuts)
    _add_content(content, count, layout.key_size, layout.value_size, columns)
    return end, count, previous + count


def _alike(data: bytes, layout: _Layout, count: int, first: int) -> int:
    """Return how many of ``count`` records share the first one's layout.

    They must have equal bytes at the shared positions, consecutive offsets, and timestamp deltas of one byte. Returns 0
    if some that have equal bytes break one of the other two rules.
    """
    position, stride = layout.position, layout.end - layout.position
    for index in layout.shared:
        column = data[index : position + count * stride : stride]
        if column != column[:1] * count:
            count -= len(column.lstrip(column[:1]))
    columns = [(layout.offset_at, FIRST_BYTES)]
    if first >= ONE_BYTE_OFFSETS:
        columns.append((layout.offset_at + 1, SECOND_BYTES))
    for span, expected in columns:
        if data[span : position + count * stride : stride] != expected[first : first + count]:
            return 0
    return count if data[layout.time_at : position + count * stride : stride].isascii() else 0


def _add_times(base: int, deltas: bytes, columns: DecodedColumns) -> None:
    count = len(deltas)
    if deltas.count(deltas[:1]) == count:
        columns.timestamps += repeat(base + _signed(deltas[0]), count)
    else:
        columns.timestamps += [base + _signed(delta) for delta in deltas]


def _add_content(content: list[bytes], count: int, key_size: int, value_size: int, columns: DecodedColumns) -> None:
    columns.headers += repeat((), count)
    if key_size > 0 and value_size > 0:
        columns.keys += content[::2]
        columns.values += content[1::2]
        return
    columns.keys += content if key_size > 0 else repeat(None if key_size < 0 else b"", count)
    columns.values += content if value_size > 0 else repeat(None if value_size < 0 else b"", count)


def _signed(zigzag: int) -> int:
    return (zigzag >> 1) ^ -(zigzag & 1)


# --- one by one ------------------------------------------------------------------------------------------------------


def _one_by_one(
    batch: BatchHeader, data: bytes, position: int, count: int, previous: int, columns: DecodedColumns
) -> tuple[int, int]:
    """Decode ``count`` records in one loop, with one- and two-byte varints inlined because calls cost most.

    Returns the position of the next record and the last offset delta.
    """
    base_offset, base_timestamp, last = batch.base_offset, batch.base_timestamp, batch.last_offset_delta
    add_time, add_key, add_value = columns.timestamps.append, columns.keys.append, columns.values.append
    begun = previous + 1  # the offset deltas from here to ``previous`` have no gap, and are added together
    before = len(columns.headers)
    columns.headers += repeat((), count)
    headers: tuple[Header, ...] = ()
    header_bytes = NO_HEADERS
    for index in range(before, before + count):
        length = data[position]
        if length < 0x80:
            position += 1
        elif (more := data[position + 1]) < 0x80:
            length = length & 0x7F | more << 7
            position += 2
        else:
            size, position = decode_varint(data, position)
            length = size << 1
        end = position + (length >> 1)
        time = data[position + 1]  # the byte before it has the record's attributes, all unused
        if time < 0x80:
            add_time(base_timestamp + ((time >> 1) ^ -(time & 1)))
            position += 2
        elif (more := data[position + 2]) < 0x80:
            time = time & 0x7F | more << 7
            add_time(base_timestamp + ((time >> 1) ^ -(time & 1)))
            position += 3
        else:
            time, position = decode_varint(data, position + 1)
            add_time(base_timestamp + time)
        offset = data[position]
        if offset < 0x80 and not offset & 1:
            offset >>= 1
            position += 1
        elif not offset & 1 and (more := data[position + 1]) < 0x80:
            offset = (offset & 0x7F | more << 7) >> 1
            position += 2
        else:
            offset, position = decode_varint(data, position)
        size = data[position]
        if size == 1:
            add_key(None)
            position += 1
        elif size < 0x80 and not size & 1:
            start = position + 1
            position = start + (size >> 1)
            add_key(data[start:position])
        else:
            key, position = _nullable_bytes(data, position)
            add_key(key)
        size = data[position]
        if size < 0x80 and not size & 1:
            start = position + 1
            position = start + (size >> 1)
            add_value(data[start:position])
        elif not size & 1 and (more := data[position + 1]) < 0x80:
            start = position + 2
            position = start + ((size & 0x7F | more << 7) >> 1)
            add_value(data[start:position])
        else:
            value, position = _nullable_bytes(data, position)
            add_value(value)
        if not data[position]:
            position += 1
        elif data[position:end] == header_bytes:  # successive records often have the same headers
            columns.headers[index], position = headers, position + len(header_bytes)
        else:
            start = position
            headers, position = _headers(data, position)
            columns.headers[index], header_bytes = headers, data[start:position]
        # This one comparison covers every slice above: a short slice leaves position beyond the end. An odd length is
        # negative.
        if position != end or length & 1 or not previous < offset <= last:
            raise CorruptBatch(f"the batch at offset {base_offset} has a bad record after offset delta {previous}")
        if offset != previous + 1:
            columns.offsets += range(base_offset + begun, base_offset + previous + 1)
            begun = offset
        previous = offset
    columns.offsets += range(base_offset + begun, base_offset + previous + 1)
    return position, previous


def _nullable_bytes(data: bytes, position: int) -> tuple[bytes | None, int]:
    size, position = decode_varint(data, position)
    if size < 0:
        if size != -1:
            raise CorruptBatch(f"a length of {size} is impossible")
        return None, position
    return data[position : position + size], position + size


def _headers(data: bytes, position: int) -> tuple[tuple[Header, ...], int]:
    count, position = decode_varint(data, position)
    if not 0 <= count <= len(data) - position:  # a header takes at least two bytes, so the loop stays within the data
        raise CorruptBatch(f"a header count of {count} is impossible")
    headers = []
    for _ in range(count):
        key, position = _nullable_bytes(data, position)
        if key is None:
            raise CorruptBatch("a header has a null key")
        value, position = _nullable_bytes(data, position)
        headers.append((key.decode(errors="replace"), value))  # as in Kafka's Java client; brokers accept any bytes
    return tuple(headers), position
