"""Background tasks that are never awaited. If one fails, the node stops.

A failed background task is a bug, and whoever waits for its result would wait for ever. So the node ends: another node
takes over its partitions, and a new start recovers from disk.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import structlog

log = structlog.get_logger(__name__)

OnBug = Callable[[BaseException], None]


class BackgroundTasks:
    """The background tasks of one owner. ``on_bug`` is called with the exception of a task that failed."""

    def __init__(self, on_bug: OnBug) -> None:
        self._on_bug = on_bug
        self._tasks: set[asyncio.Task[None]] = set()

    def begin(self, work: Coroutine[Any, Any, None], name: str) -> asyncio.Task[None]:
        """Start ``work`` as a task. It runs from the next turn of the event loop on."""
        task = asyncio.create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._ended)
        return task

    def cancel(self) -> None:
        """Cancel all running tasks."""
        for task in self._tasks:
            task.cancel()

    async def stop(self) -> None:
        """Cancel all running tasks and wait until they have ended."""
        self.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _ended(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if task.cancelled():
            return
        error = task.exception()
        if error is not None:
            log.critical("task.failed", task=task.get_name(), exc_info=error)
            self._on_bug(error)
