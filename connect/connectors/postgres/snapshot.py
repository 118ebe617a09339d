"""Reads rows from tables while they change: the chunks of a table snapshot, and the columns that a change lacks.

This corresponds to Debezium's incremental snapshots. Each chunk has the rows after the last key, as one transaction
snapshot sees them. The chunk is written once the change stream reaches a watermark, an LSN after that snapshot. Until
then, a row is dropped from the chunk if a transaction that the snapshot does not see changes it, since that change is
newer. LSNs do not show what a snapshot sees: with a synchronous standby, a commit can be in the WAL long before it is
visible. For the same reason, nothing is read until queries see all transactions that were received.
"""

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import NamedTuple

import msgspec
import psycopg
from psycopg import sql

from ottla.client import ConfigError

from .catalog import Attribute, TypeCache, read_tables, with_oid
from .connection import Blocked, SourceConnection
from .messages import position_of
from .position import WHOLE, TableState
from .row_changes import BOOL, JSON, NUMBERS, TEXT, TIMES, TextRow, json_kind
from .row_format import EncodedRows, keys_of
from .selection import SourceTable, TableSelection

ROWS, FIRST_ROWS, BYTES = 20_000, 200, 8 << 20
"""The maximum rows of a query, the rows of the first one, and the bytes after which a query returns no further row."""
OID, CHARACTERS, VARCHAR = 26, 1042, 1043
SAME_IN_JSON = (NUMBERS | JSON | {BOOL, CHARACTERS, *TIMES}) - {OID}
"""OIDs of the types that the server writes into JSON as ``json_value`` does."""
XIDS = 1 << 32
"""Changes carry only the lower 32 bits of a transaction id."""
_STATUS = """
SELECT txid_current_snapshot()::text, pg_is_in_recovery(), (extract(epoch FROM clock_timestamp()) * 1e6)::int8,
    CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END::text
"""
_WRITERS = """
SELECT virtualtransaction, pid FROM pg_locks WHERE locktype = 'relation' AND granted AND relation::int8 = ANY(%s)
AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
AND mode IN ('RowExclusiveLock', 'AccessExclusiveLock')
"""
_LIMITED = """
SELECT {fields} FROM (SELECT *, sum(octet_length(doc)) OVER (ROWS UNBOUNDED PRECEDING) AS total FROM ({rows}) a) b
WHERE coalesce(total, 0) - coalesce(octet_length(doc), 0) < {limit}
"""


class TransactionSnapshot(NamedTuple):
    """The transactions that a query sees: all below ``end`` except ``open``."""

    oldest: int
    end: int
    open: frozenset[int]

    @classmethod
    def parse(cls, text: str) -> "TransactionSnapshot":
        """Parse the text of ``txid_current_snapshot()``, such as ``100:104:100,102``."""
        oldest, end, rest = text.split(":")
        return cls(int(oldest), int(end), frozenset(map(int, filter(None, rest.split(",")))))

    def sees(self, transaction: int) -> bool:
        """Whether a transaction is visible in the snapshot. Its id may be a 32-bit xid, without the epoch."""
        number = self.end + (transaction - self.end + XIDS // 2) % XIDS - XIDS // 2
        return number < self.end and number not in self.open


class ServerStatus(NamedTuple):
    """The status of the server at one point in time. ``lsn`` is the end of the WAL that it can send."""

    snapshot: TransactionSnapshot
    is_standby: bool
    time_us: int
    lsn: int


async def read_status(session: SourceConnection) -> ServerStatus:
    """Query the server's current transaction snapshot, its time, and the end of its WAL."""
    snapshot, is_standby, time_us, lsn = await session.row(_STATUS)
    return ServerStatus(TransactionSnapshot.parse(snapshot), is_standby, time_us, position_of(lsn))


async def watermark(session: SourceConnection) -> int:
    """Return an LSN after all commits that earlier queries have seen, which the replication stream will reach soon."""
    statement = """
        SELECT pg_is_in_recovery() OR NOT bool_and(has_function_privilege(oid, 'EXECUTE')) FROM pg_proc
        WHERE proname = 'pg_logical_emit_message'
    """
    if await session.value(statement):
        return (await read_status(session)).lsn
    # The commit of this message flushes the WAL, also that of transactions with synchronous_commit = off.
    return position_of(await session.value("SELECT pg_logical_emit_message(true, 'ottla', '')::text"))


class SnapshotChunk:
    """A chunk of a table snapshot. Its rows are held back until the change stream reaches the LSN ``until``.

    ``last`` is the primary key after which the next chunk begins, or None if this is the final chunk.
    """

    def __init__(
        self, table: SourceTable, status: ServerStatus, until: int, rows: EncodedRows, last: tuple[str, ...] | None
    ) -> None:
        self.table = table
        self.until = until
        self.last = last
        self.time_us = status.time_us
        self._rows = rows
        self._snapshot = status.snapshot
        self._keys: frozenset[bytes] | None = None
        self._changed: set[bytes] = set()

    def changed(self, keys: Iterable[bytes], transaction: int) -> None:
        """Drop the rows with these keys, unless the chunk's snapshot has seen the transaction that changed them."""
        if not self._snapshot.sees(transaction):
            if self._keys is None:
                self._keys = frozenset(self._rows.keys)
            self._changed |= self._keys.intersection(keys)

    @property
    def rows(self) -> EncodedRows:
        """The chunk's rows, without those that a change from the WAL has superseded."""
        if not self._changed:
            return self._rows
        keys, values, nulls = self._rows
        kept = [index for index, key in enumerate(keys) if key not in self._changed]
        left = {new_index: nulls[index] for new_index, index in enumerate(kept) if index in nulls}
        return EncodedRows([keys[index] for index in kept], [values[index] for index in kept], left)


class TableChanged(Blocked):
    """A table's definition in the database no longer matches the one that the connector works with."""


class SnapshotReader:
    """Queries tables for the chunks of a snapshot, and for column values that a change lacks.

    Each row of a chunk is a JSON object, or with ``as_texts`` a JSON array of its columns as text.
    """

    def __init__(
        self,
        session: SourceConnection,
        selection: TableSelection,
        types: TypeCache,
        publication: str,
        *,
        as_texts: bool,
    ) -> None:
        self._session, self._selection, self._types, self._publication = session, selection, types, publication
        self._as_texts = as_texts
        self._counts: dict[tuple[str, bool], int] = {}  # rows for the next query, by table and whether it is a chunk
        self._writers: dict[tuple[int, int], tuple[set[str], int]] = {}  # open when the snapshot of a table began

    async def read_chunk(
        self, table: SourceTable, state: TableState, on_query_sent: Callable[[], object]
    ) -> SnapshotChunk:
        """Read the next chunk of a table. Calls ``on_query_sent`` just before it queries the rows. Raises Blocked."""
        await self._check_writers(table, state)
        async with self._locked(table, is_unchanged=True):
            status = await read_status(self._session)
            conditions = await self._conditions(table, state.copies[0])
            count = self._counts.get((str(table), True), min(ROWS, FIRST_ROWS))
            on_query_sent()
            rows, last = await self._rows(table, conditions, state.after, count)
        size = self._adapt(table, rows.values, is_chunk=True)
        has_more = len(rows.keys) == count or size >= BYTES
        return SnapshotChunk(table, status, await watermark(self._session), rows, last if has_more else None)

    async def sample(self, table: SourceTable, count: int) -> SnapshotChunk:
        """Read up to ``count`` rows from the start of a table, without writing to the database. Raises Blocked."""
        async with self._locked(table, is_unchanged=True):
            rows, _ = await self._rows(table, await self._conditions(table, WHOLE), None, count)
            return SnapshotChunk(table, await read_status(self._session), 0, rows, None)

    async def columns(
        self, table: SourceTable, key: Sequence[str], rows: Sequence[TextRow], names: Sequence[str]
    ) -> list[TextRow | None]:
        """Return the current values of the columns ``names`` for each row, or None for a row that is gone.

        One call reads a limited number of rows and bytes, so the list may cover only a prefix of ``rows``. Raises
        Blocked, and TableChanged if a migration has changed the key or removed a column.
        """
        rows = rows[: self._counts.get((str(table), False), FIRST_ROWS)]
        async with self._locked(table) as now:
            by_name = {column.name: column for column in now.columns}
            if set(key) != set(now.key_names) or not set(names) <= by_name.keys():
                raise TableChanged(f"the migration of {table}")
            texts = sql.SQL(", ").join(self._text(by_name[name]) for name in names)
            arrays = [sql.SQL("{}::text[]").format([row[name] for row in rows]) for name in key]
            aliases = [sql.Identifier(f"k{index}") for index in range(len(key))]
            given = [
                self._cast(by_name[name], sql.SQL("v.{}").format(it)) for name, it in zip(key, aliases, strict=True)
            ]
            inner = sql.SQL(
                "SELECT (SELECT array_to_json(ARRAY[{}])::text FROM {} t WHERE ({}) = ({})) AS doc "
                "FROM ROWS FROM ({}) WITH ORDINALITY v({}, n) ORDER BY n OFFSET 0"
            ).format(
                texts,
                _relation(now),
                sql.SQL(", ").join(self._compared(by_name[name]) for name in key),
                sql.SQL(", ").join(given),
                sql.SQL(", ").join(sql.SQL("unnest({})").format(array) for array in arrays),
                sql.SQL(", ").join(aliases),
            )
            try:
                documents = await self._session.rows(
                    sql.SQL(_LIMITED).format(fields=sql.SQL("doc"), rows=inner, limit=BYTES)
                )
            except psycopg.DataError as error:  # the key has another type now
                raise TableChanged(f"the migration of {table}") from error
        self._adapt(table, [doc or "" for (doc,) in documents], is_chunk=False)
        return [doc and dict(zip(names, msgspec.json.decode(doc), strict=True)) for (doc,) in documents]

    @asynccontextmanager
    async def _locked(self, table: SourceTable, *, is_unchanged: bool = False) -> AsyncIterator[SourceTable]:
        """Begin a transaction in which no migration can change a table, and yield its definition.

        Raises Blocked. With ``is_unchanged``, raises TableChanged if the definition differs from that in ``table``.
        """
        session, oid = self._session, table.entry.oid
        try:
            async with session.transaction(str(table)):
                name = await session.value("SELECT oid::regclass::text FROM pg_class WHERE oid = %s::int8::oid", oid)
                if name is None:
                    raise TableChanged(f"the migration of {table}")
                await session.execute(sql.SQL("SELECT FROM {} LIMIT 0").format(sql.SQL(name)))
                now = self._selection.one(await read_tables(session, with_oid(oid), self._publication), oid)
                if now is None or now.entry.key is None or (is_unchanged and _shape(now) != _shape(table)):
                    raise TableChanged(f"the migration of {table}")
                await self._types.load((column.type, column.modifier) for column in now.columns)
                if schemas := [each for each in now.entry.key.operator_schemas if each != "pg_catalog"]:
                    # Otherwise ``>`` may be the operator of text, while ORDER BY has that of the type, such as citext.
                    await session.execute("SELECT set_config('search_path', %s, true)", ", ".join(schemas))
                yield now
        except (psycopg.errors.UndefinedTable, psycopg.errors.InvalidSchemaName) as error:
            raise TableChanged(f"the migration of {table}") from error
        except psycopg.errors.CharacterNotInRepertoire as error:
            cause = f"{table} has text that is not UTF-8: {error.diag.message_primary}."
            raise ConfigError(cause, hint="Correct that text, and restart the source.") from error
        except psycopg.errors.InsufficientPrivilege as error:
            raise Blocked(f"the right to read {table}: {error.diag.message_primary}") from error

    async def _check_writers(self, table: SourceTable, state: TableState) -> None:
        """Raise Blocked until the transactions that were writing to a table at the start of its snapshot have ended.

        Logical replication omits the changes that they made before the table was added to the publication.
        """
        known = self._writers.get((state.oid, state.member))
        if known == (set(), 0):
            return
        status = await read_status(self._session)
        holders = dict(await self._session.rows(_WRITERS, [state.oid, *state.partitions]))
        # A standby does not know the locks of its primary, so it waits for all transactions.
        writers, end = known or (set(holders), status.snapshot.end if status.is_standby else 0)
        writers, end = writers & holders.keys(), end if status.snapshot.oldest < end else 0
        self._writers[state.oid, state.member] = writers, end
        if writers:
            process = holders[min(writers)]
            which = (
                "a prepared transaction" if process is None else f"the transaction of the server's process {process}"
            )
            raise Blocked(f"the end of {which}, which writes to {table}")
        if end:
            raise Blocked(f"the end of the transaction {status.snapshot.oldest} on the primary")

    async def _conditions(self, table: SourceTable, partition: int) -> list[sql.Composable]:
        """Return WHERE conditions for the publication's row filter, and for a ``partition`` OID other than WHOLE."""
        found, member = [], table.entry.member
        if partition != WHOLE:
            exists = any(each.table.oid == partition for each in table.partitions)
            statement = "SELECT pg_get_partition_constraintdef(%s::int8::oid)"
            found.append(await self._session.value(statement, partition) if exists else "false")
        if member is not None and member.has_filter:
            statement = "SELECT pg_get_expr(prqual, prrelid) FROM pg_publication_rel WHERE oid = %s::int8::oid"
            found.append(await self._session.value(statement, member.oid))
        return [sql.SQL("({})").format(sql.SQL(each)) for each in found if each]

    async def _rows(
        self, table: SourceTable, conditions: list[sql.Composable], after: Sequence[str] | None, count: int
    ) -> tuple[EncodedRows, tuple[str, ...] | None]:
        """Return up to ``count`` rows that follow the primary key ``after``, and the last one's key (None if empty)."""
        key = table.key
        documents = [] if self._as_texts else [column for column in table.columns if self._kind(column) in JSON]
        query = self._rows_query(table, documents, conditions, after, count)
        result = (await self._session.execute(query)).pgresult
        assert result is not None
        if not result.ntuples:
            return EncodedRows([], [], {}), None
        # Columns of bytes take less than half of the time of ``fetchall``.
        get, numbers = result.get_value, range(result.ntuples)
        columns = [[get(row, column) or b"" for row in numbers] for column in range(result.nfields)]
        nulls = {
            index: [column.name for column, flag in zip(documents, flags.decode(), strict=True) if flag == "1"]
            for index, flags in enumerate(columns[-1] if documents else ())
            if b"1" in flags
        }
        ranks = sorted(range(len(key)), key=lambda rank: key[rank].number)
        rows = EncodedRows(keys_of([columns[rank] for rank in ranks]), columns[len(key)], nulls)
        return rows, tuple(column[-1].decode() for column in columns[: len(key)])

    def _rows_query(
        self,
        table: SourceTable,
        documents: Sequence[Attribute],
        conditions: list[sql.Composable],
        after: Sequence[str] | None,
        count: int,
    ) -> sql.Composed:
        """Return the query for one chunk of a snapshot.

        It selects the key columns, the encoded row, and flags for which of the columns ``documents`` hold JSON null.
        """
        comma, key = sql.SQL(", "), table.key
        compared = comma.join(map(self._compared, key))
        later: sql.Composable = sql.SQL("true")
        if after is not None:
            values = comma.join(self._cast(column, sql.Literal(it)) for column, it in zip(key, after, strict=True))
            later = sql.SQL("({}) > ({})").format(compared, values)
        null = sql.SQL("CASE WHEN btrim({}::text, E' \\t\\r\\n') = 'null' THEN '1' ELSE '0' END")
        fields = {f"k{rank}": self._text(column) for rank, column in enumerate(key)}
        fields["doc"], joined = self._document(table)
        if documents:
            fields["nulls"] = sql.SQL(" || ").join(null.format(_name(column)) for column in documents)
        inner = sql.SQL("SELECT {} FROM (SELECT {} FROM {} WHERE {}) t{} WHERE {} ORDER BY {} LIMIT {}").format(
            comma.join(sql.SQL("{} AS {}").format(value, sql.Identifier(name)) for name, value in fields.items()),
            comma.join(sql.Identifier(column.name) for column in table.columns),
            _relation(table),
            sql.SQL(" AND ").join(conditions or [sql.SQL("true")]),
            joined,
            later,
            compared,
            count,
        )
        return sql.SQL(_LIMITED).format(fields=comma.join(map(sql.Identifier, fields)), rows=inner, limit=BYTES)

    def _adapt(self, table: SourceTable, values: Sequence[bytes | str], *, is_chunk: bool) -> int:
        """Set the next query's row limit so that it returns about BYTES. Returns the size of ``values`` in bytes."""
        size = sum(map(len, values))
        self._counts[str(table), is_chunk] = max(1, min(ROWS, BYTES * len(values) // size if size else FIRST_ROWS))
        return size

    def _document(self, table: SourceTable) -> tuple[sql.Composable, sql.Composable]:
        """Return the SQL expression that encodes a row as JSON, and the addition to FROM that it needs.

        The server encodes faster than Python. Columns are cast so that it writes the same values as ``json_value``.
        """
        if self._as_texts:
            texts = sql.SQL(", ").join(map(self._text, table.columns))
            return sql.SQL("array_to_json(ARRAY[{}])::text").format(texts), sql.SQL("")
        values = []
        for column in table.columns:
            kind = self._kind(column)
            value = _name(column) if kind in SAME_IN_JSON else self._text(column)
            value = sql.SQL("{}::int8").format(_name(column)) if kind == OID else value
            values.append(sql.SQL("{} AS {}").format(value, sql.Identifier(column.name)))
        return sql.SQL("row_to_json(r.*)::text"), sql.SQL(", LATERAL (SELECT {}) r").format(sql.SQL(", ").join(values))

    def _kind(self, column: Attribute) -> int:
        return json_kind(self._types.known[column.type, column.modifier].type)

    def _text(self, column: Attribute) -> sql.Composable:
        """Return an SQL expression that formats a column as logical replication does.

        A plain cast to text would differ for types such as inet.
        """
        if column.type in (TEXT, VARCHAR, *NUMBERS):
            return sql.SQL("{}::text").format(_name(column))
        text = "CASE WHEN num_nulls({0}) = 0 THEN format('%s', {0}) END COLLATE \"C\""
        return sql.SQL(text).format(_name(column))

    def _cast(self, column: Attribute, value: sql.Composable) -> sql.Composable:
        return sql.SQL("{}::{}").format(value, sql.SQL(self._types.known[column.type, column.modifier].cast))

    def _compared(self, column: Attribute) -> sql.Composable:
        """Return the SQL to compare a key column by. A domain over an enum has no operators, so it is cast."""
        kind = self._types.known[column.type, column.modifier].type
        return self._cast(column, _name(column)) if kind.is_domain and kind.kind == "e" else _name(column)


def _name(column: Attribute) -> sql.Composable:
    return sql.Identifier("t", column.name)


def _relation(table: SourceTable) -> sql.Composable:
    """Return the table's name for a FROM clause. Its partitions are included, but not tables that inherit from it."""
    return sql.SQL(table.entry.quoted if table.entry.kind == "p" else f"ONLY {table.entry.quoted}")


def _shape(table: SourceTable) -> object:
    return table.entry, {(each.table.oid, each.table.file, each.attachment) for each in table.partitions}
