"""Hundreds of topics that are created at once on real nodes: every call succeeds, and the quorum keeps its leader."""

import asyncio

import pytest

from ottla.client.client import connect

from .harness import Cluster

pytestmark = [pytest.mark.slow, pytest.mark.processes]

TOPICS = 60
PARTITIONS = 10


async def offices(cluster: Cluster) -> set[tuple[int, int]]:
    """Return the quorum's terms and leaders, as the nodes see them."""
    seen = [await asyncio.to_thread(node.describe) for node in cluster]
    return {(node["quorum_term"], node["quorum_leader"]) for node in seen}


async def test_a_burst_of_new_topics_fails_no_call_and_unseats_no_leader(tmp_path):
    async with Cluster(tmp_path) as cluster, connect(cluster.servers) as client:
        before = await offices(cluster)
        assert len(before) == 1
        names = {f"topic-{number}" for number in range(TOPICS)}
        await asyncio.gather(
            *(client.admin.create_topic(name, partitions=PARTITIONS, replication=3) for name in sorted(names))
        )
        found = {topic.name: len(topic.partitions) for topic in await client.admin.list_topics(current=True)}
        assert found == dict.fromkeys(names, PARTITIONS)
        assert await offices(cluster) == before
