"""Detects that compaction has removed tombstones which a reader needed. No I/O.

A gap in a compacted log is no sign of that: a new reader never gets the records whose tombstones are gone. So a fetch
below removed tombstones returns their times (``RemovedTombstones``), and a reader has missed one in two cases:

* It has continued at a committed offset, and the removal came after the commit.
* It has been reading since before compaction removed the records that the tombstones delete.

A reader at the start of the log has nothing that a tombstone could delete.
"""

from ottla.log.model import Offset, RemovedTombstones, TopicPartition

from ..errors import OttlaError


class TombstonesMissed(OttlaError):
    """Compaction has removed tombstones that the consumer had not read, so its table may still have deleted keys."""

    code = "OTTLA-TOMBSTONES-MISSED"


class TombstoneCheck:
    """What one partition's reader may have read, and since when."""

    __slots__ = ("_is_resumed", "_read_below", "since_ms", "unchecked_offset")

    def __init__(self) -> None:
        self.restart(None)

    def restart(self, since_ms: int | None) -> None:
        """Treat the reader as a new one."""
        self.since_ms = since_ms  # None until its first response
        self._is_resumed = False
        self._read_below = 0  # the highest position from which it has moved back
        # The committed offset, until a response has passed the check. Committing it again would hide a removal.
        self.unchecked_offset: Offset | None = None

    def resume(self, offset: Offset, committed_ms: int | None) -> None:
        """Note that the reader continues at an offset that was committed at this time, if that is known."""
        self.since_ms, self._is_resumed, self.unchecked_offset = committed_ms, committed_ms is not None, offset

    def seek_from(self, position: Offset | None) -> None:
        self._read_below = max(self._read_below, position or 0)

    def has_missed(self, fetch_offset: int, removed: RemovedTombstones) -> bool:
        if self.since_ms is None or max(fetch_offset, self._read_below) >= removed.below:
            return False
        return self.since_ms < (removed.removed_ms if self._is_resumed else removed.compacted_ms)


def tombstones_missed(key: TopicPartition, offset: int, removed: RemovedTombstones) -> TombstonesMissed:
    """Build the error for a reader at ``offset``."""
    return TombstonesMissed(
        f"{key}: compaction has removed tombstones below offset {removed.below} while this reader was at {offset}, so "
        "a table or cache that it keeps may still have deleted keys. Tombstones stay only for delete.retention.ms if "
        "the topic sets it, or if the reader has no group.",
        hint="Empty that table and read from the start, or continue without these deletions: seek, or ottla group seek "
        f"GROUP --to earliest, or --to {key.topic}:{key.partition}:{offset}.",
    )
