"""JSON that is written by a schema is shown again as the same JSON."""

import json
import math
from base64 import b64encode
from datetime import UTC, datetime, time
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, HTTPServer
from io import BytesIO
from itertools import count
from threading import Thread
from types import SimpleNamespace
from typing import Any

import fastavro
import pytest
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from google.api.log_pb2 import LogDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.type.latlng_pb2 import LatLng
from hypothesis import given, settings, strategies as st

import ottla.client as ottla
from ottla.client import RecordColumns
from ottla.client.schemas.codec import KnownSchema
from ottla.client.schemas.from_json import JsonWriter, newest_writer
from ottla.client.schemas.protobuf import ProtobufFormat
from ottla.client.schemas.readable import shown
from ottla.client.spi.schemas import as_json
from ottla.client.testing import LocalCluster
from ottla.protocol.schemas import PREFIX_SIZE, prefix_of
from ottla.schemas.model import SchemaText
from ottla.schemas.protobuf.protoc import compiled


def writer_of(schema: object, kind: str = "AVRO", *others: tuple[str, str]) -> JsonWriter:
    text = schema if isinstance(schema, str) and kind == "PROTOBUF" else json.dumps(schema)
    return JsonWriter("orders-value", 7, KnownSchema(kind, text, others))


def through(writer: JsonWriter, given: object) -> bytes:
    """Write JSON, and return the JSON that readers see."""
    record = writer.encode(given)
    assert record[:PREFIX_SIZE] == b"\0\0\0\0\7"
    return shown(record[PREFIX_SIZE:], writer.schema)


# --- Avro ------------------------------------------------------------------------------------------------------------

REPEATABLE = settings(max_examples=60, deadline=None, database=None)
Kind = tuple[Any, st.SearchStrategy[Any]]
"""A type, and its values as fastavro writes them."""

TEXT = st.text(st.characters(codec="utf-8"))
MILLIS = st.integers(0, 999).map(lambda number: number * 1000)
LOCAL = st.datetimes(datetime(1900, 1, 1), datetime(2200, 1, 1))
SINGLE: list[Kind] = [
    ("boolean", st.booleans()),
    ("int", st.integers(-(2**31), 2**31 - 1)),
    ("long", st.integers(-(2**63), 2**63 - 1)),
    ("float", st.floats(width=32, allow_nan=False) | st.just(math.nan)),
    ("double", st.floats(allow_nan=False) | st.just(math.nan)),
    ("string", TEXT),
    ("bytes", st.binary()),
    ({"type": "int", "logicalType": "date"}, st.dates()),
    ({"type": "int", "logicalType": "time-millis"}, st.builds(time, st.integers(0, 23), microsecond=MILLIS)),
    ({"type": "long", "logicalType": "time-micros"}, st.times()),
    ({"type": "long", "logicalType": "timestamp-micros"}, LOCAL.map(lambda found: found.replace(tzinfo=UTC))),
    ({"type": "long", "logicalType": "local-timestamp-micros"}, LOCAL),
    (
        {"type": "long", "logicalType": "timestamp-millis"},
        st.builds(lambda found, micros: found.replace(microsecond=micros, tzinfo=UTC), LOCAL, MILLIS),
    ),
    ({"type": "string", "logicalType": "uuid"}, st.uuids()),
    (
        {"type": "bytes", "logicalType": "decimal", "precision": 20, "scale": 3},
        st.integers(-(10**20) + 1, 10**20 - 1).map(lambda found: Decimal(found).scaleb(-3)),
    ),
]
NUMBERS = count()


@st.composite
def types(draw: st.DrawFn, depth: int = 2) -> Kind:
    kind = draw(st.sampled_from(["single"] if depth == 0 else ["single", "optional", "array", "map", "record", "enum"]))
    if kind == "single":
        return draw(st.sampled_from(SINGLE))
    name = f"T{next(NUMBERS)}"
    if kind == "enum":
        return {"type": "enum", "name": name, "symbols": ["A", "B"]}, st.sampled_from(["A", "B"])
    if kind == "record":
        parts = draw(st.lists(types(depth - 1), max_size=3))
        fields = [{"name": f"f{place}", "type": schema} for place, (schema, _) in enumerate(parts)]
        values = {f"f{place}": value for place, (_, value) in enumerate(parts)}
        return {"type": "record", "name": name, "fields": fields}, st.fixed_dictionaries(values)
    schema, value = draw(types(depth - 1))
    if kind == "array":
        return {"type": "array", "items": schema}, st.lists(value, max_size=3)
    if kind == "map":
        return {"type": "map", "values": schema}, st.dictionaries(TEXT, value, max_size=2)
    return schema if isinstance(schema, list) else ["null", schema], st.none() | value


def avro(schema: Any, value: Any) -> bytes:
    out = BytesIO()
    fastavro.schemaless_writer(out, schema, value)
    return out.getvalue()


@REPEATABLE
@given(types(), st.data())
def test_avro_comes_back_byte_for_byte(kind: Kind, data: st.DataObject) -> None:
    schema, values = kind
    content = avro(schema, data.draw(values))
    writer = writer_of(schema)
    assert writer.encode(shown(content, writer.schema))[PREFIX_SIZE:] == content


def type_of(kind: Kind) -> str:
    schema, _ = kind
    return schema if isinstance(schema, str) else str(schema["type"])


@REPEATABLE
@given(st.lists(st.sampled_from(SINGLE), min_size=2, unique_by=type_of), st.data())
def test_a_union_shows_the_same_again(kinds: list[Kind], data: st.DataObject) -> None:
    schema = ["null", *(schema for schema, _ in kinds)]
    chosen, values = data.draw(st.sampled_from(kinds))
    text = shown(avro(chosen, data.draw(values)), KnownSchema("AVRO", json.dumps(chosen)))
    assert through(writer_of(schema), text) == text


@pytest.mark.parametrize(
    ("kind", "logical", "text"),
    [
        ("int", "time-millis", b'"18:00:00.000001"'),
        ("long", "timestamp-millis", b'"2026-12-24T18:00:00.000001Z"'),
        ("long", "local-timestamp-millis", b'"2026-12-24T18:00:00.000001"'),
    ],
)
def test_a_union_prefers_a_branch_that_keeps_the_microseconds(kind: str, logical: str, text: bytes) -> None:
    assert through(writer_of([{"type": kind, "logicalType": logical}, "string"]), text) == text


def record_of(name: str, /, **fields: Any) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": [{"name": key, "type": it} for key, it in fields.items()]}


TWINS = [record_of("shop.Paid", n="long"), record_of("shop.Refunded", n="long")]
LONGS = {"type": "map", "values": "long"}


@pytest.mark.parametrize(
    ("schema", "value", "text"),
    [
        (TWINS, ("shop.Paid", {"n": 1}), {"n": 1}),
        (TWINS, ("shop.Refunded", {"n": 1}), {"shop.Refunded": {"n": 1}}),
        ([{"type": "enum", "name": "E", "symbols": ["A"]}, "string"], ("string", "A"), {"string": "A"}),
        ([{"type": "enum", "name": "E", "symbols": ["A"]}, "string"], ("string", "B"), "B"),
        (["string", "bytes"], ("bytes", b"abc"), {"bytes": "YWJj"}),
        (["null", "int", "long"], ("long", 5), {"long": 5}),
        (["null", "int", "long"], ("long", 2**40), 2**40),
        (["null", "int", "long"], None, None),
        (["float", "double"], ("double", 0.5), {"double": 0.5}),
        (["double", "string"], ("double", math.nan), {"double": "NaN"}),
        ([LONGS, TWINS[0]], ("shop.Paid", {"n": 1}), {"shop.Paid": {"n": 1}}),
        (["int", "long", LONGS], ("map", {"long": 5}), {"long": 5}),
        (["int", "long", LONGS], ("long", 5), {"union:long": 5}),
        (["int", "long", LONGS], ("map", {"union:long": 5}), {"map": {"union:long": 5}}),
        (
            record_of("a.R", x={"type": "array", "items": TWINS}, y=["null", "string", "R"]),
            {"x": [], "y": ("a.R", {"x": [("shop.Refunded", {"n": 1})], "y": None})},
            {"x": [], "y": {"x": [{"shop.Refunded": {"n": 1}}], "y": None}},
        ),
    ],
)
def test_a_branch_is_named_only_if_it_would_be_lost(schema: Any, value: Any, text: Any) -> None:
    content, writer = avro(schema, value), writer_of(schema)
    found = shown(content, writer.schema, with_branches=True)
    assert json.loads(found) == text
    assert writer.encode(found)[PREFIX_SIZE:] == content


@REPEATABLE
@given(st.lists(st.sampled_from(SINGLE), min_size=2, unique_by=type_of), st.data())
def test_a_union_comes_back_byte_for_byte(kinds: list[Kind], data: st.DataObject) -> None:
    schema, kind = ["null", *(schema for schema, _ in kinds)], data.draw(st.sampled_from(kinds))
    content, writer = avro(schema, (type_of(kind), data.draw(kind[1]))), writer_of(schema)
    assert writer.encode(shown(content, writer.schema, with_branches=True))[PREFIX_SIZE:] == content


ID = {"type": "string", "logicalType": "uuid"}
UPPER = "123E4567-E89B-12D3-A456-426614174ABC"


@pytest.mark.parametrize(
    ("stored", "text"),
    [
        (UPPER, UPPER),
        (UPPER.lower(), UPPER.lower()),
        (UPPER.replace("-", ""), {"string": UPPER.replace("-", "")}),
        (f"urn:uuid:{UPPER}", {"string": f"urn:uuid:{UPPER}"}),
    ],
)
def test_a_uuid_keeps_its_text(stored: str, text: object) -> None:
    strings = {"type": "map", "values": "string"}
    schema = record_of(
        "R", a=ID, b=["null", ID], c={"type": "array", "items": ["long", ID]}, d=[strings, ID], e=[ID, strings]
    )
    value = {"a": stored, "b": stored, "c": [stored], "d": stored, "e": {"string": stored}}
    content, writer = avro(schema, value), writer_of(schema)
    found = shown(content, writer.schema, with_branches=True)
    assert [json.loads(found)[name] for name in "abc"] == [text, text, [text]]
    assert writer.encode(found)[PREFIX_SIZE:] == content
    assert json.loads(shown(content, writer.schema, with_uuid_text=True)) == value
    assert json.loads(shown(content, writer.schema))["a"] == UPPER.lower(), "sinks have stored this form in keys"
    alone = writer_of(ID)
    assert alone.encode(shown(avro(ID, stored), alone.schema, with_branches=True))[PREFIX_SIZE:] == avro(ID, stored)


def test_a_bare_uuid_gets_its_hyphens() -> None:
    assert writer_of(ID).encode(json.dumps(UPPER.replace("-", "")))[PREFIX_SIZE:] == avro(ID, UPPER.lower())


@pytest.mark.parametrize("given", ["zz", {"string": "zz"}, {"string": 1}, {"text": UPPER}, 1])
def test_other_text_is_no_uuid(given: object) -> None:
    with pytest.raises(ottla.UnencodableRecord, match="must be a UUID"):
        writer_of(ID).encode(json.dumps(given))


NON_FINITE = [(math.nan, "NaN"), (math.inf, "Infinity"), (-math.inf, "-Infinity")]


@pytest.mark.parametrize("kind", ["float", "double"])
@pytest.mark.parametrize(("number", "text"), NON_FINITE)
def test_nan_and_infinities_are_strings_at_any_depth(kind: str, number: float, text: str) -> None:
    lists = {"type": "map", "values": {"type": "array", "items": ["null", "long", kind]}}
    schema = {"type": "record", "name": "R", "fields": [{"name": "x", "type": kind}, {"name": "y", "type": lists}]}
    value = {"x": number, "y": {"a": [None, number, 1]}}
    content, writer = avro(schema, value), writer_of(schema)
    registry = SimpleNamespace(schema=lambda _: writer.schema, key_schema=lambda *_: None)
    records = RecordColumns("t", 0, [0], [0], [None], [prefix_of(1) + content], [()])
    for found in (shown(content, writer.schema), *as_json(records, registry, "rows").values):
        assert json.loads(found) == {"x": text, "y": {"a": [None, text, 1]}}
        assert writer.encode(found)[PREFIX_SIZE:] == content
    assert writer.encode(value)[PREFIX_SIZE:] == content


@pytest.mark.parametrize("schema", [["double", "string"], ["null", "string", "float"]])
@pytest.mark.parametrize("text", ["NaN", "Infinity", "-Infinity"])
def test_in_a_union_with_string_nan_is_a_string(schema: list[str], text: str) -> None:
    assert writer_of(schema).encode(json.dumps(text))[PREFIX_SIZE:] == avro(schema, text)


@pytest.mark.parametrize("text", ['"nan"', '"inf"', '"1.5"', "1e999"])
def test_other_spellings_are_no_doubles(text: str) -> None:
    with pytest.raises(ottla.UnencodableRecord, match="number"):
        writer_of("double").encode(text)


@pytest.mark.parametrize("text", ["NaN", "Infinity", "-Infinity"])
def test_protobuf_has_the_same_strings(text: str) -> None:
    writer = writer_of(ProtobufFormat(LatLng).schema, "PROTOBUF")
    assert json.loads(through(writer, {"latitude": float(text)})) == {"latitude": text}


ORDER = {
    "type": "record",
    "name": "Order",
    "fields": [
        {"name": "number", "type": "int"},
        {"name": "size", "type": {"type": "enum", "name": "Size", "symbols": ["S", "L"]}, "default": "S"},
        {"name": "price", "type": ["null", {"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}]},
        {"name": "code", "type": {"type": "fixed", "name": "Code", "size": 2}, "default": "\u00ff\u0000"},
        {"name": "day", "type": {"type": "int", "logicalType": "date"}, "default": 1},
        {"name": "tags", "type": {"type": "array", "items": "string"}, "default": ["new"]},
        {"name": "parent", "type": ["null", "Order"], "default": None},
    ],
}
DEFAULTS = {"size": "S", "code": "/wA=", "day": "1970-01-02", "tags": ["new"], "parent": None}


def test_fields_with_a_default_may_be_missing() -> None:
    inner = {"number": 1, "price": "1.50"}
    found = json.loads(through(writer_of(ORDER), inner | {"parent": {"number": 2, "price": None, "size": "L"}}))
    assert found == DEFAULTS | inner | {"parent": DEFAULTS | {"number": 2, "price": None, "size": "L"}}


def test_numbers_of_json_keep_their_digits() -> None:
    assert json.loads(through(writer_of(ORDER), b'{"number": 1, "price": 19.90}'))["price"] == "19.90"


def test_a_union_prefers_the_type_that_shows_the_same() -> None:
    small = {"type": "record", "name": "Small", "fields": [{"name": "a", "type": "double"}]}
    more = {"name": "b", "type": "long", "default": 0}
    wide = {"type": "record", "name": "Wide", "fields": [*small["fields"], more]}
    writer = writer_of([wide, small, "double", "long"])
    for text in (b'{"a":1.0}', b'{"a":1.0,"b":2}', b"5", b"5.0"):
        assert through(writer, text) == text
    assert through(writer, b'{"a":1}') == b'{"a":1.0,"b":0}'


@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"nr": 1}, "nr is not in the schema, which has number, size, price, code, day, tags, parent"),
        ({"number": ...}, "number is missing"),
        ({"number": "1"}, 'number is "1" and must be an integer of 32 bits'),
        ({"number": 2**31}, "number is 2147483648 and must be an integer of 32 bits"),
        ({"number": True}, "number is true and must be an integer"),
        ({"number": None}, "number is null and must be an integer"),
        ({"size": "M"}, 'size is "M" and must be one of S, L'),
        ({"price": "1.505"}, 'price is "1.505" and must be a decimal with 2 digits behind the point'),
        ({"price": 100}, "price is 100 and must be a decimal with 4 digits at most"),
        ({"code": "/w=="}, "code has 1 bytes and must have 2"),
        ({"day": "24.12.2026"}, "must be a date such as 2026-12-24"),
        ({"tags": ["a", 1]}, "tags.1 is 1 and must be a string"),
        ({"parent": {"number": 1, "price": None, "parent": {}}}, "parent.parent.(number|price) is missing"),
    ],
)
def test_errors_name_the_field(change: dict[str, Any], why: str) -> None:
    order = {"number": 1, "price": None} | change
    with pytest.raises(ottla.UnencodableRecord, match=f"does not fit the newest schema of orders-value: .*{why}"):
        writer_of(ORDER).encode({name: value for name, value in order.items() if value is not ...})


@pytest.mark.parametrize("text", ["", "tea", "{", "[" * 100_000, b"\xff", '"\\ud800"'])
@pytest.mark.parametrize("kind", ["AVRO", "JSON", "PROTOBUF"])
def test_what_is_no_json_is_refused(kind: str, text: str | bytes) -> None:
    schema = {"AVRO": "string", "JSON": {}, "PROTOBUF": ProtobufFormat(LogDescriptor).schema}[kind]
    with pytest.raises(ottla.UnencodableRecord, match="does not fit"):
        writer_of(schema, kind).encode(text)


# --- JSON Schema and Protobuf ----------------------------------------------------------------------------------------


def test_json_stays_as_it_is_and_is_checked() -> None:
    customer = json.dumps({"type": "object", "required": ["name"]})
    schema = {
        "$id": "/shop/order.json",
        "type": "object",
        "properties": {"number": {"type": "integer"}, "customer": {"$ref": "customer.json"}},
    }
    writer = writer_of(schema, "JSON", ("customer.json", customer))
    text = b'{ "number": 1.0, "customer": {"name": "Ada"} }'
    assert through(writer, text) == text
    with pytest.raises(ottla.UnencodableRecord, match="number: 'x' is not of type 'integer'"):
        writer.encode({"number": "x"})
    with pytest.raises(ottla.UnencodableRecord, match="customer: 'name' is a required property"):
        writer.encode({"customer": {}})


class Elsewhere(BaseHTTPRequestHandler):
    """Answers with a schema that accepts everything."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"{}")


def test_a_schema_elsewhere_is_not_fetched() -> None:
    with HTTPServer(("127.0.0.1", 0), Elsewhere) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        writer = writer_of({"$ref": f"http://127.0.0.1:{server.server_port}/order.json"}, "JSON")
        with pytest.raises(ottla.UnencodableRecord, match=r"/order\.json', which is not among its references"):
            writer.encode({})
        server.shutdown()


def test_json_becomes_the_first_message_of_a_file() -> None:
    descriptor = LogDescriptor.DESCRIPTOR.file
    others = [(file.name, b64encode(file.serialized_pb).decode()) for file in descriptor.dependencies]
    form = ProtobufFormat(LogDescriptor)
    writer = writer_of(form.schema, "PROTOBUF", *others)
    message = LogDescriptor(name="log", labels=[{"key": "k"}])
    assert writer.encode('{"name": "log", "labels": [{"key": "k"}]}')[PREFIX_SIZE:] == form.encode(message, "")
    with pytest.raises(ottla.UnencodableRecord, match='no field named "nr"'):
        writer.encode({"nr": 1})


# --- with the registry -----------------------------------------------------------------------------------------------


async def test_references_are_learnt_from_the_registry(servers: LocalCluster, registry: SchemaRegistryClient) -> None:
    money = 'syntax = "proto3"; package w; message Money { int64 cents = 1; }'
    sale = 'syntax = "proto3"; import "w/money.proto"; message Sale { w.Money price = 1; } message Other {}'
    registry.register_schema("w-money", Schema(money, "PROTOBUF"))
    imports = [SchemaReference("w/money.proto", "w-money", 1)]
    registry.register_schema("w-sales-value", Schema(sale, "PROTOBUF", imports))
    registry.register_schema("w-customer", Schema('{"required": ["name"]}', "JSON"))
    customer = [SchemaReference("customer.json", "w-customer", 1)]
    registry.register_schema("w-customers-value", Schema('{"items": {"$ref": "customer.json"}}', "JSON", customer))
    async with ottla.connect(list(servers)) as client:
        sales = await newest_writer(client.cluster, "w-sales")
        customers = await newest_writer(client.cluster, "w-customers")
        with pytest.raises(ottla.SchemaNotFound, match="Register one: ottla schema add w-none-value FILE"):
            await newest_writer(client.cluster, "w-none")
    assert sales.encode({"price": {"cents": 5}})[PREFIX_SIZE:] == b"\0\x0a\2\x08\5"
    assert customers.encode([{"name": "Ada"}])[PREFIX_SIZE:] == b'[{"name":"Ada"}]'
    with pytest.raises(ottla.UnencodableRecord, match="0: 'name' is a required property"):
        customers.encode([{}])


# --- the range of Protobuf's float ------------------------------------------------------------------------------------

FLOATS = """syntax = "proto3"; import "google/protobuf/wrappers.proto";
message F { float one_f = 1; repeated float r = 2; F n = 3; map<string, float> m = 4; map<string, F> o = 5;
            google.protobuf.FloatValue w = 6; double d = 7; string s = 8; }"""
PLACES = ['{"one_f": %s}', '{"r": [1.0, %s]}', '{"n": {"one_f": %s}}', '{"m": {"a": %s}}', '{"o": {"a": {"w": %s}}}']


@pytest.fixture(scope="module")
def floats() -> JsonWriter:
    file: FileDescriptorProto = compiled(SchemaText(FLOATS)).file[-1]
    return writer_of(b64encode(file.SerializeToString()).decode(), "PROTOBUF")


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("sign", ["", "-"])
def test_the_largest_float_is_accepted_as_it_is_shown(floats: JsonWriter, place: str, sign: str) -> None:
    largest = floats.encode(place % f"{sign}3.4028234663852886e+38")
    assert floats.encode(place % f"{sign}3.4028235e+38") == largest
    assert floats.encode(shown(largest[PREFIX_SIZE:], floats.schema)) == largest
    for larger in (f"{sign}3.4028236e+38", f'"{sign}1e39"', f"{sign}{10**39}", f"{sign}1e999"):
        with pytest.raises(ottla.UnencodableRecord, match="beyond the range"):
            floats.encode(place % larger)


def test_only_floats_are_rounded_to_the_largest(floats: JsonWriter) -> None:
    others = {"d": 3.4028235e38, "s": "3.4028235e+38", "r": ["-Infinity"]}
    assert json.loads(through(floats, others | {"oneF": 3.4028235e38})) == others | {"one_f": 3.4028235e38}
    with pytest.raises(ottla.UnencodableRecord, match="duplicate key"):
        floats.encode('{"d": 1e1, "d": 2}')
    with pytest.raises(ottla.UnencodableRecord) as refused:
        floats.encode('{"d": "text"}')
    assert ".." not in str(refused.value)


# --- ottla.Json() -----------------------------------------------------------------------------------------------------


async def test_dictionaries_are_validated(servers: LocalCluster, registry: SchemaRegistryClient) -> None:
    registry.register_schema("measure", Schema('{"type": "number"}', "JSON"))
    schema = json.dumps({"type": "object", "properties": {"d": {"$ref": "measure.json"}}})
    registry.register_schema("measured-value", Schema(schema, "JSON", [SchemaReference("measure.json", "measure", 1)]))
    async with ottla.connect(servers) as client:
        async with client.producer(value=ottla.Json()) as producer:
            for value, reason in (("text", "d: 'text' is not of type"), (math.nan, "NaN"), ("again", "d: 'again'")):
                with pytest.raises(ottla.UnencodableRecord, match=reason):  # the first one waits for the schema
                    await producer.send("measured", {"d": value})
            await producer.send("measured", {"d": 1.0})
        async with client.consumer("measured", value=ottla.Json()) as consumer:
            assert [record.value async for record in consumer.read_to_end()] == [{"d": 1.0}]


@pytest.mark.parametrize(
    "value",
    [b"1", b"1.0", b"-2147483649", b"9223372036854775808", b"1e999", b"0.1", b"true", b"null", b'"1"', b'"NaN"', b"[]"],
)
@pytest.mark.parametrize("kind", ["int", "long", "double", "boolean", "string", ["null", "long"], ["double", "null"]])
def test_the_fast_path_of_flat_records_equals_the_converters(kind: Any, value: bytes) -> None:
    def outcome(field_type: Any) -> bytes | str:
        writer = writer_of({"type": "record", "name": "R", "fields": [{"name": "x", "type": field_type}]})
        try:
            return writer.encode(b'{"x":%b}' % value)
        except ottla.UnencodableRecord as error:
            return str(error)

    spelled_out = [it if it == "null" else {"type": it} for it in kind] if isinstance(kind, list) else {"type": kind}
    assert outcome(kind) == outcome(spelled_out)


VARIABLE = {
    "type": "record",
    "name": "VariableScaleDecimal",
    "connect.name": "io.debezium.data.VariableScaleDecimal",
    "fields": [{"name": "scale", "type": "int"}, {"name": "value", "type": "bytes"}],
}


def debezium_time(name: str, kind: str = "long") -> dict[str, str]:
    return {"type": kind, "connect.name": f"io.debezium.time.{name}"}


@pytest.mark.parametrize(
    ("kind", "stored", "text"),
    [
        (debezium_time("Date", "int"), 19782, "2024-02-29"),
        (debezium_time("Date", "int"), 2146033979, 2146033979),
        (debezium_time("Timestamp"), -500, "1969-12-31T23:59:59.5"),
        (debezium_time("MicroTimestamp"), 1709210096000001, "2024-02-29T12:34:56.000001"),
        (debezium_time("NanoTimestamp"), 1, "1970-01-01T00:00:00.000000001"),
        (debezium_time("MicroTime"), 45296789000, "12:34:56.789"),
        (debezium_time("MicroTime"), -1, -1),
        (VARIABLE, {"scale": 3, "value": b"\5\xdc"}, "1.500"),
        (VARIABLE, {"scale": 2, "value": b"\x80"}, "-1.28"),
        (VARIABLE, {"scale": -2, "value": b"\1"}, {"scale": -2, "value": "AQ=="}),
    ],
)
@pytest.mark.parametrize("others", [["null"], ["null", "boolean"]])
def test_debeziums_types_are_shown_as_text_and_written_back(kind, stored, text, others) -> None:
    schema = {"type": "record", "name": "R", "fields": [{"name": "v", "type": [*others, kind]}]}
    content, writer = avro(schema, {"v": stored}), writer_of(schema)
    registry = SimpleNamespace(schema=lambda _: writer.schema, key_schema=lambda *_: writer.schema)
    data = [prefix_of(1) + content]
    for_sinks = as_json(RecordColumns("t", 0, [0], [0], data, data, [()]), registry, "shown")
    for found in (shown(content, writer.schema, with_branches=True), *for_sinks.values):
        assert json.loads(found) == {"v": text}
        assert writer.encode(found)[PREFIX_SIZE:] == content
    assert type(json.loads(for_sinks.keys[0])["v"]) is type(stored), "sinks have named documents by this form"
    assert writer.encode(for_sinks.keys[0])[PREFIX_SIZE:] == content


@pytest.mark.parametrize("text", ["2024-02-29T12:34:56.0001", "2024-02-29T12:34:56Z", "2024-02-30T00:00:00", "1"])
def test_text_that_debeziums_type_cannot_store_is_refused(text: str) -> None:
    with pytest.raises(ottla.UnencodableRecord, match="must be a timestamp"):
        writer_of(debezium_time("Timestamp")).encode(json.dumps(text))
