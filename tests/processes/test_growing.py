"""A cluster that began with one node: three nodes have three voters, and then any of them may be lost."""

import asyncio
import shutil
from contextlib import AsyncExitStack

import pytest

from ottla.cli.main import run
from ottla.client.client import Client, connect
from tests.helpers.ports import free_ports

from .harness import Cluster, NodeProcess
from .node_checks import started, until_voters

pytestmark = [pytest.mark.slow, pytest.mark.processes]


async def keep_writing(client: Client, over: asyncio.Event) -> int:
    """Write until it is over, and return the number of records. Raises an error if a record is refused."""
    count = 0
    async with client.producer(linger_ms=0) as producer:
        while not over.is_set():
            await producer.send("load", b"%d" % count, partition=count % 3)
            count += 1
            await asyncio.sleep(0.01)
    return count


async def test_one_node_becomes_three_voters_and_the_first_may_be_lost(tmp_path):
    ports = free_ports(3)
    first = NodeProcess(1, ports[0], tmp_path / "n1", [])
    others = [NodeProcess(i + 2, ports[i + 1], tmp_path / f"n{i + 2}", ["--join", first.address]) for i in range(2)]
    servers = [node.address for node in (first, *others)]
    async with started(first):
        await first.until_ready()
        async with started(others[0]), started(others[1]), connect(servers) as client:
            await until_voters(client, 1, 2, 3)
            await client.admin.alter_broker_config(None, {"quorum.replace.ms": "1000"})
            await client.admin.create_topic("load", partitions=3, replication=3)
            over = asyncio.Event()
            writing = asyncio.create_task(keep_writing(client, over))
            await first.kill()
            shutil.rmtree(first.directory)
            await client.admin.create_topic("without-the-first", partitions=1, replication=2)

            # It starts again with an empty disk, and gets its vote back under another number.
            fourth = NodeProcess(4, first.port, first.directory, ["--join", ",".join(servers)])
            async with started(fourth), connect([node.address for node in (*others, fourth)]) as later:
                await until_voters(later, 2, 3, 4)
                await others[0].kill()
                await later.admin.create_topic("without-another", partitions=1, replication=1)
                await others[0].start()
                await others[0].until_ready()
                over.set()
                assert await writing > 0


async def test_a_node_that_lost_its_vote_starts_again(tmp_path):
    async with Cluster(tmp_path, 3, "--insecure") as cluster:
        async with connect(cluster.servers) as client:
            await client.admin.alter_broker_config(None, {"quorum.voters": "1"})
            left = await until_one_voter(client)
        former = next(node for node in cluster if node.number != left)
        await former.kill()
        await former.start()
        await former.until_ready()


async def until_one_voter(client: Client) -> int:
    async with asyncio.timeout(60):
        while True:
            nodes = (await client.admin.describe_cluster()).nodes
            reported = {node.details.voters for node in nodes if node.details is not None}
            if len(reported) == 1 and len(voters := reported.pop()) == 1:
                return int(voters[0][0])
            await asyncio.sleep(0.1)


async def test_topics_whose_factor_nobody_chose_gain_replicas_under_load(tmp_path):
    ports = free_ports(3)
    first = NodeProcess(1, ports[0], tmp_path / "n1", [])
    others = [NodeProcess(i + 2, ports[i + 1], tmp_path / f"n{i + 2}", ["--join", first.address]) for i in range(2)]
    gaining, staying = ["load", "undeleted", "restored", "exported"], ["chosen", "kept", "declared", "chosen-undeleted"]

    async def ottla(line):
        assert await asyncio.to_thread(run, [*line.split(), "--servers", first.address]) == 0, line

    async def factors():
        topics = await client.admin.list_topics(current=True)
        return {it.name: {len(each.isr) for each in it.partitions} for it in topics if not it.name.startswith("__")}

    async with started(first), AsyncExitStack() as stack:
        await first.until_ready()
        client = await stack.enter_async_context(connect([first.address]))
        await ottla("topic create restored -p 1")
        await ottla(f"backup create {tmp_path / 'copies'}")
        await client.admin.delete_topic("restored")
        await ottla(f"backup restore {tmp_path / 'copies'} --topic restored")
        for name in ("undeleted", "exported", "kept", "declared", "chosen", "chosen-undeleted"):
            await client.admin.create_topic(name, 2, 1 if name.startswith("chosen") else None)
        for name in ("undeleted", "chosen-undeleted"):
            async with client.producer() as producer:
                await producer.send(name, b"x")
            await client.admin.delete_topic(name)
            await ottla(f"topic undelete {name}")
        await ottla("partition move kept --replicas 1")
        (tmp_path / "f.toml").write_text("[topics.declared]\nreplication = 1\n[topics.exported]\npartitions = 3")
        await ottla(f"apply {tmp_path / 'f.toml'} --allow-key-moves")
        await ottla(f"apply {tmp_path / 'f.toml'} --check")
        over = asyncio.Event()
        writing = asyncio.create_task(keep_writing(client, over))  # its first write creates the topic
        async with asyncio.timeout(60):
            while "load" not in await factors():
                await asyncio.sleep(0.1)
            async with started(others[0]), started(others[1]):
                while await factors() != {name: {3 if name in gaining else 1} for name in gaining + staying}:
                    await asyncio.sleep(0.2)
                over.set()
                written = await writing
                topics = {each.name: each for each in await client.admin.list_topics(current=True)}
                assert not any(each.gains_replicas for topic in topics.values() for each in topic.partitions)
                assert (
                    sum(each.end_offset for each in (await client.admin.describe_topic("load")).partitions) == written
                )
