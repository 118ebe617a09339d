"""The source for files against a plain loop over the SDK, in turns: lines of 100 bytes into a topic.

    python -m tests.benchmarks.bench_connect [--rounds 3] [--lines 400000]

The loop reads the file and calls ``send_nowait`` for each line. The source also stores its position, exactly once.
"""

import argparse
import asyncio
import resource
import statistics
import tempfile
import time
from functools import partial
from pathlib import Path

import ottla.client as sdk
from ottla.connect.connectors.files import FileSource
from ottla.connect.settings import configured
from ottla.connect.tasks.dead_letters import write_dead_letter_in_transaction
from ottla.connect.tasks.source.offset_store import ClusterOffsetStore
from ottla.connect.tasks.source.task import SourceTask
from tests.processes.harness import Cluster


async def plain(client: sdk.Client, path: Path) -> None:
    async with client.producer() as producer:
        with path.open("rb") as file:
            for line in file:
                while True:
                    try:
                        producer.send_nowait("lines", line[:-1])
                        break
                    except sdk.BufferFull:
                        await producer.flush()


async def source(client: sdk.Client, path: Path, name: str, lines: int) -> None:
    made = configured(FileSource, {"files": str(path), "topic": "lines"})
    assert isinstance(made, FileSource)
    task = SourceTask(made, ClusterOffsetStore(client, name), partial(write_dead_letter_in_transaction, name))
    running = asyncio.create_task(task.run())
    while task.records < lines or not task.is_idle:
        await asyncio.sleep(0.01)
    running.cancel()
    await asyncio.wait([running])


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--lines", type=int, default=400_000)
    options = parser.parse_args()
    ratios = []
    with tempfile.TemporaryDirectory() as name:
        path, nodes = Path(name) / "a.log", Path(name) / "nodes"
        nodes.mkdir()
        path.write_text("".join(f"{number:099d}\n" for number in range(options.lines)))
        async with Cluster(nodes, 1) as cluster, sdk.connect(cluster.servers) as client:
            await client.admin.create_topic("lines", partitions=1)
            for number in range(options.rounds):
                figures = []
                for work in (plain(client, path), source(client, path, f"round-{number}", options.lines)):
                    began, cpu = time.perf_counter(), resource.getrusage(resource.RUSAGE_SELF).ru_utime
                    await work
                    figures.append(options.lines / (time.perf_counter() - began))
                    figures.append(resource.getrusage(resource.RUSAGE_SELF).ru_utime - cpu)
                ratios.append(figures[2] / figures[0])
                print("plain {:,.0f} lines/s, {:.1f} CPU s; source {:,.0f} lines/s, {:.1f} CPU s".format(*figures))
    print(f"source / plain: {statistics.median(ratios):.2f}, the median of {options.rounds} rounds")


if __name__ == "__main__":
    asyncio.run(main())
