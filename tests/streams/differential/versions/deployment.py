"""The workers of the application as simulated processes, and what a client sees of their work."""

import asyncio
import itertools
import shutil
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

from ottla.client import Client, ConfigError, connect
from ottla.client.spi.cluster import group_if_any
from ottla.streams import App
from ottla.streams.runtime.worker import ApplicationWorker
from ottla.streams.tools.plan import plan
from tests.helpers.polling import until
from tests.simulation.world import SimulatedCluster

from .applications import NAME
from .feed import now_ms
from .model import Offsets, Output

DRAIN_S = 3.0
"""For records that wait in a store for the watermark records of other tasks. The lag does not show them."""
INCOMPLETE = "ottla.streams.incomplete.window"


class Host:
    """Runs one process at a time, with a data directory that outlives it."""

    def __init__(self, cluster: SimulatedCluster, directory: Path, name: str) -> None:
        self.name = name
        self._loop = cluster.loop
        self._processes = (f"{name}#{number}" for number in itertools.count())
        self._process = ""
        self.data = directory / name
        self.data.mkdir()
        self.task: asyncio.Task[Any] | None = None

    def start(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        self._process = next(self._processes)
        self.task = self._loop.spawn(self._process, work)
        return self.task

    def raise_failure(self) -> None:
        if self.task and self.task.done() and not self.task.cancelled():
            self.task.result()

    async def stop(self, *, kills: bool) -> None:
        if not kills:
            self.task.cancel()
            await asyncio.wait([self.task])
        self.raise_failure()
        self._loop.kill(self._process)
        self._loop.network.process_died(self._process)
        self.task = None
        if kills:  # a simulated process keeps its file locks
            self.data = shutil.copytree(self.data, self.data.with_name(self._process.replace("#", "-")))


class Deployment:
    def __init__(self, cluster: SimulatedCluster, client: Client, directory: Path, workers: int) -> None:
        self._cluster = cluster
        self._servers = cluster.servers[0]
        self._client = client
        self._read: dict[str, int] = {}  # the next offset of each output
        self.workers = [Host(cluster, directory, f"w{number}") for number in range(workers)]
        self.terminal = Host(cluster, directory, "terminal")

    def start(self, host: Host, app: App) -> asyncio.Task[None]:
        return host.start(ApplicationWorker(app, self._servers, None, str(host.data)).run())

    def start_accepting(self, host: Host, app: App) -> None:
        """Start a worker beside older ones. Their work may make a store incomplete at any time, which is accepted."""

        async def run() -> None:
            try:
                await ApplicationWorker(app, self._servers, None, str(host.data)).run()
            except ConfigError:
                async with connect(self._servers) as client:
                    if not any(row.change == "incomplete" for row in await plan(client, app)):
                        raise
                    await plan(client, app, accepts=True)
                await run()

        host.start(run())

    def command(self, tool: Callable[..., Any], *arguments: Any, **options: Any) -> asyncio.Task[Any]:
        async def run() -> Any:
            async with connect(self._servers) as client:
                return await tool(client, *arguments, **options)

        return self.terminal.start(run())

    async def topics(self) -> set[str]:
        return {topic.name for topic in await self._client.admin.list_topics(current=True)}

    async def _group(self) -> Any:
        for host in self.workers:
            host.raise_failure()
        return await group_if_any(self._client.admin, NAME)

    async def offsets(self) -> Offsets:
        group = await self._group()
        return {(each.topic, each.partition): each.committed or 0 for each in group.partitions} if group else {}

    async def until_read(self, topics: list[str], interval_s: float = 0.4) -> None:
        def has_no_lag(group: Any) -> bool:
            partitions = [each for each in group.partitions if each.topic in topics] if group else []
            is_read = all(each.member and each.lag == 0 for each in partitions)
            return is_read and {each.topic for each in partitions} == set(topics)

        await until(self._group, "the group has no lag", accept=has_no_lag, interval_s=interval_s, timeout_s=60)

    def delay_workers(self, round_trip_s: float) -> None:
        for host in self.workers:
            self._cluster.delay(host.name, round_trip_s)

    async def drain(self, app: App) -> None:
        await self.until_read(app.graph.topics)
        await asyncio.sleep(DRAIN_S if app.graph.repartition_topics else 0.5)
        await self.until_read(app.graph.topics)

    async def stop(self, *, kills: bool) -> int:
        """End all workers, and wait for the end of their sessions and transactions. Returns when they ended."""

        async def has_ended() -> bool:
            group, listed = await self._group(), await self._client.admin.list_transactions()
            is_open = any(each.state.lower().startswith(("ongoing", "prepare")) for each in listed.transactions)
            return not is_open and not (group and group.members)

        await asyncio.gather(*(host.stop(kills=kills) for host in self.workers))
        stopped_ms = now_ms()
        await asyncio.sleep(0.3)  # their last requests are still on the network
        await until(has_ended, interval_s=1)
        return stopped_ms

    async def new_outputs(self) -> list[Output]:
        found = []
        for topic in sorted(each for each in await self.topics() if each.startswith(("out-", "consumed"))):
            options = {"key": str, "value": dict, "partitions": [0], "start": self._read.get(topic, 0)}
            async with self._client.consumer(topic, **options) as consumer:
                async for record in consumer.read_to_end():
                    self._read[topic] = record.offset + 1
                    found.append(_output(topic, record))
        return found


def _output(topic: str, record: Any) -> Output:
    headers, value = dict(record.headers), record.value["value"]
    if isinstance(value, dict) and "ids" in value:
        value["ids"].sort()
    window = tuple(int(headers[name]) for name in ("ottla.streams.start", "ottla.streams.end") if name in headers)
    return Output(topic, record.value["release"], record.key, record.timestamp_ms, value, window, INCOMPLETE in headers)
