"""A cluster of real nodes whose CPU time and longest step are noted for each phase of a benchmark."""

import asyncio
import json
import os
import re
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Self

import aiohttp

from ottla.broker.kafka.versions import ApiKey
from ottla.protocol.error_codes import ErrorCode
from tests.helpers.polling import until
from tests.helpers.ports import free_ports
from tests.processes.harness import NodeProcess, rss_bytes_of
from tests.processes.machine import Machine

from .kafka import LONG, KafkaConnection, frame

PATIENT = (
    "broker.session.timeout.ms=60000",
    "broker.heartbeat.interval.ms=2500",
    "raft.election.min.ms=6000",
    "raft.election.max.ms=9000",
    "replica.lag.time.max.ms=60000",
    "handshake.timeout.ms=60000",
    "connections.max.idle.ms=7200000",
    "request.timeout.ms=300000",
    "offsets.commit.timeout.ms=60000",
    "group.consumer.session.timeout.ms=600000",
)
"""Settings with which a busy machine causes no elections and no expired sessions."""
METERED = Path(__file__).with_name("metered")
STEP_S_MAX = 0.1
VOTERS = 3
WAIT_S = 3_600.0
POLL_S = 1.0
IDLE_S = 10.0
CREATING_CONNECTIONS, TOPICS_AT_ONCE = 20, 100

Figures = dict[str, Any]


def names(count: int, prefix: str = "t") -> tuple[str, ...]:
    return tuple(f"{prefix}{number:06}" for number in range(count))


class MeasuredCluster:
    """Nodes in ``directory``, which ``start`` adds. As an async context manager, it ends them and all connections."""

    def __init__(self, directory: Path, settings: Sequence[str]) -> None:
        self.directory = directory
        self.nodes: list[NodeProcess] = []
        self.figures: Figures = {}
        self._settings = settings
        self._steps = directory / "steps"
        self._ended_cpu_s = 0.0
        self._connections: list[KafkaConnection] = []

    async def __aenter__(self) -> Self:
        self._steps.touch()
        self.http = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=WAIT_S))
        return self

    async def __aexit__(self, *exception: object) -> None:
        for connection in self._connections:
            connection.close()
        await self.http.close()
        for node in self.running:
            await node.kill()

    # --- nodes -------------------------------------------------------------------------------------------------------

    async def start(self, count: int, *settings: str, racks: int = 0, processes: int = 1) -> KafkaConnection:
        """Start so many nodes, or one machine with ``processes``. Returns a connection to the first."""
        arguments = [word for setting in (*settings, *self._settings) for word in ("--set", setting)]
        if processes > 1:
            self.nodes = [Machine(self.directory / "machine", processes, *arguments, most=processes)]
        else:
            ports = free_ports(2 * count)
            join = (
                ["--join", ",".join(f"127.0.0.1:{port}" for port in ports[: min(count, VOTERS)])] if count > 1 else []
            )
            for number in range(count):
                own = [*arguments, *join, *(("--rack", f"rack-{number % racks}") if racks else ())]
                directory = self.directory / f"n{number + 1}"
                self.nodes.append(NodeProcess(number + 1, ports[number], directory, own, ports[count + number]))
        environment = {name: value for name, value in os.environ.items() if not name.startswith("OTTLA_")}
        for node in self.nodes:
            node.environment = {**environment, "PYTHONPATH": str(METERED), "BENCH_STEPS": str(self._steps)}
        for first in range(0, count, VOTERS):
            await self.restart(*self.nodes[first : first + VOTERS])
        return await self.connect()

    async def restart(self, *nodes: NodeProcess, until_ok: str = "/health/ready") -> None:
        """Start these nodes, and wait until a health check of all nodes succeeds."""
        for node in nodes:
            await node.start()
        for node in self.running:
            for address in node.addresses:
                await self.until(lambda node=node, address=address: self._is_ok(node, f"http://{address}{until_ok}"))

    async def _is_ok(self, node: NodeProcess, url: str) -> bool:
        assert node.running, node.log_tail()
        try:
            async with self.http.get(url) as response:
                return response.ok
        except aiohttp.ClientError:
            return False

    async def stop(self, node: NodeProcess, *, kill: bool = True) -> None:
        """End a node. The CPU time of a clean shutdown is not counted."""
        self._ended_cpu_s += node.cpu_seconds()
        await (node.kill() if kill else node.stop())

    @property
    def running(self) -> list[NodeProcess]:
        return [node for node in self.nodes if node.running]

    @property
    def servers(self) -> list[str]:
        return [node.address for node in self.running[:VOTERS]]

    async def connect(self) -> KafkaConnection:
        self._connections.append(connection := await KafkaConnection.open(self.running[0].kafka_address))
        await connection.send(frame(ApiKey.API_VERSIONS, 0))  # a node closes a connection without a first request
        return connection

    async def get(self, path: str, address: str | None = None) -> bytes:
        async with self.http.get(f"http://{address or self.running[0].address}{path}") as response:
            response.raise_for_status()
            return await response.read()

    async def metric(self, name: str, *nodes: NodeProcess) -> float:
        """Return the sum of a metric over these nodes, or over all."""
        pages = [await self.get("/metrics", each) for node in nodes or self.running for each in node.addresses]
        return sum(map(float, re.findall(rf"(?m)^{name}(?:{{.*}})? (\S+)$", b"".join(pages).decode())))

    async def until_metric(self, name: str, least: float) -> None:
        async def is_reached() -> bool:
            return await self.metric(name) >= least

        await self.until(is_reached)

    @staticmethod
    async def until(condition: Callable[[], Awaitable[object]]) -> None:
        """Wait for a condition that is checked so seldom that the checks cost the nodes little."""
        await until(condition, timeout_s=WAIT_S, interval_s=POLL_S)

    async def controller(self) -> NodeProcess:
        return next(iter([node for node in self.running if await self.metric("ottla_raft_is_leader", node)]))

    async def follower(self) -> NodeProcess:
        """Return a voter that does not lead the quorum."""
        controller = await self.controller()
        return next(node for node in reversed(self.nodes[:VOTERS]) if node is not controller)

    async def create(self, topics: Sequence[str], partitions: int, replicas: int = 1, **configs: str) -> None:
        """Create topics over several connections, and wait until their logs are open. Dots in configs are ``_``."""
        held = await self.metric("ottla_partitions_held")
        shape = {"num_partitions": partitions, "replication_factor": replicas, "assignments": ()}
        shape["configs"] = [{"name": name.replace("_", "."), "value": value} for name, value in configs.items()]

        async def create(some: Sequence[str]) -> None:
            connection = await self.connect()
            for first in range(0, len(some), TOPICS_AT_ONCE):
                wanted = [{"name": name, **shape} for name in some[first : first + TOPICS_AT_ONCE]]
                response = await connection.ask(ApiKey.CREATE_TOPICS, 4, topics=wanted, timeout=LONG)
                for topic in response.topics:  # after a timeout, the topic is still created
                    assert topic.error_code in (ErrorCode.NONE, ErrorCode.REQUEST_TIMED_OUT), topic
            connection.close()

        width = min(CREATING_CONNECTIONS, len(topics))
        await asyncio.gather(*(create(topics[number::width]) for number in range(width)))
        await self.until_metric("ottla_partitions_held", held + len(topics) * partitions * replicas)

    async def ottla(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "ottla.cli.main", *words, "--servers", ",".join(self.servers)]
        return await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, timeout=WAIT_S)

    # --- figures -----------------------------------------------------------------------------------------------------

    def note(self, name: str, value: object) -> None:
        self.figures[name] = round(value, 2) if isinstance(value, float) else value
        print(f"    {name}: {self.figures[name]}", file=sys.stderr, flush=True)

    def cpu_s(self) -> float:
        return self._ended_cpu_s + sum(node.cpu_seconds() for node in self.running)

    def note_memory(self, name: str = "largest node") -> None:
        pids = [pid for node in self.running for pid in (node.pids() if isinstance(node, Machine) else [node.pid])]
        self.note(f"{name}: RSS, MB", max(map(rss_bytes_of, pids)) >> 20)

    @asynccontextmanager
    async def phase(self, name: str) -> AsyncIterator[None]:
        """Note the CPU time of all nodes within the block, and the longest step of any."""
        began, before_s = time.time(), self.cpu_s()
        yield
        await asyncio.sleep(0.2)  # a step is noted in the turn after it
        steps = [step for step in map(json.loads, self._steps.read_text().splitlines()) if step["at"] >= began]
        longest = max(steps, key=lambda step: step["s"], default={"s": 0.0})
        self.note(f"{name}: CPU, s", self.cpu_s() - before_s)
        self.note(f"{name}: longest step, ms", round(longest["s"] * 1000))
        if longest["s"] > STEP_S_MAX:
            self.note(f"{name}: that step", f"{longest['where']} ({longest['gc_s'] * 1000:.0f} ms of collections)")

    async def idle(self) -> None:
        before_s = self.cpu_s()
        await asyncio.sleep(IDLE_S)
        nodes = sum(len(node.addresses) for node in self.running)
        self.note("idle: % of a core for each node", 100 * (self.cpu_s() - before_s) / IDLE_S / nodes)
        self.note_memory("idle")

    async def pages(self, *paths: str) -> None:
        for path in paths:
            async with self.phase(path):
                self.note(f"{path}: bytes", len(await self.get(path)))

    async def commands(self, *lines: str) -> None:
        for line in lines:
            async with self.phase(f"ottla {line}"):
                before = os.times()
                done = await self.ottla(*line.split())
            self.note(f"ottla {line}: its own CPU, s", sum(os.times()[2:4]) - sum(before[2:4]))
            if done.returncode:
                self.note(f"ottla {line}: failed", (done.stderr or done.stdout)[-300:].strip())

    async def rejoin(self, name: str, *nodes: NodeProcess, kill: bool = True) -> None:
        """Stop nodes until the others lead their partitions, and start them again until all are in sync."""
        partitions = await self.metric("ottla_partitions_led")
        witness = next(node for node in self.running if node not in nodes)
        index = await self.metric("ottla_raft_applied_index", witness)
        async with self.phase(f"{name}, until all partitions are led"):
            for node in nodes:
                await self.stop(node, kill=kill)
            await self.until_metric("ottla_partitions_led", partitions)
        changes, before_s = await self.metric("ottla_isr_expands"), witness.cpu_seconds()
        async with self.phase(f"{name}, from the start until in sync"):
            await self.restart(*nodes, until_ok="/health/settled")
        used_ms = 1_000 * (witness.cpu_seconds() - before_s)
        changes = await self.metric("ottla_isr_expands") - changes
        self.note(f"{name}: another node's CPU for each ISR change, ms", used_ms / max(1, changes))
        self.note(f"{name}: Raft commands", round(await self.metric("ottla_raft_applied_index", witness) - index))
