"""Reading record batches: the fields of their headers, their records, and splitting a buffer into batches.

batch_format.py describes the layout, and batch_builder.py builds batches. This module exports the names of both.
"""

import struct
from collections.abc import Iterator

from ..errors import CorruptBatch
from ..model import Buffer, LeaderEpoch, Offset, ProducerEpoch, ProducerId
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
    SEQUENCE_COUNT,
    TRANSACTIONAL_BIT,
    Record,
)
from .checksum import crc32c
from .compression import Compression, decompress, decompressed_size_bound
from .record_decoder import DecodedColumns, decode_records

_OFFSET = struct.Struct(">q")
_INT32 = struct.Struct(">i")
_LOG_FIELDS = struct.Struct(">qii")
_CRC = struct.Struct(">I")
_ATTRIBUTES = struct.Struct(">h")
CRC_POSITION, ATTRIBUTES_POSITION, MAX_TIMESTAMP_POSITION = 17, 21, 35
_LOG_FIELDS_BYTES = _LOG_FIELDS.size
_CODECS = tuple(Compression)
COPIED_BYTES_MAX = 4 << 10
"""Up to this size, a copy of some bytes costs less than a memoryview of them."""


class RecordBatch:
    """A stored batch with a parsed header; its records stay encoded in ``buffer``.

    ``size_bytes`` is the size of the whole batch, its first 12 bytes included. ``next_offset`` is the offset after the
    last record. Absent epochs, producers and sequences are None.
    """

    __slots__ = (
        "attributes",
        "base_offset",
        "base_sequence",
        "base_timestamp",
        "buffer",
        "crc",
        "has_valid_header",
        "last_offset",
        "last_offset_delta",
        "leader_epoch",
        "magic",
        "max_timestamp",
        "next_offset",
        "producer_epoch",
        "producer_id",
        "record_count",
        "size_bytes",
    )

    base_offset: Offset
    last_offset: Offset
    next_offset: Offset
    size_bytes: int
    leader_epoch: LeaderEpoch | None
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    base_timestamp: int
    max_timestamp: int
    producer_id: ProducerId | None
    producer_epoch: ProducerEpoch | None
    base_sequence: int | None
    record_count: int
    buffer: Buffer

    def __init__(self, buffer: Buffer, position: int) -> None:
        """Parse the 61 bytes of the header at ``position``. Raises CorruptBatch. The field ``buffer`` stays empty."""
        if position < 0 or len(buffer) - position < HEADER_SIZE:
            raise CorruptBatch(f"{len(buffer) - position} bytes are too few for a batch header")
        (
            base_offset,
            length,
            epoch,
            self.magic,
            self.crc,
            self.attributes,
            last_offset_delta,
            self.base_timestamp,
            self.max_timestamp,
            producer_id,
            producer_epoch,
            sequence,
            self.record_count,
        ) = HEADER.unpack_from(buffer, position)
        self.size_bytes = length + PREFIX_SIZE
        if self.size_bytes < HEADER_SIZE:
            raise CorruptBatch(f"a batch length of {length} at byte {position} is impossible")
        if not -0x7FFFFFFF <= base_offset >> 32 < 0x7FFFFFFF:  # its last offset might not fit into 64 bits
            raise CorruptBatch(f"a base offset of {base_offset} at byte {position} is impossible")
        self.base_offset, self.last_offset_delta = base_offset, last_offset_delta
        self.last_offset = last_offset = base_offset + last_offset_delta
        self.next_offset = last_offset + 1
        self.leader_epoch = None if epoch < 0 else epoch
        self.producer_id = None if producer_id < 0 else producer_id
        self.producer_epoch = None if producer_epoch < 0 else producer_epoch
        self.base_sequence = None if sequence < 0 else sequence
        self.buffer = b""
        self.has_valid_header = False  # set by ``validated_header``, so that the CRC is computed once

    @staticmethod
    def parse(buffer: Buffer, position: int = 0) -> "RecordBatch":
        """Parse the batch at ``position``, without checking its CRC. Raises CorruptBatch if it is incomplete."""
        return batch_at(buffer, position)

    @staticmethod
    def parse_header(buffer: Buffer, position: int = 0) -> "RecordBatch":
        """Parse only the header of a batch, which may be incomplete. The result's ``buffer`` is empty."""
        return RecordBatch(buffer, position)

    @property
    def compression(self) -> Compression:
        try:
            return _CODECS[self.attributes & CODEC_MASK]
        except IndexError:
            raise CorruptBatch(f"there is no compression codec {self.attributes & CODEC_MASK}") from None

    @property
    def is_control(self) -> bool:
        return bool(self.attributes & CONTROL_BIT)

    @property
    def is_transactional(self) -> bool:
        return bool(self.attributes & TRANSACTIONAL_BIT)

    @property
    def delete_horizon_ms(self) -> int | None:
        """Time from which the batch's tombstones may be removed; None until a cleaning has found them (KIP-534)."""
        return self.base_timestamp if self.attributes & DELETE_HORIZON_BIT else None

    @property
    def last_sequence(self) -> int | None:
        """Sequence of the last record, wrapped at 2^31; None without a producer."""
        if self.base_sequence is None:
            return None
        return (self.base_sequence + self.last_offset_delta) % SEQUENCE_COUNT

    def verify_crc(self) -> None:
        """Raise CorruptBatch unless the CRC in the header matches the bytes."""
        actual = crc32c((self.buffer if self.size_bytes <= COPIED_BYTES_MAX else memoryview(self.buffer))[CRC_START:])
        if actual != self.crc:
            raise CorruptBatch(
                f"the batch at offset {self.base_offset} has CRC {actual:#010x}, but its header says {self.crc:#010x}"
            )

    def stamped(self, base_offset: Offset, leader_epoch: LeaderEpoch) -> tuple[bytes, Buffer]:
        """Assign the base offset and leader epoch, and return the batch as (new first 16 bytes, the rest).

        This object's fields are updated, but ``buffer`` is not. The CRC does not cover these bytes.
        """
        self.base_offset, self.leader_epoch = base_offset, leader_epoch
        self.last_offset = base_offset + self.last_offset_delta  # type: ignore[assignment]  # Offset() costs a call
        self.next_offset = self.last_offset + 1  # type: ignore[assignment]
        rest = (self.buffer if self.size_bytes <= COPIED_BYTES_MAX else memoryview(self.buffer))[_LOG_FIELDS_BYTES:]
        return _LOG_FIELDS.pack(base_offset, self.size_bytes - PREFIX_SIZE, leader_epoch), rest

    def stamped_header(
        self, base_offset: Offset, leader_epoch: LeaderEpoch, log_append_time_ms: int | None = None
    ) -> bytes:
        """Set the base offset and leader epoch in this object, and return the 61-byte header as the leader stores it.

        With ``log_append_time_ms`` (topics with LogAppendTime), the timestamp and therefore the CRC change too.
        """
        log_fields, rest = self.stamped(base_offset, leader_epoch)
        header = bytearray(log_fields + rest[: HEADER_SIZE - _LOG_FIELDS_BYTES])
        if log_append_time_ms is not None:
            self._stamp_time(header, log_append_time_ms)
        return bytes(header)

    def _stamp_time(self, header: bytearray, time_ms: int) -> None:
        self.attributes |= LOG_APPEND_TIME_BIT
        self.max_timestamp = time_ms
        _ATTRIBUTES.pack_into(header, ATTRIBUTES_POSITION, self.attributes)
        _OFFSET.pack_into(header, MAX_TIMESTAMP_POSITION, time_ms)
        body = memoryview(self.buffer)[HEADER_SIZE:]
        self.crc = crc32c(body, crc32c(memoryview(header)[CRC_START:]))
        _CRC.pack_into(header, CRC_POSITION, self.crc)

    def with_create_time(self, max_timestamp: int) -> bytearray:
        """Return a copy of the batch with the timestamp type CreateTime, this ``max_timestamp``, and a new CRC."""
        copy = bytearray(self.buffer)
        _ATTRIBUTES.pack_into(copy, ATTRIBUTES_POSITION, self.attributes & ~LOG_APPEND_TIME_BIT)
        _OFFSET.pack_into(copy, MAX_TIMESTAMP_POSITION, max_timestamp)
        _CRC.pack_into(copy, CRC_POSITION, crc32c(memoryview(copy)[CRC_START:]))
        return copy

    def records(self, max_bytes: int = MAX_DECOMPRESSED_BYTES) -> Iterator[Record]:
        """Return the records in order. Raises CorruptBatch if one is invalid."""
        return self.columns(max_bytes).rows(Record)

    def decompressed(self) -> bytes:
        """Return the encoded records, decompressed and without the batch header."""
        codec = self.compression
        content = memoryview(self.buffer)[HEADER_SIZE:]
        return bytes(content) if codec is Compression.NONE else decompress(codec, content, MAX_DECOMPRESSED_BYTES)

    def decompressed_bytes_max(self) -> int:
        """Return an upper bound for the decompressed size of the records."""
        try:
            bound = decompressed_size_bound(self.compression, memoryview(self.buffer)[HEADER_SIZE:])
        except CorruptBatch:  # a stored batch may have framing that is refused today, but can be decompressed
            return MAX_DECOMPRESSED_BYTES
        return min(bound, MAX_DECOMPRESSED_BYTES)

    def columns(self, max_bytes: int = MAX_DECOMPRESSED_BYTES) -> DecodedColumns:
        """Return the records as one list per field. Raises CorruptBatch if one is invalid."""
        if self.magic != MAGIC:
            raise CorruptBatch(f"the batch at offset {self.base_offset} has magic {self.magic}; only 2 is supported")
        codec = self.compression
        if codec is Compression.NONE:
            data, position = bytes(self.buffer), HEADER_SIZE
        else:
            data, position = decompress(codec, memoryview(self.buffer)[HEADER_SIZE:], max_bytes), 0
        columns = decode_records(self, data, position)
        if self.attributes & LOG_APPEND_TIME_BIT:  # then all records have the header's time
            columns.timestamps = [self.max_timestamp] * len(columns.offsets)
        return columns


def batch_at(buffer: Buffer, position: int) -> RecordBatch:
    """Parse the batch at ``position``. Unlike ``RecordBatch.parse``, compiled modules can call this directly in C."""
    batch = RecordBatch(buffer, position)
    end, size = position + batch.size_bytes, len(buffer)
    if end > size:
        raise CorruptBatch(f"a batch of {batch.size_bytes} bytes starts at byte {position} of {size}: it is cut short")
    if batch.size_bytes == size:
        batch.buffer = buffer
    else:
        batch.buffer = (buffer if batch.size_bytes <= COPIED_BYTES_MAX else memoryview(buffer))[position:end]
    return batch


def stamp(buffer: bytearray, base_offset: Offset, leader_epoch: LeaderEpoch) -> None:
    """Overwrite the base offset and leader epoch of the first batch in ``buffer``. Its CRC stays valid."""
    _OFFSET.pack_into(buffer, 0, base_offset)
    _INT32.pack_into(buffer, 12, leader_epoch)


def batches_in(buffer: Buffer) -> Iterator[RecordBatch]:
    """Yield the batches in ``buffer``. Raises CorruptBatch if it ends inside a batch."""
    position = 0
    while position < len(buffer):
        batch = batch_at(buffer, position)
        yield batch
        position += batch.size_bytes


def whole_batches_in(buffer: Buffer) -> Iterator[RecordBatch]:
    """Yield the batches in ``buffer``, without an incomplete last one: a fetch may cut a batch anywhere."""
    position = 0
    while len(buffer) - position >= HEADER_SIZE:
        try:
            batch = batch_at(buffer, position)
        except CorruptBatch:
            RecordBatch.parse_header(buffer, position)  # raises again, unless the batch is only incomplete
            return
        yield batch
        position += batch.size_bytes
