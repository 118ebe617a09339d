"""The tools of the REST API's handlers: the caller's own client of the cluster, and this node's knowledge."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple, TypeVar

from ottla.client.admin import Admin
from ottla.client.client import Client
from ottla.client.records import ConsumerRecord
from ottla.raft.metadata.image import MetadataImage
from ottla.raft.metadata.security.state import Operation, ResourceType

from ..logins.entrance import current_caller
from .figures import ClusterMetrics
from .followed import FollowedTopics
from .traffic import TrafficSamples

StateT = TypeVar("StateT")


class NodeContext(NamedTuple):
    """The parts of the node that do not depend on the caller."""

    cluster_id: str
    image: Callable[[], MetadataImage]
    voters: Callable[[], frozenset[int]]
    figures: ClusterMetrics


class RestContext:
    """``client`` returns a client that sends requests in the caller's name, so that the nodes check permissions.

    ``new_client`` makes another one of this kind, which must be closed after its use.
    """

    def __init__(
        self,
        client: Callable[[], Awaitable[Client]],
        new_client: Callable[[], Client],
        surroundings: NodeContext,
    ) -> None:
        self._client = client
        self.new_client = new_client
        self.around = surroundings
        self.traffic = TrafficSamples()
        self._followed = FollowedTopics()

    async def admin(self) -> Admin:
        """Return the caller's admin client."""
        return (await self._client()).admin

    async def client(self) -> Client:
        """Return the caller's client."""
        return await self._client()

    async def follow(
        self,
        topic: str,
        begin: Callable[[], StateT],
        take: Callable[[StateT, ConsumerRecord[bytes, bytes]], None],
    ) -> StateT:
        """Return what the records of a small topic say. See FollowedTopics.read."""
        if not self.may_see("topic", topic, "read"):
            self._followed.forget(topic)  # so that the nodes refuse to show it
        return await self._followed.read(await self._client(), topic, begin, take)

    @staticmethod
    def may_see(resource: ResourceType, name: str, operation: Operation = "describe") -> bool:
        """Return whether the caller may see this in a list."""
        return current_caller().may(operation, resource, name)
