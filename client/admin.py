"""The admin client: topics, configs, partitions, groups, nodes, users and permissions."""

import asyncio
import dataclasses
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from msgspec.structs import replace

from ottla.common.figures import UNKNOWN, Figure, sum_of
from ottla.common.owners import OWNER, recorded_owner
from ottla.common.randomness import new_id
from ottla.common.reasons import ErrorInfo
from ottla.log.model import BrokerId, Offset, TopicId
from ottla.protocol.admin import (
    ConfigEntry,
    ConfigsAltered,
    CreatePartitionsRequest,
    CreateTopicRequest,
    DeleteTopicRequest,
    RetireNodeRequest,
    TopicChanged,
)
from ottla.protocol.balance import BalanceDescription
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.health import Outlier
from ottla.protocol.metadata import BrokerEndpoint, MetadataRequest, MetadataResponse, PartitionMetadata, TopicMetadata
from ottla.protocol.nodes import DescribeNodeRequest, DescribeNodeResponse, Unsettled
from ottla.protocol.offsets import EARLIEST, LATEST, OffsetResult
from ottla.protocol.remote_storage import RemoteExtent
from ottla.protocol.replicas import LogDirectory, ReplicaDirectoryResult
from ottla.protocol.requests import ErrorResponse, Request
from ottla.protocol.scrub import PartitionScrub
from ottla.protocol.sites import NO_SITE, Site
from ottla.protocol.transactions import HangingTransaction
from ottla.protocol.trash import TrashItem, UndeleteProgress

from .administration import trash
from .administration.configs import alter_configs, checked_configs, describe_configs, new_index_warning, text_of
from .administration.delete_records import delete_records
from .administration.existing_topics import matching_topic
from .administration.group_admin import GroupAdmin
from .administration.owners import is_refused_config
from .administration.permissions import check_permission
from .administration.queues import (
    DeadLetterDescription,
    QueueAdmin,
    QueueDescription,
    RetriedJobs,
    describe_queue,
)
from .administration.reassignment import (
    Changed,
    ReplicasAdded,
    ReplicaState,
    TargetDirectories,
    add_replicas,
    drain,
    elect,
    log_directories,
    move,
    move_to_directories,
    replica_states,
    set_level,
)
from .administration.requests import CHANGE_TIMEOUT_S, TIMEOUT_S, ask, change, refusal, topic_id_with, warn_at_standby
from .administration.scrub import scrub_topic
from .administration.security_admin import SecurityAdmin
from .administration.transactions import (
    HangingTransactionList,
    TransactionList,
    abort_hanging,
    list_hanging,
    list_transactions,
)
from .cluster.connection import AddressUnreachable
from .cluster.metadata import Cluster, check_topic_name
from .cluster.moves import Moved
from .consume.arguments import check_integer, check_producer
from .consume.offsets import list_offsets, offsets_for_time, records_between
from .errors import NotAuthorized, OttlaError, TopicExists, TopicNotFound, error_for
from .produce.transactional_id import abort_abandoned

log = logging.getLogger("ottla.client")

OFFSETS_TIMEOUT_S = 3.0
NODE_TIMEOUT_S = 2.0


@dataclass(frozen=True, slots=True)
class PartitionDescription:
    """A partition's metadata and the extent of its leader's log.

    ``end_offset`` is the high watermark. If the leader did not respond, offsets and size are None, and ``problem`` has
    the reason. For a tiered partition, ``size_bytes`` counts only the leader's disk, and ``remote`` is set.
    ``records`` does not count transaction markers and aborted records, unless it is an upper bound.
    """

    state: PartitionMetadata
    start_offset: Offset | None
    end_offset: Offset | None
    size_bytes: int | None
    problem: str | None
    remote: RemoteExtent | None = None
    records: Figure = UNKNOWN


@dataclass(frozen=True, slots=True)
class TopicDescription:
    """A topic with its partitions in order. ``configs`` has only the configs that were set on the topic."""

    name: str
    topic_id: TopicId
    configs: dict[str, str]
    partitions: tuple[PartitionDescription, ...]

    @property
    def records(self) -> Figure:
        """The number of records in all partitions."""
        return sum_of(each.records for each in self.partitions)


@dataclass(frozen=True, slots=True)
class NodeDescription:
    """A node of the cluster. If it did not respond, ``details`` is None and ``problem`` has the reason.

    The same holds if a different node responds at its address. If that node belongs to another cluster,
    ``other_cluster`` has that cluster's id. ``refused`` is true if the node responded, but the client lacks the
    permission to describe it. ``unreachable`` is true if no connection to its address could be opened.
    """

    endpoint: BrokerEndpoint
    details: DescribeNodeResponse | None
    problem: str | None
    other_cluster: str | None = None
    refused: bool = False
    unreachable: bool = False
    info: ErrorInfo | None = field(default=None, repr=False)  # of a refusal

    @property
    def is_settled(self) -> bool:
        """Whether the node responds, is ready and has caught up, so that another one may be stopped."""
        details = self.details
        return details is not None and details.state == "ready" and not self.endpoint.fenced and not details.unsettled


@dataclass(frozen=True, slots=True)
class ClusterDescription:
    """The nodes and the metadata quorum, as the node ``answered_by`` sees them."""

    cluster_id: str
    metadata_index: int
    answered_by: BrokerId
    quorum_leader: BrokerId | None
    quorum_term: int
    nodes: tuple[NodeDescription, ...]
    site: Site = NO_SITE

    @property
    def balance(self) -> BalanceDescription | None:
        """The state of automatic partition moves, preferably from the quorum's leader."""
        nodes = sorted(self.nodes, key=lambda node: node.endpoint.broker_id != self.quorum_leader)
        return next((node.details.balance for node in nodes if node.details is not None), None)

    @property
    def outliers(self) -> dict[int, Outlier]:
        """The half-working nodes by id: those that the controller has found, and those that are cut off from it."""
        responses = [node.details for node in self.nodes if node.details is not None]
        responses.sort(key=lambda each: (each.node_id == self.quorum_leader, each.applied_index))
        return {
            outlier.node: outlier
            for each in responses
            for outlier in each.outliers
            if each is responses[-1] or outlier.node == each.node_id
        }

    @property
    def unsettled(self) -> dict[int, Unsettled]:
        """For each responding node that has not caught up yet, by id, what it waits for. Outliers are left out."""
        outliers = self.outliers
        responses = (node.details for node in self.nodes if node.details and node.details.node_id not in outliers)
        return {each.node_id: each.unsettled for each in responses if each.unsettled is not None}


class Admin(GroupAdmin, QueueAdmin, SecurityAdmin):
    """The admin client, available as ``Client.admin``. Its later calls see the changes that it has made."""

    # --- topics ------------------------------------------------------------------------------------------------------

    async def create_topic(
        self,
        name: str,
        partitions: int | None = None,
        replication: int | None = None,
        config: Mapping[str, object] | None = None,
        *,
        exist_ok: bool = False,
    ) -> TopicMetadata:
        """Create a topic. None means the cluster's default. Raises TopicExists, ConfigError, RequestFailed.

        Without ``replication``, a topic in a small cluster gains replicas once there are three machines. With
        ``exist_ok``, an existing topic is returned, unless it differs in a setting that the call names.

        Example:

            await client.admin.create_topic("refunds", partitions=6)
        """
        creation = self._creation(name, partitions, replication, config)
        try:
            await self._create(creation, ErrorCode.TOPIC_ALREADY_EXISTS)
        except TopicExists, NotAuthorized:
            with suppress(TopicNotFound, NotAuthorized):
                if exist_ok:
                    return await matching_topic(self._cluster, name, partitions, replication, creation.configs)
            raise
        return await self._cluster.current_topic(name)

    async def validate_topic(
        self,
        name: str,
        partitions: int | None = None,
        replication: int | None = None,
        config: Mapping[str, object] | None = None,
    ) -> None:
        """Raise the error that ``create_topic`` would raise, without creating the topic."""
        await self._create(replace(self._creation(name, partitions, replication, config), validate_only=True), None)

    async def _create(self, creation: CreateTopicRequest, done_already: ErrorCode | None) -> None:
        try:
            await self._change(creation, done_already=done_already)
        except OttlaError as error:
            if not (is_refused_config(error) and recorded_owner(creation.configs)):
                raise
            # During a rolling upgrade, the cluster records no owners yet. The owner claims its topic later.
            configs = {key: value for key, value in creation.configs.items() if key != OWNER}
            creation = replace(creation, configs=configs, change_id=self._change_id())
            await self._change(creation, done_already=done_already)

    def _creation(
        self, name: str, partitions: int | None, replication: int | None, config: Mapping[str, object] | None
    ) -> CreateTopicRequest:
        check_topic_name(name)
        for what, number in (("partitions", partitions), ("replication", replication)):
            if number is not None:
                check_integer(what, number)
        configs = {key: text_of(value) for key, value in checked_configs(config or {}).items()}
        return CreateTopicRequest(name, partitions, replication, configs, self._change_id())

    async def delete_topic(self, name: str, *, validate_only: bool = False, for_good: bool = False) -> None:
        """Delete a topic with all its records. ``validate_only`` only checks whether that is allowed.

        It stays in the trash, unless ``for_good``. Raises TopicNotFound, RequestFailed.
        """
        check_topic_name(name)
        purged = (await self._cluster.current_topic(name)).topic_id if for_good and not validate_only else None
        await self._change(
            DeleteTopicRequest(name, self._change_id(), validate_only),
            done_already=None if validate_only else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        )
        if purged is not None:
            await trash.purge(self._cluster, name, purged)
        await self._cluster.refresh((name,))

    async def list_trash(self, topic: str = "") -> list[TrashItem]:
        """Return the trash, or what it has of the topics with this name or id, newest first. Raises RequestFailed."""
        return list((await trash.list_trash(self._cluster, topic)).items)

    async def undelete_topic(
        self,
        topic: str,
        new_name: str | None = None,
        *,
        trimmed: bool = False,
        skip_missing: bool = False,
        on_progress: Callable[[UndeleteProgress], None] | None = None,
    ) -> UndeleteProgress:
        """Copy the trash's newest item with this name or id into a new topic, with the same offsets.

        ``trimmed`` considers only records that trims or a lowered retention have removed. An incomplete item is refused
        without ``skip_missing``. A repeated call resumes. Raises TopicNotFound, TopicExists, RequestFailed.
        """
        check_topic_name(topic)
        item = trash.chosen(await trash.list_trash(self._cluster, topic), topic, trimmed=trimmed)
        check_topic_name(name := item.name if new_name is None else new_name)
        done = await trash.undelete(self._cluster, item, name, on_progress, skip_missing=skip_missing)
        await self._metadata((name,), current=True)
        await self._cluster.refresh((name,))
        return done

    async def purge_trash(self, topic: str) -> list[TrashItem]:
        """Delete all that the trash has of the topics with this name or id, and return it. Raises RequestFailed."""
        check_topic_name(topic)
        items = [each for each in await self.list_trash(topic) if topic in (each.name, each.topic_id)]
        for each in items:
            await trash.purge(self._cluster, each.name, each.topic_id)
        return items

    async def grow_topic(self, name: str, partitions: int) -> TopicMetadata:
        """Add partitions to a topic, up to the given total. Keys then map to other partitions than before.

        A compacted topic or an ordered queue must be empty. Raises TopicNotFound, RequestFailed.
        """
        check_topic_name(name)
        check_integer("partitions", partitions)
        await self._change(
            CreatePartitionsRequest(name, partitions, self._change_id()), done_already=ErrorCode.INVALID_PARTITIONS
        )
        warn_at_standby(self._cluster)
        return await self._cluster.current_topic(name)

    async def alter_topic_config(self, name: str, config: Mapping[str, object], *, validate_only: bool = False) -> None:
        """Change configs of a topic. Either all changes apply or none. A value of None unsets a config.

        Turning ``key.index`` on logs a warning if retention or other partitioners could affect lookups.
        Raises ConfigError, TopicNotFound, RequestFailed.
        """
        await alter_configs(self._cluster, topic=name, broker=None, changes=config, validate_only=validate_only)
        if warning := await new_index_warning(self._cluster, name, config):
            log.warning("Warning: %s", warning)

    async def alter_broker_config(
        self, broker: BrokerId | None, config: Mapping[str, object], *, validate_only: bool = False
    ) -> None:
        """Change configs of a broker. If ``broker`` is None, change the default for brokers without their own value.

        Raises ConfigError, RequestFailed.
        """
        await alter_configs(self._cluster, topic=None, broker=broker, changes=config, validate_only=validate_only)

    async def topic_config(self, name: str) -> tuple[ConfigEntry, ...]:
        """Return all effective configs of a topic with their sources. Raises TopicNotFound, RequestFailed."""
        return await describe_configs(self._cluster, topic=name, broker=None)

    async def broker_config(self, broker: BrokerId | None = None) -> tuple[ConfigEntry, ...]:
        """Return the effective configs of a broker, or of the cluster if None. Raises RequestFailed, ConnectionLost."""
        return await describe_configs(self._cluster, topic=None, broker=broker)

    async def list_topics(self, *, current: bool = False) -> tuple[TopicMetadata, ...]:
        """List the topics that the user may describe, sorted by name.

        The list may be slightly outdated, but is never older than what this client has already seen. With ``current``
        it includes every change committed before the call, which needs the quorum. Raises RequestFailed.
        """
        return (await self._metadata(None, current=current)).topics

    async def describe_topic(self, name: str, *, current: bool = False) -> TopicDescription:
        """Describe a topic with the offsets and sizes of its partitions. ``current`` is as in ``list_topics``.

        Raises TopicNotFound, RequestFailed.
        """
        (topic,) = (await self._metadata((name,), current=current)).topics
        if topic.error or topic.topic_id is None:
            raise error_for(topic.error, topic.message, topic.info)
        await self._cluster.refresh((name,))
        topic_id, numbers = topic.topic_id, [state.partition for state in topic.partitions]
        starts, ends = await asyncio.gather(
            list_offsets(self._cluster, topic_id, numbers, EARLIEST, timeout_s=OFFSETS_TIMEOUT_S),
            list_offsets(self._cluster, topic_id, numbers, LATEST, timeout_s=OFFSETS_TIMEOUT_S, counts_records=True),
        )
        described = (_describe(state, starts[state.partition], ends[state.partition]) for state in topic.partitions)
        return TopicDescription(topic.name, topic_id, dict(topic.configs), tuple(described))

    async def delete_records(
        self, topic: str, offsets: Mapping[int, int | None], *, validate_only: bool = False, for_good: bool = False
    ) -> dict[int, int]:
        """Delete the records below ``offsets``, given by partition. An offset of None means the current high watermark.

        The records are unreadable at once; their disk space is freed later. Returns the first available offset of each
        partition. ``validate_only`` only checks the deletion. They stay in the trash, unless ``for_good``.

        Raises TopicNotFound, and RequestFailed with OFFSET_OUT_OF_RANGE for offsets above the end, or POLICY_VIOLATION
        for a topic that is only compacted. Records of the other partitions are deleted nevertheless.
        """
        failovers = self._cluster.succession.failovers
        topic_id = await topic_id_with(self._cluster, topic, offsets)
        if failovers != self._cluster.succession.failovers:
            raise Moved("a failover has happened meanwhile, so these offsets may belong to other records.")
        responses = await delete_records(
            self._cluster, topic_id, offsets, timeout_s=TIMEOUT_S, validate_only=validate_only
        )
        if (
            for_good
            and not validate_only
            and (done := [n for n, it in responses.items() if not isinstance(it, OttlaError)])
        ):
            await trash.purge(self._cluster, topic, topic_id, done)
        starts: dict[int, int] = {}
        for number, response in responses.items():
            if isinstance(response, OttlaError):
                raise response
            assert response.low_watermark is not None
            starts[number] = response.low_watermark
        return starts

    async def scrub_topic(
        self, name: str, *, on_partition: Callable[[PartitionScrub], None] | None = None
    ) -> tuple[PartitionScrub, ...]:
        """Check every replica of a topic now, and compare the replicas. This reads all their logs, which may take long.

        Returns a result for each partition, and passes it to ``on_partition`` as soon as it is known. **Check each
        ``is_sound``**: a replica that is damaged, differs or could not be checked raises no error. If another can lead,
        a damaged or outvoted replica is copied again. Raises TopicNotFound, ConnectionLost, RequestFailed.
        """
        return await scrub_topic(self._cluster, name, on_partition)

    async def offsets_for_time(self, topic: str, timestamp_ms: int) -> dict[int, int]:
        """Return, by partition, the offset of the first record at or after ``timestamp_ms``, or else the end offset.

        The timestamp is in milliseconds since 1970. Raises TopicNotFound, RequestFailed.
        """
        found = await self._cluster.current_topic(topic)
        assert found.topic_id is not None
        return await offsets_for_time(
            self._cluster, found.topic_id, range(len(found.partitions)), timestamp_ms, timeout_s=TIMEOUT_S
        )

    # --- partitions and nodes ----------------------------------------------------------------------------------------

    async def move_partitions(
        self, moves: Mapping[tuple[str, int], Sequence[int] | None], *, pin: bool = True, validate_only: bool = False
    ) -> Changed:
        """Start to move partitions. ``moves`` maps (topic, partition) to the new brokers, the preferred leader first.

        None cancels a move. The method returns when the quorum has accepted the moves. ``list_topics`` shows which
        replicas are being added and removed. The partitions are pinned, so that the cluster does not move them by
        itself; with ``pin=False``, their pins stay as they are. ``validate_only`` only checks the moves. **Refused
        moves are in the result's ``failed``.** Raises TopicNotFound, RequestFailed.
        """
        return await move(self._cluster, moves, placement="pin" if pin else "keep", validate_only=validate_only)

    async def unpin_partitions(self, partitions: Iterable[tuple[str, int]], *, validate_only: bool = False) -> Changed:
        """Let the cluster move these partitions by itself again. Raises TopicNotFound, RequestFailed."""
        return await move(self._cluster, dict.fromkeys(partitions, ()), placement="unpin", validate_only=validate_only)

    async def add_replicas(
        self, topic: str, replicas: int, *, partitions: Iterable[int] | None = None, validate_only: bool = False
    ) -> ReplicasAdded:
        """Start to add replicas to all partitions of a topic, or to ``partitions``, until each has ``replicas``.

        New replicas are spread evenly over machines and racks; automatic balancing may move them. The cluster adds no
        further ones when it grows, even if the number is the present one. Raises ConfigError, TopicNotFound,
        RequestFailed, and OttlaError if a partition has more replicas or the machines are too few.
        """
        check_topic_name(topic)
        check_integer("replicas", replicas)
        found = await self._cluster.current_topic(topic)
        metadata = await self._metadata(None, current=True)
        found = next((each for each in metadata.topics if each.name == topic), found)
        return await add_replicas(self._cluster, metadata, found, partitions, replicas, validate_only=validate_only)

    async def move_to_directories(
        self, node: int, moves: TargetDirectories, *, validate_only: bool = False
    ) -> tuple[ReplicaDirectoryResult, ...]:
        """Start to move replicas within a node. ``moves`` maps (topic, partition) to a directory of its ``log.dirs``.

        None cancels a move. Returns a result for each replica in order; **a refused one has an ``error``**. The node
        then copies in the background, and ``log_directories`` shows its progress. ``validate_only`` only checks the
        moves. Raises ConfigError, ConnectionLost, RequestFailed.
        """
        check_integer("node", node)
        return await move_to_directories(self._cluster, BrokerId(node), moves, validate_only=validate_only)

    async def log_directories(self, node: int) -> tuple[LogDirectory, ...]:
        """Return a node's log directories with their logs. Raises ConnectionLost, RequestFailed.

        A replica that moves is listed twice: the entry in its new directory has ``is_future``.
        """
        check_integer("node", node)
        return await log_directories(self._cluster, BrokerId(node))

    async def elect_leaders(
        self,
        partitions: Iterable[tuple[str, int]],
        *,
        unclean: bool = False,
        leader: int | None = None,
        validate_only: bool = False,
    ) -> Changed:
        """Elect the preferred replicas as leaders. ``validate_only`` only checks the elections.

        With ``unclean``, only partitions without a leader get one: ``leader``, or any live replica, and **acknowledged
        records may be lost**. Refusals are in ``failed``. Raises TopicNotFound, RequestFailed.
        """
        wanted = None if leader is None else BrokerId(leader)
        return await elect(self._cluster, partitions, unclean=unclean, leader=wanted, validate_only=validate_only)

    async def drain_node(self, node: int, *, validate_only: bool = False) -> None:
        """Let a node lead only partitions that no other can lead, until ``undrain_node``, even if it restarts.

        ``validate_only`` only checks whether that is allowed. Raises RequestFailed.
        """
        await drain(self._cluster, BrokerId(node), drained=True, validate_only=validate_only)

    async def undrain_node(self, node: int, *, validate_only: bool = False) -> None:
        """Let a drained node lead again. It regains its preferred partitions automatically.

        ``validate_only`` only checks whether that is allowed. Raises RequestFailed.
        """
        await drain(self._cluster, BrokerId(node), drained=False, validate_only=validate_only)

    async def finalize_upgrade(self, *, without: Iterable[int] = ()) -> dict[int, str]:
        """Raise the cluster's feature level by one. **No node can go back to the old release afterwards.**

        ``without`` are nodes that are gone for good and get removed. Every other node first saves a copy of the
        metadata. Returns the files' paths by node. Raises OttlaError if a node is not upgraded or does not respond.
        """
        gone = {BrokerId(node) for node in without}
        found = (await self.describe_cluster()).nodes
        level = max((node.details.cluster_level for node in found if node.details is not None), default=1)
        return await set_level(self._cluster, level + 1, gone)

    async def retire_node(self, node: int) -> None:
        """Remove a stopped node without replicas from the cluster. Its data directory cannot join again.

        Raises RequestFailed.
        """
        await change(self._cluster, RetireNodeRequest(BrokerId(node), self._change_id()), ConfigsAltered)

    async def list_transactions(self) -> TransactionList:
        """List the transactional ids with their present or last transactions. Raises ConnectFailed."""
        return await list_transactions(self._cluster)

    async def abort_transaction(self, transactional_id: str, *, validate_only: bool = False) -> None:
        """Abort a producer's open transaction, and fence the producer. ``validate_only`` only runs the checks.

        Raises OttlaError if the id has no open transaction, or one whose end is already decided.
        """
        found = await self.list_transactions()
        for known in found.transactions:
            if known.transactional_id == transactional_id:
                if validate_only:
                    await check_permission(self._cluster, "write", "transactional-id", transactional_id)
                await abort_abandoned(self._cluster, known, validate_only=validate_only)
                return
        await check_permission(self._cluster, "describe", "transactional-id", transactional_id)  # or it is hidden
        if found.unanswered:
            raise error_for(ErrorCode.COORDINATOR_NOT_AVAILABLE, "; ".join(found.unanswered.values()))
        raise error_for(ErrorCode.TRANSACTIONAL_ID_NOT_FOUND, f"there is no transactional id {transactional_id!r}")

    async def list_hanging_transactions(self) -> HangingTransactionList:
        """List the transactions that are open in a partition, but that no coordinator knows. Raises ConnectFailed.

        They block ``read_committed`` consumers. Nodes abort them within about 5 minutes after
        ``transaction.max.timeout.ms``.
        """
        return await list_hanging(self._cluster)

    async def abort_hanging_transaction(
        self, topic: str, partition: int, producer: int, *, validate_only: bool = False
    ) -> HangingTransaction:
        """Abort a producer's hanging transaction in one partition. ``validate_only`` only checks whether it hangs.

        Raises TopicNotFound, and OttlaError if the producer has no open transaction there or a coordinator knows it.
        """
        check_integer("partition", partition)
        check_producer(producer)
        return await abort_hanging(self._cluster, topic, partition, producer, validate_only=validate_only)

    # --- queues ------------------------------------------------------------------------------------------------------

    async def describe_queue(self, topic: str, group: str) -> QueueDescription:
        """Return a queue's workers, and how many of its jobs are waiting, held or delayed. Raises TopicNotFound."""
        return await describe_queue(self._cluster, topic, group)

    async def list_dead_letters(
        self,
        topic: str | None = None,
        group: str | None = None,
        *,
        application: str | None = None,
        connector: str | None = None,
        limit: int | None = None,
        key: str | bytes | None = None,
    ) -> list[DeadLetterDescription]:
        """Return the dead letters of a queue, a Streams ``application`` or a ``connector``, except retried ones.

        Each has the ``topic``, ``partition``, ``offset``, ``key`` and ``value`` of what failed, the ``reason`` and the
        ``attempts``, where known. ``record`` is the record in the dead-letter topic. At most ``limit`` are read.
        ``key`` selects a queue's jobs with that key. Raises TopicNotFound, and ConfigError if a queue's group has no
        dead-letter topic.
        """
        from .dead_letters import list_dead_letters

        return await list_dead_letters(self._cluster, topic, group, application, connector, limit=limit, key=key)

    async def retry_dead_letters(self, topic: str, group: str, *, key: str | bytes | None = None) -> RetriedJobs:
        """Deliver the dead jobs of a queue, or those with ``key``, to its group again, each with all its attempts.

        The result counts the jobs that were ``retried``, that were ``not_dead`` any more, and that retention had
        ``deleted``. ``failed`` counts the others by error. Raises as ``list_dead_letters`` does.
        """
        from .dead_letters import QueueDeadJobs

        jobs = QueueDeadJobs(self._cluster, topic, group, key=key)
        return await jobs.retry(await jobs.read(bytes_max=0))

    async def group_config(self, group: str) -> tuple[ConfigEntry, ...]:
        """Return all effective configs of a group, which need not exist yet."""
        return await describe_configs(self._cluster, group=group)

    async def replica_states(self, topics: Iterable[TopicMetadata]) -> dict[tuple[str, int], list[ReplicaState]]:
        """Return the replicas of each partition and their lag, as the leaders know it."""
        topics = list(topics)
        await self._cluster.refresh(topic.name for topic in topics)
        return await replica_states(self._cluster, topics)

    async def describe_cluster(self) -> ClusterDescription:
        """Describe the quorum and all nodes, with details from each reachable node."""
        metadata = await self._metadata(())
        await self._cluster.refresh_brokers()
        views: list[MetadataResponse] = []
        nodes = await asyncio.gather(
            *(self._describe_node(endpoint, metadata.cluster_id, views) for endpoint in metadata.brokers)
        )
        informed = [each for each in views if each.quorum_leader and each.metadata_index > metadata.metadata_index]
        if metadata.quorum_leader is None and informed:  # the first node is cut off from the quorum's leader
            metadata = max(informed, key=lambda each: each.metadata_index)
            self._cluster.saw_index(metadata.metadata_index)
            endpoints = {each.broker_id: each for each in metadata.brokers}
            nodes = [
                dataclasses.replace(each, endpoint=endpoints.get(each.endpoint.broker_id, each.endpoint))
                for each in nodes
            ]
        return ClusterDescription(
            cluster_id=metadata.cluster_id,
            metadata_index=metadata.metadata_index,
            answered_by=metadata.node_id,
            quorum_leader=metadata.quorum_leader,
            quorum_term=metadata.quorum_term,
            nodes=tuple(nodes),
            site=metadata.site,
        )

    async def _describe_node(
        self, endpoint: BrokerEndpoint, cluster_id: str, views: list[MetadataResponse]
    ) -> NodeDescription:
        """Describe one node, and add its view of the cluster to ``views``."""
        try:
            connection = await self._cluster.connection(endpoint.broker_id, "main")
            async with asyncio.timeout(2 * NODE_TIMEOUT_S):
                pending = await connection.send(MetadataRequest(()))  # at once, since an idle connection may be closed
                try:
                    described = connection.request(DescribeNodeRequest(), timeout_s=NODE_TIMEOUT_S)
                    reply, around = await asyncio.gather(described, pending)
                finally:
                    pending.cancel()
        except OttlaError as error:
            return NodeDescription(endpoint, None, str(error), unreachable=isinstance(error, AddressUnreachable))
        except TimeoutError:
            return NodeDescription(endpoint, None, f"{endpoint.host}:{endpoint.port} did not answer in time.")
        response = reply.message
        if isinstance(around.message, MetadataResponse) and around.message.cluster_id not in ("", cluster_id):
            self._cluster.suspect(endpoint.broker_id)  # so that no later request goes there
            self._cluster.drop(connection)
            other = around.message.cluster_id
            return NodeDescription(endpoint, None, f"another cluster answers at its address ({other})", other)
        if isinstance(response, DescribeNodeResponse):
            if response.node_id != endpoint.broker_id:
                return NodeDescription(endpoint, None, f"n{response.node_id} answers at its address")
            if isinstance(around.message, MetadataResponse):
                views.append(around.message)
            return NodeDescription(endpoint, response, None)
        if isinstance(response, ErrorResponse):
            refused = response.error is ErrorCode.CLUSTER_AUTHORIZATION_FAILED
            return NodeDescription(endpoint, None, response.message, refused=refused, info=response.info)
        return NodeDescription(endpoint, None, "no answer")

    async def _metadata(self, topics: tuple[str, ...] | None, *, current: bool = False) -> MetadataResponse:
        for name in topics or ():
            check_topic_name(name)
        request = MetadataRequest(
            topics, allow_auto_create=False, min_metadata_index=self._cluster.metadata_index, current=current
        )
        response = await ask(self._cluster, request, MetadataResponse)
        self._cluster.saw_index(response.metadata_index)
        return response

    def _change_id(self) -> str:
        return new_id(self._cluster.rng)

    async def _change(self, request: Request, *, done_already: ErrorCode | None = None) -> None:
        """Send a change to the quorum.

        If an attempt got no response, the error code ``done_already`` from a retry means that the change was applied.
        """
        response, unsure = await self._cluster.ask_any(request, timeout_s=TIMEOUT_S, attempt_s=CHANGE_TIMEOUT_S)
        if isinstance(response, TopicChanged):
            self._cluster.saw_index(response.metadata_index)
            return
        code = response.error if isinstance(response, ErrorResponse) else ErrorCode.NONE
        if code in (done_already, ErrorCode.TOPIC_ALREADY_EXISTS):
            # An error has no metadata index, and the next request may go to a node that lacks the earlier change.
            with suppress(OttlaError):
                await self._metadata((), current=True)
        if not (unsure and code is done_already):
            raise refusal(response)


def _describe(
    state: PartitionMetadata, start: OffsetResult | OttlaError, end: OffsetResult | OttlaError
) -> PartitionDescription:
    problem = next((str(response) for response in (start, end) if isinstance(response, OttlaError)), None)
    return PartitionDescription(
        state=state,
        start_offset=start.offset if isinstance(start, OffsetResult) else None,
        end_offset=end.offset if isinstance(end, OffsetResult) else None,
        size_bytes=start.size_bytes if isinstance(start, OffsetResult) else None,
        problem=problem,
        remote=start.remote if isinstance(start, OffsetResult) else None,
        records=records_between(start, end),
    )


async def create_missing(
    cluster: Cluster, name: str, partitions: int | None = None, config: Mapping[str, object] | None = None
) -> None:
    """Create a topic unless it exists. An existing one may have any settings, and causes no audited refusal."""
    try:
        await cluster.current_topic(name)
    except TopicNotFound:
        with suppress(TopicExists):
            await Admin(cluster).create_topic(name, partitions, config=config)
