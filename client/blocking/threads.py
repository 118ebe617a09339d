"""The threads of the blocking SDK: one for a client's event loop, and one for each consumer with callbacks.

Ctrl-C may end a caller at any point, and a signal handler may call the SDK at any point. So the event loop waits for no
lock that a caller takes (futures.py, deferred_logs.py), and a call relies on no other call to wake or to start it.

Decision 0013 lists all threads of the SDK.
"""

import asyncio
import atexit
import builtins
import contextvars
import functools
import inspect
import logging
import os
import sys
import threading
import weakref
from _thread import RLock
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from types import FrameType
from typing import Any, Concatenate, ParamSpec, TypeVar, cast

from ..errors import OttlaError
from ..runtime.native_threads import (
    SimpleQueue,
    install_event_loop,
    native_lock,
    start_bare_thread,
    start_thread,
)
from ..runtime.signals import flush_at_sigterm
from .deferred_logs import defer_logs, to_stderr, wait_for_logs
from .event_loop import DirectLoop, create_loop
from .futures import CANCELLED, CallFuture, wait_for_callbacks

log = logging.getLogger("ottla.client")

P = ParamSpec("P")
T = TypeVar("T")

STOP_TIMEOUT_S = 10.0
CLOSED = "the client is closed."


class LoopThread:
    """An event loop in a daemon thread. The first call starts it, and ``stop`` ends it.

    A fork copies no threads, so if the loop was started before a fork, calls in the child raise OTTLA-OTHER-LOOP.
    ``mirrors`` are the blocking wrappers that use the thread. They are notified of a fork and of exit.
    """

    def __init__(self) -> None:
        self.mirrors: weakref.WeakSet[Any] = weakref.WeakSet()
        self._lost_by_fork = False
        self._loop: asyncio.AbstractEventLoop | None = None
        self._join: Callable[[float], object] | None = None
        self.stopped = False
        self._starting = RLock()  # taken by callers; a signal handler's own thread may hold it
        self._creating = native_lock()  # taken by the threads that they start
        self._calls: set[_LoopCall[Any]] = set()  # the unfinished ones
        self.due: dict[Callable[[], None], None] = {}
        """The functions that ``call_once`` has scheduled. A lookup here tells any thread that a call will follow."""
        self.wake_up: Callable[[], object] | None = None
        """If the running loop has one, the fastest way to make it call the functions in ``due``. Raises OSError."""
        _instances.add(self)

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The loop, if it runs. This takes no lock, so a signal handler may use it."""
        return self._loop

    def run(self, make: Callable[[], Awaitable[T]], timeout_s: float | None = None) -> T:
        """Run the coroutine ``make()`` in the loop and wait for its result. Ctrl-C or the timeout cancels it.

        Raises what the coroutine raises, TimeoutError, and OTTLA-BLOCKING-IN-LOOP if the caller is a coroutine.
        """
        self.check_caller()
        call = _LoopCall(make)
        try:
            self._submit(call)
            call.exception(timeout_s)
            wait_for_callbacks(timeout_s)
            return call.result()
        except BaseException:
            call.cancel()
            raise
        finally:
            wait_for_logs()

    def receive(self, make: Callable[[], Awaitable[T]], give_back: Callable[[T], object]) -> T:
        """Like ``run``, but if Ctrl-C keeps the result from the caller, pass it to ``give_back`` in the loop.

        Return or yield the result without a further call: Python handles signals at calls, but not at returns.
        """
        results: list[T] = []
        is_abandoned = False

        async def work() -> T:
            results.append(result := await make())
            if is_abandoned:
                abandon()
            return result

        def abandon() -> None:
            nonlocal is_abandoned
            is_abandoned = True
            if results:
                give_back(results.pop())

        try:
            return self.run(work)
        except BaseException:
            with suppress(OttlaError):  # the client is closed
                self.call_soon(abandon)
            raise

    def is_caller(self) -> bool:
        """Whether the current code runs inside this event loop, as a partitioner does."""
        return asyncio._get_running_loop() is self._loop is not None

    def check_caller(self) -> None:
        """Raise OTTLA-BLOCKING-IN-LOOP if the caller is a coroutine, or runs in this thread's event loop."""
        if (running := asyncio._get_running_loop()) is not None:
            _check_blocking(is_own_loop=running is self._loop)

    def begin(self, make: Callable[[], Awaitable[T]]) -> "Future[T]":
        """Start a coroutine in the loop, and return its future. Coroutines start in the order of the calls."""
        call = _LoopCall(make)
        self._submit(call)
        return call

    def _submit(self, call: "_LoopCall[Any]") -> None:
        call.loop = self._started()
        self._calls.add(call)
        self.call_soon(functools.partial(self._begin_call, call))

    def _begin_call(self, call: "_LoopCall[Any]") -> None:
        self._call_due()
        call.begin(self._calls.discard)

    def call(self, function: Callable[[], T]) -> T:
        """Call a function in the loop's thread and wait for its result."""

        async def work() -> T:
            return function()

        return self.run(work)

    def call_without_starting(self, function: Callable[[], T]) -> T:
        """Call a function in the loop's thread, or directly if that thread has not been started.

        So a module that creates a producer starts no thread in a process that will fork.
        """
        with self._starting:
            if self._loop is None and not self.stopped:
                return function()
        return self.call(function)

    def clean_up(self, make: Callable[[], Coroutine[Any, Any, object]]) -> None:
        """Run the cleanup coroutine of a generator that is being closed, unless the loop has stopped.

        The garbage collector may close a generator in any thread. In one with an event loop, this does not wait.
        """
        if self.stopped:
            return
        if asyncio._get_running_loop() is not None:
            self.begin(make)
        else:
            self.run(make)

    def call_soon(self, function: Callable[[], object]) -> None:
        loop = self._loop or self._started()
        try:
            loop.call_soon_threadsafe(function)
        except RuntimeError:
            if not loop.is_closed():
                raise
            raise OttlaError(CLOSED, code="OTTLA-CLOSED") from None

    def call_once(self, function: Callable[[], None]) -> None:
        """Run ``function`` in the loop before any coroutine that is submitted later, once for all calls until then."""
        try:
            self.due[function] = None
            self.call_soon(self._call_due)
        except BaseException:
            try:
                self.call_soon(self._call_due)  # after Ctrl-C, since other callers may have seen it in ``due``
            except Exception:
                self.due.pop(function, None)
            raise

    def _call_due(self) -> None:
        for function in list(self.due):
            self.due.pop(function, None)
            function()

    def _started(self) -> asyncio.AbstractEventLoop:
        while (loop := self._loop) is None:
            if self.stopped:
                raise _created_before_fork() if self._lost_by_fork else OttlaError(CLOSED, code="OTTLA-CLOSED")
            _watch_exit(os.getpid())
            failure: SimpleQueue[Exception | None] = SimpleQueue()
            with self._starting:
                start_bare_thread(functools.partial(self._start, failure.put))
                if (error := failure.get()) is not None:
                    raise error
        return loop

    def _start(self, report: Callable[[Exception | None], None]) -> None:
        """Start the loop unless it runs. This has a thread of its own, where no signal handler can interrupt it."""
        created: SimpleQueue[asyncio.AbstractEventLoop | Exception] = SimpleQueue()
        try:
            with self._creating:
                if self._loop is None and not self.stopped:
                    self._join = start_thread(functools.partial(self._run, created.put), "ottla-client")
                    if isinstance(loop := created.get(), Exception):
                        raise loop
                    self._loop = loop
                    self.wake_up = loop.wake_up if isinstance(loop, DirectLoop) else None
            if self.stopped:
                self.stop()
        except Exception as error:
            report(error)
        else:
            report(None)

    def _run(self, publish: Callable[[asyncio.AbstractEventLoop | Exception], None]) -> None:
        defer_logs()
        try:  # in this thread, because gevent binds a selector to the thread that creates it
            loop = install_event_loop(create_loop(self._call_due))
        except Exception as error:
            publish(error)
            return
        publish(loop)
        try:
            _run_loop(loop)
        finally:  # for calls that have raced with ``stop``
            self.due.clear()
            for call in self._calls.copy():
                call.settle(OttlaError(CLOSED, code="OTTLA-CLOSED"))
            for mirror in list(self.mirrors):
                mirror._after_stop(OttlaError(CLOSED, code="OTTLA-CLOSED"))

    def lose_thread(self) -> None:
        """Handle a fork in the child, which has no copy of the thread: a loop that was running counts as stopped."""
        self._starting, self._creating = RLock(), native_lock()  # other threads may have held the old ones
        self.due.clear()
        self.wake_up = None
        if self._loop is not None:
            self.stopped = self._lost_by_fork = True
            _inherited.append((self._loop, [mirror._inner for mirror in self.mirrors]))
            self._loop = None
            for mirror in list(self.mirrors):
                mirror._after_fork()

    def stop(self) -> None:
        """End the loop and its thread. Idempotent."""
        self.stopped, self.wake_up = True, None
        loop, self._loop = self._loop, None
        if loop is not None and self._join is not None:
            with suppress(RuntimeError):  # another call has stopped it
                loop.call_soon_threadsafe(self._stop_loop, loop)
            self._join(STOP_TIMEOUT_S)
            wait_for_logs()

    def _stop_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        loop.stop()
        self._call_due()
        for mirror in list(self.mirrors):
            mirror._before_stop()


def _run_loop(loop: asyncio.AbstractEventLoop) -> None:
    try:
        loop.run_forever()
    finally:
        for task in (left := asyncio.all_tasks(loop)):
            task.cancel()
        if left:
            loop.run_until_complete(asyncio.wait(left, timeout=STOP_TIMEOUT_S / 2))
        # A closed TLS connection keeps its socket until the peer's close_notify arrives. No public call lists these.
        for transport in list(getattr(loop, "_transports", {}).values()):
            transport.abort()
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()


class _LoopCall(CallFuture[T]):
    """The future of the coroutine ``make()``. Cancelling it cancels the task."""

    loop: asyncio.AbstractEventLoop | None = None
    _task: "asyncio.Task[T] | None" = None

    def __init__(self, make: Callable[[], Awaitable[T]]) -> None:
        self._work = [make]  # emptied, so that the future keeps no consumer alive

    def begin(self, on_done: "Callable[[_LoopCall[T]], None]") -> None:
        def finish(task: "asyncio.Task[T]") -> None:
            on_done(self)
            error = CANCELLED if task.cancelled() else task.exception()
            self.settle(task.result() if error is None else error)

        assert self.loop is not None
        self._task = self.loop.create_task(_awaited(self._work.pop()))
        self._task.add_done_callback(finish)

    def _note_cancelled(self) -> None:
        if self.loop is not None:
            with suppress(RuntimeError):  # the loop is closed
                self.loop.call_soon_threadsafe(lambda: self._task and self._task.cancel())


async def _awaited[T](make: Callable[[], Awaitable[T]]) -> T:
    return await make()


# --- forks and exit ---------------------------------------------------------------------------------------------------

_instances: "weakref.WeakSet[LoopThread]" = weakref.WeakSet()
_inherited: list[object] = []
"""The parent's loops and objects in a forked process. Freeing them would run their clean-up on the parent's sockets."""


def _after_fork() -> None:
    for background in list(_instances):
        background.lose_thread()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


@functools.cache
def _watch_exit(process: int) -> None:
    """Register ``_before_exit``, so that it runs before the exit handlers that the program has registered so far.

    ``process`` is only the key of the cache, so that a forked process registers it again.
    """
    atexit.register(_before_exit)
    if (multiprocessing := sys.modules.get("multiprocessing.util")) is not None:
        multiprocessing.Finalize(None, _before_exit, exitpriority=0)  # its forked processes skip ``atexit``


def flush_if_terminated() -> None:
    """In a ``multiprocessing`` child, have SIGTERM flush the producers, since a pool ends its workers that way."""
    if (multiprocessing := sys.modules.get("multiprocessing")) is not None and multiprocessing.parent_process():
        flush_at_sigterm(_before_exit)


def _before_exit() -> None:
    wait_for_logs()
    for background in list(_instances):
        for mirror in [] if background.loop is None else list(background.mirrors):
            mirror._before_exit()


has_exited: list[bool] = []
"""Not empty once the last flush at exit is over. Older exit handlers, such as that of ``logging``, may still send."""


@atexit.register
def _after_exit_handlers() -> None:
    """Flush the records that the program's exit handlers have sent, if they were registered after this one."""
    _before_exit()
    has_exited.append(True)
    log.addFilter(to_stderr)  # the process may end before another thread has called the handlers


def _created_before_fork() -> OttlaError:
    return OttlaError(
        "this consumer, queue, table, transaction or future was created in another process, before a fork.",
        code="OTTLA-OTHER-LOOP",
        hint="Create it in the new process. The client and its producers work there as they are.",
    )


# --- callbacks --------------------------------------------------------------------------------------------------------


class CallbackThread:
    """A daemon thread that runs a consumer's callbacks one after the other.

    The callbacks may block and use the blocking SDK, since the event loop keeps running. The first call starts the
    thread, and ``stop`` ends it.
    """

    def __init__(self) -> None:
        self._calls: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._thread: threading.Thread | None = None
        self._join: Callable[[float], object] | None = None
        self._stopped = False
        self._turn: asyncio.Lock | None = None
        self._running: asyncio.Future[_Outcome] | None = None  # the current call, even if its caller was cancelled

    def wrapped(self, function: Callable[P, Any]) -> Callable[P, Awaitable[Any]]:
        """Return an async wrapper that runs ``function`` in this thread. An awaitable result is awaited in the loop."""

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
        if not self._stopped:
            self._join = self._join or start_thread(self._run, "ottla-callbacks")
            self._calls.put(work)
        if self._stopped:  # also if it was stopped meanwhile, since the thread may end before this work
            raise OttlaError("the consumer is closed.", code="OTTLA-CLOSED")

    def _run(self) -> None:
        self._thread = threading.current_thread()
        while (work := self._calls.get()) is not None:
            work()

    def refuse_inside(self, what: str) -> None:
        """Raise OTTLA-IN-CALLBACK if called from a callback. ``what`` names the action that would deadlock."""
        if threading.current_thread() is self._thread:
            raise OttlaError(
                f"a callback of a consumer cannot {what}, which waits for the callback.",
                code="OTTLA-IN-CALLBACK",
                hint="Do it in the loop over the records, once the callback has returned.",
            )

    def stop(self) -> None:
        """End the thread. Waits for its end only if no callback is running. Idempotent."""
        was_stopped, self._stopped = self._stopped, True
        self._calls.put(None)
        if not was_stopped and self._join is not None and self._running is None:
            self._join(STOP_TIMEOUT_S)


_Outcome = tuple[Any, Exception | None]


# --- calls in an event loop -------------------------------------------------------------------------------------------


def _check_blocking(*, is_own_loop: bool) -> None:
    """Raise OTTLA-BLOCKING-IN-LOOP if the blocking SDK was called from a coroutine, or from its own event loop.

    Synchronous callers in another loop, such as a notebook's cells, cannot await, and get at most a warning.
    """
    frame: FrameType | None = sys._getframe()
    while frame is not None and frame.f_globals.get("__name__", "").startswith("ottla.client."):
        frame = frame.f_back
    code = None if frame is None else frame.f_code
    is_module = code is not None and code.co_name == "<module>"  # a cell with ``await`` is compiled as a coroutine
    is_coroutine = code is not None and code.co_flags & (inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR)
    if is_own_loop:
        raise OttlaError(
            "the blocking SDK was called in its own event loop, as from a partitioner.",
            code="OTTLA-BLOCKING-IN-LOOP",
            hint="Use only send_nowait there, or pass the work to another thread.",
        )
    if is_coroutine and not is_module:
        raise OttlaError(
            "the blocking SDK was called from a coroutine, whose event loop it would block.",
            code="OTTLA-BLOCKING-IN-LOOP",
            hint="Use ottla.client instead, or a thread: await asyncio.to_thread(...).",
        )
    if code is not None and not is_module and not hasattr(builtins, "__IPYTHON__"):
        _warn_of_blocking(code.co_qualname, code.co_filename)


@functools.cache
def _warn_of_blocking(function: str, file: str) -> None:
    log.warning(
        "%s (%s) calls the blocking SDK, which blocks the running event loop. Use ottla.client.", function, file
    )


def blocking[**P, T](method: Callable[Concatenate[Any, P], Awaitable[T]]) -> Callable[Concatenate[Any, P], T]:
    """Make the blocking version of an async method, for a subclass of BlockingWrapper."""
    name = method.__name__

    def call(self: Any, *args: P.args, **kwargs: P.kwargs) -> T:
        async def work() -> T:
            found: T = await getattr(self._inner, name)(*args, **kwargs)
            return found

        background: LoopThread = self._background
        return background.run(work)

    return cast("Callable[Concatenate[Any, P], T]", functools.wraps(method)(call))


def forwarded[**P, T](method: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]:
    """Wrap a synchronous method so that it runs in the event loop's thread, for a subclass of BlockingWrapper."""
    name = method.__name__

    def call(self: Any, *args: P.args, **kwargs: P.kwargs) -> T:
        background: LoopThread = self._background
        found: T = background.call(lambda: getattr(self._inner, name)(*args, **kwargs))
        return found

    return cast("Callable[Concatenate[Any, P], T]", functools.wraps(method)(call))
