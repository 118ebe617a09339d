"""What one key's backlog costs the other keys of a queue, and its leader. It uses one node and one partition.

    python -m tests.benchmarks.bench_queue_keys [backlog] [limit] [cost] [drain] [--jobs 1000000] [--rounds 3]

Nothing is asserted. ``cost`` and ``drain`` also run with earlier releases.
"""

import argparse
import asyncio
import itertools
import random
import statistics
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import uvloop

from ottla.client.client import Client, connect
from tests.processes.harness import Cluster, NodeProcess

_numbers = itertools.count()


@asynccontextmanager
async def new_node() -> AsyncIterator[tuple[NodeProcess, Client]]:
    with tempfile.TemporaryDirectory() as directory:
        async with Cluster(Path(directory), 1) as cluster, connect(cluster.servers) as client:
            yield cluster.node(1), client


async def filled(client: Client, keys) -> str:
    await client.admin.create_topic(name := f"jobs-{next(_numbers)}", partitions=1)
    async with client.producer() as producer:
        for some in itertools.batched(keys, 5_000, strict=False):
            for key in some:
                producer.send_nowait(name, bytes(100), key=key)
            await producer.flush()
    return name


async def others_p99_ms(client: Client, name: str, job_s: float, key_concurrency: int) -> float:
    """Return the p99 wait of 1,000 keys that send a job each, at 100 a second, to 20 handlers."""
    waits = []

    async def handle(job) -> None:
        if not job.key.startswith(b"big"):
            waits.append(time.perf_counter() - float(job.value))
        if len(waits) == 1_000:
            queue.stop()
        await asyncio.sleep(job_s)

    await client.admin.set_queue(name, key_concurrency=key_concurrency)
    async with client.queue(name, group=name) as queue, client.producer(linger_ms=0) as producer:
        running = asyncio.create_task(queue.run(handle, concurrency=20))
        await asyncio.sleep(0.5)
        for number in range(1_000):
            await asyncio.sleep(0.01)
            producer.send_nowait(name, b"%f" % time.perf_counter(), key=b"%d" % number)
        await running
    return 1000 * sorted(waits)[990]


async def backlog(jobs: int, rounds: int) -> None:
    for count, tenants in (jobs // 10, 1), (jobs, 1), (jobs // 10, 2), (jobs, 2):
        async with new_node() as (node, client):
            name = await filled(client, (b"big-%d" % (number % tenants) for number in range(count)))
            async with client.queue(name, group=name):
                pass
            rss, cpu_s, began = node.rss_bytes(), node.cpu_seconds(), time.perf_counter()
            while sum(key.waiting for key in (await client.admin.describe_queue(name, name)).keys) < count:
                pass
            print(
                f"{count:9,} jobs of {tenants} keys: scanned in {time.perf_counter() - began:.1f} s, with "
                f"{node.cpu_seconds() - cpu_s:.1f} s of CPU and {(node.rss_bytes() - rss) / 1e6:.1f} MB more memory"
            )
            for case in [(0.02, 5), (0.02, 0), (0.001, 0)] * (rounds if (count, tenants) == (jobs, 1) else 0):
                alone_ms = await others_p99_ms(client, await filled(client, ()), *case)
                beside_ms = await others_p99_ms(client, name, *case)
                print(
                    f"p99 wait with jobs of {case[0]} s and the limit {case[1]}: {alone_ms:.1f} ms alone, and "
                    f"{beside_ms:.1f} ms beside the backlog, which is {beside_ms / alone_ms:.2f} times as much"
                )


async def limit(jobs: int, rounds: int) -> None:
    """Ten keys with a limit of five have jobs of 200 ms, for 100 handlers."""
    deliveries = []

    async def handle(job) -> None:
        deliveries.append(job.acquisition)
        await asyncio.sleep(0.2)

    async with new_node() as (_, client):
        name = await filled(client, (b"%d" % (number % 10) for number in range(2_500)))
        await client.admin.set_queue(name, key_concurrency=5)
        async with client.queue(name, group=name) as queue:
            began = time.perf_counter()
            await queue.run(handle, concurrency=100, limit=2_500)
            share = 2_500 * 0.2 / 50 / (time.perf_counter() - began)
        print(f"limit of five: {share:.0%} of the possible rate, {sum(deliveries) / 2_500:.2f} deliveries of each job")


async def cost(jobs: int, rounds: int) -> None:
    """The CPU time of the node and the worker for each job, in bursts of 200 that are worked off at once."""

    async def handle(job) -> None:
        nonlocal left
        if not (left := left - 1):
            is_empty.set()

    async with new_node() as (node, client):
        for label, keys in ("no keys", 0), ("20 keys", 20), ("a key for each job", 10**9):
            found = []
            for _ in range(rounds):
                name, is_empty = await filled(client, ()), asyncio.Event()
                async with client.queue(name, group=name) as queue, client.producer() as producer:
                    running = asyncio.create_task(queue.run(handle, concurrency=20))
                    node_s, own_s = node.cpu_seconds(), time.process_time()
                    for burst in itertools.batched(range(40_000), left := 200, strict=True):
                        left = len(burst)
                        is_empty.clear()
                        for number in burst:
                            producer.send_nowait(name, bytes(100), key=b"%d" % (number % keys) if keys else None)
                        await is_empty.wait()
                    found.append(((node.cpu_seconds() - node_s) / 0.04, (time.process_time() - own_s) / 0.04))
                    queue.stop()
                    await running
            node_us, own_us = map(statistics.median, zip(*found, strict=True))
            print(f"{label:20} {node_us:5.1f} µs in the node, and {own_us:5.1f} µs in the program")


async def drain(jobs: int, rounds: int) -> None:
    """The node's CPU time for each job of a backlog of 100,000."""

    async def handle(job) -> None:
        pass

    shapes = {
        "no keys": lambda number: None,
        "a key for each job": lambda number: b"%d" % number,
        "200 keys in random order": lambda number: b"%d" % random.randrange(200),
        "200 keys, one after another": lambda number: b"%d" % (number // 500),
    }
    async with new_node() as (node, client):
        for label, key_of in shapes.items():
            name = await filled(client, map(key_of, range(100_000)))
            async with client.queue(name, group=name) as queue:
                node_s = node.cpu_seconds()
                await queue.run(handle, concurrency=100, limit=100_000)
            print(f"{label:30} {(node.cpu_seconds() - node_s) * 10:5.1f} µs in the node")


async def main(parts: list[str], jobs: int, rounds: int) -> None:
    for part in (backlog, limit, cost, drain):
        if not parts or part.__name__ in parts:
            await part(jobs, rounds)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", choices=["backlog", "limit", "cost", "drain"])
    parser.add_argument("--jobs", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    uvloop.run(main(**vars(parser.parse_args())))
