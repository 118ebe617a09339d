"""Where backups are stored, and the files of a directory."""

import asyncio
import itertools
import os
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

from ottla.client.errors import OttlaError
from ottla.log.environment.storage import Buffer

from .contents import BackupDamaged


class BackupLocation(Protocol):
    """A place for files, whose names have a folder. They are written whole, and never changed."""

    async def sizes(self, folder: str) -> dict[str, int | None]:
        """Return the sizes of all files in a folder by name. None: it is not an ordinary file."""

    async def read(self, name: str) -> bytes:
        """Return the content of a file. Raises BackupDamaged if it is missing or cannot be read."""

    async def write(self, name: str, parts: Sequence[Buffer]) -> None:
        """Write a file. It is there completely, or not at all. Raises OttlaError."""

    async def remove(self, name: str) -> None:
        """Remove a file. A missing one is no error. Raises OttlaError."""

    async def settle(self) -> None:
        """Return when all files that were written survive a power failure."""


class DirectoryLocation:
    """A directory on this machine. Only its owner can read the files, because metadata has what checks passwords."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._written: set[Path] = set()  # directories with new names
        self._numbers = itertools.count()  # two files with the same name may be written at the same time

    def __str__(self) -> str:
        return str(self._path)

    async def sizes(self, folder: str) -> dict[str, int | None]:
        """See BackupLocation.sizes."""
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
        """See BackupLocation.read."""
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
        """See BackupLocation.write."""
        path = self._path / name
        try:
            await asyncio.to_thread(self._write, path, parts)
        except OSError as error:
            raise _refused(path, error) from error
        self._written.add(path.parent)

    def _write(self, path: Path, parts: Sequence[Buffer]) -> None:
        for folder in (self._path, path.parent):
            try:
                folder.mkdir(0o700, parents=True, exist_ok=True)
            except OSError as error:
                why = "Not a directory" if isinstance(error, FileExistsError) else error.strerror
                message = f"the directory {folder} cannot be made: {why}."
                raise OttlaError(message, code="OTTLA-UNREADABLE") from error
        temporary = path.with_name(f".{path.name}.{os.getpid()}.{next(self._numbers)}")
        temporary.unlink(missing_ok=True)  # of an earlier process
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            with open(descriptor, "wb") as file:
                for part in parts:
                    file.write(part)
                file.flush()
                os.fsync(descriptor)
            temporary.replace(path)
        finally:
            temporary.unlink(missing_ok=True)

    async def remove(self, name: str) -> None:
        """See BackupLocation.remove."""
        path = self._path / name
        try:
            await asyncio.to_thread(path.unlink, missing_ok=True)
        except OSError as error:
            raise _refused(path, error) from error

    async def settle(self) -> None:
        """See BackupLocation.settle."""
        written, self._written = self._written, set()
        for path in {each for folder in written for each in (folder, folder.parent)}:
            await asyncio.to_thread(_sync, path)


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _refused(path: Path, error: OSError) -> OttlaError:
    return OttlaError(f"{path}: {error.strerror}.", code="OTTLA-UNREADABLE")
