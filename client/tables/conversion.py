"""Turns the records of a partition into an Arrow record batch. Each record becomes one row or one error.

The general path decodes each value to Python, and fits each field into its column. What does not fit goes as JSON into
``_rest``, as the whole top-level field, so that the columns and ``_rest`` together have all that the record has.

The fast path is for JSON objects. It gives the joined values to pyarrow's JSON reader, and must have the same result
as the general path. That reader ignores the bounds of records, so msgspec first checks that each value is one
object. The reader also rounds large integers in a column of floats, so a batch with a float of at least 2**53 takes the
general path. So does a batch that the reader refuses, for example because of an unknown field.
"""

from collections import defaultdict, deque
from collections.abc import Sequence
from contextlib import suppress
from itertools import repeat
from typing import Any, NamedTuple

import msgspec
import pyarrow as pa
import pyarrow.json

from ottla.common.reasons import ErrorInfo, Reason

from ..records import RecordColumns, filter_records
from ..serializers import UndecodableRecord
from .arrow_types import arrow_type
from .cells import column_of, has_large_number, variants_of
from .connect_format import may_be_wrapped, may_have_placeholders
from .field_types import FieldType
from .formats import DESCRIBING_HEADERS, VALUE, FormatDecoder, Row, SchemaById
from .layout import RECORD_COLUMNS, TableColumn, TableLayout, text_fields
from .parsing import given_parser, with_parsed
from .value_format import NOTES, UNCHANGED
from .values import json_text

JSON_CHUNK_RECORDS = 4096
"""How many records are parsed at once. Buffers for this many are reused; those for a whole batch cause page faults."""
_READ_BY_ARROW = frozenset(("null", "bool", "int32", "int64", "float64", "string", "struct", "list"))
Rest = defaultdict[int, dict[str, Any]]
"""The entries of ``_rest``, by the index of the row."""


class _AnyObject(msgspec.Struct, gc=False):
    pass


_check_object = msgspec.json.Decoder(_AnyObject).decode


class ConvertedBatch(NamedTuple):
    """The result of a conversion: the rows in the order of their records, and an error for each undecodable record."""

    rows: pa.RecordBatch
    errors: list[UndecodableRecord]
    unfit: dict[int, list[str]]
    """The names in ``_rest``, by the offset of each row that has any."""


class RowConverter:
    """Converts records to Arrow rows with the columns of ``layout``. ``schema_by_id`` must know the records' schemas.

    ``selected`` names the columns that are wanted, in their order; None means all. ``form`` is that of ``arrow_type``.
    """

    def __init__(
        self,
        layout: TableLayout,
        schema_by_id: SchemaById,
        selected: Sequence[str] | None = None,
        form: str = "extension",
    ) -> None:
        whole = layout.schema(form)
        self.schema = whole if selected is None else pa.schema(map(whole.field, selected))
        self._layout, self._form = layout, form
        self._wanted = frozenset(self.schema.names)
        self._has_rest = "_rest" in self._wanted
        self._columns = [each for each in layout.columns if self._has_rest or each.name in self._wanted]
        self.field_columns = {it.name: whole.field(it.name).type for it in layout.columns if it.name in self._wanted}
        self._fields = frozenset(each.field for each in layout.columns if each.type.kind != "null")
        self._types = [column.type for column in self._columns]
        self._by_field: dict[str, list[TableColumn]] = {}  # in a folder, a field has several after a change of type
        for column in self._columns:
            self._by_field.setdefault(column.field, []).append(column)
        given = {each.field: each.type for each in layout.columns if each.is_given}
        self._decoder = FormatDecoder(schema_by_id, text_fields(given), reads_types=layout.reads_types)
        self._parsers = {name: parse for name, kind in given.items() if (parse := given_parser(kind))}
        self._json_options = self._reader_options()

    def _reader_options(self) -> pyarrow.json.ParseOptions | None:
        """Return the options for pyarrow's JSON reader (the fast path), or None if it cannot read this layout."""
        if self._layout.values != "fields" or not all(_is_read_by_arrow(each.type) for each in self._columns):
            return None
        if len(self._by_field) < len(self._columns):
            return None
        is_flat = not any(each.type.fields for each in self._columns)
        return pyarrow.json.ParseOptions(
            explicit_schema=pa.schema((each.field, arrow_type(each.type, keeps_nulls=True)) for each in self._columns),
            unexpected_field_behavior="ignore" if is_flat and not self._has_rest else "error",
        )

    def convert(self, records: RecordColumns[bytes, bytes]) -> ConvertedBatch:
        errors: list[UndecodableRecord] = []
        rest: Rest = defaultdict(dict)
        arrays = self._read_json(records)
        if arrays is None:
            rows = self._rows(records, errors)
            if errors:
                failed = {each.offset for each in errors}
                records = filter_records(records, [offset not in failed for offset in records.offsets])
            arrays = self._field_arrays(rows, rest)
        arrays |= self._record_arrays(records, rest)
        rows_batch = pa.RecordBatch.from_arrays([arrays[name] for name in self.schema.names], schema=self.schema)
        return ConvertedBatch(rows_batch, errors, {records.offsets[index]: list(rest[index]) for index in sorted(rest)})

    # --- the fast path ------------------------------------------------------------------------------------------------

    def _read_json(self, records: RecordColumns[bytes, bytes]) -> dict[str, pa.Array] | None:
        if self._json_options is None or not self._columns or not records.values:
            return None
        if any(records.headers) and any(
            name in DESCRIBING_HEADERS for each in set(records.headers) for name, _ in each
        ):
            return None
        if (values := self._decoder.plain_json(records.values)) is None:
            return None
        chunks = (values[start : start + JSON_CHUNK_RECORDS] for start in range(0, len(values), JSON_CHUNK_RECORDS))
        try:
            table = pa.concat_tables(_parse_objects(chunk, self._json_options) for chunk in chunks)
            arrays = [_joined(each) for each in table.columns]
            for array in arrays:
                array.validate(full=True)
        except msgspec.MsgspecError, pa.ArrowException, ValueError, RecursionError:
            return None
        if table.num_rows != len(values) or any(map(_may_be_rounded, arrays, self._types)):
            return None
        return {
            column.name: array.cast(arrow_type(column.type))  # without the nested fields that had only nulls
            for column, array in zip(self._columns, arrays, strict=True)
        }

    # --- the general path ---------------------------------------------------------------------------------------------

    def _rows(self, records: RecordColumns[bytes, bytes], errors: list[UndecodableRecord]) -> list[Row]:
        rows: list[Row] = []
        kind, decode, parsers = self._layout.values, self._decoder.row, self._parsers
        for offset, data, headers in zip(records.offsets, records.values, records.headers, strict=True):
            try:
                if data is None:
                    row = {}
                elif kind == "fields":
                    row = decode(data, headers)[0]
                else:
                    row = {VALUE: _text_or_bytes(data) if kind == "text" else data}
            except ValueError as error:
                errors.append(_undecodable(records, offset, error))
            else:
                rows.append(with_parsed(row, parsers) if parsers else row)
        return rows

    def _field_arrays(self, rows: list[Row], rest: Rest) -> dict[str, pa.Array]:
        arrays: dict[str, pa.Array] = {}
        for field, columns in self._by_field.items():
            if field in self._fields:
                values = list(map(dict.get, rows, repeat(field)))
                variants, unfit = variants_of(values, [column.type for column in columns], self._form)
                arrays.update(zip((column.name for column in columns), variants, strict=True))
                for index in unfit:
                    rest[index][columns[0].name] = values[index]
        known = self._fields
        for index, row in enumerate(rows):
            if not known.issuperset(row):
                self._add_unknown(row, index, rest)
        return arrays

    def _add_unknown(self, row: Row, index: int, rest: Rest) -> None:
        """Add the row's fields that have no column to ``_rest``. A name that is taken gets underscores as a suffix."""
        for name, note in row.pop(NOTES, {}).items():
            if self._has_rest or name != UNCHANGED or any(each.field in note for each in self._columns):
                rest[index][name] = note
        for field, value in row.items() if self._has_rest else ():
            if value is not None and field not in self._fields:
                name = field
                while name in RECORD_COLUMNS or name in self._wanted or name in rest[index]:
                    name += "_"
                rest[index][name] = value

    # --- the columns of every record ----------------------------------------------------------------------------------

    def _record_arrays(self, records: RecordColumns[bytes, bytes], rest: Rest) -> dict[str, pa.Array]:
        count, times = len(records.offsets), records.timestamps_ms
        arrays = {
            "_partition": pa.repeat(pa.scalar(records.partition, pa.int32()), count),
            "_offset": pa.array(records.offsets, pa.int64()),
            "_timestamp": pa.array(  # -1 is Kafka's mark for a record without one
                [None if each == -1 else each for each in times] if -1 in times else times, pa.timestamp("ms", "UTC")
            ),
            "_deleted": pa.repeat(False, count)
            if all(records.values)
            else pa.array([each is None for each in records.values], pa.bool_()),
        }
        if "_key" in self._wanted:
            arrays["_key"] = self._keys(records.keys, rest)
        if "_headers" in self._wanted:
            arrays["_headers"] = self._headers(records, rest)
        if self._has_rest:
            texts = [json_text(rest[index]) if index in rest else None for index in range(count)] if rest else None
            array = pa.nulls(count, pa.string()) if texts is None else pa.array(texts, pa.string())
            arrays["_rest"] = array.view(self.schema.field("_rest").type)
        return arrays

    def _keys(self, keys: list[bytes | None], rest: Rest) -> pa.Array:
        kind, key_type = self._layout.keys, self._layout.key_type
        if kind in ("text", "bytes"):
            with suppress(pa.ArrowInvalid):
                return pa.array(keys, pa.binary()).cast(arrow_type(key_type))
        values: list[Any] = []
        for index, key in enumerate(keys):
            try:
                values.append(None if key is None else self._key(key))
            except ValueError:
                values.append(None)
                rest[index]["_key"] = key
        array, unfit = column_of(values, key_type, self._form)
        for index in unfit:
            rest[index]["_key"] = values[index]
        return array

    def _key(self, key: bytes) -> Any:
        if self._layout.keys == "schema":
            return self._decoder.framed(key)[0]
        if self._layout.keys == "text":
            return key.decode()
        if len(key) not in (4, 8):
            raise ValueError("it is no integer")
        return int.from_bytes(key, signed=True)

    def _headers(self, records: RecordColumns[bytes, bytes], rest: Rest) -> pa.Array:
        kind = self.schema.field("_headers").type
        if not any(records.headers):
            bounds = pa.repeat(pa.scalar(0, pa.int32()), len(records.headers) + 1)
            return pa.ListArray.from_arrays(bounds, pa.array([], kind.value_type))
        with suppress(pa.ArrowInvalid):
            return pa.array(records.headers, kind)
        cells: list[Any] = []
        for index, headers in enumerate(records.headers):
            values = [None if value is None else _text_or_bytes(value) for _, value in headers]
            cells.append(
                [
                    (name, None if type(value) is bytes else value)
                    for (name, _), value in zip(headers, values, strict=True)
                ]
            )
            if bytes in map(type, values):
                rest[index]["_headers"] = [{"key": name, "value": value} for name, value in headers]
        return pa.array(cells, kind)


def _is_read_by_arrow(kind: FieldType) -> bool:
    if kind.field is not None or (kind.kind == "list" and kind.item.kind == "null"):
        return False
    return kind.kind in _READ_BY_ARROW and all(_is_read_by_arrow(each) for _, each in kind.fields)


def _parse_objects(values: list[Any], options: pyarrow.json.ParseOptions) -> pa.Table:
    if not all(values):
        values = [b"{}" if each is None else each for each in values]
    deque(map(_check_object, values), maxlen=0)
    data = b"\n".join([*values, b""])
    if not data.isascii():
        data.decode()
    if may_be_wrapped(data) or may_have_placeholders(data):
        raise ValueError("only the general path decodes them")
    reading = pyarrow.json.ReadOptions(use_threads=False, block_size=len(data) + 1)
    return pyarrow.json.read_json(pa.BufferReader(data), reading, options)


def _joined(column: pa.ChunkedArray) -> pa.Array:
    return column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()


def _may_be_rounded(array: pa.Array, kind: FieldType) -> bool:
    if kind.kind == "struct":
        return any(_may_be_rounded(array.field(index), inner) for index, (_, inner) in enumerate(kind.fields))
    if kind.kind == "list":
        return _may_be_rounded(array.values, kind.item)
    return (kind.kind == "float64" or kind.must_fit_float) and has_large_number(array)


def _text_or_bytes(data: bytes) -> str | bytes:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


def _undecodable(records: RecordColumns[bytes, bytes], offset: int, reason: ValueError) -> UndecodableRecord:
    error = UndecodableRecord(records.topic, records.partition, offset, "value", reason)
    error.__cause__ = reason
    error.hint = 'Give on_error="skip" to leave such records out, or value=str to read all values as text.'
    error.info = ErrorInfo(Reason.UNDECODABLE_ROW)
    return error
