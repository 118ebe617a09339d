"""Windows of so many records."""

from collections.abc import Iterable
from typing import Any

from ..steps.step import TaskContext
from .kinds import CountedKind
from .ports import WindowKey, WindowResult
from .step import ADDED, NO_VALUE, WindowSpec, WindowStep


class CountedWindows(WindowStep):
    """Collects so many records of each key. The store has the first and last time, the number and the state by key.

    A window closes with its last record, whatever the time.
    """

    def __init__(self, name: str, parts: TaskContext, spec: WindowSpec, kind: CountedKind) -> None:
        super().__init__(name, parts, spec, kind)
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
