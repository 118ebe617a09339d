"""Decodes keys and values for tables: plain JSON, data with a registry schema, and captured database rows."""

from collections.abc import Callable, Collection, Sequence
from functools import lru_cache
from typing import Any

import msgspec

from ottla.common.extras import needs_extra
from ottla.log.batch.batch_format import Header
from ottla.protocol.schemas import MAGIC, PREFIX_SIZE, id_in

from ..capture.number_types import TYPES, parse_types
from ..capture.table_headers import BLOBS, NULLS, TABLE, header, parse_names, parse_table
from ..errors import ConfigError
from ..records import RecordColumns
from ..schemas.codec import KnownSchema, read_message_indexes
from . import field_types as types
from .cells import parser
from .database_format import database_format, is_change_event
from .field_types import FieldType
from .number_header import declared_type
from .value_format import ValueFormat
from .values import parse_json

SchemaById = Callable[[int], KnownSchema | None]
Row = dict[Any, Any]
DESCRIBING_HEADERS = frozenset((TABLE, NULLS, BLOBS, TYPES))
VALUE = "value"
"""The field of a value that has no fields."""


def _may_have_schemas(contents: Sequence[bytes | None]) -> bool:
    """Return whether any key or value begins with the magic byte that precedes a schema id.

    That byte is zero, so such data sorts first, and ``min`` finds it without a loop in Python.
    """
    return min(filter(None, contents), default=b"{")[0] == MAGIC


def schema_ids(contents: Sequence[bytes | None]) -> set[int]:
    """Return the schema ids with which these keys or values seem to begin. Other binary data may yield false ids."""
    if not _may_have_schemas(contents):
        return set()
    found = {data[1:PREFIX_SIZE] for data in contents if data and data[0] == MAGIC and len(data) >= PREFIX_SIZE}
    return {number for each in found if 0 < (number := int.from_bytes(each)) < 1 << 31}


def one_of_each_schema(records: RecordColumns[bytes, bytes]) -> set[int]:
    """Return the offsets of a sample that has one record for each distinct schema id or type-declaring header."""
    if not any(records.headers) and not _may_have_schemas(records.values):
        return set()
    described = {headers: (header(headers, TABLE), header(headers, TYPES)) for headers in set(records.headers)}
    offsets = {
        data[:PREFIX_SIZE] if data[0] == MAGIC else described[headers]: offset
        for offset, data, headers in zip(records.offsets, records.values, records.headers, strict=True)
        if data and (headers or data[0] == MAGIC)
    }
    return set(offsets.values())


@lru_cache(maxsize=1024)
def schema_format(schema: KnownSchema, message_indexes: tuple[int, ...] = (0,)) -> ValueFormat:
    """Return the field type and the decoder for a registry schema. Its format's library is imported on demand."""
    if schema.kind == "AVRO":
        with needs_extra("avro"):
            from .avro_format import avro_format

        return avro_format(schema.text)
    if schema.kind == "PROTOBUF":
        with needs_extra("protobuf"):
            from ..schemas.protobuf_json import message_class
            from .protobuf_format import protobuf_format

        return protobuf_format(message_class(schema, message_indexes))
    from .json_schema_format import json_schema_format

    return json_schema_format(schema)


@lru_cache(maxsize=1024)
def row_type(declared: FieldType) -> FieldType:
    """Return a struct or null type unchanged, and wrap any other type in a struct with the one field ``value``."""
    return declared if declared.kind in ("struct", "null") else types.struct_of({VALUE: declared})


class FormatDecoder:
    """Decodes keys and values to Python values. ``schema`` looks up a cached registry schema by its id.

    The fields ``as_text`` stay text whatever a header declares. ``reads_types`` enables the header ``ottla.types``.
    """

    def __init__(self, schema: SchemaById, as_text: Collection[str] = (), *, reads_types: bool = True) -> None:
        self._describing = DESCRIBING_HEADERS if reads_types else DESCRIBING_HEADERS - {TYPES}
        self._schema = schema
        self._as_text = frozenset(as_text)
        self._formats: dict[bytes, ValueFormat] = {}  # by prefix, for the schemas that have one format

    def row(self, data: bytes, headers: tuple[Header, ...]) -> tuple[Row, FieldType]:
        """Decode a value into a dict of fields. Also returns its declared struct type, or NULL. Raises ValueError."""
        if data and data[0] == MAGIC:
            found, declared = self.framed(data)
            if type(found) is dict and declared.kind in ("struct", "null"):
                return found, declared
            return {VALUE: found}, row_type(declared)
        if not data:
            raise ValueError("it is empty")
        form = (
            _described(tuple(each for each in headers if each[0] in self._describing), self._as_text)
            if headers
            else None
        )
        try:
            found, declared = (parse_json(data), types.NULL) if form is None else form(data)
        except ValueError as error:
            raise ValueError(f"it is not JSON: {error}") from None
        if type(found) is not dict:
            raise ValueError("it is JSON, but no object")
        return found, declared

    def framed(self, data: bytes) -> tuple[Any, FieldType]:
        """Decode data in the schema registry's wire format. Returns it with its declared type. Raises ValueError."""
        prefix = data[:PREFIX_SIZE]
        form = self._formats.get(prefix)
        schema = None if form else self._schema_of(data)
        try:
            start = PREFIX_SIZE
            if schema is not None and schema.kind == "PROTOBUF":
                indexes, start = read_message_indexes(data, PREFIX_SIZE)
                form = schema_format(schema, indexes)
            elif schema is not None:
                form = self._formats[prefix] = schema_format(schema)
            assert form is not None
            return form.decode(data[start:]), form.declared
        except ConfigError:  # a library is missing, so on_error must not skip the record
            raise
        except Exception as error:  # the libraries raise anything for foreign bytes
            reason = str(error) or type(error).__name__
            raise ValueError(f"it does not fit its schema {id_in(data)}: {reason}") from error

    def _schema_of(self, data: bytes) -> KnownSchema:
        if (schema_id := id_in(data)) is None:
            raise ValueError("it has no schema id")
        if (schema := self._schema(schema_id)) is None:
            raise ValueError(f"its schema {schema_id} is not in the registry")
        return schema


@lru_cache(maxsize=1024)
def _described(headers: tuple[Header, ...], as_text: frozenset[str]) -> Callable[[bytes], tuple[Any, FieldType]] | None:
    """Return a JSON decoder that applies the types declared in ``headers``, or None without any. Raises ValueError."""
    if not headers:
        return None
    try:
        if all(name == TYPES for name, _ in headers):
            return _with_numbers(header(headers, TYPES) or b"{}", as_text)
        table = None if (described := header(headers, TABLE)) is None else parse_table(described)
        nulls, blobs = (parse_names(header(headers, name) or b"[]") for name in (NULLS, BLOBS))
    except (ValueError, msgspec.MsgspecError) as error:
        raise ValueError(f"a header that describes its table is invalid: {error}") from None
    declared, form = database_format(table, nulls, blobs, as_text)

    def decode(data: bytes) -> tuple[Any, FieldType]:
        row = parse_json(data)
        return (row, types.NULL) if type(row) is not dict or is_change_event(row, table) else (form(row), declared)

    return decode


def _with_numbers(described: bytes, as_text: frozenset[str]) -> Callable[[bytes], tuple[Any, FieldType]]:
    declared = declared_type({name: kind for name, kind in parse_types(described).items() if name not in as_text})
    parse = parser(declared, coerces=False) or (lambda row: row)
    return lambda data: (parse(parse_json(data)), declared)
