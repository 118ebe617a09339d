"""ottla.Avro writes a value as it was given, or refuses it."""

import io
import json
from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, Literal
from uuid import UUID

import fastavro
import pytest

from ottla.client.errors import ConfigError
from ottla.client.schemas.avro import AvroFormat
from ottla.client.schemas.avro_types import Digits
from ottla.client.schemas.json_schema import JsonFormat

NODE = {
    "type": "record",
    "name": "n",
    "fields": [{"name": "x", "type": "float"}, {"name": "next", "type": ["null", "n"]}],
}
DATE = {"type": "int", "logicalType": "date"}
TIME = {"type": "int", "logicalType": "time-millis"}
STAMP = {"type": "long", "logicalType": "timestamp-millis"}
LOCAL = {"type": "long", "logicalType": "local-timestamp-micros"}
ID = {"type": "string", "logicalType": "uuid"}
PRICE = {"type": "bytes", "logicalType": "decimal", "precision": 3, "scale": 2}
FIXED = PRICE | {"type": "fixed", "name": "f", "size": 2}
NOON = datetime(2026, 1, 1, 12)
ODD = 2**53 + 1


def record(name, **fields):
    return {"type": "record", "name": name, "fields": [{"name": key, "type": kind} for key, kind in fields.items()]}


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
        ("double", ODD),
        ("double", Decimal("1e400")),
        ("float", "1e400"),
        (ID, "zz"),
        (DATE, NOON),
        (DATE, 3_000_000),
        (TIME, time(1, tzinfo=UTC)),
        (TIME, 86_400_000),
        (STAMP, 1 << 60),
        (STAMP, datetime.max.replace(tzinfo=timezone(-timedelta(hours=1)))),
        (LOCAL, NOON.replace(tzinfo=UTC)),
        (PRICE, b"ab"),
        (record("p", first=FIXED, x="f"), {"first": Decimal(1), "x": b"ab"}),
        (["null", "int"], ("int", 1.5)),
        (["null", "long", "float"], 1e39),
        (["string", "double"], ODD),
        (["string", "float"], 1e39),
        (["string", DATE], NOON),
        (["string", {"type": "array", "items": NODE}], [{"x": 1e39, "next": None}]),
        ([record("p", y="int"), record("q", x="float")], {"x": 1e39}),
        ([*(record(f"p{n}", y="int") for n in range(70)), "float"], 1e39),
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
        ("double", 2**60),
        (STAMP, datetime.min.replace(tzinfo=UTC)),
        (LOCAL, datetime.max),
        (["long", "double"], ODD),
        (["int", "long", FIXED], 1 << 40),
        (["int", FIXED], Decimal("1.25")),
        ([record("p", x=ID), record("q", x="string", y="int")], {"x": "zz", "y": 1}),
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


def test_a_key_without_a_field_is_refused():
    with pytest.raises(ValueError, match=r"shop\.r has no field 'typo'"):
        written("string", "x", typo=1)
    with pytest.raises(ValueError, match="inner has no field 'amuont'"):
        written(["null", record("inner", amount=["null", "int"])], {"amuont": 5})


@pytest.mark.parametrize(
    ("kind", "value", "read"),
    [
        (ID, str(UUID(int=1)), UUID(int=1)),
        (DATE, datetime(2026, 1, 1), date(2026, 1, 1)),
        (DATE, "2026-01-01", date(2026, 1, 1)),
        (DATE, 2_932_896, date.max),
        (STAMP, NOON.replace(microsecond=999, tzinfo=UTC), NOON.replace(tzinfo=UTC)),
        (PRICE, b"\xff", Decimal("-0.01")),
        ("double", Decimal("0.1"), 0.1),
        ("double", "0.1", 0.1),
        ("float", 2**24 + 1, 2**24),
        (["double", "long"], ("long", ODD), ODD),
    ],
)
def test_the_documented_conversions(kind, value, read):
    assert written(kind, value) == read


@pytest.mark.parametrize(
    ("kind", "default", "read"),
    [
        ("bytes", "\xff", b"\xff"),
        ("bytes", "", b""),
        (PRICE, "\x01", Decimal("0.01")),
        (FIXED, "\x00\x01", Decimal("0.01")),
        ([PRICE, "null"], "\x01", Decimal("0.01")),
        (["bytes", "string"], "a", b"a"),
        (["string", "bytes"], "a", "a"),
        ({"type": "map", "values": {"type": "array", "items": "bytes"}}, {"k": ["a"]}, {"k": [b"a"]}),
        (record("p", x="bytes", y="string"), {"x": "a", "y": "a"}, {"x": b"a", "y": "a"}),
    ],
)
def test_an_omitted_field_gets_its_default(kind, default, read):
    inner = {"type": "record", "name": "inner", "fields": [{"name": "d", "type": kind, "default": default}]}
    outer = record("outer", defined=inner, optional=["null", "inner"], either=["int", "inner"])
    names = ("defined", "optional", "either")
    assert written(outer, {name: {} for name in names}) == {name: {"d": read} for name in names}
    data = AvroFormat(None, "").encode({}, json.dumps(inner))
    assert fastavro.schemaless_reader(io.BytesIO(data), inner) == {"d": read}


@dataclass
class Tree:
    x: float
    children: "list[Tree]"


def encoded(form, kind, value):
    cls = make_dataclass("R", [("x", kind), ("more", list[int])])
    codec = form(cls, "")
    return codec.encode(cls(value, []), codec.schema)


@pytest.mark.parametrize("form", [AvroFormat, JsonFormat])
@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (UUID, "zz"),
        (date, NOON),
        (float, ODD),
        (Annotated[Decimal, Digits(10, 2)], b"ab"),
        (str, b"a"),
        (str | None, bytearray(b"a")),
        (bytes, "abcd"),
        (dict[str, list[str]], {"k": [b"a"]}),
        (Tree, Tree(1, [Tree(ODD, [])])),
    ],
)
def test_a_class_is_refused_if_it_would_be_read_as_another_value(form, kind, value):
    with pytest.raises((TypeError, ValueError)):
        encoded(form, kind, value)


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [(float, 2, 2), (int | float, ODD, ODD), (bytes | None, b"a", "YQ=="), (Any, b"a", "YQ==")],
)
def test_json_keeps_the_values_that_fit(kind, value, text):
    assert json.loads(encoded(JsonFormat, kind, value))["x"] == text


@pytest.mark.parametrize("kind", [time, Literal["a", 1], int | str, tuple[int, ...], set[int]])
def test_a_type_without_a_derived_schema_is_refused_with_the_alternative(kind):
    with pytest.raises(ConfigError, match="cannot derive a schema") as raised:
        encoded(AvroFormat, kind, None)
    assert "send dictionaries" in raised.value.hint
