"""Unwraps Debezium's change events into rows, for tables and for all sinks with ``format = "debezium"``.

The result has the format of ``postgres-source``'s rows, except that a key is always a JSON object. A deletion becomes
a tombstone. Consecutive events nearly always have the same headers and schemas, so what follows from these, such as
the encoding of each column, is worked out once.
"""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from types import MappingProxyType
from typing import Any, NamedTuple

import msgspec

from ottla.log.batch.batch_format import Header

from ..records import RecordColumns, filter_records
from .connect_types import (
    DECIMALS,
    FREE_NUMBERS,
    UNAVAILABLE,
    VERBATIM,
    ColumnEncoding,
    Decimals,
    Undetermined,
    column_encoding,
    column_types,
    declared_encoding,
    embedded_columns,
    embedded_encodings,
    filled_header,
    row_value,
)
from .number_types import TYPES, JsonFraction
from .table_headers import (
    KEY,
    NULLS,
    TABLE,
    TRUNCATE,
    TRUNCATE_KEY,
    TableHeader,
    header,
    parse_names,
    parse_table,
    with_placeholders,
)

Columns = RecordColumns[bytes, bytes]
Headers = tuple[Header, ...]
KEY_SCHEMA, VALUE_SCHEMA = "ottla.key-schema", "ottla.value-schema"
"""The headers with the Connect schemas of an event that was converted to JSON by its registry schema."""
NULL = msgspec.Raw(b"null")
DEBEZIUM = "<debezium>"
"""The source in an ``ottla.table`` header that is derived from an event of Debezium itself."""
ROW_OPERATIONS = ("r", "c", "u", "d")
INVALID = (msgspec.MsgspecError, ValueError, RecursionError)


class _Event(msgspec.Struct, gc=False):
    """A Debezium change event: a bare envelope (``op``, ``after``), or one wrapped in ``schema`` and ``payload``."""

    op: str | None = None
    after: dict[str, Any] | None = None
    source: msgspec.Raw = NULL
    schema: msgspec.Raw = NULL
    payload: "_Event | None" = None


class _Source(msgspec.Struct, gc=False):
    connector: str | None = None
    db: str | None = None
    schema: str | None = None
    table: str | None = None


class _KeyWithSchema(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    schema: msgspec.Raw
    payload: dict[str, Any]


_decode_event = msgspec.json.Decoder(_Event, float_hook=JsonFraction).decode
_decode_key = msgspec.json.Decoder(_KeyWithSchema, float_hook=JsonFraction).decode
_decode_object = msgspec.json.Decoder(dict[str, Any], float_hook=JsonFraction).decode
_decode_source = msgspec.json.Decoder(_Source).decode
_encode = msgspec.json.Encoder().encode
_TOMBSTONE = _Event("d")


class _Target(NamedTuple):
    columns: tuple[tuple[str, str], ...]
    dialect: str
    decimals: Decimals | None
    declares_table: bool
    same_types: bool
    source_table: tuple[str, str] = ("", "")  # the schema and table to declare, if an event has named them


def unwrap(
    records: Columns,
    columns: Mapping[str, str] = MappingProxyType({}),
    dialect: str = "postgresql",
    decimals: Decimals | None = None,
    *,
    declares_table: bool = False,
    same_types: bool = False,
    bad: dict[int, str] | None = None,
) -> Columns:
    """Convert change events and tombstones to rows. Raises Undetermined if a column's encoding is unknown.

    ``columns`` has the declared types of the destination's columns in its ``dialect``, such as ``numeric(10,2)``.
    Only with ``same_types`` do they give the unit of a time or the scale of a decimal whose event has no types.
    ``decimals`` says how to read a decimal such as ``"1234"``, which could be digits or base64, if the record does not
    say. The types of an event's schema go into the header ``ottla.types``, or with ``declares_table`` ``ottla.table``.

    An invalid event is left out, and its reason is added to ``bad`` by its index. Without ``bad``, raises InvalidEvent.
    """
    reader = _EventReader(_Target(tuple(columns.items()), dialect, decimals, declares_table, same_types))
    keys, values, headers = list(records.keys), list(records.values), list(records.headers)
    for index, key in enumerate(keys):
        try:
            keys[index], values[index], headers[index] = reader.row(key, values[index], headers[index])
        except INVALID as error:
            if bad is None:
                raise InvalidEvent(index, error) from None
            bad[index] = str(InvalidEvent(index, error))
    rows = records._replace(keys=keys, values=values, headers=headers)
    return filter_records(rows, [index not in bad for index in range(len(keys))]) if bad else rows


class InvalidEvent(Exception):
    """The record at ``index`` is no valid change event."""

    def __init__(self, index: int, cause: Exception) -> None:
        super().__init__(f"cannot read it as a change event of Debezium: {cause}")
        self.index = index


def source_table(value: bytes) -> tuple[str, str] | None:
    """Return the schema and table that an event names, if any. MySQL's database is its schema. Raises INVALID."""
    event = _decode_event(value)
    event = event.payload or event
    if event.op not in ROW_OPERATIONS and event.op != "t":
        raise _no_change(event)
    return _source_table(event)


def _source_table(event: _Event) -> tuple[str, str] | None:
    source = _source(event)
    if "\0" in f"{source.schema}{source.db}{source.table}":
        raise ValueError("a name has the character NUL")
    return (source.schema or source.db or "", source.table) if source.table else None


def _no_change(event: _Event) -> ValueError:
    return ValueError("it has no op" if event.op is None else f"the op {event.op!r:.20} changes no row")


def _source(event: _Event) -> _Source:
    try:
        return _decode_source(event.source)
    except INVALID:  # a row can be written without it
        return _Source()


class _ColumnReader:
    """Converts the columns of keys or rows that have the same schema, and the same header ``ottla.table``."""

    def __init__(self, target: _Target, table: bytes | None, schema: bytes, field: str | None, connector: str) -> None:
        self.schema = msgspec.Raw(schema)
        self.prefix = b'{"schema":%b,' % schema  # as Kafka's JsonConverter writes it
        self._target, self._wanted = target, dict(target.columns)
        self._sent = {} if table is None else parse_table(table).columns
        columns = embedded_columns(schema, field)
        self._embedded = embedded_encodings(columns, connector)
        self._known: dict[str, tuple[type | None, ColumnEncoding]] = {}
        self.json_columns: set[str] = set()
        self.headers: Headers = ()
        types = {} if table is not None else column_types(self._embedded, with_sizes=target.declares_table)
        types |= {name: "bytea" for name in types if types[name] == "point" and self._learn(name)[1].name == "bytes"}
        if types and target.declares_table:
            # Partial, so that no column is dropped: unlike postgres-source, Debezium copies no rows after a rename.
            self.headers = (
                (TABLE, _encode(TableHeader(DEBEZIUM, *target.source_table, columns=types, is_partial=True))),
            )
        elif types:
            self.headers = ((TYPES, _encode(types)),)
        if types and field is not None:
            self.headers += (filled_header(columns),)

    def _learn(self, name: str) -> tuple[type | None, ColumnEncoding]:
        dialect, decimals = self._target.dialect, self._target.decimals
        encoding = column_encoding(
            declared_encoding(self._sent[name], "postgresql", decimals) if name in self._sent else None,
            self._embedded.get(name),
            declared_encoding(self._wanted[name], dialect, decimals) if name in self._wanted else None,
            same_types=self._target.same_types,
        )
        if encoding.name == "json" and not encoding.is_array:
            self.json_columns = self.json_columns | {name}  # other threads may be reading it
        self._known[name] = None if encoding.is_array else VERBATIM.get(encoding.name), encoding
        return self._known[name]

    def free_numbers(self, names: Iterable[str]) -> Headers:
        """Return the header FREE_NUMBERS for these key columns, if they need one."""
        kinds = {name: (self._known.get(name) or self._learn(name))[1] for name in names}
        free = [name for name, kind in kinds.items() if kind.name in ("decimal", "float") and kind.size is None]
        return ((FREE_NUMBERS, _encode(free)),) if free else ()

    def convert(self, row: dict[str, Any]) -> None:
        """Replace the values of a row by those of Ottla's format."""
        known = self._known
        for name, value in row.items():
            if value is None:
                continue
            verbatim, encoding = known.get(name) or self._learn(name)
            if type(value) is verbatim:
                continue
            try:
                row[name] = row_value(value, encoding)
            except Undetermined as error:
                raise Undetermined(f"the column {name} {error}") from None
            except (ValueError, TypeError, KeyError, ArithmeticError, msgspec.MsgspecError) as error:
                raise ValueError(f"the column {name} has the invalid value {value!r:.60} ({error})") from None


_column_reader = lru_cache(maxsize=256)(_ColumnReader)


class _EventReader:
    """Unwraps consecutive events, and keeps what it has derived from the last one's headers and schemas."""

    def __init__(self, target: _Target) -> None:
        self._given_target = self._target = target
        self._table: bytes | None = None  # the header of postgres-source. Debezium itself sends none
        self._keys: _ColumnReader | None = None
        self._rows: _ColumnReader | None = None
        self._read_headers(())

    def _read_headers(self, headers: Headers) -> None:
        by_name, target = {name: text or b"" for name, text in headers}, self._given_target
        table = by_name.get(TABLE)
        self._unavailable = () if table is None else parse_names(by_name.get(UNAVAILABLE) or b"[]")
        if table is not None:
            target = target._replace(decimals="string" if DECIMALS in by_name else "precise")
        if (table, target) != (self._table, self._target):
            self._table, self._target, self._keys, self._rows = table, target, None, None
        self._given_headers = headers
        self._headers = tuple(pair for pair in headers if pair[0] not in (KEY_SCHEMA, VALUE_SCHEMA))
        self._key_schema, self._value_schema = (
            msgspec.Raw(by_name.get(it) or NULL) for it in (KEY_SCHEMA, VALUE_SCHEMA)
        )
        self._with_key: dict[tuple[str, ...], Headers] = {}

    def row(self, key: bytes | None, value: bytes | None, headers: Headers) -> tuple[bytes, bytes | None, Headers]:
        """Return the key, value and headers of an event's row. Raises Undetermined, or one of INVALID."""
        if headers != self._given_headers:
            self._read_headers(headers)
        headers = self._headers
        outer = _TOMBSTONE if value is None else self._decode(value)
        event = outer.payload or outer
        if event.op not in ROW_OPERATIONS:
            self._check_truncate(event)
            return TRUNCATE_KEY, None, headers
        if self._target.declares_table and self._table is None and value is not None:
            self._read_source_table(event)
        keys, fields = self._key(key or b"{}")
        names = tuple(fields)
        if names not in self._with_key:
            self._with_key[names] = (*(pair for pair in headers if pair[0] not in (KEY, NULLS)), (KEY, _encode(names)))
            if self._table is None:  # postgres-source begins a generation instead
                self._with_key[names] += keys.free_numbers(names)
        if event.op == "d":
            # With the types of the rows around it, a deletion does not end their run.
            around = self._rows if value is None else self._row_reader(outer)
            typed = keys if self._target.declares_table else around
            return _encode(fields), None, self._with_key[names] + (typed.headers if typed else ())
        if event.after is None:
            raise ValueError("it has no row in after")
        headers = self._with_key[names] + self._convert(self._row_reader(outer), event.after)
        return _encode(fields), _encode(event.after), headers

    def _row_reader(self, outer: _Event) -> _ColumnReader:
        if self._rows is None or self._rows.schema != outer.schema:
            connector = _source(outer.payload or outer).connector or ""
            self._rows = _column_reader(self._target, self._table, bytes(outer.schema), "after", connector)
        return self._rows

    def _read_source_table(self, event: _Event) -> None:
        if (source_table := _source_table(event)) and source_table != self._target.source_table:
            self._given_target = self._target = self._target._replace(source_table=source_table)
            self._keys = self._rows = None

    def _decode(self, value: bytes) -> _Event:
        rows = self._rows
        if rows is None or not value.startswith(rows.prefix):
            event = _decode_event(value)
            if event.payload is None:
                event.schema = self._value_schema
            return event
        event = _decode_event(b"{" + value[len(rows.prefix) :])  # the schema is most of the text
        event.schema = rows.schema
        return event

    def _check_truncate(self, event: _Event) -> None:
        if event.op != "t":
            raise _no_change(event)
        if self._table is None or header(self._headers, TRUNCATE) is None:
            raise ValueError("a TRUNCATE without a generation has no order among the records of other partitions")

    def _key(self, key: bytes) -> tuple[_ColumnReader, dict[str, Any]]:
        wrapped = _with_schema(key) if key.find(b'"payload"') > 0 else None
        schema, fields = (
            (self._key_schema, _decode_object(key)) if wrapped is None else (wrapped.schema, wrapped.payload)
        )
        if not fields:
            raise ValueError("it has no key; give the table a primary key, or set message.key.columns")
        keys = self._keys
        if keys is None or keys.schema != schema:
            keys = self._keys = _column_reader(self._target, self._table, bytes(schema), None, "")
            self._with_key = {}
        keys.convert(fields)
        return keys, fields

    def _convert(self, columns: _ColumnReader, row: dict[str, Any]) -> Headers:
        """Convert a row in place, without the columns whose values were not sent. Returns headers that describe it."""
        headers, unavailable = columns.headers, self._unavailable
        if self._table is None and (unavailable := with_placeholders(row)):
            headers = ((UNAVAILABLE, _encode(unavailable)), *headers)
        for name in unavailable:
            row.pop(name, None)
        columns.convert(row)
        if columns.json_columns:
            texts = (name for name in row if name in columns.json_columns and row[name] is not None)
            if nulls := [name for name in texts if bytes(row[name]).strip() == b"null"]:
                headers += ((NULLS, _encode(nulls)),)
        return headers


def _with_schema(key: bytes) -> _KeyWithSchema | None:
    try:
        wrapped = _decode_key(key)
    except msgspec.ValidationError:
        return None
    return wrapped if bytes(wrapped.schema)[:1] == b"{" else None
