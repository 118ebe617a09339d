"""The HTTP server of a streams worker, for metrics, health checks and store queries."""

import errno
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial
from typing import Protocol

from aiohttp import web
from aiohttp.typedefs import Handler
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from ottla.client import OttlaError
from ottla.client.spi.http import Port, WorkerTls, serving, while_authorized
from ottla.common.addresses import address_setting, cannot_listen
from ottla.common.errors import error_document

from ..queries.texts import to_json
from ..steps.failures import Counts

log = logging.getLogger("ottla.streams")


# --- error responses --------------------------------------------------------------------------------------------------
# Problem JSON (RFC 9457) with the codes of the SDK, as from Ottla's nodes.

STATUS = {
    "OTTLA-NOT-FOUND": 404,
    "OTTLA-NOT-READY": 503,
    "OTTLA-CONNECT-FAILED": 502,
    "OTTLA-TOO-MANY-STREAMS": 503,
    "OTTLA-INVALID-REQUEST": 400,
    "OTTLA-AUTHENTICATION-FAILED": 401,
    "OTTLA-CLUSTER-AUTHORIZATION-FAILED": 403,
    "OTTLA-GROUP-AUTHORIZATION-FAILED": 403,
    "OTTLA-TLS-REQUIRED": 403,
}


def problem(status: int, error: OttlaError) -> web.Response:
    """Return an error as an HTTP response of the type ``application/problem+json``."""
    document = {
        "type": f"urn:ottla:error:{error.code}",
        "title": error.code,
        "status": status,
        **error_document(error),
    }
    return web.Response(status=status, body=to_json(document) + b"\n", content_type="application/problem+json")


@web.middleware
async def problems(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Convert the errors of handlers to responses. Bugs are logged."""
    try:
        return await handler(request)
    except OttlaError as error:
        return problem(STATUS.get(error.code, 503 if error.retriable else 500), error)
    except web.HTTPException as error:
        if error.status < 400:
            raise
        code = "OTTLA-NO-SUCH-PATH" if error.status == 404 else "OTTLA-INVALID-REQUEST"
        return problem(error.status, OttlaError(f"{request.method} {request.path}: {error.reason}.", code=code))
    except Exception as error:
        if request.writer.output_size:
            raise  # the response has begun: the connection can only be closed
        log.exception("The request %s failed.", request.path)
        return problem(500, OttlaError(f"an internal error: {type(error).__name__}; see the worker's log."))


# --- Prometheus metrics -----------------------------------------------------------------------------------------------


class MetricSources(Protocol):
    """The part of a streams engine's interface that ``StreamsMetrics`` reads."""

    @property
    def counts(self) -> Mapping[str, Counts]:
        """The counts of each step by its name."""


class StreamsMetrics:
    """Renders the page /metrics of one worker. ``lag`` returns the number of records that it has still to read."""

    def __init__(self, app: str, measured: MetricSources, lag: Callable[[], int]) -> None:
        self._app = app
        self._measured = measured
        self._lag = lag
        self._registry = CollectorRegistry()
        self._registry.register(self)

    def collect(self) -> Iterable[Metric]:
        labels = ["app", "step"]
        records = CounterMetricFamily("ottla_streams_records", "Records that a step has received", labels=labels)
        errors = CounterMetricFamily("ottla_streams_errors", "Records that a step could not handle", labels=labels)
        seconds = CounterMetricFamily("ottla_streams_seconds", "Time spent in a step's function", labels=labels)
        dropped = CounterMetricFamily(
            "ottla_streams_dropped", "Records that a step has dropped", labels=[*labels, "reason"]
        )
        for step, counts in self._measured.counts.items():
            for reason, count in counts.dropped.items():
                dropped.add_metric([self._app, step, reason], count)
            records.add_metric([self._app, step], counts.records)
            errors.add_metric([self._app, step], counts.errors)
            seconds.add_metric([self._app, step], counts.seconds)
        yield from (records, errors, seconds, dropped)
        restamped = CounterMetricFamily(
            "ottla_streams_restamped", "Records written with the wall clock as their timestamp", labels=labels
        )
        unmatched = CounterMetricFamily(
            "ottla_streams_unmatched", "Records of a stream-table join that found no row", labels=labels
        )
        for step, counts in self._measured.counts.items():
            if counts.unmatched:
                unmatched.add_metric([self._app, step], counts.unmatched)
            if counts.restamped:
                restamped.add_metric([self._app, step], counts.restamped)
        yield from (restamped, unmatched)
        lag = GaugeMetricFamily("ottla_streams_lag", "Records that this worker has still to read", labels=["app"])
        lag.add_metric([self._app], self._lag())
        yield lag

    def page(self) -> bytes:
        return generate_latest(self._registry)


# --- the server -------------------------------------------------------------------------------------------------------

AccessCheck = Callable[..., Awaitable[object]]
"""Takes the header ``authorization`` of a request, the IP address of its sender, and the keyword ``has_tls``."""
CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
LAST_REQUESTS_S = 1.0
"""A worker that stops waits this long for requests in flight."""


def parse_address(text: str) -> tuple[str, int]:
    """Return the host and port of ``HOST:PORT``. Raises ConfigError."""
    return address_setting("http", text, "127.0.0.1:8088")


async def _live(request: web.BaseRequest) -> web.Response:
    return web.json_response({"status": "live"})


async def _while_restarting(request: web.BaseRequest) -> web.Response:
    if request.path == "/health/live":
        response = await _live(request)
    else:
        response = problem(503, OttlaError("this worker restarts its tasks.", code="OTTLA-NOT-READY", retriable=True))
    response.force_close()  # the connection would not reach the routes of the restarted tasks
    return response


class Listener:
    """A listening socket that outlasts a restart of the tasks. Meanwhile it serves only /health/live."""

    def __init__(self) -> None:
        self._restarting = web.Server(_while_restarting, access_log=None)
        self._server = self._restarting
        self._tls: WorkerTls | None = None
        self._port = Port(lambda: self._server())
        self._port.accept_tls(lambda: None if self._tls is None else self._tls.context)
        self.address: str | None = None

    async def open(self, address: str, *, or_any: bool) -> str:
        """Listen, unless it does already, and return the address. Raises ConfigError or OTTLA-CANNOT-LISTEN."""
        if self.address is None:
            host, number = parse_address(address)
            try:
                await self._port.open(host, number)
            except OSError as error:
                if not or_any or error.errno != errno.EADDRINUSE:
                    raise cannot_listen(address, error, "--http") from error
                await self._port.open(host, 0)
            self.address = "{}:{}".format(*self._port.address)
        return self.address

    @contextmanager
    def passing_to(self, server: web.Server, tls: WorkerTls | None) -> Iterator[None]:
        """Pass new connections to ``server`` during the block."""
        self._server, self._tls = server, tls
        try:
            yield
        finally:
            self._server = self._restarting

    async def aclose(self) -> None:
        self._port.close()
        self._restarting.pre_shutdown()
        await self._restarting.shutdown(LAST_REQUESTS_S)


@asynccontextmanager
async def http_port(
    address: str,
    samples: StreamsMetrics,
    routes: Sequence[web.RouteDef] = (),
    *,
    or_any: bool = False,
    check: AccessCheck | None = None,
    check_metrics: AccessCheck | None = None,
    tls: WorkerTls | None = None,
    listener: Listener | None = None,
) -> AsyncIterator[str]:
    """Serve /metrics, /health/live and ``routes``, and yield the address. Raises ConfigError or OTTLA-CANNOT-LISTEN.

    With ``or_any``, another port is used if this one is taken. ``check`` authorizes a request or raises, and is
    repeated while the request waits or streams. ``check_metrics`` replaces ``check`` for /metrics. A given
    ``listener`` stays open after the block.
    """

    async def metrics(request: web.Request) -> web.Response:
        return web.Response(body=samples.page(), headers={"content-type": CONTENT_TYPE})

    @web.middleware
    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        if check is None or request.path == "/health/live":
            return await handler(request)
        chosen = check_metrics if check_metrics is not None and request.path == "/metrics" else check
        authorize = partial(chosen, request.headers.get("authorization"), request.remote or "", has_tls=request.secure)
        await authorize()
        return await while_authorized(request, handler, authorize)

    application = web.Application(middlewares=[problems, guard])
    application.add_routes([web.get("/metrics", metrics), web.get("/health/live", _live), *routes])
    runner = web.AppRunner(application, access_log=None, shutdown_timeout=LAST_REQUESTS_S, handler_cancellation=True)
    async with AsyncExitStack() as opened:
        await opened.enter_async_context(serving(runner, tls))  # for the runner and the certificate, not its port
        if listener is None:
            listener = Listener()
            opened.push_async_callback(listener.aclose)
        assert runner.server is not None
        with listener.passing_to(runner.server, tls):
            yield await listener.open(address, or_any=or_any)
