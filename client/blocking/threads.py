"""The threads of the blocking SDK: one for a client's event loop, and one for each consumer with callbacks.

Decision 0013 lists all threads of the SDK.
"""

import asyncio
import contextvars
import functools
import inspect
import os
import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from queue import SimpleQueue
from typing import Any, Concatenate, ParamSpec, TypeVar, cast

from ..errors import OttlaError

P = ParamSpec("P")
T = TypeVar("T")

STOP_TIMEOUT_S = 10.0
CLOSED = "the client is closed."


class LoopThread:
    """An event loop in a daemon thread. The first call starts it, and ``stop`` ends it.

    A fork copies no threads. So in the child process every call raises OTTLA-OTHER-LOOP, unless the first call comes
    after the fork. ``mirrors`` are the objects that use the thread; they drop their records there.
    """

    def __init__(self) -> None:
        self.mirrors: weakref.WeakSet[Any] = weakref.WeakSet()
        self._lost_by_fork = False
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self.stopped = False
        self._starting = threading.Lock()

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The loop, if it runs. This takes no lock, so a signal handler may use it."""
        return self._loop

    def run(self, make: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine in the loop and wait for its result. Ctrl-C cancels it.

        Raises what the coroutine raises, and OTTLA-BLOCKING-IN-LOOP if the calling thread runs an event loop, which
        would be blocked.
        """
        _refuse_in_loop()
        future = self.begin(make)
        try:
            return future.result()
        except BaseException:
            future.cancel()
            raise

    def begin(self, make: Callable[[], Coroutine[Any, Any, T]]) -> "Future[T]":
        """Start a coroutine in the loop, and return its future. Coroutines start in the order of the calls."""
        loop = self._started()
        return asyncio.run_coroutine_threadsafe(make(), loop)

    def call(self, function: Callable[[], T]) -> T:
        """Call a function in the loop's thread and wait for its result."""

        async def work() -> T:
            return function()

        return self.run(work)

    def clean_up(self, make: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Run a coroutine that ends a generator, unless the loop has stopped.

        The garbage collector may close a generator in any thread. In one with an event loop, this does not wait.
        """
        if self.stopped:
            return
        if _is_in_loop():
            self.begin(make)
        else:
            self.run(make)

    def call_soon(self, function: Callable[[], object]) -> None:
        """Schedule a function in the loop's thread, without waiting for it."""
        self._started().call_soon_threadsafe(function)

    def _started(self) -> asyncio.AbstractEventLoop:
        with self._starting:
            if self.stopped:
                raise _created_before_fork() if self._lost_by_fork else OttlaError(CLOSED, code="OTTLA-CLOSED")
            if self._loop is None:
                _started.add(self)
                self._loop = asyncio.new_event_loop()
                self._thread = threading.Thread(target=self._run, args=(self._loop,), name="ottla-client", daemon=True)
                self._thread.start()
            return self._loop

    @staticmethod
    def _run(loop: asyncio.AbstractEventLoop) -> None:
        asyncio.set_event_loop(loop)
        try:
            loop.run_forever()
        finally:
            for task in (left := asyncio.all_tasks(loop)):
                task.cancel()
            if left:
                loop.run_until_complete(asyncio.wait(left, timeout=STOP_TIMEOUT_S / 2))
            # A closed TLS connection keeps its socket until the peer's close_notify arrives. No public call lists
            # these.
            for transport in list(getattr(loop, "_transports", {}).values()):
                transport.abort()
            loop.run_until_complete(loop.shutdown_asyncgens())
            loop.close()

    def lose_thread(self) -> None:
        """Note in a forked process that the thread is missing."""
        self._starting = threading.Lock()  # another thread may have held the old one
        if not self.stopped:
            self.stopped = self._lost_by_fork = True
            for mirror in list(self.mirrors):
                mirror._drop_ahead()

    def stop(self) -> None:
        """End the loop and its thread. Idempotent."""
        with self._starting:
            self.stopped = True
            loop, self._loop = self._loop, None
        if loop is not None and self._thread is not None:
            loop.call_soon_threadsafe(loop.stop)
            self._thread.join(STOP_TIMEOUT_S)


_started: "weakref.WeakSet[LoopThread]" = weakref.WeakSet()


def _after_fork() -> None:
    for background in list(_started):
        background.lose_thread()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


def _created_before_fork() -> OttlaError:
    return OttlaError(
        "this client was first used in another process, before a fork.",
        code="OTTLA-OTHER-LOOP",
        hint="Call ottla.client.sync.connect in the new process. With gunicorn --preload, do it in post_fork.",
    )


class CallbackThread:
    """A daemon thread that runs a consumer's callbacks one after the other.

    The callbacks may block and use the blocking SDK, since the event loop keeps running. The first call starts the
    thread, and ``stop`` ends it.
    """

    def __init__(self) -> None:
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread: threading.Thread | None = None
        self._starting = threading.Lock()
        self._stopped = False
        self._turn: asyncio.Lock | None = None
        self._running: asyncio.Future[_Outcome] | None = None  # the current call, even if its caller was cancelled

    def wrapped(self, function: Callable[P, Any]) -> Callable[P, Awaitable[Any]]:
        """Wrap a function as an async one that runs in the thread. If it returns an awaitable, the loop awaits it."""

        async def call(*args: P.args, **kwargs: P.kwargs) -> Any:
            response = await self._call(functools.partial(function, *args, **kwargs))
            return await response if inspect.isawaitable(response) else response

        return call

    async def _call(self, function: Callable[[], Any]) -> Any:
        """Call a function in the thread, after all earlier calls. If cancelled, this does not wait for the function."""
        self._turn = self._turn or asyncio.Lock()
        async with self._turn:
            while self._running is not None:
                await asyncio.wait([self._running])
            running = self._running = asyncio.get_running_loop().create_future()
            try:
                context = contextvars.copy_context()
                self._put(lambda: self._work(lambda: context.run(function), running))
            except BaseException:
                self._running = None
                raise
            response, error = await asyncio.shield(running)
        if error is not None:
            raise error
        return response

    def _work(self, function: Callable[[], Any], running: "asyncio.Future[_Outcome]") -> None:
        outcome: _Outcome = None, None
        try:
            outcome = function(), None
        except Exception as error:
            outcome = None, error
        except BaseException as error:  # it would end the event loop
            outcome = None, RuntimeError(f"{type(error).__name__} in a thread of the SDK")
            outcome[1].__cause__ = error
        with suppress(RuntimeError):  # the loop was closed meanwhile
            running.get_loop().call_soon_threadsafe(self._done, running, outcome)

    def _done(self, running: "asyncio.Future[_Outcome]", outcome: "_Outcome") -> None:
        self._running = None
        running.set_result(outcome)

    def _put(self, work: Callable[[], None]) -> None:
        with self._starting:
            if self._stopped:
                raise OttlaError("the consumer is closed.", code="OTTLA-CLOSED")
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="ottla-callbacks", daemon=True)
                self._thread.start()
            self._calls.put(work)

    def _run(self) -> None:
        while (work := self._calls.get()) is not None:
            work()

    def refuse_inside(self, what: str) -> None:
        """Raise OTTLA-IN-CALLBACK if a callback is the caller, since ``what`` would wait for that callback for ever."""
        if threading.current_thread() is self._thread:
            raise OttlaError(
                f"a callback of a consumer cannot {what}, which waits for the callback.",
                code="OTTLA-IN-CALLBACK",
                hint="Do it in the loop over the records, once the callback has returned.",
            )

    def stop(self) -> None:
        """End the thread after its current function, without waiting for that. Idempotent."""
        with self._starting:
            thread = None if self._stopped else self._thread
            self._stopped = True
        if thread is not None:
            self._calls.put(None)
            if self._running is None:
                thread.join(STOP_TIMEOUT_S)


_Outcome = tuple[Any, Exception | None]


def _is_in_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def _refuse_in_loop() -> None:
    if not _is_in_loop():
        return
    raise OttlaError(
        "the blocking SDK was called from a coroutine, whose event loop it would block.",
        code="OTTLA-BLOCKING-IN-LOOP",
        hint="Use ottla.client instead, or a thread: await asyncio.to_thread(...).",
    )


def blocking(method: Callable[Concatenate[Any, P], Awaitable[T]]) -> Callable[Concatenate[Any, P], T]:
    """Make the blocking version of an async method, for a subclass of BlockingWrapper."""
    name = method.__name__

    def call(self: Any, *args: P.args, **kwargs: P.kwargs) -> T:
        async def work() -> T:
            found: T = await getattr(self._inner, name)(*args, **kwargs)
            return found

        background: LoopThread = self._background
        return background.run(work)

    return cast("Callable[Concatenate[Any, P], T]", functools.wraps(method)(call))


def forwarded(method: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]:
    """Wrap a synchronous method so that it runs in the event loop's thread, for a subclass of BlockingWrapper."""
    name = method.__name__

    def call(self: Any, *args: P.args, **kwargs: P.kwargs) -> T:
        background: LoopThread = self._background
        found: T = background.call(lambda: getattr(self._inner, name)(*args, **kwargs))
        return found

    return cast("Callable[Concatenate[Any, P], T]", functools.wraps(method)(call))
