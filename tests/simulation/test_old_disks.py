"""A voter starts on an old copy of its disk, as after the return to a snapshot of a virtual machine."""

import asyncio
from pathlib import Path
from unittest import mock

import pytest

from ottla.broker.server.registration import RunRegistration
from ottla.broker.server.startup import FILE_NAME, OLD_COPY_NAME
from ottla.client.client import connect
from ottla.log.partition.checkpoint import write_atomically

from .damage.files import read_files
from .world import CLIENT, Member, SimulatedCluster, simulate

pytestmark = pytest.mark.slow


async def never_ends(run: RunRegistration) -> None:
    await asyncio.sleep(1_000)


def quorum_of(member: Member):
    assert member.node is not None
    assert member.node.components is not None
    return member.node.components.quorum


@pytest.mark.parametrize("is_interrupted", [False, True], ids=["one start", "killed before it registers"])
def test_the_node_votes_again_and_does_not_lead_with_its_old_records(is_interrupted: bool) -> None:
    async def prepare(cluster: SimulatedCluster, replicas: list[int]) -> None:
        async with connect(cluster.servers) as client:
            await client.admin.create_topic("t", partitions=1, replication=2, config={"min.insync.replicas": 2})
            await client.admin.move_partitions({("t", 0): replicas})

    async def write(cluster: SimulatedCluster) -> None:
        async with connect(cluster.servers) as client, client.producer() as producer:
            await client.admin.create_topic("later", partitions=1, replication=1)
            await producer.send("t", b"not in the copy")

    async def read(cluster: SimulatedCluster) -> bytes:
        async with connect(cluster.servers) as client, client.consumer("t", start="earliest") as consumer:
            await client.admin.create_topic("with-its-vote", partitions=1, replication=1)
            async with asyncio.timeout(30):
                return (await anext(aiter(consumer))).value

    async def story(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready()
        *voters, observer = cluster.members.values()
        leader = next(member for member in voters if quorum_of(member).is_leader)
        voter = next(member for member in voters if member is not leader)
        replicas = [member.node.components.node_id for member in (voter, observer)]
        await cluster.loop.spawn(CLIENT, prepare(cluster, replicas))
        await asyncio.sleep(4)
        copy = voter.storage.copy()
        await cluster.loop.spawn(CLIENT, write(cluster))
        for member in (observer, voter):  # both are complete when they end, so both may lead
            cluster.kill(member.host)
            await asyncio.sleep(4)

        voter.storage = copy
        if is_interrupted:
            with mock.patch.object(RunRegistration, "recover", never_ends):
                cluster.start(voter.host)
                await asyncio.sleep(5)
                assert quorum_of(voter).went_back
                assert quorum_of(voter).takes_part
                cluster.kill(voter.host)
        cluster.start(voter.host)
        await cluster.until(lambda: voter.ready and quorum_of(voter).takes_part, "voting again")
        assert not voter.storage.exists(voter.node.path / OLD_COPY_NAME)
        await asyncio.sleep(4)
        cluster.start(observer.host)
        await cluster.until(cluster.in_sync, "in sync")
        cluster.kill(leader.host)
        assert await cluster.loop.spawn(CLIENT, read(cluster)) == b"not in the copy"

    outcome = simulate(1, story, observers=1)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


async def values(cluster: SimulatedCluster, count: int) -> list[bytes]:
    async with connect(cluster.servers) as client, client.consumer("t", start="earliest") as consumer:
        records = aiter(consumer)
        async with asyncio.timeout(30):
            return [(await anext(records)).value for _ in range(count)]


async def stopped_in_turn(cluster: SimulatedCluster):
    """Stop the whole cluster. The logs of the last node return to a snapshot from before the second record."""

    async def write(value: bytes) -> None:
        async with connect(cluster.servers) as client, client.producer() as producer:
            if value == b"old":
                await client.admin.create_topic("t", partitions=1, replication=3)
            await producer.send("t", value)
        await asyncio.sleep(6)  # the followers store the high watermark

    cluster.start_all()
    await cluster.until_ready()
    first, second, last = cluster.members.values()
    await cluster.loop.spawn(CLIENT, write(b"old"))
    logs = last.node.path / "logs"
    snapshot = read_files(last.storage, logs)
    await cluster.loop.spawn(CLIENT, write(b"new"))
    for member in (first, second, last):
        cluster.kill(member.host)
        await asyncio.sleep(6)
    for name in read_files(last.storage, logs):
        last.storage.remove(logs / name)
    for name, data in snapshot.items():
        write_atomically(last.storage, logs / name, data)
    return first, second, last


def test_a_follower_deposes_a_leader_that_cannot_know_that_it_is_an_old_copy() -> None:
    async def story(cluster: SimulatedCluster) -> None:
        first, second, last = await stopped_in_turn(cluster)
        cluster.start(last.host)
        cluster.start(first.host)
        await asyncio.sleep(20)
        cluster.start(second.host)
        await cluster.until_ready()
        await cluster.until(cluster.in_sync, "in sync")
        guards = [each.node.components.replication.truncation_guard for each in (first, second, last)]
        assert [guard.dropped for guard in guards] == [0, 0, 0]
        assert await cluster.loop.spawn(CLIENT, values(cluster, 2)) == [b"old", b"new"]

    outcome = simulate(1, story)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


def test_a_follower_reports_the_committed_records_that_an_unclean_election_removes() -> None:
    async def elect(cluster: SimulatedCluster, node: int) -> None:
        async with connect(cluster.servers) as client:
            await client.admin.elect_leaders([("t", 0)], unclean=True, leader=node)

    async def describe(cluster: SimulatedCluster):
        async with connect(cluster.servers) as client:
            return await client.admin.describe_cluster()

    async def story(cluster: SimulatedCluster) -> None:
        first, second, last = await stopped_in_turn(cluster)
        last.storage.remove(Path(f"/{last.host}/{FILE_NAME}"))  # so the quorum does not trust its replicas
        cluster.start(last.host)
        cluster.start(first.host)
        await asyncio.sleep(20)
        await cluster.loop.spawn(CLIENT, elect(cluster, last.node.components.node_id))
        await asyncio.sleep(5)
        cluster.start(second.host)
        await cluster.until_ready()
        await cluster.until(cluster.in_sync, "in sync")
        guards = [each.node.components.replication.truncation_guard for each in (first, second, last)]
        assert [guard.dropped for guard in guards] == [1, 1, 0]
        described = await cluster.loop.spawn(CLIENT, describe(cluster))
        dropped = {each.details.node_id: each.details.dropped for each in described.nodes}
        (copy,) = dropped[second.node.components.node_id]
        assert b"new" in b"".join(read_files(second.storage, Path(copy)).values())

    outcome = simulate(1, story)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"
