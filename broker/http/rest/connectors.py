"""Connectors of the workers: state, tasks, lag and positions, and the changes of `ottla connect`."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from ottla.client.errors import RequestFailed, TopicNotFound
from ottla.connect.tasks.dead_letters import dead_letter_topic
from ottla.connect.tasks.offset_store import read_positions
from ottla.connect.workers.configs import ConfigRecords, Configs, TargetState, removed, restarted, targeted
from ottla.connect.workers.groups import group_of
from ottla.connect.workers.overview import ConnectorOverview, Overview, change_through, count_workers, overview_of
from ottla.connect.workers.properties import CLASS, SECRET_NAME, Properties, is_sink
from ottla.connect.workers.statuses import Status, Statuses
from ottla.connect.workers.topic_reader import replay
from ottla.protocol.error_codes import ErrorCode

from .cluster_metrics import ClusterSample
from .context import PartQuery, RestContext, part_of
from .dead_letters import waiting_dead_letters
from .documents import Done

WORKERS = "connect"


class OfWorkers(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The query that selects a ``group`` of workers, as in `ottla connect --group`."""

    group: str = WORKERS


class ConnectorQuery(PartQuery, kw_only=True, forbid_unknown_fields=True):
    """The query for connectors. ``group`` is the group of workers, as in `ottla connect --group`."""

    group: str = WORKERS


class ConnectorRow(msgspec.Struct, kw_only=True):
    """A connector in the list. ``error`` is why a task has failed last.

    ``lag`` is what a sink has still to write. ``dead_letters`` are the records that could not be written.
    """

    connector: str
    type: str
    use: str
    state: str
    tasks: int
    workers: list[str]
    lag: int | None
    dead_letters: int
    error: str


class ConnectorList(msgspec.Struct):
    """A page of the connectors. ``workers`` is the number of workers, and ``groups`` has all groups of workers."""

    connectors: list[ConnectorRow]
    total: int
    next: str | None
    workers: int
    groups: list[str]


class ConnectorTask(msgspec.Struct, kw_only=True):
    """A task of a connector. ``trace`` has the whole error, and ``waiting`` what the task waits for."""

    task: int
    state: str
    worker: str
    error: str
    trace: str | None
    waiting: str = ""


class ConnectorState(msgspec.Struct, kw_only=True):
    """A connector. The fields are those of `ottla connect show -o json`, and the dead letters.

    In ``config``, passwords that Kafka Connect has stored are hidden.
    """

    connector: str
    type: str
    use: str
    state: str
    workers: list[str]
    lag: int | None
    dead_letters: int
    topics: list[str]
    config: dict[str, str]
    tasks: list[ConnectorTask]


class SourcePosition(msgspec.Struct):
    """The position up to which a source has read one unit, such as a file or a table."""

    unit: str
    position: str


class SourcePositions(msgspec.Struct):
    """A page of the units of a source."""

    offsets: list[SourcePosition]
    total: int
    next: str | None


def no_connector(name: str) -> RequestFailed:
    """Return the error for a connector that does not exist."""
    error = RequestFailed(ErrorCode.RESOURCE_NOT_FOUND, f"the workers have no connector {name:.100}")
    error.hint = "List them: GET /v1/connectors"
    return error


def _load() -> None:
    """Import the code that reads the workers' topics. A node does not need it before the first request."""


async def list_connectors(context: RestContext, query: ConnectorQuery) -> ConnectorList:
    """List the connectors of a group of workers."""
    await asyncio.to_thread(_load)

    rows, workers = await rows_of(context, query.group)
    part = part_of(rows, query, lambda row: row.connector, ConnectorRow.__struct_fields__)
    return ConnectorList(*part, workers, groups_of(context))


async def show_connector(context: RestContext, query: OfWorkers, *, connector: str) -> ConnectorState:
    """Return a connector with its tasks and settings."""
    await asyncio.to_thread(_load)

    return await state_of(context, query.group, connector)


async def list_positions(context: RestContext, query: ConnectorQuery, *, connector: str) -> SourcePositions:
    """List the offsets of a source. A sink has the offsets of its group, connect-NAME."""
    await asyncio.to_thread(_load)

    rows = await positions_of(context, query.group, connector)
    return SourcePositions(*part_of(rows, query, lambda row: row.unit, SourcePosition.__struct_fields__))


def _changing(verb: str, summary: str) -> Callable[..., Awaitable[Done]]:
    """Return the handler that does ``verb`` with a connector."""

    async def handle(context: RestContext, query: OfWorkers, *, connector: str) -> Done:
        await asyncio.to_thread(_load)

        await change_connector(context, query.group, connector, verb)
        return Done(True)

    handle.__name__, handle.__doc__ = f"{verb}_connector", summary
    return handle


pause = _changing("pause", "Pause a connector until it is resumed.")
resume = _changing("resume", "Resume a paused or stopped connector.")
stop = _changing("stop", "Stop a connector, so that its offsets can be changed.")
restart = _changing("restart", "Restart all tasks of a connector.")
remove = _changing("remove", "Remove a connector. What it has written stays. A replication slot is dropped.")


# --- The workers' internal topics -------------------------------------------------------------------------------------
# Reads and changes connectors through the topics of their workers, which need not be reachable from here.

WORK = "-work"
HIDDEN = "[hidden]"
TARGETS = {"pause": TargetState.PAUSED, "resume": TargetState.STARTED, "stop": TargetState.STOPPED}


async def _read_overview(context: RestContext, group: str) -> Overview:
    topics = group_of(group)
    configs = await context.follow(topics.configs, Configs, lambda state, record: replay(state.replay, record))
    statuses = await context.follow(topics.status, Statuses, lambda state, record: replay(state.replay, record))
    return overview_of(configs, statuses, await count_workers(await context.client(), topics) if configs.end else 0)


def groups_of(context: RestContext) -> list[str]:
    """Return the groups of workers whose topics have the default names."""
    topics = context.around.image().topics
    names = (name.removesuffix(WORK) for name in topics if name.endswith(WORK))
    return sorted(name for name in names if f"{name}-configs" in topics and context.may_see("group", name))


async def rows_of(context: RestContext, group: str) -> tuple[list[ConnectorRow], int]:
    """Return all connectors, and the number of workers."""
    found, now = await _read_overview(context, group), await context.around.metrics.now()
    rows = [
        ConnectorRow(
            connector=each.name,
            type=_type(each.properties),
            use=_use(each.properties),
            state=str(each.state),
            tasks=len(each.tasks),
            workers=_workers(each),
            lag=_lag(now, each),
            dead_letters=await _dead_letters(context, now, each.name),
            error=next((error for task in each.tasks.values() if (error := _error(task))), ""),
        )
        for each in found.connectors.values()
    ]
    return rows, found.workers


async def state_of(context: RestContext, group: str, name: str) -> ConnectorState:
    """Return one connector. Raises RequestFailed if there is none."""
    each = (await _read_overview(context, group)).connectors.get(name)
    if each is None:
        raise no_connector(name)
    now = await context.around.metrics.now()
    return ConnectorState(
        connector=name,
        type=_type(each.properties),
        use=_use(each.properties),
        state=str(each.state),
        workers=_workers(each),
        lag=_lag(now, each),
        dead_letters=await _dead_letters(context, now, name),
        topics=list(each.topics),
        config={key: _shown(key, value) for key, value in each.properties.items()},
        tasks=[
            ConnectorTask(
                task=number,
                state=str(task.state),
                worker=task.worker_id,
                error=_error(task),
                trace=task.trace,
                waiting=task.waiting,
            )
            for number, task in each.tasks.items()
        ],
    )


def _type(properties: Properties) -> str:
    return "sink" if is_sink(properties) else "source"


def _use(properties: Properties) -> str:
    return properties.get(CLASS) or properties.get("use") or ""


def _workers(each: ConnectorOverview) -> list[str]:
    return sorted({task.worker_id for task in each.tasks.values() if task.worker_id})


def _error(task: Status) -> str:
    return task.summary


def _lag(now: ClusterSample, each: ConnectorOverview) -> int | None:
    """Return what a sink has still to write, if that is known."""
    return now.lag_of(f"connect-{each.name}") if is_sink(each.properties) else None


async def _dead_letters(context: RestContext, now: ClusterSample, name: str) -> int:
    topic = dead_letter_topic(name)
    return await waiting_dead_letters(context, now, topic, f"{topic}-retried")


def _shown(name: str, value: str) -> str:
    """Return a setting with secrets hidden. Ottla stores only references to secrets, but Kafka Connect may not."""
    return HIDDEN if value and SECRET_NAME.search(name) and "${" not in value else value


async def positions_of(context: RestContext, group: str, name: str) -> list[SourcePosition]:
    """Return each unit of a source with its position, as `ottla connect offsets` shows them."""
    try:
        found = await read_positions(await context.client(), name, group_of(group).offsets, waits=False)
    except TopicNotFound:
        return []
    return [SourcePosition(_text(unit), _text(position)) for unit, position in found]


def _text(given: Any) -> str:
    if isinstance(given, dict) and given.keys() == {"unit"}:
        given = given["unit"]
    return given if isinstance(given, str) else msgspec.json.encode(given).decode()


async def change_connector(context: RestContext, group: str, name: str, verb: str) -> None:
    """Pause, resume, stop, restart or remove a connector. Raises RequestFailed if there is none."""

    def decide(configs: Configs) -> ConfigRecords:
        if name not in configs.connectors:
            raise no_connector(name)
        if verb in TARGETS:
            return targeted(name, TARGETS[verb])
        if verb == "restart":
            return restarted(name, include_tasks=True, only_failed=False)
        return removed(name, configs.connectors[name])

    await change_through(context.new_client, group_of(group), decide)
