"""Measures how soon three nodes have three voters, and how long writes wait when one of them is lost.

    python -m tests.benchmarks.bench_growing [--rounds 3]

One node starts alone, and two others join it. A producer writes one record at a time to three partitions with three
replicas. Then a node is killed, and its disk removed: the first one in the first round, and so on. A new node starts
at its address and replaces it, until `ottla status`, `health` and `doctor --strict` report no problem.
"""

import argparse
import asyncio
import shutil
import statistics
import tempfile
import time
from pathlib import Path

from ottla.client.client import Client, connect
from tests.processes.harness import NodeProcess, free_ports, ottla

WRITE_S = 6.0
KILL_AFTER_S = 2.0


async def until_three_vote(client: Client) -> None:
    while True:
        nodes = (await client.admin.describe_cluster()).nodes
        if all(node.details is not None and len(node.details.voters) == 3 for node in nodes):
            return
        await asyncio.sleep(0.02)


async def longest_wait(client: Client, lost: NodeProcess) -> float:
    """Return the longest time for which a record waited. The ``lost`` node is killed in between."""
    longest, count, began = 0.0, 0, time.perf_counter()
    async with client.producer(linger_ms=0) as producer:
        while (now := time.perf_counter()) - began < WRITE_S:
            if lost.running and now - began > KILL_AFTER_S:
                await lost.kill()
                shutil.rmtree(lost.directory)
            sent = time.perf_counter()
            await producer.send("load", b"x", partition=count % 3)
            longest, count = max(longest, time.perf_counter() - sent), count + 1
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


async def main(rounds: int) -> None:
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
    asyncio.run(main(parser.parse_args().rounds))
