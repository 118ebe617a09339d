"""Creates a node's components and connects them, once the node belongs to a cluster."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from ottla.log.directory.directories import DirectoryOwner, LogDirectories
from ottla.log.directory.manager import LogManager, restore_ballast
from ottla.log.model import BrokerId
from ottla.protocol.addresses import Address
from ottla.protocol.admin import CreateTopicRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.features import REPLACED_LOGS_LEVEL, REPLICA_PUSH_LEVEL
from ottla.protocol.history import HistoryPeerRequest
from ottla.protocol.message import AUDIT_TOPIC
from ottla.protocol.nodes import DescribeNodeResponse
from ottla.protocol.requests import Request, Response
from ottla.raft.controller.log_elections import LogEnd
from ottla.raft.membership.bootstrap import BootstrapResult
from ottla.raft.membership.identity import DowngradeGuard
from ottla.raft.metadata.commands import AutomaticMove, Body, RetireNode
from ottla.raft.metadata.events import PartitionChanged
from ottla.raft.metadata.feature_levels import level_to_use
from ottla.raft.metadata.image import MetadataImage
from ottla.raft.metadata.image_changes import replaced_topics
from ottla.raft.metadata.results import CommandResult
from ottla.raft.peers.handshake import PeerIdentity
from ottla.wire.stream import WebSocketStream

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
from ..api.queue_defaults import QueueDefaults
from ..api.saved_offsets import SavedOffsetsApi
from ..api.security.audited_changes import automatic_change, changes_of
from ..api.security.handlers import SecurityApi
from ..api.topics import ReplicaLimit, TopicsApi
from ..api.transactions import ProducerIdManager
from ..api.trash import TrashApi
from ..cleaning.log_cleaner import LogCleaner, LogCleanerSettings
from ..cleaning.removed_replicas import RemovedReplicas
from ..coordinator.runtime import BackupHold
from ..disks.directory_balance import DirectoryBalancer
from ..disks.directory_moves import DirectoryMoves
from ..disks.disk_monitor import DiskMonitor
from ..errors import ApiError
from ..health.disk_work import DiskWork
from ..health.monitor import HealthMonitor
from ..health.stale_metadata import handle_probe
from ..history.rebalances import RebalanceEvents
from ..history.refusals import RefusalEvents
from ..history.timeline import Timeline
from ..http.audit_writer import AuditWriter
from ..http.kafka_metrics import KafkaMetrics
from ..http.sdk_handlers import Dial, LocalNode, Principal, SdkHandlers
from ..keys.key_indexes import KeyIndexes
from ..metrics.kafka_names import QuorumGauges
from ..metrics.logs import LogLevel
from ..metrics.node_metrics import Metrics
from ..network.node_connections import InternalStreams
from ..peers.controller_channel import ControllerUnavailable, LinkLost
from ..peers.coordinator_messages import (
    BacklogsRequest,
    CoordinatorRequest,
    CoordinatorResponse,
    ProbeRequest,
    SharePeerRequest,
    decode_response,
    encode,
)
from ..peers.node_streams import CoordinatorClient, RpcChannel
from ..progress.backlog import Backlogs
from ..progress.events import ProgressEvents, history_samples
from ..progress.metrics import GroupMetrics
from ..progress.monitor import LeaderBacklogs, ProgressMonitor
from ..replication.alter_partition_manager import AlterPartitionManager, OfflineReporter
from ..replication.damaged_replicas import DamagedReplicas, log_ends
from ..replication.mirror_lag import MirrorLag
from ..replication.push_windows import ActiveSenders
from ..replication.replica_fetcher import ReplicaFetcher, ReplicaFetcherManager, ReplicaLink
from ..replication.replica_manager import ReplicaManager
from ..replication.truncation_guard import TruncationGuard
from ..resources.environment import Environment
from ..scrub.replica_comparison import ReplicaComparison
from ..scrub.scrub_steps import ScrubSteps
from ..scrub.scrubber import Scrubber
from ..security.audit import SecurityLog, acting
from ..settings import Settings
from ..trash.keeper import TrashManager
from ..trash.undelete import TrashCluster
from .coordinators import SchemaComponents, ShareComponents, TransactionComponents, make_coordinator
from .history_parts import make_recorder
from .quorum import QuorumComponents, grown_topics
from .readiness import Readiness

if TYPE_CHECKING:
    from ..http.rest.cluster_metrics import ClusterMetrics
    from ..http.rest.context import NodeContext
    from ..remote.manager import RemoteLogManager


# --- components -------------------------------------------------------------------------------------------------------

AUDIT_CONFIGS = {"retention.ms": str(30 * 86_400_000)}
BARRIER_S = 1.0
TRASH_TIMEOUT_S = 15.0
CLIENT_PING_S = 5.0
"""As the SDK's clients do, a node pings another one that is silent for so long."""


class Components(QuorumComponents):
    """All components of a node that has joined its cluster: logs, replicas, coordinators and APIs."""

    def __init__(
        self,
        *,
        settings: Settings,
        environment: Environment,
        formed: BootstrapResult,
        local: PeerIdentity,
        port: int,
        secret: bytes | None,
        metrics: Metrics,
        describe: Callable[[], Awaitable[DescribeNodeResponse]],
        on_fatal: Callable[[BaseException], None],
        downgrade_guard: DowngradeGuard,
        security_log: SecurityLog,
        disk_work: DiskWork,
    ) -> None:
        super().__init__(settings, environment, formed, local, secret, on_fatal, downgrade_guard)
        self._security_log, self.disk_work = security_log, disk_work
        security_log.audit.with_data = settings.audit_data
        self.timeline = Timeline(self.node_id, environment.clock)
        security_log.audit.on_line = self.timeline.add_change
        self.on_directory_failed: Callable[[], None] = lambda: None
        self.on_security: list[Callable[[], None]] = []  # called when users, ACLs, tokens or the mode have changed
        self._log_level = LogLevel(self.node_id, settings.log_level, environment.set_log_level)
        self.readiness = Readiness(
            self.node_id,
            self.machine,
            self.quorum,
            environment.clock,
            lambda: self.channel.accepted_at_s,
            settings.broker_session_timeout_ms / 1000,
            grown_topics(settings),
            lambda: self.health.metadata.is_stale,
        )
        self.logs = self._open_directories(formed)
        self._active_senders = ActiveSenders()
        for directory in self.logs.managers:
            directory.time_syncs(metrics.partition_syncs.observe)
        self.manager = self._make_manager()
        self.directory_moves = DirectoryMoves(self.manager, self.logs, environment.storage, environment.rng)
        self.disk_monitor = DiskMonitor(self.manager, self.logs, environment.storage, environment.run_for_logs)
        self.directory_balancer = DirectoryBalancer(
            self.manager, self.directory_moves, environment.storage, security_log.audit
        )
        self.key_indexes = KeyIndexes(self.manager, environment.storage)
        metrics.add_gauges(self.key_indexes)
        self.scrubber = self._make_scrubber()
        self.scrubber.also_scrub = self.key_indexes.scrub
        self.scrub_steps = ScrubSteps(
            self.manager, self.scrubber, environment.storage, settings.log_cleaner_dedupe_buffer_size
        )
        self.comparison = ReplicaComparison(
            self.manager,
            self.scrubber,
            self.scrub_steps,
            lambda *call: self.sdk_handlers.send_or_explain(*call),
            environment.rng,
        )
        metrics.add_gauges(self.scrub_steps)
        metrics.add_gauges(self.comparison)
        metrics.add_gauges(self.manager.absent)
        self.backup_hold = BackupHold(environment.clock)
        metrics.add_gauges(self.backup_hold)
        self.trash = self._make_trash_manager()
        metrics.add_gauges(self.trash)
        self.log_cleaner = self._make_log_cleaner()
        metrics.add_gauges(self.log_cleaner)
        metrics.add_gauges(self.scrubber)
        metrics.add_gauges(self.manager.loader)
        self.truncation_guard = TruncationGuard(
            lambda: self.manager.image, lambda *call: self.sdk_handlers.ask(*call), self.logs
        )
        metrics.add_gauges(self.truncation_guard)
        self.fetchers = ReplicaFetcherManager(self._make_fetcher)
        self.offline_reporter = OfflineReporter(self.manager, self.channel)
        self.damaged_replicas = DamagedReplicas(self.manager, self.channel, lambda *call: self.sdk_handlers.ask(*call))
        metrics.add_gauges(self.damaged_replicas)
        self.alter_partition_manager = AlterPartitionManager(
            self.manager, self.channel, environment.clock, self.wait_applied
        )
        self.api = self._make_api(metrics, describe)
        self.internal = self._make_internal(metrics)
        own = LocalNode(self.node_id, formed.cluster_id, settings.advertised_address(port))
        transaction_s_max = settings.transaction_max_timeout_ms / 1000
        self.sdk_handlers = SdkHandlers(
            own,
            environment.clock,
            environment.run_for_logs,
            transaction_s_max,
            self._client_dialer,
            self.budgets.files.users_max,
        )
        self._make_reporters(metrics)
        self.schemas = SchemaComponents(
            self.manager,
            self.topics,
            self.transactions.confirm,
            self.sdk_handlers.ask,
            environment.run_for_schemas,
            self.founder_count,
            security_log.audit,
        )
        self.api.scrub = self.comparison.handle
        self.api.schemas = self.schemas.handle
        self.api.connect_records = lambda request: self.sdk_handlers.connect_records(request)
        self.sdk_handlers.known_schema = self.schemas.known.get
        self._metrics: ClusterMetrics | None = None
        self.sdk_handlers.surroundings = partial(self._surroundings, formed.cluster_id)
        self.remote: RemoteLogManager | None = None
        self._store_handler: StoreHandler | None = None
        self._backup_login = own.address, None if secret is None else bytes(secret)
        self._has_remote = asyncio.Event()
        self._add_gauges, self._add_collector = metrics.add_gauges, metrics.registry.register
        if environment.remote_store is not None:
            self._make_remote()
        self._connect(on_fatal)

    def _make_reporters(self, metrics: Metrics) -> None:
        send = self._coordinator_client.send
        self.health = HealthMonitor(self.manager, self.disk_work, metrics, self._environment.cpu_s, send)
        metrics.registry.register(self.health)
        self.mirror_lag = MirrorLag(self.manager)
        metrics.registry.register(self.mirror_lag)
        self._backlogs = Backlogs(self.manager, self.queues.queues)
        leaders = LeaderBacklogs(self.manager, self._backlogs, send, self.sdk_handlers.ask)
        self.progress = ProgressMonitor(
            self.groups,
            self.queues.states,
            lambda: self.manager.image,
            self._groups_api.confirm_coordinator,
            leaders.ask,
            self.manager.clock,
        )
        self._groups_api.progress = self.progress.report
        self.group_metrics = GroupMetrics(self.progress, self.manager.clock)
        metrics.registry.register(self.group_metrics)
        self.kafka_metrics = KafkaMetrics(
            self.manager, self.progress, self._quorum_metrics, self.sdk_handlers, metrics.by_request
        )
        self.api.kafka_metrics = self.kafka_metrics.handle
        self.history = make_recorder(
            settings=self._settings,
            environment=self._environment,
            manager=self.manager,
            logs=self.logs,
            machine=self.machine,
            quorum=self.quorum,
            health=self.health,
            metrics=metrics,
            timeline=self.timeline,
            send=send,
            sdk=self.sdk_handlers,
        )
        self.api.history = self.history.queries
        self.history.readers = partial(history_samples, self.progress)
        self.progress.on_measured = ProgressEvents(self.timeline, self.manager.clock).note
        self.manager.on_refused = RefusalEvents(self.timeline, self._environment.clock).note
        self.groups.on_member_change = RebalanceEvents(self.timeline, self._environment.clock).note

    def _surroundings(self, cluster_id: str) -> "NodeContext":
        from ..http.rest.cluster_metrics import ClusterMetrics
        from ..http.rest.context import NodeContext

        if self._metrics is None:
            self._metrics = ClusterMetrics(self.kafka_metrics.of_cluster, self._environment.clock)
        return NodeContext(
            cluster_id,
            lambda: self.manager.image,
            lambda: frozenset(dict(self.voters.items())),
            self._metrics,
            self._try_catch_up,
            lambda: self.quorum.leader_id is not None and not self.readiness.is_isolated,
            self.history.queries,
        )

    async def _read_barrier(self) -> None:
        """Wait until this node has applied all metadata that was committed before the call. Raises ApiError."""
        try:
            await self.quorum.wait_applied(await self.channel.read_index(BARRIER_S), BARRIER_S)
        except (ControllerUnavailable, TimeoutError):
            problem = "the metadata quorum does not confirm that this node is still the leader"
            raise ApiError(ErrorCode.REQUEST_TIMED_OUT, problem) from None

    async def _try_catch_up(self) -> None:
        if not self.readiness.is_isolated:  # or each request would wait in vain
            await self._controller_client.try_catch_up()

    def _quorum_metrics(self) -> tuple[QuorumGauges, int]:
        quorum = self.quorum
        metrics = QuorumGauges(
            quorum.is_leader, quorum.leader_id, quorum.term, quorum.commit_index, quorum.applied_index
        )
        return metrics, self.unclean_elections

    def _connect(self, on_fatal: Callable[[BaseException], None]) -> None:
        self.manager.on_bug = on_fatal
        self.logs.on_failed = self._directory_failed
        self.manager.suspect = self.scrubber.suspect
        self.manager.fetchers = self.fetchers
        self.manager.on_offline = self.offline_reporter.noticed
        self.manager.on_roles = self._roles_changed

    def _open_directories(self, formed: BootstrapResult) -> LogDirectories:
        settings, environment = self._settings, self._environment
        return LogDirectories.open(
            environment.storage,
            Path(settings.data),
            settings.log_directories,
            DirectoryOwner(formed.cluster_id, formed.node_id),
            environment.clock,
            environment.rng,
            reserve_bytes=settings.disk_reserve_bytes,
            producer_expiration_ms=settings.producer_id_expiration_ms,
            producer_expiration_min_ms=settings.producer_id_expiration_min_ms,
        )

    def restore_ballast(self) -> None:
        """Recreate the ballast file, which reserves disk space, if it is missing and there is room. Blocks."""
        if self.machine.image.feature_level >= REPLACED_LOGS_LEVEL:
            restore_ballast(self._environment.storage, Path(self._settings.data), self._settings.disk_ballast_bytes)

    def _make_manager(self) -> ReplicaManager:
        return ReplicaManager(
            local=self.node_id,
            logs=self.logs,
            clock=self._environment.clock,
            run_blocking=self._environment.run_for_logs,
            lag_s_max=self._settings.replica_lag_time_max_ms / 1000,
            run_for_reads=self._environment.run_for_reads,
            run_for_syncs=self.disk_work.timed(self._environment.run_for_logs, "sync", is_awaited=True),
        )

    async def _execute(self, body: Body) -> CommandResult:
        result, index = await self.channel.submit(body)
        await self.wait_applied(index)
        return result

    def _make_remote(self) -> None:
        """Create the tiered storage manager, which is needed if this node or its cluster has a remote store."""
        from ..remote.manager import RemoteLogManager
        from ..remote.store_api import StoreApi

        async def catch_up() -> None:
            await self.wait_applied(await self.channel.commit_index())

        self.remote = self.manager.remote = RemoteLogManager(
            self.manager,
            self._environment,
            self._settings,
            execute=self._execute,
            catch_up=catch_up,
            leads_quorum=lambda: self.quorum.is_leader,
            delete_local=lambda replica: self.log_cleaner.offload(replica.log),
        )
        self._add_gauges(self.remote)
        self._add_collector(self.remote.store.failures)
        self._store_handler = StoreApi(self.manager, self.remote).handle
        self._has_remote.set()

    async def run_remote(self) -> None:
        await self._has_remote.wait()
        assert self.remote is not None
        await self.remote.run()

    async def run_remote_backups(self) -> None:
        """Write periodic backups to the remote store whenever this node leads the quorum. Runs until cancelled."""
        from ..remote.scheduled_backups import BackupJob, BackupScheduler, run_process

        def job() -> BackupJob:
            peer_tls, certificates = self._environment.peer_tls, self._environment.certificates
            loaded = certificates.now if certificates and peer_tls and peer_tls.context() else None
            return BackupJob(self._settings, *self._backup_login, None if loaded is None else (loaded.uri, loaded.ca))

        assert self.remote is not None
        scheduler = BackupScheduler(
            self.manager,
            self.remote.store,
            self._settings.remote_backup_interval_ms / 1000,
            leads_quorum=lambda: self.quorum.is_leader,
            run_backup=lambda: run_process(job()),
        )
        self._add_gauges(scheduler)
        await scheduler.run()

    def _make_scrubber(self) -> Scrubber:
        environment = self._environment
        return Scrubber(
            replicas=self.manager.replicas.values,
            fail=self.manager.fail,
            storage=environment.storage,
            clock=environment.clock,
            run_blocking=environment.run_for_logs,
            interval_s=self._settings.log_scrub_interval_ms / 1000,
        )

    def _make_trash_manager(self) -> TrashManager:
        return TrashManager(
            self.manager,
            self.logs,
            self._environment.storage,
            execute=self._execute,
            leads_quorum=lambda: self.quorum.is_leader,
            erase=lambda partition_log: self.log_cleaner.erase(partition_log),
        )

    def _make_trash_api(self, controller: ControllerClient) -> TrashApi:
        async def send(node: BrokerId, request: Request) -> Response | str:
            if node == self.node_id:
                return (await self.api.begin(request, memoryview(b"")))[0]
            return await self.sdk_handlers.send_or_explain(node, request, TRASH_TIMEOUT_S)

        decide = partial(controller.decide, change_id="")
        cluster = TrashCluster(self.manager, send, decide, lambda: self.remote.store if self.remote else None)
        return TrashApi(cluster, controller, self.trash, self._security_log.audit)

    def _make_log_cleaner(self) -> LogCleaner:
        settings, environment = self._settings, self._environment
        cleaner_backoff_s = settings.log_cleaner_backoff_ms / 1000
        removed = RemovedReplicas(
            self.manager, self.logs, environment.clock, environment.run_for_logs, cleaner_backoff_s
        )
        return LogCleaner(
            logs=self.logs,
            storage=environment.storage,
            clock=environment.clock,
            rng=environment.rng,
            high_watermark=self.manager.high_watermark_of,
            on_log_start=self.manager.log_start_changed,
            run_blocking=environment.run_for_logs,
            settings=LogCleanerSettings(
                retention_check_s=settings.log_retention_check_interval_ms / 1000,
                cleaner_backoff_s=cleaner_backoff_s,
                dedupe_buffer_bytes=settings.log_cleaner_dedupe_buffer_size,
            ),
            beside=(
                self.scrubber.run,
                self.comparison.run,
                removed.run,
                self.trash.keep_files,
                self.trash.keep_entries,
            ),
            holds_retention=lambda it: self.manager.image.holds_retention(it.topic_id, it.topic_partition.partition),
            to_trash=self.trash.take_segments,
            is_held=self.scrub_steps.holds,
            fork_of=self.manager.fork_of,
            must_rest=lambda: self.backup_hold.keeps,
            free_space=self.logs.free_ballast,
            loader=self.manager.loader,
            others=self.manager.absent,
        )

    def _make_internal(self, metrics: Metrics) -> InternalStreams:
        return InternalStreams(
            local=self._local,
            secret=self._secret,
            rng=self._environment.rng,
            directories=self._known_directories,
            # a recovered quorum may not know nodes that joined shortly before
            admits_others=self.generation.number > 0,
            controller=self.controller,
            manager=self.manager,
            metrics=metrics,
            handshake_s=self._settings.handshake_timeout_ms / 1000,
            cluster_level=self.cluster_level,
            handle_coordinator_request=self._handle_coordinator_request,
        )

    def _known_directories(self) -> dict[int, str]:
        """Return the id of the data directory of each node, by node id."""
        image = self.machine.image
        voters = {number: voter.directory_id for number, voter in self.voters.items() if voter.directory_id is not None}
        members = {int(broker_id): broker.directory_id for broker_id, broker in image.brokers.items()}
        return {**members, **{int(node_id): home for home, node_id in image.node_ids.items()}, **voters}

    def _make_api(self, metrics: Metrics, describe: Callable[[], Awaitable[DescribeNodeResponse]]) -> Api:
        settings, quorum = self._settings, self.quorum
        controller = self._controller_client = ControllerClient(
            manager=self.manager,
            machine=self.machine,
            channel=self.channel,
            wait_applied=quorum.wait_applied,
            timeout_s=settings.request_timeout_ms / 1000,
            changed=self._changed,
        )
        topics = self.topics = TopicsApi(
            controller=controller,
            rng=self._environment.rng,
            default_partitions=settings.num_partitions,
            default_replication_factor=settings.default_replication_factor,
            limit=ReplicaLimit(self.node_id, self.machine, controller, self.budgets.files),
            may_delete=settings.delete_topic_enable,
        )
        self.audit = self._make_audit(topics)
        metrics.add_gauges(self.audit)
        metadata = MetadataApi(
            manager=self.manager,
            topics=topics,
            quorum=lambda: (quorum.leader_id, quorum.term),
            wait_applied=quorum.wait_applied,
            barrier=self.channel.read_index,
            auto_create=settings.auto_create_topics_enable,
            time_bounds=self._environment.clock.bounds,
        )
        producer_ids = ProducerIdManager(self.channel, settings.request_timeout_ms / 1000)
        self._make_coordinators(controller, topics, producer_ids, metrics)
        self.queue_defaults = QueueDefaults(self.manager, self.groups, controller)
        self._groups_api = self._make_groups_api(topics)
        levels = self._make_levels(controller)
        self.keys = KeysApi(
            self.manager, self.key_indexes, self._read_barrier, self.transactions.api.hanging.is_decided
        )
        return Api(
            groups=self._groups_api,
            transactions=self.transactions.api,
            jobs=self.queues.api,
            keys=self.keys,
            security=self._make_security(controller),
            security_log=self._security_log,
            manager=self.manager,
            metadata=metadata,
            topics=topics,
            partitions=PartitionsApi(manager=self.manager, controller=controller),
            directories=LogDirectoriesApi(self.manager, self.directory_moves, self._security_log.audit),
            levels=levels,
            trash=self._make_trash_api(controller),
            saved_offsets=SavedOffsetsApi(self.manager, self.groups, self.queues.states, self.transactions.confirm),
            backups=BackupApi(
                manager=self.manager,
                hold=self.backup_hold,
                transactions=self.transactions.coordinator,
                states=self.queues.states,
                read_metadata=levels.read,
                controller=controller,
                store_handler=lambda: self._store_handler,
            ),
            mirrors=MirrorApi(
                manager=self.manager,
                controller=controller,
                groups=self._groups_api,
                share_coordinator=self.queues.share_coordinator,
                states=self.queues.states,
            ),
            configs=ConfigsApi(manager=self.manager, controller=controller, settings=settings),
            producer_ids=producer_ids,
            describe=describe,
            memory=self.budgets.memory,
            metrics=metrics,
            settings=settings,
        )

    def _make_coordinators(
        self, controller: ControllerClient, topics: TopicsApi, producer_ids: ProducerIdManager, metrics: Metrics
    ) -> None:
        settings = self._settings
        self._coordinator_client = CoordinatorClient(
            self.manager.local, self._dial_coordinator, self._handle_coordinator_request
        )
        self.queues = ShareComponents(
            manager=self.manager,
            topics=topics,
            settings=settings,
            voters=self.founder_count,
            rng=self._environment.rng,
            send=self._coordinator_client.send,
            dead_letter=lambda share_partition, offset: self.sdk_handlers.write_dead_letter(share_partition, offset),
            catch_up=self._try_catch_up,
            hold=self.backup_hold,
        )
        metrics.add_gauges(self.queues.share_coordinator)
        metrics.registry.register(self.queues.queues.metrics)
        self.groups = make_coordinator(
            self.manager, topics, settings, self._environment.rng, self.founder_count, self.queues.states
        )
        metrics.add_gauges(self.groups)
        self.transactions = TransactionComponents(
            self.manager,
            self.groups,
            topics,
            controller,
            producer_ids,
            settings,
            self.founder_count,
            self._coordinator_client,
            self.backup_hold,
        )
        metrics.add_gauges(self.transactions.coordinator)

    async def _handle_coordinator_request(self, request: CoordinatorRequest) -> CoordinatorResponse:
        if isinstance(request, ProbeRequest):
            return handle_probe(self.manager.image, request)
        if isinstance(request, BacklogsRequest):
            return await self._backlogs.handle(request)
        if isinstance(request, HistoryPeerRequest):
            return await self.history.queries.handle(request)
        if isinstance(request, SharePeerRequest):
            return await self.queues.handle_broker_request(request)
        return await self.transactions.api.handle_broker_request(request)

    def _make_groups_api(self, topics: TopicsApi) -> GroupsApi:
        return GroupsApi(
            manager=self.manager,
            coordinator=self.groups,
            barrier=self.channel.read_index,
            wait_applied=self.quorum.wait_applied,
            join=self.transactions.api.join,
            create_topic=partial(topics.create, auto_created=True),
            queue_defaults=self.queue_defaults,
        )

    def _make_audit(self, topics: TopicsApi) -> AuditWriter:
        return AuditWriter(
            self._security_log.audit,
            self.node_id,
            has_topic=lambda: self.manager.image.security.mode != "open",
            create_topic=partial(topics.create_internal, CreateTopicRequest(AUDIT_TOPIC, 1, configs=AUDIT_CONFIGS)),
            producer=lambda: self.sdk_handlers.producer(),
        )

    def _make_security(self, controller: ControllerClient) -> SecurityApi:
        return SecurityApi(
            manager=self.manager,
            controller=controller,
            has_secret=self._secret is not None,
            trial=self._security_log.trial,
            certificates=self._environment.certificates,
            without_tls=self._nodes_without_tls,
            password_length_min=self._settings.password_length_min,
        )

    async def _nodes_without_tls(self) -> list[str]:
        """Return an error message for each other unfenced node that does not accept TLS."""
        others = [each for each in self.manager.image.brokers.values() if each.broker_id != self.node_id]
        checks = (self._environment.session.tls_problem(each.host, each.port) for each in others if not each.fenced)
        return [problem for problem in await asyncio.gather(*checks) if problem]

    def _changed(self, body: Body, result: CommandResult | None, before: MetadataImage) -> None:
        """Write the audit log entries for a metadata command that this node has sent to the quorum."""
        for change in changes_of(body, result, before, self.manager.image):
            self._security_log.audit.add(acting.get(), "unknown" if result is None else "done", change)

    def _log_balanced(self, change: AutomaticMove | RetireNode) -> None:
        super()._log_balanced(change)
        self._security_log.audit.changed(*automatic_change(change, self.machine.image))

    def _make_levels(self, controller: ControllerClient) -> FeatureLevelsApi:
        return FeatureLevelsApi(
            manager=self.manager,
            controller_client=controller,
            controller=self.controller,
            storage=self._environment.storage,
            directory=Path(self._settings.data),
            term=lambda: self.quorum.term,
            run_blocking=self._environment.run_for_logs,
        )

    async def _dial_coordinator(self, broker_id: BrokerId) -> RpcChannel[CoordinatorRequest, CoordinatorResponse]:
        broker = self.manager.image.brokers.get(broker_id)
        if broker is None:
            raise LinkLost(f"there is no node {broker_id}")
        stream = await self._dialer.dial(broker.host, broker.port, broker_id, "transaction")
        return RpcChannel(stream, encode, decode_response, f"node {broker_id}")

    def _client_dialer(self, who: Principal) -> Dial:
        """Return the function with which this node's SDK client connects to nodes on behalf of the user ``who``."""

        async def dial(address: Address) -> WebSocketStream | None:
            if level_to_use(self.manager.image) < 2:
                return None  # older releases do not know such streams, and check nothing
            try:
                stream = await self._dialer.dial(*address, None, "client", ping_s=CLIENT_PING_S)
            except LinkLost as lost:
                raise ConnectionError(str(lost)) from lost
            await stream.send_bytes(msgspec.msgpack.encode(who))
            return stream

        return dial

    def _make_fetcher(self, leader: BrokerId) -> ReplicaFetcher:
        async def connect_replica() -> ReplicaLink:
            broker = self.manager.image.brokers[leader]
            short = level_to_use(self.manager.image) >= 2
            stream = await self._dialer.dial(broker.host, broker.port, leader, "replica")
            return ReplicaLink(stream, self._dialer.frame_max, short=short)

        return ReplicaFetcher(
            leader,
            connect_replica,
            clock=self.manager.clock,
            wait_s_max=self._settings.replica_fetch_wait_max_ms / 1000,
            partition_bytes_max=self._settings.replica_fetch_bytes,
            on_bug=self.manager.on_bug,
            follower_throttle=self.manager.follower_throttle,
            absent=self.manager.absent,
            guard=self.truncation_guard,
            disk=self.logs,
            accepts_pushes=lambda: level_to_use(self.manager.image) >= REPLICA_PUSH_LEVEL,
            senders=self._active_senders,
        )

    def _directory_failed(self, failed: LogManager) -> None:
        """Take the replicas of one failed log directory out of service. The node's other directories continue."""
        assert failed.failed is not None
        self.manager.fail_directory(failed.path, failed.failed)
        self.history.events.directory_failed(failed.path, failed.failed)
        self.on_directory_failed()

    def _take(self, image: MetadataImage, changes: Sequence[PartitionChanged] | None = None) -> None:
        before = self.manager.image
        if self.remote is None and image.remote.store_id:
            self._make_remote()
        self.manager.apply_image(image, changes)
        self.readiness.follow(before, image, self.manager.offline)
        self.history.events.follow(before, image)
        self._roles_changed()
        if image.brokers is not before.brokers or image.open_level != before.open_level:
            self.health.brokers_changed()
        if image.group_configs is not before.group_configs or image.site.stage != before.site.stage:
            self.queues.queues.configs_changed()
        if image.topics is not before.topics and changes is None:
            self._forget_deleted_topics(before, image)
        if image.trash is not before.trash:
            self.trash.changed()
        self.api.mirrors.expiry.follow(image.site)
        self.api.meter.change(image.quotas)
        if image.security is not before.security:
            self._security_log.mode_is(image.security.shown_mode)
            self.api.polls.respond_now()  # a waiting reader may have lost its permission
            for on_done in self.on_security:
                on_done()
        self._log_level.follow(image)

    def _forget_deleted_topics(self, before: MetadataImage, image: MetadataImage) -> None:
        if deleted := {before.topics[name].topic_id for name in replaced_topics(before.topics, image.topics)}:
            self.queues.queues.topics_deleted()
            self.api.reads.sessions.release_replicas(deleted)

    def _log_ends(self) -> list[LogEnd]:
        return log_ends(self.manager)

    def _roles_changed(self) -> None:
        self.alter_partition_manager.roles_changed()
        self.groups.roles_changed()
        self.transactions.coordinator.roles_changed()
        self.queues.share_coordinator.roles_changed()
        self.api.new_partitions.roles_changed()

    async def stop(self) -> None:
        """Stop all components that communicate with clients or other nodes."""
        await self.api.trash.stop()
        await self.api.mirrors.expiry.stop()
        await self.disk_monitor.stop()
        await self.directory_balancer.stop()
        await self.progress.stop()
        await self.groups.stop()
        await self.queues.stop()
        await self.keys.stop()
        await self.key_indexes.stop()
        await self.schemas.stop()
        await self.transactions.stop()
        await self._coordinator_client.close()
        await self.manager.stop_syncing()
        await self.sdk_handlers.close()
        await self.channel.close()
        await self.quorum.stop()
        await self.internal.close()
