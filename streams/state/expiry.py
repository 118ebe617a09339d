"""Expiry of state: an entry of a store with a ttl lives for so long after its last write, in event time.

A record at or after that time does not see the entry, wherever the watermark is. So results do not depend on when the
entry is deleted, which happens once the watermark has passed.

The write times are in a store of their own. The values keep their bytes, so a release can add or change a ttl.
"""

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from typing import Any

from ..rows import Rows
from ..runtime.watermarks import NEVER
from ..steps.step import Step, TaskContext
from .store import Store, StoreSpec

WRITE_TIMES = "-ttl"
"""Ends the name of the store with the write times of another store."""
PREFIX = b"k"
"""Begins its keys, so that none is that of the task's event times."""


class Expiry:
    """The write times of one store, by encoded key."""

    def __init__(self, store: Store[Any, Any], times: Store[bytes, int]) -> None:
        self._store = store
        self._times = times
        self._ttl_ms = store.spec.ttl_ms
        self._journal = store.journal
        # Invariant: each key with a write time is in the heap with its time in _queued, which is not later.
        self._queued = {key[len(PREFIX) :]: time_ms for key, time_ms in times.items()}
        self._heap = [(time_ms, place) for place, time_ms in self._queued.items()]
        heapify(self._heap)
        self._undated = [place for place in store.places() if place not in self._queued]  # from before the ttl
        self.on_removed: Callable[[Any, Any, int], None] | None = None  # gets the key, the value and the expiry time

    def hides(self, place: bytes) -> bool:
        """Return whether an entry has expired for the present record."""
        written_ms = self._times.get(PREFIX + place)
        return written_ms is not None and written_ms + self._ttl_ms <= self._journal.time_ms

    def count_hidden(self) -> int:
        """Return how many entries have expired for the present record, but are not deleted yet."""
        heap, until_ms = self._heap, self._journal.time_ms - self._ttl_ms
        hidden, waiting = set(), [0]
        while waiting:
            if (index := waiting.pop()) < len(heap) and heap[index][0] <= until_ms:
                waiting += 2 * index + 1, 2 * index + 2
                if self.hides(heap[index][1]):
                    hidden.add(heap[index][1])
        return len(hidden)

    def touch(self, place: bytes) -> None:
        """Note that the present record has written an entry. A record out of order does not shorten its life."""
        self._date(place, max(self._journal.time_ms, self._times.get(PREFIX + place, NEVER)))

    def _date(self, place: bytes, time_ms: int) -> None:
        self._times[PREFIX + place] = time_ms
        if place not in self._queued or time_ms < self._queued[place]:
            self._queued[place] = time_ms
            heappush(self._heap, (time_ms, place))

    def move(self, old: bytes, new: bytes) -> None:
        """Note that an entry has another key now."""
        self._date(new, self._times.get(PREFIX + old, self._journal.time_ms))

    def forget(self, place: bytes) -> None:
        """Note that an entry was deleted."""
        self._times.pop(PREFIX + place, None)

    @property
    def due_time_ms(self) -> int | None:
        """No entry expires before this event time. None if there is no entry."""
        return self._heap[0][0] + self._ttl_ms if self._heap else None

    def next_due_ms(self, time_ms: int) -> int:
        due_ms, first_new_ms = self.due_time_ms, time_ms + self._ttl_ms
        return max(time_ms + 1, first_new_ms if due_ms is None else min(due_ms, first_new_ms))

    def expire(self, watermark_ms: int) -> None:
        """Delete the entries that have expired at a watermark, in the order of their times and encoded keys."""
        if watermark_ms == NEVER:
            return
        while self._undated:
            place = self._undated.pop()
            if PREFIX + place not in self._times and self._store.stored(place) is not None:
                self._date(place, watermark_ms)
        while self._heap and self._heap[0][0] + self._ttl_ms <= watermark_ms:
            queued_ms, place = heappop(self._heap)
            if self._queued.get(place) != queued_ms:
                continue
            del self._queued[place]
            written_ms = self._times.get(PREFIX + place)
            if written_ms == queued_ms:
                self._remove(place, written_ms + self._ttl_ms)
            elif written_ms is not None:
                self._queued[place] = written_ms
                heappush(self._heap, (written_ms, place))

    def _remove(self, place: bytes, time_ms: int) -> None:
        value = None if self.on_removed is None else self._store.stored(place)
        self._store.remove(place)
        if self.on_removed is not None and value is not None:
            self.on_removed(self._store.spec.read_key(place), value, time_ms)


class ExpiryStep(Step):
    """Deletes the entries of a store that have expired. It follows the watermarks of all steps that use the store."""

    store_access = "change"
    changes_values = False
    is_undoable = is_repeatable = True

    def __init__(self, name: str, parts: TaskContext, spec: StoreSpec) -> None:
        super().__init__(name, parts)
        expiry = parts.store(spec).expiry
        assert expiry is not None
        self._expiry = expiry

    def feed(self, rows: Rows) -> None: ...

    def next_due_ms(self, time_ms: int) -> int:
        return self._expiry.next_due_ms(time_ms)

    def on_time(self) -> None:
        self._expiry.expire(self.time_ms)
