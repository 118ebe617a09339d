"""Windows as queries show them."""

from collections.abc import Sequence
from typing import Any

from ottla.client import Codec

from ..state.folds import Fold, merged
from ..state.grouped import ALWAYS
from .codecs import place_of
from .kinds import Calendar, CountedKind, FixedKind, SessionKind, Sliding, Until, WindowKind
from .ports import WindowResult

CALENDAR_MS_MAX = {
    unit: (days + 1) * 86_400_000
    for unit, days in {"day": 1, "week": 7, "month": 31, "quarter": 92, "year": 366}.items()
}
"""The longest windows of each unit. A zone that crosses the date line repeats a day."""


class WindowView:
    """The windows of a store. See ``Grouped``."""

    what = "windows"

    def __init__(self, key: Codec[Any] | None, kind: WindowKind, fold: Fold) -> None:
        self.key = key
        self._kind = kind
        self._fold = fold
        self.has_events = not isinstance(kind, Sliding)  # there, a window is made of several entries

    def span(self, key: bytes, begin_ms: int, end_ms: int) -> tuple[bytes, bytes]:
        """See Grouped.span."""
        match self._kind:
            case FixedKind() | Sliding():
                begin_ms = max(0, begin_ms - self._kind.size_ms)
            case Calendar():
                begin_ms = max(0, begin_ms - CALENDAR_MS_MAX[self._kind.unit])
            case Until():
                end_ms = ALWAYS[1]  # the store has it by its end
            case SessionKind():
                begin_ms = 0  # it may have begun at any time
            case CountedKind():
                begin_ms, end_ms = 0, 1
        return place_of(key, begin_ms), place_of(key, end_ms)

    def shown(self, entries: Sequence[tuple[Any, Any]], begin_ms: int, end_ms: int) -> Sequence[WindowResult]:
        """See Grouped.shown."""
        if isinstance(self._kind, Sliding):
            return self._sliding(entries, self._kind.size_ms, begin_ms, end_ms)
        results = (self._result(*entry) for entry in entries)
        return [result for result in results if result.start_ms < end_ms and result.end_ms > begin_ms]

    def _result(self, window: tuple[int, Any], state: Any) -> WindowResult:
        start_ms, key = window
        match self._kind:
            case SessionKind():
                end_ms, state = state
            case CountedKind():
                start_ms, last_ms, _, state = state
                end_ms = last_ms + 1
            case Until():
                end_ms, (start_ms, _, state) = start_ms, state
            case Sliding(size_ms):
                end_ms = start_ms + size_ms
            case kind:
                end_ms = kind.end_of(start_ms)
        return WindowResult(key, self._fold.result(state), start_ms, end_ms)

    def _sliding(
        self, entries: Sequence[tuple[Any, Any]], size_ms: int, begin_ms: int, end_ms: int
    ) -> list[WindowResult]:
        """Return the windows that end with a record, or if there is none, the window as of the last moment."""
        ends = [moment for (moment, _), _ in entries if begin_ms <= moment < end_ms] or [end_ms - 1]
        found = []
        for end in ends:
            inside = [(key, state) for (moment, key), state in entries if end - size_ms < moment <= end]
            if inside:
                state = merged(self._fold, [state for _, state in inside])
                found.append(WindowResult(inside[0][0], self._fold.result(state), end + 1 - size_ms, end + 1))
        return found

    def changed(self, key: Any, value: Any) -> dict[str, Any]:
        """See Grouped.changed."""
        if value is None:  # it is over, or part of another one
            return {"key": key[1], "value": None, "end_ms" if isinstance(self._kind, Until) else "start_ms": key[0]}
        return self._result(key, value)._asdict()
