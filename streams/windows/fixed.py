"""Windows with fixed bounds or a fixed size: tumbling, hopping, calendar, deadline and count-based windows."""

from abc import abstractmethod
from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from heapq import heappop, heappush
from itertools import pairwise
from math import gcd
from typing import Any

from ..errors import LateRecord
from ..runtime.watermarks import NEVER
from ..steps.source import milliseconds
from ..steps.step import TaskContext
from .kinds import Calendar, CountedKind, FixedKind, Until
from .panes import PanedWindows, Panes
from .step import ADDED, NO_VALUE, TOO_LATE, WindowKey, WindowResult, WindowSpec, WindowStep


class _KnownEnds(WindowStep):
    """The base of windows whose end is known when they open. The end follows from the time in their store key."""

    def __init__(self, name: str, context: TaskContext, spec: WindowSpec, kind: FixedKind | Calendar | Until) -> None:
        super().__init__(name, context, spec, kind)
        self._open: dict[int, dict[bytes, Any]] = {}  # the keys of open windows, by time and encoded key
        self._ends: list[tuple[int, int]] = []  # a heap of the ends and these times
        for window in list(self._store):
            if self._is_closed(window[0]):
                self._remove_later(window, self._end_of(window[0]))
            else:
                self._note(*window)

    @abstractmethod
    def _end_of(self, time_ms: int) -> int:
        """Return a window's end, given the time in its store key: its start or its end, depending on the subclass."""

    def _is_closed(self, time_ms: int) -> bool:
        return self._end_of(time_ms) + self._grace_ms <= self.time_ms

    def _note(self, time_ms: int, key: Any, encoded: bytes | None = None) -> None:
        keys = self._open.get(time_ms)
        if keys is None:
            keys = self._open[time_ms] = {}
            heappush(self._ends, (self._end_of(time_ms), time_ms))
        keys[encoded or self.order(key)] = key

    @property
    def _next_end_ms(self) -> int | None:
        return self._ends[0][0] if self._ends else None

    def _close_due(self) -> bool:
        before = len(self._ends)
        while self._ends and self._ends[0][0] + self._grace_ms <= self.time_ms:
            end_ms, time_ms = heappop(self._ends)
            for encoded, key in sorted(self._open.pop(time_ms).items()):
                self._close((time_ms, key))
                self._finish((time_ms, key), encoded, end_ms)
        return len(self._ends) < before

    def _finish(self, window: WindowKey, encoded: bytes, end_ms: int) -> None:
        """Let go of a window that has just closed."""
        self._remove_later(window, end_ms)


class FixedWindows(_KnownEnds, PanedWindows):
    """Aggregates records in windows whose bounds are the same for all keys. The store maps (start, key) to the state.

    ``starts_of`` returns the starts of the windows that a time belongs to. The default is ``kind.starts_of``.
    """

    def __init__(
        self,
        name: str,
        context: TaskContext,
        spec: WindowSpec,
        kind: FixedKind | Calendar,
        starts_of: Callable[[int], Sequence[int]] | None = None,
    ) -> None:
        self._kind = kind
        self._starts_of = starts_of or kind.starts_of
        super().__init__(name, context, spec, kind)
        self._overlap = isinstance(kind, FixedKind) and kind.every_ms < kind.size_ms
        if isinstance(kind, FixedKind):
            self.pane_ms = gcd(kind.size_ms, kind.every_ms)

    def _end_of(self, time_ms: int) -> int:
        return self._kind.end_of(time_ms)

    def _windows_with(self, time_ms: int) -> tuple[int, int]:
        start_ms = max(self._starts_of(time_ms), default=time_ms)
        return start_ms, self._end_of(start_ms)

    def _first_end_ms(self, time_ms: int) -> int:
        return self._end_of(self._starts_of(time_ms)[0])

    def _closed_ms(self) -> int:
        kind, closed_ms = self._kind, super()._closed_ms()
        if closed_ms <= 0:
            return closed_ms
        if isinstance(kind, Calendar):
            return kind.starts_of(closed_ms)[0]
        return closed_ms - (closed_ms - kind.size_ms) % kind.every_ms

    def next_due_ms(self, time_ms: int) -> int:
        if time_ms < self._grace_ms:
            return time_ms + 1
        return min(map(self._end_of, self._kind.starts_of(time_ms - self._grace_ms))) + self._grace_ms

    def _open_from_ms(self) -> int:
        return 0 if not self._is_closed(0) else self._closed_ms()

    def _is_wanted(self, time_ms: int) -> bool:
        return not self._is_closed(self._starts_of(time_ms)[-1])

    def _state_of(self, encoded: bytes, key: Any, time_ms: int, is_indexed: bool) -> Any:
        if (panes := self._panes.get(encoded)) is not None and time_ms in panes.states:
            return panes.states[time_ms]
        if self._overlap or (is_indexed and encoded not in self._open.get(time_ms, ())):
            return None
        return self._store.get((time_ms, key))

    def _put_panes(self, encoded: bytes, panes: Panes, states: dict[int, Any]) -> None:
        for time_ms, state in states.items():
            if time_ms not in panes.states:
                # The windows that begin up to an earlier pane have been noted with that one.
                noted_ms = panes.times[-1] if panes.times and panes.times[-1] < time_ms else NEVER
                for start_ms in self._opened_between(noted_ms, time_ms):
                    self._note(start_ms, panes.key, encoded)
            panes.put(time_ms, state)

    def _opened_between(self, after_ms: int, time_ms: int) -> Sequence[int]:
        """Return the starts of the open windows that contain a time, and begin after ``after_ms``."""
        assert isinstance(self._kind, FixedKind)
        starts = self._starts_of(time_ms)
        return starts[bisect_right(starts, max(after_ms, self.time_ms - self._grace_ms - self._kind.size_ms)) :]

    def _state(self, start_ms: int, key: Any, panes: Panes | None) -> Any:
        """Return the state of a window. A pane that is a whole window includes what the store has of it."""
        if panes is None or not self._overlap:
            return (panes and panes.states.get(start_ms)) or self._store[start_ms, key]
        merge = self._fold.merge
        assert merge is not None
        stored = self._store.get((start_ms, key))
        added = panes.between(start_ms, self._end_of(start_ms), merge, self._store.get)
        return stored if added is None else added if stored is None else merge(stored, added)

    def save(self) -> None:
        unsaved, self._panes, self._unsaved = self._panes, {}, 0
        for panes in unsaved.values():
            for before_ms, time_ms in pairwise([NEVER, *panes.times]):
                for start_ms in self._opened_between(before_ms, time_ms):
                    self._save_window(start_ms, panes)

    def _save_window(self, start_ms: int, panes: Panes) -> None:
        try:
            self._store[start_ms, panes.key] = self._state(start_ms, panes.key, panes)
        except (ArithmeticError, TypeError, ValueError) as error:  # such as a Decimal and a float in different panes
            self._fail((start_ms, panes.key), error)

    def _finish(self, window: WindowKey, encoded: bytes, end_ms: int) -> None:
        if (panes := self._panes.get(encoded)) is not None:
            if self._keep_ms:
                self._save_window(window[0], panes)
            assert isinstance(self._kind, FixedKind)
            panes.drop_before(window[0] + self._kind.every_ms)
            if not panes.times:
                del self._panes[encoded]
        if window in self._store:
            self._remove_later(window, end_ms)

    def _add(self, time_ms: int, key: Any, value: Any) -> int:
        starts, store, add = self._starts_of(time_ms), self._store, self._fold.add
        if len(starts) == 1 and value is not None and self.order(key) in self._open.get(starts[0], ()):  # fast path
            window = starts[0], key
            store.fold(window, add, value)
            if self._changes is not None:
                self._changed(window, time_ms)
            return ADDED
        states = [(start, add(store.get((start, key)), value)) for start in starts if not self._is_closed(start)]
        if not states:
            return TOO_LATE
        outcome = ADDED if len(states) == len(starts) else TOO_LATE
        if value is None and any(state is None for _, state in states):
            states, outcome = [each for each in states if each[1] is not None], NO_VALUE
        for start_ms, state in states:
            store[start_ms, key] = state
        for start_ms, _ in states:
            self._note(start_ms, key)
            self._changed((start_ms, key), time_ms)
        return outcome

    def _result(self, window: WindowKey) -> WindowResult:
        start_ms, key = window
        state = self._state(start_ms, key, self._panes.get(self.order(key)) if self._panes else None)
        return WindowResult(key, self._fold.result(state), start_ms, self._end_of(start_ms))

    def _open_windows(self) -> Iterable[tuple[WindowKey, int]]:
        return [((start_ms, key), max(0, start_ms)) for start_ms, keys in self._open.items() for key in keys.values()]


class DeadlineWindows(_KnownEnds):
    """Aggregates records in windows whose end is computed from each record's value.

    The store maps (window end, key) to (first timestamp, last timestamp, aggregate).
    """

    def __init__(self, name: str, context: TaskContext, spec: WindowSpec, kind: Until) -> None:
        self._end = kind.end
        super().__init__(name, context, spec, kind)

    def _end_of(self, time_ms: int) -> int:
        return time_ms

    def forgotten_ms(self, time_ms: int) -> None:
        """A record may have any deadline."""

    def _why_late(self, watermark_ms: int, time_ms: int, value: Any) -> LateRecord:
        if time_ms >= (end_ms := milliseconds(self._end(value))):
            return LateRecord("its time is not before its deadline")
        return super()._why_late(watermark_ms, end_ms - 1, value)

    def _add(self, time_ms: int, key: Any, value: Any) -> int:
        if value is None:
            return NO_VALUE
        end_ms = milliseconds(self._end(value))
        if time_ms >= end_ms or self._is_closed(end_ms):
            return TOO_LATE
        first_ms, last_ms, state = self._store.get((end_ms, key)) or (time_ms, time_ms, None)
        last_ms = max(last_ms, time_ms)
        self._store[end_ms, key] = min(first_ms, time_ms), last_ms, self._fold.add(state, value)
        self._note(end_ms, key)
        self._changed((end_ms, key), last_ms)
        return ADDED

    def _result(self, window: WindowKey) -> WindowResult:
        first_ms, _, state = self._store[window]
        return WindowResult(window[1], self._fold.result(state), first_ms, window[0])

    def _open_windows(self) -> Iterable[tuple[WindowKey, int]]:
        return [
            ((end_ms, key), self._store[end_ms, key][1]) for end_ms, keys in self._open.items() for key in keys.values()
        ]


# --- count windows ----------------------------------------------------------------------------------------------------


class CountedWindows(WindowStep):
    """Aggregates windows of a fixed number of records. A window closes with its last record, whatever the time.

    The store maps each key to its open window: (first timestamp, last timestamp, record count, aggregate).
    """

    def __init__(self, name: str, context: TaskContext, spec: WindowSpec, kind: CountedKind) -> None:
        super().__init__(name, context, spec, kind)
        self._records = kind.records

    def _add(self, time_ms: int, key: Any, value: Any) -> int:
        window = 0, key
        first_ms, last_ms, number, state = self._store.get(window) or (time_ms, time_ms, 0, None)
        state = self._fold.add(state, value)
        if state is None and value is None:
            return NO_VALUE
        last_ms = max(last_ms, time_ms)
        self._store[window] = min(first_ms, time_ms), last_ms, number + 1, state
        self._changed(window, last_ms)
        if number + 1 >= self._records:
            self._close(window)
            del self._store[window]
        return ADDED

    def _result(self, window: WindowKey) -> WindowResult:
        first_ms, last_ms, _, state = self._store[window]
        return WindowResult(window[1], self._fold.result(state), first_ms, last_ms + 1)

    def _open_windows(self) -> Iterable[tuple[WindowKey, int]]:
        return [(window, found[1]) for window, found in self._store.items()]

    def _close_due(self) -> bool:
        return False
