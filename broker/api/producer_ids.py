"""The request InitProducerId. Producer ids come from blocks that the quorum allocates to each broker (KIP-730)."""

import asyncio

from ottla.broker.errors import ApiError
from ottla.log.model import ProducerEpoch, ProducerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.produce import InitProducerIdRequest, InitProducerIdResponse
from ottla.raft.metadata.commands import AllocateProducerIds
from ottla.raft.metadata.results import ProducerIdBlock

from ..control.controller_channel import ControllerChannel, ControllerUnavailable

BLOCK_SIZE = 1_000


class ProducerIdManager:
    """Gives every producer a unique id. The rest of a block is lost when the node restarts."""

    def __init__(self, channel: ControllerChannel, timeout_s: float) -> None:
        self._channel = channel
        self._timeout_s = timeout_s
        self._next = 0
        self._end = 0
        self._refill = asyncio.Lock()

    async def init_producer_id(self, request: InitProducerIdRequest) -> InitProducerIdResponse:
        """Return a new producer id with epoch 0. Raises ApiError if the quorum allocates no block in time."""
        try:
            async with asyncio.timeout(self._timeout_s), self._refill:  # the timeout includes the wait for the lock
                if self._next == self._end:
                    await self._allocate()
                self._next += 1
                return InitProducerIdResponse(ProducerId(self._next - 1), ProducerEpoch(0))
        except TimeoutError:
            raise ApiError(
                ErrorCode.REQUEST_TIMED_OUT, "the metadata quorum allocated no producer ids in time; try again"
            ) from None

    async def _allocate(self) -> None:
        try:
            result, _ = await self._channel.submit(AllocateProducerIds(BLOCK_SIZE), self._timeout_s)
        except ControllerUnavailable as error:
            raise ApiError(ErrorCode.REQUEST_TIMED_OUT, str(error)) from error
        if not isinstance(result, ProducerIdBlock):
            raise ApiError(ErrorCode.BROKER_NOT_AVAILABLE, f"the metadata quorum allocated no producer ids: {result}")
        self._next, self._end = result.start, result.start + result.count
