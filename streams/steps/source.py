"""The first step of a stream: decodes keys and values, and tracks the partition's watermark."""

import logging
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

from ottla.client import Codec
from ottla.client.spi.records import JsonCodec, timestamp_error
from ottla.common.dead_letters import STREAMS_MOVER_HEADER

from ..awaitables import refuse_awaitables, synchronous
from ..rows import Headers, InputBatch, Rows, TimedBatch
from ..runtime.watermarks import AHEAD_MS, IDLE_MS, NEVER, PartitionWatermark, not_ahead, plausible
from ..state.codecs import format_of
from .plain import KEY_BY, MAP, TIME, PlainStep, StepOperation, UserFunction
from .step import Step, TaskContext

log = logging.getLogger("ottla.streams")

WRITTEN = "written"
"""The key in a task's times for when its newest input record was written."""


class InputTopic(NamedTuple):
    """A topic that an application reads, with its codecs.

    ``time`` returns the event time of a value. Event times may be out of order by up to ``disorder_ms``.
    """

    topic: str
    key: Codec[Any] | None
    value: Codec[Any] | None
    time: Callable[[Any], object] | None = None
    disorder_ms: int = 0


class SourceStep(PlainStep):
    """Decodes the records of one partition of a topic, and forwards them with their watermarks.

    The results are the same as if the watermark advanced before each record. A batch is split only where a window,
    timer or expiry may be due in one of the ``timed`` steps, which follow the watermark.

    A record that may be late gets STREAMS_MOVER_HEADER as its last header. It is only in the batch and in repartition
    topics, and not in the rows, so dead letters have it, and functions and outputs do not.
    """

    is_stateless = True

    def __init__(self, name: str, context: TaskContext, given: InputTopic, *, is_repartition: bool = False) -> None:
        super().__init__(name, context, MAP, bytes)
        self.given = given
        self.newest_ms = NEVER  # the largest event time that the step has forwarded, or reported as missed
        self.timed: Sequence[Step] = ()
        self._is_repartition = is_repartition
        self._peeked: tuple[Sequence[int], Sequence[int]] = (), ()  # the last offsets and times that ``_peek`` has read
        self._decoders: list[tuple[UserFunction, StepOperation, int]] = []
        if given.key is not None:
            self._decoders.append((_decoder(given.key), KEY_BY, 0))
        if given.value is not None:
            self._decoders.append((_decoder(given.value), MAP, 1))
        if (time := given.time) is not None:
            self._decoders.append((lambda value: milliseconds(time(value)), TIME, 1))
        self._time: PartitionWatermark | None = None
        if context.time is not None and not is_repartition:
            self._time = PartitionWatermark(
                name, given.topic, given.disorder_ms, context.time, context.times, context.now_ms()
            )

    def feed(self, rows: Rows) -> None:
        self._counts.records += len(rows.values)
        if self._is_repartition and any(rows.headers):
            rows = rows._replace(headers=[some[:-1] if mover_of(some) else some for some in rows.headers])
        for function, operation, column in self._decoders:
            given: Sequence[Any] = rows[column]
            self._function = function if operation is TIME else unless_none(function, given)
            results, kept = self._results(given, rows)
            rows = operation.combine(results, kept)
        if (largest_ms := max(rows.times, default=NEVER)) > self._context.now_ms() + AHEAD_MS:
            largest_ms = max(not_ahead(rows.times, self._context.now_ms()))
        self.newest_ms = max(self.newest_ms, largest_ms)
        if self._time is not None and rows.values:
            rows = rows._replace(batch=self._with_watermarks(self._time, rows))
        if isinstance(rows.batch, TimedBatch) and rows.values:
            self._pass_on_timed(rows, rows.batch)
        else:
            self.pass_on(rows)

    def _with_watermarks(self, time: PartitionWatermark, rows: Rows) -> TimedBatch:
        batch, times = rows.batch, rows.times
        if len(times) < len(batch.offsets):  # some records have failed
            by_index = dict(zip(rows.indices, times, strict=True))
            times = [by_index.get(index, NEVER) for index in range(len(batch.offsets))]
        now_ms = self._context.now_ms()
        trusted = self.trusted(times, batch, now_ms)
        watermarks, movers = time.seen_with_movers(times, trusted, batch.offsets, now_ms)
        if movers:
            batch = batch._replace(headers=(headers := list(batch.headers)))
            for index, offset in movers.items():
                location = f"{batch.topic}:{batch.partition}:{offset}"
                headers[index] = (*headers[index], (STREAMS_MOVER_HEADER, location.encode()))
        if (largest_ms := max(times)) > now_ms + IDLE_MS and self._counts.may_log("ahead"):
            log.warning(
                "%s: the record at offset %d of partition %d has the time %d, which is ahead of the clock, %d. Such "
                "records close no window early.",
                *(self.name, batch.offsets[times.index(largest_ms)], batch.partition, largest_ms, now_ms),
            )
        return TimedBatch.of(batch, watermarks, watermarks, batch.times)

    def trusted(self, times: Sequence[int], batch: InputBatch, now_ms: int) -> Sequence[int]:
        """Return the times up to which the records of the next batch may move the watermark, given their own."""

        def following() -> Sequence[int]:
            after = self._context.following(batch.topic, batch.offsets[-1])
            return () if after is None else plausible(self._peek(after), after.times, now_ms)

        limited = plausible(times, batch.times, now_ms)
        return limited if self._time is None else self._time.without_outliers(limited, times, following, now_ms)

    def may_jump(self, now_ms: int) -> bool:
        """Whether a record that has arrived by this time can be a jump. See ``watermarks``."""
        return self._time is not None and self._time.may_jump(now_ms)

    def needs_followers(self, batch: InputBatch, read_ms: int) -> bool:
        """Whether the next batch has a jump that may turn out to be an outlier."""
        time, times = self._time, self._peek(batch)
        return (
            time is not None
            and time.has_jump(plausible(times, batch.times, read_ms))
            and not time.is_live(times, read_ms)
        )

    def _peek(self, batch: InputBatch) -> Sequence[int]:
        if batch.offsets != self._peeked[0]:
            self._peeked = batch.offsets, self.event_times(batch)
        return self._peeked[1]

    def _pass_on_timed(self, rows: Rows, batch: TimedBatch) -> None:
        count, begin, times = len(rows.values), 0, self._context.times
        watermarks = batch.watermarks if count == len(batch.offsets) else [batch.watermarks[at] for at in rows.indices]
        while begin < count and self._context.failures.stopped is None:
            time_ms, end = watermarks[begin], count
            if self.timed:
                if not self.timed[0].takes_batches:
                    end = bisect_left(watermarks, next_split_ms(self.timed, time_ms), begin)
                times[WRITTEN] = max(times.get(WRITTEN, NEVER), batch.written[rows.indices[begin]])
            self.advance(self, time_ms)
            self.pass_on(rows if end - begin == count else rows.part(begin, end))
            begin = end
        self.advance(self, watermarks[-1])

    def miss(self, time_ms: int, topics: Collection[str] | None) -> None:
        self.newest_ms = max(self.newest_ms, time_ms)
        super().miss(time_ms, topics)

    def event_times(self, batch: InputBatch) -> Sequence[int]:
        """Return the event times of a batch without processing it. A record whose time cannot be read gets NEVER."""
        codec, time = self.given.value, self.given.time
        if time is None:
            return batch.times

        def time_of(data: bytes | None) -> int:
            try:
                return milliseconds(time(data if codec is None or data is None else codec.decode(data)))
            except Exception:
                return NEVER

        return list(map(time_of, batch.values))

    def seen_at_end(self, now_ms: int) -> None:
        """Record that the partition is processed to its end. If it is idle, this may advance the watermark."""
        if self._time is not None:
            self._time.seen_at_end(now_ms)
            self.advance(self, self._time.time_ms)


def next_split_ms(timed: Sequence[Step], time_ms: int) -> int:
    """Return the first watermark after ``time_ms`` at which something may be due in one of these steps."""
    return min([step.next_due_ms(time_ms) if step.is_direct else time_ms + 1 for step in timed])


def mover_of(headers: Headers) -> Headers:
    """Return STREAMS_MOVER_HEADER if it is the last of a record's headers, or else no header."""
    return headers[-1:] if headers and headers[-1][0] == STREAMS_MOVER_HEADER else ()


def event_times_of(sources: Iterable[Step], batch: InputBatch) -> Sequence[int]:
    """Return the event times of a batch, as the first source step of its topic with a ``time`` function has them."""
    timed = (step for step in sources if isinstance(step, SourceStep) and step.given.time is not None)
    return next((step.event_times(batch) for step in timed), batch.times)


def _decoder(codec: Codec[Any]) -> UserFunction:
    """Return a codec's decode function. For a user-defined codec, it is wrapped to reject awaitable results."""
    is_built_in = isinstance(codec, JsonCodec) or format_of(codec)
    return codec.decode if is_built_in else synchronous(codec.decode, "a codec")


def unless_none(function: UserFunction, column: Sequence[Any]) -> UserFunction:
    """Wrap ``function`` so that it passes None through. If the column has no None, return it unwrapped, for speed."""
    if type(None) not in set(map(type, column)):
        return function
    return lambda given: None if given is None else function(given)


def milliseconds(given: object) -> int:
    """Convert a user-supplied event time to milliseconds since 1970. A naive datetime is taken as UTC."""
    if isinstance(given, datetime):
        given = round((given if given.tzinfo else given.replace(tzinfo=UTC)).timestamp() * 1000)
    if type(given) is float:
        given = round(given)
    if type(given) is not int:
        refuse_awaitables(given)
        raise TypeError(f"the event time is {given!r:.100}; it must be a datetime, or milliseconds since 1970")
    if reason := timestamp_error(given):
        raise ValueError(f"the event time is {given}, {reason}")
    return given
