"""Creates a broker's coordinators from its settings: for groups, transactions, share partitions and schemas."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from ottla.common.randomness import RandomSource
from ottla.common.scheduling import RunBlocking
from ottla.log.errors import LogError
from ottla.log.model import BrokerId, Offset
from ottla.protocol.admin import CreateTopicRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import SCHEMA_TOPIC
from ottla.protocol.requests import Request, Response
from ottla.protocol.schemas import SchemasRequest, SchemasResponse
from ottla.raft.metadata.placement import count_machines

from ..api.controller_client import ControllerClient
from ..api.list_offsets import first_at_time
from ..api.producer_ids import ProducerIds
from ..api.share import ShareApi
from ..api.topics import TopicsApi
from ..api.transactions import TransactionsApi
from ..coordinator.group.coordinator import GroupCoordinator
from ..coordinator.group.decision import INTERNAL_TOPIC, OFFSETS_TOPIC_CONFIGS, GroupLimits
from ..coordinator.runtime import BackupHold, partition_of
from ..coordinator.schemas.response_cache import ResponseCache
from ..coordinator.share.coordinator import SHARE_TOPIC_CONFIGS, STATE_TOPIC, ShareCoordinator
from ..coordinator.share.interface import Persister, SinceTimestamp
from ..coordinator.share.persister import RemotePersister
from ..coordinator.transaction.coordinator import TRANSACTION_TOPIC, TRANSACTION_TOPIC_CONFIGS, TransactionCoordinator
from ..coordinator.transaction.hanging import HangingTransactionMonitor
from ..coordinator.transaction.markers import MarkerSender
from ..coordinator.transaction.shard import TransactionLimits
from ..errors import ApiError
from ..peers.coordinator_messages import (
    FindEndRequest,
    FindEndResponse,
    ReserveSlotRequest,
    ReserveSlotResponse,
    SharePartitionKey,
    SharePeerRequest,
    SharePeerResponse,
    ShareStateRequest,
    UnloadPartitionRequest,
    UnloadPartitionResponse,
)
from ..peers.node_streams import CoordinatorClient, SendToBroker, send_or_refuse
from ..replication.replica_manager import ReplicaManager
from ..security.audit import Audit
from ..settings import Settings
from ..share.limits import ShareLimits, share_limits
from ..share.retention import ConsumedRetention
from ..share.share_partition import SharePartition
from ..share.share_partition_manager import SharePartitionManager

if TYPE_CHECKING:
    from ..coordinator.schemas.coordinator import SchemaCoordinator


REPLICATION_FACTOR = 3


def _default_factor(manager: ReplicaManager, voters: int) -> int:
    """Return the replication factor of a new internal topic.

    ``voters`` counts unregistered voters too, so that a new cluster does not store the topic only on its first broker.
    """
    return min(REPLICATION_FACTOR, max(voters, count_machines(manager.image.brokers)))


def make_coordinator(
    manager: ReplicaManager,
    topics: TopicsApi,
    settings: Settings,
    rng: RandomSource,
    voters: int,
    share_states: Persister,
) -> GroupCoordinator:
    """Create the group coordinator. ``voters`` is the size of the quorum, including nodes not registered yet."""

    async def create_topic() -> None:
        factor = settings.offsets_topic_replication_factor or _default_factor(manager, voters)
        partitions = settings.offsets_partitions(max(voters, len(manager.image.brokers)))
        await topics.create_internal(CreateTopicRequest(INTERNAL_TOPIC, partitions, factor, OFFSETS_TOPIC_CONFIGS))

    return GroupCoordinator(
        manager=manager,
        rng=rng,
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


# --- transactions -----------------------------------------------------------------------------------------------------

TRANSACTION_SWEEP_S = 3_600.0


class TransactionComponents:
    """The transaction coordinator with its API and marker sender. ``peers`` sends their requests to other brokers."""

    def __init__(
        self,
        manager: ReplicaManager,
        groups: GroupCoordinator,
        topics: TopicsApi,
        controller: ControllerClient,
        producer_ids: ProducerIds,
        settings: Settings,
        voters: int,
        peers: CoordinatorClient,
        hold: BackupHold,
    ) -> None:
        self._manager = manager
        self._topics = topics
        self._controller = controller
        self._voters = voters
        self._settings = settings
        timeout_s = settings.offsets_commit_timeout_ms / 1000
        self._sender = MarkerSender(lambda: manager.image, peers, self._count)
        self.coordinator = TransactionCoordinator(
            manager=manager,
            limits=TransactionLimits(settings.transaction_max_timeout_ms, settings.transactional_id_expiration_ms),
            create_topic=self._create_topic,
            end=self._sender.end,
            new_id=producer_ids.new,
            confirm=self.confirm,
            commit_timeout_s=timeout_s,
            sweep_s=TRANSACTION_SWEEP_S,
            hold=hold,
        )
        self.api = TransactionsApi(
            manager=manager,
            coordinator=self.coordinator,
            groups=groups,
            send=peers.send,
            commit_timeout_s=timeout_s,
        )
        self.watch = HangingTransactionMonitor(
            manager, self.api.hanging, settings.transaction_max_timeout_ms / 1000, self.api.kept.is_unreported
        )

    async def _create_topic(self) -> None:
        factor = self._settings.transaction_state_log_replication_factor or _default_factor(self._manager, self._voters)
        partitions = self._settings.transaction_state_log_num_partitions
        await self._topics.create_internal(
            CreateTopicRequest(TRANSACTION_TOPIC, partitions, factor, TRANSACTION_TOPIC_CONFIGS)
        )

    async def _count(self, topic: str) -> int | None:
        """Ask the controller for a topic's partition count. Returns 0 for an unknown topic, None on other errors."""
        try:
            return len((await self._controller.topic(topic)).partitions)
        except ApiError as refused:
            return 0 if refused.error is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION else None

    async def confirm(self) -> None:
        """Return once this node has applied all earlier changes of the metadata. Raises ApiError."""
        try:
            await self._controller.catch_up()
        except ApiError as refused:
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, str(refused)) from refused

    async def stop(self) -> None:
        await self.coordinator.stop()
        await self._sender.stop()
        await self.api.kept.stop()


# --- share partitions -------------------------------------------------------------------------------------------------

PARTITIONS = 6
"""Partitions of `__share_group_state`. Their number can never change, since it decides where a state is stored."""
SHARE_SWEEP_S = 60.0


class ShareComponents:
    """A broker's parts for share groups: its share partitions, the share coordinator, and the API for queue workers.

    ``send`` sends a request to another broker, and raises LinkLost. ``dead_letter`` writes a dead letter.
    """

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        topics: TopicsApi,
        settings: Settings,
        voters: int,
        rng: RandomSource,
        send: SendToBroker,
        dead_letter: Callable[[SharePartition, Offset], Awaitable[None]],
        catch_up: Callable[[], Awaitable[None]],
        hold: BackupHold,
    ) -> None:
        self._manager = manager
        self._topics = topics
        self._settings = settings
        self._voters = voters
        self._send = send
        self._default_limits = share_limits({}, settings)
        self._configs = manager.image.group_configs
        self._limits: dict[str, ShareLimits] = {}  # a cache for the groups in ``_configs``
        self.share_coordinator = ShareCoordinator(
            manager=manager,
            create_topic=self._create_topic,
            commit_timeout_s=settings.offsets_commit_timeout_ms / 1000,
            sweep_s=SHARE_SWEEP_S,
            hold=hold,
        )
        self.states = RemotePersister(self.share_coordinator, send, self._find_start, self._unload_partition)
        self.queues = SharePartitionManager(
            manager=manager,
            execute=self.states.execute,
            dead_letter=dead_letter,
            limits=self.limits,
            rng=rng,
            reserve=self._reserve_slot,
            catch_up=catch_up,
        )
        self.trimming = ConsumedRetention(manager, self.queues)
        self.api = ShareApi(manager, self.queues)

    def limits(self, group: str) -> ShareLimits:
        if (configs := self._manager.image.group_configs) is not self._configs:
            self._limits = {
                name: each for name, each in self._limits.items() if configs.get(name) is self._configs[name]
            }
            self._configs = configs
        if group not in configs:
            return self._default_limits
        if group not in self._limits:
            self._limits[group] = share_limits(configs[group], self._settings)
        return self._limits[group]

    async def handle_broker_request(self, request: SharePeerRequest) -> SharePeerResponse:
        """Handle an inter-broker request about share groups. The sender may be this broker itself."""
        if isinstance(request, ShareStateRequest):
            return await self.states.handle(request)
        if isinstance(request, ReserveSlotRequest):
            return self.queues.schedule.reserve(request, self._manager.clock.monotonic())
        if isinstance(request, UnloadPartitionRequest):
            try:
                self.queues.unload(request)
            except ApiError as refused:
                return UnloadPartitionResponse(refused.error, str(refused))
            return UnloadPartitionResponse(ErrorCode.NONE)
        try:
            replica = self._manager.require(request.topic_id, request.partition)
            end = replica.require_leader().high_watermark
            found = None
            if request.since_ms is not None:
                found = await first_at_time(replica, end, request.since_ms, self._manager.run_blocking)
            return FindEndResponse(ErrorCode.NONE, end if found is None else found.offset)
        except ApiError as refused:
            return FindEndResponse(refused.error, None, str(refused))
        except LogError as error:
            return FindEndResponse(ErrorCode.named(error.code), None, str(error))

    async def _find_start(self, key: SharePartitionKey, start: str | SinceTimestamp) -> Offset:
        if start == "earliest":
            return Offset(0)  # the leader raises it to the start of its log
        leader, _ = self._manager.leader_of(key.topic_id, key.partition)
        if leader is None:
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, f"partition {key.partition} of {key.topic_id} has no leader")
        since_ms = start.timestamp_ms if isinstance(start, SinceTimestamp) else None
        request = FindEndRequest(key.topic_id, key.partition, since_ms)
        found = await send_or_refuse(self._send, leader, request, ErrorCode.LEADER_NOT_AVAILABLE)
        if not isinstance(found, FindEndResponse) or found.end is None:
            message = (
                found.message if isinstance(found, FindEndResponse) else f"the leader responded with {found}"[:300]
            )
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, message)
        return found.end

    async def _reserve_slot(self, request: ReserveSlotRequest) -> ReserveSlotResponse:
        topic = await self.share_coordinator.require_topic()
        leader = topic.partitions[partition_of(request.group, len(topic.partitions))].leader
        if leader is None:
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"a partition of {STATE_TOPIC} has no leader")
        response = await send_or_refuse(self._send, leader, request, ErrorCode.COORDINATOR_NOT_AVAILABLE)
        if not isinstance(response, ReserveSlotResponse):
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"n{leader} responded with {response}"[:300])
        return response

    async def _unload_partition(self, request: UnloadPartitionRequest) -> None:
        """Have a partition's leader drop its cached share state. A later leader loads it anew. Raises ApiError."""
        leader, epoch = self._manager.leader_of(request.key.topic_id, request.key.partition)
        if epoch is None or (leader is None and epoch >= request.leader_epoch):
            return
        if leader is None:
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, "this node does not know the partition's leader yet")
        response = await send_or_refuse(self._send, leader, request, ErrorCode.LEADER_NOT_AVAILABLE)
        if not isinstance(response, UnloadPartitionResponse) or response.error is not ErrorCode.NONE:
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, f"the partition's leader responded with {response}"[:300])

    async def _create_topic(self) -> None:
        factor = _default_factor(self._manager, self._voters)
        await self._topics.create_internal(CreateTopicRequest(STATE_TOPIC, PARTITIONS, factor, SHARE_TOPIC_CONFIGS))

    async def stop(self) -> None:
        await self.queues.stop()
        await self.states.stop()
        await self.share_coordinator.stop()


# --- schema registry --------------------------------------------------------------------------------------------------
# The registry is created by the first request, so a node that gets none does not load it.

FORWARD_TIMEOUT_S = 8.0
WAIT_S = 5.0
"""Requests wait so long for a node that leads the registry, for example while it reads the registry."""
PAUSE_S = 0.05


ForwardRequest = Callable[[BrokerId, Request, float], Awaitable[Response | None]]


def _may_repeat(request: SchemasRequest, response: SchemasResponse) -> bool:
    """Return whether to retry a registry request because the registry had no leader, or the leader did not respond.

    A silent leader may have executed the request. A DELETE is then not retried, as its second response would differ.
    """
    if response.status != 500:
        return False
    return b"50004" in response.body or (b"50002" in response.body and request.method != "DELETE")


class SchemaComponents:
    """This node's part of the schema registry. ``confirm`` waits until the node has applied all earlier metadata."""

    def __init__(
        self,
        manager: ReplicaManager,
        topics: TopicsApi,
        confirm: Callable[[], Awaitable[None]],
        send: ForwardRequest,
        run_blocking: RunBlocking,
        voters: int,
        audit: Audit,
    ) -> None:
        self._audit = audit
        self._manager = manager
        self._topics = topics
        self._confirm = confirm
        self._send = send
        self._run_blocking = run_blocking
        self._voters = voters
        self._registrar: SchemaCoordinator | None = None
        self.known = ResponseCache(manager.clock.monotonic)

    async def handle(self, request: SchemasRequest) -> SchemasResponse:
        """Handle a schema registry request. If the registry has no leader, retry for up to WAIT_S."""
        response = self.known.get(request)
        if response is None:
            response = await self._handle_on_leader(request)
            self.known.saw(request, response)
        return response

    async def _handle_on_leader(self, request: SchemasRequest) -> SchemasResponse:
        if self._registrar is None:
            created = await self._run_blocking(self._make)
            self._registrar = self._registrar or created
        until_s = self._manager.clock.monotonic() + WAIT_S
        while True:
            response = await self._registrar.handle(request)
            if not _may_repeat(request, response) or self._manager.clock.monotonic() > until_s:
                return response
            await asyncio.sleep(PAUSE_S)

    def _make(self) -> "SchemaCoordinator":
        from ..coordinator.schemas.coordinator import SchemaCoordinator

        return SchemaCoordinator(
            self._manager, self._create_topic, self._confirm, self._forward, self._run_blocking, self._audit
        )

    async def _create_topic(self) -> None:
        from ..coordinator.schemas.coordinator import CONFIGS

        factor = _default_factor(self._manager, self._voters)
        await self._topics.create_internal(CreateTopicRequest(SCHEMA_TOPIC, 1, factor, CONFIGS))

    async def _forward(self, leader: BrokerId, request: SchemasRequest) -> SchemasResponse | None:
        response: Any = await self._send(leader, request, FORWARD_TIMEOUT_S)
        return response if isinstance(response, SchemasResponse) else None

    async def stop(self) -> None:
        if self._registrar is not None:
            await self._registrar.stop()
