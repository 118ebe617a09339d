"""Sends parts of a message to a connection. Pieces of files go from the page cache into the socket without a copy.

They cannot wait in a transport's buffer, so they go this way only while nothing waits there. Otherwise, and over TLS,
they are read and then sent like all other parts.
"""

import asyncio
import logging
import socket
from collections.abc import Sequence
from typing import TypeAlias

from ottla.log.environment.file_piece import FilePiece

Part: TypeAlias = bytes | bytearray | memoryview | FilePiece

log = logging.getLogger(__name__)

_ANY_STREAM = (int(socket.AF_INET), int(socket.SOCK_STREAM), 0)
"""Family, type and protocol for a socket object that only sends. Sending ignores these values."""
_MORE = int(getattr(socket, "MSG_MORE", 0))  # Linux only


class _BorrowedSocket(socket.SocketType):
    """A transport's socket, which this object never closes."""

    def __del__(self) -> None:
        self.detach()


class PartWriter:
    """Sends messages in parts through one transport."""

    __slots__ = ("_is_known", "_socket", "_transport")

    def __init__(self, transport: asyncio.WriteTransport) -> None:
        self._transport = transport
        self._is_known = False  # ``_socket`` has been looked up
        self._socket: _BorrowedSocket | None = None  # None: all bytes must pass the transport

    def write(self, parts: Sequence[Part]) -> None:
        """Send ``parts`` in their order. If a file cannot be read, the connection ends at once."""
        transport = self._transport
        if transport.is_closing():  # its descriptor may belong to another connection by now
            return
        # From Python 3.12 on, an empty last part never leaves the transport's buffer.
        left: list[Part] = list(filter(None, parts))
        try:
            if FilePiece in map(type, left):
                left = self._send(left)
            if left:
                transport.writelines([part.read() if isinstance(part, FilePiece) else part for part in left])
        except OSError as error:
            if not isinstance(error, ConnectionError):  # that is the peer's doing
                log.warning("a connection ends because stored records could not be sent: %s", error)
            transport.abort()

    def _send(self, parts: list[Part]) -> list[Part]:
        """Send parts past the transport while the socket has room. Returns what is left. Raises OSError."""
        if not self._is_known:
            self._socket, self._is_known = _socket_of(self._transport), True
        sock = self._socket
        if sock is None or self._transport.get_write_buffer_size():
            return parts
        number, last = 0, len(parts) - 1
        try:
            for number, part in enumerate(parts):
                if isinstance(part, FilePiece):
                    part.send(sock.fileno())
                    continue
                sent = sock.send(part, _MORE if number < last else 0)
                if sent < len(part):
                    return [memoryview(part)[sent:], *parts[number + 1 :]]
        except BlockingIOError:
            return parts[number:]
        return []


def _socket_of(transport: asyncio.WriteTransport) -> _BorrowedSocket | None:
    """Return the transport's socket, or None if it has none or uses TLS."""
    known = transport.get_extra_info("socket")
    if known is None or (descriptor := known.fileno()) < 0 or transport.get_extra_info("sslcontext") is not None:
        return None
    return _BorrowedSocket(*_ANY_STREAM, descriptor)
