"""Makes retention delete through the trash after the cluster time has jumped ahead, since that time may be wrong.

Such a jump has the effect of a lowered retention, and gets the same entry in the trash. A node keeps the time before
the jump until it has applied that entry, so without a quorum it deletes nothing early.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from ottla.common.cluster_clock import ClusterClock
from ottla.common.scheduling import in_turns
from ottla.log.model import TopicId
from ottla.protocol.message import INTERNAL_TOPICS, PIECE, pieces
from ottla.raft.metadata.commands import Body, NoteRemovals
from ottla.raft.metadata.results import Done
from ottla.raft.metadata.trash_decisions import trash_retention_ms

from ..peers.controller_channel import ControllerUnavailable
from ..replication.replica_manager import ReplicaManager


class ClockJumps:
    """Accepts the jumps of a node's clock whose grace period is over."""

    def __init__(
        self, manager: ReplicaManager, clock: ClusterClock, execute: Callable[[Body], Awaitable[object]]
    ) -> None:
        self._manager, self._clock, self._execute = manager, clock, execute
        self._is_due = asyncio.Event()
        clock.on_due_jump = self._is_due.set

    async def run(self) -> None:
        while True:
            await self._is_due.wait()
            self._is_due.clear()
            if self._manager.active and (jumps := self._clock.due_jumps()):
                with suppress(ControllerUnavailable, TimeoutError):  # the clock's next tick calls again
                    if await self._note_removals():
                        self._clock.accept(jumps)

    async def _note_removals(self) -> bool:
        image, topic_ids = self._manager.image, set[TopicId]()
        async for replicas in in_turns(list(self._manager.replicas.values())):
            for replica in replicas:
                config, topic = replica.log.config, image.topic_by_id(replica.topic_id)
                if topic is None or topic.name in INTERNAL_TOPICS or not trash_retention_ms(image, topic.configs):
                    continue
                if config.deletes and config.retention_ms is not None:
                    topic_ids.add(topic.topic_id)
        for some in pieces(sorted(topic_ids), PIECE):
            if not isinstance(await self._execute(NoteRemovals(is_trim=False, ranges=(), lowered=some)), Done):
                return False
        return True
