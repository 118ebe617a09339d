"""The leader's end of a follower's stream: it answers fetches in the order of their arrival, without a task.

A fetch is answered as soon as there are data or errors. It gets an empty response when its wait is over or a newer
fetch arrives: a follower sends a second one only to get the first response now.
"""

import asyncio
import math
from collections import deque
from collections.abc import Sequence

import structlog

from ottla.protocol.fetch import ReplicaFetchRequest
from ottla.protocol.frames import BadFrame, decode_request, frame_parts
from ottla.protocol.short_fetches import ONE_ANSWER_HEAD_BYTES, SHORT, decode_question
from ottla.raft.consensus.transport import BAD_FRAME
from ottla.wire.frames import CloseCode, Payload
from ottla.wire.passing_on import MessagePart
from ottla.wire.stream import StreamEnded, WebSocketStream

from ..observability.metrics import Metrics
from ..replication.replica_session import RESPONSE_BYTES_MAX, ReplicaSession

log = structlog.get_logger(__name__)


class FollowerStream:
    """Answers the fetches of one follower's stream until it ends."""

    def __init__(self, stream: WebSocketStream, session: ReplicaSession, metrics: Metrics) -> None:
        self._stream = stream
        self._session = session
        self._metrics = metrics
        self._loop = asyncio.get_running_loop()
        self._requests: deque[float] = deque()  # the times at which they must be answered
        self._wait_s = 0.0  # this and the next two are those of the last request in the long form
        self._bytes_max = 0
        self._is_short = False  # the follower reads short answers
        self._answered = 0
        self._looking = False  # a call of _look is scheduled
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due_s = math.inf
        self._over = asyncio.Event()
        self._is_over = False  # a copy of ``_over`` that is faster to read
        self._farewell = CloseCode.OK
        self._reason = b""

    async def run(self) -> None:
        """Answer fetches until the follower disconnects or sends an invalid message."""
        self._session.when_ready(self._look_soon)
        self._stream.deliver(self._take, self._stop)
        try:
            await self._over.wait()
        finally:
            self._stop()
            if self._timer is not None:
                self._timer.cancel()
            self._session.close()
        await self._stream.close(self._farewell, self._reason)

    def _take(self, message: Payload) -> None:
        if self._is_over:
            return
        try:
            if message and message[0] >= SHORT:
                self._session.receive_short(decode_question(message))
                self._await_answer()
            else:
                self._receive(decode_request(message).message)
        except BadFrame as error:
            log.warning("replica.stream.refused", follower=self._session.follower, problem=str(error))
            self._end(CloseCode.PROTOCOL_ERROR, BAD_FRAME)
        except Exception:
            self._fail()

    def _receive(self, request: object) -> None:
        if not isinstance(request, ReplicaFetchRequest):
            raise BadFrame(f"{type(request).__name__} is not a request for this stream")
        self._wait_s, self._is_short = request.max_wait_ms / 1000, request.short
        self._bytes_max = min(request.max_bytes, RESPONSE_BYTES_MAX)
        if not self._session.clock.closed:
            self._session.receive(request)
        self._await_answer()

    def _await_answer(self) -> None:
        if self._session.clock.closed:
            self._end(CloseCode.OK)
            return
        due_s = self._loop.time() + self._wait_s
        self._requests.append(due_s)
        if self._session.ready or len(self._requests) > 1:
            self._answer_what_is_due()
        elif due_s < self._timer_due_s:
            self._look_again_at(due_s)

    # --- answers -----------------------------------------------------------------------------------------------------

    def _look_soon(self) -> None:
        # Not now, because the caller is appending, and may have more data for the same response.
        if not self._looking:
            self._looking = True
            self._loop.call_soon(self._look)

    def _look(self) -> None:
        self._looking = False
        try:
            self._answer_what_is_due()
        except Exception:
            self._fail()

    def _answer_what_is_due(self) -> None:
        requests = self._requests
        while requests and not self._is_over:
            if not self._session.ready and len(requests) == 1 and requests[0] > self._loop.time():
                self._look_again_at(requests[0])
                return
            requests.popleft()
            self._answer()

    def _answer(self) -> None:
        self._answered += 1
        usual = self._session.collect_last_batch(self._bytes_max) if self._is_short else None
        try:
            if usual is not None:
                self._metrics.bytes_to_replicas += len(usual) - ONE_ANSWER_HEAD_BYTES
                self._stream.send(usual)
            else:
                self._stream.send(*self._collect())
        except StreamEnded:
            self._stop()

    def _collect(self) -> Sequence[MessagePart]:
        answer: Sequence[MessagePart] | None = self._session.collect_short(self._bytes_max) if self._is_short else None
        if answer is None:
            answer = frame_parts(self._answered, *self._session.collect(self._bytes_max))
        self._metrics.bytes_to_replicas += sum(map(len, answer[1:]))
        return answer

    def _look_again_at(self, due_s: float) -> None:
        """Set one timer for all waits.

        Most fetches are answered long before, and the next one checks the time again.
        """
        if due_s < self._timer_due_s:
            if self._timer is not None:
                self._timer.cancel()
            self._timer, self._timer_due_s = self._loop.call_at(due_s, self._expire), due_s

    def _expire(self) -> None:
        self._timer, self._timer_due_s = None, math.inf
        self._look()

    # --- the end -----------------------------------------------------------------------------------------------------

    def _end(self, code: CloseCode, reason: bytes = b"") -> None:
        self._farewell, self._reason = code, reason
        self._stop()

    def _stop(self) -> None:
        self._is_over = True
        self._over.set()

    def _fail(self) -> None:
        # The follower waits for this response, and this node for the next fetch. The stream must end, or both wait for
        # ever.
        log.exception("replica.stream.failed", follower=self._session.follower)
        self._end(CloseCode.INTERNAL_ERROR)
