"""The background tasks of a producer or consumer, and wrappers for user callbacks."""

import asyncio
import functools
import inspect
import logging
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from ottla.common.tasks import cancel_and_wait

from ..errors import OttlaError
from .backoff import LONGEST_S

log = logging.getLogger("ottla.client")

TaskCoroutine = Coroutine[Any, Any, None]


class TaskSupervisor:
    """The running background tasks of one producer or consumer.

    By default, ``wake`` is called when a task ends. After an unexpected failure that call is delayed by a second,
    so that a bug never causes a busy loop.
    """

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._named: dict[str, asyncio.Task[None]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def start_once(self, name: str, work: Callable[[], TaskCoroutine]) -> None:
        if name not in self._named:
            self._named[name] = task = self.start(name, work())
            task.add_done_callback(lambda _: self._named.pop(name, None))

    def start(self, name: str, work: TaskCoroutine, *, wakes: bool = True) -> "asyncio.Task[None]":
        """Run ``work`` as a new task. With ``wakes=False``, the ``wake`` callback runs only if the task fails."""
        task = asyncio.create_task(work, name=f"ottla-{name}")
        self._tasks.add(task)
        task.add_done_callback(self._ended if wakes else self._failed)
        return task

    def _ended(self, task: "asyncio.Task[None]") -> None:
        if not self._failed(task):
            asyncio.get_running_loop().call_soon(self._wake)

    def _failed(self, task: "asyncio.Task[None]") -> bool:
        self._tasks.discard(task)
        if task.cancelled() or (error := task.exception()) is None:
            return False
        loop = asyncio.get_running_loop()
        loop.call_exception_handler({"message": "a background task failed", "exception": error, "task": task})
        loop.call_later(LONGEST_S, self._wake)
        return True

    async def close(self) -> None:
        """Cancel all tasks and wait until they have ended, including tasks that are started meanwhile."""
        while tasks := list(self._tasks):
            await cancel_and_wait(*tasks)
            if not self._tasks.isdisjoint(tasks):  # newer Pythons do not suspend in gather if all tasks are done
                await asyncio.sleep(0)  # their callbacks remove them


# --- callbacks --------------------------------------------------------------------------------------------------------
# Wrappers for user callbacks, which name the callback in the error if it raises.


class CallbackFailed(OttlaError):
    """A user callback raised an exception, which is the ``__cause__``. The message names the callback.

    If it was called in the background, as ``on_revoked`` and assignors are, the consumer has left its group.
    """

    code = "OTTLA-CALLBACK-FAILED"


def failed(what: str, error: Exception) -> CallbackFailed:
    """Build the CallbackFailed which says that the callback named ``what`` has raised ``error``."""
    return CallbackFailed(f"{what} raised {type(error).__name__}: {error}".rstrip(".") + ".")


def awaited[**P](what: str, function: Callable[P, Any]) -> Callable[P, Awaitable[Any]]:
    """Wrap a sync or async callback as an async function. Its errors become CallbackFailed, which names it ``what``."""

    async def call(*args: P.args, **kwargs: P.kwargs) -> Any:
        try:
            response = function(*args, **kwargs)
            return await response if inspect.isawaitable(response) else response
        except Exception as error:
            raise failed(what, error) from error

    return call


def named[**P, T](what: str, function: Callable[P, T]) -> Callable[P, T]:
    """Wrap a callback so that its errors, except OttlaErrors, become CallbackFailed, which names it ``what``."""

    @functools.wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return function(*args, **kwargs)
        except OttlaError:
            raise
        except Exception as error:
            raise failed(what, error) from error

    return call


def name_of(function: object) -> str:
    """Return the function's qualified name, or that of its type."""
    return str(getattr(function, "__qualname__", type(function).__qualname__))
