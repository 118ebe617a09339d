"""On a full disk, produces fail with a code, the node stays readable, and it recovers when there is room again."""

import asyncio
import subprocess
from pathlib import Path

import aiohttp
import pytest

from ottla.client.client import connect
from ottla.client.cluster.connection import Connection
from ottla.common.randomness import SystemRandomSource
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.produce import ProducePartition, ProduceRequest, ProduceResult

from .harness import Cluster, NodeProcess

pytestmark = [pytest.mark.slow, pytest.mark.processes]

DISK = "48m"
VALUE = b"x" * 500_000


@pytest.fixture
def small_disk(tmp_path):
    """Make a small file system that is soon full."""
    path = tmp_path / "disk"
    path.mkdir()
    mounted = subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK}", "tmpfs", str(path)], capture_output=True)
    if mounted.returncode:
        pytest.skip(f"cannot mount a small file system here: {mounted.stderr.decode().strip()}")
    yield path
    subprocess.run(["umount", "-l", str(path)], check=True)


@pytest.mark.parametrize("reserve", [0, 8 << 20])
async def test_a_full_disk_refuses_and_recovers(small_disk, reserve):
    ballast = small_disk / "ballast"
    ballast.write_bytes(bytes(16 << 20))
    async with Cluster(small_disk, 1, "--set", f"disk.reserve.bytes={reserve}") as cluster:
        node = cluster.node(1)
        async with connect(cluster.servers) as client:
            await client.admin.create_topic("t", partitions=1, replication=1)
            (topic,) = await client.admin.list_topics()
            stored, refusal = await fill(node, topic.topic_id)
            assert refusal.error is ErrorCode.KAFKA_STORAGE_ERROR
            assert "free" in refusal.message
            assert node.running
            assert await read_all(client) == stored
            ballast.unlink()
            async with asyncio.timeout(60), client.producer() as producer:
                await producer.send("t", b"after")
            assert await read_all(client) == stored + 1
        await node.kill()
        await node.start()
        await node.until_ready()
        async with connect(cluster.servers) as client:
            assert await read_all(client) == stored + 1


async def fill(node: NodeProcess, topic_id: str) -> tuple[int, ProduceResult]:
    """Produce until the node refuses. Returns the number of acknowledged records, and the refusal."""
    builder = BatchBuilder()
    builder.append(None, VALUE, timestamp_ms=1)
    batch = builder.build()
    request = ProduceRequest(-1, 5_000, (ProducePartition(topic_id, 0, len(batch)),))
    async with aiohttp.ClientSession() as session:
        connection = await Connection.open(session, "127.0.0.1", node.port, SystemRandomSource())
        stored = 0
        while stored < 1_000:
            (result,) = (await connection.request(request, (batch,), timeout_s=20)).message.partitions
            if result.error is ErrorCode.NOT_LEADER_OR_FOLLOWER and not stored:
                await asyncio.sleep(0.01)  # a topic is created before its leader has opened its log
            elif result.error:
                await connection.close()
                return stored, result
            else:
                stored += 1
    raise AssertionError("the disk never filled")


async def read_all(client) -> int:
    async with client.consumer("t") as consumer:
        return len([record async for record in consumer.read_to_end()])


def fill_up(disk: Path) -> None:
    """Take the last free byte, as another program would."""
    with (disk / "other-program").open("ab", buffering=0) as file, pytest.raises(OSError, match="No space"):  # noqa: PT012
        while True:
            file.write(bytes(1 << 16))


@pytest.mark.parametrize("restarts", ["never", "before", "after"])
async def test_deleting_a_topic_frees_a_disk_without_a_free_byte(small_disk, restarts):
    options = ("--set", "disk.reserve.bytes=4000000", "--set", "log.cleaner.backoff.ms=100")
    async with Cluster(small_disk, 1, *options) as cluster:
        node = cluster.node(1)

        async def restart() -> None:
            await node.kill()
            assert list(small_disk.glob("*/logs/fat*"))
            fill_up(small_disk)
            await node.start()
            await node.until_ready()

        async with connect(cluster.servers) as client, client.producer() as producer:
            await client.admin.create_topic("t", partitions=1)
            await client.admin.create_topic("fat", partitions=1)
            for topic in ("t", *["fat"] * 20):
                await producer.send(topic, VALUE)
        if restarts == "never":  # with "after", a full disk could evict the deleted topic before the restart
            fill_up(small_disk)
        elif restarts == "before":
            await restart()
        async with connect(cluster.servers) as client:
            if restarts == "never":
                for number in range(60):  # more than the last page of the metadata log has room for
                    await client.admin.alter_topic_config("t", {"retention.ms": 10**9 + number})
            delay_ms = 3_600_000 if restarts == "after" else 0
            await client.admin.alter_topic_config("fat", {"file.delete.delay.ms": delay_ms})
            await client.admin.delete_topic("fat")
        if restarts == "after":
            for ballast in small_disk.glob("*/ballast"):
                ballast.unlink()
            await restart()
        async with asyncio.timeout(60):
            while list(small_disk.glob("*/logs/fat*")) or not list(small_disk.glob("*/ballast")):
                await asyncio.sleep(0.05)
        async with connect(cluster.servers) as client, client.producer() as producer:
            await producer.send("t", b"after")
            assert await read_all(client) == 2
