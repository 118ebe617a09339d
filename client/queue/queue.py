"""The worker's side of a queue: it takes a share group's jobs, renews their locks, and acknowledges them."""

import asyncio
import logging
import weakref
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from types import TracebackType
from typing import Any, Self, cast

from ottla.common.durations import Duration
from ottla.common.tasks import TaskSet
from ottla.protocol.jobs import ACK, GIVE_BACK, REJECT, RENEW, RETRY, OpenQueueRequest, OpenQueueResponse
from ottla.protocol.message import FEW_MAX, pieces

from ..cluster.coordinator import GroupCoordinatorClient
from ..cluster.delays import check_delay
from ..cluster.grants import advising_grants, to_consume
from ..cluster.metadata import Cluster
from ..consume.reader import Decoding, decoded
from ..consume.starts import Start, share_group_start
from ..errors import LockLost, OttlaError, TopicNotFound, error_for
from ..records import K, V
from ..runtime.cleanup import despite_cancellation
from ..runtime.handlers import Around, describe, with_hook
from ..runtime.stopping import GRACE_S, finishing_at_sigterm, grace_of, let_others_finish
from ..serializers import UndecodableRecord
from .job import AcquiredJob, Job, QueueTopic
from .job_fetcher import RENEWAL_FORBIDDEN, OnAcknowledged
from .runner import JobSource, Outcomes, Runner, job_id, run_options
from .shared_fetcher import QueueCallbacks, SharedFetcher, SharedFetchers
from .turns import PrefetchTurns

log = logging.getLogger("ottla.client")
stop_log = log.getChild("stop")
"""`ottla queue work` shows these messages, although they are no warnings."""

AHEAD_S = 0.1
"""A worker prefetches as many jobs as its handlers finish within this time."""
AHEAD_MAX = 500
OPEN_TIMEOUT_S = 30.0
RESUMED_S = 0.25
"""Jobs that arrive this soon after the process was suspended are given back: their locks may have expired."""
RENEWALS = 3
"""A lock is renewed after 1/RENEWALS of its duration."""
UNUSED_S = 1.0
"""Prefetched jobs are released if no free slot needs one during this time."""
RECALL_S = 1.0
"""How long ``run`` waits, after its grace period, for the cluster to confirm the jobs that it has given back."""
DRAIN_S = 10.0
"""How long a worker may pause taking jobs, to make room for a suspect: a job that may have killed another worker."""
SUSPECT_S = 1.0
"""No jobs are fetched until a suspect has run this long, since most jobs that kill their worker do so at once."""

Handler = Callable[[Job[K, V]], object] | Callable[[list[Job[K, V]]], object]


class OpenTimeout(OttlaError, TimeoutError):
    """No coordinator has opened the queue in time. It is also a TimeoutError, for compatibility with 0.3.0."""

    code = "OTTLA-REQUEST-TIMED-OUT"
    retriable = True


@contextmanager
def showing_stops() -> Iterator[None]:
    """Print the notice of a SIGTERM during the block, because the user of a command waits for its end."""
    stop_log.setLevel(logging.INFO)
    stop_log.addHandler(shown := logging.StreamHandler())
    try:
        yield
    finally:
        stop_log.removeHandler(shown)


class Queue[K = bytes, V = bytes]:
    """The jobs of a topic for one group, created by ``Client.queue``. Use it as a context manager.

    Each job goes to one worker, however many there are. While a worker has a job, the SDK renews its lock. If the
    worker dies, the lock ends, and another worker gets the job if it has attempts left. With several ``topics``,
    workers get jobs of a later one while those before it have none available.
    """

    def __init__(
        self,
        cluster: Cluster,
        fetchers: SharedFetchers,
        topics: tuple[str, ...],
        group: str,
        start: Start | None,
        decoding: Decoding,
    ) -> None:
        decoding.check()
        self.topics = topics
        self.group = group
        self._cluster = cluster
        self._fetchers = fetchers
        self._start = None if start is None else share_group_start(start)
        self._decoding = decoding
        self._learning = TaskSet()
        self._undecoded: dict[int, Sequence[AcquiredJob]] = {}  # the jobs of those tasks, by the ``id`` of their list
        self._coordinator = GroupCoordinatorClient(cluster, group)
        self._fetcher: SharedFetcher | None = None  # None until the queue is open
        self._ready: deque[Job[K, V]] = deque()
        self._turns = PrefetchTurns(self._ready)
        self._waiting: deque[asyncio.Future[Job[K, V] | None]] = deque()
        self._in_progress: dict[Job[K, V], float] = {}  # and since when
        # The current job of each loop, and whether that loop still exists. A job of a cancelled block has no loop.
        self._looped: dict[Job[K, V], Callable[[], object]] = {}
        self._loops_of_tasks: dict[asyncio.Task[Any] | None, JobLoop[K, V]] = {}  # for calls of ``anext(queue)``
        self._passed: dict[Job[K, V], None] = {}  # finished by their loops, but not acknowledged yet
        self._failure: OttlaError | None = None
        self._renewing: asyncio.Task[None] | None = None
        self._opening: asyncio.Task[None] | None = None
        self._job_s = 1.0  # how long a worker has a job, on average
        self._moved_s = 0.0  # when jobs last arrived or were dispatched
        self._closed = self._stopped = False
        self._reads_ahead = self._may_block = True
        self._unconfirmed = 0  # acknowledgements without a response
        self._has_waited = False  # whether a stopped ``run`` has already waited for those acknowledgements
        # The jobs here that limit how many this worker may have, each with the time from which it allows fetches.
        self._suspects: dict[Job[K, V], float] = {}
        self._drains_to: int | None = None  # nothing is taken while more jobs run
        self._drain_until_s = self._drain_deadline_s = 0.0
        self._running_s, self._resumed_s = inf, -inf  # when the process last ran, and last continued after a pause
        self._recalling: asyncio.Task[None] | None = None
        self._batch = 1  # how many jobs a free slot takes
        self._loop: asyncio.AbstractEventLoop | None = None
        self._runners: set[Runner] = set()
        self.outcomes = Outcomes()  # of all calls of ``run``
        self._source = JobSource(
            group,
            self._next_job,
            self._take_ready,
            self._put_back,
            self._finish,
            self._give_back,
            {},
            self.outcomes,
            self._ready,
        )

    @property
    def closed(self) -> bool:
        """Whether the queue's ``async with`` block has ended."""
        return self._closed

    # --- lifecycle ---------------------------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        self._loop = self._cluster.check_loop()
        if self._closed:
            raise OttlaError("the queue is closed.", code="OTTLA-CLOSED", hint="Make a new one.")
        with advising_grants(to_consume(self.topics, self.group)):
            found = [await self._find(topic) for topic in self.topics]
            if (refusal := self._cluster.succession.known_refusal()) is not None:
                raise refusal
            await self._open()
        self._worker = QueueCallbacks(
            self._free_slots,
            self._wanted,
            self._arrived,
            self._fail,
            self._open_again,
            self._jobs,
            self._may_block,
            self._give_back_ready,
        )
        self._fetcher = self._fetchers.join(found, self.group, self._worker)
        self._renewing = asyncio.create_task(self._renew_forever(), name="ottla-renew-jobs")
        try:
            await self._fetcher.membership.join()
        except BaseException as error:
            await self.__aexit__(type(error), error, None)
            raise
        return self

    async def _find(self, name: str) -> QueueTopic:
        try:
            topic = await self._cluster.current_topic(name)
        except TopicNotFound:  # workers may start before the first job is sent
            topic = await self._cluster.topic(name, auto_create=True)
        assert topic.topic_id is not None
        return QueueTopic(name, topic.topic_id)

    async def _open(self) -> None:
        """Ask the coordinator to create the group, and its state in each partition, unless they exist."""
        for some in pieces(self.topics, FEW_MAX):
            request = OpenQueueRequest(self.group, some, self._start)
            try:
                async with asyncio.timeout(OPEN_TIMEOUT_S):
                    response = await self._coordinator.retry_forever(request, OpenQueueResponse, timeout_s=10.0)
            except TimeoutError as error:
                cause = self._coordinator.last_failure or "it did not respond"
                message = f"no coordinator of the group {self.group} opened the queue in {OPEN_TIMEOUT_S:g} s: {cause}"
                raise OpenTimeout(message, hint="Check the cluster: ottla doctor") from error
            if response.error:
                raise error_for(response.error, response.message, response.info)
        if response.lacks_dead_letters:
            log.warning(
                "The group %s has no dead-letter topic, so its failed jobs are dropped. Name one: "
                "ottla queue set -g %s --dead-letters dlq.%s",
                *(self.group, self.group, self.topics[0]),
            )

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._closed or self._fetcher is None:
            return
        self._closed = True
        if isinstance(error, Exception):
            for job in [job for job in self._looped if not job.settled]:
                self._acknowledge(job, RETRY, None, describe(error))
        self._acknowledge_passed(list(self._passed))
        for job in self._jobs():
            self._acknowledge(job, GIVE_BACK)
        self._ready.clear()
        for waiting in self._waiting:
            waiting.cancel()
        for runner in self._runners:
            runner.cancel()
        for task in (self._renewing, self._opening, self._recalling):
            if task is not None:
                task.cancel()
        self._learning.cancel()
        while self._undecoded:
            self._give_back_undecoded(self._undecoded.popitem()[1])
        with self._cluster.closing():
            await despite_cancellation(self._leave(self._fetcher))

    async def _leave(self, fetcher: SharedFetcher) -> None:
        await fetcher.leave(self._worker, RECALL_S if self._has_waited else None)
        if self._unconfirmed:
            self.outcomes.unconfirmed += self._unconfirmed
            log.warning("Jobs that are done may run again, because the cluster did not respond: %d.", self._unconfirmed)

    def _fail(self, error: OttlaError) -> None:
        self._failure = error
        while self._waiting:
            waiting = self._waiting.popleft()
            if not waiting.done():
                waiting.set_exception(error)

    def _open_again(self) -> None:
        if self._opening is None or self._opening.done():
            self._opening = asyncio.create_task(self._reopen(), name="ottla-open-queue")

    async def _reopen(self) -> None:
        try:
            await self._open()
        except OttlaError as error:
            if not error.retriable:
                self._fail(error)
        if self._fetcher is not None:
            self._fetcher.job_fetcher.wake()

    # --- acquiring ----------------------------------------------------------------------------------------------------

    def _jobs(self) -> list[Job[K, V]]:
        return [*self._in_progress, *self._ready]

    def _free_slots(self) -> int:
        return min(self._wanted(), len(self._waiting) * self._batch - len(self._ready))

    def _wanted(self) -> int:
        """Return how many more jobs to fetch: one for each free slot, plus what the slots can finish within AHEAD_S."""
        if self._closed or self._stopped or not (self._waiting or self._in_progress):
            return 0
        if self._drains_to is not None and len(self._in_progress) > self._drains_to:
            return 0
        if self._suspects:
            if self._cluster.clock.monotonic() < max(self._suspects.values()):
                return 0
            room = min(job.together for job in self._suspects) - len(self._in_progress)
            return max(0, min(room, len(self._waiting)) - len(self._ready))
        slots = len(self._waiting) + len(self._in_progress)
        ahead = int(slots * AHEAD_S / self._job_s) if self._job_s < AHEAD_S and self._reads_ahead else 0
        return len(self._waiting) * self._batch + min(ahead, AHEAD_MAX) - len(self._ready)

    def _arrived(self, found: Sequence[AcquiredJob]) -> None:
        if self._closed:  # it leaves its fetcher only in a later turn of the event loop
            self._give_back_undecoded(found)
        elif self._decoding.learns:
            self._undecoded[id(found)] = found
            self._learning.begin(self._learn_and_accept(found), "ottla-learn-schemas")
        else:
            self._accept(found)

    async def _learn_and_accept(self, found: Sequence[AcquiredJob]) -> None:
        """Fetch the jobs' schemas, and then accept the jobs. If that fails, give them back for other workers."""
        try:
            for topic in dict.fromkeys(job.record.topic for job in found):
                records = [job.record for job in found if job.record.topic == topic]
                await self._decoding.learn([each.key for each in records], [each.value for each in records], topic)
        except OttlaError as error:
            log.warning("Jobs are given back, because their schemas are not known: %s", error)
            self._give_back_undecoded(found)
        else:
            self._accept(found)
        finally:
            self._undecoded.pop(id(found), None)

    def _give_back_undecoded(self, found: Sequence[AcquiredJob]) -> None:
        for rank, lock, record, attempt, is_last, until_s, _ in found:
            self._acknowledge(Job(self, record, lock, attempt, is_last, until_s, rank), GIVE_BACK)

    def _accept(self, found: Sequence[AcquiredJob]) -> None:
        is_plain = self._decoding == Decoding()
        for rank, lock, record, attempt, is_last, until_s, together in found:
            job: Job[K, V] = Job(self, record, lock, attempt, is_last, until_s, rank, together)
            try:
                result = record if is_plain else decoded(self._decoding, record)
            except UndecodableRecord as error:
                reason = error.args[0]  # without the hint, which is for consumers
                log.warning("A job is rejected: %s", reason)
                self._acknowledge(job, REJECT, None, reason)
                continue
            if result is None:  # the user wants to skip such records
                self._acknowledge(job, ACK)
                continue
            job.record = result
            self._turns.append(job, record.key)
            if together:
                self._suspects[job] = inf
        if len(self._ready) > len(self._waiting):
            self._turns.sort()
        self._moved_s = self._cluster.clock.monotonic()
        self._note_running(self._moved_s)
        if self._stopped or self._moved_s < self._resumed_s + RESUMED_S:
            self._give_back_ready()
        elif self._suspects:
            self._isolate()
        self._dispatch()

    def _note_running(self, now_s: float) -> None:
        """Give back the prefetched jobs if the process was suspended for most of a lock's duration.

        Their locks may have expired, and another worker may have finished them.
        """
        if self._fetcher is not None and now_s - self._running_s > self._fetcher.lock_s * (1 - 1 / RENEWALS):
            self._resumed_s = now_s
            self._give_back_ready()
        self._running_s = max(self._running_s, now_s)

    def _isolate(self) -> None:
        """Limit the jobs that run beside a suspect, so that few others are interrupted if it kills this worker.

        A suspect is a job that may have killed an earlier worker. Its ``together`` is the most jobs that may run at
        once, itself included. A suspect that cannot begin because other jobs run is given back, since one of these
        might kill the worker. The worker then takes no jobs until enough running ones have ended. After DRAIN_S it
        takes jobs again, and for another DRAIN_S it keeps a suspect waiting instead of giving it back.
        """
        now_s, ready = self._cluster.clock.monotonic(), sorted(self._ready, key=lambda job: job.together or inf)
        running = [job.together for job in self._suspects if job in self._in_progress]
        self._ready.clear()
        limit = min(running, default=inf)
        for job in ready:
            count = len(self._in_progress) + len(self._ready) + 1
            fits = count <= min(limit, job.together or inf) and len(self._ready) < len(self._waiting)
            if job.together and not (fits or self._ready or running):
                fits = now_s < self._drain_deadline_s
                if not fits and self._drains_to is None:
                    self._drains_to, self._drain_until_s = job.together - 1, now_s + DRAIN_S
            if fits:
                self._ready.append(job)
                limit = min(limit, job.together or inf)
            else:
                self._acknowledge(job, GIVE_BACK)
                if 0 < job.together < limit:
                    self._pause_beside_suspects(now_s + DRAIN_S)

    def _pause_beside_suspects(self, until_s: float) -> None:
        """Leave a suspect with a lower limit to other workers. Each fetch would only bring it back at once."""
        for job, from_s in self._suspects.items():
            self._suspects[job] = max(from_s, until_s)

    def _dispatch(self) -> None:
        now_s = self._cluster.clock.monotonic()
        while self._ready and self._waiting and not 0 < self._ready[0].together <= len(self._in_progress):
            waiting = self._waiting.popleft()
            if not waiting.done():
                job = self._ready.popleft()
                self._in_progress[job] = now_s
                self._moved_s = now_s
                waiting.set_result(job)

    def _check_open(self) -> None:
        if self._fetcher is None or self._closed:
            raise OttlaError("the queue is not open.", code="OTTLA-CLOSED", hint="Use it in `async with`.")

    async def take(self) -> Job[K, V]:
        """Return the next job. Waits for it without a timeout. Settle it with its methods, or use it in ``async with``.

        Any number of tasks may do this at a time. Raises the error that ended the queue, such as TopicNotFound, and
        OTTLA-CLOSED after ``stop``.
        """
        job = await self._next_job()
        if job is None:
            raise OttlaError("the queue is stopped.", code="OTTLA-CLOSED", hint="Make a new one.")
        return job

    async def _next_job(self) -> Job[K, V] | None:
        """Return the next job, or None once the queue is stopped."""
        if self._stopped:
            return None
        self._check_open()
        assert self._fetcher is not None
        if self._failure is not None:
            raise self._failure
        self._note_running(now_s := self._cluster.clock.monotonic())
        if self._ready and not self._waiting and not self._suspects:
            ready = self._ready.popleft()
            self._in_progress[ready] = self._moved_s = now_s
            return ready
        waiting: asyncio.Future[Job[K, V] | None] = asyncio.get_running_loop().create_future()
        self._waiting.append(waiting)
        self._dispatch()
        self._fetcher.job_fetcher.wake()
        try:
            job = await waiting
            if job is not None and job.together:
                await self._fetcher.recall()
                if job in self._suspects:
                    self._suspects[job] = self._cluster.clock.monotonic() + SUSPECT_S
            return job
        except asyncio.CancelledError:
            if waiting.cancelled():
                with suppress(ValueError):
                    self._waiting.remove(waiting)
            elif waiting.done() and waiting.exception() is None and (job := waiting.result()):
                self._give_back(job)
            raise

    def _take_ready(self, count: int) -> list[Job[K, V]]:
        """Return up to ``count`` prefetched jobs, for a slot that has just got one. None of them is still running."""
        jobs: list[Job[K, V]] = []
        while len(jobs) < count and self._ready and not self._suspects and not self._stopped:
            if self._ready[0].locked.acquisition > 1 and job_id(self._ready[0]) in self._source.running:
                break
            jobs.append(job := self._ready.popleft())
            self._in_progress[job] = self._moved_s
        return jobs

    def _put_back(self, jobs: list[Job[K, V]]) -> None:
        """Undo ``_take_ready`` for jobs that have not begun."""
        for job in reversed(jobs):
            if self._stopped or self._suspects:
                self._give_back(job)
            elif self._in_progress.pop(job, None) is not None:
                self._ready.appendleft(job)
        if jobs:
            self._dispatch()

    def _give_back(self, job: Job[K, V]) -> None:
        """Release a job that was taken for the application, but has not reached it."""
        if not job.settled:
            self._acknowledge(job, GIVE_BACK)

    def __aiter__(self) -> "JobLoop[K, V]":
        return JobLoop(self)

    def __anext__(self) -> Coroutine[Any, Any, Job[K, V]]:
        """Return the next job, and acknowledge the task's last one unless it was settled. Raises as ``take`` does."""
        if (task := asyncio.current_task()) not in self._loops_of_tasks:
            self._loops_of_tasks[task] = JobLoop(self)
            if task is not None:
                task.add_done_callback(self._loops_of_tasks.pop)
        return self._loops_of_tasks[task].__anext__()

    async def _next_in(self, loop: "JobLoop[K, V]") -> Job[K, V]:
        previous, loop.job = loop.job, None
        if previous is None:
            self._retry_left(list(self._looped))
        elif previous in self._looped and self._looped[previous]() is loop:
            del self._looped[previous]
            if not previous.settled:
                self._pass(previous)
        if (job := await self._next_job()) is None:
            raise StopAsyncIteration
        loop.job, self._looped[job] = job, weakref.ref(loop)
        return job

    def interrupted(self, job: Job[Any, Any]) -> None:
        self._looped[job] = lambda: None

    def _retry_left(self, jobs: list[Job[K, V]]) -> None:
        """Retry those of these jobs that the program has not settled, although it has left their loops.

        The attempt counts, or a program that begins a new loop after each error would try one job for ever.
        """
        for job in jobs:
            if job in self._looped and self._looped[job]() is None:
                del self._looped[job]
                if not job.settled:
                    log.warning("%r is tried again, because its loop or block was left before it was settled.", job)
                    self._acknowledge(job, RETRY, None, "its loop or block was left before it was settled")

    def _pass(self, job: Job[K, V]) -> None:
        """Defer the acknowledgement of an ``async for`` job, so that a new task can enter ``async with job`` first."""
        if not self._passed:
            asyncio.get_running_loop().call_soon(self._acknowledge_after_tasks)
        self._note_acknowledged(job, ACK)
        self._passed[job] = None

    def _acknowledge_after_tasks(self) -> None:
        """Schedule the acknowledgements that ``_pass`` deferred, to run after the tasks created for those jobs."""
        asyncio.get_running_loop().call_soon(self._acknowledge_passed, list(self._passed))

    def _acknowledge_passed(self, jobs: list[Job[K, V]]) -> None:
        for job in jobs:
            if job in self._passed:
                del self._passed[job]
                self._finish(job)
        if self._passed:
            self._acknowledge_after_tasks()

    def entered(self, job: Job[Any, Any]) -> None:
        self._looped.pop(job, None)
        if job in self._passed:
            del self._passed[job]
            job.settled = False
            self._in_progress[job] = self._cluster.clock.monotonic()
        elif job.settled:
            log.error(
                "%r was settled before its block began, so it is not retried if the block fails. A loop acknowledges "
                "its job when it asks for the next one. To pass jobs to other tasks or threads, use take() or run().",
                job,
            )

    def _finish(self, job: Job[K, V]) -> None:
        """Acknowledge a job without waiting for the response. A lost lock is only logged."""
        self._unconfirmed += 1
        self._acknowledge(job, ACK, on_done=partial(self._acknowledged, job))

    def _acknowledged(self, job: Job[K, V], error: OttlaError | None) -> None:
        self._unconfirmed -= 1
        if error is not None:
            self.outcomes.unconfirmed += 1
            log.warning("%r was done, but its acknowledgement failed: %s", job, error)

    # --- settling ----------------------------------------------------------------------------------------------------

    def _note_acknowledged(self, job: Job[Any, Any], how: str) -> None:
        """Mark a job as settled and no longer in progress, and update the average duration of jobs."""
        job.settled = True
        since_s = self._in_progress.pop(job, None)
        if since_s is not None and how != GIVE_BACK:
            self._job_s += (self._cluster.clock.monotonic() - since_s - self._job_s) / 8
        if self._suspects or self._drains_to is not None:
            self._released(job)

    def _released(self, job: Job[Any, Any]) -> None:
        """After a job has left this worker, lift any limit that it put on concurrency (see ``_isolate``)."""
        self._suspects.pop(job, None)
        if self._drains_to is not None and len(self._in_progress) <= self._drains_to:
            self._drains_to = None
        asyncio.get_running_loop().call_soon(self._dispatch)

    def _acknowledge(
        self,
        job: Job[K, V],
        how: str,
        delay_ms: int | None = None,
        reason: str = "",
        on_done: OnAcknowledged | None = None,
    ) -> None:
        assert self._fetcher is not None
        if how != RENEW:
            self._note_acknowledged(job, how)
        self._fetcher.job_fetcher.ack_sender[job.rank].acknowledge(
            job.locked, how, delay_ms=delay_ms, reason=reason, on_done=on_done
        )

    async def settle(self, job: Job[Any, Any], how: str, delay_ms: int | None, reason: str) -> None:
        assert self._fetcher is not None
        if delay_ms:
            check_delay(self._cluster, job.topic, delay_ms)
        if how != RENEW:
            self._note_acknowledged(job, how)
        await self._fetcher.job_fetcher.ack_sender[job.rank].acknowledge_and_wait(
            job.locked, how, delay_ms=delay_ms, reason=reason
        )

    async def _renew_forever(self) -> None:
        """Run the worker's periodic upkeep, which mainly renews each job's lock after a third of its duration."""
        clock = self._cluster.clock
        locks_s: dict[Job[K, V], float] = {}
        self._running_s = clock.monotonic()
        while True:
            self._note_running(now_s := clock.monotonic())
            self._give_back_unused(now_s)
            self._limit_drain(now_s)
            held = self._jobs()
            known = locks_s
            locks_s = {job: known[job] if job in known else max(0.3, job.until_s - now_s) for job in held}
            for job, lock_s in locks_s.items():
                if job.until_s - now_s > lock_s * (1 - 1 / RENEWALS):
                    continue
                self._retry_left([job])  # only now, since the program may settle a job after ``break``
                if not job.settled:
                    job.until_s = now_s + lock_s
                    self._acknowledge(job, RENEW, on_done=partial(self._renewed, job))
            assert self._fetcher is not None
            if self._suspects:
                self._fetcher.job_fetcher.wake()
            await asyncio.sleep(min([0.5, self._fetcher.lock_s / 6, *(lock_s / 6 for lock_s in locks_s.values())]))

    def _give_back_unused(self, now_s: float) -> None:
        """Give back the prefetched jobs for other workers, if the running jobs take longer than expected."""
        if not self._ready or self._suspects:
            return
        if now_s - self._moved_s > UNUSED_S:
            self._job_s = max(self._job_s, UNUSED_S)
            self._give_back_ready()
        elif len(self._ready) * self._job_s > 2 * UNUSED_S * max(1, len(self._in_progress) + len(self._waiting)):
            self._give_back_ready()

    def _give_back_ready(self) -> None:
        while self._ready:
            self._acknowledge(self._ready.pop(), GIVE_BACK)

    def _limit_drain(self, now_s: float) -> None:
        """After DRAIN_S, end the pause in fetching that isolates a suspected poison job (see ``_isolate``).

        Otherwise one such job could keep each worker idle until its longest job ends.
        """
        if self._drains_to is not None and now_s > self._drain_until_s:
            assert self._fetcher is not None
            self._drains_to, self._drain_deadline_s = None, now_s + DRAIN_S
            self._fetcher.job_fetcher.wake()

    def _renewed(self, job: Job[K, V], error: OttlaError | None) -> None:
        if error is not None and error.code == RENEWAL_FORBIDDEN and self._fetcher is not None:
            self._fetcher.warn_of_renewal(error)
        if not isinstance(error, LockLost):
            return
        if job in self._ready:
            self._ready.remove(job)
        self._in_progress.pop(job, None)
        self._released(job)

    # --- handlers ----------------------------------------------------------------------------------------------------

    async def run(
        self,
        handler: Handler[K, V],
        *,
        concurrency: int = 10,
        batch: int | None = None,
        timeout_s: Duration | None = None,
        rate: float | None = None,
        limit: int | None = None,
        stop_on_sigterm: bool | None = None,
        grace_s: Duration = GRACE_S,
        around: Around[Any] | None = None,
    ) -> None:
        """Call ``handler`` with each job, for up to ``concurrency`` jobs at a time, until stopped or cancelled.

        If the handler returns, the job is done. If it raises an exception, the job is tried again later, and after the
        last attempt it goes to the dead letters. Raising Retry or Reject chooses the outcome. A handler that is no
        coroutine function runs in a thread. Any handler that exceeds ``timeout_s`` fails, and is cancelled unless it is
        in a thread. At most ``rate`` jobs begin per second, and ``run`` returns after ``limit`` jobs.

        With ``batch``, the handler gets a list of up to so many jobs that are ready, and its outcome applies to those
        that it has not settled. If it raises another exception than Retry, each job is tried again in a list of one.

        After ``stop``, running jobs have ``grace_s`` to end. SIGTERM calls ``stop``, and a second one ends the grace
        period. By default, SIGTERM is handled only if the program has no signal handler for it, and the process then
        ends 5 s after its workers have returned. With ``stop_on_sigterm=True``, which needs the main thread, SIGTERM is
        always handled, and the program continues after ``run``. With False, the signal is not handled.

        ``around`` is called with each job, and returns a context manager. The handler runs inside that context, in the
        same thread or task. An exception from ``around`` or its context manager fails the job.

        Example:

            async def pack(job):
                print(job.attempt, job.value)
                queue.stop()  # otherwise it waits for more jobs

            async with client.queue("orders", group="workers") as queue:
                await queue.run(pack, concurrency=4)
        """
        hooked = with_hook(cast("Callable[[Any], object]", handler), around)
        options = run_options(concurrency, batch, timeout_s, grace_s, rate, limit)
        await let_others_finish(stop_on_sigterm)
        runner = Runner(self._source, hooked, options)
        self._check_open()
        assert self._fetcher is not None
        self._reads_ahead &= rate is None and limit is None
        self._batch = min(batch or 1, limit or batch or 1)
        before = self.outcomes.interrupted
        with finishing_at_sigterm(stop_on_sigterm, self._stop_by_signal, options.grace_s):
            self._runners.add(runner)
            try:
                await runner.run(self._fetcher.job_fetcher.flush_acknowledgements)
            finally:
                self._runners.discard(runner)
                self._batch = 1
            self._has_waited = self._stopped
            if count := self.outcomes.interrupted - before:
                log.warning("Jobs that did not end within the grace period are given back: %d.", count)
            await self._fetcher.recall(RECALL_S)

    def _stop_by_signal(self, grace_s: float | None) -> None:
        if grace_s is None and (count := len(self._in_progress)):
            self._soon(
                partial(stop_log.info, "SIGTERM: waiting for the running jobs (%d). A second one stops at once.", count)
            )
        self.stop(grace_s=grace_s)

    def stop(self, *, grace_s: Duration | None = None) -> None:
        """Take no more jobs, and give back those that were read ahead.

        ``run`` returns and ``async for`` ends once the running jobs are done. ``run`` gives back those that exceed the
        grace period, and cancels them unless they are in threads. ``grace_s`` overrides that period, and a later call
        can shorten it. This returns at once, and any thread or signal handler may call it.
        """
        seconds = None if grace_s is None else grace_of(grace_s)
        self._stopped = True
        for runner in self._runners.copy():
            runner.stop.request(seconds)
        self._soon(self._stop_taking)

    def _soon(self, function: Callable[[], object]) -> None:
        if self._loop is not None:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(function)

    def _stop_taking(self) -> None:
        if self._fetcher is not None and not self._closed:
            self._give_back_ready()
            self._recalling = self._recalling or asyncio.create_task(self._fetcher.recall(), name="ottla-recall")
        while self._waiting:
            if not (waiting := self._waiting.popleft()).done():
                waiting.set_result(None)


class JobLoop[K, V](AsyncIterator[Job[K, V]]):
    """The iterator of one loop over a queue. Asking it for the next job acknowledges its last ``job``."""

    def __init__(self, queue: Queue[K, V]) -> None:
        self._queue = queue
        self.job: Job[K, V] | None = None

    def __anext__(self) -> Coroutine[Any, Any, Job[K, V]]:
        return self._queue._next_in(self)
