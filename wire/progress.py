"""Distinguishes a slow link from a silent peer, so that timeouts do not abort a transfer that moves.

On a slow link, a ping or a request waits behind the earlier bytes of its connection, and so does the response. These
bytes may be in the transport, in TLS, in the kernel or in a proxy. So there are three sources of evidence:

* The receiver measures how long it waits for the rest of messages that have begun to arrive.
* It reports that to the sender with an unsolicited pong (RFC 6455, section 5.5.3), which passes through proxies.
* The sender's kernel has unsent bytes, and the peer acknowledges others. This needs Linux, but no help from the peer.

Only a transfer that the link limits counts as progress. Other traffic does not: the kernel of a frozen process still
acknowledges small messages, and a request that hangs must time out although others get responses.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from ottla.common.system import tcp_activity

WINDOW_S = 0.5
"""The link limits a transfer if the receiver spends half of such a period in the middle of messages."""
PROGRESS_PONG = b"receiving"
"""The payload of the pong with which a receiver reports progress."""


class TransferProgress:
    """When a slow transfer of one connection last moved. Times are those of the event loop, or -inf for never."""

    def __init__(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._time = asyncio.get_running_loop().time
        self.read_at_s = self._window_at_s = self._time()
        self._waited_s = 0.0  # in the middle of messages, since ``_window_at_s``
        self._received_at_s = self._sent_at_s = -math.inf
        self._kernel_received_at_s = -math.inf
        self._acknowledged_bytes = 0
        self._had_unsent = False
        self.was_slow = False  # whether any of these times is set; reading it needs no system call

    def note_read(self, continues_message: bool) -> bool:
        """Note that bytes have arrived. Returns whether the peer is due a PROGRESS_PONG."""
        before_s, self.read_at_s = self.read_at_s, self._time()
        if not continues_message:
            return False
        if before_s - self._window_at_s > WINDOW_S:
            self._window_at_s, self._waited_s = before_s, 0.0
        self._waited_s += self.read_at_s - before_s
        if self._waited_s < WINDOW_S / 2:
            return False
        self._received_at_s = self._window_at_s = self.read_at_s
        self._waited_s, self.was_slow = 0.0, True
        return True

    def note_progress_pong(self) -> None:
        self._sent_at_s, self.was_slow = self._time(), True

    @property
    def known_sent_at_s(self) -> float:
        """What ``sent_at_s`` returns, without asking the kernel again. Any thread may read it."""
        return self._sent_at_s

    def sent_at_s(self) -> float:
        """Return when a slow transfer to the peer last moved. This costs a system call."""
        connection = None if self._transport.is_closing() else self._transport.get_extra_info("socket")
        if connection is not None and (tcp := tcp_activity(connection)) is not None:
            now_s = self._time()
            if (tcp.unsent_bytes or self._had_unsent) and tcp.acknowledged_bytes > self._acknowledged_bytes:
                self._sent_at_s = max(self._sent_at_s, now_s - tcp.sent_ago_s)
                self.was_slow = True
            self._acknowledged_bytes, self._had_unsent = tcp.acknowledged_bytes, tcp.unsent_bytes > 0
            self._kernel_received_at_s = now_s - tcp.received_ago_s
        return self._sent_at_s

    def moved_at_s(self) -> float:
        """Return when a slow transfer in either direction last moved."""
        return max(self.sent_at_s(), self._received_at_s)

    def alive_at_s(self) -> float:
        """Return when a slow transfer last moved, or the kernel received data, such as a part of a TLS record."""
        return max(self.moved_at_s(), self._kernel_received_at_s)


@asynccontextmanager
async def stall_timeout(timeout_s: float, moved_at_s: Callable[[], float]) -> AsyncIterator[None]:
    """Like ``asyncio.timeout``, but the time counts from ``moved_at_s()`` if that is after the start of the block."""
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def check(since_s: float) -> None:
        nonlocal timer
        if (moved_s := moved_at_s()) > since_s:
            timer = loop.call_at(moved_s + timeout_s, check, moved_s)
        else:
            timeout.reschedule(loop.time())

    async with asyncio.timeout(None) as timeout:
        timer = loop.call_later(timeout_s, check, loop.time())
        try:
            yield
        finally:
            timer.cancel()
