"""Opens SQLite databases, and inspects their tables."""

import sqlite3
from pathlib import Path

from ottla.client import ConfigError

from ..durable_commits import SQLITE_SYNC

WAIT_S = 30.0
"""How long a statement waits while another program writes."""


def open_database(file: str, *, writes: bool) -> sqlite3.Connection:
    """Open an existing database. Raises ConfigError if the file is missing or is not a database."""
    path = Path(file)
    if not path.is_file():
        raise ConfigError(f"there is no file {file}.", hint="Create the database first.")
    database = sqlite3.connect(
        f"{path.resolve().as_uri()}?mode={'rw' if writes else 'ro'}",
        uri=True,
        timeout=WAIT_S,
        isolation_level=None,
        check_same_thread=False,  # calls come from several threads, but never two at once
    )
    try:
        database.execute("SELECT 1 FROM sqlite_master").fetchone()
        for statement in SQLITE_SYNC:
            database.execute(statement)
    except sqlite3.DatabaseError as error:
        database.close()
        if error.sqlite_errorname == "SQLITE_NOTADB":
            raise ConfigError(f"{file} is no database of SQLite.") from error
        raise
    return database


def columns_of(database: sqlite3.Connection, table: str) -> dict[str, int]:
    """Map each column of a table to its position in the primary key (from 1), or else to 0. Raises ConfigError."""
    found = dict(database.execute("SELECT name, pk FROM pragma_table_xinfo(?) WHERE hidden <> 1", (table,)).fetchall())
    if not found:
        tables = [
            name for (name,) in database.execute("SELECT name FROM sqlite_master WHERE type IN ('table', 'view')")
        ]
        raise ConfigError(f"there is no table {table}.", hint=f"There are {', '.join(tables) or 'none'}.")
    return found


def primary_key(columns: dict[str, int]) -> list[str]:
    """Return the names of the primary key's columns, in its order."""
    return sorted((name for name, key_position in columns.items() if key_position), key=columns.__getitem__)
