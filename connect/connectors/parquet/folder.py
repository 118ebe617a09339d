"""Where a Parquet sink keeps its files: a directory, or a folder of an object store."""

import fcntl
import os
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Protocol
from uuid import uuid4

from ottla.common.durable_files import make_directory, replace_file, sync_directory, write_new_file

from ...model import DestinationError
from ...tasks.calls import call
from .options import OWN_FOLDER

ABANDONED_S = 3600.0
"""A temporary file of this age is removed. If its writer was only paused, that write fails, and is repeated."""


class Denied(DestinationError):
    """The login lacks a permission, such as to list a folder."""


class Folder(Protocol):
    """Files whose names are relative paths. All methods raise DestinationError."""

    name_bytes_max: int

    async def create(self, name: str, data: bytes) -> bool:
        """Create a file atomically and durably, or return False if it exists. After an error the outcome is unknown."""

    async def read(self, name: str, last_bytes: int | None = None) -> bytes:
        """Return a file's content, or only its last ``last_bytes`` bytes."""

    async def names(self, folder: str) -> list[str]:
        """Return the names of all files below a folder. A missing folder counts as empty."""

    async def is_missing(self, name: str) -> bool:
        """Whether a file is known not to exist."""

    async def may_replace(self, name: str) -> bool:
        """Whether the login may read and replace files. It may leave an empty file ``name``."""

    async def read_versioned(self, name: str) -> tuple[bytes | None, object]:
        """Return the content and the version of a small file, or twice None if it is missing."""

    async def replace(self, name: str, data: bytes, version: object) -> object:
        """Replace a file atomically and durably if it has this version. Returns its new version, or else None."""


class DirectoryFolder:
    """A Folder in a file system with hard links. A file is written under a hidden name, synced, and then linked."""

    name_bytes_max = 1024

    def __init__(self, directory: Path, now_s: Callable[[], float] = time.time) -> None:
        self._directory, self._now_s = directory.absolute(), now_s
        self._temporary = self._directory / OWN_FOLDER / "tmp"

    async def create(self, name: str, data: bytes) -> bool:
        return bool(await self._in_thread(self._create, name, data))

    async def read(self, name: str, last_bytes: int | None = None) -> bytes:
        return bytes(await self._in_thread(self._read, name, last_bytes))

    async def names(self, folder: str) -> list[str]:
        return list(await self._in_thread(self._names, folder))

    async def is_missing(self, name: str) -> bool:
        return not await self._in_thread(Path.exists, name)

    async def may_replace(self, name: str) -> bool:
        return True

    async def read_versioned(self, name: str) -> tuple[bytes | None, object]:
        data: bytes | None = await self._in_thread(_content, name)
        return data, data

    async def replace(self, name: str, data: bytes, version: object) -> object:
        return data if await self._in_thread(_replace, name, data, version) else None

    async def _in_thread(self, method: Callable[..., Any], name: str, *arguments: Any) -> Any:
        try:
            return await call(method, self._directory / name, *arguments)
        except OSError as error:
            raise DestinationError(f"{self._directory / name} cannot be accessed: {error}") from error

    def _create(self, path: Path, data: bytes) -> bool:
        make_directory(self._temporary)
        make_directory(path.parent)
        self._remove_abandoned()
        hidden = self._temporary / f".{uuid4().hex}"
        try:
            write_new_file(hidden, [data])
            os.link(hidden, path)
        except FileExistsError:
            return False
        finally:
            hidden.unlink(missing_ok=True)
        self._sync_parents(path)
        return True

    def _remove_abandoned(self) -> None:
        for path in self._temporary.iterdir():
            with suppress(FileNotFoundError):
                if self._now_s() - path.stat().st_mtime > ABANDONED_S:
                    path.unlink()

    def _read(self, path: Path, last_bytes: int | None) -> bytes:
        with path.open("rb") as file:
            self._sync_parents(path)  # its writer may have died before that, and the caller relies on the file
            if last_bytes is not None:
                file.seek(max(os.fstat(file.fileno()).st_size - last_bytes, 0))
            return file.read()

    def _sync_parents(self, path: Path) -> None:
        for parent in path.relative_to(self._directory).parents:
            sync_directory(self._directory / parent)

    def _names(self, folder: Path) -> list[str]:
        def fail(error: OSError) -> None:
            if not isinstance(error, FileNotFoundError):
                raise error

        found = os.walk(folder, onerror=fail, followlinks=True)
        return [
            Path(parent, name).relative_to(self._directory).as_posix() for parent, _, names in found for name in names
        ]


def _content(path: Path) -> bytes | None:
    with suppress(FileNotFoundError):
        data = path.read_bytes()
        sync_directory(path.parent)  # as in ``_read``
        return data
    return None


def _replace(path: Path, data: bytes, expected: object) -> bool:
    make_directory(path.parent)
    with path.with_suffix(".lock").open("ab") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if _content(path) != expected:
            return False
        replace_file(path, data, temporary=path.with_suffix(".new"))
    return True
