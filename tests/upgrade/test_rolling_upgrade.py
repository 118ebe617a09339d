"""A loaded cluster changes its release node by node, returns to the old one, and changes again. No client notices."""

import asyncio
import json
import shutil
from contextlib import nullcontext
from pathlib import Path

import pytest

from ottla.client import Client, ConfigError, OttlaError, connect
from ottla.protocol.metadata import BrokerEndpoint
from ottla.raft.peers.feature_levels import KNOWN
from tests.compatibility.stored import codecs_of
from tests.conftest import NIGHTLY
from tests.helpers.ports import free_ports
from tests.processes.failover import make_topic, resumed, until_in_sync
from tests.processes.harness import Cluster, NodeProcess, ottla
from tests.released.releases import COMMITS, LEVELS

from .clients import Clients, KafkaClients
from .releases import Release, exchange
from .transactions import Transactions

pytestmark = [pytest.mark.real_system, pytest.mark.processes]

COMMANDS = 2_500 if NIGHTLY else 1_100
"""Changes of the metadata at each stage. Nodes compare digests of the metadata after every 1,000."""
TOPICS = ("new-sdk", "old-sdk", "kafka")
FORWARD = ("new",)
BACK_AND_FORWARD = ("new", "old", "new, killed")


@pytest.fixture(params=sorted(COMMITS, key=LEVELS.__getitem__, reverse=True))
def released(request: pytest.FixtureRequest, tmp_path: Path) -> Release:
    return Release(request.param, tmp_path / "released")


@pytest.mark.quick_cases(stages=1, released=3)
@pytest.mark.parametrize("stages", [FORWARD, BACK_AND_FORWARD], ids=["forward", "back-and-forward"])
async def test_a_loaded_cluster_changes_its_release_node_by_node(
    released: Release, stages: tuple[str, ...], tmp_path: Path
) -> None:
    cluster, level = Cluster(tmp_path, 3, kafka=True), LEVELS[released.commit]
    for node in cluster:
        node.environment = released.environment
    async with cluster:
        gone = await add_an_observer_and_lose_another(cluster, tmp_path)
        for topic in TOPICS:
            await make_topic(cluster.servers, topic, partitions=3)
        async with (
            Clients(cluster.servers, "new-sdk") as load,
            KafkaClients(cluster.servers, "kafka", cluster.kafka_servers) as kafka_load,
            released.clients(cluster.servers, "old-sdk"),
            Transactions(cluster.servers) if level > 1 else nullcontext(),
        ):
            for stage in stages:
                for done, node in enumerate(await asyncio.to_thread(in_order, cluster), 1):
                    await exchange(node, released if stage == "old" else None, kill="killed" in stage)
                    await until_in_sync(cluster.servers)
                    if done == 2:  # two releases at once
                        await change_metadata(cluster.servers)
                await asyncio.gather(resumed(load), resumed(kafka_load))
            for step in range(level + 1, KNOWN.newest + 1):
                await finalize(cluster, step, [gone] if step == level + 1 else [])
            await brokers_compress(cluster)
            await asyncio.gather(resumed(load), resumed(kafka_load))
        await refuses_the_old_release(cluster.node(3), released)
        await exchange(cluster.node(3), None)
        await until_in_sync(cluster.servers)
        for node in cluster:
            assert "DIVERGED" not in node.log
            assert "Traceback" not in node.log, node.log[-3000:]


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


async def finalize(cluster: Cluster, level: int, gone: list[int]) -> None:
    without = [f"--without={number}" for number in gone]
    done = await asyncio.to_thread(ottla, "upgrade", "finalize", "-y", *without, "--servers", cluster.servers[0])
    assert (done.returncode, f"The cluster is at level {level}." in done.stderr) == (0, True), done.stderr
    for node in cluster:
        assert (node.directory / f"metadata-at-level-{level - 1}.snapshot").exists()
        reported = await asyncio.to_thread(node.describe)
        assert (reported["cluster_level"], reported["sealed"]) == (level, True)
    async with connect(cluster.servers) as client:
        assert {node.broker_id for node in await endpoints(client)}.isdisjoint(gone)


async def test_three_releases_share_a_cluster_at_the_level_that_all_know(tmp_path: Path) -> None:
    first, second = (Release(commit, tmp_path / commit) for commit in ("6aea680", "aedb104"))
    cluster = Cluster(tmp_path, 3)
    cluster.node(2).environment, cluster.node(3).environment = first.environment, second.environment
    async with cluster:
        await make_topic(cluster.servers, "t", partitions=3)
        async with Clients(cluster.servers, "t") as load:
            await resumed(load)
            await is_not_finalized(cluster, 2, cluster.node(2))
            await exchange(cluster.node(2), None)
            await until_in_sync(cluster.servers)
            await finalize(cluster, 2, [])
            await resumed(load)
            await is_not_finalized(cluster, 3, cluster.node(3))
        for node in cluster:
            assert "Traceback" not in node.log, node.log[-3000:]


async def is_not_finalized(cluster: Cluster, level: int, old: NodeProcess) -> None:
    """Check that the command names the old node, and that the controller refuses a client which does not check."""
    number = (await asyncio.to_thread(old.describe))["node_id"]
    done = await asyncio.to_thread(ottla, "upgrade", "finalize", "-y", "--servers", cluster.servers[0])
    assert done.returncode == 1
    assert f"n{number} runs a release that does not know level {level}" in " ".join(done.stderr.split())
    async with connect(cluster.servers) as client:
        with pytest.raises(OttlaError):
            await client.admin.finalize_upgrade()
    assert (await asyncio.to_thread(cluster.node(1).describe))["cluster_level"] == level - 1


async def brokers_compress(cluster: Cluster) -> None:
    """Check that brokers store batches in the topic's codec, with a setting that only level 3 has."""
    async with connect(cluster.servers) as client, client.producer() as producer:
        config = {"compression.type": "zstd", "compression.zstd.level": "+6"}
        await client.admin.create_topic("zstd", partitions=1, config=config)
        await producer.send("zstd", b"1" * 1_000)
    assert await asyncio.to_thread(codecs_of, cluster.kafka_servers, "zstd", 1) == {"zstd"}


async def refuses_the_old_release(node: NodeProcess, released: Release) -> None:
    assert await node.stop() == 0
    node.environment = released.environment
    await node.start()
    assert await node.ended() != 0
    assert "OTTLA-FORMAT-UNKNOWN" in node.log
