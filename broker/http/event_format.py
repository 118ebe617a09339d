"""Formats server-sent events, and keeps an EventSource retrying after a refused reconnect. Imports no SDK code."""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from .problem import CONTENT_TYPE

SSE = "text/event-stream"
LAST_EVENT_ID = "Last-Event-ID"
HEADERS = {"Content-Type": SSE, "Cache-Control": "no-store", "X-Accel-Buffering": "no"}
"""The headers of an event stream. Without the last one, nginx holds events back until its buffer is full."""
RETRY_MS = 2_000
"""A browser reconnects after this time."""
RETRIABLE_STATUSES = (429, 503, 504)
_LINE_BREAKS = [(chr(code).encode(), b"\\u%04x" % code) for code in (0x85, 0x2028, 0x2029)]

follower_admission: ContextVar[Callable[[web.Request], None]] = ContextVar("follower_admission")
"""Moves a request's connection to its port's limit for event streams. Its response must close the connection."""


def event(name: str, data: dict[str, Any]) -> bytes:
    """Encode a server-sent event of the type ``name``, with ``data`` as JSON."""
    return f"event: {name}\n".encode() + data_line(data)


def data_line(data: dict[str, Any]) -> bytes:
    """Encode the data of an event as one line of JSON, and end the event."""
    text = msgspec.json.encode(data)
    if not text.isascii():  # many clients split lines as Python's ``splitlines`` does
        for character, escaped in _LINE_BREAKS:
            text = text.replace(character, escaped)
    return b"data: %b\n\n" % text


@web.middleware
async def retry_reconnects(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Middleware that responds to a retriable refusal of a reconnect with status 200 and an ``error`` event.

    After any other status, a browser's EventSource never connects again.
    """
    refusal = await handler(request)
    if refusal.status not in RETRIABLE_STATUSES or not _is_reconnect(request):
        return refusal
    if not isinstance(refusal, web.Response) or refusal.content_type != CONTENT_TYPE:
        return refusal
    assert isinstance(refusal.body, bytes)
    document = msgspec.json.decode(refusal.body)
    retry_ms = max(RETRY_MS, 1000 * int(refusal.headers.get("Retry-After", 0)))
    error = event("error", {"code": document["code"], "detail": document["detail"]})
    response = web.Response(body=f"retry: {retry_ms}\n\n".encode() + error, headers=HEADERS)
    response.force_close()
    return response


def _is_reconnect(request: web.Request) -> bool:
    headers = request.headers
    return request.method == "GET" and bool(headers.get(LAST_EVENT_ID)) and SSE in headers.get("accept", "")
