"""The key index on three nodes: beside NATS JetStream, its cost for producing, and with many keys.

    python -m tests.benchmarks.bench_keys nats|produce|scale [--rounds 3] [--keys 10000000]

Values have 100 bytes, and all clients are in Python, with default settings. Nothing is asserted.
"""

import argparse
import asyncio
import itertools
import random
import statistics
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from pathlib import Path

import uvloop

from ottla.client import NEW, Client, connect
from tests.processes.harness import Cluster

from .nats_cluster import NatsServers

VALUE = bytes(100)
TASKS, CALLS = 64, 12_800
HISTORY, HISTORIES = 20, 500
Figures = defaultdict[str, list[float]]
_numbers = itertools.count()


async def rate(call: Callable[[int], Awaitable[object]], tasks: int = TASKS, calls: int = CALLS) -> float:
    """Return the calls per second of so many tasks, each of which calls with its number."""

    async def repeat(number: int) -> None:
        for _ in range(calls // tasks):
            await call(number)

    began = time.perf_counter()
    await asyncio.gather(*map(repeat, range(tasks)))
    return calls / (time.perf_counter() - began)


async def new_topic(client: Client, *, indexed: bool = True) -> str:
    name = f"keys-{next(_numbers)}"
    await client.admin.create_topic(name, partitions=3, replication=3, config={"key.index": indexed})
    return name


async def beside_nats(cluster: Cluster, client: Client, found: Figures, rounds: int, directory: Path) -> None:
    import nats

    topic, producer, offsets, revisions = await new_topic(client), client.producer(), {}, {}
    async with NatsServers(directory) as servers:
        await (await servers.client()).close()
        connection = await nats.connect([f"nats://127.0.0.1:{port}" for port in servers.ports])
        store = await connection.jetstream().create_key_value(bucket="keys", replicas=3, history=64)

        async def send(number: int) -> None:
            offsets[number] = (await producer.send(topic, VALUE, b"%d" % number, after=offsets.get(number, NEW))).offset

        async def update(number: int) -> None:
            revisions[number] = await store.update(str(number), VALUE, revisions.get(number))

        pairs = {
            "appends with a condition": (send, update),
            "gets": (lambda number: client.get(topic, b"%d" % number), lambda number: store.get(str(number))),
        }
        for _, (tasks, calls), (name, (own, other)) in itertools.product(
            range(rounds), ((TASKS, CALLS), (1, 1_000)), pairs.items()
        ):
            ours, theirs = await rate(own, tasks, calls), await rate(other, tasks, calls)
            found[f"{name}, {tasks} at once, per second"].append(ours)
            found[f"{name}, {tasks} at once, to NATS"].append(ours / theirs)
        await connection.close()


async def fill(client: Client, topic: str, keys: range, *, indexed: bool = True) -> float:
    """Send a record for each key, and return the records per second until all are indexed."""
    began = time.perf_counter()
    async with client.producer() as producer:
        for some in range(0, len(keys), 20_000):
            for number in keys[some : some + 20_000]:
                producer.send_nowait(topic, VALUE, b"key-%d" % number)
            await producer.flush()
    for number in keys[-20:] if indexed else ():
        assert await client.get(topic, b"key-%d" % number, timeout_s=600)
    return len(keys) / (time.perf_counter() - began)


async def producing(cluster: Cluster, client: Client, found: Figures, rounds: int) -> None:
    for _ in range(rounds):
        plain = await fill(client, await new_topic(client, indexed=False), range(500_000), indexed=False)
        indexed = await fill(client, await new_topic(client), range(500_000))
        found["records per second with the index"].append(indexed)
        found["to the rate without it"].append(indexed / plain)


async def filled(client: Client, keys: int) -> str:
    """Return a topic with so many keys. The records of each long history are spread over the whole log."""
    topic = await new_topic(client)
    for part in range(HISTORY):
        await fill(client, topic, range(keys * part // HISTORY, keys * (part + 1) // HISTORY))
        await fill(client, topic, range(-HISTORIES, 0))
    return topic


async def scaling(cluster: Cluster, client: Client, found: Figures, rounds: int, keys: int) -> None:
    await fill(client, await new_topic(client, indexed=False), range(keys // 5), indexed=False)
    before = [node.rss_bytes() for node in cluster]
    topics = {count: await filled(client, count) for count in (keys // 10, keys)}
    calls = {
        "get": lambda topic, count: client.get(topic, b"key-%d" % random.randrange(count)),
        "history": lambda topic, count: client.history(topic, b"key-%d" % random.randrange(-HISTORIES, 0)),
    }
    for _, (name, call) in itertools.product(range(rounds), calls.items()):
        few, many = [await rate(lambda _: call(topic, count), 1, 500) for count, topic in topics.items()]  # noqa: B023
        found[f"{name} among {keys:,} keys, ms"].append(1000 / many)
        found[f"{name}, to its time among a tenth of them"].append(few / many)
    found["MB that a node has grown"] += [(n.rss_bytes() - size) / 1e6 for n, size in zip(cluster, before, strict=True)]


async def main(what: str, rounds: int, keys: int) -> None:
    found: Figures = defaultdict(list)
    with tempfile.TemporaryDirectory() as directory:
        async with Cluster(Path(directory), 3) as cluster, connect(cluster.servers) as client:
            if what == "nats":
                await beside_nats(cluster, client, found, rounds, Path(directory))
            elif what == "produce":
                await producing(cluster, client, found, rounds)
            else:
                await scaling(cluster, client, found, rounds, keys)
    for name, figures in found.items():
        print(f"{name:56} {statistics.median(figures):10.2f}   ({min(figures):.2f} to {max(figures):.2f})")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", choices=("nats", "produce", "scale"))
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--keys", type=int, default=10_000_000)
    uvloop.run(main(**vars(parser.parse_args())))
