"""If a log is damaged while its node runs, the copy is fetched anew without a restart."""

import asyncio
from random import Random

import pytest

from ottla.client.client import connect
from ottla.log.partition.partition_log import PartitionLog
from tests.chaos.rot import rot_log

from .invariants import check_equal_logs
from .workload import Workload
from .world import CLIENT, Member, Outcome, SimulatedCluster, seeded, simulate

SCRUBBED = {"log_scrub_interval_ms": 500}


def quarantined(member: Member) -> int:
    assert member.node is not None
    assert member.node.components is not None
    return len(member.node.components.logs.quarantined)


def log_to_damage(member: Member, rng: Random) -> PartitionLog:
    assert member.node is not None
    assert member.node.components is not None
    return rng.choice([log for log in member.node.components.logs.logs() if log.size_bytes])


def a_log_rots(seed: int) -> Outcome:
    async def story(cluster: SimulatedCluster) -> None:
        workload, rng = Workload(cluster), seeded(seed, "victim")
        cluster.start_all()
        await cluster.until_ready()
        await workload.start()
        await asyncio.sleep(3)
        victim = cluster.members[rng.choice(cluster.hosts)]
        process = victim.process
        while rot_log(victim.storage, log_to_damage(victim, rng), rng) is None:
            pass
        await cluster.until(lambda: quarantined(victim) == 1, "set aside")
        await cluster.until(cluster.in_sync, "whole again")
        assert victim.process == process
        await workload.finish()
        check_equal_logs(cluster)

    return simulate(seed, story, settings=SCRUBBED)


@pytest.mark.quick_cases(seed=1)
@pytest.mark.parametrize("seed", range(8))
def test_a_damaged_copy_is_refetched_while_the_node_runs(seed: int) -> None:
    outcome = a_log_rots(seed)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


def test_the_only_copy_is_left_alone() -> None:
    async def write(cluster: SimulatedCluster) -> None:
        async with connect(cluster.servers) as client, client.producer() as producer:
            await client.admin.create_topic("t", partitions=1, replication=1)
            for _ in range(20):
                await producer.send("t", b"value")

    async def story(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready()
        await cluster.loop.spawn(CLIENT, write(cluster))
        [member] = cluster.members.values()
        assert member.node is not None
        assert member.node.components is not None
        while rot_log(member.storage, log_to_damage(member, seeded(1, "log")), seeded(1, "bytes")) is None:
            pass
        manager = member.node.components.manager
        await cluster.until(lambda: bool(manager.offline), "found")
        await asyncio.sleep(10)
        assert manager.offline
        assert quarantined(member) == 0

    outcome = simulate(1, story, brokers=1, settings=SCRUBBED)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"
