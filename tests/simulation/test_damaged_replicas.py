"""A damaged log is fetched anew without a restart. What no other node has is kept. See also the package ``damage``."""

import asyncio
from functools import partial
from pathlib import Path
from random import Random

import pytest

from ottla.client.client import Client, connect
from ottla.log.partition.partition_log import PartitionLog
from tests.chaos.rot import rot_log

from .damage.scene import as_client, parts_of, read
from .invariants import check_equal_logs
from .workload import Workload
from .world import CLIENT, Member, Outcome, SimulatedCluster, seeded, simulate

pytestmark = pytest.mark.slow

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


@pytest.mark.parametrize("seed", range(1))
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


async def write_segments(client: Client, replication: int) -> None:
    await client.admin.create_topic("t", partitions=1, replication=replication, config={"internal.segment.bytes": 1024})
    async with client.producer() as producer:
        for _ in range(6):
            await producer.send("t", bytes(400))


async def elect_and_read(client: Client) -> list[int]:
    await client.admin.elect_leaders([("t", 0)], unclean=True)
    return [offset for offset, *_ in await read(client, "t", "read_committed")]


@pytest.mark.parametrize("brokers", [1, pytest.param(3, marks=pytest.mark.slow)])
def test_if_no_replica_has_its_first_segment_the_rest_waits_for_an_operator(brokers: int) -> None:
    async def story(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready()
        await as_client(cluster, partial(write_segments, replication=brokers))
        for _ in range(2):  # another restart does not hide the loss
            for host, member in cluster.members.items():
                cluster.kill(host)
                member.storage.remove(Path(f"/{host}/logs/t-0/{0:020}.log"))
            cluster.start_all()
            await cluster.until_ready()
            await asyncio.sleep(6)
            assert parts_of(cluster, "b1").manager.image.topics["t"].partitions[0].leader is None
            assert [value for *_, value in parts_of(cluster, "b1").replication.damaged_replicas.gauges()] == [1]
        assert await as_client(cluster, elect_and_read) == [2, 3, 4, 5]
        await cluster.until(cluster.in_sync, "whole")

    outcome = simulate(1, story, brokers=brokers)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


@pytest.mark.parametrize("brokers", [1, pytest.param(3, marks=pytest.mark.slow)])
@pytest.mark.parametrize("is_running", [False, True])
def test_deleting_old_files_leaves_nothing_in_quarantine(brokers: int, is_running: bool) -> None:
    async def story(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready()
        await as_client(cluster, partial(write_segments, replication=brokers))
        member = cluster.members["b1"]
        if not is_running:
            await cluster.stop("b1")
        for name in (f"{0:020}.log", "partition.metadata", "leader-epoch-checkpoint"):
            member.storage.remove(Path("/b1/logs/t-0") / name)
        if is_running:
            await as_client(cluster, lambda client: client.admin.scrub_topic("t"))
            await asyncio.sleep(5)
        if is_running and brokers == 1:
            await cluster.stop("b1")
        if member.process is None:
            cluster.start("b1")
        await cluster.until_ready()
        if brokers == 1:
            assert await as_client(cluster, elect_and_read) == [2, 3, 4, 5]
        await cluster.until(cluster.in_sync, "whole")
        assert member.storage.exists(Path(f"/b1/logs/t-0/{0:020}.log")) == (brokers > 1)
        assert not [name for name in member.storage.listdir(Path("/b1/logs")) if name.endswith("-quarantined")]

    outcome = simulate(1, story, brokers=brokers)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


@pytest.mark.parametrize("lost", ["raft", "raft/wal"])
def test_the_only_voter_does_not_start_without_its_log(lost: str) -> None:
    async def story(cluster: SimulatedCluster) -> str:
        cluster.start_all()
        await cluster.until_ready()
        await cluster.stop("b1")
        member = cluster.members["b1"]
        member.storage.remove_tree(Path("/b1") / lost)
        cluster.start("b1")
        await cluster.until(lambda: member.process is None, "refused")
        return member.ends[0]

    outcome = simulate(1, story, brokers=1)
    assert "OTTLA-WAL-DAMAGED" in str(outcome.result), f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


def test_an_operator_can_put_the_only_copy_back() -> None:
    directory = Path("/b1/logs/t-0")

    async def story(cluster: SimulatedCluster) -> list[int]:
        cluster.start_all()
        await cluster.until_ready()
        await as_client(cluster, partial(write_segments, replication=1))
        await cluster.stop("b1")
        member = cluster.members["b1"]
        member.storage.replace(directory / f"{2:020}.log", Path("/saved"))
        cluster.start("b1")
        await cluster.until_ready()
        [lost] = parts_of(cluster, "b1").logs.quarantined
        await cluster.stop("b1")
        member.storage.remove_tree(directory)
        member.storage.replace(lost.path, directory)
        member.storage.replace(Path("/saved"), directory / f"{2:020}.log")
        cluster.start("b1")
        await cluster.until_ready()
        return await as_client(cluster, elect_and_read)

    outcome = simulate(1, story, brokers=1)
    assert outcome.result == [*range(6)], f"{outcome.error!r}\n{outcome.loop.trace.tail()}"
