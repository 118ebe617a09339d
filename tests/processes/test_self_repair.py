"""Real nodes under load repair a lost disk without any command, and survive the next loss. ``-s`` shows the times."""

import asyncio
import shutil
import time
from itertools import pairwise

import pytest

from ottla.client.client import Client, connect
from tests.helpers.ports import free_ports

from .harness import NodeProcess
from .load import Load, verify

TOPIC = "events"
WAIT_S = 120


async def until_in_sync(client: Client, nodes: set[int]) -> None:
    """Wait until these nodes are the replicas of every partition, and in sync."""
    while True:
        partitions = [each for topic in await client.admin.list_topics() for each in topic.partitions]
        if all(set(each.replicas) == set(each.isr) == nodes for each in partitions):
            return
        await asyncio.sleep(0.05)


async def until_voting(nodes: list[NodeProcess]) -> None:
    """Wait until each of these nodes knows that they are the voters."""
    while True:
        found = [await asyncio.to_thread(node.describe) for node in nodes]
        if all({voter[0] for voter in each["voters"]} == {other["node_id"] for other in found} for each in found):
            return
        await asyncio.sleep(0.05)


async def until_all_write(load: Load) -> None:
    """Wait until each producer has had further records acknowledged, more than can have been on their way."""
    counts = {number: len(values) + 100 for number, values in load.report.acknowledged.items()}
    while any(len(load.report.acknowledged[number]) < count for number, count in counts.items()):
        await asyncio.sleep(0.05)


@pytest.mark.nightly
@pytest.mark.parametrize(("first", "second"), [(0, 1), (1, 0), (2, 1)])
async def test_an_empty_node_takes_over_and_a_second_loss_stops_no_writes(tmp_path, first: int, second: int) -> None:
    ports = free_ports(3)
    nodes = [NodeProcess(1, ports[0], tmp_path / "n1", [])]
    nodes += [NodeProcess(n, ports[n - 1], tmp_path / f"n{n}", ["--join", nodes[0].address]) for n in (2, 3)]
    servers, lost = [node.address for node in nodes], nodes[first]
    empty = NodeProcess(4, lost.port, lost.directory, ["--join", ",".join(servers)])
    after = [empty if node is lost else node for node in nodes]
    try:
        async with asyncio.timeout(WAIT_S):
            for node in nodes:
                await node.start()
                await node.until_ready()
            await until_voting(nodes)
            async with connect(servers) as client:
                await client.admin.create_topic(TOPIC, partitions=12, replication=3)
                async with Load(servers, TOPIC, producers=12, pause_s=0.02) as load:
                    await load.until_acknowledged(2_000)
                    await lost.kill()
                    shutil.rmtree(lost.directory)
                    started_s = time.monotonic()
                    await empty.start()
                    await empty.until_ready()
                    await until_in_sync(client, {node.describe()["node_id"] for node in after})
                    in_sync_s = time.monotonic() - started_s
                    await until_voting(after)
                    voting_s = time.monotonic() - started_s
                    await until_all_write(load)  # or a pause after the first loss would count for the second
                    killed_s = time.monotonic()
                    await after[second].kill()
                    await until_all_write(load)
            assert not load.report.errors
            assert await verify(servers, TOPIC, load.report) == load.report.total
    finally:
        for node in (*nodes, empty):
            if node.running:
                await node.kill()
    pauses = (b - a for times in load.report.acked_at.values() for a, b in pairwise(times) if b > killed_s)
    print(
        f"\nthe empty node is in sync after {in_sync_s:.1f} s and votes after {voting_s:.1f} s; the second "
        f"loss stops writes for {max(pauses):.2f} s; all {load.report.total} records are stored"
    )
