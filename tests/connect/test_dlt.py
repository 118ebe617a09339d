"""Sources and destinations of dlt, which runs in processes of its own."""

import json
import subprocess
import sys
from decimal import Decimal
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

from ottla.connect import Bad, Record
from ottla.connect.connectors.dlt import DltSink, DltSource
from ottla.connect.model import Batch
from ottla.connect.settings import configured
from ottla.connect.testing import MemoryLedger, read_source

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


@pytest.mark.slow
async def test_an_incremental_resource_goes_on_where_it_was(directory: Path) -> None:
    ledger = MemoryLedger()

    async def read(name: str) -> list[Any]:
        settings = {"resource": f"shop_resources:{name}", "every_s": 0}
        found = await read_source(configured(DltSource, settings), ledger)
        return [(topic, key, json.loads(value or b"")) for topic, key, value in found]

    rows = [{"id": n, "at": f"2026-01-02T0{n}:00:00+00:00", "price": "1.10"} for n in range(3)]
    assert await read("shop") == [("people", b"0", rows[0]), ("people", b"1", rows[1])]
    (directory / "count").write_text("3")
    assert (await read("shop"))[2:] == [("people", b"2", rows[2])]


async def test_rows_are_merged_by_their_keys(directory: Path) -> None:
    duckdb = pytest.importorskip("duckdb", reason="duckdb is not installed")
    sink = configured(DltSink, {"destination": "duckdb", "dataset": "shop", "keys": "id"})
    assert isinstance(sink, DltSink)
    await sink.open()
    await sink.write(Batch(Record("people", b'{"id": %d, "name": "n"}' % number) for number in range(3)))
    changes = [Record("people", b'{"id": 1, "name": "%b", "age": 3}' % name) for name in (b"a", b"z", b"new")]
    changes.append(Record("people", b'{"id": 2, "name": "n", "sum": 1234567890123456.78}'))
    await sink.write(Batch([*changes, Record("people")]))
    assert sink.skipped_records == 1
    with pytest.raises(Bad, match="does not have id"):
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


def test_dlt_reports_to_nobody(directory: Path) -> None:
    told = subprocess.run([sys.executable, "-c", REPORTS], check=True, capture_output=True, text=True)
    assert told.stdout.split() == ["False", "False"], "of the program that reads, and of the one that writes"
