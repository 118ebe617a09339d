"""Aggregation by panes, for tumbling, hopping and sliding windows.

A *pane* is a span of event time inside which no window begins or ends: a whole tumbling window, the step of hopping
ones, or a millisecond of sliding ones. A record is added to one pane, and a window's result merges its panes. With two
stacks, successive windows need three merges each on average, whatever their size.

Panes stay in memory until the commit, when ``save`` writes them in the form that the store has: by window for tumbling
and hopping windows, and by pane for sliding ones. Only folds that commute on numbers are treated so. For other folds,
and for ``changes()``, each record is written to the store at once.
"""

from abc import abstractmethod
from bisect import bisect_left, insort
from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import reduce
from itertools import accumulate
from types import NoneType
from typing import Any

from ..errors import StoreUnreadable
from ..rows import Rows
from ..runtime.watermarks import NEVER
from ..state.codecs import are_plain_keys
from ..steps.step import TaskContext
from ..values import is_immutable
from .kinds import WindowKind
from .step import ADDED, TOO_LATE, WindowSpec, WindowStep

UNSAVED_MAX = 50_000
"""If more panes have changed, they are written to the store, whose memory the engine limits."""
KEY_BYTES_MAX = 10_000
"""The state of a longer key may be too large for the changelog, which must fail its record and not the commit."""
_NUMBERS = frozenset({int, float, Decimal, NoneType})
Merge = Callable[[Any, Any], Any]


def _is_numeric(state: Any) -> bool:
    if type(state) is tuple:
        return _NUMBERS.issuperset(map(type, state)) or all(map(_is_numeric, state))
    return type(state) in _NUMBERS


class Panes:
    """The panes of one key. ``states`` has their states by start, or None for one that only the store has."""

    __slots__ = ("_back", "_front", "_until_ms", "key", "states", "times")

    def __init__(self, key: Any) -> None:
        self.key = key
        self.times: list[int] = []  # the starts, in order
        self.states: dict[int, Any] = {}
        self._front: dict[int, Any] = {}  # for each pane up to a pivot, the merge from it to the pivot
        self._back: Any = None  # the merge of the panes after the pivot
        self._until_ms = NEVER  # the last pane in these two

    def put(self, time_ms: int, state: Any) -> None:
        if time_ms not in self.states:
            insort(self.times, time_ms)
        self.states[time_ms] = state
        if time_ms <= self._until_ms:
            self._front, self._until_ms = {}, NEVER

    def drop_before(self, time_ms: int) -> None:
        while self.times and self.times[0] < time_ms:
            del self.states[first_ms := self.times.pop(0)]
            self._front.pop(first_ms, None)

    def between(self, begin_ms: int, end_ms: int, merge: Merge, read: Callable[[tuple[int, Any]], Any]) -> Any:
        """Merge the panes that start in a range, in order, or return None. ``read`` gets a state from the store."""
        times = self.times
        first, end = bisect_left(times, begin_ms), bisect_left(times, end_ms)
        if first == end:
            return None
        is_continued = times[first] in self._front and self._until_ms < end_ms
        added = times[bisect_left(times, self._until_ms + 1) if is_continued else first : end]
        states = list(map(self.states.__getitem__, added))
        if any(state is None for state in states):
            states = [read((it, self.key)) if state is None else state for it, state in zip(added, states, strict=True)]
            if not all(map(is_immutable, states)):  # a merge may change them, and stacks of them may be huge
                self._front, self._until_ms = {}, NEVER
                return self.between(begin_ms, end_ms, merge, read) if is_continued else reduce(merge, states)
        if not is_continued:
            merges = accumulate(reversed(states), lambda later, earlier: merge(earlier, later))
            self._front, self._back = dict(zip(reversed(added), merges, strict=True)), None
        elif states:
            self._back = reduce(merge, states) if self._back is None else reduce(merge, states, self._back)
        self._until_ms = times[end - 1]
        front = self._front[times[first]]
        return front if self._back is None else merge(front, self._back)


class PanedWindows(WindowStep):
    """The base of steps that add batches of records to panes of ``pane_ms``. With 0, the step uses no panes."""

    def __init__(self, name: str, context: TaskContext, spec: WindowSpec, kind: WindowKind) -> None:
        super().__init__(name, context, spec, kind)
        self.pane_ms = 0
        self._panes: dict[bytes, Panes] = {}  # by encoded key
        self._unsaved = 0

    def _add_all(self, rows: Rows) -> bool:
        if not self.pane_ms or not self._fold.commutes:
            return False
        from_ms = self._open_from_ms()
        is_late = [time_ms < from_ms for time_ms in rows.times] if min(rows.times) < from_ms else []
        try:
            changed = self._folded(rows.only([self._is_wanted(time) for time in rows.times]) if is_late else rows)
        except StoreUnreadable:
            raise
        except Exception:  # nothing has changed, and single records will show which one fails
            changed = None
        if changed is None:
            self.save()
            return False
        for encoded, key, states in changed:
            panes = self._panes.get(encoded) or self._panes.setdefault(encoded, Panes(key))
            self._put_panes(encoded, panes, states)
            self._unsaved += len(states)
            self._store.is_changed = True
        if is_late:
            self._drop([TOO_LATE if late else ADDED for late in is_late], rows)
        if self._unsaved > UNSAVED_MAX:
            self.save()
        return True

    def _folded(self, rows: Rows) -> list[tuple[bytes, Any, dict[int, Any]]] | None:
        """Return for each key its encoding, itself, and the new states of its panes. None if panes cannot have them."""
        keys: Sequence[Any] = rows.keys
        if not (is_plain := are_plain_keys(self._key_codec, keys)):
            if any(key is None for key in keys):
                return None
            keys = list(map(self.order, keys))
        found: dict[Any, tuple[bytes, Any, dict[int, Any]]] = {}
        add, pane_ms, state_of = self._fold.add, self.pane_ms, self._state_of
        for index, key, time_ms, value in zip(keys, rows.keys, rows.times, rows.values, strict=True):
            if (entry := found.get(index)) is None:
                entry = found[index] = self.order(key) if is_plain else index, key, {}
            time_ms -= time_ms % pane_ms
            states = entry[2]
            states[time_ms] = add(states.get(time_ms) or state_of(entry[0], key, time_ms, is_plain), value)
        if not self._fold.counts and not all(all(map(_is_numeric, it[2].values())) for it in found.values()):
            self.pane_ms = 0  # later records will hardly be different
            return None
        return None if any(len(entry[0]) > KEY_BYTES_MAX for entry in found.values()) else list(found.values())

    @abstractmethod
    def _open_from_ms(self) -> int:
        """Return the earliest event time that is not late."""

    def _is_wanted(self, time_ms: int) -> bool:
        """Whether a record of this time has an open window."""
        return time_ms >= self._open_from_ms()

    @abstractmethod
    def _state_of(self, encoded: bytes, key: Any, time_ms: int, is_indexed: bool) -> Any:
        """Return the state of a pane, or None. Unless ``is_indexed``, the store may have the key in an older form."""

    @abstractmethod
    def _put_panes(self, encoded: bytes, panes: Panes, states: dict[int, Any]) -> None:
        """Set the states of a key's panes, and schedule the closing of their windows."""
