"""Limits the work for consumers in one pass of the event loop, and the size of their responses.

A fetch of some megabytes takes milliseconds. If hundreds were answered in the same pass, the node would miss the
heartbeats of the quorum. Work is counted in bytes, not in time, so that no clock is read and simulations repeat.
"""

import asyncio
from collections import deque

from ..concurrency.memory_budget import MemoryBudget

PASS_BYTES = 16 << 20
"""After so much work, further fetches wait for the next pass."""
PARTITION_BYTES = 32 << 10
"""Reading a partition costs about as much as sending so many bytes."""
WOKEN_MIN, WOKEN_MAX = 4, 512


class FetchPacer:
    """Lets fetches wait in turn while ``is_busy`` is true."""

    def __init__(self, memory: MemoryBudget) -> None:
        self.response_bytes_max = memory.response_bytes_max
        self.is_busy = False
        self._work_bytes = 0
        self._woken = 0  # in the last pass
        self._waiting: deque[asyncio.Future[None]] = deque()

    def count(self, partitions: int, size: int) -> None:
        """Count a read of ``size`` bytes."""
        self._work_bytes += size + partitions * PARTITION_BYTES
        if self._work_bytes >= PASS_BYTES and not self.is_busy:
            self.is_busy = True
            asyncio.get_running_loop().call_soon(self._next_pass)

    async def wait(self) -> None:
        """Wait for the turn of a fetch. Call this only while ``is_busy`` is true."""
        self._waiting.append(turn := asyncio.get_running_loop().create_future())
        await turn

    def _next_pass(self) -> None:
        """Wake as many fetches as fit into a pass, if they are like those of the last one."""
        fitting = self._woken * PASS_BYTES // max(self._work_bytes, 1)
        count = min(len(self._waiting), max(WOKEN_MIN, min(fitting, 2 * self._woken, WOKEN_MAX)))
        self._work_bytes, self._woken = 0, count
        for _ in range(count):
            if not (turn := self._waiting.popleft()).done():
                turn.set_result(None)
        self.is_busy = count > 0
        if self.is_busy:
            asyncio.get_running_loop().call_soon(self._next_pass)
