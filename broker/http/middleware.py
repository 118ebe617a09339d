"""HTTP middleware that records request metrics, applies quotas, and refuses unsupported conditional requests."""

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
from ..security.quota_gates import QuotaGate
from .problem import CLIENT_LEFT, CONTENT_TYPE, invalid_request, problem
from .route_table import KEY_PATH

NOT_MEASURED = ("/internal/", "/health/")
"""Requests of nodes and probes. The status of a health check is its result, and no error."""


class _Client(NamedTuple):
    host: str
    principal: str
    program: str


class _Problem(msgspec.Struct):
    code: str


def count_errors(codes: Iterable[str]) -> None:
    """Count the errors of single records or events of the current request, instead of its HTTP status."""
    if (timing := current_timing()) is not None:
        timing.count_errors(list(codes))


def measuring(metrics: RequestMetrics) -> Middleware:
    """Return the middleware that records request metrics, with METHOD:ROUTE as the ``api`` label."""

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
"""A stream of events is silent at most for this long, since proxies would close it."""
WAIT_S_MAX, RETRY_S_MAX = 1.0, 60
"""The longest wait for a quota before a request is refused, and the longest delay that the refusal asks for."""
SEARCH_BYTES = 1 << 20
"""A search reserves so much before each of its reads, whose size it does not know yet."""
_QUEUE = "/v1/queues/{topic}"
_SEARCH = "/v1/topics/{topic}/search"
_QUOTAS: Mapping[tuple[str, str], str] = {
    ("POST", "/v3/clusters/{cluster}/topics/{topic}/records"): PRODUCE,
    ("POST", "/v1/topics/{topic}/records"): PRODUCE,
    ("POST", "/v1/transactions"): PRODUCE,
    ("POST", _QUEUE): PRODUCE,
    ("PUT", KEY_PATH): PRODUCE,
    ("DELETE", KEY_PATH): PRODUCE,
    ("GET", "/v1/topics/{topic}/records"): CONSUME,
    ("GET", "/v1/topics/{topic}/records/{partition}/{offset}/value"): CONSUME,
    ("GET", _SEARCH): CONSUME,
    ("GET", KEY_PATH): CONSUME,
    ("GET", f"{KEY_PATH}/history"): CONSUME,
    ("POST", f"{_QUEUE}/groups/{{group}}/leases"): CONSUME,
}
_gate: ContextVar[QuotaGate | None] = ContextVar("gate", default=None)


async def may_send(size: int) -> bool:
    """Wait up to PAUSE_S_MAX until the quota allows an event stream to send ``size`` bytes. Returns whether it does."""
    gate = _gate.get()
    return gate is None or (await gate.reserve_within(size, PAUSE_S_MAX) and gate.admit(size))


async def may_search() -> bool:
    """Wait up to WAIT_S_MAX until the quota allows a search to read on. Returns whether it does."""
    gate = _gate.get()
    return gate is None or await _reserve(gate, SEARCH_BYTES)


def charge_search(size: int) -> None:
    """Charge the bytes that a search has read to the caller's quota."""
    if (gate := _gate.get()) is not None:
        gate.spend(size)


async def within_quota(
    api: Api, caller: Caller, request: web.Request, reply: Callable[[], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Call ``reply`` if the caller's byte quota allows it, and otherwise return a 429 response.

    A refused caller keeps its place in the quota's queue for its retry.
    """
    resource = request.match_info.route.resource
    name = None if resource is None else _QUOTAS.get((request.method, resource.canonical))
    if name is None or caller.is_node or not api.meter.is_set:
        return await reply()
    gate = api.gates.open(name, caller.principal.removeprefix("User:"), "", caller.host)
    token = _gate.set(gate if name == CONSUME else None)
    try:
        if resource is not None and resource.canonical == _SEARCH:
            response = await _change(gate, request, reply) if await may_search() else None
        else:
            response = await (_read(gate, reply) if request.method == "GET" else _change(gate, request, reply))
        return _refusal(name, gate.user, _retry_s(gate)) if response is None else response
    finally:
        _gate.reset(token)
        if gate.is_waiting:
            api.gates.park(gate, caller.host, _retry_s(gate))
        else:
            gate.close()


async def _read(gate: QuotaGate, reply: Callable[[], Awaitable[web.StreamResponse]]) -> web.StreamResponse | None:
    """Handle a request that has no side effects. Returns None instead of a response that exceeds the quota."""
    response = await reply()
    if response.prepared:  # a stream, which has asked for each of its writes
        return response
    if not await _reserve(gate, size := response.content_length or 0):
        return None
    gate.spend(size)
    return response


async def _change(
    gate: QuotaGate, request: web.Request, reply: Callable[[], Awaitable[web.StreamResponse]]
) -> web.StreamResponse | None:
    """Run a request that writes, leases or searches, and charge its bytes. Returns None if it is over the quota."""
    writes = gate.name == PRODUCE
    if not await _reserve(gate, (writes and request.content_length) or gate.advance_bytes() or 0):
        return None
    response = await reply()
    gate.spend(request.content.total_bytes if writes else response.content_length or 0)
    return response


async def _reserve(gate: QuotaGate, size: int) -> bool:
    return gate.reserve(size) or (gate.pause_s <= WAIT_S_MAX and await gate.reserve_within(size, WAIT_S_MAX))


def _retry_s(gate: QuotaGate) -> int:
    return max(1, min(RETRY_S_MAX, math.ceil(gate.pause_s)))


def _refusal(name: str, user: str, wait_s: int) -> web.Response:
    response = problem(
        429, "OTTLA-QUOTA-EXCEEDED", f"{user} is over the quota {name}", hint=f"Wait {wait_s} s.", retriable=True
    )
    response.headers["Retry-After"] = str(wait_s)
    return response


@web.middleware
async def refuse_conditions(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Middleware that refuses If-Match and If-None-Match on a POST of records, which would ignore them."""
    if request.method == "POST" and (hdrs.IF_MATCH in request.headers or hdrs.IF_NONE_MATCH in request.headers):
        resource = request.match_info.route.resource
        if resource is not None and _QUOTAS.get((request.method, resource.canonical)) == PRODUCE:
            detail = f"POST {request.path} supports neither If-Match nor If-None-Match; nothing was written"
            return invalid_request(detail, hint=f"For a condition, use PUT {KEY_PATH}.")
    return await handler(request)
