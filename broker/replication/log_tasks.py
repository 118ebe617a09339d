"""Background tasks of the replica manager: opening and removing logs, and checkpointing log start offsets.

Logs are opened in an executor, several with each call and few calls at a time. The calls are limited because the
executor also loads groups and validates large batches, which must not wait for thousands of new logs. Also, each new
log needs three syncs, and too many at once would delay the quorum's syncs until the quorum loses its leader.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

import structlog

from ottla.common.scheduling import RunBlocking
from ottla.log.directory.directories import Logs
from ottla.log.directory.trash import NOT_TRASHED, Trashed
from ottla.log.model import TopicPartition
from ottla.log.partition.partition_log import PartitionLog

from ..resources.background_tasks import BackgroundTasks
from .replica import Replica

log = structlog.get_logger(__name__)

OPENING_MAX = 2
"""Number of calls in the executor at a time."""
OPENS_PER_CALL = 8
"""Most logs opened in one call of the executor. A call costs the event loop as much as all its other work for a log."""

OpenLog = Callable[[], PartitionLog]


class _Wanted(NamedTuple):
    open_log: OpenLog
    opened: asyncio.Future[PartitionLog]


class LogOpener:
    """Opens partition logs in an executor, in the order requested, with at most OPENING_MAX calls at a time."""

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
                # At a start each log may take long to recover, so a short queue is divided evenly among the calls.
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


# --- log remover ------------------------------------------------------------------------------------------------------
# Sets the logs of removed replicas aside in an executor, many with each call and one call at a time.
#
# One call writes each checkpoint file once, however many logs it removes. The executor's other thread stays free, so
# new partitions are opened while thousands of old ones wait here.

REMOVALS_PER_CALL = 500


class LogRemover:
    """Closes the logs of removed replicas and renames their directories, in an executor and in FIFO order."""

    def __init__(self, logs: Logs, run_blocking: RunBlocking, tasks: BackgroundTasks) -> None:
        self._logs = logs
        self._run_blocking = run_blocking
        self._tasks = tasks
        self._queued: OrderedDict[TopicPartition, asyncio.Future[None]] = OrderedDict()
        self._trashed: dict[TopicPartition, Trashed] = {}
        self._is_working = False

    async def remove(self, name: TopicPartition, trashed: Trashed = NOT_TRASHED) -> None:
        """Close a log and rename its directory. Raises LogError and OSError."""
        self._trashed[name] = trashed
        removed = self._queued[name] = asyncio.get_running_loop().create_future()
        if not self._is_working:
            self._is_working = True
            self._tasks.begin(self._work(), "remove-logs")
        await removed

    def prioritize(self, name: TopicPartition) -> None:
        """Move this log to the front of the removal queue, because a new partition needs its directory's name."""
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
        trashed = {key: extent for name in chunk for key, extent in self._trashed.pop(name).items()}
        try:
            outcomes = await self._run_blocking(partial(self._logs.remove, *chunk, trashed=trashed))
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


# --- deletion writer --------------------------------------------------------------------------------------------------
# Makes deletions durable on followers: a new log start offset is written to disk before the leader learns of it.
#
# DeleteRecords completes once every live replica has reported the new log start. If a follower reported it earlier, the
# deleted records would be back after a crash.

RETRY_S = 1.0
"""Pause after a failed write, for example while the disk is full."""


class DeletionWriter:
    """Checkpoints the log start offsets of all replicas. Changes made during one write share the next write.

    ``write_all`` writes the checkpoint, and ``report`` is called for each replica afterwards.
    """

    def __init__(
        self, tasks: BackgroundTasks, write_all: Callable[[], Awaitable[None]], report: Callable[[Replica], None]
    ) -> None:
        self._tasks = tasks
        self._write_all = write_all
        self._report = report
        self._waiting: dict[Replica, None] = {}
        self._is_running = False

    def write(self, replica: Replica) -> None:
        """Schedule a checkpoint of the replica's log start offset."""
        self._waiting[replica] = None
        if not self._is_running:
            self._is_running = True
            self._tasks.begin(self._drive(), "write-log-starts")

    async def _drive(self) -> None:
        try:
            while self._waiting:
                replicas, self._waiting = self._waiting, {}
                try:
                    await self._write_all()
                except OSError as error:
                    log.warning("checkpoint.failed", problem=str(error))
                    self._waiting = replicas | self._waiting
                    await asyncio.sleep(RETRY_S)
                    continue
                for replica in replicas:
                    self._report(replica)
        finally:
            self._is_running = False
