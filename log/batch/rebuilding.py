"""Rewrites batches for compaction, recompression, restores and mirrors. Every Kafka client can read the results.

Offsets never change: a batch keeps its base and last offset, and its records keep their deltas, so that records are
copied and not encoded again.
"""

import struct
from array import array
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple, overload

from ..errors import CorruptBatch, InvalidBatch
from ..model import Buffer, LeaderEpoch, Offset
from .batch_format import (
    CODEC_MASK,
    CONTROL_BIT,
    CRC_START,
    DELETE_HORIZON_BIT,
    HEADER,
    HEADER_SIZE,
    LOG_APPEND_TIME_BIT,
    MAGIC,
    MAX_DECOMPRESSED_BYTES,
    PREFIX_SIZE,
    TRANSACTIONAL_BIT,
)
from .checksum import crc32c
from .compression import Compression, compress, decompress
from .records import ATTRIBUTES_POSITION, CRC_POSITION, RecordBatch, batches_in
from .validation import LAST_CODEC, RECORD_BYTES_MIN
from .varints import decode_varint, encode_varint

# --- record spans -----------------------------------------------------------------------------------------------------
# Position and key of each record in a batch, which is all that compaction needs. Records are not decoded.
#
# batch_format.py describes the layout.

LISTED_SPANS_MAX = 20_000
"""The spans of a batch with more records are not kept in a list: a span takes 200 bytes, a record perhaps 7."""


class RecordSpan(NamedTuple):
    """A record's position ``data[start:end]`` in its batch, length field included, and what compaction needs of it."""

    start: int
    end: int
    offset_delta: int
    timestamp_delta: int
    key: bytes | None
    is_tombstone: bool


def record_spans(data: bytes, position: int, count: int) -> list[RecordSpan]:
    """Locate each of the ``count`` records that begin at byte ``position`` of ``data``. Raises CorruptBatch."""
    return list(each_span(data, position, count))


def each_span(data: bytes, position: int, count: int) -> Iterator[RecordSpan]:
    """Yield the spans of the ``count`` records from ``position`` to the end of ``data``.

    Raises CorruptBatch if the bytes are not that many records. The loop has short varints inlined, because calls cost
    most; it takes about 0.5 us a record, whatever the record's size.
    """
    new, cls = tuple.__new__, RecordSpan
    limit, previous = len(data), -1
    try:
        for _ in range(count):
            start = position
            length = data[position]
            if length < 0x80:
                position += 1
                end = position + (length >> 1)
            elif (more := data[position + 1]) < 0x80:
                position += 2
                end = position + ((length & 0x7F | more << 7) >> 1)
            else:
                size, position = decode_varint(data, position)
                end = position + size
            time = data[position + 1]  # the byte before it is the record's attributes
            if time < 0x80:
                timestamp = (time >> 1) ^ -(time & 1)
                position += 2
            else:
                timestamp, position = decode_varint(data, position + 1)
            offset = data[position]
            if offset < 0x80:
                offset = (offset >> 1) ^ -(offset & 1)
                position += 1
            elif not offset & 1 and (more := data[position + 1]) < 0x80:
                offset = (offset & 0x7F | more << 7) >> 1
                position += 2
            else:
                offset, position = decode_varint(data, position)
            size = data[position]
            if size < 0x80:
                size = (size >> 1) ^ -(size & 1)
                position += 1
            else:
                size, position = decode_varint(data, position)
            if size >= 0:
                key: bytes | None = data[position : position + size]
                position += size
            else:
                key = None
            is_tombstone = data[position] == 1
            # The value's length (at least one byte) and the header count must still be inside.
            if not position + 2 <= end <= limit or length & 1 or offset <= previous or size < -1:
                raise CorruptBatch(f"the record after offset delta {previous} is invalid")
            previous = offset
            yield new(cls, (start, end, offset, timestamp, key, is_tombstone))
            position = end
    except IndexError as error:
        raise CorruptBatch(f"the record after offset delta {previous} is cut short") from error
    if position != limit:
        raise CorruptBatch(f"{limit - position} bytes follow after the last record")


class _UnlistedSpans(Sequence[RecordSpan]):
    """The record spans of a large batch, parsed on demand to save memory. Indexing caches four bytes per record."""

    def __init__(self, data: bytes, count: int) -> None:
        self._data = data
        self._count = count
        self._starts = array("I")  # of the records up to the last one that was asked for

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[RecordSpan]:
        return each_span(self._data, 0, self._count)

    @overload
    def __getitem__(self, index: int) -> RecordSpan: ...

    @overload
    def __getitem__(self, index: slice) -> list[RecordSpan]: ...

    def __getitem__(self, index: int | slice) -> RecordSpan | list[RecordSpan]:
        if isinstance(index, slice):
            return [self[each] for each in range(self._count)[index]]
        number = range(self._count)[index]
        while len(self._starts) <= number:
            self._starts.append(self._span(len(self._starts) - 1).end if self._starts else 0)
        return self._span(number)

    def _span(self, number: int) -> RecordSpan:
        return next(each_span(self._data, self._starts[number], 1))


def spans_in(data: bytes, count: int) -> Sequence[RecordSpan]:
    """Locate the ``count`` records in ``data``. Many are located lazily, so CorruptBatch may be raised only later."""
    return record_spans(data, 0, count) if count <= LISTED_SPANS_MAX else _UnlistedSpans(data, count)


# --- rebuilding -------------------------------------------------------------------------------------------------------


def spans_of(batch: RecordBatch) -> tuple[bytes, Sequence[RecordSpan]]:
    """Return the decompressed records of a batch, and the RecordSpan of each record; see ``spans_in``."""
    data = batch.decompressed()
    return data, spans_in(data, batch.record_count)


def rebuilt(
    batch: RecordBatch,
    data: bytes,
    kept: Iterable[RecordSpan],
    horizon_ms: int | None = None,
    *,
    compressed: bool = True,
) -> bytes:
    """Return the batch with only the records ``kept``. ``horizon_ms`` is a delete horizon to set, or None.

    ``data`` has the decompressed records. They are compressed with the batch's codec, unless ``compressed`` is false.
    """
    attributes, base_timestamp = batch.attributes, batch.base_timestamp
    records, view = bytearray(), memoryview(data)
    count = start = end = 0
    largest_delta = None
    for span in kept:
        count += 1
        if largest_delta is None or span.timestamp_delta > largest_delta:
            largest_delta = span.timestamp_delta
        if horizon_ms is not None:
            records += _retimed(data, span, base_timestamp - horizon_ms)
            continue
        if span.start != end:  # neighbours are copied together
            records += view[start:end]
            start = span.start
        end = span.end
    records += view[start:end]
    max_timestamp = batch.max_timestamp
    if largest_delta is not None and not attributes & LOG_APPEND_TIME_BIT:
        max_timestamp = base_timestamp + largest_delta
    if horizon_ms is not None:
        attributes, base_timestamp = attributes | DELETE_HORIZON_BIT, horizon_ms
    if not count or not compressed:
        attributes &= ~CODEC_MASK
    content = compress(batch.compression, records) if attributes & CODEC_MASK else records
    return _with_header(batch, attributes, base_timestamp, max_timestamp, count, content)


def _retimed(data: bytes, span: RecordSpan, shift_ms: int) -> bytes:
    """Return a record with ``shift_ms`` added to its timestamp delta, to make up for a new base timestamp."""
    _, body = decode_varint(data, span.start)
    _, rest = decode_varint(data, body + 1)
    time = encode_varint(span.timestamp_delta + shift_ms)
    return encode_varint(1 + len(time) + span.end - rest) + data[body : body + 1] + time + data[rest : span.end]


def _with_header(
    batch: RecordBatch, attributes: int, base_timestamp: int, max_timestamp: int, count: int, records: Buffer
) -> bytes:
    content = bytearray(HEADER_SIZE)
    HEADER.pack_into(
        content,
        0,
        batch.base_offset,
        HEADER_SIZE + len(records) - PREFIX_SIZE,
        -1 if batch.leader_epoch is None else batch.leader_epoch,
        batch.magic,
        0,
        attributes,
        batch.last_offset_delta,
        base_timestamp,
        max_timestamp,
        -1 if batch.producer_id is None else batch.producer_id,
        -1 if batch.producer_epoch is None else batch.producer_epoch,
        -1 if batch.base_sequence is None else batch.base_sequence,
        count,
    )
    content += records
    content[17:CRC_START] = crc32c(memoryview(content)[CRC_START:]).to_bytes(4, "big")
    return bytes(content)


# --- recompression ----------------------------------------------------------------------------------------------------
# Encoding a producer's batch again in the codec that its topic demands (``compression.type``).

_LENGTH_POSITION = 8
_LENGTH, _CRC, _ATTRIBUTES = struct.Struct(">i"), struct.Struct(">I"), struct.Struct(">h")


def recompressed(data: Buffer, codec: Compression, level: int | None = None) -> Buffer:
    """Recompress the batch in ``data`` with ``codec``. For a large batch, call this from an executor.

    A batch that already has this codec is returned as it is, and so is a damaged one: the log refuses that with a
    better reason. Raises InvalidBatch if the records cannot be decompressed.
    """
    try:
        batch = RecordBatch.parse(data)
        present = batch.compression
        batch.verify_crc()
    except CorruptBatch:
        return data
    if present is codec or batch.magic != MAGIC or batch.size_bytes != len(data):
        return data
    return _with_records(batch, codec, compress(codec, _records(batch), level))


def _records(batch: RecordBatch) -> bytes:
    try:
        records = decompress(batch.compression, memoryview(batch.buffer)[HEADER_SIZE:], MAX_DECOMPRESSED_BYTES)
    except CorruptBatch as error:
        raise InvalidBatch("INVALID_RECORD", f"the batch is unreadable: {error}") from error
    if batch.record_count * RECORD_BYTES_MIN > len(records):  # the log cannot see this once they are compressed
        raise InvalidBatch("INVALID_RECORD", f"{batch.record_count} records do not fit into {len(records)} bytes")
    return records


def _with_records(batch: RecordBatch, codec: Compression, records: bytes) -> bytes:
    header = bytearray(batch.buffer[:HEADER_SIZE])
    _LENGTH.pack_into(header, _LENGTH_POSITION, HEADER_SIZE - PREFIX_SIZE + len(records))
    _ATTRIBUTES.pack_into(header, ATTRIBUTES_POSITION, batch.attributes & ~CODEC_MASK | codec)
    _CRC.pack_into(header, CRC_POSITION, crc32c(records, crc32c(memoryview(header)[CRC_START:])))
    return bytes(header) + records


# --- restored batches -------------------------------------------------------------------------------------------------
# Batches of a backup, as another cluster can store them.
#
# Their producers are unknown there, and another one may get the same id. So the batches lose their producer ids and the
# bounds of transactions. Where no committed record was, an empty batch keeps the offsets.

_EPOCH = struct.Struct(">i")
_EPOCH_POSITION = 12
_PRODUCER = struct.Struct(">qhi")
_PRODUCER_POSITION = 43
PIECE_BATCHES, PIECE_BYTES = 2_000, 4 << 20
"""The most batches and bytes of a mirror that a leader checks and appends in one step, of about 20 ms."""


def restored(batch: RecordBatch, *, is_committed: bool) -> Buffer:
    """Return a batch as another cluster can store it: without producer id and transaction flags.

    A control batch, or one that is not ``is_committed``, becomes an empty batch with the same offsets.
    """
    data = batch.buffer if is_committed and not batch.is_control else rebuilt(batch, b"", ())
    if batch.producer_id is None and not batch.is_control:
        return data
    plain = bytearray(data)
    (attributes,) = _ATTRIBUTES.unpack_from(plain, ATTRIBUTES_POSITION)
    _ATTRIBUTES.pack_into(plain, ATTRIBUTES_POSITION, attributes & ~(TRANSACTIONAL_BIT | CONTROL_BIT))
    _PRODUCER.pack_into(plain, _PRODUCER_POSITION, -1, -1, -1)
    _CRC.pack_into(plain, CRC_POSITION, crc32c(memoryview(plain)[CRC_START:]))
    return plain


def clipped(batch: RecordBatch, start: int, end: int) -> bytes:
    """Return a batch with only its offsets from ``start`` to ``end``."""
    data, spans = spans_of(batch)
    shift, shorter, records = max(0, start - batch.base_offset), RecordBatch.parse(batch.buffer), []
    shorter.base_offset = Offset(batch.base_offset + shift)
    shorter.last_offset_delta = min(end, batch.next_offset) - 1 - shorter.base_offset
    for span in spans:
        if start <= batch.base_offset + span.offset_delta < end:
            _, body = decode_varint(data, span.start)
            _, delta = decode_varint(data, body + 1)
            _, rest = decode_varint(data, delta)
            record = data[body:delta] + encode_varint(span.offset_delta - shift) + data[rest : span.end]
            records.append(encode_varint(len(record)) + record)
    return rebuilt(shorter, data := b"".join(records), each_span(data, 0, len(records)))


OFFSETS_MAX = 2**31
"""The most offsets that one batch can span."""


def empty_batches(start: int, end: int) -> Iterator[Buffer]:
    """Yield batches without records for the offsets from ``start`` up to, but not including, ``end``."""
    for base in range(start, end, OFFSETS_MAX):
        last_delta = min(end - base, OFFSETS_MAX) - 1
        batch = bytearray(HEADER.pack(base, HEADER_SIZE - PREFIX_SIZE, -1, MAGIC, 0, 0, last_delta, *[-1] * 5, 0))
        batch[CRC_POSITION:CRC_START] = crc32c(memoryview(batch)[CRC_START:]).to_bytes(4, "big")
        yield batch


def copied_pieces(data: Buffer) -> Iterator[tuple[memoryview, int]]:
    """Split a mirror's batches into pieces, and yield each with its batch count. Empty data gives one empty piece.

    Raises CorruptBatch, and InvalidBatch for a gap in the offsets, an invalid header, a producer id or a transaction
    flag. CRCs are not checked.
    """
    view, start, position, count, expected = memoryview(data), 0, 0, 0, None
    for batch in batches_in(view):
        if (problem := _copy_problem(batch, expected)) is not None:
            raise InvalidBatch("INVALID_RECORD", f"the batch at offset {batch.base_offset} {problem}")
        if count >= PIECE_BATCHES or position - start >= PIECE_BYTES:
            yield view[start:position], count
            start, count = position, 0
        position, count, expected = position + batch.size_bytes, count + 1, batch.next_offset
    yield view[start:], count


def _copy_problem(batch: RecordBatch, expected: int | None) -> str | None:
    if batch.magic != MAGIC:
        return f"has magic {batch.magic}, not {MAGIC}"
    if batch.producer_id is not None or batch.attributes & (TRANSACTIONAL_BIT | CONTROL_BIT):
        return "has a producer id, or belongs to a transaction"
    if batch.attributes & CODEC_MASK > LAST_CODEC:
        return f"has the unknown compression codec {batch.attributes & CODEC_MASK}"
    if batch.base_offset < 0 or not 0 <= batch.record_count <= batch.last_offset_delta + 1 > 0:
        return f"has {batch.record_count} records up to offset {batch.last_offset}"
    if expected not in (None, batch.base_offset):
        return f"does not continue the one before it, which ends at {expected}"
    return None


def in_epoch(data: Buffer, epoch: LeaderEpoch) -> bytearray:
    """Return a copy of the batches with this leader epoch, which the CRC does not cover. Raises CorruptBatch."""
    stamped, position = bytearray(data), 0
    for batch in batches_in(data):
        _EPOCH.pack_into(stamped, position + _EPOCH_POSITION, epoch)
        position += batch.size_bytes
    return stamped
