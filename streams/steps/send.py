"""The last step of a stream: writes keys and values as bytes to a topic."""

import logging
from collections.abc import Callable, Collection, Sequence
from functools import lru_cache, partial
from types import NoneType
from typing import Any

from ottla.client import Codec
from ottla.client.spi.records import encoder_for, header_list

from ..rows import Headers, InputRecordOrigin, MixedBatch, Rows, TimedBatch, synthetic_rows
from ..runtime.repartition import ORDER, ORDER_TIMES, gap_headers
from ..runtime.watermarks import NEVER
from ..state.own_bytes import with_records
from .plain import MAP, PlainStep, UserFunction
from .source import WRITTEN, milliseconds, mover_of, unless_none
from .step import TaskContext
from .topic_limits import REPARTITION_TIMESTAMP, TIMESTAMP, RecordLimits

log = logging.getLogger("ottla.streams")


class SendStep(PlainStep):
    """Sends all rows to a topic. If no codec is given, each key and value is encoded with the codec of its type.

    A row fails if the topic would refuse it (``topic_limits``), or if it would mix formats (``output_formats``).
    """

    is_stateless = is_undoable = is_repeatable = True
    changes_values = False

    def __init__(
        self, name: str, context: TaskContext, topic: str, key: Codec[Any] | None, value: Codec[Any] | None
    ) -> None:
        super().__init__(name, context, MAP, bytes)
        self.topic = topic
        self._key = key
        self._value = value
        self._fitting: dict[str, set[type]] = {"key": {NoneType}, "value": {NoneType}}  # types in the step's formats

    def feed(self, rows: Rows) -> None:
        self._counts.records += len(rows.values)
        keys, rows = self._encoded("key", self._key, rows.keys, rows)
        indices = range(len(keys))
        values, kept = self._encoded("value", self._value, rows.values, rows._replace(keys=indices))
        if not values:
            return
        if kept.keys is indices:
            kept = rows
        else:  # some values could not be encoded
            keys, plain_keys = ([column[index] for index in kept.keys] for column in (keys, rows.keys))
            kept = kept._replace(keys=plain_keys)
        limits = self._context.limits
        encoded, accepted = kept._replace(keys=keys, values=values), limits.of(self.topic)
        if not self._accepts_all(encoded, accepted, limits.now_ms()):
            encoded, kept = self._checked(encoded, kept)
            if not encoded.values:
                return
        self._context.outputs.send(self.topic, encoded, kept)

    def _accepts_all(self, encoded: Rows, limits: RecordLimits, now_ms: int) -> bool:
        return limits.accepts_all(encoded, now_ms)

    def _checked(self, encoded: Rows, rows: Rows) -> tuple[Rows, Rows]:
        """Return the rows that the topic accepts, both encoded and as objects. ``on_error`` handles the others."""
        limits, now_ms = self._context.limits.of(self.topic), self._context.limits.now_ms()

        def check(index: int) -> tuple[Any, ...]:
            key, value, time_ms = encoded.keys[index], encoded.values[index], _whole_ms(encoded.times[index])
            if key is None and limits.is_compacted:
                raise ValueError(f"the topic {self.topic} is compacted, so every record needs a key")
            headers = header_list(encoded.headers[index])
            stamp_ms, headers = self._stamped(time_ms, headers, limits, now_ms)
            limits.check_size(key, value, headers)
            if stamp_ms != time_ms:
                self._note_restamped(time_ms, rows.origin(index))
            return key, value, stamp_ms, headers

        self._function = check
        results, kept = self._results(range(len(encoded.values)), rows)
        keys, values, times, headers = zip(*results, strict=True) if results else ((),) * 4
        return Rows(keys, values, times, headers, kept.indices, kept.batch), kept

    def _stamped(self, time_ms: int, headers: Headers, limits: RecordLimits, now_ms: int) -> tuple[int, Headers]:
        """Return a record's timestamp and headers. An event time that the topic would refuse moves into a header."""
        if limits.accepts_time(time_ms, now_ms):
            return time_ms, headers
        return now_ms, (*(header for header in headers if header[0] != TIMESTAMP), (TIMESTAMP, b"%d" % time_ms))

    def _note_restamped(self, time_ms: int, record: InputRecordOrigin) -> None:
        if self._counts.restamp(self.name):
            log.warning(
                "%s: the topic does not accept the timestamp %d of a result of %s, so it has the wall clock, and its "
                "event time in the header %s. Total: %d. See the topic's message.timestamp.after.max.ms and "
                "message.timestamp.before.max.ms.",
                self.name,
                time_ms,
                f"{record.topic}-{record.partition} at offset {record.offset}" if record.offset >= 0 else record.topic,
                TIMESTAMP,
                self._counts.restamped,
            )

    def _encoded(
        self, what: str, codec: Codec[Any] | None, column: Sequence[Any], rows: Rows
    ) -> tuple[Sequence[Any], Rows]:
        """Encode a column of keys or values. Returns the encoded items, and the rows for which encoding succeeded."""
        function = self._encoder_by_type(what, column) if codec is None else unless_none(codec.encode, column)
        if function is None:
            return column, rows
        self._function = function
        return self._results(column, rows)

    def _encoder_by_type(self, what: str, column: Sequence[Any]) -> UserFunction | None:
        """Return the function that encodes keys or values by their types, or None if the column can stay as it is."""
        kinds: set[type] = set(map(type, column))
        if not kinds <= self._fitting[what]:
            return partial(self._encode_in_format, what)
        if kinds <= {bytes, NoneType}:
            return None
        return _encoder(kinds.pop()) if len(kinds) == 1 else encode

    def _encode_in_format(self, what: str, given: Any) -> bytes | None:
        if type(given) in self._fitting[what]:
            return encode(given)
        data = encode(given)  # first, because an object that cannot be encoded chooses no format
        fitted = self._context.limits.formats.fitted(self.name, self.topic, what, given)
        if fitted is not given:
            return encode(fitted)
        self._fitting[what].add(type(given))
        return data


class RepartitionSendStep(SendStep):
    """Sends all rows to a repartition topic, and records the watermark for the downstream tasks."""

    def __init__(
        self, name: str, context: TaskContext, topic: str, key: Codec[Any] | None, value: Codec[Any] | None
    ) -> None:
        super().__init__(name, context, topic, key, value)
        self._is_ordered = topic in context.ordered
        if context.time is not None:
            context.marks[topic] = NEVER

    def feed(self, rows: Rows) -> None:
        if not isinstance(rows.batch, MixedBatch) and any(map(rows.batch.headers.__getitem__, rows.indices)):
            rows = _with_movers(rows)
        if self._is_ordered:
            self._context.sent.add(self.topic)
            rows = rows._replace(headers=self._with_order(rows))
        super().feed(rows)

    def _with_order(self, rows: Rows) -> list[Headers]:
        """Return each row's headers, with the ORDER header put in front. See ``repartition``."""
        batch, count = rows.batch, len(rows.values)
        watermarks, own = [self.time_ms] * count, self._context.own_watermarks(rows)
        written = [self._context.times.get(WRITTEN, NEVER)] * count
        if isinstance(batch, TimedBatch):
            written = [batch.written[index] for index in rows.indices]
            if self.is_direct:
                watermarks = [batch.watermarks[index] for index in rows.indices]
        channel, pack = self._context.channel.encode(), ORDER_TIMES.pack
        return [
            ((ORDER, pack(watermark, its_own, when) + channel), *(some if type(some) is tuple else _listed(some)))
            for watermark, its_own, when, some in zip(watermarks, own, written, rows.headers, strict=True)
        ]

    @property
    def follows_watermark(self) -> bool:
        """Whether each output row must carry this step's watermark."""
        return self._is_ordered and not self.is_direct

    def pass_time(self, time_ms: int) -> None:
        self._context.marks[self.topic] = time_ms

    def miss(self, time_ms: int, topics: Collection[str] | None) -> None:
        """Tell the downstream tasks, before any later watermark. If the topic has all records, they know themselves."""
        if topics is None or self.topic in topics:
            context = self._context
            headers = gap_headers(context.channel, time_ms, topics)
            rows = synthetic_rows(self.topic, [None], [None], [context.now_ms()], [headers])
            for number in range(context.partitions[self.topic]):
                context.outputs.send(self.topic, rows, rows, number)

    def _accepts_all(self, encoded: Rows, limits: RecordLimits, now_ms: int) -> bool:
        return not limits.is_log_append_time and limits.accepts_all(encoded, now_ms)

    def _stamped(self, time_ms: int, headers: Headers, limits: RecordLimits, now_ms: int) -> tuple[int, Headers]:
        if limits.accepts_time(time_ms, now_ms) and not limits.is_log_append_time:
            return time_ms, headers
        return now_ms, (*headers, (REPARTITION_TIMESTAMP, b"%d" % time_ms))

    def _note_restamped(self, time_ms: int, record: InputRecordOrigin) -> None:
        """Do not count or log the replaced timestamp, because the downstream task restores the event time."""


class OwnBytesSendStep(RepartitionSendStep):
    """Sends the records' own bytes to the repartition topic of a store. Its value codec is that of ``OwnBytes``."""

    def _encoded(
        self, what: str, codec: Codec[Any] | None, column: Sequence[Any], rows: Rows
    ) -> tuple[Sequence[Any], Rows]:
        return super()._encoded(what, codec, with_records(rows) if what == "value" else column, rows)


def _with_movers(rows: Rows) -> Rows:
    """Give rows the header of their input records that a dead letter downstream may need. See ``SourceStep``."""
    if rows.batch.partition < 0:  # they have no input records
        return rows
    movers = map(mover_of, map(rows.batch.headers.__getitem__, rows.indices))
    pairs = zip(rows.headers, movers, strict=True)
    return rows._replace(headers=[(*_listed(some), *mover) if mover else some for some, mover in pairs])


def _listed(headers: Any) -> Any:
    """Convert headers to (name, value) pairs. Invalid ones are passed on, so that ``_checked`` fails their record."""
    try:
        return header_list(headers)
    except TypeError, ValueError:
        return (headers,)


def _whole_ms(given: object) -> int:
    """Convert a record's time, which a user function may have set, to an int in ms. Raises TypeError, ValueError."""
    return given if type(given) is int else milliseconds(given)


def encode(given: Any) -> bytes | None:
    """Encode a key or value with the codec for its type. Raises ConfigError if there is none, or the codec's error."""
    kind: Any = type(given)
    return given if given is None or kind is bytes else _encoder(kind)(given)


@lru_cache(1_000)
def _encoder(kind: type) -> Callable[[Any], bytes]:
    function = encoder_for(kind)
    assert function is not None
    return function
