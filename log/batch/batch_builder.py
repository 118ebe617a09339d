"""Building record batches from records. This is the hot loop of every producer.

Records are stored as they were given; ``build`` encodes all of them at once.
"""

import struct
from collections.abc import Iterable, Mapping, Sequence
from itertools import repeat
from typing import Any, cast

from ..errors import CorruptBatch
from ..model import LeaderEpoch, Offset, ProducerEpoch, ProducerId
from .batch_format import CONTROL_BIT, CRC_START, MAGIC, PREFIX_SIZE, TRANSACTIONAL_BIT, Header
from .checksum import crc32c
from .compression import Compression, compress

# --- varints ----------------------------------------------------------------------------------------------------------
# Zig-zag variable-length integers, as in Kafka's records (ByteUtils.writeVarlong).
#
# A signed number n becomes 2n or -2n-1. Each byte then has seven bits, least significant first; the high bit is set on
# all bytes but the last.

TABLE_SIZE = 8192
MAX_BYTES = 10


def _encode(number: int) -> bytes:
    rest = (number << 1) ^ (number >> 63)
    out = bytearray()
    while rest > 0x7F:
        out.append(rest & 0x7F | 0x80)
        rest >>= 7
    out.append(rest)
    return bytes(out)


VARINTS = (
    *(bytes((number << 1,)) for number in range(64)),
    *(bytes((number << 1 & 0x7F | 0x80, number >> 6)) for number in range(64, TABLE_SIZE)),
)
"""Encoded small numbers.

Nearly every length and delta of a record is small, and a look-up takes a tenth of the time.
"""


def encode_varint(number: int) -> bytes:
    """Return ``number`` (-2^63 to 2^63-1) encoded in 1 to 10 bytes."""
    return VARINTS[number] if 0 <= number < TABLE_SIZE else _encode(number)


def decode_varint(data: bytes, position: int) -> tuple[int, int]:
    """Return the number at ``position`` and the position after it.

    Raises CorruptBatch if it has more than 10 bytes, and IndexError if ``data`` ends inside it.
    """
    result = shift = 0
    for cursor in range(position, position + MAX_BYTES):
        byte = data[cursor]
        result |= (byte & 0x7F) << shift
        if byte < 0x80:
            return (result >> 1) ^ -(result & 1), cursor + 1
        shift += 7
    raise CorruptBatch("a variable-length integer has more than 10 bytes")


# --- record encoder ---------------------------------------------------------------------------------------------------
# Encoding the records of a batch.
#
# Often all keys have one length and all values have one length. Then all records have one length too, and share the
# bytes between time, offset, key and value: whole columns are written without a loop over records. All other records
# take more than twice as long.

Values = Sequence[bytes | None]

NULL = b"\x01"
NO_HEADERS = b"\0"
ATTRIBUTES = b"\0"
FIRST_BYTES = bytes(varint[0] for varint in VARINTS)
SECOND_BYTES = bytes(varint[-1] for varint in VARINTS)
WIDTHS = ((0, 64, 1), (64, TABLE_SIZE, 2))
"""Number ranges as (from, below, size): varints from ``from`` to ``below`` - 1 take ``size`` bytes."""


def encode_records(
    values: Values, keys: Values, headers: Mapping[int, Sequence[Header]], times: Sequence[int]
) -> list[bytes | bytearray]:
    """Return the encoded records in one or more pieces.

    ``keys`` is empty if no record has a key. ``headers`` has those of the records with any, by index. ``times`` has
    the timestamps in milliseconds, or a single one for all records.
    """
    same_size = None if headers else _of_one_size(values, keys or (None,), times)
    return same_size or _of_any_size(values, keys, headers, times)


def _of_one_size(values: Values, keys: Values, times: Sequence[int]) -> list[bytes | bytearray] | None:
    """Encode records of one size without headers, or return None if they differ. ``keys`` may be one None for all."""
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
    """Return the timestamp delta of each record, or None if one takes more than a byte."""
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
    """Return for each record the bytes after its key's length, or after its value's length if no record has a key."""
    shown: Any = values[part]
    if value_length == NULL:
        shown = repeat(b"", len(shown))
    if keys[0] is None:
        return cast("Iterable[bytes]", shown)
    pairs: Iterable[Any] = zip(keys[part], shown, strict=True)
    return map(value_length.join, pairs)


def _records(head: bytes, deltas: bytes, lengths: bytes, rows: Iterable[bytes], part: slice, width: int) -> bytearray:
    """Encode records of one length: write the bytes they share between the rows, then set the columns that differ."""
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


def _of_any_size(
    values: Values, keys: Values, headers: Mapping[int, Sequence[Header]], times: Sequence[int]
) -> list[bytes | bytearray]:
    """Encode records one field at a time, so that no loop over records has more than a few operations."""
    count = len(values)
    offsets: Iterable[bytes] = VARINTS[:count] if count <= TABLE_SIZE else map(encode_varint, range(count))
    key_lengths, key_contents = _fields(keys) if keys else (repeat(NULL), repeat(b""))
    value_lengths, contents = _fields(values)
    fields = repeat(ATTRIBUTES), _time_deltas(times), offsets, key_lengths, key_contents, value_lengths
    heads = list(map(b"".join, zip(*fields)))  # noqa: B905 - some have no end
    sizes = [head + content + 1 for head, content in zip(map(len, heads), map(len, contents), strict=True)]
    tails = [NO_HEADERS] * count
    last, tail, extra = None, NO_HEADERS, 0
    for index, some in headers.items():
        if some is not last:  # successive records often share their headers
            last, tail = some, _headers(some)
            extra = len(tail) - 1
        tails[index] = tail
        sizes[index] += extra
    parts: list[Any] = [b""] * (4 * count)
    parts[::4], parts[1::4], parts[2::4], parts[3::4] = _encoded(sizes), heads, contents, tails
    return parts


def _encoded(sizes: Sequence[int]) -> list[bytes]:
    try:
        return list(map(VARINTS.__getitem__, sizes))
    except IndexError:  # one is not in the table
        return list(map(encode_varint, sizes))


def _time_deltas(times: Sequence[int]) -> Iterable[bytes]:
    base = times[0]
    if times.count(base) == len(times):
        return repeat(VARINTS[0])
    deltas = [time - base for time in times]
    return _encoded(deltas) if min(deltas) >= 0 else map(encode_varint, deltas)


def _fields(column: Values) -> tuple[Iterable[bytes], Sequence[bytes]]:
    """Return the encoded lengths of keys or values, and their content, which is empty for null."""
    contents: Any = column
    try:
        return _encoded(list(map(len, contents))), contents
    except TypeError:  # one is null
        lengths = [NULL if content is None else encode_varint(len(content)) for content in contents]
        return lengths, [content or b"" for content in contents]


def _headers(headers: Sequence[Header]) -> bytes:
    fields = [encode_varint(len(headers))]
    for name, content in headers:
        fields += _field(name.encode())
        fields += _field(content)
    return b"".join(fields)


def _field(content: bytes | None) -> tuple[bytes, ...]:
    return (NULL,) if content is None else (encode_varint(len(content)), content)


# --- batch builder ----------------------------------------------------------------------------------------------------

_BEFORE_CRC_END = struct.Struct(">qiibI")
_CHECKED = struct.Struct(">hiqqqhii")


class BatchBuilder:
    """Collects records and encodes them as one record batch.

    ``_values`` has the value of each record. ``_keys`` has the keys up to the last record with one, or is empty.
    ``_headers`` has the headers of the records with any, by index. ``_times`` has the first timestamps. All records
    without one there have ``_time``.
    """

    __slots__ = ("_compression", "_headers", "_keys", "_level", "_time", "_times", "_values")

    def __init__(self, compression: Compression = Compression.NONE, level: int | None = None) -> None:
        self._compression = compression
        self._level = level
        self._values: list[bytes | None] = []
        self._keys: list[bytes | None] = []
        self._headers: dict[int, Sequence[Header]] = {}
        self._times: list[int] = []
        self._time = -1

    def append(
        self,
        key: bytes | None,
        value: bytes | None,
        headers: Sequence[Header] = (),
        *,
        timestamp_ms: int,
    ) -> None:
        """Add a record. ``timestamp_ms`` is in milliseconds since 1970."""
        if timestamp_ms != self._time:
            self._fill_times()
            self._time = timestamp_ms
        if key is not None:
            if len(self._keys) != len(self._values):
                self._fill_keys()
            self._keys.append(key)
        if headers:
            self._headers[len(self._values)] = headers
        self._values.append(value)

    def extend(
        self,
        keys: Sequence[bytes | None] | None,
        values: Sequence[bytes | None],
        headers: Sequence[Sequence[Header]] | None,
        timestamps_ms: Sequence[int],
    ) -> None:
        """Add records, given as columns of one length. None stands for a column without keys or headers."""
        if keys is not None:
            self._fill_keys()
            self._keys += keys
        if headers is not None:
            self._headers.update((index, some) for index, some in enumerate(headers, len(self._values)) if some)
        self._fill_times()
        self._times += timestamps_ms
        self._time = self._times[-1]
        self._values += values

    def _fill_keys(self) -> None:
        self._keys += repeat(None, len(self._values) - len(self._keys))

    def _fill_times(self) -> None:
        self._times += repeat(self._time, len(self._values) - len(self._times))

    def timestamps(self) -> Sequence[int]:
        """Return the timestamp of each record, in milliseconds."""
        self._fill_times()
        return self._times

    @property
    def record_count(self) -> int:
        """Number of records added so far."""
        return len(self._values)

    def build(
        self,
        producer_id: ProducerId | None = None,
        producer_epoch: ProducerEpoch | None = None,
        base_sequence: int | None = None,
        base_offset: Offset = Offset(0),  # noqa: B008
        leader_epoch: LeaderEpoch | None = None,
        transactional: bool = False,
        control: bool = False,
    ) -> bytes:
        """Return the encoded batch with its CRC. At least one record must have been added."""
        count = len(self._values)
        assert count > 0
        if self._keys:
            self._fill_keys()
        times = self.timestamps() if self._times else (self._time,)
        parts = encode_records(self._values, self._keys, self._headers, times)
        if self._compression is not Compression.NONE:
            parts = [compress(self._compression, b"".join(parts), self._level)]
        checked = _CHECKED.pack(
            self._compression | (TRANSACTIONAL_BIT if transactional else 0) | (CONTROL_BIT if control else 0),
            count - 1,
            times[0],
            max(times),
            -1 if producer_id is None else producer_id,
            -1 if producer_epoch is None else producer_epoch,
            -1 if base_sequence is None else base_sequence,
            count,
        )
        parts[0] = checked + parts[0]
        content = b"".join(parts)
        prefix = _BEFORE_CRC_END.pack(
            base_offset,
            len(content) + CRC_START - PREFIX_SIZE,
            -1 if leader_epoch is None else leader_epoch,
            MAGIC,
            crc32c(content),
        )
        return prefix + content
