"""`ottla backup ls`, `verify` and `rm`."""

import re
from collections.abc import Collection, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Any

from ottla.backup.contents import BACKUPS, DATA, SUFFIX, Backup, BackupDamaged, StoredFile, name_in
from ottla.backup.in_store import StoreLocation
from ottla.backup.locations import (
    BackupLocation,
    existing_names,
    marked_files,
    marker_of,
    names_of,
    newest_complete,
    newest_with_records,
    read_backup,
    read_stored,
)
from ottla.client.errors import OttlaError
from ottla.common.clock import SystemClock
from ottla.common.command_errors import NotFound, UsageProblem, incomplete
from ottla.common.messages import counted, eprint, show_bytes, some_of
from ottla.common.progress import progress
from ottla.common.tasks import bounded_gather
from ottla.protocol.message import INTERNAL_TOPICS

from ..output import Output, show_rows, size_cell
from ..problems import EXIT_DONE, EXIT_FAILED

COLUMNS = ("name", "made", "topics", "size", "cluster", "problem")
CHECKS_AT_ONCE = 4
_SHA256 = re.compile("[0-9a-f]{64}")


async def list_backups(location: BackupLocation, output: Output, clusters: Collection[BackupLocation] = ()) -> None:
    """Print a row for each backup, the oldest first. Then raise OttlaError if a manifest cannot be read.

    If ``location`` is a remote store, ``clusters`` lists the backup folders of the clusters in it.
    """
    rows = []
    found = {name: each for each in clusters or [location] for name in await names_of(each)}
    for name in sorted(found):
        try:
            rows.append(_row(name, (await read_backup(found[name], name))[1]))
        except BackupDamaged as error:
            rows.append({**dict.fromkeys(COLUMNS), "name": name, "problem": str(error)})
    if output is Output.table:
        if not rows:
            eprint(f"{location} has no backup.")
            return
        rows = [{**row, "size": size_cell(row["size"])} for row in rows]
    show_rows(rows, COLUMNS, output, ("problem", "cluster"))
    if damaged := [row["name"] for row in rows if row["problem"]]:
        raise incomplete(f"the manifest of {some_of(damaged)} cannot be read.")


def _row(name: str, backup: Backup) -> dict[str, Any]:
    topics = [topic for topic in backup.topics if topic.name not in INTERNAL_TOPICS]
    return {
        "name": name,
        "made": datetime.fromtimestamp(backup.made_ms / 1000, UTC).isoformat(timespec="seconds"),
        "topics": len(topics) if backup.has_records else None,
        "size": sum(file.size for file in backup.files().values()),
        "cluster": backup.cluster_id,
        "problem": None,
        "pattern": backup.pattern,
        "release": backup.release,
        "records": {topic.name: sum(log.end - log.log_start for log in topic.logs) for topic in topics},
    }


async def verify(location: BackupLocation, name: str | None) -> int:
    """Verify the files of one backup, or of all. Prints each problem, and returns the exit code: 1 if there is any."""
    names = await existing_names(location) if name is None else [name]
    files: dict[str, StoredFile] = {}
    problems: list[str] = []
    for each in names:
        try:
            files |= (await read_backup(location, each))[1].files()
        except BackupDamaged as error:
            problems.append(str(error))
    if name is None:
        problems += await _strange(location)
    damaged = await _damaged(location, files)
    problems += sorted(damaged.values())
    if isinstance(location, StoreLocation):
        from ottla.backup.restore import lost_parts

        with suppress(BackupDamaged):  # its manifest or its metadata is among the problems
            problems += await lost_parts(location, names[-1], SystemClock().now_ms())
    for problem in problems:
        print(problem, flush=True)
    await _mark(location, damaged.keys(), files.keys() - damaged.keys())
    if not problems:
        size = show_bytes(sum(file.size for file in files.values()))
        eprint(f"{counted(len(names), 'backup')}, {size}: no problems found.")
    return EXIT_FAILED if problems else EXIT_DONE


async def _mark(location: BackupLocation, damaged: Collection[str], intact: set[str]) -> None:
    """Mark the ``damaged`` files so that no backup reuses them, unmark the ``intact`` files, and print the remedy."""
    try:
        for file in await marked_files(location) & intact:
            await location.remove(marker_of(file))
        for file in damaged:
            await location.write(marker_of(file), [b""])
        await location.sync()
    except OttlaError as error:
        if damaged:
            eprint(
                f"The damaged files cannot be marked: {error} The next backup may reuse them, so run this command "
                "again with permission to write there."
            )
        return
    if damaged:
        eprint(
            f"Marked {counted(len(damaged), 'file')} as damaged. "
            f"Create a new backup, which stores the records again: ottla backup create {location}"
        )


async def _strange(location: BackupLocation) -> list[str]:
    """Return a message for each entry in the backup folders that is not named like a manifest or a data file."""
    manifests, data = await location.sizes(BACKUPS), await location.sizes(DATA)
    strange = [file for file, size in manifests.items() if size is None or name_in(file) is None]
    strange += [file for file, size in data.items() if size is None or not _SHA256.fullmatch(file.removeprefix(DATA))]
    return [f"{location}/{file} is not a file of a backup." for file in strange]


async def _damaged(location: BackupLocation, files: dict[str, StoredFile]) -> dict[str, str]:
    with progress("Reading", sum(file.size for file in files.values()), in_bytes=True) as bar:

        async def problem_of(file: StoredFile) -> str | None:
            try:
                await read_stored(location, file)
            except BackupDamaged as error:
                return str(error)
            finally:
                bar.advance(file.size)
            return None

        found = await bounded_gather(CHECKS_AT_ONCE, (partial(problem_of, file) for file in files.values()))
    return {file: problem for file, problem in zip(files, found, strict=True) if problem is not None}


# --- Remove -----------------------------------------------------------------------------------------------------------
# `ottla backup rm`: removes old backups, and the files that no other backup has.

REMOVALS_AT_ONCE = 8


async def chosen(location: BackupLocation, names: Sequence[str], keep: int | None) -> list[str]:
    """Return the backups to remove: ``names``, or all but the newest ``keep``. Raises NotFound and UsageProblem.

    A ``keep`` above 0 also spares the newest full backup and the newest backup with records.
    """
    if bool(names) == (keep is not None):
        raise UsageProblem("it is not clear which backups to remove.", hint="Name them, or use --keep N.")
    present = await existing_names(location)
    if unknown := [name for name in names if name not in present]:
        raise NotFound(f"{location} has no backup {unknown[0]}.", hint=f"List all: ottla backup ls {location}")
    if keep is None:
        return list(names)
    old = present[: max(0, len(present) - keep)]
    for find, kind in ((newest_complete, "full backup"), (newest_with_records, "backup with records")):
        if keep and old and (last := await find(location)) in old:
            eprint(f"Keeping {last}, too: it is the newest {kind}.")
            old = [name for name in old if name != last]
    return old


async def needed_files(location: BackupLocation, names: Sequence[str]) -> set[str]:
    """Return the files that the backups other than ``names`` use. Raises BackupDamaged if one cannot be read."""
    needed: set[str] = set()
    for name in await existing_names(location):
        if name not in names:
            needed |= (await read_backup(location, name))[1].files().keys()
    return needed


async def loss_of(location: BackupLocation, names: Sequence[str]) -> str:
    """Return the text that says what ``remove`` would delete. Raises BackupDamaged if a remaining manifest is bad."""
    needed = await needed_files(location, names)
    size = sum(size or 0 for file, size in (await location.sizes(DATA)).items() if file not in needed)
    loss = f"This deletes {show_bytes(size)} of records, offsets and settings that no other backup has, for good."
    is_last = set(await existing_names(location)) <= set(names)
    if is_last:
        loss += " No backup will be left there."
    if isinstance(location, StoreLocation):
        loss += " The uploaded parts of tiered topics stay in the remote store"
        loss += ", but no restore can use them without a backup." if is_last else "."
    return loss


async def remove(location: BackupLocation, names: Sequence[str]) -> None:
    """Remove these backups, and all data files that no remaining backup uses. Raises as ``needed_files``."""
    needed = await needed_files(location, names)
    await location.sync()  # an interrupted run may have left the backups that stay unsynced
    for name in names:  # first, so that no backup is ever without its files
        await location.remove(f"{BACKUPS}{name}{SUFFIX}")
    await location.sync()
    sizes = await location.sizes(DATA)
    unused = [file for file in sizes if file not in needed]
    await bounded_gather(REMOVALS_AT_ONCE, (partial(location.remove, file) for file in unused))
    for file in await marked_files(location) - needed:
        await location.remove(marker_of(file))
    freed = show_bytes(sum(sizes[file] or 0 for file in unused))
    eprint(f"Removed {counted(len(names), 'backup')}, and {freed} that no other one has.")
