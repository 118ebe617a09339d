"""Calls one task, with Django's signals, in a thread or a child process of the worker."""

import json
import logging
import os
from collections.abc import Mapping
from typing import Any, NamedTuple

from asgiref.sync import async_to_sync
from django.utils import timezone

from ..queue.job import JobFields
from ..queue.processes import JobFailure
from ..runtime.handlers import completed, end_if_forked, needs_await
from ..runtime.retries import Reject, Retry
from . import fresh_connections
from .results import VALUE_BYTES_MAX, Call, error_of
from .tasks import NoTask, set_fields
from .tasks_api import base, normalize_json, signals, task_backends

log = logging.getLogger("ottla.client")


class Attempt(NamedTuple):
    """How a call has ended: with a return ``value``, or with a ``failure`` and the fields of its TaskError."""

    value: Any = None
    failure: JobFailure | None = None
    error: dict[str, str] | None = None


def call_of(job: JobFields[bytes, bytes]) -> Call:
    """Decode a job. Raises Reject if it is malformed."""
    try:
        call: Call = json.loads(job.value or b"")
        if not call.keys() >= {"id", "task", "args", "kwargs"}:
            raise ValueError("a field is missing")
    except (ValueError, AttributeError) as error:
        raise Reject("it is no call of a Django task") from error
    call.setdefault("enqueued_ms", job.timestamp_ms)
    return call


class TaskExecutor:
    """The handler of a backend's jobs. ``queue_of`` has the name of Django's queue for each topic."""

    def __init__(self, alias: str, queue_of: Mapping[str, str], worker_id: str) -> None:
        self._backend = task_backends[alias]
        self._queue_of = queue_of
        self._worker_id = worker_id
        self._pid = os.getpid()

    def __call__(self, job: JobFields[bytes, bytes]) -> Attempt:
        try:
            with fresh_connections():
                value = self._call(job)
        except BaseException as error:
            end_if_forked(self._pid, error)
            if not isinstance(error, Retry | Reject):
                log.error("%r failed.", job, exc_info=error)
            return Attempt(None, JobFailure.of(error), error_of(error))
        return Attempt(value if self._backend.supports_get_result else None)

    def _call(self, job: JobFields[bytes, bytes]) -> Any:
        call = call_of(job) | {"queue": self._queue_of[job.topic]}
        try:
            result = self._backend.result_of_call(call)
        except NoTask as error:
            log.error("%r is rejected, because %s.", job, error)
            raise Reject(str(error)) from None
        except Exception as error:  # its module cannot be imported
            if job.last_attempt:
                self.report_failed(call, job.attempt, error_of(error))
            raise
        task, sender, now = result.task, type(self._backend), timezone.now()
        result.worker_ids.extend([*[""] * (job.attempt - 1), self._worker_id])  # Django counts the attempts by these
        set_fields(result, status=base.TaskResultStatus.RUNNING, started_at=now, last_attempted_at=now)
        signals.task_started.send(sender, task_result=result)
        context = [base.TaskContext(task_result=result)] if task.takes_context else []
        try:
            value = task.call(*context, *result.args, **result.kwargs)
            if needs_await(value):  # an ``async def`` under a plain decorator
                value = async_to_sync(completed)(value)
            if self._backend.supports_get_result:
                value = _storable(job, value)
        except BaseException as error:
            if is_final(job, JobFailure.of(error)):
                self._send_failed(result, error_of(error))
            raise
        set_fields(result, status=base.TaskResultStatus.SUCCESSFUL, finished_at=timezone.now(), _return_value=value)
        signals.task_finished.send_robust(sender, task_result=result)  # a receiver's error must not repeat the task
        return value

    def report_failed(self, call: Call, attempts: int, error: dict[str, str]) -> None:
        """Send ``task_finished`` for a task whose last attempt could not send it, as after a timeout."""
        try:
            with fresh_connections():
                result = self._backend.result_of_stored(call)
                result.worker_ids.extend([""] * attempts)
                self._send_failed(result, error)
        except Exception:  # the task's module may raise anything at its import
            log.exception("task_finished is not sent for the failed task %s.", call["id"])

    def _send_failed(self, result: Any, error: dict[str, str]) -> None:
        result.errors.append(base.TaskError(**error))
        set_fields(result, status=base.TaskResultStatus.FAILED, finished_at=timezone.now())
        signals.task_finished.send_robust(type(self._backend), task_result=result)


def is_final(job: JobFields[bytes, bytes], failure: JobFailure) -> bool:
    """Return whether a failure ends its task, so that no further attempt follows."""
    return failure.is_rejected or (failure.counts and job.last_attempt)


def _storable(job: JobFields[bytes, bytes], value: Any) -> Any:
    """Return a task's return value as JSON types. Raises Reject, since another attempt would repeat its effects."""
    try:
        if len(text := json.dumps(normalize_json(value))) > VALUE_BYTES_MAX:
            raise ValueError(f"its JSON has {len(text):,} bytes, and the limit is {VALUE_BYTES_MAX:,}")
        return json.loads(text)
    except (TypeError, ValueError, RecursionError) as error:
        log.error("%r has run, but its return value cannot be stored: %s", job, error)
        raise Reject(f"the task has run, but its return value cannot be stored: {error}") from error
