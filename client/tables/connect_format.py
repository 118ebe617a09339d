"""Decodes the values of Kafka Connect's types, and the records that its JsonConverter writes with their schemas."""

from functools import lru_cache
from typing import Any

import msgspec

from ..capture.connect_types import COLUMN_TYPES, ConnectSchema, encoding_of, row_value
from ..capture.table_headers import ALL_PLACEHOLDERS, PLACEHOLDER, PLACEHOLDERS, with_placeholders
from ..records import RecordColumns
from . import field_types as types
from .database_format import postgres_column
from .field_types import FieldType
from .parsing import Convert, by_type, parser, with_parsed
from .value_format import NOTES, UNCHANGED, ValueFormat
from .values import DAY_NANOS, EpochDays, JsonText, LocalNanos, parse_json

_PRIMITIVE = {"int64": types.INT64, "float": types.FLOAT32, "double": types.FLOAT64, "boolean": types.BOOL}
_PRIMITIVE |= {"string": types.STRING, "bytes": types.BINARY} | dict.fromkeys(("int8", "int16", "int32"), types.INT32)
_NAMES = {"date": "time.Date", "time": "time.NanoTime", "timestamp": "time.ZonedTimestamp"}
_NAMES |= dict.fromkeys(("decimal", "uint64"), "data.VariableScaleDecimal")
_NAMES = {kind: f"io.debezium.{name}" for kind, name in _NAMES.items()}
_MARKS = PLACEHOLDER.encode(), PLACEHOLDERS["bytea"].encode()  # as text, and as Base64
_DIRECT = {"date": (EpochDays, 700_000), "timestamp": (LocalNanos, 700_000 * DAY_NANOS)}
"""Integers up to these magnitudes, which begin after the year 1 and end before 9999, need no text in between."""


class _Wrapped(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    schema: msgspec.Raw
    payload: msgspec.Raw


_decode_wrapped = msgspec.json.Decoder(_Wrapped).decode


def may_be_wrapped(data: bytes) -> bool:
    """Return whether JSON text, of one record or of several, may have the envelope of JsonConverter."""
    return b'"payload"' in data and b'"schema"' in data


def may_have_placeholders(data: bytes) -> bool:
    """Return whether JSON text may have Debezium's placeholder for an unchanged TOAST value."""
    return _MARKS[0] in data or _MARKS[1] in data


def wrapped_format(data: bytes) -> tuple[ValueFormat, bytes] | None:
    """Return the format and the payload of ``{"schema": ..., "payload": ...}``, or None for any other data."""
    try:
        wrapped = _decode_wrapped(data)
        form = _format(bytes(wrapped.schema))
    except msgspec.MsgspecError, ValueError, RecursionError:
        return None
    return None if form is None else (form, bytes(wrapped.payload))


def with_tombstones(records: RecordColumns[bytes, bytes]) -> RecordColumns[bytes, bytes]:
    """Replace null payloads by tombstones. JsonConverter writes a tombstone like that if it has a schema."""
    if not may_be_wrapped(next(filter(None, records.values), b"")):
        return records
    found = (data and b"null" in data[-8:] and wrapped_format(data) for data in records.values)
    values = [None if it and it[1] == b"null" else data for it, data in zip(found, records.values, strict=True)]
    return records._replace(values=values)


@lru_cache(maxsize=256)
def _format(text: bytes) -> ValueFormat | None:
    if (schema := msgspec.json.decode(text, type=ConnectSchema | None)) is None:  # the connector has given none
        return ValueFormat(types.NULL, parse_json, is_verbatim=True)
    if schema.type not in _PRIMITIVE and not (schema.fields or schema.items or schema.values):
        return None
    return connect_format(schema)


def connect_format(schema: ConnectSchema) -> ValueFormat:
    """Return the format of JSON that has the values of a Connect schema."""
    (declared, parse), described = _value(schema), msgspec.json.encode(schema)
    decode: Convert = parse_json if parse is None else lambda data: parse(parse_json(data))
    return ValueFormat(declared, decode, schema, lambda data: (data, described))


def _value(schema: ConnectSchema) -> tuple[FieldType, Convert | None]:
    if logical := logical_type(schema):
        return logical
    if schema.items is not None:
        kind, item = _value(schema.items)
        return types.list_of(kind), item and by_type({list: lambda items: list(map(item, items))})
    if schema.values is not None and schema.keys is not None and schema.keys.type == "string":
        kind, each = _value(schema.values)
        parse = each and by_type({dict: lambda items: {key: each(value) for key, value in items.items()}})
        return types.map_of(types.STRING, kind), parse
    if schema.fields:
        fields = {field.field: _value(field) for field in schema.fields}
        parsers = {name: parse for name, (_, parse) in fields.items() if parse}
        declared = types.struct_of({name: kind for name, (kind, _) in fields.items()})
        return declared, by_type({dict: lambda row: with_parsed(row, parsers)}) if parsers else None
    kind = _PRIMITIVE.get(schema.type, types.NULL)
    return kind, parser(kind, coerces=kind is types.FLOAT32)


def logical_type(schema: ConnectSchema) -> tuple[FieldType, Convert] | None:
    """Return the field type of a logical type such as ``io.debezium.time.Date``, and the conversion of its values."""
    if not schema.name or schema.items is not None or (encoding := encoding_of(schema)).name in ("unknown", "text"):
        return None
    size = f"({encoding.precision},{encoding.size})" if encoding.precision else ""
    kind, parse = postgres_column(COLUMN_TYPES[encoding.name] + size)
    (direct, bound), unit = _DIRECT.get(encoding.name, (int, 0)), encoding.size or 1
    bound //= unit

    def convert(value: Any) -> Any:
        if type(value) is int and abs(value) < bound:
            return direct(value * unit)
        if value is None or value in ALL_PLACEHOLDERS:
            return value
        try:
            found = row_value(msgspec.to_builtins(value) if type(value) in (bytes, dict) else value, encoding)
        except ValueError, TypeError, KeyError, ArithmeticError, msgspec.MsgspecError:
            return value  # which then does not fit its column
        if type(found) is msgspec.Raw:
            found = JsonText(value) if kind is types.JSON else parse_json(bytes(found))
        return found if parse is None else parse(found)

    return kind, convert


def connect_schema(kind: FieldType, field: str = "") -> ConnectSchema:
    """Return a Connect schema for the JSON of typed values, in which times are text and decimals are numbers."""
    if kind.kind == "struct":
        return ConnectSchema("struct", field=field, fields=[connect_schema(each, name) for name, each in kind.fields])
    if kind.kind == "list":
        return ConnectSchema("array", field=field, items=connect_schema(kind.item))
    primitive = next((name for name, each in _PRIMITIVE.items() if each == kind), kind.kind)
    return ConnectSchema("int64" if primitive == "uint32" else primitive, _NAMES.get(kind.kind, ""), field)


def without_placeholders(row: dict[Any, Any]) -> None:
    """Remove the fields of a flattened event that Debezium has no value for, and note their names."""
    if names := with_placeholders(row):
        for name in names:
            del row[name]
        row[NOTES] = {UNCHANGED: list(names)}
