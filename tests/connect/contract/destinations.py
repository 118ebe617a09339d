"""A row for each sink: its settings, and how to read, save and restore its destination without Ottla's code."""

import itertools
import json
import shutil
import sqlite3
import sys
from contextlib import closing, contextmanager
from functools import partial
from typing import NamedTuple

from tests.helpers.polling import DEADLINE_S
from tests.released.connector_cases import SINGER_TARGET, request

NUMBERS = itertools.count()
BATCHES = {"every_s": 0.02}
TABLES = {"table": "{topic}", "create": True, "key_columns": ["id"]}


def rows_in(lines):
    """Leaves out the poison record, which some sinks can write, and a line that is not complete yet."""
    return pairs(json.loads(line) for line in lines if line[:1] in ("{", b"{") and line[-1:] in ("}", b"}"))


def pairs(rows):
    return [(int(row["id"]), int(row["v"])) for row in rows if row.get("v") is not None]


def rows_in_file(name, data):
    if not name.endswith(".parquet"):
        return rows_in(data.splitlines())
    from pyarrow import BufferReader, parquet

    return pairs(parquet.ParquetFile(BufferReader(data)).read(["id", "v"], use_threads=False).to_pylist())


def in_sqlite(file, statement):
    with closing(sqlite3.connect(file, isolation_level=None, timeout=DEADLINE_S)) as database:
        return database.execute(statement).fetchall()


def tables_in(file):
    return [name for (name,) in in_sqlite(file, "SELECT name FROM sqlite_master WHERE type = 'table'")]


def in_postgres(url, statement):
    import psycopg

    with psycopg.connect(url, autocommit=True) as database:
        cursor = database.execute(statement)
        return cursor.fetchall() if cursor.description else []


@contextmanager
def without_column(execute, tables):
    tables = [name for name in tables if not name.startswith("ottla")]
    for name in tables:
        execute(f'ALTER TABLE "{name}" RENAME v TO w')
    yield
    for name in tables:
        execute(f'ALTER TABLE "{name}" RENAME w TO v')


@contextmanager
def aborting(file, change):
    in_sqlite(file, f"CREATE TRIGGER refuse BEFORE {change} BEGIN SELECT RAISE(ABORT, 'it is paused'); END")
    yield
    in_sqlite(file, "DROP TRIGGER refuse")


class ExternalSystem:
    """A new destination or origin, with a directory and a name of its own."""

    def __init__(self, services, parent, name=None):
        self.services, self.name = services, name or f"system{next(NUMBERS)}"
        self.directory = parent / self.name
        self.directory.mkdir()
        self.environment = {}
        self.create()

    def create(self):
        pass


class Destination(ExternalSystem):
    """``restore`` takes a result of ``save``, or an empty dict.

    Writes fail during the block of ``refusing``, which yields a pattern for the cause in the sink's log.
    """

    is_replaced_in_use = True

    def rows(self):
        """Return each ``(id, v)``."""
        return [row for rows in self.outputs().values() for row in rows]


class Directory(Destination):
    def settings(self):
        return {"directory": str(self.directory)}

    def outputs(self):
        """Return the rows under each name that readers depend on."""
        files = [*self.directory.rglob("*.jsonl"), *self.directory.rglob("[0-9]*.parquet")]
        return {str(file.relative_to(self.directory)): rows_in_file(file.name, file.read_bytes()) for file in files}

    def save(self):
        return {file: file.read_bytes() for file in self.directory.rglob("*") if file.is_file()}

    def restore(self, saved):
        shutil.rmtree(self.directory)
        self.directory.mkdir()
        self.create()
        for file, data in saved.items():
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(data)

    @contextmanager
    def refusing(self):
        moved = self.directory.rename(f"{self.directory}-moved")
        self.directory.touch()
        yield "File exists|Not a directory"
        self.directory.unlink()
        moved.rename(self.directory)


class File(Directory):
    def settings(self):
        return {"file": str(self.directory / "out.jsonl")}


class SingerTarget(Directory):
    def create(self):
        (self.directory / "target.py").write_text(SINGER_TARGET)

    def settings(self):
        return {"command": f"{sys.executable} -S {self.directory}/target.py"}


class Sqlite(Directory):
    is_replaced_in_use = False  # SQLite does not allow that

    def settings(self):
        return {"file": str(self.directory / "db")}

    def rows(self):
        file = self.directory / "db"
        tables = [name for name in tables_in(file) if not name.startswith("ottla")]
        return [(int(key), int(v)) for name in tables for key, v in in_sqlite(file, f'SELECT id, v FROM "{name}"')]

    @contextmanager
    def refusing(self):
        file = self.directory / "db"
        with without_column(partial(in_sqlite, file), tables_in(file)):
            yield "column"


class SqliteLines(Sqlite):
    @contextmanager
    def refusing(self):
        with aborting(self.directory / "db", "INSERT ON lines"):
            yield "it is paused"

    def rows(self):
        file = self.directory / "db"
        return (
            rows_in(row[0] for row in in_sqlite(file, "SELECT line FROM lines")) if "lines" in tables_in(file) else []
        )


class Warehouse(Sqlite):
    def settings(self):
        return {"warehouse": str(self.directory)}

    def rows(self):
        from pyiceberg.table import StaticTable

        if not (file := self.directory / "catalog.db").exists() or "iceberg_tables" not in tables_in(file):
            return []
        locations = in_sqlite(file, "SELECT metadata_location FROM iceberg_tables")
        return pairs(row for (at,) in locations for row in StaticTable.from_metadata(at).scan().to_arrow().to_pylist())

    @contextmanager
    def refusing(self):
        with aborting(self.directory / "catalog.db", "UPDATE ON iceberg_tables"):
            yield "it is paused"


class DuckDb(Sqlite):
    def create(self):
        self.environment["DESTINATION__DUCKDB__CREDENTIALS"] = str(self.directory / "db.duckdb")
        self.environment["DLT_DATA_DIR"] = str(self.directory / "dlt")

    def settings(self):
        return {"destination": "duckdb", "dataset": "shop"}

    def rows(self):
        import duckdb

        if not (self.directory / "db.duckdb").exists():
            return []
        copy = shutil.copytree(self.directory, f"{self.directory}-{next(NUMBERS)}", ignore=lambda *_: ["dlt"])
        with duckdb.connect(f"{copy}/db.duckdb") as database:  # a reader of the original would lock the sink out
            tables = database.execute("SELECT table_name FROM duckdb_columns WHERE column_name = 'v'").fetchall()
            return [row for (name,) in tables for row in database.execute(f"SELECT id, v FROM shop.{name}").fetchall()]

    @contextmanager
    def refusing(self):
        import duckdb

        with duckdb.connect(self.directory / "db.duckdb"):
            yield "lock"


class Bucket(Destination):
    def settings(self):
        login = "access_key_id=${env:KEY} secret_access_key=${env:KEY}"
        return {"url": f"s3://{self.name}/all", "endpoint": self.services.web.url, "region": "a", "credentials": login}

    def outputs(self):
        return {name: rows_in_file(name, body) for name, (body, _) in self.save().items() if "/_" not in name}

    def save(self):
        return dict(self.services.web.buckets[self.name])

    def restore(self, saved):
        self.services.web.buckets[self.name] = dict(saved)

    @contextmanager
    def refusing(self):
        self.services.web.refusing.add(self.name)
        yield "403|denied|refuses"
        self.services.web.refusing.remove(self.name)


class Receiver(Bucket):
    def settings(self):
        return {"url": f"{self.services.web.url}/{self.name}"}


class Postgres(Destination):
    def create(self):
        in_postgres(self.services.postgres, f"CREATE DATABASE {self.name}")
        self.url = self.services.postgres.removesuffix("postgres") + self.name

    def settings(self):
        return {"url": self.url}

    def _tables(self):
        return [row[0] for row in in_postgres(self.url, "SELECT tablename FROM pg_tables WHERE schemaname = 'public'")]

    def rows(self):
        queries = [f'SELECT id::int, v::int FROM "{name}"' for name in self._tables() if not name.startswith("ottla")]
        return in_postgres(self.url, " UNION ALL ".join(queries)) if queries else []

    def _copy(self, schema, tables):
        copies = "".join(
            f'CREATE TABLE {schema}."{name}" (LIKE {old}."{name}" INCLUDING ALL);'
            f'INSERT INTO {schema}."{name}" TABLE {old}."{name}";'
            for name, old in tables.items()
        )
        in_postgres(self.url, f"DROP SCHEMA IF EXISTS {schema} CASCADE; CREATE SCHEMA {schema}; {copies}")
        return dict.fromkeys(tables, schema)

    def save(self):
        return self._copy("saved", dict.fromkeys(self._tables(), "public"))

    def restore(self, saved):
        self._copy("public", saved)

    @contextmanager
    def refusing(self):
        with without_column(partial(in_postgres, self.url), self._tables()):
            yield "column"


class Redis(Destination):
    def create(self):
        import redis

        self._redis = self.services.enter_context(redis.Redis.from_url(self.services.redis))

    def settings(self):
        return {"url": self.services.redis, "stream": self.name + ":{topic}-{partition}"}

    def _keys(self):
        return self._redis.keys(f"{self.name}:*")

    def outputs(self):
        streams = [key.decode() for key in self._keys() if self._redis.type(key) == b"stream"]
        entries = [(key.partition(":")[2], *entry) for key in streams for entry in self._redis.xrange(key)]
        return {
            f"{stream} {entry_id.decode()}": rows_in([fields.get(b"value", b"")])
            for stream, entry_id, fields in entries
        }

    def save(self):
        return {key: self._redis.dump(key) for key in self._keys()}

    def restore(self, saved):
        with self._redis.pipeline() as transaction:
            for key in self._keys():
                transaction.delete(key)
            for key, data in saved.items():
                transaction.restore(key, 0, data, replace=True)
            transaction.execute()

    @contextmanager
    def refusing(self):
        self._redis.config_set("maxmemory", 1)
        yield "maxmemory"
        self._redis.config_set("maxmemory", 0)


class Index(Destination):
    is_replaced_in_use = False

    def create(self):
        self._url = f"{self.services.opensearch}/{self.name}"
        request("PUT", self._url, '{"settings": {"number_of_replicas": 0}}')

    def settings(self):
        return {"url": self.services.opensearch, "index": self.name}

    def outputs(self):
        return {f"{key} version {hit['_version']}": pairs([hit["_source"]]) for key, hit in self.save().items()}

    def save(self):
        request("POST", f"{self._url}/_refresh")
        found = json.loads(request("GET", f"{self._url}/_search?size=10000&version=true"))
        return {hit["_id"]: hit for hit in found["hits"]["hits"]}

    def restore(self, saved):
        request("DELETE", self._url)
        self.create()
        for key, hit in saved.items():
            url = f"{self._url}/_doc/{key}?version_type=external&version={hit['_version']}"
            request("PUT", url, json.dumps(hit["_source"]))

    @contextmanager
    def refusing(self):
        request("PUT", f"{self._url}/_settings", '{"index.blocks.write": true}')
        yield "cluster_block_exception"
        request("PUT", f"{self._url}/_settings", '{"index.blocks.write": false}')


GROUP, STORED, IDENTITY = "the group's offsets", "a stored checkpoint", "a record's identity"


class SinkRow(NamedTuple):
    """``strategy`` is what the manual promises. With ``upserts``, the destination has the last row of each id."""

    use: str
    system: type[ExternalSystem]
    strategy: str
    settings: dict = {}  # noqa: RUF012
    upserts: bool = False


PARQUET = {"format": "parquet", **BATCHES}
SKIPS = {"errors.tolerance": "all"}
"""The poison record would hold a sink that replaces rows for ever. tests/connect/tasks/test_tolerance.py tests that."""
SINKS = {
    "files": SinkRow("files-sink", Directory, STORED),
    "objects": SinkRow("objects-sink", Bucket, STORED, BATCHES),
    "parquet": SinkRow("files-sink", Directory, STORED, PARQUET),
    "parquet_objects": SinkRow("objects-sink", Bucket, STORED, PARQUET),
    "iceberg": SinkRow("iceberg-sink", Warehouse, STORED, BATCHES),
    "upsert": SinkRow("iceberg-sink", Warehouse, STORED, {"keys": ["id"], **BATCHES, **SKIPS}, upserts=True),
    "postgres": SinkRow("postgres-sink", Postgres, STORED, TABLES | SKIPS, upserts=True),
    "sqlite": SinkRow("sqlite-sink", Sqlite, STORED, TABLES | SKIPS, upserts=True),
    "redis": SinkRow("redis-sink", Redis, STORED),
    "http": SinkRow("http-sink", Receiver, IDENTITY),
    "opensearch": SinkRow("opensearch-sink", Index, IDENTITY, upserts=True),
    "elasticsearch": SinkRow("elasticsearch-sink", Index, IDENTITY, upserts=True),
    "dlt": SinkRow("dlt-sink", DuckDb, GROUP, BATCHES),
    "singer": SinkRow("singer-target", SingerTarget, GROUP, BATCHES),
    "file_stream": SinkRow("ottla.connect.workers.file_stream:FileStreamSink", File, GROUP),
    "plain": SinkRow(f"{__package__}.released_connectors:Plain", Directory, GROUP),
    "by_group": SinkRow(f"{__package__}.custom_sinks:ByGroup", SqliteLines, GROUP),
    "by_id": SinkRow(f"{__package__}.custom_sinks:ById", SqliteLines, IDENTITY),
    "by_checkpoint": SinkRow(f"{__package__}.custom_sinks:ByCheckpoint", SqliteLines, STORED),
}
