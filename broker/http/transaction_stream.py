"""One stream on which another broker asks about transactions."""

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from ottla.log.model import BrokerId
from ottla.wire.frames import Payload
from ottla.wire.stream import WebSocketStream

from ..control import transaction_messages as messages
from .answering_stream import RpcServerStream

HandleCoordinatorRequest = Callable[[messages.CoordinatorRequest], Awaitable[messages.CoordinatorResponse]]


class CoordinatorStream(RpcServerStream[messages.CoordinatorRequest]):
    """Answers the questions of one broker."""

    purpose = "transaction"
    questions_max = 10_000

    def __init__(self, stream: WebSocketStream, answer: HandleCoordinatorRequest, broker_id: BrokerId) -> None:
        super().__init__(stream, broker_id)
        self._answer = answer

    def _decode(self, message: Payload) -> tuple[int, messages.CoordinatorRequest]:
        return messages.decode_ask(message)

    def _begin(self, number: int, ask: messages.CoordinatorRequest) -> Coroutine[Any, Any, None]:
        return self._reply(number, ask)

    async def _reply(self, number: int, ask: messages.CoordinatorRequest) -> None:
        await self._send(messages.encode(number, await self._answer(ask)))
