"""Opens an Iceberg catalog and its warehouse, for the sink and for readers. Call ``require_iceberg`` first."""

import logging
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import lru_cache, partial
from io import BufferedWriter, FileIO
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from pyiceberg import exceptions
from pyiceberg.catalog import Catalog
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.io import InputFile, OutputFile, OutputStream
from pyiceberg.io.pyarrow import PyArrowFile, PyArrowFileIO
from sqlalchemy import event, inspect
from sqlalchemy.exc import ArgumentError, SQLAlchemyError

from ottla.client import ConfigError
from ottla.common.durable_files import make_directory, sync_directory
from ottla.common.extras import install_command
from ottla.common.system import sync_file
from ottla.objects.access import BadAccess, is_bucket_url

from ...model import DestinationError
from ..credentials import parse_credentials
from ..durable_commits import SQLITE_SYNC, postgres_sync
from .projection import correct_projection

CATALOG_FILE, CATALOG_NAME = "catalog.db", "ottla"
TIMEOUT_S = 60
_CLOUD_LOGIN = "ottla.cloud-login"
_KEYS = {
    "access_key_id": "s3.access-key-id",
    "secret_access_key": "s3.secret-access-key",
    "session_token": "s3.session-token",
    "token": "s3.session-token",
    "skip_signature": "s3.anonymous",
}
_KEYS_EXAMPLE = 'credentials = "access_key_id=${env:KEY_ID} secret_access_key=${env:KEY}"'


@dataclass(frozen=True)
class CatalogAccess:
    """The settings of ``iceberg-sink`` that are needed to open a catalog, with their secrets resolved."""

    warehouse: str
    catalog: str = field(default="", repr=False)
    credentials: str = field(default="", repr=False)
    cloud_login: bool = False
    endpoint: str = ""
    region: str = ""
    catalog_credentials: str = field(default="", repr=False)
    catalog_properties: Mapping[str, str] = field(default_factory=dict)


class CatalogMissing(ConfigError):
    """A SQL catalog has not been created yet."""


def open_catalog(access: CatalogAccess, *, create: bool = False) -> Catalog:
    """Return the catalog, which the caller closes. Raises ConfigError, and DestinationError if it is unreachable."""
    logging.getLogger("pyiceberg.io").setLevel(logging.WARNING)  # it logs a line whenever a table is loaded
    correct_projection()
    properties = _properties(access)
    name = properties.pop("name", CATALOG_NAME)
    with destination_errors("the catalog cannot be opened"):
        if access.catalog.startswith(("http://", "https://")):
            return _RestCatalog(name, **{**properties, "uri": access.catalog, "warehouse": access.warehouse})
        properties["warehouse"] = location = _location(access.warehouse)
        if location.startswith("s3:"):
            _check_login(properties)
        properties["uri"] = _database_url(access.catalog, location, create=create)
        try:
            catalog = SqlCatalog(name, **{"pool_pre_ping": "true", "init_catalog_tables": str(create), **properties})
        except ArgumentError, ValueError:  # the message may have the password
            hint = "Give a URL that begins with https://, postgresql:// or sqlite:///."
            raise ConfigError("catalog is no URL of a REST or SQL catalog.", hint=hint) from None
        except ImportError as error:
            hint = f"Install it: {install_command('postgres')}" if error.name == "psycopg" else "Install it."
            raise ConfigError(f"the catalog needs the driver {error.name}.", hint=hint) from None
        if not create and not inspect(catalog.engine).has_table("iceberg_tables"):
            catalog.close()
            hint = "Give the catalog of the sink, which creates it at its first start."
            raise CatalogMissing(f"there is no catalog in the database {address_of(catalog)}.", hint=hint)
        event.listen(catalog.engine, "connect", partial(_sync_commits, catalog.engine.dialect.name))
        catalog.engine.dispose()  # so that every connection is opened after this
        return catalog


def _sync_commits(dialect: str, connection: Any, _record: object) -> None:
    """Make the commits of a catalog's connection durable. Files that an earlier version names are deleted after one."""
    with closing(connection.cursor()) as cursor:
        for statement in {"sqlite": SQLITE_SYNC, "postgresql": (postgres_sync(is_local=False),)}.get(dialect, ()):
            cursor.execute(statement)
    connection.commit()


def address_of(catalog: Catalog) -> str:
    """Return a catalog's location without credentials, which serves to tell the catalog from a copy of it."""
    url = urlsplit(catalog.properties["uri"])
    if url.scheme == "sqlite":
        return str(Path(url.path[1:]).resolve())
    return url.netloc.rpartition("@")[2] + url.path.rstrip("/")


@contextmanager
def destination_errors(problem: str) -> Iterator[None]:
    """Convert catalog and file errors in the block to a DestinationError whose message begins with ``problem``."""
    try:
        yield
    except (OSError, SQLAlchemyError, exceptions.RESTError, exceptions.NoSuchNamespaceError) as error:
        cause = " ".join(str(getattr(error, "orig", None) or error).split())
        raise DestinationError(f"{problem}: {cause:.500}", destination_code=type(error).__name__) from error


def _properties(access: CatalogAccess) -> dict[str, str]:
    keys = parse_credentials(access.credentials, _KEYS_EXAMPLE)
    if keys.keys() - _KEYS.keys():
        raise ConfigError(f"credentials can only have {', '.join(_KEYS)}.", hint=f"Write {_KEYS_EXAMPLE}")
    properties = {
        "s3.endpoint": access.endpoint,
        "s3.region": access.region,
        "s3.request-timeout": str(TIMEOUT_S),
        _CLOUD_LOGIN: "true" if access.cloud_login else "",
        **{_KEYS[name]: value for name, value in keys.items()},
        **access.catalog_properties,
        **parse_credentials(access.catalog_credentials, 'catalog_credentials = "token=${env:TOKEN}"'),
    }
    if classes := [name for name in properties if name.endswith("impl")]:  # workers import only what --allow names
        raise ConfigError(f"the property {classes[0]} would import a class.", hint="Remove it.")
    properties["py-io-impl"] = f"{__name__}.{WarehouseIO.__name__}"
    return {name: value for name, value in properties.items() if value}


def _location(warehouse: str) -> str:
    warehouse = re.sub("^file:///", "/", warehouse)
    if warehouse.startswith("~"):  # workers check the paths in settings as they are written
        raise ConfigError("warehouse begins with ~, which only a shell expands.", hint="Write the whole path.")
    try:
        location = warehouse if is_bucket_url(warehouse) else f"file://{Path(warehouse).resolve()}"
    except BadAccess as error:
        raise ConfigError(f"warehouse: {error.message}", hint=error.hint) from None
    if re.search("[?#]|%[0-9a-fA-F]{2}", location):
        raise ConfigError(f"the warehouse {location} has ?, # or %, which readers take for parts of a URL.")
    return location


def _database_url(catalog: str, location: str, *, create: bool) -> str:
    if not catalog and location.startswith("s3:"):
        hint = f'Give the URL of a REST or SQL catalog. On one machine, catalog = "sqlite:///{CATALOG_FILE}" will do.'
        raise ConfigError("a warehouse in a bucket needs a catalog.", hint=hint)
    url = catalog or f"sqlite:///{location.removeprefix('file://')}/{CATALOG_FILE}"
    if url.startswith("sqlite:///"):
        path = Path(url.removeprefix("sqlite:///").partition("?")[0])
        if create:
            make_directory(path.parent)
        elif not path.exists():
            hint = "Give the warehouse and the catalog of the sink. Relative paths begin at the current directory."
            raise CatalogMissing(f"there is no catalog {path}.", hint=hint)
    return re.sub("^postgres(ql)?://", "postgresql+psycopg://", url)


def _check_login(properties: Mapping[str, str]) -> None:
    """Raise ConfigError if no S3 login is configured. The client would silently fall back to instance metadata."""
    has_keys = "s3.access-key-id" in properties and "s3.secret-access-key" in properties
    if not has_keys and _CLOUD_LOGIN not in properties and properties.get("s3.anonymous") != "true":
        hint = f"Write {_KEYS_EXAMPLE}, or cloud_login = true on a machine of the cloud."
        raise ConfigError("credentials need access_key_id and secret_access_key.", hint=hint)


class _RestCatalog(RestCatalog):
    def _create_session(self) -> Any:
        session: Any = super()._create_session()
        session.request = partial(session.request, timeout=TIMEOUT_S)
        return session

    def close(self) -> None:
        self._session.close()


class WarehouseIO(PyArrowFileIO):
    """A FileIO for pyiceberg that syncs local files to disk, and never asks AWS for a bucket's region.

    Its properties include the keys and the region that a REST catalog provides for a table.
    """

    def _initialize_fs(self, scheme: str, netloc: str | None = None) -> Any:
        if scheme == "file":
            return super()._initialize_fs(scheme, netloc)
        if scheme not in ("s3", "s3a", "s3n"):
            raise ConfigError(f"a table has files in {scheme}://{netloc}.", hint="Use a directory or S3.")
        _check_login(self.properties)
        region = self.properties.get("client.region") or os.environ.get("AWS_REGION") or "us-east-1"
        given = {name: value for name, value in self.properties.items() if name.startswith("s3.")}
        return _s3_access(frozenset({"s3.region": region, **given}.items())).fs_by_scheme(scheme, netloc)

    def new_output(self, location: str) -> PyArrowFile:
        scheme, netloc, path = self.parse_location(location)
        if scheme != "file":
            return super().new_output(location)
        return _LocalFile(location, path, self.fs_by_scheme(scheme, netloc))

    def delete(self, location: str | InputFile | OutputFile) -> None:
        # Java's REST catalog deletes old metadata itself, and pyiceberg would then log a warning at each commit.
        with suppress(FileNotFoundError):
            super().delete(location)


@lru_cache(maxsize=8)
def _s3_access(properties: frozenset[tuple[str, str]]) -> PyArrowFileIO:
    """Return a shared S3 client. Each load of a table creates a WarehouseIO, which would otherwise connect again."""
    return PyArrowFileIO(dict(properties))


class _LocalFile(PyArrowFile):
    def create(self, overwrite: bool = False) -> OutputStream:
        make_directory(Path(self._path).parent)
        return _SyncedStream(FileIO(self._path, "w" if overwrite else "x"))


class _SyncedStream(BufferedWriter):
    """A file that is durable once it is closed. Otherwise a power failure could leave a commit without its files."""

    def close(self) -> None:
        try:
            if not self.closed:
                self.flush()
                sync_file(self.fileno())
                sync_directory(Path(self.name).parent)
        finally:
            super().close()
