"""PostgreSQL as a source and as a sink, with a real server."""

import asyncio
import json
import random
from typing import Any

import pytest

from ottla.client import ConfigError, OttlaError
from ottla.connect import Record
from ottla.connect.configuration import Configured
from ottla.connect.model import Batch
from ottla.connect.preview import preview
from ottla.connect.secrets import Secret
from ottla.connect.settings import configured
from ottla.connect.tasks.sink.bisect_batch import write_bisecting
from ottla.connect.testing import MemoryOffsetStore, check_sink
from tests.client.time_limit import limited
from tests.connect.connectors.postgres.capturing import begin, end, source, until
from tests.helpers import polling

TABLE = """
CREATE TABLE things (
    id bigint PRIMARY KEY, name text, price numeric, weight float8, ok boolean, seen timestamptz, day date, about jsonb,
    large text, bytes bytea
)
"""


@limited
async def test_rows_and_changes_come_once_though_the_source_stops(url: str, database: Any) -> None:
    await database.execute(TABLE)
    await database.execute("INSERT INTO things (id, name) SELECT n, 'old ' || n FROM generate_series(1, 1200) n")
    offset_store = MemoryOffsetStore()
    task = begin(url, offset_store)
    found = await until(offset_store, task, 1200)
    assert [value["name"] for _, value in found] == [f"old {number}" for number in range(1, 1201)]
    for round_ in range(5):
        async with database.transaction():
            await database.execute("INSERT INTO things (id, name) VALUES (%s, 'new')", (2000 + round_,))
            await database.execute("UPDATE things SET name = 'changed' WHERE id = 1")
            await database.execute("UPDATE things SET id = %s WHERE id = %s", (3000 + round_, 2000 + round_))
            await database.execute("DELETE FROM things WHERE id = %s", (10 + round_,))
        await until(offset_store, task, 1200 + round_ * 5 + 2)
        await end(task)  # perhaps in the middle of the transaction
        task = begin(url, offset_store)
    found = (await until(offset_store, task, 1225))[1200:]
    await end(task)
    expected: list[tuple[str, str | None]] = []
    for round_ in range(5):
        new, moved, gone = str(2000 + round_), str(3000 + round_), str(10 + round_)
        expected += [(new, "new"), ("1", "changed"), (new, None), (moved, "new"), (gone, None)]
    assert [(key, value and value["name"]) for key, value in found] == expected


@limited
async def test_values_keep_every_digit_in_rows_and_in_changes(url: str, database: Any) -> None:
    await database.execute(TABLE)
    row = (
        "9007199254740993, 'Zoë', 12345678901234567890.123456789, 0.1, true, '2026-12-23 20:00:00.5+01', '2026-12-23',"
        """ '{"a": [1.10]}', repeat('x', 10000), '\\x00ff'"""
    )
    await database.execute(f"INSERT INTO things VALUES ({row})")
    offset_store = MemoryOffsetStore()
    task = begin(url, offset_store)
    await until(offset_store, task, 1)
    await database.execute("DELETE FROM things")
    await database.execute(f"INSERT INTO things VALUES ({row})")
    await database.execute("UPDATE things SET price = 'NaN'")
    await database.execute("TRUNCATE things")
    (_, first), (_, gone), (_, second), (_, third), truncated = await until(offset_store, task, 5)
    await end(task)
    assert first == second
    assert gone is None
    assert first == {
        "id": 9007199254740993,
        "name": "Zoë",
        "price": "12345678901234567890.123456789",
        "weight": "0.1",
        "ok": True,
        "seen": "2026-12-23T19:00:00.5+00:00",
        "day": "2026-12-23",
        "about": {"a": ["1.10"]},
        "large": "x" * 10000,
        "bytes": "\\x00ff",
    }
    assert third["price"] == "NaN"
    assert truncated == ("__ottla.truncate", None)


@limited
async def test_what_is_missing_is_named(url: str, database: Any) -> None:
    from ottla.connect.connectors.postgres.connection import connected

    await database.execute("CREATE TABLE things (id int)")
    for settings, message in (
        ({"tables": "nope"}, "there is no table public.nope"),
        ({}, "public.things has no primary key"),
        ({"slot": "My Slot"}, "slot is 'My Slot'"),
    ):
        with pytest.raises(ConfigError, match=message):
            await begin(url, MemoryOffsetStore(), **settings)
    with pytest.raises(ConfigError, match="url is not the address of a database"):
        await connected(Secret("127.0.0.1:1"))
    with pytest.raises(ConfigError, match="url contains a secret"):
        source("postgresql://ann:secret@127.0.0.1/shop")


@limited
async def test_a_value_that_no_column_can_have_is_a_dead_letter_at_once(url: str, database: Any) -> None:
    from ottla.connect.connectors.postgres import PostgresSink

    await database.execute("CREATE TABLE things (id int PRIMARY KEY, price int)")
    sink = configured(PostgresSink, {"url": url, "table": "things"})
    assert isinstance(sink, PostgresSink)
    await sink.open()
    records = [Record("t", f'{{"id": {price}, "price": "{price}"}}'.encode(), offset=price) for price in (1, 2)]
    records.append(Record("t", b'{"id": 3, "price": "1.5"}', offset=3))
    try:
        outcome = await write_bisecting(sink.write, Batch(records))
    finally:
        await sink.close()
    assert (outcome.done, outcome.error) == (3, None)
    assert [str(bad) for bad in outcome.bad] == ['things cannot have it: invalid input syntax for type integer: "1.5"']


@limited
async def test_missing_rights_are_named(url: str, database: Any) -> None:
    await database.execute("CREATE TABLE things (id int PRIMARY KEY); CREATE ROLE ann LOGIN")
    await database.execute("GRANT ALL ON SCHEMA public TO ann")
    theirs = url.replace("tester@", "ann@")
    for message, remedy in (
        ("may not read public.things", "GRANT SELECT ON things TO ann"),
        ("does not own public.things", "ALTER TABLE things OWNER TO ann"),
        ("the user ann may not replicate. Run: ALTER ROLE ann REPLICATION", "ALTER ROLE ann REPLICATION"),
        ("may not create the publication of_ann", "ALTER TABLE things ENABLE ROW LEVEL SECURITY, OWNER TO tester"),
    ):
        with pytest.raises(ConfigError, match=message):
            await begin(theirs, MemoryOffsetStore(), slot="of_ann")
        assert not (
            await database.execute("SELECT FROM pg_publication UNION SELECT FROM pg_replication_slots")
        ).rowcount
        await database.execute(remedy)
    await database.execute("GRANT SELECT ON things TO ann")
    with pytest.raises(ConfigError, match="row-level security may hide rows of public"):
        await begin(theirs, MemoryOffsetStore(), slot="of_ann")


@limited
async def test_a_preview_leaves_the_position_of_a_stopped_source_alone(url: str, database: Any) -> None:
    from ottla.connect.connectors.postgres import PostgresSource

    async def slots() -> list[Any]:
        query = "SELECT slot_name, restart_lsn, confirmed_flush_lsn FROM pg_replication_slots"
        return list(await (await database.execute(query)).fetchall())

    await database.execute("CREATE TABLE things (id int PRIMARY KEY); INSERT INTO things VALUES (1), (2)")
    settings = {"url": url, "tables": "things"}
    shown = Configured("shop", PostgresSource, lambda: configured(PostgresSource, settings), [], [])
    rows = ['public.things 1 {"id":1}', 'public.things 2 {"id":2}']
    assert await preview(shown, "", 5) == rows
    assert await slots() == []
    offset_store = MemoryOffsetStore()
    task = begin(url, offset_store)
    await until(offset_store, task, 2)
    await end(task)
    active = "SELECT FROM pg_replication_slots WHERE active"  # the WAL sender may not have read the last confirmation
    await polling.until(lambda: database.execute(active), accept=lambda found: not found.rowcount)
    before = await slots()
    assert before
    assert await preview(shown, "", 1) == rows[:1]
    assert await slots() == before


@limited
async def test_a_killed_sink_leaves_the_right_rows(url: str, database: Any) -> None:
    from ottla.connect.connectors.postgres import PostgresSink

    await database.execute("CREATE TABLE people (id int PRIMARY KEY, name text, age int)")

    async def read() -> list[Any]:
        rows = await (await database.execute("SELECT id, name, age FROM people ORDER BY id")).fetchall()
        await database.execute("DELETE FROM people; DELETE FROM ottla_connect_offsets")
        return rows

    records = [
        Record("people", {"id": 1, "name": "Ann", "age": 30}, "1"),
        Record("people", {"id": 2, "name": "Bob"}, "2"),
        Record("people", {"id": 1, "name": "Anna"}, "1"),
        Record("people", None, "2"),
        Record("people", {"id": 3, "name": "Cid"}, "3"),
    ]
    settings = {"url": url, "table": "people"}
    rows = await check_sink(lambda: configured(PostgresSink, settings), records, read, batch=2, every=17)
    assert rows == [(1, "Anna", 30), (3, "Cid", None)]


def test_a_snapshot_sees_transactions_by_the_lower_half_of_their_numbers() -> None:
    pytest.importorskip("psycopg", reason="psycopg is not installed")
    from ottla.connect.connectors.postgres.snapshot import TransactionSnapshot

    snapshot = TransactionSnapshot.parse(f"{(3 << 32) - 2}:{(3 << 32) + 4}:{(3 << 32) - 2},{(3 << 32) + 1}")
    assert [number for number in (2**32 - 3, 2**32 - 2, 2**32 - 1, 0, 1, 2, 3, 4, 5) if snapshot.sees(number)] == [
        2**32 - 3,
        2**32 - 1,
        0,
        2,
        3,
    ]


@limited
async def test_pieces_and_changes_come_to_the_same_table_though_the_source_stops(
    url: str, database: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Rows are changed while they are copied, the source is stopped at any moment, and a table is added later."""
    import psycopg

    monkeypatch.setattr("ottla.connect.connectors.postgres.snapshot.ROWS", 50)
    await database.execute(
        "CREATE TABLE things (a int, b text, n int, PRIMARY KEY (b, a)); CREATE TABLE more (id int PRIMARY KEY)"
    )
    await database.execute("INSERT INTO things SELECT i, chr(65 + i % 7), 0 FROM generate_series(1, 1000) i")
    await database.execute("INSERT INTO more SELECT generate_series(1, 120)")
    offset_store, rng, changes = MemoryOffsetStore(), random.Random(7), 0

    async def change() -> None:
        nonlocal changes
        async with await psycopg.AsyncConnection.connect(url) as other:
            while True:
                number = rng.randrange(1, 1100)
                await other.execute("DELETE FROM things WHERE a = %s", (rng.randrange(1, 1100),))
                await other.execute("UPDATE things SET n = n + 1 WHERE mod(a, 50) = %s", (number % 50,))
                upsert = "INSERT INTO things VALUES (%s, %s, -1) ON CONFLICT (b, a) DO UPDATE SET n = -1"
                await other.execute(upsert, (number, chr(65 + number % 7)))
                await (other.commit() if rng.random() < 0.8 else other.rollback())
                changes += 1

    changing = asyncio.create_task(change())
    for stop in range(12):
        task = begin(url, offset_store, tables="things" if stop < 6 else "things, more")
        before = changes
        while changes < before + 10:
            await asyncio.sleep(0)
            if task.done():
                task.result()
        await end(task)
    changing.cancel()
    await asyncio.wait([changing])
    await database.execute("INSERT INTO more VALUES (0)")
    task = begin(url, offset_store, tables="things, more")

    def table(topic: str) -> dict[bytes | None, Any]:
        last = {key: value for name, key, value in offset_store.seen if name == topic}
        return {key: json.loads(value) for key, value in last.items() if value is not None}

    while b"0" not in table("more") or len(table("more")) < 121:
        if task.done():
            task.result()
        await asyncio.sleep(0.01)
    await end(task)
    rows = await (await database.execute("SELECT a, b, n FROM things")).fetchall()
    assert sorted((row["a"], row["b"], row["n"]) for row in table("things").values()) == sorted(rows)


@limited
async def test_tables_that_nobody_reads_do_not_fill_the_servers_disk(
    url: str, database: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ottla.connect.connectors.postgres.stream.ADVANCE_BYTES", 1 << 20)
    await database.execute("CREATE TABLE things (id int PRIMARY KEY); CREATE TABLE busy (text text)")
    task = begin(url, MemoryOffsetStore())
    behind = "pg_wal_lsn_diff(pg_current_wal_lsn(), confirmed_flush_lsn)"
    left = f"SELECT coalesce(max({behind}), 1e9) FROM pg_replication_slots"
    for _ in range(3):
        await database.execute("INSERT INTO busy SELECT repeat(md5(i::text), 100) FROM generate_series(1, 2000) i")
        while (await (await database.execute(left)).fetchone())[0] > 3 << 20:
            assert not task.done()
            await asyncio.sleep(0.01)
    await end(task)


@limited
async def test_a_slot_that_has_lost_changes_is_no_silent_gap(url: str, database: Any) -> None:
    await database.execute("CREATE TABLE things (id int PRIMARY KEY)")
    offset_store = MemoryOffsetStore()
    task = begin(url, offset_store)
    await database.execute("INSERT INTO things VALUES (1)")
    await until(offset_store, task, 1)
    await end(task)
    drops = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active"
    while not (await database.execute(drops)).rowcount:  # until the server has noticed that the source has ended
        await asyncio.sleep(0.01)
    with pytest.raises(ConfigError, match="the server has no slot ottla, so changes are missing"):
        await begin(url, offset_store)


@limited
async def test_each_part_of_a_transaction_records_its_position(
    url: str, database: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Parts may be stored in different transactions. One without a position would come again after a crash."""
    monkeypatch.setattr("ottla.connect.connectors.postgres.stream.RECORDS", 2)
    await database.execute("CREATE TABLE things (id int PRIMARY KEY)")
    made = source(url)
    await made.open()
    items = made.read("", None)
    begins = await anext(items)
    async with database.transaction():
        await database.execute("INSERT INTO things VALUES (1)")
        await database.execute("TRUNCATE things")
        await database.execute("INSERT INTO things VALUES (2), (3), (4)")
    found: list[Any] = []
    while len(found) < 5:
        item = await anext(items)
        if isinstance(item, list):
            assert item[-1].position["lsn"] >= begins.value["lsn"]
            found += item
    await items.aclose()
    await made.close()
    assert [each.key for each in found] == ["1", b"__ottla.truncate", "2", "3", "4"]


@limited
async def test_two_sources_do_not_take_a_slot_from_each_other(
    url: str, database: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ottla.connect.connectors.postgres.publication.FREE_S", 0.1)
    await database.execute("CREATE TABLE things (id int PRIMARY KEY)")
    offset_store = MemoryOffsetStore()
    task = begin(url, offset_store)
    await database.execute("INSERT INTO things VALUES (1)")
    await until(offset_store, task, 1)
    with pytest.raises(OttlaError, match="another connection reads the slot ottla"):
        await begin(url, MemoryOffsetStore())
    await database.execute("INSERT INTO things VALUES (2)")
    await until(offset_store, task, 2)
    await end(task)
