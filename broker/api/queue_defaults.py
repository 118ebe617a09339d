"""The automatic configs of queues: a share group gets them when a worker creates it, and they end with the group.

Configs that a user has set outlive their group, as in Kafka. The config AUTOMATIC names the others.

The group's coordinator removes them after the group's deletion. It also looks periodically for those that a crash or
an earlier release has left. Invariant: it never does so while a request may be creating the group.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

import structlog

from ottla.common.dead_letters import PER_TOPIC_CONFIG, TOPIC_CONFIG, queue_topic
from ottla.common.scheduling import in_turns
from ottla.protocol.jobs import OpenQueueRequest
from ottla.protocol.offsets import EARLIEST
from ottla.raft.metadata.commands import AlterGroupConfigs, ConfigChange
from ottla.raft.metadata.group_configs import AUTOMATIC

from ..coordinator.group.coordinator import GroupCoordinator
from ..errors import ApiError
from ..replication.replica_manager import ReplicaManager
from .controller_client import ControllerClient

log = structlog.get_logger(__name__)

NOT_IN_KAFKA = ("share.key.ordering.enable", "share.delivery.rate.limit")
START = "share.auto.offset.reset"
RETRIES = {"share.retry.delay.ms": "1000", "share.retry.delay.max.ms": "600000"}
OWN_CLIENT_IDS = ("ottla-python", "ottla-http")
"""A heartbeat of these workers creates their queue again if it was deleted while their sessions had expired."""
SWEEP_S = 600.0


def automatic_configs(configs: Mapping[str, str]) -> list[str]:
    """Return the names of a group's automatic configs. Those set at feature level 5 are known by their values."""
    if AUTOMATIC in configs:
        return [name for name in configs[AUTOMATIC].split(",") if name in configs]
    if RETRIES.items() <= configs.items() and TOPIC_CONFIG in configs and configs.get(PER_TOPIC_CONFIG) == "true":
        return [*RETRIES, TOPIC_CONFIG, PER_TOPIC_CONFIG, *([START] if configs.get(START) == EARLIEST else [])]
    return []


class QueueDefaults:
    """Gives new share groups default configs, so that failed jobs are retried with a backoff and never lost."""

    def __init__(self, manager: ReplicaManager, coordinator: GroupCoordinator, controller: ControllerClient) -> None:
        self._manager = manager
        self._coordinator = coordinator
        self._controller = controller
        self._opening: Counter[str] = Counter()
        self._removing: dict[str, asyncio.Event] = {}

    @asynccontextmanager
    async def opening(self, request: OpenQueueRequest, *, is_for_kafka: bool) -> AsyncIterator[bool]:
        """Set the defaults of a new group, which the block creates. Yields whether it has a dead-letter config.

        Existing configs are kept. A Kafka client's group gets the defaults only if it configures key ordering or a rate
        limit. Raises ApiError.
        """
        group = request.group_id
        self._opening[group] += 1
        try:
            if group in self._removing:
                await self._removing[group].wait()
            yield await self._prepare(request, is_for_kafka)
        finally:
            self._opening[group] -= 1
            if not self._opening[group]:
                del self._opening[group]

    async def _prepare(self, request: OpenQueueRequest, is_for_kafka: bool) -> bool:
        group = request.group_id
        known = self._configs(group)
        is_left = is_for_kafka and known.keys().isdisjoint(NOT_IN_KAFKA)
        if is_left or not request.topics or group in self._coordinator.shard_of(group).state:
            return TOPIC_CONFIG in known or known.get(PER_TOPIC_CONFIG) == "true"
        defaults = {
            TOPIC_CONFIG: queue_topic(request.topics[0]),
            START: request.start or EARLIEST,
            **RETRIES,
        }
        values = {name: value for name, value in defaults.items() if name not in known}
        if TOPIC_CONFIG not in known:
            values[PER_TOPIC_CONFIG] = "true"
        if values:
            values[AUTOMATIC] = ",".join(sorted({*automatic_configs(known), *values.keys() - known.keys()}))
        await self._alter(group, [ConfigChange(name, "set", value) for name, value in values.items()])
        return True

    async def remove(self, group: str) -> None:
        """Remove the automatic configs of a group that no longer exists. After an error, ``run`` does it later."""
        if group in self._opening or group in self._removing or not self._is_orphan(group):
            return
        self._removing[group] = asyncio.Event()
        try:
            await self._controller.catch_up()  # a deposed coordinator does not know its successor's groups
            if self._is_orphan(group):
                known = self._configs(group)
                names = automatic_configs(known)
                changes = [ConfigChange(name, "delete") for name in names]
                if PER_TOPIC_CONFIG in known.keys() - names:  # deleting the topic's name would unset it
                    changes.append(ConfigChange(PER_TOPIC_CONFIG, "set", known[PER_TOPIC_CONFIG]))
                await self._alter(group, changes)
        except ApiError as refused:
            log.warning("queue.configs_kept", group=group, problem=str(refused))
        finally:
            self._removing.pop(group).set()

    async def run(self) -> None:
        """Remove the automatic configs of groups that are missing in two successive checks, until cancelled."""
        orphans: set[str] = set()
        while True:
            await asyncio.sleep(SWEEP_S)
            before, orphans = orphans, set()
            async for some in in_turns(self._manager.image.group_configs):
                orphans.update(filter(self._is_orphan, some))
            for group in sorted(before & orphans):
                await self.remove(group)

    def _is_orphan(self, group: str) -> bool:
        """Return whether a group has automatic configs, and this node knows as its coordinator that it is gone."""
        try:
            return group not in self._coordinator.shard_of(group).state and bool(
                automatic_configs(self._configs(group))
            )
        except ApiError:
            return False

    def _configs(self, group: str) -> Mapping[str, str]:
        return self._manager.image.group_configs.get(group, {})

    async def _alter(self, group: str, changes: list[ConfigChange]) -> None:
        if changes:
            command = AlterGroupConfigs(group, tuple(changes), level=self._controller.level)
            await self._controller.decide(command, "")
