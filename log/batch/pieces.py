"""Decodes a batch piece by piece, so that a node's memory use and the time for each piece are bounded.

A kilobyte of compressed data may hold millions of records or headers. The limits on produced batches do not suffice:
they are far too high for one piece, not every batch is validated, and stored batches may be older than the limits.
"""

from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from ..errors import CorruptBatch
from ..model import Offset
from .batch_format import LOG_APPEND_TIME_BIT, MAGIC, RECORD_HEADERS_MAX
from .record_decoder import DecodedColumns, decode_records, skip_records
from .records import RecordBatch
from .varints import decode_varint

PIECE_BYTES = 64 << 10
"""The most bytes in a piece with several records. That allows fewer than 10,000 records, or 33,000 headers."""
PIECE_RECORDS_MAX = 10_000


class Piece(NamedTuple):
    """Successive records of a batch. In the last piece, ``next_offset`` is the offset after the whole batch."""

    columns: DecodedColumns
    next_offset: Offset


@dataclass(slots=True)
class _PieceHeader:
    base_offset: Offset
    base_timestamp: int
    last_offset_delta: int
    record_count: int


def decoded_pieces(
    batch: RecordBatch, data: bytes | None = None, wanted: range | None = None, records_max: int = PIECE_RECORDS_MAX
) -> Iterator[Piece]:
    """Decode a batch in one or more pieces of about PIECE_BYTES. Pass ``data`` if it is already decompressed.

    With ``wanted``, the pieces have only the records at these offsets, and the last one ends at most at their end. The
    records before them are passed by their lengths; a long run of those gives pieces without records.

    Raises CorruptBatch, also for a record with more than RECORD_HEADERS_MAX headers.
    """
    if batch.magic != MAGIC:
        raise CorruptBatch(f"the batch at offset {batch.base_offset} has magic {batch.magic}; only 2 is supported")
    data = batch.decompressed() if data is None else data
    first, stop = batch.base_offset, batch.next_offset
    if wanted is not None:
        first, stop = Offset(max(first, wanted.start)), Offset(min(stop, wanted.stop))
    try:
        # Compaction leaves offsets without a record. Even if all of those come first, so many records are unwanted.
        unwanted = min(first - batch.base_offset, batch.record_count - (batch.next_offset - first))
        start, left = 0, batch.record_count
        while unwanted > 0:
            count = min(unwanted, PIECE_RECORDS_MAX)
            start, skipped = skip_records(data, start, count, len(data))
            if skipped < count:
                raise IndexError
            left, unwanted = left - count, unwanted - count
            if unwanted:
                yield Piece(DecodedColumns(), first)
        for columns, next_offset in _pieces(batch, data, start, left, stop, records_max):
            offsets = columns.offsets
            if offsets and (offsets[0] < first or offsets[-1] >= stop):
                yield Piece(
                    columns.part(bisect_left(offsets, first), bisect_left(offsets, stop)), max(first, next_offset)
                )
            else:
                yield Piece(columns, next_offset)
    except IndexError:
        raise CorruptBatch(f"the batch at offset {batch.base_offset} has a record that is cut short") from None


def _pieces(batch: RecordBatch, data: bytes, start: int, left: int, stop: Offset, records_max: int) -> Iterator[Piece]:
    """Decode the last ``left`` records, which begin at the position ``start``, until the offset ``stop`` is reached."""
    next_offset = Offset(batch.base_offset + batch.record_count - left)
    while True:
        end, count = len(data), min(left, records_max, max(1, stop - next_offset))
        if count < left or end - start > PIECE_BYTES:
            end, count = _extent(data, start, count)
        header = _PieceHeader(batch.base_offset, batch.base_timestamp, batch.last_offset_delta, count)
        columns = decode_records(header, data[start:end], 0)
        if batch.attributes & LOG_APPEND_TIME_BIT:
            columns.timestamps = [batch.max_timestamp] * count
        start, left = end, left - count
        has_rest = start < len(data) or left > 0
        if (count and columns.offsets[0] < next_offset) or (has_rest and not (left > 0 and count)):
            raise CorruptBatch(f"the batch at offset {batch.base_offset} has bad records from offset {next_offset} on")
        if has_rest and (next_offset := Offset(columns.offsets[-1] + 1)) == batch.next_offset:
            raise CorruptBatch(f"the batch at offset {batch.base_offset} has records after its last offset")
        if not has_rest or next_offset >= stop:
            yield Piece(columns, stop)
            return
        yield Piece(columns, next_offset)


def _extent(data: bytes, start: int, left: int) -> tuple[int, int]:
    """Return the end position and the record count of the piece at ``start``, which has at most ``left`` records."""
    end, count = skip_records(data, start, max(0, left), start + PIECE_BYTES)
    if count or left <= 0:
        return end, count
    length, body = decode_varint(data, start)
    _check_headers(data, body)
    return body + length, 1


def _check_headers(data: bytes, position: int) -> None:
    """Raise CorruptBatch if the record whose attributes are at ``position`` has too many headers."""
    _, position = decode_varint(data, decode_varint(data, position + 1)[1])
    for _ in ("key", "value"):
        size, position = decode_varint(data, position)
        position += max(size, 0)
    if (count := decode_varint(data, position)[0]) > RECORD_HEADERS_MAX:
        raise CorruptBatch(
            f"a record has {count} headers, and a node decodes at most {RECORD_HEADERS_MAX}; read it with a consumer"
        )
