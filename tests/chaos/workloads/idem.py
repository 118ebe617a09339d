"""The queue's workload with lost acknowledgements. The SDK sends such batches again, and they must be stored once."""

import asyncio
from collections.abc import Sequence
from typing import Any
from unittest import mock

from ottla.client.cluster.connection import Connection, ConnectionLost, ReceivedResponse
from ottla.protocol.produce import ProduceRequest

from ..stage import Stage, rng
from .queue import QueueWorkload

LOST_SHARE = 0.2
"""The share of lost acknowledgements."""


class IdemWorkload(QueueWorkload):
    """The queue's workload with idempotent producers, which never get a share of their acknowledgements."""

    name = "idem"

    def __init__(self, stage: Stage) -> None:
        super().__init__(stage)
        self.lost = 0
        self._dice = rng(stage, "lost acknowledgements")
        self._patch: Any = None

    async def start(self) -> None:
        send, workload = Connection.send, self

        async def losing(
            connection: Connection, message: Any, batches: Sequence[Any] = ()
        ) -> "asyncio.Future[ReceivedResponse]":
            response = await send(connection, message, batches)
            if not isinstance(message, ProduceRequest) or workload._dice.random() >= LOST_SHARE:
                return response
            workload.lost += 1
            return _lose(response)

        self._patch = mock.patch.object(Connection, "send", losing)
        self._patch.start()
        await super().start()

    async def stop(self) -> None:
        try:
            await super().stop()
        finally:
            self._patch.stop()


def _lose(response: "asyncio.Future[ReceivedResponse]") -> "asyncio.Future[ReceivedResponse]":
    """Return a future that reports a lost stream when the answer comes."""
    instead: asyncio.Future[ReceivedResponse] = asyncio.get_running_loop().create_future()

    def came(future: "asyncio.Future[ReceivedResponse]") -> None:
        if not future.cancelled():
            future.exception()
        if not instead.done():
            instead.set_exception(ConnectionLost("the acknowledgement was lost."))

    response.add_done_callback(came)
    instead.add_done_callback(lambda lost: lost.cancelled() or lost.exception())  # nobody may wait for it any more
    return instead
