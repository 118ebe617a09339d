"""Routes less frequent Kafka requests to their handlers. Each handler serves all versions of its request."""

from contextlib import suppress
from functools import cache, partial

import structlog

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.primitives import Malformed, TooLarge

from .codec.errors import encode_error
from .codec.frames import RequestHeader, response_header
from .codec.messages import (
    GROUP_ELEMENTS_MAX,
    LARGE_REQUEST_BYTES,
    HandlerResponse,
    KafkaMessage,
    RunInExecutor,
    decode,
    duration,
    encode,
    is_large,
    is_loaded,
    load,
)
from .request_context import BrokerView, CloseConnection, KafkaClient, KafkaHandler, ResponseBuffers
from .versions import ApiKey

log = structlog.get_logger(__name__)


async def read_body(
    header: RequestHeader, frame: memoryview, run_in_executor: RunInExecutor, elements_max: int | None = None
) -> KafkaMessage:
    """Decode the request's body. Raises Malformed."""
    if not is_loaded(header.key, header.version):
        await run_in_executor(partial(_prepare, header.key, header.version))
    read = partial(decode, header.key, header.version, frame[header.body_at :], elements_max)
    return read() if len(frame) <= LARGE_REQUEST_BYTES else await run_in_executor(read)


async def handle_too_large(
    caller: KafkaClient, header: RequestHeader, frame: memoryview, reason: TooLarge, run_in_executor: RunInExecutor
) -> ResponseBuffers:
    """Refuse an oversized request with INVALID_REQUEST. Raises Malformed if its response cannot carry an error."""
    body = await run_in_executor(partial(_refuse_large, header, frame[header.body_at :]))
    if body is None:
        raise Malformed(f"{header.key.name}: {reason}") from reason
    log.warning("kafka.too_large", api=header.key.name, why=str(reason), client=header.client_id, host=caller.host)
    return (response_header(header.key, header.version, header.correlation_id), body)


def _refuse_large(header: RequestHeader, body: memoryview) -> bytes | None:
    """Encode an INVALID_REQUEST response to an oversized request, or return None if none can be built."""
    key, version = header.key, header.version
    refusal = encode_error(key, version, ErrorCode.INVALID_REQUEST)
    if refusal is None:
        with suppress(TooLarge):
            request = decode(key, version, body, GROUP_ELEMENTS_MAX)
            refusal = encode_error(key, version, ErrorCode.INVALID_REQUEST, request)
    return refusal


def _prepare(key: ApiKey, version: int) -> None:
    """Load the handlers and the schemas of a request. Blocks, the first time for several hundred milliseconds."""
    _handlers()
    load(key, version)


async def handle_uncached(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: KafkaMessage, run_in_executor: RunInExecutor
) -> ResponseBuffers:
    """Run a request's handler, and encode the response. Raises CloseConnection for an error that it cannot encode."""
    try:
        response = await _handlers()[header.key](view, caller, header, request)
    except ApiError as refused:
        refusal = await run_in_executor(partial(encode_error, header.key, header.version, refused.error, request))
        if refusal is None:
            raise CloseConnection(f"{header.key.name}: {refused}") from refused
        return (response_header(header.key, header.version, header.correlation_id), refusal)
    write = partial(_encoded, header, response, caller.pause_ms)
    body = await run_in_executor(write) if callable(response) or is_large(response) else write()
    return (response_header(header.key, header.version, header.correlation_id), body)


def _encoded(header: RequestHeader, response: HandlerResponse, throttle_ms: int) -> bytes:
    fields = response() if callable(response) else response
    return encode(header.key, header.version, {"throttle_time": duration(throttle_ms), **fields})


@cache
def _handlers() -> dict[ApiKey, KafkaHandler]:
    """Return the handlers by API key, each wrapped in a check of the caller's permissions.

    They are loaded at first use: a node without Kafka clients does not need them.
    """
    from .authorization import handle_authorized
    from .request_table import REQUESTS

    return {key: partial(handle_authorized, row.handler) for key, row in REQUESTS.items() if row.handler is not None}
