"""Turns records into one change for each row of a table."""

import re
from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec

from ...model import Columns
from .column_types import (
    FLOATS,
    INTEGER_DIGITS,
    JSONS,
    NUMBERS,
    NUMERIC_CODE,
    TEXTS,
    affinity,
    is_empty_null,
    parse_type,
    postgres_type,
)
from .destination import (
    Cells,
    Column,
    Converter,
    Database,
    DestinationTable,
    KeyChange,
    Origins,
    RoundedError,
    TableError,
    quoted,
)
from .records import (
    RawRow,
    RecordError,
    RecordRun,
    RecordShape,
    key_value,
    listed_key,
    named_key,
    row_at,
    text_of,
    with_binary_integer,
)

NEVER_OMITTED = frozenset((*INTEGER_DIGITS, *FLOATS, "boolean", "date", "uuid"))
"""Values of these types are never stored out of line. If a record lacks one, a transform has removed it."""
HAVE_EMPTY_TEXT = frozenset((*TEXTS, *JSONS, "bytea", "citext", "name"))
"""The types that accept an empty string. For others, such as ``uuid``, an unset Protobuf string becomes NULL."""
EMPTY = msgspec.Raw(b'""')
_NO_NUMBER = re.compile(rb'"(?!(?:-?[0-9]+(?:\.[0-9]+)?)?")')
"""The start of a JSON string that is neither empty nor a plain number."""


class Keying(NamedTuple):
    """The columns that identify a row (``names``), and their ``order`` in a record's key, which is empty if unknown."""

    names: tuple[str, ...]
    order: tuple[str, ...]


class NeedsColumnsError(Exception):
    """Records have fields for which the table has no column. ``values`` maps each to a sample JSON value."""

    def __init__(self, values: dict[str, bytes]) -> None:
        self.values = values
        self.index = 0  # of the record in its run


class NeedsTextError(NeedsColumnsError):
    """Columns that were inferred as numeric must become text columns to store ``values``."""


class UnknownOrderError(Exception):
    """A tombstone's key lists several unnamed values, and it is unknown which belongs to which column."""


class Decoder:
    """Converts records with equal headers (see RecordShape) to changes of a table. ``warn`` logs a line once."""

    def __init__(
        self,
        database: Database,
        table: DestinationTable,
        shape: RecordShape,
        keying: Keying,
        warn: Callable[[str], None],
    ) -> None:
        self._database, self._table, self._shape, self._keying, self._warn = database, table, shape, keying, warn
        self._fields: dict[str, tuple[Column, Converter] | None] = {}
        self._layouts: dict[tuple[str, ...], tuple[tuple[str, ...], dict[str, str]]] = {}
        self.adds_columns = False
        self.inferred: Sequence[str] = ()  # see inferred_numbers
        matched = {column.name: name for name in keying.names if (column := table.column(name))}
        self._key = {name: matched[name] for name in table.columns if name in matched}  # the field of each column
        identities = (name for name in self._key if table.columns[name].is_identity)
        self._rowid = next(identities, None) if database.dialect == "sqlite" else None
        self._null = None if database.dialect == "sqlite" else b"null"
        self._is_exact = shape.dialect == "postgresql" and any(table.columns[name].is_ambiguous for name in self._key)
        self._is_mistyped = any(
            (column := table.column(name)) and column.type != database.column_type(declared, shape.dialect)
            for name, declared in shape.types.items()
        )

    def warn_of_numbers_as_text(self) -> None:
        """Warn about each text column whose source column is numeric. The sink never narrows a column's type."""
        is_sqlite = self._database.dialect == "sqlite"
        for name, declared in self._shape.types.items():
            column = self._table.column(name)
            if column is None or affinity(column.type) != "TEXT":
                continue
            wanted = postgres_type(declared, self._shape.dialect) or ""
            kind = parse_type(wanted)
            if kind is None or kind.is_array or kind.name not in NUMBERS:
                continue
            problem = (
                f"{self._table.name}.{column.name} is {declared} in the source, but sorts as text in the destination."
            )
            identifier = quoted(column.name)
            if not is_sqlite:
                table = ".".join(map(quoted, self._table.name))
                alter = f"ALTER TABLE {table} ALTER {identifier} TYPE {wanted} USING {identifier}::{wanted}"
                self._warn(f"{problem} Once the sink has no lag, run: {alter}")
            elif kind.name != "numeric":  # decimal_storage decides about that warning
                self._warn(f"{problem} Use CAST({identifier} AS NUMERIC) in queries")

    def _check_inferred(self, row: RawRow) -> None:
        """Raise NeedsTextError if a column that was inferred as numeric must become text.

        That is the case if it gets a code such as "01067", or with ``add_columns`` if a key column gets non-numeric
        text. Other text does not count, so that a stray "N/A" does not turn a column of amounts into text.
        """
        for name in filter(row.__contains__, self.inferred):
            value = bytes(row[name])
            if NUMERIC_CODE.match(value) or (self.adds_columns and name in self._key and _NO_NUMBER.match(value)):
                raise NeedsTextError({name: value})

    def _field(self, name: str) -> tuple[Column, Converter] | None:
        if name not in self._fields:
            column = self._table.column(name)
            self._fields[name] = column and (column, self._converter(column, name))
        return self._fields[name]

    def _converter(self, column: Column, name: str) -> Converter:
        """Return a field's converter. It turns "" into NULL for types that have no empty value, such as numbers.

        That does not apply to key columns, or to rows captured from a database.
        """
        convert = self._database.converter(self._table, column, name, self._shape)
        if self._shape.table or column.name in self._key or not is_empty_null(column.type, self._database.dialect):
            return convert
        return lambda value: self._null if value == EMPTY else convert(value)

    def _cells(self, row: RawRow) -> Cells:
        cells: Cells = {}
        missing: dict[str, bytes] = {}
        for name, value in row.items():
            target = self._fields.get(name) or self._field(name)
            if target is None:
                if not self.adds_columns or bytes(value) != b"null":
                    missing[name] = bytes(value)
                continue
            column, convert = target
            if column.is_generated and column.name not in self._key:
                continue
            if column.name in cells:
                raise TableError(f"{name} and another field both belong to {self._table.name}.{column.name}.")
            if column.type == "numeric" and NUMERIC_CODE.match(memoryview(value)):
                self._warn(
                    f"{self._table.name}.{column.name} is numeric, which drops the leading zeros and notation of text. "
                    "If they matter, change its type to text, and refill the table"
                )
            try:
                cells[column.name] = convert(value)
            except RoundedError:
                reason = f"{self._table.name}.{column.name} is of the type {column.type}, which rounds or cuts values"
                other = "set add_columns = true" if name in self._shape.types else "round the field with a transform"
                hint = f"Change the column's type, or {other}."
                raise TableError(f"{reason} such as {text_of(value):.60}.", hint=hint) from None
        if missing:
            raise NeedsColumnsError(missing)
        return cells

    def _identity(self, key: RawRow) -> str:
        if self._shape.dialect == "sqlite":  # where 1 and "1" are different keys
            blobs = self._shape.blobs
            return msgspec.json.encode([[value] if name in blobs else value for name, value in key.items()]).decode()
        return msgspec.json.encode([text_of(value) for value in key.values()]).decode()

    def _layout(self, row: RawRow) -> tuple[tuple[str, ...], dict[str, str]]:
        """Return the columns that the source has left out of a row, and the row's field for each key column."""
        fields = tuple(row)
        if fields not in self._layouts:
            present = {column.name: name for name in fields if (column := self._table.column(name))}
            lacks = self._lacking_columns(present)
            self._layouts[fields] = lacks, {name: present[name] for name in self._key if name in present}
        return self._layouts[fields]

    def _lacking_columns(self, present: dict[str, str]) -> tuple[str, ...]:
        """Return the columns whose values the source has omitted from a row. ``present`` has the row's columns."""
        absent = self._absent_columns(present)
        lacks = tuple(name for name, declared in absent.items() if declared not in NEVER_OMITTED)
        if absent and not self._shape.is_obsolete and not lacks:
            self._warn(f"records lack {', '.join(absent)}, so new rows of {self._table.name} get the default")
        for name in self._shape.unavailable:
            column = self._table.column(name)
            if column is None or not (column.is_generated or column.name in (*present, *lacks)):
                lacks += (column.name if column else name,)
        return lacks

    def _absent_columns(self, present: dict[str, str]) -> dict[str, str]:
        return {
            column.name: declared
            for name, declared in self._shape.types.items()
            if (column := self._table.column(name)) and column.name not in present and not column.is_generated
        }

    def _with_unset_fields(self, row: RawRow, key: bytes | None) -> RawRow:
        """Return ``row`` with its unset Protobuf fields, which arrive as default values, adapted to the table.

        An empty string becomes NULL if the column cannot store it. The field is dropped if it gets no column, if it is
        a key that the database generates, or if it is NULL and the column is NOT NULL.
        """
        row = dict(row)
        for name in filter(row.__contains__, self._shape.unset):
            column = self._table.column(name)
            if column is None:
                if not self.adds_columns:
                    del row[name]
                continue
            if bytes(row[name]) == b'""' and self._database.key_type(column).split("(")[0] not in HAVE_EMPTY_TEXT:
                row[name] = msgspec.Raw(b"null")
            is_null = bytes(row[name]) == b"null"
            if column.name in self._key:
                parts = listed_key(key, len(self._key)) or [(key or b"").decode(errors="replace")]
                is_in_key = name in named_key(key) or (key is not None and text_of(row[name]) in parts)
                if is_null or (column.has_default and not is_in_key):  # the database generates it
                    del row[name]
            elif is_null and column.is_not_null:
                self._warn(f"{self._table.name}.{column.name} is NOT NULL, so a message without {name} does not set it")
                del row[name]
        return row

    def upsert(self, row: RawRow, key: bytes | None) -> tuple[str | None, KeyChange]:
        """Return a row's identity (its key as text; None if the database generates the key) and its change."""
        if self._shape.unset:
            row = self._with_unset_fields(row, key)
        lacks, key_fields = self._layout(row)
        if len(key_fields) < len(self._key) and (self._shape.key or named_key(key).keys() >= {*self._keying.names}):
            row = self._key_row(key) | row
            lacks, key_fields = self._layout(row)
        self._check_inferred(row)
        cells = self._cells(row)
        if self._rowid is not None and cells.get(self._rowid) is None:  # SQLite would generate it
            key_fields = {}
        shape = self._shape
        change = KeyChange(
            {},
            cells,
            lacks=lacks,
            is_obsolete=shape.is_obsolete,
            is_typed=bool(shape.types),
            is_exact=self._is_exact,
            is_mistyped=self._is_mistyped,
        )
        if len(key_fields) < len(self._key):
            self._check_generated_key(key_fields, cells, key)
            return None, change
        change.key = {name: cells[name] for name in key_fields}
        if self._null in change.key.values():
            if shape.key or any(cell != self._null for cell in change.key.values()):
                raise ValueError(f"it has NULL in the key of {self._table.name}, so it may be taken for another row")
            self._warn(f"records have NULL in the key of {self._table.name}, so each is a new row")
            change.key = {}
            return None, change
        return self._identity({field: row[field] for field in key_fields.values()}), change

    def with_key_fields(self, run: RecordRun) -> RecordRun:
        """Copy the records' keys into their values for a bulk load, if the first value lacks a key column.

        As in ``upsert``, a field of the value wins, since it comes later. Raises ValueError and UnknownOrderError.
        """
        records, names = run.records, list(self._key.values())
        first = next(filter(None, records.values), None)
        if not self._shape.key or first is None or named_key(first).keys() >= set(names):
            return run
        pairs = zip(self._key_fields(records.keys, names), records.values, strict=True)
        values = [value and value.replace(b"{", b"{%b," % fields, 1) for fields, value in pairs]
        return RecordRun(run.shape, records._replace(values=values))

    def _key_fields(self, keys: Sequence[bytes | None], names: Sequence[str]) -> list[bytes]:
        """Return each key's ``_key_row`` as JSON without its braces."""
        encode, plain = msgspec.json.encode, [key for key in keys if key and key[0] not in b'{"']
        if len(self._keying.order) != 1 or self._keying.order != tuple(names) or len(plain) < len(keys):
            return [encode(self._key_row(key))[1:-1] for key in keys]
        label, kind = encode(names[0]) + b":", self._type(names[0])
        if kind in NUMBERS and all(map(bytes.isdigit, plain)):
            return [label + key for key in plain]
        return [label + bytes(key_value(key.decode(), kind)) for key in plain]

    def _check_generated_key(self, key_fields: dict[str, str], cells: Cells, key: bytes | None) -> None:
        """Raise ValueError unless the database can generate the key columns that a row lacks."""
        absent = [name for name in self._key if name not in key_fields]
        if not cells or not all(self._table.columns[name].has_default for name in absent):
            raise ValueError(f"the value does not have {', '.join(absent)}")
        if key is not None:
            self._warn(f"records with a key lack {', '.join(absent)}, so each is a new row of {self._table.name}")

    def tombstone(self, key: bytes | None) -> tuple[str, KeyChange]:
        """Return the identity of the row that a tombstone deletes, and its change."""
        return self._deletion(self._key_row(key))

    def deletion(self, texts: Sequence[str]) -> tuple[str, KeyChange]:
        """Like ``tombstone``, for a key that is given as texts in the order of the table's columns."""
        fields = zip(self._key.values(), texts, strict=True)
        return self._deletion({name: key_value(text, self._type(name)) for name, text in fields})

    def _deletion(self, key: RawRow) -> tuple[str, KeyChange]:
        change = KeyChange(self._cells(key), deletes=True, is_typed=bool(self._shape.types), is_exact=self._is_exact)
        return self._identity(key), change

    def _key_row(self, key: bytes | None) -> RawRow:
        """Parse a record's key into the table's key fields. Raises ValueError and UnknownOrderError."""
        names, order = self._keying
        columns = order or names
        if key and len(columns) == 1 and self._is_integer(columns[0]):
            key = with_binary_integer(key)
        text = (key or b"").decode()
        if key and self._shape.has_quoted_key:
            text = text_of(key)
        # A JSON object may be the value of a single key column, rather than a map of column names.
        is_literal = len(columns) == 1 and self._can_be_object(columns[0])
        named = named_key(key)
        if named.keys() >= set(names) and (self._shape.has_named_key or not (is_literal and self._shape.key)):
            return {name: named[name] for name in self._key.values()}
        if len(columns) == 1:
            parts = [text] if key is not None and (is_literal or not named) else None
        else:
            parts = listed_key(key, len(columns))
        if parts is None or not set(columns) >= set(names):
            raise ValueError(f"the key {text!r:.100} does not have {', '.join(names)}")
        return self._positional_key_row(parts)

    def _positional_key_row(self, parts: Sequence[str]) -> RawRow:
        """Match a key's unnamed values to the key fields. Raises UnknownOrderError if the match is ambiguous."""
        names, order = self._keying
        if not order and len(set(parts)) > 1:  # equal parts give the same row in any order
            raise UnknownOrderError
        texts = dict(zip(order or names, parts, strict=True))
        return {name: key_value(texts[name], self._type(name)) for name in self._key.values()}

    def _type(self, name: str) -> str:
        if self._shape.dialect == "postgresql" and name in self._shape.types:
            return self._shape.types[name]
        column = self._table.column(name)
        return self._database.key_type(column) if column else "text"

    def _is_integer(self, name: str) -> bool:
        column = self._table.column(name)
        is_sqlite = self._database.dialect == "sqlite"
        return column is not None and (
            affinity(column.type) == "INTEGER" if is_sqlite else column.type in INTEGER_DIGITS
        )

    def _can_be_object(self, name: str) -> bool:
        kind = parse_type(self._type(name))
        return kind is None or kind.is_array or kind.name in (*TEXTS, *JSONS, "name")


class TableChanges:
    """A table's pending changes, merged into one per row. A field that a later record omits keeps its value."""

    def __init__(self, pending: dict[str, KeyChange]) -> None:
        self.by_row = pending
        self.origins: Origins = {}
        self.refused: list[RecordError] = []
        self._rows: dict[tuple[str, bytes | None], str] = {}  # the identity that a record's key had last

    def add(self, run: RecordRun, decoder: Decoder, *, is_empty: bool) -> None:
        """Merge records into one change per row, or note them as refused. Raises the decoder's errors about the table.

        If the table ``is_empty``, leading tombstones delete nothing, so their key columns' order need not be known.
        """
        records = run.records
        for index, (key, value) in enumerate(zip(records.keys, records.values, strict=True)):
            try:
                if value is None:
                    self._delete(records, index, decoder)
                    continue
                identity, change = decoder.upsert(row_at(records, index), key)
            except NeedsColumnsError as error:
                error.index = index
                raise
            except UnknownOrderError:
                if is_empty and not self.by_row:
                    continue
                raise
            except (RecordError, ValueError, msgspec.MsgspecError) as error:
                self.refused.append(RecordError(records, index, str(error)))
                continue
            identity = identity or f"{records.topic}:{records.partition}:{records.offsets[index]}:{len(self.by_row)}"
            self._rows[records.topic, key] = identity
            earlier = self.by_row.pop(identity, None)  # changes are in the order of their last records
            self.by_row[identity] = change if earlier is None else _merged(earlier, change)
            self.origins[identity] = records, index

    def _delete(self, records: Columns, index: int, decoder: Decoder) -> None:
        key = records.keys[index]
        written = self._rows.pop((records.topic, key), None)
        earlier = self.by_row.get(written) if written and key is not None else None
        if written and earlier and earlier.key:  # the value may write the key in another way
            identity, change = written, KeyChange(earlier.key, deletes=True, is_typed=True, is_exact=earlier.is_exact)
        else:
            identity, change = decoder.tombstone(key)
        self.by_row.pop(identity, None)
        self.by_row[identity] = change
        self.origins[identity] = records, index


def _merged(earlier: KeyChange, later: KeyChange) -> KeyChange:
    later.deletes, later.is_restricted = earlier.deletes, earlier.is_restricted
    if earlier.row is not None and later.row is not None:
        later.row = earlier.row | later.row
        if not earlier.lacks and not earlier.is_obsolete:
            later.lacks, later.is_obsolete = (), False
        elif later.lacks:
            later.lacks = tuple(name for name in later.lacks if name not in later.row)
    return later


def grouped(changes: Sequence[KeyChange], by: Callable[[KeyChange], object]) -> list[list[KeyChange]]:
    """Group changes by the result of ``by``, so that one statement can apply each group."""
    groups: dict[object, list[KeyChange]] = {}
    for change in changes:
        groups.setdefault(by(change), []).append(change)
    return list(groups.values())
