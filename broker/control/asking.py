"""A stream to another node for questions and answers. Questions are numbered, and their answers come in any order."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Generic, TypeVar

import msgspec

from ottla.wire.deadlines import Deadlines
from ottla.wire.frames import Payload
from ottla.wire.stream import StreamEnded, WebSocketStream

from .controller_channel import LinkLost

AskT = TypeVar("AskT")
AnswerT = TypeVar("AnswerT")

ANSWER_TIMEOUT_S = 6.0
"""A stream without an answer for this long is given up. This is longer than a proposal may take."""


class RpcChannel(Generic[AskT, AnswerT]):
    """The asking side of a stream.

    ``encode`` and ``decode`` are the codec of its messages, and ``other`` names the other side in errors.
    """

    def __init__(
        self,
        stream: WebSocketStream,
        encode: Callable[[int, AskT], bytes],
        decode: Callable[[bytes | bytearray], tuple[int, AnswerT]],
        other: str,
    ) -> None:
        self._stream = stream
        self._loop = asyncio.get_running_loop()
        self._encode = encode
        self._decode = decode
        self._other = other
        self._waiting: dict[int, asyncio.Future[AnswerT]] = {}
        self._number = 0
        self._deadlines = Deadlines()
        self.closed = False
        stream.deliver(self._take, self._ended)

    async def ask(self, question: AskT) -> AnswerT:
        """Send a question and return its answer. Raises LinkLost."""
        self._number += 1
        number = self._number
        future: asyncio.Future[AnswerT] = self._loop.create_future()
        self._waiting[number] = future
        deadline = self._deadlines.add(ANSWER_TIMEOUT_S, partial(_expire, future))
        try:
            self._stream.send(self._encode(number, question))
            return await future
        except (StreamEnded, TimeoutError) as error:
            raise LinkLost(f"{self._other} does not answer: {error or type(error).__name__}") from error
        finally:
            self._deadlines.discard(deadline)
            self._waiting.pop(number, None)

    def _take(self, frame: Payload) -> None:
        try:
            number, answer = self._decode(frame)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            self._stream.abort()
            return
        future = self._waiting.get(number)
        if future is not None and not future.done():
            future.set_result(answer)

    def _ended(self) -> None:
        self.closed = True
        for future in self._waiting.values():
            if not future.done():
                future.set_exception(LinkLost(f"the stream to {self._other} broke"))

    def close(self) -> None:
        """Fail the open questions with LinkLost, and close the stream."""
        self._ended()
        hang_up(self._stream)


def _expire(answer: asyncio.Future[Any]) -> None:
    if not answer.done():
        answer.set_exception(TimeoutError())


def hang_up(stream: WebSocketStream) -> None:
    """Close a stream in the background, without waiting for a peer that may be gone."""
    closing = asyncio.create_task(stream.close())
    closing.add_done_callback(lambda task: task.cancelled() or task.exception())
