"""The cluster time as a client knows it, for programs that store what a clock tells them: workers, mirrors, backups.

Each metadata response has the earliest and the latest time that its node thinks possible. The client continues both
with its monotonic clock, and keeps its own wall clock between them. So a correct clock is returned unchanged.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NamedTuple

from ottla.common.clock import Clock, SystemClock
from ottla.common.cluster_clock import PRECISION_MS, SKEW_MS_MAX, VOTE_S
from ottla.common.tasks import wait_at_most

from ..errors import OttlaError

log = logging.getLogger("ottla.client")

REFRESH_S = 5.0
VOTE_POLL_S = 0.25
STALE_MS = 15_000
"""``reached_ms`` stands still this long after the last response, because the monotonic clock may be wrong too."""


class _Bounds(NamedTuple):
    earliest_ms: int
    latest_ms: int
    at_s: float


class ClusterTime:
    """A ``Clock`` that corrects ``local``. It shows ``local`` until a node has reported its time, as 0.4.0 never does.

    A program that reads it for long must run ``follow``. ``refresh`` requests metadata.
    """

    def __init__(self, local: Clock, refresh: Callable[[], Awaitable[None]]) -> None:
        self._local = local
        self._refresh = refresh
        self._bounds: _Bounds | None = None
        self._is_skewed = False  # at the last response
        self._has_warned = False
        self._voted_s: float | None = None  # while the local clock is ahead, when the nodes have had time to follow it
        self._on_jump: Callable[[], object] | None = None

    def monotonic(self) -> float:
        return self._local.monotonic()

    def now_ms(self) -> int:
        local_ms, bounds = self._local.now_ms(), self._bounds
        if bounds is None:
            return local_ms
        since_ms = int((self._local.monotonic() - bounds.at_s) * 1000)
        time_ms = min(max(local_ms, bounds.earliest_ms + since_ms), bounds.latest_ms + since_ms)
        if abs(time_ms - local_ms) > SKEW_MS_MAX and not self._is_skewed and (on_jump := self._on_jump) is not None:
            self._on_jump = None
            on_jump()  # after the machine has slept, the bounds are what is wrong
        return time_ms

    def reached_ms(self, event_ms: int) -> int:
        """Return a time that both the cluster and the local clock have reached.

        A jump that a single machine does not trust yet counts only if a record's time ``event_ms`` has made it too.
        """
        time_ms, bounds = min(self._local.now_ms(), self.now_ms()), self._bounds
        if bounds is None:
            return time_ms
        has_jumped = event_ms > bounds.earliest_ms + SKEW_MS_MAX
        since_ms = min(int((self._local.monotonic() - bounds.at_s) * 1000), STALE_MS)
        return min(time_ms, (bounds.latest_ms if has_jumped else bounds.earliest_ms + 2 * PRECISION_MS) + since_ms)

    def for_delays(self) -> Clock:
        """Return the clock from which a job's delay counts. Without ``follow``, the bounds miss a machine's sleep."""
        return self if self._is_skewed and isinstance(self._local, SystemClock) else self._local

    def note(self, bounds: tuple[int, int] | None, sent_s: float) -> None:
        """Note the times in a response that has just come, to a request of the monotonic time ``sent_s``."""
        now_s = self._local.monotonic()
        round_trip_ms = int((now_s - sent_s) * 1000)
        if bounds is not None and round_trip_ms < SKEW_MS_MAX:
            # The margin keeps the small differences between nodes from moving a correct clock back and forth.
            self._bounds = _Bounds(bounds[0] - PRECISION_MS, bounds[1] + round_trip_ms + PRECISION_MS, now_s)
            self._is_skewed = abs(self._local.now_ms() - self.now_ms()) > SKEW_MS_MAX

    async def until_voted(self) -> None:
        """If the local clock has just jumped ahead, wait until the nodes have made the same jump, or could have."""
        while self._local.now_ms() - self.now_ms() > SKEW_MS_MAX:
            if self._voted_s is None:
                self._voted_s = self.monotonic() + VOTE_S
            if self.monotonic() > self._voted_s:
                return
            await asyncio.sleep(VOTE_POLL_S)
            with suppress(OttlaError):
                await self._refresh()
        self._voted_s = None

    async def follow(self) -> None:
        """Keep the time current until cancelled, and log a warning when the local clock becomes wrong."""
        loop, jumped = asyncio.get_running_loop(), asyncio.Event()
        try:
            while True:
                self._on_jump = None
                jumped.clear()
                with suppress(OttlaError):  # the program's own requests report an outage
                    await self._refresh()
                    self._compare()
                    self._on_jump = lambda: loop.call_soon_threadsafe(jumped.set)
                await wait_at_most(REFRESH_S, jumped.wait())
        finally:
            self._on_jump = None

    def _compare(self) -> None:
        skew_ms = self._local.now_ms() - self.now_ms()
        had_warned, self._has_warned = self._has_warned, self._is_skewed
        if self._is_skewed and not had_warned:
            log.warning(
                "This machine's clock is %s s %s the cluster's, so the cluster time is used. Synchronize the clocks.",
                f"{abs(skew_ms) // 1000:,}",
                "ahead of" if skew_ms > 0 else "behind",
            )
