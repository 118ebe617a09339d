"""The batches that a consumer has fetched, until the application no longer needs them.

A batch is in one of four places:

    place     holds                                                 limit
    queue     what ``pop`` returns, the oldest first                ``buffered_bytes``, by the fetcher
    deferred  the batches of partitions that a handler of a         ``partition_bytes`` for each, so that slow
              concurrent ``run`` has                                partitions leave the queue to the others
    paused    the batches of paused partitions                      ``paused_bytes``, by the fetcher
    taken     batches that were read, but whose records may still   ``taken_bytes_max`` for each read
              be unfinished

Invariant: A partition's taken batches, followed by its others, cover a range of offsets without a gap, which ends at
its ``fetch_offset``. So ``requeue`` can continue anywhere in that range without a fetch.
"""

import asyncio
from collections import deque
from collections.abc import Collection, Iterable, Mapping
from itertools import count, islice
from operator import attrgetter

from ottla.log.model import Offset, TopicPartition

from .options import FetchedBatch, FetchFailure, PartitionState

PrefetchItem = FetchedBatch | FetchFailure
_ORDER = attrgetter("order")


class FetchBuffer:
    """A queue of batches and errors. ``changed`` is set when an item is added."""

    def __init__(self, taken_bytes_max: int) -> None:
        self._items: deque[PrefetchItem] = deque()
        self._deferred: dict[TopicPartition, deque[PrefetchItem]] = {}
        self._paused: dict[PartitionState, list[PrefetchItem]] = {}
        self._taken: dict[PartitionState, list[FetchedBatch]] = {}
        self.taken_bytes = 0  # since the last release
        self._last_taken: FetchedBatch | None = None  # set only if there are others to release
        self.taken_bytes_max = taken_bytes_max
        self.is_collecting = False  # while it is, taking a batch does not finish the earlier ones
        self.next_order = count().__next__
        self.changed = asyncio.Event()
        self.buffered_bytes = 0
        self.paused_bytes = 0

    def add(self, item: PrefetchItem) -> None:
        partition = item.partition
        if (partition.paused or partition.held) and (isinstance(item, FetchedBatch) or partition in self._paused):
            self._paused.setdefault(partition, []).append(item)
            self.paused_bytes += _size(item)
            partition.buffered_bytes += _size(item)
        else:
            self._items.append(item)
            self._count(item, 1)
            self.changed.set()

    def add_failure(self, partition: PartitionState) -> None:
        assert partition.failure is not None
        self.add(FetchFailure(partition, partition.generation, partition.failure, self.next_order()))

    # --- reading -----------------------------------------------------------------------------------------------------

    def pop(self) -> PrefetchItem | None:
        """Remove and return the next item, or None. Stale items, fetched before a seek, are dropped."""
        if not self.is_collecting:
            self._release()
        while self._items:
            item = self._items.popleft()
            if self._deferred and (deferred := self._deferred.get(item.partition.key)) is not None:
                deferred.append(item)
                self.buffered_bytes -= _size(item)
                continue
            size = self._count(item, -1)
            if item.generation == item.partition.generation:
                if isinstance(item, FetchedBatch):
                    self._take(item, size)
                return item
        return None

    def peek(self) -> PrefetchItem | None:
        """Return the item that ``pop`` would return if no partition were deferred, without removing it."""
        return next((item for item in self._items if item.generation == item.partition.generation), None)

    def pop_of(self, partition: PartitionState, overtakes: int = 0) -> FetchedBatch | None:
        """Remove and return a partition's next batch, if at most ``overtakes`` batches and no error are before it."""
        items = self._items
        while items and items[0].generation != items[0].partition.generation:
            self._count(items.popleft(), -1)
        for index, item in enumerate(islice(items, overtakes + 1) if partition.buffered_bytes else ()):
            if isinstance(item, FetchFailure):
                break
            if item.partition is partition and item.generation == partition.generation:
                del items[index]
                self._take(item, self._count(item, -1))
                return item
        return None

    async def wait(self) -> None:
        """Wait until ``changed`` is set, by a new item or by a change that the reader must notice."""
        self.changed.clear()
        await self.changed.wait()

    # --- taken batches -----------------------------------------------------------------------------------------------

    def _take(self, item: FetchedBatch, size: int) -> None:
        if self.taken_bytes > self.taken_bytes_max:
            self._taken.pop(item.partition, None)
            self._release()
        self._last_taken = item if self._taken else None
        self._taken.setdefault(item.partition, []).append(item)
        self.taken_bytes += size

    def release_finished(self) -> None:
        """Free the taken batches, since their records are finished. The last one stays, which may have more."""
        if (last := self._last_taken) is not None:
            newest = self._taken.get(last.partition, [])[-1:]
            self._release()
            self._taken.setdefault(last.partition, newest)
        self.taken_bytes = 0

    def _release(self) -> None:
        self.taken_bytes, self._last_taken = 0, None
        if self._deferred:
            self._taken = {each: taken for each, taken in self._taken.items() if each.key in self._deferred}
        else:
            self._taken.clear()

    def requeue(self, offsets: Mapping[PartitionState, Offset], *, is_last: bool) -> set[PartitionState]:
        """Let each partition's queue begin with the batch of its offset. ``is_last`` puts it behind the others.

        Returns the partitions for which that batch is gone. They have no batches afterwards.
        """
        missing = set()
        for partition, items in self.remove(offsets).items():
            offset, end = offsets[partition], partition.fetch_offset
            if end is None or partition.failure is not None or not (items[0].start if items else end) <= offset <= end:
                missing.add(partition)
                continue
            for item in items:
                if item.batch.next_offset > offset:
                    self.add(item._replace(order=self.next_order()) if is_last else item)
                elif item.start < (partition.position or 0):
                    self._taken.setdefault(partition, []).append(item)
                else:  # a seek skips it
                    self._taken.pop(partition, None)
        if not is_last and not all(partition.is_suspended for partition in offsets):
            self._sort()
        return missing

    # --- deferred and paused partitions ------------------------------------------------------------------------------

    def defer(self, key: TopicPartition) -> None:
        """Hold back this partition's items from ``pop`` until ``end_deferral``."""
        self._deferred[key] = deque()

    def is_deferred(self, key: TopicPartition) -> bool:
        return key in self._deferred

    def has_others(self) -> bool:
        """Return whether ``pop`` would return an item, that is, one of a partition that is not deferred."""
        return any(
            item.generation == item.partition.generation and item.partition.key not in self._deferred
            for item in self._items
        )

    def end_deferral(self, key: TopicPartition) -> None:
        """Undo ``defer``. The partition's deferred items go to the front of the queue, since they arrived first."""
        self._restore(self._deferred.pop(key))
        self.changed.set()

    def _restore(self, deferred: deque[PrefetchItem]) -> None:
        self.buffered_bytes += sum(map(_size, deferred))
        self._items.extendleft(reversed(deferred))
        deferred.clear()

    def resume(self, partitions: Iterable[PartitionState]) -> None:
        """Return the items of paused partitions to their places in the queue, so that pauses starve no partition."""
        if items := [item for partition in partitions for item in self._unpause(partition)]:
            for item in items:
                self.add(item)
            self._sort()

    def _unpause(self, partition: PartitionState) -> list[PrefetchItem]:
        items = self._paused.pop(partition, [])
        size = sum(map(_size, items))
        self.paused_bytes -= size
        partition.buffered_bytes -= size
        return items

    def paused_with_several(self) -> list[PartitionState]:
        """Return the paused partitions that have more than one batch, the largest first."""
        several = [partition for partition, items in self._paused.items() if len(items) > 1]
        return sorted(several, key=attrgetter("buffered_bytes"), reverse=True)

    def _sort(self) -> None:
        self._items = deque(sorted(self._items, key=_ORDER))

    # --- removal -----------------------------------------------------------------------------------------------------

    def remove(self, partitions: Collection[PartitionState]) -> dict[PartitionState, list[FetchedBatch]]:
        """Remove all items of these partitions, and return each one's valid batches in the order of their offsets."""
        found = {each: [*self._taken.pop(each, ()), *self._unpause(each)] for each in dict.fromkeys(partitions)}
        for partition in found:
            if deferred := self._deferred.get(partition.key):
                self._restore(deferred)
        kept: deque[PrefetchItem] = deque()
        for item in self._items:
            if item.partition in found:
                found[item.partition].append(item)
                self._count(item, -1)
            else:
                kept.append(item)
        self._items = kept
        return {
            each: [item for item in items if isinstance(item, FetchedBatch) and item.generation == each.generation]
            for each, items in found.items()
        }

    def clear(self) -> None:
        for deferred in self._deferred.values():
            self._restore(deferred)
        self.remove([*self._taken, *self._paused, *(item.partition for item in self._items)])
        self._release()
        self.changed.set()

    def _count(self, item: PrefetchItem, sign: int) -> int:
        size = item.batch.size_bytes if isinstance(item, FetchedBatch) else 0
        item.partition.buffered_bytes += sign * size
        self.buffered_bytes += sign * size
        return size


def _size(item: PrefetchItem) -> int:
    return item.batch.size_bytes if isinstance(item, FetchedBatch) else 0
