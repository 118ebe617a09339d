"""The Kafka ports of a node: they accept connections, enforce the common limits, and dispatch requests.

KafkaServer corresponds to Kafka's SocketServer, together with the dispatch of KafkaApis. It has no network or handler
threads: connections (connection.py) and handlers run on the event loop. One worker thread loads schemas, and decodes
and encodes large messages. data_path.py begins Produce, Fetch and OffsetCommit. Metadata, ApiVersions and the SASL
requests have hand-written codecs and are dispatched here. All others go through router.py to a handler in apis/.

    bound      after ``bind``: the ports listen, so that a port in use is noticed early; connections are closed at once
    serving    after ``serve``: connections are accepted up to ``connections.max`` and the quota of their address
    finishing  after ``finish``: no new connections or requests; waiting fetches complete at once
    closed     after ``close``: connections get CLOSE_WAIT_S to end if ``finish`` came first, then they are aborted

Every SWEEP_S, a task closes the connections that are past their deadline or have not logged in in time, unless they are
busy. So a connection needs no timer of its own for these limits.

A Kafka client asks for metadata where it is connected, so an isolated node would keep its clients for minutes. Such a
node closes each connection that has fetched no records for ISOLATED_S: the client then asks another broker, and learns
the new leaders. If the cluster has no majority, the client comes back. Clients that still read are not disturbed.

Invariants:

* The internal and the external port share all limits. A client gets the addresses of the listener that it uses.
* Every request except those of SASL passes the check of the login before its handler runs, and is charged to
  the client's quotas, with or without a task.
* When users, tokens or ACLs change, connections whose login has ended are closed, and waiting requests are authorized
  again.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cached_property, partial
from typing import TYPE_CHECKING, TypeVar

import structlog

from ottla.common.clock import Clock
from ottla.common.randomness import RandomSource
from ottla.common.scheduling import TurnLimit, next_tick
from ottla.common.tasks import wait_at_most
from ottla.log.errors import LogError
from ottla.protocol.nodes import PlainClient
from ottla.protocol.primitives import ELEMENTS_MAX, TooLarge
from ottla.raft.metadata.image import KAFKA
from ottla.wire.frames import SpareBuffer
from ottla.wire.port import Port

from ..api.fetch import LongPolls
from ..metrics.clients import OpenConnection
from ..metrics.logs import port_of
from ..metrics.node_metrics import Metrics
from ..metrics.request_timing import waiting_as
from ..resources.file_budget import Budgets, ClientPortLimits
from ..security.access import is_private
from ..security.audit import acting
from ..security.issuer.tokens import IssuedTokens
from ..settings import Settings
from .apis.api_versions import handle_api_versions
from .apis.fetch import fetch
from .apis.metadata import MetadataHandler
from .authentication import SaslAuthenticator
from .codec.frames import SHARED_BYTES, RequestHeader, response_header
from .codec.messages import BYTES_PER_PARTITION, elements_max_of
from .connection import KafkaConnection
from .data_path import DataPath
from .request_context import BrokerView, CloseConnection, KafkaClient, ResponseBuffers, limits_of
from .router import handle_too_large, handle_uncached, read_body
from .throttling import OF_MEMBERS, close_gates, timed
from .versions import OF_LOGINS, OF_WHOLE_GROUPS, ApiKey

log = structlog.get_logger(__name__)

if TYPE_CHECKING:
    from ..server.components import Components

T = TypeVar("T")

SWEEP_S = 1.0
"""Interval of the search for connections whose time limit has passed."""
ISOLATED_S = 3.0
"""An isolated node closes a connection that has fetched no records for this long. A client can find its partitions and
begin to read in this time, and try several brokers in 30 s."""
REJECT_DELAY_S_MAX = 1.0
"""A connection over its address's quota is closed only after up to this time, since many clients retry at once."""
CLOSE_WAIT_S = 1.0
"""How long a stopping node waits until clients have read their last responses and closed."""


@dataclass(frozen=True, slots=True)
class KafkaComponents:
    """The components of the node that the listener needs to serve clients."""

    view: BrokerView
    has_capacity: Callable[[], bool]
    wait_for_capacity: Callable[[], Awaitable[None]]
    logins: SaslAuthenticator | None = None  # None: logins are not possible
    is_isolated: Callable[[], bool] = lambda: False
    has_stale_metadata: Callable[[], bool] = lambda: False


def kafka_components(
    node: "Components",
    settings: Settings,
    secret: bytes | None,
    clock: Clock,
    rng: RandomSource,
    issued: IssuedTokens | None,
) -> KafkaComponents:
    """Build the Kafka server's dependencies from the components of a node that has started."""
    image = partial(getattr, node.manager, "image")  # each request calls it, and a lambda costs more
    view = BrokerView(node.api, node.node_id, image, lambda: node.quorum.leader_id)
    session_ms_max = settings.connections_max_reauth_ms
    authenticator = SaslAuthenticator(image, secret, clock, rng, session_ms_max, issued)
    return KafkaComponents(
        view,
        node.logs.capacity_check(),
        node.manager.wait_for_capacity,
        authenticator,
        lambda: node.readiness.is_isolated,
        lambda: node.health.metadata.is_stale,
    )


class KafkaServer:
    """All Kafka ports of a node, with common limits. They listen after ``bind``, and serve after ``serve``."""

    def __init__(self, settings: Settings, metrics: Metrics, budgets: Budgets) -> None:
        self._limits = limits_of(settings)
        self._connections_max = settings.connections_max
        self._small_bytes_max = settings.kafka_request_bytes_max
        self._metrics = metrics
        self.request_metrics = metrics.by_request
        self.memory = budgets.memory
        self._port_limits = ClientPortLimits(budgets)
        self._connections: dict[KafkaConnection, None] = {}
        self._is_connected = asyncio.Event()  # the sweep waits for it while there is no connection
        self._polls = LongPolls()
        self._spare = SpareBuffer()
        self._last_closed: asyncio.Future[None] | None = None  # resolved when the last connection closes
        self._partial_bytes = 0
        self._unsent_bytes = 0
        self._settings = settings
        self._ports: list[Port] = []
        self._sweeping: asyncio.Task[None] | None = None
        self._components: KafkaComponents | None = None
        self._metadata: MetadataHandler | None = None
        self._logins: SaslAuthenticator | None = None
        self.must_log_in = False  # clients must log in, by the newest metadata
        self.disk_has_capacity: Callable[[], bool] = lambda: True
        self.data_path: DataPath  # once it serves
        self._refused = self._throttled = self._sent_away = 0
        self._idle_since_s: dict[KafkaConnection, float] = {}  # while the node is isolated
        self._worker = ThreadPoolExecutor(1, "kafka")
        self._members = TurnLimit(100)  # the members of a large group send their requests at the same time
        metrics.add_gauges(self)

    # --- life cycle ---------------------------------------------------------------------------------------------------

    async def bind(self, host: str, port: int, listener: str = KAFKA) -> int:
        """Listen on a port. Returns its number, which the system chooses if ``port`` is 0. Raises OSError.

        Clients of this port get the addresses that the nodes have registered under the name ``listener``. The socket
        listens even before ``serve``, because two processes that only bind one port get no error.
        """
        opened = port_of(self._settings, partial(self._connection, listener), self._port_limits)
        number = await opened.open(host, port)
        self._ports.append(opened)
        return number

    def accept_tls(self, context: Callable[[], ssl.SSLContext | None]) -> None:
        """Accept TLS at the same ports from now on. ``context`` returns the newest context."""
        for port in self._ports:
            port.accept_tls(context)

    def serve(self, components: KafkaComponents) -> None:
        assert self._ports
        self._components, self.disk_has_capacity = components, components.has_capacity
        self._metadata = MetadataHandler(components.view)
        self._logins = components.logins
        self.data_path = DataPath(components.view, components.logins, self._polls, self._metrics, self._small_bytes_max)
        if components.logins is not None:
            components.logins.access.log = components.view.api.security_log
        self.security_changed()
        self._sweeping = asyncio.get_running_loop().create_task(self._sweep())

    def security_changed(self) -> None:
        """Apply changed users, ACLs or tokens: close connections whose login has ended, recheck waiting requests."""
        logins = self._logins
        if logins is not None:
            self.must_log_in, self.data_path.is_open = logins.access.is_on, logins.access.mode == "open"
            for connection in [each for each in self._connections if logins.has_ended(each.caller)]:
                connection.disconnect()
            logins.access.in_flight.security_changed()
            self._polls.respond_now()  # a waiting reader may have lost its permission

    def stop_listening(self) -> None:
        for port in self._ports:
            port.close()

    def finish(self) -> None:
        """Accept no new connections and read no more requests.

        Waiting fetches complete at once, and each connection ends with its last response.
        """
        self.stop_listening()
        self._polls.end()
        for connection in list(self._connections):
            connection.finish()

    async def close(self) -> None:
        """Close all connections. If ``finish`` was called before, first wait up to CLOSE_WAIT_S for them to end."""
        self.stop_listening()
        if self._polls.ended:
            await self._until_closed()
        if self._sweeping is not None:
            self._sweeping.cancel()
        for connection in list(self._connections):
            connection.disconnect()
        self._worker.shutdown(wait=False, cancel_futures=True)
        await asyncio.sleep(0)  # each connection handles its end

    async def _until_closed(self) -> None:
        if self._connections:
            self._last_closed = asyncio.get_running_loop().create_future()
            await wait_at_most(CLOSE_WAIT_S, self._last_closed)

    @cached_property
    def _shared(self) -> bytearray:
        """The buffer into which all connections read, allocated at first use."""
        return bytearray(SHARED_BYTES)

    def _connection(self, listener: str) -> KafkaConnection:
        return KafkaConnection(self, self._limits, self._shared, listener, self._spare)

    async def _sweep(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            if not self._connections:
                self._is_connected.clear()
                await self._is_connected.wait()
            await next_tick(SWEEP_S)
            now_s = loop.time()
            late = [each for each in self._connections if self._is_late(each, now_s) and not each.busy]
            for connection in [*late, *self._stranded(now_s)]:
                try:
                    connection.disconnect()
                except Exception:  # a bug; the other silent connections must still be closed
                    log.exception("kafka.sweep.failed")

    def _stranded(self, now_s: float) -> list[KafkaConnection]:
        """If this node is isolated, return the connections to close: those that fetched nothing for ISOLATED_S."""
        assert self._components is not None
        if not self._components.is_isolated():
            self._idle_since_s = {}
            return []
        before, self._idle_since_s = self._idle_since_s, {}
        for each in self._connections:
            is_reading = each.caller.has_fetched or each.unread_bytes
            self._idle_since_s[each] = now_s if is_reading else before.get(each, now_s)
            each.caller.has_fetched = False
        stranded = [each for each, since_s in self._idle_since_s.items() if now_s - since_s > ISOLATED_S - SWEEP_S / 2]
        if stranded:
            self._sent_away += len(stranded)
            log.warning("kafka.isolated", closed=len(stranded), hint="Without a controller, clients must ask others.")
        return stranded

    def _is_late(self, connection: KafkaConnection, now_s: float) -> bool:
        logs_in_late = self.must_log_in and connection.caller.login is None and connection.log_in_by_s < now_s
        return connection.deadline_s < now_s or logs_in_late

    def connections(self) -> list[OpenConnection]:
        return [
            OpenConnection(
                caller.port,
                caller.principal,
                caller.client_id,
                caller.software,
                each.transport,
                each.opened_s,
                each.requests,
            )
            for each in self._connections
            for caller in (each.caller,)
        ]

    def plain_clients(self) -> list[PlainClient]:
        """Return the clients on other machines that do not use TLS."""
        callers = [each.caller for each in self._connections]
        return [
            PlainClient("kafka", caller.host, caller.principal, caller.client_id)
            for caller in callers
            if not is_private(caller.host, has_tls=caller.has_tls)
        ]

    def gauges(self) -> list[tuple[str, str, float]]:
        return [
            ("ottla_kafka_connections", "Connections to the Kafka ports", float(len(self._connections))),
            ("ottla_kafka_connections_refused", "Connections refused because of connections.max", float(self._refused)),
            ("ottla_kafka_connections_throttled", "Connections closed because of a quota", float(self._throttled)),
            ("ottla_kafka_connections_isolated", "Connections closed while the node was isolated", self._sent_away),
            ("ottla_kafka_unsent_bytes", "Bytes of responses that clients have not read", float(self._unsent_bytes)),
            ("ottla_kafka_partial_bytes", "Bytes of incomplete requests", float(self._partial_bytes)),
        ]

    # --- called by connections ---------------------------------------------------------------------------------------

    def opened(self, connection: KafkaConnection) -> bool:
        if self._components is None or self._polls.ended:
            return False  # the node is not ready yet, or is stopping
        if self._logins is not None and self._logins.refuses(connection.caller):
            return False
        if len(self._connections) >= self._connections_max:
            self._refused += 1
            return False
        connection.caller.access = None if self._logins is None else self._logins.access
        api = self._components.view.api
        if api.meter.is_set and (over_s := api.meter.connect(connection.caller.host, api.now_s())):
            self._throttled += 1
            connection.reject(min(over_s, REJECT_DELAY_S_MAX))
        self._metrics.connections.labels(kind="kafka").inc()
        self._connections[connection] = None
        self._is_connected.set()
        return True

    def closed(self, connection: KafkaConnection) -> None:
        self._connections.pop(connection, None)
        if self._components is not None and connection.caller.share_sessions:
            self._components.view.close_share_sessions(connection.caller)
        if self._components is not None and connection.caller.fetch_session is not None:
            self._components.view.api.reads.sessions.remove(connection.caller.fetch_session)
        if self._components is not None:
            close_gates(self._components.view, connection.caller)
        connection.caller.fetch_session = connection.caller.subject = None  # they refer to the client
        if self._last_closed is not None and not self._connections and not self._last_closed.done():
            self._last_closed.set_result(None)

    def count_partial(self, change: int) -> None:
        self._partial_bytes += change

    def count_unsent(self, change: int) -> None:
        self._unsent_bytes += change

    async def wait_for_capacity(self) -> None:
        assert self._components is not None
        await self.memory.wait()
        with contextlib.suppress(LogError):  # each produce request reports a failed disk
            await self._components.wait_for_capacity()

    # --- requests ----------------------------------------------------------------------------------------------------

    def handle(
        self, caller: KafkaClient, header: RequestHeader, frame: memoryview
    ) -> Coroutine[None, None, ResponseBuffers]:
        """Handle a request that the fast path did not take. Raises Malformed, CloseConnection or FinalResponse."""
        assert self._components is not None
        response, view = partial(self._handle, caller, header, frame), self._components.view
        return timed(view, caller, response) if view.api.meter.counts_time else response()

    async def _handle(self, caller: KafkaClient, header: RequestHeader, frame: memoryview) -> ResponseBuffers:
        assert self._components is not None
        assert self._metadata is not None
        if header.key in OF_LOGINS:
            assert self._logins is not None
            return await self._logins.handle(caller, header, frame)
        if header.key in (ApiKey.METADATA, ApiKey.FIND_COORDINATOR):
            # A client's first request gets a response, since it may know no other node yet.
            if caller.has_metadata and self._components.has_stale_metadata():
                raise CloseConnection("this node's metadata is stale, so the client must ask another one")
            caller.has_metadata = True
        if header.key in OF_MEMBERS:
            caller.is_member = True
            await self._members.admit()
        try:
            elements_max = self._elements_max(self._components.view, header, len(frame))
            if header.key is ApiKey.FETCH:
                return await fetch(
                    self._components.view, caller, header, frame, self._offload, self._polls, elements_max
                )
            acting.set(caller)
            if header.key is ApiKey.METADATA:
                body = await self._metadata.handle(
                    caller, header.version, frame, header.body_at, self._offload, elements_max
                )
                return (response_header(header.key, header.version, header.correlation_id), body)
            if header.key is ApiKey.API_VERSIONS:
                return handle_api_versions(self._components.view, caller, header, frame)
            request = caller.subject = await read_body(header, frame, self._offload, elements_max)
            return await handle_uncached(self._components.view, caller, header, request, self._offload)
        except TooLarge as reason:
            return await handle_too_large(caller, header, frame, reason, self._offload)

    def _elements_max(self, view: BrokerView, header: RequestHeader, size: int) -> int:
        """Return how many array elements a request may have. Raises TooLarge if its ``size`` in bytes is too large."""
        is_small = size <= min(ELEMENTS_MAX, self._small_bytes_max)  # each element has at least one byte
        partitions = 0 if is_small else view.partition_count()
        if size > self._small_bytes_max + BYTES_PER_PARTITION * partitions and header.key not in OF_WHOLE_GROUPS:
            raise TooLarge(f"it has {size} bytes; kafka.request.bytes.max is {self._small_bytes_max}")
        return elements_max_of(header.key, partitions)

    async def _offload(self, call: Callable[[], T]) -> T:
        """Run ``call`` in this server's own thread, so that it delays neither the event loop nor the disk threads."""
        with waiting_as("local"):
            return await asyncio.get_running_loop().run_in_executor(self._worker, call)
