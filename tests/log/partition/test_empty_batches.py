"""Reads for Kafka's clients pass over the batches without records that compaction and restores leave."""

import pytest

from ottla.log.batch.rebuilding import rebuilt
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.cleaning.scrub import check_read
from ottla.log.config import LogConfig
from ottla.log.environment.file_region import content_bytes
from ottla.log.errors import CorruptBatch
from ottla.log.partition.partition_log import PartitionLog

from ...simulation.crashing_storage import CrashingStorage
from ..builders import DIRECTORY, PARTITION, TOPIC_ID, HandClock, batch

LAYOUT = "r..r.......r.r.."
"""A batch of two offsets for each letter: with records, or empty."""


@pytest.fixture(params=["as written", "opened again"])
def log(request):
    storage, config = CrashingStorage(), LogConfig(segment_bytes=300, restore_backup="restored:1")

    def opened():
        named = {"topic_partition": PARTITION, "topic_id": TOPIC_ID}
        return PartitionLog.open(storage, DIRECTORY, config=config, clock=HandClock(), **named)

    log = opened()
    for number, kind in enumerate(LAYOUT):
        data = batch(2, base_offset=2 * number, epoch=0)
        log.append_as_follower(data if kind == "r" else rebuilt(RecordBatch.parse(data), b"", ()))
    assert log.segment_count > 3
    log._segments.roll()  # the active segment is empty
    if request.param == "opened again":
        log.close()
        log = opened()
    return log


def read(log, offset, max_bytes, end):
    data = content_bytes(log.read_without_empty(offset, max_bytes, end))
    return [(each.base_offset // 2, each.record_count) for each in batches_in(data)]


@pytest.mark.parametrize("max_bytes", [1, 150, 10_000])
def test_a_read_begins_with_the_next_batch_that_has_records(log, max_bytes):
    for offset in range(2 * LAYOUT.rindex("r") + 2):
        found = read(log, offset, max_bytes, log.log_end_offset)
        assert found[0][0] == LAYOUT.index("r", offset // 2)
        assert all(count == 2 for _, count in found)


@pytest.mark.parametrize("max_bytes", [1, 10_000])
def test_the_last_empty_batch_below_the_limit_lets_the_reader_advance(log, max_bytes):
    assert read(log, 8, max_bytes, 22) == [(10, 0)]
    assert read(log, 28, max_bytes, log.log_end_offset) == [(15, 0)]
    assert read(log, 22, max_bytes, 22) == []


def test_a_read_that_begins_in_a_gap_is_damage_only_in_a_log_without_gaps(log):
    later = log.read(6, 1, log.log_end_offset)
    check_read(later, 3, log.epochs, gaps=True)
    for offset, gaps in (3, False), (8, True):
        with pytest.raises(CorruptBatch):
            check_read(later, offset, log.epochs, gaps=gaps)
