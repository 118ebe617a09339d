"""Nodes that do not vote, on real processes: a fourth one that joins later, and a voter that lost its disk."""

import asyncio
import json

import pytest

from ottla.client.client import connect
from tests.helpers.polling import until
from tests.helpers.ports import free_ports

from .harness import Cluster, NodeProcess, ottla
from .node_checks import refusal, started, writes_and_reads

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.fixture
async def cluster(tmp_path):
    async with Cluster(tmp_path) as cluster:
        yield cluster


def newcomer(tmp_path, join: str, name: str = "newcomer") -> NodeProcess:
    (port,) = free_ports(1)
    return NodeProcess(4, port, tmp_path / name, ["--join", join])


def identity(node: NodeProcess) -> dict:
    return json.loads((node.directory / "identity.json").read_text())


async def test_a_fourth_node_joins_by_any_address_and_is_a_full_broker(cluster, tmp_path):
    fourth = newcomer(tmp_path, cluster.servers[1])
    async with started(fourth):
        await fourth.until_ready()
        assert fourth.describe()["node_id"] == 4
        async with connect([fourth.address]) as client:
            await client.admin.create_topic("spread", partitions=8, replication=3)
            topic = await client.admin.describe_topic("spread")
        held = [partition.state for partition in topic.partitions if 4 in partition.state.replicas]
        assert held, "it gets its share of the replicas"
        await writes_and_reads([fourth.address], "first")

        # A fifth one joins through it, an observer itself; a kill and a restart change nobody's id.
        fifth = newcomer(tmp_path, fourth.address, "another")
        async with started(fifth):
            await fifth.until_ready()
            assert fifth.describe()["node_id"] == 5
            await fourth.kill()
            await writes_and_reads(cluster.servers, "without-it")
            await fourth.start()
            await fourth.until_ready()
            assert (fourth.describe()["node_id"], fifth.describe()["node_id"]) == (4, 5)


async def test_an_observer_continues_when_any_voter_is_killed(cluster, tmp_path):
    fourth = newcomer(tmp_path, ",".join(cluster.servers))
    async with started(fourth):
        await fourth.until_ready()
        for voter in cluster:
            await voter.kill()
            async with connect([fourth.address]) as client:
                await client.admin.create_topic(f"without-{voter.number}", partitions=1, replication=3)
            await voter.start()
            await voter.until_ready()


async def test_a_wiped_voter_comes_back_with_a_new_id_and_a_new_vote(cluster, tmp_path):
    """It may have voted and cannot remember it, so it must not vote with its old id again (defect D11)."""
    await writes_and_reads(cluster.servers, "before")
    wiped = cluster.node(2)
    await wiped.kill()
    wiped.directory.rename(tmp_path / "old-disk")
    await wiped.start()
    await wiped.until_ready()
    assert wiped.describe()["node_id"] == 4
    assert identity(wiped)["node_id"] == 4
    await writes_and_reads([wiped.address], "with-a-new-id")

    # The new id replaces the old one among the voters, so another node may fail.
    def voters(node: NodeProcess) -> list[int]:
        return [voter[0] for voter in node.describe()["voters"]]

    survivor, third = cluster.node(1), cluster.node(3)
    await until(
        lambda: all(voters(node) == [1, 3, 4] for node in cluster), "n4 votes in place of n2", explain=survivor.log_tail
    )
    await third.kill()
    await writes_and_reads([wiped.address], "without-the-third")
    await third.start()
    await third.until_ready()
    await writes_and_reads([wiped.address], "again")

    # The cluster forgets the number that it had as a voter.
    arguments = ("node", "decommission", "2", "-y", "--watch", "--servers", survivor.address)
    done = await asyncio.to_thread(ottla, *arguments)
    assert done.returncode == 0, done.stderr
    async with connect([survivor.address]) as client:
        assert [node.endpoint.broker_id for node in (await client.admin.describe_cluster()).nodes] == [1, 3, 4]
    await writes_and_reads([wiped.address], "afterwards")

    # The old disk learns that, and its node ends.
    returned = NodeProcess(2, free_ports(1)[0], tmp_path / "old-disk", ["--join", ",".join(cluster.servers)])
    async with started(returned):
        assert await returned.ended() != 0
    assert "OTTLA-DECOMMISSIONED" in returned.log


async def test_who_cannot_prove_to_belong_is_given_nothing(tmp_path):
    secret, other = tmp_path / "secret", tmp_path / "other"
    secret.write_text("the secret of this cluster")
    other.write_text("the secret of another one")
    async with Cluster(tmp_path, 1, "--secret-file", str(secret)) as cluster:
        (port,) = free_ports(1)
        arguments = ["--join", cluster.servers[0], "--secret-file", str(other)]
        stranger = NodeProcess(4, port, tmp_path / "stranger", arguments)
        async with started(stranger):
            await until(lambda: "another cluster secret" in stranger.log, "it says why", explain=stranger.log_tail)
            assert identity(stranger)["state"] == "forming"


async def test_an_observer_of_one_cluster_is_not_taken_by_another(cluster, tmp_path):
    """Its directory has the data of the other cluster."""
    fourth = newcomer(tmp_path, cluster.servers[0])
    async with started(fourth):
        await fourth.until_ready()
    await fourth.stop()
    (tmp_path / "other").mkdir()
    async with Cluster(tmp_path / "other", 1) as other:
        moved = NodeProcess(4, fourth.port, fourth.directory, ["--join", other.servers[0]])
        output = await refusal(moved)
        assert output.startswith("OTTLA-JOIN-MISMATCH")


async def test_what_is_current_is_asked_of_the_quorum_by_any_node(cluster, tmp_path):
    fourth = newcomer(tmp_path, cluster.servers[0])
    async with started(fourth):
        await fourth.until_ready()
        for number, server in enumerate([*cluster.servers, fourth.address]):
            async with connect([cluster.servers[number % 3]]) as writer, connect([server]) as reader:
                await writer.admin.create_topic(f"made-{number}", partitions=1, replication=1)
                names = {topic.name for topic in await reader.admin.list_topics(current=True)}
                assert f"made-{number}" in names
