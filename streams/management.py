"""The interface through which cluster nodes list stream applications, for their REST API and their diagnosis.

The workers of an application describe themselves in a topic. ``WorkerRegistry.take`` applies its records.
"""

from collections.abc import Iterable
from typing import NamedTuple

from ottla.client import Client
from ottla.client.spi.cluster import group_if_any
from ottla.client.spi.records import FollowedTopics
from ottla.common import owners

from .registry.entries import SUFFIX, WorkerEntry as WorkerEntry, WorkerFailure as WorkerFailure
from .registry.reader import WorkerRegistry as WorkerRegistry, application_of as application_of

APPLICATIONS_MAX = 10_000
"""The registries of more applications are read from their beginning each time."""


def registry_topic(application: str) -> str:
    """Return the topic in which the workers of an application describe themselves."""
    return application + SUFFIX


class FailedApplication(NamedTuple):
    """An application whose last worker has stopped with an error. See WorkerFailure."""

    application: str
    error: str
    code: str
    worker: str
    time_ms: int


class FailedApplications:
    """Finds the applications that have failed. Each call reads only what their workers have written since the last."""

    def __init__(self) -> None:
        self._followed = FollowedTopics(kept_max=APPLICATIONS_MAX)

    async def read(self, client: Client, names: Iterable[str] | None = None) -> list[FailedApplication]:
        """Return the failed ones among ``names``, or among all applications. Raises OttlaError."""
        if names is None:
            names = owners.applications({topic.name: topic for topic in await client.admin.list_topics()})
        found = []
        for name in names:
            registry = await self._followed.read(client, registry_topic(name), WorkerRegistry, WorkerRegistry.take)
            group = await group_if_any(client.admin, name) if registry.failure and registry.entries else None
            if (failure := application_of(name, registry, group).failure) is not None:
                found.append(FailedApplication(name, failure.error, failure.code, failure.worker, failure.time_ms))
        return found
