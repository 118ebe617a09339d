"""A node starts while a disk of ``log.dirs`` is not mounted, and later with it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from ottla.broker.node import Node
from ottla.broker.settings import Settings
from ottla.client import Client, connect
from ottla.log.environment.storage import SystemStorage
from tests.helpers.diagnosis import examine

pytestmark = pytest.mark.slow

PARTITIONS = 4


@asynccontextmanager
async def running(directory: Path) -> AsyncIterator[Client]:
    disks = f"{directory}/disk1/ottla,{directory}/disk2/ottla"
    node = Node(Settings(data=str(directory / "n1"), http="127.0.0.1:0", kafka="off", log_dirs=disks), version="test")
    try:
        await node.start()
        async with connect(f"127.0.0.1:{node.port}") as client:
            yield client
    finally:
        await node.stop()


def swap(directory: Path) -> None:
    """Mount or unmount the second disk. What was written below its mount point is hidden while it is mounted."""
    (directory / "hidden").mkdir(exist_ok=True)
    (directory / "disk2").rename(directory / "moving")
    (directory / "hidden").rename(directory / "disk2")
    (directory / "moving").rename(directory / "hidden")


async def leaderless(client: Client) -> list[int]:
    (topic,) = await client.admin.list_topics(current=True)
    return [state.partition for state in topic.partitions if state.leader is None]


async def written(directory: Path) -> None:
    """Leave a topic with two partitions on each disk. One of those on the second disk is empty."""
    async with running(directory) as client, client.producer() as producer:
        await client.admin.create_topic("orders", partitions=PARTITIONS)
        await client.admin.describe_topic("orders")  # waits for the logs
        empty = await asyncio.to_thread(lambda: min(directory.glob("disk2/ottla/orders-*")))
        for number in {*range(PARTITIONS)} - {int(empty.name[-1])}:
            await producer.send("orders", b"tea", partition=number)


async def test_the_free_space_of_a_node_is_that_of_its_fullest_disk(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(SystemStorage, "free_bytes", lambda self, path: (5 if "disk2" in path.parts else 9) << 30)
    async with running(tmp_path) as client:
        (node,) = (await client.admin.describe_cluster()).nodes
        assert node.details.free_bytes == 5 << 30


async def test_its_logs_lead_again(tmp_path: Path) -> None:
    await written(tmp_path)
    swap(tmp_path)
    for _ in range(2):
        async with running(tmp_path) as client:
            assert len(await leaderless(client)) == 2
            findings = examine(await client.admin.describe_cluster(), await client.admin.list_topics())
            assert [each.severity for each in findings if "is not mounted" in each.remedy] == ["error"]
            assert not [each for each in findings if "Start the nodes" in each.remedy]
    swap(tmp_path)
    async with running(tmp_path) as client:
        assert await leaderless(client) == []
        async with client.consumer("orders") as consumer:
            assert len([record async for record in consumer.read_to_end()]) == PARTITIONS - 1


async def test_its_old_logs_do_not_replace_records_that_were_written_meanwhile(tmp_path: Path) -> None:
    await written(tmp_path)
    swap(tmp_path)
    async with running(tmp_path) as client, client.producer() as producer:
        number, _ = await leaderless(client)
        await client.admin.elect_leaders([("orders", number)], unclean=True)
        await producer.send("orders", b"newer", partition=number)
    swap(tmp_path)
    for _ in range(2):
        async with running(tmp_path) as client:
            assert await leaderless(client) == [number]


async def test_the_empty_logs_of_a_new_disk_never_lead_by_themselves(tmp_path: Path) -> None:
    await written(tmp_path)
    (tmp_path / "disk2").rename(tmp_path / "dead")
    for _ in range(3):  # the new disk, its empty mount point, and the new disk again
        async with running(tmp_path) as client:
            assert len(await leaderless(client)) == 2
        swap(tmp_path)


async def test_a_topic_that_is_made_meanwhile_stays_whole(tmp_path: Path) -> None:
    """It has the name of a deleted topic, whose logs return with the disk. Some of its partitions are empty."""
    await written(tmp_path)
    swap(tmp_path)
    async with running(tmp_path) as client:
        await client.admin.delete_topic("orders")
        await client.admin.create_topic("orders", partitions=PARTITIONS)
        async with client.producer() as producer:
            for number in range(2):
                await producer.send("orders", b"new", partition=number)
    swap(tmp_path)
    async with running(tmp_path) as client:
        assert await leaderless(client) == []
        async with client.consumer("orders") as consumer:
            assert [record.value async for record in consumer.read_to_end()] == [b"new"] * 2
