"""Accepts the streams of the SDK: those of clients, and those on which other nodes send requests for clients."""

import asyncio
from typing import NamedTuple, Protocol

import msgspec
import structlog
from aiohttp import web

from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.nodes import PlainClient
from ottla.wire.accept import accept_stream
from ottla.wire.stream import WebSocketStream

from ..api.dispatch import Api
from ..api.security.authorization import RequestAuthorizer
from ..http.authentication import NOT_LOGGED_IN, current_caller
from ..http.external import external_response, is_external
from ..metrics.clients import OpenConnection
from ..metrics.node_metrics import Metrics
from ..replication.replica_manager import ReplicaManager
from ..resources.memory_budget import MemoryBudget
from ..security.access import SDK, Caller, is_private
from ..security.http_logins import HttpLogins
from ..settings import Settings
from .node_connections import InternalStreams
from .sdk_connection import SdkConnection

log = structlog.get_logger(__name__)

PING_INTERVAL_S = 30.0
"""Interval of WebSocket pings. A client that disappeared is noticed after one and a half intervals."""
FIRST_MESSAGE_S = 10.0
LAST_RESPONSES_S = 0.2
"""A stream that must end is not read any more. It stays open for so long, for responses to earlier requests."""
AGAIN = "the client must log in again"

_on_behalf = msgspec.msgpack.Decoder(tuple[str, str, frozenset[str]])


class SdkComponents(Protocol):
    """The components of a node that are needed to serve an SDK connection."""

    api: Api
    internal: InternalStreams
    manager: ReplicaManager


class _Open(NamedTuple):
    """An open SDK stream. ``was_checked`` is whether its caller's permissions were enforced when it was opened."""

    caller: Caller
    was_checked: bool
    stream: WebSocketStream
    opened_s: float


class SdkAcceptor:
    """Accepts the SDK's WebSocket streams, and tracks the open ones."""

    def __init__(self, settings: Settings, metrics: Metrics, total: MemoryBudget, logins: HttpLogins) -> None:
        self._settings = settings
        self._metrics = metrics
        self._total = total
        self._logins = logins
        self._open: dict[SdkConnection, _Open] = {}

    async def serve(self, request: web.Request, parts: SdkComponents) -> web.StreamResponse:
        """Accept an SDK client's WebSocket, and serve its requests until it ends."""
        caller = current_caller()
        response, stream = await accept_stream(
            request, message_bytes_max=self._settings.frame_bytes_max, ping_interval_s=PING_INTERVAL_S
        )
        self._metrics.connections.labels(kind="data").inc()
        await self._run(stream, parts, caller)
        return response

    async def serve_node(self, request: web.Request, parts: SdkComponents) -> web.StreamResponse:
        """Serve the stream of another node. Its first message names the client for whom it sends requests, if any."""
        response, stream = await parts.internal.client(request, self._settings.frame_bytes_max)
        if stream is None:
            return response
        try:
            async with asyncio.timeout(FIRST_MESSAGE_S):
                principal, host, roles = _on_behalf.decode(await stream.receive_bytes())
        except (ConnectionError, TimeoutError, msgspec.MsgspecError, UnicodeDecodeError) as error:
            log.warning("stream.refused", why=f"the first message of a node is missing or wrong: {error}")
            await stream.close()
            return response
        await self._run(stream, parts, self._logins.node(principal, host, roles))
        return response

    async def _run(self, stream: WebSocketStream, parts: SdkComponents, caller: Caller) -> None:
        checks = RequestAuthorizer(caller, parts.api.begin, lambda: parts.manager.image)
        data = SdkConnection(stream, parts.api, self._settings, self._total, parts.manager, checks)
        if is_external():
            data.translate = lambda response: external_response(response, parts.manager.image)
        self._open[data] = _Open(caller, caller.is_checked, stream, asyncio.get_running_loop().time())
        if caller.must_log_in:
            data.end(NOT_LOGGED_IN, ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
        timer = self._when_expired(caller, data)
        try:
            await data.run()
        finally:
            if timer is not None:
                timer.cancel()
            self._open.pop(data, None)
            await stream.close()

    def _when_expired(self, caller: Caller, data: SdkConnection) -> asyncio.TimerHandle | None:
        left_s = self._logins.left_s(caller.login)
        if left_s is None:
            return None
        error = ErrorCode.CLUSTER_AUTHORIZATION_FAILED
        return asyncio.get_running_loop().call_later(left_s, data.end, "the token has expired", error)

    def connections(self) -> list[OpenConnection]:
        """Return the connections of the SDK's clients, without those of other nodes."""
        found = []
        for data, (caller, _, stream, opened_s) in self._open.items():
            if caller.port == "sdk":
                version, _, program = caller.program.removeprefix(SDK).partition(" ")
                about = caller.port, caller.principal, program, f"{SDK.strip()}/{version}"
                found.append(OpenConnection(*about, stream.transport, opened_s, data.requests))
        return found

    def plain_clients(self) -> list[PlainClient]:
        """Return the clients on other machines that do not use TLS."""
        callers = [each.caller for each in self._open.values()]
        exposed = [caller for caller in callers if not is_private(caller.host, has_tls=caller.has_tls)]
        return [PlainClient("http", caller.host, caller.principal, caller.program) for caller in exposed]

    def security_changed(self) -> None:
        """End the streams of clients who must log in again. Running requests get LAST_RESPONSES_S to complete."""
        self._logins.access.in_flight.security_changed()  # also the other requests of the HTTP port
        loop = asyncio.get_running_loop()
        for data, (caller, was_checked, *_) in self._open.items():
            if caller.has_ended or (caller.is_checked and not was_checked):
                data.finish()  # one of its requests may have changed the users, and needs its response
                loop.call_later(LAST_RESPONSES_S, data.end, AGAIN, ErrorCode.CLUSTER_AUTHORIZATION_FAILED)

    def finish(self) -> None:
        for data in self._open:
            data.finish()

    async def leave(self) -> None:
        await asyncio.gather(*(data.leave() for data in list(self._open)), return_exceptions=True)
