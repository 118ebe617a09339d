"""Steps that keep tables, and look up values in them."""

from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count
from typing import Any, NamedTuple

from ..errors import MissingKey, OnError
from ..rows import Rows, made_rows
from ..state.store import StoreSpec
from ..steps.operations import FLAT_MAP, MAP
from ..steps.plain import PlainStep
from ..steps.step import Step, TaskParts
from .everywhere import WholeTable
from .views import Joined, Newest, Versions, View


class Change(NamedTuple):
    """The value of a key in a table before and after a record. None means that there is none."""

    before: Any
    after: Any


class TableStep(PlainStep):
    """Keeps the newest value of each key, or all values of the last ``history_ms``. Passes on changes."""

    def __init__(self, name: str, parts: TaskParts, spec: StoreSpec, history_ms: int) -> None:
        super().__init__(name, parts, MAP, self._update)
        self._history_ms = history_ms
        self._store = parts.store(spec)
        self._view = Versions(self._store, self._horizon_ms) if history_ms else Newest(self._store)
        self._gone: list[tuple[int, int, Any]] = []  # a heap of when, number and key of removed values
        self._numbers = count()
        if history_ms:
            for key, versions in self._store.items():
                if versions[-1][1] is None:
                    heappush(self._gone, (versions[-1][0], next(self._numbers), key))

    def _horizon_ms(self) -> int:
        return self.time_ms - self._history_ms

    def _update(self, row: tuple[Any, Any, int]) -> Change:
        key, value, time_ms = row
        if key is None:
            raise MissingKey("a record without a key has no place in a table")
        before = self._view.get(key, time_ms)
        self._view.put(key, value, time_ms)
        if value is None and self._history_ms:
            heappush(self._gone, (time_ms, next(self._numbers), key))
        return Change(before, value)

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        self._counts.records += len(rows.values)
        results, rows = self._results(list(zip(rows.keys, rows.values, rows.times, strict=True)), rows)
        self.pass_on(rows._replace(values=results))

    def on_time(self) -> None:
        """See Step.on_time."""
        while self._gone and self._gone[0][0] <= self._horizon_ms():
            assert isinstance(self._view, Versions)
            self._view.forget(heappop(self._gone)[2])


class LookUpStep(PlainStep):
    """Combines each row with its partner in a table."""

    def __init__(
        self,
        name: str,
        parts: TaskParts,
        view: Callable[[TaskParts], View],
        function: Callable[[Any, Any], Any],
        on: Callable[[Any], Any] | None,
        keeps_all: bool,
        on_error: OnError | None,
    ) -> None:
        table = view(parts)

        def combined(row: tuple[Any, Any, int]) -> list[Any]:
            key, value, time_ms = row
            other = table.get(key if on is None else on(value), time_ms)
            return [] if other is None and not keeps_all else [function(value, other)]

        super().__init__(name, parts, FLAT_MAP._replace(finish=None), combined, on_error)

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        self._counts.records += len(rows.values)
        results, rows = self._results(list(zip(rows.keys, rows.values, rows.times, strict=True)), rows)
        self.pass_on(self._operation.combine(results, rows))


class Side(Step):
    """Passes on the changes of one of two tables that are joined by their keys."""

    def __init__(self, name: str, parts: TaskParts, is_first: bool) -> None:
        super().__init__(name, parts)
        self._is_first = is_first

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        for step in self.outputs:
            assert isinstance(step, TableJoinStep)
            step.feed_side(rows, is_first=self._is_first)


class TableJoinStep(PlainStep):
    """Passes on how a join of two tables changes with each of them. The keys are the same in both."""

    def __init__(self, name: str, parts: TaskParts, view: Callable[[TaskParts], Joined]) -> None:
        super().__init__(name, parts, MAP, self._first_changed)
        self._view = view(parts)

    def _first_changed(self, row: tuple[Any, Change, int]) -> Change:
        key, change, time_ms = row
        other = self._view.other.get(key, time_ms)
        return Change(*(self._view.combined(value, other) for value in change))

    def _other_changed(self, row: tuple[Any, Change, int]) -> Change:
        key, change, time_ms = row
        value = self._view.first.get(key, time_ms)
        return Change(*(self._view.combined(value, other) for other in change))

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        raise NotImplementedError("rows come from the two sides")

    def feed_side(self, rows: Rows, *, is_first: bool) -> None:
        """Handle changes of one table."""
        self._counts.records += len(rows.values)
        self._function = self._first_changed if is_first else self._other_changed
        results, rows = self._results(list(zip(rows.keys, rows.values, rows.times, strict=True)), rows)
        rows = rows._replace(values=results)
        self.pass_on(rows.only([change.before != change.after for change in results]))


class ForeignKeyStep(PlainStep):
    """Passes on how the join of a table with a whole one changes, whichever of them changes.

    The store has the partner's value of each key as it was joined last. So nothing is missed or repeated, even if the
    whole table has changed while no worker ran.
    """

    def __init__(
        self, name: str, parts: TaskParts, view: Callable[[TaskParts], Joined], first: StoreSpec, partners: StoreSpec
    ) -> None:
        super().__init__(name, parts, MAP, self._changed)
        self._view = view(parts)
        assert isinstance(self._view.other, WholeTable)
        self._whole = self._view.other
        self._first = parts.store(first)
        self._partners = parts.store(partners)
        self._seen = -1  # the number of the whole table's last change that was handled

    def _changed(self, row: tuple[Any, Change, int]) -> Change:
        key, (before, after), time_ms = row
        old = self._partners.get(key)
        new = None if after is None else self._view.partner(key, after, time_ms)
        change = Change(self._view.combined(before, old), self._view.combined(after, new))
        if old != new:
            Newest(self._partners).put(key, new, time_ms)
        return change

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        self._counts.records += len(rows.values)
        results, rows = self._results(list(zip(rows.keys, rows.values, rows.times, strict=True)), rows)
        rows = rows._replace(values=results)
        self.pass_on(rows.only([change.before != change.after for change in results]))

    def tick(self) -> None:
        """See Step.tick. Looks for changes of the whole table."""
        number, now_ms = self._whole.number, self._parts.now_ms()
        if number == self._seen:
            return
        changed, on = set(self._whole.changed_since(self._seen)), self._view.on
        assert on is not None
        values = ((key, self._view.first.get(key, now_ms)) for key in list(self._first))
        found = [(key, value) for key, value in values if value is not None]
        if self._seen >= 0:
            found = [(key, value) for key, value in found if on(value) in changed]
        self._seen = number
        if found:
            keys, changes = [key for key, _ in found], [Change(value, value) for _, value in found]
            self.feed(made_rows(self.name, keys, changes, [now_ms] * len(keys), [()] * len(keys)))
