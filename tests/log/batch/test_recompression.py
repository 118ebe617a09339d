"""A batch with another codec keeps its records, times, producer and offsets."""

import pytest

from ottla.log.batch.batch_format import CRC_START, HEADER_SIZE, PREFIX_SIZE
from ottla.log.batch.checksum import crc32c
from ottla.log.batch.compression import Compression, compress
from ottla.log.batch.rebuilding import recompressed
from ottla.log.batch.records import RecordBatch
from ottla.log.errors import InvalidBatch

from ..builders import batch

FIELDS = (
    "base_offset",
    "base_sequence",
    "base_timestamp",
    "last_offset_delta",
    "leader_epoch",
    "max_timestamp",
    "producer_epoch",
    "producer_id",
    "record_count",
)


@pytest.mark.parametrize("codec", list(Compression))
@pytest.mark.parametrize("sent", list(Compression))
def test_only_the_codec_changes(sent: Compression, codec: Compression) -> None:
    data = batch(20, value=b"abc" * 50, producer=(7, 2, 40), compression=sent, timestamps=(5, 9, 6))
    stored = recompressed(data, codec)
    before, after = RecordBatch.parse(data), RecordBatch.parse(stored)
    after.verify_crc()
    assert after.compression is codec
    assert after.size_bytes == len(stored)
    assert [getattr(after, name) for name in FIELDS] == [getattr(before, name) for name in FIELDS]
    assert list(after.records()) == list(before.records())
    assert (stored is data) == (sent is codec), "a batch that is right already is not copied"


@pytest.mark.parametrize("position", [16, 22, 40, 70])
def test_a_damaged_batch_does_not_get_a_valid_checksum(position: int) -> None:
    data = bytearray(batch(3))
    data[position] ^= 0x47
    assert recompressed(data, Compression.LZ4) is data


def forged(records: bytes, count: int, codec: Compression) -> bytes:
    """Return a batch with a valid checksum whose records differ from its header."""
    data = bytearray(batch(count, compression=codec)[:HEADER_SIZE]) + records
    data[8:12] = (len(data) - PREFIX_SIZE).to_bytes(4, "big")
    data[17:CRC_START] = crc32c(data[CRC_START:]).to_bytes(4, "big")
    return bytes(data)


def test_records_that_cannot_be_decompressed_are_refused() -> None:
    with pytest.raises(InvalidBatch, match="unreadable"):
        recompressed(forged(b"no lz4 at all", 1, Compression.LZ4), Compression.ZSTD)


@pytest.mark.parametrize("sent", [Compression.NONE, Compression.GZIP])
def test_a_count_that_is_too_large_for_the_records_does_not_hide_behind_a_codec(sent: Compression) -> None:
    data = forged(compress(sent, b"\0" * 20), 1000, sent)
    with pytest.raises(InvalidBatch, match="1000 records do not fit into 20 bytes"):
        recompressed(data, Compression.ZSTD)
