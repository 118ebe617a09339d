"""HTTP responses with JSON. Errors are problem JSON (RFC 9457) with the same stable codes as everywhere else."""

import traceback
from typing import Any

import aiohttp
import msgspec
import structlog
from aiohttp import web
from aiohttp.typedefs import Handler

from ottla.common.errors import OttlaError, error_document
from ottla.common.reasons import ErrorInfo, info_fields
from ottla.protocol.error_codes import ErrorCode

log = structlog.get_logger(__name__)

CONTENT_TYPE = "application/problem+json"
CLIENT_LEFT = 499
SEE_REFERENCE = "See docs/reference/http.md."

_STATUS = {
    "OTTLA-AUTHENTICATION-FAILED": 401,
    "OTTLA-TOPIC-AUTHORIZATION-FAILED": 403,
    "OTTLA-GROUP-AUTHORIZATION-FAILED": 403,
    "OTTLA-CLUSTER-AUTHORIZATION-FAILED": 403,
    "OTTLA-TRANSACTIONAL-ID-AUTHORIZATION-FAILED": 403,
    "OTTLA-TLS-REQUIRED": 403,
    "OTTLA-RESOURCE-NOT-FOUND": 404,
    "OTTLA-UNKNOWN-TOPIC-OR-PARTITION": 404,
    "OTTLA-UNKNOWN-TOPIC-ID": 404,
    "OTTLA-GROUP-ID-NOT-FOUND": 404,
    "OTTLA-TRANSACTIONAL-ID-NOT-FOUND": 404,
    "OTTLA-UNKNOWN-PRODUCER-ID": 404,
    "OTTLA-CLIENTS-NOT-READY": 409,
    "OTTLA-DUPLICATE-RESOURCE": 409,
    "OTTLA-PLAIN-CLIENTS": 409,
    "OTTLA-TOPIC-ALREADY-EXISTS": 409,
    "OTTLA-CONCURRENT-TRANSACTIONS": 409,
    "OTTLA-INVALID-TXN-STATE": 409,
    "OTTLA-MESSAGE-TOO-LARGE": 413,
    "OTTLA-NOT-PRIMARY": 421,
    "OTTLA-NOT-READY": 503,
    "OTTLA-TOO-MANY-CONNECTIONS": 503,
    "OTTLA-COMMIT-UNKNOWN": 504,
    "OTTLA-DELIVERY-TIMEOUT": 504,
    "OTTLA-REQUEST-TIMED-OUT": 504,
}


def problem(
    status: int,
    code: str,
    detail: str,
    info: ErrorInfo | None = None,
    *,
    hint: str = "",
    retriable: bool = False,
    **more: Any,
) -> web.Response:
    """Return an error response. ``detail`` states the cause, ``hint`` the remedy, and ``more`` are further fields."""
    document = {
        "type": f"urn:ottla:error:{code}",
        "title": code,
        "status": status,
        "code": code,
        "detail": detail,
        "hint": hint,
        "retriable": retriable,
        **info_fields(info),
        **more,
    }
    headers = {"Retry-After": "1"} if status == 503 else None
    return web.Response(status=status, body=msgspec.json.encode(document), content_type=CONTENT_TYPE, headers=headers)


def invalid_request(detail: str, *, hint: str = SEE_REFERENCE) -> web.Response:
    """Return an error response with status 400 and the code OTTLA-INVALID-REQUEST."""
    return problem(400, "OTTLA-INVALID-REQUEST", detail, hint=hint)


def json_response(document: object) -> web.Response:
    """Return a response with status 200 and this document as JSON."""
    return web.Response(body=msgspec.json.encode(document), content_type="application/json")


def status_for(error: OttlaError) -> int:
    """Return the HTTP status for an error of the SDK."""
    is_misdirected = getattr(error.__cause__, "code", "") == "OTTLA-NOT-PRIMARY"  # it has aborted a transaction
    status = 421 if is_misdirected else _STATUS.get(error.code)
    if status is None:
        server_side = error.retriable or error.code == ErrorCode.UNKNOWN_SERVER_ERROR.stable_code
        status = 503 if server_side else 400
    return status


def problem_for(error: OttlaError, **more: Any) -> web.Response:
    """Return the problem response for an error of the SDK. ``more`` are further fields."""
    return problem(status_for(error), **error_document(error), **more)


@web.middleware
async def problems(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Middleware that converts a handler's errors to problem JSON. The details of a bug are only logged."""
    try:
        return await handler(request)
    except OttlaError as error:
        return problem_for(error)
    except web.HTTPException as error:
        if error.status < 400 or error.content_type == CONTENT_TYPE:
            raise
        code = {404: "OTTLA-NO-SUCH-PATH", 405: "OTTLA-METHOD-NOT-ALLOWED", 413: "OTTLA-MESSAGE-TOO-LARGE"}.get(
            error.status, "OTTLA-INVALID-REQUEST"
        )
        if error.status == 503:
            code = "OTTLA-NOT-READY"
        if error.status == 400 and "no websocket upgrade" in (error.text or "").lower():
            detail = f"{request.path} is the SDK's WebSocket, and this is an ordinary HTTP request"
            return problem(400, code, detail, hint="To send and read records with curl, see docs/reference/http.md.")
        detail = f"{request.method} {request.path}: {(error.text or error.reason).strip()}"
        return problem(error.status, code, detail, hint=SEE_REFERENCE if error.status in (404, 405) else "")
    except (ConnectionError, aiohttp.ClientConnectionError) as error:
        traceback.clear_frames(error.__traceback__)  # aiohttp keeps the error in a cycle, and its frames have records
        return web.Response(status=CLIENT_LEFT)  # the client has disconnected, so this is never read
    except Exception:
        if request.writer.output_size:
            raise  # the response has begun: the connection can only be closed
        log.exception("http.request.failed", path=request.path)
        detail = "an internal error; see the node's log"
        return problem(500, ErrorCode.UNKNOWN_SERVER_ERROR.stable_code, detail)
