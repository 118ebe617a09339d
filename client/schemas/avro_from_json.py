"""Writes JSON as records in Avro: the reverse of how ``readable`` shows them."""

import json
from collections.abc import Callable
from decimal import Decimal
from io import BytesIO
from typing import Any

import fastavro
import msgspec

from .avro_scalars import Convert, SchemaMismatch, default_scalar, scalar, wrong

_JSON = msgspec.json.Decoder(float_hook=Decimal)
"""Decimals keep their digits."""


def avro_writer(text: str) -> Callable[[bytes], bytes]:
    """Return the function that writes JSON by a schema. It raises ValueError."""
    named: dict[str, Any] = {}
    schema = fastavro.parse_schema(json.loads(text), named)
    convert = _Types(named).of(schema)

    def write(data: bytes) -> bytes:
        out = BytesIO()
        fastavro.schemaless_writer(out, schema, convert(_JSON.decode(data), False))
        return out.getvalue()

    return write


class _Types:
    """Makes a function for each type of a schema, which converts values for fastavro.

    With ``of_defaults``, they convert the defaults in the schema. These have another form than the JSON of records.
    """

    def __init__(self, named: dict[str, Any], *, of_defaults: bool = False) -> None:
        self._named = named
        self._made: dict[str, Convert] = {}
        self._of_defaults = of_defaults
        self._defaults = self if of_defaults else _Types(named, of_defaults=True)
        self._scalar = default_scalar if of_defaults else scalar

    def of(self, schema: Any) -> Convert:
        """Return the function for a type."""
        if isinstance(schema, list):
            return self._union(schema)
        name = _name_of(schema)
        if name in self._named:
            return lambda given, exact: self._of_name(name)(given, exact)  # made later, since a type may contain itself
        schema = {"type": schema} if isinstance(schema, str) else schema
        if schema["type"] == "array":
            return _array(self.of(schema["items"]))
        return _map(self.of(schema["values"])) if schema["type"] == "map" else self._scalar(schema)

    def _of_name(self, name: str) -> Convert:
        if name not in self._made:
            schema = self._named[name]
            if schema["type"] == "enum":
                self._made[name] = _enum(schema["symbols"])
            else:
                self._made[name] = self._scalar(schema) if schema["type"] == "fixed" else self._record(schema)
        return self._made[name]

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
            made = {name: _inside(name, fields[name], value, exact) for name, value in given.items()}
            for name in fields.keys() - given.keys():
                if exact or name not in defaults:
                    raise SchemaMismatch("is missing", name)
                of_default, default = defaults[name]
                made[name] = of_default(default, False)
            return made

        return convert

    def _union(self, schema: list[Any]) -> Convert:
        """Choose the first type that would be shown as just this JSON, and otherwise the first that takes it."""
        types = [(_name_of(each), self.of(each)) for each in schema]
        others = [each for each in types if each[0] != "null"]
        attempts = (False,) if self._of_defaults else (True, False)

        def convert(given: Any, exact: bool) -> Any:
            if given is None and len(others) < len(types):
                return "null", None
            if len(others) == 1:  # its own error says more
                return others[0][0], others[0][1](given, exact)
            for is_exact in (True,) if exact else attempts:
                for name, of_type in others:
                    try:
                        return name, of_type(given, is_exact)
                    except SchemaMismatch:
                        continue
            raise wrong(given, f"one of {', '.join(name for name, _ in types)}")

        return convert


def _name_of(schema: Any) -> str:
    """Return the name of a type, by which a union finds it."""
    return schema if isinstance(schema, str) else str(schema.get("name", schema["type"]))


def _inside(place: object, convert: Convert, given: Any, exact: bool) -> Any:
    try:
        return convert(given, exact)
    except SchemaMismatch as misfit:
        raise misfit.inside(place) from None


def _array(of_item: Convert) -> Convert:
    def convert(given: Any, exact: bool) -> Any:
        if type(given) is not list:
            raise wrong(given, "a list")
        return [_inside(place, of_item, item, exact) for place, item in enumerate(given)]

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
