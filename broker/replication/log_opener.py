"""Opens logs in an executor, several with each call and few calls at a time.

The executor also loads groups and checks large batches, which must not wait until thousands of new logs are open. And
each new log needs three syncs: too many at once would delay those of the quorum, so that it loses its leader.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from ottla.log.environment.run_blocking import RunBlocking
from ottla.log.partition.partition_log import PartitionLog

from ..concurrency.background_tasks import BackgroundTasks

OPENING_MAX = 2
"""Number of calls in the executor at a time."""
OPENS_PER_CALL = 8
"""For the event loop, a call costs about as much as all else that it does for a new log."""

OpenLog = Callable[[], PartitionLog]


class _Wanted(NamedTuple):
    open_log: OpenLog
    opened: asyncio.Future[PartitionLog]


class LogOpener:
    """Opens logs in the order in which they are asked for."""

    def __init__(self, run_blocking: RunBlocking, tasks: BackgroundTasks) -> None:
        self._run_blocking = run_blocking
        self._tasks = tasks
        self._wanted: deque[_Wanted] = deque()
        self._working = 0

    async def open(self, open_log: OpenLog) -> PartitionLog:
        """Call ``open_log`` in an executor, and return its log or raise its error."""
        wanted = _Wanted(open_log, asyncio.get_running_loop().create_future())
        self._wanted.append(wanted)
        if self._working < OPENING_MAX:
            self._working += 1
            self._tasks.begin(self._work(), "open-logs")
        return await wanted.opened

    async def _work(self) -> None:
        try:
            while self._wanted:
                # At a start each log may take long to recover, so a few of them are shared out evenly.
                count = min(OPENS_PER_CALL, -(-len(self._wanted) // OPENING_MAX))
                await self._open([self._wanted.popleft() for _ in range(count)])
        finally:
            self._working -= 1

    async def _open(self, chunk: list[_Wanted]) -> None:
        try:
            outcomes = await self._run_blocking(lambda: [_outcome(wanted.open_log) for wanted in chunk])
        except BaseException:
            for wanted in chunk:
                wanted.opened.cancel()
            raise
        for wanted, outcome in zip(chunk, outcomes, strict=True):
            if wanted.opened.done():
                continue  # its caller was cancelled
            if isinstance(outcome, Exception):
                wanted.opened.set_exception(outcome)
            else:
                wanted.opened.set_result(outcome)


def _outcome(open_log: OpenLog) -> PartitionLog | Exception:
    try:
        return open_log()
    except Exception as error:
        return error
