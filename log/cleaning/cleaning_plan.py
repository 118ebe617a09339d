"""Planning compaction and retention: whether a log is due, and which segments to clean, merge or delete.

Pure functions, after Kafka's LogCleanerManager.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from ..config import LogConfig
from ..model import Offset
from ..segment.index import INT32_MAX
from ..segment.segment import SegmentFacts

SMALL_SEGMENT_BYTES = 16 << 20
"""Only smaller segments are merged. Merging saves an open file, which does not justify copying more than this."""
TINY_SEGMENT_BYTES = 1 << 20
"""A segment up to this size is merged at once: copying it costs about as much as the syncs of a swap."""


@dataclass(frozen=True, slots=True)
class CleaningPlan:
    """The segments of a log that may be cleaned, and whether cleaning is due.

    Every key below ``first_dirty`` was unique at the last cleaning. ``cleanable`` is the number of segments, from the
    log's first, that may be cleaned. ``dirty`` is the number of those that have records at or above ``first_dirty``.
    """

    first_dirty: Offset
    cleanable: int
    dirty: int
    dirty_ratio: float
    is_due: bool


def plan_cleaning(
    segments: Sequence[SegmentFacts],
    config: LogConfig,
    *,
    first_dirty: Offset,
    high_watermark: Offset,
    now_ms: int,
) -> CleaningPlan:
    """Return the cleaning plan of a log. The last of ``segments`` is the active one.

    Whole segments below ``high_watermark`` and older than ``min_compaction_lag_ms`` may be cleaned. Cleaning is due
    when enough of their bytes are dirty, or when a dirty record is older than ``max_compaction_lag_ms`` (KIP-354). The
    first batch of a segment stands for its oldest record.
    """
    cleanable = _cleanable(segments, config, high_watermark, now_ms)
    dirty = [segment for segment in cleanable if segment.next_offset > first_dirty]
    dirty_bytes = sum(segment.size_bytes for segment in dirty)
    all_bytes = sum(segment.size_bytes for segment in cleanable)
    ratio = dirty_bytes / all_bytes if all_bytes else 0.0
    overdue = any(
        segment.first_timestamp_ms is not None and now_ms - segment.first_timestamp_ms > config.max_compaction_lag_ms
        for segment in dirty
    )
    is_due = bool(dirty) and (ratio > config.min_cleanable_dirty_ratio or overdue)
    return CleaningPlan(first_dirty, len(cleanable), len(dirty), ratio, is_due)


def _cleanable(
    segments: Sequence[SegmentFacts], config: LogConfig, high_watermark: Offset, now_ms: int
) -> list[SegmentFacts]:
    found: list[SegmentFacts] = []
    for segment in segments[:-1]:
        youngest = segment.age_timestamp_ms
        too_young = youngest is not None and now_ms - youngest < config.min_compaction_lag_ms
        if segment.next_offset > high_watermark or (config.min_compaction_lag_ms > 0 and too_young):
            break
        found.append(segment)
    return found


def groups_by_size(segments: Sequence[SegmentFacts], segment_bytes: int, span_ms: int | None = None) -> list[int]:
    """Return how many neighbouring segments to merge into each new one, in order.

    A new segment stays within ``segment_bytes``, and its offsets within the range of an index. Merging copies records
    that compaction would leave alone. So a segment is merged only once the segments after it together have as many
    bytes. Each time a record is copied, the size of its segment then at least doubles.

    Retention deletes a segment by its youngest record, so no new segment spans more time than ``span_ms``.
    """
    sizes: list[int] = []
    for run in _fitting_runs(segments, segment_bytes, span_ms):
        left_bytes, alone = sum(run), 0
        while alone < len(run) - 1 and run[alone] > max(TINY_SEGMENT_BYTES, left_bytes - run[alone]):
            left_bytes, alone = left_bytes - run[alone], alone + 1
        sizes += [1] * alone + [len(run) - alone]
    return sizes


def _fitting_runs(segments: Sequence[SegmentFacts], segment_bytes: int, span_ms: int | None) -> list[list[int]]:
    """Group small neighbouring segments that fit into one segment. Returns the sizes in each group."""
    runs: list[list[int]] = []
    total, base, begin_ms = 0, Offset(0), 0
    for segment in segments:
        fits = total + segment.size_bytes <= segment_bytes and segment.next_offset - base <= INT32_MAX
        fits = fits and (span_ms is None or (segment.age_timestamp_ms or 0) - begin_ms <= span_ms)
        if runs and fits and max(runs[-1][-1], segment.size_bytes) < SMALL_SEGMENT_BYTES:
            runs[-1].append(segment.size_bytes)
            total += segment.size_bytes
        else:
            runs.append([segment.size_bytes])
            total, base = segment.size_bytes, segment.base_offset
            begin_ms = segment.first_timestamp_ms or 0
    return runs


# --- retention --------------------------------------------------------------------------------------------------------
# Retention: which segments of a log to delete by age, by size, or below the log start offset. Pure functions.


def expired_count(
    segments: Sequence[SegmentFacts],
    config: LogConfig,
    *,
    now_ms: int,
    log_start_offset: Offset,
    high_watermark: Offset,
) -> int:
    """Return how many segments to delete, from the first on (Kafka's UnifiedLog.deleteOldSegments).

    Only whole segments below ``high_watermark`` are deleted. If the result covers all segments, the caller must start a
    new one first.

    A segment is deleted by age once its youngest record is older than ``retention_ms``, and by size while the segments
    after it have at least ``retention_bytes``. Segments below the log start offset are deleted whatever the policy is.
    Unlike in Kafka, a record is no older than its arrival.
    """
    excess = _excess_bytes(segments, config)
    count = 0
    for segment in segments:
        if segment.next_offset > high_watermark or not segment.size_bytes:
            break
        too_many = excess is not None and excess >= segment.size_bytes
        if not (segment.next_offset <= log_start_offset or too_many or _is_too_old(segment, config, now_ms)):
            break
        if excess is not None:
            excess -= segment.size_bytes
        count += 1
    return count


def offloaded_count(
    segments: Sequence[SegmentFacts],
    config: LogConfig,
    *,
    log_start_offset: Offset,
    uploaded_end: Offset,
    age_ms: Callable[[int], int],
    is_disk_full: bool,
) -> int:
    """Return how many of a tiered log's oldest segments to delete from the local disk.

    Segments below the log start offset are deleted. So are closed ones below ``uploaded_end``, if they exceed local
    retention or the disk is full. ``age_ms(index)`` returns the time since that segment's last append.
    """
    after_bytes = sum(segment.size_bytes for segment in segments)
    for number, segment in enumerate(segments):
        after_bytes -= segment.size_bytes
        if not segment.size_bytes:
            return number
        if segment.next_offset <= log_start_offset:
            continue
        if segment.next_offset > uploaded_end or number == len(segments) - 1:
            return number
        is_surplus = config.local_retention_bytes is not None and after_bytes >= config.local_retention_bytes
        limit_ms = config.local_retention_ms
        if not (is_surplus or is_disk_full or (limit_ms is not None and age_ms(number) >= limit_ms)):
            return number
    return len(segments)


def _excess_bytes(segments: Sequence[SegmentFacts], config: LogConfig) -> int | None:
    if not config.deletes or config.retention_bytes is None:
        return None
    return sum(segment.size_bytes for segment in segments) - config.retention_bytes


def _is_too_old(segment: SegmentFacts, config: LogConfig, now_ms: int) -> bool:
    if not config.deletes or config.retention_ms is None or segment.age_timestamp_ms is None:
        return False
    return now_ms - segment.age_timestamp_ms > config.retention_ms
