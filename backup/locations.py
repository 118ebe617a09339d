"""The interface of a backup location, its implementation for a directory, and functions that find backups in one."""

import asyncio
import hashlib
import itertools
import os
import stat
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from ottla.client.errors import OttlaError
from ottla.common.command_errors import NotFound
from ottla.common.durable_files import make_directory, sync_directory, write_new_file
from ottla.log.environment.storage import Buffer

from .contents import BACKUPS, DAMAGED, DATA, SUFFIX, Backup, BackupDamaged, StoredFile, decode_backup, name_in


class BackupLocation(Protocol):
    """A directory or bucket with backups. Files are named ``folder/name``, are written whole, and never change."""

    async def sizes(self, folder: str) -> dict[str, int | None]:
        """Return the sizes of all files in a folder by name. The size is None for anything but a regular file."""

    async def read(self, name: str) -> bytes:
        """Return the content of a file. Raises BackupDamaged if it is missing or cannot be read."""

    async def write(self, name: str, parts: Sequence[Buffer]) -> None:
        """Write a file atomically. Raises OttlaError."""

    async def remove(self, name: str) -> None:
        """Remove a file. A missing one is no error. Raises OttlaError."""

    async def sync(self) -> None:
        """Make all writes and removals so far durable, also those of an interrupted run. Raises OttlaError."""


class DirectoryLocation:
    """A directory on this machine. Only its owner can read the files, because metadata contains password verifiers."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._made: set[Path] = set()  # directories that are known to be durable
        self._numbers = itertools.count()  # two files with the same name may be written at the same time

    def __str__(self) -> str:
        return str(self._path)

    async def sizes(self, folder: str) -> dict[str, int | None]:
        return await asyncio.to_thread(self._sizes, folder)

    def _sizes(self, folder: str) -> dict[str, int | None]:
        try:
            with os.scandir(self._path / folder) as entries:
                found = {entry.name: entry.stat(follow_symlinks=False) for entry in entries}
        except FileNotFoundError:
            return {}
        except OSError as error:
            raise _refused(self._path / folder, error) from error
        return {
            folder + name: facts.st_size if stat.S_ISREG(facts.st_mode) else None
            for name, facts in found.items()
            if not name.startswith(".")  # a file that was being written
        }

    async def read(self, name: str) -> bytes:
        return await asyncio.to_thread(self._read, self._path / name)

    def _read(self, path: Path) -> bytes:
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
            with open(descriptor, "rb") as file:
                if not stat.S_ISREG(os.fstat(descriptor).st_mode):
                    raise BackupDamaged(f"{path} is not an ordinary file.")
                return file.read()
        except OSError as error:
            missing = isinstance(error, FileNotFoundError)
            raise BackupDamaged(
                f"{path} {'is missing' if missing else f'cannot be read: {error.strerror}'}."
            ) from error

    async def write(self, name: str, parts: Sequence[Buffer]) -> None:
        path = self._path / name
        try:
            await asyncio.to_thread(self._write, path, parts)
        except OSError as error:
            raise _refused(path, error) from error

    def _write(self, path: Path, parts: Sequence[Buffer]) -> None:
        for folder in (self._path, path.parent):
            try:
                if folder not in self._made:
                    make_directory(folder, 0o700)
                    self._made.add(folder)
            except OSError as error:
                reason = "Not a directory" if isinstance(error, FileExistsError) else error.strerror
                message = f"the directory {folder} cannot be created: {reason}."
                raise OttlaError(message, code="OTTLA-UNREADABLE") from error
        temporary = path.with_name(f".{path.name}.{os.getpid()}.{next(self._numbers)}")
        temporary.unlink(missing_ok=True)  # of an earlier process
        try:
            write_new_file(temporary, parts, 0o600)
            temporary.replace(path)
        finally:
            temporary.unlink(missing_ok=True)

    async def remove(self, name: str) -> None:
        path = self._path / name
        try:
            await asyncio.to_thread(path.unlink, missing_ok=True)
        except OSError as error:
            raise _refused(path, error) from error

    async def sync(self) -> None:
        # A backup reuses the files that it finds, so the folders to which this run has not written count too.
        for folder in (self._path / DATA, self._path / BACKUPS, self._path / DAMAGED, self._path):
            try:
                with suppress(FileNotFoundError):
                    await asyncio.to_thread(sync_directory, folder)
            except OSError as error:
                raise _refused(folder, error) from error


def _refused(path: Path, error: OSError) -> OttlaError:
    return OttlaError(f"{path}: {error.strerror}.", code="OTTLA-UNREADABLE")


# --- Finding backups and checking their files -------------------------------------------------------------------------


async def names_of(location: BackupLocation) -> list[str]:
    """Return the names of all backups, the oldest first."""
    return sorted(name for file in await location.sizes(BACKUPS) if (name := name_in(file)) is not None)


async def existing_names(location: BackupLocation) -> list[str]:
    """Return the names of all backups, the oldest first. Raises NotFound if there is none."""
    if not (names := await names_of(location)):
        raise NotFound(f"{location} has no backup.", hint=f"Create one: ottla backup create {location}")
    return names


async def read_backup(location: BackupLocation, name: str | None = None) -> tuple[str, Backup]:
    """Return the name and manifest of the backup ``name``, by default the newest. Raises BackupDamaged and NotFound."""
    names = await existing_names(location)
    if name is not None and name not in names:
        raise NotFound(f"{location} has no backup {name}.", hint=f"List all: ottla backup ls {location}")
    chosen = name or names[-1]
    return chosen, decode_backup(chosen, await location.read(f"{BACKUPS}{chosen}{SUFFIX}"))


async def newest_backups(location: BackupLocation, count: int) -> list[Backup]:
    """Return the newest ``count`` backups, the newest first. Those with a damaged manifest are left out."""
    found = []
    for name in reversed((await names_of(location))[-count:]):
        with suppress(BackupDamaged):
            found.append((await read_backup(location, name))[1])
    return found


async def newest_with_records(location: BackupLocation) -> str | None:
    """Return the name of the newest backup that has records and an intact manifest, or None."""
    return await _newest(location, lambda backup: backup.has_records)


async def newest_complete(location: BackupLocation) -> str | None:
    """Return the name of the newest backup that has the records of all topics and an intact manifest, or None."""
    return await _newest(location, lambda backup: backup.is_complete)


async def _newest(location: BackupLocation, is_wanted: Callable[[Backup], bool]) -> str | None:
    for name in reversed(await names_of(location)):
        with suppress(BackupDamaged):
            if is_wanted((await read_backup(location, name))[1]):
                return name
    return None


def marker_of(file: str) -> str:
    """Return the name of the marker for a damaged file in ``data/``."""
    return DAMAGED + file.removeprefix(DATA)


async def marked_files(location: BackupLocation) -> set[str]:
    """Return the files in ``data/`` that are marked as damaged."""
    return {DATA + marker.removeprefix(DAMAGED) for marker in await location.sizes(DAMAGED)}


async def read_stored(location: BackupLocation, file: StoredFile) -> bytes:
    """Return the content of a file of a backup. Raises BackupDamaged if it is missing or has other content."""
    data = await location.read(file.name)
    if len(data) != file.size:
        raise BackupDamaged(f"{location}/{file.name} is damaged: it has {len(data)} bytes instead of {file.size}.")
    if hashlib.sha256(data).hexdigest() != file.sha256:
        raise BackupDamaged(f"{location}/{file.name} is damaged: its content does not match its checksum.")
    return data
