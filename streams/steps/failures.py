"""Records that a function cannot handle: they are skipped, sent to a topic of dead letters, or stop the task."""

import traceback

from ottla.client.serializers import codec_for

from ..errors import ACTIONS, MissingKey, OnError, StepFailed
from ..outputs import Outputs
from ..rows import Headers, Origin, made_rows
from .counts import Counts

TRACE_CHARS_MAX = 10_000


class Failures:
    """Decides about the failed records of one task. After ``stopped`` is set, the task handles nothing more."""

    def __init__(self, outputs: Outputs, dead_letters: str, counts: dict[str, Counts] | None = None) -> None:
        self._outputs = outputs
        self._dead_letters = dead_letters
        self._counts = {} if counts is None else counts
        self.stopped: StepFailed | None = None

    def handle(self, step: str, record: Origin, error: Exception, on_error: OnError, attempts: int = 1) -> None:
        """Do what ``on_error`` says about a record for which a step has failed."""
        action = on_error
        if callable(on_error):
            try:
                action = on_error(error, record)
            except Exception as another:
                another.__context__, error = error, another
                action = "stop"
            if action not in ACTIONS:
                error, action = TypeError(f"on_error returned {action!r:.100}, not one of {', '.join(ACTIONS)}"), "stop"
        if isinstance(error, MissingKey) and (on_error == "stop" or action == "skip"):
            self._counts.setdefault(step, Counts()).drop(step, "no_key", 1, record)
        elif action == "skip":
            self._counts.setdefault(step, Counts()).drop(step, "skipped", 1, record, f"{type(error).__name__}: {error}")
        elif action == "dead_letter":
            trace = "".join(traceback.format_exception(error))[-TRACE_CHARS_MAX:]
            self.bury(step, record, type(error).__qualname__, str(error), attempts, trace)
        elif action == "stop" and self.stopped is None:
            self.stopped = StepFailed(step, record, error)
            self.stopped.__cause__ = error

    def bury(self, step: str, record: Origin, kind: str, message: str, attempts: int, trace: str = "") -> None:
        """Send the original record to the topic of dead letters. The first headers are those of Kafka Streams."""
        about: dict[str, object] = {
            "__streams.errors.exception": kind,
            "__streams.errors.message": message,
            "__streams.errors.stacktrace": trace,
            "__streams.errors.topic": record.topic,
            "__streams.errors.partition": record.partition,
            "__streams.errors.offset": record.offset,
            "ottla.streams.step": step,
            "ottla.streams.attempts": attempts,
        }
        headers: Headers = (*record.headers, *((name, str(value).encode()) for name, value in about.items()))
        key, value = _as_bytes(record.key), _as_bytes(record.value)
        rows = made_rows(record.topic, [key], [value], [record.timestamp_ms], [headers])
        self._outputs.send(self._dead_letters, rows, rows)


def _as_bytes(given: object) -> bytes | None:
    """Return a key or value of a dead letter. Those of records that no topic had are not bytes yet."""
    if given is None or isinstance(given, bytes):
        return given
    try:
        codec = codec_for(type(given))
        return given if codec is None else codec.encode(given)  # type: ignore[return-value]
    except Exception:  # it may be any object of the program
        return repr(given).encode()
