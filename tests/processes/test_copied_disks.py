"""Somebody copies a voter's data directory, and starts a node on the copy."""

import shutil
import signal
from pathlib import Path

import pytest

from ottla.client.client import Client, connect
from tests.helpers.polling import freeze, until
from tests.helpers.ports import free_ports

from .harness import Cluster, NodeProcess

pytestmark = [pytest.mark.processes, pytest.mark.nightly]


async def follower_and_leader(cluster: Cluster, client: Client) -> tuple[NodeProcess, NodeProcess]:
    await client.admin.create_topic("before", partitions=1, replication=3)
    leader = cluster.node(cluster.node(1).describe()["quorum_leader"])
    return next(node for node in cluster if node is not leader), leader


def copy_disk(node: NodeProcess, to: Path) -> Path:
    freeze(node.pid)
    try:
        return shutil.copytree(node.directory, to)
    finally:
        node.signal(signal.SIGCONT)


async def until_logged(node: NodeProcess, text: str) -> None:
    await until(lambda: text in node.log, explain=node.log_tail, interval_s=0.05)


async def test_a_voter_on_an_old_copy_gets_its_entries_again_and_then_votes(tmp_path: Path) -> None:
    async with Cluster(tmp_path, 3, "--insecure") as cluster, connect(cluster.servers) as client:
        voter, leader = await follower_and_leader(cluster, client)
        copy = copy_disk(voter, tmp_path / "copy")
        async with connect([voter.address]) as its_own:
            await its_own.admin.create_topic("after", partitions=1, replication=3)
        async with client.producer() as producer:
            await producer.send("before", b"not in the copy")
        await voter.kill()
        shutil.rmtree(voter.directory)
        copy.rename(voter.directory)

        await voter.start()
        await voter.until_ready()
        await until_logged(voter, "this node gets the quorum's log")
        assert "OTTLA-LOG-WENT-BACK" in voter.log
        await leader.kill()
        await client.admin.create_topic("with-its-vote", partitions=1, replication=2)
        async with client.consumer("before", start="earliest") as consumer:
            assert (await anext(aiter(consumer))).value == b"not in the copy"


async def test_a_copy_that_runs_beside_the_original_is_named_and_the_original_votes_again(tmp_path: Path) -> None:
    async with Cluster(tmp_path, 3, "--insecure") as cluster, connect(cluster.servers) as client:
        voter, leader = await follower_and_leader(cluster, client)
        arguments = ["--insecure", "--join", ",".join(cluster.servers)]
        twin = NodeProcess(voter.number, free_ports(1)[0], copy_disk(voter, tmp_path / "copy"), arguments)
        await twin.start()
        try:
            await until_logged(twin, "OTTLA-DIRECTORY-COPIED")
            await until_logged(voter, "OTTLA-DIRECTORY-COPIED")
            await client.admin.create_topic("without-both", partitions=1, replication=1)
        finally:
            await twin.kill()
        await leader.kill()
        await client.admin.create_topic("with-its-vote", partitions=1, replication=1)
