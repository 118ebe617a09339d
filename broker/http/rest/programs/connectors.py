"""Connectors of the workers: state, tasks, lag and positions, and the changes of `ottla connect`."""

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from ottla.client.errors import RequestFailed
from ottla.protocol.error_codes import ErrorCode

from ..answers import Done
from ..door import RestContext
from ..lists import PartQuery, part_of

WORKERS = "connect"


class OfWorkers(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """``group`` is the group of workers, as in `ottla connect --group`."""

    group: str = WORKERS


class ConnectorQuery(PartQuery, kw_only=True, forbid_unknown_fields=True):
    """``group`` is the group of workers, as in `ottla connect --group`."""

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
    """A part of the connectors. ``workers`` is the number of workers, and ``groups`` has all groups of workers."""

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
    """A part of the units of a source."""

    offsets: list[SourcePosition]
    total: int
    next: str | None


def no_connector(name: str) -> RequestFailed:
    """Return the error for a connector that does not exist."""
    error = RequestFailed(ErrorCode.RESOURCE_NOT_FOUND, f"the workers have no connector {name:.100}")
    error.hint = "List them: GET /v1/connectors"
    return error


def _load() -> None:
    """Import what reads the topics of workers. Nodes do not need it before somebody looks."""
    from . import worker_topics  # noqa: F401


async def list_connectors(door: RestContext, query: ConnectorQuery) -> ConnectorList:
    """List the connectors of a group of workers."""
    await asyncio.to_thread(_load)
    from .worker_topics import groups_of, rows_of

    rows, workers = await rows_of(door, query.group)
    part = part_of(rows, query, lambda row: row.connector, ConnectorRow.__struct_fields__)
    return ConnectorList(*part, workers, groups_of(door))


async def show_connector(door: RestContext, query: OfWorkers, *, connector: str) -> ConnectorState:
    """Return a connector with its tasks and settings."""
    await asyncio.to_thread(_load)
    from .worker_topics import state_of

    return await state_of(door, query.group, connector)


async def list_positions(door: RestContext, query: ConnectorQuery, *, connector: str) -> SourcePositions:
    """List how far a source was read. A sink has the offsets of its group, connect-NAME."""
    await asyncio.to_thread(_load)
    from .worker_topics import positions_of

    rows = await positions_of(door, query.group, connector)
    return SourcePositions(*part_of(rows, query, lambda row: row.unit, SourcePosition.__struct_fields__))


def _changing(verb: str, summary: str) -> Callable[..., Awaitable[Done]]:
    """Return the handler that does ``verb`` with a connector."""

    async def handle(door: RestContext, query: OfWorkers, *, connector: str) -> Done:
        await asyncio.to_thread(_load)
        from .worker_topics import change_connector

        await change_connector(door, query.group, connector, verb)
        return Done(True)

    handle.__name__, handle.__doc__ = f"{verb}_connector", summary
    return handle


pause = _changing("pause", "Let a connector rest until it is resumed.")
resume = _changing("resume", "Let a paused or stopped connector go on.")
stop = _changing("stop", "Stop a connector, so that its offsets can be changed.")
restart = _changing("restart", "Start all tasks of a connector again.")
remove = _changing("remove", "Remove a connector. What it has written stays. A replication slot is dropped.")
