"""How the runners of consumers, queues and Streams stop: at ``stop()``, from any thread, or at SIGTERM.

No new call begins once a Stop is requested. The running calls have a grace period, and are then cancelled. The runner
commits what has finished.

Without a handler, SIGTERM would end the process in the middle of its work. This module's handler stops the workers
first, and ``run`` returns. But the program may not expect that: it may call ``run`` in a loop, or have other tasks or
threads that never end. So two mechanisms make sure that the process still ends:

* A later ``run`` raises SystemExit, once the other workers have finished.
* A thread ends the process EXIT_S after the last worker has finished, or if a ``run`` overstays its grace period, as
  it does while a handler blocks the event loop.
"""

import asyncio
import logging
import os
import signal
import time
import weakref
from collections.abc import Callable, Coroutine, Iterable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from contextvars import ContextVar
from math import inf
from typing import Any

from ottla.common.durations import Duration, seconds_from_zero

from .cleanup import despite_cancellation
from .native_threads import start_thread
from .signals import has_stoppable_workers, is_main_thread, is_sigterm_unhandled, stopped_by_sigterm

log = logging.getLogger("ottla.client")

GRACE_S = 25.0
"""Kubernetes kills a process 30 s after SIGTERM, so the finished work is committed before that."""
CANCEL_S = 6.0
"""How long handlers have to clean up after their cancellation."""
EXIT_S = 5.0
"""How long a program has to close its clients. With the default grace period, that is within Kubernetes' 30 s."""
CHECK_S = 0.05
EXIT_CODE = 128 + signal.SIGTERM

worker_task: ContextVar[weakref.ref[object] | None] = ContextVar("ottla_worker_task", default=None)
"""The task that calls a runner's handler. The tasks that the handler starts inherit this."""


def grace_of(grace_s: Duration) -> float:
    """Return a grace period, which may be 0, in seconds. Raises ConfigError."""
    return seconds_from_zero("grace_s", grace_s)


class Stop:
    """The stop of one run. Its workers check ``is_requested`` before each call.

    ``request`` sets that at once, even if the event loop is blocked. The grace period begins in the loop.
    """

    def __init__(self, grace_s: float) -> None:
        self.is_requested = False
        self.requested = asyncio.Event()
        self._expired = asyncio.Event()
        self.abandoned = 0  # workers that have outlasted their cancellation
        self._grace_s = grace_s
        self._loop: asyncio.AbstractEventLoop | None = None
        self._deadline: asyncio.Handle | None = None
        self._deadline_s = inf  # uvloop's handle of a time that has passed has no when()
        self._is_cancelled = False
        self._caller: tuple[asyncio.Task[Any], int] | None = None  # of ``supervise``, and its earlier cancellations
        _stops.add(self)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Bind this to the running event loop for the duration of the block."""
        self._loop = asyncio.get_running_loop()
        if self.is_requested:
            self._begin(None)
        try:
            yield
        finally:
            self.is_requested, self._loop = True, None
            if self._deadline is not None:
                self._deadline.cancel()

    def request(self, grace_s: float | None = None) -> None:
        """Begin no new call. ``grace_s`` replaces the grace period, but cannot extend one that has begun.

        Any thread or signal handler may call this.
        """
        self.is_requested = True
        if (loop := self._loop) is not None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(self._begin, grace_s)

    def _begin(self, grace_s: float | None) -> None:
        if self._loop is None or (grace_s is None and self.requested.is_set()):
            return
        self.requested.set()
        if (at_s := self._loop.time() + (self._grace_s if grace_s is None else grace_s)) < self._deadline_s:
            self._deadline_s = at_s
            if self._deadline is not None:
                self._deadline.cancel()
            self._deadline = self._loop.call_at(at_s, self._expired.set)

    async def until_expired(self) -> None:
        """Wait for the end of the grace period."""
        await self._expired.wait()

    def cancel(self) -> None:
        """End the run without a grace period. Call this in the event loop."""
        self.is_requested = self._is_cancelled = True
        self._expired.set()

    @property
    def is_cancelled(self) -> bool:
        """Whether the run is cancelling its workers, or is being cancelled itself."""
        return self._is_cancelled or (self._caller is not None and self._caller[0].cancelling() > self._caller[1])

    async def supervise(self, workers: Iterable[Coroutine[Any, Any, object]]) -> None:
        """Run the workers as tasks until all have ended, or cancel them at the end of the grace period."""
        caller = asyncio.current_task()
        assert caller is not None
        self._caller = caller, caller.cancelling()
        tasks = [asyncio.create_task(worker, name="ottla-handler") for worker in workers]
        expiry = asyncio.ensure_future(self.until_expired())
        either: list[asyncio.Future[Any]] = [asyncio.gather(*tasks, return_exceptions=True), expiry]
        try:
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
        finally:
            expiry.cancel()
            if left := [task for task in tasks if not task.done()]:
                self.cancel()
                for task in left:
                    task.cancel()
                await despite_cancellation(self._until_ended(left))

    async def _until_ended(self, tasks: "list[asyncio.Task[object]]") -> None:
        _, left = await asyncio.wait(tasks, timeout=CANCEL_S)
        self.abandoned += len(left)
        if left:
            log.warning("%d handlers have not ended %g s after their cancellation.", len(left), CANCEL_S)


_stops: "weakref.WeakSet[Stop]" = weakref.WeakSet()


def _after_fork() -> None:
    """Keep a child that a handler has forked from calling the handler again, if it returns."""
    for stop in _stops:
        stop.is_requested = True
    _termination.in_threads.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


# --- SIGTERM ----------------------------------------------------------------------------------------------------------


class _Termination:
    """Ends the process after SIGTERM, once its workers have finished or overstayed their grace period."""

    def __init__(self) -> None:
        self._pid: int | None = None  # a forked process has not got the signal
        self.deadlines_s: dict[object, float] = {}  # of the calls of ``run`` that have not returned
        self.in_threads: list[Callable[[float | None], None]] = []  # stop the runs of threads, which get no signal

    @property
    def has_begun(self) -> bool:
        return self._pid == os.getpid()

    @property
    def has_workers(self) -> bool:
        return bool(self.in_threads) or has_stoppable_workers()

    def begin(self) -> None:
        if not self.has_begun:
            self._pid = os.getpid()
            for stop in self.in_threads.copy():
                stop(None)
            start_thread(self._enforce, "ottla-sigterm")

    @contextmanager
    def following(self, stop: Callable[[float | None], None]) -> Iterator[None]:
        """Call ``stop`` if the termination begins during the block."""
        self.in_threads.append(stop)
        try:
            if self.has_begun:
                stop(None)
            yield
        finally:
            with suppress(ValueError):  # the process was forked
                self.in_threads.remove(stop)

    def _enforce(self) -> None:
        exit_s = time.monotonic() + EXIT_S
        while time.monotonic() < min([exit_s, *self.deadlines_s.copy().values()]):
            time.sleep(CHECK_S)
            if self.has_workers:
                exit_s = time.monotonic() + EXIT_S
        log.info("SIGTERM ends the program. To end it yourself, pass stop_on_sigterm=True to run().")
        if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            signal.raise_signal(signal.SIGTERM)
        os._exit(EXIT_CODE)  # only the main thread can remove a handler, and process 1 ignores the signal


_termination = _Termination()


def _is_terminating(wanted: bool | None) -> bool:
    """Return whether SIGTERM forbids a new ``run``. ``wanted`` is that call's ``stop_on_sigterm``."""
    return wanted is None and _termination.has_begun and is_sigterm_unhandled()


async def let_others_finish(wanted: bool | None) -> None:
    """After SIGTERM, wait for the running workers, so that a new ``run``'s SystemExit does not cancel their calls."""
    while _is_terminating(wanted) and _termination.has_workers:  # noqa: ASYNC110
        await asyncio.sleep(CHECK_S)


@contextmanager
def finishing_at_sigterm(wanted: bool | None, stop: Callable[[float | None], None], grace_s: float) -> Iterator[None]:
    """Make SIGTERM call ``stop`` during the block, if ``wanted``, which is ``stop_on_sigterm`` of ``run``.

    With None, this applies only if the program has no SIGTERM handler, and the signal then also ends the process.
    Only the main thread can handle a signal, so a run in another thread stops when one in the main thread does.
    """
    if _is_terminating(wanted):
        raise SystemExit(EXIT_CODE)
    if wanted is not None or not is_sigterm_unhandled():
        with stopped_by_sigterm(stop) if wanted else nullcontext():
            yield
        return

    def on_signal(seconds: float | None) -> None:
        stop(seconds)
        left_s = grace_s if seconds is None else seconds
        _termination.deadlines_s[on_signal] = time.monotonic() + left_s + CANCEL_S + EXIT_S
        _termination.begin()

    try:
        with stopped_by_sigterm(on_signal) if is_main_thread() else _termination.following(on_signal):
            yield
    finally:
        _termination.deadlines_s.pop(on_signal, None)
