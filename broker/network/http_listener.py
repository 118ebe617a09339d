"""Listens on a port for the requests of an aiohttp application, with the limits for connections."""

import asyncio
import math
import ssl
from collections import Counter
from collections.abc import Callable, Collection
from functools import partial
from typing import cast

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from ottla.raft.peers.session import when_proved

from ..http.problem import problem
from ..metrics.logs import port_of
from ..resources.file_budget import LAST_FILES, OPERATOR_FILES, Budgets, ClientPortLimits, FileBudget
from ..settings import Settings

# --- protocol detection -----------------------------------------------------------------------------------------------
# Passes the bytes of a connection to aiohttp in small steps, and notices Kafka clients at the HTTP port.

READ_BYTES = 16 << 10
"""The size of one read. asyncio would read 256 KiB at once, which a request that waits for memory would keep."""


class ProtocolDetector(asyncio.BufferedProtocol):
    """Passes a connection's events on to the HTTP ``protocol``, and detects Kafka clients by their first byte.

    A Kafka request begins with a zero byte of its length, which HTTP never does. ``on_kafka`` is then called with the
    client's address. All connections may share ``buffer``.
    """

    def __init__(self, protocol: asyncio.Protocol, buffer: bytearray, on_kafka: Callable[[str], None]) -> None:
        self._protocol = protocol
        self._buffer = memoryview(buffer)
        self._on_kafka = on_kafka
        self._host: str | None = None  # until the first bytes have come

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        address = transport.get_extra_info("peername")
        self._host = str(address[0]) if isinstance(address, tuple) else ""
        self._protocol.connection_made(transport)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        host, self._host = self._host, None
        if host is not None and not self._buffer[0]:
            self._on_kafka(host)
        self._protocol.data_received(self._buffer[:nbytes].tobytes())

    def eof_received(self) -> bool | None:
        return self._protocol.eof_received()

    def connection_lost(self, error: Exception | None) -> None:
        self._protocol.connection_lost(error)

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()


# --- connection limits ------------------------------------------------------------------------------------------------
# Protects the HTTP port: limits the number of connections, and closes silent ones.
#
# A connection belongs to a client as soon as it has sent a client's request, and to a node once that has proved the
# cluster's secret. Until then it is pending, and is evicted if there are too many connections.

RESERVED_FOR_NODES = 64
"""Connections that are accepted above ``connections.max``, so that clients cannot block the quorum's streams. Those of
nodes that have proved the secret do not count."""
CLOSED_MIN = 4
"""Closed connections are forgotten once they may outnumber the open ones by this many."""
EVICTIONS_AT_ONCE = 16
"""Number of pending connections that are evicted at once, because finding them takes a millisecond."""
EXEMPT_PATHS = ("/internal/", "/health/")
"""Requests that do not count as clients: too many clients must neither stop the quorum nor fail health checks."""
REJECT_DELAY_S = 1.0
"""A refused connection is closed after this time, in which the client can read the reason."""

_REASON = "this node serves connections.max connections already"


def _refusal(reason: str) -> bytes:
    return (
        "HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\nRetry-After: 1\r\nContent-Type: text/plain\r\n"
        f"Ottla-Problem: {reason}\r\n\r\nOTTLA-TOO-MANY-CONNECTIONS: {reason}. Use another node.\r\n"
    ).encode()


class ConnectionLimiter:
    """Wraps the protocol factory of aiohttp's server to limit connections.

    A connection that has not sent a whole request head within ``handshake_s`` seconds is closed. A new client gets an
    error and is disconnected if there are ``connections_max`` clients already, if file descriptors run short, or if
    ``over_quota_s`` returns a delay for its address. ``on_kafka`` gets the address of a client that speaks Kafka here.
    """

    def __init__(
        self,
        server: web.Server,
        *,
        connections_max: int,
        handshake_s: float,
        on_kafka: Callable[[str], None] = lambda host: None,
        over_quota_s: Callable[[str], float] = lambda host: 0.0,
        files: FileBudget | None = None,
    ) -> None:
        self._server = server
        self._files = files
        self._buffer = bytearray(READ_BYTES)
        self._connections_max = connections_max
        self._handshake_s = handshake_s
        self._on_kafka = on_kafka
        self._over_quota_s = over_quota_s
        self._silent: dict[asyncio.BaseProtocol, asyncio.TimerHandle] = {}
        self._clients: set[asyncio.BaseProtocol] = set()  # may have some that are closed
        self._nodes: set[asyncio.BaseProtocol] = set()  # the same
        self._known_max = CLOSED_MIN

    def __call__(self) -> asyncio.BaseProtocol:
        """Return the protocol for a new connection. asyncio calls this."""
        if len(self._server.connections) >= self._connections_max + RESERVED_FOR_NODES and not self._ensure_capacity():
            return _RejectedConnection()
        protocol = self._server()
        loop = asyncio.get_running_loop()
        self._silent[protocol] = loop.call_later(self._handshake_s, self._expire, protocol)
        return ProtocolDetector(protocol, self._buffer, self._on_kafka)

    def _expire(self, protocol: asyncio.BaseProtocol) -> None:
        self._silent.pop(protocol, None)
        _abort(protocol)

    def _ensure_capacity(self) -> bool:
        """Return whether there is room for another connection, after evicting some that are not yet admitted.

        A full port finds the address with the most unadmitted connections, and closes its oldest ones. So a client that
        opens many disturbs no node at another address, and a node at the same address has time to authenticate.
        """
        connections = self._forget_closed()
        if len(connections) - len(self._nodes) < self._connections_max + RESERVED_FOR_NODES:
            return True
        waiting = {each: _host(each) for each in connections if each not in self._clients and each not in self._nodes}
        if not waiting:
            return False
        [(crowded, count)] = Counter(waiting.values()).most_common(1)
        oldest = [each for each, host in waiting.items() if host == crowded]
        for each in oldest[: min(EVICTIONS_AT_ONCE, math.ceil(count / 2))]:
            _abort(each)
        return True

    def _forget_closed(self) -> Collection[asyncio.BaseProtocol]:
        """Remove closed connections from the sets of clients and nodes. Returns the open ones, the oldest first."""
        connections = dict.fromkeys(each for each in self._server.connections if _is_open(each))
        self._clients = self._clients & connections.keys()
        self._nodes &= connections.keys()
        self._known_max = 2 * (len(self._clients) + len(self._nodes)) + CLOSED_MIN
        return connections

    def _limit_known(self) -> None:
        if len(self._clients) + len(self._nodes) > self._known_max:
            self._forget_closed()

    def request_arrived(self, request: web.Request) -> None:
        """Stop the timer of a connection whose request head has arrived. aiohttp's own timeouts apply from here."""
        timer = self._silent.pop(request.protocol, None)
        if timer is not None:
            timer.cancel()

    def node_authenticated(self, protocol: asyncio.BaseProtocol) -> None:
        self._nodes.add(protocol)
        self._limit_known()

    def is_of_node(self, transport: asyncio.BaseTransport) -> bool:
        """Return whether the other side of this connection has proved that it is a node."""
        return any(getattr(each, "transport", None) is transport for each in self._nodes)

    def refuse(self, request: web.Request) -> web.Response | None:
        """Return an error if the request's connection exceeds a limit or a quota. Else admit it, and return None."""
        protocol = request.protocol
        if protocol in self._clients or protocol in self._nodes or request.path.startswith(EXEMPT_PATHS):
            return None
        if len(self._clients) >= self._connections_max:
            self._forget_closed()
            if len(self._clients) >= self._connections_max:
                return _full(_REASON)
        if self._files is not None and _descriptor(request) >= self._files.clients_end + OPERATOR_FILES:
            self._files.note_refusal("connection")
            return _full(self._files.reason)
        if wait_s := self._over_quota_s(request.remote or ""):
            return _over_quota(wait_s)
        self._clients.add(protocol)
        self._limit_known()
        return None


class HttpPortLimits(ClientPortLimits):
    """Applies the node's budgets to an HTTP port, which keeps file descriptors in reserve for other nodes."""

    def __init__(self, budgets: Budgets, guard: Callable[[], ConnectionLimiter | None]) -> None:
        super().__init__(budgets)
        self._files = budgets.files
        self._guard = guard
        self.refusal = _refusal(budgets.files.reason)

    def is_short_of_files(self, descriptor: int) -> bool:
        return descriptor >= self._files.clients_end + OPERATOR_FILES

    def may_be_of_node(self, descriptor: int) -> bool:
        return descriptor < self._files.limit - LAST_FILES

    def is_of_node(self, transport: asyncio.BaseTransport) -> bool:
        return (guard := self._guard()) is not None and guard.is_of_node(transport)


def _descriptor(request: web.Request) -> int:
    sock = request.get_extra_info("socket")
    return -1 if sock is None else int(sock.fileno())


def _is_open(protocol: asyncio.BaseProtocol) -> bool:
    transport = getattr(protocol, "transport", None)
    return transport is not None and not transport.is_closing()


def _host(protocol: asyncio.BaseProtocol) -> str:
    address = protocol.transport.get_extra_info("peername")  # type: ignore[attr-defined]
    return str(address[0]) if isinstance(address, tuple) else ""


def _abort(protocol: asyncio.BaseProtocol) -> None:
    transport = getattr(protocol, "transport", None)
    if transport is not None:
        transport.abort()


class _RejectedConnection(asyncio.Protocol):
    """A connection that gets an error and is closed. It never reaches the server."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        refused = cast(asyncio.Transport, transport)  # uvloop's transport is not a subclass of asyncio's
        refused.write(_refusal(_REASON))
        if refused.can_write_eof():
            refused.write_eof()  # closing at once would reset the connection, and the client could lose the error
        asyncio.get_running_loop().call_later(REJECT_DELAY_S, refused.abort)


def _full(reason: str) -> web.Response:
    response = problem(503, "OTTLA-TOO-MANY-CONNECTIONS", reason, hint="Use another node.", retriable=True)
    response.headers["Ottla-Problem"] = reason  # for the SDK, which reads no body
    response.force_close()
    return response


def _over_quota(wait_s: float) -> web.Response:
    reason, seconds = "this address is over its quota connection_creation_rate", math.ceil(wait_s)
    response = problem(429, "OTTLA-QUOTA-EXCEEDED", reason, hint=f"Wait {seconds} s.", retriable=True)
    response.headers.update({"Ottla-Problem": reason, "Retry-After": str(seconds)})
    response.force_close()
    return response


def limiter_middleware(guard: Callable[[], ConnectionLimiter | None]) -> Middleware:
    """Return the middleware that reports each request to the ConnectionLimiter, and refuses those above its limits."""

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        current = guard()
        if current is not None:
            current.request_arrived(request)
            if (refused := current.refuse(request)) is not None:
                return refused
            when_proved(partial(current.node_authenticated, request.protocol))
        return await handler(request)

    return middleware


# --- listener ---------------------------------------------------------------------------------------------------------

HEADER_BYTES_MAX = 32 << 10
"""Limit for one header. A token with the 200 groups that Entra puts into one has more than aiohttp's 8 KB."""
UNREAD_BODY_BYTES = 8 << 10
"""aiohttp stops reading a body when it has buffered twice this size that the handler has not read."""


class HttpListener:
    """One listening HTTP port. ``on_kafka`` and ``over_quota_s`` are passed to its ConnectionLimiter."""

    def __init__(
        self,
        settings: Settings,
        budgets: Budgets,
        on_kafka: Callable[[str], None] = lambda host: None,
        over_quota_s: Callable[[str], float] = lambda host: 0.0,
    ) -> None:
        self.guard: ConnectionLimiter | None = None
        self._settings = settings
        self._on_kafka = on_kafka
        self._over_quota_s = over_quota_s
        self._port = port_of(settings, self._protocol, HttpPortLimits(budgets, lambda: self.guard))
        self._files = budgets.files
        self._runner: web.AppRunner | None = None

    async def open(self, app: web.Application, host: str, port: int) -> int:
        """Start to listen. Returns the port, which the system chooses if ``port`` is 0. Raises OSError."""
        self._runner = web.AppRunner(
            app,
            access_log=None,
            handle_signals=False,
            keepalive_timeout=75,
            shutdown_timeout=1,
            max_field_size=HEADER_BYTES_MAX,
            read_bufsize=UNREAD_BODY_BYTES,
            auto_decompress=False,  # http/memory.py does this, within a limit
        )
        await self._runner.setup()
        assert self._runner.server is not None
        self.guard = ConnectionLimiter(
            self._runner.server,
            connections_max=self._settings.connections_max,
            handshake_s=self._settings.handshake_timeout_ms / 1000,
            on_kafka=self._on_kafka,
            over_quota_s=self._over_quota_s,
            files=self._files,
        )
        return await self._port.open(host, port)

    def _protocol(self) -> asyncio.BaseProtocol:
        assert self.guard is not None
        return self.guard()

    def accept_tls(self, context: Callable[[], ssl.SSLContext | None]) -> None:
        self._port.accept_tls(context)

    def stop(self) -> None:
        self._port.close()

    async def close(self) -> None:
        if self._runner is not None:
            await self._runner.cleanup()
