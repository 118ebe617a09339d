"""Protobuf: texts and descriptors, compatible schemas, and the files that protoc can read."""

import base64
import json
import re

import pytest
from google.protobuf import timestamp_pb2, type_pb2
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from ottla.client.schemas.codec import KnownSchema
from ottla.client.schemas.protobuf_json import shown
from ottla.schemas.model import READS_OLD, Direction, InvalidSchema, ReferencedSchema, SchemaText
from ottla.schemas.protobuf import protoc
from ottla.schemas.protobuf.protoc import compiled
from ottla.schemas.protobuf.schema import breaks, formatted, stored

EVERYTHING = [
    """// Comments are no part of a schema.
    syntax = "proto3"; package shop;
    import "google/protobuf/timestamp.proto"; import public "google/type/money.proto";
    import "google/protobuf/descriptor.proto";
    option java_package = "x\\"y";
    extend google.protobuf.FieldOptions { string hint = 50001; Meta meta = 50002; }
    message Meta { string doc = 1; repeated string tags = 2; }
    message Order {
      option deprecated = true;
      int64 number = 1 [(hint) = "hi", (meta) = { doc: "a" tags: ["x", "y"] }, json_name = "Nr"];
      optional string note = 2; map<string, Item> items = 3;
      oneof pay { string card = 4; bytes cash = 5; }
      message Item { google.type.Money price = 1; repeated google.protobuf.Timestamp at = 2; }
      reserved 10 to 12, 20; reserved "old"; Kind kind = 6;
      enum Kind { option allow_alias = true; A = 0; B = 1; C = 1; reserved 5 to max; }
    }
    service Shop { rpc Buy (stream Order) returns (Order) { option idempotency_level = NO_SIDE_EFFECTS; } }
    """,
    """syntax = "proto2";
    message A {
      required int32 a = 1 [default = -5]; optional string s = 2 [default = "x\\ny\\""];
      optional bytes b = 3 [default = "\\001"]; optional double d = 4 [default = inf];
      optional group G = 5 { optional int32 x = 1; } extensions 100 to 199; extensions 1000 to max;
      oneof o { int32 p = 6; group H = 7 { optional int32 y = 1; } }
      optional E e = 8 [default = Y]; repeated int32 r = 9 [packed = true];
    }
    enum E { X = 1; Y = 2; }
    extend A { optional int32 ext = 100; repeated group Z = 101 { optional int32 q = 1; } }
    """,
    """edition = "2023"; package p; option features.field_presence = IMPLICIT;
    message A {
      int32 a = 1 [features.field_presence = LEGACY_REQUIRED]; reserved foo;
      A b = 2 [features.message_encoding = DELIMITED];
      repeated int32 c = 3 [features.repeated_field_encoding = EXPANDED];
    }
    enum E { option features.enum_type = CLOSED; X = 1; }
    """,
]


@pytest.mark.slow
@pytest.mark.parametrize("text", EVERYTHING)
def test_a_descriptor_and_its_text_are_the_same_schema(text: str) -> None:
    written = stored(SchemaText(text))
    assert written.schema == text
    assert compiled(SchemaText(written.identity)).file[-1] == compiled(SchemaText(text)).file[-1]
    sent = stored(SchemaText(formatted(SchemaText(text), "serialized")))
    assert sent.schema == sent.identity == written.identity


def test_descriptors_of_real_files_are_read() -> None:
    for module in (timestamp_pb2, type_pb2):
        descriptor = base64.b64encode(module.DESCRIPTOR.serialized_pb).decode()
        assert f"package {module.DESCRIPTOR.package};" in stored(SchemaText(descriptor)).schema


def test_only_normal_texts_have_the_order_of_numbers() -> None:
    one, two = (
        'syntax = "proto3"; message A { ' + order + " }"
        for order in ("int32 a = 1; int32 b = 2;", "int32 b = 2; int32 a = 1;")
    )
    assert stored(SchemaText(one)).identity != stored(SchemaText(two)).identity
    assert stored(SchemaText(one), normalize=True) == stored(SchemaText(two), normalize=True)


def message(fields: str, more: str = "") -> SchemaText:
    return SchemaText(f'syntax = "proto3"; package shop; message Order {{ {fields} }} {more}')


ITEM = "message Item { int64 id = 1; }"
BOTH = "oneof x { int32 a = 1; int32 b = 2; }"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("new", "old", "places"),
    [
        (message("int32 a = 1; string b = 2;"), message("int32 a = 1;"), []),
        (message("int32 a = 1;"), message("int32 a = 1; string b = 2;"), []),
        (message("int32 other = 1;"), message("int32 a = 1;"), []),
        (message("bool a = 1;"), message("uint64 a = 1;"), []),
        (message("sint32 a = 1;"), message("int32 a = 1;"), ["Order.a"]),
        (message("fixed64 a = 1;"), message("sfixed64 a = 1;"), []),
        (message("float a = 1;"), message("double a = 1;"), ["Order.a"]),
        (message("repeated bytes a = 1;"), message("string a = 1;"), []),
        (message("repeated int32 a = 1;"), message("int32 a = 1;"), ["Order.a"]),
        (message("Kind a = 1;", "enum Kind { A = 0; }"), message("int32 a = 1;"), []),
        (message("Item a = 1;", ITEM), message("string a = 1;"), ["Order.a"]),
        (message("", ITEM), message(""), []),
        (message(""), message("", ITEM), ["Item"]),
        (message("", ITEM.replace("int64", "string")), message("", ITEM), ["Item.id"]),
        (message("map<string, int32> b = 1;"), message("map<string, int64> a = 1;"), []),
        (message("map<string, string> a = 1;"), message("map<string, int64> a = 1;"), ["Order.a[value]"]),
        (message("oneof x { int32 a = 1; int32 b = 2; }"), message("int32 a = 1; int32 b = 2;"), ["Order.x"]),
        (message("oneof x { int32 a = 1; }"), message("int32 a = 1;"), []),
        (message(BOTH), message("int32 a = 1; oneof x { int32 b = 2; }"), ["Order.x"]),
        (message(BOTH), message("oneof x { int32 a = 1; } oneof y { int32 b = 2; }"), ["Order.x"]),
        (message(BOTH), message("oneof y { int32 a = 1; int32 b = 2; }"), []),
        (message("oneof x { int32 a = 1; } oneof y { int32 b = 2; }"), message(BOTH), []),
        (message("oneof x { int32 a = 1; }"), message("oneof x { int32 a = 1; int32 b = 2; }"), ["Order.b"]),
        (message(""), message("oneof x { int32 a = 1; int32 b = 2; }"), []),
        (
            SchemaText('syntax = "proto3"; package b; message A {}'),
            SchemaText('syntax = "proto3"; package a; message A {}'),
            ["The package"],
        ),
        (SchemaText("message A { required int32 a = 1; }"), SchemaText("message A {}"), ["A.a"]),
        (SchemaText("message A {}"), SchemaText("message A { required int32 a = 1; }"), ["A.a"]),
        (SchemaText("message A { optional int32 a = 1; }"), SchemaText("message A { required int32 a = 1; }"), ["A.a"]),
        (message("Order next = 1; int32 a = 2;"), message("Order next = 1; string a = 2;"), ["Order.a"]),
    ],
)
def test_what_fits_together(new: SchemaText, old: SchemaText, places: list[str]) -> None:
    assert [each.location for each in breaks(new, old, READS_OLD)] == places


def test_a_break_names_its_cause_and_its_remedy() -> None:
    new, old = message("string a = 1;"), message("int64 a = 1;")
    expected = "Order.a was int64 and is string now. Add a field with another number, and keep this one."
    assert [str(each) for each in breaks(new, old, READS_OLD)] == [expected]
    assert [str(each) for each in breaks(old, new, Direction(reads_old=False))] == [expected]


def test_another_version_of_an_import_counts_as_a_change() -> None:
    user = 'syntax = "proto3"; import "shop/money.proto"; message Order { shop.Money price = 1; }'
    money = 'syntax = "proto3"; package shop; message Money { %s cents = 1; }'
    old, new = (SchemaText(user, (ReferencedSchema("shop/money.proto", money % kind),)) for kind in ("int64", "string"))
    assert [each.location for each in breaks(new, old, READS_OLD)] == ["shop.Money.cents"]


def test_the_files_of_confluents_clients_are_known() -> None:
    text = 'syntax = "proto3"; import "confluent/meta.proto"; import "confluent/types/decimal.proto";'
    found = {file.name: file for file in compiled(SchemaText(text)).file}
    theirs_are_in = "confluent_kafka.schema_registry.confluent"  # of newer releases
    for module in (pytest.importorskip(f"{theirs_are_in}.{name}_pb2") for name in ("meta", "type.decimal")):
        theirs = FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)
        assert re.sub(r'\n *json_name: "\w+"', "", str(found[theirs.name])) == str(theirs)


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ('import "/etc/hostname";', "neither among its references"),
        ('import "../secret.proto";', "neither among its references"),
        ('import "google/protobuf/../../secret.proto";', "neither among its references"),
        ('import/**/"se" "cret.proto";', "not one file"),
        ('import "\\x73ecret.proto";', "not one file"),
        ('option java_package = "}import"; import public "secret.proto";', "neither among its references"),
    ],
)
def test_no_file_of_the_node_is_read(line: str, cause: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(protoc, "_run", lambda folder: pytest.fail("protoc runs"))
    with pytest.raises(InvalidSchema, match=cause):
        stored(SchemaText(f'syntax = "proto3"; {line}'))


def test_the_name_of_a_reference_stays_within_the_folder() -> None:
    for name in ("../a.proto", "/tmp/a.proto", protoc.MAIN):
        with pytest.raises(InvalidSchema):
            stored(SchemaText(f'syntax = "proto3"; import "{name}";', (ReferencedSchema(name, 'syntax = "proto3";'),)))


@pytest.mark.parametrize(
    "text", ["message A {", "AAAA", "{}", 'syntax = "proto3"; message A { int32 a = 0; }', "message A {" * 9_000]
)
def test_nonsense_is_refused_with_a_reason(text: str) -> None:
    with pytest.raises(InvalidSchema, match=r"\w"):
        stored(SchemaText(text))


def test_a_message_with_a_type_of_confluents_is_shown_as_json() -> None:
    text = (
        'syntax = "proto3"; import "confluent/type/decimal.proto"; message Order { confluent.type.Decimal price = 1; }'
    )
    first_message, price = b"\0", b"\x0a\x04\x0a\x02ab"
    written = KnownSchema("PROTOBUF", formatted(SchemaText(text), "serialized"))
    assert json.loads(shown(first_message + price, written)) == {"price": {"value": base64.b64encode(b"ab").decode()}}
