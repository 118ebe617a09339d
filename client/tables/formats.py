"""Decodes keys and values with their types: by a registry schema, by an embedded one, or by headers, or as JSON."""

from collections.abc import Callable, Collection, Sequence
from functools import lru_cache
from typing import Any

import msgspec
from msgspec.structs import replace

from ottla.common.extras import needs_extra
from ottla.log.batch.batch_format import Header
from ottla.protocol.schemas import MAGIC, PREFIX_SIZE, id_in

from ..capture.number_types import TYPES, number_type, parse_types
from ..capture.table_headers import BLOBS, NULLS, TABLE, header, parse_names, parse_table
from ..errors import ConfigError
from ..records import RecordColumns
from ..schemas.codec import KnownSchema, may_have_schemas, read_message_indexes
from . import field_types as types
from .connect_format import may_be_wrapped, may_have_placeholders, without_placeholders, wrapped_format
from .database_format import database_format, is_change_event, postgres_column
from .field_types import FieldType
from .parsing import parser
from .value_format import NOTES, ValueFormat
from .values import parse_json

SchemaById = Callable[[int], KnownSchema | None]
Row = dict[Any, Any]
DESCRIBING_HEADERS = frozenset((TABLE, NULLS, BLOBS, TYPES))
VALUE = "value"
"""The field of a value that has no fields."""
_AS_TEXT = frozenset((*types.TIMESTAMPS, *types.FLOATS, "date", "time", "uuid", "decimal"))
_FLATTENED = ValueFormat(types.NULL, parse_json)


def _may_have_envelopes(values: Sequence[bytes | None]) -> bool:
    return may_be_wrapped(next(filter(None, reversed(values)), b""))


def one_of_each_schema(records: RecordColumns[bytes, bytes]) -> set[int]:
    """Return the offsets of a sample that has one record for each distinct schema or type-declaring header."""
    if not any(records.headers) and not may_have_schemas(records.values):
        wrapped = zip(records.offsets, records.values, strict=True) if _may_have_envelopes(records.values) else ()
        return set({data.partition(b'"payload"')[0]: offset for offset, data in wrapped if data}.values())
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
        if not data:
            raise ValueError("it is empty")
        if (typed := self.typed(data, headers)) is not None:
            found, declared = typed[0], typed[1].declared
            if type(found) is dict and declared.kind in ("struct", "null"):
                return found, declared
            return {VALUE: found}, row_type(declared)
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

    def typed(self, data: bytes, headers: tuple[Header, ...]) -> tuple[Any, ValueFormat, bytes] | None:
        """Decode data that is not empty. Returns its value, its format, and its bytes without the schema or its id.

        Returns None for what has no schema, unless it has a placeholder of Debezium. Raises ValueError.
        """
        if data[0] == MAGIC:
            form, content = self.framed_format(data)
            value = _decoded(form, content, data)
            if form.connect is None or not (form.has_lists or may_have_placeholders(content)):
                return value, form, content
        elif not (may_be_wrapped(data) or may_have_placeholders(data)) or header(headers, TABLE) is not None:
            return None
        else:
            form, content = wrapped_format(data) or (_FLATTENED, data)
            value = form.decode(content)
        if (form.connect is not None or form is _FLATTENED) and type(value) is dict:
            without_placeholders(value)
        if form is _FLATTENED and not (type(value) is dict and NOTES in value):
            return None
        return value, form, content

    def framed(self, data: bytes) -> tuple[Any, FieldType]:
        """Decode data in the schema registry's wire format. Returns it with its declared type. Raises ValueError."""
        form, content = self.framed_format(data)
        return _decoded(form, content, data), form.declared

    def framed_format(self, data: bytes) -> tuple[ValueFormat, bytes]:
        """Return the format of data in the registry's wire format, and the bytes that it decodes. Raises ValueError."""
        if (form := self._formats.get(data[:PREFIX_SIZE])) is not None:
            return form, data[PREFIX_SIZE:]
        schema = self._schema_of(data)
        try:
            if schema.kind == "PROTOBUF":
                indexes, start = read_message_indexes(data, PREFIX_SIZE)
                return schema_format(schema, indexes), data[start:]
            form = self._formats[data[:PREFIX_SIZE]] = schema_format(schema)
        except ConfigError:  # a library is missing, so on_error must not skip the record
            raise
        except Exception as error:
            raise _misfit(data, error) from error
        return form, data[PREFIX_SIZE:]

    def plain_json(self, values: list[bytes | None]) -> list[bytes | None] | None:
        """Return the values without their schema ids, if their JSON Schemas declare only types that JSON has."""
        if not may_have_schemas(values):
            return values
        try:
            for data in {data[:PREFIX_SIZE]: data for data in values if data is not None}.values():
                if (form := self.framed_format(data)[0]).decode is not parse_json or form.declared.kind != "struct":
                    return None
        except ValueError:
            return None
        return [data and data[PREFIX_SIZE:] for data in values]

    def _schema_of(self, data: bytes) -> KnownSchema:
        if (schema_id := id_in(data)) is None:
            raise ValueError("it has no schema id")
        if (schema := self._schema(schema_id)) is None:
            raise ValueError(f"its schema {schema_id} is not in the registry")
        return schema


def _decoded(form: ValueFormat, content: bytes, data: bytes) -> Any:
    try:
        return form.decode(content)
    except Exception as error:  # the libraries raise anything for foreign bytes
        raise _misfit(data, error) from error


def _misfit(data: bytes, error: Exception) -> ValueError:
    return ValueError(f"it does not fit its schema {id_in(data)}: {str(error) or type(error).__name__}")


@lru_cache(maxsize=1024)
def _described(headers: tuple[Header, ...], as_text: frozenset[str]) -> Callable[[bytes], tuple[Any, FieldType]] | None:
    """Return a JSON decoder that applies the types declared in ``headers``, or None without any. Raises ValueError."""
    if not headers:
        return None
    try:
        table = None if (described := header(headers, TABLE)) is None else parse_table(described)
        nulls, blobs = (parse_names(header(headers, name) or b"[]") for name in (NULLS, BLOBS))
        numbers = parse_types(header(headers, TYPES) or b"{}")
    except (ValueError, msgspec.MsgspecError) as error:
        raise ValueError(f"a header that describes its table is invalid: {error}") from None
    declared, form = database_format(table, nulls, blobs, as_text)
    if table is None:
        declared = _declared_type({name: kind for name, kind in numbers.items() if name not in as_text})
        parse = parser(declared, coerces=False) or (lambda row: row)
        return lambda data: (form(row) if type(row := parse(parse_json(data))) is dict else row, declared)

    def decode(data: bytes) -> tuple[Any, FieldType]:
        row = parse_json(data)
        return (row, types.NULL) if type(row) is not dict or is_change_event(row, table) else (form(row), declared)

    return decode


def _declared_type(declared: Any, depth: int = 0, *, has_floats: bool = True) -> FieldType:
    """Convert a decoded ``ottla.types`` header, or a part of it, to a type. ``types.NULL`` means: infer the type."""
    match declared if depth < types.DEPTH_MAX else None:
        case dict():
            fields = {name: _declared_type(inner, depth + 1, has_floats=has_floats) for name, inner in declared.items()}
            kind = replace(types.struct_of(fields, is_open=True), takes_text=True)
            return kind if set(fields.values()) - {types.NULL} else types.NULL
        case [inner]:
            item = _declared_type(inner, depth + 1, has_floats=has_floats)
            return item if item.kind == "null" else types.list_of(item)
        case ["string", inner]:  # a map of floats must stay a struct, as it is in the records without the header
            item = _declared_type(inner, depth + 1, has_floats=False)
            return item if item.kind == "null" else types.map_of(types.STRING, item)
    if (number := number_type(declared)) is not None and number.kind == "decimal":
        return replace(types.decimal_of(*number.size) if number.size else types.OPEN_DECIMAL, takes_text=True)
    if number is None and isinstance(declared, str):  # as ``json_records`` declares the type of a field for transforms
        kind = postgres_column(declared)[0]
        return kind if kind.kind in _AS_TEXT else types.NULL
    return types.FLOAT64 if number and has_floats else types.NULL
