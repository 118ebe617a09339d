"""The CPU and memory of an idle files-source: new, just after many files have passed through its inbox, and restarted.

    python -m tests.benchmarks.bench_inbox [--files 100000] [--at-once 5000] [--idle 20]

Each file has one line, and is moved to an archive once it is read. No position has expired yet when this measures.
"""

import argparse
import asyncio
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import ottla.client as sdk
from tests.processes.harness import Cluster

SETTLE_S = 8.0


def cpu_s(pid: int) -> float:
    return sum(int(each.read_text().split()[0]) for each in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9


def memory_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmRSS:")[2].split()[0]) / 1024


async def measure(what: str, pid: int, idle_s: float) -> None:
    await asyncio.sleep(SETTLE_S)
    before_s = cpu_s(pid)
    await asyncio.sleep(idle_s)
    share = (cpu_s(pid) - before_s) / idle_s
    print(f"{what}: {share:.3%} of a core, {memory_mib(pid):.0f} MiB; {before_s:.1f} CPU s until then", flush=True)


@asynccontextmanager
async def worker(directory: Path, servers: list[str]) -> AsyncIterator[int]:
    command = [str(Path(sys.executable).with_name("ottla")), "connect", "run", "source.toml"]
    process = await asyncio.create_subprocess_exec(*command, "--servers", ",".join(servers), cwd=directory)
    try:
        yield process.pid
    finally:
        process.terminate()
        await process.wait()


async def pass_files(directory: Path, numbers: range, consumer: sdk.Consumer[bytes, bytes]) -> None:
    for number in numbers:
        (directory / f"inbox/events-{number}.jsonl").write_text(f"{number}\n")
    assert sorted([int((await anext(consumer)).value) for _ in numbers]) == list(numbers)
    for path in list((directory / "inbox").iterdir()):
        path.rename(directory / "archive" / path.name)


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=100_000)
    parser.add_argument("--at-once", type=int, default=5_000)
    parser.add_argument("--idle", type=float, default=20.0)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        directory, numbers = Path(name), range(options.files + 1)
        for each in ("nodes", "inbox", "archive"):
            (directory / each).mkdir()
        (directory / "source.toml").write_text('[drop]\nuse = "files-source"\nfiles = "inbox/*"\ntopic = "events"\n')
        async with Cluster(directory / "nodes", 1) as cluster, sdk.connect(cluster.servers) as client:
            await client.admin.create_topic("events", partitions=1)
            async with client.consumer("events") as consumer:
                async with worker(directory, cluster.servers) as pid:
                    await pass_files(directory, numbers[:1], consumer)
                    await measure("new", pid, options.idle)
                    for first in numbers[1 :: options.at_once]:
                        await pass_files(directory, numbers[first : first + options.at_once], consumer)
                    await measure(f"after {options.files:,} files", pid, options.idle)
                async with worker(directory, cluster.servers) as pid:
                    await pass_files(directory, range(numbers.stop, numbers.stop + 1), consumer)
                    await measure("restarted", pid, options.idle)


if __name__ == "__main__":
    asyncio.run(main())
