"""Background tasks that are never awaited. If one fails, the node stops.

A failed background task is a bug, and whoever waits for its result would wait for ever. So the node ends: another node
takes over its partitions, and a new start recovers from disk.
"""

import asyncio
from collections.abc import Callable
from typing import Any

import structlog

from ottla.common.tasks import TaskSet

log = structlog.get_logger(__name__)

OnBug = Callable[[BaseException], None]


class BackgroundTasks(TaskSet):
    """The background tasks of one owner. ``on_bug`` is called with the exception of a task that failed."""

    def __init__(self, on_bug: OnBug) -> None:
        super().__init__()
        self._on_bug = on_bug

    def _ended(self, task: asyncio.Task[Any]) -> None:
        super()._ended(task)
        if task.cancelled():
            return
        error = task.exception()
        if error is not None:
            log.critical("task.failed", task=task.get_name(), exc_info=error)
            self._on_bug(error)
