"""One WebSocket stream of the SDK: the client sends requests without waiting for earlier responses.

It is the counterpart of kafka/connection.py for the SDK's protocol. Requests are started in the order of their arrival,
so batches are appended in this order. Unlike in Kafka's protocol, responses are sent as they complete, and the client
matches them by correlation id. So a long poll delays no other request. Produce is the hot path: it is begun in the
stream's callback and completed by another callback, without a task. Each other request gets a task.

    reading   each message starts a request
    paused    one task waits for whatever has stopped the stream, and then resumes it
    finished  after ``finish``: reads no more; requests in flight still get responses
    over      after a disconnect, ``end`` or an undecodable frame: tasks are cancelled, produces forgotten

The stream pauses if its StreamBudget or the node's memory budget is used up, if the client does not read its responses,
or after records if the disk is behind. A Produce with acks=0 also pauses it while it is throttled or waits for a new
partition, because there is no response that could be delayed or carry an error.

A Produce that is over its quota waits in ``sdk_quotas``, while the stream is read.

Invariants:

* A request that gets a response counts against the StreamBudget until that is sent and the stream is writable.
* Another node's stream never waits for the memory budget: it serves HTTP requests that already hold memory there.
* Each request is authorized by the security mode and the ACLs at its start, not by those at the login.
* A client that reads nothing of a pending response for ``stream.send.timeout.ms`` is disconnected.
"""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Protocol, cast

import structlog

from ottla.common.tasks import cancel_and_wait
from ottla.log.errors import LogError
from ottla.log.model import TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchRequest
from ottla.protocol.frames import (
    RESPONSE_FRAME_BYTES_MAX,
    BadFrame,
    RequestFrame,
    decode_request,
    encode_frame,
    frame_parts,
    request_batches,
    split_batches,
)
from ottla.protocol.produce import ACKS_NONE, ProduceRequest, ProduceResponse
from ottla.protocol.requests import ErrorResponse, Response
from ottla.raft.metadata.image import REQUESTS
from ottla.wire.frames import CloseCode, Payload
from ottla.wire.stream import StreamEnded, WebSocketStream
from ottla.wire.traffic import sent_bytes, traffic_of
from ottla.wire.zero_copy import MessagePart, copied_bytes

from ..api.batch_validator import BatchSource
from ..api.dispatch import Api
from ..api.fetch import Authorize
from ..api.fetch_session import FetchSession
from ..api.handlers import ApiResponse
from ..api.produce import DelayedProduce
from ..api.security.authorization import RequestAuthorizer
from ..metrics.client_traffic import sdk_client
from ..metrics.request_metrics import errors_in
from ..metrics.request_timing import RequestTiming
from ..replication.replica_session import RESPONSE_BYTES_MAX
from ..resources.idle_timer import LazyTimeout
from ..resources.memory_budget import ArrivingMessage, MemoryBudget
from ..security.audit import acting
from ..settings import Settings
from .sdk_quotas import ClientQuota

log = structlog.get_logger(__name__)


# --- requests in flight -----------------------------------------------------------------------------------------------


class StreamBudget:
    """Counts the requests in flight on one stream, and their bytes. ``full`` is true if the next one must wait."""

    def __init__(self, requests_max: int, bytes_max: int) -> None:
        self.full = False
        self._requests_left = requests_max
        self._bytes_left = bytes_max
        self._has_capacity = asyncio.Event()
        self._has_capacity.set()

    def take(self, size: int) -> None:
        """Count a new request of ``size`` bytes."""
        self._requests_left -= 1
        self._bytes_left -= size
        if self._requests_left <= 0 or self._bytes_left <= 0:
            self.full = True
            self._has_capacity.clear()

    def give(self, size: int) -> None:
        """Stop counting a completed request of ``size`` bytes."""
        self._requests_left += 1
        self._bytes_left += size
        if self.full and self._requests_left > 0 and self._bytes_left > 0:
            self.full = False
            self._has_capacity.set()

    async def wait(self) -> None:
        await self._has_capacity.wait()


# --- connection -------------------------------------------------------------------------------------------------------

AWAITED_MAX = 20_000
"""The most partitions for whose creation a stream's requests with acks=0 wait, over the life of the stream."""

WRITE_BUFFER_BYTES = 16 << 10
"""Unsent bytes up to this size do not count against the memory budget."""
UNCOUNTED_TASKS, TASK_BYTES = 4, 4 << 10
"""Each of a stream's tasks beyond the first UNCOUNTED_TASKS counts as TASK_BYTES of memory."""


WIDE_PARTITIONS, NEXT_TURN_S = 500, 1e-6
"""A Produce request with more partitions takes tens of milliseconds, so the next one waits for another turn."""
PAUSE_S_MAX = 10.0
"""Longest time by which the response to a Produce is delayed, so that its producer slows down before it must wait."""
UNREAD_S_MAX = 2.0
"""Longest time for which a client with acks=0 is not read when it is over its quota.

Its heartbeats may use the same stream, and it gives up a stream on which pings get no response.
"""


class DiskBackpressure(Protocol):
    """Reports whether the disk keeps up with the appended data."""

    @property
    def has_capacity(self) -> bool:
        """Whether more data may be appended now."""

    async def wait_for_capacity(self) -> None:
        """Wait until more data may be appended."""


async def _ready(response: ErrorResponse) -> ApiResponse:
    return response, []


def _respond_completed(
    on_done: Callable[[ProduceResponse], None],
    complete: Callable[[ProduceResponse], ProduceResponse],
    response: ProduceResponse,
) -> None:
    """Pass a response to ``on_done``, after ``complete`` has added the errors of unauthorized partitions."""
    on_done(complete(response))


class SdkConnection:
    """Serves the stream of one SDK client.

    If the client is a node, the stream never waits for memory: it serves HTTP requests that already hold a reservation.
    """

    def __init__(
        self,
        stream: WebSocketStream,
        api: Api,
        settings: Settings,
        total: MemoryBudget,
        disk: DiskBackpressure,
        checks: RequestAuthorizer | None = None,
    ) -> None:
        self.requests = 0  # so far
        self.translate: Callable[[Response], Response] | None = None  # replaces the addresses of nodes
        self._stream = stream
        self._api = api
        self._checks = checks  # None: the client may do everything
        peer = stream.transport.get_extra_info("peername")
        permits = None if checks is None else checks.caller.is_permitted
        self._source = BatchSource(str(peer[0]) if peer else "", "ottla", permits)
        self._caller = caller = None if checks is None else checks.caller
        self._source.name = sdk_client(caller)
        self._quota = ClientQuota(api, caller)
        is_node = caller is not None and caller.is_from_node
        self._metrics = api.request_metrics.node if is_node else api.request_metrics.sdk
        self._now_s = api.request_metrics.now_s
        self._throttle_timers: set[asyncio.TimerHandle] = set()  # of responses that are delayed by quotas
        self._own = StreamBudget(settings.stream_requests_max, settings.stream_inflight_bytes_max)
        self._total = total
        self._is_node = is_node
        self._transport = cast(asyncio.Transport, stream.transport)
        if not is_node:
            stream.limit_memory(ArrivingMessage(total, self._transport, stream.memory_granted), WRITE_BUFFER_BYTES)
        self._disk = disk
        self._send_s = settings.stream_send_timeout_ms / 1000
        self._sending = 0
        self._watchdog = LazyTimeout(self._send_s, self._stuck, lambda: sent_bytes(stream.transport))
        self._tasks: set[asyncio.Task[Any]] = set()
        # by their number on this stream; with the correlation id, and the size for this stream and in the total
        self._producing: dict[int, tuple[DelayedProduce, int, int, int]] = {}
        self._fetch_sessions: dict[int, FetchSession] = {}
        self._pause_s = 0.0  # for so long the stream must not be read, as because of quotas
        self._waiting: asyncio.Task[None] | None = None  # until there is capacity; meanwhile the stream is not read
        self._refused: ErrorResponse | None = None  # the last response
        # A request with acks=0 that waits for new partitions, since its client would not send it again.
        self._postponed: tuple[list[TopicIdPartition], RequestTiming, Callable[[], None]] | None = None
        self._awaited: set[TopicIdPartition] = set()  # each is waited for once, because it may have been deleted
        self._finished = False
        self._over = asyncio.Event()
        self._is_over = False  # a copy of ``_over`` that is faster to read

    async def run(self) -> None:
        """Handle requests until the client disconnects or sends an invalid frame."""
        self._stream.deliver(self._on_message, self._stop)
        try:
            await self._over.wait()
            if self._refused is not None:
                await self._refuse(self._refused)
        finally:
            self._watchdog.stop()
            for timer in self._throttle_timers:
                timer.cancel()
            self._is_over = True
            self._quota.close()
            self._forget_produces()
            for session in list(self._fetch_sessions.values()):
                self._api.reads.sessions.remove(session)
            await cancel_and_wait(*self._tasks, self._waiting)

    def end(self, reason: str, error: ErrorCode = ErrorCode.INVALID_REQUEST, kind: type | None = None) -> None:
        """Send the client the reason why it is not served any more, and close the stream.

        ``kind`` is the type of the refused request, under which the error is counted.
        """
        if not self._is_over:
            self._metrics[kind].count_errors([error])
        self._refused = ErrorResponse(error, reason, "The node closes this stream. Open another one.")
        self._stop()

    def _stop(self) -> None:
        self._is_over = True
        self._over.set()

    def finish(self) -> None:
        """Start no more requests. Those that have been started still get responses."""
        self._finished = True
        self._quota.refuse_produces()
        self._stream.pause()

    async def leave(self) -> None:
        await self._stream.close(CloseCode.GOING_AWAY)

    def _on_message(self, message: Payload) -> None:
        if self._is_over:
            return
        self.requests += 1
        received_s, awaits_disk = self._now_s(), False
        try:
            frame = decode_request(message)
            self._begin(frame, len(message), received_s)
            awaits_disk = bool(frame.body) and not self._disk.has_capacity
        except BadFrame as error:
            if error.correlation_id is None:
                self.end(str(error))
                return
            timing = RequestTiming(self._metrics[None], self._caller, received_s)
            self._respond_later(
                error.correlation_id, _ready(ErrorResponse(ErrorCode.INVALID_REQUEST, str(error))), timing, len(message)
            )
        is_full = self._own.full or (self._total.full and not self._is_node) or not self._stream.writable
        if is_full or self._pause_s or awaits_disk or self._postponed:
            self._stream.pause()
            self._waiting = asyncio.create_task(self._resume_reading(awaits_disk))

    async def _resume_reading(self, awaits_disk: bool) -> None:
        try:
            if self._postponed is not None:
                (keys, timing, begin), self._postponed = self._postponed, None
                await self._api.new_partitions.wait_by_id(keys)
                timing.queue_s = self._now_s() - timing.received_s
                begin()
            pause_s, self._pause_s = self._pause_s, 0.0
            await asyncio.sleep(pause_s)
            await self._own.wait()
            with contextlib.suppress(StreamEnded):
                await self._stream.drain()
            if not self._is_node:
                await self._total.wait()
            if awaits_disk:
                with contextlib.suppress(LogError):  # each produce request reports a failed disk
                    await self._disk.wait_for_capacity()
        except Exception:  # a bug; the client would wait for ever on a stream that is not read
            log.exception("stream.failed")
            self._stop()
        self._waiting = None
        if not self._finished:
            self._stream.resume()

    # --- Produce: the hot path, which needs no task ----------------------------------------------------------------

    def _admit_produce(
        self, correlation_id: int, request: ProduceRequest, body: memoryview, size: int, timing: RequestTiming
    ) -> None:
        """Begin a Produce of a client that may have a quota, now or when the quota allows it."""
        produces, number = self._quota.produces, self.requests
        if request.acks == ACKS_NONE:  # it can neither be refused nor keep its stream unread for long
            produces.charge(size)
        elif not produces.admit(size):
            split_batches(body, [target.size for target in request.partitions])  # raises BadFrame now, not later
            kept = TASK_BYTES

            def end_wait() -> None:
                self._release(size, kept)
                timing.delay(self._now_s() - timing.received_s)

            def begin() -> None:
                end_wait()
                self._begin_produce(number, correlation_id, request, body, size, timing)

            def refuse(response: ErrorResponse) -> None:
                end_wait()
                if not self._is_over:
                    self._respond_later(correlation_id, _ready(response), timing, 0)

            kept += size if produces.add(size, request.timeout_ms, begin, refuse) else 0
            self._own.take(size)
            self._total.take(kept)
            return
        self._begin_produce(number, correlation_id, request, body, size, timing)

    def _begin_produce(
        self,
        number: int,
        correlation_id: int,
        request: ProduceRequest,
        body: memoryview,
        size: int,
        timing: RequestTiming,
    ) -> None:
        """Authorize a Produce and append its batches. ``number`` is its position among the stream's requests."""
        targets, checks = request.partitions, self._checks
        if len(targets) == 1 and targets[0].size == len(body):
            batches = [body]
        else:
            batches = split_batches(body, [target.size for target in targets])
            if len(targets) > WIDE_PARTITIONS:
                self._pause_s = NEXT_TURN_S
        if request.acks == ACKS_NONE and (keys := self._new_partitions(request)):
            self._postpone(keys, number, correlation_id, request, body, size, timing)
            return
        on_done: Callable[[ProduceResponse], None] = partial(self._produced, number, timing)
        if checks is not None and (mode := checks.caller.mode) != "open":
            if mode == "trial":
                checks.check_in_trial(request)
            else:
                request, batches, complete, reason = checks.permitted(request, batches)
                if reason and request.acks == ACKS_NONE:
                    self.end(reason, ErrorCode.CLUSTER_AUTHORIZATION_FAILED, ProduceRequest)  # it gets no response
                    return
                if complete is not None:
                    on_done = partial(_respond_completed, on_done, complete)
        has_quota = self._quota.applies
        started_s = time.thread_time() if has_quota else 0.0
        by_node = checks is not None and checks.caller.is_node
        pending = self._api.begin_produce(request, batches, self._source, by_node=by_node)
        wait_s = self._produce_pause_s(time.thread_time() - started_s, timing) if has_quota else 0.0
        timing.ready_s = self._now_s()
        timing.local_s = timing.ready_s - timing.received_s - timing.queue_s
        if request.acks == ACKS_NONE:
            timing.throttle_s = min(wait_s, UNREAD_S_MAX)
            self._pause_s = max(self._pause_s, timing.throttle_s)
            if pending.deferred or pending.refusals:  # the batches count as bytes in flight until they are appended
                self._producing[number] = pending, correlation_id, size, size
                self._own.take(size)
                self._total.take(size)
                pending.when_done(partial(self._appended, number, timing))
            else:
                timing.finish(timing.ready_s)
            return
        self._producing[number] = pending, correlation_id, size, size
        self._own.take(size)
        self._total.take(size)
        if wait_s:
            on_done = partial(self._respond_throttled, wait_s, number, timing, on_done)
        pending.when_done(on_done)

    def _postpone(
        self,
        keys: list[TopicIdPartition],
        number: int,
        correlation_id: int,
        request: ProduceRequest,
        body: memoryview,
        size: int,
        timing: RequestTiming,
    ) -> None:
        self._postponed = keys, timing, lambda: self._begin_produce(number, correlation_id, request, body, size, timing)

    def _produce_pause_s(self, cpu_s: float, timing: RequestTiming) -> float:
        """Charge a Produce's CPU time to the request quota, and return how long to delay its response."""
        pause_s = max(self._quota.produces.pause_s, self._quota.use(REQUESTS, 100 * cpu_s))
        return max(0.0, min(pause_s, PAUSE_S_MAX) - timing.throttle_s)

    def _respond_throttled(
        self,
        wait_s: float,
        number: int,
        timing: RequestTiming,
        on_done: Callable[[ProduceResponse], None],
        response: ProduceResponse,
    ) -> None:
        """Respond after ``wait_s``. Meanwhile the request's bytes are returned to the node's memory budget."""
        pending, correlation_id, size, total = self._producing[number]
        self._total.give(total)
        self._producing[number] = pending, correlation_id, size, 0

        held_s = self._now_s()

        def now() -> None:
            self._throttle_timers.discard(timer)
            timing.delay(self._now_s() - held_s)
            on_done(response)

        timer = asyncio.get_running_loop().call_later(wait_s, now)
        self._throttle_timers.add(timer)

    def _appended(self, number: int, timing: RequestTiming, response: ProduceResponse) -> None:
        _, _, size, total = self._producing.pop(number)
        self._release(size, total)
        self._api.note_unacknowledged(self._source, response)
        timing.count_errors(errors_in(response))
        timing.ready_s = self._now_s()
        timing.finish(timing.ready_s)

    def _new_partitions(self, request: ProduceRequest) -> list[TopicIdPartition]:
        keys = [key for key in self._api.new_partitions.missing(request.partitions) if key not in self._awaited]
        if len(self._awaited) + len(keys) > AWAITED_MAX:
            return []
        self._awaited.update(keys)
        return keys

    def _produced(self, number: int, timing: RequestTiming, response: ProduceResponse) -> None:
        timing.ready_s = self._now_s()
        if errors := errors_in(response):
            timing.count_errors(errors)
        _, correlation_id, size, total = self._producing.pop(number)
        if self._is_sent((frame := encode_frame(correlation_id, response),)) and not self._stream.writable:
            draining = asyncio.create_task(self._drain(len(frame)))
            draining.add_done_callback(lambda _: timing.finish(self._now_s()))
            self._total.give(total)
            self._track(draining, size, 0)  # for its stream, it counts until the client has read it
        else:
            timing.finish(self._now_s())
            self._release(size, total)

    def _forget_produces(self) -> None:
        while self._producing:
            pending, _, size, total = self._producing.popitem()[1]
            pending.forget()
            self._release(size, total)

    # --- other requests ----------------------------------------------------------------------------------------------

    def _begin(self, frame: RequestFrame, size: int, received_s: float) -> None:
        correlation_id, request, body = frame
        timing = RequestTiming(self._metrics[type(request)], self._caller, received_s, request)
        try:
            if type(request) is ProduceRequest:
                if self._quota.limits_produce:
                    self._admit_produce(correlation_id, request, body, size, timing)
                else:
                    self._begin_produce(self.requests, correlation_id, request, body, size, timing)
                return
            if self._checks is not None and not isinstance(request, FetchRequest):
                acting.set(self._checks.caller)  # for the task that handles the request
            response: Awaitable[ApiResponse]
            mode = "open" if self._checks is None else self._checks.caller.mode
            if self._checks is not None and mode == "trial":
                self._checks.check_in_trial(request)
            if isinstance(request, FetchRequest):
                split_batches(body, ())
                authorize = None if self._checks is None else self._checks.unreadable
                response = self._fetch(request, authorize)
            elif self._quota.applies:
                request_batches(request, body)
                begin = (
                    self._api.begin if self._checks is None or not self._checks.handles(request) else self._checks.begin
                )
                response = self._quota.handle(request, lambda allowed: begin(allowed, body))
            elif self._checks is not None and mode != "open" and self._checks.handles(request):
                response = self._checks.begin(request, body)
            else:
                response = self._api.begin(request, body, packed=True)
        except BadFrame as error:
            raise BadFrame(str(error), correlation_id or None) from error
        # On its own stream, a fetch counts with all data that it may return. In the total it counts only with the data
        # that it has returned, so that idle consumers do not stop producers.
        expected = min(request.max_bytes, RESPONSE_BYTES_MAX) if isinstance(request, FetchRequest) else 0
        self._respond_later(correlation_id, response, timing, size, expected)

    def _fetch(self, request: FetchRequest, authorize: Authorize | None) -> Awaitable[ApiResponse]:
        fetch, sessions, client = self._api.fetch, self._fetch_sessions, self._source.name
        if not self._quota.applies:
            return fetch(request, sessions, authorize, None, client)
        admit = self._quota.gate(FetchRequest).admit
        return self._quota.handle(request, lambda allowed: fetch(allowed, sessions, authorize, admit, client))

    def _respond_later(
        self, correlation_id: int, response: Awaitable[ApiResponse], timing: RequestTiming, size: int, expected: int = 0
    ) -> None:
        if len(self._tasks) >= UNCOUNTED_TASKS:
            size += TASK_BYTES
        self._own.take(size + expected)
        self._total.take(size)
        task = asyncio.create_task(self._handle(correlation_id, response, timing))
        self._track(task, size + expected, size, response)

    def _track(
        self, task: asyncio.Task[Any], bytes_: int, total: int, response: Awaitable[ApiResponse] | None = None
    ) -> None:
        self._tasks.add(task)
        task.add_done_callback(lambda done: self._on_task_done(done, response, bytes_, total))

    def _release(self, bytes_: int, total: int) -> None:
        self._own.give(bytes_)
        self._total.give(total)

    def _on_task_done(
        self, task: asyncio.Task[Any], response: Awaitable[ApiResponse] | None, bytes_: int, total: int
    ) -> None:
        self._tasks.discard(task)
        self._release(bytes_, total)
        if isinstance(response, Coroutine):
            response.close()  # for a task that was cancelled before its first step
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("request.failed", problem=repr(error), exc_info=error)

    async def _handle(self, correlation_id: int, reply: Awaitable[ApiResponse], timing: RequestTiming) -> None:
        try:
            response, parts = await timing.run(reply)
            if self.translate is not None:
                response = self.translate(response)
        except Exception as error:
            log.exception("request.failed")
            response, parts = ErrorResponse(ErrorCode.UNKNOWN_SERVER_ERROR, f"an internal error: {error!r}"), []
        frame = frame_parts(correlation_id, response, parts)
        if (size := sum(map(len, frame))) > RESPONSE_FRAME_BYTES_MAX:  # the client would hang up, and ask again
            problem = f"the response has {size} bytes, and clients read at most {RESPONSE_FRAME_BYTES_MAX}"
            response = ErrorResponse(ErrorCode.INVALID_REQUEST, problem)
            frame = frame_parts(correlation_id, response)
        if errors := errors_in(response):
            timing.count_errors(errors)
        try:
            await self._send(frame)
        finally:
            timing.finish(self._now_s())

    async def _send(self, frame: Sequence[MessagePart]) -> bool:
        """Send a response, and wait while the write buffer is full. Returns False if the stream has ended."""
        if not self._is_sent(frame):
            return False
        if self._stream.writable:
            return True
        return await self._drain(copied_bytes(frame))

    def _is_sent(self, frame: Sequence[MessagePart]) -> bool:
        try:
            self._stream.send(*frame)
        except StreamEnded:  # the client disconnected before the response
            return False
        return True

    async def _drain(self, size: int) -> bool:
        """Wait until the stream is writable, holding ``size`` bytes of the memory budget. Returns False if it ends."""
        self._sending += 1
        self._watchdog.guard()
        try:
            with self._total.reservation("responses") as unsent:
                unsent.hold(size)
                unsent.depend_on(None if self._is_node else self._transport)
                await self._stream.drain()
        except StreamEnded:
            return False
        finally:
            self._sending -= 1
            if not self._sending:
                self._watchdog.rest()
        return True

    def _stuck(self) -> None:
        idle_s = asyncio.get_running_loop().time() - self._stream.progress.read_at_s
        if idle_s < self._send_s and traffic_of(self._transport) is None:  # only the client's pongs show progress
            self._watchdog.guard()
            return
        log.warning("stream.stuck", seconds=self._send_s)
        self._stream.abort()

    async def _refuse(self, response: ErrorResponse) -> None:
        is_bad = response.error is ErrorCode.INVALID_REQUEST  # and not the end of a login, after which clients return
        (log.warning if is_bad else log.info)("stream.refused", reason=response.message)
        if await self._send(frame_parts(0, response)):
            await self._stream.close(CloseCode.UNSUPPORTED_DATA, response.message.encode()[:100])
