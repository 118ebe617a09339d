"""Starts single node processes, and checks what they serve, report and refuse."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import aiohttp

from ottla.client.client import Client, connect
from tests.helpers.polling import until

from .harness import NodeProcess

TIMEOUT_S = 120.0


async def ending(node: NodeProcess) -> str:
    """Start a node that ends by itself with exit code 1, and return its output."""
    logged_before = len(node.log)
    await node.start()
    try:
        await until(lambda: not node.running, "the node ends", explain=node.log_tail)
    finally:
        if node.running:
            await node.kill()
    assert await node.stop() == 1
    return node.log[logged_before:]


async def refusal(node: NodeProcess) -> str:
    """Return the one line with a code with which the node ends."""
    output = await ending(node)
    assert "Traceback" not in output, output
    line = output.splitlines()[-1]
    assert line.startswith("OTTLA-"), output
    return line


@asynccontextmanager
async def started(node: NodeProcess) -> AsyncIterator[NodeProcess]:
    await node.start()
    try:
        yield node
    finally:
        if node.running:
            await node.kill()


async def writes_and_reads(servers: list[str], topic: str) -> None:
    """Check that a record can be read after every in-sync replica has stored it."""
    async with asyncio.timeout(TIMEOUT_S), connect(servers) as client:
        await client.admin.create_topic(topic, partitions=1, replication=3)
        async with client.producer() as producer:
            await producer.send(topic, b"value")
        async with client.consumer(topic) as consumer:
            assert [record.value async for record in consumer.read_to_end()] == [b"value"]


async def metrics_of(node: NodeProcess) -> Counter[str]:
    async with aiohttp.ClientSession() as session, session.get(f"http://{node.address}/metrics") as response:
        lines = (await response.text()).splitlines() if response.ok else []
    return Counter(
        {name: float(value) for name, _, value in (each.rpartition(" ") for each in lines if each[0] != "#")}
    )


async def until_voters(client: Client, *wanted: int) -> None:
    async with asyncio.timeout(60):
        while True:
            nodes = (await client.admin.describe_cluster()).nodes
            reported = {node.details.node_id: node.details.voters for node in nodes if node.details is not None}
            if all(tuple(number for number, _, _ in voters) == wanted for voters in reported.values()):
                return
            await asyncio.sleep(0.1)
