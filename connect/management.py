"""The interface through which nodes show and change connectors, for their REST API and the console.

It works through the topics of the workers, which need not be reachable from a node.
"""

from collections.abc import Awaitable, Callable
from typing import Any

from ottla.client import Client

from .capture.table_audit import table_problems as table_problems
from .secrets import shown_settings
from .tasks.dead_letters import dead_letter_topic as dead_letter_topic
from .tasks.offsets_topic import shared_positions as shared_positions
from .tasks.source.offset_store import position_text, positions_if_any, store_move as store_move
from .workers.configs import ConfigRecords, Configs, TargetState, removed, restarted, targeted
from .workers.groups import group_of
from .workers.overview import (
    ConnectorOverview as ConnectorOverview,
    Overview as Overview,
    change_through,
    count_workers,
    overview_of,
)
from .workers.properties import CLASS, type_of as type_of
from .workers.statuses import Statuses
from .workers.topic_reader import replay

TARGETS = {"pause": TargetState.PAUSED, "resume": TargetState.STARTED, "stop": TargetState.STOPPED}

FollowTopic = Callable[[str, Callable[[], Any], Callable[[Any, Any], None]], Awaitable[Any]]
"""Returns the current state of a topic, given functions that create an empty state and apply a record to it."""


async def follow_overview(follow: FollowTopic, client: Callable[[], Awaitable[Client]], group: str) -> Overview:
    """Return a worker group's connectors with their status, from its config and status topics."""
    topics = group_of(group)
    configs = await follow(topics.configs, Configs, lambda state, record: replay(state.replay, record))
    statuses = await follow(topics.status, Statuses, lambda state, record: replay(state.replay, record))
    return overview_of(configs, statuses, await count_workers(await client(), topics) if configs.end else 0)


def class_of(connector: ConnectorOverview) -> str:
    """Return the name of a connector's class, such as ``files-sink``."""
    return connector.properties.get(CLASS) or connector.properties.get("use") or ""


def shown_config(connector: ConnectorOverview) -> dict[str, str]:
    """Return the settings with plaintext secrets hidden, which an earlier release or Kafka Connect may have stored."""
    return shown_settings(connector.properties)


async def source_positions(client: Client, group: str, name: str) -> list[tuple[str, str]]:
    """Return each source partition of a source with its source offset, as `ottla connect offsets` shows them."""
    positions = await positions_if_any(client, name, group_of(group).offsets, waits=False)
    return [(position_text(unit), position_text(position)) for unit, position in positions]


async def change_connector(
    new_client: Callable[[], Client], group: str, name: str, verb: str, not_found: Exception
) -> None:
    """Pause, resume, stop, restart or remove a connector. Raises ``not_found`` if there is none."""

    def decide(configs: Configs) -> ConfigRecords:
        if name not in configs.connectors:
            raise not_found
        if verb in TARGETS:
            return targeted(name, TARGETS[verb])
        if verb == "restart":
            return restarted(name, include_tasks=True, only_failed=False)
        return removed(name, configs.connectors[name])

    await change_through(new_client, group_of(group), decide)
