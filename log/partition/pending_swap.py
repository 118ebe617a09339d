"""Replacing segments of an open log by a cleaned one. swap.py finishes the same steps after a crash."""

from collections.abc import Sequence
from pathlib import Path

from ..environment.storage import Storage
from ..segment.segment import Segment
from ..segment.segment_names import SWAP
from ..segment.segments import SegmentList
from .data_directory import DataDirectory
from .swap import is_compacted, mark_compacted


class PendingSwap:
    """The cleaned segment of one log between ``prepare`` and ``finish``."""

    def __init__(self, storage: Storage, directory: Path, shared: DataDirectory, segments: SegmentList) -> None:
        self._storage = storage
        self._directory = directory
        self._shared = shared
        self._segments = segments
        self.segment: Segment | None = None  # renamed on disk to replace others, but not yet in the log
        self._abandoned: Segment | None = None  # its files may still exist, or exist again after a power cut

    def prepare(self, old: Sequence[Segment], new: Segment) -> bool:
        """Rename the new segment for the swap. See ``PartitionLog.prepare_swap``."""
        held = tuple(self._segments)
        if old[0] not in held or old[-1] not in held[:-1] or old[-1].next_offset != new.next_offset:
            return False
        with self._shared.guarded():
            self._forget_abandoned()
            if not is_compacted(self._storage, self._directory):
                mark_compacted(self._storage, self._directory)
            new.rename(SWAP)
        self.segment = new
        return True

    def finish(self, old: Sequence[Segment], new: Segment) -> bool:
        """Replace the old segments. See ``PartitionLog.swap``."""
        if self.segment is not new:
            return False
        self.segment = None
        with self._shared.guarded(fatal=True):
            self._segments.replace(old, new)
        return True

    def abandon(self, new: Segment) -> None:
        """Keep the old segments. See ``PartitionLog.abandon_swap``."""
        if self.segment is new:
            new.close()
            self.segment, self._abandoned = None, new

    def forget(self) -> None:
        """Delete the prepared segment. Otherwise it could bring back truncated records, now or at the next start."""
        self._forget_abandoned()
        swap, self.segment = self.segment, None
        if swap is not None:
            swap.delete()
            self._storage.sync_directory(self._directory)

    def _forget_abandoned(self) -> None:
        if self._abandoned is not None:
            self._abandoned.delete()
            self._storage.sync_directory(self._directory)
            self._abandoned = None
