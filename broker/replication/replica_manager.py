"""The replicas of this broker, in the roles that the metadata image assigns to them (Kafka's ReplicaManager).

Unlike Kafka's, it does not serve produce and fetch requests: their handlers look up a ``Replica`` here.

| replica  | meaning                                           | next state                                         |
|----------|---------------------------------------------------|----------------------------------------------------|
| opening  | its log is opened and recovered in an executor    | its role in the newest image, or offline           |
| no role  | unregistered, leaderless, or being truncated      | leader or follower                                 |
| leader   | it has a ``PartitionLeader``                      | a new role with each leader epoch, or offline      |
| follower | a ``ReplicaFetcher`` fetches for it               | a new role with each leader epoch, or offline      |
| offline  | its log could not be opened, or has failed        | opening, after a full disk or for a damaged log    |

A replica that the image no longer assigns to this broker is removed. Its directory is only renamed here;
cleaning/removed_replicas.py or trash/keeper.py deletes it later.

A newer image is applied in one step, unless it changes more than ``ROLES_AT_ONCE`` partitions. Those beyond this limit
follow in the next turns of the event loop, each from the newest image. Until then, a leader that the image deposes
acknowledges nothing, and a new leader refuses requests.

Invariants:

* Roles are taken only while this incarnation is the registered one, so no leader epoch of an earlier run is resumed.
* A replica takes a new role only for a higher leader epoch, and only after a mirror's truncations up to that epoch.
* Operations on one directory run in order, since a topic may be recreated while its old log is still being removed.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import NamedTuple, Protocol

import structlog
from msgspec.structs import replace

from ottla.common.clock import Clock
from ottla.common.reasons import ErrorInfo, Reason
from ottla.common.scheduling import RunBlocking, Submit, in_turns, submitting
from ottla.log.config import LogConfig
from ottla.log.directory.directories import Logs
from ottla.log.directory.trash import Extent, Kind, Trashed
from ottla.log.environment.page_cache import PageLoader
from ottla.log.errors import CorruptLog, LogError, StorageFailed, StorageFull
from ottla.log.model import (
    BrokerEpoch,
    BrokerId,
    LeaderEpoch,
    Offset,
    TopicId,
    TopicIdPartition,
    TopicPartition,
    new_tuple,
)
from ottla.log.partition.data_directory import NO_FILES, NO_SPACE
from ottla.log.partition.leader_epochs import EpochStart
from ottla.log.partition.partition_log import PartitionLog
from ottla.log.segment.producer_snapshot import SnapshotEntry
from ottla.protocol.config_tables import RETENTION_GROUPS
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.keys import is_indexed
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.protocol.mirrors import STATE_PREFIX
from ottla.protocol.trash import UndeleteMark
from ottla.raft.metadata.events import PartitionChanged
from ottla.raft.metadata.feature_levels import level_to_use
from ottla.raft.metadata.image import MetadataImage, Partition, Topic, empty_image
from ottla.raft.metadata.image_changes import changed_partitions, changed_topics, replaced_topics

from ..errors import ApiError
from ..metrics.client_traffic import ClientName, TrafficMeters
from ..metrics.kafka_names import TopicSums
from ..metrics.topic_traffic import TopicStats
from ..resources.background_tasks import BackgroundTasks, OnBug
from .absent_replicas import AbsentReplicas
from .group_sync import GroupSync
from .log_configs import default_setting, log_config, role_configs
from .log_tasks import DeletionWriter, LogOpener, LogRemover
from .mirror_truncations import MirrorTruncations
from .record_counts import RecordCounts
from .replica import Replica
from .replica_roles import FollowerStep, PartitionLeader, ReplicationHealth
from .replica_totals import ReplicaTotals
from .state_topics import early_roll_bytes, urgency_of
from .throttle import (
    FOLLOWER_RATE,
    FOLLOWER_REPLICAS,
    LEADER_RATE,
    LEADER_REPLICAS,
    TokenBucket,
    rate_of,
    throttled_partitions,
)

log = structlog.get_logger(__name__)


# --- image changes ----------------------------------------------------------------------------------------------------
# A broker applies only the differences between two metadata images to its replicas.


class NamedPartition(NamedTuple):
    """A partition by the name of its topic. In a newer image, that name may belong to a recreated topic."""

    topic: str
    partition: int


class UnappliedPartitions:
    """The partitions whose newest state the broker has not applied yet, in the order in which they changed.

    Usually a command changes one partition. But when a broker dies, one command changes thousands.
    """

    def __init__(self, local: BrokerId) -> None:
        self._local = local
        self._partitions: dict[NamedPartition, None] = {}

    def __len__(self) -> int:
        return len(self._partitions)

    def note(self, topic: Topic, known: Topic | None) -> None:
        """Add the partitions that changed since the topic's version ``known``, and have or had a replica here."""
        old: tuple[Partition, ...] = ()
        numbers: Iterable[int] = range(len(topic.partitions))
        if known is not None and known.topic_id == topic.topic_id:
            old = known.partitions
            if known.configs == topic.configs:
                numbers = changed_partitions(known, topic)
        local, new = self._local, topic.partitions
        for number in numbers:
            if local in new[number].replicas or (number < len(old) and local in old[number].replicas):
                self._partitions[NamedPartition(topic.name, number)] = None

    def add(self, partitions: Iterable[NamedPartition]) -> None:
        self._partitions.update(dict.fromkeys(partitions))

    def take(self, count: int) -> list[NamedPartition]:
        taken = list(islice(self._partitions, count))
        for partition in taken:
            del self._partitions[partition]
        return taken

    def discard(self, partition: NamedPartition) -> bool:
        waited = partition in self._partitions
        self._partitions.pop(partition, None)
        return waited

    def clear(self) -> None:
        self._partitions.clear()


# --- replica manager --------------------------------------------------------------------------------------------------


RECOVERY_LOG_EVERY = 100
"""The node logs its progress after so many opened logs."""
CONFIGS_KEPT = 1_000
LEADERSHIPS_LOGGED = 100
"""If another broker dies, this one may lead thousands of partitions at once. A line for each would block the node."""
ROLES_AT_ONCE = 500
"""Most partitions whose changes are applied in one turn of the event loop."""
GROUP_COMMIT_LEVEL = 7
SEGMENTS_PER_DISK, CAPPED_SEGMENT_BYTES_MIN = 256, 1 << 20
"""Deletions free their space a segment at a time, so a segment is only a small part of the disk."""
RETRY_S = 1.0
"""Pause between attempts to open a log while the disk is full, or the limit of open files is reached."""


class Fetchers(Protocol):
    """Fetches data for the replicas that follow a leader."""

    def follow(self, replica: Replica) -> None:
        """Fetch for ``replica`` from its leader, and report the state of its log at once."""

    def unfollow(self, replica: Replica) -> None:
        """Stop fetching for ``replica``."""


class RemoteLogs(Protocol):
    """The interface to tiered storage, which remote/manager.py implements."""

    def image_changed(self, before: MetadataImage, image: MetadataImage) -> None:
        """Give each log its ``RemotePointer`` if that has changed between these two metadata images."""

    def attach(self, replica: Replica) -> None:
        """Give a replica's log its ``RemotePointer`` from the newest metadata image."""

    def may_lead(self, replica: Replica, epoch: LeaderEpoch) -> bool:
        """Return whether an elected replica may lead now. If not, ``apply_role`` is called once it may."""


class ReplicaManager:
    """All replicas of this broker, by topic id and partition."""

    def __init__(
        self,
        *,
        local: BrokerId,
        logs: Logs,
        clock: Clock,
        run_blocking: RunBlocking,
        lag_s_max: float,
        run_for_reads: RunBlocking | None = None,
        run_for_syncs: RunBlocking | None = None,
        commit_threads: tuple[Submit, Submit] | None = None,
    ) -> None:
        self.loader = PageLoader(run_for_reads, clock.monotonic)
        self.local = local
        self.logs = logs
        self.clock = clock
        self.health = ReplicationHealth(clock.monotonic, logs.capacity_check())
        self.image: MetadataImage = empty_image()
        self._confirmed: set[PartitionLeader] = set()  # by this image; see ``is_current``
        self.replicas: dict[TopicIdPartition, Replica] = {}
        self.traffic: dict[str, TopicStats] = {}  # by topic
        self.totals = ReplicaTotals(TopicSums(local), RecordCounts(lambda: self.image))
        self.meters = TrafficMeters(clock.monotonic, lambda name: name in self.image.topics)
        self.offline: dict[TopicIdPartition, LogError] = {}  # replicas whose logs could not be opened, or failed later
        self.incomplete: dict[Replica, None] = {}  # their first segments were missing; see damaged_replicas.py
        self.mirror_states: dict[Replica, None] = {}  # those of the partitions with the states of mirrors
        self.fetchers: Fetchers | None = None
        self.remote: RemoteLogs | None = None  # set before an image with a remote store is applied
        self.on_configured: Callable[[Replica], None] = lambda replica: None
        self.on_trashed: Callable[[], None] = lambda: None
        self.on_offline: Callable[[], None] = lambda: None
        self.on_refused: Callable[[str, ErrorCode], None] = lambda topic, error: None  # a producer's batch
        self.on_roles: Callable[[], None] = lambda: None  # called if roles were taken after ``apply_image`` returned
        # limits the bytes sent to throttled replicas
        self.leader_throttle = TokenBucket(lambda: rate_of(self.image, local, LEADER_RATE), clock)
        # limits the bytes fetched by throttled replicas here
        self.follower_throttle = TokenBucket(lambda: rate_of(self.image, local, FOLLOWER_RATE), clock)
        self.absent = AbsentReplicas(lambda: self.image)
        self.recovering = 0  # logs still to be opened before this broker registers
        self.suspect: Callable[[Replica, Offset], None] | None = None  # called if data read at an offset was damaged
        self._opening: dict[TopicIdPartition, asyncio.Task[None]] = {}
        self._directories: dict[TopicPartition, asyncio.Task[None]] = {}  # the last queued task for each directory
        self._broker_epoch: BrokerEpoch | None = None
        self._took_roles = False  # since this incarnation registered
        self._unapplied = UnappliedPartitions(local)
        self._applying: asyncio.Task[None] | None = None  # applies those
        self._new_leaderships: list[tuple[TopicPartition, Partition]] = []  # not logged yet
        self.run_blocking = run_blocking
        self._configs: dict[tuple[object, ...], LogConfig] = {}  # by a topic's settings
        self._configs_under: object = None  # the broker configs on which that cache is based
        self.lag_s_max = lag_s_max
        self.on_bug: OnBug = lambda error: None
        self._tasks = BackgroundTasks(lambda error: self.on_bug(error))
        self._opener = LogOpener(run_blocking, self._tasks)
        self._remover = LogRemover(logs, run_blocking, self._tasks)
        self._deletions = DeletionWriter(self._tasks, self._write_log_starts, self._report)
        self._truncations = MirrorTruncations(self, self._tasks)
        self._checkpointing = asyncio.Lock()
        self._group_sync = GroupSync(
            run_for_syncs or run_blocking,
            *(commit_threads or 2 * (submitting(run_for_syncs or run_blocking),)),
            logs.wake_flusher,
            lambda error: self.on_bug(error),
        )

    # --- lookups -----------------------------------------------------------------------------------------------------

    def note_read(self, replica: Replica, client: ClientName | None, size: int) -> None:
        """Count bytes that a client gets by another request than Fetch. ``client`` is None for a node."""
        replica.traffic.bytes_out += size
        self.meters.served(replica.name, client, size)

    def find(self, key: TopicIdPartition) -> Replica | None:
        return self.replicas.get(key)

    def require(self, topic_id: TopicId, partition: int) -> Replica:
        """Return this broker's replica. Raises ApiError with the reason if it has none."""
        replica = self.replicas.get(new_tuple(TopicIdPartition, (topic_id, partition)))
        if replica is not None:
            return replica
        topic = self.image.topic_by_id(topic_id)
        if topic is None:
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_ID, f"no topic has the id {topic_id}; it may have been deleted")
        if not 0 <= partition < len(topic.partitions):
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"{topic.name} has no partition {partition}")
        key = TopicIdPartition(topic_id, partition)
        if key in self.offline:
            raise ApiError(ErrorCode.KAFKA_STORAGE_ERROR, str(self.offline[key]), info=self.offline[key].info)
        problem = f"{topic.name}-{partition} has no replica on this broker"
        raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, problem, info=ErrorInfo(Reason.NO_REPLICA))

    def leader_of(self, topic_id: TopicId, partition: int) -> tuple[BrokerId | None, LeaderEpoch | None]:
        """Return the partition's leader and leader epoch in the newest image, as a hint for clients."""
        state = self.image.partition(topic_id, partition)
        return (state.leader, state.leader_epoch) if state is not None else (None, None)

    @property
    def led(self) -> list[Replica]:
        return [replica for replica in self.replicas.values() if replica.leader is not None]

    def high_watermark_of(self, partition_log: PartitionLog) -> Offset | None:
        """Return the high watermark of the replica that owns this log, or None if no replica does."""
        key = TopicIdPartition(partition_log.topic_id, partition_log.topic_partition.partition)
        replica = self.replicas.get(key)
        return None if replica is None or replica.log is not partition_log else replica.high_watermark

    def fork_of(self, partition_log: PartitionLog) -> Offset | None:
        """Return the offset from which a mirror may still truncate committed records. None for an unmirrored topic.

        The records from there on must neither replace older ones in a compaction, nor be uploaded.
        """
        if not (partition_log.config.mirror_writer or partition_log.config.is_in_drill):
            return None
        origin = self.image.origins.get(partition_log.topic_id)
        return Offset(0 if origin is None else origin.fork(partition_log.topic_partition.partition))

    def log_start_changed(self, partition_log: PartitionLog) -> None:
        replica = self.replicas.get(TopicIdPartition(partition_log.topic_id, partition_log.topic_partition.partition))
        if replica is not None:
            replica.wake_readers()
            replica.wake_followers()  # one that was added later would keep the records for its own period

    def uses_group_commit(self) -> bool:
        """Return whether every release that may run in the cluster replays journals, and takes unsynced fetches."""
        return level_to_use(self.image) >= GROUP_COMMIT_LEVEL

    def may_join_isr(self, broker: BrokerId) -> bool:
        """Return whether ``broker`` may join an ISR now (KIP-841)."""
        registration = self.image.brokers.get(broker)
        return registration is not None and registration.active

    @property
    def has_capacity(self) -> bool:
        """Whether the unsynced bytes are below their limit."""
        return self.health.has_capacity()

    async def wait_for_capacity(self) -> None:
        """Make a producer's connection wait while too many bytes are unsynced. Raises StorageFailed.

        A degraded broker refuses the records instead, or its clients would never learn of the new leaders.
        """
        while not self.health.is_degraded:
            with suppress(TimeoutError):
                async with asyncio.timeout(RETRY_S):
                    return await self.logs.wait_for_capacity()
        return None

    # --- lifecycle ---------------------------------------------------------------------------------------------------

    async def open_all(self, image: MetadataImage) -> None:
        """Open and recover all logs that ``image`` assigns to this broker. Call this before the broker registers."""
        self.image = image
        wanted = {
            TopicPartition(topic.name, number): topic.topic_id
            for topic in image.topics.values()
            for number, state in enumerate(topic.partitions)
            if self.local in state.replicas
        }
        topics = [image.topic_by_id(topic_id) or entry.topic for topic_id, entry in image.trash.items()]
        trashed = self._trashed(TopicIdPartition(it.topic_id, n) for it in topics for n in range(len(it.partitions)))

        def remove_others() -> None:
            self.logs.rename_strays(wanted, trashed)
            self.logs.forget_removed(wanted)

        await self.run_blocking(remove_others)
        self.on_trashed()
        async for names in in_turns(wanted):  # the node already takes part in the quorum
            for name in names:
                self._open(image.topics[name.topic], name.partition)
        opening = list(self._opening.values())
        for done, task in enumerate(asyncio.as_completed(opening), 1):
            await task
            self.recovering = len(opening) - done
            if done % RECOVERY_LOG_EVERY == 0 or done == len(opening):
                log.info("log.recovery", done=done, total=len(opening))

    def activate(self, broker_epoch: BrokerEpoch) -> None:
        """Let the replicas lead and follow as the current image says, now that this run of the broker is registered.

        Before that, a replica could resume a leader epoch of an earlier run.
        """
        self._broker_epoch = broker_epoch
        self._took_roles = False
        self.apply_image(self.image)

    def deactivate(self) -> None:
        """Resign all roles, because this broker is stopping or another incarnation has replaced it."""
        self._broker_epoch = None
        self._took_roles = False
        self._unapplied.clear()
        for replica in self.replicas.values():
            self._unfollow(replica)
            replica.leave()

    @property
    def active(self) -> bool:
        """Whether this incarnation is the registered one in the newest image."""
        registration = self.image.brokers.get(self.local)
        return (
            registration is not None
            and self._broker_epoch is not None
            and registration.broker_epoch == self._broker_epoch
        )

    def is_current(self, replica: Replica, leader_epoch: LeaderEpoch) -> bool:
        """Return whether this broker still leads the partition in ``leader_epoch``, according to the newest image."""
        state = self.image.partition(replica.topic_id, replica.partition)
        return state is not None and state.leader == self.local and state.leader_epoch == leader_epoch

    async def high_watermarks(self) -> dict[TopicPartition, Offset]:
        found: dict[TopicPartition, Offset] = {}
        async for some in in_turns(self.replicas.values()):
            found.update((replica.name, replica.high_watermark) for replica in some)
            for replica in some:  # this drops ended transactions, which would accumulate where nobody reads
                replica.log.last_stable_offset(replica.high_watermark)
        return found

    async def write_checkpoints(self) -> None:
        """Write the high watermarks and log start offsets of all replicas. Raises OSError.

        Calls run one after the other, so that no high watermark from before a truncation replaces the lower one.
        """
        async with self._checkpointing:
            marks = await self.high_watermarks()

            def write() -> None:
                self.logs.checkpoint_high_watermarks(marks)
                self.logs.checkpoint_log_starts()

            await self.run_blocking(write)

    # --- images ------------------------------------------------------------------------------------------------------

    def apply_image(self, image: MetadataImage, changes: Sequence[PartitionChanged] | None = None) -> None:
        """Make the replicas lead or follow as a newer metadata image says. Unchanged partitions are skipped.

        ``changes`` lists all differences from the previous image's topics. If it is None, the topics are compared.
        """
        before, self.image = self.image, image
        self._confirmed.clear()
        if self.uses_group_commit():
            self.logs.enable_journal()
        if before.brokers is not image.brokers or not self._took_roles:
            degraded = frozenset(number for number, each in image.brokers.items() if each.degradation)
            self.health.note_degraded(degraded, self.local)
        if self.remote is not None and before.remote is not image.remote:
            self.remote.image_changed(before, image)
        if not self.active:
            if self._took_roles and before.brokers is not image.brokers:
                # Another incarnation has registered with this broker's id.
                log.error("broker.replaced", broker=self.local, epoch=self._broker_epoch)
                self.deactivate()
            return
        self._note_changes(before, image, changes)
        if self._applying is None or len(self._unapplied) <= ROLES_AT_ONCE:  # else several images share one step
            self._apply_some()
        if self._unapplied and self._applying is None:
            self._applying = self._tasks.begin(self._apply_rest(), "apply-image")

    def _note_changes(
        self, before: MetadataImage, image: MetadataImage, changes: Sequence[PartitionChanged] | None
    ) -> None:
        """Remove the replicas of deleted topics, and note the partitions whose state must be applied."""
        is_first, self._took_roles = not self._took_roles, True
        if changes is None or is_first:
            self._compare_topics(before, image, is_first=is_first)
        else:
            self._unapplied.add(
                NamedPartition(image.topic_names[each.topic_id], each.partition)
                for each in changes
                if self.local in each.state.replicas
                or (key := (each.topic_id, each.partition)) in self.replicas
                or key in self.offline
            )
        # A default affects every replica, and so do a remote store and the feature level. The first time, some may
        # have moved away while images were not compared.
        if (
            is_first
            or level_to_use(before) != level_to_use(image)
            or before.broker_configs is not image.broker_configs
            or before.site.stage != image.site.stage
            or before.remote.store_id != image.remote.store_id
        ):
            names, held = image.topic_names, (*self.replicas, *self.offline)
            self._unapplied.add(NamedPartition(names[topic_id], n) for topic_id, n in held if topic_id in names)

    def _compare_topics(self, before: MetadataImage, image: MetadataImage, *, is_first: bool) -> None:
        for name in replaced_topics(before.topics, image.topics):
            self._remove_topic(before.topics[name])
        if is_first:
            self._remove_forgotten()
        for topic in image.topics.values() if is_first else changed_topics(before.topics, image.topics):
            self._unapplied.note(topic, None if is_first else before.topics.get(topic.name))

    async def _apply_rest(self) -> None:
        try:
            while self._unapplied:
                await asyncio.sleep(0)
                self._apply_some()
                self.on_roles()
        finally:
            self._applying = None

    def _apply_some(self) -> None:
        for partition in self._unapplied.take(ROLES_AT_ONCE):
            self._apply(partition)
        if not self._unapplied:
            self._log_leaderships()

    def _remove_forgotten(self) -> None:
        """Remove the replicas of topics that were deleted before ``activate``, while changes of images were ignored."""
        for key in [key for key in self.offline if self.image.topic_by_id(key.topic_id) is None]:
            del self.offline[key]
        for key, replica in list(self.replicas.items()):
            if self.image.topic_by_id(key.topic_id) is None:
                self._remove(key, replica)

    def _apply(self, partition: NamedPartition) -> None:
        """Open, update or remove the local replica of a partition, as the newest image requires."""
        topic = self.image.topics.get(partition.topic)
        if topic is None or partition.partition >= len(topic.partitions):
            return
        state = topic.partitions[partition.partition]
        key = TopicIdPartition(topic.topic_id, partition.partition)
        replica = self.replicas.get(key)
        if self.local not in state.replicas:
            self._remove_offline(key, topic)
            if replica is not None:
                self._remove(key, replica)
        elif replica is not None:
            self._apply_state(replica, topic, state, self._config_of(topic))
        elif key not in self._opening and key not in self.offline:
            self._open(topic, partition.partition)

    def _apply_state(self, replica: Replica, topic: Topic, state: Partition, config: LogConfig) -> None:
        min_insync = self.image.min_insync(topic, state)
        self._configure(replica, config)
        if state.leader is not None:  # so a log that only stands in for a lost one gets no marker
            self.store_flush_policy(replica)
        if self.remote is not None:
            self.remote.attach(replica)
        if state.leader_epoch > replica.leader_epoch:
            try:
                self._take_role(replica, state, min_insync)
            except LogError as error:
                self.fail(replica, error)
        elif replica.leader is not None:
            self.totals.note(replica)
            replica.isr_committed(state, min_insync, self.clock.monotonic())
        self._throttle(replica, topic, state, min_insync)

    def _config_of(self, topic: Topic) -> LogConfig:
        """Return the effective configs of the topic's logs. Topics with equal settings share one ``LogConfig``."""
        if self._configs_under is not self.image.broker_configs or len(self._configs) > CONFIGS_KEPT:
            self._configs, self._configs_under = {}, self.image.broker_configs
        internal = topic.name if topic.name in INTERNAL_TOPICS else ""  # these have rules of their own
        may_tier = bool(self.image.remote.store_id) and not internal
        key_partitions = len(topic.partitions) if is_indexed(topic.configs) else 0
        urgency = urgency_of(self.image, topic)
        kind = internal, urgency, early_roll_bytes(self.image, topic), role_configs(self.image, topic)
        settings = frozenset(topic.configs.items()), kind, may_tier, level_to_use(self.image), key_partitions
        config = self._configs.get(settings)
        if config is None:
            config = replace(log_config(self.image, topic, self.local), urgency=urgency)
            default = default_setting(self.image, self.local, "segment.bytes")
            is_chosen = "segment.bytes" in topic.configs or default.source != "default"
            if topic.configs.get(RETENTION_GROUPS) or not (config.compacts or is_chosen):
                with suppress(OSError):  # the next write reports a failed disk
                    share = self.logs.smallest_disk_bytes() // SEGMENTS_PER_DISK
                    limit = max(CAPPED_SEGMENT_BYTES_MIN, config.max_message_bytes, share)
                    config = replace(config, segment_bytes=min(config.segment_bytes, limit))
            self._configs[settings] = config
        return config

    def _throttle(self, replica: Replica, topic: Topic, state: Partition, min_insync: int) -> None:
        """Set a replica's follower and leader throttles (KIP-73). Replication to an ISR member is never throttled.

        The topic's ``*.replication.throttled.replicas`` lists decide. Without a list, a reassignment's new replicas are
        throttled, and those that return to an ISR with its minimum. Those of an automatic move are throttled even if a
        list omits them, since it may predate the move.
        """
        follower_list = throttled_partitions(topic.configs, FOLLOWER_REPLICAS, self.local)
        is_listed = follower_list is not None and replica.partition in follower_list
        chosen = is_listed or (self.local in state.adding and (follower_list is None or bool(state.move)))
        chosen = chosen or (follower_list is None and len(state.isr) >= min_insync and not self.health.is_degraded)
        replica.is_throttled = chosen and self.local not in state.isr
        if replica.leader is not None:
            leader_list = throttled_partitions(topic.configs, LEADER_REPLICAS, self.local)
            if leader_list is not None and replica.partition in leader_list:
                replica.leader.throttles = True
            else:
                replica.leader.throttles = None if leader_list is None or state.move else False

    def _configure(self, replica: Replica, config: LogConfig) -> None:
        replica.log.config = config
        self.on_configured(replica)

    def store_flush_policy(self, replica: Replica) -> None:
        """Begin to write or remove a log's flush marker, unless it is up to date."""
        if not replica.log.is_flush_policy_stored or replica.log.lacks_txn_crcs:
            self._group_sync.flush(replica)

    def _take_role(self, replica: Replica, state: Partition, min_insync: int) -> None:
        self._unfollow(replica)
        if self._truncations.is_due(replica):
            replica.leave()
            self._truncations.begin(replica)
            return
        if (
            state.leader == self.local
            and self.remote is not None
            and not self.remote.may_lead(replica, state.leader_epoch)
        ):
            replica.leave()
            return
        if state.leader == self.local:
            if (missing_from := replica.log.missing_from) is not None:  # only after an unclean election
                log.error(
                    "log.records_lost",
                    partition=str(replica.name),
                    start=missing_from,
                    end=replica.log.local_start_offset,
                )
                replica.log.accept_start()
            origin = self.image.origins.get(replica.topic_id)
            if origin is not None and origin.is_planned and origin.cluster_id == self.image.cluster_id:
                # In an undeleted topic, producers begin their sequences again.
                replica.log.forget_producers_below(Offset(origin.end(replica.partition)))
            now_s = self.clock.monotonic()
            replica.lead(
                self.local, state, min_insync=min_insync, now_s=now_s, lag_s_max=self.lag_s_max, health=self.health
            )
            self._new_leaderships.append((replica.name, state))
            return
        replica.follow(state)
        self._report(replica)

    def apply_role(self, replica: Replica) -> None:
        """Make a replica leader or follower, after it has waited for the remote store or a truncation."""
        if self.active:
            self._apply(NamedPartition(*replica.name))
            self._log_leaderships()
            self.on_roles()

    def restart_log(
        self, replica: Replica, offset: Offset, epochs: Sequence[EpochStart], producers: list[SnapshotEntry]
    ) -> None:
        """Discard a non-leader's log, and restart it empty at ``offset``, where its records in remote storage end."""
        self._unfollow(replica)
        try:
            replica.restart_at(offset, epochs, producers)
        except LogError as error:
            self.fail(replica, error)
        self._report(replica)

    def complete(self, replica: Replica, leader_start: Offset) -> None:
        """Resume a follower whose first segments are missing. Its log is dropped if the leader's log begins earlier."""
        if replica.log.local_start_offset <= leader_start:
            replica.log.accept_start()
        else:
            try:
                replica.apply(FollowerStep(reset_to=leader_start), memoryview(b""))
            except LogError as error:
                self.fail(replica, error)
        self._report(replica)

    def _log_leaderships(self) -> None:
        new, self._new_leaderships = self._new_leaderships, []
        if len(new) > LEADERSHIPS_LOGGED:
            log.info("partitions.leading", count=len(new))
            return
        for name, state in new:
            log.info("partition.leading", partition=str(name), epoch=state.leader_epoch, isr=list(state.isr))

    async def _write_log_starts(self) -> None:
        await self.run_blocking(self.logs.checkpoint_log_starts)

    def _report(self, replica: Replica) -> None:
        """Make a follower fetch at once, to tell its leader its offsets. An incomplete log does not fetch."""
        if replica.follower is not None and self.fetchers is not None and replica.log.missing_from is None:
            self.fetchers.follow(replica)

    def _unfollow(self, replica: Replica) -> None:
        if replica.follower is not None and self.fetchers is not None:
            self.fetchers.unfollow(replica)

    def isr_resolved(self, replica: Replica, leader: PartitionLeader) -> None:
        """Complete a leader's pending ISR change, now that the metadata image contains its outcome."""
        partition = NamedPartition(*replica.name)
        if self._unapplied.discard(partition):
            self._apply(partition)  # otherwise the leader would count on the ISR from before the change
        replica.isr_resolved(leader)

    # --- opening and closing logs ------------------------------------------------------------------------------------

    def _open(self, topic: Topic, number: int) -> None:
        key, name = TopicIdPartition(topic.topic_id, number), TopicPartition(topic.name, number)
        self._remover.prioritize(name)
        self._opening[key] = self._queue(name, lambda: self._open_log(key, name, topic))

    def _queue(self, name: TopicPartition, work: Callable[[], Awaitable[None]]) -> asyncio.Task[None]:
        """Run ``work`` after all work that is already queued for the log directory of the partition ``name``.

        A topic may be created again under the same name while its old log is still being opened or set aside.
        """
        before = self._directories.get(name)

        async def in_turn() -> None:
            if before is not None:
                await asyncio.wait([before])
            await work()

        task = self._directories[name] = self._tasks.begin(in_turn(), f"directory-{name}")
        task.add_done_callback(lambda done: self._directories.get(name) is done and self._directories.pop(name))
        return task

    async def with_directory(self, name: TopicPartition, work: Callable[[], Awaitable[None]]) -> None:
        """Run ``work`` with exclusive use of the partition's directory, and propagate its exception.

        If the caller is cancelled, ``work`` continues, and ``wait_until_applied`` waits for it.
        """
        errors: list[Exception] = []

        async def caught() -> None:
            try:
                await work()
            except Exception as error:
                errors.append(error)

        await asyncio.wait([self._queue(name, caught)])
        if errors:
            raise errors[0]

    async def _open_log(self, key: TopicIdPartition, name: TopicPartition, topic: Topic) -> None:
        awaits_role = self.active and key not in self.offline and topic.partitions[key.partition].leader is not None
        try:
            config = self._config_of(topic)
            opened = await self._opener.open(self._opening_call(name, topic, config))
        except (LogError, OSError) as error:
            self._opening.pop(key, None)
            self._note_unopened(key, name, topic, error)
            return
        self._opening.pop(key, None)
        self.offline.pop(key, None)
        replica = Replica(name, topic.topic_id, opened, self.logs.high_watermark(name), self.is_current)
        current = self.image.topic_by_id(topic.topic_id)
        state = self.image.partition(topic.topic_id, name.partition)
        if current is None or state is None or self.local not in state.replicas:
            # It was deleted or moved away meanwhile. Without its offsets, a new log could count as unsynced.
            is_whole = awaits_role and all(each.topic_partition != name for each in self.logs.quarantined)
            await self._set_aside(name, topic.topic_id, self._trashed([key], replica if is_whole else None))
            return
        self.replicas[key] = replica
        self.totals.note(replica)
        if name.partition == 0 and name.topic.startswith(STATE_PREFIX):
            self.mirror_states[replica] = None
        self._check_start(replica)
        if current.mirror_writer or topic.topic_id in self.image.origins:
            opened.empty_batches_end = opened.log_end_offset
        replica.traffic = self.traffic.setdefault(name.topic, replica.traffic)
        replica.loader, replica.run_blocking = self.loader, self.run_blocking
        replica.confirmed = self._confirmed
        replica.on_growth = self._group_sync.appended
        replica.on_deletion = self._deletions.write
        if self.remote is not None:
            self.remote.attach(replica)
        if self.suspect is not None:
            replica.on_suspicion = self.suspect
        if self.active:
            self._apply_state(replica, current, state, self._config_of(current))
            self._log_leaderships()

    def _note_unopened(
        self, key: TopicIdPartition, name: TopicPartition, topic: Topic, error: LogError | OSError
    ) -> None:
        before, self.offline[key] = (
            self.offline.get(key),
            _as_ours(error, is_registered=self._broker_epoch is not None),
        )
        if not isinstance(before, StorageFull) or not isinstance(self.offline[key], StorageFull):
            log.error("partition.offline", partition=str(name), problem=str(error))
        if isinstance(self.offline[key], StorageFull):
            asyncio.get_running_loop().call_later(RETRY_S, self._open_again, key, topic)
        elif isinstance(error, CorruptLog):
            self.on_offline()

    def _opening_call(self, name: TopicPartition, topic: Topic, config: LogConfig) -> Callable[[], PartitionLog]:
        """Return the blocking call that opens a log. An eligible replica of an undeleted topic has it in the trash."""
        open_log, topic_id = partial(self.logs.get_or_create, name, topic.topic_id, config), topic.topic_id
        if (mark := UndeleteMark.of(topic.configs)) is None or not mark.renames:
            return open_log
        state, origin = self.image.partition(topic_id, name.partition), self.image.origins.get(topic_id)
        # A client can set the mark, but only an undelete stores this origin.
        if origin is None or origin.topic_id != mark.topic_id or not state or self.local not in state.isr + state.elr:
            return open_log
        end = Offset(origin.end(name.partition))

        def undelete() -> PartitionLog:
            self.logs.undelete(name, topic_id, mark.topic_id, end)
            if (opened := open_log()).log_end_offset < end:  # it must not lead, or the other replicas would truncate
                raise CorruptLog(f"the trash has {name} only up to offset {opened.log_end_offset}, and not {end}")
            return opened

        return undelete

    def _check_start(self, replica: Replica) -> None:
        """Mark a replica as incomplete if its first segments are missing, unless the remote store has their records."""
        opened, pointer = replica.log, self.image.remote.pointer(replica.topic_id, replica.partition)
        if opened.missing_from is None:
            return
        # Once a topic has given up its parts, a replica must not pass for complete: the leader would adopt its start.
        is_given_up = pointer.is_detached and pointer.deleted_number >= pointer.kept_number
        end = pointer.start_offset if is_given_up else pointer.end_offset
        if pointer.is_unverified or opened.local_start_offset <= max(pointer.start_offset, end):
            opened.missing_from = None
            return
        self.incomplete[replica] = None
        log.error(
            "log.segments_missing",
            partition=str(replica.name),
            start=max(opened.missing_from, end),
            end=opened.local_start_offset,
            hint="They are fetched from the leader. If the partition has none, see: ottla doctor",
        )

    def _open_again(self, key: TopicIdPartition, topic: Topic) -> None:
        state = self.image.partition(key.topic_id, key.partition)
        if key in self.offline and state is not None and self.local in state.replicas:
            self._open(topic, key.partition)

    def reopen(self, key: TopicIdPartition) -> None:
        """Open the log of a replica that was offline, if the image still assigns it to this broker."""
        topic = self.image.topic_by_id(key.topic_id)
        if topic is not None and key not in self._opening:
            self._open_again(key, topic)

    def _remove_topic(self, topic: Topic) -> None:
        self.traffic.pop(topic.name, None)
        self.meters.forget(topic.name)
        for number in range(len(topic.partitions)):
            key = TopicIdPartition(topic.topic_id, number)
            self._remove_offline(key, topic)
            replica = self.replicas.get(key)
            if replica is not None:
                self._remove(key, replica)

    def _remove_offline(self, key: TopicIdPartition, topic: Topic) -> None:
        """Forget an offline replica. If a full disk was the reason, rename its directory for later deletion."""
        if isinstance(self.offline.pop(key, None), StorageFull):
            name = TopicPartition(topic.name, key.partition)
            self._queue(name, lambda: self._set_aside(name, key.topic_id))

    def _remove(self, key: TopicIdPartition, replica: Replica) -> None:
        """Remove a replica that is no longer assigned to this broker, and rename its directory for later deletion."""
        has_role = replica.leader is not None or replica.follower is not None
        trashed = self._trashed([key], replica if has_role else None)
        self._unfollow(replica)
        replica.leave()
        if trashed:
            replica.log.prepare_trash()
        del self.replicas[key]
        self.totals.forget(replica)
        self.mirror_states.pop(replica, None)
        self._queue(replica.name, lambda: self._set_aside(replica.name, replica.topic_id, trashed))

    def _trashed(self, keys: Iterable[TopicIdPartition], replica: Replica | None = None) -> Trashed:
        """Return those of these logs that go into the trash if they are removed, with the offsets of ``replica``."""
        found = {}
        for key in keys:
            entry, exists = self.image.trash.get(key.topic_id), key.topic_id in self.image.topic_names
            if entry is None or (exists and entry.removed(key.partition) is None):
                continue
            found[key] = Extent(kind := Kind.PART if exists else Kind.WHOLE)
            if replica is not None:
                end = replica.log.log_end_offset
                if not exists and replica.leader is not None and replica.leader.latest_is_known:
                    kind, end = Kind.LEADER, replica.high_watermark
                found[key] = Extent(kind, replica.log.log_start_offset, replica.high_watermark, end)
        return found

    async def _set_aside(self, name: TopicPartition, topic_id: TopicId, trashed: Trashed | None = None) -> None:
        """Rename a removed replica's directory for later deletion, in an executor so that the loop does not block."""
        trashed = trashed or self._trashed([TopicIdPartition(topic_id, name.partition)])
        try:
            await self._remover.remove(name, trashed)
        except (LogError, OSError) as error:
            log.error("partition.not_set_aside", partition=str(name), problem=str(error))
            return
        log.info("partition.set_aside", partition=str(name), topic_id=topic_id)
        if trashed:
            self.on_trashed()

    async def stop_syncing(self) -> None:
        """Stop syncing logs to disk, at shutdown. Requests that wait for a sync are not acknowledged."""
        await self._group_sync.stop()

    def is_opening(self, key: TopicIdPartition) -> bool:
        """Return whether this broker leads the partition in the newest image, and is about to open its log."""
        is_pending = key in self._opening or (self._applying is not None and key not in self.replicas)
        return is_pending and self.leader_of(*key)[0] == self.local

    async def opened(self, key: TopicIdPartition) -> None:
        """Wait until the log of a replica is open, if it is being opened."""
        if self._applying is not None and key not in self.replicas and key not in self._opening:
            await asyncio.wait([self._applying])
        if key in self._opening:
            await asyncio.wait([self._opening[key]])

    async def wait_for_roles(self) -> None:
        """Wait until the open logs have the roles and configs of the newest image."""
        if self._applying is not None:
            await asyncio.wait([self._applying])

    async def wait_until_applied(self) -> None:
        """Wait until the newest image is applied, and no log is being opened or set aside."""
        while self._directories or self._applying is not None:
            await asyncio.wait([*self._directories.values(), *([] if self._applying is None else [self._applying])])

    def fail(self, replica: Replica, error: LogError) -> None:
        """Take a replica with a failed disk or log out of service."""
        key = TopicIdPartition(replica.topic_id, replica.partition)
        self._unfollow(replica)
        replica.leave()
        self.replicas.pop(key, None)
        self.totals.forget(replica)
        self.mirror_states.pop(replica, None)
        self.offline[key] = error
        log.error("partition.offline", partition=str(replica.name), problem=str(error))
        self.on_offline()

    def out_of_service(self) -> list[TopicIdPartition]:
        """Return the offline replicas, except those that ran out of disk space or file descriptors and may recover."""
        return sorted(key for key, error in self.offline.items() if not isinstance(error, StorageFull))

    def fail_directory(self, path: Path, error: LogError) -> None:
        """Take all replicas with logs in this directory out of service."""
        log.error("directory.offline", path=str(path), problem=str(error))
        for replica in list(self.replicas.values()):
            if replica.log.directory.parent == path:
                self.fail(replica, error)


def _as_ours(error: LogError | OSError, *, is_registered: bool) -> LogError:
    """Convert an error of opening a log to a LogError. After StorageFull, the log is opened again later.

    A lack of file descriptors is StorageFull once the broker is registered. Before that it is StorageFailed, so the log
    stays offline until the next start: with StorageFull, the registration would report the unchecked log as damaged.
    """
    if isinstance(error, LogError):
        return error
    if error.errno in NO_SPACE:
        return StorageFull(f"{error}; {StorageFull.ADVICE}")
    return StorageFull(str(error)) if error.errno in NO_FILES and is_registered else StorageFailed(str(error))
