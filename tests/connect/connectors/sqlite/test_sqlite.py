"""SQLite as a source and as a sink."""

import hashlib
import json
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from ottla.client import ConfigError
from ottla.connect import Record
from ottla.connect.connectors.sqlite import SqliteSink, SqliteSource
from ottla.connect.model import Batch
from ottla.connect.settings import configured
from ottla.connect.tasks.sink.bisect_batch import write_bisecting
from ottla.connect.testing import MemoryOffsetStore, check_sink, check_source, read_source
from tests.client.time_limit import limited


@pytest.fixture
def file(tmp_path: Path) -> str:
    file = str(tmp_path / "a b.db")
    with closing(sqlite3.connect(file)) as database:
        database.execute("CREATE TABLE people (id INTEGER PRIMARY KEY, name TEXT, at INTEGER, more)")
    return file


def run(file: str, statement: str, *values: Any) -> list[Any]:
    with closing(sqlite3.connect(file)) as database, database:
        return database.execute(statement, values).fetchall()


@limited
async def test_a_killed_source_loses_and_repeats_nothing(file: str) -> None:
    for number in range(5):
        run(
            file,
            "INSERT INTO people VALUES (?, ?, 1, ?)",
            number - 2,
            f"n{number}",
            (None, 1.5, b"\xff", "é", 2**62)[number],
        )
    for column in ("", "at"):
        settings = {"file": file, "tables": "people", "topic": "t.{table}", "column": column, "append_only": not column}
        found = await check_source(lambda given=settings: configured(SqliteSource, given), every=3)
        assert found == [
            ("t.people", b"-2", b'{"id":-2,"name":"n0","at":1,"more":null}'),
            ("t.people", b"-1", b'{"id":-1,"name":"n1","at":1,"more":1.5}'),
            ("t.people", b"0", b'{"id":0,"name":"n2","at":1,"more":"/w=="}'),
            ("t.people", b"1", '{"id":1,"name":"n3","at":1,"more":"é"}'.encode()),
            ("t.people", b"2", b'{"id":2,"name":"n4","at":1,"more":4611686018427387904}'),
        ]


async def test_a_source_that_could_miss_updates_does_not_start(file: str) -> None:
    with pytest.raises(ConfigError, match=r"(?s)would miss the updates.*append_only = true"):
        await read_source(configured(SqliteSource, {"file": file, "tables": "people"}))


@limited
async def test_a_growing_column_shows_changes_also_those_with_the_same_timestamp(file: str) -> None:
    settings = {"file": file, "tables": "people", "column": "at"}
    run(file, "INSERT INTO people (id, name, at) VALUES (1, 'a', 1), (2, 'b', 1)")
    offset_store = MemoryOffsetStore()
    await read_source(configured(SqliteSource, settings), offset_store)
    run(file, "INSERT INTO people (id, name, at) VALUES (0, 'c', 1)")  # committed later, in the same second
    run(file, "UPDATE people SET name = 'B', at = 2 WHERE id = 2")
    await read_source(configured(SqliteSource, settings), offset_store)
    assert [key for _, key, _ in offset_store.seen] == [b"1", b"2", b"0", b"2"]


@limited
async def test_what_is_missing_is_named(file: str, tmp_path: Path) -> None:
    run(file, "CREATE VIEW names AS SELECT name FROM people")
    (tmp_path / "text.db").write_text("This is no database. " * 100)
    for settings, message in (
        ({"file": "nope.db"}, "there is no file nope.db"),
        ({"file": str(tmp_path / "text.db")}, "text.db is no database of SQLite"),
        ({"tables": "persons"}, "there is no table persons"),
        ({"column": "when"}, "people has no column when"),
        ({"tables": "names"}, "names has no rowid"),
    ):
        with pytest.raises(ConfigError, match=message):
            await read_source(
                configured(SqliteSource, {"file": file, "tables": "people", "append_only": True, **settings})
            )


@limited
async def test_a_killed_sink_leaves_the_right_rows(file: str) -> None:
    async def read() -> list[Any]:
        rows = run(file, "SELECT id, name, at, more FROM people ORDER BY id")
        run(file, "DELETE FROM people")
        run(file, "DELETE FROM ottla_connect_offsets")
        return rows

    records = [
        Record("people", {"id": 1, "name": "Ann", "at": 3}, "1"),
        Record("people", {"id": 2, "name": "Bob"}, "2"),
        Record("people", {"id": 1, "name": "Anna", "more": [1, {"a": None}]}, "1"),
        Record("people", None, "2"),
        Record("people", {"id": 3, "name": "Cy"}, "3", partition=1),
    ]
    found = await check_sink(lambda: configured(SqliteSink, {"file": file, "table": "people"}), records, read, every=2)
    assert found == [(1, "Anna", 3, '[1,{"a":null}]'), (3, "Cy", None, None)]


@limited
async def test_a_row_that_the_table_refuses_is_a_dead_letter(file: str) -> None:
    run(file, "CREATE TABLE prices (id INTEGER PRIMARY KEY, price NOT NULL)")
    sink = configured(SqliteSink, {"file": file, "table": "prices"})
    assert isinstance(sink, SqliteSink)
    sink.open()
    records = [Record("t", b'{"id": %d, "price": %s}' % (n, b"null" if n == 1 else b"5"), offset=n) for n in range(3)]

    async def write(batch: Batch) -> None:
        sink.write(batch)

    try:
        outcome = await write_bisecting(write, Batch(records))
    finally:
        sink.close()
    assert (outcome.done, outcome.error) == (3, None)
    assert [str(bad) for bad in outcome.bad] == ["prices cannot have it: NOT NULL constraint failed: prices.price"]
    assert run(file, "SELECT id FROM prices") == [(0,), (2,)]


class Reader:
    """Reads the notes of the table ``t``. Its position passes through JSON, as a stored one does."""

    def __init__(self, file: str, column: str = "", position: Any = None) -> None:
        self.file, self.column, self.position = file, column, position

    def after(self, script: str) -> list[str]:
        with closing(sqlite3.connect(self.file)) as database:
            database.executescript(script)
        source: Any = configured(
            SqliteSource, {"file": self.file, "tables": "t", "column": self.column, "append_only": not self.column}
        )
        source.open()
        notes, self.sizes = [], []
        for item in source.read("t", self.position):
            records = item if isinstance(item, list) else []
            notes += [record.value["note"] for record in records]
            self.sizes.append(len(records))
            self.position = json.loads(json.dumps(records[-1].position if records else item.value))
        return notes


OUTBOX = "CREATE TABLE t (id INTEGER PRIMARY KEY, note); "


def notes(*texts: str) -> str:
    return "".join(f"INSERT INTO t (note) VALUES ('{text}'); " for text in texts)


@pytest.mark.parametrize("column", ["", "id"])
@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ("DELETE FROM t; " + notes(*"wxyz"), "wxyz"),
        ("DELETE FROM t; " + notes("x"), "x"),
        ("DELETE FROM t WHERE id = 3; " + notes(*"xy"), "xy"),
        ("DELETE FROM t WHERE id = 1; " + notes("x"), "x"),
        ("DROP TABLE t; " + OUTBOX + notes(*"wxyz"), "wxyz"),
        ("INSERT INTO t VALUES (-5, 'x')", "xabc"),
    ],
)
def test_no_row_is_missed_if_numbers_do_not_grow(file: str, column: str, change: str, expected: str) -> None:
    reader = Reader(file, column)
    assert reader.after(OUTBOX + notes(*"abc")) == [*"abc"]
    assert reader.after(change) == [*expected]
    assert reader.after("") == []
    assert reader.after(notes("last")) == ["last"]


def test_vacuum_hides_no_rows_and_repeating_some_is_logged(file: str, caplog: pytest.LogCaptureFixture) -> None:
    reader = Reader(file)
    reader.after("CREATE TABLE t (note, rowid); " + notes(*"abcd"))
    assert reader.after("ALTER TABLE t ADD more") == []
    assert reader.after("DELETE FROM t WHERE note IN ('b', 'c'); VACUUM; " + notes(*"xyz")) == [*"dxyz"]
    assert "are read again" in caplog.text


def test_deleting_the_last_rows_repeats_nothing_with_autoincrement(file: str) -> None:
    reader = Reader(file)
    reader.after(OUTBOX.replace("KEY", "KEY AUTOINCREMENT") + f"BEGIN; {notes(*map(str, range(300)))} COMMIT")
    assert len(reader.position["anchors"]) < 40
    assert reader.after("DELETE FROM t WHERE id > 100; " + notes("x")) == ["x"]


def test_equal_rows_and_a_change_that_is_undone_are_read(file: str) -> None:
    reader = Reader(file, "at")
    assert reader.after("CREATE TABLE t (note, at DEFAULT 1); " + notes("a", "a")) == ["a", "a"]
    assert reader.after(notes("a", "b")) == ["a", "b"]
    assert reader.after("UPDATE t SET note = 'c' WHERE note = 'b'") == ["c"]
    assert reader.after("UPDATE t SET note = 'b' WHERE note = 'c'") == ["b"]


def test_a_row_without_a_value_in_the_column_stops_the_source_until_it_has_one(file: str) -> None:
    reader = Reader(file, "at")
    assert reader.after("CREATE TABLE t (note, at DEFAULT 1); " + notes("a")) == ["a"]
    with pytest.raises(ConfigError, match="is NULL, which would never be read"):
        reader.after("INSERT INTO t VALUES ('b', NULL)")
    assert reader.after("UPDATE t SET at = 2 WHERE at IS NULL") == ["b"]


def test_released_positions_continue(file: str) -> None:
    assert Reader(file, position=2).after(OUTBOX + notes(*"abc")) == ["c"]
    digest = hashlib.blake2b(b'{"id":2,"note":"b"}', digest_size=8).hexdigest()
    assert Reader(file, "id", {"value": 2, "seen": [digest]}).after("") == ["c"]


@pytest.mark.parametrize("column", ["", "id"])
def test_wide_rows_are_read_in_small_pieces(file: str, column: str) -> None:
    reader = Reader(file, column)
    reader.after(OUTBOX + "INSERT INTO t (note) VALUES (zeroblob(600000)); " * 5)
    assert reader.sizes == [2, 2, 1]


@pytest.mark.parametrize("column", ["", "id"])
@pytest.mark.parametrize(
    "change",
    [
        "ALTER TABLE t ADD state DEFAULT 'new'",
        "ALTER TABLE t RENAME more TO other",
        "CREATE TABLE x (id INTEGER PRIMARY KEY, note, more); INSERT INTO x SELECT * FROM t; DROP TABLE t;"
        "ALTER TABLE x RENAME TO t",
    ],
)
def test_a_migration_that_may_change_rows_repeats_them(file: str, column: str, change: str, caplog: Any) -> None:
    reader = Reader(file, column)
    reader.after(OUTBOX.replace("note", "note, more") + notes(*"abc") + notes("d"))
    assert reader.after(change) == [*"abcd"]
    assert "t is read again" in caplog.text
    assert reader.after("") == []


def test_a_recreated_table_with_autoincrement_is_read_again(file: str) -> None:
    reader, create = Reader(file), OUTBOX.replace("KEY", "KEY AUTOINCREMENT")
    reader.after(create + f"BEGIN; {notes(*map(str, range(100)))} COMMIT")
    assert reader.after(f"DROP TABLE t; {create} INSERT INTO t VALUES (37, 'x'), (200, 'y')") == ["x", "y"]


def test_another_column_reads_the_table_again(file: str) -> None:
    reader = Reader(file)
    reader.after(OUTBOX + notes(*"ab"))
    for reader.column in ("id", "note", ""):
        assert reader.after("") == ["a", "b"]


@pytest.mark.parametrize(
    ("key", "rows", "delivered"),
    [
        ("a", "(NULL, 0), (NULL, 1), (1, 2)", [2]),
        ("a", "(NULL, 0), (1.5, 1), ('1', 2)", [0, 1, 2]),
        ("a", "(1, 0), ('1', 1), (1.5, 2), ('1.5', 3), ('01', 4)", [4]),
        ("a", "(NULL, 0), ('None', 1)", [1]),
        ("a, b", "(NULL, 0), (NULL, 1), (NULL, 1)", [0]),
    ],
)
async def test_rows_that_would_share_a_record_key_are_dead_letters(
    file: str, key: str, rows: str, delivered: list[int]
) -> None:
    run(file, f"CREATE TABLE t (a, b, PRIMARY KEY ({key}))")
    run(file, f"INSERT INTO t VALUES {rows}")
    source: Any = configured(SqliteSource, {"file": file, "tables": "t", "append_only": True})
    found = await read_source(source)
    assert [json.loads(value or b"")["b"] for topic, _, value in found if topic == "t"] == delivered
    dead = [value or b"" for topic, _, value in found if topic == "dead"]
    assert len(dead) == rows.count("(") - len(delivered)
    assert all(b"another row of t has the record key" in reason for reason in dead)
