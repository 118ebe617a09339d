"""Replication over slow and long links, in virtual time. Tests and bench_replication share these measurements."""

import asyncio
import statistics
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any, NamedTuple

from ottla.broker.replication.replica import Replica
from ottla.client import Client

from .signals import as_client, node_id
from .world import SimulatedCluster, simulate

MB = 1_000_000


class Scene:
    """Three nodes with the topics ``live`` and ``bulk``. ``follower`` leads neither bulk-0 nor the quorum."""

    def __init__(self, cluster: SimulatedCluster, client: Client) -> None:
        self.cluster, self.client = cluster, client
        self.leader = self.follower = ""

    async def create(self, partitions: int = 1, **config: Any) -> None:
        cluster = self.cluster
        await self.client.admin.create_topic("live", partitions=3, replication=3)
        await self.client.admin.create_topic("bulk", partitions=partitions, replication=3, config=config)
        await asyncio.sleep(1)
        leader = (await self.client.admin.describe_topic("bulk")).partitions[0].state.leader
        self.leader = next(host for host in cluster.hosts if node_id(cluster, host) == leader)
        others = [host for host in cluster.hosts if host != self.leader]
        self.follower = next(host for host in others if not self.components(host).quorum.is_leader)

    def components(self, host: str) -> Any:
        node = self.cluster.members[host].node
        return None if node is None else node.components

    def replicas(self, host: str, topic: str = "bulk") -> list[Replica]:
        components = self.components(host)
        found = [] if components is None else components.manager.replicas.values()
        return [each for each in found if each.name.topic == topic]

    def stored(self, host: str = "") -> int:
        """Return the bytes of ``bulk`` on a host, by default the follower."""
        return sum(each.log.size_bytes for each in self.replicas(host or self.follower))

    async def fill(self, megabytes: float, batch_bytes: int = MB) -> None:
        partitions = len(self.replicas(self.leader))
        async with self.client.producer(acks=1, linger_ms=0) as producer:
            for number in range(int(megabytes * MB / batch_bytes)):
                await producer.send("bulk", bytes(batch_bytes), partition=number % partitions)

    async def fall_behind(self, megabytes: float, batch_bytes: int = MB) -> None:
        await self.cluster.stop(self.follower)
        await self.fill(megabytes, batch_bytes)

    async def come_back(self) -> None:
        self.cluster.start(self.follower)
        await self.cluster.until(lambda: self.cluster.members[self.follower].ready, "back")

    async def until_copied(self, seconds: float = 60) -> None:
        await self.cluster.until(lambda: self.stored() == self.stored(self.leader), "copied", seconds)


def play(story: Callable[[Scene], Awaitable[Any]], seed: int = 1, **options: Any) -> Any:
    async def started(cluster: SimulatedCluster) -> Any:
        cluster.start_all()
        await cluster.until_ready()
        return await as_client(cluster, lambda client: story(Scene(cluster, client)))

    outcome = simulate(seed, started, **options)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"
    return outcome.result


class Return(NamedTuple):
    """The figures of a node's return."""

    bytes_per_s: float
    received_per_stored: float
    median_write_s: float
    p90_write_s: float


def node_returns(
    mbit: float, megabytes: float, *, queue_s: float = 0.02, throttle: str = "", batch: int = MB
) -> Return:
    """Let a node copy a backlog over a limited link, beside small writes to both topics."""

    async def story(s: Scene) -> Return:
        await s.create(12)
        if throttle:
            await s.client.admin.alter_broker_config(None, {f"{throttle}.replication.throttled.rate": MB // 2})
        await s.fall_behind(megabytes, batch)
        s.cluster.limit_bandwidth(s.follower, mbit * MB, outgoing=False, queue_s=queue_s)
        loop, received, waits = s.cluster.loop, s.cluster.bytes_carried(target=s.follower), []
        await s.come_back()
        began_s = loop.now

        async def write(number: int) -> None:
            sent_s = loop.now
            await producer.send("live" if number % 4 else "bulk", b"small", partition=number % 3)
            waits.append(loop.now - sent_s)

        numbers = count()
        async with s.client.producer(linger_ms=0) as producer, asyncio.TaskGroup() as writes:
            while s.stored() < megabytes * MB:
                assert loop.now - began_s < 120, f"only {s.stored()} bytes are stored"
                writes.create_task(write(next(numbers)))
                await asyncio.sleep(0.1)
        rate, received = s.stored() / (loop.now - began_s), s.cluster.bytes_carried(target=s.follower) - received
        await s.cluster.until(s.cluster.in_sync, "in sync")
        return Return(rate, received / s.stored(), statistics.median(waits), statistics.quantiles(waits, n=10)[-1])

    return play(story)


def distant_rate(round_trip_s: float, megabytes: float, *, is_in_sync: bool) -> float:
    """Return the bytes per second at which a distant follower stores the second half of one partition's backlog."""

    async def story(s: Scene) -> float:
        await s.create()
        s.cluster.delay(s.follower, round_trip_s)
        s.cluster.limit_bandwidth(s.follower, 1000 * MB, queue_s=0)
        if is_in_sync:
            s.cluster.pause(s.follower)
            await s.fill(megabytes)
            s.cluster.resume(s.follower)
        else:
            await s.fall_behind(megabytes)
            await s.come_back()
        await s.cluster.until(lambda: s.stored() >= megabytes * MB / 2, "half copied")
        began_s, before = s.cluster.loop.now, s.stored()
        await s.until_copied()
        return (s.stored() - before) / (s.cluster.loop.now - began_s)

    return play(story)


def acknowledged_rate(round_trip_s: float, megabytes: int) -> float:
    """Return the bytes per second of a producer with five batches of 1 MB in flight, if one follower is distant."""

    async def story(s: Scene) -> float:
        await s.create()
        s.cluster.loop.slow_disk_probability = 0  # one slow sync would take a third of the time
        s.cluster.delay(s.follower, round_trip_s)
        async with s.client.producer(max_in_flight=5) as producer:
            await producer.send("bulk", bytes(MB))
            began_s = s.cluster.loop.now
            await asyncio.gather(*(producer.send("bulk", bytes(MB)) for _ in range(megabytes)))
            return megabytes * MB / (s.cluster.loop.now - began_s)

    return play(story)
