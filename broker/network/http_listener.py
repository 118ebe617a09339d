"""Listens on a port for the requests of an aiohttp application, with the limits for connections."""

import asyncio
import math
import ssl
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, cast

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from ottla.common.errors import OttlaError
from ottla.raft.peers.session import when_proved

from ..http.event_format import follower_admission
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
    client's address. All connections may share ``buffer``. ``limiter`` learns of the connection's beginning and end.
    """

    def __init__(
        self,
        protocol: asyncio.Protocol,
        buffer: bytearray,
        on_kafka: Callable[[str], None],
        limiter: "ConnectionLimiter",
    ) -> None:
        self._protocol = protocol
        self._buffer = memoryview(buffer)
        self._on_kafka = on_kafka
        self._limiter = limiter
        self._host: str | None = None  # until the first bytes have come

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        address = transport.get_extra_info("peername")
        self._host = str(address[0]) if isinstance(address, tuple) else ""
        self._protocol.connection_made(transport)
        self._limiter.opened(self._protocol, self._host)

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
        # If a request has arrived in this pass of the event loop, aiohttp would begin it with what it now discards.
        handler: Any = self._protocol
        if handler._waiter is not None and handler._waiter.done() and handler._task_handler is not None:
            handler._task_handler.cancel()
        self._protocol.connection_lost(error)
        self._limiter.closed(self._protocol)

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
ABANDONED_S = 0.5
"""A request is cancelled this long after its connection has ended. Some clients do not wait for the response."""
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
        followers_max: int = 0,
        on_kafka: Callable[[str], None] = lambda host: None,
        over_quota_s: Callable[[str], float] = lambda host: 0.0,
        files: FileBudget | None = None,
    ) -> None:
        self._server = server
        self._files = files
        self._buffer = bytearray(READ_BYTES)
        self._connections_max = connections_max
        self._followers_max = followers_max
        self._handshake_s = handshake_s
        self._on_kafka = on_kafka
        self._over_quota_s = over_quota_s
        self._silent: dict[asyncio.BaseProtocol, asyncio.TimerHandle] = {}
        # Invariant: each open connection is in exactly one of these four.
        self._pending: dict[asyncio.BaseProtocol, str] = {}  # with its host; the oldest comes first
        self._clients: set[asyncio.BaseProtocol] = set()
        self._nodes: set[asyncio.BaseProtocol] = set()
        self._followers: set[asyncio.BaseProtocol] = set()
        self._abandonable: dict[asyncio.BaseProtocol, asyncio.Task[Any]] = {}  # the running request, if it may end

    def __call__(self) -> asyncio.BaseProtocol:
        """Return the protocol for a new connection. asyncio calls this."""
        is_full = len(self._pending) + len(self._clients) >= self._connections_max + RESERVED_FOR_NODES
        if is_full and not self._evict_pending():
            return _RejectedConnection()
        return ProtocolDetector(self._server(), self._buffer, self._on_kafka, self)

    def opened(self, protocol: asyncio.BaseProtocol, host: str) -> None:
        self._pending[protocol] = host
        self._silent[protocol] = asyncio.get_running_loop().call_later(self._handshake_s, self._expel, protocol)

    def closed(self, protocol: asyncio.BaseProtocol) -> None:
        """Forget a connection, and end its request. This may be called more than once."""
        if (timer := self._silent.pop(protocol, None)) is not None:
            timer.cancel()
        self._pending.pop(protocol, None)
        self._clients.discard(protocol)
        self._nodes.discard(protocol)
        self._followers.discard(protocol)
        if (task := self._abandonable.pop(protocol, None)) is not None:
            asyncio.get_running_loop().call_later(ABANDONED_S, task.cancel)

    def _expel(self, protocol: asyncio.BaseProtocol) -> None:
        self.closed(protocol)
        if (transport := getattr(protocol, "transport", None)) is not None:
            transport.abort()

    def _evict_pending(self) -> bool:
        """Close some connections that are not yet admitted. Returns False if there are none.

        A full port finds the address with the most unadmitted connections, and closes its oldest ones. So a client that
        opens many disturbs no node at another address, and a node at the same address has time to authenticate.
        """
        if not self._pending:
            return False
        [(crowded, count)] = Counter(self._pending.values()).most_common(1)
        oldest = [each for each, host in self._pending.items() if host == crowded]
        for each in oldest[: min(EVICTIONS_AT_ONCE, math.ceil(count / 2))]:
            self._expel(each)
        return True

    def request_arrived(self, request: web.Request) -> None:
        """Stop the timer of a connection whose request head has arrived. aiohttp's own timeouts apply from here."""
        protocol = request.protocol
        if (timer := self._silent.pop(protocol, None)) is not None:
            timer.cancel()
            # A WebSocket replaces the ProtocolDetector, but this task lasts as long as the connection.
            request.task.add_done_callback(lambda _: self.closed(protocol))

    async def until_abandoned(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Run ``handler``, which is cancelled if the request's connection ends."""
        protocol, task = request.protocol, asyncio.current_task()
        assert task is not None
        self._abandonable[protocol] = task
        if request.transport is None:
            self.closed(protocol)
        try:
            return await handler(request)
        finally:
            self._abandonable.pop(protocol, None)

    def node_authenticated(self, protocol: asyncio.BaseProtocol) -> None:
        if self._pending.pop(protocol, None) is not None or protocol in self._clients:
            self._clients.discard(protocol)
            self._nodes.add(protocol)

    def admit_follower(self, request: web.Request) -> None:
        """Count a client's connection as an event stream until it closes. Raises OttlaError at their limit.

        Event streams leave ``connections.max``, and half of the node's file descriptors, to producers and consumers.
        """
        limit = self._followers_max if self._files is None else min(self._followers_max, self._files.clients_end // 2)
        if len(self._followers) >= limit:
            cause = "connections.followers.max" if limit == self._followers_max else "its limit of open files"
            detail = f"this node serves {limit} event streams, which is all that {cause} allows."
            raise OttlaError(detail, hint="Use another node.", code="OTTLA-TOO-MANY-STREAMS", retriable=True)
        if request.protocol in self._clients:  # or else it is closed already
            self._clients.remove(request.protocol)
            self._followers.add(request.protocol)

    def is_of_node(self, transport: asyncio.BaseTransport) -> bool:
        """Return whether the other side of this connection has proved that it is a node."""
        return any(getattr(each, "transport", None) is transport for each in self._nodes)

    def refuse(self, request: web.Request) -> web.Response | None:
        """Return an error if the request's connection exceeds a limit or a quota. Else admit it, and return None."""
        protocol = request.protocol
        if protocol in self._clients or protocol in self._nodes or request.path.startswith(EXEMPT_PATHS):
            return None
        if len(self._clients) >= self._connections_max:
            return _full(_REASON)
        if self._files is not None and _descriptor(request) >= self._files.clients_end + OPERATOR_FILES:
            self._files.note_refusal("connection")
            return _full(self._files.reason)
        if wait_s := self._over_quota_s(request.remote or ""):
            return _over_quota(wait_s)
        if self._pending.pop(protocol, None) is not None:  # or else it is closed already
            self._clients.add(protocol)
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


def limiter_middleware(
    guard: Callable[[], ConnectionLimiter | None], ends_with_connection: Callable[[web.Request], bool]
) -> Middleware:
    """Return the middleware that reports each request to the ConnectionLimiter, and refuses those above its limits."""

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        current = guard()
        if current is not None:
            current.request_arrived(request)
            if (refused := current.refuse(request)) is not None:
                return refused
            follower_admission.set(current.admit_follower)
            when_proved(partial(current.node_authenticated, request.protocol))
            if ends_with_connection(request):
                return await current.until_abandoned(request, handler)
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
            followers_max=self._settings.connections_followers_max,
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
