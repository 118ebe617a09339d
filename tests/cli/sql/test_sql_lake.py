"""`ottla sql --lake`: Iceberg tables beside topics."""

from datetime import UTC, datetime
from pathlib import Path

import duckdb
import pytest

from ottla.cli.main import run
from ottla.connect.connectors.iceberg import data_files, reader
from tests.cli.sql.sample_topics import servers, sql  # noqa: F401
from tests.connect.lake import captured, lake  # noqa: F401
from tests.helpers.ports import free_ports

# ruff: noqa: F811
pytestmark = pytest.mark.slow


@pytest.fixture
async def warehouse(lake):
    sink = lake.sink()
    await sink.write(lake.batch({"id": 1}, {"id": 2}, headers=captured({"id": "integer"})))
    await sink.write(lake.batch({"id": 3, "tags": ["a"]}, headers=captured({"id": "bigint", "tags": "text[]"})))
    for topic in ("public.customers", "public.Customers", "lake.items"):
        await sink.write(lake.batch({"id": 1, "name": topic}, topic=topic))
    return str(lake.directory)


def test_tables_are_joined_with_topics_and_themselves(warehouse, sql):
    expected = {
        "select id, tags[1] from lake.t order by id": ["1,", "2,", "3,a"],
        "select count(*) from lake.t a, LAKE.t b, lake.default.t c, lake.public.customers": ["27"],
        "select name from lake.lake.items": ["lake.items"],
        "select l.name, max(t.name) from lake.public.Customers l, public.customers t group by 1": [
            "public.Customers,Cy"
        ],
        "pivot (select id from lake.t) on id": ["1,1,1"],
    }
    for query, rows in expected.items():
        done = sql(query, "--lake", warehouse, "-o", "csv")
        assert done.out.splitlines()[1:] == rows, done.err


def test_a_file_needs_neither_a_cluster_nor_the_secrets_of_its_source(warehouse, tmp_path, capsys):
    source = '[shop]\nuse = "postgres-source"\nurl = "${env:UNSET}"\n'
    (file := tmp_path / "a.toml").write_text(f'{source}[dwh]\nuse = "iceberg-sink"\nwarehouse = "{warehouse}"')
    nobody = f"127.0.0.1:{free_ports(1)[0]}"
    assert run(["sql", "select sum(id) as n from dwh.t", "--lake", str(file), "--servers", nobody]) == 0
    assert capsys.readouterr().out.split() == ["n", "6"]


def test_failures_name_their_cause(warehouse, sql):
    next(Path(warehouse, "default/t/data").iterdir()).unlink()
    for query, location, cause in (
        ("from lake.t", warehouse, "default.t cannot be read"),
        ("from lake.customers", warehouse, "It has public.customers"),
        ("from lake.public.customers a, lake.public.Customers b", warehouse, "ignores case"),
        ("show tables", warehouse, "lake.default.t, lake.lake.items"),
        ("from lake.t", ".", "no catalog"),
        ("from lake.t", "nowhere", "no directory or file"),
    ):
        done = sql(query, "--lake", location)
        assert done.code
        assert cause in done.err
    assert not Path("catalog.db").exists()


async def test_a_query_reads_only_the_files_and_columns_that_it_needs(lake, sql, monkeypatch):
    monkeypatch.setattr(data_files, "REWRITTEN_BYTES", 0)
    sink = lake.sink(keys=["id"], columns={"at": "timestamp", "price": "decimal(9,2)", "x": "float64"})
    for part in range(3):
        rows = [
            {
                "id": n,
                "name": f"a name of over 16 bytes {n}",
                "at": f"2026-01-0{part + 1}T00:00:00Z",
                "price": n,
                "x": n,
            }
            | {"odd": n if n % 2 else None, "unit price": {"n": n}}
            for n in range(part * 10, part * 10 + 10)
        ]
        await sink.write(lake.batch(*rows))
    await sink.write(lake.batch(None, key=12))
    await sink.write(lake.batch({"id": 29, "x": "NaN"}))
    read, rows_of = [], reader.rows_of

    def noting(scan, file, deleted):
        read.append((file.file_path, tuple(field.name for field in scan._projected_schema.fields)))
        return rows_of(scan, file, deleted)

    monkeypatch.setattr(reader, "rows_of", noting)
    judge = duckdb.connect()
    judge.register("whole", lake.table().scan().to_arrow()).execute(
        "set TimeZone = 'UTC'; create table t as from whole"
    )
    files_by_condition = {
        "id = 11": 1,
        "id = 12": 1,
        "id in (1, 3)": 1,
        "id between 8 and 13": 2,
        "id < 0": 0,
        "price > 20.5 and id < 29": 1,
        "\"at\" < '2026-01-02'": 1,
        "odd > 19 and id < 29": 1,
        **dict.fromkeys(("odd is null", "x > 100", "id = 1 or odd = 21", "name like '%5'", '"unit price".n = 4'), 4),
    }
    for condition, files in files_by_condition.items():
        read.clear()
        done = sql(
            f"select id, price from lake.t where {condition} order by id", "--lake", str(lake.directory), "-o", "csv"
        )
        expected = judge.sql(f"select id, price from t where {condition} order by id").fetchall()
        assert done.out.splitlines()[1:] == [f"{key},{price}" for key, price in expected], (condition, done.err)
        assert len({path for path, _ in read}) <= files, condition
        assert all(len(columns) <= 3 for _, columns in read), condition
    assert sql("select count(*) from lake.t", "--lake", str(lake.directory), "-o", "csv").out.split()[1] == "29"


async def test_a_table_is_read_as_of_a_time_or_a_tag(lake, sql):
    sink = lake.sink()
    for row in ({"id": 1}, {"id": 2}, {"id": 3}, {"id": 4, "later": 1}):
        await sink.write(lake.batch(row))
    history = lake.table().history()
    times = [datetime.fromtimestamp(each.timestamp_ms / 1000, UTC).isoformat() for each in history]
    lake.table().manage_snapshots().create_tag(history[0].snapshot_id, "first").commit()
    lake.table().maintenance.expire_snapshots().by_id(history[1].snapshot_id).commit()

    def query(as_of, text="select count(*) from lake.t"):
        done = sql(text, "--lake", str(lake.directory), "--as-of", as_of, "-o", "csv")
        return done.err if done.code else done.out.split()[1]

    assert [query(each) for each in ("first", times[2], str(history[2].snapshot_id), "main")] == ["1", "3", "3", "4"]
    assert "has no snapshot of that time" in query(times[1])
    assert "has no snapshot of that time" in query("-1h")
    assert "It has main, first" in query("frist")
    assert "later" in query("first", "select later from lake.t")
    assert "is for Iceberg tables" in query("first", "select 1")
