"""The Python values that records are decoded to, and their JSON text.

A value is None, a bool, int, float, str, bytes, Decimal, UUID, list or dict, or of one of the classes here. Times are
integers, because ``datetime`` has neither nanoseconds nor years after 9999. Code tests for exact types, so that these
subclasses are never taken for plain integers or text.
"""

import json
import math
import struct
from base64 import b64encode
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec

from ..capture.number_types import JsonFraction as JsonFraction

NANOS = 10**9
DAY_NANOS = 86_400 * NANOS
EPOCH = datetime(1970, 1, 1)
_FLOAT32 = struct.Struct("<f")  # unlike the native format, it refuses an overflow


class JsonText(str):
    """Text that is JSON already."""

    __slots__ = ()


class UtcNanos(int):
    """An instant, in nanoseconds since 1970."""

    __slots__ = ()


class LocalNanos(int):
    """A date and time without a time zone, in nanoseconds since 1970."""

    __slots__ = ()


class EpochDays(int):
    """A date, in days since 1970."""

    __slots__ = ()


class DayNanos(int):
    """A time of day, in nanoseconds since midnight."""

    __slots__ = ()


class DurationNanos(int):
    """A duration, in nanoseconds."""

    __slots__ = ()


_decode = msgspec.json.Decoder(float_hook=JsonFraction).decode


def parse_json(data: bytes | str) -> Any:
    """Decode JSON in UTF-8 as ``json.loads`` does, which accepts NaN and lone surrogates. Raises ValueError."""
    try:
        try:
            return _decode(data)
        except msgspec.MsgspecError, UnicodeError:
            text = data if isinstance(data, str) else data.decode("utf-8-sig", "surrogatepass")
            return json.loads(text, parse_float=JsonFraction)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def json_text(value: Any) -> str:
    """Return a value as JSON. Numbers keep all digits, bytes are Base64, times are ISO 8601, and NaN is "NaN"."""
    parts, stack = [], [value]
    while stack:  # a document may be nested more deeply than Python's stack allows
        value = stack.pop()
        if type(value) is dict:
            stack.append(_END_OBJECT)
            for index, (name, item) in reversed(list(enumerate(value.items()))):
                text = _quoted(name if type(name) is str else json_text(name))
                stack += item, JsonText(f",{text}:" if index else f"{text}:")
            parts.append("{")
        elif type(value) is list:
            stack.append(_END_LIST)
            for index in range(len(value) - 1, -1, -1):
                stack += (value[index], _COMMA) if index else (value[index],)
            parts.append("[")
        else:
            parts.append(_SCALARS[type(value)](value))
    return "".join(parts)


_END_OBJECT, _END_LIST, _COMMA = map(JsonText, "}],")


def shortest_float32(number: Any) -> Any:
    """Return the float with the fewest digits that stands for a float of 32 bits, such as 1.1 for 1.100000023."""
    if type(number) is float and math.isfinite(number):
        for digits in range(6, 10):
            with suppress(OverflowError):
                if as_float32(short := float(f"{number:.{digits}g}")) == number:
                    return short
    return number


def as_float32(number: float) -> float:
    """Round a number to a float of 32 bits. Raises OverflowError."""
    return float(_FLOAT32.unpack(_FLOAT32.pack(float(number)))[0])


def is_unicode(text: str) -> bool:
    """Whether ``text`` can be encoded as UTF-8. Text from JSON may contain unpaired surrogates, which cannot."""
    try:
        return text.isascii() or bool(text.encode())
    except UnicodeEncodeError:
        return False


def _quoted(text: str) -> str:
    return msgspec.json.encode(text).decode() if is_unicode(text) else json.dumps(text)


def _float_text(number: float) -> str:
    return repr(number) if math.isfinite(number) else f'"{json.dumps(number)}"'


def _with_fraction(text: str, nanos: int) -> str:
    return f"{text}.{nanos:09}".removesuffix("000") if nanos else text


def _timestamp_text(nanos: int, zone: str) -> str:
    seconds, fraction = divmod(nanos, NANOS)
    try:
        return f'"{_with_fraction((EPOCH + timedelta(seconds=seconds)).isoformat(), fraction)}{zone}"'
    except OverflowError:
        return f'"{int(nanos)} ns since 1970-01-01T00:00:00{zone}"'


def _date_text(days: int) -> str:
    try:
        return f'"{date.fromordinal(EPOCH.toordinal() + days)}"'
    except OverflowError, ValueError:
        return f'"{int(days)} days since 1970-01-01"'


def _time_text(nanos: int) -> str:
    seconds, fraction = divmod(abs(nanos), NANOS)
    text = f"{'-' if nanos < 0 else ''}{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
    return f'"{_with_fraction(text, fraction)}"'


def duration_text(nanos: int, months: int = 0, days: int = 0) -> str:
    """Return a duration in ISO 8601, such as ``PT90.5S``."""
    seconds, fraction = divmod(abs(nanos), NANOS)
    text, sign = f"{seconds}.{fraction:09}".rstrip("0").removesuffix("."), "-" if nanos < 0 else ""
    return f"P{months}M{days}DT{sign}{text}S" if months or days else f"{sign}PT{text}S"


_SCALARS: dict[type, Callable[[Any], str]] = {
    type(None): lambda _: "null",
    bool: lambda value: "true" if value else "false",
    int: str,
    float: _float_text,
    str: _quoted,
    bytes: lambda value: f'"{b64encode(value).decode()}"',
    Decimal: lambda value: format(value, "f" if abs(value.adjusted()) < 100 else ""),
    UUID: lambda value: f'"{value}"',
    JsonFraction: str,
    JsonText: str,
    UtcNanos: lambda value: _timestamp_text(value, "Z"),
    LocalNanos: lambda value: _timestamp_text(value, ""),
    EpochDays: _date_text,
    DayNanos: _time_text,
    DurationNanos: lambda value: f'"{duration_text(value)}"',
}
