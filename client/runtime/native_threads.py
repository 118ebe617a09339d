"""Provides real operating system threads and locks, even in a program that gevent has monkey-patched.

Under gevent, ``threading.Thread`` is a greenlet in the caller's thread. asyncio knows one running loop for each thread,
so an event loop in a greenlet would make all other greenlets look like coroutines, and Django would refuse their
queries. Heartbeats would also stop while another greenlet computes. So the SDK uses the unpatched originals.
"""

import _queue
import _thread
import asyncio
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Any, ParamSpec, TypeVar

from ottla.common.clock import SystemClock

P = ParamSpec("P")
T = TypeVar("T")

SimpleQueue = _queue.SimpleQueue
"""The queue of the standard library. gevent replaces ``queue.SimpleQueue`` with one for greenlets."""
KEEP_ALIVE_S = 86_400.0


def _original(name: str) -> Any:
    """Return the original of a ``_thread`` function if gevent has patched threading, and otherwise None."""
    monkey = sys.modules.get("gevent.monkey")
    is_patched = monkey is not None and monkey.is_module_patched("threading")
    return monkey.get_original("_thread", name) if monkey is not None and is_patched else None


def is_under_gevent() -> bool:
    """Return whether gevent has patched threading."""
    return _original("allocate_lock") is not None


def native_local() -> Any:
    """Return an object whose attributes belong to the operating system's thread, even under gevent."""
    return (_original("_local") or threading.local)()


def native_lock() -> AbstractContextManager[Any]:
    """Return an OS-level lock, even under gevent. Code that holds it must not wait for a greenlet."""
    return (_original("allocate_lock") or threading.Lock)()


def start_thread(function: Callable[[], object], name: str) -> Callable[[float], object]:
    """Call a function in a new daemon thread. Returns a function that waits for its end, with a timeout in seconds."""
    if (start := _original("start_new_thread")) is None:
        thread = threading.Thread(target=function, name=name, daemon=True)
        thread.start()
        return thread.join
    running = _original("allocate_lock")()
    running.acquire()

    def run() -> None:
        try:
            function()
        finally:
            running.release()

    start(run, ())
    return lambda timeout_s: running.acquire(timeout=timeout_s)


def start_bare_thread(function: Callable[[], object]) -> None:
    """Call a function in a new daemon thread. Unlike ``Thread.start``, this is atomic and takes no lock."""
    (_original("start_new_thread") or _thread.start_new_thread)(function, ())


class SerialCalls:
    """Calls functions in order, in a thread that exists only while there are any. They must not raise."""

    def __init__(self) -> None:
        self.forget()

    def forget(self) -> None:
        """Drop all calls, as a forked process must."""
        self.pending: deque[Callable[[], object]] = deque()  # including the running one
        self._running: Any = native_lock()

    def add(self, function: Callable[[], object]) -> None:
        """Queue a call, without waiting for anything."""
        self.pending.append(function)
        if self._running.acquire(blocking=False):
            try:
                start_bare_thread(self._run)
            except RuntimeError:  # at exit, Python starts no thread
                self._run()

    def _run(self) -> None:
        while True:
            while self.pending:
                self.pending[0]()
                self.pending.popleft()
            self._running.release()
            if not self.pending or not self._running.acquire(blocking=False):
                return


def in_callers_thread[T](finish: Callable[[T], object]) -> Callable[[T], object]:
    """Return a wrapper of ``finish`` that another thread can call, once, to wake a waiter in this thread.

    Without gevent, this is ``finish`` itself. Under gevent the waiter is a greenlet, which only its own thread can
    wake, so the wrapper schedules ``finish`` there. Until then, a dummy timer keeps the hub from raising LoopExit.
    """
    if "gevent.monkey" not in sys.modules or not is_under_gevent():
        return finish
    gevent = sys.modules["gevent"]
    hub_loop = gevent.get_hub().loop
    timer = hub_loop.timer(KEEP_ALIVE_S, KEEP_ALIVE_S)
    timer.start(lambda: None)

    def in_hub(outcome: T) -> None:
        timer.close()
        gevent.spawn(finish, outcome)  # a future's callbacks may block, which the hub must not

    return partial(hub_loop.run_callback_threadsafe, in_hub)


class _ThreadPerCall(ThreadPoolExecutor):
    """The default executor of a client's event loop, which resolves host names and hashes passwords.

    The standard one would use greenlets under gevent, and refuses work during the flush at the program's exit.
    """

    def submit(self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> "Future[T]":
        future: Future[T] = Future()
        finish: Callable[[Callable[[], object]], object] = asyncio.get_running_loop().call_soon_threadsafe

        def call() -> None:
            try:
                outcome = partial(future.set_result, function(*args, **kwargs))
            except BaseException as error:
                outcome = partial(future.set_exception, error)
            with suppress(RuntimeError):  # the loop is closed, and nobody waits
                finish(outcome)

        future.set_running_or_notify_cancel()
        start_thread(call, "ottla-lookup")
        return future


class SteadyClock(SystemClock):
    """A system clock that keeps running when a test replaces ``time.monotonic``, as freezegun does."""

    if hasattr(time, "clock_gettime"):
        monotonic = staticmethod(partial(time.clock_gettime, time.CLOCK_MONOTONIC))  # a send reads it seven times


def install_event_loop(loop: asyncio.AbstractEventLoop) -> asyncio.AbstractEventLoop:
    """Make a new event loop that of the calling thread, which must have been started by ``start_thread``."""
    if isinstance(loop, asyncio.BaseEventLoop):  # uvloop has a clock of its own
        loop.time = SteadyClock().monotonic  # type: ignore[method-assign]
    loop.set_default_executor(_ThreadPerCall())
    asyncio.set_event_loop(loop)
    return loop
