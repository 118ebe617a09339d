"""The Iceberg tables that ``--lake`` adds to a query. They are read by pyiceberg: DuckDB's extension is a download."""

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from difflib import get_close_matches
from pathlib import Path
from typing import Any

from ottla.client.errors import OttlaError
from ottla.common.command_errors import NotFound, UsageProblem
from ottla.connect import DestinationError
from ottla.connect.configuration import BUILT_IN, read_tables
from ottla.connect.connectors.iceberg.settings import require_iceberg

from .names import QueryTables, TableName, check_case
from .scans import ScannedTable

DIRECTORY_CATALOG, SINK = "lake", "iceberg-sink"


@contextmanager
def read_errors(reported_as: type[OttlaError]) -> Iterator[None]:
    """Report the failure of a catalog or a store, for which a sink would wait."""
    try:
        yield
    except DestinationError as error:
        raise reported_as(str(error)) from error


def lake_settings(location: str) -> dict[str, dict[str, Any]]:
    """Return the settings of each catalog, by its name in queries. Raises OttlaError."""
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
    """Yield the tables of all catalogs, by their names in queries. Raises OttlaError and DestinationError."""
    catalogs = lake_settings(location)  # first, since it reports a missing extra
    from ottla.connect.connectors.iceberg.reader import CatalogReader

    for catalog, settings in catalogs.items():
        with closing(CatalogReader(settings)) as reader:
            yield from (f"{catalog}.{name}" for name in reader.table_names())


def open_tables(
    settings: dict[str, Any], tables: QueryTables, stack: ExitStack
) -> Iterator[tuple[TableName, ScannedTable]]:
    """Yield the tables of one catalog, whose name is the first part of theirs. Raises OttlaError."""
    from ottla.connect.connectors.iceberg.reader import CatalogReader

    reader = stack.enter_context(closing(CatalogReader(settings)))
    names = {name[1:]: name for name in tables.names}
    check_case(".".join(identifier) for identifier in names)
    for identifier, name in names.items():
        if snapshot := reader.snapshot(identifier):
            yield name, ScannedTable(snapshot.schema, snapshot.batches)
        elif tables.is_exact:
            nearest = get_close_matches(".".join(identifier), reader.table_names(), n=10, cutoff=0)
            hint = f"It has {', '.join(nearest) or 'no tables yet'}."
            raise NotFound(f"the catalog {name[0]} has no table {'.'.join(identifier)}", hint=hint)
