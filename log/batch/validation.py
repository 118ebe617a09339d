"""Validation of record batches: what a leader requires of producers, and a follower of its leader."""

from functools import lru_cache

from ottla.common.delays import DELIVER_AT, delay_error
from ottla.common.reasons import ErrorInfo, Reason

from ..config import LogConfig
from ..errors import BatchTooLarge, CorruptBatch, DecompressionLimitExceeded, InvalidBatch, UnexpectedOffset
from ..model import Buffer, LeaderEpoch, Offset
from .batch_format import (
    BATCH_HEADERS_MAX,
    BATCH_RECORDS_MAX,
    CODEC_MASK,
    CONTROL_BIT,
    HEADER_SIZE,
    ITEMS_PER_SWITCH,
    LOG_APPEND_TIME_BIT,
    MAGIC,
    MAX_DECOMPRESSED_BYTES,
    RECORD_HEADERS_MAX,
    TRANSACTIONAL_BIT,
    allow_thread_switch,
)
from .compression import Compression, decompress_produced
from .markers import read_marker
from .records import RecordBatch, batch_at
from .varints import decode_varint


class BatchRules:
    """The topic settings that every append checks, copied from LogConfig for fast access in compiled code."""

    __slots__ = (
        *("after_max_ms", "before_max_ms", "config", "is_stamped", "max_decompressed_message_bytes"),
        *("max_message_bytes", "needs_keys", "needs_more", "retention_ms", "segment_bytes", "segment_index_bytes"),
    )

    def __init__(self, config: LogConfig) -> None:
        self.config = config
        self.max_message_bytes = config.max_message_bytes
        self.max_decompressed_message_bytes = config.max_decompressed_message_bytes
        self.segment_bytes, self.segment_index_bytes = config.segment_bytes, config.segment_index_bytes
        self.before_max_ms = config.message_timestamp_before_max_ms
        self.after_max_ms = config.message_timestamp_after_max_ms
        self.is_stamped = config.message_timestamp_type != "CreateTime"  # the leader's time replaces the producer's
        self.needs_keys = config.compacts
        self.retention_ms = config.retention_ms if config.deletes and config.retention_ms is not None else -1
        # The broker does more with a batch than ``validate_records``.
        self.needs_more = config.checks_schemas or config.compression_type != "producer" or config.key_partitions > 1


rules_of = lru_cache(maxsize=256)(BatchRules)
"""Returns the rules for these settings. Logs share them, so that they stay in the processor's cache."""


# --- record validation ------------------------------------------------------------------------------------------------
# Validation of the records inside a produced batch, as in Kafka's LogValidator.
#
# ``validate_records`` decompresses a batch and walks over its records without copying them. It refuses everything that
# record_decoder.py cannot read, names the records that break a rule of the topic (KIP-467), and corrects the header's
# largest timestamp, on which retention and the time index rely.

NO_TIMESTAMP = -1
INT64_MAX = 2**63 - 1
RECORD_ERRORS_MAX = 10_000
"""A refusal names at most this many records. That is the largest batch of librdkafka by default."""
VARINT_BYTES_MAX = 5
"""Limit of a length, a count or an offset delta. Kafka's Java client reads no longer ones."""
_NO_KEY = "the topic is compacted, so every record needs a key"
_DELIVER_AT = DELIVER_AT.encode()
_TIME_DIGITS_MAX = 18


class InvalidRecords(InvalidBatch):
    """Some records of a batch break a rule. ``record_errors`` has the index of each, with the reason.

    ``timed`` has the indexes of those among them whose timestamp is invalid.
    """

    def __init__(
        self, code: str, record_errors: list[tuple[int, str]], count: int, record_count: int, timed: list[int]
    ) -> None:
        index, reason = record_errors[0]
        super().__init__(code, f"{count} of {record_count} records are invalid; record {index}: {reason}")
        self.record_errors = record_errors
        if timed:
            self.info = ErrorInfo(Reason.INVALID_TIMESTAMPS, {"records": timed})


def timestamp_error(timestamp_ms: int, rules: BatchRules, now_ms: int) -> str | None:
    """Return an error message if a timestamp is too far from the leader's clock (KIP-937), or else None."""
    if rules.is_stamped or timestamp_ms == NO_TIMESTAMP:
        return None
    if timestamp_ms > now_ms and timestamp_ms - now_ms > rules.after_max_ms:  # in this order, nothing exceeds 64 bits
        limit_ms = now_ms + rules.after_max_ms
        return f"timestamp {timestamp_ms} is too far in the future (limit {limit_ms}); check the producer's clock"
    if timestamp_ms < now_ms - rules.before_max_ms:
        return f"timestamp {timestamp_ms} is too far in the past (limit {now_ms - rules.before_max_ms})"
    return None


def validate_records(
    batch: RecordBatch, rules: BatchRules, now_ms: int, max_bytes: int = MAX_DECOMPRESSED_BYTES
) -> Buffer:
    """Validate the records of a batch with a valid header. Returns its buffer, or a copy with a corrected header.

    Raises InvalidBatch, and DecompressionLimitExceeded if the records have more than ``max_bytes``. Call this from an
    executor unless ``max_bytes`` is small.
    """
    if rules.is_stamped and batch.attributes & LOG_APPEND_TIME_BIT:
        reason = "only a broker may mark timestamps as log append time"
        errors = [(index, reason) for index in range(min(batch.record_count, RECORD_ERRORS_MAX))]
        raise InvalidRecords(
            "INVALID_TIMESTAMP", errors, batch.record_count, batch.record_count, list(range(len(errors)))
        )
    try:
        if batch.attributes & CODEC_MASK or batch.size_bytes - HEADER_SIZE > max_bytes:
            codec, content = batch.compression, memoryview(batch.buffer)[HEADER_SIZE:]
            largest_ms = _walk(decompress_produced(codec, content, max_bytes), 0, batch, rules, now_ms)
        else:
            largest_ms = _walk(bytes(batch.buffer), HEADER_SIZE, batch, rules, now_ms)
    except DecompressionLimitExceeded:
        raise
    except CorruptBatch as error:
        raise InvalidBatch("INVALID_RECORD", f"the batch is unreadable: {error}") from error
    if rules.is_stamped or (largest_ms == batch.max_timestamp and not batch.attributes & LOG_APPEND_TIME_BIT):
        return batch.buffer
    return batch.with_create_time(largest_ms)


def _walk(data: bytes, start: int, batch: RecordBatch, rules: BatchRules, now_ms: int) -> int:
    """Validate each record in ``data`` from position ``start`` on, and return the largest timestamp.

    Raises CorruptBatch and InvalidBatch. Varints of one and two bytes are inlined, because calls cost most.
    """
    # Complexity: the hot loop of produce requests. Most of its branches are the inlined varints of each field.
    largest_ms, last_time, time_error = NO_TIMESTAMP, -1, None
    needs_keys, timestamp_ms = rules.needs_keys, NO_TIMESTAMP
    too_late: str | None = None
    length_max = 2 * (rules.max_decompressed_message_bytes if batch.attributes & CODEC_MASK else len(data))
    errors: list[tuple[int, str]] = []
    timed: list[int] = []
    invalid, index, position, headers, switch_at = 0, 0, start, 0, ITEMS_PER_SWITCH
    code = "INVALID_RECORD"
    try:
        for index in range(batch.record_count):
            if index >= switch_at:
                allow_thread_switch()
                switch_at = index + ITEMS_PER_SWITCH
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
                time, (delta_ms, position) = -1, decode_varint(data, position + 1)
            if time != last_time or time < 0:  # most records have the timestamp of the one before
                if time >= 0:
                    delta_ms = (time >> 1) ^ -(time & 1)
                last_time = time
                timestamp_ms = _timestamp(batch, delta_ms) if time else batch.base_timestamp
                time_error = timestamp_error(timestamp_ms, rules, now_ms)
                if timestamp_ms > largest_ms:
                    largest_ms = timestamp_ms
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
            if data[position]:
                first_header = position
                count, position = _skip_headers(data, position, headers)
                if rules.retention_ms >= 0 and data.find(_DELIVER_AT, first_header, position) >= 0:
                    aged_from_ms = now_ms if rules.is_stamped else max(now_ms, timestamp_ms)
                    too_late = delay_error(_due_ms(data, first_header) - aged_from_ms, rules.retention_ms)
                headers += count
                switch_at -= count
            else:
                position += 1
            if position != end or length & 1:
                raise CorruptBatch("its length is not that of its fields")
            if length > length_max:
                limit = f"max.decompressed.message.bytes is {length_max >> 1}"
                raise InvalidBatch("INVALID_RECORD", f"record {index} has {length >> 1} bytes, and {limit}")
            if needs_keys and key == 1:
                reason, too_late = _NO_KEY, None
            elif too_late is not None:
                reason, too_late = too_late, None
            elif time_error is None:
                continue
            else:
                code, reason = "INVALID_TIMESTAMP", time_error
                if len(errors) < RECORD_ERRORS_MAX:
                    timed.append(index)
            invalid += 1
            if invalid <= RECORD_ERRORS_MAX:
                errors.append((index, reason))
    except IndexError:
        raise CorruptBatch(f"record {index} of {batch.record_count} is cut short") from None
    except CorruptBatch as error:
        raise CorruptBatch(f"record {index} of {batch.record_count} is invalid: {error}") from None
    if position != len(data):
        sizes = f"{position - start} bytes, but the batch has {len(data) - start}"
        raise CorruptBatch(f"{batch.record_count} records have {sizes}")
    if invalid:
        raise InvalidRecords(code, errors, invalid, batch.record_count, timed)
    return largest_ms


def _timestamp(batch: RecordBatch, delta_ms: int) -> int:
    timestamp_ms = batch.base_timestamp + delta_ms
    if not -INT64_MAX <= timestamp_ms <= INT64_MAX:
        raise InvalidBatch("INVALID_TIMESTAMP", f"timestamp {timestamp_ms} has more than 64 bits")
    return timestamp_ms


def _zigzag(data: bytes, position: int) -> tuple[int, int]:
    """Read the varint at ``position``. Returns its value, still zig-zag encoded, and the position after it."""
    number = 0
    for index in range(VARINT_BYTES_MAX):
        byte = data[position + index]
        number |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return number, position + index + 1
    raise CorruptBatch(f"a variable-length integer has more than {VARINT_BYTES_MAX} bytes")


def _skip_bytes(data: bytes, position: int) -> int:
    """Return the position after a length-prefixed field. Only a one-byte -1 is accepted as null.

    Compaction would not recognize a tombstone with a longer encoding.
    """
    if data[position] == 1:
        return position + 1
    size, position = _zigzag(data, position)
    if size & 1:
        raise CorruptBatch(f"it has a length of {~(size >> 1)}")
    return position + (size >> 1)


def _skip_headers(data: bytes, position: int, before: int) -> tuple[int, int]:
    """Return a record's header count and the position after its headers. Earlier records had ``before`` headers."""
    zigzag, position = _zigzag(data, position)
    count = zigzag >> 1
    if zigzag & 1 or 2 * count > len(data) - position:
        raise CorruptBatch(f"it has {~count if zigzag & 1 else count} headers")
    if count > RECORD_HEADERS_MAX:
        raise InvalidBatch("MESSAGE_TOO_LARGE", f"a record has {count} headers, and the limit is {RECORD_HEADERS_MAX}")
    if before + count > BATCH_HEADERS_MAX:
        raise InvalidBatch("MESSAGE_TOO_LARGE", f"the batch has over {BATCH_HEADERS_MAX} headers; send smaller batches")
    for _ in range(count):
        if data[position] == 1:
            raise CorruptBatch("a header has no name")
        position = _skip_bytes(data, _skip_bytes(data, position))
    return count, position


def _due_ms(data: bytes, position: int) -> int:
    """Return the latest time until which the valid headers at ``position`` delay their record, or 0."""
    zigzag, position = _zigzag(data, position)
    due_ms = 0
    for _ in range(zigzag >> 1):
        name_end = _skip_bytes(data, position)
        end = _skip_bytes(data, name_end)
        name, value = data[_zigzag(data, position)[1] : name_end], data[_zigzag(data, name_end)[1] : end]
        if name == _DELIVER_AT and value.isdigit() and len(value) <= _TIME_DIGITS_MAX:
            due_ms = max(due_ms, int(value))
        position = end
    return due_ms


# --- header validation ------------------------------------------------------------------------------------------------

LAST_CODEC = max(Compression).value
RECORD_BYTES_MIN = 7
"""Smallest record: length, attributes, two deltas, key length, value length and header count, a byte each."""


def validated(data: Buffer | RecordBatch, rules: BatchRules, now_ms: int, by_coordinator: bool = False) -> RecordBatch:
    """Return the batch in ``data`` if a leader may append it. Raises CorruptBatch, BatchTooLarge or InvalidBatch.

    ``data`` may be a batch that is parsed already. ``by_coordinator`` allows a producer's batch without a sequence: a
    group's coordinator writes it for the producer.
    """
    batch = validated_header(data, rules.max_message_bytes, by_coordinator)
    if batch.attributes & LOG_APPEND_TIME_BIT:
        raise InvalidBatch("INVALID_TIMESTAMP", "only a broker may mark a batch's timestamps as log append time")
    if (reason := timestamp_error(batch.max_timestamp, rules, now_ms)) is not None:
        raise InvalidBatch("INVALID_TIMESTAMP", reason)
    if batch.size_bytes > rules.segment_bytes:
        raise InvalidBatch(
            "RECORD_LIST_TOO_LARGE",
            f"the batch is {batch.size_bytes} bytes and segment.bytes is {rules.segment_bytes}; send smaller batches",
        )
    return batch


def validated_header(data: Buffer | RecordBatch, max_message_bytes: int, by_coordinator: bool = False) -> RecordBatch:
    """Check a produced batch's format, size, CRC, record count and producer fields, and return it parsed."""
    try:
        batch = data if isinstance(data, RecordBatch) else batch_at(data, 0)
    except CorruptBatch as error:  # clients would send the same bytes again after CORRUPT_MESSAGE
        raise InvalidBatch("INVALID_RECORD", str(error)) from error
    if batch.magic != MAGIC:
        message = f"the batch has magic {batch.magic}; send record batches of version 2"
        raise InvalidBatch("INVALID_RECORD", message) if 0 <= batch.magic < MAGIC else CorruptBatch(message)
    if batch is not data and batch.size_bytes != len(data):  # type: ignore[arg-type]
        raise InvalidBatch("INVALID_RECORD", "send exactly one batch per partition in a produce request")
    if batch.size_bytes > max_message_bytes:
        raise BatchTooLarge(batch.size_bytes, max_message_bytes)
    if batch.has_valid_header:
        return batch
    batch.verify_crc()
    if batch.attributes:
        _check_attributes(batch)
    count = batch.record_count
    if count <= 0 or batch.last_offset_delta + 1 != count:
        raise InvalidBatch(
            "INVALID_RECORD", f"{count} records and a last offset delta of {batch.last_offset_delta} do not match"
        )
    # A record count that is too large for the bytes would use up offsets that no record ever has.
    content_max = MAX_DECOMPRESSED_BYTES if batch.attributes & CODEC_MASK else batch.size_bytes - HEADER_SIZE
    if count * RECORD_BYTES_MIN > content_max:
        raise InvalidBatch("INVALID_RECORD", f"{count} records do not fit into {content_max} bytes")
    if count > BATCH_RECORDS_MAX:
        problem = f"the batch has {count} records, and the limit is {BATCH_RECORDS_MAX}; send smaller batches"
        raise InvalidBatch("MESSAGE_TOO_LARGE", problem)
    if batch.producer_id is not None and (
        batch.producer_epoch is None or (batch.base_sequence is None and not by_coordinator)
    ):
        raise InvalidBatch(
            "INVALID_RECORD", f"producer {batch.producer_id} sent a batch without an epoch or without a sequence"
        )
    batch.has_valid_header = True
    return batch


def check_stored(batch: RecordBatch) -> None:
    """Raise CorruptBatch unless a stored batch has magic 2, non-negative offsets and a leader epoch."""
    if batch.magic != MAGIC:
        raise CorruptBatch(f"the batch at offset {batch.base_offset} has magic {batch.magic}, not 2")
    if batch.last_offset_delta < 0 or batch.base_offset < 0 or batch.leader_epoch is None:
        raise CorruptBatch(
            f"a batch claims the offsets {batch.base_offset} to {batch.last_offset} of epoch {batch.leader_epoch}"
        )


def validated_from_leader(data: Buffer, log_end_offset: Offset, latest_epoch: LeaderEpoch | None) -> list[RecordBatch]:
    """Return the batches in ``data`` that a follower got from its leader. They must continue the follower's log.

    Raises CorruptBatch or UnexpectedOffset.
    """
    batches: list[RecordBatch] = []
    position, size = 0, len(data)
    expected, epoch = log_end_offset, latest_epoch
    while position < size:
        batch = batch_at(data, position)
        check_stored(batch)
        batch.verify_crc()
        if batch.attributes & CONTROL_BIT:
            read_marker(batch)
        if batch.base_offset < expected:  # a larger offset is valid, because compaction leaves gaps
            raise UnexpectedOffset(f"the leader sent offset {batch.base_offset} but {expected} is next")
        assert batch.leader_epoch is not None
        if epoch is not None and batch.leader_epoch < epoch:
            raise UnexpectedOffset(
                f"the leader sent epoch {batch.leader_epoch} at offset {expected}, after epoch {epoch}"
            )
        expected, epoch = batch.next_offset, batch.leader_epoch
        batches.append(batch)
        position += batch.size_bytes
    return batches


def _check_attributes(batch: RecordBatch) -> None:
    attributes = batch.attributes
    if attributes & CODEC_MASK > LAST_CODEC:
        raise InvalidBatch("UNSUPPORTED_COMPRESSION_TYPE", f"there is no compression codec {attributes & CODEC_MASK}")
    if attributes & CONTROL_BIT:
        raise InvalidBatch("INVALID_RECORD", "only a broker may write control batches")
    if attributes & TRANSACTIONAL_BIT and batch.producer_id is None:
        raise InvalidBatch("INVALID_RECORD", "a batch of a transaction needs a producer id")
