"""Measures what the progress of groups and the history cost a running node while nobody looks.

    python -m tests.benchmarks.bench_progress OTHER/bin/ottla [--topics 10000] [--groups 1000]

Two single nodes run side by side: this installation, and one that measures only on request, such as 0.4.0. Each group
is behind in ten topics, and a tenth of the groups commits every five seconds. Nothing is asserted.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from pathlib import Path

from ottla.client.administration.group_admin import set_commits
from ottla.client.client import Client, connect
from ottla.protocol.message import pieces
from tests.benchmarks.bench_cluster import OttlaServers
from tests.benchmarks.bench_idle import cluster_of

TOPICS_OF_GROUP, RECORDS, ROUNDS, ROUND_S = 10, 40, 32, 5.0


async def commit(client: Client, groups: range, topics: int, offset: int) -> None:
    for some in pieces(groups, 20):
        of_groups = {n: (f"t{(n * TOPICS_OF_GROUP + at) % topics}" for at in range(TOPICS_OF_GROUP)) for n in some}
        commits = {f"g{n}": {(topic, 0): (offset, "") for topic in own} for n, own in of_groups.items()}
        await asyncio.gather(*(set_commits(client.cluster, *each) for each in commits.items()))


async def fill(client: Client, topics: int, groups: int) -> None:
    async with client.producer() as producer:
        for some in pieces(range(topics), 100):
            await asyncio.gather(*(client.admin.create_topic(f"t{n}", partitions=1) for n in some))
            await asyncio.gather(*(producer.send(f"t{n}", b"x" * 100) for n in some for _ in range(RECORDS)))
    await commit(client, range(groups), topics, 0)


async def run(other: Path, topics: int, groups: int, directory: Path) -> None:
    this = Path(sys.executable).with_name("ottla")
    async with (
        cluster_of(this, directory, 1) as first,
        cluster_of(other, directory, 1) as second,
        connect(first.servers) as one,
        connect(second.servers) as two,
    ):
        await asyncio.gather(fill(one, topics, groups), fill(two, topics, groups))
        await asyncio.sleep(60)  # for the first measurement, which reads a record of each partition
        servers = [OttlaServers(cluster) for cluster in (first, second)]
        before, began_s = [each.cpu_seconds() for each in servers], time.monotonic()
        for offset in range(1, ROUNDS + 1):
            commits = (commit(client, range(groups // 10), topics, offset) for client in (one, two))
            await asyncio.gather(*commits, asyncio.sleep(ROUND_S))
        seconds = time.monotonic() - began_s
        shares = [100 * (each.cpu_seconds() - cpu_s) / seconds for each, cpu_s in zip(servers, before, strict=True)]
        print(f"this: {shares[0]:.1f} % of a core, other: {shares[1]:.1f} %, difference: {shares[0] - shares[1]:.1f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=Path)
    parser.add_argument("--topics", type=int, default=10_000)
    parser.add_argument("--groups", type=int, default=1_000)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="ottla-bench-") as directory:
        asyncio.run(run(options.other, options.topics, options.groups, Path(directory)))


if __name__ == "__main__":
    main()
