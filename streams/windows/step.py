"""The base of all steps that keep windows.

A window is open until the watermark reaches its end plus the grace. Then it is closed: its final result is forwarded,
and it stays in the store only for queries. Windows close in the order of their ends, and then of their encoded keys, so
the order of results depends neither on how far the watermark jumps nor on the order of a store.

A step with ``changes()`` outputs may have a second store. For each open window it has the time of the newest record,
and a bit for each periodic output that has not forwarded the current result.

After a change, a store may lack earlier records. The task's times then have the newest event time among them, and a
window that could contain that time or an earlier one is *incomplete*. It has no final result, its changes are marked,
and the steps downstream learn up to which time results are missing.
"""

import struct
from abc import abstractmethod
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import count, repeat
from operator import sub
from typing import Any, NamedTuple

from ottla.client import Codec
from ottla.client.spi.records import FunctionCodec

from ..errors import FutureRecord, LateRecord, MissingKey, OnError, StateRefused, StoreUnreadable
from ..rows import END, START, Headers, InputRecordOrigin, Rows, TimedBatch, Window, synthetic_rows
from ..runtime.watermarks import AHEAD_MS, NEVER
from ..state.codecs import BYTES, Bounded, bound_of
from ..state.steps import Fold, merged
from ..state.store import ALWAYS, Store, StoreSpec
from ..steps.failures import KEPT, Row
from ..steps.plain import MAP, PlainStep
from ..steps.step import GRACE, INCOMPLETE, Step, TaskContext
from ..values import copied_all
from .kinds import Calendar, CountedKind, FixedKind, SessionKind, Sliding, Until, WindowKind

# --- outputs ----------------------------------------------------------------------------------------------------------
# The outputs of a window step: final results, changes of results, and late records.

LATE = "ottla.streams.late"
"""The header with how far a record was behind the watermark, in milliseconds."""
INCOMPLETE_WINDOW = ("ottla.streams.incomplete.window", b"true")
"""The header of a change of an incomplete window."""
VALUE = "ottla.streams.repartition.value"
"""The header of a record whose value is needed only if it is late. No function sees it. See ``late_values``."""
ROWS_MAX = 5_000
"""The most results that a window's output forwards at a time."""

WindowKey = tuple[int, Any]
"""The key of a window in its store: a time, which is usually its start, and the key of its records."""


class WindowResult(NamedTuple):
    """The result of one window. A value of None retracts a window that was merged into another one."""

    key: Any
    value: Any
    start_ms: int
    end_ms: int

    @property
    def headers(self) -> Headers:
        return Window(self.start_ms, self.end_ms).headers


def with_late_value(rows: Rows, position: int, reason: Exception) -> tuple[InputRecordOrigin, Row, Exception]:
    """Return a row for ``FailureHandler.keep``. If its value is in the header VALUE, the record gets it back."""
    record = rows.origin(position)
    if (data := dict(record.headers).get(VALUE)) is not None:
        record = record._replace(value=data, headers=tuple(each for each in record.headers if each[0] != VALUE))
    return record, rows.row(position), reason


def without_future(step: Step, context: TaskContext, rows: Rows) -> Rows:
    """Write the rows that are over AHEAD_MS in the future as dead letters, and return the others.

    No watermark reaches their times soon, so a window or a join of streams would hold them without any result.
    """
    now_ms = context.now_ms()
    with suppress(TypeError):  # a function has set a time of another type, for which only its own row must fail
        if max(rows.times, default=NEVER) <= now_ms + AHEAD_MS:
            return rows
    if not (future := [at for at, it in enumerate(rows.times) if type(it) is int and it > now_ms + AHEAD_MS]):
        return rows
    step.dropped("future", len(future), rows.origin(future[0]), KEPT)
    context.failures.keep(step.name, [with_late_value(rows, at, FutureRecord(rows.times[at], now_ms)) for at in future])
    return rows.without(future)


class WindowOutput(Step):
    """One of the streams that leave a window step."""

    def __init__(self, name: str, context: TaskContext) -> None:
        super().__init__(name, context)
        self._results: list[WindowResult] = []
        self._times: list[int] = []
        self.complete_from_ms: int | None = None  # windows that start earlier are incomplete

    def feed(self, rows: Rows) -> None:
        self._counts.records += len(rows.values)
        self.pass_on(rows)

    def add(self, result: WindowResult | None, time_ms: int) -> None:
        if result is not None:
            self._results.append(result)
            self._times.append(time_ms)

    def flush(self) -> None:
        results, times = self._results, self._times
        self._results, self._times = [], []
        for begin in range(0, len(results), ROWS_MAX):
            some = results[begin : begin + ROWS_MAX]
            keys, values = copied_all([result.key for result in some]), [result.value for result in some]
            headers: list[Headers] = [((START, b"%d" % it[2]), (END, b"%d" % it[3])) for it in some]
            if (from_ms := self.complete_from_ms) is not None:
                headers = [(*it.headers, INCOMPLETE_WINDOW) if it.start_ms < from_ms else it.headers for it in some]
            self.feed(synthetic_rows(self.name, keys, values, times[begin : begin + ROWS_MAX], headers))


class FinalOutput(WindowOutput):
    """Forwards each result once, when its window closes. The timestamp is the last millisecond of the window."""


class LateOutput(WindowOutput):
    """Forwards records that have missed a window. A header says how many ms each was behind the watermark."""


class ChangeOutput(WindowOutput):
    """Emits a window's result each time a record changes it, with the timestamp of the window's newest record."""


class PeriodicChangeOutput(WindowOutput):
    """Forwards the results of windows that have changed, every ``every_ms`` by the wall clock.

    A changed result is pending until it is forwarded. The window step stores that flag as this output's ``bit``, so a
    crash neither loses nor repeats a result. The downstream watermark does not pass a pending result.
    """

    def __init__(self, name: str, context: TaskContext, store: str, every_ms: int, bit: int) -> None:
        super().__init__(name, context)
        self.bit = bit
        self._every_ms = every_ms
        self._step: WindowStep = context.shared[store]
        self._next_ms = context.now_ms() + every_ms
        self._pending: dict[tuple[bytes, int], tuple[int, WindowKey]] = {}  # timestamps and windows, by ``_index``
        self._oldest_ms: int | None = None  # at most the smallest of these timestamps
        for window, time_ms in self._step.pending(bit):
            self.changed(window, time_ms)
        self._received_ms = self._passed_ms = NEVER  # watermarks

    def _index(self, window: WindowKey) -> tuple[bytes, int]:
        return self._step.order(window[1]), window[0]

    def changed(self, window: WindowKey, time_ms: int) -> None:
        self._pending[self._index(window)] = time_ms, window
        self._oldest_ms = time_ms if self._oldest_ms is None else min(self._oldest_ms, time_ms)

    def take(self, window: WindowKey) -> int | None:
        """Remove a window from the pending results. Returns its result's timestamp, or None if it was not pending."""
        time_ms, _ = self._pending.pop(self._index(window), (None, None))
        if not self._pending:
            self._oldest_ms = None
        return time_ms

    @property
    def due_ms(self) -> int | None:
        return self._next_ms if self._pending else None

    def tick(self) -> None:
        now_ms, step = self._context.now_ms(), self._step
        if not self._pending or now_ms < self._next_ms:
            return
        pending, self._pending, self._oldest_ms = self._pending, {}, None
        self._next_ms = now_ms + self._every_ms
        for _, (time_ms, window) in sorted(pending.items(), key=lambda entry: (entry[1][0], entry[0])):
            self.add(step.result(window), time_ms)
            step.passed_on(window, self.bit, time_ms)
        self.complete_from_ms = step.complete_from_ms
        self.flush()
        self.pass_time(self._received_ms)

    def pass_time(self, time_ms: int) -> None:
        self._received_ms = time_ms
        if self._oldest_ms is not None:
            time_ms = min(time_ms, self._oldest_ms)
        self._passed_ms = max(self._passed_ms, time_ms)
        super().pass_time(self._passed_ms)


class WindowOutputs(NamedTuple):
    """The outputs of a window step, by kind."""

    final: list[FinalOutput]
    changes: list[ChangeOutput]
    periodic: list[PeriodicChangeOutput]
    late: list[LateOutput]


# --- codecs -----------------------------------------------------------------------------------------------------------

LENGTH, SIZE = 4, 8
_CHANGE = struct.Struct(">qQ")
CHANGES: Codec[Any] = FunctionCodec(lambda given: _CHANGE.pack(*given), _CHANGE.unpack)
"""The codec of the time of a window's newest record, and the bits of the outputs for which its result is pending."""


def key_order(codec: Codec[Any] | None, store: str = "a store") -> Callable[[Any], bytes]:
    """Return a function that encodes a key for sorting and indexing, or raises StateRefused if it cannot.

    Python's comparisons are unsuitable: 0.0 and -0.0 are two keys, and a dictionary has neither an order nor a hash.
    """
    encode = (codec or BYTES).encode

    def encoded(key: Any) -> bytes:
        try:
            return encode(key)
        except Exception as error:  # the codec may be the program's and raise anything
            raise StateRefused(f"{store} cannot have the key {key!r:.100}: {error}") from error

    return encoded


def after_numbers(codec: Codec[Any] | None, count: int = 1) -> Codec[Any]:
    """Return a codec for tuples of ``count`` non-negative integers followed by one value of ``codec``."""

    def encode(given: tuple[Any, ...]) -> bytes:
        data: bytes = given[-1] if codec is None else codec.encode(given[-1])
        return b"".join([number.to_bytes(SIZE, "big") for number in given[:-1]]) + data

    def decode(data: bytes) -> tuple[Any, ...]:
        rest = data[SIZE * count :]
        numbers = (int.from_bytes(data[begin : begin + SIZE], "big") for begin in range(0, SIZE * count, SIZE))
        return (*numbers, rest if codec is None else codec.decode(rest))

    def bound(given: tuple[Any, ...]) -> int | None:
        size = bound_of_rest(given[-1]) if given[-1] is not None and min(given[:-1]) >= 0 else None
        return None if size is None else SIZE * count + size

    bound_of_rest = bound_of(codec)
    return Bounded(encode, decode, bound)


# A window is found by its start and its key. Those of one key follow each other, so that a query finds them:
# | length of the key: u32 | key | start: i64 |


def encode_window_key(key: bytes, start_ms: int) -> bytes:
    """Return the store key of a window: the length of the encoded record key, that key, and the window's start."""
    return b"%b%b%b" % (len(key).to_bytes(LENGTH, "big"), key, start_ms.to_bytes(SIZE, "big", signed=True))


def window_keys(codec: Codec[Any] | None) -> Codec[Any]:
    """Return a codec for the keys of a window store, which are (window start, record key)."""

    def encode(given: tuple[int, Any]) -> bytes:
        start_ms, key = given
        return encode_window_key(key if codec is None else codec.encode(key), start_ms)

    def decode(data: bytes) -> tuple[int, Any]:
        key = data[LENGTH:-SIZE]
        return int.from_bytes(data[-SIZE:], "big", signed=True), key if codec is None else codec.decode(key)

    return FunctionCodec(encode, decode)


# --- step -------------------------------------------------------------------------------------------------------------

KEPT_GROUPS = 50
"""Removal times of closed windows are rounded up to 1/KEPT_GROUPS of ``keep``, so that few must be tracked."""
ADDED, TOO_LATE, NO_VALUE = range(3)
"""The outcomes of adding a record. TOO_LATE: at least one of its windows is closed. NO_VALUE: its value is None, which
cannot start a ``reduce`` or give a deadline."""


class WindowSpec(NamedTuple):
    """The description of a window step. ``key`` encodes the records' keys. ``changes`` tracks the pending results."""

    store: StoreSpec
    key: Codec[Any] | None
    fold: Fold
    on_error: OnError | None
    changes: StoreSpec | None = None


class WindowStep(PlainStep):
    """Collects the records of each key in windows. Results leave it through its outputs.

    ``kind`` sets how long a window stays open after its end, and then in the store for queries, in event time.
    """

    def __init__(self, name: str, context: TaskContext, spec: WindowSpec, kind: WindowKind) -> None:
        super().__init__(name, context, MAP, self._update, spec.on_error)
        self._store: Store[WindowKey, Any] = context.store(spec.store)
        self._changes: Store[WindowKey, tuple[int, int]] | None = spec.changes and context.store(spec.changes)
        self._fold = spec.fold
        self.order = key_order(spec.key, f"the store {spec.store.name}")
        self._key_codec = spec.key
        self._grace_ms, self._keep_ms = (0, 0) if isinstance(kind, CountedKind) else (kind.grace_ms, kind.keep_ms)
        self._kept: defaultdict[int, list[WindowKey]] = defaultdict(list)  # closed windows, by the time of removal
        self.time_key = "" if isinstance(kind, CountedKind) else spec.store.name
        self.time_ms = self.saved_time_ms(context.times, spec.store.name)
        self._missed_ms = context.times.get(INCOMPLETE + spec.store.name, NEVER)
        self._reported_ms = NEVER  # the steps downstream know that results up to this time are missing
        context.shared[spec.store.name] = self

    @cached_property
    def _by_kind(self) -> WindowOutputs:
        kinds = FinalOutput, ChangeOutput, PeriodicChangeOutput, LateOutput
        return WindowOutputs._make([output for output in self.outputs if isinstance(output, kind)] for kind in kinds)

    # --- records -----------------------------------------------------------------------------------------------------

    def feed(self, rows: Rows) -> None:
        self._counts.records += len(rows.values)
        if self.time_key and not (rows := without_future(self, self._context, rows)).values:
            return
        if not self.takes_batches or not isinstance(rows.batch, TimedBatch):
            self._feed(rows)
            return
        watermarks = [rows.batch.watermarks[index] for index in rows.indices]
        if max(map(sub, watermarks, rows.times)) <= self._grace_ms:  # no row is late, whenever the windows close
            self._feed(rows)
            return
        begin = 0
        while begin < len(watermarks) and self._context.failures.stopped is None:
            end = bisect_left(watermarks, self.next_due_ms(watermarks[begin]), begin)
            self.advance(self, watermarks[begin])
            self._feed(rows.part(begin, end))
            begin = end

    @property
    def can_take_batches(self) -> bool:
        return bool(self.time_key) and not self._by_kind.changes and not self._by_kind.periodic

    def reach(self, time_ms: int) -> None:
        if self.takes_batches and time_ms > self.time_ms:  # no later step needs the watermarks on the way
            self.time_ms = time_ms
            self.on_time()
        super().reach(time_ms)

    def _feed(self, rows: Rows) -> None:
        self._save_time()
        rows = rows._replace(keys=copied_all(rows.keys))  # the indexes keep them
        if not self._by_kind.changes and not self._by_kind.periodic and self._add_all(rows):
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
            raise MissingKey("a record without a key cannot be added to a window")
        return self._add(time_ms, key, value)

    @abstractmethod
    def _add(self, time_ms: int, key: Any, value: Any) -> int:
        """Add a record to its open windows, and return an outcome such as ADDED. Changes nothing if the fold fails."""

    def _drop(self, outcomes: Sequence[int], rows: Rows) -> None:
        """Count late and valueless rows as dropped. Late ones go to the late outputs, or else become dead letters."""
        if NO_VALUE in outcomes:
            self.dropped("no_value", outcomes.count(NO_VALUE), rows.origin(outcomes.index(NO_VALUE)))
        if TOO_LATE not in outcomes:
            return
        late, outputs = rows.only([outcome == TOO_LATE for outcome in outcomes]), self._by_kind.late
        self.dropped("late", len(late.values), late.origin(0), "late() passes it on" if outputs else KEPT)
        watermarks = [self.time_ms] * len(late.values)
        if self.is_direct and isinstance(late.batch, TimedBatch) and late.batch.watermarks:
            watermarks = [max(self.time_ms, late.batch.watermarks[index]) for index in late.indices]
        if not outputs:
            reasons = map(self._why_late, watermarks, late.times, late.values)
            self._context.failures.keep(self.name, list(map(with_late_value, repeat(late), count(), reasons)))
            return
        headers: Sequence[Any] = [
            (*given, (LATE, b"%d" % (watermark_ms - time_ms)))
            for given, watermark_ms, time_ms in zip(late.headers, watermarks, late.times, strict=True)
        ]
        for output in outputs:
            output.feed(late._replace(keys=copied_all(late.keys), values=copied_all(late.values), headers=headers))

    def _why_late(self, watermark_ms: int, time_ms: int, value: Any) -> LateRecord:
        return LateRecord("its window had closed", watermark_ms + 1 - self._first_end_ms(time_ms))

    def _first_end_ms(self, time_ms: int) -> int:
        """Return the watermark at which the first window of a record would close without a grace period."""
        return time_ms + 1

    # --- results -----------------------------------------------------------------------------------------------------

    @abstractmethod
    def _result(self, window: WindowKey) -> WindowResult:
        """Return the current result of a window in the store."""

    def result(self, window: WindowKey) -> WindowResult | None:
        """Return the current result of a window, or None if a function of the fold fails. ``on_error`` applies then."""
        try:
            return self._result(window)
        except StoreUnreadable:
            raise
        except Exception as error:
            self._fail(window, error)
            return None

    def _fail(self, window: WindowKey, error: Exception) -> None:
        self._counts.errors += 1
        origin = synthetic_rows(self.name, [window[1]], [None], [max(0, window[0])], [()]).origin(0)
        self._context.failures.handle(self.name, origin, error, self._on_error)

    def _changed(self, window: WindowKey, time_ms: int) -> None:
        """Notify the ``changes()`` outputs that a window has changed. ``time_ms`` is the time of one of its records."""
        by_kind = self._by_kind
        if self._changes is not None:
            time_ms = max(time_ms, self._changes.get(window, (0, 0))[0])
            self._changes[window] = time_ms, sum(output.bit for output in by_kind.periodic)
        for output in by_kind.changes:
            output.add(self.result(window), time_ms)
        for periodic in by_kind.periodic:
            periodic.changed(window, time_ms)

    def _close(self, window: WindowKey) -> None:
        """Emit a closing window's result to ``final()``, and to each ``changes(every=)`` that has not sent it yet."""
        for final in self._by_kind.final:
            if (result := self.result(window)) is not None and not self._withholds(result):
                final.add(result, result.end_ms - 1)
        for periodic in self._by_kind.periodic:
            if (time_ms := periodic.take(window)) is not None:
                periodic.add(self.result(window), time_ms)
        self._forget_changes(window)

    def _forget_changes(self, window: WindowKey) -> None:
        if self._changes is not None and window in self._changes:
            del self._changes[window]

    def _flush(self) -> None:
        for output in self.outputs:
            assert isinstance(output, WindowOutput)
            output.complete_from_ms = self.complete_from_ms
            output.flush()

    # --- incomplete windows ------------------------------------------------------------------------------------------

    def _windows_with(self, time_ms: int) -> tuple[int, int]:
        """Return the last start of a window that a record of this time could belong to, and that window's end."""
        return time_ms, time_ms + 1

    @property
    def complete_from_ms(self) -> int | None:
        return None if self._missed_ms == NEVER else self._windows_with(self._missed_ms)[0] + 1

    def _closed_ms(self) -> int:
        """Return an upper bound for the ends of the closed windows."""
        return self.time_ms - self._grace_ms

    def forgotten_ms(self, time_ms: int) -> int | None:
        return self._windows_with(time_ms)[1] + self._grace_ms if self.time_key else None

    def miss(self, time_ms: int, topics: Collection[str] | None) -> None:
        if not self.time_key:
            super().miss(time_ms, topics)
        elif time_ms != NEVER and (topics is None or self._store.spec.changelog in topics):
            self._lacks_records(time_ms)
            self._report_missing(self._windows_with(time_ms)[1] - 1)
        else:
            for output in self.outputs:
                output.miss(max(NEVER, self._closed_ms() - 1) if output in self._by_kind.final else time_ms, topics)

    def _lacks_records(self, time_ms: int) -> None:
        self._missed_ms = self._context.times[INCOMPLETE + self.time_key] = max(self._missed_ms, time_ms)

    def _report_missing(self, time_ms: int) -> None:
        if time_ms > self._reported_ms:
            self._reported_ms = time_ms
            for output in self.outputs:
                output.miss(time_ms, None)

    def _withholds(self, result: WindowResult) -> bool:
        """Return whether a final result is incomplete. If so, it is counted as dropped."""
        if (from_ms := self.complete_from_ms) is None or result.start_ms >= from_ms:
            return False
        window = f"the window from {result.start_ms} to {result.end_ms} of the key {result.key!r:.100}"
        self.dropped("incomplete", detail=f"{window} in the store {self.time_key}")
        self._report_missing(result.end_ms - 1)
        return True

    # --- for periodic outputs -----------------------------------------------------------------------------------------

    @abstractmethod
    def _open_windows(self) -> Iterable[tuple[WindowKey, int]]:
        """Return the open windows, each with the time of its newest record or a lower bound for that time."""

    def pending(self, bit: int) -> list[tuple[WindowKey, int]]:
        """Return (window, timestamp) for each open window whose newest result a periodic output has yet to emit.

        ``bit`` identifies that output. A window missing from ``_changes`` is from an older release, and is pending.
        """
        assert self._changes is not None
        found = ((window, self._changes.get(window, (time_ms, bit))) for window, time_ms in self._open_windows())
        return [(window, time_ms) for window, (time_ms, bits) in found if bits & bit]

    def passed_on(self, window: WindowKey, bit: int, time_ms: int) -> None:
        """Record that the periodic output identified by ``bit`` has emitted a window's current result."""
        assert self._changes is not None
        _, bits = self._changes.get(window, (time_ms, sum(output.bit for output in self._by_kind.periodic)))
        self._changes[window] = time_ms, bits & ~bit

    # --- event time --------------------------------------------------------------------------------------------------

    def _save_time(self) -> None:
        times, store = self._context.times, self._store.spec.name
        times[store], times[GRACE + store] = self.time_ms, self._grace_ms

    def saved_time_ms(self, times: Mapping[str, int], store: str) -> int:
        """Return a watermark at which exactly the same windows are closed, even if the grace has changed."""
        time_ms = times.get(store, NEVER)
        return NEVER if time_ms == NEVER else time_ms - times.get(GRACE + store, self._grace_ms) + self._grace_ms

    def on_time(self) -> None:
        """Close the windows that are due, and delete the closed ones whose ``keep`` period has passed."""
        has_closed = self._close_due()
        old = [until_ms for until_ms in self._kept if until_ms <= self.time_ms]
        for until_ms in old:
            for window in self._kept.pop(until_ms):
                self._remove(window)
        if has_closed or old:
            self._save_time()
            self._flush()

    @abstractmethod
    def _close_due(self) -> bool:
        """Call ``_close``, in order, for each window that is due at the watermark. Returns whether anything was due."""

    def _remove(self, window: WindowKey) -> None:
        """Remove a window that was kept for queries."""
        del self._store[window]

    def _remove_later(self, window: WindowKey, end_ms: int) -> None:
        """Schedule a closed window's deletion for the end of its ``keep`` period, or delete it now if that is 0."""
        if not self._keep_ms:
            del self._store[window]
            return
        until_ms = end_ms + self._grace_ms + self._keep_ms
        self._kept[until_ms + -until_ms % max(1, self._keep_ms // KEPT_GROUPS)].append(window)

    @property
    def due_time_ms(self) -> int | None:
        end_ms = self._next_end_ms
        return None if end_ms is None else end_ms + self._grace_ms

    def next_result_ms(self, output: Step) -> int | None:
        end_ms = self._next_end_ms
        return end_ms - 1 if end_ms is not None and output in self._by_kind.final else None

    @property
    def _next_end_ms(self) -> int | None:
        """The end of the first window that will close, or None."""
        return None

    def pass_time(self, time_ms: int) -> None:
        """Forward the watermark minus the grace period, so that results of open windows are not late downstream."""
        super().pass_time(max(-1, time_ms - self._grace_ms))


# --- windows as queries show them -------------------------------------------------------------------------------------

CALENDAR_MS_MAX = {
    unit: (days + 1) * 86_400_000
    for unit, days in {"day": 1, "week": 7, "month": 31, "quarter": 92, "year": 366}.items()
}
"""The longest windows of each unit. A zone that crosses the date line repeats a day."""


class WindowView:
    """Presents the entries of a window store as WindowResults, for interactive queries. See ``Grouped``."""

    what = "windows"

    def __init__(self, key: Codec[Any] | None, kind: WindowKind, fold: Fold) -> None:
        self.key = key
        self._kind = kind
        self._fold = fold
        self.has_events = not isinstance(kind, Sliding)  # there, a window is made of several entries

    def span(self, key: bytes, begin_ms: int, end_ms: int) -> tuple[bytes, bytes]:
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
        return encode_window_key(key, begin_ms), encode_window_key(key, end_ms)

    def shown(self, entries: Sequence[tuple[Any, Any]], begin_ms: int, end_ms: int) -> Sequence[WindowResult]:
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
        """Return the sliding windows that end at each record in the range, or if it has none, at the range's end."""
        ends = [timestamp for (timestamp, _), _ in entries if begin_ms <= timestamp < end_ms] or [end_ms - 1]
        results = []
        for end in ends:
            inside = [(key, state) for (timestamp, key), state in entries if end - size_ms < timestamp <= end]
            if inside:
                state = merged(self._fold, [state for _, state in inside])
                results.append(WindowResult(inside[0][0], self._fold.result(state), end + 1 - size_ms, end + 1))
        return results

    def changed(self, key: Any, value: Any) -> dict[str, Any]:
        if value is None:  # it is over, or part of another one
            return {"key": key[1], "value": None, "end_ms" if isinstance(self._kind, Until) else "start_ms": key[0]}
        return self._result(key, value)._asdict()
