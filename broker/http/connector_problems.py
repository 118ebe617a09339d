"""Reads why connectors do not work, with this node's own client, for the diagnosis and the timeline."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from ottla.client.client import Client
from ottla.client.followed_topics import FollowedTopics
from ottla.connect import management
from ottla.connect.management import ConnectorOverview

from ..history.connector_events import NO_WORKER


def _problem(connector: ConnectorOverview, workers: int) -> str | None:
    if connector.state in ("PAUSED", "STOPPED"):
        return None
    for number, task in connector.tasks.items():
        if task.state in ("FAILED", "RESTARTING") or task.failure:
            cause = task.failure.partition("\n")[0] or task.summary or "no error was reported"
            return f"Task {number} failed on {task.worker_id}: {cause}"
    if connector.state == "UNASSIGNED" and not workers:
        return NO_WORKER
    return "" if connector.state == "RUNNING" else None


class ConnectorProblems:
    """Follows the topics of worker groups. ``client`` returns the node's own client."""

    def __init__(self, client: Callable[[], Awaitable[Client]]) -> None:
        self._client = client
        self._followed = FollowedTopics()

    async def causes(self, group: str) -> Mapping[str, str | None]:
        """Return why each connector does not work: "" if it does, None if it is not meant to yet. Raises OttlaError."""
        found = await management.follow_overview(self._follow, self._client, group)
        return {name: _problem(connector, found.workers) for name, connector in found.connectors.items()}

    async def _follow(self, topic: str, begin: Callable[[], Any], take: Callable[[Any, Any], None]) -> Any:
        return await self._followed.read(await self._client(), topic, begin, take)
