"""The client for requests between brokers about transactions and share state. Local requests need no stream."""

import asyncio
from collections.abc import Awaitable, Callable

from ottla.log.model import BrokerId

from .controller_channel import LinkLost
from .coordinator_messages import CoordinatorRequest, CoordinatorResponse
from .node_streams import RpcChannel

CoordinatorChannel = RpcChannel[CoordinatorRequest, CoordinatorResponse]


class CoordinatorClient:
    """Sends coordinator requests to any broker.

    ``dial`` opens a link to another broker, and raises LinkLost. ``handle_local`` handles the requests to this broker.
    """

    def __init__(
        self,
        local: BrokerId,
        dial: Callable[[BrokerId], Awaitable[CoordinatorChannel]],
        handle_local: Callable[[CoordinatorRequest], Awaitable[CoordinatorResponse]],
    ) -> None:
        self._local = local
        self._dial = dial
        self._handle_local = handle_local
        self._links: dict[BrokerId, asyncio.Task[CoordinatorChannel]] = {}
        self._closed = False

    async def send(self, broker: BrokerId, request: CoordinatorRequest) -> CoordinatorResponse:
        """Return a broker's response. Raises LinkLost."""
        if broker == self._local:
            return await self._handle_local(request)
        link = await self._link(broker)
        try:
            return await link.call(request)
        except LinkLost:
            link.close()  # a stream that carries nothing may stay open for long
            raise

    async def _link(self, broker: BrokerId) -> CoordinatorChannel:
        if self._closed:
            raise LinkLost("this node is stopping")
        dialing = self._links.get(broker)
        if dialing is not None and dialing.done() and (dialing.exception() is not None or dialing.result().closed):
            dialing = None
        if dialing is None:
            dialing = self._links[broker] = asyncio.create_task(self._open(broker), name=f"coordinator-link-{broker}")
        return await asyncio.shield(dialing)

    async def _open(self, broker: BrokerId) -> CoordinatorChannel:
        return await self._dial(broker)

    async def close(self) -> None:
        """Close all links. Later requests to other brokers fail with LinkLost."""
        self._closed = True
        links, self._links = list(self._links.values()), {}
        for dialing in links:
            dialing.cancel()
        for found in await asyncio.gather(*links, return_exceptions=True):
            if isinstance(found, RpcChannel):
                found.close()
