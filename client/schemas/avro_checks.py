"""Refuses values that fastavro would silently change, such as 1.7 to the int 1, or "no" to the boolean true.

A check is built once for each schema, because fastavro's own validation takes three times as long as writing.
Conversions that lose nothing, such as 2.0 to 2, are allowed.
"""

import math
import struct
from collections.abc import Callable, Mapping
from datetime import date, datetime, time
from decimal import Decimal
from functools import lru_cache, partial
from io import BytesIO
from numbers import Integral, Real
from typing import Any
from uuid import UUID

import fastavro
from fastavro.write import LOGICAL_WRITERS

from .avro_defaults import writer_schema

Check = Callable[[Any], None]
"""Raises ValueError."""
_FLOAT = struct.Struct("<f")
_DAY_MS = 86_400_000
_FIRST_DAY = date.min.toordinal() - date(1970, 1, 1).toordinal()
_END_DAY = _FIRST_DAY + date.max.toordinal()
_TIMES = {
    "int-date": range(_FIRST_DAY, _END_DAY),
    "int-time-millis": range(_DAY_MS),
    "long-time-micros": range(_DAY_MS * 1000),
    **{
        f"long-{kind}-{unit}": range(_FIRST_DAY * day, _END_DAY * day)
        for kind in ("timestamp", "local-timestamp")
        for unit, day in (("millis", _DAY_MS), ("micros", _DAY_MS * 1000))
    },
}
"""The numbers that can be read as each logical type: Python has the years 1 to 9999."""


@lru_cache(maxsize=1_000)
def check_of(schema: str, *, of_class: bool = False) -> Check:
    """Return a function that raises ValueError for values that fastavro would silently change under ``schema``.

    With ``of_class``, the values come from a Python class, and decimals may not be given as encoded bytes.
    """
    parsed, named = writer_schema(schema)
    return _Checks(named, of_class).build(parsed, "the value") or _accept


class _Checks:
    def __init__(self, named: dict[str, Any], of_class: bool) -> None:
        self.named = named
        self.records: dict[str, Check] = {}  # the checks of the records so far
        self.of_class = of_class

    def build(self, schema: Any, where: str) -> Check | None:
        """Return the check for an Avro type, or None if fastavro's writer checks it well enough."""
        if isinstance(schema, list):
            branches = [None if branch == "null" else self.build(branch, where) for branch in schema]
            return _UnionCheck(schema, branches, self.named).check if any(branches) else None
        if isinstance(schema, str):
            if schema in self.records:
                return self.records[schema]
            schema = self.named.get(schema, {"type": schema})
        kind = schema["type"]
        if kind in ("record", "error"):
            return _RecordCheck(schema, self).check
        if kind == "array":
            return partial(_check_array, where, self.build(schema["items"], where))
        if kind == "map":
            values = self.build(schema["values"], where)
            return None if values is None else partial(_check_map, values)
        return self._scalar(schema, where)

    def _scalar(self, schema: dict[str, Any], where: str) -> Check | None:
        kind, logical = schema["type"], f"{schema['type']}-{schema.get('logicalType')}"
        if logical in _TIMES:
            return partial(_check_time, logical, where)
        if logical == "string-uuid":
            return partial(_check_uuid, where)
        if logical in ("bytes-decimal", "fixed-decimal") and "precision" in schema:
            return partial(_check_decimal, None if self.of_class else schema["precision"], where)
        return partial(_PRIMITIVES[kind], where) if kind in _PRIMITIVES else None


class _UnionCheck:
    """Checks a union's value against the branch that fastavro chooses. ``branches`` has each branch's check or None."""

    def __init__(self, schema: list[Any], branches: list[Check | None], named: dict[str, Any]) -> None:
        self._branches = branches
        self._only = next(filter(None, branches)) if len(schema) - schema.count("null") == 1 else None
        # The fast path: the types of values that no branch changes.
        has_logical = any(isinstance(branch, dict) and "logicalType" in branch for branch in schema)
        self._safe = {bool} if has_logical else {bool, str, float} if "double" in schema else {bool, str}
        holder = {"type": "record", "name": "_OttlaUnion", "fields": [{"name": "value", "type": _by_name(schema)}]}
        self._holder = fastavro.parse_schema(holder, dict(named))

    def check(self, value: Any) -> None:
        if value is None:
            return
        is_named = isinstance(value, tuple)  # the name of the branch, and the value
        if self._only is not None and not is_named:
            self._only(value)
        elif type(value) not in self._safe and (check := self._branches[self._chosen(value)]) is not None:
            check(value[1] if is_named else value)

    def _chosen(self, value: Any) -> int:
        """Return the index of the union branch that fastavro chooses for a value, by encoding the value."""
        out = BytesIO()
        fastavro.schemaless_writer(out, self._holder, {"value": value})
        data = out.getvalue()
        if data[0] < 0x80:
            return data[0] >> 1
        index: Any = fastavro.schemaless_reader(BytesIO(data), "long")
        return int(index)


def _by_name(schema: Any) -> Any:
    """Return an Avro type in which each definition of a record, enum or fixed is replaced by its name."""
    if isinstance(schema, list):
        return [_by_name(branch) for branch in schema]
    if isinstance(schema, str):
        return schema
    if schema["type"] in ("record", "error", "enum", "fixed"):
        return schema["name"]
    return schema | {part: _by_name(schema[part]) for part in ("items", "values") if part in schema}


class _RecordCheck:
    """Checks the fields of a record, and refuses a dictionary's key that the schema has no field for."""

    def __init__(self, schema: dict[str, Any], checks: _Checks) -> None:
        self._name = schema["name"]
        self._known = {field["name"] for field in schema["fields"]} | {"-type"}  # fastavro's choice of a branch
        self._checks_keys = not checks.of_class  # a class may add computed fields, and its round trip shows a loss
        checks.records[self._name] = self.check  # its fields may refer to it
        built = [(field["name"], checks.build(field["type"], field["name"])) for field in schema["fields"]]
        self._fields = [(name, check) for name, check in built if check is not None]

    def check(self, value: Any) -> None:
        if type(value) is not dict and not isinstance(value, Mapping):
            return
        for name, check in self._fields:
            if name in value:
                check(value[name])
        if self._checks_keys and not self._known.issuperset(value):
            unknown = ", ".join(repr(key) for key in value if key not in self._known)
            raise ValueError(f"the record {self._name} has no field {unknown:.200}. Remove the key, or add the field")


def _accept(value: Any) -> None:
    pass


def _refusal(where: str, value: Any, wanted: str) -> ValueError:
    return ValueError(f"{where} has {value!r:.100}, which is not {wanted}")


def _check_array(where: str, check: Check | None, value: Any) -> None:
    if isinstance(value, str | dict):
        raise _refusal(where, value, "an array")
    if check is not None:
        for item in value:
            check(item)


def _check_map(check: Check, value: Any) -> None:
    for item in value.values():
        check(item)


def _check_integer(limit: int, wanted: str, where: str, value: Any) -> None:
    """Refuse a number that is not an integer in range. fastavro itself refuses values that are not numbers."""
    is_number = type(value) is int or isinstance(value, Real | Decimal)
    if is_number and (value != value or not -limit <= value < limit or value % 1):
        raise _refusal(where, value, wanted)


def _check_boolean(where: str, value: Any) -> None:
    if value not in (True, False):
        raise _refusal(where, value, "a boolean")


def _check_null(where: str, value: Any) -> None:
    if value is not None:
        raise _refusal(where, value, "null")


def _check_float(where: str, value: Any) -> None:
    try:
        _FLOAT.pack(value if type(value) is float else _to_float(value))
    except OverflowError:
        raise _refusal(where, value, "in the range of a float") from None


def _check_double(where: str, value: Any) -> None:
    """Refuse an integer that a double would round, and any number beyond its range. Fractions may be rounded."""
    if type(value) is float:
        return
    if (type(value) is int or isinstance(value, Integral)) and float(value) != int(value):
        raise _refusal(where, value, "an integer that a double holds exactly")
    try:
        _to_float(value)
    except OverflowError:
        raise _refusal(where, value, "in the range of a double") from None


def _to_float(value: Any) -> float:
    """Convert a value to a float. Raises OverflowError where ``float`` would turn a finite one into infinity."""
    number = float(value)
    if math.isinf(number) and isinstance(value, Decimal | str) and Decimal(value).is_finite():
        raise OverflowError
    return number


def _check_time(logical: str, where: str, value: Any) -> None:
    """Raise ValueError if a date, time or timestamp (or its raw number) does not fit the Avro type ``logical``."""
    if type(value) is date:
        return
    number = value
    if isinstance(value, datetime | time):
        if value.tzinfo is not None and not logical.startswith("long-timestamp"):
            raise _refusal(where, value, f"a {logical.partition('-')[2]}: that has no time zone")
        if isinstance(value, time):
            return
        if logical == "int-date" and value.time() != time.min:
            raise _refusal(where, value, "a date: that has no time")
        if value.tzinfo is None and logical.startswith("long-timestamp"):
            raise _refusal(where, value, "an instant: give it a time zone, as with tzinfo=UTC or astimezone()")
        if date.min.year < value.year < date.max.year:
            return
        number = LOGICAL_WRITERS[logical](value, {})  # in UTC, it may be in another year
    numbers = _TIMES[logical]
    is_number = type(number) is int or isinstance(number, Real | Decimal)
    if is_number and (number != number or not numbers.start <= number < numbers.stop or number % 1):
        raise _refusal(where, value, f"in the range of a {logical.partition('-')[2]}")


def _check_uuid(where: str, value: Any) -> None:
    if isinstance(value, str):
        try:
            UUID(value)
        except ValueError:
            raise _refusal(where, value, "a UUID") from None


def _check_decimal(precision: int | None, where: str, value: Any) -> None:
    """Check the value of a decimal field. fastavro checks a Decimal itself.

    Encoded bytes must fit ``precision``, since readers would round them. If that is None, bytes are refused.
    """
    if isinstance(value, Decimal):
        return
    if precision is None or not isinstance(value, bytes | bytearray):
        raise _refusal(where, value, "a Decimal")
    if abs(int.from_bytes(value, "big", signed=True)) >= 10**precision:
        raise _refusal(where, value, f"the encoding of a decimal with {precision} digits at most")


_PRIMITIVES: dict[str, Callable[[str, Any], None]] = {
    "int": partial(_check_integer, 1 << 31, "an int (32 bits)"),
    "long": partial(_check_integer, 1 << 63, "a long (64 bits)"),
    "boolean": _check_boolean,
    "null": _check_null,
    "float": _check_float,
    "double": _check_double,
}
