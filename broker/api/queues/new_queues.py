"""The configs of share groups that are made for workers, not for Kafka's consumers."""

from ottla.protocol.features import CANONICAL_CONFIGS_LEVEL
from ottla.protocol.offsets import EARLIEST
from ottla.protocol.queues import OpenQueueRequest
from ottla.raft.metadata.commands import AlterGroupConfigs, AlterGroupConfigs2, ConfigChange

from ...group.coordinator import GroupCoordinator
from ...replication.replica_manager import ReplicaManager
from ..quorum_door import ControllerClient

DEAD_LETTERS = "dlq."
TOPIC_NAME_MAX = 249


class QueueDefaults:
    """Sets the configs of new groups, so that no failed job is lost and none is retried without a pause."""

    def __init__(self, manager: ReplicaManager, coordinator: GroupCoordinator, door: ControllerClient) -> None:
        self._manager = manager
        self._coordinator = coordinator
        self._door = door

    async def prepare(self, request: OpenQueueRequest) -> None:
        """Set the configs of a group that does not exist yet. Those that an operator has set stay. Raises Refused."""
        group = request.group_id
        if not request.topics or self._coordinator.coordinates(group):
            return
        defaults = {
            "errors.deadletterqueue.topic.name": (DEAD_LETTERS + request.topics[0])[:TOPIC_NAME_MAX],
            "share.auto.offset.reset": request.start or EARLIEST,
            "share.retry.delay.ms": "1000",
            "share.retry.delay.max.ms": "600000",
        }
        known = self._manager.image.group_configs.get(group, {})
        changes = tuple(ConfigChange(name, "set", value) for name, value in defaults.items() if name not in known)
        if changes:
            command = AlterGroupConfigs if self._door.level < CANONICAL_CONFIGS_LEVEL else AlterGroupConfigs2
            await self._door.decide(command(group, changes), "")
