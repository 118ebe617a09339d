"""Waiting for acknowledgements, which make room in a producer's buffer."""

import asyncio
from collections.abc import Callable
from typing import TypeVar

from ..errors import BufferFull, DeliveryTimeout

T = TypeVar("T")


class DeliveryProgress:
    """Wakes everything that waits for batches to be resolved."""

    def __init__(self) -> None:
        self._news = asyncio.Event()
        self._turn = asyncio.Lock()

    def note(self) -> None:
        """Note that a batch is resolved."""
        self._news.set()

    async def wait(self) -> None:
        """Wait until a batch is resolved."""
        self._news.clear()
        await self._news.wait()

    async def when_room(self, send: "Callable[[], asyncio.Future[T]]", timeout_s: float) -> "asyncio.Future[T]":
        """Call ``send`` until it raises BufferFull no more, and return its result. Raises DeliveryTimeout."""
        try:
            async with asyncio.timeout(timeout_s), self._turn:  # in the order of the calls
                while True:
                    try:
                        return send()
                    except BufferFull:
                        await self.wait()
        except TimeoutError:
            raise DeliveryTimeout(
                f"the producer's buffer was full for {timeout_s:g} s; the record was never sent."
            ) from None
