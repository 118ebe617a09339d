"""Durations and sizes with units, such as 7d and 1GiB, as people write them in place of Kafka's plain numbers."""

import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

_AMOUNT = re.compile(r"(-?)([0-9]{1,19})(?:\.([0-9]{1,9}))?\s*([A-Za-z]+)")
_PLAIN = re.compile(r"[-+]?[0-9]+(\.[0-9]*)?([eE][-+]?[0-9]+)?")
_MINUTE_MS = 60_000
_HOUR_MS = 60 * _MINUTE_MS


class Measure(NamedTuple):
    """The units of durations or of sizes. ``units`` has each one's ms or bytes; ``shown`` lists them for errors."""

    name: str
    units: Mapping[str, int]
    shown: str


DURATION = Measure(
    "duration",
    {"ms": 1, "s": 1000, "m": _MINUTE_MS, "h": _HOUR_MS, "d": 24 * _HOUR_MS, "w": 7 * 24 * _HOUR_MS},
    "ms, s, m, h, d and w",
)
SIZE = Measure(
    "size",
    {"b": 1}
    | {f"{letter}ib": 1 << 10 * power for power, letter in enumerate("kmgt", 1)}
    | {f"{letter}b": 1000**power for power, letter in enumerate("kmgt", 1)},
    "B, KiB, MiB, GiB and TiB (of 1024), and KB, MB, GB and TB (of 1000)",
)


def amount(text: str, measure: Measure, per: int = 1) -> int | None:
    """Parse a text such as ``7d`` or ``1GiB`` to milliseconds or bytes, and divide the result by ``per``.

    Returns None unless the text is one number with a unit. Raises ValueError if the unit is unknown or ambiguous, or if
    the result is not a whole number.
    """
    found = _AMOUNT.fullmatch(text.strip())
    if found is None:
        return None
    sign, whole, part, unit = found[1], found[2], found[3] or "", found[4].lower()
    if measure is DURATION and found[4] == "M":
        raise ValueError(f"{text[:50]!r} may be minutes or months; write {whole}m for minutes, or days, such as 30d")
    if unit not in measure.units:
        raise ValueError(f"{text[:50]!r} has no known unit; the units of a {measure.name} are {measure.shown}")
    scale: int = per * 10 ** len(part)
    number, rest = divmod(int(whole + part) * measure.units[unit], scale)
    if rest:
        raise ValueError(f"{text[:50]!r} is not a whole number of {'bytes' if measure is SIZE else f'{per} ms'}")
    return -number if sign else number


def plain_setting(name: str, value: str) -> str:
    """Convert a config value with a unit, such as ``7d``, to Kafka's plain number. Other values stay unchanged.

    The setting's name determines the result's unit. Raises ValueError, also for ``1h30m`` and ``604,800``.
    """
    parts = re.split("[._]", name)
    if parts[-1] in ("ms", "minutes"):
        number, example = amount(value, DURATION, _MINUTE_MS if parts[-1] == "minutes" else 1), "90m"
    elif "bytes" in parts or parts[-1] == "rate" or parts[-2:] == ["buffer", "size"]:
        number, example = amount(value, SIZE), "64MiB"
    else:
        return value
    if number is None and value.strip()[:1].isdigit() and not _PLAIN.fullmatch(value.strip()):
        raise ValueError(f"{value[:50]!r} is neither a plain number nor one with a unit, such as {example}")
    return value if number is None else str(number)


def readable_setting(name: str, value: str) -> str:
    """Return a config value with the largest unit that divides it, if any. ``plain_setting`` reverses this."""
    if not (value.isascii() and value.isdigit()):
        return value
    if name.endswith(".ms"):
        return str(as_duration(int(value)))
    return str(as_size(int(value))) if "bytes" in name.split(".") else value


def as_duration(number: int) -> int | str:
    """Return a number of milliseconds with the largest unit that divides it, if any."""
    return _with_unit(number, ("d", "h", "m", "s"), DURATION.units)


def as_size(number: int) -> int | str:
    """Return a number of bytes with the largest unit that divides it, if any."""
    return _with_unit(number, ("GiB", "GB", "MiB", "MB", "KiB"), SIZE.units)


def _with_unit(number: int, names: Sequence[str], units: Mapping[str, int]) -> int | str:
    for name in names:
        if number > 0 and not number % units[name.lower()]:
            return f"{number // units[name.lower()]}{name}"
    return number
