"""Derives a table's column types from a JSON Schema. Types that the schema does not fix are inferred."""

import json
import re
from collections.abc import Callable, Mapping
from functools import reduce
from typing import Any
from urllib.parse import unquote

import msgspec
from msgspec.structs import replace

from ottla.log.batch.batch_format import Header

from ..capture.connect_types import ConnectSchema
from ..capture.number_types import TYPES
from ..schemas.codec import KnownSchema
from . import field_types as types
from .connect_format import connect_format
from .database_format import postgres_name
from .field_types import FieldType
from .parsing import parser
from .value_format import ValueFormat
from .values import parse_json

_TYPES = {"boolean": types.BOOL, "integer": types.INT64, "number": types.FLOAT64, "string": types.STRING}
_FORMATS = {
    "date": types.DATE,
    "uuid": types.UUID_TYPE,
    "decimal": types.OPEN_DECIMAL,
    "singer.decimal": types.OPEN_DECIMAL,
}
_FORMATS["date-time"] = replace(types.TIMESTAMP, is_open=True)
"""The format ``time`` stays text, since it has an offset from UTC, which no Arrow type for times of day has."""
_LOCAL = re.compile(r"\d{4}-\d\d-\d\d[T ][\d:.]+")
_CONNECT_TYPES = {"object": "struct", "float32": "float", "float64": "double", "number": "double", "integer": "int64"}


def json_schema_format(schema: KnownSchema) -> ValueFormat:
    """Return the field type and the decoder for records with this JSON Schema."""
    documents = {name: json.loads(text) for name, text in (*schema.others, ("", schema.text))}
    if '"connect.index"' in schema.text:
        return connect_format(_connect_schema(documents[""]))
    declared = _type(documents[""], documents, "", (("", ""),))
    parse = parser(declared, coerces=False)
    return ValueFormat(
        declared, parse_json if parse is None else lambda data: parse(parse_json(data)), is_verbatim=True
    )


def text_types(schema: Any) -> Callable[[Mapping[str, Any]], tuple[Header, ...]]:
    """Return a function that gives a row the header ``ottla.types``, for its dates, timestamps and decimals.

    JSON has these only as text. ``schema`` is the JSON Schema of the rows. An invalid one declares nothing.
    """
    try:
        fields = _type(schema, {"": schema}, "", (("", ""),)).fields
    except TypeError, AttributeError, RecursionError:
        fields = ()
    declared = {name: postgres_name(kind) for name, kind in fields if kind.kind in ("date", "timestamp", "decimal")}
    zoned = [name for name, kind in fields if kind.kind == "timestamp"]

    def headers(row: Mapping[str, Any]) -> tuple[Header, ...]:
        local = [name for name in zoned if type(text := row.get(name)) is str and _LOCAL.fullmatch(text)]
        found = declared | dict.fromkeys(local, postgres_name(types.LOCAL_TIMESTAMP))
        return ((TYPES, msgspec.json.encode(found)),) if found else ()

    return headers


def _connect_schema(schema: dict[str, Any], field: str = "") -> ConnectSchema:
    """Return the Connect schema from which Confluent's JsonSchemaConverter derives this JSON Schema."""
    if len(branches := [each for each in schema.get("oneOf", ()) if each != {"type": "null"}]) == 1:
        return replace(_connect_schema(branches[0], field), optional=True)
    kind = str(schema.get("connect.type", schema.get("type")))
    parts = sorted(schema.get("properties", {}).items(), key=lambda part: part[1].get("connect.index", 0))
    fields = [_connect_schema(part, name) for name, part in parts]
    items = _connect_schema(schema["items"]) if "items" in schema else None
    parameters = schema.get("connect.parameters", {})
    found = ConnectSchema(_CONNECT_TYPES.get(kind, kind), schema.get("title", ""), field, fields, items)
    return replace(found, parameters=parameters, optional=False, default=schema.get("default"))


def _type(schema: Any, documents: dict[str, Any], document: str, outer: tuple[tuple[str, str], ...]) -> FieldType:
    """Return the field type for a JSON Schema. ``outer`` has the ``$ref``s followed so far, to detect cycles."""
    if not isinstance(schema, dict):
        return types.NULL
    if isinstance(reference := schema.get("$ref"), str):
        name, _, pointer = reference.partition("#")
        target = name or document, pointer
        if target in outer or len(outer) > types.DEPTH_MAX:
            return types.JSON
        return _type(_resolved(documents.get(target[0]), pointer), documents, target[0], (*outer, target))

    def inner(each: Any) -> FieldType:
        return _type(each, documents, document, outer)

    names = schema.get("type", "object" if "properties" in schema else [])
    names = set([names] if isinstance(names, str) else names) - {"null"}
    branches = [each for key in ("allOf", "anyOf", "oneOf") for each in schema.get(key, ()) if each != {"type": "null"}]
    if not names and branches:
        found = list(map(inner, branches))
        return types.NULL if types.NULL in found else reduce(types.merged, found)
    if len(names) != 1:
        return types.FLOAT64 if names == {"integer", "number"} else types.NULL
    return _simple_type(names.pop(), schema, inner)


def _simple_type(name: str, schema: dict[str, Any], inner: Callable[[Any], FieldType]) -> FieldType:
    if name == "array":
        return types.list_of(types.NULL if "prefixItems" in schema else inner(schema.get("items")))
    if name == "object" and "properties" not in schema and isinstance(schema.get("additionalProperties"), dict):
        return types.map_of(types.STRING, inner(schema["additionalProperties"]))
    if name == "object":
        fields = {field: inner(each) for field, each in schema.get("properties", {}).items()}
        return types.struct_of(fields, is_open=not fields)
    if name == "string" and schema.get("contentEncoding") == "base64":
        return types.BINARY
    return _FORMATS.get(schema.get("format", ""), types.STRING) if name == "string" else _TYPES.get(name, types.NULL)


def _resolved(document: Any, pointer: str) -> Any:
    """Return the part of ``document`` at a JSON pointer, or None if there is none. Anchors are not supported."""
    if pointer[:1] not in ("", "/"):
        return None
    for part in unquote(pointer).split("/")[1:]:
        document = document.get(part.replace("~1", "/").replace("~0", "~")) if isinstance(document, dict) else None
    return document
