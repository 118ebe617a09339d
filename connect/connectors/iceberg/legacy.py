"""Iceberg tables that release 0.3.0 has created, and captured records of release 0.2.0."""

from collections.abc import Collection
from pathlib import Path

from pyiceberg.table import Table

from ..tables.records import named_key
from .catalog import CATALOG_FILE, address_of
from .state import CREATED


def has_undeclared_fields(value: bytes, columns: Collection[str]) -> bool:
    """Recognize a transformed record of release 0.2.0, which did not flag it in the header ``ottla.table``."""
    return any(name not in columns for name in named_key(value))


def owning_catalog(table: Table) -> str | None:
    """Infer the catalog that owns a table created by Ottla 0.3.0, which did not store the owner.

    That is possible only with the default catalog of a directory: the owner is the nearest ``catalog.db`` above the
    table's files. Returns None in all other cases.
    """
    warehouse = table.catalog.properties.get("warehouse")
    if CREATED not in table.properties or f"file://{address_of(table.catalog)}" != f"{warehouse}/{CATALOG_FILE}":
        return None
    candidates = (parent / CATALOG_FILE for parent in Path(table.location().removeprefix("file://")).parents)
    return next((str(path.resolve()) for path in candidates if path.exists()), None)
