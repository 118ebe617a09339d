"""The background tasks of a producer or consumer."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from .backoff import LONGEST_S

TaskCoroutine = Coroutine[Any, Any, None]


class TaskSupervisor:
    """The running background tasks of one producer or consumer.

    ``wake`` is called whenever a task ends. After a task that failed unexpectedly, ``wake`` is called a second later,
    so that a bug never causes a busy loop.
    """

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._named: dict[str, asyncio.Task[None]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def start_once(self, name: str, work: Callable[[], TaskCoroutine]) -> None:
        """Start ``work`` unless a task of this name is running."""
        if name not in self._named:
            self._named[name] = task = self.start(name, work())
            task.add_done_callback(lambda _: self._named.pop(name, None))

    def start(self, name: str, work: TaskCoroutine, *, wakes: bool = True) -> "asyncio.Task[None]":
        """Start ``work`` as a task, whatever else is running. With ``wakes=False`` it calls ``wake`` itself."""
        task = asyncio.create_task(work, name=f"ottla-{name}")
        self._tasks.add(task)
        task.add_done_callback(self._ended if wakes else self._ended_awake)
        return task

    def _ended(self, task: "asyncio.Task[None]") -> None:
        if not self._failed(task):
            asyncio.get_running_loop().call_soon(self._wake)

    def _ended_awake(self, task: "asyncio.Task[None]") -> None:
        self._failed(task)

    def _failed(self, task: "asyncio.Task[None]") -> bool:
        self._tasks.discard(task)
        if task.cancelled() or (error := task.exception()) is None:
            return False
        loop = asyncio.get_running_loop()
        loop.call_exception_handler({"message": "a background task failed", "exception": error, "task": task})
        loop.call_later(LONGEST_S, self._wake)
        return True

    async def close(self) -> None:
        """Cancel all tasks and wait until they have ended, also those that others start at their end."""
        while tasks := list(self._tasks):
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
