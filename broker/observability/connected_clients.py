"""Lists the clients that are connected to this node. Only their requests are counted before somebody asks."""

import asyncio
from collections.abc import Callable, Iterable
from typing import NamedTuple

from ottla.log.environment.turns import in_turns
from ottla.protocol.addresses import Address
from ottla.protocol.clients import ConnectedClient, ListClientsResponse
from ottla.raft.metadata.security.quotas import CONSUME, PRODUCE, REQUESTS
from ottla.wire.traffic import traffic_of

from ..quota.meter import QuotaManager


class OpenConnection(NamedTuple):
    """A client's connection through ``port``: kafka, sdk or http. ``opened_s`` is the event loop's time.

    ``requests`` is the number of requests so far, or None if it was not counted.
    """

    port: str
    principal: str
    client_id: str
    software: str
    transport: asyncio.BaseTransport
    opened_s: float
    requests: int | None = None


class ConnectedClients:
    """``ports`` return the open connections of each listener."""

    def __init__(self, meter: QuotaManager, now_s: Callable[[], float]) -> None:
        self._meter = meter
        self._now_s = now_s
        self.ports: list[Callable[[], Iterable[OpenConnection]]] = []

    async def answer(self) -> ListClientsResponse:
        """Describe all connections."""
        found: list[ConnectedClient] = []
        async for part in in_turns([each for port in self.ports for each in port()]):
            found += map(self._describe, part)
        return ListClientsResponse(tuple(found))

    def _describe(self, connection: OpenConnection) -> ConnectedClient:
        peer, traffic = connection.transport.get_extra_info("peername"), traffic_of(connection.transport)
        return ConnectedClient(
            port=connection.port,
            principal=connection.principal,
            client_id=connection.client_id,
            software=connection.software,
            address=str(Address(*peer[:2])) if isinstance(peer, tuple) else "",
            open_s=max(0.0, asyncio.get_running_loop().time() - connection.opened_s),
            received_bytes=None if traffic is None else traffic.received,
            sent_bytes=None if traffic is None else traffic.sent,
            throttled_ms=round(1000 * self._over_quota_s(connection)),
            requests=connection.requests,
        )

    def _over_quota_s(self, connection: OpenConnection) -> float:
        if not self._meter.is_set:
            return 0.0
        user = connection.principal.removeprefix("User:")
        client_id = connection.client_id if connection.port == "kafka" else ""  # quotas see no other ids
        names = (PRODUCE, CONSUME, REQUESTS)
        return max(self._meter.use(name, user, client_id, 0, self._now_s()) for name in names)
