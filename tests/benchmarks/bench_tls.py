"""Measures the cost of TLS: ``python -m tests.benchmarks.bench_tls [--rounds 3] [--megabytes 96]``.

Two clusters of three nodes take turns: one in mode open, and one in mode on with TLS everywhere. Each gets messages of
1 KB in prebuilt batches of 64 KB, with three replicas. Other figures: how soon a cluster answers TLS, the memory of an
idle connection, and the time of a connection without TLS at both clusters.
"""

import argparse
import asyncio
import ssl
import statistics
import tempfile
import time
from pathlib import Path

import aiohttp
import uvloop

from ottla.broker.kafka.versions import ApiKey
from ottla.client.client import connect
from ottla.client.cluster.login import Credentials, Login
from ottla.client.cluster.tls import tls_context
from tests.benchmarks.bench_cluster import Figures, OttlaLoad, OttlaServers, make_batch, remove_topic, throughput
from tests.broker.kafka.kio_bytes import frame_of, on_the_wire, request_class
from tests.helpers.certificates import SECRET
from tests.processes.harness import Cluster

USER, PASSWORD = "bench", "password"
IN_FLIGHT, IDLE = 24, 500


async def secure(cluster: Cluster) -> tuple[Path, float]:
    """Secure a cluster. Returns its CA, and the seconds from mode trial to the first TLS answer of each node."""
    ca = cluster.node(1).directory / "tls" / "ca.pem"
    async with connect(cluster.servers) as client:
        await client.admin.add_user(USER, PASSWORD, is_super=True)
        started = time.perf_counter()
        await client.admin.set_security_mode("trial")
        for node in cluster:
            while not await answers(node.port, ca):
                await asyncio.sleep(0.02)
        seconds = time.perf_counter() - started
        await client.admin.set_security_mode("on")
    for node in cluster:  # nodes of one machine would keep the plain streams that they have
        await node.stop()
        await node.start()
        await node.until_ready()
    return ca, seconds


async def answers(port: int, ca: Path) -> bool:
    if not ca.exists():
        return False
    try:
        _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=ssl.create_default_context(cafile=ca))
    except OSError, ssl.SSLError:
        return False
    writer.close()
    return True


async def idle_bytes(cluster: Cluster, context: ssl.SSLContext | None) -> float:
    """Return the memory that a node needs for each idle Kafka connection."""
    node, writers = cluster.node(1), []
    assert node.kafka_port is not None
    for number in range(IDLE + 1):
        if number == 1:  # the first one also loads modules
            before = node.rss_bytes()
        reader, writer = await asyncio.open_connection("127.0.0.1", node.kafka_port, ssl=context)
        writer.write(on_the_wire(frame_of(request_class(ApiKey.API_VERSIONS, 0)())))
        await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))
        writers.append(writer)
    grown = node.rss_bytes() - before
    for writer in writers:
        writer.close()
    return grown / IDLE


async def connection_us(clusters: tuple[Cluster, Cluster]) -> list[float]:
    """Return the median time to connect without TLS and get one answer, at each cluster in turn."""
    request = on_the_wire(frame_of(request_class(ApiKey.API_VERSIONS, 0)()))
    found: list[list[float]] = [[], []]
    for _ in range(1_000):
        for cluster, times in zip(clusters, found, strict=True):
            started = time.perf_counter()
            reader, writer = await asyncio.open_connection("127.0.0.1", cluster.node(1).kafka_port)
            writer.write(request)
            await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))
            times.append((time.perf_counter() - started) * 1e6)
            writer.close()
    return [statistics.median(times) for times in found]


async def main() -> None:
    """Print the figures of both, and their ratios."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--megabytes", type=int, default=96)
    options = parser.parse_args()
    figures = Figures()
    with tempfile.TemporaryDirectory(prefix="ottla-bench-") as directory:
        for name in ("plain", "tls"):
            (Path(directory) / name).mkdir()
        key = Path(directory) / "cluster.key"
        key.write_bytes(SECRET)
        key.chmod(0o600)
        async with (
            Cluster(Path(directory) / "plain", 3, kafka=True) as plain,
            Cluster(Path(directory) / "tls", 3, "--secret-file", str(key), kafka=True) as private,
        ):
            ca, seconds = await secure(private)
            context = tls_context(ca, None, None)
            assert context is not None
            login = {"user": USER, "password": PASSWORD, "ca": ca}
            async with (
                aiohttp.ClientSession() as session,
                aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=context)) as private_session,
            ):
                known = Login(Credentials(USER, PASSWORD), "https")
                for number in range(options.rounds + 1):
                    for name, cluster, load, options_of_client in (
                        ("plain", plain, OttlaLoad(session, plain.servers), {}),
                        (
                            "tls",
                            private,
                            OttlaLoad(private_session, private.servers, login=known, scheme="https"),
                            login,
                        ),
                    ):
                        topic = f"bench-{number}"
                        await load.open(topic, 3, {})
                        batch, messages = make_batch(64 << 10)
                        count = max(IN_FLIGHT, options.megabytes * 1_000_000 // len(batch))
                        kept = figures if number else Figures()  # the first round warms up
                        servers = OttlaServers(cluster)
                        await throughput(kept, name, servers, count * messages, load.produce(batch, count, IN_FLIGHT))
                        await load.close()
                        await remove_topic(cluster, topic, **options_of_client)
            connecting = await connection_us((plain, private))
            idle = [await idle_bytes(plain, None), await idle_bytes(private, context)]
    for name in ("plain", "tls"):
        rate, cpu = figures.median(f"{name} MB/s"), figures.median(f"{name} CPU-s/M")
        print(f"{name:<6} {rate:6.0f} MB/s   {cpu:5.1f} CPU-s of the nodes per million")
    print(f"MB/s with TLS / without       {figures.ratio('tls MB/s', 'plain MB/s'):6.2f}   must >= 0.6")
    print(f"CPU with TLS / without        {figures.ratio('tls CPU-s/M', 'plain CPU-s/M'):6.2f}   must <= 1.5")
    print(f"from mode trial to TLS        {seconds:6.2f} s must <= 3")
    print(f"a connection without TLS      {connecting[0]:6.0f} us in mode open, {connecting[1]:.0f} us in mode on")
    print(f"an idle connection, plain     {idle[0] / 1e3:6.1f} KB")
    print(f"an idle connection, TLS       {idle[1] / 1e3:6.1f} KB must <= 40")


if __name__ == "__main__":
    uvloop.run(main())
