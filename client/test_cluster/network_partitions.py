"""An event loop that simulates network partitions by freezing connections.

A frozen connection is silent in both directions. When the partition heals, it continues without losses, as TCP does.
"""

import asyncio
import socket
from collections.abc import Callable, Collection, Sequence
from itertools import combinations
from typing import Any, cast

from ..errors import ConfigError

WRITE_BUFFER_MAX = 1 << 20
"""The bytes that a frozen connection buffers before its writer is paused, roughly like a kernel's socket buffer."""


class SeverableLoop(asyncio.SelectorEventLoop):
    """The event loop of a test node.

    In a network partition, each side calls ``sever`` with the other's ports, and freezes the connections it opened.
    Connections of clients are frozen by the node that accepted them.
    """

    def __init__(self, nodes_own: set[int]) -> None:
        """``nodes_own``, which all loops share, has the source ports that identify connections opened by nodes."""
        super().__init__()
        self._nodes_own = nodes_own
        self._severed: set[int] = set()
        self._clients_severed = False
        self._accepted: set[_FreezableTransport] = set()
        self._healed = asyncio.Event()
        self._links: set[_FreezableTransport] = set()

    def sever(self, ports: set[int]) -> None:
        """Freeze all connections to these ports. New connection attempts hang."""
        self._severed |= ports
        for link in self._links:
            link.set_frozen(link.port in self._severed)

    def sever_clients(self) -> None:
        """Freeze all connections of clients. New ones are accepted, but frozen as well."""
        self._clients_severed = True
        for link in self._accepted:
            self._freeze_client(link)

    def heal(self) -> None:
        self._severed.clear()
        self._clients_severed = False
        for link in [*self._links, *self._accepted]:
            link.set_frozen(False)
        self._healed.set()
        self._healed = asyncio.Event()

    def abort_connections(self) -> None:
        """Abort all transports as a process exit would, including TLS transports that still await close_notify."""
        for transport in list(self._transports.values()):  # type: ignore[attr-defined]
            transport.abort()

    async def sock_connect(self, sock: Any, address: Any) -> None:
        while address[1] in self._severed:
            await self._healed.wait()
        if sock.family == socket.AF_INET and not sock.getsockname()[1]:
            sock.bind(("127.0.0.1", 0))  # get the port before the other side sees the connection
        port = sock.getsockname()[1]
        self._nodes_own.add(port)
        try:
            await super().sock_connect(sock, address)
        except BaseException:
            self._nodes_own.discard(port)
            raise

    async def create_connection(self, protocol_factory: Callable[[], Any], *args: Any, **options: Any) -> Any:
        """Open a connection with a proxy between transport and protocol, which can freeze it."""
        link = _FreezableTransport(protocol_factory(), self._dropped)
        await super().create_connection(lambda: link, *args, **options)
        self._links.add(link)
        link.set_frozen(link.port in self._severed)
        return link, link.protocol

    async def connect_accepted_socket(self, protocol_factory: Callable[[], Any], *args: Any, **options: Any) -> Any:
        link = _FreezableTransport(protocol_factory(), self._accepted.discard, self._took)
        return await super().connect_accepted_socket(lambda: link, *args, **options)

    def _took(self, link: "_FreezableTransport") -> None:
        self._accepted.add(link)
        self._freeze_client(link)

    def _freeze_client(self, link: "_FreezableTransport") -> None:
        if self._clients_severed and link.port not in self._nodes_own:
            link.set_frozen(True)

    def _dropped(self, link: "_FreezableTransport") -> None:
        self._links.discard(link)
        self._nodes_own.discard(link.own_port)


class _FreezableTransport(asyncio.Transport, asyncio.Protocol):
    """A connection that can be frozen. It acts as protocol for the transport, and as transport for the protocol."""

    def __init__(
        self,
        protocol: asyncio.Protocol | asyncio.BufferedProtocol,
        on_lost: Callable[["_FreezableTransport"], None],
        on_connected: Callable[["_FreezableTransport"], None] = lambda link: None,
    ) -> None:
        super().__init__()
        self.protocol = protocol
        self.port = self.own_port = 0  # the remote and the local port
        self._on_lost = on_lost
        self._on_connected = on_connected
        self._transport = cast("asyncio.Transport", None)
        self._frozen = False
        self._wants_pause = False
        self._waiting: list[bytes] = []
        self._waiting_bytes = 0

    def set_frozen(self, frozen: bool) -> None:
        if frozen == self._frozen or self._transport.is_closing():
            return
        self._frozen = frozen
        if frozen:
            self._transport.pause_reading()
            return
        if self._waiting:
            self._transport.write(b"".join(self._waiting))
            full, self._waiting, self._waiting_bytes = self._waiting_bytes > WRITE_BUFFER_MAX, [], 0
            if full:
                self.protocol.resume_writing()
        if not self._wants_pause:
            self._transport.resume_reading()

    # --- from the network --------------------------------------------------------------------------------------------

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        self.port = (transport.get_extra_info("peername") or ("", 0))[1]  # None if already disconnected
        self.own_port = (transport.get_extra_info("sockname") or ("", 0))[1]
        self.protocol.connection_made(self)
        self._on_connected(self)

    def data_received(self, data: bytes) -> None:
        if isinstance(self.protocol, asyncio.Protocol):
            self.protocol.data_received(data)
            return
        rest = memoryview(data)
        while rest and not self._transport.is_closing():
            buffer = memoryview(self.protocol.get_buffer(len(rest)))
            size = min(len(buffer), len(rest))
            buffer[:size], rest = rest[:size], rest[size:]
            self.protocol.buffer_updated(size)

    def eof_received(self) -> bool | None:
        return self.protocol.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._on_lost(self)
        self.protocol.connection_lost(exc)

    def pause_writing(self) -> None:
        self.protocol.pause_writing()

    def resume_writing(self) -> None:
        self.protocol.resume_writing()

    # --- to the network ----------------------------------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if not self._frozen:
            self._transport.write(data)
            return
        before, self._waiting_bytes = self._waiting_bytes, self._waiting_bytes + len(data)
        self._waiting.append(bytes(data))
        if before <= WRITE_BUFFER_MAX < self._waiting_bytes:
            self.protocol.pause_writing()

    def writelines(self, list_of_data: Any) -> None:
        self.write(b"".join(list_of_data))

    def pause_reading(self) -> None:
        self._wants_pause = True
        if not self._frozen:
            self._transport.pause_reading()

    def resume_reading(self) -> None:
        self._wants_pause = False
        if not self._frozen:
            self._transport.resume_reading()

    def close(self) -> None:
        if self._frozen:  # neither the last bytes nor the end of the stream may get through
            self._transport.abort()
        else:
            self._transport.close()

    def abort(self) -> None:
        self._transport.abort()

    def is_closing(self) -> bool:
        return self._transport.is_closing()

    def is_reading(self) -> bool:
        return not self._wants_pause

    def can_write_eof(self) -> bool:
        return False

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "socket" and self._frozen:  # a caller could write to the socket and bypass the freeze
            return default
        return self._transport.get_extra_info(name, default)

    def get_write_buffer_size(self) -> int:
        return self._waiting_bytes + self._transport.get_write_buffer_size()

    def get_write_buffer_limits(self) -> tuple[int, int]:
        return self._transport.get_write_buffer_limits()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._transport.set_write_buffer_limits(high, low)

    def get_protocol(self) -> asyncio.BaseProtocol:
        return self.protocol

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self.protocol = cast("asyncio.Protocol | asyncio.BufferedProtocol", protocol)


# --- partitions -------------------------------------------------------------------------------------------------------
# Checks the arguments for a network partition of a test cluster. Pure functions.


def check_node(number: object, nodes: Collection[int]) -> int:
    """Check that a node exists, and return its number. Raises ConfigError."""
    if type(number) is not int or number not in nodes:
        raise ConfigError(f"there is no node {number!r:.100}.", hint=f"There are {', '.join(map(str, nodes))}.")
    return number


def sides_to_cut(sides: Sequence[object], nodes: Collection[int]) -> list[set[int]]:
    """Return a network partition's disjoint sides. A single side is cut off from the rest. Raises ConfigError."""
    groups = [_group(side, nodes) for side in sides]
    if len(groups) == 1:
        groups.append(set(nodes) - groups[0])
    if len(groups) < 2 or not all(groups):
        hint = "Give a set of some nodes, or several sets: partition({1}), partition({1}, {2, 3})."
        raise ConfigError("the partition needs two sides with nodes.", hint=hint)
    if twice := {node for one, other in combinations(groups, 2) for node in one & other}:
        raise ConfigError(f"node {min(twice)} is on two sides.", hint="Name each node only once.")
    return groups


def _group(side: object, nodes: Collection[int]) -> set[int]:
    if not isinstance(side, set | frozenset | list | tuple):
        raise ConfigError(f"{side!r:.100} is not a set of nodes.", hint="Give sets: partition({1}, {2, 3}).")
    return {check_node(number, nodes) for number in side}
