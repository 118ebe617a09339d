"""A disk whose reads and syncs take seconds costs no node its session, and the quorum not its leader."""

import asyncio
from pathlib import Path

import pytest

from ottla.client.client import connect
from ottla.log.partition.checkpoint import RECOVERY_POINT_FILE, OffsetCheckpoint

from ..broker.small_quorum import a_batch
from .world import CLIENT, SimulatedCluster, simulate

pytestmark = pytest.mark.slow

DISK_S = 5.0
RECORDS = 60
VALUE = bytes(20_000)


def slow_down(cluster: SimulatedCluster, host: str) -> list[str]:
    """Make a disk slow. If the event loop waits for it, the whole node stands still; the result lists these waits."""
    waits: list[str] = []

    def on_wait(operation: str, path: Path) -> None:
        if not cluster.loop.is_in_executor:
            waits.append(f"{operation} {path}")
            cluster.pause(host)
            cluster.loop.call_later(DISK_S, cluster.resume, host, context=cluster.loop.context_of(CLIENT))

    cluster.slow_disk(host, DISK_S)
    cluster.members[host].storage.on_wait = on_wait
    return waits


def terms_and_epochs(cluster: SimulatedCluster) -> list[object]:
    """Return what changes with an election, or if a broker is fenced."""
    found: list[object] = []
    for member in cluster.members.values():
        parts = member.node.components
        image = parts.manager.image
        epochs = [partition.leader_epoch for partition in image.topics["history"].partitions]
        found.append((parts.quorum.term, dict(image.brokers), epochs))
    return found


async def fill(cluster: SimulatedCluster, replication: int = 3) -> None:
    async with connect(cluster.servers) as client:
        await client.admin.create_topic("history", partitions=3, replication=replication)
        async with client.producer() as producer:
            for number in range(RECORDS):
                await producer.send("history", VALUE, key=b"%d" % number, partition=number % 3)
        async with client.queue("history", group="workers"):  # creates the internal topics
            pass


async def replay(cluster: SimulatedCluster, since_ms: int | None = None) -> int:
    async with connect(cluster.servers) as client, client.consumer("history") as consumer:
        if since_ms is not None:
            await consumer.seek_to_time(since_ms)
        return len({record.key async for record in consumer.read_to_end() if record.value == VALUE})


async def work(cluster: SimulatedCluster) -> int:
    """Handle the jobs concurrently, because each take and each acknowledgement waits for a sync."""
    keys = set()

    async def handle_one() -> None:
        while (job := await queue.take()).key in keys:
            await job.ack()
        keys.add(job.key)
        await job.ack()

    async with connect(cluster.servers) as client, client.queue("history", group="workers") as queue:
        await asyncio.gather(*(handle_one() for _ in range(RECORDS)))
    return len(keys)


async def create_topic(cluster: SimulatedCluster) -> int:
    """Let the quorum write and sync its log, and the brokers open new logs."""
    async with connect(cluster.servers) as client:
        await client.admin.create_topic("later", partitions=1, replication=3)
    return RECORDS


READERS = {
    "consumer": replay,
    "from a time": lambda cluster: replay(cluster, since_ms=1),
    "queue": work,
    "metadata": create_topic,
}


def run(story) -> None:
    outcome = simulate(1, story)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


@pytest.mark.quick_cases(reader=2)
@pytest.mark.parametrize("reader", READERS)
def test_all_disks_are_slow(reader: str) -> None:
    async def story(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready(20)
        await cluster.loop.spawn(CLIENT, fill(cluster))
        await asyncio.sleep(2)
        before = terms_and_epochs(cluster)
        waits = [slow_down(cluster, host) for host in cluster.hosts]
        count = await asyncio.wait_for(cluster.loop.spawn(CLIENT, READERS[reader](cluster)), 300)
        await asyncio.sleep(2 * DISK_S)
        assert (count, waits) == (RECORDS, [[], [], []])
        assert terms_and_epochs(cluster) == before
        misses = sum(member.node.components.manager.loader.misses for member in cluster.members.values())
        assert misses or reader == "metadata"

    run(story)


def test_a_follower_catches_up_from_slow_disks() -> None:
    async def story(cluster: SimulatedCluster) -> None:
        cluster.start_all()
        await cluster.until_ready(20)
        await cluster.loop.spawn(CLIENT, create_topic(cluster))
        await cluster.stop("b3")

        async def write() -> None:
            async with connect(cluster.servers) as client, client.producer() as producer:
                for _ in range(RECORDS):
                    await producer.send("later", VALUE)

        await cluster.loop.spawn(CLIENT, write())
        waits = [slow_down(cluster, host) for host in ("b1", "b2")]
        cluster.start("b3")
        await cluster.until(cluster.in_sync, "in sync", 120)
        assert waits == [[], []]
        assert any(member.node.components.manager.loader.misses for member in cluster.members.values())

    run(story)


def test_a_former_leader_truncates_synced_records_on_a_slow_disk() -> None:
    async def story(cluster: SimulatedCluster) -> None:
        async def write() -> None:
            async with connect(cluster.servers) as client, client.producer() as producer:
                await producer.send("later", VALUE)

        def replica_on(host: str):
            return next(iter(cluster.members[host].node.components.manager.replicas.values()))

        cluster.start_all()
        await cluster.until_ready(20)
        await cluster.loop.spawn(CLIENT, create_topic(cluster))
        await cluster.loop.spawn(CLIENT, write())
        host = next(host for host in cluster.hosts if replica_on(host).leader is not None)
        log, logs = replica_on(host).log, cluster.members[host].node.components.logs
        cluster.isolate(host)
        log.append_as_leader(a_batch(b"lost"), replica_on(host).leader_epoch)
        log.sync()
        logs.managers[0]._checkpoints.write_recovery_points()
        await cluster.until(lambda: sum(replica_on(each).leader_epoch for each in cluster.hosts) >= 2, "led again")
        cluster.heal()
        waits = slow_down(cluster, host)
        await cluster.until(lambda: log.log_end_offset == 1, "truncated", 120)
        assert (waits, log.recovery_point, log._durability.checkpoint_limit) == ([], 1, None)
        # A log that ends below its checkpointed recovery point would count as damaged after a crash.
        disk = cluster.members[host].storage
        disk.on_wait = lambda *_: None
        checkpoint = OffsetCheckpoint(disk.copy().crash(), log.directory.parent / RECOVERY_POINT_FILE)
        assert checkpoint.read() == {log.topic_partition: 1}
        cluster.heal()
        await cluster.until(cluster.in_sync, "in sync", 120)

    run(story)
