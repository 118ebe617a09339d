"""Turns the text that PostgreSQL writes for a value into JSON, digit by digit."""

from typing import Any

import msgspec

from .row_changes import ColumnType

BOOL, NUMBERS, JSON, TIMES = 16, frozenset({20, 21, 23, 26, 700, 701, 1700}), frozenset({114, 3802}), (1114, 1184)
"""Object ids of PostgreSQL's types: boolean, all numbers, json and jsonb, timestamps without and with a time zone."""
TEXT = 25
UNCHANGED: Any = object()
"""A large column that an update did not touch. PostgreSQL does not send it."""


def json_kind(column: ColumnType) -> int:
    """Return the type by which a column is written. A domain is text, unless it is one over JSON or boolean."""
    return column.oid if not column.is_domain or column.oid in JSON or column.oid == BOOL else TEXT


def json_value(text: str | None, kind: int) -> Any:
    """Return a value for JSON. Numbers keep all their digits; NaN and infinite ones are text."""
    if text is None:
        return None
    if kind in NUMBERS:
        return text if text[-1] not in "0123456789" else msgspec.Raw(text.encode())
    if kind == BOOL:
        return text == "t"
    if kind in JSON:
        return msgspec.Raw(text.encode())
    if kind in TIMES and text[:1].isdigit():
        time, space, era = text.replace(" ", "T", 1).partition(" ")
        return f"{time}:00{space}{era}" if kind == TIMES[1] and time[-3] in "+-" else f"{time}{space}{era}"
    return text
