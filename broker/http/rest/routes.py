"""Serves the REST API's routes. The annotations of their handlers drive input validation and the OpenAPI document."""

import asyncio
from collections.abc import Awaitable, Callable
from hashlib import blake2b
from types import SimpleNamespace
from typing import Any, NamedTuple, get_type_hints

import msgspec
from aiohttp import web

from ..keys import KeyHandlers, KeyHistory, KeyHistoryQuery, KeyQuery, KeyWriteQuery
from ..memory import read_body
from ..problem import invalid_request, problem
from ..read_options import typed_query
from ..record_json import RecordBody
from ..route_table import KEY_PATH, REST, Rest
from . import (
    actions,
    applications,
    clients,
    cluster,
    connectors,
    dead_letters,
    history,
    mirrors,
    search,
    security,
    topics,
    traffic,
    trash,
)
from .context import RestContext
from .documents import (
    Problem,
    RecordPosition,
    ShownRecord,
)


class Route(NamedTuple):
    """An endpoint. ``handler`` is called with the context, the query, any body, and the path parameters."""

    method: str
    path: str
    handler: Callable[..., Awaitable[Any]]
    query: type[msgspec.Struct]
    body: type[msgspec.Struct] | None
    response: type[msgspec.Struct]

    @property
    def summary(self) -> str:
        """The first line of the handler's docstring."""
        return (self.handler.__doc__ or "").partition("\n")[0]


_OPENAPI = "/openapi.json"
_MODULES = (
    actions,
    applications,
    clients,
    cluster,
    connectors,
    dead_letters,
    history,
    mirrors,
    search,
    security,
    topics,
    traffic,
    trash,
)
_HANDLERS = SimpleNamespace(
    **{each.__name__.rpartition(".")[2]: each for each in _MODULES}, document=lambda: document()
)


def _typed(method: str, path: str, row: Rest) -> Route:
    handler = row.select(_HANDLERS)
    _, query, *others, response = get_type_hints(handler).values()
    return Route(method, path, handler, query, next((each for each in others if each is not str), None), response)


TABLE = tuple(_typed(method, path, row) for (method, path), row in REST.items() if path != _OPENAPI)
BY_ROUTE = {(route.method, route.path): route for route in TABLE}
KEY_ROUTES = (
    Route("GET", KEY_PATH, KeyHandlers.get_key, KeyQuery, None, ShownRecord),
    Route("PUT", KEY_PATH, KeyHandlers.put_key, KeyWriteQuery, RecordBody, RecordPosition),
    Route("DELETE", KEY_PATH, KeyHandlers.delete_key, KeyWriteQuery, None, RecordPosition),
    Route("GET", f"{KEY_PATH}/history", KeyHandlers.key_history, KeyHistoryQuery, None, KeyHistory),
)
"""Routes that are listed only for the OpenAPI document. Their handlers need the headers, so they bypass ``handle``."""
_CONDITIONS = [{"name": name, "in": "header", "schema": {"type": "string"}} for name in ("If-Match", "If-None-Match")]


def document() -> dict[str, Any]:
    """Return the OpenAPI document."""
    types: set[type[msgspec.Struct]] = {Problem}
    for route in (*TABLE, *KEY_ROUTES):
        types |= {each for each in (route.query, route.body, route.response) if each is not None}
    ordered = sorted(types, key=lambda each: each.__name__)
    schemas, components = msgspec.json.schema_components(ordered, ref_template="#/components/schemas/{name}")
    reference = dict(zip(ordered, schemas, strict=True))
    failed = {"description": "An error", "content": {"application/problem+json": {"schema": reference[Problem]}}}
    paths: dict[str, dict[str, Any]] = {}
    for route in (*TABLE, *KEY_ROUTES):
        named = [part[1:-1] for part in route.path.split("/") if part.startswith("{")]
        parameters = [{"name": name, "in": "path", "required": True, "schema": {"type": "string"}} for name in named]
        query = components[route.query.__name__].get("properties", {})
        parameters += [{"name": name, "in": "query", "schema": schema} for name, schema in query.items()]
        operation: dict[str, Any] = {
            "summary": route.summary,
            "operationId": route.handler.__name__,
            "parameters": parameters + _CONDITIONS * (route.path == KEY_PATH),
            "responses": {
                "200": {
                    "description": "The answer",
                    "content": {"application/json": {"schema": reference[route.response]}},
                },
                "default": failed,
            },
        }
        if route.body is not None:
            body = {"required": True, "content": {"application/json": {"schema": reference[route.body]}}}
            operation["requestBody"] = body
        paths.setdefault(route.path, {})[route.method.lower()] = operation
    return {
        "openapi": "3.1.0",
        "info": {"title": "Ottla", "version": "1"},
        "paths": paths,
        "components": {"schemas": components},
    }


# --- Dispatch ---------------------------------------------------------------------------------------------------------
# Validates the input of a request by the table, calls its handler, and encodes the response.

BODY_BYTES_MAX = 1 << 20
WITHOUT_QUORUM_S = 8.0
"""A read may wait for a coordinator for ever. It ends before the console takes this node for hung."""
PLAIN_BYTES_MAX = 500
COMPRESSED_AT_ONCE = 64 << 10
"""Longer responses are compressed in an executor."""


async def handle(context: RestContext, request: web.Request) -> web.Response:
    """Serve a REST request: find its route, parse the query and body, and return the handler's result as JSON."""
    resource = request.match_info.route.resource
    assert resource is not None
    if resource.canonical == _OPENAPI:
        return _json(request, msgspec.json.encode(REST["GET", _OPENAPI].select(_HANDLERS)()))
    route = BY_ROUTE["GET" if request.method == "HEAD" else request.method, resource.canonical]
    try:
        given: list[msgspec.Struct] = [typed_query(request, route.query)]
        if route.body is not None:
            if (request.content_length or 0) > BODY_BYTES_MAX:
                return problem(413, "OTTLA-INVALID-REQUEST", f"the body has more than {BODY_BYTES_MAX} bytes")
            given.append(msgspec.json.decode(await read_body(request), type=route.body))
        is_hopeless = request.method == "GET" and not context.around.has_quorum()
        async with asyncio.timeout(WITHOUT_QUORUM_S if is_hopeless else None) as limit:
            found = await route.handler(context, *given, **request.match_info)
    except TimeoutError:
        if not limit.expired():
            raise
        detail = "this needs the metadata quorum, and this node knows no leader of it"
        return problem(503, "OTTLA-NO-QUORUM", detail, hint="See the overview, or run: ottla doctor", retriable=True)
    except (ValueError, msgspec.MsgspecError) as error:
        return invalid_request(str(error), hint="See docs/reference/http.md, or GET /openapi.json.")
    return _json(request, msgspec.json.encode(found))


def _json(request: web.Request, body: bytes) -> web.Response:
    """Return a JSON response. For GET and HEAD, support ``If-None-Match`` and compress a long body."""
    headers = {"Cache-Control": "no-store"}
    is_read = request.method in ("GET", "HEAD")
    if is_read:
        headers["ETag"] = f'"{blake2b(body, digest_size=12).hexdigest()}"'
        if request.headers.get("If-None-Match") == headers["ETag"]:
            return web.Response(status=304, headers=headers)
    response = web.Response(
        body=body, content_type="application/json", headers=headers, zlib_executor_size=COMPRESSED_AT_ONCE
    )
    if is_read and len(body) > PLAIN_BYTES_MAX:
        response.enable_compression()
    return response
