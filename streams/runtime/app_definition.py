"""The interface through which workers, tests and checks use a streams application. ``App`` implements it."""

from typing import Any, Protocol

from ..dsl.topology import Resource, Topology
from ..errors import OnError
from ..queries.service import QueryService
from ..steps.topic_limits import TopicLimits
from .schedules import Schedule
from .watermarks import IdlePolicy


class AppDefinition(Protocol):
    """The topology and the settings of an application. ``App`` documents the settings.

    A worker updates ``limits`` from the cluster, and registers its query service in ``query_services``.
    """

    name: str
    graph: Topology
    on_error: OnError
    idle_policy: IdlePolicy
    has_files: bool
    memory_bytes: int
    standbys: int
    resources: list[Resource[Any]]
    schedules: list[Schedule]
    limits: TopicLimits
    query_services: list[QueryService]

    @property
    def dead_letters(self) -> str:
        """The dead-letter topic."""

    @property
    def written_topics(self) -> list[str]:
        """All topics that the workers write records to."""
