"""Runs a story of an SDK client against a simulated cluster."""

from collections.abc import Awaitable, Callable
from typing import Any

from ottla.client.client import Client, connect

from .world import CLIENT, SimulatedCluster, simulate

ROUND_TRIP_S = 0.06
ClientStory = Callable[[SimulatedCluster, Client], Awaitable[Any]]


def with_client(story: ClientStory, seed: int = 0, *, is_distant: bool = False, **options: Any) -> Any:
    """Run ``story`` on the client's host, with the topic ``t`` of three partitions. Each node's rack is its name."""

    async def as_client(cluster: SimulatedCluster) -> Any:
        async with connect(cluster.servers) as client:
            await client.admin.create_topic("t", partitions=3, replication=3, config={"key.index": "true"})
            return await story(cluster, client)

    async def run(cluster: SimulatedCluster) -> Any:
        cluster.loop.network.loss = cluster.loop.slow_disk_probability = 0
        for host, member in cluster.members.items():
            member.settings["rack"] = host
        cluster.start_all()
        await cluster.until_ready()
        for host in cluster.hosts if is_distant else ():
            cluster.delay(host, ROUND_TRIP_S)
        return await cluster.loop.spawn(CLIENT, as_client(cluster))

    outcome = simulate(seed, run, **options)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"
    return outcome.result


async def leader_host(client: Client, topic: str, partition: int) -> str:
    leader = (await client.cluster.current_topic(topic)).partitions[partition].leader
    return client.cluster.brokers[leader].rack


async def values(client: Client, topic: str = "t", **options: Any) -> list[bytes]:
    async with client.consumer(topic, **options) as consumer:
        return [record.value async for record in consumer.read_to_end()]
