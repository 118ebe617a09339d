"""Sliding windows: each record ends a window with the records of its key in the preceding period."""

from bisect import bisect_left, bisect_right, insort
from collections import defaultdict
from collections.abc import Iterable
from heapq import heappop, heappush
from itertools import count
from typing import Any

from ..runtime.watermarks import NEVER
from ..state.steps import merged
from ..steps.step import REACH, TaskContext
from .kinds import Sliding
from .step import ADDED, NO_VALUE, TOO_LATE, WindowKey, WindowResult, WindowSpec, WindowStep


class SlidingWindows(WindowStep):
    """Aggregates over sliding windows. It stores a partial aggregate for each key and record timestamp.

    The result for a timestamp merges the partial aggregates in the window that ends with it. The end of a window is its
    last record's timestamp plus one millisecond, since ends are exclusive.
    """

    def __init__(self, name: str, context: TaskContext, spec: WindowSpec, kind: Sliding) -> None:
        super().__init__(name, context, spec, kind)
        self._size_ms = kind.size_ms
        self._timestamps: defaultdict[bytes, list[int]] = defaultdict(list)  # by encoded key, in order
        self._due: list[tuple[int, bytes, int, int, Any]] = []  # a heap of when, encoded key, timestamp, number and key
        self._numbers = count()
        for time_ms, key in sorted(self._store, key=lambda timestamp: timestamp[0]):
            self._timestamps[self.order(key)].append(time_ms)
            self._wait_for(time_ms, key)
        kept_ms = context.times.get(REACH + self.time_key, self._size_ms)
        if kept_ms < self._size_ms and self.time_ms != NEVER:  # a release has made the windows longer
            self._lacks_records(self._closed_ms() - kept_ms - 1)

    def _save_time(self) -> None:
        super()._save_time()
        self._context.times[REACH + self.time_key] = self._size_ms + self._keep_ms

    def _windows_with(self, time_ms: int) -> tuple[int, int]:
        return time_ms, time_ms + self._size_ms

    def _closes_ms(self, timestamp_ms: int) -> int:
        return timestamp_ms + 1 + self._grace_ms

    def _wait_for(self, timestamp_ms: int, key: Any) -> None:
        """Schedule the closing of the window that ends with a timestamp, and the removal of that timestamp's state."""
        closes_ms, about = self._closes_ms(timestamp_ms), (self.order(key), timestamp_ms, next(self._numbers), key)
        if closes_ms > self.time_ms:
            heappush(self._due, (closes_ms, *about))
        heappush(self._due, (closes_ms + self._size_ms + self._keep_ms, *about))

    def _add(self, time_ms: int, key: Any, value: Any) -> int:
        if self._closes_ms(time_ms) <= self.time_ms:
            return TOO_LATE
        is_new = (time_ms, key) not in self._store
        state = self._fold.add(self._store.get((time_ms, key)), value)
        if state is None and value is None:
            return NO_VALUE
        self._store[time_ms, key] = state
        timestamps = self._timestamps[self.order(key)]
        if is_new:
            insort(timestamps, time_ms)
            self._wait_for(time_ms, key)
        for later in timestamps[bisect_left(timestamps, time_ms) : bisect_left(timestamps, time_ms + self._size_ms)]:
            self._changed((later, key), later)
        return ADDED

    def _result(self, window: WindowKey) -> WindowResult:
        timestamp_ms, key = window
        timestamps, begin_ms = self._timestamps[self.order(key)], timestamp_ms + 1 - self._size_ms
        inside = timestamps[bisect_left(timestamps, begin_ms) : bisect_right(timestamps, timestamp_ms)]
        state = merged(self._fold, [self._store[each, key] for each in inside])
        return WindowResult(key, self._fold.result(state), begin_ms, timestamp_ms + 1)

    def _open_windows(self) -> Iterable[tuple[WindowKey, int]]:
        return [(window, window[0]) for window in self._store if self._closes_ms(window[0]) > self.time_ms]

    @property
    def _next_end_ms(self) -> int | None:
        return self._due[0][0] - self._grace_ms if self._due else None

    def _close_due(self) -> bool:
        before = len(self._due)
        while self._due and self._due[0][0] <= self.time_ms:
            due_ms, encoded, timestamp_ms, _, key = heappop(self._due)
            if due_ms == self._closes_ms(timestamp_ms):
                self._close((timestamp_ms, key))
                continue
            del self._store[timestamp_ms, key]
            timestamps = self._timestamps[encoded]
            timestamps.remove(timestamp_ms)
            if not timestamps:
                del self._timestamps[encoded]
        return len(self._due) < before
