"""A WebSocket for binary messages, after the handshake.

aiohttp does the HTTP part; then this protocol replaces aiohttp's on the transport. A message is passed on in the call
that received its last byte, so a receiver that responds at once needs no task, no future and no pass of the event loop.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Final, Protocol
from weakref import WeakKeyDictionary

from ottla.common.randomness import RandomSource

from .frames import (
    CONTROL_BYTES_MAX,
    SCRATCH_BYTES,
    TIGHT_READ_BYTES,
    CloseCode,
    ExtensionBase,
    FrameError,
    FrameReader,
    MaskingKeys,
    MessageMemory,
    Opcode,
    Payload,
    SpareBuffer,
    apply_mask,
    frame_header,
    small_frame,
    small_masked_frame,
)
from .progress import PROGRESS_PONG, TransferProgress, stall_timeout
from .tls import server_certificate
from .zero_copy import MessagePart, PartWriter

# --- keepalive --------------------------------------------------------------------------------------------------------
# Detection of peers that no longer respond.


class Keepalive:
    """Pings a peer that was silent for ``interval_s``, and calls ``give_up`` after ``pong_wait_s`` more.

    ``give_up`` returns False if the peer's response could not have been received; the peer then gets more time. Set
    ``received_at_s`` to the event loop's time whenever something is received; this costs only an assignment.
    ``alive_at_s`` returns the time of other evidence, such as a moving transfer behind which a ping would wait.
    """

    def __init__(
        self,
        interval_s: float,
        pong_wait_s: float,
        ping: Callable[[], None],
        give_up: Callable[[], bool],
        alive_at_s: Callable[[], float],
    ) -> None:
        self._interval_s = interval_s
        self._pong_wait_s = pong_wait_s
        self._ping = ping
        self._give_up = give_up
        self._alive_at_s = alive_at_s
        self._loop = asyncio.get_running_loop()
        self.received_at_s = self._loop.time()
        self._pinged_at_s: float | None = None
        self._timer = self._loop.call_later(interval_s, self._check)

    def stop(self) -> None:
        self._pinged_at_s = None
        self._timer.cancel()

    def pong_received(self) -> None:
        """Note that a pong has arrived, and set the timer for the next ping instead of the pong's timeout."""
        if self._pinged_at_s is not None:
            self.stop()
            self._timer = self._loop.call_later(self._interval_s, self._check)

    def _check(self) -> None:
        now_s = self._loop.time()
        self.received_at_s = max(self.received_at_s, self._alive_at_s())
        wait_s = self.received_at_s + self._interval_s - now_s
        if wait_s <= 0:
            if self._pinged_at_s is not None and self._pinged_at_s > self.received_at_s:
                if self._give_up():
                    return
                self.received_at_s = now_s
            self._pinged_at_s = now_s
            self._ping()
            wait_s = self._pong_wait_s
        self._timer = self._loop.call_later(wait_s, self._check)


# --- stream -----------------------------------------------------------------------------------------------------------

CLOSE_WAIT_S = 1.0
"""Seconds that a peer may take to respond to a close frame."""
QUEUE_MESSAGES_MAX = 16
"""Number of messages that may wait for ``receive_bytes`` before the stream stops reading."""
BACKLOG_BYTES = 64 << 10
"""Number of bytes that may arrive while the stream is paused before it stops reading."""
WRITE_BUFFER_BYTES = 256 << 10
"""If more bytes than this are unsent, ``drain`` waits."""
JOIN_BYTES_MAX = 16 << 10
"""Up to this payload size, header and payload are copied into one buffer. Larger payloads are not copied."""
REASON_BYTES_MAX = CONTROL_BYTES_MAX - 2
_BINARY = Opcode.BINARY.value


class StreamEnded(ConnectionError):
    """The WebSocket stream has ended. The exception's text says why."""


class HttpProtocol(Protocol):
    """aiohttp's protocol object of the connection. It must still be notified when the connection is lost."""

    def connection_lost(self, exc: BaseException | None) -> None:
        """Called when the connection is lost."""
        ...


_buffers: "WeakKeyDictionary[asyncio.AbstractEventLoop, tuple[bytearray, SpareBuffer]]" = WeakKeyDictionary()


def _buffers_of(loop: asyncio.AbstractEventLoop) -> tuple[bytearray, SpareBuffer]:
    """Return the buffers that all streams of an event loop share."""
    buffers = _buffers.get(loop)
    if buffers is None:
        buffers = _buffers[loop] = bytearray(SCRATCH_BYTES), SpareBuffer()
    return buffers


class WebSocketStream(ExtensionBase, asyncio.BufferedProtocol):
    """One end of a WebSocket. Messages go to the caller of ``receive_bytes``, or to the callback given to ``deliver``.

    A peer that was silent for ``ping_interval_s`` is pinged; if it does not respond within ``pong_wait_s``, the stream
    ends. ``mask`` is the source of masking keys on the client side; a server sends unmasked frames. ``on_lost`` is
    called when the connection is lost. A peer is not silent while a slow transfer moves, which ``progress`` shows.
    """

    def __init__(
        self,
        transport: asyncio.Transport,
        http: HttpProtocol,
        *,
        message_bytes_max: int,
        mask: RandomSource | None = None,
        ping_interval_s: float | None = None,
        pong_wait_s: float | None = None,
        on_lost: Callable[[], None] = lambda: None,
    ) -> None:
        self._transport: Final = transport
        self._parts = PartWriter(transport, self._update_writable)
        self._http = http
        self._keys = MaskingKeys(mask) if mask is not None else None
        self._on_lost = on_lost
        self._loop = asyncio.get_running_loop()
        scratch, spare = _buffers_of(self._loop)
        self._reader = FrameReader(
            self._take, scratch, masked=mask is None, message_bytes_max=message_bytes_max, spare=spare
        )
        self._queue: deque[Payload] = deque()
        self._on_message: Callable[[Payload], None] | None = None
        self._on_end: Callable[[], None] = lambda: None
        self._held = False  # between pause() and resume()
        self._reading_stopped = False
        self._arrived = asyncio.Event()
        self._writable = asyncio.Event()
        self._writable.set()
        self.writable = True  # whether ``drain`` would return at once
        self._ended = asyncio.Event()
        self._plain = False  # fast path: messages go to a callback, and neither side is closing the stream
        self._broken = False  # the peer has violated the protocol
        self._dropping = False  # this side is closing the stream, so further messages are ignored
        self._close_sent = False
        self._close_received = False
        self.server_certificate = server_certificate(transport)  # as this side sees it; b"" without TLS
        self.close_code: int | None = None
        self.reason = "the connection was lost"
        self.progress = TransferProgress(transport)
        self._keepalive: Keepalive | None = None
        transport.set_write_buffer_limits(high=WRITE_BUFFER_BYTES)
        if ping_interval_s is not None:
            pong_wait_s = pong_wait_s or ping_interval_s / 2
            self._keepalive = Keepalive(
                ping_interval_s, pong_wait_s, self._ping, self._give_up, self.progress.alive_at_s
            )

    # --- state -------------------------------------------------------------------------------------------------------

    @property
    def transport(self) -> asyncio.BaseTransport:
        return self._transport

    @property
    def closed(self) -> bool:
        """Whether nothing can be sent any more."""
        return self._close_sent or self._close_received or self._ended.is_set()

    async def ended(self) -> None:
        """Wait until the connection is lost or the peer has sent a close frame."""
        await self._ended.wait()

    # --- sending -----------------------------------------------------------------------------------------------------

    def send(self, *parts: MessagePart) -> None:
        """Send one binary message, given in parts. This never waits; see ``drain``. Raises StreamEnded."""
        if (not self._plain and self.closed) or self._transport.is_closing():
            raise StreamEnded(self.reason)
        size = 0
        for part in parts:
            size += len(part)
        if self.writable and size <= JOIN_BYTES_MAX:  # pieces of files are longer
            payload = b"".join(parts)  # type: ignore[arg-type]
            keys = self._keys
            self._transport.write(small_frame(payload) if keys is None else small_masked_frame(payload, keys.next()))
        else:
            self._write(_BINARY, parts)

    async def send_bytes(self, *parts: MessagePart) -> None:
        self.send(*parts)
        if not self.writable:
            await self.drain()

    async def drain(self) -> None:
        """Wait until the transport's write buffer has room again. Raises StreamEnded."""
        await self._writable.wait()
        if self._ended.is_set():
            raise StreamEnded(self.reason)

    def _write(self, opcode: int, parts: tuple[Any, ...]) -> None:  # only servers send pieces of files, all long
        size = sum(map(len, parts))
        head = frame_header(opcode, size, masked=self._keys is not None)
        if self._keys is not None:
            key = self._keys.next()
            masked = bytearray().join(parts)
            apply_mask(key, masked)
            head, parts = head + key, (masked,)
        if size > JOIN_BYTES_MAX:
            self._parts.write((head, *parts))
        elif self.writable:
            self._transport.write(b"".join((head, *parts)))
        else:
            self._parts.write((b"".join((head, *parts)),))

    def pause_writing(self) -> None:
        self.writable = False
        self._writable.clear()
        self._parts.pause()

    def resume_writing(self) -> None:
        self._parts.resume()

    def _update_writable(self) -> None:
        self.writable = True
        self._writable.set()

    # --- receiving ---------------------------------------------------------------------------------------------------

    async def receive_bytes(self) -> Payload:
        """Return the next message. Raises StreamEnded."""
        while not self._queue:
            if self.closed:
                raise StreamEnded(self.reason)
            self._arrived.clear()
            await self._arrived.wait()
        message = self._queue.popleft()
        if not self._queue and not self._held:
            self._read_on()
        return message

    def deliver(self, on_message: Callable[[Payload], None], on_end: Callable[[], None] = lambda: None) -> None:
        """Pass all messages to ``on_message`` from now on, waiting ones first.

        ``on_end`` is called once, when no more messages can come. Neither may raise.
        """
        self._on_message, self._on_end = on_message, on_end
        self._plain = not (self.closed or self._broken or self._dropping)
        while self._queue and not self._held:
            on_message(self._queue.popleft())
        if not self._held and not self._queue:
            self._read_on()

    def limit_memory(self, memory: MessageMemory, write_buffer_bytes: int) -> None:
        """Charge large incoming messages to ``memory``, and set the high-water mark of the write buffer.

        When a reservation that had to wait is granted, ``memory`` must call ``memory_granted``.
        """
        self._reader.memory = memory
        self._transport.set_write_buffer_limits(high=write_buffer_bytes)

    def memory_granted(self) -> None:
        """Resume reading, now that memory has been reserved for the incoming message."""
        if self._reading_stopped and not self._transport.is_closing():
            self._reading_stopped = False
            self._transport.resume_reading()

    def pause(self) -> None:
        """Stop passing on messages. New ones wait; above BACKLOG_BYTES the stream stops reading."""
        self._held = True
        self._reader.pause()

    def resume(self) -> None:
        """Continue after ``pause``. The waiting messages are passed on in this call."""
        self._held = False
        while self._queue and self._on_message is not None:
            self._on_message(self._queue.popleft())
            if self._held:
                return
        self._read_on()

    def _read_on(self) -> None:
        if self._reader.paused:
            self._guarded(self._reader.resume)
        if self._reader.paused:
            return
        if self._ended.is_set():
            self._notify_closed()
        elif self._reader.memory is not None and self._reader.memory.is_waiting:
            self._stop_reading()
        elif self._reading_stopped and not self._transport.is_closing():
            self._reading_stopped = False
            self._transport.resume_reading()

    def get_buffer(self, sizehint: int) -> memoryview:
        reader = self._reader
        buffer = reader.scratch if reader.is_idle else reader.buffer()
        if reader.memory is not None and reader.memory.budget.is_tight and buffer is reader.scratch:
            return buffer[:TIGHT_READ_BYTES]
        return buffer

    def buffer_updated(self, nbytes: int) -> None:
        if self._keepalive is not None:
            self._keepalive.received_at_s = self._loop.time()
        reader = self._reader
        # The fast path, which needs none of the steps below.
        if self._plain and reader.is_idle and (message := reader.whole_message(nbytes)) is not None:
            assert self._on_message is not None
            self._on_message(message)
            return
        if self.progress.note_read(not (reader.is_idle or reader.paused)):
            self._pong(PROGRESS_PONG)
        if self._plain and reader.begins_large(nbytes):
            return
        if self._broken or reader.continues_large(nbytes):
            return
        self._guarded(reader.received, nbytes)
        # Not earlier, because a transport that does not read does not notice a lost peer.
        memory = reader.memory
        backlog_bytes = TIGHT_READ_BYTES if memory is not None and memory.budget.is_tight else BACKLOG_BYTES
        if (reader.paused and reader.waiting_bytes >= backlog_bytes) or (memory is not None and memory.is_waiting):
            self._stop_reading()

    def _stop_reading(self) -> None:
        if not self._transport.is_closing():
            self._reading_stopped = True
            self._transport.pause_reading()

    def feed(self, data: bytes) -> None:
        """Process bytes that were received before this protocol took over the transport."""
        self._guarded(self._reader.feed, data)

    def _guarded(self, step: Callable[..., None], *arguments: Any) -> None:
        try:
            step(*arguments)
        except FrameError as error:
            self._break_off(error)

    def _break_off(self, error: FrameError) -> None:
        """Send a close frame with the error, then ignore everything until the peer closes the connection.

        Closing a socket with unread bytes would reset the connection, and the peer could lose the close frame.
        """
        self._broken = True
        self.reason = str(error)
        self._send_close_frame(error.code, self.reason.encode())
        self._end()
        if self._transport.can_write_eof() and not self._transport.is_closing() and not self._parts.is_full:
            self._transport.write_eof()
        self._loop.call_later(CLOSE_WAIT_S, self._transport.abort)

    def _take(self, opcode: int, payload: Payload) -> None:
        if self._close_received or self._broken:
            return
        if opcode == _BINARY:
            self._take_message(payload)
        elif opcode == Opcode.TEXT:
            raise FrameError(CloseCode.UNSUPPORTED_DATA, "a stream carries binary frames only")
        elif opcode == Opcode.PING:
            self._pong(payload)
        elif opcode == Opcode.PONG and payload == PROGRESS_PONG:
            self.progress.note_progress_pong()
        elif opcode == Opcode.PONG and self._keepalive is not None:
            self._keepalive.pong_received()
        elif opcode == Opcode.CLOSE:
            self._handle_close_frame(payload)

    def _take_message(self, payload: Payload) -> None:
        if self._close_sent or self._dropping:
            return
        if self._on_message is not None:
            self._on_message(payload)
            return
        self._queue.append(payload)
        self._arrived.set()
        if len(self._queue) >= QUEUE_MESSAGES_MAX:
            self._reader.pause()

    # --- closing ------------------------------------------------------------------------------------------------------

    def _handle_close_frame(self, payload: Payload) -> None:
        self._close_received = True
        self.close_code = int.from_bytes(payload[:2], "big") if len(payload) >= 2 else None
        if not self._close_sent:
            reason = bytes(payload[2:]).decode("utf-8", "replace")
            self.reason = f"the peer closed the stream{': ' + reason if reason else ''}"
            self._send_close_frame(CloseCode.OK, b"")
        self._end()
        self._close_transport()

    def _send_close_frame(self, code: int, reason: bytes) -> None:
        if not self._close_sent and not self._transport.is_closing():
            self._close_sent = True
            self._write(Opcode.CLOSE, (code.to_bytes(2, "big") + reason[:REASON_BYTES_MAX],))

    async def close(self, code: int = CloseCode.OK, message: bytes = b"", *, flush_s: float = 0.0) -> None:
        """Close the stream: send a close frame, wait up to CLOSE_WAIT_S for the peer's, then close the connection.

        Waiting messages are dropped. With ``flush_s``, it waits for as long as the data that was sent keeps moving
        within that many seconds.
        """
        if not self.closed:
            self.reason = "this side closed the stream"
            self._send_close_frame(code, message)
        self._dropping, self._held, self._plain = True, False, False
        self._queue.clear()
        self._read_on()
        try:
            async with stall_timeout(flush_s, self.progress.sent_at_s) if flush_s else asyncio.timeout(CLOSE_WAIT_S):
                await self._ended.wait()
        except TimeoutError:
            self.abort()
        finally:
            self._close_transport()

    def _close_transport(self) -> None:
        if not self._transport.is_closing():  # asyncio's TLS transports cannot be closed twice
            self._transport.close()

    def abort(self) -> None:
        """Close the connection at once, without a close frame. Unsent data is lost."""
        self._transport.abort()

    def _end(self) -> None:
        if self._ended.is_set():
            return
        self._plain = False
        if self._keepalive is not None:
            self._keepalive.stop()
        self._ended.set()
        self._arrived.set()
        self._update_writable()
        if not self._reader.paused or self._broken:
            self._notify_closed()

    def _notify_closed(self) -> None:
        """Call ``on_end``, at most once, to tell the receiver that no more messages will come."""
        on_done, self._on_end = self._on_end, lambda: None
        on_done()

    def connection_lost(self, exc: Exception | None) -> None:
        if self.close_code is None:
            self.close_code = CloseCode.ABNORMAL_CLOSURE
        if exc is not None and not self.closed:
            self.reason = str(exc) or type(exc).__name__
        self._end()
        self._parts.close()
        self._reader.drop()
        self._http.connection_lost(exc)
        self._on_lost()

    def eof_received(self) -> bool:
        return False

    def _ping(self) -> None:
        if not self.closed:
            self._write(Opcode.PING, (b"",))

    def _pong(self, payload: Payload) -> None:
        # A peer that does not read gets no pongs, because they would pile up.
        if self.writable and not self.closed and not self._transport.is_closing():
            self._write(Opcode.PONG, (payload,))

    def _give_up(self) -> bool:
        if self._reading_stopped:
            return False  # the pong would be behind data that this side does not read at the moment
        self.reason = "the peer does not answer pings"
        self.abort()
        return True
