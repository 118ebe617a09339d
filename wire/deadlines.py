"""Timeouts that share one event loop timer, for many operations that nearly always finish in time."""

import asyncio
from collections.abc import Callable
from heapq import heapify, heappop, heappush

SLACK = 64
"""The heap is cleaned of discarded entries when its size exceeds twice the active ones plus this number."""


class Deadlines:
    """A set of timeouts. ``add`` and ``discard`` usually change only a dict.

    Timers of the event loop cost more, so only one is used, set for the earliest timeout. When it fires, the remaining
    timeouts are sorted into a heap. That is cheap, because most timeouts have been discarded by then.
    """

    def __init__(self) -> None:
        self._number = 0
        self._recent: dict[int, tuple[float, Callable[[], None]]] = {}  # added since the timer last fired
        self._heap: list[tuple[float, int]] = []  # the others, and some that were discarded
        self._wanted: dict[int, Callable[[], None]] = {}  # of the heap
        self._time: Callable[[], float]  # of the timer's event loop
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due_s = 0.0

    def __len__(self) -> int:
        return len(self._recent) + len(self._wanted)

    def add(self, wait_s: float, expired: Callable[[], None]) -> int:
        """Call ``expired`` after ``wait_s`` seconds. Returns a number with which ``discard`` cancels the timeout.

        ``expired`` must not raise.
        """
        if self._timer is None:
            self._time = asyncio.get_running_loop().time  # not each time, because it costs a system call
        due_s = self._time() + wait_s
        number = self._number = self._number + 1
        self._recent[number] = due_s, expired
        if self._timer is None or due_s < self._timer_due_s:
            self._set_timer(due_s)
        return number

    def discard(self, number: int) -> None:
        """Cancel a timeout. Unknown numbers are ignored."""
        if self._recent.pop(number, None) is not None:
            return
        self._wanted.pop(number, None)
        if len(self._heap) > 2 * len(self._wanted) + SLACK:
            self._heap = [entry for entry in self._heap if entry[1] in self._wanted]
            heapify(self._heap)

    def _set_timer(self, due_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_at(due_s, self._expire)
        self._timer_due_s = due_s

    def _expire(self) -> None:
        self._timer = None
        recent, self._recent = self._recent, {}
        for number, (due_s, callback) in recent.items():
            self._wanted[number] = callback
            heappush(self._heap, (due_s, number))
        # The event loop may call early by the clock's resolution. The timeout it was set for counts as due.
        now_s = max(asyncio.get_running_loop().time(), self._timer_due_s)
        passed = []
        while self._heap and self._heap[0][0] <= now_s:
            passed.append(heappop(self._heap)[1])
        for number in passed:
            if (expired := self._wanted.pop(number, None)) is not None:
                expired()
        # A callback may have added a later timeout and set the timer for it.
        if self._heap and not self._wakes_by(self._heap[0][0]):
            self._set_timer(self._heap[0][0])

    def _wakes_by(self, due_s: float) -> bool:
        return self._timer is not None and self._timer_due_s <= due_s
