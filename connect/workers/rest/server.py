"""The HTTP server of a worker, with its endpoints for metrics, loggers and health."""

import errno
import logging
import socket
import time
from collections.abc import AsyncIterator, Collection, Iterable
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

from aiohttp import web
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import GaugeMetricFamily, Metric

from ottla.client.spi.http import HttpAuthenticator, WorkerTls, serving
from ottla.client.version import VERSION
from ottla.common.addresses import address_setting, cannot_listen

from ...metrics import LABELS, task_metrics
from ...tasks.progress import TaskSample
from ...tasks.supervisor import ConnectorStatus
from ..worker import ConnectWorker
from .access import guard
from .connectors import ConnectorHandlers
from .offsets import OffsetHandlers
from .plugins import PluginHandlers
from .problems import RestError, body_of, json_response, problems
from .route_table import ROUTES

# --- metrics ----------------------------------------------------------------------------------------------------------


class WorkerMetrics:
    """Renders the page /metrics of one worker."""

    def __init__(self, worker: ConnectWorker) -> None:
        self._worker = worker
        self._registry = CollectorRegistry()
        self._registry.register(self)

    def collect(self) -> Iterable[Metric]:
        memory = GaugeMetricFamily("ottla_connect_memory_bytes", "Memory of a task's process", labels=LABELS)
        samples = {}
        for (name, number), task in self._worker.tasks.items():
            samples[name, number] = TaskSample(
                records=task.records + task.report.records,
                dead_letters=task.dead_letters + task.report.dead_letters,
                restarts=task.restarts,
                running=task.state is ConnectorStatus.RUNNING,
                lag_seconds=task.lag_s,
                waiting=bool(task.waiting),
                skipped_records=task.skipped + task.report.skipped,
                unfit_records=task.unfit + task.report.unfit,
                failure_code=task.report.held_code if task.failure is None else task.failure.code,
            )
            memory.add_metric([name, str(number)], task.memory_bytes())
        yield from (*task_metrics(samples), memory)

    def page(self) -> bytes:
        return generate_latest(self._registry)


# --- log levels, which apply to a worker and its tasks ----------------------------------------------------------------

LEVELS = {"TRACE": 5, "DEBUG": 10, "INFO": 20, "WARN": 30, "ERROR": 40, "FATAL": 50, "OFF": 60}


class LoggerHandlers:
    """The handlers of /admin/loggers."""

    def __init__(self, worker: ConnectWorker) -> None:
        self._worker = worker
        self._changed_ms: dict[str, int] = {}

    def _shown(self, name: str) -> dict[str, Any]:
        level = logging.getLogger(name).getEffectiveLevel()
        return {
            "level": next((text for text, number in LEVELS.items() if number >= level), "OFF"),
            "last_modified": self._changed_ms.get(name),
        }

    async def all(self, request: web.Request) -> web.Response:
        known = logging.root.manager.loggerDict
        names = [name for name, each in known.items() if isinstance(each, logging.Logger) and each.level]
        return json_response({name: self._shown(name) for name in sorted({"root", *names})})

    async def one(self, request: web.Request) -> web.Response:
        name = request.match_info["logger"]
        if name != "root" and name not in logging.root.manager.loggerDict:
            raise RestError(404, f"Logger {name} not found.")
        return json_response(self._shown(name))

    async def set(self, request: web.Request) -> web.Response:
        body, name = await body_of(request), request.match_info["logger"]
        if "level" not in body:
            raise RestError(400, "Desired 'level' parameter was not specified in request.")
        level = str(body["level"]).upper()
        if level not in LEVELS:
            raise RestError(404, f"invalid log level '{level}'.", hint=f"Give one of {', '.join(LEVELS)}.")
        self._changed_ms[name] = time.time_ns() // 1_000_000
        self._worker.set_level(name, LEVELS[level])
        return json_response([name])


# --- server -----------------------------------------------------------------------------------------------------------

DEFAULT = "127.0.0.1:8083"
TEXT = "text/plain; version=0.0.4; charset=utf-8"
LAST_REQUESTS_S = 1.0
"""A worker that stops waits this long for requests in progress."""


def parse_address(text: str) -> tuple[str, int]:
    """Return the host and port of ``HOST:PORT``. Raises ConfigError."""
    return address_setting("http", text, DEFAULT)


def listen(address: str | None) -> socket.socket:
    """Listen at ``address``. The default is port 8083, or a free port if that is taken. Raises OTTLA-CANNOT-LISTEN."""
    host, port = parse_address(address or DEFAULT)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host, port), family=family)
    except OSError as error:
        if address is None and error.errno == errno.EADDRINUSE:
            return socket.create_server((host, 0), family=family)
        raise cannot_listen(f"{host}:{port}", error, "--http") from error


@asynccontextmanager
async def serve(
    port: socket.socket,
    worker: ConnectWorker,
    secret: str | None,
    allowed: Collection[str] | None,
    authenticator: HttpAuthenticator,
    tls: WorkerTls | None = None,
    own_files: Collection[str] = (),
) -> AsyncIterator[None]:
    """Serve the worker's REST API, health check and metrics on ``port`` while the context is open."""
    connectors, samples = ConnectorHandlers(worker, allowed, own_files), WorkerMetrics(worker)

    async def metrics(request: web.Request) -> web.Response:
        return web.Response(body=samples.page(), headers={"content-type": TEXT})

    async def health(request: web.Request) -> web.Response:
        if worker.is_ready:
            return json_response({"status": "healthy", "message": "The worker is ready."})
        return json_response({"status": "starting", "message": "The worker still reads its topics."}, 503)

    async def root(request: web.Request) -> web.Response:
        return json_response({"version": VERSION, "commit": "", "kafka_cluster_id": await worker.cluster_id()})

    site = web.Application(middlewares=[problems, guard(secret, authenticator, worker.location.group)])
    handlers = SimpleNamespace(
        root=root,
        health=health,
        metrics=metrics,
        connectors=connectors,
        offsets=OffsetHandlers(worker, connectors),
        loggers=LoggerHandlers(worker),
        plugins=PluginHandlers(allowed),
    )
    site.add_routes([web.route(each.method, each.path, each.handler(handlers)) for each in ROUTES.values()])
    runner = web.AppRunner(site, access_log=None, shutdown_timeout=LAST_REQUESTS_S)
    async with serving(runner, tls) as listeners:
        listeners.adopt(port)
        yield
