"""The worker: takes the jobs that ``OttlaBackend`` has sent, stores their results, and runs the schedules.

Its event loop does all I/O with the cluster, so a task's timeout covers only the task. Tasks run in threads or child
processes (execution.py).
"""

import asyncio
import logging
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import Any

from django.utils.crypto import get_random_string

from ottla.common.dead_letters import PER_TOPIC, configured_topic, queue_topic
from ottla.common.owners import DJANGO, QUEUE, Owner
from ottla.common.tasks import cancel_and_wait
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.jobs import ACQUISITION_HEADER, DEAD_LETTER_HEADER

from ..admin import create_missing
from ..administration.configs import describe_configs
from ..administration.permissions import require_all
from ..administration.queues import KEY_CONCURRENCY, KEY_RATE, ORDERED, RETENTION_GROUPS
from ..blocking.deferred_logs import deferring_logs
from ..client import Client, connect
from ..cluster.grants import Need, advising_grants, to_consume, to_produce
from ..dead_letters import error_headers
from ..errors import (
    BufferFull,
    ConfigError,
    DeliveryTimeout,
    NotAuthorized,
    OttlaError,
    RecordTooLarge,
    RequestFailed,
)
from ..produce.encoding import RecordEncoding
from ..queue.job import Job
from ..queue.processes import JobFailure, ProcessPool, WorkerFailed, run_until_failure
from ..queue.queue import showing_stops
from ..queue.runner import Outcomes
from ..runtime.handlers import HandlerThreads
from ..runtime.retries import Reject
from ..schedule import Schedule
from .execution import Attempt, TaskExecutor, call_of, is_final
from .results import Call, ResultTopics, configure, create_owned, error_of, event, state_of, to_configure
from .tasks import SUFFIXES, OttlaBackend

log = logging.getLogger("ottla.client")

RESULTS_GROUP = ".results"
"""The suffix of the group that reads the dead letters."""
TaskJob = Job[bytes, bytes]
type OnLost = Callable[[Call, int, dict[str, str]], Awaitable[None]]


class TaskWorker:
    """The worker of some queues of one backend."""

    def __init__(self, backend: OttlaBackend, queue_names: Sequence[str]) -> None:
        self._backend = backend
        self._id = get_random_string(32)
        self._queue_names = queue_names
        self._queue_of = {backend.topic_of(name) + end: name for name in queue_names for end in SUFFIXES}
        self._executor = TaskExecutor(backend.alias, self._queue_of, self._id)
        self._schedules = backend.schedules()  # it imports tasks, whose modules may not run queries in an event loop
        self._pool: ProcessPool | None = None
        self._results: ResultWriter | None = None

    def run(self, *, processes: int | None = None, **options: Any) -> Outcomes:
        """Run queued tasks until SIGTERM or Ctrl-C. The other options are those of ``Queue.run``. Raises OttlaError."""
        with showing_stops(), deferring_logs():  # a log handler may use the ORM, which Django refuses in an event loop
            return asyncio.run(self._run(processes, **options))

    async def _run(self, processes: int | None, timeout_s: float | None = None, **options: Any) -> Outcomes:
        backend = self._backend
        async with connect(backend.servers) as client, AsyncExitStack() as opened:
            await self._prepare(client)
            if processes or timeout_s:  # a thread cannot be ended
                size = options["concurrency"] = processes or options.get("concurrency", 1)
                arguments = sys.path, backend.alias, self._queue_of, self._id
                pool = ProcessPool(f"{__package__}.child:load_executor", size, timeout_s, arguments=arguments)
                self._pool = await opened.enter_async_context(pool)
            self._threads = HandlerThreads()
            opened.callback(self._threads.close)
            queue = await opened.enter_async_context(client.queue(list(self._queue_of), group=backend.group))
            if backend.result_topics is not None:
                self._results = ResultWriter(client, backend.result_topics, backend.group, self._report_failed)
                await opened.enter_async_context(self._results.recording(list(self._queue_of), queue.stop))
            for each in self._schedules:
                await opened.enter_async_context(Schedule(client.cluster, client.key_calls, each, RecordEncoding()))
            await run_until_failure(queue, self._handle, log.error, **options)
        return queue.outcomes

    # --- topics and the group -----------------------------------------------------------------------------------------

    async def _prepare(self, client: Client) -> None:
        backend, group = self._backend, self._backend.group
        await require_all(client.cluster, "this worker", await self._needs(client))
        for topic in self._queue_of:
            await self._delete_finished(client, topic)
        if backend.is_ordered or backend.key_limits:
            configs, names = (
                await _group_configs(client, group),
                {"key_concurrency": KEY_CONCURRENCY, "key_rate": KEY_RATE},
            )
            changes = {name: it for name, it in backend.key_limits.items() if float(configs.get(names[name], 0)) != it}
            changes |= {"ordered": True} if backend.is_ordered and configs.get(ORDERED) != "true" else {}
            with advising_grants([Need("alter-configs", "group", group)]):
                await client.admin.set_queue(group, **changes)

    async def _needs(self, client: Client) -> list[Need]:
        """Return all permissions, so that one refusal names them.

        The optional ones are for the first start, and for tasks that enqueue others.
        """
        backend, group = self._backend, self._backend.group
        needs = [*to_consume(self._queue_of, group), *(need for each in self._schedules for need in each.needs())]
        needs += [Need("create", "topic", topic, is_optional=True) for topic in self._queue_of]
        if backend.result_topics is not None:
            needs += [Need("read", "topic", topic) for topic in backend.result_topics.configs()]
        for topic in (backend.topic_of(name) + end for name in backend.queue_names for end in SUFFIXES):
            needs += [need._replace(is_optional=True) for need in to_produce(topic)]
        needs += [Need("alter-configs", "topic", topic, is_optional=True) for topic in self._queue_of]
        if backend.is_ordered or backend.key_limits:
            needs += [Need("describe-configs", "group", group), Need("alter-configs", "group", group, is_optional=True)]
        if backend.result_topics is not None:
            needs += [need for topic in backend.result_topics.configs() for need in to_configure(topic)]
            configs = {}
            with suppress(NotAuthorized):  # the advice then assumes the default, as it does for a new group
                configs = await _group_configs(client, group)
            letters = [configured_topic(configs, topic) or queue_topic(topic) for topic in self._queue_of]
            needs += [Need("describe-configs", "group", group), *to_consume(letters, group + RESULTS_GROUP)]
            needs += [Need("create", "topic", topic, is_optional=True) for topic in letters]
        return needs

    async def _delete_finished(self, client: Client, topic: str) -> None:
        """Set ``retention.groups`` on a topic of tasks, so that it deletes those that have finished, and no others.

        A producer may have created the topic without that config.
        """
        config, admin = {RETENTION_GROUPS: self._backend.group}, client.admin
        try:
            await create_owned(client.cluster, topic, config, Owner(DJANGO, self._backend.group, "tasks"))
            if not (await client.cluster.current_topic(topic)).configs.get(RETENTION_GROUPS):
                await admin.alter_topic_config(topic, config)
        except (NotAuthorized, RequestFailed) as error:
            if isinstance(error, RequestFailed) and error.error is not ErrorCode.POLICY_VIOLATION:  # it is protected
                raise
            remedy = f"ottla topic set {topic} {RETENTION_GROUPS}={self._backend.group}"
            log.warning("Finished tasks are not deleted, unless you have run `%s`: %s", remedy, error)

    # --- one job ------------------------------------------------------------------------------------------------------

    async def _handle(self, job: TaskJob) -> None:
        try:
            call = call_of(job)
        except Reject as error:
            log.error("%r is rejected, because %s.", job, error)
            raise
        if self._results is None:
            if call.get("results"):
                log.warning('%r gets no result, because this worker lacks the option "results".', job)
            attempt = await self._attempt(job, call)
        else:
            await self._results.started(job, call, self._id)
            try:
                attempt = await self._attempt(job, call)
            except asyncio.CancelledError, WorkerFailed:
                self._results.released(job, call)
                raise
            await self._results.ended(job, call, attempt)
        if attempt.failure is not None:
            raise attempt.failure.exception()

    async def _attempt(self, job: TaskJob, call: Call) -> Attempt:
        if self._pool is None:
            attempts: list[Attempt] = []
            _, error = await asyncio.shield(self._threads.call(lambda it: attempts.append(self._executor(it)), job))
            if error is not None:
                raise error
            return attempts[0]
        try:
            attempt: Attempt = await self._pool.call(job)
        except (TimeoutError, ChildProcessError) as error:
            log.error("%r failed: %s.", job, error)
            fields = error_of(error.with_traceback(None))
            if job.last_attempt:
                await self._report_failed(call | {"queue": self._queue_of[job.topic]}, job.attempt, fields)
            return Attempt(None, JobFailure(str(error)), fields)
        return attempt

    async def _report_failed(self, call: Call, attempts: int, error: dict[str, str]) -> None:
        """Send ``task_finished`` in a thread, since its receivers may use the ORM."""
        await asyncio.to_thread(self._executor.report_failed, call, attempts, error)


async def _group_configs(client: Client, group: str) -> dict[str, str]:
    return {entry.name: entry.value for entry in await describe_configs(client.cluster, group=group)}


class ResultWriter:
    """Writes the events of a worker's attempts, and those of the dead jobs of its ``group``. See results.py.

    ``on_lost`` gets the call, the number of attempts and the error of a task whose last attempt had no outcome.
    """

    def __init__(self, client: Client, topics: ResultTopics, group: str, on_lost: OnLost) -> None:
        self._on_lost = on_lost
        self._client = client
        self._topics = topics
        self._group = group
        self._producer = client.producer(key=str, value=str, on_error="log")
        self._now_ms = client.cluster.clock.now_ms

    @asynccontextmanager
    async def recording(self, queue_topics: Sequence[str], on_failure: Callable[[], object]) -> AsyncIterator[None]:
        """Configure the topics, and read dead letters during the block. A failure of that is raised at its end."""
        client = self._client
        for topic, config in self._topics.configs().items():
            await configure(client.cluster, topic, config, Owner(DJANGO, self._group, "results"))
        configs = await _group_configs(client, self._group)
        topics = sorted({configured_topic(configs, topic) for topic in queue_topics})
        if not all(topics):
            raise ConfigError(
                f"{self._group} keeps no dead letters, so a task that kills its worker would get no result.",
                hint=f"Run: ottla queue set -g {self._group} --dead-letters '{PER_TOPIC}'",
            )
        with advising_grants([Need("create", "topic", topic) for topic in topics]):
            for topic in topics:
                await create_missing(client.cluster, topic, config=Owner(QUEUE, self._group, "dead-letters").config)
        async with client.queue(topics, group=self._group + RESULTS_GROUP) as letters:
            reading = asyncio.create_task(run_until_failure(letters, self._dead, log.error, stop_on_sigterm=False))
            reading.add_done_callback(lambda _: on_failure())
            try:
                yield
                if reading.done():
                    reading.result()
            finally:
                await cancel_and_wait(reading)

    async def started(self, job: TaskJob, call: Call, worker_id: str) -> None:
        fields = {"acquisition": job.acquisition, "attempt": job.attempt, "worker": worker_id, "call": call}
        value = event("started", self._now_ms(), **fields)
        try:
            self._producer.send_nowait(self._topics.events, value, str(call["id"]))
        except BufferFull:
            await self._store(self._topics.events, call, value)

    def released(self, job: TaskJob, call: Call) -> None:
        """Record that an attempt was interrupted. The client sends this before it closes."""
        try:
            value = event("postponed", self._now_ms(), acquisition=job.acquisition)
            self._producer.send_nowait(self._topics.events, value, str(call["id"]))
        except OttlaError as error:
            log.warning("The task %s counts as running until its next attempt: %s", call["id"], error)

    async def ended(self, job: TaskJob, call: Call, attempt: Attempt) -> None:
        failure, of_job = attempt.failure, partial(event, time_ms=self._now_ms(), acquisition=job.acquisition)
        if failure is None:
            await self._finish(call, of_job("succeeded", value=attempt.value))
        elif not failure.counts:
            await self._store(self._topics.events, call, of_job("postponed"))
        else:
            is_last = is_final(job, failure)
            await self._store(self._topics.events, call, of_job("failed", error=attempt.error, is_last=is_last))

    async def _dead(self, letter: TaskJob) -> None:
        about = error_headers(letter.record, DEAD_LETTER_HEADER)
        if about.get("group") != self._group:
            return
        try:
            call = call_of(letter)
        except Reject:
            log.warning("The dead letter %r has no call of a task, and so gets no result.", letter)
            return
        if call.get("results"):  # a job from before the option may have been retried since, without an event
            acquisition = int(dict(letter.headers)[ACQUISITION_HEADER] or 0)
            fields = {"acquisition": acquisition, "attempt": int(about["delivery.count"]), "call": call}
            value = event("dead", letter.timestamp_ms, reason=about["message"], **fields)
            records = await self._client.history(self._topics.events, str(call["id"]), value=str)
            history = [each.value for each in records]
            await self._finish(call, value)
            if state_of(history).status != "FAILED" and (state := state_of([*history, value])).status == "FAILED":
                await self._on_lost(call, len(state.workers), state.errors[-1])

    async def _finish(self, call: Call, value: str) -> None:
        await self._store(self._topics.events, call, value)
        if "run_after_ms" in call:
            await self._store(self._topics.deferred, call, None)

    async def _store(self, topic: str, call: Call, value: str | None) -> None:
        """Write an event, however long an outage lasts. Raises WorkerFailed, so that no more tasks run in vain."""
        while True:
            try:
                await self._producer.send(topic, value, str(call["id"]))
                return
            except RecordTooLarge as error:
                raise Reject(f"its result cannot be stored: {error}") from error
            except OttlaError as error:
                if not (error.retriable or isinstance(error, DeliveryTimeout)):
                    raise WorkerFailed(f"results cannot be stored: {error}", code=error.code) from error
                log.warning("The result of the task %s is not stored yet: %s", call["id"], error)
                await asyncio.sleep(1)
