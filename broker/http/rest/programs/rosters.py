"""Reads the rosters, in which the workers of streams applications describe themselves."""

import asyncio

from ottla.client.administration.group_descriptions import GroupDescription
from ottla.client.errors import OttlaError, RequestFailed
from ottla.protocol.error_codes import ErrorCode
from ottla.streams.roster.entries import LOADING, SUFFIX, WorkerEntry
from ottla.streams.roster.reading import WorkerRegistry

from ..door import RestContext
from .applications import ApplicationState, StreamsPart, StreamsTask, StreamsWorker
from .letters import waiting_letters

AT_ONCE = 8


async def all_applications(door: RestContext) -> list[ApplicationState]:
    """Return all applications that the caller may see. A topic with such a name may be something else."""
    names = [name.removesuffix(SUFFIX) for name in door.around.image().topics if name.endswith(SUFFIX)]
    visible = [name for name in names if door.may_see("topic", name + SUFFIX, "read") and door.may_see("group", name)]
    room = asyncio.Semaphore(AT_ONCE)

    async def look(name: str) -> ApplicationState | None:
        async with room:
            return await _look(door, name)

    found = await asyncio.gather(*map(look, visible))
    return [each for each in found if each is not None]


async def one_application(door: RestContext, name: str) -> ApplicationState:
    """Return one application. Raises RequestFailed if there is none."""
    found = await _look(door, name)
    if found is None:
        error = RequestFailed(ErrorCode.RESOURCE_NOT_FOUND, f"no application {name:.100} has run here")
        error.hint = "List them: GET /v1/streams"
        raise error
    return found


async def _look(door: RestContext, name: str) -> ApplicationState | None:
    roster = await door.follow(name + SUFFIX, WorkerRegistry, WorkerRegistry.take)
    if not roster.program and not roster.entries:
        return None
    group, now = await _group(door, name), await door.around.figures.now()
    members = set() if group is None else {member.member_id for member in group.members}
    running = [entry for entry in roster.entries.values() if entry.member in members]  # a killed one has left its entry
    is_loading = any(task.state == LOADING for entry in running for task in entry.tasks)
    return ApplicationState(
        application=name,
        state="stopped" if not running else "loading" if is_loading else "running",
        lag=None if group is None else group.lag,
        dead_letters=await waiting_letters(door, now, f"dlq.streams-{name}", f"{name}-retried"),
        workers=[_worker(entry) for entry in running],
        parts=[
            StreamsPart(reads=list(part.topics), stores=list(part.stores), writes=list(part.outputs))
            for part in roster.program
        ],
    )


async def _group(door: RestContext, name: str) -> GroupDescription | None:
    try:
        return await (await door.admin()).describe_group(name)
    except OttlaError as error:
        if error.code != "OTTLA-GROUP-ID-NOT-FOUND":
            raise
        return None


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
