"""Compares the cost of a record with that in ten times the partitions, clients or topics.

    python -m tests.benchmarks.bench_growth [--rounds 5] [--records 100000]

Three nodes store records of 1 KB in batches of 16 KB, with three replicas. Each round sends the same number of records
to each shape, in turns, and then reads them all. Printed are the nodes' processor seconds per million records, and how
they compare with the first shape. A cost that grows faster than the work shows there. Budget: 1.2 times.
"""

import argparse
import asyncio
import shutil
import tempfile
from collections.abc import Awaitable
from pathlib import Path
from typing import NamedTuple

import aiohttp
import uvloop

from ottla.client.client import connect
from tests.benchmarks.bench_cluster import Figures, OttlaLoad, OttlaServers, make_batch
from tests.processes.harness import Cluster

BATCH_BYTES = 16 << 10
IN_FLIGHT = 40
IDLE_TOPICS = 100


class Shape(NamedTuple):
    """The numbers of partitions, clients and topics among which the same work is divided."""

    name: str
    partitions: int = 6
    clients: int = 4
    topics: int = 1


SHAPES = (
    Shape("6 partitions, 4 clients, 1 topic"),
    Shape("60 partitions", partitions=60),
    Shape("600 partitions", partitions=600),
    Shape("40 clients", clients=40),
    Shape("10 topics", topics=10),
)


async def measured(figures: Figures, name: str, servers: OttlaServers, records: int, work: Awaitable[object]) -> None:
    before = servers.cpu_seconds()
    await work
    figures.add(name, (servers.cpu_seconds() - before) / records * 1e6)


async def loads_of(shape: Shape, number: int, cluster: Cluster, session: aiohttp.ClientSession) -> list[OttlaLoad]:
    """Return the clients of one shape. Each writes to one of its topics."""
    loads = []
    for client in range(max(shape.clients, shape.topics)):
        load, topic = OttlaLoad(session, cluster.servers), f"shape-{number}-{client % shape.topics}"
        await (load.open(topic, shape.partitions, {}) if client < shape.topics else load.join(topic))
        loads.append(load)
    return loads


async def until_in_sync(cluster: Cluster) -> None:
    """Wait until the logs of all new partitions are open, since opening them keeps the nodes busy."""
    async with connect(cluster.servers) as client:
        while any(len(each.isr) < 3 for topic in await client.admin.list_topics() for each in topic.partitions):
            await asyncio.sleep(0.1)


async def produce(loads: list[OttlaLoad], batch: bytes, count: int) -> None:
    share, in_flight = count // len(loads), max(1, IN_FLIGHT // len(loads))
    await asyncio.gather(*(load.produce(batch, share, in_flight) for load in loads))


async def consume(cluster: Cluster, number: int, shape: Shape) -> None:
    async with connect(cluster.servers) as client:
        for topic in range(shape.topics):
            async with client.consumer(f"shape-{number}-{topic}") as consumer:
                async for _ in consumer.read_to_end():
                    pass


async def run(options: argparse.Namespace, directory: Path) -> None:
    figures = Figures()
    batch, records = make_batch(BATCH_BYTES)
    count = options.records // records
    connector = aiohttp.TCPConnector(limit=0)
    async with Cluster(directory) as cluster, aiohttp.ClientSession(connector=connector) as session:
        servers = OttlaServers(cluster)
        async with connect(cluster.servers) as client:
            await asyncio.gather(*(client.admin.create_topic(f"idle-{n}", 6, 3) for n in range(IDLE_TOPICS)))
        await until_in_sync(cluster)
        loads = [await loads_of(shape, number, cluster, session) for number, shape in enumerate(SHAPES)]
        for turn in range(options.rounds + 1):
            for number, shape in enumerate(SHAPES):
                counted = figures if turn else Figures()
                work = produce(loads[number], batch, count)
                await measured(counted, f"produce {shape.name}", servers, count * records, work)
        for number, shape in enumerate(SHAPES):
            stored = count * records * (options.rounds + 1)
            await measured(figures, f"consume {shape.name}", servers, stored, consume(cluster, number, shape))
        for load in (load for group in loads for load in group):
            await load.close()
    for what in ("produce", "consume"):
        print(f"{what}: processor seconds per million records, and times the first shape")
        for shape in SHAPES:
            name, first = f"{what} {shape.name}", f"{what} {SHAPES[0].name}"
            print(f"  {shape.name:<34}{figures.median(name):6.1f}{figures.ratio(name, first):7.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--records", type=int, default=100_000)
    directory = Path(tempfile.mkdtemp(prefix="ottla-growth-"))
    try:
        uvloop.run(run(parser.parse_args(), directory))
    finally:
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main()
