"""The times at which the periods of a schedule begin, and which of them get a job. Times are in ms since 1970."""

import re
from collections import deque
from collections.abc import Iterator
from datetime import UTC, datetime, tzinfo
from itertools import count, islice, takewhile
from typing import NamedTuple
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from ottla.common.durations import Duration, seconds_of

from ..errors import ConfigError

INTERVAL_MS_MIN = 100
DUE_MAX = 25
"""The most jobs of one transaction. So many of the largest size fit into a producer's buffer."""
COUNTED_MAX = 10_000
"""Skipped periods are counted one by one, so only up to this number."""
CRON_HINT = 'Give the minute, hour, day, month and weekday, as in "30 3 * * MON-FRI".'
_FIELDS = (
    (0, 59, ""),
    (0, 23, ""),
    (1, 31, ""),
    (1, 12, "JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC"),
    (0, 7, "SUN MON TUE WED THU FRI SAT"),
)
"""The first and the last value of each field of a cron expression, and their names."""


class Interval(NamedTuple):
    """Periods that begin at the multiples of their length, so that all workers agree on them."""

    length_ms: int

    def __str__(self) -> str:
        return f"every {self.length_ms} ms"

    @property
    def zone(self) -> tzinfo:
        return UTC

    def after(self, time_ms: int) -> Iterator[int]:
        return count((time_ms // self.length_ms + 1) * self.length_ms, self.length_ms)


class Cron(NamedTuple):
    """Periods that begin when Debian's cron would run a command in the time zone."""

    expression: str
    zone: tzinfo

    def __str__(self) -> str:
        return f"{self.expression} in {self.zone}"

    @property
    def has_day_or_weekday(self) -> bool:
        """Whether both the day and the weekday are restricted, so that either of them is enough."""
        return not any(field.startswith("*") for field in self.expression.split()[2::2])

    def after(self, time_ms: int) -> Iterator[int]:
        times = CronSim(self.expression, datetime.fromtimestamp(time_ms // 1000, self.zone))
        # From the second pass of a repeated hour, CronSim returns the fixed times of the first one.
        return (begin_ms for each in times if (begin_ms := int(each.timestamp()) * 1000) > time_ms)


Periods = Interval | Cron


def periods_of(every: Duration | None, cron: str | None, timezone: str | tzinfo | None) -> Periods:
    """Parse these arguments of ``Client.schedule``. Raises ConfigError."""
    if (every is None) == (cron is None):
        raise ConfigError("a schedule needs either every or cron.", hint='Give every="10m", or cron="0 3 * * *".')
    if every is not None:
        if timezone is not None:
            raise ConfigError("an interval has no timezone.", hint='For a local time, give cron="0 3 * * *".')
        if (length_ms := round(seconds_of("every", every) * 1000)) < INTERVAL_MS_MIN:
            raise ConfigError(f"every is {every!r}.", hint=f"The minimum is {INTERVAL_MS_MIN} ms.")
        return Interval(length_ms)
    if not isinstance(cron, str) or len(cron.split()) != 5:  # programs disagree on the meaning of a sixth field
        raise ConfigError(f"cron is {cron!r:.100}, which does not have five fields.", hint=CRON_HINT)
    periods = Cron(" ".join(map(_unwrapped, cron.upper().split(), _FIELDS)), _zone(timezone))
    try:
        if next(periods.after(0), None) is None:
            raise CronSimError("no date matches it")
    except CronSimError as error:
        raise ConfigError(f"cron is {cron!r:.100}: {error}.", hint=CRON_HINT) from None
    return periods


def _unwrapped(text: str, field: tuple[int, int, str]) -> str:
    """Split the ranges that wrap around, such as 22-2 and SAT-SUN. Celery accepts them, and CronSim does not."""
    first, last, names = field
    numbers = {name: number for number, name in enumerate(names.split(), first)}
    terms = text.split(",")
    for index, term in enumerate(terms):
        if found := re.fullmatch(r"([0-9]{1,2}|[A-Z]{3})-([0-9]{1,2}|[A-Z]{3})", term):
            start, end = (int(each) if each.isdigit() else numbers.get(each, -1) for each in found.groups())
            if start > end >= first:
                terms[index] = f"{start}-{last},{first}-{end}"
    return ",".join(terms)


def _zone(timezone: str | tzinfo | None) -> tzinfo:
    try:
        # By its name, because a zone of pytz has a wrong offset unless it is used with pytz's own methods.
        return UTC if timezone is None or str(timezone) == "UTC" else ZoneInfo(str(timezone))
    except KeyError, ValueError, OSError:
        hint = 'Give a name such as "Europe/Berlin". On a system without time zones: pip install tzdata'
        raise ConfigError(f"timezone is {timezone!r:.100}.", hint=hint) from None


def due_periods(periods: Periods, last_ms: int, now_ms: int, catch_up_ms: int) -> tuple[list[int], int]:
    """Return the periods after ``last_ms`` that get a job now, and how many before them are skipped.

    A period is skipped if it began ``catch_up_ms`` ago or earlier, unless it is the newest.
    """

    def between(start_ms: int, end_ms: int) -> Iterator[int]:
        return takewhile(lambda each: each <= end_ms, periods.after(max(start_ms, last_ms)))

    due, age_ms = list(islice(between(now_ms - catch_up_ms, now_ms), DUE_MAX)), catch_up_ms
    while not due and now_ms - age_ms > last_ms:
        age_ms = 2 * age_ms + INTERVAL_MS_MIN
        due = list(deque(between(now_ms - age_ms, now_ms), 1))
    return due, sum(1 for _ in islice(between(last_ms, due[0] - 1), COUNTED_MAX)) if due else 0
