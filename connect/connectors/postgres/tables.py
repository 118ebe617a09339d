"""The tables of a PostgreSQL database as the destination of a sink.

A cell is JSON. The rows of a statement are one JSON list, which ``json_to_recordset`` reads with the base types of the
columns. Assigning the values to the columns then checks lengths and domains, whereas a cast would truncate them.
"""

import hashlib
from collections.abc import AsyncIterator, Callable, Iterator, Sequence, Set
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import msgspec
import psycopg

from ...model import DestinationError
from ..durable_commits import postgres_sync
from ..tables.column_types import (
    INTEGER_DIGITS,
    JSONS,
    can_round,
    holds,
    is_rounded,
    parse_type,
    postgres_type,
    widened,
)
from ..tables.destination import (
    Cells,
    Column,
    ConflictError,
    Converter,
    DestinationTable,
    KeyChange,
    RefusedError,
    RoundedError,
    TableError,
    TableName,
    quoted,
)
from ..tables.records import RecordRun, RecordShape, text_of
from .bulk_copy import BulkCopy, NotCopyable, qualified, upsert

NAME_BYTES = 63
ROWS = "\0"
"""The placeholder for a statement's rows. ``_run`` turns it into ``%s`` after it has escaped the ``%`` in names."""
TABLE = """
    SELECT c.oid::bigint, EXISTS (SELECT FROM pg_constraint WHERE confrelid = c.oid), row_security_active(c.oid),
        c.relkind = 'r' AND EXISTS (SELECT FROM pg_inherits WHERE inhparent = c.oid),
        c.relpersistence = 'u' OR EXISTS (SELECT FROM pg_inherits JOIN pg_class p ON p.oid = inhrelid
            WHERE inhparent = c.oid AND p.relpersistence = 'u'),
        (SELECT json_agg(json_build_array(i.indisprimary, i.indimmediate AND i.indisvalid AND i.indpred IS NULL
            AND i.indexprs IS NULL, (i.indkey::int2[])[:i.indnkeyatts - 1]))
         FROM pg_index i WHERE i.indrelid = c.oid AND i.indisunique),
        (SELECT json_agg(json_build_array(a.attnum, a.attname, format_type(b.oid, b.modifier), a.attnotnull,
            a.atthasdef OR a.attidentity <> '', a.attgenerated <> '', format_type(b.oid, -1), a.attidentity = 'a',
            NOT c.relhasrules AND NOT c.relrowsecurity AND a.attgenerated = '' AND b.oid = a.atttypid
                AND b.typtype NOT IN ('c', 'p') AND b.typcategory <> 'A' AND b.typname <> 'json',
            b.typname IN ('citext', 'jsonb', 'interval', 'float4', 'float8')
                OR (b.typname IN ('numeric', 'bpchar') OR b.typcategory = 'A') AND b.modifier < 0
                OR b.typtype IN ('c', 'r', 'm')
                OR EXISTS (SELECT FROM pg_collation WHERE oid = a.attcollation AND NOT collisdeterministic)
            ) ORDER BY a.attnum)
         FROM pg_attribute a, LATERAL (
            WITH RECURSIVE types(oid, modifier) AS (
                SELECT a.atttypid, a.atttypmod
                UNION ALL
                SELECT t.typbasetype, t.typtypmod FROM types JOIN pg_type t USING (oid) WHERE t.typtype = 'd')
            SELECT oid, modifier, typname, typtype, typcategory FROM types JOIN pg_type USING (oid) WHERE typtype <> 'd'
         ) b WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped)
    FROM pg_class c WHERE c.oid = to_regclass(%s)
"""
CASCADES = """
    SELECT f.conname, n.nspname, c.relname, f.conrelid = f.confrelid,
        (SELECT json_agg(json_build_array(a.attname, b.attname)) FROM unnest(f.conkey, f.confkey) k(child, parent)
         JOIN pg_attribute a ON (a.attrelid, a.attnum) = (f.conrelid, k.child)
         JOIN pg_attribute b ON (b.attrelid, b.attnum) = (f.confrelid, k.parent))
    FROM pg_constraint f JOIN pg_class c ON c.oid = f.conrelid JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE f.confrelid = ?::bigint::oid AND f.confdeltype IN ('c', 'n', 'd')
        AND NOT EXISTS (SELECT FROM pg_constraint p WHERE p.oid = f.conparentid AND p.confrelid = f.confrelid)
"""
"""The foreign keys through which a DELETE in a table changes other rows."""
SETTINGS = (
    "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET CONSTRAINTS ALL IMMEDIATE; "
    "SET LOCAL extra_float_digits = 1; "  # a value that is read as text and written again stays the same
    "SET LOCAL jit = off; "  # the compilation would take longer than the statements
    f"{postgres_sync(is_local=True)}"
)
"""Each transaction makes its settings, because a pooler may give it any session, and then pass that to others."""
HINTS = {
    "42501": "Grant the right to the user of url.",
    "25006": "Let url name the primary, and a user whose transactions may write.",
    "23514": "Create a partition for the row.",
}


class PostgresTables:
    """The ``Database`` for PostgreSQL. Its attribute ``copied`` is the fast path, which writes rows with COPY."""

    dialect = "postgresql"

    def __init__(self, connection: psycopg.AsyncConnection[Any]) -> None:
        self._connection = connection
        self._depth = 0
        self.copied = BulkCopy(connection)

    @contextmanager
    def _errors(self, *, of_rows: bool = False) -> Iterator[None]:
        """Translate the server's errors. ``of_rows`` marks statements that write rows: a record may be at fault."""
        try:
            yield
        except psycopg.Error as error:
            state, reason = error.sqlstate or "", error.diag.message_primary or str(error)
            if of_rows and state in ("23505", "23503", "23001", "23P01", "21000"):
                raise ConflictError(reason) from error
            has_no_partition = state == "23514" and not error.diag.constraint_name
            if of_rows and state[:2] in ("22", "23", "54") and not has_no_partition:
                null_in = error.diag.column_name or "" if state == "23502" else ""
                raise RefusedError(reason, null_in=null_in, is_type=state[:2] == "22") from error
            if isinstance(error, psycopg.OperationalError) and state[:2] != "53":  # such as a deadlock
                raise (ConnectionResetError if self._connection.closed else ConnectionError)(str(error)) from error
            if of_rows and state[:2] == "P0":  # a trigger, which may refuse this row or all of them
                raise
            raise TableError(f"PostgreSQL refuses the write: {reason}.", hint=HINTS.get(state, "")) from error

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[None]:
        """Begin a transaction, or within one a savepoint.

        Deferred constraints are checked at once. A violation then fails the statement that causes it, instead of the
        commit, so that the writer can find that change and keep it pending.
        """
        self._depth += 1
        try:
            with self._errors(of_rows=True):
                async with self._connection.transaction():
                    if self._depth == 1:
                        await self._run(SETTINGS)
                    yield
        finally:
            self._depth -= 1

    async def query(self, statement: str, *arguments: Any) -> list[Any]:
        with self._errors():
            cursor = await self._connection.execute(statement.replace("?", "%s").encode(), arguments)
            return await cursor.fetchall() if cursor.description else []

    async def _run(self, statement: str, rows: str | None = None, *, of_rows: bool = False) -> list[Any]:
        if rows is not None:
            statement = statement.replace("%", "%%").replace(ROWS, "%s")
        with self._errors(of_rows=of_rows or rows is not None):
            arguments = None if rows is None else (rows,)
            cursor = await self._connection.execute(statement.encode(), arguments, prepare=False)
            return await cursor.fetchall() if cursor.description else []

    async def own_table(self, name: str, definition: str = "") -> int | None:
        """Return the OID of one of the sink's state tables, or None. With a ``definition``, create it if it is missing.

        Existence is checked first, because even CREATE TABLE IF NOT EXISTS needs the CREATE privilege.
        """
        select = "SELECT to_regclass(?)::oid::bigint"
        if (await self.query(select, name))[0][0] is None and definition:
            await self.lock(TableName("", name), is_exclusive=True)
            try:
                await self._run(f"CREATE TABLE IF NOT EXISTS {name} ({definition})")
            except DestinationError as error:
                hint = f"Create it, and grant the user of url all rights on it: CREATE TABLE {name} ({definition})"
                raise TableError(f"{name} cannot be created: {error.__cause__}".splitlines()[0], hint=hint) from error
        found: int | None = (await self.query(select, name))[0][0]
        return found

    async def lock(self, name: TableName, *, is_exclusive: bool) -> None:
        number = int.from_bytes(hashlib.blake2b(f"ottla {name}".encode(), digest_size=7).digest())
        await self.query(f"SELECT pg_advisory_xact_lock{'' if is_exclusive else '_shared'}(?::bigint)", number)

    async def describe(self, name: TableName) -> DestinationTable | None:
        _check_lengths(*name)
        described = await self.query(TABLE, qualified(name))
        if not described:
            return None
        oid, is_referenced, has_row_security, has_children, is_unlogged, indexes, attributes = described[0]
        names = {number: column for number, column, *_ in attributes or ()}
        unique = {number for _, _, numbers in indexes or () for number in numbers}
        columns = {
            row[1]: Column(*row[1:8], row[0] in unique or 0 in unique, *row[8:])  # type: ignore[call-arg]
            for row in attributes or ()
        }
        key = next((numbers for is_primary, _, numbers in indexes or () if is_primary), ())
        arbiters = [frozenset(map(names.__getitem__, numbers)) for _, is_plain, numbers in indexes or () if is_plain]
        primary_key = tuple(names[number] for number in key)
        table = DestinationTable(name, oid, columns, primary_key, [] if has_children else arbiters, is_referenced)
        table.has_row_security, table.has_children, table.is_unlogged = has_row_security, has_children, is_unlogged
        return table

    def column_type(self, declared: str, dialect: str) -> str | None:
        return postgres_type(declared, dialect)

    def inferred_type(self, value: bytes, *, is_key: bool) -> str:
        return {b'"': "text", b"t": "boolean", b"f": "boolean", b"{": "jsonb", b"[": "jsonb"}.get(value[:1], "numeric")

    def changed_type(self, column: Column, declared: str, dialect: str) -> str | None:
        """Return the wider type that a column needs, or None. A SQLite source's types are too vague to widen one."""
        return None if dialect == "sqlite" else widened(column.type, declared)

    def key_type(self, column: Column) -> str:
        return column.type

    def converter(self, table: DestinationTable, column: Column, name: str, shape: RecordShape) -> Converter:
        declared, is_sqlite = shape.types.get(name, ""), shape.dialect == "sqlite"
        if shape.has_bytes(name, is_binary=column.type == "bytea"):
            return lambda value: b'"\\\\x%b"' % msgspec.json.decode(value, type=bytes).hex().encode()
        if is_sqlite and column.type == "bytea":
            return lambda value: _unless_null(value, b'"\\\\x%b"' % text_of(value).encode().hex().encode())
        if is_sqlite and column.type in JSONS:  # SQLite stores documents as text
            return lambda value: _unless_null(value, msgspec.json.encode(text_of(value)))
        if column.type in JSONS or (declared in JSONS and not is_sqlite):
            if name in shape.nulls:
                return lambda value: msgspec.json.encode(bytes(value).decode())
            return lambda value: _unless_null(value, msgspec.json.encode(bytes(value).decode()))
        if column.type in INTEGER_DIGITS and shape.schema_type(name) == "boolean":  # see ``is_column_for``
            return lambda value: {b"true": b"1", b"false": b"0"}.get(bytes(value), bytes(value))
        kind, source = parse_type(column.type), parse_type(declared)
        if kind is None or not can_round(kind) or (source is not None and not is_sqlite and holds(kind, source)):
            return bytes
        if not declared and kind.name.startswith("character"):
            return bytes  # a text that is too long is refused

        def checked(value: msgspec.Raw) -> bytes:
            if bytes(value) != b"null" and is_rounded(text_of(value), kind):
                raise RoundedError
            return bytes(value)

        return checked

    async def create(self, name: TableName, types: dict[str, str], key: Sequence[str]) -> None:
        _check_lengths(*types)
        if not await self.query("SELECT 1 FROM pg_namespace WHERE nspname = ?", name.schema):
            await self.lock(TableName(name.schema, ""), is_exclusive=True)
            await self._run(f"CREATE SCHEMA IF NOT EXISTS {quoted(name.schema)}")
        columns = ", ".join(f"{quoted(column)} {kind}" for column, kind in types.items())
        await self._run(f"CREATE TABLE {qualified(name)} ({columns}, PRIMARY KEY ({', '.join(map(quoted, key))}))")

    async def _alter(self, table: DestinationTable, action: str) -> None:
        await self._run(f"ALTER TABLE {qualified(table.name)} {action}")

    async def add_column(self, table: DestinationTable, name: str, kind: str) -> None:
        _check_lengths(name)
        await self._alter(table, f"ADD COLUMN {quoted(name)} {kind}")

    async def set_type(self, table: DestinationTable, name: str, kind: str) -> None:
        await self._alter(table, f"ALTER COLUMN {quoted(name)} TYPE {kind} USING {quoted(name)}::{kind}")

    async def allow_null(self, table: DestinationTable, name: str) -> None:
        await self._alter(table, f"ALTER COLUMN {quoted(name)} DROP NOT NULL")

    async def set_primary_key(self, table: DestinationTable, key: Sequence[str]) -> None:
        select = "SELECT conname FROM pg_constraint WHERE conrelid = ?::bigint::oid AND contype = 'p'"
        drops = "".join(f"DROP CONSTRAINT {quoted(name)}, " for (name,) in await self.query(select, table.id))
        await self._alter(table, f"{drops}ADD PRIMARY KEY ({', '.join(map(quoted, key))})")

    async def rename_column(self, table: DestinationTable, old: str, new: str) -> None:
        _check_lengths(new)
        await self._alter(table, f"RENAME COLUMN {quoted(old)} TO {quoted(new)}")

    async def is_empty(self, table: DestinationTable) -> bool:
        return not await self._run(f"SELECT 1 FROM {qualified(table.name)} LIMIT 1")

    async def delete_all(self, table: DestinationTable) -> None:
        """Empty a table with DELETE. TRUNCATE needs its own privilege, blocks readers, and fails with foreign keys."""
        await self._restrict(table)
        await self._run(f"DELETE FROM {qualified(table.name)}", of_rows=True)
        if table.has_row_security and not await self.is_empty(table):
            raise _no_policy(table, "DELETE")

    async def _restrict(self, table: DestinationTable, rows: "_Rows | None" = None, match: str = "") -> None:
        """Raise ConflictError if deleting ``rows`` (default: all) would cascade to other rows by a foreign key."""
        cascades = await self.query(CASCADES, table.id) if table.is_referenced else []
        if not cascades:
            return
        target, argument = f"{qualified(table.name)} t", rows.json() if rows else None
        deleted = f"{target} JOIN {rows.source} ON {match}" if rows else target
        # The lock makes other transactions wait with new references.
        await self._run(f"SELECT count(*) FROM (SELECT FROM {deleted} FOR UPDATE OF t) locked", argument)
        for constraint, schema, child, is_own, pairs in cascades:
            refers = " AND ".join(f"c.{quoted(theirs)} = t.{quoted(ours)}" for theirs, ours in pairs)
            columns = ", ".join(dict.fromkeys(f"t.{quoted(ours)}" for _, ours in pairs))
            stays = (
                " WHERE NOT EXISTS (SELECT FROM d WHERE (d.tableoid, d.ctid) = (c.tableoid, c.ctid))" if is_own else ""
            )
            select = f"SELECT 1 FROM d t JOIN {qualified(TableName(schema, child))} c ON {refers}{stays} LIMIT 1"
            if await self._run(f"WITH d AS (SELECT t.tableoid, t.ctid, {columns} FROM {deleted}) {select}", argument):
                raise ConflictError(f"rows of {child} refer to a row of an earlier generation, by {constraint}")

    async def keys(self, table: DestinationTable, names: Sequence[str]) -> list[Sequence[str]]:
        return await self._run(f"SELECT {_texts(names)} FROM {qualified(table.name)} t")

    async def delete(self, table: DestinationTable, changes: Sequence[KeyChange]) -> None:
        rows = _Rows(table, [change.key for change in changes])
        if changes[0].is_restricted:
            await self._restrict(table, rows, rows.match(changes[0]))
        await self._run(f"DELETE FROM {rows.target} USING {rows.source} WHERE {rows.match(changes[0])}", rows.json())
        await self._check_policy(rows, rows.match(changes[0]), "DELETE")

    async def _check_policy(self, rows: "_Rows", condition: str, command: str, done: Set[int] = frozenset()) -> None:
        """Raise TableError if row-level security skipped a row. ``done`` has the indexes of the changed rows."""
        if rows.table.has_row_security:
            visible = await self._run(f"SELECT r.n FROM {rows.target}, {rows.source} WHERE {condition}", rows.json())
            if any(number not in done for (number,) in visible):
                raise _no_policy(rows.table, command)

    async def write(self, table: DestinationTable, changes: Sequence[KeyChange]) -> list[KeyChange]:
        first = changes[0]
        await self._replace_changed_identities(table, changes)
        rows = _Rows(table, [change.row or {} for change in changes])
        is_partial = bool(first.lacks) or first.is_obsolete
        if not is_partial and _can_upsert(table, first):
            await self._run(upsert(table, rows.written, rows.select(), list(first.key)), rows.json())
            return []
        absent = list(changes)
        if first.key:
            updated = await self._update(rows, first)
            absent = [change for number, change in enumerate(changes) if number not in updated]
        if absent and not is_partial:
            await self._insert(table, [change.row or {} for change in absent])
        return absent if is_partial else []

    async def _replace_changed_identities(self, table: DestinationTable, changes: Sequence[KeyChange]) -> None:
        """Delete and reinsert the rows in which a non-key GENERATED ALWAYS identity column has changed."""
        first = changes[0]
        names = list(first.row or ())
        identities = [name for name in names if table.columns[name].is_identity and name not in first.key]
        if identities and first.key:  # UPDATE cannot set them
            rows = _Rows(table, [change.row or {} for change in changes])
            differs = " OR ".join(f"t.{quoted(name)} <> {rows.value(name)}" for name in identities)
            old = await self._removed(rows, f"{rows.match(first)} AND ({differs})")
            if any(old):
                await self._insert(table, [was | row for was, row in zip(old, rows.cells, strict=True) if was])

    async def _update(self, rows: "_Rows", first: KeyChange) -> set[int]:
        """Update the rows that exist, and return their indexes in ``rows``."""
        names = [name for name in rows.written if name not in first.key and not rows.table.columns[name].is_identity]
        if names:
            updates = ", ".join(f"{quoted(name)} = {rows.value(name)}" for name in names)
            statement = f"UPDATE {rows.target} SET {updates} FROM {rows.source} WHERE {rows.match(first)} RETURNING r.n"
        else:
            statement = f"SELECT r.n FROM {rows.target}, {rows.source} WHERE {rows.match(first)}"
        found = {number for (number,) in await self._run(statement, rows.json())}
        await self._check_policy(rows, rows.match(first), "UPDATE", found)
        return found

    async def _insert(self, table: DestinationTable, cells: list[Cells]) -> None:
        rows = _Rows(table, cells)
        await self._run(upsert(table, rows.written, rows.select(), []), rows.json())

    async def _removed(self, rows: "_Rows", condition: str) -> list[Cells]:
        names = [column.name for column in rows.table.columns.values() if not column.is_generated]
        statement = f"DELETE FROM {rows.target} USING {rows.source} WHERE {condition} RETURNING r.n, {_texts(names)}"
        found = await self._run(statement, rows.json())
        await self._check_policy(rows, condition, "DELETE")
        return rows.by_number(names, found)

    async def vacate(self, table: DestinationTable, changes: Sequence[KeyChange]) -> list[Cells]:
        """Free these rows' values in unique columns for use by other rows, and return their old cells.

        The rows are deleted. If foreign keys refer to the table, their nullable unique columns are set to NULL instead;
        if there are none, this raises ConflictError.
        """
        rows = _Rows(table, [change.key for change in changes])
        if not table.is_referenced:
            return await self._removed(rows, rows.match(changes[0]))
        names = [
            column.name
            for column in table.columns.values()
            if column.is_unique and not (column.is_not_null or column.is_generated or column.name in changes[0].key)
        ]
        if not names:
            raise ConflictError
        joined = f"{rows.source} WHERE {rows.match(changes[0])}"
        old = await self._run(f"SELECT r.n, {_texts(names)} FROM {rows.target}, {joined}", rows.json())
        nulls = ", ".join(f"{quoted(name)} = NULL" for name in names)
        await self._run(f"UPDATE {rows.target} SET {nulls} FROM {joined}", rows.json())
        return rows.by_number(names, old)

    async def copy(
        self, table: DestinationTable, runs: Sequence[RecordRun], delete: Callable[[list[bytes]], list[KeyChange]]
    ) -> bool:
        rows = None if table.has_children else self.copied.rows_of(table, runs)
        if rows is None:
            return False
        deletions = delete(rows.gone)
        for are_new in (True, False) if self.copied.are_new else (False,):
            try:
                async with self.transaction():
                    if deletions:
                        await self.delete(table, deletions)
                    if rows.values:
                        await (self.copied.insert if are_new else self.copied.upsert)(table, rows)
                return True
            except ConflictError:
                self.copied.exist()
            except NotCopyable, RefusedError, TableError, psycopg.Error:
                break  # the general path explains the error, or can write the rows
        self.copied.fail()
        return False


def _can_upsert(table: DestinationTable, change: KeyChange) -> bool:
    """Whether INSERT ON CONFLICT can apply a change. That needs all NOT NULL columns even if the row exists."""
    names = change.row or ()
    lacks_required = any(
        column.is_not_null and not column.has_default and column.name not in names for column in table.columns.values()
    )
    return frozenset(change.key) in table.arbiters and not (lacks_required or change.is_exact)


class _Rows:
    """Rows that all have the same columns, and are passed to a statement as one JSON argument.

    In the statement, their alias is ``r``, and that of the table is ``t``.
    """

    def __init__(self, table: DestinationTable, cells: list[Cells]) -> None:
        self.table, self.cells = table, cells
        self._aliases = {name: f"c{number}" for number, name in enumerate(cells[0])}
        self.written = [name for name in self._aliases if not table.columns[name].is_generated]
        self.target = f"{qualified(table.name)} AS t"
        casts = ((alias, table.columns[name].cast) for name, alias in self._aliases.items())
        columns = "".join(f", {alias} {'text' if cast in JSONS else cast}" for alias, cast in casts)
        self.source = f"json_to_recordset({ROWS}) AS r(n int{columns})"

    def json(self) -> str:
        """Return the rows as a JSON list, which is the statement's argument. Each has its index as ``n``."""
        form = ('{"n":%d' + "".join(f',"{alias}":%b' for alias in self._aliases.values()) + "}").encode()
        rows = b",".join(form % (number, *row.values()) for number, row in enumerate(self.cells))
        try:
            return f"[{rows.decode()}]"
        except UnicodeDecodeError as error:
            raise RefusedError(str(error)) from None

    def value(self, name: str) -> str:
        cast = self.table.columns[name].cast
        return f"r.{self._aliases[name]}" + (f"::{cast}" if cast in JSONS else "")

    def select(self) -> str:
        return f"SELECT {', '.join(map(self.value, self.written))} FROM {self.source}"

    def match(self, change: KeyChange) -> str:
        """Return the SQL condition that joins the table ``t`` with these rows on the key columns of ``change``."""
        conditions = [f"t.{quoted(name)} = {self.value(name)}" for name in change.key]
        for name in change.key:
            column = self.table.columns[name]
            if change.is_exact and column.is_ambiguous:
                text = "concat({})" if column.type == "bpchar" else "{}::text"  # a cast would drop trailing spaces
                stored, sent = text.format(f"t.{quoted(name)}"), text.format(self.value(name))
                conditions.append(f'{stored} COLLATE "C" = {sent}')
        return " AND ".join(conditions)

    def by_number(self, names: Sequence[str], found: list[Any]) -> list[Cells]:
        """Convert query results ``(row index, *values)`` to one dict per input row, empty for rows not found."""
        cells = {number: dict(zip(names, map(msgspec.json.encode, texts), strict=True)) for number, *texts in found}
        return [dict(cells.get(number, {})) for number in range(len(self.cells))]


def _no_policy(table: DestinationTable, command: str) -> TableError:
    hint = f"Create a policy for {command}, or give the user of url BYPASSRLS."
    return TableError(f"row-level security lets {command} skip rows of {table.name}.", hint=hint)


def _texts(names: Sequence[str]) -> str:
    return ", ".join(f"CASE WHEN num_nulls(t.{quoted(name)}) = 0 THEN concat(t.{quoted(name)}) END" for name in names)


def _unless_null(value: msgspec.Raw, cell: bytes) -> bytes:
    return b"null" if bytes(value) == b"null" else cell


def _check_lengths(*names: str) -> None:
    for name in names:
        if len(name.encode()) > NAME_BYTES:
            raise TableError(f"PostgreSQL would cut the name {name:.200} to {NAME_BYTES} bytes.", hint="Shorten it.")
