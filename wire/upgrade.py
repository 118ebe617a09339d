"""The client's side of the WebSocket handshake (RFC 6455, section 4), and helpers that the server uses too."""

import asyncio
import base64
import hashlib
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Protocol

import aiohttp
from aiohttp import hdrs

from ottla.common.randomness import RandomSource

from .stream import WebSocketStream

VERSION = "13"
KEY_BYTES = 16
_GUID = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


class Getter(Protocol):
    """The part of an HTTP session that opening a WebSocket needs."""

    def get(self, url: str, **options: Any) -> Awaitable[aiohttp.ClientResponse]:
        """Send a GET request."""
        ...


class UpgradeRefused(ConnectionError):
    """The server did not accept the WebSocket. ``status`` is its HTTP status.

    ``explained`` is whether the server gave a reason in the header ``Ottla-Problem``. The message is then its reason.
    """

    def __init__(self, status: int, message: str, *, explained: bool = False, headers: Mapping[str, str] = {}) -> None:
        super().__init__(message)
        self.status = status
        self.explained = explained
        self.headers = headers


class _Early:
    """Collects bytes that aiohttp had read beyond the handshake."""

    def __init__(self) -> None:
        self.data = b""

    def feed_data(self, data: bytes) -> tuple[bool, bytes]:
        self.data += data
        return False, b""

    def feed_eof(self) -> None:
        """Ignore the end of data, because the WebSocketStream is notified as well."""


def proof_of(key: str) -> str:
    """Return the server's Sec-WebSocket-Accept for the client's Sec-WebSocket-Key."""
    return base64.b64encode(hashlib.sha1(key.encode() + _GUID, usedforsecurity=False).digest()).decode()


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
    http: Any = connection.protocol
    take_over(connection.transport, lambda parser: http.set_parser(parser, None), stream)
    return stream


def _check(response: aiohttp.ClientResponse, key: str) -> None:
    if response.status != 101:
        reported = response.headers.get("Ottla-Problem")
        message = f"the server answered with HTTP status {response.status}" if reported is None else reported[:200]
        raise UpgradeRefused(response.status, message, explained=reported is not None, headers=response.headers)
    if response.headers.get(hdrs.UPGRADE, "").lower() != "websocket":
        raise UpgradeRefused(response.status, "the server switched to another protocol than WebSocket")
    if response.headers.get(hdrs.SEC_WEBSOCKET_ACCEPT) != proof_of(key):
        raise UpgradeRefused(response.status, "the server's proof does not match the WebSocket key")


def take_over(transport: asyncio.BaseTransport, set_parser: Callable[[Any], object], stream: WebSocketStream) -> None:
    """Pass a connection from aiohttp to ``stream``. ``set_parser`` makes aiohttp hand over bytes it has read ahead."""
    early = _Early()
    set_parser(early)
    transport.set_protocol(stream)
    if early.data:
        stream.feed(early.data)
