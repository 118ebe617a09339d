"""Joins of two streams: records of one key that are close in time find each other."""

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Callable, Iterator
from heapq import heappop, heappush
from itertools import count
from typing import Any, NamedTuple

import msgspec

from ottla.client import Codec
from ottla.client.serializers import FunctionCodec

from ..errors import MissingKey, OnError
from ..event_time import IDLE
from ..rows import Record, Rows, made_rows
from ..state.store import Store, StoreSpec
from ..steps.operations import PROCESS
from ..steps.plain import PlainStep
from ..steps.step import Step, TaskParts


class JoinSpec(NamedTuple):
    """The description of a join. ``keeps`` says for each side whether its records count without a partner, too."""

    function: Callable[[Any, Any], Any]
    stores: tuple[StoreSpec, StoreSpec]
    keeps: tuple[bool, bool]
    within_ms: int
    grace_ms: int
    on_error: OnError | None


class Waiting(NamedTuple):
    """A record that still looks for partners."""

    value: Any
    is_matched: bool


class Buffer:
    """The records of one side that still look for partners, by time and key. The store has all of one moment."""

    def __init__(self, store: Store[tuple[int, Any], tuple[Waiting, ...]]) -> None:
        self.store = store
        self._moments: defaultdict[Any, list[int]] = defaultdict(list)
        for time_ms, key in store:
            insort(self._moments[key], time_ms)

    def add(self, time_ms: int, key: Any, value: Any, *, is_matched: bool) -> None:
        """Keep a record."""
        before = self.store.get((time_ms, key), ())
        if not before:
            insort(self._moments[key], time_ms)
        self.store[time_ms, key] = (*before, Waiting(value, is_matched))

    def near(self, time_ms: int, key: Any, within_ms: int) -> list[int]:
        """Return the moments of a key that are at most ``within_ms`` away."""
        moments = self._moments.get(key, [])
        return moments[bisect_left(moments, time_ms - within_ms) : bisect_left(moments, time_ms + within_ms + 1)]

    def match(self, time_ms: int, key: Any) -> None:
        """Note that the records of a moment have found a partner."""
        found = self.store[time_ms, key]
        if not all(waiting.is_matched for waiting in found):
            self.store[time_ms, key] = tuple(Waiting(waiting.value, True) for waiting in found)

    def remove(self, time_ms: int, key: Any) -> tuple[Waiting, ...]:
        """Forget a moment, and return its records."""
        found = self.store[time_ms, key]
        del self.store[time_ms, key]
        self._moments[key].remove(time_ms)
        if not self._moments[key]:
            del self._moments[key]
        return found


class StreamSide(Step):
    """Passes on the records of one of the two streams."""

    def __init__(self, name: str, parts: TaskParts, side: int) -> None:
        super().__init__(name, parts)
        self._side = side

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        for step in self.outputs:
            assert isinstance(step, StreamJoinStep)
            step.feed_side(rows, self._side)


class StreamJoinStep(PlainStep):
    """Joins the records of two streams. A result has the later of the two times.

    Once event time has passed all possible partners of a record, and the grace, the record is forgotten. If it had no
    partner and its side keeps such records, its result comes then.
    """

    def __init__(self, name: str, parts: TaskParts, spec: JoinSpec) -> None:
        super().__init__(name, parts, PROCESS, bytes, spec.on_error)
        self._spec = spec
        self._buffers = [Buffer(parts.store(store)) for store in spec.stores]
        self._side = 0
        self._due: list[tuple[int, int, int, Any, int]] = []  # a heap of when, number, moment, key and side
        self._numbers = count()
        for side, buffer in enumerate(self._buffers):
            for time_ms, key in buffer.store:
                self._wait_for(time_ms, key, side)
        self.time_ms = parts.times.get(spec.stores[0].name, self.time_ms)

    def _wait_for(self, time_ms: int, key: Any, side: int) -> None:
        heappush(self._due, (self._end_of(time_ms), next(self._numbers), time_ms, key, side))

    def _end_of(self, time_ms: int) -> int:
        return time_ms + self._spec.within_ms + self._spec.grace_ms + 1

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        raise NotImplementedError("rows come from the two sides")

    def feed_side(self, rows: Rows, side: int) -> None:
        """Handle records of one stream."""
        self._counts.records += len(rows.values)
        self._side, self._function = side, self._joined
        self._parts.times[self._spec.stores[0].name] = self.time_ms
        self._call(rows)

    def _call(self, rows: Rows) -> None:
        results, rows = self._results(rows.records(), rows)
        self.pass_on(self._operation.combine(results, rows))

    def _joined(self, record: Record[Any, Any]) -> list[Any]:
        """Return the results of a record with all partners that are here."""
        key, value, time_ms = record[:3]
        if key is None:
            raise MissingKey("a record without a key has no partner")
        spec, own, other = self._spec, self._buffers[self._side], self._buffers[1 - self._side]
        near = other.near(time_ms, key, spec.within_ms)
        found = [
            record._replace(value=self._combined(value, waiting.value), timestamp_ms=max(time_ms, moment))
            for moment in near
            for waiting in other.store[moment, key]
        ]
        for moment in near:
            other.match(moment, key)
        if self._end_of(time_ms) > self.time_ms:
            is_new = (time_ms, key) not in own.store
            own.add(time_ms, key, value, is_matched=bool(found))
            if is_new:
                self._wait_for(time_ms, key, self._side)
        elif not found and spec.keeps[self._side]:
            found.append(record._replace(value=self._combined(value, None)))
        return found

    def _combined(self, value: Any, other: Any) -> Any:
        return self._spec.function(value, other) if self._side == 0 else self._spec.function(other, value)

    @property
    def due_ms(self) -> int | None:
        """See Step.due_ms."""
        return self._due[0][0] + self._parts.idle_ms if self._due else None

    def on_time(self) -> None:
        """See Step.on_time."""
        for side, alone in self._take_alone():
            self._side, self._function = side, self._without_partner
            keys, values, times = zip(*alone, strict=True)
            self._call(made_rows(self.name, keys, values, times, [()] * len(keys)))

    def _without_partner(self, record: Record[Any, Any]) -> list[Any]:
        return [self._combined(record.value, None)]

    def _take_alone(self) -> Iterator[tuple[int, list[tuple[Any, Any, int]]]]:
        """Forget what can find no partner any more. Returns by side the records that count alone."""
        alone: tuple[list[tuple[Any, Any, int]], ...] = [], []
        is_changed = False
        while self._due and self._due[0][0] <= self.time_ms:
            _, _, time_ms, key, side = heappop(self._due)
            is_changed = True
            for waiting in self._buffers[side].remove(time_ms, key):
                if self._spec.keeps[side] and not waiting.is_matched:
                    alone[side].append((key, waiting.value, time_ms))
        if is_changed:
            self._parts.times[self._spec.stores[0].name] = self.time_ms
        return ((side, records) for side, records in enumerate(alone) if records)

    def pass_time(self, time_ms: int) -> None:
        """See Step.pass_time. Results without a partner are as old as the join waits."""
        waits_ms = self._spec.within_ms + self._spec.grace_ms + 1 if any(self._spec.keeps) else 0
        super().pass_time(time_ms if time_ms == IDLE else max(-1, time_ms - waits_ms))


def waiting_codec(codec: Codec[Any] | None) -> Codec[Any]:
    """Return the codec of the records of one moment."""

    def write(value: Any) -> Any:
        return value if codec is None or value is None else codec.encode(value)

    def read(value: Any) -> Any:
        return value if codec is None or value is None else codec.decode(value)

    def encode(waiting: tuple[Waiting, ...]) -> bytes:
        return msgspec.msgpack.encode([(write(value), is_matched) for value, is_matched in waiting])

    def decode(data: bytes) -> tuple[Waiting, ...]:
        return tuple(Waiting(read(value), is_matched) for value, is_matched in msgspec.msgpack.decode(data))

    return FunctionCodec(encode, decode)
