"""Serves the HTTP port of a worker."""

import errno
import socket
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager

from aiohttp import web

from ottla.client import ConfigError, OttlaError
from ottla.client.cluster.visitors import HttpAuthenticator
from ottla.client.cluster.worker_port import WorkerTls, serving
from ottla.client.version import VERSION

from ..worker import ConnectWorker
from .access import guard
from .connectors import ConnectorHandlers
from .figures import WorkerMetrics
from .loggers import LoggerHandlers
from .offsets import OffsetHandlers
from .plugins import routes as plugin_routes
from .problems import answer, problems

DEFAULT = "127.0.0.1:8083"
TEXT = "text/plain; version=0.0.4; charset=utf-8"
LAST_REQUESTS_S = 1.0
"""A worker that stops waits this long for requests that are not answered yet."""


def parse_address(text: str) -> tuple[str, int]:
    """Return the host and port of ``HOST:PORT``. Raises ConfigError."""
    host, _, port = text.rpartition(":")
    if not host or not port.isascii() or not port.isdigit() or int(port[:6]) > 65_535:
        raise ConfigError(f"http is {text!r:.100}.", hint=f"Give HOST:PORT, such as {DEFAULT}.")
    return host.strip("[]"), int(port)


def listen(address: str | None) -> socket.socket:
    """Open a port: the given one, or by default 8083, or any if that is taken. Raises OTTLA-CANNOT-LISTEN."""
    host, port = parse_address(address or DEFAULT)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host, port), family=family)
    except OSError as error:
        if address is None and error.errno == errno.EADDRINUSE:
            return socket.create_server((host, 0), family=family)
        raise OttlaError(
            f"cannot listen on {host}:{port}: {error.strerror or error}.",
            code="OTTLA-CANNOT-LISTEN",
            hint="Use another address with --http.",
        ) from error


@asynccontextmanager
async def serve(
    port: socket.socket,
    worker: ConnectWorker,
    secret: str | None,
    allowed: Collection[str] | None,
    visitors: HttpAuthenticator,
    tls: WorkerTls | None = None,
) -> AsyncIterator[None]:
    """Answer requests at a port. The arguments are those of ``guard`` and ``ConnectorHandlers``."""
    connectors, figures = ConnectorHandlers(worker, allowed), WorkerMetrics(worker)

    async def metrics(request: web.Request) -> web.Response:
        return web.Response(body=figures.page(), headers={"content-type": TEXT})

    async def health(request: web.Request) -> web.Response:
        if worker.is_ready:
            return answer({"status": "healthy", "message": "The worker is ready."})
        return answer({"status": "starting", "message": "The worker still reads its topics."}, 503)

    async def root(request: web.Request) -> web.Response:
        return answer({"version": VERSION, "commit": "", "kafka_cluster_id": await worker.cluster_id()})

    site = web.Application(middlewares=[problems, guard(secret, visitors)])
    site.add_routes([web.get("/", root), web.get("/health", health), web.get("/metrics", metrics)])
    for part in (connectors, OffsetHandlers(worker, connectors), LoggerHandlers(worker)):
        site.add_routes(part.routes())
    site.add_routes(plugin_routes())
    runner = web.AppRunner(site, access_log=None, shutdown_timeout=LAST_REQUESTS_S)
    async with serving(runner, tls) as served:
        served.adopt(port)
        yield
