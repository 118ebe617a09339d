"""Encoding the records of a batch.

Often all keys have one length and all values have one length. Then all records have one length too, and share the bytes
between time, offset, key and value: whole columns are written without a loop over records. All other records take more
than twice as long.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import repeat
from typing import Any, cast

from .batch_format import Header
from .varints import TABLE_SIZE, VARINTS, encode_varint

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
