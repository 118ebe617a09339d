"""The WebSocket handshake (RFC 6455, section 4) of client and server, with aiohttp's HTTP."""

import base64
import binascii
import hashlib
from collections.abc import Awaitable, Mapping
from typing import Any, Protocol

import aiohttp
from aiohttp import hdrs, web

from ottla.common.randomness import RandomSource

from .stream import WebSocketStream

VERSION = "13"
KEY_BYTES = 16
_GUID = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


class Getter(Protocol):
    """An HTTP session, of which only this method is needed."""

    def get(self, url: str, **options: Any) -> Awaitable[aiohttp.ClientResponse]:
        """Send a GET request."""
        ...


class UpgradeRefused(ConnectionError):
    """The server did not accept the WebSocket. ``status`` is its HTTP status.

    ``explained`` is whether the server gave a reason in the header ``Ottla-Problem``. The message is then its reason.
    """

    def __init__(self, status: int, message: str, *, explained: bool = False) -> None:
        super().__init__(message)
        self.status = status
        self.explained = explained


class _Early:
    """Collects bytes that aiohttp had read beyond the handshake."""

    def __init__(self) -> None:
        self.data = b""

    def feed_data(self, data: bytes) -> tuple[bool, bytes]:
        self.data += data
        return False, b""

    def feed_eof(self) -> None:
        """Ignore the end of data, because the WebSocketStream is notified as well."""


def _proof_of(key: str) -> str:
    return base64.b64encode(hashlib.sha1(key.encode() + _GUID, usedforsecurity=False).digest()).decode()


def _key_of(request: web.Request) -> str:
    """Return the client's key. Raises HTTPBadRequest if the request is not a valid WebSocket handshake."""
    headers = request.headers
    if headers.get(hdrs.UPGRADE, "").strip().lower() != "websocket":
        raise web.HTTPBadRequest(text="no WebSocket upgrade: the request has no 'Upgrade: websocket'\n")
    if "upgrade" not in headers.get(hdrs.CONNECTION, "").lower():
        raise web.HTTPBadRequest(text="no WebSocket upgrade: the request has no 'Connection: Upgrade'\n")
    if headers.get(hdrs.SEC_WEBSOCKET_VERSION) != VERSION:
        raise web.HTTPBadRequest(text=f"the WebSocket version is not {VERSION}\n")
    key = headers.get(hdrs.SEC_WEBSOCKET_KEY, "")
    try:
        if len(base64.b64decode(key, validate=True)) == KEY_BYTES:
            return key
    except (binascii.Error, ValueError):
        pass
    raise web.HTTPBadRequest(text=f"Sec-WebSocket-Key must be {KEY_BYTES} bytes in base64\n")


async def accept_stream(
    request: web.Request, *, message_bytes_max: int, ping_interval_s: float | None = None
) -> tuple[web.StreamResponse, WebSocketStream]:
    """Accept a WebSocket. Returns the stream, and the response that the aiohttp handler must return when it has ended.

    Raises HTTPBadRequest, and ConnectionError if the client has disconnected.
    """
    response = web.StreamResponse(
        status=101,
        headers={
            hdrs.UPGRADE: "websocket",
            hdrs.CONNECTION: "Upgrade",
            hdrs.SEC_WEBSOCKET_ACCEPT: _proof_of(_key_of(request)),
        },
    )
    response.force_close()
    await response.prepare(request)
    transport, http = request.transport, request.protocol
    if transport is None:
        raise ConnectionResetError("the client left during the handshake")
    stream = WebSocketStream(transport, http, message_bytes_max=message_bytes_max, ping_interval_s=ping_interval_s)
    _take_over(transport, http, stream)
    return response, stream


async def open_stream(
    session: aiohttp.ClientSession | Getter,
    url: str,
    rng: RandomSource,
    *,
    message_bytes_max: int,
    ping_interval_s: float | None = None,
    pong_wait_s: float | None = None,
    more_headers: Mapping[str, str] | None = None,
) -> WebSocketStream:
    """Open a WebSocket to ``url``. Raises UpgradeRefused, or aiohttp's errors if no server responds."""
    key = base64.b64encode(rng.token_bytes(KEY_BYTES)).decode()
    headers = {
        hdrs.UPGRADE: "websocket",
        hdrs.CONNECTION: "Upgrade",
        hdrs.SEC_WEBSOCKET_VERSION: VERSION,
        hdrs.SEC_WEBSOCKET_KEY: key,
        **(more_headers or {}),
    }
    response = await session.get(url, headers=headers, allow_redirects=False, read_until_eof=False)
    try:
        _check(response, key)
        connection = response.connection
        if connection is None or connection.transport is None or connection.protocol is None:
            raise ConnectionResetError("the server left during the handshake")
        stream = WebSocketStream(
            connection.transport,
            connection.protocol,
            message_bytes_max=message_bytes_max,
            mask=rng,
            ping_interval_s=ping_interval_s,
            pong_wait_s=pong_wait_s,
            on_lost=response.close,
        )
    except BaseException:
        response.close()
        raise
    _take_over(connection.transport, connection.protocol, stream)
    return stream


def _check(response: aiohttp.ClientResponse, key: str) -> None:
    if response.status != 101:
        reported = response.headers.get("Ottla-Problem")
        message = f"the server answered with HTTP status {response.status}" if reported is None else reported[:200]
        raise UpgradeRefused(response.status, message, explained=reported is not None)
    if response.headers.get(hdrs.UPGRADE, "").lower() != "websocket":
        raise UpgradeRefused(response.status, "the server switched to another protocol than WebSocket")
    if response.headers.get(hdrs.SEC_WEBSOCKET_ACCEPT) != _proof_of(key):
        raise UpgradeRefused(response.status, "the server's proof does not match the WebSocket key")


def _take_over(transport: Any, http: Any, stream: WebSocketStream) -> None:
    # set_parser passes on bytes that were already read. The method takes one argument on aiohttp's server side, two on
    # its client side.
    early = _Early()
    if isinstance(http, web.RequestHandler):
        http.set_parser(early)  # type: ignore[arg-type]
    else:
        http.set_parser(early, None)
    transport.set_protocol(stream)
    if early.data:
        stream.feed(early.data)
