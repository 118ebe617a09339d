"""Data of an old stream may arrive after that of its successor, and must then be ignored."""

import asyncio

import pytest

from ottla.broker.api import transactions
from ottla.broker.peers.controller_channel import LinkLost
from ottla.broker.peers.coordinator_messages import WriteMarkersRequest

from .workload import Workload
from .world import SimulatedCluster, simulate


@pytest.mark.slow
def test_a_followers_old_stream_does_not_speak_for_it_once_it_has_a_new_one() -> None:
    async def story(cluster: SimulatedCluster) -> None:
        workload = Workload(cluster)
        cluster.start_all()
        await cluster.until_ready()
        await workload.start()
        await asyncio.sleep(1)
        for follower in cluster.hosts:
            for leader in cluster.hosts:
                if leader != follower:
                    cluster.slow_link(follower, leader, 2.0)
                    await asyncio.sleep(1)
                    cluster.strand(follower, leader)
                    await asyncio.sleep(1.5)
                    cluster.heal()
        await workload.finish()
        await asyncio.sleep(6)  # longer than a follower may lag
        await cluster.until(cluster.in_sync, "whole again", 10)

    for seed in range(1):
        outcome = simulate(seed, story)
        assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


def test_markers_that_arrive_after_their_retry_are_not_written(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without KIP-890 they would end the producer's next transaction, since it has the same epoch."""
    written = []

    async def write_markers(*arguments):
        written.append(arguments)
        return []

    async def story(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready()
        coordinator, leader, _ = (member.node.components for member in cluster.running())
        send = coordinator.apis.coordinator_client.send
        await send(leader.node_id, WriteMarkersRequest(()))
        cluster.get_stuck(b"markers", 10.0)
        with pytest.raises(LinkLost):
            await send(leader.node_id, WriteMarkersRequest(()))
        await send(leader.node_id, WriteMarkersRequest(()))
        assert len(written) == 2
        await asyncio.sleep(15)
        assert len(written) == 2

    monkeypatch.setattr(transactions, "write_markers", write_markers)
    outcome = simulate(0, story)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"
