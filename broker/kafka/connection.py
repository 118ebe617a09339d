"""One connection of a Kafka client: it reads requests, and sends the responses in the order of the requests.

It corresponds to a KafkaChannel and its Processor in Kafka's SocketServer. Kafka mutes a channel while one request is
in flight. Here requests are read ahead into a queue, and those of Produce are pipelined: each is begun on arrival, so a
client's batches are appended in order and wait for their replicas at the same time. Any other request waits for all
earlier ones and blocks all later ones, as in Kafka: a client may rely on a commit being complete before its next
request is handled. A Produce that waits for a new partition (Postponed) also blocks later ones.

On the general path, one task handles the front of the queue. Fetch and common forms of Produce have fast paths,
which need no task: a Fetch if the queue is empty and no response is unread, a Produce (fast_path.py) if all requests in
the queue are on that path too.

    open       reads requests and sends responses
    finishing  after ``finish``: discards input, completes the queue, then closes its sending side
    closing    after a protocol error, a timeout, ``reject`` or a disconnect: sends no more responses

Reading pauses while the queue is at its limit of requests or bytes, while the node lacks memory or its disk is behind,
and while the client is throttled.

Invariants:

* Only the request at the front of the queue gets a response. A Produce with acks=0 gets none.
* No response is written while an earlier one fills the transport's buffer.
* Each queued request counts against the node's memory budget until it leaves the queue.
* If the client disconnects, its queued requests with acks=0 are still appended. All others are cancelled.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from itertools import islice
from typing import Protocol, cast

import structlog

from ottla.protocol.primitives import INT32, Malformed, WithErrors
from ottla.raft.metadata.image import KAFKA
from ottla.wire.frames import SpareBuffer
from ottla.wire.tls import certified_user, has_tls
from ottla.wire.traffic import sent_bytes
from ottla.wire.zero_copy import PartWriter, copied_bytes

from ..api.fetch import LongPoll
from ..api.groups import DelayedCommit
from ..api.produce import DelayedProduce
from ..metrics.request_metrics import RequestMetrics, RequestTiming
from ..resources.idle_timer import LazyTimeout
from ..resources.memory_budget import ArrivingMessage, MemoryBudget
from ..security.accounts import certified_login
from .apis.fetch import KafkaFetch
from .apis.produce import is_unacknowledged
from .codec.frames import SMALLEST_REQUEST, HttpRequestDetected, RequestFrameReader, RequestHeader, read_header
from .request_context import CloseConnection, ConnectionLimits, FinalResponse, KafkaClient, Postponed, ResponseBuffers
from .versions import OF_LOGINS, ApiKey

log = structlog.get_logger(__name__)


# --- responses --------------------------------------------------------------------------------------------------------
# Writes the responses of one Kafka connection, and watches a client that does not read them.

JOINED_BYTES_MAX = 16 << 10
WRITE_BUFFER_BYTES = 16 << 10
"""Unsent bytes up to this size are not counted."""


class ResponseWriter:
    """Writes responses with their length.

    ``unread_bytes`` is the size of a response that has filled the transport's buffer. While ``unread_bytes`` is not 0,
    the connection must write no other response. ``count_unsent`` gets each change of ``unread_bytes``. ``on_stuck`` is
    called if the client reads nothing of such a response for ``timeout_s``, and ``on_drained`` when the transport has
    drained. What such a response has in memory counts against ``memory``.
    """

    def __init__(
        self,
        transport: asyncio.Transport,
        memory: MemoryBudget,
        timeout_s: float,
        count_unsent: Callable[[int], None],
        on_stuck: Callable[[], None],
        on_drained: Callable[[], None],
    ) -> None:
        self._transport = transport
        transport.set_write_buffer_limits(high=WRITE_BUFFER_BYTES)
        self._parts = PartWriter(transport, self._drained)
        self._memory = memory.reservation("responses")
        self._on_drained = on_drained
        self._count_unsent = count_unsent
        self._watchdog = LazyTimeout(timeout_s, on_stuck, lambda: sent_bytes(transport))
        self.unread_bytes = 0

    def write(self, parts: ResponseBuffers) -> None:
        """Write one response, unless the connection is closing."""
        if self._transport.is_closing():
            return
        size = sum(map(len, parts))
        length = INT32.pack(size)
        message: list[bytes] = parts  # type: ignore[assignment]  # pieces of files come later in a long one
        if size <= JOINED_BYTES_MAX and not self._parts.is_full:
            self._transport.write(b"".join((length, *message)))
        else:
            self._parts.write((length + message[0], *message[1:]))
        if self._parts.is_full:
            self._memory.hold(self._memory.size + copied_bytes(parts))
            self._memory.depend_on(self._transport)
            self.unread_bytes += size
            self._count_unsent(size)
            self._watchdog.guard()

    def pause(self) -> None:
        """Note that the transport's buffer is full."""
        self._parts.pause()

    def resume(self) -> None:
        """Note that the transport's buffer has drained."""
        self._parts.resume()

    def _drained(self) -> None:
        self._release()
        self._on_drained()

    def _release(self) -> None:
        self._memory.release()
        self._watchdog.rest()
        unread, self.unread_bytes = self.unread_bytes, 0
        self._count_unsent(-unread)

    def close(self) -> None:
        """Stop counting and watching, because the connection is lost."""
        self._parts.close()
        self._on_drained = lambda: None  # without cycles, the connection's objects are freed at once
        self._release()
        self._watchdog.stop()


# --- connection -------------------------------------------------------------------------------------------------------

LOGIN_BYTES_MAX = 64 << 10
"""Limit of a request during a login, or before it if clients must log in."""
_PRODUCE, _FETCH, _OFFSET_COMMIT = ApiKey.PRODUCE, ApiKey.FETCH, ApiKey.OFFSET_COMMIT
_orphans: set[asyncio.Task[None]] = set()
"""The tasks that append the last batches of closed connections. The event loop keeps no reference to them."""
_NO_FRAME = memoryview(b"")
BARE_TOKEN = RequestHeader(ApiKey.SASL_AUTHENTICATE, 0, 0, "", 0)
"""Stands for the header of a message that has none, after SaslHandshake of version 0."""
WRONG_PORT_RESPONSE = (
    "HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Type: text/plain\r\n"
    "Ottla-Problem: this is the Kafka port; use the HTTP port, {port}\r\n\r\n"
    "OTTLA-WRONG-PORT: this is the Kafka port. Use the HTTP port, {port}.\r\n"
)


class RequestProcessor(Protocol):
    """The listener's methods that a connection uses."""

    request_metrics: RequestMetrics
    memory: MemoryBudget

    def begin_fast_produce(
        self, caller: KafkaClient, header: RequestHeader, frame: memoryview, on_done: Callable[[ResponseBuffers], None]
    ) -> DelayedProduce | None:
        """Append the batch of a request that qualifies for the fast path; ``on_done`` gets the response.

        Returns None for others. Raises CloseConnection.
        """

    def begin_fast_commit(
        self, caller: KafkaClient, header: RequestHeader, frame: memoryview, on_done: Callable[[ResponseBuffers], None]
    ) -> DelayedCommit | None:
        """Begin an OffsetCommit on the fast path, or return None if it does not qualify."""

    def begin_fast_fetch(self, caller: KafkaClient, header: RequestHeader, frame: memoryview) -> KafkaFetch | None:
        """Begin a fetch that needs no task. Returns None for others. Raises Malformed and CloseConnection."""

    def begin_produce(
        self, caller: KafkaClient, header: RequestHeader, frame: memoryview
    ) -> Awaitable[ResponseBuffers | None] | None:
        """Append the batches at once. Returns None if the client wants no response.

        Raises Postponed, Malformed or CloseConnection.
        """

    def handle(
        self, caller: KafkaClient, header: RequestHeader, frame: memoryview
    ) -> Coroutine[None, None, ResponseBuffers]:
        """Handle any other request. Raises Malformed, CloseConnection or FinalResponse."""

    def opened(self, connection: "KafkaConnection") -> bool:
        """Register a new connection. Returns False if it must be closed."""

    @property
    def must_log_in(self) -> bool:
        """Whether clients must log in."""

    def closed(self, connection: "KafkaConnection") -> None:
        """Remove a closed connection."""

    def request_received(self, size: int) -> bool:
        """Count a request of ``size`` bytes. Returns whether there is capacity for another one."""

    def wait_for_capacity(self) -> Coroutine[None, None, None]:
        """Wait until there is capacity for another request."""

    def request_completed(self, size: int) -> None:
        """Stop counting a completed request."""

    def count_partial(self, change: int) -> None:
        """Count ``change`` more bytes of incomplete requests."""

    def count_unsent(self, change: int) -> None:
        """Count ``change`` more bytes of responses that clients have not read yet."""


class _Request:
    __slots__ = (
        *("begun", "delayed", "frame", "header", "is_pipelined", "long_poll", "parts", "response", "size"),
        "timing",
    )

    def __init__(self, header: RequestHeader, frame: memoryview, timing: RequestTiming) -> None:
        self.header = header
        self.timing = timing
        self.frame = frame
        self.size = len(frame)
        self.is_pipelined = header.key is _PRODUCE
        self.begun = False
        self.response: Awaitable[ResponseBuffers | None] | None = None
        self.delayed: DelayedProduce | DelayedCommit | None = None  # only fast paths set this and the next two
        self.long_poll: LongPoll | None = None
        self.parts: ResponseBuffers | None = None  # the response, once it is known

    @property
    def is_unacknowledged(self) -> bool:
        return self.delayed is None and is_unacknowledged(self.header, self.frame)


class KafkaConnection(asyncio.BufferedProtocol):
    """One client's connection. The listener closes it at ``deadline_s``, which every request moves."""

    _writer: ResponseWriter  # once the connection is made
    _arriving: ArrivingMessage  # the same

    def __init__(
        self,
        server: RequestProcessor,
        limits: ConnectionLimits,
        shared: bytearray,
        listener: str = KAFKA,
        spare: SpareBuffer | None = None,
    ) -> None:
        self._server = server
        self._limits = limits
        self._loop = asyncio.get_running_loop()
        self._reader = RequestFrameReader(shared, limits.frame_bytes, spare)
        self._metrics, self._now_s = server.request_metrics.kafka, server.request_metrics.now_s
        self._unsent: RequestTiming | None = None  # of the response that the client has not read yet
        self._held = 0
        self._queue: deque[_Request] = deque()
        self._queued_bytes = 0
        self._transport: asyncio.Transport | None = None
        self._serving: asyncio.Task[None] | None = None
        self._capacity_wait: asyncio.Task[None] | None = None
        self._is_appending = False  # while true, no response is sent; see _begin_newest
        self._paused = False
        self._muted: asyncio.TimerHandle | None = None
        self._finishing = False  # reads no more requests, and completes those it has
        self._is_output_closed = False
        self._closing = False
        self.caller = KafkaClient("", "", listener)
        self.requests = 0  # so far
        self.opened_s = self._loop.time()
        self.deadline_s = self.log_in_by_s = self.opened_s + limits.first_s

    # --- called by the transport -------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection with the listener."""
        self._transport = cast(asyncio.Transport, transport)  # uvloop's transport is not a subclass of asyncio's
        server, timeout_s = self._server, self._limits.frame_timeout_s
        self._writer = ResponseWriter(
            self._transport, server.memory, timeout_s, server.count_unsent, self._stuck, self._drained
        )
        self._arriving = self._reader.memory = ArrivingMessage(server.memory, self._transport, self._memory_granted)
        hosts = _host(transport, "peername"), _host(transport, "sockname")
        self.caller = KafkaClient(*hosts, self.caller.listener, has_tls=has_tls(transport))
        self.caller.certified = certified_login(certified_user(transport))
        if not self._server.opened(self):
            self._abort()
        self._limit_requests()

    def connection_lost(self, error: Exception | None) -> None:
        """Release everything that belongs to the connection."""
        if not self._closing:
            self._keep_unacknowledged()
        self._closing = True
        self._server.closed(self)
        self._drop_incomplete()
        self._writer.close()
        self._arriving.close()
        self._finish_unsent()
        self._unmute()
        for task in (self._serving, self._capacity_wait):
            if task is not None:
                task.cancel()
        if self._serving is None:
            self._drop_queue()  # otherwise _on_task_done does this, since the task may end before its first step

    def _keep_unacknowledged(self) -> None:
        """Continue the queued requests with acks=0: their client has disconnected and regards them as stored."""
        kept = [each for each in self._queue if each.is_unacknowledged]
        requests = [_Request(each.header, each.frame, each.timing) for each in kept]
        for old, new in zip(kept, requests, strict=True):
            new.begun, new.response, old.response = old.begun, old.response, None
            self._server.request_received(new.size)
        if requests:
            task = self._loop.create_task(self._append_unacknowledged(requests))
            _orphans.add(task)
            task.add_done_callback(_orphans.discard)

    async def _append_unacknowledged(self, requests: list[_Request]) -> None:
        for request in requests:
            with contextlib.suppress(
                CloseConnection, Malformed
            ):  # there is no connection to close; refusals are counted
                try:
                    if not request.begun:
                        self._begin_produce(request)
                    if request.response is not None:
                        await request.response
                finally:
                    self._server.request_completed(request.size)

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the buffer for the next bytes."""
        return self._reader.buffer()

    def buffer_updated(self, nbytes: int) -> None:
        """Handle the requests that are complete now."""
        if self._closing or self._finishing:
            return  # the bytes are read nevertheless, or the client would see a reset instead of the end
        was_between = self._reader.between_requests
        try:
            frames = self._reader.received(nbytes)
            if self._reader.held_bytes != self._held:
                self._hold(self._reader.held_bytes)
            received_s = 0.0
            for frame in frames:
                now_s = self._now_s()
                received_s = received_s or now_s
                self._receive(frame, received_s, now_s)
        except (Malformed, CloseConnection) as error:
            self._refuse(error)
            return
        except Exception:
            self._fail()
            return
        self._set_deadline(bool(frames), was_between)
        if self._arriving.is_waiting:
            self._pause_or_resume()

    def _memory_granted(self) -> None:
        """Read the request that had to wait for memory. Its time limit begins now."""
        if not self._reader.between_requests:
            self.deadline_s = self._loop.time() + self._limits.frame_timeout_s
        self._pause_or_resume()

    def _set_deadline(self, has_received: bool, was_between: bool) -> None:
        """Set the time limit. A request that has begun must be complete in time, even if bytes of it keep arriving."""
        now_s, between = self._loop.time(), self._reader.between_requests
        if has_received:
            self.deadline_s = now_s + (self._limits.idle_s if between else self._limits.frame_timeout_s)
        elif was_between and not between:
            self.deadline_s = min(self.deadline_s, now_s + self._limits.frame_timeout_s)

    def eof_received(self) -> bool:
        """Close the connection: the client reads no more responses."""
        return False  # no half-open connection

    def pause_writing(self) -> None:
        """Stop sending responses, since the client does not read them."""
        self._writer.pause()

    def resume_writing(self) -> None:
        """Continue to send responses."""
        self._writer.resume()

    def _drained(self) -> None:
        self._finish_unsent()
        self._note_activity()
        self._loop.call_soon(self._advance)  # not now, because the transport is still writing

    # --- requests ----------------------------------------------------------------------------------------------------

    @property
    def transport(self) -> asyncio.Transport:
        """The TCP connection, once it is open."""
        assert self._transport is not None
        return self._transport

    @property
    def unread_bytes(self) -> int:
        """The bytes of responses that the client has not read yet."""
        return self._writer.unread_bytes

    @property
    def busy(self) -> bool:
        """True while a request waits for memory or its response, or while the client still reads a large response."""
        return bool(self._queue or self._writer.unread_bytes or self._arriving.is_waiting)

    def _hold(self, size: int) -> None:
        change, self._held = size - self._held, size
        self._server.count_partial(change)

    def _drop_incomplete(self) -> None:
        self._reader.drop()
        self._hold(0)

    def _limit_requests(self) -> None:
        """Set the limits for the size of the next request: they are narrow until the client has logged in."""
        sasl = self.caller.sasl
        is_login = self._server.must_log_in if sasl is None else sasl.is_exchanging
        self._reader.bytes_max = (
            min(LOGIN_BYTES_MAX, self._limits.frame_bytes) if is_login else self._limits.frame_bytes
        )
        self._reader.shortens_produce = not is_login
        self._reader.bytes_min = 0 if sasl is not None and sasl.has_bare_tokens else SMALLEST_REQUEST

    def _receive(self, frame: memoryview, received_s: float, now_s: float) -> None:
        """Handle a request. It was read at ``received_s``, together with those that were handled until ``now_s``."""
        caller, queue = self.caller, self._queue
        header = BARE_TOKEN if caller.sasl is not None and caller.sasl.has_bare_tokens else read_header(frame)
        self.requests += 1
        metrics, queue_s = self._metrics[header.key], now_s - received_s
        is_next_fetch = header.key is _FETCH and not queue and not self._writer.unread_bytes
        timing = RequestTiming(metrics, caller, received_s, None, queue_s)
        fetch = self._server.begin_fast_fetch(caller, header, frame) if is_next_fetch else None
        if fetch is not None and (fetch.poll is None or fetch.poll.is_done):
            parts = fetch.response()
            timing.subject, timing.ready_s = caller.subject, self._now_s()
            timing.local_s = timing.ready_s - now_s
            self._send(parts, timing)
            return
        request = _Request(header, frame, timing)
        if fetch is not None:
            self._await_fetch(request, fetch, now_s)
        queue.append(request)
        self._queued_bytes += request.size
        has_capacity = self._server.request_received(request.size)
        if request.is_pipelined or (header.key is _OFFSET_COMMIT and len(queue) == 1 and not self._writer.unread_bytes):
            self._begin_newest(request)
        if not has_capacity and self._capacity_wait is None:
            self._capacity_wait = self._loop.create_task(self._server.wait_for_capacity())
            self._capacity_wait.add_done_callback(self._on_capacity)
        self._pause_or_resume()
        self._advance()

    def _await_fetch(self, request: _Request, fetch: KafkaFetch, started_s: float) -> None:
        """Send the response to a fetch on the fast path when its long poll is done."""
        poll, timing = fetch.poll, request.timing
        assert poll is not None
        request.begun, request.frame, request.long_poll = True, _NO_FRAME, poll
        timing.subject, timing.local_s = self.caller.subject, self._now_s() - started_s

        def on_done() -> None:
            try:
                done_s = self._now_s()
                request.parts, timing.ready_s = fetch.response(), self._now_s()
                timing.local_s += poll.local_s + timing.ready_s - done_s
                timing.queue_s += poll.queue_s
                self._advance()
            except Exception:  # an error must not reach the other fetches that were woken
                self._fail()

        poll.on_done = on_done

    def _begin_newest(self, request: _Request) -> None:
        """Start the Produce or OffsetCommit request at the end of the queue, if its turn has come.

        An append may commit earlier batches. Their responses wait until the queue is consistent again.
        """
        queue, self._is_appending = self._queue, True
        try:
            if len(queue) == 1 or (
                queue[-2].delayed is not None and queue[-2].is_pipelined and len(queue) <= self._limits.requests
            ):
                on_done = partial(self._on_fast_response, request)
                begin = self._server.begin_fast_produce if request.is_pipelined else self._server.begin_fast_commit
                request.delayed = begin(self.caller, request.header, request.frame, on_done)
            if request.delayed is None:
                self._begin_produces()
            else:
                request.begun, request.frame = True, _NO_FRAME  # the next request can use the memory
                timing = request.timing
                timing.subject, timing.ready_s = self.caller.subject, self._now_s()
                timing.local_s = timing.ready_s - timing.received_s - timing.queue_s
        finally:
            self._is_appending = False

    def _on_fast_response(self, request: _Request, parts: ResponseBuffers) -> None:
        """Send the response to a request on the fast path, now or in its turn."""
        request.parts = parts
        if request.begun:  # otherwise the append is still running
            request.timing.ready_s = self._now_s()
        try:
            self._advance()
        except Exception:  # an error must not reach the replica, which still has other requests to complete
            self._fail()

    def _advance(self) -> None:
        """Send the known responses at the front of the queue, and start the task if the next request needs it."""
        if self._serving is not None or self._closing or self._is_appending:
            return
        queue, writer = self._queue, self._writer
        while queue and (parts := queue[0].parts) is not None and not writer.unread_bytes:
            self._send(parts, queue[0].timing)
            self._complete(queue.popleft())
        if self._paused:
            self._pause_or_resume()
        if not queue:
            if self._finishing and not writer.unread_bytes:
                self._close_output()
        elif queue[0].delayed is None and queue[0].long_poll is None and not writer.unread_bytes:
            self._serving = self._loop.create_task(self._serve())
            self._serving.add_done_callback(self._on_task_done)

    def _begin_produces(self) -> None:
        """Start the produce requests at the front of the queue, up to the limit of requests in flight."""
        for request in islice(self._queue, self._limits.requests):
            if request.is_pipelined and not request.begun:
                self._begin_produce(request)
            if not request.is_pipelined:
                return

    def _begin_produce(self, request: _Request) -> None:
        request.begun = True
        caller, timing, started_s = self.caller, request.timing, self._now_s()
        try:
            request.response = self._server.begin_produce(self.caller, request.header, request.frame)
        except Postponed as postponed:  # no later batch may overtake this one
            request.is_pipelined, request.response = False, postponed.response
        timing.subject, timing.ready_s, timing.throttle_s = caller.subject, self._now_s(), caller.pause_ms / 1000
        timing.queue_s, timing.local_s = started_s - timing.received_s, timing.ready_s - started_s

    async def _serve(self) -> None:
        """Handle requests until the queue is empty, or the client does not read."""
        try:
            while self._queue and not self._closing and not self._writer.unread_bytes:
                self._begin_produces()
                request = self._queue[0]
                parts = await self._handle(request)
                if self.caller.sasl is not None and request.header.key in OF_LOGINS:
                    self._limit_requests()
                if parts is None:
                    request.timing.finish(request.timing.ready_s)
                elif not self._closing:
                    self._send(parts, request.timing)
                self._complete(self._queue.popleft())
                self._pause_or_resume()
        except FinalResponse as last:
            self._send(last.parts, request.timing)
            self._drop_queue()
            self.finish()
            self.deadline_s = self._loop.time() + self._limits.first_s
        except (Malformed, CloseConnection) as error:
            self._refuse(error)
        except Exception:
            self._fail()

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._serving = None
        if self._closing:
            self._drop_queue()
        else:
            self._advance()

    def _fail(self) -> None:
        log.exception("kafka.request.failed", api=self._queue[0].header.key.name if self._queue else None)
        self._abort()

    async def _handle(self, request: _Request) -> ResponseBuffers | None:
        caller, timing = self.caller, request.timing
        if request.begun:
            if request.response is None:
                return None
            if request.is_unacknowledged:
                request.response = asyncio.ensure_future(request.response)
                parts = await asyncio.shield(request.response)  # it continues if the client closes the connection
            else:
                parts = await request.response
            timing.ready_s = self._now_s()
            return parts
        caller.subject = None
        parts = await timing.run(self._server.handle(caller, request.header, request.frame))
        timing.subject, timing.throttle_s, caller.subject = caller.subject, caller.pause_ms / 1000, None
        return parts

    def _send(self, parts: ResponseBuffers, timing: RequestTiming) -> None:
        """Write a response and count its errors. The request is finished once the transport has drained."""
        if type(last := parts[-1]) is WithErrors:
            timing.count_errors(last.errors)
        self._writer.write(parts)
        if self._writer.unread_bytes and self._unsent is None:
            self._unsent = timing
        else:
            timing.finish(self._now_s())

    def _finish_unsent(self) -> None:
        if self._unsent is not None:
            timing, self._unsent = self._unsent, None
            timing.finish(self._now_s())

    def _complete(self, request: _Request) -> None:
        self._queued_bytes -= request.size
        self._server.request_completed(request.size)
        self._note_activity()

    def _note_activity(self) -> None:
        """Restart the idle timeout, unless a request is arriving or the connection is closing."""
        if self._reader.between_requests and not self._finishing:
            self.deadline_s = self._loop.time() + self._limits.idle_s

    def _drop_queue(self) -> None:
        while self._queue:
            request = self._queue.popleft()
            self._complete(request)
            if request.delayed is not None:
                request.delayed.forget()
            elif request.long_poll is not None:
                request.long_poll.cancel()
            elif isinstance(request.response, Coroutine):
                request.response.close()
            elif isinstance(request.response, asyncio.Future):
                request.response.cancel()

    # --- flow control ------------------------------------------------------------------------------------------------

    def reject(self, after_s: float) -> None:
        """Read no requests, and close the connection after some time."""
        self._closing = True
        self._loop.call_later(after_s, self.disconnect)

    def _mute(self) -> None:
        """Do not read the connection for as long as the client's quotas demand."""
        until_s = self._loop.time() + self.caller.pause_ms / 1000
        self.caller.pause_ms = 0
        if self._muted is None or self._muted.when() < until_s:
            self._unmute()
            self._muted = self._loop.call_at(until_s, self._end_throttle)

    def _unmute(self) -> None:
        if self._muted is not None:
            self._muted.cancel()
            self._muted = None

    def _end_throttle(self) -> None:
        self._muted = None
        self._pause_or_resume()

    def _pause_or_resume(self) -> None:
        if self.caller.pause_ms:
            self._mute()
        full = len(self._queue) >= self._limits.requests or self._queued_bytes >= self._limits.request_bytes
        waits = self._capacity_wait is not None or self._muted is not None or self._arriving.is_waiting
        wanted = (full or waits) and not self._finishing
        if wanted == self._paused or self._transport is None or self._closing:
            return
        self._paused = wanted
        if wanted:
            self._transport.pause_reading()
        else:
            self._transport.resume_reading()

    def _on_capacity(self, task: asyncio.Task[None]) -> None:
        self._capacity_wait = None
        self._pause_or_resume()

    def _stuck(self) -> None:
        log.warning("kafka.stuck", client=self.caller.client_id, host=self.caller.host)
        self._abort()

    # --- closing ------------------------------------------------------------------------------------------------------

    def finish(self) -> None:
        """Read no more requests, complete those that have arrived, then end the connection."""
        if self._finishing or self._closing:
            return
        self._finishing = True
        self._drop_incomplete()
        self._pause_or_resume()
        self._advance()

    def _close_output(self) -> None:
        """Half-close the connection after the last response. The client reads all of it and then closes."""
        if self._transport is None or self._is_output_closed:
            return
        self._is_output_closed = True
        if self._transport.can_write_eof():
            self._transport.write_eof()
        else:
            self._transport.close()  # after everything has been sent

    def _refuse(self, error: Exception) -> None:
        if not self._closing:
            level = log.info if isinstance(error, CloseConnection) else log.warning
            level("kafka.hung_up", why=str(error), client=self.caller.client_id, host=self.caller.host)
        if isinstance(error, HttpRequestDetected) and self._transport is not None and not self._closing:
            self._closing = True
            port = self._limits.http_port or "which is 7080 by default"
            self._transport.write(WRONG_PORT_RESPONSE.format(port=port).encode())
            self._transport.close()
        else:
            self._abort()

    def _abort(self) -> None:
        self._closing = True
        if self._transport is not None:
            self._transport.abort()

    def disconnect(self) -> None:
        """Close the connection. Open requests get no response."""
        with contextlib.suppress(RuntimeError):
            self._abort()


def _host(transport: asyncio.BaseTransport, which: str) -> str:
    address = transport.get_extra_info(which)
    return str(address[0]) if isinstance(address, tuple) and address else ""
