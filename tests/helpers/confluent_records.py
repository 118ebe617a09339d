"""Writes and reads records with librdkafka and Confluent's serializers, which share no code with Ottla."""

import json
from collections.abc import Callable, Iterable
from typing import Any

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass

from ottla.client.testing import LocalCluster
from ottla.schemas.model import SchemaText
from ottla.schemas.protobuf.protoc import compiled

LONG = 9007199254740993
KINDS = ("AVRO", "PROTOBUF", "JSON")
FIELDS = [{"name": "id", "type": "long"}, {"name": "item", "type": "string"}]
AVRO = json.dumps({"type": "record", "name": "Order", "fields": FIELDS})
EVENTS = json.dumps([{"type": "record", "name": name, "fields": FIELDS} for name in ("Paid", "Refunded")])
PROTOBUF = """syntax = "proto3"; package shop;
message Other { bool flag = 1; }
message Order { int64 id = 1; string item = 2; }"""
JSON = json.dumps(
    {
        "title": "Order",
        "type": "object",
        "properties": {"id": {"type": "integer"}, "item": {"type": "string"}},
        "additionalProperties": False,
    }
)
TIMEOUT_S = 120


def _order_class() -> Any:
    pool = DescriptorPool()
    for file in compiled(SchemaText(PROTOBUF)).file:
        pool.Add(file)
    return GetMessageClass(pool.FindMessageTypeByName("shop.Order"))


class Confluent:
    """Orders of one ``kind`` in one topic. With ``keyed``, the keys are Avro strings."""

    def __init__(self, servers: LocalCluster, topic: str, kind: str = "AVRO", *, keyed: bool = False) -> None:
        self._kafka = {"bootstrap.servers": ",".join(servers.kafka_servers)}
        self._url = {"url": f"http://{next(iter(servers))}"}
        self._topic, self._kind, self._keyed = topic, kind, keyed
        self._of_key = SerializationContext(topic, MessageField.KEY)
        self._of_value = SerializationContext(topic, MessageField.VALUE)

    def register(self, text: str = AVRO) -> int:
        with SchemaRegistryClient(self._url) as registry:
            return registry.register_schema(f"{self._topic}-value", Schema(text, self._kind))

    def write(self, records: Iterable[tuple[str, dict[str, Any]]], schema: str = AVRO, **options: Any) -> None:
        settings = {name.replace("_", "."): value for name, value in options.items()}
        with SchemaRegistryClient(self._url) as registry:
            key_of = AvroSerializer(registry, '"string"') if self._keyed else lambda key, _: key.encode()
            if self._kind == "PROTOBUF":
                serialize = ProtobufSerializer(order := _order_class(), registry, settings)
                records = [(key, order(**value)) for key, value in records]
            elif self._kind == "AVRO":
                serialize = AvroSerializer(registry, schema, conf=settings)
            else:
                serialize = JSONSerializer(JSON, registry, conf=settings)
            self.write_bytes((key_of(key, self._of_key), serialize(value, self._of_value)) for key, value in records)

    def write_with_header(self, value: dict[str, Any], schema: str = AVRO) -> None:
        """Write a record whose schema is named in a header."""
        self._of_value.headers = []
        self.write([("ann", value)], schema, schema_id_serializer=header_schema_id_serializer)

    def write_bytes(self, records: Iterable[tuple[bytes | None, bytes | None]]) -> None:
        producer = Producer(self._kafka)
        for key, value in records:
            producer.produce(self._topic, value, key, headers=self._of_value.headers or [])
        assert producer.flush(TIMEOUT_S) == 0

    def stored(self) -> list[tuple[int, bytes | None, bytes | None]]:
        """Return the partition, key and value of all records, by partition and offset."""
        return [(each.partition(), each.key(), each.value()) for each in self._messages()]

    def _messages(self) -> list[Any]:
        consumer = Consumer({**self._kafka, "group.id": "judge", "enable.partition.eof": True, "fetch.wait.max.ms": 10})
        try:
            left = set(consumer.list_topics(self._topic, TIMEOUT_S).topics[self._topic].partitions)
            consumer.assign([TopicPartition(self._topic, number, 0) for number in left])
            found = []
            while left:
                message = consumer.poll(TIMEOUT_S)
                if message.error() is None:
                    found.append(message)
                else:
                    assert message.error().code() == KafkaError._PARTITION_EOF
                    left.discard(message.partition())
            return sorted(found, key=lambda each: each.partition())
        finally:
            consumer.close()

    def read(self) -> list[tuple[str | None, dict[str, Any] | None]]:
        """Return all keys and values, decoded. Raises if a record is not in the format."""
        with SchemaRegistryClient(self._url) as registry:
            key_of = AvroDeserializer(registry) if self._keyed else lambda key, _: key and key.decode()
            value_of = self._deserializer(registry)
            return [(key_of(key, self._of_key), value_of(value, self._of_value)) for _, key, value in self.stored()]

    def read_with_names(self) -> list[Any]:
        """Return the Avro values, with the name of each record in a union."""
        with SchemaRegistryClient(self._url) as registry:
            read = AvroDeserializer(registry, return_record_name=True)
            return [read(value, self._of_value) for _, _, value in self.stored()]

    def read_with_headers(self) -> list[Any]:
        """Return the values, decoded by the schema that a header names, or else their first bytes."""
        with SchemaRegistryClient(self._url) as registry:
            read = self._deserializer(registry)
            return [
                read(each.value(), SerializationContext(self._topic, MessageField.VALUE, each.headers()))
                for each in self._messages()
            ]

    def _deserializer(self, registry: SchemaRegistryClient) -> Callable[[Any, Any], Any]:
        if self._kind != "PROTOBUF":
            return AvroDeserializer(registry) if self._kind == "AVRO" else JSONDeserializer(None, None, registry)
        read = ProtobufDeserializer(_order_class(), {}, registry)

        def as_dict(data: bytes | None, context: Any) -> dict[str, Any] | None:
            assert (
                data is None or context.headers or data[5:7] == b"\2\2"
            )  # the deserializer does not compare the message index
            return None if (order := read(data, context)) is None else {"id": order.id, "item": order.item}

        return as_dict
