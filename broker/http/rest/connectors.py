"""REST handlers that show the state, tasks, lag and positions of connectors, and run actions such as pause."""

from collections.abc import Awaitable, Callable, Container
from typing import NamedTuple

import msgspec

from ottla.client.errors import RequestFailed
from ottla.common.dead_letters import retry_group
from ottla.common.figures import UNKNOWN, Bound, Figure
from ottla.common.owners import worker_groups
from ottla.connect import management
from ottla.connect.management import ConnectorOverview, Overview

from .cluster_metrics import ClusterSample
from .context import PartQuery, RestContext, not_found, part_of
from .dead_letters import waiting_dead_letters
from .documents import Done
from .topics import progress_of

WORKERS = "connect"


class OfWorkers(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The query that selects a ``group`` of workers, as in `ottla connect --group`."""

    group: str = WORKERS


class ConnectorQuery(PartQuery, kw_only=True, forbid_unknown_fields=True):
    """The query for connectors. ``group`` is the group of workers, as in `ottla connect --group`."""

    group: str = WORKERS


class ConnectorRow(msgspec.Struct, kw_only=True):
    """A connector in the list. ``error`` is the error of the first task that has one, or "".

    ``lag`` counts the records that a sink has yet to write, and ``dead_letters`` those that could not be written.
    """

    connector: str
    type: str
    use: str
    state: str
    tasks: int
    workers: list[str]
    lag: int | None
    lag_bound: Bound
    dead_letters: int | None
    dead_letters_bound: Bound
    error: str


class ConnectorList(msgspec.Struct):
    """A page of the connectors. ``workers`` is a count, and ``groups`` lists the worker groups the caller may see."""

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
    """A connector, with the fields of `ottla connect show -o json` and the number of its dead letters.

    In ``config``, literal secrets are hidden, while references to secrets are shown.
    """

    connector: str
    type: str
    use: str
    state: str
    workers: list[str]
    lag: int | None
    lag_bound: Bound
    dead_letters: int | None
    dead_letters_bound: Bound
    topics: list[str]
    config: dict[str, str]
    tasks: list[ConnectorTask]


class SourcePosition(msgspec.Struct):
    """The position up to which a source has read one unit, such as a file or a table."""

    unit: str
    position: str


class SourcePositions(msgspec.Struct):
    """A page of a source connector's positions: one for each unit, such as a file or a table."""

    offsets: list[SourcePosition]
    total: int
    next: str | None


def no_connector(name: str) -> RequestFailed:
    """Return the error for a connector that does not exist."""
    return not_found(f"the workers have no connector {name:.100}", "/v1/connectors")


async def list_connectors(context: RestContext, query: ConnectorQuery) -> ConnectorList:
    """List the connectors of a group of workers."""
    groups = groups_of(context)
    # A team's user finds its own group of workers in this list, although it may not see the default one.
    is_hidden = query.group == WORKERS and groups and not context.may_see("topic", f"{WORKERS}-configs")
    rows, workers = ([], 0) if is_hidden else await rows_of(context, query.group)
    part = part_of(rows, query, lambda row: row.connector, ConnectorRow.__struct_fields__)
    return ConnectorList(*part, workers, groups)


async def show_connector(context: RestContext, query: OfWorkers, *, connector: str) -> ConnectorState:
    """Return a connector with its tasks and settings."""
    return await state_of(context, query.group, connector)


async def list_positions(context: RestContext, query: ConnectorQuery, *, connector: str) -> SourcePositions:
    """List the offsets of a source. A sink has the offsets of its group, connect-NAME."""
    positions = await management.source_positions(await context.client(), query.group, connector)
    rows = [SourcePosition(unit, position) for unit, position in positions]
    return SourcePositions(*part_of(rows, query, lambda row: row.unit, SourcePosition.__struct_fields__))


def _changing(verb: str, summary: str) -> Callable[..., Awaitable[Done]]:
    """Create the handler of a connector action such as "pause". ``summary`` becomes its docstring."""

    async def handle(context: RestContext, query: OfWorkers, *, connector: str) -> Done:
        await management.change_connector(context.new_client, query.group, connector, verb, no_connector(connector))
        return Done(done=True)

    handle.__name__, handle.__doc__ = f"{verb}_connector", summary
    return handle


pause = _changing("pause", "Pause a connector until it is resumed.")
resume = _changing("resume", "Resume a paused or stopped connector.")
stop = _changing("stop", "Stop a connector, so that its offsets can be changed.")
restart = _changing("restart", "Restart all tasks of a connector.")
remove = _changing("remove", "Remove a connector. What it has written stays. A replication slot is dropped.")


async def _read_overview(context: RestContext, group: str) -> Overview:
    return await management.follow_overview(context.follow, context.client, group)


def groups_of(context: RestContext) -> list[str]:
    """Return the Connect worker groups that the caller may see, found by their internal topics' default names."""
    return [name for name in worker_groups(context.around.image().topics) if context.may_see("group", name)]


async def rows_of(context: RestContext, group: str) -> tuple[list[ConnectorRow], int]:
    """Return a row for each connector of the worker group ``group``, and the group's number of workers."""
    found, now = await _read_overview(context, group), await context.around.metrics.now()
    rows = [
        ConnectorRow(
            connector=each.name,
            type=management.type_of(each.properties),
            use=management.class_of(each),
            state=str(each.state),
            tasks=len(each.tasks),
            workers=_workers(each),
            **_lag(context, now, each).fields("lag"),
            **(await _dead_letters(context, each.name)).fields("dead_letters"),
            error=next((task.summary for task in each.tasks.values() if task.summary), ""),
        )
        for each in found.connectors.values()
    ]
    return rows, found.workers


class ConnectorOfTopic(NamedTuple):
    """A connector of the worker group ``workers`` that writes or reads a topic. ``group`` is that of a sink."""

    name: str
    workers: str
    use: str
    state: str
    is_sink: bool
    group: str


async def connectors_of_topic(context: RestContext, topic: str, groups: Container[str]) -> list[ConnectorOfTopic]:
    """Return the visible connectors that have used a topic, or whose groups are among its ``groups``."""
    found = []
    for workers in groups_of(context):
        if all(context.may_see("topic", f"{workers}-{each}", "read") for each in ("configs", "status")):
            for each in (await _read_overview(context, workers)).connectors.values():
                is_sink, group = management.type_of(each.properties) == "sink", f"connect-{each.name}"
                if topic in each.topics or (is_sink and group in groups):
                    use = management.class_of(each)
                    found.append(ConnectorOfTopic(each.name, workers, use, str(each.state), is_sink, group))
    return found


async def state_of(context: RestContext, group: str, name: str) -> ConnectorState:
    """Return the state of the connector ``name`` in a worker group. Raises RequestFailed if it does not exist."""
    overview = (await _read_overview(context, group)).connectors.get(name)
    if overview is None:
        raise no_connector(name)
    now = await context.around.metrics.now()
    return ConnectorState(
        connector=name,
        type=management.type_of(overview.properties),
        use=management.class_of(overview),
        state=str(overview.state),
        workers=_workers(overview),
        **_lag(context, now, overview).fields("lag"),
        **(await _dead_letters(context, name)).fields("dead_letters"),
        topics=list(overview.topics),
        config=management.shown_config(overview),
        tasks=[
            ConnectorTask(
                task=number,
                state=str(task.state),
                worker=task.worker_id,
                error=task.summary,
                trace=task.trace,
                waiting=task.waiting,
            )
            for number, task in overview.tasks.items()
        ],
    )


def _workers(each: ConnectorOverview) -> list[str]:
    return sorted({task.worker_id for task in each.tasks.values() if task.worker_id})


def _lag(context: RestContext, now: ClusterSample, each: ConnectorOverview) -> Figure:
    progress = (
        progress_of(context, now, f"connect-{each.name}") if management.type_of(each.properties) == "sink" else None
    )
    return UNKNOWN if progress is None else progress.whole_lag


async def _dead_letters(context: RestContext, name: str) -> Figure:
    topic = management.dead_letter_topic(name)
    return await waiting_dead_letters(context, topic, retry_group(topic))
