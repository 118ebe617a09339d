"""Makes one attempt of a handler, for consumers, queues and Streams: its thread, timeout, span and outcome.

A coroutine function runs in the caller's task, and any other function in a thread. If that returns an awaitable, as a
lambda may, the attempt continues in the event loop. The timeout and the span begin with the call itself, so they do not
include a wait for a thread. A thread cannot be cancelled: an attempt that exceeds its timeout there fails when it
returns, so that the next attempt never runs beside it.

Offsets, locks and transactions belong to the runners, which also decide what follows a failure.
"""

import asyncio
import logging
import os
import signal
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from time import monotonic
from typing import Any, Protocol

from ottla.common.tasks import is_async

from .handlers import HandlerThreads, Outcome, completed, describe, end_if_forked, needs_await

log = logging.getLogger("ottla.client")

WATCH_S = 1.0
"""The longest time until a thread that has exceeded its timeout is logged."""


class Span(Protocol):
    """The span of one attempt, in a trace of OpenTelemetry."""

    def current(self) -> AbstractContextManager[object]:
        """Return a context in which this is the current span."""

    def end(self, error: BaseException | None = None) -> None:
        """End the span, and mark it if the attempt has failed."""


class _NoSpan:
    def current(self) -> AbstractContextManager[object]:
        return nullcontext()

    def end(self, error: BaseException | None = None) -> None:
        pass


_NO_SPAN = _NoSpan()


class Attempts[T]:
    """Calls one handler. Create it in the event loop, and ``close`` it there.

    ``is_cancelled`` returns whether the runner is cancelling its tasks. Any other cancellation is the handler's own,
    and fails the attempt. ``span_of`` begins an item's span, and ``name_of`` names an item in the log.
    """

    def __init__(
        self,
        handler: Callable[[T], object],
        is_cancelled: Callable[[], bool],
        timeout_s: float | None = None,
        span_of: Callable[[T], Span] | None = None,
        name_of: Callable[[T], str] = repr,
    ) -> None:
        self.is_async = is_async(handler)
        self.threads = HandlerThreads()
        self._handler = handler
        self._is_cancelled = is_cancelled
        self._timeout_s = timeout_s
        self._span_of: Callable[[T], Span] = span_of or (lambda _: _NO_SPAN)
        self._name_of = name_of
        self._pid = os.getpid()
        self._in_threads: dict[object, tuple[T, float]] = {}  # the calls that are not known to be late
        self._watch: asyncio.TimerHandle | None = None
        self.call: Callable[[T], Any] = handler
        """Makes an attempt in the calling thread, and returns or raises as the handler does. This is the handler itself
        unless it needs a timeout or a span, since a consumer's other work costs less than a wrapper."""
        if timeout_s is not None or span_of is not None:
            self.call = self._call_async if self.is_async else self._call_plain
        if timeout_s is not None and not self.is_async:
            self._log_late_threads(timeout_s)

    def close(self) -> None:
        """Let the threads end. This does not wait for them."""
        self.threads.close()
        if self._watch is not None:
            self._watch.cancel()

    # --- outcomes -----------------------------------------------------------------------------------------------------

    def make(self, item: T) -> Awaitable[tuple[Any, Exception | None]]:
        """Make an attempt, and return its result and its error. Only the runner's cancellation or Ctrl-C is raised."""
        return self._outcome(self.call, item) if self.is_async else self.outcome_of(self.threads.call(self.call, item))

    async def outcome_of(self, thread: "asyncio.Future[Outcome]") -> tuple[Any, Exception | None]:
        """Complete an attempt that one of ``threads`` makes, and return as ``make`` does."""
        result, error = thread.result() if thread.done() else await asyncio.shield(thread)
        if error is not None:
            return None, error if isinstance(error, Exception) else _as_failure(error)
        return await self._outcome(lambda _: result, None) if _is_pending(result) else (result, None)

    async def _outcome(self, call: Callable[[Any], Any], item: object) -> tuple[Any, Exception | None]:
        try:
            return await self.completed(call, item), None
        except Exception as error:
            self._check_interrupted()
            return None, error
        except asyncio.CancelledError as error:
            if self._is_cancelled():
                raise
            uncancel()
            return None, _as_failure(error)
        except BaseException as error:
            is_ctrl_c = isinstance(error, KeyboardInterrupt) and (self._is_cancelled() or _has_default_ctrl_c())
            if is_ctrl_c or isinstance(error, GeneratorExit):
                raise
            return None, _as_failure(error)

    async def completed(self, call: Callable[[Any], Any], item: object) -> Any:
        """Await ``call(item)`` to its end. Raises what it raises, and the runner's cancellation if it hides that."""
        try:
            if (result := await call(item)) is not None:
                result = await completed(result, is_awaited=True)
        except BaseException as error:
            end_if_forked(self._pid, error)
            raise
        end_if_forked(self._pid, None)
        self._check_interrupted()
        return result

    def _check_interrupted(self) -> None:
        if (task := asyncio.current_task()) is not None and task.cancelling() and self._is_cancelled():
            raise asyncio.CancelledError

    # --- the timeout and the span -------------------------------------------------------------------------------------

    async def _call_async(self, item: T) -> Any:
        return await self._await(lambda: self._handler(item), self._span_of(item), 0.0)

    async def _await(self, call: Callable[[], Any], span: Span, used_s: float) -> Any:
        limit = asyncio.timeout(None if self._timeout_s is None else self._timeout_s - used_s)
        try:
            try:
                with span.current():
                    async with limit:
                        result = await completed(call())
            except Exception as error:
                if limit.expired():
                    raise self._timeout() from error
                raise
            if limit.expired():  # the handler has caught its cancellation
                raise self._timeout()
        except BaseException as error:
            span.end(error)
            raise
        span.end()
        return result

    def _call_plain(self, item: T) -> Any:
        span, began_s, call = self._span_of(item), monotonic(), object()
        self._in_threads[call] = item, began_s
        try:
            try:
                with span.current():
                    result = self._handler(item)
            except Exception as error:
                if self._is_late(began_s):
                    raise self._timeout() from error
                raise
            if result is not None and needs_await(result):
                return self._await(lambda: result, span, monotonic() - began_s)
            if self._is_late(began_s):
                raise self._timeout()
        except BaseException as error:
            span.end(error)
            raise
        finally:
            self._in_threads.pop(call, None)
        span.end()
        return result

    def _is_late(self, began_s: float) -> bool:
        return self._timeout_s is not None and monotonic() - began_s > self._timeout_s

    def _timeout(self) -> TimeoutError:
        return TimeoutError(f"the handler took longer than {self._timeout_s:g} s")

    def _log_late_threads(self, timeout_s: float) -> None:
        for call, (item, began_s) in self._in_threads.copy().items():
            if self._is_late(began_s) and self._in_threads.pop(call, None) is not None:
                log.warning(
                    "%s has exceeded its timeout, but a thread cannot be cancelled. The attempt fails when its handler "
                    "returns. Give the handler's own calls a timeout.",
                    self._name_of(item),
                )
        self._watch = asyncio.get_running_loop().call_later(min(timeout_s, WATCH_S), self._log_late_threads, timeout_s)


def _is_pending(result: object) -> bool:
    return result is not None and isinstance(result, Awaitable)


def _as_failure(error: BaseException) -> Exception:
    """Wrap a BaseException such as SystemExit or CancelledError in a RuntimeError, so that only the attempt fails."""
    failure = RuntimeError(f"the handler raised {describe(error)}")
    failure.__cause__ = error
    return failure


def uncancel() -> None:
    """Withdraw the cancellations that a handler has requested for the task that has run it."""
    task = asyncio.current_task()
    while task is not None and task.uncancel():
        pass


def _has_default_ctrl_c() -> bool:
    return signal.getsignal(signal.SIGINT) is signal.default_int_handler
