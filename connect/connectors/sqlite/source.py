"""The source for SQLite: rows of tables, and those that come later."""

import logging
import sqlite3
import time
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import msgspec

from ottla.client import ConfigError

from ...connector import Source
from ...model import Headers, Position, Record
from ...table_headers import BLOBS, KEY, TABLE, TableHeader
from ..rows import key_of
from ..tables.destination import quoted
from .database import columns_of, open_database, primary_key
from .new_rows import NewRows, SqliteRow, rowid_name

log = logging.getLogger("ottla.connect")

COUNTING_SHARE = 0.05
"""Counting the rows of a table takes at most this share of the time, unless it takes less than ``CHEAP_S``."""
CHEAP_S = 0.1
WARN_S = 60.0


class SqliteSource(Source):
    """The rows of tables as JSON objects, each with its primary key as the record's key, and later rows.

    New rows are found by the number that SQLite gives each row. If rows change, name a column that grows with each
    change. Deleted rows are not noticed. If numbers are used again, rows may come twice.
    """

    file: str
    """The database."""
    tables: list[str]
    """The names of tables or views."""
    topic: str = "{table}"
    """The topic. ``{table}`` is replaced."""
    column: str = ""
    """A column that grows with each change, such as ``updated_at``. A view needs one."""

    def open(self) -> None:  # type: ignore[override]
        """See Connector.open."""
        self._count_at_s: dict[str, float] = {}
        self._warned_s: dict[str, float] = {}
        self._key_types: dict[tuple[str, str], set[type]] = {}
        with closing(open_database(self.file, writes=False)) as database:
            for table in self.tables:
                self._place(database, table)

    def units(self) -> list[str]:  # type: ignore[override]
        """See Source.units."""
        return self.tables

    def read(self, unit: str, position: Any) -> Iterator[list[Record] | Position]:  # type: ignore[override]
        """See Source.read. No transaction is open while it yields, since that could block the application."""
        topic, counts = self.topic.replace("{table}", unit), time.monotonic() >= self._count_at_s.get(unit, 0.0)
        with closing(open_database(self.file, writes=False)) as database:
            database.text_factory = _text
            while True:
                began_s = time.monotonic()
                database.execute("BEGIN")
                with database:
                    keys = primary_key(columns_of(database, unit))
                    headers = self._headers(database, unit, keys)
                    new = NewRows(database, unit, self._place(database, unit), self._warn)
                    definition = _definition(database, unit) | {"column": self.column}
                    begin = position
                    if why := _outdated(database, unit, position, definition):
                        self._warn(f"{why}, so {unit} is read again from its first row")
                        begin = {"rowid": None, "value": None, "seen": [], "anchors": [], "count": 0}
                    rows, after = (new.by_column if self.column else new.by_rowid)(begin, counts=counts)
                    after = after and after | definition
                    self._check_keys(database, unit, keys, rows)
                if counts and (took_s := time.monotonic() - began_s) > CHEAP_S:
                    self._count_at_s[unit] = began_s + took_s / COUNTING_SHARE
                if not rows:
                    if after != position:
                        yield Position(after)
                    return
                records = [Record(topic, row, _key(row, keys), headers + _blobs(row)) for row in rows]
                records[-1].position = position = after
                counts = False
                yield records

    def _check_keys(self, database: sqlite3.Connection, table: str, keys: list[str], rows: list[SqliteRow]) -> None:
        """Warn about keys that only SQLite tells apart: several NULLs, and values such as 1 and '1'."""
        for name in keys if rows else ():
            values = [row[name] for row in rows]
            if (table, name) not in self._key_types:  # values are ordered by their types first
                for end in ("min", "max"):
                    values += database.execute(f"SELECT {end}({quoted(name)}) FROM {quoted(table)}").fetchone()
            types = self._key_types.setdefault((table, name), set())
            types.update(int if isinstance(value, float) else type(value) for value in values if value is not None)
            if None in values or len(types) > 1:
                what = "NULL" if None in values else "values of several types"
                self._warn(f"the key column {table}.{name} has {what}, so a sink or compaction may merge its rows")

    def _place(self, database: sqlite3.Connection, table: str) -> str:
        """Return the expression that orders the rows of a table. Raises ConfigError."""
        columns = columns_of(database, table)
        if self.column and self.column not in columns:
            raise ConfigError(f"{table} has no column {self.column}.", hint=f"It has {', '.join(columns)}.")
        place = quoted(self.column) if self.column else rowid_name(database, table)
        if place is None:
            raise ConfigError(f"the rows of {table} have no numbers.", hint="Set column to one that grows.")
        return place

    def _headers(self, database: sqlite3.Connection, table: str, keys: list[str]) -> Headers:
        select = "SELECT name, iif(upper(type) = 'ANY', '', type) FROM pragma_table_xinfo(?) WHERE hidden <> 1"
        types = dict(database.execute(select, (table,)).fetchall())
        about = msgspec.json.encode(TableHeader(self.connector_name, "main", table, columns=types, dialect="sqlite"))
        return ((KEY, msgspec.json.encode(keys)), (TABLE, about)) if keys else ((TABLE, about),)

    def _warn(self, text: str) -> None:
        now_s = time.monotonic()
        self._warned_s = {each: at_s for each, at_s in self._warned_s.items() if now_s < at_s + WARN_S}
        if text not in self._warned_s:
            self._warned_s[text] = now_s
            log.warning("%s: %s", self.connector_name or self.file, text)


def _definition(database: sqlite3.Connection, table: str) -> dict[str, Any]:
    """Return what a position notes about its table. A table that replaces another has another root page."""
    select = "SELECT rootpage FROM sqlite_master WHERE type IN ('table', 'view') AND name = ? COLLATE NOCASE"
    (page,) = database.execute(select, (table,)).fetchone() or (0,)
    return {"page": page, "columns": list(columns_of(database, table))}


def _outdated(database: sqlite3.Connection, table: str, position: Any, definition: dict[str, Any]) -> str:
    """Return why the rows before a position must be read again, or nothing. Released positions note no definition."""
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


def _blobs(row: SqliteRow) -> Headers:
    names = [name for name, value in row.items() if isinstance(value, bytes)]
    return ((BLOBS, msgspec.json.encode(names)),) if names else ()


def _key(row: SqliteRow, keys: list[str]) -> str | None:
    return key_of([str(row[name]) for name in keys]) if keys else None


def _text(data: bytes) -> str | bytes:
    """Return a text. One that is no UTF-8 becomes base64 in JSON, as a blob does."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data
