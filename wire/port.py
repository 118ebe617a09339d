"""A listening port that speaks plain text, and also TLS from the moment at which there is a certificate.

The first byte of a connection decides: 0x16 begins a TLS handshake. HTTP begins with a letter, and a Kafka request with
its length, whose first byte is smaller. The byte stays in the socket, so that both kinds are read as from any port.

Until TLS is possible, nothing is looked at.

The port accepts connections itself. An event loop's own server forgets a connection that it accepts in the moment in
which it is closed: nobody answers the client, and nobody hangs up.
"""

import asyncio
import os
import socket
import ssl
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, suppress

from .tls_transport import TlsTransport, handshake, linger

HANDSHAKE = b"\x16"
HEADER_BYTES = 5
"""A TLS record begins with its type, a version (2 bytes) and the length of the rest (2 bytes)."""
HELLO_BYTES_MAX = 16 << 10
BACKLOG = 1024
ACCEPTED_AT_ONCE = 16
HANDSHAKES_AT_ONCE = 16
ALERT_S = 1.0
"""How long a client may take to read why its handshake has failed."""
RETRY_S = 1.0
"""Without a free file descriptor, connections wait so long in the system."""


class PortLimits:
    """What a port reports to the limits of its process, and asks them. This base class sets no limits."""

    refusal = b""
    """The bytes that a connection gets before it is closed for lack of file descriptors."""

    def is_short_of_files(self, descriptor: int, opening: int) -> bool:
        """Return whether the process must keep the descriptor of a new connection for other work.

        ``opening`` is the number of connections that have no protocol yet.
        """
        return False

    def close_unused(self) -> bool:
        """Close a connection that matters less than a new one. Returns False if there is none."""
        return False

    def refused(self) -> None:
        """Note that a connection was closed for lack of file descriptors."""

    def count(self, change: int, *, has_tls: bool) -> None:
        """Note that a connection was opened (1) or closed (-1)."""


class _CountedSocket(socket.socket):
    """A socket that reports its end. asyncio closes it, and uvloop detaches it."""

    on_closed: Callable[[], None] | None = None

    def close(self) -> None:
        self._report()
        super().close()

    def detach(self) -> int:
        self._report()
        return super().detach()

    def _report(self) -> None:
        report, self.on_closed = self.on_closed, None
        if report is not None:
            report()


class Port:
    """One port. ``protocol`` makes the protocol object of a connection.

    A client must send its first message within ``first_s``. At most ``waiting_max`` connections may be that far; after
    that, the oldest ones are closed. ``on_failed`` is called with the client's address and the reason if a TLS
    handshake fails.
    """

    def __init__(
        self,
        protocol: Callable[[], asyncio.BaseProtocol],
        *,
        first_s: float = 10.0,
        waiting_max: int = 2_000,
        on_failed: Callable[[str, Exception], None] = lambda host, error: None,
        limits: PortLimits | None = None,
    ) -> None:
        self._protocol = protocol
        self._limits = limits or PortLimits()
        self._context: Callable[[], ssl.SSLContext | None] = lambda: None
        self._first_s = first_s
        self._waiting_max = waiting_max
        self._on_failed = on_failed
        self._listening: list[socket.socket] = []
        self._silent: dict[socket.socket, asyncio.TimerHandle] = {}  # have not sent enough to decide
        self._wanted: dict[socket.socket, int] = {}  # bytes without which the loop does not wake up for them
        self._hellos: deque[socket.socket] = deque()  # wait for their turn
        self._handshakes = asyncio.Semaphore(HANDSHAKES_AT_ONCE)
        self._opening: dict[asyncio.Task[None], None] = {}

    async def open(self, host: str, port: int) -> int:
        """Start to listen. Returns the port, which the system chooses if ``port`` is 0. Raises OSError."""
        loop = asyncio.get_running_loop()
        server = await loop.create_server(self._protocol, host, port, start_serving=False)
        try:
            for each in server.sockets:
                listening = socket.socket(fileno=os.dup(each.fileno()))
                self._listening.append(listening)
                listening.setblocking(False)
                listening.listen(BACKLOG)
        except OSError:
            self.close()
            raise
        finally:
            server.close()
        for listening in self._listening:
            loop.add_reader(listening, self._accept, listening)
        return int(self._listening[0].getsockname()[1])

    @property
    def address(self) -> tuple[str, int]:
        """The IP address and the port of the first socket that listens."""
        host, port, *_ = self._listening[0].getsockname()
        return host, port

    def adopt(self, bound: socket.socket) -> None:
        """Accept the connections of a socket that listens already. Its owner still closes it."""
        listening = bound.dup()
        listening.setblocking(False)
        self._listening.append(listening)
        asyncio.get_running_loop().add_reader(listening, self._accept, listening)

    def answer_tls(self, context: Callable[[], ssl.SSLContext | None]) -> None:
        """Look at the first bytes of all connections from now on, and answer TLS. No connection is lost.

        ``context`` returns the newest TLS context.
        """
        self._context = context

    def close(self) -> None:
        """Accept no new connections. Those that have sent nothing are closed."""
        loop = asyncio.get_running_loop()
        for listening in self._listening:
            loop.remove_reader(listening)
            listening.close()
        self._listening = []
        for sock in [*self._silent, *self._hellos]:
            self._drop(sock)
        self._hellos.clear()

    # --- new connections ---------------------------------------------------------------------------------------------

    def _accept(self, listening: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        for _ in range(ACCEPTED_AT_ONCE):
            try:
                sock, _ = listening.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError:
                loop.remove_reader(listening)
                loop.call_later(RETRY_S, self._accept_again, listening)
                return
            sock.setblocking(False)
            if self._limits.is_short_of_files(
                sock.fileno(), len(self._silent) + len(self._hellos) + len(self._opening)
            ):
                self._replace_or_refuse(sock)
                return  # a closed transport frees its descriptor in the next pass of the event loop
            self._admit(sock)

    def _admit(self, sock: socket.socket) -> None:
        if self._context() is None:
            self._begin(sock, None)
            return
        if len(self._silent) >= self._waiting_max:
            self._drop(next(iter(self._silent)))
        loop = asyncio.get_running_loop()
        self._silent[sock] = loop.call_later(self._first_s, self._drop, sock)
        loop.add_reader(sock, self._look, sock)

    def _replace_or_refuse(self, sock: socket.socket) -> None:
        """Keep a connection only if an unused one can be closed for it."""
        self._limits.refused()
        if self._silent:
            self._drop(next(iter(self._silent)))
        elif not self._limits.close_unused():
            with sock, suppress(OSError):
                sock.send(self._limits.refusal)
                sock.recv(HELLO_BYTES_MAX)  # unread bytes would reset the connection
            return
        self._admit(sock)

    def _accept_again(self, listening: socket.socket) -> None:
        if listening in self._listening:
            asyncio.get_running_loop().add_reader(listening, self._accept, listening)

    def _look(self, sock: socket.socket) -> None:
        """Decide which protocol this is, if enough has arrived. A TLS handshake begins only with its whole hello."""
        try:
            head = sock.recv(HEADER_BYTES, socket.MSG_PEEK)
            if not head:
                self._drop(sock)
                return
            if head[:1] != HANDSHAKE or self._context() is None:
                self._forget(sock)
                self._begin(sock, None)
                return
            wanted = HEADER_BYTES
            if len(head) == HEADER_BYTES:
                wanted += min(int.from_bytes(head[3:], "big"), HELLO_BYTES_MAX)
            arrived = len(sock.recv(wanted, socket.MSG_PEEK))
            if arrived < wanted and self._wanted.get(sock) != wanted:
                self._wanted[sock] = wanted
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, wanted)
                return
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
        except (BlockingIOError, InterruptedError):
            return
        except OSError:
            self._drop(sock)
            return
        self._forget(sock)
        self._hellos.append(sock)
        if len(self._hellos) == 1:
            asyncio.get_running_loop().call_soon(self._next_handshake)

    def _next_handshake(self) -> None:
        """Begin a few handshakes in each pass of the event loop. A crowd of clients then delays nobody for long."""
        for _ in range(min(len(self._hellos), HANDSHAKES_AT_ONCE)):
            self._begin(self._hellos.popleft(), self._context())
        if self._hellos:
            asyncio.get_running_loop().call_soon(self._next_handshake)

    def _forget(self, sock: socket.socket) -> None:
        self._wanted.pop(sock, None)
        timer = self._silent.pop(sock, None)
        if timer is not None:
            timer.cancel()
            asyncio.get_running_loop().remove_reader(sock)

    def _drop(self, sock: socket.socket) -> None:
        self._forget(sock)
        sock.close()

    def _begin(self, sock: socket.socket, context: ssl.SSLContext | None) -> None:
        if len(self._opening) >= self._waiting_max:
            next(iter(self._opening)).cancel()
        task = asyncio.get_running_loop().create_task(self._open(sock, context))
        self._opening[task] = None
        task.add_done_callback(lambda done: self._opened(done, sock))

    def _opened(self, task: asyncio.Task[None], sock: socket.socket) -> None:
        del self._opening[task]
        if task.cancelled():
            sock.close()

    async def _open(self, sock: socket.socket, context: ssl.SSLContext | None) -> None:
        """Leave a connection to its protocol, after the handshake if it uses TLS."""
        if not self._listening:
            sock.close()
            return
        loop = asyncio.get_running_loop()
        try:
            host = str(sock.getpeername()[0])
        except OSError:  # the client has left
            sock.close()
            return
        if context is None:
            counted = _CountedSocket(fileno=sock.detach())
            counted.setblocking(False)
            counted.on_closed = self._count(has_tls=False)
            try:
                await loop.connect_accepted_socket(self._protocol, counted)
            except OSError:
                counted.close()
            return
        with suppress(OSError):  # the client has left
            await self._open_tls(sock, context, host)

    async def _open_tls(self, sock: socket.socket, context: ssl.SSLContext, host: str) -> None:
        with ExitStack() as on_failure:
            secured = on_failure.enter_context(
                context.wrap_socket(sock, server_side=True, do_handshake_on_connect=False)
            )
            on_closed = on_failure.callback(self._count(has_tls=True))
            try:
                async with asyncio.timeout(self._first_s):
                    await handshake(secured, self._handshakes)
            except OSError as error:
                self._on_failed(host, error)
                await linger(secured, ALERT_S)
                return
            TlsTransport(secured, self._protocol(), on_closed)
            on_failure.pop_all()

    def _count(self, *, has_tls: bool) -> Callable[[], None]:
        """Count a connection. Returns the function that reports its end."""
        self._limits.count(1, has_tls=has_tls)
        return lambda: self._limits.count(-1, has_tls=has_tls)
