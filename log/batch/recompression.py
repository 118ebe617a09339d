"""Encoding a producer's batch again in the codec that its topic demands (``compression.type``)."""

import struct

from ..environment.storage import Buffer
from ..errors import CorruptBatch, InvalidBatch
from .batch_format import CODEC_MASK, CRC_START, HEADER_SIZE, MAGIC, MAX_DECOMPRESSED_BYTES, PREFIX_SIZE
from .checksum import crc32c
from .compression import Compression, compress, decompress
from .records import ATTRIBUTES_POSITION, CRC_POSITION, RecordBatch
from .validation import RECORD_BYTES_MIN

_LENGTH_POSITION = 8
_LENGTH, _CRC, _ATTRIBUTES = struct.Struct(">i"), struct.Struct(">I"), struct.Struct(">h")


def recompressed(data: Buffer, codec: Compression, level: int | None = None) -> Buffer:
    """Return the batch in ``data`` with its records in ``codec``. Its times, its producer and its counts stay.

    Batches that already have this codec are returned as they are, and so are damaged ones: the log refuses those with
    a better reason. Raises InvalidBatch if the records cannot be decompressed. Call this from an executor if the batch
    is large.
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
