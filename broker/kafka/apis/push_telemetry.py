"""The requests GetTelemetrySubscriptions and PushTelemetry, by which clients report their own metrics (KIP-714)."""

from __future__ import annotations

import asyncio
import math
import struct
from collections.abc import Iterator
from typing import TYPE_CHECKING
from uuid import uuid4

from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.primitives import Malformed

from ...metrics.clients import POINTS_MAX, ClientTelemetry, DataPoint, Reporter
from ..codec.frames import RequestHeader
from ..codec.messages import duration
from ..request_context import BrokerView, KafkaClient
from .api_versions import wants_telemetry

if TYPE_CHECKING:
    from ..codec import requests, responses

# --- otlp -------------------------------------------------------------------------------------------------------------
# Reads the metrics that clients push: OpenTelemetry's MetricsData in protobuf, as far as clients use it (KIP-714).
#
# MetricsData        | 1 resource metrics |
# ResourceMetrics    | 2 scope metrics |
# ScopeMetrics       | 2 metric |
# Metric             | 1 name: string | 5 gauge or 7 sum, each with | 1 point | |
# NumberDataPoint    | 4 value: double or 6 value: i64 | 7 attribute |
# KeyValue           | 1 key: string | 2 value, with | 1 string | 2 bool: varint | 3 i64: varint | 4 double | |
#
# A field begins with a varint of its number and its type. Other fields are skipped.

FIELDS_MAX = 100_000
TEXT_MAX = 200
"""Longer names and values of attributes are cut."""
ATTRIBUTES_MAX = 10
_VARINT, _EIGHT_BYTES, _SIZED, _FOUR_BYTES = 0, 1, 2, 5
_DOUBLE, _INT64 = struct.Struct("<d"), struct.Struct("<q")

ProtobufValue = int | memoryview
"""The bytes of a field, or the number in a varint."""


class _Reader:
    """A reader of protobuf fields. FIELDS_MAX applies to a message and all nested ones together."""

    def __init__(self) -> None:
        self._left = FIELDS_MAX

    def fields(self, data: ProtobufValue) -> Iterator[tuple[int, ProtobufValue]]:
        """Yield the number and the value of each field of a Protobuf message. Raises Malformed."""
        if isinstance(data, int):
            raise Malformed("a number stands where a message should be")
        position, end = 0, len(data)
        while position < end:
            self._left -= 1
            if self._left < 0:
                raise Malformed(f"the metrics have more than {FIELDS_MAX} fields")
            key, position = _varint(data, position)
            kind = key & 7
            if kind == _VARINT:
                value, position = _varint(data, position)
                yield key >> 3, value
                continue
            size = {_EIGHT_BYTES: 8, _FOUR_BYTES: 4}.get(kind)
            if kind == _SIZED:
                size, position = _varint(data, position)
            if size is None or position + size > end:
                raise Malformed("the metrics are not protobuf")
            yield key >> 3, data[position : position + size]
            position += size


def _varint(data: memoryview, position: int) -> tuple[int, int]:
    """Return a varint of at most ten bytes, and the position after it. Raises Malformed."""
    value = 0
    for shift in range(0, 70, 7):
        if position >= len(data):
            break
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
    raise Malformed("the metrics have a broken number")


def read_metrics(data: memoryview, points_max: int) -> list[DataPoint]:
    """Return the first ``points_max`` data points of an OpenTelemetry MetricsData message. Raises Malformed."""
    reader = _Reader()
    found: list[DataPoint] = []
    for number, resource in reader.fields(data):
        for in_resource, scope in reader.fields(resource) if number == 1 else ():
            for in_scope, metric in reader.fields(scope) if in_resource == 2 else ():
                if in_scope == 2:
                    found += _points(reader, metric)
                if len(found) >= points_max:
                    return found[:points_max]
    return found


def _points(reader: _Reader, metric: ProtobufValue) -> Iterator[DataPoint]:
    name, kinds = "", []
    for number, value in reader.fields(metric):
        if number == 1:
            name = _text(value)
        elif number in (5, 7):
            kinds.append(value)
    for kind in kinds:
        for number, point in reader.fields(kind):
            if number == 1 and (read := _point(reader, name, point)) is not None:
                yield read


def _point(reader: _Reader, name: str, point: ProtobufValue) -> DataPoint | None:
    found = math.nan
    attributes: list[tuple[str, str]] = []
    for number, value in reader.fields(point):
        if number == 4:
            found = _number(_DOUBLE, value)
        elif number == 6:
            found = _number(_INT64, value)
        elif number == 7 and len(attributes) < ATTRIBUTES_MAX:
            attributes.append(_attribute(reader, value))
    return DataPoint(name, tuple(sorted(attributes)), found) if math.isfinite(found) else None


def _attribute(reader: _Reader, attribute: ProtobufValue) -> tuple[str, str]:
    key = text = ""
    for number, value in reader.fields(attribute):
        if number == 1:
            key = _text(value)
        elif number == 2:
            for kind, given in reader.fields(value):
                text = _text(given) if kind == 1 else str(_number(_DOUBLE, given)) if kind == 4 else text
                if isinstance(given, int):
                    text = str(bool(given)).lower() if kind == 2 else str(_signed(given))
    return key, text


def _signed(number: int) -> int:
    number &= (1 << 64) - 1
    return number - (1 << 64) if number >> 63 else number


def _text(value: ProtobufValue) -> str:
    return "" if isinstance(value, int) else str(value[: 4 * TEXT_MAX], "utf-8", "replace")[:TEXT_MAX]


def _number(kind: struct.Struct, value: ProtobufValue) -> float:
    if isinstance(value, int) or len(value) != kind.size:
        raise Malformed("the metrics have a number of another size")
    return float(kind.unpack(value)[0])


# --- handlers ---------------------------------------------------------------------------------------------------------

BYTES_MAX = 1 << 20
PUSH_MS = 30_000
RESUBSCRIBE_MS = 300_000
"""After this time a client without a subscription sends GetTelemetrySubscriptions again."""
NOTHING, EVERYTHING = 0, 1
"""The ids of the only two subscriptions: to no metrics, and to all."""
UNCOMPRESSED = 0


async def get_subscriptions(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.GetTelemetrySubscriptions
) -> responses.GetTelemetrySubscriptions:
    """Handle GetTelemetrySubscriptions: subscribe to all metrics, uncompressed, or to none if telemetry is off."""
    wanted = wants_telemetry(view.image, view.local)
    return {
        "error_code": ErrorCode.NONE,
        "client_instance_id": request.client_instance_id or uuid4(),
        "subscription_id": EVERYTHING if wanted else NOTHING,
        "accepted_compression_types": (),
        "push_interval": duration(PUSH_MS if wanted else RESUBSCRIBE_MS),
        "telemetry_max_bytes": BYTES_MAX,
        "delta_temporality": False,
        "requested_metrics": ("",) if wanted else (),
    }


async def push(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, request: requests.PushTelemetry
) -> responses.PushTelemetry:
    """Handle PushTelemetry, with which a client reports its metrics (KIP-714)."""
    return {"error_code": await _push(view, caller, request)}


async def _push(view: BrokerView, caller: KafkaClient, request: requests.PushTelemetry) -> ErrorCode:
    if not wants_telemetry(view.image, view.local) or request.subscription_id != EVERYTHING:
        return ErrorCode.UNKNOWN_SUBSCRIPTION_ID  # the client requests its subscription again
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
        points = await asyncio.to_thread(read_metrics, memoryview(request.metrics), POINTS_MAX)
    except Malformed:
        return ErrorCode.INVALID_RECORD
    kept.put(Reporter(instance, caller.client_id, caller.software, caller.principal), points)
    return ErrorCode.NONE


def _kept(view: BrokerView) -> ClientTelemetry:
    if view.api.client_metrics is None:
        view.api.client_metrics = ClientTelemetry(view.api.now_s)
    return view.api.client_metrics
