"""Interface to the disk: every file, fsync, rename and listing of Ottla uses a Storage.

A write is in the page cache when it returns, and durable once the file is synced. A created, renamed or removed name is
durable only once its directory is synced. The tests' fake disk loses on a crash exactly what this contract allows a
power failure to lose.

Reads block, except during an attempt of a PageLoader (page_cache.py).
"""

import contextlib
import errno
import fcntl
import os
import shutil
import stat
import threading
from collections.abc import Callable, Hashable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple, Protocol

from ..model import Buffer as Buffer
from .file_region import Content, FileRegion
from .page_cache import ATTEMPT, read_resident
from .system import IS_LINUX, boot_id, is_resident, load_without_copy, stop_read_ahead, sync_data, sync_file

WRITE_BYTES_MAX = 1 << 20
"""Limit of one write call, and so of the time for which the copy into the page cache blocks the event loop."""
WRITE_PARTS_MAX = 1024
"""Linux's IOV_MAX: the most buffers that one pwritev call accepts."""
NOWAIT_BYTES_MAX = 64 << 10
"""A non-blocking read copies its bytes twice. For more of them, it costs less to ask whether they are cached."""
RECENT_BYTES = 8 << 20
"""If a file system does not report what is cached, so many of the bytes that this process appended last count."""


class DirectoryLocked(OSError):
    """Another process has locked this data directory."""


class DiskSpace(NamedTuple):
    """A file system. Directories with the same ``device`` share it."""

    device: int
    total_bytes: int
    free_bytes: int


class File(Protocol):
    """An open file. Appends are written at its end; reads give a position. All calls block, if only for a copy."""

    def append(self, data: Buffer) -> None:
        """Write all of ``data`` at the end. On OSError (ENOSPC, EIO) a part of it may have been written."""
        ...

    def append_many(self, parts: Sequence[Buffer]) -> None:
        """Write all ``parts`` at the end, in order, with one gathered write. Errors are those of ``append``."""
        ...

    def read(self, position: int, size: int) -> bytes:
        """Return ``size`` bytes from ``position``; fewer only at the end of the file.

        During an attempt of a PageLoader, raise ReadPending instead of waiting for the disk.
        """
        ...

    def piece(self, position: int, size: int) -> Content:
        """Return existing bytes like ``read``, but as a FileRegion for a zero-copy send."""
        ...

    def size(self) -> int:
        """Return the length in bytes, unsynced writes included."""
        ...

    def truncate(self, size: int) -> None:
        """Cut to ``size`` bytes."""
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
    """A tree of files."""

    def open(self, path: Path, *, create: bool = False) -> File:
        """Open a file for reading and appending. Raises FileNotFoundError unless ``create`` is true.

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
        """Return up to ``size`` bytes of a file, or all from ``position`` on. It need not be writable. Blocks."""
        ...

    def exists(self, path: Path) -> bool:
        """Return whether the path exists."""
        ...

    def file_size(self, path: Path) -> int | None:
        """Return the size of a file, or None for a directory. Raises FileNotFoundError."""
        ...

    def listdir(self, path: Path) -> list[str]:
        """Return the names in a directory, sorted. Raises FileNotFoundError if it does not exist."""
        ...

    def mkdir(self, path: Path, *, private: bool = False) -> None:
        """Create a directory and its parents. An existing one is no error.

        Other users of the machine cannot open a new directory, and with ``private`` neither one that exists.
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
        """Make the names in a directory durable."""
        ...

    def free_bytes(self, path: Path) -> int:
        """Return the free bytes of the file system that has ``path``."""
        ...

    def disk_space(self, path: Path) -> DiskSpace:
        """Return the size and the free bytes of the file system that has ``path``."""
        ...

    def modified_ms(self, path: Path) -> int | None:
        """Return the wall-clock time of a file's last write; None if it is unknown."""
        ...

    def boot_id(self) -> str | None:
        """Return an id that changes whenever the machine boots; None if it is unknown.

        While it is unchanged, the page cache has survived every process (docs/reference/guarantees.md: when a stop
        counts as unclean).
        """
        ...

    def lock(self, path: Path) -> contextlib.AbstractContextManager[None]:
        """Lock ``path`` exclusively until the context ends or the process dies. Raises DirectoryLocked."""
        ...


class SystemFile:
    """A file of the operating system. Reads do not move the append position.

    Only ``sync`` and loads run outside the event loop. ``close`` leaves a descriptor open while they or a FileRegion
    need it; otherwise its number could be reused for another file.
    """

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self.on_closing: Callable[[int], None] = lambda descriptor: None
        self.cuts = 0  # truncations of bytes that a region may cover
        self.has_failed = False
        self._lent_to = 0  # the end of the last region
        self._lock = threading.RLock()  # a region may be collected as garbage while the lock is taken
        self._users = 0  # syncs and regions
        self._closed = False
        self._kernel_reads_ahead = IS_LINUX
        self._size = self._opened_size = os.fstat(descriptor).st_size

    def append(self, data: Buffer) -> None:
        view = memoryview(data).cast("B")
        while view:
            written = os.pwrite(self.descriptor, view[:WRITE_BYTES_MAX], self._size)
            self._size += written
            view = view[written:]

    def append_many(self, parts: Sequence[Buffer]) -> None:
        if len(parts) == 1 and (wanted := len(parts[0])) <= WRITE_BYTES_MAX:
            written = os.pwrite(self.descriptor, parts[0], self._size)
            self._size += written
            if written < wanted:
                self.append(parts[0][written:])
            return
        wanted = sum(map(len, parts))
        if wanted <= WRITE_BYTES_MAX and len(parts) <= WRITE_PARTS_MAX:  # one call, and no copy
            written = os.pwritev(self.descriptor, parts, self._size)
            self._size += written
            if written < wanted:
                self.append(b"".join(parts)[written:])
            return
        for group in _write_groups(parts):
            if len(group) == 1:
                self.append(group[0])
                continue
            wanted = sum(map(len, group))
            written = os.pwritev(self.descriptor, group, self._size)
            self._size += written
            if written < wanted:
                self.append(b"".join(group)[written:])

    def read(self, position: int, size: int) -> bytes:
        if (loader := ATTEMPT.loader) is not None and (existing := min(size, self._size - position)) > 0:
            if self._kernel_reads_ahead:
                self._stop_kernel_read_ahead()
            if existing <= NOWAIT_BYTES_MAX:
                cached = read_resident(self.descriptor, position, existing)
                if cached is not None and len(cached) == existing:
                    return cached
            if not self.is_cached(position, existing):
                loader.on_miss(self, position, existing)
            if existing >= NOWAIT_BYTES_MAX:
                loader.read_ahead(self, position + existing, existing)
        data = os.pread(self.descriptor, size, position)
        while 0 < len(data) < size:
            more = os.pread(self.descriptor, size - len(data), position + len(data))
            if not more:
                break
            data += more
        return data

    def piece(self, position: int, size: int) -> Content:
        """Return a FileRegion. After one has failed, the bytes are read at once, so that the caller gets errors."""
        if (loader := ATTEMPT.loader) is not None:
            if not self.is_cached(position, size):
                loader.on_miss(self, position, size)
            loader.read_ahead(self, position + size, size)
        self._lend()
        self._lent_to = max(self._lent_to, position + size)
        piece = FileRegion(self, position, size, loader)
        return piece.read() if self.has_failed else piece

    def identity(self) -> Hashable:
        """Return device and inode."""
        status = os.fstat(self.descriptor)
        return status.st_dev, status.st_ino

    def is_cached(self, position: int, size: int) -> bool:
        """Return whether these bytes can be read without the disk."""
        if is_resident(self.descriptor, position, size):
            return True
        is_recent = position >= max(self._opened_size, self._size - RECENT_BYTES)
        return is_recent and read_resident(self.descriptor, position, 1) is None

    def loading(self) -> Callable[[int, int], bool]:
        """Return ``load`` for a thread. The descriptor stays open for as long as that function exists."""
        self._lend()
        if self._kernel_reads_ahead:
            self._stop_kernel_read_ahead()
        return _Load(self)

    def _stop_kernel_read_ahead(self) -> None:
        """The kernel reads ahead in the thread that reads a marked page, even a cached one: in the event loop."""
        self._kernel_reads_ahead = False
        stop_read_ahead(self.descriptor)

    def load(self, position: int, size: int) -> bool:
        """Read bytes into the page cache, and return whether they are there. Blocks."""
        end = position + size
        position = load_without_copy(self.descriptor, position, end)  # after an error, the read finds out whose it is
        while position < end and (data := os.pread(self.descriptor, min(end - position, WRITE_BYTES_MAX), position)):
            position += len(data)
        return is_resident(self.descriptor, end - size, size)

    def size(self) -> int:
        return self._size

    def truncate(self, size: int) -> None:
        if size < self._lent_to:  # the remains of a failed write are no such bytes
            self.cuts, self._lent_to = self.cuts + 1, size
        os.ftruncate(self.descriptor, size)
        self._size = size

    def sync(self) -> None:
        self._lend()
        try:
            sync_data(self.descriptor)
        finally:
            self.give_back()

    def close(self) -> None:
        with self._lock:
            self._closed = True
            self._release()

    def _lend(self) -> None:
        with self._lock:
            if self._closed:
                raise OSError(errno.EBADF, os.strerror(errno.EBADF))
            self._users += 1

    def give_back(self) -> None:
        """Note that a sync or a region does not need the descriptor any more."""
        with self._lock:
            self._users -= 1
            self._release()

    def _release(self) -> None:
        if self._closed and not self._users and self.descriptor >= 0:
            self.on_closing(self.descriptor)
            os.close(self.descriptor)
            self.descriptor = -1


class _Load:
    """Calls ``SystemFile.load``. It releases the descriptor even if its executor never calls it."""

    def __init__(self, file: SystemFile) -> None:
        self._file = file

    def __call__(self, position: int, size: int) -> bool:
        return self._file.load(position, size)

    def __del__(self) -> None:
        self._file.give_back()


def _write_groups(parts: Sequence[Buffer]) -> Iterator[list[memoryview]]:
    """Yield ``parts`` in groups of at most WRITE_BYTES_MAX bytes and WRITE_PARTS_MAX parts.

    A larger part is a group of its own.
    """
    group: list[memoryview] = []
    size = 0
    for part in parts:
        view = memoryview(part).cast("B")
        if group and (len(group) == WRITE_PARTS_MAX or size + len(view) > WRITE_BYTES_MAX):
            yield group
            group, size = [], 0
        group.append(view)
        size += len(view)
    if group:
        yield group


class SystemStorage:
    """Files of the operating system. ``admit`` decides ``admit_segments``; by default there is no limit."""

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
        path.mkdir(0o700, parents=True, exist_ok=True)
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

    def free_bytes(self, path: Path) -> int:
        stats = os.statvfs(path)
        return stats.f_bavail * stats.f_frsize

    def disk_space(self, path: Path) -> DiskSpace:
        stats = os.statvfs(path)
        blocks = stats.f_blocks - stats.f_bfree + stats.f_bavail  # without those reserved for root, as df counts
        return DiskSpace(path.stat().st_dev, blocks * stats.f_frsize, stats.f_bavail * stats.f_frsize)

    def modified_ms(self, path: Path) -> int | None:
        try:
            return int(path.stat().st_mtime * 1000)
        except OSError:
            return None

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
