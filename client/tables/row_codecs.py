"""Converts the rows of a data frame for a producer's codec, and refuses a row that the codec would alter.

Codecs lose data silently: fastavro truncates a time to its unit and assumes the local time zone, a class ignores
unknown fields, and a float field accepts any number. So each row is converted, read back, and compared.
"""

import dataclasses
import json
import math
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal, InvalidOperation
from enum import Enum
from functools import partial
from typing import Any, NamedTuple, get_origin
from uuid import UUID

import msgspec

from ..schemas.codec import BoundCodec, KnownSchema, RecordFormatCodec
from ..serializers import AnyCodec, JsonCodec, codec_for
from ..typed.annotations import has_fields, is_pydantic
from .frames import Float32, MapEntries, shortest
from .parsing import Convert
from .values import (
    EPOCH,
    NANOS,
    DayNanos,
    DurationNanos,
    EpochDays,
    JsonText,
    LocalNanos,
    UtcNanos,
    json_text,
)

# --- the forms of values ----------------------------------------------------------------------------------------------


def _converter(scalars: Mapping[type, Convert], map_key: Convert) -> Convert:
    """Return a function that converts each scalar in a nested value with ``scalars[type]``, or raises ValueError."""

    def convert(value: Any) -> Any:
        kind = type(value)
        if kind in scalars:
            return scalars[kind](value)
        if kind is list:
            return list(map(convert, value))
        if kind is dict:
            return {name: convert(each) for name, each in value.items()}
        if kind is not MapEntries:
            return value
        found = {map_key(key): convert(each) for key, each in value}
        if len(found) < len(value):
            raise ValueError("a map has the same key twice")
        return found

    return convert


def _text(value: Any) -> str:
    return json_text(value).strip('"')


def _name(key: Any) -> str:
    if key is None:
        raise ValueError("a map has the key null")
    found = as_json(key)
    return found if type(found) is str else msgspec.json.encode(found).decode()


def _json_float(number: float) -> float | str:
    return number if math.isfinite(number) else json.dumps(number)


def _raw(text: str) -> msgspec.Raw:
    return msgspec.json.decode(str(text), type=msgspec.Raw)


def _python_time(convert: Callable[[timedelta], Any], unit: int = 1) -> Convert:
    """Return a function that turns an integer time into a timedelta, and passes that to ``convert``.

    ``unit`` is the integer's unit in nanoseconds. A value that is too large or too precise for Python's time types
    becomes text, which a field of type ``str`` can still take.
    """

    def converted(number: int) -> Any:
        micros, left = divmod(number * unit, 1000)
        with suppress(OverflowError):
            if not left:
                return convert(timedelta(microseconds=micros))
        return _text(number)

    return converted


_JSON_SCALARS: dict[type, Convert] = {
    **dict.fromkeys((bytes, Decimal, UUID, UtcNanos, LocalNanos, EpochDays, DayNanos, DurationNanos), _text),
    float: _json_float,
    Float32: lambda number: _json_float(shortest(number)),
    JsonText: _raw,
}
as_json = _converter(_JSON_SCALARS, _name)
"""Converts a value to what ``msgspec.json`` writes without a change. A decimal is text, which no reader rounds."""
_as_protobuf = _converter(
    _JSON_SCALARS
    | {
        Float32: lambda number: _json_float(float(number)),
        DurationNanos: lambda nanos: f"{'-' if nanos < 0 else ''}{abs(nanos) // NANOS}.{abs(nanos) % NANOS:09}s",
        JsonText: json.loads,
    },
    _name,
)
_as_python: Convert = _converter(
    {
        Float32: float,
        JsonText: lambda text: msgspec.json.decode(str(text)),
        UtcNanos: _python_time(lambda since: EPOCH.replace(tzinfo=UTC) + since),
        LocalNanos: _python_time(lambda since: EPOCH + since),
        EpochDays: _python_time(lambda since: EPOCH.date() + since, 86_400 * NANOS),
        DayNanos: _python_time(lambda since: (datetime.min + since).time() if since.days == 0 else str(since)),
        DurationNanos: _python_time(lambda since: since),
    },
    lambda key: _name(key) if isinstance(key, list | dict) else _as_python(key),
)

# --- codecs -----------------------------------------------------------------------------------------------------------


class RowCodec(NamedTuple):
    """Converts a frame's rows to the input of a codec. Both functions raise for a value that the codec cannot take."""

    cell: Convert
    """Converts a value of a column."""
    finish: Convert = lambda row: row
    """Converts a dictionary of such values, or a single one, to the argument of the codec."""
    has_fields: bool = True
    """Whether the codec takes a dictionary even for a single column."""


async def schema_text(codec: AnyCodec | None, topic: str) -> str | None:
    """Return the registry schema with which ``codec`` encodes a topic's records, or None. Raises OttlaError."""
    return await codec.for_topic(topic).schema() if isinstance(codec, BoundCodec) else None


def row_codec(codec: AnyCodec | None, schema: str | None) -> RowCodec:
    """Return the RowCodec that prepares a frame's rows for ``codec``. ``schema`` is its registry schema, if any."""
    if codec is None:
        return RowCodec(as_json, msgspec.json.encode)
    if codec is codec_for(str):
        return RowCodec(as_json, lambda row: msgspec.json.encode(row).decode())
    if isinstance(codec, BoundCodec):
        assert schema is not None
        return _with_schema(codec.form, schema)
    kind = codec.kind if isinstance(codec, JsonCodec) else None
    kind = next((each for each in (int, float, UUID) if codec is codec_for(each)), kind)
    if kind is None:  # the user's own codec
        return RowCodec(_as_python, has_fields=False)
    if kind is dict:
        return RowCodec(as_json)
    return RowCodec(_as_python, partial(_instance, kind), has_fields(kind) or get_origin(kind) is dict)


def _with_schema(form: RecordFormatCodec[Any], schema: str) -> RowCodec:
    if form.kind == "PROTOBUF":
        return RowCodec(_as_protobuf, _message_maker(form.record))
    if form.kind == "JSON":
        return RowCodec(as_json, has_fields=False) if form.record is None else row_codec(form.plain, None)
    import fastavro

    written, parsed = KnownSchema(form.kind, schema), fastavro.parse_schema(json.loads(schema))

    def finish(row: Any) -> Any:
        if form.record is None:
            fastavro.validate(row, parsed)  # its writer does not check the range of an int
        value = row if form.record is None else _instance(form.record, row)
        _compare(row, form.decode(form.encode(value, schema), written))
        return value

    return RowCodec(_as_python, finish, isinstance(parsed, dict) and parsed["type"] == "record")


def _instance(kind: Any, row: Any) -> Any:
    if type(row) is dict and (get_origin(kind) or kind) in (list, tuple):
        row = list(row.values())
    value = kind.model_validate(row) if is_pydantic(kind) else msgspec.convert(row, kind, strict=False)
    _compare(row, value)
    return value


def _message_maker(kind: Any) -> Convert:
    from google.protobuf.json_format import ParseDict

    from .protobuf_format import protobuf_format

    decode = protobuf_format(kind).decode

    def make(row: Any) -> Any:
        message = ParseDict(row, kind())
        _compare(row, decode(message.SerializeToString()))
        return message

    return make


# --- comparing --------------------------------------------------------------------------------------------------------

_HAS_NANOS = re.compile(r"[.,][0-9]{6}0*[1-9]")


def _compare(given: Any, stored: Any, path: str = "") -> None:
    """Raise ValueError if ``stored``, the value after a codec's round trip, has lost or changed any of ``given``."""
    if type(given) is type(stored) and given == stored:
        return
    if type(given) is dict and (fields := _fields(stored)) is not None:
        for name, each in given.items():
            inner = f"{path}.{name}" if path else str(name)
            if (found := fields.get(name, fields.get(_name(name), fields))) is fields:
                raise ValueError(f"the codec has no field {inner}")
            _compare(each, found, inner)
    elif type(given) is list and isinstance(stored, list | tuple) and len(given) == len(stored):
        for index, pair in enumerate(zip(given, stored, strict=True)):
            _compare(*pair, f"{path}[{index}]")
    elif not _is_same(given, _plain(stored)):
        raise ValueError(f"{path or 'it'} is {given!r:.100}, which the codec would change to {stored!r:.100}")


def _fields(stored: Any) -> dict[Any, Any] | None:
    """Return the fields of a dict or record object by their serialized names, or None for any other value."""
    if isinstance(stored, dict):
        return {key if type(key) is str else _name(_plain(key)): each for key, each in stored.items()} | stored
    if isinstance(stored, msgspec.Struct):
        names = zip(stored.__struct_encode_fields__, stored.__struct_fields__, strict=True)
        return {encoded: getattr(stored, name) for encoded, name in names}
    if is_pydantic(type(stored)):
        aliases = {each.alias: getattr(stored, name) for name, each in type(stored).model_fields.items() if each.alias}
        return dict(stored) | aliases
    if dataclasses.is_dataclass(stored):
        return {each.name: getattr(stored, each.name) for each in dataclasses.fields(stored)}
    return None


def _plain(value: Any) -> Any:
    return value.value if isinstance(value, Enum) else value


def _is_same(given: Any, stored: Any) -> bool:
    if given is None or stored is None or type(stored) is JsonText:
        return given is None and stored in (None, "null")
    if given == stored:
        return True
    if type(stored) in (int, float, Decimal) and type(given) in (int, float, Decimal, str):
        return _is_same_number(given, stored)
    if type(given) is str:  # the codec has parsed it
        return not (isinstance(stored, datetime | time | timedelta) and _HAS_NANOS.search(given))
    if type(given) is list:
        return isinstance(stored, set | frozenset) and len(stored) == len(given)
    if type(given) is UUID:
        return bool(str(given) == stored)
    return type(given) in (int, dict)  # the number of a time or of an enum, or a well-known message of Protobuf


def _is_same_number(given: Any, stored: Any) -> bool:
    """Return whether a codec has stored a number unchanged. For a float, the same decimal digits are enough."""
    try:
        exact = Decimal(str(given))
    except InvalidOperation:
        return False
    if exact.is_nan() or math.isnan(stored):
        return exact.is_nan() and math.isnan(stored)
    if type(stored) is not float or type(given) is int:
        return bool(exact == stored)
    return exact in (Decimal(repr(stored)), Decimal(repr(shortest(Float32(stored)))))
