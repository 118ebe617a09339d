"""Runs the worked examples of retention and compaction in the reference, with the values that its pages have."""

import pytest

from ottla.log.config import LogConfig
from tests.log.builders import PARTITION, TOPIC_ID, batch, whole
from tests.log.cleaning.compacting import make
from tests.log.cleaning.keyed_batches import EPOCH
from tests.log.housekeeping import drive, inline, log_cleaner_of, manager_of, records_of
from tests.manual.worked_examples import example
from tests.simulation.crashing_storage import CrashingStorage


def log_and_cleaner(config, batches):
    storage = CrashingStorage()
    manager = manager_of(storage)
    log = manager.get_or_create(PARTITION, TOPIC_ID, config)
    for data in batches:
        log.append_as_leader(data, EPOCH)
    drive(manager.flush(inline))
    return log, log_cleaner_of(manager, storage, lambda log: log.log_end_offset)


def test_retention_deletes_a_segment_only_if_the_later_ones_reach_the_limit():
    *sizes, limit, kept = example(
        "guarantees.md",
        "segments of {}, {} and {} MB and `retention.bytes` of {} MB, only the first is deleted, and {} MB stay.",
    )
    unit = len(batch())  # a batch stands for a megabyte
    config = LogConfig(segment_bytes=max(sizes) * unit, retention_bytes=limit * unit)
    log, cleaner = log_and_cleaner(config, [batch()] * sum(sizes))
    assert [segment.size_bytes / unit for segment in log.segments] == sizes
    drive(cleaner.retain())
    assert (log.log_start_offset, log.size_bytes / unit) == (sizes[0], kept)


@pytest.mark.parametrize("is_idempotent", [False, True])
def test_compaction_keeps_the_newest_closed_record_of_each_key_and_the_active_segment(is_idempotent):
    keys = example(
        "guarantees.md",
        "a closed segment has `{}` at offset 0, `{}` at 1, `{}` at 2, and a tombstone of `{}` at 3, "
        "and the active segment has `{}` at 4.",
    )
    kept = example("guarantees.md", "a consumer gets the offsets {}, {} and {}, whichever producers wrote them.")
    records = [(key.encode(), None if offset == 3 else b"value") for offset, key in enumerate(keys)]
    sequence = 0 if is_idempotent else None
    batches = [make([record], sequence=sequence, producer=number).buffer for number, record in enumerate(records)]
    config = LogConfig(segment_bytes=sum(map(len, batches[:4])), cleanup_policy=frozenset({"compact"}))
    log, cleaner = log_and_cleaner(config, batches)
    assert [segment.base_offset for segment in log.segments] == [0, 4]
    drive(cleaner.clean())
    found = {record.offset: (record.key, record.value) for record in records_of(whole(log))}
    assert found == {offset: records[offset] for offset in kept}
