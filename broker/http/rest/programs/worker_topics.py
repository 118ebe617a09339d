"""Reads and changes connectors through the topics of their workers, which need not be reachable from here."""

from typing import Any

import msgspec

from ottla.client.errors import TopicNotFound
from ottla.connect.tasks.dead_letters import dead_letters_of
from ottla.connect.tasks.ledger import read_positions
from ottla.connect.workers.changes import change_through
from ottla.connect.workers.configs import ConfigRecords, Configs, TargetState, removed, restarted, targeted
from ottla.connect.workers.follower import replay
from ottla.connect.workers.groups import group_of
from ottla.connect.workers.overview import ConnectorOverview, Overview, count_workers, overview_of
from ottla.connect.workers.properties import CLASS, SECRET_NAME, Properties, is_sink
from ottla.connect.workers.statuses import Status, Statuses

from ..door import RestContext
from ..figures import ClusterSample
from .connectors import ConnectorRow, ConnectorState, ConnectorTask, SourcePosition, no_connector
from .letters import waiting_letters

WORK = "-work"
HIDDEN = "[hidden]"
TARGETS = {"pause": TargetState.PAUSED, "resume": TargetState.STARTED, "stop": TargetState.STOPPED}


async def _look(door: RestContext, group: str) -> Overview:
    topics = group_of(group)
    configs = await door.follow(topics.configs, Configs, lambda state, record: replay(state.replay, record))
    statuses = await door.follow(topics.status, Statuses, lambda state, record: replay(state.replay, record))
    return overview_of(configs, statuses, await count_workers(await door.client(), topics) if configs.end else 0)


def groups_of(door: RestContext) -> list[str]:
    """Return the groups of workers whose topics have the usual names."""
    topics = door.around.image().topics
    names = (name.removesuffix(WORK) for name in topics if name.endswith(WORK))
    return sorted(name for name in names if f"{name}-configs" in topics and door.may_see("group", name))


async def rows_of(door: RestContext, group: str) -> tuple[list[ConnectorRow], int]:
    """Return all connectors, and the number of workers."""
    found, now = await _look(door, group), await door.around.figures.now()
    rows = [
        ConnectorRow(
            connector=each.name,
            type=_type(each.properties),
            use=_use(each.properties),
            state=str(each.state),
            tasks=len(each.tasks),
            workers=_workers(each),
            lag=_lag(now, each),
            dead_letters=await _dead_letters(door, now, each.name),
            error=next((error for task in each.tasks.values() if (error := _error(task))), ""),
        )
        for each in found.connectors.values()
    ]
    return rows, found.workers


async def state_of(door: RestContext, group: str, name: str) -> ConnectorState:
    """Return one connector. Raises RequestFailed if there is none."""
    each = (await _look(door, group)).connectors.get(name)
    if each is None:
        raise no_connector(name)
    now = await door.around.figures.now()
    return ConnectorState(
        connector=name,
        type=_type(each.properties),
        use=_use(each.properties),
        state=str(each.state),
        workers=_workers(each),
        lag=_lag(now, each),
        dead_letters=await _dead_letters(door, now, name),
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


async def _dead_letters(door: RestContext, now: ClusterSample, name: str) -> int:
    topic = dead_letters_of(name)
    return await waiting_letters(door, now, topic, f"{topic}-retried")


def _shown(name: str, value: str) -> str:
    """Return a setting as everybody may see it. Ottla stores only references to secrets, but Kafka Connect may not."""
    return HIDDEN if value and SECRET_NAME.search(name) and "${" not in value else value


async def positions_of(door: RestContext, group: str, name: str) -> list[SourcePosition]:
    """Return each unit of a source with its position, as `ottla connect offsets` shows them."""
    try:
        found = await read_positions(await door.client(), name, group_of(group).offsets, waits=False)
    except TopicNotFound:
        return []
    return [SourcePosition(_text(unit), _text(position)) for unit, position in found]


def _text(given: Any) -> str:
    if isinstance(given, dict) and given.keys() == {"unit"}:
        given = given["unit"]
    return given if isinstance(given, str) else msgspec.json.encode(given).decode()


async def change_connector(door: RestContext, group: str, name: str, verb: str) -> None:
    """Pause, resume, stop, restart or remove a connector. Raises RequestFailed if there is none."""

    def decide(configs: Configs) -> ConfigRecords:
        if name not in configs.connectors:
            raise no_connector(name)
        if verb in TARGETS:
            return targeted(name, TARGETS[verb])
        if verb == "restart":
            return restarted(name, include_tasks=True, only_failed=False)
        return removed(name, configs.connectors[name])

    await change_through(door.new_client, group_of(group), decide)
