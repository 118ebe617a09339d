"""Tables are right after kills of real processes. At full size, ClickHouse confirms it."""

import os
import random
import signal
from contextlib import closing
from importlib.util import find_spec
from itertools import count

import psycopg
import pytest

from ottla.client import sync
from ottla.client.testing import cluster
from ottla.connect.connectors.iceberg.state import stored_position
from tests.connect.lake import lake  # noqa: F401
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

# ruff: noqa: F811
FULL_SIZE = [pytest.mark.nightly, pytest.mark.skipif(not find_spec("chdb"), reason="chdb-core is not installed")]
PARTITIONS = 3
TYPE_CHANGES = [  # the old type, its values, the new type, USING, and the type in Iceberg
    ("numeric(8,2)", "id + 0.25", "numeric(12,4)", "{} * 1.0137", "decimal(12, 4)"),
    ("integer", "id", "text", "'0' || {}", "string"),
    ("numeric(8,2)", "id + 0.25", "numeric(12,2)", "{} * 1e6", "decimal(12, 2)"),
    ("integer", "id", "bigint", "{} * 1e10", "long"),
    ("integer", "id", "numeric(10,2)", "{} / 100.0", "decimal(10, 2)"),
    ("integer", "id", "float8", "{} / 3.0", "double"),
    ("real", "id / 7.0", "float8", "{}", "double"),
    ("float8", "id / 7.0", "numeric(10,3)", "{}", "decimal(10, 3)"),
    ("date", "date '2026-01-01' + id", "timestamp", "{} + time '12:30'", "timestamp"),
    ("timestamp", "date '2026-01-01' + id", "timestamptz", "{} AT TIME ZONE INTERVAL '2 hours'", "timestamptz"),
    ("text", "id", "integer", "nullif({}::integer, 5)", "int"),
    ("text", "id", "jsonb", "jsonb_build_object('a', {})", "string"),
    ("text", "id", "text[]", "ARRAY[{}, 'a,b']", "list<string>"),
    ("jsonb", "to_jsonb(id::text)", "text", "{} #>> ARRAY[]::text[]", "string"),
    ("integer", "id % 2", "boolean", "{}::boolean", "boolean"),
]


@pytest.fixture
def processes(monkeypatch, pytestconfig):
    monkeypatch.syspath_prepend(pytestconfig.rootpath)  # they import the tests' package
    with cluster(1) as servers, closing(ConnectProcesses(",".join(servers))) as processes:
        yield processes


@pytest.fixture
def shop():
    with postgres() as url, psycopg.connect(url, autocommit=True) as database:
        yield url, database


def sink_of(lake):
    return {"use": "iceberg-sink", "topics": ["public.*"], "warehouse": str(lake.directory), "every_s": 0.2}


def connectors_of(lake, url, **source):
    return {"shop": {"use": "postgres-source", "url": url, "tables": ["public.*"], **source}, "lake": sink_of(lake)}


def await_equal(lake, database, name, read):
    wait_until_none(lambda: not lake.catalog.table_exists(name) and f"there is no table {name}")
    wait_until_none(lambda: difference(database, name, read_with_pyiceberg(lake.table(name))))
    assert difference(database, name, read(lake.table(name))) is None


def rewrite_and_expire(table):
    table.overwrite(table.scan().to_arrow())
    earlier = {snapshot.snapshot_id for snapshot in table.snapshots()} - {table.metadata.current_snapshot_id}
    table.maintenance.expire_snapshots().by_ids(list(earlier)).commit()


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("kills", "read"),
    [
        pytest.param(1, read_with_pyiceberg, marks=pytest.mark.real_system),
        pytest.param(50, read_with_clickhouse, marks=FULL_SIZE),
    ],
)
def test_an_appended_table_has_each_offset_once(lake, processes, kills, read):
    topic, ids = "public.events", count()

    def start(fault=None):  # in a new group, so that only the table has offsets, and no session must expire
        return processes.start({f"lake{len(processes.started)}": sink_of(lake)}, fault)

    def produce():
        for _ in range(60):
            producer.send_nowait(topic, b'{"id":%d}' % (number := next(ids)), partition=number % PARTITIONS)

    with sync.connect(processes.servers) as client, client.producer() as producer:
        client.admin.create_topic(topic, partitions=PARTITIONS)
        for number in range(kills):
            if paused := number % 10 == 0 and start("pause"):
                wait_until_none(lambda: produce() or not processes.paused.value)
            work_until_killed(start(KILLS[number % len(KILLS)]), produce)
            if paused:
                rewrite_and_expire(lake.table(topic))
                os.kill(paused.pid, signal.SIGCONT)
                work_until_killed(paused, produce)
    start()
    total = next(ids)
    wait_until_none(lambda: total - sum(stored_position(lake.table(topic), topic).offsets.values()))
    rows = read(lake.table(topic)).select(["id", "_offset", "_topic_partition"]).sort_by("id").to_pylist()
    assert [tuple(row.values()) for row in rows] == [(number, *divmod(number, PARTITIONS)) for number in range(total)]


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("changes", "kills", "unchanged", "read"),
    [
        pytest.param(1000, 1, "omit", read_with_pyiceberg, marks=pytest.mark.real_system),
        *(pytest.param(100_000, 9, unchanged, read_with_clickhouse, marks=FULL_SIZE) for unchanged in ("omit", "read")),
    ],
)
def test_a_table_equals_its_source_after_random_changes(lake, processes, shop, changes, kills, unchanged, read):
    (url, database), rng, keys, column = shop, random.Random(changes), changes // 20, "qty"
    database.execute("CREATE TABLE items (region text, id integer, qty integer, body text, PRIMARY KEY (region, id))")
    connectors = connectors_of(lake, url, unchanged_columns=unchanged)

    def change(rows_min=10):
        change_rows(database, rng, rows_min, keys, column)

    for number in range(kills):
        process = processes.start(connectors, KILLS[number % len(KILLS)])
        change(changes // (kills + 1))
        work_until_killed(process, change)
        if number == kills // 2:  # without a default, since a new copy would repair earlier mistakes
            database.execute(f"ALTER TABLE items ADD {(column := 'rating')} integer")
    processes.start(connectors)
    change(changes // (kills + 1))
    await_equal(lake, database, "public.items", read)


@pytest.mark.parametrize("read", [pytest.param(read_with_clickhouse, marks=FULL_SIZE)])
def test_a_table_equals_its_source_after_each_change_of_type(lake, processes, shop, read):
    url, database = shop
    columns = ", ".join(f"({values})::{old} AS c{number}" for number, (old, values, *_) in enumerate(TYPE_CHANGES))
    database.execute(f"CREATE TABLE items AS SELECT id, {columns} FROM generate_series(1, 300) id")
    database.execute("ALTER TABLE items ADD PRIMARY KEY (id); INSERT INTO items VALUES (0)")
    connectors = connectors_of(lake, url)
    connectors["lake"]["records"] = 120  # a copy takes several commits
    process = processes.start(connectors)
    await_equal(lake, database, "public.items", read)
    for number, (_, _, new, using, expected) in enumerate(TYPE_CHANGES):
        if is_interrupted := number % 7 == 0:
            process.kill()
        database.execute(f"ALTER TABLE items ALTER c{number} TYPE {new} USING {using.format(f'c{number}')}")
        database.execute(f"DELETE FROM items WHERE id = {100 + number}")
        if is_interrupted:
            work_until_killed(processes.start(connectors, KILLS[number % len(KILLS)]), lambda: None)
            process = processes.start(connectors)
        await_equal(lake, database, "public.items", read)
        assert str(lake.table("public.items").schema().find_type(f"c{number}")) == expected


@pytest.mark.real_system
def test_an_idle_table_follows_added_and_dropped_columns(lake, processes, shop):
    url, database = shop
    database.execute("CREATE TABLE staff (id integer PRIMARY KEY, password text, name text)")
    database.execute("INSERT INTO staff VALUES (1, 'secret', 'Ada')")
    processes.start(connectors_of(lake, url))
    await_equal(lake, database, "public.staff", read_with_pyiceberg)
    database.execute("ALTER TABLE staff DROP password, ADD born date")
    await_equal(lake, database, "public.staff", read_with_pyiceberg)
