"""A shop's SQLite database with an outbox, and its real relay, for simulated clusters."""

import sqlite3
from contextlib import closing
from pathlib import Path

from ottla.client import Client, ConfigError, Outbox
from ottla.connect.configuration import check_connector
from ottla.connect.run import _Run


class Shop:
    """Creates the database at ``path``, unless it exists. Each order is a row and a record in ``topic``."""

    def __init__(self, path: Path, topic: str = "orders") -> None:
        self.path, self.topic, self._outbox = path, topic, Outbox()
        with self._connect() as database:
            database.execute("CREATE TABLE IF NOT EXISTS orders (value BLOB)")
            self._outbox.create_table(database)

    def _connect(self):
        database = sqlite3.connect(self.path)
        database.execute("PRAGMA synchronous = OFF")
        return closing(database)

    def order(self, *values: bytes, key: bytes | None = None) -> None:
        """Commit orders in one transaction."""
        with self._connect() as database, database:
            for value in values:
                database.execute("INSERT INTO orders VALUES (?)", (value,))
                self._outbox.send(database, self.topic, value, key=key)

    def _values(self, query: str) -> list[bytes]:
        with self._connect() as database:
            return [value for (value,) in database.execute(query)]

    def orders(self) -> list[bytes]:
        return self._values("SELECT value FROM orders ORDER BY rowid")

    def in_outbox(self) -> list[bytes]:
        """Return the orders that the outbox still has, relayed or not."""
        return self._values("SELECT value FROM ottla_outbox WHERE value IS NOT NULL ORDER BY id")

    async def relay(self, client: Client, name: str = "relay") -> ConfigError | None:
        """Run a relay as `ottla connect run` does. Returns why it has stopped, as when a second one has fenced it."""
        return await _Run(client, check_connector(name, {"use": "outbox-source", "url": str(self.path)})).run()
