"""The newest rows of a database's topic are the rows of its table, with their types and to the last digit."""

import asyncio
import random
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

import ottla.client as ottla
from ottla.client import sync
from ottla.client.testing import LocalCluster
from ottla.connect.configuration import check_connector
from tests.connect.postgres_server import postgres
from tests.connect.tasks.harness import running
from tests.tables.judge import Row, differences, fields_of, parse, rows_of, sql

pytestmark = pytest.mark.slow

MICROS = pa.timestamp("us", "UTC")
COLUMNS: dict[str, tuple[str, pa.DataType, list[str]]] = {
    "price": ("numeric(20,4)", pa.decimal128(20, 4), ["9999999999999999.9999", "-0.0001", "19.9"]),
    "amount": ("numeric", pa.decimal128(38, 15), ["123456789012345678.123456789012345", "-5", "0.10"]),
    "rounded": ("numeric(5,-2)", pa.decimal128(7, 0), ["1234500", "-100"]),
    "cash": ("money", pa.decimal128(19, 2), ["92233720368547.07", "-1234.50", "0.01"]),
    "big": ("bigint", pa.int64(), [str(2**63 - 1), str(-(2**63)), str(2**53 + 1)]),
    "small": ("smallint", pa.int16(), ["32767", "-32768"]),
    "ratio": ("float8", pa.float64(), ["0.1", "1e308", "5e-324", "NaN", "-Infinity", "3", "1e15"]),
    "single": ("real", pa.float32(), ["0.1", "3.4e38", "16777216", "NaN"]),
    "flag": ("bool", pa.bool_(), ["t", "f"]),
    "name": ("varchar(20)", pa.string(), ["", "007", 'Zoë "x"\\\n', "null"]),
    "at": ("timestamptz", MICROS, ["2026-12-24 18:00:00.000001+01", "0001-01-02 00:00Z", "1900-01-01 00:00+05:30"]),
    "local": ("timestamp(3)", pa.timestamp("us"), ["9999-12-31 23:59:59.999", "1969-12-31 23:59:59.5"]),
    "day": ("date", pa.date32(), ["0001-01-01", "2026-12-24"]),
    "clock": ("time", pa.time64("us"), ["00:00", "23:59:59.999999"]),
    "uid": ("uuid", pa.uuid(), ["12345678-1234-5678-1234-567812345678"]),
    "data": ("bytea", pa.binary(), ["\\x", "\\x00ff"]),
    "doc": ("jsonb", pa.json_(), ['{"a": [1.10, 12345678901234567890123]}', '"x"', "null", "5"]),
    "numbers": ("bigint[]", pa.list_(pa.int64()), ["{}", f"{{1,NULL,{2**63 - 1}}}"]),
    "words": ("text[]", pa.list_(pa.string()), ['{"a,b","NULL",NULL,"","\\"\\\\","{x}"}', "{one}"]),
    "prices": ("numeric(6,2)[]", pa.list_(pa.decimal128(6, 2)), ["{1.10,-2}"]),
    "times": ("timestamptz[]", pa.list_(MICROS), ['{"2026-12-24 18:00:00.5+01",NULL}']),
    "blobs": ("bytea[]", pa.list_(pa.binary()), ['{"\\\\x00ff"}']),
    "fee": ("euros", pa.decimal128(12, 2), ["9999999999.99", "0.10"]),
    "mood": ("mood", pa.string(), ["glad"]),
}
"""The type of each column in PostgreSQL and in Arrow, and its values."""
SUMMED = ("price", "amount", "cash", "big", "small", "fee")
CASTS = {"cash": "cash::numeric", "single": "single::float8"}
LARGE = "(SELECT string_agg(md5(n::text || %s), '') FROM generate_series(1, 300) n)"


def mirror(servers: LocalCluster, topic: str, settings: Row, *steps: Callable[[], int]) -> None:
    """Run a source. The first step precedes it. Each step ends by writing a row, whose id it returns."""

    async def arrived(client: ottla.Client, until: Callable[..., Awaitable[None]], last: int) -> None:
        while (
            str(last) not in (await client.table(topic, latest=False, columns=["_key"]).to_arrow())["_key"].to_pylist()
        ):
            await until(iter([False, True]).__next__)  # raises the error of the source

    async def run() -> None:
        last, source = steps[0](), check_connector(topic, settings | {"topic": topic})
        async with asyncio.timeout(60), ottla.connect(servers) as client:
            await client.admin.create_topic(topic, partitions=3)
            async with running(client, source) as (_, until):
                await arrived(client, until, last)
                for step in steps[1:]:
                    await arrived(client, until, step())

    asyncio.run(run())


def check_rows(client: sync.Client, topic: str, expected: list[Row]) -> pa.Schema:
    table = client.table(topic, latest=True).to_arrow().sort_by("id")
    assert table["id"].to_pylist() == [row["id"] for row in expected]
    for wanted, row in zip(expected, rows_of(table), strict=True):
        assert differences(wanted, fields_of(row)) == {}
    assert table["_rest"].null_count == len(expected)
    return table.schema


class Changes:
    """Random statements for the table ``things``."""

    def __init__(self, database: Any, seed: int) -> None:
        self._run, self._rng, self._last = database.execute, random.Random(seed), 0

    def _value(self, name: str) -> str | None:
        return self._rng.choice([*COLUMNS[name][2], None])

    def insert(self, count: int = 1) -> int:
        for _ in range(count):
            self._last += 1
            values = [self._last, *map(self._value, COLUMNS), str(self._last)]
            self._run(f"INSERT INTO things VALUES ({'%s, ' * (len(COLUMNS) + 1)}{LARGE})", values)
        return self._last

    def change(self, count: int) -> int:
        for _ in range(count):
            chosen = self._rng.choice(self._run("SELECT id FROM things ORDER BY id").fetchall())[0]
            match self._rng.choice(["update"] * 5 + ["insert", "insert", "delete", "clear", "move"]):
                case "update":
                    name = self._rng.choice(list(COLUMNS))
                    self._run(f"UPDATE things SET {name} = %s WHERE id = %s", [self._value(name), chosen])
                case "insert":
                    self.insert()
                case "delete":
                    self._run("DELETE FROM things WHERE id = %s", [chosen])
                case "clear":
                    self._run("UPDATE things SET large = NULL WHERE id = %s", [chosen])
                case "move":
                    self._last += 1
                    self._run("UPDATE things SET id = %s WHERE id = %s", [self._last, chosen])
        return self.insert()

    def truncate(self) -> int:
        self._run("TRUNCATE things")
        self._last = 5  # some keys return
        self.insert(30)
        self._last = 1000
        return self.insert()


@pytest.mark.real_system
def test_postgres(
    servers: LocalCluster, client: sync.Client, topic: str, capsysbinary: pytest.CaptureFixture[bytes]
) -> None:
    psycopg = pytest.importorskip("psycopg", reason="psycopg is not installed")
    with postgres() as url, psycopg.connect(url, autocommit=True, row_factory=psycopg.rows.tuple_row) as database:
        psycopg.types.json.set_json_loads(parse, database)
        columns = ", ".join(f"{name} {kind}" for name, (kind, *_) in COLUMNS.items())
        database.execute("CREATE DOMAIN euros AS numeric(12,2); CREATE TYPE mood AS ENUM ('glad'); SET timezone = UTC")
        database.execute(f"CREATE TABLE things (id int PRIMARY KEY, {columns}, large text)")
        changes = Changes(database, seed=0)
        steps = lambda: changes.insert(60), lambda: changes.change(30), changes.truncate, lambda: changes.change(80)
        settings = {"use": "postgres-source", "url": url, "tables": "things", "unchanged_columns": "omit"}
        mirror(servers, topic, settings, *steps)
        selected = ", ".join(CASTS.get(name, name) for name in COLUMNS)
        rows = database.execute(f"SELECT id, {selected}, large FROM things ORDER BY id").fetchall()
        totals = [f"sum({CASTS.get(name, name)})" for name in SUMMED] + ["count(*)", "sum(length(large))"]
        sums = database.execute(f"SELECT {', '.join(totals)} FROM things").fetchone()
    assert any(
        "_unchanged" in (rest or "") for rest in client.table(topic, latest=False).to_arrow()["_rest"].to_pylist()
    )
    schema = check_rows(client, topic, [dict(zip(["id", *COLUMNS, "large"], row, strict=True)) for row in rows])
    assert {name: schema.field(name).type for name in COLUMNS} == {name: kind for name, (_, kind, _) in COLUMNS.items()}
    query = f"select {', '.join(totals).replace('::numeric', '')} from {topic}"
    assert tuple(parse(sql(servers, capsysbinary, query, "--latest", "-o", "jsonl")).values()) == sums


def test_sqlite(
    servers: LocalCluster, client: sync.Client, topic: str, tmp_path: Path, capsysbinary: pytest.CaptureFixture[bytes]
) -> None:
    rng, versions = random.Random(0), iter(range(1, 1000))
    values: dict[str, list[Any]] = {
        "big": [2**53 + 1, -(2**55), 0],
        "ratio": [0.1, 1e308, 3.0],
        "name": ["", "007", "Zoë"],
        "data": [b"", b"\xff\0"],
        "anything": [1, 0.5, "1", b"\xfe", 2**63 - 1],
    }
    with closing(sqlite3.connect(tmp_path / "shop.db", isolation_level=None)) as database:
        columns = "id INTEGER PRIMARY KEY, version INTEGER, big INTEGER, ratio REAL, name TEXT, data BLOB, anything"
        database.execute(f"CREATE TABLE things ({columns})")

        def write(last: int) -> int:
            for number in (*rng.choices(range(30), k=25), last):
                row = [number, next(versions), *(rng.choice([*each, None]) for each in values.values())]
                database.execute("REPLACE INTO things VALUES (?, ?, ?, ?, ?, ?, ?)", row)
            return last

        settings = {"use": "sqlite-source", "file": str(tmp_path / "shop.db"), "tables": "things", "column": "version"}
        mirror(servers, topic, settings, lambda: write(100), lambda: write(101))
        sums = database.execute("SELECT sum(big), count(*) FROM things").fetchone()
        database.row_factory = sqlite3.Row
        schema = check_rows(client, topic, list(map(dict, database.execute("SELECT * FROM things ORDER BY id"))))
    assert [schema.field(name).type for name in values] == [
        pa.int64(),
        pa.float64(),
        pa.string(),
        pa.binary(),
        pa.json_(),
    ]
    query = f"select sum(big), count(*) from {topic}"
    assert tuple(parse(sql(servers, capsysbinary, query, "--latest", "-o", "jsonl")).values()) == sums
