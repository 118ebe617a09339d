"""The sinks for databases write records in Avro, Protobuf and Debezium's envelope without a loss."""

import json
import math
from base64 import b64decode, b64encode
from io import BytesIO

import fastavro
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from ottla.client.capture.table_headers import PLACEHOLDER
from ottla.client.spi.schemas import KnownSchema, as_json
from ottla.connect import Record
from ottla.connect.model import Bad, Batch, DestinationError
from tests.client.time_limit import limited
from tests.connect.connectors.tables.copies import copy, lite, person, pg, record  # noqa: F401

# ruff: noqa: F811


class Schema:
    """A registry with one schema."""

    def __init__(self, kind, text):
        self.kind, self.text, self.others = kind, text, ()

    def schema(self, schema_id):
        return KnownSchema(self.kind, self.text)

    def key_schema(self, topic, schema_id):
        return self.schema(schema_id)

    async def read(self, key, content, form="rows"):
        """Return a record as a sink gets it."""
        batch = Batch([Record("t", content and b"\0\0\0\0\1" + content, key, (), 1, partition=0, offset=0)])
        return next(iter(Batch.of([as_json(batch.columns[0], self, form)])))


def protobuf():
    file = FileDescriptorProto(name="thing.proto", syntax="proto3")
    message = file.message_type.add(name="Thing")
    for number, (name, kind) in enumerate({"id": 3, "stock": 5, "data": 12, "extra": 8, "day": 9}.items(), 1):
        message.field.add(name=name, number=number, type=kind, label=1)
    message.field.add(name="note", number=6, type=9, label=1, proto3_optional=True, oneof_index=0)
    message.oneof_decl.add(name="_note")
    return Schema("PROTOBUF", b64encode(file.SerializeToString()).decode())


@limited
async def test_protobuf_writes_zero_values_and_clears_fields(copy):
    blob, schema = "blob" if copy.is_sqlite else "bytea", protobuf()
    await copy.sql(f"CREATE TABLE things (id integer PRIMARY KEY, stock int, data {blob}, note text, day date)")
    await copy.write(await schema.read(b"1", b"\0\x08\x01\x10\x05\x1a\x01\xff\x32\x01n"))
    assert await copy.rows("id, stock, data, note") == [(1, 5, b"\xff", "n")]
    await copy.write(await schema.read(b"1", b"\0\x08\x01"), await schema.read(b"0", b"\0"))
    assert await copy.rows("id, stock, data, note") == [(0, 0, b"", None), (1, 0, b"", None)]
    with pytest.raises(DestinationError, match="has no column extra"):
        await copy.write(await schema.read(b"1", b"\0\x08\x01\x20\x01"))
    other = await schema.read(b"1", b"\0\x08\x01", form="shown")
    assert (other.value, other.headers) == (b'{"id": "1"}', ())


@limited
async def test_an_event_in_protobuf_sets_a_column_to_zero(copy):
    file = FileDescriptorProto.FromString(b64decode(protobuf().text))
    event = file.message_type.add(name="Event")
    event.field.add(name="op", number=1, type=9, label=1)
    event.field.add(name="after", number=2, type=11, type_name=".Thing", label=1)
    schema = Schema("PROTOBUF", b64encode(file.SerializeToString()).decode())
    key = json.dumps({"schema": {"type": "struct", "fields": [{"field": "id", "type": "int64"}]}, "payload": {"id": 1}})
    for thing, row in ((b"\x08\x01\x10\x05\x1a\x01\xff", (1, 5, b"\xff")), (b"\x08\x01", (1, 0, b""))):
        content = b"\x02\x02\x0a\x01u\x12%c%b" % (len(thing), thing)
        await copy.write(await schema.read(key.encode(), content, "events"), format="debezium", create=True)
        assert await copy.rows("id, stock, data") == [row]


@limited
async def test_unset_fields_leave_generated_keys_and_required_defaults(copy):
    key, schema = "integer" if copy.is_sqlite else "serial", protobuf()
    await copy.sql(f"CREATE TABLE things (id {key} PRIMARY KEY, stock int, note text NOT NULL DEFAULT 'none')")
    await copy.write(await schema.read(None, b"\0"), await schema.read(None, b"\0"))
    assert await copy.rows("id > 0, stock, note") == [(True, 0, "none")] * 2


@limited
async def test_avro_keeps_bytes_and_numbers_that_are_not_finite(copy):
    types = {"id": "long", "data": "bytes", "coded": "bytes", "x": "double"}
    schema = {"type": "record", "name": "Thing", "fields": [{"name": a, "type": b} for a, b in types.items()]}
    fastavro.schemaless_writer(out := BytesIO(), schema, {"id": 1, "data": b"\xff", "coded": b"\xff", "x": -math.inf})
    blob = "blob" if copy.is_sqlite else "bytea"
    await copy.sql(f"CREATE TABLE things (id int PRIMARY KEY, data {blob}, coded text, x float8)")
    await copy.write(await Schema("AVRO", json.dumps(schema)).read(b"1", out.getvalue()))
    assert await copy.rows() == [(1, b"\xff", "/w==", -math.inf)]


@limited
async def test_sqlite_rounds_no_text(lite):
    await lite.sql("CREATE TABLE things (id int PRIMARY KEY, price numeric)")
    await lite.write(record(1, {"id": "1", "price": "1.50"}), record(2, {"id": 2, "price": "0123456789012345678"}))
    with pytest.raises(DestinationError, match=r"(?i)things\.price is of the type numeric, which rounds"):
        await lite.write(record(1, {"id": 1, "price": "123456789012345678.90"}))


@limited
async def test_a_placeholder_without_a_row_is_a_bad_record(copy):
    def event(op, number, name):
        return record({"id": number}, {"op": op, "after": {"id": number, "name": name}})

    await copy.sql("CREATE TABLE things (id int PRIMARY KEY, name text)")
    await copy.write(event("c", 1, "a"), format="debezium")
    await copy.write(event("u", 1, PLACEHOLDER), format="debezium")
    with pytest.raises(Bad, match="it lacks name"):
        await copy.write(event("c", 2, PLACEHOLDER), format="debezium")
    assert await copy.rows() == [(1, "a")]


@limited
async def test_a_table_is_created_with_the_types_of_an_embedded_schema(copy):
    fields = [{"field": a, "type": b} for a, b in {"id": "int32", "data": "bytes", "x": "double"}.items()]
    schema = {"type": "struct", "fields": [{"type": "struct", "field": "after", "fields": fields}]}
    value = {"schema": schema, "payload": {"op": "c", "after": {"id": 1, "data": "/w==", "x": None}}}
    key = {"schema": {"type": "struct", "fields": fields[:1]}, "payload": {"id": 1}}
    await copy.write(record(key, value), format="debezium", create=True)
    assert await copy.rows() == [(1, b"\xff", None)]


@pytest.mark.real_system
@pytest.mark.parametrize("action", ["CASCADE", "SET NULL", "SET DEFAULT"])
@limited
async def test_a_new_generation_does_not_cascade(pg, action):
    await pg.write(person(1, "a"), person(2, "b"), person(3, "c"), create=True)
    await pg.sql(f"CREATE TABLE children (parent int REFERENCES things ON DELETE {action})")
    await pg.sql(f"ALTER TABLE things ADD boss int REFERENCES things ON DELETE {action}")
    await pg.sql("INSERT INTO children VALUES (1), (2); UPDATE things SET boss = id")
    await pg.write(person(4, "d", generation=1))
    await pg.write(person(1, "new", generation=1))
    assert await pg.rows(table="children") == [(1,), (2,)]
    assert await pg.rows("id, name") == [(1, "new"), (2, "b"), (4, "d")]
    await pg.sql("DELETE FROM children")
    await pg.write(person(4, "d", generation=1))
    assert await pg.rows("id, name") == [(1, "new"), (4, "d")]


@limited
async def test_a_tombstone_with_an_avro_string_as_key_deletes_its_row(copy):
    await copy.sql("""CREATE TABLE things (id text PRIMARY KEY); INSERT INTO things VALUES ('a'), ('"a"')""")
    await copy.write(await Schema("AVRO", '"string"').read(b"\0\0\0\0\1\2a", None))
    assert await copy.rows() == [('"a"',)]
