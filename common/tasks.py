"""Helpers for asyncio tasks: keeping them while they run, cancelling them, and waiting with a timeout."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import suppress
from typing import Any, TypeVar

T = TypeVar("T")


async def cancel_and_wait(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancel the tasks in order, skipping any None, and wait until all have ended. Their exceptions are discarded."""
    started = [task for task in tasks if task is not None]
    for task in started:
        task.cancel()
    if started:
        await asyncio.gather(*started, return_exceptions=True)


async def wait_at_most(timeout_s: float | None, work: Awaitable[object]) -> None:
    """Await ``work`` in this task, and cancel it after ``timeout_s``. A timeout is no error."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await work


def is_async(function: object) -> bool:
    """Return whether ``function`` is an ``async def`` function, or an object with an async ``__call__``."""
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


def retrieve_exception(future: asyncio.Future[Any]) -> None:
    """Keep asyncio from logging a done future's exception as never retrieved. Awaiting it still raises."""
    if not future.cancelled():
        future.exception()


class TaskSet:
    """The running tasks of one owner. The event loop refers to a task only weakly, so its owner must keep it."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    def begin(self, work: Coroutine[Any, Any, T], name: str | None = None) -> asyncio.Task[T]:
        """Start ``work`` as a task. It runs from the next turn of the event loop on."""
        task = asyncio.create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def cancel(self) -> None:
        for task in self._tasks:
            task.cancel()

    async def stop(self) -> None:
        await cancel_and_wait(*self._tasks)

    def _ended(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)


async def bounded_gather[T](at_once: int, calls: Iterable[Callable[[], Awaitable[T]]]) -> list[T]:
    """Make the calls, ``at_once`` at a time, and return their results in order. The first error cancels the others."""
    left = iter(enumerate(calls))
    results: dict[int, T] = {}

    async def work() -> None:
        for number, call in left:
            results[number] = await call()

    workers = [asyncio.create_task(work()) for _ in range(at_once)]
    try:
        await asyncio.gather(*workers)
    finally:
        await cancel_and_wait(*workers)
    return [results[number] for number in range(len(results))]
