"""Writes rows with COPY: directly into their table if they are new, or else upserted through a temporary table.

JSON values are pasted into the CSV unchanged, because numbers, booleans and strings without escapes look the same in
both formats. So neither the sink nor the server decodes them as JSON, which would take most of the time.
"""

import hashlib
import re
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from operator import attrgetter
from typing import Any, NamedTuple

import msgspec
import psycopg

from ..tables.column_types import JSONS, NUMERIC_CODE, TIMES, WITHOUT_ZONE, can_round, holds, is_rounded, parse_type
from ..tables.destination import Column, DestinationTable, TableName, quoted
from ..tables.records import RecordRun, RecordShape, decode_row, spelling, text_of

AT_ONCE = 1_000
"""The server inserts this many rows while the next ones are prepared."""
PAUSE = 20
"""After a failure, this many batches take the general path before the fast path is tried again."""
UNLIKE_CSV = b"\\", b"{", b"["
END = b"\n\\."
"""Some servers take a line of this kind for the end of the data, even within quotes."""


class NotCopyable(Exception):
    """These records cannot be written with COPY."""


class CopyBatch(NamedTuple):
    """The changes of a batch: delete the rows with the keys ``gone``, then write ``values``, which have ``fields``."""

    gone: list[bytes]
    values: list[bytes]
    fields: tuple[str, ...]
    typed: frozenset[str] = frozenset()  # the fields whose type all rows declare


class BulkCopy:
    """The sink's fast path, which writes rows with COPY.

    COPY directly into the table is fastest, but fails if a row exists. That batch and the next PAUSE - 1 are then
    upserted through a temporary table. After any other failure, that batch and the next PAUSE take the general path.
    """

    def __init__(self, database: psycopg.AsyncConnection[Any]) -> None:
        self._database = database
        self._pause = self._exist = 0

    @property
    def are_new(self) -> bool:
        """Whether the next rows are probably new, because no recent COPY has met an existing row."""
        return not self._exist

    def exist(self) -> None:
        """Note that a COPY has met an existing row, so that the next batches are upserted."""
        self._exist = PAUSE

    def fail(self) -> None:
        """Note that a COPY has failed, so that the next PAUSE batches take the general path."""
        self._pause = PAUSE

    def rows_of(self, table: DestinationTable, runs: Sequence[RecordRun]) -> CopyBatch | None:
        """Return the keys to delete and rows to COPY for runs of one topic, or None if COPY is not usable.

        Their shapes may differ only in which types they declare.
        """
        if self._pause:
            self._pause -= 1
            return None
        self._exist = max(0, self._exist - 1)
        shape = runs[0].shape
        if not _is_plain(table, shape):
            return None
        keys, given = _keys_and_values(runs)
        values = _present(given)
        gone = [key for key, value in zip(keys, given, strict=True) if value is None] if None in given else []
        is_changed_twice = len(set(keys)) < len(keys) != keys.count(None)
        if (gone or is_changed_twice) and None in keys:
            return None
        if gone and shape.table is None and len(set(map(spelling, keys))) < len(set(keys)):
            return None
        if not values:
            return CopyBatch(gone, [], ())
        shapes = _row_shapes(runs)
        try:
            fields = tuple(decode_row(values[0]))
            if not all(_can_copy(table, each, fields) for each in shapes):
                return None
            if is_changed_twice:
                if _has_key_of_several_rows(table, fields, keys, given):
                    return None
                values = _present(list(dict(zip(keys, given, strict=True)).values()))
        except msgspec.MsgspecError, ValueError:
            return None
        return CopyBatch(gone, values, fields, frozenset(fields).intersection(*(each.types for each in shapes)))

    async def insert(self, table: DestinationTable, rows: CopyBatch, into: str = "") -> None:
        """COPY rows into ``table``, or into ``into``, a table with its columns. Raises NotCopyable, UniqueViolation."""
        names = ", ".join(map(quoted, rows.fields))
        command = (
            f"COPY {into or qualified(table.name)} ({names}) FROM STDIN (FORMAT csv, NULL 'null', ENCODING 'UTF8')"
        )
        columns = [table.columns[field] for field in rows.fields]
        async with self._database.cursor().copy(command.encode()) as data:
            for begin in range(0, len(rows.values), AT_ONCE):
                await data.write(_lines(rows.values[begin : begin + AT_ONCE], columns, rows.typed))

    async def upsert(self, table: DestinationTable, rows: CopyBatch) -> None:
        """Insert or update rows through a temporary table. Raises NotCopyable."""
        columns = ", ".join(f"{quoted(field)} {table.columns[field].type}" for field in rows.fields)
        staged = f"pg_temp.ottla_{hashlib.blake2b(columns.encode(), digest_size=12).hexdigest()}"
        await self._database.execute(f"CREATE TABLE IF NOT EXISTS {staged} ({columns})".encode(), prepare=False)
        await self.insert(table, rows, staged)
        statement = upsert(table, rows.fields, f"SELECT * FROM {staged}", table.primary_key)
        await self._database.execute(f"{statement}; TRUNCATE {staged}".encode(), prepare=False)


def _row_shapes(runs: Sequence[RecordRun]) -> list[RecordShape]:
    """Return the distinct shapes of the runs that have more than tombstones."""
    return list({tuple(run.shape.types): run.shape for run in runs if any(run.records.values)}.values())


def _keys_and_values(runs: Sequence[RecordRun]) -> tuple[list[Any], list[Any]]:
    keys: list[Any] = [key for run in runs for key in run.records.keys]
    given: list[Any] = [value for run in runs for value in run.records.values]
    return keys, given


def _has_key_of_several_rows(
    table: DestinationTable, fields: tuple[str, ...], keys: list[Any], given: list[Any]
) -> bool:
    """Return whether two records have the same record key, but different primary keys in their values."""
    values = _present(given)
    key_of = attrgetter(*(f"f{fields.index(name)}" for name in table.primary_key))
    row_keys = map(msgspec.json.encode, map(key_of, map(_decoder(fields), values)))  # checks all fields
    written = [key for key, value in zip(keys, given, strict=True) if value is not None]
    return len(set(zip(written, row_keys, strict=True))) > len(set(written))


def qualified(name: TableName) -> str:
    """Return a table's quoted name with its schema, such as ``"public"."orders"``."""
    return f"{quoted(name.schema)}.{quoted(name.table)}"


def upsert(table: DestinationTable, names: Sequence[str], select: str, key: Sequence[str]) -> str:
    """Return an INSERT of the rows of ``select``. On a conflict in ``key``, it updates only the columns ``names``."""
    insert = f"INSERT INTO {qualified(table.name)} AS t ({', '.join(map(quoted, names))}) OVERRIDING SYSTEM VALUE"
    updated = [quoted(name) for name in names if name not in key and not table.columns[name].is_identity]
    action = "UPDATE SET " + ", ".join(f"{name} = EXCLUDED.{name}" for name in updated) if updated else "NOTHING"
    return f"{insert} {select}" + (f" ON CONFLICT ({', '.join(map(quoted, key))}) DO {action}" if key else "")


def _is_plain(table: DestinationTable, shape: RecordShape) -> bool:
    """Whether COPY can apply these records: no header changes their values, and the primary key allows upserts."""
    is_exact = shape.table is not None and any(table.columns[name].is_ambiguous for name in table.primary_key)
    has_more = shape.nulls or shape.blobs or shape.is_obsolete or shape.unavailable or shape.unset or is_exact
    return not has_more and frozenset(table.primary_key) in table.arbiters


def _can_copy(table: DestinationTable, shape: RecordShape, fields: tuple[str, ...]) -> bool:
    if not {*table.primary_key, *(table.columns.keys() & shape.types)} <= set(fields) <= table.columns.keys():
        return False
    for column in map(table.columns.__getitem__, fields):
        if not column.allows_copy or (column.is_identity and column.name not in table.primary_key):
            return False
        kind, declared = parse_type(column.type), shape.types.get(column.name, "")
        if shape.dialect == "sqlite":
            if kind is None or can_round(kind) or kind.name in ("bytea", "jsonb"):
                return False
        elif declared and declared != column.type:
            source = parse_type(declared)
            if declared in JSONS or (kind is not None and can_round(kind) and not (source and holds(kind, source))):
                return False
    return True


@lru_cache(maxsize=256)
def _decoder(fields: tuple[str, ...]) -> Callable[[bytes], Any]:
    """Return a decoder for JSON objects with exactly these fields. It leaves their values as raw JSON."""
    names = {f"f{number}": field for number, field in enumerate(fields)}
    if any(re.search(r'["\\\x00-\x1f]', field) for field in fields):  # msgspec allows no such name in a Struct
        raise ValueError(fields)
    row = msgspec.defstruct("Row", [(name, msgspec.Raw) for name in names], rename=names, forbid_unknown_fields=True)
    return msgspec.json.Decoder(row).decode


@lru_cache(maxsize=256)
def _rounded(declared: str) -> re.Pattern[bytes] | None:
    """Return a regex that finds values which a column of this type might round, or None if none need a check."""
    kind = parse_type(declared)
    if kind is not None and kind.name == "date":
        return re.compile(b":")
    if kind is not None and kind.name in ("real", "double precision"):
        return re.compile(rb"[0-9.]{%d}" % (7 if kind.name == "real" else 16))
    offset = rb":[0-9.]+ ?[+-][0:]*[1-9]" if kind is not None and kind.name in WITHOUT_ZONE else b""
    if kind is None or kind.size is None or kind.name not in ("numeric", *TIMES):
        return re.compile(offset) if offset else None
    digits = kind.scale if kind.name == "numeric" else kind.size
    fraction = rb"\.[0-9]{%d}0*[1-9]|[eE]" % digits if digits >= 0 else rb"[1-9]"
    return re.compile(fraction + b"|" + offset if offset else fraction)


def _lines(values: Sequence[Any], columns: Sequence[Column], typed: frozenset[str]) -> bytes:
    are_jsonb = [column.type == "jsonb" for column in columns]
    try:
        rows = list(map(msgspec.structs.astuple, map(_decoder(tuple(column.name for column in columns)), values)))
        untyped = [(index, column) for index, column in enumerate(columns) if column.name not in typed]
        for index, column in untyped:
            if (pattern := _rounded(column.type)) and pattern.search(b",".join([row[index] for row in rows])):
                kind = parse_type(column.type)
                if kind is None or any(is_rounded(text_of(row[index]), kind) for row in rows):
                    raise NotCopyable
        lines = _joined(rows)
        if _drops_zeros(rows, untyped):
            raise NotCopyable
        if any(are_jsonb) or any(each in lines for each in UNLIKE_CSV):
            lines = _joined(zip(*map(_cells, zip(*rows, strict=True), are_jsonb), strict=True))
            if END in lines:
                raise NotCopyable
    except (msgspec.MsgspecError, ValueError) as error:  # no JSON, or other fields
        raise NotCopyable from error
    return lines


def _drops_zeros(rows: Sequence[Sequence[Any]], columns: Sequence[tuple[int, Column]]) -> bool:
    """Whether a numeric column would get a string such as "01067", and so lose its leading zeros."""
    numeric = (index for index, column in columns if column.type == "numeric")
    return any(NUMERIC_CODE.search(b",".join([row[index] for row in rows])) for index in numeric)


def _present(values: list[Any]) -> list[Any]:
    return [value for value in values if value is not None] if None in values else values


def _joined(rows: Iterable[Iterable[Any]]) -> bytes:
    return b"\n".join(map(b",".join, rows)) + b"\n"


def _cells(values: Sequence[Any], is_jsonb: bool) -> Sequence[Any]:
    """Return the ``_cell`` of each value of a column."""
    joined = b"\0" + b"\0".join(values)  # JSON has no NUL
    if not is_jsonb and not any(each in joined for each in UNLIKE_CSV):
        return values
    if joined.count(b"\0{") == len(values):
        return (joined.replace(b'"', b'""').replace(b"\0", b'"\0"') + b'"').split(b"\0")[1:]
    return [_cell(value, is_jsonb) for value in values]


def _cell(value: msgspec.Raw, is_jsonb: bool) -> bytes:
    """Return a JSON value as a CSV field. A string gives its text, but stays JSON for a jsonb column (``is_jsonb``)."""
    text = bytes(value)
    if text[:1] not in (b'"', b"{", b"["):
        return text
    if text[:1] == b'"' and not is_jsonb:
        if b"\\" not in text:
            return text
        text = msgspec.json.decode(text, type=str).encode()
    return b'"' + text.replace(b'"', b'""') + b'"'
