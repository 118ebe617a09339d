"""Keeps a consumer's first ``poll`` within its timeout, although the start of the consumer may take longer."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from ottla.common.tasks import retrieve_exception

from .options import consumer_closed


class BackgroundStart:
    """Runs a consumer's ``start`` in a task, which continues between polls. So even ``poll(0)`` makes progress."""

    def __init__(self) -> None:
        self.is_done = False
        self._task: asyncio.Task[None] | None = None

    async def time_left(self, start: Callable[[], Coroutine[Any, Any, None]], timeout_s: float) -> float | None:
        """Wait for the start. Return the rest of the timeout, or None if it has passed. Raises as ``start`` does."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + timeout_s
        if (task := self._task) is None:
            task = self._task = loop.create_task(start(), name="ottla-start-consumer", eager_start=True)
            task.add_done_callback(retrieve_exception)
        if not task.done() and not (await asyncio.wait([task], timeout=timeout_s))[0]:
            return None
        self._task = None  # after an error, the next poll starts again
        if task.cancelled():
            raise consumer_closed()
        task.result()
        self.is_done = True
        return max(0.0, until_s - loop.time())

    async def stop(self) -> None:
        if (task := self._task) is not None and task.cancel():
            await asyncio.wait([task])
