"""The source for HTTP requests, such as webhooks."""

import asyncio
import hmac
from collections import deque
from collections.abc import AsyncIterator
from typing import Any, NamedTuple

import msgspec
from aiohttp import web

from ottla.client import ConfigError

from ...connector import Source
from ...model import CaughtUp, Record
from ...secrets import Secret
from .fields import text_at

BYTES_MAX = 1 << 20
BUFFER_BYTES = 64 << 20
"""While bodies of so many bytes are not stored yet, further requests get 503."""
HEADERS = ("content-type", "user-agent", "idempotency-key")
"""These headers of a request become headers of its record, and those that begin with ``x-``."""


class _Request(NamedTuple):
    record: Record
    stored: asyncio.Future[None]


class HttpSource(Source):
    """Listens for POST requests. The body of each one, at most 1 MB, becomes a record.

    The answer is 204, and comes once the record is stored. If it is 503 or missing, the client has to send it again.
    """

    topic: str
    """The topic of all records."""
    listen: str = "127.0.0.1:8090"
    """The address and port."""
    path: str = "/"
    """The path of the URL."""
    key: str = ""
    """The place of the record's key in a JSON body, such as ``order.id``."""
    token: Secret = Secret("")
    """Requests must have the header ``Authorization: Bearer TOKEN``. An address beyond this machine needs it."""

    async def open(self) -> None:
        """See Connector.open."""
        host, _, port = self.listen.rpartition(":")
        if not host or not port.isdecimal():
            raise ConfigError(f"listen is {self.listen!r}.", hint='Write HOST:PORT, such as "127.0.0.1:8090".')
        if host not in ("127.0.0.1", "localhost", "[::1]") and not self.token.reveal():
            raise ConfigError(f"everybody who reaches {self.listen} could write.", hint="Set token.")
        if not self.path.startswith("/"):
            raise ConfigError(f"path is {self.path!r}.", hint="It begins with /.")
        self._waiting: asyncio.Queue[_Request] = asyncio.Queue()
        self._unconfirmed: deque[tuple[int, _Request]] = deque()
        self._is_reading = False
        self._pending_bytes = 0
        application = web.Application(client_max_size=BYTES_MAX)
        application.router.add_post(self.path, self._take)
        self._runner = web.AppRunner(application, access_log=None, shutdown_timeout=1)
        await self._runner.setup()
        await web.TCPSite(self._runner, host.strip("[]"), int(port)).start()

    async def close(self) -> None:
        """See Connector.close."""
        if not hasattr(self, "_runner"):
            return
        self._is_reading = False
        left = [request for _, request in self._unconfirmed]
        while not self._waiting.empty():
            left.append(self._waiting.get_nowait())
        for request in left:
            request.stored.cancel()
        await self._runner.cleanup()

    async def _take(self, request: web.Request) -> web.Response:
        token = self.token.reveal()
        given = request.headers.get("Authorization", "")
        if token and not hmac.compare_digest(given.encode(), f"Bearer {token}".encode()):
            raise web.HTTPUnauthorized(text="The token is missing or wrong.\n")
        body = await request.read()
        headers = tuple(
            (name.lower(), value.encode())
            for name, value in request.headers.items()
            if name.lower() in HEADERS or name.lower().startswith("x-")
        )
        key = None
        if self.key:
            try:
                key = text_at(msgspec.json.decode(body), self.key)
            except msgspec.DecodeError as error:
                raise web.HTTPBadRequest(text=f"The body is no JSON: {error}\n") from None
            if key is None:
                raise web.HTTPBadRequest(text=f"The body has no {self.key}.\n")
        if not self._is_reading:
            raise web.HTTPServiceUnavailable(text="The connector does not read yet.\n")
        if self._pending_bytes >= BUFFER_BYTES:
            raise web.HTTPServiceUnavailable(text="Too many records wait to be stored. Send it again later.\n")
        self._pending_bytes += len(body)
        stored = asyncio.get_running_loop().create_future()
        self._waiting.put_nowait(_Request(Record(self.topic, body, key, headers), stored))
        try:
            await stored
        except asyncio.CancelledError:
            if not stored.cancelled():  # the client has gone
                raise
            raise web.HTTPServiceUnavailable(text="The record was not stored. Send it again.\n") from None
        return web.Response(status=204)

    async def read(self, unit: Any, position: Any) -> AsyncIterator[Record | CaughtUp]:
        """See Source.read."""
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
        """See Source.sample. Nothing that comes now would be stored, so clients get 503."""
        nothing: tuple[Record, ...] = ()
        for record in nothing:
            yield record

    async def confirm(self, unit: Any, position: Any) -> None:
        """See Source.confirm."""
        while self._unconfirmed and self._unconfirmed[0][0] <= position:
            _, request = self._unconfirmed.popleft()
            self._pending_bytes -= len(request.record.value)
            if not request.stored.done():
                request.stored.set_result(None)
