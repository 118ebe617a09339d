"""A Parquet folder follows the types of its records, and the guide's queries read it."""

import json
import random
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from ottla.client import ConfigError
from ottla.client.capture.number_types import TYPES
from ottla.client.capture.table_headers import TABLE, TableHeader
from ottla.client.tables import field_types as types
from ottla.client.tables.layout import TableLayout
from ottla.connect.connectors.parquet.evolution import warnings_about, with_rows
from ottla.connect.connectors.parquet.footer import CoveredRange, encode_file
from ottla.connect.connectors.parquet.layouts import TopicConverter, misfits
from ottla.connect.connectors.parquet.options import NAME, ParquetOptions
from ottla.connect.model import Columns
from tests.connect.connectors.parquet.archives import NEWEST_ROWS, in_polars, in_pyarrow, pq, query

LARGE = 2**53 + 1


class Lake:
    """Writes each batch as a file, and keeps the layout as JSON, as the sink does."""

    def __init__(self, directory: Path):
        self.directory, self.layout, self._end = directory, None, 0

    async def write(self, *rows, headers=(), columns=None, key=None):
        """Return the misfits. ``headers`` is a tuple for all rows, or a list with one for each."""
        options = ParquetOptions(NAME, 1, 1, 1, columns or {}, "fields", "text", "text")
        count, values = len(rows), [json.dumps(row).encode() for row in rows]
        offsets, self._end = list(range(self._end, self._end + count)), self._end + count
        headers = headers if isinstance(headers, list) else [headers] * count
        records = Columns("t", 0, offsets, [1] * count, [key] * count, values, headers)
        converter = TopicConverter(options, SimpleNamespace(schema={}.get))
        layout, [converted] = await converter.convert(self.layout, [records])
        self.layout = msgspec.json.decode(msgspec.json.encode(layout), type=TableLayout)
        assert (await converter.convert(self.layout, [records])).layout == layout, "the same records change nothing"
        data = encode_file(converted.rows, CoveredRange("t", "", 0, self._end))
        (self.directory / f"{offsets[0]:09}.parquet").write_bytes(data)
        return misfits(converted)

    def read(self):
        """Return the columns of the fields, on which the three readers must agree."""
        table = in_pyarrow(self.directory)
        names = [name for name in table.column_names if not name.startswith("_")]
        columns = table.select(names).to_pydict()
        assert in_polars(self.directory).select(names).to_dict(as_series=False) == columns
        rows = query(self.directory, f"select {', '.join(map(json.dumps, names))} from log order by _offset")
        assert rows == list(zip(*columns.values(), strict=True))
        return columns


@pytest.fixture
def lake(tmp_path):
    return Lake(tmp_path)


def postgres(**columns):
    return ((TABLE, msgspec.json.encode(TableHeader("s", "public", "t", columns=columns))),)


@pytest.mark.parametrize(
    ("values", "columns"),
    [
        ([0, 2**53, 0.25], {"x": [0, 2**53, 0.25]}),
        ([1, "Infinity"], {"x": [1, float("inf")]}),
        ([1, 2**64], {"x": [1, 2**64]}),
        ([1, LARGE, 0.5], {"x": [1, LARGE, None], "x__float64": [None, None, 0.5]}),
        ([0.5, -LARGE], {"x": [0.5, None], "x__int64": [None, -LARGE]}),
        ([[1], [LARGE], [0.5]], {"x": [[1], [LARGE], None], "x__list": [None, None, [0.5]]}),
        ([1, "many", 0.5], {"x": [1, None, 0.5], "x__string": [None, "many", None]}),
        ([[], [None], [{"a": []}], [{"a": [1]}]], {"x": [[], [None], [{"a": []}], [{"a": [1]}]]}),
        ([{"a": 1}, {"a": "b"}], {"x": [{"a": 1, "a__string": None}, {"a": None, "a__string": "b"}]}),
    ],
)
async def test_json_values_get_a_wider_or_a_new_column(lake, values, columns):
    for value in values:
        assert await lake.write({"x": value}) == {}
    assert lake.read() == columns


@pytest.mark.slow
@pytest.mark.parametrize("in_one_file", [False, True])
@pytest.mark.parametrize(
    ("old", "before", "new", "after", "column", "cell"),
    [
        ("numeric(8,2)", "999999.25", "numeric(12,4)", "1.2671", "x", Decimal("1.2671")),
        ("numeric(38,2)", "1.25", "numeric(38,4)", "1.2671", "x__decimal", Decimal("1.2671")),
        ("numeric(65,30)", f"{120:.30f}", "numeric(65,30)", "0." + "3" * 30, "x", Decimal("0." + "3" * 30)),
        ("integer", 1, "bigint", LARGE, "x", LARGE),
        ("integer", 2**31 - 1, "numeric(8,2)", "1.25", "x", Decimal("1.25")),
        ("bigint", LARGE, "numeric", "1.25", "x", Decimal("1.25")),
        ("integer", 1, "double precision", 0.1, "x", 0.1),
        ("real", 0.5, "double precision", 0.1, "x", 0.1),
        ("integer", 1, "text", "007", "x__string", "007"),
        ("integer", 1, "boolean", True, "x__bool", True),
        ("boolean", True, "smallint", 1, "x__int16", 1),
        ("double precision", 0.5, "numeric(8,2)", "0.10", "x__decimal", Decimal("0.10")),
        ("numeric(8,2)", "0.50", "double precision", 3, "x__float64", 3),
        (
            "date",
            "2026-01-02",
            "timestamp without time zone",
            "2026-01-02T03:00",
            "x__local_timestamp",
            datetime(2026, 1, 2, 3),
        ),
        ("timestamp without time zone", "2026-01-02T03:00", "date", "2026-01-02", "x__date", date(2026, 1, 2)),
        ("text", "1", "integer", 1, "x__int32", 1),
        ("text", "a", "jsonb", {"a": 1}, "x__json", '{"a":1}'),
        ("text", "a", "text[]", "{a}", "x__list", ["a"]),
        ("jsonb", [1], "text", "a", "x__string", "a"),
        ("uuid", "0" * 32, "text", "a", "x", "a"),
    ],
)
async def test_a_migration_keeps_the_values_in_a_column(lake, in_one_file, old, before, new, after, column, cell):
    if not in_one_file:
        await lake.write({"x": before}, headers=postgres(x=old))
    assert await lake.write({"x": before}, {"x": after}, headers=[postgres(x=old), postgres(x=new)]) == {}
    columns = lake.read()
    assert (columns.keys(), columns[column][-1]) == ({"x", column}, cell)
    assert None not in columns["x"][:-1]
    assert [column in warning for warning in warnings_about(lake.layout.columns)] == [True] * (column != "x")


async def test_an_empty_map_gets_its_type_later(lake):
    declared = types.struct_of({"x": types.map_of(types.STRING, types.NULL)})
    layout = TableLayout()
    for row in ({"x": {}}, {"x": {"a": 1}}):
        lake.layout = layout = with_rows(layout, [row], declared)
        assert await lake.write(row) == {}
    assert query(lake.directory, "select x from log order by _offset") == in_polars(lake.directory)[["x"]].rows()
    assert in_pyarrow(lake.directory)["x"].to_pylist() == [[], [("a", 1)]]


async def test_a_variant_and_a_field_never_share_a_name(lake):
    for row in ({"x": 1}, {"x": "a"}, {"x__string": "b"}):
        await lake.write(row)
    assert lake.read() == {"x": [1, None, None], "x__string": [None, "a", None], "x__string_": [None, None, "b"]}


async def test_the_columns_of_an_old_folder_keep_their_types(lake):
    kinds = {"n": "int64", "sent": "string", "wide": "json"}
    stored = {"columns": [{"name": name, "field": name, "type": {"kind": kind}} for name, kind in kinds.items()]}
    lake.layout = msgspec.convert(stored, TableLayout)
    await lake.write({"n": LARGE, "sent": "1.50"}, headers=((TYPES, b'{"sent":"decimal(4,2)"}'),))
    await lake.write({"n": 0.5, "wide": "1.50"}, headers=postgres(wide="numeric(65,30)"))
    assert lake.read() == {
        "n": [LARGE, None],
        "sent": ["1.50", None],
        "wide": [None, "1.50"],
        "n__float64": [None, 0.5],
        "wide__decimal": [None, Decimal("1.5")],
    }


async def test_a_new_folder_has_the_decimals_of_a_frame(lake):
    await lake.write({"x": "1.50"}, headers=((TYPES, b'{"x":"decimal(4,2)"}'),))
    await lake.write({"x": "2.25"})
    assert lake.read() == {"x": [Decimal("1.50"), Decimal("2.25")]}


async def test_a_given_type_may_widen_a_column_and_then_stays(lake):
    await lake.write({"x": 1, "id": LARGE})
    assert await lake.write({"x": "0.5"}, {"x": "many"}, columns={"x": "float64"}) == {2: ["x"]}
    with pytest.raises(ConfigError, match="double for id"):
        await lake.write({}, columns={"id": "float64"})
    assert lake.read()["x"] == [1, 0.5, None]


async def test_the_guide_reads_an_optional_object_that_has_gained_an_object(lake):
    await lake.write({"app": {"id": 7}}, {})
    await lake.write({"app": {"owner": {"login": "ann"}}})
    assert lake.read() == {"app": [{"id": 7, "owner": None}, None, {"id": None, "owner": {"login": "ann"}}]}


async def test_the_current_row_has_a_new_null_and_an_unchanged_variant(lake):
    await lake.write({"n": 1, "body": 1}, headers=postgres(n="integer", body="integer"), key=b"k")
    await lake.write({"n": 1, "body": "long"}, {"n": None}, headers=postgres(n="integer", body="text"), key=b"k")
    assert query(lake.directory, f"select n, body, body__string from ({NEWEST_ROWS})") == [(None, None, "long")]


def random_value(rng, depth):
    match rng.randrange(4) if depth else 0:
        case 1:
            return [random_value(rng, depth - 1) for _ in range(rng.randrange(3))]
        case 2 | 3:
            return {name: random_value(rng, depth - 1) for name in rng.sample("abcA", rng.randrange(3))}
    return rng.choice([None, None, 1, 2, 0.5, LARGE, 2**70, "text", "Infinity", True])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
async def test_any_json_fits_and_all_readers_agree(lake, seed):
    rng = random.Random(seed)
    for _ in range(8):
        assert await lake.write(*({name: random_value(rng, 3) for name in "xy"} for _ in range(3))) == {}
    assert lake.read()


async def test_decimals_of_the_largest_precision_keep_one_column(lake):
    await lake.write({"x": "19.90"}, headers=((TYPES, b'{"x":"decimal(38,2)"}'),))
    await lake.write({"x": "0.125"}, headers=((TYPES, b'{"x":"decimal(38,3)"}'),))
    assert lake.read() == {"x": [Decimal("19.90"), Decimal("0.125")]}


async def test_all_rows_of_a_folder_without_keys_are_current(lake):
    await lake.write({"x": 1}, {"x": 1})
    [file] = lake.directory.glob("*.parquet")
    pq.write_table(pq.read_table(file).drop_columns("_key"), file)
    assert len(query(lake.directory, NEWEST_ROWS)) == 2
