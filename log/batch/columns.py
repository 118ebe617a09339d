"""Records as one list per field, and the codec for runs of records with one layout.

Consecutive records often have no headers, keys of one length and values of one length. In such a *run*, only time,
offset, key and value differ, so it is written and read with a fixed stride, without a loop over records. That more than
halves the time in the interpreter. Compiled loops are faster still, so the compiled build does not look for runs.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import chain, repeat
from typing import Any, NamedTuple, Protocol, TypeVar, cast

from ..errors import CorruptBatch
from ..model import Offset
from .batch_format import Header
from .varints import TABLE_SIZE, VARINTS, decode_varint, encode_varint

RowT = TypeVar("RowT", bound=tuple[Any, ...])
Values = Sequence[bytes | None]

NULL = b"\x01"
NO_HEADERS = b"\0"
ATTRIBUTES = b"\0"
FIRST_BYTES = bytes(varint[0] for varint in VARINTS)
SECOND_BYTES = bytes(varint[-1] for varint in VARINTS)
WIDTHS = ((0, 64, 1), (64, TABLE_SIZE, 2))
"""Number ranges as (from, below, size): varints from ``from`` to ``below`` - 1 take ``size`` bytes."""
ONE_BYTE_OFFSETS = 64
RUN_MIN = 8
"""Shorter runs take longer to find than to decode one by one."""
BLOCK = 16
"""The number of records whose keys and values one call of ``struct`` extracts."""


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
        found = DecodedColumns()
        for name in self.__slots__:
            setattr(found, name, getattr(self, name)[start:end])
        return found

    def extend(self, more: "DecodedColumns") -> None:
        for name in self.__slots__:
            getattr(self, name).extend(getattr(more, name))

    def row(self, number: int) -> tuple[int, int, bytes | None, bytes | None, tuple[Header, ...]]:
        return (
            self.offsets[number],
            self.timestamps[number],
            self.keys[number],
            self.values[number],
            self.headers[number],
        )

    def rows(self, kind: type[RowT], *before: object, offsets: Iterator[int] | None = None) -> Iterator[RowT]:
        """Return a named tuple ``kind`` for each record: ``before``, then offset, timestamp, key, value and headers.

        They are created lazily, without a Python call for each. The caller may pass its own iterator over the records'
        ``offsets``, and see from it how many rows were consumed.
        """
        fields = (offsets or self.offsets, self.timestamps, self.keys, self.values, self.headers)
        rows = zip(*map(repeat, before), *fields)  # noqa: B905
        return map(tuple.__new__, repeat(kind), rows)


# --- encoding runs ----------------------------------------------------------------------------------------------------


def encode_run(values: Values, keys: Values, times: Sequence[int]) -> list[bytes | bytearray] | None:
    """Encode records without headers as one run. ``keys`` may be a single None if no record has a key.

    Returns None for keys or values of different lengths, over TABLE_SIZE records, or a timestamp delta outside 0-63.
    """
    count = len(values)
    key_length, value_length = _shared_length(keys), _shared_length(values)
    if count > TABLE_SIZE or key_length is None or value_length is None:
        return None
    deltas = _short_deltas(times, count)
    if deltas is None:
        return None
    body = 3 + len(key_length) + len(keys[0] or b"") + len(value_length) + len(values[0] or b"")
    parts: list[bytes | bytearray] = []
    for start, end, width in WIDTHS:
        if start < count:
            part = slice(start, min(end, count))
            head = NO_HEADERS + encode_varint(body + width) + ATTRIBUTES
            lengths = key_length + value_length if key_length == NULL else key_length
            rows = _rows(keys, value_length, values, part)
            parts.append(_records(head, deltas, lengths, rows, part, width))
    parts[0] = parts[0][len(NO_HEADERS) :]  # each record begins with the last byte of the one before it
    parts.append(NO_HEADERS)
    return parts


def _short_deltas(times: Sequence[int], count: int) -> bytes | None:
    """Encode the timestamp deltas as one-byte varints. Returns None if one is negative or too large for that."""
    base = times[0]
    if times.count(base) == len(times):
        return bytes(count)
    if min(times) < base or max(times) - base >= WIDTHS[0][1]:
        return None
    return bytes([time - base << 1 for time in times])


def _shared_length(column: Values) -> bytes | None:
    """Return the encoded length that all values of a column share, or None if they differ."""
    if column[0] is None:
        return NULL if column.count(None) == len(column) else None
    try:
        if len(column[0]) != len(column[-1]):  # type: ignore[arg-type]
            return None
        sizes = set(map(len, column))  # type: ignore[arg-type]
    except TypeError:  # one value is null
        return None
    return encode_varint(sizes.pop()) if len(sizes) == 1 else None


def _rows(keys: Values, value_length: bytes, values: Values, part: slice) -> Iterable[bytes]:
    """Return the variable bytes of each record in ``part``: key, value length and value, or only the value."""
    shown: Any = values[part]
    if value_length == NULL:
        shown = repeat(b"", len(shown))
    if keys[0] is None:
        return cast("Iterable[bytes]", shown)
    pairs: Iterable[Any] = zip(keys[part], shown, strict=True)
    return map(value_length.join, pairs)


def _records(head: bytes, deltas: bytes, lengths: bytes, rows: Iterable[bytes], part: slice, width: int) -> bytearray:
    """Encode records of equal size: join ``rows`` with the bytes they share, then set timestamp and offset deltas."""
    shared = head + bytes(1 + width) + lengths
    records = bytearray(shared)
    records += shared.join(rows)
    stride = len(records) // (part.stop - part.start)
    position = len(head)
    records[position::stride] = deltas[part]
    records[position + 1 :: stride] = FIRST_BYTES[part]
    if width == 2:
        records[position + 2 :: stride] = SECOND_BYTES[part]
    return records


# --- decoding runs ----------------------------------------------------------------------------------------------------


@lru_cache(256)
def _cutter(before: int, key: int, between: int, value: int, records: int) -> struct.Struct:
    """Return a Struct that extracts the non-empty keys and values of ``records`` records of equal layout."""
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
        """Sizes in bytes of a record's four stretches: before the key, the key, between key and value, the value."""
        key_size, value_size = max(self.key_size, 0), max(self.value_size, 0)
        before = self.value_length_at - key_size - self.position
        return before, key_size, self.value_at - self.value_length_at, value_size


def _layout_at(data: bytes, position: int, offset_bytes: int) -> _Layout | None:
    """Return the field positions of the record at ``position``, or None if it does not fit the fast path.

    The fast path assumes no headers, a timestamp delta of one byte, and an offset delta of ``offset_bytes``.
    """
    try:
        size, cursor = decode_varint(data, position)
        end = cursor + size
        time_at = cursor + 1
        key_at = time_at + 1 + offset_bytes
        key_size, cursor = decode_varint(data, key_at)
        value_length_at = cursor + max(key_size, 0)
        value_size, value_at = decode_varint(data, value_length_at)
    except IndexError, CorruptBatch:
        return None
    if value_at + max(value_size, 0) + 1 != end or min(key_size, value_size) < -1 or end > len(data) or data[end - 1]:
        return None
    return _Layout(position, time_at, time_at + 1, key_at, key_size, value_length_at, value_at, value_size, end)


def decode_run(
    batch: BatchHeader, data: bytes, position: int, left: int, previous: int, columns: DecodedColumns
) -> tuple[int, int, int]:
    """Decode the run of records with the same layout that begins at ``position``, and add them to ``columns``.

    ``left`` records remain in the batch, and ``previous`` is the offset delta before ``position``. Returns the position
    after the run, its record count (0, or at least RUN_MIN), and its last offset delta.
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

    They must have equal bytes at ``layout.shared``, consecutive offsets, and timestamp deltas of one byte. Returns 0 if
    a record meets the first condition, but fails one of the others.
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
