"""Recovery: opening a partition's directory, finding which batches are valid, and restoring epochs and producers.

For records that were synced, recovery trusts the files beside them: the indexes, the leader epochs and the newest
producer snapshot. For a segment below the recovery point, or for any segment after a clean stop, only the tail is
checked: does it end where the next segment begins, and in the epoch that the epoch file has? If a file is missing or
disagrees, the headers of the batches are read instead.

Unless the last run stopped cleanly, a power failure may have torn the tail. So every batch is read and its CRC checked,
from the last restart point below the recovery point (restart_points.py), or else from the start of that segment. A torn
tail is cut off. Damage in another batch that is read, or followed by a valid batch, is not a torn tail: the files stay
as they are, and the log does not open (CorruptLog). Damage in the batches that are not read is left to the scrub.
A tail that may be cut off, but whose first batch was written completely, is recorded as lost (damage.py).

A log whose first segments are missing does open, because the rest is intact, but ``missing_from`` is set. To detect
this, the log start offset is stored twice: as the start of the first leader epoch before segments are deleted, and in
the directory's checkpoint afterwards. Segments are missing if both values are below the first segment.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from ..batch.records import RecordBatch
from ..batch.validation import check_stored
from ..environment.storage import Storage
from ..errors import CorruptBatch, CorruptLog
from ..model import Offset
from ..segment.producer_snapshot import SNAPSHOT_SUFFIX, UNWRITTEN_SUFFIX, ProducerSnapshots, SnapshotEntry
from ..segment.segment import Segment, follows
from ..segment.segment_names import INDEX_SUFFIX, LOG_SUFFIX, TIME_INDEX_SUFFIX, TXN_CRC_SUFFIX, TXN_INDEX_SUFFIX
from ..segment.txn_index import AbortedTransaction
from .checkpoint import EPOCHS_FILE, read_epochs
from .damage import corruption_evidence, note_lost_tail, was_written_whole
from .epoch_file import EpochFile
from .leader_epochs import EpochStart, LeaderEpochCache
from .producer_state import ProducerStateManager
from .restart_points import (
    RESTART_POINTS_FILE,
    PlacedPoints,
    RestartPoint,
    RestartPoints,
    read_restart_points,
    write_restart_points,
)

REFETCH = "move the directory aside to refetch the replica. Keep it: it may have records that no other node has"

BASE_OFFSET_DIGITS = 20
BESIDE_A_SEGMENT = (INDEX_SUFFIX, TIME_INDEX_SUFFIX, TXN_INDEX_SUFFIX, TXN_CRC_SUFFIX)
OFFSET_MAX = Offset((1 << 63) - 1)


@dataclass(slots=True)
class RecoveredLog:
    """The state of a log after recovery. ``segments`` is never empty."""

    segments: list[Segment]
    epochs: EpochFile
    producers: ProducerStateManager
    snapshots: ProducerSnapshots
    cut_bytes: int  # size of a torn tail that was cut off
    is_clean: bool  # the last run stopped cleanly, and no file was missing
    missing_from: Offset | None  # the stored log start offset, if that is below the first segment
    restart_points: RestartPoints


class _EpochsDisagree(Exception):
    """The leader epoch checkpoint contradicts the epochs in the log's batches."""


def recover(
    storage: Storage,
    directory: Path,
    *,
    index_interval_bytes: int,
    recovery_point: Offset,
    clean: bool,
    now_ms: int,
    cleaned_to: Offset = Offset(0),  # noqa: B008
    power_was_lost: bool = False,
    log_start_offset: Offset = Offset(0),  # noqa: B008
) -> RecoveredLog:
    """Open and recover the log in ``directory``. If it raises CorruptLog, no record has been changed.

    ``cleaned_to`` is the offset below which compaction may have left gaps. ``power_was_lost`` means that the machine
    may have restarted since the log was written, so that unsynced records may have holes. ``log_start_offset`` comes
    from the checkpoint.
    """
    names = storage.listdir(directory)
    may_be_torn = power_was_lost and not clean
    _drop_cached(storage, directory, names, recovery_point, may_be_torn)
    segments = _open_segments(storage, directory, names, index_interval_bytes)
    snapshots = ProducerSnapshots(storage, directory)
    saved = read_epochs(storage, directory)
    start = segments[0].base_offset
    # A full truncation lowers the recovery point to 0 first. A power failure may tear a file that was just replaced.
    was_reset = not clean and not recovery_point and not any(segment.size_bytes for segment in segments)
    is_torn = saved is None and EPOCHS_FILE in names and may_be_torn
    is_explained = was_reset or is_torn or (saved is not None and (not saved or saved[0][1] >= start))
    missing_from = log_start_offset if log_start_offset < start and not is_explained else None
    snapshots.drop_below(start)  # the batches that followed them are gone, markers included
    if recovery_point < start and snapshots.newest(start) is not None:
        recovery_point = start  # the log has begun here with this snapshot, after the last checkpoint

    def run(epochs: Sequence[EpochStart] | None) -> RecoveredLog:
        stored = read_restart_points(storage, directory) if RESTART_POINTS_FILE in names else []
        recovery = _Recovery(
            segments, snapshots, recovery_point, clean, now_ms, cleaned_to, power_was_lost, epochs, log_start_offset
        )
        recovery.use_restart_points(storage, stored)
        cut_bytes = recovery.run(partial(note_lost_tail, storage, directory))
        if len(recovery.restart_points) < len(stored):  # the indexes that the others describe will be overwritten
            with suppress(OSError):
                write_restart_points(storage, directory, (point for _, point in recovery.restart_points))
        points = RestartPoints(storage, recovery.restart_points)
        file = EpochFile(storage, directory, recovery.epochs, saved=(saved or ()) == recovery.epochs.entries)
        file.try_to_save()
        is_clean = clean and file.is_saved and recovery.is_clean
        return RecoveredLog(segments, file, recovery.producers, snapshots, cut_bytes, is_clean, missing_from, points)

    try:
        try:
            recovered = run(saved)
        except _EpochsDisagree:
            # Each batch has its leader epoch, so the file can be rebuilt from the headers.
            recovered = run(None)
    except BaseException:
        for segment in segments:
            segment.close()
        raise
    if segments[0].path.name not in names:  # a new segment was never truncated, so its roll needs no sync
        segments[0].cut_unsynced = False
    # Only after a successful recovery, so that a damaged log keeps these files.
    _remove_leftovers(storage, directory, names, {segment.base_offset for segment in segments})
    return recovered


def base_offset_in(name: str, suffix: str) -> Offset | None:
    """Return the base offset in a segment's file name, or None unless the name is 20 digits and ``suffix``."""
    digits = name.removesuffix(suffix)
    if not name.endswith(suffix) or len(digits) != BASE_OFFSET_DIGITS or not digits.isascii() or not digits.isdecimal():
        return None
    return Offset(int(digits)) if int(digits) <= OFFSET_MAX else None


def _drop_cached(
    storage: Storage, directory: Path, names: Sequence[str], recovery_point: Offset, may_be_torn: bool
) -> None:
    """Read the unsynced segments from the disk: no later sync would write the pages whose sync has failed."""
    for name in reversed(names) if may_be_torn else ():
        if (base := base_offset_in(name, LOG_SUFFIX)) is not None:
            storage.drop_cached(directory / name)
            if base <= recovery_point:
                return


def _open_segments(storage: Storage, directory: Path, names: Iterable[str], index_interval_bytes: int) -> list[Segment]:
    bases = [base for name in names if (base := base_offset_in(name, LOG_SUFFIX)) is not None]
    with_aborted = {base_offset_in(name, suffix) for name in names for suffix in (TXN_INDEX_SUFFIX, TXN_CRC_SUFFIX)}
    storage.admit_segments(directory, len(bases) or 1, is_new_log=not bases)
    return [
        Segment(
            storage,
            directory,
            base,
            index_interval_bytes=index_interval_bytes,
            create=not bases,
            has_aborted=base in with_aborted,
        )
        for base in bases or [Offset(0)]
    ]


def _remove_leftovers(storage: Storage, directory: Path, names: Iterable[str], bases: set[Offset]) -> None:
    """Delete indexes of segments that are gone, and unfinished snapshots."""
    for name in names:
        base = next((base for suffix in BESIDE_A_SEGMENT if (base := base_offset_in(name, suffix)) is not None), None)
        orphan = base is not None and base not in bases
        if orphan or name.endswith(SNAPSHOT_SUFFIX + UNWRITTEN_SUFFIX):
            with suppress(OSError):
                storage.remove(directory / name)


class _Recovery:
    """One pass over a log's segments that checks them, and rebuilds indexes, leader epochs and producer state."""

    def __init__(
        self,
        segments: list[Segment],
        snapshots: ProducerSnapshots,
        recovery_point: Offset,
        clean: bool,
        now_ms: int,
        cleaned_to: Offset,
        power_was_lost: bool,
        epochs: Sequence[EpochStart] | None,
        log_start_offset: Offset,
    ) -> None:
        self._segments = segments
        self._snapshots = snapshots
        self._recovery_point = recovery_point
        self._clean = clean
        self._now_ms = now_ms
        self._cleaned_to = cleaned_to
        self._power_was_lost = power_was_lost
        self._epochs_are_known = epochs is not None
        self._log_start_offset = log_start_offset
        self.restart_points: PlacedPoints = ()  # those that stay valid
        self._resumed: tuple[Segment, RestartPoint] | None = None
        # Without a restart point, the indexes of the segment that contains the recovery point may all be unsynced.
        reached = (s.base_offset for s in segments if s.base_offset <= recovery_point)
        self._verify_from = OFFSET_MAX if clean else max(reached, default=Offset(0))
        self.epochs = LeaderEpochCache(epochs or ())
        self.producers = ProducerStateManager()
        # The offset of the loaded snapshot. Batches below it are already part of ``producers``, and are not applied
        # again.
        self._producers_from = self._load_producers()

    def use_restart_points(self, storage: Storage, stored: Sequence[RestartPoint]) -> None:
        """Keep the valid ones of the stored restart points, and let ``run`` begin at the last if that saves work."""
        epochs = self.epochs.entries
        self.restart_points = tuple(
            (segment, point)
            for point in stored
            if point.offset <= self._producers_from and point.offset in self._snapshots
            for segment in self._segments
            if segment.base_offset == point.base_offset and point.matches(storage, segment)
        )
        if self._clean or not self.restart_points or not epochs:
            return
        segment, point = self.restart_points[-1]
        is_passed = any(segment.base_offset < each.base_offset < self._recovery_point for each in self._segments)
        if is_passed or epochs[0][1] > max(self._log_start_offset, segment.base_offset):
            return
        if point.restore(storage, segment):
            self._resumed, self._verify_from = (segment, point), point.offset

    @property
    def _headers_from(self) -> Offset:
        return min(self._verify_from, self._producers_from) if self._epochs_are_known else Offset(0)

    def run(self, on_lost_tail: Callable[[], None]) -> int:
        """Recover all segments in order. Returns the number of bytes cut off as a torn tail. Raises CorruptLog.

        ``on_lost_tail`` is called before a tail is cut off that may have acknowledged records.
        """
        self.epochs.truncate_from_end(self._verify_from)
        cut_bytes = 0
        lost: dict[Offset, Iterable[SnapshotEntry]] = {}  # snapshots that the last run had not written, or are dropped
        for number, segment in enumerate(self._segments):
            if number and (gap := self._gap_before(number)) is not None:
                cut_bytes = self._judge(number - 1, self._segments[number - 1].size_bytes, gap, on_lost_tail)
                break
            if number and segment.base_offset > self._producers_from:
                lost[segment.base_offset] = self.producers.capture_lazily()
            damage = self._take_in(number, segment)
            if damage is not None:
                cut_bytes = self._judge(number, *damage, on_lost_tail)
                break
        self._check_end(self._segments[-1].next_offset)
        self._trim_state()
        for offset, entries in lost.items():  # they are needed once the segments before them are deleted
            if offset <= self._segments[-1].base_offset:
                self._snapshots.take(offset, entries)
        return cut_bytes

    @property
    def is_clean(self) -> bool:
        """Whether recovery found all that a clean stop writes: complete indexes and a final producer snapshot."""
        last = self._segments[-1]
        are_synced = not any(segment.indexes_unsynced for segment in self._segments)
        return last.is_sealed and are_synced and self._producers_from == last.next_offset

    def _load_producers(self) -> Offset:
        """Load the newest producer snapshot that can be trusted; return the offset from which batches must be read."""
        # After a crash, a snapshot above the recovery point may describe records that did not reach the disk.
        newest = self._snapshots.newest(OFFSET_MAX if self._clean else self._recovery_point)
        if newest is None:
            return Offset(0)
        offset, entries = newest
        self.producers.restore(entries, self._now_ms, offset)
        return offset

    def _gap_before(self, number: int) -> CorruptBatch | None:
        before, segment = self._segments[number - 1 : number + 1]
        if before.next_offset == segment.base_offset:  # compaction leaves gaps only inside of segments
            return None
        return CorruptBatch(f"the next segment starts at {segment.base_offset}, but {before.next_offset} was expected")

    def _check_end(self, end: Offset) -> None:
        durable = max(self._recovery_point, self._producers_from)
        if end < durable:
            raise CorruptLog(
                f"{self._segments[-1].path}: the log ends at offset {end}, but it was durable up to "
                f"{durable}; restore the file, or {REFETCH}"
            )

    def _trim_state(self) -> None:
        """Drop unusable producer snapshots, and leader epochs beyond the log's end. Seal rescanned closed segments."""
        end = self._segments[-1].next_offset
        # An epoch that starts exactly at the end stays: a leader begins its epoch before it has a record.
        self.epochs.truncate_from_end(Offset(end + 1))
        if not self._clean:
            self._snapshots.drop_above(self._recovery_point)
        needed = {self._producers_from, *(point.offset for _, point in self.restart_points)}
        self._snapshots.keep_only(needed | {segment.base_offset for segment in self._segments})
        scanned_from = self._verify_from if self._resumed is None else self._resumed[0].base_offset
        for segment in self._segments[:-1]:
            if segment.base_offset >= scanned_from:
                segment.try_to_seal()

    def _take_in(self, number: int, segment: Segment) -> tuple[int, CorruptBatch] | None:
        """Read as much of a segment as recovery needs. Returns a corrupt batch's position and error, if any."""
        if self._resumed is not None and segment is self._resumed[0]:
            self._check_epoch(segment)
            return self._scan_rest(segment, self._resumed[1].log_bytes, verify=True)
        if segment.base_offset >= self._verify_from:
            return self._scan(segment, verify=True)
        later = self._segments[number + 1 :]
        # This segment was rolled at the recovery point, and the sync of its indexes had not taken place.
        indexes_unsynced = not self._clean and later[0].base_offset >= self._recovery_point
        if indexes_unsynced or not segment.ends_soundly(self._cleaned_to):
            return self._scan(segment, verify=not later)
        if not later or later[0].base_offset > self._headers_from:
            # The last segment of a cleanly stopped log is verified, because only a producer snapshot at the very end
            # would confirm where the log ends.
            return self._scan_from(segment, max(self._headers_from, segment.base_offset), verify=not later)
        self._check_epoch(segment)
        return None

    def _scan(self, segment: Segment, *, verify: bool) -> tuple[int, CorruptBatch] | None:
        """Read every batch and rebuild the indexes. Returns a corrupt batch's position and error, if any."""
        self.restart_points = tuple(each for each in self.restart_points if each[0] is not segment)
        segment.reset_indexes()
        segment.aborted.reset()
        segment.next_offset = segment.base_offset
        return self._scan_rest(segment, 0, verify=verify)

    def _scan_rest(self, segment: Segment, start: int, *, verify: bool) -> tuple[int, CorruptBatch] | None:
        """Read and index the batches from byte ``start`` on, where the segment's ``next_offset`` must be."""
        position, first_offset, has_earlier_markers = start, segment.next_offset, False
        segment.cut_unsynced = verify  # a process that died may have cut the segment without a sync
        try:
            for position, batch in segment.scan(start, content=verify):
                self._check_offsets(segment, batch)
                if verify:
                    batch.verify_crc()
                aborted = self._take(batch)
                if aborted is not None:
                    segment.aborted.append(aborted)
                has_earlier_markers |= batch.is_control and batch.base_offset < self._producers_from
                segment.note_batch(batch, position)
                segment.next_offset = batch.next_offset
                position += batch.size_bytes
        except CorruptBatch as error:
            return position, error
        finally:
            if has_earlier_markers:
                self._find_aborted(segment, first_offset)
        if not verify:
            segment.try_to_seal()
        return None

    def _find_aborted(self, segment: Segment, first_offset: Offset) -> None:
        """Rebuild a segment's transaction index from ``first_offset`` on, replaying from the snapshot before that."""
        start, entries = self._snapshots.newest(first_offset) or (Offset(0), [])
        producers = ProducerStateManager()
        producers.restore(entries, self._now_ms, start)
        segment.aborted.truncate_to(first_offset)
        for scanned in self._segments[: self._segments.index(segment) + 1]:
            if scanned.next_offset <= start:
                continue
            for _, batch in scanned.scan(scanned.position_of(max(start, scanned.base_offset))):
                aborted = producers.update(batch, self._now_ms)
                if aborted is not None and batch.base_offset >= first_offset:
                    segment.aborted.append(aborted)
                if batch.next_offset >= segment.next_offset:
                    break  # a torn tail may follow

    def _scan_from(self, segment: Segment, offset: Offset, *, verify: bool) -> tuple[int, CorruptBatch] | None:
        """Replay epochs and producer state from ``offset`` on. Returns a corrupt batch's position and error, if any."""
        position = segment.position_of(offset)
        expected = None
        try:
            for _, batch in segment.scan(position, content=verify):
                check_stored(batch)
                if verify:
                    batch.verify_crc()
                if expected is not None and not follows(expected, batch.base_offset, self._cleaned_to):
                    raise CorruptBatch(f"offset {batch.base_offset} follows, but {expected} was expected")
                self._take(batch)
                expected = batch.next_offset
                position += batch.size_bytes
        except CorruptBatch as error:
            return position, error
        self._check_epoch(segment)
        return None

    def _check_offsets(self, segment: Segment, batch: RecordBatch) -> None:
        check_stored(batch)
        if not follows(segment.next_offset, batch.base_offset, self._cleaned_to):
            raise CorruptBatch(f"offset {batch.base_offset} follows, but {segment.next_offset} was expected")

    def _take(self, batch: RecordBatch) -> AbortedTransaction | None:
        """Apply a batch to the epochs and the producer state. Returns the transaction that it aborts, if any."""
        assert batch.leader_epoch is not None
        latest = self.epochs.latest
        if batch.base_offset >= self._verify_from or not self._epochs_are_known:
            if self._epochs_are_known and latest is not None and batch.leader_epoch < latest:
                raise _EpochsDisagree
            self.epochs.assign(batch.leader_epoch, batch.base_offset)
        elif self.epochs.epoch_of(batch.base_offset) != batch.leader_epoch:
            raise _EpochsDisagree
        if batch.base_offset < self._producers_from:
            return None
        return self.producers.update(batch, self._now_ms)

    def _check_epoch(self, segment: Segment) -> None:
        last = segment.last_batch
        if not self._epochs_are_known or last is None:
            return
        epoch = self.epochs.epoch_of(last.base_offset)
        if epoch is None and last.leader_epoch is not None and last.base_offset < self._log_start_offset:
            if self.epochs.latest is None:  # the file has no epochs for deleted records
                self.epochs.assign(last.leader_epoch, last.base_offset)
        elif epoch != last.leader_epoch:
            raise _EpochsDisagree

    def _judge(self, number: int, position: int, error: CorruptBatch, on_lost_tail: Callable[[], None]) -> int:
        """Cut off a torn tail and return its size, or raise CorruptLog if the log is damaged."""
        segment, later = self._segments[number], self._segments[number + 1 :]
        reason = corruption_evidence(
            segment,
            position,
            later,
            clean=self._clean,
            recovery_point=self._recovery_point,
            power_was_lost=self._power_was_lost,
        )
        if reason is not None:
            raise CorruptLog(
                f"{segment.path}: damaged at byte {position} ({error}), and {reason}; the log is valid up to offset "
                f"{segment.next_offset}. Restore the file, or {REFETCH}"
            ) from error
        if was_written_whole(segment, position):
            on_lost_tail()
        cut_bytes = segment.size_bytes - position + sum(other.size_bytes for other in later)
        # Newest first, so that an interruption leaves no gap between these segments.
        for other in reversed(later):
            other.delete()
        del self._segments[number + 1 :]
        segment.cut_at(position, segment.next_offset)
        return cut_bytes
