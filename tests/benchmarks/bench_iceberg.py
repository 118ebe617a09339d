"""Measures iceberg-sink: ``python -m tests.benchmarks.bench_iceberg [append | upsert ROWS [COMMITS] | latency]``.

``append`` and ``upsert`` give batches of JSON records with six fields to the sink, so they exclude reading the topic.
``latency`` runs PostgreSQL, a node and `ottla connect run`. Without arguments, each runs in a process of its own.
"""

import asyncio
import os
import random
import re
import subprocess
import sys
import tempfile
import time
import warnings
from contextlib import contextmanager
from pathlib import Path
from statistics import mean, median

import msgspec
import polars as pl
import psycopg
import pyarrow as pa
import pyarrow.compute as pc

from ottla.connect.connectors.iceberg.commits import commit
from ottla.connect.connectors.iceberg.data_files import DataFiles
from ottla.connect.connectors.iceberg.reader import TableSnapshot
from ottla.connect.connectors.iceberg.schemas import conformed, plan_schema
from ottla.connect.connectors.iceberg.state import stored_columns, stored_position
from ottla.connect.model import Batch, Columns
from tests.connect.lake import Lake, captured
from tests.connect.postgres_server import postgres
from tests.processes.harness import Cluster

BATCH, CHANGED, COPIED, ROUNDS = 100_000, 2000, 300_000, 5
COLUMNS = {
    "id": "bigint",
    "customer": "integer",
    "city": "text",
    "price": "double precision",
    "paid": "boolean",
    "note": "text",
}
CONNECTORS = """
shop = {{use = "postgres-source", url = "{url}", tables = ["public.*"]}}
lake = {{use = "iceberg-sink", topics = ["public.*"], warehouse = "{warehouse}", every_s = 1}}
"""
rng = random.Random(1)


def batch_of(ids, offset, headers=()):
    bits, size = rng.getrandbits, len(ids)
    rows = ((key, bits(16), f"city {key % 50}", bits(14) / 100, key % 3 > 0, f"{bits(128):x}") for key in ids)
    values = [msgspec.json.encode(dict(zip(COLUMNS, row, strict=True))) for row in rows]
    offsets, keys = list(range(offset, offset + size)), [b"%d" % key for key in ids]
    return Batch.of([Columns("t", 0, offsets, offsets, keys, values, [headers] * size)])


@contextmanager
def cpu_time(samples):
    started = time.process_time()
    yield
    samples.append(time.process_time() - started)


def spread(samples):
    return f"{median(samples):.2f} ({min(samples):.2f} to {max(samples):.2f})"


def peak_memory(pid="self"):
    kibibytes = int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1])
    return f"peak memory {kibibytes * 1024 / 1e6:.0f} MB (budget: 700)"


def row_count(table):
    return int(snapshot.summary["total-records"]) if (snapshot := table.current_snapshot()) else 0


async def append(lake):
    """The sink alternates with pyiceberg, which appends the rows that the sink has just written."""
    sink, own, alone = lake.sink(), [], []
    for offset in range(0, (2 * ROUNDS + 1) * BATCH, BATCH):
        batch = batch_of(range(offset, offset + BATCH), offset)
        with cpu_time(own):
            await sink.write(batch)
        rows = lake.table().scan(f"id >= {offset}").to_arrow().combine_chunks()
        assert len(rows) == BATCH
        reference = lake.catalog.create_table_if_not_exists("default.reference", lake.table().schema())
        with cpu_time(alone):
            reference.append(rows)
    ratios = [theirs / ours for ours, theirs in zip(own[1:], alone[1:], strict=True)]
    print(f"append of {BATCH:,} rows: {spread(own[1:])} s of CPU, pyiceberg alone {spread(alone[1:])}")
    print(f"relative rate {spread(ratios)} (budget: 0.5), {peak_memory()}")


def repeat_rows(table, size):
    """Grow a table of one batch, with files like the sink's. That is much faster than converting records."""
    rows = table.scan().to_arrow()
    files = DataFiles(table, plan_schema(table, stored_columns(table), pa.schema([])))
    rows = conformed(rows, files.plan.arrow)
    for first in range(BATCH, size, BATCH):
        files.write(rows.set_column(0, "id", pc.add(rows["id"], first)))
    commit(files, stored_position(table, "t"), merges_manifests=True)


def scan_s(table, rounds):
    """Return the CPU time of a full scan by each reader."""

    def by_polars():
        with warnings.catch_warnings(action="ignore"):  # it advises a plugin
            pl.scan_iceberg(table).select(pl.all().max()).collect(engine="streaming")

    readers = {
        "ottla sql": lambda: sum(map(len, TableSnapshot(table).batches())),
        "Polars": by_polars,
        "pyiceberg": lambda: sum(map(len, table.scan().to_arrow_batch_reader())),
    }
    samples = {name: [] for name in readers}
    for _ in range(rounds):
        for name, read in readers.items():
            with cpu_time(samples[name]):
                read()
    return {name: min(own) for name, own in samples.items()}


def query(lake, text):
    """Return the result of the command, and its CPU time."""
    before = sum(os.times()[2:4])
    command = [sys.executable, "-m", "ottla.cli.main", "sql", text, "--lake", lake.directory, "-o", "csv"]
    return subprocess.check_output(command, text=True).splitlines()[1:], sum(os.times()[2:4]) - before


async def upsert(lake, size, commits=20):
    """Each commit changes random keys, and includes its maintenance. Copy-on-write would rewrite the table."""
    sink, headers, size, samples, sizes = lake.sink(), captured(COLUMNS), int(size), [], {}
    await sink.write(batch_of(range(BATCH), 0, headers))
    repeat_rows(lake.table(), size)
    fresh, before = lake.table(), set(lake.directory.rglob("*"))
    for offset in range(BATCH, BATCH + int(commits) * CHANGED, CHANGED):
        batch = batch_of(rng.sample(range(size), CHANGED), offset, headers)
        with cpu_time(samples):
            await sink.write(batch)
        sizes |= {path: path.stat().st_size for path in set(lake.directory.rglob("*")) - before - sizes.keys()}
    written, whole = sum(sizes.values()) / len(samples), int(fresh.current_snapshot().summary["total-files-size"])
    print(f"upsert of {CHANGED:,} random keys into {size:,} rows, {len(samples)} commits: {peak_memory()}")
    print(f"CPU {spread(samples)} s, mean {mean(samples):.2f} s (budget: 1 for ten million rows)")
    print(f"{written / 1e6:.2f} MB for a commit, 1/{whole / written:.0f} of the table (budget: 1/20)")
    assert query(lake, "select count(*) from lake.t")[0] == [str(size)]
    found = [query(lake, f"from lake.t where id = {rng.randrange(size)}") for _ in range(3)]
    assert all(len(rows) == 1 for rows, _ in found)
    print(f"ottla sql --lake finds one key in {spread([each for _, each in found])} s of CPU (budget: 2)")
    expected, changed = (scan_s(table, 2 if size <= 10**7 else 1) for table in (fresh, lake.table()))
    for name, seconds in changed.items():
        print(
            f"full scan by {name}: {seconds:.1f} s of CPU, {seconds / expected[name]:.2f} of a fresh table (budget: 2)"
        )


async def latency(lake):
    """The time from the commit of an INSERT until a reader of the catalog sees it."""

    async def insert(first, last):
        database.execute(f"INSERT INTO t SELECT n, md5(n::text) FROM generate_series({first}, {last}) n")
        started = time.perf_counter()
        while not lake.catalog.table_exists("public.t") or row_count(lake.table("public.t")) < last:
            assert connect.returncode is None
            await asyncio.sleep(0.05)
        return time.perf_counter() - started

    with postgres() as url, psycopg.connect(url, autocommit=True) as database:
        database.execute("CREATE TABLE t (id bigint PRIMARY KEY, note text)")
        (file := lake.directory / "lake.toml").write_text(CONNECTORS.format(url=url, warehouse=lake.directory))
        async with Cluster(lake.directory, 1) as nodes:
            command = ["-m", "ottla.cli.main", "connect", "run", file, "--servers", ",".join(nodes.servers)]
            connect = await asyncio.create_subprocess_exec(sys.executable, *command)
            try:
                await insert(1, COPIED)
                samples = [await insert(key, key) for key in range(COPIED + 1, COPIED + 21)]
                print(f"commit to table with every_s = 1: {spread(samples)} s, {peak_memory(connect.pid)}")
            finally:
                connect.kill()
                await connect.wait()


def main(name=None, *arguments):
    if name is None:
        for words in ("append", "upsert 1000000", "upsert 10000000 500", "latency"):
            subprocess.run([sys.executable, "-m", __spec__.name, *words.split()], check=True)
        return
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run({"append": append, "upsert": upsert, "latency": latency}[name](Lake(Path(directory)), *arguments))


if __name__ == "__main__":
    main(*sys.argv[1:])
