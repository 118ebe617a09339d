"""The event loop of a blocking client: asyncio's, with a shorter path from an idle loop to a socket's reader.

A ``send`` wakes the loop twice, for its record and for the response, and each time the processor's caches are cold.
asyncio's general iteration then adds about 15 % to its CPU time. uvloop would avoid that too, but it is no
dependency of the SDK, and this loop must keep running in a daemon thread while the interpreter shuts down.

The shorter path uses private attributes of asyncio, so only the versions of Python that are known to have them get it.
"""

import asyncio
import select
import selectors
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from ..runtime.native_threads import is_under_gevent

NEWEST_PYTHON = (3, 15)
WAIT_S_MAX = 3600.0
EVENTS_MAX = 32


class DirectLoop(asyncio.SelectorEventLoop):
    """Calls readers directly while nothing else is ready.

    Any thread may call ``wake_up``, which makes the loop call ``on_wakeup``, or raises OSError.
    """

    wake_up: Callable[[], object]

    def __init__(self: Any, on_wakeup: Callable[[], None]) -> None:
        super().__init__(selectors.EpollSelector())
        self._on_wakeup = on_wakeup
        self.wake_up = partial(self._csock.send, b"\0")

    def _read_from_self(self: Any) -> None:
        self._ssock.recv(4096)  # the socket stays readable if it has more
        self._on_wakeup()

    def _run_once(self: Any) -> None:
        if not self._ready:
            self._read_while_idle()
        super()._run_once()  # type: ignore[misc]

    def _read_while_idle(self: Any) -> None:
        """Return when a callback or timer is due, or at another event than a read, which epoll then reports again."""
        poll, keys, ready, timers = (
            self._selector._selector.poll,
            self._selector._fd_to_key,
            self._ready,
            self._scheduled,
        )
        now_s, readable = self.time, select.EPOLLIN
        while not ready and not self._stopping:
            wait_s = timers[0]._when - now_s() if timers else WAIT_S_MAX
            if wait_s <= 0:
                return
            for descriptor, events in poll(wait_s if wait_s < WAIT_S_MAX else WAIT_S_MAX, EVENTS_MAX):
                reader = keys[descriptor].data[0] if descriptor in keys else None
                if events != readable or reader is None or reader._cancelled:
                    return
                reader._run()


def create_loop(on_wakeup: Callable[[], None]) -> asyncio.AbstractEventLoop:
    """Return a DirectLoop where that works, and otherwise the default loop."""
    has_epoll = hasattr(select, "epoll") and selectors.DefaultSelector.__name__ == "EpollSelector"
    if has_epoll and sys.version_info[:2] <= NEWEST_PYTHON and not is_under_gevent():
        return DirectLoop(on_wakeup)
    return asyncio.new_event_loop()
