"""Shows the connectors of a group as they are, with or without workers."""

from typing import Any, NamedTuple

from ottla.client import Client, OttlaError, TopicNotFound

from ..tasks.supervisor import ConnectorStatus
from .configs import STATES, Configs, TargetState
from .follower import Replay, replay
from .groups import WorkerGroup
from .properties import Properties
from .statuses import Status, Statuses


class ConnectorOverview(NamedTuple):
    """A connector. ``state`` is that of its task that is worst off."""

    name: str
    properties: Properties
    state: ConnectorStatus
    tasks: dict[int, Status]
    topics: tuple[str, ...]


class Overview(NamedTuple):
    """All connectors by name, and the number of workers."""

    connectors: dict[str, ConnectorOverview]
    workers: int


async def read_configs(client: Client, group: WorkerGroup) -> Configs:
    """Return the connectors of a group as they should be."""
    found = Configs()
    await _read(client, group.configs, found.replay)
    return found


async def read_statuses(client: Client, group: WorkerGroup) -> Statuses:
    """Return what the workers of a group have reported."""
    found = Statuses()
    await _read(client, group.status, found.replay)
    return found


async def overview(client: Client, group: WorkerGroup) -> Overview:
    """Return what the topics of a group say."""
    configs, statuses = await read_configs(client, group), await read_statuses(client, group)
    return overview_of(configs, statuses, await count_workers(client, group))


def overview_of(configs: Configs, statuses: Statuses, workers: int) -> Overview:
    """Put together how the connectors should be, and what the workers have reported."""
    tasks: dict[str, dict[int, Status]] = {name: {} for name in sorted(configs.connectors)}
    placed, nobody = configs.placed(), Status(ConnectorStatus.UNASSIGNED, "")
    for task in configs.tasks():
        if task in placed:
            status = statuses.present(statuses.tasks.get(task, nobody))
            if workers == 0 and status.state not in (ConnectorStatus.PAUSED, ConnectorStatus.STOPPED):
                status = status._replace(state=ConnectorStatus.UNASSIGNED)  # the last worker was killed
            tasks[task[0]][task[1]] = status
    return Overview({name: _shown(name, configs, statuses, tasks[name]) for name in tasks}, workers)


def _shown(name: str, configs: Configs, statuses: Statuses, tasks: dict[int, Status]) -> ConnectorOverview:
    worst = min((task.state for task in tasks.values()), key=_ORDER.index, default=ConnectorStatus.UNASSIGNED)
    topics = tuple(sorted(statuses.topics.get(name, ())))
    target = configs.target(name)
    return ConnectorOverview(
        name, configs.connectors[name], worst if target is TargetState.STARTED else STATES[target], tasks, topics
    )


_ORDER = [
    ConnectorStatus.FAILED,
    ConnectorStatus.RESTARTING,
    ConnectorStatus.UNASSIGNED,
    ConnectorStatus.PAUSED,
    ConnectorStatus.STOPPED,
    ConnectorStatus.RUNNING,
]


async def _read(client: Client, topic: str, into: Replay) -> None:
    try:
        async with client.consumer(topic) as consumer:
            async for record in consumer.read_to_end():
                replay(into, record)
    except TopicNotFound:
        return


async def count_workers(client: Client, group: WorkerGroup) -> int:
    """Return how many workers a group has now."""
    try:
        members: Any = (await client.admin.describe_group(group.name)).members
        return len(members)
    except OttlaError as error:
        if error.code != "OTTLA-GROUP-ID-NOT-FOUND":
            raise
        return 0
