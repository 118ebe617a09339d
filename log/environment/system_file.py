"""An open file of the operating system: the implementation of ``File`` (storage.py) that nodes use."""

import errno
import os
import threading
from collections.abc import Callable, Hashable, Iterator, Sequence

from ottla.common.system import IS_LINUX, is_resident, load_without_copy, stop_read_ahead, sync_data

from ..model import Buffer
from .file_region import Content, FileRegion
from .page_cache import ATTEMPT, read_resident

WRITE_BYTES_MAX = 1 << 20
"""Limit of one write call, and so of the time for which the copy into the page cache blocks the event loop."""
WRITE_PARTS_MAX = 1024
"""Linux's IOV_MAX: the most buffers that one pwritev call accepts."""
NOWAIT_BYTES_MAX = 64 << 10
"""The largest non-blocking read. It copies its bytes twice, so larger reads first ask whether they are cached."""
RECENT_BYTES = 8 << 20
"""If a file system does not report what is cached, this many of the last appended bytes are assumed to be."""


class SystemFile:
    """A file of the operating system. Reads do not move the append position.

    For a segment, only ``sync`` and loads run outside the event loop. ``close`` leaves a descriptor open while they
    or a FileRegion need it; otherwise its number could be reused for another file.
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
        self.write(self._size, data)

    def write(self, position: int, data: Buffer) -> None:
        view = memoryview(data).cast("B")
        while view:
            written = os.pwrite(self.descriptor, view[:WRITE_BYTES_MAX], position)
            position += written
            if position > self._size:
                self._size = position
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
        """Return a byte range as a FileRegion, which is read only when it is sent.

        If an earlier region could not be read, this reads and returns the bytes instead, so that an error is raised in
        time for an error response.
        """
        if (loader := ATTEMPT.loader) is not None:
            if not self.is_cached(position, size):
                loader.on_miss(self, position, size)
            loader.read_ahead(self, position + size, size)
        self._lend()
        self._lent_to = max(self._lent_to, position + size)
        piece = FileRegion(self, position, size, loader)
        return piece.read() if self.has_failed else piece

    def identity(self) -> Hashable:
        status = os.fstat(self.descriptor)
        return status.st_dev, status.st_ino

    def is_cached(self, position: int, size: int) -> bool:
        if is_resident(self.descriptor, position, size):
            return True
        is_recent = position >= max(self._opened_size, self._size - RECENT_BYTES)
        return is_recent and read_resident(self.descriptor, position, 1) is None

    def loading(self) -> Callable[[int, int], bool]:
        """Return a wrapper of ``load`` for use in another thread. It keeps the descriptor open while it exists."""
        self._lend()
        if self._kernel_reads_ahead:
            self._stop_kernel_read_ahead()
        return _Load(self)

    def _stop_kernel_read_ahead(self) -> None:
        """Turn off the kernel's read-ahead, which runs in the reading thread and so could block the event loop."""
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
        """Release a reference taken by ``_lend``. After ``close``, the last release closes the descriptor."""
        with self._lock:
            self._users -= 1
            self._release()

    def _release(self) -> None:
        if self._closed and not self._users and self.descriptor >= 0:
            self.on_closing(self.descriptor)
            os.close(self.descriptor)
            self.descriptor = -1


class _Load:
    """An executor job for ``SystemFile.load``. Its finalizer releases the descriptor, even if the job never ran."""

    def __init__(self, file: SystemFile) -> None:
        self._file = file

    def __call__(self, position: int, size: int) -> bool:
        return self._file.load(position, size)

    def __del__(self) -> None:
        self._file.give_back()


def _write_groups(parts: Sequence[Buffer]) -> Iterator[list[memoryview]]:
    """Group ``parts`` into writes within WRITE_BYTES_MAX and WRITE_PARTS_MAX. An oversized part is written alone."""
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
