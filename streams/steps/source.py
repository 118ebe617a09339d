"""The first step of a stream: reads bytes as keys and values, and follows event time."""

from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

from ottla.client import Codec
from ottla.client.records import why_no_timestamp

from ..event_time import IDLE, PassageTime, TopicTime
from ..rows import Headers, Rows
from .operations import KEY_BY, MAP, TIME, Function, Operation
from .plain import PlainStep
from .step import TaskParts


class Input(NamedTuple):
    """The description of a topic that an application reads.

    ``time`` returns the event time of a value. A record's time may be up to ``disorder_ms`` before that of an earlier
    one.
    """

    topic: str
    key: Codec[Any] | None
    value: Codec[Any] | None
    time: Callable[[Any], object] | None = None
    disorder_ms: int = 0


class SourceStep(PlainStep):
    """Decodes the records of one partition of a topic."""

    is_stateless = True

    def __init__(self, name: str, parts: TaskParts, given: Input) -> None:
        super().__init__(name, parts, MAP, bytes)
        self._decoders: list[tuple[Function, Operation, int]] = []
        if given.key is not None:
            self._decoders.append((given.key.decode, KEY_BY, 0))
        if given.value is not None:
            self._decoders.append((given.value.decode, MAP, 1))
        if (time := given.time) is not None:
            self._decoders.append((lambda value: milliseconds(time(value)), TIME, 1))
        self._is_idle = False
        self._time: TopicTime | PassageTime | None = None
        if parts.follows_time:
            tasks = parts.tasks_before.get(given.topic)
            if tasks is None:
                self._time = TopicTime(given.disorder_ms, parts.now_ms())
            else:
                self._time = PassageTime(given.topic, tasks, parts.times)

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        self._counts.records += len(rows.values)
        for function, operation, column in self._decoders:
            given: Sequence[Any] = rows[column]
            self._function = function if operation is TIME else unless_none(function, given)
            results, kept = self._results(given, rows)
            rows = operation.combine(results, kept)
        self.pass_on(rows)
        if isinstance(self._time, TopicTime) and rows.values:
            self._is_idle = False
            self._time.seen(rows.times, self._parts.now_ms())
            self.advance(self, self._time.time_ms)

    def read_marks(self, marks: Sequence[Headers]) -> None:
        """Note how far event time has come in the tasks before this topic."""
        assert isinstance(self._time, PassageTime)
        for headers in marks:
            self._time.read(headers)
        self.advance(self, self._time.time_ms)

    @property
    def due_ms(self) -> int | None:
        """See Step.due_ms."""
        if isinstance(self._time, TopicTime) and not self._is_idle:
            return self._time.active_ms + self._parts.idle_ms
        return None

    def notice_idle(self, *, is_at_end: bool) -> None:
        """Notice if the input is idle. The engine calls this before ``tick``."""
        if isinstance(self._time, PassageTime):
            if self._time.time_ms == IDLE:
                self.advance(self, IDLE)
        elif self._time is not None and is_at_end:
            silent_ms = self._parts.now_ms() - self._time.active_ms
            if silent_ms >= self._parts.idle_ms:
                self._is_idle = True
                self.advance(self, IDLE)


def unless_none(function: Function, column: Sequence[Any]) -> Function:
    """Return a function for this column that leaves None as it is. Without a None that is the faster ``function``."""
    if type(None) not in set(map(type, column)):
        return function
    return lambda given: None if given is None else function(given)


def milliseconds(given: object) -> int:
    """Return a program's event time in milliseconds since 1970. A datetime without a time zone is in UTC."""
    if isinstance(given, datetime):
        given = round((given if given.tzinfo else given.replace(tzinfo=UTC)).timestamp() * 1000)
    if type(given) is float:
        given = round(given)
    if type(given) is not int:
        raise TypeError(f"the event time is {given!r:.100}; it must be a datetime, or milliseconds since 1970")
    if why := why_no_timestamp(given):
        raise ValueError(f"the event time is {given}, {why}")
    return given
