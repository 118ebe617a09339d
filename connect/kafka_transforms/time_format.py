"""Java's date patterns, for TimestampConverter and TimestampRouter."""

import re
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any

from ottla.client import ConfigError

DAY_MS = 86_400_000
CODES = {
    "yyyy": "%Y",
    "yy": "%y",
    "MMMM": "%B",
    "MMM": "%b",
    "MM": "%m",
    "dd": "%d",
    "HH": "%H",
    "hh": "%I",
    "mm": "%M",
    "ss": "%S",
    "a": "%p",
    "EEEE": "%A",
    "EEE": "%a",
    "Z": "%z",
    "XXX": "%z",
    "z": "%Z",
}
_PART = re.compile(r"'((?:[^']|'')*)'|([A-Za-z])\2*|[^A-Za-z']+")
MILLISECONDS = "SSS"
_CLOCK = {"%H": "{0}", "%I": "{1}", "%M": "{2}", "%S": "{3}"}
_TWO_DIGITS, _THREE_DIGITS = [f"{number:02}" for number in range(60)], [f"{number:03}" for number in range(1000)]
_ISO_FIELDS = {
    "%Y": ("[0-9]{4}", "1900"),
    "%m": ("[0-9]{2}", "01"),
    "%d": ("[0-9]{2}", "01"),
    "%H": ("[01][0-9]|2[0-3]", "00"),
    "%M": ("[0-9]{2}", "00"),
    "%S": ("[0-9]{2}", "00"),
    "%f": ("[0-9]{1,6}+", "0"),
    "%z": (r"(?:Z|[-+][0-9]{2}:?[0-5][0-9])\Z", "Z"),
}
"""For each field of an ISO 8601 time, the expression that matches it at its full width, and its default."""


class TimeFormat:
    """Writes and reads times in UTC by a pattern such as ``yyyy-MM-dd'T'HH:mm:ss.SSS``. Raises ConfigError."""

    def __init__(self, pattern: str) -> None:
        self._parts: list[str] = []
        for found in _PART.finditer(pattern):
            if found[1] is not None:
                self._parts.append((found[1].replace("''", "'") or "'").replace("%", "%%"))
            elif found[2] is None:
                self._parts.append(found[0].replace("%", "%%"))
            elif found[0] in CODES:
                self._parts.append(CODES[found[0]])
            elif found[0] == MILLISECONDS:
                self._parts.append(MILLISECONDS)
            else:
                raise ConfigError(f"the time format {pattern!r:.50} has {found[0]}.", hint=f"Use {', '.join(CODES)}.")
        codes = ["%f" if part is MILLISECONDS else part for part in self._parts]
        self._codes = "".join(codes)
        self._digits, self._iso = _as_iso(codes)
        iso = re.fullmatch(r"%Y-%m-%d[T ]%H:%M:%S(?:\.%f)?(%z)?", self._codes)
        self._suffix = None if iso is None else "" if iso[1] else "Z"  # completes a text that is in ISO's order
        self._template = lru_cache(maxsize=32_768)(self._half_day)

    def _half_day(self, number: int) -> str:
        """Return the text of the times in these 12 hours since 1970, with placeholders for the time of day."""
        time = datetime.fromtimestamp(number * 43_200, UTC)
        return "".join(
            "{4}"
            if part is MILLISECONDS
            else _CLOCK.get(part) or time.strftime(part).replace("{", "{{").replace("}", "}}")
            for part in self._parts
        )

    def write(self, time_ms: int) -> str:
        time_s, digits = time_ms // 1000, _TWO_DIGITS
        hour = time_s // 3600 % 24
        return self._template(time_s // 43_200).format(
            digits[hour],
            digits[hour % 12 or 12],
            digits[time_s // 60 % 60],
            digits[time_s % 60],
            _THREE_DIGITS[time_ms % 1000],
        )

    def read_all(self, texts: Sequence[Any]) -> list[int] | None:
        """The fast path of ``read``. Returns None unless all are valid texts whose fields have their full width."""
        if self._digits is None:
            return None
        try:
            matches: Iterator[Any] = map(self._digits.fullmatch, texts)
            if self._suffix is None:
                texts = [self._iso.format(*groups) for groups in map(re.Match.groups, matches)]
            elif not all(matches):
                return None
            elif self._suffix:
                texts = [text + self._suffix for text in texts]
            return [round(time.timestamp() * 1000) for time in map(datetime.fromisoformat, texts)]
        except TypeError, ValueError:  # no text, no match, or no such day
            return None

    def read(self, text: str) -> int:
        """Parse a time by the pattern, and return it in milliseconds since 1970. Raises ValueError."""
        if times_ms := self.read_all([text]):
            return times_ms[0]
        time = datetime.strptime(text, self._codes)
        return round((time if time.tzinfo else time.replace(tzinfo=UTC)).timestamp() * 1000)


def _as_iso(codes: list[str]) -> tuple[re.Pattern[str] | None, str]:
    """Return an expression for a pattern that has only numbers, and a template that puts its groups in ISO's order."""
    fields = [code for code in codes if "%" in code]
    if not fields or len(_ISO_FIELDS.keys() & fields) < len(fields):
        return None, ""
    expression = "".join(f"({_ISO_FIELDS[code][0]})" if code in fields else re.escape(code) for code in codes)
    groups = (f"{{{fields.index(code)}}}" if code in fields else default for code, (_, default) in _ISO_FIELDS.items())
    return re.compile(expression), "{}-{}-{}T{}:{}:{}.{}{}".format(*groups)
