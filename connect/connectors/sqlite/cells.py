"""Converts JSON values for the columns of SQLite, which has integers of 64 bits and doubles, but no decimals.

A decimal that fits a double is stored as a number. One with more digits cannot both stay exact and sort as a number:
``DecimalStorage`` chooses between the two, and a warning names the column.
"""

import re
from collections.abc import Callable
from decimal import Decimal
from typing import Literal

import msgspec

from ottla.common.non_finite import NON_FINITE

from ..tables.column_types import FLOATS, JSONS, NUMERIC, WIDE_DECIMAL, affinity, is_decimal, sqlite_type
from ..tables.destination import Cell, Column, RoundedError
from ..tables.records import RecordShape, text_of

DecimalStorage = Literal["auto", "number", "text"]
LOOKS_NUMERIC = re.compile(r"\s*[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?\s*")
QUOTE = ord('"')
INFINITE = ("inf", "-inf")


class CellConverter:
    """Converts one field's JSON values for a SQLite column. ``warn`` must prefix its message with the column's name."""

    def __init__(
        self, column: Column, name: str, shape: RecordShape, storage: DecimalStorage, warn: Callable[[str], None]
    ) -> None:
        self._storage, self._warn = storage, warn
        self._kind = kind = affinity(column.type)
        declared = shape.types.get(name, "") or ("" if name in shape.blobs else shape.schema_type(name))
        self._is_declared = bool(declared)
        self._is_sqlite = shape.dialect == "sqlite"
        self._is_sqlite_float = self._is_sqlite and affinity(declared) == "REAL"
        declared = "" if self._is_sqlite else declared  # from here on, a type of PostgreSQL
        self._null = "null" if name in shape.nulls else None
        self._has_bytes = shape.has_bytes(name, is_binary=kind == "BLOB")
        self._is_key = column.is_unique or name in shape.key
        self._is_json, self._is_float, self._is_decimal = declared in JSONS, declared in FLOATS, is_decimal(declared)
        self._is_bytea = declared == "bytea" and kind != "TEXT"
        # Other columns may have decimals as text already, with which numbers must not be mixed.
        self._has_numbers = kind in NUMERIC or column.type == WIDE_DECIMAL
        is_text = bool(declared) and sqlite_type(declared, "postgresql") == "TEXT"
        self._keeps_text = is_text and not (self._is_decimal and self._has_numbers)
        self._takes_integers = kind in ("INTEGER", "NUMERIC") and not self._is_json
        self._takes_texts = kind == "TEXT" and not self._is_json and not self._has_bytes

    def check_order(self) -> None:
        """Warn if the column stores all decimals as text, unless the user has chosen that."""
        if self._is_decimal and self._keeps_text and self._storage != "text":
            self._warn(
                "has decimals as text, which is exact, but compares and sorts as text. Use CAST(... AS REAL) in "
                'queries, or give the column the type REAL. decimal_storage = "text" turns this warning off'
            )

    def convert(self, value: msgspec.Raw) -> Cell:
        """Return the cell for a JSON value. Raises RoundedError and ValueError."""
        data = bytes(value)
        if self._takes_integers and data.isdigit() and len(data) < 19:
            return int(data)
        if data[0] == QUOTE and self._takes_texts:
            return text_of(data)
        if data == b"null":
            return self._null
        if self._is_json:
            return _text(data.decode(), self._kind)
        if data[0] in b"{[":
            return msgspec.json.format(data, indent=-1).decode()
        if data[0] in b"tf":
            return int(data == b"true")
        if data[0] != QUOTE:
            return self._number(data.decode())
        return msgspec.json.decode(data, type=bytes) if self._has_bytes else self._string(text_of(data))

    def _string(self, text: str) -> Cell:
        if self._is_bytea:
            return bytes.fromhex(text.removeprefix("\\x"))
        if self._is_sqlite_float and text in INFINITE:
            return float(text)
        if self._keeps_text:
            return _text(text, self._kind)
        if text in NON_FINITE:
            return self._not_finite(text)
        if self._is_decimal and LOOKS_NUMERIC.fullmatch(text):
            return self._number(text)
        return _numeric_text(text, self._kind)

    def _not_finite(self, text: str) -> Cell:
        if self._is_key or self._is_sqlite or not (self._is_float or self._has_numbers):
            return text
        if text != "NaN":
            return NON_FINITE[text]
        self._warn(
            "has NaN, which SQLite lacks. It is stored as text, sorts above all numbers, and counts as 0 in sums"
        )
        return text

    def _number(self, text: str) -> Cell:
        if self._kind == "TEXT" or (self._keeps_text and self._kind not in NUMERIC):
            return text
        if (exact := _exact_number(text, self._kind)) is not None:
            return exact
        if self._is_float or (not self._is_declared and not self._is_key and _is_printed_double(text)):
            return float(text)
        return self._long_number(text)

    def _long_number(self, text: str) -> Cell:
        problem = "has numbers with more digits than SQLite keeps"
        if self._storage == "number" and not self._is_key:
            self._warn(f'{problem}. They are rounded, because decimal_storage is "number"')
            return float(text)
        if self._kind in NUMERIC:
            raise RoundedError
        self._warn(
            f"{problem}. These are stored as text, which is exact, but sorts above all numbers. "
            'Set decimal_storage = "number" to round them'
        )
        return text


def is_integer(text: str, kind: str) -> bool:
    """Whether ``text`` is an integer that a column of affinity ``kind`` would return with the same digits."""
    is_canonical = len(text) <= 20 and re.fullmatch(r"0|-?[1-9][0-9]*", text) is not None
    return is_canonical and kind != "REAL" and -(1 << 63) <= int(text) < 1 << 63


def _text(text: str, kind: str) -> str:
    """Return ``text``. Raises RoundedError if a column of affinity ``kind`` would change it, as "007" to 7."""
    if kind in NUMERIC and LOOKS_NUMERIC.fullmatch(text) and not is_integer(text, kind):
        raise RoundedError
    return text


def _numeric_text(text: str, kind: str) -> str:
    """Return ``text``. Raises RoundedError if a column of affinity ``kind`` would round the number in it."""
    is_converted = kind in NUMERIC and LOOKS_NUMERIC.fullmatch(text)
    if is_converted and _exact_number(re.sub(r"^\+?0*(?=[0-9])", "", text.strip()), kind) is None:
        raise RoundedError
    return text


def _exact_number(text: str, kind: str) -> int | float | None:
    """Parse a number for a column of affinity ``kind``. Returns None if storing it would change its value."""
    if "." not in text and is_integer(text, kind):
        return int(text)
    number = float(text)
    is_short = len(text) <= 15 and 1e-300 < abs(number) < 1e300  # a double keeps 15 digits
    return number if is_short or _is_equal(repr(number), text) else None


def _is_printed_double(text: str) -> bool:
    """Whether a fraction is a double with surplus digits, as C and NumPy print it: 0.10000000000000001."""
    return "." in text and any(_is_equal(format(float(text), form), text) for form in (".17g", ".18e"))


def _is_equal(first: str, second: str) -> bool:
    try:
        return Decimal(first) == Decimal(second)
    except ArithmeticError:  # an exponent beyond the range of Decimal
        return False
