"""A cluster with many partitions and default timeouts loses all its nodes, and then one of them hangs.

    python -m tests.benchmarks.bench_outages [--nodes 3] [--partitions 12000] [--directory DIR]

Each partition has three replicas. A producer writes to all of them before each fault, and to some during it. The run
prints how long it takes until all replicas are in sync again, and fails unless each acknowledged record is stored once.
"""

import argparse
import asyncio
import contextlib
import itertools
import random
import shutil
import signal
import tempfile
import time
from collections.abc import AsyncIterator
from pathlib import Path

import ottla.client as ottla
from tests.benchmarks.scale.measured import MeasuredCluster, names

TOPIC_PARTITIONS = 10
HANG_S = 10.0
IN_SYNC_S_MAX = 300.0


class Writer:
    """Writes numbered records, and remembers the position of each one that was acknowledged."""

    def __init__(self, producer, topics: tuple[str, ...]) -> None:
        self.partitions = list(itertools.product(topics, range(TOPIC_PARTITIONS)))
        self.acknowledged: dict[tuple[str, int, int], bytes] = {}
        self.failed = 0
        self._producer = producer
        self._numbers = itertools.count()

    async def write(self, topic: str, partition: int) -> None:
        value = b"%d" % next(self._numbers)
        try:
            sent = await self._producer.send(topic, value, partition=partition)
        except ottla.OttlaError:
            self.failed += 1
        else:
            assert self.acknowledged.setdefault((topic, partition, sent.offset), value) == value, "an offset was reused"

    async def write_to_all(self) -> None:
        await asyncio.gather(*itertools.starmap(self.write, self.partitions))

    @contextlib.asynccontextmanager
    async def writing(self) -> AsyncIterator[None]:
        """Write 20 records a second to random partitions during the block."""

        async def write_some() -> None:
            while True:
                group.create_task(self.write(*random.choice(self.partitions)))
                await asyncio.sleep(0.05)

        async with asyncio.TaskGroup() as group:
            task = group.create_task(write_some())
            yield
            task.cancel()


async def note_recovery(cluster: MeasuredCluster, name: str, partitions: int, began_s: float) -> None:
    """Wait until every partition has a leader and all replicas in sync, in three checks in a row."""
    in_sync_s = []

    async def is_in_sync() -> bool:
        is_whole = await cluster.metric("ottla_partitions_led") == partitions
        if is_whole and not await cluster.metric("ottla_partitions_under_replicated"):
            in_sync_s.append(time.monotonic())
        else:
            in_sync_s.clear()
        assert time.monotonic() < began_s + 2 * IN_SYNC_S_MAX, "the replicas do not get in sync"
        return len(in_sync_s) == 3

    await cluster.until(is_in_sync)
    cluster.note(f"{name}: in sync after, s", in_sync_s[0] - began_s)


async def check_records(client, writer: Writer) -> None:
    """Read each partition to its last record, which was acknowledged after all faults."""
    stored, missing = {}, set(writer.acknowledged)
    async with asyncio.timeout(IN_SYNC_S_MAX), client.consumer(pattern="t.*") as consumer:
        async for record in consumer:
            stored[position := (record.topic, record.partition, record.offset)] = record.value
            missing.discard(position)
            if not missing:
                break
    assert writer.acknowledged.items() <= stored.items(), "acknowledged records are lost"
    assert len(set(stored.values())) == len(stored), "a record is stored twice"


async def measure(cluster: MeasuredCluster, nodes: int, partitions: int) -> None:
    topics = names(partitions // TOPIC_PARTITIONS)
    await cluster.start(nodes)
    async with cluster.phase("create"):
        await cluster.create(topics, TOPIC_PARTITIONS, 3)
        await note_recovery(cluster, "create", partitions, time.monotonic())
    servers = [node.address for node in cluster.nodes]
    async with ottla.connect(servers) as client, client.producer() as producer:
        writer = Writer(producer, topics)
        async with cluster.phase("a record for each partition"):
            await writer.write_to_all()
        async with cluster.phase("kill -9 of all"), writer.writing():
            await asyncio.sleep(1)
            await asyncio.gather(*map(cluster.stop, cluster.running))
            began_s = time.monotonic()
            await cluster.restart(*cluster.nodes)
            await note_recovery(cluster, "kill -9 of all", partitions, began_s)
        async with cluster.phase("another record for each partition"):
            await writer.write_to_all()
        led = {node: await cluster.metric("ottla_partitions_led", node) for node in cluster.nodes}
        hanging = max(led, key=led.__getitem__)
        cluster.note("partitions of the leader that hangs", int(led[hanging]))
        async with cluster.phase("a leader hangs"), writer.writing():
            hanging.signal(signal.SIGSTOP)
            await asyncio.sleep(HANG_S)
            hanging.signal(signal.SIGCONT)
            await note_recovery(cluster, "a leader hangs", partitions, time.monotonic())
        await writer.write_to_all()
        async with cluster.phase("read all"):
            await check_records(client, writer)
    cluster.note("records that were acknowledged, and are stored once", len(writer.acknowledged))
    cluster.note("sends that failed", writer.failed)
    cluster.note_memory()


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--partitions", type=int, default=12_000, help=f"in topics of {TOPIC_PARTITIONS}")
    parser.add_argument("--directory", help="for the nodes' files, which are kept after a failure")
    options = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="ottla-outages-", dir=options.directory))
    async with MeasuredCluster(directory, ()) as cluster:
        await measure(cluster, options.nodes, options.partitions)
    shutil.rmtree(directory)


if __name__ == "__main__":
    asyncio.run(main())
