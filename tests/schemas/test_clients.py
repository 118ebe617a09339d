"""Serializers and the registry's client of confluent-kafka, unmodified, against three nodes."""

import json

import pytest
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.serialization import MessageField, SerializationContext

TEXT = json.dumps({"type": "record", "name": "Order", "fields": [{"name": "number", "type": "long"}]})
WIDER = json.loads(TEXT)
WIDER["fields"].append({"name": "note", "type": ["null", "string"], "default": None})
VALUES = SerializationContext("avro-orders", MessageField.VALUE)


@pytest.mark.smoke
def test_records_of_old_and_new_versions_are_read(registry: SchemaRegistryClient) -> None:
    old = AvroSerializer(registry, TEXT)({"number": 9007199254740993}, VALUES)
    new = AvroSerializer(registry, json.dumps(WIDER))({"number": 2, "note": "tea"}, VALUES)
    read = AvroDeserializer(registry, json.dumps(WIDER))
    assert read(old, VALUES) == {"number": 9007199254740993, "note": None}
    assert read(new, VALUES) == {"number": 2, "note": "tea"}
    with pytest.raises(SchemaRegistryError, match=r"Order\.number was long and is string now"):
        AvroSerializer(registry, TEXT.replace("long", "string"))({"number": "1"}, VALUES)


def test_every_method_of_the_client(registry: SchemaRegistryClient) -> None:
    schema, wider = Schema(TEXT, "AVRO"), Schema(json.dumps(WIDER), "AVRO")
    first = registry.register_schema("all", schema)
    second = registry.register_schema("all", wider, normalize_schemas=True)
    assert registry.get_schema(first).schema_type == "AVRO"
    assert registry.lookup_schema("all", schema).version == 1
    assert registry.get_latest_version("all").schema_id == second
    assert registry.get_version("all", 1).schema_id == first
    assert (registry.get_versions("all"), "all" in registry.get_subjects()) == ([1, 2], True)
    assert registry.test_compatibility("all", schema, 2)
    assert registry.set_compatibility("all", "FORWARD") == {"compatibility": "FORWARD"}
    assert (registry.get_compatibility("all"), registry.get_compatibility()) == ("FORWARD", "BACKWARD")
    assert registry.delete_version("all", 1) == 1
    assert registry.delete_subject("all") == [2]
    assert sorted(registry.delete_subject("all", permanent=True)) == [1, 2]
