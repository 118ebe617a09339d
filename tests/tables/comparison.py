"""Sends a table through every way in and every way out with default settings, and compares it with the original.

    python -m tests.tables.comparison FILE...

DuckDB reads each file, and is the judge. The sum, the extremes, the sort order and the nulls of each column are
computed by the destination. A column may differ only if a warning about its topic has named it. Then the clock
advances by a month, and the captured tables are compared again, through new sinks. Other topics expire by design.
"""

import asyncio
import json
import logging
import math
import re
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import closing, contextmanager, suppress
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from unittest import mock

import duckdb
import polars
import psycopg
import pyarrow as pa
import pyarrow.parquet as pq

import ottla.client.sync as ottla
from ottla.client.testing import cluster
from ottla.connect.configuration import read_file
from ottla.connect.run import run
from tests.connect.postgres_server import postgres
from tests.helpers.polling import wait_until

CAPTURED = ["in_postgres", "in_sqlite"]
TOPICS = ["in_arrow", "in_polars", "in_pandas", "in_csv", "in_jsonl", "in_produce", *CAPTURED]
MONTH_MS = 31 * 86_400_000
COMMAND = [sys.executable, "-c", "from ottla.cli.main import main; main()"]


def quoted(name):
    return '"' + name.replace('"', '""') + '"'


def is_number(kind):
    return pa.types.is_integer(kind) or pa.types.is_floating(kind) or pa.types.is_decimal(kind)


def summary(execute, table, field):
    """Return the nulls, the sum, the extremes and the sorted values of a column, as the engine computes them."""
    name = quoted(field.name)
    values = [value for (value,) in execute(f"select {name} from {table} order by 1").fetchall()]
    present = [value for value in values if value is not None]
    nulls = len(values) - len(present)
    if pa.types.is_string(field.type):
        return [nulls, *sorted(present)]  # collations differ
    if is_number(field.type):
        return [nulls, *execute(f"select sum({name}), min({name}), max({name}) from {table}").fetchall()[0], *present]
    return [nulls, *present]


def is_same(expected, actual):
    if isinstance(expected, date):  # JSON and SQLite have ISO 8601 text
        times = [datetime.fromisoformat(str(value)) for value in (expected, actual)]
        return len({moment.replace(tzinfo=moment.tzinfo or UTC) for moment in times}) == 1
    if isinstance(expected, bool):  # DuckDB converts these words of a CSV file, which stay text here
        return actual == expected or str(actual).lower() in (("true", "yes") if expected else ("false", "no"))
    if isinstance(actual, int | float | Decimal) and isinstance(expected, int | float | Decimal):
        is_exact = isinstance(expected, int) or float not in (type(expected), type(actual))
        return expected == actual or (not is_exact and math.isclose(expected, actual, rel_tol=1e-11, abs_tol=1e-11))
    return expected == actual


class Comparison(logging.Handler):
    """One file on its ways. ``differences`` has the columns that differ without a warning."""

    def __init__(self, file, directory, servers, client, url):
        super().__init__(logging.WARNING)
        self.file, self.directory, self.client, self.url = file, directory, client, url
        self.servers = ",".join(servers)
        self.warnings, self.differences, self.counts = [], [], Counter()
        self.duck = duckdb.connect()
        self.duck.execute("set TimeZone = 'UTC'")
        # The database sinks need a key.
        self.duck.execute(
            "create table original as select row_number() over () as row_id, * from query_table(?)", [str(file)]
        )
        self.original = self.duck.table("original").to_arrow_table()

    def emit(self, record):
        self.warnings.append(record.getMessage())

    def command(self, *arguments, data=b""):
        done = subprocess.run([*COMMAND, *arguments, "--servers", self.servers], input=data, capture_output=True)
        assert done.returncode == 0, done.stderr
        self.warnings += done.stderr.decode().splitlines()
        return done.stdout

    def connect(self, connectors, is_done):
        """Run connectors until the condition holds."""
        path = self.directory / "connectors.toml"
        path.write_text(
            "".join(
                f"[{name}]\n" + "".join(f"{key} = {json.dumps(value, default=str)}\n" for key, value in rest.items())
                for name, rest in connectors.items()
            )
        )

        def is_over():
            assert not [warning for warning in self.warnings if re.search("has stopped|is held|dead letter", warning)]
            with suppress(ottla.TopicNotFound, sqlite3.OperationalError, psycopg.errors.UndefinedTable):
                return is_done()

        async def until_done():
            async with asyncio.TaskGroup() as group:
                running = group.create_task(run(read_file(path), self.servers))
                await asyncio.to_thread(wait_until, is_over, interval_s=0.3)
                running.cancel()

        asyncio.run(until_done())

    def rows_of(self, topic):
        return self.client.table(topic, value=bytes, columns=["_deleted"]).to_arrow()[0].to_pylist().count(False)

    def fill_databases(self):
        columns = [
            f"{quoted(name)} {'double precision' if kind == 'DOUBLE' else kind}"
            for name, kind, *_ in self.duck.execute("describe original").fetchall()
        ]
        create = f"create table original ({', '.join(columns)}, primary key (row_id))"
        rows = [tuple(row.values()) for row in self.original.to_pylist()]
        with psycopg.connect(self.url) as database, database.execute(create).copy("copy original from stdin") as copy:
            for row in rows:
                copy.write_row(row)
        with closing(sqlite3.connect(self.directory / "source.db")) as database, database:
            database.execute(create).executemany(
                f"insert into original values ({', '.join('?' * len(columns))})",
                ([str(cell) if isinstance(cell, date | Decimal) else cell for cell in row] for row in rows),
            )

    def send(self):
        import pandas

        with self.client.producer() as producer:
            producer.send_table("in_arrow", self.original)
            producer.send_table("in_polars", polars.DataFrame(self.original))
            producer.send_table("in_pandas", self.original.to_pandas(types_mapper=pandas.ArrowDtype))
        csv, jsonl = self.directory / "in_csv.csv", self.directory / "rows.jsonl"
        self.duck.execute(f"copy original to '{csv}'; copy original to '{jsonl}' (format json)")
        if self.file.suffix == ".csv":  # keep its own spellings
            lines = self.file.read_text().splitlines(keepends=True)
            csv.write_text("".join(f"{number or 'row_id'},{line}" for number, line in enumerate(lines)))
        self.command("produce", "in_produce", data=jsonl.read_bytes())
        self.fill_databases()
        sources = {
            "in_csv": {"use": "files-source", "files": [csv]},
            "in_jsonl": {"use": "files-source", "files": [jsonl]},
            "in_postgres": {"use": "postgres-source", "url": self.url, "tables": ["original"]},
            "in_sqlite": {
                "use": "sqlite-source",
                "file": self.directory / "source.db",
                "tables": ["original"],
                "append_only": True,
            },
        }
        self.connect(
            {topic: settings | {"topic": topic} for topic, settings in sources.items()},
            lambda: all(self.rows_of(topic) >= len(self.original) for topic in sources),
        )

    def compare(self, topic, way, execute, table):
        for field in self.original.schema:
            expected = summary(self.duck.execute, "original", field)
            try:
                pairs = zip(expected, summary(execute, table, field), strict=True)
                problem = next((pair for pair in pairs if not is_same(*pair)), None)
            except (ValueError, duckdb.Error, psycopg.Error, sqlite3.Error) as error:
                problem = error
            named = re.compile(rf"(?<!\w){re.escape(field.name)}(?!\w)")
            if problem is None:
                self.counts["equal"] += 1
            elif any(topic in warning and named.search(warning) for warning in self.warnings):
                self.counts[f"warned: {topic} {field.name}"] += 1
            else:
                self.differences.append(f"{topic} -> {way}: {field.name}: {problem!r:.200}")

    def compare_tables(self, topic):
        table = self.client.table(topic, keep_unfit=True)
        frames = {
            "arrow": table.to_arrow(),
            "polars": table.to_polars(),
            "pandas": table.to_pandas(),
            "latest": self.client.table(topic, latest=True, keep_unfit=True).to_arrow(),
            "sql": pq.read_table(
                pa.BufferReader(self.command("sql", f"from {topic}", "--keep-unfit", "-o", "parquet"))
            ),
        }
        for way, frame in frames.items():
            self.duck.register("frame", frame)
            self.compare(topic, way, self.duck.execute, "frame")

    def compare_sinks(self, topics, name):
        lake, file, rows = self.directory / name, self.directory / f"{name}.db", len(self.original)
        tables = {"topics": topics, "table": name + "_{topic}", "create": True, "add_columns": True}
        tables["key_columns"] = ["row_id"]
        # Small files, so that the first of them does not see all values.
        files = {"topics": topics, "directory": lake, "format": "parquet", "every_s": 1, "records": rows // 3 + 1}
        sinks = {
            f"{name}-lake": {"use": "files-sink", **files},
            f"{name}-sqlite": {"use": "sqlite-sink", "file": file, **tables},
            f"{name}-postgres": {"use": "postgres-sink", "url": self.url, **tables},
        }
        with (
            closing(sqlite3.connect(file, check_same_thread=False)) as lite,
            psycopg.connect(self.url, autocommit=True) as database,
        ):

            def is_written(topic):
                count = f"select count(*) from {name}_{topic}"
                in_files = sum(pq.read_metadata(path).num_rows for path in (lake / topic).rglob("*.parquet"))
                return min(in_files, *lite.execute(count).fetchone(), *database.execute(count).fetchone()) >= rows

            self.connect(sinks, lambda: all(map(is_written, topics)))
            for topic in topics:
                folder = f"read_parquet('{lake / topic}/**/*.parquet', union_by_name = true)"
                self.compare(topic, "parquet", self.duck.execute, folder)
                self.compare(topic, "sqlite", lite.execute, f"{name}_{topic}")
                self.compare(topic, "postgres", database.execute, f"{name}_{topic}")

    @contextmanager
    def a_month_later(self):
        time_ns = time.time_ns
        with mock.patch.object(time, "time_ns", lambda: time_ns() + MONTH_MS * 10**6):  # noqa: PT008

            def has_expired():
                with suppress(ottla.OttlaError):  # retention has overtaken the read
                    return not any(self.rows_of(topic) for topic in TOPICS if topic not in CAPTURED)

            wait_until(has_expired, interval_s=0.3)
            yield

    def run(self):
        self.send()
        for topic in TOPICS:
            self.compare_tables(topic)
        self.compare_sinks(TOPICS, "today")
        with self.a_month_later():
            for topic in CAPTURED:
                assert self.rows_of(topic) == len(self.original), f"{topic} has expired"
                self.compare_tables(topic)
            self.compare_sinks(CAPTURED, "later")


def compared(file):
    """Return the finished comparison of a file."""
    with (
        tempfile.TemporaryDirectory() as directory,
        postgres() as url,
        cluster(log_retention_check_interval_ms=500, clock_jump_grace_ms=1) as servers,
        ottla.connect(servers) as client,
    ):
        client.admin.alter_broker_config(None, {"log.retention.ms": 7 * 86_400_000})  # captured tables must outlast it
        comparison = Comparison(file, Path(directory), servers, client, url)
        logging.getLogger("ottla").addHandler(comparison)
        try:
            comparison.run()
        except BaseException as error:
            error.add_note("\n".join(comparison.warnings[:20]))
            raise
        finally:
            logging.getLogger("ottla").removeHandler(comparison)
            comparison.duck.close()
    return comparison


if __name__ == "__main__":
    has_differences = False
    for name in sys.argv[1:]:
        result = compared(Path(name).resolve())
        print(f"{name}: {dict(result.counts)}, {len(result.differences)} differ", *result.differences, sep="\n  ")
        has_differences |= bool(result.differences)
    sys.exit(has_differences)
