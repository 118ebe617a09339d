"""Measures tiered storage with three nodes and a directory as the store.

    python -m tests.benchmarks.bench_tiered [--megabytes 2000] [--rounds 3] [--partitions 200]

| step    | what it measures                                                                                     |
|---------|------------------------------------------------------------------------------------------------------|
| write   | the rate while the leader uploads, in turns with a topic that is not tiered                             |
| history | the nodes' disks with ``--megabytes`` in one partition and 64 MB of local retention                  |
| read    | with an empty cache and 50 ms for each read of the store: first record, look-up by time, and rate    |
| replica | an empty node at the address of a lost one: the time until it is in sync, and what it has received   |
| slow    | ``--partitions`` are read at 2 s for each read of the store: their progress, memory, and a producer  |

Records have 100 KB, and are written and read with the SDK. Each record that is read is checked. The delay is a sleep
before each read of the directory, so the CPU for HTTP is not included.
"""

import argparse
import asyncio
import os
import shutil
import statistics
import sys
import tempfile
import time
from pathlib import Path

from ottla.client.client import Client, connect
from tests.helpers.polling import until
from tests.processes.harness import Cluster

RECORD_BYTES, WINDOW, ROUND_MB = 100_000, 200, 500
PADDING = bytes(RECORD_BYTES - 8)
SETTINGS = ("--set", "remote.backup.interval.ms=0", "--set", "log.retention.check.interval.ms=5000")
NODE = """
import asyncio, pathlib, runpy, sys
from ottla.log.remote.directory_store import DirectoryStore
read = DirectoryStore.read
async def delayed(*arguments):
    await asyncio.sleep(float(pathlib.Path("delay").read_text() or 0))
    return await read(*arguments)
DirectoryStore.read = delayed
sys.argv[1:1] = ["start"]
runpy.run_module("ottla.cli.main", run_name="__main__")
"""


async def write(client: Client, topic: str, megabytes: int, partitions: int = 1) -> None:
    """Write records whose values begin with their offsets."""
    count = megabytes * 1_000_000 // RECORD_BYTES
    async with client.producer() as producer:
        for first in range(0, count, WINDOW):
            numbers = (divmod(number, partitions) for number in range(first, min(count, first + WINDOW)))
            await asyncio.gather(
                *(producer.send(topic, offset.to_bytes(8) + PADDING, partition=index) for offset, index in numbers)
            )


async def until_uploaded(client: Client, topic: str, *, left: int, on_disk: int | None = None) -> None:
    """Wait until each partition has at most ``left`` records that are not uploaded, and ``on_disk`` bytes."""

    async def is_done() -> bool:
        return all(
            each.end_offset - each.remote.end_offset <= left and (on_disk is None or each.size_bytes <= on_disk)
            for each in (await client.admin.describe_topic(topic)).partitions
        )

    await until(is_done, interval_s=0.05, timeout_s=600)


async def read(client: Client, topic: str, count: int) -> tuple[float, float]:
    """Read so many records from the start. Returns the time to the first one, and MB/s."""
    began_s, first_s = time.perf_counter(), 0.0
    async with client.consumer(topic) as consumer:
        for offset in range(count):
            record = await anext(consumer)
            assert (record.offset, record.value) == (offset, offset.to_bytes(8) + PADDING)
            first_s = first_s or time.perf_counter() - began_s
    return first_s, count * RECORD_BYTES / 1e6 / (time.perf_counter() - began_s)


def megabytes_in(directory: Path, pattern: str = "**/*") -> float:
    return sum(path.stat().st_size for path in directory.glob(pattern) if path.is_file()) / 1e6


async def compare_writes(client: Client, rounds: int) -> float:
    """Print the rates of writing, and return that of reading local records."""
    rates: dict[str, list[float]] = {"false": [], "true": []}
    for number in range(rounds):
        for is_tiered, found in rates.items():
            config = {"remote.storage.enable": is_tiered, "file.delete.delay.ms": 0}
            await client.admin.create_topic(topic := f"{is_tiered}-{number}", 1, 3, config)
            await asyncio.to_thread(os.sync)
            began_s = time.perf_counter()
            await write(client, topic, ROUND_MB)
            found.append(ROUND_MB / (time.perf_counter() - began_s))
            if is_tiered == "true":
                await until_uploaded(client, topic, left=340)
                late_s = time.perf_counter() - began_s - ROUND_MB / found[-1]
            else:
                _, local_rate = await read(client, topic, ROUND_MB * 10)
            await client.admin.delete_topic(topic)
    ratios = [tiered / local for local, tiered in zip(*rates.values(), strict=True)]
    print(
        f"write    {statistics.median(rates['true']):.0f} MB/s: {statistics.median(ratios):.2f} of the rate without "
        f"uploads ({min(ratios):.2f} to {max(ratios):.2f}); the last upload ended {late_s:.1f} s after the last write"
    )
    return local_rate


async def change_leader(client: Client) -> int:
    """Drain the leader, so that a node with an empty cache leads. Returns the drained node."""

    async def leader() -> int:
        return (await client.admin.describe_topic("history", current=True)).partitions[0].state.leader

    async def has_changed() -> bool:
        return await leader() not in (old, None)

    await client.admin.drain_node(old := await leader())
    await until(has_changed, interval_s=0.05, timeout_s=600)
    return old


async def history(cluster: Cluster, client: Client, megabytes: int, delay: Path, local_rate: float) -> None:
    await client.admin.create_topic("history", 1, 3, {"local.retention.bytes": 64_000_000})
    began_ms = time.time() * 1000
    await write(client, "history", megabytes)
    middle_ms = int((began_ms + time.time() * 1000) / 2)
    await until_uploaded(client, "history", left=340, on_disk=200_000_000)
    await asyncio.sleep(3)
    sizes = [round(megabytes_in(node.directory, "logs/history-0*/*")) for node in cluster]
    print(f"history  {megabytes:,} MB in one partition; the nodes keep {sizes} MB")
    delay.write_text("0.05")
    drained = [await change_leader(client)]
    async with client.consumer("history", start="latest") as consumer:
        began_s = time.perf_counter()
        assert (await consumer.offsets_for_times({0: middle_ms}))[0]
        look_up_s = time.perf_counter() - began_s
    drained.append(await change_leader(client))
    first_s, rate = await read(client, "history", min(megabytes, 2_000) * 10)
    print(
        f"read     first record {first_s:.2f} s, look-up by time {look_up_s:.2f} s, {rate:.0f} MB/s: "
        f"{rate / local_rate:.2f} of the local rate"
    )
    delay.write_text("0")
    for node in drained:
        await client.admin.undrain_node(node)


async def empty_replica(cluster: Cluster, client: Client) -> None:
    await (node := cluster.node(3)).kill()
    shutil.rmtree(node.directory)
    began_s = time.perf_counter()
    await node.start()
    await node.until_ready()
    new = node.describe()["node_id"]

    async def is_in_sync() -> bool:
        return any(new in each.partitions[0].isr for each in await client.admin.list_topics() if each.name == "history")

    await until(is_in_sync, interval_s=0.05, timeout_s=600)
    received = megabytes_in(node.directory, "logs/history-0*/*")
    print(f"replica  in sync {time.perf_counter() - began_s:.1f} s after the node's start, with {received:.0f} MB")


async def write_latencies(client: Client, seconds: float) -> list[float]:
    latencies, end_s = [], time.perf_counter() + seconds
    async with client.producer(linger_ms=0) as producer:
        while (sent_s := time.perf_counter()) < end_s:
            await producer.send("live", b"x", partition=len(latencies) % 3)
            latencies.append((time.perf_counter() - sent_s) * 1000)
            await asyncio.sleep(0.005)
    return latencies[30:]


async def slow_store(cluster: Cluster, client: Client, partitions: int, delay: Path) -> None:
    await client.admin.create_topic("live", 3, 3)
    config = {"local.retention.bytes": 0, "internal.segment.bytes": 4_000_000}
    await client.admin.create_topic("wide", partitions, 3, config)
    await write(client, "wide", partitions * 41 // 10, partitions)
    await until_uploaded(client, "wide", left=10, on_disk=1_100_000)
    await asyncio.to_thread(os.sync)
    await asyncio.sleep(3)
    before, memory = await write_latencies(client, 10), [node.rss_bytes() for node in cluster]
    delay.write_text("2")
    reading = await asyncio.create_subprocess_exec(
        sys.executable, "-m", __spec__.name, "--read", ",".join(cluster.servers), stdout=asyncio.subprocess.PIPE
    )
    during, growth = [], 0
    while reading.returncode is None:
        during += await write_latencies(client, 3)
        growth = max(growth, *(node.rss_bytes() - old for node, old in zip(cluster, memory, strict=True)))
    p99 = [statistics.quantiles(each, n=100)[98] for each in (before, during)]
    print(
        f"slow     {(await reading.stdout.read()).decode().strip()}; a node grew by {growth / 1e6:.0f} MB; writes' p99 "
        f"{p99[1]:.1f} ms, {p99[1] / p99[0]:.2f} of that before, and the longest {max(during):.0f} ms"
    )


async def read_wide(servers: str) -> None:
    """Runs in a process of its own, so that it does not delay the producer."""
    began_s, first_s = time.perf_counter(), {}
    async with connect(servers) as client, client.consumer("wide") as consumer:
        async for record in consumer.read_to_end():
            assert record.value == record.offset.to_bytes(8) + PADDING
            first_s.setdefault(record.partition, time.perf_counter() - began_s)
    all_s = time.perf_counter() - began_s
    print(f"{len(first_s)} partitions advanced within {max(first_s.values()):.0f} s, and were read in {all_s:.0f} s")


async def main(directory: Path, options: argparse.Namespace) -> None:
    (delay := directory / "delay").write_text("0")
    cluster = Cluster(directory, 3, "--remote", str(directory / "store"), *SETTINGS)
    for node in cluster:
        node.command = (sys.executable, "-c", NODE)

    async def has_begun() -> bool:
        return all(each.details and each.details.remote.is_in_use for each in (await admin.describe_cluster()).nodes)

    async with cluster, connect(cluster.servers) as client:
        admin = client.admin
        await until(has_begun, interval_s=0.05, timeout_s=600)
        local_rate = await compare_writes(client, options.rounds)
        await history(cluster, client, options.megabytes, delay, local_rate)
        await empty_replica(cluster, client)
        if options.partitions:
            await slow_store(cluster, client, options.partitions, delay)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=2_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--partitions", type=int, default=200)
    parser.add_argument("--read", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.read:
        asyncio.run(read_wide(arguments.read))
    else:
        with tempfile.TemporaryDirectory() as temporary:
            asyncio.run(main(Path(temporary), arguments))
