"""Decides when tiered records expire, which objects are unused, and whether a local log continues the remote one.

The partition's RemotePointer alone decides which parts belong to the log, not the objects that the store has.
"""

from collections.abc import Callable, Collection, Sequence

from msgspec.structs import replace

from ..config import LogConfig
from ..model import LeaderEpoch, Offset
from ..partition.partition_log import PartitionLog
from ..remote_pointer import RemotePart, RemotePointer
from ..segment.segment import SegmentFacts
from .part import Footer, PartName

PARTS_AT_ONCE = 8
"""The most parts of a partition that are uploaded before its pointer is updated."""

# --- retention --------------------------------------------------------------------------------------------------------


class Retention:
    """Evaluates a tiered log's retention limits at ``now_ms``. ``tail_bytes`` is the size not yet uploaded."""

    def __init__(self, pointer: RemotePointer, config: LogConfig, tail_bytes: int, now_ms: int) -> None:
        self._pointer = pointer
        limits_size, limits_age = config.retention_bytes, config.retention_ms
        self._old_ms = now_ms - limits_age if config.deletes and limits_age is not None else None
        self._kept_bytes = limits_size if config.deletes else None
        self._tail_bytes = tail_bytes

    def is_kept_by_age(self, part: RemotePart) -> bool:
        """Return whether a part, or any part in a group of parts, is still within ``retention.ms``."""
        return self._old_ms is None or part.age_ms >= self._old_ms

    def is_kept_by_size(self, part: RemotePart) -> bool:
        """Return whether ``retention.bytes`` keeps ``part``, because the newer records alone are below that limit."""
        assert self._pointer.newest is not None
        after_bytes = self._pointer.newest.total_bytes - part.total_bytes + self._tail_bytes
        return self._kept_bytes is None or after_bytes < self._kept_bytes

    @property
    def is_oldest_due(self) -> bool:
        """Whether the oldest part has expired by age or size, or lies entirely below the log start offset."""
        oldest = self._pointer.oldest
        if oldest is None:
            return False
        is_trimmed = oldest.end_offset <= self._pointer.start_offset
        return is_trimmed or not self.is_kept_by_age(oldest) or not self.is_kept_by_size(oldest)

    def oldest_kept(
        self, first: Callable[[Offset, Callable[[RemotePart], bool]], RemotePart | None]
    ) -> RemotePart | None:
        """Return the oldest part that neither retention limit deletes, or None.

        ``first(offset, test)`` must return the first part that ends above ``offset`` and passes ``test``.
        """
        by_size = first(self._pointer.start_offset, self.is_kept_by_size)
        offset = None if by_size is None else max(self._pointer.start_offset, by_size.start_offset)
        oldest = self._pointer.oldest
        if by_size is not None and oldest is not None and self.is_kept_by_age(oldest):
            # No part has arrived before the oldest one. After a restore, only the pointer has that time.
            return replace(by_size, age_ms=max(by_size.age_ms, oldest.age_ms))
        return None if offset is None else first(offset, self.is_kept_by_age)

    def start_in_tail(self, segments: Sequence[SegmentFacts], high_watermark: Offset) -> Offset | None:
        """Return the new log start offset if all remote records have expired, or else None. Needs no remote reads.

        Local segments then expire as in a log without remote storage, whether they were uploaded or not.
        """
        pointer = self._pointer
        if pointer.newest is not None and pointer.has_records:
            is_old = self._old_ms is not None and pointer.age_ms < self._old_ms
            if not is_old and self.is_kept_by_size(pointer.newest):
                return None
        start = pointer.uploaded_end
        tail = [each for each in segments if each.next_offset > start]
        after_bytes = sum(each.size_bytes for each in tail)
        for segment in tail:
            after_bytes -= segment.size_bytes
            age_ms = segment.age_timestamp_ms
            is_old = self._old_ms is not None and age_ms is not None and age_ms < self._old_ms
            is_surplus = self._kept_bytes is not None and after_bytes >= self._kept_bytes
            if segment.next_offset > high_watermark or not segment.size_bytes or not (is_old or is_surplus):
                break
            start = segment.next_offset
        return start


# --- unused objects ---------------------------------------------------------------------------------------------------


def is_next_part(footer: Footer, pointer: RemotePointer) -> bool:
    """Return whether the part with this footer continues the remote log that ``pointer`` describes."""
    pointer = replace(pointer, start_offset=max(pointer.start_offset, footer.log_start_offset))
    if footer.part.number != pointer.next_number or not pointer.is_continued_at(footer.part.start_offset):
        return False
    if pointer.newest is None or not footer.index:
        return not footer.index and not pointer.has_records
    return not pointer.is_detached and PartName.of(footer.index[-1]) == PartName.of(pointer.newest)


def is_out_of_date(later: Collection[PartName], pointer: RemotePointer, epoch: LeaderEpoch) -> bool:
    """Return whether ``later``, the remote parts that the pointer lacks, prove that the metadata was rolled back.

    A power cut or an unclean election can also leave such parts, but only those of one upload in an earlier epoch.
    """
    return any(each.number >= pointer.next_number + PARTS_AT_ONCE or each.leader_epoch >= epoch for each in later)


# --- replicas ---------------------------------------------------------------------------------------------------------


def continues_store(log: PartitionLog, pointer: RemotePointer) -> bool:
    """Return whether a local log reaches the end of the uploaded records, and has the same leader epoch there."""
    if log.log_end_offset < pointer.uploaded_end:
        return False
    if pointer.end_epoch is None or not pointer.has_records:
        return True
    return log.epoch_of(Offset(pointer.end_offset - 1)) in (pointer.end_epoch, None)


def is_far_behind(log: PartitionLog, pointer: RemotePointer) -> bool:
    """Return whether a follower should restart its log from the remote store instead of fetching the gap.

    That is so if its log ends before the newest part, or before the end of the parts restored from another topic.
    """
    if pointer.newest is None or not pointer.has_records:
        return False
    return log.log_end_offset < max(pointer.newest.start_offset, pointer.restored_end)
