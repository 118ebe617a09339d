"""TLS: the contexts and certificate checks that both sides share, and a server transport with bounded buffers."""

import asyncio
import contextlib
import contextvars
import hashlib
import logging
import socket
import ssl
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from ottla.common.system import CORK, UNSENT_LIMIT
from ottla.log.environment.file_region import FileRegion
from ottla.log.environment.page_cache import ReadPending

log = logging.getLogger(__name__)

WORKER_URI = "urn:ottla-worker:"
"""The prefix of the names of workers in certificates of a cluster's own CA. The cluster's id and the group follow."""
_APPLICATION_VERIFICATION = 50
"""OpenSSL's code for a certificate that the application refuses."""


class CertifiedUser(NamedTuple):
    """The user that a client's certificate names. Only certificates of the cluster's own CA have a ``user_id``."""

    name: str = ""
    user_id: int | None = None


NOBODY = CertifiedUser()


class ServerContext(ssl.SSLContext):
    """The context of a server. ``certificate`` is the SHA-256 of the certificate that it shows.

    ``user_of`` finds the user that a client's certificate names. None: clients are not asked for certificates.
    """

    certificate: bytes
    user_of: Callable[[Mapping[str, Any]], CertifiedUser] | None = None


def certified_user(transport: asyncio.BaseTransport | None) -> CertifiedUser:
    """Return the user that the client's certificate names, or NOBODY without one."""
    context = None if transport is None else transport.get_extra_info("sslcontext")
    if transport is None or not isinstance(context, ServerContext) or context.user_of is None:
        return NOBODY
    shown = transport.get_extra_info("peercert")
    return context.user_of(shown) if shown else NOBODY


def require_uris(context: ssl.SSLContext, accepts: Callable[[Sequence[str]], bool], problem: str) -> None:
    """Make a client's handshakes fail with ``problem`` unless ``accepts`` approves the server certificate's URIs.

    This applies to asyncio's connections, before the client sends anything.
    """

    class Checked(ssl.SSLObject):
        def do_handshake(self) -> None:
            super().do_handshake()
            names = (self.getpeercert() or {}).get("subjectAltName", ())
            if not accepts([str(name[1]) for name in names if name[0] == "URI"]):
                error = ssl.SSLCertVerificationError(f"the certificate is refused: {problem}")
                error.verify_code, error.verify_message = _APPLICATION_VERIFICATION, problem
                raise error

    context.sslobject_class = Checked


def has_tls(transport: asyncio.BaseTransport) -> bool:
    """Return whether the connection uses TLS."""
    return transport.get_extra_info("sslcontext") is not None


def server_certificate(transport: asyncio.BaseTransport) -> bytes:
    """Return the SHA-256 of the server's certificate as this side sees it, or b"" for a connection without TLS.

    Both sides compare it, to detect a man in the middle.
    """
    context = transport.get_extra_info("sslcontext")
    if context is None:
        return b""
    if isinstance(context, ServerContext):
        return context.certificate
    shown = transport.get_extra_info("ssl_object").getpeercert(binary_form=True)
    return hashlib.sha256(shown or b"").digest()


# --- tls transport ----------------------------------------------------------------------------------------------------
# The server side of a TLS connection, on a non-blocking socket.
#
# The TLS transports of asyncio and uvloop pass all data through buffers that grow to the size of the largest message
# and never shrink. Here OpenSSL reads and writes the socket itself, one record at a time. Data that the protocol does
# not read stays in the kernel, and pieces of files are read only as fast as the client accepts them. So a connection
# holds at most one record in each direction, besides the bytes that were given to ``write``.


RECORD_BYTES = 16 << 10
"""The most data in one TLS record."""
DRAIN_INTERVAL = 8
"""While a client sends one TLS record at a time, only one read in this many looks for a second record."""
FILE_READ_BYTES = 128 << 10
HIGH_WATERMARK_BYTES = 64 << 10
KERNEL_UNSENT_BYTES = 256 << 10
"""The limit of a socket's unsent bytes. Without it, each slow reader would cost megabytes of kernel memory."""
FLUSH_S = 60.0
"""How long a connection that this side closes may go without sending any of its remaining data."""
SHUTDOWN_TIMEOUT_S = 10.0
"""How long a connection that this side closes waits for the client to close too."""

_WOULD_BLOCK = (ssl.SSLWantReadError, ssl.SSLWantWriteError, BlockingIOError)


async def handshake(sock: ssl.SSLSocket, turns: asyncio.Semaphore) -> None:
    """Complete the handshake of a non-blocking socket. Raises OSError.

    ``turns`` is shared by all handshakes, and limits how many of their steps run in one iteration of the event loop.
    """
    await _when_ready(sock, sock.do_handshake, turns)


async def linger(sock: ssl.SSLSocket, timeout_s: float) -> None:
    """Discard what a client sends until it closes, after TLS has failed or ended.

    Closing a socket with unread data would reset the connection, and the client could lose the last bytes or the alert.
    """
    with contextlib.suppress(OSError):
        sock.shutdown(socket.SHUT_WR)  # from here on it is a plain socket
        async with asyncio.timeout(timeout_s):
            while await _when_ready(sock, partial(sock.recv, FILE_READ_BYTES)):  # noqa: ASYNC110 - others run
                await asyncio.sleep(0)


async def _when_ready[T](sock: ssl.SSLSocket, call: Callable[[], T], turns: asyncio.Semaphore | None = None) -> T:
    """Repeat a non-blocking ``call`` whenever the socket is ready, until it succeeds, and return its result."""
    loop, descriptor = asyncio.get_running_loop(), sock.fileno()
    while True:
        if turns is not None:
            async with turns:
                await asyncio.sleep(0)
        try:
            return call()
        except ssl.SSLWantReadError, BlockingIOError:
            watch, unwatch = loop.add_reader, loop.remove_reader
        except ssl.SSLWantWriteError:
            watch, unwatch = loop.add_writer, loop.remove_writer
        ready = asyncio.Event()
        watch(descriptor, ready.set)
        try:
            await ready.wait()
        finally:
            if sock.fileno() == descriptor:  # otherwise it may be another connection's by now
                unwatch(descriptor)


class TlsTransport(asyncio.Transport):
    """An asyncio transport over a TLS socket whose handshake is complete. It calls ``on_closed`` once it is closed.

    Besides bytes, ``write`` and ``writelines`` accept FileRegions, which are byte ranges of files.
    """

    def __init__(self, sock: ssl.SSLSocket, protocol: asyncio.BaseProtocol, on_closed: Callable[[], None]) -> None:
        """Take over the socket. Raises OSError if the client has disconnected."""
        extra = {"socket": sock, "ssl_object": sock, "sslcontext": sock.context, "cipher": sock.cipher()}
        extra |= {"peername": sock.getpeername(), "sockname": sock.getsockname(), "peercert": sock.getpeercert()}
        super().__init__(extra)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if UNSENT_LIMIT is not None:
            sock.setsockopt(socket.IPPROTO_TCP, UNSENT_LIMIT, KERNEL_UNSENT_BYTES)
        self._sock = sock
        self._descriptor = sock.fileno()
        self._on_closed = on_closed
        self._loop = asyncio.get_running_loop()
        self._context = contextvars.copy_context()  # callbacks must not see the variables of whoever resumes reading
        self._protocol: Any = protocol
        self._unsent: deque[memoryview | FileRegion] = deque()
        self._unsent_bytes = 0
        self._high, self._low = HIGH_WATERMARK_BYTES, HIGH_WATERMARK_BYTES // 4
        self._is_reading = self._awaits_writable = self._is_protocol_paused = False
        self._is_closing = self._is_lost = False
        self._until_drain = 0  # turns that may stop at a short record
        self._timer: asyncio.TimerHandle | None = None
        self._shutdown_task: asyncio.Task[None] | None = None
        self.resume_reading()
        protocol.connection_made(self)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._protocol = protocol

    def get_protocol(self) -> asyncio.BaseProtocol:
        protocol: asyncio.BaseProtocol = self._protocol
        return protocol

    # --- reading -----------------------------------------------------------------------------------------------------

    def is_reading(self) -> bool:
        return self._is_reading

    def pause_reading(self) -> None:
        if self._is_reading:
            self._is_reading = False
            self._loop.remove_reader(self._descriptor)

    def resume_reading(self) -> None:
        if not self._is_reading and not self._is_closing:
            self._is_reading = True
            self._context.copy().run(self._watch)

    def _watch(self) -> None:
        self._loop.add_reader(self._descriptor, self._read)
        if self._sock.pending():  # the rest of a record, which the socket does not report
            self._loop.call_soon(self._read)

    def _read(self) -> None:
        if not self._is_reading:
            return
        try:
            # The socket does not report the rest of a record that did not fit.
            if self._pass_on_data() and self._is_reading and self._sock.pending():
                self._loop.call_soon(self._read)
        except Exception as error:
            self._loop.call_exception_handler({"message": "a protocol failed", "exception": error, "transport": self})
            self._lose(error)

    def _pass_on_data(self) -> bool:
        """Read the available TLS records, and pass them to the protocol. Returns whether its buffer was filled.

        They are passed together, so that pipelined requests replicate together. A read returns one record, and only a
        read that fails shows that there are no more.
        """
        protocol = self._protocol
        is_buffered = isinstance(protocol, asyncio.BufferedProtocol)
        buffer = memoryview(protocol.get_buffer(-1) if is_buffered else bytearray(RECORD_BYTES))
        filled, size, failure = 0, RECORD_BYTES, None
        capacity, records = len(buffer), 0
        read: Callable[[int, memoryview], int] = self._sock.read  # type: ignore[assignment]  # as it is with a buffer
        try:
            while size := read(capacity - filled, buffer[filled:] if filled else buffer):
                filled, records = filled + size, records + 1
                if filled == capacity or (self._until_drain and filled < RECORD_BYTES):
                    break
        except _WOULD_BLOCK:
            pass
        except OSError as error:
            failure = error
        self._until_drain = 0 if records > 1 or filled == capacity else (self._until_drain - 1) % DRAIN_INTERVAL
        if filled and is_buffered:
            protocol.buffer_updated(filled)
        elif filled:
            protocol.data_received(buffer[:filled].tobytes())
        if failure is not None:
            self._lose(failure)
        elif not size and not self._is_closing:
            self._protocol.eof_received()
            self.close()
        return filled == capacity

    # --- writing -----------------------------------------------------------------------------------------------------

    def get_write_buffer_size(self) -> int:
        """Return the number of unsent bytes, those of files included."""
        return self._unsent_bytes

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return self._low, self._high

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._high = HIGH_WATERMARK_BYTES if high is None else high
        self._low = self._high // 4 if low is None else low

    def can_write_eof(self) -> bool:
        """Return False, because not all TLS clients support half-closed connections."""
        return False

    def write(self, data: bytes | bytearray | memoryview | FileRegion) -> None:
        """Send data, or keep it until the socket is writable."""
        if type(data) is bytes and 0 < len(data) <= RECORD_BYTES and not (self._unsent or self._is_closing):
            try:
                if (sent := self._sock.send(data)) == len(data):
                    return
                data = data[sent:]
            except _WOULD_BLOCK:
                pass
            except OSError as error:
                self._lose(error)
                return
        self.writelines((data,))

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview | FileRegion]) -> None:
        if self._is_closing:
            return
        for data in list_of_data:
            part = data if isinstance(data, FileRegion) else _unchanging(data)
            if size := len(part):
                self._unsent.append(part)
                self._unsent_bytes += size
        if not self._awaits_writable:
            self._flush()
        if self._unsent_bytes > self._high and not self._is_protocol_paused:
            self._is_protocol_paused = True
            self._protocol.pause_writing()

    def _flush(self) -> None:
        corks = CORK is not None and self._unsent_bytes > RECORD_BYTES  # otherwise each record is a TCP segment
        try:
            if corks:
                self._sock.setsockopt(socket.IPPROTO_TCP, CORK or 0, 1)
            try:
                while self._unsent:
                    self._send_first()
            except _WOULD_BLOCK:
                pass
            except ReadPending as pending:  # a piece was evicted from the page cache
                self._awaits_writable = True
                self._loop.remove_writer(self._descriptor)
                pending.call_when_ready(self._await_writable)
            if corks:
                self._sock.setsockopt(socket.IPPROTO_TCP, CORK or 0, 0)
        except OSError as error:
            if not isinstance(error, ConnectionError | TimeoutError | ssl.SSLError):
                log.warning("a connection ends because stored records could not be sent: %s", error)
            self._lose(error)
            return
        if self._unsent and not self._awaits_writable:
            self._await_writable()

    def _await_writable(self) -> None:
        if not self._is_lost:
            self._awaits_writable = True
            self._context.copy().run(self._loop.add_writer, self._descriptor, self._write_on)

    def _send_first(self) -> None:
        """Send from the oldest queued buffer. After SSLWantWriteError, OpenSSL needs the same bytes again."""
        unsent = self._unsent
        first = unsent[0]
        if isinstance(first, FileRegion):
            first.require_cached()
            data = memoryview(first.peek(FILE_READ_BYTES))
        else:
            while len(first) < RECORD_BYTES and len(unsent) > 1 and _is_short(second := unsent[1]):
                unsent.popleft()
                first = unsent[0] = memoryview(b"".join((first, second)))  # type: ignore[arg-type]
            data = first
        sent = 0
        try:
            while sent < len(data):
                sent += self._sock.send(data[sent:])
        finally:
            self._unsent_bytes -= sent
            if sent == len(first):
                unsent.popleft()
            elif isinstance(first, FileRegion):
                first.skip(sent)
            else:
                unsent[0] = first[sent:]

    def _write_on(self) -> None:
        self._flush()
        if self._is_lost:
            return
        if not self._unsent:
            self._awaits_writable = False
            self._loop.remove_writer(self._descriptor)
            if self._is_closing:
                self._shut_down()
        if self._is_protocol_paused and self._unsent_bytes <= self._low and not self._is_lost:
            self._is_protocol_paused = False
            self._protocol.resume_writing()

    # --- closing -----------------------------------------------------------------------------------------------------

    def is_closing(self) -> bool:
        return self._is_closing

    def close(self) -> None:
        """Send the remaining data and the alert close_notify, then wait for the client to close."""
        if self._is_closing:
            return
        self._is_closing = True
        self.pause_reading()
        if self._unsent:
            self._timer = self._loop.call_later(FLUSH_S, self._check_flush, self._unsent_bytes)
        else:
            self._shut_down()

    def _check_flush(self, unsent_before: int) -> None:
        if self._unsent_bytes < unsent_before:
            self._timer = self._loop.call_later(FLUSH_S, self._check_flush, self._unsent_bytes)
        else:
            self.abort()

    def _shut_down(self) -> None:
        self._shutdown_task = self._loop.create_task(self._exchange_alerts())
        self._shutdown_task.add_done_callback(lambda _: self._lose(None))

    async def _exchange_alerts(self) -> None:
        """Send close_notify and wait for the client's. Some clients drop unread data if TCP is closed earlier."""
        try:
            async with asyncio.timeout(SHUTDOWN_TIMEOUT_S):
                await _when_ready(self._sock, self._sock.unwrap)
        except ssl.SSLError:  # the client has sent more data
            await linger(self._sock, SHUTDOWN_TIMEOUT_S)
        except OSError:
            pass

    def abort(self) -> None:
        self._lose(None)

    def _lose(self, error: Exception | None) -> None:
        if self._is_lost:
            return
        self._is_lost = self._is_closing = True
        self._is_reading = False
        self._unsent.clear()
        self._unsent_bytes = 0
        for pending in (self._timer, self._shutdown_task):
            if pending is not None:
                pending.cancel()
        self._loop.remove_reader(self._descriptor)
        self._loop.remove_writer(self._descriptor)
        self._sock.close()
        self._on_closed()
        self._loop.call_soon(self._report_loss, error, context=self._context.copy())

    def _report_loss(self, error: Exception | None) -> None:
        protocol, self._protocol = self._protocol, None
        # Some builds of OpenSSL raise this for a disconnect without close_notify. Protocols expect the errors of TCP.
        if isinstance(error, ssl.SSLError):
            error = ConnectionResetError(str(error))
        protocol.connection_lost(error)


def _unchanging(data: bytes | bytearray | memoryview) -> memoryview:
    view = memoryview(data).cast("B")
    return view if view.readonly else memoryview(view.tobytes())


def _is_short(part: memoryview | FileRegion) -> bool:
    return not isinstance(part, FileRegion) and len(part) < RECORD_BYTES
