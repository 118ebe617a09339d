"""What the leader of a tiered partition does in the store: it uploads, expires, deletes, and adopts parts.

A partition runs at most one deletion and one other job at a time (manager.py). A job ends only when the outcome of its
pointer updates is known. A job that fails raises StoreError or LogError, and is repeated later.

The leader's node may have been rolled back, or belong to a copy of the cluster, so its ``RemotePointer`` may not know
all parts. A *sweep* lists the partition's folder, and examines each object that is not in the index of parts:

    it continues the pointer, and the log has its batches   the pointer is advanced over it
    the log has its batches, or they have expired           a leftover: it is noted for deletion (deletions.py)
    it has other records, or is marked as having had them   the partition has diverged, and nothing is deleted

Invariants:

* A part is written before the pointer names it, and the pointer has passed a part before it is deleted.
* Only checked batches below the last stable offset are uploaded, and none that a mirror may still truncate.
* Only the owner of a folder deletes parts there, or commits new ones (log/remote/ownership.py).
* Uploads and deletions first list the folder. If they find unknown parts, they wait for a sweep.
* After an error nothing is deleted that a pointer may name.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import dropwhile

import structlog
from msgspec.structs import replace

from ottla.common.randomness import RandomSource
from ottla.common.scheduling import RunBlocking
from ottla.log.batch.checksum import crc32c
from ottla.log.batch.records import batches_in
from ottla.log.environment.storage import Storage
from ottla.log.errors import CorruptBatch, CorruptLog, RemotePartLost, RemoteUnavailable
from ottla.log.model import LeaderEpoch, Offset
from ottla.log.partition.leader_epochs import decode_epochs
from ottla.log.remote.builder import BuiltPart, DamagedSource, build_part, end_epoch, next_source
from ottla.log.remote.deletion_notes import foreign_marks, is_marked_outdated, mark_foreign, mark_outdated, set_diverged
from ottla.log.remote.lifecycle import PARTS_AT_ONCE, Retention, is_next_part, is_out_of_date
from ottla.log.remote.ownership import topic_folder_of
from ottla.log.remote.part import (
    Block,
    DamagedPart,
    Footer,
    PartName,
    before_number,
    folder_of,
)
from ottla.log.remote.reader import (
    RemoteAccess,
    RemoteLog,
    first_readable_number,
    list_parts,
    read_footer,
    unindexed_parts,
)
from ottla.log.remote_note import Reason
from ottla.log.remote_pointer import RemotePart, RemotePointer
from ottla.objects.store import ObjectMissing, StoreError
from ottla.raft.metadata.commands import AppendedParts, PointerUpdate

from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from .deletions import DelayedDeletions
from .store_client import StoreClient

log = structlog.get_logger(__name__)

FOOTER_READS = 3
"""The footer of an unknown object counts as damaged if so many reads in a row return wrong bytes."""


class SweepNeeded(StoreError):
    """The store has parts beyond the pointer that this leader has neither written nor examined."""


class UpdateRefused(StoreError):
    """The quorum has not accepted an update of a pointer, usually because the partition has another leader."""


@dataclass(frozen=True, slots=True)
class JobContext:
    """The dependencies that all LeaderJobs of a node share.

    ``commit`` submits a pointer update, and waits until this node's metadata has it. It may raise UpdateRefused.
    """

    manager: ReplicaManager
    store: StoreClient
    deletions: DelayedDeletions
    access: RemoteAccess
    storage: Storage
    rng: RandomSource
    run_blocking: RunBlocking
    commit: Callable[[PointerUpdate], Awaitable[None]]
    part_bytes: int


class LeaderJobs:
    """The tiered storage work of a partition's leader in one leader epoch, such as uploading and deleting parts."""

    def __init__(self, context: JobContext, replica: Replica, epoch: LeaderEpoch, folder: str) -> None:
        self._context = context
        self._replica = replica
        self._folder = folder
        self._known: set[PartName] = set()  # beyond the pointer: being uploaded, or examined by a sweep
        self._marked: set[PartName] = set()  # parts in which an earlier sweep has found other records
        self.has_swept = False
        self.epoch = epoch
        self.foreign: list[PartName] = []  # parts with records that the log lacks: the partition has diverged
        self.is_out_of_date = False  # diverged, and another cluster was the first to continue from this pointer

    @property
    def pointer(self) -> RemotePointer:
        """The partition's current ``RemotePointer``: the metadata that says which of its records are in the store."""
        return self._context.manager.image.remote.pointer(self._replica.topic_id, self._replica.partition)

    @property
    def may_delete(self) -> bool:
        """Whether expired parts may be deleted: a sweep has run, and the partition has not diverged."""
        return self.has_swept and not self.foreign

    def update(self) -> PointerUpdate:
        """Return an empty update of this partition's pointer, for the caller to fill in with ``replace``."""
        return PointerUpdate(self._replica.topic_id, self._replica.partition, self.epoch)

    def _remote(self, pointer: RemotePointer, *, is_strict: bool = True) -> RemoteLog:
        """Return a reader of the parts that ``pointer`` refers to.

        A strict reader fails on a damaged footer instead of working around it. Jobs that decide which objects are
        garbage need that.
        """
        return RemoteLog(self._context.access, self._folder, pointer, is_strict=is_strict)

    # --- uploads -----------------------------------------------------------------------------------------------------

    async def upload(self, *, swept_max: int | None) -> bool:
        """Upload the next parts, and return whether there were any.

        ``swept_max`` is the lowest part number at which a failed upload may have left an object, or may still leave
        one. The pointer's ``swept_number`` is not raised above it. None means that no such upload is outstanding.
        """
        if topic_folder_of(self._folder) in self._context.store.lost_folders:
            await self._require_folder()
        await self._require_no_later_parts()
        pointer, written = self.pointer, list[Footer]()
        previous = None
        if pointer.newest is not None and pointer.has_records:
            previous = await self._replica.loader.read(self._remote(pointer, is_strict=False).newest_index)
        try:
            while len(written) < PARTS_AT_ONCE and (built := await self._build(pointer, previous)) is not None:
                previous = built.footer
                self._known.add(PartName.of(previous.part))
                await self._context.store.create(PartName.of(previous.part).within(self._folder), built.pieces)
                written.append(previous)
                # Free this part's bytes before the next one is built.
                del built
        except StoreError:
            if written:
                await self._append(written, 0)
            raise
        if written:
            await self._append(written, 0 if self.foreign else swept_max)
        return bool(written)

    async def _build(self, pointer: RemotePointer, previous: Footer | None) -> BuiltPart | None:
        """Build the part after ``previous``. Returns None if no records are ready, or the log or its leader changed."""
        replica, context = self._replica, self._context
        local, cuts = replica.log, replica.log.cuts
        offset = max(pointer.start_offset, local.log_start_offset) if previous is None else previous.part.end_offset
        last = pointer.newest if previous is None else previous.part

        def is_current() -> bool:
            is_leader = replica.leader is not None and replica.leader.leader_epoch == self.epoch
            return is_leader and local.cuts == cuts and local.local_start_offset <= offset

        def find() -> Callable[[], BuiltPart] | None:
            stable = local.last_stable_offset(replica.high_watermark)
            if (fork := context.manager.fork_of(local)) is not None:
                stable = min(stable, fork)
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

    async def _require_no_later_parts(self) -> None:
        names = await list_parts(self._context.store, self._folder, self.pointer.next_number)
        first = self.pointer.next_number  # an upload may have ended meanwhile
        self._known = {name for name in self._known if name.number >= first}
        if any(name.number >= first and name not in self._known for name in names):
            raise SweepNeeded("the store has later parts")

    async def _require_folder(self) -> None:
        if not await self._context.store.is_owner(self._folder, self._folder):
            raise StoreError(
                f"a restored topic has taken over {topic_folder_of(self._folder)}, so uploads have stopped"
            )

    async def _append(self, written: Sequence[Footer], swept_max: int | None) -> None:
        """Add uploaded parts to the pointer. ``swept_max`` is as in ``upload``."""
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
        """Ask the quorum to raise the log start offset to the oldest remote part that ``retention`` keeps."""
        remote = self._remote(pointer, is_strict=False)

        def first(offset: Offset, matches: Callable[[RemotePart], bool]) -> RemotePart | None:
            return next(remote.parts(offset, matches), None)

        oldest = await self._replica.loader.read(retention.oldest_kept, first)
        if oldest is not None and oldest.number in remote.bridged:  # the parts before it would count as expired
            raise RemotePartLost(f"retention waits at offset {oldest.start_offset}, from which several parts are lost")
        start = pointer.end_offset if oldest is None else oldest.start_offset
        await self._context.commit(replace(self.update(), start_offset=start, oldest=oldest))

    async def delete_below(self, number: int, *, spares_taken: bool) -> None:
        """Delete the parts numbered below ``number``, oldest first. Retention must have removed them from the pointer.

        Parts that a restored topic of this cluster still reads are kept. ``deleted_number`` then stays below them, so
        the job runs again later. ``spares_taken`` is as in ``DelayedDeletions.spared``.
        """
        assert number <= self.pointer.kept_number
        await self._require_no_later_parts()
        for folder, names in (await self._expired(number, spares_taken=spares_taken)).items():
            if self.foreign:
                raise SweepNeeded("the partition has diverged")
            if await self._context.store.is_owner(self._folder, folder):
                shared = self._context.deletions.first_restored(folder, besides=self._replica.topic_id)
                unused = [name for name in names if shared is None or name < before_number(folder, shared)]
                await self._context.store.delete(unused)
                if shared is not None and unused != names:
                    number = min(number, shared)
        if number > self.pointer.deleted_number:
            await self._context.commit(replace(self.update(), deleted_number=number))

    async def give_up_parts(self) -> None:
        """Schedule the delayed deletion of the parts of a partition whose tiering was turned off."""
        pointer = self.pointer
        # The grace period of a take-over has begun earlier, so the parts in taken folders need this note, too.
        expired = await self._expired(pointer.kept_number, spares_taken=False)
        names = [name for each in expired.values() for name in each]
        await self._context.store.verify()
        # Below feature level 4 the pointer's start was moved to its end. The first footer tells where the parts begin.
        await self._give_up(
            "turned off", names, pointer if pointer.is_detached else replace(pointer, start_offset=Offset(0))
        )
        await self._context.commit(replace(self.update(), deleted_number=pointer.kept_number))

    async def _expired(self, number: int, *, spares_taken: bool) -> dict[str, list[str]]:
        """Return the names of the parts numbered below ``number``, by folder.

        Parts that are left to a delayed deletion are omitted: see ``DelayedDeletions.spared``.
        """
        is_spared, expired = await self._context.deletions.spared(self._replica.topic_id, spares_taken=spares_taken), {}
        for folder in (*(origin.folder for origin in self.pointer.origins), self._folder):
            end = next((min(number, each.end_number) for each in self.pointer.origins if each.folder == folder), number)
            names = [name.within(folder) for name in await list_parts(self._context.store, folder, 0, end)]
            if names := [name for name in names if not is_spared(name)]:
                expired[folder] = names
        return expired

    async def _give_up(self, reason: Reason, names: Collection[str], pointer: RemotePointer | None) -> None:
        if names:
            pointers = {} if pointer is None else {self._replica.partition: pointer}
            await self._context.deletions.give_up(reason, self._replica.topic_id, names, pointers)

    # --- sweeps ------------------------------------------------------------------------------------------------------

    async def sweep(self, number: int, *, gives_up_foreign: bool = False) -> None:
        """Reconcile the store's objects from part ``number`` on with the remote pointer and the local log.

        A part whose records differ from the log's marks the partition as diverged. With ``gives_up_foreign``, the
        operator has chosen this log over the store, so such a part is scheduled for deletion instead.
        """
        store, sizes = self._context.store, await list_parts(self._context.store, self._folder, number)
        unknown = await self._unknown(sizes)
        if unknown:
            is_noted = await self._context.deletions.spared(self._replica.topic_id)
            unknown = [name for name in unknown if not is_noted(name.within(self._folder))]
        if unknown and not await store.is_owner(self._folder, self._folder):
            unknown = []
        footers, foreign = await self._examine(unknown, sizes)
        if unknown:
            # The empty update fails if this leader was deposed. It would then misjudge the parts of its successor.
            await self._context.commit(self.update())
        if foreign and not gives_up_foreign:
            await self._diverge(foreign, await self._last_of_other_history(foreign, sizes))
        elif unknown:
            await self._take_next(footers)
            left = [name.within(self._folder) for name in await self._unknown(sizes) if name in unknown]
            last = await self._last_of_other_history(foreign, sizes)
            other = (
                None if last is None else replace(self.pointer, start_offset=last.log_start_offset, newest=last.part)
            )
            await self._give_up("replaced" if foreign else "leftovers", left, other)
        if gives_up_foreign:
            self.foreign, self._marked, self.is_out_of_date = [], set(), False
        self._known, self.has_swept = set(sizes), True

    async def _unknown(self, names: Collection[PartName]) -> list[PartName]:
        """Return the parts that the index lacks. Expired ones count from the first that is marked as foreign."""
        read, remote = self._replica.loader.read, self._remote(self.pointer)
        unindexed, first = await read(unindexed_parts, names, remote), await read(first_readable_number, remote)
        expired = sorted(name for name in names if name.number < first)
        if unindexed or expired:
            is_marked = await foreign_marks(self._context.store, topic_folder_of(self._folder))
            # Added, since other nodes remove the marks as soon as the operator resumes.
            self._marked |= {name for name in names if is_marked(name.within(self._folder))}
        return sorted({*unindexed, *dropwhile(lambda name: name not in self._marked, expired)})

    async def _examine(
        self, names: Collection[PartName], sizes: Mapping[PartName, int]
    ) -> tuple[list[Footer], list[PartName]]:
        """Compare parts with the log, in order, up to the first one that differs.

        Returns the footers of the matching parts, and the names of the differing part and all later ones.
        """
        same: list[Footer] = []
        for name in sorted(names):
            if (footer := await self._listed_footer(name, sizes[name])) is None:
                continue
            if not await self._has_batches_of(footer):
                return same, [each for each in sorted(names) if each >= name]
            same.append(footer)
        return same, []

    async def _last_of_other_history(self, names: Sequence[PartName], sizes: Mapping[PartName, int]) -> Footer | None:
        for name in reversed(names):
            footer = await self._listed_footer(name, sizes[name])
            if footer is not None and not await self._has_batches_of(footer):
                return footer
        return None

    async def _listed_footer(self, name: PartName, size: int) -> Footer | None:
        """Return the footer of a listed object, or None if the object is missing or its footer is damaged."""
        for _ in range(FOOTER_READS):
            with suppress(DamagedPart, ObjectMissing):
                return await read_footer(partial(self._context.store.read, name.within(self._folder)), size)
        return None

    async def _has_batches_of(self, footer: Footer) -> bool:
        """Return whether the log has the same bytes as a part. Offsets below the log start offset are not compared."""
        local, start = self._replica.log, footer.part.start_offset
        if footer.part.end_offset <= self.pointer.restored_end:  # a repeated restore has compared its records
            return True
        if footer.part.end_offset > local.log_end_offset or PartName.of(footer.part) in self._marked:
            return False
        for block in footer.blocks:
            # The start of the log may rise during the read.
            if crc32c(await self._read_log(start, block)) != block.crc and start >= local.log_start_offset:
                return False
            start = block.end_offset
        return True

    async def _read_log(self, offset: Offset, block: Block) -> bytes:
        """Return the log's batches from ``offset`` to the end offset of ``block``. They may span segments."""
        local, data = self._replica.log, b""
        while local.log_start_offset <= offset < block.end_offset and len(data) < block.size_bytes:
            try:
                read = await self._replica.loader.read(local.read, offset, block.size_bytes, block.end_offset)
            except OSError as error:  # also if the topic was deleted meanwhile
                raise RemoteUnavailable(f"the log cannot be read at offset {offset}: {error}") from error
            if not read:
                break
            data, offset = data + read, max(batch.next_offset for batch in batches_in(read))
        return data

    async def _take_next(self, footers: Sequence[Footer]) -> None:
        """Add the parts of an interrupted upload to the pointer, as far as they continue it.

        They are not deleted as leftovers, because a copy of the cluster may use them.
        """
        for footer in footers:
            is_usable = self._replica.log.config.is_tiered and footer.part.leader_epoch <= self.epoch
            if is_usable and is_next_part(footer, self.pointer):
                await self._append([footer], 0)

    async def _diverge(self, foreign: list[PartName], last: Footer | None) -> None:
        store, names = self._context.store, [each.within(self._folder) for each in foreign]
        if not self.has_swept:
            self.is_out_of_date = is_out_of_date(foreign, self.pointer, self.epoch)
            self.is_out_of_date |= await is_marked_outdated(store, names)
        if not self.foreign:
            stops = "uploads and deletions" if self.is_out_of_date else "deletions"
            log.error(
                "remote.diverged", partition=str(self._replica.name), parts=len(foreign), first=names[0], stops=stops
            )
        self.foreign = foreign
        await set_diverged(store, topic_folder_of(self._folder), is_diverged=True)
        # Once a trim or retention has passed their offsets, these parts would look like leftovers.
        for name in dict.fromkeys((foreign[0], foreign[0] if last is None else PartName.of(last.part))):
            await mark_foreign(store, name.within(self._folder))
        if self.is_out_of_date:  # in a later leader epoch, the same parts could be those of a power cut
            await mark_outdated(store, names[0])

    # --- after a recovery of the quorum ------------------------------------------------------------------------------

    async def adopt(self) -> None:
        """Advance the remote pointer over the longest chain of parts in the store that continues it.

        A recovery of the quorum may have brought back an old pointer, which lacks the latest uploads.
        """
        await self._context.store.verify()
        pointer, names, first = self.pointer, dict[PartName, int](), 0
        for origin in pointer.origins:
            names |= await list_parts(self._context.store, origin.folder, first, origin.end_number)
            first = origin.end_number
        names |= await list_parts(self._context.store, self._folder, first)
        adopted = None
        lowest = pointer.next_number - (0 if pointer.is_detached else 1)
        for name in sorted((each for each in names if each.number >= lowest), reverse=True):
            if (adopted := await self._chain(pointer, await self._footer(name, names[name]), names)) is not None:
                break
        if adopted is None:
            adopted = replace(pointer, start_offset=pointer.uploaded_end)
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
        """Return a pointer whose newest part is ``last``, or None if the parts up to it do not continue ``pointer``."""
        numbers, first_number = {name.number for name in names}, last.part.number
        while first_number - 1 in numbers:  # retention has deleted the others, the oldest first
            first_number -= 1
        start = max(pointer.start_offset, last.log_start_offset)
        times = (last.part, *last.index)
        chained = replace(
            pointer,
            start_offset=start,
            newest=last.part,
            oldest=last.part,  # until the real one is known
            end_epoch=end_epoch(decode_epochs(last.epochs)),
            largest_timestamp_ms=max(each.largest_timestamp_ms for each in times),
            age_ms=max(each.age_ms for each in times),
        )

        def first_from(number: int) -> RemotePart | None:
            return next(self._remote(chained).parts(start, lambda part: part.number >= number), None)

        known, read = pointer.newest, self._replica.loader.read
        is_kept = known is not None and known.number >= first_number and known.end_offset > start
        if known is not None and is_kept and not pointer.is_detached and await read(first_from, known.number) != known:
            return None
        oldest = await read(first_from, first_number)
        if oldest is not None and PartName.of(oldest) not in names:
            return None
        return replace(
            chained, oldest=oldest, start_offset=start if oldest is None else max(start, oldest.start_offset)
        )
