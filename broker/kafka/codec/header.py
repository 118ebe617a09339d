"""Decodes request headers and encodes response headers.

request   | api key: i16 | api version: i16 | correlation id: i32 | client id: string or null | tags where flexible |
response  | correlation id: i32 | tags where flexible, but never before ApiVersions (KIP-511) |
"""

import struct
from typing import NamedTuple

from ottla.log.model import new_tuple

from ..versions import SUPPORTED_VERSIONS, ApiKey, advertised, is_flexible
from .wire import INT32, NO_TAGS, Cursor, Malformed

CLIENT_ID_MAX = 255
"""Limit of the characters of a client id that are kept."""
_NUMBERS = struct.Struct(">hhi")
_KEYS = {key.value: key for key in SUPPORTED_VERSIONS}
_API_VERSIONS = ApiKey.API_VERSIONS
_START = struct.Struct(">iih")  # api key and version as one number, correlation id, length of the client id
_KINDS = {
    key << 16 | version: (key, version, int(is_flexible(key, version)))
    for key in (ApiKey.PRODUCE, ApiKey.FETCH)
    for version in range(SUPPORTED_VERSIONS[key].oldest, SUPPORTED_VERSIONS[key].newest + 1)
}
"""Api key, version, and the bytes that a header without tags has after the client id."""


class RequestHeader(NamedTuple):
    """A request's header.

    ``body_at`` is the position of the body. ``served`` is False for an unsupported version of ApiVersions.
    """

    key: ApiKey
    version: int
    correlation_id: int
    client_id: str
    body_at: int
    served: bool = True


def read_header(frame: memoryview) -> RequestHeader:
    """Decode a request's header. Raises Malformed if the request is not supported.

    ApiVersions is accepted in every version: its response tells the client which ones are supported (KIP-511). Produce
    is accepted in every advertised version, and refuses the unsupported ones itself.
    """
    if (header := _read_usual(frame)) is not None:
        return header
    cursor = Cursor(frame)
    number, version, correlation_id = cursor.fields(_NUMBERS)
    key = _KEYS.get(number)
    if key is None:
        raise Malformed(f"requests with api key {number} are not supported")
    oldest, newest, flexible_since = SUPPORTED_VERSIONS[key]
    if not oldest <= version <= newest:
        if key is _API_VERSIONS:
            return RequestHeader(key, version, correlation_id, "", len(frame), served=False)
        if not advertised(key)[0] <= version <= newest:
            raise Malformed(f"{key.name} is supported in versions {oldest} to {newest}, not in {version}")
    client_id = cursor.string(False) or ""  # not compact in any version, so that every broker can read it
    cursor.tags(version >= flexible_since)
    return new_tuple(RequestHeader, (key, version, correlation_id, client_id[:CLIENT_ID_MAX], cursor.position, True))


def _read_usual(frame: memoryview) -> RequestHeader | None:
    """Decode a valid header of Produce or Fetch with a short client id and without tags. Otherwise return None."""
    try:
        kind, correlation_id, length = _START.unpack_from(frame)
        key, version, tags = _KINDS[kind]
        end = _START.size + length
        if not 0 <= length <= CLIENT_ID_MAX or end > len(frame) or (tags and frame[end]):
            return None
        return new_tuple(
            RequestHeader, (key, version, correlation_id, str(frame[_START.size : end], "utf-8"), end + tags, True)
        )
    except (struct.error, LookupError, UnicodeDecodeError):
        return None


def response_header(key: ApiKey, version: int, correlation_id: int) -> bytes:
    """Return the encoded header of a response."""
    tagged = key is not _API_VERSIONS and is_flexible(key, version)
    return INT32.pack(correlation_id) + (NO_TAGS if tagged else b"")
