"""The nodes' views of the cluster, over the SDK's own stream and /health/ready. Each answer has a time limit."""

import asyncio
import contextlib
from collections.abc import Iterable

import aiohttp

from ottla.client.cluster.connection import Connection
from ottla.client.errors import OttlaError
from ottla.common.randomness import SystemRandomSource
from ottla.protocol.metadata import MetadataRequest, MetadataResponse

ANSWER_S_MAX = 1.0


class View:
    """Asks nodes for their views, as an async context manager. Addresses are ``host:port``."""

    def __init__(self) -> None:
        self._session: aiohttp.ClientSession | None = None
        self._connections: dict[str, Connection] = {}

    async def __aenter__(self) -> "View":
        self._session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0), trust_env=False)
        return self

    async def __aexit__(self, *exception: object) -> None:
        for connection in self._connections.values():
            await connection.close()
        assert self._session is not None
        await self._session.close()

    async def ready(self, address: str, probe: str = "ready") -> bool:
        """Return whether that node serves clients, or with the probe "live", whether it has begun to run."""
        assert self._session is not None
        try:
            timeout = aiohttp.ClientTimeout(total=ANSWER_S_MAX)
            async with self._session.get(f"http://{address}/health/{probe}", timeout=timeout) as response:
                return response.status == 200
        except aiohttp.ClientError, OSError, TimeoutError:
            return False

    async def metadata(self, address: str, *, current: bool = False) -> MetadataResponse | None:
        """Return all topics and brokers in that node's view, or None without an answer.

        ``current`` needs the quorum.
        """
        with contextlib.suppress(OttlaError, TimeoutError):
            async with asyncio.timeout(ANSWER_S_MAX):
                connection = await self._connected(address)
                response = await connection.request(MetadataRequest(None, current=current), timeout_s=ANSWER_S_MAX)
            if isinstance(response.message, MetadataResponse):
                return response.message
        return None

    async def newest(self, addresses: Iterable[str]) -> MetadataResponse | None:
        """Return the newest of all answers that come in time."""
        reported = await asyncio.gather(*(self.metadata(address) for address in addresses))
        known = [response for response in reported if response is not None]
        return max(known, key=lambda response: (response.quorum_term, response.metadata_index), default=None)

    async def _connected(self, address: str) -> Connection:
        connection = self._connections.get(address)
        if connection is None or not connection.usable:
            assert self._session is not None
            host, _, port = address.rpartition(":")
            connection = self._connections[address] = await Connection.open(
                self._session, host, int(port), SystemRandomSource()
            )
        return connection


def trouble(response: MetadataResponse) -> str | None:
    """Return a partition without a leader, or with a replica out of sync, or None if there is no such."""
    for topic in response.topics:
        for partition in topic.partitions:
            where = f"{topic.name}-{partition.partition}"
            if partition.leader is None:
                return f"{where} has no leader"
            if set(partition.isr) != set(partition.replicas):
                return f"{where} has ISR {sorted(partition.isr)} of {sorted(partition.replicas)}"
    return None
