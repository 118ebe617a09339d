"""Records on their way through an application: columns of keys, values, times and headers, and single records."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, chain, compress, islice
from typing import Any, NamedTuple

from ottla.client import ConsumerRecord
from ottla.client.spi.records import TopicPartitionKey
from ottla.common.durations import Duration

from .arguments import duration_or_zero_ms

Headers = tuple[tuple[str, bytes | None], ...]
InputRecordOrigin = ConsumerRecord[bytes, bytes]

START, END = "ottla.streams.start", "ottla.streams.end"
"""The headers with the bounds of a result's window: milliseconds since 1970, as decimal text."""


class Window(NamedTuple):
    """The bounds of a window, in milliseconds since 1970."""

    start_ms: int
    end_ms: int

    @property
    def headers(self) -> Headers:
        """The record headers that carry the window's start and end."""
        return ((START, b"%d" % self.start_ms), (END, b"%d" % self.end_ms))


class Record[K, V](NamedTuple):
    """A whole record, for functions that need more than its value.

    ``topic``, ``partition`` and ``offset`` identify the input record that it derives from. For the results of windows
    and timers, they are a step's name, -1 and -1. After a repartition topic, they refer to that topic.
    """

    key: K
    value: V
    timestamp_ms: int
    headers: Headers = ()
    topic: str = ""
    partition: int = -1
    offset: int = -1

    @property
    def window(self) -> Window | None:
        """The window of which the record is a result, or None. It is stored in headers, so topics preserve it."""
        headers = dict(self.headers)
        start, end = headers.get(START), headers.get(END)
        return None if start is None or end is None else Window(int(start), int(end))

    def at(self, after: Duration | None, *, name: str = "", wall: bool = False) -> "Timer":
        """Return a timer, which ``process`` sets if its function yields it. ``on_time`` then gets this record later.

        The duration counts from the record's time, in event time, or with ``wall`` from now. Each key has one timer of
        each name and clock: a new timer replaces the old one, and ``after=None`` removes it. Raises ConfigError.
        """
        return Timer(self, None if after is None else duration_or_zero_ms("after", after), name, wall)


class Timer(NamedTuple):
    """A timer that passes ``record`` to ``on_time``. An ``after_ms`` of None cancels it. See ``Record.at``."""

    record: Record[Any, Any]
    after_ms: int | None
    name: str
    wall: bool


class InputBatch(NamedTuple):
    """Records of one partition as they were read, in columns of equal length."""

    topic: str
    partition: int
    offsets: Sequence[int]
    times: Sequence[int]
    keys: Sequence[Any]
    values: Sequence[Any]
    headers: Sequence[Headers]

    @property
    def topic_partition(self) -> TopicPartitionKey:
        return self.topic, self.partition

    def part(self, begin: int, end: int | None = None) -> "InputBatch":
        """Return the records from index ``begin`` up to, but not including, ``end``."""
        return InputBatch._make((self.topic, self.partition, *(column[begin:end] for column in self[2:])))

    def split(self, count: int) -> "tuple[InputBatch, InputBatch]":
        """Return the first ``count`` records, and the others."""
        first = self if len(self.offsets) <= count else self.part(0, count)
        return first, self.part(count)

    def record(self, index: int) -> InputRecordOrigin:
        return ConsumerRecord._make((self.topic, self.partition, *(column[index] for column in self[2:])))


class TimedBatch(InputBatch):
    """An input batch with three more times for each record.

    ``watermarks``: the watermark that applies when the steps process the record.
    ``own``: the watermark of the record's original input partition; higher if another partition holds the task back.
    ``written``: when the record was written to that partition, or its event time if that is later.
    """

    watermarks: Sequence[int]
    own: Sequence[int]
    written: Sequence[int]

    @classmethod
    def of(
        cls, batch: InputBatch, watermarks: Sequence[int], own: Sequence[int], written: Sequence[int]
    ) -> "TimedBatch":
        timed = cls._make(batch)
        timed.watermarks, timed.own, timed.written = watermarks, own, written
        return timed

    def part(self, begin: int, end: int | None = None) -> "TimedBatch":
        more = (column[begin:end] for column in (self.watermarks, self.own, self.written))
        return TimedBatch.of(super().part(begin, end), *more)


class MixedBatch(TimedBatch):
    """Records of several batches, as behind a join of streams. Of an input batch's columns, it has only ``offsets``.

    ``batches`` and ``indices`` say where each record is, and ``positions`` has its position in a ``MergedRun``.
    """

    batches: Sequence[TimedBatch]
    indices: Sequence[int]
    positions: Sequence[int]

    def record(self, index: int) -> InputRecordOrigin:
        return self.batches[index].record(self.indices[index])


class Rows(NamedTuple):
    """Records between two steps, as columns of equal length.

    A step calls its function for a whole column, which takes a fraction of the time of a loop. ``indices`` has for each
    row the index of its input record in ``batch``.
    """

    keys: Sequence[Any]
    values: Sequence[Any]
    times: Sequence[int]
    headers: Sequence[Headers]
    indices: Sequence[int]
    batch: InputBatch

    def only(self, kept: Sequence[bool]) -> "Rows":
        """Return the rows for which ``kept`` is true."""
        return Rows._make((*(list(compress(column, kept)) for column in self[:5]), self.batch))

    def first(self, count: int) -> "Rows":
        return Rows._make((*(column[:count] for column in self[:5]), self.batch))

    def part(self, begin: int, end: int) -> "Rows":
        """Return the rows from position ``begin`` up to, but not including, ``end``."""
        keys, values, times, headers, indices, batch = self
        return Rows(keys[begin:end], values[begin:end], times[begin:end], headers[begin:end], indices[begin:end], batch)

    def without(self, positions: Sequence[int]) -> "Rows":
        """Return all rows except those at these positions."""
        kept = [True] * len(self.values)
        for place in positions:
            kept[place] = False
        return self.only(kept)

    def row(self, position: int) -> tuple[Any, ...]:
        """Return the key, value, time and headers of a row."""
        return tuple(column[position] for column in self[:4])

    def origin(self, position: int) -> InputRecordOrigin:
        """Return the input record from which a row derives."""
        return self.batch.record(self.indices[position])

    def records(self) -> list[Record[Any, Any]]:
        topic, partition, offsets = self.batch[:3]
        columns = zip(self.keys, self.values, self.times, self.headers, self.indices, strict=True)
        if isinstance(self.batch, MixedBatch):
            return [Record._make((*row[:4], *self.batch.record(row[4])[:3])) for row in columns]
        return [
            Record(key, value, time, headers, topic, partition, offsets[index])
            for key, value, time, headers, index in columns
        ]


class MergedRun:
    """Consecutive records of a task's merge order, as one batch for each topic. See ``interleaving``.

    ``topics`` and ``times`` have the topic and the merge key of each record, in that order. For each topic, ``ahead``
    has the event time that each of its records announces while it waits, and then that of its first record after the
    run. The record with index i has the *position* 2i + 1, and results that its watermark makes due have 2i.
    """

    def __init__(
        self,
        batches: Sequence[InputBatch],
        topics: Sequence[str],
        times: Sequence[int] = (),
        ahead: Mapping[str, Sequence[int]] | None = None,
    ) -> None:
        self.batches = batches
        self.topics = topics
        self.written: Sequence[int] = ()  # at each record, when the newest one so far was written
        self._times = times
        self._ahead = ahead or {}
        odd = range(1, 2 * len(topics), 2)
        self._positions = {
            batch.topic: dict(zip(batch.offsets, compress(odd, map(batch.topic.__eq__, topics)), strict=True))
            for batch in batches
        }

    def positions_of(self, rows: Rows, begin: int = 0) -> Iterator[int]:
        """Iterate over the positions of the rows from ``begin`` on."""
        batch, indices = rows.batch, islice(rows.indices, begin, None)
        if isinstance(batch, MixedBatch):
            return map(batch.positions.__getitem__, indices)
        return map(self._positions[batch.topic].__getitem__, map(batch.offsets.__getitem__, indices))

    def announced(self, topic: str, disorder_ms: int) -> list[int]:
        """Return a topic's watermark at each record of another one: that of its next record, up to the merge key."""
        if topic not in self._ahead or len(self._ahead[topic]) > len(self.topics):
            return [-1] * len(self.topics)
        ahead = [time_ms - disorder_ms for time_ms in self._ahead[topic]]
        upcoming = map(ahead.__getitem__, accumulate(map(topic.__eq__, self.topics)))
        return [time if time < other else other for time, other in zip(self._times, upcoming, strict=True)]


def concatenated(parts: Sequence[InputBatch]) -> InputBatch:
    """Return consecutive batches of one partition as one."""
    if len(parts) == 1:
        return parts[0]
    columns = islice(zip(*parts, strict=True), 2, None)
    return InputBatch._make((*parts[0][:2], *(list(chain.from_iterable(column)) for column in columns)))


def batches_of(records: Iterable[InputRecordOrigin]) -> list[InputBatch]:
    """Return fetched records as one batch for each partition."""
    found: defaultdict[TopicPartitionKey, list[InputRecordOrigin]] = defaultdict(list)
    for record in records:
        found[record.topic, record.partition].append(record)
    return [InputBatch(*partition, *list(zip(*some, strict=True))[2:]) for partition, some in found.items()]


def rows_of(batch: InputBatch) -> Rows:
    """Return fetched records as rows."""
    return Rows(batch.keys, batch.values, batch.times, batch.headers, range(len(batch.offsets)), batch)


def synthetic_rows(
    source: str, keys: Sequence[Any], values: Sequence[Any], times: Sequence[int], headers: Sequence[Headers]
) -> Rows:
    """Return rows that derive from no single input record, for example results of windows.

    If a later step fails for one of them, the error names ``source`` instead of a topic.
    """
    batch = InputBatch(source, -1, [-1] * len(keys), times, keys, values, headers)
    return Rows(keys, values, times, headers, range(len(keys)), batch)
