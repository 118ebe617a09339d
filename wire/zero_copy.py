"""Sends a message's parts to a connection. FileRegions (pieces) go from the page cache to the socket without a copy.

A piece cannot wait in the buffer of an event loop's transport. If the socket is full, the piece and all later parts
wait in a backlog. A few of their bytes are given to the transport, whose flow control then reports when the socket is
writable again. So a slow reader costs almost no memory. A TlsTransport queues pieces itself.

The backlog also waits while a piece that was evicted from the page cache is loaded again.
"""

import asyncio
import logging
import socket
from collections.abc import Callable, Iterable, Sequence
from typing import TypeAlias

from ottla.common.system import MORE_FOLLOWS
from ottla.log.environment.file_region import FileRegion
from ottla.log.environment.page_cache import ReadPending

from .tls import TlsTransport

MessagePart: TypeAlias = bytes | bytearray | memoryview | FileRegion

log = logging.getLogger(__name__)

PROBE_BYTES = 4 << 10
"""The bytes of a backlog that are written to the transport, so that it reports when the socket is writable."""
_ANY_STREAM = (int(socket.AF_INET), int(socket.SOCK_STREAM), 0)
"""Family, type and protocol for a socket object that only sends. Sending ignores these values."""


class _BorrowedSocket(socket.SocketType):
    """A transport's socket, which this object never closes."""

    def __del__(self) -> None:
        self.detach()


def copied_bytes(parts: Iterable[MessagePart]) -> int:
    """Return the size of the parts that are in memory."""
    return sum(len(part) for part in parts if not isinstance(part, FileRegion))


class PartWriter:
    """Sends messages in parts through one transport.

    The transport's protocol must call ``pause`` and ``resume`` from its callbacks for flow control. While ``is_full``
    is true, it must not write to the transport itself. ``on_writable`` is called when ``is_full`` becomes false.
    """

    __slots__ = ("_backlog", "_is_known", "_is_paused", "_limits", "_on_writable", "_socket", "_transport", "is_full")

    def __init__(self, transport: asyncio.WriteTransport, on_writable: Callable[[], None] = lambda: None) -> None:
        self._transport = transport
        self._on_writable = on_writable
        self._is_known = False  # ``_socket`` has been looked up
        self._socket: _BorrowedSocket | None = None  # None: all bytes must pass the transport
        self._backlog: list[MessagePart] = []
        self._limits: tuple[int, int] | None = None  # the transport's watermarks, which are 0 during a backlog
        self._is_paused = False
        self.is_full = False

    def write(self, parts: Sequence[MessagePart]) -> None:
        """Send ``parts`` in their order. If a file cannot be read, the connection ends at once."""
        # An empty last part never leaves the transport's buffer.
        left: list[MessagePart] = list(filter(None, parts))
        if self._backlog:
            self._backlog += left
        else:
            self._write(left)

    def pause(self) -> None:
        """Note that the transport's buffer is full."""
        self._is_paused = self.is_full = True

    def resume(self) -> None:
        """Note that the transport's buffer has drained."""
        self._is_paused = False
        if self._limits is not None or self._backlog:
            asyncio.get_running_loop().call_soon(self._write_backlog)  # not now: the transport is still writing
        else:
            self._notify_writable()

    def close(self) -> None:
        """Drop the backlog and the callback, because the connection is lost."""
        self._backlog, self._on_writable = [], lambda: None

    def _write_backlog(self) -> None:
        if self._backlog:
            left, self._backlog = self._backlog, []
            self._write(left)
            if not self._is_paused and not self._backlog:
                self._notify_writable()

    def _notify_writable(self) -> None:
        if self.is_full:
            self.is_full = False
            self._on_writable()

    def _write(self, left: list[MessagePart]) -> None:
        transport = self._transport
        if transport.is_closing():  # its descriptor may belong to another connection by now
            return
        if isinstance(transport, TlsTransport):
            transport.writelines(left)
            return
        try:
            if FileRegion in map(type, left):
                if self._awaits_load(left):
                    return
                left = self._send(left)
                while self._socket is not None and FileRegion in map(type, left):
                    if self._await_writable(left):
                        return
                    left = self._send(left)
            if self._limits is not None:
                (low, high), self._limits = self._limits, None
                transport.set_write_buffer_limits(high, low)
            if left:
                transport.writelines([part.read() if isinstance(part, FileRegion) else part for part in left])
        except OSError as error:
            if not isinstance(error, ConnectionError):  # that is the peer's doing
                log.warning("a connection ends because stored records could not be sent: %s", error)
            transport.abort()

    def _awaits_load(self, left: list[MessagePart]) -> bool:
        """Return whether sending must wait for a file region to be read from disk. If so, ``left`` is queued."""
        try:
            for part in left:
                if isinstance(part, FileRegion):
                    part.require_cached()
        except ReadPending as pending:
            self._backlog, self.is_full = left, True
            pending.call_when_ready(self._write_backlog)
            return True
        return False

    def _await_writable(self, left: list[MessagePart]) -> bool:
        """Queue the unsent parts ``left`` until the socket is writable. Returns False if it is writable already.

        A few bytes go to the transport, whose flow control then signals when to continue. Raises OSError.
        """
        transport = self._transport
        if self._limits is None:
            self._limits = transport.get_write_buffer_limits()
            transport.set_write_buffer_limits(0, 0)
        if not transport.get_write_buffer_size():
            first = left[0]
            if isinstance(first, FileRegion):
                probe = first.peek(PROBE_BYTES)
                first.skip(len(probe))
                transport.write(probe)
            else:
                transport.write(first)
            if not isinstance(first, FileRegion) or not first:
                del left[0]
        if transport.is_closing():
            return True
        if left and transport.get_write_buffer_size():
            self._backlog = left
        return bool(self._backlog)

    def _send(self, parts: list[MessagePart]) -> list[MessagePart]:
        """Send parts directly to the socket while it is writable. Returns the unsent rest. Raises OSError."""
        if not self._is_known:
            self._socket, self._is_known = _socket_of(self._transport), True
        sock = self._socket
        if sock is None or self._transport.get_write_buffer_size():
            return parts
        number, last = 0, len(parts) - 1
        try:
            for number, part in enumerate(parts):
                if isinstance(part, FileRegion):
                    part.send(sock.fileno())
                    continue
                sent = sock.send(part, MORE_FOLLOWS if number < last else 0)
                if sent < len(part):
                    return [memoryview(part)[sent:], *parts[number + 1 :]]
        except BlockingIOError:
            return parts[number:]
        return []


def _socket_of(transport: asyncio.WriteTransport) -> _BorrowedSocket | None:
    known = transport.get_extra_info("socket")
    if known is None or (descriptor := known.fileno()) < 0 or transport.get_extra_info("sslcontext") is not None:
        return None
    return _BorrowedSocket(*_ANY_STREAM, descriptor)
