"""`ottla backup rm`: removes old backups, and the files that no other backup has."""

from collections.abc import Sequence
from functools import partial

from ..output import counted, show_bytes, talk
from ..problems import NotFound, UsageProblem
from .contents import BACKUPS, DATA, SUFFIX
from .places import BackupLocation
from .stored import existing_names, marked_files, marker_of, newest_complete, newest_with_records, read_backup
from .together import together

REMOVALS_AT_ONCE = 8


async def chosen(place: BackupLocation, names: Sequence[str], keep: int | None) -> list[str]:
    """Return the backups to remove: these, or all but the newest ``keep``.

    Unless ``keep`` is 0, the newest full backup and the newest with records stay. Raises NotFound and UsageProblem.
    """
    if bool(names) == (keep is not None):
        raise UsageProblem("it is not clear which backups to remove.", hint="Name them, or use --keep N.")
    present = await existing_names(place)
    if unknown := [name for name in names if name not in present]:
        raise NotFound(f"{place} has no backup {unknown[0]}.", hint=f"List all: ottla backup ls {place}")
    if keep is None:
        return list(names)
    old = present[: max(0, len(present) - keep)]
    for find, kind in ((newest_complete, "full backup"), (newest_with_records, "backup with records")):
        if keep and old and (last := await find(place)) in old:
            talk(f"Keeping {last}, too: it is the newest {kind}.")
            old = [name for name in old if name != last]
    return old


async def needed_files(place: BackupLocation, names: Sequence[str]) -> set[str]:
    """Return the files of all backups but these. Raises BackupDamaged if one cannot be read."""
    needed: set[str] = set()
    for name in await existing_names(place):
        if name not in names:
            needed |= (await read_backup(place, name))[1].files().keys()
    return needed


async def remove(place: BackupLocation, names: Sequence[str]) -> None:
    """Remove these backups. Raises BackupDamaged if another one cannot be read, because it needs files, too."""
    needed = await needed_files(place, names)
    for name in names:  # first, so that no backup is ever without its files
        await place.remove(f"{BACKUPS}{name}{SUFFIX}")
    sizes = await place.sizes(DATA)
    unused = [file for file in sizes if file not in needed]
    await together(REMOVALS_AT_ONCE, (partial(place.remove, file) for file in unused))
    for file in await marked_files(place) - needed:
        await place.remove(marker_of(file))
    freed = show_bytes(sum(sizes[file] or 0 for file in unused))
    talk(f"Removed {counted(len(names), 'backup')}, and {freed} that no other one has.")
