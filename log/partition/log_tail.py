"""The end of a log that is not durable yet, and the choice between the two ways to make it so.

Small appends are copied into the data directory's journal (journal.py), where one sync serves all logs. Others are
synced in their segments, so that large batches are written only once. So is the first append after a crash, or after
the log was rolled, truncated or moved, because an entry of the journal can only continue what is durable. Neither way
waits for indexes, leader epochs or producer snapshots: recovery rebuilds these above the recovery point.
"""

from collections.abc import Callable, Sequence

from ..model import Buffer, Offset
from ..segment.segment import Segment
from ..segment.segments import SegmentList
from .durability import Durability
from .journal import Journal

JOURNALED_BYTES_MAX = 64 << 10
"""A log that has grown by more since its last commit is synced in its segments."""


class LogTail:
    """Use it on the event loop. While the call from ``begin_sync`` runs, no other commit of this log may begin.

    A commit covers the log up to its end at that moment. It counts only if ``cuts`` has not changed meanwhile.
    """

    def __init__(
        self, name: bytes, segments: SegmentList, durability: Durability, journal: Journal, durable_end: Offset
    ) -> None:
        self.durable_end = durable_end  # all records below it survive a power cut
        self.cuts = 0
        self.journal = journal
        self.name = name
        self._segments = segments
        self._durability = durability
        self._sync_records = durability.sync_records
        # Where the last commit has ended, and the bytes of the appends since then, unless they are too large.
        self._segment: Segment | None = None
        self._position = 0
        self._parts: list[bytes] = []
        self._size_bytes = 0

    def appended(self, parts: Sequence[Buffer], size_bytes: int) -> None:
        if self._segment is not None and self._size_bytes + size_bytes <= JOURNALED_BYTES_MAX:
            self._size_bytes += size_bytes
            for part in parts:
                self._parts.append(bytes(part))

    def is_held(self) -> bool:
        """Return whether no commit may begin, because the log is closed or about to move."""
        return self._durability.held or self._durability.closed

    def fits_journal(self) -> bool:
        active = self._segments.active
        return (
            self._segment is active
            and self._position + self._size_bytes == active.size_bytes
            and self.journal.has_room()
        )

    def add_to_journal(self) -> None:
        """Begin a commit, which ends with that of the journal. ``fits_journal`` must be true."""
        if self._parts:
            base = self._segments.active.base_offset
            self.journal.add(self.name, base, self._position, b"".join(self._parts), self._sync_records)
            self.restart()

    def begin_sync(self) -> Callable[[], bool]:
        """Begin a commit in the segments, and return its blocking call. If that returns False, call ``forget``."""
        self.restart()
        return self._sync_records

    def restart(self) -> None:
        """Let the journal continue the log at its end, up to which it is durable or being committed."""
        active = self._segment = self._segments.active
        self._position, self._parts, self._size_bytes = active.size_bytes, [], 0

    def forget(self) -> None:
        """Make the next commit sync the segments."""
        self._segment, self._parts, self._size_bytes = None, [], 0

    def committed(self, cuts: int, end: Offset) -> None:
        """Note the success of a commit that began with these values of ``cuts`` and of the log end offset."""
        if cuts == self.cuts and end > self.durable_end:
            self.durable_end = end

    def cut(self, durable_end: Offset) -> None:
        """Note that the log was truncated, and is durable up to this offset."""
        self.cuts += 1
        self.durable_end = durable_end
        self.forget()
