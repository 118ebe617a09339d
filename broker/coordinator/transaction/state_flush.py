"""Sets ``flush=ack`` on `__transaction_state` when a transaction first includes a topic that has it.

Otherwise a power cut of all replicas could keep a transaction's records, and lose that it is open. Their leader would
abort them as hanging, and the producer, which notices nothing, would commit the rest.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable

import structlog

from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.commands import AlterConfigs, Body, LongConfigChange
from ottla.raft.metadata.config_tables import RESTORE_BACKUP
from ottla.raft.metadata.feature_levels import level_to_use
from ottla.raft.metadata.image import Topic

from ...errors import ApiError
from ...replication.log_configs import flushes_before_ack
from ...replication.replica_manager import ReplicaManager
from ...security.audit import acting
from .coordinator import TRANSACTION_TOPIC

log = structlog.get_logger(__name__)


class StateFlush:
    """Changes the config through the quorum, so that followers of any release apply it, and operators see it.

    ``decide`` returns once this node has applied a command, or raises ApiError.
    """

    def __init__(self, manager: ReplicaManager, decide: Callable[[Body], Awaitable[object]]) -> None:
        self._manager = manager
        self._decide = decide
        self._enabling: asyncio.Task[None] | None = None

    async def require_for(self, topics: Iterable[str]) -> None:
        """Return once the coordinator's log is as durable as these topics, unless it has its own ``flush``.

        Raises ApiError.
        """
        image = self._manager.image
        state = image.topics.get(TRANSACTION_TOPIC)
        if state is None or "flush" in state.configs:
            return
        synced = next((name for name in topics if self._is_synced(image.topics.get(name))), None)
        if synced is None or self._is_synced(state):
            return
        if self._enabling is None or self._enabling.done():
            self._enabling = asyncio.create_task(self._enable(state, synced), name="flush-transaction-state")
        # All requests share this task, so the cancellation of one must not cancel it.
        await asyncio.shield(self._enabling)

    async def _enable(self, state: Topic, synced: str) -> None:
        acting.set(None)  # the audit log must not name the producer
        changes = (LongConfigChange("flush", "set", "ack"),)
        try:
            await self._decide(AlterConfigs(state.topic_id, "", changes, level=level_to_use(self._manager.image)))
        except ApiError as refused:
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, str(refused)) from refused
        log.info("transactions.flush_enabled", topic=TRANSACTION_TOPIC, needed_by=synced)

    def _is_synced(self, topic: Topic | None) -> bool:
        if topic is None or topic.configs.get(RESTORE_BACKUP):  # an undelete sets flush=ack only while it copies
            return False
        return flushes_before_ack(self._manager.image, topic, self._manager.local)
