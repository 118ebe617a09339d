"""Starts, kills and stops real nodes on loopback for tests and benchmarks. It ends only processes that it started."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from tests.helpers.ports import free_ports

from . import nursery

START_TIMEOUT_S = 180.0
STOP_TIMEOUT_S = 120.0


NODE_COMMAND = (sys.executable, "-m", "ottla.cli.main", "start")


def with_file_limit(hard: int, soft: int | None = None) -> tuple[str, ...]:
    """Return the command for a node with these limits of open files."""
    return ("sh", "-c", f'ulimit -Sn {soft or hard}; ulimit -Hn {hard}; exec "$@"', "sh", *NODE_COMMAND)


def ottla(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a command as an operator types it."""
    command = [sys.executable, "-m", "ottla.cli.main", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=120)


def cpu_seconds_of(pid: int) -> float:
    """Return the user and system time of a process so far. /proc has it only in steps of 10 ms."""
    return time.clock_gettime(~pid << 3 | 2)  # Linux's id of the clock that clock_getcpuclockid returns


def rss_bytes_of(pid: int) -> int:
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024
    return 0


def is_ready(address: str) -> bool:
    """Return whether the node at this address serves clients."""
    try:
        with urllib.request.urlopen(f"http://{address}/health/ready", timeout=1) as response:
            return response.status == 200
    except urllib.error.HTTPError as refusal:
        refusal.close()
        return False
    except OSError:
        return False


async def exit_code_of(process: subprocess.Popen[bytes]) -> int:
    """Wait until a process has ended. Unlike asyncio's processes, it does not belong to one event loop."""
    if process.poll() is None:
        loop, ended, descriptor = asyncio.get_running_loop(), asyncio.Event(), nursery.pidfd_open(process.pid)
        loop.add_reader(descriptor, ended.set)
        try:
            await ended.wait()
        finally:
            loop.remove_reader(descriptor)
            os.close(descriptor)
    return process.wait()


class NodeProcess:
    """One `ottla start`.

    In tests, its process is a fork of one that has loaded the code. Benchmarks start it as users do, each in a session:
    Linux shares processors evenly between sessions, and otherwise between threads, of which others have many more.
    """

    def __init__(
        self, number: int, port: int, directory: Path, arguments: list[str], kafka_port: int | None = None
    ) -> None:
        self.number = number
        self.port = port
        self.kafka_port = kafka_port
        self.directory = directory
        self.command: tuple[str, ...] = NODE_COMMAND
        self.environment: dict[str, str] | None = None  # None: that of this process, without OTTLA_*
        self._arguments = arguments
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def addresses(self) -> list[str]:
        """The addresses of all nodes that the command runs."""
        return [self.address]

    @property
    def kafka_address(self) -> str:
        """The address for Kafka clients, or ``off``."""
        return "off" if self.kafka_port is None else f"127.0.0.1:{self.kafka_port}"

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @property
    def log(self) -> str:
        path = self.directory.with_suffix(".log")
        return path.read_text() if path.exists() else ""

    async def start(self) -> None:
        assert not self.running
        environment = self.environment or {k: v for k, v in os.environ.items() if not k.startswith("OTTLA_")}
        arguments = ["--data", str(self.directory), "--http", self.address, *self._arguments]
        if "--kafka" not in self._arguments:
            arguments += ["--kafka", self.kafka_address]
        is_plain = self.command == NODE_COMMAND and self.environment is None
        with self.directory.with_suffix(".log").open("ab") as log:
            self._process = await asyncio.to_thread(  # the first fork waits until the code is loaded
                subprocess.Popen,
                [*self.command, *arguments],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment,
                cwd=self.directory.parent,
                start_new_session=not (nursery.is_enabled and is_plain),
            )

    def log_tail(self) -> str:
        return self.log[-4000:]

    def assert_no_logged_error(self) -> None:
        errors = [line for line in self.log.splitlines() if '"level": "error"' in line]
        assert not errors, "\n".join(errors[:5])

    async def until_ready(self) -> None:
        """Wait until it serves clients. Raises an error with its log if it ends or needs three minutes."""
        deadline = time.monotonic() + START_TIMEOUT_S
        while time.monotonic() < deadline:
            if not self.running:
                break
            if all([await asyncio.to_thread(is_ready, address) for address in self.addresses]):
                return
            await asyncio.sleep(0.02)
        raise AssertionError(f"node {self.number} did not become ready:\n{self.log[-4000:]}")

    def describe(self) -> dict:
        with urllib.request.urlopen(f"http://{self.address}/v1/node", timeout=60) as response:
            return json.loads(response.read())

    async def kill(self) -> None:
        """End it with kill -9, and wait until it is gone."""
        assert self._process is not None
        self._process.kill()
        await exit_code_of(self._process)

    def signal(self, number: signal.Signals) -> None:
        assert self._process is not None
        self._process.send_signal(number)

    async def stop(self) -> int:
        """Send SIGTERM, wait, and return the exit code."""
        assert self._process is not None
        if self.running:
            self.signal(signal.SIGTERM)
        async with asyncio.timeout(STOP_TIMEOUT_S):
            return await exit_code_of(self._process)

    async def ended(self) -> int:
        """Wait until it ends by itself, and return the exit code."""
        assert self._process is not None
        async with asyncio.timeout(STOP_TIMEOUT_S):
            return await exit_code_of(self._process)

    def cpu_seconds(self) -> float:
        """Return the user and system time so far."""
        return cpu_seconds_of(self.pid)

    def rss_bytes(self) -> int:
        return rss_bytes_of(self.pid)


class Cluster:
    """Some node processes that form one cluster. As an async context manager, it ends all that still run."""

    def __init__(
        self, directory: Path, size: int = 3, *arguments: str, kafka: bool = False, racks: bool = False
    ) -> None:
        found = free_ports(2 * size)
        ports = found[:size]
        kafka_ports: list[int | None] = [*found[size:]] if kafka else [None] * size
        join = ",".join(f"127.0.0.1:{port}" for port in ports)
        joining = ["--join", join] if size > 1 else []
        # A node's id is its position in the sorted list of addresses.
        self.nodes = [
            NodeProcess(
                number,
                port,
                directory / f"n{number}",
                [*joining, *arguments, *(("--rack", f"rack-{number}") if racks else ())],
                kafka_port,
            )
            for number, (port, kafka_port) in enumerate(zip(sorted(ports, key=str), kafka_ports, strict=True), 1)
        ]

    @property
    def servers(self) -> list[str]:
        return [node.address for node in self.nodes]

    @property
    def kafka_servers(self) -> str:
        """The addresses in the form that Kafka clients need."""
        return ",".join(node.kafka_address for node in self.nodes if node.kafka_port is not None)

    def node(self, number: int) -> NodeProcess:
        return self.nodes[number - 1]

    def __iter__(self) -> Iterator[NodeProcess]:
        return iter(self.nodes)

    async def start(self) -> None:
        for node in self.nodes:
            await node.start()
        for node in self.nodes:
            await node.until_ready()

    async def __aenter__(self) -> "Cluster":
        try:
            await self.start()
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        for node in self.nodes:
            if node.running:
                await node.kill()
