"""Timeouts for requests to a store, which tell a slow link from a store that hangs.

No library reports the progress of an upload in one request. So a transfer's timeout follows from its size and an
assumed speed: far below that of the last transfer, or RATE_MIN if none is known. During a transfer, small requests
probe whether the store still responds. A timeout resets the speed to RATE_MIN, in case the link has become slower.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

from .store import StoreError

T = TypeVar("T")

RATE_MIN = 10_000
"""The lowest speed that timeouts allow for, in bytes per second."""
SLOWDOWN_MAX = 32
"""A transfer may be this many times slower than the last one, because as many downloads may share the link."""
MEASURED_BYTES_MIN = 256 << 10
"""The duration of a smaller transfer says nothing about the speed."""
PROBE_S = 30.0


class Watchdog:
    """Times out a store's uploads or its downloads.

    ``base_s`` is the timeout of a request without data. ``probe`` sends a small request to see if the store responds.
    """

    def __init__(self, base_s: float, probe: Callable[[], Awaitable[object]]) -> None:
        self._base_s = base_s
        self._probe = probe
        self._rate: float = RATE_MIN
        self._probed_s = -float("inf")

    async def limit(self, response: Awaitable[T], size: int = 0) -> T:
        """Await ``response`` with a timeout that suits a transfer of ``size`` bytes. Raises StoreError on a timeout."""
        now_s = asyncio.get_running_loop().time
        started_s, is_large = now_s(), size >= MEASURED_BYTES_MIN
        try:
            async with asyncio.timeout(self._base_s + size / self._rate) as timeout:
                watching = asyncio.create_task(self._watch(timeout), name="remote-watchdog") if is_large else None
                try:
                    result = await response
                finally:
                    if watching is not None:
                        watching.cancel()
        except TimeoutError:
            self._rate = RATE_MIN
            amount = f" to a transfer of up to {size:,} bytes" if is_large else ""
            raise StoreError(f"no response{amount} within {now_s() - started_s:.0f} s", "Timeout") from None
        if (moved := len(result) if isinstance(result, bytes) else size) >= MEASURED_BYTES_MIN:
            self._rate = max(RATE_MIN, moved / max(now_s() - started_s, 0.001) / SLOWDOWN_MAX)
        return result

    async def _watch(self, timeout: asyncio.Timeout) -> None:
        """Probe the store periodically, and make ``timeout`` expire at once if a probe gets no response."""
        now_s = asyncio.get_running_loop().time
        with suppress(TimeoutError):
            while True:
                await asyncio.sleep(PROBE_S)
                if now_s() - self._probed_s >= PROBE_S:  # otherwise another transfer has had a response
                    async with asyncio.timeout(PROBE_S):
                        with suppress(StoreError):  # a refusal is a response, too
                            await self._probe()
                    self._probed_s = now_s()
        if not timeout.expired():
            timeout.reschedule(now_s())
