"""Listens on a port for the requests of an aiohttp application, with the limits for connections."""

import asyncio
import ssl
from collections.abc import Callable

from aiohttp import web

from .concurrency.budgets import Budgets
from .http.guard import ConnectionLimiter, HttpPortLimits
from .observability.tls_failures import port_of
from .settings import Settings

HEADER_BYTES_MAX = 32 << 10
"""Limit for one header. A token with the 200 groups that Entra puts into one has more than aiohttp's 8 KB."""
UNREAD_BODY_BYTES = 8 << 10
"""aiohttp stops reading a body when it has twice as much that the handler has not read."""


class HttpListener:
    """One port. ``guard`` is None until it is open. ``on_kafka`` and ``over_quota_s`` are those of ConnectionLimiter."""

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

    def answer_tls(self, context: Callable[[], ssl.SSLContext | None]) -> None:
        """Answer TLS at the same port from now on. ``context`` returns the newest context."""
        self._port.answer_tls(context)

    def stop(self) -> None:
        """Accept no new connections."""
        self._port.close()

    async def close(self) -> None:
        """Close every connection."""
        if self._runner is not None:
            await self._runner.cleanup()
