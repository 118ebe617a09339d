"""The source for SQLite: rows of tables, and those that come later."""

import hashlib
import math
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import msgspec

from ottla.client import ConfigError

from ...connector import Source
from ...model import Record
from ..rows import key_of
from ..tables.destination import quoted
from .database import columns_of, open_database, primary_key

ROWS_AT_ONCE = 1_000
SAME_MAX = 10_000
"""At most so many rows may have the same value in a column that grows."""

Row = dict[str, Any]


class SqliteSource(Source):
    """The rows of tables as JSON objects, each with its primary key as the record's key, and later rows.

    New rows are found by the number that SQLite gives each row. If rows change, name a column that grows with each
    change. Deleted rows are not noticed.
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
        with closing(open_database(self.file, writes=False)) as database:
            for table in self.tables:
                columns = columns_of(database, table)
                if self.column and self.column not in columns:
                    raise ConfigError(f"{table} has no column {self.column}.", hint=f"It has {', '.join(columns)}.")
                if not self.column and not _has_numbers(database, table):
                    raise ConfigError(f"the rows of {table} have no numbers.", hint="Set column to one that grows.")

    def units(self) -> list[str]:  # type: ignore[override]
        """See Source.units."""
        return self.tables

    def read(self, unit: str, position: Any) -> Iterator[list[Record]]:  # type: ignore[override]
        """See Source.read."""
        with closing(open_database(self.file, writes=False)) as database:
            database.text_factory = _text
            keys = primary_key(columns_of(database, unit))
            pieces = (
                _by_column(database, unit, self.column, position) if self.column else _new(database, unit, position)
            )
            for rows, after in pieces:
                topic = self.topic.replace("{table}", unit)
                records = [Record(topic, row, _key(row, keys)) for row in rows]
                records[-1].position = after
                yield records


def _new(database: sqlite3.Connection, table: str, position: int | None) -> Iterator[tuple[list[Row], int]]:
    """Yield rows by their numbers, which SQLite gives them."""
    while True:
        cursor = database.execute(
            f"SELECT rowid, * FROM {quoted(table)} WHERE rowid > ? ORDER BY rowid LIMIT ?",
            (-(1 << 63) if position is None else position, ROWS_AT_ONCE),
        )
        names = [about[0] for about in cursor.description[1:]]
        found = cursor.fetchall()
        if not found:
            return
        position = found[-1][0]
        yield [_row(names, values[1:]) for values in found], position


def _by_column(database: sqlite3.Connection, table: str, column: str, position: Any) -> Iterator[tuple[list[Row], Any]]:
    """Yield rows in the order of a column. Several may share a value, so the position has their digests, too."""
    value, seen = (position["value"], set(position["seen"])) if position else (None, set[str]())
    place = quoted(column)
    while True:
        since = f"{place} IS NOT NULL AND ? IS NULL" if value is None else f"{place} >= ?"
        cursor = database.execute(
            f"SELECT * FROM {quoted(table)} WHERE {since} ORDER BY {place} LIMIT ?", (value, ROWS_AT_ONCE + len(seen))
        )
        names = [about[0] for about in cursor.description]
        news: list[Row] = []
        for values in cursor.fetchall():
            row = _row(names, values)
            if row[column] != value:
                value, seen = row[column], set()
            digest = hashlib.blake2b(msgspec.json.encode(row), digest_size=8).hexdigest()
            if digest not in seen:
                seen.add(digest)
                news.append(row)
        if not news:
            return
        if len(seen) > SAME_MAX:
            raise ConfigError(
                f"over {SAME_MAX} rows of {table} have {column} = {value!r:.100}.", hint="Use a finer one."
            )
        yield news, {"value": value, "seen": sorted(seen)}


def _has_numbers(database: sqlite3.Connection, table: str) -> bool:
    """Whether SQLite numbers the rows. Views and tables WITHOUT ROWID have no such numbers."""
    try:
        found = database.execute(f"SELECT typeof(rowid) FROM {quoted(table)} LIMIT 1").fetchone()
    except sqlite3.OperationalError:
        return False
    kind = database.execute("SELECT type FROM sqlite_master WHERE name = ?", (table,)).fetchone()
    return bool(found != ("null",) and kind != ("view",))


def _row(names: list[str], values: tuple[Any, ...]) -> Row:
    return {
        name: str(value) if isinstance(value, float) and not math.isfinite(value) else value
        for name, value in zip(names, values, strict=True)
    }


def _key(row: Row, keys: list[str]) -> str | None:
    return key_of([str(row[name]) for name in keys]) if keys else None


def _text(data: bytes) -> str | bytes:
    """Return a text. One that is no UTF-8 becomes base64 in JSON, as a blob does."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data
