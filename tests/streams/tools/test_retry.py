"""Retries of dead letters in applications with schemas or global tables."""

import asyncio
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

import ottla.client as ottla
from ottla.client.testing import LocalCluster, cluster
from ottla.streams import App
from ottla.streams.tools.dead_letters import retry, waiting_dead_letters
from tests.client.time_limit import limited


@dataclass
class Order:
    cents: int


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


def checker(is_fixed: bool):
    def check(order: Order) -> Order:
        if not is_fixed and order.cents == 5:
            raise ValueError("not yet")
        return Order(1)

    return check


async def read(client: ottla.Client, topic: str, count: int) -> list[tuple[bytes | None, bytes | None]]:
    async with client.consumer(topic) as consumer:
        records = [await anext(consumer) for _ in range(count)]
    return [(record.key, record.value) for record in records]


async def run_until(app: App, servers: LocalCluster, client: ottla.Client, data: Path, counts: dict[str, int]) -> None:
    """Run a worker until the topics have these numbers of records."""
    for topic in counts:
        if topic != app.dead_letters:
            await client.admin.create_topic(topic)
    worker = asyncio.create_task(app.serve(",".join(servers), data=str(data)))
    try:
        for topic, count in counts.items():
            await read(client, topic, count)
    finally:
        worker.cancel()
        await asyncio.wait([worker])


@pytest.mark.parametrize("side", ["input", "output"])
@limited
async def test_a_retry_reads_and_writes_schemas_as_a_worker(servers, tmp_path, side):
    source, target = (ottla.Avro(Order), Order) if side == "input" else (Order, ottla.Avro(Order))

    def program(is_fixed: bool) -> App:
        app = App(side, on_error="dead_letter")
        orders = app.stream(f"{side}-in", key=source, value=source)
        orders.map(checker(is_fixed)).to(f"{side}-out", key=target, value=target)
        return app

    async with ottla.connect(servers) as client:
        async with client.producer(key=source, value=source) as producer:
            for cents in (5, 7):
                await producer.send(f"{side}-in", Order(cents), key=Order(0))
        app = program(False)
        await run_until(app, servers, client, tmp_path, {f"{side}-out": 1, app.dead_letters: 1})
    async with ottla.connect(servers) as client:  # it knows no schema yet
        assert await retry(client, program(True)) == (1, 0)
        of_worker, of_retry = await read(client, f"{side}-out", 2)
    assert of_retry == of_worker


@limited
async def test_a_retry_refuses_only_the_steps_that_need_a_global_table(servers, tmp_path):
    def program(is_fixed: bool) -> App:
        app = App("joining", on_error="dead_letter")
        names = app.table("names", key=str, value=str, global_table=True)
        orders = app.stream("orders", key=str, value=Order)
        orders.map(checker(is_fixed), name="joined").join(names, lambda _, name: name).to("named")
        orders.map(checker(is_fixed), name="alone").to("checked")
        return app

    async with ottla.connect(servers) as client:
        async with client.producer(key=str, value=str) as producer:
            await producer.send("names", "Ann", key="a")
        async with client.producer(key=str, value=Order) as producer:
            for cents in (5, 7):
                await producer.send("orders", Order(cents), key="a")
        app = program(False)
        await run_until(app, servers, client, tmp_path, {"named": 1, "checked": 1, app.dead_letters: 2})
        waiting = await waiting_dead_letters(client, app)
        with pytest.raises(ottla.ConfigError, match="the global table names belongs to the running workers"):
            await retry(client, program(True))
        assert await waiting_dead_letters(client, app) == waiting
        (alone,) = (each.step for each in waiting if "alone" in each.step)
        assert await retry(client, program(True), alone) == (1, 0)
