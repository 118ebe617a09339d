"""Compares the undelete of a large topic with that of a small one: ``python -m tests.benchmarks.bench_undelete``.

Records have 1 KB. Each topic is deleted a second after its last write, and undeleted two seconds later.
"""

import argparse
import asyncio
import statistics
import tempfile
import time
from pathlib import Path

from ottla.client import connect
from tests.processes.harness import Cluster

from .bench_backup import PROBES, TOPIC, fill

ROUNDS = 5


async def undelete_s(client):
    await asyncio.sleep(1)
    await client.admin.delete_topic(TOPIC)
    await asyncio.sleep(2)
    began_s = time.perf_counter()
    await client.admin.undelete_topic(TOPIC)
    return time.perf_counter() - began_s


async def run(megabytes, nodes, directory):
    async with Cluster(directory, nodes) as cluster, connect(cluster.servers) as client:
        for size in 1, megabytes:
            await fill(client, size)
            times_s = [await undelete_s(client) for _ in range(ROUNDS)]
            print(f"{size} MB: median {statistics.median(times_s):.2f} s of", *(f"{each:.2f}" for each in times_s))
            for topic in TOPIC, PROBES:
                await client.admin.delete_topic(topic, for_good=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=1_000)
    parser.add_argument("--nodes", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(run(options.megabytes, options.nodes, Path(directory)))


if __name__ == "__main__":
    main()
