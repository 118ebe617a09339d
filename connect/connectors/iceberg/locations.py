"""Prevents two tables from sharing a directory, and two catalogs from writing to the same table.

Iceberg's metadata has absolute paths. So a copied warehouse or catalog names the files of the original table, under the
same UUID. A sink that wrote to the copy would fork the table's history, and delete the original's files as unused.
"""

import json
import re
from contextlib import suppress
from typing import NamedTuple

from pyarrow.fs import FileInfo, FileSelector, FileSystem
from pyiceberg.catalog import Catalog
from pyiceberg.catalog.sql import IcebergTables, SqlCatalog
from pyiceberg.io import FileIO
from pyiceberg.io.pyarrow import PyArrowFileIO
from pyiceberg.serializers import FromInputFile
from pyiceberg.table import Table, update
from sqlalchemy import select
from sqlalchemy.orm import Session

from ottla.client import ConfigError

from .catalog import address_of, destination_errors
from .commits import send
from .legacy import owning_catalog
from .state import CATALOG, name_of

_DENIED = re.compile(r"(ACCESS|PERMISSION)_DENIED|\b403\b")  # pyarrow gives a store's refusal only as text
_METADATA_FILE = re.compile(r"v?(\d+)(-[0-9a-f-]{36})?(\.gz)?\.metadata\.json")
OWN_WAREHOUSE = "For a test, give the sink an empty warehouse and catalog: it then writes the topics from their start."


class MetadataFile(NamedTuple):
    """The version number and location of one ``metadata.json`` file of an Iceberg table."""

    version: int
    location: str


def listed(io: FileIO, location: str, *, recursive: bool = False) -> tuple[FileSystem, list[FileInfo]]:
    """Return the file system of a directory, and the files in it. The directory need not exist. Raises OSError."""
    assert isinstance(io, PyArrowFileIO)
    scheme, netloc, path = io.parse_location(location)
    store = io.fs_by_scheme(scheme, netloc)
    entries = store.get_file_info(FileSelector(path, allow_not_found=True, recursive=recursive))
    return store, [entry for entry in entries if entry.is_file]


def _version_of(location: str) -> int | None:
    return int(found[1]) if (found := _METADATA_FILE.fullmatch(location.rpartition("/")[2])) else None


def metadata_files(io: FileIO, directory: str) -> list[MetadataFile]:
    """Return the metadata files in a directory, the newest first, or [] if listing it is not permitted."""
    try:
        entries = listed(io, directory)[1]
    except OSError as error:
        if isinstance(error, PermissionError) or _DENIED.search(str(error)):
            return []
        raise  # the checks that rely on the list would pass by mistake
    names = ((entry.base_name, _version_of(entry.base_name)) for entry in entries)
    files = (MetadataFile(version, f"{directory}/{name}") for name, version in names if version is not None)
    return sorted(files, reverse=True)


def _is_of(table: Table, file: MetadataFile) -> bool:
    with suppress(FileNotFoundError, ValueError):  # it was deleted meanwhile, or its writer was killed
        return FromInputFile.table_metadata(table.io.new_input(file.location)).table_uuid == table.metadata.table_uuid
    return False


def check_catalog(table: Table, moved_from: str) -> None:
    """Raise ConfigError if the sink last wrote the table through another catalog than this one or ``moved_from``."""
    here, name, location = address_of(table.catalog), name_of(table), table.location()
    there = table.properties.get(CATALOG) or owning_catalog(table) or here
    if there not in (here, moved_from):
        raise ConfigError(
            f"the table {name} in {location} belongs to the catalog {there}, and {here} seems to be a clone of that.",
            hint=f"{OWN_WAREHOUSE} If that catalog has moved here and is out of use, set moved_from = "
            f"{json.dumps(there)}.",
        )


def check_is_newest(table: Table) -> None:
    """Raise ConfigError if the table has newer metadata files than the catalog knows, as after a catalog's restore.

    A file that is only one version ahead does not count, because a refused commit leaves such a file behind.
    """
    files = metadata_files(table.io, table.metadata_location.rpartition("/")[0])
    for is_fresh in (False, True):  # another task may have committed since the table was loaded
        own = _version_of((table.catalog.load_table(table.name()) if is_fresh else table).metadata_location)
        ahead = (file for file in files if own is not None and file.version > own + 1)
        if (newest := next((file for file in ahead if _is_of(table, file)), None)) is None:
            return
    assert newest is not None
    raise ConfigError(
        f"the table {name_of(table)} has newer metadata than its catalog knows, so that is a clone or a backup.",
        hint=f"{OWN_WAREHOUSE} {registration_advice(name_of(table), newest)}",
    )


def metadata_named_by(error: Exception) -> str | None:
    """Return the metadata file that an error names, if any.

    Java's REST catalog answers 404 both for an unknown table and for a missing file, so only the message tells which.
    """
    return found[0] if (found := re.search(r"(\w+:)?/.*\.metadata\.json", str(error))) else None


def newest_metadata(catalog: Catalog, name: str, error: Exception) -> MetadataFile | None:
    """For a table whose current metadata file is missing, return the newest one in the same directory, if any."""
    if isinstance(catalog, SqlCatalog):
        namespace, _, table = name.rpartition(".")
        row = {"catalog_name": catalog.name, "table_namespace": namespace, "table_name": table}
        with Session(catalog.engine) as session:
            missing = session.scalar(select(IcebergTables.metadata_location).filter_by(**row))
    else:
        missing = metadata_named_by(error)
    with destination_errors(f"the metadata of the table {name} cannot be listed"):
        files = metadata_files(catalog._load_file_io(location=missing), missing.rpartition("/")[0]) if missing else []
    return files[0] if files else None


def registration_advice(name: str, newest: MetadataFile) -> str:
    """Return the hint on how to register a table's newest metadata file in a catalog that was restored."""
    return (
        "If the catalog was restored, register the newest metadata, which loses nothing. With pyiceberg: "
        f"catalog.drop_table({name!r}); catalog.register_table({name!r}, {newest.location!r})."
    )


def with_own_location(table: Table) -> Table:
    """Give a new table another location if its directory has the metadata of another table, such as a dropped one."""
    location = table.location()
    others = metadata_files(table.io, f"{location}/metadata")
    # Tasks that create a table at the same time each leave a version 0.
    if not any(file.version > 0 and not _is_of(table, file) for file in others):
        return table
    return send(table, [update.SetLocationUpdate(location=f"{location}-{table.metadata.table_uuid.hex}")])
