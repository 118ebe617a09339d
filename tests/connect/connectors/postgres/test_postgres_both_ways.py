"""Rows are copied from a table of PostgreSQL through records into another one, which is then the same."""

from typing import Any

import pytest

from ottla.client import ConfigError, OttlaError
from ottla.connect import Record
from ottla.connect.model import Batch
from ottla.connect.settings import configured
from ottla.connect.tasks.encoding import encoded
from ottla.connect.tasks.sink.bisect_batch import write_bisecting
from ottla.connect.testing import MemoryOffsetStore
from tests.client.time_limit import limited
from tests.connect.connectors.postgres.capturing import begin, end, source, until

COLUMNS = "id int PRIMARY KEY, name text, large text"


async def rows(database: Any, table: str) -> list[Any]:
    return list(await (await database.execute(f"SELECT * FROM {table} ORDER BY id")).fetchall())


async def write(url: str, records: list[Record], table: str = "copies") -> Any:
    """Write records into a table as one batch, and return the result."""
    from ottla.connect.connectors.postgres import PostgresSink

    sink = configured(PostgresSink, {"url": url, "table": table})
    assert isinstance(sink, PostgresSink)
    try:
        await sink.open()
        batch = Batch(
            Record(each.topic, encoded(each.value), encoded(each.key), partition=0, offset=number)
            for number, each in enumerate(records)
        )
        return await write_bisecting(sink.write, batch)  # type: ignore[arg-type]
    finally:
        await sink.close()


@limited
async def test_a_large_column_that_an_update_did_not_touch_is_absent_and_sinks_leave_it(
    url: str, database: Any
) -> None:
    await database.execute(f"CREATE TABLE things ({COLUMNS}); CREATE TABLE copies ({COLUMNS})")
    await database.execute("ALTER TABLE things ALTER large SET STORAGE EXTERNAL")
    await database.execute("INSERT INTO things VALUES (1, 'old', repeat('x', 10000))")
    offset_store = MemoryOffsetStore()
    task = begin(url, offset_store, unchanged_columns="omit")
    await until(offset_store, task, 1)
    await database.execute("UPDATE things SET name = 'new'")
    assert (await until(offset_store, task, 2))[1] == ("1", {"id": 1, "name": "new"})
    for record in offset_store.records:  # in two batches
        assert (await write(url, [record])).done == 1
    assert await rows(database, "copies") == await rows(database, "things") == [(1, "new", "x" * 10000)]

    await database.execute("ALTER TABLE things REPLICA IDENTITY FULL")  # for sinks that replace whole documents
    await database.execute("UPDATE things SET name = 'newer'; DELETE FROM things")
    found = (await until(offset_store, task, 4))[2:]
    await end(task)
    assert found == [("1", {"id": 1, "name": "newer", "large": "x" * 10000}), ("1", None)]


@limited
async def test_a_column_that_is_added_in_mid_stream_arrives(url: str, database: Any) -> None:
    await database.execute(f"CREATE TABLE things ({COLUMNS}); INSERT INTO things VALUES (1)")
    offset_store = MemoryOffsetStore()
    task = begin(url, offset_store, migrations="warn")
    await until(offset_store, task, 1)
    await database.execute("UPDATE things SET name = 'new'")
    await until(offset_store, task, 2)
    await database.execute("ALTER TABLE things ADD color text DEFAULT 'red'; INSERT INTO things VALUES (2)")
    await database.execute("UPDATE things SET color = 'blue' WHERE id = 1")
    found = (await until(offset_store, task, 4))[2:]
    await end(task)
    assert [(key, value["color"]) for key, value in found] == [("2", "red"), ("1", "blue")]


@limited
async def test_extreme_values_come_back_and_the_last_change_of_a_key_wins(url: str, database: Any) -> None:
    columns = "id bigint PRIMARY KEY, price numeric, weight float8, seen timestamptz, day date, bytes bytea, ok boolean"
    await database.execute(f"CREATE TABLE things ({columns}); CREATE TABLE copies ({columns})")
    values = [
        "(-9223372036854775808, 'NaN', 'NaN', 'infinity', '-infinity', '', true)",
        "(9223372036854775807, 0.10, '-Infinity', '2026-12-24 01:02:03.000004+05:30', '0044-03-15 BC', '\\x00', null)",
        "(3, 123456789012345678901234567890.123456789, 0.1, '1900-01-01 00:00:00+00', '9999-12-31', null, false)",
    ]
    await database.execute(f"INSERT INTO things VALUES {', '.join(values)}")
    offset_store = MemoryOffsetStore()
    task = begin(url, offset_store)
    await until(offset_store, task, 3)
    async with database.transaction():
        await database.execute("DELETE FROM things")
        await database.execute(f"INSERT INTO things VALUES {', '.join(values)}")
        for price in (1, 2, 3):
            await database.execute("UPDATE things SET price = %s WHERE id = 3", (price,))
    await until(offset_store, task, 12)
    await end(task)
    assert (await write(url, offset_store.records)).done == 12  # all of them as one batch
    text = "SELECT t::text FROM {} t ORDER BY id"
    copies, things = [await (await database.execute(text.format(name))).fetchall() for name in ("copies", "things")]
    assert copies == things


@limited
async def test_one_bad_record_among_ten_thousand_is_one_dead_letter(url: str, database: Any) -> None:
    records = [Record("things", {"id": number % 5_000, "price": str(number)}) for number in range(10_000)]
    records[6_170].value = {"id": 1_170, "price": "much"}
    with pytest.raises(OttlaError, match="there is no table copies") as raised:
        await write(url, records)
    assert not isinstance(raised.value, ConfigError), "it is tried again, until the table is there"
    await database.execute("CREATE TABLE copies (id int PRIMARY KEY, price int)")
    outcome = await write(url, records)
    assert (outcome.done, [bad.record.offset for bad in outcome.bad]) == (10_000, [6_170])
    assert await rows(database, "copies") == [(id, id if id == 1_170 else id + 5_000) for id in range(5_000)]


@limited
async def test_a_row_that_somebody_has_locked_is_no_dead_letter(url: str, database: Any) -> None:
    import psycopg

    await database.execute("CREATE TABLE copies (id int PRIMARY KEY); INSERT INTO copies VALUES (1)")
    async with await psycopg.AsyncConnection.connect(url) as other:
        await other.execute("SELECT * FROM copies FOR UPDATE")
        await database.execute("ALTER ROLE tester SET lock_timeout = '20ms'")
        try:
            outcome = await write(url, [Record("things", None, "1"), Record("things", {"id": 2})])
        finally:
            await database.execute("ALTER ROLE tester RESET lock_timeout")
    assert (outcome.done, outcome.bad) == (0, [])
    assert isinstance(outcome.error, ConnectionError)


@limited
async def test_a_removed_source_leaves_no_slot_and_a_stopped_one_reports_what_it_holds_back(
    url: str, database: Any
) -> None:
    await database.execute(f"CREATE TABLE things ({COLUMNS}); INSERT INTO things VALUES (1)")
    offset_store, stopped = MemoryOffsetStore(), source(url)
    assert await stopped.held_back() is None
    task = begin(url, offset_store)
    await until(offset_store, task, 1)
    await end(task)
    before = await stopped.held_back()
    await database.execute("INSERT INTO things SELECT i, repeat(md5(i::text), 50) FROM generate_series(2, 1000) i")
    assert await stopped.held_back() > before + 500_000
    left_over = await stopped.describe_resources()
    assert "pg_drop_replication_slot('ottla')" in left_over
    assert left_over.endswith("DROP PUBLICATION ottla")
    await database.execute("DROP TABLE things")
    for _ in range(2):  # perhaps again, after a crash
        assert await stopped.remove() is True
    assert await stopped.describe_resources() == ""
    left = "SELECT slot_name FROM pg_replication_slots UNION SELECT pubname FROM pg_publication"
    assert ("ottla",) not in await (await database.execute(left)).fetchall()
