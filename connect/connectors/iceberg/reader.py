"""Reads the tables of a sink's catalog, for `ottla sql`. Call ``require_iceberg`` first."""

from collections.abc import Generator, Mapping, Sequence
from contextlib import suppress
from dataclasses import fields
from datetime import UTC, datetime
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds
from pyarrow.fs import LocalFileSystem
from pyiceberg import types as iceberg
from pyiceberg.conversions import from_bytes
from pyiceberg.exceptions import NoSuchNamespaceError, NoSuchTableError
from pyiceberg.expressions import AlwaysTrue
from pyiceberg.io.pyarrow import ArrowScan, schema_to_pyarrow
from pyiceberg.manifest import DataFile, ManifestContent, ManifestEntry
from pyiceberg.schema import Schema
from pyiceberg.table import Table
from pyiceberg.table.refs import SnapshotRefType
from pyiceberg.table.snapshots import Snapshot

from ottla.client import ConfigError

from ...settings import configured, normal_name
from .catalog import CatalogAccess, destination_errors
from .connector import IcebergSink
from .copies import BRANCH
from .manifests import live_entries
from .position_deletes import PositionDeletes, rows_of
from .settings import DEFAULT_NAMESPACE
from .sink import IcebergWriter
from .state import ancestors, name_of

_BOUNDED = (
    *(iceberg.IntegerType, iceberg.LongType, iceberg.DecimalType, iceberg.StringType),
    *(iceberg.DateType, iceberg.TimestampType, iceberg.TimestamptzType),
)
"""The types whose bounds are used to skip files. Bounds of floats leave out NaN, DuckDB's highest value."""


class AsOf(NamedTuple):
    """Selects an earlier state of a table: the tag, branch or snapshot id ``name``, or else the one at ``time_ms``."""

    name: str
    time_ms: int | None


def _as_of(table: Table, wanted: AsOf) -> Table:
    """Return a view of the table at the ``wanted`` tag, branch, snapshot or time. Raises ConfigError."""
    ref = table.metadata.refs.get(wanted.name)
    snapshot_id = ref.snapshot_id if ref else int(wanted.name) if wanted.name.isdecimal() else None
    snapshot = None if snapshot_id is None else table.snapshot_by_id(snapshot_id)
    if snapshot is None and wanted.time_ms is None:
        problem = f"the table {name_of(table)} has no tag, branch or snapshot {wanted.name!r}, and that is no time."
        raise ConfigError(problem, hint=f"It has {', '.join(table.metadata.refs) or 'no snapshot yet'}.")
    snapshot = snapshot or _current_at(table, wanted.time_ms or 0)
    # Iceberg reads a branch with the table's schema, and anything else with that of the snapshot.
    is_branch = ref is not None and ref.snapshot_ref_type == SnapshotRefType.BRANCH and wanted.name != BRANCH
    schema = {} if is_branch or snapshot.schema_id is None else {"current_schema_id": snapshot.schema_id}
    metadata = table.metadata.model_copy(update={"current_snapshot_id": snapshot.snapshot_id, **schema})
    return Table(table.name(), metadata, table.metadata_location, table.io, table.catalog)


def _current_at(table: Table, time_ms: int) -> Snapshot:
    """Return the snapshot that was current at ``time_ms``. Raises ConfigError if it has expired, or there was none."""
    by_id, history = {each.snapshot_id: each for each in table.snapshots()}, table.history()
    count = sum(entry.timestamp_ms <= time_ms for entry in history)
    found = by_id.get(history[count - 1].snapshot_id) if count else None
    if found is not None and count < len(history) and (later := by_id.get(history[count].snapshot_id)):
        # A tagged snapshot outlives its successors. If those have expired, one of them may have been current then.
        is_rollback = later in ancestors(table, found.snapshot_id)
        found = found if is_rollback or later.parent_snapshot_id in by_id else None
    if found is None:
        since = datetime.fromtimestamp(history[count].timestamp_ms / 1000, UTC) if count < len(history) else None
        raise ConfigError(
            f"the table {name_of(table)} has no snapshot of that time: it has expired, or the table is newer.",
            hint=f"The next one is of {since.isoformat(timespec='milliseconds')}." if since else "",
        )
    return found


class TableSnapshot:
    """The rows that a table had when it was loaded. They can be read several times."""

    def __init__(self, table: Table) -> None:
        self._table, self._problem = table, f"the table {name_of(table)} cannot be read"
        self.schema = schema_to_pyarrow(table.schema(), include_field_ids=False)
        with destination_errors(self._problem):
            self._entries = live_entries(table, ManifestContent.DATA)
            self._deletes = PositionDeletes(table, live_entries(table, ManifestContent.DELETES))

    def batches(
        self, columns: Sequence[str] | None = None, condition: pc.Expression | None = None
    ) -> Generator[pa.RecordBatch]:
        """Yield Arrow batches with the given ``columns`` of the rows that meet ``condition``."""
        wanted = self.schema.names if columns is None else list(columns)
        tested = [] if condition is None else self._columns_in(condition)
        schema = pa.schema(map(self.schema.field, wanted))
        scan, test = self._scan([*wanted, *tested]), self._scan(tested)
        with destination_errors(self._problem):
            for entry in self._entries if condition is None else self._within_bounds(condition, tested):
                file, deleted = entry.data_file, self._deletes.of(entry)
                if tested and len(tested) < len(wanted) and not any(self._rows(test, file, deleted, condition)):
                    continue
                for rows in self._rows(scan, file, deleted, condition):
                    yield rows.select(wanted).cast(schema)

    def _scan(self, columns: Sequence[str]) -> ArrowScan:
        projection = Schema(*(field for field in self._table.schema().fields if field.name in columns))
        return ArrowScan(self._table.metadata, self._table.io, projection, AlwaysTrue())

    def _rows(
        self, scan: ArrowScan, file: DataFile, deleted: pa.ChunkedArray, condition: pc.Expression | None
    ) -> Generator[pa.RecordBatch]:
        for rows in rows_of(scan, file, deleted):
            rows = rows.cast(pa.schema(map(self.schema.field, rows.schema.names)))
            if len(rows := rows if condition is None else rows.filter(condition)):
                yield rows

    def _columns_in(self, condition: pc.Expression) -> list[str]:
        """Return the columns that a condition uses. Arrow cannot list them, so each is removed to see if that fails."""

        def is_needed(index: int) -> bool:
            try:
                ds.Scanner.from_batches(iter(()), schema=self.schema.remove(index), filter=condition)
            except pa.ArrowInvalid:
                return True
            return False

        return [name for index, name in enumerate(self.schema.names) if is_needed(index)]

    def _within_bounds(self, condition: pc.Expression, columns: Sequence[str]) -> list[ManifestEntry]:
        """Return the data files that, judging by their column statistics, may have a row that meets ``condition``.

        Arrow prunes a dataset of made-up paths, which have the statistics as partition expressions. It opens no file.
        """
        bounded = [each for each in self._table.schema().fields if each.name in columns]
        bounded = [each for each in bounded if isinstance(each.field_type, _BOUNDED)]
        guarantees = [self._guarantee(entry.data_file, bounded) for entry in self._entries]
        numbers = [f"/{number}" for number in range(len(guarantees))]
        files = ds.FileSystemDataset.from_paths(numbers, self.schema, ds.IpcFileFormat(), LocalFileSystem(), guarantees)
        return [self._entries[int(fragment.path[1:])] for fragment in files.get_fragments(condition)]

    def _guarantee(self, file: DataFile, columns: Sequence[iceberg.NestedField]) -> pc.Expression:
        """Return an expression that all rows of a file satisfy, from its minimum and maximum of each of ``columns``."""
        known = pc.scalar(True)
        for column in columns:
            assert isinstance(column.field_type, iceberg.PrimitiveType)
            value, kind = pc.field(column.name), self.schema.field(column.name).type
            for bounds, compare in ((file.lower_bounds, pc.greater_equal), (file.upper_bounds, pc.less_equal)):
                if (bound := (bounds or {}).get(column.field_id)) is not None:
                    within = compare(value, pa.scalar(from_bytes(column.field_type, bound), kind))
                    has_nulls = (file.null_value_counts or {}).get(column.field_id) != 0
                    known &= within | value.is_null() if has_nulls else within
        return known


class CatalogReader:
    """Reads tables from the catalog that an Iceberg sink's settings name. Raises ConfigError and DestinationError."""

    def __init__(self, settings: Mapping[str, Any]) -> None:
        needed = {field.name for field in fields(CatalogAccess)}
        sink = configured(IcebergSink, {name: value for name, value in settings.items() if normal_name(name) in needed})
        assert isinstance(sink, IcebergWriter)
        self._catalog = sink.existing_catalog()

    def close(self) -> None:
        self._catalog.close()

    def snapshot(self, name: tuple[str, ...], as_of: AsOf | None = None) -> TableSnapshot | None:
        """Return the current state of a table or an earlier one, or None if there is no such table."""
        problem = f"the table {'.'.join(name)} cannot be loaded"
        with destination_errors(problem), suppress(NoSuchTableError, NoSuchNamespaceError):
            table = self._catalog.load_table(name if len(name) > 1 else (DEFAULT_NAMESPACE, *name))
            return TableSnapshot(table if as_of is None else _as_of(table, as_of))
        return None

    def table_names(self, namespace: tuple[str, ...] = ()) -> list[str]:
        with destination_errors("the tables cannot be listed"):
            names = [".".join(name) for name in self._catalog.list_tables(namespace)] if namespace else []
            for child in self._catalog.list_namespaces(namespace):
                names += self.table_names(child) if len(child) > len(namespace) else []
        return sorted(names)
