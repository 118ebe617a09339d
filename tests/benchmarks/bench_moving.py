"""Measures the pauses of a task with a large store: ``python -m tests.benchmarks.bench_moving --megabytes 1000``.

The store is written into its changelog, values of 1,000 bytes. Then three things happen to the worker of the task:

* It starts without files, as after the loss of the only machine that had them, and reads the changelog.
* Another worker joins, copies the store, and gets the task.
* That worker is killed, and the first one continues with its own copy.

A record comes every 10 ms. The program prints how long one waits for its result. That is about 0.1 s without a change.
"""

import argparse
import asyncio
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from ottla.client import Client, connect
from ottla.streams.registry.entries import RUNNING, STANDBY
from ottla.streams.registry.reader import read_registry
from tests.processes.harness import Cluster, cpu_seconds_of

PROGRAM = Path(__file__).parent / "stream_programs" / "large_store.py"
CHANGELOG, INPUT, OUTPUT = "moving-kept-changelog", "moving-in", "moving-out"
PARTITION, PROBE = 1, b"probe"
AT_ONCE = 5_000
SHUFFLE = 7_919
"""A prime number, so that each key comes once, in no order."""
SMALL = 20_000
"""The entries of the other task, which stays where it is."""


async def fill(client: Client, megabytes: int) -> None:
    """Write the stores of both tasks into their changelog."""
    async with client.producer() as producer:
        for partition, count, size in ((0, SMALL, 10), (PARTITION, megabytes * 1_000, 1_000)):
            for begin in range(0, count, AT_ONCE):
                numbers = range(begin, min(begin + AT_ONCE, count))
                keys = [b"%010d" % (number * SHUFFLE % count) for number in numbers]
                values = [b"%0*d" % (size, number) for number in numbers]
                await producer.send_columns(CHANGELOG, values, keys, partition=partition)


class Pulse:
    """Sends a record every 10 ms, and notes how long each waits for its result."""

    def __init__(self) -> None:
        self.sent_s: list[float] = []
        self.longest_s = 0.0
        self._done = 0
        self._came = asyncio.Event()

    async def send(self, client: Client) -> None:
        """Send records for ever."""
        async with client.producer(linger_ms=0) as producer:
            while True:
                producer.send_nowait(INPUT, b"%d" % len(self.sent_s), key=PROBE, partition=PARTITION)
                self.sent_s.append(time.monotonic())
                await asyncio.sleep(0.01)

    async def listen(self, client: Client) -> None:
        """Read the results for ever."""
        async with client.consumer(OUTPUT) as consumer:
            async for record in consumer:
                self._done = int(record.value or b"0")
                self.longest_s = max(self.longest_s, time.monotonic() - self.sent_s[self._done])
                self._came.set()

    async def next(self) -> float:
        """Wait for the result of a record that is sent from now on. Returns the time that it took."""
        began_s, number = time.monotonic(), len(self.sent_s)
        while self._done < number:
            self._came.clear()
            await self._came.wait()
        return time.monotonic() - began_s


@asynccontextmanager
async def worker(home: Path, servers: str) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run a worker that keeps its stores in ``home``."""
    home.mkdir()
    command = (sys.executable, "-m", "ottla.cli.main", "streams", "run", str(PROGRAM))
    options = ("--servers", servers, "--data", str(home), "--http", "127.0.0.1:0")
    with (home / "log").open("wb") as log:
        process = await asyncio.create_subprocess_exec(*command, *options, stdout=log, stderr=log)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def place(client: Client, state: str, other_than: str = "") -> str:
    """Wait until a worker has the large task in this state, and return its name."""
    while True:
        for entry in await read_registry(client, "moving"):
            if entry.worker != other_than and (PARTITION, state) in {
                (task.partition, task.state) for task in entry.tasks
            }:
                return entry.worker
        await asyncio.sleep(0.1)


async def run(megabytes: int, directory: Path) -> None:
    async with Cluster(directory, 1) as cluster, connect(cluster.servers) as client:
        for topic in (INPUT, OUTPUT):
            await client.admin.create_topic(topic, partitions=2)
        await client.admin.create_topic(CHANGELOG, partitions=2, config={"cleanup.policy": "compact"})
        began_s = time.monotonic()
        await fill(client, megabytes)
        print(f"{megabytes} MB in the changelog after {time.monotonic() - began_s:.1f} s", flush=True)
        pulse, servers = Pulse(), ",".join(cluster.servers)
        beside = [asyncio.create_task(pulse.send(client)), asyncio.create_task(pulse.listen(client))]
        async with worker(directory / "first", servers) as only:
            waited_s, cpu_s = await pulse.next(), cpu_seconds_of(only.pid)
            print(f"without files: goes on after {waited_s:.1f} s, with {cpu_s:.1f} s of CPU time", flush=True)
            first = await place(client, RUNNING)
            async with worker(directory / "second", servers) as second:
                began_s = time.monotonic()
                await pulse.next()
                pulse.longest_s = 0.0
                await place(client, RUNNING, other_than=first)
                moved_s = time.monotonic() - began_s
                await pulse.next()
                print(f"planned move: a record waits for up to {pulse.longest_s:.1f} s; done after {moved_s:.1f} s")
                while await place(client, STANDBY) != first:
                    await asyncio.sleep(0.1)
                second.kill()
                await second.wait()
                print(f"killed: goes on after {await pulse.next():.1f} s", flush=True)
        for task in beside:
            task.cancel()
        await asyncio.wait(beside)


def main() -> None:
    """Print the figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=1_000)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(run(options.megabytes, Path(directory)))


if __name__ == "__main__":
    main()
