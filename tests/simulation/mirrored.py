"""A simulated cluster whose topic ``t`` is written with the requests of a mirror, and what stories about it need."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any

from ottla.broker.replication.replica import Replica
from ottla.client.client import Client, connect
from ottla.client.cluster.connection import ConnectionLost
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.batch_format import CRC_START, HEADER, HEADER_SIZE, MAGIC, PREFIX_SIZE
from ottla.log.batch.checksum import crc32c
from ottla.log.model import TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.mirrors import (
    MIRROR_WRITER,
    AlterOriginsRequest,
    MirrorAppendRequest,
    MirroredAppend,
    MirroredLog,
    MirroredTruncated,
    OriginChange,
    TopicOrigin,
    TruncateMirroredRequest,
    Truncation,
)
from ottla.raft.metadata.image import MetadataImage

from .invariants import Invariants, check_equal_logs, check_producers
from .world import CLIENT, Member, SimulatedCluster, simulate

WRITER, FENCING = "dr", "dr/promotion-1"
SETTINGS = {
    "auto_leader_rebalance_enable": False,
    "log_cleaner_backoff_ms": 300,
    "log_retention_check_interval_ms": 500,
    "offsets_topic_num_partitions": 1,
    "remote_part_bytes": 1_000,
    "transaction_state_log_num_partitions": 1,
}
ALARMS = ("log.committed_dropped", "replica.leader_lacks_records", "replica.append.failed", "log.segments_missing")
"""No story makes a node log one of these."""


def batch(offset: int, *values: bytes, key: bytes | None = None, time_ms: int = 1, **producer: Any) -> bytes:
    builder = BatchBuilder()
    for value in values:
        builder.append(key, value, timestamp_ms=time_ms)
    return builder.build(base_offset=offset, **producer)


def batches(offsets: range, mark: bytes = b"a", *, size: int = 0, key: bytes | None = None) -> bytes:
    """Return one batch for each offset. The values are those of ``records``."""
    return b"".join(batch(offset, value, key=key) for offset, value in records(offsets, mark, size=size).items())


def records(offsets: range, mark: bytes = b"a", *, size: int = 0) -> dict[int, bytes]:
    return {offset: (b"%s%d" % (mark, offset)).ljust(size) for offset in offsets}


def gap(start: int, end: int) -> bytes:
    """Return an empty batch that keeps these offsets."""
    fields = [start, HEADER_SIZE - PREFIX_SIZE, -1, MAGIC, 0, 0, end - start - 1, -1, -1, -1, -1, -1, 0]
    fields[4] = crc32c(HEADER.pack(*fields)[CRC_START:])
    return HEADER.pack(*fields)


class Mirrored:
    """The mirror's side of the partition ``t-0``, and the nodes' replicas of it."""

    def __init__(self, cluster: SimulatedCluster, client: Client) -> None:
        self.cluster, self.client = cluster, client
        self.writer = WRITER

    @property
    def image(self) -> MetadataImage:
        images = (each.node.components.manager.image for each in self.cluster.members.values() if each.ready)
        return max(images, key=lambda image: image.index)

    @property
    def topic_id(self) -> Any:
        return self.image.topics["t"].topic_id

    def replicas(self) -> dict[str, Replica]:
        """Return the replicas of the ready nodes by host."""
        key, ready = TopicIdPartition(self.topic_id, 0), (each for each in self.cluster.members.values() if each.ready)
        return {each.host: replica for each in ready if (replica := each.node.components.manager.find(key))}

    def leader(self) -> Member:
        return next(self.cluster.members[host] for host, each in self.replicas().items() if each.leader is not None)

    def followers(self) -> list[str]:
        return [host for host, each in self.replicas().items() if each.leader is None]

    async def nodes(self, work: Callable[..., Any], *arguments: Any) -> None:
        """Act on nodes, outside of the client's process."""

        async def act() -> None:
            if asyncio.iscoroutine(result := work(*arguments)):
                await result

        await self.cluster.loop.spawn("", act())

    async def restart(self, end: Callable[[str], Any]) -> None:
        """End all nodes in this way, and start them again."""
        for host in self.cluster.hosts:
            await self.nodes(end, host)
        await self.mend()

    async def mend(self) -> None:
        await self.nodes(self.cluster.mend)
        await self.cluster.until(self.cluster.in_sync, "in sync")

    async def until_all(self, condition: Callable[[Replica], Any], what: str) -> None:
        await self.cluster.until(lambda: all(map(condition, self.replicas().values())), what)

    async def ask(self, request: Any) -> Any:
        return (await self.client.cluster.ask_any(request, timeout_s=120)).response

    async def ask_node(self, node: Any, request: Any, body: Sequence[bytes] = ()) -> Any:
        connection = await self.client.cluster.connection(node, "fetch")
        return (await connection.request(request, body, timeout_s=10)).message

    async def append_once(self, offset: int | None, data: bytes = b"", start: int = 0, topic: str = "t") -> MirroredLog:
        found = self.image.topics[topic]
        request = MirrorAppendRequest(
            self.writer, 2_000, (MirroredAppend(found.topic_id, 0, offset, start, len(data)),)
        )
        return (await self.ask_node(found.partitions[0].leader, request, [data])).logs[0]

    async def append(self, offset: int | None, data: bytes = b"", start: int = 0, topic: str = "t") -> MirroredLog:
        """Append until there is a result that another attempt would not change."""
        while True:
            with suppress(ConnectionLost, ValueError):  # the latter: no node is ready
                if self.image.topics[topic].partitions[0].leader is not None:
                    result = await self.append_once(offset, data, start, topic)
                    if not result.error.retriable:
                        return result
            await asyncio.sleep(0.1)

    async def append_to_all(self, count: int, offset: int, data: bytes) -> None:
        """Append the same to so many partitions of the only node."""
        appends = tuple(MirroredAppend(self.topic_id, number, offset, 0, len(data)) for number in range(count))
        response = await self.ask_node(1, MirrorAppendRequest(self.writer, 2_000, appends), [data] * count)
        assert {each.error for each in response.logs} == {ErrorCode.NONE}

    async def until_started_at(self, start: int) -> None:
        """Return when the replicas that run have stored this start, which each new leader is told again."""
        while {each.log.durable_log_start() for each in self.replicas().values()} != {start}:
            await self.append(None, start=start)
            await asyncio.sleep(0.2)

    async def write(self, offsets: range, mark: bytes = b"a", **options: Any) -> None:
        """Append ``batches`` to a log that ends at the first offset, or at 0."""
        result = await self.append(None, batches(offsets, mark, **options))
        assert (result.error, result.end) == (ErrorCode.NONE, offsets.stop), result

    async def set_origin(self, fork: int, writer: str | None = None, *, expected: str | None = None) -> None:
        """Set the fork offset, and return when all running nodes know it."""
        expected, writer = (self.writer if each is None else each for each in (expected, writer))
        change = OriginChange(self.topic_id, expected, writer, TopicOrigin("source", "topic", (fork,)))
        altered = await self.ask(AlterOriginsRequest((change,)))
        assert altered.refused == ()
        self.writer = writer or self.writer
        await self.until_applied(altered.metadata_index)

    async def truncate(self, offset: int, *, is_reset: bool = False, change_id: str = "") -> None:
        truncation = Truncation(self.topic_id, 0, offset, is_reset)
        truncated = await self.ask(TruncateMirroredRequest(self.writer, (truncation,), change_id))
        assert isinstance(truncated, MirroredTruncated), truncated
        await self.until_applied(truncated.metadata_index)

    async def until_applied(self, index: int) -> None:
        def is_applied() -> bool:
            ready = [each.node.components for each in self.cluster.members.values() if each.ready]
            return bool(ready) and all(each.manager.image.index >= index for each in ready)

        await self.cluster.until(is_applied, "applied")

    async def read(self, **options: Any) -> dict[int, bytes]:
        async with asyncio.timeout(120), self.client.consumer("t", start="earliest", **options) as consumer:
            return {record.offset: record.value async for record in consumer.read_to_end()}


def run_mirrored(
    story: Callable[[Mirrored], Awaitable[None]],
    seed: int = 1,
    *,
    brokers: int = 3,
    config: dict[str, Any] | None = None,
    settings: dict[str, Any] | None = None,
    **options: Any,
) -> None:
    """Run a story in the client's process, under the simulator's invariants."""

    async def as_client(cluster: SimulatedCluster) -> None:
        async with connect(cluster.servers) as client:
            mirrored = Mirrored(cluster, client)
            await cluster.until(lambda: cluster.store is None or bool(mirrored.image.remote.store_id), "tiering")
            configs = {MIRROR_WRITER: WRITER, "retention.ms": -1} | (config or {})
            await client.admin.create_topic("t", partitions=1, replication=min(3, brokers), config=configs)
            await cluster.until(lambda: len(mirrored.replicas()) == min(3, brokers), "opened")
            await story(mirrored)

    async def whole(cluster: SimulatedCluster) -> None:
        cluster.loop.every(0.05, Invariants(cluster).check)
        cluster.start_all()
        await cluster.until_ready()
        async with asyncio.timeout(600):
            await cluster.loop.spawn(CLIENT, as_client(cluster))
        await asyncio.sleep(1)
        check_equal_logs(cluster)
        check_producers(cluster)

    outcome = simulate(seed, whole, brokers=brokers, settings=SETTINGS | (settings or {}), **options)
    trace = outcome.loop.trace
    assert outcome.error is None, f"{outcome.error!r}\n{trace.tail()}"
    assert [line for line in trace.tail(20_000).splitlines() if any(alarm in line for alarm in ALARMS)] == []
