"""Workers stop for inputs whose keys different partitioners have placed, and the remedy that they name works."""

import asyncio
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import ottla.client as ottla
from ottla.client import partition_for_key as murmur2
from ottla.client.spi.cluster import group_if_any
from ottla.client.testing import cluster
from ottla.streams import App
from ottla.streams.testing import World
from ottla.streams.tools.reset import reset
from tests.client.time_limit import limited

from .stopping import stopped

pytestmark = pytest.mark.slow

KEYS = [f"c{number}" for number in range(60)]


def crc32(key: bytes, count: int) -> int:
    return zlib.crc32(key) % count


def custom(key: bytes, count: int) -> int:
    return sum(key) % count


def fill(world: World, keys: list[str] = KEYS, **partitioners: Callable[[bytes, int], int]) -> None:
    for topic, partitioner in partitioners.items():
        for key in keys:
            world.send(topic, topic, key=key, partition=partitioner(key.encode(), 6))
        world.advance("1s")


def program(kind: str, repartitioned: str = "") -> App:
    app = App("bills")

    def stream(topic: str) -> Any:
        read = app.stream(topic, key=str, value=str)
        return read.repartition() if topic in repartitioned else read

    def table(topic: str) -> Any:
        return stream(topic).table(topic)

    if kind == "stream with table":
        stream("orders").join(table("customers"), max, name="billed").to("out")
    elif kind == "stream with stream":
        stream("orders").join(stream("customers"), max, within="1h", grace=0, name="billed").to("out")
    elif kind == "table with table":
        table("orders").join(table("customers"), max).changes().filter(bool).to("out")
    else:
        names = app.store("names", key=str, value=str)
        stream("customers").process(lambda record, names: names.update({record.key: record.value}), names)
        orders = stream("orders") if not repartitioned else app.stream("orders", key=str, value=str)
        orders.process(lambda record, names: [1] * (record.key in names), names).to("out")
    return app


JOINS = ["stream with table", "stream with stream", "table with table"]


@pytest.mark.parametrize("kind", [*JOINS, "shared store"])
@pytest.mark.parametrize("other", [crc32, custom])
@pytest.mark.parametrize("workers", [1, 6])
def test_a_topic_with_another_partitioner_stops_the_worker(kind: str, other: Any, workers: int) -> None:
    line = r'app.stream\("customers", ...\).repartition\(\)'
    with program(kind).test(partitions=6, workers=workers) as world, pytest.raises(ottla.ConfigError, match=line):
        fill(world, customers=other, orders=murmur2)


def test_a_single_key_is_enough_if_the_usual_partitioners_explain_it() -> None:
    key = next(key for key in KEYS if crc32(key.encode(), 6) != murmur2(key.encode(), 6))
    with program(JOINS[0]).test(partitions=6) as world, pytest.raises(ottla.ConfigError, match="orders is not co-"):
        fill(world, [key], customers=murmur2, orders=crc32)


@pytest.mark.parametrize("kind", JOINS)
@pytest.mark.parametrize("topics", ["customers", "orders", "customers orders"])
def test_repartition_gives_all_matches(kind: str, topics: str) -> None:
    with program(kind, topics).test(partitions=6, workers=2) as world:
        fill(world, **{topic: crc32 if topic in topics else murmur2 for topic in ("customers", "orders")})
        assert len(world.read("out")) == 60


@pytest.mark.parametrize("same", [murmur2, crc32, custom])
@pytest.mark.parametrize("workers", [1, 6])
def test_any_partitioner_is_right_if_both_sides_have_it(same: Any, workers: int) -> None:
    with program("stream with table").test(partitions=6, workers=workers, batch=2) as world:
        fill(world, customers=same, orders=same)
        for number in range(6):
            world.send("orders", "", key="heartbeat", partition=number)
        assert len(world.read("out")) == 60


def test_a_repartition_topic_does_not_fit_an_input_of_librdkafka() -> None:
    with (
        program(JOINS[0], "orders").test(partitions=6) as world,
        pytest.raises(ottla.ConfigError, match="customers is"),
    ):
        fill(world, customers=crc32, orders=crc32)


def test_keys_in_two_partitions_of_a_store_stop_the_worker() -> None:
    app = App("counts")
    app.stream("orders", key=str).count("counts")
    with app.test(partitions=6) as world:
        fill(world, orders=crc32)
        with pytest.raises(ottla.ConfigError, match="orders has the same key in several partitions"):
            fill(world, orders=murmur2)


@limited
async def test_the_remedy_in_the_error_joins_a_table_that_librdkafka_has_written(tmp_path: Path) -> None:
    confluent_kafka = pytest.importorskip("confluent_kafka")

    async def matches(app: App, target: str) -> int:
        await client.admin.create_topic(target)
        running = asyncio.create_task(app.serve(",".join(servers), data=str(tmp_path)))
        async with client.consumer(target, value=bool) as consumer:
            found = [(await anext(consumer)).value for _ in KEYS]
        await stopped(running)
        return found.count(True)

    before, after = App("bills"), App("bills")
    tables = before.table("customers", key=str, value=str)
    before.stream("orders", key=str).left_join(tables, lambda _, name: name is not None).to("before")
    tables = after.stream("customers", key=str, value=str).repartition().table("customers")
    after.stream("orders", key=str).left_join(tables, lambda _, name: name is not None).to("after")
    with cluster(kafka=True, num_partitions=6) as servers:
        async with ottla.connect(servers) as client, client.producer(key=str) as producer:
            for topic in ("customers", "orders"):
                await client.admin.create_topic(topic)
            librdkafka = confluent_kafka.Producer({"bootstrap.servers": ",".join(servers.kafka_servers)})
            for key in KEYS:
                librdkafka.produce("customers", "name", key)
            assert librdkafka.flush(60) == 0
            running = asyncio.create_task(before.serve(",".join(servers), data=str(tmp_path)))
            while not (group := await group_if_any(client.admin, "bills")) or group.lag or not group.partitions:
                await asyncio.sleep(0.1)
            await stopped(running)
            for key in KEYS:
                await producer.send("orders", b"order", key=key)
            with pytest.raises(ottla.ConfigError, match="by CRC-32") as refusal:  # although the table is not read again
                await before.serve(",".join(servers), data=str(tmp_path))
            assert 'app.stream("customers", ...).repartition().table("customers")' in refusal.value.hint
            while (await client.admin.describe_group("bills")).members:
                await client.admin.list_topics(current=True)
            await reset(client, after, "earliest")
            assert await matches(after, "after") == 60
