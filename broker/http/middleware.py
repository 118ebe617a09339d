"""Middleware that times HTTP requests, counts their errors (broker/metrics/request_metrics.py), and applies quotas."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextvars import ContextVar
from typing import NamedTuple

import msgspec
from aiohttp import hdrs, web
from aiohttp.typedefs import Handler, Middleware

from ottla.raft.metadata.image import CONSUME, PRODUCE

from ..api.dispatch import Api
from ..metrics.request_metrics import RequestMetrics, status_error
from ..metrics.request_timing import RequestTiming, current_timing
from ..security.access import ANONYMOUS, Caller
from .permissions import KEY_PATH
from .problem import CLIENT_LEFT, CONTENT_TYPE, problem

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


# --- Quotas -----------------------------------------------------------------------------------------------------------
# A client over its quota is refused with status 429, and the response contains the time to wait.

PAUSE_S_MAX = 5.0
"""A stream of events pauses at most for this long, since proxies close a silent one."""
_QUEUE = "/v1/queues/{topic}"
_QUOTAS: Mapping[tuple[str, str], str] = {
    ("POST", "/v3/clusters/{cluster}/topics/{topic}/records"): PRODUCE,
    ("POST", "/v1/topics/{topic}/records"): PRODUCE,
    ("POST", "/v1/transactions"): PRODUCE,
    ("POST", _QUEUE): PRODUCE,
    ("PUT", KEY_PATH): PRODUCE,
    ("DELETE", KEY_PATH): PRODUCE,
    ("GET", "/v1/topics/{topic}/records"): CONSUME,
    ("GET", KEY_PATH): CONSUME,
    ("GET", f"{KEY_PATH}/history"): CONSUME,
    ("POST", f"{_QUEUE}/groups/{{group}}/leases"): CONSUME,
}
_pause: ContextVar[Callable[[int], Awaitable[None]] | None] = ContextVar("pause", default=None)


async def sending(size: int) -> None:
    """Count bytes that a stream sends, and wait if they exceed the quota."""
    if (pause := _pause.get()) is not None:
        await pause(size)


async def within_quota(
    api: Api, caller: Caller, request: web.Request, reply: Callable[[], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Handle a request within the caller's quota."""
    resource = request.match_info.route.resource
    name = None if resource is None else _QUOTAS.get((request.method, resource.canonical))
    if name is None or caller.is_node or not api.meter.is_set:
        return await reply()
    user = caller.principal.removeprefix("User:")

    def use(amount: int) -> float:
        return api.meter.use(name, user, "", amount, api.now_s())

    async def pause(size: int) -> None:
        await asyncio.sleep(min(use(size), PAUSE_S_MAX))

    if wait_s := use(0):
        return _refusal(name, user, math.ceil(wait_s))
    if name == CONSUME:
        _pause.set(pause)
    response = await reply()
    if name == PRODUCE:
        use(request.content.total_bytes)
    elif not response.prepared:
        use(response.content_length or 0)
    return response


def _refusal(name: str, user: str, wait_s: int) -> web.Response:
    response = problem(
        429, "OTTLA-QUOTA-EXCEEDED", f"{user} is over the quota {name}", hint=f"Wait {wait_s} s.", retriable=True
    )
    response.headers["Retry-After"] = str(wait_s)
    return response


@web.middleware
async def refuse_conditions(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Refuse a condition in a request that would write its records whether it holds or not."""
    if request.method == "POST" and (hdrs.IF_MATCH in request.headers or hdrs.IF_NONE_MATCH in request.headers):
        resource = request.match_info.route.resource
        if resource is not None and _QUOTAS.get((request.method, resource.canonical)) == PRODUCE:
            detail = f"POST {request.path} supports neither If-Match nor If-None-Match; nothing was written"
            return problem(400, "OTTLA-INVALID-REQUEST", detail, hint=f"For a condition, use PUT {KEY_PATH}.")
    return await handler(request)
