"""A simulated cluster with a remote store and tiny parts, and what stories about its topic ``t`` need."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack
from typing import Any

from ottla.broker.api.list_offsets import list_offsets
from ottla.broker.replication.replica import Replica
from ottla.client.client import Client, connect
from ottla.log.model import TopicIdPartition
from ottla.log.remote.part import PartName
from ottla.log.remote_pointer import RemotePointer
from ottla.protocol.offsets import ListOffsetsRequest, OffsetQuery
from ottla.raft.metadata.image import MetadataImage

from .world import CLIENT, SimulatedCluster, simulate

SETTINGS = {
    "remote_part_bytes": 1_000,
    "remote_delete_grace_ms": 2_000,
    "log_retention_check_interval_ms": 1_000,
    "auto_leader_rebalance_enable": False,
    "offsets_topic_num_partitions": 1,
    "transaction_state_log_num_partitions": 1,
}
CONFIG = {
    "internal.segment.bytes": 2_500,
    "local.retention.bytes": 0,
    "retention.ms": -1,
    "file.delete.delay.ms": 1_000,
}


def value_of(number: int) -> bytes:
    """Return a value of which about four fill a part."""
    return b"%d." % number * (150 // len(b"%d." % number))


class Tiered:
    """The partition ``t-0`` as clients and nodes see it."""

    def __init__(self, cluster: SimulatedCluster, client: Client) -> None:
        self.cluster = cluster
        self.client = client
        self.clients = AsyncExitStack()  # for a story that connects again
        self.store = cluster.store
        self.written: dict[int, bytes] = {}  # by offset

    def image(self, host: str | None = None) -> MetadataImage:
        ready = next(each for each in self.cluster.members.values() if each.ready and host in (None, each.host))
        return ready.node.components.manager.image

    def replicas(self) -> dict[str, Replica]:
        """Return the replicas of the ready nodes by host."""
        key = TopicIdPartition(self.image().topics["t"].topic_id, 0)
        found = {
            host: each.node.components.manager.find(key) for host, each in self.cluster.members.items() if each.ready
        }
        return {host: replica for host, replica in found.items() if replica is not None}

    def leader(self) -> str | None:
        return next((host for host, replica in self.replicas().items() if replica.leader is not None), None)

    @property
    def pointer(self) -> RemotePointer:
        return self.image().remote.pointer(self.image().topics["t"].topic_id, 0)

    def numbers(self) -> list[int]:
        """Return the number of each part in the store."""
        return sorted(name.number for name in map(PartName.parse, self.store.objects) if name is not None)

    async def write(self, count: int, times: Iterable[int | None] = ()) -> None:
        """Write records, each in a batch of its own."""
        times = iter(times)
        async with self.client.producer() as producer:
            for _ in range(count):
                value = value_of(len(self.written))
                self.written[(await producer.send("t", value, timestamp_ms=next(times, None))).offset] = value

    async def read(self, start: int | str = "earliest", topic: str = "t", **options: Any) -> dict[int, bytes]:
        async with asyncio.timeout(120), self.client.consumer(topic, start=start, **options) as consumer:
            records = [(record.offset, record.value) async for record in consumer.read_to_end()]
        assert [offset for offset, _ in records] == sorted(dict(records))
        return dict(records)

    async def offset(self, position: str, timestamp_ms: int | None = None, topic: str = "t") -> int | None:
        """Return the leader's response to an offset query."""
        request = ListOffsetsRequest(
            (OffsetQuery(self.image().topics[topic].topic_id, 0, position, None, timestamp_ms),)
        )
        async with asyncio.timeout(60):
            while True:
                for member in [each for each in self.cluster.members.values() if each.ready]:
                    asked = list_offsets(member.node.components.manager, request)
                    (result,) = (await self.cluster.loop.spawn(member.process, asked)).partitions
                    if not result.error:
                        return result.offset
                await asyncio.sleep(0.1)

    def written_from(self, start: int) -> dict[int, bytes]:
        return {offset: value for offset, value in self.written.items() if offset >= start}

    async def until_offloaded(self) -> None:
        """Wait until the leader has only its active segment, and no follower has a closed one that is uploaded.

        A follower that began at the remote end rolls at other offsets than its leader.
        """

        def is_offloaded(replica: Replica) -> bool:
            log = replica.log
            is_waiting = replica.follower is not None and log.segments[0].next_offset > self.pointer.end_offset
            return bool(log.local_start_offset) and (log.segment_count == 1 or is_waiting)

        await self.cluster.until(
            lambda: bool(self.replicas()) and all(map(is_offloaded, self.replicas().values())), "offloaded", 200
        )

    async def until_store_is_exact(self, seconds: float = 60) -> None:
        """Wait until the store has each part that is kept, and no other object."""
        await self.cluster.until(
            lambda: self.numbers() == list(range(self.pointer.kept_number, self.pointer.next_number)), "swept", seconds
        )


def run_tiered(
    story: Callable[[Tiered], Awaitable[None]],
    seed: int = 1,
    *,
    replication: int = 3,
    config: dict[str, Any] | None = None,
    kafka: bool = False,
    settings: dict[str, Any] | None = None,
) -> None:
    """Run a story in the client's process, once tiering has begun and the topic exists."""

    async def as_client(cluster: SimulatedCluster) -> None:
        async with connect(cluster.servers) as client:
            tiered = Tiered(cluster, client)
            await cluster.until(lambda: all(tiered.image(host).remote.store_id for host in cluster.hosts), "tiering")
            await cluster.until(lambda: len(tiered.store.places()) == len(cluster.hosts), "recorded")
            await client.admin.create_topic("t", partitions=1, replication=replication, config=CONFIG | (config or {}))
            await story(tiered)

    async def whole(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready()
        await cluster.loop.spawn(CLIENT, as_client(cluster))
        assert not cluster.violations

    outcome = simulate(seed, whole, settings=SETTINGS | (settings or {}), remote=True, kafka=kafka)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"
