"""The settings of the Iceberg sink, and the names of its tables."""

import re
from importlib.util import find_spec
from typing import Literal

from ottla.client import ConfigError
from ottla.common.extras import missing_extra

from ...connector import Sink
from ...secrets import Secret
from ..parquet.options import ParquetOptions, Values

DEFAULT_NAMESPACE = "default"
_PLACEHOLDER = re.compile(r"\{(topic|schema|table)\}")
_TIME_TRANSFORM = re.compile(r"(year|month|day|hour|identity)\((.+)\)")
_SIZED_TRANSFORM = re.compile(r"(bucket|truncate)\(\s*([1-9][0-9]{0,8})\s*,(.+)\)")
_ICEBERG_TYPES = {
    "boolean": "bool",
    "int": "int32",
    "long": "int64",
    "float": "float32",
    "double": "float64",
    "timestamptz": "timestamp",
}


class IcebergSettings(Sink):
    """The settings of IcebergSink."""

    warehouse: str
    """A directory or ``s3://bucket/folder``. For a REST catalog, its name for the warehouse."""
    catalog: Secret = Secret("")
    """The URL of a REST catalog (``https://``) or a SQL catalog (``postgresql://``, ``sqlite:///``). A directory has
    its own in ``catalog.db`` by default.
    """
    table: str = "{topic}"
    """The name of a topic's table, with its namespace before the last dot. ``{schema}`` and ``{table}`` are the parts
    of the topic's name before and after its last dot.
    """
    keys: list[str] = []  # noqa: RUF012
    """The fields by which rows are upserted, in the order of the record's key. Captured tables have their own."""
    mode: Literal["auto", "append"] = "auto"
    """With ``append``, each change of a captured table is a new row."""
    format: Literal["rows", "debezium"] = "rows"
    """With ``debezium``, values are change events in Debezium's envelope, whose rows are upserted."""
    mysql_cascades: Literal["refuse", "ignore"] = "refuse"
    """With ``debezium``: whether a MySQL table is held if its foreign keys cascade, or if that is unknown."""
    migrated_columns: list[str] = []  # noqa: RUF012
    """With ``debezium``: columns, as ``TOPIC.COLUMN``, at whose rename or default the topic is no longer held."""
    partition_by: list[str] = []  # noqa: RUF012
    """The partitioning of new tables, such as ``["region", "day(_timestamp)", "bucket(16, id)"]``."""
    columns: dict[str, str] = {}  # noqa: RUF012
    """The types of fields, such as ``{price = "decimal(10,2)", at = "timestamp"}``."""
    values: Values = "fields"
    """Values are JSON objects or have a schema, or they are text or bytes for one column ``value``."""
    every_s: float = 60.0
    """A batch is committed this many seconds after its first record was read, or when it is full."""
    records: int = 100_000
    """A batch has at most this many records."""
    megabytes: int = 32
    """The approximate maximum size of a batch in megabytes."""
    maintenance: bool = True
    """Whether the sink merges files, expires snapshots and deletes unused files in the tables that it has created."""
    spark_compatible: bool = True
    """With false, new columns may have names that Iceberg reserves, such as ``_partition``, and the type ``time``."""
    moved_from: str = ""
    """The former address of the catalog, as an error names it. Without it, the sink takes the catalog for a clone."""
    credentials: Secret = Secret("")
    """For S3, such as ``access_key_id=${env:KEY_ID} secret_access_key=${env:KEY}``."""
    cloud_login: bool = False
    """Use the credentials that the cloud provides to this machine."""
    endpoint: str = ""
    """The address of another server than Amazon's, such as ``https://storage.example.com``."""
    region: str = ""
    """The region of the bucket. The default is that of the catalog, ``AWS_REGION``, or ``us-east-1``."""
    catalog_credentials: Secret = Secret("")
    """For a REST catalog: ``token=${env:TOKEN}``, or ``credential=${env:CLIENT_ID}:${env:SECRET}`` for OAuth 2."""
    catalog_properties: dict[str, str] = {}  # noqa: RUF012
    """Further properties for pyiceberg, such as ``scope``. ``name`` is that of a SQL catalog, by default ``ottla``."""

    def check_settings(self) -> None:
        require_iceberg()
        self.conversion_options().check()
        if not re.fullmatch(r"[\w -]+(\.[\w -]+)*", _PLACEHOLDER.sub("x", self.table)):
            hint = "Give a name such as lake.{table}. The placeholders are {topic}, {schema} and {table}."
            raise ConfigError(f"table is {self.table!r:.100}.", hint=hint)
        if (self.keys or self.format == "debezium") and (self.mode == "append" or self.values != "fields"):
            name = "keys" if self.keys else 'format = "debezium"'
            hint = "Remove one of these settings."
            raise ConfigError(f'{name} needs mode = "auto" and values = "fields".', hint=hint)
        if len(set(self.keys)) < len(self.keys):
            raise ConfigError("keys has a field twice.")
        for term in self.partition_by:
            partition_term(term)

    def conversion_options(self) -> ParquetOptions:
        """Return these settings as ParquetOptions, since this sink converts records to Arrow as Parquet sinks do."""
        columns = {field: _table_type(name) for field, name in self.columns.items()}
        return ParquetOptions("", self.every_s, self.records, self.megabytes, columns, self.values, "auto", "text")


def _table_type(name: str) -> str:
    """Translate Iceberg's type names to the SDK's: ``list<long>`` becomes ``list<int64>``."""
    return re.sub(r"\w+", lambda word: _ICEBERG_TYPES.get(word[0].lower(), word[0]), name)


def require_iceberg() -> None:
    """Raise ConfigError unless the packages of the ``iceberg`` extra are installed. They are not imported."""
    if missing := [name for name in ("pyiceberg", "pyiceberg_core", "pyarrow", "sqlalchemy") if not find_spec(name)]:
        raise missing_extra(missing[0], "iceberg")


def table_identifier(template: str, topic: str) -> tuple[str, ...]:
    """Fill in the ``table`` template for a topic. Returns the namespace's levels followed by the table's name."""
    schema, _, table = topic.rpartition(".")
    parts = {"topic": topic, "schema": schema or DEFAULT_NAMESPACE, "table": table}
    levels = tuple(level or "_" for level in _PLACEHOLDER.sub(lambda match: parts[match[1]], template).split("."))
    return levels if len(levels) > 1 else (DEFAULT_NAMESPACE, *levels)


def partition_term(term: str) -> tuple[str, str]:
    """Parse an item of ``partition_by``: ``bucket(8, id)`` becomes ``("id", "bucket[8]")``. Raises ConfigError."""
    if match := _TIME_TRANSFORM.fullmatch(term):
        return match[2].strip(), match[1]
    if match := _SIZED_TRANSFORM.fullmatch(term):
        return match[3].strip(), f"{match[1]}[{match[2]}]"
    if not term or "(" in term:
        hint = "Give a column, year(COLUMN), month(...), day(...), hour(...), bucket(N, COLUMN) or truncate(N, COLUMN)."
        raise ConfigError(f"partition_by has {term!r:.100}.", hint=hint)
    return term, "identity"
