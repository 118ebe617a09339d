"""The log of one partition: segments, leader epochs and producer state, written by a leader or a follower.

It does not know about replication: callers of ``read`` pass the upper bound (high watermark or log end offset).

All methods that are not said to block belong to the event loop's thread and wait only for the page cache, with one
exception. Truncating synced records waits for two small syncs, and a roll soon after for one, because a power failure
must not bring those records back among later ones.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from ..config import LogConfig
from ..environment.clock import Clock
from ..environment.failpoints import failpoint
from ..environment.storage import File, Storage
from ..errors import StorageFailed, StorageFull
from ..model import Offset, TopicId, TopicPartition
from ..segment.segment import Segment
from .checkpoint import bind_to_topic
from .damage_note import condemn, refuse_condemned
from .data_directory import DataDirectory
from .log_writer import AppendResult, LogWriter
from .pending_swap import PendingSwap
from .recovery import OFFSET_MAX, recover
from .swap import finish_swaps, is_compacted


class PartitionLog(LogWriter):
    """A partition's log with its life cycle: opening, retention, swaps of cleaned segments, syncs and closing."""

    @classmethod
    def open(
        cls,
        storage: Storage,
        directory: Path,
        *,
        topic_partition: TopicPartition,
        topic_id: TopicId,
        config: LogConfig = LogConfig(),  # noqa: B008 - frozen
        clock: Clock,
        recovery_point: Offset = Offset(0),  # noqa: B008
        clean: bool = False,
        log_start_offset: Offset = Offset(0),  # noqa: B008
        first_dirty_offset: Offset = Offset(0),  # noqa: B008
        data_directory: DataDirectory | None = None,
        power_was_lost: bool = False,
    ) -> "PartitionLog":
        """Open the log in ``directory``, or create it. Blocks for as long as recovery takes.

        ``recovery_point`` is the offset below which the log was synced. ``clean`` means that the last run synced
        everything and closed the log. ``log_start_offset`` and ``first_dirty_offset`` come from the checkpoints.
        ``power_was_lost`` means that the power may have failed since the log was written.

        Raises InconsistentTopicId if the directory belongs to another topic, and CorruptLog if more than its tail is
        damaged. In both cases no record has changed.
        """
        bind_to_topic(storage, directory, topic_id)
        refuse_condemned(storage, directory)
        finish_swaps(storage, directory, index_interval_bytes=config.index_interval_bytes)
        has_gaps = is_compacted(storage, directory)
        recovered = recover(
            storage,
            directory,
            index_interval_bytes=config.index_interval_bytes,
            recovery_point=recovery_point,
            clean=clean,
            now_ms=clock.now_ms(),
            cleaned_to=OFFSET_MAX if has_gaps else Offset(0),
            power_was_lost=power_was_lost,
        )
        end = recovered.segments[-1].next_offset
        shared = data_directory or DataDirectory(storage, directory, clock)
        durable = end if clean else recovery_point
        log = cls(storage, directory, topic_partition, topic_id, config, clock, shared, recovered, durable)
        if has_gaps or config.compacts or config.restore_backup:
            log.empty_batches_end = end
        if log_start_offset > end:
            # A power failure lost the last appends. Records below the log start offset were deleted anyway, and none of
            # their offsets may be used again.
            log.truncate_fully_and_start_at(log_start_offset)
        log.advance_log_start(log_start_offset)
        log.written_log_start = log_start_offset
        log.first_dirty_offset = min(max(first_dirty_offset, log.log_start_offset), log.log_end_offset)
        return log

    @property
    def counts_once_durable(self) -> bool:
        """Whether records may be acknowledged only below the recovery point.

        This is so while the topic asks for it, and afterwards until the flush promise is durably removed.
        """
        return self._flushes_before_ack or self._durability.promise.given

    @property
    def flush_is_settled(self) -> bool:
        """Whether the flush promise in the directory agrees with the topic's settings."""
        return self._durability.promise.given == self.config.flushes_before_ack

    @property
    def survives_power_loss(self) -> bool:
        """Whether every record that this log ever acknowledged is durable."""
        return self._durability.promise.given

    def condemn(self, reason: str) -> None:
        """Mark the log as damaged, so that it is not opened again. Blocks.

        Nothing happens if the disk is full, or if the log is closed and its directory renamed.
        """
        if not self._durability.closed:
            with suppress(OSError):
                condemn(self._storage, self.directory, reason)

    @failpoint("log.delete_segments")
    def set_aside_first(self, count: int) -> list[Segment]:
        """Remove the first ``count`` segments from the log, which then starts above them, and return them.

        The caller deletes their files. If these are all segments, a new one is started. Raises StorageFull and
        StorageFailed.
        """
        with self._shared.guarded():
            if count == self.segment_count:
                self._segments.roll()
            self.advance_log_start(self.segments[count].base_offset)
            return self._segments.set_aside_first(count)

    @failpoint("log.roll_old")
    def roll_if_old(self) -> bool:
        """Start a new segment if the active one has records older than ``roll_ms``; returns whether it did.

        Compaction never reads the active segment, so this lets it reach logs to which nothing is written. Raises
        StorageFull and StorageFailed.
        """
        now_ms = self._clock.now_ms()
        active = self._segments.active
        if not active.size_bytes or not self._segments.is_old(now_ms, now_ms):
            return False
        with self._shared.guarded():
            self._storage.admit_segments(self.directory, 1)
            if active.cut_unsynced:
                active.sync()  # see SegmentList.roll_if_needed
            self._segments.roll()
            self._note_rolled()
        self._is_settled = False
        return True

    @failpoint("log.prepare_swap")
    def prepare_swap(self, old: Sequence[Segment], new: Segment) -> bool:
        """Prepare to replace the segments ``old`` by the synced segment ``new``.

        Returns False, with no change, if ``old`` is no longer in the log as it was. Once the directory is synced, the
        replacement takes place even after a crash.
        """
        return not self._durability.closed and self._swap.prepare(old, new)

    @failpoint("log.swap")
    def swap(self, old: Sequence[Segment], new: Segment) -> bool:
        """Replace ``old``, whose files the caller then deletes. Call it after the directory is synced.

        Returns False if the log was truncated meanwhile; ``new`` is deleted then.
        """
        self.empty_batches_end = max(self.empty_batches_end, new.next_offset)
        return not self._durability.closed and self._swap.finish(old, new)

    def abandon_swap(self, new: Segment) -> None:
        """End a prepared swap whose directory cannot be synced. The caller then tries to delete the files of ``new``.

        The next start may still find the files and finish the swap. So the next truncation or swap first deletes
        the files for good, and waits for one sync of the directory.
        """
        self._swap.abandon(new)

    @property
    def is_swapping(self) -> bool:
        """Whether a cleaned segment is between ``prepare_swap`` and ``swap`` or ``abandon_swap``."""
        return self._swap.segment is not None

    @contextmanager
    def syncs_held(self) -> Iterator[None]:
        """Let ``sync`` and ``settle_flush`` do nothing meanwhile. Afterwards, their callers must call them again.

        Once ``wait_for_syncs`` has returned, the recovery point does not rise, and no sync uses the log's files.
        """
        self._durability.held = True
        try:
            yield
        finally:
            self._durability.held = False

    def wait_for_syncs(self) -> None:
        """Wait for a sync that is running. Blocks."""
        self._durability.wait_for_syncs()

    def continue_in(self, directory: Path, shared: DataDirectory, files: Sequence[File]) -> None:
        """Use the copy of the log in ``directory`` from now on. ``files`` has the open file of each segment.

        Syncs must be held. The copy must be complete and durable below the recovery point, and the checkpoint of
        ``shared`` must have the log start offset.
        """
        assert not self.is_swapping
        self.directory = directory
        self.moves += 1
        self.written_log_start = self.log_start_offset
        self._shared = shared
        self._is_settled = False
        self._segments.continue_in(directory, files)
        self._epochs.continue_in(directory)
        self._snapshots.continue_in(directory)
        self._swap = PendingSwap(self._storage, directory, shared, self._segments)
        self._durability.continue_in(directory, shared)
        shared.note_appended(self.unsynced_bytes, self.unsynced_bytes)

    def storage_failed(self, error: OSError) -> None:
        """Handle an OSError of background work. It marks the data directory as failed, unless the disk is full."""
        with suppress(StorageFull, StorageFailed), self._shared.guarded():
            raise error

    @failpoint("log.sync")
    def sync(self) -> Offset:
        """Make everything durable that was appended before this call; returns the new recovery point.

        Blocks: call it from an executor while the event loop goes on. Raises StorageFailed, and then the data directory
        has failed.

        Concurrent changes by the event loop are safe. The files to sync are collected first, and a file that the loop
        closes has left the log. After a truncation the old recovery point is kept, because the same offsets may now
        mean newer bytes. A log that is closed, before or meanwhile, is left alone: its directory may have been renamed.
        """
        return self._durability.sync()

    def settle(self) -> None:
        """Write and sync all files that allow the log to be opened without reading it. Call it before a clean stop.

        Nothing may be appended any more. Blocks. Raises StorageFull or StorageFailed; then the stop is not clean. If
        the disk is full, indexes or the snapshot may be missing, and the next opening reads the records instead.
        """
        if self._is_settled:
            return
        self._durability.settle(self._producers)
        self._is_settled = True

    @failpoint("log.settle_flush")
    def settle_flush(self) -> None:
        """Write or remove the flush promise, as the topic's settings now ask.

        It is written only once all records acknowledged without a sync are durable. Blocks: call it from an executor.
        Raises StorageFailed or StorageFull.
        """
        self._durability.settle_promise(self.config.flushes_before_ack)

    def close(self) -> None:
        """Write the indexes and close all files. Nothing is synced; call ``settle`` first for a clean stop."""
        # Set this first: a sync in progress now fails, which must not count as a disk failure.
        self._durability.closed = True
        for segment in self._segments:
            segment.try_to_seal()
            segment.close()


__all__ = ["AppendResult", "LogConfig", "PartitionLog"]
