"""Keeps a table of PostgreSQL current in Iceberg. Give the URL of a scratch database with wal_level=logical.

The source's replication slot retains WAL afterwards, until you drop the slot or the database.
"""

import os
import subprocess
import sys
import time
from pathlib import Path

import psycopg
from psycopg.rows import dict_row
from pyiceberg.catalog import Catalog, load_catalog

CONNECTORS = """
[inventory]
use = "postgres-source"
url = "${env:SHOP_URL}"
tables = ["public.products"]

[inventory-lake]
use = "iceberg-sink"
topics = ["public.products"]
warehouse = "lake"
every_s = 1
"""
CREATE = "CREATE TABLE products (id integer PRIMARY KEY, name text, price integer)"
CHANGES = (
    "INSERT INTO products VALUES (1, 'tea', 450), (2, 'coffee', 520)",
    "DELETE FROM products WHERE name = 'tea'",
    "ALTER TABLE products ALTER price TYPE numeric(8,2) USING price / 100.0",
)


def copied_rows(catalog: Catalog) -> list[dict[str, object]]:
    """Return the products in Iceberg, or none if there is no such table yet."""
    if not catalog.table_exists("public.products"):
        return []
    scan = catalog.load_table("public.products").scan(selected_fields=("id", "name", "price"))
    return scan.to_arrow().sort_by("id").to_pylist()


def main(url: str) -> None:
    """Run both connectors, and print the Iceberg table when it has followed each change."""
    Path("lake.toml").write_text(CONNECTORS)
    Path("lake").mkdir(exist_ok=True)
    catalog = load_catalog("ottla", uri="sqlite:///lake/catalog.db")
    command = [Path(sys.executable).with_name("ottla"), "connect", "run", "lake.toml"]
    with psycopg.connect(url, autocommit=True, row_factory=dict_row) as database:
        database.execute(CREATE)
        with subprocess.Popen(command, env={**os.environ, "SHOP_URL": url}) as connect:
            try:
                for change in CHANGES:
                    database.execute(change)
                    expected = database.execute("SELECT * FROM products ORDER BY id").fetchall()
                    while (rows := copied_rows(catalog)) != expected:
                        if connect.poll() is not None:
                            raise SystemExit("Connect has stopped.")
                        time.sleep(0.2)
                    print(f"{change}\n  {rows}")
            finally:
                connect.terminate()


if __name__ == "__main__":
    if len(sys.argv) != 2:
        raise SystemExit(__doc__)
    main(sys.argv[1])
