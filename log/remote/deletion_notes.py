"""Notes that announce the deletion of remote objects after a grace period. All clusters on the store see them.

    deleted/CLUSTER/TOPIC-ID/MS-CRC           a DeletionNote, as JSON with this CRC-32C
    deleted/CLUSTER/TOPIC-ID/MS-CRC.used-MS   empty: at that time, a cluster still used objects of the note
    deleted/CLUSTER/TOPIC-ID/diverged         empty: a leader or a backup has found records that the log lacks
    deleted/CLUSTER/TOPIC-ID/outdated/part-*  empty: a cluster that lacks this part was rolled back
    deleted/CLUSTER/TOPIC-ID/outdated/other-* empty: a leader has found other records in this part than in its log

A copy of a cluster has the same ids as the original, so neither can tell from its own metadata that an object is
unused. With ``.used-MS`` and ``diverged``, one of them stops the deletions of the other.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec

from ottla.objects.store import ObjectExists, ObjectMissing, RemoteStore, StoreError, list_all

from ..batch.checksum import crc32c
from ..remote_note import DeletionNote
from .ownership import topic_folder_of

NOTES = "deleted/"
USED, DIVERGED, OUTDATED = ".used-", "diverged", "outdated/"
READS = 3


class StoredNote(NamedTuple):
    """A deletion note with its object name, and the times at which clusters reported that they still use its parts."""

    name: str
    note: DeletionNote
    used_ms: tuple[int, ...]
    is_diverged: bool  # whether its topic has the file "diverged"


async def write_note(store: RemoteStore, note: DeletionNote) -> None:
    """Write a deletion note to the store, under a name with its time and CRC."""
    data = msgspec.json.encode(note)
    await _create(store, f"{NOTES}{note.folder}{note.noted_ms}-{crc32c(data):08x}", data)


async def _read_note(store: RemoteStore, name: str) -> DeletionNote:
    for _ in range(READS):
        if name.endswith(f"-{crc32c(data := await store.read(name)):08x}"):
            with suppress(msgspec.MsgspecError):
                return msgspec.json.decode(data, type=DeletionNote)
    raise StoreError(f"the deletion note {name} is damaged, or of a later release. Deleting it keeps its objects")


async def read_notes(store: RemoteStore, folder: str = "", *, removes_orphans: bool = False) -> list[StoredNote]:
    """Return the deletion notes of the topic or cluster whose folder is ``folder``, or all notes if it is "".

    ``removes_orphans`` also deletes ``.used-MS`` files whose note is gone: they raced with the note's deletion.
    """
    names = [each.name async for each in list_all(store, NOTES + folder)]
    listed = set(names)
    if removes_orphans and (orphans := [each for each in names if each.partition(USED)[0] not in listed]):
        with suppress(StoreError):  # a refused deletion must not delay the objections
            await store.delete(orphans)
    used: dict[str, list[int]] = {}
    for name, _, time_ms in (each.partition(USED) for each in names):
        if time_ms.isdecimal():
            used.setdefault(name, []).append(int(time_ms))
    found, markers = [], {each for each in names if each.endswith(DIVERGED)}
    for name in names:
        if name.rpartition("/")[2].partition("-")[0].isdecimal() and USED not in name:
            with suppress(ObjectMissing):  # another node has carried it out
                note = await _read_note(store, name)
                found.append(StoredNote(name, note, tuple(used.get(name, ())), marker_of(note.folder) in markers))
    return found


async def object_to(store: RemoteStore, stored: StoredNote, now_ms: int) -> None:
    """Object to a planned deletion: write a new ``.used-MS`` file for its note, and delete the older such files."""
    await _create(store, f"{stored.name}{USED}{now_ms}", b"")
    await store.delete(_objections(stored))


async def remove_note(store: RemoteStore, stored: StoredNote) -> None:
    """Delete a deletion note, then its objections, so that a crash cannot leave the note without them."""
    await store.delete([stored.name])
    await store.delete(_objections(stored))


async def set_diverged(store: RemoteStore, folder: str, *, is_diverged: bool) -> None:
    """Create the file that stops all delayed deletions of the topic with this folder, or remove all its marks."""
    if is_diverged:
        await _create(store, marker_of(folder), b"")
        return
    outdated = [each.name async for each in list_all(store, f"{NOTES}{folder}{OUTDATED}")]
    await store.delete([*outdated, marker_of(folder)])


async def mark_outdated(store: RemoteStore, part: str) -> None:
    """Record that a cluster that lacks the part with this name has outdated metadata."""
    await _create(store, _outdated_mark(part), b"")


async def is_marked_outdated(store: RemoteStore, parts: Sequence[str]) -> bool:
    """Return whether ``mark_outdated`` was called for any of these parts of one topic."""
    marks = list_all(store, f"{NOTES}{topic_folder_of(parts[0])}{OUTDATED}")
    return not {each.name async for each in marks}.isdisjoint(map(_outdated_mark, parts))


async def mark_foreign(store: RemoteStore, part: str) -> None:
    """Record that the part with this name has other records than the log, which may later be too short to show it."""
    await _create(store, _outdated_mark(part, "other"), b"")


async def foreign_marks(store: RemoteStore, folder: str) -> Callable[[str], bool]:
    """Return a predicate for the names of a topic's parts for which ``mark_foreign`` was called."""
    marks = {each.name async for each in list_all(store, f"{NOTES}{folder}{OUTDATED}")}
    return lambda part: _outdated_mark(part, "other") in marks


def _outdated_mark(part: str, kind: str = "part") -> str:
    folder = topic_folder_of(part)
    # Earlier releases take a name that begins with a digit for a note.
    return f"{NOTES}{folder}{OUTDATED}{kind}-{part.removeprefix(folder).replace('/', '-')}"


async def leftovers(store: RemoteStore, folder: str) -> set[str] | None:
    """Return a topic's objects that are noted as leftovers, or None if some objects may be of another history."""
    names = [each.name async for each in list_all(store, NOTES + folder)]
    notes = [each.note for each in await read_notes(store, folder)] if names else []
    if marker_of(folder) in names or any(note.reason == "replaced" for note in notes):
        return None
    return {name for note in notes if note.reason == "leftovers" for name in note.objects}


async def has_other_history(store: RemoteStore, folder: str) -> bool:
    """Return whether the topic with this folder has diverged, or its replaced parts still await their deletion."""
    return await leftovers(store, folder) is None


def marker_of(folder: str) -> str:
    """Return the name of the file that marks the topic with this folder as diverged."""
    return f"{NOTES}{folder}{DIVERGED}"


def _objections(stored: StoredNote) -> list[str]:
    return [f"{stored.name}{USED}{time_ms}" for time_ms in stored.used_ms]


async def _create(store: RemoteStore, name: str, data: bytes) -> None:
    with suppress(ObjectExists):
        await store.create(name, [data])
