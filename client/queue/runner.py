"""Calls the handler of ``Queue.run`` for each job, and settles the job by its outcome.

A runner has one task for each unit of concurrency. A handler's exception fails its job, and does not end the task.
A thread cannot be cancelled, so a plain handler keeps its job and its task until it returns, even after its timeout.
"""

import asyncio
import contextvars
import inspect
import logging
import os
import signal
from collections.abc import Awaitable, Callable, Sized
from dataclasses import dataclass
from math import inf
from time import monotonic
from typing import Any, NamedTuple

from ottla.common.durations import Duration, seconds_from_zero, seconds_of
from ottla.common.tasks import is_async, wait_at_most

from ..cluster.tasks import despite_cancellation
from ..consume.arguments import check_limit
from ..errors import ConfigError, LockLost, OttlaError
from ..runtime.handlers import TURN_S, HandlerThreads, Outcome, completed, describe, end_if_forked, needs_await
from .job import Job, JobInThread

log = logging.getLogger("ottla.client")

GRACE_S = 25.0
"""Kubernetes kills a process 30 s after SIGTERM, so unfinished jobs are given back before that."""
CONCURRENCY_MAX = 10_000
TURNS = 4
CANCEL_S = 6.0
"""How long handlers have to clean up after their cancellation."""

AnyJob = Job[Any, Any]
JobId = tuple[str, int, int, int]
"""The topic, the partition, the offset, and the creation time of the share partition's state."""


class RunOptions(NamedTuple):
    """The checked arguments of ``Queue.run``."""

    concurrency: int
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
    timeout_s: Duration | None,
    grace_s: Duration,
    rate: float | None,
    limit: int | None,
) -> RunOptions:
    """Check the arguments of ``Queue.run``. Raises ConfigError."""
    if isinstance(concurrency, bool) or not isinstance(concurrency, int) or not 0 < concurrency <= CONCURRENCY_MAX:
        raise ConfigError(f"concurrency is {concurrency!r:.100}.", hint="Give a number from 1 to 10,000.")
    if rate is not None and (isinstance(rate, bool) or not isinstance(rate, int | float) or not 0 < rate < 1e9):
        raise ConfigError(f"rate is {rate!r:.100}.", hint="Give the number of jobs per second, above 0.")
    check_limit(limit, "jobs")
    limit_s = None if timeout_s is None else seconds_of("timeout_s", timeout_s)
    return RunOptions(concurrency, limit_s, grace_of(grace_s), rate, limit)


def grace_of(grace_s: Duration) -> float:
    """Return a grace period, which may be 0, in seconds. Raises ConfigError."""
    return seconds_from_zero("grace_s", grace_s)


class NotBegun(Exception):
    """Raised by Ottla's own handlers if a job could not be started. The job is given back, and uses no attempt."""


class JobSource(NamedTuple):
    """The part of a queue that a runner uses.

    ``next_job`` returns None once the queue is stopped. ``finish`` acknowledges a job without waiting, and
    ``give_back`` returns one without counting the attempt. ``running`` has a future for each handler that has not
    returned, whose result is whether the handler succeeded.
    """

    next_job: Callable[[], Awaitable[AnyJob | None]]
    finish: Callable[[AnyJob], None]
    give_back: Callable[[AnyJob], None]
    running: dict[JobId, "asyncio.Future[bool]"]
    outcomes: Outcomes
    prefetched: Sized


class Runner:
    """Executes one call of ``Queue.run``: its tasks take jobs, call the handler, and settle the jobs."""

    def __init__(self, source: JobSource, handler: Callable[[AnyJob], object], options: RunOptions) -> None:
        self._source = source
        self._handler = handler
        self._options = options
        self._threads = None if is_async(handler) else HandlerThreads()
        self._loop = asyncio.get_running_loop()
        self._task = asyncio.current_task()
        self._cancels = 0 if self._task is None else self._task.cancelling()
        self._is_over = False
        self._pid = os.getpid()
        self._turn = asyncio.Lock()  # with a rate, one task at a time takes a job
        self._next_start_s = 0.0
        self._stopped, self._expired = asyncio.Event(), asyncio.Event()
        self._turn_ends_s = 0.0
        self.is_stopping = False  # a signal handler sets this at once, even if the event loop is blocked
        self._deadline: asyncio.Handle | None = None
        self._deadline_s = inf  # uvloop's handle of a time that has passed has no when()
        self._ended: asyncio.Future[None] = self._loop.create_future()
        self._working = options.concurrency
        self._left = inf if options.limit is None else options.limit  # the jobs that no task has requested yet

    def stop(self, grace_s: float | None) -> None:
        """Take no more jobs, and end the run when the running handlers finish, or after ``grace_s`` at the latest."""
        self.is_stopping = True
        self._stopped.set()
        at_s = self._loop.time() + (self._options.grace_s if grace_s is None else grace_s)
        if at_s < self._deadline_s:
            self._deadline_s = at_s
            if self._deadline is not None:
                self._deadline.cancel()
            self._deadline = self._loop.call_at(at_s, self._expire)

    def _expire(self) -> None:
        self._expired.set()
        self._end()

    def cancel(self) -> None:
        """End the run with an error, because its queue is closed."""
        self._is_over = True
        self._end(OttlaError("the queue was closed while it ran.", code="OTTLA-CLOSED", hint="Stop it first."))

    def _end(self, error: BaseException | None = None) -> None:
        if not self._ended.done():
            self._ended.set_result(None) if error is None else self._ended.set_exception(error)

    async def run(self, flush: Callable[[], Awaitable[None]]) -> None:
        """Handle jobs until stopped, then await ``flush`` for their acknowledgements within the grace period."""
        tasks: list[asyncio.Future[Any]] = []
        tasks += [asyncio.create_task(self._work(), name="ottla-job") for _ in range(self._options.concurrency)]
        try:
            await self._ended
            self.stop(None)
            tasks += [asyncio.ensure_future(flush()), asyncio.ensure_future(self._expired.wait())]
            await asyncio.wait(tasks[-2:], return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._is_over = True
            if self._deadline is not None:
                self._deadline.cancel()
            for task in tasks:
                task.cancel()
            if self._threads is not None:
                self._threads.close()
            await despite_cancellation(self._until_ended(tasks))

    async def _until_ended(self, tasks: "list[asyncio.Future[Any]]") -> None:
        _, left = await asyncio.wait(tasks, timeout=CANCEL_S)
        self._source.outcomes.interrupted += len(left)
        if left:
            log.warning("%d handlers have not ended %g s after their cancellation.", len(left), CANCEL_S)

    @property
    def _is_cancelled(self) -> bool:
        """Return whether the run itself is over or being cancelled, as opposed to a handler's own cancellation."""
        return self._is_over or (self._task is not None and self._task.cancelling() > self._cancels)

    # --- one task ----------------------------------------------------------------------------------------------------

    async def _work(self) -> None:
        while await asyncio.create_task(self._work_in_context(), name="ottla-job"):
            pass
        self._working -= 1
        if not self._working:
            self._end()

    async def _work_in_context(self) -> bool:
        """Take and handle jobs until the run ends, and then return False.

        Returns True early if a handler has changed a context variable: the next job then needs a fresh task.
        """
        clean = contextvars.copy_context()
        take = self._source.next_job if self._options.rate is None else self._take_in_turn
        task = asyncio.current_task()
        assert task is not None
        try:
            while not self._is_over and self._left > 0:
                self._left -= 1
                job = None
                try:
                    if (job := await take()) is None:
                        break
                    if self.is_stopping:
                        self._source.give_back(job)
                        break
                    await self._handle(job)
                    # A cancellation must not reach the next job. Without a prefetched one, ``take`` yields anyway, and
                    # its request then carries the acknowledgement.
                    if task.cancelling() or (self._source.prefetched and monotonic() > self._turn_ends_s):
                        await self._yield()
                except asyncio.CancelledError:
                    if self._is_cancelled:
                        raise
                    _uncancel()  # a handler has cancelled this task, and returned
                    self._left += job is None
                if _has_changed(clean):
                    return True
        except Exception as error:
            self._end(error)
        return False

    async def _yield(self) -> None:
        for _ in range(TURNS):
            await asyncio.sleep(0)
        self._turn_ends_s = monotonic() + TURN_S  # the time that other tasks took meanwhile does not count

    async def _take_in_turn(self) -> AnyJob | None:
        assert self._options.rate is not None
        async with self._turn:
            if (wait_s := self._next_start_s - self._loop.time()) > 0:
                await wait_at_most(wait_s, self._stopped.wait())
            job = await self._source.next_job()
            # Timers are a little late. The rate limit compensates for that, but not for idle time.
            self._next_start_s = max(self._next_start_s, self._loop.time() - 0.005) + 1 / self._options.rate
            return job

    async def _handle(self, job: AnyJob) -> None:
        try:
            error = await self._call_once(job)
        except BaseException:
            if not job.settled:
                self._source.outcomes.interrupted += 1
                self._source.give_back(job)
            raise
        if isinstance(error, NotBegun):
            self._source.give_back(job)
            return
        if error is None:
            self._source.outcomes.done += 1
            if not job.settled:
                self._source.finish(job)
            return
        self._source.outcomes.failed += 1
        if job.settled:
            log.error("%r was settled, and then its handler failed.", job, exc_info=error)
        else:
            try:
                await job.failed(error)
            except OttlaError as problem:  # the lock ends, which counts the attempt
                log.log(logging.DEBUG if isinstance(problem, LockLost) else logging.WARNING, "%r: %s", job, problem)

    async def _call_once(self, job: AnyJob) -> Exception | None:
        """Call the handler, and return its error or None.

        If a handler still runs for an earlier delivery of the job, this waits for it, and calls again only if it fails.
        """
        running, name = self._source.running, (job.topic, job.partition, job.offset, job.locked.created_ms)
        while (earlier := running.get(name)) is not None:
            log.warning("%r waits for an earlier attempt, whose handler still runs.", job)
            if await asyncio.shield(earlier):
                return None
        has_succeeded = running[name] = self._loop.create_future()

        def returned(is_ok: bool) -> None:
            del running[name]
            has_succeeded.set_result(is_ok and not job.settled)  # a handler that called retry() returns, too

        error: Exception | None = RuntimeError()
        thread: asyncio.Future[Outcome] | None = None
        try:
            if self._threads is None:
                error = await self._awaited(self._handler, job, self._options.timeout_s)
            else:
                in_thread = JobInThread.of(job)
                thread = self._threads.call(self._handler, job)
                error = await self._in_thread(thread, job)
                error = await in_thread.complete_calls() or error
            return error
        finally:
            if thread is None or thread.done():
                returned(error is None)
            else:  # the run is cancelled, and the thread continues
                thread.add_done_callback(lambda done: returned(done.result() == (None, None)))

    async def _awaited(self, call: Callable[[AnyJob], Any], job: AnyJob, limit_s: float | None) -> Exception | None:
        limit = None if limit_s is None else asyncio.timeout(limit_s)
        try:
            if limit is None:
                await self._completed(call, job)
            else:
                async with limit:
                    await self._completed(call, job)
        except Exception as error:
            self._check_interrupted()
            return self._timeout(error) if limit is not None and limit.expired() else error
        except asyncio.CancelledError as error:
            if self._is_cancelled:
                raise
            _uncancel()
            return _as_failure(error)
        except BaseException as error:
            is_ctrl_c = isinstance(error, KeyboardInterrupt) and (self._is_cancelled or _has_default_ctrl_c())
            if is_ctrl_c or isinstance(error, GeneratorExit):
                raise
            return _as_failure(error)
        self._check_interrupted()
        return self._timeout(None) if limit is not None and limit.expired() else None

    def _check_interrupted(self) -> None:
        """Raise CancelledError if a handler has swallowed the run's cancellation: its job counts as interrupted."""
        if self._is_cancelled and (task := asyncio.current_task()) is not None and task.cancelling():
            raise asyncio.CancelledError

    async def _completed(self, call: Callable[[AnyJob], Any], job: AnyJob) -> None:
        try:
            if (result := await call(job)) is not None and needs_await(result) and inspect.iscoroutine(result):
                await completed(result)
        except BaseException as error:
            end_if_forked(self._pid, error)
            raise
        end_if_forked(self._pid, None)

    async def _in_thread(self, outcome: "asyncio.Future[Outcome]", job: AnyJob) -> Exception | None:
        limit_s, began_s = self._options.timeout_s, self._loop.time()
        is_late = not (await asyncio.wait([outcome], timeout=limit_s))[0]
        if is_late:
            log.warning(
                "%r has exceeded its timeout, but a thread cannot be cancelled. It stays locked until its handler "
                "returns, and then counts as failed. `ottla queue work --processes` can end a job.",
                job,
            )
            await asyncio.wait([outcome])
        result, error = outcome.result()
        if is_late:
            return self._timeout(error)
        if error is not None:
            return error if isinstance(error, Exception) else _as_failure(error)
        if inspect.isawaitable(result):
            left_s = None if limit_s is None else began_s + limit_s - self._loop.time()
            return await self._awaited(lambda _: result, job, left_s)
        return None

    def _timeout(self, cause: BaseException | None) -> Exception:
        error = TimeoutError(f"the handler took longer than {self._options.timeout_s:g} s")
        error.__cause__ = cause
        return error


def _as_failure(error: BaseException) -> Exception:
    """Wrap a BaseException such as SystemExit or CancelledError in a RuntimeError, so that it only fails the job."""
    failure = RuntimeError(f"the handler raised {describe(error)}")
    failure.__cause__ = error
    return failure


def _uncancel() -> None:
    task = asyncio.current_task()
    while task is not None and task.uncancel():
        pass


def _has_changed(clean: contextvars.Context) -> bool:
    now = contextvars.copy_context()
    return len(now) != len(clean) or any(now.get(variable) is not value for variable, value in clean.items())


def _has_default_ctrl_c() -> bool:
    return signal.getsignal(signal.SIGINT) is signal.default_int_handler
