"""Sets the logs of removed replicas aside in an executor, many with each call and one call at a time.

One call writes each checkpoint file once, however many logs it removes. The executor's other thread stays free, so new
partitions are opened while thousands of old ones wait here.
"""

import asyncio
from collections import OrderedDict
from functools import partial

from ottla.log.directory.directories import Logs
from ottla.log.environment.run_blocking import RunBlocking
from ottla.log.model import TopicPartition

from ..concurrency.background_tasks import BackgroundTasks

REMOVALS_PER_CALL = 500


class LogRemover:
    """Removes logs in the order in which they are asked for, except those that ``prioritize`` names."""

    def __init__(self, logs: Logs, run_blocking: RunBlocking, tasks: BackgroundTasks) -> None:
        self._logs = logs
        self._run_blocking = run_blocking
        self._tasks = tasks
        self._queued: OrderedDict[TopicPartition, asyncio.Future[None]] = OrderedDict()
        self._is_working = False

    async def remove(self, name: TopicPartition) -> None:
        """Close a log and rename its directory. Raises LogError and OSError."""
        removed = self._queued[name] = asyncio.get_running_loop().create_future()
        if not self._is_working:
            self._is_working = True
            self._tasks.begin(self._work(), "remove-logs")
        await removed

    def prioritize(self, name: TopicPartition) -> None:
        """Remove this log with the next call if it is queued, because a new partition needs its directory's name."""
        if name in self._queued:
            self._queued.move_to_end(name, last=False)

    async def _work(self) -> None:
        try:
            while self._queued:
                count = min(REMOVALS_PER_CALL, len(self._queued))
                await self._remove(dict(self._queued.popitem(last=False) for _ in range(count)))
        finally:
            self._is_working = False

    async def _remove(self, chunk: dict[TopicPartition, asyncio.Future[None]]) -> None:
        try:
            outcomes = await self._run_blocking(partial(self._logs.remove, *chunk))
        except BaseException:
            for removed in chunk.values():
                removed.cancel()
            raise
        for name, removed in chunk.items():
            if removed.done():
                continue  # its caller was cancelled
            if isinstance(outcome := outcomes.get(name), Exception):
                removed.set_exception(outcome)
            else:
                removed.set_result(None)
