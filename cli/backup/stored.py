"""Finds the backups in a place, and checks their files."""

import hashlib
from collections.abc import Callable
from contextlib import suppress

from ..problems import NotFound
from .contents import BACKUPS, DAMAGED, DATA, SUFFIX, Backup, BackupDamaged, StoredFile, decode_backup, name_in
from .places import BackupLocation


async def names_of(place: BackupLocation) -> list[str]:
    """Return the names of all backups, the oldest first."""
    return sorted(name for file in await place.sizes(BACKUPS) if (name := name_in(file)) is not None)


async def existing_names(place: BackupLocation) -> list[str]:
    """Return the same. Raises NotFound if there is none."""
    if not (names := await names_of(place)):
        raise NotFound(f"{place} has no backup.", hint=f"Make one: ottla backup create {place}")
    return names


async def read_backup(place: BackupLocation, name: str | None = None) -> tuple[str, Backup]:
    """Return a backup with its name: the newest one, or that with this name. Raises BackupDamaged and NotFound."""
    names = await existing_names(place)
    if name is not None and name not in names:
        raise NotFound(f"{place} has no backup {name}.", hint=f"List all: ottla backup ls {place}")
    chosen = name or names[-1]
    return chosen, decode_backup(chosen, await place.read(f"{BACKUPS}{chosen}{SUFFIX}"))


async def newest_backups(place: BackupLocation, count: int) -> list[Backup]:
    """Return the newest backups, the newest first. Damaged ones are left out."""
    found = []
    for name in reversed((await names_of(place))[-count:]):
        try:
            found.append((await read_backup(place, name))[1])
        except BackupDamaged:
            continue
    return found


async def newest_with_records(place: BackupLocation) -> str | None:
    """Return the name of the newest backup that has more than metadata, or None. Damaged ones are left out."""
    return await _newest(place, lambda backup: backup.has_records)


async def newest_complete(place: BackupLocation) -> str | None:
    """Return the same for backups that have the records of all topics."""
    return await _newest(place, lambda backup: backup.has_records and backup.pattern is None)


async def _newest(place: BackupLocation, is_wanted: Callable[[Backup], bool]) -> str | None:
    for name in reversed(await names_of(place)):
        with suppress(BackupDamaged):
            if is_wanted((await read_backup(place, name))[1]):
                return name
    return None


def marker_of(file: str) -> str:
    """Return the name of the marker for a damaged file in ``data/``."""
    return DAMAGED + file.removeprefix(DATA)


async def marked_files(place: BackupLocation) -> set[str]:
    """Return the files in ``data/`` that are marked as damaged."""
    return {DATA + marker.removeprefix(DAMAGED) for marker in await place.sizes(DAMAGED)}


async def read_stored(place: BackupLocation, file: StoredFile) -> bytes:
    """Return the content of a file of a backup. Raises BackupDamaged if it is missing or has other content."""
    data = await place.read(file.name)
    if len(data) != file.size:
        raise BackupDamaged(f"{place}/{file.name} is damaged: it has {len(data)} bytes instead of {file.size}.")
    if hashlib.sha256(data).hexdigest() != file.sha256:
        raise BackupDamaged(f"{place}/{file.name} is damaged: its content does not fit its name.")
    return data
