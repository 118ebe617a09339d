"""Writes files and directories so that they survive a power cut once the call has returned. All calls block.

The content of a file and its name are synced separately: the name belongs to the directory. A name that exists is not
necessarily durable, since the process that created it may have been killed before its sync.

A node's own files go through ``Storage`` instead (log/environment/storage.py), which the simulator replaces.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from .system import sync_file, sync_path

Content = Iterable[bytes | bytearray | memoryview]


def sync_directory(path: Path) -> None:
    """Make the creations, renames and removals in a directory durable. Windows has no call for this."""
    if os.name != "nt":
        sync_path(path)


def make_directory(path: Path, mode: int = 0o777) -> None:
    """Create a directory and its parents, unless they exist. ``mode`` does not apply to the parents.

    Each directory is durable before another is created in it, so a killed process leaves at most the last one unsynced.
    """
    if not path.is_dir():
        make_directory(path.parent)
        path.mkdir(mode, exist_ok=True)
    if not os.path.ismount(real := path.resolve()):
        with suppress(PermissionError):  # a parent that may not be listed, such as /home, cannot be opened for a sync
            sync_directory(real.parent)


def write_new_file(path: Path, content: Content, mode: int = 0o666) -> None:
    """Create a file and sync its content, but not its name. Raises FileExistsError."""
    with open(path, "xb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
        file.writelines(content)
        file.flush()
        sync_file(file.fileno())


def replace_file(path: Path, content: bytes, mode: int = 0o666, *, temporary: Path | None = None) -> None:
    """Create or replace a file atomically. Writers that may run at the same time each need their own ``temporary``."""
    temporary = temporary or path.with_name(f"{path.name}.new")
    temporary.unlink(missing_ok=True)
    write_new_file(temporary, [content], mode)
    temporary.replace(path)
    sync_directory(path.parent)


def append_to_file(path: Path, content: bytes) -> int:
    """Append to a file, which is created if it is missing, and return its new size. Raises OSError."""
    with path.open("ab") as file:
        if not file.tell():  # before the content, so that a file with content always has a durable name
            sync_directory(path.resolve().parent)
        file.write(content)
        file.flush()
        sync_file(file.fileno())
        if not os.fstat(file.fileno()).st_nlink:
            raise FileNotFoundError(f"{path} was removed during a write, which is repeated")
        return file.tell()
