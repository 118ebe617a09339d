"""Lasting faults of a simulated host: a disk whose syncs or reads are slow or hang, and too little CPU.

A call in an executor runs in one step, so a slow disk cannot stop it halfway. The call has its effects, and then keeps
its thread and its result for as long as it would have waited. Further calls queue when all threads are taken. A wait
outside an executor blocks the event loop of its process.
"""

import asyncio
import math
from collections import Counter, defaultdict, deque
from collections.abc import Callable
from typing import TYPE_CHECKING

from ottla.common.scheduling import submitting

if TYPE_CHECKING:
    from .loop import SimulatedLoop

Pool = tuple[str, int]  # a process, and the number of one of its executors


class SimulatedThreads:
    """Replaces a node's SyncThreads by an executor of the simulated loop."""

    def __init__(self, threads_max: int, name: str) -> None:
        self._max_workers = threads_max
        self.submit = submitting(lambda call: asyncio.get_running_loop().run_in_executor(self, call))

    def shutdown(self) -> None:
        pass


class Disk:
    """The waits of one host for its disk. ``delays_s`` has the time of a "sync" and a "read", which may be infinite."""

    def __init__(self, loop: "SimulatedLoop") -> None:
        self.delays_s: dict[str, float] = {}
        self._loop = loop
        self._waits: dict[object, Callable[[], None]] = {}
        self._taken: Counter[Pool] = Counter()  # threads
        self._queued: defaultdict[Pool, deque[Callable[[], None]]] = defaultdict(deque)

    def wait(self, seconds: float, then: Callable[[], None]) -> None:
        """Call ``then`` after so many seconds, or when the disk is healed."""
        self._waits[wait := object()] = then
        if seconds < math.inf:
            self._loop.call_later(seconds, self._end, wait, context=self._loop.context_of(""))

    def queues(self, pool: Pool, threads: int, retry: Callable[[], None]) -> bool:
        """Return whether all threads of an executor wait. If so, ``retry`` is called when one is free."""
        if is_full := self._taken[pool] >= threads:
            self._queued[pool].append(retry)
        return is_full

    def keep_thread(self, pool: Pool, seconds: float, then: Callable[[], None]) -> None:
        def release() -> None:
            self._taken[pool] -= 1
            then()
            for retry in self._queued.pop(pool, ()):
                retry()

        self._taken[pool] += 1
        self.wait(seconds, release)

    def heal(self) -> None:
        self.delays_s.clear()
        for wait in list(self._waits):
            self._end(wait)

    def _end(self, wait: object) -> None:
        if (then := self._waits.pop(wait, None)) is not None:
            then()


class Processor:
    """The CPU of one host. It runs callbacks in the first ``share`` of each period, and each one takes ``step_s``."""

    def __init__(self, loop: "SimulatedLoop", share: float, period_s: float, step_s: float) -> None:
        self.waiting: deque[asyncio.Handle] = deque()
        self._loop = loop
        self._share, self._period_s, self.step_s = share, period_s, step_s
        self._began_s = self._busy_until_s = loop.now

    def run(self, handle: asyncio.Handle) -> None:
        self.waiting.append(handle)
        if len(self.waiting) == 1:
            self._run_waiting()

    def _run_waiting(self) -> None:
        loop = self._loop
        while self.waiting:
            free_at_s = max(loop.now, self._busy_until_s)
            phase_s = (free_at_s - self._began_s) % self._period_s
            if phase_s > self._share * self._period_s:
                free_at_s += self._period_s - phase_s + 1e-6  # rounding must not end before the next period
            if free_at_s > loop.now:
                loop.call_at(free_at_s, self._run_waiting, context=loop.context_of(""))
                return
            self._busy_until_s = loop.now + self.step_s
            loop._dispatch(self.waiting.popleft(), has_cpu=True)
