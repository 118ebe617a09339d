"""Applications whose topics have schemas, on a cluster and in their tests."""

import asyncio
from dataclasses import dataclass

import pytest

import ottla.client as ottla
from ottla.client.schemas.codec import SchemaCache
from ottla.client.testing import cluster
from ottla.streams import App
from ottla.streams.runtime.worker import ApplicationWorker
from tests.client.time_limit import limited

pytestmark = pytest.mark.slow


@dataclass
class Order:
    customer: str
    cents: int


@dataclass
class Bill:
    name: str
    cents: int


def billing(global_table: bool) -> App:
    app = App("billing")
    names = app.table("names", key=str, value=ottla.Avro(Order), global_table=global_table)
    orders = app.stream("orders", key=str, value=ottla.Avro(Order))
    joined = orders.join(names, lambda order, known: Bill(known.customer, order.cents))
    joined.to("bills", value=ottla.Json(Bill))
    orders.reduce("totals", lambda one, two: Order(one.customer, one.cents + two.cents), value=Order).to("totals")
    return app


@pytest.mark.parametrize("global_table", [False, True])
def test_in_a_test_without_a_cluster(global_table):
    with billing(global_table).test() as world:
        world.send("names", Order("Ann", 0), key="a")
        world.advance("1s")
        world.send("orders", Order("a", 5), key="a")
        world.send("orders", Order("a", 7), key="a")
        assert world.read("bills") == [("a", Bill("Ann", 5)), ("a", Bill("Ann", 7))]


@limited
async def test_on_a_cluster(tmp_path):
    with cluster(num_partitions=2) as servers:
        async with ottla.connect(servers) as client:
            for topic in ("names", "orders", "bills", "totals"):
                await client.admin.create_topic(topic, partitions=2)
            async with client.producer(key=str, value=ottla.Avro(Order)) as producer:
                await producer.send("names", Order("Ann", 0), key="a")
                for cents in (5, 7):
                    await producer.send("orders", Order("a", cents), key="a")
            worker = asyncio.create_task(
                ApplicationWorker(billing(False), ",".join(servers), None, str(tmp_path)).run()
            )
            async with client.consumer("bills", key=str, value=ottla.Json(Bill)) as consumer:
                found = [(await anext(consumer)).value for _ in range(2)]
            async with client.consumer("totals", value=Order) as consumer:
                totals = [(await anext(consumer)).value for _ in range(2)]
            worker.cancel()
            await asyncio.wait([worker])
    assert found == [Bill("Ann", 5), Bill("Ann", 7)]
    assert totals[-1] == Order("a", 12)


@limited
async def test_on_error_applies_to_a_first_result_that_breaks_the_newest_schema(tmp_path):
    app = App("copy", on_error="skip")
    app.stream("in", value=dict).to("out", value=ottla.Json())
    with cluster(num_partitions=1) as servers:
        async with ottla.connect(servers) as client, client.producer(value=dict) as producer:
            schema = '{"type": "object", "properties": {"d": {"type": "number"}}}'
            await SchemaCache(client.cluster).id_of("out-value", "JSON", schema, register=True)
            await client.admin.create_topic("out")
            for each in ("text", 2):
                await producer.send("in", {"d": each})
            worker = asyncio.create_task(app.serve(",".join(servers), data=str(tmp_path)))
            try:
                async with client.consumer("out", value=ottla.Json()) as consumer:
                    assert (await anext(consumer)).value == {"d": 2}
            finally:
                worker.cancel()
                await asyncio.wait([worker])
