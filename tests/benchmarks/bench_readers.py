"""Live readers and the last record of a key, beside NATS JetStream: ``python -m tests.benchmarks.bench_readers``.

Both have three nodes and three replicas. Each reader has its own connection, and only counts what arrives: an event
stream of Ottla, or a push consumer of NATS without acknowledgements. The writer waits for each record of 100 bytes, or
sends 20 at once. Keys are read with each system's Python client. CPU times are those of the three servers.
"""

import argparse
import asyncio
import resource
import statistics
import tempfile
import time
from collections import defaultdict
from itertools import batched, cycle
from pathlib import Path

import nats
import uvloop
from nats.js.api import AckPolicy, ConsumerConfig, DeliverPolicy

from ottla.client import connect
from tests.processes.harness import Cluster

from .nats_cluster import STREAM, SUBJECT, NatsServers

VALUE = b'"' + b"x" * 97 + b'!"'  # a reader counts the exclamation marks
RECORDS, GETS = 200, 6400


async def opened(address, request, ready):
    reader, writer = await asyncio.open_connection(*address.rsplit(":", 1))
    writer.write(request.encode())
    await reader.readuntil(ready)
    return reader, writer


async def deliveries(streams, send, at_once):
    async def read(reader):
        left = RECORDS
        while left:
            data = await reader.read(1 << 16)
            assert data, "a stream has ended"
            left -= data.count(b"!")

    async with asyncio.TaskGroup() as group:
        for reader, _ in streams:
            group.create_task(read(reader))
        for _ in range(RECORDS // at_once):
            await asyncio.gather(*(send() for _ in range(at_once)))
    return RECORDS * len(streams)


async def gets(get):
    async def repeat(key):
        for _ in range(GETS // 64):
            assert (await get(key)).value == VALUE

    await asyncio.gather(*(repeat(str(number)) for number in range(64)))
    return GETS


async def measured(work, cpu_seconds):
    """Return the units per second, and the servers' CPU time for each in µs."""
    began, before = time.perf_counter(), cpu_seconds()
    units = await work
    return units / (time.perf_counter() - began), (cpu_seconds() - before) / units * 1e6


async def compare(cluster, client, servers, connection, readers, rounds):
    jetstream, producer = connection.jetstream(), client.producer()
    store = await jetstream.create_key_value(bucket="keys", replicas=3)
    await client.admin.create_topic("live", 1, replication=3)
    await client.admin.create_topic("keys", 3, replication=3, config={"key.index": True})
    for number in range(64):
        await asyncio.gather(store.put(str(number), VALUE), producer.send("keys", VALUE, b"%d" % number))
    ours, theirs = [], []
    request = "GET /v1/topics/live/records?from=end HTTP/1.1\r\nhost: a\r\naccept: text/event-stream\r\n\r\n"
    for some in batched(zip(range(readers), cycle(range(3))), 50, strict=False):
        ours += await asyncio.gather(*(opened(cluster.node(at + 1).address, request, b"\r\n\r\n") for _, at in some))
        for number, at in some:
            subscribe = f'CONNECT {{"verbose":false}}\r\nSUB reader.{number} 1\r\nPING\r\n'
            theirs.append(await opened(f"127.0.0.1:{servers.ports[at]}", subscribe, b"PONG\r\n"))
            config = ConsumerConfig(
                deliver_subject=f"reader.{number}",
                ack_policy=AckPolicy.NONE,
                deliver_policy=DeliverPolicy.NEW,
                mem_storage=True,
                num_replicas=1,
            )
            await jetstream.add_consumer(STREAM, config)

    def own_cpu():
        return sum(cluster.node(number).cpu_seconds() for number in (1, 2, 3))

    found = defaultdict(list)
    for _ in range(rounds):
        for at_once in (1, 20):
            own = await measured(deliveries(ours, lambda: producer.send("live", VALUE), at_once), own_cpu)
            work = deliveries(theirs, lambda: jetstream.publish(SUBJECT, VALUE), at_once)
            found[f"deliveries, {at_once} at once"].append((*own, *await measured(work, servers.cpu_seconds)))
        own = await measured(gets(lambda key: client.get("keys", key.encode())), own_cpu)
        found["last record of a key"].append((*own, *await measured(gets(store.get), servers.cpu_seconds)))
    for _, writer in (*ours, *theirs):
        writer.close()
    return found


async def main(readers, rounds):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with tempfile.TemporaryDirectory() as directory:
        async with (
            Cluster(Path(directory), 3) as cluster,
            connect(cluster.servers) as client,
            NatsServers(Path(directory)) as servers,
        ):
            await (await servers.client()).close()
            async with await nats.connect([f"nats://127.0.0.1:{port}" for port in servers.ports]) as connection:
                found = await compare(cluster, client, servers, connection, readers, rounds)
    for name, rows in found.items():
        rate, cpu, other_rate, other_cpu = map(statistics.median, zip(*rows, strict=True))
        rates, cpus = (statistics.median(row[at] / row[at + 2] for row in rows) for at in (0, 1))
        print(f"{name:24} Ottla {rate:9,.0f}/s {cpu:6.1f} µs   NATS {other_rate:9,.0f}/s {other_cpu:6.1f} µs", end="")
        print(f"   ratios: rate {rates:.2f}, CPU {cpus:.2f}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--readers", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=3)
    uvloop.run(main(**vars(parser.parse_args())))
