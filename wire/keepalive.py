"""Detection of peers that no longer answer."""

import asyncio
from collections.abc import Callable


class Keepalive:
    """Pings a peer that was silent for ``interval_s``, and calls ``give_up`` after ``pong_wait_s`` more.

    ``give_up`` returns False if the peer's answer could not have been received; the peer then gets more time. Set
    ``heard_at_s`` to the event loop's time whenever something is received; this costs only an assignment.
    """

    def __init__(
        self, interval_s: float, pong_wait_s: float, ping: Callable[[], None], give_up: Callable[[], bool]
    ) -> None:
        self._interval_s = interval_s
        self._pong_wait_s = pong_wait_s
        self._ping = ping
        self._give_up = give_up
        self._loop = asyncio.get_running_loop()
        self.heard_at_s = self._loop.time()
        self._pinged_at_s: float | None = None
        self._timer = self._loop.call_later(interval_s, self._look)

    def stop(self) -> None:
        """Stop pinging."""
        self._pinged_at_s = None
        self._timer.cancel()

    def answered(self) -> None:
        """Note a pong. The timer need not wake the process any more to look for it."""
        if self._pinged_at_s is not None:
            self.stop()
            self._timer = self._loop.call_later(self._interval_s, self._look)

    def _look(self) -> None:
        now_s = self._loop.time()
        wait_s = self.heard_at_s + self._interval_s - now_s
        if wait_s <= 0:
            if self._pinged_at_s is not None and self._pinged_at_s > self.heard_at_s:
                if self._give_up():
                    return
                self.heard_at_s = now_s
            self._pinged_at_s = now_s
            self._ping()
            wait_s = self._pong_wait_s
        self._timer = self._loop.call_later(wait_s, self._look)
