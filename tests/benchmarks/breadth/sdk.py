"""The work of the shapes for the SDK and queues, and of their peer confluent-kafka."""

import asyncio
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import count, cycle, islice
from typing import Any

import confluent_kafka as kafka
from msgspec.json import encode

import ottla.client as sdk

from .bench import PARTITIONS, Bench, filled
from .records import CODECS, orders, values_in


@contextmanager
def outgoing(b: Bench, n: int, size: int) -> Iterator[tuple[str, list[tuple[Any, bytes]]]]:
    """Yield a topic for the block, and values of at least ``size`` bytes with their keys."""
    distinct = [(encode(order).ljust(size), order.user.encode()) for order in orders(1000)]
    yield (topic := b.topic()), list(islice(cycle(distinct), n))
    b.client.admin.delete_topic(topic, for_good=True)


def kafka_send(b: Bench, n: int, how: str, size: int = 0) -> None:
    config = {"bootstrap.servers": b.node.kafka, "enable.idempotence": True, "queue.buffering.max.messages": 0}
    with outgoing(b, n, size) as (topic, records):
        (producer := kafka.Producer(config)).produce(topic, b"")
        producer.flush()
        with b.meter(n):
            for value, key in records:
                producer.produce(topic, value, key)
                if how == "send":
                    producer.flush()
            producer.flush()


def blocking_send(b: Bench, n: int, how: str, size: int = 0) -> None:
    with outgoing(b, n, size) as (topic, records), b.client.producer() as producer:
        producer.send(topic, b"")
        send = producer.send if how == "send" else producer.send_nowait
        with b.meter(n):
            for value, key in records:
                send(topic, value, key)
            producer.flush()


def async_send(b: Bench, n: int, how: str, size: int = 0, form: str = "", **options: Any) -> None:
    """Send bytes, or orders in the form of a codec. With "schema" they are dictionaries, which are validated."""

    async def send(codec: Any) -> None:
        async with sdk.connect() as client, client.producer(value=codec, **options) as producer:
            await producer.send(topic, *records[0])
            with b.meter(n):
                if how == "gather":
                    await asyncio.gather(*(producer.send(topic, value, key) for value, key in records))
                for value, key in records if how != "gather" else ():
                    if how == "nowait":
                        producer.send_nowait(topic, value, key)
                    elif how == "send":
                        await producer.send(topic, value, key)
                    else:
                        async with client.transaction(topic) as transaction:
                            transaction.send_nowait(topic, value, key)
                await producer.flush()

    with outgoing(b, n, size) as (topic, records):
        if form:
            b.fill(topic, orders(1), form)
            records = [(vars(it) if form == "schema" else it, it.user.encode()) for it in values_in(form, orders(n))]
        asyncio.run(send(sdk.Json() if form == "schema" else CODECS.get(form, bytes)))


def kafka_read(b: Bench, n: int, form: str = "json", commits: bool = False, joins: bool = False) -> None:
    topic, config = filled(b, n, form), {"bootstrap.servers": b.node.kafka, "auto.offset.reset": "earliest"}
    places = [kafka.TopicPartition(topic, at, 0) for at in range(PARTITIONS if form in CODECS else 1)]
    with b.meter(n), closing(kafka.Consumer(config | {"group.id": next(b.names)})) as reader:
        if joins:
            reader.subscribe([topic])
        else:
            reader.assign(places)
        for _ in range(n):
            message: Any = reader.poll()
            assert message.value()
            if commits:
                reader.commit(message=message, asynchronous=False)


def async_read(b: Bench, n: int, how: str, form: str = "json") -> None:
    """Read as a group or a queue ("jobs"), in a loop or with ``run``. Its handler is plain ("def") or a coroutine."""
    topic, codec, seen = filled(b, n, form), CODECS[form] if form in ("avro", "protobuf") else bytes, count(1)

    async def read() -> None:
        def plain(_: object) -> None:
            if next(seen) == n:
                loop.call_soon_threadsafe(reader.stop)

        async def handle(_: object) -> None:
            if next(seen) == n:
                reader.stop()

        async def handle_list(some: list[object]) -> None:
            if max(islice(seen, len(some))) >= n:
                reader.stop()

        async with sdk.connect() as client:
            loop, open_reader = asyncio.get_running_loop(), client.queue if "jobs" in how else client.consumer
            group = next(b.names)
            if "limited" in how:
                await client.admin.set_queue(group, key_concurrency=5)
            reader: Any = open_reader(topic, group=group, value=codec)
            with b.meter(n):
                async with reader:
                    if "lists" in how:
                        await reader.run(handle_list, batch=100)
                        return
                    if how not in ("loop", "commit"):
                        await reader.run(plain if "def" in how else handle)
                        return
                    async for _ in reader:
                        if how == "commit":
                            await reader.commit()
                        if next(seen) == n:
                            break

    asyncio.run(read())


def blocking_read(b: Bench, n: int, how: str) -> None:
    topic, seen = filled(b, n, "json"), count(1)
    reader: Any = (b.client.queue if how == "jobs" else b.client.consumer)(topic, group=next(b.names))
    with b.meter(n), reader:
        if how == "poll":
            assert all(reader.poll(30) for _ in range(n))
            reader.commit()
        else:
            reader.run(lambda _: next(seen) == n and reader.stop())


def key_lookup(b: Bench, n: int) -> None:
    b.client.get(topic := filled(b, n, "keys"), b"u0")
    with b.meter(200):
        assert all(b.client.get(topic, b"u%d" % number) for number in range(0, n, n // 200))
