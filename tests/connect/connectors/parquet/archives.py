"""Sends records to a Parquet sink, and reads its files with independent readers."""

import json
import re
from pathlib import Path

import pytest

duckdb, pl, pa, fastavro = map(pytest.importorskip, ("duckdb", "polars", "pyarrow", "fastavro"))
ds, pq = map(pytest.importorskip, ("pyarrow.dataset", "pyarrow.parquet"))
PAGE = (Path(__file__).parents[4] / "docs/reference/tables.md").read_text()
CREATE_LOG, NEWEST_ROWS = re.findall(r"```sql\n(.*?)```", PAGE.partition("### Reading a folder")[2], re.DOTALL)[:2]


async def send(client, topic, *values, key=None, headers=(), **more):
    async with client.producer() as producer:
        for value in values:
            data = json.dumps(value).encode() if isinstance(value, dict) else value
            await producer.send(topic, data, key, headers, **more)


def files(directory):
    return sorted(Path(directory).rglob("*.parquet"))


def query(directory, text):
    """Run a query in which ``log`` is the folder, as the documentation reads it."""
    with duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1}) as database:
        database.execute(CREATE_LOG.replace("lake/sales", str(directory)))
        return database.execute(text).fetchall()


def in_polars(directory):
    return pl.concat([pl.scan_parquet(each) for each in files(directory)], how="diagonal_relaxed").collect()


def in_pyarrow(directory):
    schemas = [each.physical_schema for each in ds.dataset(directory).get_fragments()]
    return ds.dataset(directory, schema=pa.unify_schemas(schemas, promote_options="permissive")).to_table()
