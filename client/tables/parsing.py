"""Parses the text and the numbers of JSON as the type that a schema or the user declares."""

import math
import re
from base64 import b64decode
from collections.abc import Callable
from datetime import date, time
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any
from uuid import UUID

from ottla.common.non_finite import NON_FINITE

from .field_types import INTEGER_RANGES, TIMESTAMPS, FieldType
from .values import (
    DAY_NANOS,
    EPOCH,
    NANOS,
    DayNanos,
    DurationNanos,
    EpochDays,
    JsonFraction,
    JsonText,
    LocalNanos,
    UtcNanos,
    as_float32,
    json_text,
)

Convert = Callable[[Any], Any]

_NUMBER = re.compile(r"[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]{1,6})?")
_TIME = r"([0-9]{2}):([0-9]{2})(?::([0-9]{2})(?:[.,]([0-9]{1,9})0*)?)?"
_TIME_OF_DAY = re.compile(_TIME)
_TIMESTAMP = re.compile(
    rf"([0-9]{{4}}-[0-9]{{2}}-[0-9]{{2}})[Tt ]{_TIME} ?(?:([Zz]|UTC)|([+-])([0-9]{{2}}):?([0-5][0-9])?:?([0-5][0-9])?)?"
)
_DURATION = re.compile(
    r"(-?)P(?=.)(?:([0-9]+)D)?(?:T(?=.)(?:([0-9]+)H)?(?:([0-9]+)M)?(?:([0-9]+)(?:\.([0-9]{1,9})0*)?S)?)?"
)
_BOOLEANS = {"true": True, "false": False, "t": True, "f": False}


def _matched(pattern: re.Pattern[str], text: str) -> re.Match[str]:
    if (found := pattern.fullmatch(text)) is None:
        raise ValueError(text)
    return found


def _days(text: str) -> int:
    return date.fromisoformat(text).toordinal() - EPOCH.toordinal()


def _day_nanos(hours: str, minutes: str, seconds: str | None, fraction: str | None) -> int:
    parsed = time(int(hours), int(minutes), int(seconds or 0))
    return (parsed.hour * 3600 + parsed.minute * 60 + parsed.second) * NANOS + int((fraction or "").ljust(9, "0"))


def _timestamp(text: str) -> int:
    found = _matched(_TIMESTAMP, text)
    nanos = _days(found[1]) * DAY_NANOS + _day_nanos(found[2], found[3], found[4], found[5])
    if found[7] is None:
        return UtcNanos(nanos) if found[6] else LocalNanos(nanos)
    offset = _day_nanos(found[8], found[9] or "0", found[10], None)
    return UtcNanos(nanos - offset if found[7] == "+" else nanos + offset)


def _duration(text: str) -> int:
    sign, *parts, fraction = _matched(_DURATION, text).groups("0")
    seconds = sum(int(part) * unit for part, unit in zip(parts, (86_400, 3600, 60, 1), strict=True))
    return DurationNanos((seconds * NANOS + int(fraction.ljust(9, "0"))) * (-1 if sign else 1))


def as_decimal(value: Any) -> Decimal:
    """Parse a finite number, or its text. Raises ValueError."""
    return Decimal(_matched(_NUMBER, repr(value) if type(value) is float else str(value))[0])


def _float(rounded: Callable[[float], float], value: Any) -> float:
    """Parse a number for a column of floats. ``rounded`` rounds to the column's precision.

    An integer is returned as an int, so that the column can later refuse one that it would have to round.
    """
    if type(value) is str and value in NON_FINITE:
        return NON_FINITE[value]
    if (exact := as_decimal(value)).as_tuple().exponent == 0:
        return int(exact)
    if math.isinf(number := rounded(float(exact))) or (exact and not number):
        raise ValueError(value)
    return number


_TEXT_PARSERS: dict[str, Convert] = {
    "binary": lambda text: b64decode(text, validate=True),
    "uuid": UUID,
    "date": lambda text: EpochDays(_days(text)),
    "time": lambda text: DayNanos(_day_nanos(*_matched(_TIME_OF_DAY, text).groups())),
    "duration": _duration,
    "decimal": as_decimal,
    **dict.fromkeys(TIMESTAMPS, _timestamp),
}
TIME_CLASSES = {"timestamp": UtcNanos, "local_timestamp": LocalNanos, "time": DayNanos, "duration": DurationNanos}


def _scalar_parsers(kind: FieldType, coerces: bool) -> dict[type, Convert]:
    parsers: dict[type, Convert] = {str: _TEXT_PARSERS[kind.kind]} if kind.kind in _TEXT_PARSERS else {}
    if kind.kind == "decimal":
        return parsers | dict.fromkeys((int, float, JsonFraction), as_decimal)
    if not coerces:
        return parsers
    if kind.kind in INTEGER_RANGES:
        return {str: as_decimal}
    if kind.kind == "float32":
        return dict.fromkeys((str, Decimal, JsonFraction), partial(_float, as_float32))
    if kind.kind == "float64":
        return dict.fromkeys((str, Decimal), partial(_float, float))
    if kind.kind == "bool":
        return {str: lambda text: _BOOLEANS[text.lower()]}
    if kind.kind == "string":
        parsers = dict.fromkeys((bool, int, float, Decimal, JsonFraction, JsonText, list, dict), json_text)
        return parsers | dict.fromkeys((EpochDays, *TIME_CLASSES.values()), lambda value: json_text(value)[1:-1])
    if kind.takes_integers:
        parsers[int] = lambda number: TIME_CLASSES[kind.kind](number * 10 ** (9 - kind.scale))
    return parsers


@lru_cache(maxsize=4096)
def parser(kind: FieldType, *, coerces: bool) -> Convert | None:
    """Return the function that converts JSON to values of a declared type, or None if none is needed.

    If that function cannot convert a value, it returns the value unchanged. With ``coerces``, it also converts between
    text and numbers.
    """
    if kind.kind == "struct":
        fields = {name: parse for name, each in kind.fields if (parse := parser(each, coerces=coerces))}
        return by_type({dict: lambda value: with_parsed(dict(value), fields)}) if fields else None
    if kind.kind not in ("list", "map"):
        return by_type(parsers) if (parsers := _scalar_parsers(kind, coerces)) else None
    item = parser(kind.item, coerces=coerces)
    if kind.kind == "map" and kind.fields[0][1].kind != "string" and (key := parser(kind.fields[0][1], coerces=True)):
        return by_type({dict: partial(_parsed_map, key, item or (lambda each: each))})
    if item is None:
        return None
    if kind.kind == "list":
        return by_type({list: lambda items: list(map(item, items))})
    return by_type({dict: lambda items: {key: item(each) for key, each in items.items()}})


def given_parser(kind: FieldType) -> Convert | None:
    """Like ``parser``, for a type that the user has declared. Blank text becomes null in non-text columns."""
    parse = parser(kind, coerces=True)
    if parse is None or kind.kind in ("string", "binary"):
        return parse
    return lambda value: None if type(value) is str and not value.strip() else parse(value)


def _parsed_map(key: Convert, item: Convert, items: dict[Any, Any]) -> dict[Any, Any]:
    """Parse the text keys and the values of a JSON map. Raises ValueError if two keys parse to the same value."""
    found = {key(name): item(each) for name, each in items.items()}
    if len(found) < len(items):
        raise ValueError(items)
    return found


def by_type(parsers: dict[type, Convert]) -> Convert:
    """Return a function that applies ``parsers[type(value)]``. A value that cannot be parsed is left unchanged."""

    def parse(value: Any) -> Any:
        convert = parsers.get(type(value))
        try:
            return value if convert is None else convert(value)
        except ValueError, ArithmeticError, KeyError:
            return value

    return parse


def with_parsed(row: dict[Any, Any], parsers: dict[str, Convert]) -> dict[Any, Any]:
    """Apply each parser to the row's field of the same name, in place, and return the row."""
    for name, parse in parsers.items():
        if name in row:
            row[name] = parse(row[name])
    return row
