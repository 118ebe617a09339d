"""The base of all steps that keep windows.

A window is open until the watermark reaches its end plus the grace. Then it is closed: its final result is passed on,
and it stays in the store only for queries. Windows close in the order of their ends, and then of their encoded keys, so
the order of results depends neither on how far the watermark jumps nor on the order of a store.

A step with ports for changes may have a second store. For each open window it has the time of the newest record, and a
bit for each periodic port that has not passed on the present result.
"""

from abc import abstractmethod
from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Any, NamedTuple

from ottla.client import Codec

from ..errors import MissingKey, OnError, StoreUnreadable
from ..rows import Rows, made_rows
from ..state.folds import Fold
from ..state.store import Store, StoreSpec
from ..steps.operations import MAP
from ..steps.plain import PlainStep
from ..steps.step import Step, TaskContext
from ..values import copied_all
from .codecs import key_order
from .kinds import CountedKind, WindowKind
from .ports import LATE, WindowKey, WindowOutput, WindowOutputs, WindowResult, ports_among

KEPT_GROUPS = 50
"""Closed windows are removed in so many groups, and so a little late."""
ADDED, PARTLY_LATE, TOO_LATE, NO_VALUE = range(4)
"""What becomes of a record. With NO_VALUE, it has no value and would begin a ``reduce``."""


class WindowSpec(NamedTuple):
    """The description of a window step. ``key`` is the codec of the records' keys, and ``changes`` the second store."""

    store: StoreSpec
    key: Codec[Any] | None
    fold: Fold
    on_error: OnError | None
    changes: StoreSpec | None = None


class WindowStep(PlainStep):
    """Collects the records of each key in windows. Results leave it through its ports.

    ``kind`` says how long a window stays open after its end, and then in the store for queries, in event time.
    """

    def __init__(self, name: str, parts: TaskContext, spec: WindowSpec, kind: WindowKind) -> None:
        super().__init__(name, parts, MAP, self._update, spec.on_error)
        self._store: Store[WindowKey, Any] = parts.store(spec.store)
        self._changes: Store[WindowKey, tuple[int, int]] | None = spec.changes and parts.store(spec.changes)
        self._fold = spec.fold
        self.order = key_order(spec.key, f"the store {spec.store.name}")
        self._key_codec = spec.key
        self._grace_ms, self._keep_ms = (0, 0) if isinstance(kind, CountedKind) else (kind.grace_ms, kind.keep_ms)
        self._kept: defaultdict[int, list[WindowKey]] = defaultdict(list)  # closed windows, by the time of removal
        self.time_ms = parts.times.get(spec.store.name, self.time_ms)
        parts.shared[spec.store.name] = self

    @cached_property
    def _ports(self) -> WindowOutputs:
        return ports_among(self.outputs)

    # --- records -----------------------------------------------------------------------------------------------------

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        self._counts.records += len(rows.values)
        self._parts.times[self._store.spec.name] = self.time_ms
        rows = rows._replace(keys=copied_all(rows.keys))  # the indexes keep them
        if not self._ports.changes and not self._ports.periodic and self._add_all(rows):
            return
        outcomes, rows = self._results(list(zip(rows.times, rows.keys, rows.values, strict=True)), rows)
        self._flush()
        if any(outcomes):
            self._drop(outcomes, rows)

    def _add_all(self, rows: Rows) -> bool:
        """Add all rows at once, which is faster. Returns False if the step cannot do that with these rows."""
        return False

    def _update(self, row: tuple[int, Any, Any]) -> int:
        time_ms, key, value = row
        if key is None:
            raise MissingKey("a record without a key has no place in a window")
        return self._add(time_ms, key, value)

    @abstractmethod
    def _add(self, time_ms: int, key: Any, value: Any) -> int:
        """Add a record to its open windows, and return what became of it. Changes nothing if the fold fails."""

    def _drop(self, outcomes: Sequence[int], rows: Rows) -> None:
        """Count the rows that are missing in a window, and pass on those that are too late for all."""
        for outcome, reason, detail in (
            (PARTLY_LATE, "late", "only its open windows have it"),
            (TOO_LATE, "late", ""),
            (NO_VALUE, "no_value", ""),
        ):
            if outcome in outcomes:
                self.dropped(reason, outcomes.count(outcome), rows.origin(outcomes.index(outcome)), detail)
        if self._ports.late and TOO_LATE in outcomes:
            late = rows.only([outcome == TOO_LATE for outcome in outcomes])
            headers: Sequence[Any] = [
                (*given, (LATE, b"%d" % (self.time_ms - time_ms)))
                for given, time_ms in zip(late.headers, late.times, strict=True)
            ]
            for port in self._ports.late:
                port.feed(late._replace(keys=copied_all(late.keys), values=copied_all(late.values), headers=headers))

    # --- results -----------------------------------------------------------------------------------------------------

    @abstractmethod
    def _result(self, window: WindowKey) -> WindowResult:
        """Return the present result of a window in the store."""

    def result(self, window: WindowKey) -> WindowResult | None:
        """Return the present result of a window, or None if a function of the fold fails. ``on_error`` applies then."""
        try:
            return self._result(window)
        except StoreUnreadable:
            raise
        except Exception as error:
            self._counts.errors += 1
            origin = made_rows(self.name, [window[1]], [None], [max(0, window[0])], [()]).origin(0)
            self._parts.failures.handle(self.name, origin, error, self._on_error)
            return None

    def _changed(self, window: WindowKey, time_ms: int) -> None:
        """Tell the ports that a window has changed, and has a record of this time."""
        ports = self._ports
        if self._changes is not None:
            time_ms = max(time_ms, self._changes.get(window, (0, 0))[0])
            self._changes[window] = time_ms, sum(port.bit for port in ports.periodic)
        for port in ports.changes:
            port.add(self.result(window), time_ms)
        for periodic in ports.periodic:
            periodic.changed(window, time_ms)

    def _close(self, window: WindowKey) -> None:
        """Give the result of a window that closes to the ports that have not passed it on."""
        for final in self._ports.final:
            if (result := self.result(window)) is not None:
                final.add(result, result.end_ms - 1)
        for periodic in self._ports.periodic:
            if (time_ms := periodic.take(window)) is not None:
                periodic.add(self.result(window), time_ms)
        self._forget_changes(window)

    def _forget_changes(self, window: WindowKey) -> None:
        if self._changes is not None and window in self._changes:
            del self._changes[window]

    def _flush(self) -> None:
        for port in self.outputs:
            assert isinstance(port, WindowOutput)
            port.flush()

    # --- for periodic ports ------------------------------------------------------------------------------------------

    @abstractmethod
    def _open_windows(self) -> Iterable[tuple[WindowKey, int]]:
        """Return the open windows, each with the time of its newest record, or an earlier one if that is unknown."""

    def pending(self, bit: int) -> list[tuple[WindowKey, int]]:
        """Return the windows whose results a port has not passed on, with timestamps. Also those of older releases."""
        assert self._changes is not None
        found = ((window, self._changes.get(window, (time_ms, bit))) for window, time_ms in self._open_windows())
        return [(window, time_ms) for window, (time_ms, bits) in found if bits & bit]

    def passed_on(self, window: WindowKey, bit: int, time_ms: int) -> None:
        """Note that a port has passed on the present result of a window."""
        assert self._changes is not None
        _, bits = self._changes.get(window, (time_ms, sum(port.bit for port in self._ports.periodic)))
        self._changes[window] = time_ms, bits & ~bit

    # --- event time --------------------------------------------------------------------------------------------------

    def on_time(self) -> None:
        """Close the windows that are due, and remove those that queries need no more."""
        has_closed = self._close_due()
        old = [until_ms for until_ms in self._kept if until_ms <= self.time_ms]
        for until_ms in old:
            for window in self._kept.pop(until_ms):
                self._remove(window)
        if has_closed or old:
            self._parts.times[self._store.spec.name] = self.time_ms
            self._flush()

    @abstractmethod
    def _close_due(self) -> bool:
        """Call ``_close`` for the windows that are due at ``time_ms``, in order. Returns whether something was due."""

    def _remove(self, window: WindowKey) -> None:
        """Remove a window that was kept for queries."""
        del self._store[window]

    def _remove_later(self, window: WindowKey, end_ms: int) -> None:
        """Remove a closed window from the store, as soon as queries need it no more."""
        if not self._keep_ms:
            del self._store[window]
            return
        until_ms = end_ms + self._grace_ms + self._keep_ms
        self._kept[until_ms + -until_ms % max(1, self._keep_ms // KEPT_GROUPS)].append(window)

    @property
    def due_time_ms(self) -> int | None:
        """See Step.due_time_ms."""
        end_ms = self._next_end_ms
        return None if end_ms is None else end_ms + self._grace_ms

    def next_result_ms(self, output: Step) -> int | None:
        """See Step.next_result_ms."""
        end_ms = self._next_end_ms
        return end_ms - 1 if end_ms is not None and output in self._ports.final else None

    @property
    def _next_end_ms(self) -> int | None:
        """The end of the first window that will close, or None."""
        return None

    def pass_time(self, time_ms: int) -> None:
        """See Step.pass_time. Results of windows may be as old as the grace allows."""
        super().pass_time(max(-1, time_ms - self._grace_ms))
