"""Reads, with this node's own client, what the progress of readers needs from the records of other topics."""

from collections.abc import Awaitable, Callable

from ottla.client.client import Client
from ottla.client.followed_topics import FollowedTopics
from ottla.client.reports.dead_letter_counts import DeadLetterCounter
from ottla.common.figures import Figure
from ottla.streams.management import WorkerRegistry, registry_topic

KEPT_MAX = 2_000
"""Of more queues or stopped applications, the topics are read from their beginning each time."""


class ClientFacts:
    """Implements ``progress.facts.FactSource``. ``client`` returns the node's own client."""

    def __init__(self, client: Callable[[], Awaitable[Client]]) -> None:
        self._client = client
        self._registries = FollowedTopics(KEPT_MAX)
        self._counter = DeadLetterCounter(KEPT_MAX)

    async def dead_letters(self, topic: str, group: str, stored_in: str) -> Figure:
        return (await self._counter.of_queue((await self._client()).cluster, topic, group, stored_in)).figure

    async def inputs(self, application: str) -> frozenset[str]:
        topic = registry_topic(application)
        registry = await self._registries.read(await self._client(), topic, WorkerRegistry, WorkerRegistry.take)
        return frozenset(topic for part in registry.program for topic in part.topics)
