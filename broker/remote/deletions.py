"""Delayed deletions from the remote store: of deleted topics, leftovers of failed uploads, and the like.

A *part* is an object with a range of a partition's batches. Only retention and trims delete parts without this module.

A node that no longer needs objects writes a deletion note into the store (log/remote/deletion_notes.py). The note is
due after a grace period. Each node reads all notes at its start, daily, and when a known note is due. The node carries
out the due notes of its own cluster. If a note of any cluster names objects that the node's cluster still uses, the
node writes an objection beside that note. Carrying out a note twice, or on two nodes at once, does no harm.

A note that is due is held, and reported, while anything suggests that its objects are not garbage:

* a topic of this cluster uses one of them, or another cluster has written an objection within the last OBJECTION_MS
* a leader has found that the topic has diverged from the store, or a node a copy of the cluster (claims.py)
* a deleted topic has more parts beyond its pointer than a failed upload can leave
"""

import asyncio
import math
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import structlog
from msgspec.structs import replace

from ottla.common.backoff import Backoff
from ottla.common.cluster_clock import expiry_ms
from ottla.log.errors import LogError
from ottla.log.model import TopicId
from ottla.log.remote.deletion_notes import (
    StoredNote,
    object_to,
    read_notes,
    remove_note,
    set_diverged,
    write_note,
)
from ottla.log.remote.lifecycle import PARTS_AT_ONCE
from ottla.log.remote.ownership import empty_folder, take_over, taken_folders, topic_folder_of
from ottla.log.remote.part import PartName, folder_of, partition_folder, topic_folder
from ottla.log.remote.reader import RemoteAccess, RemoteLog, indexed_name
from ottla.log.remote_note import DeletionNote, Reason
from ottla.log.remote_pointer import RemotePointer
from ottla.objects.store import StoreError, list_all
from ottla.protocol.backups import PendingDeletion
from ottla.protocol.trash import UndeleteMark
from ottla.raft.metadata.commands import Body, NoteRemoteDeletion
from ottla.raft.metadata.image import Topic
from ottla.raft.metadata.results import CommandResult

from ..replication.log_configs import default_setting
from ..replication.replica_manager import ReplicaManager
from .claims import StoreClaim
from .store_client import FIRST_RETRY_S, StoreClient

log = structlog.get_logger(__name__)

DAY_MS = 86_400_000
GRACE_MS = OBJECTION_MS = 3 * DAY_MS
CHECK_S, HELD_S = 1.0, 300.0
"""The pause between checks of the metadata, and between reads of the notes while one is held or has failed."""
LATE_MS = 120_000
"""The notes are read again this long after a failed write. A note that appears even later waits for the daily read."""
DELAY = "file.delete.delay.ms"
SHARED = "a clone of this cluster uses the same store, or all its nodes have moved"


class _Verdict(NamedTuple):
    """What a deletion note would delete now, and the reasons against it."""

    objects: Mapping[str, int]  # the sizes of the objects that still exist, by name
    folders: Sequence[str] = ()  # the folders that a deleted topic owns, which are emptied
    user: str = ""  # a topic of this cluster that still uses the objects
    doubt: str = ""  # any other reason to keep them, which the operator can override


class DelayedDeletions:
    """Schedules deletions from the remote store by writing deletion notes, and carries them out when they are due.

    ``catch_up`` returns when this node's metadata image is up to date.
    """

    def __init__(
        self,
        manager: ReplicaManager,
        store: StoreClient,
        claim: StoreClaim,
        access: RemoteAccess,
        *,
        grace_ms: int | None,
        delayed_sweep_s: float,
        execute: Callable[[Body], Awaitable[CommandResult]],
        catch_up: Callable[[], Awaitable[object]],
        leads_quorum: Callable[[], bool],
    ) -> None:
        self.held: dict[str, str] = {}  # by topic, why its deletions are held
        self._manager = manager
        self._store = store
        self._claim = claim
        self._access = access
        self._grace_ms = grace_ms
        self._delayed_sweep_ms = delayed_sweep_s * 1000
        self._execute = execute
        self._catch_up = catch_up
        self._leads_quorum = leads_quorum
        self._now_ms = manager.clock.now_ms
        self._expiry_ms = partial(expiry_ms, manager.clock)
        self._next_read_ms = 0
        self._next_due_ms = math.inf  # of the earliest known note
        self._in_trash: list[DeletionNote] = []  # due notes that wait until their topics leave the trash
        self._awaits_claim = False  # a due note waits until this node may delete
        self._late_ms = 0  # until then, a note whose write has failed may still appear
        self._noting = asyncio.Lock()

    # --- writing notes -----------------------------------------------------------------------------------------------

    def _grace_for(self, configs: Mapping[str, str]) -> int:
        """Return how many milliseconds the remote deletions of a topic with these configs are delayed.

        The topic's ``file.delete.delay.ms`` can only extend the delay, as a short value is meant for local segments.
        """
        delay = default_setting(self._manager.image, self._manager.local, DELAY)
        explicit = None if delay.source == "default" else int(delay.value)
        grace_ms = next(choice for choice in (self._grace_ms, explicit, GRACE_MS) if choice is not None)
        return max(grace_ms, int(configs.get(DELAY, 0)))

    def _due_ms(self, note: DeletionNote) -> int:
        return max(note.due_ms, note.noted_ms + self._grace_for({}))

    async def give_up(
        self, reason: Reason, topic_id: TopicId, objects: Collection[str], pointers: Mapping[int, RemotePointer]
    ) -> None:
        """Schedule a topic's objects for deletion after the grace period, in a deletion note. Raises StoreError."""
        await self._write(reason, topic_id, self._manager.image.topic_by_id(topic_id), objects, pointers)

    async def _write(
        self,
        reason: Reason,
        topic_id: TopicId,
        topic: Topic | None,
        objects: Collection[str],
        pointers: Mapping[int, RemotePointer],
    ) -> None:
        now_ms, configs = self._now_ms(), {} if topic is None else topic.configs
        folder, due_ms = self._folder(topic_id), now_ms + self._grace_for(configs)
        note = DeletionNote(reason, folder, now_ms, due_ms, configs=configs, pointers=pointers, objects=tuple(objects))
        if topic is not None:
            factor = 0 if topic.gains_replicas else topic.replication_factor
            note = replace(note, topic=topic.name, partitions=len(topic.partitions), replication=factor)
        await self._store.verify()  # nothing may be written into an empty mount point
        try:
            await write_note(self._store, note)
        except StoreError:
            self._late_ms = max(self._late_ms, self._now_ms() + LATE_MS)
            raise
        finally:  # a failed write may have taken effect
            self._next_due_ms = min(self._next_due_ms, due_ms)
        log.info("remote.deletion_noted", topic=note.topic, folder=folder, reason=reason, due_ms=due_ms)

    async def note_take_over(self, topic_id: TopicId) -> None:
        """Start the grace period in which a topic deletes nothing in the folders it takes over. Raises StoreError."""
        if not any(each.note.reason == "taken over" for each in await read_notes(self._store, self._folder(topic_id))):
            await self.give_up("taken over", topic_id, (), {})

    async def spared(self, topic_id: TopicId, *, spares_taken: bool = True) -> Callable[[str], bool]:
        """Return a predicate for the names of objects that a topic's leaders must not delete. Raises StoreError.

        These are the objects in the topic's deletion notes. With ``spares_taken``, they also include all objects in
        folders that the topic has taken over from another one, until the grace period of the take-over ends.
        """
        own = self._folder(topic_id)
        notes = [each.note for each in await read_notes(self._store, own)]
        noted = {name for note in notes for name in note.objects}
        is_taken = any(note.reason == "taken over" and self._expiry_ms() < self._due_ms(note) for note in notes)
        return lambda name: name in noted or (spares_taken and is_taken and not name.startswith(own))

    def first_restored(self, folder: str, *, besides: TopicId) -> int | None:
        """Return the lowest part number in a partition's folder that a restored topic of this cluster still reads.

        Returns None if no topic other than ``besides`` reads from the folder.
        """
        others = (each for topic_id, each in self._manager.image.remote.pointers.items() if topic_id != besides)
        pointers = filter(None, (each.get(_partition(folder)) for each in others))
        return min(
            (
                pointer.kept_number
                for pointer in pointers
                if any(each.folder == folder and pointer.kept_number < each.end_number for each in pointer.origins)
            ),
            default=None,
        )

    async def is_deleted(self, folder: str) -> bool:
        """Whether ``folder`` is that of a deleted topic of this cluster, with a deletion note. Raises StoreError."""
        if folder in map(self._folder, self._manager.image.topic_names):
            return False
        await self._note_deleted_topics()
        notes = await read_notes(self._store, folder)
        return any(self._is_own(each.note) and each.note.reason == "deleted" for each in notes)

    async def _note_deleted_topics(self) -> None:
        """Write a deletion note for each deleted topic that has remote data and no note yet.

        Each topic is checked twice, a day apart, because an upload that timed out may complete after the first check.
        """
        async with self._noting:
            remote = self._manager.image.remote
            for topic_id, looked_ms in remote.deleted_topics.items():
                if looked_ms and self._expiry_ms() < looked_ms + self._delayed_sweep_ms:
                    continue
                own = self._folder(topic_id)
                is_noted = looked_ms and any(n.note.reason == "deleted" for n in await read_notes(self._store, own))
                topic, pointers = remote.deleted_details.get(topic_id, (None, []))
                if not is_noted and (_has_records(dict(pointers)) or await self._store.list(own, limit=1)):
                    await self._write("deleted", topic_id, topic, (), dict(pointers))
                await self._store.verify()  # an empty mount point has no objects either
                await self._execute(NoteRemoteDeletion(topic_id, None if looked_ms else self._now_ms()))

    def _folder(self, topic_id: TopicId) -> str:
        return topic_folder(self._manager.image.cluster_id or "", topic_id)

    # --- carrying them out -------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Write deletion notes for deleted topics, and carry out the notes that are due, until cancelled."""
        backoff = Backoff(FIRST_RETRY_S, HELD_S)
        retry_s, now_s = 0.0, self._manager.clock.monotonic
        while True:
            if self._store.is_healthy and self._manager.image.remote.store_id:
                try:
                    if self._leads_quorum():
                        await self._note_deleted_topics()
                    if now_s() >= retry_s and self._is_review_due():
                        await self._review_all()
                        backoff.reset()
                except (StoreError, LogError) as error:
                    log.warning("remote.job_failed", job="delayed deletions", problem=str(error))
                    self._next_read_ms = 0
                    if now_s() >= retry_s:  # notes are written despite the backoff, and must not double it each second
                        retry_s = now_s() + backoff.next_s()
            await asyncio.sleep(CHECK_S)

    def _is_review_due(self) -> bool:
        if not all(map(self._is_in_trash, self._in_trash)) or (self._awaits_claim and self._claim.may_delete):
            return True
        # A wait of over a day means that the clock was set back.
        return not 0 < self._next_read_ms - self._now_ms() <= DAY_MS or self._expiry_ms() >= self._next_due_ms

    async def _review_all(self) -> None:
        now_ms, self._next_due_ms, self._in_trash = self._now_ms(), math.inf, []
        self._awaits_claim = False
        self._next_read_ms = self._late_ms if 0 < self._late_ms - now_ms <= LATE_MS else now_ms + DAY_MS
        notes, held, failure = await read_notes(self._store, removes_orphans=True), dict[str, str](), None
        if notes:
            await self._catch_up()
        for stored in notes:
            try:
                if problem := await self._review(stored, notes):
                    held[stored.note.topic or stored.note.folder] = problem
            except (StoreError, LogError) as error:  # a refused deletion must not delay the objections
                failure = error
        for topic in held.keys() - self.held.keys():
            log.warning("remote.deletion_held", topic=topic, problem=held[topic])
        self.held = held
        if failure is not None:
            raise failure
        if held:
            self._next_read_ms = min(self._next_read_ms, self._now_ms() + int(HELD_S * 1000))

    async def _review(self, stored: StoredNote, notes: Sequence[StoredNote]) -> str:
        """Process one deletion note: write an objection if its objects are in use, or else delete them when it is due.

        Returns the reason if the note is held for the operator to decide, and otherwise "".
        """
        note, verdict = stored.note, await self._judge(stored)
        user = self._manager.image.topics.get(verdict.user)  # it may have been deleted meanwhile
        if user is not None and UndeleteMark.of(user.configs) and self._is_own(note):
            # It is about to take the parts over. An objection would delay their purge by days.
            self._next_due_ms = min(self._next_due_ms, self._expiry_ms() + HELD_S * 1000)
            return ""
        if verdict.user and self._now_ms() - max(stored.used_ms, default=0) > DAY_MS // 2:
            await object_to(self._store, stored, self._now_ms())
        if not self._is_own(note):
            return ""
        if verdict.user:
            is_same = user is not None and self._folder(user.topic_id) == note.folder
            return "a clone of this cluster has given up parts that the topic uses" if is_same else ""
        # A cluster and a copy of it may delete the same topic at different times. The later note decides.
        same = (each.note for each in notes if (each.note.folder, each.note.reason) == (note.folder, "deleted"))
        due_ms = max(map(self._due_ms, same if note.reason == "deleted" else [note]))
        if self._expiry_ms() < due_ms:
            self._next_due_ms = min(self._next_due_ms, due_ms)
        elif self._grace_ms is None and self._is_in_trash(note):
            self._in_trash.append(note)
        else:
            return await self._process_due(stored, verdict)
        return ""

    async def _process_due(self, stored: StoredNote, verdict: _Verdict) -> str:
        """Carry out a note that is due, or return the reason why it is held."""
        is_take_over = stored.note.reason == "taken over"
        if verdict.doubt and verdict.objects and not is_take_over:
            return verdict.doubt
        if not await self._claim.check():
            if self._claim.is_shared:
                return SHARED
            self._awaits_claim = True
        elif is_take_over:
            await self._end_take_over(stored, verdict)
        else:
            await self._carry_out(stored, verdict)
        return ""

    def _is_own(self, note: DeletionNote) -> bool:
        return note.folder.startswith(f"{self._manager.image.cluster_id}/")

    def _is_in_trash(self, note: DeletionNote) -> bool:
        entry = self._manager.image.trash.get(TopicId(note.folder.split("/")[1]))
        return note.reason == "deleted" and entry is not None and bool(entry.deleted_ms or entry.removals)

    async def _reader_in_trash(self, folder: str, *, besides: str) -> str | None:
        """Return the folder of a deleted topic whose undelete needs the parts in ``folder``."""
        for topic_id, entry in self._manager.image.trash.items():
            if entry.deleted_ms is not None and entry.pointers and (own := self._folder(topic_id)) != besides:
                origins = (topic_folder_of(it.folder) for each in entry.pointers.values() for it in each.origins)
                if (folder == own or folder in origins) and await self.is_deleted(own):
                    return own
        return None

    async def _carry_out(self, stored: StoredNote, verdict: _Verdict) -> None:
        note = stored.note
        for folder in verdict.folders:
            if folder != note.folder and (reader := await self._reader_in_trash(folder, besides=note.folder)):
                await take_over(self._store, folder, source=note.folder, target=reader)
            else:
                await empty_folder(self._store, folder)
        if note.reason != "deleted":
            await self._store.delete(sorted(verdict.objects))
        elif stored.is_diverged:
            await set_diverged(self._store, note.folder, is_diverged=False)
        await remove_note(self._store, stored)
        totals = {"objects": len(verdict.objects), "bytes": sum(verdict.objects.values())}
        log.info("remote.deleted", topic=note.topic, folder=note.folder, reason=note.reason, **totals)

    async def _end_take_over(self, stored: StoredNote, verdict: _Verdict) -> None:
        """Delete the expired parts in the folders that a restored topic has taken over, once the grace period ends.

        Parts that the restore left out stay, and so does the deletion note, until the operator purges them.
        """
        pointers = self._pointers_of(stored.note)
        # Only a leader that has compared its log with the store, or has noted the parts, raises ``deleted_number``.
        unused = await self._unused_in_taken(stored.note)  # it reads the notes after the pointers
        expired = [name for name in unused if _has_expired(name, pointers[_partition(name)])]
        if not verdict.doubt:
            await self._store.delete(expired)
        if not unused or (not verdict.doubt and len(expired) == len(unused)):
            await remove_note(self._store, stored)

    # --- whether objects are garbage ---------------------------------------------------------------------------------

    async def _judge(self, stored: StoredNote) -> _Verdict:
        """Find the objects that a deletion note covers now, and any reason to keep them."""
        note, folders, doubt = stored.note, list[str](), ""
        if note.reason == "deleted":
            taken = (each for each in await taken_folders(self._store, note.folder) if each != note.folder)
            folders = await self._owned(note, [*taken, note.folder])
            objects = await self._parts_in(folders)
            if _has_later_parts(note, objects):
                doubt = "the store has later parts than this cluster knows"
        elif note.reason == "taken over":
            objects = await self._unused_in_taken(note)
        else:
            noted = set(note.objects)
            owned = await self._owned(note, sorted({topic_folder_of(name) for name in noted}))
            listed = sorted({_folder_of(name) for name in noted if topic_folder_of(name) in owned})
            objects = {name: size for name, size in (await self._parts_in(listed)).items() if name in noted}
        if self._claim.is_shared:
            doubt = SHARED
        if stored.is_diverged:
            doubt = "the topic has diverged from the store"
        if any(self._expiry_ms() < used_ms + OBJECTION_MS for used_ms in stored.used_ms):
            doubt = "a topic of this or another cluster has used these parts in the last three days"
        return _Verdict(objects, folders, await self._user(objects, folders), doubt)

    async def _owned(self, note: DeletionNote, folders: Sequence[str]) -> list[str]:
        """Return those of ``folders`` that the note's topic owns, and in which it may therefore delete objects."""
        return [folder for folder in folders if await self._store.owner_of(folder) == note.folder]

    async def _parts_in(self, folders: Sequence[str]) -> dict[str, int]:
        found = [each for folder in folders async for each in list_all(self._store, folder)]
        return {each.name: each.size_bytes for each in found if _is_part(each.name)}

    def _pointers_of(self, note: DeletionNote) -> Mapping[int, RemotePointer]:
        topic_id = TopicId(note.folder.split("/")[1])
        return self._manager.image.remote.pointers.get(topic_id, {}) if self._is_own(note) else {}

    async def _unused_in_taken(self, note: DeletionNote) -> dict[str, int]:
        """Return the sizes, by name, of the parts in taken-over folders that the note's topic does not use.

        They have expired, were left out by the restore, or are leftovers of failed uploads. Parts that a deletion note
        names are omitted.
        """
        if not (pointers := self._pointers_of(note)):
            return {}
        parts = await self._parts_in(await self._owned(note, await taken_folders(self._store, note.folder)))
        noted = {name for each in await read_notes(self._store, note.folder) for name in each.note.objects}
        copies = Counter((_folder_of(name), _number(name)) for name in parts)

        async def is_unused(name: str) -> bool:
            pointer, number = pointers.get(_partition(name)), _number(name)
            if pointer is None or name in noted:
                return False
            if folder_of(number, "", pointer) != _folder_of(name) or number < pointer.kept_number:
                return True
            return copies[_folder_of(name), number] > 1 and not await self._user([name], ())

        return {name: size for name, size in parts.items() if await is_unused(name)}

    async def _user(self, objects: Collection[str], folders: Collection[str]) -> str:
        """Return the name of a topic that uses one of ``objects``, or whose own folder is in ``folders``, else ""."""
        image, by_folder = self._manager.image, dict[str, list[PartName]]()
        for name in objects:
            by_folder.setdefault(_folder_of(name), []).extend(filter(None, [PartName.parse(name)]))
        for topic_id, topic in image.topic_names.items():
            if self._folder(topic_id) in folders:
                return topic
            for partition, pointer in image.remote.pointers.get(topic_id, {}).items():
                own = partition_folder(image.cluster_id or "", topic_id, partition)
                remote = RemoteLog(self._access, own, pointer, is_strict=True)
                for part in _within(by_folder, own, pointer):
                    if (
                        pointer.is_unverified
                        or await self._manager.loader.read(indexed_name, remote, part.number) == part
                    ):
                        return topic
        return ""

    # --- requests of the operator ------------------------------------------------------------------------------------

    async def pending(self) -> list[PendingDeletion]:
        """List this cluster's deletion notes with data left to delete or restore. Raises StoreError and LogError."""
        await self._note_deleted_topics()
        deletions = []
        for stored in await read_notes(self._store, f"{self._manager.image.cluster_id}/"):
            verdict = await self._judge(stored)
            # A restored topic may own none of its parts. It can be brought back nevertheless.
            if verdict.objects or (stored.note.folder in verdict.folders and _has_records(stored.note.pointers)):
                note = replace(stored.note, objects=(), due_ms=self._due_ms(stored.note))
                totals = len(verdict.objects), sum(verdict.objects.values())
                deletions.append(PendingDeletion(stored.name, note, *totals, verdict.user, verdict.doubt))
        await self._store.verify()
        return deletions

    async def purge(self, name: str, *, is_forced: bool) -> str:
        """Delete the objects of the deletion note ``name`` now. Returns the reason for a refusal, or "".

        With ``is_forced``, it refuses only if a topic of this cluster uses them. Raises StoreError and LogError.
        """
        if not is_forced:
            await self._claim.settle()
        for stored in await read_notes(self._store, f"{self._manager.image.cluster_id}/"):
            if stored.name == name:
                verdict = await self._judge(stored)
                if verdict.user or (verdict.doubt and not is_forced):
                    return f"the topic {verdict.user} uses these parts" if verdict.user else verdict.doubt
                await self._carry_out(stored, verdict)
        await self._store.verify()
        self._next_read_ms = 0
        self._next_due_ms = math.inf  # of the earliest known note
        return ""

    async def resume(self, topic_id: TopicId) -> None:
        """Clear a topic's diverged mark, and remove the deletion notes that name parts which the topic still uses."""
        own = self._folder(topic_id)
        for stored in await read_notes(self._store, own):
            user = self._manager.image.topics.get((await self._judge(stored)).user)
            if user is not None and user.topic_id == topic_id:
                await remove_note(self._store, stored)
        await set_diverged(self._store, own, is_diverged=False)
        self._next_read_ms = 0
        self._next_due_ms = math.inf  # of the earliest known note
        with suppress(KeyError):
            del self.held[self._manager.image.topic_names[topic_id]]


def _within(by_folder: Mapping[str, Sequence[PartName]], own: str, pointer: RemotePointer) -> Iterator[PartName]:
    """Yield the parts in ``by_folder`` that a partition may still use, judging by their folders and numbers alone.

    ``pointer`` is the partition's remote pointer, and ``own`` is the folder to which it uploads.
    """
    for folder in (*(origin.folder for origin in pointer.origins), own):
        for part in by_folder.get(folder, ()):
            is_kept = pointer.kept_number <= part.number and (
                part.number < pointer.next_number or pointer.is_unverified
            )
            if is_kept and folder_of(part.number, own, pointer) == folder:
                yield part


def _has_records(pointers: Mapping[int, RemotePointer]) -> bool:
    return any(each.has_records for each in pointers.values())


def _has_later_parts(note: DeletionNote, objects: Collection[str]) -> bool:
    """Return whether a deleted topic has more parts after its last known one than an interrupted upload can leave."""
    ends = {partition: pointer.next_number for partition, pointer in note.pointers.items()}
    own = (name for name in objects if name.startswith(note.folder))
    return bool(note.topic) and any(_number(name) >= ends.get(_partition(name), 0) + PARTS_AT_ONCE for name in own)


def _is_part(name: str) -> bool:
    return PartName.parse(name) is not None and name.split("/")[-2].isdecimal()


def _has_expired(name: str, pointer: RemotePointer) -> bool:
    """Whether a restored part has expired. One that the restore left out only shares its number with a new part."""
    return _number(name) < pointer.deleted_number and folder_of(_number(name), "", pointer) == _folder_of(name)


def _folder_of(name: str) -> str:
    return name.rpartition("/")[0] + "/"


def _partition(name: str) -> int:
    return int(name.split("/")[-2])


def _number(name: str) -> int:
    return int(name.rpartition("/")[2].partition("-")[0])
