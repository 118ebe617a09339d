"""Applies ``on_error`` to failed records (skip, dead letter or stop), and keeps each step's counters."""

import asyncio
import logging
import time
import traceback
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from math import inf
from typing import Any

from ottla.client import RecordTooLarge
from ottla.client.spi.records import codec_for
from ottla.common.dead_letters import STREAMS_GRACE_HEADER, STREAMS_MOVER_HEADER

from ..awaitables import refuse_awaitables
from ..errors import ACTIONS, FutureRecord, LateRecord, MissingKey, NoMatch, OnError, ProgramError, StepFailed
from ..outputs import Outputs
from ..rows import Headers, InputRecordOrigin, synthetic_rows
from .topic_limits import TIMESTAMP, RecordLimits, TopicLimits

log = logging.getLogger("ottla.streams")


# --- counts -----------------------------------------------------------------------------------------------------------

LOG_INTERVAL_S = 60.0
"""Each step logs each reason at most once in this time."""
KEPT = "it is kept as a dead letter"
REASONS = {
    "late": "it is later than disorder and grace allow",
    "future": "its event time is over an hour ahead of the clock",
    "skipped": 'the step failed, and on_error is "skip"',
    "no_key": "it has no key",
    "no_value": "it has no value",
    "incomplete": "it is a result for which a store lacks earlier records",
}


@dataclass(slots=True)
class Counts:
    """The metrics and log rate limits of a step in this worker. ``dropped`` counts dropped records by reason."""

    records: int = 0
    errors: int = 0
    seconds: float = 0.0
    is_slow: bool = False
    restamped: int = 0  # records written with another timestamp than their event time
    unmatched: int = 0  # records of a stream-table join that found no row
    dropped: Counter[str] = field(default_factory=Counter)
    _logged_s: dict[str, float] = field(default_factory=dict)
    _unlogged: dict[str, str] = field(default_factory=dict)  # by subject, the message with a total that the log lacks
    _timers: dict[str, asyncio.TimerHandle] = field(default_factory=dict)  # that log them

    def drop(self, step: str, reason: str, count: int, record: InputRecordOrigin | None, detail: str = "") -> None:
        """Count dropped records, and log ``record``, which is one of them."""
        self.dropped[reason] += count
        if self.may_log(reason, f"{step} dropped more records. Total for reason={reason}: {self.dropped[reason]}."):
            which = "a record"
            if record is not None and record.offset >= 0:
                which = f"the record {record.topic}-{record.partition} at offset {record.offset}"
            cause = REASONS.get(reason, reason) + (f" ({detail:.300})" if detail else "")
            log.warning("%s dropped %s: %s. Total for reason=%s: %d.", step, which, cause, reason, self.dropped[reason])

    def restamp(self, step: str) -> bool:
        """Count a record that gets the wall clock as its timestamp. Returns whether the step may log it."""
        self.restamped += 1
        return self.may_log("restamped", f"{step} replaced more timestamps. Total: {self.restamped}.")

    def may_log(self, subject: str, total: str = "") -> bool:
        """Return whether the rate limit allows a log message about this subject now.

        If it does not, the summary ``total`` is kept, and the newest summary is logged when the interval ends.
        """
        now_s = time.monotonic()
        wait_s = self._logged_s.get(subject, -inf) + LOG_INTERVAL_S - now_s
        if wait_s <= 0:
            self._begin_interval(subject)
            return True
        if total:
            self._unlogged[subject] = total
            if subject not in self._timers:
                self._timers[subject] = asyncio.get_running_loop().call_later(wait_s, self._log_total, subject)
        return False

    def _begin_interval(self, subject: str) -> None:
        self._logged_s[subject] = time.monotonic()
        self._unlogged.pop(subject, None)
        if (timer := self._timers.pop(subject, None)) is not None:
            timer.cancel()

    def _log_total(self, subject: str) -> None:
        log.warning("%s", self._unlogged[subject])
        self._begin_interval(subject)

    def log_totals(self) -> None:
        """Log the summary messages that the rate limit has held back."""
        for subject in list(self._unlogged):
            self._log_total(subject)


def log_totals(steps: Mapping[str, Counts]) -> None:
    """Log the totals that the rate limit has held back. This is called when a worker or a retry ends."""
    for counts in steps.values():
        counts.log_totals()


# --- failures ---------------------------------------------------------------------------------------------------------

TRACE_CHARS_MAX = 10_000
SHORT_CHARS_MAX = 200
"""The most characters of an error's message in a dead letter that is too large otherwise."""
INCOMPLETE = "ottla.streams.incomplete"
"""The header of a dead letter that does not have its input record, so that a retry reads that from its topic."""
Row = Sequence[Any]
"""The key, value, time and headers with which a record has reached a step."""


class RecordFailed(Exception):
    """Raised when a record fails in a later step, to roll back an earlier step's savepoint. See ``savepoints``."""


class Undoing(Enum):
    """Whether ``FailureHandler.handle`` applies ``on_error`` before it raises RecordFailed to undo a savepoint.

    AT_ONCE does not. It is for a whole batch, whose records are then processed again one by one.
    """

    AFTER_ON_ERROR = auto()
    AT_ONCE = auto()


class FailureHandler:
    """Applies ``on_error`` to one task's failed records. After ``stopped`` is set, the task handles nothing more.

    ``behind_masks`` names the steps before which the program may mask or drop fields. The input record would reveal
    these, so a dead letter of such a step has the row that the step has got.
    """

    def __init__(
        self,
        outputs: Outputs,
        dead_letters: str,
        counts: dict[str, Counts] | None = None,
        limits: TopicLimits | None = None,
    ) -> None:
        self._limits = limits or TopicLimits()
        self._outputs = outputs
        self._dead_letters = dead_letters
        self._counts = {} if counts is None else counts
        self.behind_masks: set[str] = set()
        self.stopped: StepFailed | None = None
        self.undoing: Undoing | None = None

    def handle(
        self,
        step: str,
        record: InputRecordOrigin,
        error: Exception,
        on_error: OnError,
        attempts: int = 1,
        row: Row = (),
    ) -> None:
        """Apply ``on_error`` to a record that failed in a step. Raises RecordFailed if a savepoint must be undone."""
        if self.undoing is Undoing.AT_ONCE:
            raise RecordFailed
        action = "stop" if isinstance(error, ProgramError) else on_error
        if callable(action):
            try:
                action = action(error, record)
                refuse_awaitables(action)
            except Exception as another:
                another.__context__, error = error, another
                action = "stop"
            if action not in ACTIONS:
                error, action = TypeError(f"on_error returned {action!r:.100}, not one of {', '.join(ACTIONS)}"), "stop"
        if isinstance(error, MissingKey) and (on_error == "stop" or action == "skip"):
            kept = "" if action == "skip" else KEPT
            self._counts.setdefault(step, Counts()).drop(step, "no_key", 1, record, kept)
            action = "dead_letter" if kept else ""
        if action == "skip":
            self._counts.setdefault(step, Counts()).drop(step, "skipped", 1, record, f"{type(error).__name__}: {error}")
        elif action == "dead_letter":
            self.keep(step, [(record, row, error)], attempts)
        elif action == "stop" and self.stopped is None:
            self.stopped = StepFailed(step, record, error)
            self.stopped.__cause__ = error
        if self.undoing is not None and not isinstance(error, MissingKey):
            raise RecordFailed

    def keep(self, step: str, records: Sequence[tuple[InputRecordOrigin, Row, Exception]], attempts: int = 1) -> None:
        """Send records to the dead-letter topic. Each comes with the row that the step has got, and the reason."""
        letters = [self._dead_letter(step, *each, attempts) for each in records]
        rows = synthetic_rows(records[0][0].topic, *zip(*letters, strict=True))
        self._outputs.send(self._dead_letters, rows, rows)

    def _dead_letter(self, step: str, record: InputRecordOrigin, row: Row, error: Exception, attempts: int) -> Row:
        """Return the dead letter of a record, with Kafka Streams' error headers and some of Ottla's."""
        is_input = not row or step not in self.behind_masks
        mover = dict(record.headers).get(STREAMS_MOVER_HEADER) if record.offset >= 0 else None
        if mover is not None:
            record = record._replace(headers=tuple(it for it in record.headers if it[0] != STREAMS_MOVER_HEADER))
        if not is_input:
            record = record._replace(key=row[0], value=row[1], headers=row[3])
        trace = (
            "" if isinstance(error, FutureRecord | LateRecord | NoMatch) else "".join(traceback.format_exception(error))
        )
        about: dict[str, object] = {
            "__streams.errors.exception": type(error).__qualname__,
            "__streams.errors.message": str(error),
            "__streams.errors.stacktrace": trace[-TRACE_CHARS_MAX:],
            "__streams.errors.topic": record.topic,
            "__streams.errors.partition": record.partition,
            "__streams.errors.offset": record.offset,
            "ottla.streams.step": step,
            "ottla.streams.attempts": attempts,
            TIMESTAMP: record.timestamp_ms,
        }
        if isinstance(error, LateRecord) and error.grace_ms is not None:
            about[STREAMS_GRACE_HEADER] = error.grace_ms
            if mover is not None:
                about[STREAMS_MOVER_HEADER] = location = mover.decode(errors="replace")
                about["__streams.errors.message"] = f"{error}; the record {location} had moved the watermark"
        if not is_input and record.offset >= 0:  # the result of a window or timer has no input record
            about[INCOMPLETE] = "true"
        parts: dict[str, object] = {"key": record.key, "value": record.value}
        for what, given in parts.items():
            if not isinstance(given, bytes | None):  # no input topic shows its format
                about[f"ottla.streams.{what}.type"] = type(given).__name__
        limits, now_ms = self._limits.of(self._dead_letters), self._limits.now_ms()
        fitted = _fitted(record, about, limits)
        key, value, headers = fitted or _reference(record, about)
        counts, time_ms = self._counts.setdefault(step, Counts()), record.timestamp_ms
        if fitted is None and counts.may_log(INCOMPLETE):
            log.warning(
                "%s: %s does not accept the whole record %s-%d at offset %d, so its dead letter only refers to it.",
                step,
                self._dead_letters,
                *record[:3],
            )
        if not limits.accepts_time(time_ms, now_ms):
            if counts.restamp(step):
                text = "%s: %s does not accept the timestamp %s, so the dead letter has it in the header %s."
                log.warning(text, step, self._dead_letters, time_ms, TIMESTAMP)
            time_ms = now_ms
        return key, value, time_ms, headers


def _fitted(
    record: InputRecordOrigin, about: dict[str, object], limits: RecordLimits
) -> tuple[bytes | None, bytes | None, Headers] | None:
    """Return the key, value and headers of a dead letter. None if its topic refuses it even without a stack trace."""
    key, value = _as_bytes(record.key), _as_bytes(record.value)
    if key is not None or not limits.is_compacted:
        for details in (about, _shortened(about)):
            with suppress(RecordTooLarge, TypeError, ValueError):  # a function may have set headers of other types
                headers = (*record.headers, *_as_headers(details))
                limits.check_size(key, value, headers)
                return key, value, headers
    return None


def _reference(record: InputRecordOrigin, about: dict[str, object]) -> tuple[bytes, None, Headers]:
    """Return a dead letter that has only the location of its record."""
    location = f"{record.topic}:{record.partition}:{record.offset}"
    return location.encode(), None, _as_headers(_shortened(about) | {INCOMPLETE: "true"})


def _shortened(about: dict[str, object]) -> dict[str, object]:
    message = str(about["__streams.errors.message"])[:SHORT_CHARS_MAX]
    return about | {"__streams.errors.message": message, "__streams.errors.stacktrace": ""}


def _as_headers(about: dict[str, object]) -> Headers:
    return tuple((name, str(value).encode(errors="backslashreplace")) for name, value in about.items())


def _as_bytes(given: object) -> bytes | None:
    """Encode a dead letter's key or value, which may be any Python object if it comes from a step."""
    if given is None or isinstance(given, bytes):
        return given
    try:
        codec = codec_for(type(given))
        return given if codec is None else codec.encode(given)  # type: ignore[return-value]
    except Exception:  # it may be any object of the program
        return repr(given).encode()
