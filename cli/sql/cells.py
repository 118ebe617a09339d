"""Converts the values of a DuckDB result to text, JSON or Parquet types, without losing precision.

Python's types and Parquet's would round some values, such as nanoseconds and HUGEINT. So the result is cast first. For
the text formats every scalar becomes DuckDB's own text, which the functions here turn into a cell or into JSON.
"""

import json
import re
from base64 import b64encode
from collections.abc import Callable, Sequence
from typing import Any

import duckdb
import msgspec
from duckdb.sqltypes import DuckDBPyType

from .names import quoted

Render = Callable[[Any], str]
"""Returns the text of a value that is not NULL."""

_WIDE_INTEGERS = ("hugeint", "uhugeint", "bignum")
_INTEGERS = {f"{sign}{size}" for sign in ("", "u") for size in ("tinyint", "smallint", "integer", "bigint")}
_FLOATS = ("float", "double")
_NUMBERS = frozenset((*_INTEGERS, *_WIDE_INTEGERS, *_FLOATS, "decimal"))
_LISTS, _STRUCTS = ("list", "array"), ("struct", "tuple")
_NOT_FINITE = {"nan": "NaN", "-nan": "NaN", "inf": "Infinity", "-inf": "-Infinity"}
_TIMESTAMP = re.compile(r"(\d+-\d\d-\d\d) (\d[\d:.]+)(.*)")
_ONE_LINE = str.maketrans("\n\r\t", "   ")
json_string: Render = json.JSONEncoder(ensure_ascii=False).encode


def is_number(kind: DuckDBPyType) -> bool:
    """Return whether a DuckDB type is numeric."""
    return kind.id in _NUMBERS


def unique_names(names: Sequence[str]) -> list[str]:
    """Make column names unique, ignoring case, by numbering the duplicates: ``id``, ``id_1``."""
    reserved, taken, result = {name.lower() for name in names}, set[str](), []
    for name in names:
        unique, count = name, 0
        while unique.lower() in taken or (count and unique.lower() in reserved):
            count += 1
            unique = f"{name}_{count}"
        taken.add(unique.lower())
        result.append(unique)
    return result


def for_text(result: duckdb.DuckDBPyRelation) -> duckdb.DuckDBPyRelation:
    """Cast all scalars in a result to text, including nested ones. BLOBs stay bytes."""
    return _cast(result, lambda kind: {"blob": None, "variant": "JSON"}.get(kind.id, "VARCHAR"))


def for_parquet(result: duckdb.DuckDBPyRelation) -> duckdb.DuckDBPyRelation:
    """Return the result in types that Parquet stores exactly. An integer of more than 38 digits fails the query."""
    exact = dict.fromkeys(("hugeint", "uhugeint"), "DECIMAL(38,0)")
    exact |= dict.fromkeys(("interval", "time with time zone"), "VARCHAR")
    return _cast(result, lambda kind: exact.get(kind.id))


def _cast(result: duckdb.DuckDBPyRelation, scalar: Callable[[DuckDBPyType], str | None]) -> duckdb.DuckDBPyRelation:
    columns = []
    for number, (name, kind) in enumerate(zip(unique_names(result.columns), result.types, strict=True), 1):
        target = _replaced(kind, scalar)
        columns.append(f"{f'cast(#{number} as {target})' if target else f'#{number}'} as {quoted(name)}")
    return result.project(", ".join(columns))


def _members(kind: DuckDBPyType) -> list[tuple[str, Any]]:
    if kind.id in _LISTS:
        return kind.children[:1]
    if kind.id == "union":
        return kind.children[1:]  # the first is the tag
    return kind.children if kind.id in (*_STRUCTS, "map") else []


def _replaced(kind: DuckDBPyType, scalar: Callable[[DuckDBPyType], str | None]) -> str | None:
    """Return the SQL type ``kind`` with each scalar type in it mapped by ``scalar``, or None if none changes."""
    members = _members(kind)
    if not members or (kind.id == "union" and scalar(kind)):
        return scalar(kind)
    targets = [_replaced(each, scalar) for _, each in members]
    if kind.id == "map" and _members(members[0][1]):
        targets[0] = scalar(members[0][1]) or targets[0]  # a key of JSON is a string
    if not any(targets):
        return None
    texts = [target or str(each) for target, (_, each) in zip(targets, members, strict=True)]
    if kind.id in _LISTS:
        return f"{texts[0]}[]"
    if kind.id == "map":
        return f"MAP({texts[0]}, {texts[1]})"
    names = [name or f"element{number}" for number, (name, _) in enumerate(members, 1)]
    fields = ", ".join(f"{quoted(name)} {text}" for name, text in zip(names, texts, strict=True))
    return f"{'UNION' if kind.id == 'union' else 'STRUCT'}({fields})"


def text_of(kind: DuckDBPyType) -> Render:
    """Return a function that formats a ``for_text`` value: bytes as Base64, times as ISO 8601, nested ones as JSON."""
    if kind.id in (*_LISTS, *_STRUCTS, "map"):
        return json_of(kind)
    if kind.id == "blob":
        return lambda value: b64encode(value).decode()
    if kind.id in _FLOATS:
        return lambda value: _NOT_FINITE.get(value) or str(value)
    if kind.id == "decimal":
        return lambda value: value.replace(".", "0.") if value.startswith((".", "-.")) else value
    return _timestamp if kind.id.startswith("timestamp") else str


def _timestamp(text: str) -> str:
    found = _TIMESTAMP.fullmatch(text)
    return f"{found[1]}T{found[2]}{'Z' if found[3] == '+00' else found[3]}" if found else text


def json_of(kind: DuckDBPyType) -> Render:
    """Return a function that converts a ``for_text`` value or None to JSON. NaN and the infinities become strings."""
    render = _json_of(kind)
    return lambda value: "null" if value is None else render(value)


def json_object(names: Sequence[str], kinds: Sequence[DuckDBPyType]) -> Render:
    """Return a function that converts a row of values with these names and types to a JSON object."""
    fields = [(f"{json_string(name)}:", json_of(kind)) for name, kind in zip(names, kinds, strict=True)]
    return lambda row: "{" + ",".join([key + each(value) for (key, each), value in zip(fields, row, strict=True)]) + "}"


def _json_of(kind: DuckDBPyType) -> Render:
    members = _members(kind)
    if kind.id in _LISTS:
        item = json_of(members[0][1])
        return lambda value: f"[{','.join(map(item, value))}]"
    if kind.id == "map":
        key, item = str if _members(members[0][1]) else text_of(members[0][1]), json_of(members[1][1])
        return lambda value: "{" + ",".join(f"{json_string(key(k))}:{item(v)}" for k, v in value) + "}"
    if kind.id in _STRUCTS:
        if not all(name for name, _ in members):
            items = [json_of(each) for _, each in members]
            return lambda value: f"[{','.join(each(v) for each, v in zip(items, value.values(), strict=True))}]"
        fields = json_object([name for name, _ in members], [each for _, each in members])
        return lambda value: fields(value.values())
    if kind.id == "variant" or str(kind) == "JSON":
        return _embedded
    text = text_of(kind)
    if kind.id in _FLOATS:
        return lambda value: f'"{_NOT_FINITE[value]}"' if value in _NOT_FINITE else value
    return text if is_number(kind) or kind.id == "boolean" else lambda value: json_string(text(value))


def _embedded(text: str) -> str:
    """Return the text of a JSON column for embedding in JSON output. Invalid JSON, such as NaN, becomes a string."""
    try:
        msgspec.json.decode(text, type=msgspec.Raw)
    except msgspec.MsgspecError, RecursionError:
        return json_string(text)
    return text.translate(_ONE_LINE)
