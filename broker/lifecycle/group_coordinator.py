"""Creates a broker's group coordinator from its settings."""

from ottla.log.environment.chance import RandomSource
from ottla.protocol.admin import CreateTopicRequest
from ottla.raft.metadata.placement import count_machines

from ..api.topics import TopicsApi
from ..group.coordinator import GroupCoordinator
from ..group.internal_topic import INTERNAL_TOPIC, OFFSETS_TOPIC_CONFIGS
from ..group.outcome import GroupLimits
from ..queue.share_states import Persister
from ..replication.replica_manager import ReplicaManager
from ..settings import Settings

REPLICATION_FACTOR = 3


def make_coordinator(
    manager: ReplicaManager,
    topics: TopicsApi,
    settings: Settings,
    chance: RandomSource,
    voters: int,
    share_states: Persister,
) -> GroupCoordinator:
    """Create the group coordinator.

    ``voters`` is the number of voters, registered or not. It counts for the replication factor of
    ``__consumer_offsets``, so that a new cluster does not store its groups only on the broker that registered first.
    """

    async def create_topic() -> None:
        brokers = max(voters, count_machines(manager.image.brokers))
        factor = settings.offsets_topic_replication_factor or min(REPLICATION_FACTOR, brokers)
        partitions = settings.offsets_topic_num_partitions
        await topics.create_internal(CreateTopicRequest(INTERNAL_TOPIC, partitions, factor, OFFSETS_TOPIC_CONFIGS))

    return GroupCoordinator(
        manager=manager,
        chance=chance,
        limits=limits_of(settings),
        create_topic=create_topic,
        commit_timeout_s=settings.offsets_commit_timeout_ms / 1000,
        sweep_s=settings.offsets_retention_check_interval_ms / 1000,
        share_states=share_states,
    )


def limits_of(settings: Settings) -> GroupLimits:
    """Return the limits for groups that ``settings`` define."""
    policy = settings.group_consumer_migration_policy.lower()
    return GroupLimits(
        groups_max=settings.group_max_groups,
        size_max=settings.group_max_size,
        consumer_size_max=settings.group_consumer_max_size,
        upgrade=policy in ("bidirectional", "upgrade"),
        downgrade=policy in ("bidirectional", "downgrade"),
        session_min_s=settings.group_min_session_timeout_ms / 1000,
        session_max_s=settings.group_max_session_timeout_ms / 1000,
        initial_delay_s=settings.group_initial_rebalance_delay_ms / 1000,
        consumer_session_s=settings.group_consumer_session_timeout_ms / 1000,
        consumer_heartbeat_s=settings.group_consumer_heartbeat_interval_ms / 1000,
        streams_size_max=settings.group_streams_max_size,
        streams_session_s=settings.group_streams_session_timeout_ms / 1000,
        streams_heartbeat_s=settings.group_streams_heartbeat_interval_ms / 1000,
        streams_standbys=settings.group_streams_num_standby_replicas,
        streams_initial_delay_s=settings.group_streams_initial_rebalance_delay_ms / 1000,
        share_size_max=settings.group_share_max_size,
        share_session_s=settings.group_share_session_timeout_ms / 1000,
        share_heartbeat_s=settings.group_share_heartbeat_interval_ms / 1000,
        metadata_bytes_max=settings.offset_metadata_max_bytes,
        retention_ms=settings.offsets_retention_minutes * 60_000,
    )
