"""Numbers stay numbers with default settings, or a warning names their column."""

import math
from decimal import Decimal
from typing import Any

import msgspec
import pandas as pd
import pyarrow as pa
import pytest

from ottla.client import sync
from ottla.client.capture.number_types import TYPES
from ottla.client.capture.table_headers import TABLE, TableHeader
from ottla.client.testing import LocalCluster
from ottla.connect import Record
from ottla.connect.tasks.transforms import chain
from tests.tables.judge import sql

PRICES = [Decimal("9.99"), Decimal("120.00"), None]
PRISMA = ((TABLE, msgspec.json.encode(TableHeader("s", "public", "t", columns={"x": "numeric(65,30)"}))),)


def read_back(client: sync.Client, topic: str, frame: Any) -> pa.Table:
    with client.producer() as producer:
        producer.send_table(topic, frame)
    return client.table(topic).to_arrow()


def column_after(client: sync.Client, topic: str, values: list[Any], headers: Any = ()) -> Any:
    with client.producer(value=dict) as producer:
        producer.send_columns(topic, [{"x": value} for value in values], headers=[headers] * len(values))
    return client.table(topic).to_arrow()["x"].to_pylist()


def test_a_frame_comes_back_with_its_numbers(client: sync.Client, topic: str) -> None:
    frame = pa.table(
        {
            "text": ["NaN", "Infinity", None],
            "price": PRICES,
            "float": [9.2, math.inf, 1048.36],
            "infinite": [-math.inf, None, None],
            "nested": [{"n": 1, "prices": PRICES}, None, None],
            "map": pa.array([[("a", PRICES[0])], [], None], pa.map_(pa.string(), pa.decimal128(5, 2))),
        }
    )
    assert read_back(client, topic, frame).select(range(frame.num_columns)).equals(frame)
    assert client.table(topic, schema={"price": str}).to_arrow()["price"].to_pylist() == ["9.99", "120.00", None]


@pytest.mark.parametrize(
    "frame", [pd.DataFrame({"x": PRICES}), pa.table({"x": pa.array(PRICES, pa.decimal256(65, 30))})]
)
def test_decimals_share_a_column_with_text_without_the_header(client: sync.Client, topic: str, frame: Any) -> None:
    assert read_back(client, topic, frame)["x"].to_pylist() == PRICES
    assert column_after(client, topic, ["12345.678"]) == [*PRICES, Decimal("12345.678")]


def test_nan_without_the_header_is_a_float_beside_numbers(client: sync.Client, topic: str) -> None:
    assert column_after(client, topic, ["NaN"]) == ["NaN"]
    assert repr(column_after(client, topic, [1, "-Infinity"])) == "[nan, 1.0, -inf]"


def test_an_unknown_type_in_the_header_is_ignored(client: sync.Client, topic: str) -> None:
    assert column_after(client, topic, ["1"], [(TYPES, b'{"x":"later","y":[1,2,3]}')]) == ["1"]


def test_the_values_decide_the_size_of_a_wide_numeric(client: sync.Client, topic: str) -> None:
    numbers = [Decimal("9.99"), Decimal(10**30), Decimal(0)]
    assert column_after(client, topic, [f"{number:.30f}" for number in numbers], PRISMA) == numbers


@pytest.mark.parametrize(("values", "headers"), [(["9." + "1" * 30, str(10**20)], PRISMA), ([9.5, 10**20], ())])
def test_numbers_that_no_type_holds_are_exact_text_with_a_warning(
    servers: LocalCluster,
    client: sync.Client,
    topic: str,
    values: list[Any],
    headers: Any,
    caplog: pytest.LogCaptureFixture,
    capsysbinary: pytest.CaptureFixture[bytes],
) -> None:
    assert column_after(client, topic, values, headers) == list(map(str, values))
    assert f"'x' of {topic} has numbers" in caplog.text
    printed = sql(servers, capsysbinary, f"select max(try_cast(x as double)) from {topic}", "-o", "csv")
    assert float(printed.split()[-1]) == 1e20


def test_the_header_follows_a_transform() -> None:
    def rename_and_mask(record: Record) -> Record:
        record.value = {"cost": "1.50", "fee": "***"}
        return record

    record = Record("t", b'{"price":"1.50","fee":"2.50"}', headers=((TYPES, b'{"price":"decimal","fee":"decimal"}'),))
    [transformed] = chain([rename_and_mask])(record)
    assert transformed.headers == ((TYPES, b'{"cost":"decimal"}'),)


def test_decimals_of_the_largest_precision_may_gain_scale(client: sync.Client, topic: str) -> None:
    read_back(client, topic, pa.table({"x": pa.array(PRICES, pa.decimal128(38, 2))}))
    table = read_back(client, topic, pa.table({"x": pa.array([Decimal("0.125")], pa.decimal128(38, 3))}))
    assert table["x"].to_pylist() == [*PRICES, Decimal("0.125")]
