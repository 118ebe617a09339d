"""Splits the received bytes into requests: | length: i32 | that many bytes |. No I/O.

Small requests are read into a buffer that all connections share, and copied out of it. An incomplete request gets its
own buffer for the rest, so that only the first part of a large batch is copied. This buffer grows as bytes arrive: a
client that only announces a large request gets little memory.
"""

import struct
from typing import NamedTuple

from ottla.log.model import new_tuple
from ottla.protocol.primitives import INT32, NO_TAGS, Cursor, Malformed
from ottla.wire.frames import TIGHT_READ_BYTES, MessageMemory, SpareBuffer

from ..versions import SUPPORTED_VERSIONS, ApiKey, advertised, is_flexible
from .oversized_produce import REQUEST_BYTES_MAX, OversizedProduce

SHARED_BYTES = 256 << 10
GROWN_FROM_BYTES = 64 << 10
"""First size of the buffer for a large request of which little has arrived."""
HEADSTART = 8
"""The first buffer holds this many times the bytes received. So a request that arrives quickly is copied once."""
SPARE_HEADSTART = 32
"""A request may get the spare buffer if it is at most this many times as large as the bytes received."""
UNRESERVED_BYTES_MAX = 16 << 10
SMALLEST_REQUEST = 10
"""Api key, version, correlation id and the length of the client id."""


class HttpRequestDetected(Malformed):
    """The client sent HTTP to the Kafka port. It can get an HTTP error."""


class RequestFrameReader:
    """Splits the bytes of one connection into requests.

    All readers use the buffer ``shared``, but only between ``buffer`` and ``received``. No other reader may be called
    between these two calls. They may share ``spare`` too. If ``memory`` is set, each large request has a reservation
    until it is complete.
    """

    def __init__(self, shared: bytearray, bytes_max: int, spare: SpareBuffer | None = None) -> None:
        self._shared = memoryview(shared)
        self._spare = spare or SpareBuffer()
        self.bytes_min, self.bytes_max = SMALLEST_REQUEST, bytes_max  # limits of one request
        self.shortens_produce = False  # whether a larger Produce request is read without its large batches
        self.memory: MessageMemory | None = None
        self._oversized: OversizedProduce | None = None
        self._start = bytearray()  # an incomplete length field
        self._frame = bytearray()
        self._length = 0  # of the incomplete request; 0 without one
        self._filled = 0

    @property
    def held_bytes(self) -> int:
        """The size of the buffer for an incomplete request."""
        return len(self._frame if self._oversized is None else self._oversized.kept)

    @property
    def between_requests(self) -> bool:
        """Whether no byte of a next request has arrived."""
        return not self._length and not self._start and self._oversized is None

    def buffer(self) -> memoryview:
        """Return the buffer for the next bytes."""
        if not self._length:
            is_tight = self.memory is not None and self.memory.budget.is_tight and self._oversized is None
            return self._shared[:TIGHT_READ_BYTES] if is_tight else self._shared
        if self._filled == len(self._frame):
            # A new buffer, because the caller may still have a view of the old one, which therefore cannot be resized.
            grown = bytearray(min(self._length, max(GROWN_FROM_BYTES, 2 * self._filled)))
            grown[: self._filled] = self._frame
            self._frame = grown
        return memoryview(self._frame)[self._filled :]

    def drop(self) -> None:
        """Free the buffer of an incomplete request, because no more is read."""
        self._frame, self._length, self._filled, self._oversized = bytearray(), 0, 0, None
        if self.memory is not None:
            self.memory.release()

    def received(self, size: int) -> list[memoryview]:
        """Note that ``size`` more bytes are in the buffer, and return the requests that are complete now.

        Raises Malformed.
        """
        if self._oversized is not None:
            return self._shorten(self._shared[:size])
        if not self._length:
            return self._split(self._shared[:size])
        self._filled += size
        return [self._finish()] if self._filled == self._length else []

    def _finish(self) -> memoryview:
        whole = self._frame
        self.drop()
        self._spare.offer(whole)
        return memoryview(whole).toreadonly()

    def _split(self, data: memoryview) -> list[memoryview]:
        if self._start:
            data = memoryview(bytes(self._start) + bytes(data))
            self._start = bytearray()
        frames: list[memoryview] = []
        position = 0
        while len(data) - position >= INT32.size:
            length = self._checked(INT32.unpack_from(data, position)[0])
            position += INT32.size
            if length > self.bytes_max:
                self._oversized = OversizedProduce(length, self.bytes_max)
                self._reserve(self.bytes_max)
                return frames + self._shorten(data[position:])
            end = position + length
            if end > len(data):
                self._begin(length, data[position:])
                return frames
            frames.append(memoryview(bytes(data[position:end])))
            position = end
        self._start += data[position:]
        return frames

    def _shorten(self, data: memoryview) -> list[memoryview]:
        request = self._oversized
        assert request is not None
        rest = request.feed(data)
        if request.missing:
            return []
        self.drop()
        return [memoryview(request.kept).toreadonly(), *self._split(rest)]

    def _reserve(self, size: int) -> bool:
        return size <= UNRESERVED_BYTES_MAX or self.memory is None or self.memory.reserve(size)

    def _begin(self, length: int, first: memoryview) -> None:
        self._length, self._filled = length, len(first)
        if not self._reserve(length):
            self._frame = bytearray(first)
            return
        spare = self._spare.take(length) if SPARE_HEADSTART * len(first) >= length else None
        self._frame = spare or bytearray(min(length, max(GROWN_FROM_BYTES, HEADSTART * len(first))))
        memoryview(self._frame)[: len(first)] = first  # a bytearray itself would copy ``first`` twice

    def _checked(self, length: int) -> int:
        if self.bytes_min <= length <= self.bytes_max:
            return length
        if INT32.pack(length) in (b"GET ", b"POST", b"HEAD", b"PUT "):
            raise HttpRequestDetected("this is the Kafka port, and the client sent HTTP")
        if INT32.pack(length)[:2] == b"\x16\x03":
            raise Malformed("the client uses TLS, which this port does not support")
        if self.shortens_produce and self.bytes_max < length <= REQUEST_BYTES_MAX:
            return length
        raise Malformed(f"a request has {length} bytes, not {self.bytes_min} to {self.bytes_max}")


# --- headers ----------------------------------------------------------------------------------------------------------
# request    | api key: i16 | api version: i16 | correlation id: i32 | client id: string or null | tags (flexible) |
# response   | correlation id: i32 | tags (flexible, but never in ApiVersions: KIP-511) |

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

    ``body_at`` is the position of the body. ``is_supported`` is False for an unsupported version of ApiVersions.
    """

    key: ApiKey
    version: int
    correlation_id: int
    client_id: str
    body_at: int
    is_supported: bool = True


def read_header(frame: memoryview) -> RequestHeader:
    """Decode a request's header. Raises Malformed if the request is not supported.

    ApiVersions is accepted in every version: its response lists the supported ones (KIP-511). Produce is accepted in
    every advertised version, and refuses the unsupported ones itself.
    """
    if (header := _read_fast(frame)) is not None:
        return header
    cursor = Cursor(frame)
    number, version, correlation_id = cursor.fields(_NUMBERS)
    key = _KEYS.get(number)
    if key is None:
        raise Malformed(f"requests with api key {number} are not supported")
    oldest, newest, flexible_since = SUPPORTED_VERSIONS[key]
    if not oldest <= version <= newest:
        if key is _API_VERSIONS:
            return RequestHeader(key, version, correlation_id, "", len(frame), is_supported=False)
        if not advertised(key)[0] <= version <= newest:
            raise Malformed(f"{key.name} is supported in versions {oldest} to {newest}, not in {version}")
    client_id = cursor.string(False) or ""  # not compact in any version, so that every broker can read it
    cursor.tags(version >= flexible_since)
    return new_tuple(RequestHeader, (key, version, correlation_id, client_id[:CLIENT_ID_MAX], cursor.position, True))


def _read_fast(frame: memoryview) -> RequestHeader | None:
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
