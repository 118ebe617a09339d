"""Records become rows without a node: types, `_rest`, errors, and the fast path."""

import json
import math
import sys
import uuid
from base64 import b64encode
from datetime import UTC, date, datetime, time
from decimal import Decimal
from io import BytesIO

import fastavro
import msgspec
import pyarrow as pa
import pytest
from hypothesis import given, settings, strategies as st

from ottla.client import ConfigError, RecordColumns
from ottla.client.capture.table_headers import KEY, TABLE, TRUNCATE, TableHeader
from ottla.client.schemas.codec import KnownSchema
from ottla.client.tables.conversion import RowConverter
from ottla.client.tables.given_types import given_types
from ottla.client.tables.latest import NewestRecords
from ottla.client.tables.layout import RECORD_COLUMNS, LayoutInference
from ottla.client.tables.table import pandas_converter, polars_converter
from ottla.protocol.schemas import prefix_of
from ottla.schemas.model import SchemaText
from ottla.schemas.protobuf.protoc import compiled
from tests.helpers.examples import examples

NO_SCHEMAS = {}.get


def chunk(values, keys=None, headers=None, partition=0, times=None):
    values = [each if each is None or isinstance(each, bytes) else json.dumps(each).encode() for each in values]
    count = len(values)
    keys, headers = keys or [None] * count, headers or [()] * count
    return RecordColumns("t", partition, list(range(count)), times or [1] * count, keys, values, headers)


def layout_of(records, schemas=NO_SCHEMAS, types=None, **kinds):
    fields, is_complete = given_types(types)
    inference = LayoutInference(schemas, fields, is_complete=is_complete, **kinds)
    inference.observe(records)
    return inference.layout(has_seen_all=True)


def convert(records, sample=None, schemas=NO_SCHEMAS, selected=None, **options):
    records = records if isinstance(records, RecordColumns) else chunk(records)
    layout = layout_of(records if sample is None else chunk(sample), schemas, **options)
    found = RowConverter(layout, schemas, selected).convert(records)
    found.rows.validate(full=True)
    return found


def column(found, name):
    return found.rows.column(name).to_pylist()


def fields(found):
    return {each.name: each.type for each in found.rows.schema if each.name not in RECORD_COLUMNS}


# --- plain JSON -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("values", "kind", "cells"),
    [
        ([1, None], pa.int64(), None),
        ([1, 2.5], pa.float64(), None),
        ([1, 2**63], pa.decimal128(38, 0), None),
        ([2**53 + 1, 0.5], pa.json_(), ["9007199254740993", "0.5"]),
        ([-(2**63), 0.5], pa.json_(), [str(-(2**63)), "0.5"]),
        ([10**40], pa.json_(), [str(10**40)]),
        ([1, "1", True], pa.json_(), ["1", '"1"', "true"]),
        (["2026-01-01", "2026-01-01T10:00:00+02:00"], pa.string(), None),
        ([{}], pa.json_(), ["{}"]),
        ([{"a": 1, "A": 2}], pa.json_(), ['{"a":1,"A":2}']),
        ([[], []], pa.list_(pa.string()), None),
        ([[1, None], []], pa.list_(pa.int64()), None),
        ([{"a": 1, "b": None}], pa.struct([("a", pa.int64())]), [{"a": 1}]),
        ([{str(n): n} for n in range(201)], pa.json_(), [f'{{"{n}":{n}}}' for n in range(201)]),
    ],
)
def test_the_type_of_a_json_field_holds_its_values(values, kind, cells):
    found = convert([{"x": each, "nothing": None} for each in values])
    assert (fields(found), column(found, "x"), found.unfit) == ({"x": kind}, cells or values, {})


def test_an_empty_value_and_one_with_two_objects_do_not_shift_rows():
    found = convert([{"n": 0}, b"", {"n": 2}, b'{"n":30}{"n":31}', {"n": 4}, b'{"n":50}\n{"n":51}', {"n": 6}])
    assert column(found, "n") == column(found, "_offset") == [0, 2, 4, 6]
    assert [each.offset for each in found.errors] == [1, 3, 5]
    found = convert([b"", b'{"n":10}\n{"n":11}', {"n": 2}], sample=[{"n": 1}])
    assert (column(found, "n"), [each.offset for each in found.errors]) == ([2], [0, 1])


def test_a_large_integer_in_a_column_of_floats_is_not_rounded():
    found = convert([{"x": 2**53 + 1, "in": [{"y": 0.5}]}], sample=[{"x": 0.5, "in": [{"y": 0.5}]}])
    assert (column(found, "x"), column(found, "_rest")) == ([None], ['{"x":9007199254740993}'])
    found = convert([{"in": [{"y": -(2**53) - 1}]}], sample=[{"in": [{"y": 0.5}]}])
    assert column(found, "_rest") == ['{"in":[{"y":-9007199254740993}]}']


def test_one_odd_record_does_not_fail_its_batch():
    odd = [{"n": "007"}, b'{"n":1,"n":2}', {"n": 3, "new": [1.10]}, b'{"n":1.5000000000000000001}', {"n": 5}]
    found = convert(odd, sample=[{"n": 1}])
    assert column(found, "n") == [None, 2, 3, None, 5]
    assert column(found, "_rest") == ['{"n":"007"}', None, '{"new":[1.1]}', '{"n":1.5000000000000000001}', None]
    assert found.unfit == {0: ["n"], 2: ["new"], 3: ["n"]}


def test_a_value_larger_than_a_block_of_pyarrows_reader_is_a_row():
    assert column(convert([{"s": "a"}, {"s": "b" * (2 << 20)}]), "s") == ["a", "b" * (2 << 20)]


@pytest.mark.parametrize("chunk_records", [2, 3])
def test_ordinary_json_takes_the_fast_path(monkeypatch, chunk_records):
    monkeypatch.setattr("ottla.client.tables.conversion.JSON_CHUNK_RECORDS", chunk_records)
    values = [{"s": "ü", "o": {"a": [1], "b": None}, "z": None}, None, b'{\r\n "s": "x"\r\n}']
    converter = RowConverter(layout_of(chunk(values)), NO_SCHEMAS)
    monkeypatch.delattr(RowConverter, "_rows")
    found = converter.convert(chunk(values))
    assert (column(found, "s"), column(found, "_deleted")) == ([values[0]["s"], None, "x"], [False, True, False])


def test_json_with_a_byte_order_mark_has_the_same_row():
    assert column(convert(['{"a": "ü"}'.encode("utf-8-sig")]), "a") == ["ü"]


def test_the_nan_of_pythons_json_is_a_float():
    assert list(map(repr, column(convert([{"x": math.nan}, {"x": -math.inf}]), "x"))) == ["nan", "-inf"]


def test_a_field_with_a_taken_name_gets_a_suffix():
    found = convert([{"_offset": 7, "_offset_": 8, "id": 1, "ID": 2, "": 3}, {"_key": 1}], sample=None)
    assert list(fields(found)) == ["_offset__", "_offset_", "id", "ID_", "_", "_key_"]
    assert (column(found, "_offset__"), column(found, "_offset")) == ([7, None], [0, 1])
    assert list(given_types(found.rows.schema).fields) == ["_offset", "_offset_", "id", "ID", "", "_key"]


@pytest.mark.parametrize(
    ("values", "kind"), [([b"a line", b"12", b'{"a":1}', b""], pa.string()), ([b"\xff", b"text"], pa.binary())]
)
def test_values_that_are_no_objects_are_one_column(values, kind):
    found = convert(values)
    assert (fields(found), found.rows.column("value").cast(pa.binary()).to_pylist()) == ({"value": kind}, values)


def test_bytes_that_are_no_text_are_kept_in_rest():
    records = chunk([b"\xff"], keys=[b"\xfe"], headers=[(("a", b"\xfd"), ("a", b"x"))])
    found = convert(records, sample=[b"text"])
    assert json.loads(column(found, "_rest")[0]) == {
        "value": "/w==",
        "_key": "/g==",
        "_headers": [{"key": "a", "value": "/Q=="}, {"key": "a", "value": "eA=="}],
    }
    assert column(convert(records), "_key") == [b"\xfe"]
    assert column(convert(chunk([{}], keys=[(-5).to_bytes(8, signed=True)]), keys="int"), "_key") == [-5]


def test_only_the_selected_columns_count_as_unfit():
    found = convert([{"a": 1, "b": "x", "c": 1}, {"a": "y"}], sample=[{"a": 1, "b": 1}], selected=["_offset", "a"])
    assert (found.rows.to_pydict(), found.unfit) == ({"_offset": [0, 1], "a": [1, None]}, {1: ["a"]})


def test_pandas_keeps_large_integers_beside_nulls():
    frame = pandas_converter()(pa.table(convert([{"n": 2**62 + 1}, {}]).rows))
    assert int(frame["n"][0]) == 2**62 + 1


@pytest.mark.parametrize(
    ("kind", "value", "cell"),
    [
        ("decimal(22,2)", b"12345678901234567890.10", Decimal("12345678901234567890.10")),
        ("decimal(10, 2)", b'"1.5"', Decimal("1.5")),
        ("decimal(10,2)", b"1.005", None),
        ("decimal(3,2)", b"10", None),
        ("timestamp", b'"2026-01-01T10:00:00.5-02:30"', datetime(2026, 1, 1, 12, 30, 0, 500_000, UTC)),
        ("timestamp", b'"2026-01-01T10:00:00"', None),
        ("timestamp", b'"2026-01-01T10:00:00.0000001Z"', None),
        ("local_timestamp", b'"2026-01-01 10:00"', datetime(2026, 1, 1, 10)),
        ("local_timestamp", b'"2026-01-01T10:00:00Z"', None),
        (pa.timestamp("ms", "UTC"), b"1000", datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC)),
        ("timestamp[s]", b"1", datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC)),
        ("timestamp", b"1700000000000", None),
        ("float32", b"1e39", None),
        ("float32", b"1e-60", None),
        ("float32", b'"16777217"', None),
        ("float64", b'"9007199254740993"', None),
        ("float64", b'"12"', 12.0),
        (date, b'"1969-12-31"', date(1969, 12, 31)),
        (date, b'"2026-02-30"', None),
        (time, b'"23:59:59.25"', time(23, 59, 59, 250_000)),
        (bytes, b'"AP8="', b"\0\xff"),
        (str, b"1.50", "1.50"),
        (int, b'"9007199254740993"', 2**53 + 1),
        ("int8", b"128", None),
        ("list<date>", b'["2026-01-01"]', [date(2026, 1, 1)]),
        (pa.map_(pa.string(), pa.int32()), b'{"a":1}', [("a", 1)]),
    ],
)
def test_a_given_type_parses_a_value_or_leaves_it_in_rest(kind, value, cell):
    found = convert([b'{"x":%b}' % value], types={"x": kind})
    assert (column(found, "x"), bool(found.unfit)) == ([cell], cell is None)


@pytest.mark.parametrize("kind", ["int64", "float64", "decimal(5,2)", "date", "timestamp", "bool", "string"])
def test_an_empty_cell_is_null_unless_its_given_type_is_text(kind):
    found = convert([b'{"x":""}'], types={"x": kind})
    assert (column(found, "x"), bool(found.unfit)) == (["" if kind == "string" else None], False)


@pytest.mark.parametrize(
    "schema", [{"x": "decimal(39,2)"}, {"x": "text "}, {"x": pa.month_day_nano_interval()}, ["x"], {1: int}]
)
def test_a_wrong_type_is_refused(schema):
    with pytest.raises(ConfigError):
        given_types(schema)


SCALARS = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(-3, 3),
    st.sampled_from(
        [2**31, 2**53, 2**53 + 1, 2**63 - 1, -(2**63), 2**63, 2**64, 10**38, "007", "\ud800", "a\nb", "\0"]
    ),
    st.floats(allow_nan=False, allow_infinity=False),
    st.text(max_size=3),
)
NAMES = st.sampled_from(["a", "b", "c", "é", "a.b"])
OBJECTS = st.dictionaries(
    NAMES,
    st.recursive(SCALARS, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner), max_leaves=4),
)
INVALID = [b"", b" ", b"{}{}", b'{"a":1}\n{"a":2}', b"[{}]", b"null", b'{"a":', b'{"a":"\xff"}', b"\0\0\0\0\1"]


def without_nulls(value):
    if isinstance(value, dict):
        return {name: without_nulls(each) for name, each in value.items() if each is not None}
    return list(map(without_nulls, value)) if isinstance(value, list) else value


def plain(cell, kind):
    if cell is None or kind == pa.json_():
        return cell and json.loads(cell)
    if pa.types.is_struct(kind):
        return {each.name: plain(cell[each.name], each.type) for each in kind}
    return [plain(each, kind.value_type) for each in cell] if pa.types.is_list(kind) else cell


def is_same(found, wanted):
    """Python compares integers, decimals and floats exactly, but takes True for 1."""
    if isinstance(wanted, dict):
        return found.keys() == wanted.keys() and all(is_same(found[name], wanted[name]) for name in wanted)
    if isinstance(wanted, list):
        return len(found) == len(wanted) and all(map(is_same, found, wanted))
    if isinstance(wanted, float) and isinstance(found, int | Decimal):  # the record has the float's shortest text
        return found == Decimal(repr(wanted))
    return found == wanted and isinstance(found, bool) == isinstance(wanted, bool)


@settings(max_examples=examples(3000, quick=120))
@given(st.lists(OBJECTS | st.none() | st.sampled_from(INVALID), min_size=1, max_size=5), st.integers(0, 5))
def test_each_record_is_one_unchanged_row_or_one_error(values, sampled):
    records = chunk(values)
    converter = RowConverter(layout_of(records.part(slice(sampled)), values="fields"), NO_SCHEMAS)
    together = converter.convert(records)
    alone = [converter.convert(records.part(slice(n, n + 1))) for n in range(len(values))]
    assert together.rows.to_pylist() == [row for each in alone for row in each.rows.to_pylist()]
    assert [each.offset for each in together.errors] == [n for n, each in enumerate(values) if each in INVALID]
    assert column(together, "_offset") == [n for n, each in enumerate(values) if each not in INVALID]
    for row in together.rows.to_pylist():
        found = {name: plain(row[name], kind) for name, kind in fields(together).items()}
        found |= json.loads(row["_rest"] or "{}")
        assert row["_deleted"] == (values[row["_offset"]] is None)
        assert is_same(without_nulls(found), without_nulls(values[row["_offset"]] or {}))


# --- schemas ----------------------------------------------------------------------------------------------------------


def avro(*versions):
    """Return the schemas by id, and one record for each pair of a field's type and its value, without logical types."""
    schemas, values = {}, []
    for number, (kind, value) in enumerate(versions, 1):
        schema = {"type": "record", "name": "R", "namespace": "n", "fields": [{"name": "x", "type": kind}]}
        schemas[number] = KnownSchema("AVRO", json.dumps(schema))
        out = BytesIO()
        fastavro.schemaless_writer(out, json.loads(json.dumps(schema).replace("logicalType", "no")), {"x": value})
        values.append(prefix_of(number) + out.getvalue())
    return schemas.get, values


def logical(base, name, **more):
    return {"type": base, "logicalType": name, **more}


@pytest.mark.parametrize(
    ("kind", "value", "array"),
    [
        ("int", 1, pa.array([1], pa.int32())),
        (["null", "float"], 0.5, pa.array([0.5], pa.float32())),
        (["int", "string"], "a", pa.array(['"a"'], pa.json_())),
        ({"type": "enum", "name": "E", "symbols": ["A"]}, "A", pa.array(["A"])),
        ({"type": "map", "values": "bytes"}, {"a": b"\xff"}, pa.array([{"a": b"\xff"}], pa.map_("string", "binary"))),
        (["null", "R"], {"x": None}, pa.array(['{"x":null}'], pa.json_())),
        (logical("long", "timestamp-millis"), -1, pa.array([-1000], pa.timestamp("us", "UTC"))),
        (logical("long", "timestamp-micros"), 2**62, pa.array([2**62], pa.timestamp("us", "UTC"))),
        (logical("long", "local-timestamp-nanos"), 1, pa.array([1], pa.timestamp("ns"))),
        (logical("int", "time-millis"), 1, pa.array([1000], pa.time64("us"))),
        (logical("int", "date"), -1, pa.array([date(1969, 12, 31)])),
        (logical("string", "uuid"), str(uuid.UUID(int=1)), pa.array([(1).to_bytes(16)], pa.uuid())),
        (logical("bytes", "decimal", precision=4, scale=2), b"\xff", pa.array([Decimal("-.01")], pa.decimal128(4, 2))),
        (logical("bytes", "decimal", precision=50, scale=1), b"\x0f", pa.array([Decimal("1.5")], pa.decimal128(38, 1))),
        (logical("long", "unknown"), 1, pa.array([1])),
    ],
)
def test_avro_has_its_declared_types(kind, value, array):
    schemas, values = avro((kind, value))
    found = convert(values, schemas=schemas)
    assert found.rows.column("x").equals(array)
    assert not found.unfit


def test_an_avro_decimal_beyond_its_precision_is_not_rounded():
    schemas, values = avro((logical("bytes", "decimal", precision=2, scale=1), (12345).to_bytes(2)))
    assert column(convert(values, schemas=schemas), "_rest") == ['{"x":1234.5}']


def test_versions_of_a_schema_share_the_wider_type():
    schemas, values = avro(("int", 1), ("long", 2**40), ("int", 3))
    assert convert(values, schemas=schemas).rows.column("x").equals(pa.array([1, 2**40, 3]))


def test_bytes_that_do_not_fit_their_schema_are_an_error():
    schemas, [good] = avro(("string", "abc"))
    found = convert([good, good + b"more", good[:-1], prefix_of(9) + good[5:]], sample=[good], schemas=schemas)
    assert (column(found, "x"), [each.offset for each in found.errors]) == (["abc"], [1, 2, 3])


def test_a_key_with_a_schema_is_decoded():
    schemas, [key] = avro(("long", 7))
    assert column(convert(chunk([{}], keys=[key]), schemas=schemas), "_key") == [{"x": 7}]


def test_protobuf_has_its_declared_types():
    from ottla.client.schemas.protobuf_json import message_class

    text = """syntax = "proto3"; import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto";
    message Other {} enum E { A = 0; }
    message M { uint64 big = 1; uint32 small = 2; optional int32 unset = 3; string zero = 4; E e = 5;
      google.protobuf.Timestamp at = 6; google.protobuf.Int64Value wrapped = 7; map<int32, bool> m = 8; M self = 9; }"""
    file = compiled(SchemaText(text)).file[-1]
    schema = KnownSchema("PROTOBUF", b64encode(file.SerializeToString()).decode())
    message = message_class(schema, (1,))(big=2**64 - 1, e=5, at={"nanos": 1}, wrapped={}, m={1: True})
    data = prefix_of(1) + b"\2\2" + message.SerializeToString()
    found = convert([data, data + b"\xf8\x01\x01"], schemas={1: schema}.get)
    assert found.rows.column("at").equals(pa.array([1, 1], pa.timestamp("ns", "UTC")))
    assert found.rows.select(["big", "unset", "zero", "e", "wrapped", "m", "self"]).to_pylist()[0] == {
        "big": 2**64 - 1, "unset": None, "zero": "", "e": "5", "wrapped": 0, "m": [(1, True)], "self": None,
    }  # fmt: skip
    assert (fields(found)["small"], found.unfit) == (pa.uint32(), {1: ["_protobuf"]})


def test_a_json_schema_declares_types_and_the_rest_is_inferred():
    properties = {
        "at": {"anyOf": [{"type": "string", "format": "date-time"}, {"type": "null"}]},
        "price": {"$ref": "#/$defs/price"},
        "share": {"type": ["number", "null"]},
        "absent": {"type": "boolean"},
    }
    text = json.dumps({"properties": properties, "$defs": {"price": {"type": "string", "format": "decimal"}}})
    value = prefix_of(1) + b'{"at":"2026-01-01T00:00:00","price":"1.250","share":1,"more":1}'
    assert fields(convert([value], schemas={1: KnownSchema("JSON", text)}.get)) == {
        "at": pa.timestamp("us"),
        "price": pa.decimal128(38, 3),
        "share": pa.float64(),
        "absent": pa.bool_(),
        "more": pa.int64(),
    }


# --- rows of databases ------------------------------------------------------------------------------------------------


def described(columns, generation=0):
    table = TableHeader("shop", "public", "t", generation, generation > 0, columns)
    return (KEY, b'["id"]'), (TABLE, msgspec.json.encode(table))


@pytest.mark.parametrize(
    ("declared", "value", "cell"),
    [
        ("money", "-$1,234.56", Decimal("-1234.56")),
        ("money", "1.234,50 €", Decimal("1234.5")),
        ("money", "($0.05)", Decimal("-0.05")),
        ("money", "￥1,235", Decimal(1235)),
        ("money", "1.235 KD", None),
        ("numeric(5,-2)", 1200, Decimal(1200)),
        ("numeric", "NaN", None),
        ("timestamp(3) with time zone", "infinity", None),
        ("integer", "12", 12),
        ("text[]", r'{"a,\"b",NULL,"NULL",c}', ['a,"b', None, "NULL", "c"]),
        ("numeric(4,1)[]", "{1.5}", [Decimal("1.5")]),
        ("integer[]", "{{1},{2}}", None),
        ("integer[]", "[0:0]={1}", None),
        ("bytea", "\\x00ff", b"\0\xff"),
        ("jsonb", "text", '"text"'),
    ],
)
def test_a_column_of_postgres_has_its_type(declared, value, cell):
    found = convert(chunk([{"x": value}], headers=[described({"x": declared})]))
    assert (column(found, "x"), column(found, "_rest")) == ([cell], [None if cell else f'{{"x":{json.dumps(value)}}}'])


def test_an_infinite_real_of_sqlite_is_a_float():
    table = TableHeader("shop", "main", "t", columns={"x": "REAL"}, dialect="sqlite")
    records = chunk([{"x": 0.5}, {"x": "-inf"}], headers=[((TABLE, msgspec.json.encode(table)),)] * 2)
    assert column(convert(records), "x") == [0.5, -math.inf]


def newest(*chunks, merges=False, schemas=NO_SCHEMAS):
    collected = NewestRecords(schemas, merges=merges)
    for each in chunks:
        collected.add(each)
    return [json.loads(value) for each in collected.chunks() for value in each.values]


def test_a_column_that_a_row_lacks_keeps_its_value_and_null_clears_it():
    values = [{"id": 1, "a": "large", "b": "large"}, {"id": 1, "b": None}, {"id": 1}]
    keys, headers = [b"1"] * 3, [described({"id": "integer", "a": "text", "b": "text"})] * 3
    assert newest(chunk(values, keys, headers)) == [{"id": 1, "a": "large", "b": None}]
    assert newest(chunk(values, keys), merges=True) == [{"id": 1, "a": "large", "b": None}]
    assert newest(chunk(values, keys)) == [{"id": 1}]
    assert newest(chunk([values[0], None, values[2]], keys, headers)) == [{"id": 1}]
    rest = column(convert(chunk(values, keys, headers)), "_rest")
    assert rest == [None, '{"_unchanged":["a"]}', '{"_unchanged":["a","b"]}']


def test_debeziums_placeholder_gets_the_earlier_value():
    rows = [{"n": 1, "body": "large"}, *({"n": n, "body": "__debezium_unavailable_value"} for n in (2, 3))]
    events = [{"op": "u", "source": {"connector": "postgresql"}, "after": each} for each in rows]
    assert [each["after"] for each in newest(chunk(events, [b"1"] * 3))] == [{"n": 3, "body": "large"}]


def test_a_key_stays_the_same_in_a_new_version_of_its_schema():
    schemas, keys = avro(("int", 1), ("long", 1), ("int", 2), ("long", 2))
    assert newest(chunk([{"v": 1}, {"v": 2}, {"v": 3}, None], keys), schemas=schemas) == [{"v": 2}]


def test_a_truncate_removes_the_rows_of_all_partitions():
    old, new = described({"id": "integer"}), described({"id": "integer"}, 1)
    first = chunk([{"id": 1}, None, {"id": 3}], [b"1", b"__ottla.truncate", b"3"], [old, (*new, (TRUNCATE, b"")), new])
    assert newest(first, chunk([{"id": 2}], [b"2"], [old], partition=1)) == [{"id": 3}]


def test_between_partitions_the_timestamp_decides_and_records_without_a_key_stay():
    first = chunk([{"n": 1}, {"n": 2}, {"n": 3}, {"n": 4}], [b"a", b"b", None, None], times=[9, 1, 1, 1])
    second = chunk([{"n": 5}, None], [b"a", b"b"], partition=1, times=[5, 5])
    assert newest(first, second) == [{"n": 1}, {"n": 3}, {"n": 4}]


@pytest.mark.parametrize(("package", "converter"), [("polars", polars_converter), ("pandas", pandas_converter)])
def test_a_missing_library_of_data_frames_is_reported_with_advice(monkeypatch, package, converter):
    monkeypatch.setitem(sys.modules, package, None)
    with pytest.raises(ModuleNotFoundError, match=f"pip install {package}"):
        converter()
