"""Scheduling on the event loop: executors, aligned timers, and long work split over loop iterations (turns)."""

import asyncio
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from typing import Any, Protocol, TypeVar

T = TypeVar("T")


class RunBlocking(Protocol):
    """Runs a blocking call in an executor."""

    def __call__(self, call: Callable[[], T], /) -> Awaitable[T]:
        """Return an awaitable for the result of ``call``."""
        ...


OnDone = Callable[[Any, Exception | None], None]
"""Gets the result of a call, or its exception."""
Submit = Callable[[Callable[[], Any], OnDone], None]
"""Runs a blocking call in a thread, and then the OnDone on the event loop. That saves a future and a turn."""


def submitting(run_blocking: RunBlocking) -> Submit:
    """Return a Submit that uses an executor."""

    def submit(call: Callable[[], Any], on_done: OnDone) -> None:
        def done(future: asyncio.Future[Any]) -> None:
            if not future.cancelled():
                error = future.exception()
                assert error is None or isinstance(error, Exception)
                on_done(None if error else future.result(), error)

        asyncio.ensure_future(run_blocking(call)).add_done_callback(done)

    return submit


# --- ticks ------------------------------------------------------------------------------------------------------------
# Lets the periodic tasks of a process wake together. For an idle node, waking costs more than the work.

EARLY_SHARE = 0.1
"""A timer may fire a little early. Within this share of an interval before a tick, that tick counts as past."""


def until_tick_s(now_s: float, interval_s: float) -> float:
    """Return the seconds until the clock shows the next multiple of ``interval_s``."""
    if not interval_s:
        return 0.0
    early_s = interval_s * EARLY_SHARE
    return interval_s - (now_s + early_s) % interval_s + early_s


async def next_tick(interval_s: float) -> None:
    """Sleep until the event loop's clock shows the next multiple of ``interval_s``."""
    await asyncio.sleep(until_tick_s(asyncio.get_running_loop().time(), interval_s))


# --- turns ------------------------------------------------------------------------------------------------------------
# Work on many items in several turns of the event loop, so that it does not stall.

AT_ONCE = 500
"""Most items in one turn. If each needs 10 microseconds, the loop is busy for 5 ms."""
SLICE_S = 0.0005
TIMEOUT_S = 0.002
QUIET_S = 0.000_02
"""A turn of the event loop below this duration counts as idle. Some of a request's turns are hardly longer."""
QUIET_TURNS = 3


async def in_turns[T](items: Iterable[T], at_once: int = AT_ONCE) -> AsyncIterator[Sequence[T]]:
    """Yield a snapshot of ``items`` in lists of ``at_once``, and let other tasks run between two lists."""
    present = list(items)
    for start in range(0, len(present), at_once):
        if start:
            await asyncio.sleep(0)
        yield present[start : start + at_once]


async def map_in_turns[T, R](convert: Callable[[T], R], items: Iterable[T], at_once: int = AT_ONCE) -> list[R]:
    """Apply ``convert`` to each item and return the results, yielding to the event loop every ``at_once`` items."""
    return [convert(item) async for some in in_turns(items, at_once) for item in some]


class TurnLimit:
    """Limits the work that concurrent tasks begin in one turn of the event loop. The others wait in their order.

    Without a limit, a thousand short requests that arrive together would block the loop for one long turn.
    """

    def __init__(self, work_max: int) -> None:
        self._work_max = work_max
        self._begun = 0  # in this turn; if it is not 0, ``_next_turn`` is scheduled
        self._waiting: deque[tuple[asyncio.Future[None], Callable[[], int]]] = deque()

    @property
    def is_reached(self) -> bool:
        """Whether further work must wait for the next turn."""
        return self._begun >= self._work_max

    async def admit(self, work: Callable[[], int] = lambda: 1) -> None:
        """Wait until the caller may begin its work. The last work admitted in a turn may exceed the limit.

        ``work`` returns the amount of work, at least 1. It is called after the wait, during which the amount may grow.
        """
        if not self.is_reached:
            self.count(work())
            return
        turn = asyncio.get_running_loop().create_future()
        self._waiting.append((turn, work))
        await turn

    def count(self, work: int) -> None:
        """Add ``work``, at least 1, to the amount begun in this turn of the event loop, without waiting."""
        if not self._begun:
            asyncio.get_running_loop().call_soon(self._next_turn)
        self._begun += work

    def _next_turn(self) -> None:
        self._begun = 0
        while self._waiting and not self.is_reached:
            turn, work = self._waiting.popleft()
            if not turn.done():
                turn.set_result(None)
                self.count(work())
        if self._begun:
            self._begun = self._work_max  # no later task may pass those that were just woken


async def in_slices[T](steps: Iterable[T]) -> AsyncIterator[list[T]]:
    """Run the iterator ``steps`` for SLICE_S at a time, and yield the items of each time slice as a list.

    Between two slices, it waits up to TIMEOUT_S for the event loop to become idle.
    """
    taken: list[T] = []
    until_s = time.perf_counter() + SLICE_S
    for step in steps:
        taken.append(step)
        if time.perf_counter() >= until_s:
            yield taken
            taken = []
            until_s = await _until_idle() + SLICE_S
    yield taken


async def _until_idle() -> float:
    """Wait up to TIMEOUT_S for QUIET_TURNS idle loop iterations in a row. Returns the ``perf_counter`` time."""
    now_s = began_s = time.perf_counter()
    quiet = 0
    while quiet < QUIET_TURNS and now_s < began_s + TIMEOUT_S:
        before_s = now_s
        await asyncio.sleep(0)
        now_s = time.perf_counter()
        quiet = quiet + 1 if now_s < before_s + QUIET_S else 0
    return now_s
