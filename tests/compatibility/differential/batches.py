"""Record batches, valid and invalid, written from Kafka's description of the format. No code of Ottla is used."""

import gzip
import struct
from dataclasses import dataclass, field
from typing import NamedTuple

import cramjam
import lz4.frame
import zstandard
from crc32c import crc32c

NONE, GZIP, SNAPPY, LZ4, ZSTD = CODECS = range(5)
LOG_APPEND_TIME, TRANSACTIONAL, CONTROL, DELETE_HORIZON = 8, 16, 32, 64
XERIAL = b"\x82SNAPPY\x00" + struct.pack(">ii", 1, 1)
HEADER = struct.Struct(">qiibIhiqqqhii")


def varint(number):
    rest, out = (number << 1) ^ (number >> 63), bytearray()
    while rest > 127:
        out.append(rest & 127 | 128)
        rest >>= 7
    return bytes([*out, rest])


def sized(data):
    return varint(-1) if data is None else varint(len(data)) + data


def compress(codec, data, *, raw_snappy=False):
    if codec == SNAPPY:
        block = bytes(cramjam.snappy.compress_raw(data))
        return block if raw_snappy else XERIAL + struct.pack(">i", len(block)) + block
    if codec == LZ4:
        return lz4.frame.compress(data, block_linked=False, store_size=False)
    return {NONE: bytes, GZIP: lambda data: gzip.compress(data, mtime=0), ZSTD: zstandard.compress}[codec](data)


def decompress(codec, data):
    if codec == SNAPPY and data.startswith(XERIAL[:8]):
        out, at = b"", len(XERIAL)
        while at < len(data):
            end = at + 4 + int.from_bytes(data[at : at + 4])
            out, at = out + bytes(cramjam.snappy.decompress_raw(data[at + 4 : end])), end
        return out
    if codec == ZSTD:
        with zstandard.ZstdDecompressor().stream_reader(data, read_across_frames=True) as reader:
            return reader.read()
    readers = {NONE: bytes, GZIP: gzip.decompress, SNAPPY: cramjam.snappy.decompress_raw, LZ4: lz4.frame.decompress}
    return bytes(readers[codec](data))


@dataclass
class Record:
    """``offset_delta`` of None is the record's index. ``encoded`` replaces everything after the offset delta."""

    timestamp: int
    key: bytes | None = b"k"
    value: bytes | None = b"v"
    headers: tuple = ()
    offset_delta: int | None = None
    attributes: int = 0
    encoded: bytes | None = None
    length_error: int = 0

    def encode(self, index, base_timestamp):
        headers = varint(len(self.headers)) + b"".join(sized(name) + sized(value) for name, value in self.headers)
        body = bytes([self.attributes]) + varint(self.timestamp - base_timestamp)
        body += varint(index if self.offset_delta is None else self.offset_delta)
        body += sized(self.key) + sized(self.value) + headers if self.encoded is None else self.encoded
        return varint(len(body) + self.length_error) + body


@dataclass
class Batch:
    """``header`` replaces fields of the header. The callbacks change the bytes at three stages of the encoding."""

    records: list
    codec: int = NONE
    attributes: int = 0
    raw_snappy: bool = False
    header: dict = field(default_factory=dict)
    before_compression: object = bytes
    compression: object = None
    after_checksum: object = bytes

    def encode(self, **header):
        times = [record.timestamp for record in self.records] or [-1]
        fields = {
            "base_offset": 0,
            "leader_epoch": -1,
            "magic": 2,
            "last_offset_delta": len(self.records) - 1,
            "base_timestamp": times[0],
            "max_timestamp": max(times),
            "producer_id": -1,
            "producer_epoch": -1,
            "base_sequence": -1,
            "count": len(self.records),
        }
        base_offset, leader_epoch, magic, *rest = (fields | self.header | header).values()
        plain = b"".join(record.encode(index, rest[1]) for index, record in enumerate(self.records))
        plain = self.before_compression(plain)
        payload = (
            self.compression(plain) if self.compression else compress(self.codec, plain, raw_snappy=self.raw_snappy)
        )
        body = struct.pack(">hiqqqhii", self.attributes | self.codec, *rest) + payload
        prefix = struct.pack(">qiibI", base_offset, len(body) + 9, leader_epoch, magic, crc32c(body))
        return self.after_checksum(prefix + body)


class Stored(NamedTuple):
    """A batch of a Fetch response. A record is its offset, timestamp and the bytes of key, value and headers."""

    base_offset: int
    last_offset: int
    attributes: int
    max_timestamp: int
    producer: tuple
    records: tuple | str


def decode(data):
    """Return the whole batches in ``data``. Kafka may cut off the last one."""
    batches, at = [], 0
    while at + HEADER.size <= len(data):
        base, length, _, _, crc, attributes, delta, first_ms, max_ms, *producer, count = HEADER.unpack_from(data, at)
        end = at + 12 + length
        if end > len(data):
            break
        assert crc32c(data[at + 21 : end]) == crc, f"the batch at offset {base} has a wrong checksum"
        try:
            records = tuple(_records(decompress(attributes & 7, data[at + HEADER.size : end]), count, base, first_ms))
        except Exception as error:  # each codec has its own exceptions
            records = f"unreadable: {type(error).__name__}"
        batches.append(Stored(base, base + delta, attributes, max_ms, tuple(producer), records))
        at = end
    return batches


def _records(data, count, base_offset, base_timestamp):
    at = 0
    for _ in range(count):
        length, at = _varint_at(data, at)
        end = at + length
        time, at = _varint_at(data, at + 1)
        offset, at = _varint_at(data, at)
        yield base_offset + offset, base_timestamp + time, data[at:end]
        at = end


def _varint_at(data, at):
    number = shift = 0
    while data[at] > 127:
        number, shift, at = number | (data[at] & 127) << shift, shift + 7, at + 1
    number |= data[at] << shift
    return (number >> 1) ^ -(number & 1), at + 1
