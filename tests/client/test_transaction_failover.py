"""The coordinator or a leader fails during a transaction."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator

import pytest

import ottla.client as ottla
from ottla.client.testing import LocalCluster, cluster
from ottla.protocol.group_admin import FindCoordinatorRequest, FindCoordinatorResponse

pytestmark = pytest.mark.slow

SECONDS_MAX = 60


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=3, num_partitions=3, broker_session_timeout_ms=1000) as running:
        yield running


async def coordinator(client: ottla.Client, name: str) -> int:
    """Return the node that coordinates a transactional id."""
    found = (await client.cluster.ask_any(FindCoordinatorRequest((name,), transactions=True))).response
    assert isinstance(found, FindCoordinatorResponse)
    assert found.coordinators[0].node_id is not None
    return found.coordinators[0].node_id


async def leader(client: ottla.Client, topic: str) -> int:
    """Return the node that leads the topic's partition 0."""
    topic_id = (await client.cluster.topic(topic)).topic_id
    assert topic_id is not None
    found = client.cluster.leader(topic_id, 0)
    assert found is not None
    return found.broker


async def until_all_serve(client: ottla.Client) -> None:
    while True:
        await client.cluster.refresh()
        if not any(broker.fenced for broker in client.cluster.brokers.values()):
            return
        await asyncio.sleep(0.05)


@pytest.mark.parametrize("find", [coordinator, leader], ids=["coordinator", "leader"])
@pytest.mark.parametrize("fault", ["kill", "pause", "partition"])
async def test_a_transaction_survives(
    servers: LocalCluster, find: Callable[[ottla.Client, str], Awaitable[int]], fault: str
) -> None:
    name = f"{find.__name__}-{fault}"
    async with asyncio.timeout(SECONDS_MAX), ottla.connect(servers) as client:
        await client.admin.create_topic(name, partitions=3)
        async with client.transaction(name) as tx:
            for partition in range(3):
                await tx.send(name, b"before", partition=partition)
            node = await find(client, name)
            getattr(servers, fault)({node} if fault == "partition" else node)
            for partition in range(3):
                tx.send_nowait(name, b"meanwhile", partition=partition)
        async with client.transaction(name) as tx:
            for partition in range(3):
                tx.send_nowait(name, b"next", partition=partition)
        async with client.consumer(name) as consumer:
            values = [(await anext(consumer)).value for _ in range(9)]  # waits until the partitions know of the commits
        assert sorted(filter(None, values)) == [b"before"] * 3 + [b"meanwhile"] * 3 + [b"next"] * 3
        servers.heal()
        servers.start(node)
        await until_all_serve(client)
