"""Decodes Avro records, and maps Avro's types, and those of Kafka Connect in ``connect.name``, to field types.

fastavro's logical types round decimals that exceed their precision, fail after the year 9999, and lack nanoseconds. So
the logical types of a schema are replaced by one whose reader calls the conversion that this module has chosen.
"""

import json
import math
from collections.abc import Callable
from functools import partial, reduce
from typing import Any
from uuid import UUID

import msgspec
from fastavro.read import LOGICAL_READERS
from msgspec.structs import replace

from ..capture.connect_types import ConnectSchema, scaled_decimal
from ..schemas.avro import exact_reader
from . import field_types as types
from .connect_format import logical_type
from .field_types import FieldType
from .parsing import Convert, by_type
from .value_format import ValueFormat
from .values import DayNanos, EpochDays, LocalNanos, UtcNanos, shortest_float32

_READ = "ottla-read"
_PRIMITIVE = {"null": types.NULL, "boolean": types.BOOL, "int": types.INT32, "long": types.INT64, "enum": types.STRING}
_PRIMITIVE |= {"float": types.FLOAT32, "double": types.FLOAT64, "string": types.STRING}
_PRIMITIVE |= {"bytes": types.BINARY, "fixed": types.BINARY}
_uuid = by_type({str: UUID, bytes: lambda data: UUID(bytes=data)})


def _in_nanos(kind: type[int], unit: int) -> Convert:
    return kind if unit == 1 else lambda number: kind(number * unit)


_LOGICAL: dict[tuple[str, str], tuple[FieldType, Convert]] = {
    ("int", "date"): (types.DATE, EpochDays),
    ("int", "time-millis"): (types.TIME, _in_nanos(DayNanos, 10**6)),
    ("long", "time-micros"): (types.TIME, _in_nanos(DayNanos, 1000)),
    **{(base, "uuid"): (types.UUID_TYPE, _uuid) for base in ("string", "fixed")},
    **{
        ("long", f"{prefix}timestamp-{name}"): (replace(kind, scale=9) if unit == 1 else kind, _in_nanos(nanos, unit))
        for prefix, kind, nanos in (("", types.TIMESTAMP, UtcNanos), ("local-", types.LOCAL_TIMESTAMP, LocalNanos))
        for name, unit in (("millis", 10**6), ("micros", 1000), ("nanos", 1))
    },
}
_CONNECT_TYPES = {"int": "int32", "long": "int64", "enum": "string", "fixed": "bytes", "record": "struct"}
_CONNECT_NAMES = {
    "date": "io.debezium.time.Date",
    "time-millis": "io.debezium.time.Time",
    "time-micros": "io.debezium.time.MicroTime",
    "decimal": "org.apache.kafka.connect.data.Decimal",
    **{
        f"{prefix}timestamp-{unit}": f"io.debezium.time.{name}Timestamp"
        for prefix in ("", "local-")
        for unit, name in (("millis", ""), ("micros", "Micro"), ("nanos", "Nano"))
    },
}
"""The names of Kafka Connect's types that have the encoding of Avro's logical types."""


def _converted(data: Any, schema: Any, _: Any) -> Any:
    return schema[_READ](data)


LOGICAL_READERS.update({f"{base}-{_READ}": _converted for base in (*_PRIMITIVE, "record")})


def avro_format(text: str) -> ValueFormat:
    """Return the field type and the decoder for records with the Avro schema ``text``."""
    schema = json.loads(text)
    connect = _connect_schema(schema, {}, "")
    described, read_plain = msgspec.json.encode(connect), exact_reader(_with_conversions(schema, _json_float))
    return ValueFormat(
        avro_type(schema),
        exact_reader(_with_conversions(schema, lambda part: (logical := _logical(part)) and logical[1])),
        connect if '"connect.name"' in text else None,
        lambda data: (msgspec.json.encode(read_plain(data)), described),
    )


def _with_conversions(schema: Any, conversion: Callable[[dict[str, Any]], Convert | None]) -> Any:
    """Return a schema by which fastavro converts each part with the function that ``conversion`` returns for it.

    Defaults are removed, because only a reader with another schema needs them.
    """
    if isinstance(schema, list):
        return [_with_conversions(each, conversion) for each in schema]
    if isinstance(schema, str):
        return {"type": schema, "logicalType": _READ, _READ: it} if (it := conversion({"type": schema})) else schema
    found = {name: each for name, each in schema.items() if name not in ("default", "logicalType", _READ)}
    if not isinstance(schema["type"], str):
        return _with_conversions(schema["type"], conversion)
    found |= {name: _with_conversions(schema[name], conversion) for name in ("items", "values") if name in schema}
    if schema["type"] in ("record", "error"):
        fields = schema["fields"]
        found["fields"] = [{"name": it["name"], "type": _with_conversions(it["type"], conversion)} for it in fields]
    return found | {"logicalType": _READ, _READ: convert} if (convert := conversion(schema)) else found


def _json_float(schema: dict[str, Any]) -> Convert | None:
    """Return the conversion of a float to what JsonConverter writes: its shortest digits, or text such as "NaN"."""
    if schema["type"] not in ("float", "double"):
        return None
    finite: Convert = shortest_float32 if schema["type"] == "float" else float
    return lambda number: finite(number) if math.isfinite(number) else json.dumps(number)


def _logical(schema: dict[str, Any]) -> tuple[FieldType, Convert] | None:
    """Return the field type and the conversion of Avro's logical type, or else of Kafka Connect's."""
    if (name := _logical_type(schema)) == "decimal":
        scale = schema.get("scale", 0)
        return types.decimal_of(schema["precision"], scale), partial(scaled_decimal, scale)
    return _LOGICAL[schema["type"], name] if name else logical_type(_connect_part(schema))


def _logical_type(schema: dict[str, Any]) -> str:
    """Return the logical type of a schema, or "". The specification says to ignore an invalid one."""
    name, precision, scale = schema.get("logicalType"), schema.get("precision"), schema.get("scale", 0)
    if name == "decimal" and schema["type"] in ("bytes", "fixed"):
        return "decimal" if type(precision) is type(scale) is int and 0 <= scale <= precision and precision > 0 else ""
    return name if isinstance(name, str) and (schema["type"], name) in _LOGICAL else ""


def _connect_part(schema: dict[str, Any]) -> ConnectSchema:
    """Return the Connect schema of a part of an Avro schema, without its own parts."""
    logical, given = _logical_type(schema), schema.get("connect.parameters")
    parameters = {name: str(text) for name, text in given.items()} if isinstance(given, dict) else {}
    if logical == "decimal":
        parameters["scale"] = str(schema.get("scale", 0))
        if "connect.name" not in schema:  # Confluent's converter gives Avro a precision where the source has none
            parameters["connect.decimal.precision"] = str(schema["precision"])
    name = str(schema.get("connect.name") or _CONNECT_NAMES.get(logical, ""))
    return ConnectSchema(_CONNECT_TYPES.get(schema["type"], schema["type"]), name, parameters=parameters)


def _connect_schema(schema: Any, named: dict[str, ConnectSchema], namespace: str) -> ConnectSchema:
    """Return the Connect schema from which Confluent's AvroConverter derives this Avro schema."""
    if isinstance(schema, list):
        branches = [_connect_schema(each, named, namespace) for each in schema if each != "null"]
        return branches[0] if len(branches) == 1 else ConnectSchema("union")
    schema = {"type": schema} if isinstance(schema, str) else schema
    if not isinstance(kind := schema["type"], str):
        return _connect_schema(kind, named, namespace)
    if kind not in (*_PRIMITIVE, "record", "error", "array", "map"):
        return _named(named, namespace, kind)
    found = _connect_part(schema)
    if kind in ("array", "map"):
        inner = _connect_schema(schema["items" if kind == "array" else "values"], named, namespace)
        return replace(found, items=inner) if kind == "array" else found
    if kind in ("record", "error", "enum", "fixed"):
        named[name := _full_name(schema, namespace)] = found  # without fields, where it refers to itself
        fields = schema["fields"] if kind in ("record", "error") else ()
        parts = [
            replace(
                _connect_schema(it["type"], named, name.rpartition(".")[0]),
                field=it["name"],
                optional=isinstance(it["type"], list) and "null" in it["type"],
                default=it.get("default"),
            )
            for it in fields
        ]
        found = named[name] = replace(found, fields=parts)
    return found


def _full_name(schema: dict[str, Any], namespace: str) -> str:
    name: str = schema["name"]
    return name if "." in name else f"{schema.get('namespace', namespace) or ''}.{name}"


def _named[T](named: dict[str, T], namespace: str, name: str) -> T:
    return named.get(f"{namespace}.{name}") or named.get(name) or named[f".{name}"]


def avro_type(schema: Any) -> FieldType:
    """Return the field type for an Avro schema. A top-level union of records has the fields of all its branches."""
    named: dict[str, FieldType] = {}
    if isinstance(schema, list):
        branches = [_type(each, named, "") for each in schema]
        return reduce(types.merged, branches, types.NULL)
    return _type(schema, named, "")


def _type(schema: Any, named: dict[str, FieldType], namespace: str) -> FieldType:
    if isinstance(schema, str):
        return _PRIMITIVE.get(schema) or _named(named, namespace, schema)
    if isinstance(schema, list):
        branches = [each for each in (_type(branch, named, namespace) for branch in schema) if each.kind != "null"]
        return types.JSON if len(branches) > 1 else next(iter(branches), types.NULL)
    kind = schema["type"]
    if kind == "array":
        return types.list_of(_type(schema["items"], named, namespace))
    if kind == "map":
        return types.map_of(types.STRING, _type(schema["values"], named, namespace))
    logical = _logical(schema) if isinstance(kind, str) else None
    if kind not in ("record", "error", "enum", "fixed"):
        return logical[0] if logical else _type(kind, named, namespace)
    name = _full_name(schema, namespace)
    if logical or kind in ("enum", "fixed"):
        named[name] = logical[0] if logical else _PRIMITIVE[kind]
    else:
        named[name] = types.JSON  # where it refers to itself
        inner = name.rpartition(".")[0]
        named[name] = types.struct_of({each["name"]: _type(each["type"], named, inner) for each in schema["fields"]})
    return named[name]
