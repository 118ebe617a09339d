"""Writes responses according to kio's schemas, straight from the handlers' mappings.

kio's own writer needs an object for each element. Large responses would have so many that collecting the garbage blocks
the event loop. Here an array may also be a generator, whose elements exist one at a time.
"""

import struct
from collections.abc import Callable, Iterable, Mapping
from dataclasses import MISSING, fields
from datetime import datetime, timedelta
from types import NoneType, UnionType
from typing import Any, get_args, get_origin
from uuid import UUID

from ottla.protocol.primitives import INT16, NO_TAGS, NO_TOPIC_ID, count, nullable_string, size, uvarint


class EncodedResponse(bytearray):
    """The bytes of a response, and the error codes that were written into them."""

    def __init__(self) -> None:
        self.errors: list[int] = []


FieldWriter = Callable[[EncodedResponse, Any], None]
"""Appends a value to a buffer."""


def writer_of(schema: Any) -> FieldWriter:
    """Return a function that writes a mapping as this kio dataclass.

    It ignores fields that the schema lacks, and writes the defaults of those that are missing.
    """
    flexible: bool = schema.__flexible__
    plain = [(each.name, each.default, _field(each, flexible)) for each in fields(schema) if "tag" not in each.metadata]
    tagged = sorted(
        (int(each.metadata["tag"]), each.name, each.default, _field(each, flexible))
        for each in fields(schema)
        if "tag" in each.metadata
    )

    def write(out: EncodedResponse, values: Mapping[str, Any]) -> None:
        for name, default, write_field in plain:
            value = values.get(name, default)
            assert value is not MISSING, f"{schema.__name__} needs {name}"
            write_field(out, value)
        if tagged:
            _write_tags(out, tagged, values)
        elif flexible:
            out += NO_TAGS

    return write


def _write_tags(
    out: EncodedResponse, tagged: list[tuple[int, str, Any, FieldWriter]], values: Mapping[str, Any]
) -> None:
    found = [(tag, values[name], write) for tag, name, default, write in tagged if values.get(name, default) != default]
    out += uvarint(len(found))
    for tag, value, write in found:
        start = len(out)
        write(out, value)
        out[start:start] = uvarint(tag) + uvarint(len(out) - start)


def _field(field: Any, flexible: bool) -> FieldWriter:
    if field.name.endswith("error_code"):  # some have the type int16
        return _error_code
    annotation = field.type
    optional = isinstance(annotation, UnionType)
    if optional:
        [annotation] = [each for each in get_args(annotation) if each is not NoneType]
    if get_origin(annotation) is tuple:
        inner = get_args(annotation)[0]
        return _array(_entity(inner) or _primitive(field.metadata["kafka_type"], flexible), flexible)
    entity = _entity(annotation)
    if entity is None:
        return _primitive(field.metadata["kafka_type"], flexible)
    return _nullable(entity) if optional and "tag" not in field.metadata else entity


def _entity(annotation: Any) -> FieldWriter | None:
    return writer_of(annotation) if hasattr(annotation, "__dataclass_fields__") else None


def _array(write_element: FieldWriter, flexible: bool) -> FieldWriter:
    null = b"\x00" if flexible else b"\xff\xff\xff\xff"

    def write(out: EncodedResponse, values: Iterable[Any] | None) -> None:
        if values is None:
            out += null
            return
        start, number = len(out), 0
        for value in values:
            write_element(out, value)
            number += 1
        out[start:start] = count(number, flexible)

    return write


def _nullable(entity: FieldWriter) -> FieldWriter:
    """Return a writer for a struct that may be null (KIP-893): one byte comes first, and -1 means null."""

    def write(out: EncodedResponse, value: Any) -> None:
        out += b"\xff" if value is None else b"\x01"
        if value is not None:
            entity(out, value)

    return write


_FIXED = {
    "int8": ">b",
    "int16": ">h",
    "int32": ">i",
    "int64": ">q",
    "uint8": ">B",
    "uint16": ">H",
    "uint32": ">I",
    "float64": ">d",
    "bool": ">?",
}
_DURATIONS = {"timedelta_i32": ">i", "timedelta_i64": ">q"}
_MILLISECOND = timedelta(milliseconds=1)


def _time(moment: datetime | None) -> bytes:
    """Encode a time in milliseconds since 1970. Kafka writes -1 for none."""
    return struct.pack(">q", -1 if moment is None else round(moment.timestamp() * 1000))


def _primitive(kind: str, flexible: bool) -> FieldWriter:
    if kind == "datetime_i64":
        return _packed(_time)
    if kind in _FIXED:
        return _packed(struct.Struct(_FIXED[kind]).pack)
    if kind in _DURATIONS:
        pack = struct.Struct(_DURATIONS[kind]).pack
        return _packed(lambda value: pack(round(value / _MILLISECOND)))
    if kind == "uuid":
        return _packed(_uuid)
    if kind == "string":
        return _packed(lambda value: nullable_string(value, flexible))
    if kind in ("bytes", "records"):
        return _packed(lambda value: _nullable_bytes(value, flexible))
    raise NotImplementedError(f"fields of type {kind} are not supported")


def _error_code(out: EncodedResponse, error: int) -> None:
    out += INT16.pack(error)
    if error:
        out.errors.append(error)


def _packed(pack: Callable[[Any], bytes]) -> FieldWriter:
    def write(out: EncodedResponse, value: Any) -> None:
        out += pack(value)

    return write


def _uuid(value: UUID | None) -> bytes:
    return NO_TOPIC_ID if value is None else value.bytes


def _nullable_bytes(value: bytes | None, flexible: bool) -> bytes:
    if value is None:
        return b"\x00" if flexible else b"\xff\xff\xff\xff"
    return size(len(value), flexible) + value
