"""Syncs logs as their topics demand (``flush=ack``, ``flush.messages`` and ``flush.ms``).

With ``flush=ack`` an append is acknowledged only once it is synced. A log has one sync at a time, and records appended
meanwhile wait for the next one (group commit).
"""

import asyncio
from collections.abc import Callable

import structlog

from ottla.common.scheduling import RunBlocking
from ottla.log.errors import LogError

from ..resources.background_tasks import BackgroundTasks, OnBug
from .replica import Replica

log = structlog.get_logger(__name__)


class GroupSync:
    """Syncs the logs of all replicas of a node."""

    def __init__(self, run_blocking: RunBlocking, on_failure: Callable[[], None], on_bug: OnBug) -> None:
        """``on_failure`` is called when a sync failed; the log directory is marked as failed by then."""
        self._run_blocking = run_blocking
        self._on_failure = on_failure
        self._wanted: dict[Replica, bool] = {}  # replicas being synced, and whether another sync is needed afterwards
        self._timers: dict[Replica, asyncio.TimerHandle] = {}
        self._tasks = BackgroundTasks(on_bug)

    def appended(self, replica: Replica) -> None:
        """Sync the replica's log if its topic demands it, now or after ``flush.ms``. Call this after each append."""
        if not replica.log.may_need_syncs:
            return
        config = replica.log.config
        limit = config.flush_messages
        if replica.log.counts_once_durable or (limit is not None and _unsynced_records(replica) >= limit):
            self.want(replica)
        elif config.flush_ms is not None and replica not in self._timers:
            loop = asyncio.get_running_loop()
            self._timers[replica] = loop.call_later(config.flush_ms / 1000, self._due, replica)

    def want(self, replica: Replica) -> None:
        """Sync the replica's log as soon as possible, and then call ``PartitionLog.store_flush_policy``."""
        if replica in self._wanted:
            # The running sync covers only what was appended before it began, so another one must follow.
            self._wanted[replica] = True
            return
        self._wanted[replica] = False
        self._tasks.begin(self._drive(replica), f"sync-{replica.name}")

    async def stop(self) -> None:
        for timer in self._timers.values():
            timer.cancel()
        await self._tasks.stop()

    def _due(self, replica: Replica) -> None:
        del self._timers[replica]
        self.want(replica)

    async def _drive(self, replica: Replica) -> None:
        try:
            again = True
            while again:
                self._wanted[replica] = False
                if replica.log.unsynced_bytes:  # they may be from before the topic had flush=ack
                    replica.log.save_epochs()
                await self._run_blocking(replica.log.sync)
                # After the sync, because the flush marker asserts that all acknowledged records are durable.
                if not replica.log.is_flush_policy_stored:
                    await self._run_blocking(replica.log.store_flush_policy)
                replica.synced()
                again = self._wanted[replica]
        except LogError as error:  # the log directory has failed, and reports it everywhere
            log.error("log.sync.failed", partition=str(replica.name), problem=str(error))
            self._on_failure()
        finally:
            del self._wanted[replica]


def _unsynced_records(replica: Replica) -> int:
    return replica.log.log_end_offset - replica.log.recovery_point
