"""The request ApiVersions: reports the served requests and their versions (KIP-35, KIP-511). Encoded by hand.

request    | software name: string (3+) | software version: string (3+) | tags |
response   | error: i16 | keys: array of | key: i16 | oldest: i16 | newest: i16 | tags | | throttle ms: i32 (1+) |
             tags (3+): 0 supported features: array of | name | lowest: i16 | highest: i16 | tags |,
             1 epoch of the finalized ones: i64, 2 finalized features: array of | name | highest | lowest | tags | |
"""

import contextlib
import struct
from collections.abc import Collection
from functools import cache

import structlog

from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.primitives import (
    INT16,
    INT32,
    INT64,
    NO_TAGS,
    Cursor,
    Malformed,
    count,
    string,
    uvarint,
    with_errors,
)
from ottla.raft.metadata.image import ALL_BROKERS, MetadataImage

from ..codec.frames import RequestHeader, response_header
from ..request_context import BrokerView, KafkaClient, ResponseBuffers
from ..versions import OF_TELEMETRY, SUPPORTED_VERSIONS, ApiKey, advertised, is_flexible

log = structlog.get_logger(__name__)

NAME_CHARS_MAX = 100
TELEMETRY = "telemetry.clients"
UNKNOWN_VERSION = 0
"""The response version for clients that use an unsupported version. Every client can read it."""
FEATURES = {
    "metadata.version": (1, 25),
    "group.version": (0, 1),
    "transaction.version": (0, 2),
    "streams.version": (0, 1),
    "share.version": (0, 1),
}
"""Features that clients look for before they use them. All are finalized at their highest level.

Level 1 of group.version is the consumer protocol (KIP-848). With level 2 of transaction.version, the requests of a
producer add partitions to its transaction by themselves, and each transaction has an epoch of its own (KIP-890). Level
1 of streams.version is the streams protocol (KIP-1071), and level 1 of share.version are share groups (KIP-932).
"""
FEATURES_FROM_ZERO_SINCE = 4
"""Java clients before 3.9 send version 3 and fail on a feature whose lowest level is 0 (KAFKA-17011)."""
_KEY = struct.Struct(">hhh")


def handle_api_versions(
    view: BrokerView, caller: KafkaClient, header: RequestHeader, frame: memoryview
) -> ResponseBuffers:
    """Handle ApiVersions, and note the client's software in ``caller``. Returns the response with its header."""
    if header.is_supported and not caller.software:
        caller.software = _software(header, frame)
        log.debug("kafka.client", software=caller.software, client=caller.client_id, host=caller.host)
    version = header.version if header.is_supported else UNKNOWN_VERSION
    error = ErrorCode.NONE if header.is_supported else ErrorCode.UNSUPPORTED_VERSION
    head = response_header(header.key, version, header.correlation_id)
    left_out = frozenset() if wants_telemetry(view.image, view.local) else OF_TELEMETRY
    return (head, encode_api_versions(version, error, view.image.index, left_out))


def wants_telemetry(image: MetadataImage, node: BrokerId) -> bool:
    """Return whether a node subscribes to its clients' metrics (KIP-714)."""
    configs = image.broker_configs
    return configs.get(str(node), {}).get(TELEMETRY, configs.get(ALL_BROKERS, {}).get(TELEMETRY)) == "on"


def _software(header: RequestHeader, frame: memoryview) -> str:
    """Return the client's software as "name/version", or "" if the request lacks it or is malformed."""
    if not is_flexible(ApiKey.API_VERSIONS, header.version):
        return ""
    with contextlib.suppress(Malformed):
        cursor = Cursor(frame, header.body_at)
        return "/".join((cursor.string(flexible=True) or "")[:NAME_CHARS_MAX] for _ in range(2))
    return ""


def encode_api_versions(version: int, error: ErrorCode, epoch: int, left_out: Collection[ApiKey] = ()) -> bytes:
    """Encode the body of an ApiVersions response. The API keys in ``left_out`` are not advertised.

    ``epoch`` must rise whenever the finalized features change.
    """
    flexible = is_flexible(ApiKey.API_VERSIONS, version)
    pieces = [INT16.pack(error), _keys(flexible, frozenset(left_out))]
    if version >= 1:
        pieces.append(INT32.pack(0))
    if flexible:
        from_zero = version >= FEATURES_FROM_ZERO_SINCE
        supported = [(name, low, high) for name, (low, high) in FEATURES.items() if low or from_zero]
        finalized = [(name, high, high) for name, (_, high) in FEATURES.items()]
        values = (_features(supported), INT64.pack(epoch), _features(finalized))
        tagged = (uvarint(tag) + uvarint(len(value)) + value for tag, value in enumerate(values))
        pieces += (uvarint(len(values)), *tagged)
    return with_errors(b"".join(pieces), [error] if error else ())


@cache
def _keys(flexible: bool, left_out: frozenset[ApiKey]) -> bytes:
    """Encode the supported requests with their versions. The result is cached, since every connection asks for it."""
    tags = NO_TAGS if flexible else b""
    supported = [key for key in SUPPORTED_VERSIONS if key not in left_out]
    keys = (_KEY.pack(key, *advertised(key)) + tags for key in supported)
    return count(len(supported), flexible) + b"".join(keys)


def _features(features: list[tuple[str, int, int]]) -> bytes:
    entries = (
        string(name, flexible=True) + INT16.pack(one) + INT16.pack(other) + NO_TAGS for name, one, other in features
    )
    return count(len(features), flexible=True) + b"".join(entries)
