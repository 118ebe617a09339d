"""A listening port that accepts plain text, and also TLS as soon as there is a certificate.

The first byte of a connection decides: 0x16 begins a TLS handshake. HTTP begins with a letter, and a Kafka request with
its length, whose first byte is smaller. The byte is only peeked at, so TLS and plain text are both read from the start.
Without a certificate, the first byte is not inspected.

The port accepts connections itself. An event loop's own server leaks a connection that it accepts while it is being
closed: the client gets no response, and is not disconnected.
"""

import asyncio
import ipaddress
import logging
import os
import socket
import ssl
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice

from ottla.common.system import backlog_wait_s, probe_when_idle

from .tls import TlsTransport, handshake, linger
from .traffic import traffic_of

log = logging.getLogger(__name__)

HANDSHAKE = b"\x16"
HEADER_BYTES = 5
"""A TLS record begins with its type, a version (2 bytes) and the length of the rest (2 bytes)."""
HELLO_BYTES_MAX = 16 << 10
BACKLOG = 1024
ACCEPTED_AT_ONCE = 16
HANDSHAKES_AT_ONCE = 16
UNPROVED_MAX = 12
"""How many connections are still accepted once clients have used up their file descriptors: they may be nodes'."""
PROOF_S = 0.5
"""How long after its accept a connection beyond the clients' limit may take to prove that it is a node's."""
BACKLOG_WAIT_S_MAX = 1.0
"""Beyond the clients' limit, a connection that has waited longer is closed. Otherwise a busy node's backlog would grow
until every attempt of another node times out in it."""
ALERT_S = 1.0
"""How long a client may take to read why its handshake has failed."""
RETRY_S = 1.0
"""Without a free file descriptor, connections wait this long in the listen backlog."""
LOOKUP_S, LOOKUP_S_MAX = 0.5, 60.0
"""The first and the longest interval between lookups of a name without an IPv6 address."""


async def has_ipv6_address(name: str) -> bool:
    """Return whether a host name resolves to an IPv6 address that is not link-local."""
    try:
        entries = await asyncio.get_running_loop().getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        return False
    addresses = (ipaddress.ip_address(entry[4][0]) for entry in entries)
    return any(address.version == 6 and not address.is_link_local for address in addresses)


class PortLimits:
    """The connection limits of a process, which a port updates and consults. This base class sets no limits."""

    refusal = b""
    """The bytes that a connection gets before it is closed for lack of file descriptors."""

    def is_short_of_files(self, descriptor: int) -> bool:
        """Return whether descriptors are so scarce that the client connection with ``descriptor`` must be closed."""
        return False

    def may_be_of_node(self, descriptor: int) -> bool:
        """Return whether a connection beyond the clients' limit is accepted for now, because it may be a node's."""
        return False

    def is_of_node(self, transport: asyncio.BaseTransport) -> bool:
        """Return whether the peer of this connection has proved that it is a node of the cluster."""
        return False

    def refused(self) -> None:
        """Note that a connection was closed for lack of file descriptors."""

    def count(self, change: int, *, has_tls: bool) -> None:
        """Note that a connection was opened (1) or closed (-1)."""


@dataclass(slots=True)
class _Unproved:
    """A connection accepted beyond the limit for clients, whose peer has not yet authenticated as a node."""

    close: Callable[[], object] | None
    accepted_s: float
    transport: asyncio.BaseTransport | None = None


class _CountedSocket(socket.socket):
    """A socket that calls ``on_closed`` once when it is closed, as asyncio does, or detached, as uvloop does."""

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
    """A listening port for plain text and TLS. ``protocol`` makes the protocol object of a connection.

    A client must send its first message within ``first_s``. At most ``waiting_max`` connections may wait for that;
    beyond it, the oldest are closed. ``on_failed`` is called with the client's address and the reason if a TLS
    handshake fails.

    A port at 0.0.0.0 also listens on IPv6 as soon as the host ``name`` has an IPv6 address. A pod's name may resolve
    only after its start. To listen on IPv6 always would expose machines whose firewall has only rules for IPv4.
    """

    def __init__(
        self,
        protocol: Callable[[], asyncio.BaseProtocol],
        *,
        first_s: float = 10.0,
        waiting_max: int = 2_000,
        on_failed: Callable[[str, Exception], None] = lambda host, error: None,
        limits: PortLimits | None = None,
        name: str = "",
    ) -> None:
        self._name = name
        self._awaiting_ipv6: asyncio.Task[None] | None = None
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
        self._unproved: dict[socket.socket, _Unproved] = {}  # oldest first
        self._opening: dict[asyncio.Task[None], bool] = {}  # whether they use TLS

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
        if host == "0.0.0.0" and self._name:
            self._awaiting_ipv6 = loop.create_task(self._add_ipv6(self.address[1]), name="listen-on-ipv6")
        return self.address[1]

    async def _add_ipv6(self, port: int) -> None:
        interval_s = LOOKUP_S
        while not await has_ipv6_address(self._name):
            await asyncio.sleep(interval_s)
            interval_s = min(1.1 * interval_s, LOOKUP_S_MAX)
        try:
            with socket.create_server(("::", port), family=socket.AF_INET6, backlog=BACKLOG) as bound:
                self.adopt(bound)
        except OSError as error:
            log.warning("%s has an IPv6 address, but listening on [::]:%d failed: %s", self._name, port, error)

    @property
    def address(self) -> tuple[str, int]:
        host, port, *_ = self._listening[0].getsockname()
        return host, port

    def adopt(self, bound: socket.socket) -> None:
        """Also accept connections from a duplicate of the listening socket ``bound``. The caller closes ``bound``."""
        listening = bound.dup()
        listening.setblocking(False)
        self._listening.append(listening)
        asyncio.get_running_loop().add_reader(listening, self._accept, listening)

    def accept_tls(self, context: Callable[[], ssl.SSLContext | None]) -> None:
        """Let new connections use TLS as well as plain text. ``context`` returns the newest TLS context."""
        self._context = context

    def close(self) -> None:
        """Stop listening, and close the connections that still wait for their first bytes or to begin a handshake."""
        if self._awaiting_ipv6 is not None:
            self._awaiting_ipv6.cancel()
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
        for _ in range(ACCEPTED_AT_ONCE):
            if len(self._unproved) >= UNPROVED_MAX and not self._close_unproved():
                self._pause(listening, PROOF_S / 50)
                return
            try:
                sock, _ = listening.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError:
                self._pause(listening, RETRY_S)
                return
            sock.setblocking(False)
            if not self._limits.is_short_of_files(sock.fileno()):
                self._admit(sock)
            elif backlog_wait_s(sock) > BACKLOG_WAIT_S_MAX:
                self._limits.refused()
                sock.close()  # a node would conclude from a refusal in plain text that this port has no TLS
            elif self._limits.may_be_of_node(sock.fileno()):
                self._unproved[sock] = _Unproved(partial(self._drop, sock), asyncio.get_running_loop().time())
                self._admit(sock)
                return  # a closed transport frees its descriptor in the next pass of the event loop
            else:
                self._limits.refused()
                with sock, suppress(OSError):
                    sock.send(self._limits.refusal)
                    sock.recv(HELLO_BYTES_MAX)  # unread bytes would reset the connection

    def _pause(self, listening: socket.socket, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        loop.remove_reader(listening)
        loop.call_later(seconds, self._accept_again, listening)

    def _close_unproved(self) -> bool:
        """Try to make room for another connection that must prove to be a node's. Returns whether there is room.

        Connections that have authenticated as nodes no longer count. If needed, a silent or overdue one is closed.
        """
        for sock, each in list(self._unproved.items()):
            if each.transport is not None and self._limits.is_of_node(each.transport):
                del self._unproved[sock]
        if len(self._unproved) < UNPROVED_MAX:
            return True
        old_s = asyncio.get_running_loop().time() - PROOF_S
        for sock, each in self._unproved.items():
            traffic = None if each.transport is None else traffic_of(each.transport)
            is_silent = sock in self._silent or (traffic is not None and not traffic.received)
            if each.close is not None and (is_silent or each.accepted_s < old_s):
                del self._unproved[sock]
                each.close()
                self._limits.refused()
                return True
        return False

    def _admit(self, sock: socket.socket) -> None:
        if self._context() is None:
            self._begin(sock, None)
            return
        if len(self._silent) >= self._waiting_max:
            self._drop(next(iter(self._silent)))
        loop = asyncio.get_running_loop()
        self._silent[sock] = loop.call_later(self._first_s, self._drop, sock)
        loop.add_reader(sock, self._peek, sock)

    def _accept_again(self, listening: socket.socket) -> None:
        if listening in self._listening:
            asyncio.get_running_loop().add_reader(listening, self._accept, listening)

    def _peek(self, sock: socket.socket) -> None:
        """Choose TLS or plain text by a connection's first bytes. A TLS handshake waits for the whole ClientHello."""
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
        except BlockingIOError, InterruptedError:
            return
        except OSError:
            self._drop(sock)
            return
        self._forget(sock)
        self._hellos.append(sock)
        if len(self._hellos) == 1:
            asyncio.get_running_loop().call_soon(self._next_handshake)

    def _next_handshake(self) -> None:
        """Begin a few handshakes in each pass of the event loop. A burst of clients then does not stall other work."""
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
        self._unproved.pop(sock, None)
        sock.close()

    def _begin(self, sock: socket.socket, context: ssl.SSLContext | None) -> None:
        if sock.fileno() < 0:  # it was closed while it waited for its turn
            return
        # Only handshakes are cancelled. uvloop would close a plain connection without notifying its protocol.
        if len(self._opening) >= self._waiting_max:
            for oldest in islice((task for task, has_tls in self._opening.items() if has_tls), 1):
                oldest.cancel()
        task = asyncio.get_running_loop().create_task(self._open(sock, context))
        self._opening[task] = context is not None
        if sock in self._unproved:
            self._unproved[sock].close = None if context is None else task.cancel
        task.add_done_callback(lambda done: self._opened(done, sock))

    def _opened(self, task: asyncio.Task[None], sock: socket.socket) -> None:
        del self._opening[task]
        if task.cancelled():
            sock.close()
        if sock in self._unproved and self._unproved[sock].transport is None:
            del self._unproved[sock]

    def _note_transport(self, sock: socket.socket, transport: asyncio.Transport) -> None:
        if (unproved := self._unproved.get(sock)) is not None:
            unproved.transport, unproved.close = transport, transport.abort

    async def _open(self, sock: socket.socket, context: ssl.SSLContext | None) -> None:
        """Hand a connection to its protocol, after the handshake if it uses TLS."""
        if not self._listening:
            sock.close()
            return
        loop = asyncio.get_running_loop()
        try:
            host = str(sock.getpeername()[0])
            probe_when_idle(sock)
        except OSError:  # the client has left
            sock.close()
            return
        if context is None:
            counted = _CountedSocket(fileno=sock.detach())
            counted.setblocking(False)
            counted.on_closed = self._count(sock, has_tls=False)
            try:
                transport, _ = await loop.connect_accepted_socket(self._protocol, counted)
                self._note_transport(sock, transport)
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
            on_closed = on_failure.callback(self._count(sock, has_tls=True))
            try:
                async with asyncio.timeout(self._first_s):
                    await handshake(secured, self._handshakes)
            except OSError as error:
                self._on_failed(host, error)
                await linger(secured, ALERT_S)
                return
            self._note_transport(sock, TlsTransport(secured, self._protocol(), on_closed))
            on_failure.pop_all()

    def _count(self, sock: socket.socket, *, has_tls: bool) -> Callable[[], None]:
        self._limits.count(1, has_tls=has_tls)

        def closed() -> None:
            self._unproved.pop(sock, None)
            self._limits.count(-1, has_tls=has_tls)

        return closed
