"""confluent-kafka's serializers for JSON Schema and Protobuf, unmodified, against three nodes."""

import json
from typing import Any

import pytest
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass

from ottla.schemas.model import ReferencedSchema, SchemaText
from ottla.schemas.protobuf.protoc import compiled

pytestmark = pytest.mark.slow

CUSTOMER = {"$id": "http://shop/customer.json", "type": "object", "properties": {"name": {"type": "string"}}}
ORDER = {
    "$schema": "http://json-schema.org/draft-07/schema#",
    "title": "Order",
    "type": "object",
    "properties": {"number": {"type": "integer"}, "customer": {"$ref": "customer.json"}},
    "required": ["number"],
    "additionalProperties": False,
}
MONEY = """syntax = "proto3"; package shop; import "google/type/date.proto";
message Money { int64 cents = 1; google.type.Date day = 2; }"""
SALE = """syntax = "proto3"; package shop; import "shop/money.proto";
message Other {} message Sale { message Item { shop.Money price = 1; } }"""


def test_json_records_are_read(registry: SchemaRegistryClient) -> None:
    registry.register_schema("customer", Schema(json.dumps(CUSTOMER), "JSON"))
    references = [SchemaReference("customer.json", "customer", 1)]
    values = SerializationContext("json-orders", MessageField.VALUE)
    schema = Schema(json.dumps(ORDER), "JSON", references)
    sent = {"number": 1, "customer": {"name": "Ada"}}
    record = JSONSerializer(schema, registry)(sent, values)
    assert JSONDeserializer(schema, schema_registry_client=registry)(record, values) == sent
    wider = json.loads(json.dumps(ORDER))
    wider["properties"]["note"] = {"type": "string"}
    newer = JSONSerializer(Schema(json.dumps(wider), "JSON", references), registry)
    assert newer(sent | {"note": "tea"}, values) != record
    wider["properties"]["number"] = {"type": "string"}
    with pytest.raises(SchemaRegistryError, match="number was integer and is string now"):
        JSONSerializer(Schema(json.dumps(wider), "JSON", references), registry)({"number": "1"}, values)


def message_class(name: str) -> Any:
    """Return a class as protoc would generate it for Python."""
    files = compiled(SchemaText(SALE, (ReferencedSchema("shop/money.proto", MONEY),))).file
    pool = DescriptorPool()
    for file in files:
        made = FileDescriptorProto.FromString(file.SerializeToString())
        made.name = made.name.replace("this.schema", "shop/sale")
        pool.AddSerializedFile(made.SerializeToString())
    return GetMessageClass(pool.FindMessageTypeByName(name))


@pytest.mark.parametrize("skips_known", [True, False])
def test_protobuf_records_are_read(registry: SchemaRegistryClient, skips_known: bool) -> None:
    kind = message_class("shop.Sale.Item")
    values = SerializationContext(f"sales-{skips_known}", MessageField.VALUE)
    serialize = ProtobufSerializer(kind, registry, {"use.deprecated.format": False, "skip.known.types": skips_known})
    sent = kind(price={"cents": 5, "day": {"year": 2026}})
    record = serialize(sent, values)
    assert ProtobufDeserializer(kind, {"use.deprecated.format": False}, registry)(record, values) == sent
    found = registry.get_latest_version(f"sales-{skips_known}-value")
    assert [reference.name for reference in found.schema.references] == ["shop/money.proto"]
    assert "message Sale {" in found.schema.schema_str
    # A schema that was registered as text is found by the descriptor that a serializer sends.
    registry.register_schema("text-value", Schema(SALE, "PROTOBUF", found.schema.references))
    config = {"auto.register.schemas": False, "use.deprecated.format": False, "skip.known.types": skips_known}
    by_text = ProtobufSerializer(kind, registry, config)(sent, SerializationContext("text", MessageField.VALUE))
    assert by_text == record


def test_the_newest_version_is_used_with_its_references(registry: SchemaRegistryClient) -> None:
    kind = message_class("shop.Money")
    values = SerializationContext("newest", MessageField.VALUE)
    ProtobufSerializer(kind, registry, {"use.deprecated.format": False})(kind(), values)
    config = {"auto.register.schemas": False, "use.latest.version": True, "use.deprecated.format": False}
    read = ProtobufDeserializer(kind, {"use.latest.version": True, "use.deprecated.format": False}, registry)
    assert read(ProtobufSerializer(kind, registry, config)(kind(cents=7), values), values).cents == 7


def test_every_other_method_of_the_client(registry: SchemaRegistryClient) -> None:
    schema = Schema('"int"', "AVRO")
    guid = registry.register_schema_full_response("more", schema).guid
    assert registry.get_schema_by_guid(guid).schema_str == '"int"'
    assert registry.get_schema_types() == ["JSON", "PROTOBUF", "AVRO"]
    assert "." in registry.get_contexts()  # other tests of this cluster have contexts of their own
    assert registry.update_mode("more", "READONLY") == registry.get_mode("more") == "READONLY"
    assert registry.delete_mode("more") == "READONLY"
    assert registry.get_global_mode() == "READWRITE"
    registry.register_schema("part", Schema(json.dumps(CUSTOMER), "JSON"))
    whole = Schema(json.dumps(ORDER | {"title": "Whole"}), "JSON", [SchemaReference("customer.json", "part", 1)])
    assert registry.get_referenced_by("part", 1) == []
    whole_id = registry.register_schema("whole", whole)
    assert registry.get_referenced_by("part", 1) == [whole_id]
    assert registry.get_associations_by_resource_name("orders", "-") == []
