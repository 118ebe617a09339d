"""Batches of a backup in another cluster keep their records, and lose all traces of their producers."""

import pytest

from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.compression import Compression
from ottla.log.batch.markers import Marker, build_marker
from ottla.log.batch.rebuilding import in_epoch, restored
from ottla.log.batch.records import RecordBatch, batches_in, stamp
from ottla.log.errors import CorruptBatch


def stored(offset: int, *, transactional: bool = True, producer: int | None = 7) -> RecordBatch:
    builder = BatchBuilder(Compression.LZ4)
    for number in range(3):
        builder.append(b"k", b"v%d" % number, timestamp_ms=1_000 + number, headers=(("h", b"x"),))
    data = bytearray(
        builder.build() if producer is None else builder.build(producer, 2, 30, transactional=transactional)
    )
    stamp(data, offset, 9)
    return RecordBatch.parse(data)


@pytest.mark.parametrize("transactional", [False, True])
def test_records_stay_and_the_producer_goes(transactional: bool) -> None:
    before = stored(50, transactional=transactional)
    after = RecordBatch.parse(restored(before, is_committed=True))
    after.verify_crc()
    assert list(after.records()) == list(before.records())
    assert (after.producer_id, after.producer_epoch, after.base_sequence) == (None, None, None)
    assert not after.is_transactional
    assert after.compression is Compression.LZ4


def test_a_batch_without_a_producer_is_not_copied() -> None:
    before = stored(50, producer=None)
    assert restored(before, is_committed=True) is before.buffer


def test_what_was_not_committed_leaves_a_gap() -> None:
    marker = bytearray(build_marker(Marker(7, 2, commits=True, coordinator_epoch=0), 1_000))
    stamp(marker, 53, 9)
    for before, committed in ((stored(50), False), (RecordBatch.parse(marker), True)):
        after = RecordBatch.parse(restored(before, is_committed=committed))
        after.verify_crc()
        assert (after.base_offset, after.next_offset) == (before.base_offset, before.next_offset)
        assert (after.record_count, after.producer_id, after.attributes) == (0, None, 0)
        assert list(after.records()) == []


def test_all_batches_get_the_epoch_of_their_new_leader() -> None:
    data = b"".join(bytes(stored(offset).buffer) for offset in (50, 53))
    stamped = list(batches_in(in_epoch(data, 3)))
    for batch in stamped:
        batch.verify_crc()
    assert [(batch.base_offset, batch.leader_epoch) for batch in stamped] == [(50, 3), (53, 3)]
    with pytest.raises(CorruptBatch):
        in_epoch(data[:-1], 3)
