"""Streams applications: their workers and tasks, and what they read, keep and write."""

import asyncio

import msgspec

from ..clusters import NoQuery
from ..door import RestContext
from ..lists import PartQuery, part_of


class ApplicationRow(msgspec.Struct, kw_only=True):
    """An application in the list. ``state`` is running, loading (a task still reads its stores) or stopped.

    ``lag`` is the number of records that it has still to read. ``dead_letters`` are those that a step could not handle.
    """

    application: str
    state: str
    workers: int
    tasks: int
    lag: int | None
    dead_letters: int


class ApplicationList(msgspec.Struct):
    """A part of the applications."""

    applications: list[ApplicationRow]
    total: int
    next: str | None


class StreamsTask(msgspec.Struct, kw_only=True):
    """A task: one partition of the topics whose records meet. A standby copies the stores of another worker."""

    topic: str
    partition: int
    state: str
    lag: int


class StreamsWorker(msgspec.Struct, kw_only=True):
    """A running worker. ``address`` is that of its HTTP port, if it has one."""

    worker: str
    host: str
    address: str | None
    tasks: list[StreamsTask]


class StreamsPart(msgspec.Struct, kw_only=True):
    """A part of the program: the topics whose records meet, the stores that it keeps, and the topics that it writes."""

    reads: list[str]
    stores: list[str]
    writes: list[str]


class ApplicationState(msgspec.Struct, kw_only=True):
    """An application with its workers and its newest program."""

    application: str
    state: str
    lag: int | None
    dead_letters: int
    workers: list[StreamsWorker]
    parts: list[StreamsPart]


def _load() -> None:
    """Import what reads the rosters. Nodes do not need it before somebody looks."""
    from . import rosters  # noqa: F401


async def list_applications(door: RestContext, query: PartQuery) -> ApplicationList:
    """List the streams applications that have run on the cluster."""
    await asyncio.to_thread(_load)
    from .rosters import all_applications

    rows = [
        ApplicationRow(
            application=each.application,
            state=each.state,
            workers=len(each.workers),
            tasks=sum(task.state != "standby" for worker in each.workers for task in worker.tasks),
            lag=each.lag,
            dead_letters=each.dead_letters,
        )
        for each in await all_applications(door)
    ]
    return ApplicationList(*part_of(rows, query, lambda row: row.application, ApplicationRow.__struct_fields__))


async def show_application(door: RestContext, query: NoQuery, *, application: str) -> ApplicationState:
    """Return a streams application with its workers, their tasks, and what it reads, keeps and writes."""
    await asyncio.to_thread(_load)
    from .rosters import one_application

    return await one_application(door, application)
