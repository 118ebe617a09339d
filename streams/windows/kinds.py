"""The kinds of windows, such as tumbling and session. A window's end is exclusive, except that of a session."""

from collections.abc import Callable, Sequence
from datetime import UTC, date, datetime, timedelta, tzinfo
from functools import lru_cache
from typing import Any, Literal, NamedTuple
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from ottla.client import ConfigError
from ottla.common.durations import Duration

from ..arguments import duration_ms, duration_or_zero_ms, grace_ms

MONTHS = {"month": 1, "quarter": 3, "year": 12}
UNITS = ("day", "week", *MONTHS)
WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")


class FixedKind(NamedTuple):
    """Windows of one size that begin at multiples of ``every_ms`` since 1970."""

    size_ms: int
    every_ms: int
    grace_ms: int
    keep_ms: int = 0

    @property
    def meaning(self) -> str:
        """A description of these windows, recorded with their store. If it changes, a new store is needed."""
        return f"windows of {self.size_ms} ms every {self.every_ms} ms"

    def starts_of(self, time_ms: int) -> Sequence[int]:
        """Return the starts of the windows that contain a time, in order. As in Kafka, none begins before 1970."""
        first_ms = max(0, time_ms - self.size_ms + self.every_ms)
        return range(first_ms - first_ms % self.every_ms, time_ms + 1, self.every_ms)

    def end_of(self, start_ms: int) -> int:
        return start_ms + self.size_ms


class Calendar(NamedTuple):
    """Days, weeks, months, quarters or years in a time zone. ``weekday`` is the first day of a week; Monday is 0.

    A window begins at the first midnight of its first day, or when that day begins if the clock skips its midnight.
    """

    unit: str
    zone: tzinfo
    weekday: int
    grace_ms: int
    keep_ms: int = 0

    @property
    def meaning(self) -> str:
        first = f" from {WEEKDAYS[self.weekday]}" if self.unit == "week" else ""
        return f"calendar {self.unit}s{first} in {self.zone}"

    def starts_of(self, time_ms: int) -> Sequence[int]:
        return self._bounds_of(time_ms)[:1]

    def end_of(self, start_ms: int) -> int:
        return self._bounds_of(start_ms)[1]

    def _bounds_of(self, time_ms: int) -> tuple[int, int]:
        day = datetime.fromtimestamp(time_ms // 1000, self.zone).date()
        bounds = _period(self, day)
        if time_ms >= bounds[1]:  # the clock was set back across midnight
            return _period(self, day + timedelta(1))
        return bounds if time_ms >= bounds[0] else _period(self, day - timedelta(1))


@lru_cache(4_096)
def _period(kind: Calendar, day: date) -> tuple[int, int]:
    """Return the start and the exclusive end, in ms since 1970, of the calendar window that contains ``day``."""
    if months := MONTHS.get(kind.unit):
        month = (day.month - 1) // months * months
        first, behind = (date(day.year + each // 12, each % 12 + 1, 1) for each in (month, month + months))
    elif kind.unit == "week":
        first = day - timedelta((day.weekday() - kind.weekday) % 7)
        behind = first + timedelta(7)
    else:
        first, behind = day, day + timedelta(1)
    # A skipped midnight has the offset from before the change, so it stands for the instant of the change.
    start, end = (datetime(each.year, each.month, each.day, tzinfo=kind.zone) for each in (first, behind))
    return round(start.timestamp()) * 1000, round(end.timestamp()) * 1000


class Until(NamedTuple):
    """Windows that end at a deadline, which ``end`` computes from each value."""

    end: Callable[[Any], object]
    grace_ms: int
    keep_ms: int = 0

    @property
    def meaning(self) -> str:
        return "windows until a deadline"


class SessionKind(NamedTuple):
    """Session windows: records of a key belong to one session until there is a gap longer than ``gap_ms``."""

    gap_ms: int
    grace_ms: int
    keep_ms: int = 0

    @property
    def meaning(self) -> str:
        return f"sessions with a gap of {self.gap_ms} ms"


class Sliding(NamedTuple):
    """Sliding windows: each record ends a window that covers the ``size_ms`` up to and including its time."""

    size_ms: int
    grace_ms: int
    keep_ms: int = 0

    @property
    def meaning(self) -> str:
        return "sliding windows"


class CountedKind(NamedTuple):
    """Count windows: each closes once it has ``records`` records of its key."""

    records: int

    @property
    def meaning(self) -> str:
        return f"windows of {self.records} records"


WindowKind = FixedKind | SessionKind | Sliding | CountedKind | Calendar | Until


def tumbling(
    size: Duration | None = None, *, grace: Duration | None = None, records: int | None = None, keep: Duration = 0
) -> WindowKind:
    """Divide time into windows of one size that follow each other, such as minutes.

    A window stays open for delayed records until event time is ``grace`` past its end, and queries find it for ``keep``
    after that. ``grace`` is required, and a record that misses it becomes a dead letter. With ``records`` instead of a
    size, a window ends after that many records of its key, and needs no ``grace``. Raises ConfigError.

    Example:

        sales = app.stream("sales", key=str, value=int)
        sales.window(tumbling("1h", grace="1m")).count("counts").final().to("sales-per-hour")
    """
    if (size is None) == (records is None):
        raise ConfigError(
            "a tumbling window needs either a size or records.", hint='Write tumbling("1m", grace="10s").'
        )
    if size is not None:
        size_ms = duration_ms("size", size)
        return FixedKind(size_ms, size_ms, *_after(grace, keep))
    if type(records) is not int or records < 1:
        raise ConfigError(f"records is {records!r:.100}.", hint="Give a number from 1.")
    return CountedKind(records)


def hopping(size: Duration, *, every: Duration, grace: Duration | None = None, keep: Duration = 0) -> WindowKind:
    """Start a window of length ``size`` at each multiple of ``every``, so that windows may overlap. See tumbling.

    Example:

        sales = app.stream("sales", key=str, value=int)
        sales.window(hopping("1h", every="5m", grace="1m")).count("counts").final().to("sales-of-last-hour")
    """
    size_ms, every_ms = duration_ms("size", size), duration_ms("every", every)
    if every_ms > size_ms:
        raise ConfigError("every is larger than the size, so records between two windows would be lost.")
    return FixedKind(size_ms, every_ms, *_after(grace, keep))


def calendar(
    unit: Literal["day", "week", "month", "quarter", "year"],
    *,
    tz: str = "UTC",
    week_start: str = "monday",
    grace: Duration | None = None,
    keep: Duration = 0,
) -> WindowKind:
    """Divide time into the days, weeks, months, quarters or years of a time zone, such as "Europe/Berlin".

    A day has 23 or 25 hours when the clock changes. ``week_start`` is the first day of a week. See tumbling.
    """
    if unit not in UNITS:
        raise ConfigError(f"the unit is {unit!r:.100}.", hint=f"Give one of {', '.join(UNITS)}.")
    if not isinstance(week_start, str) or week_start.lower() not in WEEKDAYS:
        raise ConfigError(f"week_start is {week_start!r:.100}.", hint=f"Give one of {', '.join(WEEKDAYS)}.")
    if tz == "localtime":
        raise ConfigError('tz is "localtime", which may differ between workers.', hint='Write tz="Europe/Berlin".')
    try:
        zone = UTC if tz == "UTC" else ZoneInfo(tz)
    except (ZoneInfoNotFoundError, ValueError, TypeError, OSError) as error:
        raise ConfigError(
            f"there is no time zone {tz!r:.100}.",
            hint='Give an IANA name such as "Europe/Berlin". A system without time zones needs: pip install tzdata',
        ) from error
    return Calendar(unit, zone, WEEKDAYS.index(week_start.lower()), *_after(grace, keep))


def until(end: Callable[[Any], datetime | int], *, grace: Duration | None = None, keep: Duration = 0) -> WindowKind:
    """Collect the records of a key until a deadline in their values, such as the end of an auction. See tumbling.

    ``end`` returns a datetime, or milliseconds since 1970. Records of one key with the same deadline share a window,
    which starts with the earliest of them. A record whose time is not before its deadline is late.
    """
    if not callable(end):
        raise ConfigError(f"until got {end!r:.100}.", hint="Give a function that returns the deadline of a value.")
    return Until(end, *_after(grace, keep))


def sliding(size: Duration, *, grace: Duration | None = None, keep: Duration = 0) -> WindowKind:
    """For each record, aggregate its key's records of the preceding ``size``, such as ten minutes. See tumbling."""
    return Sliding(duration_ms("size", size), *_after(grace, keep))


def session(*, gap: Duration, grace: Duration | None = None, keep: Duration = 0) -> WindowKind:
    """Begin a window with the first record of a key, and end it once the key is silent for more than ``gap``.

    Example:

        sales = app.stream("sales", key=str, value=int)
        sales.window(session(gap="30m", grace="1m")).count("counts").final().to("sales-per-session")
    """
    return SessionKind(duration_ms("gap", gap), *_after(grace, keep))


def _after(grace: Duration | None, keep: Duration) -> tuple[int, int]:
    return grace_ms(grace), duration_or_zero_ms("keep", keep)
