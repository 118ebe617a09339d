"""The workers of one client that want jobs of the same topics for the same group. They share their requests.

So twenty tasks with a queue each cost the brokers no more than one queue with twenty hands.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from ottla.log.environment.chance import new_id
from ottla.protocol.jobs import GIVE_BACK

from ..cluster.metadata import Cluster
from ..errors import OttlaError
from .job import Job
from .taken import AcquiredJob
from .taking import ShareFetcher
from .topic import QueueTopic
from .watchdog import HeldLocks, LockRenewalThread

CLOSE_S = 5.0
"""How long a worker that leaves waits for the answers to its last words."""


@dataclass(frozen=True, slots=True, eq=False)
class QueueCallbacks:
    """How a crew reaches one of its workers.

    ``idle_hands`` returns how many hands wait for a job, and ``wanted`` how many more jobs the worker can use, with
    those that it reads ahead. ``arrived`` gets jobs. ``fail`` is called with an error that ends all workers, and
    ``open_again`` if the group has no progress in a partition, because that is new or the group was deleted. ``jobs``
    returns those that the worker has, and ``may_block`` is set if the program runs code in the event loop.
    """

    idle_hands: Callable[[], int]
    wanted: Callable[[], int]
    arrived: Callable[[Sequence[AcquiredJob]], None]
    fail: Callable[[OttlaError], None]
    open_again: Callable[[], None]
    jobs: Callable[[], Sequence[Job[Any, Any]]] = list
    may_block: bool = False


class SharedFetcher:
    """The workers of one group and its topics. ``ended`` is called when the last one has left."""

    def __init__(self, cluster: Cluster, topics: Sequence[QueueTopic], group: str, ended: Callable[[], None]) -> None:
        self._workers: dict[QueueCallbacks, None] = {}  # the one that got jobs last is at the end
        self._ended = ended
        self._topics = topics
        self._group = group
        self._clock = cluster.clock
        self.lock_s = 30.0  # of the jobs that came last
        self.taking = ShareFetcher(
            cluster,
            topics,
            group,
            f"worker-{new_id(cluster.chance)}",
            wanted=self._wanted,
            arrived=self._arrived,
            failed=self._fail,
            lost_group=self._open_again,
        )

    def join(self, worker: QueueCallbacks) -> None:
        """Take jobs for one more worker."""
        self._workers[worker] = None

    async def leave(self, worker: QueueCallbacks, timeout_s: float | None = None) -> None:
        """Take no more jobs for a worker. Returns when all that it has said of those before is answered."""
        del self._workers[worker]
        is_last = not self._workers
        if is_last:
            self._ended()
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s or CLOSE_S):
                await (self.taking.finish() if is_last else self.taking.all_answered())
        if is_last:
            await self.taking.close()

    async def recall(self, timeout_s: float = CLOSE_S) -> None:
        """Return when the cluster counts no job as held that the workers have given back, or do not know of yet."""
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await (self.taking.recall() if len(self._workers) == 1 else self.taking.all_answered())

    def held(self) -> Iterator[HeldLocks]:
        """Yield what the watchdog must keep. It calls this from its own thread."""
        jobs = [job for worker in list(self._workers) for job in worker.jobs()]
        for rank, topic in enumerate(self._topics):
            locks = {job.locked for job in jobs if job.rank == rank}.union(self.taking.settling[rank].unanswered)
            waits, renewals = self.taking.waits(rank), self.taking.pending_renewals(rank)
            yield HeldLocks(topic.name, self._group, list(locks), self.lock_s, waits, renewals)

    def _wanted(self) -> int:
        return sum([max(0, worker.wanted()) for worker in self._workers])

    def _arrived(self, jobs: list[AcquiredJob]) -> None:
        """Give jobs to idle hands first, and then to those that read ahead. Jobs that nobody wants any more go back."""
        self.lock_s = max(0.3, jobs[0].until_s - self._clock.monotonic())
        if len(self._workers) == 1:
            next(iter(self._workers)).arrived(jobs)
            return
        begin = 0
        for only_idle in (True, False):
            for worker in list(self._workers):
                if begin == len(jobs):
                    return
                count = worker.idle_hands() if only_idle else worker.wanted()
                if count > 0:
                    del self._workers[worker]
                    self._workers[worker] = None
                    worker.arrived(jobs[begin : begin + count])
                    begin = min(begin + count, len(jobs))
        for job in jobs[begin:]:
            self.taking.settling[job.rank].say(job.lock, GIVE_BACK)

    def _fail(self, error: OttlaError) -> None:
        for worker in list(self._workers):
            worker.fail(error)

    def _open_again(self) -> None:
        for worker in list(self._workers)[:1]:
            worker.open_again()


class SharedFetchers:
    """The crews of one client. ``connect`` returns another view of the cluster, with which a watchdog renews locks."""

    def __init__(self, cluster: Cluster, connect: Callable[[], Cluster] | None = None) -> None:
        self._cluster = cluster
        self._connect = connect
        self._crews: dict[tuple[str, tuple[QueueTopic, ...]], SharedFetcher] = {}
        self._watchdog: LockRenewalThread | None = None

    def join(self, topics: Sequence[QueueTopic], group: str, worker: QueueCallbacks) -> SharedFetcher:
        """Return the crew to which the worker belongs from now on."""
        key = (group, tuple(topics))
        crew = self._crews.get(key)
        if crew is None:
            crew = self._crews[key] = SharedFetcher(self._cluster, key[1], group, partial(self._remove, key))
        crew.join(worker)
        if worker.may_block and self._watchdog is None and self._connect is not None:
            self._watchdog = LockRenewalThread(self._held, self._connect)
            self._watchdog.start()
        return crew

    def _held(self) -> list[HeldLocks]:
        return [held for crew in list(self._crews.values()) for held in crew.held()]

    def _remove(self, key: tuple[str, tuple[QueueTopic, ...]]) -> None:
        del self._crews[key]
        if not self._crews and self._watchdog is not None:
            self._watchdog.ended.set()
            self._watchdog = None
