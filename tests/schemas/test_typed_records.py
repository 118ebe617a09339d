"""Records whose classes are their schemas, with the SDK and with confluent-kafka's serializers, against three nodes."""

import asyncio
import base64
import json
import subprocess
import sys
import urllib.request
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from uuid import UUID

import msgspec
import pytest
from confluent_kafka.schema_registry import Schema
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.api.log_pb2 import LogDescriptor
from google.longrunning.operations_proto_pb2 import Operation
from pydantic import BaseModel

import ottla.client as ottla
from ottla.client import sync
from tests.helpers.polling import until
from tests.released.releases import TYPED_RECORDS
from tests.released.typed_records import CAMEL, ByName, Camel, Required
from tests.schemas.record_classes import Address, Everything, Order, Size

pytestmark = pytest.mark.slow

ALL = Everything(
    number=2**53 + 1,
    share=0.1,
    sure=True,
    data=b"\0\xff",
    at=datetime(2026, 12, 24, 12, 0, 0, 123456, tzinfo=UTC),
    on=date(1969, 7, 21),
    who=UUID(int=7),
    price=Decimal("19.90"),
    size=Size.LARGE,
    home=Address("Hauptstraße 1", date(2020, 2, 29)),
    work=None,
    tags=["a", ""],
    counts={"é": 1},
)


async def values_of(client, topic, count, value):
    async with client.consumer(topic, value=value) as consumer:
        return [record.value async for _, record in _numbered(consumer, count)]


async def _numbered(consumer, count):
    for number in range(count):
        yield number, await anext(consumer)


async def test_all_types_of_fields_come_back(servers, registry):
    async with ottla.connect(list(servers)) as client:
        async with client.producer(value=ottla.Avro(Everything)) as producer:
            await producer.send("t-all", ALL)
        assert await values_of(client, "t-all", 1, ottla.Avro(Everything)) == [ALL]
        (plain,) = await values_of(client, "t-all", 1, ottla.Avro())
        assert (plain["price"], plain["size"], plain["home"]["street"]) == (ALL.price, "L", "Hauptstraße 1")
        (raw,) = await values_of(client, "t-all", 1, bytes)
    read = AvroDeserializer(registry)(raw, SerializationContext("t-all", MessageField.VALUE))
    assert (read["number"], read["at"], read["who"]) == (ALL.number, ALL.at, ALL.who)


async def test_old_and_new_programs_continue_side_by_side(servers):
    @dataclass
    class Wider(Order):
        price: float = 0.5

    wider = ottla.Avro(Wider, name="Order")
    async with ottla.connect(list(servers)) as client:
        await client.admin.create_topic("t-orders", partitions=1)
        async with client.producer(value=ottla.Avro(Order)) as old, client.producer(value=wider) as new:
            futures = [old.send_nowait("t-orders", Order(number, "tea")) for number in range(100)]
            assert [(await each).offset for each in futures][:2] == [0, 1], "records keep their order while they wait"
            await new.send("t-orders", Wider(100, "rice", "white", 2.0))
            await old.send_columns("t-orders", [Order(101, "milk"), Order(102, "eggs")])
        found = await values_of(client, "t-orders", 103, wider)
        assert (found[0], found[100]) == (Wider(0, "tea", None, 0.5), Wider(100, "rice", "white", 2.0))
        assert [each.number for each in await values_of(client, "t-orders", 103, ottla.Avro(Order))] == list(range(103))


async def test_a_change_that_breaks_readers_is_refused_before_anything_is_sent(servers):
    @dataclass
    class Text:
        number: str
        price: float

    async with ottla.connect(list(servers)) as client:
        async with client.producer(value=ottla.Avro(Order)) as producer:
            await producer.send("strict", Order(1, "tea"))
        async with client.producer(value=ottla.Avro(Text, name="Order")) as producer:
            with pytest.raises(ottla.SchemaIncompatible, match=r"Order\.price is new and has no default") as refused:
                await producer.send("strict", Text("1", 2.0))
            assert "Order.number was long and is string now" in str(refused.value)
            with pytest.raises(ottla.UnencodableRecord, match="not of type Text"):
                producer.send_nowait("strict", Order(1, "tea"))
        async with client.producer(value=ottla.Avro(Order, register=False)) as producer:
            with pytest.raises(ottla.SchemaNotFound):
                await producer.send("never-seen", Order(1, "tea"))
        assert len((await client.admin.describe_topic("strict")).partitions) > 0
        assert await values_of(client, "strict", 1, ottla.Avro(Order)) == [Order(1, "tea")]
        ends = [each.end_offset for each in (await client.admin.describe_topic("strict")).partitions]
        assert sum(ends) == 1


async def test_dictionaries_follow_the_newest_schema(servers, registry):
    schema = '{"type": "record", "name": "Price", "fields": [{"name": "cents", "type": "long"}]}'
    written = AvroSerializer(registry, schema)({"cents": 5}, SerializationContext("t-prices", MessageField.VALUE))
    async with ottla.connect(list(servers)) as client:
        await client.admin.create_topic("t-prices", partitions=1)
        async with client.producer() as producer:
            await producer.send("t-prices", written)
        async with client.producer(value=ottla.Avro()) as producer:
            await producer.send("t-prices", {"cents": 7})
            with pytest.raises(ottla.UnencodableRecord):
                await producer.send("t-prices", {"euros": 7})
        assert await values_of(client, "t-prices", 2, ottla.Avro()) == [{"cents": 5}, {"cents": 7}]
        async with client.producer(value=ottla.Avro()) as producer:
            reused = {}
            for cents in (8, 9):  # before this producer has the schema
                reused["cents"] = cents
                producer.send_nowait("t-prices", reused)
        assert (await values_of(client, "t-prices", 4, ottla.Avro()))[2:] == [{"cents": 8}, {"cents": 9}]


class Item(msgspec.Struct):
    name: str
    count: int = 1


class Model(BaseModel):
    name: str
    at: datetime | None = None


@pytest.mark.parametrize(
    "value", [Item("cup", 3), Model(name="cup", at=ALL.at)], ids=lambda value: type(value).__name__
)
@pytest.mark.parametrize("kind", [ottla.Avro, ottla.Json], ids=lambda kind: kind.__name__)
async def test_classes_of_other_libraries(servers, kind, value):
    topic = f"{kind.__name__}-{type(value).__name__}"
    async with ottla.connect(list(servers)) as client:
        await client.admin.create_topic(topic, partitions=1)
        async with client.producer(key=str, value=kind(type(value), subject="topic-record")) as producer:
            await producer.send(topic, value, key="k")
            await producer.send(topic, None, key="k")
        assert await values_of(client, topic, 2, kind(type(value))) == [value, None]


async def test_messages_of_protobuf_with_imports(servers, registry):
    message = LogDescriptor(name="log", labels=[{"key": "k"}])
    context = SerializationContext("t-logs", MessageField.VALUE)
    async with ottla.connect(list(servers)) as client:
        async with client.producer(value=ottla.Protobuf(LogDescriptor)) as producer:
            await producer.send("t-logs", message)
        async with client.producer() as producer:
            await producer.send("t-logs", ProtobufSerializer(LogDescriptor, registry)(message, context))
        assert await values_of(client, "t-logs", 2, ottla.Protobuf(LogDescriptor)) == [message, message]
        first, second = await values_of(client, "t-logs", 2, bytes)
    assert first == second, "both found the same schema"
    assert ProtobufDeserializer(LogDescriptor, {"use.deprecated.format": False}, registry)(first, context) == message


async def test_imports_are_registered_only_with_their_schema(servers, registry):
    async def send(register):
        async with client.producer(value=ottla.Protobuf(Operation, register=register)) as producer:
            await producer.send("t-operations", Operation(name="a"))

    async with ottla.connect(list(servers)) as client:
        subjects = registry.get_subjects()
        with pytest.raises(ottla.OttlaError, match=r"google/.*\.proto"):
            await send(register=False)
        assert registry.get_subjects() == subjects
        await send(register=True)
        await send(register=False)
        assert await values_of(client, "t-operations", 2, ottla.Protobuf(Operation)) == [Operation(name="a")] * 2


async def test_records_without_a_schema_are_reported(servers):
    async with ottla.connect(list(servers)) as client:
        await client.admin.create_topic("plain", partitions=1)
        async with client.producer() as producer:
            await producer.send("plain", b'{"number": 1}')
            await producer.send("plain", b"\0\xff\xff\xff\xff1")
        failures = []
        async with client.consumer("plain", value=ottla.Avro(Order), on_error=failures.append) as consumer:
            assert [record async for record in consumer.read_to_end()] == []
    assert "it has no schema id; it looks like plain JSON" in str(failures[0])
    assert "its schema 4294967295 is not in the registry" in str(failures[1])


async def test_workers_of_a_queue_get_objects(servers):
    async with ottla.connect(list(servers)) as client:
        async with client.producer(value=ottla.Avro(Order)) as producer:
            await producer.send("t-jobs", Order(1, "tea"))
        async with (
            client.queue("t-jobs", group="workers", value=ottla.Avro(Order)) as queue,
            await queue.take() as job,
        ):
            assert job.value == Order(1, "tea")


def test_without_asyncio(servers):
    with sync.connect(list(servers)) as client:
        with client.producer(value=ottla.Avro(Order)) as producer:
            producer.send("blocking", Order(1, "tea"))
        with client.consumer("blocking", value=ottla.Avro(Order)) as consumer:
            assert next(iter(consumer)).value == Order(1, "tea")


async def send_one_of_each(servers, topic, *sent):
    async with ottla.connect(list(servers)) as client:
        await client.admin.create_topic(topic, partitions=1)
        for codec, value in sent:
            async with client.producer(value=codec) as producer:
                await producer.send(topic, value)


def test_people_see_json(servers, registry):
    """In HTTP's answers and in the output of `ottla consume`. Bytes that only look like a record with a schema stay."""
    order, log = Order(1, "tea"), LogDescriptor(name="log", labels=[{"key": "k"}])
    asyncio.run(send_one_of_each(servers, "before", (ottla.Avro(Order, subject="record"), order)))
    odd = b"\0" + registry.get_latest_version("Order").schema_id.to_bytes(4, "big") + b"no record"
    sent = [
        (ottla.Avro(Order, subject="record"), order),
        (ottla.Json(Order, subject=lambda topic, what: "json"), order),
        (ottla.Protobuf(LogDescriptor, subject="record"), log),
        (bytes, odd),
        (str, "text"),
    ]
    asyncio.run(send_one_of_each(servers, "shown", *sent))
    url = f"http://{next(iter(servers))}/v1/topics/shown/records"
    document = {"number": 1, "item": "tea", "note": None}
    message = {"name": "log", "labels": [{"key": "k"}]}
    shown = [each["value"] for each in json.loads(urllib.request.urlopen(url).read())]
    kept = shown.pop(3)  # whether it is valid UTF-8 depends on the id, and so on the earlier tests
    assert (base64.b64decode(kept["data"]) if kept["type"] == "BINARY" else kept["data"].encode()) == odd
    assert [each["data"] for each in shown] == [document, document, message, "text"]
    raw = json.loads(urllib.request.urlopen(f"{url}?type=BINARY").read())
    assert {each["value"]["type"] for each in raw} == {"BINARY"}
    command = [sys.executable, "-m", "ottla.cli.main", "consume", "shown", "--servers", ",".join(servers), "-n", "3"]
    lines = subprocess.run(command, capture_output=True, check=True).stdout.splitlines()
    assert [json.loads(line) for line in lines] == [document, document, message]
    assert subprocess.run([*command, "--raw"], capture_output=True, check=True).stdout[0] == 0


VALIDATION = "confluent.value.schema.validation"


async def test_a_topic_refuses_records_without_a_registered_schema(servers, registry):
    async with ottla.connect(list(servers)) as client:
        await client.admin.create_topic("checked", partitions=1, config={VALIDATION: "true", "compression.type": "lz4"})
        async with client.producer(value=ottla.Avro(Order)) as producer:
            for number in range(3):
                await producer.send("checked", Order(number, "tea"), key=b"keys need none")
            await producer.send("checked", None)
            await producer.send("other", Order(1, "tea"))
        elsewhere = registry.get_latest_version("other-value").schema_id
        own = registry.register_schema("t-elsewhere", Schema('"string"', "AVRO"))
        async with client.producer() as producer:
            for value, reason in (
                (b'{"number": 1}', "the value of record 0 in the batch has no schema id"),
                (b"\0\0\0\xff\xff1", "has the schema 65535, which is not one of this topic"),
                (b"\0" + own.to_bytes(4, "big"), f"has the schema {own}, which is not one of this topic"),
            ):
                with pytest.raises(ottla.RequestFailed, match=reason) as refused:
                    await producer.send("checked", value)
                assert refused.value.error == ottla.ErrorCode.INVALID_RECORD
            await producer.send("checked", b"\0" + elsewhere.to_bytes(4, "big"))  # the same schema, and so the same id
            headers = {"__value_schema_id": b"\1" + UUID(registry.get_latest_version("checked-value").guid).bytes}
            await producer.send("checked", b"bare", headers=headers)
            strategy = "io.confluent.kafka.serializers.subject.RecordNameStrategy"
            await client.admin.alter_topic_config("checked", {"confluent.value.subject.name.strategy": strategy})
            await until_accepted(lambda: producer.send("checked", b"\0" + own.to_bytes(4, "big")))


async def until_accepted(send):
    """Send until each node has learnt of the topic's new config."""

    async def attempt():
        try:
            return await send()
        except ottla.RequestFailed as refusal:
            return refusal

    return await until(attempt, accept=lambda result: not isinstance(result, ottla.RequestFailed))


@dataclass
class Odd:
    number: complex


@pytest.mark.parametrize(
    ("make", "why"),
    [
        (lambda: ottla.Avro(Odd), r"Odd\.number is of the type complex"),
        (lambda: ottla.Avro(int), r"ottla\.Avro\(int\) is not possible"),
        (lambda: ottla.Avro(subject="record"), "no class is given"),
        (lambda: ottla.Avro(Order, subject="topics"), "subject is 'topics'"),
        (lambda: ottla.Protobuf(Order), "Give a class of messages"),
    ],
)
def test_what_is_no_schema_is_refused_when_the_codec_is_made(make, why):
    with pytest.raises(ottla.ConfigError, match=why):
        make()


@pytest.mark.parametrize("wrap", [lambda kind: kind, ottla.Json, ottla.Avro], ids=["plain", "json", "avro"])
async def test_aliases_and_unions_as_keys_values_and_jobs(servers, registry, wrap, request):
    topic, events = f"events-{request.node.callspec.id}", [CAMEL, Order(1, "tea")]
    kinds = {"key": wrap(Required), "value": wrap(Camel | Order)}
    sent = [(Required(orderId=7), event) for event in events]
    async with ottla.connect(list(servers)) as client:
        await client.admin.create_topic(topic, partitions=1)
        async with client.producer(**kinds) as producer:
            for key, value in sent:
                await producer.send(topic, value, key=key)
        async with client.consumer(topic, **kinds) as consumer:
            assert [(record.key, record.value) async for record in consumer.read_to_end()] == sent
        async with client.queue(topic, group=topic, **kinds) as queue:
            jobs = aiter(queue)
            taken = sorted([await anext(jobs), await anext(jobs)], key=lambda job: job.offset)  # queues keep no order
            assert [(job.key, job.value) for job in taken] == sent
        raw, _ = await values_of(client, topic, 2, bytes)
    if wrap in (ottla.Json, ottla.Avro):
        judge = AvroDeserializer(registry) if wrap is ottla.Avro else JSONDeserializer(None, None, registry)
        assert judge(raw, SerializationContext(topic, MessageField.VALUE)) == {"id": 1, "discount_cents": 500}


@pytest.mark.parametrize("register", [True, False])
async def test_a_subject_with_the_json_schema_of_0_2_0_keeps_working(servers, registry, register, caplog):
    topic, value = f"former-{register}", ByName(order_id=7)
    registry.register_schema(f"{topic}-value", Schema(TYPED_RECORDS["6f1a666"]["ByName"]["json schema"], "JSON"))
    async with ottla.connect(list(servers)) as client:
        await client.admin.create_topic(topic, partitions=1)
        async with client.producer(value=ottla.Json(ByName, register=register)) as producer:
            await producer.send(topic, value)
        assert await values_of(client, topic, 1, ottla.Json(ByName)) == [value]
    assert "describes what the class reads and not what it writes" in caplog.text
