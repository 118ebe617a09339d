"""Measures a restore from the remote store after all disks were lost: ``python -m tests.benchmarks.bench_restore``.

Three nodes write records of 1 KB with three replicas, and a directory is their store. After a backup into it they are
killed, and their data is deleted. The time is that of the whole command, in three new nodes.
"""

import argparse
import asyncio
import shutil
import tempfile
import time
from pathlib import Path

from ottla.client import Client, connect
from ottla.log.remote.part import PartName
from tests.processes.harness import Cluster

from .bench_backup import command

TOPIC, GROUP = "filled", "readers"
AT_ONCE = 1_000
CONFIG = {"retention.ms": -1, "local.retention.bytes": 0, "segment.bytes": 64 << 20}


async def fill(client: Client, megabytes: int, partitions: int) -> None:
    await client.admin.create_topic(TOPIC, partitions=partitions, config=CONFIG)
    values = [b"%01000d" % number for number in range(AT_ONCE)]
    async with client.producer() as producer:
        for number in range(megabytes):
            await producer.send_columns(TOPIC, values, partition=number % partitions)
    async with client.consumer(TOPIC, group=GROUP, start="earliest") as consumer:
        await anext(aiter(consumer))
        await consumer.commit()


async def positions(client: Client) -> object:
    logs = [(each.start_offset, each.end_offset) for each in (await client.admin.describe_topic(TOPIC)).partitions]
    return logs, {each.partition: each.committed for each in (await client.admin.describe_group(GROUP)).partitions}


def parts_in(store: Path) -> dict[Path, int]:
    return {path: path.stat().st_size for path in store.glob("*/*/*/*") if PartName.parse(path.name)}


async def run(options: argparse.Namespace, directory: Path) -> None:
    store = directory / "store"
    arguments = ("--remote", str(store), "--set", f"remote.part.bytes={options.part_bytes}")
    arguments += ("--set", "remote.backup.interval.ms=0")
    (directory / "old").mkdir()
    async with Cluster(directory / "old", 3, *arguments) as old, connect(old.servers) as client:
        await fill(client, options.megabytes, options.partitions)
        expected, parts = await positions(client), None
        while parts != (parts := parts_in(store)):
            await asyncio.sleep(3)
        seconds = await command("backup", "create", str(store), "--servers", ",".join(old.servers))
    shutil.rmtree(directory / "old")
    tails = sum(path.stat().st_size for path in store.glob("*/data/*"))
    print(f"the store: {len(parts)} parts with {sum(parts.values()) / 1e6:.0f} MB")
    print(f"the backup: {tails / 1e6:.0f} MB in {seconds:.1f} s")
    (directory / "new").mkdir()
    async with Cluster(directory / "new", 3, *arguments) as new, connect(new.servers) as client:
        began_s = time.perf_counter()
        await command("backup", "restore", str(store), "--take-over", "--servers", ",".join(new.servers))
        print(f"the restore: {time.perf_counter() - began_s:.1f} s")
        assert await positions(client) == expected
        records = 0
        async with client.consumer(TOPIC, start="earliest") as consumer:
            async for _ in consumer.read_to_end():
                records += 1
        assert records == options.megabytes * AT_ONCE
        later = parts_in(store)
        assert parts.items() <= later.items()
        print(f"{records} records were read; the new cluster has uploaded {len(later) - len(parts)} parts")


def main() -> None:
    """Print the figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=2_000)
    parser.add_argument("--partitions", type=int, default=6)
    parser.add_argument("--part-bytes", type=int, default=32 << 20, help="smaller ones give the index of a longer log")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(run(options, Path(directory)))


if __name__ == "__main__":
    main()
