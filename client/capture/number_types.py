"""The header ``ottla.types``, which says which strings in a record's JSON value stand for numbers.

``send_table`` writes a decimal as text, which no JSON library rounds, and JSON has neither NaN nor infinities. The
header is a JSON object with the type of each field that may have such text:

======================  ================================================================================================
``"decimal(10,2)"``     a decimal with this precision and scale, such as ``"19.90"``
``"decimal"``           a decimal of any size
``"float64"``           a JSON number, or ``"NaN"``, ``"Infinity"`` or ``"-Infinity"``
``[TYPE]``              a list
``["string", TYPE]``    a map, which is a JSON object
``{"field": TYPE}``     a struct, with those of its fields that have such a type
======================  ================================================================================================

Readers ignore a type that they do not know. The header says nothing about other fields, nor about other records.
"""

import re
from collections.abc import Mapping
from decimal import Decimal
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec

TYPES = "ottla.types"
_NAME = re.compile(r"(float64|decimal)|decimal\(([0-9]{1,3}),([0-9]{1,3})\)")


class NumberType(NamedTuple):
    """The type that the header ``ottla.types`` declares for a numeric field."""

    kind: str
    """``decimal`` or ``float64``."""
    size: tuple[int, int] | None = None
    """The precision and scale of a decimal, if they are declared."""


@lru_cache(maxsize=1024)
def parse_types(value: bytes) -> Mapping[str, Any]:
    """Decode the value of an ``ottla.types`` header into types by field name. Raises msgspec.MsgspecError."""
    try:
        return msgspec.json.decode(value, type=dict[str, Any])
    except (RecursionError, UnicodeError) as error:
        raise msgspec.DecodeError(str(error)) from None


def number_type(declared: object) -> NumberType | None:
    """Parse a type in the header ``ottla.types``, such as ``"decimal(10,2)"``. None if it is nested or unknown."""
    if not isinstance(declared, str) or (name := _NAME.fullmatch(declared)) is None:
        return None
    return NumberType(name[1]) if name[1] else NumberType("decimal", (int(name[2]), int(name[3])))


def exact_fraction(text: str) -> float | Decimal:
    """Parse a JSON number as a float, or as a Decimal if a float would lose digits."""
    return number if Decimal(repr(number := float(text))) == Decimal(text) else Decimal(text)


class JsonFraction(str):
    """The original text of a JSON number with a fraction or an exponent, kept so that no digits are lost."""

    __slots__ = ()
