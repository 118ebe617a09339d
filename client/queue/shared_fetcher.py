"""One job fetcher for all workers of a client with the same topics and group, and the thread that renews its locks.

So twenty tasks with a queue each cost the brokers no more than one queue with a concurrency of twenty.
"""

import asyncio
import logging
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from ottla.common.randomness import new_id
from ottla.common.tasks import wait_at_most
from ottla.log.model import BrokerId
from ottla.protocol.jobs import GIVE_BACK, RENEW, SettleJobsRequest, StopWaitingRequest

from ..cluster.metadata import Cluster
from ..cluster.moves import Move
from ..errors import OttlaError
from .job import AcquiredJob, Job, Lock, QueueTopic
from .job_fetcher import JobFetcher
from .leasing import LeaseAcknowledgement, LeaseManager
from .membership import ShareMembership

log = logging.getLogger("ottla.client")


# --- watchdog ---------------------------------------------------------------------------------------------------------
# Keeps the locks of a client's jobs while a handler blocks its event loop.
#
# A thread regularly schedules a callback on the loop. While that does not run, the thread renews the locks over
# connections of its own, and ends the requests that wait for jobs: the loop would not read their responses before the
# locks end.

CHECK_INTERVAL_S = 0.1
BLOCKED_S = 1.0
"""The loop counts as blocked if it has not run for this long, or for a quarter of a lock's duration."""
LOG_INTERVAL_S = 60.0
REQUEST_S = 5.0


class HeldLocks(NamedTuple):
    """What the renewal thread needs to keep one group's jobs of one topic locked.

    ``waits`` has the long polls to end, by broker and id.
    ``renewals`` are requests that renew the locks of jobs in fetch responses that the client has not read yet.
    """

    topic: str
    group: str
    locks: list[Lock]
    lock_s: float
    waits: list[tuple[BrokerId, int]]
    renewals: list[tuple[BrokerId, SettleJobsRequest]]
    membership: ShareMembership
    on_forbidden: Callable[[OttlaError], None]


class LockRenewalThread(threading.Thread):
    """Renews job locks while the client's event loop is blocked. It runs until ``ended`` is set.

    ``held`` returns the locks to renew, and ``connect`` a new Cluster with its own connections for this thread.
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
        while not self.ended.wait(CHECK_INTERVAL_S):
            self._has_run.clear()
            try:
                self._loop.call_soon_threadsafe(self._has_run.set)
            except RuntimeError:  # the loop is closed
                return
            began_s = time.monotonic()
            while not self._has_run.wait(CHECK_INTERVAL_S) and not self.ended.is_set() and self._loop.is_running():
                locks_s = [held.lock_s for held in self._snapshot() if held.locks]
                if locks_s and time.monotonic() - began_s > min(BLOCKED_S, min(locks_s) / 4):
                    self._name_blocker(time.monotonic() - began_s)
                    asyncio.run(self._keep_locks())

    def _name_blocker(self, blocked_s: float) -> None:
        if time.monotonic() - self._logged_s < LOG_INTERVAL_S:
            return
        self._logged_s = time.monotonic()
        frames = traceback.extract_stack(sys._current_frames().get(self._loop_thread))
        own = [index for index, frame in enumerate(frames) if frame.name in ("_completed", "completed")]
        locations = frames[own[-1] + 1 :] if own else []
        names = [f"{frame.name} ({frame.filename}:{frame.lineno})" for frame in (locations or frames[-1:])]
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
                pause_s = (
                    min((held.lock_s / 3 for held in found), default=CHECK_INTERVAL_S)
                    if not any(results)
                    else CHECK_INTERVAL_S
                )
                self._has_run.wait(min(pause_s, BLOCKED_S))  # this loop has nothing else to do
        finally:
            await cluster.close()


async def _renew(cluster: Cluster, held: HeldLocks) -> None:
    async with asyncio.timeout(REQUEST_S):
        renewals = [LeaseAcknowledgement(lock, RENEW) for lock in held.locks]
        _, refusal = await LeaseManager(cluster).settle(held.topic, held.group, renewals)
        if refusal is not None:
            held.on_forbidden(refusal)
        for broker, wait_id in held.waits:
            with suppress(OttlaError):  # then the waiting request has failed, too
                connection = await cluster.connection(broker, "fetch")
                await connection.request(StopWaitingRequest(wait_id), timeout_s=REQUEST_S)
        for broker, request in held.renewals:
            connection = await cluster.connection(broker, "main")
            await connection.request(request, timeout_s=REQUEST_S)
    # The locks must not wait for the coordinator.
    await wait_at_most(min(BLOCKED_S, held.lock_s / 3), held.membership.heartbeat(cluster))


# --- shared fetcher ---------------------------------------------------------------------------------------------------

CLOSE_S = 5.0
"""How long a worker that leaves waits for the responses to its last acknowledgements."""


@dataclass(frozen=True, slots=True, eq=False)
class QueueCallbacks:
    """The callbacks through which a shared fetcher reaches one of its workers.

    ``free_slots`` returns how many slots wait for a job, and ``wanted`` how many more jobs the worker can use,
    including prefetched ones. ``arrived`` delivers jobs. ``fail`` is called with an error that ends all workers, and
    ``open_again`` if the group has no state in a partition (it is new, or the group was deleted). ``jobs`` returns the
    worker's jobs. ``may_block`` means that user code may block the event loop, so a thread must renew the locks.
    """

    free_slots: Callable[[], int]
    wanted: Callable[[], int]
    arrived: Callable[[Sequence[AcquiredJob]], None]
    fail: Callable[[OttlaError], None]
    open_again: Callable[[], None]
    jobs: Callable[[], Sequence[Job[Any, Any]]] = list
    may_block: bool = False
    give_back_prefetched: Callable[[], None] = lambda: None


class SharedFetcher:
    """The job fetcher of all workers with the same group and topics. ``ended`` is called when the last one leaves."""

    def __init__(self, cluster: Cluster, topics: Sequence[QueueTopic], group: str, ended: Callable[[], None]) -> None:
        self._workers: dict[QueueCallbacks, None] = {}  # the one that got jobs last is at the end
        self._ended = ended
        self._topics = topics
        self._group = group
        self._clock = cluster.clock
        self.lock_s = 30.0  # of the jobs that came last
        self._has_warned = False
        self.membership = ShareMembership(
            cluster, group, [each.name for each in topics], f"worker-{new_id(cluster.rng)}"
        )
        self.job_fetcher = JobFetcher(
            cluster,
            topics,
            group,
            self.membership.member_id,
            wanted=self._wanted,
            arrived=self._arrived,
            failed=self._fail,
            lost_group=self._open_again,
        )
        self._running: dict[tuple[int, int, int], Job[Any, Any]] = {}  # since before a switch
        self._has_moved = False
        cluster.succession.listen(self)
        self.site_changed(cluster.succession.last_move)  # the topics may have been looked up before it

    def site_changed(self, move: Move | None) -> None:
        if move is None:
            return
        for worker in self._workers:
            worker.give_back_prefetched()
        jobs, senders = [job for worker in self._workers for job in worker.jobs()], self.job_fetcher.ack_sender
        for rank, sender in enumerate(senders):
            sender.follow(move, [job.locked for job in jobs if job.rank == rank])
        self._running = {(it.rank, *it.locked[:2]): it for it in jobs if senders[it.rank].old_locks[it.locked]}
        self._has_moved = any(sender.old_locks for sender in senders)
        self.job_fetcher.follow(move)

    def _is_new(self, job: AcquiredJob) -> bool:
        """Whether a job must run. One that this worker had before a switch only takes over the new lock."""
        sender, place = self.job_fetcher.ack_sender[job.rank], job.lock[:2]
        sender.old_locks.pop(job.lock, None)
        running = self._running.pop((job.rank, *place), None)
        if (ended := sender.carried.pop(place, None)) is not None:
            sender.acknowledge(job.lock, ended.how, delay_ms=ended.delay_ms, reason=ended.reason)
        elif running is not None and not running.settled:
            running.locked, running.until_s = job.lock, job.until_s
        else:
            return True
        return False

    def join(self, worker: QueueCallbacks) -> None:
        self._workers[worker] = None

    def warn_of_renewal(self, refusal: OttlaError) -> None:
        """Warn that the group forbids lock renewals. Logs only once, since every long job would repeat the warning."""
        if not self._has_warned:
            self._has_warned = True
            log.warning("Jobs that outlast their lock are delivered again, or become dead letters: %s", refusal)

    async def leave(self, worker: QueueCallbacks, timeout_s: float | None = None) -> None:
        """Remove a worker, and wait up to ``timeout_s`` (default CLOSE_S) for pending acknowledgements."""
        del self._workers[worker]
        is_last = not self._workers
        if is_last:
            self._ended()
        work = self.job_fetcher.finish() if is_last else self.job_fetcher.flush_acknowledgements()
        await wait_at_most(timeout_s or CLOSE_S, work)
        if is_last:
            await self.job_fetcher.close()
            await self.membership.leave()

    async def recall(self, timeout_s: float = CLOSE_S) -> None:
        """Wait until the pending acknowledgements are confirmed, for at most ``timeout_s``.

        With a single worker, also end the long polls, so that no job stays locked by a response that nobody wants.
        """
        work = self.job_fetcher.recall() if len(self._workers) == 1 else self.job_fetcher.flush_acknowledgements()
        await wait_at_most(timeout_s, work)

    def held(self) -> Iterator[HeldLocks]:
        """Yield the locks to renew for each topic. The LockRenewalThread calls this from its own thread."""
        jobs = [job for worker in list(self._workers) for job in worker.jobs()]
        for rank, topic in enumerate(self._topics):
            locks = {job.locked for job in jobs if job.rank == rank}.union(
                self.job_fetcher.ack_sender[rank].pending_locks
            )
            waits, renewals = self.job_fetcher.waits(rank), self.job_fetcher.pending_renewals(rank)
            yield HeldLocks(
                topic.name,
                self._group,
                list(locks.difference(self.job_fetcher.ack_sender[rank].old_locks)),
                self.lock_s,
                waits,
                renewals,
                self.membership,
                self.warn_of_renewal,
            )

    def _wanted(self) -> int:
        return sum([max(0, worker.wanted()) for worker in self._workers])

    def _arrived(self, jobs: list[AcquiredJob]) -> None:
        """Give jobs to free slots first, and then to workers that prefetch. Jobs that no worker needs are released."""
        self.lock_s = max(0.3, jobs[0].until_s - self._clock.monotonic())
        if self._has_moved:
            jobs = list(filter(self._is_new, jobs))
        if len(self._workers) == 1:
            next(iter(self._workers)).arrived(jobs)
            return
        begin = 0
        for only_idle in (True, False):
            for worker in list(self._workers):
                if begin == len(jobs):
                    return
                count = worker.free_slots() if only_idle else worker.wanted()
                if count > 0:
                    del self._workers[worker]
                    self._workers[worker] = None
                    worker.arrived(jobs[begin : begin + count])
                    begin = min(begin + count, len(jobs))
        for job in jobs[begin:]:
            self.job_fetcher.ack_sender[job.rank].acknowledge(job.lock, GIVE_BACK)

    def _fail(self, error: OttlaError) -> None:
        for worker in list(self._workers):
            worker.fail(error)

    def _open_again(self) -> None:
        for worker in list(self._workers)[:1]:
            worker.open_again()


class SharedFetchers:
    """A client's shared job fetchers. ``connect`` returns a Cluster with separate connections, to renew locks."""

    def __init__(self, cluster: Cluster, connect: Callable[[], Cluster] | None = None) -> None:
        self._cluster = cluster
        self._connect = connect
        self._fetchers: dict[tuple[str, tuple[QueueTopic, ...]], SharedFetcher] = {}
        self._renewal_thread: LockRenewalThread | None = None

    def join(self, topics: Sequence[QueueTopic], group: str, worker: QueueCallbacks) -> SharedFetcher:
        key = (group, tuple(topics))
        fetcher = self._fetchers.get(key)
        if fetcher is None:
            fetcher = self._fetchers[key] = SharedFetcher(self._cluster, key[1], group, partial(self._remove, key))
        fetcher.join(worker)
        if worker.may_block and self._renewal_thread is None and self._connect is not None:
            self._renewal_thread = LockRenewalThread(self._held, self._connect)
            self._renewal_thread.start()
        return fetcher

    def _held(self) -> list[HeldLocks]:
        return [held for fetcher in list(self._fetchers.values()) for held in fetcher.held()]

    def _remove(self, key: tuple[str, tuple[QueueTopic, ...]]) -> None:
        del self._fetchers[key]
        if not self._fetchers and self._renewal_thread is not None:
            self._renewal_thread.ended.set()
            self._renewal_thread = None
