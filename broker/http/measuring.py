"""Times HTTP requests and counts the errors in their responses; see observability/request_metrics.py."""

import asyncio
from collections.abc import Iterable
from typing import NamedTuple

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from ..observability.request_contents import status_error
from ..observability.request_metrics import RequestMetrics, RequestTiming, current_timing
from ..security.access import ANONYMOUS
from .problem import CLIENT_LEFT, CONTENT_TYPE

NOT_MEASURED = ("/internal/", "/health/")
"""Requests of nodes and probes. The status of a health check is its result, and no error."""


class _Client(NamedTuple):
    host: str
    principal: str
    program: str


class _Problem(msgspec.Struct):
    code: str


def count_errors(codes: Iterable[str]) -> None:
    """Count errors of single records or events of the current request. Its status is then not counted as another."""
    if (timing := current_timing()) is not None:
        timing.count_errors(list(codes))


def measuring(metrics: RequestMetrics) -> Middleware:
    """Return the middleware. The label ``api`` is the method and the route, or ``none`` without a route."""

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.path.startswith(NOT_MEASURED):
            return await handler(request)
        resource = request.match_info.route.resource
        api = "none" if resource is None else f"{request.method}:{resource.canonical}"  # some parsers split at spaces
        client = _Client(request.remote or "", ANONYMOUS, request.headers.get("User-Agent", "")[:100])
        timing = RequestTiming(metrics.of("http", api), client, metrics.now_s(), dict(request.match_info))
        try:
            response = await timing.run(handler(request))
        except web.HTTPException as raised:
            _measure(timing, raised)
            raise
        _measure(timing, response)
        return response

    return middleware


def _measure(timing: RequestTiming, response: web.StreamResponse) -> None:
    if response.status >= 400 and response.status != CLIENT_LEFT and not timing.errors:
        body = response.body if isinstance(response, web.Response) else None
        if response.content_type == CONTENT_TYPE and isinstance(body, bytes):
            timing.count_errors([msgspec.json.decode(body, type=_Problem).code])
        else:
            timing.count_errors([status_error(response.status)])
    is_stream = response.prepared and not isinstance(response, web.Response)  # it lasts as long as its client wants
    if not is_stream and (task := asyncio.current_task()) is not None:
        # aiohttp has a task for each request, which ends when the response has been written.
        task.add_done_callback(lambda _: timing.finish(timing.metrics.owner.now_s()))
