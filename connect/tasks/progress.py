"""The state of a task that operators see: its lag, what it waits for, and its dead letters."""

import asyncio
import logging
import time
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from typing import NamedTuple

from ottla.client import ConfigError

from ..connector import Connector
from ..model import Bad, Record
from ..secrets import hide

log = logging.getLogger("ottla.connect")

SLOW_S = 30.0
"""A call that has not returned after this time is reported as waiting."""
WATCH_S = 1.0
LINES_MAX, LINES_S = 10, 60.0
"""The first LINES_MAX dead letters in LINES_S seconds get a log line each. Further ones are logged as a count."""
REASON_MAX = 500
TOTALS_TURNS = 60
"""The totals of skipped and unfit records are logged every so many WATCH_S, if they have grown."""


class TaskSample(NamedTuple):
    """The metrics of one task. COUNTERS and GAUGES in ``connect.metrics`` describe the fields."""

    records: int
    dead_letters: int
    restarts: int
    running: bool
    lag_seconds: float
    waiting: bool
    skipped_records: int
    unfit_records: int = 0
    failure_code: str | None = None  # None unless the task is failing


class TaskProgress:
    """Tracks how far a task lags behind and what it is waiting for. ``watch`` logs both."""

    def __init__(self, name: str = "", now_s: Callable[[], float] | None = None) -> None:
        now_s = now_s or time.monotonic  # a default argument would keep the real clock in a simulation
        self.completed_hint: Callable[[str], str] = str  # adds the worker group to the commands in a message
        self.name = name
        self.now_s = now_s
        self._complete_s = now_s()  # everything that the source system had at this time is stored
        self.was_complete = False
        self._reasons: dict[Hashable, str] = {}
        self._calls: dict[Hashable, tuple[str, float]] = {}  # in progress, and since when
        self._lines, self._lines_since_s = 0, now_s()
        self._unlogged = 0
        self.dead_letters = 0
        self.topics: list[str] = []  # that a sink reads
        self.held = ""  # which of them are held, and why
        self.held_code: str | None = None  # the destination's code for that
        self.refused: dict[str, tuple[int, int]] = {}  # the partition and offset that holds a topic, across restarts

    def complete(self, as_of_s: float) -> None:
        """Note that the task was caught up at the time ``as_of_s``: it has stored all the input that existed then."""
        if as_of_s >= self._complete_s:
            self._complete_s, self.was_complete = as_of_s, True

    def behind_since(self, since_s: float) -> None:
        """Correct the lag: the task has been behind since ``since_s``, even if it seemed caught up later."""
        self._complete_s = min(self._complete_s, since_s)

    def lag_s(self, is_idle: bool) -> float:
        """Return the time since the task was last caught up. With ``is_idle``, it counts as caught up now."""
        if is_idle:
            self.complete(self.now_s())
            return 0.0
        return self.now_s() - self._complete_s

    def wait_for(self, key: Hashable, reason: str) -> None:
        """Record a reason why the task waits, under a ``key`` such as a source's unit. An empty reason clears it."""
        if reason:
            self._reasons[key] = hide(reason)[:REASON_MAX]
        else:
            self._reasons.pop(key, None)

    def stop_waiting(self) -> None:
        self._reasons.clear()

    def is_waiting(self, key: Hashable) -> bool:
        return key in self._reasons

    @contextmanager
    def calling(self, what: str) -> Iterator[None]:
        """Report that the task waits for ``what``, such as "the sink to open", if the block takes over SLOW_S."""
        key = object()
        self._calls[key] = what, self.now_s()
        try:
            yield
        finally:
            del self._calls[key]

    @property
    def waiting(self) -> str:
        """What the task waits for, or an empty text."""
        slow = (what for what, since_s in self._calls.values() if self.now_s() - since_s >= SLOW_S)
        return "; ".join(dict.fromkeys((*self._reasons.values(), *slow)))[: 4 * REASON_MAX]

    def dead_letter(self, bad: Bad) -> None:
        """Count a stored dead letter, and log it, at a limited rate."""
        self.dead_letters += 1
        if self.now_s() - self._lines_since_s >= LINES_S:
            self.flush()
            self._lines, self._lines_since_s = 0, self.now_s()
        if self._lines < LINES_MAX:
            self._lines += 1
            log.warning("%s made a dead letter of %s: %s", self.name, origin_of(bad), hide(str(bad))[:REASON_MAX])
        else:
            self._unlogged += 1

    def flush(self) -> None:
        """Log how many dead letters the rate limit has kept from being logged individually."""
        if self._unlogged:
            message = "%s made %d more dead letters. List them: ottla connect dead %s"
            log.warning(message, self.name, self._unlogged, self.name)
            self._unlogged = 0

    async def watch(self, is_idle: Callable[[], bool], totals: "LoggedTotals") -> None:
        """Sample the lag, and log the totals and each change of what the task waits for, until cancelled."""
        logged, turns = "", 0
        while True:
            await asyncio.sleep(WATCH_S)
            self.lag_s(is_idle())
            if (waiting := self.waiting) != logged:
                logged = waiting
                if waiting:
                    log.warning("%s is waiting for %s.", self.name, waiting.removesuffix("."))
                else:
                    log.info("%s is no longer waiting.", self.name)
            turns += 1
            if turns % 10 == 0:
                self.flush()
            if turns % TOTALS_TURNS == 0:
                totals.log()


class LoggedTotals:
    """Logs how many records a connector has skipped or written with mistyped values. Its own warnings are throttled."""

    def __init__(self, connector: Connector) -> None:
        self._connector = connector
        self._skipped = self._unfit = 0  # as they were logged

    def log(self) -> None:
        connector = self._connector
        name, skipped, unfit = connector.connector_name, connector.skipped_records, connector.unfit_records
        if skipped > self._skipped:
            log.warning("%s has skipped records. Total since its last start: %d.", name, skipped)
        if unfit > self._unfit:
            text = "%s has written rows with values that do not fit their columns. Total since its last start: %d."
            log.warning(text, name, unfit)
        self._skipped, self._unfit = skipped, unfit


class BaseTask:
    """What the tasks of sources and sinks share: their counters, and the logging of their progress."""

    def __init__(self, connector: Connector, progress: TaskProgress | None) -> None:
        self._connector = connector
        self.progress = progress or TaskProgress(connector.connector_name)
        self.records = 0

    @property
    def skipped(self) -> int:
        return self._connector.skipped_records

    @property
    def unfit(self) -> int:
        return self._connector.unfit_records

    @property
    def dead_letters(self) -> int:
        return self.progress.dead_letters

    @contextmanager
    def _watched(self, is_idle: Callable[[], bool]) -> Iterator[None]:
        """Monitor the task's progress during the block, and flush the pending log messages at its end."""
        totals = LoggedTotals(self._connector)
        watching = asyncio.create_task(self.progress.watch(is_idle, totals))
        try:
            yield
        finally:
            watching.cancel()
            self.progress.flush()
            totals.log()


def name_of(record: Record) -> str:
    """Identify a record for log and error messages, without revealing its key or value."""
    if record.offset is None:
        return f"a record for {record.topic}"
    return f"the record at offset {record.offset} of {record.topic}-{record.partition or 0}"


def origin_of(bad: Bad) -> str:
    """Identify a bad record for messages. For a source, this adds its place, or its unit and the position before it."""
    if bad.place:
        return f"{name_of(bad.record)} from {bad.place}"
    unit = "" if bad.unit in (None, "") else f" from {bad.unit!s:.200}"
    position = "" if bad.position is None else f" after position {bad.position!s:.200}"
    return name_of(bad.record) + unit + position


def not_tolerated(bad: Bad) -> ConfigError:
    """Return the error that stops a connector with ``errors.tolerance = none``."""
    return ConfigError(
        hide(f"{origin_of(bad)} cannot be written, and errors.tolerance is none: {str(bad).removesuffix('.')}."),
        hint='Remove the cause, or set errors.tolerance = "all" to make a dead letter of it. Then start it again.',
    )
