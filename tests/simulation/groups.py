"""Finds a group's coordinator in a simulated cluster, and commits offsets."""

import asyncio

from ottla.broker.coordinator.group.decision import INTERNAL_TOPIC
from ottla.broker.coordinator.runtime import partition_of
from ottla.client.client import connect
from ottla.client.cluster.connection import ConnectionLost
from ottla.protocol.error_codes import ErrorCode

from .group_client import GroupClient
from .world import CLIENT, SimulatedCluster

PARTITIONS = 6
SETTINGS = {"group_consumer_heartbeat_interval_ms": 300, "group_consumer_session_timeout_ms": 6_000}


def coordinator_seen_by(cluster: SimulatedCluster, group: str, host: str) -> str | None:
    """Return the host that leads the group's partition, according to this node."""
    member = cluster.members[host]
    if not member.ready or member.node is None or member.node.components is None:
        return None
    topic = member.node.components.manager.image.topics.get(INTERNAL_TOPIC)
    leader = None if topic is None else topic.partitions[partition_of(group, len(topic.partitions))].leader
    return None if leader is None else f"b{leader}"


def coordinator_of(cluster: SimulatedCluster, group: str, without: str = "") -> str | None:
    """Return the group's coordinator, according to the first node that knows it."""
    seen = (coordinator_seen_by(cluster, group, host) for host in cluster.hosts if host != without)
    return next((host for host in seen if host is not None), None)


async def begin(cluster: SimulatedCluster) -> None:
    cluster.start_all()
    await cluster.until_ready(20)

    async def make_topic() -> None:
        async with connect(cluster.servers) as client:
            await client.admin.create_topic("orders", partitions=PARTITIONS, replication=3)

    await cluster.loop.spawn(CLIENT, make_topic())


async def commit_surely(client: GroupClient, offset: int) -> None:
    while True:
        try:
            assert await client.commit("orders", 0, offset) is ErrorCode.NONE
            return
        except ConnectionLost:
            await asyncio.sleep(0.1)
