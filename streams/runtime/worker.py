"""One worker of an application on a cluster: a member of its consumer group."""

import asyncio
import contextlib
import logging
import threading
import time
import uuid
from collections.abc import AsyncIterator, Callable, Collection, Container, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

from aiohttp import ClientSession, web

from ottla.client import (
    Client,
    ConfigError,
    GroupConsumer,
    NotAuthorized,
    OttlaError,
    TombstonesMissed,
    TopicNotFound,
    TransactionAborted,
    connect,
)
from ottla.client.spi.cluster import (
    check_rack,
    decide_commits,
    end_at_move,
    last_commit,
    resume_expired_offsets,
    send_heartbeat,
)
from ottla.client.spi.handlers import Stop
from ottla.client.spi.http import HttpAuthenticator, TlsOptions, WorkerTls, is_loopback
from ottla.client.spi.records import TopicPartitionKey

from ..dsl.topic_codecs import open_codecs
from ..dsl.topology import open_resources
from ..queries.events import Events
from ..queries.routes import store_routes
from ..queries.service import OtherWorkers, QueryService
from ..registry.announcer import Announcer, Description, task_lags
from ..registry.failures import failure_recorded
from ..registry.formats import FormatRecorder, FormatTaken
from ..registry.reader import WorkerRegistry
from ..registry.times import RegistryPeriods
from ..registry.topologies import program_of, until_no_moved_stores, until_no_older_format
from ..state.directory import DEFAULT_DIRECTORY, copies, store_files, worker_identity
from ..state.standbys import Standbys, copy_route
from ..state.storage import Storages, in_memory
from ..state.task_file import StoreCache, TaskFile
from ..steps.topic_limits import RecordLimits, TopicLimits, follow_limits, is_refused_record, read_limits
from ..tools.checks import NO_INPUT, explain_refusal, missed_tombstones_hint, trimmed_hint
from ..tools.start import check_start
from ..versions.deployment import Deployment
from ..versions.task_positions import TaskPositions
from ..versions.topic_reader import TopicReader
from .app_definition import AppDefinition
from .assignor import TaskAssignor, WorkerSubscription
from .cluster_io import ClusterTransactionalIO
from .copartitioning import CopartitionCheck
from .http_server import Listener, StreamsMetrics, http_port, parse_address
from .internal_topics import PartitionWatch, create_internal_topics, internal_configs, trim_forever, waited_for_undelete
from .schedules import Scheduler, run_beside, run_together, wall_clock_ms
from .transactional_engine import TransactionalEngine

log = logging.getLogger("ottla.streams")


# --- heartbeats -------------------------------------------------------------------------------------------------------
# Keeps a worker in its group while a function of the program blocks the event loop.

BEATS_PER_SESSION = 8


class _HeartbeatThread(threading.Thread):
    """Sends the consumer's heartbeats while the event loop is blocked, that is, while it does not call ``alive``."""

    def __init__(self, servers: str, consumer: GroupConsumer[Any, Any], session_s: float) -> None:
        super().__init__(name="ottla-streams-heartbeats", daemon=True)
        self._servers = servers
        self._consumer = consumer
        self.pause_s = session_s / BEATS_PER_SESSION
        self.ended = threading.Event()
        self.alive()

    def alive(self) -> None:
        """Record that the event loop is not blocked at this moment."""
        self._alive_s = time.monotonic()

    def _is_blocked(self) -> bool:
        return time.monotonic() - self._alive_s > 2 * self.pause_s

    def run(self) -> None:
        while not self.ended.wait(self.pause_s):
            if self._is_blocked():
                with contextlib.suppress(OttlaError):  # the next round tries again
                    asyncio.run(self._beat())

    async def _beat(self) -> None:
        async with connect(self._servers) as client:
            while self._is_blocked() and not self.ended.is_set():
                await send_heartbeat(client.cluster, self._consumer)
                await asyncio.sleep(self.pause_s)


@asynccontextmanager
async def kept_alive(servers: str, consumer: GroupConsumer[Any, Any], session_s: float) -> AsyncIterator[None]:
    """Keep the consumer in its group while the event loop is blocked, by sending its heartbeats from a thread."""
    heartbeat_thread = _HeartbeatThread(servers, consumer, session_s)

    async def beat() -> None:
        while True:
            heartbeat_thread.alive()
            await asyncio.sleep(heartbeat_thread.pause_s / 2)

    beating = asyncio.create_task(beat())
    heartbeat_thread.start()
    try:
        yield
    finally:
        heartbeat_thread.ended.set()
        beating.cancel()


# --- worker -----------------------------------------------------------------------------------------------------------

DEFAULT_HTTP = "127.0.0.1:8088"
SESSION_S = 10.0
"""The session timeout. If a worker dies, others take over its tasks after this time."""


class ApplicationWorker:
    """Runs one worker of an application until it is cancelled or a step fails.

    ``http`` is the address of its HTTP port, or None for no port. The default is DEFAULT_HTTP, or any free port if that
    one is taken. A worker keeps its stores and its identity in the directory ``data``. If ``identity`` is
    given, it is the worker's name, and the directory is not used.
    """

    def __init__(
        self,
        app: AppDefinition,
        servers: str,
        http: str | None = "",
        data: str = DEFAULT_DIRECTORY,
        identity: str | None = None,
        tls: TlsOptions | None = None,
        rack: str = "",
        insecure: bool = False,
    ) -> None:
        if not app.graph.sources:
            raise ConfigError(NO_INPUT, hint='Begin with app.stream("topic").')
        self._app = app
        self._servers = servers
        self._http = http
        self._tls, self._insecure = tls, insecure
        self._rack = check_rack(rack)
        self._data = Path(data)
        self._identity = identity
        self._name = identity or f"{app.name}-{uuid.uuid4().hex}"
        self._stores: Path | None = None  # the directory of their files, if there are any
        self._registry = WorkerRegistry()
        self._program = program_of(app.graph)
        self._listener: Listener | None = None
        self._others: OtherWorkers | None = None
        self._announcer: Announcer | None = None
        self._scheduler: Scheduler | None = None
        self._standbys: Standbys | None = None
        self._watch: PartitionWatch | None = None
        self._copartitioning: CopartitionCheck | None = None
        self._first_limits: Mapping[str, RecordLimits] = {}  # as they were when the engine started
        self._is_stopping: Callable[[], bool] = lambda: False
        self.engine: TransactionalEngine | None = None
        self.address: str | None = None  # of the open port

    async def run_until(self, stop: Stop) -> None:
        """Run as ``run`` does. At ``stop``, commit the work that has begun, within its grace period, and return."""

        async def until_committed() -> None:
            await stop.requested.wait()
            if self.engine is not None:
                await run_together(self.engine.commit_last(), [stop.until_expired()])

        self._is_stopping = lambda: stop.is_requested
        with stop.running():
            await run_together(self.run(), [until_committed()])

    async def run(self) -> None:
        """Join the application's group, and run the assigned tasks until cancelled. Raises StepFailed, OttlaError."""
        app = self._app
        async with AsyncExitStack() as opened:
            await open_resources(app.resources, opened)
            self._listener = await opened.enter_async_context(aclosing(Listener()))
            client = await opened.enter_async_context(connect(self._servers))
            client.cluster.rack = self._rack or client.cluster.rack
            client.cluster.use_cluster_time()
            client.cluster.never_created = frozenset(internal_configs(app.graph))  # they would lack state and settings
            self._registry.progress.reached_ms = client.cluster.time.reached_ms
            await opened.enter_async_context(
                failure_recorded(client, app.graph, lambda: self._name, lambda: self._announcer is not None)
            )
            while True:
                try:
                    await self._run_until_moved(client)
                except FormatTaken as taken:
                    log.info("%s starts again: %s", app.name, taken)
                except OttlaError as error:
                    denial = error.__cause__ if isinstance(error, TransactionAborted) else error
                    if isinstance(denial, NotAuthorized):
                        await explain_refusal(client, app, self._name, denial)
                        raise denial from None
                    if isinstance(denial, TopicNotFound) and await waited_for_undelete(client, app.graph):
                        continue
                    if (
                        not is_refused_record(error)
                        or await read_limits(client, app.written_topics) == self._first_limits
                    ):
                        raise
                    log.warning("%s starts again, because the settings of a topic have changed: %s", app.name, error)

    async def _run_until_moved(self, client: Client) -> None:
        """Run the tasks at one primary. At the next, they begin as after a restart, which checks their files."""
        succession = client.cluster.succession
        moves, failovers = succession.moves, succession.failovers
        try:
            await run_together(self._run(client), [succession.until_moved(moves)])
        except OttlaError as error:
            if succession.moves == moves:
                raise
            log.info("The work at the former primary has ended with: %s", error)
        if succession.failovers != failovers:  # it has event times of the lost records
            self._registry = WorkerRegistry()
            self._registry.progress.reached_ms = client.cluster.time.reached_ms
        log.info("%s starts again at the new primary.", self._app.name)

    async def _run(self, client: Client) -> None:
        app = self._app
        async with AsyncExitStack() as opened:
            if self._identity is None:
                self._claim_identity(opened)
            await until_no_moved_stores(client, app.graph)
            deployment, self._copartitioning = await check_start(client, app, self._name)
            registry, self._program = deployment.registry, program_of(app.graph)
            recorder = FormatRecorder(client, app.name, registry.output_formats)
            partitions = await create_internal_topics(client, app.graph)
            self._watch = watch = PartitionWatch(client, app.graph, partitions)
            consumer = client.consumer(
                app.graph.topics,
                group=app.name,
                start="earliest",
                auto_commit=False,
                protocol="classic",  # sessions of the other one last 45 s
                session_timeout_s=SESSION_S,
                instance_id=self._name if self._stores else None,  # so that a restart soon gets its tasks back
                assignors=(TaskAssignor(self._subscription, self._wants_rebalance, self._leaves),),
                on_assigned=self._assign,
                on_revoked=self._give_up,
                on_lost=self._lose,
            )
            resume_expired_offsets(consumer)
            end_at_move(consumer)
            self._first_limits = await read_limits(client, app.written_topics)
            app.limits = TopicLimits(self._first_limits, client.cluster.time.now_ms, recorder.formats)
            run_beside(follow_limits(client, app.limits), opened)
            if app.graph.stores:
                for name, newest in registry.newest.items():  # tasks may start before the registry is read again
                    self._registry.progress.note(name, newest)
                run_beside(self._registry.follow(client, app.name), opened)
            authenticator = HttpAuthenticator(client.cluster)
            session = await opened.enter_async_context(ClientSession())
            tls = WorkerTls(authenticator, app.name, parse_address(self._http or DEFAULT_HTTP)[0], self._tls)
            self._others = OtherWorkers(self._registry, session, authenticator.headers, tls)
            self.engine = engine = await self._make_engine(client, consumer, partitions, recorder, deployment, opened)
            await self._open_port(client, consumer, partitions, authenticator, tls, opened)
            for topic in sorted({*app.graph.topics} & {*app.graph.outputs}):
                log.warning(
                    "%s writes into %s, which it also reads. Without a filter this never ends.", app.name, topic
                )
            description = Description(app.graph, self._name, consumer, self.address)
            standbys = self._standbys
            stores = {store.name: store.meaning for store in app.graph.stores.values()}
            self._announcer = Announcer(
                client,
                lambda: description.entry(engine, standbys.ready if standbys else (), has_tls=tls.context is not None),
                stores,
                partial(self._registry.time_updates, app.graph.partners),
            )
            run_beside(self._announcer.run(), opened)
            await until_no_older_format(client, app.graph)
            first = app.graph.topics[0], 0
            periods = await opened.enter_async_context(RegistryPeriods(client, app.name))
            self._scheduler = Scheduler(
                app.schedules, periods, wall_clock_ms, lambda: first in consumer.assignment and not self._is_stopping()
            )
            servers = ",".join(map(str, client.cluster.succession.servers))
            async with kept_alive(servers, consumer, SESSION_S), consumer:
                try:
                    await run_together(engine.run(), [*self._scheduler.runs(), watch.run()])
                except OttlaError as error:
                    if error.code == "OTTLA-OFFSET-OUT-OF-RANGE":
                        error.hint = trimmed_hint(app)
                    elif isinstance(error, TombstonesMissed):
                        error.hint = missed_tombstones_hint(app)
                    raise

    def _claim_identity(self, opened: AsyncExitStack) -> None:
        """Take the name in the state directory, with which a restart aborts a crashed worker's transaction at once."""
        app = self._app
        try:
            self._name, directory = opened.enter_context(worker_identity(self._data, app.name))
        except OttlaError as error:
            if app.graph.stores:
                raise
            log.info("After a crash, results wait for the transaction's timeout, since %s", error.args[0])
        else:
            self._stores = directory if app.has_files and app.graph.stores else None

    async def _open_port(
        self,
        client: Client,
        consumer: GroupConsumer[bytes, bytes],
        partitions: Mapping[str, int],
        authenticator: HttpAuthenticator,
        tls: WorkerTls,
        opened: AsyncExitStack,
    ) -> None:
        app, engine = self._app, self.engine
        assert engine is not None
        routes: Sequence[web.RouteDef] = ()
        if app.graph.stores:
            service = self._make_query_service(engine, partitions, opened)
            routes = [*store_routes(service, Events(client)), copy_route(self._file)]
        if self._http is not None:
            metrics = StreamsMetrics(app.name, engine, lambda: task_lags(app.graph, consumer, engine).total())
            check = partial(authenticator.check, operation="read", resource=f"group:{app.name}", is_strict=False)

            async def check_metrics(*caller: Any, has_tls: bool) -> None:
                """Authorize a scrape. The right to describe the cluster suffices, without access to the stores."""
                with contextlib.suppress(NotAuthorized):
                    await check(*caller, has_tls=has_tls, operation="describe", resource="cluster")
                    return
                await check(*caller, has_tls=has_tls)

            address = self._http or DEFAULT_HTTP
            is_exposed = not self._insecure and not is_loopback(parse_address(address)[0])
            # A worker that restarts its tasks keeps its port.
            if is_exposed and self.address is None and await authenticator.mode() != "on":
                raise ConfigError(
                    f"the cluster demands no logins, so every client that reaches {address} could read the stores.",
                    code="OTTLA-INSECURE",
                    hint="Secure the cluster: ottla secure. If that is intended, add --insecure, or insecure=True.",
                )
            port = http_port(
                address,
                metrics,
                routes,
                or_any=not self._http,
                check=check,
                check_metrics=check_metrics,
                tls=tls,
                listener=self._listener,
            )
            self.address = await opened.enter_async_context(port)
            log.info("%s: metrics at http://%s/metrics", app.name, self.address)
        else:
            log.info("%s runs.", app.name)

    async def _make_engine(
        self,
        client: Client,
        consumer: GroupConsumer[bytes, bytes],
        partitions: Mapping[str, int],
        recorder: FormatRecorder,
        deployment: Deployment,
        opened: AsyncExitStack,
    ) -> TransactionalEngine:
        app = self._app
        codecs = await open_codecs(app.graph.codecs, app.graph.outputs, client)
        run_beside(trim_forever(client, app.graph, consumer.committed), opened)
        storages: Storages = in_memory
        if self._stores is not None:
            files = opened.enter_context(
                store_files(self._stores, StoreCache(app.memory_bytes), client.cluster.time.now_ms)
            )
            assert self._others is not None
            self._standbys = standbys = Standbys(
                client,
                app.graph,
                self._registry,
                self._name,
                app.standbys,
                files,
                self._own_tasks,
                self._others.copy_file,
                client.cluster.time.now_ms,
            )
            run_beside(standbys.run(), opened)
            storages = standbys.storage
        assert self._watch is not None
        transactional_io = ClusterTransactionalIO(
            client, consumer, self._name, self._watch.before_commit, recorder, codecs
        )
        await deployment.identify_stores()  # now that all exist
        positions = partial(
            TaskPositions, deployment.version, TopicReader(client, codecs), partial(last_commit, consumer)
        )
        now_ms, progress = client.cluster.time.now_ms, self._registry.progress
        engine = TransactionalEngine(
            app,
            transactional_io,
            partitions,
            now_ms,
            storages,
            progress=progress,
            copartitioning=self._copartitioning,
            positions=positions,
        )
        engine.is_stopping = self._is_stopping
        decide_commits(consumer, engine.to_commit)
        return engine

    def _make_query_service(
        self, engine: TransactionalEngine, partitions: Mapping[str, int], opened: AsyncExitStack
    ) -> QueryService:
        app, standbys = self._app, self._standbys
        assert self._others is not None
        read = standbys.read if standbys is not None else lambda *_: None
        service = QueryService(app.graph, engine, partitions, self._others, app.limits.now_ms, read)
        app.query_services.append(service)
        opened.callback(app.query_services.remove, service)
        return service

    def _subscription(self) -> WorkerSubscription:
        """Return this worker's user data for the assignor."""
        engine, standbys = self.engine, self._standbys
        if self._stores is None or standbys is None or engine is None:
            return WorkerSubscription(self._program)
        files = tuple((*task, time_s) for task, time_s in copies(self._stores).items())
        heavy = tuple(task_key for task_key, task in engine.tasks.items() if task.is_heavy)
        return WorkerSubscription(self._program, files, heavy, tuple(standbys.ready))

    def _wants_rebalance(self) -> bool:
        return self._standbys is not None and self._standbys.wants_rebalance()

    def _leaves(self) -> bool:
        """Whether a stopping worker should leave the group: true if each of its large tasks has a standby.

        Otherwise its tasks stay assigned for a session timeout, since a restart is faster than restoring elsewhere.
        """
        large = self.engine.large if self.engine is not None else set[TopicPartitionKey]()
        return large <= self._registry.copied

    def _file(self, subtopology: str, number: int) -> TaskFile | None:
        """Return a task's state file for another worker to copy, or None unless the task is here and fully restored."""
        task = self.engine.tasks.get((subtopology, number)) if self.engine is not None else None
        if task is None or not task.is_loaded or not isinstance(task.storage, TaskFile):
            return None
        return task.storage

    def _own_tasks(self) -> Container[TopicPartitionKey]:
        return self.engine.tasks if self.engine is not None else ()

    def _announce(self) -> None:
        if self._announcer is not None:
            self._announcer.changed.set()

    def _assign(self, topic_partitions: Collection[TopicPartitionKey]) -> None:
        self._announce()
        if self._scheduler is not None:
            self._scheduler.note_assignment()
        if self.engine is not None:
            assert self._watch is not None
            self.engine.assign(self._watch.usable(topic_partitions))

    async def _give_up(self, topic_partitions: Collection[TopicPartitionKey]) -> None:
        if self.engine is not None:
            await self.engine.revoke(topic_partitions)
        self._announce()

    def _lose(self, topic_partitions: Collection[TopicPartitionKey]) -> None:
        self._announce()
        if self.engine is not None:
            self.engine.lose(topic_partitions)
