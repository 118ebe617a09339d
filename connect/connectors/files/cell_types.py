"""Infers which columns of a CSV file have numbers, and converts cells to numbers and nulls.

A type belongs to a column, not to a cell: ``10115`` is text in a column that also has ``01067``. Types are inferred
before the first row of a file is sent, and are stored with its position. A column that was text in an earlier file
is text in later ones. A column that is still empty is typed by its first value. No conversion loses a digit.
Once a column has had numbers, a cell without digits, such as ``N/A``, is sent as text and does not change the type.
"""

import logging
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from itertools import islice
from typing import Any

import msgspec

from ottla.client.capture.number_types import TYPES

from ...model import Headers

log = logging.getLogger("ottla.connect")

INTEGER, FRACTION, TEXT = WIDENING = ("integer", "fraction", "text")
ROWS_AT_ONCE = 2000
_NUMBER = re.compile(
    r"(?P<whole>-?(?:0|[1-9][0-9]{0,18}))"
    r"|[+-]?(?=.*[.eE])(?:(?:0|[1-9][0-9]*)(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]{1,3})?"
)
"""A number. It has no leading zeros, and an integer has no plus sign: those are postcodes and telephone numbers."""
_CODE = re.compile(r"[0-9]+[eE][0-9]+")
"""A cell such as 12E3, which may be a product code. It counts as a number only in a column that has fractions.

Programs that print an exponent add a point or a sign, as in 1.2E4 and 4e+05.
"""
_NOT_FINITE = frozenset(sign + name for sign in ("", "+", "-") for name in ("NaN", "nan", "inf", "Inf", "Infinity"))
_DIGIT = re.compile(r"\d")
_MISSORTED = re.compile(r"[+-]?[.,]?\d[\d.,]*(?:[eE][+-]?\d+)?|\d\d?[/.-]\d\d?[/.-]\d{2,4}(?: .*)?")
"""Values that sort wrongly as text: numbers in any notation, and dates that do not begin with the year."""


def type_of(cell: str) -> str:
    """Return the narrowest type that can hold a cell: INTEGER, FRACTION or TEXT. The cell must be stripped."""
    number = _NUMBER.fullmatch(cell)
    if number is None:
        return FRACTION if cell in _NOT_FINITE else TEXT
    if number["whole"]:
        return INTEGER if -(1 << 63) <= int(cell) < 1 << 63 else TEXT
    return FRACTION if abs(float(cell)) < float("inf") else TEXT


def _widest(*kinds: str) -> str:
    return max(kinds, key=WIDENING.index)


@dataclass
class CellTypes:
    """Infers CSV column types across a FileSource's files, and converts cells. Warns by ``warn(subject, text)``."""

    null_values: frozenset[str]
    text_columns: frozenset[str]
    warn: Callable[[str, str], None]
    _known: dict[str, str] = field(default_factory=dict)  # the widest type of each column in any file
    _reported: set[str] = field(default_factory=set)

    @property
    def known(self) -> dict[str, str]:
        return self._known.copy()

    def remember(self, types: Mapping[str, str]) -> None:
        for column, kind in types.items():
            self._known[column] = _widest(kind, self._known.get(column, kind))

    def _report(self, file: str, column: str, problem: str) -> None:
        if column not in self._reported:
            self._reported.add(column)
            remedy = "Set null_values if that means a missing value, or add the column to text_columns."
            self.warn(f"column {column}", f"{file}: the column {column} {problem}. {remedy}")

    def _values(self, rows: Iterator[dict[str, str]]) -> Iterator[tuple[str, set[str]]]:
        """Yield ``(column, distinct non-null values)`` for each batch of rows, skipping ``text_columns``."""
        while batch := list(islice(rows, ROWS_AT_ONCE)):
            for column in batch[0]:
                if column not in self.text_columns:
                    yield column, {row[column].strip() for row in batch} - self.null_values - {""}

    def _deciding(self, column: str, values: set[str]) -> set[str]:
        """Return the values from which to infer a column's type. A numeric column ignores words such as ``N/A``."""
        if self._known.get(column, TEXT) == TEXT:
            return values
        return set(filter(_DIGIT.search, values)) | (values & _NOT_FINITE)

    def infer(self, file: str, rows: Iterable[dict[str, str]]) -> dict[str, str]:
        """Return the type of each column that has values."""
        types: dict[str, str] = {}
        examples: dict[str, str] = {}
        codes: dict[str, str] = {}
        surplus: Counter[str] = Counter()  # of values that look like numbers, over the others
        for column, values in self._values(iter(rows)):
            surplus[column] += 2 * len(list(filter(_MISSORTED.fullmatch, values))) - len(values)
            if values and column not in examples:
                deciding = self._deciding(column, values)
                if ambiguous := {value for value in filter(_CODE.fullmatch, deciding) if type_of(value) != TEXT}:
                    codes.setdefault(column, min(ambiguous))
                types[column] = _widest(types.get(column, INTEGER), *set(map(type_of, deciding - ambiguous)))
                if types[column] == TEXT:
                    examples[column] = min(value for value in deciding if type_of(value) == TEXT)
        for column, code in codes.items():
            if types[column] == INTEGER and self._known.get(column) != FRACTION:
                types[column], examples[column] = TEXT, code
        self._log_numbers(file, types)
        for column, example in examples.items():
            if surplus[column] >= 0:
                self._report(file, column, f"is text and sorts as text, because it has {example[:40]!r}")
        return {column: self._agreed(file, column, kind, examples.get(column, "")) for column, kind in types.items()}

    def _log_numbers(self, file: str, types: Mapping[str, str]) -> None:
        if names := [column for column, kind in types.items() if kind != TEXT and column not in self._known]:
            remedy = "Add those with codes or versions to text_columns."
            log.info("%s: these columns are read as numbers: %s. %s", file, ", ".join(names), remedy)

    def _agreed(self, file: str, column: str, kind: str, example: str) -> str:
        """Return a column's widest type in all files so far. Warns if it is text in one and numeric in another."""
        earlier = self._known.setdefault(column, kind)
        if kind == TEXT != earlier:
            self._report(file, column, f"has numbers in another file, and the text {example[:40]!r} in this one")
        elif earlier == TEXT != kind:
            self._report(file, column, "is text and sorts as text, because another file has text in it")
        self.remember({column: kind})
        return self._known[column]

    def convert(self, file: str, row: dict[str, Any], types: dict[str, str] | None) -> Headers:
        """Convert a row's cells in place, and return its record's headers. Without ``types``, only convert nulls."""
        not_finite = {}
        for column, cell in row.items():
            if column in self.text_columns:
                continue
            value = cell.strip()
            if value in self.null_values or (types is not None and not cell):
                row[column] = None
            elif types is not None and types.get(column) != TEXT:
                row[column] = self._number(file, column, cell, types) if value else None
                if type(row[column]) is float:
                    not_finite[column] = "float64"
        return ((TYPES, msgspec.json.encode(not_finite)),) if not_finite else ()

    def _number(self, file: str, column: str, cell: str, types: dict[str, str]) -> int | float | Decimal | str:
        value = cell.strip()
        kind = type_of(value)
        if column not in types:
            types |= self.infer(file, [{column: cell}])
        if types[column] == TEXT:
            return cell
        if kind == TEXT or (kind == FRACTION != types[column] and _CODE.fullmatch(value)):
            self._report(file, column, f"has numbers, and now {cell[:40]!r}, which is sent as text")
            return cell
        if kind == FRACTION:
            return float(value) if value in _NOT_FINITE else Decimal(value)
        # With a point, readers that infer types from a sample expect the column's fractions.
        return Decimal(f"{value}.0") if types[column] == FRACTION and len(value) < 16 else int(value)
