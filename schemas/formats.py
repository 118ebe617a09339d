"""The common interface of the schema types (Avro, JSON Schema, Protobuf), whose modules are loaded at first use."""

from importlib import import_module
from typing import Protocol, cast

from .model import Break, Direction, InvalidSchema, SchemaText, StoredSchema

KINDS = ("JSON", "PROTOBUF", "AVRO")
_MODULES = {"AVRO": "avro", "JSON": "json_schema", "PROTOBUF": "protobuf"}


class Format(Protocol):
    """The interface of each schema type's ``schema`` module, such as ``avro.schema``. All raise InvalidSchema."""

    def stored(
        self, text: SchemaText, *, normalize: bool = False, strict: bool = True, is_legacy: bool = False
    ) -> StoredSchema:
        """Return the stored form of a schema. With ``normalize``, it does not depend on the order of its parts.

        Without ``strict``, this accepts some old schemas that today's rules refuse. With ``is_legacy``, it returns
        the normal form that release 0.1.0 has stored, which differs only for Avro.
        """

    def breaks(self, reader: SchemaText, writer: SchemaText, direction: Direction) -> list[Break]:
        """Return the incompatibilities that keep ``reader`` from reading what ``writer`` wrote."""

    def formatted(self, text: SchemaText, form: str) -> str:
        """Return the schema in a ``form`` such as Avro's ``resolved``. An unknown form leaves the text unchanged."""


def format_of(kind: str) -> Format:
    """Return the module that implements "AVRO", "JSON" or "PROTOBUF". Raises InvalidSchema for other kinds."""
    if kind not in _MODULES:
        raise InvalidSchema(f"there are no schemas of the type {kind[:20]!r}, only {', '.join(KINDS)}")
    return cast(Format, import_module(f"{__package__}.{_MODULES[kind]}.schema"))
