"""Parses the column types that a user declares: Arrow or Python types, names like ``decimal(10,2)``, or a class."""

import re
from collections.abc import Mapping
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID

import pyarrow as pa

from ottla.common.extras import needs_extra

from ..errors import ConfigError
from ..schemas.avro_types import record_schema
from ..typed.annotations import has_fields
from . import field_types as types
from .arrow_types import EXTENSION_TYPES
from .field_types import FieldType
from .layout import FIELD_KEY, RECORD_COLUMNS

_PYTHON = {bool: "bool", int: "int64", float: "float64", str: "string", bytes: "binary", UUID: "uuid", dict: "json"}
_PYTHON |= {datetime: "timestamp", date: "date", time: "time", Decimal: f"decimal(38,{types.OPEN_SCALE})"}
_NAMED = {
    **{kind: FieldType(kind) for kind in (*types.INTEGER_RANGES, *types.FLOATS)},
    **{each.kind: each for each in (types.BOOL, types.STRING, types.BINARY, types.JSON, types.UUID_TYPE, types.DATE)},
    **{each.kind: each for each in (types.TIMESTAMP, types.LOCAL_TIMESTAMP, types.TIME)},
    **{
        f"timestamp[{unit}]": FieldType("timestamp", scale=scale, takes_integers=True)
        for scale, unit in types.UNITS.items()
    },
}
_DECIMAL = re.compile(r"decimal\(([0-9]{1,2})(?:,([0-9]{1,2}))?\)")
_ARROW = {
    **{pa.type_for_alias(kind): FieldType(kind) for kind in (*list(types.INTEGER_RANGES)[:-1], *types.FLOATS)},
    **dict.fromkeys((pa.string(), pa.large_string(), pa.string_view()), types.STRING),
    **dict.fromkeys((pa.binary(), pa.large_binary(), pa.binary_view()), types.BINARY),
    pa.null(): types.NULL,
    pa.bool_(): types.BOOL,
    pa.float16(): types.FLOAT32,
    pa.date32(): types.DATE,
    pa.date64(): types.DATE,
}
_SCALES = {unit: scale for scale, unit in types.UNITS.items()}
HINT = f"Give an Arrow type, a Python type, decimal(PRECISION,SCALE), list<TYPE>, or one of {', '.join(_NAMED)}."


class GivenTypes(NamedTuple):
    """The types that a user has declared, by field name. With ``is_complete``, no other fields are inferred."""

    fields: dict[str, FieldType]
    is_complete: bool = False


def given_types(schema: Any) -> GivenTypes:
    """Parse a table's ``schema`` argument: a mapping, an Arrow schema, a record class or None. Raises ConfigError."""
    if schema is None:
        return GivenTypes({})
    if has_fields(schema):
        with needs_extra("avro"):
            from .avro_format import avro_type

        return GivenTypes(dict(avro_type(record_schema(schema, schema.__name__)).fields), is_complete=True)
    if hasattr(schema, "__arrow_c_schema__"):
        fields = {
            (field.metadata or {}).get(FIELD_KEY, field.name.encode()).decode(): field.type
            for field in pa.schema(schema)
            if field.name not in RECORD_COLUMNS
        }
        return GivenTypes(given_types(fields).fields, is_complete=True)
    if not isinstance(schema, Mapping) or not all(isinstance(name, str) and types.is_name(name) for name in schema):
        hint = 'Give a mapping such as {"price": "decimal(10,2)"}, an Arrow schema, or a class of records.'
        raise ConfigError(f"schema is {schema!r:.100}.", hint=hint)
    return GivenTypes({name: types.finalized(_given_type(name, each)) for name, each in schema.items()})


def _given_type(name: str, given: Any) -> FieldType:
    if isinstance(given, pa.DataType):
        return _from_arrow(name, given)
    text = _PYTHON.get(given, "") if isinstance(given, type) else given
    text = "".join(text.lower().split()) if isinstance(text, str) else ""
    if text in _NAMED:
        return _NAMED[text]
    if text.startswith("list<") and text.endswith(">"):
        return types.list_of(_given_type(name, text[len("list<") : -1]))
    if (
        (size := _DECIMAL.fullmatch(text))
        and int(size[2] or 0) <= int(size[1])
        and 0 < int(size[1]) <= types.DIGITS_MAX
    ):
        return types.decimal_of(int(size[1]), int(size[2] or 0))
    raise ConfigError(f"the type of {name} is {given!r:.100}.", hint=HINT)


def _from_arrow(name: str, given: pa.DataType) -> FieldType:
    if isinstance(given, pa.BaseExtensionType):
        kind = given.extension_name.removeprefix("arrow.")
        return FieldType(kind) if kind in EXTENSION_TYPES else _from_arrow(name, given.storage_type)
    if pa.types.is_dictionary(given):
        return _from_arrow(name, given.value_type)
    if pa.types.is_struct(given):
        return types.struct_of({field.name: _from_arrow(name, field.type) for field in given})
    if pa.types.is_map(given):
        return types.map_of(_from_arrow(name, given.key_type), _from_arrow(name, given.item_type))
    if pa.types.is_list(given) or pa.types.is_large_list(given) or pa.types.is_fixed_size_list(given):
        return types.list_of(_from_arrow(name, given.value_type))
    if pa.types.is_decimal(given) and given.precision <= types.DIGITS_MAX:
        return types.decimal_of(given.precision, given.scale)
    if pa.types.is_timestamp(given):
        return FieldType("timestamp" if given.tz else "local_timestamp", scale=_SCALES[given.unit], takes_integers=True)
    if pa.types.is_time(given):
        return FieldType("time", scale=_SCALES[given.unit], takes_integers=True)
    if pa.types.is_duration(given):
        return FieldType("duration", scale=_SCALES[given.unit], takes_integers=True)
    if pa.types.is_fixed_size_binary(given):
        return types.BINARY
    if given not in _ARROW:
        raise ConfigError(f"the type of {name} has {given}, which tables do not support.", hint=HINT)
    return _ARROW[given]
