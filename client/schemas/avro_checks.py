"""Refuses the values that fastavro's writer would change: it writes 1.7 as the int 1, and "no" as the boolean true.

A check is built once for each schema, because fastavro's own validation takes three times as long as writing.
Conversions that lose nothing, such as 2.0 to 2, are allowed. The writer validates the values of a union itself.
"""

import json
import logging
import struct
from collections.abc import Callable, Mapping
from decimal import Decimal
from functools import lru_cache, partial
from numbers import Real
from typing import Any

import fastavro

log = logging.getLogger("ottla.client")

Check = Callable[[Any], None]
"""Raises ValueError."""
REPORTED_FIELDS_MAX = 100
_FLOAT = struct.Struct("<f")


@lru_cache(maxsize=1_000)
def check_of(schema: str) -> Check:
    """Return the check for the values of a schema."""
    return _build(fastavro.parse_schema(json.loads(schema)), "the value", {}) or _accept


def _build(schema: Any, where: str, records: dict[str, Check]) -> Check | None:
    """Return None for a type that the writer checks itself. ``records`` has the checks of the records so far."""
    if isinstance(schema, list):
        branches = [_build(branch, where, records) for branch in schema if branch != "null"]
        return partial(_check_optional, branches[0]) if len(branches) == 1 and branches[0] else None
    kind = schema if isinstance(schema, str) else schema["type"]
    if kind in ("record", "error"):
        return _RecordCheck(schema, records).check
    if kind == "array":
        return partial(_check_array, where, _build(schema["items"], where, records))
    if kind == "map":
        values = _build(schema["values"], where, records)
        return None if values is None else partial(_check_map, values)
    return partial(_PRIMITIVES[kind], where) if kind in _PRIMITIVES else records.get(kind)


class _RecordCheck:
    """Checks the fields of a record, and logs once each key of a dictionary that is not written."""

    def __init__(self, schema: dict[str, Any], records: dict[str, Check]) -> None:
        self._name = schema["name"]
        self._known = {field["name"] for field in schema["fields"]} | {"-type"}  # fastavro's choice of a branch
        self._reports_left = REPORTED_FIELDS_MAX
        records[self._name] = self.check  # its fields may refer to it
        built = [(field["name"], _build(field["type"], field["name"], records)) for field in schema["fields"]]
        self._fields = [(name, check) for name, check in built if check is not None]

    def check(self, value: Any) -> None:
        if type(value) is not dict and not isinstance(value, Mapping):
            return
        for name, check in self._fields:
            if name in value:
                check(value[name])
        if self._reports_left > 0 and not self._known.issuperset(value):
            unknown = value.keys() - self._known
            self._known |= unknown
            self._reports_left -= len(unknown)
            log.warning(
                "The Avro record %s has no field for these keys, so they are not written: %s", self._name, unknown
            )


def _accept(value: Any) -> None:
    pass


def _refusal(where: str, value: Any, wanted: str) -> ValueError:
    return ValueError(f"{where} has {value!r:.100}, which is not {wanted}")


def _check_optional(check: Check, value: Any) -> None:
    if value is not None and type(value) is not tuple:  # a tuple may name the branch
        check(value)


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
    """Other types than numbers are dates and times of logical types, or the writer refuses them."""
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
        _FLOAT.pack(float(value))
    except OverflowError:
        raise _refusal(where, value, "in the range of a float") from None


_PRIMITIVES: dict[str, Callable[[str, Any], None]] = {
    "int": partial(_check_integer, 1 << 31, "an int (32 bits)"),
    "long": partial(_check_integer, 1 << 63, "a long (64 bits)"),
    "boolean": _check_boolean,
    "null": _check_null,
    "float": _check_float,
}
