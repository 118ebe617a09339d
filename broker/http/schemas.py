"""The HTTP interface of the schema registry, as clients of Confluent's registry expect it."""

from collections.abc import Awaitable, Callable
from urllib.parse import unquote

import msgspec
from aiohttp import web

from ottla.client.client import Client
from ottla.client.errors import ConnectFailed
from ottla.client.version import VERSION
from ottla.protocol.requests import ErrorResponse
from ottla.protocol.schemas import SchemasRequest, SchemasResponse

from ..security.audit import Attempt
from .authentication import current_caller
from .memory import read_body

TIMEOUT_S = 10.0
CONTENT_TYPE = "application/vnd.schemaregistry.v1+json"


class SchemaHandlers:
    """The handlers of the schema registry. ``client`` returns a client that sends requests in the caller's name.

    ``known`` returns this node's cached response to a request, or None. It is used only in security mode ``open``.
    """

    def __init__(
        self,
        client: Callable[[], Awaitable[Client]],
        cluster_id: str,
        known: Callable[[SchemasRequest], SchemasResponse | None],
    ) -> None:
        self._known = known
        self._client = client
        self._cluster_id = cluster_id

    async def describe(self, request: web.Request) -> web.Response:
        """Return the cluster's id or the node's version, as Confluent's registry does."""
        scope = {"path": [], "clusters": {"kafka-cluster": self._cluster_id}}
        facts = {"id": {"id": "", "scope": scope}, "version": {"version": VERSION, "commitId": ""}}
        found = facts.get(request.match_info["fact"])
        if found is None:
            raise web.HTTPNotFound
        return _response(200, msgspec.json.encode(found))

    async def handle(self, request: web.Request) -> web.Response:
        """Handle any request to the registry."""
        path = request.raw_path.partition("?")[0]  # the names of subjects may have a slash, which is encoded
        parts = tuple(unquote(part) for part in path.split("/") if part)
        pairs = zip(request.query.getall("key", []), request.query.getall("value", []), strict=False)
        body = await read_body(request)
        method = "GET" if request.method == "HEAD" else request.method
        registry_request = SchemasRequest(method, parts, dict(request.query), body, properties=dict(pairs))
        known = self._known(registry_request) if current_caller().mode == "open" else None
        if known is not None:
            return _response(known.status, known.body)
        client = await self._client()
        registry_request = msgspec.structs.replace(registry_request, sender=Attempt.of(current_caller()))
        try:
            response, _ = await client.cluster.ask_any(registry_request, timeout_s=TIMEOUT_S, attempt_s=TIMEOUT_S)
        except ConnectFailed as error:
            causes = "; ".join(problem for _, problem in error.attempts)
            message = f"the registry did not answer within {TIMEOUT_S:.0f} seconds: {causes}"
            unavailable = _response(503, msgspec.json.encode({"error_code": 50002, "message": message}))
            unavailable.headers["Retry-After"] = "1"
            return unavailable
        if isinstance(response, SchemasResponse):
            return _response(response.status, response.body)
        assert isinstance(response, ErrorResponse)
        status = 403 if "AUTHORIZATION" in response.error.name else 500
        body = msgspec.json.encode({"error_code": status * 100 + 1, "message": response.message})
        return _response(status, body)


def _response(status: int, body: bytes) -> web.Response:
    return web.Response(status=status, body=body, headers={"Content-Type": CONTENT_TYPE, "Cache-Control": "no-store"})
