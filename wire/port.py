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

HANDSHAKE = b"\x16"
HEADER_BYTES = 5
"""A TLS record begins with its type, a version (2 bytes) and the length of the rest (2 bytes)."""
HELLO_BYTES_MAX = 16 << 10
BACKLOG = 1024
ACCEPTED_AT_ONCE = 100
RETRY_S = 1.0
"""Without a free file descriptor, connections wait so long in the system."""
GOODBYE_S = 10.0
"""How long a connection that this side closes waits for the client's last message."""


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
    ) -> None:
        self._protocol = protocol
        self._context: Callable[[], ssl.SSLContext | None] = lambda: None
        self._first_s = first_s
        self._waiting_max = waiting_max
        self._on_failed = on_failed
        self._listening: list[socket.socket] = []
        self._silent: dict[socket.socket, asyncio.TimerHandle] = {}  # have not sent enough to decide
        self._wanted: dict[socket.socket, int] = {}  # bytes without which the loop does not wake up for them
        self._hellos: deque[socket.socket] = deque()  # wait for their turn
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
            if self._context() is None:
                self._begin(sock, None)
                continue
            if len(self._silent) >= self._waiting_max:
                self._drop(next(iter(self._silent)))
            self._silent[sock] = loop.call_later(self._first_s, self._drop, sock)
            loop.add_reader(sock, self._look, sock)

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
        """Begin one handshake in each pass of the event loop. A crowd of clients then delays nobody else for long."""
        if self._hellos:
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
            await loop.connect_accepted_socket(self._protocol, sock)
            return
        try:
            await loop.connect_accepted_socket(
                self._protocol, sock, ssl=context, ssl_handshake_timeout=self._first_s, ssl_shutdown_timeout=GOODBYE_S
            )
        except (OSError, TimeoutError) as error:
            self._on_failed(host, error)
