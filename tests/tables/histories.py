"""Random topics with odd but ordinary records, which Confluent's serializers write."""

import json
import random
import tempfile
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

import grpc_tools
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from grpc_tools import protoc

from ottla.client import sync
from tests.broker.transaction_markers import wait_for_markers

PARTITIONS = 3
Row = dict[str, Any]
Make = Callable[[], tuple[bytes, Row]]
"""Returns the bytes of a value, and its fields."""


class Sent(NamedTuple):
    """A committed record. ``fields`` is None for a tombstone."""

    key: str | None
    fields: Row | None
    is_undecodable: bool = False


INTS = [0, 1, -7, 2**31 - 1, -(2**31)]
LONGS = [*INTS, 2**53 + 1, 2**63 - 1, -(2**63)]
FLOATS = [0.1, -2.5, 1.0, 1e300, 5e-324, 1e16, 0.30000000000000004]
TEXTS = ["", "a", "Zoë 😀", "007", "null", "2026-12-24", "2026-12-24T18:00:00+01:00", 'a"b\\\n\t', '{"a":1}', "\0"]
BYTES = [b"", b"abc", b"\xff\0"]
INSTANTS = [datetime(year, 12, 24, 18, 0, 1, 123_000, UTC) for year in (1, 1969, 2026, 9999)]
DECIMALS = [Decimal(each) for each in ("0.00", "19.90", "-0.01", "99999999.99")]
SCALARS = [INTS, LONGS, [*LONGS, 2**64, -(10**30)], [10**40, 1], FLOATS, [*FLOATS, *INTS], TEXTS, [True, False], [None]]


def _shape(rng: random.Random, depth: int = 0) -> Callable[[], Any]:
    """Return the generator of the JSON values of one field."""
    match rng.choice(["scalar"] * 4 + ["object", "list", "mixed"] * (depth < 3)):
        case "object":
            inner = {name: _shape(rng, depth + 1) for name in rng.sample(["a", "b", "c d", "é", "A"], rng.randrange(4))}
            return lambda: {name: make() for name, make in inner.items() if rng.random() < 0.7}
        case "list":
            item = _shape(rng, depth + 1)
            return lambda: [None if rng.random() < 0.1 else item() for _ in range(rng.randrange(3))]
        case "mixed":
            usual, rare = _shape(rng, depth + 1), _shape(rng, depth + 1)
            return lambda: rare() if rng.random() < 0.1 else usual()
    values = rng.choice(SCALARS)
    return lambda: rng.choice(values)


def plain_json(rng: random.Random, registry: SchemaRegistryClient, topic: str) -> Make:
    names = rng.sample(["id", "ID", "_offset", "_rest", "a.b", "größe", "x y", "value", "select", 'q"'], 5)
    fields = {name: (_shape(rng), rng.choice([1, 1, 0.8, 0.05])) for name in names}

    def make() -> tuple[bytes, Row]:
        row = {name: shape() for name, (shape, share) in fields.items() if rng.random() < share}
        row = dict(rng.sample(list(row.items()), len(row)))
        return json.dumps(row, ensure_ascii=rng.random() < 0.5, indent=rng.choice([None, None, 1])).encode(), row

    return make


def _text_format(name: str) -> Row:
    return {"type": "string", "format": name}


def json_schema(rng: random.Random, registry: SchemaRegistryClient, topic: str) -> Make:
    fields: dict[str, tuple[Row, list[Any]]] = {
        "id": ({"type": "integer"}, rng.choice([LONGS, [*LONGS, 2**70]])),
        "amount": ({"type": ["number", "null"]}, [*FLOATS, None, *rng.choice([INTS, LONGS])]),
        "name": ({"type": "string"}, TEXTS),
        "at": (_text_format("date-time"), INSTANTS),
        "day": (_text_format("date"), [each.date() for each in INSTANTS]),
        "uuid": (_text_format("uuid"), [UUID(int=0), UUID(int=2**128 - 1)]),
        "either": ({"oneOf": [{"type": "string"}, {"type": "integer"}]}, ["1", 1]),
        "counts": ({"type": "object", "additionalProperties": {"type": "integer"}}, [{}, {"a": 1, "A": 2**62}]),
        "lines": ({"type": "array", "items": {"$ref": "#/definitions/line"}}, [[], [{"n": 1}, {"n": 2, "more": "x"}]]),
    }
    line = {"type": "object", "properties": {"n": {"type": "integer"}}}
    versions = []
    for _ in range(2):
        properties = {name: fields[name][0] for name in rng.sample(list(fields), 6)}
        schema = {"title": "R", "type": "object", "properties": properties, "definitions": {"line": line}}
        versions.append((list(properties), JSONSerializer(json.dumps(schema), registry, json_encode=json.dumps)))
    undeclared = _shape(rng)

    def make() -> tuple[bytes, Row]:
        names, serialize = rng.choice(versions)
        row = {name: rng.choice(fields[name][1]) for name in names if rng.random() < 0.9}
        row |= {"undeclared": undeclared()} if rng.random() < 0.1 else {}
        text = json.dumps(row, default=lambda each: str(each).replace(" ", "T"))
        return serialize(json.loads(text), SerializationContext(topic, "value")), row

    return make


def _logical(base: str, name: str, **more: int) -> Row:
    return {"type": base, "logicalType": name, **more}


def _record(name: str, **fields: Any) -> Row:
    return {"type": "record", "name": name, "fields": [{"name": key, "type": each} for key, each in fields.items()]}


AVRO: dict[str, list[tuple[Any, list[Any]]]] = {
    "id": [("int", INTS), ("long", LONGS)],
    "weight": [("float", [0.5, -1.25]), ("double", [*FLOATS, float("nan"), float("-inf")])],
    "changed": [("long", LONGS), ("double", FLOATS), ("string", TEXTS)],
    "data": [("bytes", BYTES), ({"type": "fixed", "name": "Two", "size": 2}, [b"\xff\0"])],
    "state": [({"type": "enum", "name": "State", "symbols": ["NEW", "PAID"]}, ["NEW", "PAID"]), ("string", TEXTS)],
    "price": [
        (_logical("bytes", "decimal", precision=10, scale=2), DECIMALS),
        (_logical("bytes", "decimal", precision=30, scale=6), [*DECIMALS, Decimal("1" * 24 + ".000001")]),
    ],
    "at": [(_logical("long", f"timestamp-{unit}"), INSTANTS) for unit in ("millis", "micros")],
    "local": [(_logical("long", "local-timestamp-micros"), [datetime(2026, 3, 29, 2, 30, 0, 1)])],
    "day": [(_logical("int", "date"), [date.min, date(2026, 12, 24), date.max])],
    "clock": [(_logical("long", "time-micros"), [time.min, time.max])],
    "uuid": [(_logical("string", "uuid"), [UUID(int=1), UUID(int=2**127)])],
    "either": [(["null", "long", "string"], [None, 2**62 + 1, "1"])],
    "counts": [({"type": "map", "values": ["null", "long"]}, [{}, {"a": None, "A": 2**63 - 1}])],
    "lines": [
        ({"type": "array", "items": _record("Line", n="int")}, [[], [{"n": 1}, {"n": 2}]]),
        ({"type": "array", "items": _record("Line", n="long", sku="string")}, [[{"n": 2**40, "sku": "x"}]]),
    ],
    "tree": [(_record("Node", n="long", next=["null", "Node"]), [{"n": 1, "next": {"n": 2**60 + 1, "next": None}}])],
}
"""The types that versions may give a field, each with its values."""


def avro(rng: random.Random, registry: SchemaRegistryClient, topic: str) -> Make:
    versions = []
    for _ in range(3):
        fields = {name: rng.choice(AVRO[name]) for name in rng.sample(list(AVRO), 10)}
        for name, (kind, values) in fields.items():
            if not isinstance(kind, list) and rng.random() < 0.3:
                fields[name] = ["null", kind], [*values, None]
        schema = _record("R", **{name: kind for name, (kind, _) in fields.items()})
        versions.append((fields, AvroSerializer(registry, json.dumps(schema))))

    def make() -> tuple[bytes, Row]:
        fields, serialize = rng.choices(versions, [10, 10, 1])[0]
        row = {name: rng.choice(values) for name, (_, values) in fields.items()}
        return serialize(dict(row), SerializationContext(topic, "value")), row

    return make


PROTO = """syntax = "proto3"; import "google/protobuf/timestamp.proto";
message Line { sint32 n = 1; repeated string tags = 2; }
message R {
  enum State { NEW = 0; PAID = 1; }
  %s id = 1; optional string name = 2; uint64 big = 3; double weight = 4; bytes data = 5; State state = 6;
  google.protobuf.Timestamp at = 7; repeated Line lines = 8; map<int64, string> names = 9;
  oneof choice { bool flag = 10; fixed32 number = 11; } %s
}"""


@cache
def _message_class(id_type: str, more: str) -> Any:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "r.proto").write_text(PROTO % (id_type, more))
        paths = f"-I{directory}", f"-I{Path(grpc_tools.__file__).parent / '_proto'}"
        assert protoc.main(["protoc", *paths, "--include_imports", f"-o{directory}/set", "r.proto"]) == 0
        files = descriptor_pb2.FileDescriptorSet.FromString(Path(directory, "set").read_bytes()).file
    return message_factory.GetMessages(files, descriptor_pool.DescriptorPool())["R"]


def protobuf(rng: random.Random, registry: SchemaRegistryClient, topic: str) -> Make:
    kinds = _message_class("int32", ""), _message_class("int64", "Line first = 12;")
    serializers = [ProtobufSerializer(each, registry) for each in kinds]
    lines = [{"n": -1, "tags": []}, {"n": 0, "tags": ["", "é"]}]
    common: dict[str, list[Any]] = {
        "name": [None, *TEXTS],
        "big": [0, 2**64 - 1],
        "weight": [0.0, *FLOATS, float("inf")],
        "data": BYTES,
        "state": ["NEW", "PAID"],
        "at": [None, *INSTANTS, INSTANTS[2] + timedelta(microseconds=1)],
        "lines": [[], lines],
        "names": [{}, {-(2**63): "a", 0: ""}],
    }

    def make() -> tuple[bytes, Row]:
        is_new = rng.random() < 0.15
        fields = common | ({"id": LONGS, "first": [None, *lines]} if is_new else {"id": INTS})
        row = {name: rng.choice(values) for name, values in fields.items()}
        row |= rng.choice([{}, {"flag": False}, {"number": 2**32 - 1}])
        return serializers[is_new](kinds[is_new](**row), SerializationContext(topic, "value")), row

    return make


FORMATS = {each.__name__: each for each in (plain_json, json_schema, avro, protobuf)}
UNDECODABLE = [b"", b"{", b'{"a":1}{"a":2}', b"[1]", b"\xff\xfe\xfd", b"\0\0\0\xff\xff{}", b'{"a":1}\n{"a":2}']


class _Abort(Exception):
    pass


def send_history(
    client: sync.Client, registry: SchemaRegistryClient, topic: str, form: str, seed: int
) -> dict[tuple[int, int], Sent]:
    """Create a topic, and return its committed records by partition and offset. Each key stays in one partition."""
    rng = random.Random(seed)
    client.admin.create_topic(topic, partitions=PARTITIONS)
    registry.set_compatibility(f"{topic}-value", "NONE")
    make, odd_share = FORMATS[form](rng, registry, topic), rng.choice([0, 0.05, 0.1])

    def send_some(sender: Any, count: int) -> dict[tuple[int, int], Sent]:
        futures = []
        for _ in range(count):
            number, (data, fields), chance = rng.randrange(30), make(), rng.random()
            key = None if number < 2 else f"k{number}"
            value, sent = (None, Sent(key, None)) if chance > 0.9 else (data, Sent(key, fields))
            if chance < odd_share:
                value, sent = rng.choice(UNDECODABLE), Sent(key, {}, True)
            futures.append((sender.send_nowait(topic, value, key and key.encode(), None, number % PARTITIONS), sent))
        return {(future.result().partition, future.result().offset): sent for future, sent in futures}

    history = {}
    with client.producer() as producer:
        for step in rng.sample(["plain", "plain", "commit", "abort", "abort"], 5):
            if step == "plain":
                history |= send_some(producer, 30)
                continue
            with suppress(_Abort), client.transaction(topic) as transaction:
                records = send_some(transaction, 15)
                if step == "abort":
                    raise _Abort
                history |= records
    wait_for_markers(client, topic)  # until its marker is written, an aborted transaction hides the records after it
    return history
