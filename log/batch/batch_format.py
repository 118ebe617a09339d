"""The format of Kafka's record batch, version 2 (KIP-98).

Producers send it, disks store it and consumers receive it. A node encodes it again only for compaction, or if the topic
demands another codec.

Batch, big endian:

    |  0 base_offset: i64     |  8 batch_length: i32   bytes after this field
    | 12 leader_epoch: i32    | 16 magic: i8 = 2
    | 17 crc: u32                                      CRC-32C of everything after itself, from byte 21
    | 21 attributes: i16      | 23 last_offset_delta: i32
    | 27 base_timestamp: i64  | 35 max_timestamp: i64
    | 43 producer_id: i64     | 51 producer_epoch: i16 | 53 base_sequence: i32
    | 57 record_count: i32    | 61 records, compressed together if the attributes name a codec

    attributes: bits 0-2 codec | 3 LogAppendTime | 4 transactional | 5 control | 6 delete horizon

The leader sets base offset and leader epoch without a new CRC, because the CRC does not cover them.

Record, every number but ``attributes`` a zig-zag varint:

    | length | attributes: i8 = 0 | timestamp delta | offset delta | key length (-1: null) | key
    | value length (-1: null) | value | header count | ( key length | key | value length (-1: null) | value )*
"""

import struct
from typing import NamedTuple

HEADER = struct.Struct(">qiibIhiqqqhii")
HEADER_SIZE = HEADER.size
PREFIX_SIZE = 12
"""Size of base offset and length, the fields that give the position of the next batch."""
CRC_START = 21
MAGIC = 2

CODEC_MASK = 0x07
LOG_APPEND_TIME_BIT = 0x08
TRANSACTIONAL_BIT = 0x10
CONTROL_BIT = 0x20
DELETE_HORIZON_BIT = 0x40
"""If set, base_timestamp is the time from which the batch's tombstones may be removed (KIP-534)."""

SEQUENCE_COUNT = 1 << 31
"""Sequence numbers are i32 and wrap from 2^31-1 to 0."""

MAX_DECOMPRESSED_BYTES = 128 << 20
"""Limit for a batch's decompressed records. max.message.bytes limits only the compressed batch."""
BATCH_RECORDS_MAX = 1_000_000
BATCH_HEADERS_MAX = 2_000_000
RECORD_HEADERS_MAX = 32_768
"""Limits for produced batches. A record or a header may have only a few bytes, but takes over 100 once decoded."""
ITEMS_PER_SWITCH = 4096
"""A compiled loop lets other threads run after so many records or headers."""

Header = tuple[str, bytes | None]


class Record(NamedTuple):
    """One record. ``timestamp_ms`` is milliseconds since 1970; None is a null key, value or header value."""

    offset: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: tuple[Header, ...]


def allow_thread_switch() -> None:
    """Hand the GIL to a thread that has asked for it. Compiled loops call this; see ITEMS_PER_SWITCH.

    The interpreter can switch threads on entering a function, but compiled code cannot. So this module is not compiled.
    """
