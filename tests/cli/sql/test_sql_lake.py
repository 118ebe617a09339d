"""`ottla sql --lake`: Iceberg tables beside topics."""

from pathlib import Path

import pytest

from ottla.cli.main import run
from tests.cli.sql.sample_topics import servers, sql  # noqa: F401
from tests.connect.lake import captured, lake  # noqa: F401
from tests.ports import free_ports

# ruff: noqa: F811
pytestmark = pytest.mark.long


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
