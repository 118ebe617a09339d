"""The exact limits at which segments are compacted, deleted, or left to the remote store."""

import pytest

from ottla.log.cleaning.cleaning_plan import expired_count, offloaded_count, plan_cleaning
from ottla.log.config import LogConfig
from ottla.log.segment.segment import SegmentFacts

SEGMENTS = [
    SegmentFacts(0, 10, size_bytes=600, first_timestamp_ms=1000, age_timestamp_ms=2000),
    SegmentFacts(10, 20, size_bytes=200, first_timestamp_ms=3000, age_timestamp_ms=4000),
    SegmentFacts(20, 30, size_bytes=300, first_timestamp_ms=5000, age_timestamp_ms=6000),
]
NOW_MS = 10_000


def plan(*, first_dirty=0, high_watermark=30, **config):
    return plan_cleaning(
        SEGMENTS, LogConfig(**config), first_dirty=first_dirty, high_watermark=high_watermark, now_ms=NOW_MS
    )


def expired(*, start=0, high_watermark=30, **config):
    return expired_count(
        SEGMENTS, LogConfig(**config), now_ms=NOW_MS, log_start_offset=start, high_watermark=high_watermark
    )


def offloaded(*, start=0, uploaded_end=30, is_disk_full=False, **config):
    return offloaded_count(
        SEGMENTS,
        LogConfig(**config),
        log_start_offset=start,
        uploaded_end=uploaded_end,
        age_ms=lambda number: NOW_MS - SEGMENTS[number].age_timestamp_ms,
        is_disk_full=is_disk_full,
    )


# --- compaction ------------------------------------------------------------------------------------------------------


def test_only_closed_and_committed_segments_are_compacted():
    assert [plan(high_watermark=offset).cleanable for offset in (9, 10, 19, 20, 30)] == [0, 1, 1, 2, 2]


def test_a_segment_is_compacted_once_its_youngest_record_has_the_minimum_lag():
    assert [plan(min_compaction_lag_ms=lag).cleanable for lag in (8001, 8000, 6001, 6000, 1)] == [0, 1, 1, 2, 2]


def test_compaction_is_due_once_the_dirty_share_exceeds_the_ratio():
    assert [plan(first_dirty=offset).dirty_ratio for offset in (0, 9, 10, 20)] == [1, 1, 0.25, 0]
    assert [plan(first_dirty=10, min_cleanable_dirty_ratio=ratio).is_due for ratio in (0.25, 0.24)] == [False, True]


def test_compaction_is_due_once_a_dirty_record_exceeds_the_maximum_lag():
    assert [plan(first_dirty=10, max_compaction_lag_ms=lag).is_due for lag in (7000, 6999)] == [False, True]
    assert not plan(first_dirty=20, max_compaction_lag_ms=1).is_due


# --- retention -------------------------------------------------------------------------------------------------------


def test_a_segment_expires_once_the_later_ones_reach_the_size_limit():
    assert [expired(retention_bytes=limit) for limit in (2000, 501, 500, 301, 300, 1, 0)] == [0, 0, 1, 1, 2, 2, 3]


def test_a_segment_expires_once_its_youngest_record_exceeds_the_age_limit():
    assert [expired(retention_ms=limit) for limit in (None, 8000, 7999, 4000, 3999)] == [0, 0, 1, 2, 3]


def test_only_committed_segments_expire():
    assert [expired(retention_bytes=0, high_watermark=offset) for offset in (9, 10, 29, 30)] == [0, 1, 2, 3]


def test_without_the_delete_policy_only_segments_below_the_log_start_are_deleted():
    config = {"cleanup_policy": frozenset({"compact"}), "retention_bytes": 0, "retention_ms": 0}
    assert [expired(start=offset, **config) for offset in (9, 10, 25)] == [0, 1, 2]


# --- the local segments of a tiered log ------------------------------------------------------------------------------


@pytest.mark.parametrize("cause", [{"local_retention_bytes": 0}, {"local_retention_ms": 0}, {"is_disk_full": True}])
def test_only_closed_and_uploaded_segments_leave_the_disk(cause):
    assert [offloaded(uploaded_end=offset, **cause) for offset in (9, 10, 19, 20, 30)] == [0, 1, 1, 2, 2]


def test_uploaded_segments_stay_until_they_reach_a_local_limit():
    assert [offloaded(local_retention_bytes=limit) for limit in (None, 501, 500, 301, 300)] == [0, 0, 1, 1, 2]
    assert [offloaded(local_retention_ms=limit) for limit in (8001, 8000, 6001, 6000)] == [0, 1, 1, 2]


def test_segments_below_the_log_start_leave_the_disk_without_an_upload():
    assert [offloaded(start=offset, uploaded_end=0) for offset in (9, 10, 29, 30)] == [0, 1, 2, 3]
