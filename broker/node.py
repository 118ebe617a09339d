"""One node of the cluster, from its start and bootstrap to its stop (docs/internals/architecture.md)."""

import asyncio
import contextlib
import errno
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import aiohttp
import structlog

from ottla.common.clock import Clock, SystemClock
from ottla.common.cluster_clock import ClusterClock
from ottla.common.errors import OttlaError
from ottla.common.randomness import RandomSource, SystemRandomSource, new_id
from ottla.common.tasks import cancel_and_wait, wait_at_most
from ottla.log.environment.storage import Storage
from ottla.log.errors import CorruptCheckpoint, LogError, StorageFull
from ottla.protocol.addresses import Address
from ottla.protocol.nodes import TlsDescription
from ottla.raft.consensus.snapshot import SnapshotDamaged
from ottla.raft.consensus.wal_format import WalDamaged
from ottla.raft.membership.bootstrap import BootstrapHandler, BootstrapRefused, BootstrapResult, form
from ottla.raft.membership.generations import GenerationWatch
from ottla.raft.membership.identity import DowngradeGuard
from ottla.raft.membership.joining import JoinHandler
from ottla.raft.membership.unsafe_recovery import RecoveryHandler
from ottla.raft.metadata.image import HTTP_EXTERNAL, Listener, Security
from ottla.raft.peers.handshake import PeerIdentity
from ottla.raft.peers.identity import Generation
from ottla.raft.peers.session import PeerSession

from .diagnosis.advice import SECURE_REMEDY
from .health.disk_work import DiskWork
from .http_server import HttpServer
from .kafka.listener import KafkaListener, open_kafka
from .metrics.node_metrics import ClusterCollector, ExpiryCollector, Metrics, timing_syncs
from .peers.node_ids import NodeIds
from .resources.environment import Environment, Executors
from .resources.file_budget import LIMIT_MAX, Budgets, FileBudget
from .resources.memory_budget import MemoryBudget
from .security.audit import SecurityLog
from .security.http_logins import HttpLogins
from .security.issuer.tokens import issued_tokens
from .security.remembered_mode import RememberedMode
from .server.components import Components
from .server.installation import InstallationWatch
from .server.legacy import raise_level, seal_directory
from .server.metadata_catch_up import catch_up
from .server.node_certificate import NodeCertificate
from .server.node_report import NodeReporter
from .server.registration import RunRegistration
from .server.second_cluster import leave_second_cluster, watch_for_original
from .server.secured_start import SecuredStart, unprotected_listeners
from .server.shutdown import ControlledShutdown, checkpoint_forever
from .server.startup import (
    NodeStopped,
    RestartRequired,
    check_quorum_files,
    check_secrets_are_hidden,
    free_space,
    lock_directory,
    make_bootstrap_handler,
    read_secret,
    wait_for_space,
)
from .server.unsafe_recovery import UnsafeRecovery
from .settings import Settings, is_loopback, option_of
from .tls.between_nodes import TlsBetweenNodes
from .tls.certificates import Certificates

if TYPE_CHECKING:
    from ottla.objects.store import RemoteStore

log = structlog.get_logger(__name__)

APPLY_WAIT_S = 5.0
"""How long a stopping node waits for logs that are being opened or set aside."""
FOUNDING_DELAY_S = 2.0
"""How long a node on a network waits before it founds a cluster, so that an existing cluster's leader can find it.
A leader queries silent members every second."""


class CannotListen(NodeStopped):
    """An HTTP port cannot be opened. ``setting`` is the field of ``Settings`` that has the port's address."""

    setting = "http"


class Node:
    """One node of the cluster.

    ``start`` returns when the node is ready. ``stop`` drains it by default. ``failed`` resolves if the node must stop
    by itself. ``files_max`` is the process's limit of open files. ``remote_store`` replaces the one in the settings.
    """

    def __init__(
        self,
        settings: Settings,
        *,
        version: str,
        why_interpreted: str | None = None,
        installation: InstallationWatch | None = None,
        storage: Storage | None = None,
        clock: Clock | None = None,
        rng: RandomSource | None = None,
        report: Callable[[str], None] = lambda line: None,
        set_log_level: Callable[[str], None] = lambda level: None,
        can_use_tls: bool = True,
        files_max: int = LIMIT_MAX,
        remote_store: "RemoteStore | None" = None,
        workers: Executors | None = None,
    ) -> None:
        self.settings = settings
        self.clock = ClusterClock(clock or SystemClock(), settings.clock_jump_grace_ms / 1000)
        self.budgets = Budgets(MemoryBudget(settings.inflight_bytes_max), FileBudget(self.clock, files_max))
        self.storage = storage or self.budgets.files.storage
        self.rng = rng or SystemRandomSource()
        self.path = Path(settings.data)
        self.state = "starting"
        # Each request reads this clock several times, so SystemClock's extra call is avoided.
        self.metrics = Metrics(time.monotonic if clock is None else clock.monotonic, settings.request_slow_ms)
        self.metrics.registry.register(self.budgets.memory)
        self.metrics.registry.register(self.budgets.files)
        self.port = 0
        self.external_http: Address | None = None  # the advertised address of the external HTTP listener
        self.components: Components | None = None
        self.report: NodeReporter | None = None
        self.version = version
        self._why_interpreted = why_interpreted  # an argument, so that simulated messages are equal in both forms
        self._installation = installation
        self.failed: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        self._report = report
        self._set_log_level = set_log_level
        self._incarnation = new_id(self.rng)
        self._stack = contextlib.ExitStack()
        self._tasks: list[asyncio.Task[None]] = []
        self._workers = workers or Executors()
        self._remote_store = remote_store
        self.certificates = Certificates() if can_use_tls else None
        self._peer_tls: TlsBetweenNodes | None = None
        self._certificate: NodeCertificate | None = None
        self._started_s = self.clock.monotonic()
        self._security_log = SecurityLog(self.clock)
        self._run: RunRegistration | None = None
        self._session: aiohttp.ClientSession | None = None
        self._http: HttpServer | None = None
        self._kafka: KafkaListener | None = None
        self._remembering: asyncio.Future[None] | None = None  # the last write of the mode

    @property
    def kafka_port(self) -> int | None:
        return None if self._kafka is None else self._kafka.port

    @property
    def external_kafka(self) -> Address | None:
        """The advertised address of the external Kafka listener, or None if there is none."""
        external = None if self._kafka is None else self._kafka.external
        return None if external is None else Address(external.host, external.port)

    @property
    def ready(self) -> bool:
        return self.state in ("ready", "draining")

    @property
    def reported_state(self) -> str:
        """The state for operators and load balancers. A node that is ``isolated`` still serves clients."""
        is_isolated = self.state == "ready" and self.components is not None and self.components.readiness.is_isolated
        return "isolated" if is_isolated else self.state

    # --- Start --------------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Start the node and wait until it is ready. Raises OttlaError with a code if it cannot start."""
        secret = read_secret(self.settings, self.storage)
        self._open_remote_store()
        directory = lock_directory(self._stack, self.path, self.storage, self.rng)
        free_space(self.settings, self.storage)
        original = leave_second_cluster(directory, self.settings)
        is_new = directory.identity.state == "forming"
        handler = make_bootstrap_handler(self.settings, directory, secret, self.rng, original)
        joining = JoinHandler(secret)
        recovery = RecoveryHandler(secret, self.rng)
        mode = RememberedMode(self.storage, self.path, self._security)
        if mode.is_on and secret is None:
            raise NodeStopped(
                "The cluster serves only clients that log in, but this node has no secret.",
                code="OTTLA-SECRET-MISSING",
                hint="Start it with the cluster's --secret-file FILE.",
            )
        check_secrets_are_hidden(self.settings, is_on=mode.is_on)
        secured = SecuredStart(self.settings, directory, secret, mode)
        handler.wants_secured, handler.check_founder = secured.is_wanted, secured.check_founder
        handler.requires_login = lambda: mode.security().is_on
        if self.certificates is not None:
            self._certificate = NodeCertificate(self.certificates, self.settings, secret, self.clock)
            self._peer_tls = TlsBetweenNodes(self.certificates, mode.security, secret)
            await self._certificate.begin(directory.identity, mode.security())
        issued = issued_tokens(self.settings, self.clock, self._security_log.hashing.run)
        logins = HttpLogins(mode.security, secret, self.clock, self.rng, self._security_log, issued, mode.has_users)
        self._http = HttpServer(self, self.settings, self.metrics, self.budgets, handler, joining, recovery, logins)
        await self._open_ports(self._http)
        self._session = aiohttp.ClientSession(
            timeout=aiohttp.ClientTimeout(total=None), connector=aiohttp.TCPConnector(limit=0)
        )
        if self._installation is not None:
            self.metrics.add_gauges(self._installation)
            self._spawn(self._installation.run(), "installation")
        self.state = "forming"
        formed = await self._form(handler, self._session)
        structlog.contextvars.bind_contextvars(node=formed.node_id)
        await seal_directory(handler, self._session, self.settings.log_directories, self._workers.run_for_raft)
        await secured.formed(self._workers.run_for_logs, requires_login=handler.others_require_login)
        if self._certificate is not None:
            await self._certificate.begin(directory.identity, mode.security())
        self.state = "recovering"
        local = PeerIdentity(
            node_id=formed.node_id,
            cluster_id=formed.name,
            directory_id=directory.identity.directory_id,
            incarnation=self._incarnation,
            host=self.settings.advertised_host,
            port=self.port,
        )
        await self._workers.run_for_raft(partial(check_quorum_files, directory, formed))
        downgrade_guard = DowngradeGuard(directory, self._workers.run_for_raft)
        components = await self._start_raft(formed, local, secret, self._session, downgrade_guard)
        self._share_quorum(handler, components, self._session)
        recovering = UnsafeRecovery(components, local, handler, self._session, self._workers, self.rng, self._fail)
        recovery.look, recovery.begin = recovering.look, recovering.begin
        self._spawn(self._watch_generation(handler, components, self._session).run(), "generation")
        self._spawn(components.controller.run(), "controller")
        self._spawn(downgrade_guard.run(), "downgrade-guard")
        self._spawn(components.watch_membership(), "quorum-seat")  # the quorum may have removed this node meanwhile
        self._watch_for_original(handler, components, self._session, is_new)
        await catch_up(components, self._report)
        await raise_level(components, handler, self._session, partial(catch_up, components, self._report))
        components.clock_watch.begin()
        self._spawn(components.clock_watch.run(), "clock")
        await secured.add_admin(components, self.rng, self._workers.run_for_logs)
        run = self._run = RunRegistration(components, local, self.settings, self.storage, self._workers.run_for_logs)
        unclean = await run.recover()
        self.state = "registering"
        run.on_directory_failed = lambda: self._spawn(run.note_directory_failed(), "record")
        await run.register(self.port, self._listeners(), unclean)
        joining.assign = NodeIds(components.channel, formed).assign
        self._serve(components, run)
        await self._until_unfenced(components)
        await run.elect_returned()
        if self._kafka is not None:
            self._kafka.serve(components, self.settings, secret, self.clock, self.rng, issued)
        if self._certificate is not None:
            await self._certificate.begin(directory.identity, components.manager.image.security)
        await self._become_ready(components, self._http, mode)
        log.info("node.ready", seconds=round(self.clock.monotonic() - self._started_s, 3))

    def _open_remote_store(self) -> None:
        if self._remote_store is None and self.settings.remote_storage_url is not None:
            from .remote.store_client import open_store

            self._remote_store = open_store(self._stack, self.settings, self.storage, self.clock, self.rng)

    async def _open_ports(self, http: HttpServer) -> None:
        self.port = await self._listen(http.open, self.settings.http_address, "http")
        if (address := self.settings.schemas_address) is not None:
            await self._listen(http.open_registry, address, "schemas_http")
        if (address := self.settings.http_external_address) is not None:
            port = await self._listen(http.open_external, address, "http_external_listen")
            self.external_http = Address(*self.settings.advertised_external_http(port))
        self._kafka = await open_kafka(self.settings, self.metrics, self.budgets)
        self.budgets.files.warn_if_low(self.settings.connections_max)
        if self.certificates is not None:
            self.certificates.when_ready(self._accept_tls)

    def _listeners(self) -> list[Listener]:
        """Return the Kafka and external HTTP listeners, which this node registers besides its main HTTP address."""
        listeners = [] if self._kafka is None else [*self._kafka.listeners]
        if self.external_http is not None:
            listeners.append(Listener(HTTP_EXTERNAL, self.external_http.port, self.external_http.host))
        return listeners

    async def _become_ready(self, components: Components, http: HttpServer, mode: RememberedMode) -> None:
        """Mark the node as ready, and subscribe to later changes of users, permissions and the security mode."""
        components.on_security.append(http.security_changed)
        components.api.clients.ports.append(http.connections)
        components.readiness.begin(is_sole_founder=components.founder_count == components.node_id == 1)
        self.state = "ready"
        if listeners := self._unprotected():
            problem = "The cluster is open: every client that reaches this node may do everything."
            log.warning("security.open", listeners=",".join(listeners), problem=problem, hint=SECURE_REMEDY)
        await self._workers.run_for_logs(mode.follow)
        components.on_security.append(lambda: self._remember(mode))
        if self.certificates is not None:
            self._spawn(self.certificates.run(), "certificates")
            self._follow_mode()
            components.on_security.append(self._follow_mode)

    def _unprotected(self) -> tuple[str, ...]:
        security = self._security()
        return () if security is None else unprotected_listeners(self.settings, security)

    def _accept_tls(self) -> None:
        assert self.certificates is not None
        assert self._http is not None
        self._http.accept_tls(self.certificates.context)
        if self._kafka is not None:
            self._kafka.server.accept_tls(self.certificates.kafka_context)

    def _describe_tls(self) -> TlsDescription | None:
        if self._certificate is None or self.components is None or self._http is None:
            return None
        kafka = [] if self._kafka is None else self._kafka.server.plain_clients()
        return self._certificate.describe(self.components.manager.image, [*self._http.plain_clients(), *kafka])

    def _certificate_expires_ms(self) -> int | None:
        loaded = None if self.certificates is None else self.certificates.now
        return None if loaded is None else loaded.expires_ms

    def _follow_mode(self) -> None:
        assert self._certificate is not None
        assert self.components is not None
        self._certificate.follow(self.components.manager.image.security)

    def _security(self) -> Security | None:
        """Return the newest security metadata, or None while this node is still catching up after its start."""
        if self.components is None or self.state in ("starting", "forming", "recovering"):
            return None
        return self.components.manager.image.security

    def _remember(self, mode: RememberedMode) -> None:
        self._remembering = asyncio.ensure_future(self._workers.run_for_logs(mode.follow))

    async def _listen(
        self, open_port: Callable[[str, int], Awaitable[int]], address: tuple[str, int], setting: str
    ) -> int:
        host, port = address
        try:
            return await open_port(host, port)
        except OSError as error:
            failure = CannotListen(
                f"The node cannot listen on {host}:{port}: {error.strerror or error}.",
                code="OTTLA-PORT-IN-USE" if error.errno == errno.EADDRINUSE else "OTTLA-CANNOT-LISTEN",
                hint=f"Use {option_of(setting)}HOST:PORT, or stop the process that uses the port.",
            )
            failure.setting = setting
            raise failure from error

    async def _form(self, handler: BootstrapHandler, session: aiohttp.ClientSession) -> BootstrapResult:
        may_be_member = handler.secret is not None or len(handler.local.join) <= 1
        is_deployed = may_be_member and not is_loopback(self.settings.advertised_host)
        try:
            return await form(
                handler,
                host=self.settings.advertised_host,
                port=self.port,
                session=session,
                run_blocking=self._workers.run_for_raft,
                report=lambda line: self._report(f"OTTLA-FORMING: {line}"),
                founding_delay_s=FOUNDING_DELAY_S if is_deployed else 0.0,
            )
        except BootstrapRefused as refused:
            raise NodeStopped(refused.message, code=refused.code) from refused

    async def _start_raft(
        self,
        formed: BootstrapResult,
        local: PeerIdentity,
        secret: bytes | None,
        session: aiohttp.ClientSession,
        downgrade_guard: DowngradeGuard,
    ) -> Components:
        known = formed.voter
        if known is not None and len(formed.voters) > 1 and known.port != self.port:
            self._report(
                f"OTTLA-ADDRESS-CHANGED: the cluster knows this node as {known.address}, but it listens on port "
                f"{self.port}. The other nodes must be able to reach that port."
            )
        try:
            components = self._assemble(formed, local, secret, session, downgrade_guard)
            await components.quorum.start()
        except (WalDamaged, SnapshotDamaged) as damage:
            raise NodeStopped(damage.message, code=damage.code) from damage
        except CorruptCheckpoint as damage:
            raise NodeStopped(f"{damage}.", code="OTTLA-CHECKPOINT-DAMAGED") from damage
        except StorageFull as error:
            await wait_for_space(self.settings, self.storage, error)
            raise RestartRequired("the disk has more free space now", code="OTTLA-LOG-DIRECTORY") from error
        except LogError as error:  # a directory belongs to another node, or none works
            raise NodeStopped(f"{error}.", code="OTTLA-LOG-DIRECTORY") from error
        return components

    def _share_quorum(self, handler: BootstrapHandler, components: Components, session: aiohttp.ClientSession) -> None:
        components.on_voters.append(handler.learn_voters)
        if components.known_voters is not None:  # a snapshot may have had newer ones than the file
            handler.learn_voters(components.known_voters)
        components.find_voters = partial(handler.find_voters, session)
        handler.members = components.members

    def _watch_for_original(
        self, handler: BootstrapHandler, components: Components, session: aiohttp.ClientSession, is_new: bool
    ) -> None:
        def knows_its_data() -> bool:  # a new node need not catch up: its second cluster may have lost its quorum
            return is_new or self.state != "recovering"

        if self.settings.http_address[1]:  # a port that the system has chosen is no member's address, except by chance
            run_blocking = self._workers.run_for_raft
            work = watch_for_original(handler, session, components, knows_its_data, run_blocking, self._fail)
            self._spawn(work, "second-cluster")

    def _watch_generation(
        self, handler: BootstrapHandler, components: Components, session: aiohttp.ClientSession
    ) -> GenerationWatch:
        def follow(generation: Generation) -> None:
            self._fail(RestartRequired(f"this node follows generation {generation} of the quorum now"))

        async def probe_peers() -> None:
            components.quorum.found(await handler.locate(session, components.quorum.voters, components.members()))

        watch = GenerationWatch(
            handler.directory,
            handler.known,
            self._workers.run_for_raft,
            query_all=probe_peers,
            notify=lambda addresses: handler.query_nodes(session, addresses),
            silent=components.silent_members,
            has_leader=lambda: components.quorum.leader_id is not None,
            followed=follow,
        )
        components.refused = watch.refused
        return watch

    def _assemble(
        self,
        formed: BootstrapResult,
        local: PeerIdentity,
        secret: bytes | None,
        session: aiohttp.ClientSession,
        downgrade_guard: DowngradeGuard,
    ) -> Components:
        disk_work, run_for_raft = DiskWork(self.clock), self._workers.run_for_raft
        environment = Environment(
            self.storage,
            self.clock,
            self.rng,
            PeerSession(session, self._peer_tls),
            timing_syncs(
                run_for_raft,
                disk_work.timed(run_for_raft, "sync", is_awaited=True),
                self.clock,
                self.metrics.quorum_syncs,
            ),
            self._workers.run_for_logs,
            self._workers.run_for_schemas,
            self.budgets,
            self._set_log_level,
            self.certificates,
            self._peer_tls,
            disk_work.timed(self._workers.run_for_reads, "read"),
            self._remote_store,
            self._workers.run_for_uploads,
            time.process_time,
            self._workers.run_for_history,
            self._workers.run_for_syncs,
            (self._workers.segments.submit, self._workers.journals.submit),
        )
        self.components = components = Components(
            settings=self.settings,
            environment=environment,
            formed=formed,
            local=local,
            port=self.port,
            secret=secret,
            metrics=self.metrics,
            describe=lambda: report.describe(self.reported_state),
            on_fatal=self._fail,
            downgrade_guard=downgrade_guard,
            security_log=self._security_log,
            disk_work=disk_work,
        )
        self.report = report = NodeReporter(
            components,
            storage=self.storage,
            clock=self.clock,
            path=self.path,
            version=self.version,
            why_interpreted=self._why_interpreted,
            # The further processes of a machine are not eligible, and join the first one.
            founds_alone=self.settings.quorum_eligible
            and {*self.settings.join_addresses} <= {(local.host, local.port)},
            installation=self._installation,
            describe_tls=self._describe_tls,
            unprotected=self._unprotected,
        )
        self.metrics.add_gauges(report)
        self.metrics.add_gauges(components.clock_watch)
        self.metrics.registry.register(ClusterCollector(report.view, self.version))
        self.metrics.registry.register(
            ExpiryCollector(
                self._certificate_expires_ms,
                report.directories,
                self.clock,
                lambda: components.manager.image.security.tokens,
            )
        )
        return components

    def _serve(self, components: Components, run: RunRegistration) -> None:
        self._spawn(components.channel.beat_forever(lambda: components.quorum.applied_index), "heartbeats")
        self._spawn(components.health.run(), "health")
        self._spawn(components.replication.alter_partition_manager.run(), "isr")
        assert run.broker_epoch is not None
        self._spawn(components.replication.offline_reporter.run(run.broker_epoch), "offline")
        self._spawn(components.replication.damaged_replicas.run(run.broker_epoch), "damaged-replicas")
        self._spawn(components.storage.directory_moves.run(), "directory-moves")
        self._spawn(self._flush(components), "flush")
        self._spawn(checkpoint_forever(components, self._workers.run_for_logs), "checkpoint")
        self._spawn(components.storage.log_cleaner.run(), "housekeeping")
        self._spawn(components.run_remote(), "remote-storage")
        if self.settings.remote_storage_url is not None and self.settings.remote_backup_interval_ms:
            self._spawn(components.run_remote_backups(), "remote-backups")
        self._spawn(components.groups.run(), "groups")
        self._spawn(components.progress.run(), "group-progress")
        self._spawn(components.transactions.coordinator.run(), "transactions")
        self._spawn(components.transactions.watch.run(), "hanging-transactions")
        self._spawn(components.queues.share_coordinator.run(), "queue-progress")
        self._spawn(components.queues.queues.run(), "queues")
        self._spawn(components.queues.trimming.run(), "finished-jobs")
        self._spawn(components.apis.queue_defaults.run(), "queue-configs")
        self._spawn(run.watch(), "registration")
        self._spawn(components.apis.audit.run(), "audit")
        self._spawn(components.history.run(self.version), "history")
        self._spawn(components.copies.run(), "metadata-copies")

    async def _until_unfenced(self, components: Components) -> None:
        while not self.failed.done():
            registration = components.manager.image.brokers.get(components.node_id)
            if registration is not None and not registration.fenced and components.manager.active:
                return
            await asyncio.sleep(0.01)
        error = self.failed.result()
        raise error if isinstance(error, OttlaError) else NodeStopped(f"{type(error).__name__}: {error}")

    # --- While it runs ------------------------------------------------------------------------------------------------

    async def _flush(self, components: Components) -> None:
        await components.logs.run_flusher(components.disk_work.timed(self._workers.run_for_logs, "sync"))
        raise NodeStopped(f"a write or sync failed: {components.logs.failed}", code="OTTLA-STORAGE-FAILED")

    def _spawn(self, work: Awaitable[None], name: str) -> None:
        async def guarded() -> None:
            try:
                await work
            except Exception as error:
                log.exception("node.task.failed", task=name)
                self._fail(error)

        self._tasks.append(asyncio.create_task(guarded(), name=name))

    def _fail(self, error: BaseException) -> None:
        """Stop this node because of ``error``. Further errors are ignored."""
        if self.failed.done():
            return
        self.failed.set_result(error)
        if self._run is not None:
            self._run.note_failed(error)

    # --- Stop ---------------------------------------------------------------------------------------------------------

    async def stop(self, *, drain: bool = True) -> None:
        """Stop the node: hand over leaderships, complete in-flight requests, sync the logs and close.

        After a failure, or without ``drain``, it only closes.
        """
        components = self.components
        departure = self._departure() if drain else None
        if departure is not None and self._http is not None:
            self.state = "draining"
            await departure.drain(self.settings.drain_timeout_ms / 1000, self._until_answered)
        self.state = "stopping"
        if self._http is not None:
            self._http.stop_listening()
        if self._kafka is not None:
            self._kafka.server.stop_listening()
        if components is not None:
            components.manager.deactivate()
            await components.replication.fetchers.stop()
        await cancel_and_wait(*self._tasks)
        if components is not None:
            error = self.failed.result() if self.failed.done() and not self.failed.cancelled() else None
            await components.history.stop(error, is_orderly=drain or error is not None)
        await self._hang_up(components)
        if components is not None:
            await wait_at_most(APPLY_WAIT_S, components.manager.wait_until_applied())
            if departure is not None:
                await departure.finish()
            await self._workers.run_for_logs(components.logs.close)
        self._workers.stop()
        self._stack.close()
        self.state = "stopped"

    async def _until_answered(self) -> None:
        assert self._http is not None
        assert self.components is not None
        self._http.finish()
        if self._kafka is not None:
            self._kafka.server.finish()
        self.components.groups.finish()
        self.components.transactions.coordinator.finish()
        self.components.queues.queues.finish()
        self.components.queues.share_coordinator.finish()
        await self._http.answered()

    def _departure(self) -> ControlledShutdown | None:
        if self.components is None or self._run is None or self.state != "ready" or self.failed.done():
            return None
        assert self._run.broker_epoch is not None
        return ControlledShutdown(self.components, self._run.broker_epoch, self.clock, self._workers.run_for_logs)

    async def _hang_up(self, components: Components | None) -> None:
        if components is not None:
            await components.stop()
        if self._kafka is not None:
            await self._kafka.server.close()
        if self._http is not None:
            await self._http.close()
        if self._session is not None:
            await self._session.close()
        self.budgets.memory.close()
