"""The SQLite source connector: reads the existing rows of tables, then polls for new ones."""

import hashlib
import logging
import math
import sqlite3
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec

from ottla.client import ConfigError
from ottla.client.capture.captured_tables import CapturedTable
from ottla.client.capture.table_headers import BLOBS, KEY, TABLE, TableHeader

from ...capture.retention import SHARED
from ...connector import Source
from ...model import Bad, Headers, Position, Record
from ..rows import key_of
from ..tables.destination import folded, quoted
from .database import columns_of, open_database, primary_key
from .legacy import with_anchors

log = logging.getLogger("ottla.connect")

# --- new rows ---------------------------------------------------------------------------------------------------------
# Finds the new rows of a table, by their rowids or by a column that grows.
#
# Neither is strictly monotonic. SQLite uses the rowids of deleted rows again, VACUUM renumbers them, and a file or a
# table may be replaced. So a position also has *anchors*, the digests of the last rows and of a few earlier ones, and
# the number of rows before it. If the table contradicts them, it is read again from a point that is still valid: rows
# may then come twice, but are not missed.

ROWS_AT_ONCE, BYTES_AT_ONCE = 1_000, 1 << 20
SAME_MAX = 10_000
"""At most this many rows may have the same value in a column that grows."""
RECENT = 16
"""This many of the last rows are anchors. Before them, the distance between anchors doubles."""

SqliteRow = dict[str, Any]
Anchor = list[Any]
"""The count of rows that were read before a row, its rowid or value, its digest, and the number of its columns."""


def rowid_name(database: sqlite3.Connection, table: str) -> str | None:
    """Return ``rowid`` or an alias of it that no column shadows, or None for a view or a table WITHOUT ROWID."""
    taken = set(map(folded, columns_of(database, table)))
    name = next((each for each in ("rowid", "_rowid_", "oid") if each not in taken), None)
    if database.execute(
        "SELECT 1 FROM sqlite_master WHERE type = 'view' AND name = ? COLLATE NOCASE", (table,)
    ).fetchone():
        return None
    try:
        database.execute(f"SELECT {name or 'rowid'} FROM {quoted(table)} LIMIT 0")
    except sqlite3.OperationalError as error:
        if "no such column" not in str(error):
            raise
        return None
    return name


class NewRows:
    """One poll of a table for new rows, in one transaction. ``cursor_sql`` is the expression that orders the rows."""

    def __init__(self, database: sqlite3.Connection, table: str, cursor_sql: str, warn: Callable[[str], None]) -> None:
        self._database, self._table, self._cursor_sql, self._warn = database, table, cursor_sql, warn
        self._anchors: list[Anchor] = []
        self._count: int | None = None

    def _value(self, expression: str, condition: str = "1", *arguments: Any) -> Any:
        query = f"SELECT {expression} FROM {quoted(self._table)} WHERE {condition}"
        return self._database.execute(query, arguments).fetchone()[0]

    def _rows(self, condition: str, *arguments: Any, extra: str = "0") -> Iterator[tuple[Any, Any, SqliteRow]]:
        """Yield ``(cursor value, value of the SQL expression extra, row)`` for each row that meets ``condition``."""
        query = f"SELECT {self._cursor_sql}, {extra}, * FROM {quoted(self._table)} WHERE {condition}"
        with closing(self._database.execute(query, arguments)) as cursor:
            names = [about[0] for about in cursor.description[2:]]
            for values in cursor:
                yield values[0], values[1], dict(zip(names, map(_finite, values[2:]), strict=True))

    def _is_intact(self, anchor: Anchor) -> bool:
        _, cursor, digest, width = anchor
        return any(
            _digest([*row.values()][:width]) == digest for *_, row in self._rows(f"{self._cursor_sql} = ?", cursor)
        )

    def _add_anchors(self, rows: list[tuple[Any, SqliteRow]]) -> None:
        first = self._anchors[-1][0] + 1 if self._anchors else 0
        last = first + len(rows) - 1

        def is_kept(number: int) -> bool:
            return last - number < RECENT or number % (1 << (last - number).bit_length() - 1) == 0

        self._anchors = [anchor for anchor in self._anchors if is_kept(anchor[0])] + [
            [number, cursor, _digest([*row.values()]), len(row)]
            for number, (cursor, row) in enumerate(rows, first)
            if is_kept(number)
        ]

    def _anchors_up_to(self, last: Any) -> list[Anchor]:
        found = self._rows(f"{self._cursor_sql} <= ? ORDER BY {self._cursor_sql} DESC LIMIT {RECENT}", last)
        self._add_anchors([(cursor, row) for cursor, _, row in found][::-1])
        return self._anchors

    def _has_reached(self, rowid: int) -> bool:
        return self._sequence() >= rowid or bool(self._value("count(*) > 0", f"{self._cursor_sql} >= ?", rowid))

    def _has_grown(self, count: int) -> bool:
        has_grown = self._count is not None and count > self._count
        if has_grown:
            self._warn(f"{self._table} has new rows before its position, so it is read again from its first row")
        self._count = count
        return has_grown

    def by_rowid(self, position: Any, *, counts: bool) -> tuple[list[SqliteRow], Any]:
        """Return the next rows, and the position after them.

        With ``counts``, it also counts the rows before the position, which is slow, to notice rows inserted there.
        """
        last, position = None, with_anchors(position, self._anchors_up_to, self._has_reached)
        if position is not None:
            last, self._anchors, self._count = position["rowid"], list(position["anchors"]), position["count"]
        valid = None if last is None else self._valid_rowid(last)
        if valid != last:
            self._count = None
            if self._value("count(*)", f"{self._cursor_sql} BETWEEN ? AND ?", _after(valid), last):
                self._warn(f"rows of {self._table} up to the rowid {last} have changed, so they are read again")
        if valid is not None and (counts or self._count is None):
            count = self._database.execute(f"SELECT count(*) FROM {quoted(self._table)}").fetchone()[0]
            if self._has_grown(count - self._value("count(*)", f"{self._cursor_sql} > ?", valid)):
                valid = None
        if valid is None:
            self._anchors, self._count = [], 0
        condition = f"{self._cursor_sql} {'>=' if valid is None else '>'} ? ORDER BY {self._cursor_sql}"
        rows: list[tuple[Any, SqliteRow]] = []
        size = 0
        for cursor, _, row in self._rows(condition, _after(None) if valid is None else valid):
            rows.append((cursor, row))
            size += _size(row)
            if len(rows) == ROWS_AT_ONCE or size >= BYTES_AT_ONCE:
                break
        if not rows and position is None:
            return [], None
        self._add_anchors(rows)
        count = (self._count or 0) + len(rows)
        after = {"rowid": rows[-1][0] if rows else valid, "anchors": self._anchors, "count": count}
        return [row for _, row in rows], after

    def _valid_rowid(self, last: int) -> int | None:
        """Return the rowid up to which the table still has the rows that were read, or None to read it all again.

        An anchor is the digest of a row that was read. SQLite never reuses a rowid below that of an existing row, so
        the rows up to the last intact anchor are still those that were read.
        """
        is_changed = self._sequence() < last
        while self._anchors and not self._is_intact(self._anchors[-1]):
            is_changed |= self._value("count(*) > 0", f"{self._cursor_sql} = ?", self._anchors.pop()[1])
        if not self._anchors:  # AUTOINCREMENT begins again in a table that was dropped and created
            is_changed |= self._value("count(*) > 0", f"{self._cursor_sql} <= ?", last)
        if not is_changed:
            return last
        return self._anchors[-1][1] if self._anchors else None

    def _sequence(self) -> float:
        """Return the highest rowid that AUTOINCREMENT has assigned in the table, or minus infinity if none."""
        if not self._database.execute("SELECT 1 FROM sqlite_master WHERE name = 'sqlite_sequence'").fetchone():
            return -math.inf
        select = "SELECT seq FROM sqlite_sequence WHERE name = ? COLLATE NOCASE"
        found = self._database.execute(select, (self._table,)).fetchone()
        return found[0] if found else -math.inf

    def by_column(self, position: Any, *, counts: bool) -> tuple[list[SqliteRow], Any]:
        """Return the next rows in the order of the cursor column, and the position after them. See ``by_rowid``.

        The position has the last cursor value, and the digests of the rows with that value.
        """
        position = with_anchors(position, self._anchors_up_to, self._has_reached)
        value, seen = self._resume_point(position, counts=counts)
        since = f"{self._cursor_sql} IS NOT NULL AND ? IS NULL" if value is None else f"{self._cursor_sql} >= ?"
        rows: list[tuple[Any, SqliteRow]] = []
        present: set[str] = set()  # the rows that have the value now
        equal: Counter[str] = Counter()
        begin, size, passed = value, 0, 0
        for cursor, is_same, row in self._rows(
            f"{since} ORDER BY {self._cursor_sql}", value, value, extra=f"{self._cursor_sql} = ?"
        ):
            if isinstance(cursor, bytes) or cursor != _finite(cursor):
                raise ConfigError(
                    f"{self._cursor_sql} of {self._table} is {cursor!r:.100}.", hint="Use numbers or texts."
                )
            if cursor != value and not (is_same and value == begin):
                value, passed, seen, present, equal = cursor, passed + len(present), set(), set(), Counter()
            digest = _digest(row)
            equal[digest] += 1
            digest += f"-{equal[digest]}" if equal[digest] > 1 else ""
            present.add(digest)
            if digest not in seen:
                rows.append((cursor, row))
                size += _size(row)
                if len(rows) == ROWS_AT_ONCE or size >= BYTES_AT_ONCE:
                    present |= seen
                    break
        if len(present) > SAME_MAX:
            reason = f"over {SAME_MAX} rows of {self._table} have {self._cursor_sql} = {value!r:.100}."
            raise ConfigError(reason, hint="Use a finer column.")
        if not rows and position is None:
            return [], None
        self._add_anchors(rows)
        after = {
            "value": value,
            "seen": sorted(present),
            "anchors": self._anchors,
            "count": (self._count or 0) + passed,
        }
        return [row for _, row in rows], after

    def _resume_point(self, position: Any, *, counts: bool) -> tuple[Any, set[str]]:
        """Return the cursor value to resume at (None: the start), and the digests of the rows already read there."""
        value, seen = self._valid_value(position, counts) if position else (None, set[str]())
        if value is None:
            self._anchors, self._count = [], 0
        if counts and self._value("count(*)", f"{self._cursor_sql} IS NULL"):
            raise ConfigError(
                f"{self._table} has rows in which {self._cursor_sql} is NULL, which would never be read.",
                hint="Give them a value, and let a default or a trigger set it in new rows.",
            )
        return value, seen

    def _valid_value(self, position: Any, counts: bool) -> tuple[Any, set[str]]:
        """Validate a position, and return the cursor value to resume at and the digests of the rows read at it.

        Returns ``(None, set())`` if the table contradicts the position, and must be read from its start.
        """
        value, seen, before = position["value"], set(position["seen"]), f"{self._cursor_sql} < ?"
        self._anchors, self._count = list(position["anchors"]), position.get("count")
        if value is None:
            return None, set()
        if self._anchors and not any(map(self._is_intact, reversed(self._anchors))):
            if self._value("count(*) > 0", before, value):
                self._warn(f"{self._table} has none of the rows that were read, so it is read again from its first row")
                return None, set()
            self._anchors = []
        if (counts or self._count is None) and self._has_grown(self._value("count(*)", before, value)):
            return None, set()
        if counts and not self._value(
            "count(*) > 0", f"{self._cursor_sql} >= ?", value
        ):  # later rows may have lower values
            value = self._value(f"max({self._cursor_sql})")
            digests = Counter(_digest(row) for *_, row in self._rows(f"{self._cursor_sql} = ?", value))
            seen = {
                digest + (f"-{n}" if n > 1 else "") for digest, count in digests.items() for n in range(1, count + 1)
            }
            self._count = self._value("count(*)", before, value)
        return value, seen


def _after(rowid: int | None) -> int:
    return -(1 << 63) if rowid is None else rowid + 1


def _finite(value: Any) -> Any:
    return str(value) if isinstance(value, float) and not math.isfinite(value) else value


def _digest(values: Any) -> str:
    return hashlib.blake2b(msgspec.json.encode(values), digest_size=8).hexdigest()


def _size(row: SqliteRow) -> int:
    return sum(len(value) if isinstance(value, str | bytes) else 8 for value in row.values())


# --- source -----------------------------------------------------------------------------------------------------------

COUNTING_SHARE = 0.05
"""Counting the rows of a table takes at most this share of the time, unless it takes less than ``CHEAP_S``."""
CHEAP_S = 0.1
WARN_S = 60.0
SHARED_KEY_HINT = "They would replace each other. Give the rows keys that are not NULL, and differ as text"


class SqliteSource(Source):
    """Reads and polls tables. Each row becomes a JSON object, with its primary key as the record's key.

    It needs either ``column``, to find changed rows, or ``append_only``. Deleted rows are not noticed.
    """

    file: str
    """The database."""
    tables: list[str]
    """The names of tables or views."""
    topic: str = "{table}"
    """The topic. ``{table}`` is replaced."""
    share_topics: bool = False
    """Whether it may write to a topic that has another source's table. Rows with equal keys replace each other."""
    column: str = ""
    """A column that grows with each change, such as ``updated_at``. A view needs one."""
    append_only: bool = False
    """States that rows never change. Without ``column``, new rows are then found by their rowid."""

    captures_tables = True
    origin_settings = ()  # a position has digests of rows

    def open(self) -> None:  # type: ignore[override]
        if not (self.column or self.append_only):
            raise ConfigError(
                "sqlite-source would miss the updates of rows, because it has no column that shows them.",
                hint='Set column to one that grows with each change, such as column = "updated_at". '
                "If rows never change, set append_only = true.",
            )
        self._count_at_s: dict[str, float] = {}
        self._warned_s: dict[str, float] = {}
        self._key_types: dict[tuple[str, str], set[type]] = {}
        with closing(open_database(self.file, writes=False)) as database:
            for table in self.tables:
                self._cursor_expression(database, table)

    def units(self) -> list[str]:  # type: ignore[override]
        return self.tables

    def read(self, unit: str, position: Any) -> Iterator[list[Record | Bad] | Position]:  # type: ignore[override]
        """Yield a table's new rows. No transaction is open during a yield, since it could block the application."""
        topic, counts = self.topic.replace("{table}", unit), time.monotonic() >= self._count_at_s.get(unit, 0.0)
        with closing(open_database(self.file, writes=False)) as database:
            database.text_factory = _text
            while True:
                began_s = time.monotonic()
                database.execute("BEGIN")
                with database:
                    keys = primary_key(columns_of(database, unit))
                    about = self._described(database, unit)
                    new = NewRows(database, unit, self._cursor_expression(database, unit), self._warn)
                    definition = _definition(database, unit) | {"column": self.column}
                    begin = position
                    if reason := _outdated(database, unit, position, definition):
                        self._warn(f"{reason}, so {unit} is read again from its first row")
                        begin = {"rowid": None, "value": None, "seen": [], "anchors": [], "count": 0}
                    rows, after = (new.by_column if self.column else new.by_rowid)(begin, counts=counts)
                    after = after and after | definition
                    shared = self._shared_keys(database, unit, keys, rows)
                if counts and (took_s := time.monotonic() - began_s) > CHEAP_S:
                    self._count_at_s[unit] = began_s + took_s / COUNTING_SHARE
                self._declare(topic, about, keys, resumes=position is not None)
                if not rows:
                    if after != position:
                        yield Position(after)
                    return
                headers = _headers(about, keys)
                records = [Record(topic, row, _key(row, keys), headers + _blobs(row)) for row in rows]
                records[-1].position = position = after
                counts = False
                items: list[Record | Bad] = [*records]
                for index in shared:
                    reason = f"another row of {unit} has the record key {records[index].key!r:.100}. {SHARED_KEY_HINT}"
                    items[index] = Bad(records[index], reason)
                yield items

    def _shared_keys(
        self, database: sqlite3.Connection, table: str, keys: list[str], rows: list[SqliteRow]
    ) -> list[int]:
        """Return the indexes of the rows whose record key is also another row's, as with NULLs, or with 1 and '1'."""
        suspects: set[int] = set()
        for name in keys if rows else ():
            values = [row[name] for row in rows]
            if (table, name) not in self._key_types:  # values are ordered by their types first
                for end in ("min", "max"):
                    values += database.execute(f"SELECT {end}({quoted(name)}) FROM {quoted(table)}").fetchone()
            types = self._key_types.setdefault((table, name), set())
            types.update(int if isinstance(value, float) else type(value) for value in values if value is not None)
            if None in values or len(types) > 1:
                suspects.update(index for index, row in enumerate(rows) if row[name] is None or len(types) > 1)
        return [index for index in suspects if _is_key_shared(database, table, keys, rows[index])]

    def _cursor_expression(self, database: sqlite3.Connection, table: str) -> str:
        """Return the expression that orders the rows of a table. Raises ConfigError."""
        columns = columns_of(database, table)
        if self.column and self.column not in columns:
            raise ConfigError(f"{table} has no column {self.column}.", hint=f"It has {', '.join(columns)}.")
        cursor_sql = quoted(self.column) if self.column else rowid_name(database, table)
        if cursor_sql is None:
            raise ConfigError(f"{table} has no rowid.", hint="Set column to one that grows.")
        return cursor_sql

    def _described(self, database: sqlite3.Connection, table: str) -> TableHeader:
        select = "SELECT name, iif(upper(type) = 'ANY', '', type) FROM pragma_table_xinfo(?) WHERE hidden <> 1"
        types = dict(database.execute(select, (table,)).fetchall())
        return TableHeader(self.connector_name, "main", table, columns=types, dialect="sqlite")

    def _declare(self, topic: str, about: TableHeader, keys: list[str], *, resumes: bool) -> None:
        if self.capture_topics is not None:
            risk = SHARED if topic == self.topic and len(self.tables) > 1 else ""
            table = CapturedTable(topic, str(Path(self.file).resolve()), about, tuple(keys), compaction_risk=risk)
            self.capture_topics.declare_from_thread(table, resumes=resumes, may_share=self.share_topics)

    def _warn(self, text: str) -> None:
        now_s = time.monotonic()
        self._warned_s = {each: at_s for each, at_s in self._warned_s.items() if now_s < at_s + WARN_S}
        if text not in self._warned_s:
            self._warned_s[text] = now_s
            log.warning("%s: %s", self.connector_name or self.file, text)


def _definition(database: sqlite3.Connection, table: str) -> dict[str, Any]:
    """Return a table's root page and column names. They are stored in its position, to detect a replaced table."""
    select = "SELECT rootpage FROM sqlite_master WHERE type IN ('table', 'view') AND name = ? COLLATE NOCASE"
    (page,) = database.execute(select, (table,)).fetchone() or (0,)
    return {"page": page, "columns": list(columns_of(database, table))}


def _outdated(database: sqlite3.Connection, table: str, position: Any, definition: dict[str, Any]) -> str:
    """Return why a table must be read again from the start, or "" if ``position`` is still valid."""
    if position is None:
        return ""
    known = definition | (position if isinstance(position, dict) else {})
    if ("value" in known) != bool(definition["column"]) or known["column"] != definition["column"]:
        return "the setting column has changed"
    if known["page"] != definition["page"]:
        return "the table was replaced, or moved by VACUUM"
    if known["columns"] != definition["columns"][: len(known["columns"])]:
        return "a column was renamed or dropped"
    select = "SELECT name FROM pragma_table_xinfo(?) WHERE upper(dflt_value) <> 'NULL' OR hidden > 1"
    added = [name for (name,) in database.execute(select, (table,)) if name not in known["columns"]]
    return f"the column {added[0]} was added with values" if added else ""


def _headers(about: TableHeader, keys: list[str]) -> Headers:
    table = TABLE, msgspec.json.encode(about)
    return ((KEY, msgspec.json.encode(keys)), table) if keys else (table,)


def _blobs(row: SqliteRow) -> Headers:
    names = [name for name, value in row.items() if isinstance(value, bytes)]
    return ((BLOBS, msgspec.json.encode(names)),) if names else ()


def _key(row: SqliteRow, keys: list[str]) -> str | None:
    return key_of([str(row[name]) for name in keys]) if keys else None


def _is_key_shared(database: sqlite3.Connection, table: str, keys: list[str], row: SqliteRow) -> bool:
    alike = {quoted(name): _with_same_text(row[name]) for name in keys}
    condition = " AND ".join(f"({' OR '.join([f'{name} IS ?'] * len(values))})" for name, values in alike.items())
    query = f"SELECT {', '.join(alike)} FROM {quoted(table)} WHERE {condition}"
    with closing(database.execute(query, [value for values in alike.values() for value in values])) as cursor:
        same = (found for found in cursor if _key(dict(zip(keys, found, strict=True)), keys) == _key(row, keys))
        return len(list(islice(same, 2))) > 1


def _with_same_text(value: Any) -> list[Any]:
    """Return the values of SQLite that may give the same part of a record's key as ``value``."""
    values = [value, text := str(value)]
    with suppress(ValueError):
        values.append(float(text))
        if -(1 << 63) <= int(text) < 1 << 63:
            values.append(int(text))
    return values


def _text(data: bytes) -> str | bytes:
    """Decode a text value. Invalid UTF-8 stays bytes, which become base64 in JSON, as a blob does."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data
