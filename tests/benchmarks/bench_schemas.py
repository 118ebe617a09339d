"""Measures the schema registry: ``python -m tests.benchmarks.bench_schemas``. Nothing is asserted."""

import asyncio
import json
import random
import statistics
import tempfile
import time
import tracemalloc
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path

import aiohttp
import fastavro
import msgspec
import uvloop

import ottla.client as ottla
from ottla.broker.coordinator.schemas.records import (
    RegistryRecord,
    SchemaVersion,
    decode_record,
    digest,
    encode_key,
    encode_value,
)
from ottla.broker.coordinator.schemas.table import SchemaTable
from ottla.client.schemas.avro import AvroFormat
from ottla.client.schemas.codec import KnownSchema
from tests.processes.harness import Cluster

COUNT = 50_000
WORDS = ("order", "customer", "item", "price", "amount", "street", "city", "note", "state", "time", "user", "region")


def schemas() -> Iterator[tuple[bytes, bytes]]:
    """Yield records with schemas of 1.3 KB on average, as companies have them: similar, with other names."""
    rng = random.Random(1)
    for number in range(COUNT):
        fields = [
            {
                "name": f"{rng.choice(WORDS)}_{rng.choice(WORDS)}_{index}",
                "type": ["null", rng.choice(["string", "long", "double"])],
                "doc": " ".join(rng.choices(WORDS, k=4)),
                "default": None,
            }
            for index in range(rng.randrange(5, 17))
        ]
        text = json.dumps({"type": "record", "name": f"R{number}", "fields": fields}, separators=(",", ":"))
        subject = f"topic-{number // 2}-value"
        version = SchemaVersion(
            subject=subject, version=number % 2 + 1, id=number + 1, md5=digest("AVRO", text, ()), schema=text
        )
        record = RegistryRecord("SCHEMA", subject, version.version, version)
        yield encode_key(record), encode_value(record) or b""


def registrar() -> None:
    """Load the records as a new registrar does."""
    log = list(schemas())
    began = time.process_time()
    for key, value in log:
        decode_record(key, value)
    decoding_s = time.process_time() - began
    began = time.process_time()
    load(log)
    loading_s = time.process_time() - began
    tracemalloc.start()
    table = load(log)
    size = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    assert len(table.subjects(deleted=False)) == COUNT // 2
    print(f"{COUNT} schemas of {sum(len(value) for _, value in log) / COUNT / 1000:.1f} KB")
    show("memory, MB", size / 1e6, "<= 40")
    show(f"loading ({loading_s:.2f} s), to decoding alone", loading_s / decoding_s, "<= 2")


def load(log: list[tuple[bytes, bytes]]) -> SchemaTable:
    """Return the table that these records make."""
    table = SchemaTable()
    for key, value in log:
        record = decode_record(key, value)
        assert record is not None
        table.replay(record, 0)
    return table


@dataclass
class Order:
    number: int
    customer: str
    item: str
    price: float
    note: str | None = None


ORDER = Order(123_456, "customer-17", "a cup of tea", 2.5)


def codec() -> None:
    """Compare the SDK's codec with bare fastavro, which gets a dictionary."""
    form, document = AvroFormat(Order, ""), vars(ORDER)
    assert form.schema is not None
    schema = fastavro.parse_schema(json.loads(form.schema))

    def bare() -> None:
        out = BytesIO()
        fastavro.schemaless_writer(out, schema, document)
        fastavro.schemaless_reader(BytesIO(out.getvalue()), schema, schema)

    written = ottla_known(form)

    def ours() -> None:
        form.decode(form.encode(ORDER, written.text), written)

    ratio = statistics.median(seconds(ours) / seconds(bare) for _ in range(9))
    show("ottla.Avro, to bare fastavro", ratio, "<= 1.3")
    show(
        "bytes of a record, to JSON", len(form.encode(ORDER, written.text)) / len(msgspec.json.encode(ORDER)), "<= 0.5"
    )


def ottla_known(form: AvroFormat) -> KnownSchema:
    """Return the class's own schema, as the registry sends it."""
    return KnownSchema("AVRO", form.schema or "")


def seconds(work: Callable[[], None]) -> float:
    """Return the time of some thousand calls."""
    began = time.perf_counter()
    for _ in range(20_000):
        work()
    return time.perf_counter() - began


async def cluster() -> None:
    """Ask three nodes, and produce to topics that check their records."""
    with tempfile.TemporaryDirectory() as directory:
        async with (
            Cluster(Path(directory), 3) as nodes,
            ottla.connect(nodes.servers) as client,
            aiohttp.ClientSession(f"http://{nodes.servers[0]}") as session,
        ):

            async def get(path: str) -> None:
                async with session.get(path) as response:
                    await response.read()

            async def register(number: int) -> None:
                schema = json.dumps({"type": "record", "name": f"R{number}", "fields": []})
                async with session.post(f"/subjects/s{number}/versions", json={"schema": schema}) as response:
                    assert response.status == 200

            await register(0)
            ratios = [await rate(lambda: get("/schemas/ids/1")) / await rate(lambda: get("/v1/node")) for _ in range(5)]
            show("GET /schemas/ids/1, to GET /v1/node", statistics.median(ratios), ">= 0.8")
            await client.admin.create_topic("one", partitions=1, replication=3)
            async with client.producer(linger_ms=0) as producer:
                sends = [await taken(lambda: producer.send("one", b"x")) for _ in range(300)]
            registers = [await taken(lambda number=number: register(number)) for number in range(1, 300)]  # type: ignore[misc]
            show("registering, to a produce", statistics.median(registers) / statistics.median(sends), "<= 3")
            speeds: dict[str, list[float]] = {"false": [], "true": []}
            for number in range(6):
                for checks, found in speeds.items():
                    topic = f"{checks}-{number}"
                    config = {"confluent.value.schema.validation": checks}
                    await client.admin.create_topic(topic, partitions=1, replication=3, config=config)
                    found.append(await produce(client, topic))
            ratios = [one / other for one, other in zip(speeds["true"][1:], speeds["false"][1:], strict=True)]
            show("produce to a topic that checks ids", statistics.median(ratios), ">= 0.8")


async def rate(ask: Callable[[], Awaitable[None]]) -> float:
    """Return the requests a second of 16 clients."""

    async def many() -> None:
        for _ in range(100):
            await ask()

    return 1_600 / await taken(lambda: asyncio.gather(*(many() for _ in range(16))))


async def taken(work: Callable[[], Awaitable[object]]) -> float:
    """Return how long something takes."""
    began = time.perf_counter()
    await work()
    return time.perf_counter() - began


async def produce(client: ottla.Client, topic: str) -> float:
    """Return the records a second of one producer."""
    async with client.producer(value=ottla.Avro(Order)) as producer:
        await producer.send(topic, ORDER)
        orders = [ORDER] * 1_000
        return 60_000 / await taken(lambda: asyncio.gather(*(producer.send_columns(topic, orders) for _ in range(60))))


def show(what: str, figure: float, must: str) -> None:
    print(f"{what:<48} {figure:6.2f}   must {must}", flush=True)


if __name__ == "__main__":
    registrar()
    codec()
    uvloop.run(cluster())
