"""The outputs of a window: final results, changes of results, and late records."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from ..event_time import NEVER
from ..rows import Headers, Rows, Window, made_rows
from ..steps.step import Step, TaskContext
from ..values import copied_all

if TYPE_CHECKING:
    from .step import WindowStep

LATE = "ottla.streams.late"
"""The header that says how far a record was behind the watermark, in milliseconds."""
ROWS_MAX = 5_000
"""Windows pass on so many results at a time."""

WindowKey = tuple[int, Any]
"""The key of a window in its store: a time, which is usually its start, and the key of its records."""


class WindowResult(NamedTuple):
    """The result of one window. A value of None says that the window has become part of another one."""

    key: Any
    value: Any
    start_ms: int
    end_ms: int

    @property
    def headers(self) -> Headers:
        """The headers that name the window."""
        return Window(self.start_ms, self.end_ms).headers


class WindowOutput(Step):
    """One of the streams that leave a window step."""

    def __init__(self, name: str, parts: TaskContext) -> None:
        super().__init__(name, parts)
        self._results: list[WindowResult] = []
        self._times: list[int] = []

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        self._counts.records += len(rows.values)
        self.pass_on(rows)

    def add(self, result: WindowResult | None, time_ms: int) -> None:
        """Keep a result and its timestamp for ``flush``."""
        if result is not None:
            self._results.append(result)
            self._times.append(time_ms)

    def flush(self) -> None:
        """Pass on the results that were added."""
        results, times = self._results, self._times
        self._results, self._times = [], []
        for begin in range(0, len(results), ROWS_MAX):
            some = results[begin : begin + ROWS_MAX]
            keys, values = copied_all([result.key for result in some]), [result.value for result in some]
            headers = [result.headers for result in some]
            self.feed(made_rows(self.name, keys, values, times[begin : begin + ROWS_MAX], headers))


class FinalOutput(WindowOutput):
    """Passes on each result once, when its window closes. The timestamp is the last millisecond of the window."""


class LateOutput(WindowOutput):
    """Passes on records whose windows are closed, with how late they came in a header."""


class ChangeOutput(WindowOutput):
    """Passes on a result for each record and window. The timestamp is that of the newest record in the window."""


class PeriodicChangeOutput(WindowOutput):
    """Passes on the results of windows that have changed, every ``every_ms`` by the wall clock.

    A result is pending from its change until then. The window step keeps that in a store, under this port's ``bit``,
    so a crash neither loses nor repeats a result. The watermark behind this port does not pass a pending result.
    """

    def __init__(self, name: str, parts: TaskContext, store: str, every_ms: int, bit: int) -> None:
        super().__init__(name, parts)
        self.bit = bit
        self._every_ms = every_ms
        self._step: WindowStep = parts.shared[store]
        self._next_ms = parts.now_ms() + every_ms
        self._pending: dict[tuple[bytes, int], tuple[int, WindowKey]] = {}  # timestamps and windows, by ``_index``
        self._oldest_ms: int | None = None  # at most the smallest of these timestamps
        for window, time_ms in self._step.pending(bit):
            self.changed(window, time_ms)
        self._received_ms = self._passed_ms = NEVER  # watermarks

    def _index(self, window: WindowKey) -> tuple[bytes, int]:
        return self._step.order(window[1]), window[0]

    def changed(self, window: WindowKey, time_ms: int) -> None:
        """Note that the result of a window is pending."""
        self._pending[self._index(window)] = time_ms, window
        self._oldest_ms = time_ms if self._oldest_ms is None else min(self._oldest_ms, time_ms)

    def take(self, window: WindowKey) -> int | None:
        """Forget a window. Returns the timestamp of its result if that was pending."""
        time_ms, _ = self._pending.pop(self._index(window), (None, None))
        if not self._pending:
            self._oldest_ms = None
        return time_ms

    @property
    def due_ms(self) -> int | None:
        """See Step.due_ms."""
        return self._next_ms if self._pending else None

    def tick(self) -> None:
        """See Step.tick."""
        now_ms, step = self._parts.now_ms(), self._step
        if not self._pending or now_ms < self._next_ms:
            return
        pending, self._pending, self._oldest_ms = self._pending, {}, None
        self._next_ms = now_ms + self._every_ms
        for _, (time_ms, window) in sorted(pending.items(), key=lambda entry: (entry[1][0], entry[0])):
            self.add(step.result(window), time_ms)
            step.passed_on(window, self.bit, time_ms)
        self.flush()
        self.pass_time(self._received_ms)

    def pass_time(self, time_ms: int) -> None:
        """See Step.pass_time."""
        self._received_ms = time_ms
        if self._oldest_ms is not None:
            time_ms = min(time_ms, self._oldest_ms)
        self._passed_ms = max(self._passed_ms, time_ms)
        super().pass_time(self._passed_ms)


class WindowOutputs(NamedTuple):
    """The ports of a window step, by kind."""

    final: list[FinalOutput]
    changes: list[ChangeOutput]
    periodic: list[PeriodicChangeOutput]
    late: list[LateOutput]


def ports_among(outputs: Sequence[Step]) -> WindowOutputs:
    """Sort the outputs of a window step."""
    kinds = FinalOutput, ChangeOutput, PeriodicChangeOutput, LateOutput
    return WindowOutputs._make([port for port in outputs if isinstance(port, kind)] for kind in kinds)
