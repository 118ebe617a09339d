"""Creates the handlers of a node's requests, and the coordinators behind them."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from ottla.common.randomness import new_id
from ottla.log.model import BrokerId, TopicId
from ottla.protocol.admin import CreateTopicRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import AUDIT_TOPIC
from ottla.protocol.nodes import DescribeNodeResponse
from ottla.protocol.requests import Request, Response
from ottla.raft.metadata.commands import Body
from ottla.raft.metadata.image import MetadataImage
from ottla.raft.metadata.results import CommandResult

from ..api.backups import BackupApi, StoreHandler
from ..api.configs import ConfigsApi
from ..api.controller_client import ControllerClient
from ..api.dispatch import Api
from ..api.feature_levels import FeatureLevelsApi
from ..api.groups import GroupsApi
from ..api.keys import KeysApi
from ..api.log_directories import LogDirectoriesApi
from ..api.metadata import MetadataApi
from ..api.mirrors import MirrorApi
from ..api.partitions import PartitionsApi
from ..api.producer_ids import ProducerIds
from ..api.queue_defaults import QueueDefaults
from ..api.saved_offsets import SavedOffsetsApi
from ..api.security.audited_changes import changes_of
from ..api.security.handlers import SecurityApi
from ..api.topics import ReplicaLimit, TopicsApi
from ..api.trash import TrashApi
from ..errors import ApiError
from ..http.audit_writer import AuditWriter
from ..http.sdk_handlers import SdkHandlers
from ..metrics.node_metrics import Metrics
from ..peers.controller_channel import ControllerUnavailable, LinkLost
from ..peers.coordinator_messages import (
    CoordinatorRequest,
    CoordinatorResponse,
    decode_response,
    encode,
)
from ..peers.node_streams import CoordinatorClient, Dialer, RpcChannel
from ..replication.replica_manager import ReplicaManager
from ..resources.environment import Environment
from ..security.audit import SecurityLog, acting
from ..settings import Settings
from ..trash.undelete import TrashCluster
from .coordinators import ShareComponents, TransactionComponents, make_coordinator
from .quorum import QuorumComponents
from .readiness import Readiness

if TYPE_CHECKING:
    from ottla.objects.store import RemoteStore


AUDIT_CONFIGS = {"retention.ms": str(30 * 86_400_000)}
BARRIER_S = 1.0
TRASH_TIMEOUT_S = 15.0


class ApiComponents:
    """A node's ``api``, and its coordinators of groups, queues and transactions.

    ``sdk``, ``store_handler`` and ``remote_store`` return parts of the node that are created later.
    """

    def __init__(
        self,
        *,
        node: QuorumComponents,
        manager: ReplicaManager,
        settings: Settings,
        environment: Environment,
        metrics: Metrics,
        security_log: SecurityLog,
        readiness: Readiness,
        dialer: Dialer,
        has_secret: bool,
        describe: Callable[[], Awaitable[DescribeNodeResponse]],
        handle_coordinator_request: Callable[[CoordinatorRequest], Awaitable[CoordinatorResponse]],
        sdk: Callable[[], SdkHandlers],
        store_handler: Callable[[], StoreHandler | None],
        remote_store: Callable[[], "RemoteStore | None"],
    ) -> None:
        self._node, self._manager, self._settings, self._environment = node, manager, settings, environment
        self._security_log, self._readiness = security_log, readiness
        self._dialer, self._has_secret = dialer, has_secret
        self._handle_coordinator_request = handle_coordinator_request
        self._sdk, self._store_handler, self._remote_store = sdk, store_handler, remote_store
        self.api = self._make_api(metrics, describe)

    def _make_api(self, metrics: Metrics, describe: Callable[[], Awaitable[DescribeNodeResponse]]) -> Api:
        settings, quorum = self._settings, self._node.quorum
        controller = self._controller_client = ControllerClient(
            manager=self._manager,
            machine=self._node.machine,
            channel=self._node.channel,
            wait_applied=quorum.wait_applied,
            timeout_s=settings.request_timeout_ms / 1000,
            changed=self._changed,
        )
        topics = self.topics = TopicsApi(
            controller=controller,
            rng=self._environment.rng,
            default_partitions=settings.num_partitions,
            default_replication_factor=settings.default_replication_factor,
            limit=ReplicaLimit(self._node.node_id, self._node.machine, controller, self._node.budgets.files),
            check_growth=lambda topic, request: self._sdk().check_growth(topic, request),
            may_delete=settings.delete_topic_enable,
        )
        self.audit = self._make_audit(topics)
        metrics.add_gauges(self.audit)
        metadata = MetadataApi(
            manager=self._manager,
            topics=topics,
            quorum=lambda: (quorum.leader_id, quorum.term),
            wait_applied=quorum.wait_applied,
            barrier=self._node.channel.read_index,
            auto_create=settings.auto_create_topics_enable,
            time_bounds=self._environment.clock.bounds,
        )
        producer_ids = ProducerIds(self._environment.rng)
        self._make_coordinators(controller, topics, producer_ids, metrics)
        self.queue_defaults = QueueDefaults(
            self._manager, self.groups, controller, self._settings.group_share_delivery_count_limit
        )
        self.groups_api = self._make_groups_api(topics)
        levels = self._make_levels(controller)
        self.keys = KeysApi(
            self._manager, self._node.storage.key_indexes, self._read_barrier, self.transactions.api.hanging.is_decided
        )
        return Api(
            groups=self.groups_api,
            transactions=self.transactions.api,
            jobs=self.queues.api,
            keys=self.keys,
            security=self._make_security(controller),
            security_log=self._security_log,
            manager=self._manager,
            metadata=metadata,
            topics=topics,
            partitions=PartitionsApi(manager=self._manager, controller=controller),
            directories=LogDirectoriesApi(self._manager, self._node.storage.directory_moves, self._security_log.audit),
            levels=levels,
            trash=self._make_trash_api(controller),
            saved_offsets=SavedOffsetsApi(self._manager, self.groups, self.queues.states, self.transactions.confirm),
            backups=BackupApi(
                manager=self._manager,
                hold=self._node.storage.backup_hold,
                on_backup=self._node.storage.backup_age.backup_completed,
                transactions=self.transactions.coordinator,
                states=self.queues.states,
                read_metadata=levels.read,
                controller=controller,
                store_handler=self._store_handler,
            ),
            mirrors=MirrorApi(
                manager=self._manager,
                controller=controller,
                groups=self.groups_api,
                share_coordinator=self.queues.share_coordinator,
                states=self.queues.states,
            ),
            configs=ConfigsApi(
                manager=self._manager,
                controller=controller,
                settings=settings,
                check_compaction=lambda topic: self._sdk().check_compaction(topic),
            ),
            producer_ids=producer_ids,
            describe=describe,
            memory=self._node.budgets.memory,
            metrics=metrics,
            settings=settings,
        )

    def _make_coordinators(
        self, controller: ControllerClient, topics: TopicsApi, producer_ids: ProducerIds, metrics: Metrics
    ) -> None:
        settings = self._settings
        self.coordinator_client = CoordinatorClient(
            self._manager.local, self._dial_coordinator, self._handle_coordinator_request
        )
        self.queues = ShareComponents(
            manager=self._manager,
            topics=topics,
            settings=settings,
            voters=self._node.founder_count,
            rng=self._environment.rng,
            send=self.coordinator_client.send,
            dead_letter=lambda share_partition, offset: self._sdk().write_dead_letter(share_partition, offset),
            catch_up=self.try_catch_up,
            hold=self._node.storage.backup_hold,
        )
        metrics.add_gauges(self.queues.share_coordinator)
        metrics.registry.register(self.queues.queues.metrics)
        self.groups = make_coordinator(
            self._manager, topics, settings, self._environment.rng, self._node.founder_count, self.queues.states
        )
        metrics.add_gauges(self.groups)
        self.transactions = TransactionComponents(
            self._manager,
            self.groups,
            topics,
            controller,
            producer_ids,
            settings,
            self._node.founder_count,
            self.coordinator_client,
            self._node.storage.backup_hold,
        )
        metrics.add_gauges(self.transactions.coordinator)

    def _make_groups_api(self, topics: TopicsApi) -> GroupsApi:
        return GroupsApi(
            manager=self._manager,
            coordinator=self.groups,
            barrier=self._node.channel.read_index,
            wait_applied=self._node.quorum.wait_applied,
            join=self.transactions.api.join,
            create_topic=partial(topics.create, auto_created=True),
            queue_defaults=self.queue_defaults,
        )

    def _make_audit(self, topics: TopicsApi) -> AuditWriter:
        return AuditWriter(
            self._security_log.audit,
            self._node.node_id,
            has_topic=lambda: self._manager.image.security.mode != "open",
            create_topic=partial(topics.create_internal, CreateTopicRequest(AUDIT_TOPIC, 1, configs=AUDIT_CONFIGS)),
            producer=lambda: self._sdk().producer(),
        )

    def _make_security(self, controller: ControllerClient) -> SecurityApi:
        return SecurityApi(
            manager=self._manager,
            controller=controller,
            has_secret=self._has_secret,
            trial=self._security_log.trial,
            certificates=self._environment.certificates,
            without_tls=self._nodes_without_tls,
            password_length_min=self._settings.password_length_min,
            read_mirror=lambda name: self._sdk().read_mirror(name),
        )

    async def _nodes_without_tls(self) -> list[str]:
        """Return an error message for each other unfenced node that does not accept TLS."""
        others = [each for each in self._manager.image.brokers.values() if each.broker_id != self._node.node_id]
        checks = (self._environment.session.tls_problem(each.host, each.port) for each in others if not each.fenced)
        return [problem for problem in await asyncio.gather(*checks) if problem]

    def _changed(self, body: Body, result: CommandResult | None, before: MetadataImage) -> None:
        """Write the audit log entries for a metadata command that this node has sent to the quorum."""
        for change in changes_of(body, result, before, self._manager.image):
            self._security_log.audit.add(acting.get(), "unknown" if result is None else "done", change)

    def _make_levels(self, controller: ControllerClient) -> FeatureLevelsApi:
        return FeatureLevelsApi(
            manager=self._manager,
            controller_client=controller,
            controller=self._node.controller,
            storage=self._environment.storage,
            directory=Path(self._settings.data),
            term=lambda: self._node.quorum.term,
            run_blocking=self._environment.run_for_logs,
        )

    def _make_trash_api(self, controller: ControllerClient) -> TrashApi:
        async def send(node: BrokerId, request: Request) -> Response | str:
            if node == self._node.node_id:
                return (await self.api.begin(request, memoryview(b"")))[0]
            return await self._sdk().send_or_explain(node, request, TRASH_TIMEOUT_S)

        decide = partial(controller.decide, change_id="")
        cluster = TrashCluster(
            self._manager, send, decide, self._remote_store, lambda: TopicId(new_id(self._environment.rng))
        )
        return TrashApi(cluster, controller, self._node.storage.trash, self._security_log.audit)

    async def _read_barrier(self) -> None:
        """Wait until this node has applied all metadata that was committed before the call. Raises ApiError."""
        try:
            await self._node.quorum.wait_applied(await self._node.channel.read_index(BARRIER_S), BARRIER_S)
        except ControllerUnavailable, TimeoutError:
            problem = "the metadata quorum does not confirm that this node is still the leader"
            raise ApiError(ErrorCode.REQUEST_TIMED_OUT, problem) from None

    async def try_catch_up(self) -> None:
        if not self._readiness.is_isolated:  # or each request would wait in vain
            await self._controller_client.try_catch_up()

    async def _dial_coordinator(self, broker_id: BrokerId) -> RpcChannel[CoordinatorRequest, CoordinatorResponse]:
        broker = self._manager.image.brokers.get(broker_id)
        if broker is None:
            raise LinkLost(f"there is no node {broker_id}")
        stream = await self._dialer.dial(broker.host, broker.port, broker_id, "transaction")
        return RpcChannel(stream, encode, decode_response, f"node {broker_id}")
