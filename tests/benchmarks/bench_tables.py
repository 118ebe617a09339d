"""Compares ``Client.table`` with a loop over the records: ``python -m tests.benchmarks.bench_tables``.

It prints the CPU time of this process for each record, with all its threads. The node is another process.
"""

import argparse
import asyncio
import json
import statistics
import tempfile
import time
from dataclasses import asdict, dataclass
from pathlib import Path

import pandas
import polars  # noqa: F401  # loading it is not measured

import ottla.client as ottla
from tests.processes.harness import Cluster

CITIES = ("Berlin", "Lisbon", "Nairobi", "Osaka", "Quito")
STEP = 10_000


@dataclass
class Order:
    id: int
    customer: str
    city: str
    item: str
    quantity: int
    price: float
    is_paid: bool
    note: str | None


def orders(start):
    return [
        Order(
            n,
            f"customer-{n % 9973}",
            CITIES[n % 5],
            f"item-{n % 101}",
            n % 7,
            n % 1000 / 8,
            n % 3 > 0,
            "gift wrapped" if n % 4 else None,
        )
        for n in range(start, start + STEP)
    ]


async def fill(client, count):
    for topic, codec in (("json", bytes), ("avro", ottla.Avro(Order))):
        await client.admin.create_topic(topic, partitions=3)
        async with client.producer(value=codec) as producer:
            for start in range(0, count, STEP):
                found = orders(start)
                values = [json.dumps(asdict(each)).encode() for each in found] if topic == "json" else found
                await producer.send_columns(topic, values, [each.customer.encode() for each in found])


async def loop(client):
    async with client.consumer("json") as consumer:
        return pandas.DataFrame([json.loads(record.value) async for record in consumer.read_to_end()])


async def cpu_us(work, count):
    began = time.process_time()
    assert len(await work()) == count
    return (time.process_time() - began) / count * 1e6


async def main(count, rounds):
    with tempfile.TemporaryDirectory() as directory:
        async with Cluster(Path(directory), 1) as nodes, ottla.connect(nodes.servers) as client:
            await fill(client, count)
            ways = {
                "json.loads and pandas.DataFrame": lambda: loop(client),
                "JSON, to_pandas": lambda: client.table("json").to_pandas(),
                "JSON, to_polars": lambda: client.table("json").to_polars(),
                "Avro, to_polars": lambda: client.table("avro").to_polars(),
            }
            runs = [[await cpu_us(work, count) for work in ways.values()] for _ in range(rounds)]
    for index, name in enumerate(ways):
        ratios = [run[index] / run[0] for run in runs]
        print(
            f"{name:32} {statistics.median(run[index] for run in runs):5.1f} µs a record, "
            f"{statistics.median(ratios):.2f} of the loop ({min(ratios):.2f} to {max(ratios):.2f})"
        )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--records", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    asyncio.run(main(arguments.records, arguments.rounds))
