"""Maintains this node's part of the trash, and serves it to the node that undeletes."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from math import inf

import structlog

from ottla.common.cluster_clock import SKEW_MS_MAX, ClusterClock, expiry_ms
from ottla.common.scheduling import in_turns
from ottla.common.tasks import wait_at_most
from ottla.log.directory.directories import LogDirectories
from ottla.log.directory.manager import LogManager
from ottla.log.directory.trash import Kind, TrashedLog, Unreadable, read_batches
from ottla.log.environment.storage import DiskSpace, Storage
from ottla.log.model import BrokerId, TopicId, TopicIdPartition
from ottla.log.partition.partition_log import PartitionLog
from ottla.log.segment.segment import Segment
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import PIECE, pieces
from ottla.protocol.trash import FULL_PERCENT, CopiesDescribed, CopyRead, LogCopy, ReadCopyRequest
from ottla.raft.metadata.commands import Body, ExpireTrash, NoteRemovals, StampTrash
from ottla.raft.metadata.feature_levels import STAMP_TRASH_LEVEL, level_to_use
from ottla.raft.metadata.image import MetadataImage, TrashEntry
from ottla.raft.metadata.trash_decisions import being_undeleted, stamped, unexpired

from ..errors import ApiError
from ..peers.controller_channel import ControllerUnavailable
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from .plan import LIVE, NO_END

log = structlog.get_logger(__name__)

CHECK_S, REVIEW_S = 1.0, 15.0
"""The intervals at which the free space is checked, and an unchanged trash is compared with the metadata."""
MARGIN, SMALL = 0.05, 0.01
HEADROOM_BYTES = 1 << 30
DELETED_PARTITIONS_MAX = 20_000
"""Beyond this many partitions of deleted topics, the oldest topics leave the trash, which bounds the metadata."""


def room_bytes(space: DiskSpace, reserve_bytes: int) -> int:
    """Return how much a disk can take before appends need the space of the trash. It is negative if they do."""
    return space.free_bytes - reserve_bytes - int(min(MARGIN * space.total_bytes, HEADROOM_BYTES))


def excess_bytes(space: DiskSpace, trash_bytes: int, copied_bytes: int = 0) -> float:
    """Return how much of the trash must go to keep the disk's usage below FULL_PERCENT.

    A small trash stays on a disk that other files have filled. ``copied_bytes`` are those that are being undeleted.
    They do not count, or else one undelete would evict the other items.
    """
    above = (1 - FULL_PERCENT / 100) * space.total_bytes - space.free_bytes
    return min(above, trash_bytes - SMALL * space.total_bytes) - copied_bytes


def eviction_order(image: MetadataImage, node: BrokerId, logs: Iterable[TrashedLog]) -> list[TrashedLog]:
    """Return a node's directories, beginning with those whose records exist elsewhere, and then with the oldest."""
    in_use, copied = being_undeleted(image), {each.topic_id for each in image.origins.values() if each.is_planned}

    def rank(each: TrashedLog) -> tuple[bool, bool, bool, int, TopicIdPartition, int]:
        topic_id, number = each.key
        is_last, time_ms = False, 0
        if (entry := image.trash.get(topic_id)) is not None:
            time_ms = max([entry.deleted_ms or 0, *(it.time_ms for it in entry.removals)])
            for state in (image.topic_by_id(topic_id) or entry.topic).partitions[number : number + 1]:
                # Disks fill together, so all nodes must agree on the copy that stays longest.
                is_last = node == next((it for it in state.replicas if it in state.isr), node)
        is_copied = topic_id in copied and each.extent.kind is not Kind.PART
        return topic_id in in_use, not is_copied, is_last, time_ms, each.key, each.extent.log_start

    return sorted(logs, key=rank)


def is_covered(entry: TrashEntry | None, trashed: TrashedLog) -> bool:
    """Whether an undelete may need a directory."""
    if entry is None:
        return False
    removed = entry.removed(trashed.key.partition)
    if trashed.extent.kind is not Kind.PART:
        return entry.deleted_ms is not None or removed is not None
    return removed is not None and trashed.extent.high_watermark > removed.start


class TrashManager:
    """The trash of one node. ``erase`` deletes the unused files of a log without delay."""

    def __init__(
        self,
        manager: ReplicaManager,
        logs: LogDirectories,
        storage: Storage,
        *,
        execute: Callable[[Body], Awaitable[object]],
        leads_quorum: Callable[[], bool],
        erase: Callable[[PartitionLog], Awaitable[None]],
    ) -> None:
        self._manager, self._logs, self._storage = manager, logs, storage
        self._execute, self._leads_quorum, self._erase = execute, leads_quorum, erase
        self._files_changed, self._entries_changed = asyncio.Event(), asyncio.Event()
        self._measuring = asyncio.Lock()
        self._review_s = -inf
        self._evicted_bytes = 0
        manager.on_trashed = self.changed
        for directory in logs.managers:
            directory.on_low_space(self._files_changed.set)

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        yield "ottla_trash_bytes", "Bytes of the trash on this node", sum(it.trash_bytes for it in self._logs.healthy)
        yield "ottla_trash_evicted_bytes", "Bytes that left the trash early for lack of space", self._evicted_bytes

    def changed(self) -> None:
        """Note a change of the trash, in the metadata or on a disk."""
        self._review_s = -inf
        self._files_changed.set()
        self._entries_changed.set()

    def take_segments(self, partition_log: PartitionLog, segments: Sequence[Segment]) -> None:
        """Move the segments that have just left a log into the trash, if a removal covers them."""
        name, entry = partition_log.topic_partition, self._manager.image.trash.get(partition_log.topic_id)
        removed = None if entry is None else entry.removed(name.partition)
        if removed is None or (home := self._logs.home_of(name)) is None:
            return
        end = min(removed.end, partition_log.log_start_offset)  # later ones are only offloaded
        if kept := [each for each in segments if each.next_offset > removed.start and each.base_offset < end]:
            try:
                home.trash.add_segments(name, partition_log.topic_id, kept)
            except OSError as error:
                self._note_evicted(str(name), sum(each.size_bytes for each in kept), str(error))
            self.changed()

    def _note_evicted(self, what: str, size_bytes: int, problem: str) -> None:
        self._evicted_bytes += size_bytes
        log.warning("trash.evicted", what=what, bytes=size_bytes, problem=problem)

    # --- files --------------------------------------------------------------------------------------------------------

    async def keep_files(self) -> None:
        """Delete the directories that are not needed, or whose space is, until cancelled."""
        while True:
            self._files_changed.clear()
            now_s = self._manager.clock.monotonic()
            if is_due := now_s >= self._review_s and self._manager.active:  # older metadata may lack entries
                self._review_s = now_s + REVIEW_S
            for directory in (each for each in self._logs.healthy if each.trash.logs):
                try:
                    if is_due:
                        await self._delete_uncovered(directory)
                        await self._measure(directory)
                    await self._free_space(directory)
                except OSError as error:
                    log.warning("trash.failed", path=str(directory.path), problem=str(error))
            has_files = any(each.trash.logs for each in self._logs.healthy)
            await wait_at_most(CHECK_S if has_files else None, self._files_changed.wait())

    async def _delete_uncovered(self, directory: LogManager) -> None:
        async for some in in_turns(list(directory.trash.logs.values())):
            for each in some:
                if not is_covered(self._manager.image.trash.get(each.key.topic_id), each):
                    await self._manager.run_blocking(partial(directory.trash.delete, each))
                    log.info("trash.files_deleted", path=str(each.path))

    async def _measure(self, directory: LogManager) -> None:
        trash = directory.trash
        async with self._measuring:
            for each in [each for name, each in trash.logs.copy().items() if name not in trash.contents]:
                try:
                    await self._manager.run_blocking(partial(trash.measure, each))
                except OSError as error:
                    log.warning("trash.failed", path=str(each.path), problem=str(error))
            directory.count_trash()

    async def _free_space(self, directory: LogManager) -> None:
        image, trash = self._manager.image, directory.trash
        space = await self._manager.run_blocking(partial(self._storage.disk_space, directory.path))
        if max(excess_bytes(space, directory.trash_bytes), lack := -room_bytes(space, directory.reserve_bytes)) <= 0:
            return
        in_use, logs, freed = being_undeleted(image), trash.logs.copy(), 0
        copied = (trash.contents.get(name) for name, each in logs.items() if each.key.topic_id in in_use)
        excess = excess_bytes(space, directory.trash_bytes, sum(each.size_bytes for each in copied if each))
        for each in eviction_order(image, self._manager.local, logs.values()):
            is_wanted = freed < lack or (freed < excess and each.key.topic_id not in in_use)
            content = trash.contents.get(each.path.name)
            if is_wanted and content and (size_bytes := content.inodes * space.inode_bytes or content.size_bytes):
                await self._manager.run_blocking(partial(trash.delete, each))
                self._note_evicted(str(each.path), content.size_bytes, "the disk needs the space")
                freed += size_bytes
        directory.count_trash()

    # --- entries ------------------------------------------------------------------------------------------------------

    async def keep_entries(self) -> None:
        """Complete, carry out and expire the entries in the metadata, until cancelled."""
        while True:
            self._entries_changed.clear()
            if self._manager.active and self._manager.image.trash:
                with suppress(ControllerUnavailable, TimeoutError):  # the next round tries again
                    await self._review_replicas()
                    if self._leads_quorum():
                        await self._stamp()
                        await self._expire()
                await asyncio.sleep(len(self._manager.image.trash) / PIECE)
            await wait_at_most(REVIEW_S / 3 if self._manager.image.trash else None, self._entries_changed.wait())

    def _replicas(self, topic_id: TopicId) -> list[Replica]:
        topic = self._manager.image.topic_by_id(topic_id)
        keys = (TopicIdPartition(topic_id, number) for number in range(len(topic.partitions) if topic else 0))
        return [each for each in map(self._manager.find, keys) if each is not None]

    async def _review_replicas(self) -> None:
        starts = []
        async for some in in_turns(list(self._manager.image.trash.values())):
            for entry, replica in ((each, it) for each in some for it in self._replicas(each.topic.topic_id)):
                if replica.leader is not None and entry.awaits_start(replica.partition):
                    starts.append((replica.topic_id, replica.partition, int(replica.log.log_start_offset), NO_END))
                if entry.purged_ms is not None:
                    await self._erase(replica.log)
        for ranges in pieces(starts, PIECE):
            await self._execute(NoteRemovals(is_trim=False, ranges=ranges))

    async def _stamp(self) -> None:
        """Give the cluster time to the entries that a clock has stamped while it was unconfirmed or ahead."""
        image, clock, ahead = self._manager.image, self._manager.clock, list[TopicId]()
        bounds = clock.bounds() if isinstance(clock, ClusterClock) and not clock.disagrees else None
        if bounds is None or level_to_use(image) < STAMP_TRASH_LEVEL:
            return
        _, latest_ms = bounds  # an earlier time would shorten the retention if a jump ahead turns out to be right
        async for some in in_turns(list(image.trash.values())):
            ahead += (each.topic.topic_id for each in some if stamped(each, latest_ms + SKEW_MS_MAX) != each)
        for piece in pieces(sorted(ahead), PIECE):
            await self._execute(StampTrash(piece, latest_ms))

    async def _expire(self) -> None:
        image, now_ms = self._manager.image, expiry_ms(self._manager.clock)
        expired, surplus, partitions = [], [], 0
        async for some in in_turns(sorted(image.trash.values(), key=lambda each: -(each.deleted_ms or 0))):
            for each in some:
                partitions += len(each.topic.partitions)
                if each.topic.partitions and partitions > DELETED_PARTITIONS_MAX:
                    self._note_evicted(each.topic.name, 0, f"the trash has {DELETED_PARTITIONS_MAX} newer partitions")
                    surplus.append(each.topic.topic_id)
                elif unexpired(image, each, now_ms) != each:
                    expired.append(each.topic.topic_id)
        expired = sorted({*expired} - being_undeleted(image)) if expired else []
        for topic_ids, time_ms in (expired, now_ms), (surplus, NO_END):
            for piece in pieces(topic_ids, PIECE):
                await self._execute(ExpireTrash(piece, time_ms))

    # --- requests of other nodes --------------------------------------------------------------------------------------

    async def describe(self, topic_ids: Sequence[TopicId]) -> CopiesDescribed:
        """Return this node's directories and replicas of these topics."""
        await self._manager.wait_until_applied()
        wanted, copies, room, is_full = set(topic_ids), [], 0, False
        for replica in (each for topic_id in topic_ids for each in self._replicas(topic_id)):
            own, end = replica.log, int(replica.high_watermark)
            offsets = own.segments[0].base_offset, end, own.log_start_offset, end, end
            copies.append(LogCopy(replica.topic_id, replica.partition, "", LIVE, *offsets))
        for directory in self._logs.healthy:
            with suppress(OSError):
                await self._manager.run_blocking(partial(directory.trash.forget_changed, wanted))
            await self._measure(directory)
            with suppress(OSError):  # the next write reports a failed disk
                space = await self._manager.run_blocking(partial(self._storage.disk_space, directory.path))
                room += (own_room := max(0, room_bytes(space, directory.reserve_bytes)))
                is_full |= not own_room or excess_bytes(space, space.total_bytes) > 0
            for name, (_, key, (kind, start, committed, end, _)) in directory.trash.logs.copy().items():
                if key.topic_id in wanted and (it := directory.trash.contents.get(name)):
                    stored = it.first, it.end, start, committed, end
                    copies.append(LogCopy(*key, name, kind, *stored, it.size_bytes, it.is_contiguous))
        return CopiesDescribed(tuple(copies), room, is_full)

    async def read(self, request: ReadCopyRequest) -> CopyRead:
        """Read a directory that ``describe`` has returned. Raises ApiError if it has changed since."""
        gone = ApiError(ErrorCode.REPLICA_NOT_AVAILABLE, "the records have moved, or have left the trash")
        own = None if request.directory else self._manager.require(request.topic_id, request.partition).log
        paths = (it.path for each in self._logs.healthy if (it := each.trash.logs.get(request.directory)))
        if (path := next(paths, None) if own is None else own.directory) is None:
            raise gone
        read, first = partial(read_batches, self._storage, path, request.offset, request.end), own and own.segments[0]
        try:
            batches, position = await self._manager.run_blocking(partial(read, request.position))
        except FileNotFoundError as error:
            raise gone from error
        except (Unreadable, OSError) as error:
            if own is not None and (first is not own.segments[0] or request.offset < own.segments[0].base_offset):
                raise gone from error
            return CopyRead(b"", error.end if isinstance(error, Unreadable) else request.end, problem=str(error))
        if own is not None and self._manager.high_watermark_of(own) is None:  # the path may be another topic's now
            raise gone
        wanted = (it for it in batches if it.base_offset < request.end and (it.is_control or not request.only_markers))
        return CopyRead(b"".join(it.buffer for it in wanted), min(request.end, batches[-1].next_offset), position)
