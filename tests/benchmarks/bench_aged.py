"""Compares failover and the start after kill -9 in an aged cluster with those in a new one, and with Kafka's start.

    python -m tests.benchmarks.bench_aged [--jars DIR] [--rounds 5] [--hours 24] [--partitions 20] [--mebibytes 256]

Both clusters have three nodes and the same topics, and are measured in turns. The age is built from real batches, which
are repeated with new offsets while the nodes are down:

* The coordinators' logs get what Kafka's rules of compaction leave of ten transactions a second: all markers, and the
  records of half a segment of 100 MiB. The nodes then compact them, as they do after an upgrade. Real transactions
  precede each failover, so that the logs are at any point between two compactions.
* Each partition of `events` gets an active segment of single records. All replicas are hard links to one file, so they
  are in the page cache. That favours a start that reads them.

With Kafka's jars, one Kafka broker is started after kill -9, first with empty partitions and then with these segments.
That takes some minutes more.
"""

import argparse
import asyncio
import shutil
import statistics
import struct
import tempfile
import time
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from confluent_kafka.admin import AdminClient, NewTopic

import ottla.client as ottla
from ottla.broker.coordinator.runtime import partition_of
from ottla.common.clock import SystemClock
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.environment.storage import SystemStorage
from ottla.log.model import TopicPartition
from ottla.log.partition.checkpoint import METADATA_FILE, RECOVERY_POINT_FILE, OffsetCheckpoint, read_partition_metadata
from ottla.log.partition.partition_log import PartitionLog
from ottla.log.partition.restart_points import RESTART_POINTS_FILE
from tests.compatibility import oracle
from tests.helpers.polling import until
from tests.processes.failover import until_in_sync
from tests.processes.harness import Cluster

OFFSETS, TRANSACTIONS = "__consumer_offsets", "__transaction_state"
NAME = "bills"
"""The group and the transactional id."""
SEGMENT = f"{0:020}.log"
REAL_TRANSACTIONS = 100
UNCOMPACTED_BYTES = 50 << 20
START = "start after kill -9"

# --- building the age -------------------------------------------------------------------------------------------------


def append_copies(path: Path, batches: Sequence[RecordBatch], copies: int, offset: int) -> int:
    """Append the batches repeatedly to a segment that ends at ``offset``. Returns its new end."""
    parts, pack = [(bytes(each.buffer[8:]), each.last_offset_delta + 1) for each in batches], struct.Struct(">q").pack
    with path.open("ab") as file:
        for _ in range(copies):
            for rest, count in parts:
                file.write(pack(offset) + rest)
                offset += count
    return offset


def age_coordinator(logs: Path, topic: str, transactions: int) -> None:
    path = max(logs.glob(f"{topic}-*/{SEGMENT}"), key=lambda each: each.stat().st_size)
    batches, copies = list(batches_in(path.read_bytes())), transactions // REAL_TRANSACTIONS
    whole = min(copies, UNCOMPACTED_BYTES // path.stat().st_size)
    end = append_copies(path, [each for each in batches if each.is_control], copies - whole, batches[-1].next_offset)
    append_copies(path, batches, whole, end)


def build_events(source: Path, target: Path, size_bytes: int) -> int:
    """Copy a partition, fill its segment, and sync it as the flusher does. Returns its log end offset."""
    shutil.copytree(source, target)
    data, storage = (target / SEGMENT).read_bytes(), SystemStorage()
    batches = list(batches_in(data))
    append_copies(target / SEGMENT, batches, size_bytes // len(data) - 1, batches[-1].next_offset)
    name, topic_id = TopicPartition("events", 0), read_partition_metadata(storage, target)
    log = PartitionLog.open(storage, target, topic_partition=name, topic_id=topic_id, clock=SystemClock())
    log.take_restart_point()
    log.sync()
    log.close()
    return log.log_end_offset


def install_events(built: Path, end: int, logs: Path, *, without: Sequence[str] = ()) -> None:
    """Give all partitions of `events` in a log directory the built files, and a recovery point at their end."""
    directories = list(logs.glob("events-*"))
    for directory in directories:
        shutil.copytree(built, directory, ignore=lambda *_: [SEGMENT, METADATA_FILE, *without], dirs_exist_ok=True)
        (directory / SEGMENT).unlink()
        (directory / SEGMENT).hardlink_to(built / SEGMENT)
    checkpoint = OffsetCheckpoint(SystemStorage(), logs / RECOVERY_POINT_FILE)
    points = checkpoint.read() if checkpoint.path.stat().st_size else {}
    checkpoint.write(lambda: points | {TopicPartition("events", number): end for number in range(len(directories))})


def coordinator_bytes(cluster: Cluster) -> int:
    storage = SystemStorage()
    return max(sum(storage.file_size(path) or 0 for path in node.directory.glob("logs/__*/*.log")) for node in cluster)


async def fill(cluster: Cluster, partitions: int, transactions: int) -> None:
    async with ottla.connect(cluster.servers) as client, client.producer() as producer:
        for topic, count in ("events", partitions), ("in", 6), ("out", 6):
            await client.admin.create_topic(topic, partitions=count, replication=3)
        for number in range(100):
            await producer.send("events", b"%100d" % number, partition=0)
        for _ in range(transactions):
            await transact(client)
    await asyncio.sleep(3)  # until all replicas have the last markers, and have synced them


async def age(cluster: Cluster, built: Path, options: argparse.Namespace) -> int:
    """Age a cluster, and return the log end offset of the partition in ``built``."""
    await asyncio.gather(*(node.kill() for node in cluster))
    end = build_events(cluster.node(1).directory / "logs/events-0", built, options.mebibytes << 20)
    for node in cluster:
        install_events(built, end, node.directory / "logs")
        for topic in OFFSETS, TRANSACTIONS:
            age_coordinator(node.directory / "logs", topic, int(options.hours * 36_000))
    size_bytes, began_s = coordinator_bytes(cluster), time.monotonic()
    await cluster.start()
    await until(lambda: coordinator_bytes(cluster) < 1 << 20, timeout_s=1_800, interval_s=1)
    print(f"each node compacts {size_bytes >> 20} MiB of coordinator logs once: {time.monotonic() - began_s:.0f} s")
    async with ottla.connect(cluster.servers) as client:
        await until_in_sync(cluster.servers)
        assert {each.end_offset for each in (await client.admin.describe_topic("events")).partitions} == {end}
    assert not any(list(node.directory.glob("logs/*-quarantined")) for node in cluster)
    return end


# --- measuring --------------------------------------------------------------------------------------------------------


async def transact(client: ottla.Client) -> None:
    async with client.transaction(NAME) as transaction:
        for partition in range(6):
            transaction.send_nowait("out", b"x", partition=partition)
        await transaction.commit_offsets({("in", partition): 0 for partition in range(6)}, NAME)


async def commit(client: ottla.Client) -> None:
    await client.admin.set_offsets(NAME, "earliest", topics="in")


async def start_s(node) -> float:
    began_s = time.monotonic()
    await node.start()
    await node.until_ready()
    return time.monotonic() - began_s


async def make_coordinator(client: ottla.Client, node: int) -> None:
    order = tuple(sorted((1, 2, 3), key=lambda each: each != node))
    for topic in OFFSETS, TRANSACTIONS:
        partitions = (await client.cluster.current_topic(topic)).partitions
        number = partition_of(NAME, len(partitions))
        if tuple(partitions[number].replicas) != order:
            await client.admin.move_partitions({(topic, number): order})
        if partitions[number].leader != node:
            await client.admin.elect_leaders([(topic, number)])


async def measure(cluster: Cluster, transactions: int, seconds: dict[str, list[float]]) -> None:
    """Kill the node with both coordinators and start it again, once as the controller and once as another node."""
    for role in "controller", "broker":  # the election of a controller takes most of its failover
        await until_in_sync(cluster.servers)
        async with ottla.connect(cluster.servers) as client:
            controller = (await client.admin.describe_cluster()).quorum_leader
            node = cluster.node(controller if role == "controller" else controller % 3 + 1)
            await make_coordinator(client, node.number)
            for _ in range(transactions):
                await transact(client)
            await asyncio.sleep(0.5)  # the last markers
            began_s = time.monotonic()
            await node.kill()
            for what, request in ("commit", commit), ("transaction", transact):
                await request(client)
                seconds[f"{role} killed: first {what}"].append(time.monotonic() - began_s)
        seconds[START].append(await start_s(node))
        seconds[f"{START}, CPU"].append(node.cpu_seconds())


async def measure_kafka(directory: Path, built: Path, end: int, options: argparse.Namespace) -> None:
    oracle.START_TIMEOUT_S = 1_800.0
    kafka = oracle.ApacheKafka(directory, options.jars, 1)
    [broker] = kafka.nodes
    broker._java = ("java", "-Xmx1g", "-cp", f"{options.jars}/*")  # with the optimizing compiler
    logs = broker.directory / "data"
    try:
        await kafka.start()
        admin = AdminClient({"bootstrap.servers": kafka.kafka_servers})
        admin.create_topics([NewTopic("events", options.partitions, 1)])["events"].result()
        del admin
        await until(lambda: len(list(logs.glob(f"events-*/{METADATA_FILE}"))) == options.partitions)
        await broker.kill()
        new_s = await start_s(broker)
        await broker.kill()
        size_bytes = (built / SEGMENT).stat().st_size
        install_events(built, end, logs, without=[RESTART_POINTS_FILE])
        report(f"Kafka's {START}", [new_s], [await start_s(broker)])
        assert (logs / "events-0" / SEGMENT).stat().st_size == size_bytes
    finally:
        await kafka.__aexit__()


def report(title: str, new: list[float], aged: list[float]) -> None:
    cells = [f"{statistics.median(each):6.2f} s ({min(each):.2f} to {max(each):.2f})" for each in (new, aged)]
    ratio = statistics.median(aged) / statistics.median(new)
    print(f"{title:<36} new {cells[0]}   aged {cells[1]}   ratio {ratio:.2f}", flush=True)


async def main(directory: Path, options: argparse.Namespace) -> None:
    for name in "new", "aged":
        (directory / name).mkdir()
    of_new, of_aged = defaultdict(list), defaultdict(list)
    async with Cluster(directory / "new") as new, Cluster(directory / "aged") as aged:
        await fill(new, options.partitions, 1)
        await fill(aged, options.partitions, REAL_TRANSACTIONS)
        end = await age(aged, directory / "built", options)
        for _ in range(options.rounds):
            await measure(new, 1, of_new)
            await measure(aged, 40, of_aged)
    for title in sorted(of_new):
        report(title, of_new[title], of_aged[title])
    if options.jars:
        await measure_kafka(directory, directory / "built", end, options)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jars", type=Path, help="the directory of Kafka's jars")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--hours", type=float, default=24)
    parser.add_argument("--partitions", type=int, default=20)
    parser.add_argument("--mebibytes", type=int, default=256, help="in the active segment of each partition")
    with tempfile.TemporaryDirectory(prefix="ottla-aged-") as temporary:
        asyncio.run(main(Path(temporary), parser.parse_args()))
