"""REST handlers for streams applications: the workers, tasks and topologies in their worker registries."""

import asyncio

import msgspec

from ottla.client.administration.group_admin import group_if_any
from ottla.client.late_records import late_records
from ottla.common import owners
from ottla.common.dead_letters import application_topic, retry_group
from ottla.common.figures import UNKNOWN, Bound
from ottla.streams.management import WorkerEntry, WorkerFailure, WorkerRegistry, application_of, registry_topic

from .cluster import Nothing
from .context import PartQuery, RestContext, not_found, part_of
from .dead_letters import waiting_dead_letters


class ApplicationRow(msgspec.Struct, kw_only=True):
    """A streams application in the list. ``state`` is running, loading (a task is restoring), failed or stopped.

    ``failure`` has the error of a failed one. ``lag`` is the number of records that it has yet to read.
    ``dead_letters`` counts the failed records that were not retried.
    """

    application: str
    state: str
    workers: int
    tasks: int
    failure: WorkerFailure | None
    lag: int | None
    lag_bound: Bound
    dead_letters: int | None
    dead_letters_bound: Bound


class ApplicationList(msgspec.Struct):
    """A page of the applications."""

    applications: list[ApplicationRow]
    total: int
    next: str | None


class StreamsTask(msgspec.Struct, kw_only=True):
    """A task: one partition of a set of co-partitioned topics. ``state`` is running, loading or standby."""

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
    """A sub-topology: its co-partitioned source topics, its state stores, and its sink topics."""

    reads: list[str]
    stores: list[str]
    writes: list[str]


class LateStep(msgspec.Struct):
    """How many late ``records`` of a step wait as dead letters, and why.

    ``unexplained`` ones name no earlier record that made them late, and ``outdated`` ones need a grace period of over a
    day. ``grace_ms`` would have included the others. Unless ``exact``, there may be more. ``text`` says the same.
    """

    step: str
    records: int
    grace_ms: int
    exact: bool
    unexplained: int
    outdated: int
    text: str


class ApplicationState(msgspec.Struct, kw_only=True):
    """An application with its workers and its newest topology."""

    application: str
    state: str
    failure: WorkerFailure | None
    lag: int | None
    lag_bound: Bound
    dead_letters: int | None
    dead_letters_bound: Bound
    workers: list[StreamsWorker]
    parts: list[StreamsPart]
    late_records: list[LateStep] = []


async def list_applications(context: RestContext, query: PartQuery) -> ApplicationList:
    """List the streams applications that have run on the cluster."""
    rows = [
        ApplicationRow(
            application=each.application,
            state=each.state,
            workers=len(each.workers),
            tasks=sum(task.state != "standby" for worker in each.workers for task in worker.tasks),
            failure=each.failure,
            lag=each.lag,
            lag_bound=each.lag_bound,
            dead_letters=each.dead_letters,
            dead_letters_bound=each.dead_letters_bound,
        )
        for each in await all_applications(context)
    ]
    fields = [name for name in ApplicationRow.__struct_fields__ if name != "failure"]
    return ApplicationList(*part_of(rows, query, lambda row: row.application, fields))


async def show_application(context: RestContext, query: Nothing, *, application: str) -> ApplicationState:
    """Return a streams application with its workers, their tasks, and its topology."""
    found = await _describe(context, application)
    if found is None:
        raise not_found(f"no application {application:.100} has run here", "/v1/streams")
    if found.dead_letters:
        late = await late_records((await context.client()).cluster, application)
        found.late_records = [LateStep(*each, each.describe()) for each in late]
    return found


# --- Worker registries ------------------------------------------------------------------------------------------------
# The workers of a streams application describe themselves in its registry.

CONCURRENCY = 8


async def all_applications(context: RestContext) -> list[ApplicationState]:
    """Describe all streams applications that the caller may see. Their worker registry topics identify them."""
    return await _describe_visible(context, None)


async def applications_of_topic(context: RestContext, topic: str) -> list[ApplicationState]:
    """Describe the streams applications that read or write a topic, as far as the caller may see them."""
    return await _describe_visible(context, topic)


async def _describe_visible(context: RestContext, topic: str | None) -> list[ApplicationState]:
    names = owners.applications(context.around.image().topics)
    visible = [
        name
        for name in names
        if context.may_see("topic", registry_topic(name), "read") and context.may_see("group", name)
    ]
    slots = asyncio.Semaphore(CONCURRENCY)

    async def describe(name: str) -> ApplicationState | None:
        async with slots:
            return await _describe(context, name, topic)

    found = await asyncio.gather(*map(describe, visible))
    return [each for each in found if each is not None]


async def _describe(context: RestContext, name: str, topic: str | None = None) -> ApplicationState | None:
    registry = await context.follow(registry_topic(name), WorkerRegistry, WorkerRegistry.take)
    if not registry.program and not registry.entries:
        return None
    if topic is not None and not any(topic in (*part.topics, *part.outputs) for part in registry.program):
        return None
    found = application_of(name, registry, await group_if_any(await context.admin(), name))
    dead_letters = await waiting_dead_letters(context, application_topic(name), retry_group(name))
    return ApplicationState(
        application=name,
        state=found.state,
        failure=found.failure,
        **(UNKNOWN if found.progress is None else found.progress.whole_lag).fields("lag"),
        **dead_letters.fields("dead_letters"),
        workers=[_worker(entry) for entry in found.workers],
        parts=[
            StreamsPart(reads=list(part.topics), stores=list(part.stores), writes=list(part.outputs))
            for part in registry.program
        ],
    )


def _worker(entry: WorkerEntry) -> StreamsWorker:
    return StreamsWorker(
        worker=entry.worker,
        host=entry.host,
        address=entry.address,
        tasks=[
            StreamsTask(topic=task.topic, partition=task.partition, state=task.state, lag=task.lag)
            for task in entry.tasks
        ],
    )
