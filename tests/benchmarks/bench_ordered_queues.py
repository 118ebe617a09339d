"""What the order of keys costs a queue, in interleaved rounds on three nodes.

    python -m tests.benchmarks.bench_ordered_queues [--rounds 3] [--partitions 3]

One worker has 100 handlers, and a job takes 50 ms. Nothing is asserted.
"""

import argparse
import asyncio
import itertools
import statistics
import tempfile
import time
from collections import defaultdict
from pathlib import Path

import uvloop

from ottla.client.client import Client, connect
from tests.processes.harness import Cluster

JOBS, KEYS, HANDLERS, JOB_S = 10_000, 1_000, 100, 0.05
HOT = b"hot"
_numbers = itertools.count()


async def seconds_for(client: Client, partitions: int, *, ordered: bool, with_hot_key: bool = False) -> float:
    """Return the time for JOBS jobs of KEYS keys. With the hot key, one of its jobs comes before each of them."""
    name, left = f"jobs-{next(_numbers)}", JOBS
    await client.admin.create_topic(name, partitions=partitions, replication=3)
    await client.admin.set_queue(name, ordered=ordered)
    async with client.producer() as producer:
        for number in range(JOBS):
            for key in (HOT,) * with_hot_key + (b"%d" % (number % KEYS),):
                producer.send_nowait(name, bytes(100), key=key)

    async def handle(job) -> None:
        nonlocal left
        await asyncio.sleep(JOB_S)
        left -= job.key != HOT
        if not left:
            queue.stop()

    async with client.queue(name, group=name) as queue:
        began = time.perf_counter()
        await queue.run(handle, concurrency=HANDLERS)
        return time.perf_counter() - began


async def main(rounds: int, partitions: int) -> None:
    found: defaultdict[str, list[float]] = defaultdict(list)
    with tempfile.TemporaryDirectory() as directory:
        async with Cluster(Path(directory), 3) as cluster, connect(cluster.servers) as client:
            for _ in range(rounds):
                unordered_s = await seconds_for(client, partitions, ordered=False)
                ordered_s = await seconds_for(client, partitions, ordered=True)
                beside_s = await seconds_for(client, partitions, ordered=True, with_hot_key=True)
                found["ordered, jobs/s"].append(JOBS / ordered_s)
                found["ordered, to the unordered rate"].append(unordered_s / ordered_s)
                found["time beside a key with half of the jobs, to that alone"].append(beside_s / ordered_s)
    for name, figures in found.items():
        print(f"{name:56} {statistics.median(figures):8.2f}   ({min(figures):.2f} to {max(figures):.2f})")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--partitions", type=int, default=3)
    uvloop.run(main(**vars(parser.parse_args())))
