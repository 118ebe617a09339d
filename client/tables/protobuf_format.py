"""Decodes Protobuf messages into the values of table columns.

A field that is not set is null if it has presence, and otherwise its zero value, as in generated code.
"""

from collections.abc import Callable
from datetime import date
from functools import lru_cache
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.json_format import MessageToDict

from ..capture.connect_types import scaled_decimal
from . import field_types as types
from .field_types import FieldType
from .parsing import Convert, parser
from .value_format import NOTES, ValueFormat
from .values import EPOCH, NANOS, DayNanos, EpochDays, JsonText, UtcNanos

_SCALARS = {
    FieldDescriptor.CPPTYPE_BOOL: types.BOOL,
    FieldDescriptor.CPPTYPE_INT32: types.INT32,
    FieldDescriptor.CPPTYPE_INT64: types.INT64,
    FieldDescriptor.CPPTYPE_UINT32: FieldType("uint32"),
    FieldDescriptor.CPPTYPE_UINT64: FieldType("uint64"),
    FieldDescriptor.CPPTYPE_FLOAT: types.FLOAT32,
    FieldDescriptor.CPPTYPE_DOUBLE: types.FLOAT64,
    FieldDescriptor.CPPTYPE_STRING: types.STRING,
    FieldDescriptor.CPPTYPE_ENUM: types.STRING,
}
_WRAPPERS = "google/protobuf/wrappers.proto"


def _json(message: Any) -> Any:
    return JsonText("null") if (found := MessageToDict(message)) is None else found


def _date(message: Any) -> Any:
    try:
        return EpochDays(date(message.year, message.month, message.day).toordinal() - EPOCH.toordinal())
    except ValueError:  # such as a birthday without a year
        return {"year": message.year, "month": message.month, "day": message.day}


def _time(message: Any) -> DayNanos:
    return DayNanos((message.hours * 3600 + message.minutes * 60 + message.seconds) * NANOS + message.nanos)


_decimal = parser(types.OPEN_DECIMAL, coerces=False)
_WELL_KNOWN: dict[str, tuple[FieldType, Convert]] = {
    "google.protobuf.Timestamp": (types.TIMESTAMP, lambda message: UtcNanos(message.seconds * NANOS + message.nanos)),
    **{f"google.protobuf.{name}": (types.JSON, _json) for name in ("Struct", "Value", "ListValue")},
    "google.type.Date": (types.DATE, _date),
    "google.type.TimeOfDay": (types.TIME, _time),
    "google.type.Decimal": (types.OPEN_DECIMAL, lambda message: _decimal and _decimal(message.value or "0")),
    "confluent.type.Decimal": (types.OPEN_DECIMAL, lambda message: scaled_decimal(message.scale, message.value)),
}


def protobuf_format(kind: Any) -> ValueFormat:
    """Return the field type and the decoder for messages of the Protobuf class ``kind``."""
    convert = _message_converter(kind.DESCRIPTOR)

    def decode(data: bytes) -> Any:
        message = kind.FromString(data)
        found = convert(message)
        size = message.ByteSize()
        message.DiscardUnknownFields()
        if message.ByteSize() != size:
            if type(found) is not dict:
                raise ValueError("it has fields that its schema lacks")
            found[NOTES] = {"_protobuf": data}
        return found

    def unset(data: bytes) -> list[str]:
        present = {field.name for field, _ in kind.FromString(data).ListFields()}
        return [field.name for field in kind.DESCRIPTOR.fields if field.name not in present]

    return ValueFormat(_message_type(kind.DESCRIPTOR, ()), decode, unset=unset)


def _is_repeated(field: FieldDescriptor) -> bool:
    return bool(field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED)


def _is_map(field: FieldDescriptor) -> bool:
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def _message_type(message: Descriptor, outer: tuple[str, ...]) -> FieldType:
    if message.full_name in _WELL_KNOWN:
        return _WELL_KNOWN[message.full_name][0]
    if message.file.name == _WRAPPERS:
        return _field_type(message.fields[0], outer)
    if message.full_name in outer or len(outer) > types.DEPTH_MAX:
        return types.JSON
    return types.struct_of({field.name: _field_type(field, (*outer, message.full_name)) for field in message.fields})


def _field_type(field: FieldDescriptor, outer: tuple[str, ...]) -> FieldType:
    if _is_map(field):
        return types.map_of(*(_field_type(each, outer) for each in field.message_type.fields))
    if field.message_type is not None:
        found = _message_type(field.message_type, outer)
    else:
        found = types.BINARY if field.type == field.TYPE_BYTES else _SCALARS[field.cpp_type]
    return types.list_of(found) if _is_repeated(field) else found


@lru_cache(maxsize=1024)
def _message_converter(descriptor: Descriptor) -> Convert:
    if descriptor.full_name in _WELL_KNOWN:
        return _WELL_KNOWN[descriptor.full_name][1]
    if descriptor.file.name == _WRAPPERS:
        return lambda message: message.value
    getters = [(field.name, _getter(field)) for field in descriptor.fields]
    return lambda message: {name: get(message) for name, get in getters}


def _getter(field: FieldDescriptor) -> Convert:
    name = field.name
    if _is_map(field):
        item = _value_converter(field.message_type.fields[1])
        return lambda message: {key: item(each) for key, each in getattr(message, name).items()}
    convert = _value_converter(field)
    if _is_repeated(field):
        return lambda message: list(map(convert, getattr(message, name)))
    if field.has_presence:
        return lambda message: convert(getattr(message, name)) if message.HasField(name) else None
    return lambda message: convert(getattr(message, name))


def _value_converter(field: FieldDescriptor) -> Callable[[Any], Any]:
    if (inner := field.message_type) is not None:
        return lambda message: _message_converter(inner)(message)  # looked up late, since it may be recursive
    if field.enum_type is None:
        return lambda value: value
    names = {each.number: each.name for each in reversed(field.enum_type.values)}
    return lambda number: names.get(number) or str(number)
