"""Connectors against plain loops over the same libraries, in turns: records a second, and CPU of this process.

    python -m tests.benchmarks.bench_connectors [--rounds 3] [--records 200000] [--only rows,changes,...]

    rows      a table of PostgreSQL into a topic, against its ``COPY ... TO STDOUT``
    changes   the CPU time for each committed change of PostgreSQL, which becomes a record
    table     a topic into an empty table of PostgreSQL, against ``COPY ... FROM STDIN`` of the same rows
    upserts   the same into a table that has all these rows already
    objects   a topic into objects of S3, against a loop that reads it and puts objects of the same size
    kafka     a topic of a Kafka cluster into another one, against ``consume`` and ``send_nowait``

Sources and sinks also store their positions, exactly once. Nothing is asserted.
"""

import argparse
import asyncio
import os
import resource
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any

import confluent_kafka
import obstore
import psycopg

import ottla.client as sdk
from ottla.connect.configuration import check_connector
from ottla.connect.connectors.objects import ObjectSink
from ottla.connect.run import make_task
from ottla.connect.tasks.source.offset_store import ClusterOffsetStore
from tests.connect.postgres_server import postgres
from tests.processes.harness import Cluster

ROW = b'{"id":%d,"name":"customer %d","city":"Ulm","amount":12.50}'

COLUMNS = "(id int PRIMARY KEY, name text, city text, amount numeric)"


class WatchedOffsetStore(ClusterOffsetStore):
    """Knows whether a transaction is open."""

    is_open = False

    @asynccontextmanager
    async def begin(self) -> AsyncIterator[Any]:
        self.is_open = True
        async with super().begin() as outputs:
            yield outputs
        self.is_open = False


class Bench:
    """The connections and names that all cases share. ``count`` is the number of records of a round."""

    def __init__(self, client: sdk.Client, servers: list[str], kafka: str, url: str, count: int) -> None:
        self.client, self.servers, self.kafka, self.url, self.count = client, servers, kafka, url, count
        self._names = iter(range(10_000))

    def name(self) -> str:
        return f"n{next(self._names)}"

    async def run(self, settings: dict[str, Any], count: int) -> None:
        """Run a new connector until it has written so many records."""
        name = self.name()
        offset_store = WatchedOffsetStore(self.client, name)
        task = make_task(self.client, check_connector(name, settings), offset_store)
        running = asyncio.create_task(task.run())
        while task.records < count or offset_store.is_open:
            if running.done():
                running.result()
            await asyncio.sleep(0.005)
        running.cancel()
        await asyncio.wait([running])

    async def fill(self, topic: str) -> None:
        """Write the rows into a topic."""
        async with self.client.producer() as producer:
            for begin in range(0, self.count, 1_000):
                numbers = range(begin, min(begin + 1_000, self.count))
                values = [ROW % (number, number) for number in numbers]
                await producer.send_columns(topic, values, [b"%d" % number for number in numbers])


async def rows(bench: Bench) -> tuple[Callable[[], Awaitable[None]], ...]:
    async with await psycopg.AsyncConnection.connect(bench.url, autocommit=True) as database:
        await database.execute(f"CREATE TABLE IF NOT EXISTS people {COLUMNS}".encode())
        await database.execute("TRUNCATE people")
        await database.execute(
            f"INSERT INTO people SELECT i, 'customer ' || i, 'Ulm', 12.50 FROM generate_series(1, {bench.count}) i"
        )

    async def copy() -> None:
        connecting = psycopg.AsyncConnection.connect(bench.url)
        async with await connecting as database, database.cursor().copy("COPY people TO STDOUT") as data:
            async for _ in data:
                pass

    async def source() -> None:
        await bench.run(
            {"use": "postgres-source", "url": bench.url, "tables": "people", "slot": bench.name()}, bench.count
        )

    return copy, source


async def table(bench: Bench, are_new: bool = True) -> tuple[Callable[[], Awaitable[None]], ...]:
    topic = bench.name()
    await bench.client.admin.create_topic(topic, partitions=1)
    await bench.fill(topic)

    names: list[str] = []

    async def create() -> str:
        name = bench.name()
        async with await psycopg.AsyncConnection.connect(bench.url, autocommit=True) as database:
            await database.execute(f"CREATE TABLE {name} {COLUMNS}".encode())
        return name

    async def copy() -> None:
        into, connecting = f"COPY {await create()} FROM STDIN".encode(), psycopg.AsyncConnection.connect(bench.url)
        async with await connecting as database, database.cursor().copy(into) as data:
            for begin in range(0, bench.count, 1_000):
                numbers = range(begin, min(begin + 1_000, bench.count))
                await data.write(b"".join(b"%d\tcustomer %d\tUlm\t12.50\n" % (n, n) for n in numbers))

    async def prepare() -> None:
        names.append(await create())
        if not are_new:
            async with await psycopg.AsyncConnection.connect(bench.url, autocommit=True) as database:
                rows = f"SELECT i, 'old', 'Ulm', 1 FROM generate_series(0, {bench.count - 1}) i"
                await database.execute(f"INSERT INTO {names[-1]} {rows}".encode())

    async def sink() -> None:
        settings = {"use": "postgres-sink", "url": bench.url, "table": names.pop(), "topics": [topic]}
        await bench.run(settings, bench.count)

    return copy, sink, prepare


async def upserts(bench: Bench) -> tuple[Callable[[], Awaitable[None]], ...]:
    return await table(bench, are_new=False)


async def objects(bench: Bench) -> tuple[Callable[[], Awaitable[None]], ...]:
    topic, endpoint = bench.name(), os.environ["BENCH_S3"]
    os.environ["BENCH_KEY"] = "x"
    await bench.client.admin.create_topic(topic, partitions=1)
    await bench.fill(topic)
    login = {"access_key_id": "x", "secret_access_key": "x", "region": "us-east-1", "endpoint": endpoint}
    store = obstore.store.from_url("s3://bench", client_options={"allow_http": True}, **login)

    async def put() -> None:
        lines: list[bytes] = []
        async with bench.client.consumer(topic) as consumer:
            async for record in consumer.read_to_end():
                lines.append(record.value or b"")
                if len(lines) == ObjectSink.records:
                    await obstore.put_async(store, bench.name(), b"\n".join(lines), use_multipart=False)
                    lines = []
        if lines:
            await obstore.put_async(store, bench.name(), b"\n".join(lines), use_multipart=False)

    async def sink() -> None:
        login = "access_key_id=${env:BENCH_KEY} secret_access_key=${env:BENCH_KEY}"
        settings = {"use": "objects-sink", "url": f"s3://bench/{bench.name()}", "credentials": login, "topics": [topic]}
        settings |= {"endpoint": endpoint, "region": "us-east-1", "every_s": 1}
        await bench.run(settings, bench.count)

    return put, sink


async def kafka(bench: Bench) -> tuple[Callable[[], Awaitable[None]], ...]:
    topic = bench.name()
    await bench.client.admin.create_topic(topic, partitions=1)
    await bench.fill(topic)

    async def loop() -> None:
        settings = {"bootstrap.servers": bench.kafka, "group.id": "g", "auto.offset.reset": "earliest"}
        consumer, count, to = confluent_kafka.Consumer(settings), 0, bench.name()
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
        async with bench.client.producer() as producer:
            while count < bench.count:
                for message in await asyncio.to_thread(consumer.consume, 2_000, 0.2):
                    while True:
                        try:
                            producer.send_nowait(to, message.value(), message.key())
                            break
                        except sdk.BufferFull:
                            await producer.flush()
                    count += 1
        consumer.close()

    async def source() -> None:
        settings = {"use": "kafka-source", "servers": bench.kafka, "patterns": [topic], "topic": bench.name()}
        await bench.run(settings, bench.count)

    return loop, source


async def changes(bench: Bench) -> None:
    """Print the CPU time of this process for each change."""
    await rows(bench)
    name, slot = bench.name(), bench.name()
    settings = {"use": "postgres-source", "url": bench.url, "tables": "people", "slot": slot}
    task = make_task(bench.client, check_connector(name, settings), ClusterOffsetStore(bench.client, name))
    running = asyncio.create_task(task.run())
    found = []
    async with await psycopg.AsyncConnection.connect(bench.url, autocommit=True) as database:
        for number in range(4):
            while task.records < bench.count * (number + 1):
                if running.done():
                    running.result()
                await asyncio.sleep(0.01)
            found.append(resource.getrusage(resource.RUSAGE_SELF).ru_utime)
            await database.execute("UPDATE people SET amount = amount + 1")
    running.cancel()
    await asyncio.wait([running])
    took = [(after - before) / bench.count * 1e6 for before, after in pairwise(found)]
    print(f"changes: {statistics.median(took):.1f} us of CPU for each change ({min(took):.1f} to {max(took):.1f})")


async def compare(name: str, bench: Bench, rounds: int) -> None:
    cases = {"rows": rows, "table": table, "upserts": upserts, "objects": objects, "kafka": kafka}
    bare, connector, *prepare = await cases[name](bench)
    ratios, speeds = [], []
    for _ in range(rounds):
        for each in prepare:
            await each()
        took = []
        for work in (bare, connector):
            began = time.perf_counter()
            await work()
            took.append(time.perf_counter() - began)
        ratios.append(took[0] / took[1])
        speeds.append(bench.count / took[1])
    print(
        f"{name}: {statistics.median(ratios):.2f} times the plain loop ({min(ratios):.2f} to {max(ratios):.2f}), "
        f"{statistics.median(speeds):,.0f} records/s"
    )


@contextmanager
def s3() -> Iterator[None]:
    """Run a server that speaks S3, in a process of its own."""
    import boto3

    from tests.connect.servers import running as server
    from tests.processes.harness import free_ports

    port = free_ports(1)[0]
    with tempfile.TemporaryDirectory() as directory:
        command = [sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", str(port)]
        with server(command, port, Path(directory)):
            os.environ["BENCH_S3"] = endpoint = f"http://127.0.0.1:{port}"
            login = {"aws_access_key_id": "x", "aws_secret_access_key": "x", "region_name": "us-east-1"}
            boto3.client("s3", endpoint_url=endpoint, **login).create_bucket(Bucket="bench")
            yield


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--records", type=int, default=200_000)
    parser.add_argument("--only", default="rows,changes,table,upserts,objects,kafka")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory, postgres() as url, s3():
        async with Cluster(Path(directory), 1, kafka=True) as cluster, sdk.connect(cluster.servers) as client:
            bench = Bench(client, cluster.servers, cluster.kafka_servers, url, options.records)
            for name in options.only.split(","):
                await (changes(bench) if name == "changes" else compare(name, bench, options.rounds))


if __name__ == "__main__":
    asyncio.run(main())
