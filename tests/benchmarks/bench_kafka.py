"""confluent-kafka at full speed against Ottla and, in turns, Apache Kafka.

    python -m tests.benchmarks.bench_kafka [--rounds 5] [--count 200000] [--size 1000] [--warm 1500000] [--jars DIR]
        [--beside OTTLA] [--beside-set NAME=VALUE] [--compression lz4]

6 partitions, 3 replicas, acks=all, idempotent, a callback for each record; then consumed from the beginning. Before the
first round all servers get ``--warm`` records, since a JVM becomes fast by working. Broker CPU is what the servers'
processes used, per million records. ``--jars`` names Apache Kafka's (``python -m tests.compatibility`` fetches them);
without, it is left out. librdkafka's mock of a cluster, which neither stores nor
replicates, shows how fast the client itself can be. Before each turn, the data of the turns before is written to disk.
Otherwise one side would work while the system writes back for another. Nothing is asserted.

``--beside`` names the `ottla` program of another installation, whose cluster takes turns with this one.
``--beside-set`` gives that cluster a setting, or else a second cluster of this installation.
"""

import argparse
import asyncio
import os
import shutil
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

from ottla.client.client import connect
from tests.benchmarks.bench_clients import Confluent, mock_brokers
from tests.benchmarks.bench_cluster import Figures, OttlaServers, remove_topic
from tests.compatibility.oracle import ApacheKafka
from tests.processes.harness import Cluster, cpu_seconds_of, rss_bytes_of

PARTITIONS = 6
BATCH_BYTES = 1_000_000
"""The default of librdkafka, which is also its fastest setting."""


class Kafka:
    """Treats the processes of Apache Kafka as one. They use all of Java's compilers, as in production."""

    def __init__(self, directory: Path, jars: Path) -> None:
        self.brokers = ApacheKafka(directory, jars)
        for node in self.brokers.nodes:
            node._java = ("java", "-Xmx1g", "-cp", f"{jars}/*")

    def cpu_seconds(self) -> float:
        return sum(cpu_seconds_of(node._process.pid) for node in self.brokers.nodes if node._process is not None)

    def rss_bytes(self) -> int:
        return sum(rss_bytes_of(node._process.pid) for node in self.brokers.nodes if node._process is not None)


async def measure(
    figures: Figures, name: str, servers: Any, client: Confluent, topic: str, count: int, size: int
) -> None:
    await asyncio.to_thread(os.sync)
    cpu = servers.cpu_seconds()
    produced = await client.produce(topic, [(b"x" * size, None, None)], count)
    between = servers.cpu_seconds()
    consumed = await client.consume_batches(topic, count)
    figures.add(f"{name} produce", produced.per_second)
    figures.add(f"{name} produce CPU", (between - cpu) / count * 1e6)
    figures.add(f"{name} consume", consumed.per_second)
    figures.add(f"{name} consume CPU", (servers.cpu_seconds() - between) / count * 1e6)
    figures.add(f"{name} memory", servers.rss_bytes() / 1e6)


async def run(options: argparse.Namespace, directory: Path) -> None:
    figures = Figures()
    async with AsyncExitStack() as stack:
        clusters = {"ottla": await stack.enter_async_context(Cluster(directory / "ottla", kafka=True))}
        if options.beside or options.beside_set:
            clusters["beside"] = await stack.enter_async_context(other_cluster(options, directory / "beside"))
        kafka = Kafka(directory / "kafka", Path(options.jars)) if options.jars else None
        if kafka is not None:
            stack.push_async_exit(kafka.brokers.__aexit__)
            await kafka.brokers.start()
        mock = Confluent(await stack.enter_async_context(mock_brokers()), BATCH_BYTES)
        for number in range(options.rounds + 1):
            counted, topic = figures if number else Figures(), f"bench-{number}"
            count, size = options.count if number else options.warm, options.size
            for name, cluster in sorted(clusters.items(), reverse=bool(number % 2)):
                async with connect(cluster.servers) as sdk:
                    await sdk.admin.create_topic(topic, partitions=PARTITIONS, replication=3)
                confluent = Confluent(cluster.kafka_servers, BATCH_BYTES, options.compression)
                await measure(counted, name, OttlaServers(cluster), confluent, topic, count, size)
                await remove_topic(cluster, topic)
            if kafka is not None:
                confluent = Confluent(kafka.brokers.kafka_servers, BATCH_BYTES, options.compression)
                await measure(counted, "kafka", kafka, confluent, topic, count, size)
            await asyncio.to_thread(os.sync)
            counted.add(
                "mock produce", (await mock.produce(topic, [(b"x" * size, None, None)], options.count)).per_second
            )
            print(f"round {number} of {options.rounds}", flush=True)
    report(figures, kafka is not None)
    for what in ("produce", "consume") if "beside" in clusters else ():
        rate, cpu = (figures.ratio(f"ottla {what}{kind}", f"beside {what}{kind}") for kind in ("", " CPU"))
        print(f"{what}: {rate:.2f} x the rate of the cluster beside it, {cpu:.2f} x its broker CPU")


def other_cluster(options: argparse.Namespace, directory: Path) -> Cluster:
    directory.mkdir()
    cluster = Cluster(directory, 3, *(("--set", options.beside_set) if options.beside_set else ()), kafka=True)
    for node in cluster if options.beside else ():
        node.command = (str(Path(options.beside).absolute()), "start")
    return cluster


def report(figures: Figures, with_kafka: bool) -> None:
    for name in ("ottla", "kafka") if with_kafka else ("ottla",):
        for what in ("produce", "consume"):
            rate, cpu = figures.median(f"{name} {what}"), figures.median(f"{name} {what} CPU")
            print(f"{name:8} {what}  {rate:10,.0f} records/s   broker CPU {cpu:5.1f} s per million")
        print(f"{name:8} memory of three nodes {figures.median(f'{name} memory'):,.0f} MB")
    print(f"mock     produce  {figures.median('mock produce'):10,.0f} records/s")
    print(f"produce: {figures.ratio('ottla produce', 'mock produce'):.2f} x the mock's rate")
    if with_kafka:
        print(f"the mock has {figures.ratio('mock produce', 'kafka produce'):.2f} x Apache Kafka's rate")
        for what in ("produce", "consume"):
            rate, cpu = (figures.ratio(f"ottla {what}{kind}", f"kafka {what}{kind}") for kind in ("", " CPU"))
            print(f"{what}: {rate:.2f} x Apache Kafka's rate, {cpu:.2f} x its broker CPU")


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--count", type=int, default=200_000)
    parser.add_argument("--size", type=int, default=1_000, help="bytes of a record")
    parser.add_argument("--warm", type=int, default=1_500_000, help="records before the first round")
    parser.add_argument("--jars", default="")
    parser.add_argument("--beside", default="")
    parser.add_argument("--beside-set", default="")
    parser.add_argument("--compression", default="none")
    options = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="ottla-bench-"))
    (directory / "ottla").mkdir()
    try:
        await run(options, directory)
    finally:
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    asyncio.run(main())
