"""The HTTP listeners. One port serves clients, operators and other nodes; an external one only clients."""

import asyncio
import ssl
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Protocol

import structlog
from aiohttp import web
from aiohttp.typedefs import Handler

from ottla.common.errors import OttlaError
from ottla.common.tasks import wait_at_most
from ottla.protocol.metadata import MetadataRequest
from ottla.protocol.nodes import PlainClient
from ottla.protocol.requests import Response
from ottla.raft.membership.bootstrap import BootstrapHandler
from ottla.raft.membership.joining import JoinHandler
from ottla.raft.membership.unsafe_recovery import RecoveryHandler

from .http.authentication import AuthMiddleware, current_caller, show_session
from .http.console_pages import ConsolePages
from .http.event_format import retry_reconnects
from .http.external import external_response, is_external, mark_external
from .http.local_logs import read_locally
from .http.memory import within_budget
from .http.middleware import measuring, refuse_conditions, within_quota
from .http.origins import allow_origins
from .http.own_metrics import own_series, sees_all_metrics
from .http.problem import invalid_request, json_response, problem, problems
from .http.route_table import OF_CLIENTS, OF_NODES, OF_REGISTRY, REST, ROUTES, Peer, Rest, Route, Server
from .http.traffic import meter_request
from .http.worker_certificates import WorkerCertificates
from .metrics.clients import OpenConnection
from .metrics.node_metrics import CONTENT_TYPE, Metrics
from .network.http_listener import HttpListener, limiter_middleware
from .network.sdk_handshake import SdkAcceptor
from .resources.file_budget import Budgets
from .security.audit import Audited
from .security.http_logins import HttpLogins
from .server.components import Components
from .server.node_report import NodeReporter
from .settings import Settings
from .tls.certificates import Certificates
from .tls.client_names import is_required_over_http

if TYPE_CHECKING:
    from .http.sdk_handlers import UserHandlers

CLOSE_WAIT_S = 1.0
KAFKA_NOTE_INTERVAL_S = 60.0

log = structlog.get_logger(__name__)


class NodeView(Protocol):
    """The facts about a node that its HTTP listener needs.

    ``components`` and ``report`` are None until the node is in a cluster.
    """

    components: Components | None
    report: NodeReporter | None
    version: str
    certificates: Certificates | None

    @property
    def reported_state(self) -> str:
        """The node's state, such as ``ready``."""

    @property
    def kafka_port(self) -> int | None:
        """The port of the Kafka listener, or None if it is off."""

    @property
    def ready(self) -> bool:
        """Whether the node serves clients."""


def _by_the_table(handlers: "UserHandlers") -> Handler:
    from .http.rest.routes import handle

    return partial(handle, handlers.rest)


@web.middleware
async def _refuse_dry_runs(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Middleware that refuses ``dry_run`` on a route that would ignore it. REST API routes check their own query."""
    if request.method not in ("GET", "HEAD") and (resource := request.match_info.route.resource) is not None:
        is_dry = any(value.lower() not in ("false", "0") for value in request.query.getall("dry_run", ()))
        if is_dry and (request.method, resource.canonical) not in REST:
            detail = f"{request.method} {request.path} does not support dry_run; nothing was changed"
            return invalid_request(detail)
    return await handler(request)


def _ends_with_connection(request: web.Request) -> bool:
    resource = request.match_info.route.resource
    method = "GET" if request.method == "HEAD" else request.method
    return resource is not None and ROUTES[method, resource.canonical].ends_with_connection


class HttpServer:
    """A node's HTTP listeners. They open early, to form the cluster. Clients get NOT_READY until the node is ready."""

    def __init__(
        self,
        node: NodeView,
        settings: Settings,
        metrics: Metrics,
        budgets: Budgets,
        handler: BootstrapHandler,
        joining: JoinHandler,
        recovery: RecoveryHandler,
        logins: HttpLogins,
    ) -> None:
        self._node = node
        self._settings = settings
        self._metrics = metrics
        self._budgets = budgets
        self._listener = HttpListener(settings, budgets, self._note_kafka_client, self._over_quota_s)
        self._registry: HttpListener | None = None
        self._external: HttpListener | None = None
        self._worker_certificates = WorkerCertificates()
        self._quiet_until_s = 0.0
        self._logins = logins
        self.auth_middleware = AuthMiddleware(
            logins, settings.handshake_timeout_ms / 1000, settings.http_hosts, self._requires_certificates
        )
        self._streams = SdkAcceptor(settings, metrics, budgets.memory, logins)
        self.bootstrap, self.joining, self.recovery = handler, joining, recovery
        self.pages = ConsolePages(lambda read: asyncio.to_thread(read))
        self._app = self._make_app(self._listener, (*OF_NODES, *OF_CLIENTS))

    def _requires_certificates(self) -> bool:
        components = self._node.components
        return components is not None and is_required_over_http(
            self._settings.tls_client_auth, components.manager.image
        )

    def _listeners(self) -> list[HttpListener]:
        return [listener for listener in (self._listener, self._registry, self._external) if listener is not None]

    def _make_app(self, listener: HttpListener, routes: Iterable[Route]) -> web.Application:
        app = web.Application(
            middlewares=[
                within_budget(self._budgets.memory, self._settings.stream_send_timeout_ms / 1000),
                retry_reconnects,
                measuring(self._metrics.by_request),
                limiter_middleware(lambda: listener.guard, _ends_with_connection),
                problems,
                self.auth_middleware.handle,
                _refuse_dry_runs,
                refuse_conditions,
            ],
            client_max_size=self._settings.frame_bytes_max,
        )
        allow_origins(app, self._settings.allowed_origins)
        for route in routes:
            for method in ("GET", "HEAD") if route.method == "GET" else (route.method,):
                app.router.add_route(method, route.pattern, self._handler(route))
        return app

    def _handler(self, route: Route) -> Handler:
        if isinstance(route.handler, Server):
            handler: Handler = route.handler.select(self)
            return handler
        if isinstance(route.handler, Peer):
            return self._for_nodes(route.handler.select)
        select = _by_the_table if isinstance(route.handler, Rest) else route.handler.select
        return self._through_sdk(select, is_audited=route.audit is Audited.BY_REQUESTS)

    async def open(self, host: str, port: int) -> int:
        """Start to listen. Returns the port, which the system chooses if ``port`` is 0. Raises OSError."""
        return await self._listener.open(self._app, host, port)

    async def open_external(self, host: str, port: int) -> int:
        """Open the listener for external clients, which has no routes between nodes. Returns its port."""
        self._external = HttpListener(self._settings, self._budgets, self._note_kafka_client, self._over_quota_s)
        app = self._make_app(self._external, OF_CLIENTS)
        app.middlewares.append(mark_external)
        return await self._external.open(app, host, port)

    async def open_registry(self, host: str, port: int) -> int:
        """Listen on a second port, which has only the schema registry. Returns the port, like ``open``."""
        self._registry = HttpListener(self._settings, self._budgets, over_quota_s=self._over_quota_s)
        app = self._make_app(self._registry, OF_REGISTRY)
        app.router.add_get("/", self._greet)
        return await self._registry.open(app, host, port)

    def accept_tls(self, context: Callable[[], ssl.SSLContext | None]) -> None:
        for listener in self._listeners():
            listener.accept_tls(context)

    def _over_quota_s(self, host: str) -> float:
        """Charge a new connection to its address's quota and return 0, or return the seconds that it has to wait."""
        components = self._node.components
        if components is None or not components.api.meter.is_set:
            return 0.0
        connect, now_s = components.api.meter.connect, components.api.now_s()
        if wait_s := connect(host, now_s, 0):
            return wait_s
        connect(host, now_s)
        return 0.0

    def _note_kafka_client(self, host: str) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s < self._quiet_until_s:
            return
        self._quiet_until_s = now_s + KAFKA_NOTE_INTERVAL_S
        port = self._node.kafka_port
        hint = "The Kafka listener is off on this node." if port is None else f"Kafka clients connect to port {port}."
        log.warning("http.kafka_client", host=host, hint=hint)

    def stop_listening(self) -> None:
        """Accept no new connections. The controller's probe then finds out that this node is gone."""
        for listener in self._listeners():
            listener.stop()

    def finish(self) -> None:
        """Stop accepting requests on client streams, and complete long polls with the data available now."""
        self._streams.finish()
        if self._node.components is not None:
            self._node.components.api.polls.end()
            self._node.components.api.keys.finish()

    async def answered(self) -> None:
        """Wait until every request has completed."""
        await self._budgets.memory.idle()

    async def close(self) -> None:
        await wait_at_most(CLOSE_WAIT_S, self._streams.leave())
        for listener in self._listeners():
            await listener.close()
        self._logins.close()

    def connections(self) -> list[OpenConnection]:
        return [*self._streams.connections(), *self.auth_middleware.connections()]

    def plain_clients(self) -> list[PlainClient]:
        return self._streams.plain_clients()

    def security_changed(self) -> None:
        self.auth_middleware.security_changed()
        self._streams.security_changed()

    # --- Requests of other nodes --------------------------------------------------------------------------------------

    def _for_nodes(self, choose: Callable[[Components], Handler]) -> Handler:
        """Return a handler for other nodes' requests. It serves them while this node starts, once it has Components."""

        async def handle(request: web.Request) -> web.StreamResponse:
            components = self._node.components
            return self._not_ready() if components is None else await choose(components)(request)

        return handle

    # --- Requests of clients ------------------------------------------------------------------------------------------

    def _ready_components(self) -> Components | None:
        return self._node.components if self._node.ready else None

    async def stream(self, request: web.Request) -> web.StreamResponse:
        components = self._ready_components()
        return self._not_ready() if components is None else await self._streams.serve(request, components)

    async def node_stream(self, request: web.Request) -> web.StreamResponse:
        components = self._ready_components()
        return self._not_ready() if components is None else await self._streams.serve_node(request, components)

    async def log_in(self, request: web.Request) -> web.StreamResponse:
        if (components := self._ready_components()) is None:
            return self._not_ready()

        async def brokers() -> object:
            response, _ = await components.api.begin(MetadataRequest(()), memoryview(b""))
            return external_response(response, components.manager.image) if is_external() else response

        return await self.auth_middleware.log_in(request, brokers)

    async def console(self, request: web.Request) -> web.StreamResponse:
        """Return the console's page. While the browser loads it, this node prepares the data that it will request."""
        if (components := self._ready_components()) is not None:
            components.sdk_handlers.prepare()
        return await self.pages.index(request)

    async def certify_worker(self, request: web.Request) -> web.StreamResponse:
        if (components := self._ready_components()) is None:
            return self._not_ready()
        certificates = self._node.certificates
        return await self._worker_certificates.issue(
            request, current_caller(), certificates, components.manager.image, components.sdk_handlers.ask
        )

    async def session(self, request: web.Request) -> web.StreamResponse:
        if (components := self._ready_components()) is None:
            return self._not_ready()
        return show_session(current_caller(), request, components.machine.image.name)

    def _through_sdk(self, choose: "Callable[[UserHandlers], Handler]", *, is_audited: bool) -> Handler:
        """Return a route handler that runs one of the caller's SDK-based handlers under the caller's quota.

        ``choose`` selects that handler, for example ``lambda to: to.groups.list``.
        """

        async def handle(request: web.Request) -> web.StreamResponse:
            components = self._ready_components()
            if components is None:
                return self._not_ready()
            caller = current_caller()
            meter_request(components.manager.meters, caller, request)
            read_locally(components.api, caller)
            try:
                async with components.sdk_handlers.acting_for(caller, is_audited=is_audited) as handlers:
                    return await within_quota(components.api, caller, request, lambda: choose(handlers)(request))
            except OttlaError as error:
                if not is_audited:  # otherwise the refusing node had the address, and has written the line
                    caller.note_refusal(error)
                raise

        return handle

    # --- Requests of operators ----------------------------------------------------------------------------------------

    async def _greet(self, request: web.Request) -> web.Response:
        return web.json_response({})

    async def live(self, request: web.Request) -> web.Response:
        return web.json_response({"status": "live", "state": self._node.reported_state})

    async def ready(self, request: web.Request) -> web.Response:
        if self._node.reported_state != "ready":  # a draining node still serves its clients, but should get no new ones
            return self._not_ready()
        return web.json_response({"status": "ready", "state": self._node.reported_state})

    async def settled(self, request: web.Request) -> web.Response:
        components = self._node.components
        if components is not None and (wait_s := components.readiness.founding_s):
            await asyncio.sleep(wait_s)  # a refusal would fail the scripts that check a new cluster once
        if self._node.reported_state != "ready" or components is None:
            return self._not_ready()
        if (unsettled := components.readiness.unsettled()) is not None:
            return problem(503, "OTTLA-NOT-SETTLED", unsettled.reason, hint=unsettled.remedy, retriable=True)
        body = {"status": "settled", "state": "ready"}
        if absent := components.readiness.absent_members():
            names = ", ".join(f"n{number}" for number in absent)
            body["warning"] = f"Other nodes are down: {names}. Stopping one more may stop the cluster."
        return web.json_response(body)

    async def ca(self, request: web.Request) -> web.Response:
        certificates = self._node.certificates
        ca = None if certificates is None or certificates.now is None else certificates.now.ca
        if ca is None:
            hint = "A cluster has a CA of its own after: ottla secure"
            return problem(404, "OTTLA-NO-CA", "this node has no certificate of a CA to show", hint=hint)
        return web.Response(body=ca, content_type="application/x-pem-file")

    async def scrape(self, request: web.Request) -> web.Response:
        sees_all = sees_all_metrics(current_caller())
        if (components := self._ready_components()) is not None:
            await components.group_metrics.renew()
            await components.diagnosis.before_scrape()
        if self._node.report is not None:
            await self._node.report.renew()
        page = await self._metrics.exposition_in_turns()
        body = page if sees_all else own_series(page, current_caller())
        return web.Response(body=body, headers={"Content-Type": CONTENT_TYPE})

    async def scrape_kafka(self, request: web.Request) -> web.Response:
        """Respond with the metrics that Kafka dashboards use. `?scope=cluster` queries all nodes."""
        sees_all = sees_all_metrics(current_caller())
        components, scope = self._ready_components(), request.query.get("scope", "node")
        if request.query.keys() - {"scope"} or scope not in ("node", "cluster"):
            return invalid_request("the only parameter is scope=node or scope=cluster", hint="")
        if components is None:
            return self._not_ready()
        page = await components.kafka_metrics.page(of_cluster=scope == "cluster")
        if not sees_all:
            page = own_series(b"".join([piece async for piece in page]), current_caller())
        return web.Response(body=page, headers={"Content-Type": CONTENT_TYPE})

    async def scrape_clients(self, request: web.Request) -> web.Response:
        """Respond with the metrics that Kafka clients have reported to this node."""
        components = self._ready_components()
        if components is None:
            return self._not_ready()
        kept = components.api.client_metrics
        return web.Response(body=b"" if kept is None else kept.page(), headers={"Content-Type": CONTENT_TYPE})

    async def describe(self, request: web.Request) -> web.Response:
        report = self._node.report
        described: dict[str, object] = {"state": self._node.reported_state, "version": self._node.version}
        if report is not None:
            response: Response = await report.describe(self._node.reported_state)
            if is_external() and self._node.components is not None:
                response = external_response(response, self._node.components.manager.image)
            described = {name: getattr(response, name) for name in response.__struct_fields__}
            if self._node.components is not None:
                described["cluster_id"] = self._node.components.manager.image.cluster_id
        return json_response(described)

    def _not_ready(self) -> web.Response:
        detail = f"this node is {self._node.reported_state}"
        if self._node.reported_state == "isolated":
            detail += ": it has no contact with a controller"
        elif self._node.components is not None and (left := self._node.components.manager.recovering):
            detail += f" ({left} partition logs are not open yet)"
        return problem(503, "OTTLA-NOT-READY", detail, hint="Try again soon, or use another node.", retriable=True)
