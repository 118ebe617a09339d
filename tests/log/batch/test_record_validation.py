"""A leader refuses what no reader can read, names invalid records, and corrects the largest timestamp."""

import random

import pytest
from hypothesis import given, strategies as st

from ottla.log.batch.batch_format import MAX_DECOMPRESSED_BYTES
from ottla.log.batch.compression import BLOCKS_MAX, LZ4_PLAIN_HEADER, Compression, compress, decompressed_size_bound
from ottla.log.batch.records import RecordBatch
from ottla.log.batch.validation import RECORD_ERRORS_MAX, InvalidRecords, rules_of, validate_records
from ottla.log.config import LogConfig
from ottla.log.errors import DecompressionLimitExceeded, InvalidBatch

from ...compatibility.differential.batches import CODECS, LOG_APPEND_TIME, LZ4, Batch, Record
from ...compatibility.differential.odd_batches import DAY_MS, ODDITIES
from ..builders import NOW_MS

pytestmark = pytest.mark.slow

COMPACTED = LogConfig(cleanup_policy=frozenset({"compact"}))


def three(codec, **fields):
    return Batch([Record(NOW_MS), Record(NOW_MS + 900, value=b"v" * 300), Record(NOW_MS - 5)], codec, **fields)


def stored(batch, config=LogConfig(), **limit):  # noqa: B008
    return RecordBatch.parse(validate_records(RecordBatch.parse(batch.encode()), rules_of(config), NOW_MS, **limit))


@pytest.mark.parametrize("codec", CODECS)
@pytest.mark.parametrize("claimed", [-1, 0, NOW_MS - 5, NOW_MS + 900, NOW_MS + 115 * DAY_MS])
@pytest.mark.parametrize("attributes", [0, LOG_APPEND_TIME])
def test_the_largest_timestamp_is_that_of_the_records(codec, claimed, attributes):
    batch = stored(three(codec, header={"max_timestamp": claimed}, attributes=attributes))
    assert bytes(batch.buffer) == three(codec).encode()


UNREADABLE = (
    *("a null header name", "a negative header count", "too many headers", "a key length of -2"),
    *("a value longer than its record", "bytes after a record's headers", "a record length too small"),
    *("a record length too large", "equal offset deltas", "falling offset deltas", "offset deltas from 1"),
    *("a count too large", "a count too small", "bytes after the records", "records cut short"),
    *("marked as compressed", "compressed data cut short", "no compressed data", "zstd without its checksum"),
    *("lz4 with linked blocks", "two members of gzip"),
)
READABLE = (
    *("no timestamps", "timestamps before 1970", "base timestamp far ahead", "a record without a key"),
    *("a record with attributes", "a header name that is not UTF-8", "two frames of zstd"),
    *("zstd without a size", "lz4 with size and checksums"),
)


@pytest.mark.parametrize("codec", CODECS)
def test_odd_records_are_stored_only_if_they_can_be_read(codec):
    for name in (*UNREADABLE, *READABLE):
        ODDITIES[name](random.Random(0), batch := three(codec))
        if name in READABLE:
            assert [each.timestamp_ms for each in stored(batch).records()] == [r.timestamp for r in batch.records], name
        else:
            with pytest.raises(InvalidBatch, match="unreadable") as refused:
                stored(batch)
            assert refused.value.code == "INVALID_RECORD", name


FIELD = st.none() | st.binary(max_size=3) | st.sampled_from([bytes(63), bytes(64), bytes(8192)])
HEADERS = st.lists(st.tuples(st.binary(max_size=3), FIELD), max_size=2)
RECORDS = st.lists(st.builds(Record, st.integers(-1, NOW_MS), FIELD, FIELD, HEADERS), min_size=1, max_size=4)


@given(RECORDS, st.lists(st.tuples(st.integers(0, 40), st.integers(0, 255)), max_size=2))
def test_every_batch_that_is_stored_can_be_read(records, changes):
    def change(plain):
        plain = bytearray(plain)
        for position, byte in changes:
            plain[position % len(plain)] = byte
        return bytes(plain)

    try:
        batch = stored(Batch(records, before_compression=change))
    except InvalidBatch:
        assert changes
    else:
        read = list(batch.records())
        assert [each.offset for each in read] == list(range(len(records)))
        assert batch.max_timestamp == max(-1, *(each.timestamp_ms for each in read))


@pytest.mark.parametrize("codec", CODECS)
def test_invalid_records_are_named(codec):
    def refusal(config, *records):
        with pytest.raises(InvalidRecords) as refused:
            stored(Batch(list(records), codec, header={"max_timestamp": NOW_MS}), config)
        return refused.value.code, [index for index, _ in refused.value.record_errors]

    good, keyless, ahead = Record(NOW_MS, key=b""), Record(NOW_MS, key=None), Record(NOW_MS + 3_600_001)
    assert refusal(COMPACTED, good, keyless, good, keyless) == ("INVALID_RECORD", [1, 3])
    assert refusal(COMPACTED, good, keyless, ahead) == ("INVALID_TIMESTAMP", [1, 2])
    assert refusal(LogConfig(), good, keyless, ahead, Record(NOW_MS + 3_600_000)) == ("INVALID_TIMESTAMP", [2])
    recent = LogConfig(message_timestamp_before_max_ms=10)
    assert refusal(recent, good, Record(NOW_MS - 11), Record(NOW_MS - 10), Record(-1)) == ("INVALID_TIMESTAMP", [1])


def test_a_refusal_counts_all_invalid_records_but_names_a_limited_number():
    with pytest.raises(InvalidRecords, match=f"{RECORD_ERRORS_MAX + 5} of") as refused:
        stored(Batch([Record(NOW_MS, key=None)] * (RECORD_ERRORS_MAX + 5)), COMPACTED)
    assert len(refused.value.record_errors) == RECORD_ERRORS_MAX


def test_a_topic_may_limit_the_size_of_compressed_records():
    config = LogConfig(max_decompressed_message_bytes=200)
    with pytest.raises(InvalidBatch, match=r"max\.decompressed\.message\.bytes"):
        stored(three(Compression.GZIP), config)
    assert stored(three(Compression.NONE), config).record_count == 3


@pytest.mark.parametrize("codec", CODECS)
def test_records_above_the_limit_are_not_read(codec):
    with pytest.raises(DecompressionLimitExceeded):
        stored(three(codec), max_bytes=300)


@pytest.mark.parametrize("codec", list(Compression))
@pytest.mark.parametrize("size", [0, 1, 70_000, 3_000_000])
def test_the_framing_bounds_the_size(codec, size):
    for plain in bytes(size), random.Random(0).randbytes(size):
        assert size <= decompressed_size_bound(codec, memoryview(compress(codec, plain))) < MAX_DECOMPRESSED_BYTES


@pytest.mark.parametrize("codec", CODECS[1:])
@pytest.mark.parametrize("rest", [b"\0", bytes(4), b"\1" * 20])
def test_bytes_after_the_compressed_data_are_refused(codec, rest):
    with pytest.raises(InvalidBatch, match="unreadable"):
        stored(three(codec, compression=lambda plain: compress(Compression(codec), plain) + rest))


def test_bytes_after_an_lz4_frame_of_very_many_blocks_are_refused():
    def in_single_bytes(plain):
        return LZ4_PLAIN_HEADER + b"".join(b"\1\0\0\x80%c" % byte for byte in plain) + bytes(4)

    records = [Record(NOW_MS, value=bytes(BLOCKS_MAX))]
    assert stored(Batch(records, LZ4, compression=in_single_bytes)).record_count == 1
    with pytest.raises(InvalidBatch, match="after its frame"):
        stored(Batch(records, LZ4, compression=lambda plain: in_single_bytes(plain) + bytes(4)))
