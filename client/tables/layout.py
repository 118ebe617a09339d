"""The columns of a table, and their inference from records."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Literal

import msgspec
import pyarrow as pa
from msgspec.structs import replace

from ..records import RecordColumns
from . import field_types as types
from .arrow_types import arrow_type
from .field_types import FieldType
from .formats import VALUE, FormatDecoder, Row, SchemaById, row_type

RECORD_COLUMNS = ("_partition", "_offset", "_timestamp", "_key", "_headers", "_deleted", "_rest")
"""The columns that every table has after those of the fields."""
FIELD_KEY = b"ottla.field"
"""The key of a column's metadata that has the name of its field, if the column has another name."""
COLUMNS_MAX = 2000
"""The number of fields that get a column. Further ones go into ``_rest``."""

ValueKind = Literal["fields", "text", "bytes"]
KeyKind = Literal["schema", "text", "bytes", "int"]


class TableColumn(msgspec.Struct, frozen=True, omit_defaults=True):
    """A column, and the record field that it stores. The Arrow schema omits it while its type is still null."""

    name: str
    field: str
    type: FieldType
    is_given: bool = False
    """Whether the user has given its type, so that text is parsed for it."""


class TableLayout(msgspec.Struct, frozen=True):
    """How records become rows. Sinks store it as JSON."""

    columns: tuple[TableColumn, ...] = ()
    values: ValueKind = "fields"
    """Whether a value has fields, or is one column ``value``."""
    keys: KeyKind = "text"
    key_type: FieldType = types.STRING
    header_type: FieldType = types.STRING
    reads_types: bool = False
    """Whether the header ``ottla.types`` applies. It does not in Parquet sinks begun by 0.2.0: strings stay strings."""

    def schema(self, form: str = "extension") -> pa.Schema:
        """Return the Arrow schema: the value columns, then RECORD_COLUMNS. ``form`` is passed to ``arrow_type``."""
        fields = [
            pa.field(
                each.name,
                arrow_type(each.type, form),
                metadata={FIELD_KEY: each.field} if each.name != each.field else None,
            )
            for each in self.columns
            if each.type.kind != "null"
        ]
        headers = pa.list_(pa.struct([("key", pa.string()), ("value", arrow_type(self.header_type))]))
        kinds = pa.int32(), pa.int64(), pa.timestamp("ms", "UTC"), arrow_type(self.key_type, form), headers, pa.bool_()
        return pa.schema([*fields, *zip(RECORD_COLUMNS, (*kinds, arrow_type(types.JSON, form)), strict=True)])

    def with_fields(self, fields: Mapping[str, FieldType], given: Collection[str] = ()) -> "TableLayout":
        """Return the layout with further columns for these fields. A name that is taken gets underscores as a suffix.

        Names are compared without case, as DuckDB does.
        """
        columns, known = list(self.columns), {each.field for each in self.columns}
        taken = {"", *RECORD_COLUMNS, *(each.name.lower() for each in self.columns)}
        for field, kind in fields.items():
            if field in known or not types.is_name(field) or len(columns) >= COLUMNS_MAX:
                continue
            name = free_name(field, field, taken, fields)
            taken.add(name.lower())
            columns.append(TableColumn(name, field, kind, field in given))
        return replace(self, columns=tuple(columns))


def free_name(name: str, field: str, taken: Collection[str], fields: Collection[str]) -> str:
    """Append underscores to ``name`` until it is not ``taken`` (in lower case), nor the name of another field."""
    while name.lower() in taken or (name != field and name in fields):
        name += "_"
    return name


def numbers_as_text(fields: Iterable[tuple[str, FieldType]]) -> Iterator[str]:
    """Yield the dotted paths of the fields that became JSON text because no numeric type holds all their values."""
    for name, kind in fields:
        if kind.has_numbers_as_text:
            yield name
        yield from (f"{name}.{inner}" for inner in numbers_as_text(kind.fields))


def text_fields(given: Mapping[str, FieldType]) -> list[str]:
    """Return the fields whose user-given type is string or JSON. They stay text, whatever a record header declares."""
    return [name for name, kind in given.items() if kind.kind in ("string", "json")]


def _is_text(contents: Iterable[bytes | None]) -> bool:
    data = b"\n".join(filter(None, contents))
    try:
        return b"\0" not in data and (data.isascii() or bool(data.decode()))
    except UnicodeDecodeError:
        return False


class LayoutInference:
    """Infers a table's columns and their types from the records that it observes, without keeping the records.

    ``given`` has the types that the user has given; with ``is_complete`` there are no other fields. ``values`` and
    ``keys`` are inferred if they are None: values are split into fields if at least half of them are JSON objects or
    have a schema, and keys are decoded if ``key_schema`` has a schema for all.
    """

    def __init__(
        self,
        schema: SchemaById,
        given: Mapping[str, FieldType] | None = None,
        *,
        is_complete: bool = False,
        values: ValueKind | None = None,
        keys: KeyKind | None = None,
        key_schema: SchemaById | None = None,
    ) -> None:
        self._given, self._is_complete, self._values, self._keys = dict(given or {}), is_complete, values, keys
        if values is None and self._given.keys() - {VALUE}:
            self._values = "fields"
        self._decoder = FormatDecoder(schema, text_fields(self._given))
        self._key_decoder = FormatDecoder(key_schema or schema)
        self._fields: dict[str, FieldType] = {}
        self._key_type: FieldType | None = types.NULL  # None after a key without a schema
        self._with_fields = self._without_fields = 0
        self._are_text = {"values": True, "keys": True, "headers": True}

    @property
    def has_values(self) -> bool:
        return self._with_fields + self._without_fields > 0

    def unseen_fields(self) -> list[str]:
        """Return the fields with a given type that no observed record has, unless no fields were observed at all."""
        return [name for name in self._given if name not in self._fields] if self._fields else []

    def declare(self, declared: FieldType) -> None:
        """Add the fields of a declared schema to the layout, so that a table without records has columns too."""
        self._add([], row_type(declared))

    def observe(self, records: RecordColumns[bytes, bytes]) -> None:
        """Update the inferred types with these records, whose registry schemas must have been fetched."""
        headers = (value for each in set(records.headers) for _, value in each)
        for name, contents in (("values", records.values), ("keys", records.keys), ("headers", headers)):
            self._are_text[name] = self._are_text[name] and _is_text(contents)
        if self._keys in (None, "schema") and self._key_type is not None:
            self._observe_keys(records.keys)
        if self._values not in (None, "fields"):
            return
        rows: defaultdict[FieldType, list[Row]] = defaultdict(list)
        for data, each in zip(records.values, records.headers, strict=True):
            if data is None:
                continue
            try:
                row, declared = self._decoder.row(data, each)
            except ValueError:
                self._without_fields += 1
            else:
                rows[declared].append(row)
        for declared, found in rows.items():
            self._with_fields += len(found)
            self._add(found, declared)

    def _add(self, rows: list[Row], declared: FieldType) -> None:
        for name, kind in ({} if self._is_complete else types.observed_fields(rows, declared)).items():
            if name in self._fields or len(self._fields) < COLUMNS_MAX:
                self._fields[name] = types.merged(self._fields.get(name, types.NULL), kind)

    def _observe_keys(self, keys: list[bytes | None]) -> None:
        found: defaultdict[FieldType, list[Any]] = defaultdict(list)
        for key in dict.fromkeys(keys).keys() - {None}:
            assert key is not None
            with suppress(ValueError):
                value, declared = self._key_decoder.framed(key)
                found[declared].append(value)
                continue
            if self._keys is None:
                self._key_type = None
                return
        for declared, values in found.items():
            self._key_type = types.merged(self._key_type or types.NULL, types.observed(values, declared))

    def layout(self, *, has_seen_all: bool = False) -> TableLayout:
        def finalized(kind: FieldType) -> FieldType:
            return types.finalized(kind, is_complete=has_seen_all)

        values = self._values or ("fields" if self._with_fields >= self._without_fields else self._plain("values"))
        fields = {name: finalized(kind) for name, kind in self._fields.items()} | self._given
        if values != "fields":
            fields = {VALUE: self._given.get(VALUE, _PLAIN_TYPES[values])}
        key_type = finalized(self._key_type or types.NULL)
        keys = self._keys or ("schema" if key_type.kind != "null" else self._plain("keys"))
        key_type = _PLAIN_TYPES.get(keys) or (types.JSON if key_type.kind == "null" else key_type)
        layout = TableLayout((), values, keys, key_type, _PLAIN_TYPES[self._plain("headers")], reads_types=True)
        return layout.with_fields(fields, self._given)

    def _plain(self, what: str) -> Literal["text", "bytes"]:
        return "text" if self._are_text[what] else "bytes"


_PLAIN_TYPES = {"text": types.STRING, "bytes": types.BINARY, "int": types.INT64}
