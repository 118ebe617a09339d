"""Creates a node's components and connects them, once the node belongs to a cluster."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from ottla.log.directory.directories import DirectoryOwner, LogDirectories
from ottla.log.directory.manager import LogManager, restore_ballast
from ottla.protocol.addresses import Address
from ottla.protocol.history import HistoryPeerRequest
from ottla.protocol.nodes import DescribeNodeResponse
from ottla.raft.controller.log_elections import LogEnd
from ottla.raft.membership.bootstrap import BootstrapResult
from ottla.raft.membership.identity import DowngradeGuard
from ottla.raft.metadata.commands import AutomaticMove, Body, RetireNode
from ottla.raft.metadata.events import PartitionChanged
from ottla.raft.metadata.image import MetadataImage
from ottla.raft.metadata.image_changes import replaced_topics
from ottla.raft.metadata.results import CommandResult
from ottla.raft.peers.handshake import PeerIdentity
from ottla.wire.stream import WebSocketStream

from ..api.backups import StoreHandler
from ..api.security.audited_changes import automatic_change
from ..coordinator.group.member_changes import MemberChange
from ..coordinator.group.tombstone_holds import find_readers
from ..health.disk_work import DiskWork
from ..health.monitor import HealthMonitor
from ..health.stale_metadata import handle_probe
from ..history.rebalances import RebalanceEvents
from ..history.refusals import RefusalEvents
from ..history.timeline import Timeline
from ..http.kafka_metrics import KafkaMetrics
from ..http.sdk_handlers import Dial, LocalNode, Principal, SdkHandlers
from ..metrics.kafka_names import QuorumGauges
from ..metrics.logs import LogLevel
from ..metrics.node_metrics import Metrics
from ..network.node_connections import InternalStreams
from ..peers.controller_channel import LinkLost
from ..peers.coordinator_messages import (
    BacklogsRequest,
    CoordinatorRequest,
    CoordinatorResponse,
    ProbeRequest,
    ReadersRequest,
    SharePeerRequest,
)
from ..progress.backlog import Backlogs
from ..progress.events import ProgressEvents, history_samples
from ..progress.facts import ReaderFacts
from ..progress.metrics import GroupMetrics
from ..progress.monitor import LeaderBacklogs, ProgressMonitor
from ..replication.damaged_replicas import log_ends
from ..replication.mirror_lag import MirrorLag
from ..replication.replica_manager import ReplicaManager
from ..resources.environment import Environment
from ..security.audit import SecurityLog, acting
from ..settings import Settings
from .apis import ApiComponents
from .coordinators import SchemaComponents
from .diagnosis import NodeDiagnosis
from .history_parts import make_recorder
from .quorum import QuorumComponents, grown_topics
from .readiness import Readiness
from .replication import ReplicationComponents
from .storage import StorageComponents

if TYPE_CHECKING:
    from ..http.rest.cluster_metrics import ClusterMetrics
    from ..http.rest.context import NodeContext
    from ..remote.manager import RemoteLogManager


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
        for directory in self.logs.managers:
            directory.time_syncs(metrics.partition_syncs.observe)
        self.manager = self._make_manager()
        self.storage = StorageComponents(
            manager=self.manager,
            logs=self.logs,
            settings=settings,
            environment=environment,
            metrics=metrics,
            audit=security_log.audit,
            execute=self._execute,
            leads_quorum=lambda: self.quorum.is_leader,
            sdk=lambda: self.sdk_handlers,
            send=lambda broker, request: self.apis.coordinator_client.send(broker, request),
        )
        self.replication = ReplicationComponents(
            manager=self.manager,
            logs=self.logs,
            settings=settings,
            metrics=metrics,
            channel=self.channel,
            dialer=self._dialer,
            wait_applied=self.wait_applied,
            sdk=lambda: self.sdk_handlers,
        )
        self.apis = apis = ApiComponents(
            node=self,
            manager=self.manager,
            settings=settings,
            environment=environment,
            metrics=metrics,
            security_log=security_log,
            readiness=self.readiness,
            dialer=self._dialer,
            has_secret=secret is not None,
            describe=describe,
            handle_coordinator_request=self._handle_coordinator_request,
            sdk=lambda: self.sdk_handlers,
            store_handler=lambda: self._store_handler,
            remote_store=lambda: self.remote.store if self.remote else None,
        )
        self.api, self.groups, self.queues, self.transactions = apis.api, apis.groups, apis.queues, apis.transactions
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
            self.apis.topics,
            self.transactions.confirm,
            self.sdk_handlers.ask,
            environment.run_for_schemas,
            self.founder_count,
            security_log.audit,
        )
        self.api.scrub = self.storage.comparison.handle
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
        send = self.apis.coordinator_client.send
        self.health = HealthMonitor(self.manager, self.disk_work, metrics, self._environment.cpu_s, send)
        metrics.registry.register(self.health)
        self.mirror_lag = MirrorLag(self.manager)
        metrics.registry.register(self.mirror_lag)
        self._backlogs = Backlogs(self.manager, self.queues.queues)
        leaders = LeaderBacklogs(self.manager, self._backlogs, send)
        self.progress = ProgressMonitor(
            self.groups,
            self.queues.states,
            lambda: self.manager.image,
            self.apis.groups_api.confirm_coordinator,
            leaders.ask,
            ReaderFacts(self.sdk_handlers.reader_facts, lambda: self.manager.image, self.manager.clock),
            self.manager.clock,
        )
        self.apis.groups_api.progress = self.progress.report
        self.group_metrics = GroupMetrics(self.progress, self.manager.clock)
        metrics.registry.register(self.group_metrics)
        self.kafka_metrics = KafkaMetrics(
            self.manager, self.progress, self._quorum_metrics, self.sdk_handlers, metrics.by_request
        )
        self.api.kafka_metrics = self.kafka_metrics.handle
        self.diagnosis = NodeDiagnosis(self.sdk_handlers, lambda: self.machine.image, self.quorum, self._has_quorum)
        self.api.diagnose = self.diagnosis.handle
        metrics.registry.register(self.diagnosis)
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
            connectors=self.diagnosis.connector_causes,
        )
        self.history.readers = partial(history_samples, self.progress)
        self.progress.on_measured = ProgressEvents(self.timeline, self.manager.clock, self.history.queries.events).note
        self.manager.on_refused = RefusalEvents(self.timeline, self._environment.clock).note
        rebalances = RebalanceEvents(self.timeline, self._environment.clock)

        def note_member(change: MemberChange) -> None:
            rebalances.note(change)
            self.progress.note_member(change)

        self.groups.on_member_change = note_member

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
            self.apis.try_catch_up,
            self._has_quorum,
            self.history.queries,
            self.diagnosis.observer,
        )

    def _has_quorum(self) -> bool:
        return self.quorum.leader_id is not None and not self.readiness.is_isolated

    def _quorum_metrics(self) -> tuple[QuorumGauges, int]:
        quorum = self.quorum
        metrics = QuorumGauges(
            quorum.is_leader, quorum.leader_id, quorum.term, quorum.commit_index, quorum.applied_index
        )
        return metrics, self.unclean_elections

    def _connect(self, on_fatal: Callable[[BaseException], None]) -> None:
        self.manager.on_bug = on_fatal
        self.logs.on_failed = self._directory_failed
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
        restore_ballast(self._environment.storage, Path(self._settings.data), self._settings.disk_ballast_bytes)

    def _make_manager(self) -> ReplicaManager:
        environment, disk_work = self._environment, self.disk_work
        threads = environment.commit_threads
        return ReplicaManager(
            local=self.node_id,
            logs=self.logs,
            clock=self._environment.clock,
            run_blocking=self._environment.run_for_logs,
            lag_s_max=self._settings.replica_lag_time_max_ms / 1000,
            run_for_reads=self._environment.run_for_reads,
            run_for_syncs=disk_work.timed(environment.run_for_syncs or environment.run_for_logs, "sync"),
            commit_threads=threads and (disk_work.timed_commits(threads[0]), disk_work.timed_commits(threads[1])),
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
            # Not the commit index: a deposed leader still reports its own, and the quorum does not fence deletions.
            await self.wait_applied(await self.channel.read_index(None))

        self.remote = self.manager.remote = RemoteLogManager(
            self.manager,
            self._environment,
            self._settings,
            execute=self._execute,
            catch_up=catch_up,
            leads_quorum=lambda: self.quorum.is_leader,
            delete_local=lambda replica: self.storage.log_cleaner.offload(replica.log),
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

    async def _handle_coordinator_request(self, request: CoordinatorRequest) -> CoordinatorResponse:
        if isinstance(request, ProbeRequest):
            return handle_probe(self.manager.image, request)
        if isinstance(request, BacklogsRequest):
            return await self._backlogs.handle(request)
        if isinstance(request, ReadersRequest):
            return await find_readers(self.groups, request)
        if isinstance(request, HistoryPeerRequest):
            return await self.history.queries.handle(request)
        if isinstance(request, SharePeerRequest):
            return await self.queues.handle_broker_request(request)
        return await self.transactions.api.handle_broker_request(request)

    def _log_balanced(self, change: AutomaticMove | RetireNode) -> None:
        super()._log_balanced(change)
        self._security_log.audit.add(acting.get(), "done", automatic_change(change, self.machine.image))

    def _client_dialer(self, who: Principal) -> Dial:
        """Return the function with which this node's SDK client connects to nodes on behalf of the user ``who``."""

        async def dial(address: Address) -> WebSocketStream | None:
            try:
                stream = await self._dialer.dial(*address, None, "client", ping_s=CLIENT_PING_S)
            except LinkLost as lost:
                raise ConnectionError(str(lost)) from lost
            await stream.send_bytes(msgspec.msgpack.encode(who))
            return stream

        return dial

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
        if image.brokers is not before.brokers:
            self.health.brokers_changed()
        if image.group_configs is not before.group_configs or image.site.stage != before.site.stage:
            self.queues.queues.configs_changed()
        if image.topics is not before.topics and changes is None:
            self._forget_deleted_topics(before, image)
        if image.trash is not before.trash:
            self.storage.trash.changed()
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
        self.replication.alter_partition_manager.roles_changed()
        self.groups.roles_changed()
        self.transactions.coordinator.roles_changed()
        self.queues.share_coordinator.roles_changed()
        self.api.new_partitions.roles_changed()

    async def stop(self) -> None:
        """Stop all components that communicate with clients or other nodes."""
        await self.api.trash.stop()
        await self.api.mirrors.expiry.stop()
        await self.storage.disk_monitor.stop()
        await self.storage.directory_balancer.stop()
        await self.progress.stop()
        await self.groups.stop()
        await self.queues.stop()
        await self.apis.keys.stop()
        await self.storage.key_indexes.stop()
        await self.schemas.stop()
        await self.transactions.stop()
        await self.apis.coordinator_client.close()
        await self.manager.stop_syncing()
        await self.diagnosis.close()
        await self.sdk_handlers.close()
        await self.channel.close()
        await self.quorum.stop()
        await self.internal.close()
