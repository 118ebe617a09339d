"""Per-key timers. When a timer is due, the record that it carries is passed to a user function.

Timers are kept in a store, so they survive a worker's failure, and are committed together with all other effects.
"""

from collections.abc import Callable, Sequence
from functools import partial
from heapq import heappop, heappush
from itertools import count
from typing import Any, NamedTuple

import msgspec

from ottla.client import Codec
from ottla.client.spi.records import FunctionCodec

from ..errors import OnError
from ..rows import Record, Rows, Timer, synthetic_rows
from ..steps.plain import PROCESS, PlainStep, UserFunction
from ..steps.step import Step, TaskContext
from ..values import copied
from .store import ALWAYS, Store, StoreSpec

TIMERS = "-timers"
"""The name suffix of the store with the timers of another store."""
EVENT, WALL = 0, 1
"""The clocks, as the store has them."""
TimerKey = tuple[int, Any]
"""The clock, and the record's key and the timer's name."""
STALE_MIN = 1_000
"""Replaced timers stay in the heaps. These are rebuilt after this many entries, plus four for each live timer."""


class _Due(NamedTuple):
    """A timer in the heap. Timers with equal due times fire in the order of their encoded keys, shorter keys first."""

    due_ms: int
    order: bytes
    number: int
    key: TimerKey


class TimedProcess(PlainStep):
    """Calls a function for each record, and ``on_time`` for each record whose timer is due.

    ``on_time`` gets the record with the due time as its timestamp. The timer store has that time, headers and value.

    A timer is due when the watermark reaches it. If another partition holds the watermark back, a key's timers are also
    due when a record of that key comes from a partition whose own watermark has passed them. So no record overtakes its
    key's timers.
    """

    def __init__(
        self,
        name: str,
        context: TaskContext,
        function: UserFunction,
        on_time: UserFunction,
        specs: tuple[StoreSpec, ...],
        timers: StoreSpec,
        on_error: OnError | None,
    ) -> None:
        super().__init__(name, context, PROCESS, function, on_error)
        self._stores = [context.store(spec) for spec in specs]
        self._on_record, self._on_timer = partial(self._call, function), partial(self._call, on_time)
        self._timers: Store[TimerKey, Any] = context.store(timers)
        self._order = timers.codecs[0].encode
        self._due: tuple[list[_Due], list[_Due]] = [], []  # heaps by clock; some entries are out of date
        self._names: dict[bytes, set[str]] = {}  # of the timers in event time by encoded key; also of former ones
        self._numbers = count()
        self._scheduled = self._scheduled_max = 0  # entries since the last rebuild
        self._rebuild()
        self.time_key = timers.name
        self.time_ms = self.saved_time_ms(context.times, timers.name)

    def _rebuild(self) -> None:
        for heap in self._due:
            heap.clear()
        self._names.clear()
        self._scheduled = 0
        for key, (due_ms, *_) in self._timers.items():
            self._schedule(key, due_ms)
        self._scheduled_max = 4 * self._scheduled + STALE_MIN

    def _schedule(self, key: TimerKey, due_ms: int) -> None:
        heappush(self._due[key[0]], _Due(due_ms, self._order(key), next(self._numbers), key))
        self._scheduled += 1
        if key[0] == EVENT:
            self._names.setdefault(self._order((EVENT, ("", key[1][1]))), set()).add(key[1][0])

    def feed(self, rows: Rows) -> None:
        self._counts.records += len(rows.values)
        failures = self._context.failures
        for index, own_ms in enumerate(self._context.own_watermarks(rows)):
            if own_ms > self.time_ms:
                self._fire_of_key(rows.keys[index], own_ms)
            if failures.stopped is not None:
                return
            self._handle(self._on_record, rows.part(index, index + 1))
            self.on_time()  # a record that is out of order may set a timer that is already due
        self._context.times[self.time_key] = self.time_ms

    def _handle(self, function: UserFunction, row: Rows) -> None:
        self._function = function
        self._atomically(self._pass_on_results, row)
        if self._scheduled > self._scheduled_max:
            self._rebuild()

    def _pass_on_results(self, row: Rows) -> None:
        results, row = self._results(row.records(), row)
        if any(results):
            self.pass_on(self._operation.combine(results, row))

    def _call(self, function: UserFunction, record: Record[Any, Any]) -> list[Any]:
        assert PROCESS.finish is not None
        results = PROCESS.finish(function(record, *self._stores))
        for result in results:
            if isinstance(result, Timer):
                self._set(result)
        return [result for result in results if not isinstance(result, Timer)]

    def _set(self, timer: Timer) -> None:
        record, clock = timer.record, WALL if timer.wall else EVENT
        key = clock, (timer.name, record.key)
        if timer.after_ms is None:
            self._timers.pop(key, None)
            return
        due_ms = timer.after_ms + (self._context.now_ms() if timer.wall else record.timestamp_ms)
        self._timers[key] = due_ms, record.headers, record.value
        self._schedule((clock, (timer.name, copied(record.key))), due_ms)

    # --- firing ------------------------------------------------------------------------------------------------------

    @property
    def due_time_ms(self) -> int | None:
        return self._due[EVENT][0].due_ms if self._due[EVENT] else None

    def next_result_ms(self, output: Step) -> int | None:
        heap = self._due[EVENT]
        while heap and self._timers.get(heap[0].key, (None,))[0] != heap[0].due_ms:
            heappop(heap)
        return self.due_time_ms

    @property
    def due_ms(self) -> int | None:
        return self._due[WALL][0].due_ms if self._due[WALL] else None

    def on_time(self) -> None:
        self._fire_until(EVENT, self.time_ms)

    def tick(self) -> None:
        # A record in a backlog may replace a timer, so the clock alone would report a silence that never was.
        self._fire_until(WALL, min(self._context.now_ms(), max(self._context.handled_ms, self.time_ms)))

    def _fire_until(self, clock: int, now_ms: int) -> None:
        heap = self._due[clock]
        while heap and heap[0].due_ms <= now_ms and self._context.failures.stopped is None:
            due = heappop(heap)
            stored = self._timers.get(due.key)
            if stored is not None and stored[0] == due.due_ms:
                self._fire(due.key)

    def _fire_of_key(self, plain: Any, until_ms: int) -> None:
        """Fire the event-time timers of the record key ``plain`` that are due by ``until_ms``, in order."""
        encoded = self._order((EVENT, ("", plain)))
        while self._context.failures.stopped is None and (names := self._names.get(encoded)):
            keys = [key for name in names if (key := (EVENT, (name, plain))) in self._timers]
            first = min(((self._timers[key][0], self._order(key), key) for key in keys), default=None)
            if first is None or first[0] > until_ms:
                return
            self._fire((EVENT, (first[2][1][0], copied(plain))))

    def _fire(self, key: TimerKey) -> None:
        due_ms, headers, value = self._timers.pop(key)
        self._context.times[self.time_key] = self.time_ms
        self._handle(self._on_timer, synthetic_rows(self.name, [key[1][1]], [value], [due_ms], [headers]))


ARRAY_OF_3 = b"\x93"
"""The first byte of an encoded timer's key. The record's key follows, so that all timers of a key are together."""


class WaitingTimer(NamedTuple):
    """A timer that is not due yet. With ``wall``, ``due_ms`` is by the wall clock, and else in event time."""

    key: Any
    value: Any
    due_ms: int
    name: str
    wall: bool


class TimerView:
    """Presents the entries of a timer store to queries, as WaitingTimers. See ``Grouped``."""

    what = "timers"
    has_events = True

    def __init__(self, key: Codec[Any] | None) -> None:
        self.key = key

    def span(self, key: bytes, begin_ms: int, end_ms: int) -> tuple[bytes, bytes]:
        first = ARRAY_OF_3 + msgspec.msgpack.encode(key)
        return first, first + b"\xff"

    def shown(self, entries: Sequence[tuple[Any, Any]], begin_ms: int, end_ms: int) -> Sequence[WaitingTimer]:
        found = [WaitingTimer(key[1][1], value[2], value[0], key[1][0], key[0] == WALL) for key, value in entries]
        return [timer for timer in found if begin_ms <= timer.due_ms < end_ms]

    def changed(self, key: Any, value: Any) -> dict[str, Any]:
        clock, (name, plain) = key
        if value is None:  # it was due, or removed
            return {"key": plain, "value": None, "due_ms": None, "name": name, "wall": clock == WALL}
        return self.shown([(key, value)], *ALWAYS)[0]._asdict()


def timer_codecs(key: Codec[Any] | None, value: Codec[Any] | None) -> tuple[Codec[Any], Codec[Any]]:
    """Return the key and value codecs of a timer store, given those of the records that the timers carry."""
    encode_key, decode_key = _either(key)
    encode_value, decode_value = _either(value)

    def write_key(given: Any) -> bytes:
        clock, (name, plain) = given
        return msgspec.msgpack.encode((encode_key(plain), clock, name))

    def read_key(data: bytes) -> Any:
        plain, clock, name = msgspec.msgpack.decode(data)
        return clock, (name, decode_key(plain))

    def write(given: Any) -> bytes:
        return msgspec.msgpack.encode((*given[:2], encode_value(given[2])))

    def read(data: bytes) -> Any:
        due_ms, headers, plain = msgspec.msgpack.decode(data)
        return due_ms, tuple((name, content) for name, content in headers), decode_value(plain)

    return FunctionCodec(write_key, read_key), FunctionCodec(write, read)


def _either(codec: Codec[Any] | None) -> tuple[Callable[[Any], Any], Callable[[Any], Any]]:
    if codec is None:
        return (lambda given: given), (lambda data: data)
    return (
        lambda given: None if given is None else codec.encode(given),
        lambda data: None if data is None else codec.decode(data),
    )
