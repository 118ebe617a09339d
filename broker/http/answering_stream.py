"""A stream on which another broker asks questions. They are answered at the same time, each as soon as possible."""

import asyncio
import contextlib
from abc import ABC, abstractmethod
from collections.abc import Coroutine
from typing import Any, Generic, TypeVar

import msgspec
import structlog

from ottla.log.model import BrokerId
from ottla.raft.consensus.transport import BAD_FRAME
from ottla.wire.frames import CloseCode, Payload
from ottla.wire.stream import StreamEnded, WebSocketStream

log = structlog.get_logger(__name__)

AskT = TypeVar("AskT")


class NotAllowed(Exception):
    """The other broker may not send this message."""


class RpcServerStream(ABC, Generic[AskT]):
    """Answers until the other broker disconnects, sends a message that is not allowed, or reads no answers."""

    purpose: str
    """Names the stream in the log."""
    questions_max: int
    """Most questions that are being answered at a time."""

    def __init__(self, stream: WebSocketStream, broker_id: BrokerId) -> None:
        self._stream = stream
        self._broker_id = broker_id
        self._tasks: set[asyncio.Task[None]] = set()
        self._over = asyncio.Event()
        self._refused = False

    @abstractmethod
    def _decode(self, message: Payload) -> tuple[int, AskT]:
        """Return a question with its number. Raises an error of msgspec."""

    @abstractmethod
    def _begin(self, number: int, ask: AskT) -> Coroutine[Any, Any, None] | None:
        """Answer a question now, or return the work that does so. Raises NotAllowed."""

    def _left(self) -> None:
        """Note that the other broker has disconnected."""

    async def run(self) -> None:
        """Serve the stream until it ends."""
        self._stream.deliver(self._take, self._over.set)
        try:
            await self._over.wait()
        finally:
            self._over.set()
            self._left()
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
            code, reason = (CloseCode.PROTOCOL_ERROR, BAD_FRAME) if self._refused else (CloseCode.OK, b"")
            await self._stream.close(code, reason)

    def _take(self, message: Payload) -> None:
        if self._over.is_set():
            return
        if len(self._tasks) >= self.questions_max or not self._stream.writable:
            self._over.set()
            return
        try:
            work = self._begin(*self._decode(message))
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError, NotAllowed) as error:
            log.warning(f"{self.purpose}.stream.refused", broker=self._broker_id, problem=str(error))
            self._refused = True
            self._over.set()
            return
        if work is not None:
            task = asyncio.create_task(work)
            self._tasks.add(task)
            task.add_done_callback(self._answered)

    def _answered(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error(f"{self.purpose}.request.failed", broker=self._broker_id, exc_info=error)
            self._over.set()  # the other broker asks again on another stream

    async def _send(self, answer: bytes) -> None:
        with contextlib.suppress(StreamEnded):
            await self._stream.send_bytes(answer)
