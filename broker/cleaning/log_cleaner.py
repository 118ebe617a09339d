"""Deletes expired segments and compacts logs, like Kafka's log cleaner.

Each change to a log is one short step on the event loop. Long reads and writes run in an executor, in pieces. After
each piece they pause for as long as it took: so a cleaning uses at most half a core. The coordinators' logs have a
second task, because a failover would otherwise replay all that they got during the compaction of a large topic.

A disk that is nearly full waits for no interval: retention runs every few seconds, and unused files go at once. On a
full disk, every log with new records is compacted, into the reserve (log/partition/reserve.py).
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary, WeakSet

import structlog

from ottla.common.clock import Clock
from ottla.common.cluster_clock import ClusterClock, expiry_ms
from ottla.common.randomness import RandomSource
from ottla.common.scheduling import RunBlocking, in_turns
from ottla.log.cleaning.cleaner import CleanableSegment, SegmentRewriter, note_dirty
from ottla.log.cleaning.cleaning_plan import CleaningPlan, expired_count, groups_by_size, offloaded_count, plan_cleaning
from ottla.log.cleaning.compaction import CleanedTransactions, CleaningStats, CompactionRules
from ottla.log.cleaning.key_map import SALT_BYTES, KeyMap
from ottla.log.cleaning.state_logs import (
    COMMIT_RETENTION_MS,
    EXPIRED_SHARE_MIN,
    IDLE_SAMPLE_INTERVAL_MS,
    SAMPLE_INTERVAL_S,
    expired_share,
    is_roll_due,
    read_sample,
    sample_positions,
)
from ottla.log.directory.directories import Logs
from ottla.log.environment.page_cache import PageLoader
from ottla.log.environment.storage import Storage
from ottla.log.errors import CorruptBatch, LogError, StorageFull
from ottla.log.model import BrokerId, Offset, ProducerId
from ottla.log.partition.data_directory import NO_SPACE
from ottla.log.partition.partition_log import PartitionLog
from ottla.log.partition.reserve import COMPACTION, PARTS
from ottla.log.segment.segment import Segment
from ottla.protocol.message import INTERNAL_TOPICS

from ..replication.absent_replicas import AbsentReplicas

log = structlog.get_logger(__name__)

OFFLOAD_SHARE = 0.8
"""If more than this share of a disk is used, uploaded segments are deleted whatever the local retention is."""
SEGMENTS_AT_ONCE = 64
"""Limit of segments that one step removes from a log."""
COORDINATOR_CHECKS = 5
"""The coordinators' logs are checked this many times in each backoff."""
ROOM_GROWTH = 1.25
"""A compaction that has lacked space is repeated once its room has grown by this factor, or its log has."""
ROLL_BYTES_MIN = 64 << 10
"""A smaller active segment is not rolled to free its space."""
_END = object()


class Hold(NamedTuple):
    """Tombstones stay from ``offset`` on. None means that only their delete horizons count."""

    offset: Offset | None
    reason: str = ""


NO_HOLD = Hold(None)


@dataclass(frozen=True, slots=True)
class LogCleanerSettings:
    """The log cleaner's check intervals, and the memory for the key map of one compaction."""

    retention_check_s: float = 300.0
    cleaner_backoff_s: float = 15.0
    dedupe_buffer_bytes: int = 128 << 20


@dataclass(slots=True)
class CleanerTotals:
    """Counters of the log cleaner's deletions and compactions since this node started."""

    deleted_segments: int = 0
    deleted_bytes: int = 0
    cleanings: int = 0
    cleaned: CleaningStats = field(default_factory=CleaningStats)


class LogCleaner:
    """Applies retention and compaction to all logs of a node.

    ``high_watermark`` returns None for a log that does not, or no longer, belong to a replica. A log that is being
    restored is left as it is: it may not have its final settings yet.
    """

    def __init__(
        self,
        *,
        logs: Logs,
        storage: Storage,
        clock: Clock,
        rng: RandomSource,
        high_watermark: Callable[[PartitionLog], Offset | None],
        run_blocking: RunBlocking,
        settings: LogCleanerSettings,
        beside: Sequence[Callable[[], Coroutine[Any, Any, None]]] = (),
        must_rest: Callable[[], bool] = lambda: False,
        free_space: Callable[[], None] = lambda: None,
        on_log_start: Callable[[PartitionLog], None] = lambda _: None,
        loader: PageLoader | None = None,
        others: AbsentReplicas | None = None,
        hold_of: Callable[[PartitionLog], Awaitable[Hold]] = lambda _: asyncio.sleep(0, NO_HOLD),
        is_held: Callable[[PartitionLog], bool] = lambda _: False,
        fork_of: Callable[[PartitionLog], Offset | None] = lambda _: None,
        holds_retention: Callable[[PartitionLog], bool] = lambda _: False,
        to_trash: Callable[[PartitionLog, Sequence[Segment]], None] = lambda _, __: None,
    ) -> None:
        """``beside`` contains further maintenance tasks, which ``run`` starts as well.

        No compaction begins while ``must_rest`` returns true. ``free_space`` frees a little space on a full disk.
        ``on_log_start`` is called when retention has raised a log start offset. A compacted log does not change while
        ``is_held`` returns true for it. ``fork_of`` is explained at ``ReplicaManager.fork_of``.
        ``to_trash`` may take the files of segments that have left a log. ``hold_of`` returns the tombstones that groups
        still need.
        """
        self.tally = CleanerTotals()
        self._logs = logs
        self._storage = storage
        self._clock = clock
        self._rng = rng
        self._high_watermark = high_watermark
        self._run_blocking = run_blocking
        self._settings = settings
        self._beside = beside
        self._must_rest = must_rest
        self._on_log_start = on_log_start
        self._free_space = free_space
        self._loader = loader or PageLoader()
        self._others = others
        self._is_held, self._hold_of = is_held, hold_of
        self._fork_of = fork_of
        self._holds_retention, self._to_trash = holds_retention, to_trash
        self._postponed: list[PartitionLog] = []  # they keep expired tombstones or markers for another replica
        self._cleaning: set[PartitionLog] = set()
        # The interval in which each state log was last sampled, and its retention of commit markers then.
        self._sampled: WeakKeyDictionary[PartitionLog, tuple[float, int | None]] = WeakKeyDictionary()
        self._checked_ms: WeakKeyDictionary[PartitionLog, int] = WeakKeyDictionary()  # the last compaction or sample
        self._expired: WeakSet[PartitionLog] = WeakSet()  # logs whose clean segments count as dirty
        # The logs whose compaction has lacked space, with the room and the end of the cleanable segments at that time.
        self._cramped: WeakKeyDictionary[PartitionLog, tuple[int, Offset]] = WeakKeyDictionary()
        self._uncleanable: list[PartitionLog] = []  # damaged logs; the log that replaces one is compacted again
        self._garbage: deque[tuple[float, Path]] = deque()  # files to remove, each with its due time

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        tally = self.tally
        yield "ottla_log_deleted_segments", "Segments deleted by retention", tally.deleted_segments
        yield "ottla_log_deleted_bytes", "Bytes of the segments deleted by retention", tally.deleted_bytes
        yield "ottla_log_cleanings", "Compactions of logs", tally.cleanings
        yield "ottla_log_cleaner_read_bytes", "Bytes read by compactions", tally.cleaned.read_bytes
        yield "ottla_log_cleaner_written_bytes", "Bytes written by compactions", tally.cleaned.written_bytes
        yield "ottla_log_uncleanable", "Damaged logs that cannot be compacted", len(self._uncleanable)
        yield "ottla_log_tombstones_held", "Logs that keep expired tombstones for another replica", len(self._postponed)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._retain_forever())
            tasks.create_task(self._clean_forever())
            tasks.create_task(self._clean_coordinators_forever())
            for work in self._beside:
                tasks.create_task(work())

    async def _retain_forever(self) -> None:
        pause_s = self._settings.retention_check_s
        while True:
            # The interval varies, so that several nodes on one machine do not check at the same time.
            await asyncio.sleep(pause_s * 0.9)
            await asyncio.sleep(pause_s * 0.2 * self._rng.random())
            await self.retain()

    async def _clean_forever(self) -> None:
        while True:
            await asyncio.sleep(self._settings.cleaner_backoff_s)
            await self.clean()

    async def _clean_coordinators_forever(self) -> None:
        while True:
            await asyncio.sleep(self._settings.cleaner_backoff_s / COORDINATOR_CHECKS)
            await self.free_short_disks()
            internal = (each for each in self._logs.logs() if each.topic_partition.topic in INTERNAL_TOPICS)
            await self._clean_due(list(filter(_is_large_state_log, internal)))

    # --- retention ---------------------------------------------------------------------------------------------------

    async def retain(self) -> None:
        """Delete all segments that exceed the time or size limits of their topics."""
        async for some in in_turns(self._logs.logs()):
            for partition_log in some:
                if partition_log.config.uploads:
                    await self._load_timestamps(partition_log)
                    self._roll_if_old(partition_log)  # only closed segments are uploaded
                self._note_ages(partition_log)
                await self._retain_log(partition_log)
        await self.checkpoint()

    def _note_ages(self, partition_log: PartitionLog) -> None:
        """Store the arrival times of a log, and close an active segment that retention could not reach otherwise."""
        if self._high_watermark(partition_log) is None or self._logs.failed is not None:
            return
        partition_log.store_arrivals()

        def roll_if_overdue() -> None:
            if partition_log.is_roll_overdue(self._clock.now_ms()):
                partition_log.roll()

        self._roll(partition_log, roll_if_overdue)

    async def free_short_disks(self) -> None:
        """Delete now what may be deleted from disks that are nearly full."""
        if not any(each.is_short for each in self._logs.measure_space()):
            return
        async for some in in_turns(self._logs.logs()):
            for partition_log in (each for each in some if each.data_directory.is_short):
                if _is_mostly_deleted(partition_log):
                    self._roll(partition_log, partition_log.roll)
                if _may_expire(partition_log):
                    await self._retain_log(partition_log)
        await self.checkpoint()
        await self.empty_garbage()

    async def offload(self, partition_log: PartitionLog) -> None:
        """Apply local retention to a tiered log at once. Call this when its ``RemotePointer`` has changed."""
        count = partition_log.segment_count
        await self._retain_log(partition_log)
        if partition_log.segment_count < count:
            await self.empty_garbage()

    async def erase(self, partition_log: PartitionLog) -> None:
        """Delete the files of a log's removed segments without ``file.delete.delay.ms``."""
        await self._retain_log(partition_log)
        self._garbage = deque((0 if it.parent == partition_log.directory else due_s, it) for due_s, it in self._garbage)
        await self.empty_garbage()

    async def _retain_log(self, partition_log: PartitionLog) -> None:
        if _may_expire(partition_log):
            await self._load_timestamps(partition_log)
        with suppress(LogError):  # a full disk must not stop retention, and the next write reports a failed one
            await self._write_snapshots(partition_log)
        is_full = partition_log.remote is not None and await self._is_disk_full(partition_log)
        while partition_log not in self._cleaning and self._retain_some(partition_log, is_full):  # noqa: ASYNC110
            await asyncio.sleep(0)  # let other tasks run between the steps

    async def _write_snapshots(self, partition_log: PartitionLog) -> None:
        """Write the producer snapshots without which a crash would forget the producers of the expired segments.

        Raises LogError.
        """
        if partition_log.remote is not None:
            unwritten = partition_log.first_unwritten_snapshot
            if unwritten is not None and unwritten <= partition_log.recovery_point:  # no other sync may be due
                await self._sync(partition_log)
        elif (count := self._expired_count(partition_log)) and partition_log.producer_ids():
            if count == partition_log.segment_count:
                partition_log.roll()  # it takes a snapshot
            if partition_log.first_unwritten_snapshot is not None:
                await self._sync(partition_log)

    async def _is_disk_full(self, partition_log: PartitionLog) -> bool:
        if partition_log.segment_count < 2:
            return False
        try:
            space = await self._run_blocking(lambda: self._storage.disk_space(partition_log.directory.parent))
        except OSError:  # the next write reports a failed disk
            return False
        return space.free_bytes < (1 - OFFLOAD_SHARE) * space.total_bytes

    def _offloaded_count(self, partition_log: PartitionLog, is_disk_full: bool) -> int:
        """Return how many of a tiered log's oldest segments may be deleted from the local disk.

        Unless the disk is full, a segment stays until the producer snapshot at its end has been written.
        """
        remote, now_ms, segments = partition_log.remote, expiry_ms(self._clock), partition_log.segments
        end = Offset(0)
        if remote is not None and not remote.pointer.is_unverified:
            end = min(remote.pointer.end_offset, partition_log.recovery_point)
        if (unwritten := partition_log.first_unwritten_snapshot) is not None and not is_disk_full:
            end = min(end, Offset(unwritten - 1))
        return offloaded_count(
            partition_log.facts(),
            partition_log.config,
            log_start_offset=partition_log.log_start_offset,
            uploaded_end=end,
            age_ms=lambda number: now_ms - (segments[number].arrived_ms or now_ms),
            is_disk_full=is_disk_full,
        )

    async def _load_timestamps(self, partition_log: PartitionLog) -> None:
        """Preload the segments' timestamps off the event loop. Errors are ignored, as the next read reports them."""
        with suppress(LogError, OSError):
            await self._loader.read(partition_log.facts)

    def _expired_count(self, partition_log: PartitionLog, is_disk_full: bool = False) -> int:
        """Return how many of a log's oldest segments may be deleted now. Raises LogError."""
        high_watermark = self._high_watermark(partition_log)
        if high_watermark is None or not _may_expire(partition_log):
            return 0
        if self._holds_retention(partition_log) or (partition_log.config.compacts and self._is_held(partition_log)):
            return 0
        if _is_tiered(partition_log):  # its leader applies the retention of the whole log
            return self._offloaded_count(partition_log, is_disk_full)
        return expired_count(
            partition_log.facts(),
            partition_log.config,
            now_ms=expiry_ms(self._clock),
            log_start_offset=partition_log.log_start_offset,
            high_watermark=high_watermark,
        )

    def _retain_some(self, partition_log: PartitionLog, is_disk_full: bool = False) -> bool:
        """Delete up to SEGMENTS_AT_ONCE expired segments of a log. Returns whether more have expired."""
        try:
            count = self._expired_count(partition_log, is_disk_full)
            gone = self._set_aside(partition_log, min(count, SEGMENTS_AT_ONCE)) if count else []
        except LogError as error:
            log.warning("retention.failed", partition=str(partition_log.topic_partition), problem=str(error))
            return False
        if gone:
            self._note_gone(partition_log, gone)
            self._on_log_start(partition_log)
        return count > SEGMENTS_AT_ONCE

    def _set_aside(self, partition_log: PartitionLog, count: int) -> list[Segment]:
        """Detach and return the first ``count`` segments. On a full disk, the active one may stay. Raises LogError."""
        try:
            return partition_log.detach_first(count)
        except StorageFull as full:
            if not isinstance(full.__cause__, OSError) or full.__cause__.errno not in NO_SPACE:
                raise
            if count != partition_log.segment_count:
                raise
        self._free_space()  # the active segment can only be removed after a new one was started
        try:
            return partition_log.detach_first(count)
        except StorageFull:
            if count == 1:
                raise
        return partition_log.detach_first(count - 1)

    def _note_gone(self, partition_log: PartitionLog, gone: Sequence[Segment]) -> None:
        self.tally.deleted_segments += len(gone)
        self.tally.deleted_bytes += sum(segment.size_bytes for segment in gone)
        self._to_trash(partition_log, gone)
        self._throw_away(partition_log, gone)
        log.info(
            "log.segments_deleted",
            partition=str(partition_log.topic_partition),
            segments=len(gone),
            log_start_offset=partition_log.log_start_offset,
        )

    async def checkpoint(self) -> None:
        """Write the log start offsets to disk, if any has moved.

        An error such as a full disk is only logged: after a crash, old records then become readable again.
        """
        try:
            await self._run_blocking(self._logs.checkpoint_log_starts)
        except OSError as error:
            log.warning("checkpoint.failed", problem=str(error))

    # --- unused files ------------------------------------------------------------------------------------------------

    def _throw_away(self, partition_log: PartitionLog, segments: Sequence[Segment]) -> None:
        delay_ms = 0 if partition_log.remote is not None else partition_log.config.file_delete_delay_ms
        due_s = self._clock.monotonic() + delay_ms / 1000
        for segment in segments:
            self._garbage.extend((due_s, path) for path in segment.paths)

    async def empty_garbage(self) -> None:
        now_s, short = self._clock.monotonic(), {each.path for each in self._logs.measure_space() if each.is_short}
        due = {path: None for due_s, path in self._garbage if due_s <= now_s or path.parent.parent in short}
        self._garbage = deque(entry for entry in self._garbage if entry[1] not in due)
        for path in due:
            try:
                await self._run_blocking(lambda path=path: self._storage.remove(path))  # type: ignore[misc]
            except OSError as error:  # the next start removes it
                log.warning("file.not_removed", path=str(path), problem=str(error))

    # --- compaction --------------------------------------------------------------------------------------------------

    async def clean(self) -> None:
        """Compact every log that is due, the dirtiest first."""
        await self.empty_garbage()
        self._uncleanable = [each for each in self._uncleanable if self._high_watermark(each) is not None]
        self._postponed = [each for each in self._postponed if self._awaited(each)]
        await self._clean_due([each for each in self._logs.logs() if each.config.compacts and each.size_bytes])

    async def _clean_due(self, logs: list[PartitionLog]) -> None:
        for partition_log in logs:
            await self._load_timestamps(partition_log)
            is_ready = self._may_compact() and self._is_cleanable(partition_log)
            if is_ready and (_is_large_state_log(partition_log) or self._is_idle_for_a_day(partition_log)):
                await self._prepare_state_log(partition_log)
            if partition_log.data_directory.is_full and self._may_compact() and self._is_cleanable(partition_log):
                await self._prepare_full_log(partition_log)
            if partition_log.segment_count > 1:
                with suppress(OSError):  # a cleaning tries again, and reports the error
                    await self._store_removals(partition_log)
        while self._may_compact() and (found := self._dirtiest(logs)) is not None:
            partition_log, plan = found
            self._cleaning.add(partition_log)
            try:
                if not await self._try_to_clean(partition_log, plan):
                    logs.remove(partition_log)
            finally:
                self._cleaning.remove(partition_log)
                self._expired.discard(partition_log)
            await self.checkpoint()

    def _is_idle_for_a_day(self, partition_log: PartitionLog) -> bool:
        """Return true once for each day in which a log was not compacted."""
        now_ms = self._clock.now_ms()
        if is_due := now_ms - self._checked_ms.setdefault(partition_log, now_ms) >= IDLE_SAMPLE_INTERVAL_MS:
            self._checked_ms[partition_log] = now_ms
            self._sampled.pop(partition_log, None)
        return is_due

    def _may_compact(self) -> bool:
        """A compaction stamps delete horizons, which an unconfirmed clock could put into the past."""
        return not self._must_rest() and (not isinstance(self._clock, ClusterClock) or self._clock.is_confirmed)

    def _dirtiest(self, logs: Sequence[PartitionLog]) -> tuple[PartitionLog, CleaningPlan] | None:
        due: list[tuple[PartitionLog, CleaningPlan]] = []
        for partition_log in logs:
            if self._is_cleanable(partition_log):
                self._roll_if_old(partition_log)
                plan = self._plan(partition_log)
                if plan is not None and (plan.is_due or (plan.dirty and partition_log.data_directory.is_full)):
                    due.append((partition_log, plan))
        return max(due, key=lambda found: found[1].dirty_ratio, default=None)

    def _is_cleanable(self, partition_log: PartitionLog) -> bool:
        config = partition_log.config
        is_skipped = config.is_restoring or partition_log in self._cleaning or partition_log in self._uncleanable
        return config.compacts and not is_skipped and partition_log.remote is None and not self._is_held(partition_log)

    async def _prepare_state_log(self, partition_log: PartitionLog) -> None:
        """Make a compaction due if much of a state log, or of an idle one, is outdated. See state_logs.py."""
        try:
            await self._sample(partition_log)
            plan = self._plan(partition_log)
            if plan is not None and is_roll_due(partition_log.facts(), partition_log.config, plan):
                partition_log.roll()
                await self._sync(partition_log)  # only synced records are compacted
        except (LogError, OSError) as error:
            log.warning("cleaning.failed", partition=str(partition_log.topic_partition), problem=str(error))

    async def _prepare_full_log(self, partition_log: PartitionLog) -> None:
        """Let compaction reach the active segment of a log on a full disk. A state log has its own rule."""
        plan, is_large = self._plan(partition_log), partition_log.active_segment.size_bytes >= ROLL_BYTES_MIN
        is_reached = plan is not None and plan.cleanable == partition_log.segment_count - 1
        if is_large and is_reached and partition_log.config.early_roll_bytes is None:
            self._roll(partition_log, partition_log.roll)
            with suppress(LogError):  # the next write reports a failed disk
                await self._sync(partition_log)

    async def _sync(self, partition_log: PartitionLog) -> None:
        partition_log.save_epochs()
        await self._run_blocking(partition_log.sync)

    async def _sample(self, partition_log: PartitionLog) -> None:
        """Now and then, check whether the clean segments have many expired markers and tombstones."""
        occasion = self._clock.monotonic() // SAMPLE_INTERVAL_S, self._commit_retention_ms(partition_log)
        if self._sampled.get(partition_log) == occasion or self._awaited(partition_log):
            return
        self._sampled[partition_log] = occasion
        clean = [each for each in partition_log.segments[:-1] if each.next_offset <= partition_log.first_dirty_offset]
        epochs, no_keys, shares = partition_log.epochs_of_markers(), KeyMap(0, Offset(0)), []
        hold = await self._hold_of(partition_log) if clean else NO_HOLD
        for segment, position in sample_positions(clean):
            sample = await self._loader.read(read_sample, segment, position)
            rules = self._rules(partition_log, no_keys, {}, CleanedTransactions((), epochs), hold)
            shares.append(await self._run_blocking(partial(expired_share, sample, rules)))
        if sum(shares) > EXPIRED_SHARE_MIN * len(shares):
            self._expired.add(partition_log)

    def _roll_if_old(self, partition_log: PartitionLog) -> None:
        self._roll(partition_log, partition_log.roll_if_old)

    def _roll(self, partition_log: PartitionLog, roll: Callable[[], object]) -> None:
        if self._high_watermark(partition_log) is None or self._logs.failed is not None:
            return
        try:
            roll()
        except (LogError, OSError) as error:
            log.warning("log.roll_failed", partition=str(partition_log.topic_partition), problem=str(error))

    def _plan(self, partition_log: PartitionLog) -> CleaningPlan | None:
        high_watermark = self._high_watermark(partition_log)
        if high_watermark is None or self._logs.failed is not None:
            return None
        if (fork := self._fork_of(partition_log)) is None:
            fork = high_watermark
        is_all_dirty = partition_log in self._expired
        return plan_cleaning(
            partition_log.facts(),
            partition_log.config,
            first_dirty=partition_log.log_start_offset if is_all_dirty else partition_log.first_dirty_offset,
            # Records that a power cut may take do not count either: the newest record of a key could be lost after
            # compaction has removed an older one. Records of an open transaction may still be aborted.
            high_watermark=min(partition_log.last_stable_offset(high_watermark), partition_log.recovery_point, fork),
            now_ms=expiry_ms(self._clock),
        )

    async def _try_to_clean(self, partition_log: PartitionLog, plan: CleaningPlan) -> bool:
        """Compact one log, handling its storage errors. Returns whether the compaction made progress."""
        name, moves = partition_log.topic_partition, partition_log.moves
        try:
            return await self._clean(partition_log, plan)
        except CorruptBatch as error:
            if self._is_in_place(partition_log, moves):  # otherwise the paths may be those of a new log
                self._uncleanable.append(partition_log)
                log.error("log.uncleanable", partition=str(name), problem=str(error))
        except LogError as error:
            log.warning("cleaning.failed", partition=str(name), problem=str(error))
        except OSError as error:
            if self._is_in_place(partition_log, moves) and not isinstance(error, FileNotFoundError):
                log.warning("cleaning.failed", partition=str(name), problem=str(error))
                partition_log.storage_failed(error)
        return False

    def _is_in_place(self, partition_log: PartitionLog, moves: int) -> bool:
        return self._high_watermark(partition_log) is not None and partition_log.moves == moves

    async def _clean(self, partition_log: PartitionLog, plan: CleaningPlan) -> bool:
        cuts, last_batches = partition_log.cuts, partition_log.last_batches()
        segments = partition_log.segments[: plan.cleanable]
        room_bytes, end = await self._room_bytes(partition_log), segments[-1].next_offset
        if (before := self._cramped.get(partition_log)) and room_bytes <= before[0] * ROOM_GROWTH and end == before[1]:
            return False  # it would read everything in vain again
        salt, records_max = self._rng.token_bytes(SALT_BYTES), segments[-1].next_offset - plan.first_dirty
        keys = KeyMap(self._settings.dedupe_buffer_bytes, plan.first_dirty, salt, records_max)
        marker_epochs = partition_log.epochs_of_markers()
        dirty = [CleanableSegment.of(segment) for segment in segments[plan.cleanable - plan.dirty :]]
        aborted = await self._loader.read(partition_log.copy_of_aborted)
        transactions = await self._run_blocking(lambda: CleanedTransactions(aborted, marker_epochs))
        await in_pieces(note_dirty(self._storage, dirty, keys, transactions), self._run_blocking, self._clock)
        if partition_log.config.early_roll_bytes is not None and partition_log.first_unwritten_snapshot is not None:
            await self._sync(partition_log)  # from an older snapshot, recovery would miss the markers that are removed
        hold = await self._hold_of(partition_log)
        rules = self._rules(partition_log, keys, last_batches, transactions, hold)
        reached = [segment for segment in segments if segment.base_offset < keys.end]
        stats = CleaningStats()
        config = partition_log.config
        span_ms = config.retention_ms if config.deletes else None
        sizes = groups_by_size(partition_log.facts()[: len(reached)], min(config.segment_bytes, room_bytes), span_ms)
        for size in sizes:
            group, reached = reached[:size], reached[size:]
            try:
                if not await self._replace(partition_log, group, rules, stats):
                    return False
            except StorageFull as error:
                log.warning("cleaning.no_room", partition=str(partition_log.topic_partition), problem=str(error))
                self._cramped[partition_log] = room_bytes, end
                # Later segments may shrink and make room. But they would lose the index of their aborted transactions.
                start, stop = group[0].base_offset, group[-1].next_offset
                if await self._loader.read(partition_log.aborted_transactions, start, stop):
                    return False
                rules = replace(rules, is_partial=True)
        if partition_log.cuts != cuts or rules.is_partial:
            return False
        self._cramped.pop(partition_log, None)
        partition_log.first_dirty_offset = max(partition_log.first_dirty_offset, keys.end)
        self._note_cleaned(partition_log, stats, hold)
        return True

    async def _room_bytes(self, partition_log: PartitionLog) -> int:
        """Return how much a compaction may write. Raises OSError."""
        disk = partition_log.data_directory
        free_bytes = await self._run_blocking(partial(self._storage.free_bytes, disk.path))
        return max(0, free_bytes - disk.reserve_bytes * COMPACTION // PARTS)

    def _rules(
        self,
        partition_log: PartitionLog,
        keys: KeyMap,
        last_batches: dict[ProducerId, Offset],
        transactions: CleanedTransactions,
        hold: Hold,
    ) -> CompactionRules:
        return CompactionRules(
            keys,
            self._clock.now_ms(),
            partition_log.config.delete_retention_ms,
            last_batches=last_batches,
            transactions=transactions,
            keeps_expired=bool(self._awaited(partition_log)),
            expiry_ms=expiry_ms(self._clock),
            commit_retention_ms=self._commit_retention_ms(partition_log),
            read_below=hold.offset,
        )

    def _commit_retention_ms(self, partition_log: PartitionLog) -> int | None:
        if partition_log.config.early_roll_bytes is None:
            return None
        return 0 if self._others is None or self._others.are_all_in_sync(partition_log) else COMMIT_RETENTION_MS

    async def _replace(
        self, partition_log: PartitionLog, group: Sequence[Segment], rules: CompactionRules, stats: CleaningStats
    ) -> bool:
        """Compact adjacent segments into one. Returns False if the swap must be given up. Raises StorageFull."""
        room_bytes = await self._room_bytes(partition_log)
        if partition_log.is_journaled:  # a replay must not write into the segment that takes the name of an old one
            await self._run_blocking(partition_log.cancelling())
        interval, moves = partition_log.config.index_interval_bytes, partition_log.moves
        sources = [CleanableSegment.of(each) for each in group]
        rewriting = SegmentRewriter(self._storage, sources, rules, interval, stats, room_bytes)
        stats.forget_removals()
        await in_pieces(rewriting.run(), self._run_blocking, self._clock)
        new = rewriting.segment
        if new is None:
            return True
        try:
            may_swap = await self._announce(partition_log, stats) and not self._is_held(partition_log)
            is_prepared = (
                may_swap and self._is_in_place(partition_log, moves) and partition_log.prepare_swap(group, new)
            )
        except OSError:
            new.close()
            with suppress(OSError):
                await self._run_blocking(new.delete)
            raise
        if not is_prepared:
            new.close()
            await self._run_blocking(new.delete)
            return False
        await self._sync_swap(partition_log, new)
        if self._high_watermark(partition_log) is None or not partition_log.swap(group, new):
            return False
        if stats.removed_below is not None:
            partition_log.removals.count += 1  # in the step of the swap, so that no follower reads in between
        self._throw_away(partition_log, group)
        if any(each.is_short for each in self._logs.measure_space()):  # the next segment needs that space
            await self.empty_garbage()
        return True

    def _awaited(self, partition_log: PartitionLog) -> list[BrokerId]:
        is_in_use = self._high_watermark(partition_log) is not None
        return self._others.awaited(partition_log) if self._others is not None and is_in_use else []

    async def _announce(self, partition_log: PartitionLog, stats: CleaningStats) -> bool:
        """Record on disk that tombstones and transaction markers below ``stats.removed_below`` may be missing.

        Call it before compacted segments are swapped in. Returns False if the swap must not happen, because a replica
        still needs those records or the log is out of use. Raises OSError.
        """
        if stats.removed_below is None:
            return True
        if self._awaited(partition_log) or self._high_watermark(partition_log) is None:
            return False
        partition_log.removals.raise_to(stats.removed_below, stats.tombstones._replace(removed_ms=self._clock.now_ms()))
        await self._store_removals(partition_log)
        return True

    async def _store_removals(self, partition_log: PartitionLog) -> None:
        """Write the log's ``Removals`` file, if it is out of date. Raises OSError.

        The file has the offset below which compaction may have removed tombstones and markers.
        """
        removals, directory = partition_log.removals, partition_log.directory
        if self._others is None or self._high_watermark(partition_log) is None:
            return
        if not removals.is_stored(directory):
            await self._run_blocking(lambda: removals.store(directory))

    async def _sync_swap(self, partition_log: PartitionLog, new: Segment) -> None:
        """Make a prepared segment swap durable. On OSError, abandon it: a pending swap would block directory moves."""
        try:
            await self._run_blocking(lambda: self._storage.sync_directory(partition_log.directory))
        except OSError:
            partition_log.abandon_swap(new)
            with suppress(OSError):
                await self._run_blocking(new.delete)
            raise

    def _note_cleaned(self, partition_log: PartitionLog, stats: CleaningStats, hold: Hold) -> None:
        total = self.tally.cleaned
        self.tally.cleanings += 1
        self._checked_ms.pop(partition_log, None)
        total.read_bytes += stats.read_bytes
        total.written_bytes += stats.written_bytes
        total.read_records += stats.read_records
        total.kept_records += stats.kept_records
        log.info(
            "log.cleaned",
            partition=str(partition_log.topic_partition),
            first_dirty_offset=partition_log.first_dirty_offset,
            read_bytes=stats.read_bytes,
            kept_bytes=stats.kept_bytes,
            written_bytes=stats.written_bytes,
            read_records=stats.read_records,
            kept_records=stats.kept_records,
        )
        if stats.unread:
            log.info(
                "cleaning.tombstones_unread",
                partition=str(partition_log.topic_partition),
                from_offset=hold.offset,
                reason=hold.reason,
            )
        if stats.postponed and partition_log not in self._postponed:
            self._postponed.append(partition_log)
            log.warning(
                "cleaning.tombstones_held",
                partition=str(partition_log.topic_partition),
                for_nodes=self._awaited(partition_log),
                hint="Expired tombstones and markers stay until these replicas are in sync or moved elsewhere.",
            )


async def in_pieces(work: Iterator[None], run_blocking: RunBlocking, clock: Clock) -> None:
    """Run ``work`` in an executor, and pause after each piece for as long as it took."""
    while True:
        began_s = clock.monotonic()
        if await run_blocking(lambda: next(work, _END)) is _END:
            return
        await asyncio.sleep(clock.monotonic() - began_s)


def _is_large_state_log(partition_log: PartitionLog) -> bool:
    limit = partition_log.config.early_roll_bytes
    return limit is not None and partition_log.size_bytes >= limit


def _is_mostly_deleted(partition_log: PartitionLog) -> bool:
    """Return whether the log starts in the second half of its active segment, which cannot be deleted yet."""
    active, start = partition_log.active_segment, partition_log.log_start_offset
    return active.size_bytes >= ROLL_BYTES_MIN and start - active.base_offset > active.next_offset - start


def _is_tiered(partition_log: PartitionLog) -> bool:
    return partition_log.config.is_tiered or partition_log.remote is not None


def _may_expire(partition_log: PartitionLog) -> bool:
    """Return whether the log can have expired segments. This check is cheap; scanning every segment is not."""
    config, first = partition_log.config, partition_log.segments[0]
    return not config.is_restoring and (
        config.has_retention or partition_log.remote is not None or first.next_offset <= partition_log.log_start_offset
    )
