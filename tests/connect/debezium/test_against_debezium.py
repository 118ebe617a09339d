"""Debezium and postgres-source read the same history, and the sinks apply the change events of both.

Needs java, and the directory of the jars of pom.xml in OTTLA_DEBEZIUM_JARS.
docs/internals/connectors.md has the same differences.
"""

import asyncio
import json
import os
import shutil
import sqlite3
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from typing import NamedTuple

import pytest

from ottla.client.capture.table_headers import PLACEHOLDER
from ottla.connect import Bad
from ottla.connect.model import Batch, Record
from ottla.connect.settings import configured
from ottla.connect.tasks.calls import call
from ottla.connect.tasks.encoding import encoded
from ottla.connect.tasks.source.task import SourceTask
from ottla.connect.testing import MemoryOffsetStore
from tests.client.time_limit import SECONDS_MAX, limited
from tests.connect.debezium.engine import Settings, debezium
from tests.connect.debezium.history import COLUMNS, ROWS, SETUP, STEPS, TABLES, TYPES, insert_all_types
from tests.connect.postgres_server import postgres

pytestmark = pytest.mark.real_system
psycopg = pytest.importorskip("psycopg", reason="psycopg is not installed")

ABSENT = "(no field)"
DIFFERENT_VALUES = {
    "c_box": "Debezium writes geometric types other than point as well-known binary",
    "c_boxes": "and an array of boxes as null",
    "c_composite": "Debezium leaves out composite types",
    "c_multirange": "and multiranges",
    "c_intervals": "and arrays of intervals",
    "c_name": "Debezium writes null for the type name, except in snapshots",
    "c_matrix": "Debezium writes nulls for the rows of a multidimensional array",
    "c_shifted": "Debezium drops the lower bound of an array",
    "c_timetz_zone": "Debezium converts timetz to UTC",
    "c_varbit_zeros": "Debezium drops the leading zeros of varbit",
}
"""The columns of ``typed`` that differ with all settings."""
DIFFERENT_BY_DECIMALS = {
    "precise": {
        "c_fixed_nan": "Debezium writes null for NaN",
        "c_free_nan": "and for infinite numerics",
        "c_free": "Debezium drops trailing zeros",
        "c_frees": "in arrays, too",
        "c_rounded": "Debezium takes the scale -2 for 2046",
    },
    "string": {"c_rounded": "Debezium takes the scale -2 for 2046"},
    "double": {},
}
DIFFERENT_SOURCE = {"version", "sequence", "snapshot", "lsn", "txId", "ts_ms", "ts_us", "ts_ns"}
"""The fields of ``source`` that may differ in a snapshot. For changes only the first two do."""


class Captured(NamedTuple):
    url: str
    settings: Settings
    theirs: list[Record]
    ours: list[Record]


@asynccontextmanager
async def postgres_source(url, settings):
    """Yield a function that waits for the source's next record."""
    from ottla.connect.connectors.postgres import PostgresSource

    given = {"tables": list(TABLES), "topic": "shop.{schema}.{table}", "format": "debezium", "migrations": "warn"}
    source = configured(PostgresSource, {"url": url, "decimals": settings.decimals, **given})
    source.connector_name, source.errors_tolerance = "shop", "none"
    offset_store = MemoryOffsetStore()
    running = asyncio.create_task(SourceTask(source, offset_store, None, poll_interval_s=0.01, quiet_commit_s=0).run())

    async def next_record():
        while not offset_store.records:
            if (await asyncio.wait([running], timeout=0.01))[0]:
                running.result()
        record = offset_store.records.pop(0)
        return replace(record, key=encoded(record.key), value=encoded(record.value))

    try:
        yield next_record
    finally:
        running.cancel()
        await asyncio.wait([running])


async def capture(url, database, settings, log):
    captured = Captured(url, settings, [], [])
    async with (
        asyncio.timeout(SECONDS_MAX),
        debezium(url, settings, log, TABLES) as theirs,
        postgres_source(url, settings) as ours,
    ):
        readers = ((theirs, captured.theirs), (ours, captured.ours))
        for next_record, records in readers:
            records += [await next_record() for _ in range(ROWS + 2)]  # the snapshot
        insert_all_types(database, "typed", 100)
        for number, step in enumerate(STEPS):
            database.execute(f"{step}; INSERT INTO marks VALUES ({number})")
            for next_record, records in readers:
                while not (record := await next_record()).topic.endswith(".marks"):
                    records.append(record)
    return captured


@pytest.fixture(
    scope="module",
    params=[
        Settings("precise", has_schemas=False, intervals="numeric"),
        Settings("precise", has_schemas=True, intervals="string"),
        Settings("string", has_schemas=False, intervals="string"),
        Settings("double", has_schemas=True, intervals="numeric"),
    ],
    ids=["defaults", "schemas", "strings", "doubles"],
)
def captured(request, tmp_path_factory):
    if not os.environ.get("TESTS_DEBEZIUM_JARS") or shutil.which("java") is None:
        pytest.skip("Debezium is not installed: needs java and OTTLA_DEBEZIUM_JARS")
    with postgres() as url:
        with psycopg.connect(url, autocommit=True) as database, closing(asyncio.new_event_loop()) as loop:
            database.execute(TYPES)
            for table, columns in TABLES.items():
                database.execute(f"CREATE TABLE {table} {columns}")
            database.execute(SETUP)
            insert_all_types(database, "typed", 0)
            log = tmp_path_factory.mktemp("debezium") / "log"
            found = loop.run_until_complete(capture(url, database, request.param, log))
        yield found


def payload(data):
    found = None if data is None else json.loads(data)
    return found["payload"] if isinstance(found, dict) and "payload" in found else found


def of(records, table):
    return [record for record in records if record.topic == f"shop.public.{table}"]


def pairs(captured, table):
    """Return the records of both for a table, which must be equally many."""
    found = list(zip(of(captured.theirs, table), of(captured.ours, table), strict=True))
    assert found
    return found


def comparable(column, value):
    """Return a text that also tells 1 from 1.0 and from true. The keys of an hstore have no order."""
    return json.dumps(json.loads(value) if column == "c_hstore" and value else value, sort_keys=True)


CHANGED = [table for table in TABLES if table != "marks"]


def test_operations_keys_and_their_headers_are_equal(captured):
    def summary(record):
        value, key = payload(record.value), payload(record.key)
        keys = {name: payload(it) for name, it in record.headers if name in ("__debezium.newkey", "__debezium.oldkey")}
        return value and value["op"], value and list(value), key and list(key.items()), keys

    for table in CHANGED:
        for theirs, ours in pairs(captured, table):
            wanted = summary(theirs)
            if wanted[0] == "t":  # Debezium's key is null
                assert wanted[2] is None
                wanted = (*wanted[:2], [("__ottla.truncate", True)], {})
            assert summary(ours) == wanted


def test_the_sources_of_changes_are_equal(captured):
    for theirs, ours in (pair for table in CHANGED for pair in pairs(captured, table) if pair[0].value):
        wanted, found = payload(theirs.value), payload(ours.value)
        assert found["source"].keys() == wanted["source"].keys()
        different = {name for name, value in wanted["source"].items() if found["source"][name] != value}
        assert different <= (DIFFERENT_SOURCE if found["op"] == "r" else {"version", "sequence"})


def test_rows_differ_only_as_listed(captured):
    settings, different = captured.settings, {}
    for table in CHANGED:
        for theirs, ours in (pair for pair in pairs(captured, table) if pair[0].value):
            for side in ("before", "after"):
                wanted, found = payload(theirs.value)[side], payload(ours.value)[side]
                assert (found is None) == (wanted is None)
                for name in (found or {}).keys() | (wanted or {}).keys():
                    both = wanted.get(name, ABSENT), found.get(name, ABSENT)
                    if comparable(name, both[0]) != comparable(name, both[1]):
                        different[name if table == "typed" else f"{table}.{side}.{name}"] = both
    # Debezium puts a zero value where the old row lacks a NOT NULL column, and the default in place of NULL.
    assert different.pop("members.before.role") == ("", None)
    assert different.pop("defaults.after.n") == (5, None)
    if settings.decimals != "string":  # it has no placeholder for other numerics
        assert different.pop("toasted_number.after.large") == (None, PLACEHOLDER)
    # The source reads a TOAST value from the table if the key changes, since no earlier record of that key has it.
    assert different.pop("rekeyed.after.t") == (PLACEHOLDER, "a" * 3000)
    if settings.intervals == "numeric":  # microseconds, in which months have an average length
        assert tuple(map(type, different.pop("c_interval"))) == (int, str)
    listed = DIFFERENT_VALUES.keys() | DIFFERENT_BY_DECIMALS[settings.decimals].keys()
    assert {name: both for name, both in different.items() if name not in listed} == {}
    assert different.keys() == listed


async def write(sink, records):
    sink.connector_name = sink.table
    try:
        await call(sink.open)
        await call(sink.write, Batch(replace(each, partition=0, offset=at) for at, each in enumerate(records)))
    finally:
        await call(sink.close)


async def copy(captured, records, schema, table, *, skipped=(), **more):
    """Write a table's records with postgres-sink, and return the columns in which the copy differs."""
    from ottla.connect.connectors.postgres import PostgresSink

    async with await psycopg.AsyncConnection.connect(captured.url, autocommit=True) as database:
        await database.execute(f"CREATE SCHEMA IF NOT EXISTS {schema}")
        await database.execute(f"CREATE TABLE {schema}.{table} (LIKE {table} INCLUDING INDEXES)")
        given = {"url": captured.url, "table": f"{schema}.{table}", "format": "debezium", **more}
        sink = configured(PostgresSink, given)
        await write(sink, records)
        names = [column.name for column in (await database.execute(f"TABLE {table}")).description]
        query = f"SELECT {', '.join(f'{name}::text' for name in names)} FROM {{}} AS it ORDER BY it.{names[0]}"
        wanted, found = [await (await database.execute(query.format(it))).fetchall() for it in (table, sink.table)]
    assert len(found) == len(wanted) > 0
    rows = zip(wanted, found, strict=True)
    return {name for both in rows for name, old, new in zip(names, *both, strict=True) if old != new} - set(skipped)


COPIED = [table for table in CHANGED if table != "migrated"]
DECIMAL = {f"c_{name}" for name, (kind, _) in COLUMNS.items() if kind.startswith(("numeric", "money"))} | {"large"}


@limited
async def test_a_copy_through_our_envelope_is_exact(captured):
    skipped = DECIMAL if captured.settings.decimals == "double" else ()
    for table in COPIED:
        assert await copy(captured, of(captured.ours, table), "ours", table, skipped=skipped) == set(), table


def readable(record, settings):
    """Remove the values that a sink refuses: a geometry, and a decimal whose wrong scale no schema gives."""
    value = None if record.value is None else json.loads(record.value)
    if value is not None:
        row = value.get("payload", value)["after"] or {}
        row.pop("c_box", None)
        if settings.decimals == "precise" and not settings.has_schemas:
            row.pop("c_rounded", None)
    return replace(record, value=encoded(value))


@limited
async def test_a_copy_through_debezium_lacks_only_what_debezium_drops(captured):
    settings = captured.settings
    lost = {
        "typed": {*DIFFERENT_VALUES, *DIFFERENT_BY_DECIMALS[settings.decimals]}
        | ({"c_interval"} if settings.intervals == "numeric" else set()),
        "toasted_number": set() if settings.decimals == "string" else {"large"},
        "defaults": {"n"},
    }
    if settings.has_schemas or settings.decimals == "string":  # then the sink knows the scale that Debezium has used
        lost["typed"].discard("c_rounded")
    skipped = DECIMAL if settings.decimals == "double" else set()
    more = {"decimals": settings.decimals, "same_types": not settings.has_schemas}
    for table in (each for each in COPIED if each != "emptied"):
        records = [readable(record, settings) for record in of(captured.theirs, table)]
        if table == "rekeyed":  # Debezium has no large value for a new key
            with pytest.raises(Bad, match="it lacks t"):
                await copy(captured, records, "theirs", table, **more)
            continue
        found = await copy(captured, records, "theirs", table, skipped=skipped, **more)
        assert found == lost.get(table, set()) - skipped, table


@limited
async def test_sqlite_sink_creates_a_table_from_our_envelope(captured, tmp_path):
    from ottla.connect.connectors.sqlite import SqliteSink

    file = tmp_path / "copy.db"
    given = {"file": str(file), "table": "{table}", "format": "debezium", "create": True}
    records = of(captured.ours, "priced") + of(captured.ours, "typed")
    await write(configured(SqliteSink, given), records)
    with closing(sqlite3.connect(file)) as database:
        assert database.execute("SELECT at, note FROM priced").fetchall() == [("2024-01-01T00:00:00", "c")]
        found = database.execute("SELECT c_date, c_bytea, c_ints FROM typed WHERE id = 100").fetchall()
        assert found == [("2024-02-29", b"\x00\xff\x10", "{1,NULL,3}")]
