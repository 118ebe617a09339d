"""Real processes form one cluster in any start order, and a node that does not belong to it names the reason."""

import asyncio
import contextlib
import shutil

import pytest

from ottla.client.client import connect
from tests.helpers.polling import until
from tests.helpers.ports import free_ports

from .harness import Cluster, NodeProcess
from .node_checks import TIMEOUT_S, refusal, started, writes_and_reads

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.fixture
async def cluster(tmp_path):
    async with Cluster(tmp_path) as cluster:
        yield cluster


def node_with(cluster: Cluster, number: int, *arguments: str) -> NodeProcess:
    """Return a node on the directory and port of one of the cluster's, with other arguments."""
    former = cluster.node(number)
    return NodeProcess(number, former.port, former.directory, list(arguments))


async def identity(node: NodeProcess) -> tuple[str, int]:
    """Return the cluster id and the node id that the node reports."""
    async with asyncio.timeout(TIMEOUT_S), connect([node.address]) as client:
        described = await client.admin.describe_cluster()
    return described.cluster_id, described.answered_by


async def assert_one_cluster(cluster: Cluster) -> None:
    identities = [await identity(node) for node in cluster]
    assert len({cluster_id for cluster_id, _ in identities}) == 1
    assert [number for _, number in identities] == [node.number for node in cluster]


@pytest.mark.quick_cases(order=1)
@pytest.mark.parametrize("order", [(3, 2, 1), (1, 2, 3), (2, 3, 1)], ids=str)
async def test_three_nodes_form_in_any_order(tmp_path, order):
    """Each node starts once the one before names those that it waits for.

    None is ready before the last one has come.
    """
    cluster = Cluster(tmp_path)
    try:
        for number in order[:-1]:
            node = cluster.node(number)
            await node.start()
            await until(
                lambda node=node: "OTTLA-FORMING: waiting for" in node.log,
                "it says that it waits",
                explain=node.log_tail,
            )
            assert cluster.node(order[-1]).address in node.log
        assert not any((tmp_path / f"n{number}" / "wal").exists() for number in order)
        await cluster.node(order[-1]).start()
        for node in cluster:
            await node.until_ready()
        await assert_one_cluster(cluster)
        await writes_and_reads(cluster.servers, "formed")
    finally:
        await cluster.__aexit__()


async def test_nodes_that_are_killed_while_they_form_still_form(tmp_path):
    cluster = Cluster(tmp_path)
    try:
        for number in (1, 2):
            node = cluster.node(number)
            await node.start()
            await until(lambda node=node: "OTTLA-FORMING" in node.log, "it says that it waits", explain=node.log_tail)
            await node.kill()
        await cluster.start()
        await assert_one_cluster(cluster)
    finally:
        await cluster.__aexit__()


async def test_a_bootstrapping_node_with_another_list_is_waited_for_by_name(tmp_path):
    """A list can still be corrected until a cluster has formed, so this is reported and not refused."""
    cluster = Cluster(tmp_path)
    others = ",".join(cluster.servers[:2])
    try:
        await cluster.node(1).start()
        await cluster.node(3).start()
        async with started(node_with(cluster, 2, "--join", others)):
            output = f"{cluster.node(2).address} (it was started with another list: {others})"
            await until(
                lambda: output in cluster.node(1).log, "node 1 names the other list", explain=cluster.node(1).log_tail
            )
            assert cluster.node(1).running
        await cluster.node(2).start()
        for node in cluster:
            await node.until_ready()
        await assert_one_cluster(cluster)
    finally:
        await cluster.__aexit__()


async def test_a_voter_with_another_list_is_refused(cluster):
    await cluster.node(3).stop()
    output = await refusal(node_with(cluster, 3, "--join", ",".join(cluster.servers[1:])))
    assert output.startswith("OTTLA-JOIN-MISMATCH")
    await cluster.node(3).start()
    await cluster.node(3).until_ready()
    await writes_and_reads(cluster.servers, "after")


@pytest.mark.nightly
async def test_a_cluster_is_found_again_after_all_its_addresses_have_changed(cluster, tmp_path):
    """The new addresses are in --join. A fourth node, an observer, finds the voters there, too."""
    ports = free_ports(6)
    fourth = NodeProcess(4, ports[4], tmp_path / "n4", ["--join", cluster.servers[0]])
    async with started(fourth):
        await fourth.until_ready()
        await writes_and_reads(cluster.servers, "before")
    await asyncio.gather(fourth.stop(), *(node.stop() for node in cluster))
    join = ["--join", ",".join(f"127.0.0.1:{port}" for port in ports[:3])]
    nodes = [*cluster, fourth]
    moved = [NodeProcess(node.number, port, node.directory, join) for node, port in zip(nodes, ports, strict=False)]
    async with contextlib.AsyncExitStack() as stack:
        for node in moved:
            await stack.enter_async_context(started(node))
        for node in moved:
            await node.until_ready()
        await writes_and_reads([moved[3].address], "after")
        # The log now has the new addresses of all voters but the leader.
        async with started(NodeProcess(5, ports[5], tmp_path / "n5", join)) as fifth:
            await fifth.until_ready()


async def test_nodes_that_do_not_belong_are_refused_and_harm_nobody(cluster, tmp_path):
    (port,) = free_ports(1)
    taken = cluster.node(1).directory
    second = NodeProcess(1, port, taken, ["--join", ",".join(cluster.servers)])
    output = await refusal(second)
    assert output.startswith("OTTLA-DIRECTORY-LOCKED")
    assert str(taken) in output

    assert all(node.running for node in cluster)
    await assert_one_cluster(cluster)
    await writes_and_reads(cluster.servers, "unharmed")


async def test_a_newcomer_may_name_itself_beside_the_cluster(cluster, tmp_path):
    """All nodes can have the same list then, also after the cluster has grown."""
    (port,) = free_ports(1)
    listed = ",".join((*cluster.servers, f"127.0.0.1:{port}"))
    async with started(NodeProcess(4, port, tmp_path / "newcomer", ["--join", listed])) as newcomer:
        await newcomer.until_ready()
        assert (await identity(newcomer))[0] == (await identity(cluster.node(1)))[0]


async def test_a_voter_fetches_a_lost_log_but_is_refused_without_its_identity(cluster):
    """Without its identity, it could be any node."""
    damaged = cluster.node(1)
    await damaged.kill()
    shutil.rmtree(damaged.directory / "raft" / "wal")
    await damaged.start()
    await damaged.until_ready()
    assert "quorum.files_damaged" in damaged.log
    await damaged.kill()
    (damaged.directory / "identity.json").unlink()
    assert (await refusal(damaged)).startswith("OTTLA-IDENTITY-LOST")
    await writes_and_reads(cluster.servers, "without-it")


async def test_a_voter_needs_no_join_to_come_back(cluster):
    await writes_and_reads(cluster.servers, "before")
    before = await identity(cluster.node(2))
    assert await cluster.node(2).stop() == 0
    async with started(node_with(cluster, 2)) as again:
        await again.until_ready()
        assert await identity(again) == before
        await writes_and_reads([again.address], "after")
