"""A client's connections to nodes, and their pool. Requests are pipelined; responses may arrive in any order."""

import asyncio
import errno
import logging
import math
import re
import ssl
import sys
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import PurePath
from typing import Literal, NamedTuple

import aiohttp

from ottla.common.clock import Clock
from ottla.common.randomness import RandomSource
from ottla.common.reasons import ErrorInfo, Reason
from ottla.common.tasks import retrieve_exception
from ottla.log.model import new_tuple
from ottla.protocol.addresses import Address
from ottla.protocol.error_info import info_in_headers
from ottla.protocol.frames import (
    JOINED_BYTES_MAX,
    RESPONSE_FRAME_BYTES_MAX,
    STREAM_PATH,
    BadFrame,
    Buffer,
    decode_response,
    encode_frame,
    frame_parts,
)
from ottla.protocol.requests import ErrorResponse, Request, Response
from ottla.wire.deadlines import Deadlines
from ottla.wire.frames import CloseCode, Payload
from ottla.wire.progress import stall_timeout
from ottla.wire.stream import StreamEnded, WebSocketStream
from ottla.wire.upgrade import UpgradeRefused, open_stream

from ..errors import AuthenticationFailed, ConfigError, ConnectFailed, OttlaError
from ..version import VERSION
from .distance import MeasuringConnector
from .login import Login, LoginTimeout, cause_of, login_hint
from .tls import scheme_of, tls_failure

log = logging.getLogger("ottla.client")

# --- client name ------------------------------------------------------------------------------------------------------
# The name under which this program connects, which distinguishes it from others on the same machine.

NAME_MAX = 100


def program(arguments: list[str]) -> str:
    """Return the SDK's version, and the name of the program's file if it has one: ``0.1.0 billing.py``.

    For the `ottla` command, the first argument is added: ``0.1.0 ottla consume``.
    """
    name = PurePath(arguments[0]).name if arguments else ""
    if name == "ottla":
        words = 2 if arguments[1:3] == ["queue", "put"] else 1  # a producer, unlike the other commands of queues
        name = " ".join([name, *arguments[1 : 1 + words]])
    if name.startswith("-") or not name.isascii() or not name.isprintable():  # "-c" has no file
        return VERSION
    return f"{VERSION} {name[:NAME_MAX]}".rstrip()


PROGRAM = program(sys.argv)


# --- connection -------------------------------------------------------------------------------------------------------


CONNECT_TIMEOUT_S = 2.0
CONGESTED_CONNECT_TIMEOUT_S = 10.0
"""The timeout of a handshake that shares a slow link with this client's transfers."""
TRANSFER_GAP_S = 5.0
"""A slow transfer counts as moving for this long after its last progress, since retransmissions make it pause."""
PING_INTERVAL_S = PONG_WAIT_S = 5.0
"""After 5 s of silence the SDK pings a node, and gives the connection up after another 5 s. A host that lost power
resets no connection, and some requests may take a minute, so the request timeout alone would notice too late."""
SDK_HEADER = "Ottla-Client"
"""Signals to a node that this client knows status 401 and the error codes of permissions. Its value is the version and
the program's name.
"""
LOGIN_HINT = "Give user and password, or a token."
IN_FLIGHT_MAX = 1_000
"""The maximum of in-flight requests per stream. Further requests wait for a response to one of these."""


Dial = Callable[[Address], Awaitable[WebSocketStream | None]]


class ConnectionLost(OttlaError):
    """A connection to a node could not be opened, broke or timed out. Requests may or may not have been applied."""

    code = "OTTLA-CONNECTION-LOST"
    retriable = True


class AddressUnreachable(ConnectionLost):
    """No connection to an address could be opened, or the login there got no usable response."""


class LoginRefused(AuthenticationFailed, ConnectionLost):
    """A node refused the connection because the client failed to authenticate."""

    retriable = False


class ReceivedResponse(NamedTuple):
    """A response and the bytes of the record batches that follow it."""

    message: Response
    body: memoryview


OnResponse = Callable[[Response | ConnectionLost], None]
"""The callback of a request. It must not raise."""
Watch = tuple[float, Callable[[], Awaitable[None]]]
"""Seconds, and a coroutine function that runs from then on until a request has its response."""


class Connection:
    """An open stream to one node, created by ``open``. A lost connection is never reopened."""

    def __init__(self, stream: WebSocketStream, address: str) -> None:
        self.address = address
        self._stream = stream
        self._number = 0
        self._waiting: dict[int, asyncio.Future[ReceivedResponse] | OnResponse] = {}
        self._loop = asyncio.get_running_loop()
        self._blocked = 0  # requests that wait for capacity
        self._turn = asyncio.Lock()  # keeps their order
        self._has_capacity = asyncio.Event()
        self._lost: ConnectionLost | None = None
        self._is_dropped = False
        self._needs_flush = False  # requests without a response may be on their way
        self._deadlines = Deadlines()
        stream.deliver(self._take, self._ended)

    @classmethod
    async def open(
        cls,
        session: aiohttp.ClientSession,
        host: str,
        port: int,
        rng: RandomSource,
        login: Login | None = None,
        dial: Dial | None = None,
        scheme: str = "http",
        timeout_s: float | None = None,
    ) -> "Connection":
        """Connect to a node. Raises ConnectionLost, or its subclass LoginRefused if the login fails.

        ``dial`` may supply the stream. If it returns None, a WebSocket is opened, with TLS if ``scheme`` is "https".
        """
        address = Address(host, port)
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                stream = None if dial is None else await dial(address)
            if stream is None:
                url = f"{scheme}://{address}{STREAM_PATH}"
                stream = await _open_stream(session, url, address, rng, login, timeout_s or CONNECT_TIMEOUT_S)
        except AuthenticationFailed as failed:
            raise LoginRefused(str(failed.args[0]), hint=failed.hint, info=failed.info) from failed
        except LoginTimeout as error:
            raise AddressUnreachable(str(error), info=error.info) from error
        except UpgradeRefused as error:
            info = info_in_headers(error.headers)
            if error.status == 401:
                raise LoginRefused(f"{address}: {error}.", hint=login_hint(info, LOGIN_HINT), info=info) from error
            if error.status == 503 and not error.explained:
                raise ConnectionLost(f"{address}: it is not ready.", info=ErrorInfo(Reason.NOT_READY)) from error
            raise ConnectionLost(f"{address}: {error}.", info=info) from error
        except (aiohttp.ClientError, OSError, TimeoutError) as error:
            problem, info = _short(error)
            if scheme == "https" and login is None and _is_hang_up(error):
                problem = "it closed the connection, and may refuse the client certificate"
                info = ErrorInfo(Reason.CERTIFICATE_REFUSED)
            raise AddressUnreachable(f"{address}: {problem}.", info=info) from error
        return cls(stream, str(address))

    @property
    def usable(self) -> bool:
        return self._lost is None and not self._is_dropped and not self._stream.closed

    @property
    def idle(self) -> bool:
        return not self._waiting and not self._needs_flush

    @property
    def can_send(self) -> bool:
        """Whether a request can be written without waiting."""
        return self._lost is None and self._stream.writable and len(self._waiting) < IN_FLIGHT_MAX

    def moved_at_s(self) -> float:
        """Return the event loop's time at which a slow transfer in either direction last moved."""
        return self._stream.progress.moved_at_s()

    @property
    def uploaded_at_s(self) -> float:
        """When a slow transfer to the node was last seen to move. Any thread may read this."""
        return self._stream.progress.known_sent_at_s

    @property
    def is_transferring(self) -> bool:
        return self._loop.time() - self.moved_at_s() < TRANSFER_GAP_S

    @property
    def is_congested(self) -> bool:
        """Whether a request would wait behind others."""
        return not self._stream.writable or (self._stream.progress.was_slow and self.is_transferring)

    async def until_can_send(self) -> None:
        """Wait until the node has read earlier requests, and there is capacity for another. Raises ConnectionLost."""
        await self._drain()
        await self._wait_for_capacity()
        if self._lost is not None:
            raise self._lost

    def call(self, message: Request, batches: Sequence[Buffer], on_response: OnResponse) -> None:
        """Send a request with a callback instead of a future, and without a timeout. ``can_send`` must be true.

        ``on_response`` is called once, after this method has returned, with the response or a ConnectionLost.
        """
        assert self._lost is None
        number = self._number = self._number + 1
        self._waiting[number] = on_response
        try:
            self._put(number, message, batches)
        except BaseException:
            self._release_capacity(number)
            raise

    async def request(
        self, message: Request, batches: Sequence[Buffer] = (), *, timeout_s: float, watch: Watch | None = None
    ) -> ReceivedResponse:
        """Send a request and return its response, which may be an ErrorResponse.

        Raises ConnectionLost, also after ``timeout_s`` in which no response arrives and no slow transfer moves.
        """
        if self._blocked or len(self._waiting) >= IN_FLIGHT_MAX or not self._stream.writable:
            return await self._request_later(message, batches, timeout_s, watch)
        number, future = self._expect()
        if watch is None or watch[0] >= timeout_s:
            deadline = self._deadlines.add(timeout_s, partial(self._expire, future, timeout_s))
        else:
            deadline = self._deadlines.add(watch[0], partial(self._begin_watch, future, timeout_s, watch))
        try:
            if self._lost is None:
                self._put(number, message, batches)
            return await future
        finally:
            self._deadlines.discard(deadline)
            self._release_capacity(number)

    async def _request_later(
        self, message: Request, batches: Sequence[Buffer], timeout_s: float, watch: Watch | None
    ) -> ReceivedResponse:
        watching = None if watch is None else asyncio.create_task(_delayed(*watch))
        try:
            async with stall_timeout(timeout_s, self.moved_at_s):  # sending blocks if the node does not read
                return await (await self.send(message, batches))
        except TimeoutError:
            raise self._timeout_error(timeout_s) from None
        finally:
            if watching is not None:
                watching.cancel()

    def _begin_watch(self, future: "asyncio.Future[ReceivedResponse]", timeout_s: float, watch: Watch) -> None:
        if not future.done():
            watching = asyncio.ensure_future(watch[1]())
            future.add_done_callback(lambda _: watching.cancel())
            self._expire_after(timeout_s - watch[0], future, timeout_s)

    def _expire_after(self, wait_s: float, future: "asyncio.Future[ReceivedResponse]", timeout_s: float) -> None:
        deadline = self._deadlines.add(max(wait_s, 0.001), partial(self._expire, future, timeout_s))
        future.add_done_callback(lambda _: self._deadlines.discard(deadline))

    def _expire(self, future: "asyncio.Future[ReceivedResponse]", timeout_s: float) -> None:
        if future.done():
            return
        if (left_s := self.moved_at_s() + max(timeout_s, TRANSFER_GAP_S) - self._loop.time()) > 0:
            self._expire_after(left_s, future, timeout_s)
        else:
            future.set_exception(self._timeout_error(timeout_s))

    def _timeout_error(self, timeout_s: float) -> ConnectionLost:
        return ConnectionLost(f"{self.address} did not answer within {timeout_s:g} s.")

    async def send(self, message: Request, batches: Sequence[Buffer] = ()) -> "asyncio.Future[ReceivedResponse]":
        """Send a request and return a future of its response. Requests are sent in the order of the calls.

        The future raises ConnectionLost. Cancel it if the response is no longer needed.
        """
        if self._blocked or len(self._waiting) >= IN_FLIGHT_MAX:
            await self._wait_for_capacity()
        number, future = self._expect()
        future.add_done_callback(lambda done: self._forget(number, done))
        if self._lost is not None:
            return future
        try:
            await self._write(number, message, batches)
        except BaseException:  # cancelled: the caller never gets the future
            future.cancel()
            raise
        return future

    async def _wait_for_capacity(self) -> None:
        """Wait until earlier requests have been sent, and fewer than IN_FLIGHT_MAX are in flight."""
        self._blocked += 1
        try:
            async with self._turn:
                while len(self._waiting) >= IN_FLIGHT_MAX:
                    self._has_capacity.clear()
                    await self._has_capacity.wait()
        finally:
            self._blocked -= 1

    def _release_capacity(self, number: int) -> None:
        del self._waiting[number]
        if self._blocked:
            self._has_capacity.set()

    def _expect(self) -> tuple[int, "asyncio.Future[ReceivedResponse]"]:
        """Register a request, and return (correlation id, response future). The caller must release the id."""
        future: asyncio.Future[ReceivedResponse] = self._loop.create_future()
        number = self._number = self._number + 1
        self._waiting[number] = future
        if self._lost is not None:
            future.set_exception(self._lost)
        return number, future

    async def send_without_response(self, message: Request, batches: Sequence[Buffer] = ()) -> None:
        """Send a request that gets no response (acks=0). Raises ConnectionLost."""
        if self._lost is not None:
            raise self._lost
        self._number += 1
        self._needs_flush = True
        await self._write(self._number, message, batches)
        if self._lost is not None:
            raise self._lost

    async def _write(self, number: int, message: Request, batches: Sequence[Buffer]) -> None:
        self._put(number, message, batches)
        await self._drain()

    async def _drain(self) -> None:
        if not self._stream.writable:
            try:
                await self._stream.drain()
            except StreamEnded as error:
                self._lose(str(error))

    def _put(self, number: int, message: Request, batches: Sequence[Buffer]) -> None:
        try:
            if not batches or (len(batches) == 1 and len(batches[0]) <= JOINED_BYTES_MAX):
                self._stream.send(encode_frame(number, message, batches))
            else:
                self._stream.send(*frame_parts(number, message, batches))
        except StreamEnded as error:
            self._lose(str(error))
        except OverflowError:
            raise ConfigError(
                f"a number has more than 64 bits: {message!r:.300}.", hint="Give a smaller one."
            ) from None

    def _forget(self, number: int, future: "asyncio.Future[ReceivedResponse]") -> None:
        self._release_capacity(number)
        retrieve_exception(future)  # a cancelled caller will not do so

    def _take(self, frame: Payload) -> None:
        try:
            number, message, body = decode_response(frame)
        except BadFrame as error:
            self._lose(str(error))
            self._stream.abort()
            return
        if number == 0 and isinstance(message, ErrorResponse):
            self._lose(message.message)
            return
        waiter = self._waiting.get(number)
        if callable(waiter):
            self._release_capacity(number)
            waiter(message)
        elif waiter is not None and not waiter.done():
            waiter.set_result(new_tuple(ReceivedResponse, (message, body)))

    def _ended(self) -> None:
        if self._stream.close_code == CloseCode.MESSAGE_TOO_BIG:
            self._lose("the node closed the stream, because a request was larger than its setting frame.bytes.max")
        else:
            closed = self._stream.close_code != CloseCode.ABNORMAL_CLOSURE
            self._lose("the node closed the stream" if closed else self._stream.reason)

    def _lose(self, reason: str) -> None:
        if self._lost is None:
            self._lost = ConnectionLost(f"{self.address}: {reason}.")
        for number, waiter in list(self._waiting.items()):
            if callable(waiter):
                self._release_capacity(number)
                self._loop.call_soon(waiter, self._lost)  # its owner may be writing a request
            elif not waiter.done():
                waiter.set_exception(self._lost)

    def close_soon(self, reason: str = "closed") -> "asyncio.Task[None]":
        """Start ``close``. From now on the connection is not ``usable``."""
        self._is_dropped, self._needs_flush = True, False
        return asyncio.create_task(self.close(reason))

    async def close(self, reason: str = "closed") -> None:
        """Close the stream. Requests that await a response fail with ConnectionLost; those with acks=0 are flushed."""
        self._lose(reason)
        await self._stream.close(flush_s=TRANSFER_GAP_S if self._needs_flush else 0.0)

    def abort(self) -> None:
        """Close the connection without waiting for the node."""
        self._lose("closed")
        self._stream.abort()


async def _delayed(wait_s: float, work: Callable[[], Awaitable[None]]) -> None:
    await asyncio.sleep(wait_s)
    await work()


async def _open_stream(
    session: aiohttp.ClientSession, url: str, address: Address, rng: RandomSource, login: Login | None, timeout_s: float
) -> WebSocketStream:
    """Open a WebSocket stream, logging in first if there are credentials. An expired token is renewed once."""
    for is_last in (False, True):
        token = "" if login is None else await login.token(session, address, rng)
        headers = {SDK_HEADER: PROGRAM, **({"Authorization": f"Bearer {token}"} if token else {})}
        try:
            async with asyncio.timeout(timeout_s):
                return await open_stream(
                    session,
                    url,
                    rng,
                    message_bytes_max=RESPONSE_FRAME_BYTES_MAX,
                    ping_interval_s=PING_INTERVAL_S,
                    pong_wait_s=PONG_WAIT_S,
                    more_headers=headers,
                )
        except UpgradeRefused as error:
            if error.status != 401 or is_last or login is None or not login.forget(token):
                raise
    raise AssertionError("unreachable")


def _is_hang_up(error: BaseException) -> bool:
    """Return whether ``error`` shows that the node closed the connection: by a TLS alert, a reset or a close."""
    resets = (errno.ECONNRESET, errno.EPIPE)
    if re.search(r"_ALERT_(UNKNOWN_CA|\w*CERTIFICATE|DECRYPT_ERROR)", str(error)):
        return True
    return isinstance(error, aiohttp.ServerDisconnectedError) or getattr(error, "errno", None) in resets


def _short(error: BaseException) -> tuple[str, ErrorInfo | None]:
    cause = cause_of(error)
    if (failure := tls_failure(cause)) is not None:
        return str(failure), failure.info
    if isinstance(cause, ConnectionRefusedError):
        return "connection refused", None
    if isinstance(error, aiohttp.ClientConnectorDNSError):
        return "no such host", ErrorInfo(Reason.NO_SUCH_HOST)
    if isinstance(error, TimeoutError):
        return "no answer in time", None
    return str(cause) or type(cause).__name__, None


# --- connection pool --------------------------------------------------------------------------------------------------

FAILURE_REMEMBERED_S = 10.0
"""For this long after a failure, a node is tried only after all others."""

OPEN_AHEAD_MAX = 9
"""A distant client connects to all nodes before it needs them, unless there are more than this."""

ConnectionPurpose = Literal["main", "fetch", "control"]
"""``main`` is for produce requests and lookups, ``fetch`` for long polls and bulk data. ``control`` is for heartbeats,
commits and metadata, which must not wait behind records. They use ``main`` unless that is congested."""


class ConnectionPool:
    """The connection pool. It has one connection per address and purpose, and reopens lost ones on demand.

    ``on_open`` is called whenever a connection was opened. ``login`` and ``dial`` are as in ``Connection.open``. With
    ``tls``, all connections use TLS. ``bootstrap`` has the addresses that the user has named.
    """

    def __init__(
        self,
        clock: Clock,
        rng: RandomSource,
        on_open: Callable[[Address], None] = lambda address: None,
        login: Login | None = None,
        dial: Dial | None = None,
        tls: ssl.SSLContext | None = None,
        bootstrap: Sequence[Address] = (),
    ) -> None:
        self._tls = tls
        self._login = login
        self._dial = dial
        self._clock = clock
        self._on_open = on_open
        self._rng = rng
        self._session: aiohttp.ClientSession | None = None
        self._connections: dict[tuple[Address, ConnectionPurpose], Connection] = {}
        self._opening: dict[tuple[Address, ConnectionPurpose], asyncio.Task[Connection]] = {}
        self._closing: set[asyncio.Task[None]] = set()
        self._failed_s: dict[Address, float] = {}
        self._closed = False
        self._connector: MeasuringConnector | None = None
        self._bootstrap = bootstrap
        self._warming: dict[Address, asyncio.Task[None]] = {}
        self._handshakes: list[asyncio.Timeout] = []  # ``reset`` removes them, and lets them expire
        self.verify: Callable[[Address, Connection], Awaitable[None]] | None = None  # may refuse a new connection

    def sibling(self) -> "ConnectionPool":
        """Return an empty pool with the same credentials, and a login of its own."""
        login = None if self._login is None else self._login.sibling()
        return ConnectionPool(self._clock, self._rng, login=login, tls=self._tls)

    def reset(self, logged_in: "ConnectionPool | None" = None) -> None:
        """Fail all requests and handshakes at once. Later connections use the token of the sibling ``logged_in``."""
        for connection in self._connections.values():
            connection.abort()
        while self._handshakes:
            self._handshakes.pop().reschedule(0)
        self._failed_s.clear()
        if self._connector is not None:
            self._connector.clear_dns_cache()
        if logged_in is not None and logged_in._login is not None:
            self._login = logged_in._login.sibling(with_token=True)

    @property
    def is_distant(self) -> bool:
        return self._connector is not None and self._connector.is_distant

    def moved_at_s(self, purpose: ConnectionPurpose) -> float:
        """Return the event loop's time at which a slow transfer on any connection for this purpose last moved."""
        times_s = (each.moved_at_s() for key, each in self._connections.items() if key[1] == purpose)
        return max(times_s, default=-math.inf)

    def uploaded_at_s(self) -> float:
        """Return when a slow transfer to any node was last seen to move. Any thread may call this."""
        return max((each.uploaded_at_s for each in self._connections.copy().values()), default=-math.inf)

    def open_ahead(self, addresses: Collection[Address], purpose: ConnectionPurpose = "main") -> None:
        """Begin to open these connections if the cluster is distant, so that their handshakes overlap other work."""
        if self.is_distant and len(addresses) <= OPEN_AHEAD_MAX and not self._closed:
            for address in addresses:
                if self.find(address, purpose) is None:
                    self._begin_open((address, purpose))

    def _warm_up(self) -> None:
        """While the login at one distant node runs, do the handshakes of TCP and TLS with the other named ones."""
        if self._login is not None and self._login.needs_handshake and not self._closed:
            for address in self._bootstrap[:OPEN_AHEAD_MAX]:
                if (address, "main") not in self._opening:
                    self._warming[address] = asyncio.create_task(self._warm(address), name=f"warm-{address}")

    async def _warm(self, address: Address) -> None:
        assert self._session is not None
        url = f"{scheme_of(self._tls)}://{address}/health/live"  # the session keeps the connection for the next request
        with suppress(aiohttp.ClientError, OSError):
            async with asyncio.timeout(CONNECT_TIMEOUT_S), self._session.get(url, allow_redirects=False) as response:
                await response.read()

    def is_open(self, address: Address) -> bool:
        return self.find(address, "main") is not None

    def find(self, address: Address, purpose: ConnectionPurpose) -> Connection | None:
        connection = self._connections.get((address, purpose))
        return connection if connection is not None and connection.usable else None

    def failed(self, address: Address) -> None:
        """Remember for FAILURE_REMEMBERED_S that the node did not respond."""
        self._failed_s[address] = self._clock.monotonic()

    def last_failure_s(self, address: Address) -> float:
        """Return the monotonic time of a node's last remembered failure, or minus infinity."""
        failed_s = self._failed_s.get(address, -math.inf)
        return failed_s if self._clock.monotonic() - failed_s < FAILURE_REMEMBERED_S else -math.inf

    async def connect(self, address: Address, purpose: ConnectionPurpose) -> Connection:
        """Return the connection, opened if necessary. Concurrent calls share one attempt. Raises ConnectionLost."""
        if (connection := self.find(address, purpose)) is not None:
            return connection
        if purpose == "control":
            if (main := self.find(address, "main")) is None:
                purpose = "main"
            elif not main.is_congested:
                return main
        if self._closed:
            raise ConnectionLost("the client is closed.")
        return await asyncio.shield(self._begin_open((address, purpose)))

    def _begin_open(self, key: tuple[Address, ConnectionPurpose]) -> "asyncio.Task[Connection]":
        task = self._opening.get(key)
        if task is None:
            task = asyncio.create_task(self._open(key), name=f"open-{key[0]}")
            self._opening[key] = task
            task.add_done_callback(retrieve_exception)
            task.add_done_callback(lambda _: self._opening.pop(key, None))
        return task

    async def _open(self, key: tuple[Address, ConnectionPurpose]) -> Connection:
        address, _ = key
        if self._session is None:
            self._connector = MeasuringConnector(self._warm_up, limit=0, ssl=True if self._tls is None else self._tls)
            self._session = aiohttp.ClientSession(connector=self._connector, trust_env=False)
        old = self._connections.pop(key, None)
        if old is not None:
            await old.close()
        if (warming := self._warming.pop(address, None)) is not None:
            await warming
        is_congested = any(each.is_transferring for each in self._connections.values())
        timeout_s = CONGESTED_CONNECT_TIMEOUT_S if is_congested else CONNECT_TIMEOUT_S
        try:
            connection = await self._handshake(self._session, address, timeout_s)
        except ConnectionLost:
            self.failed(address)
            raise
        self._failed_s.pop(address, None)
        self._connections[key] = connection
        self._on_open(address)
        return connection

    async def _handshake(self, session: aiohttp.ClientSession, address: Address, timeout_s: float) -> Connection:
        with suppress(TimeoutError), ExitStack() as unless_used:
            async with asyncio.timeout(None) as handshake:
                self._handshakes.append(handshake)
                try:
                    connection = await Connection.open(
                        session, *address, self._rng, self._login, self._dial, scheme_of(self._tls), timeout_s
                    )
                    unless_used.callback(connection.abort)
                    if self.verify is not None:
                        await self.verify(address, connection)
                finally:
                    if is_wanted := handshake in self._handshakes:
                        self._handshakes.remove(handshake)
            if is_wanted:
                unless_used.pop_all()
                return connection
        raise ConnectionLost(f"{address}: closed.")

    async def authorization(self, address: Address) -> dict[str, str]:
        """Return the ``Authorization`` header for plain HTTP requests to a node. It is empty without a login."""
        if self._login is None:
            return {}
        assert self._session is not None
        return {"Authorization": f"Bearer {await self._login.token(self._session, address, self._rng)}"}

    async def move(self, old: Address, new: Address) -> None:
        """Open the ``main`` connection to ``new``, and then close the one to ``old`` if it has no request in flight."""
        with suppress(ConnectionLost):
            await self.connect(new, "main")
            connection = self._connections.get((old, "main"))
            if connection is not None and connection.idle:
                self.drop(connection)

    def drop(self, connection: Connection, reason: str = "closed") -> None:
        """Close a connection. Its open requests fail with ConnectionLost."""
        for key, held in list(self._connections.items()):
            if held is connection:
                del self._connections[key]
                task = connection.close_soon(reason)
                self._closing.add(task)
                task.add_done_callback(self._closing.discard)

    async def close(self) -> None:
        """Close all connections, or abort them if this call is cancelled. Idempotent."""
        self._closed = True
        opening: list[asyncio.Task[object]] = [*self._opening.values(), *self._warming.values()]
        for task in opening:
            task.cancel()
        try:
            await asyncio.gather(*opening, *self._closing, return_exceptions=True)
            await asyncio.gather(*(each.close() for each in self._connections.values()), return_exceptions=True)
        except asyncio.CancelledError:
            for connection in self._connections.values():
                connection.abort()
            raise
        finally:
            self._connections = {}
            session, self._session = self._session, None
            if session is not None:
                await session.close()


# --- outages ----------------------------------------------------------------------------------------------------------
# Logs when no node is reachable, and when one is again. Producers and consumers retry silently.

TIMEOUT_S = 2.0
"""An outage is logged once attempts have failed for this long. A restart or failover is shorter."""


KEEPS_TRYING = {"keeps_trying": True}
"""Marks a log record that promises further attempts, which a stopping program does not show."""


class Outage:
    """Logs a warning when no node of the cluster is reachable, and another when one responds again."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._since_s: float | None = None
        self._logged = False

    def goes_on(self, error: ConnectFailed) -> None:
        """Record that no node responded. Logs one warning once the failures have lasted TIMEOUT_S."""
        now_s = self._clock.monotonic()
        if self._since_s is None:
            self._since_s = now_s
        elif not self._logged and now_s - self._since_s >= TIMEOUT_S:
            self._logged = True
            log.warning("%s: %s The client keeps trying.", error.code, error.args[0], extra=KEEPS_TRYING)

    def is_over(self) -> None:
        """Record that a node responded, and log the end of the outage if its start was logged."""
        if self._logged and self._since_s is not None:
            log.info("The cluster answers again, after %.0f s.", self._clock.monotonic() - self._since_s)
        self._since_s, self._logged = None, False
