"""A majority of the voters is lost with its disks, and an operator begins a new quorum with the node that is left."""

import asyncio
import json
import shutil
from collections.abc import Iterable

import pytest

from ottla.client.client import Client, connect
from tests.helpers.polling import until
from tests.helpers.ports import free_ports

from .harness import Cluster, NodeProcess, ottla
from .node_checks import started, until_voters

pytestmark = [pytest.mark.slow, pytest.mark.processes]

TOPIC = "load"
PARTITIONS = 3


async def produce(client: Client, acknowledged: list[bytes]) -> None:
    """Send records with acks=all until cancelled."""
    async with client.producer(linger_ms=0) as producer:
        for number in range(1_000_000):
            value = b"%d" % number
            await producer.send(TOPIC, value, partition=number % PARTITIONS)
            acknowledged.append(value)


async def read_all(node: NodeProcess) -> set[bytes]:
    done = await asyncio.to_thread(ottla, "consume", TOPIC, "--servers", node.address)
    assert done.returncode == 0, done
    return {line.encode() for line in done.stdout.splitlines()}


async def in_sync(client: Client) -> list[set[int]]:
    return [set(each.state.isr) for each in (await client.admin.describe_topic(TOPIC)).partitions]


async def until_in_sync(client: Client, count: int) -> None:
    await until(lambda: in_sync(client), accept=lambda isrs: all(len(isr) >= count for isr in isrs), interval_s=0.2)


async def until_without_leader(node: NodeProcess) -> None:
    await until(
        lambda: asyncio.to_thread(node.describe), accept=lambda state: state["quorum_leader"] is None, interval_s=0.1
    )


async def recover(node: NodeProcess, *arguments: str) -> str:
    done = await asyncio.to_thread(ottla, "quorum", "recover", "--servers", node.address, *arguments)
    assert done.returncode == 0, done
    return done.stdout + done.stderr


async def begin_new_quorum(node: NodeProcess, number: int, *arguments: str) -> None:
    cluster_id = json.loads((node.directory / "identity.json").read_text())["cluster_id"]
    reported = await recover(node, "--from", str(number), "--cluster-id", cluster_id, *arguments)
    assert f"n{number} leads a new quorum" in reported


async def lose(nodes: Iterable[NodeProcess]) -> None:
    for node in nodes:
        await node.kill()


async def test_the_node_that_is_left_begins_a_new_quorum_and_keeps_every_record(tmp_path):
    async with Cluster(tmp_path, 3, "--insecure") as cluster:
        left, lost = cluster.node(2), [cluster.node(1), cluster.node(3)]
        acknowledged: list[bytes] = []
        async with connect(cluster.servers) as client:
            await client.admin.create_topic(TOPIC, partitions=PARTITIONS, replication=3)
            loading = asyncio.create_task(produce(client, acknowledged))
            while len(acknowledged) < 500:
                await asyncio.sleep(0.05)
            assert await in_sync(client) == [{1, 2, 3}] * PARTITIONS
            assert "nothing to recover" in await recover(left)
            await lose(lost)
            loading.cancel()
            await asyncio.gather(loading, return_exceptions=True)
        for node in lost:
            shutil.rmtree(node.directory)
        await until_without_leader(left)

        reported = await recover(left)
        assert "Missing of 3 voters: n1 (" in reported
        assert "ottla quorum recover --from 2" in reported
        wrong = await asyncio.to_thread(
            ottla, "quorum", "recover", "--servers", left.address, "--from", "2", "--cluster-id", "another"
        )
        assert wrong.returncode == 1
        await begin_new_quorum(left, 2)

        for node in lost:  # empty machines with the old names
            await node.start()
        for node in lost:
            await node.until_ready()
        async with asyncio.timeout(120), connect([left.address]) as client:
            new = sorted(int(node.endpoint.broker_id) for node in (await client.admin.describe_cluster()).nodes)[-2:]
            await until_voters(client, 2, *new)
            await until_in_sync(client, 1)
            for number in ("1", "3"):
                moved = await asyncio.to_thread(
                    ottla, "node", "decommission", number, "--servers", left.address, "-y", "--watch"
                )
                assert moved.returncode == 0, moved
            await until_in_sync(client, 3)
            assert await read_all(left) >= set(acknowledged)
            async with client.producer() as producer:
                await producer.send(TOPIC, b"after")


@pytest.mark.nightly
async def test_old_nodes_that_return_follow_the_new_quorum(tmp_path):
    secret = tmp_path / "cluster.key"
    secret.write_text("a secret of the cluster")
    secret.chmod(0o600)
    async with Cluster(tmp_path, 3, "--secret-file", str(secret)) as cluster:
        left, lost = cluster.node(3), [cluster.node(1), cluster.node(2)]
        acknowledged: list[bytes] = []
        async with connect(cluster.servers) as client:
            await client.admin.create_topic(TOPIC, partitions=PARTITIONS, replication=3)
            loading = asyncio.create_task(produce(client, acknowledged))
            while len(acknowledged) < 200:
                await asyncio.sleep(0.05)
            await lose(lost)
            await until_without_leader(left)
            refused = await asyncio.to_thread(ottla, "quorum", "recover", "--servers", left.address)
            assert refused.returncode == 1
            assert "--secret-file" in refused.stderr
            await begin_new_quorum(left, 3, "--secret-file", str(secret))
            before = len(acknowledged)
            for node in lost:
                await node.start()
            for node in lost:
                await node.until_ready()
                assert "OTTLA-QUORUM-RECOVERED" in node.log
            await until_in_sync(client, 3)
            async with asyncio.timeout(60):
                while len(acknowledged) < before + 100:  # the same client goes on
                    await asyncio.sleep(0.05)
            loading.cancel()
            await asyncio.gather(loading, return_exceptions=True)
            await until_voters(client, 1, 2, 3)
        assert await read_all(lost[0]) >= set(acknowledged)


async def test_a_node_without_a_vote_begins_with_its_copy(tmp_path):
    ports = free_ports(2)
    only = NodeProcess(1, ports[0], tmp_path / "n1", [])
    observer = NodeProcess(2, ports[1], tmp_path / "n2", ["--join", only.address])
    async with started(only):
        await only.until_ready()
        async with started(observer):
            await observer.until_ready()
            async with connect([only.address]) as client:
                await client.admin.create_topic("kept", partitions=1, replication=1)
            await observer.stop()
            await observer.start()  # a copy is written at the start, and then once a minute
            await observer.until_ready()
            copy = observer.directory / "raft" / "copy.snapshot"
            async with asyncio.timeout(120):
                while not copy.exists() or b"kept" not in copy.read_bytes():
                    await asyncio.sleep(0.05)
            await lose([only])
            shutil.rmtree(only.directory)
            await observer.kill()
            await observer.start()  # now only the file is left
            assert "ottla quorum recover --from 2" in await until_surveyed(observer)
            await begin_new_quorum(observer, 2)
            await observer.until_ready()
            async with connect([observer.address]) as client:
                assert "kept" in [topic.name for topic in await client.admin.list_topics()]
                await client.admin.create_topic("new", partitions=1, replication=1)


async def until_surveyed(node: NodeProcess) -> str:
    """Return the output of the command, once the node answers."""
    for _ in range(20):
        done = await asyncio.to_thread(ottla, "quorum", "recover", "--servers", node.address)
        if done.returncode == 0:
            return done.stdout + done.stderr
    raise AssertionError(f"{done}\n{node.log[-4000:]}")
