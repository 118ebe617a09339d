"""A partition's follower in one leader epoch: creates its fetches, and decides what to do with the responses.

No I/O.
"""

from collections.abc import Callable
from typing import NamedTuple

from ottla.log.model import BrokerId, LeaderEpoch, Offset, OffsetAndEpoch, TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, FetchResult


class FollowerStep(NamedTuple):
    """The steps of a follower after a leader's response, in the order of the fields."""

    start_anew_at: Offset | None = None  # drop the whole log: all of it is below the start of the leader's log
    truncate_to: Offset | None = None  # truncate the log here first
    append: bool = False  # then append the response's batches to disk
    high_watermark: Offset | None = None  # set after the append, at most to the log's end
    log_start: Offset | None = None  # then raise the log start, at most to the high watermark
    wait: bool = False  # nothing can be done until the metadata or the leader changes


class PartitionFollower:
    """Follows ``leader`` in ``leader_epoch``. It has no position of its own: the log's end is the position."""

    def __init__(self, *, topic_id: TopicId, partition: int, leader: BrokerId, leader_epoch: LeaderEpoch) -> None:
        self.topic_id = topic_id
        self.partition = partition
        self.leader = leader
        self.leader_epoch = leader_epoch
        self.reported_log_start: Offset | None = None  # in the last fetch
        self._asked_at: int | None = None  # offset of the last fetch
        self._asked_again_at: int | None = None  # data from this offset on may arrive twice

    def ask(
        self,
        log_end: Offset,
        last_epoch: LeaderEpoch | None,
        max_bytes: int,
        log_start: Offset = Offset(0),  # noqa: B008
        *,
        damaged: bool = False,
    ) -> FetchPartition:
        """Return the next fetch of this partition.

        It acknowledges everything below ``log_end``, and reports that deleted records below ``log_start`` never
        come back. ``damaged`` reports that the last response was damaged.
        """
        self.reported_log_start = log_start
        self.note_position(log_end)
        return FetchPartition(
            topic_id=self.topic_id,
            partition=self.partition,
            fetch_offset=log_end,
            current_leader_epoch=self.leader_epoch,
            last_fetched_epoch=last_epoch,
            max_bytes=max_bytes,
            log_start_offset=log_start,
            damaged=damaged,
        )

    def note_position(self, log_end: int) -> None:
        """Note that the next fetch names this offset."""
        if log_end == self._asked_at:
            self._asked_again_at = log_end
        self._asked_at = log_end

    def is_repeated(self, batches: memoryview, log_end: Offset) -> bool:
        """Return whether these batches are a second copy of what the log has.

        Two fetches can name the same offset, for example if the second one only reports a new log start. The leader may
        have sent the data before it reads the second fetch, and then sends it again.
        """
        again = self._asked_again_at
        if again is None or log_end <= again:
            return False
        self._asked_again_at = None  # responses come in order, so there is no third copy
        first = int.from_bytes(batches[:8], "big")  # a batch begins with its base offset
        return again <= first < log_end

    def answered(
        self,
        result: FetchResult,
        log_end: Offset,
        end_offset_for_epoch: Callable[[LeaderEpoch], OffsetAndEpoch | None],
    ) -> FollowerStep:
        """Decide what to do with the leader's response. ``end_offset_for_epoch`` is the method of the local log."""
        if result.error is not ErrorCode.NONE:
            start = result.log_start_offset
            is_below = result.error is ErrorCode.OFFSET_OUT_OF_RANGE and start is not None and log_end < start
            if is_below and result.leader_epoch == self.leader_epoch:
                return FollowerStep(start_anew_at=start)
            return FollowerStep(wait=True)
        if result.diverging is not None:
            return FollowerStep(truncate_to=self._common_end(result, log_end, end_offset_for_epoch))
        return FollowerStep(
            append=result.size > 0, high_watermark=result.high_watermark, log_start=result.log_start_offset
        )

    @staticmethod
    def _common_end(
        result: FetchResult,
        log_end: Offset,
        end_offset_for_epoch: Callable[[LeaderEpoch], OffsetAndEpoch | None],
    ) -> Offset:
        """Return the offset up to which the local log surely equals the leader's.

        This is never the high watermark (KIP-101). If the local log lacks the leader's epoch, it is truncated to the
        end of its largest epoch below that one. The next fetch then asks about this epoch, and so on until both logs
        have one in common (KIP-279).
        """
        diverging = result.diverging
        assert diverging is not None
        ours = end_offset_for_epoch(diverging.leader_epoch)
        if ours is None:
            return Offset(0)
        if ours.leader_epoch == diverging.leader_epoch:
            return min(ours.offset, diverging.end_offset, log_end)
        return min(ours.offset, log_end)
