"""A source connector that receives HTTP requests, such as webhooks, and writes them to a topic."""

import asyncio
import hmac
import logging
import re
import time
import zlib
from collections import deque
from collections.abc import AsyncIterator
from typing import Any, Literal, NamedTuple
from urllib.parse import parse_qsl

from aiohttp import web

from ottla.client import Client, ConfigError
from ottla.client.spi.records import MAX_MESSAGE_BYTES
from ottla.common.addresses import address_setting, cannot_listen, is_loopback

from ...connector import Source
from ...model import CaughtUp, Headers, Record
from ...secrets import Secret
from ...tasks.internal_topics import config_if_allowed
from ...tasks.source.offset_store import OVERHEAD_BYTES
from .fields import SURROGATE, decoded, leniently_decoded, text_at

log = logging.getLogger("ottla.connect")

BYTES_MAX = 1 << 20
BUFFER_BYTES = 64 << 20
"""While bodies of this many bytes are not stored yet, further requests get 503."""
HEADERS = ("content-type", "user-agent", "idempotency-key", "stripe-signature")
"""The request headers that a record gets by default, besides those that begin with ``x-``."""
CREDENTIAL = re.compile(
    r"(api|access|app|application|client|functions|license|master|private|subscription)[-_]?key"
    r"|auth(?!or(?!iz))|token|secret|passw|credential|cookie|session|jwt|assertion|oidc"
)
"""Headers with such names are not stored, unless the setting ``headers`` has them."""
HEADER_BYTES = 8
"""The most that a record needs for the lengths of one header."""
SIGNATURE_AGE_MAX_S = 300
PIECE_BYTES = 4096
"""A body is decompressed in pieces of this size.

zlib copies the remaining input after each gzip member, which would take quadratic time for a body with many members.
"""
CODINGS = frozenset({"gzip", "x-gzip", "deflate", "br", "zstd"})
"""A body in one of these is decompressed. Any other is stored as it came, with its ``Content-Encoding``."""


class _Request(NamedTuple):
    record: Record
    stored: asyncio.Future[None]


class HttpSource(Source):
    """Listens for POST requests. The body of each one, at most 1 MiB, becomes a record.

    The response is 204, and is sent once the record is stored. If it is 503 or missing, the client has to send it
    again.
    """

    topic: str
    """The topic of all records."""
    listen: str = "127.0.0.1:8090"
    """The address and port."""
    path: str = "/"
    """The path of the URL."""
    key: str = ""
    """The path of the record's key in a JSON body, such as ``order.id``."""
    token: Secret = Secret("")
    """Requests must have the header ``Authorization: Bearer TOKEN``. An address beyond this machine needs it,
    or ``signature``."""
    signature: Literal["none", "github", "stripe"] = "none"
    """Requests must be signed with HMAC-SHA256, in ``X-Hub-Signature-256`` or in ``Stripe-Signature``."""
    signing_secret: Secret = Secret("")
    """The key of ``signature``."""
    headers: list[str] = []  # noqa: RUF012
    """The names of further headers of a request that its record gets."""
    query: list[str] = []  # noqa: RUF012
    """The parameters of a request's URL that its record gets, as headers with the names ``query.NAME``."""

    gap_recovery, origin_settings = "none", ()
    _client: Client | None = None

    def attach(self, client: Client) -> None:
        self._client = client

    async def open(self) -> None:
        host, port = address_setting("listen", self.listen, "127.0.0.1:8090")
        is_signed = self.signature != "none"
        if is_signed != bool(self.signing_secret.reveal()):
            raise ConfigError("signature and signing_secret need each other.")
        if not is_loopback(host) and not self.token.reveal() and not is_signed:
            raise ConfigError(f"any client that reaches {self.listen} could write.", hint="Set token or signature.")
        if not self.path.startswith("/"):
            raise ConfigError(f"path is {self.path!r}.", hint="It begins with /.")
        self._waiting: asyncio.Queue[_Request] = asyncio.Queue()
        self._unconfirmed: deque[tuple[int, _Request]] = deque()
        self._is_reading = False
        self._pending_bytes = 0
        self._record_bytes_max = MAX_MESSAGE_BYTES
        self._stored_headers = {*HEADERS, *(name.lower() for name in self.headers)} - {"content-encoding"}
        self._has_logged_query = False
        application = web.Application(client_max_size=BYTES_MAX)
        application.router.add_post(self.path, self._handle_request)
        # aiohttp would decompress a truncated body without an error.
        self._runner = web.AppRunner(application, access_log=None, shutdown_timeout=1, auto_decompress=False)
        await self._runner.setup()
        try:
            await web.TCPSite(self._runner, host, port).start()
        except OSError as error:
            raise cannot_listen(self.listen, error, "the setting listen") from error

    async def close(self) -> None:
        if not hasattr(self, "_runner"):
            return
        self._is_reading = False
        left = [request for _, request in self._unconfirmed]
        while not self._waiting.empty():
            left.append(self._waiting.get_nowait())
        for request in left:
            request.stored.cancel()
        await self._runner.cleanup()

    async def _handle_request(self, request: web.Request) -> web.Response:
        token = self.token.reveal()
        scheme, _, given = request.headers.get("Authorization", "").partition(" ")
        if token and not (scheme.lower() == "bearer" and hmac.compare_digest(_raw(given.lstrip(" ")), _raw(token))):
            raise web.HTTPUnauthorized(text="The token is missing or wrong.\n", headers={"WWW-Authenticate": "Bearer"})
        body = await request.read()
        coding = ", ".join(request.headers.getall("Content-Encoding", ())).lower()
        if body and coding in CODINGS:
            body = _decompressed(body, coding)
        if self.signature != "none" and not self._is_signed(request, body):
            raise web.HTTPUnauthorized(text="The signature is missing, wrong or too old.\n")
        headers = self._headers_of(request) + self._query_of(request)
        if coding not in ("", "identity", *CODINGS):
            headers += (("content-encoding", _raw(coding)),)
        key = _key_of(body, self.key) if self.key else None
        if not self._is_reading:
            raise web.HTTPServiceUnavailable(text="The connector does not read yet.\n")
        size = len(body) + len((key or "").encode()) + OVERHEAD_BYTES
        size += sum(len(name) + len(value or b"") + HEADER_BYTES for name, value in headers)
        if size > self._record_bytes_max:
            text = f"The record would have {size} bytes, and the topic takes {self._record_bytes_max}.\n"
            raise web.HTTPRequestEntityTooLarge(self._record_bytes_max, size, text=text)
        if self._pending_bytes >= BUFFER_BYTES:
            raise web.HTTPServiceUnavailable(text="Too many records wait to be stored. Send it again later.\n")
        self._pending_bytes += len(body)
        stored = asyncio.get_running_loop().create_future()
        self._waiting.put_nowait(_Request(Record(self.topic, body, key, headers), stored))
        try:
            await stored
        except asyncio.CancelledError:
            if not stored.cancelled():  # the client has disconnected
                raise
            raise web.HTTPServiceUnavailable(text="The record was not stored. Send it again.\n") from None
        return web.Response(status=204)

    def _headers_of(self, request: web.Request) -> Headers:
        named = ((name.decode("latin-1").lower(), value) for name, value in request.raw_headers)
        return tuple(
            (name, value)
            for name, value in named
            if name in self._stored_headers or (name.startswith("x-") and not CREDENTIAL.search(name))
        )

    def _query_of(self, request: web.Request) -> Headers:
        if not self._has_logged_query and not self.query and request.query_string:
            self._has_logged_query = True
            log.info(
                "%s: the query of a request is not stored. The setting query names parameters to store.",
                self.connector_name,
            )
        pairs = parse_qsl(request.rel_url.raw_query_string, keep_blank_values=True, errors="surrogateescape")
        return tuple((f"query.{name}", _raw(value)) for name, value in pairs if name in self.query)

    def _is_signed(self, request: web.Request, body: bytes) -> bool:
        secret = _raw(self.signing_secret.reveal())
        if self.signature == "github":
            expected = "sha256=" + hmac.digest(secret, body, "sha256").hex()
            return hmac.compare_digest(_raw(request.headers.get("X-Hub-Signature-256", "")), expected.encode())
        parts = [part.strip().partition("=") for part in request.headers.get("Stripe-Signature", "").split(",")]
        sent = next((value for name, _, value in parts if name == "t"), "")
        if not re.fullmatch(r"[0-9]{1,12}", sent) or abs(time.time() - int(sent)) > SIGNATURE_AGE_MAX_S:
            return False
        expected = hmac.digest(secret, f"{sent}.".encode() + body, "sha256").hex()
        # There are several signatures while a secret is rotated.
        return any(name == "v1" and hmac.compare_digest(_raw(value), expected.encode()) for name, _, value in parts)

    async def read(self, unit: Any, position: Any) -> AsyncIterator[Record | CaughtUp]:
        if self._client is not None:
            await self._client.cluster.topic(self.topic, auto_create=True)
            config = await config_if_allowed(self._client, self.topic, "read max.message.bytes") or {}
            self._record_bytes_max = int(config.get("max.message.bytes") or MAX_MESSAGE_BYTES)
        self._is_reading = True
        number = position or 0
        while True:
            if self._waiting.empty():
                yield CaughtUp()
            request = await self._waiting.get()
            number += 1
            request.record.position = number
            self._unconfirmed.append((number, request))
            yield request.record

    async def sample(self, unit: Any) -> AsyncIterator[Record]:
        """Yield no records. Nothing that arrives during a sample would be stored, so clients get 503."""
        nothing: tuple[Record, ...] = ()
        for record in nothing:
            yield record

    async def confirm(self, unit: Any, position: Any) -> None:
        while self._unconfirmed and self._unconfirmed[0][0] <= position:
            _, request = self._unconfirmed.popleft()
            self._pending_bytes -= len(request.record.value)
            if not request.stored.done():
                request.stored.set_result(None)


def _decompressed(body: bytes, coding: str) -> bytes:
    """Decompress a request body. Raises HTTP 400 if it is truncated or damaged, and 413 if the result is too large."""
    import cramjam

    try:
        if coding in ("br", "zstd"):
            buffer = bytearray(BYTES_MAX + 1)
            size = (cramjam.brotli if coding == "br" else cramjam.zstd).decompress_into(body, buffer)
            content = bytes(buffer[:size])
        else:
            content = _inflated(body, coding)
    except (zlib.error, cramjam.DecompressionError) as error:
        if "write whole buffer" not in str(error):  # cramjam has no type for a full buffer
            raise web.HTTPBadRequest(text=f"The body is no complete {coding}: {error}\n") from None
        content = None
    if content is None or len(content) > BYTES_MAX:
        raise web.HTTPRequestEntityTooLarge(BYTES_MAX, 0, text=f"The content exceeds {BYTES_MAX} bytes.\n")
    return content


def _inflated(body: bytes, coding: str) -> bytes:
    """Decompress a gzip or deflate body, but stop at BYTES_MAX + 1 bytes of output. Raises zlib.error."""
    # Some clients send deflate without zlib's header (RFC 9110, 8.4.1.2).
    window_bits = 31 if coding != "deflate" else 15 if body[0] & 0xF == zlib.DEFLATED else -15
    content, at = bytearray(), 0
    while at < len(body):
        member = zlib.decompressobj(window_bits)
        while not member.eof:
            if not (piece := body[at : at + PIECE_BYTES]):
                raise zlib.error("it is truncated")
            content += member.decompress(piece, BYTES_MAX + 1 - len(content))
            if len(content) > BYTES_MAX:
                return bytes(content)
            at += len(piece) - len(member.unused_data)
    return bytes(content)


def _key_of(body: bytes, path: str) -> str:
    try:
        try:
            document = decoded(body)
        except ValueError:
            document = leniently_decoded(body, allow_nan=False)
    except ValueError as error:
        raise web.HTTPBadRequest(text=f"The body is no JSON: {error}\n") from None
    if (key := text_at(document, path)) is None:
        raise web.HTTPBadRequest(text=f"The body has no {path}.\n")
    if SURROGATE.search(key):
        raise web.HTTPBadRequest(text=f"{path} has a lone surrogate, which UTF-8 cannot encode.\n")
    return key


def _raw(text: str) -> bytes:
    """Return the bytes of a header, which need not be UTF-8."""
    return text.encode(errors="surrogateescape")
