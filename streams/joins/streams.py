"""Stream-stream joins: records of one key are matched if they are close in time.

The join processes a batch of rows of both sides, each with its own watermark. A buffered record is invisible to the
rows whose watermark has passed its expiry. So it can be evicted after the batch; if it is unmatched, its result is then
sorted in among the pairs by that expiry.
"""

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import chain, islice, repeat
from operator import itemgetter
from typing import Any, NamedTuple

from ottla.client import Codec

from ..errors import LateRecord, MissingKey, OnError
from ..rows import END, START, Headers, MixedBatch, Rows, TimedBatch, Window, synthetic_rows
from ..runtime.watermarks import NEVER
from ..state.own_bytes import ValueAndRecord
from ..state.store import TIME_BYTES, StoreSpec
from ..steps.failures import KEPT
from ..steps.plain import MAP, PlainStep
from ..steps.source import WRITTEN
from ..steps.step import INCOMPLETE, REACH, Step, TaskContext
from ..values import copied, copied_all
from ..windows.kinds import Calendar, FixedKind
from ..windows.step import ROWS_MAX, without_future
from .buffer import JoinBuffer, time_of
from .steps import with_values
from .views import END_OF_TIME

EVICTIONS_MAX = 5_000
"""How many expired entries without results are deleted at a time, beyond one for each new row."""

JoinRow = tuple[int, int, Any, Any, int, Headers, TimedBatch, int, int]
"""Watermark, position, key, value, time and headers of a row, the batch and index of its input record, and its side."""
by_watermark, by_position = itemgetter(0), itemgetter(1)


class SideSpec(NamedTuple):
    """The store of one side of a join, and the codecs of that side's records."""

    store: StoreSpec
    key: Codec[Any] | None
    value: Codec[Any] | None
    keeps_records: bool  # then ``value`` is the codec of ``OwnBytes``


class JoinSpec(NamedTuple):
    """The description of a stream-stream join.

    ``keeps`` says for the left and the right side whether records without a match are emitted too.

    ``reach`` is the largest distance of two matching records in milliseconds, or the windows that they must share, or
    None if any two records of a key match.
    """

    function: Callable[[Any, Any], Any]
    sides: tuple[SideSpec, SideSpec]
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
    already be evicted. A late record becomes a dead letter, and is still joined with the records that remain buffered.
    """

    is_stateless = True  # it needs no savepoints, because a row changes the stores only after all that can fail

    def __init__(self, name: str, context: TaskContext, spec: JoinSpec) -> None:
        super().__init__(name, context, MAP, bytes, spec.on_error)
        self._spec = spec
        self._has_windows = isinstance(spec.reach, FixedKind | Calendar)
        self._has_one_key_codec = spec.sides[0].key is spec.sides[1].key
        self._buffers = [JoinBuffer(context.store(side.store), side.key, side.value) for side in spec.sides]
        self._held: list[JoinRow] = []  # of the open run
        self._watermarks: Sequence[int] = ()  # at each record of that run
        self.time_key = spec.sides[0].store.name
        self._set_watermark(context.times.get(self.time_key, NEVER))
        self._missed_ms = context.times.get(INCOMPLETE + self.time_key, NEVER)
        self._was_kept_ms = context.times.get(REACH + self.time_key, self._kept_ms)  # by the last version

    # --- batches -----------------------------------------------------------------------------------------------------

    def feed(self, rows: Rows) -> None:
        raise NotImplementedError("rows come from the two sides")

    def feed_side(self, rows: Rows, side: int) -> None:
        self._counts.records += len(rows.values)
        rows, run = with_values(self, rows), self._context.run
        if self._spec.reach is not None:
            rows = without_future(self, self._context, rows)
        if run is None:
            self._join(self._join_rows(rows, repeat(self._received_ms), repeat(0), side), self._received_ms)
            return
        positions = list(run.positions_of(rows))
        watermarks: Iterable[int] = [self._watermarks[position >> 1] for position in positions]
        if isinstance(rows.batch, MixedBatch):  # an unmatched record comes before the watermark that has made it due
            watermarks = map(min, watermarks, map(rows.batch.watermarks.__getitem__, rows.indices))
        self._held += self._join_rows(rows, watermarks, positions, side)

    def _join_rows(self, rows: Rows, watermarks: Iterable[int], positions: Iterable[int], side: int) -> list[JoinRow]:
        batch = rows.batch
        if not isinstance(batch, TimedBatch):  # they are results of windows, or the like
            own, count = dict(zip(rows.indices, self._context.own_watermarks(rows), strict=True)), len(batch.offsets)
            written = [self._context.times.get(WRITTEN, NEVER)] * count
            batch = TimedBatch.of(batch, (), [own.get(index, NEVER) for index in range(count)], written)
        columns: list[Iterable[Any]] = [watermarks, positions, *rows[:4], repeat(batch), rows.indices, repeat(side)]
        return list(zip(*columns, strict=False))

    def begin_run(self, watermarks: Sequence[int]) -> list[int]:
        """Take the join's watermark at each record of a run, and return those that it forwards."""
        limit_ms = self.time_ms_max
        self._watermarks = watermarks if watermarks[-1] <= limit_ms else [min(each, limit_ms) for each in watermarks]
        return self._held_back(self._watermarks)

    def join_run(self) -> None:
        """Join the rows of the open run, which both sides have delivered by now."""
        rows, self._held = self._held, []
        rows.sort(key=by_watermark)
        rows.sort(key=by_position)
        self._join(rows, self._watermarks[-1])
        self._watermarks = ()

    def _join(self, rows: list[JoinRow], until_ms: int) -> None:
        """Join rows whose watermarks do not decrease, and then advance to the watermark ``until_ms``."""
        for buffer in self._buffers:
            buffer.refresh()
        if self._was_kept_ms > self._kept_ms and self._was_kept_ms - 1 > self._missed_ms:  # its window was shorter
            self.miss(self._was_kept_ms - 1, None)
        pairs: list[JoinRow] = []
        if rows:
            self._function = self._joined
            pairs = list(chain.from_iterable(self._results(rows, _mixed(rows))[0]))
        self._set_watermark(max(self.time_ms, until_ms))
        oldest_ms = self._oldest_ms
        is_due = oldest_ms is not None and self._end_of(oldest_ms) <= self.time_ms
        if rows or is_due:
            self._context.times.update({self.time_key: self.time_ms, REACH + self.time_key: self._kept_ms})
        unmatched = self._evict(len(rows) + EVICTIONS_MAX) if is_due else iter(())
        while self._context.failures.stopped is None and (some := list(islice(unmatched, ROWS_MAX))):
            if alone := self._alone(some, until_ms):
                end = bisect_left(pairs, alone[-1][0] + 1, key=by_watermark)
                self._emit(sorted(pairs[:end] + alone, key=by_watermark))
                del pairs[:end]
        self._emit(pairs)
        self._received_ms = until_ms
        self.pass_time(self._held_back([until_ms])[0])

    def _emit(self, results: Sequence[JoinRow]) -> None:
        if results:
            rows = _mixed(results, self._held_back(map(by_watermark, results)))
            self.pass_on(rows._replace(keys=copied_all(rows.keys)))

    # --- records -----------------------------------------------------------------------------------------------------

    def _joined(self, row: JoinRow) -> list[JoinRow]:
        """Return the results of joining a row with the other side's buffer. Buffers the row unless it has expired."""
        watermark_ms, position, key, value, time_ms, headers, batch, index, side = row
        if key is None:
            raise MissingKey("a record without a key has no partner")
        spec, own, other = self._spec, self._buffers[side], self._buffers[1 - side]
        raw_key = own.encode_key(key, time_ms)
        begin_ms, end_ms = spec.span(time_ms)
        if watermark_ms > self.time_ms:
            self._set_watermark(watermark_ms)
        kept_ms = self._kept_ms
        if self._has_windows:
            headers = _in_window(headers, begin_ms, end_ms)
        stored = ValueAndRecord(value, batch.values[index]) if spec.sides[side].keeps_records else value
        data = own.encode_value(raw_key, stored) if time_ms >= kept_ms else None  # before a function can change it
        before = copied(value) if begin_ms < kept_ms else None  # likewise, for a dead letter
        other_key = raw_key if self._has_one_key_codec else other.encode_key(key, time_ms)
        near = other.between(other_key[TIME_BYTES:], begin_ms if begin_ms > kept_ms else kept_ms, end_ms)
        results: list[JoinRow] = []
        for other_ms, other_key, entry in near:
            for partner, _ in entry:
                if partner is not None:
                    given = value if len(near) == 1 == len(entry) else copied(value)
                    pair = self._combined(side, given, other.value_of(other_key, partner))
                    results.append(
                        (watermark_ms, position, key, pair, max(time_ms, other_ms), headers, batch, index, 0)
                    )
        is_late = begin_ms < kept_ms
        if data is not None:  # a late record is never reported as unmatched, since its match may be evicted
            own.add(raw_key, time_ms, data, bool(results) or is_late)
        for _, other_key, entry in near:
            other.match(other_key, entry)
        if is_late:
            self._keep_late(row, before)
        return results

    def _keep_late(self, row: JoinRow, value: Any) -> None:
        _, _, key, _, time_ms, headers, batch, index, _ = row
        closes_ms = self._spec.span(time_ms)[1] if self._has_windows else time_ms + 1
        reason = LateRecord("some of its partners may have been evicted", self.time_ms + 1 - closes_ms)
        self.dropped("late", 1, batch.record(index), KEPT)
        self._context.failures.keep(self.name, [(batch.record(index), (key, value, time_ms, headers), reason)])

    def _combined(self, side: int, value: Any, other: Any) -> Any:
        return self._spec.function(value, other) if side == 0 else self._spec.function(other, value)

    # --- eviction ----------------------------------------------------------------------------------------------------

    def _set_watermark(self, watermark_ms: int) -> None:
        self.time_ms, self._kept_ms = watermark_ms, self._kept_from(watermark_ms)

    def _end_of(self, time_ms: int) -> int:
        """Return the watermark at which a record with this timestamp expires."""
        return self._spec.span(time_ms)[1] + self._spec.grace_ms

    def _kept_from(self, watermark_ms: int) -> int:
        """Return the earliest timestamp that has not expired at a watermark."""
        time_ms = watermark_ms - self._spec.grace_ms
        return -END_OF_TIME if time_ms < 0 else self._spec.span(time_ms)[0]

    @property
    def _oldest_ms(self) -> int | None:
        return min([time_ms for buffer in self._buffers if (time_ms := buffer.oldest_ms) is not None], default=None)

    def _evict(self, count: int) -> Iterator[tuple[bytes, int, bytes]]:
        """Delete expired records, and yield the store key, side and value of those that have a result.

        A side without such results loses at most ``count`` entries, so a jump of the watermark takes little memory.
        """
        kept_ms = self._kept_ms

        def unmatched(side: int) -> Iterator[tuple[bytes, int, bytes]]:
            keeps = self._spec.keeps[side]
            for raw_key, entry in islice(self._buffers[side].evict(kept_ms, reads=keeps), None if keeps else count):
                for data, is_matched in entry:
                    if not is_matched and data is not None and not self._withholds(time_of(raw_key)):
                        yield raw_key, side, data

        return iter(merge(unmatched(0), unmatched(1), key=itemgetter(0)))

    def _alone(self, unmatched: Sequence[tuple[bytes, int, bytes]], until_ms: int) -> list[JoinRow]:
        """Return the results of unmatched records. Each has the last watermark at which it had not expired."""
        context, buffers = self._context, self._buffers
        keys = [buffers[side].key_of(raw_key) for raw_key, side, _ in unmatched]
        values = [buffers[side].value_of(raw_key, data) for raw_key, side, data in unmatched]
        times = [time_of(raw_key) for raw_key, _, _ in unmatched]
        headers = [Window(*self._spec.span(time_ms)).headers if self._has_windows else () for time_ms in times]
        rows = synthetic_rows(self.name, keys, values, times, headers)
        # After a restart with a shorter window, records may have expired beyond these bounds.
        watermarks = [max(self._received_ms, min(until_ms, self._end_of(time_ms)) - 1) for time_ms in times]
        causes = [bisect_left(self._watermarks, min(until_ms, time_ms + 1)) for time_ms in watermarks]
        written = [context.times.get(WRITTEN, NEVER)] if context.run is None else context.run.written
        batch = TimedBatch.of(rows.batch, (), context.own_watermarks(rows), [written[at] for at in causes])
        self._function = lambda at: self._combined(unmatched[at][1], values[at], None)
        results, rows = self._results(rows.indices, rows)
        return [
            (watermarks[at], 2 * causes[at], keys[at], result, times[at], headers[at], batch, at, 0)
            for at, result in zip(rows.indices, results, strict=True)
        ]

    # --- event time --------------------------------------------------------------------------------------------------

    def advance(self, source: Step, time_ms: int) -> None:
        self._reached[source] = time_ms
        time_ms = min(self._reached.values()) if len(self._reached) == self.ways else NEVER
        if self._context.run is None and time_ms > self._received_ms:
            self.reach(min(time_ms, self.time_ms_max))

    def reach(self, time_ms: int) -> None:
        self._join([], time_ms)

    def saved_time_ms(self, times: Mapping[str, int], store: str) -> int:
        """Return a watermark that expires no unmatched record without a result, even if the window is shorter."""
        time_ms, kept_ms = times.get(store, NEVER), times.get(REACH + store, NEVER)
        return time_ms if kept_ms < 0 or not any(self._spec.keeps) else min(time_ms, self._end_of(kept_ms) - 1)

    def inherited_times(self, times: Mapping[str, int], store: str) -> dict[str, int]:
        """With a longer window, withhold the unmatched records that the shorter one has emitted."""
        kept_ms = times.get(REACH + store, NEVER)
        if self._has_windows or kept_ms <= max(0, self._kept_from(times.get(store, NEVER))):
            return {}
        return {INCOMPLETE + self.time_key: self._spec.span(kept_ms - 1)[0]}

    def forgotten_ms(self, time_ms: int) -> int | None:
        return self._end_of(time_ms)

    def miss(self, time_ms: int, topics: Collection[str] | None) -> None:
        if time_ms != NEVER and (topics is None or self._spec.sides[0].store.changelog in topics):
            self._missed_ms = self._context.times[INCOMPLETE + self.time_key] = max(self._missed_ms, time_ms)
            # A join without a window is like a running aggregate: its results count from its beginning.
            time_ms, topics = time_ms if self._spec.reach is None else self._spec.span(time_ms)[1] - 1, None
        for output in self.outputs:
            output.miss(time_ms, topics)

    def _withholds(self, time_ms: int) -> bool:
        """Return whether a record may only seem unmatched, since its match was missed. If so, it counts as dropped."""
        if self._missed_ms == NEVER or self._spec.span(time_ms)[0] > self._missed_ms:
            return False
        self.dropped("incomplete", detail=f"the unmatched record of the time {time_ms}, in the store {self.time_key}")
        return True

    @property
    def follows_watermark(self) -> bool:
        return True

    @property
    def due_time_ms(self) -> int | None:
        """Never None, so that the merge advances the watermarks alike whether records are buffered or not."""
        oldest_ms = self._oldest_ms
        return END_OF_TIME if oldest_ms is None else max(self.time_ms + 1, self._end_of(oldest_ms))

    @property
    def due_ms(self) -> int | None:
        oldest_ms = self._oldest_ms
        return 0 if oldest_ms is not None and self._end_of(oldest_ms) <= self._received_ms else None

    def tick(self) -> None:
        """Continue to delete expired records, and free the index of a join that gets no rows."""
        for buffer in self._buffers:
            buffer.refresh()
        if self._context.run is None and self.due_ms is not None:
            self._join([], self._received_ms)

    def _held_back(self, watermarks: Iterable[int]) -> list[int]:
        """Return the watermarks to forward, held back so that this join's future results are not late downstream.

        A matched pair can be up to the grace period behind the watermark. An unmatched record of a left or outer join
        is emitted with its own timestamp, which can be a whole join window earlier still.
        """
        if any(self._spec.keeps):
            return [max(NEVER, self._kept_from(time_ms)) for time_ms in watermarks]
        grace_ms = self._spec.grace_ms
        return [time_ms - grace_ms if time_ms >= grace_ms else NEVER for time_ms in watermarks]


def _mixed(rows: Sequence[JoinRow], watermarks: Sequence[int] = ()) -> Rows:
    """Return rows as columns. Without ``watermarks``, their batch only serves to find the record of a failed row."""
    _, positions, keys, values, times, headers, batches, indices, _ = zip(*rows, strict=True)
    origins = list(zip(batches, indices, strict=True)) if watermarks else []
    mixed = MixedBatch("", -1, [batch.offsets[at] for batch, at in origins], (), (), (), ())
    mixed.batches, mixed.indices, mixed.positions, mixed.watermarks = batches, indices, positions, watermarks
    mixed.own = [batch.own[at] for batch, at in origins]
    mixed.written = [batch.written[at] for batch, at in origins]
    return Rows(keys, values, times, headers, range(len(keys)), mixed)


def _in_window(headers: Headers, start_ms: int, end_ms: int) -> Headers:
    return (*(header for header in headers if header[0] not in (START, END)), *Window(start_ms, end_ms).headers)
