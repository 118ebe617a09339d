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
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_configs import AUTOMATIC, NEWEST_GROUP_CONFIGS
from ottla.protocol.jobs import DEFAULT_ATTEMPTS, DEFAULT_RETRY_S, OpenQueueRequest
from ottla.protocol.offsets import EARLIEST
from ottla.raft.metadata.commands import AlterGroupConfigs, ConfigChange

from ..coordinator.group.coordinator import GroupCoordinator
from ..coordinator.group.share.state import ShareGroupState
from ..errors import ApiError
from ..replication.log_configs import topic_settings
from ..replication.replica_manager import ReplicaManager
from .controller_client import ControllerClient

log = structlog.get_logger(__name__)

ORDERED = "share.key.ordering.enable"
NOT_IN_KAFKA = (
    ORDERED,
    "share.delivery.rate.limit",
    "share.key.concurrency.limit",
    "share.key.rate.limit",
)
START = "share.auto.offset.reset"
ATTEMPTS = "share.delivery.count.limit"
RETRIES = {
    "share.retry.delay.ms": str(int(DEFAULT_RETRY_S[0] * 1000)),
    "share.retry.delay.max.ms": str(int(DEFAULT_RETRY_S[1] * 1000)),
}
LEVEL_5_RETRIES = {"share.retry.delay.ms": "1000", "share.retry.delay.max.ms": "600000"}
OWN_CLIENT_IDS = ("ottla-python", "ottla-http")
"""A heartbeat of these workers creates their queue again if it was deleted while their sessions had expired."""
SWEEP_S = 600.0


def automatic_configs(configs: Mapping[str, str]) -> list[str]:
    """Return the names of a group's automatic configs. Those set at feature level 5 are known by their values."""
    if AUTOMATIC in configs:
        return [name for name in configs[AUTOMATIC].split(",") if name in configs]
    has_retries = LEVEL_5_RETRIES.items() <= configs.items()
    if has_retries and TOPIC_CONFIG in configs and configs.get(PER_TOPIC_CONFIG) == "true":
        return [*RETRIES, TOPIC_CONFIG, PER_TOPIC_CONFIG, *([START] if configs.get(START) == EARLIEST else [])]
    return []


class QueueDefaults:
    """Gives share groups default configs, so that failed jobs are retried with a backoff and never lost.

    ``node_attempts`` is the node's setting for all groups. If somebody has changed it, it also applies to queues.
    """

    def __init__(
        self, manager: ReplicaManager, coordinator: GroupCoordinator, controller: ControllerClient, node_attempts: int
    ) -> None:
        is_chosen = str(node_attempts) != NEWEST_GROUP_CONFIGS[ATTEMPTS].default
        self._retries = RETRIES if is_chosen else {**RETRIES, ATTEMPTS: str(DEFAULT_ATTEMPTS)}
        self._manager = manager
        self._coordinator = coordinator
        self._controller = controller
        self._opening: Counter[str] = Counter()
        self._removing: dict[str, asyncio.Event] = {}

    @asynccontextmanager
    async def opening(self, request: OpenQueueRequest, *, is_for_kafka: bool) -> AsyncIterator[bool]:
        """Set the defaults of a new group, which the block creates. Yields whether it has a dead-letter config.

        The configs of users are kept, and the automatic retries of an existing group become the present defaults. A
        Kafka client's group gets only the dead letters, unless it has a config that Kafka lacks. Raises ApiError.
        """
        group = request.group_id
        self._refuse_compacted(request)
        self._opening[group] += 1
        try:
            if group in self._removing:
                await self._removing[group].wait()
            yield await self._prepare(request, is_for_kafka)
        finally:
            self._opening[group] -= 1
            if not self._opening[group]:
                del self._opening[group]

    def _refuse_compacted(self, request: OpenQueueRequest) -> None:
        """Raise ApiError for an ordered queue on a compacted topic, which would keep only the last job of each key."""
        image, is_ordered = self._manager.image, self._configs(request.group_id).get(ORDERED) == "true"
        for topic in filter(None, map(image.topics.get, request.topics if is_ordered else ())):
            if "compact" in topic_settings(image, topic, self._manager.local)["cleanup.policy"].value:
                raise ApiError(
                    ErrorCode.POLICY_VIOLATION,
                    f"{request.group_id} is an ordered queue, but compaction would delete unfinished jobs of "
                    f"{topic.name}. Turn it off: ottla topic set {topic.name} cleanup.policy=delete",
                )

    async def _prepare(self, request: OpenQueueRequest, is_for_kafka: bool) -> bool:
        group = request.group_id
        known = self._configs(group)
        automatic = automatic_configs(known)
        has_dead_letters = TOPIC_CONFIG in known or known.get(PER_TOPIC_CONFIG) == "true"
        if not (group and request.topics):
            return has_dead_letters
        state = self._coordinator.shard_of(group).state
        is_new = group not in state
        lacks_dead_letters = isinstance(state.groups.get(group), ShareGroupState) and not has_dead_letters
        values: dict[str, str] = {}
        if not is_for_kafka or not known.keys().isdisjoint(NOT_IN_KAFKA):
            if is_new or {*automatic} - {TOPIC_CONFIG, PER_TOPIC_CONFIG}:  # otherwise Kafka's clients have created it
                values = self._retries_for(known, automatic)
            if is_new and START not in known:
                values[START] = request.start or EARLIEST
        if TOPIC_CONFIG not in known and (is_new or lacks_dead_letters):
            values |= {TOPIC_CONFIG: queue_topic(request.topics[0]), PER_TOPIC_CONFIG: "true"}
        if values:
            values[AUTOMATIC] = ",".join(sorted({*automatic, *values.keys() - known.keys()}))
        try:
            await self._alter(group, [ConfigChange(name, "set", value) for name, value in values.items()])
        except ApiError as refused:
            if is_new:
                raise
            log.warning("queue.configs_kept", group=group, problem=str(refused))  # its workers need no controller
            return has_dead_letters
        return True

    def _retries_for(self, known: Mapping[str, str], automatic: list[str]) -> dict[str, str]:
        """Return the default retry configs that a group lacks, or has with an earlier release's automatic values."""
        return {
            name: value
            for name, value in self._retries.items()
            if name not in known or (name in automatic and known[name] != value)
        }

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
