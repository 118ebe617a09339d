"""Converts the keys and aggregates that were stored as plain JSON, before there was the tagged encoding.

In plain JSON, a Decimal or a date is a str, and a tuple is a list. ``total`` and ``hashable`` convert a state when it
is decoded. ``comparable`` and ``adopt_key`` cannot, because only a new value of the program shows the type.
"""

from collections.abc import Callable
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec

from ottla.client import Codec

from ..state.codecs import plain_key

_WRITTEN_AS_TEXT = Decimal, date, time, timedelta, UUID, bytes


def total(packed: Any) -> Any:
    """Return the stored sum of a Sum or Mean as a number. Raises ValueError."""
    if packed is None:
        raise ValueError("an earlier release has stored a sum of infinity or NaN as null")
    return Decimal(packed) if type(packed) is str else packed


def hashable(value: Any) -> Any:
    """Return a stored value of Distinct with tuples in place of its lists."""
    return tuple(map(hashable, value)) if type(value) is list else value


def comparable(one: Any, other: Any) -> tuple[Any, Any]:
    """Give two values of a Min or Max the same type, if one of them is the plain JSON of the other's type."""
    if type(one) is type(other):
        return one, other
    return _restored(one, other), _restored(other, one)


def _restored(value: Any, like: Any) -> Any:
    if (type(value) is str and isinstance(like, _WRITTEN_AS_TEXT)) or (type(value) is list and type(like) is tuple):
        with suppress(msgspec.ValidationError):  # the comparison fails then
            return msgspec.convert(value, type(like))
    return value


def adopt_key(codec: Codec[Any] | None, raw_key: bytes, move: Callable[[bytes, bytes], object]) -> None:
    """Give a tagged key that has no entry the one that is stored under its plain JSON, if there is one."""
    move(plain_key(codec, raw_key), raw_key)
