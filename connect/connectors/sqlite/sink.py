"""The sink for SQLite: rows are inserted, updated and deleted by their key, exactly once."""

import re
import secrets
import sqlite3
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from functools import cache
from itertools import product
from pathlib import Path
from typing import Any

from ottla.client.capture.captured_tables import CapturedTable

from ...checkpoints import Checkpoint
from ...model import Bad, Batch
from ..tables.column_types import (
    JSONS,
    NUMBERS,
    NUMERIC,
    SQLITE_DECIMALS,
    TEXTS,
    TIMESTAMPTZ,
    WIDE_DECIMAL,
    affinity,
    is_decimal,
    parse_type,
    sqlite_decimal_type,
    sqlite_type,
)
from ..tables.destination import (
    Cell,
    Cells,
    Column,
    ConflictError,
    Converter,
    DestinationTable,
    KeyChange,
    RefusedError,
    TableError,
    TableName,
    folded,
    quoted,
)
from ..tables.records import RecordRun, RecordShape, key_value, text_of
from ..tables.sink import StagedCopy, TableSink
from ..tables.writer import DatabaseWriter
from .cells import CellConverter, DecimalStorage, is_integer
from .database import open_database

# --- table definitions ------------------------------------------------------------------------------------------------
# The text of a CREATE TABLE statement is edited, since SQLite's ALTER TABLE cannot change a column or a key.

_TOKEN = re.compile(
    r"""--[^\n]*|/\*.*?\*/|"(?:[^"]|"")*"|'(?:[^']|'')*'|`(?:[^`]|``)*`|\[[^]]*]|[(),]|(?:(?!--|/\*)[^\s(),"'`[])+""",
    re.DOTALL,
)
_TABLE_CONSTRAINTS = ("CONSTRAINT", "PRIMARY", "UNIQUE", "CHECK", "FOREIGN")
_COLUMN_CONSTRAINTS = (*_TABLE_CONSTRAINTS, "NOT", "NULL", "DEFAULT", "COLLATE", "REFERENCES", "GENERATED", "AS")


class Definition:
    """An editable CREATE TABLE statement. Each column or constraint is a token list, with ``(...)`` as one token."""

    def __init__(self, statement: str) -> None:
        self._items: list[list[str]] = [[]]
        self._options = ""
        depth = begin = 0
        for token in _TOKEN.finditer(statement):
            text = token[0]
            if text == "(":
                depth += 1
                begin = token.start() if depth == 2 else begin
            elif text == ")":
                depth -= 1
                if depth == 1:
                    self._items[-1].append(statement[begin : token.end()])
                elif depth == 0:
                    self._options = statement[token.end() :]
                    break
            elif depth == 1 and text == ",":
                self._items.append([])
            elif depth == 1 and not text.startswith(("--", "/*")):
                is_blob = text[0] == "'" and statement[token.start() - 1] in "xX" and self._items[-1][-1] in "xX"
                self._items[-1].append(self._items[-1].pop() + text if is_blob else text)

    def statement(self, table: str) -> str:
        return f"CREATE TABLE {quoted(table)} ({', '.join(map(' '.join, self._items))}){self._options}"

    def conflict_clauses(self) -> frozenset[str]:
        """Return the kinds of constraints whose ON CONFLICT is not ABORT: PRIMARY, UNIQUE, NULL or CHECK."""
        found, kind = set(), ""
        words = [word.upper() for item in self._items for word in item]
        for number, word in enumerate(words):
            if word in ("PRIMARY", "UNIQUE", "NULL", "CHECK"):
                kind = word
            elif word == "ON" and words[number + 1] == "CONFLICT" and words[number + 2] != "ABORT":
                found.add(kind)
        return frozenset(found)

    def collations(self) -> dict[str, str]:
        return {
            folded(_unquoted(item[0])): _unquoted(item[number + 1])
            for item in self._items
            for number, word in enumerate(item)
            if word.upper() == "COLLATE"
        }

    def _column(self, name: str) -> list[str]:
        columns = (item for item in self._items if item[0].upper() not in _TABLE_CONSTRAINTS)
        return next(item for item in columns if folded(_unquoted(item[0])) == folded(name))

    def set_type(self, name: str, kind: str) -> None:
        item = self._column(name)
        end = next((n for n, word in enumerate(item) if n and word.upper() in _COLUMN_CONSTRAINTS), len(item))
        item[1:] = [kind, *(word for word in item[end:] if word.upper() != "AUTOINCREMENT")]

    def allow_null(self, name: str) -> None:
        _remove(self._column(name), "NOT", "NULL")

    def set_primary_key(self, key: Sequence[str]) -> None:
        for item in self._items:
            _remove(item, "PRIMARY", "KEY")
        self._items = [*filter(None, self._items), ["PRIMARY", "KEY", f"({', '.join(map(quoted, key))})"]]


def _remove(item: list[str], *constraint: str) -> None:
    """Remove a two-word constraint such as PRIMARY KEY, with its name and options, from the SQL tokens ``item``."""
    words = [word.upper() for word in item]
    begin = next((n for n in range(len(words)) if tuple(words[n : n + 2]) == constraint), None)
    if begin is None:
        return
    end = begin + 2
    while end < len(words) and (words[end] in ("ASC", "DESC", "AUTOINCREMENT", "ON") or words[end][0] == "("):
        end += 3 if words[end] == "ON" else 1
    del item[begin - 2 if begin > 1 and words[begin - 2] == "CONSTRAINT" else begin : end]


def _unquoted(word: str) -> str:
    if word[0] == "[":
        return word[1:-1]
    return word[1:-1].replace(word[0] * 2, word[0]) if word[0] in "\"'`" else word


# --- the tables of the destination ------------------------------------------------------------------------------------
# An SQLite table has no OID. The sink gives it an id in the name of an empty partial index, which is dropped with the
# table, and survives VACUUM and a dump.

MARKER = re.compile(r"ottla_table_([0-9]{1,18})")
BITS = ("bit", "bit varying")
TIMESTAMP_KEY = re.compile(r"[0-9]{4,}-[0-9]{2}-[0-9]{2} [0-9]{2}:")
HINTS = {
    "SQLITE_BUSY": "Another program holds a lock on the file. End its transaction.",
    "SQLITE_READONLY": "Let the sink's user write the file and its directory.",
    "SQLITE_FULL": "Free space on the disk.",
}


@contextmanager
def explained(table: DestinationTable | None = None) -> Iterator[None]:
    """Convert SQLite's errors to the sink's. Pass ``table`` when writing rows, so that a record can be blamed."""
    try:
        yield
    except sqlite3.Error as error:
        code, reason = getattr(error, "sqlite_errorname", ""), str(error)
        if table is None or not isinstance(error, sqlite3.IntegrityError | sqlite3.DataError):
            hint = HINTS.get("_".join(code.split("_")[:2]), "")
            raise TableError(f"SQLite refuses the write: {reason}.", hint=hint) from error
        if code.endswith(("_UNIQUE", "_PRIMARYKEY", "_FOREIGNKEY")):
            raise ConflictError(reason) from error
        if code.endswith("_TRIGGER"):  # which may refuse this row or all of them
            raise
        null_in = reason.removeprefix(f"NOT NULL constraint failed: {table.name}.") if code.endswith("_NOTNULL") else ""
        is_type = code == "SQLITE_MISMATCH" or reason.startswith("cannot store")
        raise RefusedError(reason, null_in=null_in, is_type=is_type) from error


class SqliteTables:
    """The SQLite implementation of ``Database``, the interface through which table sinks write."""

    dialect = "sqlite"

    def __init__(
        self, connection: sqlite3.Connection, decimal_storage: DecimalStorage, warn: Callable[[str], None]
    ) -> None:
        self._connection, self._decimal_storage, self._warn = connection, decimal_storage, warn

    def _run(self, statement: str, *arguments: Any, rows_of: DestinationTable | None = None) -> list[Any]:
        with explained(rows_of):
            return self._connection.execute(statement, arguments).fetchall()

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        is_nested = self._connection.in_transaction
        self._run("SAVEPOINT ottla" if is_nested else "BEGIN IMMEDIATE")
        try:
            yield
            self._run("RELEASE ottla" if is_nested else "COMMIT")
        except BaseException as error:
            if self._connection.in_transaction:
                for statement in ("ROLLBACK TO ottla", "RELEASE ottla") if is_nested else ("ROLLBACK",):
                    self._run(statement)
            elif isinstance(error, ConflictError | RefusedError):  # its caller would continue without a transaction
                raise TableError(f"SQLite has rolled the transaction back: {error}.") from error
            raise

    async def query(self, statement: str, *arguments: Any) -> list[Any]:
        return self._run(statement, *arguments)

    async def own_table(self, name: str, definition: str = "") -> int | None:
        """Return 1 if the sink's bookkeeping table ``name`` exists, else None. With ``definition``, create it first.

        Callers use the result as an id, to detect a restored dump that has changed table ids. In SQLite, a dump keeps
        them (see MARKER), so a constant suffices.
        """
        if definition:
            self._run(f"CREATE TABLE IF NOT EXISTS {name} ({definition}) WITHOUT ROWID")
        return 1 if self._run("SELECT 1 FROM sqlite_master WHERE name = ?", name) else None

    async def lock(self, name: TableName, *, is_exclusive: bool) -> None:
        """Do nothing, since a transaction has locked the whole file already."""

    async def describe(self, name: TableName) -> DestinationTable | None:
        select = "SELECT name, type, sql FROM sqlite_master WHERE type IN ('table', 'view') AND name = ? COLLATE NOCASE"
        entries = self._run(select, name.table)
        if not entries:
            return None
        stored, what, create = entries[0]
        if what == "view" or create.upper().startswith("CREATE VIRTUAL"):
            raise TableError(
                f"{stored} is a {'view' if what == 'view' else 'virtual table'}, which sqlite-sink does not support.",
                hint="Set table to an ordinary table.",
            )
        about = self._run('SELECT name, type, "notnull", dflt_value, pk, hidden FROM pragma_table_xinfo(?)', stored)
        key = tuple(row[0] for row in sorted(about, key=lambda row: row[4]) if row[4])
        indexes = self._run('SELECT name, "unique" AND NOT partial, origin FROM pragma_index_list(?)', stored)
        has_rowid_key = bool(key) and not any(origin == "pk" for _, _, origin in indexes)
        columns = {
            column: Column(
                column,
                "" if kind.upper() == "ANY" else kind,
                bool(is_not_null),
                default is not None or (has_rowid_key and bool(key_position)),
                hidden > 1,
                is_identity=has_rowid_key and bool(key_position),
                is_unique=bool(key_position),
            )
            for column, kind, is_not_null, default, key_position, hidden in about
        }
        if "COLLATE" in create.upper():
            self._set_collations(columns, create, indexes)
        arbiters = [frozenset(key)] if key else []
        table = DestinationTable(
            TableName("", stored), self._id(stored, indexes), columns, key, arbiters, ignores_case=True
        )
        if "CONFLICT" in create.upper():
            table.conflict_clauses = Definition(create).conflict_clauses()
        return table

    def _set_collations(self, columns: dict[str, Column], create: str, indexes: list[Any]) -> None:
        """Mark the columns for which the table or its primary key declares a non-binary collation, such as NOCASE."""
        found = [*Definition(create).collations().items()]
        for index in (name for name, _, origin in indexes if origin == "pk"):
            found += self._run("SELECT name, coll FROM pragma_index_xinfo(?) WHERE key", index)
        collations = {folded(name): collation for name, collation in found if folded(collation) != "binary"}
        for name, column in columns.items():
            if folded(name) in collations:
                columns[name] = column._replace(is_ambiguous=True, collation=collations[folded(name)])

    def _id(self, table: str, indexes: list[Any]) -> int:
        """Return a table's id from the name of its marker index, which is created if it is missing."""
        ids = [int(found[1]) for name, *_ in indexes if (found := MARKER.fullmatch(name))]
        if ids:
            return min(ids)
        number = secrets.randbelow(10**18 - 1) + 1
        self._run(f"CREATE INDEX ottla_table_{number} ON {quoted(table)} ((0 + 0)) WHERE 0")
        return number

    def _is_numeric_decimal(self, declared: str, dialect: str) -> bool:
        return dialect != "sqlite" and is_decimal(declared) and self._decimal_storage != "text"

    def column_type(self, declared: str, dialect: str) -> str | None:
        if self._is_numeric_decimal(declared, dialect):
            return sqlite_decimal_type(declared)
        return sqlite_type(declared, dialect)

    def inferred_type(self, value: bytes, *, is_key: bool) -> str:
        """Return INT or TEXT for a key column. Other columns get no type, so that SQLite converts no value."""
        return "" if not is_key else "INT" if value.lstrip(b"-").isdigit() else "TEXT"

    def changed_type(self, column: Column, declared: str, dialect: str) -> str | None:
        if self._is_numeric_decimal(declared, dialect):
            return _changed_decimal_type(column, sqlite_decimal_type(declared))
        return self._changed_affinity(column, declared, dialect)

    def _changed_affinity(self, column: Column, declared: str, dialect: str) -> str | None:
        present, wanted, kind = affinity(column.type), sqlite_type(declared, dialect), parse_type(declared)
        if present not in NUMERIC or (present == wanted and not column.is_identity):
            return None
        if dialect == "sqlite":
            return None if wanted in NUMERIC and (present != "REAL" or wanted == "REAL") else "BLOB"
        if wanted == "TEXT" and (column.is_identity or (kind and kind.name in (*NUMBERS, *TEXTS, *JSONS, *BITS))):
            return "TEXT"
        is_narrow = wanted != "INTEGER" if column.is_identity else (present, declared) == ("REAL", "bigint")
        return "INT" if is_narrow else None

    def key_type(self, column: Column) -> str:
        declared = column.type.upper()
        for part, kind in (("BOOL", "boolean"), ("TIMESTAMP", TIMESTAMPTZ), ("DATETIME", TIMESTAMPTZ)):
            if part in declared:
                return kind
        return "numeric" if affinity(declared) in NUMERIC[:2] else "text"

    def converter(self, table: DestinationTable, column: Column, name: str, shape: RecordShape) -> Converter:
        def warn(problem: str) -> None:
            self._warn(f"{table.name}.{column.name} {problem}")

        cells = CellConverter(column, name, shape, self._decimal_storage, warn)
        cells.check_order()
        return cells.convert

    async def create(self, name: TableName, types: dict[str, str], key: Sequence[str]) -> None:
        types = {column: _for_key(kind) if column in key else kind for column, kind in types.items()}
        columns = ", ".join(f"{quoted(column)} {kind}".strip() for column, kind in types.items())
        self._run(f"CREATE TABLE {quoted(name.table)} ({columns}, PRIMARY KEY ({', '.join(map(quoted, key))}))")

    async def add_column(self, table: DestinationTable, name: str, kind: str) -> None:
        self._run(f"ALTER TABLE {quoted(table.name.table)} ADD COLUMN {quoted(name)} {kind}")

    @contextmanager
    def _rebuilt(self, table: DestinationTable) -> Iterator[Definition]:
        """Yield a table's definition for editing. Then recreate the table, with its rows, indexes and triggers."""
        name, new = table.name.table, "ottla_rebuilt"
        select = "SELECT sql FROM sqlite_master WHERE tbl_name = ? COLLATE NOCASE AND sql IS NOT NULL"
        create, *others = (text for (text,) in self._run(f"{select} ORDER BY type <> 'table'", name))
        definition = Definition(create)
        yield definition
        columns = ", ".join(quoted(column.name) for column in table.columns.values() if not column.is_generated)
        self._run("PRAGMA legacy_alter_table = ON")  # views keep referring to the name
        try:
            self._run(definition.statement(new))
            self._run(f"INSERT INTO {new} ({columns}) SELECT {columns} FROM {quoted(name)}")
            for statement in (f"DROP TABLE {quoted(name)}", f"ALTER TABLE {new} RENAME TO {quoted(name)}", *others):
                self._run(statement)
        finally:
            self._run("PRAGMA legacy_alter_table = OFF")

    async def set_type(self, table: DestinationTable, name: str, kind: str) -> None:
        with self._rebuilt(table) as definition:
            definition.set_type(name, kind)

    async def allow_null(self, table: DestinationTable, name: str) -> None:
        with self._rebuilt(table) as definition:
            definition.allow_null(name)

    async def set_primary_key(self, table: DestinationTable, key: Sequence[str]) -> None:
        with self._rebuilt(table) as definition:
            definition.set_primary_key(key)
            for column in filter(None, map(table.column, key)):
                if (kind := _for_key(column.type)) != column.type:
                    definition.set_type(column.name, kind)

    async def rename_column(self, table: DestinationTable, old: str, new: str) -> None:
        self._run(f"ALTER TABLE {quoted(table.name.table)} RENAME COLUMN {quoted(old)} TO {quoted(new)}")

    async def is_empty(self, table: DestinationTable) -> bool:
        return not self._run(f"SELECT 1 FROM {quoted(table.name.table)} LIMIT 1")

    async def delete_all(self, table: DestinationTable) -> None:
        self._run(f"DELETE FROM {quoted(table.name.table)}", rows_of=table)

    async def keys(self, table: DestinationTable, names: Sequence[str]) -> list[Sequence[str]]:
        texts = ", ".join(f"CAST({quoted(name)} AS TEXT)" for name in names)
        return self._run(f"SELECT {texts} FROM {quoted(table.name.table)}")

    async def delete(self, table: DestinationTable, changes: Sequence[KeyChange]) -> None:
        """Delete rows. A key without declared types is text, so each form in which it may be stored is tried."""
        statement = f"DELETE FROM {quoted(table.name.table)} WHERE {_match(table, changes[0])}"
        kinds = [affinity(table.columns[name].type) for name in changes[0].key]
        with explained(table):
            for change in changes:
                cells = [*change.key.values()]
                for key in (cells,) if change.is_typed else product(*map(_forms, cells, kinds)):
                    if self._connection.execute(statement, key).rowcount:
                        break

    async def write(self, table: DestinationTable, changes: Sequence[KeyChange]) -> list[KeyChange]:
        """Update or insert rows, as ``Database.write`` describes.

        OR ABORT overrides a table's ON CONFLICT clauses, which would drop rows. It also overrides the clauses in
        triggers, so it is omitted if the table has no clause, or only one on the primary key by which rows are found.
        """
        first, target = changes[0], quoted(table.name.table)
        abort = _conflict_override(table, first)
        names = [name for name in first.row or () if not table.columns[name].is_generated]
        updated = [name for name in names if name not in first.key] or names
        insert = f"INSERT{abort} INTO {target} ({', '.join(map(quoted, names))}) VALUES ({', '.join('?' * len(names))})"
        assignments = ", ".join(f"{quoted(name)} = ?" for name in updated)
        update = f"UPDATE{abort} {target} SET {assignments} WHERE {_match(table, first, len(updated))}"
        absent: list[KeyChange] = []
        with explained(table):
            if _can_upsert(table, changes, names):
                excluded = ", ".join(f"{quoted(name)} = excluded.{quoted(name)}" for name in updated)
                upsert = f"{insert} ON CONFLICT ({', '.join(map(quoted, first.key))}) DO UPDATE SET {excluded}"
                self._connection.executemany(upsert, ([*(change.row or {}).values()] for change in changes))
                return []
            for change in changes:
                row = change.row or {}
                arguments = [*map(row.__getitem__, updated), *change.key.values()]
                if change.key and self._connection.execute(update, arguments).rowcount:
                    continue
                if change.lacks or change.is_obsolete:
                    absent.append(change)
                else:
                    self._connection.execute(insert, [*map(row.__getitem__, names)])
        return absent

    async def vacate(self, table: DestinationTable, changes: Sequence[KeyChange]) -> list[Cells]:
        """Delete these rows, and return their old cells. Foreign keys are not enforced here, so nothing cascades."""
        names = [column.name for column in table.columns.values() if not column.is_generated]
        rows = f"FROM {quoted(table.name.table)} WHERE {_match(table, changes[0])}"
        old: list[Cells] = []
        for change in changes:
            found = self._run(f"SELECT {', '.join(map(quoted, names))} {rows}", *change.key.values())
            self._run(f"DELETE {rows}", *change.key.values(), rows_of=table)
            old.append(dict(zip(names, found[0], strict=True)) if found else {})
        return old

    async def copy(
        self, table: DestinationTable, runs: Sequence[RecordRun], delete: Callable[[list[bytes]], list[KeyChange]]
    ) -> bool:
        """Decline the bulk load by returning False: SQLite has nothing like PostgreSQL's COPY."""
        return False


def _conflict_override(table: DestinationTable, first: KeyChange) -> str:
    """Return OR ABORT if an ON CONFLICT clause of the table could drop a row. See ``SqliteTables.write``."""
    harmless = {"PRIMARY"} if set(first.key) == set(table.primary_key) else set()
    return " OR ABORT" if table.conflict_clauses - harmless else ""


def _can_upsert(table: DestinationTable, changes: Sequence[KeyChange], names: Sequence[str]) -> bool:
    """Return whether INSERT ON CONFLICT can apply these changes, which set the columns ``names``."""
    first = changes[0]
    lacks_required = any(column.is_not_null and column.name not in names for column in table.columns.values())
    is_whole = not (first.lacks or first.is_obsolete or lacks_required)
    has_null_key = any(None in change.key.values() for change in changes)  # which conflicts with no row
    return is_whole and frozenset(first.key) in table.arbiters and not (has_null_key or first.is_exact)


def _for_key(kind: str) -> str:
    """Return the SQL type for a key column. Decimals become TEXT, since 1.0 and 1.00 are different record keys."""
    return "TEXT" if kind in SQLITE_DECIMALS else kind


def _changed_decimal_type(column: Column, wanted: str) -> str | None:
    """Return the type that a column must be changed to in order to store decimals exactly, or None if it can stay."""
    present = affinity(column.type)
    if present not in NUMERIC:
        return None
    if wanted == "INT":
        return wanted if present == "REAL" else None
    if column.is_unique:
        return _for_key(wanted)
    return wanted if wanted == WIDE_DECIMAL else None


def _match(table: DestinationTable, change: KeyChange, preceding: int = 0) -> str:
    """Return the SQL condition that finds a change's row. Its parameters are numbered from ``preceding`` + 1."""
    conditions = []
    for number, name in enumerate(change.key, preceding + 1):
        condition, column = f"{quoted(name)} IS ?{number}", table.columns[name]
        if change.is_exact and column.is_ambiguous:  # the first comparison can use the index
            condition = f"{condition} COLLATE {quoted(column.collation)} AND {condition} COLLATE BINARY"
        conditions.append(condition)
    return " AND ".join(conditions)


def _forms(cell: Cell, kind: str) -> list[Cell]:
    """Return the forms in which a column of affinity ``kind`` may store a key part, such as ["t", 1] for "t"."""
    if not isinstance(cell, str):
        return [cell]
    if kind != "TEXT" and cell in ("t", "f"):
        return [cell, int(cell == "t")]
    if kind not in ("TEXT", *NUMERIC) and is_integer(cell, kind):
        return [cell, int(cell)]
    return [cell, text_of(key_value(cell, TIMESTAMPTZ))] if TIMESTAMP_KEY.match(cell) else [cell]


# --- sink -------------------------------------------------------------------------------------------------------------


class SqliteSink(TableSink):
    """Writes keyed JSON objects into tables. A record without a value deletes its row.

    The offset of each partition is stored in the table ``ottla_connect_offsets``, in the same transactions.
    """

    file: str
    """The database. It must exist, unless ``create`` is set."""
    table: str
    """Such as ``orders`` or ``{schema}_{table}``. ``{topic}``, ``{schema}`` and ``{table}`` are replaced."""
    decimal_storage: DecimalStorage = "auto"
    """``auto`` stores a decimal as a number if that is exact, and else as text. ``number`` rounds it instead. ``text``
    creates ``TEXT`` columns."""
    _writer: DatabaseWriter

    def open(self) -> None:  # type: ignore[override]
        if not hasattr(self, "_writer"):
            self._writer = DatabaseWriter(self, TableName("", self.table), ignores_case=True)
        if self.create and not Path(self.file).exists():
            Path(self.file).touch()
        with explained():
            self._database = open_database(self.file, writes=True)
        self._inode = Path(self.file).stat().st_ino
        _finished(self._writer.open(SqliteTables(self._database, self.decimal_storage, cache(self._writer.warn))))

    def close(self) -> None:  # type: ignore[override]
        if hasattr(self, "_database"):
            self._database.close()

    def load_checkpoints(self, partitions: Sequence[tuple[str, int]]) -> list[Checkpoint]:  # type: ignore[override]
        self._check_file()
        return _finished(self._writer.load_checkpoints(partitions[0][0]))

    def copy_empty_table(self, table: CapturedTable) -> None:  # type: ignore[override]
        _finished(self._writer.copy_empty_table(table))

    def write(self, batch: Batch) -> None:  # type: ignore[override]
        self._check_file()
        _finished(self._writer.write(batch))

    def _check_file(self) -> None:
        if not Path(self.file).exists() or Path(self.file).stat().st_ino != self._inode:
            raise TableError(f"{self.file} was removed or replaced.", hint="The sink restarts from its positions.")

    def staged_copy(self, name: TableName, ids: Mapping[str, str]) -> StagedCopy | None:  # type: ignore[override]
        return _finished(self._writer.staged_copy(name, ids))

    def publish(self, copy: StagedCopy, dead: Sequence[Bad]) -> None:  # type: ignore[override]
        _finished(self._writer.publish(copy, dead))


def _finished[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine of the table writer without an event loop. That works because SqliteTables never suspends."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("the writer has suspended")
