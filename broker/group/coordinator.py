"""A broker's group coordinator. It coordinates the groups in those partitions of `__consumer_offsets` that it leads."""

from collections.abc import Callable, Coroutine, Iterable
from typing import Any

from ottla.broker.errors import ApiError
from ottla.log.environment.chance import RandomSource, new_id
from ottla.log.model import LeaderEpoch, TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_fields import GROUP_ID_BYTES_MAX
from ottla.raft.metadata.image import MetadataImage

from ..coordinator.hosting import CoordinatorRuntime
from ..queue.share_states import Persister
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from .hosted import GroupCoordinatorContext
from .internal_topic import INTERNAL_TOPIC
from .matched_topics import MatchedTopics
from .outcome import GroupLimits
from .shard import GroupCoordinatorShard
from .share.upkeep import ShareStateInitializer


def why_illegal_id(group_id: str, *, may_be_empty: bool = False) -> str | None:
    """Return why a group cannot have this id, or None.

    Old Kafka clients without a group id commit and fetch offsets under the empty one. No group with members has it.
    """
    if not group_id and not may_be_empty:
        return "the group id is empty"
    size = len(group_id.encode())
    return f"the group id has {size} bytes, not up to {GROUP_ID_BYTES_MAX}" if size > GROUP_ID_BYTES_MAX else None


class GroupCoordinator(CoordinatorRuntime[GroupCoordinatorContext]):
    """Coordinates the groups of this broker.

    ``create_topic`` is explained at ``CoordinatorRuntime``. ``share_states`` stores the progress of share groups.
    """

    topic_name = INTERNAL_TOPIC

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        chance: RandomSource,
        limits: GroupLimits,
        create_topic: Callable[[], Coroutine[Any, Any, None]],
        commit_timeout_s: float,
        sweep_s: float,
        share_states: Persister,
    ) -> None:
        super().__init__(manager, create_topic, sweep_s)
        self.upkeep = ShareStateInitializer(share_states)
        self._chance = chance
        self._limits = limits
        self._commit_timeout_s = commit_timeout_s
        self._seen: MetadataImage | None = None
        self._matched = MatchedTopics()
        self._version = 0

    def new_member_id(self, client_id: str = "") -> str:
        """Return a unique member id."""
        identity = new_id(self._chance)
        return f"{client_id[:100]}-{identity}" if client_id else identity

    # --- shards ------------------------------------------------------------------------------------------------------

    def shard_of(self, group_id: str, *, may_be_empty: bool = False) -> GroupCoordinatorContext:
        """Return the shard of a group that this broker coordinates.

        Raises ApiError: INVALID_GROUP_ID, NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.
        """
        if (reason := why_illegal_id(group_id, may_be_empty=may_be_empty)) is not None:
            raise ApiError(ErrorCode.INVALID_GROUP_ID, reason)
        shard = self.hosted(group_id)
        self._look_at_topics()
        return shard

    def coordinates(self, group_id: str) -> bool:
        """Return whether this broker coordinates the group now, and the group exists."""
        try:
            return group_id in self.shard_of(group_id).state
        except ApiError:
            return False

    def _host(self, replica: Replica) -> GroupCoordinatorContext:
        state = GroupCoordinatorShard(self._limits, self.find_topic, self.matching)
        state.topics_version = self._version
        state.count_all = self._count_all
        state.configs_of = lambda group_id: self._manager.image.group_configs.get(group_id, {})
        return GroupCoordinatorContext(replica, state, self.clock, self._commit_timeout_s)

    def look(self) -> None:
        """See CoordinatorRuntime.look. Also continues what share groups have begun, perhaps with another coordinator."""
        super().look()
        for shard in self._shards.values():
            for group_id in list(shard.state.unsettled) if shard.loaded else ():
                self.upkeep.begin(shard, group_id)

    async def stop(self) -> None:
        """See CoordinatorRuntime.stop."""
        await self.upkeep.stop()
        await super().stop()

    def _count_all(self) -> tuple[int, int]:
        """Return the number of groups with members or a generation, and the number of groups with offsets."""
        states = [shard.state for shard in self._shards.values()]
        return sum(len(state.groups) for state in states), sum(len(state.offsets) for state in states)

    # --- topics of subscriptions -------------------------------------------------------------------------------------

    def find_topic(self, name: str) -> tuple[TopicId, int] | None:
        """Return a topic's id and number of partitions in the newest image, or None."""
        topic = self._manager.image.topics.get(name)
        return None if topic is None else (topic.topic_id, len(topic.partitions))

    def leader_epoch(self, topic_id: TopicId, partition: int) -> LeaderEpoch | None:
        """Return the leader epoch of a partition in the newest image, or None if there is no such partition."""
        return self._manager.leader_of(topic_id, partition)[1]

    def matching(self, pattern: str) -> tuple[str, ...]:
        """Return the names of all topics in the newest image that match a valid regular expression."""
        return self._matched.names(pattern, self._manager.image.topics)

    def _look_at_topics(self) -> None:
        """Inform the shards if topics have changed. Groups check their subscriptions with the next heartbeats."""
        image = self._manager.image
        if self._seen is not None and self._seen.topics is image.topics:
            return
        self._seen = image
        self._version += 1
        for shard in self._shards.values():
            shard.state.topics_version = self._version

    # --- metrics -----------------------------------------------------------------------------------------------------

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        """Yield the gauges for `/metrics`."""
        shards = [shard for shard in self._shards.values() if shard.loaded]
        yield "ottla_groups", "Groups that this broker coordinates", sum(len(s.state.ids()) for s in shards)
        yield (
            "ottla_group_members",
            "Members of the groups that this broker coordinates",
            sum(shard.members for shard in shards),
        )
        yield (
            "ottla_group_rebalances",
            "Rebalances since the groups were loaded here",
            sum(s.rebalances for s in shards),
        )
