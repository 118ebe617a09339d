"""The requests GetTelemetrySubscriptions and PushTelemetry, by which clients report their own metrics (KIP-714)."""

import asyncio
from functools import partial
from uuid import uuid4

from ottla.protocol.error_codes import ErrorCode

from ...observability.client_metrics import POINTS_MAX, ClientTelemetry, Reporter
from ..api_versions import wants_telemetry
from ..caller import KafkaClient
from ..codec.entities import KafkaMessage, ResponseFields, duration
from ..codec.header import RequestHeader
from ..codec.otlp import read_metrics
from ..codec.wire import Malformed
from ..versions import ApiKey
from ..view import BrokerView

BYTES_MAX = 1 << 20
PUSH_MS = 30_000
ASK_AGAIN_MS = 300_000
"""After this time a client asks again whether its metrics are wanted."""
NOTHING, EVERYTHING = 0, 1
"""The ids of the two subscriptions that there are."""
UNCOMPRESSED = 0


async def get_subscriptions(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: KafkaMessage
) -> ResponseFields:
    """Answer GetTelemetrySubscriptions: all metrics without compression, or none."""
    wanted = wants_telemetry(view.image, view.local)
    return {
        "error_code": ErrorCode.NONE,
        "client_instance_id": request.client_instance_id or uuid4(),
        "subscription_id": EVERYTHING if wanted else NOTHING,
        "accepted_compression_types": (),
        "push_interval": duration(PUSH_MS if wanted else ASK_AGAIN_MS),
        "telemetry_max_bytes": BYTES_MAX,
        "delta_temporality": False,
        "requested_metrics": ("",) if wanted else (),
    }


async def push(view: BrokerView, caller: KafkaClient, header: RequestHeader, request: KafkaMessage) -> ResponseFields:
    """Answer PushTelemetry."""
    return {"error_code": await _push(view, caller, request)}


async def _push(view: BrokerView, caller: KafkaClient, request: KafkaMessage) -> ErrorCode:
    if not wants_telemetry(view.image, view.local) or request.subscription_id != EVERYTHING:
        return ErrorCode.UNKNOWN_SUBSCRIPTION_ID  # the client asks again
    if request.client_instance_id is None:
        return ErrorCode.INVALID_REQUEST
    if request.compression_type != UNCOMPRESSED:
        return ErrorCode.UNSUPPORTED_COMPRESSION_TYPE
    if len(request.metrics) > BYTES_MAX:
        return ErrorCode.TELEMETRY_TOO_LARGE
    kept, instance = _kept(view), str(request.client_instance_id)
    if request.terminating:
        kept.forget(instance)
        return ErrorCode.NONE
    try:
        points = await asyncio.to_thread(partial(read_metrics, memoryview(request.metrics), POINTS_MAX))
    except Malformed:
        return ErrorCode.INVALID_RECORD
    kept.put(Reporter(instance, caller.client_id, caller.software, caller.principal), points)
    return ErrorCode.NONE


def _kept(view: BrokerView) -> ClientTelemetry:
    if view.api.client_metrics is None:
        view.api.client_metrics = ClientTelemetry(view.api.now_s)
    return view.api.client_metrics


HANDLERS = {ApiKey.GET_TELEMETRY_SUBSCRIPTIONS: get_subscriptions, ApiKey.PUSH_TELEMETRY: push}
