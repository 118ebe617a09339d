"""Lets web pages of the origins in ``http.allowed.origins`` read and follow keys (CORS, in the Fetch standard).

Such a page has the permissions of the token that it sends. Credentials that a browser adds by itself are not allowed.
"""

import re

from aiohttp import hdrs, web
from aiohttp.typedefs import Handler

from .event_format import LAST_EVENT_ID

_KEY_READ = re.compile(r"/v1/topics/[^/]+/keys/[^/]+(/history)?")
_PREFLIGHT = {
    hdrs.ACCESS_CONTROL_ALLOW_HEADERS: f"Authorization, Cache-Control, If-None-Match, {LAST_EVENT_ID}",
    hdrs.ACCESS_CONTROL_MAX_AGE: "600",
}


def allow_origins(app: web.Application, origins: frozenset[str]) -> None:
    """Make ``app`` respond to the preflights of these origins, and let them see the responses about keys."""

    def is_allowed(request: web.Request) -> bool:
        is_preflight = request.method == "OPTIONS"
        method = request.headers.get(hdrs.ACCESS_CONTROL_REQUEST_METHOD) if is_preflight else request.method
        is_read = method in ("GET", "HEAD") and _KEY_READ.fullmatch(request.rel_url.raw_path) is not None
        return is_read and request.headers.get(hdrs.ORIGIN) in origins

    @web.middleware
    async def preflights(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method == "OPTIONS" and is_allowed(request):
            return web.Response(status=204, headers=_PREFLIGHT)
        return await handler(request)

    async def add_headers(request: web.Request, response: web.StreamResponse) -> None:
        if is_allowed(request):
            response.headers[hdrs.ACCESS_CONTROL_ALLOW_ORIGIN] = request.headers[hdrs.ORIGIN]
            response.headers[hdrs.ACCESS_CONTROL_EXPOSE_HEADERS] = "ETag, Retry-After"
            response.headers.add(hdrs.VARY, hdrs.ORIGIN)

    if origins:
        app.middlewares.append(preflights)
        app.on_response_prepare.append(add_headers)
