"""Lets a request's range reads use this node's logs directly, without the node's connection to itself.

The requests go to the handlers of Fetch and ListOffsets, so fencing, pacing, metrics and remote records are the same.
Only a caller whom the ACLs allow to read takes this path. Any other is refused, and audited, by the usual one.
"""

from collections.abc import Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING

from ottla.log.environment.file_region import FileRegion
from ottla.protocol.fetch import FetchRequest
from ottla.protocol.offsets import ListOffsetsRequest, OffsetQuery, OffsetResult
from ottla.raft.metadata.feature_levels import TOMBSTONE_HOLDS_LEVEL, level_to_use

from ..api.dispatch import Api
from ..api.list_offsets import list_offsets
from ..replication.log_configs import log_config
from ..security.access import Caller

if TYPE_CHECKING:
    from ottla.client.client import Client
    from ottla.client.consume.ranges import Fetched

_serving: ContextVar[tuple[Api, Caller] | None] = ContextVar("serving", default=None)


def read_locally(api: Api, caller: Caller) -> None:
    """Let the current task read this node's logs in the name of ``caller``."""
    _serving.set((api, caller))


def local_logs(topic: str) -> "NodeLogs | None":
    """Return this node's logs of a topic, or None outside of a request."""
    return None if (serving := _serving.get()) is None else NodeLogs(*serving, topic)


def partition_count(topic: str) -> int:
    """Return how many partitions this node knows a topic to have, or 0 outside of a request."""
    found = None if (serving := _serving.get()) is None else serving[0].manager.image.topics.get(topic)
    return 0 if found is None else len(found.partitions)


def reports_missed_tombstones(topic: str) -> bool:
    """Return whether a topic is compacted, and all nodes accept event ids with the time at which their reader began."""
    if (serving := _serving.get()) is None:
        return False
    manager = serving[0].manager
    if level_to_use(image := manager.image) < TOMBSTONE_HOLDS_LEVEL or (found := image.topics.get(topic)) is None:
        return False
    return log_config(image, found, manager.local).compacts


async def learn_new_partitions(client: "Client", topic: str) -> None:
    """Renew a client's metadata of a topic if this node knows of more partitions. Raises OttlaError."""
    known = client.cluster.known_topic(topic)
    if known is not None and len(known.partitions) < partition_count(topic):
        await client.cluster.refresh((topic,))


class NodeLogs:
    """The logs of one topic on this node, as one caller may read them; see ``LocalLogs``."""

    def __init__(self, api: Api, caller: Caller, topic: str) -> None:
        self.broker_id = api.manager.local
        self._api = api
        self._caller = caller
        self._topic = topic

    def _is_allowed(self) -> bool:
        caller = self._caller
        return caller.mode == "open" or caller.is_allowed("read", "topic", self._topic, caller.host)

    async def fetch(self, request: FetchRequest) -> "Fetched | None":
        if not self._is_allowed():
            return None
        response, parts = await self._api.fetch(request)
        # The permission may have ended during a wait. This check also writes the audit log's line about the access.
        if not self._is_allowed() or not self._caller.is_permitted("read", "topic", self._topic):
            return None
        try:
            batches = [part.read() if isinstance(part, FileRegion) else part for part in parts]
        except OSError:  # the next fetch reports the state of the log
            return None
        return list(zip(response.partitions, batches, strict=True))

    async def list_offsets(self, queries: Sequence[OffsetQuery], committed: bool) -> Sequence[OffsetResult] | None:
        if not queries or not self._is_allowed():
            return None
        return (await list_offsets(self._api.manager, ListOffsetsRequest(tuple(queries), committed))).partitions
