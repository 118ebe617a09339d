"""Servers of the tests' own, on loopback, which end with their tests."""

import os
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.helpers.polling import wait_until
from tests.helpers.ports import free_ports


@contextmanager
def running(command: Sequence[str], port: int, directory: Path) -> Iterator[None]:
    """Run a server until the end of the block, which begins once it accepts connections."""
    with (directory / "log").open("wb") as log:
        server = subprocess.Popen(command, stdout=log, stderr=log, cwd=directory)
    try:
        while True:
            assert server.poll() is None, (directory / "log").read_text()
            try:
                socket.create_connection(("127.0.0.1", port), 1).close()
                break
            except OSError:
                time.sleep(0.02)
        yield
    finally:
        server.terminate()
        server.wait(30)


def program(name: str) -> str:
    """Return the path of a program. Skips the test if it is not installed."""
    found = shutil.which(name, path=f"{os.environ.get('PATH', '')}:/usr/sbin")
    if found is None:
        pytest.skip(f"{name} is not installed")
    return found


@contextmanager
def redis() -> Iterator[str]:
    """Yield the URL of a new Redis server."""
    command, port = program("redis-server"), free_ports(1)[0]
    with tempfile.TemporaryDirectory(prefix="ottla-redis-") as directory:
        settings = ["--port", str(port), "--bind", "127.0.0.1", "--save", ""]
        with running([command, *settings], port, Path(directory)):
            yield f"redis://127.0.0.1:{port}/0"


@contextmanager
def redis_cluster() -> Iterator[list[str]]:
    """Yield the URLs of a new Redis Cluster of two shards, which need a password."""
    from redis import Redis

    command, ports = program("redis-server"), free_ports(4)
    with ExitStack() as opened:
        shards = []
        for port, bus_port, slots in zip(ports[:2], ports[2:], ((0, 8191), (8192, 16383)), strict=True):
            directory = Path(opened.enter_context(tempfile.TemporaryDirectory(prefix="ottla-redis-")))
            settings = ["--port", str(port), "--bind", "127.0.0.1", "--save", "", "--requirepass", "tea"]
            settings += ["--cluster-enabled", "yes", "--cluster-port", str(bus_port)]
            opened.enter_context(running([command, *settings], port, directory))
            shards.append(opened.enter_context(Redis("127.0.0.1", port, password="tea")))
            shards[-1].execute_command("CLUSTER", "ADDSLOTSRANGE", *slots)
        shards[0].execute_command("CLUSTER", "MEET", "127.0.0.1", ports[1], ports[3])
        wait_until(lambda: all(shard.cluster("INFO")["cluster_state"] == "ok" for shard in shards))
        yield [f"redis://:tea@127.0.0.1:{port}/0" for port in ports[:2]]


@contextmanager
def mosquitto(more: str = "") -> Iterator[str]:
    """Yield the URL of a new MQTT broker, with ``more`` lines of settings."""
    command, port = program("mosquitto"), free_ports(1)[0]
    with tempfile.TemporaryDirectory(prefix="ottla-mosquitto-") as directory:
        settings = Path(directory) / "settings"
        settings.write_text(f"listener {port} 127.0.0.1\nallow_anonymous true\n{more}\n")
        with running([command, "-c", str(settings)], port, Path(directory)):
            yield f"mqtt://127.0.0.1:{port}"


AZURITE_KEY = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw=="
"""The published key of the emulator's account ``devstoreaccount1``."""


@contextmanager
def azurite() -> Iterator[str]:
    """Yield the endpoint of a new emulator of Azure Blob Storage. ``TESTS_AZURITE`` is its prefix for npm."""
    command = program(str(Path(os.environ.get("TESTS_AZURITE", "/usr/local/lib"), "node_modules/.bin/azurite-blob")))
    port = free_ports(1)[0]
    settings = ["--blobHost", "127.0.0.1", "--blobPort", str(port), "--inMemoryPersistence", "--disableTelemetry"]
    with (
        tempfile.TemporaryDirectory(prefix="ottla-azurite-") as directory,
        running([command, *settings, "--skipApiVersionCheck"], port, Path(directory)),
    ):
        yield f"http://127.0.0.1:{port}/devstoreaccount1"


OPENSEARCH_MODULES = ("mapper-extras", "transport-netty4")
"""A server with only these starts in half the time."""


@contextmanager
def opensearch() -> Iterator[str]:
    """Yield the URL of a new OpenSearch server. ``TESTS_OPENSEARCH`` is the prefix under which it is installed."""
    prefix = Path(os.environ.get("TESTS_OPENSEARCH", "/usr/share"))
    program = prefix / "libexec" / "opensearch"
    if not program.is_dir():
        pytest.skip("OpenSearch is not installed")
    port, transport = free_ports(2)
    with tempfile.TemporaryDirectory(prefix="ottla-opensearch-") as directory:
        home = Path(directory)
        for name in ("config", "data", "logs", "modules", "plugins"):
            (home / name).mkdir()
        (home / "lib").symlink_to(program / "lib")
        for name in OPENSEARCH_MODULES:
            shutil.copytree(program / "modules" / name, home / "modules" / name)
        (home / "config" / "log4j2.properties").write_text("rootLogger.level = error\n")
        (home / "config" / "opensearch.yml").write_text(
            f"discovery.type: single-node\nnetwork.host: 127.0.0.1\nhttp.port: {port}\ntransport.port: {transport}\n"
            "cluster.routing.allocation.disk.threshold_enabled: false\n"
        )
        command = [
            *("unshare", "--user"),  # it refuses to run as root
            str(prefix / "lib" / "jvm" / "bin" / "java"),
            f"-javaagent:{program / 'agent' / 'opensearch-agent.jar'}",
            *("-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "--enable-native-access=ALL-UNNAMED"),
            f"-Dopensearch.path.home={home}",
            f"-Dopensearch.path.conf={home / 'config'}",
            *("-cp", f"{program / 'lib'}/*", "org.opensearch.bootstrap.OpenSearch"),
        ]
        with running(command, port, home):
            yield f"http://127.0.0.1:{port}"


@contextmanager
def pgbouncer(url: str) -> Iterator[str]:
    """Yield the URL of a transaction pooler in front of a database. It forgets all state after each transaction."""
    command, port, behind = program("pgbouncer"), free_ports(1)[0], urlsplit(url)
    with tempfile.TemporaryDirectory(prefix="ottla-pgbouncer-") as directory:
        settings = Path(directory) / "settings"
        settings.write_text(
            f"[databases]\n* = host=127.0.0.1 port={behind.port} user={behind.username}\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n"
            "pool_mode = transaction\nserver_reset_query_always = 1\n"
        )
        as_user = ["-u", "nobody"] if os.getuid() == 0 else []  # it refuses to run as root
        with running([command, *as_user, str(settings)], port, Path(directory)):
            yield url.replace(f":{behind.port}/", f":{port}/")
