"""Mirrors a table of shop.db into reports.db through a topic. With postgres-source, deletes are mirrored too."""

import sqlite3
import subprocess
import sys
import time
from contextlib import closing, suppress
from pathlib import Path

CONNECTORS = """
[shop]
use = "sqlite-source"
file = "shop.db"
tables = ["products"]
append_only = true

[reports]
use = "sqlite-sink"
file = "reports.db"
topics = ["products"]
table = "products"
create = true
"""


def rows(file: str) -> list[tuple[int, str, int]]:
    """Return the products of a database, or none if it has no such table yet."""
    with suppress(sqlite3.OperationalError), closing(sqlite3.connect(f"file:{file}?mode=ro", uri=True)) as database:
        return database.execute("SELECT id, name, cents FROM products ORDER BY id").fetchall()
    return []


def add_product(name: str, cents: int) -> None:
    """Insert a row into the source, as the shop's own program would."""
    with closing(sqlite3.connect("shop.db")) as database, database:
        database.execute("CREATE TABLE IF NOT EXISTS products (id INTEGER PRIMARY KEY, name TEXT, cents INTEGER)")
        database.execute("INSERT INTO products (name, cents) VALUES (?, ?)", (name, cents))


def show_copy(connect: subprocess.Popen[bytes]) -> None:
    """Wait until the copy equals the source, and print it."""
    while rows("reports.db") != rows("shop.db"):
        if connect.poll() is not None:
            raise SystemExit("Connect has stopped.")
        time.sleep(0.1)
    print(rows("reports.db"))


def main() -> None:
    """Run both connectors, and show that a new row arrives in the copy."""
    add_product("tea", 450)
    Path("mirror.toml").write_text(CONNECTORS)
    with subprocess.Popen([Path(sys.executable).with_name("ottla"), "connect", "run", "mirror.toml"]) as connect:
        try:
            show_copy(connect)
            add_product("coffee", 520)
            show_copy(connect)
        finally:
            connect.terminate()


if __name__ == "__main__":
    main()
