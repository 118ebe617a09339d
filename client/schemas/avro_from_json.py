"""Converts JSON to Avro records. It is the inverse of readable.py, which shows Avro records as JSON."""

import json
import math
import re
import struct
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from io import BytesIO
from typing import Annotated, Any
from uuid import UUID

import fastavro
import msgspec

from ottla.common.non_finite import NON_FINITE

from .avro_connect import stored_value, text_encoding

# --- scalars ----------------------------------------------------------------------------------------------------------
# Converts single JSON values to those that fastavro writes.

Convert = Callable[[Any, bool], Any]
"""Converts a value of JSON. Raises SchemaMismatch.

If the second argument is EXACT, it accepts only a value that converts back to exactly the same JSON. A union uses that
to choose its branch.
"""
EXACT, LENIENT = True, False
_TIME = Annotated[time, msgspec.Meta(tz=False)], "a time such as 18:00:00"
_TIMESTAMP = Annotated[datetime, msgspec.Meta(tz=True)], "a time with its zone, such as 2026-12-24T18:00:00Z"
_LOCAL = Annotated[datetime, msgspec.Meta(tz=False)], "a time without a zone, such as 2026-12-24T18:00:00"
_TEXTS: dict[str, tuple[Any, str]] = {
    "bytes": (bytes, "bytes in Base64"),
    "fixed": (bytes, "bytes in Base64"),
    "fixed-duration": (timedelta, "a duration such as P3DT1H"),
    "int-date": (date, "a date such as 2026-12-24"),
    "int-time-millis": _TIME,
    "long-local-timestamp-micros": _LOCAL,
    "long-local-timestamp-millis": _LOCAL,
    "long-time-micros": _TIME,
    "long-timestamp-micros": _TIMESTAMP,
    "long-timestamp-millis": _TIMESTAMP,
}
"""The types that are text in JSON, by their type in Avro, and perhaps their logical type."""
STANDARD_UUID = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
"""The notation that Avro prescribes. Python's libraries also write and read others, such as that without hyphens."""
_JSON_ENCODER = msgspec.json.Encoder(decimal_format="number")


class SchemaMismatch(ValueError):
    """A value does not fit its schema. ``what`` is the reason, and ``path`` names the field, such as "a.0.b"."""

    def __init__(self, what: str, path: str = "") -> None:
        super().__init__(f"{path or 'the value'} {what}")
        self.what = what
        self.path = path

    def inside(self, outer: object) -> "SchemaMismatch":
        """Return this error with ``outer``, the enclosing field name or list index, prepended to its path."""
        return SchemaMismatch(self.what, f"{outer}.{self.path}" if self.path else str(outer))


def wrong(given: Any, expected: str) -> SchemaMismatch:
    """Return the error for a JSON value ``given`` that is not of the type that ``expected`` describes."""
    return SchemaMismatch(f"is {_JSON_ENCODER.encode(given).decode(errors='replace'):.100} and must be {expected}")


def scalar(schema: dict[str, Any]) -> Convert:
    """Return the converter from JSON for a primitive, fixed or logical Avro type."""
    kind, logical = schema["type"], f"{schema['type']}-{schema.get('logicalType')}"
    if logical in ("bytes-decimal", "fixed-decimal"):
        return _decimal(schema["precision"], schema.get("scale", 0))
    if logical == "string-uuid":
        return _uuid
    if logical not in _TEXTS and kind not in _TEXTS:
        return _or_connect_text(schema, _SIMPLE[kind])
    type_, expected = _TEXTS.get(logical) or _TEXTS[kind]
    size, is_in_ms = schema.get("size"), logical in _TEXTS and logical.endswith("-millis")

    def convert(given: Any, exact: bool) -> Any:
        try:
            converted = msgspec.convert(given, type_)
        except msgspec.ValidationError:
            raise wrong(given, expected) from None
        if type_ is bytes and size not in (None, len(converted)):
            raise SchemaMismatch(f"has {len(converted)} bytes and must have {size}")
        if exact and (msgspec.to_builtins(converted) != given or (is_in_ms and converted.microsecond % 1000)):
            raise wrong(given, expected)
        return converted

    return convert


def _or_connect_text(schema: dict[str, Any], convert: Convert) -> Convert:
    """Let a converter also accept the text of one of Debezium's times or decimals, if the schema has such a type."""
    if (encoding := text_encoding(schema)) is None:
        return convert

    def either(given: Any, exact: bool) -> Any:
        try:
            stored = stored_value(given, encoding) if type(given) is str else given
        except ValueError:
            raise wrong(given, f"a {encoding.name} that {schema['connect.name']} can store") from None
        return stored if type(given) is str and type(stored) is dict else convert(stored, exact)

    return either


def default_scalar(schema: dict[str, Any]) -> Convert:
    """Return the converter for a scalar field's ``default``, which gives bytes as Latin-1 text and times as numbers."""
    convert: Convert = _SIMPLE.get(schema["type"], _characters)
    if schema["type"] not in ("float", "double"):
        return convert

    def number(given: Any, exact: bool) -> Any:
        try:
            return float(given) if isinstance(given, str) else convert(given, exact)
        except ValueError:
            raise wrong(given, "a number") from None

    return number


def _decimal(precision: int, scale: int) -> Convert:
    def convert(given: Any, exact: bool) -> Any:
        try:
            converted = msgspec.convert(given, Decimal)
        except msgspec.ValidationError:
            raise wrong(given, 'a decimal such as "19.90"') from None
        _, digits, exponent = converted.as_tuple()
        if (
            not isinstance(exponent, int)
            or exponent < -scale
            or (exact and (exponent > -scale or str(converted) != given))
        ):
            raise wrong(given, f"a decimal with {scale} digits behind the point")
        if any(digits) and len(digits) + exponent + scale > precision:
            raise wrong(given, f"a decimal with {precision} digits at most")
        return converted

    return convert


def _uuid(given: Any, exact: bool) -> str:
    """Keep the text of a UUID. Without hyphens it gets the standard notation, unless it is ``{"string": TEXT}``."""
    if type(given) is str and STANDARD_UUID.fullmatch(given):
        return given
    if not exact:
        with suppress(ValueError, msgspec.ValidationError):
            if _only_key(given) == "string" and type(text := given["string"]) is str:
                UUID(text)
                return text
            return str(msgspec.convert(given, UUID))
    raise wrong(given, "a UUID")


def _characters(given: Any, exact: bool) -> bytes:
    if type(given) is not str:
        raise wrong(given, "a string")
    return given.encode("latin-1")


def _of_type(kind: type, expected: str) -> Convert:
    def convert(given: Any, exact: bool) -> Any:
        if type(given) is not kind:
            raise wrong(given, expected)
        return given

    return convert


def _integer(bits: int, expected: str) -> Convert:
    smallest, end = -1 << (bits - 1), 1 << (bits - 1)

    def convert(given: Any, exact: bool) -> Any:
        if type(given) is not int or not smallest <= given < end:
            raise wrong(given, expected)
        return given

    return convert


def _floating(layout: str) -> Convert:
    def convert(given: Any, exact: bool) -> float:
        if type(given) is str and given in NON_FINITE:
            return NON_FINITE[given]
        if type(given) not in (Decimal, float, int) or (exact and type(given) is int):
            raise wrong(given, "a number")
        try:
            converted = float(given)
            (stored,) = struct.unpack(layout, struct.pack(layout, converted))
        except OverflowError:
            converted = stored = math.inf
        if math.isinf(converted):
            raise wrong(given, "a smaller number")
        if exact and stored != converted:
            raise wrong(given, "a number with fewer digits")
        return converted

    return convert


_SIMPLE: dict[str, Convert] = {
    "null": _of_type(type(None), "null"),
    "boolean": _of_type(bool, "true or false"),
    "string": _of_type(str, "a string"),
    "int": _integer(32, "an integer of 32 bits"),
    "long": _integer(64, "an integer of 64 bits"),
    "float": _floating("<f"),
    "double": _floating("<d"),
}


# --- records and containers -------------------------------------------------------------------------------------------

JSON = msgspec.json.Decoder(float_hook=Decimal)
"""Decimals keep their digits."""
EXPLICIT = "union:"
"""Before the name of a branch, this chooses it even if a map or a record of the union accepts ``{name: value}``."""
_FLAT: dict[str, Any] = {"string": str, "boolean": bool, "double": float}
_FLAT |= {
    name: Annotated[int, msgspec.Meta(ge=-1 << bits, le=(1 << bits) - 1)] for name, bits in (("int", 31), ("long", 63))
}


def avro_writer(text: str) -> Callable[[bytes], bytes]:
    """Return a function that converts JSON to Avro with the schema ``text``. That function raises ValueError."""
    named: dict[str, Any] = {}
    schema = fastavro.parse_schema(json.loads(text), named)
    convert = Converters(named).of(schema)
    decode_flat = _flat_decoder(schema)

    def converted(data: bytes) -> Any:
        try:
            if decode_flat is not None:
                return decode_flat(data)
        except msgspec.MsgspecError:  # the converters accept more, and explain the rest
            pass
        return convert(JSON.decode(data), LENIENT)

    def write(data: bytes) -> bytes:
        out = BytesIO()
        fastavro.schemaless_writer(out, schema, converted(data))
        return out.getvalue()

    return write


def _flat_decoder(schema: Any) -> Callable[[bytes], Any] | None:
    """Return the fast path for a record whose fields need no conversion, in which msgspec checks the types."""
    if not isinstance(schema, dict) or schema["type"] != "record":
        return None
    fields: list[tuple[str, Any]] = []
    for field in schema["fields"]:
        branches = field["type"] if isinstance(field["type"], list) else [field["type"]]
        kinds = [_FLAT.get(each) if isinstance(each, str) else None for each in branches if each != "null"]
        if len(kinds) != 1 or kinds[0] is None or not field["name"].isidentifier():
            return None
        fields.append((f"f{len(fields)}", kinds[0] | None if "null" in branches else kinds[0]))
    names = [field["name"] for field in schema["fields"]]
    rename = {own: name for (own, _), name in zip(fields, names, strict=True)}
    decode = msgspec.json.Decoder(msgspec.defstruct("Flat", fields, rename=rename, forbid_unknown_fields=True)).decode
    return lambda data: dict(zip(names, msgspec.structs.astuple(decode(data)), strict=True))


class Converters:
    """Builds, for each type in an Avro schema, a function that converts JSON values to fastavro's input.

    With ``of_defaults``, the functions convert the schema's defaults, whose JSON form differs from that of records.
    """

    def __init__(self, named: dict[str, Any], *, of_defaults: bool = False) -> None:
        self._named = named
        self._converters: dict[str, Convert] = {}
        self._of_defaults = of_defaults
        self._defaults = self if of_defaults else Converters(named, of_defaults=True)
        self._scalar = default_scalar if of_defaults else scalar

    def of(self, schema: Any) -> Convert:
        if isinstance(schema, list):
            return self._union(schema)
        name = name_of(schema)
        if name in self._named:
            # built lazily, since a type may contain itself
            return lambda given, exact: self._of_name(name)(given, exact)
        schema = {"type": schema} if isinstance(schema, str) else schema
        if schema["type"] == "array":
            return _array(self.of(schema["items"]))
        return _map(self.of(schema["values"])) if schema["type"] == "map" else self._scalar(schema)

    def _of_name(self, name: str) -> Convert:
        if name not in self._converters:
            schema = self._named[name]
            if schema["type"] == "enum":
                self._converters[name] = _enum(schema["symbols"])
            elif schema["type"] == "fixed":
                self._converters[name] = self._scalar(schema)
            else:
                self._converters[name] = _or_connect_text(schema, self._record(schema))
        return self._converters[name]

    def _record(self, schema: dict[str, Any]) -> Convert:
        fields = {each["name"]: self.of(each["type"]) for each in schema["fields"]}
        defaults = {
            each["name"]: (self._defaults.of(each["type"]), each["default"])
            for each in schema["fields"]
            if "default" in each
        }

        def convert(given: Any, exact: bool) -> Any:
            if type(given) is not dict:
                raise wrong(given, "an object")
            for name in given:
                if name not in fields:
                    raise SchemaMismatch(f"is not in the schema, which has {', '.join(fields) or 'no fields'}", name)
            converted = {name: _inside(name, fields[name], value, exact) for name, value in given.items()}
            for name in fields.keys() - given.keys():
                if exact or name not in defaults:
                    raise SchemaMismatch("is missing", name)
                of_default, default = defaults[name]
                converted[name] = of_default(default, LENIENT)
            return converted

        return convert

    def _union(self, schema: list[Any]) -> Convert:
        """Return the converter for a union.

        It chooses the first branch that converts back to exactly the given JSON, or else the first that accepts it.

        A string such as "NaN" is a number only if no other type takes it. An object that no branch accepts may be
        ``{BRANCH: value}``.
        """
        types = [(name_of(each), self.of(each)) for each in schema]
        others = [each for each in types if each[0] != "null"]
        for_strings = others if self._of_defaults else sorted(others, key=lambda each: each[0] in ("float", "double"))
        attempts = (LENIENT,) if self._of_defaults else (EXACT, LENIENT)

        by_name = {} if self._of_defaults else {prefix + it[0]: it for it in others for prefix in ("", EXPLICIT)}

        def bare(given: Any, attempts: tuple[bool, ...]) -> Any:
            for is_exact in attempts:
                for name, of_type in for_strings if type(given) is str else others:
                    try:
                        return name, of_type(given, is_exact)
                    except SchemaMismatch:
                        continue
            return None

        def convert(given: Any, exact: bool) -> Any:
            if given is None and len(others) < len(types):
                return "null", None
            if len(others) == 1:  # its own error is more specific
                return others[0][0], others[0][1](given, exact)
            if (key := _only_key(given)) in by_name and (is_explicit(given) or bare(given, attempts) is None):
                name, of_type = by_name[key]
                return name, _inside(key, of_type, given[key], exact)
            if (found := bare(given, (EXACT,) if exact else attempts)) is None:
                raise wrong(given, f"one of {', '.join(name for name, _ in types)}")
            return found

        return convert


def _only_key(given: Any) -> str:
    return str(next(iter(given))) if type(given) is dict and len(given) == 1 else ""


def is_explicit(given: Any) -> bool:
    """Return whether a JSON value has the form ``{"union:BRANCH": value}``."""
    return _only_key(given).startswith(EXPLICIT)


def name_of(schema: Any) -> str:
    """Return the name of a type as a branch of a union."""
    return schema if isinstance(schema, str) else str(schema.get("name", schema["type"]))


def _inside(path: object, convert: Convert, given: Any, exact: bool) -> Any:
    try:
        return convert(given, exact)
    except SchemaMismatch as misfit:
        raise misfit.inside(path) from None


def _array(of_item: Convert) -> Convert:
    def convert(given: Any, exact: bool) -> Any:
        if type(given) is not list:
            raise wrong(given, "a list")
        return [_inside(path, of_item, item, exact) for path, item in enumerate(given)]

    return convert


def _map(of_value: Convert) -> Convert:
    def convert(given: Any, exact: bool) -> Any:
        if type(given) is not dict:
            raise wrong(given, "an object")
        return {name: _inside(name, of_value, value, exact) for name, value in given.items()}

    return convert


def _enum(symbols: list[str]) -> Convert:
    def convert(given: Any, exact: bool) -> Any:
        if given not in symbols:
            raise wrong(given, f"one of {', '.join(symbols)}")
        return given

    return convert
