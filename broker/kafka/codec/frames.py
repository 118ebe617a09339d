"""Splits the received bytes into requests: | length: i32 | that many bytes |. No I/O.

Small requests are read into a buffer that all connections share, and copied out of it. An incomplete request gets its
own buffer for the rest, so that only the first part of a large batch is copied. This buffer grows as bytes arrive: a
client that only announces a large request gets little memory.
"""

from ottla.wire.message_memory import TIGHT_READ_BYTES, MessageMemory
from ottla.wire.spare_buffer import SpareBuffer

from .oversized_produce import REQUEST_BYTES_MAX, OversizedProduce
from .wire import INT32, Malformed

SHARED_BYTES = 256 << 10
GROWN_FROM_BYTES = 64 << 10
"""First size of the buffer for a large request of which little has arrived."""
HEADSTART = 8
"""The first buffer has room for this many times the bytes received. So a request that arrives quickly is copied
once."""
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
