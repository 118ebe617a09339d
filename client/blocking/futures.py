"""The futures of the blocking SDK, for which the event loop never waits.

A ``concurrent.futures.Future`` holds a lock in each of its methods. Ctrl-C can leave that lock held, and a signal
handler can call the SDK while its own thread holds it. The event loop would then block for ever when it sets the
result. So ``CallFuture`` replaces these methods by ones that use only atomic operations of dicts and deques.

The event loop stores the outcome, and then reads the listeners. A caller adds its listener, and then reads the outcome.
So at least one of them sees the other, and whoever removes a listener from the deque calls it.

For the same reason, the program's callbacks run in another thread: they may log, or take any other lock.

``concurrent.futures.wait`` and ``as_completed`` use a future's private attributes, which ``_WaitState`` provides.
"""

import logging
import os
import threading
from _thread import RLock
from asyncio import _get_running_loop
from collections import deque
from collections.abc import Callable
from concurrent.futures import CancelledError, Future, _base
from functools import partial
from typing import Any, TypeVar

from ..runtime.native_threads import SerialCalls, in_callers_thread, is_under_gevent, native_local
from .deferred_logs import is_inside_logging

log = logging.getLogger("ottla.client")

T = TypeVar("T")

UNRESOLVED: Any = object()
CANCELLED: Any = object()

Listener = Callable[[Any], object]

due_callbacks = SerialCalls()
"""The callbacks of the futures that event loops have settled."""
_thread = native_local()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=due_callbacks.forget)


class CallFuture(Future[T]):
    """The future of work in the event loop. Its outcome is a result, an exception, or CANCELLED.

    Most futures of sends are never used, so all attributes are created at their first use.
    """

    _outcome: Any = UNRESOLVED
    _decided: Any = UNRESOLVED  # the first one of the outcome and a cancellation; it never changes
    _listeners: "deque[Listener] | None" = None

    def __init__(self) -> None:
        pass

    def settle(self, outcome: object) -> None:
        self._outcome = outcome
        if self._listeners:
            self._notify()

    def _current_outcome(self) -> Any:
        return self._outcome

    def _note_observed(self) -> None:
        """Called after a listener was added, which needs a call of ``settle``."""

    def _note_awaited(self) -> None:
        """Called before a thread blocks for the outcome."""

    def _note_cancelled(self) -> None:
        """Called after a cancellation."""

    def _final(self) -> Any:
        outcome = self._current_outcome()
        return self._decided if outcome is UNRESOLVED else vars(self).setdefault("_decided", outcome)

    # --- listeners ---------------------------------------------------------------------------------------------------

    def _listen(self, function: Listener, *, is_first: bool = False) -> Listener:
        listeners, listener = vars(self).setdefault("_listeners", deque()), in_callers_thread(function)
        listeners.appendleft(listener) if is_first else listeners.append(listener)
        self._note_observed()
        if self.done():
            self._call_now(listener)
        return listener

    def _call_now(self, listener: Listener) -> None:
        assert self._listeners is not None
        try:
            self._listeners.remove(listener)
        except ValueError:  # another thread calls it
            return
        listener(self)

    def _notify(self) -> None:
        while self._listeners:
            try:
                listener = self._listeners.popleft()
            except IndexError:
                return
            listener(self)

    def _wait(self, timeout: float | None) -> Any:
        if (outcome := self._final()) is UNRESOLVED and (timeout is None or timeout > 0):
            self._note_awaited()
            lock = threading.Lock()
            lock.acquire()
            listener = self._listen(lambda _: lock.release(), is_first=True)  # not behind slow callbacks
            if not lock.acquire(timeout=-1 if timeout is None else timeout):
                self._call_now(listener)
            outcome = self._final()
        if outcome is UNRESOLVED:
            raise TimeoutError
        if outcome is CANCELLED:
            raise CancelledError
        return outcome

    # --- the interface of a Future -----------------------------------------------------------------------------------

    def result(self, timeout: float | None = None) -> T:
        """Wait for the result and return it. Raises the error, CancelledError or TimeoutError."""
        outcome: T = self._wait(timeout)
        if not isinstance(outcome, BaseException):
            return outcome
        try:
            raise outcome
        finally:
            del self, outcome  # the traceback would form a reference cycle

    def exception(self, timeout: float | None = None) -> BaseException | None:
        """Wait for the outcome, and return the error or None. Raises CancelledError or TimeoutError."""
        outcome = self._wait(timeout)
        return outcome if isinstance(outcome, BaseException) else None

    def done(self) -> bool:
        return self._current_outcome() is not UNRESOLVED or self._decided is CANCELLED

    def running(self) -> bool:
        return False

    def cancelled(self) -> bool:
        return self._final() is CANCELLED

    def cancel(self) -> bool:
        """Stop waiting for the outcome. A record may still be sent, and its failure is then logged."""
        if not self.done() and vars(self).setdefault("_decided", CANCELLED) is CANCELLED:
            self._note_cancelled()
            self._notify()
        return self.cancelled()

    def add_done_callback(self, fn: "Callable[[Future[T]], object]") -> None:
        _run_callback(fn, self) if self.done() else self._listen(partial(_begin_callback, fn))

    def _get_snapshot(self) -> tuple[bool, bool, T | None, BaseException | None]:
        """Return whether it is done and cancelled, its result and its error, as ``asyncio.wrap_future`` reads them."""
        if (outcome := self._final()) is UNRESOLVED or outcome is CANCELLED:
            return outcome is CANCELLED, outcome is CANCELLED, None, None
        return (True, False, None, outcome) if isinstance(outcome, BaseException) else (True, False, outcome, None)

    def __repr__(self) -> str:
        state = "cancelled" if self.cancelled() else "finished" if self.done() else "pending"
        return f"<Future at {id(self):#x} state={state}>"

    def _wait_state(self) -> "_WaitState":
        state: _WaitState = vars(self).get("_shared") or vars(self).setdefault("_shared", _WaitState(self))
        if not state.is_listening:
            state.publish() if self.done() else self._listen(lambda _: state.publish(), is_first=True)
            state.is_listening = True
        return state

    _condition: Any = property(_wait_state)
    _state: Any = property(lambda self: self._wait_state().name)
    _waiters: Any = property(lambda self: self._wait_state().waiters)


def _begin_callback(callback: Listener, future: "Future[Any]") -> None:
    if _get_running_loop() is None:
        _run_callback(callback, future)
    else:
        due_callbacks.add(partial(_run_due_callback, callback, future))


def _run_due_callback(callback: Listener, future: "Future[Any]") -> None:
    _thread.is_in_callback = True
    try:
        _run_callback(callback, future)
    except BaseException:  # it would keep all later callbacks from running
        log.exception("The callback of a future has tried to exit.")
    finally:
        _thread.is_in_callback = False


def is_in_callback() -> bool:
    """Return whether this is the thread that runs the callbacks."""
    return getattr(_thread, "is_in_callback", False)


def wait_for_callbacks(timeout_s: float | None) -> None:
    """Wait for the callbacks that are due, unless they may be waiting for this thread. Raises TimeoutError."""
    if due_callbacks.pending and not is_in_callback() and not is_inside_logging():
        reached = CallFuture[None]()
        due_callbacks.add(partial(reached.settle, None))
        reached.result(timeout_s)


def _run_callback(callback: Listener, future: "Future[Any]") -> None:
    try:
        callback(future)
    except Exception:
        log.exception("The callback of a future has failed.")


class _WaitState:
    """A future's lock, state and waiters, as ``concurrent.futures.wait`` and ``as_completed`` use them.

    The state changes only under the lock. If that is taken, its holder publishes the outcome when it releases it.
    """

    def __init__(self, future: CallFuture[Any]) -> None:
        self._future = future
        self._lock = RLock()
        self.name = _base.PENDING
        self.waiters: list[Any] = []
        self.is_listening = False

    def acquire(self) -> None:
        self.publish()
        self._lock.acquire()

    def release(self, *_: object) -> None:
        self._lock.release()
        self.publish()

    __enter__, __exit__ = acquire, release

    def publish(self) -> None:
        future = self._future
        if self.name != _base.PENDING or not future.done() or not self._lock.acquire(blocking=False):
            return
        try:
            waiters = list(self.waiters) if self.name == _base.PENDING else []
            self.name = _base.CANCELLED_AND_NOTIFIED if future.cancelled() else _base.FINISHED
        finally:
            self._lock.release()
        for waiter in waiters:
            if future.cancelled():
                add = waiter.add_cancelled
            else:
                add = waiter.add_result if future.exception() is None else waiter.add_exception
            if is_under_gevent():  # this is a greenlet of the caller's thread
                add(future)
            else:  # a waiter has locks too
                vars(waiter).setdefault("calls", SerialCalls()).add(partial(add, future))
