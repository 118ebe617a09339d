"""The backend for Django's Tasks API. Each queue of Django is a topic, and each call of a task is a job in it."""

import dataclasses
import functools
import inspect
import json
import secrets
import sys
from collections.abc import Mapping, Sequence
from contextvars import Context, copy_context
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.utils import timezone
from django.utils.module_loading import import_string

from ottla.common.durations import seconds_of
from ottla.common.owners import DJANGO, Owner

from .. import sync
from ..cluster.connect_options import default_servers
from ..cluster.overrides import is_overridden
from ..errors import ConfigError, NotAuthorized, RecordTooLarge, TopicNotFound
from ..outbox.table import TABLE, topic_error
from ..outbox.writer import AutocommitOutbox
from ..produce.record_placement import MAX_MESSAGE_BYTES, max_message_bytes_of
from ..queue.periods import Cron, periods_of
from ..schedule import ScheduleOptions
from .results import Call, ResultTopics, TaskState, configure, event, state_of
from .tasks_api import BaseTaskBackend, InvalidTask, base, exceptions, normalize_json, signals

DELIVERY_TIMEOUT_S = 15
"""Short enough that a failed send raises in the web request before gunicorn kills its worker after 30 s."""
LATER = ".later"
LATER_FROM = timedelta(hours=1)
"""Tasks that are deferred by more than this go to a topic with the suffix LATER. In the queue's own topic, they would
keep all later tasks from being deleted."""
HIGH, LOW = ".high", ".low"
"""The suffixes of the topics for tasks with a priority above and below 0."""
SUFFIXES = (HIGH, "", LATER, LOW)
"""Those of a queue's topics, in the order in which a worker takes their tasks."""
RESULTS, SCHEDULES = "results", "schedules"
"""Options, and after the prefix the names of their topics."""
RESULTS_EXPIRY = "7d"
ID_MAX = 64
BATCH_OVERHEAD_MAX = 128
"""The bytes of a batch beside the key and the value of its only job."""
_OPTIONS: dict[str, Any] = {
    "servers": str | list,
    "outbox": bool,
    "database": str,
    "prefix": str,
    "ordered": bool,
    "key_concurrency": int,
    "key_rate": int | float,
    RESULTS: int | float | str | timedelta,
    SCHEDULES: Mapping,
}
_REQUIRED = {
    "prefix": 'Give "prefix" a text such as "shop.tasks.", which keeps the queues apart from those of other '
    'projects. Up to Ottla 0.5.0 the default was "tasks.", so a project that has used that must name it.',
    "outbox": 'Set "outbox" to True, so that the task of a committed transaction survives a crash; this needs a relay. '
    "Or set it to False, which sends the task after the commit, and loses it in a crash or an outage at that moment.",
}
_SCHEDULE_FIELDS = ("task", "every", "cron", "timezone", "catch_up", "args", "kwargs", "key", "queue_name")


class NoTask(TypeError):
    """A job or a schedule names an object that is not a task."""


@dataclasses.dataclass(frozen=True, kw_only=True)
class KeyedTask(base.Task):
    """A task whose jobs have a key. ``using`` keeps it."""

    key: str

    @classmethod
    def of(cls, task: Any, key: object) -> Any:
        if not isinstance(key, str | int | UUID) or key == "":
            raise InvalidTask(f"The key is {key!r:.100}. Give a text, an integer or a UUID, such as a primary key.")
        return cls(**{each.name: getattr(task, each.name) for each in dataclasses.fields(base.Task)}, key=str(key))


@dataclasses.dataclass(frozen=True, kw_only=True)
class MissingTask(base.Task):
    """The task of a result whose function has been renamed or removed. It keeps the former ``module_path``."""

    path: str

    @property
    def module_path(self) -> str:
        return self.path

    @property
    def name(self) -> str:
        return self.path.rpartition(".")[2]


def _missing_function(*args: Any, **kwargs: Any) -> None:
    raise ImportError("The function of this task has been renamed or removed.")


class _Record(NamedTuple):
    topic: str
    value: str
    key: str | None


class _Send(NamedTuple):
    """Sends a job without the outbox, and beside it the event ``enqueued`` if the backend keeps results.

    ``context`` is that of ``enqueue``. It has the current span, which may have ended when the transaction commits.
    """

    context: Context
    servers: str
    job: _Record
    run_after: datetime | None
    enqueued: _Record | None

    def __call__(self) -> None:
        self.context.run(self._send)

    def _send(self) -> None:
        producer = _producer(self.servers)
        sent = None if self.enqueued is None else producer.send_nowait(*self.enqueued)
        producer.send(*self.job, deliver_at=self.run_after)
        if sent is not None:
            sent.exception()  # the producer logs it. If it were raised, the caller would think that the task is lost

    def check_size(self) -> None:
        """Raise RecordTooLarge before the commit. After it, Django would skip the transaction's later tasks."""
        size = len(self.job.value) + len((self.job.key or "").encode()) + BATCH_OVERHEAD_MAX
        if size <= MAX_MESSAGE_BYTES:
            return
        client = _client(self.servers)
        topic = client._background.run(lambda: client._inner.cluster.topic(self.job.topic, auto_create=True))
        if size > (limit := max_message_bytes_of(topic)):
            raise RecordTooLarge(size, limit)


class OttlaBackend(BaseTaskBackend):
    """Sends tasks to Ottla's queues, directly or through the outbox.

    Either way, a task that is enqueued in a transaction is sent only if that commits. Django creates a backend for each
    thread or greenlet, so this object owns no connection.
    """

    supports_defer = True
    supports_async_task = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        for name, value in self.options.items():
            if not isinstance(value, _OPTIONS.get(name, ())):
                raise ImproperlyConfigured(
                    f'TASKS["{alias}"]["OPTIONS"] has {name}={value!r:.100}. The options are servers, database and '
                    "prefix, which are strings; outbox and ordered, which are True or False; key_concurrency and "
                    "key_rate, which are numbers; results, which is True or a duration; and schedules, which is a dict."
                )
        if missing := [advice for name, advice in _REQUIRED.items() if self.options.get(name, "") == ""]:
            raise ImproperlyConfigured(f'TASKS["{alias}"]["OPTIONS"] is incomplete. {" ".join(missing)}')
        self.queue_names: list[str] = list(params.get("QUEUES") or self.queues)  # in their order, unlike ``queues``
        self._database: str = self.options.get("database", DEFAULT_DB_ALIAS)
        self._outbox = AutocommitOutbox(key=str, value=str) if self.options["outbox"] else None
        self.is_ordered: bool = self.options.get("ordered", False)
        self.key_limits = {name: self.options[name] for name in ("key_concurrency", "key_rate") if name in self.options}
        expiry = self.options.get(RESULTS, False)
        self.supports_get_result = expiry is not False
        try:
            self._expiry_ms = int(1000 * seconds_of(RESULTS, RESULTS_EXPIRY if isinstance(expiry, bool) else expiry))
        except ConfigError as error:
            raise ImproperlyConfigured(f'TASKS["{alias}"]["OPTIONS"]: {error}') from None

    @property
    def servers(self) -> str:
        """The cluster's addresses. Only a test cluster changes the default of a running process."""
        servers = self.options.get("servers") or (default_servers() if is_overridden() else _first_default())
        return servers if isinstance(servers, str) else ",".join(servers)

    @property
    def _prefix(self) -> str:
        prefix: str = self.options["prefix"]
        return f"test.{prefix}" if _is_under_test() else prefix  # a worker outside the tests has another database

    @property
    def group(self) -> str:
        """The name of the share group whose workers run this backend's tasks."""
        return f"{self._prefix}workers"

    def topic_of(self, queue_name: str) -> str:
        if queue_name in (RESULTS, SCHEDULES) and self.options.get(queue_name):
            raise ImproperlyConfigured(f'The option "{queue_name}" needs the topic of the queue with that name.')
        if queue_name.endswith((HIGH, LATER, LOW)) and (other := queue_name.rpartition(".")[0]) in self.queues:
            raise ImproperlyConfigured(f'The queue "{other}" needs the topic of the queue "{queue_name}". Rename one.')
        if reason := topic_error(topic := self._prefix + queue_name):
            raise ImproperlyConfigured(f'The topic of the queue "{queue_name}" would be "{topic}": {reason}.')
        return topic

    @property
    def result_topics(self) -> ResultTopics | None:
        topic = self._prefix + RESULTS
        return ResultTopics(topic, topic + LATER, self._expiry_ms) if self.supports_get_result else None

    # --- sending ------------------------------------------------------------------------------------------------------

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: dict[str, Any]) -> Any:
        """Send a task, and return its result with the status READY. Raises Django's errors and those of ``send``."""
        self.validate_task(task)
        now = timezone.now()
        name = secrets.token_hex(16)  # Django's get_random_string makes a system call for each character
        result = self.result_of(task, name, args, kwargs, now)
        topic, run_after, key = self._topic_by_priority(task), task.run_after, self._key_of(task)
        if run_after is not None and run_after.timestamp() > (now + LATER_FROM).timestamp():
            if key is not None:
                raise InvalidTask("A task with a key holds back the later ones, so it can wait for an hour at most.")
            topic = self.topic_of(task.queue_name) + LATER
        call, results, enqueued = self._call_of(task, name, result.args, result.kwargs, now), self.result_topics, None
        job = _Record(topic, json.dumps(call), key)  # as Django's own backends do it, NaN included
        if results is not None:
            value = event("enqueued", _ms(now), call=call)
            enqueued = _Record(results.events if run_after is None else results.deferred, value, name)
        connection, send = connections[self._database], _Send(copy_context(), self.servers, job, run_after, enqueued)
        if self._outbox is not None:
            if enqueued is not None:
                self._outbox.send(connection, *enqueued)
            self._outbox.send(connection, *job, deliver_at=run_after)
        elif connection.in_atomic_block:  # a worker would not see the transaction's rows yet
            send.check_size()
            transaction.on_commit(send, using=self._database)
        else:
            send()
        signals.task_enqueued.send(type(self), task_result=result)
        return result

    def _topic_by_priority(self, task: Any) -> str:
        return self.topic_of(task.queue_name) + (HIGH if task.priority > 0 else LOW if task.priority < 0 else "")

    def _key_of(self, task: Any) -> str | None:
        if not isinstance(task, KeyedTask):
            return None
        if "ordered" not in self.options and not self.key_limits:  # the caller may expect an order
            raise InvalidTask(
                f'A key needs "ordered": True in TASKS["{self.alias}"]["OPTIONS"], or False if keys only take turns.'
            )
        if task.priority:
            raise InvalidTask(
                "A task with a key cannot have a priority, since a key's order and limits hold in one topic."
            )
        return task.key

    def _call_of(self, task: Any, name: str, args: Any, kwargs: Any, enqueued_at: datetime) -> Call:
        call = {"id": name, "task": task.module_path, "args": args, "kwargs": kwargs, "enqueued_ms": _ms(enqueued_at)}
        if task.priority:
            call["priority"] = task.priority
        if self.supports_get_result:
            call |= {RESULTS: True, "queue": task.queue_name}
            if task.run_after is not None:
                call["run_after_ms"] = _ms(task.run_after)
        return call

    # --- schedules ----------------------------------------------------------------------------------------------------

    def check(self, **_: Any) -> list[Any]:
        try:
            for name in self.queue_names:
                self.topic_of(name)
            schedules = self.schedules()
        except ImproperlyConfigured as error:
            return [checks.Error(str(error), id="ottla.E001")]
        text = 'The schedule "{}" runs if its day or its weekday matches, whereas Celery requires both.'
        hint = 'For the first Monday of a month, give the day "*" and the weekday "MON#1".'
        either = (each for each in schedules if isinstance(each.periods, Cron) and each.periods.has_day_or_weekday)
        return [checks.Warning(text.format(each.name), hint=hint, id="ottla.W002") for each in either]

    def schedules(self) -> list[ScheduleOptions]:
        """Return the schedules of the settings. Raises ImproperlyConfigured."""
        found = []
        for name, given in self.options.get(SCHEDULES, {}).items():
            try:
                found.append(self._schedule(name, given))
                found[-1].check()
            except (ConfigError, ImportError, TypeError, ValueError, InvalidTask) as error:
                raise ImproperlyConfigured(f'The schedule "{name}" of TASKS["{self.alias}"]: {error}') from error
        return found

    def _schedule(self, name: str, given: Any) -> ScheduleOptions:
        if not isinstance(given, Mapping) or not isinstance(given.get("task"), str):
            raise TypeError('it must be a dict, with the import path of a "task".')
        if unknown := given.keys() - _SCHEDULE_FIELDS:
            raise TypeError(f"{unknown.pop()!r} is unknown. The fields are: {', '.join(_SCHEDULE_FIELDS)}.")
        task = self._task(given["task"], given.get("queue_name"))
        key = self._key_of(KeyedTask.of(task, given["key"])) if "key" in given else None
        args, kwargs = normalize_json(given.get("args", ())), normalize_json(given.get("kwargs", {}))
        if not isinstance(args, list):
            raise TypeError('"args" must be a list.')
        inspect.signature(task.func, follow_wrapped=False).bind(*[None] * task.takes_context, *args, **kwargs)

        def job(period: datetime) -> bytes:
            return json.dumps(self._call_of(task, f"{name}-{_ms(period)}", args, kwargs, period)).encode()

        zone = given.get("timezone", settings.TIME_ZONE if "cron" in given else None)
        periods = periods_of(given.get("every"), given.get("cron"), zone)
        if "catch_up" not in given:
            raise TypeError('it needs "catch_up": the age up to which a missed period gets its task, such as "1h".')
        topics = self._topic_by_priority(task), self._prefix + SCHEDULES
        return ScheduleOptions(name, *topics, job, key and key.encode(), periods, given["catch_up"])

    # --- results ------------------------------------------------------------------------------------------------------

    def get_result(self, result_id: str) -> Any:
        """Return a task's result. Raises TaskResultDoesNotExist, and OttlaError if the cluster does not respond."""
        if (topics := self.result_topics) is None:
            raise NotImplementedError(f'Results need "{RESULTS}": True in TASKS["{self.alias}"]["OPTIONS"].')
        name = str(result_id)
        state = self._state(topics, name) if 0 < len(name) <= ID_MAX and name.isprintable() else TaskState()
        has_expired = state.finished_ms is not None and state.finished_ms + topics.expiry_ms < _ms(timezone.now())
        if state.call is None or has_expired:
            raise exceptions.TaskResultDoesNotExist(result_id)
        call = state.call
        result = self.result_of_stored(call)
        set_fields(
            result,
            task=result.task.using(run_after=_time(state.call.get("run_after_ms"))),
            status=base.TaskResultStatus(state.status),
            started_at=_time(state.started_ms),
            last_attempted_at=_time(state.attempted_ms),
            finished_at=_time(state.finished_ms),
            errors=[base.TaskError(**each) for each in state.errors],
            worker_ids=state.workers,
            _return_value=state.value,
        )
        return result

    def _task_of_result(self, path: str, queue_name: str | None) -> Any:
        """Return the task of a stored call. A result outlasts its queue and its function."""
        if self.queues and queue_name not in self.queues:
            queue_name = None
        try:
            return self._task(path, queue_name)
        except ImportError, NoTask:
            return MissingTask(
                path=path,
                func=_missing_function,
                priority=0,
                backend=self.alias,
                queue_name=queue_name or next(iter(self.queue_names), "default"),
                run_after=None,
            )

    def _state(self, topics: ResultTopics, name: str) -> TaskState:
        history = functools.partial(self._history, topics, name)
        if (state := state_of(history(topics.events))).call is not None:
            return state
        # The call moves through these in this order, and leaves one only when the next has it.
        return state_of([*(self._unsent(topics, name) or history(topics.deferred)), *history(topics.events)])

    def _history(self, topics: ResultTopics, name: str, topic: str) -> list[str | None]:
        client = _client(self.servers)
        read = functools.partial(client.history, topic, name, value=str, timeout_s=DELIVERY_TIMEOUT_S)
        try:
            return [each.value for each in read()]
        except TopicNotFound:
            return []
        except ConfigError:  # a producer has created the topic without an index, and no worker has run since
            config, owner = topics.configs()[topic], Owner(DJANGO, self.group, "results")
            try:
                client._background.run(lambda: configure(client._inner.cluster, topic, config, owner))
            except NotAuthorized as error:
                hint = f'Start a worker with the option "{RESULTS}", which turns it on.'
                raise ConfigError(f"{topic} has no key index yet.", hint=hint) from error
            return [each.value for each in read()]

    def _unsent(self, topics: ResultTopics, name: str) -> list[str]:
        """Return the event ``enqueued`` of a task that waits for the commit of this transaction, or for the relay."""
        connection = connections[self._database]
        if self._outbox is None:
            events = (each[1].enqueued for each in connection.run_on_commit if isinstance(each[1], _Send))
            return [each.value for each in events if each is not None and each.key == name]
        with connection.cursor() as cursor:
            query = f"SELECT value FROM {TABLE} WHERE key = %s AND topic IN (%s, %s)"
            cursor.execute(query, [name.encode(), topics.events, topics.deferred])
            return [bytes(value).decode() for (value,) in cursor.fetchall()]

    def _task(self, path: str, queue_name: str | None) -> Any:
        task = import_string(path)
        if not isinstance(task, base.Task):  # whoever may write to the topic must not call other functions
            raise NoTask(f"{path} is no task")
        is_same = task.backend == self.alias and queue_name in (None, task.queue_name)
        return task if is_same else task.using(backend=self.alias, queue_name=queue_name)

    def result_of_call(self, call: Call) -> Any:
        """Build the TaskResult of a job, with the status READY. Raises ImportError and NoTask."""
        return self._result_with(self._task(call["task"], call.get("queue")), call)

    def result_of_stored(self, call: Call) -> Any:
        """Build the TaskResult of a call whose queue or function may be gone, with the status READY."""
        return self._result_with(self._task_of_result(call["task"], call.get("queue")), call)

    def _result_with(self, task: Any, call: Call) -> Any:
        if (priority := call.get("priority", 0)) != task.priority:
            task = task.using(priority=priority)
        return self.result_of(task, call["id"], call["args"], call["kwargs"], _time(call["enqueued_ms"]))

    def result_of(
        self, task: Any, name: str, args: Sequence[Any], kwargs: dict[str, Any], enqueued_at: datetime | None
    ) -> Any:
        """Build a TaskResult with the status READY and the id ``name``. Raises TypeError for non-JSON arguments."""
        return base.TaskResult(
            task=task,
            id=name,
            status=base.TaskResultStatus.READY,
            enqueued_at=enqueued_at,
            started_at=None,
            last_attempted_at=None,
            finished_at=None,
            args=args,
            kwargs=kwargs,
            backend=self.alias,
            errors=[],
            worker_ids=[],
        )


def set_fields(result: object, **fields: object) -> None:
    """Change a TaskResult, which is frozen, as Django's own backends do."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def _is_under_test() -> bool:
    """Return whether ``setup_test_environment`` is in effect, which Django's runner and pytest-django call."""
    utils = sys.modules.get("django.test.utils")
    return utils is not None and hasattr(utils._TestState, "saved_data")


def _ms(time: datetime) -> int:
    return round(time.timestamp() * 1_000_000) // 1000


def _time(time_ms: int | None) -> datetime | None:
    return None if time_ms is None else datetime.fromtimestamp(time_ms / 1000, UTC if settings.USE_TZ else None)


_first_default = functools.cache(default_servers)


@functools.cache
def _client(servers: str) -> sync.Client:
    return sync.connect(servers)


@functools.cache
def _producer(servers: str) -> sync.Producer[str, str]:
    # The default linger holds the event ``enqueued`` until its job is sent, so that both share a request and a sync.
    return _client(servers).producer(key=str, value=str, delivery_timeout_s=DELIVERY_TIMEOUT_S, on_error="log")
