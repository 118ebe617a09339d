"""Real nodes with `--remote`: a directory, a bucket, and a store that never responds."""

import asyncio
import json
import os
import sys
from pathlib import Path

import pytest

from ottla.client.client import connect
from tests.log.remote import servers

from .harness import Cluster
from .tiered_topic import SMALL, VALUES, bucket_at, check_with_librdkafka, fill, get, read_all

pytestmark = [pytest.mark.slow, pytest.mark.processes]

SHOW_MODULES = """
import atexit, runpy, sys
prefixes = ("ottla.log.remote.", "ottla.objects", "ottla.broker.remote", "obstore")
atexit.register(lambda: print("loaded:", sorted(name for name in sys.modules if f"{name}.".startswith(prefixes))))
sys.argv[1:1] = ["start"]
runpy.run_module("ottla.cli.main", run_name="__main__")
"""


@pytest.mark.nightly
async def test_three_nodes_share_a_directory(tmp_path: Path) -> None:
    async with Cluster(tmp_path, 3, "--remote", str(tmp_path / "store"), *SMALL, kafka=True) as cluster:
        await fill(cluster)
        assert await read_all(cluster) == VALUES
        await cluster.node(1).kill()
        assert await asyncio.gather(cluster.node(2).stop(), cluster.node(3).stop()) == [0, 0]
        await cluster.start()
        assert await read_all(cluster) == VALUES
        await asyncio.to_thread(check_with_librdkafka, cluster.kafka_servers)


@pytest.mark.parametrize("server", ["moto", pytest.param("seaweedfs", marks=pytest.mark.nightly)])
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
