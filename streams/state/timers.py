"""Timers of single keys: a function gets a record again, once time has come so far.

A timer is an entry of a store, so it survives its worker, and it belongs to the same transaction as all other effects.
"""

from collections.abc import Callable, Iterator, Sequence
from heapq import heappop, heappush
from itertools import count
from typing import Any, NamedTuple

import msgspec

from ottla.client import Codec
from ottla.client.serializers import FunctionCodec

from ..errors import OnError
from ..event_time import NEVER
from ..rows import Rows, Timer, made_rows
from ..steps.operations import PROCESS, Function
from ..steps.plain import PlainStep
from ..steps.step import TaskParts
from .grouped import ALWAYS
from .store import Store, StoreSpec

TIMERS = "-timers"
"""Ends the name of the store with the timers of another store."""
EVENT, WALL = 0, 1
"""The clocks, as the store has them."""
TimerKey = tuple[int, Any]
"""The clock, and the record's key and the timer's name."""


class _Due(NamedTuple):
    due_ms: int
    number: int
    key: TimerKey


class TimedProcess(PlainStep):
    """Calls a function for each record, and ``on_time`` for each record whose timer is due.

    The record then has the time at which its timer was due. The store has that time, the headers and the value.
    """

    is_undoable = True

    def __init__(
        self,
        name: str,
        parts: TaskParts,
        function: Function,
        on_time: Function,
        specs: tuple[StoreSpec, ...],
        timers: StoreSpec,
        on_error: OnError | None,
    ) -> None:
        stores = [parts.store(spec) for spec in specs]
        super().__init__(name, parts, PROCESS, lambda record: function(record, *stores), on_error)
        self._handle = self._function
        finish = PROCESS.finish
        assert finish is not None
        self._fire = lambda record: finish(on_time(record, *stores))
        self._timers: Store[TimerKey, Any] = parts.store(timers)
        self._due: tuple[list[_Due], list[_Due]] = [], []  # heaps by clock; some entries are out of date
        self._numbers = count()
        for key, (due_ms, *_) in self._timers.items():
            heappush(self._due[key[0]], _Due(due_ms, next(self._numbers), key))
        self.time_ms = parts.times.get(timers.name, NEVER)

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        self._counts.records += len(rows.values)
        self._call(self._handle, rows)
        self._parts.times[self._timers.spec.name] = self.time_ms

    def _call(self, function: Function, rows: Rows) -> None:
        """Call a function for each record, set the timers among its results, and pass on the others."""

        def without_timers(record: Any) -> list[Any]:  # runs in the record's savepoint
            results = function(record)
            for timer in results:
                if isinstance(timer, Timer):
                    self._set(timer)
            return [result for result in results if not isinstance(result, Timer)]

        def handle(some: Rows) -> None:
            self._function = without_timers
            self.pass_on(self._operation.combine(*self._results(some.records(), some)))

        self._atomically(handle, rows)

    def _set(self, timer: Timer) -> None:
        record, clock = timer.record, WALL if timer.wall else EVENT
        key = clock, (timer.name, record.key)
        if timer.after_ms is None:
            if key in self._timers:
                del self._timers[key]
            return
        due_ms = timer.after_ms + (self._parts.now_ms() if timer.wall else record.timestamp_ms)
        self._timers[key] = due_ms, record.headers, record.value
        heappush(self._due[clock], _Due(due_ms, next(self._numbers), key))

    @property
    def due_ms(self) -> int | None:
        """See Step.due_ms."""
        event, wall = self._due
        found = [wall[0].due_ms] if wall else []
        if event:
            found.append(event[0].due_ms + self._parts.idle_ms)
        return min(found, default=None)

    def on_time(self) -> None:
        """See Step.on_time."""
        self._fire_until(EVENT, self.time_ms)

    def tick(self) -> None:
        """See Step.tick."""
        self._fire_until(WALL, self._parts.now_ms())

    def _fire_until(self, clock: int, now_ms: int) -> None:
        while due := list(self._take_due(clock, now_ms)):
            keys, values, times, headers = zip(*due, strict=True)
            self._call(self._fire, made_rows(self.name, keys, values, times, headers))
            if self._parts.failures.stopped is not None:
                return

    def _take_due(self, clock: int, now_ms: int) -> Iterator[tuple[Any, Any, int, Sequence[Any]]]:
        heap = self._due[clock]
        while heap and heap[0].due_ms <= now_ms:
            due_ms, _, key = heappop(heap)
            found = self._timers.get(key)
            if found is not None and found[0] == due_ms:
                del self._timers[key]
                yield key[1][1], found[2], due_ms, found[1]


ARRAY_OF_3 = b"\x93"
"""The first byte of an encoded timer's key. The record's key follows, so that all timers of a key are together."""


class WaitingTimer(NamedTuple):
    """A timer that is not due yet. With ``wall``, ``due_ms`` is by the wall clock, and else in event time."""

    key: Any
    value: Any
    due_ms: int
    name: str
    wall: bool


class ShownTimers:
    """The timers of a store, for queries. See ``Grouped``."""

    what = "timers"
    has_events = True

    def __init__(self, key: Codec[Any] | None) -> None:
        self.key = key

    def span(self, key: bytes, begin_ms: int, end_ms: int) -> tuple[bytes, bytes]:
        """See Grouped.span."""
        first = ARRAY_OF_3 + msgspec.msgpack.encode(key)
        return first, first + b"\xff"

    def shown(self, entries: Sequence[tuple[Any, Any]], begin_ms: int, end_ms: int) -> Sequence[WaitingTimer]:
        """See Grouped.shown."""
        found = [WaitingTimer(key[1][1], value[2], value[0], key[1][0], key[0] == WALL) for key, value in entries]
        return [timer for timer in found if begin_ms <= timer.due_ms < end_ms]

    def changed(self, key: Any, value: Any) -> dict[str, Any]:
        """See Grouped.changed."""
        clock, (name, plain) = key
        if value is None:  # it was due, or removed
            return {"key": plain, "value": None, "due_ms": None, "name": name, "wall": clock == WALL}
        return self.shown([(key, value)], *ALWAYS)[0]._asdict()


def timer_codecs(key: Codec[Any] | None, value: Codec[Any] | None) -> tuple[Codec[Any], Codec[Any]]:
    """Return the codecs of a store with timers for records of these types."""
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
