"""When tiered records expire, which objects are unused, and whether a local log fits the store. Pure functions.

Only the pointer counts for all of these, never an object that merely exists.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence

from ..config import LogConfig
from ..model import LeaderEpoch, Offset
from ..partition.partition_log import PartitionLog
from ..remote_pointer import RemotePart, RemotePointer
from ..segment.segment import SegmentFacts
from .part import PartName

# --- retention --------------------------------------------------------------------------------------------------------


class Retention:
    """The limits of a whole log at one time. ``tail_bytes`` are those of its local records above the remote end."""

    def __init__(self, pointer: RemotePointer, config: LogConfig, tail_bytes: int, now_ms: int) -> None:
        self._pointer = pointer
        limits_size, limits_age = config.retention_bytes, config.retention_ms
        self._old_ms = now_ms - limits_age if config.deletes and limits_age is not None else None
        self._kept_bytes = limits_size if config.deletes else None
        self._tail_bytes = tail_bytes

    def is_kept_by_age(self, part: RemotePart) -> bool:
        """Return whether a part, or any part of a group, is young enough."""
        return self._old_ms is None or part.age_ms >= self._old_ms

    def is_kept_by_size(self, part: RemotePart) -> bool:
        """Return whether the records after a part or a group are fewer than ``retention.bytes``."""
        assert self._pointer.newest is not None
        after_bytes = self._pointer.newest.total_bytes - part.total_bytes + self._tail_bytes
        return self._kept_bytes is None or after_bytes < self._kept_bytes

    @property
    def is_oldest_due(self) -> bool:
        """Whether the oldest part has expired, or was trimmed."""
        oldest = self._pointer.oldest
        if oldest is None:
            return False
        is_trimmed = oldest.end_offset <= self._pointer.start_offset
        return is_trimmed or not self.is_kept_by_age(oldest) or not self.is_kept_by_size(oldest)

    def oldest_kept(
        self, first: Callable[[Offset, Callable[[RemotePart], bool]], RemotePart | None]
    ) -> RemotePart | None:
        """Return the first part that is kept. ``first`` returns the first matching part that ends above an offset."""
        by_size = first(self._pointer.start_offset, self.is_kept_by_size)
        offset = None if by_size is None else max(self._pointer.start_offset, by_size.start_offset)
        return None if offset is None else first(offset, self.is_kept_by_age)

    def start_in_tail(self, segments: Sequence[SegmentFacts], high_watermark: Offset) -> Offset | None:
        """Return the log start offset if all remote records have expired, and otherwise None. It needs no footer.

        Local segments then expire as in a log without remote storage, whether they were uploaded or not.
        """
        pointer = self._pointer
        if pointer.newest is not None and pointer.has_records:
            is_old = self._old_ms is not None and pointer.age_ms < self._old_ms
            if not is_old and self.is_kept_by_size(pointer.newest):
                return None
        start = max(pointer.start_offset, pointer.end_offset)
        tail = [each for each in segments if each.next_offset > start]
        after_bytes = sum(each.size_bytes for each in tail)
        for segment in tail:
            after_bytes -= segment.size_bytes
            age_ms = segment.largest_timestamp_ms
            is_old = self._old_ms is not None and age_ms is not None and age_ms < self._old_ms
            is_surplus = self._kept_bytes is not None and after_bytes >= self._kept_bytes
            if segment.next_offset > high_watermark or not segment.size_bytes or not (is_old or is_surplus):
                break
            start = segment.next_offset
        return start


# --- unused objects ---------------------------------------------------------------------------------------------------


def unused_parts(
    names: Iterable[PartName], pointer: RemotePointer, epoch: LeaderEpoch, indexed: Callable[[int], PartName | None]
) -> list[PartName]:
    """Return those objects that failed uploads have left, for the leader of ``epoch`` while it has no upload.

    ``indexed`` returns the part that the index has for a number. Each reason stays true for ever, so an old pointer
    cannot mislead. Expired parts are not among them: they wait for ``file.delete.delay.ms``.
    """
    kept = [name for name in names if name.number >= pointer.kept_number]
    objects = Counter(name.number for name in kept)
    return [
        name
        for name in kept
        if (name.number >= pointer.next_number and name.leader_epoch <= epoch)
        or (name.number < pointer.next_number and objects[name.number] > 1 and indexed(name.number) not in (name, None))
    ]


# --- replicas ---------------------------------------------------------------------------------------------------------


def continues_store(log: PartitionLog, pointer: RemotePointer) -> bool:
    """Return whether a log has every offset of the store, in the same epochs. If not, the store wins."""
    if log.log_end_offset < max(pointer.start_offset, pointer.end_offset):
        return False
    if pointer.end_epoch is None or not pointer.has_records:
        return True
    return log.epoch_of(Offset(pointer.end_offset - 1)) in (pointer.end_epoch, None)


def is_far_behind(log: PartitionLog, pointer: RemotePointer) -> bool:
    """Return whether a follower lacks more than the newest part, so that it should begin at the remote end."""
    if pointer.newest is None or not pointer.has_records:
        return False
    return log.log_end_offset < max(pointer.newest.start_offset, pointer.restored_end)
