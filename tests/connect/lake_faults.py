"""Runs connectors in processes that fail around Iceberg commits, and compares their tables with PostgreSQL."""

import asyncio
import logging
import multiprocessing
import random
import signal
import subprocess
import sys
import threading
from functools import partialmethod
from itertools import count

import pyarrow as pa
from psycopg import DataError, sql
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.exceptions import CommitFailedException, CommitStateUnknownException

from ottla.connect.configuration import check_connector
from ottla.connect.connectors.iceberg import data_files
from ottla.connect.run import run
from tests.helpers.polling import wait_until

KILLS = ("kill after", "kill before", "kill later")
TIMEOUT_S = 180
LARGE = "(SELECT string_agg(md5(random()::text), '') FROM generate_series(1, 100))"  # a TOAST value


def wait_until_none(problem):
    wait_until(problem, accept=lambda text: not text, interval_s=0.3, timeout_s=TIMEOUT_S)


def work_until_killed(process, work):
    wait_until_none(lambda: work() or (process.is_alive() and "the process does not commit"))
    assert process.exitcode == -signal.SIGKILL


def change_rows(database, rng, rows_min, keys, column):
    """Change at least so many rows. Most updates leave the large column as it is."""
    while rows_min > 0:
        region, other = rng.sample(["'north'", "'süd'", "'a,\"b'"], 2)
        first, last = (first := rng.randrange(keys)), first + rng.randrange(12)
        chosen = f"WHERE region = {region} AND id BETWEEN {first} AND {last}"
        insert = (
            f"INSERT INTO items (region, id, qty, body) SELECT {region}, n, n, CASE WHEN n % 8 = 0 THEN {LARGE} END "
            f"FROM generate_series({first}, {last}) n ON CONFLICT (region, id) DO UPDATE SET qty = items.qty + 1"
        )
        statements = {
            insert: 4,
            f"UPDATE items SET {column} = nullif({rng.randrange(9)}, 0) {chosen}": 4,
            f"UPDATE items SET body = CASE WHEN id % 5 = 0 THEN {LARGE} END {chosen}": 1,
            f"UPDATE items i SET region = {other} {chosen} "
            f"AND NOT EXISTS (SELECT FROM items WHERE region = {other} AND id = i.id)": 2,
            f"DELETE FROM items {chosen}": 2,
        }
        rows_min -= database.execute(rng.choices(list(statements), list(statements.values()))[0]).rowcount


def _run_with_faults(servers, connectors, fault, seed, paused, rewritten_bytes):
    """The fault happens at the second or third commit. A fifth of all responses are lost."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    rng, numbers = random.Random(seed), count()
    data_files.REWRITTEN_BYTES = rewritten_bytes

    def commit_with_faults(catalog, commit_table, *arguments):
        due = fault if next(numbers) == 1 + seed % 2 else None
        if due == "kill before":
            signal.raise_signal(signal.SIGKILL)
        elif due == "pause":
            paused.value = True
            signal.raise_signal(signal.SIGSTOP)
        try:
            response = commit_table(catalog, *arguments)
        finally:
            if due == "kill after":
                signal.raise_signal(signal.SIGKILL)
            elif due:  # a resumed writer gets the time to repeat its refused commit
                delay_s = 2 if due == "pause" else rng.random() * 0.3
                threading.Timer(delay_s, signal.raise_signal, [signal.SIGKILL]).start()
        if rng.random() < 0.2:
            raise rng.choice([CommitStateUnknownException, CommitFailedException, TimeoutError])("a lost response")
        return response

    for kind in (SqlCatalog, RestCatalog):
        kind.commit_table = partialmethod(commit_with_faults, kind.commit_table)
    asyncio.run(run([check_connector(name, settings) for name, settings in connectors.items()], servers))


class ConnectProcesses:
    """Processes as of `ottla connect run`. They are forked with their libraries, which take seconds to import."""

    def __init__(self, servers, rewritten_bytes=data_files.REWRITTEN_BYTES):
        self.servers, self.started, self._rewritten_bytes = servers, [], rewritten_bytes
        self._context = multiprocessing.get_context("forkserver")
        self._context.set_forkserver_preload(
            ["ottla.connect.connectors.iceberg.sink", "ottla.connect.run", "psycopg", "pandas", "pytest"]
        )
        self.paused = self._context.RawValue("b")

    def start(self, connectors, fault=None):
        self.paused.value = False
        arguments = self.servers, connectors, fault, len(self.started), self.paused, self._rewritten_bytes
        self.started.append(process := self._context.Process(target=_run_with_faults, args=arguments))
        process.start()
        return process

    def close(self):
        for process in self.started:
            process.kill()
            process.join()


def read_with_pyiceberg(table):
    return table.scan().to_arrow()


def read_with_clickhouse(table):
    """ClickHouse gets the catalog's metadata file, since a refused commit may have left a newer one."""
    directory, metadata = table.location().removeprefix("file://"), table.metadata_location.rpartition("/")[2]
    query = f"SELECT * FROM icebergLocal('{directory}', SETTINGS iceberg_metadata_file_path = 'metadata/{metadata}')"
    program = "import chdb, sys; sys.stdout.buffer.write(chdb.query(sys.argv[1], 'ArrowStream').bytes())"
    rows = pa.ipc.open_stream(subprocess.check_output([sys.executable, "-c", program, query], cwd=directory)).read_all()
    for index, field in enumerate(table.schema().fields):
        if str(field.field_type) == "binary":  # ClickHouse has one type for text and bytes
            rows = rows.set_column(index, field.name, rows[field.name].cast(pa.binary()))
    return rows


def difference(database, name, rows):
    """Return how Arrow's rows differ from a table, or None. PostgreSQL reads them as its types, and compares."""
    table = sql.Identifier(*name.split("."))
    with database.transaction(force_rollback=True), database.cursor() as cursor:
        cursor.execute(sql.SQL("CREATE TEMP TABLE copied AS TABLE {} WITH NO DATA").format(table))
        columns = [column.name for column in cursor.execute("TABLE copied", prepare=False).description]
        if {*columns, "_rest"} != set(rows.column_names):
            return f"{name} has the columns {rows.column_names} instead of {columns}"
        if unfit := rows["_rest"].drop_null().to_pylist():
            return f"{name} has unfit values: {unfit[:3]}"
        try:
            with cursor.copy("COPY copied FROM STDIN") as copy:
                for row in zip(*(rows[column].to_pylist() for column in columns), strict=True):
                    copy.write_row(row)
        except DataError as error:
            return f"{name}: {error}"
        compare = sql.SQL(
            "SELECT sum(side), line FROM (SELECT -1, r::text FROM {} r UNION ALL SELECT 1, r::text FROM copied r) "
            "AS sides(side, line) GROUP BY line HAVING sum(side) <> 0 ORDER BY line"
        )
        unequal = cursor.execute(compare.format(table), prepare=False).fetchall()
    return f"{name} differs in {len(unequal)} rows: {[f'{row!r:.300}' for row in unequal[:4]]}" if unequal else None
