"""Compares the start, memory and idle CPU of a node with those of another installation, such as an earlier release.

    python -m tests.benchmarks.bench_idle THIS/bin/ottla OTHER/bin/ottla [--rounds 9]

Both must be ordinary installations, with compiled bytecode. Single nodes start in turns. Then two clusters of three
nodes are idle side by side: first without topics, then with one of six partitions. Nothing is asserted.
"""

import argparse
import asyncio
import statistics
import tempfile
import time
from pathlib import Path

from ottla.client.client import connect
from tests.benchmarks.bench_cluster import Figures, OttlaServers
from tests.processes.harness import Cluster

SIDES = ("this", "other")
UNITS = (("CPU", "%"), ("memory", "MB"))
SETTLE_S = 3.0
IDLE_S = 5.0


def cluster_of(program: Path, directory: Path, size: int) -> Cluster:
    cluster = Cluster(Path(tempfile.mkdtemp(dir=directory)), size, kafka=True)
    for node in cluster:
        node.command = (str(program.absolute()), "start")
    return cluster


async def measure_start(figures: Figures, programs: list[Path], directory: Path) -> None:
    for side, program in zip(SIDES, programs, strict=True):
        cluster, started = cluster_of(program, directory, 1), time.perf_counter()
        async with cluster:
            figures.add(f"{side} start, s", time.perf_counter() - started)


async def measure_idle(figures: Figures, clusters: list[Cluster], state: str) -> None:
    await asyncio.sleep(SETTLE_S)
    servers = [OttlaServers(cluster) for cluster in clusters]
    before = [each.cpu_seconds() for each in servers]
    await asyncio.sleep(IDLE_S)
    for side, cluster, each, cpu in zip(SIDES, clusters, servers, before, strict=True):
        figures.add(f"{side} CPU {state}, %", (each.cpu_seconds() - cpu) / len(cluster.nodes) / IDLE_S * 100)
        figures.add(f"{side} memory {state}, MB", statistics.mean(node.rss_bytes() for node in cluster) / 1e6)


async def run(programs: list[Path], rounds: int, directory: Path) -> Figures:
    figures = Figures()
    for number in range(2 * rounds + 1):
        await measure_start(figures if number else Figures(), programs, directory)
    for _ in range(rounds):  # with new clusters, because it matters how their timers happen to coincide
        async with cluster_of(programs[0], directory, 3) as this, cluster_of(programs[1], directory, 3) as other:
            await measure_idle(figures, [this, other], "without topics")
            for cluster in (this, other):
                async with connect(cluster.servers) as client:
                    await client.admin.create_topic("idle", partitions=6, replication=3)
            await measure_idle(figures, [this, other], "with a topic")
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs=2, type=Path)
    parser.add_argument("--rounds", type=int, default=9)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="ottla-bench-") as directory:
        figures = asyncio.run(run(options.programs, options.rounds, Path(directory)))
    print(f"{'one node':<28}{'this':>8}{'other':>8}{'ratio':>8}")
    idle = (f"{what} {state}, {unit}" for state in ("without topics", "with a topic") for what, unit in UNITS)
    for name in ("start, s", *idle):
        this, other = (f"{side} {name}" for side in SIDES)
        print(f"{name:<28}{figures.median(this):8.2f}{figures.median(other):8.2f}{figures.ratio(this, other):8.2f}")


if __name__ == "__main__":
    main()
