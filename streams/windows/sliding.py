"""Sliding windows: each record ends a window with the records of its key in the preceding period."""

from bisect import bisect_left
from collections.abc import Iterable
from heapq import heappop, heappush
from typing import Any

from ..runtime.watermarks import NEVER
from ..steps.step import REACH, TaskContext
from .kinds import Sliding
from .panes import PanedWindows, Panes
from .step import ADDED, NO_VALUE, TOO_LATE, WindowKey, WindowResult, WindowSpec


class SlidingWindows(PanedWindows):
    """Aggregates over sliding windows. It stores a pane for each key and record timestamp.

    The result for a timestamp merges the panes in the window that ends with it. The end of a window is its last
    record's timestamp plus one millisecond, since ends are exclusive.
    """

    def __init__(self, name: str, context: TaskContext, spec: WindowSpec, kind: Sliding) -> None:
        super().__init__(name, context, spec, kind)
        self._size_ms, self.pane_ms = kind.size_ms, 1
        # Heaps of the timestamps and encoded keys of the panes whose own windows are open, and of the others.
        self._open: list[tuple[int, bytes]] = []
        self._closed: list[tuple[int, bytes]] = []
        self._changed_panes: dict[tuple[int, bytes], bool] = {}  # since the last save, with whether the store has them
        for time_ms, key in sorted(self._store, key=lambda pane: pane[0]):
            self._put_stored(time_ms, key)
        kept_ms = context.times.get(REACH + self.time_key, self._size_ms)
        if kept_ms < self._size_ms and self.time_ms != NEVER:  # a version has made the windows longer
            self._lacks_records(self._closed_ms() - kept_ms - 1)

    def _save_time(self) -> None:
        super()._save_time()
        self._context.times[REACH + self.time_key] = self._size_ms + self._keep_ms

    def _windows_with(self, time_ms: int) -> tuple[int, int]:
        return time_ms, time_ms + self._size_ms

    def _open_from_ms(self) -> int:
        return self.time_ms - self._grace_ms

    def _state_of(self, encoded: bytes, key: Any, time_ms: int, is_indexed: bool) -> Any:
        states = panes.states if (panes := self._panes.get(encoded)) is not None else {}
        if is_indexed and time_ms not in states:
            return None
        return states.get(time_ms) or self._store.get((time_ms, key))

    def _put_panes(self, encoded: bytes, panes: Panes, states: dict[int, Any]) -> None:
        for time_ms, state in states.items():
            if not (is_known := time_ms in panes.states):
                heappush(self._open, (time_ms, encoded))
            self._changed_panes.setdefault((time_ms, encoded), is_known)
            panes.put(time_ms, state)

    def save(self) -> None:
        for time_ms, encoded in self._changed_panes:
            panes = self._panes[encoded]
            self._store[time_ms, panes.key] = panes.states[time_ms]
        self._changed_panes, self._unsaved = {}, 0

    def _put_stored(self, time_ms: int, key: Any) -> Panes:
        """Note that the store has the state of a pane."""
        panes = self._panes.get(encoded := self.order(key)) or self._panes.setdefault(encoded, Panes(key))
        if time_ms not in panes.states:
            heappush(self._open if time_ms >= self._open_from_ms() else self._closed, (time_ms, encoded))
        panes.put(time_ms, None)
        return panes

    def _add(self, time_ms: int, key: Any, value: Any) -> int:
        if time_ms < self._open_from_ms():
            return TOO_LATE
        state = self._fold.add(self._store.get((time_ms, key)), value)
        if state is None and value is None:
            return NO_VALUE
        self._store[time_ms, key] = state
        times = self._put_stored(time_ms, key).times
        for later in times[bisect_left(times, time_ms) : bisect_left(times, time_ms + self._size_ms)]:
            self._changed((later, key), later)
        return ADDED

    def _result(self, window: WindowKey) -> WindowResult:
        end_ms, key, fold = window[0] + 1, window[1], self._fold
        assert fold.merge is not None
        state = self._panes[self.order(key)].between(end_ms - self._size_ms, end_ms, fold.merge, self._store.get)
        return WindowResult(key, fold.result(state), end_ms - self._size_ms, end_ms)

    def _open_windows(self) -> Iterable[tuple[WindowKey, int]]:
        return [((time_ms, self._panes[encoded].key), time_ms) for time_ms, encoded in self._open]

    @property
    def _next_end_ms(self) -> int | None:
        return self._open[0][0] + 1 if self._open else None

    def _close_due(self) -> bool:
        from_ms, was_due = self._open_from_ms(), False
        while self._open and self._open[0][0] < from_ms:
            time_ms, encoded = pane = heappop(self._open)
            self._close((time_ms, self._panes[encoded].key))
            heappush(self._closed, pane)
            was_due = True
        while self._closed and self._closed[0][0] < from_ms - self._size_ms - self._keep_ms:
            time_ms, encoded = pane = heappop(self._closed)
            panes, was_due = self._panes[encoded], True
            if self._changed_panes.pop(pane, True):
                del self._store[time_ms, panes.key]
            panes.drop_before(time_ms + 1)
            if not panes.times:
                del self._panes[encoded]
        return was_due
