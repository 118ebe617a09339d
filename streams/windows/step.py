"""The base of all steps that keep windows."""

from abc import abstractmethod
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any

from ..errors import MissingKey, OnError
from ..event_time import IDLE
from ..rows import Rows
from ..state.folds import Fold
from ..state.store import Store, StoreSpec
from ..steps.operations import MAP
from ..steps.plain import PlainStep
from ..steps.step import TaskParts
from .kinds import Counted, Kind
from .ports import LATE, Changes, Final, Late, Result, ports_of

KEPT_GROUPS = 50
"""Windows that are over are removed in so many groups, and so a little late."""


class WindowStep(PlainStep):
    """Collects the records of each key in windows. Results leave it through its ports.

    ``kind`` says how long a window stays open after its end, and then in the store for queries, in event time.
    """

    def __init__(
        self, name: str, parts: TaskParts, spec: StoreSpec, fold: Fold, kind: Kind, on_error: OnError | None
    ) -> None:
        super().__init__(name, parts, MAP, self._update, on_error)
        self._store: Store[tuple[int, Any], Any] = parts.store(spec)
        self._fold = fold
        self._grace_ms, self._keep_ms = (0, 0) if isinstance(kind, Counted) else (kind.grace_ms, kind.keep_ms)
        self._kept: defaultdict[int, list[tuple[int, Any]]] = defaultdict(
            list
        )  # windows that are over, by their last time
        self._touched: dict[tuple[int, Any], None] = {}  # windows that changed since the last results, in order
        self._late: list[int] = []  # rows of the present batch
        self._ended: list[Result] = []  # of windows that end with a record
        self._is_new = True
        self.time_ms = parts.times.get(spec.name, self.time_ms)

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        self._counts.records += len(rows.values)
        self._late.clear()
        if not self._add_all(rows):
            column = list(zip(rows.times, rows.keys, rows.values, range(len(rows.values)), strict=True))
            self._results(column, rows)
        self._parts.times[self._store.spec.name] = self.time_ms
        if self._ended:
            ended, self._ended = self._ended, []
            for port in ports_of(self, Changes):
                port.changed(ended)
            self._tell_ends(ended)
        self._tell_changes()
        if self._late:
            self._pass_late(rows)

    def _add_all(self, rows: Rows) -> bool:
        """Add all rows at once, which is faster. Returns False if the step cannot do that with these rows."""
        return False

    def _update(self, row: tuple[int, Any, Any, int]) -> None:
        time_ms, key, value, place = row
        if key is None:
            raise MissingKey("a record without a key has no place in a window")
        if not self._add(time_ms, key, value):
            self._late.append(place)

    @abstractmethod
    def _add(self, time_ms: int, key: Any, value: Any) -> bool:
        """Add a record to its windows. Returns False if they are all over."""

    @abstractmethod
    def _result(self, window: tuple[int, Any]) -> Result | None:
        """Return the present result of a window, or None if it is not in the store."""

    # --- results -----------------------------------------------------------------------------------------------------

    def on_time(self) -> None:
        """Pass on the results of windows that are over, and forget these windows."""
        self._tell_changes()
        over, old = list(self._take_over()), [until_ms for until_ms in self._kept if until_ms <= self.time_ms]
        for until_ms in old:
            for window in self._kept.pop(until_ms):
                del self._store[window]
        if over or old:
            self._parts.times[self._store.spec.name] = self.time_ms
            self._tell_ends(over)

    def _remove_later(self, window: tuple[int, Any], end_ms: int) -> None:
        """Remove a window that is over from the store, as soon as queries need it no more."""
        if not self._keep_ms:
            del self._store[window]
            return
        until_ms = end_ms + self._grace_ms + self._keep_ms
        self._kept[until_ms + -until_ms % max(1, self._keep_ms // KEPT_GROUPS)].append(window)

    @property
    def due_ms(self) -> int | None:
        """See Step.due_ms."""
        end_ms = self._next_end_ms
        found = [*self._kept, *([] if end_ms is None else [end_ms + self._grace_ms])]
        return min(found) + self._parts.idle_ms if found else None

    @property
    def _next_end_ms(self) -> int | None:
        """The end of the first window that will be over, or None."""
        return None

    @abstractmethod
    def _take_over(self) -> Iterable[Result]:
        """Remove the windows that are over at ``time_ms``, and return their results in the order of their ends."""

    def _tell_changes(self) -> None:
        touched, self._touched = self._touched, {}
        for port in ports_of(self, Changes):
            if self._is_new and port.every_ms:  # an earlier worker may have died before it passed them on
                kept = {window for some in self._kept.values() for window in some}
                port.changed(self._results_of(window for window in self._store if window not in kept))
            port.changed(self._results_of(touched))
        self._is_new = False

    def _tell_ends(self, results: Sequence[Result]) -> None:
        for final in ports_of(self, Final):
            final.emit(results)
        for changes in ports_of(self, Changes):
            changes.ended(results)

    def _results_of(self, windows: Iterable[tuple[int, Any]]) -> list[Result]:
        return [result for window in windows if (result := self._result(window)) is not None]

    def _pass_late(self, rows: Rows) -> None:
        kept = [False] * len(rows.values)
        for place in self._late:
            kept[place] = True
        late = rows.only(kept)
        headers: Sequence[Any] = [
            (*given, (LATE, b"%d" % (self.time_ms - time_ms)))
            for given, time_ms in zip(late.headers, late.times, strict=True)
        ]
        for port in ports_of(self, Late):
            port.feed(late._replace(headers=headers))

    def pass_time(self, time_ms: int) -> None:
        """See Step.pass_time. Results of windows may be as old as the grace allows."""
        super().pass_time(time_ms if time_ms == IDLE else max(-1, time_ms - self._grace_ms))
