"""Infers how a loop over a consumer or queue has ended, which Python does not tell an iterator.

A loop finishes a record by requesting the next one, or by leaving the consumer's block normally. But the block and the
loop may be in different tasks: a web service opens the consumer at its start, reads in a background task, and cancels
that task at shutdown. So each record has a *holder*: the task or thread that got it. The record is finished only if its
holder was not interrupted, and either has ended or is itself the one that requests more or leaves the block.

An exception that the holder itself catches around its loop looks like ``break``. ``run`` sees how its handler ends,
and uses nothing of this module.
"""

import asyncio
import sys
import threading
import weakref
from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Callable
from contextvars import ContextVar
from typing import Any, TypeVar

from .native_threads import calling_thread

T = TypeVar("T")

_reading_task: ContextVar[int] = ContextVar("reading_task", default=0)
"""The id of the task that reads. Its children inherit it, as that of ``asyncio.wait_for(consumer.close(), 5)`` does."""


class Loop:
    """Tracks whether an ``async for`` is still running, by a weak reference to its generator."""

    __slots__ = ("_generator", "task")

    def __init__(self) -> None:
        self._generator: Callable[[], Any] = lambda: None
        self.task: asyncio.Task[Any] | None = None

    @classmethod
    def over(cls, begin: "Callable[[Loop], AsyncGenerator[T]]", on_left: Callable[[], object]) -> AsyncGenerator[T]:
        """Create a Loop that tracks an ``async for``, and return the generator that ``begin`` makes for it.

        ``on_left`` is called when the generator is released. That happens as the ``async for`` ends, before its task
        can catch the exception that ended it.
        """
        generator = begin(loop := cls())
        loop._generator = weakref.ref(generator, lambda _: on_left())
        return generator

    @property
    def is_active(self) -> bool:
        if (generator := self._generator()) is None or generator.ag_frame is None:
            return False
        return self.task is not None and not self.task.done()


class Holder(ABC):
    """The task or thread that has received a record or job."""

    __slots__ = ("_interruption", "_shown")

    def __init__(self) -> None:
        self._interruption: BaseException | None = None
        self._shown = _last_shown_error()

    @property
    @abstractmethod
    def has_ended(self) -> bool:
        """Whether the task or thread has ended, in whatever way."""

    @abstractmethod
    def is_caller(self) -> bool:
        """Return whether the current call comes from this holder, or from a task that it has started."""

    @abstractmethod
    def _ending(self) -> BaseException | None:
        """Return the exception with which the task or thread has ended, or None."""

    def note_cancellation(self) -> None:
        """Count a cancellation that is in progress as an interruption, even if the task will catch it."""

    def interrupt(self, error: BaseException) -> None:
        self._interruption = error

    @property
    def interruption(self) -> BaseException | None:
        """The cancellation or exception that has interrupted the work, or None."""
        if self._interruption is not None:
            return self._interruption
        if self.has_ended:
            return self._ending()
        return shown if (shown := _last_shown_error()) is not self._shown and self.is_caller() else None

    def has_finished(self) -> bool:
        """Whether the holder has finished its record: it was not interrupted, and either is the caller or has ended."""
        return self.interruption is None and (self.is_caller() or self.has_ended)


def _last_shown_error() -> BaseException | None:
    """Return the exception that last ended a cell of a notebook, or a statement at Python's prompt."""
    error: BaseException | None = vars(sys).get("last_value")
    return error


def blocking_reader() -> object:
    """Return an identity for the caller of a blocking read: one per thread, and new after a failed notebook cell."""
    return threading.current_thread(), _last_shown_error()


def current_holder() -> Holder:
    """Return a Holder for the calling task, or for the calling thread in the blocking SDK."""
    thread = calling_thread.get()
    return _TaskHolder() if thread is None else _ThreadHolder(thread)


class _TaskHolder(Holder):
    __slots__ = ("_cancellations", "_task")

    def __init__(self) -> None:
        super().__init__()
        self._task = task = _current_task()
        self._cancellations = 0 if task is None else task.cancelling()
        if _reading_task.get() != id(task):
            _reading_task.set(id(task))

    @property
    def has_ended(self) -> bool:
        return self._task is None or self._task.done()

    def is_caller(self) -> bool:
        return _reading_task.get() == id(self._task)

    def _was_cancelled(self) -> bool:
        return self._task is not None and self._task.cancelling() > self._cancellations

    def note_cancellation(self) -> None:
        if self._was_cancelled() and self.interruption is None:
            self.interrupt(asyncio.CancelledError())

    def _ending(self) -> BaseException | None:
        if self._task is None:
            return None
        return asyncio.CancelledError() if self._task.cancelled() or self._was_cancelled() else self._task.exception()


def _current_task() -> "asyncio.Task[Any] | None":
    try:
        return asyncio.current_task()
    except RuntimeError:  # as in ``loop.run_until_complete(anext(consumer))``
        return None


class _ThreadHolder(Holder):
    __slots__ = ("_is_pooled", "_thread")

    def __init__(self, thread: threading.Thread) -> None:
        super().__init__()
        self._thread = thread
        # An executor catches the exceptions of its calls, so the end of its thread does not show that one has returned.
        self._is_pooled = getattr(getattr(thread, "_target", None), "__module__", "") == "concurrent.futures.thread"
        if thread is not threading.main_thread():
            _watch_threads()

    @property
    def has_ended(self) -> bool:
        try:
            return not (self._is_pooled or self._thread.is_alive())
        except AssertionError, RuntimeError:  # Python does not know the end of a thread that it has not started
            return False

    def is_caller(self) -> bool:
        return self._thread is calling_thread.get()

    def _ending(self) -> BaseException | None:
        return _failed_threads.get(self._thread)


_failed_threads: "weakref.WeakKeyDictionary[threading.Thread, BaseException]" = weakref.WeakKeyDictionary()


class _ExceptHook:
    """Wraps ``threading.excepthook`` to record which threads ended with an exception. No other API reveals that."""

    def __init__(self) -> None:
        self._previous = threading.excepthook

    def __call__(self, failure: threading.ExceptHookArgs) -> None:
        if failure.thread is not None:
            # Not the exception itself, whose traceback would keep the thread alive.
            kind = RuntimeError if issubclass(failure.exc_type, Exception) else SystemExit
            _failed_threads[failure.thread] = kind(f"its thread ended with {failure.exc_type.__name__}")
        self._previous(failure)


def _watch_threads() -> None:
    if not isinstance(threading.excepthook, _ExceptHook):
        threading.excepthook = _ExceptHook()
