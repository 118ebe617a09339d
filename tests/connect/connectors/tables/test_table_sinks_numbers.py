"""Numbers and empty cells have their meaning in the sinks for databases."""

import pytest

from ottla.connect.model import DestinationError
from ottla.connect.testing import read_source
from tests.client.time_limit import limited
from tests.connect.connectors.files.sources import source
from tests.connect.connectors.tables.copies import copy, lite, pg, record  # noqa: F401
from tests.connect.connectors.tables.transformed import FOLLOWS, kafka, write

# ruff: noqa: F811

LONG = "1.00000000000000000001"


def amounts(kind, *numbers):
    columns = {"id": "integer", "v": kind}
    return [record(n, f'{{"id":{n},"v":{number}}}'.encode(), columns) for n, number in enumerate(numbers)]


def plain(*values, more=()):
    return [record({"id": n}, {"id": n, "v": value}, more=more) for n, value in enumerate(values)]


@pytest.mark.parametrize(("kind", "zeros"), [("numeric(5,2)", ""), ("numeric", ""), ("numeric(65,30)", "0" * 28)])
@limited
async def test_decimals_compare_as_numbers(lite, kind, zeros, caplog):
    caplog.set_level("WARNING")
    await lite.write(*amounts(kind, f"9.99{zeros}", f"11.99{zeros}", f"3.00{zeros}"), **FOLLOWS)
    assert await lite.rows("max(v), sum(v > 5), min(v) / 2") == [(11.99, 2, 1.5)]
    assert not caplog.messages


@pytest.mark.parametrize(
    ("storage", "stored"), [("auto", [LONG, 2.5]), ("number", [1.0, 2.5]), ("text", [LONG, "2.50"])]
)
@limited
async def test_the_user_chooses_between_exactness_and_order(lite, storage, stored, caplog):
    await lite.write(*amounts("numeric(5,2)", "1.00", "2.50"), decimal_storage=storage, **FOLLOWS)
    await lite.write(*amounts("numeric", LONG), decimal_storage=storage, **FOLLOWS)
    assert await lite.rows() == list(enumerate(stored))
    assert ("things.v has numbers with more digits" in caplog.text) == (storage != "text")


@pytest.mark.parametrize("kind", ["TEXT", ""])
@limited
async def test_a_column_with_decimals_as_text_continues_with_a_warning(lite, kind, caplog):
    await lite.sql(f"CREATE TABLE things (id int PRIMARY KEY, v {kind})")
    await lite.write(*amounts("numeric(5,2)", "2.50"), **FOLLOWS)
    assert await lite.rows() == [(0, "2.50")]
    assert "things.v has decimals as text" in caplog.text


@limited
async def test_decimal_keys_keep_their_spelling(lite):
    columns = {"id": "numeric"}
    await lite.write(record("1.00", b'{"id":1.00}', columns), **FOLLOWS)
    await lite.write(record("1.0", None, columns), **FOLLOWS)
    assert await lite.rows() == [("1.00",)]


@pytest.mark.parametrize(
    ("kind", "values"),
    [("decimal(5,2)", ["-1.00", "9.99", "120.00"]), ("float64", ["-Infinity", 9.5, "Infinity", "NaN"])],
)
@limited
async def test_the_numbers_of_a_frame_sort_as_numbers_also_when_renamed(copy, kind, values):
    header = "ottla.types", f'{{"v":"{kind}","nested":["float64"]}}'.encode()
    await write(copy, kafka("ReplaceField$Value", renames="v:w"), *plain(*values, more=[header]))
    assert await copy.sql("SELECT id FROM things WHERE w > 0 ORDER BY w") == [(n,) for n in range(1, len(values))]


@limited
async def test_fractions_may_follow_whole_numbers(copy):
    await copy.write(*plain(0), create=True)
    await copy.write(*plain(0, 0.25, 10), record({"id": 3}, b'{"id":3,"v":0.10000000000000001}'))
    assert await copy.sql("SELECT id FROM things ORDER BY v") == [(0,), (3,), (1,), (2,)]


@limited
async def test_empty_cells_are_null_except_in_text(copy):
    await copy.sql("CREATE TABLE things (id int PRIMARY KEY, r real, d date, b boolean, t text)")
    await copy.write(record(1, {"id": "1"} | dict.fromkeys("rdbt", "")))
    assert await copy.rows() == [(1, None, None, None, "")]


@pytest.mark.parametrize(("kind", "value"), [("int32", None), ("float64", None), ("boolean", None), ("string", "")])
def test_an_empty_cell_is_cast_to_null(kind, value):
    (cast,) = kafka("Cast$Value", spec=f"v:{kind}")
    assert cast(*plain("")).value["v"] == value


@limited
async def test_a_csv_file_gives_the_results_of_duckdb(copy, tmp_path, caplog):
    path = tmp_path / "planes.csv"
    path.write_text("id,speed,rain,zip,note,void\n1,,0,10115,,\n2,90,10.5,00123,a,\n10,200,9.25,,b,\n")
    rows = await read_source(source(tmp_path, "*.csv"))
    await copy.write(*(record(n, value) for n, (_, _, value) in enumerate(rows)), create=True, key_columns="id")
    figures = ", ".join(
        f"min({name}), max({name}), count({name})" for name in ("id", "speed", "rain", "zip", "note", "void")
    )
    with pytest.importorskip("duckdb").connect() as judge:
        assert await copy.rows(figures) == judge.execute(f"SELECT {figures} FROM read_csv(?)", [str(path)]).fetchall()
    assert ("only nulls in void," in caplog.text) != copy.is_sqlite


@pytest.mark.parametrize(("first", "code"), [(1, "01234"), (None, "12E3"), (1, "+4930")])
@limited
async def test_a_code_widens_an_inferred_column_or_holds_the_sink(pg, first, code):
    await pg.write(*plain(first, 2), **FOLLOWS)
    with pytest.raises(DestinationError, match="add_columns"):
        await pg.write(*plain(1, *[code] * 300))
    await pg.write(*plain(1, code, 3), **FOLLOWS)
    assert await pg.rows() == [(0, "1"), (1, code), (2, "3")]


@pytest.mark.parametrize("code", ["01", "A7"])
@limited
async def test_a_code_in_an_inferred_key_is_a_row_of_its_own(copy, code):
    await copy.write(*plain("a", "b"), **FOLLOWS)
    await copy.write(record(0, None), record(code, {"id": code, "v": "c"}), **FOLLOWS)
    assert dict(await copy.rows()) == {"1": "b", code: "c"}


@limited
async def test_numbers_in_a_column_that_stays_text_are_reported(copy, caplog):
    await copy.write(*amounts("text", '"9"'), **FOLLOWS)
    assert "sorts as text" not in caplog.text
    await copy.write(*amounts("integer", 9, 10), **FOLLOWS)
    assert "things.v is integer in the source, but sorts as text" in caplog.text
