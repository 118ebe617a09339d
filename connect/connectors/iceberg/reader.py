"""Reads the tables of a sink's catalog, for `ottla sql`. Call ``require_iceberg`` first."""

from collections.abc import Generator, Mapping
from contextlib import suppress
from dataclasses import fields
from typing import Any

import pyarrow as pa
from pyiceberg.exceptions import NoSuchNamespaceError, NoSuchTableError
from pyiceberg.expressions import AlwaysTrue
from pyiceberg.io.pyarrow import ArrowScan, _read_all_delete_files, schema_to_pyarrow
from pyiceberg.table import Table

from ottla.client import ConfigError

from ...settings import configured, normal_name
from .catalog import CatalogAccess, destination_errors
from .connector import IcebergSink
from .settings import DEFAULT_NAMESPACE
from .sink import IcebergWriter
from .state import name_of


class TableSnapshot:
    """The rows that a table had when it was loaded. They can be read several times."""

    def __init__(self, table: Table) -> None:
        self._table, self._problem = table, f"the table {name_of(table)} cannot be read"
        self.schema = schema_to_pyarrow(table.schema(), include_field_ids=False)
        with destination_errors(self._problem):
            try:
                self._tasks = list(table.scan().plan_files())
            except (ValueError, NotImplementedError) as error:  # such as equality deletes
                raise ConfigError(f"{self._problem}: {error}") from error

    def batches(self) -> Generator[pa.RecordBatch, None, None]:
        """Yield the rows. pyiceberg's public reader would read ahead of its consumer without a limit."""
        table = self._table
        scan = ArrowScan(table.metadata, table.io, table.schema(), AlwaysTrue())
        with destination_errors(self._problem):
            for task in self._tasks:
                deletes = _read_all_delete_files(table.io, [task])
                for rows in scan._record_batches_from_scan_tasks_and_deletes([task], deletes):
                    yield rows.cast(self.schema)


class CatalogReader:
    """The catalog that the settings of a sink name. Its methods raise ConfigError and DestinationError."""

    def __init__(self, settings: Mapping[str, Any]) -> None:
        needed = {field.name for field in fields(CatalogAccess)}
        sink = configured(IcebergSink, {name: value for name, value in settings.items() if normal_name(name) in needed})
        assert isinstance(sink, IcebergWriter)
        self._catalog = sink.existing_catalog()

    def close(self) -> None:
        """Close the connection to the catalog."""
        self._catalog.close()

    def snapshot(self, name: tuple[str, ...]) -> TableSnapshot | None:
        """Return the current state of a table, or None if there is no such table."""
        problem = f"the table {'.'.join(name)} cannot be loaded"
        with destination_errors(problem), suppress(NoSuchTableError, NoSuchNamespaceError):
            return TableSnapshot(self._catalog.load_table(name if len(name) > 1 else (DEFAULT_NAMESPACE, *name)))
        return None

    def table_names(self, namespace: tuple[str, ...] = ()) -> list[str]:
        """Return the names of all tables below a namespace."""
        with destination_errors("the tables cannot be listed"):
            names = [".".join(name) for name in self._catalog.list_tables(namespace)] if namespace else []
            for child in self._catalog.list_namespaces(namespace):
                names += self.table_names(child) if len(child) > len(namespace) else []
        return sorted(names)
