"""Real nodes with `--remote`: a directory, a bucket, and a store that never responds."""

import asyncio
import json
import os
import sys
import urllib.request
from pathlib import Path

import pytest

from ottla.client.client import connect
from tests.log.remote import servers

from .harness import Cluster

pytestmark = pytest.mark.processes

SMALL = ("--set", "remote.part.bytes=30000")
CONFIG = {"internal.segment.bytes": 100_000, "local.retention.bytes": 0, "retention.ms": -1}
VALUES = [b"%04d" % number * 1_000 for number in range(120)]
TIMES = [1_000 + (number * 37) % 120 for number in range(120)]
SHOW_MODULES = """
import atexit, runpy, sys
prefixes = ("ottla.log.remote.", "ottla.broker.remote", "obstore")
atexit.register(lambda: print("loaded:", sorted(name for name in sys.modules if f"{name}.".startswith(prefixes))))
sys.argv[1:1] = ["start"]
runpy.run_module("ottla.cli.main", run_name="__main__")
"""


def get(address: str, path: str) -> str:
    with urllib.request.urlopen(f"http://{address}{path}", timeout=30) as response:
        return response.read().decode()


async def fill(cluster: Cluster) -> None:
    """Write VALUES to the topic t, and wait until no node has the first ones."""
    async with asyncio.timeout(120), connect(cluster.servers) as client, client.producer() as producer:
        await client.admin.create_topic("t", partitions=1, config=CONFIG)
        for value, time in zip(VALUES, TIMES, strict=True):
            await producer.send("t", value, timestamp_ms=time)
        for node in cluster:
            while len(list(node.directory.glob("logs/t-0*/*.log"))) != 1:
                await asyncio.sleep(0.05)


async def read_all(cluster: Cluster) -> list[bytes]:
    async with asyncio.timeout(120), connect(cluster.servers) as client, client.consumer("t") as consumer:
        return [record.value async for record in consumer.read_to_end()]


def check_with_librdkafka(bootstrap: str) -> None:
    kafka = pytest.importorskip("confluent_kafka", reason="confluent-kafka is not installed")
    consumer = kafka.Consumer({"bootstrap.servers": bootstrap, "group.id": "g", "auto.offset.reset": "error"})
    try:
        assert consumer.get_watermark_offsets(kafka.TopicPartition("t", 0), timeout=30) == (0, len(VALUES))
        (found,) = consumer.offsets_for_times([kafka.TopicPartition("t", 0, max(TIMES))], timeout=30)
        assert found.offset == TIMES.index(max(TIMES))
        consumer.assign([kafka.TopicPartition("t", 0, 0)])
        assert [message.value() for message in consumer.consume(len(VALUES), timeout=60)] == VALUES
    finally:
        consumer.close()


@pytest.mark.slow
async def test_three_nodes_share_a_directory(tmp_path: Path) -> None:
    async with Cluster(tmp_path, 3, "--remote", str(tmp_path / "store"), *SMALL, kafka=True) as cluster:
        await fill(cluster)
        assert await read_all(cluster) == VALUES
        await cluster.node(1).kill()
        assert await asyncio.gather(cluster.node(2).stop(), cluster.node(3).stop()) == [0, 0]
        await cluster.start()
        assert await read_all(cluster) == VALUES
        await asyncio.to_thread(check_with_librdkafka, cluster.kafka_servers)


@pytest.mark.parametrize("server", ["moto", pytest.param("seaweedfs", marks=pytest.mark.slow)])
async def test_a_node_uses_a_bucket_and_shows_its_keys_nowhere(server: str, tmp_path: Path) -> None:
    with servers.moto() if server == "moto" else servers.seaweedfs(tmp_path) as endpoint:
        async with Cluster(tmp_path, 1, *bucket_at(endpoint, tmp_path), *SMALL) as cluster:
            await fill(cluster)
            assert await read_all(cluster) == VALUES
            node = cluster.node(1)
            async with connect(cluster.servers) as client:
                shown = [repr(await client.admin.broker_config(1)), json.dumps(node.describe())]
            shown.append(await asyncio.to_thread(get, node.address, "/metrics"))
            assert endpoint in shown[0]
            assert "ottla_remote_available 1" in shown[-1]
            assert await node.stop() == 0
    stored = [path.read_bytes().decode("latin-1") for path in node.directory.rglob("*") if path.is_file()]
    assert not [key for key in servers.KEYS.values() for text in (*shown, *stored, node.log) if key in text]


def bucket_at(endpoint: str, directory: Path) -> list[str]:
    (keys := directory / "keys").write_text("".join(f"aws_{name} = {key}\n" for name, key in servers.KEYS.items()))
    keys.chmod(0o600)
    settings = {"endpoint": endpoint, "region": servers.REGION, "key.file": keys}
    return [f"--remote=s3://{servers.BUCKET}/ottla", *(f"--set=remote.storage.{k}={v}" for k, v in settings.items())]


async def test_a_node_starts_serves_and_stops_while_its_store_hangs(tmp_path: Path) -> None:
    pytest.importorskip("obstore", reason="obstore is not installed")
    connections: asyncio.Queue[asyncio.StreamWriter] = asyncio.Queue()
    async with await asyncio.start_server(lambda _, writer: connections.put_nowait(writer), "127.0.0.1", 0) as silent:
        cluster = Cluster(tmp_path, 1, *bucket_at(f"http://127.0.0.1:{silent.sockets[0].getsockname()[1]}", tmp_path))
        cluster.node(1).environment = {"PATH": os.environ["PATH"]}  # a process of its own, with an ordinary exit
        async with cluster, connect(cluster.servers) as client, client.producer() as producer:
            request = await connections.get()
            await producer.send("t", b"local")
            assert await read_all(cluster) == [b"local"]
            assert await cluster.node(1).stop() == 0
        request.close()


@pytest.mark.parametrize("has_store", [False, True])
async def test_a_node_loads_only_the_code_of_its_store(has_store: bool, tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 1, *(["--remote", "store"] if has_store else []))
    cluster.node(1).command = (sys.executable, "-c", SHOW_MODULES)
    async with cluster, connect(cluster.servers) as client, client.producer() as producer:
        await producer.send("t", b"local")
        assert await read_all(cluster) == [b"local"]
        await asyncio.to_thread(get, cluster.servers[0], "/metrics")
        assert await cluster.node(1).stop() == 0
    loaded = cluster.node(1).log.partition("loaded: ")[2].strip()
    assert "directory_store" in loaded if has_store else loaded == "[]"
    assert "obstore" not in loaded
