"""Sinks and tables get the values and types of Kafka Connect's records, and know which keys have a schema."""

import json
import struct
import subprocess
import sys
from datetime import date, datetime
from decimal import Decimal
from io import BytesIO

import fastavro
import pyarrow.parquet
import pytest

import ottla.client as ottla
from ottla.client.administration.schemas import ask_registry
from ottla.client.capture.table_headers import PLACEHOLDER
from ottla.client.schemas.labelled import Labelled
from ottla.client.schemas.readable import Readable
from ottla.client.schemas.topic_formats import TopicFormats
from ottla.client.spi.schemas import SchemaCache
from ottla.connect import DestinationError
from ottla.connect.configuration import check_connector
from ottla.connect.connectors.dlt import DltSink
from ottla.connect.connectors.singer import SingerTarget
from ottla.connect.connectors.sqlite import SqliteSink
from ottla.connect.connectors.tables.records import runs_of
from ottla.connect.model import Batch, Columns
from ottla.connect.typed_sink import BadRecords, decoded
from ottla.protocol.schemas import prefix_of
from tests.client.time_limit import limited
from tests.connect.tasks.harness import client, drain, name, send, servers

__all__ = ["client", "name", "servers"]  # fixtures

DAY = {"type": "int", "connect.name": "io.debezium.time.Date"}
AT = {"type": "long", "connect.name": "io.debezium.time.Timestamp"}
AMOUNT = {"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2}
ROW = {"day": 19782, "at": 1709210096000, "amount": Decimal("12.30")}


async def avro(client, subject, **fields):
    """Register a schema, and return the function that encodes its values."""
    schema = {
        "type": "record",
        "name": "R",
        "doc": subject,
        "fields": [{"name": a, "type": b} for a, b in fields.items()],
    }
    found = await ask_registry(
        client.cluster, "POST", "subjects", subject, "versions", body={"schema": json.dumps(schema)}
    )

    def encode(**value):
        fastavro.schemaless_writer(out := BytesIO(), schema, value)
        return prefix_of(found["id"]) + out.getvalue()

    return encode


async def for_rows(client, topic, key, value):
    """Return the key, the value and the headers that a database sink gets."""
    (records,) = await decoded(
        [Columns(topic, 0, [0], [0], [key], [value], [()])], SchemaCache(client.cluster), SqliteSink()
    )
    return records.keys[0], records.values[0], {name: text and json.loads(text) for name, text in records.headers[0]}


@pytest.mark.parametrize(("subject", "is_decoded"), [("{}-key", True), ("{}.Key", True), ("other-{}-key", False)])
@limited
async def test_a_key_has_no_schema_of_another_topic(client, name, subject, is_decoded):
    key = (await avro(client, subject.format(name), id="int"))(id=20_000)
    assert struct.unpack(">q", key)[0] > 1 << 24, "it is also a key of LongSerializer"
    wanted = b'{"id":20000}' if is_decoded else key
    assert (await for_rows(client, name, key, None))[0] == wanted
    await client.admin.create_topic(name, partitions=1)
    await send(client, name, b"{}", key=key)
    assert (await client.table(name).to_arrow())["_key"].to_pylist() == [{"id": 20_000} if is_decoded else key]
    for codec in (Readable(), Labelled(TopicFormats(client))):
        async with client.consumer(name, key=codec) as consumer:
            assert (await anext(consumer)).key == wanted


@limited
async def test_a_sink_gets_no_record_while_the_registry_does_not_answer(client, name, monkeypatch):
    value = (await avro(client, f"{name}-value", day=DAY))(day=0)

    async def unavailable(*_, **__):
        raise ottla.OttlaError("it has no leader.", code="OTTLA-TIMEOUT", retriable=True)

    with monkeypatch.context() as patch:
        patch.setattr("ottla.client.schemas.codec.ask_registry", unavailable)
        with pytest.raises(DestinationError, match="cannot be fetched: it has no leader"):
            await for_rows(client, name, None, value)
    assert await for_rows(client, name, None, value) == (
        None,
        b'{"day":"1970-01-01"}',
        {"ottla.types": {"day": "date"}},
    )


@pytest.mark.parametrize(
    ("kind", "number", "text"),
    [
        (DAY, -719_162, "0001-01-01"),
        (DAY, -735_160, "0044-03-15 BC"),
        (DAY, 2146033979, "infinity"),
        (AT, -1, "1969-12-31T23:59:59.999000"),
        (AT, -9223372036832400000, "-infinity"),
        (AT | {"connect.name": "io.debezium.time.NanoTimestamp"}, 1, "1970-01-01T00:00:00.000000001"),
    ],
)
@limited
async def test_times_at_the_edges_keep_their_values(client, name, kind, number, text):
    value = (await avro(client, f"{name}-value", x=kind))(x=number)
    assert json.loads((await for_rows(client, name, None, value))[1]) == {"x": text}


STRUCT = {"type": "struct", "fields": [{"field": "day", "type": "int32", "name": "org.apache.kafka.connect.data.Date"}]}


@pytest.mark.parametrize(
    ("value", "row", "headers"),
    [
        ({"schema": STRUCT, "payload": None}, None, {}),
        ({"schema": None, "payload": {"n": 1}}, {"n": 1}, {}),
        (
            {"schema": {"type": "struct", "fields": [STRUCT | {"field": "in"}]}, "payload": {"in": {"day": 1}}},
            {"in": {"day": "1970-01-02"}},
            {},
        ),
        (
            {
                "schema": STRUCT | {"fields": [STRUCT["fields"][0] | {"field": it} for it in "ab"]},
                "payload": {"a": [], "b": 1},
            },
            {"a": [], "b": "1970-01-02"},
            {"ottla.types": {"a": "date", "b": "date"}},
        ),
        ({"schema": "v1", "payload": {"n": 1}}, ..., {}),
        ({"schema": STRUCT, "payload": {"day": 1}, "id": 1}, ..., {}),
        ({"id": 1, "text": PLACEHOLDER}, {"id": 1}, {"ottla.unavailable": ["text"]}),
        ({"id": 1, "text": f"not {PLACEHOLDER}"}, ..., {}),
    ],
)
@limited
async def test_json_is_unwrapped_only_if_it_is_that_of_kafka_connect(client, name, value, row, headers):
    _, found, described = await for_rows(client, name, None, json.dumps(value).encode())
    assert (found and json.loads(found), described) == (value if row is ... else row, headers)


@limited
async def test_a_tombstone_does_not_interrupt_a_run_of_rows(client, name):
    row = (await avro(client, f"{name}-value", day=DAY))(day=0)
    given = Columns(name, 0, [0, 1, 2], [0] * 3, [b"1"] * 3, [row, None, row], [()] * 3)
    (records,) = await decoded([given], SchemaCache(client.cluster), SqliteSink())
    assert [len(run.records.offsets) for run in runs_of(records)] == [3]


@pytest.mark.parametrize("sink", [DltSink, SingerTarget])
@limited
async def test_dlt_and_singer_get_dates_and_refuse_a_placeholder(client, name, sink):
    encode = await avro(client, f"{name}-value", day=DAY, note="string")
    given = Columns(
        name, 0, [0, 1], [0, 0], [None] * 2, [encode(day=1, note=it) for it in ("a", PLACEHOLDER)], [()] * 2
    )
    whole, partial = Batch.of(await decoded([given], SchemaCache(client.cluster), sink()))
    assert json.loads([*sink().describe(Batch([whole]))][-1])["record"] == {"day": "1970-01-02", "note": "a"}
    with pytest.raises(BadRecords, match="lacks the unchanged columns"):
        list(sink().describe(Batch([partial])))


@pytest.mark.slow
@limited
async def test_fields_that_a_transform_leaves_alone_keep_their_types(client, name, tmp_path):
    await client.admin.create_topic(name, partitions=1)
    await send(client, name, (await avro(client, f"{name}-value", day=DAY, at=AT, amount=AMOUNT))(**ROW))
    settings = {"use": "files-sink", "topics": [name], "directory": str(tmp_path), "format": "parquet", "every_s": 0.05}
    settings |= {"transforms": "add", "transforms.add.type": "InsertField$Value"}
    settings |= {"transforms.add.static.field": "more", "transforms.add.static.value": "x"}
    await drain(client, check_connector(name, settings))
    (file,) = tmp_path.rglob("*.parquet")
    assert pyarrow.parquet.read_table(file, columns=[*ROW, "more"]).to_pylist() == [
        {"day": date(2024, 2, 29), "at": datetime(2024, 2, 29, 12, 34, 56), "amount": Decimal("12.30"), "more": "x"}
    ]


@pytest.mark.real_executable
def test_the_decoder_does_not_need_pyarrow():
    modules = ", ".join(f"ottla.client.tables.{it}_format" for it in ("avro", "protobuf", "json_schema"))
    subprocess.run(
        [sys.executable, "-c", f"import sys; sys.modules['pyarrow'] = None; import ottla.connect, {modules}"],
        check=True,
    )
