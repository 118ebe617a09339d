"""Measures how soon three nodes have three voters, and how long writes wait when one of them is lost.

    python -m tests.benchmarks.bench_growing [--rounds 3]
    python -m tests.benchmarks.bench_growing --partitions 1000 [--rounds 3]

One node starts alone, and two others join it. A producer writes one record at a time to three partitions with three
replicas. Then a node is killed, and its disk removed: the first one in the first round, and so on. A new node starts
at its address and replaces it, until `ottla status`, `health` and `doctor --strict` report no problem.

With --partitions, three nodes have so many partitions with three replicas and 20 KB each, and two nodes join. A
producer sends 50 records a second to all partitions in turn, without waiting for responses. The benchmark counts the
replicas that move, and compares the latency from the first move to the last change of a leader with that before.
"""

import argparse
import asyncio
import os
import shutil
import statistics
import tempfile
import time
from collections import Counter
from concurrent.futures import Executor, ProcessPoolExecutor
from itertools import count, takewhile
from math import inf
from multiprocessing import get_context
from pathlib import Path

from ottla.client.client import Client, connect
from tests.helpers.ports import free_ports
from tests.processes.harness import Cluster, NodeProcess, ottla

WRITE_S = 6.0
KILL_AFTER_S = 2.0
RECORDS_PER_S, RECORD = 50, b"x" * 1_000
BEFORE_S, QUIET_S = 20.0, 15.0


async def until_three_vote(client: Client) -> None:
    while True:
        nodes = (await client.admin.describe_cluster()).nodes
        if all(node.details is not None and len(node.details.voters) == 3 for node in nodes):
            return
        await asyncio.sleep(0.02)


async def longest_wait(client: Client, lost: NodeProcess) -> float:
    """Return the longest time for which a record waited. The ``lost`` node is killed in between."""
    longest, sends, began = 0.0, 0, time.perf_counter()
    async with client.producer(linger_ms=0) as producer:
        while (now := time.perf_counter()) - began < WRITE_S:
            if lost.running and now - began > KILL_AFTER_S:
                await lost.kill()
                shutil.rmtree(lost.directory)
            sent = time.perf_counter()
            await producer.send("load", b"x", partition=sends % 3)
            longest, sends = max(longest, time.perf_counter() - sent), sends + 1
    return longest


async def until_healthy(servers: str, old: int, new: int) -> None:
    replace = ("node", "replace", str(old), "--by", str(new), "--watch", "--yes")
    replaced = await asyncio.to_thread(ottla, *replace, "--servers", servers)
    assert replaced.returncode == 0, replaced.stderr
    while True:
        commands = (("status",), ("health",), ("doctor", "--strict"))
        status, *others = [await asyncio.to_thread(ottla, *command, "--servers", servers) for command in commands]
        is_whole = "3 voters, one may fail" in status.stdout and "problem" not in status.stdout
        if is_whole and not any(each.returncode for each in others):
            return


async def one_round(directory: Path, number: int) -> tuple[float, float, float]:
    ports = free_ports(3)
    first = NodeProcess(1, ports[0], directory / "n1", [])
    others = [NodeProcess(i + 2, ports[i + 1], directory / f"n{i + 2}", ["--join", first.address]) for i in range(2)]
    nodes = [first, *others]
    lost, servers = nodes[number % 3], ",".join(node.address for node in nodes)
    new = NodeProcess(4, lost.port, lost.directory, ["--join", servers])
    try:
        await first.start()
        await first.until_ready()
        for node in others:
            await node.start()
        for node in others:
            await node.until_ready()
        began = time.perf_counter()
        async with connect(servers) as client:
            await until_three_vote(client)
            voting_s = time.perf_counter() - began
            await client.admin.create_topic("load", partitions=3, replication=3)
            old = lost.describe()["node_id"]
            waited_s = await longest_wait(client, lost)
        began = time.perf_counter()
        await new.start()
        await new.until_ready()
        await asyncio.wait_for(until_healthy(servers, old, new.describe()["node_id"]), 120)
        return voting_s, waited_s, time.perf_counter() - began
    finally:
        for node in (*nodes, new):
            if node.running:
                await node.kill()


async def produce(client: Client, partitions: int, latencies: list[tuple[float, float]], end: asyncio.Future) -> None:
    """Send at a fixed rate until ``end``. Notes when each record was due, and how long it took from then."""

    async def send(number: int, due_s: float) -> None:
        await producer.send("load", RECORD, partition=number % partitions)
        latencies.append((due_s, time.perf_counter() - due_s))

    async with client.producer(linger_ms=0) as producer, asyncio.TaskGroup() as sends:
        began_s = time.perf_counter()
        for number in takewhile(lambda _: not end.done(), count()):
            due_s = began_s + number / RECORDS_PER_S
            if (early_s := due_s - time.perf_counter()) > 0:
                await asyncio.sleep(early_s)
            sends.create_task(send(number, due_s))


def watch_moves(servers: list[str]) -> tuple[float, float, int, Counter[int], Counter[int]]:
    """Return the times of the first and last change, the replicas added, and each node's replicas and leaderships."""

    async def watch() -> tuple[float, float, int, Counter[int], Counter[int]]:
        changes, added, known = [], 0, None
        async with connect(servers) as client, asyncio.timeout(900):
            while not changes or time.perf_counter() - changes[-1] < QUIET_S:
                asked_s = time.perf_counter()
                await asyncio.sleep(1)
                (topic,) = [each for each in await client.admin.list_topics() if each.name == "load"]
                now = [(each.leader, each.replicas) for each in topic.partitions]
                if known is not None and now != known:
                    changes += asked_s, time.perf_counter()
                    added += sum(len({*new} - {*old}) for (_, old), (_, new) in zip(known, now, strict=True))
                known = now
        held = Counter(node for _, replicas in now for node in replicas)
        return changes[0], changes[-1], added, held, Counter(leader for leader, _ in now)

    return asyncio.run(watch())


def percentiles_ms(latencies: list[tuple[float, float]], first_s: float, last_s: float) -> tuple[float, float]:
    cuts = statistics.quantiles((took * 1000 for due_s, took in latencies if first_s <= due_s <= last_s), n=100)
    return cuts[49], cuts[98]


async def grow(directory: Path, partitions: int, watcher: Executor) -> None:
    """``watcher`` is another process, so that reading the metadata does not delay the producer."""
    latencies: list[tuple[float, float]] = []
    async with Cluster(directory, 3) as cluster, connect(cluster.servers) as client:
        await client.admin.create_topic("load", partitions=partitions, replication=3)
        async with client.producer() as producer:
            await asyncio.gather(*(producer.send("load", RECORD * 20, partition=n) for n in range(partitions)))
        watching = asyncio.get_running_loop().run_in_executor(watcher, watch_moves, cluster.servers)
        producing = asyncio.create_task(produce(client, partitions, latencies, watching))
        await asyncio.sleep(5 + BEFORE_S)
        joined_s, joining = time.perf_counter(), ["--join", ",".join(cluster.servers)]
        for number, port in enumerate(free_ports(2), 4):
            cluster.nodes.append(NodeProcess(number, port, directory / f"n{number}", joining))
            await cluster.nodes[-1].start()
        first_s, last_s, added, held, led = await watching
        await producing
    necessary = 3 * partitions * 2 // 5
    print(
        f"{added} replicas moved, {added / necessary:.2f} of the necessary {necessary}, in {last_s - first_s:.0f} s; "
        f"replicas {sorted(held.values())}, leaders {sorted(led.values())}; load average {os.getloadavg()[0]:.1f}"
    )
    before = percentiles_ms(latencies, joined_s - BEFORE_S, joined_s)
    for name, *times in (
        ("before", joined_s - BEFORE_S, joined_s),
        ("during", first_s, last_s),
        ("after", last_s, inf),
    ):
        median, p99 = percentiles_ms(latencies, *times)
        print(
            f"  {name:6} p50 {median:6.1f} ms   p99 {p99:6.1f} ms   {p99 / before[1]:.2f} of the p99 before", flush=True
        )


async def main(rounds: int, partitions: int | None) -> None:
    if partitions is not None:
        for _ in range(rounds):
            with tempfile.TemporaryDirectory() as directory, ProcessPoolExecutor(1, get_context("spawn")) as watcher:
                await grow(Path(directory), partitions, watcher)
        return
    found = []
    for number in range(rounds):
        with tempfile.TemporaryDirectory() as directory:
            found.append(await one_round(Path(directory), number))
    names = ("three voters after", "longest wait of a record", "healthy with a new node")
    for name, times in zip(names, zip(*found, strict=True), strict=True):
        print(f"{name:26} {statistics.median(times):5.2f} s   ({min(times):.2f} to {max(times):.2f})")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--partitions", type=int, help="measure the growth from three to five nodes instead")
    options = parser.parse_args()
    asyncio.run(main(options.rounds, options.partitions))
