"""The background work of a worker, such as the periodic functions of ``App.every``.

Periods begin at multiples of their length since 1970. With ``once``, the chosen worker claims a period before it calls
the function, by a compare-and-set of the function's ``LastPeriod``. So two workers that both take themselves for the
chosen one make one call, and the next worker sees whether the present period has had its call:

* "running": the call has begun. It is not repeated, even if its worker is killed.
* "ended": the call has returned or failed, or the period was under way at the function's first start.
* "cancelled": a worker that stopped has cancelled the call, so the next one makes it again.
"""

import asyncio
import inspect
import logging
import time
import uuid
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import AsyncExitStack
from typing import Any, Literal, NamedTuple, Protocol

import msgspec

from ottla.client import OttlaError
from ottla.common.tasks import cancel_and_wait, wait_at_most

from ..errors import StepFailed
from .watermarks import AHEAD_MS

log = logging.getLogger("ottla.streams")

GRACE_S = 3.0
"""How long a worker that stops waits for a call with ``once``."""
HAND_OVER_S = 2.0
"""How long it then tries to store that it has cancelled the call."""
POLL_S = 5.0
"""How often the chosen worker checks whether another one has cancelled the call of the present period."""
CallState = Literal["running", "ended", "cancelled"]


class Schedule(NamedTuple):
    """A function and how often to call it. With ``once``, it runs on only one of the application's workers."""

    function: Callable[[], Awaitable[None] | None]
    every_ms: int
    once: bool

    @property
    def name(self) -> str:
        """The name of the function, which is the same in all processes."""
        function = getattr(self.function, "func", self.function)  # of a partial
        return str(getattr(function, "__qualname__", type(function).__qualname__))

    def start_of(self, time_ms: int) -> int:
        """Return the start of the period that contains a time."""
        return time_ms - time_ms % self.every_ms

    async def call(self) -> None:
        """Call the function. Raises OTTLA-STEP-FAILED if it fails."""
        try:
            response = self.function()
            if inspect.isawaitable(response):
                await response
        except Exception as error:
            raise OttlaError(
                f"{self.name}, which runs regularly, failed: {type(error).__name__}: {error}.", code=StepFailed.code
            ) from error


class LastPeriod(msgspec.Struct, frozen=True):
    """The newest period of a function that a worker has claimed. ``version`` counts the changes."""

    version: int
    start_ms: int
    state: CallState
    worker: str


def accept(known: dict[str, LastPeriod], name: str, period: LastPeriod) -> LastPeriod:
    """Put a period into ``known`` if it is the first of its version. Returns the one that ``known`` has then."""
    if name not in known or period.version > known[name].version:
        known[name] = period
    return known[name]


class Periods(Protocol):
    """The last period of each function, which all workers share."""

    async def read(self, name: str) -> LastPeriod | None:
        """Return the last period of a function, or None before its first start."""

    async def replace(self, name: str, period: LastPeriod) -> LastPeriod:
        """Store a period by the rule of ``accept``, and return the stored one."""


class Scheduler:
    """Runs the periodic functions of one worker. Those with ``once`` run while ``is_chosen`` returns True."""

    def __init__(
        self, schedules: Sequence[Schedule], periods: Periods, now_ms: Callable[[], int], is_chosen: Callable[[], bool]
    ) -> None:
        self._schedules = schedules
        self._periods = periods
        self._now_ms = now_ms
        self._is_chosen = is_chosen
        self._worker = uuid.uuid4().hex
        self._assigned = asyncio.Event()
        self.grace_s = GRACE_S

    def note_assignment(self) -> None:
        """Note that the worker has got tasks, and so may be the chosen one now."""
        self._assigned.set()
        self._assigned = asyncio.Event()

    def runs(self) -> list[Coroutine[Any, Any, None]]:
        """Return a coroutine for each function, which runs until it is cancelled or raises OTTLA-STEP-FAILED."""
        runs = [self._run_everywhere(schedule) for schedule in self._schedules if not schedule.once]
        seen: Counter[str] = Counter()
        for schedule in self._schedules:
            if schedule.once:
                name = schedule.name
                seen[name] += 1
                runs.append(self._run_once(schedule, name if seen[name] == 1 else f"{name} ({seen[name]})"))
        return runs

    async def _run_everywhere(self, schedule: Schedule) -> None:
        while True:
            now_ms = self._now_ms()
            next_ms = schedule.start_of(now_ms) + schedule.every_ms
            await asyncio.sleep((next_ms - now_ms) / 1000)
            while 0 < (early_ms := next_ms - self._now_ms()) <= schedule.every_ms:  # noqa: ASYNC110 - woken early
                await asyncio.sleep(early_ms / 1000)
            await schedule.call()

    async def _run_once(self, schedule: Schedule, name: str) -> None:
        last: LastPeriod | None = None
        while True:
            assigned = self._assigned
            if not self._is_chosen():
                await assigned.wait()
                last = None
                continue
            last = last or await self._take_over(name)
            now_ms = self._now_ms()
            start_ms = schedule.start_of(now_ms)
            if last is None or last.start_ms > now_ms + AHEAD_MS:
                if last is not None:
                    log.warning("The last period of %s is far ahead of this worker's clock, and is ignored.", name)
                last = await self._periods.replace(name, self._after(last, start_ms, "ended"))
            elif start_ms > last.start_ms or last.state == "cancelled":
                last = await self._with_grace(self._claim_and_call(schedule, name, last, max(start_ms, last.start_ms)))
            else:
                wait_s = (start_ms + schedule.every_ms - now_ms) / 1000
                await wait_at_most(min(wait_s, POLL_S) if last.state == "running" else wait_s, assigned.wait())
                if last.state == "running":
                    last = await self._periods.read(name)
                elif assigned.is_set():
                    last = None

    async def _take_over(self, name: str) -> LastPeriod | None:
        last = await self._periods.read(name)
        if last is not None and last.state == "running":
            log.warning(
                "The call of %s for the period that began at %d has not ended. Either another worker still runs it, or "
                "that worker was killed. It is not repeated.",
                *(name, last.start_ms),
            )
        return last

    def _after(self, last: LastPeriod | None, start_ms: int, state: CallState) -> LastPeriod:
        return LastPeriod(1 if last is None else last.version + 1, start_ms, state, self._worker)

    async def _with_grace(self, work: Coroutine[Any, Any, LastPeriod]) -> LastPeriod:
        """Await ``work``. A cancellation reaches it only after ``grace_s``."""
        task = asyncio.create_task(work)
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            task.add_done_callback(_log_failure)
            await asyncio.wait([task], timeout=self.grace_s)
            raise
        finally:
            await cancel_and_wait(task)
        return task.result()

    async def _claim_and_call(self, schedule: Schedule, name: str, last: LastPeriod, start_ms: int) -> LastPeriod:
        """Call the function, unless another worker has replaced ``last``. Returns the last period afterwards."""
        claim = self._after(last, start_ms, "running")
        if (stored := await self._periods.replace(name, claim)) != claim:
            return stored
        if (missed := (start_ms - last.start_ms) // schedule.every_ms - 1) > 0:
            log.warning("%s is called once for several periods. Periods without a call of their own: %d.", name, missed)
        try:
            await schedule.call()
        except (OttlaError, asyncio.CancelledError) as error:
            # A failed call is not repeated, since it would stop each worker in turn.
            state: CallState = "ended" if isinstance(error, OttlaError) else "cancelled"
            await wait_at_most(HAND_OVER_S, self._periods.replace(name, self._after(claim, start_ms, state)))
            raise
        return await self._periods.replace(name, self._after(claim, start_ms, "ended"))


def run_beside(work: Coroutine[Any, Any, None], opened: AsyncExitStack) -> None:
    """Run ``work`` as a background task until the exit stack ``opened`` closes. If it fails, that is only logged."""
    task = asyncio.create_task(work)
    task.add_done_callback(_log_failure)

    async def end() -> None:
        task.cancel()
        await asyncio.wait([task])

    opened.push_async_callback(end)


def _log_failure(task: "asyncio.Task[Any]") -> None:
    if not task.cancelled() and (error := task.exception()) is not None:
        log.error("A part of the worker has failed.", exc_info=error)


async def run_together(main: Coroutine[Any, Any, None], others: Iterable[Coroutine[Any, Any, None]]) -> None:
    """Run the coroutines until the first one ends. Then cancel the others, and raise the first one's error, if any."""
    tasks = [asyncio.create_task(each) for each in (main, *others)]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        ended = [task for task in tasks if task.done()]
    finally:
        await cancel_and_wait(*tasks)
    for task in ended:
        task.result()


def wall_clock_ms() -> int:
    """Return the time in milliseconds since 1970."""
    return time.time_ns() // 1_000_000
