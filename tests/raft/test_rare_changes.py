"""Rare cases in changes and recoveries of the quorum, each as a short story."""

import asyncio

from ottla.client.client import connect
from tests.simulation.invariants import check_equal_logs
from tests.simulation.recovery import Operator
from tests.simulation.world import CLIENT, SimulatedCluster, seeded

from .cluster import World
from .consensus.voter_sets import change, grown, set_of
from .controller.quorum_members import members, then
from .whole_nodes import FORGOTTEN_S, QuorumRoles, live

DEAD = {"silent_s": 400.0, "behind": None}


def test_one_spare_node_replaces_one_of_two_dead_voters() -> None:
    known, voters = members(1, 2, 3, 4, 5, 6, n4=DEAD, n5=DEAD), (1, 2, 3, 4, 5)
    while (following := then(voters, known)) is not None:
        voters = following
    assert len(voters) == 5
    assert 6 in voters


def test_a_learner_that_has_fallen_silent_gets_no_vote() -> None:
    world, leader = grown()
    world.crash(3, power=True)
    world.run(3, 0.05)
    change(leader, set_of(1, 2))
    world.run(0.5)
    assert change(leader, set_of(1, 2, 3)) is not None


def test_a_new_leader_does_not_count_on_a_voter_that_it_has_never_heard() -> None:
    world = World(1, 3)
    dead = world.run_to_leader().id
    world.crash(dead, power=True)
    recoverable = world.run_to_leader()
    assert "OTTLA-QUORUM-UNSAFE" in str(change(recoverable, set_of(recoverable.id, dead)))


def test_a_removed_voter_that_loses_its_power_is_dialled_no_more() -> None:
    async def story(cluster: SimulatedCluster) -> None:
        voter_manager = QuorumRoles(cluster)
        await voter_manager.begin()
        follower = voter_manager.follower()
        assert follower is not None
        await voter_manager.set_number(1)
        await asyncio.sleep(1)  # it is removed, and not an observer yet
        cluster.power_loss(follower.host)
        await asyncio.sleep(2 * FORGOTTEN_S)

    live(1, story)


def test_a_partition_that_is_added_before_and_after_a_recovery_has_equal_replicas() -> None:
    """Node 1 is down while a topic grows. The quorum is recovered from it, and the topic grows again."""

    async def create(servers: list[str]) -> None:
        async with connect(servers) as client:
            await client.admin.create_topic("t", partitions=1, replication=3)

    async def grow_and_write(servers: list[str], values: list[bytes]) -> None:
        async with connect(servers) as client, client.producer(acks=1) as producer:
            await client.admin.grow_topic("t", 2)
            for value in values:
                await producer.send("t", value, partition=1)

    async def story(cluster: SimulatedCluster) -> None:
        spawn = cluster.loop.spawn
        cluster.start_all()
        await cluster.until_ready()
        await spawn(CLIENT, create(cluster.servers))
        cluster.kill("b1")
        await asyncio.sleep(5)
        await spawn(CLIENT, grow_and_write(cluster.servers[1:], [b"old"] * 3))
        await asyncio.sleep(1)
        cluster.kill("b2")
        cluster.kill("b3")
        await spawn(CLIENT, Operator(cluster, "b1", seeded(1, "operator"), "").recover())
        await spawn(CLIENT, grow_and_write(cluster.servers[:1], [b"new"] * 5))
        cluster.start_all()
        await asyncio.sleep(5)
        await cluster.until(cluster.in_sync, "whole again")
        await asyncio.sleep(2)
        check_equal_logs(cluster)

    live(1, story)
