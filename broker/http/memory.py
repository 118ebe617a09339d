"""Counts the memory of HTTP requests against the node's budget: bodies, the work of handlers, and responses.

A request waits in turn for its memory. After WAIT_S it gets status 503, and may be repeated: nothing has happened yet.
"""

import asyncio
import zlib
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import TypeVar

from aiohttp import hdrs, web
from aiohttp.typedefs import Handler, Middleware

from ottla.common.errors import OttlaError
from ottla.log.batch.pieces import PIECE_RECORDS_MAX
from ottla.log.batch.records import RecordBatch
from ottla.wire.traffic import sent_bytes

from ..metrics.request_timing import waiting_as
from ..resources.idle_timer import LazyTimeout
from ..resources.memory_budget import SIZE_CLASSES, MemoryBudget, MemoryPurpose, Reservation

T = TypeVar("T")

WAIT_S = 20.0
ON_LOOP_BYTES_MAX = 1 << 20
FREE_BYTES = 16 << 10
"""A body or a response of up to this size needs no reservation."""
CHUNK_BYTES = 256 << 10
RESPONSE_CHUNK_BYTES = 64 << 10
BODY_COPIES = 6
"""The copies of a body in memory: as bytes, text, documents, values, a batch, and a frame to the leader."""
OBJECT_BYTES, OBJECTS_MAX = 1500, 20_000
"""The memory for each JSON object of a body, which becomes Python objects and a task, and the most objects counted."""
DECODED_RECORD_BYTES = 200
STREAM_BYTES = 1 << 20
"""What an event stream reserves before a range read."""
STREAM_FETCH_BYTES = 1 << 18
TURN_BYTES = 2 << 20


class MemoryLimitReached(OttlaError):
    """A request has waited too long for memory."""

    code = "OTTLA-MEMORY-LIMIT"


class _NeedsMore(Exception):
    """A handler needs more memory than it has reserved, and must wait for it."""

    def __init__(self, size: int) -> None:
        super().__init__()
        self.size = size


class RequestMemory:
    """The memory reservations of one request. ``handler`` covers the handler's work, and then its response."""

    def __init__(self, budget: MemoryBudget, request: web.Request, parsing: asyncio.Lock) -> None:
        self.budget = budget
        self.parsing = parsing  # one thread at a time, because each competes with the event loop for the GIL
        self.request = request
        self.handler = budget.reservation("handlers")

    async def reserve(self, size: int, reservation: Reservation | None = None) -> None:
        """Wait until ``size`` bytes are reserved in ``reservation``, which defaults to ``self.handler``.

        Raises MemoryLimitReached after WAIT_S, and ConnectionError if the client has disconnected.
        """
        try:
            with waiting_as("queue"):
                async with asyncio.timeout(WAIT_S):
                    await (reservation or self.handler).acquire(size)
        except TimeoutError:
            raise self.refusal() from None
        if self.request.transport is None:
            raise ConnectionResetError("the client has disconnected")

    async def read(self, size: int, work: Callable[[], Awaitable[T]]) -> T:
        """Reserve ``size`` bytes, then run ``work`` and return its result.

        ``work`` must have no side effects, since it is restarted if it calls ``grow`` and the memory is not free.
        """
        while True:
            await self.reserve(size)
            try:
                return await work()
            except _NeedsMore as more:
                size = more.size

    def grow(self, size: int) -> None:
        """Enlarge the reservation to ``size`` bytes. Call this only from the ``work`` that ``read`` is running.

        If the memory is not free now, this raises _NeedsMore. ``read`` then waits for the memory and restarts its work.
        """
        if size > self.handler.size and not self.handler.try_resize(size):
            raise _NeedsMore(size)

    def refusal(self) -> MemoryLimitReached:
        self.budget.refusals += 1
        return MemoryLimitReached(
            f"other clients use the memory that inflight.bytes.max allows, {self.budget.limit} bytes.",
            hint="Try again soon, or use another node.",
            retriable=True,
        )


_current: ContextVar[RequestMemory] = ContextVar("request_memory")


def request_memory() -> RequestMemory:
    """Return the reservations of the request that is being handled."""
    return _current.get()


def within_budget(budget: MemoryBudget, send_timeout_s: float) -> Middleware:
    """Return the middleware that counts each request's memory against ``budget``, including large unsent responses."""
    parsing = asyncio.Lock()

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        memory = RequestMemory(budget, request, parsing)
        _current.set(memory)
        with memory.handler:
            response = await handler(request)
            body = response.body if isinstance(response, web.Response) and not response.prepared else None
            if not isinstance(body, bytes) or len(body) <= FREE_BYTES or request.method == "HEAD":
                return response
            with memory.handler if memory.handler.size else budget.reservation("responses") as unsent:
                unsent.hold(len(body))
                unsent.depend_on(request.transport)
                return await _send(request, response, body, send_timeout_s)

    return middleware


async def _send(
    request: web.Request, response: web.StreamResponse, body: bytes, timeout_s: float
) -> web.StreamResponse:
    """Send a body in chunks, so that the transport never copies all of it. Disconnects a client that stops reading."""
    if (transport := request.transport) is None:
        return response
    watchdog = LazyTimeout(timeout_s, transport.abort, lambda: sent_bytes(transport))
    watchdog.guard()
    try:
        writer = await response.prepare(request)
        assert writer is not None
        if not response.compression:  # otherwise aiohttp has the compressed body
            response.body = None  # type: ignore[attr-defined]
            for start in range(0, len(body), RESPONSE_CHUNK_BYTES):
                await writer.write(body[start : start + RESPONSE_CHUNK_BYTES])
        await response.write_eof()
    except ConnectionError as error:
        error.__traceback__ = None  # aiohttp keeps the error in a cycle, and this frame has the body
    finally:
        watchdog.stop()
    return response


# --- Request bodies ---------------------------------------------------------------------------------------------------


async def read_body(request: web.Request) -> bytes:
    """Return the decompressed body, with memory reserved for the handler's work on it.

    Raises MemoryLimitReached, ConnectionError, and an HTTPException for a body that is too large or damaged.
    """
    memory, bytes_max = request_memory(), request.client_max_size
    encoding = request.headers.get(hdrs.CONTENT_ENCODING, "identity").strip().lower()
    if encoding not in ("", "identity", "gzip", "deflate"):
        raise web.HTTPUnsupportedMediaType(text=f"the content encoding is {encoding[:50]!r}, not gzip or deflate")
    _check_size(request.content_length or 0, bytes_max)
    with ExitStack() as reservations:
        body = await _receive(memory, bytes_max, reservations)
        is_compressed = encoding in ("gzip", "deflate") and bool(body)
        size = objects = 0
        for chunk in _inflated(body) if is_compressed else (body,):  # only measured, to know what must be reserved
            size, objects = size + len(chunk), objects + chunk.count(b"}")
            _check_size(size, bytes_max)
            if size > len(chunk):
                await asyncio.sleep(0)
        if (needed := BODY_COPIES * size + OBJECT_BYTES * min(objects, OBJECTS_MAX)) > FREE_BYTES:
            await memory.reserve(needed)
    return b"".join(_inflated(body)) if is_compressed else body


async def parse_body[T](request: web.Request, parse: Callable[[bytes], T]) -> T:
    """Read the body and parse it. A large one is parsed in a thread, so as not to delay the quorum's heartbeats."""
    body = await read_body(request)
    if len(body) <= ON_LOOP_BYTES_MAX:
        return parse(body)
    async with request_memory().parsing:
        with waiting_as("local"):
            return await asyncio.to_thread(parse, body)


def _check_size(size: int, bytes_max: int) -> None:
    if size > bytes_max:
        text = f"the body has more than {bytes_max} bytes, which is frame.bytes.max"
        raise web.HTTPRequestEntityTooLarge(bytes_max, size, text=text)


async def _receive(memory: RequestMemory, bytes_max: int, reservations: ExitStack) -> bytes:
    """Read the body without decompressing it. If its length is unknown, memory is reserved in steps as it grows."""
    request, size, reserved = memory.request, 0, FREE_BYTES
    chunks: list[bytes] = []
    held: list[Reservation] = []
    while True:
        if (expected := max(size, request.content_length or 0)) > reserved:
            reserved = request.content_length or next((each for each in SIZE_CLASSES if each >= expected), bytes_max)
            held.append(reservations.enter_context(memory.budget.reservation("incomplete_requests")))
            await memory.reserve(reserved, held[-1])
            held[-1].depend_on(request.transport)
        with waiting_as("queue"):  # a slow upload is no wait for replicas
            chunk = await request.content.read(min(reserved, CHUNK_BYTES))
        if not chunk:
            break
        chunks.append(chunk)
        _check_size(size := size + len(chunk), bytes_max)
    for each in held:
        each.depend_on(None)
    return b"".join(chunks)


def _inflated(body: bytes) -> Iterator[bytes]:
    """Yield the content of gzip members, or of deflate data with or without zlib's header. Raises HTTPBadRequest."""
    window = 31 if body[:2] == b"\x1f\x8b" else 15 if body[0] & 0x0F == 8 else -15
    stream = zlib.decompressobj(window)
    try:
        for start in range(0, len(body), FREE_BYTES):
            data = body[start : start + FREE_BYTES]
            while True:
                if stream.eof:
                    stream = zlib.decompressobj(window)
                yield (chunk := stream.decompress(data, CHUNK_BYTES))
                data = stream.unused_data if stream.eof else stream.unconsumed_tail
                if not data and (stream.eof or len(chunk) < CHUNK_BYTES):
                    break
    except zlib.error as error:
        raise web.HTTPBadRequest(text=f"the body cannot be decompressed: {error}") from error
    if not stream.eof:
        raise web.HTTPBadRequest(text="the compressed body ends early")


# --- Records that handlers read ---------------------------------------------------------------------------------------


class DecodedBatches:
    """Reserves memory for the batches that an HTTP handler's RangeReader decodes; see ``BatchMemory``.

    With ``is_streamed``, it also covers what is fetched and encoded.
    """

    def __init__(self, purpose: MemoryPurpose = "decompression", *, is_streamed: bool = False) -> None:
        memory = request_memory()
        self._client = memory.request.transport if is_streamed else None
        self._reservation = memory.budget.reservation(purpose)
        self._needed = 0
        self._turn_bytes = 0  # of batches that may be decoded before others get their turn

    def __enter__(self) -> "DecodedBatches":
        return self

    def __exit__(self, *error: object) -> None:
        self.release()

    def reserve(self, batch: RecordBatch) -> bool:
        """Try to reserve the memory for decoding this batch. If this returns False, call ``wait``."""
        records = min(batch.record_count, PIECE_RECORDS_MAX)
        self._needed = 2 * batch.decompressed_bytes_max() + DECODED_RECORD_BYTES * records
        if self._client is not None:  # otherwise the handler's reservation covers what is fetched
            self._needed += 2 * batch.size_bytes + STREAM_FETCH_BYTES
        if self._turn_bytes <= 0 or self._needed > self._reservation.size:
            self.release()
            if not self._reservation.try_resize(self._needed):
                return False
            self._turn_bytes = TURN_BYTES
        self._turn_bytes -= batch.size_bytes
        return True

    async def wait(self) -> None:
        """Wait for the memory that the last call of ``reserve`` could not get."""
        with waiting_as("queue"):
            await self._reservation.acquire(self._needed)
        self._turn_bytes = TURN_BYTES

    async def wait_for_turn(self) -> None:
        """Wait for the memory of a stream's next fetch."""
        self._needed = max(self._needed, STREAM_BYTES)
        await self.wait()

    @contextmanager
    def waiting_for_client(self) -> Iterator[None]:
        """Let a slow client be disconnected for this memory, during the block only. Other delays are the node's."""
        self._reservation.depend_on(self._client)
        try:
            yield
        finally:
            self._reservation.depend_on(None)

    def release(self) -> None:
        self._reservation.release()
