"""Errors over HTTP: problem JSON (RFC 9457) with the codes of the SDK, as from Ottla's nodes."""

import logging

from aiohttp import web
from aiohttp.typedefs import Handler

from ottla.client import OttlaError

from .texts import to_json

log = logging.getLogger("ottla.streams")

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
    """Return the response for an error."""
    document = {
        "type": f"urn:ottla:error:{error.code}",
        "title": error.code,
        "status": status,
        "code": error.code,
        "detail": str(error.args[0]),
        "hint": error.hint,
        "retriable": error.retriable,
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
