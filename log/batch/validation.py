"""Checks of the headers of record batches: what a leader requires of producers, and a follower of its leader.

record_validation.py checks the records inside a produced batch.
"""

from ..config import LogConfig
from ..environment.storage import Buffer
from ..errors import BatchTooLarge, CorruptBatch, InvalidBatch, UnexpectedOffset
from ..model import LeaderEpoch, Offset
from .batch_format import (
    CODEC_MASK,
    CONTROL_BIT,
    HEADER_SIZE,
    LOG_APPEND_TIME_BIT,
    MAGIC,
    MAX_DECOMPRESSED_BYTES,
    TRANSACTIONAL_BIT,
)
from .compression import Compression
from .markers import read_marker
from .record_validation import NO_TIMESTAMP, TimestampRange
from .records import RecordBatch, batches_in

RECORD_BYTES_MIN = 7
"""Smallest record: length, attributes, two deltas, key length, value length and header count, a byte each."""


def validated(data: Buffer, config: LogConfig, now_ms: int, *, by_coordinator: bool = False) -> RecordBatch:
    """Return the batch in ``data`` if a leader may append it. Raises CorruptBatch, BatchTooLarge or InvalidBatch.

    ``by_coordinator`` allows a producer's batch without a sequence: a group's coordinator writes it for the producer.
    """
    batch = validated_header(data, config.max_message_bytes, by_coordinator=by_coordinator)
    if batch.attributes & LOG_APPEND_TIME_BIT:
        raise InvalidBatch("INVALID_TIMESTAMP", "only a broker may mark a batch's timestamps as log append time")
    newest_ms = batch.max_timestamp
    if not -config.message_timestamp_before_max_ms <= newest_ms - now_ms <= config.message_timestamp_after_max_ms:
        allowed = TimestampRange.of(config, now_ms)
        if newest_ms != NO_TIMESTAMP and not allowed.earliest_ms <= newest_ms <= allowed.latest_ms:
            raise InvalidBatch("INVALID_TIMESTAMP", allowed.why_outside(newest_ms))
    if batch.size_bytes > config.segment_bytes:
        raise InvalidBatch(
            "RECORD_LIST_TOO_LARGE",
            f"the batch is {batch.size_bytes} bytes and segment.bytes is {config.segment_bytes}; send smaller batches",
        )
    return batch


def validated_header(data: Buffer, max_message_bytes: int, *, by_coordinator: bool = False) -> RecordBatch:
    """Do the checks of ``validated`` that hold before the header's timestamps are corrected."""
    try:
        batch = RecordBatch.parse(data)
    except CorruptBatch as error:  # clients would send the same bytes again after CORRUPT_MESSAGE
        raise InvalidBatch("INVALID_RECORD", str(error)) from error
    if batch.magic != MAGIC:
        message = f"the batch has magic {batch.magic}; send record batches of version 2"
        raise InvalidBatch("INVALID_RECORD", message) if 0 <= batch.magic < MAGIC else CorruptBatch(message)
    if batch.size_bytes != len(data):
        raise InvalidBatch("INVALID_RECORD", "send exactly one batch per partition in a produce request")
    if batch.size_bytes > max_message_bytes:
        raise BatchTooLarge(batch.size_bytes, max_message_bytes)
    batch.verify_crc()
    if batch.attributes:
        _check_attributes(batch)
    _check_counts(batch)
    if batch.producer_id is not None:
        _check_producer(batch, needs_sequence=not by_coordinator)
    return batch


def check_stored(batch: RecordBatch) -> None:
    """Raise CorruptBatch unless a stored batch has a valid position: magic 2, offsets and a leader epoch.

    Recovery and followers call this.
    """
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
    if not data:
        return []
    batches = [RecordBatch.parse(data)]
    if batches[0].size_bytes < len(data):
        batches = list(batches_in(data))
    expected, epoch = log_end_offset, latest_epoch
    for batch in batches:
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
    return batches


def _check_attributes(batch: RecordBatch) -> None:
    attributes = batch.attributes
    if attributes & CODEC_MASK > Compression.ZSTD:
        raise InvalidBatch("UNSUPPORTED_COMPRESSION_TYPE", f"there is no compression codec {attributes & CODEC_MASK}")
    if attributes & CONTROL_BIT:
        raise InvalidBatch("INVALID_RECORD", "only a broker may write control batches")
    if attributes & TRANSACTIONAL_BIT and batch.producer_id is None:
        raise InvalidBatch("INVALID_RECORD", "a batch of a transaction needs a producer id")


def _check_counts(batch: RecordBatch) -> None:
    if batch.record_count <= 0 or batch.last_offset_delta + 1 != batch.record_count:
        raise InvalidBatch(
            "INVALID_RECORD",
            f"{batch.record_count} records and a last offset delta of {batch.last_offset_delta} do not match",
        )
    # A record count that is too large for the bytes would use up offsets that no record ever has.
    content_max = MAX_DECOMPRESSED_BYTES if batch.attributes & CODEC_MASK else batch.size_bytes - HEADER_SIZE
    if batch.record_count * RECORD_BYTES_MIN > content_max:
        raise InvalidBatch("INVALID_RECORD", f"{batch.record_count} records do not fit into {content_max} bytes")


def _check_producer(batch: RecordBatch, *, needs_sequence: bool) -> None:
    if batch.producer_epoch is None or (needs_sequence and batch.base_sequence is None):
        raise InvalidBatch(
            "INVALID_RECORD", f"producer {batch.producer_id} sent a batch without an epoch or without a sequence"
        )
