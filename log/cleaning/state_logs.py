"""When to compact a state log, which its owner replays from the beginning: a coordinator's log, or a changelog.

Its replay must cost what is live. Kafka's rules leave two kinds of history in it, and each has a remedy here:

* The active segment is never compacted. So it is rolled as soon as it would make a compaction due. The dirty ratio
  still applies, so a large state is rewritten only after about as many new bytes.
* Markers and tombstones that have outlived a compaction count as clean, and so put off the next one. So the clean
  segments are sampled, and are compacted again if that would remove much of them.
"""

from collections.abc import Iterator, Sequence

from ..batch.rebuilding import spans_of
from ..batch.records import RecordBatch, batches_in
from ..config import LogConfig
from ..segment.segment import Segment, SegmentFacts, offset_after
from .cleaning_plan import CleaningPlan
from .compaction import CompactionRules

SAMPLES, SAMPLE_BYTES = 16, 4096
SAMPLE_INTERVAL_S = 300.0
IDLE_SAMPLE_INTERVAL_MS = 86_400_000
"""Other compacted logs are sampled too, since they would keep their tombstones for as long as they are idle."""
EXPIRED_SHARE_MIN = 0.3
COMMIT_RETENTION_MS = 600_000
"""How long commit markers stay for a replica that is out of sync. After a longer absence, it copies the log again."""


def is_roll_due(segments: Sequence[SegmentFacts], config: LogConfig, plan: CleaningPlan) -> bool:
    """Return whether to roll the last of ``segments``, because a compaction would then be due."""
    if config.early_roll_bytes is None or segments[-1].size_bytes < config.early_roll_bytes:
        return False
    if plan.cleanable < len(segments) - 1:  # an open transaction or min.compaction.lag.ms would block the new one too
        return False
    dirty_bytes = sum(each.size_bytes for each in segments if each.next_offset > plan.first_dirty)
    return dirty_bytes > config.min_cleanable_dirty_ratio * sum(each.size_bytes for each in segments)


def sample_positions(segments: Sequence[Segment]) -> Iterator[tuple[Segment, int]]:
    """Yield about SAMPLES positions that are spread evenly over the bytes of ``segments``."""
    step = max(SAMPLE_BYTES, sum(segment.size_bytes for segment in segments) // SAMPLES)
    position = step // 2
    for segment in segments:
        while position < segment.size_bytes:
            yield segment, position
            position += step
        position -= segment.size_bytes


def read_sample(segment: Segment, position: int) -> bytes:
    """Return whole batches near ``position``, or none if the segment has left its log. Raises CorruptLog, OSError."""
    if segment.closed:
        return b""
    indexed = segment.index.batch_not_above(position)
    offset = segment.base_offset if indexed is None else indexed.last_offset
    data = segment.read(offset, SAMPLE_BYTES, segment.next_offset)
    if 0 < len(data) < SAMPLE_BYTES // 2:  # a large batch follows, which is what most of these bytes are
        data += segment.read(offset_after(data), SAMPLE_BYTES, segment.next_offset)
    return data


def expired_share(sample: bytes, rules: CompactionRules) -> float:
    """Estimate the share of these compacted batches that another compaction would remove. Raises CorruptBatch."""
    batches, expired_bytes = list(batches_in(sample)), 0
    for batch in batches:
        batch.verify_crc()
        rules.transactions.note_marker(batch)
    for batch in batches:
        expired_bytes += _expired_bytes(batch, rules) if batch.record_count else 0
    return expired_bytes / max(SAMPLE_BYTES, len(sample))


def _expired_bytes(batch: RecordBatch, rules: CompactionRules) -> int:
    has_expired = batch.delete_horizon_ms is not None and rules.has_passed(batch.delete_horizon_ms)
    if batch.is_control:
        is_needed = batch.producer_id is None or rules.transactions.end(batch)
        return batch.size_bytes if not is_needed and (has_expired or rules.removes_at_once(batch)) else 0
    tombstones = sum(span.is_tombstone for span in spans_of(batch)[1]) if has_expired and rules.is_read(batch) else 0
    if tombstones < batch.record_count:
        rules.transactions.note_kept(batch)
    return batch.size_bytes * tombstones // batch.record_count
