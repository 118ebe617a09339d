"""Calls the handler of ``Queue.run`` for each job or list of jobs, and settles them by the outcome.

A runner has one task for each unit of concurrency. A handler's exception fails its job, and does not end the task.
A thread cannot be cancelled, so a plain handler keeps its job and its task until it returns, even after its timeout.

Switching to a thread and back costs as much as ten quick jobs. So a task lends its thread as many prefetched jobs as
take about TURN_S. The thread calls them in turn until one does not simply succeed, and after LENT_S the task takes back
those that have not begun. So a slow job delays the others only briefly.
"""

import asyncio
import contextvars
import logging
import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sized
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from time import monotonic
from typing import Any, NamedTuple

from ottla.common.durations import Duration, seconds_of
from ottla.common.tasks import wait_at_most

from ..consume.arguments import check_limit
from ..errors import ConfigError, LockLost, OttlaError
from ..runtime.attempts import Attempts, uncancel
from ..runtime.handlers import TURN_S, Outcome, needs_await
from ..runtime.retries import Retry, reason_of
from ..runtime.stopping import Stop, grace_of, worker_task
from ..runtime.traces import attempt_spans
from .job import Job, JobInThread

log = logging.getLogger("ottla.client")

CONCURRENCY_MAX = 10_000
BATCH_MAX = 2_000
"""A partition's leader locks no more jobs at a time by default."""
TURNS = 4
LENT_S = 4 * TURN_S

AnyJob = Job[Any, Any]
JobId = tuple[str, int, int, int]
"""The topic, the partition, the offset, and the creation time of the share partition's state."""


class RunOptions(NamedTuple):
    """The checked arguments of ``Queue.run``."""

    concurrency: int
    batch: int | None
    timeout_s: float | None
    grace_s: float
    rate: float | None
    limit: int | None


@dataclass(slots=True)
class Outcomes:
    """Counts the jobs whose handlers have succeeded, failed, or were interrupted.

    ``unconfirmed`` jobs are done, but may run again, because the cluster has not confirmed their acknowledgements.
    """

    done: int = 0
    failed: int = 0
    interrupted: int = 0
    unconfirmed: int = 0


def run_options(
    concurrency: int,
    batch: int | None,
    timeout_s: Duration | None,
    grace_s: Duration,
    rate: float | None,
    limit: int | None,
) -> RunOptions:
    """Check the arguments of ``Queue.run``. Raises ConfigError."""
    if type(concurrency) is not int or not 0 < concurrency <= CONCURRENCY_MAX:
        raise ConfigError(f"concurrency is {concurrency!r:.100}.", hint="Give a number from 1 to 10,000.")
    if batch is not None and (type(batch) is not int or not 0 < batch <= BATCH_MAX):
        raise ConfigError(f"batch is {batch!r:.100}.", hint=f"Give a number of jobs from 1 to {BATCH_MAX:,}.")
    if rate is not None and (isinstance(rate, bool) or not isinstance(rate, int | float) or not 0 < rate < 1e9):
        raise ConfigError(f"rate is {rate!r:.100}.", hint="Give the number of jobs per second, above 0.")
    check_limit(limit, "jobs")
    limit_s = None if timeout_s is None else seconds_of("timeout_s", timeout_s)
    return RunOptions(concurrency, batch, limit_s, grace_of(grace_s), rate, limit)


class NotBegun(Exception):
    """Raised by Ottla's own handlers if a job could not be started. The job is given back, and uses no attempt."""


class JobSource(NamedTuple):
    """The part of a queue that a runner uses.

    ``next_job`` returns None once the queue is stopped. ``take_ready`` returns up to so many prefetched jobs, and
    ``put_back`` undoes that. ``finish`` acknowledges a job without waiting, and ``give_back`` returns one without
    counting the attempt. ``running`` has the jobs whose handlers have not returned, each with the futures of those who
    wait to learn whether the handler has succeeded.
    """

    group: str
    next_job: Callable[[], Awaitable[AnyJob | None]]
    take_ready: Callable[[int], list[AnyJob]]
    put_back: Callable[[list[AnyJob]], None]
    finish: Callable[[AnyJob], None]
    give_back: Callable[[AnyJob], None]
    running: dict[JobId, "list[asyncio.Future[bool]]"]
    outcomes: Outcomes
    prefetched: Sized


def job_id(job: AnyJob) -> JobId:
    """Return what all deliveries of a job have in common."""
    partition, offset, _, created_ms = job.locked
    return job.record.topic, partition, offset, created_ms


class Runner:
    """Executes one call of ``Queue.run``: its tasks take jobs, call the handler, and settle the jobs."""

    def __init__(self, source: JobSource, handler: Callable[[Any], object], options: RunOptions) -> None:
        self.stop = Stop(options.grace_s)
        self._source = source
        self._handler = handler
        self._options = options
        self._error: Exception | None = None
        self._turn = asyncio.Lock()  # with a rate or with lists, one task at a time takes jobs
        self._next_start_s = 0.0
        self._turn_ends_s = 0.0
        self._call_s = inf  # how long the calls in a thread have taken lately
        self._left = inf if options.limit is None else options.limit  # the jobs that no task has requested yet

    def cancel(self) -> None:
        """End the run with an error, because its queue is closed."""
        self._fail(OttlaError("the queue was closed while it ran.", code="OTTLA-CLOSED", hint="Stop it first."))

    def _fail(self, error: Exception) -> None:
        self._error = self._error or error
        self.stop.cancel()

    async def run(self, flush: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Handle jobs until stopped, then await ``flush`` for their acknowledgements within the grace period."""
        stop, options = self.stop, self._options
        spans = attempt_spans(self._source.group)
        self._attempts = Attempts(self._handler, lambda: stop.is_cancelled, options.timeout_s, spans, _name_of)
        try:
            with stop.running():
                await stop.supervise(self._work() for _ in range(options.concurrency))
                if self._error is not None:
                    raise self._error
                stop.request()
                await stop.supervise([flush()])
        finally:
            self._source.outcomes.interrupted += stop.abandoned
            self._attempts.close()

    # --- one task ----------------------------------------------------------------------------------------------------

    async def _work(self) -> None:
        while await asyncio.create_task(self._work_in_context(), name="ottla-job"):
            pass

    async def _work_in_context(self) -> bool:
        """Take and handle jobs until the run ends, and then return False.

        Returns True early if a handler has changed a context variable: the next job then needs a fresh task.
        """
        takes_turns = self._options.rate is not None or self._options.batch is not None
        take = self._take_in_turn if takes_turns else self._take
        task = asyncio.current_task()
        assert task is not None
        worker_task.set(weakref.ref(task))
        clean = contextvars.copy_context()
        try:
            while not self.stop.is_requested and self._left > 0:
                try:
                    if not (jobs := await take()):
                        break
                    await self._handle(jobs)
                    # A cancellation must not reach the next job. Without a prefetched one, ``take`` yields anyway, and
                    # its request then carries the acknowledgement.
                    if task.cancelling() or (self._source.prefetched and monotonic() > self._turn_ends_s):
                        await self._yield()
                except asyncio.CancelledError:
                    if self.stop.is_cancelled:
                        raise
                    uncancel()  # a handler has cancelled this task, and returned
                if _has_changed(clean):
                    return True
        except Exception as error:
            self._fail(error)
        return False

    async def _yield(self) -> None:
        for _ in range(TURNS):
            await asyncio.sleep(0)
        self._turn_ends_s = monotonic() + TURN_S  # the time that other tasks took meanwhile does not count

    async def _take(self) -> list[AnyJob]:
        """Return the next job in a list, which is empty if the run must end."""
        self._left -= 1
        try:
            job = await self._source.next_job()
        except asyncio.CancelledError:
            self._left += 1
            raise
        if job is not None and self.stop.is_requested:
            self._source.give_back(job)
            return []
        return [] if job is None else [job]

    def _take_ready(self, count: float) -> list[AnyJob]:
        jobs = self._source.take_ready(int(min(count, self._left, BATCH_MAX)))
        self._left -= len(jobs)
        return jobs

    async def _take_in_turn(self) -> list[AnyJob]:
        rate, batch = self._options.rate, self._options.batch
        async with self._turn:
            if (wait_s := self._next_start_s - monotonic()) > 0:
                await wait_at_most(wait_s, self.stop.requested.wait())
            jobs = await self._take() if self._left > 0 else []
            if jobs and batch is not None:
                jobs += self._take_ready(batch - 1)
            if rate is not None:
                # Timers are a little late. The rate limit compensates for that, but not for idle time.
                self._next_start_s = max(self._next_start_s, monotonic() - 0.005) + len(jobs) / rate
            return jobs

    # --- attempts ----------------------------------------------------------------------------------------------------

    async def _handle(self, jobs: list[AnyJob]) -> None:
        """Call the handler with ``jobs``, and settle them. The list always has those that this task still holds."""
        try:
            if jobs[0].locked.acquisition > 1 and await self._has_succeeded_before(jobs[0]):
                self._done(jobs.pop(0))
            if not jobs:
                return
            if self._options.batch is not None:
                await self._handle_list(jobs)
                return
            thread = None if self._attempts.is_async else await self._lend(jobs)
            if (error := await self._attempt(jobs[0], jobs, thread)) is None:
                self._done(jobs[0])
            else:
                await self._failed(jobs[0], error)
        except BaseException:
            for job in jobs:
                if not job.settled:
                    self._source.outcomes.interrupted += 1
                    self._source.give_back(job)
            raise

    async def _handle_list(self, jobs: list[AnyJob]) -> None:
        """If a list fails other than by Retry, its jobs are tried one by one, so that a bad one fails alone."""
        if (error := await self._attempt(jobs.copy(), jobs, None)) is None:
            for job in jobs:
                self._done(job)
        elif len(jobs) == 1 or isinstance(error, Retry):
            await asyncio.gather(*(self._failed(job, error) for job in jobs))
        else:
            log.warning("%s has failed, so its jobs are tried one by one: %s", _name_of(jobs), reason_of(error))
            for job in jobs:
                if job.settled:
                    self._done(job)
                elif self.stop.is_requested:
                    self._source.give_back(job)
                else:
                    await self._handle_list([job])

    async def _has_succeeded_before(self, job: AnyJob) -> bool:
        """If a handler still runs for an earlier delivery of the job, wait for it, and return whether it succeeds."""
        while (waiting := self._source.running.get(job_id(job))) is not None:
            log.warning("%r waits for an earlier attempt, whose handler still runs.", job)
            waiting.append(has_succeeded := asyncio.get_running_loop().create_future())
            if await asyncio.shield(has_succeeded):
                return True
        return False

    async def _attempt(
        self, item: AnyJob | list[AnyJob], jobs: list[AnyJob], thread: "asyncio.Future[Outcome] | None"
    ) -> Exception | None:
        """Call the handler with ``item``, unless ``thread`` does so already, and return its error or None."""
        running, attempts, names = self._source.running, self._attempts, list(map(job_id, jobs))
        for name in names:
            running[name] = []
        error: Exception | None = RuntimeError()
        try:
            if attempts.is_async:
                _, error = await attempts.make(item)
                return error
            if thread is None:
                for job in jobs:
                    JobInThread.of(job)
                thread = attempts.threads.call(attempts.call, item)
            _, error = await attempts.outcome_of(thread)
            for job in jobs:
                error = await JobInThread.complete_calls(job) or error
            return error
        finally:
            if thread is None or thread.done():
                self._returned(jobs, names, is_ok=error is None)
            else:  # the run is cancelled, and the thread continues
                thread.add_done_callback(lambda done: self._returned(jobs, names, is_ok=_has_succeeded(*done.result())))

    def _returned(self, jobs: list[AnyJob], names: list[JobId], *, is_ok: bool) -> None:
        for index, name in enumerate(names):
            for waiting in self._source.running.pop(name, ()):
                waiting.set_result(is_ok and not jobs[index].settled)  # a handler that has called retry() returns, too

    async def _lend(self, jobs: list[AnyJob]) -> "asyncio.Future[Outcome]":
        """Let a thread call the handler with the job in ``jobs``, and then with prefetched ones.

        Returns the future of the thread's last call, whose job has replaced that in ``jobs``. The earlier are done.
        """
        lent = deque(self._take_ready(TURN_S / self._call_s) if self._options.rate is None else ())
        jobs += lent
        thread = self._attempts.threads.call(partial(self._call_in_turn, jobs[0]), lent)
        try:
            if len(jobs) > 1:
                await asyncio.wait([thread], timeout=LENT_S)
        finally:
            begun = len(jobs)
            with suppress(IndexError):  # the thread takes jobs from the other end
                while True:
                    lent.pop()
                    begun -= 1
            self._left += len(jobs) - begun
            self._source.put_back(jobs[begun:])
            for job in jobs[: begun - 1]:
                self._done(job)
            jobs[:] = jobs[begun - 1 : begun]
        return thread

    def _call_in_turn(self, job: AnyJob, lent: deque[AnyJob]) -> object:
        """In a thread, call the handler with ``job`` and then with ``lent``. It ends as the last call does."""
        call, context, began_s, count = self._attempts.call, contextvars.copy_context(), monotonic(), 1
        try:
            while True:
                result = context.copy().run(call, in_thread := JobInThread.of(job))
                if (result is not None and needs_await(result)) or in_thread.has_calls or self.stop.is_requested:
                    return result
                try:
                    job = lent.popleft()
                except IndexError:
                    return None
                count += 1
        finally:
            self._call_s = max(1e-6, (monotonic() - began_s) / count)

    def _done(self, job: AnyJob) -> None:
        self._source.outcomes.done += 1
        if not job.settled:
            self._source.finish(job)

    async def _failed(self, job: AnyJob, error: Exception) -> None:
        if isinstance(error, NotBegun):
            self._source.give_back(job)
            return
        self._source.outcomes.failed += 1
        if job.settled:
            log.error("%r was settled, and then its handler failed.", job, exc_info=error)
            return
        try:
            await job.failed(error)
        except OttlaError as problem:  # the lock ends, which counts the attempt
            log.log(logging.DEBUG if isinstance(problem, LockLost) else logging.WARNING, "%r: %s", job, problem)


def _has_succeeded(result: object, error: BaseException | None) -> bool:
    return error is None and not needs_await(result)


def _name_of(item: AnyJob | list[AnyJob]) -> str:
    return f"The list that begins with {item[0]!r}" if isinstance(item, list) and item else repr(item)


def _has_changed(clean: contextvars.Context) -> bool:
    try:
        return contextvars.copy_context() != clean  # it compares no values while both share their variables
    except Exception:  # a value that a handler has set cannot be compared
        return True
