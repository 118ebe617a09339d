"""A scenario in which a replica of a tiered topic is absent."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from ottla.broker.replication.replica import Replica
from ottla.client.client import Client, connect

from .invariants import check_equal_logs
from .world import CLIENT, Member, SimulatedCluster, simulate

COMPACTED = {
    "cleanup.policy": "compact",
    "delete.retention.ms": 1000,
    "segment.bytes": 2000,
    "min.cleanable.dirty.ratio": 0.01,
}
SETTINGS = {"log_cleaner_backoff_ms": 300}
LIVE = {b"committed": b"yes", b"replaced": b"new"}


class Scene:
    """The compacted topic ``t`` with one partition on the first three nodes."""

    def __init__(self, cluster: SimulatedCluster, client: Client) -> None:
        self.cluster, self.client = cluster, client
        self.members = list(cluster.members.values())
        self.ids = {member.host: parts(member).node_id for member in self.members}

    async def nodes(self, work: Callable[[], Any]) -> None:
        """Act on nodes, outside of the client's process."""

        async def act() -> None:
            if asyncio.iscoroutine(result := work()):
                await result

        await self.cluster.loop.spawn("", act())

    async def place(self, *members: Member) -> None:
        await self.client.admin.move_partitions({("t", 0): [self.ids[member.host] for member in members]})

    async def lead(self, member: Member) -> None:
        state = parts(member).manager.image.topics["t"].partitions[0]
        await self.place(member, *(m for m in self.members if m is not member and self.ids[m.host] in state.replicas))
        await self.cluster.until(self.cluster.in_sync, "in sync")
        await self.client.admin.elect_leaders([("t", 0)])
        await self.cluster.until(lambda: replica_on(member).leader is not None, "leading")

    async def fill(self, count: int, key: bytes | None = b"filler") -> None:
        async with self.client.producer() as producer:
            for number in range(count):
                await producer.send("t", b"x" * 900, key=key or b"filler-%d" % number)
                await asyncio.sleep(0.3 if key else 0)

    async def outrun(self, meanwhile: Callable[[], Any]) -> None:
        """Write records, call ``meanwhile``, and then write what deletes, aborts and commits them."""
        async with self.client.producer() as producer:
            await producer.send("t", b"personal data", key=b"deleted")
            async with self.client.transaction("b") as committed:
                await committed.send("t", b"old", key=b"replaced")
                with suppress(KeyError):
                    async with self.client.transaction("a") as aborted:
                        await aborted.send("t", b"never committed", key=b"aborted")
                        await asyncio.sleep(3)
                        await self.nodes(meanwhile)
                        raise KeyError
            await producer.send("t", None, key=b"deleted")
            await producer.send("t", b"new", key=b"replaced")
        async with self.client.transaction("a") as later:
            await later.send("t", b"yes", key=b"committed")
        await self.fill(20)

    async def table(self) -> dict[bytes, bytes]:
        async with self.client.producer() as producer:
            await producer.send("t", b"", key=b"filler-end")
        table = {}
        async with asyncio.timeout(30), self.client.consumer("t", start="earliest") as consumer:
            async for record in consumer:
                if record.key == b"filler-end":
                    break
                table[record.key] = record.value
        return {key: value for key, value in table.items() if value is not None and not key.startswith(b"filler")}


def parts(member: Member) -> Any:
    assert member.node is not None
    return member.node.components


def replica_on(member: Member) -> Replica:
    [replica] = [each for each in parts(member).manager.replicas.values() if each.name.topic == "t"]
    return replica


def play(
    story: Callable[[Scene], Awaitable[None]],
    seed: int = 1,
    *,
    config: dict[str, Any] = COMPACTED,
    settings: dict[str, Any] | None = None,
    ends_equal: bool = True,
    **options: Any,
) -> None:
    async def as_client(cluster: SimulatedCluster) -> None:
        async with connect(cluster.servers) as client:
            scene = Scene(cluster, client)
            await client.admin.create_topic("t", partitions=1, replication=3, config=config)
            await scene.place(*scene.members[:3])
            await asyncio.sleep(2)
            await scene.lead(scene.members[0])
            await story(scene)

    async def whole(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready()
        if cluster.store is not None:
            managers = (parts(member).manager for member in cluster.members.values())
            for manager in managers:
                await cluster.until(lambda manager=manager: bool(manager.image.remote.store_id), "given a store")
        await cluster.loop.spawn(CLIENT, as_client(cluster))
        await asyncio.sleep(2)
        if ends_equal:
            check_equal_logs(cluster)

    outcome = simulate(seed, whole, settings=SETTINGS | (settings or {}), **options)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"
