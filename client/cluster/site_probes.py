"""Finds out which cluster responds at an address, apart from the connections and the login that a client works with."""

import asyncio
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from typing import NamedTuple

from ottla.common.tasks import cancel_and_wait
from ottla.log.model import TopicId
from ottla.protocol.addresses import Address
from ottla.protocol.message import PIECE, pieces
from ottla.protocol.metadata import MetadataRequest, MetadataResponse
from ottla.protocol.mirrors import DescribeOriginsRequest, OriginsDescribed, TopicOrigin
from ottla.protocol.requests import Request
from ottla.protocol.sites import Site

from .connection import Connection, ConnectionLost, ConnectionPool

TIMEOUT_S = 2.5
OTHER_SITES_S = 1.0
"""Once a primary has responded, a new client waits this long for one with a higher term."""


def is_primary(site: Site) -> bool:
    """Whether programs may move to this cluster. A provisional primary may be a drill."""
    return site.role == "primary" and not site.is_provisional


def lineage_of(cluster: MetadataResponse) -> str:
    """Return the id that a primary and its standbys share."""
    return cluster.site.lineage or cluster.cluster_id


def addresses_of(cluster: MetadataResponse) -> list[Address]:
    """Return the addresses that a cluster's brokers advertise."""
    return [Address(broker.host, broker.port) for broker in cluster.brokers]


def preference(cluster: MetadataResponse) -> tuple[bool, bool, bool, int]:
    """Return the key by which a new client chooses among related clusters."""
    site = cluster.site
    return is_primary(site), site.role == "primary", site.role != "drill", site.term


async def ask[T](connection: Connection, request: Request, response_type: type[T]) -> T:
    """Send a request. Raises ConnectionLost, also if the node refuses it."""
    response = (await connection.request(request, timeout_s=TIMEOUT_S)).message
    if not isinstance(response, response_type):
        raise ConnectionLost(f"{connection.address}: {getattr(response, 'message', 'an unexpected response')}")
    return response


class SuccessorTopics(NamedTuple):
    """The metadata of some topics at a successor, and their origins by their ids there."""

    responses: list[MetadataResponse]
    origins: dict[TopicId, TopicOrigin | None]


class SiteProbes:
    """Each address has a pool with its own login, since a token is valid at one site, and a dead site delays logins."""

    def __init__(self, new_pool: Callable[[], ConnectionPool]) -> None:
        self._new_pool = new_pool
        self._pools: dict[Address, ConnectionPool] = {}

    def pool(self, address: Address) -> ConnectionPool:
        if address not in self._pools:
            self._pools[address] = self._new_pool()
        return self._pools[address]

    async def identify(self, address: Address) -> MetadataResponse:
        """Return the id, the role and the brokers of the cluster at an address. Raises ConnectionLost."""
        return await ask(await self.pool(address).connect(address, "main"), MetadataRequest(()), MetadataResponse)

    async def topics(self, address: Address, names: Collection[str]) -> SuccessorTopics:
        """Describe topics of the cluster at an address. Raises ConnectionLost."""
        connection, found = await self.pool(address).connect(address, "main"), SuccessorTopics([], {})
        for some in list(pieces(sorted(names), PIECE)) or [()]:
            response = await ask(connection, MetadataRequest(some, allow_auto_create=False), MetadataResponse)
            found.responses.append(response)
            if ids := tuple(topic.topic_id for topic in response.topics if topic.topic_id is not None):
                described = await ask(connection, DescribeOriginsRequest(ids), OriginsDescribed)
                found.origins.update(zip(ids, described.origins, strict=True))
        return found

    async def survey(self, addresses: Iterable[Address], found: dict[Address, MetadataResponse]) -> None:
        """Add the clusters at these addresses to ``found``. Other nodes of a cluster in it are not waited for."""
        time = asyncio.get_running_loop().time
        until_s: float | None = None

        def unknown(among: Iterable[Address]) -> list[Address]:
            known = {*found, *(address for each in found.values() for address in addresses_of(each))}
            return [address for address in dict.fromkeys(among) if address not in known]

        async def add(address: Address) -> None:
            with suppress(ConnectionLost):
                found[address] = await self.identify(address)

        tasks = {address: asyncio.create_task(add(address), name="probe-site") for address in unknown(addresses)}
        try:
            while waiting := [tasks[address] for address in unknown(tasks) if not tasks[address].done()]:
                if until_s is None and any(is_primary(each.site) for each in found.values()):
                    until_s = time() + OTHER_SITES_S
                left_s = None if until_s is None else max(0.0, until_s - time())
                if not (await asyncio.wait(waiting, timeout=left_s, return_when=asyncio.FIRST_COMPLETED))[0]:
                    return
        finally:
            await cancel_and_wait(*tasks.values())

    def disconnect(self) -> None:
        for pool in self._pools.values():
            pool.reset()

    async def close(self) -> None:
        if self._pools:
            await asyncio.gather(*(pool.close() for pool in self._pools.values()))
