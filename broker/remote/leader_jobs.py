"""What the leader of a tiered partition does in the store: it uploads, expires, deletes, and adopts parts.

A partition has one job at a time (manager.py), and a job ends only when the outcome of its updates is known. So a
leader never takes its own upload for a leftover. Each job raises StoreError or LogError, and is then repeated later.

Invariants:

* A part is written before the pointer names it, and the pointer has passed a part before it is deleted.
* Only checked batches below the last stable offset are uploaded.
* Only the owner of a folder deletes parts there, or commits new ones (log/remote/ownership.py).
* After an error nothing is deleted that a pointer may name.
"""

from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial

import structlog
from msgspec.structs import replace

from ottla.log.environment.randomness import RandomSource
from ottla.log.environment.scheduling import RunBlocking
from ottla.log.environment.storage import Storage
from ottla.log.errors import CorruptBatch, CorruptLog, RemoteUnavailable
from ottla.log.model import LeaderEpoch, Offset
from ottla.log.partition.leader_epochs import decode_epochs
from ottla.log.remote.builder import BuiltPart, DamagedSource, build_part, end_epoch, next_source
from ottla.log.remote.lifecycle import Retention, unused_parts
from ottla.log.remote.ownership import topic_folder_of
from ottla.log.remote.part import (
    DamagedPart,
    Footer,
    PartName,
    before_number,
    folder_of,
)
from ottla.log.remote.reader import RemoteAccess, RemoteLog, read_footer
from ottla.log.remote.store import StoreError, list_all
from ottla.log.remote_pointer import RemotePart, RemotePointer
from ottla.raft.metadata.commands import AppendedParts, PointerUpdate

from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from .store_client import StoreClient

log = structlog.get_logger(__name__)

PARTS_AT_ONCE = 8
"""So many parts of a partition may be written before its pointer is updated."""


class UpdateRefused(StoreError):
    """The quorum has not accepted an update of a pointer, usually because the partition has another leader."""


@dataclass(frozen=True, slots=True)
class JobContext:
    """What the jobs of a node share. ``commit`` returns when the image has the update, and raises UpdateRefused."""

    manager: ReplicaManager
    store: StoreClient
    access: RemoteAccess
    storage: Storage
    rng: RandomSource
    run_blocking: RunBlocking
    commit: Callable[[PointerUpdate], Awaitable[None]]
    part_bytes: int


class LeaderJobs:
    """The jobs of one partition in one leader epoch."""

    def __init__(self, context: JobContext, replica: Replica, epoch: LeaderEpoch, folder: str) -> None:
        self._context = context
        self._replica = replica
        self._folder = folder
        self.epoch = epoch

    @property
    def pointer(self) -> RemotePointer:
        """The pointer in the newest image."""
        return self._context.manager.image.remote.pointer(self._replica.topic_id, self._replica.partition)

    def update(self) -> PointerUpdate:
        """Return an update that changes nothing."""
        return PointerUpdate(self._replica.topic_id, self._replica.partition, self.epoch)

    def _remote(self, pointer: RemotePointer, *, is_strict: bool = True) -> RemoteLog:
        """Return the remote records. Only real footers may decide which of the listed objects count."""
        return RemoteLog(self._context.access, self._folder, pointer, is_strict=is_strict)

    # --- uploads -----------------------------------------------------------------------------------------------------

    async def upload(self, *, swept_max: int | None) -> bool:
        """Upload the next parts, and return whether there were any.

        Failed uploads may have objects from the number ``swept_max`` on, now or later. None: they have none.
        """
        if topic_folder_of(self._folder) in self._context.store.lost_folders:
            await self._require_folder()
        pointer, written = self.pointer, list[Footer]()
        previous = None
        if pointer.newest is not None and pointer.has_records:
            previous = await self._replica.loader.read(self._remote(pointer, is_strict=False).newest_index)
        try:
            while len(written) < PARTS_AT_ONCE and (built := await self._build(pointer, previous)) is not None:
                previous = built.footer
                await self._context.store.create(PartName.of(previous.part).within(self._folder), built.pieces)
                written.append(previous)
                del built
        except StoreError:
            if written:
                await self._append(written, 0)
            raise
        if written:
            await self._append(written, swept_max)
        return bool(written)

    async def _build(self, pointer: RemotePointer, previous: Footer | None) -> BuiltPart | None:
        replica, context = self._replica, self._context
        local, cuts = replica.log, replica.log.cuts
        offset = max(pointer.start_offset, local.log_start_offset) if previous is None else previous.part.end_offset
        last = pointer.newest if previous is None else previous.part

        def is_current() -> bool:
            is_leader = replica.leader is not None and replica.leader.leader_epoch == self.epoch
            return is_leader and local.cuts == cuts and local.local_start_offset <= offset

        def find() -> Callable[[], BuiltPart] | None:
            stable = local.last_stable_offset(replica.high_watermark)
            source = next_source(local, offset, stable, context.part_bytes, previous) if is_current() else None
            if source is None:
                return None
            name = PartName(0 if last is None else last.number + 1, self.epoch, context.rng.randbelow(1 << 63))
            sizes = {"bytes_before": 0 if last is None else last.total_bytes, "part_bytes": context.part_bytes}
            return partial(
                build_part, context.storage, source, name, previous, now_ms=context.manager.clock.now_ms(), **sizes
            )

        try:
            build = await replica.loader.read(find)
            built = None if build is None else await context.run_blocking(build)
        except FileNotFoundError:  # retention has deleted the segment, or the log has moved
            return None
        except (CorruptBatch, CorruptLog, OSError) as error:
            if not is_current():
                return None
            replica.on_suspicion(replica, error.offset if isinstance(error, DamagedSource) else offset)
            raise RemoteUnavailable(f"the log cannot be uploaded from offset {offset}: {error}") from error
        return built if is_current() else None

    async def _require_folder(self) -> None:
        if not await self._context.store.is_owner(self._folder, self._folder):
            raise StoreError(
                f"a restored topic has taken over {topic_folder_of(self._folder)}, so uploads have stopped"
            )

    async def _append(self, written: Sequence[Footer], swept_max: int | None) -> None:
        await self._require_folder()  # this also notices objects that have gone into an empty mount point
        first, last = written[0], written[-1]
        appended = AppendedParts(
            first.part,
            last.part,
            end_epoch(decode_epochs(last.epochs)),
            max(each.part.largest_timestamp_ms for each in written),
            max(each.part.age_ms for each in written),
        )
        swept = last.part.number + 1 if swept_max is None else swept_max
        await self._context.commit(
            replace(self.update(), start_offset=first.log_start_offset, appended=appended, swept_number=swept)
        )

    # --- retention and deletion --------------------------------------------------------------------------------------

    async def expire(self, retention: Retention, pointer: RemotePointer) -> None:
        """Raise the log start offset to the first part that is kept."""
        remote = self._remote(pointer, is_strict=False)

        def first(offset: Offset, matches: Callable[[RemotePart], bool]) -> RemotePart | None:
            return next(remote.parts(offset, matches), None)

        oldest = await self._replica.loader.read(retention.oldest_kept, first)
        start = pointer.end_offset if oldest is None else oldest.start_offset
        await self._context.commit(replace(self.update(), start_offset=start, oldest=oldest))

    async def delete_below(self, number: int) -> None:
        """Delete all objects with lower numbers, the oldest first. The pointer must have passed them."""
        assert number <= self.pointer.kept_number
        for origin in self.pointer.origins:
            if await self._context.store.is_owner(self._folder, origin.folder):
                await self._delete(origin.folder, await self._list(origin.folder, 0, number))
        await self._delete(self._folder, await self._list(self._folder, 0, number))
        await self._context.commit(replace(self.update(), deleted_number=number))

    async def sweep(self, number: int) -> None:
        """Delete the objects of failed uploads from this number on."""
        pointer = self.pointer
        names, remote = await self._list(self._folder, number), self._remote(pointer)

        def indexed(wanted: int) -> PartName | None:
            parts = remote.parts(pointer.start_offset, lambda part: part.number >= wanted)
            part = next(parts, None) if pointer.has_records else None
            return PartName.of(part) if part is not None and part.number == wanted else None

        unused = await self._replica.loader.read(unused_parts, names, pointer, self.epoch, indexed)
        unused += [name for name in names if name.number < pointer.deleted_number]  # they were written late
        if await self._delete(self._folder, unused):
            log.info("remote.leftovers_deleted", partition=str(self._replica.name), objects=len(unused))

    async def _delete(self, folder: str, names: Collection[PartName]) -> bool:
        """Delete objects unless another topic owns their folder, and return whether any were deleted."""
        if not names or not await self._context.store.is_owner(self._folder, folder):
            return False
        await self._context.store.delete([name.within(folder) for name in names])
        return True

    async def _list(self, folder: str, first: int, end: int | None = None) -> dict[PartName, int]:
        """Return the objects with numbers in a range, in order, with their sizes."""
        found = {}
        async with aclosing(list_all(self._context.store, folder, before_number(folder, first))) as objects:
            async for each in objects:
                if (name := PartName.parse(each.name)) is not None:
                    if end is not None and name.number >= end:
                        break
                    found[name] = each.size_bytes
        return found

    # --- after a recovery of the quorum ------------------------------------------------------------------------------

    async def adopt(self) -> None:
        """Take over the longest chain of parts in the store that continues the pointer, which may be an old one."""
        await self._context.store.verify()
        pointer, names, first = self.pointer, dict[PartName, int](), 0
        for origin in pointer.origins:
            names |= await self._list(origin.folder, first, origin.end_number)
            first = origin.end_number
        names |= await self._list(self._folder, first)
        adopted = None
        for name in sorted((each for each in names if each.number >= pointer.next_number - 1), reverse=True):
            if (adopted := await self._chain(pointer, await self._footer(name, names[name]), names)) is not None:
                break
        if adopted is None:
            adopted = replace(pointer, start_offset=max(pointer.start_offset, pointer.end_offset))
        if (local_start := self._replica.log.segments[0].base_offset) > adopted.end_offset:
            adopted = replace(adopted, start_offset=max(adopted.start_offset, local_start))
        write = log.warning if adopted.start_offset > pointer.start_offset else log.info
        offsets = {"start_offset": adopted.start_offset, "end_offset": adopted.end_offset}
        write("remote.adopted", partition=str(self._replica.name), start_before=pointer.start_offset, **offsets)
        await self._context.commit(replace(self.update(), adopted=adopted))

    async def _footer(self, name: PartName, size: int) -> Footer:
        whole, store = name.within(folder_of(name.number, self._folder, self.pointer)), self._context.store
        try:
            return await read_footer(partial(store.read, whole), size)
        except DamagedPart as error:
            store.note_damage(whole, str(error))
            raise RemoteUnavailable(f"{whole} is damaged: {error}") from error

    async def _chain(self, pointer: RemotePointer, last: Footer, names: dict[PartName, int]) -> RemotePointer | None:
        """Return the pointer to the parts that end with this one, or None if they do not continue ``pointer``."""
        numbers, first_number = {name.number for name in names}, last.part.number
        while first_number - 1 in numbers:  # retention has deleted the others, the oldest first
            first_number -= 1
        start = max(pointer.start_offset, last.log_start_offset)
        times = (last.part, *last.index)
        found = replace(
            pointer,
            start_offset=start,
            newest=last.part,
            end_epoch=end_epoch(decode_epochs(last.epochs)),
            largest_timestamp_ms=max(each.largest_timestamp_ms for each in times),
            age_ms=max(each.age_ms for each in times),
        )

        def first_from(number: int) -> RemotePart | None:
            return next(self._remote(found).parts(start, lambda part: part.number >= number), None)

        known, read = pointer.newest, self._replica.loader.read
        is_kept = known is not None and known.number >= first_number and known.end_offset > start
        if known is not None and is_kept and await read(first_from, known.number) != known:
            return None
        oldest = await read(first_from, first_number)
        if oldest is not None and PartName.of(oldest) not in names:
            return None
        return replace(found, oldest=oldest, start_offset=start if oldest is None else max(start, oldest.start_offset))
