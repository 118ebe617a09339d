"""Writes the responses of one Kafka connection, and watches a client that does not read them."""

import asyncio
from collections.abc import Callable
from typing import cast

from ottla.wire.passing_on import PartWriter, copied_bytes
from ottla.wire.traffic import sent_bytes

from ..concurrency.memory_budget import MemoryBudget
from ..concurrency.watchdog import LazyTimeout
from .caller import ResponseBuffers
from .codec.wire import INT32

JOINED_BYTES_MAX = 16 << 10
WRITE_BUFFER_BYTES = 16 << 10
"""Unsent bytes up to this size are not counted."""


class ResponseWriter:
    """Writes responses with their length.

    ``unread_bytes`` is the size of a response that has filled the transport's buffer. While ``unread_bytes`` is not 0,
    the connection must write no other response. ``count_unsent`` gets each change of ``unread_bytes``. ``on_stuck`` is
    called if the client reads nothing of such a response for ``timeout_s``, and ``on_drained`` when the transport has
    room again. What such a response has in memory counts against ``memory``.
    """

    def __init__(
        self,
        transport: asyncio.Transport,
        memory: MemoryBudget,
        timeout_s: float,
        count_unsent: Callable[[int], None],
        on_stuck: Callable[[], None],
        on_drained: Callable[[], None],
    ) -> None:
        self._transport = transport
        transport.set_write_buffer_limits(high=WRITE_BUFFER_BYTES)
        self._parts = PartWriter(transport, self._drained)
        self._memory = memory.reservation("responses")
        self._on_drained = on_drained
        self._count_unsent = count_unsent
        self._watchdog = LazyTimeout(timeout_s, on_stuck, lambda: sent_bytes(transport))
        self.unread_bytes = 0

    def write(self, parts: ResponseBuffers) -> None:
        """Write one response, unless the connection is closing."""
        if self._transport.is_closing():
            return
        size = sum(map(len, parts))
        length, message = INT32.pack(size), cast(list[bytes], parts)  # pieces of files come later in a long one
        if size <= JOINED_BYTES_MAX and not self._parts.is_full:
            self._transport.write(b"".join((length, *message)))
        else:
            self._parts.write((length + message[0], *message[1:]))
        if self._parts.is_full:
            self._memory.hold(self._memory.size + copied_bytes(parts))
            self._memory.depend_on(self._transport)
            self.unread_bytes += size
            self._count_unsent(size)
            self._watchdog.guard()

    def pause(self) -> None:
        """Note that the transport's buffer is full."""
        self._parts.pause()

    def resume(self) -> None:
        """Note that the transport's buffer has room again."""
        self._parts.resume()

    def _drained(self) -> None:
        self._release()
        self._on_drained()

    def _release(self) -> None:
        self._memory.release()
        self._watchdog.rest()
        unread, self.unread_bytes = self.unread_bytes, 0
        self._count_unsent(-unread)

    def close(self) -> None:
        """Stop counting and watching, because the connection is lost."""
        self._parts.close()
        self._on_drained = lambda: None  # without cycles, the connection's objects are freed at once
        self._release()
        self._watchdog.stop()
