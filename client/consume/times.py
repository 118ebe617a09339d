"""Parses times such as @2026-11-01T00:00Z or @-1h. Pure functions."""

import re
from datetime import UTC, datetime

_AGO = re.compile(r"-([0-9]{1,9})(ms|s|m|h|d|w)")
_UNIT_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 7 * 86_400_000}
_DIGITS_MAX = 15
_DATE_DIGITS = 8
"""Eight digits are a date. Fewer are refused, except 0, since they are probably a mistyped date or an offset."""
_SECONDS_DIGITS = 10
"""Ten digits are seconds, as `date +%s` prints them. In milliseconds they would be a time of early 1970."""


def parse_time(text: str, now_ms: int) -> int:
    """Return the milliseconds since 1970 for a time in one of these formats:

    * ``@2026-11-01T00:00Z``, in UTC if the time zone is missing;
    * ``@-1h``, i.e. an hour before ``now_ms``, with the units ms, s, m, h, d and w;
    * ``@1793491200000``, in milliseconds, or ``@1793491200``, in seconds.

    Raises ValueError, whose message names the valid formats.
    """
    timestamp = text.removeprefix("@")
    if ago := _AGO.fullmatch(timestamp):
        return max(0, now_ms - int(ago[1]) * _UNIT_MS[ago[2]])
    digits = len(timestamp) if timestamp.isascii() and timestamp.isdigit() else 0
    if timestamp == "0" or _DATE_DIGITS < digits <= _DIGITS_MAX:
        return int(timestamp) * 1000 if digits == _SECONDS_DIGITS else int(timestamp)
    try:
        parsed = datetime.fromisoformat(timestamp)
        parsed = parsed if parsed.tzinfo is not None else parsed.replace(tzinfo=UTC)
        return max(0, int(parsed.timestamp() * 1000))
    except ValueError, OverflowError:
        raise ValueError(
            f"{text[:50]!r} is no time; write @2026-11-01T00:00Z, @-1h (ms, s, m, h, d, w) or milliseconds since 1970"
        ) from None
