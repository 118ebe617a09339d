"""An outbox table in SQLite."""

import sqlite3
from pathlib import Path
from typing import Any

from ...tasks.calls import call
from ..sqlite.database import open_database
from .batches import OutboxTable, Unavailable

BUSY_MS = 1_000


class SqliteOutbox(OutboxTable):
    """An outbox table in a SQLite file. The file may be created or replaced while the connector runs."""

    def __init__(self, path: Path, name: str) -> None:
        super().__init__(name)
        self._path = path
        self._connection: sqlite3.Connection | None = None
        self._inode: int | None = None

    def _literal(self, text: str) -> str:
        return "'" + text.replace("'", "''") + "'"

    def _identity(self) -> str:
        return "ottla_inode()"

    async def _execute(self, statement: str, *, is_claim: bool = False) -> list[Any]:
        rows: list[Any] = await call(self._run, statement)  # SQLite serializes all writes, and syncs them
        return rows

    def _run(self, statement: str) -> list[Any]:
        try:
            return self._connected().execute(statement).fetchall()
        except sqlite3.OperationalError as error:
            if str(error).startswith("no such table"):
                raise self._missing() from error
            if error.sqlite_errorname.startswith("SQLITE_BUSY"):
                raise Unavailable(f"a lock on {self._path}") from error
            raise

    def _connected(self) -> sqlite3.Connection:
        try:
            inode = self._path.stat().st_ino
        except FileNotFoundError:
            raise Unavailable(f"the file {self._path.absolute()}") from None
        if self._connection is None or inode != self._inode:
            self._disconnect()
            self._connection, self._inode = open_database(str(self._path), writes=True), inode
            self._connection.execute(f"PRAGMA busy_timeout = {BUSY_MS}")
            self._connection.create_function("ottla_inode", 0, lambda: str(inode))
        return self._connection

    def _disconnect(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    async def close(self) -> None:
        await call(self._disconnect)
