"""Lets a node that gets no metadata any more learn from a peer which of its leaderships have ended.

The quorum's leader dials the other voters. So a voter behind a closed port, or with a cut link to that leader, does not
see its own demotion or fencing. It could acknowledge nothing with ``acks=all``, but its clients would wait for it, and
it would accept records with ``acks=1`` that are later truncated.
"""

import asyncio
import contextlib

import structlog

from ottla.log.model import BrokerId
from ottla.raft.metadata.image import MetadataImage

from ..peers.controller_channel import LinkLost
from ..peers.coordinator_messages import LEADERSHIPS_MAX, ProbeRequest, ProbeResponse
from ..peers.node_streams import SendToBroker
from ..replication.replica_manager import ReplicaManager
from ..resources.background_tasks import BackgroundTasks

log = structlog.get_logger(__name__)

STALE_S = 3.0


def handle_probe(image: MetadataImage, request: ProbeRequest) -> ProbeResponse:
    """Respond to a peer's probe."""
    ended = (
        position
        for position, (topic_id, number, epoch) in enumerate(request.leaderships)
        if (state := image.partition(topic_id, number)) is not None and state.leader_epoch > epoch
    )
    return ProbeResponse(image.index, tuple(ended))


class StaleMetadata:
    """Compares this node's metadata index with those that probes return."""

    def __init__(self, manager: ReplicaManager, send: SendToBroker, tasks: BackgroundTasks) -> None:
        self._manager, self._send, self._tasks = manager, send, tasks
        self._behind_at: int | None = None  # the own index at which a peer was first seen ahead ...
        self._behind_s = 0.0  # ... and the time
        self._stale_at: int | None = None
        self._checked_index = 0  # the leaderships were compared with this metadata
        self._checking: asyncio.Task[None] | None = None

    @property
    def is_stale(self) -> bool:
        """Whether this node has applied no metadata for STALE_S, although a peer has more."""
        return self._stale_at == self._manager.image.index

    def note(self, peer: BrokerId, index: int) -> None:
        """Note that ``peer`` has applied the metadata up to ``index``."""
        own, now_s = self._manager.image.index, self._manager.clock.monotonic()
        if index <= own:
            return
        if self._behind_at != own:
            self._behind_at, self._behind_s = own, now_s
        if now_s - self._behind_s < STALE_S:
            return
        if not self.is_stale:
            self._stale_at = own
            hint = "The quorum's leader may be unable to reach this node. See: ottla doctor"
            log.warning("metadata.stale", index=own, peer=peer, peer_index=index, hint=hint)
        if index > self._checked_index and (self._checking is None or self._checking.done()):
            self._checking = self._tasks.begin(self._resign(peer, index), "stale-leaderships")

    async def _resign(self, peer: BrokerId, index: int) -> None:
        led = [(replica, replica.leader_epoch) for replica in self._manager.led]
        with contextlib.suppress(LinkLost):  # the next probe's response starts another attempt
            for first in range(0, len(led), LEADERSHIPS_MAX):
                some = led[first : first + LEADERSHIPS_MAX]
                asked = tuple((replica.topic_id, replica.partition, epoch) for replica, epoch in some)
                response = await self._send(peer, ProbeRequest(leaderships=asked))
                ended = set(response.ended if isinstance(response, ProbeResponse) else ())
                for position, (replica, epoch) in enumerate(some):
                    if position in ended and replica.leader_epoch == epoch:
                        replica.leave()
                self._manager.on_roles()
            self._checked_index = index
