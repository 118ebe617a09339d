"""Keeps the locks of a client's jobs while a handler blocks its event loop.

A thread asks the loop regularly to run a callback. While it does not, the thread renews the locks over connections of
its own, and ends the requests that wait for jobs: the loop would not read their responses before the locks end.
"""

import asyncio
import logging
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import NamedTuple

from ottla.log.model import BrokerId
from ottla.protocol.jobs import RENEW, SettleJobsRequest, StopWaitingRequest

from ..cluster.metadata import Cluster
from ..errors import OttlaError
from .leasing import LeaseAcknowledgement, LeaseManager
from .lock import Lock

log = logging.getLogger("ottla.client")

LOOK_S = 0.1
BLOCKED_S = 1.0
"""The loop counts as blocked if it has not run for this long, or for a quarter of a lock."""
LOG_INTERVAL_S = 60.0
REQUEST_S = 5.0


class HeldLocks(NamedTuple):
    """The locks of one group in one topic. ``waits`` has the requests that wait for jobs, by broker and id.

    ``renewals`` renew the locks that only the brokers know yet, because the responses have not been read.
    """

    topic: str
    group: str
    locks: list[Lock]
    lock_s: float
    waits: list[tuple[BrokerId, int]]
    renewals: list[tuple[BrokerId, SettleJobsRequest]]


class LockRenewalThread(threading.Thread):
    """Watches the running event loop until ``ended`` is set.

    ``held`` is called in this thread. ``connect`` returns another view of the cluster, for this thread's own loop.
    """

    def __init__(self, held: Callable[[], Iterable[HeldLocks]], connect: Callable[[], Cluster]) -> None:
        super().__init__(name="ottla-job-locks", daemon=True)
        self._held = held
        self._connect = connect
        self._loop, self._loop_thread = asyncio.get_running_loop(), threading.get_ident()
        self._has_run = threading.Event()
        self._logged_s = -LOG_INTERVAL_S
        self.ended = threading.Event()

    def _snapshot(self) -> list[HeldLocks]:
        while True:
            with suppress(RuntimeError):  # the loop has changed a collection meanwhile
                return [held for held in self._held() if held.locks or held.waits or held.renewals]

    def run(self) -> None:
        """See Thread.run."""
        while not self.ended.wait(LOOK_S):
            self._has_run.clear()
            try:
                self._loop.call_soon_threadsafe(self._has_run.set)
            except RuntimeError:  # the loop is closed
                return
            began_s = time.monotonic()
            while not self._has_run.wait(LOOK_S) and not self.ended.is_set() and self._loop.is_running():
                locks_s = [held.lock_s for held in self._snapshot() if held.locks]
                if locks_s and time.monotonic() - began_s > min(BLOCKED_S, min(locks_s) / 4):
                    self._name_blocker(time.monotonic() - began_s)
                    asyncio.run(self._keep_locks())

    def _name_blocker(self, blocked_s: float) -> None:
        if time.monotonic() - self._logged_s < LOG_INTERVAL_S:
            return
        self._logged_s = time.monotonic()
        frames = traceback.extract_stack(sys._current_frames().get(self._loop_thread))
        own = [index for index, frame in enumerate(frames) if frame.name == "_completed"]
        places = frames[own[-1] + 1 :] if own else []
        names = [f"{frame.name} ({frame.filename}:{frame.lineno})" for frame in (places or frames[-1:])]
        log.warning(
            "%s has blocked the event loop for %.1f s%s. Another thread renews the locks, but no other job goes on. "
            "Write the handler with def instead of async def, or use asyncio.to_thread.",
            names[0],
            blocked_s,
            f", in {names[-1]}" if len(names) > 1 else "",
        )

    async def _keep_locks(self) -> None:
        cluster = self._connect()
        try:
            while not self._has_run.is_set() and not self.ended.is_set():
                found = self._snapshot()
                results = await asyncio.gather(*(_renew(cluster, held) for held in found), return_exceptions=True)
                for error in filter(None, results):
                    log.warning("Locks could not be renewed while the event loop is blocked: %r", error)
                pause_s = min((held.lock_s / 3 for held in found), default=LOOK_S) if not any(results) else LOOK_S
                self._has_run.wait(min(pause_s, BLOCKED_S))  # this loop has nothing else to do
        finally:
            await cluster.close()


async def _renew(cluster: Cluster, held: HeldLocks) -> None:
    async with asyncio.timeout(REQUEST_S):
        await LeaseManager(cluster).settle(
            held.topic, held.group, [LeaseAcknowledgement(lock, RENEW) for lock in held.locks]
        )
        for broker, wait_id in held.waits:
            with suppress(OttlaError):  # then the waiting request has failed, too
                connection = await cluster.connection(broker, "fetch")
                await connection.request(StopWaitingRequest(wait_id), timeout_s=REQUEST_S)
        for broker, request in held.renewals:
            connection = await cluster.connection(broker, "main")
            await connection.request(request, timeout_s=REQUEST_S)
