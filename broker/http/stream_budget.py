"""Limits the requests that a node is answering for one stream."""

import asyncio


class StreamBudget:
    """Counts the unanswered requests of one stream, and their bytes. ``full`` is true if the next one must wait."""

    def __init__(self, requests_max: int, bytes_max: int) -> None:
        self.full = False
        self._requests_left = requests_max
        self._bytes_left = bytes_max
        self._room = asyncio.Event()
        self._room.set()

    def take(self, size: int) -> None:
        """Count a request of ``size`` bytes, which is being answered."""
        self._requests_left -= 1
        self._bytes_left -= size
        if self._requests_left <= 0 or self._bytes_left <= 0:
            self.full = True
            self._room.clear()

    def give(self, size: int) -> None:
        """Stop counting a request of ``size`` bytes, which has been answered."""
        self._requests_left += 1
        self._bytes_left += size
        if self.full and self._requests_left > 0 and self._bytes_left > 0:
            self.full = False
            self._room.set()

    async def wait(self) -> None:
        """Wait until there is room for another request."""
        await self._room.wait()
