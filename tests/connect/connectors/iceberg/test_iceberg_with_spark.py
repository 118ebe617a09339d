"""Iceberg's Java REST catalog judges what the sink sends, and Spark reads and changes what it writes."""

import random
import re
import shutil
import sqlite3
from contextlib import closing
from importlib.util import find_spec
from itertools import count
from unittest.mock import AsyncMock

import polars as pl
import psycopg
import pyarrow as pa
import pytest
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.manifest import ManifestContent

from ottla.client import ConfigError
from ottla.client.testing import cluster
from ottla.connect import Batch, DestinationError
from ottla.connect.connectors.iceberg import data_files
from ottla.connect.connectors.iceberg.expiry import DAY_S
from ottla.connect.connectors.iceberg.manifests import live_entries
from ottla.connect.connectors.iceberg.reader import TableSnapshot
from tests.connect.lake import Lake, captured
from tests.connect.lake_faults import (
    KILLS,
    ConnectProcesses,
    change_rows,
    difference,
    read_with_clickhouse,
    read_with_pyiceberg,
    wait_until_none,
    work_until_killed,
)
from tests.connect.postgres_server import postgres
from tests.connect.spark.engines import Spark, SparkError, rest_catalog

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.skipif(not find_spec("chdb"), reason="chdb-core is not installed"),
    pytest.mark.filterwarnings("ignore:Iceberg scan planning"),  # Polars advises a plugin
]
REWRITE_DATA = "CALL system.rewrite_data_files(table => '{}', options => map('rewrite-all', 'true'))"
REWRITE_DELETES = "CALL system.rewrite_position_delete_files(table => '{}', options => map('rewrite-all', 'true'))"
REWRITE_MANIFESTS = "CALL system.rewrite_manifests('{}')"
EXPIRE = "CALL system.expire_snapshots(table => '{}', older_than => TIMESTAMP '2999-01-01', retain_last => 1)"
CONFLICT = (
    "Cannot (commit|determine history)|Commit failed|Missing required files|Deleted manifest .* could not be found"
)
T = "default.t"


@pytest.fixture(scope="module")
def engines(tmp_path_factory, pytestconfig):
    directory = tmp_path_factory.mktemp("engines")
    with pytest.MonkeyPatch.context() as patch, rest_catalog(directory) as url, closing(Spark(url, directory)) as spark:
        patch.syspath_prepend(pytestconfig.rootpath)  # the processes import the tests' package
        yield directory, url, spark


@pytest.fixture
def spark(engines):
    return engines[2]


@pytest.fixture
async def lake(engines, monkeypatch):
    monkeypatch.setattr(data_files, "REWRITTEN_BYTES", 0)
    opened = Lake(engines[0] / "warehouse", engines[1])
    with closing(opened.catalog) as catalog:
        yield opened
        for sink in opened.sinks:
            await sink.close()
        for namespace in catalog.list_namespaces():
            for name in catalog.list_tables(namespace):
                catalog.drop_table(name)
    shutil.rmtree(opened.directory, ignore_errors=True)


def readers(spark):
    return {
        "Spark": lambda table: spark.run(f"SELECT * FROM {'.'.join(table.name())}"),
        "ClickHouse": read_with_clickhouse,
        "pyiceberg": read_with_pyiceberg,
        "Polars": lambda table: pl.scan_iceberg(table).collect().to_arrow(),
        "ottla sql": lambda table: pa.Table.from_batches(TableSnapshot(table).batches()),
    }


def assert_all_read(lake, spark, columns, expected):
    for reader, read in readers(spark).items():
        rows = read(lake.table()).select(columns).to_pylist()
        assert sorted(tuple(row.values()) for row in rows) == sorted(expected), reader


def delete_files(table):
    return live_entries(table, ManifestContent.DELETES)


async def write_each(lake, sink, numbers, **fields):
    """Commit a row for each number, and return the ids of the snapshots."""
    ids = []
    for number in numbers:
        await sink.write(lake.batch({"id": number, **fields}))
        ids.append(lake.table().current_snapshot().snapshot_id)
    return ids


def snapshot_ids(lake):
    return [each.snapshot_id for each in lake.table().snapshots()]


def before_commit(monkeypatch, action, skipped=0):
    """Run an action once, when the sink has prepared a commit."""
    original, numbers = RestCatalog.commit_table, count()

    def commit_table(*arguments):
        if next(numbers) == skipped:
            action()
        return original(*arguments)

    monkeypatch.setattr(RestCatalog, "commit_table", commit_table)


# --- a captured table, with real processes ----------------------------------------------------------------------------


@pytest.fixture
def shop(lake):
    """Yield a database, and a function that starts a process which copies it to the lake."""
    with (
        postgres() as url,
        psycopg.connect(url, autocommit=True) as database,
        cluster(1) as servers,
        closing(ConnectProcesses(",".join(servers), rewritten_bytes=0)) as processes,
    ):

        def start(fault=None, **settings):
            source = {"use": "postgres-source", "url": url, "tables": ["public.*"]}
            sink = {"use": "iceberg-sink", "topics": ["public.*"], "every_s": 0.2, **lake.settings, **settings}
            return processes.start({"shop": source, "lake": sink}, fault)

        yield database, start


def await_equal(lake, database, name):
    wait_until_none(lambda: not lake.catalog.table_exists(name) and f"there is no table {name}")
    wait_until_none(lambda: difference(database, name, read_with_pyiceberg(lake.table(name))))


def run_beside(spark, statement, work):
    """Run a statement while the sink has work. After a conflict with the sink, it is repeated without new work."""
    running = spark.start(statement)
    wait_until_none(lambda: work() or (not running.done() and "Spark has not finished"))

    def conflict(attempt):
        if (error := attempt.exception()) is not None and not re.search(CONFLICT, str(error)):
            raise error
        return error

    if conflict(running):
        wait_until_none(lambda: conflict(spark.start(statement)))


@pytest.mark.parametrize("partition_by", [[], ["region", "bucket(2, id)"]], ids=["unpartitioned", "partitioned"])
def test_all_readers_have_the_rows_of_postgres_after_kills_and_maintenance(lake, spark, shop, partition_by):
    (database, start), rng, name = shop, random.Random(len(partition_by)), "public.items"
    database.execute("CREATE TABLE items (region text, id integer, qty integer, body text, PRIMARY KEY (region, id))")
    database.execute(
        "INSERT INTO items SELECT region, id, id FROM generate_series(0, 3999) id, unnest(ARRAY['north', 'süd']) region"
    )

    def change():
        change_rows(database, rng, 10, 4000, "qty")

    def check():
        """The sink may still compact, which changes no row."""
        change()
        await_equal(lake, database, name)
        wait_until_none(lambda: not delete_files(lake.table(name)) and (change() or "there is no delete file"))
        await_equal(lake, database, name)
        for reader, read in readers(spark).items():
            assert difference(database, name, read(lake.table(name))) is None, reader

    for fault in KILLS:
        work_until_killed(start(fault, partition_by=partition_by), change)
    start(partition_by=partition_by)
    check()
    run_beside(spark, f"ALTER TABLE {name} CREATE TAG before", change)
    tagged = spark.rows(of_tag := f"SELECT count(*), sum(hash(*)) FROM {name} VERSION AS OF 'before'")
    for statement in (REWRITE_DELETES, REWRITE_MANIFESTS, REWRITE_DATA):
        run_beside(spark, statement.format(name), change)
    check()
    run_beside(spark, f"CALL system.set_current_snapshot(table => '{name}', ref => 'before')", change)
    change()
    await_equal(lake, database, name)
    run_beside(spark, EXPIRE.format(name), change)
    check()
    assert spark.rows(of_tag) == tagged


def test_a_reader_that_polls_during_a_new_copy_sees_the_old_rows_or_the_new_ones(lake, spark, shop):
    (database, start), name = shop, "public.sales"
    database.execute("""
        CREATE TABLE sales (id integer PRIMARY KEY) PARTITION BY RANGE (id);
        CREATE TABLE early PARTITION OF sales FOR VALUES FROM (0) TO (500);
        CREATE TABLE late PARTITION OF sales FOR VALUES FROM (500) TO (3000);
        INSERT INTO sales SELECT generate_series(0, 2999)""")
    start(records=200, topics=[name])
    await_equal(lake, database, name)
    old, new, seen = (3000, 0), (2500, 500), set()
    database.execute("DROP TABLE early")

    def poll():
        ids = read_with_pyiceberg(lake.table(name))["id"].to_pylist()
        seen.add((len(ids), min(ids, default=None)))
        seen.update(latest := spark.rows(f"SELECT count(*), min(id) FROM {name}"))
        return latest != [new] and f"Spark reads {latest}"

    wait_until_none(poll)
    # A reader could have seen each snapshot that has been the current one.
    table = lake.table(name)
    sizes = [len(table.scan(snapshot_id=entry.snapshot_id).to_arrow()) for entry in table.history()]
    assert set(sizes[sizes.index(3000) :]) == {3000, 2500}
    assert seen <= {old, new}
    assert len(table.snapshots()) > len(table.history()) + 5


# --- what the sink sends ----------------------------------------------------------------------------------------------


async def test_a_copy_has_its_own_schema_and_survives_the_maintenance_of_spark(lake, spark):
    sink = lake.sink()
    sink._captured = AsyncMock(**{"is_copy_complete.return_value": False})
    for number in (1, 2):
        await sink.write(lake.batch({"id": number, "v": number}, headers=captured({"id": "integer", "v": "integer"})))
    headers = captured({"v": "text", "code": "text"}, ("code",), generation=2, is_copy=True)
    await sink.write(Batch([lake.truncate(headers)]))
    await sink.write(lake.batch(*({"v": "x", "code": code} for code in "abcdefghij"), headers=headers))
    spark.run(REWRITE_DATA.format(T))
    spark.run(EXPIRE.format(T).replace("retain_last", "clean_expired_metadata => true, retain_last"))
    assert_all_read(lake, spark, ["id", "v"], [(1, 1), (2, 2)])
    sink._captured.is_copy_complete.return_value = True
    await sink.write(lake.batch({"v": "y", "code": "a"}, headers=headers))
    assert (list(lake.table().refs()), bool(delete_files(lake.table()))) == (["main"], True)
    spark.run(EXPIRE.format(T))
    assert_all_read(lake, spark, ["code", "v"], [("a", "y"), *((code, "x") for code in "bcdefghij")])


async def test_expiry_follows_the_retention_that_spark_has_set(lake, spark):
    sink = lake.sink()
    ids = await write_each(lake, sink, range(7))
    spark.run(f"ALTER TABLE {T} CREATE TAG brief AS OF VERSION {ids[0]} RETAIN 1 DAYS")
    spark.run(f"ALTER TABLE {T} CREATE TAG lasting AS OF VERSION {ids[1]}")
    spark.run(f"ALTER TABLE {T} CREATE BRANCH audit AS OF VERSION {ids[4]} WITH SNAPSHOT RETENTION 2 SNAPSHOTS")
    spark.run(f"ALTER TABLE {T} REPLACE BRANCH main WITH SNAPSHOT RETENTION 2 SNAPSHOTS")
    lake.ahead_s = 2 * DAY_S
    ids += await write_each(lake, sink, [7])
    assert snapshot_ids(lake) == [ids[number] for number in (1, 3, 4, 6, 7)]
    kept = spark.rows(f"SELECT name, min_snapshots_to_keep FROM {T}.refs")
    assert kept == [("audit", 2), ("lasting", None), ("main", 2)]
    for version, rows in (("'lasting'", 2), ("'audit'", 5), (ids[6], 7)):
        assert spark.rows(f"SELECT id FROM {T} VERSION AS OF {version}") == [(number,) for number in range(rows)]


@pytest.mark.parametrize(("change", "commits_before"), [("CREATE TAG rescued", 0), ("REPLACE TAG moved", 1)])
async def test_expiry_spares_a_snapshot_that_is_tagged_meanwhile(lake, spark, monkeypatch, change, commits_before):
    sink = lake.sink()
    ids = await write_each(lake, sink, range(3))
    spark.run(f"ALTER TABLE {T} CREATE TAG moved")
    before_commit(monkeypatch, lambda: spark.run(f"ALTER TABLE {T} {change} AS OF VERSION {ids[0]}"), commits_before)
    lake.ahead_s = 2 * DAY_S
    await write_each(lake, sink, [3, 4])
    assert spark.rows(f"SELECT id FROM {T} VERSION AS OF '{change.split()[-1]}'") == [(0,)]
    assert ids[1] not in snapshot_ids(lake)


async def test_a_commit_is_repeated_after_spark_has_written_to_another_branch(lake, spark, monkeypatch):
    sink = lake.sink(keys=["id"])
    await write_each(lake, sink, [0])
    spark.run(f"ALTER TABLE {T} CREATE BRANCH audit")
    before_commit(monkeypatch, lambda: spark.run(f"INSERT INTO {T}.branch_audit (id, _rest) VALUES (9, NULL)"))
    await write_each(lake, sink, [1])
    assert spark.rows(f"SELECT id FROM {T}") == [(0,), (1,)]
    assert spark.rows(f"SELECT id FROM {T}.branch_audit") == [(0,), (9,)]


@pytest.mark.parametrize("statement", [f"DROP TABLE {T}", f"ALTER TABLE {T} RENAME TO default.old"])
async def test_a_recreated_table_has_a_new_location(lake, spark, statement):
    await lake.sink().write(batch := lake.batch({"id": 0}))
    old = lake.table().location()
    spark.run(statement)
    await lake.sink().write(batch)
    await write_each(lake, lake.sink(), [1])
    paths = spark.rows(f"SELECT file_path FROM {T}.files UNION ALL SELECT path FROM {T}.manifests")
    assert not any(path.startswith(f"{old}/") for (path,) in [*paths, (lake.table().metadata_location,)])
    assert_all_read(lake, spark, ["id"], [(0,), (1,)])


@pytest.mark.parametrize("versions_kept", ["1", "50"])
async def test_the_advice_for_a_restored_catalog_loses_nothing(lake, spark, versions_kept):
    def back_up(source, target):
        with closing(sqlite3.connect(source)) as one, closing(sqlite3.connect(target)) as other:
            one.backup(other)

    sink, database, backup = lake.sink(), lake.directory.with_name("rest.db"), lake.directory / "backup.db"
    await write_each(lake, sink, [0])
    lake.set_properties({"write.metadata.previous-versions-max": versions_kept})
    back_up(database, backup)
    await write_each(lake, sink, [1, 2, 3])
    back_up(backup, database)
    with pytest.raises((ConfigError, DestinationError), match="register") as raised:
        await lake.sink().offsets([("t", 0)])
    exec(re.search(r"catalog\.drop_table.*?json'\)", str(raised.value))[0], {"catalog": lake.catalog})
    await write_each(lake, lake.sink(), [4])
    assert spark.rows(f"SELECT id FROM {T}") == [(number,) for number in range(5)]


# --- what Spark does with a table -------------------------------------------------------------------------------------


async def test_spark_reads_deletes_from_and_compacts_an_appended_table(lake, spark):
    sink = lake.sink(columns={"at": "time"})
    await write_each(lake, sink, range(3), at="12:30:00", _file="x", _pos=1, _spec_id=2, nested={"a-b": [1]})
    row = spark.run(f"SELECT * FROM {T} WHERE NOT _is_deleted AND id = 1").to_pylist()[0]
    assert row.items() >= {"at": "12:30:00.000000", "_file_": "x", "nested": {"a-b": [1]}, "_offset": 1}.items()
    spark.run(f"DELETE FROM {T} WHERE id % 3 = 1")
    spark.run(REWRITE_DATA.format(T))
    spark.run(EXPIRE.format(T))
    await write_each(lake, lake.sink(columns={"at": "time"}), [3])
    assert_all_read(lake, spark, ["id", "_offset"], [(0, 0), (2, 2), (3, 3)])


async def test_the_statements_in_the_warnings_make_a_table_readable(lake, spark, caplog):
    await write_each(lake, lake.sink(spark_compatible=False), [0])
    with pytest.raises(SparkError, match="reserved"):
        spark.run(f"SELECT * FROM {T}")
    await write_each(lake, sink := lake.sink(), [1])
    for statement in re.findall("ALTER TABLE .*", caplog.text):
        spark.run(statement)
    await write_each(lake, sink, [2])
    spark.run(REWRITE_DATA.format(T))
    assert_all_read(lake, spark, ["id", "_topic_partition", "_is_deleted"], [(n, 0, False) for n in range(3)])


async def test_spark_refuses_the_type_time(lake, spark):
    await write_each(lake, lake.sink(columns={"at": "time"}, keys=["id"], spark_compatible=False), [0], at="12:30:00")
    with pytest.raises(SparkError, match=r"(?i)support.* time"):
        spark.run(f"SELECT id FROM {T}")


async def test_values_and_partitions_of_many_types_survive_a_rewrite_by_spark(lake, spark):
    columns = {  # PostgreSQL's type, a value of a record, and Spark's text for it
        "at": ("timestamp with time zone", "2026-01-02T03:04:05.678901Z", "2026-01-02 03:04:05.678901"),
        "local": ("timestamp without time zone", "1969-01-02T03:04:05", "1969-01-02 03:04:05"),
        "born": ("date", "1500-03-01", "1500-03-01"),
        "unit-price": ("numeric(8,2)", -12.5, "-12.50"),
        "small": ("smallint", 7, "7"),
        "paid": ("boolean", True, "true"),
        "name": ("text", "süd/a b", "süd/a b"),
        "opens": ("time without time zone", "12:30:00", "12:30:00.000000"),
        "shifts": ("time without time zone[]", "{12:30:00,NULL}", "[12:30:00.000000, null]"),
        "code": ("uuid", "0" * 8 + "-0000" * 3 + "-" + "1" * 12, "00000000-0000-0000-0000-111111111111"),
    }
    types, row, texts = ({name: column[index] for name, column in columns.items()} for index in range(3))
    headers = captured({"id": "integer", "v": "integer", **types})
    sink = lake.sink(partition_by=["hour(at)", "day(local)", "born", "unit-price", "paid", "truncate(5, name)"])
    await sink.write(lake.batch(*({"id": number, "v": 0, **row} for number in range(50)), headers=headers))
    await sink.write(lake.batch({"id": 0, "v": 1}, headers=headers))
    assert spark.rows(f"SELECT count(*), sum(v) FROM {T}") == [(50, 1)]
    spark.run(REWRITE_DATA.format(T))
    await sink.write(lake.batch({"id": 1, "v": 1}, headers=headers))
    shown = ", ".join(f"string(`{name}`)" for name in columns)
    assert spark.rows(f"SELECT count(*), sum(v), {shown} FROM {T} GROUP BY ALL") == [(50, 2, *texts.values())]
    assert spark.rows(f"SELECT count(*) FROM {T}.partitions") == [(1,)]
    assert_all_read(lake, spark, ["id", "v"], [(number, int(number < 2)) for number in range(50)])


@pytest.mark.parametrize("granularity", ["file", "partition"])
async def test_upserts_follow_the_deletes_and_the_partitioning_of_spark(lake, spark, granularity):
    sink, model = lake.sink(keys=["id"]), {}

    async def upsert(numbers, value):
        model.update(dict.fromkeys(numbers, value))
        await sink.write(lake.batch(*({"id": n, "v": value, "region": f"r {(n + value) % 2}"} for n in numbers)))

    def delete(divisor):
        spark.run(f"DELETE FROM {T} WHERE id % {divisor} = 1")
        for number in range(1, 200, divisor):
            model.pop(number, None)

    await upsert(range(100), 0)
    await upsert(range(100, 200), 0)
    lake.set_properties({"write.delete.mode": "merge-on-read", "write.delete.granularity": granularity})
    await upsert([2, 102], 1)
    delete(50)
    await upsert([1, 3], 2)
    spark.run(f"ALTER TABLE {T} ADD PARTITION FIELD region")
    await upsert(range(0, 200, 17), 3)
    delete(33)
    spark.run(f"ALTER TABLE {T} REPLACE PARTITION FIELD region WITH bucket(2, id)")
    await upsert([0, 4, 17, 34], 4)
    assert_all_read(lake, spark, ["id", "v"], model.items())
    spark.run(REWRITE_DELETES.format(T))
    first = lake.table().current_snapshot().sequence_number
    for start in range(3):
        await upsert(range(start, 200, 11), 5 + start)
    later = (each for each in lake.table().snapshots() if each.sequence_number > first)
    assert "replace" in {each.summary.operation.value for each in later}
    assert_all_read(lake, spark, ["id", "v"], model.items())


@pytest.mark.parametrize(
    ("settings", "written", "succeeds"),
    [
        pytest.param({}, [100, 101], True, id="appends"),
        pytest.param({}, range(100, 120), False, id="appends and a merge"),
        pytest.param({"maintenance": False}, range(100, 120), True, id="appends without maintenance"),
        pytest.param({"keys": ["id"]}, [100, 101], True, id="upserts of other rows"),
        pytest.param({"keys": ["id"]}, [7], False, id="an upsert of its rows"),
    ],
)
async def test_a_compaction_is_refused_only_if_the_sink_has_changed_its_files(lake, spark, settings, written, succeeds):
    sink = lake.sink(**settings)
    await sink.write(lake.batch(*({"id": number, "v": 0} for number in range(99))))
    await write_each(lake, sink, [99], v=0)
    with spark.before_commit(REWRITE_DATA.format(T)) as running:
        await write_each(lake, sink, written, v=1)
    if succeeds:
        assert running.result()["rewritten_data_files_count"][0].as_py() == 2
    else:
        assert re.search(CONFLICT, str(running.exception()))
    await write_each(lake, sink, [200], v=1)
    expected = dict.fromkeys(range(100), 0) | dict.fromkeys([*written, 200], 1)
    assert spark.rows(f"SELECT id, v FROM {T}") == sorted(expected.items())


async def test_a_compaction_succeeds_beside_upserts_while_the_table_is_paused(lake, spark):
    sink = lake.sink(keys=["id"])
    await sink.write(lake.batch(*({"id": number, "v": 0} for number in range(100))))
    await write_each(lake, sink, range(5), v=1)
    spark.run(f"ALTER TABLE lake.{T} SET TBLPROPERTIES ('ottla.paused' = 'true')")
    batch = lake.batch({"id": 5, "v": 1})
    with pytest.raises(DestinationError, match="paused"):
        await sink.write(batch)
    assert spark.run(f"CALL lake.system.rewrite_data_files('{T}')")["rewritten_data_files_count"][0].as_py() == 6
    spark.run(f"ALTER TABLE lake.{T} UNSET TBLPROPERTIES ('ottla.paused')")
    await sink.write(batch)
    assert_all_read(lake, spark, ["id", "v"], [(number, int(number < 6)) for number in range(100)])
