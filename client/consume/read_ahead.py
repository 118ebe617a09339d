"""The buffer of fetched batches that a consumer has not read yet."""

import asyncio
from collections import deque
from collections.abc import Collection

from .options import FetchedBatch, FetchFailure, PartitionState

PrefetchItem = FetchedBatch | FetchFailure


class FetchBuffer:
    """A queue of batches and errors in the order of their arrival. ``news`` is set when an item is added."""

    def __init__(self) -> None:
        self._items: deque[PrefetchItem] = deque()
        self.news = asyncio.Event()
        self.buffered_bytes = 0

    def add(self, item: PrefetchItem) -> None:
        """Append a batch or an error, and wake the reader."""
        self._items.append(item)
        self._count(item, 1)
        self.news.set()

    def pop(self) -> PrefetchItem | None:
        """Remove and return the next item, or None. Items of an older generation are skipped."""
        while self._items:
            item = self._items.popleft()
            self._count(item, -1)
            if item.generation == item.partition.generation:
                return item
        return None

    def peek(self) -> PrefetchItem | None:
        """Return the item that ``pop`` would return."""
        return next((item for item in self._items if item.generation == item.partition.generation), None)

    def pop_of(self, partition: PartitionState) -> FetchedBatch | None:
        """Remove and return the next item if it is a batch of this partition, or return None."""
        while self._items:
            item = self._items[0]
            if item.generation == item.partition.generation:
                if item.partition is not partition or isinstance(item, FetchFailure):
                    return None
                self._items.popleft()
                self._count(item, -1)
                return item
            self._count(self._items.popleft(), -1)
        return None

    def discard(self, partitions: Collection[PartitionState]) -> None:
        """Drop all items of these partitions."""
        kept: deque[PrefetchItem] = deque()
        for item in self._items:
            if item.partition in partitions:
                self._count(item, -1)
            else:
                kept.append(item)
        self._items = kept

    def clear(self) -> None:
        """Drop all items, and wake the reader."""
        while self._items:
            self._count(self._items.popleft(), -1)
        self.news.set()

    async def wait(self) -> None:
        """Wait until ``news`` is set, by a new item or by a change that the reader must notice."""
        self.news.clear()
        await self.news.wait()

    def _count(self, item: PrefetchItem, sign: int) -> None:
        if isinstance(item, FetchedBatch):
            item.partition.buffered_bytes += sign * item.batch.size_bytes
            self.buffered_bytes += sign * item.batch.size_bytes
