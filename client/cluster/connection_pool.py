"""A client's pool of connections to the cluster's nodes."""

import asyncio
import logging
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Literal

import aiohttp

from ottla.log.environment.clock import Clock
from ottla.log.environment.randomness import RandomSource
from ottla.protocol.addresses import Address

from ..errors import ConnectFailed
from .connection import Connection, ConnectionLost, Dial
from .login import Login
from .tls import scheme_of

log = logging.getLogger("ottla.client")

FAILURE_REMEMBERED_S = 10.0
"""For this long after a failure, a node is tried only after all others."""

ConnectionPurpose = Literal["main", "fetch"]


class ConnectionPool:
    """The connection pool. It has one connection per address and purpose, and reopens lost ones on demand.

    ``on_open`` is called whenever a connection was opened. ``login`` and ``dial`` are as in ``Connection.open``. With
    ``tls``, all connections use TLS.
    """

    def __init__(
        self,
        clock: Clock,
        rng: RandomSource,
        on_open: Callable[[], None] = lambda: None,
        login: Login | None = None,
        dial: Dial | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self._tls = tls
        self._login = login
        self._dial = dial
        self._clock = clock
        self._on_open = on_open
        self._rng = rng
        self._session: aiohttp.ClientSession | None = None
        self._connections: dict[tuple[Address, ConnectionPurpose], Connection] = {}
        self._opening: dict[tuple[Address, ConnectionPurpose], asyncio.Task[Connection]] = {}
        self._closing: set[asyncio.Task[None]] = set()
        self._failed_s: dict[Address, float] = {}
        self._closed = False

    def is_open(self, address: Address) -> bool:
        """Return whether a ``main`` connection to this node is open."""
        connection = self._connections.get((address, "main"))
        return connection is not None and connection.usable

    def failed(self, address: Address) -> None:
        """Remember for FAILURE_REMEMBERED_S that the node did not respond."""
        self._failed_s[address] = self._clock.monotonic()

    def failed_lately(self, address: Address) -> bool:
        """Return whether the node failed within the last FAILURE_REMEMBERED_S."""
        failed_s = self._failed_s.get(address)
        return failed_s is not None and self._clock.monotonic() - failed_s < FAILURE_REMEMBERED_S

    async def connect(self, address: Address, purpose: ConnectionPurpose) -> Connection:
        """Return the connection, opened if necessary. Concurrent calls share one attempt. Raises ConnectionLost."""
        key = (address, purpose)
        connection = self._connections.get(key)
        if connection is not None and connection.usable:
            return connection
        if self._closed:
            raise ConnectionLost("the client is closed.")
        task = self._opening.get(key)
        if task is None:
            task = asyncio.create_task(self._open(key), name=f"open-{address}")
            self._opening[key] = task
            task.add_done_callback(retrieve)
            task.add_done_callback(lambda _: self._opening.pop(key, None))
        return await asyncio.shield(task)

    async def _open(self, key: tuple[Address, ConnectionPurpose]) -> Connection:
        address, _ = key
        if self._session is None:
            connector = aiohttp.TCPConnector(limit=0, ssl=True if self._tls is None else self._tls)
            self._session = aiohttp.ClientSession(connector=connector, trust_env=False)
        old = self._connections.pop(key, None)
        if old is not None:
            await old.close()
        try:
            connection = await Connection.open(
                self._session, *address, self._rng, self._login, self._dial, scheme_of(self._tls)
            )
        except ConnectionLost:
            self.failed(address)
            raise
        self._failed_s.pop(address, None)
        self._connections[key] = connection
        self._on_open()
        return connection

    async def authorization(self, address: Address) -> dict[str, str]:
        """Return the headers with which plain HTTP requests to a node log in as this client does."""
        if self._login is None:
            return {}
        assert self._session is not None
        return {"Authorization": f"Bearer {await self._login.token(self._session, address, self._rng)}"}

    async def move(self, old: Address, new: Address) -> None:
        """Open the ``main`` connection to another node, and then close the one to ``old`` if no request waits there."""
        with suppress(ConnectionLost):
            await self.connect(new, "main")
            connection = self._connections.get((old, "main"))
            if connection is not None and connection.idle:
                self.drop(connection)

    def drop(self, connection: Connection) -> None:
        """Close a connection. Its open requests fail with ConnectionLost."""
        for key, held in list(self._connections.items()):
            if held is connection:
                del self._connections[key]
                task = asyncio.create_task(connection.close())
                self._closing.add(task)
                task.add_done_callback(self._closing.discard)

    async def close(self) -> None:
        """Close all connections, or abort them if this call is cancelled. Idempotent."""
        self._closed = True
        opening = list(self._opening.values())
        for task in opening:
            task.cancel()
        try:
            await asyncio.gather(*opening, *self._closing, return_exceptions=True)
            await asyncio.gather(*(each.close() for each in self._connections.values()), return_exceptions=True)
        except asyncio.CancelledError:
            for connection in self._connections.values():
                connection.abort()
            raise
        finally:
            self._connections = {}
            session, self._session = self._session, None
            if session is not None:
                await session.close()


def retrieve(task: "asyncio.Task[Any]") -> None:
    """Mark a shared task's error as retrieved. All who await the task see the error, unless they were cancelled."""
    if not task.cancelled():
        task.exception()


# --- outages ----------------------------------------------------------------------------------------------------------
# Logs when no node is reachable, and when one is again. Producers and consumers retry silently.

TIMEOUT_S = 2.0
"""An outage is logged once attempts have failed for this long. A restart or failover is shorter."""


class Outage:
    """The present outage of a client's cluster, if there is one."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._since_s: float | None = None
        self._logged = False

    def goes_on(self, error: ConnectFailed) -> None:
        """Note that no node responded. A single failure is not logged, because its caller may raise it."""
        now_s = self._clock.monotonic()
        if self._since_s is None:
            self._since_s = now_s
        elif not self._logged and now_s - self._since_s >= TIMEOUT_S:
            self._logged = True
            log.warning("%s: %s The client keeps trying.", error.code, error.args[0])

    def is_over(self) -> None:
        """Note that a node responded."""
        if self._logged and self._since_s is not None:
            log.warning("The cluster answers again, after %.0f s.", self._clock.monotonic() - self._since_s)
        self._since_s, self._logged = None, False
