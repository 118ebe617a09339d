"""Validation of the records inside a produced batch, as in Kafka's LogValidator. validation.py checks the header.

``validate_records`` decompresses a batch and walks over its records without copying them. It refuses everything that
record_decoder.py cannot read, names the records that break a rule of the topic (KIP-467), and corrects the header's
largest timestamp, on which retention and the time index rely.

That takes about as long as everything else that a leader does with a large batch, so a busy leader validates only some
batches (broker/api/record_sampling.py). ``needs_validation`` finds those that it must not leave out.
"""

from typing import NamedTuple

from ..config import LogConfig
from ..environment.storage import Buffer
from ..errors import CorruptBatch, DecompressionLimitExceeded, InvalidBatch
from .batch_format import CODEC_MASK, HEADER_SIZE, LOG_APPEND_TIME_BIT, MAX_DECOMPRESSED_BYTES
from .compression import Compression, decompress, decompressed_size_bound
from .records import RecordBatch
from .varints import decode_varint

NO_TIMESTAMP = -1
INT64_MAX = 2**63 - 1
RECORD_ERRORS_MAX = 10_000
"""A refusal names at most this many records. That is the largest batch of librdkafka by default."""
_NO_KEY = "the topic is compacted, so every record needs a key"


class InvalidRecords(InvalidBatch):
    """Some records of a batch break a rule. ``record_errors`` has the index of each, with the reason."""

    def __init__(self, code: str, record_errors: list[tuple[int, str]], count: int, record_count: int) -> None:
        index, reason = record_errors[0]
        super().__init__(code, f"{count} of {record_count} records are invalid; record {index}: {reason}")
        self.record_errors = record_errors


class TimestampRange(NamedTuple):
    """The timestamps that a topic accepts at some moment (KIP-937). NO_TIMESTAMP is always accepted."""

    earliest_ms: int
    latest_ms: int

    @classmethod
    def of(cls, config: LogConfig, now_ms: int) -> "TimestampRange":
        """Return the range by the leader's clock. With LogAppendTime, the producer's timestamps do not matter."""
        if config.message_timestamp_type != "CreateTime":
            return cls(-(2**64), 2**64)
        latest_ms = min(now_ms + config.message_timestamp_after_max_ms, INT64_MAX)
        return cls(now_ms - config.message_timestamp_before_max_ms, latest_ms)

    def why_outside(self, timestamp_ms: int) -> str:
        """Return the reason to refuse a timestamp that is not in the range."""
        if timestamp_ms > self.latest_ms:
            return (
                f"timestamp {timestamp_ms} is too far in the future (limit {self.latest_ms}); "
                "check the producer's clock"
            )
        return f"timestamp {timestamp_ms} is too far in the past (limit {self.earliest_ms})"


def needs_validation(batch: RecordBatch, config: LogConfig, now_ms: int) -> bool:
    """Return whether the header or the framing of the compressed data gives a reason to validate the records.

    This neither decompresses nor looks at a record.
    """
    if not batch.base_timestamp <= batch.max_timestamp <= now_ms + config.message_timestamp_after_max_ms:
        return True
    if batch.base_timestamp <= 0 or batch.attributes & LOG_APPEND_TIME_BIT:
        return True
    if not batch.attributes & CODEC_MASK:
        return batch.size_bytes > MAX_DECOMPRESSED_BYTES
    try:
        content = memoryview(batch.buffer)[HEADER_SIZE:]
        return decompressed_size_bound(batch.compression, content) > MAX_DECOMPRESSED_BYTES
    except CorruptBatch:
        return True


def validate_records(
    batch: RecordBatch, config: LogConfig, now_ms: int, max_bytes: int = MAX_DECOMPRESSED_BYTES
) -> Buffer:
    """Return the bytes to store of a batch with a valid header: its own buffer, or a copy with a corrected header.

    Raises InvalidBatch, and DecompressionLimitExceeded if the records have more than ``max_bytes``. Call this from an
    executor unless ``max_bytes`` is small.
    """
    is_stamped = config.message_timestamp_type != "CreateTime"
    if is_stamped and batch.attributes & LOG_APPEND_TIME_BIT:
        reason = "only a broker may mark timestamps as log append time"
        errors = [(index, reason) for index in range(min(batch.record_count, RECORD_ERRORS_MAX))]
        raise InvalidRecords("INVALID_TIMESTAMP", errors, batch.record_count, batch.record_count)
    try:
        codec, content = batch.compression, memoryview(batch.buffer)[HEADER_SIZE:]
        if codec is not Compression.NONE:
            decompressed_size_bound(codec, content)  # it refuses framing that our libraries accept, but Java's do not
        data = decompress(codec, content, max_bytes)
        largest_ms = _walk(data, batch, config, TimestampRange.of(config, now_ms))
    except DecompressionLimitExceeded:
        raise
    except CorruptBatch as error:
        raise InvalidBatch("INVALID_RECORD", f"the batch is unreadable: {error}") from error
    if is_stamped or (largest_ms == batch.max_timestamp and not batch.attributes & LOG_APPEND_TIME_BIT):
        return batch.buffer
    return batch.with_create_time(largest_ms)


def _walk(data: bytes, batch: RecordBatch, config: LogConfig, allowed: TimestampRange) -> int:
    """Return the largest timestamp of the records in ``data``. Raises CorruptBatch and InvalidBatch.

    batch_format.py describes the layout. Varints of one and two bytes are inlined, because calls cost most.
    """
    base_ms, largest_ms = batch.base_timestamp, NO_TIMESTAMP
    earliest_ms, latest_ms = allowed
    needs_keys = config.compacts
    length_max = 2 * (config.max_decompressed_message_bytes if batch.attributes & CODEC_MASK else len(data))
    errors: list[tuple[int, str]] = []
    invalid = index = position = 0
    code = "INVALID_RECORD"
    try:
        for index in range(batch.record_count):
            length = data[position]
            if length < 0x80:
                position += 1
            elif (more := data[position + 1]) < 0x80:
                length, position = length & 0x7F | more << 7, position + 2
            else:
                length, position = _zigzag(data, position)
            end = position + (length >> 1)
            time = data[position + 1]  # the byte before it has the record's attributes, all unused
            if time < 0x80:
                position += 2
            elif (more := data[position + 2]) < 0x80:
                time, position = time & 0x7F | more << 7, position + 3
            else:
                time, position = _zigzag(data, position + 1)
            offset = data[position]
            if offset < 0x80:
                position += 1
            elif (more := data[position + 1]) < 0x80:
                offset, position = offset & 0x7F | more << 7, position + 2
            else:
                offset, position = _zigzag(data, position)
            if offset != index << 1:
                raise CorruptBatch(f"its offset delta is {(offset >> 1) ^ -(offset & 1)}")
            key = data[position]
            position = position + 1 + (key >> 1) if key == 1 or not key & 0x81 else _skip_bytes(data, position)
            size = data[position]
            if not size & 0x81:
                position += 1 + (size >> 1)
            elif not size & 1 and (more := data[position + 1]) < 0x80:
                position += 2 + ((size & 0x7F | more << 7) >> 1)
            else:
                position = _skip_bytes(data, position)
            position = _skip_headers(data, position) if data[position] else position + 1
            if position != end or length & 1:
                raise CorruptBatch("its length is not that of its fields")
            if length > length_max:
                limit = f"max.decompressed.message.bytes is {length_max >> 1}"
                raise InvalidBatch("INVALID_RECORD", f"record {index} has {length >> 1} bytes, and {limit}")
            time = base_ms + ((time >> 1) ^ -(time & 1))
            if time > largest_ms:
                largest_ms = time
            if needs_keys and key == 1:
                reason = _NO_KEY
            elif earliest_ms <= time <= latest_ms or time == NO_TIMESTAMP:
                continue
            else:
                code, reason = "INVALID_TIMESTAMP", allowed.why_outside(time)
            invalid += 1
            if invalid <= RECORD_ERRORS_MAX:
                errors.append((index, reason))
    except IndexError:
        raise CorruptBatch(f"record {index} of {batch.record_count} is cut short") from None
    except CorruptBatch as error:
        raise CorruptBatch(f"record {index} of {batch.record_count} is invalid: {error}") from None
    if position != len(data):
        raise CorruptBatch(f"{batch.record_count} records have {position} bytes, but the batch has {len(data)}")
    if invalid:
        raise InvalidRecords(code, errors, invalid, batch.record_count)
    return largest_ms


def _zigzag(data: bytes, position: int) -> tuple[int, int]:
    """Return the varint at ``position`` in its zig-zag form, like the inlined code, and the position after it."""
    number, position = decode_varint(data, position)
    return (number << 1 if number >= 0 else ~(number << 1)), position


def _skip_bytes(data: bytes, position: int) -> int:
    """Return the position after a length and that many bytes. Null is one byte: compaction recognises no other form."""
    if data[position] == 1:
        return position + 1
    size, position = decode_varint(data, position)
    if size < 0:
        raise CorruptBatch(f"it has a length of {size}")
    return position + size


def _skip_headers(data: bytes, position: int) -> int:
    count, position = decode_varint(data, position)
    if count < 0:
        raise CorruptBatch(f"it has {count} headers")
    for _ in range(count):
        if data[position] == 1:
            raise CorruptBatch("a header has no name")
        position = _skip_bytes(data, _skip_bytes(data, position))
    return position
