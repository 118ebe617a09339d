"""Produce requests that wait until the high watermark passes them. No callbacks are called from here.

The caller takes released requests out of the queue first. It answers them once its own state is consistent.
"""

from collections import deque
from typing import Generic, TypeVar

from ottla.log.model import Offset

Waiter = TypeVar("Waiter")


class ProducePurgatory(Generic[Waiter]):
    """Requests that wait for an offset, in the order of these offsets."""

    def __init__(self) -> None:
        self._waiting: deque[tuple[Offset, Waiter]] = deque()

    def __len__(self) -> int:
        """Return the number of waiting requests."""
        return len(self._waiting)

    def add(self, required: Offset, waiter: Waiter) -> None:
        """Add a request that is released when the high watermark reaches ``required``."""
        if not self._waiting or required >= self._waiting[-1][0]:
            self._waiting.append((required, waiter))
            return
        # A retried batch waits for its original offset, which is before the end of the queue.
        at = next(i for i, (offset, _) in enumerate(self._waiting) if offset > required)
        self._waiting.insert(at, (required, waiter))

    def release(self, high_watermark: Offset) -> list[Waiter]:
        """Remove and return all requests that the high watermark has reached."""
        released: list[Waiter] = []
        while self._waiting and self._waiting[0][0] <= high_watermark:
            released.append(self._waiting.popleft()[1])
        return released

    def discard(self, waiter: Waiter) -> None:
        """Remove a request that gave up waiting."""
        self._waiting = deque(entry for entry in self._waiting if entry[1] is not waiter)

    def drain(self) -> list[Waiter]:
        """Remove and return all requests, because the partition's leader changed."""
        released = [waiter for _, waiter in self._waiting]
        self._waiting.clear()
        return released
