"""The rows of one PostgreSQL table as the records of many serializers, and the comparison of copies with that table."""

import json
import struct
from base64 import b64decode, b64encode
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import IntegerSerializer, SerializationContext, StringSerializer

from ottla.client.schemas.codec import KnownSchema
from ottla.client.schemas.protobuf_json import message_class
from ottla.schemas.model import SchemaText
from ottla.schemas.protobuf.protoc import compiled

FIRST = 20_000_000
"""The first key. As eight bytes, it begins like the schema id 1."""


def logical(kind, name, **more):
    return {"type": kind, "logicalType": name, **more}


def text(form):
    return {"type": "string", "format": form}


# name: (the types in PostgreSQL, Avro, Protobuf and JSON Schema, two values). None: the format has no such type.
COLUMNS = {
    "flag": ("boolean", "boolean", "optional bool", {"type": "boolean"}, ["t", "f"]),
    "big": ("bigint", "long", "optional int64", {"type": "integer"}, ["9007199254740993", "-1"]),
    "ratio": ("real", "float", "optional float", None, ["1.1", "-3"]),
    "measure": ("float8", "double", "optional double", {"type": "number"}, ["0.1", "-2.5e-30"]),
    "amount": (
        "numeric(10,2)",
        logical("bytes", "decimal", precision=10, scale=2),
        "google.type.Decimal",
        text("decimal"),
        ["12.30", "-99999999.99"],
    ),
    "whole": ("numeric(10,0)", logical("bytes", "decimal", precision=10), None, None, ["1234", "-2658824"]),
    "free": ("numeric", None, None, None, ["1234", "-0.000001"]),
    "other_free": ("numeric", None, None, None, ["0.5", "7"]),  # Avro refers to its type by name
    "note": ("text", "string", "optional string", {"type": "string"}, ['a "b" \\ \n ü', "1234"]),
    "data": ("bytea", "bytes", "optional bytes", {"type": "string", "contentEncoding": "base64"}, ["\\x00ff", "\\x41"]),
    "day": ("date", logical("int", "date"), "google.type.Date", text("date"), ["2024-02-29", "1969-12-31"]),
    "clock": ("time", logical("long", "time-micros"), "google.type.TimeOfDay", None, ["12:34:56.789012", "00:00:01"]),
    "millis": ("timestamp(3)", logical("long", "local-timestamp-millis"), None, None, ["2024-02-29 12:34:56.789"] * 2),
    "micros": (
        "timestamp",
        logical("long", "local-timestamp-micros"),
        None,
        text("date-time"),
        ["2024-02-29 12:34:56.789012", "1969-12-31 23:59:59"],
    ),
    "zoned": (
        "timestamptz",
        logical("long", "timestamp-micros"),
        "google.protobuf.Timestamp",
        text("date-time"),
        ["2024-02-29 12:34:56.78+02", "1970-01-01 00:00Z"],
    ),
    "uid": ("uuid", logical("string", "uuid"), None, text("uuid"), ["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"] * 2),
    "doc": ("jsonb", None, None, None, ['{"a": [1, "b"]}', "[true]"]),
    "days": ("date[]", {"type": "array", "items": logical("int", "date")}, None, None, ["{2024-02-29}", "{}"]),
    "blobs": ("bytea[]", None, None, None, ['{"\\\\x00ff"}', "{}"]),
}
TABLE = f"(id bigint PRIMARY KEY, {', '.join(f'{name} {column[0]}' for name, column in COLUMNS.items())})"
SERIALIZED = {"avro": 1, "protobuf": 2, "json_schema": 3}
KEYS = {
    "avro": lambda number: struct.pack(">q", number),  # Kafka's LongSerializer
    "protobuf": IntegerSerializer(),
    "json_schema": lambda number: StringSerializer()(str(number)),
}


def insert_rows(database):
    """Insert two rows with values, one with only nulls, and one that is to be deleted."""
    for number, index in enumerate((0, 1, None, 0)):
        row = [None if index is None else column[4][index] for column in COLUMNS.values()]
        database.execute(f"INSERT INTO things VALUES (%s{', %s' * len(row)})", [FIRST + number, *row])


def types_in(form):
    """Return the type of each column that a format of SERIALIZED can have."""
    return {name: column[SERIALIZED[form]] for name, column in COLUMNS.items() if column[SERIALIZED[form]]}


def serializer(form, registry):
    """Return a function that serializes a row of psycopg for a topic, with confluent-kafka's serializer of ``form``."""
    kinds = types_in(form)
    if form == "avro":
        fields = [{"name": name, "type": ["null", kind]} for name, kind in ({"id": "long"} | kinds).items()]
        serialize, convert = (
            AvroSerializer(registry, json.dumps({"type": "record", "name": "T", "fields": fields})),
            dict,
        )
    elif form == "json_schema":
        fields = {name: {"oneOf": [{"type": "null"}, kind]} for name, kind in kinds.items()}
        schema = {"title": "T", "type": "object", "properties": {"id": {"type": "integer"}} | fields}
        serialize = JSONSerializer(json.dumps(schema), registry)

        def convert(row):
            return json.loads(json.dumps(row, default=_json_text))
    else:
        kind = _message_class(kinds)
        serialize = ProtobufSerializer(kind, registry)

        def convert(row):
            return kind(**{name: _protobuf_value(value) for name, value in row.items()})

    return lambda topic, row: serialize(
        convert({name: row[name] for name in ("id", *kinds)}), SerializationContext(topic, "value")
    )


def _json_text(value):
    return b64encode(value).decode() if isinstance(value, bytes) else getattr(value, "isoformat", value.__str__)()


def _message_class(kinds):
    files = ("protobuf/timestamp", "type/date", "type/timeofday", "type/decimal")
    imports = "".join(f'import "google/{name}.proto"; ' for name in files)
    fields = "".join(f"{kind} {name} = {number}; " for number, (name, kind) in enumerate(kinds.items(), 2))
    *others, own = compiled(SchemaText(f'syntax = "proto3"; {imports} message T {{ int64 id = 1; {fields} }}')).file
    texts = [(file.name, b64encode(file.SerializeToString()).decode()) for file in (*others, own)]
    return message_class(KnownSchema("PROTOBUF", texts[-1][1], tuple(texts[:-1])), (0,))


def _protobuf_value(value):
    if isinstance(value, Decimal):
        return {"value": str(value)}
    if type(value) is date:
        return {"year": value.year, "month": value.month, "day": value.day}
    if isinstance(value, time):
        return {
            "hours": value.hour,
            "minutes": value.minute,
            "seconds": value.second,
            "nanos": value.microsecond * 1000,
        }
    return value


# --- Confluent's converters, which Maven Central lacks ----------------------------------------------------------------

_AVRO = {"int16": "int", "int32": "int", "int64": "long"}
DECIMAL = "org.apache.kafka.connect.data.Decimal"


def avro_schema(schema, defined):
    """Return the Avro schema for a Connect schema. As in the converter, only ``connect.name`` has Debezium's types."""
    name, found = schema.get("name"), {"type": _AVRO.get(schema["type"], schema["type"])}
    if schema["type"] == "struct":
        if name in defined:
            return ["null", name] if schema["optional"] else name
        defined.add(name)
        fields = [{"name": field["field"], "type": avro_schema(field, defined)} for field in schema["fields"]]
        found = {"type": "record", "name": name, "fields": fields}
    elif schema["type"] == "array":
        found["items"] = avro_schema(schema["items"], defined)
    elif name == DECIMAL:
        size = {
            "precision": schema["parameters"].get("connect.decimal.precision", 64),
            "scale": schema["parameters"]["scale"],
        }
        found |= {"logicalType": "decimal"} | {key: int(number) for key, number in size.items()}
    found |= {f"connect.{key}": schema[key] for key in ("name", "version", "parameters") if key in schema}
    found = found["type"] if len(found) == 1 else found
    return ["null", found] if schema.get("optional") else found


def _avro_value(schema, value):
    if value is None:
        return None
    if schema["type"] == "struct":
        return {field["field"]: _avro_value(field, value[field["field"]]) for field in schema["fields"]}
    if schema["type"] == "array":
        return [_avro_value(schema["items"], item) for item in value]
    if schema.get("name") == DECIMAL:
        return Decimal(int.from_bytes(b64decode(value), signed=True)).scaleb(-int(schema["parameters"]["scale"]))
    return b64decode(value) if schema["type"] == "bytes" else value


def in_avro(registry, topic, part, data):
    """Return a key or value of JsonConverter as the AvroConverter writes it."""
    if data is None:
        return None
    wrapped = json.loads(data)
    schema = wrapped["schema"] | {"optional": False}
    serialize = AvroSerializer(registry, json.dumps(avro_schema(schema, set())))
    return serialize(_avro_value(schema, wrapped["payload"]), SerializationContext(topic, part))


def _json_schema(schema):
    kind = schema["type"]
    found = {"type": "object" if kind == "struct" else kind}
    if kind == "struct":
        fields = enumerate(schema["fields"])
        found["properties"] = {it["field"]: _json_schema(it) | {"connect.index": index} for index, it in fields}
    elif kind == "array":
        found["items"] = _json_schema(schema["items"])
    elif kind.startswith("int") or kind == "bytes":
        found = {"type": "string" if kind == "bytes" else "integer", "connect.type": kind}
    elif kind in ("float", "double"):
        found = {"type": "number", "connect.type": "float32" if kind == "float" else "float64"}
    found |= {
        name: schema[key] for key, name in (("name", "title"), ("parameters", "connect.parameters")) if key in schema
    }
    return {"oneOf": [{"type": "null"}, found]} if schema.get("optional") else found


def in_json_schema(registry, topic, part, data):
    """Return a key or value of JsonConverter as the JsonSchemaConverter writes it."""
    if data is None:
        return None
    wrapped = json.loads(data)
    serialize = JSONSerializer(json.dumps(_json_schema(wrapped["schema"] | {"optional": False})), registry)
    return serialize(wrapped["payload"], SerializationContext(topic, part))


# --- the judge --------------------------------------------------------------------------------------------------------

_PARSERS = {date: date.fromisoformat, time: time.fromisoformat, datetime: datetime.fromisoformat, UUID: UUID}


def is_exact(wanted, found, *, is_typed):
    """Return whether a cell has the source's value. Unless it ``is_typed``, a time may be text in ISO 8601."""
    if wanted is None or found is None:
        return wanted is found
    if isinstance(wanted, list | dict) and isinstance(found, str):  # JSON text, or an array of PostgreSQL as text
        is_array = found[:1] == "{" and isinstance(wanted, list)
        found = (
            [it.strip('"').replace("\\\\", "\\") for it in found[1:-1].split(",") if it]
            if is_array
            else json.loads(found)
        )
    if isinstance(wanted, list):
        return len(wanted) == len(found) and all(map(lambda *both: is_exact(*both, is_typed=False), wanted, found))
    if isinstance(found, str) and type(wanted) in _PARSERS and (isinstance(wanted, UUID) or not is_typed):
        found = _PARSERS[type(wanted)](found)
    if isinstance(found, str) and isinstance(wanted, bytes) and not is_typed:
        found = bytes.fromhex(found[2:]) if found.startswith("\\x") else b64decode(found)
    if isinstance(found, timedelta) and isinstance(wanted, time):  # MySQL's TIME has the same name in a schema
        found = (datetime.min.replace(tzinfo=UTC) + found).time()
    if isinstance(wanted, Decimal) and isinstance(found, float | str) and not is_typed:
        found = Decimal(str(found))
    if isinstance(wanted, float) and isinstance(found, Decimal):  # a number of JSON Schema has any size
        wanted = Decimal(repr(wanted))
    if (
        isinstance(wanted, float)
        and isinstance(found, float)
        and struct.unpack("f", struct.pack("f", wanted)) == (found,)
    ):
        return True  # a column of 32 bits
    return bool(wanted == found)
