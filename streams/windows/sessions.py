"""Sessions: windows that end once their key has been silent for a while."""

from collections import defaultdict
from collections.abc import Iterable
from heapq import heappop, heappush
from itertools import count
from typing import Any

from ..state.steps import merged
from ..steps.step import TaskContext
from .kinds import SessionKind
from .step import ADDED, NO_VALUE, TOO_LATE, WindowKey, WindowResult, WindowSpec, WindowStep


class SessionWindows(WindowStep):
    """Aggregates over session windows. The store maps (start, key) to a session's (end, aggregate).

    The end is the time of the last record plus the gap. As in Kafka Streams, a record at exactly that time still joins
    the session, so the session closes one millisecond later than other windows with that end.

    A record between two sessions merges them in the order of their starts, and is added last. The stream of changes
    then gets a result of None for each session whose start no longer exists.
    """

    def __init__(self, name: str, context: TaskContext, spec: WindowSpec, kind: SessionKind) -> None:
        super().__init__(name, context, spec, kind._replace(grace_ms=kind.grace_ms + 1))
        self._gap_ms = kind.gap_ms
        self._open: defaultdict[bytes, dict[int, int]] = defaultdict(dict)  # the ends by encoded key and start
        # A heap of end, encoded key, start, number and key. A session may have been extended or merged since.
        self._ends: list[tuple[int, bytes, int, int, Any]] = []
        self._numbers = count()
        for (start_ms, key), (end_ms, _) in list(self._store.items()):
            if end_ms + self._grace_ms <= self.time_ms:
                self._remove_later((start_ms, key), end_ms)
            else:
                self._open[self.order(key)][start_ms] = end_ms
                self._wait_for(start_ms, end_ms, key)

    def _wait_for(self, start_ms: int, end_ms: int, key: Any) -> None:
        heappush(self._ends, (end_ms, self.order(key), start_ms, next(self._numbers), key))

    def _add(self, time_ms: int, key: Any, value: Any) -> int:
        begin_ms, end_ms = time_ms, time_ms + self._gap_ms
        encoded = self.order(key)
        store, ends = self._store, self._open.get(encoded, {})
        near = sorted(start for start, end in ends.items() if start <= end_ms and end >= time_ms)
        if not near and end_ms + self._grace_ms <= self.time_ms:
            return TOO_LATE
        state = None
        if near:
            begin_ms, end_ms = min(near[0], time_ms), max(end_ms, ends[near[-1]])
            state = merged(self._fold, [store[start, key][1] for start in near])
        state = self._fold.add(state, value)
        if state is None and value is None:
            return NO_VALUE
        store[begin_ms, key] = end_ms, state
        newest_ms = end_ms - self._gap_ms
        for start_ms in near:
            if start_ms != begin_ms:
                self._retract(WindowResult(key, None, start_ms, ends.pop(start_ms)), newest_ms)
        self._open[encoded][begin_ms] = end_ms
        if begin_ms not in near:
            self._wait_for(begin_ms, end_ms, key)
        self._changed((begin_ms, key), newest_ms)
        return ADDED

    def _windows_with(self, time_ms: int) -> tuple[int, int]:
        return time_ms + self._gap_ms, time_ms + self._gap_ms  # the ends of longer sessions are reported as they close

    def _first_end_ms(self, time_ms: int) -> int:
        return time_ms + self._gap_ms + 1

    def forgotten_ms(self, time_ms: int) -> None:
        """A session may last for any time."""

    def _retract(self, gone: WindowResult, time_ms: int) -> None:
        """Delete a session that was merged into another, and emit its tombstone to the change and periodic outputs."""
        window = gone.start_ms, gone.key
        del self._store[window]
        self._forget_changes(window)
        for output in self._by_kind.changes:
            output.add(gone, time_ms)
        for periodic in self._by_kind.periodic:
            periodic.take(window)
            periodic.add(gone, time_ms)

    def _result(self, window: WindowKey) -> WindowResult:
        end_ms, state = self._store[window]
        return WindowResult(window[1], self._fold.result(state), window[0], end_ms)

    def _open_windows(self) -> Iterable[tuple[WindowKey, int]]:
        keys = {encoded: key for _, encoded, _, _, key in self._ends}
        return [
            ((start, keys[encoded]), end - self._gap_ms)
            for encoded, ends in self._open.items()
            for start, end in ends.items()
        ]

    @property
    def _next_end_ms(self) -> int | None:
        return self._ends[0][0] if self._ends else None

    def _close_due(self) -> bool:
        has_closed = False
        while self._ends and self._ends[0][0] + self._grace_ms <= self.time_ms:
            noted_ms, encoded, start_ms, _, key = heappop(self._ends)
            ends = self._open.get(encoded, {})
            end_ms = ends.get(start_ms)
            if end_ms == noted_ms:
                has_closed = True
                del ends[start_ms]
                if not ends:
                    del self._open[encoded]
                self._close((start_ms, key))
                self._remove_later((start_ms, key), end_ms)
            elif end_ms is not None:
                self._wait_for(start_ms, end_ms, key)
        return has_closed

    def _remove(self, window: WindowKey) -> None:
        """Remove an expired session, unless a late record has since begun a newer one with the same start."""
        found = self._store.get(window)
        if found is not None and found[0] + self._grace_ms + self._keep_ms <= self.time_ms:
            del self._store[window]
