"""Debezium's envelope is written and read without a database. tests/connect/debezium compares it with Debezium's."""

import json

import msgspec
import pytest

from ottla.client.capture import table_headers
from ottla.client.capture.change_events import InvalidEvent, unwrap
from ottla.client.capture.connect_types import Undetermined
from ottla.client.capture.table_headers import PLACEHOLDER, TableHeader, header
from ottla.connect.model import Batch, Record

pytest.importorskip("psycopg", reason="psycopg is not installed")

from ottla.connect.connectors.postgres.envelope import Envelope
from ottla.connect.connectors.postgres.row_changes import ColumnType, RowChange, TableSchema


def row_record(record, *arguments, **options):
    return Batch.of([unwrap(Batch([record]).columns[0], *arguments, **options)])[0]


def kind(name, modifier=-1):
    if name.endswith("[]"):
        return ColumnType(1, modifier, f"_{name[:-2]}", "b", kind(name[:-2]))
    return ColumnType(1, modifier, name, "b")


def numeric(precision, scale):
    return kind("numeric", (precision << 16 | scale & 0x7FF) + 4)


def sent(columns, change, decimals="precise", key=("id",)):
    """Return the records of a change as a sink gets them. ``columns`` has each column's declared type and type."""
    table = TableSchema("public", "t", "topic", {name: pair[1] for name, pair in columns.items()}, key)
    described = TableHeader("shop", "public", "t", columns={name: pair[0] for name, pair in columns.items()})
    added = ((table_headers.TABLE, msgspec.json.encode(described)),)
    records = Envelope(table, "shop", "db", decimals).records(RowChange(*change, 77, 5, 1_700_000_000_123_456))
    return [
        Record(each.topic, each.value and each.value.encode(), each.key.encode(), each.headers + added)
        for each in records
    ]


def foreign(value, schema=None, op="c"):
    """Return a record of Debezium with this value in the column v."""
    envelope = {"before": None, "after": {"v": value}, "op": op}
    if schema is not None:
        after = {"type": "struct", "field": "after", "fields": [{"field": "v", **schema}]}
        envelope = {"schema": {"type": "struct", "fields": [after]}, "payload": envelope}
    return Record("topic", json.dumps(envelope).encode(), b'{"id":1}')


ID = {"id": ("integer", kind("int4"))}
TEXT = {**ID, "v": ("text", kind("text"))}


@pytest.mark.parametrize(
    ("declared", "column", "text", "encoded", "row"),
    [
        ("numeric(10,2)", numeric(10, 2), "-1.28", "gA==", "-1.28"),
        ("numeric(10,2)", numeric(10, 2), "1.28", "AIA=", "1.28"),
        ("numeric(10,2)", numeric(10, 2), "NaN", "NAN", '"NaN"'),
        ("numeric(5,-2)", numeric(5, -2), "12300", "ew==", "12300"),
        ("numeric(9,0)", numeric(9, 0), "-2658824", "1234", "-2658824"),
        ("numeric", kind("numeric"), "1.500", {"scale": 3, "value": "Bdw="}, "1.500"),
        ("money", kind("money"), "-$0.07", "+Q==", '"-$0.07"'),
        ("double precision", kind("float8"), "-0", -0.0, "-0"),
        ("bytea", kind("bytea"), "\\x00ff10", "AP8Q", '"\\\\x00ff10"'),
        ("bit(10)", kind("bit", 10), "0000000001", "AQ==", '"0000000001"'),
        ("bit varying", kind("varbit"), "00101", "B'00101'", '"00101"'),
        ("date", kind("date"), "0044-03-15 BC", -735160, '"0044-03-15 BC"'),
        ("date", kind("date"), "infinity", 2146033979, '"infinity"'),
        ("time(3) without time zone", kind("time", 3), "12:34:56.789", 45296789, '"12:34:56.789"'),
        ("time with time zone", kind("timetz"), "12:34:56.5+02", "12:34:56.5+02:00", '"12:34:56.5+02"'),
        ("timestamp", kind("timestamp"), "1969-12-31 23:59:59.5", -500000, '"1969-12-31T23:59:59.5"'),
        ("timestamp(0)", kind("timestamp", 0), "1970-01-01 00:00:01", 1000, '"1970-01-01T00:00:01"'),
        ("timestamp", kind("timestamp"), "294276-12-31 00:00:00", "294276-12-31 00:00:00", '"294276-12-31T00:00:00"'),
        (
            "timestamp with time zone",
            kind("timestamptz"),
            "2024-02-29 10:34:56.78+00",
            "2024-02-29T10:34:56.780000Z",
            '"2024-02-29T10:34:56.78+00:00"',
        ),
        ("interval", kind("interval"), "P10M-1DT0.5S", "P0Y10M-1DT0H0M0.5S", '"P10M-1DT0.5S"'),
        ("jsonb", kind("jsonb"), '{"a": 1.10}', '{"a": 1.10}', '{"a": 1.10}'),
        ("integer[]", kind("int4[]"), "{{1,2},{3,NULL}}", [[1, 2], [3, None]], '"{{1,2},{3,NULL}}"'),
        ("integer[]", kind("int4[]"), "[0:1]={1,2}", "[0:1]={1,2}", '"[0:1]={1,2}"'),
        (
            "text[]",
            kind("text[]"),
            '{"NULL",NULL,"","{,}"}',
            ["NULL", None, "", "{,}"],
            r'"{\"NULL\",NULL,\"\",\"{,}\"}"',
        ),
        ("text", kind("text"), PLACEHOLDER, PLACEHOLDER, f'"{PLACEHOLDER}"'),
    ],
)
def test_a_value_is_encoded_and_read_back_exactly(declared, column, text, encoded, row):
    [record] = sent({**ID, "v": (declared, column)}, ("c", None, {"id": "1", "v": text}))
    assert record.json["after"] == {"id": 1, "v": encoded}
    assert row_record(record).value.decode() == f'{{"id":1,"v":{row}}}'


@pytest.mark.parametrize("decimals", ["precise", "string"])
def test_a_numeric_may_have_more_digits_than_python_converts(decimals):
    text = "-" + "9" * 6000 + ".10"
    [record] = sent({**ID, "v": ("numeric", kind("numeric"))}, ("c", None, {"id": "1", "v": text}), decimals)
    assert row_record(record).value.decode() == f'{{"id":1,"v":{text}}}'


@pytest.mark.parametrize(("decimals", "encoded"), [("precise", "BNI="), ("string", "1234"), ("double", 1234.0)])
def test_a_tombstone_declares_the_encoding_of_its_decimal_key(decimals, encoded):
    _, tombstone = sent({"id": ("numeric(9,0)", numeric(9, 0))}, ("d", {"id": "1234"}, None), decimals)
    assert (json.loads(tombstone.key), tombstone.value) == ({"id": encoded}, None)
    assert row_record(tombstone).key == b'{"id":1234}'


def test_a_changed_key_is_a_delete_a_tombstone_and_a_create():
    change = ("u", {"id": "1", "v": "a"}, {"id": "2", "v": "a"})
    deleted, tombstone, created = records = sent(TEXT, change, key=("v", "id"))
    old, new = b'{"v":"a","id":1}', b'{"v":"a","id":2}'
    assert (deleted.json["op"], deleted.json["before"], deleted.json["after"]) == ("d", {"id": 1, "v": "a"}, None)
    assert (created.json["op"], created.json["before"], tombstone.value) == ("c", None, None)
    assert [header(each.headers, "__debezium.newkey") for each in records] == [new, new, None]
    assert header(created.headers, "__debezium.oldkey") == old
    rows = [row_record(each) for each in records]
    assert [(each.key, each.value) for each in rows] == [(old, None), (old, None), (new, b'{"id":2,"v":"a"}')]
    assert header(rows[0].headers, table_headers.KEY) == b'["v","id"]'


def test_the_source_has_the_position_the_transaction_and_the_commit_time():
    [record] = sent(ID, ("r", None, {"id": "1"}))
    wanted = {"name": "shop", "db": "db", "lsn": 77, "txId": 5, "ts_ms": 1_700_000_000_123, "snapshot": "true"}
    assert {name: record.json["source"][name] for name in wanted} == wanted


def test_an_unchanged_toast_value_is_a_placeholder_which_the_row_lacks():
    [record] = sent(TEXT, ("u", None, {"id": "1"}))
    assert record.json["after"] == {"id": 1, "v": PLACEHOLDER}
    assert row_record(record).json == {"id": 1}
    assert row_record(foreign(PLACEHOLDER), {"id": "integer"}).json == {}
    [record] = sent(TEXT, ("u", {"id": "1", "v": "old"}, {"id": "1"}))
    assert record.json["after"] == {"id": 1, "v": "old"}


def test_the_json_value_null_is_named_in_a_header():
    columns = {**ID, "a": ("jsonb", kind("jsonb")), "b": ("jsonb", kind("jsonb"))}
    [record] = sent(columns, ("c", None, {"id": "1", "a": "null", "b": None}))
    assert header(row_record(record).headers, table_headers.NULLS) == b'["a"]'


def test_only_a_truncate_with_a_generation_is_read():
    [record] = sent(ID, ("t", None, None))
    record.headers += ((table_headers.TRUNCATE, b""),)
    row = row_record(record)
    assert (record.json["op"], row.key, row.value) == ("t", table_headers.TRUNCATE_KEY, None)
    with pytest.raises(InvalidEvent, match="TRUNCATE without a generation"):
        row_record(foreign(1, op="t"))


def test_the_schema_in_a_record_comes_before_the_type_of_the_destination():
    columns = {"id": "integer", "v": "timestamp without time zone"}
    assert row_record(foreign(1000), columns, same_types=True).json == {"v": "1970-01-01T00:00:00.001"}
    record = foreign(1000, {"type": "int64", "name": "io.debezium.time.Timestamp"})
    assert row_record(record, columns).json == {"v": "1970-01-01T00:00:01"}


@pytest.mark.parametrize(
    ("record", "declared", "dialect", "why"),
    [
        (foreign("BM4="), "numeric", "postgresql", "unknown scale"),
        (foreign("1234"), "numeric(9)", "postgresql", "digits or base64"),
        (foreign(1000), "TIMESTAMP", "sqlite", "unknown unit"),
        (foreign(1000), None, "postgresql", "destination lacks it"),
        (foreign(1, {"type": "int64", "name": "org.example.Fortnights"}), "bigint", "postgresql", "cannot read"),
    ],
)
def test_no_unit_or_scale_is_guessed(record, declared, dialect, why):
    with pytest.raises(Undetermined, match=f"the column v .*{why}"):
        row_record(record, {"id": "integer"} | ({"v": declared} if declared else {}), dialect, same_types=True)


@pytest.mark.parametrize(
    ("value", "declared"),
    [
        (1709210096000, "timestamp without time zone"),
        (1709210096000000, "timestamp(3) without time zone"),
        ([45296789], "time without time zone[]"),
        ("BM4=", "numeric(10,3)"),
    ],
)
def test_a_column_gives_no_unit_or_scale_by_default(value, declared):
    with pytest.raises(Undetermined, match="set same_types = true"):
        row_record(foreign(value), {"id": "integer", "v": declared}, decimals="precise")


@pytest.mark.parametrize(("decimals", "number"), [("string", 1234), ("precise", -2658824)])
def test_decimals_decides_between_digits_and_base64(decimals, number):
    columns = {"id": "int", "v": "numeric(9)"}
    assert row_record(foreign("1234"), columns, decimals=decimals, same_types=True).json == {"v": number}


@pytest.mark.parametrize(
    ("record", "declared"),
    [
        (Record("topic", b"[", b'{"id":1}'), "text"),
        (Record("topic", b'{"id":1}', b'{"id":1}'), "text"),
        (Record("topic", b'{"op":"c"}', b'{"id":1}'), "text"),
        (Record("topic", foreign("a").value), "text"),
        (Record("topic", None, b"1"), "text"),
        (foreign(19782), "text"),
        (foreign("!"), "bytea"),
        (foreign('1, "injected": 2'), "jsonb"),
        (foreign({"scale": 10**9, "value": "AQ=="}), "numeric"),
        (foreign({"x": 1}), "point"),
        (foreign([1]), "integer"),
    ],
)
def test_an_invalid_record_is_bad(record, declared):
    with pytest.raises(InvalidEvent, match="change event of Debezium"):
        row_record(record, {"id": "integer", "v": declared})
