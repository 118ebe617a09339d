"""Zero-copy reads: regions of a file that the kernel sends without a copy in this process (Kafka's FileRecords)."""

import errno
from typing import Protocol, TypeAlias

from ottla.common.system import send_from_file

from .page_cache import LoadableFile, PageLoader

CACHED_S = 0.05
"""For this long after a check, the bytes of a region are assumed to be still in the page cache."""


class DescriptorOwner(LoadableFile, Protocol):
    """An open file that shares its descriptor with FileRegions."""

    descriptor: int
    cuts: int
    """The number of truncations that removed bytes of a region."""
    has_failed: bool
    """Whether a region could not be read.

    Such an error comes too late for an error response, and ends a whole connection.
    """

    def read(self, position: int, size: int) -> bytes:
        """Read up to ``size`` bytes of the file at ``position``."""
        ...

    def give_back(self) -> None:
        """Release a region's reference to the descriptor."""
        ...


class FileRegion:
    """``size`` bytes of a file from ``position``.

    The bytes stay readable if the file is closed or removed. If a truncation may have removed them, ``read`` and
    ``send`` raise OSError, because other bytes may have replaced them.
    """

    __slots__ = ("_checked_s", "_cuts", "_file", "_left", "_loader", "_position")

    def __init__(self, file: DescriptorOwner, position: int, size: int, loader: PageLoader | None = None) -> None:
        """``loader`` reloads bytes that leave the page cache. Pass it only if they were just found to be cached."""
        self._loader = loader
        self._checked_s = 0.0 if loader is None else loader.now_s()
        self._file = file
        self._position = position
        self._left = size
        self._cuts = file.cuts

    def __del__(self) -> None:
        self._file.give_back()

    def __len__(self) -> int:
        return self._left

    def require_cached(self) -> None:
        """Raise ReadPending if the unsent bytes have left the page cache, as with a slow client. Raises OSError."""
        loader = self._loader
        if loader is None or (now_s := loader.now_s()) < self._checked_s + CACHED_S:
            return
        if not self._file.is_cached(self._position, self._left):
            self._check()
            loader.on_miss(self._file, self._position, self._left)
        self._checked_s = now_s

    def read(self) -> bytes:
        """Return all bytes that were not sent. Blocks. Raises OSError."""
        return self.peek(self._left)

    def peek(self, size: int) -> bytes:
        """Read up to ``size`` of the next bytes without advancing. Blocks. Raises OSError."""
        self._check()
        size = min(size, self._left)
        try:
            data = self._file.read(self._position, size)
            if len(data) < size:
                raise _too_short()
        except OSError:
            self._file.has_failed = True
            raise
        return data

    def skip(self, size: int) -> None:
        """Advance past ``size`` bytes that the caller has sent itself."""
        self._position += size
        self._left -= size

    def send(self, socket: int) -> None:
        """Send all bytes to a socket, given by its descriptor.

        Blocks only while it reads from the disk. Raises BlockingIOError if the socket has no space for the rest, and
        other OSErrors if the file or the connection fails.
        """
        self._check()
        try:
            while self._left:
                sent = send_from_file(socket, self._file.descriptor, self._position, self._left)
                if not sent:
                    raise _too_short()
                self._position += sent
                self._left -= sent
        except BlockingIOError, ConnectionError, TimeoutError:
            raise  # errors of the socket
        except OSError:
            self._file.has_failed = True
            raise

    def _check(self) -> None:
        if self._file.cuts != self._cuts:
            raise OSError(errno.ESTALE, "the file was cut before these bytes were sent")


Content: TypeAlias = bytes | FileRegion


def content_bytes(content: Content) -> bytes:
    """Return the content as bytes, reading a FileRegion from its file. Raises OSError."""
    return content.read() if isinstance(content, FileRegion) else content


def _too_short() -> OSError:
    return OSError(errno.EIO, "the file is shorter than it was")
