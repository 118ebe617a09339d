"""The segments of one log, in order. The last one is the active one, to which batches are appended."""

from bisect import bisect_right
from collections import deque
from collections.abc import Iterator, Sequence
from pathlib import Path
from zlib import crc32

from ottla.common.failpoints import failpoint

from ..batch.records import RecordBatch
from ..batch.validation import INT64_MAX, rules_of
from ..config import LogConfig
from ..environment.storage import File, Storage
from ..model import Offset
from .segment import Segment
from .segment_names import DELETED


class SegmentList:
    """The segments of one log.

    Invariant: there is at least one segment, and each starts where the one before it ends. Only the methods that a
    sync uses, such as ``sync_above``, are called outside the event loop.
    """

    def __init__(self, storage: Storage, directory: Path, config: LogConfig, segments: Sequence[Segment]) -> None:
        assert segments
        self._storage = storage
        self._directory = directory
        self.config, self.rules = config, rules_of(config)
        self._segments = list(segments)
        self.active = self._segments[-1]  # the last segment; stored, because each append uses it about ten times
        self._names_unsynced = True
        self._sealed_unsynced = deque(segment for segment in self._segments if segment.indexes_unsynced)

    def __iter__(self) -> Iterator[Segment]:
        return iter(self._segments)

    def __len__(self) -> int:
        return len(self._segments)

    @property
    def start_offset(self) -> Offset:
        return self._segments[0].base_offset

    @property
    def last_written(self) -> Segment:
        """The active segment or, while that is empty, the one before it."""
        return self.active if self.active.size_bytes or len(self._segments) == 1 else self._segments[-2]

    def configure(self, config: LogConfig) -> None:
        self.config, self.rules, self.active.accepts_until_ms = config, rules_of(config), 0

    def containing(self, offset: Offset) -> Segment:
        """Return the segment that contains ``offset``, or would contain it."""
        return self._segments[max(0, bisect_right(self._segments, offset, key=_base_offset) - 1)]

    def from_offset(self, offset: Offset) -> Iterator[Segment]:
        """Yield the segment that contains ``offset``, and all later ones."""
        first = max(0, bisect_right(self._segments, offset, key=_base_offset) - 1)
        yield from self._segments[first:]

    def batch_start(self, offset: Offset) -> Offset:
        return self.containing(offset).batch_start(offset)

    def roll_if_needed(self, size_bytes: int, last_offset: Offset, newest_ms: int, now_ms: int) -> bool:
        """Start a new segment if the active one is too full or too old for an append; return whether it did.

        The arguments are the append's size, last offset and largest timestamp. After an OSError nothing has changed.
        """
        active, rules = self.active, self.rules
        if active.size_bytes == 0:  # an empty segment accepts a batch of any size
            return False
        if (
            active.has_capacity_for(size_bytes, last_offset, rules.segment_bytes)
            and active.index_bytes <= rules.segment_index_bytes
            and (-1 < newest_ms < active.accepts_until_ms or not self._is_old(newest_ms, now_ms))
        ):
            return False
        self._storage.admit_segments(self._directory, 1)
        if active.cut_unsynced:
            # This rare sync is awaited, because after a power failure the cut-off bytes could be back in this segment,
            # followed by the new one.
            active.sync()
        self.roll()
        return True

    def _is_old(self, newest_ms: int, now_ms: int) -> bool:
        """Return ``is_old``, and cache a negative result in ``accepts_until_ms`` so that appends can skip the check."""
        if self.is_old(newest_ms, now_ms):
            return True
        first_ms = self.active.first_timestamp_ms
        if first_ms is not None:
            self.active.accepts_until_ms = min(first_ms + self._span_ms_max(), INT64_MAX)
        return False

    def is_old(self, newest_ms: int, now_ms: int) -> bool:
        """Return whether the active segment would span too much time with a record of the timestamp ``newest_ms``.

        Retention and compaction work on whole segments, so this bounds how long an expired record can stay.
        """
        return self.active.spans_ms(newest_ms, now_ms) >= self._span_ms_max()

    def _span_ms_max(self) -> int:
        config = self.config
        limit_ms = config.roll_ms
        if config.segment_jitter_ms:  # differs by log and segment, so that many logs do not roll at the same time
            seed = f"{self._directory.name}/{self.active.base_offset}".encode()
            limit_ms -= crc32(seed) % (min(config.segment_jitter_ms, limit_ms) + 1)
        return max(1, limit_ms)

    def is_one_run(self, batches: list[RecordBatch], size_bytes: int) -> bool:
        """Return whether ``batches``, of ``size_bytes`` in total, continue the log without gaps within one segment."""
        expected, first = self.active.next_offset, batches[0]
        if len(batches) == 1:
            return first.base_offset == expected
        too_late_ms = first.max_timestamp + self.config.roll_ms
        for batch in batches:
            if batch.base_offset != expected or batch.max_timestamp >= too_late_ms:
                return False
            expected = batch.next_offset
        return self.active.has_capacity_for(size_bytes, batch.last_offset, self.config.segment_bytes)

    def runs(self, batches: Sequence[RecordBatch]) -> Iterator[list[RecordBatch]]:
        """Yield ``batches`` in runs that fit into one segment each. Append each run before requesting the next."""
        run: list[RecordBatch] = []
        run_bytes = 0
        for batch in batches:
            size = run_bytes + batch.size_bytes
            in_time = not run or batch.max_timestamp - run[0].max_timestamp < self.config.roll_ms
            if run and not (
                in_time and self.active.has_capacity_for(size, batch.last_offset, self.config.segment_bytes)
            ):
                yield run  # the append may roll; the next runs depend on the segment that is active then
                run, size = [], batch.size_bytes
            run.append(batch)
            run_bytes = size
        if run:
            yield run

    def truncate_to(self, offset: Offset) -> None:
        """Remove everything from ``offset`` on, which must be the start of a batch. At least one segment stays."""
        kept = bisect_right(self._segments, offset, key=_base_offset)
        if kept > 1 and self._segments[kept - 1].base_offset == offset:
            kept -= 1  # this segment would be empty
        self._drop(kept)
        self.active.accepts_until_ms = 0  # it may get another first timestamp
        self.active.truncate_to(offset)

    def reset_at(self, offset: Offset) -> None:
        """Remove everything, and start with an empty segment at ``offset``."""
        dropped = list(self._segments)
        for segment in reversed(dropped):
            segment.delete()
        # a power failure must not leave an old segment beside the new one
        self._storage.sync_directory(self._directory)
        self._segments = [self._new(offset)]
        self.active = self._segments[-1]

    def roll(self) -> None:
        """Start a new segment after the active one, which must not be empty. After an OSError nothing has changed."""
        active = self.active
        assert active.size_bytes > 0
        active.seal()
        self._segments.append(self._new(active.next_offset))
        self.active = self._segments[-1]
        self._sealed_unsynced.append(active)

    def detach_first(self, count: int) -> list[Segment]:
        """Remove the first ``count`` segments, never all, from the log and return them.

        Their files are renamed, and the next start deletes them if the caller does not. The lowest is renamed first, so
        that a crash leaves no gap.
        """
        assert 0 <= count < len(self._segments)
        gone: list[Segment] = []
        while len(gone) < count:
            # close it first, so that a sync in progress, which opens files by name, ignores the rename
            self._segments[0].close()
            self._segments[0].rename(DELETED)
            self._names_unsynced = True
            gone.append(self._segments.pop(0))
        return gone

    def replace(self, old: Sequence[Segment], new: Segment) -> None:
        """Replace the consecutive segments ``old`` by ``new``, which must be durable under its SWAP name.

        After a crash during this call, the next start finishes the replacement (swap.py).
        """
        first = self._segments.index(old[0])
        assert self._segments[first : first + len(old)] == list(old)
        assert first + len(old) < len(self._segments)
        assert (new.base_offset, new.next_offset) == (old[0].base_offset, old[-1].next_offset)
        for segment in old:
            segment.close()
            segment.rename(DELETED)
        new.rename("")
        self._segments[first : first + len(old)] = [new]

    def continue_in(self, directory: Path, files: Sequence[File]) -> None:
        """Use the copies of the segments in ``directory`` from now on. ``files`` has the open file of each."""
        self._directory = directory
        self._names_unsynced = True
        for segment, file in zip(self._segments, files, strict=True):
            segment.continue_in(directory, file)

    def note_names_changed(self) -> None:
        """Note that a file of the directory was replaced or removed, so that the next sync includes the directory."""
        self._names_unsynced = True

    def durable_up_to(self, end: Offset) -> Offset:
        """Return the largest offset up to ``end`` that a sync may report as durable.

        It stops before the first segment whose indexes could not be written, because recovery must not rely on them.
        """
        bases = (segment.base_offset for segment in tuple(self._segments)[:-1] if not segment.is_sealed)
        return min(end, min(bases, default=end))

    def without_txn_crc(self) -> list[Segment]:
        """Return the sealed segments whose transaction index needs a new CRC."""
        return [segment for segment in tuple(self._segments) if segment.aborted.lacks_crc and segment.is_sealed]

    def sync_indexes(self) -> None:
        """Sync the indexes of sealed segments, and write their CRCs. ``sync_above`` must follow for their names."""
        for segment in self.without_txn_crc():
            segment.write_txn_crc()
            self._names_unsynced = True
        while self._sealed_unsynced:
            self._sealed_unsynced.popleft().sync_indexes()

    def sync_above(self, recovery_point: Offset) -> None:
        """Sync all segments that reach above ``recovery_point``, and the directory.

        Called from executors, so it works on a copy of the segment list.
        """
        for segment in tuple(self._segments):
            if segment.next_offset > recovery_point or segment.cut_unsynced:
                segment.sync()
        if self._names_unsynced:  # read last: a segment that was closed meanwhile must not come back unsynced
            self._names_unsynced = False
            self._storage.sync_directory(self._directory)

    @failpoint("log.roll")
    def _new(self, base_offset: Offset) -> Segment:
        interval = self.config.index_interval_bytes
        segment = Segment(self._storage, self._directory, base_offset, index_interval_bytes=interval, create=True)
        assert segment.size_bytes == 0
        self._names_unsynced = True
        return segment

    def _drop(self, kept: int) -> None:
        """Delete all segments but the first ``kept``, durably. The last goes first, so that a crash leaves no gap."""
        if kept == len(self._segments):
            return
        while len(self._segments) > kept:
            dropped = self._segments.pop()
            self.active = self._segments[-1]
            dropped.delete()
        self._storage.sync_directory(self._directory)


def _base_offset(segment: Segment) -> Offset:
    return segment.base_offset
