"""The ways in which producers' batches deviate from a plain one. Each function changes a valid batch of 3 or more."""

import struct
import zlib

import lz4.frame
import zstandard

from .batches import (
    CONTROL,
    DELETE_HORIZON,
    GZIP,
    LOG_APPEND_TIME,
    LZ4,
    NONE,
    TRANSACTIONAL,
    ZSTD,
    compress,
    sized,
    varint,
)

DAY_MS = 86_400_000


def header(**fields):
    return lambda rng, batch: batch.header.update({name: value(batch) for name, value in fields.items()})


def batch_has(**fields):
    return lambda rng, batch: vars(batch).update(fields)


def records_have(**fields):
    """Change one or two records behind a header that is that of the unchanged batch."""

    def change(rng, batch):
        times = [record.timestamp for record in batch.records]
        batch.header.update(base_timestamp=times[0], max_timestamp=max(times))
        for record in rng.sample(batch.records, rng.randint(1, 2)):
            vars(record).update({name: value(record) if callable(value) else value for name, value in fields.items()})

    return change


def all_times(time):
    def change(rng, batch):
        for record in batch.records:
            record.timestamp = time(record.timestamp)

    return change


def offsets(deltas):
    def change(rng, batch):
        for record, delta in zip(batch.records, deltas(len(batch.records)), strict=True):
            record.offset_delta = delta

    return change


def compressed(change):
    """Apply ``change`` to the compressed bytes."""

    def apply(rng, batch):
        batch.codec = batch.codec or GZIP
        batch.compression = lambda plain: change(compress(batch.codec, plain), plain)

    return apply


def in_two_frames(codec):
    return batch_has(codec=codec, compression=lambda plain: compress(codec, plain[:9]) + compress(codec, plain[9:]))


def zstd_stream(plain):
    stream = zstandard.ZstdCompressor(write_checksum=True).compressobj()
    return stream.compress(plain) + stream.flush()


def counted(change):
    return header(
        count=lambda batch: len(batch.records) + change,
        last_offset_delta=lambda batch: len(batch.records) + change - 1,
    )


def magic(number):
    return header(magic=lambda batch: number)


def old_message(version, timestamp_ms=0):
    """Return a message of Kafka before 0.11."""
    body = bytes([version, 0]) + timestamp_ms.to_bytes(8 * version) + struct.pack(">ii", -1, 60) + bytes(60)
    return struct.pack(">qiI", 0, len(body) + 4, zlib.crc32(body)) + body


ODDITIES = {
    "plain": batch_has(),
    "largest timestamp unset": header(max_timestamp=lambda batch: -1),
    "largest timestamp 0": header(max_timestamp=lambda batch: 0),
    "largest timestamp of the last record": header(max_timestamp=lambda batch: batch.records[-1].timestamp),
    "largest timestamp far ahead": header(max_timestamp=lambda batch: batch.records[0].timestamp + 115 * DAY_MS),
    "base timestamp 0": header(base_timestamp=lambda batch: 0),
    "base timestamp unset": header(base_timestamp=lambda batch: -1),
    "base timestamp far ahead": header(base_timestamp=lambda batch: batch.records[0].timestamp + 115 * DAY_MS),
    "no timestamps": all_times(lambda time: -1),
    "timestamps before 1970": all_times(lambda time: -time),
    "timestamps in seconds": all_times(lambda time: time // 1000),
    "timestamps in nanoseconds": all_times(lambda time: time * 1_000_000),
    "a record far ahead": records_have(timestamp=lambda record: record.timestamp + 115 * DAY_MS),
    "a record far behind": records_have(timestamp=lambda record: record.timestamp - 115 * DAY_MS),
    "a record without a timestamp": records_have(timestamp=-1),
    "a record without a key": records_have(key=None),
    "a record without a key, far ahead": records_have(key=None, timestamp=lambda record: record.timestamp * 2),
    "a record with attributes": records_have(attributes=1),
    "a header name that is not UTF-8": records_have(headers=((b"caf\xe9", b"1"),)),
    "a null header name": records_have(headers=((None, b"1"),)),
    "a negative header count": records_have(encoded=sized(b"k") + sized(b"v") + varint(-1)),
    "too many headers": records_have(encoded=sized(b"k") + sized(b"v") + varint(1000)),
    "a key length of -2": records_have(encoded=varint(-2) + sized(b"v") + varint(0)),
    "a value longer than its record": records_have(encoded=sized(b"k") + varint(3) + b"v" + varint(0)),
    "bytes after a record's headers": records_have(encoded=sized(b"k") + sized(b"v") + varint(0) + b"x"),
    "a record length too small": records_have(length_error=-1),
    "a record length too large": records_have(length_error=1),
    "equal offset deltas": offsets(lambda count: [0] * count),
    "falling offset deltas": offsets(lambda count: range(count - 1, -1, -1)),
    "offset deltas from 1": offsets(lambda count: range(1, count + 1)),
    "a count too large": counted(1),
    "a count too small": counted(-1),
    "a wrong last offset delta": header(last_offset_delta=lambda batch: 0),
    "no records": batch_has(records=[]),
    "a base offset": header(base_offset=lambda batch: 7),
    "a leader epoch": header(leader_epoch=lambda batch: 7),
    "magic 3": magic(3),
    "a message of version 0": batch_has(after_checksum=lambda data: old_message(0)),
    "a message of version 1": batch_has(after_checksum=lambda data: old_message(1)),
    "a producer id without a sequence": header(producer_id=lambda batch: 10**9, producer_epoch=lambda batch: 0),
    "a producer id without an epoch": header(producer_id=lambda batch: 10**9, base_sequence=lambda batch: 0),
    "an epoch and a sequence without a producer": header(producer_epoch=lambda batch: 0, base_sequence=lambda batch: 0),
    "the bit of log append time": batch_has(attributes=LOG_APPEND_TIME),
    "the bit of control batches": batch_has(attributes=CONTROL),
    "the bit of transactions": batch_has(attributes=TRANSACTIONAL),
    "the bit of the delete horizon": batch_has(attributes=DELETE_HORIZON),
    "a reserved bit": batch_has(attributes=256),
    "an unknown codec": batch_has(codec=NONE, attributes=5),
    "bytes after the records": batch_has(before_compression=lambda plain: plain + b"\0"),
    "records cut short": batch_has(before_compression=lambda plain: plain[:-1]),
    "marked as compressed": compressed(lambda data, plain: plain),
    "compressed data cut short": compressed(lambda data, plain: data[: len(data) // 2]),
    "no compressed data": compressed(lambda data, plain: b""),
    "two members of gzip": in_two_frames(GZIP),
    "two frames of zstd": in_two_frames(ZSTD),
    "zstd without a size": batch_has(codec=ZSTD, compression=zstd_stream),
    "zstd without its checksum": batch_has(codec=ZSTD, compression=lambda plain: zstd_stream(plain)[:-4]),
    "lz4 with size and checksums": batch_has(
        codec=LZ4,
        compression=lambda plain: lz4.frame.compress(
            plain, block_linked=False, content_checksum=True, block_checksum=True
        ),
    ),
    "lz4 with linked blocks": batch_has(
        codec=LZ4,
        compression=lambda plain: (
            (frame := lz4.frame.LZ4FrameCompressor()).begin() + frame.compress(plain) + frame.flush()
        ),
    ),
    "a wrong checksum": batch_has(after_checksum=lambda data: data[:-1] + bytes([data[-1] ^ 1])),
    "a batch cut short": batch_has(after_checksum=lambda data: data[:-1]),
    "only the start of a header": batch_has(after_checksum=lambda data: data[:30]),
    "no bytes": batch_has(after_checksum=lambda data: b""),
    "two batches": batch_has(after_checksum=lambda data: data + data),
    "bytes after the batch": batch_has(after_checksum=lambda data: data + b"\0\0\0"),
}
