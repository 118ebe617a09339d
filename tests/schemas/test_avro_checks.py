"""ottla.Avro writes a value as it was given, or refuses it."""

import io
import json
from dataclasses import dataclass
from datetime import date
from decimal import Decimal

import fastavro
import pytest

from ottla.client.schemas.avro import AvroFormat

NODE = {
    "type": "record",
    "name": "n",
    "fields": [{"name": "x", "type": "float"}, {"name": "next", "type": ["null", "n"]}],
}


def written(kind, value, **more):
    schema = {"type": "record", "name": "r", "namespace": "shop", "fields": [{"name": "a", "type": kind}]}
    data = AvroFormat(None, "").encode({"a": value, **more}, json.dumps(schema))
    return fastavro.schemaless_reader(io.BytesIO(data), fastavro.parse_schema(schema))["a"]


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("int", 1 << 31),
        ("int", 1.7),
        ("long", Decimal("1.5")),
        ("long", Decimal("NaN")),
        ("long", float("inf")),
        ("boolean", "no"),
        ("boolean", None),
        ("null", 5),
        ("float", 1e39),
        (["null", "float"], -1e39),
        ({"type": "array", "items": "string"}, "abc"),
        ({"type": "array", "items": "long"}, [1, 2.5]),
        ({"type": "map", "values": "int"}, {"k": 0.5}),
        (NODE, {"x": 1, "next": {"x": 1e39, "next": None}}),
    ],
)
def test_a_value_that_would_be_changed_is_refused(kind, value):
    with pytest.raises(ValueError, match=r"^[ax] has .*, which is not"):
        written(kind, value)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("int", -(1 << 31)),
        ("long", 2.0),
        ("boolean", 1),
        ("float", float("inf")),
        (["null", "int"], None),
        (["int", "double"], 1.5),
        ({"type": "int", "logicalType": "date"}, date(2026, 12, 24)),
        (NODE, {"x": 1, "next": {"x": 2, "next": None}}),
    ],
)
def test_other_values_are_kept(kind, value):
    assert written(kind, value) == value


def test_the_fields_of_a_dataclass_are_checked():
    @dataclass
    class Order:
        quantity: int

    codec = AvroFormat(Order, "")
    with pytest.raises(ValueError, match=r"quantity has 1\.5"):
        codec.encode(Order(1.5), codec.schema)


def test_a_key_without_a_field_is_logged_once(caplog):
    assert [written("string", "x", typo=1) for _ in range(2)] == ["x", "x"]
    assert ["typo" in record.getMessage() for record in caplog.records] == [True]
