"""Writes the responses of one Kafka connection, and watches a client that does not read them."""

import asyncio
from collections.abc import Callable
from typing import cast

from ottla.wire.passing_on import PartWriter
from ottla.wire.traffic import sent_bytes

from ..concurrency.watchdog import Watchdog
from .caller import Parts
from .codec.wire import INT32

JOINED_BYTES_MAX = 16 << 10


class ResponseWriter:
    """Writes responses with their length.

    ``unread_bytes`` is the size of a response that has filled the transport's buffer. While ``unread_bytes`` is not 0,
    the connection must write no other response. ``count_unsent`` gets each change of ``unread_bytes``. ``on_stuck`` is
    called if the client reads nothing of such a response for ``timeout_s``.
    """

    def __init__(
        self,
        transport: asyncio.Transport,
        timeout_s: float,
        count_unsent: Callable[[int], None],
        on_stuck: Callable[[], None],
    ) -> None:
        self._transport = transport
        self._parts = PartWriter(transport)
        self._count_unsent = count_unsent
        self._watchdog = Watchdog(timeout_s, on_stuck, lambda: sent_bytes(transport))
        self._is_full = False
        self.unread_bytes = 0

    def write(self, parts: Parts) -> None:
        """Write one response, unless the connection is closing."""
        if self._transport.is_closing():
            return
        size = sum(map(len, parts))
        length, message = INT32.pack(size), cast(list[bytes], parts)  # pieces of files come later in a long one
        if size <= JOINED_BYTES_MAX:
            self._transport.write(b"".join((length, *message)))
        else:
            self._parts.write((length + message[0], *message[1:]))
        if self._is_full:
            self.unread_bytes += size
            self._count_unsent(size)
            self._watchdog.guard()

    def pause(self) -> None:
        """Note that the transport's buffer is full."""
        self._is_full = True

    def resume(self) -> None:
        """Note that the transport's buffer has room again."""
        self._is_full = False
        self._watchdog.rest()
        unread, self.unread_bytes = self.unread_bytes, 0
        self._count_unsent(-unread)

    def close(self) -> None:
        """Stop counting and watching, because the connection is lost."""
        self.resume()
        self._watchdog.stop()
