"""One connection of a Kafka client: it reads requests, and sends the responses in the order of the requests.

It corresponds to a KafkaChannel and its Processor in Kafka's SocketServer. Kafka mutes a channel while one request is
in flight. Here requests are read ahead into a queue, and those of Produce are pipelined: each is begun on arrival, so a
client's batches are appended in order and wait for their replicas at the same time. Any other request waits for all
earlier ones and blocks all later ones, as in Kafka: a client may rely on a commit being complete before its next
request is handled. A Produce that waits for a new partition also blocks later ones.

A request *waits* for its turn, is *begun*, and is *done* when its handler has called back. Produce, Fetch and
OffsetCommit need no task for that, and their response is sent in the call that completes them. All other requests get a
task. The connection itself has three states:

    open       reads requests and sends responses
    finishing  after ``finish``: discards input, completes the queue, then closes its sending side
    closing    after a protocol error, a timeout, ``reject`` or a disconnect: sends no more responses

Reading pauses while the queue is at its limit of requests or bytes, while the node lacks memory or its disk is behind,
and while the client is throttled.

A Produce that is over its quota waits, and blocks later requests. If the wait would outlast the client's timeout, or
memory is short, the Produce and all later requests are dropped, and the connection finishes. The client then sends them
again in order. An error response would break the order: requests sent meanwhile would overtake the refused one.

Invariants:

* The requests that are begun are at the front of the queue.
* No request is begun in a handler's callback, because a replica may be in the middle of a step then.
* Only the request at the front of the queue gets a response. A Produce with acks=0 gets none.
* No response is written while an earlier one fills the transport's buffer.
* Each queued request counts against the node's memory budget until it leaves the queue.
* If the client disconnects, its queued requests with acks=0 are still appended. All others are cancelled.
"""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Protocol, cast

import structlog

from ottla.log.model import Buffer
from ottla.protocol.primitives import INT32, Malformed, WithErrors
from ottla.protocol.produce import ACKS_NONE
from ottla.raft.metadata.image import KAFKA
from ottla.wire.frames import ExtensionBase, SpareBuffer
from ottla.wire.tls import certified_user, has_tls
from ottla.wire.traffic import sent_bytes
from ottla.wire.zero_copy import PartWriter, copied_bytes

from ..metrics.request_metrics import RequestMetrics
from ..metrics.request_timing import RequestTiming
from ..resources.idle_timer import PROGRESS_MIN, LazyTimeout
from ..resources.memory_budget import ArrivingMessage, MemoryBudget
from ..security.accounts import certified_login
from .apis.produce import KafkaProduce, acks_and_timeout, is_unacknowledged
from .codec.frames import SMALLEST_REQUEST, HttpRequestDetected, RequestFrameReader, RequestHeader, read_header
from .data_path import DataPath, Handler
from .request_context import CloseConnection, ConnectionLimits, FinalResponse, KafkaClient, ResponseBuffers
from .throttling import ProduceWait
from .versions import OF_LOGINS, ApiKey

log = structlog.get_logger(__name__)


# --- responses --------------------------------------------------------------------------------------------------------
# Writes the responses of one Kafka connection, and watches a client that does not read them.

JOINED_BYTES_MAX = 16 << 10
WRITE_BUFFER_BYTES = 16 << 10
"""The transport's high-water mark. Unsent bytes up to this size do not count against the memory budget."""


class ResponseWriter:
    """Writes length-prefixed responses, and handles clients that read them slowly.

    ``unread_bytes`` is the size of a response that has filled the transport's buffer. While ``unread_bytes`` is not 0,
    the connection must write no other response. ``count_unsent`` gets each change of ``unread_bytes``. ``on_stuck`` is
    called if the client reads nothing of such a response for ``timeout_s``, and ``on_drained`` when the transport has
    drained. The parts of such a response that are in memory, not in files, count against ``memory``.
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
        if self._transport.is_closing():
            return
        size = 0
        for part in parts:
            size += len(part)
        length = INT32.pack(size)
        message: list[bytes] = parts  # type: ignore[assignment]  # pieces of files come later in a long one
        if size <= JOINED_BYTES_MAX and not self._parts.is_full:
            self._transport.write(length + b"".join(message))
        else:
            self._parts.write((length + message[0], *message[1:]))
        if self._parts.is_full:
            self._memory.hold(self._memory.size + copied_bytes(parts))
            self._memory.depend_on(self._transport)
            self.unread_bytes += size
            self._count_unsent(size)
            self._watchdog.guard()

    def pause(self) -> None:
        self._parts.pause()

    def resume(self) -> None:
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
        """Release the unsent response's memory and stop the send timeout, because the connection is lost."""
        self._parts.close()
        self._on_drained = lambda: None  # without cycles, the connection's objects are freed at once
        self._release()
        self._watchdog.stop()


# --- connection -------------------------------------------------------------------------------------------------------

LOGIN_BYTES_MAX = 64 << 10
"""Limit of a request during a login, or before it if clients must log in."""
_PRODUCE = ApiKey.PRODUCE
BARE_TOKEN = RequestHeader(ApiKey.SASL_AUTHENTICATE, 0, 0, "", 0)
"""Stands for the header of a message that has none, after SaslHandshake of version 0."""
WRONG_PORT_RESPONSE = (
    "HTTP/1.1 400 Bad Request\r\nConnection: close\r\nContent-Type: text/plain\r\n"
    "Ottla-Problem: this is the Kafka port; use the HTTP port, {port}\r\n"
    'Ottla-Error-Info: ["wrong_port",{{"http_port":{port}}}]\r\n\r\n'
    "OTTLA-WRONG-PORT: this is the Kafka port. Use the HTTP port, {port}.\r\n"
)


class RequestProcessor(Protocol):
    """The listener's methods that a connection uses."""

    request_metrics: RequestMetrics
    memory: MemoryBudget
    data_path: DataPath
    disk_has_capacity: Callable[[], bool]  # whether it keeps up with the appends

    def handle(
        self, caller: KafkaClient, header: RequestHeader, frame: memoryview
    ) -> Coroutine[None, None, ResponseBuffers]:
        """Handle a request that needs a task. Raises Malformed, CloseConnection or FinalResponse."""

    def opened(self, connection: "KafkaConnection") -> bool:
        """Register a new connection. Returns False if it must be closed."""

    @property
    def must_log_in(self) -> bool:
        """Whether clients must log in."""

    def closed(self, connection: "KafkaConnection") -> None:
        """Remove a closed connection."""

    def wait_for_capacity(self) -> Coroutine[None, None, None]:
        """Wait until the node has free memory, and its disk has caught up with the appends."""

    def count_partial(self, change: int) -> None:
        """Add ``change``, which may be negative, to the bytes that the listener holds for incomplete requests."""

    def count_unsent(self, change: int) -> None:
        """Add ``change``, which may be negative, to the bytes of responses that clients have not read yet."""


class _Request(RequestTiming):
    """A request in a connection's queue, with its timings and, once it is done, its outcome."""

    __slots__ = ("connection", "frame", "handler", "header", "is_done", "is_pipelined", "outcome", "size")

    connection: "KafkaConnection | None"  # None if it has a task
    header: RequestHeader
    frame: Buffer  # empty once it is begun without a task, so that the next request can use the memory
    size: int
    is_pipelined: bool  # later Produce requests may be begun before it is done
    handler: Handler | None  # while it is begun without a task
    is_done: bool
    outcome: ResponseBuffers | Exception | None  # once it is done

    def respond(self, outcome: ResponseBuffers | Exception | None) -> None:
        """Complete a fast-path request with a response, an exception that closes the connection, or None for acks=0."""
        self.is_done, self.outcome, self.handler = True, outcome, None
        assert self.connection is not None
        self.connection.completed(self)


class KafkaConnection(ExtensionBase, asyncio.BufferedProtocol):
    """One client's connection. The listener closes it at ``deadline_s``, which every request postpones."""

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
        self._memory = server.memory
        self._limits = limits
        self._requests_max, self._bytes_max, self._idle_s = limits.requests, limits.request_bytes, limits.idle_s
        self._loop = asyncio.get_running_loop()
        self._reader = RequestFrameReader(shared, limits.frame_bytes, spare)
        self._metrics, self._now_s = server.request_metrics.kafka, server.request_metrics.now_s
        self._unsent: RequestTiming | None = None  # of the response that the client has not read yet
        self._held = 0
        self._arrived_bytes = 0  # of an incomplete request, since ``deadline_s`` was set
        self._queue: list[_Request] = []
        self._begun = 0  # the number of requests in the queue that are begun or done
        self._queued_bytes = 0
        self._transport: asyncio.Transport | None = None
        self._serving: asyncio.Task[None] | None = None  # of the request at the front
        self._capacity_wait: asyncio.Task[None] | None = None
        self._is_beginning = False  # while true, no response is sent; see _begin
        self._paused = False
        self._muted: asyncio.TimerHandle | None = None
        self._quota_wait: ProduceWait | None = None  # of the first request that is not begun
        self._has_dropped = False  # it has dropped requests because of a quota, so no later one may be handled
        self._finishing = False  # reads no more requests, and completes those it has
        self._is_output_closed = False
        self._closing = False
        self._is_orphaned = False  # it is closed, but still appends its requests with acks=0
        self.caller = KafkaClient("", "", listener)
        self.requests = 0  # so far
        self.opened_s = self._loop.time()
        self.deadline_s = self.log_in_by_s = self.opened_s + limits.first_s

    # --- called by the transport -------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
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
        was_closing, self._closing = self._closing, True
        self._cancel_quota_wait()
        self._server.closed(self)
        self._drop_incomplete()
        self._writer.close()
        self._arriving.close()
        self._finish_unsent()
        self._unmute()
        for task in (self._serving, self._capacity_wait):
            if task is not None:
                task.cancel()
        self._drop_queue(keeps_unacknowledged=not was_closing)  # their client regards them as stored
        self._is_orphaned = bool(self._queue)
        self._advance()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._reader.buffer()

    def buffer_updated(self, nbytes: int) -> None:
        """Handle the requests that are complete now."""
        if self._closing or self._finishing or self._has_dropped:
            return  # the bytes are read nevertheless, or the client would see a reset instead of the end
        reader, was_between = self._reader, self._reader.between_requests
        try:
            frames = reader.received(nbytes)
            if self._held or not reader.between_requests:
                self._hold(reader.held_bytes)
            received_s = self._now_s()
            for frame in frames:
                self._receive(frame, received_s)
        except Exception as error:
            self._advance()  # the requests before it are valid, and those with acks=0 are never sent again
            self._close_for(error)
            return
        # A request that has begun to arrive gets more time for each PROGRESS_MIN bytes, but not for a trickle.
        if frames:
            limit_s = self._idle_s if reader.between_requests else self._limits.frame_timeout_s
            self.deadline_s, self._arrived_bytes = self._loop.time() + limit_s, 0
        else:
            self._arrived_bytes += nbytes
            if self._arrived_bytes >= PROGRESS_MIN:
                self.deadline_s, self._arrived_bytes = self._loop.time() + self._limits.frame_timeout_s, 0
            elif was_between and not reader.between_requests:
                self.deadline_s = min(self.deadline_s, self._loop.time() + self._limits.frame_timeout_s)
        self._advance()

    def _memory_granted(self) -> None:
        """Resume reading a request once its memory is granted, and restart its timeout."""
        if not self._reader.between_requests:
            self.deadline_s = self._loop.time() + self._limits.frame_timeout_s
        self._pause_or_resume()

    def eof_received(self) -> bool:
        return False  # no half-open connection

    def pause_writing(self) -> None:
        """Stop sending responses, since the client does not read them."""
        self._writer.pause()

    def resume_writing(self) -> None:
        self._writer.resume()

    def _drained(self) -> None:
        self._finish_unsent()
        self._note_activity()
        self._loop.call_soon(self._resume)  # not now, because the transport is still writing

    # --- requests ----------------------------------------------------------------------------------------------------

    @property
    def transport(self) -> asyncio.Transport:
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
        """Set the size limits of the next request. The maximum is LOGIN_BYTES_MAX until a required login is done."""
        sasl = self.caller.sasl
        is_login = self._server.must_log_in if sasl is None else sasl.is_exchanging
        self._reader.bytes_max = (
            min(LOGIN_BYTES_MAX, self._limits.frame_bytes) if is_login else self._limits.frame_bytes
        )
        self._reader.shortens_produce = not is_login
        self._reader.bytes_min = 0 if sasl is not None and sasl.has_bare_tokens else SMALLEST_REQUEST

    def _receive(self, frame: Buffer, received_s: float) -> None:
        caller, size = self.caller, len(frame)
        header = BARE_TOKEN if caller.sasl is not None and caller.sasl.has_bare_tokens else read_header(frame)
        key = header.key
        request = _Request(self._metrics[key], caller, received_s)
        request.header, request.frame, request.size = header, frame, size
        request.is_pipelined, request.handler, request.is_done = key is _PRODUCE, None, False
        self._queue.append(request)
        self.requests += 1
        self._queued_bytes += size
        self._memory.take(size)
        has_capacity = not self._memory.full and (key is not _PRODUCE or self._server.disk_has_capacity())
        if not has_capacity and self._capacity_wait is None:
            self._capacity_wait = self._loop.create_task(self._server.wait_for_capacity())
            self._capacity_wait.add_done_callback(self._on_capacity)

    def _advance(self) -> None:
        """Begin the queued requests that may run now, and send the finished responses in request order."""
        queue = self._queue
        while not self._closing or self._is_orphaned:
            if self._begun < len(queue) and self._may_begin():
                self._begin(queue[self._begun])
            elif not self._send_done():
                break
        self._pause_or_resume()

    def _resume(self) -> None:
        """Call ``_advance``. The event loop needs this wrapper, since it cannot call a compiled C method."""
        self._advance()

    def _may_begin(self) -> bool:
        """Return whether the first waiting request may begin now. Only a Produce may run alongside earlier ones."""
        request = self._queue[self._begun]
        if self._quota_wait is not None:
            return False
        if not self._begun:
            return request.is_pipelined or not self._writer.unread_bytes
        previous = self._queue[self._begun - 1]
        return request.is_pipelined and previous.is_pipelined and self._begun < self._requests_max

    def _begin(self, request: _Request) -> None:
        """Start a request on the fast path, or else in a task. A throttled Produce waits for its quota instead.

        No response is sent during this call, although an append may complete earlier requests: the queue is changing.
        """
        caller, started_s = self.caller, self._now_s()
        self._begun += 1
        self._is_beginning, request.connection = True, self
        try:
            handler: Any = self._server.data_path.begin(caller, request.header, request.frame, request.respond, request)
        except Exception as error:
            request.is_done, request.outcome = True, None
            self._close_for(error, request)
            return
        finally:
            self._is_beginning = False
        if handler is None and not request.is_done:
            request.connection = None  # tasks that its handler starts keep the request in their context
            if request.is_pipelined:
                self._begun -= 1
                self._wait_for_quota(request)
                return
            self._serving = self._loop.create_task(self._serve(request))
            return
        if request.is_pipelined and handler.postponed is not None:
            request.is_pipelined = False
        request.handler, request.frame = None if request.is_done else handler, b""
        request.subject, caller.subject, request.ready_s = caller.subject, None, self._now_s()
        request.queue_s, request.local_s = started_s - request.received_s, request.ready_s - started_s
        if caller.pause_ms:
            request.throttle_s += caller.pause_ms / 1000

    async def _serve(self, request: _Request) -> None:
        caller, header = self.caller, request.header
        try:
            request.outcome = await request.run(self._server.handle(caller, header, memoryview(request.frame)))
        except Exception as error:
            request.outcome = error
        except asyncio.CancelledError:
            if self._serving is None or self._serving.cancelling():
                raise
            request.outcome = CloseConnection("the request waited for work that was cancelled")
        request.subject, request.throttle_s, caller.subject = caller.subject, caller.pause_ms / 1000, None
        request.is_done, self._serving = True, None
        request.frame = b""
        if caller.sasl is not None and header.key in OF_LOGINS:
            self._limit_requests()
        self._advance()

    def completed(self, request: _Request) -> None:
        """Callback of a request that ran without a task: send its response, after those of all earlier requests."""
        request.ready_s = self._now_s()
        if self._is_beginning:
            return
        if pause_ms := self.caller.pause_ms:
            request.throttle_s = max(request.throttle_s, pause_ms / 1000)
        self._send_done()
        if self._begun < len(self._queue) and self._may_begin():
            self._loop.call_soon(self._resume)
        if self._paused or pause_ms:
            self._pause_or_resume()

    def _send_done(self) -> bool:
        """Send the responses of the finished requests at the front of the queue. Returns whether there were any."""
        queue, has_sent = self._queue, False
        while queue and not self._writer.unread_bytes:
            request = queue[0]
            if not request.is_done:
                break
            del queue[0]
            has_sent = True
            self._begun -= 1
            try:
                self._send(request)
            except Exception as error:  # it must not reach a replica, which has other requests to complete
                self._close_for(error, request)
            self._queued_bytes -= request.size
            self._memory.give(request.size)
            self._note_activity()
        if self._finishing and not (queue or self._writer.unread_bytes or self._closing):
            self._close_output()
        return has_sent

    def _send(self, request: _Request) -> None:
        """Write a response and count its errors. The request's timing ends once the transport has drained."""
        outcome, request.outcome = request.outcome, None
        if outcome is None:
            request.finish(request.ready_s)
        elif isinstance(outcome, Exception):
            self._end_with(request, outcome)
        elif not self._closing:
            if type(last := outcome[-1]) is WithErrors:
                request.count_errors(last.errors)
            self._writer.write(outcome)
            if self._writer.unread_bytes and self._unsent is None:
                self._unsent = request
            else:
                request.finish(self._now_s())

    def _end_with(self, request: _Request, error: Exception) -> None:
        if not isinstance(error, FinalResponse):
            self._close_for(error, request)
            return
        request.outcome = error.parts
        self._send(request)
        self._drop_queue(keeps_unacknowledged=False)
        self.finish()
        self.deadline_s = self._loop.time() + self._limits.first_s

    def _finish_unsent(self) -> None:
        if self._unsent is not None:
            timing, self._unsent = self._unsent, None
            timing.finish(self._now_s())

    def _note_activity(self) -> None:
        if self._reader.between_requests and not self._finishing:
            self.deadline_s = self._loop.time() + self._idle_s

    def _drop_queue(self, *, keeps_unacknowledged: bool) -> None:
        requests, begun = self._queue[:], self._begun
        self._queue.clear()
        self._begun = 0
        for index, request in enumerate(requests):
            if keeps_unacknowledged and _is_unacknowledged(request):
                self._queue.append(request)
                self._begun += index < begun
                continue
            self._queued_bytes -= request.size
            self._memory.give(request.size)
            if (handler := request.handler) is not None:
                request.handler = request.subject = None  # a fetch session refers to its request
                handler.forget()

    # --- flow control ------------------------------------------------------------------------------------------------

    def reject(self, after_s: float) -> None:
        """Ignore all requests of this connection, and close it after ``after_s``."""
        self._closing = True
        self._loop.call_later(after_s, self.disconnect)

    def _wait_for_quota(self, request: _Request) -> None:
        acks, timeout_ms = acks_and_timeout(request.header, request.frame)
        size = self._held
        for later in self._queue[self._begun :]:
            size += later.size
        on_end = partial(self._end_quota_wait, request, self._now_s())
        wait = self._quota_wait = self._server.data_path.wait_for_quota(self.caller, size, timeout_ms, on_end)
        self.deadline_s = max(self.deadline_s, self._loop.time() + wait.seconds + self._limits.frame_timeout_s)
        if self._closing or self._finishing or (acks == ACKS_NONE and not wait.is_kept):  # it is never sent again
            self._cancel_quota_wait()
            wait.gate.overdraw(request.size)
        elif not wait.is_kept:
            self._drop_waiting()

    def _end_quota_wait(self, request: _Request, since_s: float, is_paid: bool) -> None:
        self._quota_wait = None
        if self._has_dropped or not (is_paid or _is_unacknowledged(request)):
            self._drop_waiting()
            self.finish()
        else:
            request.delay(self._now_s() - since_s)
            self._advance()

    def _cancel_quota_wait(self) -> None:
        if self._quota_wait is not None:
            self._quota_wait.cancel()
            self._quota_wait = None

    def _drop_waiting(self) -> None:
        """Drop the queued requests of a client that is over its quota. Requests already begun still get responses."""
        if not self._has_dropped:
            log.info("kafka.over_quota", client=self.caller.client_id, host=self.caller.host)
        self._has_dropped = True
        self._drop_incomplete()
        while len(self._queue) > self._begun:
            request = self._queue.pop()
            request.frame = b""
            self._queued_bytes -= request.size
            self._memory.give(request.size)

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
        if self._closing:
            return
        if self.caller.pause_ms:
            self._mute()
        full = len(self._queue) >= self._requests_max or self._queued_bytes >= self._bytes_max
        waits = self._capacity_wait is not None or self._muted is not None or self._arriving.is_waiting
        wanted = (full or waits or self._quota_wait is not None) and not self._finishing
        if wanted == self._paused or self._transport is None:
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
        self._cancel_quota_wait()
        self._drop_incomplete()
        self._advance()

    def _close_output(self) -> None:
        if self._transport is None or self._is_output_closed:
            return
        self._is_output_closed = True
        if self._transport.can_write_eof():
            self._transport.write_eof()
        else:
            self._transport.close()  # after everything has been sent

    def _close_for(self, error: Exception, request: _Request | None = None) -> None:
        if not isinstance(error, Malformed | CloseConnection):
            log.error("kafka.request.failed", api=request and request.header.key.name, exc_info=error)
        elif not self._closing:
            level = log.info if isinstance(error, CloseConnection) else log.warning
            level("kafka.hung_up", why=str(error), client=self.caller.client_id, host=self.caller.host)
        if isinstance(error, HttpRequestDetected) and self._transport is not None and not self._closing:
            self._closing = True
            port = self._limits.http_port or "which is 7080 by default"
            self._transport.write(WRONG_PORT_RESPONSE.format(port=port).encode())
            self._transport.close()
        elif not self._is_orphaned:
            self._abort()

    def _abort(self) -> None:
        self._closing = True
        if self._transport is not None:
            self._transport.abort()

    def disconnect(self) -> None:
        """Abort the connection. Pending requests get no response."""
        with contextlib.suppress(RuntimeError):
            self._abort()


def _is_unacknowledged(request: _Request) -> bool:
    if request.handler is None:
        return is_unacknowledged(request.header, request.frame)
    return isinstance(request.handler, KafkaProduce) and request.handler.acks == ACKS_NONE


def _host(transport: asyncio.BaseTransport, which: str) -> str:
    address = transport.get_extra_info(which)
    return str(address[0]) if isinstance(address, tuple) and address else ""
