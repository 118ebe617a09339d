"""Interface to the disk: the logs and Raft open, sync, rename and list their files through a Storage.

A write is in the page cache when it returns, and durable once the file is synced. A created, renamed or removed name is
durable only once its directory is synced. The tests' fake disk loses on a crash exactly what this contract allows a
power failure to lose.

Reads block, except when they are called through a PageLoader (page_cache.py).
"""

import contextlib
import errno
import fcntl
import os
import shutil
import stat
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple, Protocol

from ottla.common.durable_files import make_directory
from ottla.common.system import boot_id, drop_cached, machine_id, sync_file

from ..model import Buffer as Buffer
from .file_region import Content
from .system_file import SystemFile

INODE_BYTES_MIN = 256 << 10
"""So the default reserve has 512 inodes, and the inodes of an ordinary disk count only when they are nearly used up."""


class DirectoryLocked(OSError):
    """Another process has locked this data directory."""


class DiskSpace(NamedTuple):
    """The size and the free space of a file system. Directories with the same ``device`` share that space.

    Inodes count as space. If they are scarcer than bytes, ``free_bytes`` is their number times ``inode_bytes``.
    """

    device: int
    total_bytes: int
    free_bytes: int
    inode_bytes: int = 0  # what each file counts for; 0 while bytes are scarcer

    def with_inodes(self, total: int, free: int) -> "DiskSpace":
        """Return the space that is left with these inodes. A file system without a limit has a ``total`` of 0."""
        inode_bytes = max(INODE_BYTES_MIN, self.total_bytes // max(1, total))
        if not total or free * inode_bytes >= self.free_bytes:
            return self
        return self._replace(free_bytes=free * inode_bytes, inode_bytes=inode_bytes)


class File(Protocol):
    """An open file with appends, and positional reads and writes. All calls are blocking."""

    def append(self, data: Buffer) -> None:
        """Write all of ``data`` at the end. On OSError (ENOSPC, EIO) a part of it may have been written."""
        ...

    def append_many(self, parts: Sequence[Buffer]) -> None:
        """Write all ``parts`` at the end, in order, with one gathered write. Errors are those of ``append``."""
        ...

    def write(self, position: int, data: Buffer) -> None:
        """Write all of ``data`` at ``position``, which is at most the size. Errors are those of ``append``."""
        ...

    def read(self, position: int, size: int) -> bytes:
        """Return ``size`` bytes from ``position``; fewer only at the end of the file.

        When called through a PageLoader, it raises ReadPending instead of waiting for the disk.
        """
        ...

    def piece(self, position: int, size: int) -> Content:
        """Return an existing range of the file, if possible as a FileRegion for a zero-copy send."""
        ...

    def size(self) -> int:
        """Return the length in bytes, unsynced writes included."""
        ...

    def truncate(self, size: int) -> None:
        """Truncate the file to ``size`` bytes."""
        ...

    def sync(self) -> None:
        """Make all earlier writes durable (fdatasync). This may take seconds: call it from an executor.

        After an OSError the kernel may have dropped the unsynced pages, so a later successful sync proves nothing.
        """
        ...

    def close(self) -> None:
        """Close the file without syncing it.

        If an executor is syncing the file, the descriptor is closed afterwards, without waiting here. A later ``sync``
        raises OSError (EBADF).
        """
        ...


class Storage(Protocol):
    """The file system operations that logs use, as an interface so that tests can simulate disks."""

    def open(self, path: Path, *, create: bool = False) -> File:
        """Open a file for reading and appending. A missing one raises FileNotFoundError, unless ``create`` is true.

        Other users of the machine cannot read a new file.
        """
        ...

    def admit_segments(self, directory: Path, count: int, *, is_new_log: bool = False) -> None:
        """Raise OSError (EMFILE) unless the log in ``directory`` may keep ``count`` more segments open."""
        ...

    def read_bytes(self, path: Path) -> bytes:
        """Return the content of a small file."""
        ...

    def read_range(self, path: Path, position: int, size: int | None) -> bytes:
        """Read up to ``size`` bytes (None: all) from ``position`` on. The file may be read-only. Blocks."""
        ...

    def exists(self, path: Path) -> bool: ...

    def file_size(self, path: Path) -> int | None:
        """Return the size of a file, or None for a directory. Raises FileNotFoundError."""
        ...

    def listdir(self, path: Path) -> list[str]:
        """Return the names in a directory, sorted. Raises FileNotFoundError if it does not exist."""
        ...

    def mkdir(self, path: Path, *, private: bool = False) -> None:
        """Create a directory and its parents. An existing one is no error.

        Only the owner may access a new directory. With ``private``, an existing one is restricted in the same way.
        """
        ...

    def replace(self, source: Path, target: Path) -> None:
        """Rename ``source`` to ``target`` atomically. Durable after ``sync_directory`` of the parent."""
        ...

    def link(self, source: Path, target: Path) -> None:
        """Give a file a second name atomically. Raises FileExistsError if ``target`` exists."""
        ...

    def remove(self, path: Path) -> None:
        """Remove a file. A missing one is no error."""
        ...

    def remove_if_empty(self, path: Path) -> bool:
        """Remove a directory unless it has entries, and return whether it is gone. A missing one is no error."""
        ...

    def remove_tree(self, path: Path) -> None:
        """Remove a directory with its content. A missing one is no error."""
        ...

    def sync_directory(self, path: Path) -> None:
        """Fsync a directory, so that the creation, renaming and removal of its entries are durable."""
        ...

    def drop_cached(self, path: Path) -> None:
        """Make later reads of a file show what the disk has. After a failed sync, the page cache may have more."""
        ...

    def free_bytes(self, path: Path) -> int:
        """Return the free bytes of the file system that has ``path``, as in ``DiskSpace``."""
        ...

    def disk_space(self, path: Path) -> DiskSpace:
        """Return the size and the free bytes of the file system that has ``path``."""
        ...

    def modified_ms(self, path: Path) -> int | None:
        """Return the wall-clock time of a file's last write; None if it is unknown."""
        ...

    def set_modified_ms(self, path: Path, time_ms: int) -> None:
        """Set the time that ``modified_ms`` returns until the next write."""
        ...

    def location_of(self, directory: Path) -> str:
        """Return a text that outlasts reboots, and differs after the directory was copied, or on another machine."""
        ...

    def boot_id(self) -> str | None:
        """Return an id that changes whenever the machine boots; None if it is unknown.

        If it is unchanged after a crash, the page cache has survived, so no unsynced writes were lost.
        """
        ...

    def lock(self, path: Path) -> contextlib.AbstractContextManager[None]:
        """Lock ``path`` exclusively until the context ends or the process dies. Raises DirectoryLocked."""
        ...


class SystemStorage:
    """The Storage on the operating system's files. ``admit`` implements ``admit_segments``; the default admits all."""

    def __init__(self, admit: Callable[[Path, int, bool], None] = lambda directory, count, is_new_log: None) -> None:
        self._admit = admit
        self._descriptors: set[int] = set()

    @property
    def open_files(self) -> int:
        """The number of files that were opened here, and are not closed yet."""
        return len(self._descriptors)

    def admit_segments(self, directory: Path, count: int, *, is_new_log: bool = False) -> None:
        self._admit(directory, count, is_new_log)

    def open(self, path: Path, *, create: bool = False) -> SystemFile:
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT if create else 0)
        file = SystemFile(os.open(path, flags, 0o600))
        self._descriptors.add(file.descriptor)
        file.on_closing = self._descriptors.discard
        return file

    def read_bytes(self, path: Path) -> bytes:
        return path.read_bytes()

    def read_range(self, path: Path, position: int, size: int | None) -> bytes:
        with path.open("rb") as file:
            file.seek(position)
            return file.read(size)

    def exists(self, path: Path) -> bool:
        return path.exists()

    def file_size(self, path: Path) -> int | None:
        status = path.stat()
        return None if stat.S_ISDIR(status.st_mode) else status.st_size

    def listdir(self, path: Path) -> list[str]:
        return sorted(os.listdir(path))

    def mkdir(self, path: Path, *, private: bool = False) -> None:
        if not path.parent.is_dir():  # callers sync only the parent, and not those above it
            make_directory(path.parent)
        path.mkdir(0o700, exist_ok=True)
        if private:
            with contextlib.suppress(PermissionError):  # the directory of another user may be writable, too
                path.chmod(0o700)

    def replace(self, source: Path, target: Path) -> None:
        os.replace(source, target)

    def link(self, source: Path, target: Path) -> None:
        os.link(source, target)

    def remove(self, path: Path) -> None:
        path.unlink(missing_ok=True)

    def remove_if_empty(self, path: Path) -> bool:
        try:
            path.rmdir()
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ENOTEMPTY, errno.EEXIST):
                raise
            return error.errno == errno.ENOENT
        return True

    def remove_tree(self, path: Path) -> None:
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree(path)

    def sync_directory(self, path: Path) -> None:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            sync_file(descriptor)
        finally:
            os.close(descriptor)

    def drop_cached(self, path: Path) -> None:
        with path.open("rb") as file:
            drop_cached(file.fileno())

    def free_bytes(self, path: Path) -> int:
        return self._space(path, 0).free_bytes

    def disk_space(self, path: Path) -> DiskSpace:
        return self._space(path, path.stat().st_dev)

    def _space(self, path: Path, device: int) -> DiskSpace:
        stats = os.statvfs(path)
        blocks = stats.f_blocks - stats.f_bfree + stats.f_bavail  # without those reserved for root, as df counts
        space = DiskSpace(device, blocks * stats.f_frsize, stats.f_bavail * stats.f_frsize)
        return space.with_inodes(stats.f_files, stats.f_favail)

    def modified_ms(self, path: Path) -> int | None:
        try:
            return int(path.stat().st_mtime * 1000)
        except OSError:
            return None

    def set_modified_ms(self, path: Path, time_ms: int) -> None:
        os.utime(path, ns=(time_ms * 1_000_000,) * 2)

    def location_of(self, directory: Path) -> str:
        # The number of the device is left out, since it may change when a volume is attached again.
        return f"{machine_id()} {directory.resolve()} {directory.stat().st_ino}"

    def boot_id(self) -> str | None:
        return boot_id()

    @contextlib.contextmanager
    def lock(self, path: Path) -> Iterator[None]:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError as error:
                if error.errno in (errno.EAGAIN, errno.EACCES):
                    raise DirectoryLocked(error.errno, "locked by another process", str(path)) from error
                raise
            yield
        finally:
            os.close(descriptor)
