"""A loaded cluster changes its release node by node, returns to the old one, and changes again. No client notices."""

import asyncio
import json
import shutil
from pathlib import Path

import pytest

from ottla.client import Client, ConfigError, OttlaError, connect
from ottla.protocol.metadata import BrokerEndpoint
from ottla.raft.peers.feature_levels import FULL_STOP, KNOWN
from tests.conftest import NIGHTLY
from tests.helpers.ports import free_ports
from tests.processes.failover import make_topic, resumed, until_in_sync
from tests.processes.harness import Cluster, NodeProcess, ottla
from tests.processes.load import read_stored
from tests.released.releases import LAST, LEVELS

from .clients import Clients, KafkaClients
from .releases import Release, exchange
from .transactions import Transactions

pytestmark = [pytest.mark.real_system, pytest.mark.processes]

COMMANDS = 2_500 if NIGHTLY else 1_100
"""Changes of the metadata at each stage. Nodes compare digests of the metadata after every 1,000."""
TOPICS = ("new-sdk", "old-sdk", "kafka")
FORWARD = ("new",)
BACK_AND_FORWARD = ("new", "old", "new, killed")


@pytest.mark.quick_cases(stages=1)
@pytest.mark.parametrize("stages", [FORWARD, BACK_AND_FORWARD], ids=["forward", "back-and-forward"])
async def test_a_loaded_cluster_changes_its_release_node_by_node(stages: tuple[str, ...], tmp_path: Path) -> None:
    cluster, released = Cluster(tmp_path, 3, kafka=True), Release(LAST, tmp_path / "released")
    for node in cluster:
        node.environment = released.environment
    async with cluster:
        gone = await add_an_observer_and_lose_another(cluster, tmp_path)
        async with connect(cluster.servers) as client:
            # A busy test machine may starve one node, whose demotion would keep it out of the ISRs for two minutes.
            await client.admin.alter_broker_config(None, {"auto.demote": "report"})
        for topic in TOPICS:
            await make_topic(cluster.servers, topic, partitions=3)
        async with (
            Clients(cluster.servers, "new-sdk") as load,
            KafkaClients(cluster.servers, "kafka", cluster.kafka_servers) as kafka_load,
            released.clients(cluster.servers, "old-sdk"),
            Transactions(cluster.servers),
        ):
            for stage in stages:
                for done, node in enumerate(await asyncio.to_thread(in_order, cluster), 1):
                    await exchange(node, released if stage == "old" else None, kill="killed" in stage)
                    await until_in_sync(cluster.servers)
                    if done == 2:  # two releases at once
                        await change_metadata(cluster.servers)
                    if done == 1 and stage != "old":
                        await is_not_finalized(cluster, gone)
                await asyncio.gather(resumed(load), resumed(kafka_load))
            await finalize(cluster, gone)
            await asyncio.gather(resumed(load), resumed(kafka_load))
        await refuses_the_old_release(cluster.node(3), released)
        await exchange(cluster.node(3), None)
        await until_in_sync(cluster.servers)
        for node in cluster:
            assert "DIVERGED" not in node.log
            assert "Traceback" not in node.log, node.log[-3000:]


async def test_health_ends_the_wait_after_the_first_node_and_after_its_rollback(tmp_path: Path) -> None:
    cluster, released = Cluster(tmp_path, 3), Release(LAST, tmp_path / "released")
    for node in cluster:
        node.environment = released.environment
    async with cluster:
        await make_topic(cluster.servers, "t", partitions=3)
        wait = ("health", "-w", "--exit-when-healthy", "-o", "json", "--servers", ",".join(cluster.servers))
        for release in (None, released):
            await exchange(cluster.node(3), release)
            done = await asyncio.to_thread(ottla, *wait)
            assert done.returncode == 0, done.stderr
            assert (json.loads(done.stdout)["diagnosis"] is None) == (release is released)


async def add_an_observer_and_lose_another(cluster: Cluster, directory: Path) -> int:
    """Return the number of the lost node. The cluster still lists it."""
    voters = ",".join(cluster.servers)
    ports = free_ports(4)
    joining = [
        NodeProcess(number, port, directory / f"n{number}", ["--join", voters], kafka_port)
        for number, port, kafka_port in ((4, *ports[:2]), (5, *ports[2:]))
    ]
    for node in joining:
        node.environment = cluster.node(1).environment
        cluster.nodes.append(node)
        await node.start()
    for node in joining:
        await node.until_ready()
    lost = cluster.nodes.pop()
    number = lost.describe()["node_id"]
    await lost.kill()
    shutil.rmtree(lost.directory)
    async with asyncio.timeout(120), connect(cluster.servers) as client:
        while number not in {node.broker_id for node in await endpoints(client) if node.fenced}:
            await asyncio.sleep(0.05)
    return number


async def endpoints(client: Client) -> list[BrokerEndpoint]:
    return [node.endpoint for node in (await client.admin.describe_cluster()).nodes]


def in_order(cluster: Cluster) -> list[NodeProcess]:
    """Return the nodes as `ottla upgrade check` orders them."""
    reported = ottla("upgrade", "check", "-o", "json", "--servers", cluster.servers[0])
    nodes = {node.describe()["node_id"]: node for node in cluster}
    return [nodes[number] for number in json.loads(reported.stdout)["order"] if number in nodes]


async def change_metadata(servers: list[str]) -> None:
    """Send accepted and refused commands, since the digests cover both."""
    async with connect(servers) as client:
        for number in range(0, COMMANDS, 100):
            changes = (
                client.admin.alter_topic_config("kafka", {"retention.ms": 10**9 + one} if one % 5 else {"no.such": 1})
                for one in range(number, number + 100)
            )
            refused = [error for error in await asyncio.gather(*changes, return_exceptions=True) if error is not None]
            assert [type(error) for error in refused] == [ConfigError] * 20, refused


async def finalize(cluster: Cluster, gone: int) -> None:
    level = KNOWN.newest
    done = await asyncio.to_thread(
        ottla, "upgrade", "finalize", "-y", f"--without={gone}", "--servers", cluster.servers[0]
    )
    assert (done.returncode, f"The cluster is at level {level}." in done.stderr) == (0, True), done.stderr
    for node in cluster:
        assert (node.directory / f"metadata-at-level-{level - 1}.snapshot").exists()
        reported = await asyncio.to_thread(node.describe)
        assert (reported["cluster_level"], reported["sealed"]) == (level, True)
    async with connect(cluster.servers) as client:
        assert gone not in {node.broker_id for node in await endpoints(client)}


async def is_not_finalized(cluster: Cluster, gone: int) -> None:
    """Check that the command names an old node, and that the controller refuses a client which does not check."""
    done = await asyncio.to_thread(ottla, "upgrade", "finalize", "-y", "--servers", cluster.servers[0])
    assert done.returncode == 1
    assert f"runs a release that does not know level {KNOWN.newest}" in " ".join(done.stderr.split())
    async with connect(cluster.servers) as client:
        with pytest.raises(OttlaError):
            await client.admin.finalize_upgrade(without=[gone])
    assert (await asyncio.to_thread(cluster.node(1).describe))["cluster_level"] == KNOWN.oldest


@pytest.mark.quick_cases(commit=1)
@pytest.mark.parametrize("commit", [commit for commit in reversed(LEVELS) if commit != LAST])
async def test_an_older_cluster_is_upgraded_only_with_a_full_stop(commit: str, tmp_path: Path) -> None:
    cluster, released = Cluster(tmp_path, 3), Release(commit, tmp_path / "released")
    for node in cluster:
        node.environment = released.environment
    async with cluster:
        await make_topic(cluster.servers, "t", partitions=3)
        async with released.clients(cluster.servers, "t"):
            checked = await asyncio.to_thread(ottla, "upgrade", "check", "--servers", cluster.servers[0])
            assert checked.returncode == 1
            assert FULL_STOP in " ".join(checked.stdout.split()), checked.stdout + checked.stderr
            assert "\norder " not in checked.stdout, "no rolling upgrade is possible"
            early = cluster.node(3)
            assert await early.stop() == 0
            early.environment = None
            await early.start()
            assert await early.ended() != 0
            assert "OTTLA-WRONG-LEVEL" in early.log
            assert FULL_STOP in " ".join(early.log.split())
            await exchange(early, released)  # the refusal has changed nothing
        await asyncio.gather(*(node.stop() for node in cluster))
        await asyncio.gather(*(exchange(node, None) for node in cluster))
        assert (await asyncio.to_thread(early.describe))["cluster_level"] == KNOWN.newest
        assert (await read_stored(cluster.servers, "t")).records
        await refuses_the_old_release(early, released)
        for node in cluster:
            assert "Traceback" not in node.log, node.log[-3000:]


async def refuses_the_old_release(node: NodeProcess, released: Release) -> None:
    assert await node.stop() == 0
    node.environment = released.environment
    await node.start()
    assert await node.ended() != 0
    assert "OTTLA-FORMAT-UNKNOWN" in node.log
