"""Finds the values that dlt or its destination would change, before anything is loaded.

dlt gives a column the type of its first value, and converts later values to it, even if that rounds them.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from decimal import Decimal
from functools import cache
from typing import Any, NamedTuple

from dlt.common.data_types import coerce_value, py_type_to_sc_type
from dlt.common.json import custom_pua_decode
from dlt.common.schema import Schema
from dlt.common.schema.detections import is_iso_timestamp

DltColumn = Mapping[str, Any]
NUMERIC = ("bigint", "double", "decimal", "wei")
NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]{1,4})?")
DATE = re.compile(r"\d{4}-\d\d-\d\d")
FRACTION = re.compile(r"[.,](\d*[1-9])")


class DltCell(NamedTuple):
    """A scalar in a row, with the table and column in which dlt stores it. Its value is ``parent[subscript]``."""

    table: str
    column: str
    parent: Any
    subscript: str | int


class Inexact(Exception):
    """Loading a row with dlt would alter a value, for example by rounding. The message never quotes the value."""


class DltColumns:
    """The columns of a dataset, as dlt's schema has them.

    ``stored`` returns the columns that a table has in the destination, which differ if a user has altered it.
    """

    def __init__(self, schema: Schema, capabilities: Any, stored: Callable[[str], Mapping[str, DltColumn]]) -> None:
        self._capabilities, self._stored = capabilities, cache(stored)
        self._name = cache(lambda field: schema.naming.normalize_path(field) if field.strip() else "_empty")
        self._nested = cache(schema.naming.normalize_tables_path)
        self._joined = cache(schema.naming.shorten_fragments)
        self._known: dict[tuple[str, str], DltColumn] = {
            (table, name): column
            for table, about in schema.tables.items()
            for name, column in about["columns"].items()
            if column.get("data_type")
        }

    def table(self, stream: str) -> str:
        return str(self._nested(stream))

    def choose_types(self, stream: str, rows: Sequence[dict[str, Any]]) -> dict[str, DltColumn]:
        """Return type hints for those new columns whose values do not all fit the type of their first value."""
        table, hints = self.table(stream), {}
        values: defaultdict[str, list[Any]] = defaultdict(list)
        for row in rows:
            for cell in self._cells((table,), row):
                if cell.table == table and (table, cell.column) not in self._known:
                    values[cell.column] += [] if cell.parent[cell.subscript] is None else [cell.parent[cell.subscript]]
        for name, some in values.items():
            if some:
                first = _inferred(some[0])
                wider = ("double", "decimal") if all(map(_is_number, some)) else ()
                kinds = (kind for kind in (first, *wider) if all(self._holds({"data_type": kind}, v) for v in some))
                self._known[table, name] = column = {"data_type": next(kinds, "text")}
                if column["data_type"] != first:
                    hints[name] = dict(column)
        return dict(hints)

    def check(self, stream: str, row: dict[str, Any], keys: Sequence[str]) -> None:
        """Raise Inexact if dlt would change a value of the row.

        A boolean for a text column is replaced in the row by ``true`` or ``false``, as JSON spells it.
        """
        if unusable := [name for name in keys if row[name] is None or isinstance(row[name], dict | list)]:
            raise Inexact(f"the key field {unusable[0]} is null, a list or an object")
        table = self.table(stream)
        key_columns = {(table, self._name(name)) for name in keys}
        for cell in self._cells((table,), row, seen=set()):
            if (value := cell.parent[cell.subscript]) is not None:
                self._check(cell, value, is_key=cell[:2] in key_columns)

    def _check(self, cell: DltCell, value: Any, *, is_key: bool) -> None:
        name = cell.column
        if isinstance(value, str) and custom_pua_decode(value) is not value:
            raise Inexact(f"the text for {cell.table}.{name} begins with a character that dlt uses to mark types")
        column = self._column(cell.table, name, value)
        if not self._holds(column, value) and not is_key and not _converts(column, value):
            name = self._joined(name, f"v_{py_type_to_sc_type(type(value))}")  # dlt's variant column
            column = self._column(cell.table, name, value)
        stored = self._stored(cell.table).get(name, {})
        is_numeric = column["data_type"] in (*NUMERIC, "text") and stored.get("data_type") in NUMERIC
        for candidate in (column, stored) if is_numeric else (column,):
            if not self._holds(candidate, value):
                raise Inexact(f"the column {cell.table}.{name} ({candidate['data_type']}) would change the value")
        if column["data_type"] == "text" and isinstance(value, bool):
            cell.parent[cell.subscript] = str(value).lower()

    def _column(self, table: str, name: str, value: Any) -> DltColumn:
        if (table, name) not in self._known:
            self._known[table, name] = {"data_type": _inferred(value)}
        return self._known[table, name]

    def _cells(
        self, table: tuple[str, ...], row: dict[str, Any], path: tuple[str, ...] = (), seen: set[str] | None = None
    ) -> Iterator[DltCell]:
        """Yield the cells of a row and its nested tables. With ``seen``, raises Inexact if column names collide."""
        for field, value in row.items():
            inner = (*path, self._name(field))
            if isinstance(value, dict):
                yield from self._cells(table, value, inner, seen)
                continue
            name = self._joined(*inner)
            if seen is not None:
                if name in seen:
                    raise Inexact(f"several fields have the name {name} in {self._joined(*table)}")
                seen.add(name)
            if isinstance(value, list):
                nested = (*table, *path, self._nested(field) if field.strip() else inner[-1])
                yield from self._elements(nested, value, is_checked=seen is not None)
            else:
                yield DltCell(self._joined(*table), name, row, field)

    def _elements(self, table: tuple[str, ...], values: list[Any], *, is_checked: bool) -> Iterator[DltCell]:
        for index, value in enumerate(values):
            if isinstance(value, dict | list):
                row = value if isinstance(value, dict) else {"list": value}
                yield from self._cells(table, row, seen=set() if is_checked else None)
            else:
                yield DltCell(self._joined(*table), self._name("value"), values, index)

    def _holds(self, column: DltColumn, value: Any) -> bool:
        """Whether a column stores a value without a change of its meaning."""
        kind = column["data_type"]
        if kind in NUMERIC:
            is_number = _is_number(value) or (isinstance(value, str) and NUMBER.fullmatch(value))
            return bool(is_number) and self._holds_number(column, Decimal(str(value))) and _converts(column, value)
        if kind == "bool":
            return value in (True, False, "true", "false")
        if kind == "text":
            return True
        if not isinstance(value, str):
            return False
        if kind == "date":
            return bool(DATE.fullmatch(value)) and _converts(column, value)
        if kind in ("timestamp", "time"):
            digits = column.get("precision", self._capabilities.timestamp_precision)
            if (fraction := FRACTION.search(value)) and len(fraction[1]) > min(digits, 6):
                return False
            if kind == "timestamp" and not DATE.fullmatch(value):
                return bool(is_iso_timestamp(str, value))
        return _converts(column, value)

    def _holds_number(self, column: DltColumn, number: Decimal) -> bool:
        kind = column["data_type"]
        if kind == "double":
            return number in (Decimal(repr(float(number))), Decimal(float(number)))
        _, digits, exponent = number.as_tuple()
        zeros = len(digits) - len("".join(map(str, digits)).rstrip("0"))
        decimal_places = -int(exponent) - zeros if number else 0
        if kind == "bigint":
            bound = 2 ** ((column.get("precision") or 64) - 1)
            return decimal_places <= 0 and -bound <= number < bound
        default = self._capabilities.wei_precision if kind == "wei" else self._capabilities.decimal_precision
        precision, scale = default or (38, 9)
        precision, scale = column.get("precision") or precision, column.get("scale", scale)
        return decimal_places <= scale and (not number or number.adjusted() < precision - scale)


def _is_number(value: Any) -> bool:
    return type(value) in (int, float, Decimal)


def _inferred(value: Any) -> str:
    return str(is_iso_timestamp(type(value), value) or py_type_to_sc_type(type(value)))


def _converts(column: DltColumn, value: Any) -> bool:
    """Whether dlt converts a value to this column's type, instead of putting it into an additional variant column."""
    try:
        coerce_value(column["data_type"], py_type_to_sc_type(type(value)), value)
    except ValueError, SyntaxError:
        return False
    return True
