"""Reads Avro so that its JSON is written back to the same union branches, and with the same text of each UUID.

A union's value is bare, unless the writer in avro_from_json.py would then choose another branch. It is
``{BRANCH: value}`` in that case, as in Avro's own JSON encoding. Likewise a UUID is ``{"string": TEXT}`` if the writer
would change its notation.
"""

import itertools
import json
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any
from uuid import UUID

import fastavro

from ottla.common.non_finite import encode_json

from .avro import exact_reader
from .avro_from_json import (
    EXPLICIT,
    JSON,
    LENIENT,
    STANDARD_UUID,
    Convert,
    Converters,
    SchemaMismatch,
    is_explicit,
    name_of,
)


@lru_cache(maxsize=1_000)
def with_uuids_as_text(text: str) -> str:
    """Return a schema for the same bytes without the logical type ``uuid``, whose text fastavro normalizes."""

    def without_uuid(part: dict[str, Any]) -> dict[str, Any]:
        return {name: value for name, value in part.items() if name != "logicalType"} if _is_uuid(part) else part

    plain = json.loads(text, object_hook=without_uuid)
    return text if plain == json.loads(text) else json.dumps(plain)


def _is_uuid(schema: Any) -> bool:
    return isinstance(schema, dict) and (schema.get("type"), schema.get("logicalType")) == ("string", "uuid")


@lru_cache(maxsize=100)
def branch_reader(text: str) -> Callable[[bytes], Any] | None:
    """Return a function that decodes data of the schema ``text``, or None if plain decoding loses nothing."""
    unions: list[list[Any]] = []
    plain = with_uuids_as_text(text)
    indexed = _indexed(json.loads(plain), unions, itertools.count())
    if plain == text and all(len(each) - each.count("null") < 2 for each in unions):
        return None
    return _Reader(text, indexed).read


def _indexed(schema: Any, unions: list[list[Any]], numbers: Iterator[int]) -> Any:
    """Return a schema for the same bytes, by which fastavro reads each union as ``{INDEX: value}``.

    A record with one field has the encoding of that field. The unions that are found are added to ``unions``.
    """
    if isinstance(schema, list):
        unions.append(schema)
        fields = [{"name": str(at), "type": _indexed(each, unions, numbers)} for at, each in enumerate(schema)]
        return [{"type": "record", "name": f"_OttlaBranch{next(numbers)}", "fields": [each]} for each in fields]
    if isinstance(schema, str):
        return schema
    if schema["type"] in ("record", "error"):
        fields = [{"name": each["name"], "type": _indexed(each["type"], unions, numbers)} for each in schema["fields"]]
        return schema | {"fields": fields}
    part = {"array": "items", "map": "values"}.get(schema["type"])
    return schema if part is None else schema | {part: _indexed(schema[part], unions, numbers)}


class _Reader:
    def __init__(self, text: str, indexed: Any) -> None:
        self._named: dict[str, Any] = {}
        self._schema = fastavro.parse_schema(json.loads(text), self._named)
        self._indexed = exact_reader(indexed)
        self._converters = Converters(self._named)
        self._of_unions: dict[int, Convert] = {}  # by the id() of a part of the schema

    def read(self, data: bytes) -> Any:
        return self._shown(self._schema, self._indexed(data))

    def _shown(self, schema: Any, value: Any) -> Any:
        if isinstance(schema, list):
            [(index, inner)] = value.items()
            return self._in_union(schema, schema[int(index)], inner)
        if isinstance(value, str) and _is_uuid(schema) and not STANDARD_UUID.fullmatch(value):
            UUID(value)  # raises for other text, as every reader does
            return {"string": value}
        if not isinstance(value, dict | list):
            return value
        schema = self._named.get(name_of(schema), schema)
        if isinstance(value, list):
            return [self._shown(schema["items"], each) for each in value]
        if schema["type"] == "map":
            return {name: self._shown(schema["values"], each) for name, each in value.items()}
        return {each["name"]: self._shown(each["type"], value[each["name"]]) for each in schema["fields"]}

    def _in_union(self, union: list[Any], branch: Any, value: Any) -> Any:
        """Return the shortest form of a value for which the writer chooses ``branch``."""
        bare, name = self._shown(branch, value), name_of(branch)
        if bare is None or len(union) - union.count("null") < 2:
            return bare
        if id(union) not in self._of_unions:
            self._of_unions[id(union)] = self._converters.of(union)
        convert = self._of_unions[id(union)]
        try:
            given = JSON.decode(encode_json(bare))
            if not is_explicit(given) and convert(given, LENIENT)[0] == name:
                return bare
            # A map or a record may take this object as its bare value. The results are compared as text, for NaN.
            if repr(convert({name: given}, LENIENT)) == repr(convert({EXPLICIT + name: given}, LENIENT)):
                return {name: bare}
        except SchemaMismatch:  # no branch can write it, so it is refused in any form
            return bare
        return {EXPLICIT + name: bare}
