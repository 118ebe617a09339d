"""Makes appends durable before they are acknowledged (group commit), and applies the other flush settings of topics.

The appends of one turn of the event loop are committed together, after they were sent to the followers. Each log takes
one of the two ways that log/partition/log_tail.py describes:

| replica    | meaning                                          | next state                                   |
|------------|--------------------------------------------------|----------------------------------------------|
| grown      | its log has grown in this turn                   | queued or syncing; none, while it is held    |
| queued     | its directory's journal is being synced          | grown, when that sync ends                   |
| committing | it has an entry in that sync                     | its waiters are released                     |
| syncing    | a thread syncs its segments                      | the same; then grown, if it has grown since  |

So a write waits for the rest of one sync at most, and then for its own. No task is involved.
"""

import asyncio
from collections.abc import Callable
from functools import partial

import structlog

from ottla.common.scheduling import RunBlocking, Submit
from ottla.log.errors import LogError, StorageFull
from ottla.log.model import Offset
from ottla.log.partition.journal import Journal

from ..resources.background_tasks import BackgroundTasks, OnBug
from .replica import Replica

log = structlog.get_logger(__name__)

Commit = tuple[Replica, int, Offset]
"""A replica, with the number of its log's cuts and its end offset at the beginning of a commit."""


class GroupSync:
    """Syncs the logs of all replicas of a node.

    ``wake_flusher`` is called when a journal needs it, or when a sync has failed its log directory.
    """

    def __init__(
        self,
        run_for_syncs: RunBlocking,
        sync_segments: Submit,
        sync_journal: Submit,
        wake_flusher: Callable[[], None],
        on_bug: OnBug,
    ) -> None:
        self._run_for_syncs = run_for_syncs
        self._sync_segments = sync_segments
        self._sync_journal = sync_journal
        self._call_soon: Callable[[Callable[[], None]], object] | None = None
        self._wake_flusher = wake_flusher
        self._on_bug = on_bug
        self._grown: dict[Replica, None] = {}  # unless it is empty, a commit is scheduled
        self._queued: dict[Journal, dict[Replica, None]] = {}  # for each journal that is being synced
        self._syncing: dict[Replica, bool] = {}  # True: it has grown meanwhile
        self._flushing: dict[Replica, bool] = {}  # True: another flush must follow
        self._timers: dict[Replica, asyncio.TimerHandle] = {}
        self._tasks = BackgroundTasks(on_bug)
        self._is_stopped = False

    def appended(self, replica: Replica) -> None:
        """Sync the replica's log if its topic demands it, now or after ``flush.ms``. Call this after each append."""
        own = replica.log
        if own.counts_once_durable:
            if not self._grown:
                if self._call_soon is None:  # finding the loop costs a system call
                    self._call_soon = asyncio.get_running_loop().call_soon
                self._call_soon(self._commit_soon)
            self._grown[replica] = None
        elif own.config.flush_messages is not None and _unsynced_records(replica) >= own.config.flush_messages:
            self.flush(replica)
        elif own.config.flush_ms is not None and replica not in self._timers:
            self._timers[replica] = asyncio.get_running_loop().call_later(
                own.config.flush_ms / 1000, self._due, replica
            )

    async def stop(self) -> None:
        self._is_stopped = True
        for timer in self._timers.values():
            timer.cancel()
        await self._tasks.stop()

    # --- commits ------------------------------------------------------------------------------------------------------

    def _commit_soon(self) -> None:
        try:
            self._commit()
        except Exception as bug:
            self._fail_node(bug)

    def _commit(self) -> None:
        if not self._grown or self._is_stopped:
            return
        grown, self._grown = self._grown, {}
        journaled: dict[Journal, list[Commit]] = {}
        for replica in grown:
            tail = replica.log.tail
            if replica in self._syncing:
                self._syncing[replica] = True
            elif tail.is_held() or tail.durable_end >= replica.log.log_end_offset:
                continue
            elif not tail.fits_journal():
                self._syncing[replica] = False
                commit = replica, tail.cuts, replica.log.log_end_offset
                self._sync_segments(tail.begin_sync(), partial(self._done, None, [commit]))
            elif tail.journal in self._queued:
                self._queued[tail.journal][replica] = None
            else:
                tail.add_to_journal()
                if tail.journal not in journaled:
                    journaled[tail.journal] = []
                journaled[tail.journal].append((replica, tail.cuts, replica.log.log_end_offset))
        for journal, commits in journaled.items():
            self._queued[journal] = {}
            self._sync_journal(journal.commit, partial(self._done, journal, commits))

    def _done(self, journal: Journal | None, commits: list[Commit], result: object, error: Exception | None) -> None:
        """End a sync of this journal, or else of one log's segments."""
        if self._is_stopped:
            return
        try:
            if error is None or isinstance(error, StorageFull):
                self._finish(journal, commits, error is None and result is not False)
            elif isinstance(error, LogError):  # the log directory has failed, and reports it everywhere
                self._failed(error)
            else:
                self._fail_node(error)
        except Exception as bug:
            self._fail_node(bug)

    def _fail_node(self, bug: Exception) -> None:
        log.critical("task.failed", task="group-commit", exc_info=bug)
        self._on_bug(bug)

    def _finish(self, journal: Journal | None, commits: list[Commit], is_durable: bool) -> None:
        if journal is not None:
            self._grown.update(self._queued.pop(journal))
            if journal.needs_flush():
                self._wake_flusher()
        elif self._syncing.pop(commits[0][0]):
            self._grown[commits[0][0]] = None
        for replica, cuts, end in commits:
            if is_durable:
                replica.log.tail.committed(cuts, end)
            else:
                replica.log.tail.forget()
                self._grown[replica] = None
        self._commit()  # first, so that the disk works while the responses are sent
        for replica, _, _ in commits:
            replica.synced()

    def _failed(self, error: LogError) -> None:
        log.error("log.sync.failed", problem=str(error))
        self._wake_flusher()

    # --- flushes ------------------------------------------------------------------------------------------------------

    def flush(self, replica: Replica) -> None:
        """Sync the replica's log with the files beside it soon, and then call ``PartitionLog.store_flush_policy``."""
        if replica in self._flushing:
            # The running sync covers only what was appended before it began, so another one must follow.
            self._flushing[replica] = True
            return
        self._flushing[replica] = False
        self._tasks.begin(self._flush(replica), f"sync-{replica.name}")

    def _due(self, replica: Replica) -> None:
        del self._timers[replica]
        self.flush(replica)

    async def _flush(self, replica: Replica) -> None:
        own = replica.log
        try:
            again = True
            while again:
                self._flushing[replica] = False
                if own.unsynced_bytes:  # they may be from before the topic had flush=ack
                    own.save_epochs()
                await self._run_for_syncs(own.sync)
                # After the sync, because the flush marker asserts that all acknowledged records are durable.
                if not own.is_flush_policy_stored:
                    await self._run_for_syncs(own.store_flush_policy)
                own.flushed()
                replica.synced()
                again = self._flushing[replica]
        except LogError as error:
            self._failed(error)
        finally:
            del self._flushing[replica]


def _unsynced_records(replica: Replica) -> int:
    return replica.log.log_end_offset - replica.log.recovery_point
