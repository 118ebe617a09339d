"""Stream-stream joins: records of one key are matched if they are close in time."""

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Callable
from heapq import heappop, heappush
from itertools import count
from typing import Any, NamedTuple

import msgspec

from ottla.client import Codec
from ottla.client.spi.records import FunctionCodec

from ..errors import MissingKey, OnError
from ..rows import END, START, Headers, InputRecordOrigin, Record, Rows, Window, synthetic_rows
from ..state.store import Store, StoreSpec
from ..steps.plain import PROCESS, PlainStep
from ..steps.step import Step, TaskContext
from ..values import copied
from ..windows.kinds import Calendar, FixedKind
from ..windows.step import key_order
from .steps import with_values
from .views import END_OF_TIME


class JoinSpec(NamedTuple):
    """The description of a stream-stream join.

    ``keeps`` says for the left and the right side whether records without a match are emitted too.

    ``reach`` is the largest distance of two matching records in milliseconds, or the windows that they must share, or
    None if any two records of a key match. ``key`` is the codec of the keys.
    """

    function: Callable[[Any, Any], Any]
    stores: tuple[StoreSpec, StoreSpec]
    key: Codec[Any] | None
    keeps: tuple[bool, bool]
    reach: int | FixedKind | Calendar | None
    grace_ms: int
    on_error: OnError | None

    def span(self, time_ms: int) -> tuple[int, int]:
        """Return the half-open range of timestamps that can join with a record at ``time_ms``."""
        if self.reach is None:
            return 0, END_OF_TIME
        if isinstance(self.reach, int):
            return time_ms - self.reach, time_ms + self.reach + 1
        start_ms = self.reach.starts_of(time_ms)[0]
        return start_ms, self.reach.end_of(start_ms)


class BufferedRecord(NamedTuple):
    """A record that is buffered for a stream-stream join. ``is_matched`` is set once it has found a partner."""

    value: Any
    is_matched: bool


class JoinBuffer:
    """The buffered records of one side, by time and key. Records with equal key and time share an entry."""

    def __init__(
        self, store: Store[tuple[int, Any], tuple[BufferedRecord, ...]], encoded: Callable[[Any], bytes]
    ) -> None:
        self.store = store
        self._encoded = encoded
        self._timestamps: defaultdict[bytes, list[int]] = defaultdict(list)  # by encoded key
        for time_ms, key in store:
            insort(self._timestamps[self._encoded(key)], time_ms)

    def add(self, time_ms: int, key: Any, value: Any, *, is_matched: bool) -> None:
        before = self.store.get((time_ms, key), ())
        self.store[time_ms, key] = (*before, BufferedRecord(value, is_matched))  # may fail, so it comes first
        if not before:
            insort(self._timestamps[self._encoded(key)], time_ms)

    def between(self, key: Any, begin_ms: int, end_ms: int) -> list[int]:
        """Return the timestamps of a key's buffered records from ``begin_ms`` (inclusive) to ``end_ms`` (exclusive)."""
        timestamps = self._timestamps.get(self._encoded(key), [])
        return timestamps[bisect_left(timestamps, begin_ms) : bisect_left(timestamps, end_ms)]

    def match(self, time_ms: int, key: Any) -> None:
        found = self.store[time_ms, key]
        if not all(waiting.is_matched for waiting in found):
            self.store[time_ms, key] = tuple(BufferedRecord(waiting.value, is_matched=True) for waiting in found)

    def remove(self, time_ms: int, key: Any) -> tuple[BufferedRecord, ...]:
        found = self.store[time_ms, key]
        del self.store[time_ms, key]
        encoded = self._encoded(key)
        self._timestamps[encoded].remove(time_ms)
        if not self._timestamps[encoded]:
            del self._timestamps[encoded]
        return found


class StreamSide(Step):
    """Feeds one of the two joined streams to the StreamJoinStep. ``side`` is 0 for the left and 1 for the right."""

    def __init__(self, name: str, context: TaskContext, side: int) -> None:
        super().__init__(name, context)
        self._side = side

    def feed(self, rows: Rows) -> None:
        for step in self.outputs:
            assert isinstance(step, StreamJoinStep)
            step.feed_side(rows, self._side)


class StreamJoinStep(PlainStep):
    """Joins the records of two streams. A result has the later of the two times.

    A record is evicted once the watermark passes the end of its join window plus the grace. Left and outer joins then
    emit the unmatched records, ordered by time, encoded key and side. A record is late if one of its matches may
    already be evicted. A late record is counted, and still joined with the records that remain buffered.
    """

    def __init__(self, name: str, context: TaskContext, spec: JoinSpec) -> None:
        super().__init__(name, context, PROCESS, bytes, spec.on_error)
        self._spec = spec
        self._has_windows = isinstance(spec.reach, FixedKind | Calendar)
        self._order = key_order(spec.key, f"the store {spec.stores[0].name}")
        self._buffers = [JoinBuffer(context.store(store), self._order) for store in spec.stores]
        self._side = 0
        # A heap of when, timestamp, encoded key, side, number and key.
        self._due: list[tuple[int, int, bytes, int, int, Any]] = []
        self._numbers = count()
        for side, buffer in enumerate(self._buffers):
            for time_ms, key in buffer.store:
                self._wait_for(time_ms, key, side)
        self.time_key = spec.stores[0].name
        self.time_ms = context.times.get(spec.stores[0].name, self.time_ms)

    def _wait_for(self, time_ms: int, key: Any, side: int) -> None:
        if self._spec.reach is not None:
            heappush(self._due, (self._end_of(time_ms), time_ms, self._order(key), side, next(self._numbers), key))

    def _end_of(self, time_ms: int) -> int:
        """Return the watermark at which a record with this timestamp is evicted from its buffer."""
        return self._spec.span(time_ms)[1] + self._spec.grace_ms

    def feed(self, rows: Rows) -> None:
        raise NotImplementedError("rows come from the two sides")

    def feed_side(self, rows: Rows, side: int) -> None:
        self._counts.records += len(rows.values)
        self._side, self._function = side, self._joined
        self._context.times[self._spec.stores[0].name] = self.time_ms
        rows = with_values(self, rows)
        results, rows = self._results(rows.records(), rows)
        self.pass_on(self._operation.combine(results, rows))

    def _joined(self, record: Record[Any, Any]) -> list[Any]:
        """Return the results of joining a record with the other side's buffer. Buffers the record unless it expired."""
        key, value, time_ms = record[:3]
        if key is None:
            raise MissingKey("a record without a key has no partner")
        spec, side = self._spec, self._side
        own, other = self._buffers[side], self._buffers[1 - side]
        begin_ms, end_ms = spec.span(time_ms)
        is_kept = end_ms + spec.grace_ms > self.time_ms
        if self._has_windows:
            record = record._replace(headers=_in_window(record.headers, begin_ms, end_ms))
        near = other.between(key, begin_ms, end_ms)
        results = [
            record._replace(
                value=self._combined(side, copied(value), waiting.value), timestamp_ms=max(time_ms, timestamp)
            )
            for timestamp in near
            for waiting in other.store[timestamp, key]
            if waiting.value is not None  # older releases kept records without a value
        ]
        if is_kept:
            is_new = (time_ms, key) not in own.store
            own.add(time_ms, key, value, is_matched=bool(results))
            if is_new:
                self._wait_for(time_ms, copied(key), side)
        elif not results and spec.keeps[side] and not self._has_windows:
            results.append(record._replace(value=self._combined(side, value, None)))
        for timestamp in near:
            other.match(timestamp, key)
        if self._end_of(begin_ms) <= self.time_ms:
            origin = InputRecordOrigin(
                record.topic, record.partition, record.offset, time_ms, key, value, record.headers
            )
            self.dropped("late", 1, origin, "some of its partners may be forgotten")
        return results

    def _combined(self, side: int, value: Any, other: Any) -> Any:
        return self._spec.function(value, other) if side == 0 else self._spec.function(other, value)

    @property
    def due_time_ms(self) -> int | None:
        return self._due[0][0] if self._due else None

    def on_time(self) -> None:
        """Evict the records that can no longer be matched, and emit the unmatched ones of outer joins."""
        alone: list[tuple[Any, Any, int, Headers, int]] = []
        while self._due and self._due[0][0] <= self.time_ms:
            _, time_ms, _, side, _, key = heappop(self._due)
            self._context.times[self._spec.stores[0].name] = self.time_ms
            for waiting in self._buffers[side].remove(time_ms, key):
                if self._spec.keeps[side] and not waiting.is_matched and waiting.value is not None:
                    headers = Window(*self._spec.span(time_ms)).headers if self._has_windows else ()
                    alone.append((copied(key), waiting.value, time_ms, headers, side))
        if alone:
            keys, values, times, all_headers, sides = zip(*alone, strict=True)
            self._function = lambda row: self._combined(row[0], row[1], None)
            rows = synthetic_rows(self.name, keys, values, times, all_headers)
            results, rows = self._results(list(zip(sides, values, strict=True)), rows)
            self.pass_on(rows._replace(values=results))

    def pass_time(self, time_ms: int) -> None:
        """Forward the watermark, held back so that this join's future results are not late downstream.

        A matched pair can be up to the grace period behind the watermark. An unmatched record of a left or outer join
        is emitted with its own timestamp, which can be a whole join window earlier still.
        """
        time_ms -= self._spec.grace_ms
        super().pass_time(max(-1, self._spec.span(time_ms)[0] if any(self._spec.keeps) and time_ms >= 0 else time_ms))


def _in_window(headers: Headers, start_ms: int, end_ms: int) -> Headers:
    return (*(header for header in headers if header[0] not in (START, END)), *Window(start_ms, end_ms).headers)


def waiting_codec(codec: Codec[Any] | None) -> Codec[Any]:
    """Return the codec of a JoinBuffer entry: the buffered records of one key and timestamp."""

    def write(value: Any) -> Any:
        return value if codec is None or value is None else codec.encode(value)

    def read(value: Any) -> Any:
        return value if codec is None or value is None else codec.decode(value)

    def encode(waiting: tuple[BufferedRecord, ...]) -> bytes:
        return msgspec.msgpack.encode([(write(value), is_matched) for value, is_matched in waiting])

    def decode(data: bytes) -> tuple[BufferedRecord, ...]:
        return tuple(BufferedRecord(read(value), is_matched) for value, is_matched in msgspec.msgpack.decode(data))

    return FunctionCodec(encode, decode)
