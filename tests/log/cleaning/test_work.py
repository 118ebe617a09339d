"""The work of compaction follows the keys and the changes, not the size of the log."""

import pytest

from ottla.log.batch import rebuilding
from ottla.log.batch.records import RecordBatch
from ottla.log.cleaning import cleaner
from ottla.log.cleaning.cleaning_plan import SMALL_SEGMENT_BYTES, groups_by_size
from ottla.log.cleaning.compaction import CleanedTransactions
from ottla.log.cleaning.key_map import BYTES_PER_KEY
from ottla.log.config import LogConfig
from ottla.log.model import LeaderEpoch, Offset, ProducerId
from ottla.log.segment.segment import SegmentFacts
from ottla.log.segment.txn_index import AbortedTransaction
from tests.helpers.memory import peak_bytes
from tests.log.builders import PARTITION, TOPIC_ID, batch, whole
from tests.log.cleaning.compacting import clean, make
from tests.log.housekeeping import drive, log_cleaner_of, manager_of, records_of
from tests.simulation.crashing_storage import CrashingStorage

MB = 1 << 20


def compacted(keys: list[int], keys_max: int, segment_bytes: int):
    """Return a log with these keys in batches of ten, and the totals of its cleaner, once it rests."""
    storage = CrashingStorage()
    manager = manager_of(storage)
    config = LogConfig(cleanup_policy=frozenset({"compact"}), segment_bytes=segment_bytes, min_cleanable_dirty_ratio=0)
    log = manager.get_or_create(PARTITION, TOPIC_ID, config)
    for start in range(0, len(keys), 10):
        log.append_as_leader(make([(b"%04d" % key, b"v") for key in keys[start : start + 10]]).buffer, LeaderEpoch(0))
    log._segments.roll()
    log.sync()
    cleaning = log_cleaner_of(manager, storage, lambda log: log.log_end_offset, memory_bytes=keys_max * BYTES_PER_KEY)
    drive(cleaning.clean())
    assert log.first_dirty_offset == len(keys)
    return log, cleaning.tally


@pytest.mark.parametrize("segment_bytes", [500, MB])
def test_a_log_that_loses_nothing_is_not_written(segment_bytes: int) -> None:
    _, totals = compacted(list(range(200)), 105, segment_bytes)
    assert (totals.cleanings, totals.cleaned.written_bytes) == (2, 0)


def test_only_the_segment_that_loses_a_record_is_written(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cleaner, "PIECE_BYTES", 300)
    log, totals = compacted([*range(199), 75], 105, 1000)
    assert totals.cleaned.written_bytes == log.segments[1].size_bytes
    assert [each.offset for each in records_of(whole(log))] == [*range(75), *range(76, 200)]


@pytest.mark.parametrize(
    ("sizes", "groups"),
    [
        ([100] * 5, [5]),
        ([MB, 100], [2]),
        ([8 * MB, 2 * MB, 100, 100], [1, 1, 2]),
        ([4 * MB, 2 * MB, 2 * MB], [3]),
        ([100, 100, SMALL_SEGMENT_BYTES, SMALL_SEGMENT_BYTES, 100, 100], [2, 1, 1, 2]),
    ],
)
def test_only_small_segments_are_merged(sizes: list[int], groups: list[int]) -> None:
    segments = [SegmentFacts(Offset(at), Offset(at + 1), size, None) for at, size in enumerate(sizes)]
    assert groups_by_size(segments, 1 << 30) == groups


def test_a_batch_is_found_among_many_aborted_transactions() -> None:
    ranges = [(start, start + 1) for start in range(0, 60, 2) if start % 6]  # pairs of them are adjacent
    aborted = (AbortedTransaction(ProducerId(1), *map(Offset, (*each, 0))) for each in ranges)
    transactions = CleanedTransactions(aborted)
    for offset in range(62):
        stored = RecordBatch.parse(batch(producer=(1, 0, 0), transactional=True, base_offset=offset))
        assert transactions.is_aborted(stored) == any(offset in each for each in ranges)


@pytest.mark.slow
def test_a_batch_of_many_records_needs_little_memory_for_each(monkeypatch: pytest.MonkeyPatch) -> None:
    stored = [make([(b"%d" % (number % 1500), None if number % 7 else b"") for number in range(2000)])]
    expected = bytes(clean(stored)[0].buffer)
    monkeypatch.setattr(rebuilding, "LISTED_SPANS_MAX", 10)
    (kept,) = clean(stored)
    assert bytes(kept.buffer) == expected
    assert peak_bytes(lambda: clean(stored)) < 8 * stored[0].size_bytes


def test_the_spans_of_a_large_batch_can_be_indexed(monkeypatch: pytest.MonkeyPatch) -> None:
    stored = make([(b"%d" % number, b"v") for number in range(30)])
    _, listed = rebuilding.spans_of(stored)
    monkeypatch.setattr(rebuilding, "LISTED_SPANS_MAX", 10)
    _, spans = rebuilding.spans_of(stored)
    assert (spans[7], spans[3:20], spans[-1], len(spans)) == (listed[7], listed[3:20], listed[-1], 30)
