"""Sources and destinations of dlt, which runs in processes of its own."""

import json
import subprocess
import sys
from decimal import Decimal
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

from ottla.client import ConfigError
from ottla.connect import Record
from ottla.connect.connectors.dlt import DltSink, DltSource
from ottla.connect.model import Batch
from ottla.connect.settings import configured
from ottla.connect.testing import MemoryOffsetStore, read_source
from ottla.connect.typed_sink import BadRecords

pytestmark = pytest.mark.skipif(find_spec("dlt") is None, reason="dlt is not installed")  # it takes long to load

RESOURCES = """
from datetime import datetime, UTC
from decimal import Decimal
import dlt
from pathlib import Path

@dlt.resource(primary_key="id")
def people(at=dlt.sources.incremental("at", initial_value=datetime(2026, 1, 1, tzinfo=UTC))):
    for number in range(int(Path("count").read_text())):
        yield {"id": number, "at": datetime(2026, 1, 2, number, tzinfo=UTC), "price": Decimal("1.10")}

@dlt.source
def shop():
    return people
"""


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "shop_resources.py").write_text(RESOURCES)
    (tmp_path / "count").write_text("2")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DLT_DATA_DIR", str(tmp_path / "dlt"))
    return tmp_path


@pytest.mark.nightly
async def test_an_incremental_resource_continues_where_it_was(directory: Path) -> None:
    offset_store = MemoryOffsetStore()

    async def read(name: str) -> list[Any]:
        settings = {"resource": f"shop_resources:{name}", "every_s": 0}
        found = await read_source(configured(DltSource, settings), offset_store)
        return [(topic, key, json.loads(value or b"")) for topic, key, value in found]

    rows = [{"id": n, "at": f"2026-01-02T0{n}:00:00+00:00", "price": "1.10"} for n in range(3)]
    assert await read("shop") == [("people", b"0", rows[0]), ("people", b"1", rows[1])]
    (directory / "count").write_text("3")
    assert (await read("shop"))[2:] == [("people", b"2", rows[2])]


@pytest.mark.slow
async def test_rows_are_merged_by_their_keys(directory: Path) -> None:
    duckdb = pytest.importorskip("duckdb", reason="duckdb is not installed")
    sink = configured(DltSink, {"destination": "duckdb", "dataset": "shop", "keys": "id", "tombstones": "skip"})
    assert isinstance(sink, DltSink)
    await sink.open()
    await sink.write(Batch(Record("people", b'{"id": %d, "name": "n"}' % number) for number in range(3)))
    changes = [Record("people", b'{"id": 1, "name": "%b", "age": 3}' % name) for name in (b"a", b"z", b"new")]
    changes.append(Record("people", b'{"id": 2, "name": "n", "sum": 1234567890123456.78}'))
    await sink.write(Batch([*changes, Record("people")]))
    assert sink.skipped_records == 1
    with pytest.raises(BadRecords, match="does not have id"):
        await sink.write(Batch([Record("people", b'{"name": "nobody"}')]))
    with duckdb.connect(str(directory / "ottla_shop.duckdb")) as database:
        found = database.execute("SELECT id, name, age FROM shop.people ORDER BY id").fetchall()
        assert database.execute("SELECT max(sum) FROM shop.people").fetchone() == (Decimal("1234567890123456.78"),)
    assert found == [(0, "n", None), (1, "new", 3), (2, "n", None)]


REPORTS = """
import os
import ottla.connect.connectors.dlt.tap
from dlt.common.configuration import resolve_configuration
from dlt.common.configuration.specs import RuntimeConfiguration

print(resolve_configuration(RuntimeConfiguration()).dlthub_telemetry)
del os.environ["RUNTIME__DLTHUB_TELEMETRY"]
import ottla.connect.connectors.dlt.target

print(resolve_configuration(RuntimeConfiguration()).dlthub_telemetry)
"""


@pytest.mark.slow
def test_dlt_reports_to_nobody(directory: Path) -> None:
    reported = subprocess.run([sys.executable, "-c", REPORTS], check=True, capture_output=True, text=True)
    assert reported.stdout.split() == ["False", "False"], "of the program that reads, and of the one that writes"


async def written(sink: DltSink, records: list[Record]) -> list[bytes]:
    """Write records, and return the values of those that are refused."""
    refused = []
    while True:
        try:
            await sink.write(Batch(records))
        except BadRecords as error:
            for bad in error.bad:
                refused.append(bad.record.value)
                records.remove(bad.record)
        else:
            return refused


@pytest.mark.nightly
async def test_a_value_is_stored_exactly_or_refused(directory: Path) -> None:
    duckdb = pytest.importorskip("duckdb", reason="duckdb is not installed")
    sink = configured(DltSink, {"destination": "duckdb", "dataset": "shop"})
    assert isinstance(sink, DltSink)
    await sink.open()
    first = [
        b'{"i":1,"f":1.5,"d":1.5,"b":true,"t":"2020-01-01T00:00:00Z","s":"x","l":[{"x":1.5}],"cents":1.5}',
        b'{"d":1234567890123456.789,"long":123456789012345678901234567890,"nano":"2020-01-01T00:00:00.123456789Z"}',
    ]
    assert await written(sink, [Record("t", value) for value in first]) == []
    with duckdb.connect(str(directory / "ottla_shop.duckdb")) as database:
        database.execute("ALTER TABLE shop.t ALTER cents TYPE DECIMAL(10, 2)")
    bad = [
        *(b'{"f":9007199254740993}', b'{"f":1234567890123456.789}', b'{"d":1e-12}', b'{"d":1e29}', b'{"i":"007"}'),
        *(b'{"i":9223372036854775808}', b'{"b":7}', b'{"t":5}', b'{"t":"2020-01-01T00:00:00.1234567Z"}'),
        *(b'{"l":[{"x":9007199254740993}]}', b'{"userId":1,"user_id":2}', b'{"a":{"b":1},"a__b":2}'),
        *(b'{"s":"\\uf026123"}', b'{"cents":1.255}'),
    ]
    good = b'{"i":2.5,"f":3,"d":0.000000001,"s":true,"cents":1.25}'
    assert await written(sink, [Record("other", b'{"a":1}'), *(Record("t", it) for it in (good, *bad))]) == bad
    with duckdb.connect(str(directory / "ottla_shop.duckdb")) as database:
        found = database.execute("SELECT d, long, nano, i__v_double, f, s FROM shop.t ORDER BY d").fetchall()
        assert database.execute("SELECT a FROM shop.other").fetchall() == [(1,)]
    assert found == [
        (Decimal("1e-9"), None, None, 2.5, 3, "true"),
        (Decimal("1.5"), None, None, None, 1.5, "x"),
        (Decimal("1234567890123456.789"), "1234567890" * 3, "2020-01-01T00:00:00.123456789Z", None, None, None),
    ]


@pytest.mark.nightly
async def test_topics_do_not_replace_the_rows_of_each_other(directory: Path) -> None:
    pytest.importorskip("duckdb", reason="duckdb is not installed")
    sink = configured(DltSink, {"destination": "duckdb", "dataset": "shop", "keys": "id"})
    assert isinstance(sink, DltSink)
    await sink.open()
    with pytest.raises(ConfigError, match="one table for the topics"):
        await sink.write(Batch([Record("a.b", b'{"id":1}'), Record("a_b", b'{"id":1}')]))
    await sink.open()
    await sink.write(Batch([Record("a.b", b'{"id":1}')]))
    await sink.open()
    with pytest.raises(ConfigError, match=r"one table for the topics a\.b and a_b"):
        await sink.write(Batch([Record("a_b", b'{"id":1}')]))
    await sink.open()
    await sink.write(Batch([Record("a.b", b'{"id":2}')]))


@pytest.mark.parametrize("settings", [{"tombstones": "refuse"}, {"keys": "id"}])
def test_tombstones_can_be_refused(settings) -> None:
    sink = configured(DltSink, {"destination": "duckdb", "dataset": "shop"} | settings)
    assert isinstance(sink, DltSink)
    with pytest.raises(BadRecords, match="cannot delete"):
        list(sink.describe(Batch([Record("t", None, b"1")])))


UNUSUAL = """
import dlt, pandas

@dlt.resource(table_name=lambda row: "any", primary_key="id")
def rows():
    yield {"id": 1, "x": [float("nan")]}
    yield {"id": 2, "x": 10**30}
    yield pandas.DataFrame({"id": [3, 4], "x": [0.5, None]})
"""


@pytest.mark.nightly
async def test_a_resource_may_have_dynamic_hints_data_frames_and_any_number(directory: Path) -> None:
    pytest.importorskip("pandas", reason="pandas is not installed")
    (directory / "unusual.py").write_text(UNUSUAL)
    dead, *found = await read_source(configured(DltSource, {"resource": "unusual:rows"}))
    assert dead[0] == "dead"
    assert [(key, json.loads(value or b"")["x"]) for _, key, value in found] == [
        (b"2", 10**30),
        (b"3", 0.5),
        (b"4", None),
    ]


UNREPRESENTABLE = """
import dataclasses, dlt

@dataclasses.dataclass
class Point:
    x: float | None

@dlt.resource
def rows():
    yield {"x": Point(float("nan"))}
    yield {"x": {7}}
    yield {(1, 2): 3}
    loop = {}
    loop["x"] = loop
    yield loop
    yield {"x": "\\ud800"}
    yield {"x": Point(None)}
"""


@pytest.mark.nightly
async def test_an_item_that_json_cannot_represent_is_a_dead_letter(directory: Path) -> None:
    (directory / "odd.py").write_text(UNREPRESENTABLE)
    *dead, last = await read_source(configured(DltSource, {"resource": "odd:rows"}))
    assert [topic for topic, _, _ in dead] == ["dead"] * 5
    assert b"{7}` is not JSON serializable" in (dead[1][2] or b"")
    assert last == ("rows", None, b'{"x":{"x":null}}')
