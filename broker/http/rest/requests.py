"""Checks the input of a request by the table, calls its handler, and encodes the answer."""

from hashlib import blake2b

import msgspec
from aiohttp import web

from ..memory import read_body
from ..problem import problem
from .door import RestContext
from .table import BY_ROUTE, document

BODY_BYTES_MAX = 1 << 20
PLAIN_BYTES_MAX = 500
COMPRESSED_AT_ONCE = 64 << 10
"""Longer answers are compressed in an executor."""
_OPENAPI = "/openapi.json"


async def answer(door: RestContext, request: web.Request) -> web.Response:
    """Answer any request of the table."""
    resource = request.match_info.route.resource
    assert resource is not None
    if resource.canonical == _OPENAPI:
        return _json(request, msgspec.json.encode(document()))
    route = BY_ROUTE["GET" if request.method == "HEAD" else request.method, resource.canonical]
    try:
        repeated = next((name for name in request.query if len(request.query.getall(name)) > 1), None)
        if repeated is not None:
            raise ValueError(f"the parameter {repeated[:50]} is given twice")
        query = msgspec.convert(dict(request.query), route.query, strict=False)
        given: list[msgspec.Struct] = [query]
        if route.body is not None:
            if (request.content_length or 0) > BODY_BYTES_MAX:
                return problem(413, "OTTLA-INVALID-REQUEST", f"the body has more than {BODY_BYTES_MAX} bytes")
            given.append(msgspec.json.decode(await read_body(request), type=route.body))
        found = await route.handler(door, *given, **request.match_info)
    except (ValueError, msgspec.MsgspecError) as error:
        return problem(400, "OTTLA-INVALID-REQUEST", str(error), hint="See docs/http.md, or GET /openapi.json.")
    return _json(request, msgspec.json.encode(found))


def _json(request: web.Request, body: bytes) -> web.Response:
    """Return an answer. If the client has it already, it is not sent again, and long ones are compressed."""
    headers = {"Cache-Control": "no-store"}
    is_read = request.method in ("GET", "HEAD")
    if is_read:
        headers["ETag"] = f'"{blake2b(body, digest_size=12).hexdigest()}"'
        if request.headers.get("If-None-Match") == headers["ETag"]:
            return web.Response(status=304, headers=headers)
    answer = web.Response(
        body=body, content_type="application/json", headers=headers, zlib_executor_size=COMPRESSED_AT_ONCE
    )
    if is_read and len(body) > PLAIN_BYTES_MAX:
        answer.enable_compression()
    return answer
