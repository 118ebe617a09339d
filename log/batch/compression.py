"""Kafka's five compression codecs.

Libraries are imported at first use, so that a command that compresses nothing does not load them. Decompression has a
limit: a batch of 1 KB that would decompress to 1 GB is refused.
"""

import mmap
import struct
import zlib
from collections.abc import Callable
from contextlib import suppress
from enum import IntEnum

from ottla.common.errors import ConfigError
from ottla.common.extras import missing_extra

from ..errors import CorruptBatch, DecompressionLimitExceeded
from ..model import Buffer


class Compression(IntEnum):
    """Compression codec of a batch: bits 0 to 2 of its attributes."""

    NONE = 0
    GZIP = 1
    SNAPPY = 2
    LZ4 = 3
    ZSTD = 4


MAPPED_BYTES_MIN = 1 << 18
ZSTD_WINDOW_LOG_MAX = 27
"""Largest window that zstd's own command line accepts, as a power of two.

A larger one would let a client make the node allocate memory.
"""

# Java's SnappyOutputStream (xerial) frames Snappy data like this:
# | magic: 82 'SNAPPY' 00 | version: i32 = 1 | compatible version: i32 = 1 | then ( length: i32 | raw snappy block )*
XERIAL_MAGIC = b"\x82SNAPPY\x00"
XERIAL_HEADER = XERIAL_MAGIC + struct.pack(">ii", 1, 1)
XERIAL_BLOCK = 32 * 1024

DEFLATE_RATIO_MAX = 1032
SNAPPY_RATIO_MAX = 22
"""Snappy's best compression: a copy instruction of three bytes produces at most 64."""
LZ4_RATIO_MAX = 255
"""LZ4's best compression: each further byte of a match length produces at most 255."""
LZ4_MAGIC, ZSTD_MAGIC, ZSTD_SKIPPABLE_MAGIC = 0x184D2204, 0xFD2FB528, 0x184D2A5
LZ4_PLAIN_HEADER = struct.pack("<IBBB", LZ4_MAGIC, 0x60, 0x40, 0x82)
"""Begins a frame of independent blocks of 64 KiB, without options. The last byte is the header's checksum."""
ZSTD_BLOCK_BYTES_MAX = 128 << 10
BLOCKS_MAX = 4096
UNBOUNDED = 1 << 62
"""The size bound that is reported for data with more than BLOCKS_MAX blocks, which would take too long to count."""
_UINT32, _LZ4_HEADER = struct.Struct("<I"), struct.Struct("<IBB")


def compress(codec: Compression, data: Buffer, level: int | None = None) -> bytes:
    """Return ``data`` compressed. ``level`` is on the codec's own scale, None its default; Snappy has no levels."""
    try:
        return _COMPRESS[codec](data, level)
    except ImportError as error:
        raise _missing_library(codec) from error


def require_codec(codec: Compression) -> None:
    """Raise ConfigError if the library of a codec is not installed."""
    compress(codec, b"probe")


def _missing_library(codec: Compression) -> ConfigError:
    return missing_extra(f"the library for {codec.name.lower()} compression", "compression")


def decompress(codec: Compression, data: Buffer, max_bytes: int) -> bytes:
    """Return ``data`` decompressed.

    Raises CorruptBatch if it is damaged or has more than ``max_bytes`` decompressed, and ConfigError if the codec's
    library is not installed.
    """
    return _decompressed(_DECOMPRESS[codec], codec, data, max_bytes)


def decompress_produced(codec: Compression, data: memoryview, max_bytes: int) -> bytes:
    """Decompress a produced batch's ``data``. Unlike ``decompress``, refuse framing that some consumers cannot read."""
    if decompressed_size_bound(codec, data) == UNBOUNDED and codec is Compression.LZ4:
        with suppress(struct.error):  # the data ends early, which its decompression reports
            _lz4_bound(data, UNBOUNDED)
    return _decompressed(
        _decompress_member if codec is Compression.GZIP else _DECOMPRESS[codec], codec, data, max_bytes
    )


def _decompressed(work: Callable[[Buffer, int], bytes], codec: Compression, data: Buffer, max_bytes: int) -> bytes:
    try:
        restored = work(data, max_bytes)
    except CorruptBatch:
        raise
    except ImportError as error:
        raise _missing_library(codec) from error
    except Exception as error:  # each library has its own exceptions, some only RuntimeError or ValueError
        raise CorruptBatch(f"{codec.name.lower()} data cannot be decompressed: {error}") from error
    if len(restored) > max_bytes:
        raise _too_large(codec, max_bytes)
    return restored


def _too_large(codec: Compression, max_bytes: int) -> CorruptBatch:
    return DecompressionLimitExceeded(f"{codec.name.lower()} data decompresses to more than {max_bytes} bytes")


def decompressed_size_bound(codec: Compression, data: memoryview) -> int:
    """Return a size that ``data`` does not exceed when it is decompressed, from its framing alone.

    Raises CorruptBatch if the framing is truncated, is not that of the codec, or cannot be read by Kafka's Java client.
    """
    try:
        return _SIZE_BOUND[codec](data)
    except IndexError, struct.error:
        raise CorruptBatch(f"{codec.name.lower()} data ends early") from None


def _gzip_bound(data: memoryview) -> int:
    """Return a bound of the decompressed size: the size in the trailer, unless that may have wrapped at 2^32.

    The trailer is that of the last member. No known client writes several.
    """
    if bytes(data[:2]) != b"\x1f\x8b":
        raise CorruptBatch("the batch is marked as gzip, but has no gzip header")
    bound = len(data) * DEFLATE_RATIO_MAX
    return bound if bound >= 1 << 32 else min(bound, int.from_bytes(data[-4:], "little"))


def _snappy_bound(data: memoryview) -> int:
    return len(data) * SNAPPY_RATIO_MAX


def _lz4_bound(data: memoryview, blocks_max: int = BLOCKS_MAX) -> int:
    end, bound = _lz4_frame(data, blocks_max)
    if end != len(data):  # Java's client ignores what follows the frame, but librdkafka stops at such a batch
        problem = "ends early" if end > len(data) else f"has {len(data) - end} bytes after its frame"
        raise CorruptBatch(f"lz4 data {problem}")
    if not data[4] & 0x20:
        raise CorruptBatch("lz4 data has linked blocks, which Kafka's Java client cannot read")
    return bound


def _lz4_frame(data: Buffer, blocks_max: int = BLOCKS_MAX) -> tuple[int, int]:
    """Return the position where the first LZ4 frame ends, and an upper bound of its decompressed size.

    | magic: u32 | flags: u8 | block size: u8 | options | u8 | ( length: u32 | block )* | 0: u32 | optional checksum |
    """
    magic, flags, sizes = _LZ4_HEADER.unpack_from(data, 0)
    if magic != LZ4_MAGIC:
        raise CorruptBatch("the batch is marked as lz4, but has no lz4 frame")
    position = _LZ4_HEADER.size + (8 if flags & 0x08 else 0) + (4 if flags & 0x01 else 0) + 1
    blocks, checksum_bytes = 0, 4 if flags & 0x10 else 0
    while (length := _UINT32.unpack_from(data, position)[0]) != 0:
        position += 4 + (length & 0x7FFFFFFF) + checksum_bytes
        if (blocks := blocks + 1) > blocks_max:
            return len(data), UNBOUNDED
    return position + (8 if flags & 0x04 else 4), blocks << (8 + 2 * (sizes >> 4 & 7))


def _zstd_bound(data: memoryview) -> int:
    """Return a bound of the decompressed size, from the number of blocks in all frames (RFC 8878).

    A block's header is | length: 21 bits | type: 2 | is last: 1 |.
    """
    position = blocks = 0
    while position < len(data) or not blocks:
        magic, flags = _UINT32.unpack_from(data, position)[0], data[position + 4]
        blocks += 1
        if magic >> 4 == ZSTD_SKIPPABLE_MAGIC:
            position += 8 + _UINT32.unpack_from(data, position + 4)[0]
        elif magic == ZSTD_MAGIC:
            is_single = flags >> 5 & 1
            position += 6 - is_single + (0, 1, 2, 4)[flags & 3] + (is_single, 2, 4, 8)[flags >> 6]
            block = 0
            while not block & 1 and blocks <= BLOCKS_MAX:
                block = data[position] | data[position + 1] << 8 | data[position + 2] << 16
                position += 3 + (1 if block >> 1 & 3 == 1 else block >> 3)  # type 1 repeats one byte
                blocks += 1
            position += 4 if flags & 4 else 0
        else:
            raise CorruptBatch("the batch is marked as zstd, but has no zstd frame")
        if blocks > BLOCKS_MAX:
            return UNBOUNDED
    if position > len(data):
        raise CorruptBatch("zstd data ends early")
    return blocks * ZSTD_BLOCK_BYTES_MAX


def _compress_none(data: Buffer, level: int | None) -> bytes:
    return bytes(data)


def _decompress_none(data: Buffer, max_bytes: int) -> bytes:
    return bytes(data)


def _compress_gzip(data: Buffer, level: int | None) -> bytes:
    compressor = zlib.compressobj(-1 if level is None else level, zlib.DEFLATED, 31)
    return compressor.compress(data) + compressor.flush()


def _decompress_gzip(data: Buffer, max_bytes: int) -> bytes:
    """Decompress gzip data, including concatenated members, as Java's GZIPInputStream does."""
    restored = []
    capacity = max_bytes + 1
    rest: Buffer = data
    while rest and capacity > 0:
        member = zlib.decompressobj(31)
        restored.append(member.decompress(rest, capacity))
        capacity -= len(restored[-1])
        if not member.eof and capacity > 0:
            raise CorruptBatch("gzip data ends early")
        rest = member.unused_data
    if not restored:
        raise CorruptBatch("gzip data is empty")
    return b"".join(restored)


def _decompress_member(data: Buffer, max_bytes: int) -> bytes:
    """Decompress gzip data. A second gzip member is refused, because librdkafka would silently skip its records."""
    member = zlib.decompressobj(31)
    restored = member.decompress(data, max_bytes + 1)
    if not member.eof and len(restored) <= max_bytes:
        raise CorruptBatch("gzip data ends early")
    if member.unused_data:
        raise CorruptBatch(f"gzip data has {len(member.unused_data)} bytes after its first member")
    return restored


def _compress_snappy(data: Buffer, level: int | None) -> bytes:
    import cramjam

    view = memoryview(data)
    parts = [XERIAL_HEADER]
    for start in range(0, len(view), XERIAL_BLOCK):
        block = bytes(cramjam.snappy.compress_raw(view[start : start + XERIAL_BLOCK]))
        parts += (len(block).to_bytes(4, "big"), block)
    return b"".join(parts)


def _decompress_snappy(data: Buffer, max_bytes: int) -> bytes:
    """Decompress Java's framing, or one raw block as librdkafka and Go clients send it."""
    view = memoryview(data)
    if view[: len(XERIAL_MAGIC)] != XERIAL_MAGIC:
        return _snappy_block(view, max_bytes, max_bytes)
    parts = []
    capacity = max_bytes
    position = len(XERIAL_HEADER)
    if len(view) < position:
        raise CorruptBatch("snappy data ends inside of its header")
    while position < len(view):
        size = int.from_bytes(view[position : position + 4], "big")
        position += 4
        if not 0 < size <= len(view) - position:
            raise CorruptBatch(f"a snappy block claims {size} bytes, which the data does not have")
        parts.append(_snappy_block(view[position : position + size], capacity, max_bytes))
        capacity -= len(parts[-1])
        position += size
    return b"".join(parts)


def _snappy_block(block: memoryview, capacity: int, max_bytes: int) -> bytes:
    import cramjam

    if cramjam.snappy.decompress_raw_len(block) > capacity:
        raise _too_large(Compression.SNAPPY, max_bytes)
    return bytes(cramjam.snappy.decompress_raw(block))


def _compress_lz4(data: Buffer, level: int | None) -> bytes:
    """Compress in independent blocks without checksums, as Kafka's Java client does.

    That client cannot read linked blocks, and Go clients with pierrec/lz4 4.1.19 cannot read block checksums. cramjam
    cannot turn block checksums off, so this function removes them from the frame.
    """
    import cramjam

    compressor = cramjam.lz4.Compressor(level=level or 0, content_checksum=False, block_linked=False)
    compressor.compress(bytes(data))
    frame = bytes(compressor.finish())
    parts = [LZ4_PLAIN_HEADER]
    position, checksum_bytes = len(LZ4_PLAIN_HEADER), 4 if frame[4] & 0x10 else 0
    while (length := _UINT32.unpack_from(frame, position)[0]) != 0:
        end = position + 4 + (length & 0x7FFFFFFF)
        parts.append(frame[position:end])
        position = end + checksum_bytes
    parts.append(frame[position:])
    return b"".join(parts)


def _decompress_lz4(data: Buffer, max_bytes: int) -> bytes:
    """Decompress the first frame. Kafka's Java reader also ignores what follows it."""
    import cramjam

    try:
        end, bound = _lz4_frame(data)
    except struct.error:
        raise CorruptBatch("lz4 data ends early") from None
    frame = memoryview(data)[:end]
    if min(bound, end * LZ4_RATIO_MAX) <= max_bytes:
        return bytes(cramjam.lz4.decompress(frame))
    # The library's only limit is the size of a buffer. An anonymous mapping takes memory only where it is written,
    # but its system calls and page faults cost more than a small batch does.
    size = max_bytes + 1
    with memoryview(bytearray(size) if size < MAPPED_BYTES_MIN else mmap.mmap(-1, size)) as buffer:
        try:
            return bytes(buffer[: cramjam.lz4.decompress_into(frame, buffer)])
        except cramjam.DecompressionError as error:
            if "write whole buffer" in str(error):  # cramjam has no type for a full buffer
                raise _too_large(Compression.LZ4, max_bytes) from None
            raise


def _compress_zstd(data: Buffer, level: int | None) -> bytes:
    from compression import zstd

    return zstd.compress(data, level)


def _decompress_zstd(data: Buffer, max_bytes: int) -> bytes:
    """Decompress all frames. The output grows with the data, not with the size that a frame claims."""
    from compression import zstd

    options: dict[int, int] = {zstd.DecompressionParameter.window_log_max: ZSTD_WINDOW_LOG_MAX}
    restored: list[bytes] = []
    capacity = max_bytes + 1
    rest = memoryview(data)
    while capacity > 0 and (rest or not restored):
        # This refuses a truncated frame. And a decompressor would copy all that follows its frame.
        end = zstd.get_frame_size(rest)
        restored.append(zstd.ZstdDecompressor(options=options).decompress(rest[:end], capacity))
        capacity -= len(restored[-1])
        rest = rest[end:]
    return b"".join(restored)


_COMPRESS: dict[Compression, Callable[[Buffer, int | None], bytes]] = {
    Compression.NONE: _compress_none,
    Compression.GZIP: _compress_gzip,
    Compression.SNAPPY: _compress_snappy,
    Compression.LZ4: _compress_lz4,
    Compression.ZSTD: _compress_zstd,
}

_SIZE_BOUND: dict[Compression, Callable[[memoryview], int]] = {
    Compression.NONE: len,
    Compression.GZIP: _gzip_bound,
    Compression.SNAPPY: _snappy_bound,
    Compression.LZ4: _lz4_bound,
    Compression.ZSTD: _zstd_bound,
}

_DECOMPRESS: dict[Compression, Callable[[Buffer, int], bytes]] = {
    Compression.NONE: _decompress_none,
    Compression.GZIP: _decompress_gzip,
    Compression.SNAPPY: _decompress_snappy,
    Compression.LZ4: _decompress_lz4,
    Compression.ZSTD: _decompress_zstd,
}
