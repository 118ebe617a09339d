"""Reads and changes the connectors of a worker group through its topics, with or without running workers."""

import asyncio
import random
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from ottla.client import Client, Fenced, OttlaError, TopicNotFound, TransactionAborted, connect
from ottla.client.spi.cluster import group_if_any
from ottla.client.version import VERSION

from ..tasks.audit import report
from ..tasks.supervisor import ConnectorStatus
from .configs import STATES, ConfigRecords, Configs, TargetState, changes_in
from .groups import WorkerGroup, changer_needs, reader_needs, require_for_group, transactional_id_of
from .properties import Properties
from .statuses import CONNECTOR, TASK, TOPIC, Status, Statuses, status_record
from .topic_reader import Replay, replay


class ConnectorOverview(NamedTuple):
    """The overview of a connector. ``state`` is PAUSED or STOPPED if so requested, else its tasks' worst state."""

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
    """Return the desired state of a group's connectors."""
    found = Configs()
    await _read(client, group.configs, found.replay)
    return found


async def read_statuses(client: Client, group: WorkerGroup) -> Statuses:
    """Return what the workers of a group have reported."""
    found = Statuses()
    await _read(client, group.status, found.replay)
    return found


async def overview(client: Client, group: WorkerGroup) -> Overview:
    """Read the connectors of a worker group, with their statuses, from its config and status topics."""
    await require_for_group(client, group, "listing the connectors of", reader_needs(group))
    configs, statuses = await read_configs(client, group), await read_statuses(client, group)
    return overview_of(configs, statuses, await count_workers(client, group))


def overview_of(configs: Configs, statuses: Statuses, workers: int) -> Overview:
    """Combine the desired state of the connectors with the statuses that the workers have reported."""
    tasks: dict[str, dict[int, Status]] = {name: {} for name in sorted(configs.connectors)}
    assignment, unassigned = configs.assignment(), Status(ConnectorStatus.UNASSIGNED, "")
    for task in configs.tasks():
        if task in assignment:
            status = statuses.present(statuses.tasks.get(task, unassigned)).without_secrets(configs.connectors[task[0]])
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
    described = await group_if_any(client.admin, group.name)
    return 0 if described is None else len(described.members)


# --- status records of connectors -------------------------------------------------------------------------------------


def connector_records(configs: Configs, known: Statuses, me: str) -> Iterator[tuple[str, Any]]:
    """Yield the status records of changed connectors, and tombstones for removed connectors and tasks.

    A connector without tasks is reported on the worker ``me``.
    """
    for name in configs.connectors:
        slots = configs.slots.get(name)
        owner = known.owners.get(slots[0]) if slots else None
        status = Status(STATES[configs.target(name)], owner or me, VERSION)
        if known.connectors.get(name) != status:
            yield status_record(CONNECTOR + name, status)
    for name in known.connectors.keys() - configs.connectors.keys():
        yield status_record(CONNECTOR + name, None)
    for name in known.topics.keys() - configs.connectors.keys():
        yield from ((f"{TOPIC}{topic}:connector-{name}", None) for topic in known.topics[name])
    for task in known.tasks.keys() - set(configs.tasks()):
        yield status_record(f"{TASK}{task[0]}-{task[1]}", None)


# --- changing the config topic ----------------------------------------------------------------------------------------
# Any process may do this at any time, with or without workers.

TRIES = 20
PAUSE_S = 0.1
TIMEOUT_S = 10.0
"""The transaction timeout. If a process dies during a change, others see no further changes for this time."""
READABLE_S = 5.0
"""How long a committed change waits to become readable. That takes milliseconds, unless a node has just failed."""

DecideConfigChange = Callable[[Configs], ConfigRecords]
"""Gets the current desired state, and returns the records to write to the config topic. May raise an error."""


def encoded(value: Any) -> bytes | None:
    """Return a value for the config or status topic as JSON. None stays None, which is a tombstone."""
    return None if value is None else msgspec.json.encode(value)


async def change(servers: str, group: WorkerGroup, decide: DecideConfigChange) -> int:
    """Read the config topic, and append the records that ``decide`` returns. Returns the last offset, or -1 if none."""
    return await change_through(lambda: connect(servers), group, decide)


async def check_may_change(client: Client, group: WorkerGroup) -> None:
    """Raise NotAuthorized if the client lacks a permission that ``change`` needs."""
    await require_for_group(client, group, "changing the connectors of", changer_needs(group))


async def change_through(new_client: Callable[[], Client], group: WorkerGroup, decide: DecideConfigChange) -> int:
    """Do the same as ``change``, with a client from ``new_client`` for each attempt.

    All changes in a worker group use one transactional id, so of two concurrent ones, one is fenced and retried.
    """
    for _ in range(TRIES):
        try:
            async with new_client() as client:
                await check_may_change(client, group)
                async with client.transaction(transactional_id_of(group), timeout_s=TIMEOUT_S) as transaction:
                    records = decide(before := await read_configs(client, group))
                    sent = [
                        transaction.send_nowait(group.configs, encoded(value), key=key.encode())
                        for key, value in records.items()
                    ]
                    offsets = [(await each).offset or 0 for each in sent]
                await report(client, *changes_in(records, before, group.configs))
                if offsets:
                    await _wait_until_readable(client, group.configs)
                return max(offsets, default=-1)
        except (Fenced, TransactionAborted) as error:
            if not isinstance(error, Fenced) and not isinstance(error.__cause__, Fenced):
                raise
        await asyncio.sleep(PAUSE_S * random.random())
    raise TransactionAborted("other processes change connectors all the time.")


async def _wait_until_readable(client: Client, topic: str) -> None:
    """Wait until the transaction just committed to ``topic`` is readable, so that the user's next command sees it."""
    with suppress(OttlaError, TimeoutError):  # the change is committed all the same
        async with asyncio.timeout(READABLE_S), client.consumer(topic) as consumer:
            await consumer.end_offsets()
