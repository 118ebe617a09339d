"""The Iceberg tables that ``--lake`` adds to a query. They are read with pyiceberg, so DuckDB needs no extension."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from difflib import get_close_matches
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pyarrow.dataset as ds

from ottla.client.errors import OttlaError
from ottla.common.command_errors import NotFound, UsageProblem
from ottla.connect import DestinationError
from ottla.connect.configuration import BUILT_IN, read_tables
from ottla.connect.connectors.iceberg.settings import require_iceberg

from .arguments import time_ms
from .names import QueryTables, TableName, check_case
from .scans import ScannedTable

if TYPE_CHECKING:
    from ottla.connect.connectors.iceberg.reader import TableSnapshot

DIRECTORY_CATALOG, SINK = "lake", "iceberg-sink"


class LakeTable(ds.Dataset):  # type: ignore[misc]
    """An Iceberg table for DuckDB. It is an Arrow dataset, since DuckDB pushes columns and filters only into those."""

    def __init__(self, snapshot: "TableSnapshot") -> None:
        self._snapshot = snapshot
        self.scans = ScannedTable(snapshot.schema, snapshot.batches)

    @property
    def schema(self) -> pa.Schema:
        return self._snapshot.schema

    def scanner(self, columns: Sequence[str] | None = None, filter: ds.Expression | None = None, **_: Any) -> Any:
        """Return a scanner that reads on demand. Arrow's own would read ahead of DuckDB without a limit."""
        schema = self.schema if columns is None else pa.schema(map(self.schema.field, columns))
        return SimpleNamespace(to_reader=lambda: self.scans.reader(schema, self._snapshot.batches(columns, filter)))


@contextmanager
def read_errors(reported_as: type[OttlaError]) -> Iterator[None]:
    """Raise a failure of a catalog or an object store in the block as the error ``reported_as``."""
    try:
        yield
    except DestinationError as error:
        raise reported_as(str(error)) from error


def import_reader() -> None:
    """Import pyiceberg and the reader. Raises ConfigError if the extra is missing."""
    require_iceberg()
    import_module("ottla.connect.connectors.iceberg.reader")


def lake_settings(location: str) -> dict[str, dict[str, Any]]:
    """Return the settings of each Iceberg catalog at a ``--lake`` location, by catalog name. Raises OttlaError."""
    require_iceberg()
    path = Path(location.removeprefix("file://")).expanduser()
    if path.is_dir():
        return {DIRECTORY_CATALOG: {"warehouse": str(path)}}
    hint = f"Give the directory of a warehouse, or the TOML file that has the {SINK}."
    if not path.exists():
        raise UsageProblem("--lake names no directory or file", hint=hint)
    sinks = {name: given for name, given in read_tables(path).items() if given.get("use") in (SINK, BUILT_IN[SINK])}
    if not sinks:
        raise UsageProblem(f"{location} has no {SINK}", hint=hint)
    check_case(sinks)
    return sinks


def table_names(location: str) -> Iterator[str]:
    """Yield the qualified names of all tables at a ``--lake`` location. Raises OttlaError and DestinationError."""
    catalogs = lake_settings(location)  # first, since it reports a missing extra
    from ottla.connect.connectors.iceberg.reader import CatalogReader

    for catalog, settings in catalogs.items():
        with closing(CatalogReader(settings)) as reader:
            yield from (f"{catalog}.{name}" for name in reader.table_names())


def open_tables(
    settings: dict[str, Any], tables: QueryTables, stack: ExitStack, as_of: str | None
) -> Iterator[tuple[TableName, LakeTable]]:
    """Open the query's tables in the catalog with these settings, and yield each with its name. Raises OttlaError."""
    from ottla.connect.connectors.iceberg.reader import AsOf, CatalogReader

    earlier = None if as_of is None else AsOf(as_of, time_ms(as_of))
    reader = stack.enter_context(closing(CatalogReader(settings)))
    names = {name[1:]: name for name in tables.names}
    check_case(".".join(identifier) for identifier in names)
    for identifier, name in names.items():
        if snapshot := reader.snapshot(identifier, earlier):
            yield name, LakeTable(snapshot)
        elif tables.is_exact:
            nearest = get_close_matches(".".join(identifier), reader.table_names(), n=10, cutoff=0)
            hint = f"It has {', '.join(nearest) or 'no tables yet'}."
            raise NotFound(f"the catalog {name[0]} has no table {'.'.join(identifier)}", hint=hint)
